//! The history of a version's invocations. It determines how many sandboxes to keep and which to
//! terminate. The rules are in `crate::rules::scaling`.

use hearth_core::ids::MonotonicMs;

use crate::rules::pool::PoolCounts;
use crate::rules::scaling::{
    ArrivalHistogram, ConcurrencyWindows, HORIZON_MS, RetentionPolicy, USUAL_IDLE_MS, keep,
    prewarm_due, worth,
};

/// The assumed duration of a cold start before one was measured, in microseconds.
const COLD_START_US: u64 = 200_000;

/// The time without an invocation after which a version's invocation history is considered stale.
/// It is long enough to span a night. The value is Hearth-specific.
const KNOWN_MS: u64 = 24 * 3_600_000;

/// The invocation history of one function version, from which scaling decisions are made. It takes
/// about 2 KB.
#[derive(Debug)]
pub(super) struct InvocationHistory {
    arrivals: ArrivalHistogram,
    concurrency: ConcurrencyWindows,
    /// The desired number of sandboxes, as last computed from the recent concurrency.
    desired: u32,
    cold_start_us: u64,
    /// The duration of the last init phase.
    last_us: Option<u64>,
    /// Whether a sandbox was prewarmed for the next expected invocation.
    is_warmed: bool,
}

impl Default for InvocationHistory {
    fn default() -> Self {
        Self {
            arrivals: ArrivalHistogram::default(),
            concurrency: ConcurrencyWindows::default(),
            desired: 0,
            cold_start_us: COLD_START_US,
            last_us: None,
            is_warmed: false,
        }
    }
}

impl InvocationHistory {
    /// Records that an invocation arrived.
    pub(super) fn on_arrival(&mut self, now: MonotonicMs) {
        self.arrivals.on_arrival(now);
        self.is_warmed = false;
    }

    /// Whether the last invocation was so long ago that this history can be dropped. The history
    /// started at `since`.
    pub(super) fn is_stale(&self, since: MonotonicMs, now: MonotonicMs) -> bool {
        let quiet_ms = self.arrivals.quiet_ms(now);
        quiet_ms.unwrap_or_else(|| now.since(since)) > KNOWN_MS
    }

    /// Records the number of busy sandboxes.
    pub(super) fn on_busy(&mut self, busy: u32, now: MonotonicMs) {
        self.concurrency.on_busy(busy, now);
    }

    /// Records the duration of a cold start, in a moving average over about four starts.
    pub(super) fn on_cold_start(&mut self, took_us: u64) {
        self.cold_start_us = (3 * self.cold_start_us + took_us) / 4;
        self.last_us = Some(took_us);
    }

    /// Returns the duration of the last init phase, if there was one.
    pub(super) fn last_us(&self) -> Option<u64> {
        self.last_us
    }

    /// Returns how many sandboxes to keep and for how long. Called once a second.
    pub(super) fn keep(
        &mut self,
        counts: PoolCounts,
        idle_limit_ms: u64,
        now: MonotonicMs,
    ) -> RetentionPolicy {
        self.concurrency.on_busy(counts.busy, now);
        let have = counts.busy.saturating_add(counts.idle);
        self.desired = self.concurrency.desired(have);
        let mut keep_alive = self.arrivals.keep_alive(USUAL_IDLE_MS);
        // The idle time that applies after a use is not applied to a prewarmed sandbox. That
        // sandbox is still unused, and is kept for as long as the expected invocation may arrive.
        if !self.is_warmed {
            keep_alive.idle_ms = self.arrivals.after_use_ms(keep_alive);
        }
        keep(self.desired, counts.busy, keep_alive, idle_limit_ms)
    }

    /// Whether to prewarm a sandbox now. This is true only once in each pause between invocations.
    pub(super) fn prewarm(&mut self, idle_limit_ms: u64, now: MonotonicMs) -> bool {
        let Some(quiet_ms) = self.arrivals.quiet_ms(now) else {
            return false;
        };
        let keep_alive = self.arrivals.keep_alive(USUAL_IDLE_MS);
        let is_due = !self.is_warmed && prewarm_due(keep_alive, quiet_ms, idle_limit_ms);
        self.is_warmed |= is_due;
        is_due
    }

    /// Returns how many idle sandboxes should be kept while `busy` sandboxes are in use.
    pub(super) fn desired_idle(&self, busy: u32) -> usize {
        usize::try_from(self.desired.saturating_sub(busy)).unwrap_or(usize::MAX)
    }

    /// Returns the probability that an idle sandbox is used soon.
    pub(super) fn reuse_per_mille(&self, now: MonotonicMs) -> u32 {
        let quiet_ms = self.arrivals.quiet_ms(now).unwrap_or(0);
        self.arrivals.reuse_per_mille(quiet_ms, HORIZON_MS)
    }

    /// Returns a score for how much an idle sandbox is worth keeping. Sandboxes with lower scores
    /// are evicted first.
    pub(super) fn worth(&self, reuse: u32, is_beyond: bool, idle_ms: u64, memory_mib: u64) -> u64 {
        worth(self.cold_start_us, reuse, is_beyond, idle_ms, memory_mib)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: u64 = 600_000;

    #[test]
    fn a_pause_is_warmed_for_once() {
        let mut history = InvocationHistory::default();
        let hour = 3_600_000;
        for n in 0..20 {
            history.on_arrival(MonotonicMs(n * hour));
        }
        let last = 19 * hour;
        let mut warmed = Vec::new();
        for minute in 0..70 {
            let now = MonotonicMs(last + minute * 60_000);
            let counts = PoolCounts::default();
            let keep = history.keep(counts, LIMIT, now);
            assert_eq!(keep.desired_idle, 0);
            if history.prewarm(LIMIT, now) {
                warmed.push(minute);
                let keep = history.keep(counts, LIMIT, now);
                assert_eq!(keep.idle_ms, LIMIT, "it waits for the invocation");
            } else if warmed.is_empty() {
                assert_eq!(keep.idle_ms, 60_000, "not kept for an hour");
            }
        }
        assert_eq!(warmed, [54]);
        history.on_arrival(MonotonicMs(last + hour));
        assert!(history.prewarm(LIMIT, MonotonicMs(last + hour + 54 * 60_000)));
    }

    #[test]
    fn recently_needed_sandboxes_are_worth_more_than_surplus_ones() {
        let mut history = InvocationHistory::default();
        for second in 0..60 {
            history.on_arrival(MonotonicMs(second * 1_000));
            history.on_busy(4, MonotonicMs(second * 1_000));
        }
        let counts = PoolCounts {
            idle: 8,
            ..PoolCounts::default()
        };
        let now = MonotonicMs(60_000);
        assert_eq!(history.keep(counts, LIMIT, now).desired_idle, 4);
        let reuse = history.reuse_per_mille(now);
        assert!(history.worth(reuse, false, 50_000, 128) > history.worth(reuse, true, 50_000, 128));
    }
}
