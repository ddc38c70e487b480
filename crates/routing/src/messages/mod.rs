//! The client of the message log, which the controllers store (`controller/src/messages`).

mod batches;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::{Stream, TryStreamExt as _};
use hearth_core::error::{Error, ErrorCode, Result};
use hearth_core::ids::{AccountId, NodeId, UnixMs};
use hearth_kit::Mirror;
use hearth_kit::messages::{
    LeaseRequest, LeaseSource, MessageChange, MessageOptions, MessagePhase, MessageStep, Messages,
    OutgoingMessage, QueueCounts, QueueLease, SendReceipt, Target,
};
use hearth_node::grpc::{ClusterChannel as Channel, is_no_response};
use hearth_proto::internal::v1 as pb;
use hearth_proto::status::from_status;
use pb::message_log_client::MessageLogClient;
use pb::message_operation::Operation;
use pb::message_operation_result::Result as OperationResult;
use serde::Serialize;
use tonic::{Code, Response, Status};
use tracing::info;

use self::batches::Backlogs;
pub(crate) use self::batches::MessageBatchers;
use crate::channel::MESSAGE_MAX_BYTES;
use crate::controllers::{ControllerClient, ControllerPeer};
use crate::leaders::LeaderHint;

/// The time limit for one attempt at one controller: longer than an election.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);
/// The pause before all controllers are tried again.
const ROUND_PAUSE: Duration = Duration::from_millis(100);
/// The time after which a message of a suspended account is due again.
const SUSPENDED_DELAY_MS: u64 = 15_000;
/// The size up to which messages of one sender are appended together. It leaves room for their
/// metadata in an entry of the log.
const APPEND_BYTES: usize = 512 * 1024;
/// The shortest lease that joins a batch. A lease that ends at once would let the next one in its
/// batch take the same message.
const BATCHED_LEASE_MIN: Duration = Duration::from_secs(1);

/// A client of the message log that the controllers store. All operations except `lease` retry
/// until their deadline before they return `Unavailable`, so a caller can retry without a pause of
/// its own.
#[derive(Clone, Debug)]
pub struct MessageLog {
    controllers: Arc<ControllerClient>,
    holder: NodeId,
    /// The time limit for an operation as a whole.
    timeout: Duration,
    /// The records of accounts, which tell whose messages must wait.
    mirror: Arc<Mirror>,
    /// One for each group, once their number is known.
    leaders: Arc<OnceLock<Vec<LeaderHint>>>,
    backlogs: Arc<Backlogs>,
}

impl MessageLog {
    pub fn new(controllers: Arc<ControllerClient>, holder: NodeId, timeout: Duration) -> Self {
        Self {
            controllers,
            holder,
            timeout,
            mirror: Arc::default(),
            leaders: Arc::default(),
            backlogs: Arc::default(),
        }
    }

    /// Makes consumers of groups get no messages of the accounts that are suspended in `mirror`.
    #[must_use]
    pub fn with_accounts(self, mirror: Arc<Mirror>) -> Self {
        Self { mirror, ..self }
    }

    /// Returns the messages of suspended accounts to the log, and keeps the others. The leases of
    /// `leased` last for `lease`.
    async fn postpone_suspended(
        &self,
        mut leased: Vec<QueueLease>,
        lease: Duration,
    ) -> Vec<QueueLease> {
        let is_suspended =
            |one: &mut QueueLease| !self.mirror.is_account_active(&one.message.target.account);
        let (mut group, mut changes) = (0, Vec::new());
        for one in leased.extract_if(.., is_suspended) {
            let MessagePhase::Leased { until, .. } = one.message.phase else {
                continue;
            };
            let leased_at = until.0.saturating_sub(millis(lease).into());
            group = one.group;
            changes.push(MessageChange {
                lease: one.message.lease_id(),
                step: MessageStep::Return {
                    due: UnixMs(leased_at + SUSPENDED_DELAY_MS),
                    counts: false,
                    reason: None,
                },
            });
        }
        if !changes.is_empty() {
            // If this fails, the messages are due again when their leases expire.
            if let Err(error) = self.change(group, &changes).await {
                log_failure(&error);
            }
        }
        leased
    }

