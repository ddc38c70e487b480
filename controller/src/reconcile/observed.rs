//! The workers' reports: soft state of this leader alone, rebuilt from new reports after a
//! fail-over.

use std::collections::{BTreeMap, BTreeSet};

use hearth_core::ids::{GrantSequence, Incarnation, MonotonicMs, NodeId, PoolKey};
use hearth_core::permits::Candidate;
use hearth_core::provider::{Labels, WorkerPlacement};
use hearth_core::runtime::WorkerRuntimes;

use super::plan::CandidateHost;

/// A worker with an open session.
#[derive(Clone, Debug)]
pub(crate) struct ObservedWorker {
    pub(crate) incarnation: Incarnation,
    pub(crate) memory_mib: u64,
    pub(crate) free_memory_mib: u64,
    pub(crate) sandboxes: u32,
    pub(crate) runtimes: WorkerRuntimes,
    pub(crate) labels: Labels,
    /// Whether the worker drains, by its own report or by the operator's request.
    pub(crate) draining: bool,
    /// The operator's drain request as last sent to the worker in this session. `None` if nothing
    /// has been sent yet.
    pub(crate) drain_sent: Option<bool>,
    /// The time of the newest report.
    pub(crate) last_heard: MonotonicMs,
    /// Invocations in flight, of all pools. Only [`ObservedWorkers::on_load`] changes the number.
    pub(crate) in_flight: u32,
    pub(crate) kept: BTreeMap<PoolKey, ProvisionedSandboxes>,
}

impl ObservedWorker {
    /// Whether this worker satisfies a function's placement constraint, so that it may run the
    /// function's sandboxes.
    pub(crate) fn matches_placement(&self, placement: Option<&WorkerPlacement>) -> bool {
        WorkerPlacement::allows(placement, &self.labels)
    }

    /// Whether the worker has sent a report in this session. `drain_sent` shows that, because the
    /// leader responds to each report with the operator's drain request.
    pub(crate) fn has_reported(&self) -> bool {
        self.drain_sent.is_some()
    }
}

/// Sandboxes that a worker keeps for a version's provisioned concurrency.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ProvisionedSandboxes {
    /// Sandboxes that have completed their init phase.
    pub(crate) ready: u32,
    pub(crate) starting: u32,
    /// The reason why the last sandbox could not be created.
    pub(crate) failure: Option<String>,
}

/// All workers with an open session, with an index by load for choosing the least loaded ones.
#[derive(Clone, Debug, Default)]
pub(crate) struct ObservedWorkers {
    workers: BTreeMap<NodeId, ObservedWorker>,
    /// Each worker's load: its reported invocations in flight, plus the permits granted since that
    /// report. Without the new permits, all work between two reports would go to the same worker.
    loads: BTreeMap<NodeId, u32>,
    /// The entries of `loads`, sorted by load.
    by_load: BTreeSet<(u32, NodeId)>,
    /// The grants that each worker has accepted since its last report.
    accepted: BTreeMap<NodeId, BTreeMap<PoolKey, GrantSequence>>,
}

impl ObservedWorkers {
    pub(crate) fn insert(&mut self, id: NodeId, worker: ObservedWorker) {
        self.set_load(id, Some(worker.in_flight));
        self.workers.insert(id, worker);
    }

    pub(crate) fn remove(&mut self, id: NodeId) {
        self.workers.remove(&id);
        self.accepted.remove(&id);
        self.set_load(id, None);
    }

    fn set_load(&mut self, id: NodeId, load: Option<u32>) {
        let before = match load {
            Some(load) => self.loads.insert(id, load),
            None => self.loads.remove(&id),
        };
        if before == load {
            return;
        }
        if let Some(before) = before {
            self.by_load.remove(&(before, id));
        }
        if let Some(load) = load {
            self.by_load.insert((load, id));
        }
    }

    /// Records a worker's report of its invocations in flight.
    pub(crate) fn on_load(&mut self, id: NodeId, in_flight: u32) {
        self.accepted.remove(&id);
        if let Some(worker) = self.workers.get_mut(&id) {
            worker.in_flight = in_flight;
            self.set_load(id, Some(in_flight));
        }
    }

    pub(crate) fn on_accepted(&mut self, id: NodeId, pool: PoolKey, sequence: GrantSequence) {
        self.accepted.entry(id).or_default().insert(pool, sequence);
    }

