//! Checks that JSON values match their shapes' types, using the messages of AWS's
//! `SerializationException`. The module `validate` checks the bounds.

use serde_json::Value;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::error::ApiError;
use crate::shape::{Shape, ShapeKind};
use crate::types::Timestamp;

/// Recursively checks that a JSON value has the type that its shape declares. `null` is accepted as
/// an absent member.
pub(crate) fn check(shape: &'static Shape, value: &Value) -> Result<(), ApiError> {
    if value.is_null() {
        return Ok(());
    }
    match (&shape.kind, value) {
        (ShapeKind::Structure { members }, Value::Object(provided)) => members
            .iter()
            .filter_map(|member| Some((member, provided.get(member.name)?)))
            .try_for_each(|(member, value)| check(member.shape, value)),
        (ShapeKind::List { member, .. }, Value::Array(elements)) => {
            elements.iter().try_for_each(|e| check(member, e))
        }
        (ShapeKind::Map { value: of, .. }, Value::Object(entries)) => {
            entries.values().try_for_each(|entry| check(of, entry))
        }
        (ShapeKind::Structure { .. } | ShapeKind::List { .. } | ShapeKind::Map { .. }, _) => {
            Err(ApiError::serialization("Unexpected field type"))
        }
        (_, Value::Object(_) | Value::Array(_)) => Err(unexpected_collection()),
        _ => check_scalar(shape, value),
    }
}

pub(super) fn unexpected_collection() -> ApiError {
    ApiError::serialization("Start of structure or map found where not expected.")
}

fn check_scalar(shape: &'static Shape, value: &Value) -> Result<(), ApiError> {
    let fits = match (&shape.kind, value) {
        (ShapeKind::String { .. }, Value::String(_)) | (ShapeKind::Boolean, Value::Bool(_)) => true,
        (ShapeKind::Integer { .. }, Value::Number(number)) => {
            number.as_i64().is_some_and(|v| i32::try_from(v).is_ok())
        }
        (ShapeKind::Long { .. }, Value::Number(number)) => number.as_i64().is_some(),
        (ShapeKind::Double { .. }, Value::Number(_)) => true,
        (ShapeKind::Timestamp, Value::Number(number)) => {
            number.as_f64().and_then(Timestamp::from_seconds).is_some()
        }
        // Do not validate the base64 here, because a blob may be 50 MB. Invalid base64 is detected
        // later, when the typed input is built.
        (ShapeKind::Blob { .. }, Value::String(_)) => true,
        _ => false,
    };
    if fits {
        return Ok(());
    }
    Err(ApiError::serialization(format!(
        "{} can not be converted to {}",
        token(value),
        java_type(shape)
    )))
}

/// Returns the name that AWS's error messages use for the JSON token type of this value.
fn token(value: &Value) -> &'static str {
    match value {
        Value::Null => "NULL_VALUE",
        Value::Bool(true) => "TRUE_VALUE",
        Value::Bool(false) => "FALSE_VALUE",
        Value::Number(_) => "NUMBER_VALUE",
        Value::String(_) => "STRING_VALUE",
        Value::Array(_) => "START_ARRAY",
        Value::Object(_) => "START_OBJECT",
    }
}

fn java_type(shape: &Shape) -> &'static str {
    match shape.kind {
        ShapeKind::Structure { .. } => "a Structure",
        ShapeKind::List { .. } => "a List",
        ShapeKind::Map { .. } => "a Map",
        ShapeKind::String { .. } => "a String",
        ShapeKind::Integer { .. } => "an Integer",
        ShapeKind::Long { .. } => "a Long",
        ShapeKind::Double { .. } => "a Double",
        ShapeKind::Boolean => "a Boolean",
        ShapeKind::Blob { .. } => "a Blob",
        ShapeKind::Timestamp => "a Timestamp",
    }
}

/// Parses the text of a path label, query parameter or header into a JSON value of the shape's
/// type.
pub(crate) fn from_text(shape: &'static Shape, text: &str) -> Result<Value, ApiError> {
    let value = match shape.kind {
        ShapeKind::Integer { .. } => text.parse::<i32>().ok().map(Value::from),
        ShapeKind::Long { .. } => text.parse::<i64>().ok().map(Value::from),
        ShapeKind::Double { .. } => text.parse::<f64>().ok().map(Value::from),
        ShapeKind::Boolean => match text {
            "true" => Some(Value::Bool(true)),
            "false" => Some(Value::Bool(false)),
            _ => None,
        },
        // Timestamps in the path and the query are RFC 3339 by default. Seconds since 1970 are
        // accepted too.
        // Harmless: a text in neither format is rejected below.
        ShapeKind::Timestamp => OffsetDateTime::parse(text, &Rfc3339)
            .ok()
            .and_then(|time| serde_json::to_value(Timestamp(time)).ok())
            .or_else(|| {
                let seconds = text.parse::<f64>().ok()?;
                Timestamp::from_seconds(seconds).map(|_| Value::from(seconds))
            }),
        ShapeKind::String { .. }
        | ShapeKind::Blob { .. }
        | ShapeKind::List { .. }
        | ShapeKind::Map { .. }
        | ShapeKind::Structure { .. } => Some(Value::String(text.to_owned())),
    };
    value.ok_or_else(|| {
        ApiError::serialization(format!(
            "STRING_VALUE can not be converted to {}",
            java_type(shape)
        ))
    })
}
