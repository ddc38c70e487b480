//! Retention of settled messages: as configured, or shorter if the log is nearly full.

use super::capacity::Limits;
use super::group::MessageTotals;

/// The maximum number of settled messages that are retained. The limit exists because a listing of
/// failed messages reads all of them.
const SETTLED_MAX: usize = 20_000;

/// How long settled messages are retained.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SettledRetention {
    /// How long successful messages are retained, in milliseconds. During this time, the log
    /// recognizes an append with the same id as a duplicate.
    pub done_ms: u64,
    /// Retention of failed messages, in milliseconds. During it, they can be redriven.
    pub failed_ms: u64,
}

impl SettledRetention {
    /// Returns the retention to apply, given the total usage of all Raft groups. As the log fills
    /// up, successful messages are evicted first, then failed ones, and only then are new messages
    /// rejected.
    #[must_use]
    pub fn for_usage(self, totals: &MessageTotals, limits: Limits) -> Self {
        // The threshold is above half of the log, because the queues of one account alone may use
        // half.
        let forget_done = totals.bytes > limits.bytes / 8 * 5 || totals.done > SETTLED_MAX;
        // Evict failed messages once less than a quarter of the log is free, because until then no
        // account's messages are rejected for lack of space. Do not wait until all successful
        // messages are gone, because a busy log always has some.
        let forget_failed = totals.bytes > limits.bytes / 4 * 3 || totals.failed > SETTLED_MAX;
        let unless = |forget, keep: u64| if forget { 0 } else { keep };
        Self {
            done_ms: unless(forget_done, self.done_ms),
            failed_ms: unless(forget_failed, self.failed_ms),
        }
    }
}

impl MessageTotals {
    /// Whether the log is at most half full. Messages that are stored only for operators to inspect
    /// are retained only while this holds, so that they do not cause failed events to be evicted.
    pub fn is_half_empty(&self, limits: Limits) -> bool {
        self.bytes <= limits.bytes / 2 && self.failed <= SETTLED_MAX / 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn successes_go_first_and_failures_before_messages_are_rejected() {
        let limits = Limits::default();
        let (done_ms, failed_ms) = (600_000, 86_400_000);
        let keep = SettledRetention { done_ms, failed_ms };
        let (much, max) = (limits.bytes / 8 * 5, SETTLED_MAX);
        let three_quarters = limits.bytes / 4 * 3;
        let table = [
            ((much, max, max), (done_ms, failed_ms)),
            ((much + 1, 1, 5), (0, failed_ms)),
            ((three_quarters, 0, 5), (0, failed_ms)),
            ((three_quarters + 1, 1, 5), (0, 0)),
            ((0, max + 1, 5), (0, failed_ms)),
            ((0, 5, max + 1), (done_ms, 0)),
        ];
        for ((bytes, done, failed), (done_ms, failed_ms)) in table {
            let totals = MessageTotals {
                bytes,
                done,
                failed,
                ..MessageTotals::default()
            };
            let expected = SettledRetention { done_ms, failed_ms };
            assert_eq!(keep.for_usage(&totals, limits), expected, "{totals:?}");
            let expected = bytes == 0 && failed < SETTLED_MAX;
            assert_eq!(totals.is_half_empty(limits), expected, "{totals:?}");
        }
    }
}
