//! The client for the controllers. Any controller can serve a request. If one does not respond
//! soon, the next one is tried in parallel. Unresponsive controllers are tried last
//! (`crate::rules::hedge`).
//!
//! Every operation is retried within a deadline. A write has a token, by which the controllers
//! execute it only once. Otherwise a retry could overwrite another client's confirmed write.
//!
//! Concurrent reads of documents share a call, and so do transactions (ADR 82).
//!
//! Code packages are transferred in `blobs`.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::time::Duration;

use arc_swap::ArcSwap;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use hearth_core::control::{ControlReply, ControlRequest};
use hearth_core::error::{ErrorCode, Result};
use hearth_core::ids::{AccountId, MonotonicMs};
use hearth_core::store::DocumentQuery;
use hearth_node::grpc::{ClusterChannel as Channel, is_no_response, with_deadline};
use hearth_node::{NodeEnv, telemetry};
use hearth_proto::convert::{decode_response, encode_request};
use hearth_proto::internal::v1 as pb;
use pb::catalog_client::CatalogClient;
use pb::control_client::ControlClient;
use tonic::Status;
use tracing::{Span, info, warn};

use crate::batcher::{Batcher, TaskSet};
use crate::channel::{Dialer, MESSAGE_MAX_BYTES};
use crate::leaders::{BatchResponse, LeaderHint};
use crate::messages::MessageBatchers;
use crate::rejections::UpgradeRejections;
use crate::rules::hedge::{self, CONCURRENT_MAX, ControllerStatus, HEDGE_AFTER_MS};
use crate::write_scheduler::WriteScheduler;

/// The time limit for one attempt at one controller: longer than a commit under load, shorter than
/// the timeout of an SDK.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
/// The time limit for the leader's response to a permit request. Invocations wait for it.
const CAPACITY_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause before all controllers are tried again, while they elect a leader.
const ROUND_PAUSE: Duration = Duration::from_millis(100);
pub(crate) const HEDGE_AFTER: Duration = Duration::from_millis(HEDGE_AFTER_MS);
/// The time between two checks of whether a leader can be reached, milliseconds.
const PROBE_EVERY_MS: u64 = 2_000;
/// The maximum number of controllers that the client tracks. It is generous: a cluster has at most
/// five voters, plus some learners and the configured addresses.
const CONTROLLERS_MAX: usize = 32;

#[derive(Debug)]
pub(crate) struct ControllerPeer {
    addr: String,
    channel: Channel,
    /// The gateway's monotonic time when the controller last failed to respond. It is stored plus
    /// one, so that 0 can mean that the last attempt got a response.
    failed_at: AtomicU64,
    /// Whether the controller has responded, and has not been late since. Only then do batches go to
    /// it because it leads.
    is_reachable: AtomicBool,
    /// The gateway's monotonic time from which the controller may be probed again.
    probe_from: AtomicU64,
    /// The node id in the controller's last response to a batch, or `u64::MAX`.
    node_id: AtomicU64,
    reads: CallBatcher,
    transactions: CallBatcher,
    pub(crate) message_batchers: MessageBatchers,
}

type CallBatcher = Batcher<pb::ControlCall, BatchResponse<pb::ControlResponse>>;

/// The operations that share calls. Reads have their own, so that they do not wait for a disk.
#[derive(Clone, Copy, Debug)]
enum BatchKind {
    Reads,
    Transactions,
}

impl BatchKind {
    /// Returns `None` for an operation that may be slow, such as a scan or a search for blobs.
    fn of(request: &ControlRequest) -> Option<Self> {
        match request {
            ControlRequest::QueryDocuments {
                query: DocumentQuery::Get(_),
                ..
            } => Some(Self::Reads),
            ControlRequest::Transact { transaction } => {
                let mut contents = transaction.writes.iter().flat_map(|write| &write.content);
                let has_blobs = contents.any(|content| !content.blobs.is_empty());
                (!has_blobs).then_some(Self::Transactions)
            }
            _ => None,
        }
    }
}

