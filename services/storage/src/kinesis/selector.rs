//! The members by which each operation names its stream.

use hearth_kinesis::model::{
    AddTagsToStreamInput, DecreaseStreamRetentionPeriodInput, DeleteStreamInput,
    DeregisterStreamConsumerInput, DescribeStreamConsumerInput, DescribeStreamInput,
    DescribeStreamSummaryInput, DisableEnhancedMonitoringInput, EnableEnhancedMonitoringInput,
    GetShardIteratorInput, IncreaseStreamRetentionPeriodInput, ListShardsInput,
    ListTagsForStreamInput, MergeShardsInput, PutRecordInput, PutRecordsInput,
    RemoveTagsFromStreamInput, SplitShardInput, StartStreamEncryptionInput,
    StopStreamEncryptionInput, UpdateShardCountInput,
};

/// The name of a stream, or else the ARN of it or of one of its consumers.
#[derive(Clone, Copy, Debug)]
pub(super) struct StreamSelector<'a> {
    pub(super) name: Option<&'a str>,
    pub(super) arn: Option<&'a str>,
}

impl<'a> StreamSelector<'a> {
    pub(super) fn from_arn(arn: &'a str) -> Self {
        let arn = Some(arn);
        Self { name: None, arn }
    }
}

/// The ARN of a consumer, or else its name and the ARN of its stream.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ConsumerSelector<'a> {
    pub(super) arn: Option<&'a str>,
    pub(super) name: Option<&'a str>,
    pub(super) stream_arn: Option<&'a str>,
}

impl<'a> ConsumerSelector<'a> {
    pub(super) fn from_arn(arn: &'a str) -> Self {
        Self {
            arn: Some(arn),
            ..Self::default()
        }
    }
}

impl<'a> From<ConsumerSelector<'a>> for StreamSelector<'a> {
    fn from(consumer: ConsumerSelector<'a>) -> Self {
        let arn = consumer.stream_arn.or(consumer.arn);
        Self { name: None, arn }
    }
}

macro_rules! stream_selectors {
    ($($input:ty),*) => {$(
        impl<'a> From<&'a $input> for StreamSelector<'a> {
            fn from(input: &'a $input) -> Self {
                Self {
                    name: input.stream_name.as_deref(),
                    arn: input.stream_arn.as_deref(),
                }
            }
        }
    )*};
}

macro_rules! consumer_selectors {
    ($($input:ty),*) => {$(
        impl<'a> From<&'a $input> for ConsumerSelector<'a> {
            fn from(input: &'a $input) -> Self {
                Self {
                    arn: input.consumer_arn.as_deref(),
                    name: input.consumer_name.as_deref(),
                    stream_arn: input.stream_arn.as_deref(),
                }
            }
        }
    )*};
}

stream_selectors!(
    AddTagsToStreamInput,
    DecreaseStreamRetentionPeriodInput,
    DeleteStreamInput,
    DescribeStreamInput,
    DescribeStreamSummaryInput,
    DisableEnhancedMonitoringInput,
    EnableEnhancedMonitoringInput,
    GetShardIteratorInput,
    IncreaseStreamRetentionPeriodInput,
    ListShardsInput,
    ListTagsForStreamInput,
    MergeShardsInput,
    PutRecordInput,
    PutRecordsInput,
    RemoveTagsFromStreamInput,
    SplitShardInput,
    StartStreamEncryptionInput,
    StopStreamEncryptionInput,
    UpdateShardCountInput
);
consumer_selectors!(DeregisterStreamConsumerInput, DescribeStreamConsumerInput);
