//! Drives a durable execution: invokes its function while there are updates that the function has
//! not seen, and finally delivers the execution's result to its receiver.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{Either, join, select};
use hearth_aws_protocol::ApiError;
use hearth_core::events::{EventDetails, FunctionKey};
use hearth_core::ids::UnixMs;
use hearth_core::name::FunctionName;
use hearth_kit::Context;
use hearth_kit::consumer::DeliveryOutcome;
use hearth_routing::{InvokeError, InvokeOutcome};
use serde::Serialize;
use serde_json::{Value, json};

use super::execution::{
    DurableInvocationResult, ExecutionDraft, ExecutionRecord, NextStep, ResultReceiver,
};
use super::jobs::{Job, JobKind};
use super::names::{arn, token};
use super::state::{Operation, State, Status, error};
use super::status_events::send_status;
use super::{chained, responses, store};
use crate::ErrorObject;
use crate::errors::api_error;
use crate::events::NewEvent;
use crate::invoke::{Invocation, Trace, prepare};
use crate::part::{LambdaComponents, lambda};

/// The maximum total size of the operations in an invocation's event, in bytes. Escaping may double
/// this size, and the event is limited to 6 MB. The function fetches the remaining operations
/// itself.
const EVENT_MAX: usize = 2_900_000;
/// The backoff after a failure of the store.
const PAUSE: Duration = Duration::from_secs(1);

/// Runs a leased job once, and returns whether it is done or must run again.
pub(super) async fn run_turn(cx: &Context, job: &Job) -> DeliveryOutcome {
    let done = match &job.work {
        JobKind::Drive => drive(cx, job).await,
        JobKind::Chain(operation) => chained::run_chained_invocation(cx, job, operation).await,
        JobKind::RebuildChains => chained::rebuild_jobs(cx, &job.key).await,
    };
    done.unwrap_or_else(|error| match error.status().as_u16() {
        // The execution was deleted, so its jobs are obsolete.
        404 => DeliveryOutcome::Done,
        _ => DeliveryOutcome::interrupted(PAUSE, error),
    })
}

async fn drive(cx: &Context, job: &Job) -> Result<DeliveryOutcome, ApiError> {
    loop {
        let run = cx.uuid();
        let claim = |draft: &mut ExecutionDraft, now| Ok(draft.claim(&job.id, run.clone(), now));
        let (draft, next) = store::change(cx, &job.key, claim).await?;
        match next {
            NextStep::Leave => return Ok(DeliveryOutcome::Done),
            NextStep::Wait(until) => {
                let after = Duration::from_millis(until.saturating_sub(cx.platform.unix_ms()));
                return Ok(DeliveryOutcome::Again { after });
            }
            NextStep::Finish => {
                finish(cx, job, &draft).await?;
                return Ok(DeliveryOutcome::Done);
            }
            NextStep::Invoke { run, changed } => {
                let is_first = draft.head.pages == 1;
                let started = async {
                    if is_first {
                        send_status(cx, &draft.head).await;
                    }
                };
                let (output, ()) = join(invoke(cx, &draft, &run, changed), started).await;
                let release = |draft: &mut ExecutionDraft, now| {
                    draft.release(&job.id, &run, output.clone(), now);
                    Ok(())
                };
                store::change(cx, &job.key, release).await?;
            }
        }
    }
}

/// The event that the function gets.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct DurableInvocationEvent {
    durable_execution_arn: String,
    checkpoint_token: Option<String>,
    initial_execution_state: Value,
    updated_operation_ids: Vec<String>,
}

/// Returns as many operations as fit, starting at an index, and the index of the next one.
pub(super) fn page(
    arn: &str,
    state: &State,
    from: usize,
    count: usize,
    bytes: usize,
) -> (Vec<crate::Operation>, Option<usize>) {
    let size = |one: &Operation| 512 + one.payload.as_ref().map_or(0, String::len);
    let (mut page, mut taken) = (Vec::new(), 0);
    for (position, operation) in state.replayed().into_iter().enumerate().skip(from) {
        taken += size(operation);
        if page.len() >= count || taken > bytes {
            return (page, Some(position));
        }
        page.push(responses::operation(arn, operation));
    }
    (page, None)
}

