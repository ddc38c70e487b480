//! A test that violates every constraint of every input once, and compares the message with AWS's.

use serde_json::{Value, json};

use super::models;
use super::samples::{SampleLocation, sample, sample_locations};
use crate::pattern::Pattern;
use crate::shape::{Shape, ShapeKind};
use crate::{enumeration, validate};

/// A value that violates one constraint, and AWS's message for the constraint.
type ViolationCase = (Value, String);

fn breaches(shape: &'static Shape, good: &Value) -> Vec<ViolationCase> {
    match shape.kind {
        ShapeKind::String {
            min,
            max,
            pattern,
            values,
        } => {
            let text = |length: i64| json!("a".repeat(usize::try_from(length).unwrap()));
            let mut found = length_breaches(min, max, text);
            found.extend(pattern.and_then(pattern_breach));
            if !values.is_empty() {
                let set = enumeration::in_model_error_order(values).join(", ");
                found.push((
                    json!("Nonsense"),
                    format!("Member must satisfy enum value set: [{set}]"),
                ));
            }
            found
        }
        ShapeKind::Integer { min, max } | ShapeKind::Long { min, max } => {
            let limit = max.map(|n| (json!(n + 1), format!("less than or equal to {n}")));
            let least = min.map(|n| (json!(n - 1), format!("greater than or equal to {n}")));
            value_breaches(limit, least)
        }
        ShapeKind::Double { min, max } => {
            let limit = max.map(|n| (json!(n + 0.5), format!("less than or equal to {n:.1}")));
            let least = min.map(|n| (json!(n - 0.5), format!("greater than or equal to {n:.1}")));
            value_breaches(limit, least)
        }
        ShapeKind::List { min, max, .. } => {
            let element = good.get(0).unwrap();
            let list = |length: i64| json!(vec![element.clone(); usize::try_from(length).unwrap()]);
            length_breaches(min, max, list)
        }
        ShapeKind::Structure { .. }
        | ShapeKind::Map { .. }
        | ShapeKind::Boolean
        | ShapeKind::Blob { .. }
        | ShapeKind::Timestamp => Vec::new(),
    }
}

fn length_breaches(
    min: Option<i64>,
    max: Option<i64>,
    of_length: impl Fn(i64) -> Value,
) -> Vec<ViolationCase> {
    let start = "Member must have length";
    let limit = max.map(|n| {
        (
            of_length(n + 1),
            format!("{start} less than or equal to {n}"),
        )
    });
    let least = min.filter(|min| *min > 0).map(|n| {
        (
            of_length(n - 1),
            format!("{start} greater than or equal to {n}"),
        )
    });
    limit.into_iter().chain(least).collect()
}

fn value_breaches(max: Option<ViolationCase>, least: Option<ViolationCase>) -> Vec<ViolationCase> {
    let breaches = max.into_iter().chain(least);
    breaches
        .map(|(value, text)| (value, format!("Member must have value {text}")))
        .collect()
}

fn pattern_breach(pattern: &'static Pattern) -> Option<ViolationCase> {
    let everything = [".*", "(?s).*", r"[\s\S]*", r"[\S\s]*", r"[\s\S]+"];
    if everything.contains(&pattern.java) {
        return None;
    }
    let text = ["\n", " \u{7f}", "a b\u{1}", "$ /", ":", "\u{0}", "é"]
        .into_iter()
        .find(|text| !pattern.matches(text))
        .unwrap_or_else(|| panic!("{} takes anything", pattern.java));
    let constraint = format!(
        "Member must satisfy regular expression pattern: {}",
        pattern.java
    );
    Some((json!(text), constraint))
}

fn plain(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(number) if number.is_f64() => Some(format!("{:?}", number.as_f64().unwrap())),
        Value::Number(number) => Some(number.to_string()),
        _ => None,
    }
}

fn expected(location: &SampleLocation, value: &Value, constraint: &str) -> Option<String> {
    let at = |value: &str, sensitive: bool| {
        let output = if sensitive {
            "Value".to_owned()
        } else {
            format!("Value '{value}'")
        };
        format!(
            "{output} at '{}' failed to satisfy constraint: ",
            location.path
        )
    };
    let value = plain(value);
    match location.element_of {
        Some(list) => {
            let sensitive = list.sensitive || location.shape.sensitive;
            let start = at(&format!("[{}]", value?), sensitive);
            Some(format!("{start}Member must satisfy constraint: ["))
        }
        None => Some(format!(
            "{}{constraint}",
            at(&value?, location.shape.sensitive)
        )),
    }
}

#[test]
fn samples_are_valid_and_violations_have_the_texts_of_aws() {
    for (service, model) in models() {
        let inputs = model
            .operations
            .iter()
            .filter_map(|operation| operation.input);
        let count: usize = inputs.map(check_input).sum();
        assert!(count > 0, "{service}");
    }
}

/// Violates every constraint of an input once. Returns the number of constraints.
fn check_input(input: &'static Shape) -> usize {
    let good = sample(input);
    assert_eq!(
        validate::violations(input, good.as_object().unwrap(), Some(1)),
        [],
        "{}",
        input.name
    );
    let raw = input.raw_payload().map(|member| member.shape.name);
    let in_members = |location: &SampleLocation| Some(location.shape.name) != raw;
    let locations = sample_locations(input).into_iter().filter(in_members);
    locations
        .map(|location| check_location(input, &good, &location))
        .sum()
}

fn check_location(input: &'static Shape, good: &Value, location: &SampleLocation) -> usize {
    let at = format!("{} {}", input.name, location.path);
    let mut count = 0;
    let mut describe = |value: Value| {
        let mut bad = good.clone();
        *bad.pointer_mut(&location.pointer).unwrap() = value;
        count += 1;
        validate::violations(input, bad.as_object().unwrap(), Some(1))
    };
    for (value, constraint) in breaches(location.shape, good.pointer(&location.pointer).unwrap()) {
        let violations = describe(value.clone());
        assert!(!violations.is_empty(), "{at}: {constraint}");
        for violation in &violations {
            assert_eq!(violation.path, location.path, "{at}");
        }
        let is_reported = |text: &String| violations.iter().any(|v| v.text.starts_with(text));
        // The expected message omits the middle of a long value.
        let text = expected(location, &value, &constraint);
        if let Some(text) = text.filter(|text| text.len() < 4_096) {
            assert!(is_reported(&text), "{at}: {text} not in {violations:?}");
        }
        assert!(
            violations.iter().any(|v| v.text.contains(&constraint)),
            "{at}: {constraint}"
        );
    }
    if location.required {
        let text = format!(
            "Value null at '{}' failed to satisfy constraint: Member must not be null",
            location.path
        );
        let violations = describe(Value::Null);
        assert_eq!(
            violations.iter().map(|v| &v.text).collect::<Vec<_>>(),
            [&text],
            "{at}"
        );
    }
    count
}
