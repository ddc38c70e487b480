//! The gRPC transport of worker sessions. It passes a worker's reports to the leader task, and the
//! leader's orders back to the worker. The `leader` module interprets them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use hearth_core::ids::NodeId;
use hearth_core::provider::Labels;
use hearth_node::grpc::check_claim;
use hearth_node::net::{Caller, Peer};
use hearth_node::tls::NodeRole;
use hearth_proto::ResponseStream;
use hearth_proto::internal::v1 as pb;
use pb::worker_order::Order;
use pb::worker_registry_server::WorkerRegistry;
use pb::worker_report::Report;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Extensions, Request, Response, Status, Streaming};

use crate::leader::{LeaderEvent, LeaderWatch, ORDERS_MAX};
use crate::machine::ReplicatedState;
use crate::options::WorkerLabels;
use crate::raft::Consensus;

/// Time in which a worker must register after it connects.
const REGISTER_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum orders queued between this service and the connection.
const OUT_MAX: usize = 16;

#[derive(Clone, Debug)]
pub(crate) struct RegistryService {
    consensus: Consensus<ReplicatedState>,
    leader: LeaderWatch,
    labels: Arc<WorkerLabels>,
    stop: CancellationToken,
    sessions: Arc<AtomicU64>,
}

type OrderSender = mpsc::Sender<Result<pb::WorkerOrder, Status>>;

impl RegistryService {
    pub(crate) fn new(
        consensus: Consensus<ReplicatedState>,
        leader: LeaderWatch,
        labels: WorkerLabels,
        stop: CancellationToken,
    ) -> Self {
        Self {
            consensus,
            leader,
            labels: Arc::new(labels),
            stop,
            sessions: Arc::default(),
        }
    }

    /// Returns the order that redirects the worker to the leader.
    fn not_leader(&self) -> pb::WorkerOrder {
        let leader = self.consensus.leader();
        // The known leader may be this node itself, if its leader task has not started yet. The
        // worker then simply reconnects here.
        let (leader_id, leader_addr) = leader.unwrap_or_default();
        pb::WorkerOrder {
            order: Some(Order::NotLeader(pb::NotLeader {
                leader_id,
                leader_addr,
            })),
        }
    }

    /// Checks that a worker registers with its own id, and with labels that it may have.
    fn check_registration(
        &self,
        caller: &Extensions,
        register: &pb::RegisterWorker,
    ) -> Result<(), Status> {
        let worker = NodeId(register.node_id);
        check_claim(caller, NodeRole::Worker, worker.0)?;
        // Without TLS, every caller can also act as the operator.
        if caller
            .get::<Peer>()
            .is_none_or(|peer| peer.caller == Caller::Unknown)
        {
            return Ok(());
        }
        let configured = self.labels.get(worker);
        let labels: Labels = register.labels.clone().into_iter().collect();
        if self
            .consensus
            .read(|m| m.state().nodes.accepts_labels(worker, &labels, configured))
        {
            return Ok(());
        }
        let words: Vec<String> = labels.iter().map(|(k, v)| format!("{k}={v}")).collect();
        Err(Status::permission_denied(format!(
            "worker {worker} has labels that differ from the approved ones: restore them, or approve them with `hearth label {worker} {}`",
            words.join(" ")
        )))
    }

    async fn session(
        &self,
        caller: &Extensions,
        mut reports: Streaming<pb::WorkerReport>,
        out: &OrderSender,
    ) {
        let leader = self.leader.borrow().clone();
        let Some(leader) = leader else {
            let _closed = out.send(Ok(self.not_leader())).await;
            return;
        };
        let first = tokio::time::timeout(REGISTER_TIMEOUT, reports.message()).await;
        let Ok(Ok(Some(pb::WorkerReport {
            report: Some(Report::Register(register)),
        }))) = first
        else {
            let status = Status::invalid_argument("a session begins with a registration");
            let _closed = out.send(Err(status)).await;
            return;
        };
        let worker = register.node_id;
        if let Err(status) = self.check_registration(caller, &register) {
            let _closed = out.send(Err(status)).await;
            return;
        }
        let session = self.sessions.fetch_add(1, Ordering::Relaxed);
        let (orders, mut inbox) = mpsc::channel(ORDERS_MAX);
        let open = LeaderEvent::Open {
            session,
            register,
            orders,
        };
        let mut is_open = leader.send(open).await;
        while is_open {
            is_open = tokio::select! {
                order = inbox.recv() => match order {
                    Some(order) => out.send(Ok(order)).await.is_ok(),
                    None => break,
                },
                message = reports.message() => match message {
                    Ok(Some(pb::WorkerReport { report: Some(report) })) => {
                        leader.send(LeaderEvent::Report { session, worker, report }).await
                    }
                    // Ignore a kind of report that this release does not know. It comes from a
                    // worker of a newer release.
                    Ok(Some(pb::WorkerReport { report: None })) => true,
                    // Harmless: the session closes. The worker logs the cause and reconnects.
                    Ok(None) | Err(_) => false,
                },
                () = out.closed() => false,
            };
        }
        leader.send(LeaderEvent::Closed { session, worker }).await;
        let _closed = out.send(Ok(self.not_leader())).await;
    }
}

#[deny(clippy::missing_trait_methods)]
#[tonic::async_trait]
impl WorkerRegistry for RegistryService {
    async fn session(
        &self,
        request: Request<Streaming<pb::WorkerReport>>,
    ) -> Result<Response<ResponseStream<pb::WorkerOrder>>, Status> {
        let (out, stream) = mpsc::channel(OUT_MAX);
        let service = self.clone();
        let caller = request.extensions().clone();
        let reports = request.into_inner();
        tokio::spawn(async move {
            tokio::select! {
                () = service.stop.cancelled() => {}
                // Do not cancel the session future when the worker disconnects, because it must
                // still report the disconnection to the leader task.
                () = Self::session(&service, &caller, reports, &out) => {}
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(stream))))
    }
}
