//! Adapts the number of concurrent receive requests of one queue reader. Sequential receives yield
//! only a few dozen batches a second. Concurrent receives are used only while the queue is full,
//! because they would otherwise split messages that one receive would have returned as one batch.

use std::time::Duration;

use hearth_aws_client::RECEIVED_MAX;
use hearth_core::Backoff;

/// The maximum number of concurrent receives of one reader. This many yield about a thousand
/// batches a second.
const POLLS_MAX: usize = 20;
/// Bounds of the pause after a failed request to the queue or the function.
pub(super) const PAUSE_BACKOFF: Backoff = Backoff::from_millis(1_000, 60_000);

/// The state that a queue reader carries from one receive to the next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PollState {
    /// The maximum number of simultaneous receives.
    pub(super) max: usize,
    /// The pause to take if the next receive fails.
    pub(super) pause: Duration,
    /// The size of the last batch.
    pub(super) bytes: usize,
}

impl Default for PollState {
    fn default() -> Self {
        Self {
            max: 1,
            pause: PAUSE_BACKOFF.first,
            bytes: 0,
        }
    }
}

impl PollState {
    /// Records a received batch, and adapts the number of concurrent receives. The batch's last
    /// receive asked for `requested` messages and returned `messages`, which shows whether the
    /// queue has more. The batch's total size would not show that, because a large batch may end at
    /// its window or size limit although the queue is full.
    pub(super) fn on_batch(&mut self, messages: usize, requested: usize, bytes: usize) {
        let max = match messages {
            0 => 1,
            some if some < requested.min(RECEIVED_MAX) => self.max / 2,
            _ => self.max * 2,
        };
        *self = Self {
            max: max.clamp(1, POLLS_MAX),
            pause: PAUSE_BACKOFF.first,
            bytes,
        };
    }

    /// Records a failed receive, and the pause that it started with. Concurrent receives fail
    /// together, so they lengthen the pause only once.
    pub(super) fn on_failure(&mut self, pause: Duration) {
        self.max = 1;
        self.pause = PAUSE_BACKOFF.after(pause);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_batches_bring_more_receives_and_an_empty_queue_has_one() {
        let mut polls = PollState::default();
        let received = [10, 10, 10, 10, 10, 10, 9, 10, 0, 3];
        let max = received.map(|messages| {
            polls.on_batch(messages, 10, 1);
            polls.max
        });
        assert_eq!(max, [2, 4, 8, 16, 20, 20, 10, 20, 1, 1]);
    }

    #[test]
    fn a_full_queue_has_more_receives_whatever_the_size_of_batches() {
        let mut polls = PollState::default();
        // The batch size here is 10,000 messages, more than can be received within the batching
        // window of one second.
        for (messages, requested, max) in [(10, 9_340, 2), (10, 9_220, 4), (7, 9_950, 2)] {
            polls.on_batch(messages, requested, 1);
            assert_eq!(polls.max, max, "{messages} of {requested}");
        }
    }

    #[test]
    fn failures_pause_longer_and_longer_and_those_begun_together_once() {
        let mut polls = PollState::default();
        polls.on_batch(10, 10, 1);
        let mut pauses = Vec::new();
        for _ in 0..8 {
            let pause = polls.pause;
            polls.on_failure(pause);
            polls.on_failure(pause);
            pauses.push(pause.as_secs());
        }
        assert_eq!(pauses, [1, 2, 4, 8, 16, 32, 60, 60]);
        assert_eq!(polls.max, 1);
        polls.on_batch(0, 10, 0);
        assert_eq!(polls, PollState::default());
    }
}