    /// Deletes all messages of an account.
    ///
    /// # Errors
    /// The controllers do not respond, or messages are left and the call must be repeated.
    pub async fn purge_account(&self, account: &AccountId) -> Result<()> {
        let request = pb::PurgeMessagesRequest {
            target: None,
            whole_account: Some(account.to_string()),
        };
        self.send_purge(request).await
    }

    async fn send_purge(&self, request: pb::PurgeMessagesRequest) -> Result<()> {
        let purge =
            async |mut client: MessageLogClient<Channel>| client.purge(request.clone()).await;
        self.call_with_failover(purge).await.map(drop)
    }

    /// Returns the leader of each group. The first call asks for their number.
    async fn leaders(&self) -> Result<&[LeaderHint]> {
        if let Some(leaders) = self.leaders.get() {
            return Ok(leaders);
        }
        let groups = async |mut client: MessageLogClient<Channel>| {
            client.groups(pb::MessageGroupsRequest {}).await
        };
        let count = Box::pin(self.call_with_failover(groups)).await?.groups;
        let unknown = || (0..count).map(|_| LeaderHint::default()).collect();
        Ok(self.leaders.get_or_init(unknown))
    }

    /// Stores one message.
    async fn keep(
        &self,
        message: OutgoingMessage,
        options: Option<MessageOptions>,
        is_optional: bool,
    ) -> Result<SendReceipt> {
        let target = message.target.clone();
        let request = append_request(message, options, is_optional)?;
        let mut results = self.keep_in_order(&target, vec![request]).await?;
        results.pop().unwrap_or_else(|| Err(unexpected_result()))
    }

    /// Stores messages of one target in their order, and returns the result for each.
    async fn keep_in_order(
        &self,
        target: &Target,
        messages: Vec<pb::AppendMessageRequest>,
    ) -> Result<Vec<Result<SendReceipt>>> {
        let bytes = messages.iter().map(|one| one.payload.len()).sum();
        let permit = self.controllers.writes.admit(&target.account, bytes).await;
        let group = target.group(self.groups().await?);
        let operation = Operation::Append(pb::AppendMessages { messages });

        let results = match self.execute_in_batch(group, &operation).await? {
            Some(OperationResult::Appended(all)) => all.results.into_iter().map(stored).collect(),
            Some(_) => return Err(unexpected_result()),
            None => Box::pin(self.append_singly(&operation)).await,
        };
        if results.iter().all(Result::is_ok) {
            permit.succeed();
        }
        Ok(results)
    }

    /// Sends each message of an operation in a call of its own.
    async fn append_singly(&self, operation: &Operation) -> Vec<Result<SendReceipt>> {
        let Operation::Append(all) = operation else {
            return Vec::new();
        };
        let mut results: Vec<Result<SendReceipt>> = Vec::new();
        for request in &all.messages {
            let append =
                async |mut client: MessageLogClient<Channel>| client.append(request.clone()).await;
            let result = match results.last() {
                // Do not wait for the whole timeout once for each message.
                Some(Err(error)) if error.code == ErrorCode::Unavailable => Err(error.clone()),
                _ => self.call_with_failover(append).await.map(receipt),
            };
            results.push(result);
        }
        results
    }

    /// Leases messages in a call of its own, which may wait for them. It tries each controller once.
    async fn lease_singly(
        &self,
        hint: Option<&LeaderHint>,
        request: &pb::LeaseMessagesRequest,
    ) -> Result<Vec<pb::LeasedMessage>> {
        let limit = Duration::from_millis(request.wait_ms.into()) + ATTEMPT_TIMEOUT;
        let mut last = Error::new(ErrorCode::Unavailable, "no controller responded");
        for controller in self.controllers.leader_first(hint) {
            let pending = async {
                let response = client(controller.channel()).lease(request.clone()).await;
                response.map(Response::into_inner)
            };
            let came = collect_within(pending, limit).await;
            self.controllers.record_attempt(&controller, &came);
            match came {
                Ok(messages) => return Ok(messages),
                Err(status) => last = rejection_error(&status),
            }
        }
        Err(last)
    }

