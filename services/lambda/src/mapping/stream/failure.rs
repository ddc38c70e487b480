//! The document sent to the on-failure destination for discarded records. The fields and their
//! order are recorded from AWS. A pipe's document has only the pipe and the reason. Source:
//! <https://docs.aws.amazon.com/lambda/latest/dg/kinesis-on-failure-destination.html>.

use hearth_core::Arn;
use hearth_core::ids::{UnixMs, timestamp, timestamp_in_seconds};
use serde::Serialize;
use serde_json::Value;

use super::RecordOrigin;
use super::lanes::Batch;
use super::topic::KafkaTopic;

/// Why records are discarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiscardReason {
    /// The function failed on every allowed attempt.
    RetryAttemptsExhausted,
    /// The records are too old.
    RecordAgeExceeded,
    /// A Kafka record is larger than the maximum event size.
    MaximumPayloadSizeExceeded,
}

impl DiscardReason {
    /// All reasons.
    pub const ALL: [Self; 3] = [
        Self::RetryAttemptsExhausted,
        Self::RecordAgeExceeded,
        Self::MaximumPayloadSizeExceeded,
    ];

    /// Returns the labels of the reason in Prometheus metrics.
    pub fn labels(self) -> Vec<(&'static str, String)> {
        vec![("reason", format!("{self:?}"))]
    }
}

/// A batch of stream records that is discarded, with the details for the on-failure destination.
#[derive(Clone, Copy, Debug)]
pub struct DiscardedBatch<'a> {
    /// The time at which the records were discarded.
    pub at: UnixMs,
    /// Why the records are discarded.
    pub condition: DiscardReason,
    /// The discarded records.
    pub batch: &'a Batch,
    /// The stream and the shard that the records come from.
    pub origin: RecordOrigin<'a>,
    /// The ARN of the function with the qualifier of the mapping, or the ARN of the pipe.
    pub receiver_arn: &'a str,
    /// The request id to report if the records were never sent to the function.
    pub request_id: &'a str,
    /// The topic, if the source is a cluster of Apache Kafka.
    pub topic: Option<&'a KafkaTopic>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct FailureDocument<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    context: Option<PipeContext<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    request_context: Option<RequestContext<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    response_context: Option<ResponseContext<'a>>,
    version: &'static str,
    timestamp: String,
    #[serde(rename = "KinesisBatchInfo", skip_serializing_if = "Option::is_none")]
    kinesis: Option<BatchInfo<'a>>,
    #[serde(rename = "DDBStreamBatchInfo", skip_serializing_if = "Option::is_none")]
    dynamodb: Option<BatchInfo<'a>>,
    #[serde(rename = "KafkaBatchInfo", skip_serializing_if = "Option::is_none")]
    kafka: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    payload: Option<&'a str>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct PipeContext<'a> {
    partner_resource_arn: &'a str,
    condition: String,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct RequestContext<'a> {
    request_id: &'a str,
    function_arn: &'a str,
    condition: String,
    approximate_invoke_count: u32,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ResponseContext<'a> {
    status_code: u16,
    executed_version: &'a str,
    /// The kind of function error. It is `null` if the function returned normally but reported
    /// failed records.
    function_error: Option<&'a str>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct BatchInfo<'a> {
    shard_id: &'a str,
    start_sequence_number: &'a str,
    end_sequence_number: &'a str,
    approximate_arrival_of_first_record: String,
    approximate_arrival_of_last_record: String,
    batch_size: usize,
    stream_arn: &'a str,
}

impl DiscardedBatch<'_> {
    /// Serializes the failure document as JSON. `event` is the whole event with the records, which
    /// is included only for S3 destinations.
    pub fn document(&self, event: Option<&str>) -> String {
        let is_kinesis = Arn::parts(self.origin.source_arn).service == "kinesis";
        let time = |at: UnixMs| {
            if is_kinesis {
                timestamp(at.0)
            } else {
                timestamp_in_seconds(at.0)
            }
        };
        let (first, last) = (self.batch.records().next(), self.batch.records().last());
        let info = first.zip(last).map(|(first, last)| BatchInfo {
            shard_id: self.origin.shard,
            start_sequence_number: &first.sequence,
            end_sequence_number: &last.sequence,
            approximate_arrival_of_first_record: time(first.at),
            approximate_arrival_of_last_record: time(last.at),
            batch_size: self.batch.records().count(),
            stream_arn: self.origin.source_arn,
        });
        let kafka = self.topic;
        let kafka = kafka.map(|topic| topic.batch_info(self.origin.shard, self.batch));
        let info = info.filter(|_| kafka.is_none());
        let (kinesis, dynamodb) = if is_kinesis {
            (info, None)
        } else {
            (None, info)
        };
        let is_exhausted = self.condition == DiscardReason::RetryAttemptsExhausted;
        let is_pipe = Arn::parts(self.receiver_arn).service == "pipes";
        let condition = format!("{:?}", self.condition);
        let last = self.batch.last.as_ref().filter(|_| !is_pipe);
        let document = FailureDocument {
            context: is_pipe.then(|| PipeContext {
                partner_resource_arn: self.receiver_arn,
                condition: condition.clone(),
            }),
            request_context: (!is_pipe).then(|| RequestContext {
                request_id: last.map_or(self.request_id, |last| &last.request_id),
                function_arn: self.receiver_arn,
                condition,
                approximate_invoke_count: self.batch.attempts(),
            }),
            response_context: last.filter(|_| is_exhausted).map(|last| ResponseContext {
                status_code: 200,
                executed_version: &last.executed_version,
                function_error: last.function_error.as_deref(),
            }),
            version: "1.0",
            timestamp: timestamp(self.at.0),
            kinesis,
            dynamodb,
            kafka,
            payload: event,
        };
        serde_json::to_string(&document).expect("all keys of this JSON are strings")
    }
}

/// Returns the key of the object for a bucket: "aws/lambda/ESM-UUID/shardID/YYYY/MM/DD/
/// YYYY-MM-DDTHH.MM.SS-Random UUID".
pub fn object_key(mapping: &str, shard: &str, at: UnixMs, random: &str) -> String {
    let time = timestamp(at.0);
    let seconds = time.split('.').next().unwrap_or_default();
    let day = seconds.split('T').next().unwrap_or_default();
    let (folder, name) = (day.replace('-', "/"), seconds.replace(':', "."));
    format!("aws/lambda/{mapping}/{shard}/{folder}/{name}-{random}")
}
