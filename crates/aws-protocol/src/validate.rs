//! Validates a request's members against the constraint tables, using AWS's violation messages.

use std::fmt::Write as _;

use serde_json::{Map, Value};

use crate::enumeration;
use crate::error::{ApiError, truncate_middle};
use crate::shape::{Shape, ShapeKind};

/// Validation stops examining further values after this many violations.
const VIOLATIONS_MAX: usize = 100;
/// The characters that are kept at each end of a violation message. The message quotes values that
/// may be megabytes long, and the violated constraint is at its end.
const RETAINED_CHARS: usize = 2_048;

/// Shortens a violation message, or a value in it.
pub(crate) fn excerpt(text: String) -> String {
    truncate_middle(text, RETAINED_CHARS)
}

/// One violated constraint.
#[derive(Debug, PartialEq, Eq)]
pub struct Violation {
    /// The path of the member, such as `routingConfig.additionalVersionWeights`.
    pub path: String,
    /// The whole sentence, `Value '<v>' at '<path>' failed to satisfy constraint: <constraint>`.
    pub text: String,
}

/// Returns all constraint violations of an input, in the order of the API model's members.
/// `payload_bytes` is the length of the raw payload, or `None` if the input or the request has no
/// payload.
pub fn violations(
    shape: &'static Shape,
    members: &Map<String, Value>,
    payload_bytes: Option<usize>,
) -> Vec<Violation> {
    let mut found = Vec::new();
    walk_members(shape, members, "", &mut found);
    if let Some(member) = shape.raw_payload() {
        let path = lower_camel(member.name);
        match payload_bytes {
            Some(bytes) => payload_length(member.shape, bytes, &path, &mut found),
            None if member.required => found.push(not_null(path)),
            None => {}
        }
    }
    found
}

fn payload_length(shape: &'static Shape, bytes: usize, path: &str, found: &mut Vec<Violation>) {
    let bytes = i64::try_from(bytes).unwrap_or(i64::MAX);
    for constraint in constraints(shape) {
        let holds = match constraint {
            Constraint::MaxBytes(max) => bytes <= max,
            Constraint::MinBytes(min) => bytes >= min,
            _ => true,
        };
        if !holds {
            let constraint = constraint.to_string();
            // A payload is never shown, even if its shape is not sensitive: it may be megabytes
            // long.
            found.push(Violation {
                path: path.to_owned(),
                text: format!("Value at '{path}' failed to satisfy constraint: {constraint}"),
            });
        }
    }
}

fn not_null(path: String) -> Violation {
    let text =
        format!("Value null at '{path}' failed to satisfy constraint: Member must not be null");
    Violation { path, text }
}

/// Returns a `ValidationException` that names all violations, if there are any.
pub fn reject_violations(violations: &[Violation]) -> Result<(), ApiError> {
    if violations.is_empty() {
        return Ok(());
    }
    let plural = if violations.len() == 1 { "" } else { "s" };
    let texts: Vec<&str> = violations.iter().map(|v| v.text.as_str()).collect();
    Err(ApiError::validation(format!(
        "{} validation error{plural} detected: {}",
        violations.len(),
        texts.join("; ")
    )))
}

fn walk_members(
    shape: &'static Shape,
    members: &Map<String, Value>,
    path: &str,
    found: &mut Vec<Violation>,
) {
    let raw = shape.raw_payload().map(|member| member.name);
    let members_of = shape.members().iter();
    for member in members_of.filter(|member| raw != Some(member.name)) {
        let path = if path.is_empty() {
            lower_camel(member.name)
        } else {
            format!("{path}.{}", lower_camel(member.name))
        };
        match members.get(member.name) {
            None | Some(Value::Null) if member.required => found.push(not_null(path)),
            None | Some(Value::Null) => {}
            Some(value) => walk(member.shape, value, &path, found),
        }
    }
}

fn walk(shape: &'static Shape, value: &Value, path: &str, found: &mut Vec<Violation>) {
    if found.len() >= VIOLATIONS_MAX {
        return;
    }
    for constraint in violated_constraints(shape, value) {
        found.push(violation(shape, value, path, &constraint));
    }
    match (&shape.kind, value) {
        (ShapeKind::Structure { .. }, Value::Object(members)) => {
            walk_members(shape, members, path, found);
        }
        (ShapeKind::List { member, .. }, Value::Array(elements)) => {
            walk_elements(shape, member, value, elements, path, found);
        }
        (ShapeKind::Map { key, value: of, .. }, Value::Object(entries)) => {
            let keys = entries.keys().map(|k| Value::String(k.clone()));
            walk_entries(shape, key, keys, "Map keys", value, path, found);
            if is_simple(of) {
                let values = entries.values().cloned();
                walk_entries(shape, of, values, "Map value", value, path, found);
            } else {
                for (name, entry) in entries {
                    let name = excerpt(name.clone());
                    walk(of, entry, &format!("{path}.{name}.member"), found);
                }
            }
        }
        _ => {}
    }
}

