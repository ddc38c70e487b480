//! The rules for a mapping of an SQS queue. They determine how many messages a function gets at a
//! time, and in which form. Source:
//! <https://docs.aws.amazon.com/lambda/latest/dg/with-sqs.html>.

use std::collections::BTreeMap;
use std::time::Duration;

use hearth_core::Arn;
use hearth_core::limits::SYNC_REQUEST_MAX_BYTES;
use hearth_kit::requests::QueueMessage;
use serde::Serialize;
use serde_json::Value;

use super::delivery::SourceBatch;
use super::{Filters, Mapping, SourceKind};

/// The settings of an event source mapping that reads an SQS queue.
#[derive(Clone, Debug, PartialEq)]
pub struct QueueRules {
    /// The maximum number of messages per batch.
    pub batch_size: usize,
    /// The batching window: the longest time that a batch waits for more messages, in seconds.
    pub window_s: u64,
    /// The maximum number of concurrent batches.
    pub max_concurrency: usize,
    /// Whether messages are to be processed in the order of their arrival.
    pub keeps_order: bool,
    /// Whether the function reports the messages that it could not process.
    pub reports_failures: bool,
    /// The filters of the messages.
    pub filters: Filters,
}

/// The default maximum number of concurrent batches: "up to 1,250 concurrent invocations".
const CONCURRENCY_DEFAULT: usize = 1_250;
/// Time between the end of a batching window and the invocation, in seconds. It allows for the last
/// receive and a sandbox start.
const START_S: u64 = 2;

impl QueueRules {
    /// Returns the settings of a queue mapping.
    pub fn from_mapping(mapping: &Mapping) -> Self {
        let members = &mapping.members;
        let scaling: Value = members.get("ScalingConfig").unwrap_or_default();
        let max = scaling["MaximumConcurrency"].as_u64();
        let max = max.and_then(|max| usize::try_from(max).ok());
        let types: Vec<String> = members.get("FunctionResponseTypes").unwrap_or_default();
        Self {
            batch_size: members.get("BatchSize").unwrap_or(10).max(1),
            window_s: members
                .get("MaximumBatchingWindowInSeconds")
                .unwrap_or_default(),
            max_concurrency: max.unwrap_or(CONCURRENCY_DEFAULT).max(1),
            keeps_order: matches!(mapping.kind(), Ok(SourceKind::Sqs { fifo: true })),
            reports_failures: types.iter().any(|kind| kind == "ReportBatchItemFailures"),
            filters: Filters::from_fields(members),
        }
    }

    /// Returns the batching window in seconds, shortened so that the function can finish within
    /// `hidden`, the messages' visibility timeout. Otherwise the messages would be redelivered and
    /// processed again, and each redelivery brings them closer to the dead-letter queue.
    ///
    /// The function's timeout never shortens the window to less than one second, because few
    /// invocations use their whole timeout.
    pub fn window_within(&self, hidden: Duration, timeout_s: u32) -> u64 {
        let run_s = u64::from(timeout_s) + START_S;
        let left_s = hidden.as_secs().saturating_sub(run_s);
        self.window_s.min(left_s.max(1))
    }

    /// Returns how long after its messages were received a throttled batch may still start.
    /// `hidden` is the messages' visibility timeout.
    ///
    /// On AWS, "Lambda continues to retry the message until the message's timestamp exceeds your
    /// queue's visibility timeout". Hearth stops earlier by the function's timeout, so that the
    /// function also finishes in time. But it retries for at least half of `hidden`, because few
    /// invocations use their whole timeout, and messages that are never tried would end up in the
    /// dead-letter queue.
    pub fn latest_start(hidden: Duration, timeout_s: u32) -> Duration {
        let run = Duration::from_secs(timeout_s.into());
        hidden.saturating_sub(run).max(hidden / 2)
    }

