//! Access control lists. As on AWS, a bucket's owner enables them through its ownership controls.
//! This server stores them. Gateways evaluate them together with the policies, and `ownership` has
//! the rules that need a transaction. Source:
//! <https://docs.aws.amazon.com/AmazonS3/latest/userguide/acl-overview.html>

use std::sync::Arc;

use hearth_aws_protocol::xml::first_text;
use http::StatusCode;
use s3s::dto::{
    self, AccessControlPolicy, GetBucketAclInput, GetBucketAclOutput, GetObjectAclInput,
    GetObjectAclOutput, Grant, PutBucketAclInput, PutBucketAclOutput, PutObjectAclInput,
    PutObjectAclOutput, Type,
};
use s3s::{S3Error, S3ErrorCode, S3Result, s3_error};
use serde::{Deserialize, Serialize};

use super::buckets::{self, BucketState};
use super::error::{self, RequestError};
use super::ownership::{self, Ownership, canonical_user_id};
use super::settings;
use super::store::{BucketStore, requester};
use super::versions::KeyState;
use crate::store::{Transaction, from_stored};

const GROUPS: [(Grantee, &str); 3] = [
    (
        Grantee::AllUsers,
        "http://acs.amazonaws.com/groups/global/AllUsers",
    ),
    (
        Grantee::AuthenticatedUsers,
        "http://acs.amazonaws.com/groups/global/AuthenticatedUsers",
    ),
    (
        Grantee::LogDelivery,
        "http://acs.amazonaws.com/groups/s3/LogDelivery",
    ),
];
const BUCKET_OWNER: &str = "bucket-owner";
/// The name of a bucket's ACL among its settings.
pub(super) const OF_BUCKET: &str = "acl";
const GRANTS_MAX: usize = 100;

/// The holder of a grant. The owners are not stored by their ids, because a restore can give a
/// bucket to another account.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub(super) enum Grantee {
    /// The owner of the bucket or the object that has the ACL.
    Owner,
    /// The owner of the bucket, in the ACL of an object.
    BucketOwner,
    Account(String),
    AllUsers,
    AuthenticatedUsers,
    LogDelivery,
}

impl Grantee {
    fn from_uri(uri: &str) -> Option<Self> {
        let (group, _) = GROUPS.into_iter().find(|(_, known)| *known == uri)?;
        Some(group)
    }

    fn from_id(id: &str) -> Option<Self> {
        ownership::account_of(id).map(|account| Self::Account(account.to_owned()))
    }

    fn uri(&self) -> Option<&'static str> {
        let (_, uri) = GROUPS.into_iter().find(|(group, _)| group == self)?;
        Some(uri)
    }
}

/// Earlier builds stored the id of the management account for the owner, also in the buckets of
/// other accounts. It must not become a grant to that account.
impl From<String> for Grantee {
    fn from(stored: String) -> Self {
        let named = Self::from_uri(&stored).or_else(|| Self::from_id(&stored));
        match named {
            Some(grantee) => grantee,
            None if stored == BUCKET_OWNER => Self::BucketOwner,
            None => Self::Owner,
        }
    }
}

