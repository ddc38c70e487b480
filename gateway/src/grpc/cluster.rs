//! The service `hearth.v1.Cluster`.

use std::sync::Arc;

use hearth_core::control::{ControlReply, ControlRequest, NodeSummary};
use hearth_proto::status::to_status;
use hearth_proto::v1 as pb;
use pb::cluster_server::Cluster as Service;
use tonic::{Request, Response, Status};

use super::{caller, counted, reserve_request_slot};
use crate::app::App;

/// The implementation of the gRPC service `hearth.v1.Cluster`.
#[derive(Debug)]
pub(crate) struct ClusterService {
    app: Arc<App>,
}

impl ClusterService {
    pub(super) fn new(app: Arc<App>) -> Self {
        Self { app }
    }
}

#[tonic::async_trait]
impl Service for ClusterService {
    async fn status(
        &self,
        request: Request<pb::StatusRequest>,
    ) -> Result<Response<pb::StatusResponse>, Status> {
        let (caller, _place) = (caller(&request)?, reserve_request_slot(&self.app)?);
        let request_id = self.app.node_env.random.uuid();
        let mut counted = counted(&self.app, &caller, request_id, "cluster", "Status");
        let reply = self
            .app
            .controllers
            .execute(&ControlRequest::ClusterStatus)
            .await;
        counted.line.status = if reply.is_ok() { 200 } else { 503 };
        match reply.map_err(|error| to_status(&error))? {
            ControlReply::Cluster(cluster) => Ok(Response::new(pb::StatusResponse {
                cluster_id: cluster.cluster_id,
                leader_id: cluster.leader.unwrap_or_default(),
                term: cluster.term,
                applied_index: cluster.applied,
                nodes: cluster.nodes.into_iter().map(node).collect(),
            })),
            other => Err(Status::internal(format!("unexpected response {other:?}"))),
        }
    }
}

fn node(node: NodeSummary) -> pb::Node {
    pb::Node {
        id: node.id,
        role: node.role,
        addr: node.addr,
        alive: node.alive,
        sandboxes: node.sandboxes,
        free_memory_mib: node.free_memory_mib,
    }
}
