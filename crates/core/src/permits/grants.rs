//! The replicated half of permits: limits of pools and committed grants. The table is pure data.
//! Every operation is the effect of one Raft entry, and is the same on every controller. The rules
//! for proposals are in `leader` and `plan`.
//!
//! [`GrantTable::check`] checks these invariants:
//!
//! - The sum of a pool's grants never rises above its limit. The sum is above the limit only right
//!   after the limit was lowered, and then it can only fall.
//! - A grant belongs to the registered incarnation of a worker.
//! - No grant is of size zero.
//! - Sequences only rise.
//! - The same holds of a pool and the parts carved out of it, taken together.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::as_pairs;
use super::carved_pools::CarvedPools;
use super::change::{GrantChange, GrantError, GrantOutcome};
use crate::ids::{AccountId, GrantSequence, Incarnation, NodeId, PoolKey};
use crate::name::FunctionName;
use crate::planted::{self, PlantedBug};

/// The permits of one pool that are granted to one worker, as committed in the Raft log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommittedShare {
    /// Invocations the worker may have in flight; at least 1.
    pub n: u32,
    /// Log index of the entry that set it.
    pub sequence: GrantSequence,
    /// The worker incarnation it was granted to.
    pub incarnation: Incarnation,
}

/// A share that must shrink because a limit was lowered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequiredShrink {
    /// The worker that holds the share.
    pub worker: NodeId,
    /// The pool of the share.
    pub pool: PoolKey,
    /// The target size.
    pub n: u32,
    /// The sequence number of the share's current grant.
    pub base: GrantSequence,
}

/// A worker's registration, as committed in the Raft log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Registration {
    incarnation: Incarnation,
    /// Whether the operator declared the worker dead. The record is kept so that a late message
    /// from the dead incarnation cannot register it again. Such records accumulate, because node
    /// ids are not reused, but each takes only 24 bytes.
    forgotten: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Pool {
    limit: u32,
    /// Whether the user removed the pool. A removed pool is kept while any worker may still hold
    /// permits of it, so that a pool that is recreated under the same name accounts for the permits
    /// that are still in use.
    retired: bool,
    grants: BTreeMap<NodeId, CommittedShare>,
}

impl Pool {
    fn sum(&self) -> u64 {
        self.grants.values().map(|g| u64::from(g.n)).sum()
    }
    fn free(&self) -> u32 {
        let beyond =
            u64::from(self.limit) * u64::from(planted::is_planted(PlantedBug::GrantsAboveLimit));
        let free = (u64::from(self.limit) + beyond).saturating_sub(self.sum());
        u32::try_from(free).unwrap_or(u32::MAX)
    }
}

/// Limits and grants of all pools.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GrantTable {
    workers: BTreeMap<NodeId, Registration>,
    #[serde(with = "as_pairs")]
    pools: BTreeMap<PoolKey, Pool>,
    #[serde(default, skip_serializing_if = "CarvedPools::is_empty")]
    carved: CarvedPools,
    last_sequence: GrantSequence,
    /// Pools that disappeared since [`Self::take_removed`].
    #[serde(skip)]
    removed: Vec<PoolKey>,
}

impl GrantTable {
    /// Registers a worker incarnation. The grants of earlier incarnations are freed immediately,
    /// since the worker terminated all its processes before it registered. Registering the same
    /// incarnation again changes nothing.
    pub fn register_worker(
        &mut self,
        worker: NodeId,
        incarnation: Incarnation,
        sequence: GrantSequence,
    ) -> Result<(), GrantError> {
        if let Some(known) = self.workers.get(&worker) {
            if known.incarnation == incarnation && !known.forgotten {
                return Ok(());
            }
            if known.incarnation >= incarnation {
                return Err(GrantError::StaleIncarnation);
            }
        }
        let registration = Registration {
            incarnation,
            forgotten: false,
        };
        self.workers.insert(worker, registration);
        self.drop_grants(worker, sequence);
        Ok(())
    }

