//! The access that ACLs grant. Servers store the ACLs, but do not know the caller's policies, so the
//! gateway evaluates them. On an external server, only grants to read, and only those to everyone or
//! to all signed callers, have an effect. Source:
//! <https://docs.aws.amazon.com/AmazonS3/latest/userguide/acl-overview.html>

use hearth_aws_client::Service;
use hearth_aws_protocol::ApiError;
use hearth_core::ids::AccountId;
use hearth_core::policy::Policy;
use hearth_kit::{Context, Identity};
use hearth_s3events::{BucketOwner, BucketSettings};
use hearth_storage::{Requester, RequesterIdentity, canonical_user_id};

use crate::resource::Resource;
use crate::xml::Element;
use crate::{ProxyHost, RequiredPermission, bucket_owners, lookup, public_access};

const ALL_USERS: &str = "http://acs.amazonaws.com/groups/global/AllUsers";
const AUTHENTICATED_USERS: &str = "http://acs.amazonaws.com/groups/global/AuthenticatedUsers";

/// The resource whose ACL can grant a permission.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AclHolder {
    Bucket,
    /// The bucket, for a permission that is part of an upload.
    BucketOfNewObject,
    Object,
}

/// Returns the ACL and the permission in it that allow an action.
fn granting(action: &str) -> Option<(AclHolder, &'static str)> {
    Some(match action.strip_prefix("s3:")? {
        "GetObject" | "GetObjectAttributes" | "GetObjectVersion" | "GetObjectVersionAttributes" => {
            (AclHolder::Object, "READ")
        }
        "GetObjectAcl" | "GetObjectVersionAcl" => (AclHolder::Object, "READ_ACP"),
        "PutObjectAcl" | "PutObjectVersionAcl" => (AclHolder::Object, "WRITE_ACP"),
        "ListBucket" | "ListBucketMultipartUploads" | "ListBucketVersions" => {
            (AclHolder::Bucket, "READ")
        }
        "AbortMultipartUpload" | "DeleteObject" | "ListMultipartUploadParts" | "PutObject" => {
            (AclHolder::Bucket, "WRITE")
        }
        "GetBucketAcl" => (AclHolder::Bucket, "READ_ACP"),
        "PutBucketAcl" => (AclHolder::Bucket, "WRITE_ACP"),
        _ => return None,
    })
}

impl AclHolder {
    pub(crate) fn for_action(action: &str) -> Option<Self> {
        granting(action).map(|(holder, _)| holder)
    }
}

/// The grants that have an effect in a bucket.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct AclSupport {
    /// Whether grants to groups do.
    has_groups: bool,
    /// Whether owners, grants to accounts and grants to write do. They need a storage that knows the
    /// requester, which external servers and the storage nodes of earlier builds do not.
    has_accounts: bool,
}

/// The names by which an ACL can mean a caller.
#[derive(Debug, Default)]
struct GranteeNames {
    groups: &'static [&'static str],
    account: Option<String>,
}

fn children<'a>(parent: &'a Element, name: &'a str) -> impl Iterator<Item = &'a Element> {
    parent.children.iter().filter(move |one| one.name == name)
}

fn has_id(user: &Element, id: Option<&str>) -> bool {
    children(user, "ID").any(|one| Some(one.text.as_str()) == id)
}

/// Whether an `AccessControlPolicy` gives a permission to a caller. Its owner has all.
fn has_grant(acl: &Element, permission: &str, caller: &GranteeNames) -> bool {
    let is_account = |user: &Element| has_id(user, caller.account.as_deref());
    let is_caller = |user: &Element| {
        is_account(user) || children(user, "URI").any(|uri| caller.groups.contains(&&*uri.text))
    };
    let is_enough = |one: &Element| one.text == permission || one.text == "FULL_CONTROL";
    let mut grants = children(acl, "AccessControlList").flat_map(|list| children(list, "Grant"));
    children(acl, "Owner").any(is_account)
        || grants.any(|grant| {
            children(grant, "Grantee").any(is_caller)
                && children(grant, "Permission").any(is_enough)
        })
}

