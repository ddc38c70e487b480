//! The supervisor with one child process per node. It starts, watches and restarts the nodes, and
//! stops them in order. A child process exits when its standard input closes. So all child
//! processes exit if the supervisor is killed.

use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use anyhow::Context as _;
use hearth_core::Backoff;
use hearth_node::NodeEnv;
use hearth_node::credentials::ClusterKey;
use tokio::process::{Child, Command};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{error, info, warn};

use super::logs;
use super::plan::{PlannedNode, Role};
use crate::cluster_key::CLUSTER_KEY_VAR;
use crate::credentials::{ACCESS_KEY_VAR, Credentials, SECRET_VAR};
use crate::master_key::{self, MASTER_KEY_VAR};

/// The variable with the number of threads of a node's async runtime. tokio reads it.
const THREADS_VAR: &str = "TOKIO_WORKER_THREADS";

/// A node that has run for at least this long is restarted without backoff when it exits.
pub(super) const STEADY_MS: u64 = 10_000;
/// The backoff before restarting a node that keeps exiting.
pub(super) const BACKOFF: Backoff = Backoff::from_millis(50, 5_000);

/// A node as a child process.
#[derive(Clone, Debug)]
pub(crate) struct SupervisedNode {
    pub(crate) node: PlannedNode,
    pub(crate) config: PathBuf,
    pub(crate) log: PathBuf,
    /// The time that the node has to exit after SIGINT.
    pub(crate) grace: Duration,
}

/// The process ids of all nodes, in the order of the cluster plan. The id is 0 while a node is
/// down.
#[derive(Clone, Debug)]
pub(crate) struct Pids {
    pids: watch::Sender<Vec<u32>>,
}

impl Pids {
    /// Returns the pids of nodes that all run in this process.
    pub(crate) fn of_one_process(count: usize) -> Self {
        let pids = Self::new(count);
        (0..count).for_each(|position| pids.set(position, std::process::id()));
        pids
    }

    fn new(count: usize) -> Self {
        Self {
            pids: watch::Sender::new(vec![0; count]),
        }
    }

    pub(crate) fn all(&self) -> Vec<u32> {
        self.pids.borrow().clone()
    }

    /// Waits until the pids differ from `known`.
    pub(crate) async fn changed_from(&self, known: &[u32]) {
        // Harmless: the wait cannot fail, because `self` holds the sender.
        drop(self.pids.subscribe().wait_for(|pids| pids != known).await);
    }

    fn set(&self, position: usize, pid: u32) {
        self.pids.send_modify(|pids| pids[position] = pid);
    }
}

/// The child processes of one role. They are stopped together.
#[derive(Debug)]
struct RoleGroup {
    role: Role,
    end: CancellationToken,
    tasks: TaskTracker,
}

impl RoleGroup {
    fn new(role: Role) -> Self {
        Self {
            role,
            end: CancellationToken::new(),
            tasks: TaskTracker::new(),
        }
    }

    async fn stop(&self) {
        info!(role = self.role.as_str(), "a node is stopping");
        self.tasks.close();
        self.end.cancel();
        self.tasks.wait().await;
    }
}

/// The supervisor of all child processes.
#[derive(Debug)]
pub(crate) struct Supervisor {
    pub(crate) pids: Pids,
    /// Cancelled before the nodes are stopped. A node that exits after that is not restarted.
    ending: CancellationToken,
    /// The role groups in shutdown order: gateways, workers, controllers. Gateways need workers to
    /// finish their requests, and workers need controllers to finish theirs.
    groups: [RoleGroup; 3],
}

impl Supervisor {
    /// Returns a supervisor for `count` nodes. None of them is started yet.
    fn new(count: usize) -> Self {
        Self {
            pids: Pids::new(count),
            ending: CancellationToken::new(),
            groups: [Role::Gateway, Role::Worker, Role::Controller].map(RoleGroup::new),
        }
    }

