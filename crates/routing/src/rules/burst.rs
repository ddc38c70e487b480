//! Decides whether a version's warm sandboxes absorb a burst without cold starts.
//!
//! The throughput before a burst shows only the demand of that time. The run time of invocations
//! shows what the sandboxes can do. After a burst's first moments, the measured throughput and the
//! workers' CPU reports take over (`queue`).

use hearth_core::ids::MonotonicMs;

use super::queue::SATURATION_KNOWN_MS;

/// The longest average run time of a version whose bursts are absorbed: that of the cheapest cold
/// start. So a single waiting invocation would gain nothing from a new sandbox.
const RUN_MAX_US: u64 = 5_000;
/// The longest expected wait that a burst accepts.
const WAIT_MAX_US: u64 = 100_000;
/// The time without a response after which the earlier run times are not trusted.
const STALL_MS: u64 = 20;
/// The time without a waiting invocation that separates two bursts. If invocations wait more often,
/// the version lacks sandboxes.
const PAUSE_MS: u64 = 250;

/// The recent waits and run times of a version's invocations.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct BurstTracker {
    /// The times at which the first and the last invocation of the newest burst began to wait.
    burst: Option<[MonotonicMs; 2]>,
    /// The time since which the queue has not been empty.
    queued_at: Option<MonotonicMs>,
    responded_at: MonotonicMs,
    /// The moving average over about 16 invocations.
    run_us: Option<u64>,
    /// The lowest `run_us` of about the last thousand invocations.
    base_run_us: Option<u64>,
}

impl BurstTracker {
    /// Records that an invocation must wait. `waiting` includes it.
    pub(crate) fn on_queued(&mut self, waiting: usize, now: MonotonicMs) {
        let current = self.burst.filter(|[_, last]| now.since(*last) < PAUSE_MS);
        self.burst = Some([current.map_or(now, |[first, _]| first), now]);
        if waiting == 1 {
            self.queued_at = Some(now);
        }
    }

    /// Records the response of an invocation that ran for `run_us` microseconds.
    pub(crate) fn on_response(&mut self, run_us: u64, now: MonotonicMs) {
        let before = self.run_us.unwrap_or(run_us);
        let average = before.saturating_mul(15).saturating_add(run_us) / 16;
        let base = self.base_run_us.map_or(average, |base| base.min(average));
        self.run_us = Some(average);
        self.base_run_us = Some(base + (average - base) / 1_024);
        self.responded_at = now;
    }

    /// Returns the run time of invocations that do not compete for the CPUs, or 0 if it is unknown.
    pub(crate) fn base_run_us(&self) -> u64 {
        self.base_run_us.unwrap_or(0)
    }

    /// Whether invocations take no longer than the cheapest cold start.
    pub(crate) fn has_short_runs(&self) -> bool {
        self.base_run_us() <= RUN_MAX_US
    }

    /// Returns the time since the queue last stopped being empty.
    pub(crate) fn queued_ms(&self, now: MonotonicMs) -> u64 {
        self.queued_at.map_or(0, |at| now.since(at))
    }

    /// Whether a burst has just begun, and `busy` sandboxes serve its waiting invocations sooner
    /// than they would beside cold starts.
    pub(crate) fn is_absorbed(&self, waiting: usize, busy: u32, now: MonotonicMs) -> bool {
        let (Some([began, _]), Some(run_us)) = (self.burst, self.run_us) else {
            return false;
        };
        now.since(began) < SATURATION_KNOWN_MS
            && now.since(self.responded_at).min(self.queued_ms(now)) < STALL_MS
            && run_us <= RUN_MAX_US
            && run_us.saturating_mul(waiting as u64) < WAIT_MAX_US * u64::from(busy)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: MonotonicMs = MonotonicMs(60_000);

    /// Returns a burst that begins long after a single invocation.
    fn burst(run_us: u64) -> BurstTracker {
        let mut tracker = BurstTracker::default();
        tracker.on_response(run_us, MonotonicMs(0));
        tracker.on_queued(1, NOW);
        tracker
    }

    #[test]
    fn only_short_work_for_enough_sandboxes_is_absorbed() {
        assert!(burst(1_000).is_absorbed(200, 8, NOW));
        assert!(!burst(1_000).is_absorbed(800, 8, NOW));
        assert!(!burst(1_000).is_absorbed(1, 0, NOW));
        assert!(!burst(6_000).is_absorbed(1, 8, NOW));
        assert!(!BurstTracker::default().is_absorbed(1, 8, NOW));
    }

    #[test]
    fn a_function_that_has_become_slow_gets_sandboxes() {
        let (mut tracker, later) = (burst(1_000), NOW.plus(STALL_MS));
        assert!(!tracker.is_absorbed(1, 8, later));
        tracker.on_response(1_000, later);
        assert!(tracker.is_absorbed(1, 8, later));
    }

    #[test]
    fn frequent_short_waits_are_not_a_burst() {
        let mut tracker = burst(1_000);
        for (after_ms, is_absorbed) in [(100, true), (200, false), (400, false), (650, true)] {
            let now = NOW.plus(after_ms);
            tracker.on_queued(1, now);
            assert_eq!(tracker.is_absorbed(1, 8, now), is_absorbed, "{after_ms}");
        }
    }
}
