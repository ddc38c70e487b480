//! Chooses the workers that start new sandboxes (ADR 62). Warm sandboxes are chosen in `choice`.
//!
//! Reported memory only ranks the workers, because a worker alone decides whether a sandbox fits.

use hearth_core::ids::{MonotonicMs, NodeId};
use hearth_core::rendezvous::PREPARED_WORKERS;

/// The number of a version's sandboxes by which each worker stays behind the previous one in the
/// function's order. So n sandboxes need the code on about the square root of n workers.
const SANDBOXES_PER_RANK: usize = 2;
/// The longest time for which starts wait for permits on better workers, in milliseconds. It is
/// about the time that another worker needs to fetch the code.
pub(crate) const PERMIT_WAIT_MS: u64 = 250;
/// The time after a failed wait in which starts use the existing permits, in milliseconds.
const PERMIT_WAIT_PAUSE_MS: u64 = 1_000;

/// A worker's reported capacity for cold starts, minus the starts requested since the report.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct StartCapacity {
    pub(crate) free_memory_mib: u64,
    /// Memory of idle sandboxes, which are evicted to make room for a start, MB.
    pub(crate) idle_memory_mib: u64,
    /// The number of sandboxes that the worker can start without queueing.
    pub(crate) start_budget: u32,
}

/// How well a new sandbox fits into a worker's memory, best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum MemoryFit {
    Free,
    AfterEviction,
    /// The worker reports too little memory, but may have some in reserve for this function.
    Unlikely,
    /// The worker rejected the last start, and may be asked again since this time.
    Rejected(MonotonicMs),
}

impl StartCapacity {
    pub(crate) fn fit(&self, charge_mib: u32) -> MemoryFit {
        match u64::from(charge_mib).saturating_sub(self.free_memory_mib) {
            0 => MemoryFit::Free,
            lacking if lacking <= self.idle_memory_mib => MemoryFit::AfterEviction,
            _ => MemoryFit::Unlikely,
        }
    }
}

/// A worker that may be asked to start sandboxes of one version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct StartCandidate {
    pub(crate) worker: NodeId,
    pub(crate) capacity: StartCapacity,
    /// The memory that the worker would charge for one more sandbox, MB.
    pub(crate) charge_mib: u32,
    /// The end of the pause after the last start, if the worker rejected it for lack of capacity.
    pub(crate) rejected_until: Option<MonotonicMs>,
    pub(crate) has_saturated_cpus: bool,
    /// The free permits that no starting sandbox will need.
    pub(crate) permits: u32,
    /// All sandboxes of the version, including the next two counts.
    pub(crate) sandboxes: u32,
    pub(crate) starting: u32,
    /// The starts that the worker has neither reported nor rejected yet.
    pub(crate) requested: u32,
}

impl StartCandidate {
    fn fit(&self) -> MemoryFit {
        let reported = self.capacity.fit(self.charge_mib);
        self.rejected_until.map_or(reported, MemoryFit::Rejected)
    }

    /// Whether the worker may get one more request now. A worker that seems full gets one at a time.
    fn accepts_more(&self) -> bool {
        self.capacity.start_budget > 0 && (self.fit() < MemoryFit::Unlikely || self.requested == 0)
    }

    fn add_start(&mut self) {
        let (capacity, charge_mib) = (&mut self.capacity, u64::from(self.charge_mib));
        let evicted = charge_mib.saturating_sub(capacity.free_memory_mib);
        capacity.free_memory_mib = capacity.free_memory_mib.saturating_sub(charge_mib);
        capacity.idle_memory_mib = capacity.idle_memory_mib.saturating_sub(evicted);
        capacity.start_budget = capacity.start_budget.saturating_sub(1);
        self.permits = self.permits.saturating_sub(1);
        self.sandboxes += 1;
        self.requested += 1;
    }
}

/// The workers for a number of new sandboxes.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Placement {
    /// One entry for each sandbox to start now.
    pub(crate) starts: Vec<NodeId>,
    /// The workers that need permits for the other sandboxes, best first.
    pub(crate) lacking_permits: Vec<NodeId>,
}

/// Places up to `count` sandboxes on `candidates`, which are in the function's order. With
/// `may_wait`, a start waits for a permit on the best worker although another worker has one.
pub(crate) fn place(mut candidates: Vec<StartCandidate>, count: u32, may_wait: bool) -> Placement {
    let (mut starts, mut lacking_permits) = (Vec::new(), Vec::new());
    // The first start needs no budget, so that other functions can neither block nor divert it.
    let mut is_first = candidates.iter().all(|c| c.starting + c.requested == 0);
    for _ in 0..count {
        let is_open = |c: &StartCandidate| is_first || c.accepts_more();
        let index = best(&candidates, |c| is_open(c) && (may_wait || c.permits > 0));
        let Some(index) = index.or_else(|| best(&candidates, is_open)) else {
            break;
        };
        let chosen = &mut candidates[index];
        if chosen.permits > 0 {
            starts.push(chosen.worker);
        } else if !lacking_permits.contains(&chosen.worker) {
            lacking_permits.push(chosen.worker);
        }
        chosen.add_start();
        is_first = false;
    }
    // Name two workers if possible, because the leader gives each pool at least two holders.
    while starts.len() < count as usize
        && lacking_permits.len() < PREPARED_WORKERS
        && let Some(index) = best(&candidates, |c| {
            c.permits == 0 && !lacking_permits.contains(&c.worker)
        })
    {
        lacking_permits.push(candidates[index].worker);
    }
    Placement {
        starts,
        lacking_permits,
    }
}

