//! The records and events of a topic of Apache Kafka. The offsets of a partition are its sequence
//! numbers.
//! Source: <https://docs.aws.amazon.com/lambda/latest/dg/with-kafka.html>.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hearth_core::ids::{UnixMs, timestamp};
use serde::Serialize;
use serde_json::{Value, json};

use super::lanes::Batch;
use super::record::{Record, text};
use crate::mapping::delivery::SourceBatch;
use crate::mapping::{Filters, Mapping, header};

/// The topic of a mapping.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KafkaTopic {
    pub name: String,
    /// The cluster's bootstrap servers, each as `host:port`.
    pub servers: Vec<String>,
    /// The ARN of an Amazon MSK cluster. `None`: the cluster is self-managed.
    arn: Option<String>,
}

/// A record as Apache Kafka returns it.
#[derive(Clone, Debug, Default)]
pub struct KafkaRecord {
    /// The number of the partition.
    pub partition: i32,
    /// The offset in the partition.
    pub offset: i64,
    /// The record's timestamp, in milliseconds since 1970.
    pub unix_ms: i64,
    /// The record's key. `None` if the producer set none.
    pub key: Option<Vec<u8>>,
    /// The record's payload. `None` if the producer set none.
    pub value: Option<Vec<u8>>,
    /// The record's headers, as names and values.
    pub headers: Vec<(String, Vec<u8>)>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct KafkaEventRecord<'a> {
    topic: &'a str,
    partition: i32,
    offset: i64,
    timestamp: i64,
    timestamp_type: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    headers: Vec<Value>,
}

impl KafkaTopic {
    /// Returns the topic of a mapping whose cluster has these servers.
    pub fn new(mapping: &Mapping, servers: Vec<String>) -> Self {
        let topics: Option<Vec<String>> = mapping.members.get("Topics");
        Self {
            name: topics.into_iter().flatten().next().unwrap_or_default(),
            servers,
            arn: mapping.source_arn.clone(),
        }
    }

    /// Returns the id of a partition, as it appears in events.
    pub fn shard(&self, partition: i32) -> String {
        format!("{}-{partition}", self.name)
    }

    /// Returns the event for a batch of a partition.
    pub fn event(&self, shard: &str, batch: &Batch) -> SourceBatch {
        let records: Vec<&str> = batch.records().map(|one| one.json.as_str()).collect();
        self.event_of(shard, &records)
    }

    fn event_of(&self, shard: &str, records: &[&str]) -> SourceBatch {
        let mut shared = match &self.arn {
            Some(arn) => vec![
                ("eventSource", "aws:kafka".to_owned()),
                ("eventSourceArn", arn.clone()),
            ],
            None => vec![("eventSource", "SelfManagedKafka".to_owned())],
        };
        shared.push(("bootstrapServers", self.servers.join(",")));
        SourceBatch::from_broker(shared, "records", shard, records)
    }

    /// Returns the part of a failure document that describes the batch. Source:
    /// <https://docs.aws.amazon.com/lambda/latest/dg/kafka-on-failure.html>.
    pub(super) fn batch_info(&self, shard: &str, batch: &Batch) -> Value {
        let (first, last) = (batch.records().next(), batch.records().last());
        let offset = |record: Option<&Record>| record.map(|record| record.sequence.clone());
        let time = |record: Option<&Record>| record.map(|record| timestamp(record.at.0));
        let mut info = json!({
            "batchSize": batch.records().count(),
            "bootstrapServers": self.servers.join(","),
            "payloadSize": batch.records().map(|one| one.json.len()).sum::<usize>(),
            "recordsInfo": {shard: {
                "firstRecordOffset": offset(first),
                "lastRecordOffset": offset(last),
                "firstRecordTimestamp": time(first),
                "lastRecordTimestamp": time(last),
            }},
        });
        if let Some(arn) = &self.arn {
            info["eventSourceArn"] = json!(arn);
        }
        info
    }

    /// Converts a Kafka record to the form that a function receives. Filters match against the
    /// value parsed as JSON: "Lambda drops the record" if its value is not JSON and a filter
    /// inspects it.
    pub fn record(&self, record: &KafkaRecord, filters: &Filters) -> Record {
        let encode = |bytes: &Option<Vec<u8>>| bytes.as_ref().map(|bytes| STANDARD.encode(bytes));
        let headers = record.headers.iter();
        let entry = KafkaEventRecord {
            topic: &self.name,
            partition: record.partition,
            offset: record.offset,
            timestamp: record.unix_ms,
            timestamp_type: "CREATE_TIME",
            key: encode(&record.key),
            value: encode(&record.value),
            headers: headers
                .map(|(name, value)| json!({ name: header(value) }))
                .collect(),
        };
        let value = record.value.as_deref().unwrap_or_default();
        let passes = filters.accept_payload(&entry, "value", value);
        Record {
            sequence: record.offset.to_string(),
            at: UnixMs(u64::try_from(record.unix_ms).unwrap_or(0)),
            // All records get the same key hash, because a Kafka partition is processed one batch
            // at a time.
            key: 0,
            json: if passes { text(&entry) } else { String::new() },
        }
    }
}

