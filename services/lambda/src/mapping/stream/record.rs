//! The records of streams: as the services return them, and as functions get them.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hearth_core::Arn;
use hearth_core::ids::UnixMs;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::mapping::Filters;
use crate::mapping::delivery::RawObject;

/// A stream record, prepared for delivery to a function.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Record {
    /// The sequence number, which is unique in the shard.
    pub sequence: String,
    /// The time at which the stream received the record.
    pub at: UnixMs,
    /// The hash of the record's partition key. Records with the same key are processed in order.
    pub key: u64,
    /// The record serialized as an entry of the event's `Records` list. It is empty if the record
    /// does not pass the filters.
    pub json: String,
}

/// The stream and shard that records come from, as reported in each record of an event.
#[derive(Clone, Copy, Debug)]
pub struct RecordOrigin<'a> {
    /// The ARN that the mapping names.
    pub source_arn: &'a str,
    /// The id of the shard.
    pub shard: &'a str,
    /// The ARN of the function's role.
    pub role: &'a str,
}

/// A record as Kinesis returns it.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct KinesisRecord {
    sequence_number: String,
    approximate_arrival_timestamp: f64,
    /// The data in base64.
    #[serde(default)]
    data: String,
    #[serde(default)]
    partition_key: String,
}

/// A record as DynamoDB Streams returns it. Its fields are those of the event. Its images stay
/// raw, because a parsed page of them can take a hundred times its size.
#[derive(Clone, Debug, Deserialize)]
#[serde(try_from = "RawObject")]
pub struct DynamoDbRecord {
    members: RawObject,
    change: ChangeHeader,
}

/// The members of a DynamoDB change that determine its position, its age and its lane.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ChangeHeader {
    sequence_number: String,
    approximate_creation_date_time: f64,
    #[serde(default)]
    keys: Value,
}

impl TryFrom<RawObject> for DynamoDbRecord {
    type Error = serde_json::Error;