fn control_client(channel: &Channel) -> ControlClient<Channel> {
    ControlClient::new(channel.clone()).max_decoding_message_size(MESSAGE_MAX_BYTES)
}

fn call_batcher(channel: Channel) -> CallBatcher {
    Batcher::new(Box::new(move |calls| {
        let (mut client, count) = (control_client(&channel), calls.len());
        Box::pin(async move {
            let call = client.execute_batch(pb::ControlBatchRequest { calls });
            let reply = with_deadline(call, ATTEMPT_TIMEOUT).await.map(|reply| {
                let pb::ControlBatchReply { responses, leader } = reply.into_inner();
                let complete = |one: pb::ControlResponse| one.result.is_some().then_some(one);
                (responses.into_iter().map(complete).collect(), leader)
            });
            BatchResponse::for_each_request(count, reply)
        })
    }))
}

/// The client for all controllers.
#[derive(Debug)]
pub struct ControllerClient {
    known: ArcSwap<Vec<Arc<ControllerPeer>>>,
    /// The configured controllers. They are never removed.
    configured: Vec<String>,
    dialer: Dialer,
    pub(crate) node_env: NodeEnv,
    /// The index of the controller that responded last.
    preferred: AtomicUsize,
    /// The time limit for an operation as a whole.
    timeout: Duration,
    pub(crate) writes: WriteScheduler,
    /// The leader of the metadata.
    leader: LeaderHint,
    /// Probes of leaders, and releases of leases that no consumer has taken.
    pub(crate) tasks: TaskSet,
}

impl ControllerClient {
    /// Creates a client. It connects on first use.
    pub fn new(
        addrs: &[String],
        dialer: &Dialer,
        node_env: &NodeEnv,
        timeout: Duration,
    ) -> Result<Self, Status> {
        let controllers = Self {
            known: ArcSwap::default(),
            configured: addrs.to_vec(),
            dialer: dialer.clone(),
            node_env: node_env.clone(),
            preferred: AtomicUsize::new(0),
            timeout,
            writes: WriteScheduler::new(Arc::clone(&node_env.clock)),
            leader: LeaderHint::default(),
            tasks: TaskSet::default(),
        };
        let known = addrs.iter().map(|addr| controllers.controller(addr));
        let known = known.collect::<Result<_, _>>()?;
        controllers.known.store(Arc::new(known));
        Ok(controllers)
    }

    fn controller(&self, addr: &str) -> Result<Arc<ControllerPeer>, Status> {
        let channel = self.dialer.controller(addr)?;
        Ok(Arc::new(ControllerPeer {
            addr: addr.to_owned(),
            failed_at: AtomicU64::new(0),
            is_reachable: AtomicBool::new(false),
            probe_from: AtomicU64::new(0),
            node_id: AtomicU64::new(u64::MAX),
            reads: call_batcher(channel.clone()),
            transactions: call_batcher(channel.clone()),
            message_batchers: MessageBatchers::default(),
            channel,
        }))
    }

    /// Adopts the controllers listed in the catalog. Configured controllers always stay.
    pub(crate) fn update_addrs(&self, addrs: &[String]) {
        let mut expected = self.configured.clone();
        expected.extend(
            addrs
                .iter()
                .filter(|a| !self.configured.contains(a))
                .cloned(),
        );
        expected.truncate(CONTROLLERS_MAX);
        let known = self.known.load();
        if expected.iter().eq(known.iter().map(|c| &c.addr)) {
            return;
        }
        let of = |addr: &String| {
            let old = known.iter().find(|c| c.addr == *addr).cloned();
            let log =
                |status: &Status| warn!(%addr, %status, "a controller's address is not valid");
            old.or_else(|| self.controller(addr).inspect_err(log).ok())
        };
        info!(controllers = ?expected, "the controllers' addresses changed");
        self.known
            .store(Arc::new(expected.iter().filter_map(of).collect()));
    }

    fn now(&self) -> MonotonicMs {
        MonotonicMs(self.node_env.clock.monotonic_ms())
    }

