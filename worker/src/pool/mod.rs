//! The sandboxes of this worker: the admission of invocations, cold starts within the limits for
//! memory and starts, and sandbox termination. The rules are in `crate::rules::{pool, sandbox}` and
//! `hearth_core::permits`. The gateways' frames are in [`crate::invoke`].

pub(crate) mod capacity;
pub(crate) mod changes;
pub(crate) mod compile;
pub(crate) mod development;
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
mod pressure;
pub(crate) mod provisioned;
mod recent;
pub(crate) mod retained_tmp;
pub(crate) mod sandbox;
mod snap_start;
pub(crate) mod start_cache;
mod start_slots;
pub(crate) mod version;

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use gates::{AcquireError, HeldPermit, PermitGates};
use hearth_core::ids::{AccountId, MonotonicMs, VersionKey};
use hearth_core::name::FunctionName;
use hearth_core::planted::{self, PlantedBug};
use hearth_node::NodeEnv;
use hearth_node::telemetry::traceparent;
use hearth_proto::internal::v1 as pb;
use invocation::Invocation;
use memory::MemoryCharge;
pub(crate) use parts::{
    BackgroundTasks, ColdStartState, EngineSettings, SandboxSources, SharedPoolState, VersionPools,
    WorkerStatusFlags,
};
use pb::invoke_rejection::Reason;
use prepared_pool::PreparedPool;
use sandbox::{Sandbox, SandboxPurpose};
use tracing::{debug, warn};
use version::{AcquiredSandbox, VersionPool};

use crate::catalog::{RunnableVersion, function_of};
use crate::logs::storage::Logs;
use crate::metrics::{OutcomeLabel, WorkerMetrics};
use crate::rules::memory::AdmissionClass;
use crate::rules::sandbox::SandboxId;

/// The maximum number of sandboxes that one frame can request. The value is Hearth-specific, and
/// equals AWS's scale-out of 1,000 per 10 s per function.
const START_MAX: u32 = 1_000;

/// The shared state of the invoke path, for all streams.
#[derive(Debug)]
pub(crate) struct Engine {
    pub(crate) settings: EngineSettings,
    pub(crate) node_env: NodeEnv,
    pub(crate) sources: SandboxSources,
    pub(crate) gates: PermitGates,
    pub(crate) shared: SharedPoolState,
    pub(crate) starts: ColdStartState,
    pub(crate) prepared_pool: PreparedPool,
    pub(crate) metrics: WorkerMetrics,
    pub(crate) logs: Logs,
    pub(crate) condition: WorkerStatusFlags,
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
    pub(crate) reason: pb::start_rejection::Reason,
    pub(crate) detail: String,
}

impl Engine {
    fn now(&self) -> MonotonicMs {
        MonotonicMs(self.node_env.clock.monotonic_ms())
    }

    fn find_pool(&self, key: &VersionKey) -> Option<Arc<VersionPool>> {
        let pools = self.versions.pools.read();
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
        let pools = self.versions.pools.read();
        pools.values().cloned().collect()
    }

    pub(crate) fn find_or_create_pool(
        &self,
        key: &VersionKey,
        runnable: &RunnableVersion,
    ) -> Arc<VersionPool> {
        let mut pools = self.versions.pools.write();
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
        if self.condition.drain_ordered.swap(drain, Ordering::AcqRel) != drain {
            tracing::info!(drain, "the operator changed this worker's drain setting");
        }
        self.wake_uploader();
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
            // The next sweep stops all such sandboxes. None of them may run an invocation until then.
            AcquiredSandbox::Warm(sandbox) if sandbox.has_other_isolation(&runnable) => {
                sandbox.stop();
                Err(reject(Reason::NoSandbox, pool.free_count()))
            }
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

    /// Whether the version can still be invoked. For a tenant's key this also requires a sandbox
    /// pool on this worker, so that state is not kept for an unlimited number of tenants.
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
        // Harmless: Without memory, the invocation is rejected and counted. The gateway retries it.
        let Ok(memory) = self.reserve(pool, invocation.class) else {
            return self.reject(invocation, || pool.free_count());
        };
        let traceparent = traceparent(&invocation.span).unwrap_or_default();
        self.begin(pool, memory, Some(invocation), traceparent, false);
    }

