//! A message of the log as operators see it: its origin, its receiver, its attempts and its state.

use std::fmt::Write as _;

use anyhow::Context as _;
use hearth_core::events::{DELIVERIES, DeliveryDetails, EventDetails, FUNCTIONS};
use hearth_core::ids::{AccountId, UnixMs, timestamp};
use hearth_core::messages::{
    AttemptProgress, AttemptRecord, Message, MessageOutcome, MessagePhase,
};
use hearth_core::store::JsonBody;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The target type (`service/kind`) of SQS queues in the message log.
pub(super) const QUEUES: &str = "sqs/queue";

/// A message, in the form of the JSON that `hearth events` prints.
#[derive(Debug, Serialize)]
pub(super) struct MessageEntry {
    pub(super) request_id: String,
    account: AccountId,
    /// The service that delivers the message, such as `lambda`, `sns`, `eventbridge` or `sqs`.
    service: String,
    /// The caller, or the resource that sent the message, such as a rule or a topic.
    from: String,
    /// The receiver: a function, a subscription, a rule with the id of a target, or a queue.
    to: String,
    trace_id: String,
    accepted: UnixMs,
    progress: AttemptProgress,
    /// The latest attempts that did not complete the message.
    tried: Vec<AttemptRecord>,
    pub(super) phase: MessagePhase,
    details: JsonBody,
}

/// The details of a queue's message that operators see.
#[derive(Default, Deserialize)]
#[serde(default)]
struct QueueDetails {
    sender: String,
    /// The queue that dead-lettered the message.
    source: Option<String>,
    trace: Option<String>,
}

impl MessageEntry {
    /// Parses a message from the JSON that the message log returns.
    pub(super) fn read(json: &[u8]) -> anyhow::Result<Self> {
        let message: Message = serde_json::from_slice(json).context("a message cannot be read")?;
        let key = message.target.key;
        let mut entry = Self {
            request_id: message.id,
            account: message.target.account,
            service: key.kind.split('/').next().unwrap_or_default().to_owned(),
            from: String::new(),
            to: key.name,
            trace_id: String::new(),
            accepted: message.accepted,
            progress: message.progress,
            tried: message.tried,
            phase: message.phase,
            details: message.details,
        };
        let unreadable = "the details of a message cannot be read";
        match &*key.kind {
            FUNCTIONS => {
                let details: EventDetails = entry.details.read().context(unreadable)?;
                if let Some(qualifier) = details.qualifier {
                    write!(entry.to, ":{qualifier}")?;
                }
                (entry.from, entry.trace_id) = (details.source, details.trace_id);
            }
            DELIVERIES => {
                let details: DeliveryDetails = entry.details.read().context(unreadable)?;
                if let Some((service, to)) = entry.to.split_once('/') {
                    (entry.service, entry.to) = (service.to_owned(), to.to_owned());
                }
                if let Some(end) = details.failure {
                    let at = entry.accepted;
                    entry.tried.insert(0, AttemptRecord { at, end });
                }
                (entry.trace_id, entry.details) = (details.trace, details.details);
            }
            QUEUES => {
                let details: QueueDetails = entry.details.read().context(unreadable)?;
                let name = entry.to.split('/').next().unwrap_or_default();
                entry.to = name.to_owned();
                entry.from = details.source.unwrap_or(details.sender);
                entry.trace_id = details.trace.unwrap_or_default();
            }
            _ => {}
        }
        Ok(entry)
    }

    /// Whether this entry is a delivery or a dead letter that originates from the event or message
    /// `id`.
    pub(super) fn originates_from(&self, id: &str) -> bool {
        // Harmless: this only filters a search, and details that are not JSON name no origin.
        let details: Value = self.details.read().unwrap_or(Value::Null);
        let named = [&details["Event"]["event"], &details["message"]];
        let letter = self.request_id.split_once('/');
        named.into_iter().any(|own| own == id) || letter.is_some_and(|(own, _)| own == id)
    }

    /// Formats the message as a table row.
    pub(super) fn line(&self) -> String {
        format!(
            "{:<36}  {:<24}  {:<11}  {:<30}  {:>8}  {}",
            self.request_id,
            timestamp(self.accepted.0),
            self.service,
            self.to,
            self.progress.attempts,
            state(&self.phase),
        )
    }

