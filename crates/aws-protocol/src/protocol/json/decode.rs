//! Parses requests into an operation and its members.

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::request::Parts;
use http::{HeaderMap, Method};
use serde_json::{Map, Value};

use crate::codes;
use crate::error::ApiError;
use crate::model::{Model, Operation, Protocol};
use crate::protocol::rest_json;
use crate::shape::Shape;

const TARGET: &str = "x-amz-target";
/// The content type of requests and responses, without the protocol's version.
pub(super) const JSON: &str = "application/x-amz-json-";

/// Returns the version of the JSON protocol that the service uses, and the prefix of its
/// `X-Amz-Target` values.
fn version_and_prefix(model: &Model) -> Option<(&'static str, &'static str)> {
    match model.protocol {
        Protocol::Json {
            version,
            target_prefix,
        } => Some((version, target_prefix)),
        Protocol::Cbor { .. } => version_and_prefix(model.older.as_deref()?),
        Protocol::Query { .. } | Protocol::Ec2 { .. } | Protocol::RestJson => None,
    }
}

/// Returns the operation name from the `X-Amz-Target` header, if the header has this service's
/// prefix. Several SDKs omit the prefix's namespace, such as `com.amazonaws.cloudtrail.v20131101`.
fn operation_name<'a>(model: &Model, headers: &'a HeaderMap) -> Option<&'a str> {
    let (_, prefix) = version_and_prefix(model)?;
    let target = headers.get(TARGET)?.to_str().ok()?;
    let short = prefix.rsplit_once('.').map_or(prefix, |(_, short)| short);
    let name = |prefix: &str| target.strip_prefix(prefix)?.strip_prefix('.');
    name(prefix).or_else(|| name(short))
}

/// Whether the request's `X-Amz-Target` header names an operation of this service.
pub fn targets_service(model: &Model, parts: &Parts) -> bool {
    operation_name(model, &parts.headers).is_some()
}

/// Returns the operation that a request's head names.
pub(crate) fn operation(model: &Model, parts: &Parts) -> Result<&'static Operation, ApiError> {
    let name = operation_name(model, &parts.headers)
        .filter(|_| parts.method == Method::POST)
        // The path must be `/`, unless the service also has an older protocol, because some of its
        // clients still send requests to a resource's URL.
        .filter(|_| parts.uri.path() == "/" || model.older.is_some())
        // Require the JSON content type, because AWS also uses that header to detect the protocol.
        .filter(|_| is_json(model, &parts.headers));
    let found = name.and_then(|name| model.operation(name));
    found.ok_or_else(|| {
        let text = "The requested operation is not recognized by the service.";
        ApiError::new(codes::UNKNOWN_OPERATION, text)
    })
}

/// Whether the content type is the protocol's, with or without parameters.
fn is_json(model: &Model, headers: &HeaderMap) -> bool {
    let value = headers
        .get(CONTENT_TYPE)
        .and_then(|value| value.to_str().ok());
    let essence = value.and_then(|value| value.split(';').next());
    let version = version_and_prefix(model).map_or("", |(version, _)| version);
    essence.is_some_and(|essence| {
        let essence = essence.trim().to_ascii_lowercase();
        essence.strip_prefix(JSON) == Some(version)
    })
}

/// Parses the members of an input without validating their constraints. Callers use them to find
/// the resource that a request is about.
pub(crate) fn members(operation: &Operation, body: &Bytes) -> Result<Map<String, Value>, ApiError> {
    let shape = operation.input;
    shape.map_or_else(|| Ok(Map::new()), |shape| parse(shape, body))
}

/// Parses the JSON body into its members, and checks that each has the type that its shape
/// declares.
fn parse(shape: &'static Shape, body: &Bytes) -> Result<Map<String, Value>, ApiError> {
    if body.iter().all(u8::is_ascii_whitespace) {
        return Err(ApiError::serialization("The request has no body."));
    }
    let value = rest_json::document(body, codes::SERIALIZATION)?;
    rest_json::check(shape, &value)?;
    match value {
        Value::Object(members) => Ok(members),
        // The type check above lets `null` through, but the body must be an object.
        _ => Err(ApiError::serialization("Unexpected field type")),
    }
}