    /// Records that the operator declared the worker dead. Its grants are freed, and this
    /// incarnation cannot register again.
    pub fn forget_worker(
        &mut self,
        worker: NodeId,
        sequence: GrantSequence,
    ) -> Result<(), GrantError> {
        let known = self
            .workers
            .get_mut(&worker)
            .ok_or(GrantError::UnknownWorker)?;
        known.forgotten = true;
        self.drop_grants(worker, sequence);
        Ok(())
    }

    /// Creates a pool or changes its limit. A limit below the granted sum takes effect as permits
    /// are released. The result lists the shares that must shrink; the leader asks their workers.
    pub fn set_limit(
        &mut self,
        pool: &PoolKey,
        limit: u32,
        sequence: GrantSequence,
    ) -> Vec<RequiredShrink> {
        self.last_sequence = self.last_sequence.max(sequence);
        let entry = self.pools.entry(pool.clone()).or_default();
        entry.limit = limit;
        entry.retired = false;
        self.excess(pool)
    }

    /// Does the same as [`Self::set_limit`] for a pool that is carved out of another. The caller
    /// must lower the other pool's limit by the same amount. A repeated call changes nothing.
    pub fn set_part(
        &mut self,
        part: &PoolKey,
        whole: &PoolKey,
        limit: u32,
        sequence: GrantSequence,
    ) {
        self.carved.set(part, whole);
        let known = self.pools.get(part);
        if known.is_none_or(|pool| pool.retired || pool.limit != limit) {
            self.set_limit(part, limit, sequence);
        }
    }

    /// Marks a pool as removed. It is deleted from the table once its last grant is released.
    /// Returns the shares that must shrink, like [`Self::set_limit`].
    pub fn remove_pool(&mut self, pool: &PoolKey, sequence: GrantSequence) -> Vec<RequiredShrink> {
        self.last_sequence = self.last_sequence.max(sequence);
        if let Some(entry) = self.pools.get_mut(pool) {
            entry.limit = 0;
            entry.retired = true;
        }
        let desired = self.excess(pool);
        self.drop_if_done(pool);
        desired
    }

    /// Applies one change of the entry at log index `sequence`.
    pub fn apply(
        &mut self,
        change: &GrantChange,
        sequence: GrantSequence,
    ) -> Result<GrantOutcome, GrantError> {
        self.last_sequence = self.last_sequence.max(sequence);
        match change {
            GrantChange::Grow {
                worker,
                pool,
                n,
                incarnation,
            } => self.grow(*worker, pool, *n, *incarnation, sequence),
            GrantChange::Shrink {
                worker,
                pool,
                n,
                base,
            } => self.lower(*worker, pool, *n, *base, sequence),
            GrantChange::Reclaim { worker, pool, base } => {
                self.lower(*worker, pool, 0, *base, sequence)
            }
        }
    }

    fn grow(
        &mut self,
        worker: NodeId,
        pool: &PoolKey,
        n: u32,
        incarnation: Incarnation,
        sequence: GrantSequence,
    ) -> Result<GrantOutcome, GrantError> {
        if self.incarnation(worker).ok_or(GrantError::UnknownWorker)? != incarnation {
            return Err(GrantError::StaleIncarnation);
        }
        let free = self.free(pool);
        let entry = self.pools.get_mut(pool).ok_or(GrantError::UnknownPool)?;
        let before = entry.grants.get(&worker);
        if before.is_some_and(|g| g.sequence >= sequence) {
            return Err(GrantError::StaleBase);
        }
        let has = before.map_or(0, |g| g.n);
        let more = n.checked_sub(has).ok_or(GrantError::WouldLower)?;
        if more > free {
            return Err(GrantError::OverLimit { free });
        }
        if n > 0 {
            let granted = CommittedShare {
                n,
                sequence,
                incarnation,
            };
            entry.grants.insert(worker, granted);
        }
        Ok(GrantOutcome {
            worker,
            pool: pool.clone(),
            n,
            sequence,
            incarnation,
        })
    }

