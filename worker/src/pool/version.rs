//! The sandboxes of one function version on this worker. `crate::rules::pool::WarmPool` decides
//! which of them serves an invocation. This module adds the sandboxes themselves and the lock.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use hearth_core::function::FunctionVersion;
use hearth_core::ids::{MonotonicMs, VersionKey};
use hearth_core::sharing::SandboxSize;
use parking_lot::{Mutex, MutexGuard};
use sha2::{Digest as _, Sha256};

use crate::cloudwatch::ConcurrencySample;
use crate::logs::VersionLog;
use crate::pool::SharedPoolState;
use crate::pool::history::InvocationHistory;
use crate::pool::memory::VersionMemory;
use crate::pool::provisioned::{INIT_FAILURE, NOT_STARTED, ProvisioningState};
use crate::pool::recent::ChangePosition;
use crate::pool::sandbox::Sandbox;
use crate::rules::memory::{AdmissionClass, EvictionCandidate, EvictionTier};
use crate::rules::pool::{PoolCounts, ProvisionedCounts, SandboxChoice, WarmPool, is_soon_idle};
use crate::rules::sandbox::SandboxId;
use crate::rules::scaling::is_memory_ample;
use crate::rules::starts::is_cpu_bound;
use crate::rules::telemetry::runtime::RuntimeVersion;

/// The pool of one function version.
#[derive(Debug)]
pub(crate) struct VersionPool {
    pub(crate) key: VersionKey,
    pub(crate) version: Arc<FunctionVersion>,
    pub(crate) size: SandboxSize,
    /// The number of slots that a new sandbox will probably have.
    expected_slots: AtomicU32,
    /// The timeout of a synchronous invocation.
    sync_timeout_s: u32,
    /// The runtime's version. `None` for an image.
    pub(crate) runtime: Option<RuntimeVersion>,
    pub(crate) log: Arc<VersionLog>,
    created_at: MonotonicMs,
    pub(super) shared: SharedPoolState,
    named: ChangePosition,
    this: Weak<Self>,
    pub(crate) memory: Arc<VersionMemory>,
    /// The number of sandboxes started so far, for load reports.
    starts_total: AtomicU64,
    /// Whether an earlier sandbox timed out waiting for the container image, and the image has not
    /// arrived since.
    pub(crate) is_image_late: AtomicBool,
    inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    warm: WarmPool,
    keeping: ProvisioningState,
    history: InvocationHistory,
    cpu_probe: Option<CpuProbe>,
    is_cpu_bound: bool,
    sandboxes: HashMap<SandboxId, Arc<Sandbox>>,
}

/// A reading of the time for which one busy sandbox has waited for a CPU.
#[derive(Debug)]
struct CpuProbe {
    sandbox: SandboxId,
    starved_us: i64,
    at_us: u64,
}

/// The sandbox that the pool assigns to an invocation.
#[derive(Debug)]
pub(crate) enum AcquiredSandbox {
    /// A warm sandbox, to which the invocation can be bound.
    Warm(Arc<Sandbox>),
    /// A sandbox with a failed init phase. It has left the pool.
    InitError(Arc<Sandbox>),
    /// No sandbox is free.
    Nothing,
}

impl VersionPool {
    pub(crate) fn has_snap_start(&self) -> bool {
        self.version.config.has_snap_start()
    }

    pub(crate) fn new(
        key: VersionKey,
        version: Arc<FunctionVersion>,
        region: &str,
        shared: SharedPoolState,
    ) -> Arc<Self> {
        let size = version.config.sandbox_size();
        Arc::new_cyclic(|this| Self {
            size,
            expected_slots: AtomicU32::new(size.slots),
            sync_timeout_s: version.config.sync_timeout_s(),
            log: Arc::new(VersionLog::new(key.to_string())),
            memory: shared.memory.register(&key, version.config.memory_mib),
            key,
            runtime: runtime_version(&version, region),
            version,
            created_at: MonotonicMs(shared.clock.monotonic_ms()),
            shared,
            named: ChangePosition::default(),
            this: Weak::clone(this),
            starts_total: AtomicU64::new(0),
            is_image_late: AtomicBool::new(false),
            inner: Mutex::default(),
        })
    }

    /// Records that this pool changed, for the next load report. The unused parameter ensures that
    /// the caller still holds the pool's lock.
    fn touch(&self, _inner: &Inner) {
        self.shared.changes.versions.record(&self.named, &self.this);
        self.shared.changes.next();
    }

