//! Encodes outputs and errors as responses.

use bytes::Bytes;
use http::header::{CONTENT_TYPE, HeaderName, HeaderValue};
use http::{Response, StatusCode};
use serde::Serialize;
use serde_json::Value;

use super::decode::JSON;
use crate::error::ApiError;
use crate::model::{Model, Operation, Protocol};
use crate::protocol::{query, set_request_id};
use crate::shape::{Shape, ShapeKind};
use crate::wire::SerializedOutput;

pub(crate) const QUERY_ERROR: HeaderName = HeaderName::from_static("x-amzn-query-error");

/// Encodes a success response.
pub(crate) fn encode(
    model: &Model,
    operation: &Operation,
    output: &SerializedOutput,
    request_id: &str,
) -> Response<Bytes> {
    let body = match operation.output {
        // An error prefix marks a service that also speaks CBOR, such as CloudWatch. Its timestamps
        // need a fractional part as at AWS, because CloudWatch clients compare them as strings.
        Some(shape) if !model.error_prefix.is_empty() => {
            let mut members = match output.members() {
                Ok(members) => Value::Object(members),
                Err(error) => return encode_error(model, &error, request_id),
            };
            with_fractions(shape, &mut members);
            members.to_string().into()
        }
        _ => output.json.clone(),
    };
    respond(model, StatusCode::OK, body, request_id)
}

/// Adds a fractional part to every timestamp.
fn with_fractions(shape: &'static Shape, value: &mut Value) {
    match (&shape.kind, value) {
        (ShapeKind::Timestamp, value) => *value = value.as_f64().into(),
        (ShapeKind::List { member, .. }, Value::Array(all)) => {
            all.iter_mut()
                .for_each(|value| with_fractions(member, value));
        }
        (ShapeKind::Structure { members }, Value::Object(provided)) => {
            for member in *members {
                if let Some(value) = provided.get_mut(member.name) {
                    with_fractions(member.shape, value);
                }
            }
        }
        _ => {}
    }
}

/// Returns the value of the header that carries the error's code in the query protocol, for clients
/// that expect that code.
pub(crate) fn query_error(error: &ApiError) -> Option<HeaderValue> {
    let (code, status) = error.code().in_query();
    HeaderValue::from_str(&format!("{code};{}", query::fault(status))).ok()
}

/// An error response body. Services differ in whether they capitalize the message member.
#[derive(Serialize)]
struct JsonErrorBody<'a> {
    #[serde(rename = "__type")]
    code: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    message: Option<&'a str>,
    #[serde(rename = "Message", skip_serializing_if = "Option::is_none")]
    capital: Option<&'a str>,
}

/// Encodes an error response.
pub(crate) fn encode_error(model: &Model, error: &ApiError, request_id: &str) -> Response<Bytes> {
    let (_, status) = error.code().in_json();
    let code = &model.error_type(error);
    let has_capital = error.code().body.has_capital;
    // AWS omits an empty message.
    let message = Some(error.message()).filter(|text| !text.is_empty());
    let failure = JsonErrorBody {
        code,
        message: message.filter(|_| !has_capital),
        capital: message.filter(|_| has_capital),
    };
    let body = serde_json::to_vec(&failure).expect("strings are valid JSON");
    let mut response = respond(model, status, body.into(), request_id);
    if model.older.is_some() {
        // Add the query protocol's error code in a header, for clients that still expect the older
        // protocol's codes.
        if let Some(value) = query_error(error) {
            response.headers_mut().insert(QUERY_ERROR, value);
        }
    }
    response
}

fn respond(model: &Model, status: StatusCode, body: Bytes, request_id: &str) -> Response<Bytes> {
    let version = match model.protocol {
        Protocol::Json { version, .. } => version,
        Protocol::Cbor { .. }
        | Protocol::Query { .. }
        | Protocol::Ec2 { .. }
        | Protocol::RestJson => "1.1",
    };
    let mut response = Response::new(body);
    *response.status_mut() = status;
    let headers = response.headers_mut();
    // Harmless: the content type consists of constants that are valid in a header.
    if let Ok(content_type) = HeaderValue::from_str(&format!("{JSON}{version}")) {
        headers.insert(CONTENT_TYPE, content_type);
    }
    set_request_id(headers, request_id);
    response
}
