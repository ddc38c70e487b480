//! Tasks that move the messages of a dead-letter queue to other queues.
//!
//! A task is a pending delivery of the queue (`hearth_kit::deliveries`): whichever gateway runs an
//! attempt resumes where the last one stopped. Its document has the state that clients see.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use hearth_core::store::JsonBody;
use hearth_kit::deliveries::{Delivery, DeliveryAttempt, DeliveryFuture, DeliveryOutcome};
use hearth_kit::messages::{LeaseRequest, LeaseSource, QueueLease};
use hearth_kit::timers::{Timer, TimerMessage, TimerSource};
use hearth_kit::{Context, Error, NewDocument, StoredDocument, transact};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use crate::access::check_action;
use crate::address::QueueRef;
use crate::deletion;
use crate::documents::{self, MoveTask, MoveTaskState, Queue};
use crate::errors::{from_log_error, invalid, invalid_parameter, not_found};
use crate::model::{
    CancelMessageMoveTaskRequest, CancelMessageMoveTaskResult, ListMessageMoveTasksRequest,
    ListMessageMoveTasksResult, ListMessageMoveTasksResultEntry, StartMessageMoveTaskRequest,
    StartMessageMoveTaskResult,
};
use crate::queues::is_source;
use crate::receive::{details, forward, release};

/// The number of tasks retained per queue. "up to 10 tasks under a specific source queue".
const RETAINED_MAX: usize = 10;
/// The maximum rate, in messages per second.
const RATE_MAX: i32 = 500;
/// The number of messages moved at a time.
const BATCH: u32 = 50;
/// The time for which a message is hidden while it is moved.
const LEASE: Duration = Duration::from_millis(LEASE_MS);
const LEASE_MS: u64 = 60_000;
/// The maximum time between queuing a task's delivery and storing its document. A delivery that
/// finds no document after this time is dropped.
const STORED_AFTER: Duration = Duration::from_mins(1);
/// The maximum duration of one attempt, in milliseconds.
const ATTEMPT_MS: u64 = 20_000;
/// The permissions that a task needs on its source.
const SOURCE_ACTIONS: [&str; 2] = ["sqs:ReceiveMessage", "sqs:DeleteMessage"];

fn no_resource(parameter: &str) -> Error {
    not_found(format!(
        "The resource that you specified for the {parameter} parameter doesn't exist."
    ))
}

/// Looks up the queue whose ARN is in the request parameter `parameter`. The queue must exist in
/// the caller's account.
async fn existing_queue(cx: &Context, arn: &str, parameter: &str) -> Result<QueueRef, Error> {
    let address = QueueRef::from_arn(arn).filter(|address| address.account == *cx.account());
    let address = address.ok_or_else(|| no_resource(parameter))?;
    let found = documents::view(cx, &address).await?;
    found.map(|_| address).ok_or_else(|| no_resource(parameter))
}

/// Returns the tasks of a source, the newest first.
async fn tasks(cx: &Context, source: &QueueRef) -> Result<Vec<StoredDocument<MoveTask>>, Error> {
    let (found, _) = cx
        .scan::<MoveTask>(&format!("{}/", source.name), None, RETAINED_MAX * 2)
        .await?;
    Ok(found)
}

fn is_active(task: &MoveTask) -> bool {
    matches!(
        task.status,
        MoveTaskState::Running | MoveTaskState::Cancelling
    )
}

/// Checks that messages of a queue can be moved as a request asks.
async fn check_start(
    cx: &Context,
    source: &QueueRef,
    arn: &str,
    input: &StartMessageMoveTaskRequest,
) -> Result<(), Error> {
    let mut sources = Vec::new();
    cx.each("", |found: StoredDocument<Queue>| {
        if is_source(&found.value, arn) {
            let account = cx.account().clone();
            sources.push(QueueRef {
                account,
                name: found.name,
            });
        }
    })
    .await?;
    if sources.is_empty() {
        return Err(invalid(
            "Source queue must be configured as a Dead Letter Queue.",
        ));
    }
    if let Some(destination) = &input.destination_arn {
        sources = vec![existing_queue(cx, destination, "DestinationArn").await?];
    }
    // The task repeats these checks, but without the caller's session policies.
    for action in SOURCE_ACTIONS {
        check_action(cx, action, source).await?;
    }
    for target in &sources {
        check_action(cx, "sqs:SendMessage", target).await?;
    }
    let rate = input.max_number_of_messages_per_second;
    if let Some(rate) = rate.filter(|rate| !(1..=RATE_MAX).contains(rate)) {
        let reason = "Must be between 1 and 500, if provided.";
        return Err(invalid_parameter(
            rate,
            "MaxNumberOfMessagesPerSecond",
            reason,
        ));
    }
    Ok(())
}

