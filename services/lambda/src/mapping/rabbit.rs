//! The rules for mappings of RabbitMQ queues on Amazon MQ. They determine how many messages a
//! function gets at a time, and in which form. Source:
//! <https://docs.aws.amazon.com/lambda/latest/dg/with-mq.html>.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hearth_core::Backoff;
use hearth_core::limits::SYNC_REQUEST_MAX_BYTES;
use serde_json::{Map, Value, json};
use time::OffsetDateTime;
use time::format_description::BorrowedFormatItem;
use time::macros::format_description;

use super::delivery::SourceBatch;
use super::kind::BROKER_WAIT_MS;
use super::{Filters, Mapping};

/// The default batch size.
const BATCH_DEFAULT: usize = 100;
/// Bytes reserved in an event for everything but its messages.
const FRAME_BYTES: usize = 4_096;
/// The maximum total size, in bytes, of the messages that the broker may send before the function
/// has processed them (prefetch). The limit is Hearth's own. While message sizes are still unknown,
/// the total may be ten times as large.
const AHEAD_BYTES: usize = 2 * SYNC_REQUEST_MAX_BYTES;
/// The initial prefetch count, while message sizes are unknown.
const AHEAD_FIRST: usize = 10;
/// Minimum and maximum backoff after a function error.
const FAILED: Backoff = Backoff::from_millis(500, 30_000);

/// The names of a message's properties, in the order in which AWS's events list them. Properties
/// that are not set appear as `null`.
const PROPERTIES: [&str; 14] = [
    "contentType",
    "contentEncoding",
    "headers",
    "deliveryMode",
    "priority",
    "correlationId",
    "replyTo",
    "expiration",
    "messageId",
    "timestamp",
    "type",
    "userId",
    "appId",
    "clusterId",
];

/// The format of times in events: `Jan 1, 1970, 12:33:41 AM`.
const TIME: &[BorrowedFormatItem<'_>] = format_description!(
    "[month repr:short] [day padding:none], [year], [hour repr:12 padding:none]:[minute]:[second] [period case:upper]"
);

/// The settings of an event source mapping that reads a RabbitMQ queue.
#[derive(Clone, Debug, PartialEq)]
pub struct RabbitRules {
    /// The name of the queue.
    pub queue: String,
    /// The virtual host of the queue.
    pub virtual_host: String,
    /// The maximum number of messages per batch.
    pub batch_size: usize,
    /// The batching window: the longest time that a batch waits for more messages, in milliseconds.
    pub wait_ms: u64,
    filters: Filters,
    /// The ARN of the broker.
    arn: String,
}

/// A message as the broker sends it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RabbitMessage {
    /// The properties that the sender set, under the names that AWS's events use for them.
    pub properties: Map<String, Value>,
    /// Whether the broker sent the message before.
    pub redelivered: bool,
    pub data: Vec<u8>,
}

impl RabbitMessage {
    /// Returns the message as a function receives it.
    fn value(&self) -> Value {
        let unset = PROPERTIES.map(|name| (name.to_owned(), Value::Null));
        let mut properties: Map<String, Value> = unset.into_iter().collect();
        properties.extend(self.properties.clone());
        properties.insert("bodySize".to_owned(), self.data.len().into());
        json!({
            "basicProperties": properties,
            "redelivered": self.redelivered,
            "data": STANDARD.encode(&self.data),
        })
    }
}

impl RabbitRules {
    /// Returns the settings of a broker mapping.
    pub fn from_mapping(mapping: &Mapping) -> Self {
        let members = &mapping.members;
        let queues: Option<Vec<String>> = members.get("Queues");
        let host = mapping
            .access()
            .into_iter()
            .find(|(kind, _)| kind == "VIRTUAL_HOST");
        let window_s: Option<u64> = members.get("MaximumBatchingWindowInSeconds");
        Self {
            queue: queues.into_iter().flatten().next().unwrap_or_default(),
            virtual_host: host.map_or_else(|| "/".to_owned(), |(_, name)| name),
            batch_size: members.get("BatchSize").unwrap_or(BATCH_DEFAULT).max(1),
            wait_ms: window_s.map_or(BROKER_WAIT_MS, |seconds| seconds * 1_000),
            filters: Filters::from_fields(members),
            arn: mapping.source_arn.clone().unwrap_or_default(),
        }
    }

