//! Invocations: their validation, their dispatch to the workers, and their acceptance into the
//! message log. Gateways call [`prepare`] and [`run`] for each request; other services call the
//! handlers.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use hearth_aws_protocol::ApiError;
use hearth_core::Arn;
use hearth_core::error::ErrorCode;
use hearth_core::events::{EventDetails, FunctionKey};
use hearth_core::ids::{AccountId, IdError};
use hearth_core::limits::{
    ASYNC_REQUEST_MAX_BYTES, CLIENT_CONTEXT_MAX_BYTES, SYNC_REQUEST_MAX_BYTES,
};
use hearth_core::tenant::{self, TenantId};
use hearth_kit::authority::ConditionContext;
use hearth_kit::{AccessQuery, Context, Identity};
use hearth_records::Trigger;
use hearth_routing::{
    FunctionRecord, InvokeCall, InvokeError, InvokeOutcome, VersionEntry, WaitPolicy, WaitTracker,
    lineage, not_found, payload_or_empty_object,
};
use serde::de::IgnoredAny;

use crate::authority::denied;
use crate::errors::{api_error, invalid, invoke_error};
use crate::events::NewEvent;
use crate::names::resolve;
use crate::part::{LambdaComponents, lambda};
use crate::rules::check_payload_is_json;
use crate::{
    InvocationRequest, InvocationResponse, InvokeAsyncRequest, InvokeAsyncResponse, codes, durable,
};

/// The IAM action of an invocation.
const ACTION: &str = "lambda:InvokeFunction";
/// The HTTP status of an asynchronous invocation that was accepted.
const ACCEPTED: i32 = 202;
/// The status of a dry-run invocation.
const CHECKED: i32 = 204;
/// The interval at which a waiting background invocation checks that its account is still active.
const SUSPENSION_CHECK: Duration = Duration::from_secs(1);

/// Returns how a service waits for capacity when it invokes a function for the resource `source_arn`.
pub fn service_wait_policy(source_arn: &str) -> WaitPolicy {
    match Arn::parts(source_arn).service {
        // A task or an execution with a shorter timeout ends the wait itself.
        "states" | "pipes" => WaitPolicy::Background(Duration::from_mins(15)),
        // All four steps of a rotation must fit into an hour.
        "secretsmanager" => WaitPolicy::Background(Duration::from_mins(5)),
        // This is half of the time limit of a transformation. The records then stay buffered.
        "firehose" => WaitPolicy::Background(Duration::from_secs(15)),
        _ => WaitPolicy::Interactive,
    }
}

/// The caller of an invocation.
pub trait InvokingPrincipal: Sync {
    /// The caller's account.
    fn account(&self) -> &AccountId;
    /// The caller's ARN.
    fn arn(&self) -> String;
    /// The caller's ARN, or that of the resource for which a service calls.
    fn source(&self) -> String;
    /// How the caller's invocations wait while the workers are full.
    fn wait_policy(&self) -> WaitPolicy;
    /// The id under which the source knows the call, such as that of a workflow's task.
    fn source_request_id(&self) -> Option<String> {
        None
    }
    /// Whether the caller may invoke the functions of its own account without a check of their
    /// resource policies.
    fn is_owner(&self) -> bool {
        true
    }
    /// Whether the policy of another account's function allows the invocation.
    fn is_allowed(&self, question: &AccessQuery<'_>) -> bool;
}

impl InvokingPrincipal for Context {
    fn account(&self) -> &AccountId {
        Context::account(self)
    }
    fn arn(&self) -> String {
        self.caller.arn()
    }
    fn source(&self) -> String {
        match (&self.caller.identity, &self.request.on_behalf_of) {
            (Identity::Role { .. }, Some(resource)) if !resource.is_empty() => resource.clone(),
            _ => self.caller.source(),
        }
    }
    fn wait_policy(&self) -> WaitPolicy {
        service_wait_policy(&InvokingPrincipal::source(self))
    }
    fn source_request_id(&self) -> Option<String> {
        let request = &self.request;
        (request.on_behalf_of.is_some() && !request.id.is_empty()).then(|| request.id.clone())
    }
    fn is_allowed(&self, question: &AccessQuery<'_>) -> bool {
        self.permissions.resource_policy_allows(question)
    }
}

/// The trace that an invocation belongs to.
#[derive(Clone, Copy, Debug, Default)]
pub struct Trace<'a> {
    /// The trace id in AWS's format, from the header `X-Amzn-Trace-Id`.
    pub id: &'a str,
    /// The trace context in the W3C format, from the header `traceparent`.
    pub parent: &'a str,
}