    fn now(&self) -> MonotonicMs {
        MonotonicMs(self.shared.clock.monotonic_ms())
    }

    /// Returns the function's timeout.
    pub(crate) fn timeout_us(&self) -> u64 {
        u64::from(self.version.config.timeout_s) * 1_000_000
    }

    /// Returns the timeout of an invocation.
    pub(crate) fn timeout_us_for(&self, class: AdmissionClass) -> u64 {
        match class {
            AdmissionClass::Synchronous => u64::from(self.sync_timeout_s) * 1_000_000,
            AdmissionClass::Asynchronous | AdmissionClass::Provisioned => self.timeout_us(),
        }
    }

    /// Whether the version's sandboxes may have several slots.
    pub(crate) fn is_shared(&self) -> bool {
        self.size.slots > 1
    }

    /// Returns the number of slots that a new sandbox will probably have.
    pub(crate) fn expected_slots(&self) -> u32 {
        self.expected_slots.load(Ordering::Relaxed)
    }

    pub(super) fn expect_slots(&self, slots: u32) {
        self.expected_slots.store(slots, Ordering::Relaxed);
    }

    /// Returns the function's memory.
    pub(crate) fn memory_mib(&self) -> u32 {
        self.version.config.memory_mib
    }

    /// Returns what one more running sandbox is charged.
    pub(crate) fn charge_mib(&self) -> u32 {
        u32::try_from(self.memory.estimate_mib()).expect("an estimate is at most the limit")
    }

    /// Returns the function's CPU share, in thousandths of a CPU.
    pub(crate) fn cpu_millis(&self) -> u32 {
        self.size.cpu_millis
    }

    pub(crate) fn add(&self, sandbox: Arc<Sandbox>) {
        let mut inner = self.inner.lock();
        if sandbox.is_taken() {
            inner.warm.on_starting_taken(sandbox.id);
        } else {
            inner.warm.on_starting(sandbox.id);
        }
        if sandbox.is_provisioned {
            inner.warm.keep(sandbox.id);
        }
        inner.sandboxes.insert(sandbox.id, sandbox);
        self.starts_total.fetch_add(1, Ordering::Relaxed);
        self.touch(&inner);
    }

    /// Returns the number of sandboxes started so far.
    pub(crate) fn started_count(&self) -> u64 {
        self.starts_total.load(Ordering::Relaxed)
    }

    /// Records the duration of a cold start.
    pub(crate) fn on_cold_start(&self, took_us: u64) {
        self.inner.lock().history.on_cold_start(took_us);
    }

    /// Records that the program of a sandbox was started or is about to be. `others` is the number
    /// of other sandboxes that are starting on this worker. If the sandbox is expected to be ready
    /// soon, it is reported as free now, so that the waiting invocation is sent to it.
    pub(super) fn on_program_started(&self, id: SandboxId, others: usize) {
        let mut inner = self.inner.lock();
        // Only a starting sandbox tells the gateways that more than one slot is to come.
        if self.is_shared() || !is_soon_idle(inner.history.last_us(), others) {
            return;
        }
        let starting = inner.warm.counts().starting;
        inner.warm.on_soon_idle(id);
        if inner.warm.counts().starting == starting {
            // Nothing changed: the sandbox was already reported as free, or was created for a
            // specific invocation.
            return;
        }
        self.touch(&inner);
        drop(inner);
        self.shared.changes.notify_urgent();
    }

    /// Records that an invocation has left its slot.
    pub(crate) fn on_idle(&self, id: SandboxId) {
        self.fall_idle(id, self.inner.lock());
    }

    /// Records that a sandbox is idle although its last response did not report it as free. The
    /// gateways are notified immediately.
    pub(super) fn on_idle_late(&self, id: SandboxId) {
        self.on_idle(id);
        self.shared.changes.notify_urgent();
    }

    /// Records that the init phase of a sandbox has completed. If an invocation took the sandbox
    /// before that, it keeps it.
    pub(super) fn on_ready(&self, id: SandboxId) {
        let inner = self.inner.lock();
        if !inner.warm.is_busy(id) {
            self.fall_idle(id, inner);
        }
    }

    /// Puts back a sandbox that its invocation does not need. Its init phase may have failed in the
    /// meantime.
    pub(super) fn on_released(&self, id: SandboxId) {
        let inner = self.inner.lock();
        if inner.warm.is_busy(id) {
            self.fall_idle(id, inner);
        }
    }

