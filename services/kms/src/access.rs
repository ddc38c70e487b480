//! Checks that a caller may use a key. The key policy is evaluated first: it either allows
//! principals itself or delegates to an account's policies. Grants allow individual principals.

use std::sync::Arc;

use hearth_aws_protocol::model::Operation;
use hearth_aws_protocol::types::Blob;
use hearth_core::Arn;
use hearth_core::policy::{KNOWN, Policy, RESOURCE_TAGS};
use hearth_kit::{
    AccessQuery, AuthorizeFuture, ConditionKeys, Context, Error, InputMembers, WatchedDocument as _,
};
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::address::{ALIAS, KeyRef, MULTI_REGION};
use crate::ciphertext::{BlobHeader, EncryptionContext};
use crate::documents::{Alias, Key, KeyView};
use crate::model::{GrantConstraints, codes};
use crate::specs::SYMMETRIC;
use crate::usable_key::ignores_ciphertext;
use crate::{grants, usable_key};

/// The IAM condition keys of KMS: those whose values come from request members, and those that
/// [`condition_values`] computes.
pub(crate) const KEYS: ConditionKeys = &[
    (
        "kms:bypasspolicylockoutsafetycheck",
        "BypassPolicyLockoutSafetyCheck",
    ),
    ("kms:datakeypairspec", "KeyPairSpec"),
    ("kms:encryptioncontext:", ""),
    ("kms:encryptioncontextkeys", ""),
    ("kms:expirationmodel", "ExpirationModel"),
    ("kms:granteeprincipal", "GranteePrincipal"),
    ("kms:grantisforawsresource", ""),
    ("kms:grantoperations", "Operations"),
    ("kms:keyagreementalgorithm", "KeyAgreementAlgorithm"),
    ("kms:macalgorithm", "MacAlgorithm"),
    ("kms:requestalias", ""),
    ("kms:retiringprincipal", "RetiringPrincipal"),
    ("kms:signingalgorithm", "SigningAlgorithm"),
    ("kms:viaservice", ""),
    ("kms:wrappingalgorithm", "WrappingAlgorithm"),
    ("kms:wrappingkeyspec", "WrappingKeySpec"),
];

/// A permission that a request needs on one KMS key.
#[derive(Debug)]
pub(crate) struct RequiredPermission {
    /// The action without `kms:`.
    pub(crate) action: &'static str,
    pub(crate) address: KeyRef,
    /// The encryption context of the request.
    pub(crate) pairs: EncryptionContext,
    /// The id of the grant that the request retires. It is empty for other requests.
    pub(crate) grant_id: String,
    /// The operations and the constraints of the grant that the request creates.
    pub(crate) made: (Vec<String>, GrantConstraints),
}

/// Checks that the caller may run an operation with these members.
pub(crate) fn authorize<'a>(
    cx: &'a Context,
    operation: &'static Operation,
    members: &'a InputMembers,
) -> AuthorizeFuture<'a> {
    Box::pin(async move {
        let name = operation.name;
        let action = format!("kms:{name}");
        match name {
            "CreateKey" | "GenerateRandom" | "ListAliases" | "ListKeys" | "ListRetirableGrants" => {
                return cx.check_operation("kms", operation, &[]);
            }
            "CreateAlias" | "UpdateAlias" | "DeleteAlias" => {
                let alias = text(members, "AliasName").unwrap_or_default();
                cx.permissions.check(&action, &cx.arn("kms", alias))?;
            }
            _ => {}
        }
        for needed in required_permissions(cx, name, members).await? {
            check_permission(cx, &needed).await?;
        }
        Ok(())
    })
}

fn text<'a>(members: &'a InputMembers, name: &str) -> Option<&'a str> {
    members.named.get(name).and_then(Value::as_str)
}

// Harmless: the handler rejects a request whose member has the wrong type.
fn read<T: DeserializeOwned + Default>(members: &InputMembers, name: &str) -> T {
    let value = members.named.get(name).cloned();
    value
        .and_then(|value| serde_json::from_value(value).ok())
        .unwrap_or_default()
}

