//! Sends appends, changes and leases in batches, one for each group and controller (ADR 82).

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::{BoxFuture, join_all};
use hearth_core::error::Result;
use hearth_core::ids::{NodeId, UnixMs};
use hearth_kit::messages::{MessageChange, MessageStep, Messages as _, QueueLease, Target};
use hearth_node::grpc::{ClusterChannel, with_deadline};
use hearth_proto::internal::v1 as pb;
use parking_lot::Mutex;
use pb::message_operation::Operation;
use pb::message_operation_result::Result as OperationResult;
use prost::Message as _;
use tonic::Status;

use super::{ATTEMPT_TIMEOUT, MessageLog, ROUND_PAUSE, client, late, leased, log_failure};
use crate::batcher::Batcher;
use crate::controllers::{ControllerPeer, HEDGE_AFTER};
use crate::leaders::{BatchResponse, LeaderHint};

/// The size of a lease up to which the next one of its target joins a batch.
const SMALL_LEASE_BYTES: usize = 64 * 1024;
/// The number of targets whose backlog is remembered.
const BACKLOGS_MAX: usize = 1_024;

type Response = BatchResponse<OperationResult>;
type OperationBatcher = Batcher<pb::MessageOperation, Response>;

/// The batchers for one controller, by consumer and group.
#[derive(Debug, Default)]
pub(crate) struct MessageBatchers(Mutex<BTreeMap<(NodeId, u32), Arc<OperationBatcher>>>);

fn new_batcher(channel: ClusterChannel, holder: NodeId, group: u32) -> OperationBatcher {
    Batcher::new(Box::new(move |operations| {
        let (mut client, count) = (client(channel.clone()), operations.len());
        let batch = pb::MessageBatchRequest {
            group,
            holder: holder.0,
            operations,
        };
        Box::pin(async move {
            let reply = with_deadline(client.execute_batch(batch), ATTEMPT_TIMEOUT).await;
            let reply = reply.map(tonic::Response::into_inner).map(|reply| {
                let results = reply.results.into_iter().map(|one| one.result);
                (results.collect(), reply.leader)
            });
            BatchResponse::for_each_request(count, reply)
        })
    }))
}

/// The targets whose last lease got all the messages that it asked for. Their next lease probably
/// need not wait, so it joins a batch.
#[derive(Debug, Default)]
pub(super) struct Backlogs(Mutex<BTreeSet<Target>>);

impl Backlogs {
    pub(super) fn contains(&self, target: &Target) -> bool {
        self.0.lock().contains(target)
    }

    /// Records the result of a lease of at most `count` messages.
    pub(super) fn record(&self, target: Target, count: u32, leased: &[QueueLease]) {
        let bytes: usize = leased.iter().map(|one| one.payload.len()).sum();
        let mut targets = self.0.lock();
        if leased.len() < count as usize || bytes > SMALL_LEASE_BYTES {
            targets.remove(&target);
            return;
        }
        if targets.len() >= BACKLOGS_MAX {
            targets.clear();
        }
        targets.insert(target);
    }
}

/// A lease in a batch. If its consumer gives up, the batch continues, so this releases the messages.
struct PendingLease<'a> {
    log: &'a MessageLog,
    /// `None` after the response.
    response: Option<BoxFuture<'static, Result<Response, Status>>>,
}

impl PendingLease<'_> {
    async fn response(mut self) -> Result<Response, Status> {
        let response = self.response.as_mut().ok_or_else(late)?.await;
        self.response = None;
        response
    }
}

impl Drop for PendingLease<'_> {
    fn drop(&mut self) {
        let Some(response) = self.response.take() else {
            return;
        };
        let log = self.log.clone();
        self.log.controllers.tasks.spawn(Box::pin(async move {
            // Harmless: after a failure, the controller releases the messages, or their leases expire.
            if let Ok(Some(OperationResult::Leased(all))) = response.await.map(|one| one.result)
                && let Err(error) = log.release(all.messages).await
            {
                log_failure(&error);
            }
        }));
    }
}

impl MessageLog {
    /// Runs an append or a change in a batch. Returns `None` if it needs a call of its own.
    pub(super) async fn execute_in_batch(
        &self,
        group: u32,
        operation: &Operation,
    ) -> Result<Option<OperationResult>> {
        let Some(hint) = self.leaders().await?.get(group as usize) else {
            return Ok(None);
        };
        let attempt = |controller: Arc<ControllerPeer>| {
            let response = self.submit(&controller, group, Some(operation.clone()));
            async move { self.await_result(&controller, group, hint, response).await }
        };
        self.with_failover(Some(hint), attempt).await
    }

