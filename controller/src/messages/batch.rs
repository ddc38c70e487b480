//! Executes a gateway's batch of operations on one group as one entry of its log (ADR 82).
//!
//! Only the ordinary course is here. An operation that is invalid, or would make the others wait,
//! gets no result and has no effect. The gateway then sends it in a call of its own.

use bytes::Bytes;
use hearth_core::ids::{NodeId, UnixMs};
use hearth_core::limits::BATCH_REQUESTS_MAX;
use hearth_core::messages::{Command, Message, Reply};
use hearth_proto::internal::v1 as pb;
use hearth_proto::status::to_status;
use pb::message_operation::Operation;
use pb::message_operation_result::Result as OperationResult;
use tonic::Status;

use super::lease::{self, CommittedLeases};
use super::log::MessageGroup;
use super::machine::CommittedBatch;
use super::service::{MessageLogService, document, parse_changes, target};

/// The size of all messages that the leases of one batch may return. Each lease has an equal part.
const LEASED_BYTES_MAX: u64 = 2 << 20;

/// The commands of a batch, each with the position of its operation.
#[derive(Default)]
struct Plan {
    commands: Vec<(Command, Bytes)>,
    operations: Vec<usize>,
}

impl Plan {
    fn add(&mut self, operation: usize, command: Command, payload: Bytes) {
        self.commands.push((command, payload));
        self.operations.push(operation);
    }
}

impl MessageLogService {
    /// Returns a result for each operation of the batch.
    pub(super) async fn run_batch(
        &self,
        group: &MessageGroup,
        batch: pb::MessageBatchRequest,
    ) -> Result<Vec<Option<OperationResult>>, Status> {
        if batch.operations.len() > BATCH_REQUESTS_MAX {
            return Err(Status::invalid_argument("the batch is too long"));
        }
        let mut results = vec![None; batch.operations.len()];
        if !group.consensus.accepts_batches() {
            return Ok(results);
        }

        let (mut plan, mut leases, now) = (Plan::default(), Vec::new(), self.now());
        let mut planned_bytes = 0;
        for (at, operation) in batch.operations.into_iter().enumerate() {
            match operation.operation {
                Some(Operation::Append(append)) => {
                    let commands =
                        self.append_commands(batch.group, append.messages, &mut planned_bytes, now);
                    for (command, payload) in commands.into_iter().flatten() {
                        plan.add(at, command, payload);
                    }
                }
                Some(Operation::Change(change)) => {
                    // Harmless: the operation's own call returns the error.
                    if let Ok(changes) = parse_changes(change.changes) {
                        plan.add(at, Command::Change { changes, now }, Bytes::new());
                    }
                }
                Some(Operation::Lease(lease)) => leases.push((at, lease)),
                None => {}
            }
        }

        // Leases come last, so that they get the messages that the batch adds or unblocks.
        let has_writes = !plan.commands.is_empty();
        if !leases.is_empty() && group.leases.may_grant().await {
            let max_bytes = LEASED_BYTES_MAX / leases.len() as u64;
            for (at, lease) in leases {
                let holder = NodeId(batch.holder);
                match self.receive_command(batch.group, lease, holder, max_bytes, now) {
                    Some(command) if has_writes || group.leases.finds_message(&command) => {
                        plan.add(at, command, Bytes::new());
                    }
                    Some(_) => results[at] = Some(OperationResult::Leased(Default::default())),
                    None => {}
                }
            }
        }

        if !plan.commands.is_empty() {
            commit(group, batch.group, plan, &mut results).await?;
        }
        Ok(results)
    }

    /// Returns the commands that append all of these messages, or `None` if one is not accepted.
    /// Their size is added to `planned_bytes`, so that a batch cannot exceed a quota.
    // Harmless: the messages' own calls return the error.
    fn append_commands(
        &self,
        group: u32,
        messages: Vec<pb::AppendMessageRequest>,
        planned_bytes: &mut u64,
        now: UnixMs,
    ) -> Option<Vec<(Command, Bytes)>> {
        let command = |request| {
            let (message, payload) = self.new_message(request, now).ok()?;
            let room = self.log.check(&message, *planned_bytes).ok()?;
            *planned_bytes += message.bytes();
            let is_in_group = self.log.group_of(&message.target) == group as usize;
            is_in_group.then_some((Command::Append { message, room, now }, payload))
        };
        messages.into_iter().map(command).collect()
    }