    /// Returns how many more messages a batch waits for, and for how many seconds. Returns `None`
    /// if the batch is to be run now. The batch has `messages` messages and has waited for
    /// `waited_ms`. `bytes` is the size of the records, which contain more than the messages'
    /// bodies.
    ///
    /// "Lambda invokes your function when one of the following three criteria is met: the batching
    /// window reaches its maximum value, the batch size is met, the payload size reaches 6 MB."
    pub fn missing(
        &self,
        messages: usize,
        bytes: usize,
        window_s: u64,
        waited_ms: u64,
    ) -> Option<(usize, u64)> {
        let count = self.batch_size.saturating_sub(messages);
        let left_ms = (window_s * 1_000).saturating_sub(waited_ms);
        let is_over = count == 0 || left_ms == 0 || bytes >= SYNC_REQUEST_MAX_BYTES;
        (!is_over).then(|| (count, left_ms.div_ceil(1_000)))
    }

    /// Whether to send the next event of a batch that had to be split into several events.
    ///
    /// `is_done` says whether the function processed all messages of the previous event. If it did
    /// not, a FIFO queue's batch stops, because no message may overtake one that will be
    /// redelivered.
    ///
    /// `hidden` is the messages' remaining visibility timeout. The next invocation may start even
    /// if it could finish after that, because messages that are never tried would end up in the
    /// dead-letter queue.
    pub fn should_continue(&self, is_done: bool, hidden: Duration) -> bool {
        (is_done || !self.keeps_order) && !hidden.is_zero()
    }
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Record<'a> {
    message_id: &'a str,
    receipt_handle: &'a str,
    body: &'a str,
    attributes: &'a BTreeMap<String, String>,
    message_attributes: BTreeMap<&'a str, RecordAttribute<'a>>,
    /// The MD5 of the sender's attributes. It is `null` for a message without attributes.
    md5_of_message_attributes: Option<&'a str>,
    md5_of_body: &'a str,
    event_source: &'static str,
    #[serde(rename = "eventSourceARN")]
    event_source_arn: &'a str,
    aws_region: &'a str,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct RecordAttribute<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    string_value: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    binary_value: Option<&'a str>,
    string_list_values: [(); 0],
    binary_list_values: [(); 0],
    data_type: &'a str,
}

/// Serializes a message as one entry of the `Records` list in a function's event.
fn event_record(message: &QueueMessage, queue_arn: &str) -> String {
    let message_attributes = message.message_attributes.iter().map(|(name, value)| {
        let value = RecordAttribute {
            string_value: value.string_value.as_deref(),
            binary_value: value.binary_value.as_deref(),
            string_list_values: [],
            binary_list_values: [],
            data_type: &value.data_type,
        };
        (name.as_str(), value)
    });
    let record = Record {
        message_id: &message.message_id,
        receipt_handle: &message.receipt_handle,
        body: &message.body,
        attributes: &message.attributes,
        message_attributes: message_attributes.collect(),
        md5_of_message_attributes: message.md5_of_attributes.as_deref(),
        md5_of_body: &message.md5_of_body,
        event_source: "aws:sqs",
        event_source_arn: queue_arn,
        aws_region: Arn::parts(queue_arn).region,
    };
    serde_json::to_string(&record).expect("all keys of this JSON are strings")
}

/// Whether the message matches the filters. Filters can look into a body that is a JSON object.
/// They treat any other body as a text.
fn matches_filters(message: &QueueMessage, filters: &Filters, record: &str) -> bool {
    if filters.is_empty() {
        return true;
    }
    // Harmless: the filters cannot be evaluated, so the message is delivered.
    let Ok(record) = hearth_core::json::from_str::<Value>(record) else {
        return true;
    };
    let body = &message.body;
    if !body.trim_start().starts_with('{') && hearth_core::json::is_well_formed(body) {
        filters.accept(&record, None)
    } else {
        filters.accept_payload(&record, "body", body.as_bytes())
    }
}

/// SQS messages that are sent to a function together. The batch grows as messages arrive.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Batch {
    /// Each message with its serialized event record. Message fields that were needed only to build
    /// the record are cleared.
    pub messages: Vec<(String, QueueMessage)>,
    /// The total size of the serialized records, in bytes.
    pub bytes: usize,
}