    /// Leases messages of one target in a batch, without waiting for any. Returns `None` if the lease
    /// needs a call of its own.
    pub(super) async fn lease_in_batch(
        &self,
        hint: &LeaderHint,
        request: &pb::LeaseMessagesRequest,
    ) -> Option<Vec<pb::LeasedMessage>> {
        let controller = self
            .controllers
            .leader_first(Some(hint))
            .into_iter()
            .next()?;
        let (group, operation) = (request.group, Operation::Lease(request.clone()));
        let pending = PendingLease {
            log: self,
            response: Some(self.submit(&controller, group, Some(operation)).boxed()),
        };
        let result = self.await_result(&controller, group, hint, pending.response());
        let result = result.await;
        self.controllers.record_attempt(&controller, &result);
        // Harmless: the error is logged, and the lease's own call tries all controllers.
        match result.inspect_err(log_failure).ok()?? {
            OperationResult::Leased(all) => Some(all.messages),
            OperationResult::Appended(_) | OperationResult::Changed(_) => None,
        }
    }

    fn submit(
        &self,
        controller: &ControllerPeer,
        group: u32,
        operation: Option<Operation>,
    ) -> impl Future<Output = Result<Response, Status>> + Send + use<> {
        let create = || Arc::new(new_batcher(controller.channel(), self.holder, group));
        let mut batchers = controller.message_batchers.0.lock();
        let batcher = Arc::clone(batchers.entry((self.holder, group)).or_insert_with(create));
        drop(batchers);
        let operation = pb::MessageOperation { operation };
        let bytes = operation.encoded_len();
        batcher.submit(operation, bytes)
    }

    /// Waits for the response of a controller. A leader that has lost its machine sends no error, so
    /// the wait also ends when another controller has replaced it.
    async fn await_result(
        &self,
        controller: &Arc<ControllerPeer>,
        group: u32,
        hint: &LeaderHint,
        response: impl Future<Output = Result<Response, Status>>,
    ) -> Result<Option<OperationResult>, Status> {
        let mut response = pin!(response);
        let response = match tokio::time::timeout(HEDGE_AFTER, &mut response).await {
            Ok(response) => response?,
            // Harmless: the wait continues until the batch's own deadline.
            Err(_) => tokio::select! {
                biased;
                response = response => response?,
                () = Box::pin(self.until_replaced(controller, group, hint)) => return Err(late()),
            },
        };
        self.controllers
            .record_leader(hint, controller, &response.leader);
        Ok(response.result)
    }

    /// Completes when a controller other than `silent` says that it leads the group.
    async fn until_replaced(&self, silent: &Arc<ControllerPeer>, group: u32, hint: &LeaderHint) {
        let leads = async |other: Arc<ControllerPeer>| {
            let response = with_deadline(self.submit(&other, group, None), HEDGE_AFTER).await;
            // Harmless: a controller that does not respond is no replacement.
            let leader = response.ok()?.leader;
            let record = || self.controllers.record_leader(hint, &other, &leader);
            silent.is_replaced_by(&leader).then(record)
        };
        loop {
            let mut others = self.controllers.in_order();
            others.retain(|other| !Arc::ptr_eq(other, silent));
            let responses = join_all(others.into_iter().map(&leads)).await;
            if responses.iter().any(Option::is_some) {
                return;
            }
            tokio::time::sleep(ROUND_PAUSE).await;
        }
    }

    /// Makes leased messages due again, without counting the attempt.
    async fn release(&self, messages: Vec<pb::LeasedMessage>) -> Result<()> {
        let Some(group) = messages.first().map(|first| first.group) else {
            return Ok(());
        };
        let change = |one| {
            let lease = leased(one)?.message.lease_id();
            let step = MessageStep::Return {
                due: UnixMs(self.controllers.node_env.clock.unix_ms()),
                counts: false,
                reason: None,
            };
            Ok(MessageChange { lease, step })
        };
        let changes: Vec<_> = messages.into_iter().map(change).collect::<Result<_>>()?;
        self.change(group, &changes).await.map(drop)
    }
}
