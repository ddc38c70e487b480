//! Measures the memory of sandboxes, and acts when they outgrow the worker: it evicts idle ones, pauses
//! growing ones, and terminates some as the last resort. `crate::rules::memory` chooses them.
//! Their `/tmp` is kept within the disk in the same way, by `crate::rules::scratch`.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tracing::warn;

use super::Engine;
use super::eviction::EvictionScope;
use super::sandbox::Sandbox;
use crate::rules::memory::{WorkerMemory, plan_relief};
use crate::rules::scratch::{self, ScratchUser};

/// The number of sandboxes that are measured each second without pressure. Each takes about 40 us.
const SAMPLES_PER_SWEEP: usize = 64;

/// The least growth of all sandboxes together after which each of them is measured, in MB.
const GROWTH_MIN_MIB: u64 = 8;

/// The results of earlier checks that tell whether all sandboxes must be measured.
#[derive(Debug, Default)]
pub(super) struct GrowthWatch {
    /// The lowest use since all sandboxes were last measured.
    lowest_mib: u64,
    has_growers: bool,
}

impl Engine {
    /// Checks the memory between the sweeps, while the sandboxes could outgrow it. Never returns.
    pub(crate) async fn watch_memory(&self) {
        let ledger = &self.shared.memory;
        loop {
            if !ledger.is_overcommitted() && ledger.held_mib.load(Relaxed) == 0 {
                ledger.pressure.notified().await;
            }
            let pause_ms = self.relieve_pressure();
            tokio::time::sleep(Duration::from_millis(pause_ms)).await;
        }
    }

    /// Keeps each account's `/tmp` within its share of the disk. Never returns.
    pub(crate) async fn watch_scratch(&self) {
        while let Some(pause_ms) = self.relieve_disk() {
            tokio::time::sleep(Duration::from_millis(pause_ms)).await;
        }
        std::future::pending().await
    }

    /// Returns the time until the next check, or `None` if `/tmp` is not on a disk.
    fn relieve_disk(&self) -> Option<u64> {
        let mut space = self.sources.driver.scratch_space()?;
        let (mut sandboxes, mut users) = (Vec::new(), Vec::new());
        let all = self.all_sandboxes();
        for sandbox in &all {
            let Some((usage, is_idle)) = sandbox.scratch_usage() else {
                continue;
            };
            space.free_bytes = space.free_bytes.saturating_sub(usage.pending_bytes);
            sandboxes.push(sandbox);
            users.push(ScratchUser {
                account: &sandbox.pool.key.account,
                used_bytes: usage.used_bytes,
                is_idle,
            });
        }
        let all_retained = self.shared.retained_tmps.all();
        let mut retained = Vec::new();
        for one in &all_retained {
            let Some(usage) = one.usage() else {
                continue;
            };
            space.free_bytes = space.free_bytes.saturating_sub(usage.pending_bytes);
            retained.push(one);
            users.push(ScratchUser {
                account: &one.key.account,
                used_bytes: usage.used_bytes,
                is_idle: true,
            });
        }
        let plan = scratch::plan(&users, space, self.condition.cpus.count());
        for index in plan.victims {
            if let Some(index) = index.checked_sub(sandboxes.len()) {
                self.shared.retained_tmps.delete(retained[index]);
                continue;
            }
            warn!(
                version = %sandboxes[index].pool.key,
                used_mib = users[index].used_bytes >> 20,
                "a sandbox was terminated: its account's /tmp exceeds its share of the disk"
            );
            sandboxes[index].terminate_for_disk();
        }
        Some(plan.next_check_ms)
    }

    fn all_sandboxes(&self) -> Vec<Arc<Sandbox>> {
        let pools = self.all_pools();
        pools.iter().flat_map(|pool| pool.sandboxes()).collect()
    }

    /// Measures the sandboxes with the oldest samples, and checks the sum. Called once a second.
    pub(super) fn sweep_memory(&self) {
        self.shared.memory.sweep(self.now());
        let catalog = &self.sources.catalog;
        let retained = &self.shared.retained_tmps;
        retained.expire(self.now(), |key| catalog.find(key).is_some());
        self.sample_memory(SAMPLES_PER_SWEEP);
        self.relieve_pressure();
    }

    fn sample_memory(&self, count: usize) {
        let all = self.all_sandboxes().into_iter();
        let mut due: Vec<_> = all
            .filter_map(|one| Some((one.sample_due_since()?, one)))
            .collect();
        due.sort_by_key(|(since, one)| (*since, one.id));
        due.iter()
            .take(count)
            .for_each(|(_, one)| one.sample_memory());
    }

