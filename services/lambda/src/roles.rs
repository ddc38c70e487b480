//! Checks of a function's execution role: it must trust Lambda, and have the permissions that the
//! function's destinations and sources need. Most of these checks run only if the operator has
//! enabled them.

use hearth_aws_protocol::ApiError;
use hearth_core::Arn;
use hearth_core::iam::LAMBDA_SERVICE;
use hearth_core::name::FunctionRef;
use hearth_kit::{CallError, Context};

use crate::errors::invalid;
use crate::part::lambda;

/// Checks that a function may have this role, if the operator has enabled the check: the role must
/// exist and trust Lambda.
pub(crate) fn check_role(cx: &Context, function: &FunctionRef, role: &str) -> Result<(), ApiError> {
    let is_checked = lambda(cx).enforce_roles;
    if !is_checked || session(cx, function, role).is_ok() {
        return Ok(());
    }
    Err(invalid(
        "The role defined for the function cannot be assumed by Lambda.",
    ))
}

/// Checks that the function's role may send to a destination of its events, if the operator has
/// enabled the check: "The function's execution role must have permissions to the destination."
pub(crate) fn check_destination(
    cx: &Context,
    function: &FunctionRef,
    role: &str,
    destination: &str,
) -> Result<(), ApiError> {
    let Some((action, resource)) = send_permission(destination) else {
        return Ok(());
    };
    if may_role(cx, function, role, action, &resource) {
        return Ok(());
    }
    let operation = action.rsplit(':').next().unwrap_or_default();
    Err(invalid(format!(
        "The function's execution role does not have permissions to call {operation} on {destination}"
    )))
}

/// Checks that the function's role may send to its dead-letter queue, if the operator has enabled
/// role checks.
pub(crate) fn check_dead_letter(
    cx: &Context,
    function: &FunctionRef,
    role: &str,
    target: Option<&str>,
) -> Result<(), ApiError> {
    if let Some(target) = target {
        check_owner(cx, function, target)?;
    }
    let Some((action, resource)) = target.and_then(send_permission) else {
        return Ok(());
    };
    check_provided(cx, function, role, action, resource.as_str())
}

/// Checks that the function's role may receive messages from a source queue, if the operator has
/// enabled role checks.
pub(crate) fn check_source(
    cx: &Context,
    function: &FunctionRef,
    role: &str,
    queue: &str,
) -> Result<(), ApiError> {
    check_provided(cx, function, role, "sqs:ReceiveMessage", queue)
}

/// Checks that the function is allowed to refer to a queue, topic or event bus at all, regardless
/// of its role's permissions.
pub(crate) fn check_owner(cx: &Context, function: &FunctionRef, arn: &str) -> Result<(), ApiError> {
    let services = &lambda(cx).events.services;
    let checked = services.check_owner(function.account.as_str(), arn);
    checked.map_err(|error| invalid(error.to_string()))
}

fn check_provided(
    cx: &Context,
    function: &FunctionRef,
    role: &str,
    action: &str,
    resource: &str,
) -> Result<(), ApiError> {
    if may_role(cx, function, role, action, resource) {
        return Ok(());
    }
    let (service, operation) = action.split_once(':').unwrap_or_default();
    Err(invalid(format!(
        "The provided execution role does not have permissions to call {operation} on {}",
        service.to_uppercase()
    )))
}

/// Returns the action that sends to a destination, and the action's resource.
fn send_permission(destination: &str) -> Option<(&'static str, String)> {
    let resource = destination.to_owned();
    Some(match Arn::parse(destination)?.service {
        "sqs" => ("sqs:SendMessage", resource),
        "sns" => ("sns:Publish", resource),
        "s3" => ("s3:PutObject", format!("{resource}/*")),
        "events" => ("events:PutEvents", resource),
        "lambda" => ("lambda:InvokeFunction", resource),
        _ => return None,
    })
}

/// Whether a role has a permission. Always true if the operator has not enabled role checks.
pub(crate) fn may_role(
    cx: &Context,
    function: &FunctionRef,
    role: &str,
    action: &str,
    resource: &str,
) -> bool {
    if !lambda(cx).enforce_roles {
        return true;
    }
    let session = session(cx, function, role);
    session.is_ok_and(|session| session.permissions.check(action, resource).is_ok())
}

/// Returns the context in which Lambda uses a role for a function.
fn session(cx: &Context, function: &FunctionRef, role: &str) -> Result<Context, CallError> {
    let owner = cx.in_account(&function.account);
    let arn = owner.arn("lambda", &format!("function:{}", function.name));
    owner.assume_role(role, LAMBDA_SERVICE, &arn)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_destination_has_an_action() {
        let permission =
            |arn: &str| send_permission(arn).map(|(action, on)| (action, on.ends_with("/*")));
        assert_eq!(
            permission("arn:aws:sqs:r:1:q"),
            Some(("sqs:SendMessage", false))
        );
        assert_eq!(permission("arn:aws:s3:::b"), Some(("s3:PutObject", true)));
        assert_eq!(
            permission("arn:aws:events:r:1:event-bus/b"),
            Some(("events:PutEvents", false))
        );
        assert_eq!(
            permission("arn:aws:sns:r:1:t"),
            Some(("sns:Publish", false))
        );
        assert_eq!(
            permission("arn:aws:lambda:r:1:function:f"),
            Some(("lambda:InvokeFunction", false))
        );
        assert_eq!(
            (permission("arn:aws:x:r:1:q"), permission("q")),
            (None, None)
        );
    }
}