    /// Starts every node and keeps it running.
    pub(crate) fn start(
        nodes: Vec<SupervisedNode>,
        credentials: &Credentials,
        keys: &SupervisedKeys,
        node_env: &NodeEnv,
    ) -> anyhow::Result<Self> {
        let executable = std::env::current_exe().context("finding the hearth executable")?;
        let supervisor = Self::new(nodes.len());
        // The nodes share this machine's cores. More threads than cores would cost wakeups and have
        // no benefit.
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let threads = (cores / nodes.len().max(1)).max(1);
        for (position, node) in nodes.into_iter().enumerate() {
            let group = supervisor.groups.iter().find(|g| g.role == node.node.role);
            let group = group.expect("every role has a group");
            let keeper = NodeRestarter {
                executable: executable.clone(),
                node,
                credentials: credentials.clone(),
                keys: keys.clone(),
                pids: supervisor.pids.clone(),
                position,
                ending: supervisor.ending.clone(),
                end: group.end.clone(),
                threads,
                node_env: node_env.clone(),
            };
            group.tasks.spawn(keeper.keep());
        }
        Ok(supervisor)
    }

    /// Stops all nodes, role by role.
    pub(crate) async fn stop(self) {
        self.ending.cancel();
        for group in &self.groups {
            group.stop().await;
        }
    }
}

/// The sources of the keys with which nodes start.
#[derive(Clone, Debug)]
pub(crate) struct SupervisedKeys {
    /// The directory of the master key. The key is read at each start, because it may be rotated.
    pub(crate) data_dir: PathBuf,
    pub(crate) cluster_key: ClusterKey,
}

struct NodeRestarter {
    executable: PathBuf,
    node: SupervisedNode,
    credentials: Credentials,
    keys: SupervisedKeys,
    pids: Pids,
    position: usize,
    ending: CancellationToken,
    end: CancellationToken,
    threads: usize,
    node_env: NodeEnv,
}

impl NodeRestarter {
    async fn keep(self) {
        let mut wait = BACKOFF.first;
        loop {
            let started = self.node_env.clock.monotonic_ms();
            match self.spawn() {
                Ok(mut child) => {
                    // Take the child's stdin first, because `wait` would close it, and the child
                    // exits when its stdin closes.
                    let _tie = child.stdin.take();
                    self.pids.set(self.position, child.id().unwrap_or(0));
                    if self.watch(&mut child).await {
                        return;
                    }
                    self.pids.set(self.position, 0);
                }
                Err(error) => error!(
                    role = self.node.node.role.as_str(),
                    id = self.node.node.id,
                    "a node cannot start: {error:#}"
                ),
            }
            if self.node_env.clock.monotonic_ms().saturating_sub(started) > STEADY_MS {
                wait = BACKOFF.first;
            }
            tokio::select! {
                () = self.ending.cancelled() => return,
                () = tokio::time::sleep(wait) => {}
            }
            wait = BACKOFF.after(wait);
        }
    }

    /// Waits for the node's process to exit. Returns `true` if the node must not be restarted.
    async fn watch(&self, child: &mut Child) -> bool {
        tokio::select! {
            status = child.wait() => {
                // The signal that terminates the supervisor may also have reached its child
                // processes.
                if self.ending.is_cancelled() {
                    return true;
                }
                let log = self.node.log.display();
                warn!(role = self.node.node.role.as_str(), id = self.node.node.id, ?status, %log, "a node exited; it is restarted");
                false
            }
            () = self.end.cancelled() => {
                end_child(child, self.node.grace).await;
                true
            }
        }
    }