    /// Keeps the charges and the real use within the worker. Returns the time until the next check.
    fn relieve_pressure(&self) -> u64 {
        let ledger = &self.shared.memory;
        // The lock also keeps the sweep and the watcher from applying two plans at once.
        let mut watch = ledger.watch.lock();
        if ledger.overdraft_mib() > 0 && ledger.idle_mib() > 0 {
            self.plan_eviction(EvictionScope::Unreserved, ledger.overdraft_mib())
                .execute();
        }
        let mut measured = self.measure();
        let memory = measured.running;
        watch.lowest_mib = watch.lowest_mib.min(memory.used_mib);
        let step_mib = GROWTH_MIN_MIB.max(memory.room_mib() / 8);
        let has_grown = ledger.is_overcommitted() && memory.used_mib >= watch.lowest_mib + step_mib;
        if !has_grown && !watch.has_growers && measured.lacking_mib == 0 {
            return memory.quiet_interval_ms();
        }

        if measured.lacking_mib > 0 || ledger.held_mib.load(Relaxed) > 0 {
            self.condition.capacity.on_shortage(self.now());
            self.prepared_pool.shrink_to(0, self.now());
        }
        self.sample_memory(usize::MAX);
        if measured.lacking_mib > 0 {
            self.plan_eviction(EvictionScope::Unreserved, measured.lacking_mib)
                .execute();
        }
        measured = self.measure();
        let next_check_ms = self.apply_relief(measured.running, &mut watch);

        // Idle sandboxes within a reservation go last.
        if measured.is_critical && self.measure().is_critical {
            self.plan_eviction(EvictionScope::AllVersions, measured.lacking_mib)
                .execute();
        }
        next_check_ms
    }

    fn measure(&self) -> MemoryMeasurement {
        let (ledger, policy) = (&self.shared.memory, self.shared.memory.policy);
        // This is read first, so that a sandbox that exits now does not count as still running.
        let exiting_mib = ledger.totals.exiting.mib();
        let usage = self.sources.driver.memory_usage();
        let (used_mib, host_mib) =
            usage.map_or((0, u64::MAX), |one| (one.used_mib, one.usable_mib));
        self.condition.capacity.on_usage(used_mib);
        let (used_mib, tolerance_mib) =
            (used_mib.saturating_sub(exiting_mib), policy.tolerance_mib());
        MemoryMeasurement {
            lacking_mib: used_mib.saturating_sub(policy.total_mib.min(host_mib)),
            is_critical: used_mib > host_mib.min(policy.total_mib + tolerance_mib),
            running: WorkerMemory {
                total_mib: policy.total_mib,
                usable_mib: policy.total_mib.min(host_mib.saturating_sub(tolerance_mib)),
                tolerance_mib,
                used_mib: used_mib.saturating_sub(ledger.idle_mib()),
                unfilled_mib: ledger.totals.unfilled.mib(),
                reserved_mib: ledger.totals.reserved.mib(),
                cpus: self.condition.cpus.count(),
            },
        }
    }

    /// Pauses, resumes and terminates running sandboxes. Returns the time until the next check.
    fn apply_relief(&self, memory: WorkerMemory, watch: &mut GrowthWatch) -> u64 {
        let mut all = self.all_sandboxes();
        all.sort_by_key(|one| one.id);
        let running = all.iter().filter_map(|one| one.as_running()).collect();
        let plan = plan_relief(memory, running);
        (watch.lowest_mib, watch.has_growers) = (memory.used_mib, plan.has_growers);
        self.shared.memory.held_mib.store(plan.held_mib, Relaxed);
        let paused = i64::try_from(plan.paused.len()).unwrap_or(i64::MAX);
        self.metrics.capacity.paused.set(paused);
        for sandbox in &all {
            if let Some(reason) = plan.terminated.get(&sandbox.id) {
                warn!(version = %sandbox.pool.key, ?reason, "a sandbox was terminated: the worker is full");
                sandbox.terminate_for_memory();
            } else {
                sandbox.set_paused(plan.paused.contains(&sandbox.id));
            }
        }
        plan.next_check_ms
    }
}

/// One reading of the memory of all sandboxes.
#[derive(Clone, Copy, Debug)]
struct MemoryMeasurement {
    /// The memory that evictions must free.
    lacking_mib: u64,
    /// Whether the use is close to the limit of the kernel or the host.
    is_critical: bool,
    running: WorkerMemory,
}
