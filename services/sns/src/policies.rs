//! Policies of topics, and the check that a caller may use a topic.

use hearth_aws_protocol::model::Operation;
use hearth_core::policy::Policy;
use hearth_kit::{
    AccessQuery, AuthorizeFuture, Context, Error, Identity, InputMembers, KeyUse, StoredDocument,
};
use serde_json::{Value, json};

use crate::arn::{self, TopicArn};
use crate::attributes::default_policy;
use crate::documents::{Subscription, Topic, TopicView};
use crate::model::{AddPermissionInput, RemovePermissionInput, codes};
use crate::topics::arn_of;
use crate::{invalid, no_topic};

/// The actions that a topic's policy may have.
const ACTIONS: [&str; 11] = [
    "GetTopicAttributes",
    "SetTopicAttributes",
    "AddPermission",
    "RemovePermission",
    "DeleteTopic",
    "Subscribe",
    "ListSubscriptionsByTopic",
    "Publish",
    "GetDataProtectionPolicy",
    "PutDataProtectionPolicy",
    "Receive",
];

/// Checks a policy that a user wrote for the topic of an ARN.
///
/// # Errors
/// The text is not a policy, or it applies to other resources.
pub(crate) fn check(text: &str, arn: &str) -> Result<(), Error> {
    let policy = Policy::parse(text, arn);
    policy.map(drop).map_err(|error| {
        let text = format!("Policy Error: {}", error.message);
        invalid(text).with_source(error)
    })
}

/// Checks that the caller may run an operation with these members. Topic policies authorize
/// services and other accounts.
pub(crate) fn authorize<'a>(
    cx: &'a Context,
    operation: &'static Operation,
    members: &'a InputMembers,
) -> AuthorizeFuture<'a> {
    Box::pin(async move {
        // `ConfirmSubscription` needs no policy check, because its token is the authorization.
        if operation.name == "ConfirmSubscription" {
            return Ok(());
        }
        let named = |member: &str| members.named.get(member).and_then(Value::as_str);
        let topic = arn::topic_member(named("TopicArn"), named("TargetArn"))?;
        let topic = topic.map(|(_, arn)| arn).or_else(|| named("ResourceArn"));
        // Harmless: the handler returns the proper error for a malformed ARN.
        let topic = match (topic, named("SubscriptionArn")) {
            (Some(arn), _) => arn::topic(cx, "TopicArn", arn).ok(),
            (None, Some(arn)) => arn::subscription(cx, arn).ok().map(|(topic, _)| topic),
            (None, None) => None,
        };
        let action = format!("sns:{}", operation.name.replace("PublishBatch", "Publish"));
        let Some(topic) = topic else {
            let name = named("Name").filter(|_| operation.name == "CreateTopic");
            let other = named("PlatformApplicationArn").or_else(|| named("EndpointArn"));
            let resource = match (name, other) {
                (Some(name), _) => arn_of(cx, name),
                (None, Some(arn)) => arn.to_owned(),
                (None, None) => "*".to_owned(),
            };
            return cx.permissions.check(&action, &resource);
        };
        let home = topic.owner_context(cx);
        let view = view(&home, &topic.name).await?;
        let resource = &arn_of(&home, &topic.name);
        // An account manages its own subscriptions to another account's topic.
        if let Some(arn) = named("SubscriptionArn")
            && topic.account != *cx.account()
            && is_subscriber(cx, arn).await?
        {
            return cx.permissions.check(&action, resource);
        }
        // No policy can deny its own replacement to the owner's root user.
        if operation.name == "SetTopicAttributes"
            && named("AttributeName") == Some("Policy")
            && cx.caller.is_root()
            && topic.account == *cx.account()
        {
            return cx.permissions.check(&action, resource);
        }
        // The topic's default policy is evaluated only for service principals. Users and roles of
        // the account must be allowed by their identity policies.
        let is_service = matches!(cx.caller.identity, Identity::Service { .. });
        let default = is_service.then(|| default_policy(resource, topic.account.as_str()));
        // Harmless: without a policy, a service principal is denied.
        let default: Option<Policy> = default.and_then(|one| serde_json::from_value(one).ok());
        let configured = view.as_ref().and_then(|view| view.policy.as_ref());
        let question = AccessQuery {
            action: &action,
            resource,
            policy: configured.or(default.as_ref()),
            is_own: topic.account == *cx.account(),
            context: &[],
        };
        // A root user needs no identity policy, but another account's topic must allow the request.
        if cx.caller.is_root()
            && !question.is_own
            && !cx.permissions.resource_policy_allows(&question)
        {
            let text = format!(
                "User: {} is not authorized to perform: {} on resource: {}",
                cx.caller.arn(),
                question.action,
                question.resource
            );
            return Err(Error::access_denied(text));
        }
        cx.permissions.check_access(&question)
    })
}

