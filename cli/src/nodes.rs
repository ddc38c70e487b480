//! `hearth nodes`, `hearth drain` and `hearth forget`: list a cluster's nodes, and drain or forget
//! one of them.

use std::time::Duration;

use anyhow::{Context as _, bail};
use hearth_core::control::{ClusterSummary, ControlReply, ControlRequest, NodeSummary};
use hearth_node::grpc::{ClusterChannel, with_deadline};
use hearth_proto::convert::{decode_response, encode_request};
use hearth_proto::internal::v1 as pb;
use pb::cluster_admin_client::ClusterAdminClient;
use pb::control_client::ControlClient;

use crate::cli::{DrainArgs, ForgetArgs, MembersArgs, NodesArgs};
use crate::members::find;
use crate::show;

/// The timeout of a request to the controllers. It leaves time for a leader election.
const DEADLINE: Duration = Duration::from_secs(8);
/// The interval at which a draining node is polled for remaining work.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

pub(crate) async fn list(args: NodesArgs) -> anyhow::Result<()> {
    let (_, channel) = find(&args.at).await?;
    let summary = summary(channel).await?;
    let text = if args.json {
        serde_json::to_string_pretty(&summary)? + "\n"
    } else {
        table(&summary)
    };
    Ok(show(std::io::stdout(), &text)?)
}

pub(crate) async fn drain(args: DrainArgs) -> anyhow::Result<()> {
    let (addr, mut channel) = find(&args.at).await?;
    let before = summary(channel.clone()).await?;
    let node = find_node(&before, args.id, args.role.as_deref())?;
    let request = pb::DrainRequest {
        role: node.role.clone(),
        id: node.id,
        undo: args.undo,
    };
    let mut client = ClusterAdminClient::new(channel.clone());
    if let Err(status) = with_deadline(client.drain(request), DEADLINE).await {
        bail!("controller {addr} responded: {}", status.message());
    }
    if args.undo {
        println!("{} {} accepts work again", node.role, node.id);
        return Ok(());
    }
    println!(
        "{} {} finishes its current work and accepts no new work",
        node.role, node.id
    );
    if !args.wait {
        return Ok(());
    }
    let controllers = before.nodes.iter().filter(|node| node.role == "controller");
    let mut others = controllers.cycle();
    let check = async || {
        let received = summary(channel.clone()).await;
        // The controller may be restarting, so switch to another one after an error. If no other
        // controller can be reached, the same one is polled again.
        if received.is_err()
            && let Some(other) = others.next()
        {
            let at = MembersArgs {
                controller: Some(other.addr.clone()),
                ..args.at.clone()
            };
            // Harmless: the same controller is polled again, and `wait` gets its error.
            if let Ok((_, found)) = find(&at).await {
                channel = found;
            }
        }
        let left = received.map(|summary| remaining_work(&node, before.applied, &summary));
        if !matches!(left, Ok(RemainingWork::Nothing)) {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
        left
    };
    wait(&node, Duration::from_secs(args.timeout_s), check).await?;
    println!("{}", drained(&node));
    Ok(())
}

/// Waits until the node has no work left: a worker has no invocations and no sandboxes, and a
/// controller is not the leader. A gateway's open clients cannot be seen from here; only its
/// `/metrics` endpoint reports them.
async fn wait(
    node: &NodeSummary,
    limit: Duration,
    mut check: impl AsyncFnMut() -> anyhow::Result<RemainingWork>,
) -> anyhow::Result<()> {
    let mut left = Ok(RemainingWork::Work);
    let waiting = async {
        while !matches!(left, Ok(RemainingWork::Nothing)) {
            left = check().await;
        }
    };
    if tokio::time::timeout(limit, waiting).await.is_ok() {
        return Ok(());
    }
    let seconds = limit.as_secs();
    let left = left
        .with_context(|| format!("cannot confirm within {seconds} s that the node is drained"))?;
    bail!("{}", not_done(node, left, limit))
}

fn not_done(node: &NodeSummary, left: RemainingWork, limit: Duration) -> String {
    let seconds = limit.as_secs();
    match left {
        RemainingWork::Unknown => format!(
            "not done within {seconds} s: {} {} does not respond, so its remaining work is unknown; if its machine is lost, run `hearth forget`",
            node.role, node.id
        ),
        RemainingWork::Work | RemainingWork::Nothing => {
            format!("not done within {seconds} s; the node continues to drain")
        }
    }
}

/// Returns the message that is printed when the wait for a draining node is over.
fn drained(node: &NodeSummary) -> String {
    match node.role.as_str() {
        "gateway" => format!(
            "gateway {} may still respond to requests that it has accepted: hearth_gateway_in_flight on its /metrics shows them",
            node.id
        ),
        role => format!("{role} {} has nothing left to do", node.id),
    }
}

/// The remaining work of a draining node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RemainingWork {
    Nothing,
    Work,
    /// The leader has not heard from the node recently. The node may have exited, or it may still
    /// run functions while no controller can reach it.
    Unknown,
}

