//! The prepared pool: sandboxes that are created before any invocation needs them. They are
//! complete except for the code. Each is empty or has a pre-started runtime process (a stem cell).
//! `crate::rules::prepared_pool` decides how many of each kind there are. The driver creates them
//! ([`PreparedSandbox`]).

use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use hearth_core::Backoff;
use hearth_core::function::FunctionConfig;
use hearth_core::ids::MonotonicMs;
use hearth_core::limits::SANDBOX_PIDS;
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use super::Engine;
use super::package::wrapper;
use crate::endpoint::TrustStores;
use crate::metrics::StartKind;
use crate::options::PoolsOptions;
use crate::rules::prepared_pool::{
    Demand, KindState, PreparedLimits, may_become, plan, plan_shrink,
};
use crate::runtimes::environment::pack_environment;
use crate::runtimes::start_cache::SdkStem;
use crate::runtimes::{Manifest, Pack};
use crate::sandbox::choice::NATIVE;
use crate::sandbox::driver::{DriverError, PreparedSandbox, SandboxSpec, StartedSandbox};
use crate::sandbox::private::{PrivateInterface, SandboxNetwork};

/// The memory of an empty sandbox, rounded up.
const EMPTY_MIB: u64 = 1;

/// The size of `/tmp`, which is AWS's default. Functions with another size cannot use a prepared
/// sandbox.
const TMP_MIB: u32 = 512;

/// The memory limit of a stem cell (a pre-started runtime process), until a function takes it and
/// sets its own limit. An empty sandbox has [`FIRST_MEMORY_MIB`].
const STEM_LIMIT_MIB: u32 = 512;

/// The function memory size that is assumed until the first function has started. It is AWS's
/// default. The size matters for runtimes whose start arguments include it. Most functions have
/// this size, so their prepared sandbox needs no new memory limit.
const FIRST_MEMORY_MIB: u32 = 128;

/// The time between two checks of the prepared pool while nothing changes.
const EVERY: Duration = Duration::from_secs(1);

/// The pause between two attempts to refill the prepared pool while other sandboxes are starting.
/// Those starts have priority over refilling.
const BUSY_PAUSE: Duration = Duration::from_millis(20);

/// The backoff after a failure.
const BACKOFF: Backoff = Backoff::from_millis(1_000, 64_000);

/// The maximum number of kinds of prepared sandboxes that are tracked. A new kind replaces the
/// least requested one.
const KINDS_MAX: usize = 64;

/// Identifies a kind of prepared sandbox by its runtime and its pre-started program. An empty
/// sandbox has no program.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct PreparedKindId {
    runtime: String,
    argv: Vec<String>,
    /// Identifies the private network interface that the sandboxes are linked to, by its address in
    /// memory. The address stays unique, because the group of prepared sandboxes holds a weak
    /// reference to the interface.
    interface: Option<usize>,
}

impl PreparedKindId {
    fn is_sdk_stem(&self, pack: &Pack) -> bool {
        sdk_stem(pack, 0).is_some_and(|(sdk, _)| self.argv.ends_with(&sdk.args))
    }
}

/// An interface in a private network, if it still exists.
type WeakInterface = Weak<dyn PrivateInterface>;

/// The runtime and runtime pack from which a function's sandbox is created. They determine which
/// prepared sandboxes it can use.
#[derive(Debug, Clone)]
pub(crate) struct SandboxBase {
    pub(crate) runtime: String,
    pub(crate) pack: Arc<Pack>,
    pub(crate) trust: Arc<TrustStores>,
}

#[derive(Debug)]
struct PreparedGroup {
    pack: Arc<Pack>,
    interface: Option<WeakInterface>,
    memory_mib: u64,
    demand: Demand,
    is_always_retained: bool,
    is_used: bool,
    ready: VecDeque<Box<dyn PreparedSandbox>>,
    /// The number of sandboxes that are being created.
    creating: u32,
    failures: u32,
    not_before: MonotonicMs,
}

/// The prepared pool of a worker.
#[derive(Debug)]
pub(crate) struct PreparedPool {
    /// The maximum number of sandboxes of one kind.
    each: u32,
    /// The memory that all sandboxes together may take.
    limit_mib: u64,
    groups: Mutex<BTreeMap<PreparedKindId, PreparedGroup>>,
    /// The memory of all ready sandboxes.
    used_mib: AtomicU64,
    serial: AtomicU64,
    /// The signal that a sandbox was taken, or that there are sources to compile.
    taken: Notify,
}

