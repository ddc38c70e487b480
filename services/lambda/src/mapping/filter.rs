//! The filters of a mapping. `hearth_kit::pattern` implements their pattern language. Source:
//! <https://docs.aws.amazon.com/lambda/latest/dg/invocation-eventfiltering.html>.

use hearth_kit::pattern::{NormalizedEvent, Pattern};
use serde::Serialize;
use serde_json::Value;
use serde_json::value::RawValue;

use super::ModelFields;

/// The filters of a mapping. An event passes if it matches one of them. An unreadable pattern is
/// `None`. No reader starts for such a mapping, so its events stay in the source.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Filters(Vec<Option<Pattern>>);

impl Filters {
    /// Returns the filters in a mapping's fields. Without filters, every event passes.
    pub fn from_fields(members: &ModelFields) -> Self {
        let Some(criteria) = members.get::<Value>("FilterCriteria") else {
            return Self(Vec::from_iter(
                members.has("FilterCriteria").then_some(None),
            ));
        };
        let filters = criteria["Filters"].as_array().into_iter().flatten();
        // Harmless: `are_valid` reports an unreadable pattern.
        let read = |filter: &Value| Pattern::read(filter["Pattern"].as_str()?).ok();
        Self(filters.map(read).collect())
    }

    /// Whether there is no filter.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the number of filters.
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether all filter patterns are valid.
    pub(crate) fn are_valid(&self) -> bool {
        self.0.iter().all(Option::is_some)
    }

    /// Whether an event passes the filters.
    ///
    /// `text` names a field of the event whose content is not JSON. A pattern for fields inside
    /// that field never matches, even if it tests for a missing field: "If there is a mismatch,
    /// Lambda drops the message." An event that is too large to match passes, so that it is not
    /// lost.
    pub fn accept(&self, event: &Value, text: Option<&str>) -> bool {
        let event = NormalizedEvent::from(event);
        let matches = |pattern: &Pattern| pattern.matches_with_text(&event, text) != Ok(false);
        self.is_empty() || self.0.iter().flatten().any(matches)
    }

    /// Whether an event passes the filters, with its field `name` replaced by the JSON in `payload`.
    /// A payload that is too complex to parse passes.
    pub(super) fn accept_payload(
        &self,
        event: &impl Serialize,
        name: &str,
        payload: &[u8],
    ) -> bool {
        if self.is_empty() {
            return true;
        }
        let body = hearth_core::json::from_accepted::<Value>(payload);
        let is_json = || serde_json::from_slice::<&RawValue>(payload).is_ok();
        // Harmless: if the filters cannot be evaluated, the event is delivered.
        match (serde_json::to_value(event), body) {
            (Ok(mut event), Ok(body)) => {
                event[name] = body;
                self.accept(&event, None)
            }
            (Ok(event), _) if !is_json() => self.accept(&event, Some(name)),
            _ => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn one_filter_of_several_is_enough_and_none_is_no_filter() {
        let mut members = ModelFields::default();
        assert!(Filters::from_fields(&members).accept(&json!({}), None));
        let criteria = json!({"Filters": [
            {"Pattern": r#"{"a":[1]}"#}, {"Pattern": r#"{"a":[2]}"#},
        ]});
        members.put("FilterCriteria", Some(criteria));
        let filters = Filters::from_fields(&members);
        assert!(filters.accept(&json!({"a": 2}), None));
        assert!(!filters.accept(&json!({"a": 3}), None));
        assert!(filters.accept(&json!({"a": vec![3; 2_000_000]}), None));
    }

    #[test]
    fn a_payload_that_is_too_complex_passes_but_a_pattern_must_be_valid() {
        let filters = |pattern: &str| {
            let mut members = ModelFields::default();
            members.put(
                "FilterCriteria",
                Some(json!({"Filters": [{"Pattern": pattern}]})),
            );
            Filters::from_fields(&members)
        };
        assert!(!filters(r#"{"a":3}"#).are_valid());
        let truncated = serde_json::from_value(json!({"FilterCriteria": "{"})).unwrap();
        assert!(!Filters::from_fields(&truncated).are_valid());
        let dense = format!(
            r#"{{"n":1,"l":[{}]}}"#,
            vec![r#"{"":0}"#; 100_000].join(",")
        );
        let (filters, event) = (filters(r#"{"data":{"n":[1]}}"#), json!({"data": ""}));
        assert!(filters.accept_payload(&event, "data", dense.as_bytes()));
        assert!(!filters.accept_payload(&event, "data", b"text"));
        assert!(!filters.accept_payload(&event, "data", br#"{"n":2,"s":"\ud83d"}"#));
    }
}