    /// Formats all details that operators may need, one per line.
    pub(super) fn text(&self) -> anyhow::Result<String> {
        let details = serde_json::to_string(&self.details)?;
        let fields: [(&str, &str); 9] = [
            ("id", &*self.request_id),
            ("account", self.account.as_str()),
            ("service", &self.service),
            ("from", &self.from),
            ("to", &self.to),
            ("details", &details),
            ("trace", &self.trace_id),
            ("accepted", &timestamp(self.accepted.0)),
            ("attempts", &self.progress.attempts.to_string()),
        ];
        let mut text = String::new();
        for (name, value) in fields.iter().filter(|(_, value)| !value.is_empty()) {
            writeln!(text, "{name:<10}{value}")?;
        }
        for tried in &self.tried {
            writeln!(
                text,
                "{:<10}{}  {}",
                "tried",
                timestamp(tried.at.0),
                tried.end
            )?;
        }
        writeln!(text, "{:<10}{}", "state", state(&self.phase))?;
        Ok(text)
    }
}

/// The headers of the columns of [`MessageEntry::line`].
pub(super) fn headers() -> String {
    format!(
        "{:<36}  {:<24}  {:<11}  {:<30}  {:>8}  STATE",
        "ID", "ACCEPTED", "SERVICE", "TO", "ATTEMPTS"
    )
}

fn state(phase: &MessagePhase) -> String {
    match phase {
        MessagePhase::Queued { due } => format!("waits until {}", timestamp(due.0)),
        MessagePhase::Leased { holder, .. } => format!("runs, sent by gateway {holder}"),
        MessagePhase::Settled { at, end, .. } => {
            let end = match end {
                MessageOutcome::Delivered(condition) => condition,
                MessageOutcome::Dropped => "dropped: its receiver no longer exists",
            };
            format!("{end} at {}", timestamp(at.0))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(kind: &str, name: &str, details: &str, more: &str) -> anyhow::Result<MessageEntry> {
        let json = format!(
            r#"{{"number":1,"id":"r-1","target":{{"account":"123456789012","key":{{"kind":"{kind}","name":"{name}"}}}},"details":{details},"payload_bytes":2,"accepted":1574632367333,"progress":{{"counted_from":1574632367333,"attempts":2,"retryable_failures":0}},"epoch":7,"phase":{{"Settled":{{"at":1574632367999,"end":{{"Delivered":"RetriesExhausted"}},"failed":true}}}}{more}}}"#
        );
        MessageEntry::read(json.as_bytes())
    }

    #[test]
    fn each_kind_of_message_tells_where_it_came_from_and_how_it_ended() {
        let tried = r#","tried":[{"at":1574632367400,"end":"FunctionError"}]"#;
        let rule = "arn:aws:events:us-east-1:123456789012:rule/r";
        let table = [
            (
                (
                    "lambda/function",
                    "f",
                    format!(r#"{{"qualifier":"live","source":"{rule}","trace_id":"Root=1"}}"#),
                ),
                ("lambda", rule, "f:live", "Root=1", 1),
            ),
            (
                (
                    "hearth/delivery",
                    "sns/t/1",
                    r#"{"earlier":1,"details":{},"trace":"Root=2","failure":"No."}"#.into(),
                ),
                ("sns", "", "t/1", "Root=2", 2),
            ),
            (
                (
                    "sqs/queue",
                    "letters/x",
                    r#"{"sender":"me","source":"arn:q","trace":"Root=3"}"#.into(),
                ),
                ("sqs", "arn:q", "letters", "Root=3", 1),
            ),
        ];
        for ((kind, name, details), wanted) in table {
            let entry = read(kind, name, &details, tried).unwrap();
            let tried = entry.tried.len();
            let shown = (
                &*entry.service,
                &*entry.from,
                &*entry.to,
                &*entry.trace_id,
                tried,
            );
            assert_eq!(shown, wanted);
            let end = "RetriesExhausted at 2019-11-24T21:52:47.999Z";
            assert!(entry.line().ends_with(end), "{}", entry.line());
            let text = entry.text().unwrap();
            assert!(
                text.contains("2019-11-24T21:52:47.400Z  FunctionError\n"),
                "{text}"
            );
        }
        assert!(MessageEntry::read(b"{}").is_err());
    }
}