impl PreparedPool {
    pub(crate) fn new(options: &PoolsOptions, offered_mib: u64) -> Self {
        Self {
            each: options.each,
            limit_mib: options.memory_mib(offered_mib),
            groups: Mutex::default(),
            used_mib: AtomicU64::new(0),
            serial: AtomicU64::new(0),
            taken: Notify::new(),
        }
    }

    /// Updates the used memory, under the lock.
    fn update_used_memory(&self, groups: &BTreeMap<PreparedKindId, PreparedGroup>) {
        let used = groups.values().map(PreparedGroup::used_mib).sum();
        self.used_mib.store(used, Ordering::Relaxed);
    }

    /// Takes a sandbox of a kind, and records the demand for it.
    fn take(
        &self,
        base: &SandboxBase,
        argv: &[String],
        memory_mib: u64,
        interface: Option<&WeakInterface>,
        now: MonotonicMs,
    ) -> Option<Box<dyn PreparedSandbox>> {
        let id = PreparedKindId {
            runtime: base.runtime.clone(),
            argv: argv.to_vec(),
            interface: interface.map(|interface| interface.as_ptr().addr()),
        };
        let mut groups = self.groups.lock();
        if !groups.contains_key(&id) && groups.len() >= KINDS_MAX {
            let least = groups
                .iter()
                .min_by_key(|(_, group)| group.demand.recent(now));
            let least = least.map(|(id, _)| id.clone())?;
            groups.remove(&least);
        }
        let group = groups.entry(id).or_insert_with(|| PreparedGroup {
            interface: interface.cloned(),
            ..PreparedGroup::new(Arc::clone(&base.pack), memory_mib)
        });
        group.demand.on_start(now);
        group.is_used = true;
        group.retain_pack(&base.pack);
        let taken = group.take();
        self.update_used_memory(&groups);
        drop(groups);
        self.wake();
        taken
    }

    /// Keeps an SDK stem cell for a function that imports the SDK, also without recent starts. A
    /// worker without such functions has none.
    pub(super) fn keep_sdk_stem(&self, pack: &Arc<Pack>, config: &FunctionConfig) {
        let Some((sdk, argv)) = sdk_stem(pack, config.memory_mib) else {
            return;
        };
        let id = PreparedKindId {
            runtime: config.effective_runtime().unwrap_or_default().to_owned(),
            argv,
            interface: None,
        };
        let mut groups = self.groups.lock();
        if groups.len() < KINDS_MAX || groups.contains_key(&id) {
            let new = || PreparedGroup::new(Arc::clone(pack), sdk.memory_mib);
            let group = groups.entry(id).or_insert_with(new);
            (group.is_always_retained, group.is_used) = (true, true);
            self.wake();
        }
    }

    /// Signals that there may be work to do.
    pub(crate) fn wake(&self) {
        self.taken.notify_one();
    }

    /// Terminates the prepared sandboxes that do not fit into `free_mib`, the memory that no other
    /// sandbox has reserved.
    pub(super) fn shrink_to(&self, free_mib: u64, now: MonotonicMs) {
        let excess = self
            .used_mib
            .load(Ordering::Relaxed)
            .saturating_sub(free_mib);
        if excess == 0 {
            return;
        }
        let mut groups = self.groups.lock();
        let kinds = kinds(&groups, now);
        let ended = plan_shrink(&kinds, excess)
            .unwrap_or_else(|| kinds.keys().flat_map(|id| vec![id.clone(); 64]).collect());
        let ended: Vec<_> = ended
            .iter()
            .filter_map(|id| groups.get_mut(id)?.ready.pop_front())
            .collect();
        self.update_used_memory(&groups);
        drop(groups);
        drop(ended);
    }

    /// Terminates the least wanted prepared sandbox. Returns whether there was one.
    pub(super) fn remove_one(&self, now: MonotonicMs) -> bool {
        let used_mib = self.used_mib.load(Ordering::Relaxed);
        self.shrink_to(used_mib.saturating_sub(1), now);
        used_mib > 0
    }

    /// Terminates all prepared sandboxes.
    pub(super) fn clear(&self) {
        let all = std::mem::take(&mut *self.groups.lock());
        self.used_mib.store(0, Ordering::Relaxed);
        drop(all);
    }
}