/// The parameters of an invocation, from any protocol.
#[derive(derive_more::Debug)]
#[debug("Invocation {{ request_id: {request_id:?}, .. }}")]
pub struct Invocation<'a> {
    pub caller: &'a dyn InvokingPrincipal,
    pub request_id: &'a str,
    pub function_name: &'a str,
    pub qualifier: Option<&'a str>,
    pub payload: Bytes,
    pub client_context: String,
    pub log_tail: bool,
    pub tenant_id: Option<&'a str>,
    pub trace: Trace<'a>,
}

/// Handles `Invoke` requests from other services. Requests from clients bypass this handler,
/// because gateways have a fast path for them.
pub(crate) async fn handle(
    cx: &Context,
    input: InvocationRequest,
) -> Result<InvocationResponse, ApiError> {
    let name = input.durable_execution_name.as_deref();
    let status = |code| InvocationResponse {
        status_code: Some(code),
        ..InvocationResponse::default()
    };
    let invocation = Invocation {
        caller: cx,
        // Generate a new request id, because a service may invoke several functions while it
        // handles one request.
        request_id: &cx.uuid(),
        function_name: input.function_name.as_str(),
        qualifier: input.qualifier.as_deref(),
        payload: input.payload.unwrap_or_default(),
        client_context: input.client_context.unwrap_or_default(),
        log_tail: input.log_type.as_deref() == Some("Tail"),
        tenant_id: input.tenant_id.as_deref(),
        trace: trace(cx),
    };
    match input.invocation_type.as_deref() {
        Some("Event") => {
            return Ok(InvocationResponse {
                durable_execution_arn: accept(lambda(cx), invocation, name).await?,
                ..status(ACCEPTED)
            });
        }
        Some("DryRun") => {
            prepare(lambda(cx), invocation).await?;
            return Ok(status(CHECKED));
        }
        Some(_) | None => {}
    }
    let log_tail = invocation.log_tail;
    let ready = prepare(lambda(cx), invocation).await?;
    let (outcome, durable_execution_arn) = durable::invoke(lambda(cx), ready, name).await?;
    Ok(InvocationResponse {
        durable_execution_arn,
        executed_version: Some(outcome.executed_version.to_string()),
        function_error: Some(outcome.function_error).filter(|error| !error.is_empty()),
        log_result: log_tail.then(|| STANDARD.encode(&outcome.log_tail)),
        payload: Some(outcome.payload),
        ..status(200)
    })
}

/// Returns AWS's API error if the invocation failed in an after-restore hook of SnapStart.
pub(crate) fn check_restored(outcome: &InvokeOutcome) -> Result<(), ApiError> {
    match outcome.function_error.as_str() {
        "SnapStartException" => Err(ApiError::new(
            codes::SNAP_START,
            "An after-restore runtime hook failed. The function's log has the error.",
        )),
        "SnapStartTimeoutException" => Err(ApiError::new(
            codes::SNAP_START_TIMEOUT,
            "Lambda couldn't restore the snapshot within the timeout limit.",
        )),
        _ => Ok(()),
    }
}

fn trace(cx: &Context) -> Trace<'_> {
    Trace {
        id: &cx.request.trace_id,
        parent: "",
    }
}

/// Handles `InvokeAsync`, which AWS calls deprecated. It is an event invocation with a different
/// response.
pub(crate) async fn handle_async(
    cx: &Context,
    input: InvokeAsyncRequest,
) -> Result<InvokeAsyncResponse, ApiError> {
    let invocation = Invocation {
        caller: cx,
        request_id: &cx.request.id,
        function_name: input.function_name.as_str(),
        qualifier: None,
        payload: input.invoke_args,
        client_context: String::new(),
        log_tail: false,
        tenant_id: None,
        trace: trace(cx),
    };
    accept(lambda(cx), invocation, None).await?;
    Ok(InvokeAsyncResponse {
        status: Some(ACCEPTED),
    })
}