    /// Applies a sandbox's new limit of invocations.
    pub(super) fn on_slot_limit(&self, id: SandboxId) {
        let mut inner = self.inner.lock();
        self.update_slots(id, &mut inner);
        drop(inner);
        self.shared.changes.notify_urgent();
    }

    /// Reads the limit under the pool's lock, so that an older value never replaces a newer one.
    fn update_slots(&self, id: SandboxId, inner: &mut Inner) {
        if let Some(sandbox) = inner.sandboxes.get(&id) {
            let is_open = !sandbox.is_retired(self.now());
            let limit = if is_open { sandbox.slot_limit() } else { 0 };
            inner.warm.set_slots(id, limit);
        }
        self.touch(inner);
    }

    /// Adapts the limits of shared sandboxes to their CPU and memory. Called once a second.
    pub(super) fn adapt_slots(&self, has_free_cpu: bool) {
        for sandbox in self.sandboxes() {
            sandbox.adapt_slots(has_free_cpu);
            if sandbox.is_retired(self.now()) {
                self.on_slot_limit(sandbox.id);
            }
        }
    }

    fn fall_idle(&self, id: SandboxId, mut inner: MutexGuard<'_, Inner>) {
        if inner.warm.free_slot(id) {
            return self.update_slots(id, &mut inner);
        }
        let now = self.now();
        let starting = inner.warm.counts().starting;
        // A sandbox that was removed in the meantime stays removed.
        let is_over = inner.sandboxes.get(&id).map(|s| s.is_retired(now));
        let retired = match is_over {
            Some(false) => {
                inner.warm.on_idle(id, now);
                if self.is_shared() {
                    self.update_slots(id, &mut inner);
                }
                None
            }
            Some(true) => {
                inner.warm.remove(id);
                inner.sandboxes.remove(&id)
            }
            None => None,
        };
        self.touch(&inner);
        let is_new = inner.warm.counts().starting < starting;
        drop(inner);
        if is_new {
            self.shared.changes.notify_urgent();
        }
        if let Some(retired) = retired {
            retired.stop();
        }
    }

    /// Records that there is capacity for another start on this worker.
    pub(crate) fn on_start_slot_free(&self) {
        self.touch(&self.inner.lock());
        self.shared.changes.notify_urgent();
    }

    pub(crate) fn on_init_failed(&self, id: SandboxId) {
        // Each failed sandbox reports its error to one invocation.
        self.expect_slots(1);
        let now = self.now();
        let mut inner = self.inner.lock();
        if inner.warm.is_kept(id) {
            // No invocation waits for a provisioned concurrency sandbox, so the failed sandbox is
            // not kept for one. It is removed, and recreated after a backoff.
            inner.warm.remove(id);
            let failed = inner.sandboxes.remove(&id);
            inner.keeping.on_failed(INIT_FAILURE, now);
            self.touch(&inner);
            drop(inner);
            if let Some(failed) = failed {
                failed.stop();
            }
            return;
        }
        if inner.sandboxes.contains_key(&id) {
            inner.warm.on_init_failed(id, now);
        }
        self.touch(&inner);
        drop(inner);
        self.shared.changes.notify_urgent();
    }

    pub(crate) fn remove(&self, id: SandboxId) {
        let now = self.now();
        let mut inner = self.inner.lock();
        let starting = inner.warm.kept().starting;
        inner.warm.remove(id);
        if inner.warm.kept().starting < starting {
            inner.keeping.on_failed(NOT_STARTED, now);
        }
        let removed = inner.sandboxes.remove(&id);
        self.touch(&inner);
        drop(inner);
        // Dropping a sandbox may run arbitrary other code, so it must not happen under the pool's
        // lock.
        drop(removed);
    }

    /// Takes a free sandbox for an invocation. `provisioned` says whether the invocation has a
    /// provisioned concurrency permit.
    pub(crate) fn take(&self, provisioned: bool) -> AcquiredSandbox {
        let now = self.now();
        let mut inner = self.inner.lock();
        let taken = match inner.warm.take(provisioned) {
            SandboxChoice::Warm(id) => inner.sandboxes.get(&id).cloned().map(AcquiredSandbox::Warm),
            SandboxChoice::InitError(id) => {
                inner.sandboxes.remove(&id).map(AcquiredSandbox::InitError)
            }
            SandboxChoice::Nothing => None,
        };
        if taken.is_some() {
            let busy = inner.warm.counts().busy;
            inner.history.on_arrival(now);
            inner.history.on_busy(busy, now);
            self.touch(&inner);
        }
        drop(inner);
        taken.unwrap_or(AcquiredSandbox::Nothing)
    }