impl PreparedGroup {
    fn new(pack: Arc<Pack>, memory_mib: u64) -> Self {
        Self {
            pack,
            interface: None,
            memory_mib,
            demand: Demand::default(),
            is_always_retained: false,
            is_used: false,
            ready: VecDeque::new(),
            creating: 0,
            failures: 0,
            not_before: MonotonicMs(0),
        }
    }

    /// Whether the private network interface that these sandboxes are linked to no longer exists.
    fn is_interface_gone(&self) -> bool {
        let interface = self.interface.as_ref();
        interface.is_some_and(|interface| interface.strong_count() == 0)
    }

    fn used_mib(&self) -> u64 {
        self.memory_mib * u64::try_from(self.ready.len()).unwrap_or(u64::MAX)
    }

    /// Drops the prepared sandboxes if they were created from an older runtime pack than `pack`,
    /// because no start would use them.
    fn retain_pack(&mut self, pack: &Arc<Pack>) {
        if !Arc::ptr_eq(&self.pack, pack) {
            self.pack = Arc::clone(pack);
            self.ready.clear();
        }
    }

    fn take(&mut self) -> Option<Box<dyn PreparedSandbox>> {
        while let Some(prepared) = self.ready.pop_front() {
            if prepared.is_alive() {
                return Some(prepared);
            }
        }
        None
    }
}

fn kinds(
    groups: &BTreeMap<PreparedKindId, PreparedGroup>,
    now: MonotonicMs,
) -> BTreeMap<PreparedKindId, KindState> {
    let kind = |group: &PreparedGroup| KindState {
        recent: group.demand.recent(now),
        is_always_retained: group.is_always_retained,
        is_used: group.is_used,
        memory_mib: group.memory_mib,
        held: u32::try_from(group.ready.len()).unwrap_or(u32::MAX),
    };
    let kinds = groups.iter().map(|(id, group)| (id.clone(), kind(group)));
    kinds.collect()
}

/// Returns a pack's SDK stem cell, and its command line for functions with this memory.
fn sdk_stem(pack: &Pack, memory_mib: u32) -> Option<(&SdkStem, Vec<String>)> {
    let sdk = pack.start_cache.as_ref()?.stem.as_ref()?;
    let mut argv = pack.manifest.stem.as_ref()?.argv(memory_mib);
    argv.extend_from_slice(&sdk.args);
    Some((sdk, argv))
}

/// Returns the environment with which a stem cell starts.
fn stem_environment(manifest: &Manifest, trust: &TrustStores) -> Vec<(String, String)> {
    let mut env = pack_environment(manifest);
    trust.add_variables(&mut env);
    env
}

/// Whether a prepared sandbox can serve this specification.
fn can_use_prepared(spec: &SandboxSpec) -> bool {
    spec.tmp_mib == TMP_MIB
        && spec.storage == crate::sandbox::storage::SandboxStorage::default()
        && spec.network != SandboxNetwork::Isolated
        && spec.extensions.programs.is_empty()
        && spec.driver.as_deref().is_none_or(|driver| driver == NATIVE)
}

impl Engine {
    /// Starts a sandbox. Uses the prepared one if there is one, and otherwise creates it now.
    pub(super) async fn start_sandbox(
        &self,
        spec: SandboxSpec,
        prepared: Option<(StartKind, Box<dyn PreparedSandbox>)>,
    ) -> Result<StartedSandbox, DriverError> {
        if let Some((kind, prepared)) = prepared {
            match prepared.start(spec.clone()).await {
                Ok(started) => {
                    self.metrics.started_from(kind);
                    return Ok(started);
                }
                Err(error @ (DriverError::Exec { .. } | DriverError::InvalidSpec(_))) => {
                    return Err(error);
                }
                Err(error) => debug!(%error, "a prepared sandbox could not be used"),
            }
        }
        self.metrics.started_from(StartKind::Nothing);
        self.sources.driver.start(spec).await
    }