/// Whether the caller's account has created the subscription.
async fn is_subscriber(cx: &Context, subscription_arn: &str) -> Result<bool, Error> {
    let (topic, id) = arn::subscription(cx, subscription_arn)?;
    let (home, name) = (topic.owner_context(cx), format!("{}/{id}", topic.name));
    let found = home.get::<Subscription>(&name).await?;
    Ok(found.is_some_and(|found| found.value.owner == cx.account().as_str()))
}

/// Checks that the publisher can use the topic's customer managed key, if it has one.
pub(crate) async fn check_key(
    cx: &Context,
    home: &Context,
    topic_arn: &str,
    topic: &Topic,
) -> Result<(), Error> {
    let Some(key) = topic.attributes.get("KmsMasterKeyId") else {
        return Ok(());
    };
    let (key, context) = (home.key_arn(key), [("aws:sns:topicArn", topic_arn)]);
    let checked = cx
        .check_key("sns", &key, KeyUse::GenerateDataKey, &context)
        .await;
    checked.map_err(|failure| {
        let code = match failure.code.as_str() {
            _ if failure.is_retryable() => codes::KMS_THROTTLING,
            "DisabledException" => codes::KMS_DISABLED,
            "NotFoundException" => codes::KMS_NOT_FOUND,
            "KMSInvalidStateException" => codes::KMS_INVALID_STATE,
            _ => codes::KMS_ACCESS_DENIED,
        };
        Error::new(code, failure.message)
    })
}

/// Returns a topic from the gateway's in-memory mirror, or from the store if it is too new to be
/// mirrored.
pub(crate) async fn view(
    home: &Context,
    name: &str,
) -> Result<Option<std::sync::Arc<TopicView>>, Error> {
    if let Some(view) = home.watched::<Topic>(name) {
        return Ok(Some(view));
    }
    let found = home.get::<Topic>(name).await?;
    Ok(found.map(|found| TopicView::of(found.value).into()))
}

/// Changes the statements of a topic's policy.
async fn change(
    cx: &Context,
    arn: &TopicArn,
    change: impl Fn(&mut Vec<Value>) -> Result<(), Error>,
) -> Result<(), Error> {
    let cx = &arn.owner_context(cx);
    let topic_arn = arn_of(cx, &arn.name);
    let changed = cx.update(&arn.name, |found: &mut StoredDocument<Topic>| {
        let attributes = &mut found.value.attributes;
        let configured = attributes
            .get("Policy")
            .map(|text| hearth_core::json::from_str::<Value>(text));
        let configured = configured.transpose().map_err(|error| {
            Error::internal_failure(format!("The topic's policy cannot be read: {error}"))
        })?;
        let mut policy =
            configured.unwrap_or_else(|| default_policy(&topic_arn, arn.account.as_str()));
        let statements = &mut policy["Statement"];
        // A policy's `Statement` may be a single object instead of a list.
        if !statements.is_array() {
            *statements = json!([statements.take()]);
        }
        change(statements.as_array_mut().ok_or_else(|| invalid("Policy"))?)?;
        attributes.insert("Policy".to_owned(), policy.to_string());
        Ok(())
    });
    changed.await?.ok_or_else(no_topic)
}

/// Converts values to JSON: a string if there is exactly one, and an array otherwise.
fn one_or_many(mut values: Vec<String>) -> Value {
    match values.len() {
        1 => values.remove(0).into(),
        _ => values.into(),
    }
}

pub(crate) async fn add_permission(cx: &Context, input: AddPermissionInput) -> Result<(), Error> {
    let arn = arn::topic(cx, "TopicArn", &input.topic_arn)?;
    let label = input.label;
    let actions = input.action_name;
    let is_known = |action: &String| ACTIONS.contains(&&**action) || action == "*";
    let accounts = input.aws_account_id.into_iter();
    let principals = accounts
        .map(|account| format!("arn:aws:iam::{account}:root"))
        .collect();
    let statement = json!({
        "Sid": label,
        "Effect": "Allow",
        "Principal": {"AWS": one_or_many(principals)},
        "Action": one_or_many(actions.iter().map(|action| format!("SNS:{action}")).collect()),
        "Resource": arn_of(&arn.owner_context(cx), &arn.name),
    });
    change(cx, &arn, |statements| {
        if !actions.iter().all(is_known) {
            return Err(invalid("Policy statement action out of service scope!"));
        }
        if statements.iter().any(|one| one["Sid"] == label.as_str()) {
            return Err(invalid("Statement already exists"));
        }
        statements.push(statement.clone());
        Ok(())
    })
    .await
}

pub(crate) async fn remove_permission(
    cx: &Context,
    input: RemovePermissionInput,
) -> Result<(), Error> {
    let arn = arn::topic(cx, "TopicArn", &input.topic_arn)?;
    let label = input.label;
    change(cx, &arn, |statements| {
        statements.retain(|one| one["Sid"] != label.as_str());
        Ok(())
    })
    .await
}