/// Stores an event invocation in the message log, after the same checks as for any invocation.
/// "Lambda passes the ClientContext object to your function for synchronous invocations only." When
/// this returns, the 202 response may be sent. An event of a durable function starts an execution
/// immediately, and the result is its ARN.
///
/// # Errors
/// The operation's AWS errors.
pub async fn accept(
    lambda: &LambdaComponents,
    invocation: Invocation<'_>,
    execution: Option<&str>,
) -> Result<Option<String>, ApiError> {
    let region = &lambda.functions.catalog.region;
    let (account, name) = (invocation.caller.account(), invocation.function_name);
    let function = resolve(account, region, name, invocation.qualifier)?;
    let (request_id, payload) = (invocation.request_id, invocation.payload.clone());
    let source = invocation.caller.source();
    let ready = prepare(lambda, invocation).await?;
    check_event_length(payload.len())?;
    if ready.entry.durable.is_some() {
        return durable::accept(lambda, ready, execution).await.map(Some);
    }
    durable::check_unnamed(execution)?;
    let event = NewEvent {
        request_id: request_id.to_owned(),
        function: FunctionKey {
            account: function.account,
            function: function.name,
        },
        details: EventDetails {
            qualifier: function.qualifier,
            tenant: ready.tenant,
            trace_id: ready.trace_id,
            source,
        },
        payload,
    };
    let accepted = lambda.events.accept(event).await;
    accepted.map(|()| None).map_err(api_error)
}

/// Checks the length of an event. AWS's message differs from that of synchronous invocations.
fn check_event_length(bytes: usize) -> Result<(), ApiError> {
    if bytes <= ASYNC_REQUEST_MAX_BYTES {
        return Ok(());
    }
    Err(ApiError::request_entity_too_large(format!(
        "{bytes} byte payload is too large for the Event invocation type (limit {ASYNC_REQUEST_MAX_BYTES} bytes)"
    )))
}

/// Finds the function and checks the payload.
///
/// # Errors
/// The operation's AWS errors.
pub async fn prepare(
    lambda: &LambdaComponents,
    invocation: Invocation<'_>,
) -> Result<InvokeCall, ApiError> {
    let region = &lambda.functions.catalog.region;
    let name = invocation.function_name;
    let caller = invocation.caller;
    let function = resolve(caller.account(), region, name, invocation.qualifier)?;
    check_payload(&invocation.payload)?;
    check_client_context(&invocation.client_context)?;
    let record = match lambda.functions.lookups.find(&function, lambda.now()).await {
        // If the lookup itself failed, return that error, because the function's policy is unknown
        // and the caller cannot be authorized.
        Err(error) if error.code != ErrorCode::NotFound => return Err(api_error(error)),
        found => found,
    };
    // A caller that may not invoke another account's function does not learn whether the function
    // exists.
    let is_allowed = |record: &FunctionRecord| {
        let mut condition_keys = ConditionContext::default();
        condition_keys.declare("lambda:");
        condition_keys.add_resource_tags("lambda", record.tags());
        caller.is_allowed(&AccessQuery {
            action: ACTION,
            resource: &function.arn(region),
            policy: record.policy(function.qualifier.as_ref()),
            is_own: false,
            context: &condition_keys.context(),
        })
    };
    let is_own = function.account == *caller.account() && caller.is_owner();
    if !is_own && !record.as_ref().is_ok_and(|record| is_allowed(record)) {
        let action = "InvokeFunction";
        return Err(denied(&caller.arn(), region, &function, action));
    }
    if !lambda.events.mirror.is_account_active(&function.account) {
        return Err(suspended(&function.account));
    }
    let record = record.map_err(api_error)?;
    let entry = record
        .find(function.qualifier.as_ref(), lambda.node_env.random.u64())
        .ok_or_else(|| api_error(not_found(&function, region)))?;
    entry.check_invocable().map_err(api_error)?;
    let tenant = tenant(&entry, invocation.tenant_id)?;
    Ok(InvokeCall {
        request_id: invocation.request_id.to_owned(),
        payload: payload_or_empty_object(invocation.payload),
        client_context: invocation.client_context,
        log_tail: invocation.log_tail,
        invoked_arn: match &function.qualifier {
            Some(qualifier) => format!("{}:{qualifier}", entry.arn),
            None => entry.arn.clone(),
        },
        parts: None,
        wait: caller.wait_policy(),
        origin: Box::new(
            Trigger {
                request_id: caller.source_request_id(),
                ..Trigger::from_source(caller.source())
            }
            .into(),
        ),
        tenant,
        trace_id: match invocation.trace.id {
            // Start a new trace if the caller is a service that is not part of a request chain.
            "" => lambda.functions.new_trace_id(),
            sent => trace_id(sent),
        },
        traceparent: hearth_node::telemetry::traceparent(&tracing::Span::current())
            .unwrap_or_else(|| invocation.trace.parent.to_owned()),
        entry,
    })
}

