//! The steps of a request to AWS's API, in this order:
//!
//! 1. Requests to function URLs (`url`) are recognized by their host or path. gRPC calls are
//!    recognized by their content type and go to their own services.
//! 2. The request gets an id, which all responses contain.
//! 3. The limits on requests in flight and on their memory apply. They reject a flood of requests
//!    before it costs anything.
//! 4. Some requests leave this path here. Requests to a service's own endpoints, such as those of
//!    APIs, have their own path (`fronts`). Signed links to code carry their own proof. The keys of
//!    identity tokens are public. Browser preflights are not signed (`cors`). Requests to the other
//!    services have their own path (`services`), and so do requests to external servers (`outside`)
//!    and to services that Hearth does not have (`other`).
//! 5. The signature of the head is checked, so unauthenticated clients cannot make the gateway read
//!    a body.
//! 6. The route is found. It sets the maximum size of the body.
//! 7. The body is read within its limits, and its digest is checked.
//! 8. The request is decoded and validated, and its handler runs (`invoke`, `services`).
//! 9. Metrics and the line of the audit log are written, even if the client has disconnected. The
//!    connection is closed if a part of the body was not read.
//! 10. The response is sent (`sending`). It keeps its memory and counts as in flight until it is
//!     written.
//!
//! The futures of all paths except that of `Invoke` are boxed. Their state would enlarge that of
//! each invocation, which is copied for each request.

use hearth_kit::RequestInfo;
use hearth_lambda::codes;
use hearth_lambda::errors::{api_error, too_busy};
use hearth_lambda::links::{self, CodeUrlError};
use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use hearth_aws_client::Service;
use hearth_aws_protocol::other_service::OtherService;
use hearth_aws_protocol::protocol::rest_json::encode_error;
use hearth_aws_protocol::wire::Route;
use hearth_aws_protocol::{ApiError, ErrorCode};
use hearth_core::limits::{
    CONTROL_REQUEST_MAX_BYTES, DOCUMENT_REQUEST_MAX_BYTES, SYNC_REQUEST_MAX_BYTES,
};
use hearth_routing::{Budget, BudgetShare};
use http::header::{CONNECTION, CONTENT_TYPE, EXPECT, HeaderValue, ORIGIN};
use http::request::Parts;
use http::{Request, Response, StatusCode, Uri, Version};
use http_body_util::{Either, Full};
use hyper::body::Incoming;
use tonic::service::Routes;
use tracing::field::Empty;
use tracing::{Instrument, Span, debug, debug_span, info_span};

use super::audit::{AuditLine, AuditRecord, is_unaudited};
use super::body::{self, BodyLimits};
use super::counted::TrackedRequest;
use super::exchanges::Exchange;
use super::invoke::VerifiedInvocation;
use super::invoke_stream::InvokeStreamResponse;
use super::sending::OutgoingBody;
use super::{
    cors, fronts, grpc, invoke, invoke_stream, origin, outside, reported, services, trace, url,
};
use crate::app::App;
use crate::auth::legacy;

/// A response body. It is complete, or it arrives in parts: from gRPC, or from a streamed response.
/// A body that ends in an error aborts the connection.
pub(super) type ResponseBody = Either<Full<Bytes>, tonic::body::Body>;

/// The approximate memory that a request uses in addition to its bytes, until its response is
/// written.
pub(super) const REQUEST_BYTES: usize = 4 << 10;

/// The client of a request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Client<'a> {
    pub(super) ip: IpAddr,
    /// The memory that the client's connection may use for requests of this kind.
    pub(super) memory: &'a Arc<Budget>,
}

