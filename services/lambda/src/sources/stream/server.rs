//! A common interface to the servers of streams: DynamoDB Streams, Kinesis, and Apache Kafka
//! clusters.

use hearth_aws_client::ServiceError;

use super::Stream;
use super::kafka::TopicError;
use crate::mapping::metrics::Activity;
use crate::mapping::stream::{Shard, ShardPosition};
use crate::sources::access::SecretReader;
use crate::sources::stream::client::{RecordPage, StreamClient};

/// An error from reading a stream or a Kafka topic.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReadError {
    #[error("{0}")]
    Service(#[from] ServiceError),
    #[error("{0}")]
    Topic(#[from] TopicError),
}

impl ReadError {
    /// Whether the server no longer has the records of a position.
    pub(super) fn is_position_not_found(&self) -> bool {
        match self {
            Self::Service(error) => error.is_position_not_found(),
            Self::Topic(error) => error.is_position_not_found(),
        }
    }

    /// Whether the shard no longer exists. This is never true for Kafka, because a deleted topic
    /// may be recreated.
    pub(super) fn is_resource_not_found(&self) -> bool {
        matches!(self, Self::Service(error) if error.is_resource_not_found())
    }

    /// Whether a Kafka partition has no record at the requested offset. Kinesis and DynamoDB
    /// Streams report an invalid position earlier, when the iterator is requested.
    pub(super) fn is_offset_not_found(&self) -> bool {
        matches!(self, Self::Topic(error) if error.is_position_not_found())
    }
}

impl Stream {
    pub(super) fn secrets<'s>(&'s self, role: &'s str) -> SecretReader<'s> {
        SecretReader {
            events: &self.events,
            receiver: &self.receiver,
            role,
        }
    }

    pub(super) async fn shards(&self, role: &str) -> Result<Vec<Shard>, ReadError> {
        if let Some(topic) = &self.topic {
            return Ok(topic.shards(self.secrets(role)).await?);
        }
        let reader = self.receiver.sender(&self.events, role);
        Ok(StreamClient(&self.events.services)
            .shards(&reader, &self.arn)
            .await?)
    }

    /// Returns the iterator for a position in a shard. `None` if no records follow.
    pub(super) async fn iterator(
        &self,
        shard: &str,
        role: &str,
        position: &ShardPosition,
    ) -> Result<Option<String>, ReadError> {
        if let Some(topic) = &self.topic {
            let offset = topic.offset(self.secrets(role), shard, position).await?;
            return Ok(offset.map(|offset| offset.to_string()));
        }
        let reader = self.receiver.sender(&self.events, role);
        let services = StreamClient(&self.events.services);
        let origin = self.origin(shard, role);
        Ok(services.shard_iterator(&reader, origin, position).await?)
    }

    /// Returns the next records of a shard, and the next iterator.
    pub(super) async fn records(
        &self,
        shard: &str,
        role: &str,
        iterator: &str,
    ) -> Result<RecordPage, ReadError> {
        let filters = &self.rules.filters;
        if let Some(topic) = &self.topic {
            let (page, offsets) = topic
                .records(self.secrets(role), shard, filters, iterator)
                .await?;
            self.count(Activity::Fetched {
                partition: shard,
                from: offsets.start,
                end: offsets.end,
            });
            return Ok(page);
        }
        let reader = self.receiver.sender(&self.events, role);
        let origin = self.origin(shard, role);
        let services = StreamClient(&self.events.services);
        Ok(services
            .shard_records(&reader, origin, filters, iterator)
            .await?)
    }

    /// Returns the starting position in a shard that was never read. For Kafka, a start time is
    /// converted to an offset, because producers set the timestamps, so the first record since a
    /// given time could change later.
    pub(super) async fn first(&self, shard: &str, role: &str) -> Result<ShardPosition, ReadError> {
        let first = ShardPosition::first(&self.mapping);
        let (Some(topic), ShardPosition::Since(_)) = (&self.topic, &first) else {
            return Ok(first);
        };
        let offset = topic.offset(self.secrets(role), shard, &first).await?;
        let before = offset.map(|offset| ShardPosition::After((offset - 1).to_string()));
        Ok(before.unwrap_or(first))
    }
}
