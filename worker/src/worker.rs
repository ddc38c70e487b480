//! The worker as a whole: its assembly, its start and its stop. The parts have their own files.

mod tasks;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use hearth_core::function::Function;
use hearth_core::ids::{Incarnation, NodeId};
use hearth_link::{Acceptor, LinkListener};
use hearth_logstore::{StoreError, Writer};
use hearth_node::admin::AdminServer;
use hearth_node::data_dir::{DataDir, DataDirError, DataDirOwner};
use hearth_node::disk::DiskBudget;
use hearth_node::grpc::{self, ClusterIdError, ClusterIdentity};
use hearth_node::health::Health;
use hearth_node::listen::{ListenError, parse_addr};
use hearth_node::metrics::Metrics;
use hearth_node::net::{NetListener, SharedNet};
use hearth_node::shutdown::Shutdown;
use hearth_node::tls::{NodeRole, Tls, TlsError};
use hearth_node::{NodeEnv, blocking};
use hearth_oci_registry::Registry;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tracing::{error, info, warn};

use crate::catalog::{Catalog, WorkerPolicy};
use crate::cloudwatch::MetricsRecorder;
use crate::cloudwatch::serve::MetricService;
use crate::code::fetch::RemotePackageSource;
use crate::code::{CodeError, CodeStore, PackageSource};
use crate::controllers::Controllers;
use crate::endpoint::Endpoint;
use crate::invoke::InvocationService;
use crate::logs::serve::LogService;
use crate::logs::storage::Logs;
use crate::metrics::WorkerMetrics;
use crate::options::{Options, OptionsError};
use crate::pool::changes::ChangeTracker;
use crate::pool::compile::CompileQueue;
use crate::pool::development::Development;
use crate::pool::gates::PermitGates;
use crate::pool::identity::TokenFiles;
use crate::pool::memory::MemoryLedger;
use crate::pool::prepared_pool::PreparedPool;
use crate::pool::{
    BackgroundTasks, ColdStartState, Engine, EngineSettings, SandboxSources, SharedPoolState,
    VersionPools, WorkerStatusFlags,
};
use crate::rules::memory::MemoryPolicy;
use crate::runtimes::RuntimePacks;
use crate::runtimes::automatic::AutomaticInstaller;
use crate::sandbox::driver::Driver;
use crate::session::incarnation;
use crate::snapshots::SnapshotStore;
use crate::vpc::VpcInterfaces;

/// The time that tasks have to exit once no sandbox runs any more.
const STOP_LIMIT: Duration = Duration::from_secs(15);

/// The time allowed for the last responses to be sent.
const LAST_RESPONSES: Duration = Duration::from_millis(100);

