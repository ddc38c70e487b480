//! Sizes a version's pool from its arrival rate and service time, by Little's law (ADR 61).
//!
//! A backlog says little about the size: it mostly shows how long the first starts took. So while
//! invocations complete regularly, the pool grows only to what the arrivals need. Otherwise the
//! service time is unknown, and each waiting invocation gets a sandbox.

use hearth_core::ids::MonotonicMs;

/// The time constant of the moving sums, in milliseconds.
const WINDOW_MS: f64 = 500.0;
/// The number of recent completions from which the service time counts as known.
const COMPLETIONS_MIN: f64 = 4.0;
/// The shortest time without a completion after which it is unknown again.
const STALL_MIN_MS: f64 = 50.0;
/// The pool is large enough to serve its backlog within this time, even if no more arrive.
const DRAIN_MS: f64 = 2_000.0;
/// The time between two sandboxes beyond the computed size. They let a pool adapt to repeated
/// bursts, which the average rate hides.
const EXTRA_EVERY_MS: u64 = 1_000;

/// The time without a waiting invocation after which a [`Baseline`] is dropped.
const BASELINE_MS: u64 = 1_000;
/// The time constant with which its service time may rise.
const BASELINE_RISE_MS: f64 = 30_000.0;

/// Exponentially weighted sums over a version's recent invocations at one gateway.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct DemandEstimator {
    updated_at: MonotonicMs,
    /// The weighted time since the version was last idle.
    span_ms: f64,
    arrivals: f64,
    completions: f64,
    /// The busy time of all sandboxes. It includes the invocations of other gateways, so the
    /// resulting size is that of the whole pool.
    busy_ms: f64,
    completed_at: MonotonicMs,
    stall_ms: f64,
    extra_at: MonotonicMs,
    baseline: Option<Baseline>,
}

/// The best service time and throughput since invocations began to wait on saturated CPUs.
#[derive(Clone, Copy, Debug)]
struct Baseline {
    at: MonotonicMs,
    service_ms: f64,
    completions: f64,
}

impl DemandEstimator {
    /// Adds the time since the last call, in which `busy` sandboxes were in use.
    pub(crate) fn advance(&mut self, busy: impl FnOnce() -> u32, now: MonotonicMs) {
        if now <= self.updated_at {
            return;
        }
        let decay = (-(now.since(self.updated_at) as f64) / WINDOW_MS).exp();
        let elapsed_ms = WINDOW_MS * (1.0 - decay);
        self.updated_at = now;
        self.arrivals *= decay;
        self.completions *= decay;
        self.busy_ms = self.busy_ms * decay + f64::from(busy()) * elapsed_ms;
        self.span_ms = self.span_ms * decay + elapsed_ms;
    }

    pub(crate) fn on_arrival(&mut self) {
        if self.arrivals < 0.1 {
            self.span_ms = 0.0;
        }
        self.arrivals += 1.0;
    }

    pub(crate) fn on_completion(&mut self) {
        self.completions += 1.0;
        self.completed_at = self.updated_at;
        self.stall_ms = STALL_MIN_MS.max(2.0 * self.busy_ms / self.completions);
    }

    /// Whether the service time is known.
    pub(crate) fn is_known(&self) -> bool {
        let quiet_ms = self.updated_at.since(self.completed_at) as f64;
        self.completions >= COMPLETIONS_MIN && quiet_ms < self.stall_ms
    }

    /// Returns the service time without the wait for saturated CPUs, which each further sandbox would
    /// only lengthen. If the throughput has halved, the function itself has become slower.
    fn service_ms(&mut self, has_free_cpu: bool) -> f64 {
        let mut next = Baseline {
            at: self.updated_at,
            service_ms: self.busy_ms / self.completions,
            completions: self.completions,
        };
        let applies = |last: &Baseline| !has_free_cpu && next.at.since(last.at) < BASELINE_MS;
        if let Some(last) = self.baseline.filter(applies) {
            if next.completions * 2.0 > last.completions {
                let rise = 1.0 + next.at.since(last.at) as f64 / BASELINE_RISE_MS;
                next.service_ms = next.service_ms.min(last.service_ms * rise);
            }
            next.completions = next.completions.max(last.completions);
        }
        self.baseline.insert(next).service_ms
    }

    /// Returns the number of sandboxes that may be busy or starting, of which there are `current`.
    #[expect(clippy::cast_possible_truncation, reason = "the cast saturates")]
    pub(crate) fn pool_limit(&mut self, current: u32, waiting: u32, has_free_cpu: bool) -> u32 {
        if !self.is_known() {
            return u32::MAX;
        }
        let service_ms = self.service_ms(has_free_cpu);
        let load = service_ms * self.arrivals / self.span_ms.max(1.0);
        // The square root covers random arrivals (Halfin and Whitt 1981). The tenth drains a backlog.
        let size = load * 1.1 + load.sqrt();
        let limit = size.max(f64::from(waiting) * service_ms / DRAIN_MS).ceil() as u32;
        let is_extra_due =
            waiting > current && self.updated_at.since(self.extra_at) >= EXTRA_EVERY_MS;
        if limit > current || is_extra_due || current == 0 {
            self.extra_at = self.updated_at;
            return limit.max(current + 1);
        }
        limit
    }
}

/// The time between two steps of a [`GrowthPacer`].
const GROWTH_STEP_MS: u64 = 100;

/// Paces the growth of a pool on saturated CPUs. Starts lengthen the service time there, which would
/// call for ever more starts.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct GrowthPacer {
    stepped_at: MonotonicMs,
    waiting: u32,
    limit: u32,
}

