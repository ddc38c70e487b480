//! Validation rules that Lambda applies beyond or instead of its API model. A violation causes an
//! `InvalidParameterValueException` with AWS's message. Rules that depend on a limit of the
//! installation or on a function's state are in the handlers.

use hearth_aws_protocol::protocol::rest_json::jackson;
use hearth_aws_protocol::shape::ShapeKind;
use hearth_aws_protocol::validate::Violation;
use hearth_aws_protocol::{ApiError, in_hash_set_order};
use hearth_core::Arn;
use serde_json::{Map, Value};

use super::{MODEL, codes};
use crate::errors::invalid;

/// The maximum length of a function's name alone, without account, region and qualifier.
pub const MAX_FUNCTION_NAME_CHARS: usize = 64;

/// Runtimes that the API model allows, but that AWS's error message for an invalid runtime does not
/// list.
const UNLISTED_RUNTIMES: [&str; 7] = [
    "custom",
    "java8.al2023",
    "java11.al2023",
    "java17.al2023",
    "nodejs26.x",
    "python3.15",
    "ruby4.0",
];

/// Runs Lambda's own checks that come before validation against the API model.
pub(super) fn before_model(operation: &str, members: &Map<String, Value>) -> Result<(), ApiError> {
    match operation {
        "GetLayerVersion" | "DeleteLayerVersion" => layer_version(members),
        "CreateEventSourceMapping" => starting_position(members),
        _ => Ok(()),
    }
}

/// Runs Lambda's own checks that come after validation against the API model.
pub(super) fn after_model(operation: &str, members: &Map<String, Value>) -> Result<(), ApiError> {
    match operation {
        "CreateFunction" => {
            runtime(members)?;
            function_name(members)
        }
        "UpdateFunctionConfiguration" => runtime(members),
        _ => Ok(()),
    }
}

/// Whether a violation of the API model is ignored, because one of Lambda's own rules validates
/// that member instead.
pub(super) fn is_lenient(violation: &Violation) -> bool {
    violation.path == "runtime"
}

fn text<'a>(members: &'a Map<String, Value>, name: &str) -> Option<&'a str> {
    members.get(name).and_then(Value::as_str)
}

/// Checks `Runtime`. The API model defines it as an enum, but Lambda also accepts an ARN.
fn runtime(members: &Map<String, Value>) -> Result<(), ApiError> {
    let Some(runtime) = text(members, "Runtime") else {
        return Ok(());
    };
    let Some(ShapeKind::String { values, .. }) = MODEL.shape("Runtime").map(|shape| &shape.kind)
    else {
        return Ok(());
    };
    if values.contains(&runtime) || runtime.starts_with("arn:") {
        return Ok(());
    }
    let is_listed = |name: &&str| {
        !hearth_core::runtime::RETIRED.contains(name) && !UNLISTED_RUNTIMES.contains(name)
    };
    let listed = values.iter().copied().filter(is_listed).collect();
    Err(invalid(format!(
        "Value {runtime} at 'runtime' failed to satisfy constraint: Member must satisfy enum value \
         set: [{}] or be a valid ARN",
        in_hash_set_order(listed).join(", ")
    )))
}

/// Checks the length of the bare function name. The API model allows 140 characters because the
/// member may be a whole ARN, but the name itself has a lower limit.
fn function_name(members: &Map<String, Value>) -> Result<(), ApiError> {
    let Some(provided) = text(members, "FunctionName") else {
        return Ok(());
    };
    let name = provided
        .rsplit_once("function:")
        .map_or(provided, |(_, rest)| rest);
    let name = name.split_once(':').map_or(name, |(name, _)| name);
    if name.chars().count() <= MAX_FUNCTION_NAME_CHARS {
        return Ok(());
    }
    Err(invalid(format!(
        "1 validation error detected: Value '{name}' at 'functionName' failed to satisfy \
         constraint: Member must have length less than or equal to {MAX_FUNCTION_NAME_CHARS}"
    )))
}

/// Returns the error for a new function's name with a qualifier. The model's pattern accepts such a
/// name, but AWS does not.
pub fn qualified_name(name: &str) -> ApiError {
    let pattern = match MODEL.shape("FunctionName").map(|shape| &shape.kind) {
        Some(ShapeKind::String {
            pattern: Some(pattern),
            ..
        }) => pattern.java,
        _ => "",
    };
    ApiError::validation(format!(
        "1 validation error detected: Value '{name}' at 'functionName' failed to satisfy \
         constraint: Member must satisfy regular expression pattern: {pattern}"
    ))
}

fn layer_version(members: &Map<String, Value>) -> Result<(), ApiError> {
    match members.get("VersionNumber").and_then(Value::as_i64) {
        Some(version) if version < 1 => Err(invalid("Layer Version Cannot be less than 1")),
        Some(_) | None => Ok(()),
    }
}

/// Checks that a stream has a position to start from. Queues and topics do not need one.
fn starting_position(members: &Map<String, Value>) -> Result<(), ApiError> {
    let source = text(members, "EventSourceArn").unwrap_or_default();
    let service = Arn::parts(source).service;
    let is_stream = ["kinesis", "dynamodb", "kafka"].contains(&service);
    if is_stream && members.get("StartingPosition").is_none_or(Value::is_null) {
        return Err(invalid(
            "1 validation error detected: Value null at 'startingPosition' failed to satisfy \
             constraint: Member must not be null.",
        ));
    }
    Ok(())
}

/// Checks the size of the environment, counted as AWS does: the compact JSON of its variables.
pub fn check_environment_size(
    variables: &std::collections::BTreeMap<String, String>,
    limit_bytes: usize,
) -> Result<(), ApiError> {
    let json = serde_json::to_string(variables)
        .map_err(|error| ApiError::internal_failure("environment").with_source(error))?;
    if json.len() <= limit_bytes {
        return Ok(());
    }
    Err(invalid(format!(
        "Lambda was unable to configure your environment variables because the environment \
         variables you have provided exceeded the {}KB limit. String measured: {json}",
        limit_bytes / 1024
    )))
}

/// Checks that an invocation's payload is JSON. An empty payload counts as none and is accepted.
pub fn check_payload_is_json(payload: &[u8]) -> Result<(), ApiError> {
    if payload.is_empty() {
        return Ok(());
    }
    // Validate UTF-8 separately, because the JSON parser does not check the strings that it skips.
    let is_json = std::str::from_utf8(payload)
        .is_ok_and(|text| serde_json::from_str::<serde::de::IgnoredAny>(text).is_ok());
    if is_json {
        return Ok(());
    }
    Err(ApiError::new(
        codes::INVALID_REQUEST_CONTENT,
        format!(
            "Could not parse request body into json: Could not parse payload into json: {}",
            jackson::describe(payload, jackson::QuotePolicy::Document)
        ),
    ))
}
