//! Valid values generated from the constraint tables, and the location of each shape in them.

use proptest::strategy::{Strategy as _, ValueTree as _};
use proptest::test_runner::TestRunner;
use serde_json::{Map, Value, json};

use crate::pattern::translated;
use crate::shape::{Shape, ShapeKind};

/// Hand-written sample values for patterns that the string generator cannot handle, because they
/// have anchors in the middle or match almost all of Unicode.
const BY_HAND: [(&str, &str); 12] = [
    ("AccountId", "123456789012"),
    ("LogStreamName", "stream"),
    ("TagKey", "key"),
    ("TagValue", "value"),
    ("DestinationArn", "kafka://topic"),
    ("ResourceARN", "arn:aws:kinesis:r:123456789012:stream/s"),
    ("StreamARN", "arn:aws:kinesis:r:123456789012:stream/s"),
    (
        "ConsumerARN",
        "arn:aws:kinesis:r:123456789012:stream/s/consumer/c:1",
    ),
    (
        "FileSystemArn",
        "arn:aws:elasticfilesystem:us-east-1:123456789012:access-point/fsap-0123456789abcdef0",
    ),
    (
        "RedshiftSecretManagerArn",
        "arn:aws:secretsmanager:us-east-1:123456789012:secret:s",
    ),
    (
        "SecretManagerArn",
        "arn:aws:secretsmanager:us-east-1:123456789012:secret:s",
    ),
    (
        "ResourceConfigurationArn",
        "arn:aws:vpc-lattice:us-east-1:123456789012:resourceconfiguration/rcfg-0123456789abcdefg",
    ),
];

/// Returns a value that satisfies all constraints of a shape, with every member set.
pub(super) fn sample(shape: &'static Shape) -> Value {
    match shape.kind {
        ShapeKind::Structure { members } => {
            let members = members.iter().map(|m| (m.name.to_owned(), sample(m.shape)));
            Value::Object(members.collect::<Map<_, _>>())
        }
        ShapeKind::List { member, .. } => json!([sample(member)]),
        ShapeKind::Map {
            key, value, min, ..
        } => {
            let key = sample(key).as_str().unwrap().to_owned();
            let count = usize::try_from(min.unwrap_or(1).max(1)).unwrap();
            let entries = (0..count).map(|i| (key.clone() + &"a".repeat(i), sample(value)));
            Value::Object(entries.collect())
        }
        ShapeKind::String { .. } => Value::String(string(shape)),
        ShapeKind::Integer { min, .. } | ShapeKind::Long { min, .. } => json!(min.unwrap_or(1)),
        ShapeKind::Double { min, .. } => json!(min.unwrap_or(1.0)),
        ShapeKind::Boolean => Value::Bool(true),
        ShapeKind::Blob { .. } => json!("AAEC"),
        ShapeKind::Timestamp => json!(1_700_000_000),
    }
}

fn string(shape: &Shape) -> String {
    let ShapeKind::String {
        min,
        max,
        pattern,
        values,
    } = shape.kind
    else {
        panic!("{} is no string", shape.name);
    };
    if let Some(first) = values.first() {
        return (*first).to_owned();
    }
    if let Some((_, text)) = BY_HAND.iter().find(|(name, _)| *name == shape.name) {
        return (*text).to_owned();
    }
    let length = usize::try_from(min.unwrap_or(1).max(1)).unwrap();
    let Some(pattern) = pattern else {
        return "a".repeat(length);
    };
    if pattern.matches(&"a".repeat(length)) {
        return "a".repeat(length);
    }
    let longest = max.map_or(usize::MAX, |max| usize::try_from(max).unwrap());
    let regex = translated(pattern.java).0;
    let strategy = proptest::string::string_regex(&without_anchors(&regex))
        .unwrap_or_else(|error| panic!("{}: {error}", shape.name));
    let mut runner = TestRunner::deterministic();
    (0..10_000)
        .map(|_| strategy.new_tree(&mut runner).unwrap().current())
        .find(|text| {
            // Accept only printable ASCII without spaces, so that the sample is also valid in a
            // header.
            let fits = (length..=longest).contains(&text.len());
            fits && text.trim() == text
                && text.chars().all(|c| c.is_ascii_graphic())
                && pattern.matches(text)
        })
        .unwrap_or_else(|| panic!("no sample for {}", shape.name))
}

/// Returns the pattern without `^` and `$`, which the string generator does not support.
fn without_anchors(regex: &str) -> String {
    let (mut in_class, mut is_escaped) = (false, false);
    let is_retained = |c: &char| {
        let is_plain = !std::mem::take(&mut is_escaped);
        is_escaped = is_plain && *c == '\\';
        let is_anchor = is_plain && !in_class && matches!(c, '^' | '$');
        in_class = match c {
            '[' if is_plain => true,
            ']' if is_plain => false,
            _ => in_class,
        };
        !is_anchor
    };
    regex.chars().filter(is_retained).collect()
}

/// A position inside a sample value: its JSON pointer, its path as error messages print it, and its
/// shape.
#[derive(Debug, Clone)]
pub(super) struct SampleLocation {
    pub(super) pointer: String,
    pub(super) path: String,
    pub(super) shape: &'static Shape,
    pub(super) required: bool,
    /// The shape of the enclosing list, if this location is a scalar list element. AWS's error
    /// messages report such an element's violations for the whole list.
    pub(super) element_of: Option<&'static Shape>,
}

/// Returns all locations in the sample of a shape, except those in maps.
pub(super) fn sample_locations(shape: &'static Shape) -> Vec<SampleLocation> {
    let mut found = Vec::new();
    collect(shape, "", "", &mut found);
    found
}

fn collect(shape: &'static Shape, pointer: &str, path: &str, found: &mut Vec<SampleLocation>) {
    for member in shape.members() {
        let name = crate::validate::lower_camel(member.name);
        let location = SampleLocation {
            pointer: format!("{pointer}/{}", member.name),
            path: if path.is_empty() {
                name
            } else {
                format!("{path}.{name}")
            },
            shape: member.shape,
            required: member.required,
            element_of: None,
        };
        found.push(location.clone());
        match member.shape.kind {
            ShapeKind::Structure { .. } => {
                collect(member.shape, &location.pointer, &location.path, found)
            }
            ShapeKind::List {
                member: element, ..
            } => {
                let pointer = format!("{}/0", location.pointer);
                if element.members().is_empty() {
                    found.push(SampleLocation {
                        pointer,
                        path: location.path,
                        shape: element,
                        required: false,
                        element_of: Some(member.shape),
                    });
                } else {
                    collect(
                        element,
                        &pointer,
                        &format!("{}.1.member", location.path),
                        found,
                    );
                }
            }
            _ => {}
        }
    }
}
