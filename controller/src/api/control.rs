//! The service for gateways and operator commands: metadata operations, capacity requests and
//! cluster status.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::{join, join_all};
use hearth_core::control::{ClusterSummary, ControlReply, ControlRequest, NodeSummary};
use hearth_core::error::{Error, ErrorCode, Result};
use hearth_core::ids::{AccountId, NodeId};
use hearth_core::limits::BATCH_REQUESTS_MAX;
use hearth_core::name::FunctionName;
use hearth_core::store::DocumentQuery;
use hearth_node::net::{Caller, Peer};
use hearth_node::tls::NodeRole;
use hearth_node::{grpc, telemetry};
use hearth_proto::internal::v1 as pb;
use hearth_proto::{convert, status};
use pb::cluster_admin_client::ClusterAdminClient;
use pb::control_client::ControlClient;
use pb::control_server::Control;
use prost::Message as _;
use tokio::sync::oneshot;
use tonic::{Request, Response, Status};
use tracing::{Instrument as _, debug_span};

use super::forward::{ControllerChannels, forwarded};
use super::operations::Operations;
use crate::leader::{LeaderEvent, LeaderWatch, NEED_DEADLINE_MS, WorkerStatus};
use crate::state::command::ClusterRole;
use crate::state::dedup::TOKEN_MAX;

/// Timeout for a capacity request that is forwarded to the leader. It is longer than the time for
/// which the leader may keep such a request waiting.
const NEED_TIMEOUT: Duration = Duration::from_millis(NEED_DEADLINE_MS + 500);
/// Time in which a controller must respond to count as alive.
const ALIVE_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for the leader's cluster status response.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// The size of a batch's responses from which further reads are left to calls of their own.
const BATCH_RESPONSE_BYTES: usize = 1 << 20;
/// The method in the span of a batch's write, which continues the trace of its own request.
const BATCH_METHOD: &str = "/hearth.internal.v1.Control/ExecuteBatch";
/// The most unbacked reservations in a response, which then has about 2 MB.
const UNBACKED_MAX: usize = 10_000;

#[derive(Clone, Debug)]
pub(crate) struct ControlService {
    pub(crate) cluster_id: String,
    pub(crate) operations: Operations,
    pub(crate) leader: LeaderWatch,
    pub(crate) controllers: ControllerChannels,
}

#[deny(clippy::missing_trait_methods)]
#[tonic::async_trait]
impl Control for ControlService {
    async fn execute(
        &self,
        call: Request<pb::ControlCall>,
    ) -> Result<Response<pb::ControlResponse>, Status> {
        let request = convert::decode_request(call.get_ref())
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        if request == ControlRequest::ClusterStatus {
            return self.status(call).await;
        }
        if let ControlRequest::GetProvisioned { account, name } = request {
            return self.provisioned(call, account, name).await;
        }
        if let ControlRequest::ListUnbackedReservations { account } = request {
            return self.unbacked(call, account).await;
        }
        let token = call.into_inner().token;
        if token.len() > TOKEN_MAX {
            return Err(Status::invalid_argument("the token is too long"));
        }
        let token = (!token.is_empty()).then_some(token);
        let response = self.operations.execute(request, token).await;
        Ok(Response::new(convert::encode_response(&response)))
    }

    async fn execute_batch(
        &self,
        batch: Request<pb::ControlBatchRequest>,
    ) -> Result<Response<pb::ControlBatchReply>, Status> {
        let calls = batch.into_inner().calls;
        if calls.len() > BATCH_REQUESTS_MAX {
            return Err(Status::invalid_argument("the batch is too long"));
        }
        let mut responses = vec![pb::ControlResponse::default(); calls.len()];
        let (mut reads, mut writes) = (Vec::new(), Vec::new());
        for (call, response) in calls.into_iter().zip(&mut responses) {
            match convert::decode_request(&call) {
                Ok(ControlRequest::QueryDocuments { account, query }) => {
                    reads.push((account, query, response));
                }
                Ok(request @ ControlRequest::Transact { .. })
                    if (1..=TOKEN_MAX).contains(&call.token.len()) =>
                {
                    let span = debug_span!("rpc", method = BATCH_METHOD);
                    telemetry::set_parent(&span, &call.traceparent);
                    writes.push(async move {
                        let write = self.operations.execute(request, Some(call.token));
                        *response = convert::encode_response(&write.instrument(span).await);
                    });
                }
                // Harmless: the gateway then calls `Execute`, which also returns the error.
                Ok(_) | Err(_) => {}
            }
        }
        join(self.read_all(reads), join_all(writes)).await;
        let leader = Some(self.operations.consensus.leader_hint());
        Ok(Response::new(pb::ControlBatchReply { responses, leader }))
    }

