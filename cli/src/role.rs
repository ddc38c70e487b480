//! Runs one role in this process. It starts from its TOML file and exits on SIGTERM, on Ctrl-C, or
//! when its supervisor exits.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _, UdpSocket};
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use hearth_core::isolation::GVISOR;
use hearth_node::config::{self, DocumentedOptions};
use hearth_node::data_dir::check_format;
use hearth_node::telemetry::{self, TelemetryGuard, TelemetryOptions};
use hearth_node::tls::NodeRole;
use hearth_node::{NodeEnv, blocking};
use hearth_worker::sandbox::choice::DriverSet;
use hearth_worker::sandbox::native::{NativeConfig, NativeDriver, SpawnerCommand};
use hearth_worker::sandbox::oci::{OciConfig, OciDriver};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use tokio::io::AsyncReadExt as _;
use tokio::net::unix::pipe;
use tokio::signal::unix::{SignalKind, signal};
use tracing::{error, info, warn};

use crate::cli::RoleArgs;
use crate::machine::ClusterSettings;
use crate::machine::database::copies::CopiesMonitor;
use crate::store_id::StoreBinding;
use crate::trust::{self, CertificateRenewer, LocalNodeInfo};
use crate::{cluster_key, credentials, master_key};

/// The offset between the sandbox uid ranges of two workers on one machine.
const UID_STRIDE: u32 = 134_217_728;
/// The maximum number of sandboxes per worker. With this number the uid ranges of 30 workers fit
/// below 2^32.
const SANDBOXES_MAX: u32 = 2_048;
/// The timeout for a gateway to discover its own IP address. The discovery can be slow because it
/// resolves the controllers' host names.
const OWN_ADDRESS_LIMIT: Duration = Duration::from_secs(2);

pub(crate) async fn controller(args: RoleArgs) -> anyhow::Result<()> {
    let Some(mut options) = load::<hearth_controller::Options>(&args)? else {
        return Ok(());
    };
    check_format(&options.data_dir)?;
    if options.backup.storage_address.is_empty() {
        let cluster = ClusterSettings::load_from(&options.machine_dir)?;
        options.backup.storage_address = cluster.and_then(|one| one.storage).unwrap_or_default();
    }
    let copies = CopiesMonitor::new(&options)?;
    let telemetry = begin("controller", options.node_id, &mut options.telemetry)?;
    let mut stop = pin!(stop_requested(args.tied));
    let starting = Box::pin(async {
        options.master_key = Some(master_key::from_env(&options.region).await?);
        let keeper = controller_cert_renewer(&options, &NodeEnv::system()).await?;
        cluster_key::catch_up(&options).await?;
        let controller = hearth_controller::start(options, NodeEnv::system()).await?;
        anyhow::Ok((keeper, controller))
    });
    let Some((keeper, controller)) = unless_stopped(stop.as_mut(), starting).await? else {
        return Ok(());
    };
    info!(addr = %controller.addr, "the controller started");
    let outcome = tokio::select! {
        // Check for a fatal error first, because it also triggers the failure branch below, whose
        // graceful shutdown is impossible after a fatal error.
        biased;
        reason = controller.fatal() => {
            telemetry.shutdown().await;
            bail!("the controller cannot continue: {reason}");
        }
        outcome = wait_for_stop_or_failure(stop, keeper, controller.failed()) => outcome,
        never = Box::pin(copies.run(&controller)) => match never {},
    };
    // If all controllers stop together, leadership is not transferred, because the new leader would
    // stop too.
    let ended = match outcome {
        Ok(StopScope::WithAll) => controller.shutdown_with_all().await,
        _ => controller.shutdown().await,
    };
    if let Err(error) = ended {
        warn!("the controller did not shut down cleanly: {error}");
    }
    telemetry.shutdown().await;
    outcome.map(drop)
}

