//! A client that reads stream records with the JSON protocols of DynamoDB Streams and Kinesis. A
//! shard iterator is the service's opaque token for a position in a shard, and is valid for a few
//! minutes.

use std::time::Duration;

use hearth_aws_client::{Sender, Service, ServiceError, Services, UnsignedRequest};
use hearth_core::Arn;
use http::HeaderValue;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::mapping::Filters;
use crate::mapping::stream::{
    DynamoDbRecord, KinesisRecord, Record, RecordOrigin, Shard, ShardPosition, stream_arn,
};

/// The maximum size of a response with records, in bytes. It fits 10 MB of records in base64, with
/// some headroom.
const RECORDS_MAX_BYTES: usize = 32 << 20;
/// The maximum size of a response that lists shards, in bytes.
const SHARDS_MAX_BYTES: usize = 4 << 20;
/// The maximum number of pages to read when listing shards. It guards against a faulty server whose
/// list never ends.
const PAGES_MAX: usize = 1_000;
/// How long a stream server is asked to wait for records before it responds (long polling).
pub(crate) const RECORDS_WAIT: Duration = Duration::from_secs(1);
/// The header that requests long polling. The DynamoDB of `hearth up` supports it, other servers
/// ignore it.
const WAIT: &str = "x-hearth-wait-ms";

/// The operations of one stream protocol: DynamoDB Streams or Kinesis.
struct Protocol {
    service: Service,
    content_type: &'static str,
    list: Operation,
    iterator: Operation,
    records: Operation,
}

/// An operation's `X-Amz-Target` name, and its IAM action.
type Operation = (&'static str, &'static str);

const DYNAMODB: Protocol = Protocol {
    service: Service::DynamoDb,
    content_type: "application/x-amz-json-1.0",
    list: (
        "DynamoDBStreams_20120810.DescribeStream",
        "dynamodb:DescribeStream",
    ),
    iterator: (
        "DynamoDBStreams_20120810.GetShardIterator",
        "dynamodb:GetShardIterator",
    ),
    records: ("DynamoDBStreams_20120810.GetRecords", "dynamodb:GetRecords"),
};

const KINESIS: Protocol = Protocol {
    service: Service::Kinesis,
    content_type: "application/x-amz-json-1.1",
    list: ("Kinesis_20131202.ListShards", "kinesis:ListShards"),
    iterator: (
        "Kinesis_20131202.GetShardIterator",
        "kinesis:GetShardIterator",
    ),
    records: ("Kinesis_20131202.GetRecords", "kinesis:GetRecords"),
};

