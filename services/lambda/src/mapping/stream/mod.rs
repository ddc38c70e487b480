//! The rules for a mapping of a stream: DynamoDB Streams, Kinesis, or a topic of Apache Kafka,
//! whose partitions are read as shards. `shards` says which shards are read, and from which
//! position. `record` has the records as functions get them, and `topic` those of topics. `lanes`
//! decides which records a function gets together, what is retried and what is discarded.
//! `tumbling` has stateful windows. `outcome` parses a function's response. `failure` has the
//! document for the on-failure destination. `pace` has the pauses between reads. Source:
//! <https://docs.aws.amazon.com/lambda/latest/dg/with-kinesis.html>.

mod failure;
mod lanes;
mod outcome;
mod pace;
mod record;
mod shards;
mod topic;
mod tumbling;

pub use failure::{DiscardReason, DiscardedBatch, object_key};
use hearth_core::ids::UnixMs;
pub use lanes::{Batch, BatchAction, BatchJob, ClockReading, LastResponse, ShardLanes};
pub use outcome::BatchOutcome;
pub use pace::ReadPacer;
pub use record::{DynamoDbRecord, KinesisRecord, Record, RecordOrigin};
use serde_json::Value;
pub use shards::{SOURCE, Shard, ShardPosition, ShardProgress, next};
pub use topic::{KafkaRecord, KafkaTopic};

use super::kind::BROKER_WAIT_MS;
use super::{Filters, Mapping, SourceKind};

/// The default batch size.
const BATCH_DEFAULT: usize = 100;
/// The maximum number of retries for a topic with an on-failure destination: "When you configure
/// both infinite retries and an on-failure destination, Lambda automatically applies a maximum of
/// 10 retry attempts".
const TOPIC_RETRIES_MAX: u32 = 10;

/// The settings of an event source mapping that reads a stream.
#[derive(Clone, Debug, PartialEq)]
pub struct StreamRules {
    /// The maximum number of records per batch.
    pub batch_size: usize,
    /// The batching window: the longest time that a batch waits for more records, in milliseconds.
    pub wait_ms: u64,
    /// The maximum number of concurrent batches per shard: `ParallelizationFactor`.
    pub lanes: usize,
    /// The maximum number of retries. `None`: only the records' age limits retries.
    pub retries_max: Option<u32>,
    /// Age at which a record is discarded, milliseconds. `None`: never.
    pub age_max_ms: Option<u64>,
    /// Whether a failed batch is split in two.
    pub bisects: bool,
    /// Whether the function reports the records that it could not process.
    pub reports_failures: bool,
    /// Length of tumbling windows, milliseconds. `None`: there are none.
    pub tumbling_ms: Option<u64>,
    /// The time before which records are skipped. `None`: all records count.
    pub since: Option<UnixMs>,
    /// The filters of the records.
    pub filters: Filters,
    /// The ARN of the destination for discarded records.
    pub on_failure: Option<String>,
}

impl StreamRules {
    /// Returns the settings of a stream mapping.
    pub fn from_mapping(mapping: &Mapping) -> Self {
        let members = &mapping.members;
        let number = |name: &str| members.get::<i64>(name).and_then(|n| u64::try_from(n).ok());
        let seconds = |name: &str| number(name).map(|seconds| seconds * 1_000);
        let types: Vec<String> = members.get("FunctionResponseTypes").unwrap_or_default();
        let destinations: Value = members.get("DestinationConfig").unwrap_or_default();
        let on_failure = destinations["OnFailure"]["Destination"].as_str();
        let tumbling_ms = seconds("TumblingWindowInSeconds").filter(|ms| *ms > 0);
        // The state of a window passes from one batch to the next, so only one batch runs at a
        // time.
        let lanes = match tumbling_ms {
            None => members.get("ParallelizationFactor").unwrap_or(1),
            Some(_) => 1,
        };
        let is_topic = mapping.kind().is_ok_and(SourceKind::is_kafka);
        let wait_ms = if is_topic { BROKER_WAIT_MS } else { 0 };
        let on_failure = on_failure.filter(|arn| !arn.is_empty()).map(str::to_owned);
        let retries_max = number("MaximumRetryAttempts").and_then(|n| u32::try_from(n).ok());
        let is_bounded = is_topic && on_failure.is_some();
        Self {
            batch_size: members.get("BatchSize").unwrap_or(BATCH_DEFAULT).max(1),
            wait_ms: seconds("MaximumBatchingWindowInSeconds").unwrap_or(wait_ms),
            lanes: lanes.max(1),
            retries_max: retries_max.or_else(|| is_bounded.then_some(TOPIC_RETRIES_MAX)),
            age_max_ms: seconds("MaximumRecordAgeInSeconds"),
            bisects: members.get("BisectBatchOnFunctionError").unwrap_or(false),
            reports_failures: types.iter().any(|kind| kind == "ReportBatchItemFailures"),
            tumbling_ms,
            since: match ShardPosition::first(mapping) {
                // Skip old records by their time only for streams. Kafka timestamps are set by the
                // producers, so they do not reflect when a record arrived.
                ShardPosition::Since(at) if !is_topic => Some(at),
                ShardPosition::Since(_)
                | ShardPosition::Oldest
                | ShardPosition::After(_)
                | ShardPosition::End => None,
            },
            filters: Filters::from_fields(members),
            on_failure,
        }
    }

    /// Whether a record is older than the mapping's starting time. One second of tolerance is
    /// allowed, because DynamoDB reports record times only in whole seconds.
    pub fn is_before_start(&self, record: &Record) -> bool {
        self.since
            .is_some_and(|since| record.at.0.saturating_add(1_000) <= since.0)
    }
}

/// Returns the ARN of the stream that a mapping reads. The mapping's ARN may be that of a stream
/// consumer (`.../stream/name/consumer/name:time`), in which case the consumer part is removed.
pub fn stream_arn(source_arn: &str) -> &str {
    match SourceKind::from_source(Some(source_arn), &super::ModelFields::default()) {
        Ok(SourceKind::Kinesis) => source_arn.split("/consumer/").next().unwrap_or(source_arn),
        _ => source_arn,
    }
}
