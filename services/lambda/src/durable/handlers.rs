//! The operations on executions: checkpoints from functions, and queries and changes from clients.

use hearth_aws_protocol::ApiError;
use hearth_core::name::NameScope;
use hearth_core::usage::items::DURABLE_OPERATIONS;
use hearth_kit::page::SortedPage;
use hearth_kit::{Context, StoredDocument, timestamp};
use serde_json::Value;

use super::drive::page;
use super::execution::{ExecutionDraft, ExecutionRecord};
use super::jobs::{JobKind, send, wake, wake_for};
use super::names::{ExecutionRef, arn, callback, function_arn, invalid_callback, token};
use super::responses::{self, HistoryBuilder};
use super::state::{Entry, EntryEvent, OperationKind, Status, error};
use super::{chained, pause, store, updates};
use crate::errors::{from_kit_error, invalid};
use crate::names::function_named;
use crate::{
    CheckpointDurableExecutionRequest, CheckpointDurableExecutionResponse,
    CheckpointUpdatedExecutionState, DeleteDurableExecutionRequest, DeleteDurableExecutionResponse,
    DurableConfig, ErrorObject, Execution, GetDurableExecutionHistoryRequest,
    GetDurableExecutionHistoryResponse, GetDurableExecutionRequest, GetDurableExecutionResponse,
    GetDurableExecutionStateRequest, GetDurableExecutionStateResponse,
    ListDurableExecutionsByFunctionRequest, ListDurableExecutionsByFunctionResponse,
    OperationUpdate, SendDurableExecutionCallbackFailureRequest,
    SendDurableExecutionCallbackFailureResponse, SendDurableExecutionCallbackHeartbeatRequest,
    SendDurableExecutionCallbackHeartbeatResponse, SendDurableExecutionCallbackSuccessRequest,
    SendDurableExecutionCallbackSuccessResponse, StopDurableExecutionRequest,
    StopDurableExecutionResponse, TraceHeader, codes,
};

/// "The default is 100 and the maximum allowed is 1000."
const PAGE_DEFAULT: usize = 100;
const PAGE_MAX: usize = 1_000;
/// The maximum total size of the operations in one response, in bytes. It is large enough for the
/// largest possible input of an execution.
const STATE_MAX: usize = 8 << 20;

fn page_size(sent: Option<i32>) -> usize {
    let sent = sent.and_then(|sent| usize::try_from(sent).ok());
    match sent {
        None | Some(0) => PAGE_DEFAULT,
        Some(sent) => sent.min(PAGE_MAX),
    }
}

fn invalid_token() -> ApiError {
    invalid("Invalid checkpoint token")
}

/// Returns the index encoded in a marker.
fn parse_marker(marker: Option<&str>) -> Result<usize, ApiError> {
    let marker = marker.filter(|marker| !marker.is_empty());
    let position = marker.map(str::parse).transpose();
    Ok(position
        .map_err(|_| invalid("Invalid marker"))?
        .unwrap_or(0))
}

/// Whether an update is billed as an operation. Starting a wait is billed, and so is completing a
/// step.
fn is_billed(update: &OperationUpdate) -> bool {
    let action = update.action.as_str();
    match update.type_.as_str() {
        "WAIT" | "CALLBACK" | "CHAINED_INVOKE" => action == "START",
        _ => ["SUCCEED", "FAIL"].contains(&action),
    }
}

/// Counts the operations of a checkpoint for the bill.
fn count(cx: &Context, head: &ExecutionRecord, updates: &[OperationUpdate]) {
    let operations = updates.iter().filter(|update| is_billed(update)).count();
    let operations = u32::try_from(operations).unwrap_or(u32::MAX);
    if operations > 0 {
        let function = format!("lambda:function:{}", head.info.function);
        cx.record_usage(cx.account(), DURABLE_OPERATIONS, &function, operations);
    }
}