    /// Whether the worker has accepted this grant since its last report.
    pub(crate) fn has_accepted(&self, id: NodeId, pool: &PoolKey, sequence: GrantSequence) -> bool {
        self.accepted.get(&id).and_then(|pools| pools.get(pool)) == Some(&sequence)
    }

    /// Records that a worker is about to get this many more permits.
    pub(crate) fn on_granted(&mut self, id: NodeId, permits: u32) {
        if let Some(load) = self.loads.get(&id) {
            let load = load.saturating_add(permits);
            self.set_load(id, Some(load));
        }
    }

    pub(crate) fn worker(&self, id: NodeId) -> Option<&ObservedWorker> {
        self.workers.get(&id)
    }

    pub(crate) fn worker_mut(&mut self, id: NodeId) -> Option<&mut ObservedWorker> {
        self.workers.get_mut(&id)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (NodeId, &ObservedWorker)> {
        self.workers.iter().map(|(id, worker)| (*id, worker))
    }

    /// Returns the workers that accept work and have reported at `since` or later.
    pub(super) fn available(
        &self,
        since: MonotonicMs,
    ) -> impl Iterator<Item = (NodeId, &ObservedWorker)> {
        self.iter().filter(move |(_, w)| is_available(w, since))
    }

    /// Returns the number of workers.
    pub(crate) fn count(&self) -> u32 {
        u32::try_from(self.workers.len()).unwrap_or(u32::MAX)
    }

    /// Returns the candidate workers for `LeaderPermits::plan_grow`: the `named` ones, which have
    /// permits or are preferred, and the least loaded `others` that are large enough.
    ///
    /// Workers outside the function's `placement` and `ejected` workers have no capacity, because no
    /// requesting gateway would use them, but their idle permits may move to other workers.
    pub(crate) fn candidates(
        &self,
        memory_mib: u32,
        placement: Option<&WorkerPlacement>,
        since: MonotonicMs,
        ejected: &BTreeSet<NodeId>,
        named: impl IntoIterator<Item = NodeId>,
        others: usize,
    ) -> Vec<Candidate> {
        let memory_mib = u64::from(memory_mib);
        let is_usable = |id: NodeId, worker: &ObservedWorker| {
            !ejected.contains(&id) && worker.matches_placement(placement)
        };
        let usable = self
            .least_loaded(since)
            .filter(|(id, w)| is_usable(*id, w) && w.memory_mib >= memory_mib);
        let named = named.into_iter().filter_map(|id| {
            let worker = self.workers.get(&id)?;
            is_available(worker, since).then_some((id, worker))
        });
        let chosen: BTreeMap<NodeId, &ObservedWorker> = usable.take(others).chain(named).collect();
        let candidate = |(worker, observed): (NodeId, &ObservedWorker)| Candidate {
            worker,
            incarnation: observed.incarnation,
            load: self.loads.get(&worker).copied().unwrap_or(0),
            // A placeholder: `LeaderPermits` computes the number of idle permits.
            idle_permits: 0,
            has_capacity: is_usable(worker, observed),
            has_free_memory: observed.free_memory_mib >= memory_mib,
        };
        chosen.into_iter().map(candidate).collect()
    }

    fn least_loaded(&self, since: MonotonicMs) -> impl Iterator<Item = (NodeId, &ObservedWorker)> {
        let ordered = self.by_load.iter();
        let known = ordered.filter_map(|(_, id)| Some((*id, self.workers.get(id)?)));
        known.filter(move |(_, worker)| is_available(worker, since))
    }

    /// Returns the workers that could prepare a version.
    pub(crate) fn hosts(&self, since: MonotonicMs) -> Vec<CandidateHost> {
        self.available(since)
            .map(|(id, worker)| CandidateHost {
                worker: id,
                memory_mib: worker.memory_mib,
                runtimes: worker.runtimes.names.clone(),
                labels: worker.labels.clone(),
            })
            .collect()
    }
}

/// Whether the worker accepts work, and its newest report came at `since` or later.
fn is_available(worker: &ObservedWorker, since: MonotonicMs) -> bool {
    !worker.draining && worker.last_heard >= since
}

#[cfg(test)]
mod tests {
    use hearth_core::provider::Selector;

    use super::*;

    const NOW: MonotonicMs = MonotonicMs(1_000);

