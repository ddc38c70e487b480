//! The authorization of CloudFormation's operations. A request may name its stack by name, by id,
//! by a change set or by a resource. Policies are always evaluated against the id of the resolved
//! stack.

use hearth_aws_protocol::model::Operation;
use hearth_core::Arn;
use hearth_kit::{AuthorizeFuture, ConditionKeys, Context, Error, InputMembers, TagsFuture};
use serde_json::Value;

use crate::{change_sets, describe, stacks};

/// The service's name in trust policies.
pub(crate) const PRINCIPAL: &str = "cloudformation.amazonaws.com";

/// The IAM condition keys of CloudFormation, each with the request member that supplies its value.
pub(crate) const KEYS: ConditionKeys = &[
    ("cloudformation:changesetname", "ChangeSetName"),
    (
        "cloudformation:importresourcetypes",
        "ResourcesToImport.ResourceType",
    ),
    ("cloudformation:resourcetypes", "ResourceTypes"),
    ("cloudformation:rolearn", "RoleARN"),
    ("cloudformation:stackpolicyurl", "StackPolicyURL"),
    ("cloudformation:templateurl", "TemplateURL"),
];

/// The members that restrict an operation on AWS, and that Hearth cannot enforce.
const UNENFORCED: [&str; 5] = [
    "ResourceTypes",
    "StackPolicyBody",
    "StackPolicyDuringUpdateBody",
    "StackPolicyDuringUpdateURL",
    "StackPolicyURL",
];

/// Returns the context in which a request reads what its stack needs: that of the stack's role, or
/// else the caller's.
///
/// # Errors
/// CloudFormation cannot assume the role.
pub(crate) fn stack_context(
    cx: &Context,
    role: Option<&String>,
    stack_id: &str,
) -> Result<Context, Error> {
    match role {
        Some(role) => cx
            .assume_role(role, PRINCIPAL, stack_id)
            .map_err(|failure| crate::invalid(failure.message)),
        None => Ok(cx.via("cloudformation")),
    }
}

/// Checks the constraints of an input, and rejects restrictions that would have no effect.
pub(crate) fn validate(operation: &'static Operation, members: &InputMembers) -> Result<(), Error> {
    crate::MODEL.check(operation, members)?;
    let rollback = members.named.get("RollbackConfiguration");
    let triggers = rollback.and_then(|rollback| rollback["RollbackTriggers"].as_array());
    if triggers.is_some_and(|triggers| !triggers.is_empty()) {
        return Err(crate::invalid(
            "Hearth does not enforce RollbackTriggers. Leave them out, and watch the alarms yourself.",
        ));
    }

    let is_set = |name: &&str| match members.named.get(*name) {
        None | Some(Value::Null) => false,
        Some(Value::Array(items)) => !items.is_empty(),
        Some(text) => text != "",
    };
    match UNENFORCED.into_iter().find(is_set) {
        Some(name) => Err(crate::invalid(format!(
            "Hearth does not enforce {name}. Leave it out, and limit the stack with a role (RoleARN)."
        ))),
        None => Ok(()),
    }
}

/// Checks that the caller may run an operation with these members.
pub(crate) fn authorize<'a>(
    cx: &'a Context,
    operation: &'static Operation,
    members: &'a InputMembers,
) -> AuthorizeFuture<'a> {
    Box::pin(async move {
        if cx.caller.is_root() {
            return Ok(());
        }
        let arns = Vec::from_iter(stack_arn(cx, members).await?);
        cx.check_operation("cloudformation", operation, &arns)?;
        // "If you don't pass a parameter to StackName, the API returns a response that describes all
        // resources in the account. This requires ListStacks and DescribeStacks permissions."
        if operation.name == "DescribeStacks" && arns.is_empty() {
            cx.permissions.check("cloudformation:ListStacks", "*")?;
        }
        Ok(())
    })
}

/// Returns the ARN of the request's stack. For a nonexistent stack it ends with `/*`.
async fn stack_arn(cx: &Context, members: &InputMembers) -> Result<Option<String>, Error> {
    let text = |name: &str| members.named.get(name).and_then(Value::as_str);
    if let Some(name) = text("StackName") {
        return Ok(Some(match stacks::find(cx, name).await? {
            Some(stack) => stack.id,
            None if name.starts_with("arn:") => name.to_owned(),
            None => cx.arn("cloudformation", &format!("stack/{name}/*")),
        }));
    }
    let stack = match (text("ChangeSetName"), text("PhysicalResourceId")) {
        (Some(name), _) => change_sets::find_change_set(cx, None, name)
            .await
            .map(|(stack, _)| stack),
        (_, Some(id)) => describe::owner_of(cx, id).await,
        _ => return Ok(None),
    };
    match stack {
        Ok(stack) => Ok(Some(stack.id)),
        // Leave the error for a missing stack to the handler, so that only callers who may use all
        // stacks see it.
        Err(error) if error.code().status < 500 => Ok(None),
        Err(error) => Err(error),
    }
}

/// Returns the tags of a stack.
pub(crate) fn tags<'a>(cx: &'a Context, arn: Arn<'a>) -> TagsFuture<'a> {
    Box::pin(async move {
        let stack = stacks::find(cx, &arn.to_string()).await?;
        let tags = stack.map(|stack| match stack.operation {
            // A stack that is being created has no current tags yet, so use the tags that its
            // operation will apply.
            Some(operation) if stack.current.tags.is_empty() => operation.target.tags,
            _ => stack.current.tags,
        });
        Ok(Some(tags.unwrap_or_default()))
    })
}
