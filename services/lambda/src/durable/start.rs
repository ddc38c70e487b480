//! Starts durable executions and waits for their results. All invocations of a durable function
//! pass through this module: `Invoke` requests directly, and all others through the shared invoke
//! path (`hearth_routing::durable`).

use std::time::Duration;

use async_trait::async_trait;
use hearth_aws_protocol::ApiError;
use hearth_core::Arn;
use hearth_core::error::{Error, ErrorCode, Result as CoreResult};
use hearth_kit::Context;
use hearth_routing::durable::{DurableExecutions, ExecutionStart};
use hearth_routing::{InvokeCall, InvokeError, InvokeOutcome};
use sha2::Digest as _;

use super::drive::outcome;
use super::execution::{ExecutionDraft, ExecutionInfo, ResultReceiver};
use super::jobs::wake;
use super::names::{ExecutionRef, arn};
use super::store::{create, head, key, state};
use crate::codes;
use crate::errors::{api_error, invalid, invoke_error};
use crate::part::LambdaComponents;

/// The longest wait for an execution: "Synchronous invocations are limited to 15 minutes".
const SYNC_MAX_S: u32 = 900;
/// The initial and the maximum interval when polling for completion.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(10);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(500);

/// Runs an invocation for a client. For an execution, its ARN is returned with the outcome.
///
/// # Errors
/// The operation's AWS errors.
pub async fn invoke(
    lambda: &LambdaComponents,
    mut call: InvokeCall,
    name: Option<&str>,
) -> Result<(InvokeOutcome, Option<String>), ApiError> {
    if call.entry.durable.is_none() {
        check_unnamed(name)?;
        let outcome = crate::invoke::run(lambda, call).await?;
        crate::invoke::check_restored(&outcome)?;
        return Ok((outcome, None));
    }
    crate::invoke::add_to_request_chain(lambda, &mut call)?;
    let executions = lambda.functions.invoker.durable().map_err(api_error)?;
    let is_event = false;
    let started = executions
        .start(&call, ExecutionStart { name, is_event })
        .await;
    let arn = started.map_err(of_start)?;
    let completed = executions.end(&arn).await;
    let outcome = completed.map_err(|error| invoke_error(error, &call.invoked_arn))?;
    Ok((outcome, Some(arn)))
}

/// Starts an execution for an event, and returns its ARN.
pub(crate) async fn accept(
    lambda: &LambdaComponents,
    mut call: InvokeCall,
    name: Option<&str>,
) -> Result<String, ApiError> {
    crate::invoke::add_to_request_chain(lambda, &mut call)?;
    let executions = lambda.functions.invoker.durable().map_err(api_error)?;
    let is_event = true;
    let started = executions
        .start(&call, ExecutionStart { name, is_event })
        .await;
    let arn = started.map_err(of_start)?;
    let (metrics, unix_ms) = (&lambda.functions.metrics, lambda.functions.unix_ms());
    metrics.count_invocations(
        "AsyncEventsReceived",
        &call.entry,
        &call.invoked_arn,
        1,
        unix_ms,
    );
    Ok(arn)
}

/// Rejects an execution name for a function that is not durable.
pub(crate) fn check_unnamed(name: Option<&str>) -> Result<(), ApiError> {
    match name {
        None => Ok(()),
        Some(_) => Err(invalid(
            "DurableExecutionName can only be provided for durable functions.",
        )),
    }
}

fn of_start(error: Error) -> ApiError {
    match error.code {
        ErrorCode::AlreadyExists => {
            ApiError::new(codes::DURABLE_EXECUTION_ALREADY_STARTED, error.message)
        }
        _ => api_error(error),
    }
}

/// The parameters for starting an execution.
#[derive(Clone, Debug)]
pub(super) struct StartParams<'a> {
    pub(super) name: Option<&'a str>,
    pub(super) receiver: ResultReceiver,
}