/// Returns the index of the best eligible worker for one more sandbox.
fn best(
    candidates: &[StartCandidate],
    is_eligible: impl Fn(&StartCandidate) -> bool,
) -> Option<usize> {
    let is_scaling_out = candidates.iter().any(|c| c.sandboxes > 0);
    let eligible = candidates
        .iter()
        .enumerate()
        .filter(|(_, c)| is_eligible(c));
    let best = eligible.min_by_key(|(rank, c)| {
        let behind = (rank + 1).saturating_sub(PREPARED_WORKERS) * SANDBOXES_PER_RANK;
        let is_busy = is_scaling_out && c.has_saturated_cpus;
        (
            c.fit(),
            is_busy,
            c.sandboxes as usize + behind,
            c.permits == 0,
        )
    });
    best.map(|(rank, _)| rank)
}

/// Limits the time for which a version's starts wait for permits on better workers, so that
/// sandboxes also start without a leader.
#[derive(Debug, Default)]
pub(crate) struct PermitWait {
    until: Option<MonotonicMs>,
}

impl PermitWait {
    pub(crate) fn may_wait(&mut self, now: MonotonicMs) -> bool {
        self.until
            .take_if(|until| now.since(*until) >= PERMIT_WAIT_PAUSE_MS);
        self.until.is_none_or(|until| now < until)
    }

    pub(crate) fn on_placed(&mut self, placement: &Placement, now: MonotonicMs) {
        if placement.lacking_permits.is_empty() {
            self.until.take_if(|until| now < *until);
        } else {
            self.until.get_or_insert_with(|| now.plus(PERMIT_WAIT_MS));
        }
    }

    /// Records that none of the preferred workers got a permit.
    pub(crate) fn on_denied(&mut self, now: MonotonicMs) {
        self.until = Some(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Change = fn(&mut StartCandidate);

    /// Returns four empty workers with permits. `change` applies to the two that have the code.
    fn workers(change: Change) -> Vec<StartCandidate> {
        let worker = |id| StartCandidate {
            worker: NodeId(id),
            capacity: StartCapacity {
                free_memory_mib: 4_096 * id,
                idle_memory_mib: 0,
                start_budget: 20,
            },
            charge_mib: 128,
            permits: 20,
            ..StartCandidate::default()
        };
        let mut workers: Vec<_> = (1..=4).map(worker).collect();
        workers[..2].iter_mut().for_each(change);
        workers
    }

    fn ids(workers: &[NodeId]) -> Vec<u64> {
        workers.iter().map(|id| id.0).collect()
    }

    #[test]
    fn starts_follow_the_order_within_the_bounds_of_load() {
        let table: [(&str, Change, &[u64]); 6] = [
            (
                "scaling out",
                |_| {},
                &[1, 2, 1, 2, 1, 2, 3, 1, 2, 3, 1, 2, 3, 4],
            ),
            ("no budget", |c| c.capacity.start_budget = 0, &[1, 3, 3]),
            ("no idle CPU", |c| c.has_saturated_cpus = true, &[1, 3, 3]),
            (
                "memory for one",
                |c| c.capacity.free_memory_mib = 128,
                &[1, 2, 3],
            ),
            (
                "only by eviction",
                |c| (c.capacity.free_memory_mib, c.capacity.idle_memory_mib) = (127, 9_999),
                &[3],
            ),
            (
                "rejected",
                |c| c.rejected_until = Some(MonotonicMs(1)),
                &[3],
            ),
        ];
        for (name, change, expected) in table {
            let placement = place(workers(change), expected.len().try_into().unwrap(), true);
            assert_eq!(ids(&placement.starts), expected, "{name}");
            assert_eq!(placement.lacking_permits, [], "{name}");
        }
    }

    #[test]
    fn full_workers_are_asked_for_one_sandbox_each_and_the_latest_to_reject_is_last() {
        let mut full = workers(|c| c.rejected_until = Some(MonotonicMs(9 - c.worker.0)));
        for worker in &mut full {
            worker.capacity.free_memory_mib = 0;
        }
        full[3].capacity.idle_memory_mib = 256;
        assert_eq!(ids(&place(full, 9, true).starts), [4, 4, 3, 2, 1]);
    }

    #[test]
    fn a_start_waits_for_a_permit_only_if_that_worker_is_better() {
        let mut workers = workers(|c| c.permits = 0);
        let waiting = place(workers.clone(), 1, true);
        assert_eq!(waiting.starts, []);
        assert_eq!(ids(&waiting.lacking_permits), [1, 2]);
        assert_eq!(ids(&place(workers.clone(), 1, false).starts), [3]);
        workers[1].permits = 1;
        assert_eq!(ids(&place(workers, 1, true).starts), [2]);
    }
}