impl From<Grantee> for String {
    fn from(grantee: Grantee) -> Self {
        match grantee {
            Grantee::Account(account) => canonical_user_id(&account),
            Grantee::BucketOwner => BUCKET_OWNER.to_owned(),
            other => other.uri().unwrap_or("owner").to_owned(),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub(super) enum Permission {
    FullControl,
    Read,
    ReadAcp,
    Write,
    WriteAcp,
}

/// The permissions, in the order of their variants.
const PERMISSIONS: [(Permission, &str); 5] = [
    (Permission::FullControl, "FULL_CONTROL"),
    (Permission::Read, "READ"),
    (Permission::ReadAcp, "READ_ACP"),
    (Permission::Write, "WRITE"),
    (Permission::WriteAcp, "WRITE_ACP"),
];

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct AclGrant {
    pub(super) to: Grantee,
    pub(super) permission: Permission,
}

const OF_OWNER: AclGrant = AclGrant {
    to: Grantee::Owner,
    permission: Permission::FullControl,
};

impl AclGrant {
    pub(super) fn includes(&self, permission: Permission) -> bool {
        [permission, Permission::FullControl].contains(&self.permission)
    }

    fn is_public(&self) -> bool {
        matches!(self.to, Grantee::AllUsers | Grantee::AuthenticatedUsers)
    }

    fn shown(&self, owner: &str, bucket_owner: &str) -> Grant {
        let account = match &self.to {
            Grantee::Owner => Some(owner),
            Grantee::BucketOwner => Some(bucket_owner),
            Grantee::Account(account) => Some(account.as_str()),
            Grantee::AllUsers | Grantee::AuthenticatedUsers | Grantee::LogDelivery => None,
        };
        let kind = account.map_or(Type::GROUP, |_| Type::CANONICAL_USER);
        let (_, permission) = PERMISSIONS[self.permission as usize];
        Grant {
            grantee: Some(dto::Grantee {
                id: account.map(canonical_user_id),
                display_name: None,
                email_address: None,
                type_: Type::from_static(kind),
                uri: self.to.uri().map(str::to_owned),
            }),
            permission: Some(dto::Permission::from_static(permission)),
        }
    }
}

/// Whether an ACL has grants only to the owners.
pub(super) fn is_private(grants: &[AclGrant]) -> bool {
    let is_owner = |grant: &AclGrant| matches!(grant.to, Grantee::Owner | Grantee::BucketOwner);
    grants.iter().all(is_owner)
}

/// Replaces the ids of the owners by their roles. `writer` is the owner of an object that is not
/// the bucket owner's.
pub(super) fn name_owners(grants: &mut [AclGrant], writer: Option<&str>, bucket_owner: &str) {
    for AclGrant { to, .. } in grants {
        let account = match &*to {
            Grantee::Account(account) => account.as_str(),
            Grantee::BucketOwner => bucket_owner,
            _ => continue,
        };
        if account == writer.unwrap_or(bucket_owner) {
            *to = Grantee::Owner;
        } else if account == bucket_owner {
            *to = Grantee::BucketOwner;
        }
    }
}

fn invalid_argument(text: &'static str, name: &str, value: &str) -> S3Error {
    error::with(
        S3Error::with_message(S3ErrorCode::InvalidArgument, text),
        [("ArgumentName", name), ("ArgumentValue", value)],
    )
}

fn malformed() -> S3Error {
    let text = "The XML you provided was not well-formed or did not validate against our published \
        schema";
    s3_error!(MalformedACLError, "{text}")
}

fn unresolvable_email() -> S3Error {
    let text = "The e-mail address you provided does not match any account on record.";
    s3_error!(UnresolvableGrantByEmailAddress, "{text}")
}

pub(super) fn not_supported() -> S3Error {
    s3_error!(
        AccessControlListNotSupported,
        "The bucket does not allow ACLs"
    )
}

/// Returns the error for a bucket that would have an ACL, and ownership controls that disable it.
pub(super) fn conflicts_with_ownership() -> S3Error {
    let text = "Bucket cannot have ACLs set with ObjectOwnership's BucketOwnerEnforced setting";
    s3_error!(InvalidBucketAclWithObjectOwnership, "{text}")
}

/// Whether a setting of a bucket's public access block is enabled.
pub(super) fn is_blocked(
    tx: &Transaction<'_>,
    bucket: &str,
    setting: &str,
) -> Result<bool, RequestError> {
    let document = settings::read(tx, bucket, settings::PUBLIC_ACCESS)?.unwrap_or_default();
    let value = first_text(&String::from_utf8_lossy(&document), setting);
    Ok(value.is_some_and(|value| value == "true"))
}

/// Rejects a public ACL, if the bucket blocks them.
pub(super) fn check_public(
    tx: &Transaction<'_>,
    bucket: &str,
    grants: &[AclGrant],
) -> Result<(), RequestError> {
    if grants.iter().any(AclGrant::is_public) && is_blocked(tx, bucket, "BlockPublicAcls")? {
        let reason = "public ACLs are blocked by the BlockPublicAcls block public access setting.";
        return Err(ownership::denied(reason).into());
    }
    Ok(())
}

fn canned(name: &str) -> S3Result<Vec<AclGrant>> {
    use Permission::{FullControl, Read, ReadAcp, Write};
    let (to, permissions): (_, &[_]) = match name {
        "private" | "aws-exec-read" => (Grantee::Owner, &[]),
        "bucket-owner-read" => (Grantee::BucketOwner, &[Read]),
        "bucket-owner-full-control" => (Grantee::BucketOwner, &[FullControl]),
        "public-read" => (Grantee::AllUsers, &[Read]),
        "public-read-write" => (Grantee::AllUsers, &[Read, Write]),
        "authenticated-read" => (Grantee::AuthenticatedUsers, &[Read]),
        "log-delivery-write" => (Grantee::LogDelivery, &[Write, ReadAcp]),
        _ => return Err(invalid_argument("", "x-amz-acl", name)),
    };
    let others = permissions.iter().map(|&permission| AclGrant {
        to: to.clone(),
        permission,
    });
    Ok([OF_OWNER].into_iter().chain(others).collect())
}

/// The ACL in the headers of a request.
pub(super) struct AclHeaders {
    pub(super) canned: Option<String>,
    /// The headers such as `x-amz-grant-read: uri="...", id="..."`, in the order of [`PERMISSIONS`].
    pub(super) grants: [Option<String>; 5],
}

/// Takes the ACL from the headers of a request. Only some requests have `$write`.
macro_rules! acl_headers {
    ($input:expr, $write:expr) => {
        $crate::s3::acls::AclHeaders {
            canned: $input.acl.take().map(|acl| acl.as_str().to_owned()),
            grants: [
                $input.grant_full_control.take(),
                $input.grant_read.take(),
                $input.grant_read_acp.take(),
                $write,
                $input.grant_write_acp.take(),
            ],
        }
    };
}
pub(super) use acl_headers;

impl AclHeaders {
    /// Returns the grants, if the headers have any.
    pub(super) fn parse(&self) -> S3Result<Option<Vec<AclGrant>>> {
        let mut grants = Vec::new();
        for (header, (permission, name)) in self.grants.iter().zip(PERMISSIONS) {
            for one in header.iter().flat_map(|header| header.split(',')) {
                let to = parse_grantee(one.trim(), name)?;
                grants.push(AclGrant { to, permission });
            }
        }
        match (&self.canned, grants.len()) {
            (None, 0) => Ok(None),
            (None, ..=GRANTS_MAX) => Ok(Some(grants)),
            (None, _) => Err(malformed()),
            (Some(name), 0) => canned(name).map(Some),
            (Some(_), _) => {
                let text = "Specifying both Canned ACLs and Header Grants is not allowed";
                Err(s3_error!(InvalidRequest, "{text}"))
            }
        }
    }

    /// Returns the grants of a new bucket, unless only its owner has any.
    pub(super) fn of_new_bucket(
        &self,
        owner: &str,
        ownership: Ownership,
    ) -> S3Result<Option<Vec<AclGrant>>> {
        let mut grants = self.parse()?.unwrap_or_default();
        name_owners(&mut grants, None, owner);
        if is_private(&grants) {
            return Ok(None);
        }
        if ownership == Ownership::BucketOwnerEnforced {
            return Err(conflicts_with_ownership());
        }
        // Every new bucket blocks public access.
        if grants.iter().any(AclGrant::is_public) {
            return Err(error::custom_error(
                "InvalidBucketAclWithBlockPublicAccessError",
                StatusCode::BAD_REQUEST,
                "Bucket cannot have public ACLs set with BlockPublicAccess enabled",
            ));
        }
        Ok(Some(grants))
    }
}

fn parse_grantee(text: &str, permission: &str) -> S3Result<Grantee> {
    let (kind, value) = text.split_once('=').unwrap_or_default();
    let value = value.trim_matches('"');
    match kind {
        "id" => Grantee::from_id(value).ok_or_else(|| invalid_argument("Invalid id", kind, value)),
        "uri" => Grantee::from_uri(value)
            .ok_or_else(|| invalid_argument("Invalid group uri", kind, value)),
        "emailAddress" => Err(unresolvable_email()),
        _ => {
            let name = format!(
                "x-amz-grant-{}",
                permission.to_lowercase().replace('_', "-")
            );
            Err(invalid_argument(
                "Argument format not recognized",
                &name,
                text,
            ))
        }
    }
}

fn invalid_id(id: &str) -> S3Error {
    invalid_argument("Invalid id", "CanonicalUser/ID", id)
}

fn parse_grant(grant: Grant) -> S3Result<AclGrant> {
    let (grantee, named) = grant.grantee.zip(grant.permission).ok_or_else(malformed)?;
    let found = PERMISSIONS.into_iter().find(|one| one.1 == named.as_str());
    let (permission, _) = found.ok_or_else(malformed)?;
    let to = match (grantee.type_.as_str(), grantee.id, grantee.uri) {
        (Type::CANONICAL_USER, Some(id), _) => {
            Grantee::from_id(&id).ok_or_else(|| invalid_id(&id))?
        }
        (Type::GROUP, _, Some(uri)) => Grantee::from_uri(&uri)
            .ok_or_else(|| invalid_argument("Invalid group uri", "Group/URI", &uri))?,
        (Type::AMAZON_CUSTOMER_BY_EMAIL, ..) => return Err(unresolvable_email()),
        _ => return Err(malformed()),
    };
    Ok(AclGrant { to, permission })
}

/// The ACL of `PutBucketAcl` or `PutObjectAcl`.
struct NewAcl {
    grants: Vec<AclGrant>,
    /// The account that the document names as the owner. `None` for an ACL in headers.
    owner: Option<String>,
}

impl NewAcl {
    fn parse(headers: &AclHeaders, document: Option<AccessControlPolicy>) -> S3Result<Self> {
        let document = match (headers.parse()?, document) {
            (Some(grants), None) => {
                return Ok(Self {
                    grants,
                    owner: None,
                });
            }
            (None, Some(document)) => document,
            (None, None) => {
                let text = "Your request was missing a required header";
                let missing = s3_error!(MissingSecurityHeader, "{text}");
                return Err(error::with(missing, [("MissingHeaderName", "x-amz-acl")]));
            }
            (Some(_), Some(_)) => {
                let text = "This request does not support content";
                return Err(s3_error!(UnexpectedContent, "{text}"));
            }
        };
        let id = document.owner.ok_or_else(malformed)?.id.unwrap_or_default();
        let grants = document.grants.unwrap_or_default();
        if grants.len() > GRANTS_MAX {
            return Err(malformed());
        }
        let grants = grants.into_iter().map(parse_grant);
        let grants = grants.collect::<S3Result<_>>()?;
        let owner = ownership::account_of(&id).ok_or_else(|| invalid_id(&id))?;
        let owner = Some(owner.to_owned());
        Ok(Self { grants, owner })
    }

    /// Returns the grants to store. `None` if the bucket has no ACLs, and this one opens nothing.
    fn check(
        &self,
        tx: &Transaction<'_>,
        bucket: &str,
        writer: Option<&str>,
        bucket_owner: &str,
    ) -> Result<Option<Vec<AclGrant>>, RequestError> {
        let mut grants = self.grants.clone();
        name_owners(&mut grants, writer, bucket_owner);
        if Ownership::read(tx, bucket)? == Ownership::BucketOwnerEnforced {
            let is_harmless = self.owner.is_none() && is_private(&grants);
            return is_harmless
                .then_some(None)
                .ok_or_else(|| not_supported().into());
        }
        let owner = writer.unwrap_or(bucket_owner);
        if self.owner.as_ref().is_some_and(|named| named != owner) {
            return Err(ownership::denied("an ACL cannot change the owner.").into());
        }
        check_public(tx, bucket, &grants)?;
        // The canned ACLs for the bucket's owner add nothing to its own resources.
        if self.owner.is_none() && grants.first() == Some(&OF_OWNER) {
            grants.retain(|grant| grant.to != Grantee::Owner);
            grants.insert(0, OF_OWNER);
        }
        Ok(Some(grants))
    }
}

fn shown(grants: Option<&[AclGrant]>, owner: &str, bucket_owner: &str) -> Vec<Grant> {
    let grants = grants.unwrap_or(const { &[OF_OWNER] }).iter();
    grants.map(|one| one.shown(owner, bucket_owner)).collect()
}

/// Returns the stored ACL of a bucket.
pub(super) fn read(
    tx: &Transaction<'_>,
    bucket: &BucketState,
) -> Result<Option<Vec<AclGrant>>, RequestError> {
    let found = settings::read(tx, &bucket.name, OF_BUCKET)?;
    let grants = found.map(|document| from_stored(&String::from_utf8_lossy(&document)));
    Ok(grants.transpose()?)
}

pub(super) async fn of_bucket(
    store: &Arc<BucketStore>,
    input: GetBucketAclInput,
) -> S3Result<GetBucketAclOutput> {
    let found = store.read(move |store, tx| {
        let bucket = buckets::get(tx, &input.bucket)?;
        let has_acls = Ownership::read(tx, &bucket.name)? != Ownership::BucketOwnerEnforced;
        let grants = read(tx, &bucket)?.filter(|_| has_acls);
        let owner = store.account_of(&bucket);
        Ok(GetBucketAclOutput {
            grants: Some(shown(grants.as_deref(), owner, owner)),
            owner: Some(ownership::owner(owner)),
        })
    });
    found.await
}

pub(super) async fn of_object(
    store: &Arc<BucketStore>,
    input: GetObjectAclInput,
) -> S3Result<GetObjectAclOutput> {
    let requester = requester();
    let found = store.read(move |store, tx| {
        let state = KeyState::read(tx, &input.bucket, &input.key)?;
        let version = state.object(tx, input.version_id.as_deref())?;
        let (requester, bucket) = (requester.as_ref(), &state.bucket);
        ownership::check_access(store, tx, requester, bucket, &version, Permission::ReadAcp)?;

        let (rule, attributes) = (
            Ownership::read(tx, &input.bucket)?,
            &version.entry.attributes,
        );
        let grants = attributes.acl.as_deref();
        let grants = grants.filter(|_| rule != Ownership::BucketOwnerEnforced);
        let bucket_owner = store.account_of(&state.bucket);
        let owner = rule.owner_of(attributes, bucket_owner);
        Ok(GetObjectAclOutput {
            grants: Some(shown(grants, owner, bucket_owner)),
            owner: Some(ownership::owner(owner)),
            request_charged: None,
        })
    });
    found.await
}

pub(super) async fn put_bucket(
    store: &Arc<BucketStore>,
    mut input: PutBucketAclInput,
) -> S3Result<PutBucketAclOutput> {
    let headers = acl_headers!(input, input.grant_write.take());
    let written = store.write(move |store, tx, _| {
        let bucket = buckets::lock(tx, &input.bucket)?;
        let new = NewAcl::parse(&headers, input.access_control_policy.clone())?;
        match new.check(tx, &bucket.name, None, store.account_of(&bucket))? {
            Some(grants) => settings::write(tx, &bucket, OF_BUCKET, &serde_json::to_vec(&grants)?),
            None => settings::delete(tx, &bucket, OF_BUCKET).map(drop),
        }
    });
    written.await?;
    Ok(PutBucketAclOutput {})
}

pub(super) async fn put_object(
    store: &Arc<BucketStore>,
    mut input: PutObjectAclInput,
) -> S3Result<PutObjectAclOutput> {
    let (headers, requester) = (acl_headers!(input, input.grant_write.take()), requester());
    let written = store.write(move |store, tx, _| {
        let state = KeyState::lock(tx, &input.bucket, &input.key)?;
        let mut version = state.changeable(tx, input.version_id.as_deref())?;
        let (requester, bucket) = (requester.as_ref(), &state.bucket);
        ownership::check_access(store, tx, requester, bucket, &version, Permission::WriteAcp)?;

        let new = NewAcl::parse(&headers, input.access_control_policy.clone())?;
        let attributes = &mut version.entry.attributes;
        let (writer, bucket_owner) = (attributes.owner.as_deref(), store.account_of(&state.bucket));
        attributes.acl = new.check(tx, &input.bucket, writer, bucket_owner)?;
        version.update(tx, &state.bucket)
    });
    written.await?;
    Ok(PutObjectAclOutput::default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_grants_of_earlier_builds_give_no_account_access() {
        let stored = r#"[{"to":"000000000000","permission":"FULL_CONTROL"},
            {"to":"http://acs.amazonaws.com/groups/global/AllUsers","permission":"READ"}]"#;
        let grants: Vec<AclGrant> = from_stored(stored).unwrap();
        assert_eq!(grants, canned("public-read").unwrap());
    }

    #[test]
    fn every_grantee_is_stored_as_itself() {
        let account = Grantee::Account("000000000000".to_owned());
        let groups = GROUPS.map(|(group, _)| group).into_iter();
        for grantee in groups.chain([Grantee::Owner, Grantee::BucketOwner, account]) {
            assert_eq!(Grantee::from(String::from(grantee.clone())), grantee);
        }
    }
}
