//! Requests to the services on the kit: signature, permission, handler, response.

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
    Caller, Context, EventStreamBody, InputMembers, RequestInfo, SerializedOutput, Service,
};
use hearth_lambda::errors::too_busy;
use hearth_routing::BudgetShare;
use http::header::{ACCEPT, CONTENT_TYPE, HeaderValue};
use http::request::Parts;
use http::{Method, Response};
use http_body_util::{Either, StreamBody};
use hyper::body::{Frame, Incoming};
use tokio::sync::oneshot;
use tracing::{debug, error};

use super::audit::AuditRecord;
use super::service::{Client, HandledResponse, ResponseBody, full};
use super::signed::{self, SignedRequestRejection};
use super::{body, invoke, origin};
use crate::app::App;
use crate::platform;
use crate::services::{ServiceNameSource, check_started};

/// The largest body of a request. An OpenAPI document for an API has up to 6 MB.
const REQUEST_MAX_BYTES: usize = 6 << 20;
/// The content type that clients of signed URLs may ask for.
const JSON: &[u8] = b"application/json";

pub(super) async fn handle(
    app: &Arc<App>,
    ((service, named), client): ((&Arc<Service>, ServiceNameSource), Client<'_>),
    parts: &Parts,
    body: &mut Incoming,
    request_id: &str,
    seen: &mut AuditRecord,
) -> HandledResponse {
    let mut service = service;
    seen.service = service.model.name;
    // The operation is recorded before the body is read, in case the client disconnects.
    let route = route_from_head(service.model, parts);
    seen.operation = name(route.as_ref());
    let request = (service.model.name, client, REQUEST_MAX_BYTES);
    let read = signed::read(app, request, parts, body).await;
    let read = match read {
        Ok((caller, sent)) => match content(service.model, parts, sent, client) {
            Ok(content) => Ok((caller, content)),
            Err(error) => Err(SignedRequestRejection {
                error,
                must_close: false,
            }),
        },
        Err(rejected) => Err(rejected),
    };
    let (response, must_close) = match read {
        Ok((caller, sent)) => {
            seen.set_caller(&caller);
            let sent = match named {
                ServiceNameSource::Whole => sent,
                ServiceNameSource::InAddress => Bytes::from_static(b"Action=GetCallerIdentity"),
                ServiceNameSource::InForm => {
                    service = app.services.by_form_version(&sent).unwrap_or(service);
                    seen.service = service.model.name;
                    sent
                }
            };
            let route = route.unwrap_or_else(|| service.model.route(parts, &sent));
            seen.operation = name(Some(&route));
            let request = RequestInfo {
                id: request_id.to_owned(),
                origin: origin::request_origin(parts),
                // Messages to queues and topics continue the trace.
                trace_id: invoke::trace(&parts.headers).id.to_owned(),
            };
            let reply = respond(app, service, route, caller, request, parts, &sent);
            (Box::pin(reply).await, false)
        }
        Err(SignedRequestRejection { error, must_close }) => (Err(error), must_close),
    };
    let response = response.unwrap_or_else(|error| {
        debug!(code = error.code().name, "a request was refused");
        let rejection = service.model.refusal(parts, &error, request_id);
        rejection.map(full)
    });
    HandledResponse {
        response,
        must_close,
    }
}

/// Decompresses a body, and charges its parsed form to the client's memory.
fn content(
    model: &Model,
    parts: &Parts,
    sent: Bytes,
    client: Client<'_>,
) -> Result<Bytes, ApiError> {
    let sent_bytes = sent.len();
    let content = body::decompress(&parts.headers, sent, REQUEST_MAX_BYTES, client.memory);
    let content = content.map_err(|error| {
        error.into_api_error(format!(
            "Request must be smaller than {REQUEST_MAX_BYTES} bytes"
        ))
    })?;
    body::reserve_parsed(model, parts, content, sent_bytes, client.memory)
}

/// Returns the route of a request, if its head names the operation.
fn route_from_head(model: &Model, parts: &Parts) -> Option<Result<Route, ApiError>> {
    match model.for_request(parts).protocol {
        Protocol::Cbor { .. } | Protocol::Json { .. } | Protocol::RestJson => {
            Some(model.route(parts, &[]))
        }
        Protocol::Query { .. } | Protocol::Ec2 { .. } => None,
    }
}

/// Returns the name of the operation, for the audit log.
fn name(route: Option<&Result<Route, ApiError>>) -> Option<&'static str> {
    Some(route?.as_ref().ok()?.operation.name)
}

