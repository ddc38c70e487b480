//! The permissions for requests to an external SQS server. Source:
//! <https://docs.aws.amazon.com/service-authorization/latest/reference/list_amazonsqs.html>

use hearth_aws_protocol::ApiError;
use hearth_kit::ArnScope;

use super::RequiredPermission;
use super::document::invalid;
use super::json::{JsonCall, find};
use super::resource::{ResourceTarget, name};

/// The operations, by the member that names their queue.
const OPERATIONS: [(&str, &str); 4] = [
    ("", "ListQueues"),
    ("QueueName", "CreateQueue GetQueueUrl"),
    ("SourceArn", "ListMessageMoveTasks StartMessageMoveTask"),
    (
        "QueueUrl",
        "AddPermission ChangeMessageVisibility ChangeMessageVisibilityBatch DeleteMessage
        DeleteMessageBatch DeleteQueue GetQueueAttributes ListDeadLetterSourceQueues ListQueueTags
        PurgeQueue ReceiveMessage RemovePermission SendMessage SendMessageBatch SetQueueAttributes
        TagQueue UntagQueue",
    ),
];

/// Returns the permissions for a request.
pub(super) fn needed(
    scope: ArnScope<'_>,
    call: &JsonCall,
) -> Result<Vec<RequiredPermission>, ApiError> {
    let (operation, input) = (&*call.operation, &call.input);
    let member = find(&OPERATIONS, operation)?;
    // A batch operation uses the IAM action of the single operation, such as `sqs:SendMessage`.
    let action = format!("sqs:{}", operation.trim_end_matches("Batch"));
    if member.is_empty() {
        return Ok(vec![RequiredPermission::untagged(action, "*")]);
    }
    let mut others = ["QueueName", "QueueUrl"].into_iter();
    if let Some(other) = others.find(|other| *other != member && input.has(other)) {
        return Err(invalid(other));
    }
    let value = input.required(member)?;
    let queue = match member {
        "QueueName" => ResourceTarget::from_name(scope, "sqs", name(member, value)?),
        "QueueUrl" => ResourceTarget::from_name(scope, "sqs", queue_in(value)?),
        _ => ResourceTarget::parse(scope, "sqs", member, value)?.0,
    };
    let mut all = vec![queue.permission(action).with_request_tags(call)?];
    let is_tag = |name: &str| name == "tags" || name.starts_with("Tag");
    if operation == "CreateQueue" && input.members().iter().any(|(name, _)| is_tag(name)) {
        all.push(queue.permission("sqs:TagQueue").with_request_tags(call)?);
    }
    if operation == "StartMessageMoveTask" {
        // Require a destination. Without one, messages would return to queues that the request does
        // not name, and that cannot be authorized.
        let destination = input.required("DestinationArn")?;
        let (destination, _) = ResourceTarget::parse(scope, "sqs", "DestinationArn", destination)?;
        all.push(destination.permission("sqs:SendMessage"));
        all.extend(
            ["sqs:ReceiveMessage", "sqs:DeleteMessage"].map(|action| queue.permission(action)),
        );
    }
    Ok(all)
}

/// Returns the queue in a URL such as `http://host/123456789012/name`.
fn queue_in(url: &str) -> Result<&str, ApiError> {
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    let segments: Vec<&str> = rest.splitn(4, '/').collect();
    match segments[..] {
        [.., queue] if segments.len() <= 3 && !url.contains(['?', '#', '\\', '%']) => {
            name("QueueUrl", queue)
        }
        _ => Err(invalid("QueueUrl")),
    }
}