/// Copies the request's trace id into a string with spare capacity for the text that is appended
/// before the function runs.
fn trace_id(sent: &str) -> String {
    let mut text = String::with_capacity(sent.len() + lineage::FIRST_BYTES);
    text.push_str(sent);
    text
}

/// Returns the tenant of an invocation.
fn tenant(entry: &VersionEntry, id: Option<&str>) -> Result<Option<TenantId>, ApiError> {
    let tenant = id.map(str::parse).transpose();
    let tenant = tenant.map_err(|error: IdError| invalid(error.to_string()))?;
    tenant::check(entry.isolates_tenants, tenant.as_ref()).map_err(api_error)?;
    Ok(tenant)
}

/// Runs an invocation, unless it would continue a recursive loop.
///
/// # Errors
/// The operation's AWS errors.
pub async fn run(
    lambda: &LambdaComponents,
    mut call: InvokeCall,
) -> Result<InvokeOutcome, ApiError> {
    if let Err(error) = add_to_request_chain(lambda, &mut call) {
        lambda
            .functions
            .invoker
            .record_throttle(call, error.code().name);
        return Err(error);
    }
    let arn = call.invoked_arn.clone();
    let started = lambda.now();
    let outcome = match call.wait {
        WaitPolicy::Background(_) => Box::pin(run_in_background(lambda, call, &arn)).await,
        WaitPolicy::Shed | WaitPolicy::Interactive => {
            let outcome = lambda.functions.invoker.invoke(call).await;
            outcome.map_err(|error| invoke_error(error, &arn))
        }
    };
    lambda
        .functions
        .metrics
        .invoked_ms(lambda.now().since(started));
    outcome
}

/// Runs an invocation that may wait for minutes. It does not begin if its account is suspended
/// meanwhile. A lack of capacity is reported with status 503, so that services can tell it from a
/// throttle that AWS has too.
async fn run_in_background(
    lambda: &LambdaComponents,
    call: InvokeCall,
    arn: &str,
) -> Result<InvokeOutcome, ApiError> {
    let account = call.entry.key.account.clone();
    let tracker = WaitTracker::current().unwrap_or_default();
    let invoking = Arc::clone(&tracker).track(lambda.functions.invoker.invoke(call));
    let suspension = async {
        while !tracker.is_waiting() || lambda.events.mirror.is_account_active(&account) {
            tokio::time::sleep(SUSPENSION_CHECK).await;
        }
    };
    let outcome = tokio::select! {
        biased;
        outcome = invoking => outcome,
        () = suspension => return Err(suspended(&account)),
    };
    outcome.map_err(|error| {
        if error.is_lack_of_capacity() {
            invoke_error(InvokeError::WaitedTooLong, arn)
        } else {
            invoke_error(error, arn)
        }
    })
}

fn suspended(account: &AccountId) -> ApiError {
    ApiError::access_denied(format!("The account {account} is suspended."))
}

