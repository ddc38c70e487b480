//! Access control lists. As on AWS, a bucket's owner enables them through its ownership controls.
//! This server stores them, and gateways evaluate them, because only gateways know the caller.
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/userguide/acl-overview.html>

use std::sync::Arc;

use s3s::dto::*;
use s3s::{S3Error, S3ErrorCode, S3Result, s3_error};
use serde::{Deserialize, Serialize};

use super::error::{self, RequestError};
use super::store::BucketStore;
use super::versions::KeyState;
use super::{buckets, settings};
use crate::store::Transaction;
use crate::store::from_stored;

const EVERYBODY: &str = "http://acs.amazonaws.com/groups/global/AllUsers";
const SIGNED: &str = "http://acs.amazonaws.com/groups/global/AuthenticatedUsers";
const LOGS: &str = "http://acs.amazonaws.com/groups/s3/LogDelivery";
/// The name of a bucket's ACL among its settings.
const OF_BUCKET: &str = "acl";

/// The canned ACLs, with the grants besides the owner's.
const CANNED: [(&str, &[(&str, &str)]); 7] = [
    ("private", &[]),
    ("bucket-owner-read", &[]),
    ("bucket-owner-full-control", &[]),
    ("public-read", &[(EVERYBODY, "READ")]),
    (
        "public-read-write",
        &[(EVERYBODY, "READ"), (EVERYBODY, "WRITE")],
    ),
    ("authenticated-read", &[(SIGNED, "READ")]),
    ("log-delivery-write", &[(LOGS, "WRITE"), (LOGS, "READ_ACP")]),
];

const PERMISSIONS: [&str; 5] = ["FULL_CONTROL", "READ", "READ_ACP", "WRITE", "WRITE_ACP"];

/// A grant to a group, by its URI, or to the owner, by its id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct AclGrant {
    to: String,
    permission: String,
}

/// Returns an invalid-argument error.
fn invalid_argument(text: &'static str, name: &str, value: &str) -> S3Error {
    error::with(
        S3Error::with_message(S3ErrorCode::InvalidArgument, text),
        [("ArgumentName", name), ("ArgumentValue", value)],
    )
}

impl AclGrant {
    fn new(to: &str, permission: &str) -> Self {
        let (to, permission) = (to.to_owned(), permission.to_owned());
        Self { to, permission }
    }

    fn is_group(&self) -> bool {
        self.to.contains("://")
    }

    /// Validates the grantee. `is_of_header` selects the argument name in the error, which differs
    /// between a grant from a header and one from an XML document.
    fn check(&self, owner: &str, is_of_header: bool) -> S3Result<()> {
        let (text, in_header, in_document) = match self.is_group() {
            true if ![EVERYBODY, SIGNED, LOGS].contains(&self.to.as_str()) => {
                ("Invalid group uri", "uri", "Group/URI")
            }
            false if self.to != owner => ("Invalid id", "id", "CanonicalUser/ID"),
            _ => return Ok(()),
        };
        let name = if is_of_header { in_header } else { in_document };
        Err(invalid_argument(text, name, &self.to))
    }

    fn shown(self) -> Grant {
        let kind = if self.is_group() {
            Type::GROUP
        } else {
            Type::CANONICAL_USER
        };
        let (uri, id) = if self.is_group() {
            (Some(self.to), None)
        } else {
            (None, Some(self.to))
        };
        Grant {
            grantee: Some(Grantee {
                id,
                display_name: None,
                email_address: None,
                type_: Type::from_static(kind),
                uri,
            }),
            permission: Some(Permission::from(self.permission)),
        }
    }
}

/// Returns the grant that the owner has.
pub(super) fn of_owner(store: &BucketStore) -> AclGrant {
    AclGrant::new(&store.account, "FULL_CONTROL")
}

/// Returns the grants of a canned ACL, without the owner's. `None`: only the owner has a grant.
fn canned(acl: Option<&str>) -> S3Result<Option<Vec<AclGrant>>> {
    let Some(acl) = acl else {
        return Ok(None);
    };
    let known = CANNED.iter().find(|(name, _)| *name == acl);
    let (_, grants) = known.ok_or_else(|| invalid_argument("", "x-amz-acl", acl))?;
    let grants = grants.iter();
    let grants: Vec<_> = grants
        .map(|(to, permission)| AclGrant::new(to, permission))
        .collect();
    Ok(Some(grants).filter(|grants| !grants.is_empty()))
}

