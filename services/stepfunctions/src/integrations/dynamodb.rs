//! DynamoDB's attribute values in tasks, which have the forms of AWS's SDKs for Java.

use serde_json::{Value, json};

/// The types whose names differ: in the API, and in the SDK integration.
const TYPES: [(&str, &str); 5] = [
    ("BOOL", "Bool"),
    ("BS", "Bs"),
    ("NS", "Ns"),
    ("NULL", "Nul"),
    ("SS", "Ss"),
];

/// Converts a task's arguments. The optimized integration takes a plain string for `{"S": ...}`.
pub(super) fn convert_input(input: &mut Value, is_sdk: bool) {
    if is_sdk {
        return rename_types(input, &TYPES.map(|(api, sdk)| (sdk, api)));
    }
    for name in ["ExpressionAttributeValues", "Item", "Key"] {
        let attributes = input.get_mut(name).and_then(Value::as_object_mut);
        for (_, value) in attributes.into_iter().flatten() {
            if value.is_string() {
                *value = json!({"S": value.take()});
            }
        }
    }
}

pub(super) fn convert_sdk_output(output: &mut Value) {
    rename_types(output, &TYPES);
}

fn rename_types(value: &mut Value, names: &[(&str, &str)]) {
    // An attribute or a table may have the name of a type, but it contains objects.
    let is_content = |content: &Value| content.is_boolean() || content[0].is_string();
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| rename_types(item, names)),
        Value::Object(members) => {
            for (from, to) in names {
                if members.get(*from).is_some_and(is_content)
                    && let Some(content) = members.shift_remove(*from)
                {
                    members.insert((*to).to_owned(), content);
                }
            }
            members
                .values_mut()
                .for_each(|member| rename_types(member, names));
        }
        _ => {}
    }
}