pub(crate) async fn worker(args: RoleArgs) -> anyhow::Result<()> {
    let Some(mut options) = load::<hearth_worker::Options>(&args)? else {
        return Ok(());
    };
    check_format(&options.data_dir)?;
    if let Some(dir) = options.tls.own_dir(Some(&options.data_dir)) {
        trust::add_remembered_controllers(&mut options.controllers, &dir);
    }
    let telemetry = begin("worker", options.node_id, &mut options.telemetry)?;
    let mut stop = pin!(stop_requested(args.tied));
    let starting = Box::pin(async {
        let keeper = worker_cert_renewer(&options, &NodeEnv::system()).await?;
        let worker = start_worker(options, &NodeEnv::system()).await?;
        anyhow::Ok((keeper, worker))
    });
    let Some((keeper, worker)) = unless_stopped(stop.as_mut(), starting).await? else {
        return Ok(());
    };
    info!(addr = %worker.addr, "the worker started");
    let outcome = wait_for_stop_or_failure(stop, keeper, worker.failed()).await;
    worker.shutdown().await;
    telemetry.shutdown().await;
    outcome.map(drop)
}

pub(crate) async fn gateway(args: RoleArgs) -> anyhow::Result<()> {
    let Some(mut options) = load::<hearth_gateway::Options>(&args)? else {
        return Ok(());
    };
    if let Some(root) = credentials::from_env()? {
        options.access_key_id = root.access_key_id;
        options.secret_access_key = hearth_gateway::Secret(root.secret_access_key);
    }
    if let Some(dir) = options.tls.own_dir(None) {
        trust::add_remembered_controllers(&mut options.controllers, &dir);
    }
    let telemetry = begin("gateway", options.node_id, &mut options.telemetry)?;
    let mut stop = pin!(stop_requested(args.tied));
    let starting = Box::pin(async {
        let keeper = gateway_cert_renewer(&options, &NodeEnv::system()).await?;
        options.cluster_key = Some(cluster_key::for_gateway(&options, args.tied).await?);
        let gateway = start_gateway(options, NodeEnv::system()).await?;
        anyhow::Ok((keeper, gateway))
    });
    let Some((keeper, gateway)) = unless_stopped(stop.as_mut(), starting).await? else {
        return Ok(());
    };
    info!(addr = %gateway.addr, "the gateway started");
    let outcome = wait_for_stop_or_failure(stop, keeper, gateway.failed()).await;
    gateway.shutdown().await;
    telemetry.shutdown().await;
    outcome.map(drop)
}

pub(crate) async fn storage(args: RoleArgs) -> anyhow::Result<()> {
    let Some(mut options) = load::<hearth_storage::node::NodeOptions>(&args)? else {
        return Ok(());
    };
    check_format(&options.data_dir)?;
    options.validate().map_err(anyhow::Error::msg)?;
    if let Some(dir) = options.tls.own_dir(Some(&options.data_dir)) {
        trust::add_remembered_controllers(&mut options.controllers, &dir);
    }
    let telemetry = begin("storage", options.node_id, &mut options.telemetry)?;
    let _members = crate::machine::database::follow_members(&options);
    let mut stop = pin!(stop_requested(args.tied));
    let starting = Box::pin(async {
        let me = LocalNodeInfo {
            cluster: &options.cluster_id,
            role: NodeRole::Storage,
            id: options.node_id,
            data_dir: Some(&options.data_dir),
            controllers: options.controllers.clone(),
            own: None,
            addresses: vec![options.listen.to_string()],
        };
        let node_env = NodeEnv::system();
        let keeper = trust::prepare(&options.tls, me, &node_env).await?;
        let binding = StoreBinding::fetch(&options).await?;
        let keys = hearth_storage::node::NodeKeys {
            cluster_key: cluster_key::for_storage(&options).await?,
            store_id: binding.expected.clone(),
        };
        let node = hearth_storage::node::start(&options, keys, &binding.net(), &node_env).await;
        let node = node.map_err(|error| binding.explain(error))?;
        binding.bind(node.store_id()).await?;
        anyhow::Ok((keeper, node))
    });
    let Some((keeper, node)) = unless_stopped(stop.as_mut(), starting).await? else {
        return Ok(());
    };
    if options.postgres.is_set() {
        info!(addr = %node.addr, "the storage node started; its data is in PostgreSQL");
    } else {
        info!(addr = %node.addr, "the storage node started; it is one replica, so take backups");
    }
    let outcome = wait_for_stop_or_failure(stop, keeper, node.failed()).await;
    node.shutdown().await;
    telemetry.shutdown().await;
    outcome.map(drop)
}