    fn try_from(mut members: RawObject) -> Result<Self, Self::Error> {
        let change = serde_json::from_str(members.get("dynamodb").unwrap_or("null"))?;
        // Lambda's events have `principalId` and `type` for the API's `PrincipalId` and `Type`.
        let identity: Value =
            hearth_core::json::from_str(members.get("userIdentity").unwrap_or("null"))?;
        if let Value::Object(identity) = identity {
            let renamed = identity.into_iter();
            let renamed: Map<String, Value> = renamed
                .map(|(name, value)| (lower_first(&name), value))
                .collect();
            members.insert("userIdentity", &Value::Object(renamed));
        }
        Ok(Self { members, change })
    }
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct KinesisEntry<'a> {
    kinesis: KinesisPart<'a>,
    event_source: &'static str,
    event_version: &'static str,
    #[serde(rename = "eventID")]
    event_id: String,
    event_name: &'static str,
    invoke_identity_arn: &'a str,
    aws_region: &'a str,
    #[serde(rename = "eventSourceARN")]
    event_source_arn: &'a str,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct KinesisPart<'a> {
    kinesis_schema_version: &'static str,
    partition_key: &'a str,
    sequence_number: &'a str,
    data: &'a str,
    approximate_arrival_timestamp: f64,
}

fn hash(key: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    key.hash(&mut hasher);
    hasher.finish()
}

/// Returns the time for a number of seconds since 1970, to the nearest millisecond.
pub(super) fn time(seconds: f64) -> UnixMs {
    let since = Duration::try_from_secs_f64(seconds + 0.000_5).unwrap_or(Duration::ZERO);
    UnixMs(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

fn region(arn: &str) -> &str {
    Arn::parts(arn).region
}

/// Returns a value as JSON.
pub(super) fn text(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("all keys of this JSON are strings")
}

impl KinesisRecord {
    /// Converts the Kinesis record to the form that a function receives. Filters match against the
    /// fields of `kinesis`, with the data parsed as JSON. "Lambda drops the record" if its data is
    /// not JSON and a filter inspects it.
    pub fn record(&self, origin: RecordOrigin<'_>, filters: &Filters) -> Record {
        let part = KinesisPart {
            kinesis_schema_version: "1.0",
            partition_key: &self.partition_key,
            sequence_number: &self.sequence_number,
            data: &self.data,
            approximate_arrival_timestamp: self.approximate_arrival_timestamp,
        };
        // Harmless: data that cannot be decoded passes, so it is not lost.
        let passes = filters.is_empty()
            || match STANDARD.decode(&self.data) {
                Ok(data) => filters.accept_payload(&part, "data", &data),
                Err(_) => true,
            };
        let entry = KinesisEntry {
            kinesis: part,
            event_source: "aws:kinesis",
            event_version: "1.0",
            event_id: format!("{}:{}", origin.shard, self.sequence_number),
            event_name: "aws:kinesis:record",
            invoke_identity_arn: origin.role,
            aws_region: region(origin.source_arn),
            event_source_arn: origin.source_arn,
        };
        Record {
            sequence: self.sequence_number.clone(),
            at: time(self.approximate_arrival_timestamp),
            key: hash(&self.partition_key),
            json: if passes { text(&entry) } else { String::new() },
        }
    }
}

impl DynamoDbRecord {
    /// Converts the DynamoDB Streams record to the form that a function receives.
    pub fn record(mut self, origin: RecordOrigin<'_>, filters: &Filters) -> Record {
        self.members
            .insert("eventSourceARN", &Value::from(origin.source_arn));
        let json = self.members.to_string();
        // Harmless: a record that cannot be parsed passes, so it is not lost.
        let passes = filters.is_empty()
            || match hearth_core::json::from_accepted::<Value>(json.as_bytes()) {
                Ok(entry) => filters.accept(&entry, None),
                Err(_) => true,
            };
        Record {
            at: time(self.change.approximate_creation_date_time),
            key: hash(&hearth_core::json::sorted_text(&self.change.keys)),
            sequence: self.change.sequence_number,
            json: if passes { json } else { String::new() },
        }
    }
}

fn lower_first(name: &str) -> String {
    let mut letters = name.chars();
    let first = letters.next().map(|first| first.to_ascii_lowercase());
    first.into_iter().chain(letters).collect()
}

#[cfg(test)]
mod tests {
    use hearth_core::fields::ModelFields;
    use serde_json::json;

    use super::*;

    fn filters(pattern: &str) -> Filters {
        let mut members = ModelFields::default();
        let criteria = json!({"Filters": [{"Pattern": pattern}]});
        members.put("FilterCriteria", Some(criteria));
        Filters::from_fields(&members)
    }

    const KINESIS: RecordOrigin<'_> = RecordOrigin {
        source_arn: "arn:aws:kinesis:eu-west-1:123456789012:stream/s",
        shard: "shardId-000000000001",
        role: "arn:aws:iam::123456789012:role/r",
    };

    fn kinesis(data: &[u8]) -> KinesisRecord {
        let record = json!({
            "SequenceNumber": "495", "ApproximateArrivalTimestamp": 1_607_497_475.25, "PartitionKey": "k",
            "Data": STANDARD.encode(data),
        });
        serde_json::from_value(record).unwrap()
    }

    #[test]
    fn a_record_of_kinesis_is_as_functions_know_it() {
        let record = kinesis(b"hi").record(KINESIS, &Filters::default());
        assert_eq!(
            (record.sequence.as_str(), record.at),
            ("495", UnixMs(1_607_497_475_250))
        );
        let entry: Value = serde_json::from_str(&record.json).unwrap();
        let expected = json!({
            "kinesis": {
                "kinesisSchemaVersion": "1.0", "partitionKey": "k", "sequenceNumber": "495", "data": "aGk=",
                "approximateArrivalTimestamp": 1_607_497_475.25,
            },
            "eventSource": "aws:kinesis", "eventVersion": "1.0", "eventID": "shardId-000000000001:495",
            "eventName": "aws:kinesis:record", "invokeIdentityArn": KINESIS.role, "awsRegion": "eu-west-1",
            "eventSourceARN": KINESIS.source_arn,
        });
        assert_eq!(entry, expected);
    }

    #[test]
    fn filters_look_into_the_data_of_kinesis() {
        for (pattern, data, expected) in [
            (r#"{"data":{"n":[1]}}"#, r#"{"n":1}"#, true),
            (r#"{"data":{"n":[1]}}"#, r#"{"n":2}"#, false),
            (r#"{"data":{"n":[{"exists":false}]}}"#, "text", false),
            (r#"{"partitionKey":["k"]}"#, "text", true),
        ] {
            let record = kinesis(data.as_bytes()).record(KINESIS, &filters(pattern));
            assert_eq!(!record.json.is_empty(), expected, "{pattern} {data}");
        }
    }

    #[test]
    fn a_record_of_a_table_is_as_functions_know_it() {
        let source = "arn:aws:dynamodb:eu-west-1:123456789012:table/t/stream/x";
        let origin = RecordOrigin {
            source_arn: source,
            ..KINESIS
        };
        let change = json!({
            "ApproximateCreationDateTime": 1_479_499_740, "Keys": {"id": {"S": "a"}}, "SequenceNumber": "111",
            "NewImage": {"id": {"S": "a"}, "n": {"N": "1"}},
        });
        let read = |pattern: Option<&str>| {
            let record = json!({
                "eventID": "e", "eventName": "REMOVE", "dynamodb": change,
                "userIdentity": {"PrincipalId": "dynamodb.amazonaws.com", "Type": "Service"},
            });
            let record: DynamoDbRecord = serde_json::from_value(record).unwrap();
            record.record(origin, &pattern.map(filters).unwrap_or_default())
        };
        let record = read(None);
        assert_eq!(
            (record.sequence.as_str(), record.at),
            ("111", UnixMs(1_479_499_740_000))
        );
        let entry: Value = serde_json::from_str(&record.json).unwrap();
        let expected = json!({
            "eventID": "e", "eventName": "REMOVE", "dynamodb": change, "eventSourceARN": source,
            "userIdentity": {"principalId": "dynamodb.amazonaws.com", "type": "Service"},
        });
        assert_eq!(entry, expected);
        let other = read(Some(r#"{"eventName":["INSERT"]}"#));
        assert_eq!((other.json.as_str(), other.key), ("", record.key));
        let same = r#"{"dynamodb":{"NewImage":{"n":{"N":["1"]}}}}"#;
        assert_eq!(read(Some(same)), record);
        let incomplete = json!({"dynamodb": {"SequenceNumber": "111"}});
        assert!(serde_json::from_value::<DynamoDbRecord>(incomplete).is_err());
    }
}
