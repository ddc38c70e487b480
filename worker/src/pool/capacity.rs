//! The worker's capacity as the leader and operators see it, and the leader's reservations.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use hearth_core::capacity::Capacity;
use hearth_core::ids::{AccountId, MonotonicMs};
use hearth_core::name::FunctionName;

use super::Engine;
use crate::catalog::function_of;

/// The time for which a worker counts as full after it lacked memory. It spans a scrape interval.
const FULL_FOR_MS: u64 = 15_000;

/// The memory that this worker holds back for a function with reserved concurrency.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Reservation {
    pub(crate) account: AccountId,
    pub(crate) function: FunctionName,
    pub(crate) sandboxes: u32,
    pub(crate) sandbox_mib: u32,
}

/// The observations for a [`Capacity`] that the ledger lacks.
#[derive(Debug, Default)]
pub(crate) struct CapacityObservations {
    used_mib: AtomicU64,
    full_until_ms: AtomicU64,
}

impl CapacityObservations {
    pub(super) fn on_usage(&self, used_mib: u64) {
        self.used_mib.store(used_mib, Relaxed);
    }

    pub(super) fn on_shortage(&self, now: MonotonicMs) {
        self.full_until_ms.store(now.plus(FULL_FOR_MS).0, Relaxed);
    }
}

impl Engine {
    /// Replaces all reservations.
    pub(crate) fn set_reservations(&self, reservations: Vec<Reservation>) {
        self.shared.memory.set_reservations(&reservations);
        self.shared.changes.next();
    }

    /// Returns the largest measured estimate of each function with reserved concurrency, in MB.
    /// A replaced version stands in for its successor, unless `MemorySize` has changed.
    pub(crate) fn measured_charges(&self) -> Vec<(AccountId, FunctionName, u32)> {
        let mut charges = BTreeMap::new();
        for pool in self.all_pools() {
            let catalog = &self.sources.catalog;
            let runnable = catalog.find(&pool.key);
            if runnable.is_some_and(|one| one.pools.on_demand.function.is_some())
                && catalog.is_current_size(&pool.key, pool.memory_mib())
            {
                // A new version can raise the charge before it counts as measured.
                let (mib, is_measured) =
                    charges.entry(function_of(&pool.key)).or_insert((0, false));
                *mib = pool.memory.observed_mib().max(*mib);
                *is_measured |= pool.memory.is_measured();
            }
        }
        let measured = charges
            .into_iter()
            .filter(|(_, (_, is_measured))| *is_measured);
        measured
            .map(|((account, function), (mib, _))| {
                (account, function, u32::try_from(mib).unwrap_or(u32::MAX))
            })
            .collect()
    }

    pub(crate) fn capacity(&self) -> Capacity {
        let (ledger, observed) = (&self.shared.memory, &self.condition.capacity);
        let (total_mib, charged_mib) = (ledger.policy.total_mib, ledger.charged_mib());
        let reserved_mib = ledger.totals.reserved.mib();
        let needed_mib = if self.now().0 < observed.full_until_ms.load(Relaxed) {
            total_mib
        } else {
            charged_mib.saturating_sub(ledger.idle_mib()) + reserved_mib
        };
        let memory = needed_mib * 1_000 / total_mib.max(1);
        let saturation = memory.max(self.condition.cpus.busy_per_mille()).min(1_000);
        Capacity {
            total_mib,
            used_mib: observed.used_mib.load(Relaxed),
            charged_mib: charged_mib.min(total_mib),
            reserved_mib,
            free_mib: ledger.free_mib(),
            saturation_per_mille: u32::try_from(saturation).expect("at most a thousand"),
        }
    }
}