pub(crate) async fn checkpoint(
    cx: &Context,
    input: CheckpointDurableExecutionRequest,
) -> Result<CheckpointDurableExecutionResponse, ApiError> {
    let named = ExecutionRef::read(cx, &input.durable_execution_arn)?;
    let sent = input.checkpoint_token;
    let updates = input.updates.unwrap_or_default();
    // Queue the jobs of chained invocations before the checkpoint is committed. Otherwise a gateway
    // failure in between would leave an operation without its job.
    for update in &updates {
        if update.chained_invoke_options.is_some() {
            let id = update.id.clone();
            let job = format!("{}/{}", named.id, chained::job(&sent, &id));
            let payload = update.payload.clone().unwrap_or_else(|| "{}".to_owned());
            send(cx, job, &named.key, &JobKind::Chain(id), payload.into()).await?;
        }
    }
    let repeated = input.client_token.map(|token| format!("{token}/{sent}"));
    let scope = NameScope {
        region: cx.region.to_string(),
        account: cx.account().clone(),
    };
    let mut is_repeated = false;
    let checkpoint = |draft: &mut ExecutionDraft, now| {
        named.check(&draft.head)?;
        let last = draft
            .head
            .last
            .as_ref()
            .filter(|_| draft.head.run.is_some());
        if let Some((_, before)) = last.filter(|(last, _)| Some(last) == repeated.as_ref()) {
            is_repeated = true;
            return Ok(*before);
        }
        if draft.head.ended.is_some() || token(&draft.head).as_ref() != Some(&sent) {
            return Err(invalid_token());
        }
        let applied = updates::apply(&mut draft.state, updates.clone(), &scope, &sent, now);
        draft.take(applied.map_err(invalid)?);
        let before = draft.head.seen;
        draft.head.seen = draft.state.entries;
        if let Some(run) = &mut draft.head.run {
            run.checkpoints += 1;
        }
        draft.head.last = repeated.clone().map(|token| (token, before));
        if draft.head.pause.is_some() {
            // The execution is paused, so this response omits the updates. Schedule another
            // invocation, in which the function gets them.
            draft.head.next = Some(now);
        }
        Ok(before)
    };
    let (draft, before) = store::change(cx, &named.key, checkpoint).await?;
    if !is_repeated {
        count(cx, &draft.head, &updates);
    }
    let arn = arn(cx, &draft.head.info);
    let goes_on = draft.head.pause.is_none();
    let changed = draft.state.changed(before).filter(|_| goes_on);
    let operations = changed.map(|one| responses::operation(&arn, one)).collect();
    Ok(CheckpointDurableExecutionResponse {
        checkpoint_token: token(&draft.head).filter(|_| goes_on),
        new_execution_state: Some(CheckpointUpdatedExecutionState {
            operations: Some(operations),
            next_marker: None,
        }),
    })
}

pub(crate) async fn state(
    cx: &Context,
    input: GetDurableExecutionStateRequest,
) -> Result<GetDurableExecutionStateResponse, ApiError> {
    let named = ExecutionRef::read(cx, &input.durable_execution_arn)?;
    let head = find(cx, &named).await?.value;
    if head.ended.is_some() || token(&head) != Some(input.checkpoint_token) {
        return Err(invalid_token());
    }
    let from = parse_marker(input.marker.as_deref())?;
    let state = store::state(cx, &head).await?;
    let arn = arn(cx, &head.info);
    let (operations, next) = page(&arn, &state, from, page_size(input.max_items), STATE_MAX);
    Ok(GetDurableExecutionStateResponse {
        operations: Some(operations),
        next_marker: next.map(|next| next.to_string()),
    })
}

async fn find(
    cx: &Context,
    named: &ExecutionRef,
) -> Result<StoredDocument<ExecutionRecord>, ApiError> {
    let head = store::head(cx, &named.key).await?;
    let head = head.ok_or_else(store::not_found)?;
    named.check(&head.value)?;
    Ok(head)
}

pub(crate) async fn get(
    cx: &Context,
    input: GetDurableExecutionRequest,
) -> Result<GetDurableExecutionResponse, ApiError> {
    let named = ExecutionRef::read(cx, &input.durable_execution_arn)?;
    let head = find(cx, &named).await?.value;
    let has_data = input.include_execution_data != Some(false);
    let state = if has_data {
        store::state(cx, &head).await?
    } else {
        Default::default()
    };
    let execution = state.execution();
    let info = &head.info;
    let limit = info.started + u64::from(info.timeout_s) * 1_000;
    Ok(GetDurableExecutionResponse {
        durable_execution_arn: Some(arn(cx, info)),
        durable_execution_name: Some(info.name.clone()),
        function_arn: Some(function_arn(cx, &head)),
        input_payload: execution.and_then(|one| one.payload.clone()),
        result: state.result.clone(),
        error: execution.and_then(|one| one.error.clone()),
        start_timestamp: Some(timestamp(info.started)),
        status: head.status_name(),
        end_timestamp: head.ended.map(timestamp),
        version: Some(info.version.clone()),
        trace_header: Some(TraceHeader {
            x_amzn_trace_id: Some(info.trace_id.clone()),
        }),
        execution_data_included: Some(has_data),
        durable_config: Some(DurableConfig {
            kms_key_arn: None,
            retention_period_in_days: i32::try_from(info.retention_days).ok(),
            execution_timeout: i32::try_from(info.timeout_s).ok(),
        }),
        pause_details: pause::details(&head),
        expected_execution_timeout_timestamp: head.ended.is_none().then(|| timestamp(limit)),
    })
}

