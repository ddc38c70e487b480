//! The sandboxes of this worker: the admission of invocations, cold starts within the limits for
//! memory and starts, and sandbox termination. The rules are in `crate::rules::{pool, sandbox}` and
//! `hearth_core::permits`. The gateways' frames are in [`crate::invoke`].

pub(crate) mod changes;
pub(crate) mod compile;
mod eviction;
mod extensions;
mod finish;
pub(crate) mod freezer;
pub(crate) mod gates;
mod history;
pub(crate) mod identity;
pub(crate) mod invocation;
mod launch;
mod launch_error;
pub(crate) mod memory;
pub(crate) mod package;
mod parts;
pub(crate) mod prepared_pool;
pub(crate) mod provisioned;
mod recent;
pub(crate) mod sandbox;
#[cfg(test)]
mod tests;
pub(crate) mod version;

use std::collections::HashSet;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};

use hearth_core::ids::{AccountId, VersionKey};
use hearth_core::name::FunctionName;
use hearth_core::planted::{self, PlantedBug};
use hearth_node::NodeEnv;
use hearth_node::telemetry::traceparent;
use hearth_proto::internal::v1 as pb;
use pb::refused::Reason;
use tracing::{debug, warn};

use crate::catalog::{RunnableVersion, function_of};
use crate::logs::keep::Logs;
use crate::metrics::{OutcomeLabel, WorkerMetrics};
use crate::rules::sandbox::SandboxId;
use eviction::EvictionScope;
use gates::{AcquireError, HeldPermit, PermitGates};
use invocation::Invocation;
use memory::MemoryReservation;
pub(crate) use parts::{
    BackgroundTasks, ColdStartState, EngineSettings, SandboxSources, SharedPoolState, VersionPools,
    WorkerCondition,
};
use prepared_pool::PreparedPool;
use sandbox::Sandbox;
use version::{AcquiredSandbox, VersionPool};

/// The maximum number of sandboxes that one frame can request. The value is Hearth-specific, and
/// equals AWS's scale-out of 1,000 per 10 s per function.
const START_MAX: u32 = 1_000;

/// The shared state of the invoke path, for all streams.
#[derive(Debug)]
pub(crate) struct Engine {
    pub(crate) settings: EngineSettings,
    pub(crate) seams: NodeEnv,
    pub(crate) sources: SandboxSources,
    pub(crate) gates: PermitGates,
    pub(crate) shared: SharedPoolState,
    pub(crate) starts: ColdStartState,
    pub(crate) prepared_pool: PreparedPool,
    pub(crate) metrics: WorkerMetrics,
    pub(crate) logs: Logs,
    pub(crate) condition: WorkerCondition,
    pub(crate) work: BackgroundTasks,
    pub(crate) versions: VersionPools,
}

/// A permit and a sandbox, acquired together.
#[derive(Debug)]
pub(crate) struct Admission {
    pub(crate) permit: HeldPermit,
    pub(crate) pool: Arc<VersionPool>,
    taken: AcquiredSandbox,
}

/// The reason why an invocation is not started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct AdmissionError {
    pub(crate) reason: Reason,
    pub(crate) idle: u32,
}

/// The reason why no sandbox is started.
#[derive(Debug)]
pub(crate) struct StartRejection {
    pub(crate) reason: pb::start_refused::Reason,
    pub(crate) detail: String,
}

impl Engine {
    fn find_pool(&self, key: &VersionKey) -> Option<Arc<VersionPool>> {
        let pools = self
            .versions
            .pools
            .read()
            .unwrap_or_else(PoisonError::into_inner);
        if planted::is_planted(PlantedBug::SandboxAcrossAccounts) {
            let named = pools.iter().find(|(k, _)| k.function == key.function);
            return named.map(|(_, pool)| Arc::clone(pool));
        }
        if planted::is_planted(PlantedBug::OldVersionServed) {
            let of_function =
                |k: &VersionKey| (&k.account, &k.function) == (&key.account, &key.function);
            let old = pools
                .iter()
                .find(|(k, pool)| of_function(k) && pool.free_count() > 0);
            return old.map(|(_, pool)| Arc::clone(pool));
        }
        pools.get(key).cloned()
    }