#[cfg(test)]
mod tests {
    use hearth_core::fields::ModelFields;

    use super::*;
    use crate::mapping::MappingRequestFields;
    use crate::mapping::delivery::reported_failures;
    use crate::mapping::stream::StreamRules;

    const CLUSTER: &str = "arn:aws:kafka:eu-west-1:123456789012:cluster/c/1-2";

    fn mapping(arn: Option<&str>, members: Value) -> Mapping {
        let mut fields = MappingRequestFields {
            source_arn: arn.map(str::to_owned),
            ..MappingRequestFields::default()
        };
        if arn.is_none() {
            let servers = json!({"Endpoints": {"KAFKA_BOOTSTRAP_SERVERS": ["a:9092", "b:9092"]}});
            fields.members.put("SelfManagedEventSource", Some(servers));
            let access =
                json!([{"Type": "VPC_SUBNET", "URI": "s"}, {"Type": "BASIC_AUTH", "URI": "x"}]);
            fields
                .members
                .put("SourceAccessConfigurations", Some(access));
        }
        fields.members.put("Topics", Some(["orders"]));
        for (name, value) in members.as_object().unwrap() {
            fields.members.put(name, Some(value));
        }
        Mapping::new("id", &"f".parse().unwrap(), &fields, UnixMs(1)).unwrap()
    }

    #[test]
    fn events_are_as_functions_know_them() {
        let own = mapping(None, json!({}));
        assert_eq!(own.access(), [("BASIC_AUTH".to_owned(), "x".to_owned())]);
        let record = KafkaRecord {
            partition: 1,
            offset: 15,
            unix_ms: 1_545_084_650_987,
            key: None,
            value: Some(b"hi".to_vec()),
            headers: vec![("h".to_owned(), vec![97, 255])],
        };
        let entry = json!({
            "topic": "orders", "partition": 1, "offset": 15, "timestamp": 1_545_084_650_987_u64,
            "timestampType": "CREATE_TIME", "value": "aGk=", "headers": [{"h": [97, -1]}],
        });
        let managed = mapping(Some(CLUSTER), json!({}));
        for (mapping, origin) in [
            (own, json!({"eventSource": "SelfManagedKafka"})),
            (
                managed,
                json!({"eventSource": "aws:kafka", "eventSourceArn": CLUSTER}),
            ),
        ] {
            let topic = KafkaTopic::new(&mapping, vec!["a:9092".to_owned(), "b:9092".to_owned()]);
            let record = topic.record(&record, &Filters::default());
            let seen = (record.sequence.as_str(), record.at.0);
            assert_eq!(seen, ("15", 1_545_084_650_987));
            let shard = topic.shard(1);
            let event: Value =
                serde_json::from_str(&topic.event_of(&shard, &[record.json.as_str()]).text())
                    .unwrap();
            let mut expected = origin;
            expected["bootstrapServers"] = json!("a:9092,b:9092");
            expected["records"] = json!({"orders-1": [&entry]});
            assert_eq!(event, expected);
        }
    }

    #[test]
    fn filters_look_into_the_value() {
        let mut members = ModelFields::default();
        let criteria = json!({"Filters": [{"Pattern": r#"{"value":{"n":[1]}}"#}]});
        members.put("FilterCriteria", Some(criteria));
        let filters = Filters::from_fields(&members);
        for (value, expected) in [(r#"{"n":1}"#, true), (r#"{"n":2}"#, false), ("text", false)] {
            let record = KafkaRecord {
                value: Some(value.as_bytes().to_vec()),
                ..KafkaRecord::default()
            };
            let record = KafkaTopic::default().record(&record, &filters);
            assert_eq!(!record.json.is_empty(), expected, "{value}");
        }
    }

    #[test]
    fn a_function_names_records_by_their_offsets() {
        let response = json!({"batchItemFailures": [{"itemIdentifier": {"partition": "orders-1", "offset": 16}}]});
        let failed = reported_failures(response.to_string().as_bytes());
        assert_eq!(failed, Some(["16".to_owned()].into()));
    }

    #[test]
    fn a_destination_limits_the_retries() {
        let queue = json!({"OnFailure": {"Destination": "arn:aws:sqs:eu-west-1:123456789012:q"}});
        for (members, retries_max, wait_ms) in [
            (json!({}), None, 500),
            (json!({"DestinationConfig": queue}), Some(10), 500),
            (
                json!({"DestinationConfig": queue, "MaximumRetryAttempts": 2, "MaximumBatchingWindowInSeconds": 0}),
                Some(2),
                0,
            ),
        ] {
            let mapping = mapping(None, members);
            let rules = StreamRules::from_mapping(&mapping);
            assert_eq!((rules.retries_max, rules.wait_ms), (retries_max, wait_ms));
        }
        let latest = mapping(None, json!({"StartingPosition": "LATEST"}));
        assert_eq!(StreamRules::from_mapping(&latest).since, None);
    }
}