/// Handles one request.
pub(super) async fn serve(
    app: Arc<App>,
    routes: Routes,
    request: Request<Incoming>,
    peer: IpAddr,
    mut exchange: Exchange,
) -> Result<Response<OutgoingBody>, Infallible> {
    let at_url = url::address(&app, &request);
    if at_url.is_none() && is_grpc(&request) {
        return Box::pin(grpc::serve(&app, routes, request, peer, exchange)).await;
    }
    exchange.count(&app.admission.metrics.in_flight);
    let request_id = app.seams.random.uuid();
    let (mut parts, body) = request.into_parts();
    let front = at_url
        .is_none()
        .then(|| fronts::find_service(&app, &mut parts));
    let front = front.flatten();
    let request = Request::from_parts(parts, body);
    let memory = match &at_url {
        // This memory holds the bodies from unauthenticated clients, and the responses that they do
        // not read.
        Some(address) if url::is_public(&app, address) => exchange.unauthenticated(),
        // A service frontend authenticates its clients after the body is read.
        None if front.is_some() => exchange.unauthenticated(),
        None if is_code(request.uri()) => &app.admission.code_memory,
        Some(_) | None => exchange.memory(),
    };
    let memory = Arc::clone(memory);
    let (Some(_place), Some(room)) = (app.admission.requests.take(1), memory.take(REQUEST_BYTES))
    else {
        app.admission.metrics.shed.inc();
        let rejected = encode_error(&too_busy(), &request_id).map(full);
        return Ok(sending(&memory, rejected, exchange, None));
    };
    let version = request.version();
    let is_at_api = front.as_ref().is_some_and(|(service, _)| {
        service
            .front()
            .is_some_and(|front| is_unaudited(front.name))
    });
    let is_invoke = at_url.is_none() && is_invocation(request.uri());
    let span = span(is_invoke || is_at_api, &request_id);
    let parent = request.headers().get(trace::TRACEPARENT);
    if let Some(parent) = parent.and_then(|value| value.to_str().ok()) {
        hearth_node::telemetry::set_parent(&span, parent);
    }
    let mut counted = TrackedRequest::begin(&app, AuditLine::new(request_id, Some(peer)));
    let line = &mut counted.line;
    let (request_id, seen) = (line.request_id.as_str(), &mut line.seen);
    let client = Client {
        ip: peer,
        memory: &memory,
    };
    let mut handled = async {
        match (at_url, front) {
            (Some(address), _) => {
                let asked = (address, client);
                Box::pin(url::handle(&app, asked, request, request_id, seen)).await
            }
            (None, Some(front)) => {
                let asked = (front, client);
                Box::pin(fronts::handle(&app, asked, request, request_id, seen)).await
            }
            (None, None) => handle(&app, client, request, request_id, seen).await,
        }
    }
    .instrument(span)
    .await;
    counted.line.status = handled.response.status().as_u16();
    drop(counted);
    let must_close = handled.must_close || app.admission.drain.is_draining();
    if must_close && version < Version::HTTP_2 && !handled.response.status().is_informational() {
        handled
            .response
            .headers_mut()
            .insert(CONNECTION, HeaderValue::from_static("close"));
    }
    Ok(sending(&memory, handled.response, exchange, Some(room)))
}

/// Returns the span of a request, by which its log lines and traces are identified. The span of an
/// invocation has the level DEBUG, as its phases do. Traces contain it. At a higher level a log
/// would create it for each invocation and show no line with it.
fn span(is_invocation: bool, request_id: &str) -> Span {
    if is_invocation {
        debug_span!("request", request_id, operation = Empty)
    } else {
        info_span!("request", request_id, operation = Empty)
    }
}

/// Whether a request to AWS's API is an invocation, by its path alone.
fn is_invocation(uri: &Uri) -> bool {
    uri.path().ends_with("/invocations")
}

pub(super) fn sending(
    memory: &Arc<Budget>,
    response: Response<ResponseBody>,
    exchange: Exchange,
    room: Option<BudgetShare>,
) -> Response<OutgoingBody> {
    response.map(|body| OutgoingBody::new(body, exchange, room, memory))
}

pub(super) fn full(body: Bytes) -> ResponseBody {
    Either::Left(Full::new(body))
}

fn is_grpc(request: &Request<Incoming>) -> bool {
    let content_type = request.headers().get(CONTENT_TYPE);
    content_type.is_some_and(|value| value.as_bytes().starts_with(b"application/grpc"))
}

/// Whether the request is for a signed link to code.
fn is_code(uri: &Uri) -> bool {
    uri.path().starts_with(links::PREFIX)
}

/// A response, and what the connection needs to know about it.
pub(super) struct HandledResponse {
    pub(super) response: Response<ResponseBody>,
    /// Whether bytes of this request's body may still arrive.
    pub(super) must_close: bool,
}

impl HandledResponse {
    /// Builds the response for a client that need not authenticate.
    fn unsigned(response: Response<Bytes>) -> Self {
        Self {
            response: response.map(full),
            must_close: false,
        }
    }
}

