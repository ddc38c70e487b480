//! The message log's gRPC service, for gateways and operator commands. Any controller accepts
//! writes. Requests to lease messages are forwarded to the group's leader, because lease expiry is
//! measured by the leader's clock.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use hearth_core::error::{Error, ErrorCode};
use hearth_core::ids::{AccountId, NodeId, UnixMs};
use hearth_core::limits::{ASYNC_REQUEST_MAX_BYTES, MESSAGE_CHANGES_MAX};
use hearth_core::messages::{
    AppendRejection, Command, LeaseFilter, Message, MessageChange, MessageFilter, MessagePhase,
    MessageStep, NewMessage, QueueMessageOptions, Reply, Target,
};
use hearth_core::store::Key;
use hearth_node::clock::SharedClock;
use hearth_node::grpc::{self, ClusterChannel};
use hearth_node::tls::NodeRole;
use hearth_proto::ResponseStream;
use hearth_proto::internal::v1 as pb;
use hearth_proto::status::to_status;
use pb::message_log_client::MessageLogClient;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status};

use super::lease::LeaseQuery;
use super::log::{MessageGroup, MessageLog};
use super::machine::MessageMachine;
use crate::api::control::is_from_controller;
use crate::api::forward::{ControllerChannels, forwarded, is_forwarded};

/// Maximum number of targets that a consumer may exclude from a lease request. Further exclusions
/// are ignored, so the consumer may get messages for which it has no capacity.
const SKIP_MAX: usize = 256;
/// Extra time allowed for a forwarded lease request, on top of the long-polling time that it asks
/// for.
const FORWARD_SLACK: Duration = Duration::from_secs(5);
/// A controller that shuts down asks the leader to interrupt its forwarded lease requests. It repeats
/// that after `INTERRUPT_PAUSE`, and cancels the requests after `INTERRUPT_TIMEOUT`.
const INTERRUPT_PAUSE: Duration = Duration::from_millis(100);
const INTERRUPT_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum messages per listing.
const LIST_MAX: usize = 1_000;
/// Bytes by which a payload may exceed the largest message content, because an SQS message also
/// stores the lengths of its attributes in the payload.
const FRAME_MAX_BYTES: usize = 1_024;

#[derive(Clone, Debug)]
pub(crate) struct MessageLogService {
    pub(crate) log: MessageLog,
    pub(crate) controllers: ControllerChannels,
    pub(crate) clock: SharedClock,
    pub(crate) stop: CancellationToken,
}

/// Maximum number of batches in one purge.
const PURGE_ROUNDS: usize = 1_000;

#[deny(clippy::missing_trait_methods)]
#[tonic::async_trait]
impl pb::message_log_server::MessageLog for MessageLogService {
    async fn groups(
        &self,
        _request: Request<pb::MessageGroupsRequest>,
    ) -> Result<Response<pb::MessageGroupsReply>, Status> {
        // Gateways keep the number, and a controller that is still joining may have a wrong one.
        if self.group(0)?.consensus.members().voters.is_empty() {
            return Err(Status::unavailable("the message log is not formed yet"));
        }
        let groups = u32::try_from(self.log.groups.len()).unwrap_or(u32::MAX);
        Ok(Response::new(pb::MessageGroupsReply { groups }))
    }

    async fn append(
        &self,
        request: Request<pb::AppendMessageRequest>,
    ) -> Result<Response<pb::AppendMessageReply>, Status> {
        let now = self.now();
        let (message, payload) = self.new_message(request.into_inner(), now)?;
        let id = message.id.clone();
        let group = &self.log.groups[self.log.group_of(&message.target)];
        let capacity = self.log.available_space(&message).await;
        let capacity = capacity.map_err(|rejection| to_status(&rejection.to_error()))?;
        let command = Command::Append {
            message,
            room: capacity,
            now,
        };
        let stored = group.consensus.commit(command, payload).await;
        match stored.map_err(|error| to_status(&error))? {
            (number, Reply::Kept) => {
                // Look up the message's sequence number, because a duplicate keeps the number under
                // which it was first stored.
                let number = group
                    .consensus
                    .read(|machine| machine.group().number_of(&id).unwrap_or(number));
                Ok(Response::new(pb::AppendMessageReply { id, number }))
            }
            (_, Reply::Duplicate { id, number }) => {
                Ok(Response::new(pb::AppendMessageReply { id, number }))
            }
            (_, Reply::Refused(rejection)) => Err(to_status(&rejection.to_error())),
            (_, other @ (Reply::Changed(_) | Reply::Leased(_) | Reply::TooLarge)) => {
                let text = format!("the message log responded with {other:?}");
                Err(to_status(&Error::new(ErrorCode::Internal, text)))
            }
        }
    }

