//! `hearth up`: a whole cluster on this machine. With one node of each role, all of them run in
//! this process. With more nodes, each has a supervised process, so that killing one is a real
//! crash.

mod configs;
mod keys;
mod logs;
mod plan;
mod ready;
mod screen;
mod single;
mod storage;
mod supervise;

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, bail};
use hearth_node::NodeEnv;
use hearth_node::data_dir::{DataDir, DataDirError, write_atomic};
use hearth_node::listen::ListenError;
use hearth_node::telemetry::{self, TelemetryGuard, TelemetryOptions};
use hearth_node::tls::NodeName;
use tokio::signal::unix::{SignalKind, signal};
use tracing::{info, warn};

pub(crate) use self::configs::merge;
pub(crate) use self::plan::Role;
use self::plan::{ClusterPlan, ClusterSpec, PlannedNode};
use self::ready::ReadinessReporter;
pub(crate) use self::storage::serve as serve_storage;
use self::supervise::{SupervisedKeys, SupervisedNode, Supervisor};
use crate::cli::{AuthMode, UpArgs, UpNetwork, UpTls};
use crate::credentials;
use crate::trust::ca::{CaDir, ensure_issued};

/// The ports on which web frameworks in functions usually listen.
const FUNCTION_PORTS: [u16; 4] = [3000, 5000, 8000, 8080];
/// The file in the data directory that exists while plain HTTP is off.
const NO_PLAIN_HTTP_FILE: &str = "no-plain-http";
/// The file that marks a cluster that runs only for inspection.
pub(crate) const INSPECTION_FILE: &str = "inspection";

/// Runs the cluster until Ctrl-C or SIGTERM.
pub(crate) async fn run(mut args: UpArgs) -> anyhow::Result<()> {
    args.data_dir = std::path::absolute(&args.data_dir).context("finding the data dir")?;
    args.runtimes_dir =
        std::path::absolute(&args.runtimes_dir).context("finding the runtimes directory")?;
    if args.auth == AuthMode::Any && !args.listen.ip().is_loopback() {
        bail!(
            "--auth any accepts every request, so it needs a loopback address, not {}: use --listen 127.0.0.1:9100",
            args.listen
        );
    }
    if !nix::unistd::geteuid().is_root() {
        bail!("sandboxes need root: run this as root or with sudo");
    }
    let node_env = NodeEnv::system();
    let data_dir = open_data_dir(&args.data_dir)?;
    let is_watched = screen::is_watched(&args);
    let telemetry = start_log(&args, is_watched)?;
    remember_restrictions(&mut args).context("storing the options")?;
    let known = args.data_dir.join("cluster.json").exists();
    let cluster = plan_cluster(&args, &node_env)?;
    check_free(&cluster, known, &node_env).await?;
    check_gateway(&args, &cluster, &node_env).await?;
    if FUNCTION_PORTS.contains(&args.listen.port()) {
        warn!(
            "functions cannot listen on port {} themselves, because it leads to the gateway: choose another with --listen if they run a web server",
            args.listen.port()
        );
    }
    certify(&args, &cluster, &node_env)?;
    let credentials =
        credentials::load_or_create(&args.data_dir.join("credentials.json"), &node_env)?;
    keys::load(&mut args, &cluster, &node_env).await?;
    let storage = storage::start(&mut args, &cluster, &node_env).await?;
    if let Some(file) = &args.ready_file {
        // Remove the ready file of an earlier run, because it is out of date.
        // Harmless: there is usually none, and an unwritable path is reported with the new file.
        let _ = std::fs::remove_file(file);
    }
    let announcement = ReadinessReporter {
        args: &args,
        cluster: &cluster,
        credentials: &credentials,
        known,
        is_watched,
    };
    if is_watched {
        screen::print(&format!("Starting {}\n", screen::nodes(&cluster)));
        tokio::spawn(print_stopping());
    }
    let notices = open_notices(&args).context("creating the file of notices")?;
    // A single process that is not watched shows its log, which has the notices.
    if is_watched || !cluster.is_one_process() {
        let dir = args.data_dir.join(crate::development::DIR);
        tokio::spawn(screen::print_notices(notices, dir));
    }
    let running = async {
        if cluster.is_one_process() {
            Box::pin(single::run(&announcement, &node_env)).await
        } else {
            supervised(&announcement, &node_env).await
        }
    };
    let outcome = tokio::select! {
        outcome = running => outcome,
        () = logs::rotate_periodically(args.data_dir.join(logs::DIR)) => Ok(()),
    };
    storage.shutdown().await;
    telemetry.shutdown().await;
    drop(data_dir);
    outcome
}

