//! The live state of the cluster: its nodes, accounts and sandboxes.

use hearth_core::control::{ControlReply, ControlRequest, NodeSummary};
use hearth_kit::{Context, Error, unavailable};
use hearth_routing::{ControllerClient, FunctionContext};

use crate::access::{allows_function, check_function};
use crate::{
    Account, GetClusterRequest, GetClusterResponse, ListSandboxesRequest, ListSandboxesResponse,
    Node, VersionSandboxes,
};

const LIST_SANDBOXES: &str = "hearth:ListSandboxes";

pub(crate) async fn get(cx: &Context, _: GetClusterRequest) -> Result<GetClusterResponse, Error> {
    let controllers: &ControllerClient = cx.part();
    let reply = controllers.execute(&ControlRequest::ClusterStatus).await;
    let ControlReply::Cluster(cluster) = reply.map_err(unavailable)? else {
        return Err(Error::internal_failure(
            "The controller sent an unexpected response.",
        ));
    };
    let accounts = hearth_organizations::all_accounts(cx).await?.into_iter();
    let accounts = accounts.map(|(id, record)| Account {
        id: Some(id.to_string()),
        name: Some(record.name),
        state: Some(format!("{:?}", record.state)),
        concurrency_limit: record.concurrency.map(i64::from),
    });
    Ok(GetClusterResponse {
        cluster_id: Some(cluster.cluster_id),
        leader_id: cluster.leader.map(|id| id.to_string()),
        term: cluster.term.try_into().ok(),
        applied_index: cluster.applied.try_into().ok(),
        nodes: Some(cluster.nodes.into_iter().map(node).collect()),
        accounts: Some(accounts.collect()),
    })
}

fn node(node: NodeSummary) -> Node {
    Node {
        id: Some(node.id.to_string()),
        role: Some(node.role),
        address: Some(node.addr),
        alive: Some(node.alive),
        draining: Some(node.draining),
        release: Some(node.release),
        sandboxes: Some(node.sandboxes.into()),
        in_flight: Some(node.in_flight.into()),
        memory_mb: node.memory_mib.try_into().ok(),
        free_memory_mb: node.free_memory_mib.try_into().ok(),
    }
}

/// Responds from the workers' load reports, so it needs no controller.
pub(crate) async fn list_sandboxes(
    cx: &Context,
    input: ListSandboxesRequest,
) -> Result<ListSandboxesResponse, Error> {
    if let Some(name) = &input.function_name {
        check_function(cx, LIST_SANDBOXES, name).await?;
    }
    let invoker = &cx.part::<FunctionContext>().invoker;
    let mut versions = Vec::new();
    for ((function, version), counts) in invoker.sandbox_counts(cx.account()) {
        let is_listed = match &input.function_name {
            Some(name) => name == function.as_str(),
            None => allows_function(cx, LIST_SANDBOXES, function.as_str()).await?,
        };
        versions.extend(is_listed.then(|| VersionSandboxes {
            function_name: Some(function.to_string()),
            version: Some(version.to_string()),
            idle: counts.idle.try_into().ok(),
            busy: counts.busy.try_into().ok(),
            starting: counts.starting.try_into().ok(),
            queued: counts.queued.try_into().ok(),
        }));
    }
    Ok(ListSandboxesResponse {
        versions: Some(versions),
    })
}
