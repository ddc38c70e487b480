//! Requests to endpoints that a service serves itself, such as those of APIs. The service checks
//! the caller. The gateway reads the body within its limits and counts the request.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt as _;
use hearth_aws_protocol::sigv4;
use hearth_core::ids::AccountId;
use hearth_kit::{Caller, Context, RequestInfo, Service, StreamedInvocation};
use http::header::{AUTHORIZATION, CONNECTION, EXPECT, HeaderValue};
use http::request::Parts;
use http::{HeaderMap, Request, Response, StatusCode, Version};
use hyper::body::Incoming;

use super::audit::AuditRecord;
use super::body::{self, BodyLimits};
use super::handler::{Client, HandledResponse, ResponseBody, full};
use super::{failures, hosts, services, sockets, url, web};
use crate::app::App;
use crate::platform;

/// Finds the service and account that a request to one of the cluster's own names is for. A request
/// that is signed for another service is never treated as an API request.
pub(super) fn find_service<'a>(
    app: &'a App,
    parts: &Parts,
) -> Option<(&'a Arc<Service>, AccountId)> {
    if is_invocation(parts) {
        return None;
    }
    let found = hosts::frontend_by_path(app, parts)?;
    let signed = sigv4::claimed_service(parts);
    signed
        .is_none_or(|service| service == "execute-api")
        .then_some(found)
}

/// Whether a request is signed for Lambda, as most requests are. This cheap check avoids asking
/// every frontend.
fn is_invocation(parts: &Parts) -> bool {
    let signed = parts.headers.get(AUTHORIZATION);
    let signed = signed.and_then(|value| value.to_str().ok());
    // The paths of Lambda's API start with a date.
    parts.uri.path().starts_with("/20")
        && signed.is_some_and(|value| value.contains("/lambda/aws4_request"))
}

/// Whether the response needs `Connection: keep-alive`, as on AWS. That is so for an HTTP/1.1
/// connection that stays open. HTTP/2 has no such header.
pub(super) fn stays_open(parts: &Parts) -> bool {
    let request = parts.headers.get(CONNECTION);
    parts.version == Version::HTTP_11 && request.is_none_or(|value| value == "keep-alive")
}

/// Marks a response as keep-alive.
pub(super) fn set_keep_alive(headers: &mut HeaderMap) {
    let stay = HeaderValue::from_static("keep-alive");
    headers.entry(CONNECTION).or_insert(stay);
}

/// Streams the response body from a function, if the service asks for that.
async fn streamed(app: &Arc<App>, cx: &Context, response: Response<Bytes>) -> HandledResponse {
    let (mut parts, body) = response.into_parts();
    let Some(streamed) = parts.extensions.remove::<StreamedInvocation>() else {
        return handled_response(Response::from_parts(parts, full(body)));
    };
    let mut cx = cx.clone();
    // A frontend that traces the request has changed its trace header.
    if let Some(request) = parts.extensions.remove::<RequestInfo>() {
        cx.request = request;
    }
    let call = app.streamed_call(&cx, streamed).await;
    let written = match call {
        Ok(call) => url::streamed(app, call).await.unwrap_or_else(|error| {
            failures::note(|| error.log_text());
            None
        }),
        // Harmless: the platform has noted the cause.
        Err(_) => None,
    };
    let Some(mut response) = written else {
        return reject(StatusCode::BAD_GATEWAY, "Internal server error", false);
    };
    for (name, value) in &parts.headers {
        response.headers_mut().entry(name).or_insert(value.clone());
    }
    handled_response(response)
}

fn handled_response(response: Response<ResponseBody>) -> HandledResponse {
    HandledResponse {
        response,
        must_close: false,
    }
}

/// Handles one request.
pub(super) async fn handle(
    app: &Arc<App>,
    service: &Service,
    owner: AccountId,
    client: Client<'_>,
    request: Request<Incoming>,
    request_id: &str,
    audit: &mut AuditRecord,
) -> HandledResponse {
    let (mut parts, mut body) = request.into_parts();
    let stays = stays_open(&parts);
    let Some(frontend) = service.frontend() else {
        return reject(StatusCode::NOT_FOUND, "Not Found", false);
    };
    (audit.service, audit.operation) = (service.model.name, Some(frontend.name));
    if let Err(error) = client.admit(app, &owner) {
        failures::note(|| error.log_text());
        return reject(error.status(), "Service Unavailable", true);
    }
    let expects_continue = parts.headers.contains_key(EXPECT);
    let limits = BodyLimits {
        max_bytes: frontend.body_max_bytes,
        idle: app.options.body_idle_timeout.0,
        total: app.options.body_timeout.0,
    };
    let sent = match body::read(&mut body, limits, client.memory).await {
        Ok(sent) => sent,
        Err(error) => {
            let is_read = error.has_unread_body(expects_continue)
                && body::drain(&mut body, client.slot).await;
            let status = error.into_api_error(String::new()).status();
            return reject(status, "Request Too Long", !is_read);
        }
    };
    if hosts::is_query_call(app, &parts, &sent) || !app.services.mirror.is_account_active(&owner) {
        return reject(StatusCode::FORBIDDEN, "Forbidden", false);
    }
    let request_info = services::request_info(request_id, &parts);
    let mut owner = Caller::anonymous(owner);
    owner.source = Some(client.source);
    let cx = platform::context(app, &owner, request_info);
    let opening = sockets::WebSocketHandshake::from_request(&mut parts);
    let serving = AssertUnwindSafe((frontend.serve)(&cx, Request::from_parts(parts, sent)));
    match serving.catch_unwind().await {
        Ok(mut response) => {
            let mut handled = if let Some(request) = response.extensions_mut().remove() {
                handled_response(web::forward(app, &cx, client, request).await)
            } else {
                let opened =
                    sockets::upgrade_if_accepted(app, &cx, client.connection, opening, response);
                streamed(app, &cx, opened).await
            };
            if stays {
                set_keep_alive(handled.response.headers_mut());
            }
            handled
        }
        // Harmless: the panic hook has printed the message, and the client gets an error.
        Err(_) => {
            failures::note(|| "the frontend panicked".to_owned());
            reject(
                StatusCode::INTERNAL_SERVER_ERROR,
                "Internal server error",
                false,
            )
        }
    }
}

/// Returns an error in the format of API Gateway.
pub(super) fn reject(status: StatusCode, message: &str, must_close: bool) -> HandledResponse {
    let body = serde_json::json!({ "message": message }).to_string();
    let mut response = Response::new(full(Bytes::from(body)));
    *response.status_mut() = status;
    let json = HeaderValue::from_static("application/json");
    response
        .headers_mut()
        .insert(http::header::CONTENT_TYPE, json);
    HandledResponse {
        response,
        must_close,
    }
}