/// Applies an earlier `--no-plain-http` or `--inspect`, so that a start without the flag does not lift
/// its restriction.
fn remember_restrictions(args: &mut UpArgs) -> std::io::Result<()> {
    for (file, is_set, is_lifted) in [
        (NO_PLAIN_HTTP_FILE, &mut args.no_plain_http, args.plain_http),
        (INSPECTION_FILE, &mut args.inspect, args.resume),
    ] {
        let marker = args.data_dir.join(file);
        if *is_set {
            hearth_node::data_dir::write_atomic(&marker, b"", 0o600)?;
        } else if is_lifted && marker.try_exists()? {
            std::fs::remove_file(&marker)?;
        }
        *is_set = marker.try_exists()?;
    }
    // Provisioned concurrency starts the code of functions without a request.
    if args.inspect && args.network == UpNetwork::Auto {
        args.network = UpNetwork::Isolated;
    }
    Ok(())
}

/// Empties the file to which nodes append their notices, and opens it for reading.
fn open_notices(args: &UpArgs) -> std::io::Result<std::fs::File> {
    let dir = args.data_dir.join(crate::development::DIR);
    std::fs::create_dir_all(&dir)?;
    let path = hearth_node::development::Notices::path(&dir);
    std::fs::write(&path, "")?;
    std::fs::File::open(path)
}

fn open_data_dir(path: &Path) -> anyhow::Result<DataDir> {
    DataDir::open(path).map_err(|error| match error {
        DataDirError::InUse { .. } => anyhow::anyhow!(
            "{error}: stop that process, or start another cluster with --data-dir and --listen"
        ),
        other => other.into(),
    })
}

/// Initializes logging: to a file if a person watches the start on a terminal, and otherwise to
/// standard error.
fn start_log(args: &UpArgs, is_watched: bool) -> anyhow::Result<TelemetryGuard> {
    let options = telemetry_options(args);
    if !is_watched {
        return Ok(telemetry::init("up", &options)?);
    }
    let file = logs::open(&args.data_dir.join(logs::DIR).join(logs::SUPERVISOR_LOG))?;
    Ok(telemetry::init_to_file("up", &options, file)?)
}

/// Returns the options for logs and traces from the command line.
fn telemetry_options(args: &UpArgs) -> TelemetryOptions {
    let mut options = TelemetryOptions {
        otlp_endpoint: args.otlp_endpoint.clone(),
        ..TelemetryOptions::default()
    };
    if let Some(filter) = &args.log {
        options.log_filter.clone_from(filter);
    }
    options
}

/// Returns the plan of the cluster in the data directory. For a new cluster, the plan is first
/// written to `cluster.json`.
fn plan_cluster(args: &UpArgs, node_env: &NodeEnv) -> anyhow::Result<ClusterPlan> {
    // Reject a `--listen` address that is not local now. Otherwise the search for free ports would
    // fail with an error that hides the cause.
    if let Err(error @ ListenError::NotLocal { .. }) = is_free(args.listen) {
        return Err(error.into());
    }
    let file = args.data_dir.join("cluster.json");
    let existing = read_cluster(&file)?;
    let desired = ClusterSpec {
        listen: args.listen,
        controllers: args.controllers,
        workers: args.workers,
        gateways: args.gateways,
        region: args.region.clone(),
        account_id: args.account_id.clone(),
    };
    let mut cluster = plan::plan(
        &desired,
        existing.clone(),
        |addr| is_free(addr).is_ok(),
        || node_env.random.u64(),
    )?;
    plan::assign_console_ports(
        &mut cluster,
        args.console_port.map(u16::from),
        |addr| is_free(addr).is_ok(),
        || node_env.random.u64(),
    )?;
    if existing.as_ref() != Some(&cluster) {
        let bytes = serde_json::to_vec_pretty(&cluster).context("encoding cluster.json")?;
        write_atomic(&file, &bytes, 0o644)
            .with_context(|| format!("writing {}", file.display()))?;
    }
    Ok(cluster)
}

