//! Chained invocations: a durable execution invokes another function and is suspended until the
//! result arrives. The calling function's role needs permission to invoke the other function.

use std::collections::BTreeMap;
use std::time::Duration;

use hearth_aws_protocol::ApiError;
use hearth_core::iam::LAMBDA_SERVICE;
use hearth_core::policy::KNOWN;
use hearth_kit::consumer::DeliveryOutcome;
use hearth_kit::{AccessQuery, Context};
use sha2::Digest as _;

use super::drive::parse_function_error;
use super::execution::{ExecutionDraft, ExecutionRecord, ResultReceiver};
use super::jobs::{Job, JobKind, send, wake_for};
use super::names::{arn, token};
use super::start::{StartParams, begin};
use super::state::{ChainedTarget, Entry, EntryEvent, Operation, State, Status, error};
use super::store;
use super::updates::CHAINED_MAX;
use crate::ErrorObject;
use crate::invoke::{Invocation, Trace, add_to_request_chain, prepare, run};
use crate::names::resolve;
use crate::part::lambda;

/// The first delay, in milliseconds, before a job checks again whether the checkpoint that starts
/// its chained invocation has been committed. Later delays are half of the job's age.
const POLL_INTERVAL_MS: u64 = 200;

/// The outcome of a chained invocation.
pub(super) struct ChainedOutcome {
    status: Status,
    payload: Option<String>,
    error: Option<ErrorObject>,
    /// The function version that ran. `None` if no function ran.
    target: Option<ChainedTarget>,
}

impl ChainedOutcome {
    fn new(result: Result<String, ErrorObject>, target: Option<ChainedTarget>) -> Self {
        let (status, payload, error) = match result {
            Ok(payload) => (Status::Succeeded, Some(payload), None),
            Err(error) => (Status::Failed, None, Some(error)),
        };
        Self {
            status,
            payload,
            error,
            target,
        }
    }
}

/// Returns the id suffix of the job for an operation that a checkpoint starts. It is derived from
/// the checkpoint's token, which is unique to the checkpoint and unchanged on a retry, so a retried
/// checkpoint creates no second job.
pub(super) fn job(token: &str, id: &str) -> String {
    let mut name = hex::encode(sha2::Sha256::digest(format!("{token}/{id}")));
    name.truncate(16);
    name
}

/// Returns the name of the execution that a job starts if it invokes a durable function.
fn execution_name(job_id: &str) -> String {
    job_id.replace('/', "-")
}

/// Returns the first journal entries of the chained invocations that have no result yet.
fn open_invocations(journal: Vec<Entry>) -> Vec<Entry> {
    let mut open = BTreeMap::new();
    for entry in journal {
        if entry.about.as_ref().is_some_and(|one| one.job.is_some()) {
            open.insert(entry.id.clone(), entry);
        } else if matches!(entry.change, EntryEvent::To(_)) {
            open.remove(&entry.id);
        }
    }
    open.into_values().collect()
}

/// Queues the jobs of an execution's open chained invocations. The log stores an id once, so only
/// a lost job is added.
pub(super) async fn rebuild_jobs(cx: &Context, key: &str) -> Result<DeliveryOutcome, ApiError> {
    let head = store::head(cx, key).await?;
    let head = head.ok_or_else(store::not_found)?.value;
    for entry in open_invocations(store::journal(cx, &head).await?) {
        let Some((suffix, function)) = entry.about.and_then(|one| one.job.zip(one.function)) else {
            continue;
        };
        let id = format!("{}/{suffix}", head.info.id);
        let function = resolve(cx.account(), &cx.region, &function, None)?.name;
        let started = store::key(function.as_str(), &execution_name(&id));
        // A job ends when it has started an execution, which then delivers the result.
        if store::head(cx, &started).await?.is_none() {
            let payload = entry.payload.unwrap_or_else(|| "{}".to_owned());
            send(cx, id, key, &JobKind::Chain(entry.id), payload.into()).await?;
        }
    }
    Ok(DeliveryOutcome::Done)
}

