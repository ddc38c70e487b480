//! The workers that hold permits of each pool, so that a queue need not search all workers. The
//! data are hints from the workers' reports and the leader's responses. `tables` has the number of
//! permits of each worker.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use hearth_core::ids::{NodeId, PoolKey};
use hearth_core::versions::Pools;

use super::worker::Worker;

/// The maximum number of permit holders, and separately of other workers, that a queue considers at
/// a time. The subset changes each time. Far fewer are enough to find a good worker for a cold
/// start.
const HOLDERS_EXAMINED: usize = 48;
const OTHERS_EXAMINED: usize = 24;

type ById = BTreeMap<NodeId, Arc<Worker>>;

/// The workers that hold permits, by pool.
#[derive(Debug, Default)]
pub(crate) struct PermitHolders {
    pools: Mutex<HashMap<PoolKey, ById>>,
}

impl PermitHolders {
    fn pools(&self) -> MutexGuard<'_, HashMap<PoolKey, ById>> {
        self.pools.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that a worker now holds permits of a pool.
    pub(crate) fn on_gained(&self, pool: &PoolKey, worker: &Arc<Worker>) {
        let mut pools = self.pools();
        let holders = pools.entry(pool.clone()).or_default();
        holders.insert(worker.id, Arc::clone(worker));
    }

    /// Records that a worker no longer holds permits of these pools.
    pub(crate) fn on_lost(&self, lost: impl IntoIterator<Item = PoolKey>, worker: &Worker) {
        let mut pools = self.pools();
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
        let known = self.pools();
        let holders = pools.iter().filter_map(|pool| known.get(pool));
        let all: ById = holders
            .flatten()
            .map(|(id, w)| (*id, Arc::clone(w)))
            .collect();
        all.into_values().collect()
    }

    /// Returns the workers to consider for an invocation that draws from `pools`: a sample of the
    /// permit holders and a sample of all workers. If there are few workers, all are returned.
    /// `turn` selects where the samples start.
    pub(crate) fn candidates(
        &self,
        pools: &Pools,
        all: &[Arc<Worker>],
        turn: u64,
    ) -> Vec<Arc<Worker>> {
        let mut nearby = Vec::new();
        if all.len() > HOLDERS_EXAMINED + OTHERS_EXAMINED {
            let known = self.pools();
            for holders in pools.iter().filter_map(|pool| known.get(pool)) {
                let first = index_for_turn(turn, holders.len());
                let around = holders.values().cycle().skip(first);
                let examined = holders.len().min(HOLDERS_EXAMINED);
                nearby.extend(around.take(examined).cloned());
            }
            drop(known);
            let around = all.iter().cycle().skip(index_for_turn(turn, all.len()));
            nearby.extend(around.take(OTHERS_EXAMINED).cloned());
        } else {
            nearby.extend_from_slice(all);
        }
        nearby
    }
}

/// Maps `turn` to an index below `count`. The slight modulo bias does not matter.
pub(super) fn index_for_turn(turn: u64, count: usize) -> usize {
    usize::try_from(turn % (count.max(1) as u64)).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use hearth_core::ids::Incarnation;

    use super::*;

    fn workers(count: u64) -> Vec<Arc<Worker>> {
        let worker = |id| Arc::new(Worker::new(NodeId(id), Incarnation(1), String::new()));
        (1..=count).map(worker).collect()
    }

    fn pools() -> Pools {
        let account = "000000000000".parse().unwrap();
        Pools {
            provisioned: None,
            on_demand: PoolKey::reserved(&account, &"f".parse().unwrap()),
        }
    }

    fn ids(workers: &[Arc<Worker>]) -> Vec<u64> {
        workers.iter().map(|worker| worker.id.0).collect()
    }

    #[test]
    fn of_few_workers_all_are_looked_at() {
        let all = workers(72);
        assert_eq!(
            ids(&PermitHolders::default().candidates(&pools(), &all, 7)),
            ids(&all)
        );
    }

    #[test]
    fn of_many_workers_the_holders_and_some_others_in_turn_are_looked_at() {
        let (holders, all, pool) = (PermitHolders::default(), workers(1_000), pools().on_demand);
        holders.on_gained(&pool, &all[899]);
        let nearby = holders.candidates(&pools(), &all, 7);
        assert_eq!((nearby.len(), nearby[0].id.0), (1 + OTHERS_EXAMINED, 900));
        assert_eq!(nearby[1].id.0, 8);
        assert_eq!(ids(&holders.for_pools(&pools())), [900]);
        holders.on_lost([pool.clone()], &workers(900)[899]);
        assert_eq!(
            holders.candidates(&pools(), &all, 7).len(),
            nearby.len(),
            "another life"
        );
        holders.on_lost([pool.clone()], &all[899]);
        assert_eq!(holders.candidates(&pools(), &all, 7).len(), OTHERS_EXAMINED);
        for worker in &all {
            holders.on_gained(&pool, worker);
        }
        let nearby = holders.candidates(&pools(), &all, 999);
        assert_eq!(nearby.len(), HOLDERS_EXAMINED + OTHERS_EXAMINED);
        assert_eq!(ids(&nearby)[..2], [1_000, 1]);
    }
}