/// A page of shards. DynamoDB wraps it into a `StreamDescription`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ShardPage {
    #[serde(default)]
    shards: Vec<ListedShard>,
    next_token: Option<String>,
    last_evaluated_shard_id: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct StreamDescriptionEnvelope {
    stream_description: ShardPage,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ListedShard {
    shard_id: String,
    parent_shard_id: Option<String>,
    adjacent_parent_shard_id: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ShardIteratorResponse {
    shard_iterator: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase", bound = "T: DeserializeOwned")]
struct RecordsResponse<T> {
    /// Required, because any other document would look like the end of the shard.
    records: Vec<T>,
    next_shard_iterator: Option<String>,
}

/// Records and the next iterator. A shard that has ended has no next iterator.
pub(crate) type RecordPage = (Vec<Record>, Option<String>);

impl Protocol {
    fn of(source_arn: &str) -> Result<Self, ServiceError> {
        match Arn::parts(source_arn).service {
            "dynamodb" if source_arn.contains("/stream/") => Ok(DYNAMODB),
            "kinesis" if source_arn.contains(":stream/") => Ok(KINESIS),
            _ => Err(ServiceError::BadArn {
                arn: source_arn.to_owned(),
                expected: "a stream",
            }),
        }
    }

    fn is_kinesis(&self) -> bool {
        self.service == Service::Kinesis
    }

    /// Returns the members that name the stream.
    async fn stream(
        &self,
        services: &Services,
        reader: &Sender<'_>,
        source_arn: &str,
    ) -> Result<Value, ServiceError> {
        let arn = services
            .source_arn(self.service, reader.account, stream_arn(source_arn))
            .await?;
        Ok(if self.is_kinesis() {
            // Send the stream's name as well as its ARN, because some Kinesis-compatible servers
            // accept only the name.
            json!({"StreamARN": arn, "StreamName": arn.rsplit('/').next()})
        } else {
            json!({ "StreamArn": arn })
        })
    }

    fn call(&self, target: &'static str, input: &Value) -> UnsignedRequest {
        let call = UnsignedRequest::post(self.content_type, input.to_string());
        call.with_header("x-amz-target", HeaderValue::from_static(target))
    }
}

/// A client that reads streams.
#[derive(Clone, Copy)]
pub(crate) struct StreamClient<'a>(pub(crate) &'a Services);

impl StreamClient<'_> {
    /// Returns the shards of a stream.
    ///
    /// # Errors
    /// See [`ServiceError`].
    pub(crate) async fn shards(
        &self,
        reader: &Sender<'_>,
        source_arn: &str,
    ) -> Result<Vec<Shard>, ServiceError> {
        let protocol = Protocol::of(source_arn)?;
        // Also check the permissions for reading records, which a reader needs next, so that a new
        // mapping without them is rejected.
        for (_, action) in [protocol.iterator, protocol.records] {
            self.0
                .authorize(protocol.service, reader, action, stream_arn(source_arn))
                .await?;
        }
        let mut shards = Vec::new();
        let mut input = protocol.stream(self.0, reader, source_arn).await?;
        for _ in 0..PAGES_MAX {
            let call = protocol.call(protocol.list.0, &input);
            let call = call.with_response_limits(SHARDS_MAX_BYTES, Duration::ZERO);
            let page = if protocol.is_kinesis() {
                match self
                    .call(&protocol, reader, protocol.list.1, source_arn, &call)
                    .await
                {
                    // Fall back to describing the stream, which also returns the shards, because
                    // older IAM policies allow only that action.
                    Err(error) if error.is_access_denied() => {
                        self.call(
                            &protocol,
                            reader,
                            "kinesis:DescribeStream",
                            source_arn,
                            &call,
                        )
                        .await?
                    }
                    page => page?,
                }
            } else {
                let page = self.call(&protocol, reader, protocol.list.1, source_arn, &call);
                let page: StreamDescriptionEnvelope = page.await?;
                page.stream_description
            };
            shards.extend(page.shards.into_iter().map(|one| {
                Shard {
                    id: one.shard_id,
                    parents: one
                        .parent_shard_id
                        .into_iter()
                        .chain(one.adjacent_parent_shard_id)
                        .collect(),
                }
            }));
            match (page.next_token, page.last_evaluated_shard_id) {
                // Send only the token, because AWS says of the stream's name: "You cannot specify
                // this parameter if you specify the NextToken parameter."
                (Some(token), _) => input = json!({ "NextToken": token }),
                (None, Some(last)) => input["ExclusiveStartShardId"] = Value::from(last),
                (None, None) => break,
            }
        }
        Ok(shards)
    }

    /// Returns the iterator for a position in a shard. `None` if no records follow.
    ///
    /// # Errors
    /// See [`ServiceError`].
    pub(crate) async fn shard_iterator(
        &self,
        reader: &Sender<'_>,
        origin: RecordOrigin<'_>,
        position: &ShardPosition,
    ) -> Result<Option<String>, ServiceError> {
        let protocol = Protocol::of(origin.source_arn)?;
        let mut input = protocol.stream(self.0, reader, origin.source_arn).await?;
        input["ShardId"] = Value::from(origin.shard);
        let kind = match position {
            ShardPosition::End => return Ok(None),
            ShardPosition::After(sequence) => {
                let name = if protocol.is_kinesis() {
                    "StartingSequenceNumber"
                } else {
                    "SequenceNumber"
                };
                input[name] = Value::from(sequence.as_str());
                "AFTER_SEQUENCE_NUMBER"
            }
            ShardPosition::Since(at) if protocol.is_kinesis() => {
                input["Timestamp"] = Value::from(Duration::from_millis(at.0).as_secs_f64());
                "AT_TIMESTAMP"
            }
            // DynamoDB Streams has no iterator for a timestamp, so start at the oldest record. The
            // reader skips the records before the start time.
            ShardPosition::Oldest | ShardPosition::Since(_) => "TRIM_HORIZON",
        };
        input["ShardIteratorType"] = Value::from(kind);
        let call = protocol.call(protocol.iterator.0, &input);
        let response = self.call::<ShardIteratorResponse>(
            &protocol,
            reader,
            protocol.iterator.1,
            origin.source_arn,
            &call,
        );
        Ok(response.await?.shard_iterator)
    }

    /// Returns the next records of a shard, and the next iterator. A server may wait a moment for
    /// the first one.
    ///
    /// # Errors
    /// See [`ServiceError`].
    pub(crate) async fn shard_records(
        &self,
        reader: &Sender<'_>,
        origin: RecordOrigin<'_>,
        filters: &Filters,
        iterator: &str,
    ) -> Result<RecordPage, ServiceError> {
        let protocol = Protocol::of(origin.source_arn)?;
        let call = protocol.call(protocol.records.0, &json!({ "ShardIterator": iterator }));
        let wait_ms = u64::try_from(RECORDS_WAIT.as_millis()).unwrap_or(0);
        let call = call
            .with_header(WAIT, HeaderValue::from(wait_ms))
            .with_response_limits(RECORDS_MAX_BYTES, 5 * RECORDS_WAIT);
        if protocol.is_kinesis() {
            let page: RecordsResponse<KinesisRecord> = self
                .call(
                    &protocol,
                    reader,
                    protocol.records.1,
                    origin.source_arn,
                    &call,
                )
                .await?;
            let records = page.records.iter().map(|one| one.record(origin, filters));
            return Ok((records.collect(), page.next_shard_iterator));
        }
        let page: RecordsResponse<DynamoDbRecord> = self
            .call(
                &protocol,
                reader,
                protocol.records.1,
                origin.source_arn,
                &call,
            )
            .await?;
        let records = page.records.into_iter();
        let records = records.map(|one| one.record(origin, filters));
        Ok((records.collect(), page.next_shard_iterator))
    }

    async fn call<T: DeserializeOwned>(
        &self,
        protocol: &Protocol,
        reader: &Sender<'_>,
        action: &'static str,
        source_arn: &str,
        call: &UnsignedRequest,
    ) -> Result<T, ServiceError> {
        self.0
            .call_json(
                protocol.service,
                reader,
                action,
                stream_arn(source_arn),
                call,
            )
            .await
    }
}