async fn handle(
    app: &Arc<App>,
    client: Client<'_>,
    request: Request<Incoming>,
    request_id: &str,
    seen: &mut AuditRecord,
) -> HandledResponse {
    let (mut parts, mut body) = request.into_parts();
    if is_code(&parts.uri) {
        seen.service = "code";
        return HandledResponse::unsigned(Box::pin(code(app, &parts, request_id)).await);
    }
    if reported::is_report(app, &parts) {
        (seen.service, seen.operation) = ("s3", Some("Report"));
        let answer = reported::handle(app, client, &parts, &mut body, request_id);
        let (response, must_close) = Box::pin(answer).await;
        return HandledResponse {
            response: response.map(full),
            must_close,
        };
    }
    if let Some(document) = app.iam.discovery.respond(&parts) {
        seen.service = "discovery";
        return HandledResponse::unsigned(document);
    }
    if let Some(preflight) = cors::preflight(&parts) {
        (seen.service, seen.operation) = ("lambda", Some("Preflight"));
        return HandledResponse::unsigned(preflight);
    }
    trace::ensure_trace_id(&mut parts.headers, &app.seams);
    legacy::add_service_scope(&mut parts);
    if let Some(found) = app.services.find(&parts) {
        let answer = services::handle(app, (found, client), &parts, &mut body, request_id, seen);
        return Box::pin(answer).await;
    }
    let own = app.auth.services();
    if let Some(service) = OtherService::from_request(&parts, own) {
        if let Some(outside) = outside::external_service(app, &parts) {
            let asked = (outside, &service, client);
            return Box::pin(outside::handle(app, asked, parts, body, request_id, seen)).await;
        }
        seen.service = "other";
        return reject_unknown_service(&service, own, &parts, &mut body, request_id).await;
    }
    if outside::is_unsigned_s3(app, &parts) {
        let asked = (("s3", Service::S3), &OtherService::s3(), client);
        return Box::pin(outside::handle(app, asked, parts, body, request_id, seen)).await;
    }
    seen.service = "lambda";
    let is_of_page = parts.headers.contains_key(ORIGIN);
    let (mut response, must_close) =
        match answer(app, client, parts, &mut body, request_id, seen).await {
            Ok(response) => (response, false),
            Err(rejection) => rejection.respond(&mut body, request_id).await,
        };
    if is_of_page {
        cors::add_cors_headers(response.headers_mut());
    }
    HandledResponse {
        response,
        must_close,
    }
}

/// Rejects a request to a service that Hearth does not have.
async fn reject_unknown_service(
    service: &OtherService,
    own: &[&str],
    parts: &Parts,
    body: &mut Incoming,
    request_id: &str,
) -> HandledResponse {
    let response = service.refusal(own, request_id);
    let is_read = !parts.headers.contains_key(EXPECT) && body::drain(body).await;
    HandledResponse {
        response: response.map(full),
        must_close: !is_read,
    }
}

/// An error, and whether the rest of the body must be read so that the client gets the error.
pub(super) struct Rejection {
    pub(super) error: ApiError,
    pub(super) drain: bool,
}

impl Rejection {
    /// Returns the response, and whether bytes of the body may still arrive.
    pub(super) async fn respond(
        self,
        body: &mut Incoming,
        request_id: &str,
    ) -> (Response<ResponseBody>, bool) {
        let Self { error, drain } = self;
        let code = error.code();
        if may_quote(code) {
            debug!(code = code.name, "a request was refused");
        } else {
            let message = error.message();
            debug!(code = code.name, message, "a request was refused");
            if let Some(source) = std::error::Error::source(&error) {
                debug!(source = %source, "the request was refused for this cause");
            }
        }
        let is_read = drain && body::drain(body).await;
        (encode_error(&error, request_id).map(full), !is_read)
    }
}

/// Whether an error's messages quote the request, as AWS does. Environment variables may be
/// secrets.
fn may_quote(code: ErrorCode) -> bool {
    [
        codes::INVALID_PARAMETER_VALUE,
        codes::INVALID_REQUEST_CONTENT,
        codes::SERIALIZATION,
        codes::VALIDATION,
    ]
    .contains(&code)
}

impl From<ApiError> for Rejection {
    fn from(error: ApiError) -> Self {
        Self { error, drain: true }
    }
}