    async fn lease(
        &self,
        request: Request<pb::LeaseMessagesRequest>,
    ) -> Result<Response<ResponseStream<pb::LeasedMessage>>, Status> {
        if !is_from_controller(&request) {
            let gateway = request.get_ref().holder;
            grpc::check_claim(request.extensions(), NodeRole::Gateway, gateway)?;
        }
        let only = request.get_ref().only.clone().map(target).transpose()?;
        let number = match &only {
            Some(target) => u32::try_from(self.log.group_of(target)).unwrap_or(u32::MAX),
            None => request.get_ref().group,
        };
        let group = self.group(number)?;
        if !group.consensus.leadership().is_leader {
            return self.lease_elsewhere(number, request).await;
        }
        let request_body = request.into_inner();
        let skip = request_body.skip.into_iter().take(SKIP_MAX).map(target);
        let leased = group.leases.next(LeaseQuery {
            want: LeaseFilter {
                kind: request_body.kind,
                skip: skip.collect::<Result<BTreeSet<_>, _>>()?,
                only,
                count: usize::try_from(request_body.count).unwrap_or(usize::MAX),
                ..LeaseFilter::default()
            },
            holder: NodeId(request_body.holder),
            lease_ms: u64::from(request_body.lease_ms),
            wait: Duration::from_millis(u64::from(request_body.wait_ms)),
            forwarder: request_body.forwarder.map(NodeId),
        });
        let leased = leased.await.map_err(|error| to_status(&error))?;
        let messages = leased.into_iter().flatten().map(move |(message, payload)| {
            let message = document(&message)?;
            Ok(pb::LeasedMessage {
                message,
                payload,
                group: number,
            })
        });
        Ok(Response::new(Box::pin(futures::stream::iter(messages))))
    }

    async fn interrupt_leases(
        &self,
        request: Request<pb::InterruptLeasesRequest>,
    ) -> Result<Response<pb::InterruptLeasesReply>, Status> {
        let pb::InterruptLeasesRequest { group, forwarder } = request.into_inner();
        self.group(group)?.leases.interrupt(NodeId(forwarder));
        Ok(Response::new(pb::InterruptLeasesReply {}))
    }

    async fn change(
        &self,
        request: Request<pb::ChangeMessagesRequest>,
    ) -> Result<Response<pb::ChangeMessagesReply>, Status> {
        let request_body = request.into_inner();
        let group = self.group(request_body.group)?;
        let changes = parse_changes(request_body.changes)?;
        let applied = self.commit(group, changes).await?;
        Ok(Response::new(pb::ChangeMessagesReply { applied }))
    }

    async fn execute_batch(
        &self,
        request: Request<pb::MessageBatchRequest>,
    ) -> Result<Response<pb::MessageBatchReply>, Status> {
        let gateway = request.get_ref().holder;
        grpc::check_claim(request.extensions(), NodeRole::Gateway, gateway)?;
        let group = self.group(request.get_ref().group)?;
        let results = self.run_batch(group, request.into_inner()).await?;
        let results = results.into_iter();
        let results = results.map(|result| pb::MessageOperationResult { result });
        Ok(Response::new(pb::MessageBatchReply {
            results: results.collect(),
            leader: Some(group.consensus.leader_hint()),
        }))
    }

    async fn find(
        &self,
        request: Request<pb::FindMessageRequest>,
    ) -> Result<Response<pb::FindMessageReply>, Status> {
        self.current().await?;
        let id = &request.get_ref().id;
        let groups = self.log.groups.iter();
        let mut found = groups.filter_map(|group| {
            let found = group.consensus.read(|m| m.group().get(id));
            found.map(|message| document(&message))
        });
        let message = found.next().transpose()?;
        Ok(Response::new(pb::FindMessageReply { message }))
    }