    fn lower(
        &mut self,
        worker: NodeId,
        pool: &PoolKey,
        n: u32,
        base: GrantSequence,
        sequence: GrantSequence,
    ) -> Result<GrantOutcome, GrantError> {
        let entry = self.pools.get_mut(pool).ok_or(GrantError::UnknownPool)?;
        let granted = entry.grants.get_mut(&worker).ok_or(GrantError::StaleBase)?;
        let is_of_base =
            granted.sequence == base || planted::is_planted(PlantedBug::ShrinkBaseIgnored);
        if !is_of_base || granted.sequence >= sequence {
            return Err(GrantError::StaleBase);
        }
        if n > granted.n {
            return Err(GrantError::WouldRaise);
        }
        granted.n = n;
        granted.sequence = sequence;
        let incarnation = granted.incarnation;
        if n == 0 {
            entry.grants.remove(&worker);
            self.drop_if_done(pool);
        }
        Ok(GrantOutcome {
            worker,
            pool: pool.clone(),
            n,
            sequence,
            incarnation,
        })
    }

    fn drop_grants(&mut self, worker: NodeId, sequence: GrantSequence) {
        self.last_sequence = self.last_sequence.max(sequence);
        let removed = &mut self.removed;
        self.pools.retain(|key, pool| {
            pool.grants.remove(&worker);
            let is_done = pool.retired && pool.grants.is_empty();
            if is_done {
                removed.push(key.clone());
            }
            !is_done
        });
        let pools = &self.pools;
        self.carved.retain(|part| pools.contains_key(part));
    }

    fn drop_if_done(&mut self, pool: &PoolKey) {
        if self
            .pools
            .get(pool)
            .is_some_and(|p| p.retired && p.grants.is_empty())
        {
            self.pools.remove(pool);
            self.carved.remove(pool);
            self.removed.push(pool.clone());
        }
    }

    /// Returns the shares that must shrink for the pool to fit its limit. Each permit is taken from
    /// the largest share, and among equal shares from the lowest node id, so that the remaining
    /// permits stay spread over the workers.
    pub fn excess(&self, pool: &PoolKey) -> Vec<RequiredShrink> {
        let Some(entry) = self.pools.get(pool) else {
            return Vec::new();
        };
        if entry.sum() <= u64::from(entry.limit) {
            return Vec::new();
        }
        let level = level(entry);
        let mut spare = u64::from(entry.limit).saturating_sub(
            entry
                .grants
                .values()
                .map(|g| u64::from(g.n.min(level)))
                .sum(),
        );
        let mut desired = Vec::new();
        for (worker, granted) in entry.grants.iter().rev() {
            let mut n = granted.n.min(level);
            if granted.n > level && spare > 0 {
                n += 1;
                spare -= 1;
            }
            if n < granted.n {
                desired.push(RequiredShrink {
                    worker: *worker,
                    pool: pool.clone(),
                    n,
                    base: granted.sequence,
                });
            }
        }
        desired.reverse();
        desired
    }

    /// Returns and clears the list of removed pools that were deleted from the table when their
    /// last grant was released. The list is not persisted.
    pub fn take_removed(&mut self) -> Vec<PoolKey> {
        std::mem::take(&mut self.removed)
    }

    /// The registered incarnation of a worker; `None` when it is unknown or forgotten.
    pub fn incarnation(&self, worker: NodeId) -> Option<Incarnation> {
        self.workers
            .get(&worker)
            .filter(|r| !r.forgotten)
            .map(|r| r.incarnation)
    }

    /// Whether a worker's incarnation is known to be superseded: a newer one registered, or the
    /// worker was declared dead. `false` for an incarnation that this table does not know yet.
    pub fn is_superseded(&self, worker: NodeId, incarnation: Incarnation) -> bool {
        self.workers.get(&worker).is_some_and(|known| {
            incarnation < known.incarnation || (known.forgotten && incarnation == known.incarnation)
        })
    }