    /// Leases messages of one target. That joins a batch if it probably need not wait.
    async fn lease_from_target(
        &self,
        from: Target,
        mut request: pb::LeaseMessagesRequest,
    ) -> Result<Vec<QueueLease>> {
        let leaders = self.leaders.get().map_or(&[][..], Vec::as_slice);
        request.group = from.group(u32::try_from(leaders.len()).unwrap_or(u32::MAX));
        request.only = Some(target(&from));
        let (hint, may_wait) = (leaders.get(request.group as usize), request.wait_ms > 0);

        let mut messages = None;
        if let Some(hint) = hint
            && request.lease_ms >= millis(BATCHED_LEASE_MIN)
            && (!may_wait || self.backlogs.contains(&from))
        {
            messages = self.lease_in_batch(hint, &request).await;
        }
        let messages = match messages.filter(|all| !(may_wait && all.is_empty())) {
            Some(messages) => messages,
            None => Box::pin(self.lease_singly(hint, &request)).await?,
        };
        let all: Vec<_> = messages.into_iter().map(leased).collect::<Result<_>>()?;
        self.backlogs.record(from, request.count, &all);
        Ok(all)
    }

    /// Sends a call of its own to each controller in turn, until one can respond.
    async fn call_with_failover<T, F>(
        &self,
        call: impl Fn(MessageLogClient<Channel>) -> F,
    ) -> Result<T>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let attempt = |controller: Arc<ControllerPeer>| {
            let response =
                tokio::time::timeout(ATTEMPT_TIMEOUT, call(client(controller.channel())));
            // Harmless: The timeout is handled as a status.
            async { Ok(response.await.map_err(|_| late())??.into_inner()) }
        };
        self.with_failover(None, attempt).await
    }

    /// Makes an attempt, which has a deadline, at each controller in turn until one can respond. All
    /// of these requests are safe to repeat.
    async fn with_failover<T, F>(
        &self,
        hint: Option<&LeaderHint>,
        attempt: impl Fn(Arc<ControllerPeer>) -> F,
    ) -> Result<T>
    where
        F: Future<Output = Result<T, Status>>,
    {
        let pending = async {
            loop {
                for controller in self.controllers.leader_first(hint) {
                    let response = attempt(Arc::clone(&controller)).await;
                    self.controllers.record_attempt(&controller, &response);
                    match response {
                        Ok(reply) => return Ok(reply),
                        Err(status) if !is_retryable(&status) => {
                            return Err(rejection_error(&status));
                        }
                        Err(status) => log_failure(&status),
                    }
                }
                tokio::time::sleep(ROUND_PAUSE).await;
            }
        };
        // Harmless: The timeout is returned as an error.
        tokio::time::timeout(self.timeout, pending)
            .await
            .unwrap_or_else(|_| {
                let text = "the message log did not respond in time";
                Err(Error::new(ErrorCode::Unavailable, text))
            })
    }
}

#[async_trait]
impl Messages for MessageLog {
    async fn groups(&self) -> Result<u32> {
        Ok(u32::try_from(self.leaders().await?.len()).unwrap_or(u32::MAX))
    }

    async fn append(&self, message: OutgoingMessage) -> Result<()> {
        self.keep(message, None, false).await.map(drop)
    }

    async fn append_optional(&self, message: OutgoingMessage) -> Result<()> {
        self.keep(message, None, true).await.map(drop)
    }

    async fn send(&self, message: OutgoingMessage, options: MessageOptions) -> Result<SendReceipt> {
        self.keep(message, Some(options), false).await
    }

    async fn send_all(
        &self,
        messages: Vec<(OutgoingMessage, MessageOptions)>,
    ) -> Vec<Result<SendReceipt>> {
        let size = |one: &OutgoingMessage| one.payload.len() + one.details.len();
        let mut results = Vec::with_capacity(messages.len());
        let mut messages = messages.into_iter().peekable();
        while let Some((first, options)) = messages.next() {
            let (target, mut bytes) = (first.target.clone(), size(&first));
            let mut requests = vec![append_request(first, Some(options), false)];
            while let Some((next, options)) = messages.next_if(|(next, _)| {
                bytes += size(next);
                bytes <= APPEND_BYTES && next.target == target
            }) {
                requests.push(append_request(next, Some(options), false));
            }

            let end = results.len() + requests.len();
            let stored = async {
                let requests = requests.into_iter().collect::<Result<_>>()?;
                self.keep_in_order(&target, requests).await
            };
            let error = stored.await.map(|all| results.extend(all)).err();
            let missing = || Err(error.clone().unwrap_or_else(unexpected_result));
            results.resize_with(end, missing);
        }
        results
    }