/// Runs the chained invocation of an operation.
pub(super) async fn run_chained_invocation(
    cx: &Context,
    job: &Job,
    id: &str,
) -> Result<DeliveryOutcome, ApiError> {
    let head = store::head(cx, &job.key).await?;
    let head = head.ok_or_else(store::not_found)?.value;
    let state = store::state(cx, &head).await?;
    let own = job.id.rsplit('/').next();
    let Some(operation) = state.find(id) else {
        let next = token(&head).map(|token| self::job(&token, id));
        return Ok(if head.ended.is_none() && next.as_deref() == own {
            let after = Duration::from_millis(POLL_INTERVAL_MS.max(job.age_ms / 2));
            DeliveryOutcome::Again { after }
        } else {
            // The operation will never exist, because its checkpoint was rejected and the
            // checkpoint's token is no longer valid.
            DeliveryOutcome::Done
        });
    };
    if operation.about.job.as_deref() != own {
        // This job is obsolete: a later checkpoint started the operation, and queued its own job
        // for it.
        return Ok(DeliveryOutcome::Done);
    }
    if operation.status != Status::Started {
        // The operation is already complete. Wake the execution anyway, because the gateway that
        // completed it may have failed before doing so.
        wake_for(cx, &head, state.entries).await?;
        return Ok(DeliveryOutcome::Done);
    }
    let end = match invoke(cx, &head, operation, job).await {
        Ok(Some(end)) => end,
        // The invoked function is durable. Its execution completes this operation when it finishes.
        Ok(None) => return Ok(DeliveryOutcome::Done),
        Err(rejected) if rejected.status().is_client_error() && rejected.status() != 429 => {
            let error = error(rejected.code().name, rejected.message());
            ChainedOutcome::new(Err(error), None)
        }
        Err(other) => return Err(other),
    };
    settle(cx, &job.key, id, end).await?;
    Ok(DeliveryOutcome::Done)
}

/// Returns the context of a function's role. As in sandboxes, a role that does not exist or does
/// not trust Lambda gives no permissions.
async fn as_role(cx: &Context, head: &ExecutionRecord) -> Result<Context, ApiError> {
    let lambda = lambda(cx);
    let (account, region) = (cx.account(), &cx.region);
    let function = resolve(
        account,
        region,
        &head.info.function,
        Some(&head.info.version),
    )?;
    let record = lambda.functions.lookups.find(&function, lambda.now()).await;
    let record = record.map_err(crate::errors::api_error)?;
    let entry = record.find(function.qualifier.as_ref(), 0);
    let source = function.arn(region);
    // Harmless: a role that cannot be assumed becomes one of the errors below.
    let role = entry.and_then(|entry| cx.assume_role(&entry.role, LAMBDA_SERVICE, &source).ok());
    role.ok_or_else(|| {
        if cx.platform.mirror().is_complete() {
            ApiError::access_denied("The function's role cannot be assumed by Lambda.")
        } else {
            ApiError::service_unavailable("The function's role is not loaded yet. Try again.")
        }
    })
}