    /// Every registered worker that is not forgotten.
    pub fn workers(&self) -> impl Iterator<Item = (NodeId, Incarnation)> + '_ {
        self.workers
            .iter()
            .filter(|(_, r)| !r.forgotten)
            .map(|(id, r)| (*id, r.incarnation))
    }

    /// Returns a worker's committed share of a pool, if it has one.
    pub fn granted(&self, worker: NodeId, pool: &PoolKey) -> Option<CommittedShare> {
        self.pools.get(pool)?.grants.get(&worker).copied()
    }

    /// Every share of a pool, by worker.
    pub fn shares(&self, pool: &PoolKey) -> impl Iterator<Item = (NodeId, CommittedShare)> + '_ {
        let grants = self.pools.get(pool).map(|p| &p.grants);
        grants.into_iter().flatten().map(|(id, g)| (*id, *g))
    }

    /// Every pool with its limit, those being removed included.
    pub fn pools(&self) -> impl Iterator<Item = (&PoolKey, u32)> + '_ {
        self.pools.iter().map(|(key, pool)| (key, pool.limit))
    }

    /// Returns the provisioned concurrency pools that have free permits. The leader calls this many
    /// times a second, so each family (a pool and its carved-out parts) is summed only once.
    pub fn unprovisioned(&self) -> Vec<&PoolKey> {
        let has_free = |part: &PoolKey| self.pools.get(part).is_some_and(|p| p.free() > 0);
        let parts = self.carved.pairs().filter(|(part, _)| has_free(part));
        let mut parts: Vec<(&PoolKey, &PoolKey)> = parts.collect();
        if !parts.is_empty() {
            let families = self.families().into_iter();
            let used_up = families.filter(|(_, granted, limits)| granted >= limits);
            let used_up: BTreeSet<&PoolKey> = used_up.map(|(whole, ..)| whole).collect();
            parts.retain(|(_, whole)| !used_up.contains(whole));
        }
        parts.into_iter().map(|(part, _)| part).collect()
    }

    /// Every pool of provisioned concurrency.
    pub fn provisioned(&self) -> impl Iterator<Item = &PoolKey> {
        self.carved.parts()
    }

    /// Returns every pool that others are carved out of, with the number of granted permits and the
    /// limit. Both numbers are totals over the pool and its parts.
    pub fn families(&self) -> Vec<(&PoolKey, u64, u64)> {
        let of = |key: &PoolKey| {
            let pool = self.pools.get(key);
            pool.map_or((0, 0), |p| (p.sum(), u64::from(p.limit)))
        };
        let mut families: BTreeMap<&PoolKey, (u64, u64)> = BTreeMap::new();
        for (part, whole) in self.carved.pairs() {
            let (granted, limit) = of(part);
            let family = families.entry(whole).or_insert_with(|| of(whole));
            family.0 += granted;
            family.1 += limit;
        }
        let families = families.into_iter();
        families
            .map(|(whole, (granted, limits))| (whole, granted, limits))
            .collect()
    }

    /// Returns the pools that belong to one function alone.
    pub fn pools_of(&self, account: &AccountId, function: &FunctionName) -> Vec<PoolKey> {
        let first = PoolKey::reserved(account, function);
        let pools = self.pools.range(&first..).map(|(key, _)| key);
        let is_own = |key: &&PoolKey| {
            key.account == first.account && key.function.as_ref() == first.function.as_ref()
        };
        pools.take_while(is_own).cloned().collect()
    }

    /// A pool's limit; `None` for an unknown pool.
    pub fn limit(&self, pool: &PoolKey) -> Option<u32> {
        self.pools.get(pool).map(|p| p.limit)
    }

    /// Returns the number of permits of a pool that can still be granted. This accounts for permits
    /// that workers hold in the pool's family: the pool it was carved out of, and the other parts.
    pub fn free(&self, pool: &PoolKey) -> u32 {
        let own = self.pools.get(pool).map_or(0, Pool::free);
        // Return early to avoid summing the pool's family, which can be large. Most pools are fully
        // granted, so this is the common case.
        if own == 0 {
            return 0;
        }
        let Some(family) = self.carved.family(pool) else {
            return own;
        };
        let members = || family.iter().filter_map(|key| self.pools.get(*key));
        let limits: u64 = members().map(|p| u64::from(p.limit)).sum();
        let granted: u64 = members().map(Pool::sum).sum();
        let left = limits.saturating_sub(granted);
        own.min(u32::try_from(left).unwrap_or(u32::MAX))
    }

    /// Permits of a pool that workers hold.
    pub fn granted_sum(&self, pool: &PoolKey) -> u64 {
        self.pools.get(pool).map_or(0, Pool::sum)
    }

    /// Returns the index of the newest Raft log entry that changed the table. It serves as the
    /// sequence number of a share's absence, because any share that is granted later has a higher
    /// one.
    pub fn last_sequence(&self) -> GrantSequence {
        self.last_sequence
    }

    /// Panics unless the table's own invariants hold. Tests call this, and so does the reader of a
    /// snapshot.
    pub fn check(&self) {
        for (key, pool) in &self.pools {
            assert!(
                !(pool.retired && pool.grants.is_empty()),
                "{key}: retired pool without grants"
            );
            for (worker, granted) in &pool.grants {
                assert!(granted.n > 0, "{key}: empty grant of {worker}");
                assert_eq!(
                    self.incarnation(*worker),
                    Some(granted.incarnation),
                    "{key}: grant of another incarnation of {worker}"
                );
                assert!(
                    granted.sequence <= self.last_sequence,
                    "{key}: future grant"
                );
            }
        }
        for part in self.carved.parts() {
            assert!(self.pools.contains_key(part), "{part}: part without a pool");
        }
    }
}