pub(crate) async fn start_message_move_task(
    cx: &Context,
    input: StartMessageMoveTaskRequest,
) -> Result<StartMessageMoveTaskResult, Error> {
    let arn = input.source_arn.clone();
    let source = existing_queue(cx, &arn, "SourceArn").await?;
    check_start(cx, &source, &arn, &input).await?;
    let view = documents::view(cx, &source)
        .await?
        .ok_or_else(|| no_resource("SourceArn"))?;
    let counts = cx
        .platform
        .messages()
        .count(&view.queue.target(&source))
        .await;
    let started_ms = cx.platform.unix_ms();
    let task = MoveTask {
        id: cx.uuid(),
        status: MoveTaskState::Running,
        source: arn,
        destination: input.destination_arn,
        rate: input.max_number_of_messages_per_second,
        moved: 0,
        to_move: i64::try_from(counts.map_err(from_log_error)?.visible).unwrap_or(i64::MAX),
        failure: None,
        started_ms,
        caller: Some((&cx.caller).into()),
        changed_ms: started_ms,
    };
    let name = format!("{}/{:016x}", source.name, u64::MAX - started_ms);
    let mut is_promised = false;
    transact!(cx, |plan| {
        let known = tasks(cx, &source).await?;
        if known.iter().any(|found| is_active(&found.value)) {
            return Err(invalid(
                "There is already a task running. Only one active task is allowed for a source queue arn at a given time.",
            ));
        }
        // Make the transaction conditional on the newest task, so that it conflicts with a
        // concurrent change to that task.
        if let Some(newest) = known.first() {
            plan.unchanged(newest);
        }
        known
            .iter()
            .skip(RETAINED_MAX - 1)
            .for_each(|old| plan.delete(old));
        plan.create(NewDocument::new(&name, &task))?;
        // Queue the delivery that runs the task before the commit. Otherwise a crash of this
        // gateway between the two steps would leave a task that stays active forever and never
        // runs.
        if !std::mem::replace(&mut is_promised, true) {
            cx.set_timers(&name, &task).await?;
        }
    })?;
    let task_handle = Some(handle(&task));
    Ok(StartMessageMoveTaskResult { task_handle })
}

impl TimerSource for MoveTask {
    fn timers(&self, _cx: &Context, name: &str) -> Result<Vec<Timer>, Error> {
        if !is_active(self) {
            return Ok(Vec::new());
        }
        let details = JsonBody::from_value(&());
        Ok(vec![Timer {
            id: self.id.clone(),
            at_ms: self.started_ms,
            message: TimerMessage::Delivery(Delivery {
                service: crate::MODEL.client,
                to: name.to_owned(),
                details: details.map_err(|error| Error::internal_failure(error.to_string()))?,
                payload: Bytes::new(),
            }),
        }])
    }
}

/// Returns the handle of a task in AWS's format.
fn handle(task: &MoveTask) -> String {
    STANDARD.encode(json!({"taskId": task.id, "sourceArn": task.source}).to_string())
}

/// Parses a task handle into the task's id and the ARN of its source queue.
// Harmless: the handler rejects a handle that cannot be parsed.
pub(crate) fn read_handle(text: &str) -> Option<(String, String)> {
    let parts: Value = hearth_core::json::from_slice(&STANDARD.decode(text).ok()?).ok()?;
    let part = |name: &str| parts.get(name)?.as_str().map(str::to_owned);
    part("taskId").zip(part("sourceArn"))
}

pub(crate) async fn list_message_move_tasks(
    cx: &Context,
    input: ListMessageMoveTasksRequest,
) -> Result<ListMessageMoveTasksResult, Error> {
    let arn = input.source_arn;
    let source = existing_queue(cx, &arn, "SourceArn").await?;
    let count = usize::try_from(input.max_results.unwrap_or(1))
        .unwrap_or(1)
        .clamp(1, RETAINED_MAX);
    let results = tasks(cx, &source)
        .await?
        .into_iter()
        .take(count)
        .map(|found| {
            let task = found.value;
            let status = match task.status {
                MoveTaskState::Running => "RUNNING",
                MoveTaskState::Cancelling => "CANCELLING",
                MoveTaskState::Cancelled => "CANCELLED",
                MoveTaskState::Completed => "COMPLETED",
                MoveTaskState::Failed => "FAILED",
            };
            ListMessageMoveTasksResultEntry {
                // "If the status is RUNNING, the TaskHandle is returned."
                task_handle: (task.status == MoveTaskState::Running).then(|| handle(&task)),
                status: Some(status.to_owned()),
                source_arn: Some(task.source),
                destination_arn: task.destination,
                max_number_of_messages_per_second: task.rate,
                approximate_number_of_messages_moved: Some(task.moved),
                approximate_number_of_messages_to_move: Some(task.to_move),
                failure_reason: task.failure,
                started_timestamp: i64::try_from(task.started_ms).ok(),
            }
        });
    let results = Some(results.collect());
    Ok(ListMessageMoveTasksResult { results })
}