    fn spawn(&self) -> anyhow::Result<Child> {
        let log = logs::open(&self.node.log)?;
        let mut command = Command::new(&self.executable);
        command
            .arg(self.node.node.role.as_str())
            .arg("--config")
            .arg(&self.node.config)
            .arg("--tied")
            .stdin(Stdio::piped())
            .stdout(log.try_clone().context("sharing the log")?)
            .stderr(log)
            // The supervisor handles Ctrl-C, so the child processes must not get it.
            .process_group(0)
            .kill_on_drop(true);
        if std::env::var_os(THREADS_VAR).is_none() {
            command.env(THREADS_VAR, self.threads.to_string());
        }
        if self.node.node.role == Role::Gateway {
            command
                .env(ACCESS_KEY_VAR, &self.credentials.access_key_id)
                .env(SECRET_VAR, &self.credentials.secret_access_key)
                .env(
                    CLUSTER_KEY_VAR,
                    serde_json::to_string(&self.keys.cluster_key)?,
                );
        }
        if self.node.node.role == Role::Controller {
            command.env(MASTER_KEY_VAR, master_key::text_of_up(&self.keys.data_dir)?);
        } else {
            command.env_remove(MASTER_KEY_VAR);
        }
        command
            .spawn()
            .with_context(|| format!("starting {}", self.executable.display()))
    }
}

pub(super) async fn end_child(child: &mut Child, grace: Duration) {
    if let Some(pid) = child.id().and_then(|pid| i32::try_from(pid).ok()) {
        // SIGINT, unlike SIGTERM, tells a node that all other nodes are stopping too.
        // Harmless: the child may already have exited.
        let _ = nix::sys::signal::kill(
            nix::unistd::Pid::from_raw(pid),
            nix::sys::signal::Signal::SIGINT,
        );
    }
    if tokio::time::timeout(grace, child.wait()).await.is_err() {
        warn!(
            pid = child.id(),
            "the node did not exit in time; it is killed"
        );
        // Harmless: the child may have exited just now.
        let _ = child.kill().await;
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use tokio::sync::mpsc;

    use super::*;

    #[tokio::test]
    async fn each_role_ends_after_the_one_before_it() {
        let supervisor = Supervisor::new(0);
        let ends: Vec<CancellationToken> =
            supervisor.groups.iter().map(|g| g.end.clone()).collect();
        let (tell, mut received) = mpsc::channel(ends.len());
        for group in &supervisor.groups {
            let (end, ends, tell) = (group.end.clone(), ends.clone(), tell.clone());
            group.tasks.spawn(async move {
                end.cancelled().await;
                tokio::task::yield_now().await;
                let ending = ends.iter().filter(|end| end.is_cancelled()).count();
                tell.send(ending).await
            });
        }
        supervisor.stop().await;
        for ending in 1..=ends.len() {
            assert_eq!(received.recv().await, Some(ending));
        }
    }

    #[tokio::test]
    async fn a_node_that_ends_while_the_cluster_does_stays_down() {
        let dir = tempfile::tempdir().unwrap();
        let supervisor = Supervisor::new(1);
        let addr = SocketAddr::from(([127, 0, 0, 1], 0));
        let keeper = NodeRestarter {
            // Use `true` as the node's executable, because it exits immediately.
            executable: "true".into(),
            node: SupervisedNode {
                node: PlannedNode {
                    role: Role::Worker,
                    id: 101,
                    addr,
                    admin_addr: addr,
                    console_port: None,
                },
                config: dir.path().join("worker.toml"),
                log: dir.path().join("worker.log"),
                grace: Duration::ZERO,
            },
            credentials: Credentials {
                access_key_id: String::new(),
                secret_access_key: String::new(),
            },
            keys: SupervisedKeys {
                data_dir: dir.path().to_owned(),
                cluster_key: ClusterKey::generate(&NodeEnv::system().random),
            },
            pids: supervisor.pids.clone(),
            position: 0,
            ending: supervisor.ending.clone(),
            end: CancellationToken::new(),
            threads: 1,
            node_env: NodeEnv::system(),
        };
        supervisor.ending.cancel();
        let kept = tokio::time::timeout(Duration::from_secs(10), keeper.keep()).await;
        assert!(kept.is_ok(), "it is started again and again");
    }
}