/// Returns the largest cap on the size of each share with which the pool's shares fit its limit.
fn level(pool: &Pool) -> u32 {
    let fits = |level: u32| {
        pool.grants
            .values()
            .map(|g| u64::from(g.n.min(level)))
            .sum::<u64>()
            <= u64::from(pool.limit)
    };
    let (mut low, mut high) = (0, pool.limit);
    while low < high {
        let middle = low + (high - low).div_ceil(2);
        if fits(middle) {
            low = middle;
        } else {
            high = middle - 1;
        }
    }
    low
}

#[cfg(test)]
mod tests {
    //! Tests of the replicated grant table: one test for each kind of rejection, and random
    //! operations that are checked against its invariants.

    use proptest::prelude::*;

    use super::*;
    use crate::permits::tests::pool;

    const WORKER: NodeId = NodeId(1);
    const OTHER: NodeId = NodeId(2);
    const INCARNATION: Incarnation = Incarnation(1);

    fn at(index: u64) -> GrantSequence {
        GrantSequence(index)
    }

    fn grow(worker: NodeId, n: u32) -> GrantChange {
        GrantChange::Grow {
            worker,
            pool: pool("f"),
            n,
            incarnation: INCARNATION,
        }
    }

    fn shrink(n: u32, base: u64) -> GrantChange {
        GrantChange::Shrink {
            worker: WORKER,
            pool: pool("f"),
            n,
            base: at(base),
        }
    }

    /// Returns a table with the pool `f` and a limit of 10. Worker 1 holds 6 permits as of index
    /// 10, and worker 2 holds 2 as of index 11.
    fn table() -> GrantTable {
        let mut table = GrantTable::default();
        table.register_worker(WORKER, INCARNATION, at(1)).unwrap();
        table.register_worker(OTHER, INCARNATION, at(2)).unwrap();
        table.set_limit(&pool("f"), 10, at(3));
        table.apply(&grow(WORKER, 6), at(10)).unwrap();
        table.apply(&grow(OTHER, 2), at(11)).unwrap();
        table
    }

    #[test]
    fn changes_are_applied_or_rejected_as_in_this_table() {
        let reclaim = |base| GrantChange::Reclaim {
            worker: WORKER,
            pool: pool("f"),
            base: at(base),
        };
        let elsewhere = |n| GrantChange::Grow {
            worker: WORKER,
            pool: pool("unknown"),
            n,
            incarnation: INCARNATION,
        };
        let other_incarnation = GrantChange::Grow {
            worker: WORKER,
            pool: pool("f"),
            n: 7,
            incarnation: Incarnation(2),
        };
        let cases = [
            (grow(WORKER, 8), Ok(8)),
            (grow(WORKER, 6), Ok(6)),
            (grow(WORKER, 9), Err(GrantError::OverLimit { free: 2 })),
            (grow(WORKER, 5), Err(GrantError::WouldLower)),
            (grow(NodeId(3), 1), Err(GrantError::UnknownWorker)),
            (other_incarnation, Err(GrantError::StaleIncarnation)),
            (elsewhere(1), Err(GrantError::UnknownPool)),
            (shrink(4, 10), Ok(4)),
            (shrink(0, 10), Ok(0)),
            (shrink(4, 9), Err(GrantError::StaleBase)),
            (shrink(7, 10), Err(GrantError::WouldRaise)),
            (reclaim(10), Ok(0)),
            (reclaim(9), Err(GrantError::StaleBase)),
        ];
        for (change, expected) in cases {
            let mut table = table();
            let before = table.granted_sum(&pool("f"));
            let result = table.apply(&change, at(20));
            assert_eq!(result.clone().map(|o| o.n), expected, "{change:?}");
            table.check();
            match result {
                Ok(outcome) => {
                    let granted = table.granted(outcome.worker, &pool("f"));
                    assert_eq!(granted.map_or(0, |g| g.n), outcome.n);
                    assert!(granted.is_none_or(|g| g.sequence == at(20)));
                }
                Err(_) => assert_eq!(table.granted_sum(&pool("f")), before),
            }
        }
    }

