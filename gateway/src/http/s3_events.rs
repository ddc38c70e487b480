//! The endpoint at which an S3 server reports the writes that did not pass through Hearth. The
//! server's webhook sends a token, which operators set on both sides (docs/services/s3events.md).

use std::sync::Arc;

use bytes::Bytes;
use hearth_aws_protocol::{ApiError, codes};
use hearth_kit::{Caller, RequestInfo};
use http::header::AUTHORIZATION;
use http::request::Parts;
use http::{Method, Response, StatusCode};
use hyper::body::Incoming;
use subtle::ConstantTimeEq as _;

use super::body::{self, BodyLimits};
use super::handler::{Client, HandledResponse, full};
use super::origin;
use crate::app::App;
use crate::platform;

/// The path of the endpoint.
const PATH: &str = "/_hearth/s3-events";
/// The largest report. A server reports one event at a time.
const REPORT_MAX_BYTES: usize = 1 << 20;

/// Whether a request is for the S3 events endpoint. The endpoint exists only if `s3_events_token`
/// is configured.
pub(super) fn is_report(app: &App, parts: &Parts) -> bool {
    parts.uri.path() == PATH && !app.options.s3_events_token.0.is_empty()
}

/// Handles one report.
pub(super) async fn handle(
    app: &Arc<App>,
    client: Client<'_>,
    parts: &Parts,
    body: &mut Incoming,
    request_id: &str,
) -> HandledResponse {
    let (done, must_close) = match respond(app, client, parts, body, request_id).await {
        Ok(()) => (Ok(()), false),
        Err(error) => (Err(error), !body::drain(body, client.slot).await),
    };
    let (status, text) = match done {
        Ok(()) => (StatusCode::OK, String::new()),
        Err(error) => (error.status(), error.message().to_owned()),
    };
    let mut response = Response::new(full(Bytes::from(text)));
    *response.status_mut() = status;
    HandledResponse {
        response,
        must_close,
    }
}

async fn respond(
    app: &Arc<App>,
    client: Client<'_>,
    parts: &Parts,
    body: &mut Incoming,
    request_id: &str,
) -> Result<(), ApiError> {
    let token = app.options.s3_events_token.0.as_bytes();
    let sent = parts.headers.get(AUTHORIZATION);
    let sent = sent.map_or(&b""[..], |sent| sent.as_bytes());
    let sent = sent.strip_prefix(b"Bearer ").unwrap_or(sent);
    if !bool::from(sent.ct_eq(token)) {
        return Err(ApiError::access_denied(
            "The token does not match the gateway's option s3_events_token.",
        ));
    }
    // S3 servers send requests with other methods only to check that the endpoint responds.
    if parts.method != Method::POST {
        return Ok(());
    }
    let limits = BodyLimits {
        max_bytes: REPORT_MAX_BYTES,
        idle: app.options.body_idle_timeout.0,
        total: app.options.body_timeout.0,
    };
    let sent = body::read(body, limits, client.memory).await;
    let sent = sent.map_err(|error| error.into_api_error("The report is too large.".to_owned()))?;
    if sent.is_empty() {
        return Ok(());
    }
    let request = RequestInfo {
        id: request_id.to_owned(),
        origin: origin::request_origin(parts),
        ..RequestInfo::default()
    };
    let cx = platform::context(app, &Caller::anonymous(app.auth.root().clone()), request);
    let own_key = &app.options.endpoints.s3.access_key_id;
    let reported = hearth_s3events::report(&cx, &sent, own_key).await;
    reported.map_err(|error| match error.code() {
        // Return 503 for all errors except validation errors, so that the S3 server resends events
        // that could not be stored.
        codes::VALIDATION => error,
        _ => ApiError::service_unavailable(error.message().to_owned()),
    })
}