    /// Returns workers 1, 2, ... with the given free memory, out of 1,000 MB each.
    fn observed(free: &[u64]) -> ObservedWorkers {
        let mut observed = ObservedWorkers::default();
        for (id, free_memory_mib) in (1..).zip(free) {
            let worker = ObservedWorker {
                incarnation: Incarnation(1),
                memory_mib: 1_000,
                free_memory_mib: *free_memory_mib,
                sandboxes: 0,
                runtimes: WorkerRuntimes::default(),
                labels: Labels::new(),
                draining: false,
                drain_sent: None,
                last_heard: NOW,
                in_flight: 0,
                kept: BTreeMap::new(),
            };
            observed.insert(NodeId(id), worker);
        }
        observed
    }

    fn chosen(observed: &ObservedWorkers, holders: &[u64], others: usize) -> Vec<(u64, bool)> {
        let holders = holders.iter().map(|id| NodeId(*id));
        let candidates = observed.candidates(128, None, NOW, &BTreeSet::new(), holders, others);
        let shown = candidates.iter().map(|c| (c.worker.0, c.has_capacity));
        shown.collect()
    }

    #[test]
    fn the_least_loaded_and_all_named_workers_are_candidates_even_if_full() {
        let mut observed = observed(&[500, 500, 500, 100, 500]);
        observed.on_load(NodeId(1), 7);
        observed.on_load(NodeId(2), 1);
        assert_eq!(chosen(&observed, &[], 2), [(3, true), (4, true)]);
        assert_eq!(chosen(&observed, &[4, 77], 1), [(3, true), (4, true)]);
        observed.remove(NodeId(3));
        observed.worker_mut(NodeId(5)).unwrap().draining = true;
        assert_eq!(chosen(&observed, &[], 9), [(1, true), (2, true), (4, true)]);
    }

    #[test]
    fn whom_nobody_sends_to_is_a_candidate_only_as_a_holder() {
        let observed = observed(&[500; 20]);
        let ejected = (1..=17).map(NodeId).collect();
        let found = observed.candidates(128, None, NOW, &ejected, [NodeId(5)], 16);
        let found: Vec<_> = found.iter().map(|c| (c.worker.0, c.has_capacity)).collect();
        assert_eq!(found, [(5, false), (18, true), (19, true), (20, true)]);
    }

    #[test]
    fn only_workers_that_match_a_placement_have_room() {
        let mut observed = observed(&[500, 500, 0, 500]);
        for id in [2, 3] {
            let labels = &mut observed.worker_mut(NodeId(id)).unwrap().labels;
            labels.insert("gpu".into(), "yes".into());
        }
        let placement = WorkerPlacement {
            provider: "arn".into(),
            selector: Selector {
                labels: [("gpu".into(), "yes".into())].into(),
                ..Selector::default()
            },
        };
        let chosen = |observed: &ObservedWorkers, holders: &[u64]| -> Vec<(u64, bool)> {
            let holders = holders.iter().map(|id| NodeId(*id));
            let found =
                observed.candidates(128, Some(&placement), NOW, &BTreeSet::new(), holders, 9);
            found.iter().map(|c| (c.worker.0, c.has_capacity)).collect()
        };
        assert_eq!(chosen(&observed, &[1]), [(1, false), (2, true), (3, true)]);
        observed.worker_mut(NodeId(2)).unwrap().free_memory_mib = 0;
        assert_eq!(chosen(&observed, &[]), [(2, true), (3, true)]);
        observed.remove(NodeId(2));
        observed.remove(NodeId(3));
        assert_eq!(chosen(&observed, &[1]), [(1, false)]);
    }

    #[test]
    fn given_permits_count_until_the_next_report() {
        let mut observed = observed(&[500, 500, 500]);
        let mut order = Vec::new();
        for _ in 0..6 {
            let (id, _) = chosen(&observed, &[], 1)[0];
            observed.on_granted(NodeId(id), 1);
            order.push(id);
        }
        assert_eq!(order, [1, 2, 3, 1, 2, 3]);
        observed.on_load(NodeId(2), 0);
        assert_eq!(chosen(&observed, &[], 1), [(2, true)]);
    }

    #[test]
    fn when_nobody_has_memory_free_all_that_are_large_enough_have_room() {
        let observed = observed(&[100, 0]);
        assert_eq!(chosen(&observed, &[], 9), [(1, true), (2, true)]);
    }
}