pub(crate) async fn cancel_message_move_task(
    cx: &Context,
    input: CancelMessageMoveTaskRequest,
) -> Result<CancelMessageMoveTaskResult, Error> {
    let text = input.task_handle;
    let named = read_handle(&text);
    let (id, arn) = named.ok_or_else(|| invalid("Value for parameter TaskHandle is invalid."))?;
    let source = existing_queue(cx, &arn, "SourceArn").await?;
    let found = tasks(cx, &source)
        .await?
        .into_iter()
        .find(|found| found.value.id == id);
    let found = found.ok_or_else(|| not_found("Task does not exist."))?;
    let cancelled = cx.update(&found.name, |found: &mut StoredDocument<MoveTask>| {
        if found.value.status != MoveTaskState::Running {
            return Err(invalid("Only active tasks can be cancelled."));
        }
        found.value.status = MoveTaskState::Cancelling;
        Ok(found.value.moved)
    });
    let moved = cancelled
        .await?
        .ok_or_else(|| not_found("Task does not exist."))?;
    let approximate_number_of_messages_moved = Some(moved);
    Ok(CancelMessageMoveTaskResult {
        approximate_number_of_messages_moved,
    })
}

/// Handles a due delivery that continues a message move task or purges a deleted queue.
pub(crate) fn attempt<'a>(cx: &'a Context, attempt: &'a DeliveryAttempt) -> DeliveryFuture<'a> {
    Box::pin(async move {
        if let Some(outcome) = deletion::attempt(cx, &attempt.to).await {
            return outcome;
        }
        let second = Duration::from_secs(1);
        let is_known = match cx.get::<MoveTask>(&attempt.to).await {
            Ok(found) => found.is_some(),
            Err(error) => return DeliveryOutcome::interrupted(second, error),
        };
        // The delivery is queued before the task is stored, so a missing task is given up only
        // after `STORED_AFTER`.
        if !is_known && attempt.age > STORED_AFTER {
            return DeliveryOutcome::Done;
        }
        match continue_task(cx, &attempt.to).await {
            Ok(true) => DeliveryOutcome::Done,
            Ok(false) => DeliveryOutcome::Again { after: second },
            Err(error) => DeliveryOutcome::interrupted(second, error),
        }
    })
}

/// Moves some messages. Returns whether the task has finished.
async fn continue_task(cx: &Context, name: &str) -> Result<bool, Error> {
    let end = cx.platform.unix_ms() + ATTEMPT_MS;
    while cx.platform.unix_ms() < end {
        let Some(found) = cx.get::<MoveTask>(name).await? else {
            return Ok(false);
        };
        let task = &found.value;
        if !is_active(task) {
            return Ok(true);
        }
        if task.status == MoveTaskState::Cancelling {
            return record_progress(cx, name, 0, MoveTaskState::Cancelled, None).await;
        }
        cx.check_may_continue()?;

        let source = QueueRef::from_arn(&task.source).ok_or_else(|| no_resource("SourceArn"))?;
        let Some(view) = documents::view(cx, &source).await? else {
            return record_progress(cx, name, 0, MoveTaskState::Failed, Some(NO_QUEUE)).await;
        };
        if !is_allowed(cx, task, &SOURCE_ACTIONS, &source).await? {
            return record_progress(cx, name, 0, MoveTaskState::Failed, Some(DENIED)).await;
        }

        let rate = task.rate.and_then(|rate| u32::try_from(rate).ok());
        let requested = LeaseRequest {
            from: LeaseSource::Target(view.queue.target(&source)),
            count: rate.unwrap_or(BATCH).min(BATCH),
            lease: LEASE,
            wait: Duration::ZERO,
        };
        let leased = cx
            .platform
            .messages()
            .lease(requested)
            .await
            .map_err(from_log_error)?;
        if leased.is_empty() {
            // An empty receive does not prove that the task is done, because a crashed attempt may
            // still hold messages until its lease expires.
            let is_recent = cx.platform.unix_ms() < task.changed_ms + 2 * LEASE_MS;
            let target = view.queue.target(&source);
            let counts = cx.platform.messages().count(&target).await;
            if is_recent && counts.map_err(from_log_error)?.leased > 0 {
                return Ok(false);
            }
            return record_progress(cx, name, 0, MoveTaskState::Completed, None).await;
        }

        let (mut moved, mut last) = (0, Ok(None));
        for one in &leased {
            if matches!(last, Ok(None)) {
                last = move_one(cx, one, task).await;
            }
            match last {
                Ok(None) => moved += 1,
                _ => release(cx, one).await,
            }
        }
        let (status, failure) = match last {
            Ok(Some(reason)) => (MoveTaskState::Failed, Some(reason)),
            _ => (MoveTaskState::Running, None),
        };
        let is_finished = record_progress(cx, name, moved, status, failure).await?;
        last?;
        if is_finished || rate.is_some() {
            return Ok(is_finished);
        }
    }
    Ok(false)
}

