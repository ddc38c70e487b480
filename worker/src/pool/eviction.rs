//! Frees capacity for a new sandbox: memory, and a driver slot. Idle sandboxes are evicted to free
//! it. `crate::rules::pool` decides which ones.

use std::collections::HashMap;
use std::sync::Arc;

use hearth_core::ids::MonotonicMs;
use tracing::debug;

use super::Engine;
use super::memory::MemoryReservation;
use super::sandbox::Sandbox;
use super::version::VersionPool;
use crate::rules::pool::{EvictionCandidate, plan_eviction};

/// The idle sandboxes that can be evicted for a new one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EvictionScope {
    /// Only sandboxes of other versions are evicted, because an idle sandbox of the same version
    /// could serve the waiting invocation itself. Without this rule, a version that uses all memory
    /// would stop its own sandboxes between two invocations.
    OtherVersions,
    /// Sandboxes of all versions can be evicted. This is used to make room for a provisioned
    /// concurrency sandbox, because the version's ordinary sandboxes cannot replace it.
    AllVersions,
}

impl Engine {
    /// Reserves memory for a sandbox. Evicts idle sandboxes if necessary.
    pub(super) fn reserve(
        &self,
        requested_by: &Arc<VersionPool>,
        giving_way: EvictionScope,
    ) -> Option<MemoryReservation> {
        let needed = u64::from(requested_by.memory_mib());
        let hold = self.shared.memory.reserve(needed).or_else(|| {
            self.evict(
                requested_by,
                giving_way,
                self.shared.memory.free_mib(),
                needed,
            );
            self.shared.memory.reserve(needed)
        })?;
        // Shrink the prepared pool, because prepared sandboxes may use only memory that no other
        // sandbox has reserved.
        let now = MonotonicMs(self.node_env.clock.monotonic_ms());
        self.prepared_pool
            .shrink_to(self.shared.memory.free_mib(), now);
        Some(hold)
    }

    /// Evicts an idle sandbox when the driver is at its limit, so that the next attempt finds a
    /// slot.
    pub(super) fn free_driver_slot(&self, rejected: &Sandbox) {
        let giving_way = if rejected.is_provisioned {
            EvictionScope::AllVersions
        } else {
            EvictionScope::OtherVersions
        };
        // Requesting one megabyte evicts exactly one sandbox, because each has at least that much
        // memory.
        self.evict(&rejected.pool, giving_way, 0, 1);
    }

    /// Evicts idle sandboxes until `needed_mib` are free. Evicts none if all of them together would
    /// not be enough.
    fn evict(
        &self,
        requested_by: &Arc<VersionPool>,
        giving_way: EvictionScope,
        free_mib: u64,
        needed_mib: u64,
    ) {
        let mut owners = HashMap::new();
        let mut candidates: Vec<EvictionCandidate> = Vec::new();
        for pool in self.all_pools() {
            if giving_way == EvictionScope::OtherVersions && Arc::ptr_eq(&pool, requested_by) {
                continue;
            }
            for candidate in pool.evictable() {
                owners.insert(candidate.id, Arc::clone(&pool));
                candidates.push(candidate);
            }
        }
        let evicted = plan_eviction(&candidates, free_mib, needed_mib);
        for id in evicted.unwrap_or_default() {
            if let Some(pool) = owners.get(&id) {
                debug!(sandbox = id.0, version = %pool.key, "an idle sandbox was evicted");
                pool.evict(id);
            }
        }
    }
}
