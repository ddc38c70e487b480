//! Repository policy documents and tags.

use hearth_aws_protocol::model::Operation;
use hearth_core::Arn;
use hearth_core::policy::Policy;
use hearth_kit::{AccessQuery, AuthorizeFuture, Context, Error, ErrorCode, InputMembers};
use serde_json::Value;

use crate::model::{
    DeleteLifecyclePolicyRequest, DeleteLifecyclePolicyResponse, DeleteRepositoryPolicyRequest,
    DeleteRepositoryPolicyResponse, GetLifecyclePolicyRequest, GetLifecyclePolicyResponse,
    GetRepositoryPolicyRequest, GetRepositoryPolicyResponse, PutLifecyclePolicyRequest,
    PutLifecyclePolicyResponse, SetRepositoryPolicyRequest, SetRepositoryPolicyResponse, codes,
};
use crate::repositories::{StoredRepository, change, not_found};

/// Checks that the caller may run an operation, based on the caller's IAM policies and the
/// repositories' resource policies.
pub(crate) fn authorize<'a>(
    cx: &'a Context,
    operation: &'static Operation,
    members: &'a InputMembers,
) -> AuthorizeFuture<'a> {
    Box::pin(async move {
        let arns = crate::resources(cx.scope(), operation.name, &members.named);
        if arns.is_empty() {
            return cx.check_operation("ecr", operation, &arns);
        }
        let action = format!("ecr:{}", operation.name);
        for arn in &arns {
            let found = cx
                .get::<StoredRepository>(Arn::parts(arn).type_and_id().1)
                .await?;
            let text = found.and_then(|found| found.value.policy);
            let policy = text.as_deref().map(parse_policy).transpose()?;
            cx.permissions.check_access(&AccessQuery {
                policy: policy.as_ref(),
                ..AccessQuery::new(&action, arn)
            })?;
        }
        Ok(())
    })
}

fn parse_policy(text: &str) -> Result<Policy, Error> {
    hearth_core::json::from_str(text).map_err(|_| {
        let text = "Invalid parameter at 'PolicyText' failed to satisfy constraint: 'Invalid repository policy provided'";
        Error::new(codes::INVALID_PARAMETER, text)
    })
}

/// Checks that `text` is a JSON object, and returns it unchanged. `member` names the request member
/// in the error.
fn object(text: String, member: &str) -> Result<String, Error> {
    match hearth_core::json::from_str::<Value>(&text) {
        Ok(Value::Object(_)) => Ok(text),
        _ => {
            let text = format!(
                "Invalid parameter at '{member}' failed to satisfy constraint: 'Invalid JSON syntax'"
            );
            Err(Error::new(codes::INVALID_PARAMETER, text))
        }
    }
}

/// Reads a repository, and returns one of its policy documents.
async fn document(
    cx: &Context,
    name: &str,
    of: fn(StoredRepository) -> Option<String>,
    kind: PolicyKind,
) -> Result<Option<String>, Error> {
    let found = cx.get::<StoredRepository>(name).await?;
    let found = found.ok_or_else(|| not_found(cx, name))?;
    match of(found.value) {
        None => Err(no_document(cx, name, kind)),
        text => Ok(text),
    }
}

fn no_document(cx: &Context, name: &str, kind: PolicyKind) -> Error {
    let PolicyKind { label, not_found } = kind;
    let account = cx.account();
    let text = format!(
        "{label} does not exist for the repository with name '{name}' in the registry with id '{account}'"
    );
    Error::new(not_found, text)
}

/// A kind of repository policy, with the label and the error code that report that it is missing.
struct PolicyKind {
    label: &'static str,
    not_found: ErrorCode,
}

const POLICY: PolicyKind = PolicyKind {
    label: "Repository policy",
    not_found: codes::REPOSITORY_POLICY_NOT_FOUND,
};
const LIFECYCLE: PolicyKind = PolicyKind {
    label: "Lifecycle policy",
    not_found: codes::LIFECYCLE_POLICY_NOT_FOUND,
};

pub(crate) async fn set_policy(
    cx: &Context,
    input: SetRepositoryPolicyRequest,
) -> Result<SetRepositoryPolicyResponse, Error> {
    let name = input.repository_name;
    let text = object(input.policy_text, "PolicyText")?;
    parse_policy(&text)?;
    change(cx, &name, |found| {
        found.value.policy = Some(text.clone());
        Ok(())
    })
    .await?;
    Ok(SetRepositoryPolicyResponse {
        registry_id: Some(cx.account().to_string()),
        repository_name: Some(name),
        policy_text: Some(text),
    })
}

pub(crate) async fn get_policy(
    cx: &Context,
    input: GetRepositoryPolicyRequest,
) -> Result<GetRepositoryPolicyResponse, Error> {
    let name = input.repository_name;
    Ok(GetRepositoryPolicyResponse {
        policy_text: document(cx, &name, |stored| stored.policy, POLICY).await?,
        registry_id: Some(cx.account().to_string()),
        repository_name: Some(name),
    })
}

pub(crate) async fn delete_policy(
    cx: &Context,
    input: DeleteRepositoryPolicyRequest,
) -> Result<DeleteRepositoryPolicyResponse, Error> {
    let name = input.repository_name;
    let taken = change(cx, &name, |found| Ok(found.value.policy.take())).await?;
    Ok(DeleteRepositoryPolicyResponse {
        policy_text: Some(taken.ok_or_else(|| no_document(cx, &name, POLICY))?),
        registry_id: Some(cx.account().to_string()),
        repository_name: Some(name),
    })
}

pub(crate) async fn put_lifecycle(
    cx: &Context,
    input: PutLifecyclePolicyRequest,
) -> Result<PutLifecyclePolicyResponse, Error> {
    let name = input.repository_name;
    let text = object(input.lifecycle_policy_text, "LifecyclePolicyText")?;
    change(cx, &name, |found| {
        found.value.lifecycle = Some(text.clone());
        Ok(())
    })
    .await?;
    Ok(PutLifecyclePolicyResponse {
        registry_id: Some(cx.account().to_string()),
        repository_name: Some(name),
        lifecycle_policy_text: Some(text),
    })
}

pub(crate) async fn get_lifecycle(
    cx: &Context,
    input: GetLifecyclePolicyRequest,
) -> Result<GetLifecyclePolicyResponse, Error> {
    let name = input.repository_name;
    Ok(GetLifecyclePolicyResponse {
        lifecycle_policy_text: document(cx, &name, |stored| stored.lifecycle, LIFECYCLE).await?,
        registry_id: Some(cx.account().to_string()),
        repository_name: Some(name),
        last_evaluated_at: None,
    })
}

pub(crate) async fn delete_lifecycle(
    cx: &Context,
    input: DeleteLifecyclePolicyRequest,
) -> Result<DeleteLifecyclePolicyResponse, Error> {
    let name = input.repository_name;
    let taken = change(cx, &name, |found| Ok(found.value.lifecycle.take())).await?;
    Ok(DeleteLifecyclePolicyResponse {
        lifecycle_policy_text: Some(taken.ok_or_else(|| no_document(cx, &name, LIFECYCLE))?),
        registry_id: Some(cx.account().to_string()),
        repository_name: Some(name),
        last_evaluated_at: None,
    })
}