/// Resolves the KMS key that a request member names, for authorization. Returns `None` if no check
/// is needed, because the handler rejects the request.
async fn named_key(cx: &Context, name: Option<&str>) -> Result<Option<KeyRef>, Error> {
    let Some(name) = name else {
        return Ok(None);
    };
    let account = Arn::parse(name).map(|arn| arn.account);
    let is_own = account.is_none_or(|account| account == cx.account().as_str());
    leave_to_handler(cx, is_own, KeyRef::resolve(cx, name).await)
}

/// Ignores a client error for the root user's own key. Nothing has to be hidden from that caller,
/// and the handler validates the input before it returns the same error.
fn leave_to_handler<T>(
    cx: &Context,
    is_own: bool,
    found: Result<T, Error>,
) -> Result<Option<T>, Error> {
    match found {
        // Harmless: the handler looks the key up again, and returns the error.
        Err(error) if is_own && cx.caller.is_root() && error.status().is_client_error() => Ok(None),
        found => found.map(Some),
    }
}

/// Returns the key that decrypts the ciphertext of a request.
async fn source(
    cx: &Context,
    members: &InputMembers,
    prefix: &str,
) -> Result<Option<KeyRef>, Error> {
    let member = |name: &str| text(members, &format!("{prefix}{name}"));
    let blob: Blob = read(members, "CiphertextBlob");
    let owner = BlobHeader::read(&blob).map(|(head, _)| head.account);
    let is_own = owner.is_none_or(|owner| owner == *cx.account());
    let key_id = member("KeyId");
    let modifiers: Vec<String> = read(members, "DryRunModifiers");
    let is_dry_run = prefix.is_empty() && ignores_ciphertext(read(members, "DryRun"), &modifiers);
    if is_dry_run {
        return named_key(cx, key_id).await;
    }
    let algorithm = member("EncryptionAlgorithm");
    let found = async {
        let address = usable_key::source(cx, key_id, algorithm, &blob).await?;
        if key_id.is_none() {
            view(&address).await.map_err(usable_key::hide_missing_key)?;
        }
        Ok(address)
    };
    leave_to_handler(cx, is_own, found.await)
}

/// Returns the permissions that a request needs on KMS keys.
async fn required_permissions(
    cx: &Context,
    operation: &'static str,
    members: &InputMembers,
) -> Result<Vec<RequiredPermission>, Error> {
    let mut all = Vec::new();
    let mut need = |action, address: Option<KeyRef>, context| {
        all.extend(address.map(|address| RequiredPermission {
            action,
            address,
            pairs: read(members, context),
            grant_id: String::new(),
            made: (read(members, "Operations"), read(members, "Constraints")),
        }));
    };
    match operation {
        "Decrypt" => need(
            operation,
            source(cx, members, "").await?,
            "EncryptionContext",
        ),
        "ReEncrypt" => {
            let from = source(cx, members, "Source").await?;
            need("ReEncryptFrom", from, "SourceEncryptionContext");
            let to = named_key(cx, text(members, "DestinationKeyId")).await?;
            need("ReEncryptTo", to, "DestinationEncryptionContext");
        }
        "CreateAlias" | "UpdateAlias" | "DeleteAlias" => {
            // Skip a name without the `alias/` prefix, because the handler rejects it later.
            let alias = text(members, "AliasName").filter(|name| name.starts_with(ALIAS));
            if operation != "CreateAlias" {
                need(operation, named_key(cx, alias).await?, "");
            }
            let target = named_key(cx, text(members, "TargetKeyId")).await?;
            need(operation, target, "");
        }
        "RetireGrant" => {
            let member = |name: &str| text(members, name);
            let (token, key_id) = (member("GrantToken"), member("KeyId"));
            let retired = grants::grant_to_retire(cx, token, key_id, member("GrantId")).await?;
            need(operation, Some(retired.0), "");
            for needed in &mut all {
                needed.grant_id.clone_from(&retired.1);
            }
        }
        _ => {
            let address = named_key(cx, text(members, "KeyId")).await?;
            need(operation, address, "EncryptionContext");
        }
    }
    Ok(all)
}

/// Returns a key from the gateway's mirror, or from the document store if the key is too new to be
/// in the mirror.
async fn view(address: &KeyRef) -> Result<Arc<KeyView>, Error> {
    if let Some(view) = address.home.watched::<Key>(&address.id) {
        return Ok(view);
    }
    Ok(Arc::new(Key::view(address.key().await?)))
}