/// Checks the caller's permission, runs the handler and returns the response.
pub(super) async fn respond(
    app: &Arc<App>,
    service: &Arc<Service>,
    route: Result<Route, ApiError>,
    caller: Caller,
    request: RequestInfo,
    parts: &Parts,
    body: &Bytes,
) -> Result<Response<ResponseBody>, ApiError> {
    let route = route?;
    let operation = route.operation;
    let members = service.model.members(&route, parts, body)?;
    check_started(app)?;
    let request_id = request.id.clone();
    let cx = platform::context(app, &caller, request);
    service.authorize(&cx, operation, &members).await?;
    if let Some(events) = service.stream(&cx, operation, &members).await {
        let place = app.admission.requests.take(1).ok_or_else(too_busy)?;
        return Ok(streamed(events?, place, &request_id));
    }
    // The handler runs in a task of its own. So a client that disconnects does not stop it between
    // two transactions, unless the service wants that. The members are copies of the body, whose
    // memory is counted until the end.
    let (mut sender, reply) = oneshot::channel();
    let (running, requests) = (Arc::clone(service), Arc::clone(&app.admission.requests));
    let counted = body.clone();
    app.tasks.spawn("request to a service", async move {
        let _counted = counted;
        let mut call = pin!(call_handler(&running, &cx, operation, members));
        tokio::select! {
            reply = &mut call => drop(sender.send(reply)),
            () = sender.closed() => {
                if running.cancels_on_disconnect(operation.name) {
                    return;
                }
                // The client has disconnected, and its slot among the requests in flight is free
                // again.
                let _place = requests.hold(1);
                drop(call.await);
            }
        }
    });
    let reply = reply.await.unwrap_or_else(|_| {
        let text = "The handler ended without an answer.";
        Err(ApiError::internal_failure(text))
    });
    let (reply, accepted) = (reply?, parts.headers.get(ACCEPT));
    let wants_json = accepted.is_some_and(|types| types.as_bytes().starts_with(JSON));
    let model = service.model.for_request(parts);
    let is_form = matches!(model.protocol, Protocol::Query { .. });
    let response = if is_form && wants_json && parts.method == Method::GET {
        query::encode_json(operation, &reply, &request_id)
    } else {
        model.success(operation, &reply, &request_id)
    };
    Ok(response.map(full))
}

/// Runs a handler. A handler that panics fails only its own request.
async fn call_handler(
    service: &Service,
    cx: &Context,
    operation: &Operation,
    members: InputMembers,
) -> Result<SerializedOutput, ApiError> {
    let call = AssertUnwindSafe(service.call(cx, operation.name, members));
    call.catch_unwind().await.unwrap_or_else(|_| {
        error!(operation = operation.name, "a handler panicked");
        Err(ApiError::internal_failure("The handler panicked."))
    })
}

/// Builds a streamed response. It holds a slot among the requests in flight until it ends.
fn streamed(
    events: EventStreamBody,
    place: BudgetShare,
    request_id: &str,
) -> Response<ResponseBody> {
    let frames = events.map(move |message| {
        let _held = &place;
        Ok::<_, Infallible>(Frame::data(message))
    });
    let body = tonic::body::Body::new(StreamBody::new(frames));
    let mut response = Response::new(Either::Right(body));
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(EVENT_STREAM));
    if let Ok(id) = HeaderValue::from_str(request_id) {
        headers.insert("x-amzn-requestid", id);
    }
    response
}
