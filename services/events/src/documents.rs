//! The documents that EventBridge stores. Events are not among them: they only pass through a bus,
//! or are kept in the message log by an archive.

use hearth_core::policy::Policy;
use hearth_kit::pattern::Pattern;
use hearth_kit::schedule::{Schedule, Utc};
use hearth_kit::{DocumentType, StoredDocument, WatchedDocument};
use serde::{Deserialize, Serialize};
use tracing::warn;

use crate::model::{DeadLetterConfig, LogConfig, Target};

/// A bus. The default bus has a document only if it has settings of its own.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Bus {
    pub(crate) description: Option<String>,
    pub(crate) key_id: Option<String>,
    pub(crate) dead_letters: Option<DeadLetterConfig>,
    pub(crate) logs: Option<LogConfig>,
    /// The resource policy as JSON.
    pub(crate) policy: Option<String>,
    pub(crate) created_ms: u64,
    pub(crate) modified_ms: u64,
}

impl DocumentType for Bus {
    const KIND: &'static str = "events/event-bus";
}

/// The settings of a bus that each event needs.
#[derive(Debug)]
pub(crate) struct BusView {
    pub(crate) policy: Option<Policy>,
    pub(crate) key_id: Option<String>,
}

impl WatchedDocument for Bus {
    type View = BusView;

    fn view(found: StoredDocument<Self>) -> BusView {
        let parse = |text: String| {
            hearth_core::json::from_str(&text).unwrap_or_else(|error| {
                warn!(%error, "a bus's policy cannot be read, so it denies all access");
                Policy::deny_all()
            })
        };
        BusView {
            policy: found.value.policy.map(parse),
            key_id: found.value.key_id,
        }
    }
}

/// A rule with its targets. The document name combines the bus name and the rule name.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Rule {
    pub(crate) pattern: Option<String>,
    pub(crate) schedule: Option<String>,
    pub(crate) state: String,
    pub(crate) description: Option<String>,
    pub(crate) role: Option<String>,
    /// The service that created the rule.
    pub(crate) managed_by: Option<String>,
    /// The id that the queued ticks (scheduled firings) of this rule carry. Each change of the
    /// schedule creates a new id, which invalidates the ticks that are already queued.
    pub(crate) ticks: String,
    /// The time from which the intervals of a `rate(...)` schedule are counted, in milliseconds
    /// since 1970.
    pub(crate) since_ms: u64,
    pub(crate) targets: Vec<Target>,
}

impl Rule {
    pub(crate) fn is_enabled(&self) -> bool {
        self.state != "DISABLED"
    }

    /// Returns the first scheduled time after a given time.
    pub(crate) fn next_tick(&self, after_ms: u64) -> Option<u64> {
        match Schedule::parse(self.schedule.as_deref()?)? {
            Schedule::Rate(every) => {
                let passed = after_ms.saturating_sub(self.since_ms) / every;
                self.since_ms.checked_add((passed + 1).checked_mul(every)?)
            }
            schedule => schedule.next(after_ms, &Utc),
        }
    }
}

impl DocumentType for Rule {
    const KIND: &'static str = hearth_kit::requests::EVENT_RULE_KIND;
}

/// The parts of a rule that a gateway keeps in memory to match events.
#[derive(Debug)]
pub(crate) struct RuleView {
    /// The name of the document.
    pub(crate) name: String,
    pub(crate) rule: Rule,
    /// The rule's event pattern. `None`: the rule is disabled or has no pattern.
    pub(crate) pattern: Option<Pattern>,
}

impl WatchedDocument for Rule {
    type View = RuleView;

    fn view(found: StoredDocument<Self>) -> Self::View {
        let (name, rule) = (found.name, found.value);
        let pattern = rule.pattern.as_deref().filter(|_| rule.is_enabled());
        let pattern = pattern.and_then(|text| stored_pattern(&name, text));
        RuleView {
            name,
            rule,
            pattern,
        }
    }
}

/// Parses the pattern of a rule or an archive. Without it, a rule matches no event, and an
/// archive's bus accepts none.
fn stored_pattern(name: &str, text: &str) -> Option<Pattern> {
    Pattern::read(text)
        .inspect_err(|error| warn!(name, ?error, "a stored event pattern cannot be read"))
        .ok()
}

/// An archive of the events of a bus.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Archive {
    /// The random name of the message log queue that holds the events.
    pub(crate) id: String,
    /// The name of the bus.
    pub(crate) bus: String,
    pub(crate) description: Option<String>,
    pub(crate) pattern: Option<String>,
    pub(crate) retention_days: i32,
    pub(crate) key_id: Option<String>,
    pub(crate) created_ms: u64,
    /// The name of the replay that is running.
    pub(crate) replay: Option<String>,
}

impl DocumentType for Archive {
    const KIND: &'static str = hearth_kit::requests::EVENT_ARCHIVE_KIND;
}

impl WatchedDocument for Archive {
    type View = (Self, Option<Pattern>);

    fn view(found: StoredDocument<Self>) -> Self::View {
        let pattern = found.value.pattern.as_deref();
        let pattern = pattern.and_then(|text| stored_pattern(&found.name, text));
        (found.value, pattern)
    }
}

/// A replay of an archive's events to their bus.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Replay {
    /// The name of the archive.
    pub(crate) archive: String,
    pub(crate) description: Option<String>,
    /// The ARN of the bus to which the events are replayed.
    pub(crate) bus_arn: String,
    /// The ARNs of the rules that get the events. An empty list means all rules.
    pub(crate) rules: Vec<String>,
    /// The start of the range of event times to replay, in milliseconds since 1970. `to_ms` is the
    /// end.
    pub(crate) from_ms: u64,
    pub(crate) to_ms: u64,
    pub(crate) state: String,
    pub(crate) started_ms: u64,
    pub(crate) ended_ms: Option<u64>,
    /// The time of the last event that was replayed.
    pub(crate) last_ms: Option<u64>,
    /// The number of events that the replay has not examined yet.
    pub(crate) left: Option<u64>,
}

impl DocumentType for Replay {
    const KIND: &'static str = "events/replay";
}

/// A connection, which defines how calls to API destinations authenticate. Its credentials are
/// stored in Secrets Manager.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Connection {
    /// The random part of the ARN.
    pub(crate) id: String,
    pub(crate) description: Option<String>,
    pub(crate) key_id: Option<String>,
    pub(crate) kind: String,
    /// The parameters as they are returned to clients, without secrets.
    pub(crate) shown: serde_json::Value,
    pub(crate) secret_arn: String,
    pub(crate) state: String,
    pub(crate) created_ms: u64,
    pub(crate) modified_ms: u64,
    pub(crate) authorized_ms: Option<u64>,
}

impl DocumentType for Connection {
    const KIND: &'static str = "events/connection";
}

/// An HTTP endpoint that events are sent to.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Destination {
    /// The random part of the ARN.
    pub(crate) id: String,
    pub(crate) description: Option<String>,
    pub(crate) connection_arn: String,
    pub(crate) endpoint: String,
    pub(crate) method: String,
    pub(crate) rate: i32,
    pub(crate) created_ms: u64,
    pub(crate) modified_ms: u64,
}

impl DocumentType for Destination {
    const KIND: &'static str = "events/api-destination";
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unreadable_policy_denies_all_access() {
        let value = Bus {
            policy: Some("{".to_owned()),
            ..Bus::default()
        };
        let view = Bus::view(StoredDocument {
            name: "bus".to_owned(),
            revision: 1,
            value,
            tags: [].into(),
            secret: None,
        });
        assert_eq!(view.policy, Some(Policy::deny_all()));
    }
}
