//! Validates inputs against the constraints of the API model, with adjustments where AWS behaves
//! differently from the model.

use hearth_aws_protocol::model::Operation;
use hearth_aws_protocol::validate::violations;
use hearth_kit::{Error, InputMembers};
use serde_json::Value;

use crate::{MODEL, validation};

/// The maximum number of entries in one PutEvents request: "You can batch multiple event entries
/// into one request".
const ENTRIES_MAX: usize = 10;

/// Checks the constraints of an input.
pub(crate) fn check(operation: &'static Operation, members: &InputMembers) -> Result<(), Error> {
    let entries = members.named.get("Entries").and_then(Value::as_array);
    if let Some(entries) = entries.filter(|entries| entries.len() > ENTRIES_MAX) {
        let shown: Vec<String> = entries.iter().map(show).collect();
        return Err(validation(format!(
            "1 validation error detected: Value '[{}]' at 'entries' failed to satisfy constraint: \
             Member must have length less than or equal to {ENTRIES_MAX}",
            shown.join(", ")
        )));
    }
    // AWS also accepts the OAuth HTTP method in lowercase, unlike the API model.
    let method = "/AuthParameters/OAuthParameters/HttpMethod";
    let mut provided = Value::Null;
    if let Some(parameters) = members.named.get("AuthParameters") {
        provided = serde_json::json!({ "AuthParameters": parameters });
    }
    let Some(Value::String(text)) = provided.pointer_mut(method) else {
        return check_constraints(operation, members);
    };
    text.make_ascii_uppercase();
    let mut members = members.clone();
    members.named.insert(
        "AuthParameters".to_owned(),
        provided["AuthParameters"].take(),
    );
    check_constraints(operation, &members)
}

/// Checks the constraints in EventBridge's order: a string's pattern is checked before its length.
fn check_constraints(operation: &'static Operation, members: &InputMembers) -> Result<(), Error> {
    const PATTERN: &str = "constraint: Member must satisfy regular expression pattern";
    let Some(shape) = operation.input else {
        return Ok(());
    };
    let mut found = violations(shape, &members.named, None);
    for of_member in found.chunk_by_mut(|one, next| one.path == next.path) {
        of_member.sort_by_key(|violation| !violation.text.contains(PATTERN));
    }
    MODEL.reject_violations(&found)
}

/// Formats an entry as AWS prints it in a validation error: with all members, in a fixed order.
fn show(entry: &Value) -> String {
    let names = [
        "Time",
        "Source",
        "Resources",
        "DetailType",
        "Detail",
        "EventBusName",
        "TraceHeader",
    ];
    let members = names.map(|name| {
        let value = match &entry[name] {
            Value::String(text) => text.clone(),
            Value::Array(values) => {
                let texts = values.iter().filter_map(Value::as_str);
                format!("[{}]", texts.collect::<Vec<_>>().join(", "))
            }
            other => other.to_string(),
        };
        format!("{}{}={value}", name[..1].to_ascii_lowercase(), &name[1..])
    });
    format!(
        "PutEventsRequestEntry({}, kmsKeyIdentifier=null, internalMetadata=null)",
        members.join(", ")
    )
}
