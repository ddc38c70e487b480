//! Resource policies: PutResourcePolicy, DescribeResourcePolicies, DeleteResourcePolicy. They are
//! stored and returned, but have no effect: Hearth's own services write to all groups of their
//! account.

use hearth_aws_protocol::ApiError;
use hearth_core::policy::{Effect, Statement};
use hearth_core::store::DocumentType;
use hearth_kit::{Context, NewDocument, StoredDocument, page, transact};
use serde::{Deserialize, Serialize};

use super::errors::invalid;
use crate::{
    DeleteResourcePolicyRequest, DescribeResourcePoliciesRequest, DescribeResourcePoliciesResponse,
    PutResourcePolicyRequest, PutResourcePolicyResponse, ResourcePolicy, codes,
};

/// "An account can have up to 10 resource policies per AWS Region."
const POLICIES_MAX: u32 = 10;
/// The number of policies per page.
const PAGE: i32 = 50;

/// A stored resource policy. Its document is named after the policy.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Policy {
    /// The policy in JSON, as the user wrote it.
    text: String,
    updated_ms: u64,
}

impl DocumentType for Policy {
    const KIND: &'static str = "logs/resource-policy";
}

fn to_output(name: String, policy: Policy) -> ResourcePolicy {
    ResourcePolicy {
        policy_name: Some(name),
        policy_document: Some(policy.text),
        last_updated_time: i64::try_from(policy.updated_ms).ok(),
        policy_scope: Some("ACCOUNT".to_owned()),
        ..ResourcePolicy::default()
    }
}

// Harmless: the client gets an error for a policy that is not JSON.
pub(super) async fn put(
    cx: &Context,
    input: PutResourcePolicyRequest,
) -> Result<PutResourcePolicyResponse, ApiError> {
    if input.resource_arn.is_some() {
        return Err(invalid(
            "Hearth does not support policies for a single log group. Omit resourceArn.",
        ));
    }
    let name = input.policy_name.unwrap_or_default();
    let text = input.policy_document.unwrap_or_default();
    let parsed: Option<serde_json::Map<String, serde_json::Value>> =
        hearth_core::json::from_str(&text).ok();
    if parsed.is_none_or(|policy| !policy.contains_key("Statement")) {
        return Err(invalid("Invalid resource policy"));
    }
    // On AWS, resource policies allow other services to write logs. Hearth does not evaluate them,
    // and authorizes the caller who configures the service instead. A Deny statement would have no
    // effect, so it is rejected.
    let statements =
        hearth_core::json::from_str::<hearth_core::policy::Policy>(&text).map(|one| one.statement);
    let denies = |one: &Statement| one.effect == Effect::Deny;
    if statements
        .map_err(|_| invalid("Invalid resource policy"))?
        .iter()
        .any(denies)
    {
        return Err(invalid(
            "Hearth does not enforce Deny statements in resource policies of CloudWatch Logs. Deny the action in identity-based policies.",
        ));
    }
    let policy = Policy {
        text,
        updated_ms: cx.platform.unix_ms(),
    };
    transact!(cx, |plan| {
        if let Some(mut found) = cx.get::<Policy>(&name).await? {
            found.value = policy.clone();
            plan.replace(&found)?;
        } else {
            let full = ApiError::new(codes::LIMIT_EXCEEDED, "Resource limit exceeded.");
            plan.require_fewer_than::<Policy>("", POLICIES_MAX, full);
            plan.create(NewDocument::new(&name, &policy))?;
        }
    })?;
    Ok(PutResourcePolicyResponse {
        resource_policy: Some(to_output(name, policy)),
        revision_id: None,
    })
}

pub(super) async fn describe(
    cx: &Context,
    input: DescribeResourcePoliciesRequest,
) -> Result<DescribeResourcePoliciesResponse, ApiError> {
    let after = input.next_token.as_deref().and_then(page::after);
    let limit = usize::try_from(input.limit.unwrap_or(PAGE)).unwrap_or(1);
    let take = |found: StoredDocument<Policy>| Some(to_output(found.name, found.value));
    let (policies, next_token) = cx.list("", after, limit, take).await?;
    Ok(DescribeResourcePoliciesResponse {
        resource_policies: Some(policies),
        next_token,
    })
}

pub(super) async fn delete(
    cx: &Context,
    input: DeleteResourcePolicyRequest,
) -> Result<(), ApiError> {
    let name = input.policy_name.unwrap_or_default();
    let deleted = cx.delete::<Policy>(&name).await?;
    deleted.map(drop).ok_or_else(|| {
        let text = format!("Policy with name [{name}] does not exist");
        ApiError::new(codes::RESOURCE_NOT_FOUND, text)
    })
}

#[cfg(test)]
mod tests {
    use hearth_kit::{InMemoryPlatform, run};

    use super::*;

    #[test]
    fn a_policy_is_kept_until_it_is_deleted() {
        let cx = InMemoryPlatform::new(7).context(&"123456789012".parse().unwrap());
        let put = |name: &str, text: &str| {
            let input = PutResourcePolicyRequest {
                policy_name: Some(name.to_owned()),
                policy_document: Some(text.to_owned()),
                ..PutResourcePolicyRequest::default()
            };
            run(super::put(&cx, input)).map(drop)
        };
        assert!(put("a", "no JSON").is_err());
        put("a", r#"{"Statement":[]}"#).unwrap();
        assert!(put("a", r#"{"Statement":[{"Effect":"Deny"}]}"#).is_err());
        put("a", r#"{"Statement":[{"Effect":"Allow"}]}"#).unwrap();
        let listed = run(describe(&cx, DescribeResourcePoliciesRequest::default()));
        let listed = listed.unwrap().resource_policies.unwrap();
        assert_eq!(listed.len(), 1);
        assert_eq!(
            listed[0].policy_document.as_deref(),
            Some(r#"{"Statement":[{"Effect":"Allow"}]}"#)
        );
        let input = DeleteResourcePolicyRequest {
            policy_name: Some("a".to_owned()),
            ..DeleteResourcePolicyRequest::default()
        };
        run(delete(&cx, input.clone())).unwrap();
        let missing = run(delete(&cx, input)).unwrap_err();
        assert_eq!(missing.code(), codes::RESOURCE_NOT_FOUND);
    }
}
