//! This gateway's estimate of one worker's state. It is based on the worker's load reports, and
//! adjusted for what the gateway has sent and received since. A new report always replaces the
//! estimate. This module only tracks state and makes no decisions.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64};

use arc_swap::ArcSwap;
use hearth_core::ids::{MonotonicMs, PoolKey};
use hearth_core::versions::Pools;
use hearth_core::worker_health::WorkerHealth;
use parking_lot::Mutex;

use crate::rules::placement::StartCapacity;
use crate::rules::rate::RemoteCountTracker;

/// The time without a stream after which a worker counts as unreachable, in milliseconds. Without
/// this grace period, a gateway that has just started and is still connecting would have permits
/// revoked from workers with warm sandboxes.
const OUT_OF_REACH_AFTER_MS: u64 = 1_000;

/// The permits that one worker holds in a concurrency pool, and their use.
#[derive(Debug, Default)]
pub(crate) struct PoolSlot {
    ceiling: AtomicU32,
    in_flight: AtomicU32,
    /// Whether the worker reported that it has no permit left, and has not reported since.
    exhausted: AtomicBool,
    /// The number of this gateway's invocations that the worker accepted or may have accepted.
    local: AtomicU64,
    others: Mutex<RemoteCountTracker>,
}

/// Subtracts one, but not below zero.
fn decrement(counter: &AtomicU32) {
    // Harmless: It fails only at zero, where the counter stays.
    let _ = counter.try_update(Relaxed, Relaxed, |n| n.checked_sub(1));
}

impl PoolSlot {
    /// Returns the number of permits that are not in use, as far as known.
    pub(crate) fn free(&self) -> u32 {
        self.ceiling
            .load(Relaxed)
            .saturating_sub(self.in_flight.load(Relaxed))
    }

    /// Whether the worker is worth trying even if no permit seems free. The counts may be one
    /// report behind, and the worker has the final say. After a rejection, this is false until the
    /// worker's next report.
    pub(crate) fn may_be_free(&self) -> bool {
        self.ceiling.load(Relaxed) > 0 && !self.exhausted.load(Relaxed)
    }

    /// Whether the worker rejected an invocation for lack of a permit since its last report.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.exhausted.load(Relaxed)
    }

    /// Counts an invocation that was sent.
    pub(crate) fn on_sent(&self) {
        self.in_flight.fetch_add(1, Relaxed);
        self.local.fetch_add(1, Relaxed);
    }

    /// Records that the worker did not admit an invocation that was sent.
    pub(crate) fn on_not_admitted(&self) {
        // Harmless: It fails only at zero, where the counter stays.
        let _ = self
            .local
            .try_update(Relaxed, Relaxed, |n| n.checked_sub(1));
    }

    /// Applies the total number of invocations that the worker has admitted. Returns how many new
    /// ones came from other gateways.
    pub(crate) fn on_admitted(&self, admitted: u64) -> u64 {
        let local = self.local.load(Relaxed);
        let mut others = self.others.lock();
        others.on_report(admitted, local)
    }

    /// Records that an invocation completed or was rejected.
    pub(crate) fn on_completed(&self) {
        decrement(&self.in_flight);
    }

    /// Records that the worker has no permit left, or may use none.
    pub(crate) fn on_exhausted(&self) {
        self.exhausted.store(true, Relaxed);
        self.in_flight
            .fetch_max(self.ceiling.load(Relaxed), Relaxed);
    }
}