    /// Initiates up to the requested number of cold starts. It also fails if only some of them fit,
    /// so that the gateway asks another worker for the rest at once.
    pub(crate) fn start(
        self: &Arc<Self>,
        key: &VersionKey,
        request: &pb::StartSandboxes,
    ) -> Result<(), StartRejection> {
        use pb::start_rejection::Reason as No;
        let reject = |reason, detail: String| StartRejection { reason, detail };
        if self.is_draining() {
            return Err(reject(No::Draining, String::new()));
        }
        let runnable = self.sources.catalog.find(key);
        let Some(runnable) = runnable.filter(|runnable| runnable.may_serve(key)) else {
            return Err(reject(No::UnknownVersion, String::new()));
        };
        if let Err(detail) = &runnable.sandbox {
            return Err(reject(No::NotRunnable, detail.clone()));
        }
        let config = &runnable.version.config;
        // A runtime that can be built is missing after a restore, for example. The sandbox waits for it.
        let can_build = || {
            self.sources
                .installer
                .can_build(config.effective_runtime().unwrap_or_default())
        };
        if let Err(error) = package::check_runtime(&self.sources.runtimes, config)
            && !can_build()
        {
            return Err(reject(No::NotRunnable, error.to_string()));
        }
        let pool = self.find_or_create_pool(key, &runnable);
        let count = self
            .sources
            .development
            .limit_starts(&pool, request.count)?;
        let hint_mib = request.charge_mib.map(u64::from);
        let hint_mib = hint_mib.or_else(|| pool.memory.share().sandbox_mib);
        pool.memory
            .update_profile(|profile| profile.hint_mib = hint_mib);
        for _ in 0..count.min(START_MAX) {
            let memory = self
                .reserve(&pool, AdmissionClass::on_demand(request.is_async))
                .map_err(|shortage| {
                    reject(No::NoMemory, format!("{} MB are lacking", shortage.mib))
                })?;
            self.begin(&pool, memory, None, request.traceparent.clone(), false);
        }
        Ok(())
    }

    fn begin(
        self: &Arc<Self>,
        pool: &Arc<VersionPool>,
        memory: MemoryCharge,
        pending: Option<Invocation>,
        traceparent: String,
        is_provisioned: bool,
    ) {
        let sandbox = self.new_sandbox(pool, memory, pending, is_provisioned);
        pool.add(Arc::clone(&sandbox));
        self.metrics.cold_starts.inc();
        self.work
            .tasks
            .spawn(launch::launch(Arc::clone(self), sandbox, traceparent));
    }

    fn new_sandbox(
        &self,
        pool: &Arc<VersionPool>,
        memory: MemoryCharge,
        pending: Option<Invocation>,
        is_provisioned: bool,
    ) -> Arc<Sandbox> {
        let id = SandboxId(self.starts.next_id.fetch_add(1, Ordering::Relaxed));
        let instance = self.node_env.random.uuid().replace('-', "");
        let (version, config) = (Arc::clone(&pool.log), &pool.version.config);
        let log = self.logs.sandbox_log(version, &pool.key, config, &instance);
        // A debugger attaches to one thread of one process.
        let is_shared = pool.is_shared() && self.sources.development.debugger(&pool.key).is_none();
        let purpose = SandboxPurpose {
            pending,
            is_provisioned,
            slots: if is_shared { pool.size.slots } else { 1 },
        };
        Sandbox::new(
            id,
            Arc::clone(pool),
            log,
            self.metrics.clone(),
            memory,
            purpose,
        )
    }

