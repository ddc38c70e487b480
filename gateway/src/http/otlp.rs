//! X-Ray's OTLP endpoint, `POST /v1/traces`. It is signed like an operation, but is not in AWS's model.

use std::sync::Arc;

use hearth_aws_protocol::ApiError;
use hearth_kit::{BodyLimit, RequestInfo, Service};
use hearth_traces::otlp::{self, Encoding};
use hearth_xray::model::codes;
use http::header::{CONTENT_TYPE, HeaderValue};
use http::request::Parts;
use http::{Method, Response};

use super::audit::AuditRecord;
use super::handler::{Client, HandledResponse, full};
use super::{body, signed};
use crate::app::App;
use crate::platform;

/// Whether a request to a service is an OTLP export.
pub(super) fn is_export(service: &Service, parts: &Parts) -> bool {
    service.model.name == "xray" && parts.method == Method::POST && parts.uri.path() == otlp::PATH
}

pub(super) async fn handle(
    app: &Arc<App>,
    service: &Service,
    client: Client<'_>,
    parts: Parts,
    mut body: impl body::RequestBody,
    request_id: &str,
    audit: &mut AuditRecord,
) -> HandledResponse {
    (audit.service, audit.operation) = (service.model.name, Some(hearth_xray::OTLP_OPERATION));
    let limit = BodyLimit::new(otlp::REQUEST_MAX_BYTES);
    let read = signed::read(app, service.model.name, client, &parts, &mut body, || {
        Ok(limit)
    })
    .await;
    let must_close = read.as_ref().is_err_and(|rejection| rejection.must_close);
    let result = read.map_err(|rejection| rejection.error).and_then(
        |signed::AdmittedRequest { signer, body, .. }| {
            audit.set_caller(&signer.caller);
            let content_type = parts.headers.get(CONTENT_TYPE).map(HeaderValue::as_bytes);
            let encoding = content_type
                .and_then(Encoding::from_content_type)
                .ok_or_else(|| {
                    let text = "Content-Type must be application/x-protobuf or application/json.";
                    ApiError::new(codes::INVALID_REQUEST, text)
                })?;
            let body = body::decompress(&parts.headers, body, limit.max_bytes, client.memory);
            let body = body.map_err(|error| error.into_api_error(limit.message()))?;
            let cx = platform::context(app, &signer.caller, RequestInfo::default());
            let mut response = Response::new(hearth_xray::put_otlp(&cx, &body, encoding)?.into());
            response.headers_mut().insert(
                CONTENT_TYPE,
                HeaderValue::from_static(encoding.content_type()),
            );
            Ok(response)
        },
    );
    let response =
        result.unwrap_or_else(|error| service.model.rejection(&parts, &error, request_id));
    HandledResponse {
        response: response.map(full),
        must_close,
    }
}