/// The tracked state of one worker. Many tasks read and write the counters without a lock, so each
/// counter is only a hint.
#[derive(Debug, Default)]
pub(crate) struct WorkerTables {
    connected: AtomicBool,
    losses: LinkLosses,
    /// Whether the worker reports that it is draining.
    draining: AtomicBool,
    /// Whether the catalog, as opposed to the worker's own report, says that the worker is
    /// draining.
    draining_by_word: AtomicBool,
    /// Whether the worker reports that its disk stalls.
    disk_stalls: AtomicBool,
    /// The worker's CPU count if its CPUs have no idle time, or 0 if they have.
    saturated_cpus: AtomicU32,
    /// Whether the catalog no longer lists the worker.
    unlisted: AtomicBool,
    /// The worker's health, see [`WorkerTables::health`].
    health: AtomicU8,
    memory: MemoryMib,
    start_budget: AtomicU32,
    in_flight: InFlightCounts,
    pools: ArcSwap<HashMap<PoolKey, Arc<PoolSlot>>>,
}

/// The lost links to a worker.
#[derive(Debug, Default)]
struct LinkLosses {
    count: AtomicU64,
    /// The time since which there is no stream to the worker, in milliseconds of this gateway's
    /// clock. 0 while there is a stream.
    since: AtomicU64,
}

/// The memory of a worker, in MB.
#[derive(Debug, Default)]
struct MemoryMib {
    free: AtomicU64,
    /// The memory of idle sandboxes, which can be evicted for others.
    idle: AtomicU64,
}

/// The numbers of invocations in flight on a worker.
#[derive(Debug, Default)]
struct InFlightCounts {
    /// The invocations of all gateways: the reported number, adjusted for this gateway's sends and
    /// completions since the report.
    all: AtomicU32,
    /// This gateway's invocations.
    local: AtomicU32,
}

/// The pools in which a worker has gained or lost permits.
#[derive(Clone, Debug, Default)]
pub(crate) struct PermitChanges {
    pub(crate) gained: Vec<PoolKey>,
    pub(crate) lost: Vec<PoolKey>,
}

/// The part of a load report about the worker as a whole.
#[derive(Clone, Debug, Default)]
pub(crate) struct WorkerLoadReport {
    pub(crate) free_memory_mib: u64,
    pub(crate) idle_memory_mib: u64,
    pub(crate) start_budget: u32,
    pub(crate) draining: bool,
    /// The worker's pools, each with its ceiling (the number of permits that the worker holds) and
    /// its number of invocations in flight.
    pub(crate) pools: Vec<(PoolKey, u32, u32)>,
    pub(crate) complete: bool,
}

impl WorkerTables {
    /// Applies a report. Returns the pools in which the worker gained its first permits or lost its
    /// last ones.
    pub(crate) fn on_report(&self, report: WorkerLoadReport) -> PermitChanges {
        self.memory.free.store(report.free_memory_mib, Relaxed);
        self.memory.idle.store(report.idle_memory_mib, Relaxed);
        self.start_budget.store(report.start_budget, Relaxed);
        self.draining.store(report.draining, Relaxed);
        let mut moved = PermitChanges::default();
        let known = self.pools.load();
        let is_new = |key: &PoolKey| !known.contains_key(key);
        if report.complete || report.pools.iter().any(|(key, ..)| is_new(key)) {
            let mut pools = if report.complete {
                HashMap::new()
            } else {
                HashMap::clone(&known)
            };
            for (key, ..) in &report.pools {
                let slot = known.get(key).cloned().unwrap_or_default();
                pools.insert(key.clone(), slot);
            }
            if report.complete {
                let left = known.iter().filter(|(key, _)| !pools.contains_key(*key));
                let held = left.filter(|(_, slot)| slot.ceiling.load(Relaxed) > 0);
                moved.lost.extend(held.map(|(key, _)| key.clone()));
            }
            self.pools.store(Arc::new(pools));
        }
        let pools = self.pools.load();
        for (key, ceiling, in_flight) in report.pools {
            if let Some(slot) = pools.get(&key) {
                match (slot.ceiling.swap(ceiling, Relaxed), ceiling) {
                    (0, 1..) => moved.gained.push(key),
                    (1.., 0) => moved.lost.push(key),
                    _ => {}
                }
                slot.in_flight.store(in_flight, Relaxed);
                slot.exhausted.store(false, Relaxed);
            }
        }
        if report.complete {
            let in_flight = pools
                .values()
                .map(|slot| slot.in_flight.load(Relaxed))
                .sum();
            self.in_flight.all.store(in_flight, Relaxed);
        }
        moved
    }

