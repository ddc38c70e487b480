//! The functions that run the revisions of web functions (ADR 85). Lambda's API cannot name them, so
//! the service `lambda-web` uses these calls, after it has authorized its caller. Each function has
//! one published version, which never changes.

use bytes::Bytes;
use hearth_aws_protocol::ApiError;
use hearth_core::control::VersionChange;
use hearth_core::function::State;
use hearth_core::ids::Version;
use hearth_core::name::{FunctionRef, Qualifier};
use hearth_core::versions::Scaling;
use hearth_kit::Context;
use hearth_records::Trigger;
use hearth_routing::{InvokeCall, WaitPolicy, not_found};

use crate::control::{change_versions, read};
use crate::errors::api_error;
use crate::part::lambda;
use crate::{CreateFunctionRequest, FunctionConfiguration, codes, documents, functions, keys};

const VERSION: u64 = 1;

/// Creates a function. It is pending until a worker has its code.
///
/// # Errors
/// Those of `CreateFunction`.
pub async fn create(
    cx: &Context,
    function: &FunctionRef,
    mut input: CreateFunctionRequest,
) -> Result<(), ApiError> {
    input.publish = Some(true);
    Box::pin(functions::create::create(cx, function.clone(), input)).await?;
    Ok(())
}

/// Deletes a function, if it exists. Its running invocations fail.
///
/// # Errors
/// The controllers do not respond.
pub async fn delete(cx: &Context, function: &FunctionRef) -> Result<(), ApiError> {
    match functions::delete::delete(cx, function).await {
        Err(error) if error.code() == codes::RESOURCE_NOT_FOUND => Ok(()),
        deleted => deleted,
    }
}

/// Returns a function's configuration as the caller may see it.
///
/// # Errors
/// Those of `GetFunctionConfiguration`.
pub async fn configuration(
    cx: &Context,
    function: &FunctionRef,
) -> Result<FunctionConfiguration, ApiError> {
    let found = read(cx, function).await?;
    keys::redact(cx, documents::configuration(&found, &cx.region, None)).await
}

/// Returns the state of a function's version.
///
/// # Errors
/// The function does not exist, or the controllers do not respond.
pub async fn state(cx: &Context, function: &FunctionRef) -> Result<State, ApiError> {
    let mut found = read(cx, function).await?;
    let version = found.versions.remove(&VERSION);
    Ok(version.map_or(found.state, |version| version.state))
}

/// Sets the maximum number of a function's sandboxes.
///
/// # Errors
/// The function does not exist, or the controllers do not respond.
pub async fn limit(cx: &Context, function: &FunctionRef, max: Option<u32>) -> Result<(), ApiError> {
    let scaling = max.map(|max| Scaling {
        min: None,
        max: Some(max),
    });
    let found = read(cx, function).await?;
    if found
        .versions
        .get(&VERSION)
        .is_some_and(|old| old.scaling != scaling)
    {
        let version = VERSION;
        change_versions(cx, function, VersionChange::Scale { version, scaling }).await?;
    }
    Ok(())
}

/// Prepares an invocation for the context's request. It waits for a sandbox, because browsers do not
/// repeat a throttled request.
///
/// # Errors
/// The function does not exist or is not active.
pub async fn prepare(
    cx: &Context,
    function: &FunctionRef,
    payload: Bytes,
) -> Result<InvokeCall, ApiError> {
    let lambda = lambda(cx);
    let function = FunctionRef {
        qualifier: Some(Qualifier::Version(Version::Number(VERSION))),
        ..function.clone()
    };
    let record = lambda.functions.lookups.find(&function, lambda.now()).await;
    let entry = record
        .map_err(api_error)?
        .find(function.qualifier.as_ref(), 0);
    let entry = entry.ok_or_else(|| api_error(not_found(&function, &cx.region)))?;
    entry.check_invocable().map_err(api_error)?;
    Ok(InvokeCall {
        request_id: cx.request.id.clone(),
        payload,
        client_context: String::new(),
        log_tail: false,
        invoked_arn: entry.arn.clone(),
        parts: None,
        wait: WaitPolicy::Interactive,
        origin: Box::new(Trigger::of_kind("web").into()),
        tenant: None,
        trace_id: match cx.request.trace_id.as_str() {
            "" => lambda.functions.new_trace_id(),
            sent => sent.to_owned(),
        },
        traceparent: hearth_node::telemetry::traceparent(&tracing::Span::current())
            .unwrap_or_default(),
        entry,
    })
}