impl Batch {
    /// Adds the messages that pass the filters. Returns the others, which are to be deleted from
    /// the queue.
    ///
    /// "If you're using batching windows, Lambda applies your filter criteria to each new event to
    /// determine whether to add it to the current batch."
    pub fn add(
        &mut self,
        received: Vec<QueueMessage>,
        filters: &Filters,
        queue_arn: &str,
    ) -> Vec<QueueMessage> {
        let mut dropped = Vec::new();
        for mut message in received {
            let record = event_record(&message, queue_arn);
            if matches_filters(&message, filters, &record) {
                message.body = String::new();
                message.message_attributes = BTreeMap::new();
                self.bytes += record.len();
                self.messages.push((record, message));
            } else {
                dropped.push(message);
            }
        }
        dropped
    }
}

/// Packs serialized records into events, in order, with as many records per event as fit into an
/// invocation request. Each event is returned with the index that follows its last record.
pub fn events(records: &[String]) -> Vec<(usize, SourceBatch)> {
    const FRAME: usize = r#"{"Records":[]}"#.len();
    let mut events = Vec::new();
    let mut begin = 0;
    while begin < records.len() {
        let mut bytes = FRAME;
        let fitting = records[begin..].iter().take_while(|record| {
            bytes += record.len() + 1;
            bytes <= SYNC_REQUEST_MAX_BYTES
        });
        // Take at least one record. If that record alone is too large, the invocation is rejected
        // later.
        let end = begin + fitting.count().max(1);
        let some: Vec<&str> = records[begin..end].iter().map(String::as_str).collect();
        events.push((end, SourceBatch::from_records(&some, "}")));
        begin = end;
    }
    events
}

#[cfg(test)]
mod tests {
    use hearth_core::fields::ModelFields;
    use hearth_core::ids::UnixMs;
    use serde_json::json;

    use super::*;
    use crate::mapping::MappingRequestFields;

    const ARN: &str = "arn:aws:sqs:eu-west-1:123456789012:q";

    fn message(id: &str, body: &str) -> QueueMessage {
        let message = json!({
            "MessageId": id, "ReceiptHandle": "r", "MD5OfBody": "m", "Body": body,
            "Attributes": {"ApproximateReceiveCount": "1"},
            "MessageAttributes": {"a": {"DataType": "String", "StringValue": "x"}},
        });
        serde_json::from_value(message).unwrap()
    }

    #[test]
    fn a_record_is_as_functions_know_it() {
        let record: Value = serde_json::from_str(&event_record(&message("1", "hi"), ARN)).unwrap();
        let expected = json!({
            "messageId": "1", "receiptHandle": "r", "body": "hi", "md5OfBody": "m", "md5OfMessageAttributes": null,
            "attributes": {"ApproximateReceiveCount": "1"},
            "messageAttributes": {"a": {"stringValue": "x", "stringListValues": [], "binaryListValues": [], "dataType": "String"}},
            "eventSource": "aws:sqs", "eventSourceARN": ARN, "awsRegion": "eu-west-1",
        });
        assert_eq!(record, expected);
    }

    fn waiting(window_s: u64) -> QueueRules {
        QueueRules {
            batch_size: 3,
            window_s,
            max_concurrency: 1,
            keeps_order: false,
            reports_failures: false,
            filters: Filters::default(),
        }
    }

    #[test]
    fn the_batching_window_leaves_time_for_a_run() {
        for (window_s, hidden_s, timeout_s, expected) in [
            (20, 120, 3, 20),
            (300, 30, 3, 25),
            (300, 30, 30, 1),
            (300, 0, 3, 1),
            (0, 30, 3, 0),
        ] {
            let hidden = Duration::from_secs(hidden_s);
            let window = waiting(window_s).window_within(hidden, timeout_s);
            assert_eq!(window, expected, "{window_s} {hidden_s} {timeout_s}");
        }
    }

    #[test]
    fn a_batch_waits_for_its_function_however_long_that_may_run() {
        for (hidden_s, timeout_s, expected) in [
            (180, 30, 150),
            (30, 3, 27),
            (30, 30, 15),
            (30, 900, 15),
            (0, 3, 0),
        ] {
            let hidden = Duration::from_secs(hidden_s);
            let latest = QueueRules::latest_start(hidden, timeout_s);
            assert_eq!(latest.as_secs(), expected, "{hidden_s} {timeout_s}");
        }
    }