pub(crate) async fn history(
    cx: &Context,
    input: GetDurableExecutionHistoryRequest,
) -> Result<GetDurableExecutionHistoryResponse, ApiError> {
    let named = ExecutionRef::read(cx, &input.durable_execution_arn)?;
    let head = find(cx, &named).await?.value;
    let from = parse_marker(input.marker.as_deref())?;
    let history = HistoryBuilder {
        arn: &arn(cx, &head.info),
        has_data: input.include_execution_data != Some(false),
    };
    let mut events = history.events(store::journal(cx, &head).await?);
    if input.reverse_order == Some(true) {
        events.reverse();
    }
    let (count, size) = (events.len(), page_size(input.max_items));
    let next = from.saturating_add(size);
    let events = events.into_iter().skip(from).take(size).collect();
    Ok(GetDurableExecutionHistoryResponse {
        events: Some(events),
        next_marker: (next < count).then(|| next.to_string()),
    })
}

pub(crate) async fn list(
    cx: &Context,
    input: ListDurableExecutionsByFunctionRequest,
) -> Result<ListDurableExecutionsByFunctionResponse, ApiError> {
    let name = input.function_name.as_str();
    let function = function_named(cx, name, input.qualifier.as_deref())?;
    let lambda = crate::part::lambda(cx);
    let found = lambda.functions.lookups.find(&function, lambda.now()).await;
    found.map_err(crate::errors::api_error)?;
    // The default order is newest first. AWS on `ReverseOrder`: "Set to true to return results in
    // chronological order (oldest first)."
    let is_descending = input.reverse_order != Some(true);
    let marker = input.marker.as_deref().filter(|marker| !marker.is_empty());
    let page = SortedPage::new(marker, is_descending, page_size(input.max_items));
    let mut page = page.ok_or_else(|| invalid("Invalid marker"))?;
    let qualifier = function.qualifier.as_ref().map(ToString::to_string);
    let millis = |at: Option<hearth_aws_protocol::Timestamp>| {
        at.and_then(|at| u64::try_from(at.0.unix_timestamp_nanos() / 1_000_000).ok())
    };
    let (after, before) = (millis(input.started_after), millis(input.started_before));
    let is_requested = |head: &ExecutionRecord| {
        let info = &head.info;
        let is_version = |requested: &String| {
            *requested == info.version || info.qualifier.as_ref() == Some(requested)
        };
        let name = input.durable_execution_name.as_ref();
        let statuses = input.statuses.as_ref();
        qualifier.as_ref().is_none_or(is_version)
            && name.is_none_or(|name| *name == info.name)
            && statuses.is_none_or(|all| head.status_name().is_some_and(|own| all.contains(&own)))
            && after.is_none_or(|after| info.started > after)
            && before.is_none_or(|before| info.started < before)
    };
    let prefix = store::key(function.name.as_str(), "");
    let visit = |found: StoredDocument<ExecutionRecord>| {
        let head = found.value;
        if is_requested(&head) {
            let key = format!("{:020}/{}", head.info.started, head.info.name);
            page.push(key, summary(cx, &head));
        }
    };
    cx.each(&prefix, visit).await.map_err(from_kit_error)?;
    let (executions, next_marker) = page.finish();
    Ok(ListDurableExecutionsByFunctionResponse {
        durable_executions: Some(executions),
        next_marker,
    })
}

fn summary(cx: &Context, head: &ExecutionRecord) -> Execution {
    Execution {
        durable_execution_arn: Some(arn(cx, &head.info)),
        durable_execution_name: Some(head.info.name.clone()),
        function_arn: Some(function_arn(cx, head)),
        status: head.status_name(),
        start_timestamp: Some(timestamp(head.info.started)),
        end_timestamp: head.ended.map(timestamp),
        kms_key_arn: None,
    }
}