    /// Cleans up once a second. Terminates sandboxes that are not worth keeping, starts sandboxes
    /// for expected invocations, and removes the pools of versions that the catalog no longer has.
    pub(crate) fn sweep(self: &Arc<Self>) {
        let mut unused = Vec::new();
        self.logs.observe(&self.metrics);
        self.sweep_snapshots();
        self.sweep_memory();
        let saturated_cpus = self.saturated_cpus();
        self.metrics.capacity.set(self.capacity());
        self.sources.catalog.trim(|| self.running_functions());
        for pool in self.all_pools() {
            let runnable = self.sources.catalog.find(&pool.key);
            if let Some(runnable) = &runnable {
                pool.retire_other_isolation(runnable);
            }
            let is_wanted = runnable.is_some() || planted::is_planted(PlantedBug::OldVersionServed);
            let is_kept = is_wanted && !self.is_draining();
            if is_kept && self.sources.development.debugger(&pool.key).is_some() {
                // An idle sandbox stays, because a debugger may be attached to it.
                continue;
            }
            pool.probe_cpu(saturated_cpus);
            if pool.is_shared() {
                pool.adapt_slots(saturated_cpus == 0);
            }
            let is_expected = pool.tidy(if is_kept {
                self.settings.idle_timeout_ms
            } else {
                0
            });
            if is_expected && is_kept {
                self.prewarm(&pool);
            }
            // Empty pools are removed for deleted versions, and also for tenants and long-unused
            // versions. Otherwise they would accumulate, because the number of tenants and of
            // published versions is unlimited.
            let is_over = !is_wanted || pool.key.tenant.is_some() || pool.is_stale();
            if is_over && pool.is_empty() {
                unused.push(pool.key.clone());
            }
        }
        let mut pools = self.versions.pools.write();
        for key in unused {
            // Check again under the write lock, because a cold start may have begun since. It would
            // hold a reference to the pool, and be about to add its sandbox.
            let is_unused =
                |pool: &Arc<VersionPool>| pool.is_empty() && Arc::strong_count(pool) == 1;
            if pools.get(&key).is_some_and(is_unused) {
                pools.remove(&key);
            }
        }
    }

    /// Measures the CPUs. Returns their number if they are saturated, or else 0.
    pub(crate) fn saturated_cpus(&self) -> u32 {
        let now_us = self.node_env.clock.monotonic_us();
        let cpus = self
            .condition
            .cpus
            .saturated(now_us, || self.sources.driver.cpu_times());
        self.starts.slots.set_saturated(cpus > 0);
        cpus
    }

    /// Returns the functions with sandboxes on this worker.
    fn running_functions(&self) -> HashSet<(AccountId, FunctionName)> {
        let pools = self.all_pools();
        let full = pools.iter().filter(|pool| !pool.is_empty());
        let mut running: HashSet<_> = full.map(|pool| function_of(&pool.key)).collect();
        let kept = self.versions.kept.lock();
        running.extend(kept.values().map(|pool| function_of(&pool.key)));
        running
    }