    #[test]
    fn second_change_of_a_share_in_one_entry_is_rejected() {
        let mut table = table();
        assert!(table.apply(&shrink(4, 10), at(20)).is_ok());
        assert_eq!(
            table.apply(&grow(WORKER, 5), at(20)),
            Err(GrantError::StaleBase)
        );
    }

    #[test]
    fn new_incarnation_frees_what_the_old_one_held_and_old_ones_stay_out() {
        let mut table = table();
        table.register_worker(WORKER, INCARNATION, at(20)).unwrap();
        assert_eq!(
            table.free(&pool("f")),
            2,
            "the same incarnation again changes nothing"
        );
        table
            .register_worker(WORKER, Incarnation(2), at(21))
            .unwrap();
        assert_eq!(table.free(&pool("f")), 8);
        let stale = table.register_worker(WORKER, INCARNATION, at(22));
        assert_eq!(stale, Err(GrantError::StaleIncarnation));
        assert!(table.is_superseded(WORKER, INCARNATION));
        assert!(
            !table.is_superseded(WORKER, Incarnation(3)),
            "not heard of yet"
        );
    }

    #[test]
    fn forgotten_worker_comes_back_only_in_a_new_incarnation() {
        let mut table = table();
        table.forget_worker(WORKER, at(20)).unwrap();
        assert_eq!(table.free(&pool("f")), 8);
        assert_eq!(table.incarnation(WORKER), None);
        assert!(table.is_superseded(WORKER, INCARNATION));
        assert_eq!(
            table.apply(&grow(WORKER, 1), at(21)),
            Err(GrantError::UnknownWorker)
        );
        let again = table.register_worker(WORKER, INCARNATION, at(22));
        assert_eq!(again, Err(GrantError::StaleIncarnation));
        assert!(
            table
                .register_worker(WORKER, Incarnation(2), at(23))
                .is_ok()
        );
        assert_eq!(
            table.forget_worker(NodeId(9), at(24)),
            Err(GrantError::UnknownWorker)
        );
    }

    #[test]
    fn lowered_limit_asks_the_largest_shares_to_fall() {
        for (limit, expected) in [
            (10, vec![]),
            (8, vec![]),
            (7, vec![(1, 5)]),
            (4, vec![(1, 2)]),
            (3, vec![(1, 1)]),
            (2, vec![(1, 1), (2, 1)]),
            (1, vec![(1, 0), (2, 1)]),
            (0, vec![(1, 0), (2, 0)]),
        ] {
            let mut table = table();
            let desired = table.set_limit(&pool("f"), limit, at(20));
            let desired: Vec<_> = desired.iter().map(|w| (w.worker.0, w.n)).collect();
            assert_eq!(desired, expected, "limit {limit}");
            assert_eq!(table.free(&pool("f")), limit.saturating_sub(8));
        }
    }