/// Returns the remaining work of a node. The work of a worker is known only after the worker has
/// reported to the leader. A new leader may not have received that report yet. A forgotten node has
/// no work.
fn remaining_work(node: &NodeSummary, applied: u64, summary: &ClusterSummary) -> RemainingWork {
    // Keep waiting if the responding controller is behind, as after a restart. It may not know the
    // leader, and it may not know the node until it has applied the log up to the index `applied`.
    if summary.leader.is_none() || summary.applied < applied {
        return RemainingWork::Work;
    }
    let Some(now) = summary
        .nodes
        .iter()
        .find(|now| now.id == node.id && now.role == node.role)
    else {
        return RemainingWork::Nothing;
    };
    let is_worker = now.role == "worker";
    if is_worker && !now.alive {
        return RemainingWork::Unknown;
    }
    let has_work = is_worker && (now.silent_ms.is_none() || now.in_flight > 0 || now.sandboxes > 0);
    let leads = now.role == "controller" && summary.leader == Some(now.id);
    if !now.draining || has_work || leads {
        RemainingWork::Work
    } else {
        RemainingWork::Nothing
    }
}

pub(crate) async fn forget(args: ForgetArgs) -> anyhow::Result<()> {
    forget_worker(&args.at, args.id, args.force).await?;
    println!(
        "worker {} is forgotten; its permits are free, and its certificate is revoked",
        args.id
    );
    Ok(())
}

/// Removes a worker from the cluster. Without `force`, a worker that is alive is rejected.
pub(crate) async fn forget_worker(at: &MembersArgs, id: u64, force: bool) -> anyhow::Result<()> {
    let (addr, channel) = find(at).await?;
    let request = pb::ForgetWorkerRequest { id, force };
    let mut client = ClusterAdminClient::new(channel);
    match with_deadline(client.forget_worker(request), DEADLINE).await {
        Ok(_) => Ok(()),
        Err(status) => bail!("controller {addr} responded: {}", status.message()),
    }
}

/// Sends one request to a controller.
pub(crate) async fn execute(
    channel: ClusterChannel,
    request: &ControlRequest,
) -> anyhow::Result<ControlReply> {
    let call = encode_request(request);
    let response = with_deadline(ControlClient::new(channel).execute(call), DEADLINE)
        .await
        .map_err(|status| anyhow::anyhow!("{}", status.message()))
        .context("calling a controller")?;
    Ok(decode_response(response.get_ref())?)
}

pub(crate) async fn summary(channel: ClusterChannel) -> anyhow::Result<ClusterSummary> {
    match execute(channel, &ControlRequest::ClusterStatus).await? {
        ControlReply::Cluster(summary) => Ok(summary),
        other => bail!("a controller gave an unexpected response: {other:?}"),
    }
}

/// Returns the node with this id. If several nodes have the id, the role selects one.
fn find_node(summary: &ClusterSummary, id: u64, role: Option<&str>) -> anyhow::Result<NodeSummary> {
    let found: Vec<&NodeSummary> = summary
        .nodes
        .iter()
        .filter(|node| node.id == id && role.is_none_or(|role| node.role == role))
        .collect();
    match found.as_slice() {
        [node] => Ok((*node).clone()),
        [] => bail!("the cluster has no such node {id}; see `hearth nodes`"),
        _ => bail!("several nodes have the id {id}: name one with --role"),
    }
}

/// Returns a human-readable table. Programs use `--json`.
fn table(summary: &ClusterSummary) -> String {
    let mut nodes: Vec<&NodeSummary> = summary.nodes.iter().collect();
    nodes.sort_by_key(|node| (node.role.clone(), node.id));
    let id_lengths = nodes.iter().map(|node| node.id.to_string().len());
    let id_width = id_lengths.fold(5, usize::max);
    let addr_width = nodes
        .iter()
        .map(|node| node.addr.len())
        .fold(22, usize::max);
    let mut text = format!(
        "{:>id_width$}  {:<10}  {:<addr_width$}  {:<14}  {:<8}  {:>7}  {:>9}  MEMORY FREE/ALL\n",
        "ID", "ROLE", "ADDRESS", "STATE", "RELEASE", "RUNNING", "SANDBOXES"
    );
    for node in nodes {
        let release = match node.release.as_str() {
            "" => "-",
            release => release,
        };
        text.push_str(&format!(
            "{:>id_width$}  {:<10}  {:<addr_width$}  {:<14}  {release:<8}",
            node.id,
            node.role,
            node.addr,
            state(node, summary.leader)
        ));
        if node.role == "worker" {
            text.push_str(&format!(
                "  {:>7}  {:>9}  {}/{} MiB",
                node.in_flight, node.sandboxes, node.free_memory_mib, node.memory_mib
            ));
            for (name, value) in &node.labels {
                text.push_str(&format!("  {name}={value}"));
            }
        }
        text.push('\n');
    }
    text
}

