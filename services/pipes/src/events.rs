//! Splits a batch into individual events in the format that pipes use. Unlike in a function's
//! event, the members of a Kinesis record are at the top level. Source:
//! <https://docs.aws.amazon.com/eventbridge/latest/userguide/eb-pipes-event-source.html>.

use serde_json::{Map, Value, json};

/// One event of a batch from the pipe's source.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct PipeEvent {
    /// The id with which a target reports that this event failed: "For Amazon SQS, this is the
    /// `messageId`. For Kinesis and DynamoDB, this is the `eventID`."
    pub(crate) id: String,
    /// The id with which the event source reader identifies the event, such as the sequence number
    /// of a stream record.
    pub(crate) key: String,
    pub(crate) value: Value,
}

/// Returns the events of a batch, which has the format of a function's event.
pub(crate) fn events(batch: &[u8]) -> Vec<PipeEvent> {
    let batch: Value = hearth_core::json::from_slice(batch).unwrap_or_default();
    let Value::Object(mut batch) = batch else {
        return Vec::new();
    };
    let of_broker = batch.remove("rmqMessagesByQueue");
    let of_broker = of_broker.or_else(|| batch.remove("records"));
    match (batch.remove("Records"), of_broker) {
        (Some(Value::Array(records)), _) => records.into_iter().map(event).collect(),
        (_, Some(Value::Object(partitions))) => partitions
            .into_iter()
            .flat_map(|(partition, records)| partition_events(&batch, &partition, records))
            .collect(),
        _ => Vec::new(),
    }
}

/// Returns the events of an Apache Kafka partition or a RabbitMQ queue. Each gets a copy of the
/// batch-level members.
fn partition_events(batch: &Map<String, Value>, partition: &str, records: Value) -> Vec<PipeEvent> {
    let records = match records {
        Value::Array(records) => records.into_iter(),
        _ => Vec::new().into_iter(),
    };
    let item = records.filter_map(|record| match record {
        Value::Object(item) => Some(item),
        _ => None,
    });
    item.map(|item| {
        let offset = item.get("offset").map(Value::to_string).unwrap_or_default();
        let mut value = batch.clone();
        value.insert("eventSourceKey".to_owned(), partition.into());
        value.extend(item);
        PipeEvent {
            id: offset.clone(),
            key: offset,
            value: value.into(),
        }
    })
    .collect()
}

fn event(mut record: Value) -> PipeEvent {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let id = ["messageId", "eventID"]
        .map(|name| text(&record[name]))
        .concat();
    let numbers = [
        &record["kinesis"]["sequenceNumber"],
        &record["dynamodb"]["SequenceNumber"],
    ];
    let number = numbers.map(text).concat();
    let nested = record
        .as_object_mut()
        .and_then(|record| record.remove("kinesis"));
    if let (Some(Value::Object(nested)), Some(record)) = (nested, record.as_object_mut()) {
        record.extend(nested);
    }
    PipeEvent {
        key: if number.is_empty() {
            id.clone()
        } else {
            number
        },
        id,
        value: record,
    }
}

/// Returns the response for the source's reader: the events that must be redelivered.
pub(crate) fn batch_response<'a>(failed: impl Iterator<Item = &'a PipeEvent>) -> String {
    let items = failed.map(|event| json!({ "itemIdentifier": event.key }));
    let mut response = Map::new();
    response.insert("batchItemFailures".to_owned(), items.collect());
    Value::Object(response).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_alone_and_flat() {
        let records = json!({"Records": [
            {"messageId": "m", "body": "b"},
            {"eventID": "shard:7", "kinesis": {"sequenceNumber": "7", "data": "aGk="}, "eventSource": "aws:kinesis"},
            {"eventID": "e", "dynamodb": {"SequenceNumber": "9"}},
        ]});
        let events = events(records.to_string().as_bytes());
        let ids = events.iter().map(|one| (one.id.as_str(), one.key.as_str()));
        assert_eq!(
            ids.collect::<Vec<_>>(),
            [("m", "m"), ("shard:7", "7"), ("e", "9")]
        );
        let flat = json!({
            "eventID": "shard:7", "sequenceNumber": "7", "data": "aGk=", "eventSource": "aws:kinesis",
        });
        assert_eq!(events[1].value, flat);
        let again = batch_response(events.iter().skip(2));
        assert_eq!(again, r#"{"batchItemFailures":[{"itemIdentifier":"9"}]}"#);
        assert!(super::events(b"[]").is_empty());
        let topic = json!({"eventSource": "SelfManagedKafka", "records": {"t-0": [{"offset": 5}]}});
        let events = super::events(topic.to_string().as_bytes());
        let event =
            json!({"eventSource": "SelfManagedKafka", "eventSourceKey": "t-0", "offset": 5});
        assert_eq!((events[0].key.as_str(), &events[0].value), ("5", &event));
        let queue =
            json!({"eventSource": "aws:rmq", "rmqMessagesByQueue": {"q::/": [{"data": "aGk="}]}});
        let events = super::events(queue.to_string().as_bytes());
        let event = json!({"eventSource": "aws:rmq", "eventSourceKey": "q::/", "data": "aGk="});
        assert_eq!((events[0].key.as_str(), &events[0].value), ("", &event));
    }
}