    /// Records whether the worker is connected. On a disconnect, the worker's known permits are
    /// cleared, and the pools that they belonged to are returned.
    pub(crate) fn set_connected(&self, connected: bool, now: MonotonicMs) -> Vec<PoolKey> {
        if self.connected.swap(connected, Relaxed) && !connected {
            self.losses.count.fetch_add(1, Relaxed);
        }
        let lost_at = match self.losses.since.load(Relaxed) {
            _ if connected => 0,
            0 => now.0,
            earlier => earlier,
        };
        self.losses.since.store(lost_at, Relaxed);
        let mut lost = Vec::new();
        if !connected {
            lost.extend(self.pools.load().keys().cloned());
            self.memory.free.store(0, Relaxed);
            self.memory.idle.store(0, Relaxed);
            self.start_budget.store(0, Relaxed);
            self.in_flight.all.store(0, Relaxed);
            self.pools.store(Arc::default());
        }
        lost
    }

    /// Records whether the catalog says that the worker is draining.
    pub(crate) fn set_draining(&self, draining: bool) {
        self.draining_by_word.store(draining, Relaxed);
    }

    /// Records whether the worker's disk stalls.
    pub(crate) fn set_disk_stalls(&self, stalls: bool) {
        self.disk_stalls.store(stalls, Relaxed);
    }

    /// Records the number of the worker's CPUs while they are saturated, or else 0.
    pub(crate) fn set_saturated_cpus(&self, count: u32) {
        self.saturated_cpus.store(count, Relaxed);
    }

    /// Returns the number of the worker's CPUs while they are saturated, or else 0.
    pub(crate) fn saturated_cpus(&self) -> u32 {
        self.saturated_cpus.load(Relaxed)
    }

    /// Records whether the catalog lists the worker.
    pub(crate) fn set_listed(&self, listed: bool) {
        self.unlisted.store(!listed, Relaxed);
    }

    /// Whether the catalog lists the worker.
    pub(crate) fn is_listed(&self) -> bool {
        !self.unlisted.load(Relaxed)
    }

    pub(crate) fn set_health(&self, health: WorkerHealth) {
        let number = match health {
            WorkerHealth::Healthy => 0,
            WorkerHealth::Probing => 1,
            WorkerHealth::Ejected => 2,
        };
        self.health.store(number, Relaxed);
    }

    /// Returns the worker's health: how well it keeps up.
    pub(crate) fn health(&self) -> WorkerHealth {
        match self.health.load(Relaxed) {
            0 => WorkerHealth::Healthy,
            1 => WorkerHealth::Probing,
            _ => WorkerHealth::Ejected,
        }
    }

    /// Whether the worker is connected and has not been ejected for poor health.
    pub(crate) fn is_trusted(&self) -> bool {
        self.is_connected() && self.health() != WorkerHealth::Ejected
    }

    /// Whether permits on the worker are useless to this gateway, because the worker is unreachable
    /// or was ejected for poor health.
    pub(crate) fn is_useless(&self, now: MonotonicMs) -> bool {
        if self.is_connected() {
            return !self.is_trusted();
        }
        let lost_at = self.losses.since.load(Relaxed);
        lost_at > 0 && now.since(MonotonicMs(lost_at)) >= OUT_OF_REACH_AFTER_MS
    }

    /// Counts an invocation that was sent.
    pub(crate) fn on_sent(&self) {
        self.in_flight.all.fetch_add(1, Relaxed);
        self.in_flight.local.fetch_add(1, Relaxed);
    }

    /// Records that an invocation completed, was rejected or was abandoned.
    pub(crate) fn on_completed(&self) {
        decrement(&self.in_flight.all);
        decrement(&self.in_flight.local);
    }