/// The reason why a worker did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// An option is invalid.
    #[error("the worker's options are not valid")]
    Options(#[source] OptionsError),
    /// The cluster id is invalid.
    #[error("the cluster id is wrong")]
    ClusterId(#[source] ClusterIdError),
    /// The data directory belongs to another node, is in use, or cannot be written.
    #[error("the worker's data directory cannot be used")]
    DataDir(#[source] DataDirError),
    /// A port cannot be opened.
    #[error("the worker cannot listen")]
    Listen(#[source] ListenError),
    /// TLS between nodes cannot be set up.
    #[error("TLS between nodes cannot be set up")]
    Tls(#[source] TlsError),
    /// The code cache cannot be opened.
    #[error("the worker's code cache cannot be opened")]
    Code(#[source] CodeError),
    /// The log store cannot be opened.
    #[error("the worker's log store cannot be opened")]
    Logs(#[source] StoreError),
    /// The metric store cannot be opened.
    #[error("the worker's metrics database cannot be opened")]
    Metrics(#[source] rusqlite::Error),
    /// The incarnation number could not be written to the data directory.
    #[error("the worker's incarnation cannot be written")]
    Incarnation(#[source] std::io::Error),
    /// The driver cannot create sandboxes here. There is one line for each reason.
    #[error("this host cannot run sandboxes: {0}")]
    Host(String),
}

/// A running worker. Dropping it without [`Worker::shutdown`] leaves its tasks running.
#[derive(Debug)]
pub struct Worker {
    /// The address on which the worker accepts connections from gateways.
    pub addr: SocketAddr,
    /// The address of the metrics and probes.
    pub admin_addr: SocketAddr,
    /// The worker's current incarnation number.
    pub incarnation: Incarnation,
    pub(crate) engine: Arc<Engine>,
    shutdown: Shutdown,
    /// The token that closes the gateways' streams, once the worker has drained.
    streams: CancellationToken,
    /// The token that ends the session with the leader, once no sandbox runs.
    session: CancellationToken,
    drain_timeout: Duration,
    _data_dir: DataDir,
}

/// Starts a worker. It listens when this returns.
///
/// # Errors
/// The reason for the failure. Nothing is left running.
pub async fn start(
    options: Options,
    mut node_env: NodeEnv,
    driver: Arc<dyn Driver>,
) -> Result<Worker, StartError> {
    let tls = open_tls(&options, &node_env)?;
    let plain = node_env.net.clone();
    node_env.net = tls.net(&plain, NodeRole::Controller);
    let identity = ClusterIdentity::known(&options.cluster_id).map_err(StartError::ClusterId)?;
    let controllers = Controllers::new(
        options.controllers.clone(),
        node_env.clone(),
        options.channel.clone(),
        identity,
    );
    let source = RemotePackageSource {
        controllers: controllers.clone(),
        cluster_id: options.cluster_id.clone(),
        node_env: node_env.clone(),
        registry: Registry::new(options.registries.clone()),
    };
    let parts = WorkerDeps {
        driver,
        controllers,
        source: Arc::new(source),
        tls,
        plain,
    };
    start_with(options, node_env, parts).await
}

fn open_tls(options: &Options, node_env: &NodeEnv) -> Result<Tls, StartError> {
    Tls::open(
        &options.tls,
        Some(&options.data_dir),
        &options.cluster_id,
        NodeRole::Worker,
        options.node_id,
        &node_env.clock,
    )
    .map_err(StartError::Tls)
}

/// The dependencies of a worker that tests can replace.
pub(crate) struct WorkerDeps {
    pub(crate) driver: Arc<dyn Driver>,
    pub(crate) controllers: Controllers,
    pub(crate) source: Arc<dyn PackageSource>,
    pub(crate) tls: Tls,
    /// The network for the admin port. The network in `node_env` is for connections between nodes.
    pub(crate) plain: SharedNet,
}

/// Does the same as [`start`], with packages from another source.
pub(crate) async fn start_with(
    options: Options,
    node_env: NodeEnv,
    parts: WorkerDeps,
) -> Result<Worker, StartError> {
    let WorkerDeps {
        driver,
        controllers,
        source,
        tls,
        plain,
    } = parts;
    options.validate().map_err(StartError::Options)?;
    check_host(&*driver)?;
    let data_dir = open_data_dir(&options)?;
    let listener = listen(&node_env.net, &options.listen).await?;
    let admin_listener = listen(&plain, &options.admin_listen).await?;
    let (addr, admin_addr) = (listener.local_addr(), admin_listener.local_addr());
    let incarnation = incarnation::next(data_dir.path(), node_env.clock.unix_ms())
        .map_err(StartError::Incarnation)?;
    let metrics = Metrics::new("worker");
    let (logs, writer) = open_logs(&options, &node_env).await?;
    let endpoint = Endpoint::new(&options, plain, driver.runs_programs());
    let interfaces = VpcInterfaces::new(
        &options,
        Arc::clone(&driver),
        controllers.clone(),
        node_env.clone(),
    );
    let parts = EngineParts {
        source,
        logs,
        endpoint,
        interfaces,
    };
    let engine = engine(&options, &node_env, driver, parts, incarnation, &metrics)?;
    let health = Health::default();
    // Without a condition, the admin port would report "ready" before the session has begun.
    health.set_ready("session", false, "starting");
    let shutdown = Shutdown::new(health.clone());
    tls.register(&metrics);
    shutdown.spawn("tls", tls.watch(shutdown.token()));
    if let Some(writer) = writer {
        // The writer runs until the store is closed.
        shutdown.spawn("logs", writer.run());
    }
    let worker = Worker {
        addr,
        admin_addr,
        incarnation,
        engine,
        shutdown,
        streams: CancellationToken::new(),
        session: CancellationToken::new(),
        drain_timeout: options.drain_timeout.0,
        _data_dir: data_dir,
    };
    DiskBudget::new(&options.data_dir).register(&metrics, &health);
    AdminServer {
        health: health.clone(),
        metrics,
    }
    .spawn(admin_listener, &worker.shutdown);
    worker.serve(listener, &options);
    worker.spawn_maintenance(&options);
    worker.follow(&options, &node_env, controllers, health);
    info!(%addr, %admin_addr, %incarnation, node = options.node_id, "the worker started");
    Ok(worker)
}

/// Checks whether the host can run sandboxes. Returns an error if the driver reports a fatal
/// defect, and logs the other defects as warnings.
fn check_host(driver: &dyn Driver) -> Result<(), StartError> {
    let mut fatal = Vec::new();
    for diagnosis in driver.diagnose() {
        if diagnosis.fatal {
            fatal.push(diagnosis.message);
        } else {
            warn!("{}", diagnosis.message);
        }
    }
    if fatal.is_empty() {
        Ok(())
    } else {
        Err(StartError::Host(fatal.join("; ")))
    }
}

fn open_data_dir(options: &Options) -> Result<DataDir, StartError> {
    let dir = DataDir::open(&options.data_dir).map_err(StartError::DataDir)?;
    let identity = DataDirOwner {
        cluster_id: options.cluster_id.clone(),
        role: "worker".into(),
        node: options.node_id.to_string(),
    };
    dir.claim(&identity).map_err(StartError::DataDir)?;
    Ok(dir)
}

async fn open_logs(
    options: &Options,
    node_env: &NodeEnv,
) -> Result<(Logs, Option<Writer>), StartError> {
    let (logs, dir) = (options.logs.clone(), options.data_dir.clone());
    let (node_id, node_env) = (options.node_id, node_env.clone());
    let (path, metrics) = (dir.clone(), options.metrics.clone());
    let opened = blocking::run(move || {
        let measured = MetricsRecorder::open(&metrics, &dir, Arc::clone(&node_env.clock));
        let measured = Arc::new(measured.map_err(StartError::Metrics)?);
        Logs::open(&logs, &dir, node_id, &node_env, measured).map_err(StartError::Logs)
    });
    let ended = |ended| {
        Err(StartError::Logs(StoreError::Io {
            operation: "look through",
            path,
            source: std::io::Error::other(ended),
        }))
    };
    let (mut logs, writer) = opened.await.unwrap_or_else(ended)?;
    let collector = options.telemetry.otlp_endpoint.as_deref();
    logs.span_exporter = hearth_traces::Exporter::new(collector, &options.region).map(Arc::new);
    Ok((logs, writer))
}

async fn listen(net: &SharedNet, addr: &str) -> Result<Box<dyn NetListener>, StartError> {
    let addr = parse_addr(addr).map_err(StartError::Listen)?;
    net.listen(addr).await.map_err(StartError::Listen)
}

/// Returns the directory for data that must not be written to a disk. It is next to the native
/// driver's state directory.
fn in_memory_dir(options: &Options) -> PathBuf {
    let name = format!("{}-{}", options.cluster_id, options.node_id);
    Path::new("/run/hearth").join(name)
}

/// The components that the engine takes ownership of.
struct EngineParts {
    source: Arc<dyn PackageSource>,
    logs: Logs,
    endpoint: Arc<Endpoint>,
    interfaces: VpcInterfaces,
}

fn engine(
    options: &Options,
    node_env: &NodeEnv,
    driver: Arc<dyn Driver>,
    parts: EngineParts,
    incarnation: Incarnation,
    metrics: &Metrics,
) -> Result<Arc<Engine>, StartError> {
    let EngineParts {
        source,
        logs,
        endpoint,
        interfaces,
    } = parts;
    let metrics = WorkerMetrics::new(metrics);
    let installer = AutomaticInstaller::new(options, node_env.clone(), Arc::clone(&source));
    let code = CodeStore::open(
        options.data_dir.join("code"),
        options.code_cache.0,
        source,
        metrics.clone(),
    )
    .map_err(StartError::Code)?;
    let changes = Arc::new(ChangeTracker::default());
    let cpus = std::thread::available_parallelism().map_or(1, usize::from);
    let policy = memory_policy(options, &*driver);
    let gates = PermitGates::new(
        NodeId(options.node_id),
        incarnation,
        options.lease.as_millis(),
        Arc::clone(&node_env.clock),
        Arc::clone(&changes),
    );
    let clock = || Arc::clone(&node_env.clock);
    Ok(Arc::new(Engine {
        settings: EngineSettings {
            labels: options.all_labels(),
            incarnation: incarnation.0,
            region: options.region.clone(),
            idle_timeout_ms: options.idle_timeout.as_millis(),
            init_timeout_us: options.init_timeout.as_millis() * 1_000,
            freeze_after_us: options.freeze_after.as_millis() * 1_000,
        },
        node_env: node_env.clone(),
        sources: SandboxSources {
            driver,
            code,
            runtimes: Arc::new(RuntimePacks::new(options.runtimes_dir.clone(), clock())),
            installer,
            development: Development::new(options.node_id),
            catalog: Catalog::new(clock(), WorkerPolicy::new(options)),
            snapshots: SnapshotStore::new(options, policy.total_mib, node_env.clone()),
            tokens: TokenFiles::new(in_memory_dir(options).join("identity")),
            compiling: CompileQueue::default(),
            start_caches: Default::default(),
            endpoint,
            interfaces,
        },
        gates,
        shared: SharedPoolState {
            clock: clock(),
            changes,
            memory: MemoryLedger::new(policy),
            freezer: Arc::default(),
            retained_tmps: Arc::default(),
            file_systems: crate::file_systems::FileSystems::new(&options.access_points).into(),
        },
        starts: ColdStartState::new(start_slots(options, cpus)),
        prepared_pool: PreparedPool::new(&options.pools, policy.total_mib),
        metrics,
        logs,
        condition: WorkerStatusFlags::new(cpus),
        work: BackgroundTasks::default(),
        versions: VersionPools::default(),
    }))
}

/// Returns the worker's limits, and has the kernel enforce the one on memory.
fn memory_policy(options: &Options, driver: &dyn Driver) -> MemoryPolicy {
    let mut policy = MemoryPolicy {
        total_mib: options.offered_mib(),
        overcommit_percent: options.overcommit_percent(),
        sandboxes_max: driver.sandboxes_max(),
    };
    if options.memory_mib > Some(policy.total_mib) {
        warn!(
            offered_mib = policy.total_mib,
            "the option memory_mib is reduced to fit into the memory limit of the unit or pod"
        );
    }
    if let Err(error) = driver.limit_memory(policy.kernel_limit_mib()) {
        warn!(%error, "memory is not overcommitted, because the sum of all sandboxes cannot be limited");
        policy.overcommit_percent = 100;
    }
    policy
}

/// Returns the number of sandboxes that may start at a time.
fn start_slots(options: &Options, cpus: usize) -> usize {
    match options.max_cold_starts {
        Some(slots) => slots as usize,
        None => cpus * 2,
    }
}

impl Worker {
    fn serve(&self, listener: Box<dyn NetListener>, options: &Options) {
        let identity = ClusterIdentity::known(&options.cluster_id)
            .expect("the options were checked with the same rule");
        let (engine, token) = (Arc::clone(&self.engine), self.streams.clone());
        let invocations = InvocationService::new(engine, &options.server, token);
        let acceptor = Acceptor {
            cluster_id: options.cluster_id.clone(),
            offers_local: options.local_links,
            random: Arc::clone(&self.engine.node_env.random),
        };
        let on_link = move |link, peer| invocations.serve_link(link, peer);
        let listener = Box::new(LinkListener::new(listener, acceptor, on_link));
        let (engine, token) = (Arc::clone(&self.engine), self.streams.clone());
        let logs = LogService::server(engine, &options.server, token);
        let metrics = MetricService::server(Arc::clone(&self.engine), &options.server);
        let routes = Routes::new(logs).add_service(metrics);
        let server = grpc::Server::new(routes, &options.server, &identity);
        let serving = server.serve(listener, self.streams.clone());
        self.shutdown.spawn("invocations", serving);
    }

    /// Adds a function as the controllers' catalog would. This is for tests and the simulation.
    pub fn inject_function(&self, function: &Function) {
        self.engine.sources.catalog.put(function);
    }

    /// Waits until this worker cannot continue, and returns the reason. The caller must then shut
    /// it down and start it again.
    pub async fn failed(&self) -> String {
        self.shutdown.failed().await
    }

    /// Accepts no more invocations, gives the running ones the drain timeout to complete, and then
    /// stops everything.
    pub async fn shutdown(self) {
        self.engine
            .condition
            .draining
            .store(true, Ordering::Release);
        self.engine.shared.changes.next();
        if tokio::time::timeout(self.drain_timeout, self.drained())
            .await
            .is_err()
        {
            warn!("drain_timeout has passed; the invocations that still run are stopped");
        }
        // The streams are still open, so the responses of invocations that complete now are still
        // sent.
        let engine = Arc::clone(&self.engine);
        let stopping = tokio::spawn(async move { engine.stop().await });
        tokio::time::sleep(LAST_RESPONSES).await;
        self.streams.cancel();
        self.shutdown.start();
        if let Err(error) = stopping.await {
            error!(%error, "a part of the worker could not be stopped");
        }
        // No sandbox runs any more, so the leader gets the permits back.
        self.session.cancel();
        // No function prints any more, so close the log store, which writes the remaining events to
        // disk.
        self.engine.logs.close();
        if let Err(error) = self.shutdown.wait_with_deadline(STOP_LIMIT).await {
            warn!(%error, "the worker stopped late");
        }
    }

    async fn drained(&self) {
        let mut changes = self.engine.shared.changes.reader();
        changes.read();
        while !self.engine.is_idle() {
            // This cannot miss the last invocation, because every completed invocation releases a
            // permit, which counts as a change.
            changes.changed().await;
            changes.read();
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