/// Collects the violations in a list's elements. As at AWS, invalid scalar elements yield one
/// violation for the whole list, which names all element constraints. Structures are reported
/// individually, numbered from 1.
fn walk_elements(
    list: &'static Shape,
    member: &'static Shape,
    whole: &Value,
    elements: &[Value],
    path: &str,
    found: &mut Vec<Violation>,
) {
    if is_simple(member) {
        if elements.iter().any(|element| breaks(member, element)) {
            let constraint = format!(
                "Member must satisfy constraint: {}",
                element_constraints(member)
            );
            found.push(collection_violation(list, member, whole, path, &constraint));
        }
        return;
    }
    for (index, element) in elements.iter().enumerate() {
        if found.len() >= VIOLATIONS_MAX {
            return;
        }
        let path = format!("{path}.{}.member", index + 1);
        if element.is_null() {
            found.push(not_null(path));
        } else {
            walk(member, element, &path, found);
        }
    }
}

fn walk_entries(
    map: &'static Shape,
    part: &'static Shape,
    mut parts: impl Iterator<Item = Value>,
    which: &str,
    whole: &Value,
    path: &str,
    found: &mut Vec<Violation>,
) {
    if parts.any(|value| breaks(part, &value)) {
        let constraint = format!(
            "{which} must satisfy constraint: {}",
            element_constraints(part)
        );
        found.push(collection_violation(map, part, whole, path, &constraint));
    }
}

fn is_simple(shape: &Shape) -> bool {
    !matches!(
        shape.kind,
        ShapeKind::Structure { .. } | ShapeKind::List { .. } | ShapeKind::Map { .. }
    )
}

fn breaks(shape: &'static Shape, value: &Value) -> bool {
    value.is_null() || !violated_constraints(shape, value).is_empty()
}

fn violation(shape: &'static Shape, value: &Value, path: &str, constraint: &str) -> Violation {
    let output = if shape.sensitive {
        "Value".to_owned()
    } else {
        format!("Value '{}'", excerpt(render(shape, value)))
    };
    Violation {
        path: path.to_owned(),
        text: format!("{output} at '{path}' failed to satisfy constraint: {constraint}"),
    }
}

/// Builds a violation for a list or map, like `violation`, but does not quote the collection if its
/// elements are sensitive.
fn collection_violation(
    shape: &'static Shape,
    element: &'static Shape,
    value: &Value,
    path: &str,
    constraint: &str,
) -> Violation {
    let hide = if element.sensitive { element } else { shape };
    if hide.sensitive {
        return violation(hide, &Value::Null, path, constraint);
    }
    violation(shape, value, path, constraint)
}

/// Returns the constraints that a value violates, in AWS's order: length or range, pattern, enum.
fn violated_constraints(shape: &'static Shape, value: &Value) -> Vec<String> {
    let broken = constraints(shape).into_iter();
    broken
        .filter(|constraint| !constraint.holds(value))
        .map(|constraint| constraint.to_string())
        .collect()
}

/// The name of the list element shape for which "Member must not be null" is left out of the
/// constraints, as in a message recorded from AWS.
const NULLABLE: &str = "SubnetId";

/// Returns the list of constraints that AWS's message shows for a collection's elements, such as
/// `[a, b, Member must not be null]`.
fn element_constraints(shape: &'static Shape) -> String {
    let mut texts: Vec<String> = constraints(shape)
        .iter()
        .map(Constraint::to_string)
        .collect();
    if shape.name != NULLABLE {
        texts.push("Member must not be null".to_owned());
    }
    format!("[{}]", texts.join(", "))
}

#[derive(derive_more::Display)]
enum Constraint {
    #[display("Member must have length less than or equal to {_0}")]
    MaxLength(i64),
    #[display("Member must have length greater than or equal to {_0}")]
    MinLength(i64),
    /// The maximum length of a blob, which arrives as base64 text.
    #[display("Member must have length less than or equal to {_0}")]
    MaxBytes(i64),
    #[display("Member must have length greater than or equal to {_0}")]
    MinBytes(i64),
    #[display("Member must have value less than or equal to {_0}")]
    MaxInteger(i64),
    #[display("Member must have value greater than or equal to {_0}")]
    MinInteger(i64),
    // Use Debug formatting, because it prints 2.0 with its fraction, as Java does.
    #[display("Member must have value less than or equal to {_0:?}")]
    MaxDouble(f64),
    #[display("Member must have value greater than or equal to {_0:?}")]
    MinDouble(f64),
    #[display("Member must satisfy regular expression pattern: {}", _0.java)]
    Pattern(&'static crate::pattern::Pattern),
    #[display(
        "Member must satisfy enum value set: [{}]",
        enumeration::in_model_error_order(_0).join(", ")
    )]
    OneOf(&'static [&'static str]),
}

