//! The operations Invoke and InvokeWithResponseStream. They make up most requests, so they take a
//! faster path than the operations in the service's handler table.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use hearth_aws_protocol::ApiError;
use hearth_aws_protocol::model::{Input, Model, Operation};
use hearth_aws_protocol::wire::Route;
use hearth_core::name::{FunctionName, FunctionRef, NameScope};
use hearth_kit::{Admission, Caller, RequestInfo};
use hearth_lambda::invoke::{Invocation, Trace, accept, prepare};
use hearth_lambda::{InvocationRequest, MODEL, durable};
use hearth_routing::{FunctionKey, InvokeOutcome};
use http::header::{CONTENT_TYPE, HeaderName, HeaderValue};
use http::request::Parts;
use http::{HeaderMap, Response, StatusCode};
use http_body_util::Either;
use serde_json::Value;

use super::authorization_cache::{CacheKey, PolicyVersion};
use super::handler::{ResponseBody, full};
use super::invoke_stream::{self, InvokeStreamResponse};
use super::trace::{TRACE_ID, TRACEPARENT};
use crate::app::App;
use crate::platform::{self, InvocationCaller};

const REQUEST_ID: HeaderName = HeaderName::from_static("x-amzn-requestid");
pub(super) const EXECUTED_VERSION: HeaderName = HeaderName::from_static("x-amz-executed-version");
const FUNCTION_ERROR: HeaderName = HeaderName::from_static("x-amz-function-error");
const LOG_RESULT: HeaderName = HeaderName::from_static("x-amz-log-result");
const EXECUTION_ARN: HeaderName = HeaderName::from_static("x-amz-durable-execution-arn");
/// A header that AWS's front end sends with every function response.
const REMAPPED_LENGTH: HeaderName = HeaderName::from_static("x-amzn-remapped-content-length");

/// The headers of rarely used Invoke parameters. A request with one of them needs the general input
/// decoder instead of the fast path.
static UNUSUAL: [HeaderName; 3] = [
    HeaderName::from_static("x-amz-client-context"),
    HeaderName::from_static("x-amz-durable-execution-name"),
    HeaderName::from_static("x-amz-tenant-id"),
];
const INVOCATION_TYPE: HeaderName = HeaderName::from_static("x-amz-invocation-type");
const LOG_TYPE: HeaderName = HeaderName::from_static("x-amz-log-type");

/// An invocation with a verified signature and a complete body.
#[derive(Debug)]
pub(super) struct VerifiedInvocation<'a> {
    pub(super) caller: Caller,
    pub(super) request_id: &'a str,
    pub(super) route: Route,
    pub(super) parts: &'a Parts,
    pub(super) body: Bytes,
}

impl VerifiedInvocation<'_> {
    /// Returns the typed input, validated against the model.
    pub(super) fn input<T: Input>(&self) -> Result<T, ApiError> {
        let members = MODEL.members(&self.route, self.parts, &self.body)?;
        hearth_lambda::check(self.route.operation, &members)?;
        members.into_input()
    }

    /// Checks that the caller may invoke the function.
    pub(super) async fn authorize(&self, app: &Arc<App>) -> Result<(), ApiError> {
        let (cache, catalog) = (&app.admission.authorizations, &app.functions.catalog);
        let key = self.cache_key(app);
        if key.is_some_and(|key| cache.allows(key, |function| catalog.find(function))) {
            return Ok(());
        }
        let members = MODEL.members(&self.route, self.parts, &self.body)?;
        let scope = NameScope {
            region: catalog.region.clone(),
            account: self.caller.account.clone(),
        };
        let name = members.named.get("FunctionName").and_then(Value::as_str);
        // Harmless: without a function, the decision is not cached. The handler rejects the name.
        let function = name.and_then(|name| FunctionRef::resolve(name, None, &scope).ok());
        let function = function.map(|function| FunctionKey::new(&function.account, &function.name));
        let record = function
            .as_ref()
            .and_then(|function| catalog.find(function));
        let cx = platform::context(app, &self.caller, RequestInfo::default());
        let lambda = app.services.by_name("lambda");
        let lambda = lambda.ok_or_else(|| ApiError::internal_failure("Lambda is not loaded."))?;
        lambda
            .authorize(&cx, self.route.operation, &members)
            .await?;
        if let (Some(key), Some(function), Some(record)) = (key, function, record) {
            cache.insert(key, function, &record);
        }
        Ok(())
    }

    /// Returns the key under which the authorization decision is cached. Returns `None` if the
    /// request has optional headers that policies could test, because the key does not include
    /// them.
    fn cache_key(&self, app: &App) -> Option<CacheKey<'_>> {
        if UNUSUAL
            .iter()
            .any(|name| self.parts.headers.contains_key(name))
        {
            return None;
        }
        Some(CacheKey {
            caller: &self.caller,
            url: self.parts.uri.path_and_query()?.as_str(),
            version: PolicyVersion {
                mirror: app.services.mirror.version(),
                unix_s: app.unix_ms() / 1_000,
            },
        })
    }
}

/// Returns the trace that a request belongs to.
pub(crate) fn trace(headers: &HeaderMap) -> Trace<'_> {
    let header = |name: HeaderName| {
        let value = headers.get(name).and_then(|value| value.to_str().ok());
        value.unwrap_or_default()
    };
    Trace {
        id: header(TRACE_ID),
        parent: header(TRACEPARENT),
    }
}

