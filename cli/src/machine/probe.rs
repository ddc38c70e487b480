//! Queries about the state of local nodes and of the controllers. They need no operator's
//! certificate, so they work on every machine.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use hearth_core::architecture::NATIVE;
use hearth_core::runtime::RuntimeArchive;
use hearth_node::NodeEnv;
use hearth_node::grpc::{ChannelOptions, ClusterIdentity, channel, with_deadline};
use hearth_node::net::SharedNet;
use hearth_node::tls::NodeRole;
use hearth_proto::internal::v1 as pb;
use pb::trust_client::TrustClient;
use serde::Deserialize;

use super::{LocalNode, Machine};
use crate::trust::operator;

const DEADLINE: Duration = Duration::from_secs(3);

/// The state of one member of the controllers.
#[derive(Clone, Debug)]
pub(crate) struct ControllerState {
    pub(crate) address: String,
    /// Its report, or the reason why there is none.
    pub(crate) report: Result<ControllerReport, String>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct ControllerReport {
    pub(crate) release: String,
    pub(crate) has_leader: bool,
    /// The least difference between its clock and the local one that explains its response.
    pub(crate) skew_ms: u64,
    /// The addresses of all controllers.
    pub(crate) members: Vec<String>,
    pub(crate) backups: Option<pb::BackupStatus>,
    /// The names of revoked nodes.
    pub(crate) revoked: Vec<String>,
    /// Only the certificate of a controller gets them, and not from an earlier release.
    pub(crate) recent_callers: Option<pb::RecentCallers>,
}

/// Returns the body of a page on a node's admin port, whatever its status.
pub(crate) async fn admin_page(node: &LocalNode, path: &str) -> anyhow::Result<String> {
    let client = reqwest::Client::builder().no_proxy().timeout(DEADLINE);
    let client = client.tls_certs_only(Vec::new()).build()?;
    let url = format!("http://{}{path}", node.admin_listen);
    Ok(client.get(url).send().await?.text().await?)
}

/// Returns the reason why a node is not ready, or `None` if it is ready.
///
/// # Errors
/// The node does not respond.
pub(crate) async fn readiness(node: &LocalNode) -> anyhow::Result<Option<String>> {
    #[derive(Deserialize)]
    struct HealthReport {
        ok: bool,
        conditions: BTreeMap<String, Condition>,
    }
    #[derive(Deserialize)]
    struct Condition {
        ready: bool,
        reason: String,
    }
    let report: HealthReport = serde_json::from_str(&admin_page(node, "/readyz").await?)?;
    let failed = report.conditions.into_values().filter(|c| !c.ready);
    let reasons: Vec<_> = failed.map(|condition| condition.reason).collect();
    Ok((!report.ok).then(|| reasons.join("; ")))
}

/// Queries all controllers with the certificate of one of the machine's nodes.
pub(crate) async fn controllers_of(machine: &Machine) -> anyhow::Result<Vec<ControllerState>> {
    let nodes = machine.nodes()?;
    let node = nodes.first().context("a machine has a node")?;
    let net = operator::net_from_dir(&node.tls_dir, NodeRole::Controller)?;
    Ok(controllers(&net, &machine.known_controllers()?).await)
}

/// Queries all controllers. The `known` ones name the current members, unless none responds.
pub(crate) async fn controllers(net: &SharedNet, known: &[String]) -> Vec<ControllerState> {
    let query_all = async |addresses: &[String]| {
        let queries = addresses.iter().map(async |address| ControllerState {
            address: address.clone(),
            report: query(net, address).await.map_err(|e| e.to_string()),
        });
        futures::future::join_all(queries).await
    };
    let first = query_all(known).await;
    // Harmless: the returned states have the error of each controller that does not respond.
    let reports = first.iter().filter_map(|state| state.report.as_ref().ok());
    let reports = reports.filter(|report| !report.members.is_empty());
    match reports.min_by_key(|report| !report.has_leader) {
        Some(report) => query_all(&report.members).await,
        None => first,
    }
}

pub(super) async fn query(net: &SharedNet, address: &str) -> anyhow::Result<ControllerReport> {
    let identity = ClusterIdentity::unknown();
    let channel = channel(net, address, &ChannelOptions::default(), &identity)?;
    let (mut client, clock) = (TrustClient::new(channel), NodeEnv::system().clock);
    let sent_ms = clock.unix_ms();
    let reply = with_deadline(client.bundle(pb::BundleRequest {}), DEADLINE).await;
    let reply = reply.map_err(|s| anyhow!("{}", s.message()))?.into_inner();
    let behind_ms = sent_ms.saturating_sub(reply.now_ms);
    Ok(ControllerReport {
        release: reply.release,
        has_leader: reply.has_leader,
        skew_ms: behind_ms.max(reply.now_ms.saturating_sub(clock.unix_ms())),
        members: reply.controllers,
        backups: reply.backups,
        revoked: reply.revoked,
        recent_callers: reply.recent_callers,
    })
}

/// Returns the names of the runtimes that the cluster distributes to a local worker.
pub(super) async fn distributed_runtimes(
    worker: &LocalNode,
    controller: &str,
) -> anyhow::Result<Vec<String>> {
    let net = operator::net_from_dir(&worker.tls_dir, NodeRole::Controller)?;
    let identity = ClusterIdentity::unknown();
    let channel = channel(&net, controller, &ChannelOptions::default(), &identity)?;
    let mut client = pb::catalog_client::CatalogClient::new(channel);
    let reply = with_deadline(
        client.runtime_archives(pb::RuntimeArchivesRequest {}),
        DEADLINE,
    )
    .await;
    let archives = reply
        .map_err(|s| anyhow!("{}", s.message()))?
        .into_inner()
        .archives;
    let archives = archives
        .iter()
        .map(|json| serde_json::from_slice::<RuntimeArchive>(json))
        .collect::<Result<Vec<_>, _>>()
        .context("reading the cluster's list of runtimes")?;
    let native = archives
        .into_iter()
        .filter(|archive| archive.architecture == NATIVE);
    Ok(native.map(|archive| archive.runtime).collect())
}
