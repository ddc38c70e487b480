//! The permissions for requests to Kinesis. Source:
//! <https://docs.aws.amazon.com/service-authorization/latest/reference/list_amazonkinesisdatastreams.html>

use hearth_aws_protocol::ApiError;
use hearth_kit::ArnScope;

use super::RequiredPermission;
use super::document::invalid;
use super::json::{JsonCall, find};
use super::resource::{ResourceTarget, name};

/// The resource of an operation.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ResourceSelector {
    Account,
    Stream,
    /// The stream of a shard iterator.
    Iterator,
    Consumer,
    /// A stream or a consumer. The embedded server changes the stream's tags in both cases.
    Tagged,
}

const OPERATIONS: [(ResourceSelector, &str); 5] = [
    (
        ResourceSelector::Account,
        "DescribeAccountSettings DescribeLimits ListStreams UpdateAccountSettings",
    ),
    (
        ResourceSelector::Stream,
        "AddTagsToStream CreateStream DecreaseStreamRetentionPeriod DeleteStream DescribeStream
        DescribeStreamSummary DisableEnhancedMonitoring EnableEnhancedMonitoring GetShardIterator
        IncreaseStreamRetentionPeriod ListShards ListStreamConsumers ListTagsForStream MergeShards
        PutRecord PutRecords RegisterStreamConsumer RemoveTagsFromStream SplitShard
        StartStreamEncryption StopStreamEncryption UpdateMaxRecordSize UpdateShardCount
        UpdateStreamMode UpdateStreamWarmThroughput",
    ),
    (ResourceSelector::Iterator, "GetRecords"),
    (
        ResourceSelector::Consumer,
        "DeregisterStreamConsumer DescribeStreamConsumer SubscribeToShard",
    ),
    (
        ResourceSelector::Tagged,
        "DeleteResourcePolicy GetResourcePolicy ListTagsForResource TagResource
        UntagResource",
    ),
];

/// Returns the permissions for a request. `issued_for` is the stream of its token.
pub(super) fn needed(
    scope: ArnScope<'_>,
    call: &JsonCall,
    issued_for: Option<&str>,
) -> Result<Vec<RequiredPermission>, ApiError> {
    let (operation, input) = (&*call.operation, &call.input);
    let (kind, action) = (
        find(&OPERATIONS, operation)?,
        format!("kinesis:{operation}"),
    );
    match kind {
        ResourceSelector::Account => return Ok(vec![RequiredPermission::untagged(action, "*")]),
        ResourceSelector::Iterator if issued_for.is_none() => return Err(invalid("ShardIterator")),
        _ => {}
    }
    // Servers differ in the member that they prefer, so all members must name the same stream.
    let mut targets = Vec::new();
    let mut arns = vec![("ShardIterator", issued_for)];
    for member in ["ConsumerARN", "ResourceARN", "StreamARN"] {
        arns.push((member, input.optional(member)?));
    }
    for (member, arn) in arns {
        let target = arn.map(|arn| ResourceTarget::parse(scope, "kinesis", member, arn));
        targets.extend(target.transpose()?);
    }
    if let Some(stream) = input.optional("StreamName")? {
        let stream = name("StreamName", stream)?;
        targets.push((ResourceTarget::from_name(scope, "kinesis", stream), ""));
    }
    let first = targets.first().map(|(first, _)| first.resource.clone());
    let is_one = |(target, _): &(ResourceTarget, &str)| Some(&target.resource) == first.as_ref();
    if first.is_none() || !targets.iter().all(is_one) || input.has("StreamId") {
        return Err(invalid("StreamName"));
    }
    let has_consumer = targets.iter().any(|(_, part)| *part == "consumer");
    match kind {
        ResourceSelector::Consumer if input.has("ConsumerARN") && has_consumer => {
            targets.retain(|(_, part)| *part == "consumer");
        }
        ResourceSelector::Consumer => {
            // The consumer's ARN ends with a time that only the server knows.
            let consumer = name("ConsumerName", input.required("ConsumerName")?)?;
            for (target, _) in &mut targets {
                *target = target.clone().part("consumer", &format!("{consumer}:*"));
            }
        }
        ResourceSelector::Tagged if has_consumer => {
            if let Some(super::Resource::Stream(stream)) = &first {
                targets.push((ResourceTarget::from_name(scope, "kinesis", stream), ""));
            }
        }
        _ if has_consumer => return Err(invalid("StreamARN")),
        _ => {}
    }
    targets.dedup();
    let mut actions = vec![&*action];
    if operation == "CreateStream" && !input.get("Tags").members().is_empty() {
        actions.push("kinesis:AddTagsToStream");
    }
    let mut all = Vec::new();
    for action in actions {
        for (target, _) in &targets {
            all.push(target.permission(action).with_request_tags(call)?);
        }
    }
    Ok(all)
}
