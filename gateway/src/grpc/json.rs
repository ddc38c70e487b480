//! Reads the JSON of AWS's outputs. A missing member becomes protobuf's default.

use std::collections::HashMap;

use serde_json::Value;

pub(super) fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

pub(super) fn number<T: TryFrom<u64> + Default>(value: &Value) -> T {
    let number = value.as_u64().and_then(|n| T::try_from(n).ok());
    number.unwrap_or_default()
}

/// Returns a time in RFC 3339, which does not allow AWS's offset `+0000`.
pub(super) fn time(value: &Value) -> String {
    text(value).replace("+0000", "Z")
}

pub(super) fn list<T>(value: &Value, convert: impl Fn(&Value) -> T) -> Vec<T> {
    let elements = value.as_array().into_iter().flatten();
    elements.map(convert).collect()
}

pub(super) fn map<T>(value: &Value, convert: impl Fn(&Value) -> T) -> HashMap<String, T> {
    let entries = value.as_object().into_iter().flatten();
    entries
        .map(|(key, value)| (key.clone(), convert(value)))
        .collect()
}