/// Checks that a bucket allows an ACL.
pub(super) fn allow(
    tx: &Transaction<'_>,
    bucket: &str,
    grants: &[AclGrant],
) -> Result<(), RequestError> {
    let setting = |name: &str| {
        let document = settings::read(tx, bucket, name)?.unwrap_or_default();
        Ok::<_, RequestError>(String::from_utf8_lossy(&document).into_owned())
    };
    if setting("ownershipControls")?.contains("BucketOwnerEnforced") {
        return Err(s3_error!(
            AccessControlListNotSupported,
            "The bucket does not allow ACLs"
        )
        .into());
    }
    let is_public = grants
        .iter()
        .any(|one| [EVERYBODY, SIGNED].contains(&one.to.as_str()));
    if is_public && setting("publicAccessBlock")?.contains("<BlockPublicAcls>true") {
        return Err(s3_error!(AccessDenied, "Access Denied").into());
    }
    Ok(())
}

/// Returns the grants in headers such as `x-amz-grant-read: uri="...", id="..."`.
fn of_headers<const N: usize>(
    headers: [(Option<String>, &'static str); N],
) -> S3Result<Vec<AclGrant>> {
    let mut grants = Vec::new();
    for (header, permission) in headers {
        for one in header.iter().flat_map(|header| header.split(',')) {
            let (kind, value) = one.trim().split_once('=').unwrap_or_default();
            if !["id", "uri"].contains(&kind) {
                let name = permission.to_lowercase().replace('_', "-");
                let name = format!("x-amz-grant-{name}");
                return Err(invalid_argument(
                    "Argument format not recognized",
                    &name,
                    one.trim(),
                ));
            }
            grants.push(AclGrant::new(value.trim_matches('"'), permission));
        }
    }
    Ok(grants)
}

/// Returns the grants of a new object, without the owner's. `headers` are its grant headers, each
/// with its permission.
pub(super) fn of_new_object(
    acl: Option<&str>,
    headers: [(Option<String>, &'static str); 4],
) -> S3Result<Option<Vec<AclGrant>>> {
    let mut grants = of_headers(headers)?;
    if acl.is_some() && !grants.is_empty() {
        let text = "Specifying both Canned ACLs and Header Grants is not allowed";
        return Err(s3_error!(InvalidRequest, "{text}"));
    }
    // All objects have the same owner, and no other canonical user exists.
    grants.retain(AclGrant::is_group);
    grants.iter().try_for_each(|one| one.check("", true))?;
    if grants.is_empty() {
        canned(acl)
    } else {
        Ok(Some(grants))
    }
}

fn of_document(document: AccessControlPolicy, owner: &str) -> S3Result<Vec<AclGrant>> {
    let malformed = || {
        let text = "The XML you provided was not well-formed or did not validate against our \
            published schema";
        s3_error!(MalformedACLError, "{text}")
    };
    let named = document.owner.ok_or_else(malformed)?.id.unwrap_or_default();
    let grants = document.grants.unwrap_or_default().into_iter();
    let grants = grants.map(|grant| {
        let kinds = [
            Type::AMAZON_CUSTOMER_BY_EMAIL,
            Type::CANONICAL_USER,
            Type::GROUP,
        ];
        let grantee = grant
            .grantee
            .filter(|one| kinds.contains(&one.type_.as_str()));
        let to = grantee.and_then(|grantee| grantee.uri.or(grantee.id));
        let (to, permission) = to.zip(grant.permission).ok_or_else(malformed)?;
        let is_known = PERMISSIONS.contains(&permission.as_str());
        let granted = is_known.then(|| AclGrant::new(&to, permission.as_str()));
        granted.ok_or_else(malformed)
    });
    let grants = grants.collect::<S3Result<_>>()?;
    AclGrant::new(&named, "").check(owner, false)?;
    Ok(grants)
}

/// Builds the complete new ACL from a request's canned ACL, grant headers or XML document.
macro_rules! wanted {
    ($store:expr, $input:expr) => {{
        let input = &mut $input;
        let is_of_header = input.access_control_policy.is_none();
        let headers = of_headers([
            (input.grant_full_control.take(), "FULL_CONTROL"),
            (input.grant_read.take(), "READ"),
            (input.grant_read_acp.take(), "READ_ACP"),
            (input.grant_write.take(), "WRITE"),
            (input.grant_write_acp.take(), "WRITE_ACP"),
        ])?;
        let acl = input.acl.as_ref().map(|acl| acl.as_str());
        let owner = of_owner($store);
        let grants = match (acl, headers.is_empty(), input.access_control_policy.take()) {
            (Some(_), true, None) => {
                let others = canned(acl)?.unwrap_or_default().into_iter();
                std::iter::once(owner).chain(others).collect()
            }
            (None, false, None) => headers,
            (None, true, Some(document)) => of_document(document, &$store.account)?,
            (None, true, None) => {
                let text = "Your request was missing a required header";
                return Err(error::with(
                    s3_error!(MissingSecurityHeader, "{text}"),
                    [("MissingHeaderName", "x-amz-acl")],
                ));
            }
            (Some(_), false, _) => {
                let text = "Specifying both Canned ACLs and Header Grants is not allowed";
                return Err(s3_error!(InvalidRequest, "{text}"));
            }
            _ => {
                let text = "This request does not support content";
                return Err(s3_error!(UnexpectedContent, "{text}"));
            }
        };
        grants
            .iter()
            .try_for_each(|one| one.check(&$store.account, is_of_header))?;
        grants
    }};
}

fn shown(grants: Option<Vec<AclGrant>>, store: &BucketStore) -> Option<Vec<Grant>> {
    let grants = grants.unwrap_or_else(|| vec![of_owner(store)]);
    Some(grants.into_iter().map(AclGrant::shown).collect())
}

pub(super) async fn of_bucket(
    store: &Arc<BucketStore>,
    input: GetBucketAclInput,
) -> S3Result<GetBucketAclOutput> {
    let found = store.read(move |_, tx| {
        buckets::get(tx, &input.bucket)?;
        let found = settings::read(tx, &input.bucket, OF_BUCKET)?;
        Ok(found
            .map(|document| from_stored(&String::from_utf8_lossy(&document)))
            .transpose()?)
    });
    Ok(GetBucketAclOutput {
        grants: shown(found.await?, store),
        owner: Some(buckets::owner(store)),
    })
}

pub(super) async fn of_object(
    store: &Arc<BucketStore>,
    input: GetObjectAclInput,
) -> S3Result<GetObjectAclOutput> {
    let found = store.read(move |_, tx| {
        let id = input.version_id.as_deref();
        KeyState::read(tx, &input.bucket, &input.key)?.object(tx, id)
    });
    let found = found.await?.entry.attributes.acl;
    Ok(GetObjectAclOutput {
        grants: shown(found, store),
        owner: Some(buckets::owner(store)),
        request_charged: None,
    })
}

pub(super) async fn put_bucket(
    store: &Arc<BucketStore>,
    mut input: PutBucketAclInput,
) -> S3Result<PutBucketAclOutput> {
    let bucket = input.bucket.clone();
    store.read(move |_, tx| buckets::get(tx, &bucket)).await?;
    let is_private = input
        .acl
        .as_ref()
        .is_some_and(|acl| acl.as_str() == "private");
    let grants = wanted!(store, input);
    let written = store.write(move |_, tx, _| {
        let bucket = buckets::lock(tx, &input.bucket)?;
        if !is_private {
            allow(tx, &input.bucket, &grants)?;
        }
        settings::write(tx, &bucket, OF_BUCKET, &serde_json::to_vec(&grants)?)
    });
    written.await?;
    Ok(PutBucketAclOutput {})
}

pub(super) async fn put_object(
    store: &Arc<BucketStore>,
    mut input: PutObjectAclInput,
) -> S3Result<PutObjectAclOutput> {
    let target = (
        input.bucket.clone(),
        input.key.clone(),
        input.version_id.take(),
    );
    let (bucket, key, id) = target.clone();
    let found =
        store.read(move |_, tx| KeyState::read(tx, &bucket, &key)?.changeable(tx, id.as_deref()));
    found.await?;
    let is_own = input
        .acl
        .as_ref()
        .is_some_and(|acl| ["private", "bucket-owner-full-control"].contains(&acl.as_str()));
    let grants = wanted!(store, input);
    let written = store.write(move |_, tx, _| {
        // Read the object again, because another request may have changed it since it was first
        // read.
        let (bucket, key, id) = &target;
        let state = KeyState::lock(tx, bucket, key)?;
        if !is_own {
            allow(tx, bucket, &grants)?;
        }
        let mut found = state.object(tx, id.as_deref())?;
        found.entry.attributes.acl = Some(grants.clone());
        found.update(tx, &state.bucket)
    });
    written.await?;
    Ok(PutObjectAclOutput::default())
}
