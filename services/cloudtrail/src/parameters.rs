//! The members of inputs and outputs that an event shows. Only names, ids, policies, numbers and
//! enums are listed, so the secret member of a new operation is omitted by default.

use hearth_aws_protocol::shape::{Shape, ShapeKind};
use serde_json::{Map, Value};

/// The endings of the names of the strings that are shown, in lower case.
const SHOWN_ENDINGS: [&str; 22] = [
    "action",
    "alias",
    "arn",
    "arns",
    "audience",
    "handler",
    "id",
    "identifier",
    "ids",
    "name",
    "names",
    "path",
    "policy",
    "policydocument",
    "principal",
    "provider",
    "qualifier",
    "queueurl",
    "resource",
    "role",
    "sourceidentity",
    "version",
];
const TEXT_MAX_BYTES: usize = 4_096;
const LIST_MAX_ITEMS: usize = 10;
/// The approximate size limit of the members of one input or output.
const MEMBERS_MAX_BYTES: usize = 8_192;
const DEPTH_MAX: usize = 2;

/// Returns the members that may be shown, with their names in camel case. Null stands for none.
pub(crate) fn shown(shape: Option<&Shape>, members: &Map<String, Value>) -> Value {
    let mut room = MEMBERS_MAX_BYTES;
    let shown = shape.and_then(|shape| structure(shape, members, DEPTH_MAX, &mut room));
    shown.unwrap_or_default()
}

/// Returns a text within the size limit. A long one loses its repeated white space first, so that
/// padding cannot hide a policy, and then its end.
pub(crate) fn fitted(text: &str) -> String {
    if text.len() <= TEXT_MAX_BYTES {
        return text.to_owned();
    }
    let words: Vec<&str> = text.split_whitespace().take(TEXT_MAX_BYTES).collect();
    let mut text = words.join(" ");
    if text.len() > TEXT_MAX_BYTES {
        let end = (0..=TEXT_MAX_BYTES).rfind(|at| text.is_char_boundary(*at));
        text.replace_range(end.unwrap_or(0).., "[truncated]");
    }
    text
}

fn structure(
    shape: &Shape,
    members: &Map<String, Value>,
    depth: usize,
    room: &mut usize,
) -> Option<Value> {
    let mut shown = Map::new();
    // Text that fills the room must not displace the required members, which name the resource.
    let required = shape.members().iter().filter(|member| member.required);
    for member in required.chain(shape.members().iter().filter(|member| !member.required)) {
        let value = members
            .get(member.name)
            .or_else(|| members.get(member.body_name));
        let name = member.name.to_ascii_lowercase();
        if let Some(value) = value.and_then(|value| select(&name, member.shape, value, depth, room))
        {
            shown.insert(format!("{}{}", &name[..1], &member.name[1..]), value);
        }
    }
    (!shown.is_empty()).then_some(shown.into())
}

fn select(
    name: &str,
    shape: &Shape,
    value: &Value,
    depth: usize,
    room: &mut usize,
) -> Option<Value> {
    // Cognito's model marks user names and client ids as sensitive too. They are omitted.
    if shape.sensitive {
        return None;
    }
    match (&shape.kind, value) {
        (ShapeKind::Structure { .. }, Value::Object(members)) => {
            structure(shape, members, depth.checked_sub(1)?, room)
        }
        (ShapeKind::List { member, .. }, Value::Array(items)) => {
            let items = items.iter().take(LIST_MAX_ITEMS);
            let items: Vec<_> = items
                .filter_map(|item| select(name, member, item, depth, room))
                .collect();
            (!items.is_empty()).then_some(items.into())
        }
        (ShapeKind::String { values, .. }, Value::String(text)) => {
            let is_named = SHOWN_ENDINGS.iter().any(|ending| name.ends_with(ending));
            let is_shown = is_named || values.contains(&text.as_str());
            let text = is_shown.then(|| fitted(text))?;
            *room = room.checked_sub(name.len() + text.len())?;
            Some(text.into())
        }
        (
            ShapeKind::Integer { .. } | ShapeKind::Long { .. } | ShapeKind::Boolean,
            Value::Number(_) | Value::Bool(_),
        ) => {
            *room = room.checked_sub(name.len() + 8)?;
            Some(value.clone())
        }
        _ => None,
    }
}