async fn answer(
    app: &Arc<App>,
    client: Client<'_>,
    parts: Parts,
    body: &mut Incoming,
    request_id: &str,
    seen: &mut AuditRecord,
) -> Result<Response<ResponseBody>, Rejection> {
    // A client that sent `Expect` gets no 100 Continue if its request is already rejected.
    let asks_first = parts.headers.contains_key(EXPECT);
    let unread = |error| Rejection {
        error,
        drain: !asks_first,
    };
    let claimed = debug_span!("auth")
        .in_scope(|| app.auth.begin("lambda", &parts, app.unix_ms()))
        .map_err(unread)?;
    let route = debug_span!("route")
        .in_scope(|| hearth_lambda::route(&parts))
        .map_err(unread)?;
    seen.operation = Some(route.operation.name);
    Span::current().record("operation", route.operation.name);
    let limits = limits(app, &route);
    let sent = body::read(body, limits, client.memory)
        .await
        .map_err(|error| Rejection {
            error: error.into_api_error(too_large(&route)),
            drain: error.has_unread_body(asks_first),
        })?;
    let mut caller = claimed.finish(&sent)?;
    caller.source = Some(client.ip);
    seen.set_caller(&caller);
    let request_id = request_id.to_owned();
    let is_streamed = route.operation.name == "InvokeWithResponseStream";
    if !is_streamed && route.operation.name != "Invoke" {
        let request = RequestInfo {
            id: request_id,
            origin: origin::request_origin(&parts),
            trace_id: invoke::trace(&parts.headers).id.to_owned(),
        };
        let service = app.services.by_name("lambda");
        let service = service.ok_or_else(|| ApiError::internal_failure("no Lambda"))?;
        let sent_bytes = sent.len();
        let sent = body::reserve_parsed(service.model, &parts, sent, sent_bytes, client.memory)?;
        let reply = services::respond(app, service, Ok(route), caller, request, &parts, &sent);
        return Ok(Box::pin(reply).await?);
    }
    let call = VerifiedInvocation {
        caller,
        request_id,
        route,
        parts,
        body: sent,
    };
    if !is_streamed {
        return Ok(invoke::handle(app, &call).await?.map(full));
    }
    Ok(match Box::pin(invoke_stream::handle(app, &call)).await? {
        InvokeStreamResponse::Whole(response) => response.map(full),
        InvokeStreamResponse::Streamed(response) => {
            response.map(|stream| Either::Right(tonic::body::Body::new(stream)))
        }
    })
}

fn limits(app: &App, route: &Route) -> BodyLimits {
    BodyLimits {
        max_bytes: max_bytes(route.operation.name),
        idle: app.options.body_idle_timeout.0,
        total: app.options.body_timeout.0,
    }
}

/// Returns the maximum size of an operation's body. The body is an event, a document with an
/// archive, or a document without one.
fn max_bytes(operation: &str) -> usize {
    let takes_archive = matches!(
        operation,
        "CreateFunction" | "PublishLayerVersion" | "UpdateFunctionCode"
    );
    if is_invoke(operation) {
        SYNC_REQUEST_MAX_BYTES
    } else if takes_archive {
        CONTROL_REQUEST_MAX_BYTES
    } else {
        DOCUMENT_REQUEST_MAX_BYTES
    }
}

fn is_invoke(operation: &str) -> bool {
    matches!(
        operation,
        "Invoke" | "InvokeAsync" | "InvokeWithResponseStream"
    )
}

/// Returns AWS's message for a body over its limit. The message names the invoke operation by its
/// permission.
fn too_large(route: &Route) -> String {
    let most = max_bytes(route.operation.name);
    let name = if is_invoke(route.operation.name) {
        "InvokeFunction"
    } else {
        route.operation.name
    };
    format!("Request must be smaller than {most} bytes for the {name} operation")
}

/// Returns a function's code to a client with a signed link.
async fn code(app: &App, parts: &Parts, request_id: &str) -> Response<Bytes> {
    let digest = match app.lambda.code.links.check(&parts.uri, app.unix_ms()) {
        Ok(digest) => digest,
        Err(CodeUrlError::Malformed) => {
            return encode_error(
                &ApiError::access_denied("The link is not one of this cluster."),
                request_id,
            );
        }
        Err(CodeUrlError::Expired) => {
            return encode_error(
                &ApiError::access_denied("The link has expired."),
                request_id,
            );
        }
    };
    match app
        .lambda
        .code
        .blobs
        .get(&digest, &app.admission.code_memory)
        .await
    {
        // The response takes over the memory (`sending`).
        Ok((content, _memory)) => {
            let mut response = Response::new(content);
            *response.status_mut() = StatusCode::OK;
            response
                .headers_mut()
                .insert(CONTENT_TYPE, HeaderValue::from_static("application/zip"));
            response
        }
        Err(error) => encode_error(&api_error(error), request_id),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The check by path must agree with the table of the API.
    #[test]
    fn invocations_are_recognized_by_their_path() {
        for operation in hearth_lambda::MODEL.operations {
            let path = operation.uri.replace(['{', '}', '+'], "");
            let uri: Uri = path.parse().unwrap();
            assert_eq!(is_invocation(&uri), operation.name == "Invoke", "{uri}");
        }
    }

    /// AWS's response to an environment that is too large contains the whole environment.
    #[test]
    fn texts_that_quote_an_environment_are_not_logged() {
        let variables = [("TOKEN".to_owned(), "hush".to_owned())].into();
        let error = hearth_lambda::rules::check_environment_size(&variables, 1).unwrap_err();
        assert!(error.message().contains("hush") && may_quote(error.code()));
        assert!(!may_quote(codes::INVALID_SIGNATURE));
    }
}