/// Adds an invocation to the chain of requests that caused it.
pub(crate) fn add_to_request_chain(
    lambda: &LambdaComponents,
    call: &mut InvokeCall,
) -> Result<(), ApiError> {
    let (entry, functions) = (&call.entry, &lambda.functions);
    let Err(stopped) = lineage::enter(&mut call.trace_id, entry.mark, entry.may_loop) else {
        return Ok(());
    };
    functions.metrics.count_invocations(
        "RecursiveInvocationsDropped",
        entry,
        &call.invoked_arn,
        1,
        functions.unix_ms(),
    );
    Err(ApiError::new(
        codes::RECURSIVE_INVOCATION,
        stopped.to_string(),
    ))
}

/// Checks that the payload is JSON. An empty payload counts as an empty object.
fn check_payload(payload: &[u8]) -> Result<(), ApiError> {
    if payload.len() > SYNC_REQUEST_MAX_BYTES {
        return Err(ApiError::request_entity_too_large(format!(
            "Request must be smaller than {SYNC_REQUEST_MAX_BYTES} bytes for the InvokeFunction operation"
        )));
    }
    check_payload_is_json(payload)
}

/// Checks the client context. "Up to 3,583 bytes of base64-encoded data about the invoking client",
/// which is JSON.
fn check_client_context(context: &str) -> Result<(), ApiError> {
    if context.is_empty() {
        return Ok(());
    }
    if context.len() > CLIENT_CONTEXT_MAX_BYTES {
        return Err(ApiError::new(
            codes::INVALID_REQUEST_CONTENT,
            format!("Client context must be no larger than {CLIENT_CONTEXT_MAX_BYTES} bytes"),
        ));
    }
    let is_object = STANDARD.decode(context).is_ok_and(|json| {
        json.trim_ascii_start().first() == Some(&b'{')
            && serde_json::from_slice::<IgnoredAny>(&json).is_ok()
    });
    if is_object {
        return Ok(());
    }
    Err(ApiError::new(
        codes::INVALID_REQUEST_CONTENT,
        "Client context must be a valid Base64-encoded JSON object.",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn payloads_must_be_json_of_at_most_6_mb() {
        for good in [&b""[..], b"{}", b" [1] ", b"null", b"\"\xc3\xa4\""] {
            assert!(check_payload(good).is_ok(), "{good:?}");
        }
        for bad in [&b"{"[..], b"{} x", b"nul", b"\xff"] {
            let error = check_payload(bad).unwrap_err();
            assert_eq!(error.status().as_u16(), 400);
            assert!(error.message().starts_with(
                "Could not parse request body into json: Could not parse payload into json: "
            ));
        }
        let message = check_payload(b"hello").unwrap_err();
        assert!(
            message.message().contains("Unrecognized token 'hello'"),
            "{message:?}"
        );
        let error = check_payload(&vec![b' '; SYNC_REQUEST_MAX_BYTES + 1]).unwrap_err();
        assert_eq!(
            (error.status().as_u16(), error.message()),
            (
                413,
                "Request must be smaller than 6291456 bytes for the InvokeFunction operation"
            )
        );
    }

    /// A payload with bytes that are not valid UTF-8, such as Latin-1 text from some clients, is
    /// rejected.
    #[test]
    fn texts_of_a_payload_are_utf_8() {
        assert!(check_payload("{\"ä\":\"ü\"}".as_bytes()).is_ok());
        let table: [(&[u8], &str); 3] = [
            (b"{\"name\":\"J\xfcrgen\"}", "start byte 0xfc"),
            (b"{\"\xe4ge\":1}", "middle byte 0x67"),
            (b"\"\xed\xa0\x80\"", "middle byte 0xa0"),
        ];
        for (bad, byte) in table {
            let error = check_payload(bad).unwrap_err();
            let what = format!("payload into json: Invalid UTF-8 {byte}\n at ");
            assert!(error.message().contains(&what), "{error:?}");
        }
    }

    #[test]
    fn client_context_is_base64_of_json() {
        assert!(check_client_context("").is_ok());
        assert!(check_client_context(&STANDARD.encode("{\"a\":1}")).is_ok());
        assert!(check_client_context("***").is_err());
        assert!(check_client_context(&STANDARD.encode("[1]")).is_err());
        assert!(check_client_context(&STANDARD.encode("x".repeat(4_000))).is_err());
    }
}