/// Whether this module serves an operation directly, instead of a handler in the service's table.
/// Table handlers are slower, because they run in their own task and copy the body into JSON
/// members.
pub(super) fn is_direct(model: &Model, operation: &Operation) -> bool {
    model.name == "lambda" && matches!(operation.name, "Invoke" | "InvokeWithResponseStream")
}

/// Runs an operation for which [`is_direct`] holds.
pub(super) async fn dispatch(
    app: &Arc<App>,
    _admission: &Admission,
    call: &VerifiedInvocation<'_>,
) -> Result<Response<ResponseBody>, ApiError> {
    if call.route.operation.name == "Invoke" {
        return Ok(handle(app, call).await?.map(full));
    }
    Ok(match Box::pin(invoke_stream::handle(app, call)).await? {
        InvokeStreamResponse::Whole(response) => response.map(full),
        InvokeStreamResponse::Streamed(response) => {
            response.map(|stream| Either::Right(tonic::body::Body::new(stream)))
        }
    })
}

async fn handle(
    app: &Arc<App>,
    call: &VerifiedInvocation<'_>,
) -> Result<Response<Bytes>, ApiError> {
    call.authorize(app).await?;
    let input = input(call)?;
    let name = input.durable_execution_name.as_deref();
    let kind = input
        .invocation_type
        .as_deref()
        .unwrap_or("RequestResponse");
    let invocation = Invocation {
        caller: &InvocationCaller {
            app,
            caller: &call.caller,
        },
        request_id: call.request_id,
        function_name: &input.function_name,
        qualifier: input.qualifier.as_deref(),
        payload: input.payload.unwrap_or_default(),
        client_context: input.client_context.unwrap_or_default(),
        log_tail: input.log_type.as_deref() == Some("Tail"),
        tenant_id: input.tenant_id.as_deref(),
        trace: trace(&call.parts.headers),
    };
    if kind == "Event" {
        let arn = Box::pin(accept(&app.lambda, invocation, name)).await?;
        let accepted = respond(StatusCode::ACCEPTED, call.request_id, Bytes::new());
        return Ok(with_execution_arn(accepted, arn));
    }
    let ready = prepare(&app.lambda, invocation).await?;
    if kind == "DryRun" {
        return Ok(respond(
            StatusCode::NO_CONTENT,
            call.request_id,
            Bytes::new(),
        ));
    }
    let log_tail = ready.log_tail;
    let (outcome, arn) = durable::invoke(&app.lambda, ready, name).await?;
    Ok(with_execution_arn(
        build_response(call, outcome, log_tail),
        arn,
    ))
}

/// Adds the ARN of a durable execution to its response.
fn with_execution_arn(mut response: Response<Bytes>, arn: Option<String>) -> Response<Bytes> {
    if let Some(arn) = arn {
        insert(response.headers_mut(), EXECUTION_ARN, &arn);
    }
    response
}

/// Returns the typed input. Nearly all invocations name a function by its bare name and have no
/// unusual members. They are read without the general decoder, which gives the same result but
/// takes some microseconds longer.
fn input(call: &VerifiedInvocation<'_>) -> Result<InvocationRequest, ApiError> {
    plain(call).map_or_else(|| call.input(), Ok)
}

fn plain(call: &VerifiedInvocation<'_>) -> Option<InvocationRequest> {
    let headers = &call.parts.headers;
    let [(_, name)] = call.route.labels.as_slice() else {
        return None;
    };
    name.parse::<FunctionName>().ok()?;
    if call.parts.uri.query().is_some() || UNUSUAL.iter().any(|name| headers.contains_key(name)) {
        return None;
    }
    let one_of = |header: HeaderName, known: &[&str]| match headers.get(header) {
        None => Some(None),
        Some(value) => {
            let text = known
                .iter()
                .find(|text| text.as_bytes() == value.as_bytes())?;
            Some(Some((*text).to_owned()))
        }
    };
    Some(InvocationRequest {
        function_name: name.clone(),
        invocation_type: one_of(INVOCATION_TYPE, &["RequestResponse", "DryRun", "Event"])?,
        log_type: one_of(LOG_TYPE, &["None", "Tail"])?,
        payload: Some(call.body.clone()),
        ..InvocationRequest::default()
    })
}

pub(super) fn respond<B>(status: StatusCode, request_id: &str, body: B) -> Response<B> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    insert(response.headers_mut(), REQUEST_ID, request_id);
    response
}

pub(super) fn insert(headers: &mut HeaderMap, name: HeaderName, value: &str) {
    // Harmless: Hearth generates all values itself: ids, numbers and base64.
    if let Ok(value) = HeaderValue::from_bytes(value.as_bytes()) {
        headers.insert(name, value);
    }
}

fn build_response(
    call: &VerifiedInvocation<'_>,
    outcome: InvokeOutcome,
    log_tail: bool,
) -> Response<Bytes> {
    let mut response = respond(StatusCode::OK, call.request_id, outcome.payload);
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    headers.insert(REMAPPED_LENGTH, HeaderValue::from_static("0"));
    insert(
        headers,
        EXECUTED_VERSION,
        &outcome.executed_version.to_string(),
    );
    if !outcome.function_error.is_empty() {
        insert(headers, FUNCTION_ERROR, &outcome.function_error);
    }
    if log_tail {
        insert(headers, LOG_RESULT, &STANDARD.encode(&outcome.log_tail));
    }
    if let Some(trace) = call.parts.headers.get(&TRACE_ID) {
        headers.insert(TRACE_ID, trace.clone());
    }
    response
}
