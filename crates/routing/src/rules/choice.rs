//! Chooses the worker that a gateway sends an invocation to. New sandboxes are placed in
//! `placement`; rejections are handled in `retry`.

use hearth_core::ids::{MonotonicMs, NodeId};
use hearth_core::worker_health::WorkerHealth;

/// A gateway's view of a worker, for one function version. All of it may be slightly stale.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Candidate {
    pub(crate) worker: NodeId,
    /// The version's idle warm sandboxes in the worker's last report, minus the invocations that
    /// this gateway has sent since.
    pub(crate) idle: u32,
    /// The invocations of any function that this gateway has in flight on the worker.
    pub(crate) in_flight_local: u32,
    /// The invocations of all gateways in flight on the worker, according to its last report.
    pub(crate) reported_load: u32,
    /// Free permits of the pool, as reported.
    pub(crate) permits_free: u32,
    /// Whether the worker is on this gateway's machine.
    pub(crate) is_local: bool,
    /// Whether the worker is finishing its work and accepts no more.
    pub(crate) draining: bool,
    /// The worker's health.
    pub(crate) health: WorkerHealth,
    /// The time of the worker's last report.
    pub(crate) last_heard: MonotonicMs,
}

impl Candidate {
    /// Estimates the worker's load as the larger of the reported load and this gateway's own
    /// in-flight count. The report misses invocations sent since, but adding the two numbers would
    /// count the earlier ones twice.
    fn load(&self) -> u32 {
        self.reported_load.max(self.in_flight_local)
    }

    /// Whether the gateway may choose the worker.
    pub(crate) fn is_usable(&self, now: MonotonicMs, stale_after_ms: u64) -> bool {
        let is_trusted = match self.health {
            WorkerHealth::Healthy => true,
            WorkerHealth::Probing => self.in_flight_local == 0,
            WorkerHealth::Ejected => false,
        };
        is_trusted
            && !self.draining
            && self.idle > 0
            && self.permits_free > 0
            && now.since(self.last_heard) < stale_after_ms
    }
}

/// Returns the worker to send to, or `None` when no free warm sandbox is known.
///
/// With up to two candidates, the best one is chosen. With more, the better of two random ones is
/// chosen ("the power of two choices", Mitzenmacher 1996), so that many gateways with the same
/// stale report do not all choose the same worker. `draws` are two uniform random numbers. A local
/// worker wins against a remote one unless it has more load.
pub(crate) fn pick_warm(
    candidates: &[Candidate],
    now: MonotonicMs,
    stale_after_ms: u64,
    draws: [u64; 2],
) -> Option<NodeId> {
    let usable: Vec<&Candidate> = candidates
        .iter()
        .filter(|c| c.is_usable(now, stale_after_ms))
        .collect();
    let [first, second] = match usable.len() {
        0 => return None,
        1 => [0, 0],
        2 => [0, 1],
        n => two_of(n, draws),
    };
    let better = std::cmp::min_by_key(usable[first], usable[second], |c| {
        (c.load(), std::cmp::Reverse(c.idle), c.worker)
    });
    let mut all = std::iter::once(better).chain(usable);
    let local = all.find(|c| c.is_local && c.load() <= better.load());
    Some(local.unwrap_or(better).worker)
}

/// Returns two different indices below `n`, which is at least 2.
fn two_of(n: usize, [first, second]: [u64; 2]) -> [usize; 2] {
    let index =
        |draw: u64, below: usize| usize::try_from(draw % below as u64).expect("less than a usize");
    let first = index(first, n);
    let second = index(second, n - 1);
    [first, second + usize::from(second >= first)]
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const STALE_AFTER_MS: u64 = 3_000;

    fn candidate(id: u64, load: u32) -> Candidate {
        Candidate {
            worker: NodeId(id),
            idle: 1,
            in_flight_local: 0,
            reported_load: load,
            permits_free: 1,
            is_local: false,
            draining: false,
            health: WorkerHealth::Healthy,
            last_heard: MonotonicMs(1_000),
        }
    }

    fn pick(candidates: &[Candidate], draws: [u64; 2]) -> Option<u64> {
        pick_warm(candidates, MonotonicMs(2_000), STALE_AFTER_MS, draws).map(|w| w.0)
    }

    #[test]
    fn the_local_worker_wins_unless_it_has_more_load() {
        for draws in [[0, 0], [1, 1], [2, 2], [3, 0]] {
            let mut all = [1, 2, 3, 4].map(|id| candidate(id, 5));
            all[3].is_local = true;
            assert_eq!(pick(&all, draws), Some(4));
            all[3].reported_load = 6;
            assert_ne!(pick(&all, draws), Some(4));
        }
    }

    #[test]
    fn unusable_workers_are_never_picked() {
        let good = candidate(9, 50);
        let table = [
            Candidate {
                idle: 0,
                ..candidate(1, 0)
            },
            Candidate {
                permits_free: 0,
                ..candidate(1, 0)
            },
            Candidate {
                draining: true,
                ..candidate(1, 0)
            },
            Candidate {
                health: WorkerHealth::Ejected,
                ..candidate(1, 0)
            },
            Candidate {
                health: WorkerHealth::Probing,
                in_flight_local: 1,
                ..candidate(1, 0)
            },
        ];
        for bad in table {
            assert_eq!(pick(&[bad], [0, 0]), None, "{bad:?}");
            assert_eq!(pick(&[bad, good], [0, 0]), Some(9), "{bad:?}");
        }
        let late = MonotonicMs(1_000 + STALE_AFTER_MS);
        assert_eq!(pick_warm(&[good], late, STALE_AFTER_MS, [0, 0]), None);
    }

    #[test]
    fn of_two_the_less_loaded_is_taken_whatever_the_draws() {
        let mut busy = candidate(1, 3);
        let idle = candidate(2, 1);
        for draws in [[0, 0], [1, 1], [u64::MAX, 5]] {
            assert_eq!(pick(&[busy, idle], draws), Some(2));
        }
        busy.reported_load = 0;
        busy.in_flight_local = 7;
        assert_eq!(pick(&[busy, idle], [0, 0]), Some(2), "own load counts too");
    }

    #[test]
    fn a_worker_that_is_probed_gets_one_at_a_time() {
        let probed = Candidate {
            health: WorkerHealth::Probing,
            ..candidate(1, 0)
        };
        assert_eq!(pick(&[probed], [0, 0]), Some(1));
    }

    proptest! {
        #[test]
        fn two_draws_are_different_and_in_range(n in 2_usize..50, a: u64, b: u64) {
            let [first, second] = two_of(n, [a, b]);
            prop_assert!(first < n && second < n && first != second);
        }

        #[test]
        fn the_most_loaded_of_many_is_never_picked(
            loads in prop::collection::vec(0_u32..10, 3..20), a: u64, b: u64,
        ) {
            let mut candidates: Vec<Candidate> =
                (0..).zip(&loads).map(|(id, load)| candidate(id, *load)).collect();
            candidates.push(candidate(99, 1_000));
            prop_assert_ne!(pick(&candidates, [a, b]), Some(99));
        }
    }
}