/// Returns the nodes of a new cluster that a restored controller will belong to.
pub(crate) fn plan_restored(
    listen: SocketAddr,
    account_id: Option<String>,
    node_env: &NodeEnv,
) -> anyhow::Result<ClusterPlan> {
    let desired = ClusterSpec {
        listen,
        controllers: None,
        workers: None,
        gateways: None,
        region: None,
        account_id,
    };
    let free = |addr| is_free(addr).is_ok();
    Ok(plan::plan(&desired, None, free, || node_env.random.u64())?)
}

/// Creates the cluster's CA at the first start, and makes sure that each node has a certificate
/// signed by it.
fn certify(args: &UpArgs, cluster: &ClusterPlan, node_env: &NodeEnv) -> anyhow::Result<()> {
    if args.tls == UpTls::Off {
        if !args.listen.ip().is_loopback() {
            warn!(
                "TLS BETWEEN NODES IS OFF (--tls off): whoever reaches {} can act as a node",
                args.listen.ip()
            );
        }
        return Ok(());
    }
    let now_ms = node_env.clock.unix_ms();
    let ca = CaDir::new(&args.data_dir.join("ca"));
    let ca = ca
        .ensure(&cluster.cluster_id, now_ms)
        .context("the cluster's CA")?;
    for node in &cluster.nodes {
        let name = NodeName::new(&cluster.cluster_id, node.role.in_certificates(), node.id)?;
        let dir = configs::tls_dir(args, node);
        ensure_issued(&ca, &name, &dir, args.certificate_life.0, now_ms)
            .with_context(|| format!("the certificate of {name}"))?;
    }
    Ok(())
}

/// Returns the cluster in `cluster.json` of a data directory, or `None` if there is no such file.
pub(crate) fn read_cluster(file: &Path) -> anyhow::Result<Option<ClusterPlan>> {
    if let Some(dir) = file.parent() {
        hearth_node::data_dir::check_format(dir)?;
    }
    match std::fs::read(file) {
        Ok(bytes) => Ok(Some(
            serde_json::from_slice(&bytes)
                .with_context(|| format!("reading {}", file.display()))?,
        )),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).with_context(|| format!("reading {}", file.display())),
    }
}

fn is_free(addr: SocketAddr) -> Result<(), ListenError> {
    hearth_node::listen::bind(addr).map(drop)
}

/// The longest wait for a killed process from the cluster's previous run to release a port. The
/// process's threads exit one by one, and the socket stays open until the last one has exited.
const STILL_HELD_MS: u64 = 3_000;