    /// Returns the best available sandbox: an SDK stem cell, a plain one, or an empty sandbox.
    pub(super) fn prepared_for(
        &self,
        spec: &SandboxSpec,
        base: Option<&SandboxBase>,
        has_start_cache: bool,
    ) -> Option<(StartKind, Box<dyn PreparedSandbox>)> {
        let base = base.filter(|_| self.sources.driver.can_prepare() && can_use_prepared(spec))?;
        let now = MonotonicMs(self.node_env.clock.monotonic_ms());
        let interface = match &spec.network {
            SandboxNetwork::Private(interface, _) => Some(Arc::downgrade(interface)),
            SandboxNetwork::Default | SandboxNetwork::Isolated => None,
        };
        // Prefer a sandbox that is already linked to the function's private network interface,
        // because it starts 2 ms sooner.
        let take = |argv: &[String], memory_mib: u64| {
            let take = |interface| {
                self.prepared_pool
                    .take(base, argv, memory_mib, interface, now)
            };
            let linked = interface.as_ref().and_then(|own| take(Some(own)));
            linked.or_else(|| take(None))
        };
        let manifest = &base.pack.manifest;
        // A function with an exec wrapper cannot use a stem cell, because the wrapper must start
        // the runtime itself and the stem cell has already started it.
        let is_wrapped = wrapper(&base.runtime, &spec.env).is_some();
        let taken = manifest
            .stem
            .as_ref()
            .filter(|_| !is_wrapped)
            .and_then(|stem| {
                let env = stem_environment(manifest, &base.trust);
                let fits = |late: &[String]| may_become(&stem.early, late, &env, &spec.env);
                let sdk = sdk_stem(&base.pack, spec.memory_mib)
                    .filter(|(sdk, _)| has_start_cache && fits(&sdk.late));
                sdk.and_then(|(sdk, argv)| take(&argv, sdk.memory_mib))
                    .or_else(|| {
                        fits(&[]).then(|| take(&stem.argv(spec.memory_mib), stem.memory_mib))?
                    })
            });
        let taken = taken.map(|taken| (StartKind::Stem, taken));
        taken.or_else(|| Some((StartKind::Empty, take(&[], EMPTY_MIB)?)))
    }

    /// Refills the prepared pool, and compiles queued function sources to byte code, for as long as
    /// the worker lives.
    pub(crate) async fn fill_prepared_pool(self: Arc<Self>, token: CancellationToken) {
        if !self.sources.driver.can_prepare() {
            return;
        }
        // SDK stem cells take long to start. They wait for each other, and no other kind waits for them.
        let (mut sdk_stems, turn) = (JoinSet::new(), Arc::new(Semaphore::new(1)));
        loop {
            let pause = if self.is_starting() {
                BUSY_PAUSE
            } else {
                match self.next_to_create() {
                    _ if self.is_draining() => EVERY,
                    Some((id, pack, interface)) if id.is_sdk_stem(&pack) => {
                        let (engine, turn) = (Arc::clone(&self), Arc::clone(&turn));
                        sdk_stems.spawn(async move {
                            let _turn = turn.acquire().await;
                            engine.create_one(id, pack, interface).await;
                        });
                        Duration::ZERO
                    }
                    Some((id, pack, interface)) => {
                        self.create_one(id, pack, interface).await;
                        Duration::ZERO
                    }
                    None if self.compile_one().await => Duration::ZERO,
                    None => EVERY,
                }
            };
            tokio::select! {
                () = token.cancelled() => break,
                () = tokio::time::sleep(pause) => {}
                () = self.prepared_pool.taken.notified() => {}
                Some(_) = sdk_stems.join_next() => {}
            }
        }
        sdk_stems.shutdown().await;
        self.prepared_pool.clear();
    }

    /// Whether any sandbox is being created or is in its init phase.
    fn is_starting(&self) -> bool {
        self.starts.slots.running() > 0
    }

    /// Returns the kind of prepared sandbox to create next. Also terminates the prepared sandboxes
    /// that are no longer wanted.
    fn next_to_create(&self) -> Option<(PreparedKindId, Arc<Pack>, Option<WeakInterface>)> {
        let now = MonotonicMs(self.node_env.clock.monotonic_ms());
        let packs = self.sources.runtimes.readable();
        let free_mib = self.shared.memory.free_mib();
        let prepared_pool = &self.prepared_pool;
        let mut groups = prepared_pool.groups.lock();
        groups.retain(|id, group| packs.contains_key(&id.runtime) && !group.is_interface_gone());
        for (name, pack) in &packs {
            always_keep(&mut groups, name, pack);
        }
        for (id, group) in groups.iter_mut() {
            group.retain_pack(&packs[&id.runtime]);
            group.ready.retain(|prepared| prepared.is_alive());
        }
        let mut kinds = kinds(&groups, now);
        for (id, kind) in &mut kinds {
            kind.held += groups[id].creating;
        }
        // A kind that backs off after a failure keeps its sandboxes, and delays no other kind.
        kinds.retain(|id, _| groups[id].not_before <= now);
        let paused = groups.values().filter(|group| now < group.not_before);
        let paused_mib = paused.map(PreparedGroup::used_mib).sum();
        let slots = self.shared.memory.policy.sandboxes_max;
        let bounds = PreparedLimits {
            each: prepared_pool.each,
            memory_mib: prepared_pool
                .limit_mib
                .min(free_mib)
                .saturating_sub(paused_mib),
            free_slots: slots.saturating_sub(self.sandbox_count()),
        };
        let plan = plan(&kinds, bounds);
        let ended: Vec<_> = plan
            .end
            .iter()
            .filter_map(|id| groups.get_mut(id)?.ready.pop_back())
            .collect();
        prepared_pool.update_used_memory(&groups);
        let create = plan.create.filter(|_| !self.is_draining()).and_then(|id| {
            let group = groups.get_mut(&id)?;
            group.creating += 1;
            Some((id, Arc::clone(&group.pack), group.interface.clone()))
        });
        drop(groups);
        drop(ended);
        create
    }

