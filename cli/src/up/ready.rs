//! Waits for a starting cluster, and writes the ready file, which tells programs that the cluster
//! is serving.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, bail};
use hearth_node::NodeEnv;
use hearth_node::data_dir::write_atomic;
use http_body_util::{BodyExt as _, Empty};
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use serde::Serialize;
use tracing::warn;

use super::logs;
use super::plan::{ClusterPlan, PlannedNode, Role};
use super::screen::{self, StartupProgress};
use super::supervise::Pids;
use crate::cli::{MembersArgs, UpArgs};
use crate::credentials::Credentials;
use crate::{root_key, show};

/// The longest wait for a newly created cluster to become ready.
const FIRST_READY: Duration = Duration::from_secs(120);
/// The longest wait for all nodes of a cluster that has run before. After this time, the cluster
/// continues without the nodes that are not ready.
const ALL_READY: Duration = Duration::from_secs(30);
/// The time between two checks of the nodes. A check is one loopback request per node.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The time between two checks while all nodes are ready and no process has exited.
const QUIET_INTERVAL: Duration = Duration::from_secs(5);
/// The longest wait for a node's readiness response.
const REQUEST_DEADLINE: Duration = Duration::from_secs(1);

/// The data needed to wait for a starting cluster and to report that it is ready.
#[derive(Debug)]
pub(crate) struct ReadinessReporter<'a> {
    pub(crate) args: &'a UpArgs,
    pub(crate) cluster: &'a ClusterPlan,
    pub(crate) credentials: &'a Credentials,
    /// Whether the cluster existed before this start. An existing cluster continues even if a node
    /// does not become ready.
    pub(crate) known: bool,
    /// Whether a person watches the start on a terminal.
    pub(crate) is_watched: bool,
}

/// The pids of all nodes, and whether each is ready.
#[derive(Clone, Debug, PartialEq, Eq)]
struct NodeStatuses {
    pids: Vec<u32>,
    ready: Vec<bool>,
}

/// The node statuses that the ready file currently holds, and whether its last update failed.
#[derive(Debug)]
struct ReadyFileState {
    seen: NodeStatuses,
    /// Whether the last attempt to replace the file failed. Only the first failure is logged.
    is_failing: bool,
}

#[derive(Serialize)]
struct ReadyFile<'a> {
    endpoint: String,
    endpoints: Vec<String>,
    consoles: Vec<String>,
    access_key_id: &'a str,
    secret_access_key: &'a str,
    region: &'a str,
    account_id: &'a str,
    nodes: Vec<ReadyNode<'a>>,
}

#[derive(Serialize)]
struct ReadyNode<'a> {
    #[serde(flatten)]
    node: &'a PlannedNode,
    pid: u32,
    ready: bool,
}

