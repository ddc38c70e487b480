//! The workers that hold permits of each pool, so that a queue need not search all workers. The
//! data are hints from the workers' reports and the leader's responses. `tables` has the number of
//! permits of each worker.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use hearth_core::ids::{NodeId, PoolKey};
use hearth_core::rendezvous::WorkerRanking;
use hearth_core::versions::Pools;
use parking_lot::Mutex;

use super::VersionSettings;
use super::worker::Worker;
use crate::rules::placement::MemoryFit;

/// The bounds on the number of workers of each kind that a queue considers at a time. Between them,
/// it is the number of waiting invocations.
const EXAMINED_MIN: usize = 4;
const EXAMINED_MAX: usize = 32;
/// In a cluster with at most this many workers, a queue considers all.
const SMALL_CLUSTER: usize = 16;

/// The state of a queue that determines which workers it considers.
#[derive(Debug)]
pub(super) struct CandidateQuery {
    pub(super) ranking: WorkerRanking,
    pub(super) settings: VersionSettings,
    pub(super) waiting: usize,
    /// The workers that recently rejected a start.
    pub(super) rejected: BTreeSet<NodeId>,
}

type ById = BTreeMap<NodeId, Arc<Worker>>;

/// The workers that hold permits, by pool.
#[derive(Debug, Default)]
pub(crate) struct PermitHolders {
    pools: Mutex<HashMap<PoolKey, ById>>,
}

impl PermitHolders {
    /// Records that a worker now holds permits of a pool.
    pub(crate) fn on_gained(&self, pool: &PoolKey, worker: &Arc<Worker>) {
        let mut pools = self.pools.lock();
        let holders = pools.entry(pool.clone()).or_default();
        holders.insert(worker.id, Arc::clone(worker));
    }

    /// Records that a worker no longer holds permits of these pools.
    pub(crate) fn on_lost(&self, lost: impl IntoIterator<Item = PoolKey>, worker: &Worker) {
        let mut pools = self.pools.lock();
        for pool in lost {
            let Some(holders) = pools.get_mut(&pool) else {
                continue;
            };
            // Remove the entry only if it belongs to this incarnation of the worker, because
            // another incarnation may hold permits.
            if holders
                .get(&worker.id)
                .is_some_and(|w| std::ptr::eq(&**w, worker))
            {
                holders.remove(&worker.id);
            }
            if holders.is_empty() {
                pools.remove(&pool);
            }
        }
    }

    /// Returns all workers that hold permits of these pools.
    pub(crate) fn for_pools(&self, pools: &Pools) -> Vec<Arc<Worker>> {
        let known = self.pools.lock();
        let holders = pools.iter().filter_map(|pool| known.get(pool));
        let all: ById = holders
            .flatten()
            .map(|(id, w)| (*id, Arc::clone(w)))
            .collect();
        all.into_values().collect()
    }

    /// Returns the workers to consider for new sandboxes: the first ones in the function's order,
    /// the first ones with memory, and the first ones with a free permit. A worker may repeat.
    pub(super) fn candidates(
        &self,
        query: &CandidateQuery,
        all: &[Arc<Worker>],
    ) -> Vec<Arc<Worker>> {
        if all.len() <= SMALL_CLUSTER {
            return all.to_vec();
        }
        let (ranking, settings) = (query.ranking, &query.settings);
        let count = query.waiting.clamp(EXAMINED_MIN, EXAMINED_MAX);
        let all = || all.iter().map(|worker| (worker.id, worker));
        let is_open = |w: &Worker| w.tables.accepts_work() && !query.rejected.contains(&w.id);
        let mut nearby = ranking.first(count, all(), |w| w.tables.accepts_work());
        for fit in [MemoryFit::Free, MemoryFit::AfterEviction] {
            let fits = |w: &&Arc<Worker>| {
                is_open(w) && w.tables.start_capacity().fit(settings.memory_mib) <= fit
            };
            if nearby.iter().copied().filter(fits).count() < count {
                nearby.extend(ranking.first(count, all(), fits));
            }
        }
        let known = self.pools.lock();
        for holders in settings.pools.iter().filter_map(|pool| known.get(pool)) {
            let holders = holders.iter().map(|(id, worker)| (*id, worker));
            nearby.extend(ranking.first(count, holders, |w| {
                is_open(w) && settings.allow(w) && w.tables.permits_free(&settings.pools) > 0
            }));
        }
        nearby.into_iter().cloned().collect()
    }
}

/// Maps `turn` to an index below `count`. The slight modulo bias does not matter.
pub(super) fn index_for_turn(turn: u64, count: usize) -> usize {
    usize::try_from(turn % (count.max(1) as u64)).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use hearth_core::ids::{Incarnation, MonotonicMs, Version};

    use super::*;
    use crate::invoke::Quotas;
    use crate::invoke::tables::WorkerLoadReport;
    use crate::testing::function;

    fn worker(id: u64) -> Arc<Worker> {
        let worker = Worker::new(NodeId(id), Incarnation(1), String::new());
        worker.tables.set_connected(true, MonotonicMs(1));
        Arc::new(worker)
    }

    #[test]
    fn of_many_workers_the_first_and_those_with_memory_or_permits_are_considered() {
        let (holders, function) = (PermitHolders::default(), function("f", 1));
        let mut query = CandidateQuery {
            ranking: WorkerRanking::new(&function.account, &function.name),
            settings: Quotas::default().settings(&function, Version::Latest, 128),
            waiting: 1,
            rejected: BTreeSet::new(),
        };
        let all = (1..=1_000).map(|id| (NodeId(id), worker(id)));
        let all = query.ranking.first(1_000, all, |_| true);
        assert_eq!(holders.candidates(&query, &all[..16]).len(), 16);
        let ranks = |query: &CandidateQuery| -> Vec<usize> {
            let nearby = holders.candidates(query, &all);
            (0..1_000)
                .filter(|rank| nearby.iter().any(|w| w.id == all[*rank].id))
                .collect()
        };
        assert_eq!(ranks(&query), [0, 1, 2, 3]);

        let pool = query.settings.pools.on_demand.clone();
        all[900].tables.on_granted(&pool);
        holders.on_gained(&pool, &all[900]);
        holders.on_lost([pool.clone()], &worker(all[900].id.0));
        assert_eq!(ranks(&query), [0, 1, 2, 3, 900], "another incarnation");
        assert_eq!(holders.for_pools(&query.settings.pools).len(), 1);
        holders.on_lost([pool], &all[900]);

        for worker in &all[500..] {
            worker.tables.on_report(WorkerLoadReport {
                free_memory_mib: 128,
                start_budget: 1,
                ..WorkerLoadReport::default()
            });
        }
        query.rejected.insert(all[500].id);
        assert_eq!(ranks(&query), [0, 1, 2, 3, 501, 502, 503, 504]);
    }
}
