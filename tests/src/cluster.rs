//! A real cluster: `hearth up` as a child process, which is terminated when the value is dropped.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, bail};
use hearth_node::NodeEnv;
use serde::Deserialize;

/// The maximum time until a cluster responds, in milliseconds.
const READY_MS: u64 = 90_000;

/// The content of `--ready-file`.
#[derive(Clone, Debug, Deserialize)]
pub struct ReadyFile {
    /// URL of the first gateway.
    pub endpoint: String,
    /// URLs of all gateways.
    pub endpoints: Vec<String>,
    /// The access key id of the root user.
    pub access_key_id: String,
    /// The secret access key of the root user.
    pub secret_access_key: String,
    /// The AWS region name that the cluster uses.
    pub region: String,
    /// Account of the root credentials.
    pub account_id: String,
    pub nodes: Vec<ReadyNode>,
}

/// A node in the ready file.
#[derive(Clone, Debug, Deserialize)]
pub struct ReadyNode {
    /// `controller`, `worker` or `gateway`.
    pub role: String,
    pub id: u64,
    /// Process id, or 0 while the node is down.
    pub pid: u32,
    /// The address on which the node listens.
    pub addr: String,
    /// The address of `/metrics`.
    pub admin_addr: String,
}

/// The configuration of a cluster to start: its numbers of nodes and its data directory.
#[derive(Clone, Debug)]
pub struct TestCluster {
    data_dir: PathBuf,
    command: Vec<String>,
}

/// A running cluster. Dropping the value terminates every process of the cluster.
#[derive(Debug)]
pub struct RunningCluster {
    child: Child,
    /// The content of the cluster's ready file.
    pub ready: ReadyFile,
}

/// Returns the directory of the executables of this build.
pub fn build_dir() -> anyhow::Result<PathBuf> {
    let mut dir = std::env::current_exe().context("finding this executable")?;
    dir.pop();
    Ok(dir)
}

/// Returns the root of the repository.
pub fn repository() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .expect("tests/ has a parent")
}

impl TestCluster {
    /// Describes a cluster with these numbers of controllers, workers and gateways in `data_dir`.
    pub fn new(data_dir: &Path, controllers: u16, workers: u16, gateways: u16) -> Self {
        let words = |n: u16| n.to_string();
        let command = [
            "--listen",
            "127.0.0.1:0",
            "--controllers",
            &words(controllers),
            "--workers",
            &words(workers),
            "--gateways",
            &words(gateways),
        ];
        Self {
            data_dir: data_dir.to_owned(),
            command: command.map(str::to_owned).to_vec(),
        }
    }

    /// Adds arguments of `hearth up`.
    #[must_use]
    pub fn with(mut self, arguments: &[&str]) -> Self {
        self.command
            .extend(arguments.iter().map(|&word| word.to_owned()));
        self
    }

    /// Starts the cluster and waits until it responds.
    pub async fn start(&self) -> anyhow::Result<RunningCluster> {
        let hearth = build_dir()?.join("hearth");
        if !hearth.exists() {
            bail!(
                "{} is missing: build it with `cargo build --bin hearth`",
                hearth.display()
            );
        }
        let ready_file = self.data_dir.join("ready.json");
        let _ = std::fs::remove_file(&ready_file);
        let log =
            std::fs::File::create(self.data_dir.join("up.log")).context("creating the log")?;
        let child = Command::new(&hearth)
            .args(["up", "--network", "isolated"])
            .arg("--data-dir")
            .arg(self.data_dir.join("data"))
            .arg("--ready-file")
            .arg(&ready_file)
            .arg("--runtimes-dir")
            .arg(repository().join("target/runtimes"))
            .args(&self.command)
            .stdin(Stdio::null())
            .stdout(log.try_clone().context("sharing the log")?)
            .stderr(log)
            .spawn()
            .with_context(|| format!("starting {}", hearth.display()))?;
        let mut running = StartupGuard(Some(child));
        let clock = NodeEnv::system().clock;
        let begin = clock.monotonic_ms();
        let ready = loop {
            if let Some(ready) = std::fs::read(&ready_file)
                .ok()
                .and_then(|bytes| serde_json::from_slice(&bytes).ok())
            {
                break ready;
            }
            if running.has_exited() || clock.monotonic_ms() - begin > READY_MS {
                let log = std::fs::read_to_string(self.data_dir.join("up.log"))?;
                bail!("the cluster did not come up:\n{log}");
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        };
        let child = running.0.take().context("the child is here until now")?;
        Ok(RunningCluster { child, ready })
    }
}

/// A guard that terminates the child if the start is abandoned.
struct StartupGuard(Option<Child>);

impl StartupGuard {
    fn has_exited(&mut self) -> bool {
        self.0
            .as_mut()
            .is_none_or(|child| !matches!(child.try_wait(), Ok(None)))
    }
}

impl Drop for StartupGuard {
    fn drop(&mut self) {
        if let Some(child) = &mut self.0 {
            terminate(child);
        }
    }
}

impl Drop for RunningCluster {
    fn drop(&mut self) {
        terminate(&mut self.child);
    }
}

/// Terminates `hearth up` and all its nodes with SIGTERM. `hearth up` limits its own shutdown time.
fn terminate(child: &mut Child) {
    if let Ok(pid) = i32::try_from(child.id()) {
        let _ = nix::sys::signal::kill(
            nix::unistd::Pid::from_raw(pid),
            nix::sys::signal::Signal::SIGTERM,
        );
    }
    let _ = child.wait();
}