    pub(crate) fn all_pools(&self) -> Vec<Arc<VersionPool>> {
        let pools = self
            .versions
            .pools
            .read()
            .unwrap_or_else(PoisonError::into_inner);
        pools.values().cloned().collect()
    }

    pub(crate) fn find_or_make_pool(
        &self,
        key: &VersionKey,
        runnable: &RunnableVersion,
    ) -> Arc<VersionPool> {
        let mut pools = self
            .versions
            .pools
            .write()
            .unwrap_or_else(PoisonError::into_inner);
        let make = || {
            VersionPool::new(
                key.clone(),
                Arc::clone(&runnable.version),
                &self.settings.region,
                self.shared.clone(),
            )
        };
        Arc::clone(pools.entry(key.clone()).or_insert_with(make))
    }

    /// Whether the worker is draining: it finishes its invocations and accepts no new ones.
    pub(crate) fn is_draining(&self) -> bool {
        self.condition.draining.load(Ordering::Acquire)
            || self.condition.drain_ordered.load(Ordering::Acquire)
    }

    /// Sets the operator's order to drain. The gateways and the leader learn of it soon.
    pub(crate) fn order_drain(&self, drain: bool) {
        self.condition.drain_ordered.store(drain, Ordering::Release);
        self.shared.changes.next();
    }

    /// Acquires a permit and a free sandbox. Never waits.
    pub(crate) fn admit(&self, key: &VersionKey) -> Result<Admission, AdmissionError> {
        let reject = |reason, idle| AdmissionError { reason, idle };
        if self.is_draining() {
            return Err(reject(Reason::Draining, 0));
        }
        let runnable = self.sources.catalog.find(key);
        let Some(runnable) = runnable.filter(|runnable| runnable.may_serve(key)) else {
            return Err(reject(Reason::UnknownVersion, 0));
        };
        let pool = self.find_pool(key);
        let acquired = self.gates.try_acquire_any(&runnable.pools);
        let (permit, is_provisioned) = acquired.map_err(|no| {
            let idle = pool.as_ref().map_or(0, |pool| pool.free_count());
            match no {
                AcquireError::Full => reject(Reason::NoPermit, idle),
                AcquireError::Fenced => reject(Reason::Fenced, idle),
            }
        })?;
        let pool = pool.ok_or_else(|| reject(Reason::NoSandbox, 0))?;
        match pool.take(is_provisioned) {
            AcquiredSandbox::Nothing => Err(reject(Reason::NoSandbox, 0)),
            taken => {
                permit.on_admitted();
                Ok(Admission {
                    permit,
                    pool,
                    taken,
                })
            }
        }
    }

    /// Whether the version can still be invoked. The number of tenants is unlimited, so tenants
    /// without a sandbox here are forgotten.
    pub(crate) fn may_be_invoked(&self, key: &VersionKey) -> bool {
        self.sources.catalog.contains(key)
            && (key.tenant.is_none() || self.find_pool(key).is_some())
    }

    /// Returns the number of free sandboxes of a version.
    pub(crate) fn free_count(&self, key: &VersionKey) -> u32 {
        self.find_pool(key).map_or(0, |pool| pool.free_count())
    }

    /// Runs an admitted invocation with its complete event.
    pub(crate) fn run(
        self: &Arc<Self>,
        pool: &Arc<VersionPool>,
        taken: AcquiredSandbox,
        invocation: Invocation,
    ) {
        self.metrics.in_flight.inc();
        match taken {
            AcquiredSandbox::Warm(sandbox) => {
                if let Err(invocation) = sandbox.bind(invocation) {
                    self.reject(*invocation, || pool.free_count());
                }
            }
            AcquiredSandbox::InitError(sandbox) => {
                sandbox.stop();
                self.retry_init(pool, invocation);
            }
            AcquiredSandbox::Nothing => self.reject(invocation, || 0),
        }
    }