    async fn list(
        &self,
        request: Request<pb::ListMessagesRequest>,
    ) -> Result<Response<pb::ListMessagesReply>, Status> {
        self.current().await?;
        let request_body = request.into_inner();
        let limit = match usize::try_from(request_body.limit).unwrap_or(LIST_MAX) {
            0 => LIST_MAX,
            limit => limit.min(LIST_MAX),
        };
        let account = (!request_body.account.is_empty()).then(|| request_body.account.parse());
        let selection = MessageFilter {
            kind: request_body.kind,
            account: account.transpose().map_err(|_| invalid("account"))?,
            name: Some(request_body.name).filter(|name| !name.is_empty()),
            failed: request_body.failed,
        };
        let groups = self.log.groups.iter();
        let found = groups.flat_map(|group| {
            let list = |m: &MessageMachine| m.group().list(&selection, limit + 1);
            group.consensus.read_blocking(list)
        });
        let mut found: Vec<Message> = found.collect();
        found.sort_by_key(|message| message.accepted);
        let messages = found.iter().take(limit).map(document);
        Ok(Response::new(pb::ListMessagesReply {
            messages: messages.collect::<Result<_, _>>()?,
            truncated: found.len() > limit,
        }))
    }

    async fn count(
        &self,
        request: Request<pb::CountMessagesRequest>,
    ) -> Result<Response<pb::CountMessagesReply>, Status> {
        let target = target(request.into_inner().target.unwrap_or_default())?;
        let group = self.group_of(&target).await?;
        let now = self.now();
        let counts = group
            .consensus
            .read_blocking(|m| m.group().counts(&target, now));
        let count = |n: usize| u64::try_from(n).unwrap_or(u64::MAX);
        Ok(Response::new(pb::CountMessagesReply {
            visible: count(counts.visible),
            leased: count(counts.leased),
            delayed: count(counts.delayed),
            oldest_age_ms: counts.oldest_age_ms,
        }))
    }

    async fn purge(
        &self,
        request: Request<pb::PurgeMessagesRequest>,
    ) -> Result<Response<pb::PurgeMessagesReply>, Status> {
        let request = request.into_inner();
        let target = match (request.target, request.whole_account) {
            (Some(named), None) => target(named)?,
            (None, Some(account)) => {
                self.purge_account(&account).await?;
                return Ok(Response::new(pb::PurgeMessagesReply {}));
            }
            _ => return Err(invalid("target")),
        };
        let group = self.group_of(&target).await?;
        if self.purge_at_once(group, &target).await? {
            return Ok(Response::new(pb::PurgeMessagesReply {}));
        }
        let up_to = group.consensus.read(MessageMachine::last_position);
        // Purge in rounds. If a message is leased between the read and the commit of one round, a
        // later round finds it again.
        for _ in 0..PURGE_ROUNDS {
            let changes: Vec<MessageChange> = group.consensus.read_blocking(|machine| {
                let all = machine
                    .group()
                    .open_messages_for(&target, up_to, MESSAGE_CHANGES_MAX);
                let changes = all.into_iter().map(|message| MessageChange {
                    lease: message.lease_id(),
                    step: MessageStep::Delete { in_time: false },
                });
                changes.collect()
            });
            if changes.is_empty() {
                break;
            }
            self.commit(group, changes).await?;
        }
        Ok(Response::new(pb::PurgeMessagesReply {}))
    }

    async fn redrive(
        &self,
        request: Request<pb::RedriveMessagesRequest>,
    ) -> Result<Response<pb::RedriveMessagesReply>, Status> {
        self.current().await?;
        let request_body = few(request.into_inner().ids)?;
        let mut ids = Vec::new();
        for group in self.log.groups.iter() {
            let failed: Vec<Message> = group.consensus.read(|machine| {
                let found = request_body.iter().filter_map(|id| machine.group().get(id));
                let failed =
                    found.filter(|m| matches!(m.phase, MessagePhase::Settled { failed: true, .. }));
                failed.collect()
            });
            let changes = failed.iter().map(|message| MessageChange {
                lease: message.lease_id(),
                step: MessageStep::Redrive,
            });
            let taken = self.commit(group, changes.collect()).await?;
            let redriven = failed.into_iter().zip(taken).filter(|(_, taken)| *taken);
            ids.extend(redriven.map(|(message, _)| message.id));
        }
        Ok(Response::new(pb::RedriveMessagesReply { ids }))
    }
}