/// Starts an execution and returns its ARN. If an execution with the same name and input already
/// exists, that execution's ARN is returned instead.
pub(super) async fn begin(
    cx: &Context,
    call: &InvokeCall,
    begin: StartParams<'_>,
) -> Result<String, ApiError> {
    let limits = call.entry.durable.clone().transpose().map_err(api_error)?;
    let config = limits.unwrap_or_default();
    let input = String::from_utf8_lossy(&call.payload).into_owned();
    let id = cx.uuid();
    let qualifier = call.invoked_arn.strip_prefix(&call.entry.arn);
    let qualifier = qualifier.and_then(|rest| rest.strip_prefix(':'));
    let info = ExecutionInfo {
        name: begin.name.map_or_else(|| id.clone(), str::to_owned),
        id,
        function: call.entry.key.function.to_string(),
        version: call.entry.key.version.to_string(),
        qualifier: qualifier.map(str::to_owned),
        tenant: call.tenant.as_ref().map(ToString::to_string),
        trace_id: call.trace_id.clone(),
        input: hex::encode(sha2::Sha256::digest(&input)),
        started: cx.platform.unix_ms(),
        timeout_s: config.timeout_s,
        retention_days: config.retention_days,
        receiver: begin.receiver,
    };
    let mut draft = ExecutionDraft::begin(info, input);
    let is_new = create(cx, &mut draft).await?;
    let head = if is_new {
        draft.head
    } else {
        existing(cx, &draft.head.info).await?
    };
    // Queue the first job even if the execution already existed, because the gateway that created
    // it may have failed before queuing the job.
    if head.ended.is_none() {
        let job = format!("{}/0", head.info.id);
        wake(cx, &head, job).await?;
    }
    Ok(arn(cx, &head.info))
}

/// Returns the execution that has the name already, if its input is the same.
async fn existing(
    cx: &Context,
    new: &ExecutionInfo,
) -> Result<super::execution::ExecutionRecord, ApiError> {
    let found = head(cx, &key(&new.function, &new.name)).await?;
    let found = found.ok_or_else(super::store::not_found)?.value;
    if found.info.input == new.input && found.info.version == new.version {
        return Ok(found);
    }
    let text = format!("Execution already started: {}", arn(cx, &found.info));
    Err(ApiError::new(
        codes::DURABLE_EXECUTION_ALREADY_STARTED,
        text,
    ))
}

/// The adapter through which the shared invoke path runs durable executions. Its context belongs to
/// no particular account.
#[derive(Debug)]
pub(super) struct Executions(pub(super) Context);

impl Executions {
    fn of(&self, arn: &str) -> Option<Context> {
        let account = Arn::parse(arn)?.owner()?;
        Some(self.0.in_account(&account))
    }
}

#[async_trait]
impl DurableExecutions for Executions {
    async fn start(&self, call: &InvokeCall, start: ExecutionStart<'_>) -> CoreResult<String> {
        let cx = self.0.in_account(&call.entry.key.account);
        let receiver = if start.is_event {
            ResultReceiver::Destinations
        } else {
            ResultReceiver::None
        };
        let name = start.name;
        let started = begin(&cx, call, StartParams { name, receiver }).await;
        started.map_err(|error| {
            let code = match error.code() {
                code if code == codes::DURABLE_EXECUTION_ALREADY_STARTED => {
                    ErrorCode::AlreadyExists
                }
                _ => ErrorCode::Unavailable,
            };
            Error::new(code, error.message())
        })
    }

    async fn end(&self, arn: &str) -> Result<InvokeOutcome, InvokeError> {
        let cx = self.of(arn).ok_or(InvokeError::Deleted)?;
        let named = ExecutionRef::read(&cx, arn).map_err(|_| InvokeError::Deleted)?;
        let until = cx.platform.unix_ms() + u64::from(SYNC_MAX_S) * 1_000;
        let mut pause = POLL_INTERVAL_MIN;
        while cx.platform.unix_ms() < until {
            cx.platform.wait(pause).await;
            pause = (pause * 3 / 2).min(POLL_INTERVAL_MAX);
            let head = match head(&cx, &named.key).await {
                Ok(Some(head)) => head.value,
                Ok(None) => return Err(InvokeError::Deleted),
                // Harmless: the next poll reads it again, and the client gets an error at the
                // deadline.
                Err(_) => continue,
            };
            // Harmless: the next poll reads the state again.
            if head.ended.is_some()
                && let Ok(state) = state(&cx, &head).await
            {
                return Ok(outcome(&head, &state));
            }
        }
        Err(InvokeError::NoResponse)
    }
}