async fn read_support(app: &dyn ProxyHost, bucket: &str) -> Result<AclSupport, ApiError> {
    let controls = lookup::s3_document(app, &format!("/{bucket}?ownershipControls")).await?;
    let controls = controls.ok_or_else(|| lookup::unreadable(Service::S3))?;
    let is_disabled = children(&controls, "Rule")
        .flat_map(|rule| children(rule, "ObjectOwnership"))
        .any(|one| !matches!(one.text.as_str(), "BucketOwnerPreferred" | "ObjectWriter"));
    if is_disabled {
        return Ok(AclSupport::default());
    }
    let block = lookup::s3_document(app, &format!("/{bucket}?publicAccessBlock")).await?;
    let has_groups = !public_access::is_enabled(block, "IgnorePublicAcls")?;

    let mut has_accounts = false;
    if app.is_embedded(Service::S3) {
        let owner = canonical_user_id(bucket_owners::find(app, bucket).await?.as_str());
        let acl = lookup::s3_document(app, &format!("/{bucket}?acl")).await?;
        let mut named = acl.iter().flat_map(|acl| children(acl, "Owner"));
        has_accounts = named.any(|named| has_id(named, Some(&owner)));
    }
    Ok(AclSupport {
        has_groups,
        has_accounts,
    })
}

/// Whether Hearth has a record of a bucket. Without one, the bucket has the default settings, or
/// does not exist. So anonymous clients that guess names cause no request to the server.
pub async fn is_recorded(
    app: &dyn ProxyHost,
    cx: &Context,
    bucket: &str,
) -> Result<bool, ApiError> {
    let owner = cx.in_account(app.management_account());
    Ok(BucketOwner::find(cx, bucket).await?.is_some()
        || BucketSettings::load(&owner, bucket).await?.is_some())
}

async fn support(app: &dyn ProxyHost, cx: &Context, bucket: &str) -> Result<AclSupport, ApiError> {
    if !is_recorded(app, cx, bucket).await? {
        return Ok(AclSupport::default());
    }
    let description = lookup::describe(app, cx, &Resource::Bucket(bucket.to_owned())).await?;
    let found = description
        .acls
        .get_or_try_init(|| read_support(app, bucket));
    Ok(*found.await?)
}

/// Whether a bucket's ownership controls enable ACLs, and its public access block does not ignore
/// the public ones.
pub async fn can_be_public(
    app: &dyn ProxyHost,
    cx: &Context,
    bucket: &str,
) -> Result<bool, ApiError> {
    Ok(support(app, cx, bucket).await?.has_groups)
}

/// Whether the ACL of the bucket or the object grants a permission to the caller.
pub(crate) async fn grant(
    app: &dyn ProxyHost,
    cx: &Context,
    needed: &RequiredPermission,
) -> Result<bool, ApiError> {
    let (Some(Resource::Bucket(bucket)), Some(holder), Some((_, permission))) =
        (&needed.tagged, needed.acl, granting(&needed.action))
    else {
        return Ok(false);
    };
    let (path, permission) = match (holder, &needed.object) {
        (AclHolder::Object, Some(object)) => (object.path(Some("acl")), permission),
        (AclHolder::Object, None) => return Ok(false),
        (AclHolder::Bucket, _) => (format!("{bucket}?acl"), permission),
        (AclHolder::BucketOfNewObject, _) => (format!("{bucket}?acl"), "WRITE"),
    };
    let support = support(app, cx, bucket).await?;
    if permission.starts_with("WRITE") && !support.has_accounts {
        return Ok(false);
    }

    let mut caller = GranteeNames::default();
    let identity = &cx.caller.identity;
    if support.has_groups {
        caller.groups = match identity {
            Identity::Anonymous => &[ALL_USERS],
            _ => &[ALL_USERS, AUTHENTICATED_USERS],
        };
    }
    if support.has_accounts && is_of_other_account(cx, &bucket_owners::find(app, bucket).await?) {
        caller.account = Some(canonical_user_id(cx.account().as_str()));
    }
    if caller.groups.is_empty() && caller.account.is_none() {
        return Ok(false);
    }
    let acl = lookup::s3_document(app, &format!("/{path}")).await?;
    Ok(acl.is_some_and(|acl| has_grant(&acl, permission, &caller)))
}