    /// Creates a sandbox before an invocation waits for it. Uses only free memory, and does nothing
    /// while the worker stops.
    fn prewarm(self: &Arc<Self>, pool: &Arc<VersionPool>) {
        if self.condition.draining.load(Ordering::Acquire) {
            return;
        }
        // Harmless: Without memory, the sandbox starts when an invocation needs it.
        if self.shared.memory.free_mib() >= pool.memory.estimate_mib()
            && let Ok(memory) = pool.memory.admit(AdmissionClass::Asynchronous)
        {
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
        // Wait for the shutdown phase of sandboxes with extensions.
        self.work.kept_alive.close();
        // Harmless: After a timeout, the driver kills the remaining processes.
        let _ = tokio::time::timeout(launch::END_LIMIT, self.work.kept_alive.wait()).await;
        self.sources.driver.shutdown().await;
        self.work.tasks.close();
        if tokio::time::timeout(launch::STOP_LIMIT, self.work.tasks.wait())
            .await
            .is_err()
        {
            warn!("some sandboxes did not end in time");
        }
        let snapshots = Arc::clone(&self.sources.snapshots);
        let clearing = hearth_node::blocking::run(move || snapshots.clear());
        let cleared = tokio::time::timeout(launch::STOP_LIMIT, clearing).await;
        if !matches!(cleared, Ok(Ok(()))) {
            warn!(?cleared, "the decrypted snapshots were not removed");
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
        // A sandbox with a failed init phase is kept for one invocation only, so it is stopped
        // instead of being returned to the pool.
        AcquiredSandbox::InitError(sandbox) => sandbox.stop(),
        AcquiredSandbox::Nothing => {}
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::time::Duration;

    use async_trait::async_trait;
    use bytes::Bytes;
    use futures::{FutureExt as _, StreamExt as _};
    use hearth_core::function::ENVIRONMENT_IS_ENCRYPTED;
    use hearth_core::ids::{GrantSequence, PoolKey};
    use hearth_core::limits::WORKER_LEASE_MS;
    use hearth_core::permits::{Grant, RenewalReply};
    use hearth_node::clock::Clock as _;
    use parking_lot::Mutex;
    use pb::worker_frame::Frame;
    use tracing::Span;

    use super::invocation::Responder;
    use super::sandbox::{ExtensionRegistration, PostedResult};
    use super::*;
    use crate::invoke::outbox::{Outbox, OutboxStream};
    use crate::rules::pool::ProvisionedCounts;
    use crate::runtime_api::fault::FunctionFailure;
    use crate::sandbox::driver::{ExitReport, SandboxControl};
    use crate::telemetry::tests::{subscription, taken};
    use crate::test_support::{self, fake_runtimes};
    use crate::worker::tests::{OffsetClock, lone_worker, lone_worker_at};

    /// Returns a new sandbox in its launch phase. If `pending` is given, the sandbox is assigned to
    /// that invocation.
    pub(super) fn new_sandbox(
        engine: &Engine,
        key: &VersionKey,
        pending: Option<Invocation>,
        is_provisioned: bool,
    ) -> Arc<Sandbox> {
        let runnable = engine.sources.catalog.find(key).unwrap();
        let pool = engine.find_or_create_pool(key, &runnable);
        let (version, config) = (Arc::clone(&pool.log), &pool.version.config);
        let log = engine.logs.sandbox_log(version, key, config, "instance");
        let id = SandboxId(engine.starts.next_id.fetch_add(1, Ordering::Relaxed));
        let memory = pool.memory.admit(AdmissionClass::Synchronous).unwrap();
        let metrics = engine.metrics.clone();
        let purpose = sandbox::SandboxPurpose {
            pending,
            is_provisioned,
            slots: 1,
        };
        let sandbox = Sandbox::new(id, Arc::clone(&pool), log, metrics, memory, purpose);
        pool.add(Arc::clone(&sandbox));
        sandbox
    }

    fn one_start() -> pb::StartSandboxes {
        pb::StartSandboxes {
            count: 1,
            ..pb::StartSandboxes::default()
        }
    }

    /// Returns a sandbox that is being created and was reported as free.
    fn launching(engine: &Engine, key: &VersionKey) -> Arc<Sandbox> {
        let sandbox = new_sandbox(engine, key, None, false);
        sandbox.pool.on_program_started(sandbox.id, 0);
        sandbox
    }

    /// Records that the sandbox's program is running.
    pub(super) fn spawn(engine: &Engine, sandbox: &Sandbox) {
        let slot = launch::start_slot(engine, sandbox).now_or_never().unwrap();
        assert!(sandbox.on_spawned(slot, 60_000_000, 60_000_000));
    }

    fn invocation(
        permit: Option<HeldPermit>,
        key: &VersionKey,
        outbox: &Arc<Outbox>,
        id: u64,
    ) -> Invocation {
        assert!(outbox.expect(id));
        Invocation {
            span: Span::none(),
            request_id: format!("r{id}"),
            received_us: 0,
            version: key.clone(),
            invoked_arn: String::new(),
            trace_id: String::new(),
            client_context: String::new(),
            payload: Bytes::new(),
            log_tail: false,
            class: AdmissionClass::Synchronous,
            permit,
            reply: Responder {
                outbox: Arc::clone(outbox),
                id,
                received: outbox.received(key),
                window: None,
            },
        }
    }

    /// Makes an invocation take a free sandbox.
    fn invoke(engine: &Arc<Engine>, pool: &Arc<VersionPool>, outbox: &Arc<Outbox>, id: u64) {
        invoke_with(None, engine, pool, outbox, id);
    }

    fn invoke_with(
        permit: Option<HeldPermit>,
        engine: &Arc<Engine>,
        pool: &Arc<VersionPool>,
        outbox: &Arc<Outbox>,
        id: u64,
    ) {
        let invocation = invocation(permit, &pool.key, outbox, id);
        let taken = pool.take(false);
        assert!(matches!(taken, AcquiredSandbox::Warm(_)));
        engine.run(pool, taken, invocation);
    }

    #[tokio::test]
    async fn an_invocation_for_a_starting_sandbox_is_served_or_rejected() {
        let (worker, key, _dir) = lone_worker().await;
        let (engine, outbox) = (&worker.engine, Arc::new(Outbox::default()));
        let free_mib = engine.shared.memory.free_mib();

        let sandbox = launching(engine, &key);
        invoke(engine, &sandbox.pool, &outbox, 1);
        sandbox.on_start_failed();
        assert!(!outbox.cancel(1), "it is refused");

        let sandbox = launching(engine, &key);
        invoke(engine, &sandbox.pool, &outbox, 2);
        spawn(engine, &sandbox);
        let fault = FunctionFailure::InvalidEntrypoint("no such program".to_owned());
        sandbox.on_init_error(fault).unwrap();
        assert!(!outbox.cancel(2), "it is sent back to the queue");
        sandbox.on_start_failed();
        let AcquiredSandbox::InitError(failed) = sandbox.pool.take(false) else {
            panic!("whoever comes next runs the init again");
        };
        failed.stop();

        let sandbox = launching(engine, &key);
        invoke(engine, &sandbox.pool, &outbox, 3);
        spawn(engine, &sandbox);
        let mut event = sandbox.on_next().unwrap();
        assert_eq!(event.try_recv().unwrap().request_id, "r3");
        sandbox.stop();
        assert!(!outbox.cancel(3));
        assert!(sandbox.pool.is_empty());
        assert_eq!(engine.shared.memory.free_mib(), free_mib);
    }

    /// A control handle that records the calls for a sandbox.
    #[derive(Debug)]
    struct RecordingControl(Arc<Mutex<Vec<&'static str>>>);

    #[async_trait]
    impl SandboxControl for RecordingControl {
        async fn wait(&self) -> ExitReport {
            std::future::pending().await
        }

        fn kill(&self) {
            self.0.lock().push("ended");
        }

        fn set_cpu(&self, share_millis: u32, quota_millis: u32) -> io::Result<()> {
            let is_raised = share_millis < 1_000 && quota_millis == 1_000;
            let note = if is_raised { "quota raised" } else { "cpu" };
            self.0.lock().push(note);
            Ok(())
        }

        fn memory_peak_bytes(&self) -> Option<u64> {
            self.0.lock().push("reported");
            None
        }

        fn freeze(&self) -> io::Result<()> {
            Ok(())
        }

        fn thaw(&self) -> io::Result<()> {
            Ok(())
        }
    }

    #[tokio::test]
    async fn telemetry_of_a_failed_init_is_complete_before_the_end() {
        let (worker, key, _dir) = lone_worker().await;
        let (engine, outbox) = (&worker.engine, Arc::new(Outbox::default()));
        let pending = invocation(None, &key, &outbox, 1);
        let sandbox = new_sandbox(engine, &key, Some(pending), false);
        let notes = Arc::new(Mutex::new(Vec::new()));
        let control = RecordingControl(Arc::clone(&notes));
        sandbox.launched.control.set(Box::new(control)).unwrap();
        spawn(engine, &sandbox);
        let extension = ExtensionRegistration {
            name: "e",
            events: &[],
            identifier: "id".to_owned(),
        };
        sandbox.register(extension).unwrap();
        sandbox.subscribe("e", subscription(r#"["platform"]"#));
        let fault = FunctionFailure::InvalidEntrypoint("no such program".to_owned());
        sandbox.on_init_error(fault).unwrap();
        let noted = ["reported", "quota raised", "ended"];
        assert_eq!(*notes.lock(), noted);
        let events = taken(sandbox.log.hub().unwrap());
        let kinds: Vec<_> = events.iter().map(|event| &event["type"]).collect();
        assert_eq!(
            kinds[kinds.len() - 3..],
            ["platform.start", "platform.runtimeDone", "platform.report"]
        );
    }

    /// If the free sandbox were reported later, a client that invokes repeatedly would cause
    /// another cold start each time.
    #[tokio::test]
    async fn a_free_sandbox_with_extensions_is_reported_at_once() {
        let (worker, key, _dir) = lone_worker().await;
        let (engine, outbox) = (&worker.engine, Arc::new(Outbox::default()));
        let sandbox = new_sandbox(engine, &key, None, false);
        spawn(engine, &sandbox);
        let extension = ExtensionRegistration {
            name: "e",
            events: &[],
            identifier: "id".to_owned(),
        };
        sandbox.register(extension).unwrap();
        let _waiting = sandbox.on_extension_next("id").unwrap();
        let _first = sandbox.on_next().unwrap();
        invoke(engine, &sandbox.pool, &outbox, 1);
        let response = PostedResult::Response(Bytes::new());
        sandbox.on_posted("r1", response).unwrap();
        assert_eq!(sandbox.pool.free_count(), 0, "the answer says so");
        let mut changes = engine.shared.changes.reader();
        changes.read();
        let _second = sandbox.on_next().unwrap();
        assert_eq!(sandbox.pool.free_count(), 1);
        assert_eq!(changes.urgent_change().now_or_never(), Some(()));
    }

    #[tokio::test]
    async fn a_runtime_that_works_on_after_its_response_gets_no_event() {
        let clock = Arc::new(OffsetClock::default());
        let (worker, key, _dir) = lone_worker_at(clock.clone()).await;
        let (engine, outbox) = (&worker.engine, Arc::new(Outbox::default()));
        let unreserved = PoolKey::unreserved(&key.account);
        let permit = || engine.gates.try_acquire(&unreserved);
        let response = || PostedResult::Response(Bytes::new());
        let sandbox = launching(engine, &key);
        let pool = &sandbox.pool;
        spawn(engine, &sandbox);

        let mut event = sandbox.on_next().unwrap();
        invoke_with(permit().ok(), engine, pool, &outbox, 1);
        assert_eq!(event.try_recv().unwrap().request_id, "r1");
        sandbox.on_posted("r1", response()).unwrap();
        invoke_with(permit().ok(), engine, pool, &outbox, 2);
        clock.advance_ms(100);
        sandbox.on_alarm();
        assert!(!outbox.cancel(2), "it is refused");
        assert_eq!(permit().unwrap_err(), AcquireError::Full, "one is at work");
        assert_eq!(pool.free_count(), 0);
        assert!(!engine.is_idle(), "a worker that drains waits for it");

        let mut event = sandbox.on_next().unwrap();
        assert_eq!(pool.free_count(), 1);
        assert!(engine.is_idle());
        invoke_with(permit().ok(), engine, pool, &outbox, 3);
        assert_eq!(event.try_recv().unwrap().request_id, "r3");
        sandbox.on_posted("r3", response()).unwrap();
        assert_eq!(pool.free_count(), 0, "it is expected to work on again");
        let _event = sandbox.on_next().unwrap();
        assert_eq!(pool.free_count(), 1);
        assert!(permit().is_ok());
    }

    #[tokio::test]
    async fn no_invocation_of_an_exact_pool_begins_after_its_lease() {
        let clock = Arc::new(OffsetClock::default());
        let (worker, key, _dir) = lone_worker_at(clock.clone()).await;
        let (engine, outbox) = (&worker.engine, Arc::new(Outbox::default()));
        let reserved = PoolKey {
            function: Some(key.function.clone()),
            ..PoolKey::unreserved(&key.account)
        };
        let (session, sent_at) = (1, MonotonicMs(clock.monotonic_ms()));
        let renewed = RenewalReply::Renewed { session, sent_at };
        engine.gates.on_reply(&renewed);
        assert!(engine.gates.on_grant(&Grant {
            pool: reserved.clone(),
            n: 1,
            sequence: GrantSequence(2),
            incarnation: worker.incarnation,
            session,
        }));

        let sandbox = launching(engine, &key);
        let permit = engine.gates.try_acquire(&reserved).unwrap();
        invoke_with(Some(permit), engine, &sandbox.pool, &outbox, 1);
        spawn(engine, &sandbox);
        clock.advance_ms(WORKER_LEASE_MS);
        let mut event = sandbox.on_next().unwrap();
        assert!(event.try_recv().is_err(), "the function does not get it");
        assert_eq!(sandbox.pool.free_count(), 1);
        let output = OutboxStream(outbox).next().await.unwrap();
        let Some(Frame::Rejection(rejected)) = output.frame else {
            panic!("it is refused");
        };
        assert_eq!(rejected.reason(), Reason::Fenced);
    }

    /// The controllers first lack the key to decrypt the environment variables, and later get it.
    #[tokio::test]
    async fn a_version_runs_once_its_variables_can_be_opened() {
        let (worker, known, _dir) = lone_worker().await;
        let engine = &worker.engine;
        let (key, mut version) = test_support::version("g", 1);
        version.code = engine
            .sources
            .catalog
            .find(&known)
            .unwrap()
            .version
            .code
            .clone();
        version.config.sealed_environment = Some("x".to_owned());
        let function = |version| test_support::function("g", version);
        engine.sources.catalog.put(&function(version.clone()));
        let mut rejections = engine.starts.rejections.subscribe();
        engine.start(&key, &one_start()).unwrap();
        let rejected = rejections.recv().await.unwrap();
        assert_eq!(rejected.detail, ENVIRONMENT_IS_ENCRYPTED);

        version.config.sealed_environment = None;
        engine.sources.catalog.put(&function(version));
        let mut changes = engine.shared.changes.reader();
        changes.read();
        engine.start(&key, &one_start()).unwrap();
        let pool = engine.find_pool(&key).unwrap();
        let served = async {
            while pool.free_count() == 0 {
                changes.changed().await;
                changes.read();
            }
        };
        let served = tokio::time::timeout(Duration::from_secs(20), served).await;
        served.expect("a sandbox is ready");
    }

    #[tokio::test]
    async fn an_idle_sandbox_ends_when_its_runtime_pack_was_replaced() {
        let clock = Arc::new(OffsetClock::default());
        let (worker, key, dir) = lone_worker_at(clock.clone()).await;
        let engine = &worker.engine;
        let mut changes = engine.shared.changes.reader();
        engine.start(&key, &one_start()).unwrap();
        let pool = engine.find_pool(&key).unwrap();
        changes.read();
        while pool.free_count() == 0 {
            changes.changed().await;
            changes.read();
        }
        clock.advance_ms(2_000);
        engine.sweep();
        assert_eq!(pool.free_count(), 1, "it is not idle for long");

        let packs = dir.path().join("runtimes");
        std::fs::rename(packs.join("fake"), dir.path().join("old")).unwrap();
        fake_runtimes(&packs);
        engine.sources.runtimes.rescan();
        // A worker's first sandbox is retired one second after its runtime pack was replaced.
        clock.advance_ms(2_000);
        let ended = async {
            engine.sweep();
            while !pool.is_empty() {
                changes.changed().await;
                changes.read();
                engine.sweep();
            }
        };
        let ended = tokio::time::timeout(Duration::from_secs(20), ended).await;
        ended.expect("it ends");
    }

    #[tokio::test]
    async fn an_idle_sandbox_yields_only_to_provisioned_concurrency() {
        let clock = Arc::new(OffsetClock::default());
        let (worker, key, _dir) = lone_worker_at(clock.clone()).await;
        let engine = &worker.engine;
        let sandbox = launching(engine, &key);
        let pool = &sandbox.pool;
        spawn(engine, &sandbox);
        let _event = sandbox.on_next().unwrap();
        clock.advance_ms(1_000);
        sandbox.sample_memory();
        let ledger = &engine.shared.memory;
        let rest = ledger.register(&key, ledger.free_mib().try_into().unwrap());
        let _rest = rest.admit(AdmissionClass::Provisioned).unwrap();

        assert!(engine.reserve(pool, AdmissionClass::Synchronous).is_err());
        assert_eq!(pool.free_count(), 1);
        engine.keep(pool, 1);
        assert_eq!(pool.free_count(), 0);
        let (ready, starting) = (0, 1);
        let kept = pool.with_provisioning_state(|kept, _, _| kept);
        assert_eq!(kept, ProvisionedCounts { ready, starting });
    }
}