    /// Returns the number of free slots, including those of sandboxes kept for their init error.
    pub(crate) fn free_count(&self) -> u32 {
        free(&self.inner.lock().warm)
    }

    /// Returns the counts for load reports, and the number of sandboxes. `idle` is the value of
    /// [`VersionPool::free_count`], and `busy` counts slots too.
    pub(crate) fn counts(&self) -> (PoolCounts, u32) {
        let warm = &self.inner.lock().warm;
        let counts = PoolCounts {
            idle: free(warm),
            busy: warm.occupied(),
            ..warm.counts()
        };
        (counts, u32::try_from(warm.len()).unwrap_or(u32::MAX))
    }

    /// Returns the number of running invocations, for CloudWatch.
    pub(crate) fn concurrency(&self, has_provisioned: bool) -> ConcurrencySample {
        let inner = self.inner.lock();
        ConcurrencySample {
            busy: inner.warm.occupied(),
            provisioned_busy: inner.warm.busy_kept(),
            provisioned_ready: inner.warm.kept().ready,
            has_provisioned,
        }
    }

    /// Measures whether the version's sandboxes mostly wait for the `saturated_cpus`, of which they
    /// must have several each. Called once a second.
    pub(super) fn probe_cpu(&self, saturated_cpus: u32) {
        let (inner, at_us) = (&mut *self.inner.lock(), self.shared.clock.monotonic_us());
        let last = inner.cpu_probe.take();
        inner.is_cpu_bound = false;
        if saturated_cpus == 0 || inner.warm.counts().busy < 2 * saturated_cpus {
            return;
        }
        let read = |sandbox| {
            let starved_us = inner
                .sandboxes
                .get(&sandbox)?
                .launched
                .control
                .get()?
                .starved_us();
            Some(CpuProbe {
                sandbox,
                starved_us,
                at_us,
            })
        };
        if let Some(last) = last
            && let Some(now) = read(last.sandbox)
        {
            inner.is_cpu_bound = is_cpu_bound(now.starved_us - last.starved_us, at_us - last.at_us);
        }
        inner.cpu_probe = inner.warm.first_busy().and_then(read);
    }

    pub(crate) fn is_cpu_bound(&self) -> bool {
        self.inner.lock().is_cpu_bound
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.inner.lock().sandboxes.is_empty()
    }

    /// Whether the last invocation was so long ago that the invocation history is useless. The pool
    /// can then be removed once it has no sandboxes.
    pub(super) fn is_stale(&self) -> bool {
        self.inner
            .lock()
            .history
            .is_stale(self.created_at, self.now())
    }

    /// Returns the sandboxes that hold memory and have been idle for at least `idle_ms`.
    /// `is_current` says that the version has not been replaced.
    pub(crate) fn evictable(&self, idle_ms: u64, is_current: bool) -> Vec<EvictionCandidate> {
        let reserved = self.memory.share().unused_mib() / self.memory.estimate_mib();
        let now = self.now();
        let inner = self.inner.lock();
        let wanted = inner.history.desired_idle(inner.warm.counts().busy);
        let reuse = inner.history.reuse_per_mille(now);
        let idle = inner.warm.evictable().count();
        let mut candidates = Vec::new();
        // The oldest come first. Those after the first few exceed the wanted count.
        for (index, (idle_since, id)) in inner.warm.evictable().enumerate() {
            let memory_mib = inner.sandboxes.get(&id).map_or(0, |s| s.charged_mib());
            let age = now.since(idle_since);
            if memory_mib == 0 || age < idle_ms {
                continue;
            }
            let is_beyond = idle - index > wanted;
            let worth = inner.history.worth(reuse, is_beyond, age, memory_mib);
            let tier = if !is_current {
                EvictionTier::ReplacedCode
            } else if (idle - index) as u64 <= reserved {
                EvictionTier::Reservation
            } else {
                EvictionTier::Ordinary
            };
            candidates.push(EvictionCandidate {
                id,
                tier,
                idle_since,
                memory_mib,
                worth,
            });
        }
        candidates
    }

    /// Runs `f` on the state of the sandboxes kept for provisioned concurrency.
    pub(super) fn with_provisioning_state<T>(
        &self,
        f: impl FnOnce(ProvisionedCounts, &mut ProvisioningState, MonotonicMs) -> T,
    ) -> T {
        let now = self.now();
        let mut inner = self.inner.lock();
        let kept = inner.warm.kept();
        f(kept, &mut inner.keeping, now)
    }

