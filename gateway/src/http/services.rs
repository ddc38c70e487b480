//! Handles requests to the services built on `hearth_kit`: verifies the signature, checks the
//! permission, runs the handler and builds the response.

use std::convert::Infallible;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _};
use hearth_aws_protocol::ApiError;
use hearth_aws_protocol::event_stream::CONTENT_TYPE as EVENT_STREAM;
use hearth_aws_protocol::model::{Model, Operation, Protocol};
use hearth_aws_protocol::protocol::query;
use hearth_aws_protocol::wire::Route;
use hearth_kit::{
    Admission, BodyLimit, Context, EventStreamBody, Identity, InputMembers, RequestInfo,
    SerializedOutput, Service,
};
use hearth_lambda::errors::too_busy;
use hearth_routing::BudgetShare;
use http::header::{ACCEPT, CONTENT_TYPE, HeaderValue};
use http::request::Parts;
use http::{Method, Request, Response};
use http_body_util::{Either, StreamBody};
use hyper::body::Frame;
use tokio::sync::oneshot;
use tracing::{Instrument as _, debug, debug_span, error};

use super::audit::{AuditRecord, is_unaudited};
use super::handler::{Client, HandledResponse, ResponseBody, full, log_rejection};
use super::invoke::{self, VerifiedInvocation};
use super::signed::AdmittedRequest;
use super::{body, origin, signed};
use crate::app::App;
use crate::platform;
use crate::services::{ServiceNameSource, check_started};

/// The `Accept` value with which clients of presigned URLs ask for a JSON response.
const JSON: &[u8] = b"application/json";

/// Handles a request to the API of a service.
pub(super) async fn handle(
    app: &Arc<App>,
    service: &Arc<Service>,
    source: ServiceNameSource,
    client: Client<'_>,
    request: Request<impl body::RequestBody>,
    request_id: &str,
    audit: &mut AuditRecord,
) -> HandledResponse {
    let mut service = service;
    let (parts, mut body) = request.into_parts();
    // The operation is recorded early, in case the client disconnects. Invocations have no audit
    // line, so they are named only after authentication: a rejected one must have a line.
    let mut route = debug_span!("route").in_scope(|| service.route_from_head(&parts));
    let operation = name(route.as_ref());
    audit.service = service.model.name;
    audit.operation = operation.filter(|operation| !is_unaudited(operation));
    let limit = service.body_limit(operation);
    let mut must_close = false;
    let handled = async {
        let accept_head = || {
            audit.operation = operation;
            // If body limits depend on the operation, an unknown one is rejected before the body.
            match route.take_if(|route| route.is_err() && service.has_body_limits()) {
                Some(Err(unknown_operation)) => Err(unknown_operation),
                _ => Ok(limit),
            }
        };
        let scope = service.model.name;
        let read = match authentication_error(app, scope, source, &parts) {
            Some(error) => {
                Box::pin(signed::read_unsigned(app, error, client, &parts, &mut body)).await
            }
            None => signed::read(app, scope, client, &parts, &mut body, accept_head).await,
        };
        let AdmittedRequest {
            signer,
            admission,
            body,
        } = read.map_err(|rejection| {
            must_close = rejection.must_close;
            audit.set_unverified(&rejection.error);
            rejection.error
        })?;
        audit.set_caller(&signer.caller);
        let route = match route {
            Some(Ok(route)) if invoke::is_direct(service.model, route.operation) => {
                let call = VerifiedInvocation {
                    caller: signer.caller,
                    request_id,
                    route,
                    parts: &parts,
                    body,
                };
                audit.observe_invocation(app, &call);
                return invoke::dispatch(app, &admission, &call).await;
            }
            route => route,
        };
        let body = content(service.model, &parts, body, limit, client)?;
        let is_anonymous = signer.caller.identity == Identity::Anonymous;
        if source == ServiceNameSource::InForm {
            service = service_of_form(app, &parts, &body, is_anonymous).unwrap_or(service);
        }
        let route = route.unwrap_or_else(|| service.model.route(&parts, &body));
        (audit.service, audit.operation) = (service.model.name, name(Some(&route)));
        let route = route?;
        // The body may have been decompressed since its operation was checked.
        if is_anonymous && !service.allows_unsigned(route.operation.name) {
            return Err(ApiError::access_denied("The request has no signature."));
        }
        audit.begin_call(&signer, route.operation.name, &parts);
        let cx = platform::context(app, &signer.caller, request_info(request_id, &parts));
        let call = ServiceRequest {
            cx,
            admission,
            route,
        };
        Box::pin(respond(app, service, call, &parts, &body, audit)).await
    };
    let result = handled.await.inspect_err(|error| audit.set_error(error));
    let response = result.unwrap_or_else(|error| reject(service.model, &parts, error, request_id));
    HandledResponse {
        response,
        must_close,
    }
}

/// Returns the error that rejects a form without credentials, unless it needs none.
fn authentication_error(
    app: &App,
    scope: &str,
    source: ServiceNameSource,
    parts: &Parts,
) -> Option<ApiError> {
    let is_unsigned = source == ServiceNameSource::InForm;
    is_unsigned.then(|| app.auth.begin(scope, parts, app.unix_ms()).err())?
}

/// Returns the service that the body of a form without credentials names.
fn service_of_form<'a>(
    app: &'a App,
    parts: &Parts,
    body: &[u8],
    is_anonymous: bool,
) -> Option<&'a Arc<Service>> {
    if is_anonymous {
        app.services.by_unsigned_action(parts, body)
    } else {
        app.services.by_form_version(body)
    }
}