    /// Records a requested sandbox. Its memory is no longer available to others.
    pub(crate) fn on_start_requested(&self, memory_mib: u32) {
        decrement(&self.start_budget);
        let needed = u64::from(memory_mib);
        let take = |counter: &AtomicU64, mib: u64| {
            let less = |free: u64| Some(free.saturating_sub(mib));
            let before = counter.try_update(Relaxed, Relaxed, less);
            mib.saturating_sub(before.unwrap_or(0))
        };
        // Idle sandboxes are evicted if the free memory is not enough.
        let lacking = take(&self.memory.free, needed);
        take(&self.memory.idle, lacking);
    }

    /// Records the leader's response that the worker now holds permits of the pool. The worker's
    /// own report follows.
    pub(crate) fn on_granted(&self, pool: &PoolKey) {
        let slot = self.pool(pool).unwrap_or_else(|| {
            let slot = Arc::new(PoolSlot::default());
            let mut pools = HashMap::clone(&self.pools.load());
            pools.insert(pool.clone(), Arc::clone(&slot));
            self.pools.store(Arc::new(pools));
            slot
        });
        slot.exhausted.store(false, Relaxed);
        if slot.free() == 0 {
            // Assume a free permit without waiting for a report, because an idle worker does not
            // report an unchanged ceiling again.
            match slot.ceiling.load(Relaxed) {
                0 => slot
                    .ceiling
                    .store(slot.in_flight.load(Relaxed) + 1, Relaxed),
                ceiling => slot.in_flight.store(ceiling - 1, Relaxed),
            }
        }
    }

    /// Returns the state of the worker's permits in a pool.
    pub(crate) fn pool(&self, pool: &PoolKey) -> Option<Arc<PoolSlot>> {
        self.pools.load().get(pool).cloned()
    }

    /// Returns the pool whose permit an invocation sent now will probably use. The worker takes the
    /// first pool that has a free permit.
    pub(crate) fn drawn_from(&self, pools: &Pools) -> Option<Arc<PoolSlot>> {
        let slots = || pools.iter().filter_map(|pool| self.pool(pool));
        slots()
            .find(|slot| slot.free() > 0)
            .or_else(|| slots().last())
    }

    /// Returns the number of free permits of all these pools.
    pub(crate) fn permits_free(&self, pools: &Pools) -> u32 {
        let known = self.pools.load();
        let slots = pools.iter().filter_map(|pool| known.get(pool));
        slots.map(|slot| slot.free()).fold(0, u32::saturating_add)
    }

    /// Whether a permit of one of these pools may be free, see [`PoolSlot::may_be_free`].
    pub(crate) fn may_be_free(&self, pools: &Pools) -> bool {
        let known = self.pools.load();
        let mut slots = pools.iter().filter_map(|pool| known.get(pool));
        slots.any(|slot| slot.may_be_free())
    }

    pub(crate) fn is_connected(&self) -> bool {
        self.connected.load(Relaxed)
    }

    /// Returns the number of links to the worker that were lost so far.
    pub(crate) fn lost_links(&self) -> u64 {
        self.losses.count.load(Relaxed)
    }

    pub(crate) fn disk_stalls(&self) -> bool {
        self.disk_stalls.load(Relaxed)
    }

    /// Whether the worker has sent a report on its current link.
    pub(crate) fn is_reported(&self) -> bool {
        self.start_capacity() != StartCapacity::default() || !self.pools.load().is_empty()
    }

    /// Whether the worker is trusted and not draining.
    pub(crate) fn accepts_work(&self) -> bool {
        self.is_trusted() && !self.is_draining()
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.draining.load(Relaxed) || self.draining_by_word.load(Relaxed)
    }

    pub(crate) fn load(&self) -> u32 {
        self.in_flight.all.load(Relaxed)
    }

    pub(crate) fn local_in_flight(&self) -> u32 {
        self.in_flight.local.load(Relaxed)
    }