/// Whether a stop signal is for this node alone or for all nodes of the cluster.
#[derive(Clone, Copy, Debug)]
enum StopScope {
    /// SIGTERM: only this node stops.
    Alone,
    /// SIGINT: the other nodes stop, too. Ctrl-C sends it, and so does `hearth up` when it shuts
    /// down.
    WithAll,
}

/// Returns the result of `starting`, or `None` if the stop signal (`stop`) comes first. The signal
/// must be handled during startup because PID 1 of a container loses signals that it has no handler
/// for. A node that missed the signal would accept work until it is killed.
pub(crate) async fn unless_stopped<T>(
    stop: impl Future,
    starting: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<Option<T>> {
    tokio::select! {
        // Poll `stop` first, because it listens for signals only after its first poll, and
        // `starting` may block the thread for a long time.
        biased;
        _ = stop => Ok(None),
        started = starting => started.map(Some),
    }
}

/// Waits for the stop signal (`stop`), or for a failure. A failure gives an error, so that the
/// supervisor of the process restarts it.
async fn wait_for_stop_or_failure(
    stop: impl Future<Output = StopScope>,
    keeper: Option<CertificateRenewer>,
    failed: impl Future<Output = String>,
) -> anyhow::Result<StopScope> {
    tokio::select! {
        end = stop => Ok(end),
        () = keep(keeper) => Ok(StopScope::Alone),
        reason = failed => {
            error!(reason, "this node cannot continue and exits");
            Err(anyhow::anyhow!("this node cannot continue: {reason}"))
        }
    }
}

/// Runs the task that renews a node's certificate before it expires. If `keeper` is `None`, the
/// future never completes.
pub(crate) async fn keep(keeper: Option<CertificateRenewer>) {
    match keeper {
        Some(keeper) => keeper.run().await,
        None => std::future::pending().await,
    }
}

/// Returns the renewer of a controller's certificate. The controller joins the cluster first if it
/// has to.
pub(crate) async fn controller_cert_renewer(
    options: &hearth_controller::Options,
    node_env: &NodeEnv,
) -> anyhow::Result<Option<CertificateRenewer>> {
    let peers: Vec<String> = options.peers.values().cloned().collect();
    let own = [options.listen.clone(), options.advertise.clone()];
    // A controller that is added to a running cluster finds the existing controllers through
    // `join_at` instead of `peers`.
    let controllers = if options.tls.join_at.is_empty() {
        peers.clone()
    } else {
        options.tls.join_at.clone()
    };
    let me = LocalNodeInfo {
        cluster: &options.cluster_id,
        role: NodeRole::Controller,
        id: options.node_id,
        data_dir: Some(&options.data_dir),
        controllers,
        own: own.iter().rfind(|addr| !addr.is_empty()).cloned(),
        addresses: own.into_iter().chain(peers).collect(),
    };
    trust::prepare(&options.tls, me, node_env).await
}

/// Returns the renewer of a worker's certificate, as [`controller_cert_renewer`] does for a
/// controller.
pub(crate) async fn worker_cert_renewer(
    options: &hearth_worker::Options,
    node_env: &NodeEnv,
) -> anyhow::Result<Option<CertificateRenewer>> {
    let own = [
        options.listen.clone(),
        options.advertise.clone().unwrap_or_default(),
    ];
    let me = LocalNodeInfo {
        cluster: &options.cluster_id,
        role: NodeRole::Worker,
        id: options.node_id,
        data_dir: Some(&options.data_dir),
        controllers: options.controllers.clone(),
        own: None,
        addresses: own.into_iter().chain(options.controllers.clone()).collect(),
    };
    trust::prepare(&options.tls, me, node_env).await
}

/// Returns the renewer of a gateway's certificate, as [`controller_cert_renewer`] does for a
/// controller. The gateway's listen address is not among the cluster addresses passed on, because
/// only clients connect to it, not other nodes.
pub(crate) async fn gateway_cert_renewer(
    options: &hearth_gateway::Options,
    node_env: &NodeEnv,
) -> anyhow::Result<Option<CertificateRenewer>> {
    let me = LocalNodeInfo {
        cluster: &options.cluster_id,
        role: NodeRole::Gateway,
        id: options.node_id,
        data_dir: None,
        controllers: options.controllers.clone(),
        own: None,
        addresses: options.controllers.clone(),
    };
    trust::prepare(&options.tls, me, node_env).await
}

/// Starts a worker with the native sandbox driver.
pub(crate) async fn start_worker(
    mut options: hearth_worker::Options,
    node_env: &NodeEnv,
) -> anyhow::Result<hearth_worker::Worker> {
    if options.advertise.is_none() {
        options.advertise = reachable_addr(&options.listen, &options.controllers)?;
    }
    let executable = std::env::current_exe().context("finding the hearth executable")?;
    let spawner = SpawnerCommand {
        program: executable.clone(),
        args: vec![OsString::from("__spawner")],
    };
    let name = format!("{}-{}", options.cluster_id, options.node_id);
    let mut native = NativeConfig::new(spawner, &name);
    // Workers on one machine need separate uid ranges. A worker does not know which other workers
    // share its machine, so it derives the range from its node id.
    native.uid_base += u32::try_from(options.node_id % 30).unwrap_or(0) * UID_STRIDE;
    native.sandboxes_max = SANDBOXES_MAX;
    native.scratch_dir = Some(options.data_dir.join("scratch"));
    let criu = options
        .runtimes_dir
        .join(hearth_worker::runtimes::recipe::CRIU);
    native.criu_root = Some(criu.join("root"));
    native.cgroups.is_optional = options.allow_no_cgroups;
    native.cgroups.is_delegated = options.delegated_cgroup;
    native.network = options.network.native();
    let state_dir = native.state_dir.join("oci");
    let driver = NativeDriver::open(native)
        .await
        .context("this machine cannot create sandboxes")?;
    let driver = drivers(&options, Arc::new(driver), &executable, &state_dir)?;
    hearth_worker::start(options, node_env.clone(), Arc::new(driver))
        .await
        .context("starting the worker")
}

/// Starts a gateway. If no `advertise` address is configured, it first discovers the address to
/// show to operators.
pub(crate) async fn start_gateway(
    mut options: hearth_gateway::Options,
    node_env: NodeEnv,
) -> Result<hearth_gateway::Gateway, hearth_gateway::StartError> {
    if options.advertise.is_empty() {
        // The advertised address is only shown to operators and no node connects to it, so the
        // gateway still starts if the discovery fails.
        let (listen, controllers) = (options.listen.to_string(), options.controllers.clone());
        let finding = blocking::run(move || reachable_addr(&listen, &controllers));
        let found = async { tokio::time::timeout(OWN_ADDRESS_LIMIT, finding).await?? };
        match found.await {
            Ok(own) => options.advertise = own.unwrap_or_default(),
            Err(error) => info!("this gateway's own address is unknown: {error:#}"),
        }
    }
    hearth_gateway::start(options, node_env).await
}

/// Returns the address at which others can reach a node that listens on a wildcard address: the
/// local IP address of its route to a controller. Returns `None` if the node listens on a specific
/// address. Fails if there is no route to any controller, which can happen while the machine boots.
fn reachable_addr(listen: &str, controllers: &[String]) -> anyhow::Result<Option<String>> {
    let Ok(listen) = listen.parse::<SocketAddr>() else {
        return Ok(None);
    };
    if !listen.ip().is_unspecified() || listen.port() == 0 || controllers.is_empty() {
        return Ok(None);
    }
    // Harmless: a controller without a route is skipped, and it is an error if all are.
    let way_to = |controller: &String| {
        let mut addrs = controller.to_socket_addrs().ok()?;
        let addr = addrs.find(|addr| addr.is_ipv4() || listen.is_ipv6())?;
        let any = match addr {
            SocketAddr::V4(_) => "0.0.0.0:0",
            SocketAddr::V6(_) => "[::]:0",
        };
        let socket = UdpSocket::bind(any).ok()?;
        // Connecting the socket sends no packet. It only makes the kernel choose the source
        // address.
        socket.connect(addr).ok()?;
        Some(socket.local_addr().ok()?.ip())
    };
    let ways = controllers.iter().filter_map(way_to);
    // Prefer a non-loopback source address. A controller on the same machine may be configured with
    // a loopback address, which other machines cannot use.
    let own = ways.min_by_key(IpAddr::is_loopback).with_context(|| {
        format!("this node listens on {listen} and has no route to a controller, so its own address is unknown: set `advertise`")
    })?;
    Ok(Some(SocketAddr::new(own, listen.port()).to_string()))
}

/// Returns the worker's sandbox drivers: the native driver, gVisor, and the OCI runtimes that the
/// options configure.
fn drivers(
    options: &hearth_worker::Options,
    native: Arc<NativeDriver>,
    executable: &Path,
    state_dir: &Path,
) -> anyhow::Result<DriverSet> {
    let shim = SpawnerCommand {
        program: executable.to_owned(),
        args: vec![OsString::from("__oci-shim")],
    };
    let packs = std::path::absolute(&options.runtimes_dir).context("option runtimes_dir")?;
    let mut runtimes = BTreeMap::from([(GVISOR.to_owned(), OciConfig::gvisor(&packs))]);
    for (name, runtime) in &options.oci {
        if !runtime.program.is_file() {
            let program = runtime.program.display();
            bail!(
                "option oci.{name}: there is no OCI runtime at {program}: install it, or remove the option"
            );
        }
        runtimes.insert(name.clone(), runtime.clone());
    }
    let mut others = BTreeMap::new();
    for (name, runtime) in runtimes {
        let driver_dir = state_dir.join(&name);
        let driver = OciDriver::open(runtime, shim.clone(), driver_dir, Arc::clone(&native));
        others.insert(name, driver);
    }
    DriverSet::new(native, others, options.sandbox.clone()).context("option sandbox")
}

/// Returns the options of a role, or `None` if the command was only to print the sample.
fn load<T: DocumentedOptions>(args: &RoleArgs) -> anyhow::Result<Option<T>> {
    if args.sample {
        print!("{}", T::SAMPLE);
        return Ok(None);
    }
    let Some(path) = &args.config else {
        bail!("--config FILE is needed; --sample prints one")
    };
    Ok(Some(config::load(Path::new(path))?))
}

fn begin(role: &str, id: u64, options: &mut TelemetryOptions) -> anyhow::Result<TelemetryGuard> {
    options
        .service_instance
        .get_or_insert_with(|| format!("{role}-{id}"));
    let telemetry = telemetry::init(role, options)?;
    raise_open_files();
    Ok(telemetry)
}

/// Raises the limit of open files. A controller of a large cluster has thousands of connections,
/// and the limit is often 1,024 at first.
pub(crate) fn raise_open_files() {
    let raised = getrlimit(Resource::RLIMIT_NOFILE)
        .and_then(|(_, hard)| setrlimit(Resource::RLIMIT_NOFILE, hard, hard));
    if let Err(error) = raised {
        warn!(%error, "the limit of open files cannot be raised");
    }
}

/// Waits for SIGTERM or Ctrl-C, for commands that run until then.
pub(crate) async fn stop_signal() {
    stop_requested(false).await;
}

/// Waits for SIGTERM or Ctrl-C in a child process, which exits at once when its supervisor does.
pub(crate) async fn stop_signal_of_child() {
    stop_requested(true).await;
}

/// Waits for SIGTERM or Ctrl-C. If `tied` is set and the supervisor exits, this process exits
/// immediately, as in a crash.
async fn stop_requested(tied: bool) -> StopScope {
    let (Ok(mut terminate), Ok(mut interrupt)) = (
        signal(SignalKind::terminate()),
        signal(SignalKind::interrupt()),
    ) else {
        error!("signals cannot be received; this node exits");
        return StopScope::Alone;
    };
    let end = tokio::select! {
        _ = terminate.recv() => StopScope::Alone,
        _ = interrupt.recv() => StopScope::WithAll,
        () = supervisor_exited(), if tied => {
            error!("the supervisor has exited; this node exits too");
            telemetry::flush_log();
            std::process::exit(1);
        }
    };
    info!("received the signal to stop");
    end
}

/// Waits for the supervisor to exit. Standard input is a pipe without data, and it closes when the
/// supervisor exits.
async fn supervisor_exited() {
    match std::io::stdin().as_fd().try_clone_to_owned() {
        Ok(input) => closed(input).await,
        Err(error) => error!(%error, "cannot watch the supervisor through standard input"),
    }
}

/// Waits until the other end of a pipe is closed. This avoids a blocking read on a thread, because
/// the async runtime would wait for that thread when the process exits.
async fn closed(pipe: OwnedFd) {
    let mut pipe = match pipe::Receiver::from_owned_fd(pipe) {
        Ok(pipe) => pipe,
        Err(error) => {
            error!(%error, "cannot watch the supervisor through standard input");
            return;
        }
    };
    let mut byte = [0u8; 1];
    while !matches!(pipe.read(&mut byte).await, Ok(0) | Err(_)) {}
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_node_that_failed_ends_with_the_reason() {
        let failed = async { "session: over".to_owned() };
        let ended = wait_for_stop_or_failure(std::future::pending(), None, failed).await;
        assert!(ended.unwrap_err().to_string().ends_with("session: over"));
    }

    #[tokio::test]
    async fn a_node_that_is_stopped_during_its_start_does_not_go_on() {
        let starting = std::future::pending::<anyhow::Result<()>>();
        let stopped = unless_stopped(async { StopScope::Alone }, starting);
        assert!(stopped.await.unwrap().is_none());
        let both = unless_stopped(async { StopScope::Alone }, async { Ok(7) });
        assert_eq!(both.await.unwrap(), None);
        let started = unless_stopped(std::future::pending::<StopScope>(), async { Ok(7) });
        assert_eq!(started.await.unwrap(), Some(7));
    }

    #[test]
    fn a_node_that_listens_everywhere_is_reached_where_controllers_are_reached_from() {
        let controllers = ["127.0.0.1:7400".to_owned()];
        let reached = |listen| reachable_addr(listen, &controllers).unwrap();
        for listen in ["0.0.0.0:7500", "[::]:7500"] {
            assert_eq!(reached(listen).unwrap(), "127.0.0.1:7500");
        }
        for listen in ["10.0.0.1:7500", "0.0.0.0:0", "worker-1:7500"] {
            assert_eq!(reached(listen), None, "{listen}");
        }
        assert_eq!(reachable_addr("0.0.0.0:7500", &[]).unwrap(), None);
        assert!(reachable_addr("0.0.0.0:7500", &["nobody".to_owned()]).is_err());
    }

    #[test]
    fn a_process_ends_while_its_supervisor_lives_and_hears_of_its_end() {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let (reader, writer) = std::io::pipe().unwrap();
        runtime.spawn(closed(reader.into()));
        let (ended, end) = std::sync::mpsc::sync_channel(1);
        std::thread::spawn(move || {
            drop(runtime);
            ended.send(()).unwrap();
        });
        let waited = end.recv_timeout(std::time::Duration::from_secs(20));
        assert_eq!(waited, Ok(()), "the runtime waits for the pipe");
        drop(writer);

        let (reader, writer) = std::io::pipe().unwrap();
        drop(writer);
        let runtime = tokio::runtime::Runtime::new().unwrap();
        runtime.block_on(closed(reader.into()));
    }
}
