//! Checks that a caller may use a queue. Queue policies authorize services and other accounts.

use hearth_aws_protocol::model::Operation;
use hearth_kit::{AccessQuery, AuthorizeFuture, Context, Error, InputMembers, KeyUse};
use serde_json::Value;

use crate::address::QueueRef;
use crate::documents::QueueView;
use crate::model::codes;
use crate::{documents, moves};

/// The actions that a queue's policy can allow to other accounts. "Cross-account permissions don't
/// apply to" the others.
const SHARED: [&str; 8] = [
    "sqs:ChangeMessageVisibility",
    "sqs:DeleteMessage",
    "sqs:GetQueueAttributes",
    "sqs:GetQueueUrl",
    "sqs:ListDeadLetterSourceQueues",
    "sqs:PurgeQueue",
    "sqs:ReceiveMessage",
    "sqs:SendMessage",
];

/// Returns the queue that a request names.
fn named_queue(cx: &Context, members: &InputMembers) -> Option<QueueRef> {
    let text = |member: &str| members.named.get(member).and_then(Value::as_str);
    if let Some(url) = text("QueueUrl") {
        // Harmless: the handler returns the proper error for a malformed URL.
        return QueueRef::from_url(cx, url).ok();
    }
    if let Some(arn) = text("SourceArn") {
        return QueueRef::from_arn(arn);
    }
    if let Some(handle) = text("TaskHandle") {
        let (_, arn) = moves::read_handle(handle)?;
        return QueueRef::from_arn(&arn);
    }
    let owner = text("QueueOwnerAWSAccountId")
        .map_or_else(|| Some(cx.account().clone()), |id| id.parse().ok());
    Some(QueueRef {
        account: owner?,
        name: text("QueueName")?.to_owned(),
    })
}

fn sets_only_policy(operation: &Operation, members: &InputMembers) -> bool {
    let attributes = members.named.get("Attributes").and_then(Value::as_object);
    operation.name == "SetQueueAttributes"
        && attributes.is_some_and(|all| all.keys().all(|name| name == "Policy"))
}

/// Checks that the caller may run an operation with these members.
pub(crate) fn authorize<'a>(
    cx: &'a Context,
    operation: &'static Operation,
    members: &'a InputMembers,
) -> AuthorizeFuture<'a> {
    Box::pin(async move {
        // "Actions such as `SendMessageBatch` need the permission of the single action."
        let action = format!("sqs:{}", operation.name.trim_end_matches("Batch"));
        match named_queue(cx, members) {
            // The message move tasks of another account's queue are treated as nonexistent.
            Some(address)
                if operation.name.contains("MessageMoveTask")
                    && address.account != *cx.account() =>
            {
                cx.permissions.check(&action, &address.arn(cx))
            }
            // No policy can deny its own replacement to the owner's root user.
            Some(address)
                if cx.caller.is_root()
                    && address.account == *cx.account()
                    && sets_only_policy(operation, members) =>
            {
                cx.permissions.check(&action, &address.arn(cx))
            }
            Some(address) => check_action(cx, &action, &address).await,
            None => cx.permissions.check(&action, "*"),
        }
    })
}

/// Checks that the caller may perform an action on a queue.
pub(crate) async fn check_action(
    cx: &Context,
    action: &str,
    address: &QueueRef,
) -> Result<(), Error> {
    let is_own = address.account == *cx.account();
    let view = documents::view(cx, address).await?;
    let policy = view.as_ref().and_then(|view| view.policy.as_ref());
    let question = AccessQuery {
        action,
        resource: &address.arn(cx),
        policy: policy.filter(|_| is_own || SHARED.contains(&action)),
        is_own,
        context: &[],
    };
    // A root user needs no identity policy. For another account's queue, however, the queue's
    // policy must allow the request.
    if cx.caller.is_root() && !is_own && !cx.permissions.resource_policy_allows(&question) {
        let (caller, resource) = (cx.caller.arn(), question.resource);
        let text = format!(
            "User: {caller} is not authorized to perform: {action} on resource: {resource} because no resource-based policy allows the {action} action"
        );
        return Err(Error::access_denied(text));
    }
    cx.authorize(&question).await
}

/// Checks that the caller can use the queue's customer managed key, if it has one.
pub(crate) async fn check_key(
    cx: &Context,
    address: &QueueRef,
    view: &QueueView,
    key_use: KeyUse,
) -> Result<(), Error> {
    let Some(key) = view.queue.attributes.get("KmsMasterKeyId") else {
        return Ok(());
    };
    let arn = address.arn(cx);
    let key = address.owner_context(cx).key_arn(key);
    let context = [("aws:sqs:arn", arn.as_str())];
    let checked = cx.check_key("sqs", &key, key_use, &context).await;
    checked.map_err(|failure| {
        let code = match failure.code.as_str() {
            _ if failure.is_retryable() => codes::KMS_THROTTLED,
            "DisabledException" => codes::KMS_DISABLED,
            "NotFoundException" => codes::KMS_NOT_FOUND,
            "KMSInvalidStateException" => codes::KMS_INVALID_STATE,
            "InvalidKeyUsageException" => codes::KMS_INVALID_KEY_USAGE,
            _ => codes::KMS_ACCESS_DENIED,
        };
        Error::new(code, failure.message)
    })
}
