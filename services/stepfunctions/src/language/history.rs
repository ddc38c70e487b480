//! The events of an execution's history.

use hearth_aws_protocol::validate::lower_camel;
use hearth_core::json;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

/// The members of details that hold an execution's data.
const DATA: [&str; 3] = ["input", "output", "assignedVariables"];
/// The approximate size of an event without its details.
const EVENT_BYTES: usize = 80;

/// An event as it is stored. The names are short, because each running execution has some.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Event {
    pub(crate) id: u32,
    /// The id of the event that led to this one, in the same branch.
    #[serde(rename = "p")]
    pub(crate) previous: u32,
    #[serde(rename = "t")]
    pub(crate) at_ms: u64,
    /// The type, such as `TaskScheduled`.
    #[serde(rename = "k")]
    pub(crate) kind: String,
    #[serde(rename = "d", default, skip_serializing_if = "Option::is_none")]
    pub(crate) details: Option<Map<String, Value>>,
}

impl Event {
    /// Creates an event. `details` is an object, whose null members are left out, or null.
    pub(super) fn new(id: u32, previous: u32, at_ms: u64, kind: String, details: Value) -> Self {
        let details = match details {
            Value::Object(members) => Some(
                members
                    .into_iter()
                    .filter(|(_, value)| !value.is_null())
                    .collect(),
            ),
            _ => None,
        };
        Self {
            id,
            previous,
            at_ms,
            kind,
            details,
        }
    }

    /// Returns the approximate size.
    pub(crate) fn bytes(&self) -> usize {
        fn size(value: &Value) -> usize {
            match value {
                Value::String(text) => text.len(),
                Value::Object(members) => members
                    .iter()
                    .map(|(name, member)| name.len() + size(member))
                    .sum(),
                _ => 0,
            }
        }
        EVENT_BYTES
            + self
                .details
                .iter()
                .flat_map(Map::values)
                .map(size)
                .sum::<usize>()
    }

    /// Returns the approximate memory, in which the details are a map.
    pub(crate) fn memory_bytes(&self) -> usize {
        let details = self.details.iter().flat_map(Map::values);
        EVENT_BYTES + json::OBJECT_BYTES + details.map(json::size_of).sum::<usize>()
    }

    /// Returns the details as the API and the logs show them.
    pub(crate) fn shown_details(&self, has_data: bool) -> Option<Map<String, Value>> {
        let mut details = self.details.clone()?;
        for name in DATA {
            if !has_data {
                details.shift_remove(name);
            } else if details.contains_key(name) {
                details.insert(format!("{name}Details"), json!({"truncated": false}));
            }
        }
        if !has_data {
            details.shift_remove("parameters");
        }
        Some(details)
    }

    /// Returns the event as a `HistoryEvent`.
    pub(crate) fn to_response(&self, has_data: bool) -> Value {
        let mut event = json!({
            "timestamp": hearth_kit::timestamp(self.at_ms),
            "type": self.kind,
            "id": self.id,
            "previousEventId": self.previous,
        });
        if let Some(details) = self.shown_details(has_data) {
            let shared = ["StateEntered", "StateExited"]
                .into_iter()
                .find(|end| self.kind.ends_with(end));
            event[lower_camel(shared.unwrap_or(&self.kind)) + "EventDetails"] = details.into();
        }
        event
    }

    /// Whether the event is logged at the level `ERROR`.
    pub(crate) fn is_error(&self) -> bool {
        ["Aborted", "Failed", "TimedOut", "FailStateEntered"]
            .iter()
            .any(|end| self.kind.ends_with(end))
    }
}