pub(crate) async fn stop(
    cx: &Context,
    input: StopDurableExecutionRequest,
) -> Result<StopDurableExecutionResponse, ApiError> {
    let named = ExecutionRef::read(cx, &input.durable_execution_arn)?;
    let why = input.error;
    let why = why.unwrap_or_else(|| error("", "Execution stopped by user request"));
    let job = format!("{}/stop", named.id);
    let stop = |draft: &mut ExecutionDraft, now| {
        named.check(&draft.head)?;
        if draft.head.ended.is_none() {
            let entry = Entry {
                error: Some(why.clone()),
                ..draft.final_entry(Status::Stopped, now)
            };
            draft.end(entry, &job);
        }
        Ok(draft.head.ended)
    };
    let (draft, stopped) = store::change(cx, &named.key, stop).await?;
    wake(cx, &draft.head, job).await?;
    Ok(StopDurableExecutionResponse {
        stop_timestamp: stopped.map(timestamp),
    })
}

pub(crate) async fn delete(
    cx: &Context,
    input: DeleteDurableExecutionRequest,
) -> Result<DeleteDurableExecutionResponse, ApiError> {
    let named = ExecutionRef::read(cx, &input.durable_execution_arn)?;
    let head = find(cx, &named).await?;
    if head.value.ended.is_none() {
        let text = "The durable execution has not ended yet.";
        return Err(ApiError::new(codes::RESOURCE_CONFLICT, text));
    }
    store::delete(cx, &head).await?;
    Ok(DeleteDurableExecutionResponse::default())
}

/// Completes the callback with this id and wakes its execution. If the result `end` is `None`, it
/// only records a heartbeat.
async fn update_callback(
    cx: &Context,
    id: String,
    end: Option<(Status, Option<String>, Option<ErrorObject>)>,
) -> Result<(), ApiError> {
    let (arn, operation) = callback(&id).ok_or_else(invalid_callback)?;
    let named = ExecutionRef::read(cx, &arn)?;
    let response = |draft: &mut ExecutionDraft, now| {
        named.check(&draft.head)?;
        let known = draft.state.find(&operation).ok_or_else(store::not_found)?;
        let is_open =
            known.about.kind == OperationKind::Callback && known.status == Status::Started;
        let is_open = is_open && draft.head.ended.is_none();
        match &end {
            _ if !is_open => {}
            None => draft.record_heartbeat(&operation, now),
            Some((status, payload, error)) => draft.push(Entry {
                payload: payload.clone(),
                error: error.clone(),
                ..Entry::new(now, &operation, EntryEvent::To(*status))
            }),
        }
        Ok(is_open)
    };
    let (draft, is_open) = store::change(cx, &named.key, response).await?;
    if is_open && end.is_none() {
        return Ok(());
    }
    // Wake the execution even if the callback is already closed. The gateway that closed it may
    // have failed before waking the execution, in which case this request is the client's retry.
    wake_for(cx, &draft.head, draft.state.entries).await?;
    if is_open {
        return Ok(());
    }
    let text = "The callback ID token has either expired or the callback associated with the token has already been closed.";
    Err(ApiError::new(codes::CALLBACK_TIMEOUT, text))
}

pub(crate) async fn succeed(
    cx: &Context,
    input: SendDurableExecutionCallbackSuccessRequest,
) -> Result<SendDurableExecutionCallbackSuccessResponse, ApiError> {
    let result = input.result.filter(|result| !result.is_empty());
    let result = result.map(|result| String::from_utf8_lossy(&result).into_owned());
    let end = (Status::Succeeded, result, None);
    update_callback(cx, input.callback_id, Some(end)).await?;
    Ok(SendDurableExecutionCallbackSuccessResponse::default())
}

pub(crate) async fn fail(
    cx: &Context,
    input: SendDurableExecutionCallbackFailureRequest,
) -> Result<SendDurableExecutionCallbackFailureResponse, ApiError> {
    let error = input.error.unwrap_or_default();
    let end = (Status::Failed, None, Some(error));
    update_callback(cx, input.callback_id, Some(end)).await?;
    Ok(SendDurableExecutionCallbackFailureResponse::default())
}

pub(crate) async fn heartbeat(
    cx: &Context,
    input: SendDurableExecutionCallbackHeartbeatRequest,
) -> Result<SendDurableExecutionCallbackHeartbeatResponse, ApiError> {
    update_callback(cx, input.callback_id, None).await?;
    Ok(SendDurableExecutionCallbackHeartbeatResponse::default())
}

/// Returns the execution that a request refers to, as the resource to authorize the request
/// against.
pub(crate) fn resource(members: &serde_json::Map<String, Value>) -> Option<String> {
    let text = |name: &str| members.get(name).and_then(Value::as_str);
    match text("CallbackId") {
        Some(id) => callback(id).map(|(arn, _)| arn),
        None => text("DurableExecutionArn").map(str::to_owned),
    }
}