    /// Returns all controllers in the order in which to try them. The caller reports the result of
    /// each attempt to [`Self::record_attempt`].
    pub(crate) fn in_order(&self) -> Vec<Arc<ControllerPeer>> {
        self.leader_first(None)
    }

    /// Does the same as [`Self::in_order`], but starts with a group's leader if that is reachable.
    pub(crate) fn leader_first(&self, hint: Option<&LeaderHint>) -> Vec<Arc<ControllerPeer>> {
        let known = self.known.load();
        let statuses: Vec<ControllerStatus> = known.iter().map(|c| c.status()).collect();
        let is_reachable =
            |at: &usize| known.get(*at).is_some_and(|c| c.is_reachable.load(Relaxed));
        let leader = hint.map(LeaderHint::get).filter(is_reachable);
        let first = leader.unwrap_or_else(|| self.preferred.load(Relaxed));
        let order = hedge::order(&statuses, first, self.now());
        order
            .into_iter()
            .map(|index| Arc::clone(&known[index]))
            .collect()
    }

    /// Records the leader that a controller has named in its response.
    pub(crate) fn record_leader(
        &self,
        hint: &LeaderHint,
        responder: &ControllerPeer,
        leader: &pb::GroupLeader,
    ) {
        responder.is_reachable.store(true, Relaxed);
        responder.node_id.store(leader.responder_id, Relaxed);
        let known = self.known.load();
        let addr = if leader.is_responder {
            &responder.addr
        } else {
            &leader.addr
        };
        let leads = |controller: &Arc<ControllerPeer>| controller.addr == *addr;
        let position = known.iter().position(leads);
        hint.set(position.unwrap_or(usize::MAX));
        if let Some(leader) = position.map(|position| &known[position])
            && !leader.is_reachable.load(Relaxed)
        {
            self.probe(leader);
        }
    }

    /// Checks in the background whether a controller responds, so that no request has to find out.
    fn probe(&self, controller: &Arc<ControllerPeer>) {
        let now = self.now().0;
        let next = |from: u64| (from <= now).then_some(now + PROBE_EVERY_MS);
        // Harmless: the error means that the last probe was recent.
        if let Ok(_earlier) = controller.probe_from.try_update(Relaxed, Relaxed, next) {
            let controller = Arc::clone(controller);
            self.tasks.spawn(Box::pin(async move {
                let mut client = control_client(&controller.channel);
                let call = client.execute_batch(pb::ControlBatchRequest::default());
                if with_deadline(call, ATTEMPT_TIMEOUT).await.is_ok() {
                    controller.record_response();
                }
            }));
        }
    }

    fn on_response(&self, controller: &Arc<ControllerPeer>) {
        controller.record_response();
        let known = self.known.load();
        if let Some(index) = known.iter().position(|c| Arc::ptr_eq(c, controller)) {
            self.preferred.store(index, Relaxed);
        }
    }

    fn failed(&self, controller: &ControllerPeer) {
        controller.is_reachable.store(false, Relaxed);
        controller
            .failed_at
            .store(self.now().0.saturating_add(1), Relaxed);
    }

    /// Records the result of an attempt, so that the next operation tries a responsive controller
    /// first and unresponsive ones last. Otherwise operations would queue behind each other's
    /// attempts to connect to a lost machine.
    pub(crate) fn record_attempt<T>(
        &self,
        controller: &Arc<ControllerPeer>,
        response: &Result<T, Status>,
    ) {
        match response {
            Ok(_) => self.on_response(controller),
            Err(status) if is_no_response(status) => self.failed(controller),
            // An error response shows that the controller is reachable, but another controller may
            // succeed. So it is neither preferred nor avoided.
            // Harmless: The caller handles the error.
            Err(_) => {}
        }
    }

