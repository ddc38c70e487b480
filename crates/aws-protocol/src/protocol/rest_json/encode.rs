//! Encodes outputs and errors as responses. The HTTP server adds the Date header.

use std::collections::BTreeMap;

use bytes::Bytes;
use http::header::{CONTENT_TYPE, HeaderName, HeaderValue, RETRY_AFTER};
use http::{Response, StatusCode};
use serde_json::Value;

use super::names::{self, RenameDirection};
use crate::error::ApiError;
use crate::model::Operation;
use crate::protocol::set_request_id;
use crate::shape::{Location, Member, Shape};
use crate::wire::SerializedOutput;

const JSON: HeaderValue = HeaderValue::from_static("application/json");
const ERROR_TYPE: HeaderName = HeaderName::from_static("x-amzn-errortype");

/// Encodes a success response. If the operation has no output, the body is empty.
pub fn encode(
    operation: &Operation,
    output: &SerializedOutput,
    request_id: &str,
) -> Response<Bytes> {
    // Harmless: the status is from AWS's model, so it is valid.
    let status = StatusCode::from_u16(operation.success).unwrap_or(StatusCode::OK);
    let Some(shape) = operation.output else {
        return respond(status, request_id, Bytes::new());
    };
    let is_in_body = |member: &Member| member.location == Location::Body;
    if output.json.is_empty() || (!shape.is_renamed && shape.members().iter().all(is_in_body)) {
        return respond(status, request_id, output.json.clone());
    }
    encode_bound(shape, output, status, request_id)
        .unwrap_or_else(|error| encode_error(&error, request_id))
}

fn encode_bound(
    shape: &Shape,
    output: &SerializedOutput,
    mut status: StatusCode,
    request_id: &str,
) -> Result<Response<Bytes>, ApiError> {
    let (mut members, payload) = (output.members()?, output.payload.clone());
    let mut headers = Vec::new();
    let mut structured = None;
    let mut has_body_members = false;
    for member in shape.members() {
        match member.location {
            Location::Body => has_body_members = true,
            Location::Payload => {
                structured = members.remove(member.name);
                if let Some(value) = &mut structured {
                    names::rename(member.shape, value, RenameDirection::Body);
                }
            }
            Location::StatusCode => {
                if let Some(code) = members.remove(member.name).as_ref().and_then(Value::as_u64) {
                    status = code.to_string().parse::<StatusCode>().map_err(|error| {
                        ApiError::internal_failure("the output has an invalid status code")
                            .with_source(error)
                    })?;
                }
            }
            Location::Header(wire) => {
                if let Some(value) = members.remove(member.name) {
                    headers.push((HeaderName::from_static(wire), header_value(&value)?));
                }
            }
            Location::Query(_) | Location::Uri(_) => {}
        }
    }
    names::rename_all(shape.members(), &mut members, RenameDirection::Body);
    let body = match (payload, structured) {
        (Some(payload), _) => payload,
        (None, Some(value)) => value.to_string().into(),
        (None, None) if has_body_members && status != StatusCode::NO_CONTENT => {
            Value::Object(members).to_string().into()
        }
        (None, None) => Bytes::new(),
    };
    let mut response = respond(status, request_id, body);
    for (name, value) in headers {
        // A content type set by a member overrides the default.
        response.headers_mut().insert(name, value);
    }
    Ok(response)
}

fn header_value(value: &Value) -> Result<HeaderValue, ApiError> {
    let text = match value {
        Value::String(text) => text.clone(),
        other => other.to_string(),
    };
    HeaderValue::from_bytes(text.as_bytes()).map_err(|error| {
        ApiError::internal_failure("an output member does not fit into a header").with_source(error)
    })
}

/// Returns a response with the common headers. The content type is JSON unless the body is empty.
fn respond(status: StatusCode, request_id: &str, body: Bytes) -> Response<Bytes> {
    let is_empty = body.is_empty();
    let mut response = Response::new(body);
    *response.status_mut() = status;
    let headers = response.headers_mut();
    if !is_empty {
        headers.insert(CONTENT_TYPE, JSON);
    }
    set_request_id(headers, request_id);
    response
}

/// Encodes an error response. Member names are spelled as the service spells them.
pub fn encode_error(error: &ApiError, request_id: &str) -> Response<Bytes> {
    let code = error.code();
    let mut body = BTreeMap::new();
    if let Some(reason) = error.reason().filter(|_| code.body.has_reason) {
        body.insert("Reason", reason);
    }
    if let Some(error_type) = error.error_type() {
        body.insert("Type", error_type);
    }
    let message = if code.body.has_capital {
        "Message"
    } else {
        "message"
    };
    body.insert(message, error.message());
    let body = serde_json::to_vec(&body).expect("strings are valid JSON");
    let mut response = respond(error.status(), request_id, body.into());
    let headers = response.headers_mut();
    headers.insert(ERROR_TYPE, HeaderValue::from_static(code.name));
    if let Some(seconds) = error.retry_after_seconds() {
        headers.insert(RETRY_AFTER, seconds.into());
    }
    error.attach_cause(response)
}