/// Whether an ACL can name the caller by its account. A grant to an account is no grant to its users.
/// Those of another account also need their own policies, but in the account of the bucket's `owner`,
/// a resource's permission would be enough.
fn is_of_other_account(cx: &Context, owner: &AccountId) -> bool {
    let is_principal = !matches!(
        cx.caller.identity,
        Identity::Anonymous | Identity::Service { .. }
    );
    is_principal && cx.account() != owner
}

/// A permission that only an ACL grants.
#[derive(Clone, Debug)]
pub(crate) struct AclPermission {
    pub(crate) needed: RequiredPermission,
    /// Whether the caller acts for its account. Otherwise only a grant to a group applies.
    is_for_account: bool,
}

impl AclPermission {
    /// `owner` is the account of the permission's bucket.
    pub(crate) fn new(cx: &Context, owner: &AccountId, needed: RequiredPermission) -> Self {
        let is_for_account = is_of_other_account(cx, owner);
        Self {
            needed,
            is_for_account,
        }
    }
}

/// Describes the caller to the storage.
pub(crate) fn requester(cx: &Context, by_acl: &[AclPermission]) -> Requester {
    let identity = if cx.caller.identity == Identity::Anonymous {
        RequesterIdentity::Anonymous
    } else if by_acl.iter().all(|one| one.is_for_account) {
        RequesterIdentity::Account(cx.account().clone())
    } else {
        RequesterIdentity::Authenticated
    };
    let is_of_object = |one: &AclPermission| one.needed.acl == Some(AclHolder::Object);
    Requester {
        identity,
        needs_bucket_acl: !by_acl.iter().all(is_of_object),
        needs_object_acl: by_acl.iter().any(is_of_object),
    }
}

/// Returns a bucket's policy with a statement that stands for an ACL's grant. It is evaluated only
/// for the granted permission, and any `Deny` still overrides it.
pub(crate) fn policy_with_grant(policy: Option<&Policy>) -> Result<Policy, ApiError> {
    let text = r#"{"Statement":{"Effect":"Allow","Principal":"*","Action":"s3:*","Resource":"*"}}"#;
    let mut granted: Policy = hearth_core::json::from_str(text)
        .map_err(|error| ApiError::internal_failure(error.to_string()))?;
    if let Some(policy) = policy {
        granted.version.clone_from(&policy.version);
        granted.statement.extend_from_slice(&policy.statement);
    }
    Ok(granted)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_grant_needs_the_callers_group_and_the_permission() {
        for (group, granted, anonymous, signed) in [
            (ALL_USERS, "READ", true, true),
            (ALL_USERS, "FULL_CONTROL", true, true),
            (ALL_USERS, "READ_ACP", false, false),
            (AUTHENTICATED_USERS, "READ", false, true),
            (
                "http://acs.amazonaws.com/groups/s3/LogDelivery",
                "READ",
                false,
                false,
            ),
        ] {
            let acl = format!(
                "<P><AccessControlList>\
                 <Grant><Grantee><ID>1</ID></Grantee><Permission>FULL_CONTROL</Permission></Grant>\
                 <Grant><Grantee><URI>{group}</URI></Grantee><Permission>{granted}</Permission></Grant>\
                 </AccessControlList></P>"
            );
            let acl = Element::parse(acl.as_bytes()).unwrap();
            let found = [&[ALL_USERS][..], &[ALL_USERS, AUTHENTICATED_USERS]].map(|groups| {
                let account = Some("2".to_owned());
                has_grant(&acl, "READ", &GranteeNames { groups, account })
            });
            assert_eq!(found, [anonymous, signed], "{group} {granted}");
        }
    }

    #[test]
    fn no_acl_allows_settings_or_the_deletion_of_versions() {
        for action in [
            "s3:DeleteBucket",
            "s3:DeleteObjectVersion",
            "s3:GetBucketPolicy",
            "s3:PutObjectRetention",
        ] {
            assert_eq!(granting(action), None, "{action}");
        }
    }
}