    async fn count(&self, of: &Target) -> Result<QueueCounts> {
        let request = pb::CountMessagesRequest {
            target: Some(target(of)),
        };
        let count =
            async |mut client: MessageLogClient<Channel>| client.count(request.clone()).await;
        let counts = self.call_with_failover(count).await?;
        let number = |n: u64| usize::try_from(n).unwrap_or(usize::MAX);
        Ok(QueueCounts {
            visible: number(counts.visible),
            leased: number(counts.leased),
            delayed: number(counts.delayed),
            oldest_age_ms: counts.oldest_age_ms,
        })
    }

    async fn purge(&self, of: &Target) -> Result<()> {
        let request = pb::PurgeMessagesRequest {
            target: Some(target(of)),
            whole_account: None,
        };
        self.send_purge(request).await
    }

    async fn lease(&self, expected: LeaseRequest) -> Result<Vec<QueueLease>> {
        let mut request = pb::LeaseMessagesRequest {
            holder: self.holder.0,
            count: expected.count,
            lease_ms: millis(expected.lease),
            wait_ms: millis(expected.wait),
            ..pb::LeaseMessagesRequest::default()
        };
        match expected.from {
            LeaseSource::Target(one) => self.lease_from_target(one, request).await,
            LeaseSource::Group { number, kind, skip } => {
                (request.group, request.kind) = (number, kind);
                request.skip = skip.iter().map(target).collect();
                let hint = self.leaders.get().and_then(|all| all.get(number as usize));
                let messages = self.lease_singly(hint, &request).await?;
                let all = messages.into_iter().map(leased).collect::<Result<_>>()?;
                Ok(self.postpone_suspended(all, expected.lease).await)
            }
        }
    }

    async fn change(&self, group: u32, changes: &[MessageChange]) -> Result<Vec<bool>> {
        let request = pb::ChangeMessagesRequest {
            group,
            changes: changes.iter().map(json).collect::<Result<_>>()?,
        };
        let operation = Operation::Change(request.clone());
        let change =
            async |mut client: MessageLogClient<Channel>| client.change(request.clone()).await;
        let reply = match self.execute_in_batch(group, &operation).await? {
            Some(OperationResult::Changed(reply)) => reply,
            Some(_) => return Err(unexpected_result()),
            None => Box::pin(self.call_with_failover(change)).await?,
        };
        Ok(reply.applied)
    }
}

fn append_request(
    message: OutgoingMessage,
    options: Option<MessageOptions>,
    is_optional: bool,
) -> Result<pb::AppendMessageRequest> {
    let queue_options = options.map(|options| pb::QueueOptions {
        retention_ms: u64::try_from(options.keep.as_millis()).unwrap_or(u64::MAX),
        group: options.group,
        deduplication_id: options.unique,
    });
    Ok(pb::AppendMessageRequest {
        id: message.id,
        target: Some(target(&message.target)),
        details: json(&message.details)?,
        payload: message.payload,
        delay_ms: millis(message.delay),
        queue_options,
        is_optional,
    })
}

fn receipt(pb::AppendMessageReply { id, number }: pb::AppendMessageReply) -> SendReceipt {
    SendReceipt { id, number }
}

fn stored(result: pb::AppendResult) -> Result<SendReceipt> {
    let rejection = || rejection_error(&Status::new(result.code.into(), result.message));
    result.stored.map(receipt).ok_or_else(rejection)
}

fn unexpected_result() -> Error {
    let text = "the message log's result does not match the operation";
    Error::new(ErrorCode::Internal, text)
}

