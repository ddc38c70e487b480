//! Filter policies of subscriptions. The language is that of event patterns, with SNS's limits.
//! Source: "Amazon SNS subscription filter policies" of the developer guide.

use std::collections::BTreeMap;

use hearth_core::bounded::LimitExceeded;
use hearth_kit::pattern::{NormalizedEvent, Pattern};
use serde_json::{Map, Value};

use crate::attributes::Attributes;
use crate::notice::PublishedAttribute;

/// "A filter policy can have a maximum of five attribute names."
const KEYS_MAX: usize = 5;
/// "The total combination of values must not exceed 150."
const COMBINATIONS_MAX: usize = 150;
/// Maximum depth of a policy. The limit is Hearth's own.
const DEPTH_MAX: usize = 64;

#[derive(Clone, Debug)]
pub(crate) struct FilterPolicy {
    /// The parsed pattern. `None` if a later Hearth release wrote a policy that this one cannot
    /// parse, in which case no message matches.
    pattern: Option<Pattern>,
    is_for_body: bool,
}

/// Parses JSON.
///
/// # Errors
/// AWS's message for invalid JSON.
pub(crate) fn json(text: &str) -> Result<Value, String> {
    hearth_core::json::from_str(text).map_err(|error| format!("failed to parse JSON. {error}"))
}

/// Whether a subscription with these attributes applies its filter policy to the message body
/// rather than to the message attributes.
pub(crate) fn is_for_body(attributes: &Attributes) -> bool {
    attributes
        .get("FilterPolicyScope")
        .is_some_and(|scope| scope == "MessageBody")
}

impl FilterPolicy {
    /// Returns the filter in a subscription's attributes.
    pub(crate) fn from_attributes(attributes: &Attributes) -> Option<Self> {
        let text = attributes.get("FilterPolicy")?;
        let is_for_body = is_for_body(attributes);
        let none = Self {
            pattern: None,
            is_for_body,
        };
        let parsed = Self::parse(text, is_for_body).inspect_err(|reason| {
            tracing::warn!(%reason, "a stored filter policy is unreadable and matches nothing");
        });
        Some(parsed.unwrap_or(none))
    }

    /// Parses a policy.
    ///
    /// # Errors
    /// AWS's message after `Invalid parameter: `.
    pub(crate) fn parse(text: &str, is_for_body: bool) -> Result<Self, String> {
        let policy = json(text).map_err(|why| format!("FilterPolicy: {why}"))?;
        let invalid = |why: &str| Err(format!("FilterPolicy: {why}"));
        let Value::Object(fields) = policy else {
            return invalid("Filter is not an object");
        };
        if fields.len() > KEYS_MAX {
            return invalid("Filter policy can not have more than 5 keys");
        }
        match combinations(&fields, 1, 1) {
            Some(count) if count <= COMBINATIONS_MAX => {}
            _ => return invalid("Filter policy is too complex"),
        }
        let pattern = Pattern::read(text);
        let pattern = pattern.map_err(|why| format!("FilterPolicy: {}", why.0))?;
        if !is_for_body && fields.values().any(Value::is_object) {
            let text =
                "Filter policy scope MessageAttributes does not support nested filter policy";
            return Err(text.to_owned());
        }
        Ok(Self {
            pattern: Some(pattern),
            is_for_body,
        })
    }

    /// Whether a message matches. `attributes` is built by [`object`].
    ///
    /// # Errors
    /// The message has too many values to compare.
    pub(crate) fn accepts(&self, text: &str, attributes: &Value) -> Result<bool, LimitExceeded> {
        let Some(pattern) = &self.pattern else {
            return Ok(false);
        };
        if !self.is_for_body {
            return pattern.matches(&NormalizedEvent::from(attributes));
        }
        match hearth_core::json::from_accepted(text.as_bytes()) {
            Ok(body @ Value::Object(_)) => pattern.matches(&NormalizedEvent::from(&body)),
            Err(_) if hearth_core::json::is_well_formed(text) => Err(LimitExceeded),
            // "If the message body isn't a well-formed JSON object, the message is discarded."
            _ => Ok(false),
        }
    }
}

/// Returns the number of value combinations in a filter policy: the product of the lengths of its
/// value lists. The length of a nested list is multiplied by its nesting depth.
fn combinations(fields: &Map<String, Value>, depth: usize, before: usize) -> Option<usize> {
    if depth > DEPTH_MAX {
        return None;
    }
    fields
        .iter()
        .try_fold(before, |count, (name, value)| match value {
            Value::Object(inner) => combinations(inner, depth + 1, count),
            Value::Array(choices) if name == "$or" => {
                let mut counts = choices.iter().filter_map(Value::as_object);
                counts.try_fold(0_usize, |sum, choice| {
                    sum.checked_add(combinations(choice, depth, count)?)
                })
            }
            // An empty list counts as one value here, because the pattern parser rejects it anyway.
            Value::Array(values) => count.checked_mul(values.len().max(1) * depth),
            _ => Some(count),
        })
}