    /// Serializes a message as an event record, or returns `None` if the message does not pass the
    /// filters. The filters match against the message body parsed as JSON.
    pub fn record(&self, message: &RabbitMessage) -> Option<String> {
        let record = message.value();
        let passes = self.filters.accept_payload(&record, "data", &message.data);
        passes.then(|| record.to_string())
    }

    /// Whether a record of `record` bytes fits into an event that already has `bytes` bytes of
    /// records.
    pub fn fits(bytes: usize, record: usize) -> bool {
        bytes + record < SYNC_REQUEST_MAX_BYTES - FRAME_BYTES
    }

    /// Returns the event for some records.
    pub fn event(&self, records: &[String]) -> SourceBatch {
        let key = format!("{}::{}", self.queue, self.virtual_host);
        let shared = vec![
            ("eventSource", "aws:rmq".to_owned()),
            ("eventSourceArn", self.arn.clone()),
        ];
        let records: Vec<&str> = records.iter().map(String::as_str).collect();
        SourceBatch::from_broker(shared, "rmqMessagesByQueue", &key, &records)
    }

    /// Returns the prefetch count: how many unacknowledged messages the broker may send. `largest`
    /// is the size of the largest message in the last batch, if there was one. For small messages
    /// the count is at least two, so that a message that always fails does not block the next one.
    pub fn prefetch_count(&self, largest: Option<usize>) -> u16 {
        let max = match largest {
            Some(bytes) => AHEAD_BYTES / bytes.max(1),
            None => AHEAD_FIRST,
        };
        u16::try_from(max.clamp(1, self.batch_size.max(2))).unwrap_or(u16::MAX)
    }
}

/// The backoff state after function errors. Messages return to the queue and are redelivered in
/// smaller batches, so that one message that always fails does not block the others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FailureBackoff {
    /// The number of recent function errors, which determines the backoff. Successes lower it
    /// again.
    count: u32,
    /// The maximum size of the next batch. `None`: the mapping's batch size.
    size: Option<usize>,
}

impl FailureBackoff {
    /// Records the result of a batch with the given number of messages. Returns the delay, in
    /// milliseconds, before failed messages are requeued.
    pub fn on_batch(&mut self, is_ok: bool, messages: usize) -> u64 {
        if is_ok {
            self.count /= 2;
            self.size = self.size.map(|size| size.saturating_mul(2));
            return 0;
        }
        let pause_ms = FAILED.delay_ms(self.count);
        self.count = self.count.saturating_add(1);
        self.size = Some((messages / 2).max(1));
        pause_ms
    }

    /// Returns the maximum size of the next batch.
    pub fn batch_size(&self, rules: &RabbitRules) -> usize {
        self.size.unwrap_or(usize::MAX).min(rules.batch_size)
    }
}

/// Returns a time formatted as in AWS's events. Returns `null` for a time that is out of range.
// Harmless: the publisher chooses this property, and the message is delivered anyway.
pub fn time(unix_s: u64) -> Value {
    let seconds = i64::try_from(unix_s).unwrap_or(i64::MAX);
    let at = OffsetDateTime::from_unix_timestamp(seconds).ok();
    at.and_then(|at| at.format(TIME).ok()).into()
}

#[cfg(test)]
mod tests {
    use hearth_core::ids::UnixMs;

    use super::*;
    use crate::mapping::MappingRequestFields;

    const BROKER: &str = "arn:aws:mq:eu-west-1:123456789012:broker:pizza:b-1";