    fn reject(&self, invocation: Invocation, idle: impl FnOnce() -> u32) {
        self.metrics.in_flight.dec();
        self.metrics.ended(OutcomeLabel::Refused);
        invocation.reject(Reason::SandboxDied, idle);
    }

    /// Runs a failed init phase again at the time of the first invocation, within the function's
    /// timeout, as AWS does.
    fn retry_init(self: &Arc<Self>, pool: &Arc<VersionPool>, invocation: Invocation) {
        let Some(memory) = self.reserve(pool, EvictionScope::OtherVersions) else {
            return self.reject(invocation, || pool.free_count());
        };
        let traceparent = traceparent(&invocation.span).unwrap_or_default();
        self.begin(pool, memory, Some(invocation), traceparent, false);
    }

    /// Initiates up to `count` cold starts. Returns the number, or the reason if not even one is
    /// possible.
    pub(crate) fn start(
        self: &Arc<Self>,
        key: &VersionKey,
        count: u32,
        traceparent: &str,
    ) -> Result<u32, StartRejection> {
        use pb::start_refused::Reason as No;
        let reject = |reason, detail: String| StartRejection { reason, detail };
        if self.is_draining() {
            return Err(reject(No::Draining, String::new()));
        }
        let runnable = self.sources.catalog.find(key);
        let Some(runnable) = runnable.filter(|runnable| runnable.may_serve(key)) else {
            return Err(reject(No::UnknownVersion, String::new()));
        };
        if let Err(error) = package::check_runtime(&self.sources.runtimes, &runnable.version.config)
        {
            return Err(reject(No::NotRunnable, error.to_string()));
        }
        let pool = self.find_or_make_pool(key, &runnable);
        for begun in 0..count.min(START_MAX) {
            match self.reserve(&pool, EvictionScope::OtherVersions) {
                Some(memory) => {
                    self.begin(&pool, memory, None, traceparent.to_owned(), false);
                }
                None if begun > 0 => return Ok(begun),
                None => {
                    let free = self.shared.memory.free_mib();
                    let detail = format!("{free} MB free of {} wanted", pool.memory_mib());
                    return Err(reject(No::NoMemory, detail));
                }
            }
        }
        Ok(count.min(START_MAX))
    }

    fn begin(
        self: &Arc<Self>,
        pool: &Arc<VersionPool>,
        memory: MemoryReservation,
        pending: Option<Invocation>,
        traceparent: String,
        is_provisioned: bool,
    ) {
        let id = SandboxId(self.starts.next_id.fetch_add(1, Ordering::Relaxed));
        let instance = self.seams.random.uuid().replace('-', "");
        let (version, config) = (Arc::clone(&pool.log), &pool.version.config);
        let log = self.logs.sandbox_log(version, &pool.key, config, &instance);
        let sandbox = Sandbox::new(
            id,
            Arc::clone(pool),
            log,
            self.metrics.clone(),
            memory,
            pending,
            is_provisioned,
        );
        pool.add(Arc::clone(&sandbox));
        self.metrics.cold_starts.inc();
        self.work
            .tasks
            .spawn(launch::launch(Arc::clone(self), sandbox, traceparent));
    }