fn state(node: &NodeSummary, leader: Option<u64>) -> String {
    let is_leader = node.role == "controller" && leader == Some(node.id);
    match (node.alive, node.draining) {
        (false, _) => match node.silent_ms {
            Some(ms) => format!("silent {} s", ms / 1_000),
            None => "silent".to_owned(),
        },
        (true, true) => "draining".to_owned(),
        (true, false) if is_leader => "alive, leads".to_owned(),
        (true, false) => "alive".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(role: &str, id: u64) -> NodeSummary {
        NodeSummary {
            id,
            role: role.to_owned(),
            addr: format!("10.0.0.{id}:1"),
            alive: true,
            ..NodeSummary::default()
        }
    }

    #[test]
    fn the_table_tells_the_state_of_each() {
        let silent = NodeSummary {
            alive: false,
            silent_ms: Some(7_400),
            memory_mib: 100,
            ..node("worker", 101)
        };
        let draining = NodeSummary {
            draining: true,
            release: "0.1.0".to_owned(),
            ..node("gateway", 201)
        };
        let summary = ClusterSummary {
            leader: Some(1),
            nodes: vec![silent, draining, node("controller", 1)],
            ..ClusterSummary::default()
        };
        let text = table(&summary);
        let lines: Vec<&str> = text.lines().collect();
        assert!(
            lines[1].contains("controller") && lines[1].contains("alive, leads"),
            "{text}"
        );
        assert!(
            lines[2].contains("draining") && lines[2].contains("0.1.0"),
            "{text}"
        );
        assert!(
            lines[3].contains("silent 7 s") && lines[3].ends_with("0/100 MiB"),
            "{text}"
        );
    }

    #[test]
    fn a_worker_is_done_when_the_leader_has_heard_so_or_it_was_forgotten() {
        let left = |node: &NodeSummary| {
            let summary = ClusterSummary {
                leader: Some(1),
                nodes: vec![node.clone()],
                ..ClusterSummary::default()
            };
            remaining_work(node, 0, &summary)
        };
        let draining = |role, id| NodeSummary {
            draining: true,
            ..node(role, id)
        };
        let unheard = draining("worker", 101);
        assert_eq!(left(&unheard), RemainingWork::Work);
        let received = NodeSummary {
            silent_ms: Some(20),
            ..unheard
        };
        assert_eq!(left(&received), RemainingWork::Nothing);
        let keeps = NodeSummary {
            sandboxes: 1,
            ..received.clone()
        };
        assert_eq!(left(&keeps), RemainingWork::Work);
        let silent = NodeSummary {
            alive: false,
            ..received
        };
        assert_eq!(left(&silent), RemainingWork::Unknown);
        let text = not_done(&silent, left(&silent), Duration::from_secs(9));
        assert!(text.contains("worker 101 does not respond"), "{text}");
        let mut without = ClusterSummary {
            leader: Some(1),
            applied: 7,
            ..ClusterSummary::default()
        };
        assert_eq!(
            remaining_work(&silent, 7, &without),
            RemainingWork::Nothing,
            "forgotten"
        );
        assert_eq!(
            remaining_work(&silent, 8, &without),
            RemainingWork::Work,
            "not known yet"
        );
        without.leader = None;
        assert_eq!(remaining_work(&silent, 7, &without), RemainingWork::Work);

        assert_eq!(
            left(&node("controller", 2)),
            RemainingWork::Work,
            "not told yet"
        );
        assert_eq!(left(&draining("controller", 1)), RemainingWork::Work);
        assert_eq!(left(&draining("controller", 2)), RemainingWork::Nothing);
    }

    #[tokio::test]
    async fn a_drain_is_waited_for_while_controllers_are_restarted() {
        let rejected = || Err(anyhow::anyhow!("connection refused"));
        let mut output = [
            rejected(),
            Ok(RemainingWork::Work),
            rejected(),
            Ok(RemainingWork::Nothing),
        ]
        .into_iter();
        let (node, limit) = (node("worker", 101), Duration::from_secs(60));
        let check = async || output.next().expect("it ends when nothing is left");
        wait(&node, limit, check).await.unwrap();
        let mut output = [rejected()].into_iter();
        let check = async || match output.next() {
            Some(output) => output,
            None => std::future::pending().await,
        };
        let error = wait(&node, Duration::ZERO, check).await.unwrap_err();
        assert!(format!("{error:#}").ends_with("connection refused"));
    }

    #[test]
    fn a_drained_gateway_is_checked_by_its_metric() {
        assert!(drained(&node("gateway", 201)).contains("hearth_gateway_in_flight"));
        let worker = drained(&node("worker", 101));
        assert_eq!(worker, "worker 101 has nothing left to do");
    }

    #[test]
    fn a_node_is_named_by_its_id_and_its_role_where_that_is_not_enough() {
        let nodes = vec![node("controller", 1), node("worker", 1), node("worker", 2)];
        let summary = ClusterSummary {
            nodes,
            ..ClusterSummary::default()
        };
        assert_eq!(find_node(&summary, 2, None).unwrap().role, "worker");
        assert!(find_node(&summary, 1, None).is_err());
        assert_eq!(
            find_node(&summary, 1, Some("worker")).unwrap().role,
            "worker"
        );
        assert!(find_node(&summary, 3, None).is_err());
    }
}
