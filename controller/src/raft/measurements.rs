//! Measures the latencies that election timeouts adapt to: the duration of log flushes, and the
//! gaps between the leader's heartbeats. A background task uses them to decide when this node may
//! start an election. The rules are in `crate::rules::election`.

use std::sync::Arc;
use std::time::Duration;

use hearth_core::ids::MonotonicMs;
use hearth_node::clock::SharedClock;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::types::Vote;
use crate::rules::election::{self, RecentLatencies, WindowedMax};

/// The duration from which a flush counts as slow, milliseconds. Such a flush delays everything
/// that waits for it.
const SLOW_FLUSH_MS: u64 = 50;

/// Latency measurements for election timeouts, shared by the log writer, the peer service and the
/// task that gates elections.
#[derive(Debug)]
pub(super) struct Measurements {
    pub(super) clock: SharedClock,
    state: Mutex<MeasurementState>,
    /// Wakes the task that gates elections when there is a new reason to postpone an election.
    wakeup: Notify,
}

#[derive(Debug, Default)]
struct MeasurementState {
    flush: WindowedMax,
    gap: WindowedMax,
    /// The Raft vote (term and node) of the last leader that sent a message, and the time of that
    /// message.
    last: Option<(Vote, MonotonicMs)>,
    /// The time of that leader's first message.
    first: MonotonicMs,
    /// The time before which this node does not ask for votes.
    hold_until: MonotonicMs,
}

impl Measurements {
    pub(super) fn new(clock: SharedClock) -> Arc<Self> {
        Arc::new(Self {
            clock,
            state: Mutex::default(),
            wakeup: Notify::new(),
        })
    }

    fn now(&self) -> MonotonicMs {
        MonotonicMs(self.clock.monotonic_ms())
    }

    /// Returns the start time for [`Measurements::flushed`].
    pub(super) fn flush_start(&self) -> MonotonicMs {
        self.now()
    }

    /// Records the end of a flush of the log that started at `started`.
    pub(super) fn flushed(&self, started: MonotonicMs) {
        let now = self.now();
        self.flush_took(now.since(started));
    }

    /// Records the duration of a flush, milliseconds.
    pub(super) fn flush_took(&self, ms: u64) {
        if ms >= SLOW_FLUSH_MS {
            tracing::debug!(ms, "a flush of the log was slow");
        }
        let now = self.now();
        self.state.lock().flush.add(ms, now);
    }

    /// Records a message from the leader with this vote.
    pub(super) fn on_leader_message(&self, leader: Vote) {
        let now = self.now();
        let mut state = self.state.lock();
        if let Some((_, at)) = state.last.filter(|(vote, _)| *vote == leader) {
            state.gap.add(now.since(at), now);
        } else {
            state.first = now;
        }
        state.last = Some((leader, now));
        drop(state);
        self.wakeup.notify_one();
    }

    /// See [`Consensus::last_leader_contact`](super::Consensus::last_leader_contact).
    pub(super) fn last_leader_contact(&self) -> Option<(MonotonicMs, MonotonicMs)> {
        let state = self.state.lock();
        state.last.map(|(_, at)| (state.first, at))
    }

    pub(super) fn measured(&self) -> RecentLatencies {
        let now = self.now();
        let mut state = self.state.lock();
        RecentLatencies {
            flush_ms: state.flush.get(now),
            gap_ms: state.gap.get(now),
        }
    }

    /// Postpones elections after this node has restarted as a member of a multi-node cluster: see
    /// [`election::START_TIMEOUT_MS`].
    pub(super) fn on_restart(&self) {
        let now = self.now();
        let mut state = self.state.lock();
        state.hold_until = now.plus(election::START_TIMEOUT_MS);
    }

    /// Records that this node cast its vote, to itself or another.
    pub(super) fn voted(&self) {
        let hold = election::after_vote_ms(self.measured());
        let until = self.now().plus(hold);
        let mut state = self.state.lock();
        state.hold_until = state.hold_until.max(until);
        drop(state);
        self.wakeup.notify_one();
    }

    /// Returns how much longer this node must go without hearing from a leader before it may start
    /// an election.
    fn time_until_election(&self) -> Duration {
        let timeout = election::leader_timeout_ms(self.measured());
        let now = self.now();
        let state = self.state.lock();
        let silent = state.last.map(|(_, at)| now.since(at));
        let left = silent.map_or(0, |silent| timeout.saturating_sub(silent));
        Duration::from_millis(left.max(state.hold_until.since(now)))
    }

    /// Calls `may_elect` with whether this node may start an election, whenever that may have
    /// changed. Never returns.
    pub(super) async fn gate_elections(&self, may_elect: impl Fn(bool)) {
        loop {
            let left = self.time_until_election();
            may_elect(left.is_zero());
            if left.is_zero() {
                self.wakeup.notified().await;
            } else {
                tokio::time::sleep(left).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use hearth_node::clock::ManualClock;

    use super::*;

    #[test]
    fn the_timeout_is_counted_from_the_leaders_last_heartbeat() {
        let clock = Arc::new(ManualClock::new(0));
        let measurements = Measurements::new(clock.clone());
        assert_eq!(
            measurements.time_until_election(),
            Duration::ZERO,
            "who never heard a leader may ask at once"
        );
        let leader = Vote::new_committed(1, 1);
        for _ in 0..3 {
            measurements.on_leader_message(leader);
            clock.advance_ms(200);
        }
        measurements.flush_took(50);
        assert_eq!(
            measurements.measured(),
            RecentLatencies {
                flush_ms: 50,
                gap_ms: 200
            }
        );
        assert_eq!(
            measurements.time_until_election(),
            Duration::from_millis(700 - 200)
        );
        clock.advance_ms(500);
        assert_eq!(measurements.time_until_election(), Duration::ZERO);
    }

    #[test]
    fn a_node_that_comes_back_lets_the_others_elect_first() {
        let clock = Arc::new(ManualClock::new(0));
        let measurements = Measurements::new(clock.clone());
        measurements.on_restart();
        clock.advance_ms(400);
        let left = election::START_TIMEOUT_MS - 400;
        assert_eq!(
            measurements.time_until_election(),
            Duration::from_millis(left)
        );
    }

    #[test]
    fn the_time_without_any_leader_is_no_pause_of_one() {
        let clock = Arc::new(ManualClock::new(0));
        let measurements = Measurements::new(clock.clone());
        measurements.on_leader_message(Vote::new_committed(1, 1));
        clock.advance_ms(5_000);
        measurements.on_leader_message(Vote::new_committed(2, 2));
        assert_eq!(measurements.measured().gap_ms, 0);
    }
}