    /// Returns the command that leases messages of one target, or `None` if that is not possible now.
    // Harmless: the lease's own call returns the error.
    fn receive_command(
        &self,
        group: u32,
        request: pb::LeaseMessagesRequest,
        holder: NodeId,
        max_bytes: u64,
        now: UnixMs,
    ) -> Option<Command> {
        let target = target(request.only?).ok()?;
        if self.log.group_of(&target) != group as usize {
            return None;
        }
        let leases = &self.log.groups[group as usize].leases;
        leases.check_in_flight(&target, now).ok()?;
        Some(Command::Receive {
            target,
            count: (request.count as usize).clamp(1, lease::COUNT_MAX),
            max_bytes,
            holder,
            until: lease::end_of_target_lease(request.lease_ms.into(), now),
            now,
        })
    }
}

/// Commits the commands of a batch, and adds their replies to the results of their operations.
async fn commit(
    group: &MessageGroup,
    number: u32,
    plan: Plan,
    results: &mut [Option<OperationResult>],
) -> Result<(), Status> {
    let ids = Vec::from_iter(plan.commands.iter().map(|(command, _)| match command {
        Command::Append { message, .. } => message.id.clone(),
        _ => String::new(),
    }));
    let committed = match plan.commands.last() {
        Some((Command::Receive { .. }, _)) => group.leases.commit_and_deliver(plan.commands).await,
        _ => {
            let batch = group.consensus.commit_all(plan.commands).await;
            batch.map(CommittedLeases::without_messages)
        }
    };
    let CommittedLeases { batch, leased } = committed.map_err(|error| to_status(&error))?;
    let CommittedBatch { first, replies, .. } = batch;

    let commands = (first..).zip(plan.operations.iter().zip(ids));
    for ((position, (at, id)), reply) in commands.zip(replies) {
        let result = &mut results[*at];
        match reply {
            Reply::Kept => add_append(result, Ok((id, position))),
            Reply::Duplicate { id, number } => add_append(result, Ok((id, number))),
            Reply::Refused(rejection) => add_append(result, Err(to_status(&rejection.to_error()))),
            Reply::Changed(applied) => {
                *result = Some(OperationResult::Changed(pb::ChangeMessagesReply {
                    applied,
                }));
            }
            Reply::Leased(_) => *result = Some(OperationResult::Leased(Default::default())),
            Reply::TooLarge => {}
        }
    }
    for (message, payload) in leased {
        // The epoch of a lease is the position of its command.
        let command = usize::try_from(message.epoch - first).unwrap_or(usize::MAX);
        add_lease(
            &mut results[plan.operations[command]],
            &message,
            payload,
            number,
        )?;
    }
    Ok(())
}

/// Adds the id and the number of a stored message, or its rejection, to an operation's result.
fn add_append(result: &mut Option<OperationResult>, stored: Result<(String, u64), Status>) {
    let one = match stored {
        Ok((id, number)) => pb::AppendResult {
            stored: Some(pb::AppendMessageReply { id, number }),
            ..Default::default()
        },
        Err(status) => pb::AppendResult {
            stored: None,
            code: status.code().into(),
            message: status.message().to_owned(),
        },
    };
    match result {
        Some(OperationResult::Appended(all)) => all.results.push(one),
        _ => {
            *result = Some(OperationResult::Appended(pb::AppendResults {
                results: vec![one],
            }))
        }
    }
}

fn add_lease(
    result: &mut Option<OperationResult>,
    message: &Message,
    payload: Bytes,
    group: u32,
) -> Result<(), Status> {
    if let Some(OperationResult::Leased(all)) = result {
        let message = document(message)?;
        all.messages.push(pb::LeasedMessage {
            message,
            payload,
            group,
        });
    }
    Ok(())
}
