//! The storage of S3, DynamoDB and Kinesis, unless the operator has configured other servers for
//! all three. It runs in the gateway's process. SQLite has only one writer, so a cluster with a
//! process for each node has a child process for it.
//!
//! The child reads its configuration as one line from its standard input, and reports its port as
//! one line on its standard output. It exits when its input is closed.

use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use anyhow::Context as _;
use hearth_node::config::Secret;
use hearth_node::credentials::KeyPurpose;
use hearth_node::telemetry::{self, TelemetryOptions};
use hearth_node::{NodeEnv, blocking};
use hearth_storage::embedded::{self, EmbeddedOptions};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::{Child, Command};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{error, info, warn};

use super::plan::{ClusterPlan, Role};
use super::supervise::{BACKOFF, STEADY_MS, end_child};
use super::{configs, logs};
use crate::cli::UpArgs;
use crate::role;

/// The length in bytes of the token of the storage's port.
const SECRET_BYTES: usize = 32;
/// The longest wait for the storage servers to open their database and start.
const START_TIMEOUT: Duration = Duration::from_secs(300);
/// The time that the storage servers get to finish their requests after SIGINT.
const GRACE: Duration = Duration::from_secs(10);

/// The configuration of the child process. It has secrets, so it is never written to a file.
#[derive(Debug, Serialize, Deserialize)]
struct ChildConfig {
    storage: EmbeddedOptions,
    log_filter: Option<String>,
}

/// The child's report: its port, or the reason why it did not start.
type StartReport = Result<u16, String>;

/// The owner of the storage, or of its child process.
#[derive(Debug, Default)]
pub(super) struct StorageSupervisor {
    stop: CancellationToken,
    tasks: TaskTracker,
}

/// The settings for starting and restarting the storage child process.
#[derive(Debug)]
struct StorageProcessLauncher {
    executable: PathBuf,
    log: PathBuf,
    config: ChildConfig,
}

/// Starts the storage, and adds it to the options of the gateways and the controllers. The token of
/// its port is regenerated at each start.
pub(super) async fn start(
    args: &mut UpArgs,
    cluster: &ClusterPlan,
    node_env: &NodeEnv,
) -> anyhow::Result<StorageSupervisor> {
    let supervisor = StorageSupervisor::default();
    let gateway = cluster.nodes.iter().find(|node| node.role == Role::Gateway);
    let gateway = gateway.context("a cluster has a gateway")?;
    let options = configs::gateway(args, cluster, gateway, None)?;
    if args.no_storage || !options.storage.address.is_empty() {
        args.backup.storage_address = options.storage.address;
        return Ok(supervisor);
    }
    let services = ["S3", "DynamoDB", "Kinesis"].into_iter();
    let services = services.filter(|name| !options.endpoints.names(&name.to_lowercase()));
    args.storage_services = services.collect();
    if args.storage_services.is_empty() {
        return Ok(supervisor);
    }

    let cluster_key = options.cluster_key.context("there is no cluster key")?;
    let token = Secret(hex::encode(node_env.random.bytes(SECRET_BYTES)));
    let storage = EmbeddedOptions {
        dir: args.data_dir.join(embedded::DIR),
        region: cluster.region.clone(),
        account: cluster.account_id.clone(),
        sealing_keys: cluster_key.storage_keys(KeyPurpose::Objects),
        port: 0,
        is_inspected: options.inspection,
        token: token.clone(),
    };
    let stop = supervisor.stop.clone();
    let port;
    if cluster.is_one_process() {
        let started = Box::pin(embedded::start(storage, node_env)).await;
        let started = started.context("starting the storage")?;
        (args.storage.local, port) = (Some(started.services.clone()), started.port);
        supervisor.tasks.spawn(async move {
            stop.cancelled().await;
            started.shutdown().await;
        });
    } else {
        let log_filter = args.log.clone();
        let mut launcher = StorageProcessLauncher {
            executable: std::env::current_exe().context("finding the hearth executable")?,
            log: args.data_dir.join(logs::DIR).join("storage.log"),
            config: ChildConfig {
                storage,
                log_filter,
            },
        };
        let child = launcher.launch().await?;
        port = launcher.config.storage.port;
        let supervising = launcher.supervise(child, stop, node_env.clone());
        supervisor.tasks.spawn(supervising);
    }

    let addr = format!("127.0.0.1:{port}");
    info!(%addr, "the storage started; it is for this machine alone");
    (args.storage.address, args.storage.token) = (addr.clone(), token.clone());
    (args.backup.storage_address, args.backup.storage_token) = (addr, token);
    Ok(supervisor)
}

