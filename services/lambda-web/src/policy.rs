//! The resource policy of a web function, which applies to its endpoints with `IamAuth`.

use hearth_core::policy::Policy;
use hearth_kit::{Context, Error};

use crate::documents::{StoredPolicy, WebFunction};
use crate::model::{
    DeleteResourcePolicyRequest, GetResourcePolicyRequest, GetResourcePolicyResponse,
    PutResourcePolicyRequest, PutResourcePolicyResponse,
};
use crate::{conflict, functions, invalid, names, not_found};

fn check_revision(function: &WebFunction, expected: Option<&str>) -> Result<(), Error> {
    let actual = function
        .policy
        .as_ref()
        .map(|policy| policy.revision_id.as_str());
    if expected.is_some() && expected != actual {
        return Err(conflict(
            "The policy has another RevisionId. Read it again.",
        ));
    }
    Ok(())
}

pub(crate) async fn put(
    cx: &Context,
    input: PutResourcePolicyRequest,
) -> Result<PutResourcePolicyResponse, Error> {
    // A statement may name any web function of the account, or its endpoints.
    let all = names::arn(cx.scope(), "");
    let account = all.trim_end_matches(":web-function/");
    let parsed = Policy::parse_storage(&input.policy, account, ":web-function/");
    parsed.map_err(|error| invalid(error.message))?;
    let policy = StoredPolicy {
        text: input.policy,
        revision_id: cx.uuid(),
    };
    let replace = |_: &str, function: &mut WebFunction| {
        check_revision(function, input.revision_id.as_deref())?;
        function.policy = Some(policy.clone());
        Ok(())
    };
    functions::change(cx, &input.resource_arn, replace).await?;
    Ok(PutResourcePolicyResponse {
        policy: Some(policy.text),
        revision_id: Some(policy.revision_id),
    })
}

pub(crate) async fn get(
    cx: &Context,
    input: GetResourcePolicyRequest,
) -> Result<GetResourcePolicyResponse, Error> {
    let found = functions::read(cx, &input.resource_arn).await?;
    let policy = found.value.policy;
    let policy = policy.ok_or_else(|| not_found("policy of", &found.name))?;
    Ok(GetResourcePolicyResponse {
        policy: Some(policy.text),
        revision_id: Some(policy.revision_id),
    })
}

pub(crate) async fn delete(cx: &Context, input: DeleteResourcePolicyRequest) -> Result<(), Error> {
    let remove = |name: &str, function: &mut WebFunction| {
        check_revision(function, input.revision_id.as_deref())?;
        let removed = function.policy.take();
        removed
            .map(drop)
            .ok_or_else(|| not_found("policy of", name))
    };
    functions::change(cx, &input.resource_arn, remove).await
}