/// Converts the timestamps in a JSON value to milliseconds, which the durable SDKs expect in an
/// invocation's event.
fn in_milliseconds(value: &mut Value) {
    match value {
        Value::Object(members) => {
            for (name, member) in members {
                match member.as_f64().filter(|_| name.ends_with("Timestamp")) {
                    Some(seconds) => {
                        #[expect(clippy::cast_possible_truncation, reason = "saturates")]
                        let millis = (seconds * 1_000.0).round() as i64;
                        *member = millis.into();
                    }
                    None => in_milliseconds(member),
                }
            }
        }
        Value::Array(items) => items.iter_mut().for_each(in_milliseconds),
        _ => {}
    }
}

// Harmless: the caller fails the execution if there is no event.
fn event(cx: &Context, draft: &ExecutionDraft, changed: Vec<String>) -> Option<Bytes> {
    let arn = arn(cx, &draft.head.info);
    let (operations, next) = page(&arn, &draft.state, 0, usize::MAX, EVENT_MAX);
    let mut operations = serde_json::to_value(operations).ok()?;
    in_milliseconds(&mut operations);
    let next = next.map_or_else(String::new, |next| next.to_string());
    let event = DurableInvocationEvent {
        durable_execution_arn: arn,
        checkpoint_token: token(&draft.head),
        initial_execution_state: json!({ "Operations": operations, "NextMarker": next }),
        updated_operation_ids: changed,
    };
    serde_json::to_vec(&event).ok().map(Bytes::from)
}

/// Invokes the function once, at most until the time limit of the execution.
async fn invoke(
    cx: &Context,
    draft: &ExecutionDraft,
    run: &str,
    changed: Vec<String>,
) -> DurableInvocationResult {
    let Some(event) = event(cx, draft, changed) else {
        return DurableInvocationResult::Failed(error(
            "",
            "The state of the execution cannot be written.",
        ));
    };
    let left = draft.limit().saturating_sub(cx.platform.unix_ms());
    let running = pin!(run_once(cx, &draft.head, run, event));
    let limit = pin!(cx.platform.wait(Duration::from_millis(left)));
    match select(running, limit).await {
        Either::Left((output, _)) => output,
        Either::Right(_) => DurableInvocationResult::Pending,
    }
}

async fn run_once(
    cx: &Context,
    head: &ExecutionRecord,
    run: &str,
    event: Bytes,
) -> DurableInvocationResult {
    let lambda: &LambdaComponents = lambda(cx);
    let info = &head.info;
    let invocation = Invocation {
        caller: cx,
        request_id: run,
        function_name: &info.function,
        qualifier: Some(&info.version),
        payload: event,
        client_context: String::new(),
        log_tail: false,
        tenant_id: info.tenant.as_deref(),
        trace: Trace {
            id: &info.trace_id,
            parent: "",
        },
    };
    let mut call = match prepare(lambda, invocation).await {
        Ok(call) => call,
        Err(rejected) if is_final(rejected.status().as_u16()) => {
            let kind = rejected.code().name.to_owned();
            return DurableInvocationResult::Failed(error(&kind, rejected.message()));
        }
        Err(rejected) => return busy(rejected.message()),
    };
    call.origin.trigger = hearth_records::Trigger::of_kind("durable");
    match lambda.functions.invoker.invoke_once(call).await {
        Ok(outcome) if outcome.function_error.is_empty() => {
            DurableInvocationResult::read(&outcome.payload)
        }
        Ok(outcome) => DurableInvocationResult::Broken(parse_function_error(&outcome.payload)),
        Err(lost @ (InvokeError::Lost | InvokeError::NoResponse)) => {
            DurableInvocationResult::Broken(error("", &lost.to_string()))
        }
        Err(cause) => busy(&cause.to_string()),
    }
}

fn busy(cause: &str) -> DurableInvocationResult {
    crate::events::log_retry("a durable function cannot be invoked now", &cause);
    DurableInvocationResult::Busy
}