impl ReadinessReporter<'_> {
    /// Waits until the cluster is ready, reports that in the ready file and on standard output, and
    /// then keeps the ready file up to date. It returns only if the start fails, and never once the
    /// cluster has been reported ready.
    pub(crate) async fn when_ready(&self, pids: &Pids, node_env: &NodeEnv) -> anyhow::Result<()> {
        let seen = self.first_ready(pids, node_env).await?;
        let at = MembersArgs {
            data_dir: Some(self.args.data_dir.clone()),
            ..MembersArgs::default()
        };
        let rotated = if self.known {
            root_key::refresh(&at).await
        } else {
            None
        };
        let current = ReadinessReporter {
            credentials: rotated.as_ref().unwrap_or(self.credentials),
            ..*self
        };
        current.report(seen, pids, node_env).await
    }

    async fn report(
        &self,
        seen: NodeStatuses,
        pids: &Pids,
        node_env: &NodeEnv,
    ) -> anyhow::Result<()> {
        self.write_ready_file(&seen)?;
        let text = screen::next_steps(self)
            + screen::localhost_note(self.args).await
            + &Box::pin(screen::console(self)).await;
        if let Err(error) = show(std::io::stdout(), &text) {
            // Standard output may be a file on a full disk. That is no reason to stop the cluster,
            // so only warn.
            warn!(%error, "the cluster is ready, but standard output cannot be written");
        }
        let mut written = ReadyFileState {
            seen,
            is_failing: false,
        };
        if self.args.ready_file.is_none() {
            return std::future::pending().await;
        }
        loop {
            if written.is_failing || written.seen.ready.contains(&false) {
                tokio::time::sleep(POLL_INTERVAL).await;
            } else {
                tokio::select! {
                    () = hearth_node::clock::tick(&node_env.clock, QUIET_INTERVAL) => {}
                    () = pids.changed_from(&written.seen.pids) => {}
                }
            }
            let seen = self.check(pids).await;
            if pids.all() == seen.pids {
                self.update(&mut written, seen);
            }
        }
    }

    async fn first_ready(&self, pids: &Pids, node_env: &NodeEnv) -> anyhow::Result<NodeStatuses> {
        let started = node_env.clock.monotonic_ms();
        let mut is_warned = false;
        let mut progress = StartupProgress::default();
        loop {
            let seen = self.check(pids).await;
            let waited =
                Duration::from_millis(node_env.clock.monotonic_ms().saturating_sub(started));
            let next = next(self.cluster, &seen.ready, waited, self.known);
            if self.is_watched {
                screen::print(&progress.lines(self.cluster, &seen.ready));
            }
            match next {
                StartupStep::GiveUp => bail!("{}", self.late_nodes_message(&seen.ready, waited)),
                StartupStep::GoOn | StartupStep::WaitOn if !is_warned => {
                    warn!("{}", self.late_nodes_message(&seen.ready, waited));
                    is_warned = true;
                }
                StartupStep::Announce
                | StartupStep::GoOn
                | StartupStep::Wait
                | StartupStep::WaitOn => {}
            }
            if matches!(next, StartupStep::Announce | StartupStep::GoOn) && pids.all() == seen.pids
            {
                return Ok(seen);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn check(&self, pids: &Pids) -> NodeStatuses {
        let pids = pids.all();
        let ready = self.readiness(&pids).await;
        NodeStatuses { pids, ready }
    }

    /// Replaces the ready file if its content is out of date. A failure does not stop the cluster:
    /// the next check retries.
    fn update(&self, written: &mut ReadyFileState, seen: NodeStatuses) {
        if written.seen == seen {
            return;
        }
        let replaced = self.write_ready_file(&seen);
        if let Err(error) = &replaced
            && !written.is_failing
        {
            warn!("the ready file is out of date: {error:#}");
        }
        written.is_failing = replaced.is_err();
        if replaced.is_ok() {
            written.seen = seen;
        }
    }

    async fn readiness(&self, pids: &[u32]) -> Vec<bool> {
        let requests = self
            .cluster
            .nodes
            .iter()
            .zip(pids)
            .map(|(node, pid)| async move { *pid != 0 && is_ready(node).await });
        futures::future::join_all(requests).await
    }

    /// Writes the ready file atomically, so that programs never read half of it.
    fn write_ready_file(&self, seen: &NodeStatuses) -> anyhow::Result<()> {
        let Some(path) = &self.args.ready_file else {
            return Ok(());
        };
        let nodes = self
            .cluster
            .nodes
            .iter()
            .zip(seen.pids.iter().zip(&seen.ready))
            .map(|(node, (pid, ready))| ReadyNode {
                node,
                pid: *pid,
                ready: *ready,
            })
            .collect();
        let endpoints: Vec<String> = super::addresses(self.cluster, Role::Gateway)
            .map(|addr| self.args.url(addr))
            .collect();
        let file = ReadyFile {
            endpoint: endpoints
                .first()
                .cloned()
                .context("a cluster has a gateway")?,
            endpoints,
            consoles: self.consoles(),
            access_key_id: &self.credentials.access_key_id,
            secret_access_key: &self.credentials.secret_access_key,
            region: &self.cluster.region,
            account_id: &self.cluster.account_id,
            nodes,
        };
        let bytes = serde_json::to_vec_pretty(&file).context("encoding the ready file")?;
        write_atomic(path, &bytes, 0o600).with_context(|| format!("writing {}", path.display()))
    }

    /// Returns the URLs of the gateways' consoles.
    pub(super) fn consoles(&self) -> Vec<String> {
        let gateways = self
            .cluster
            .nodes
            .iter()
            .filter(|n| n.role == Role::Gateway);
        let urls = gateways.filter_map(|node| {
            // Harmless: the same options were built without an error when the gateway started.
            let options = super::configs::gateway(self.args, self.cluster, node, None).ok()?;
            Some(self.args.url(options.console.address()?))
        });
        urls.collect()
    }

    /// Returns the path to show for the logs: the single log file if the cluster runs in one
    /// process on a terminal, and otherwise the directory of the nodes' logs.
    pub(super) fn log_files(&self) -> PathBuf {
        let logs = self.args.data_dir.join(logs::DIR);
        if self.cluster.is_one_process() {
            logs.join(logs::SUPERVISOR_LOG)
        } else {
            logs
        }
    }

    /// Returns the names of the nodes that are not ready, and the location of their log.
    fn late_nodes_message(&self, ready: &[bool], waited: Duration) -> String {
        let nodes = self.cluster.nodes.iter().zip(ready);
        let missing: Vec<String> = nodes
            .filter(|(_, ready)| !**ready)
            .map(|(node, _)| format!("{} {}", node.role.as_str(), node.id))
            .collect();
        let log = if self.cluster.is_one_process() && !self.is_watched {
            "the log on standard error".to_owned()
        } else {
            self.log_files().display().to_string()
        };
        let (seconds, missing) = (waited.as_secs(), missing.join(", "));
        format!("not ready after {seconds} s: {missing}; see {log}")
    }
}

/// The next action while waiting for a starting cluster. It depends on which nodes are ready.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StartupStep {
    /// Report the cluster as ready, because all nodes are.
    Announce,
    /// Continue without the late nodes, because enough others are ready.
    GoOn,
    Wait,
    /// Keep waiting past the deadline. Too few nodes are ready, but the late ones may still
    /// recover.
    WaitOn,
    /// The start fails. A new cluster that does not become ready is misconfigured, and its operator
    /// is there to see the error.
    GiveUp,
}

fn next(cluster: &ClusterPlan, ready: &[bool], waited: Duration, known: bool) -> StartupStep {
    if ready.iter().all(|ready| *ready) {
        return StartupStep::Announce;
    }
    let limit = if known { ALL_READY } else { FIRST_READY };
    if waited <= limit {
        StartupStep::Wait
    } else if !known {
        StartupStep::GiveUp
    } else if can_serve(cluster, ready) {
        StartupStep::GoOn
    } else {
        StartupStep::WaitOn
    }
}

/// Whether the cluster can serve clients. For this a majority of the controllers, a worker and a
/// gateway must be ready.
fn can_serve(cluster: &ClusterPlan, ready: &[bool]) -> bool {
    let count = |role| {
        let nodes = cluster.nodes.iter().zip(ready);
        nodes.filter(|(n, ready)| n.role == role && **ready).count()
    };
    let controllers = super::addresses(cluster, Role::Controller).count();
    count(Role::Controller) > controllers / 2 && count(Role::Worker) > 0 && count(Role::Gateway) > 0
}

/// Whether a node's `/readyz` returns success in time. A gateway must also know of a worker, so that
/// the first invocation does not have to wait.
// Harmless: a starting node does not respond, and one that never does is reported by name.
async fn is_ready(node: &PlannedNode) -> bool {
    let ask = async {
        let uri = format!("http://{}/readyz", node.admin_addr).parse().ok()?;
        let client: Client<_, Empty<hyper::body::Bytes>> =
            Client::builder(TokioExecutor::new()).build_http();
        let response = client.get(uri).await.ok()?;
        let ok = response.status().is_success();
        let body = response.into_body().collect().await.ok()?.to_bytes();
        Some(ok && !String::from_utf8_lossy(&body).contains("0 of 0 workers"))
    };
    tokio::time::timeout(REQUEST_DEADLINE, ask)
        .await
        .ok()
        .flatten()
        .unwrap_or(false)
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use clap::Parser as _;

    use super::*;
    use crate::cli::{Cli, Command};

    fn cluster(nodes: &[(Role, u64)]) -> ClusterPlan {
        let node = |&(role, id)| PlannedNode {
            role,
            id,
            addr: SocketAddr::from(([127, 0, 0, 1], 1)),
            admin_addr: SocketAddr::from(([127, 0, 0, 1], 2)),
            console_port: None,
        };
        ClusterPlan {
            cluster_id: "c".to_owned(),
            region: "us-east-1".to_owned(),
            account_id: "000000000000".to_owned(),
            nodes: nodes.iter().map(node).collect(),
        }
    }

    fn no_credentials() -> Credentials {
        Credentials {
            access_key_id: String::new(),
            secret_access_key: String::new(),
        }
    }

    #[test]
    fn an_error_names_the_nodes_that_are_late_and_their_log() {
        let mut cluster = cluster(&[
            (Role::Controller, 1),
            (Role::Worker, 101),
            (Role::Gateway, 201),
        ]);
        let Command::Up(args) = Cli::parse_from(["hearth", "up", "--data-dir", "/data"]).command
        else {
            panic!("that is another command");
        };
        let late = |cluster: &ClusterPlan, is_watched, ready: &[bool]| {
            let announcement = ReadinessReporter {
                args: &args,
                cluster,
                credentials: &no_credentials(),
                known: true,
                is_watched,
            };
            announcement.late_nodes_message(ready, Duration::from_secs(7))
        };
        let one = [true, false, true];
        let text = "not ready after 7 s: worker 101; see ";
        let on_standard_error = format!("{text}the log on standard error");
        assert_eq!(late(&cluster, false, &one), on_standard_error);
        assert_eq!(
            late(&cluster, true, &one),
            format!("{text}/data/logs/up.log")
        );

        cluster.nodes.push(cluster.nodes[2].clone());
        let text = late(&cluster, false, &[true, false, true, false]);
        assert!(
            text.ends_with(": worker 101, gateway 201; see /data/logs"),
            "{text}"
        );
    }

    /// A controller that has lost its disk and a gateway that drains never become ready.
    #[test]
    fn a_known_cluster_goes_on_without_a_node_and_a_new_one_is_given_up() {
        let cluster = cluster(&[
            (Role::Controller, 1),
            (Role::Controller, 2),
            (Role::Controller, 3),
            (Role::Worker, 101),
            (Role::Gateway, 201),
            (Role::Gateway, 202),
        ]);
        let all = [true; 6];
        let enough = [true, true, false, true, false, true];
        let no_majority = [true, false, false, true, true, true];
        let no_worker = [true, true, true, false, true, true];
        let no_gateway = [true, true, true, true, false, false];
        let late = FIRST_READY + Duration::from_secs(1);
        for (ready, waited, known, expected) in [
            (all, Duration::ZERO, false, StartupStep::Announce),
            (all, late, true, StartupStep::Announce),
            (enough, FIRST_READY, false, StartupStep::Wait),
            (enough, late, false, StartupStep::GiveUp),
            (enough, ALL_READY, true, StartupStep::Wait),
            (enough, late, true, StartupStep::GoOn),
            (no_majority, late, true, StartupStep::WaitOn),
            (no_worker, late, true, StartupStep::WaitOn),
            (no_gateway, late, true, StartupStep::WaitOn),
        ] {
            let found = next(&cluster, &ready, waited, known);
            assert_eq!(found, expected, "{ready:?} {waited:?} {known}");
        }
    }

    #[test]
    fn a_ready_file_that_cannot_be_replaced_is_tried_again() {
        let dir = tempfile::tempdir().unwrap();
        let run_dir = dir.path().join("run");
        let file = run_dir.join("ready.json");
        let words = ["hearth", "up", "--ready-file", file.to_str().unwrap()];
        let Command::Up(args) = Cli::parse_from(words).command else {
            panic!("that is another command");
        };
        let announcement = ReadinessReporter {
            args: &args,
            cluster: &cluster(&[(Role::Gateway, 201)]),
            credentials: &no_credentials(),
            known: true,
            is_watched: false,
        };
        let seen = |ready| NodeStatuses {
            pids: vec![7],
            ready: vec![ready],
        };
        let mut written = ReadyFileState {
            seen: seen(true),
            is_failing: false,
        };
        announcement.update(&mut written, seen(false));
        assert!(written.is_failing && written.seen == seen(true));

        std::fs::create_dir(&run_dir).unwrap();
        announcement.update(&mut written, seen(false));
        assert!(!written.is_failing && written.seen == seen(false));
        let text = std::fs::read_to_string(&file).unwrap();
        assert!(text.contains("\"ready\": false"), "{text}");
    }
}