    async fn need_capacity(
        &self,
        request: Request<pb::NeedCapacityRequest>,
    ) -> Result<Response<pb::NeedCapacityReply>, Status> {
        if !is_from_controller(&request) {
            let gateway = request.get_ref().gateway_id;
            grpc::check_claim(request.extensions(), NodeRole::Gateway, gateway)?;
        }
        let leader = self.leader.borrow().clone();
        let Some(leader) = leader else {
            let channel = self.controllers.to_leader_once(&request)?;
            let mut client = ControlClient::new(channel);
            let call = client.need_capacity(forwarded(request.into_inner()));
            return grpc::with_deadline(call, NEED_TIMEOUT).await;
        };
        // A leader without a quorum may have been replaced. Workers then connect to the new leader
        // and functions are created there, so this controller would wrongly report that they do not
        // exist.
        if self.operations.consensus.has_lost_quorum() {
            return Err(Status::unavailable(
                "this leader cannot reach a majority of the controllers; try another one",
            ));
        }
        let (reply, response) = oneshot::channel();
        let pending = leader.send(LeaderEvent::Need {
            request: request.into_inner(),
            reply,
        });
        let response = async {
            let lost = || Status::unavailable("the leader did not respond in time; try again");
            if !pending.await {
                return Err(lost());
            }
            response.await.map_err(|_| lost())
        };
        let response = grpc::with_deadline(response, NEED_TIMEOUT).await?;
        Ok(Response::new(response))
    }
}

impl ControlService {
    /// Responds to queries after one confirmation of the leader, until the responses are large.
    async fn read_all(&self, reads: Vec<(AccountId, DocumentQuery, &mut pb::ControlResponse)>) {
        if reads.is_empty() {
            return;
        }
        let (confirmation, mut bytes) = (self.operations.confirm_reads().await, 0);
        for (account, query, response) in reads {
            let result = match &confirmation {
                Ok(reader) => Ok(ControlReply::Documents(reader.query(&account, &query))),
                Err(error) => Err(error.clone()),
            };
            *response = convert::encode_response(&result);
            bytes += response.encoded_len();
            if bytes > BATCH_RESPONSE_BYTES {
                return;
            }
        }
    }

    /// Returns the cluster's status. The leader is asked, because only it knows the health of the
    /// workers. If there is no leader, this controller responds from its copy of the replicated
    /// state.
    async fn status(
        &self,
        call: Request<pb::ControlCall>,
    ) -> Result<Response<pb::ControlResponse>, Status> {
        let leader = self.leader.borrow().clone();
        // Harmless: without the leader's response, this controller responds from its own state.
        if leader.is_none()
            && let Ok(channel) = self.controllers.to_leader_once(&call)
        {
            let mut client = ControlClient::new(channel);
            let call = client.execute(forwarded(call.into_inner()));
            if let Ok(response) = grpc::with_deadline(call, STATUS_TIMEOUT).await {
                return Ok(response);
            }
        }
        let workers = match leader {
            Some(leader) => {
                let (reply, response) = oneshot::channel();
                leader.send(LeaderEvent::Status { reply }).await;
                // Harmless: the leader task has stopped, which is the same as having no leader.
                response.await.unwrap_or_else(|_| Vec::new())
            }
            None => Vec::new(),
        };
        let response = Ok(ControlReply::Cluster(self.summary(workers).await));
        Ok(Response::new(convert::encode_response(&response)))
    }

    /// Returns the status of a function's provisioned concurrency. The requested amount comes from
    /// the replicated state, and the progress from the workers' reports to the leader.
    async fn provisioned(
        &self,
        call: Request<pb::ControlCall>,
        account: AccountId,
        name: FunctionName,
    ) -> Result<Response<pb::ControlResponse>, Status> {
        let leader = self.leader.borrow().clone();
        let Some(leader) = leader else {
            return self.forward(call).await;
        };
        let request = ControlRequest::GetFunction {
            account: account.clone(),
            name: name.clone(),
        };
        let function = match self.operations.execute(request, None).await {
            Ok(ControlReply::Function(function)) => function,
            Ok(_) => {
                return Err(Status::internal(
                    "the log returned an unexpected response to a function",
                ));
            }
            Err(error) => return Ok(Response::new(convert::encode_response(&Err(error)))),
        };
        let (reply, response) = oneshot::channel();
        let event = LeaderEvent::Provisioned {
            account,
            name,
            reply,
        };
        leader.send(event).await;
        let lost = |_| unavailable("the leader has just changed");
        let status = response.await.map_err(lost)?;
        let response = Ok(ControlReply::Provisioned { function, status });
        Ok(Response::new(convert::encode_response(&response)))
    }

    /// Returns the unbacked reservations of one account, or of all, from the leader's latest plan.
    async fn unbacked(
        &self,
        call: Request<pb::ControlCall>,
        account: Option<AccountId>,
    ) -> Result<Response<pb::ControlResponse>, Status> {
        let leader = self.leader.borrow().clone();
        let Some(leader) = leader else {
            return self.forward(call).await;
        };
        let (reply, response) = oneshot::channel();
        leader
            .send(LeaderEvent::UnbackedReservations { reply })
            .await;
        let lost = |_| unavailable("the leader has just changed");
        let unbacked = response.await.map_err(lost)?.map(|all| {
            let is_listed = |owner: &AccountId| account.as_ref().is_none_or(|id| id == owner);
            let listed = all.iter().filter(|one| is_listed(&one.account));
            listed.take(UNBACKED_MAX).cloned().collect()
        });
        let response = Ok(ControlReply::UnbackedReservations(unbacked));
        Ok(Response::new(convert::encode_response(&response)))
    }

