//! AddPermission and RemovePermission, which edit a queue's policy.

use hearth_kit::{Context, Error};
use serde_json::{Value, json};

use crate::address::QueueRef;
use crate::errors::{invalid, invalid_parameter};
use crate::model::{AddPermissionRequest, RemovePermissionRequest};
use crate::queues::change;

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

/// Changes the statements of a queue's policy.
async fn change_policy(
    cx: &Context,
    address: &QueueRef,
    edit: impl Fn(&mut Vec<Value>) -> Result<(), Error>,
) -> Result<(), Error> {
    let id = format!("{}/SQSDefaultPolicy", address.arn(cx));
    change(cx, address, |attributes| {
        let configured = attributes
            .get("Policy")
            .map(|text| hearth_core::json::from_str::<Value>(text));
        let configured = configured.transpose().map_err(|error| {
            Error::internal_failure(format!("The queue's policy cannot be read: {error}"))
        })?;
        let new = || json!({"Version": "2012-10-17", "Id": id, "Statement": []});
        let mut policy: Value = configured.unwrap_or_else(new);
        let statements = &mut policy["Statement"];
        // A policy's `Statement` may be a single object instead of a list.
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

/// Converts values to JSON: a string if there is exactly one, and an array otherwise.
fn one_or_many(mut values: Vec<String>) -> Value {
    match values.len() {
        1 => values.remove(0).into(),
        _ => values.into(),
    }
}

pub(crate) async fn add_permission(cx: &Context, input: AddPermissionRequest) -> Result<(), Error> {
    let address = QueueRef::from_url(cx, &input.queue_url)?;
    let label = input.label;
    let actions = input.actions;
    if let Some(action) = actions.iter().find(|action| !ACTIONS.contains(&&***action)) {
        let text = format!(
            "Value SQS:{action} for parameter ActionName is invalid. Reason: Only the queue owner is allowed to invoke this action."
        );
        return Err(invalid(text));
    }
    let accounts = input.aws_account_ids.into_iter();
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
            return Err(invalid_parameter(&label, "Label", "Already exists."));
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
    let address = QueueRef::from_url(cx, &input.queue_url)?;
    let label = input.label;
    change_policy(cx, &address, |statements| {
        let before = statements.len();
        statements.retain(|one| one["Sid"] != label.as_str());
        let is_removed = statements.len() < before;
        let missing = || invalid_parameter(&label, "Label", "can't find label on existing policy.");
        is_removed.then_some(()).ok_or_else(missing)
    })
    .await
}