/// Returns the condition keys of a request, with names in lower case.
fn condition_values(
    cx: &Context,
    needed: &RequiredPermission,
    view: &KeyView,
) -> Vec<(String, String)> {
    let key = &view.key;
    let origin = if key.is_external {
        "EXTERNAL"
    } else {
        "AWS_KMS"
    };
    let is_multi_region = needed.address.id.starts_with(MULTI_REGION);
    let mut condition_keys = vec![
        (
            "kms:calleraccount".to_owned(),
            cx.account().as_str().to_owned(),
        ),
        ("kms:keyspec".to_owned(), key.spec.name().to_owned()),
        ("kms:keyusage".to_owned(), key.usage.clone()),
        ("kms:keyorigin".to_owned(), origin.to_owned()),
        ("kms:multiregion".to_owned(), is_multi_region.to_string()),
    ];
    let alias = needed.address.alias.iter();
    condition_keys.extend(alias.map(|alias| ("kms:requestalias".to_owned(), alias.clone())));
    for (name, value) in &needed.pairs {
        let of = format!("kms:encryptioncontext:{}", name.to_ascii_lowercase());
        condition_keys.push((of, value.clone()));
        condition_keys.push(("kms:encryptioncontextkeys".to_owned(), name.clone()));
    }
    let aliases = cx
        .platform
        .mirror()
        .all::<Alias>(needed.address.home.account(), "");
    let aliases = aliases
        .into_iter()
        .filter(|(_, alias)| alias.key_id == needed.address.id);
    condition_keys.extend(aliases.map(|(name, _)| ("kms:resourcealiases".to_owned(), name)));
    if key.spec.name() == SYMMETRIC {
        condition_keys.push(("kms:encryptionalgorithm".to_owned(), SYMMETRIC.to_owned()));
    }
    let known = [RESOURCE_TAGS, "kms:resourcealiases"];
    condition_keys.extend(known.map(|key| (KNOWN.to_owned(), key.to_owned())));
    let tags = view.tags.iter();
    condition_keys.extend(tags.map(|(tag, value)| {
        let name = format!("aws:resourcetag/{}", tag.to_ascii_lowercase());
        (name, value.clone())
    }));
    condition_keys
}

async fn check_permission(cx: &Context, needed: &RequiredPermission) -> Result<(), Error> {
    let address = &needed.address;
    let is_own = address.home.account() == cx.account();
    let Some(view) = leave_to_handler(cx, is_own, view(address).await)? else {
        return Ok(());
    };
    let condition_keys = condition_values(cx, needed, &view);
    let condition_keys = condition_keys
        .iter()
        .map(|(name, value)| (&**name, &**value));
    let context: Vec<(&str, &str)> = condition_keys.collect();
    let (action, arn) = (format!("kms:{}", needed.action), address.arn());
    let decide = |policy: &Policy| {
        let question = AccessQuery {
            action: &action,
            resource: &arn,
            policy: Some(policy),
            is_own,
            context: &context,
        };
        cx.permissions.check_access(&question)?;
        // "No AWS principal has any permissions to a KMS key unless that permission is explicitly
        // allowed in a key policy, IAM policy, or grant." An IAM policy applies only if the key
        // policy allows it. Hearth exempts the root user, whom only a `Deny` stops.
        if (is_own && cx.caller.is_root()) || cx.permissions.resource_policy_allows(&question) {
            return Ok(());
        }
        let caller = cx.caller.arn();
        Err(Error::access_denied(format!(
            "User: {caller} is not authorized to perform: {action} on resource: {arn} because no \
             resource-based policy allows the {action} action"
        )))
    };
    let none = Policy::from_statements(Vec::new());
    let policy = view.policy.as_ref().unwrap_or(&none);
    let Err(rejection) = decide(policy) else {
        return Ok(());
    };
    if rejection.code() != codes::ACCESS_DENIED {
        return Err(rejection);
    }
    let with_grants = grants::with_grants(needed, policy).await?;
    if with_grants.statement.len() == policy.statement.len() {
        Err(rejection)
    } else {
        decide(&with_grants)
    }
}