    async fn forward(
        &self,
        call: Request<pb::ControlCall>,
    ) -> Result<Response<pb::ControlResponse>, Status> {
        let mut client = ControlClient::new(self.controllers.to_leader_once(&call)?);
        let call = client.execute(forwarded(call.into_inner()));
        grpc::with_deadline(call, STATUS_TIMEOUT).await
    }

    async fn summary(&self, workers: Vec<WorkerStatus>) -> ClusterSummary {
        let consensus = &self.operations.consensus;
        let leadership = consensus.leadership();
        let members = consensus.members();
        let mut nodes = self
            .controller_and_gateway_summaries(members.voters.into_iter().chain(members.learners))
            .await;
        let status: BTreeMap<_, _> = workers.into_iter().map(|w| (w.id, w)).collect();
        nodes.extend(consensus.read(|m| {
            let known = &m.state().nodes;
            let summary = |(id, worker): (NodeId, &crate::state::nodes::RegisteredWorker)| {
                let status = status.get(&id);
                let capacity = status.and_then(|s| s.capacity);
                let is_wanted = known.is_drain_requested(ClusterRole::Worker, id);
                NodeSummary {
                    id: id.0,
                    role: "worker".to_owned(),
                    addr: worker.registration.addr.clone(),
                    alive: worker.reachable,
                    // A worker counts its final upload as a sandbox once it knows of its drain.
                    sandboxes: status.map_or(0, |s| {
                        let is_unaware = is_wanted && worker.reachable && !s.draining;
                        s.sandboxes.max(is_unaware.into())
                    }),
                    free_memory_mib: capacity.map_or(0, |c| c.free_mib),
                    memory_mib: worker.registration.memory_mib,
                    in_flight: status.map_or(0, |s| s.in_flight),
                    draining: is_wanted || status.map_or(worker.draining, |s| s.draining),
                    silent_ms: status.map(|s| s.silent_ms),
                    release: status.map_or_else(String::new, |s| s.release.clone()),
                    labels: worker.registration.labels.clone(),
                    runtimes: status.map(|s| s.runtimes.clone()),
                    capacity,
                }
            };
            known.workers().map(summary).collect::<Vec<_>>()
        }));
        ClusterSummary {
            cluster_id: self.cluster_id.clone(),
            leader: leadership.leader.map(|(id, _)| id),
            term: leadership.term,
            applied: consensus.applied_index(),
            nodes,
        }
    }

    /// Returns the controllers, each with its health, and the gateways that read the catalog from
    /// them.
    async fn controller_and_gateway_summaries(
        &self,
        members: impl Iterator<Item = (u64, String)>,
    ) -> Vec<NodeSummary> {
        let consensus = &self.operations.consensus;
        let requested = |role, id| {
            let id = NodeId(id);
            consensus.read(|m| m.state().nodes.is_drain_requested(role, id))
        };
        let request = members.map(async |(id, addr)| {
            let response = self.query_members(&addr).await;
            (id, addr, response)
        });
        let mut nodes = Vec::new();
        let mut gateways = BTreeMap::new();
        for (id, addr, response) in join_all(request).await {
            nodes.push(NodeSummary {
                id,
                role: "controller".to_owned(),
                addr,
                alive: response.is_some() || id == consensus.node_id(),
                draining: requested(ClusterRole::Controller, id),
                release: response
                    .as_ref()
                    .map_or_else(String::new, |s| s.release.clone()),
                ..NodeSummary::default()
            });
            for gateway in response.into_iter().flat_map(|response| response.gateways) {
                gateways.insert(gateway.id, gateway);
            }
        }
        nodes.extend(gateways.into_values().map(|gateway| NodeSummary {
            id: gateway.id,
            role: "gateway".to_owned(),
            addr: gateway.addr,
            alive: true,
            draining: requested(ClusterRole::Gateway, gateway.id),
            release: gateway.release,
            ..NodeSummary::default()
        }));
        nodes
    }

    // Harmless: `None` is the result, and the status shows that controller as unreachable.
    async fn query_members(&self, addr: &str) -> Option<pb::MembersReply> {
        let channel = self.controllers.channel(addr).ok()?;
        let mut client = ClusterAdminClient::new(channel);
        let call = client.members(pb::MembersRequest {});
        let reply = grpc::with_deadline(call, ALIVE_TIMEOUT).await;
        reply.ok().map(Response::into_inner)
    }
}

/// Whether another controller forwarded the request. If so, that controller has already checked the
/// original caller.
pub(crate) fn is_from_controller<T>(request: &Request<T>) -> bool {
    let peer = request.extensions().get::<Peer>();
    peer.is_some_and(
        |peer| matches!(&peer.caller, Caller::Node(name) if name.role == NodeRole::Controller),
    )
}

/// Returns the gRPC status of an operation that cannot be executed now.
pub(super) fn unavailable(text: impl Into<String>) -> Status {
    status::to_status(&Error::new(ErrorCode::Unavailable, text))
}