impl MessageLogService {
    /// Validates a request to append a message. Returns the message and its payload.
    pub(super) fn new_message(
        &self,
        request: pb::AppendMessageRequest,
        now: UnixMs,
    ) -> Result<(NewMessage, Bytes), Status> {
        if request.payload.len() > ASYNC_REQUEST_MAX_BYTES + FRAME_MAX_BYTES {
            return Err(Status::invalid_argument("the payload is too large"));
        }
        if request.is_optional && !self.log.totals().is_half_empty(self.log.limits()) {
            return Err(to_status(&AppendRejection::LogFull.to_error()));
        }
        let queue_options = request.queue_options.map(|queue| {
            QueueMessageOptions::new(now, queue.retention_ms, queue.group, queue.deduplication_id)
        });
        let message = NewMessage {
            id: request.id,
            target: target(request.target.unwrap_or_default())?,
            details: serde_json::from_slice(&request.details).map_err(|_| invalid("details"))?,
            payload_bytes: u32::try_from(request.payload.len()).unwrap_or(u32::MAX),
            due: UnixMs(now.0.saturating_add(u64::from(request.delay_ms))),
            queue_options,
        };
        Ok((message, request.payload))
    }

    /// Deletes all messages of an account, also those that are settled.
    async fn purge_account(&self, account: &str) -> Result<(), Status> {
        self.current().await?;
        let account: AccountId = account.parse().map_err(|_| invalid("account"))?;
        for group in self.log.groups.iter() {
            let mut targets = group.consensus.read(|machine| machine.group().stats());
            targets.retain(|stats| stats.target.account == account);
            for stats in targets {
                self.purge_at_once(group, &stats.target).await?;
            }
        }
        // Short queues and settled messages remain.
        let selection = MessageFilter {
            kind: "*".to_owned(),
            account: Some(account),
            ..MessageFilter::default()
        };
        let delete = |message: &Message| MessageChange {
            lease: message.lease_id(),
            step: MessageStep::Delete { in_time: false },
        };
        for _ in 0..PURGE_ROUNDS {
            let mut is_empty = true;
            for group in self.log.groups.iter() {
                let found = group
                    .consensus
                    .read_blocking(|machine| machine.group().list(&selection, MESSAGE_CHANGES_MAX));
                if !found.is_empty() {
                    is_empty = false;
                    self.commit(group, found.iter().map(delete).collect())
                        .await?;
                }
            }
            if is_empty {
                return Ok(());
            }
        }
        Err(Status::unavailable("the account still has messages"))
    }

    /// Purges a long queue with one command. Returns false for a short queue, whose space is free
    /// sooner if its messages are deleted.
    async fn purge_at_once(&self, group: &MessageGroup, target: &Target) -> Result<bool, Status> {
        let depth = group
            .consensus
            .read(|machine| machine.group().depth(target));
        if depth <= MESSAGE_CHANGES_MAX as u64 {
            return Ok(false);
        }
        let target = target.clone();
        let purged = group.consensus.change(Command::Purge { target }).await;
        purged.map(|_| true).map_err(|error| to_status(&error))
    }

    pub(super) fn now(&self) -> UnixMs {
        UnixMs(self.clock.unix_ms())
    }

    fn group(&self, number: u32) -> Result<&MessageGroup, Status> {
        let number = usize::try_from(number).unwrap_or(usize::MAX);
        self.log.groups.get(number).ok_or_else(|| invalid("group"))
    }

    /// Returns the Raft group that holds a target's messages, after a read barrier on that group.
    async fn group_of(&self, target: &Target) -> Result<&MessageGroup, Status> {
        let group = &self.log.groups[self.log.group_of(target)];
        let read = group.consensus.read_index().await;
        read.map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(group)
    }