    /// Sends a query to one controller after the other, until one responds. Each attempt may take
    /// as long as `limit`.
    ///
    /// # Errors
    /// The error of the last controller.
    pub async fn query<T, F>(
        &self,
        limit: Duration,
        call: impl Fn(Channel) -> F,
    ) -> Result<T, Status>
    where
        F: Future<Output = Result<T, Status>>,
    {
        let mut last = Status::unavailable("there are no controllers");
        for controller in self.in_order() {
            let response = with_deadline(call(controller.channel()), limit).await;
            self.record_attempt(&controller, &response);
            match response {
                Ok(response) => return Ok(response),
                Err(status) => last = status,
            }
        }
        Err(last)
    }

    /// Returns a client for the catalog watch, connected to the controller after the one that was
    /// `watched` last.
    pub(crate) fn catalog_client(
        &self,
        watched: &mut Option<usize>,
    ) -> Result<CatalogClient<Channel>, Status> {
        let known = self.known.load();
        let index = watched
            .map_or_else(|| self.preferred.load(Relaxed), |last| last + 1)
            .checked_rem(known.len())
            .ok_or_else(|| Status::unavailable("there are no controllers"))?;
        *watched = Some(index);
        Ok(CatalogClient::new(known[index].channel.clone())
            .max_decoding_message_size(MESSAGE_MAX_BYTES))
    }

    /// Runs an operation.
    pub async fn execute(&self, request: &ControlRequest) -> Result<ControlReply> {
        let rejections = UpgradeRejections::default();
        let mut call = encode_request(request);
        let permit = match written_account(request) {
            Some(account) => {
                call.token = self.node_env.random.uuid();
                Some(self.writes.admit(account, call.request.len()).await)
            }
            None => None,
        };
        let work = self.execute_hedged(&call, BatchKind::of(request), &rejections);
        let done = tokio::time::timeout(self.timeout, work).await;
        if let (Some(permit), Ok(Ok(_))) = (permit, &done) {
            permit.succeed();
        }
        // Harmless: The timeout is returned as an error.
        done.unwrap_or_else(|_| Err(rejections.into_error()))
    }

    /// Hedges an operation across the controllers. The caller's deadline terminates it.
    async fn execute_hedged(
        &self,
        call: &pb::ControlCall,
        batch: Option<BatchKind>,
        rejections: &UpgradeRejections,
    ) -> Result<ControlReply> {
        let mut running = FuturesUnordered::new();
        loop {
            for controller in self.leader_first(batch.map(|_| &self.leader)) {
                running.push(self.attempt(Arc::clone(&controller), call, batch, rejections));
                // Move on to the next controller only after an attempt has failed or its response
                // is overdue.
                let Some((controller, result)) = self.next_response(&mut running).await else {
                    controller.is_reachable.store(false, Relaxed);
                    continue;
                };
                match result {
                    Ok(outcome) => {
                        self.on_response(&controller);
                        return outcome;
                    }
                    Err(error) => {
                        info!(controller = %controller.addr, %error, "an operation is retried");
                        self.failed(&controller);
                    }
                }
            }
            tokio::time::sleep(ROUND_PAUSE).await;
        }
    }

    /// Sends an operation to one controller.
    async fn attempt(
        &self,
        controller: Arc<ControllerPeer>,
        call: &pb::ControlCall,
        batch: Option<BatchKind>,
        rejections: &UpgradeRejections,
    ) -> Attempt {
        let response = self.send(&controller, call, batch).await;
        let result = match response.as_ref().map(decode_response) {
            Ok(Err(error)) if error.is_not_done() => {
                rejections.add(error.clone());
                Err(error)
            }
            Ok(Err(error)) if error.code == ErrorCode::Unavailable => Err(error),
            Ok(outcome) => Ok(outcome),
            Err(status) => Err(hearth_proto::status::from_status(status)),
        };
        (controller, result)
    }

