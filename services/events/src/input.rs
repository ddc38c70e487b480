//! The input of a target: the event, a part of it, a constant, or a template with parts of it.
//! Source:
//! <https://docs.aws.amazon.com/eventbridge/latest/userguide/eb-transform-target-input.html>.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::model::{InputTransformer, Target};
use crate::paths;

/// The maximum size, in bytes, of a target input that an input template produces. It equals the
/// maximum size of an event.
const FILLED_MAX: usize = 1 << 20;

/// The rule that matched an event, as exposed to template variables.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MatchedRule<'a> {
    pub(crate) rule_arn: &'a str,
    pub(crate) rule_name: &'a str,
    /// The time at which the bus received the event.
    pub(crate) at: &'a str,
}

/// Returns the input of a target for an event. `text` is the event as JSON. `None`: the template's
/// output for this event is not JSON or is too large, so there is nothing to send.
pub(crate) fn input(
    target: &Target,
    event: &Value,
    text: &str,
    matched_rule: MatchedRule<'_>,
) -> Option<String> {
    if let Some(constant) = &target.input {
        return Some(constant.clone());
    }
    if let Some(path) = &target.input_path {
        return Some(paths::find(text, path).unwrap_or_else(|| "null".to_owned()));
    }
    match &target.input_transformer {
        Some(transformer) => transform(transformer, event, text, matched_rule),
        None => Some(text.to_owned()),
    }
}

/// Returns an upper bound of the size of [`input`] for an event of `event_bytes`.
pub(crate) fn input_max_bytes(target: &Target, event_bytes: usize) -> usize {
    match (&target.input, &target.input_transformer) {
        (Some(constant), _) => constant.len(),
        (None, Some(InputTransformer { input_template, .. })) => {
            let variables = input_template.matches('<').count();
            (input_template.len() + variables * event_bytes).min(FILLED_MAX)
        }
        (None, None) => event_bytes,
    }
}

fn transform(
    transformer: &InputTransformer,
    event: &Value,
    text: &str,
    matched_rule: MatchedRule<'_>,
) -> Option<String> {
    let empty = BTreeMap::new();
    let paths = transformer.input_paths_map.as_ref().unwrap_or(&empty);
    let string = |text: &str| Some(json!(text).to_string());
    let find = |name: &str| match name {
        "aws.events.rule-arn" => string(matched_rule.rule_arn),
        "aws.events.rule-name" => string(matched_rule.rule_name),
        "aws.events.event.ingestion-time" => string(matched_rule.at),
        "aws.events.event.json" => Some(text.to_owned()),
        "aws.events.event" => Some(without_detail(event, matched_rule.at).to_string()),
        // A variable for a missing field is an empty string.
        name => paths::find(text, paths.get(name)?).or_else(|| string("")),
    };
    fill(&transformer.input_template, find)
}

/// Returns the value of the template variable `aws.events.event`: the event without its `detail`.
fn without_detail(event: &Value, at: &str) -> Value {
    json!({
        "version": event["version"], "id": event["id"], "detailType": event["detail-type"],
        "source": event["source"], "account": event["account"], "time": at,
        "region": event["region"], "resources": event["resources"],
    })
}

/// Substitutes values into a template. `find` returns the JSON of a variable. `None`: the result
/// is not JSON or is too large.
pub fn fill(template: &str, find: impl Fn(&str) -> Option<String>) -> Option<String> {
    let is_object = template.trim_start().starts_with(['{', '[']);
    let (mut filled, mut rest, mut is_text) = (String::new(), template, false);
    // Each variable is looked up once, because a path may have to visit the whole event.
    let mut shown: BTreeMap<(&str, bool), Option<String>> = BTreeMap::new();
    while let Some(character) = rest.chars().next() {
        let named = rest.strip_prefix('<').and_then(|rest| rest.split_once('>'));
        if let Some((name, after)) = named
            && let Some(value) = shown
                .entry((name, is_text))
                .or_insert_with(|| Some(format_value(find(name)?, is_text, is_object)))
        {
            filled.push_str(value);
            if filled.len() > FILLED_MAX {
                return None;
            }
            rest = after;
            continue;
        }
        // Skip the character after a backslash, because an escaped quotation mark does not
        // terminate a JSON string.
        let next = match character {
            '\\' => rest.chars().nth(1).map_or(1, |next| 1 + next.len_utf8()),
            other => other.len_utf8(),
        };
        is_text ^= character == '"';
        filled.push_str(&rest[..next]);
        rest = &rest[next..];
    }
    (!is_object || hearth_core::json::is_well_formed(&filled)).then_some(filled)
}