    fn rules(members: &Value) -> RabbitRules {
        let mut fields = MappingRequestFields {
            source_arn: Some(BROKER.to_owned()),
            ..MappingRequestFields::default()
        };
        for (name, value) in members.as_object().unwrap() {
            fields.members.put(name, Some(value));
        }
        let mapping = Mapping::new("id", &"f".parse().unwrap(), &fields, UnixMs(1));
        RabbitRules::from_mapping(&mapping.unwrap())
    }

    fn message(data: &[u8]) -> RabbitMessage {
        let properties =
            json!({"contentType": "text/plain", "headers": {"n": 10}, "timestamp": time(2_021)});
        RabbitMessage {
            properties: properties.as_object().unwrap().clone(),
            redelivered: true,
            data: data.to_vec(),
        }
    }

    /// The expected event is the example in AWS's guide, without the properties that differ only in
    /// their names.
    #[test]
    fn an_event_is_as_functions_know_it() {
        let access =
            json!([{"Type": "BASIC_AUTH", "URI": "s"}, {"Type": "VIRTUAL_HOST", "URI": "shop"}]);
        let rules = rules(&json!({"Queues": ["q"], "SourceAccessConfigurations": access}));
        assert_eq!((rules.batch_size, rules.wait_ms), (100, 500));
        let record = rules.record(&message(b"hi")).unwrap();
        let event: Value = serde_json::from_str(&rules.event(&[record]).text()).unwrap();
        let expected = json!({
            "eventSource": "aws:rmq", "eventSourceArn": BROKER,
            "rmqMessagesByQueue": {"q::shop": [{
                "basicProperties": {
                    "contentType": "text/plain", "contentEncoding": null, "headers": {"n": 10}, "deliveryMode": null,
                    "priority": null, "correlationId": null, "replyTo": null, "expiration": null, "messageId": null,
                    "timestamp": "Jan 1, 1970, 12:33:41 AM", "type": null, "userId": null, "appId": null,
                    "clusterId": null, "bodySize": 2,
                },
                "redelivered": true, "data": "aGk=",
            }]},
        });
        assert_eq!(event, expected);
        assert_eq!(time(u64::MAX), Value::Null);
    }

    #[test]
    fn filters_look_into_the_body() {
        let criteria = json!({"Filters": [{"Pattern": r#"{"data":{"n":[1]}}"#}]});
        let rules = rules(&json!({"Queues": ["q"], "FilterCriteria": criteria}));
        assert_eq!(rules.virtual_host, "/");
        for (data, expected) in [(r#"{"n":1}"#, true), (r#"{"n":2}"#, false), ("text", false)] {
            let record = rules.record(&message(data.as_bytes()));
            assert_eq!(record.is_some(), expected, "{data}");
        }
    }

    #[test]
    fn the_broker_sends_few_large_messages_ahead_and_a_batch_of_small_ones() {
        let rules = rules(&json!({"Queues": ["q"], "BatchSize": 200}));
        let ahead = [None, Some(100), Some(1 << 20), Some(64 << 20), Some(0)];
        let ahead = ahead.map(|largest| rules.prefetch_count(largest));
        assert_eq!(ahead, [10, 200, 12, 1, 200]);
        let single = self::rules(&json!({"Queues": ["q"], "BatchSize": 1}));
        assert_eq!(single.prefetch_count(None), 2);
    }

    #[test]
    fn batches_are_smaller_after_failures_and_grow_again() {
        let rules = rules(&json!({"Queues": ["q"], "BatchSize": 8}));
        let mut failures = FailureBackoff::default();
        let mut seen = Vec::new();
        for is_ok in [false, false, false, false, true, true, true] {
            let pause = failures.on_batch(is_ok, failures.batch_size(&rules));
            seen.push((pause, failures.batch_size(&rules)));
        }
        let expected = [
            (500, 4),
            (1_000, 2),
            (2_000, 1),
            (4_000, 1),
            (0, 2),
            (0, 4),
            (0, 8),
        ];
        assert_eq!(seen, expected);
    }
}