pub(super) fn request_info(request_id: &str, parts: &Parts) -> RequestInfo {
    RequestInfo {
        id: request_id.to_owned(),
        origin: origin::request_origin(parts),
        // Pass on the trace id, so that messages sent to queues and topics continue the request's
        // trace.
        trace_id: invoke::trace(&parts.headers).id.to_owned(),
        ..RequestInfo::default()
    }
}

/// Returns an error's response. `failures` logs server errors. The debug log has only Lambda's
/// messages, because those of other services may quote secrets under any code of a client error.
fn reject(
    model: &Model,
    parts: &Parts,
    error: ApiError,
    request_id: &str,
) -> Response<ResponseBody> {
    if model.name == "lambda" {
        log_rejection(&error);
    } else {
        debug!(code = error.code().name, "a request was rejected");
    }
    let mut response = model.rejection(parts, &error, request_id).map(full);
    // `in_process` returns the error itself.
    response.extensions_mut().insert(Arc::new(error));
    response
}

/// Decompresses a request body, and reserves memory for its parsed form in the client's budget.
fn content(
    model: &Model,
    parts: &Parts,
    body: Bytes,
    limit: BodyLimit,
    client: Client<'_>,
) -> Result<Bytes, ApiError> {
    let sent_bytes = body.len();
    let content = body::decompress(&parts.headers, body, limit.max_bytes, client.memory);
    let content = content.map_err(|error| error.into_api_error(limit.message()))?;
    body::reserve_parsed(model, parts, content, sent_bytes, client.memory)
}

/// Returns the name of the operation, for the audit log.
fn name(route: Option<&Result<Route, ApiError>>) -> Option<&'static str> {
    // Harmless: the request returns the routing error itself.
    Some(route?.as_ref().ok()?.operation.name)
}

/// An admitted request whose operation is known.
struct ServiceRequest {
    cx: Context,
    admission: Admission,
    route: Route,
}

/// Checks the caller's permission, runs the handler and returns the response.
async fn respond(
    app: &Arc<App>,
    service: &Arc<Service>,
    request: ServiceRequest,
    parts: &Parts,
    body: &Bytes,
    audit: &mut AuditRecord,
) -> Result<Response<ResponseBody>, ApiError> {
    let ServiceRequest {
        mut cx,
        admission,
        route,
    } = request;
    let operation = route.operation;
    audit.observe(app, &mut cx, parts);
    let members = service.model.members(&route, parts, body)?;
    audit.set_input(service, operation, &members);
    check_started(app)?;
    let request_id = cx.request.id.clone();
    service.authorize(&cx, operation, &members).await?;
    let requests = app.admission.account_requests(cx.account());
    if let Some(events) = service.stream(&cx, &admission, operation, &members).await {
        let slot = requests.take(1).ok_or_else(too_busy)?;
        return Ok(streamed(events?, slot, &request_id));
    }
    // Run the handler in its own task, so that a client disconnect cannot cancel it between two
    // transactions, unless the service opts in to cancellation. The body's memory stays reserved
    // until the handler completes, because the parsed members are copies of the body.
    let (mut sender, reply) = oneshot::channel();
    let running = Arc::clone(service);
    let counted = body.clone();
    let handler = async move {
        let _counted = counted;
        let mut call = pin!(call_handler(&running, &cx, &admission, operation, members));
        tokio::select! {
            reply = &mut call => drop(sender.send(reply)),
            () = sender.closed() => {
                if running.cancels_on_disconnect(operation.name) {
                    return;
                }
                // The client has disconnected, which released its in-flight slot. Take a slot again
                // while the handler keeps running.
                let _slot = requests.hold(1);
                // Harmless: no client waits for the response.
                drop(call.await);
            }
        }
    };
    app.tasks
        .spawn("request to a service", handler.in_current_span());
    // Harmless: the closed channel becomes an error for the client.
    let reply = reply.await.unwrap_or_else(|_| {
        let text = "The handler terminated without a response.";
        Err(ApiError::internal_failure(text))
    });
    let (reply, accepted) = (reply?, parts.headers.get(ACCEPT));
    audit.set_output(operation, &reply);
    let wants_json = accepted.is_some_and(|types| types.as_bytes().starts_with(JSON));
    let model = service.model.for_request(parts);
    let is_form = matches!(model.protocol, Protocol::Query { .. });
    let response = if is_form && wants_json && parts.method == Method::GET {
        query::encode_json(operation, &reply, &request_id)?
    } else {
        model.success(operation, &reply, &request_id)
    };
    Ok(response.map(full))
}

/// Runs a handler. A handler that panics fails only its own request.
async fn call_handler(
    service: &Service,
    cx: &Context,
    admission: &Admission,
    operation: &Operation,
    members: InputMembers,
) -> Result<SerializedOutput, ApiError> {
    let call = AssertUnwindSafe(service.call(cx, admission, operation.name, members));
    // Harmless: the panic is logged, and becomes an error for the client.
    call.catch_unwind().await.unwrap_or_else(|_| {
        error!(operation = operation.name, "a handler panicked");
        Err(ApiError::internal_failure("The handler panicked."))
    })
}

/// Builds a streamed response. It holds a slot among the requests in flight until it ends.
fn streamed(
    events: EventStreamBody,
    slot: BudgetShare,
    request_id: &str,
) -> Response<ResponseBody> {
    let frames = events.map(move |message| {
        let _held = &slot;
        Ok::<_, Infallible>(Frame::data(message))
    });
    let body = tonic::body::Body::new(StreamBody::new(frames));
    let mut response = Response::new(Either::Right(body));
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(EVENT_STREAM));
    // Harmless: the gateway generates request ids, which are ASCII.
    if let Ok(id) = HeaderValue::from_str(request_id) {
        headers.insert("x-amzn-requestid", id);
    }
    response
}