impl GrowthPacer {
    /// Returns the number of sandboxes that may be busy or starting. Each step adds an eighth to the
    /// `current` number, unless the queue already shrinks fast enough to drain in time.
    pub(crate) fn limit(&mut self, current: u32, waiting: u32, now: MonotonicMs) -> u32 {
        let elapsed_ms = now.since(self.stepped_at);
        if elapsed_ms >= GROWTH_STEP_MS {
            let drained_per_ms =
                f64::from(self.waiting.saturating_sub(waiting)) / elapsed_ms as f64;
            let is_draining = drained_per_ms * DRAIN_MS >= f64::from(waiting);
            let step = if is_draining { 0 } else { (current / 8).max(2) };
            *self = Self {
                stepped_at: now,
                waiting,
                limit: current.saturating_add(step),
            };
        }
        self.limit
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::overload::{StandingQueue, WAIT_MAX_MS, max_waiting};

    /// A pool that starts one sandbox at a time, simulated in steps of a millisecond.
    #[derive(Debug, Default)]
    struct Pool {
        demand: DemandEstimator,
        queue: StandingQueue,
        now: u64,
        sandboxes: u32,
        ready_at: Option<u64>,
        busy_until: Vec<u64>,
        waiting: u32,
        rejected: u32,
        is_saturated: bool,
    }

    impl Pool {
        fn busy(&self) -> u32 {
            self.busy_until.len().try_into().unwrap()
        }

        fn step(&mut self, arrivals: u32, service_ms: u64, start_ms: u64) {
            self.now += 1;
            let (now, busy) = (self.now, self.busy());
            self.demand.advance(|| busy, MonotonicMs(now));
            self.busy_until.retain(|end| *end > now);
            (self.busy()..busy).for_each(|_| self.demand.on_completion());
            self.sandboxes += u32::from(self.ready_at.take_if(|at| *at <= now).is_some());
            for _ in 0..arrivals {
                self.demand.on_arrival();
                let target = max_waiting(busy, u64::from(busy) * 1_000 / service_ms, WAIT_MAX_MS);
                let waiting = self.waiting as usize;
                if self.demand.is_known() && self.queue.rejects(waiting, target, MonotonicMs(now)) {
                    self.rejected += 1;
                } else {
                    self.waiting += 1;
                }
            }
            while self.waiting > 0 && self.busy() < self.sandboxes {
                self.waiting -= 1;
                self.busy_until.push(now + service_ms);
            }
            let may_start = self.waiting > 0 && self.ready_at.is_none();
            if may_start
                && self.sandboxes
                    < self
                        .demand
                        .pool_limit(self.sandboxes, self.waiting, !self.is_saturated)
            {
                self.ready_at = Some(now + start_ms);
            }
        }
    }

    #[test]
    fn a_step_of_load_settles_soon_with_little_more_than_the_needed_sandboxes() {
        for (rate, service_ms, start_ms) in [
            (500, 100, 150),
            (500, 100, 400),
            (2_000, 10, 5),
            (100, 300, 100),
            (50, 1_000, 100),
        ] {
            let (mut pool, needed) = (Pool::default(), rate * service_ms / 1_000);
            let settled_ms = needed * start_ms * 3 / 2 + 8_000;
            for ms in 0..60_000 {
                let arrivals = (ms + 1) * rate / 1_000 - ms * rate / 1_000;
                pool.step(arrivals.try_into().unwrap(), service_ms, start_ms);
                assert!(ms < settled_ms || pool.waiting == 0, "{rate}: {pool:?}");
            }
            assert!(
                u64::from(pool.sandboxes) <= needed * 3 / 2,
                "{rate}: {pool:?}"
            );
        }
    }

    #[test]
    fn clients_that_wait_for_their_responses_get_a_sandbox_each_and_no_rejection() {
        let mut pool = Pool::default();
        for ms in 0..70_000 {
            let clients = if ms < 5_000 { 4 } else { 200 };
            pool.step((clients - pool.waiting - pool.busy()).min(1), 1_000, 300);
        }
        assert_eq!((pool.sandboxes, pool.rejected), (200, 0));
    }

    #[test]
    fn saturated_cpus_add_sandboxes_in_steps_until_the_queue_drains() {
        let mut pacer = GrowthPacer::default();
        for (ms, current, waiting, expected) in [
            (1_000, 8, 200, 10),
            (1_050, 10, 300, 10),
            (1_100, 40, 400, 45),
            (1_200, 45, 395, 50),
            (1_300, 50, 350, 50),
        ] {
            assert_eq!(
                pacer.limit(current, waiting, MonotonicMs(ms)),
                expected,
                "{ms}"
            );
        }
    }

    #[test]
    fn a_pool_on_saturated_cpus_grows_only_if_the_function_itself_slows_down() {
        let mut pool = Pool {
            is_saturated: true,
            ..Pool::default()
        };
        // The CPUs complete at most 1,800 of the 2,000 requests a second.
        (0..10_000).for_each(|_| pool.step(2, (u64::from(pool.busy()) * 10 / 18).max(10), 10));
        assert!((20..50).contains(&pool.sandboxes), "{pool:?}");
        (0..10_000).for_each(|_| pool.step(2, 200, 10));
        assert!(pool.sandboxes >= 300, "{pool:?}");
    }

    #[test]
    fn slow_invocations_after_fast_ones_get_a_sandbox_each() {
        let mut pool = Pool::default();
        (0..5_000).for_each(|_| pool.step(1, 1, 10));
        pool.step(150, 60_000, 10);
        (0..1_600).for_each(|_| pool.step(0, 60_000, 10));
        assert_eq!((pool.busy(), pool.rejected), (150, 0));
    }
}
