//! Replaces `kafka` in a build without the feature `brokers`. Such a build reports mappings of
//! brokers as unreadable, so no [`Topic`] exists.

use std::convert::Infallible;
use std::ops::Range;

use hearth_core::ids::UnixMs;

use super::client::RecordPage;
use crate::mapping::stream::{KafkaTopic, Shard, ShardPosition};
use crate::mapping::{Filters, Mapping};
use crate::sources::access::SecretReader;
use crate::sources::brokers::BrokerOptions;

#[derive(Debug, thiserror::Error)]
pub(super) enum TopicError {}

impl TopicError {
    pub(super) fn is_position_not_found(&self) -> bool {
        match *self {}
    }
}

#[derive(Debug)]
pub(super) struct Topic {
    pub(super) rules: KafkaTopic,
    never: Infallible,
}

impl Topic {
    pub(super) fn new(_: &Mapping, _: BrokerOptions) -> Self {
        unreachable!("`sources::broker` finds no broker in this build")
    }

    pub(super) async fn shards(&self, _: SecretReader<'_>) -> Result<Vec<Shard>, TopicError> {
        match self.never {}
    }

    pub(super) async fn offset(
        &self,
        _: SecretReader<'_>,
        _: &str,
        _: &ShardPosition,
    ) -> Result<Option<i64>, TopicError> {
        match self.never {}
    }

    pub(super) async fn records(
        &self,
        _: SecretReader<'_>,
        _: &str,
        _: &Filters,
        _: &str,
    ) -> Result<(RecordPage, Range<i64>), TopicError> {
        match self.never {}
    }

    pub(super) async fn write(
        &self,
        _: SecretReader<'_>,
        _: &str,
        _: Vec<String>,
        _: UnixMs,
    ) -> Result<(), TopicError> {
        match self.never {}
    }
}