/// Whether an invocation that was rejected with this HTTP status would be rejected again. The
/// status 409 is not final, because a function that is still being created returns it.
fn is_final(status: u16) -> bool {
    (400..500).contains(&status) && !matches!(status, 409 | 429)
}

/// Reads the error of a function that crashed.
// Harmless: a runtime may report a crash in any format, and it stays a failure.
pub(super) fn parse_function_error(payload: &[u8]) -> ErrorObject {
    let document: Value = hearth_core::json::from_slice(payload).unwrap_or(Value::Null);
    let text = |name: &str| {
        document
            .get(name)
            .and_then(Value::as_str)
            .map(str::to_owned)
    };
    let trace = document.get("stackTrace").cloned().unwrap_or_default();
    ErrorObject {
        error_message: text("errorMessage"),
        error_type: text("errorType"),
        error_data: None,
        stack_trace: serde_json::from_value(trace).ok(),
    }
}

/// Returns the response for a client that waits for a completed execution.
pub(super) fn outcome(head: &ExecutionRecord, state: &State) -> InvokeOutcome {
    let execution = state.execution();
    let failure = execution.and_then(|one| one.error.as_ref());
    let result = state.result.clone();
    let document = |error: &ErrorObject| {
        let mut document = json!({
            "errorMessage": error.error_message,
            "errorType": error.error_type,
            "errorData": error.error_data,
            "stackTrace": error.stack_trace,
        });
        if let Some(members) = document.as_object_mut() {
            members.retain(|_, value| !value.is_null());
        }
        document.to_string()
    };
    let is_failure = failure.is_some() || head.status != Status::Succeeded;
    let payload = if is_failure {
        document(&failure.cloned().unwrap_or_default())
    } else {
        result
            .filter(|text| !text.is_empty())
            .unwrap_or_else(|| "null".to_owned())
    };
    InvokeOutcome {
        payload: payload.into(),
        function_error: if is_failure {
            "Unhandled".to_owned()
        } else {
            String::new()
        },
        log_tail: Bytes::new(),
        trace_id: None,
        // Harmless: the stored text was written from a `Version`.
        executed_version: head
            .info
            .version
            .parse()
            .unwrap_or(hearth_core::ids::Version::Latest),
    }
}

/// Delivers a completed execution's result to its receiver, and records that.
async fn finish(cx: &Context, job: &Job, draft: &ExecutionDraft) -> Result<(), ApiError> {
    match &draft.head.info.receiver {
        ResultReceiver::None => {
            send_status(cx, &draft.head).await;
            return Ok(());
        }
        ResultReceiver::Operation { execution, id } => {
            let end = chained::end(cx, &draft.head, &draft.state);
            chained::settle(cx, execution, id, end).await?;
        }
        ResultReceiver::Destinations => to_destinations(cx, draft).await?,
    }
    // Send the status event only after the result was delivered. If the delivery fails, the job
    // runs again and would otherwise send the event twice.
    send_status(cx, &draft.head).await;
    store::mark_result_delivered(cx, &job.key, &draft.head.info.id).await
}

async fn to_destinations(cx: &Context, draft: &ExecutionDraft) -> Result<(), ApiError> {
    let info = &draft.head.info;
    let input = draft.state.execution().and_then(|one| one.payload.clone());
    let Ok(function) = info.function.parse::<FunctionName>() else {
        return Ok(());
    };
    let event = NewEvent {
        request_id: info.id.clone(),
        function: FunctionKey {
            account: cx.account().clone(),
            function,
        },
        details: EventDetails {
            qualifier: info.qualifier.as_deref().and_then(|text| text.parse().ok()),
            tenant: info.tenant.as_deref().and_then(|text| text.parse().ok()),
            trace_id: info.trace_id.clone(),
            source: String::new(),
        },
        payload: input.unwrap_or_default().into(),
    };
    let outcome = outcome(&draft.head, &draft.state);
    let events = &lambda(cx).events;
    let completed = events.notify_execution_completed(event, UnixMs(info.started), outcome);
    completed.await.map_err(api_error)
}
