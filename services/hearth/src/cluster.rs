//! The live state of the cluster: its nodes, accounts, sandboxes and reservations.

use hearth_core::capacity;
use hearth_core::control::{ControlReply, ControlRequest, NodeSummary};
use hearth_core::error::ErrorCode;
use hearth_kit::{Context, Error, unavailable};
use hearth_routing::{ControllerClient, FunctionContext};

use crate::access::{allows_function, check_function};
use crate::{
    Account, Capacity, GetClusterRequest, GetClusterResponse, ListSandboxesRequest,
    ListSandboxesResponse, ListUnbackedReservationsRequest, ListUnbackedReservationsResponse, Node,
    UnbackedReservation, VersionSandboxes,
};

const LIST_SANDBOXES: &str = "hearth:ListSandboxes";
const LIST_UNBACKED: &str = "hearth:ListUnbackedReservations";
const UNEXPECTED_REPLY: &str = "The controller sent an unexpected response.";

pub(crate) async fn get(cx: &Context, _: GetClusterRequest) -> Result<GetClusterResponse, Error> {
    let controllers: &ControllerClient = cx.part();
    let reply = controllers.execute(&ControlRequest::ClusterStatus).await;
    let ControlReply::Cluster(cluster) = reply.map_err(unavailable)? else {
        return Err(Error::internal_failure(UNEXPECTED_REPLY));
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
        capacity: capacity::Capacity::for_cluster(&cluster.nodes).map(capacity_output),
        nodes: Some(cluster.nodes.into_iter().map(node).collect()),
        accounts: Some(accounts.collect()),
    })
}

fn capacity_output(capacity: capacity::Capacity) -> Capacity {
    Capacity {
        memory_mb: capacity.total_mib.try_into().ok(),
        used_memory_mb: capacity.used_mib.try_into().ok(),
        charged_memory_mb: capacity.charged_mib.try_into().ok(),
        reserved_memory_mb: capacity.reserved_mib.try_into().ok(),
        free_memory_mb: capacity.free_mib.try_into().ok(),
        saturation_percent: Some(capacity.saturation_percent().into()),
    }
}

fn node(node: NodeSummary) -> Node {
    let capacity = node.capacity.filter(|_| node.alive);
    let capacity = capacity.map(capacity_output).unwrap_or_default();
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
        used_memory_mb: capacity.used_memory_mb,
        charged_memory_mb: capacity.charged_memory_mb,
        reserved_memory_mb: capacity.reserved_memory_mb,
        free_memory_mb: node.free_memory_mib.try_into().ok(),
        saturation_percent: capacity.saturation_percent,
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

pub(crate) async fn list_unbacked_reservations(
    cx: &Context,
    input: ListUnbackedReservationsRequest,
) -> Result<ListUnbackedReservationsResponse, Error> {
    if let Some(name) = &input.function_name {
        check_function(cx, LIST_UNBACKED, name).await?;
    }
    let account = Some(cx.account().clone());
    let request = ControlRequest::ListUnbackedReservations { account };
    let reply = cx.part::<ControllerClient>().execute(&request).await;
    let ControlReply::UnbackedReservations(unbacked) = reply.map_err(unavailable)? else {
        return Err(Error::internal_failure(UNEXPECTED_REPLY));
    };
    let Some(unbacked) = unbacked else {
        let text = "a new leader waits for workers";
        return Err(unavailable(hearth_core::Error::new(
            ErrorCode::Unavailable,
            text,
        )));
    };
    let mut reservations = Vec::new();
    for one in unbacked {
        let is_listed = match &input.function_name {
            Some(name) => name == one.function.as_str(),
            None => allows_function(cx, LIST_UNBACKED, one.function.as_str()).await?,
        };
        reservations.extend(is_listed.then(|| UnbackedReservation {
            function_name: Some(one.function.to_string()),
            requested: Some(one.requested.into()),
            backed: Some(one.backed.into()),
            sandbox_memory_mb: Some(one.sandbox_mib.into()),
            message: Some(format!("{one}. {}", one.advice())),
        }));
    }
    Ok(ListUnbackedReservationsResponse {
        reservations: Some(reservations),
    })
}
