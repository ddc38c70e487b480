//! The policies of keys. Each key has one, with the name `default`.

use hearth_core::ids::AccountId;
use hearth_core::policy::{Policy, Request};
use hearth_kit::{Context, Error, StoredDocument};

use crate::address::{KeyRef, not_found};
use crate::documents::{Key, KeyLifecycleState};
use crate::model::{
    GetKeyPolicyRequest, GetKeyPolicyResponse, ListKeyPoliciesRequest, ListKeyPoliciesResponse,
    PutKeyPolicyRequest, codes,
};
use crate::states::check_customer;

const DEFAULT: &str = "default";
/// The states in which the policy of a key can be read and changed.
const ANY: [KeyLifecycleState; 3] = [
    KeyLifecycleState::Disabled,
    KeyLifecycleState::PendingDeletion,
    KeyLifecycleState::PendingImport,
];

/// Returns the default policy of a key created without one. It delegates to the account's IAM
/// policies. The whitespace matches AWS's.
pub(crate) fn default(account: &AccountId) -> String {
    let account = account.as_str();
    format!(
        r#"{{
  "Version" : "2012-10-17",
  "Id" : "key-default-1",
  "Statement" : [ {{
    "Sid" : "Enable IAM User Permissions",
    "Effect" : "Allow",
    "Principal" : {{
      "AWS" : "arn:aws:iam::{account}:root"
    }},
    "Action" : "kms:*",
    "Resource" : "*"
  }} ]
}}"#
    )
}

/// Validates a key policy that a user wrote. Unless the caller bypasses the lockout safety check,
/// the policy must allow the caller to change the policy again.
pub(crate) fn check(address: &KeyRef, text: &str, is_bypassed: bool) -> Result<(), Error> {
    let malformed = |text: &str| Error::new(codes::MALFORMED_POLICY_DOCUMENT, text);
    let arn = address.arn();
    let policy =
        Policy::parse(text, &arn).map_err(|error| malformed(&error.message).with_source(error))?;
    let caller = &address.home.caller;
    let (own, role) = (caller.arn(), caller.role_arn());
    let callers: Vec<&str> = std::iter::once(&*own).chain(role.as_deref()).collect();
    let is_allowed = policy.allows(&Request {
        callers: &callers,
        action: "kms:PutKeyPolicy",
        resource: &arn,
        context: &[],
    });
    if is_allowed || is_bypassed {
        Ok(())
    } else {
        Err(malformed(
            "The new key policy will not allow you to update the key policy in the future.",
        ))
    }
}

fn check_name(name: Option<&str>) -> Result<(), Error> {
    match name.unwrap_or(DEFAULT) {
        DEFAULT => Ok(()),
        _ => Err(not_found("No such policy exists")),
    }
}

pub(crate) async fn put_key_policy(cx: &Context, input: PutKeyPolicyRequest) -> Result<(), Error> {
    check_name(input.policy_name.as_deref())?;
    let mut address = KeyRef::resolve_in_account(cx, &input.key_id).await?;
    // Use the caller's context for the lockout safety check, because the policy must allow the
    // caller itself, not just the account, to change it.
    address.home = cx.clone();
    let policy = input.policy;
    let is_bypassed = input.bypass_policy_lockout_safety_check == Some(true);
    check(&address, &policy, is_bypassed)?;
    let change = |found: &mut StoredDocument<Key>| {
        check_customer(&address, found)?;
        found.value.policy.clone_from(&policy);
        Ok(())
    };
    address.change(&ANY, change).await
}

pub(crate) async fn get_key_policy(
    cx: &Context,
    input: GetKeyPolicyRequest,
) -> Result<GetKeyPolicyResponse, Error> {
    let address = KeyRef::resolve_in_account(cx, &input.key_id).await?;
    let key = address.key().await?;
    check_name(input.policy_name.as_deref())?;
    Ok(GetKeyPolicyResponse {
        policy: Some(key.value.policy),
        policy_name: Some(DEFAULT.to_owned()),
    })
}

pub(crate) async fn list_key_policies(
    cx: &Context,
    input: ListKeyPoliciesRequest,
) -> Result<ListKeyPoliciesResponse, Error> {
    let address = KeyRef::resolve_in_account(cx, &input.key_id).await?;
    address.key().await?;
    Ok(ListKeyPoliciesResponse {
        policy_names: Some(vec![DEFAULT.to_owned()]),
        next_marker: None,
        truncated: Some(false),
    })
}

#[cfg(test)]
mod tests {
    use hearth_kit::InMemoryPlatform;

    use super::*;

    #[test]
    fn a_policy_must_let_its_writer_change_it() {
        let cx = InMemoryPlatform::new(0).context(&"123456789012".parse().unwrap());
        let address = KeyRef::new(cx.clone(), "a".to_owned());
        let other = default(&"222222222222".parse().unwrap());
        let own = default(cx.account());
        assert!(check(&address, &own, false).is_ok());
        assert!(check(&address, &other, true).is_ok());
        for (text, why) in [
            (&*other, "The new key policy"),
            ("{}", "The policy document"),
        ] {
            let rejected = check(&address, text, false).unwrap_err();
            assert_eq!(rejected.code(), codes::MALFORMED_POLICY_DOCUMENT);
            assert!(rejected.message().starts_with(why), "{rejected}");
        }
    }
}
