//! Resource policies of secrets. `access` evaluates them.

use hearth_core::policy::{Effect, Policy, Principal, Statement};
use hearth_kit::{Context, Error, NewDocument};

use crate::documents::{ResourcePolicy, arn, change, find, find_active};
use crate::model::{
    DeleteResourcePolicyRequest, DeleteResourcePolicyResponse, GetResourcePolicyRequest,
    GetResourcePolicyResponse, PutResourcePolicyRequest, PutResourcePolicyResponse,
    ValidateResourcePolicyRequest, ValidateResourcePolicyResponse, ValidationErrorsEntry, codes,
};
use crate::names;

/// Whether a policy allows an action to all callers.
fn is_public(policy: &Policy) -> bool {
    let is_everybody = |principal: &Principal| match principal {
        Principal::Everybody(_) => true,
        Principal::Named(kinds) => kinds
            .get("AWS")
            .is_some_and(|values| values.iter().any(|value| value == "*")),
    };
    policy.statement.iter().any(|statement: &Statement| {
        statement.effect == Effect::Allow
            && statement.condition.is_empty()
            && statement.principal.as_ref().is_some_and(is_everybody)
    })
}

/// Parses a policy that a user wrote for the secret of an ARN.
///
/// # Errors
/// The text is not a policy, or it applies to other resources.
fn parse(text: &str, arn: &str) -> Result<Policy, Error> {
    Policy::parse(text, arn).map_err(|error| {
        Error::new(codes::MALFORMED_POLICY_DOCUMENT, error.message.clone()).with_source(error)
    })
}

pub(crate) async fn put_resource_policy(
    cx: &Context,
    input: PutResourcePolicyRequest,
) -> Result<PutResourcePolicyResponse, Error> {
    let id = input.secret_id;
    let text = input.resource_policy;
    let is_blocked = input.block_public_policy.unwrap_or_default();
    let (secret, ()) = change(cx, &id, |plan, secret| {
        if is_public(&parse(&text, &arn(cx, secret))?) && is_blocked {
            let text = "The resource policy grants access to everybody, and BlockPublicPolicy forbids this.";
            return Err(Error::new(codes::PUBLIC_POLICY, text));
        }
        plan.write(NewDocument::new(&secret.name, &ResourcePolicy { text: text.clone() }))
    })
    .await?;
    Ok(PutResourcePolicyResponse {
        arn: Some(arn(cx, &secret)),
        name: Some(secret.name),
        ..PutResourcePolicyResponse::default()
    })
}

pub(crate) async fn get_resource_policy(
    cx: &Context,
    input: GetResourcePolicyRequest,
) -> Result<GetResourcePolicyResponse, Error> {
    let secret = find(cx, &input.secret_id).await?;
    let policy = cx.get::<ResourcePolicy>(&secret.name).await?;
    Ok(GetResourcePolicyResponse {
        arn: Some(arn(cx, &secret)),
        name: Some(secret.name),
        resource_policy: policy.map(|policy| policy.value.text),
        ..GetResourcePolicyResponse::default()
    })
}

pub(crate) async fn delete_resource_policy(
    cx: &Context,
    input: DeleteResourcePolicyRequest,
) -> Result<DeleteResourcePolicyResponse, Error> {
    let id = input.secret_id;
    let (secret, ()) = change(cx, &id, |plan, secret| {
        plan.remove::<ResourcePolicy>(&secret.name);
        Ok(())
    })
    .await?;
    Ok(DeleteResourcePolicyResponse {
        arn: Some(arn(cx, &secret)),
        name: Some(secret.name),
        ..DeleteResourcePolicyResponse::default()
    })
}

pub(crate) async fn validate_resource_policy(
    cx: &Context,
    input: ValidateResourcePolicyRequest,
) -> Result<ValidateResourcePolicyResponse, Error> {
    let arn = match &input.secret_id {
        Some(id) => arn(cx, &find_active(cx, id).await?),
        None => names::arn(cx, "any", "any"),
    };
    let policy = parse(&input.resource_policy, &arn);
    let failure = match policy {
        Err(error) => Some(("POLICY_SYNTAX", error.message().to_owned())),
        Ok(policy) if is_public(&policy) => Some((
            "PUBLIC_POLICY",
            "The resource policy grants access to everybody.".to_owned(),
        )),
        Ok(_) => None,
    };
    Ok(ValidateResourcePolicyResponse {
        policy_validation_passed: Some(failure.is_none()),
        validation_errors: Some(
            failure
                .into_iter()
                .map(|(check, text)| ValidationErrorsEntry {
                    check_name: Some(check.to_owned()),
                    error_message: Some(text),
                })
                .collect(),
        ),
    })
}