    /// Reduces the number of provisioned concurrency sandboxes by `count`. Those of them that are
    /// idle are stopped.
    pub(super) fn keep_fewer(&self, count: u32) {
        let mut inner = self.inner.lock();
        let ids = inner
            .warm
            .keep_fewer(usize::try_from(count).unwrap_or(usize::MAX));
        for (id, sandbox) in &inner.sandboxes {
            if sandbox.is_provisioned && !inner.warm.is_kept(*id) {
                sandbox.on_unprovisioned();
            }
        }
        let stopped: Vec<_> = ids
            .iter()
            .filter_map(|id| inner.sandboxes.remove(id))
            .collect();
        self.touch(&inner);
        drop(inner);
        for sandbox in stopped {
            sandbox.stop();
        }
    }

    /// Stops the sandboxes that are not worth keeping. No sandbox is idle for longer than
    /// `idle_limit_ms`. Returns true when a sandbox must be created for an expected invocation.
    /// Called once a second.
    pub(crate) fn tidy(&self, idle_limit_ms: u64) -> bool {
        let now = self.now();
        let mut inner = self.inner.lock();
        let counts = inner.warm.counts();
        let mut keep = inner.history.keep(counts, idle_limit_ms, now);
        let ledger = &self.shared.memory;
        if is_memory_ample(ledger.needed_mib(), ledger.policy.total_mib) {
            keep = keep.with_ample_memory();
        }
        let mut ids = inner.warm.expire(now, keep);
        let retired = inner.warm.idle().filter(|id| {
            let sandbox = inner.sandboxes.get(id);
            sandbox.is_some_and(|sandbox| sandbox.is_retired(now))
        });
        let retired: Vec<SandboxId> = retired.collect();
        for id in &retired {
            inner.warm.remove(*id);
        }
        ids.extend(retired);
        if !ids.is_empty() {
            self.touch(&inner);
        }
        let expired: Vec<_> = ids
            .iter()
            .filter_map(|id| inner.sandboxes.remove(id))
            .collect();
        let is_expected = inner.sandboxes.is_empty() && inner.history.prewarm(idle_limit_ms, now);
        drop(inner);
        for sandbox in &expired {
            sandbox.stop();
        }
        is_expected
    }

    /// Replaces all sandboxes: idle ones stop now, and the others after their invocation. A
    /// debugged one stops in any case, because it may wait at a breakpoint.
    pub(super) fn outdate(&self) {
        for sandbox in self.sandboxes() {
            sandbox.launched.is_outdated.store(true, Ordering::Relaxed);
            if sandbox.launched.is_debugged.load(Ordering::Relaxed) {
                sandbox.stop();
            } else {
                self.on_slot_limit(sandbox.id);
                self.evict(sandbox.id);
            }
        }
    }

    /// Retires the sandboxes that have another isolation than their version has now.
    pub(super) fn retire_other_isolation(&self, runnable: &crate::catalog::RunnableVersion) {
        let inner = self.inner.lock();
        for sandbox in inner.sandboxes.values() {
            if sandbox.has_other_isolation(runnable) {
                sandbox.launched.is_outdated.store(true, Ordering::Relaxed);
            }
        }
    }

    /// Stops a sandbox, if it is still idle.
    pub(crate) fn evict(&self, id: SandboxId) {
        let sandbox = {
            let mut inner = self.inner.lock();
            let is_idle = inner.warm.evictable().any(|(_, i)| i == id);
            if is_idle {
                inner.warm.remove(id);
                self.touch(&inner);
                inner.sandboxes.remove(&id)
            } else {
                None
            }
        };
        if let Some(sandbox) = sandbox {
            sandbox.stop();
        }
    }

    pub(crate) fn sandboxes(&self) -> Vec<Arc<Sandbox>> {
        self.inner.lock().sandboxes.values().cloned().collect()
    }
}

/// Returns the runtime version. Its ARN is the one that gateways show
/// (`services/lambda/src/documents.rs`).
fn runtime_version(version: &FunctionVersion, region: &str) -> Option<RuntimeVersion> {
    let runtime = version.config.runtime.as_deref()?;
    let digest = hex::encode(Sha256::digest(runtime));
    let arn = format!("arn:aws:lambda:{region}::runtime:{digest}");
    Some(RuntimeVersion::new(runtime, arn))
}

fn free(warm: &WarmPool) -> u32 {
    u32::try_from(warm.free()).unwrap_or(u32::MAX)
}