/// Invokes the target function of a chained invocation. Returns `None` if the target is durable,
/// because the invocation then starts a separate execution whose result arrives later.
async fn invoke(
    cx: &Context,
    head: &ExecutionRecord,
    operation: &Operation,
    job: &Job,
) -> Result<Option<ChainedOutcome>, ApiError> {
    let name = operation.about.function.as_deref().unwrap_or_default();
    let target = resolve(cx.account(), &cx.region, name, None)?;
    // As on AWS. The execution that this starts is stored in the caller's account.
    if target.account != *cx.account() {
        let text = "A durable execution can invoke only functions of its own account.";
        return Err(ApiError::new(crate::codes::INVALID_PARAMETER_VALUE, text));
    }
    let role = as_role(cx, head).await?;
    let resource = target.arn(&cx.region);
    role.authorize(&AccessQuery {
        context: &[(KNOWN, "lambda:")],
        ..AccessQuery::new("lambda:InvokeFunction", &resource)
    })
    .await?;
    let request_id = cx.uuid();
    let invocation = Invocation {
        caller: &role,
        request_id: &request_id,
        function_name: name,
        qualifier: None,
        payload: job.payload.clone(),
        client_context: String::new(),
        log_tail: false,
        tenant_id: operation.about.tenant.as_deref(),
        trace: Trace {
            id: &head.info.trace_id,
            parent: "",
        },
    };
    let mut call = prepare(lambda(cx), invocation).await?;
    if call.entry.durable.is_some() {
        add_to_request_chain(lambda(cx), &mut call)?;
        let receiver = ResultReceiver::Operation {
            execution: job.key.clone(),
            id: operation.id.clone(),
        };
        // The name is derived from the job id, so a second run of the job does not start a second
        // execution.
        let name = execution_name(&job.id);
        let start = StartParams {
            name: Some(&name),
            receiver,
        };
        begin(cx, &call, start).await?;
        return Ok(None);
    }
    let outcome = run(lambda(cx), call).await?;
    let result = match String::from_utf8(outcome.payload.to_vec()) {
        _ if !outcome.function_error.is_empty() => Err(parse_function_error(&outcome.payload)),
        Ok(text) if text.len() <= CHAINED_MAX => Ok(text),
        Ok(_) => {
            let text = format!(
                "CHAINED_INVOKE output payload size must be less than or equal to {CHAINED_MAX} bytes."
            );
            Err(error("", &text))
        }
        Err(_) => Err(error(
            "",
            "CHAINED_INVOKE response could not be decoded as UTF-8.",
        )),
    };
    let target = ChainedTarget {
        version: outcome.executed_version.to_string(),
        execution_arn: None,
    };
    Ok(Some(ChainedOutcome::new(result, Some(target))))
}

/// Converts the result of a completed execution to the outcome of the chained invocation that
/// started it.
pub(super) fn end(cx: &Context, head: &ExecutionRecord, state: &State) -> ChainedOutcome {
    let (payload, error) = match head.status {
        Status::TimedOut => {
            let seconds = head.info.timeout_s;
            let text = format!("CHAINED_INVOKE timed out after {seconds} seconds.");
            (None, Some(error("ChainedInvoke.Timeout", &text)))
        }
        Status::Succeeded => (state.result.clone(), None),
        _ => (None, state.execution().and_then(|one| one.error.clone())),
    };
    let target = ChainedTarget {
        version: head.info.version.clone(),
        execution_arn: Some(arn(cx, &head.info)),
    };
    ChainedOutcome {
        status: head.status,
        payload,
        error,
        target: Some(target),
    }
}

/// Completes the operation of a chained invocation, and wakes its execution.
pub(super) async fn settle(
    cx: &Context,
    key: &str,
    id: &str,
    outcome: ChainedOutcome,
) -> Result<(), ApiError> {
    let settle = |draft: &mut ExecutionDraft, now| {
        let operation = draft.state.find(id);
        let is_open = operation.is_some_and(|one| one.status == Status::Started);
        if is_open && draft.head.ended.is_none() {
            draft.push(Entry {
                payload: outcome.payload.clone(),
                error: outcome.error.clone(),
                target: outcome.target.clone(),
                ..Entry::new(now, id, EntryEvent::To(outcome.status))
            });
        }
        Ok(())
    };
    let (draft, ()) = match store::change(cx, key, settle).await {
        Err(error) if error.status() == 404 => return Ok(()),
        settled => settled?,
    };
    wake_for(cx, &draft.head, draft.state.entries).await
}

#[cfg(test)]
mod tests {
    use super::super::state::{OperationInfo, OperationKind};
    use super::*;

    #[test]
    fn only_invocations_without_a_result_are_open() {
        let start = |id: &str| Entry {
            about: Some(OperationInfo {
                kind: OperationKind::ChainedInvoke,
                parent: None,
                name: None,
                sub_type: None,
                seconds: 0,
                silence_s: 0,
                function: Some("f".to_owned()),
                tenant: None,
                job: Some(job("token", id)),
            }),
            payload: Some(format!("input of {id}")),
            ..Entry::new(0, id, EntryEvent::To(Status::Started))
        };
        let result = Entry::new(1, "a", EntryEvent::To(Status::Succeeded));
        assert_eq!(
            open_invocations(vec![start("a"), start("b"), result]),
            [start("b")]
        );
    }
}