fn client(channel: Channel) -> MessageLogClient<Channel> {
    MessageLogClient::new(channel).max_decoding_message_size(MESSAGE_MAX_BYTES)
}

fn target(target: &Target) -> pb::MessageTarget {
    pb::MessageTarget {
        account: target.account.to_string(),
        kind: target.key.kind.clone(),
        name: target.key.name.clone(),
    }
}

fn json(value: &impl Serialize) -> Result<Bytes> {
    let json = serde_json::to_vec(value);
    let json = json.map_err(|error| Error::new(ErrorCode::Internal, error.to_string()))?;
    Ok(json.into())
}

fn late() -> Status {
    Status::deadline_exceeded("no response in time")
}

fn log_failure(error: &impl std::fmt::Display) {
    info!(%error, "a request to the message log failed");
}

/// Collects the items that a stream yields within `limit`, and returns an error only if there were
/// none. Partial results must not be discarded, because those messages are leased to this gateway
/// and no other gateway gets them.
async fn collect_within<T, S>(
    pending: impl Future<Output = Result<S, Status>>,
    limit: Duration,
) -> Result<Vec<T>, Status>
where
    S: Stream<Item = Result<T, Status>> + Unpin,
{
    let mut came = Vec::new();
    let taking = async {
        let mut stream = pending.await?;
        while let Some(one) = stream.try_next().await? {
            came.push(one);
        }
        Ok::<(), Status>(())
    };
    let completed = tokio::time::timeout(limit, taking).await;
    // Harmless: The timeout is handled as a status.
    match completed.unwrap_or_else(|_| Err(late())) {
        Err(status) if came.is_empty() => return Err(status),
        Err(status) => log_failure(&status),
        Ok(()) => {}
    }
    Ok(came)
}

fn leased(leased: pb::LeasedMessage) -> Result<QueueLease> {
    let message = serde_json::from_slice(&leased.message).map_err(|error| {
        let text = format!("a message of the log cannot be read: {error}");
        Error::new(ErrorCode::Internal, text)
    })?;
    Ok(QueueLease {
        group: leased.group,
        message,
        payload: leased.payload,
    })
}

fn millis(duration: Duration) -> u32 {
    u32::try_from(duration.as_millis()).unwrap_or(u32::MAX)
}

/// Whether another controller, or the same one later, may respond differently. A connection that
/// breaks can give any code, such as `Internal`.
fn is_retryable(status: &Status) -> bool {
    is_no_response(status)
        || !matches!(
            status.code(),
            Code::AlreadyExists | Code::ResourceExhausted | Code::InvalidArgument | Code::Internal
        )
}

fn rejection_error(status: &Status) -> Error {
    match status.code() {
        Code::AlreadyExists => Error::new(ErrorCode::AlreadyExists, status.message()),
        Code::ResourceExhausted => Error::new(ErrorCode::Throttled, status.message()),
        Code::InvalidArgument => Error::invalid(status.message()),
        Code::Internal => Error::new(ErrorCode::Internal, status.message()),
        _ => from_status(status),
    }
}

#[cfg(test)]
mod tests {
    use futures::{StreamExt as _, stream};

    use super::*;

    #[test]
    fn a_broken_connection_is_retried_whatever_its_code() {
        let mut status = Status::internal("h2 protocol error");
        assert!(!is_retryable(&status));
        status.set_source(std::sync::Arc::new(std::io::Error::other("reset")));
        assert!(is_retryable(&status));
    }

    #[tokio::test]
    async fn messages_that_arrived_are_returned_if_the_stream_fails() {
        let some = || stream::iter([Ok(1), Ok(2)]);
        let stalls = some().chain(stream::pending()).boxed();
        let breaks = some().chain(stream::iter([Err(Status::unavailable("gone"))]));
        for stream in [stalls, breaks.boxed()] {
            let came = collect_within(async { Ok(stream) }, Duration::ZERO).await;
            assert_eq!(came.unwrap(), [1, 2]);
        }
        let nothing = stream::pending::<Result<u8, Status>>();
        let came = collect_within(async { Ok(nothing) }, Duration::ZERO).await;
        assert_eq!(came.unwrap_err().code(), Code::DeadlineExceeded);
    }
}
