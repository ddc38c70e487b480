//! Frees capacity for a new sandbox: memory, and a driver slot. Idle sandboxes are evicted to free
//! it. `crate::rules::memory` decides which ones.

use std::collections::HashMap;
use std::sync::Arc;

use tracing::debug;

use super::Engine;
use super::memory::{MemoryCharge, MemoryShortage};
use super::version::VersionPool;
use crate::rules::memory::{AdmissionClass, EvictionCandidate, EvictionTier, plan_eviction};

/// A sandbox that has been idle for less than this time is assumed to be between two invocations.
const BETWEEN_MS: u64 = 250;

/// The fraction of the driver's slots that is kept free, because a slot is released only when its
/// sandbox has exited. Prepared sandboxes use these slots too.
const SPARE_SLOTS_DIVISOR: u32 = 16;

/// The idle sandboxes that can be evicted.
#[derive(Clone, Copy, Debug)]
pub(super) enum EvictionScope<'a> {
    /// Not those of this version, which could serve the waiting invocation themselves, and not
    /// those between two invocations. Otherwise a full worker would only stop and start sandboxes.
    OtherVersions(&'a Arc<VersionPool>),
    /// All except those within a reservation, whose memory no other function may take.
    Unreserved,
    /// All of them: for provisioned concurrency, a reservation, or as the last resort.
    AllVersions,
}

/// The sandboxes to evict, with their pools.
pub(super) struct EvictionPlan(Vec<(EvictionCandidate, Arc<VersionPool>)>);

impl EvictionPlan {
    fn memory_mib(&self) -> u64 {
        self.0.iter().map(|(one, _)| one.memory_mib).sum()
    }

    pub(super) fn execute(self) {
        for (sandbox, pool) in self.0 {
            debug!(sandbox = sandbox.id.0, version = %pool.key, "an idle sandbox was evicted");
            pool.evict(sandbox.id);
        }
    }
}

impl Engine {
    /// Admits a new sandbox. Evicts idle sandboxes if that is necessary and sufficient.
    pub(super) fn reserve(
        &self,
        pool: &Arc<VersionPool>,
        class: AdmissionClass,
    ) -> Result<MemoryCharge, MemoryShortage> {
        let (ledger, memory) = (&self.shared.memory, &pool.memory);
        let is_guaranteed = class == AdmissionClass::Provisioned
            || memory.share().unused_mib() >= memory.estimate_mib();
        let admitted = memory.admit(class).or_else(|_| {
            pool.sandboxes().iter().for_each(|one| one.lower_estimate());
            memory.admit(class)
        });
        let charge = admitted.inspect_err(|shortage| {
            memory.claim_share(*shortage, self.now());
            self.condition.capacity.on_shortage(self.now());
        })?;
        let scope = if is_guaranteed {
            EvictionScope::AllVersions
        } else {
            EvictionScope::OtherVersions(pool)
        };
        // Any further overdraft is the excess use of other accounts, which admission has allowed for.
        let needed_mib = ledger.overdraft_mib().min(ledger.idle_mib());
        let slots = ledger.policy.sandboxes_max;
        if needed_mib > 0 || self.sandbox_count() >= slots - slots / SPARE_SLOTS_DIVISOR {
            let plan = self.plan_eviction(scope, needed_mib.max(1));
            let mib = needed_mib.saturating_sub(plan.memory_mib());
            if mib > 0 && !is_guaranteed {
                return Err(MemoryShortage { mib });
            }
            plan.execute();
        }
        // Prepared sandboxes may use only free memory.
        self.prepared_pool.shrink_to(ledger.free_mib(), self.now());
        Ok(charge)
    }

    /// Terminates a prepared sandbox, or else an idle one, when the driver is at its limit, so that
    /// the next attempt finds a slot.
    pub(super) fn free_driver_slot(&self, rejected: &super::Sandbox) {
        if self.prepared_pool.remove_one(self.now()) {
            return;
        }
        let scope = if rejected.is_provisioned {
            EvictionScope::AllVersions
        } else {
            EvictionScope::OtherVersions(&rejected.pool)
        };
        self.plan_eviction(scope, 1).execute();
    }

    /// Chooses idle sandboxes that hold `needed_mib`, or all of the scope if they hold less.
    pub(super) fn plan_eviction(&self, scope: EvictionScope<'_>, needed_mib: u64) -> EvictionPlan {
        let pools = self.all_pools();
        let (mut owners, mut accounts_mib) = (HashMap::new(), HashMap::new());
        let mut candidates = Vec::new();
        for pool in &pools {
            let idle_ms = match scope {
                EvictionScope::OtherVersions(own) if Arc::ptr_eq(own, pool) => continue,
                EvictionScope::OtherVersions(_) => BETWEEN_MS,
                EvictionScope::Unreserved | EvictionScope::AllVersions => 0,
            };
            for candidate in pool.evictable(idle_ms, self.sources.catalog.is_current(&pool.key)) {
                let is_reserved = candidate.tier == EvictionTier::Reservation;
                if is_reserved && matches!(scope, EvictionScope::Unreserved) {
                    continue;
                }
                owners.insert(candidate.id, pool);
                let account = accounts_mib.entry(&pool.key.account);
                *account.or_insert_with(|| pool.memory.account_mib()) += candidate.memory_mib;
                candidates.push(candidate);
            }
        }
        let share_mib = accounts_mib.values().sum::<u64>() / accounts_mib.len().max(1) as u64;
        for one in &mut candidates {
            let is_above = accounts_mib[&owners[&one.id].key.account] > share_mib;
            if is_above && one.tier == EvictionTier::Ordinary {
                one.tier = EvictionTier::AboveShare;
            }
        }
        let chosen = plan_eviction(candidates, needed_mib).into_iter();
        EvictionPlan(
            chosen
                .map(|one| (one, Arc::clone(owners[&one.id])))
                .collect(),
        )
    }
}