fn constraints(shape: &'static Shape) -> Vec<Constraint> {
    use Constraint::{
        MaxBytes, MaxDouble, MaxInteger, MaxLength, MinBytes, MinDouble, MinInteger, MinLength,
    };
    let bounds = |min: Option<i64>,
                  max: Option<i64>,
                  least: fn(i64) -> Constraint,
                  limit: fn(i64) -> Constraint| {
        let bounds = [max.map(limit), min.map(least)];
        bounds.into_iter().flatten().collect::<Vec<_>>()
    };
    match &shape.kind {
        ShapeKind::String {
            min,
            max,
            pattern,
            values,
        } => {
            let mut all = bounds(*min, *max, MinLength, MaxLength);
            all.extend(pattern.map(Constraint::Pattern));
            if !values.is_empty() {
                all.push(Constraint::OneOf(values));
            }
            all
        }
        ShapeKind::List { min, max, .. } | ShapeKind::Map { min, max, .. } => {
            bounds(*min, *max, MinLength, MaxLength)
        }
        ShapeKind::Blob { min, max } => bounds(*min, *max, MinBytes, MaxBytes),
        ShapeKind::Integer { min, max } | ShapeKind::Long { min, max } => {
            bounds(*min, *max, MinInteger, MaxInteger)
        }
        ShapeKind::Double { min, max } => {
            let bounds = [max.map(MaxDouble), min.map(MinDouble)];
            bounds.into_iter().flatten().collect()
        }
        ShapeKind::Structure { .. } | ShapeKind::Boolean | ShapeKind::Timestamp => Vec::new(),
    }
}

impl Constraint {
    fn holds(&self, value: &Value) -> bool {
        let text = || value.as_str().unwrap_or_default();
        match *self {
            Self::MaxLength(max) => length(value) <= max,
            Self::MinLength(min) => length(value) >= min,
            Self::MaxBytes(max) => bytes_in_base64(text()) <= max,
            Self::MinBytes(min) => bytes_in_base64(text()) >= min,
            Self::MaxInteger(max) => value.as_i64().is_none_or(|v| v <= max),
            Self::MinInteger(min) => value.as_i64().is_none_or(|v| v >= min),
            Self::MaxDouble(max) => value.as_f64().is_none_or(|v| v <= max),
            Self::MinDouble(min) => value.as_f64().is_none_or(|v| v >= min),
            Self::Pattern(pattern) => pattern.matches(text()),
            Self::OneOf(values) => values.contains(&text()),
        }
    }
}

/// Returns the number of characters in a string, or of elements in a collection.
fn length(value: &Value) -> i64 {
    let length = match value {
        Value::String(text) => text.chars().count(),
        Value::Array(elements) => elements.len(),
        Value::Object(entries) => entries.len(),
        Value::Null | Value::Bool(_) | Value::Number(_) => 0,
    };
    i64::try_from(length).unwrap_or(i64::MAX)
}

fn bytes_in_base64(text: &str) -> i64 {
    let digits = text.trim_end_matches('=').len();
    i64::try_from(digits / 4 * 3 + (digits % 4) * 3 / 4).unwrap_or(i64::MAX)
}

/// Returns a value as Java prints it: `[a, b]`, `{k=v}`, doubles with a fraction.
fn render(shape: &'static Shape, value: &Value) -> String {
    let mut out = String::new();
    render_into(shape, value, &mut out);
    out
}

fn render_into(shape: &'static Shape, value: &Value, out: &mut String) {
    if shape.sensitive {
        out.push_str("***");
        return;
    }
    match (&shape.kind, value) {
        (ShapeKind::List { member, .. }, Value::Array(elements)) => {
            joined(out, "[", "]", elements, |out, element| {
                render_into(member, element, out);
            });
        }
        (ShapeKind::Map { value: of, .. }, Value::Object(entries)) => {
            joined(out, "{", "}", entries, |out, (key, entry)| {
                out.push_str(key);
                out.push('=');
                render_into(of, entry, out);
            });
        }
        (ShapeKind::Structure { members }, Value::Object(provided)) => {
            let present = members
                .iter()
                .filter_map(|m| Some((m, provided.get(m.name)?)));
            out.push_str(shape.name);
            joined(out, "(", ")", present, |out, (member, value)| {
                out.push_str(&lower_camel(member.name));
                out.push('=');
                render_into(member.shape, value, out);
            });
        }
        (ShapeKind::Double { .. }, Value::Number(number)) => {
            let _ = write!(out, "{:?}", number.as_f64().unwrap_or_default());
        }
        (_, Value::String(text)) => out.push_str(text),
        (_, other) => {
            let _ = write!(out, "{other}");
        }
    }
}

fn joined<T>(
    out: &mut String,
    open: &str,
    close: &str,
    items: impl IntoIterator<Item = T>,
    mut each: impl FnMut(&mut String, T),
) {
    out.push_str(open);
    for (index, item) in items.into_iter().enumerate() {
        if index > 0 {
            out.push_str(", ");
        }
        each(out, item);
    }
    out.push_str(close);
}

/// Converts a name as AWS writes member paths: `FunctionName` -> `functionName`, `KMSKeyArn` ->
/// `kMSKeyArn`.
pub fn lower_camel(name: &str) -> String {
    let mut letters = name.chars();
    let first = letters.next().map(|first| first.to_ascii_lowercase());
    first.into_iter().chain(letters).collect()
}

/// Returns the name with a capital first letter.
pub fn upper_camel(name: &str) -> String {
    let mut letters = name.chars();
    let first = letters.next().map(|first| first.to_ascii_uppercase());
    first.into_iter().chain(letters).collect()
}