    /// Commits state changes (steps) of messages, and returns whether each was applied.
    async fn commit(
        &self,
        group: &MessageGroup,
        changes: Vec<MessageChange>,
    ) -> Result<Vec<bool>, Status> {
        if changes.is_empty() {
            return Ok(Vec::new());
        }
        let now = self.now();
        let changed = group
            .consensus
            .change(Command::Change { changes, now })
            .await;
        changed
            .map(|(_, taken)| taken)
            .map_err(|error| to_status(&error))
    }

    async fn current(&self) -> Result<(), Status> {
        let current = self.log.read_barrier().await;
        current.map_err(|error| to_status(&error))
    }

    /// Forwards a lease request to the leader of its group.
    async fn lease_elsewhere(
        &self,
        group: u32,
        request: Request<pb::LeaseMessagesRequest>,
    ) -> Result<Response<ResponseStream<pb::LeasedMessage>>, Status> {
        let consensus = &self.group(group)?.consensus;
        let forwarder = consensus.node_id();
        let leader = consensus.leader().filter(|(id, _)| *id != forwarder);
        let Some((_, addr)) = leader.filter(|_| !is_forwarded(&request)) else {
            return Err(Status::unavailable("no leader of the group is known"));
        };
        let mut leader = MessageLogClient::new(self.controllers.channel(&addr)?);
        let mut request_body = request.into_inner();
        request_body.forwarder = Some(forwarder);
        let wait = Duration::from_millis(u64::from(request_body.wait_ms)) + FORWARD_SLACK;
        let interruption = pb::InterruptLeasesRequest { group, forwarder };
        let interrupted = self.interrupt_at_shutdown(leader.clone(), interruption);
        let response = tokio::select! {
            response = grpc::with_deadline(leader.lease(forwarded(request_body)), wait) => response?,
            () = interrupted => return Err(Status::unavailable("this controller is shutting down")),
        };
        Ok(Response::new(Box::pin(response.into_inner())))
    }

    /// Asks the leader to end a forwarded request once this controller shuts down, and returns if
    /// that takes too long. To cancel the request would lose the leases of a response on its way.
    async fn interrupt_at_shutdown(
        &self,
        mut leader: MessageLogClient<ClusterChannel>,
        request: pb::InterruptLeasesRequest,
    ) {
        self.stop.cancelled().await;
        // An interruption may arrive before the request that it is for.
        let repeat = async {
            while leader.interrupt_leases(request).await.is_ok() {
                tokio::time::sleep(INTERRUPT_PAUSE).await;
            }
            // A leader that shuts down too accepts no new call, and ends the request by itself.
            std::future::pending::<()>().await;
        };
        // Harmless: the caller cancels the request after the timeout.
        drop(tokio::time::timeout(INTERRUPT_TIMEOUT, repeat).await);
    }
}

/// Parses changes, and rejects the steps that are not a consumer's.
pub(super) fn parse_changes(changes: Vec<Bytes>) -> Result<Vec<MessageChange>, Status> {
    let parse = |json: Bytes| {
        let change: MessageChange = serde_json::from_slice(&json).map_err(|_| invalid("change"))?;
        match change.step {
            MessageStep::Hold { .. }
            | MessageStep::Return { .. }
            | MessageStep::End { .. }
            | MessageStep::Delete { .. } => Ok(change),
            MessageStep::Lease { .. } | MessageStep::Redrive | MessageStep::Forget => {
                Err(invalid("step"))
            }
        }
    };
    few(changes)?.into_iter().map(parse).collect()
}

pub(super) fn target(target: pb::MessageTarget) -> Result<Target, Status> {
    if target.kind.is_empty() || target.name.is_empty() {
        return Err(invalid("target"));
    }
    Ok(Target {
        account: target.account.parse().map_err(|_| invalid("account"))?,
        key: Key::new(target.kind, target.name),
    })
}

fn few<T>(all: Vec<T>) -> Result<Vec<T>, Status> {
    if all.len() > MESSAGE_CHANGES_MAX {
        let text = format!("more than {MESSAGE_CHANGES_MAX} at once");
        return Err(Status::invalid_argument(text));
    }
    Ok(all)
}

pub(super) fn document(message: &Message) -> Result<Bytes, Status> {
    let json = serde_json::to_vec(message).map_err(|error| Status::internal(error.to_string()))?;
    Ok(json.into())
}

fn invalid(name: &str) -> Status {
    Status::invalid_argument(format!("the {name} is not valid"))
}