/// Formats a value for a template. Inside a string, it has no quotation marks.
fn format_value(json: String, is_text: bool, is_object: bool) -> String {
    match json.as_bytes() {
        _ if !is_text => json,
        [b'"', .., b'"'] if is_object => json[1..json.len() - 1].to_owned(),
        // People read a text template's output, so it has only the escapes that JSON requires.
        [b'"', ..] => {
            let json = Value::from(hearth_core::json::unquote(&json)).to_string();
            json[1..json.len() - 1].to_owned()
        }
        // In a template that is a JSON object, AWS keeps the quotation marks of an object or array
        // even inside a string. That makes the result invalid JSON.
        [b'{' | b'[', ..] if is_object => json,
        _ => json.replace('"', ""),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MATCHED_RULE: MatchedRule<'_> = MatchedRule {
        rule_arn: "arn:rule",
        rule_name: "r",
        at: "2026-12-24T18:00:00Z",
    };

    #[test]
    fn templates_are_filled_as_aws_does() {
        let event = json!({
            "id": "1", "detail-type": "t",
            "detail": {"user": "a\"b", "load": {"x": "1", "y": 2}, "ok": true, "list": ["H"]},
        });
        let text = event.to_string();
        let paths = ["user", "load", "ok", "list", "none"];
        let paths = paths.map(|name| (name.to_owned(), format!("$.detail.{name}")));
        for (template, expected) in [
            (r#"{"id": <user>}"#, Some(r#"{"id": "a\"b"}"#)),
            (
                r#"{"id": "u/<user>/<user>"}"#,
                Some(r#"{"id": "u/a\"b/a\"b"}"#),
            ),
            (
                r#"{"a": <load>, "b": [<ok>]}"#,
                Some(r#"{"a": {"x":"1","y":2}, "b": [true]}"#),
            ),
            (
                r#""got <load> <list> <ok>!""#,
                Some(r#""got {x:1,y:2} [H] true!""#),
            ),
            (r#"{"a": "<load>"}"#, None),
            (r#"{"a": "<list>"}"#, None),
            (
                r#"{"a": <none>, "b": "<unknown>"}"#,
                Some(r#"{"a": "", "b": "<unknown>"}"#),
            ),
            (r#""say \"<ok>\" <""#, Some(r#""say \"true\" <""#)),
            ("<aws.events.rule-name>", Some(r#""r""#)),
        ] {
            let target = Target {
                input_transformer: Some(InputTransformer {
                    input_paths_map: Some(paths.clone().into()),
                    input_template: template.to_owned(),
                }),
                ..Target::default()
            };
            let filled = input(&target, &event, &text, MATCHED_RULE);
            assert_eq!(filled.as_deref(), expected, "{template}");
        }
    }

    #[test]
    fn a_template_does_not_multiply_an_event_without_a_limit() {
        let value = |_: &str| Some("1".repeat(1_000));
        for (variables, is_filled) in [(1_000, true), (2_000, false)] {
            let filled = fill(&"<a>".repeat(variables), value);
            assert_eq!(filled.is_some(), is_filled, "{variables}");
        }
    }

    #[test]
    fn a_target_gets_a_part_a_constant_or_all() {
        let text = r#"{"detail":{"n":{"z":123456789012345678901234567890,"a":1.10},"\u0061":[{"b":"x"},{"b":"y"}]}}"#;
        let event: Value = serde_json::from_str(text).unwrap();
        let path = |path: &str| Target {
            input_path: Some(path.to_owned()),
            ..Target::default()
        };
        let constant = Target {
            input: Some("{}".to_owned()),
            ..Target::default()
        };
        for (target, expected) in [
            (path("$.detail.a[0].b"), r#""x""#),
            (path("$.detail['a'][*].b"), r#"["x","y"]"#),
            (path("$.missing"), "null"),
            (
                path("$.detail.n.*"),
                "[123456789012345678901234567890,1.10]",
            ),
            (path("$.detail.a[1]"), r#"{"b":"y"}"#),
            (path("$.detail.n.z.deeper"), "null"),
            (path("$"), text),
            (constant, "{}"),
            (Target::default(), text),
        ] {
            let found = input(&target, &event, text, MATCHED_RULE);
            assert_eq!(found.as_deref(), Some(expected), "{target:?}");
        }
    }
}