    async fn send(
        &self,
        controller: &Arc<ControllerPeer>,
        call: &pb::ControlCall,
        batch: Option<BatchKind>,
    ) -> Result<pb::ControlResponse, Status> {
        if let Some(kind) = batch {
            let batcher = match kind {
                BatchKind::Reads => &controller.reads,
                BatchKind::Transactions => &controller.transactions,
            };
            let traced = pb::ControlCall {
                traceparent: telemetry::traceparent(&Span::current()).unwrap_or_default(),
                ..call.clone()
            };
            let response = batcher.submit(traced, call.request.len()).await?;
            self.record_leader(&self.leader, controller, &response.leader);
            if let Some(response) = response.result {
                return Ok(response);
            }
        }
        let mut client = control_client(&controller.channel);
        let response = with_deadline(client.execute(call.clone()), ATTEMPT_TIMEOUT);
        Ok(Box::pin(response).await?.into_inner())
    }

    /// Returns the next response, or `None` when it is time to try another controller as well.
    async fn next_response<F>(&self, running: &mut FuturesUnordered<F>) -> Option<Attempt>
    where
        F: Future<Output = Attempt>,
    {
        if running.len() >= CONCURRENT_MAX {
            return running.next().await;
        }
        tokio::select! {
            response = running.next() => response,
            () = tokio::time::sleep(HEDGE_AFTER) => None,
        }
    }

    /// Reports that this gateway polls event sources, and returns all gateways that poll them. Each
    /// controller gets `timeout` for its response.
    ///
    /// # Errors
    /// The status of the last controller, if none responded.
    pub async fn poll_event_sources(
        &self,
        request: pb::EventSourcesRequest,
        timeout: Duration,
    ) -> Result<pb::EventSourcesReply, Status> {
        let mut last = Status::unavailable("no controller is known");
        for controller in self.in_order() {
            let client = CatalogClient::new(controller.channel());
            let mut client = client.max_decoding_message_size(MESSAGE_MAX_BYTES);
            let response = tokio::time::timeout(timeout, client.event_sources(request)).await;
            // Harmless: The timeout is handled as a status.
            let response =
                response.unwrap_or_else(|_| Err(Status::deadline_exceeded("no response in time")));
            self.record_attempt(&controller, &response);
            match response {
                Ok(reply) => return Ok(reply.into_inner()),
                Err(status) => last = status,
            }
        }
        Err(last)
    }

    /// Asks the leader for permits, through any controller. Repeating the request is harmless.
    pub(crate) async fn need_capacity(
        &self,
        request: pb::NeedCapacityRequest,
    ) -> Result<pb::NeedCapacityReply, Status> {
        let query = |controller: Arc<ControllerPeer>| query_capacity(controller, request.clone());
        let pending = async {
            let mut last = Status::unavailable("there are no controllers");
            let mut running = FuturesUnordered::new();
            let mut others = self.in_order().into_iter();
            running.extend(others.next().map(&query));
            loop {
                let more = others.len() > 0 && running.len() < CONCURRENT_MAX;
                let response = tokio::select! {
                    response = running.next() => response,
                    () = tokio::time::sleep(HEDGE_AFTER), if more => {
                        running.extend(others.next().map(&query));
                        continue;
                    }
                };
                match response {
                    Some((controller, Ok(reply))) => {
                        self.on_response(&controller);
                        return Ok(reply.into_inner());
                    }
                    Some((_, Err(status))) => last = status,
                    None => {}
                }
                if running.is_empty() {
                    match others.next() {
                        Some(next) => running.push(query(next)),
                        None => return Err(last),
                    }
                }
            }
        };
        // Harmless: The timeout is returned as a status.
        tokio::time::timeout(CAPACITY_TIMEOUT, pending)
            .await
            .unwrap_or_else(|_| Err(Status::deadline_exceeded("no leader responded in time")))
    }
}

impl ControllerPeer {
    /// Whether the sender of `leader` leads, and is not this controller under another address.
    pub(crate) fn is_replaced_by(&self, leader: &pb::GroupLeader) -> bool {
        leader.is_responder && leader.responder_id != self.node_id.load(Relaxed)
    }

    pub(crate) fn channel(&self) -> Channel {
        self.channel.clone()
    }

