//! The service `hearth.v1.Cluster`.

use hearth_aws_protocol::ApiError;
use hearth_aws_protocol::protocol::rest_json::encode_error;
use hearth_core::control::{ControlReply, ControlRequest, NodeSummary};
use hearth_lambda::errors::too_busy;
use hearth_proto::status::to_status;
use hearth_proto::v1 as pb;
use http::HeaderMap;
use pb::cluster_server::Cluster as Service;
use tonic::{Request, Response, Status};
use tracing::Instrument as _;

use super::Call;
use super::status::status;
use crate::http::audit::AuditLine;
use crate::http::tracking::{TrackedRequest, request_span};

/// The implementation of the gRPC service `hearth.v1.Cluster`.
#[derive(Debug)]
pub(crate) struct ClusterService;

#[deny(clippy::missing_trait_methods)]
#[tonic::async_trait]
impl Service for ClusterService {
    async fn status(
        &self,
        request: Request<pb::StatusRequest>,
    ) -> Result<Response<pb::StatusResponse>, Status> {
        let (call, _) = Call::split(request)?;
        let (app, caller) = (call.app(), call.caller().map_err(|error| status(&error))?);
        let slot = app.admission.requests.take(1);
        let _slot = slot.ok_or_else(|| status(&too_busy()))?;
        let source = caller.source.map(|source| source.ip);
        let line = AuditLine::new(app.node_env.random.uuid(), source);
        let span = request_span(&line.request_id, &HeaderMap::new(), false);
        let mut tracked = TrackedRequest::begin(app, line, span.clone());
        tracked.line.record.service = "cluster";
        tracked.line.record.operation = Some("Status");
        tracked.line.record.set_caller(&caller);
        if !caller.is_root() || caller.account != *app.auth.root() {
            tracked.line.status = 403;
            let text =
                "Only the root user of the operator's account may read the cluster's status.";
            return Err(status(&ApiError::access_denied(text)));
        }
        let reply = app
            .controllers
            .execute(&ControlRequest::ClusterStatus)
            .instrument(span)
            .await;
        match &reply {
            Ok(_) => tracked.line.status = 200,
            Err(error) => {
                let error = ApiError::service_unavailable(error.message.as_str());
                tracked.set_response(&encode_error(&error, ""));
            }
        }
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
