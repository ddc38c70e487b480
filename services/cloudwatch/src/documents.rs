//! The documents that CloudWatch stores: alarms, their history items, and dashboards.

use hearth_core::store::DocumentType;
use hearth_kit::{Context, timestamp};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

/// The state of an alarm that has no data yet.
pub(crate) const INSUFFICIENT: &str = "INSUFFICIENT_DATA";
pub(crate) const OK: &str = "OK";
pub(crate) const ALARM: &str = "ALARM";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AlarmState {
    /// `OK`, `ALARM` or `INSUFFICIENT_DATA`.
    pub(crate) value: String,
    pub(crate) reason: String,
    /// The reason for the state, as machine-readable JSON.
    pub(crate) data: Option<String>,
    pub(crate) updated_ms: u64,
    /// The time at which the alarm entered this state, in milliseconds since 1970.
    pub(crate) transitioned_ms: u64,
}

/// An alarm. Its document has the alarm's name.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Alarm {
    /// The members of the request that created the alarm, without its tags.
    pub(crate) members: Map<String, Value>,
    pub(crate) updated_ms: u64,
    pub(crate) state: AlarmState,
    /// The ids of the alarm's latest state changes, newest last. A queued action runs only if its
    /// state change is listed here.
    pub(crate) changes: Vec<String>,
    /// The number of items added to the alarm's history so far.
    pub(crate) items: u64,
}

impl DocumentType for Alarm {
    const KIND: &'static str = "cloudwatch/alarm";
}

impl Alarm {
    pub(crate) fn is_composite(&self) -> bool {
        self.members.contains_key("AlarmRule")
    }

    /// Returns the alarm's type (metric or composite) by its name in AWS's API.
    pub(crate) fn kind(&self) -> &'static str {
        if self.is_composite() {
            "CompositeAlarm"
        } else {
            "MetricAlarm"
        }
    }

    /// Returns a string member of the request that created the alarm.
    pub(crate) fn text(&self, member: &str) -> Option<&str> {
        self.members.get(member).and_then(Value::as_str)
    }

    /// Whether the alarm may run its actions.
    pub(crate) fn has_actions(&self) -> bool {
        self.members.get("ActionsEnabled") != Some(&Value::Bool(false))
    }

    /// Returns the ARNs of the actions for a state.
    pub(crate) fn actions(&self, state: &str) -> Vec<String> {
        let member = match state {
            OK => "OKActions",
            ALARM => "AlarmActions",
            _ => "InsufficientDataActions",
        };
        let all = self.members.get(member).and_then(Value::as_array);
        let all = all.into_iter().flatten().filter_map(Value::as_str);
        all.map(str::to_owned).collect()
    }

    /// Returns the alarm as DescribeAlarms returns it.
    pub(crate) fn describe(&self, cx: &Context, name: &str) -> Map<String, Value> {
        let mut all = self.members.clone();
        let mut add = |member: &str, value: Value| all.insert(member.to_owned(), value);
        add("AlarmArn", arn(cx, name).into());
        add("ActionsEnabled", self.has_actions().into());
        let time = |at_ms: u64| json!(timestamp(at_ms));
        add("AlarmConfigurationUpdatedTimestamp", time(self.updated_ms));
        let state = &self.state;
        add("StateValue", state.value.as_str().into());
        add("StateReason", state.reason.as_str().into());
        add("StateUpdatedTimestamp", time(state.updated_ms));
        add("StateTransitionedTimestamp", time(state.transitioned_ms));
        if let Some(data) = &state.data {
            add("StateReasonData", data.as_str().into());
        }
        let lists = ["OKActions", "AlarmActions", "InsufficientDataActions"];
        let dimensions = (!self.is_composite()).then_some("Dimensions");
        for member in lists.into_iter().chain(dimensions) {
            all.entry(member).or_insert_with(|| json!([]));
        }
        all
    }
}

/// Returns the ARN of an alarm.
pub(crate) fn arn(cx: &Context, name: &str) -> String {
    cx.arn("cloudwatch", &format!("alarm:{name}"))
}

/// An item of an alarm's history. The document name consists of the alarm's name and a sequence
/// number. The number wraps around, so that new items overwrite the oldest ones.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct HistoryRecord {
    pub(crate) alarm: String,
    /// The type of the alarm.
    pub(crate) kind: String,
    pub(crate) at_ms: u64,
    /// The type of the history item: `ConfigurationUpdate`, `StateUpdate` or `Action`.
    pub(crate) about: String,
    pub(crate) summary: String,
    pub(crate) data: String,
}

impl DocumentType for HistoryRecord {
    const KIND: &'static str = "cloudwatch/history";
}

/// A dashboard. Its document has the dashboard's name.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Dashboard {
    pub(crate) body: String,
    pub(crate) modified_ms: u64,
}

impl DocumentType for Dashboard {
    const KIND: &'static str = "cloudwatch/dashboard";
}
