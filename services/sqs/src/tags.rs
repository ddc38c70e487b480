//! Tags and permissions of queues.

use hearth_kit::{Context, Error, Found};
use serde_json::{Value, json};

use crate::address::Address;
use crate::documents::Queue;
use crate::errors::{invalid, missing, no_queue, unfit};
use crate::model::{
    AddPermissionRequest, ListQueueTagsRequest, ListQueueTagsResult, RemovePermissionRequest,
    TagQueueRequest, UntagQueueRequest,
};
use crate::queues::{Tags, change};

/// Tags of one queue.
const TAGS_MAX: usize = 50;
/// The actions that a permission can have.
const ACTIONS: [&str; 8] = [
    "*",
    "SendMessage",
    "ReceiveMessage",
    "DeleteMessage",
    "ChangeMessageVisibility",
    "GetQueueAttributes",
    "GetQueueUrl",
    "PurgeQueue",
];

/// Checks the tags of a queue.
pub(crate) fn check(tags: &Tags) -> Result<(), Error> {
    if tags.len() > TAGS_MAX {
        return Err(invalid(format!(
            "Too many tags added for queue. Maximum is {TAGS_MAX}."
        )));
    }
    let is_long = |(key, value): &(&String, &String)| {
        key.is_empty() || key.chars().count() > 128 || value.chars().count() > 256
    };
    match tags.iter().find(is_long) {
        Some((key, _)) => Err(unfit(
            key,
            "Tag",
            "A key has 1 to 128 characters, and a value up to 256.",
        )),
        None => Ok(()),
    }
}

async fn change_tags(
    cx: &Context,
    url: Option<&str>,
    change: impl Fn(&mut Tags),
) -> Result<(), Error> {
    let address = Address::of_url(cx, url)?;
    let home = address.home(cx);
    let changed = home.update(&address.name, |found: &mut Found<Queue>| {
        change(&mut found.tags);
        check(&found.tags)
    });
    changed.await?.ok_or_else(no_queue)
}

pub(crate) async fn tag_queue(cx: &Context, input: TagQueueRequest) -> Result<(), Error> {
    let tags = input.tags.filter(|tags| !tags.is_empty());
    let tags = tags.ok_or_else(|| missing("Tags"))?;
    change_tags(cx, input.queue_url.as_deref(), |own| {
        own.extend(tags.clone())
    })
    .await
}

pub(crate) async fn untag_queue(cx: &Context, input: UntagQueueRequest) -> Result<(), Error> {
    let keys = input.tag_keys.unwrap_or_default();
    change_tags(cx, input.queue_url.as_deref(), |own| {
        own.retain(|key, _| !keys.contains(key))
    })
    .await
}

pub(crate) async fn list_queue_tags(
    cx: &Context,
    input: ListQueueTagsRequest,
) -> Result<ListQueueTagsResult, Error> {
    let address = Address::of_url(cx, input.queue_url.as_deref())?;
    let found = address.home(cx).get::<Queue>(&address.name).await?;
    let tags = found.ok_or_else(no_queue)?.tags;
    let tags = (!tags.is_empty()).then_some(tags);
    Ok(ListQueueTagsResult { tags })
}

/// Changes the statements of a queue's policy.
async fn change_policy(
    cx: &Context,
    address: &Address,
    edit: impl Fn(&mut Vec<Value>) -> Result<(), Error>,
) -> Result<(), Error> {
    let id = format!("{}/SQSDefaultPolicy", address.arn(cx));
    change(cx, address, |attributes| {
        let own = attributes
            .get("Policy")
            .and_then(|text| hearth_core::json::from_str(text).ok());
        let new = || json!({"Version": "2012-10-17", "Id": id, "Statement": []});
        let mut policy: Value = own.unwrap_or_else(new);
        let statements = &mut policy["Statement"];
        // One statement may stand without a list.
        if !statements.is_array() {
            *statements = json!([statements.take()]);
        }
        let statements = statements
            .as_array_mut()
            .ok_or_else(|| invalid("The policy has no statements."))?;
        edit(statements)?;
        if statements.is_empty() {
            attributes.remove("Policy");
        } else {
            attributes.insert("Policy".to_owned(), policy.to_string());
        }
        Ok(())
    })
    .await
}

/// Returns a list, or its only element.
fn one_or_many(mut values: Vec<String>) -> Value {
    match values.len() {
        1 => values.remove(0).into(),
        _ => values.into(),
    }
}

pub(crate) async fn add_permission(cx: &Context, input: AddPermissionRequest) -> Result<(), Error> {
    let address = Address::of_url(cx, input.queue_url.as_deref())?;
    let label = input.label.unwrap_or_default();
    let actions = input.actions.unwrap_or_default();
    if let Some(action) = actions.iter().find(|action| !ACTIONS.contains(&&***action)) {
        let text = format!(
            "Value SQS:{action} for parameter ActionName is invalid. Reason: Only the queue owner is allowed to invoke this action."
        );
        return Err(invalid(text));
    }
    let accounts = input.aws_account_ids.unwrap_or_default().into_iter();
    let principals = accounts
        .map(|account| format!("arn:aws:iam::{account}:root"))
        .collect();
    let actions = actions
        .iter()
        .map(|action| format!("SQS:{action}"))
        .collect();
    let statement = json!({
        "Sid": label,
        "Effect": "Allow",
        "Principal": {"AWS": one_or_many(principals)},
        "Action": one_or_many(actions),
        "Resource": address.arn(cx),
    });
    change_policy(cx, &address, |statements| {
        if statements.iter().any(|one| one["Sid"] == label.as_str()) {
            return Err(unfit(&label, "Label", "Already exists."));
        }
        statements.push(statement.clone());
        Ok(())
    })
    .await
}

pub(crate) async fn remove_permission(
    cx: &Context,
    input: RemovePermissionRequest,
) -> Result<(), Error> {
    let address = Address::of_url(cx, input.queue_url.as_deref())?;
    let label = input.label.unwrap_or_default();
    change_policy(cx, &address, |statements| {
        let before = statements.len();
        statements.retain(|one| one["Sid"] != label.as_str());
        let is_removed = statements.len() < before;
        let missing = || unfit(&label, "Label", "can't find label on existing policy.");
        is_removed.then_some(()).ok_or_else(missing)
    })
    .await
}