    #[test]
    fn a_batch_ends_by_count_by_time_and_by_size() {
        let rules = waiting(5);
        let table = [
            (1, 9, 0, Some((2, 5))),
            (2, 9, 4_999, Some((1, 1))),
            (1, 9, 5_000, None),
            (3, 9, 0, None),
            (2, SYNC_REQUEST_MAX_BYTES - 1, 0, Some((1, 5))),
            (2, SYNC_REQUEST_MAX_BYTES, 0, None),
        ];
        for (messages, bytes, waited_ms, expected) in table {
            assert_eq!(
                rules.missing(messages, bytes, rules.window_s, waited_ms),
                expected,
                "{messages} of {bytes} bytes after {waited_ms} ms"
            );
        }
        assert_eq!(rules.missing(1, 9, 0, 0), None);
    }

    #[test]
    fn nothing_overtakes_what_failed_where_an_order_is_kept() {
        let rules = |arn: &str| {
            let members = MappingRequestFields {
                source_arn: Some(arn.to_owned()),
                ..MappingRequestFields::default()
            };
            let mapping = Mapping::new("id", &"f".parse().unwrap(), &members, UnixMs(1));
            QueueRules::from_mapping(&mapping.unwrap())
        };
        let (fifo, plain) = (rules(&format!("{ARN}.fifo")), rules(ARN));
        for (is_done, hidden_ms, by_fifo, by_plain) in [
            (true, 1, true, true),
            (false, 1, false, true),
            (true, 0, false, false),
        ] {
            let hidden = Duration::from_millis(hidden_ms);
            let go_on = [&fifo, &plain].map(|rules| rules.should_continue(is_done, hidden));
            assert_eq!(go_on, [by_fifo, by_plain], "{is_done} {hidden_ms}");
        }
    }

    #[test]
    fn filters_look_into_bodies_that_are_objects() {
        let table = [
            (r#"{"body":{"n":[1]}}"#, r#"{"n": 1}"#, true),
            (r#"{"body":{"n":[1]}}"#, "1", false),
            (r#"{"body":["hi"]}"#, "hi", true),
            (r#"{"body":["hi"]}"#, r#"{"n": 1}"#, false),
            (r#"{"body":{"n":[{"exists":false}]}}"#, r#"{"m": 1}"#, true),
            (r#"{"body":{"n":[{"exists":false}]}}"#, "hi", false),
            (
                r#"{"messageAttributes":{"a":{"stringValue":["x"]}}}"#,
                "",
                true,
            ),
        ];
        for (pattern, body, expected) in table {
            let mut members = ModelFields::default();
            members.put(
                "FilterCriteria",
                Some(json!({"Filters": [{"Pattern": pattern}]})),
            );
            let message = message("1", body);
            let passes = matches_filters(
                &message,
                &Filters::from_fields(&members),
                &event_record(&message, ARN),
            );
            assert_eq!(passes, expected, "{pattern} {body}");
        }
    }

    #[test]
    fn a_batch_waits_for_as_many_messages_as_pass() {
        let mut members = ModelFields::default();
        let criteria = json!({"Filters": [{"Pattern": r#"{"body":["good"]}"#}]});
        members.put("FilterCriteria", Some(criteria));
        let received = ["good", "bad", "good"].map(|body| message(body, body));
        let record = event_record(&received[0], ARN);
        let mut batch = Batch::default();
        let dropped = batch.add(received.into(), &Filters::from_fields(&members), ARN);
        assert_eq!(dropped, [message("bad", "bad")]);
        let records: Vec<&String> = batch.messages.iter().map(|(record, _)| record).collect();
        assert_eq!(records, [&record, &record]);
        assert_eq!(batch.bytes, 2 * record.len());
        let missing = waiting(5).missing(batch.messages.len(), batch.bytes, 5, 0);
        assert_eq!(missing, Some((1, 5)));
    }

    #[test]
    fn an_event_has_as_many_records_as_a_request_holds() {
        let record = "x".repeat(SYNC_REQUEST_MAX_BYTES / 2 - 100);
        let records = vec![record; 5];
        let events = events(&records);
        let ends: Vec<usize> = events.iter().map(|(end, _)| *end).collect();
        assert_eq!(ends, [2, 4, 5]);
        assert!(
            events
                .iter()
                .all(|(_, batch)| batch.event.len() <= SYNC_REQUEST_MAX_BYTES)
        );
        assert!(super::events(&[]).is_empty());
    }
}