    #[test]
    fn removed_pool_is_kept_until_nobody_can_use_it() {
        let mut table = table();
        assert_eq!(table.remove_pool(&pool("f"), at(20)).len(), 2);
        assert_eq!(
            table.apply(&grow(WORKER, 7), at(21)),
            Err(GrantError::OverLimit { free: 0 })
        );
        // The pool was recreated meanwhile: permits still in use count against the new limit.
        table.set_limit(&pool("f"), 9, at(22));
        assert_eq!(table.free(&pool("f")), 1);
        table.remove_pool(&pool("f"), at(23));
        table.apply(&shrink(0, 10), at(24)).unwrap();
        assert_eq!(table.limit(&pool("f")), Some(0));
        table
            .register_worker(OTHER, Incarnation(9), at(25))
            .unwrap();
        assert_eq!(table.limit(&pool("f")), None);
        assert!(table.remove_pool(&pool("f"), at(26)).is_empty());
    }

    #[test]
    fn table_survives_json() {
        let table = table();
        let text = serde_json::to_string(&table).unwrap();
        assert_eq!(serde_json::from_str::<GrantTable>(&text).unwrap(), table);
    }

    #[derive(Clone, Debug)]
    enum Op {
        Register(u64, u64),
        Forget(u64),
        Limit(u8, u32),
        Remove(u8),
        Grow(u64, u8, u32, u64),
        Lower(u64, u8, u32, u64),
    }

    fn op() -> impl Strategy<Value = Op> {
        let (worker, name, n, incarnation) = (1_u64..4, 0_u8..3, 0_u32..12, 1_u64..4);
        prop_oneof![
            1 => (worker.clone(), incarnation.clone()).prop_map(|(w, i)| Op::Register(w, i)),
            1 => worker.clone().prop_map(Op::Forget),
            2 => (name.clone(), n.clone()).prop_map(|(p, n)| Op::Limit(p, n)),
            1 => name.clone().prop_map(Op::Remove),
            8 => (worker.clone(), name.clone(), n.clone(), incarnation).prop_map(|(w, p, n, i)| Op::Grow(w, p, n, i)),
            // The last number says by how many log entries the shrink's base is out of date.
            4 => (worker, name, n, 0_u64..6).prop_map(|(w, p, n, back)| Op::Lower(w, p, n, back)),
        ]
    }

    proptest! {
        /// Invariant I1 and the table's own invariants hold for all proposals in any order.
        #[test]
        fn no_order_of_proposals_breaks_the_table(ops in prop::collection::vec(op(), 0..150)) {
            let mut table = GrantTable::default();
            let names = [pool("a"), pool("b"), pool("")];
            for (index, op) in (1_u64..).zip(ops) {
                let before: Vec<u64> = names.iter().map(|p| table.granted_sum(p)).collect();
                match op {
                    Op::Register(w, i) => drop(table.register_worker(NodeId(w), Incarnation(i), at(index))),
                    Op::Forget(w) => drop(table.forget_worker(NodeId(w), at(index))),
                    Op::Limit(p, n) => drop(table.set_limit(&names[usize::from(p)], n, at(index))),
                    Op::Remove(p) => drop(table.remove_pool(&names[usize::from(p)], at(index))),
                    Op::Grow(w, p, n, i) => {
                        let change = GrantChange::Grow {
                            worker: NodeId(w), pool: names[usize::from(p)].clone(), n, incarnation: Incarnation(i),
                        };
                        drop(table.apply(&change, at(index)));
                    }
                    Op::Lower(w, p, n, back) => {
                        let pool = names[usize::from(p)].clone();
                        let base = table.granted(NodeId(w), &pool)
                            .map_or(GrantSequence(0), |g| at(g.sequence.0.saturating_sub(back / 4)));
                        let change = GrantChange::Shrink { worker: NodeId(w), pool, n, base };
                        drop(table.apply(&change, at(index)));
                    }
                }
                table.check();
                for (pool, before) in names.iter().zip(before) {
                    let (sum, limit) = (table.granted_sum(pool), u64::from(table.limit(pool).unwrap_or(0)));
                    prop_assert!(sum <= limit.max(before));
                    prop_assert_eq!(u64::from(table.free(pool)), limit.saturating_sub(sum));
                    let cut: u64 = table.excess(pool).iter()
                        .map(|w| u64::from(table.granted(w.worker, pool).unwrap().n - w.n))
                        .sum();
                    prop_assert_eq!(cut, sum.saturating_sub(limit), "exactly the excess is asked back");
                }
            }
        }
    }
}