    async fn create_one(
        &self,
        id: PreparedKindId,
        pack: Arc<Pack>,
        interface: Option<WeakInterface>,
    ) {
        let serial = self.prepared_pool.serial.fetch_add(1, Ordering::Relaxed);
        let memory_mib = if id.argv.is_empty() {
            FIRST_MEMORY_MIB
        } else {
            STEM_LIMIT_MIB
        };
        let mut spec = SandboxSpec {
            id: format!("{}-prepared_pool-{serial}", self.settings.incarnation),
            root: pack.root.clone(),
            mounts: Vec::new(),
            argv: id.argv.clone(),
            env: Vec::new(),
            cwd: PathBuf::from("/"),
            memory_mib,
            pids_max: SANDBOX_PIDS,
            tmp_mib: TMP_MIB,
            storage: Default::default(),
            hostname: crate::sandbox::hosts::HOST_NAME.into(),
            network: SandboxNetwork::Default,
            root_overrides: Vec::new(),
            endpoint_address: None,
            driver: None,
            extensions: Default::default(),
        };
        let making = async {
            let trust = self.sources.endpoint.pack_trust_stores(&pack).await;
            let trust = trust.map_err(|source| DriverError::Setup {
                step: "write the trust stores".to_owned(),
                source,
            })?;
            spec.root_overrides.clone_from(&trust.mounts);
            if !spec.argv.is_empty() {
                spec.env = stem_environment(&pack.manifest, &trust);
            }
            let mut prepared = self.sources.driver.prepare(spec).await?;
            // If the private network interface no longer exists, no start will request this kind of
            // sandbox again.
            if let Some(interface) = interface.as_ref().and_then(Weak::upgrade) {
                prepared.link(&*interface).await?;
            }
            Ok::<_, DriverError>(prepared)
        };
        let created = making.await;
        let now = MonotonicMs(self.node_env.clock.monotonic_ms());
        let mut groups = self.prepared_pool.groups.lock();
        let Some(group) = groups.get_mut(&id) else {
            return;
        };
        group.creating = group.creating.saturating_sub(1);
        match created {
            Ok(prepared) if Arc::ptr_eq(&group.pack, &pack) => {
                group.failures = 0;
                group.ready.push_back(prepared);
            }
            Ok(_) => {}
            Err(error) => {
                if group.failures == 0 {
                    warn!(runtime = id.runtime, %error, "a sandbox could not be prepared");
                }
                group.not_before = now.plus(BACKOFF.delay_ms(group.failures));
                group.failures = group.failures.saturating_add(1);
            }
        }
        self.prepared_pool.update_used_memory(&groups);
    }
}

/// Adds the kinds that each runtime always has: an empty sandbox, and a stem cell if the runtime
/// supports one.
fn always_keep(groups: &mut BTreeMap<PreparedKindId, PreparedGroup>, name: &str, pack: &Arc<Pack>) {
    let stem = pack.manifest.stem.as_ref();
    let stem = stem.map(|stem| (stem.argv(FIRST_MEMORY_MIB), stem.memory_mib));
    for (argv, memory_mib) in stem.into_iter().chain([(Vec::new(), EMPTY_MIB)]) {
        let id = PreparedKindId {
            runtime: name.to_owned(),
            argv,
            interface: None,
        };
        let group = groups
            .entry(id)
            .or_insert_with(|| PreparedGroup::new(Arc::clone(pack), memory_mib));
        group.is_always_retained = true;
    }
}