    /// Returns the worker's capacity for cold starts.
    pub(crate) fn start_capacity(&self) -> StartCapacity {
        StartCapacity {
            free_memory_mib: self.memory.free.load(Relaxed),
            idle_memory_mib: self.memory.idle.load(Relaxed),
            start_budget: self.start_budget.load(Relaxed),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pool() -> PoolKey {
        PoolKey {
            account: "000000000000".parse().unwrap(),
            function: None,
            provisioned: None,
        }
    }

    fn pools() -> Pools {
        Pools {
            provisioned: None,
            on_demand: pool(),
        }
    }

    #[test]
    fn provisioned_permits_count_and_are_drawn_first() {
        let tables = WorkerTables::default();
        let provisioned = PoolKey::provisioned(&pool().account, &"f".parse().unwrap(), 1);
        let mut both = report(1, 0, true);
        both.pools.push((provisioned.clone(), 2, 1));
        tables.on_report(both);
        let pools = Pools {
            provisioned: Some(provisioned.clone()),
            ..pools()
        };
        assert_eq!(tables.permits_free(&pools), 2);
        for (key, left) in [(&provisioned, 1), (&pool(), 0)] {
            let drawn = tables.drawn_from(&pools).unwrap();
            assert!(Arc::ptr_eq(&drawn, &tables.pool(key).unwrap()));
            drawn.on_sent();
            assert_eq!(tables.permits_free(&pools), left);
        }
        assert!(
            tables.drawn_from(&pools).is_some(),
            "the worker has the last word"
        );
    }

    fn report(ceiling: u32, in_flight: u32, complete: bool) -> WorkerLoadReport {
        WorkerLoadReport {
            free_memory_mib: 1_000,
            idle_memory_mib: 300,
            start_budget: 2,
            draining: false,
            pools: vec![(pool(), ceiling, in_flight)],
            complete,
        }
    }

    #[test]
    fn reports_are_absolute_and_own_sends_move_them_on() {
        let tables = WorkerTables::default();
        assert_eq!(tables.permits_free(&pools()), 0);
        tables.on_report(report(2, 0, true));
        let slot = tables.pool(&pool()).unwrap();
        slot.on_sent();
        assert_eq!(tables.permits_free(&pools()), 1);
        slot.on_exhausted();
        assert_eq!(tables.permits_free(&pools()), 0);
        tables.on_report(report(3, 1, false));
        assert_eq!(tables.permits_free(&pools()), 2);
        slot.on_completed();
        slot.on_completed();
        assert_eq!(
            tables.permits_free(&pools()),
            3,
            "never below zero in flight"
        );
    }

    #[test]
    fn the_leaders_word_makes_one_permit_until_the_worker_reports() {
        let tables = WorkerTables::default();
        tables.on_granted(&pool());
        assert_eq!(tables.permits_free(&pools()), 1);
        tables.set_connected(false, MonotonicMs(1));
        assert_eq!(tables.permits_free(&pools()), 0);
    }

    #[test]
    fn an_idle_pool_has_no_more_permits_than_its_worker_reported() {
        let tables = WorkerTables::default();
        tables.on_report(report(3, 0, false));
        let slot = tables.pool(&pool()).unwrap();
        (0..3).for_each(|_| slot.on_sent());
        tables.on_granted(&pool());
        assert_eq!(tables.permits_free(&pools()), 1);
        (0..3).for_each(|_| slot.on_completed());
        assert_eq!(tables.permits_free(&pools()), 3);
    }

    #[test]
    fn asked_starts_are_no_room_for_others() {
        let tables = WorkerTables::default();
        tables.on_report(report(1, 0, true));
        tables.on_start_requested(600);
        tables.on_start_requested(600);
        let capacity = tables.start_capacity();
        assert_eq!((capacity.free_memory_mib, capacity.start_budget), (0, 0));
        assert_eq!(capacity.idle_memory_mib, 100, "idle ones give way for 200");
    }
}