/// Checks that all addresses are free before any node starts, so that the operator sees one error
/// message instead of a node in a restart loop.
async fn check_free(cluster: &ClusterPlan, known: bool, node_env: &NodeEnv) -> anyhow::Result<()> {
    let started = node_env.clock.monotonic_ms();
    let first_gateway = addresses(cluster, Role::Gateway).next();
    for node in &cluster.nodes {
        for addr in [node.addr, node.admin_addr] {
            while let Err(error) = is_free(addr) {
                if !known || node_env.clock.monotonic_ms().saturating_sub(started) > STILL_HELD_MS {
                    return Err(explain_listen_error(
                        error,
                        node,
                        first_gateway == Some(addr),
                    ));
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
    }
    Ok(())
}

/// Checks the first gateway's certificate and additional ports, for the same reason.
async fn check_gateway(
    args: &UpArgs,
    cluster: &ClusterPlan,
    node_env: &NodeEnv,
) -> anyhow::Result<()> {
    let node = cluster.nodes.iter().find(|node| node.role == Role::Gateway);
    let options = configs::gateway(
        args,
        cluster,
        node.context("a cluster has a gateway")?,
        None,
    )?;
    options
        .runtime_substitutes
        .validate()
        .map_err(anyhow::Error::msg)?;
    hearth_gateway::check_placeholders(&options.placeholders).map_err(anyhow::Error::msg)?;
    options.client_tls.load(node_env.clock.unix_ms())?;
    options
        .extra_listen
        .iter()
        .try_for_each(|addr| is_free(*addr))?;
    if let Some(addr) = options.console.address() {
        is_free(addr).context("the console needs another --console-port")?;
    }
    options.dns.bind().await?;
    Ok(())
}

/// Explains why a node cannot bind its port, and suggests a remedy. The remedy depends on the node,
/// because `--listen` changes only the first gateway's port. The other ports were free when the
/// cluster was created, but another process may have taken one since.
fn explain_listen_error(
    error: ListenError,
    node: &PlannedNode,
    is_moved_by_listen: bool,
) -> anyhow::Error {
    match error {
        ListenError::InUse { addr } if !is_moved_by_listen => anyhow::anyhow!(
            "{addr} is already in use, and {} {} needs it: stop the process holding it, or write another port into cluster.json of the data dir",
            node.role.as_str(),
            node.id
        ),
        other => other.into(),
    }
}

async fn supervised(
    announcement: &ReadinessReporter<'_>,
    node_env: &NodeEnv,
) -> anyhow::Result<()> {
    let (args, cluster) = (announcement.args, announcement.cluster);
    let logs = args.data_dir.join(logs::DIR);
    let mut nodes = Vec::new();
    for node in &cluster.nodes {
        let name = format!("{}-{}", node.role.as_str(), node.id);
        let config = args.data_dir.join(format!("{name}.toml"));
        configs::write(&config, &configs::toml(args, cluster, node)?)?;
        nodes.push(SupervisedNode {
            node: node.clone(),
            config,
            log: logs.join(format!("{name}.log")),
            grace: configs::grace(args, cluster, node)?,
        });
    }
    let keys = SupervisedKeys {
        data_dir: args.data_dir.clone(),
        cluster_key: args
            .cluster_key
            .clone()
            .context("there is no cluster key")?,
    };
    let supervisor = Supervisor::start(nodes, announcement.credentials, &keys, node_env)?;
    let outcome = tokio::select! {
        outcome = announcement.when_ready(&supervisor.pids, node_env) => outcome,
        outcome = interrupted() => outcome,
    };
    info!("stopping the cluster");
    tokio::select! {
        () = supervisor.stop() => {}
        // The remaining child processes exit with this process.
        Ok(()) = interrupted() => warn!("received a second signal; the running nodes are killed"),
    }
    outcome
}

/// Waits for Ctrl-C or SIGTERM.
pub(crate) async fn interrupted() -> anyhow::Result<()> {
    let mut terminate = signal(SignalKind::terminate()).context("listening for SIGTERM")?;
    let mut interrupt = signal(SignalKind::interrupt()).context("listening for Ctrl-C")?;
    tokio::select! {
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
    Ok(())
}

/// Shows on the terminal that Ctrl-C was received, because nodes may take some seconds to stop.
async fn print_stopping() {
    if interrupted().await.is_ok() {
        // The carriage return makes the message overwrite the `^C` that the terminal echoes.
        screen::print("\rStopping: running invocations have a few seconds to end\n");
    }
}

/// Returns the addresses of all nodes of a role.
pub(crate) fn addresses(
    cluster: &ClusterPlan,
    role: Role,
) -> impl Iterator<Item = SocketAddr> + '_ {
    cluster
        .nodes
        .iter()
        .filter(move |n| n.role == role)
        .map(|n| n.addr)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_in_use_is_reported_with_the_setting_to_change() {
        let addr = SocketAddr::from(([127, 0, 0, 1], 27_017));
        let node = PlannedNode {
            role: Role::Worker,
            id: 101,
            addr,
            admin_addr: addr,
            console_port: None,
        };
        for (is_moved_by_listen, helps) in [(false, "cluster.json"), (true, "--listen")] {
            let error = ListenError::InUse {
                addr: addr.to_string(),
            };
            let text = explain_listen_error(error, &node, is_moved_by_listen).to_string();
            assert!(text.contains("27017") && text.contains(helps), "{text}");
            assert_eq!(text.contains("--listen"), is_moved_by_listen, "{text}");
        }
    }
}
