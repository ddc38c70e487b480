//! The conversion of a template's properties to the members of an operation. The service's model
//! determines names and types.

use hearth_aws_protocol::shape::{Shape, ShapeKind};
use serde_json::{Map, Value};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::{boolean, text};

/// Converts a template value to a shape (a type in the service's API model). Members that the shape
/// does not have are left out.
pub(super) fn to_shape(value: Value, shape: &Shape) -> Value {
    match &shape.kind {
        ShapeKind::Structure { members } => {
            let Value::Object(provided) = value else {
                return value;
            };
            let mut out = Map::new();
            for (name, value) in provided {
                let mut known = members.iter();
                let known = known.find(|member| member.name.eq_ignore_ascii_case(&name));
                if let Some(member) = known.filter(|_| !value.is_null()) {
                    out.insert(member.name.to_owned(), to_shape(value, member.shape));
                }
            }
            Value::Object(out)
        }
        ShapeKind::List { member, .. } => match value {
            Value::Array(items) => items
                .into_iter()
                .map(|item| to_shape(item, member))
                .collect(),
            one => Value::Array(vec![to_shape(one, member)]),
        },
        ShapeKind::Map { value: item, .. } => match value {
            Value::Object(members) => {
                let members = members.into_iter();
                members
                    .map(|(name, value)| (name, to_shape(value, item)))
                    .collect()
            }
            // Templates write tags as a list of pairs, but some services expect a map.
            Value::Array(pairs) => {
                let pair = |pair: Value| {
                    let key = pair.get("Key").map(text)?;
                    Some((
                        key,
                        to_shape(pair.get("Value").cloned().unwrap_or_default(), item),
                    ))
                };
                pairs.into_iter().filter_map(pair).collect()
            }
            other => other,
        },
        // Templates write policies and other documents as objects, but services expect them as
        // strings.
        ShapeKind::String { .. } | ShapeKind::Blob { .. } => Value::String(text(&value)),
        ShapeKind::Integer { .. }
        | ShapeKind::Long { .. }
        | ShapeKind::Double { .. }
        | ShapeKind::Timestamp => {
            // Harmless: a text that is no number stays as it is, and the service rejects it.
            let parsed = value
                .as_str()
                .and_then(|text| hearth_core::json::from_str(text.trim()).ok());
            let date = value
                .as_str()
                .filter(|_| matches!(shape.kind, ShapeKind::Timestamp));
            let date = date.and_then(|text| OffsetDateTime::parse(text, &Rfc3339).ok());
            let seconds = date.map(|date| date.unix_timestamp().into());
            parsed.filter(Value::is_number).or(seconds).unwrap_or(value)
        }
        ShapeKind::Boolean => boolean(&value).map_or(value, Value::Bool),
    }
}

/// Returns the empty value that clears a member in an update. Returns `None` for types without an
/// empty value, such as numbers and enums.
pub(super) fn empty(shape: &Shape) -> Option<Value> {
    match &shape.kind {
        ShapeKind::Structure { .. } | ShapeKind::Map { .. } => Some(Map::new().into()),
        ShapeKind::List { .. } => Some(Value::Array(Vec::new())),
        ShapeKind::String { values: [], .. } => Some("".into()),
        ShapeKind::Boolean => Some(false.into()),
        _ => None,
    }
}