impl StorageSupervisor {
    /// Stops the storage. Call this after the gateways have stopped, because they use it.
    pub(super) async fn shutdown(self) {
        self.stop.cancel();
        self.tasks.close();
        self.tasks.wait().await;
    }
}

impl StorageProcessLauncher {
    /// Starts the child process, and waits until it listens. A restarted child reuses the port of the
    /// first, because the gateways were configured with that.
    async fn launch(&mut self) -> anyhow::Result<Child> {
        let mut child = Command::new(&self.executable)
            .arg("__storage")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(logs::open(&self.log)?)
            // The supervisor handles Ctrl-C, so the child process must not get it.
            .process_group(0)
            .kill_on_drop(true)
            .spawn()
            .with_context(|| format!("starting {}", self.executable.display()))?;
        let (input, output) = child
            .stdin
            .as_mut()
            .zip(child.stdout.take())
            .context("its pipes")?;
        let config = serde_json::to_string(&self.config)? + "\n";
        input.write_all(config.as_bytes()).await?;
        let mut lines = BufReader::new(output).lines();
        let report = tokio::time::timeout(START_TIMEOUT, lines.next_line()).await;
        // Harmless: the next statement fails and names the log, which has the cause.
        let report = report.ok().and_then(Result::ok).flatten();
        let report = report
            .with_context(|| format!("the storage did not start: see {}", self.log.display()))?;
        let port = serde_json::from_str::<StartReport>(&report)?;
        self.config.storage.port = port.map_err(anyhow::Error::msg)?;
        Ok(child)
    }

    /// Restarts the child process whenever it exits, until `stop`.
    async fn supervise(mut self, first: Child, stop: CancellationToken, node_env: NodeEnv) {
        let (mut launched, mut pause) = (Ok(first), BACKOFF.first);
        loop {
            let started = node_env.clock.monotonic_ms();
            match launched {
                Ok(mut child) => {
                    // Take the child's stdin first, because `wait` would close it, and the child
                    // exits when its stdin closes.
                    let _tie = child.stdin.take();
                    let Some(status) = stop.run_until_cancelled(child.wait()).await else {
                        return end_child(&mut child, GRACE).await;
                    };
                    let log = self.log.display();
                    warn!(?status, %log, "the storage exited; it is started again");
                }
                Err(error) => error!("the storage cannot start: {error:#}"),
            }
            if node_env.clock.monotonic_ms().saturating_sub(started) > STEADY_MS {
                pause = BACKOFF.first;
            }
            let again = async {
                tokio::time::sleep(pause).await;
                self.launch().await
            };
            let Some(next) = stop.run_until_cancelled(again).await else {
                return;
            };
            (launched, pause) = (next, BACKOFF.after(pause));
        }
    }
}

/// Runs the storage in the child process.
pub(crate) async fn serve() -> anyhow::Result<()> {
    let line = blocking::run(|| std::io::stdin().lines().next()).await?;
    let config: ChildConfig = serde_json::from_str(&line.context("reading the configuration")??)?;
    let mut options = TelemetryOptions::default();
    if let Some(filter) = config.log_filter {
        options.log_filter = filter;
    }
    let telemetry = telemetry::init("storage", &options)?;
    role::raise_open_files();
    let stopped = role::stop_signal_of_child();
    tokio::pin!(stopped);
    let node_env = NodeEnv::system();
    let starting = Box::pin(embedded::start(config.storage, &node_env));
    let started = tokio::select! {
        biased;
        () = &mut stopped => return Ok(()),
        started = starting => started.context("starting the storage"),
    };
    let report: StartReport = match &started {
        Ok(storage) => Ok(storage.port),
        Err(error) => Err(format!("{error:#}")),
    };
    crate::show(std::io::stdout(), &(serde_json::to_string(&report)? + "\n"))?;
    let storage = started?;
    stopped.await;
    storage.shutdown().await;
    telemetry.shutdown().await;
    Ok(())
}