/// Whether the caller who started a task is still valid, and may perform these actions on a queue.
/// Tasks of earlier versions have no stored caller, and were checked only at their start.
async fn is_allowed(
    cx: &Context,
    task: &MoveTask,
    actions: &[&str],
    queue: &QueueRef,
) -> Result<bool, Error> {
    let Some(stored) = &task.caller else {
        return Ok(true);
    };
    let checks = async {
        cx.check_stored_caller(stored)?;
        let caller = cx.resume_as(stored);
        for action in actions {
            check_action(&caller, action, queue).await?;
        }
        Ok::<_, Error>(())
    };
    match checks.await {
        Err(error) if error.status().is_server_error() => Err(error),
        checked => Ok(checked.is_ok()),
    }
}

/// The failure reason of a task whose caller has lost its credentials or a permission.
const DENIED: &str = "AccessDenied";
/// The failure reason of a task whose queue does not exist.
const NO_QUEUE: &str = "AWS.SimpleQueueService.NonExistentQueue";

/// Records the progress of a task. Returns whether it has finished.
async fn record_progress(
    cx: &Context,
    name: &str,
    moved: i64,
    status: MoveTaskState,
    failure: Option<&str>,
) -> Result<bool, Error> {
    cx.update(name, |found: &mut StoredDocument<MoveTask>| {
        let task = &mut found.value;
        task.moved += moved;
        task.changed_ms = cx.platform.unix_ms();
        task.failure = failure.map(str::to_owned);
        // A task that was cancelled in the meantime stays cancelled.
        if status != MoveTaskState::Running {
            task.status = status;
        }
        Ok(())
    })
    .await?;
    Ok(status != MoveTaskState::Running)
}

/// Moves a message to the task's destination, or to the queue that it came from. "Redriven messages
/// are considered new messages with a new messageID and enqueueTime". Returns the task's failure
/// reason if the message cannot go there.
async fn move_one(
    cx: &Context,
    leased: &QueueLease,
    task: &MoveTask,
) -> Result<Option<&'static str>, Error> {
    let mut details = details(leased)?;
    let source = details.source.take();
    let target = task.destination.as_deref().or(source.as_deref());
    let target = target.and_then(QueueRef::from_arn);
    let Some(target) = target else {
        return Ok(Some(NO_QUEUE));
    };
    let Some(view) = documents::view(cx, &target).await? else {
        return Ok(Some(NO_QUEUE));
    };
    if !is_allowed(cx, task, &["sqs:SendMessage"], &target).await? {
        return Ok(Some(DENIED));
    }

    // The new id is derived from the task id and the old id, so that a retried move produces the
    // same message.
    details.id = derived_uuid(&format!("{} {}", task.id, details.id));
    details.sent_ms = leased.message.accepted.0.max(task.started_ms);
    forward(cx, leased, details, 0, &target, &view).await?;
    Ok(None)
}

/// Derives a UUID from a string.
fn derived_uuid(text: &str) -> String {
    let digest = Sha256::digest(text.as_bytes());
    let hex: String = digest[..16]
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect();
    format!(
        "{}-{}-4{}-8{}-{}",
        &hex[..8],
        &hex[8..12],
        &hex[13..16],
        &hex[17..20],
        &hex[20..]
    )
}