    fn record_response(&self) {
        self.failed_at.store(0, Relaxed);
        self.is_reachable.store(true, Relaxed);
    }

    fn status(&self) -> ControllerStatus {
        let failed_at = self.failed_at.load(Relaxed).checked_sub(1);
        ControllerStatus {
            failed_at: failed_at.map(MonotonicMs),
        }
    }
}

/// A controller and the result of an attempt there. The outer error means that the operation must be
/// retried.
type Attempt = (Arc<ControllerPeer>, Result<Result<ControlReply>>);

async fn query_capacity(
    controller: Arc<ControllerPeer>,
    request: pb::NeedCapacityRequest,
) -> (
    Arc<ControllerPeer>,
    Result<tonic::Response<pb::NeedCapacityReply>, Status>,
) {
    let mut client = ControlClient::new(controller.channel.clone());
    let reply = client.need_capacity(request).await;
    (controller, reply)
}

/// Returns the account of an operation that changes something.
fn written_account(request: &ControlRequest) -> Option<&AccountId> {
    match request {
        ControlRequest::CreateFunction { account, .. }
        | ControlRequest::UpdateFunctionConfiguration { account, .. }
        | ControlRequest::DeleteFunction { account, .. }
        | ControlRequest::SetReservedConcurrency { account, .. }
        | ControlRequest::TagFunction { account, .. }
        | ControlRequest::ChangeVersions { account, .. }
        | ControlRequest::ChangeAttached { account, .. }
        | ControlRequest::PlaceFunctions { account, .. } => Some(account),
        ControlRequest::Transact { transaction }
        | ControlRequest::WithDocuments { transaction, .. } => Some(&transaction.account),
        ControlRequest::ThenPublish { first } => written_account(first),
        ControlRequest::UpdateFunctionCode {
            account, dry_run, ..
        } => (!dry_run).then_some(account),
        ControlRequest::GetFunction { .. }
        | ControlRequest::ListDependents { .. }
        | ControlRequest::QueryDocuments { .. }
        | ControlRequest::GetProvisioned { .. }
        | ControlRequest::ListFunctions { .. }
        | ControlRequest::GetAccount { .. }
        | ControlRequest::ListUnbackedReservations { .. }
        | ControlRequest::ClusterStatus => None,
    }
}

#[cfg(test)]
mod tests {
    use hearth_node::clock::ManualClock;
    use hearth_node::grpc::ClusterIdentity;

    use super::*;

    #[tokio::test]
    async fn controllers_that_respond_are_asked_before_silent_ones() {
        let node_env = NodeEnv {
            clock: Arc::new(ManualClock::new(0)),
            ..NodeEnv::system()
        };
        let dialer = Dialer::new(Arc::clone(&node_env.net), ClusterIdentity::unknown());
        // No process listens at these addresses.
        let addrs = [1, 2, 3].map(|port| format!("127.0.0.1:{port}"));
        let controllers =
            ControllerClient::new(&addrs, &dialer, &node_env, ATTEMPT_TIMEOUT).unwrap();
        let all = controllers.in_order();
        let order = || {
            let order = controllers.in_order();
            let at = |c: &Arc<ControllerPeer>| all.iter().position(|known| Arc::ptr_eq(known, c));
            order.iter().filter_map(at).collect::<Vec<_>>()
        };
        controllers.record_attempt(&all[1], &Ok(()));
        assert_eq!(order(), [1, 2, 0]);
        let response = Err::<(), _>(Status::unavailable("no leader is known"));
        controllers.record_attempt(&all[1], &response);
        assert_eq!(order(), [1, 2, 0], "it is there");
        let mut client = CatalogClient::new(all[1].channel());
        let request = pb::EventSourcesRequest::default();
        controllers.record_attempt(&all[1], &client.event_sources(request).await);
        assert_eq!(order(), [2, 0, 1]);
        let late = Err::<(), _>(Status::deadline_exceeded("no response in time"));
        controllers.record_attempt(&all[2], &late);
        assert_eq!(order(), [0, 1, 2]);
    }
}
