//! Responses and errors for handlers that work with AWS's member names.

use hearth_aws_protocol::wire::SerializedOutput;
use hearth_core::ids::timestamp_in_seconds;
use hearth_kit::Error;
use serde_json::{Map, Value};

use crate::documents::MemberMap;
use crate::model::codes;

/// Builds an operation's response from the members that its output shape has.
pub(crate) fn build_response(
    operation: &str,
    mut members: MemberMap,
) -> Result<SerializedOutput, Error> {
    let output = crate::MODEL
        .operation(operation)
        .and_then(|operation| operation.output);
    let Some(output) = output else {
        return Ok(SerializedOutput::default());
    };
    members.retain(|name, value| {
        let mut known = output.members().iter();
        !value.is_null() && known.any(|member| member.name == name)
    });
    Ok(SerializedOutput {
        json: Value::Object(members).to_string().into(),
        payload: None,
    })
}

/// Builds a response with one page of a list.
pub(crate) fn list(
    operation: &str,
    items: impl IntoIterator<Item = MemberMap>,
    next: Option<String>,
) -> Result<SerializedOutput, Error> {
    let mut members = Map::new();
    let items = items.into_iter().map(Value::Object).collect();
    members.insert("Items".to_owned(), Value::Array(items));
    members.insert("NextToken".to_owned(), next.into());
    build_response(operation, members)
}

/// Formats a time for this API: `2026-12-22T10:00:00Z`.
pub(crate) fn format_timestamp(unix_ms: u64) -> Value {
    timestamp_in_seconds(unix_ms).into()
}

pub(crate) fn bad_request(text: impl Into<String>) -> Error {
    Error::new(codes::BAD_REQUEST, text)
}

pub(crate) fn conflict(text: impl Into<String>) -> Error {
    Error::new(codes::CONFLICT, text)
}

/// Returns the error for an unknown ID. `kind` is the resource kind.
pub(crate) fn not_found(kind: &str, id: &str) -> Error {
    let text = format!("Invalid {kind} identifier specified {id}");
    Error::new(codes::NOT_FOUND, text)
}

/// Returns the error for an exceeded AWS quota.
pub(crate) fn too_many(text: impl Into<String>) -> Error {
    Error::new(codes::TOO_MANY_REQUESTS, text)
}