/// Returns the attributes of a message as the object that filters compare. Binary values are
/// objects, so that no comparison matches them.
pub(crate) fn object(attributes: &BTreeMap<String, PublishedAttribute>) -> Value {
    let value = |one: &PublishedAttribute| match &*one.kind {
        // Harmless: an array that is not JSON is compared as a string.
        "String.Array" => hearth_core::json::from_accepted(one.value.as_bytes())
            .unwrap_or_else(|_| one.value.clone().into()),
        kind if kind.starts_with("Number") => {
            // Harmless: a number that JSON cannot express matches no numeric comparison.
            hearth_core::json::from_str(&one.value).unwrap_or(Value::Null)
        }
        _ if one.is_binary() => Value::Object(Map::new()),
        _ => one.value.clone().into(),
    };
    let all = attributes.iter();
    Value::Object(all.map(|(name, one)| (name.clone(), value(one))).collect())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn limits_of_sns_hold() {
        let list = |count: u32| json!((0..count).collect::<Vec<_>>());
        for (policy, is_for_body, expected) in [
            (json!({"a": list(150)}), false, None),
            (
                json!({"a": list(151)}),
                false,
                Some("FilterPolicy: Filter policy is too complex"),
            ),
            (
                json!({"a": list(100), "b": list(2)}),
                false,
                Some("FilterPolicy: Filter policy is too complex"),
            ),
            (json!({"a": {"b": list(75)}}), true, None),
            (
                json!({"a": {"b": list(76)}}),
                true,
                Some("FilterPolicy: Filter policy is too complex"),
            ),
            (
                json!({"a": {"b": ["c"]}}),
                false,
                Some("Filter policy scope MessageAttributes does not support nested filter policy"),
            ),
            (
                json!({"$or": [{"a": list(75)}, {"b": list(75)}]}),
                false,
                None,
            ),
            (
                json!({"a": "b"}),
                false,
                Some("FilterPolicy: \"a\" must be an object or an array"),
            ),
            (
                json!({"a":["1"],"b":["1"],"c":["1"],"d":["1"],"e":["1"],"f":["1"]}),
                false,
                Some("FilterPolicy: Filter policy can not have more than 5 keys"),
            ),
        ] {
            let parsed = FilterPolicy::parse(&policy.to_string(), is_for_body);
            assert_eq!(parsed.err().as_deref(), expected, "{policy}");
        }
    }

    #[test]
    fn filters_match_attributes_or_the_body() {
        let attribute = |kind: &str, value: &str| PublishedAttribute {
            kind: kind.to_owned(),
            value: value.to_owned(),
        };
        let attributes = BTreeMap::from([
            ("price".to_owned(), attribute("Number", "9.5")),
            (
                "kinds".to_owned(),
                attribute("String.Array", r#"["a","b"]"#),
            ),
            ("raw".to_owned(), attribute("Binary", "AgME")),
        ]);
        let attributes = object(&attributes);
        for (policy, is_for_body, passes) in [
            (r#"{"price":[{"numeric":["<",10]}]}"#, false, true),
            (r#"{"price":["9.5"]}"#, false, false),
            (r#"{"kinds":["b"]}"#, false, true),
            (r#"{"raw":["AgME"]}"#, false, false),
            (r#"{"missing":[{"exists":false}]}"#, false, true),
            (r#"{"order":{"id":[7]}}"#, true, true),
            (r#"{"price":[9.5]}"#, true, false),
        ] {
            let filter = FilterPolicy::parse(policy, is_for_body).unwrap();
            assert_eq!(
                filter
                    .accepts(r#"{"order":{"id":7}}"#, &attributes)
                    .unwrap(),
                passes,
                "{policy}"
            );
            assert!(!is_for_body || filter.accepts("no JSON", &attributes) == Ok(false));
        }
    }

    #[test]
    fn a_body_that_cannot_be_parsed_is_not_reported_as_no_match() {
        let filter = FilterPolicy::parse(r#"{"id":[7]}"#, true).unwrap();
        let body = format!(r#"{{"id":7,"a":{}{}}}"#, "[".repeat(200), "]".repeat(200));
        assert_eq!(filter.accepts(&body, &Value::Null), Ok(true));
        let body = format!(r#"{{"id":7,"a":[{}0]}}"#, r#"{"":0},"#.repeat(100_000));
        assert_eq!(filter.accepts(&body, &Value::Null), Err(LimitExceeded));
    }
}