    /// Cleans up once a second. Terminates sandboxes that are not worth keeping, starts sandboxes
    /// for expected invocations, and removes the pools of versions that the catalog no longer has.
    pub(crate) fn sweep(self: &Arc<Self>) {
        let mut unused = Vec::new();
        self.logs.observe(&self.metrics);
        self.sources.catalog.trim(|| self.running_functions());
        for pool in self.all_pools() {
            let is_wanted = self.sources.catalog.contains(&pool.key)
                || planted::is_planted(PlantedBug::OldVersionServed);
            let is_kept = is_wanted && !self.is_draining();
            let is_expected = pool.tidy(if is_kept {
                self.settings.idle_timeout_ms
            } else {
                0
            });
            if is_expected && is_kept {
                self.prewarm(&pool);
            }
            // The pool of a tenant that is no longer served can be removed, like that of a deleted
            // version. The number of tenants is unlimited. So is the number of published versions
            // that were replaced.
            let is_over = !is_wanted || pool.key.tenant.is_some() || pool.is_stale();
            if is_over && pool.is_empty() {
                unused.push(pool.key.clone());
            }
        }
        let mut pools = self
            .versions
            .pools
            .write()
            .unwrap_or_else(PoisonError::into_inner);
        for key in unused {
            // A start may have happened in between. It holds the pool, and its sandbox is about to
            // be added.
            let is_unused =
                |pool: &Arc<VersionPool>| pool.is_empty() && Arc::strong_count(pool) == 1;
            if pools.get(&key).is_some_and(is_unused) {
                pools.remove(&key);
            }
        }
    }

    /// Returns the functions with sandboxes on this worker.
    fn running_functions(&self) -> HashSet<(AccountId, FunctionName)> {
        let pools = self.all_pools();
        let full = pools.iter().filter(|pool| !pool.is_empty());
        let mut running: HashSet<_> = full.map(|pool| function_of(&pool.key)).collect();
        let kept = self
            .versions
            .kept
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        running.extend(kept.values().map(|pool| function_of(&pool.key)));
        running
    }

    /// Creates a sandbox before an invocation waits for it. Uses only free memory, and does nothing
    /// while the worker stops.
    fn prewarm(self: &Arc<Self>, pool: &Arc<VersionPool>) {
        if self.condition.draining.load(Ordering::Acquire) {
            return;
        }
        if let Some(memory) = self.shared.memory.reserve(u64::from(pool.memory_mib())) {
            debug!(version = %pool.key, "a sandbox was started for an expected invocation");
            self.begin(pool, memory, None, String::new(), false);
        }
    }

    /// Returns the number of sandboxes of all versions.
    pub(crate) fn sandbox_count(&self) -> u32 {
        u32::try_from(self.metrics.sandboxes.get()).unwrap_or(0)
    }

    /// Whether no work is in progress. A function or extension that keeps working after its
    /// response still has its permit, so this counts as work.
    pub(crate) fn is_idle(&self) -> bool {
        self.metrics.in_flight.get() == 0 && self.gates.are_unused()
    }

    /// Kills all sandboxes.
    pub(crate) async fn stop(&self) {
        for pool in self.all_pools() {
            for sandbox in pool.sandboxes() {
                sandbox.stop();
            }
        }
        self.work.stopping.cancel();
        self.prepared_pool.clear();
        // Sandboxes with extensions have a shutdown phase. After it, the driver kills the remaining
        // processes.
        self.work.kept_alive.close();
        let _ = tokio::time::timeout(launch::END_LIMIT, self.work.kept_alive.wait()).await;
        self.sources.driver.shutdown().await;
        self.work.tasks.close();
        if tokio::time::timeout(launch::STOP_LIMIT, self.work.tasks.wait())
            .await
            .is_err()
        {
            warn!("some sandboxes did not end in time");
        }
    }
}

impl Admission {
    /// Returns the parts: the permit, the pool and the sandbox.
    pub(crate) fn into_parts(self) -> (HeldPermit, Arc<VersionPool>, AcquiredSandbox) {
        (self.permit, self.pool, self.taken)
    }
}

/// Returns a taken sandbox to the pool unused, because its event never arrived.
pub(crate) fn give_back(pool: &VersionPool, taken: AcquiredSandbox) {
    match taken {
        AcquiredSandbox::Warm(sandbox) => pool.on_released(sandbox.id),
        // This sandbox does not return to the pool, because the invocation that it was kept for did
        // not arrive.
        AcquiredSandbox::InitError(sandbox) => sandbox.stop(),
        AcquiredSandbox::Nothing => {}
    }
}
