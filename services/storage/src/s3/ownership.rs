//! The owners of objects. In a bucket with ACLs, an object belongs to the account that wrote it.
//! Gateways evaluate policies and ACLs before a request arrives. The rules here depend on the object
//! that the request finds, so they run in its transaction. Source:
//! <https://docs.aws.amazon.com/AmazonS3/latest/userguide/about-object-ownership.html>

use hearth_aws_protocol::sigv4::digest;
use hearth_aws_protocol::xml::first_text;
use hearth_core::ids::AccountId;
use http::{HeaderMap, HeaderName, HeaderValue};
use s3s::dto::{Initiator, Owner};
use s3s::{S3Error, s3_error};

use super::acls::{self, Grantee, Permission};
use super::buckets::BucketState;
use super::error::RequestError;
use super::settings;
use super::store::BucketStore;
use super::versions::{Attributes, KeyState, NULL, Version};
use crate::store::Transaction;

const ANONYMOUS: &str = "anonymous";
const AUTHENTICATED: &str = "authenticated";
const BY_BUCKET_ACL: &str = "bucket-acl";
const BY_OBJECT_ACL: &str = "object-acl";

/// Returns the canonical user id of an account: 64 hexadecimal digits, as on AWS. It starts with the
/// account's id, so no table is needed to find the account.
pub fn canonical_user_id(account: &str) -> String {
    let mut id = account.to_owned() + &hex::encode(digest(account.as_bytes()));
    id.truncate(64);
    id
}

/// Returns the account of a canonical user id.
pub(super) fn account_of(id: &str) -> Option<&str> {
    let account = id.get(..12)?;
    (account.parse::<AccountId>().is_ok() && canonical_user_id(account) == id).then_some(account)
}

/// Returns an account as the owner in a response.
pub(super) fn owner(account: &str) -> Owner {
    Owner {
        id: Some(canonical_user_id(account)),
        display_name: None,
    }
}

pub(super) fn denied(reason: &str) -> S3Error {
    s3_error!(AccessDenied, "Access Denied: {reason}")
}

/// The name by which ACLs know a client.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum RequesterIdentity {
    #[default]
    Anonymous,
    /// A signed client that does not act for its account, because no policy allows its request. Only
    /// the grants to groups apply to it.
    Authenticated,
    Account(AccountId),
}

/// The client for whom a gateway has authorized a request. The cluster's own requests have none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Requester {
    pub identity: RequesterIdentity,
    /// Whether only the bucket's ACL allows the write.
    pub needs_bucket_acl: bool,
    /// Whether only the object's ACL, or its ownership, allows the access to it.
    pub needs_object_acl: bool,
}

impl Requester {
    /// The header that names the requester, so it must never come from a client.
    pub const HEADER: HeaderName = HeaderName::from_static("x-hearth-requester");

    pub fn to_header(&self) -> HeaderValue {
        let mut text = String::from(match &self.identity {
            RequesterIdentity::Anonymous => ANONYMOUS,
            RequesterIdentity::Authenticated => AUTHENTICATED,
            RequesterIdentity::Account(account) => account.as_str(),
        });
        for (is_needed, word) in [
            (self.needs_bucket_acl, BY_BUCKET_ACL),
            (self.needs_object_acl, BY_OBJECT_ACL),
        ] {
            if is_needed {
                text.extend([" ", word]);
            }
        }
        HeaderValue::try_from(text).expect("the text is ASCII")
    }

    pub(super) fn from_headers(headers: &HeaderMap) -> Option<Self> {
        let text = String::from_utf8_lossy(headers.get(Self::HEADER)?.as_bytes());
        let (account, words) = text.split_once(' ').unwrap_or((&text, ""));
        Some(Self {
            identity: match account.parse() {
                Ok(account) => RequesterIdentity::Account(account),
                // Harmless: this word is the other valid value.
                Err(_) if account == AUTHENTICATED => RequesterIdentity::Authenticated,
                // Harmless: an anonymous client has the least access.
                Err(_) => RequesterIdentity::Anonymous,
            },
            needs_bucket_acl: words.contains(BY_BUCKET_ACL),
            needs_object_acl: words.contains(BY_OBJECT_ACL),
        })
    }

    pub(super) fn account(&self) -> Option<&str> {
        match &self.identity {
            RequesterIdentity::Account(account) => Some(account.as_str()),
            RequesterIdentity::Anonymous | RequesterIdentity::Authenticated => None,
        }
    }

    fn is(&self, account: &str) -> bool {
        self.account() == Some(account)
    }

    /// Whether an object's ACL, or its ownership, gives the requester a permission.
    fn has(&self, object: &ObjectAccess<'_>, permission: Permission) -> bool {
        let is_grantee = |grantee: &Grantee| match grantee {
            Grantee::Owner | Grantee::LogDelivery => false,
            Grantee::BucketOwner => self.is(object.bucket_owner),
            Grantee::Account(account) => self.is(account),
            Grantee::AllUsers => object.has_public_grants,
            Grantee::AuthenticatedUsers => {
                object.has_public_grants && self.identity != RequesterIdentity::Anonymous
            }
        };
        let mut grants = object.attributes.acl.iter().flatten();
        self.is(object.owner)
            || grants.any(|grant| grant.includes(permission) && is_grantee(&grant.to))
    }
}

/// An object of a bucket with ACLs.
struct ObjectAccess<'a> {
    attributes: &'a Attributes,
    owner: &'a str,
    bucket_owner: &'a str,
    /// Whether the bucket's public access block leaves the grants to groups in effect.
    has_public_grants: bool,
}

/// A bucket's rule for the owners of new objects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ownership {
    /// The bucket's owner owns all objects, also existing ones, and ACLs have no effect.
    BucketOwnerEnforced,
    /// The bucket's owner owns the new objects whose ACL gives it full control.
    BucketOwnerPreferred,
    ObjectWriter,
}

impl Ownership {
    pub(super) fn parse(name: &str) -> Option<Self> {
        match name {
            "BucketOwnerEnforced" => Some(Self::BucketOwnerEnforced),
            "BucketOwnerPreferred" => Some(Self::BucketOwnerPreferred),
            "ObjectWriter" => Some(Self::ObjectWriter),
            _ => None,
        }
    }

    /// Returns the rule in a document of `OwnershipControls`. `None` if it has no valid one.
    pub(super) fn from_document(document: &[u8]) -> Option<Self> {
        let name = first_text(&String::from_utf8_lossy(document), "ObjectOwnership")?;
        Self::parse(&name)
    }

    pub(super) fn read(tx: &Transaction<'_>, bucket: &str) -> Result<Self, RequestError> {
        Ok(match settings::read(tx, bucket, settings::OWNERSHIP)? {
            Some(document) => Self::from_document(&document).unwrap_or(Self::BucketOwnerEnforced),
            None => Self::ObjectWriter,
        })
    }

    /// Returns the owner of an object or an upload.
    pub(super) fn owner_of<'a>(self, attributes: &'a Attributes, bucket_owner: &'a str) -> &'a str {
        match &attributes.owner {
            Some(writer) if self != Self::BucketOwnerEnforced => writer,
            _ => bucket_owner,
        }
    }
}

/// The owners of a bucket's objects, for a listing.
pub(super) struct ListedOwners {
    rule: Ownership,
    bucket_owner: String,
}

impl ListedOwners {
    pub(super) fn read(
        store: &BucketStore,
        tx: &Transaction<'_>,
        bucket: &BucketState,
    ) -> Result<Self, RequestError> {
        Ok(Self {
            rule: Ownership::read(tx, &bucket.name)?,
            bucket_owner: store.account_of(bucket).to_owned(),
        })
    }

    pub(super) fn owner(&self, attributes: &Attributes) -> Owner {
        owner(self.rule.owner_of(attributes, &self.bucket_owner))
    }

    pub(super) fn initiator(&self, account: Option<&str>) -> Initiator {
        let account = account.unwrap_or(&self.bucket_owner);
        Initiator {
            display_name: Some(account.to_owned()),
            id: Some(canonical_user_id(account)),
        }
    }
}

/// Checks the ACL of a new object or upload against its bucket, and decides whether the writer stays
/// its owner. A second call changes nothing, unless the bucket has changed.
pub(super) fn settle(
    store: &BucketStore,
    tx: &Transaction<'_>,
    bucket: &BucketState,
    new: &mut Attributes,
) -> Result<(), RequestError> {
    let bucket_owner = store.account_of(bucket);
    new.owner.take_if(|writer| writer == bucket_owner);
    if new.owner.is_none() && new.acl.is_none() {
        return Ok(());
    }

    let mut grants = new.acl.clone().unwrap_or_default();
    acls::name_owners(&mut grants, new.owner.as_deref(), bucket_owner);
    let is_private = acls::is_private(&grants);
    let is_handed_over = grants.iter().any(|grant| {
        grant.to == Grantee::BucketOwner && grant.permission == Permission::FullControl
    });
    match Ownership::read(tx, &bucket.name)? {
        Ownership::BucketOwnerEnforced if !is_private => return Err(acls::not_supported().into()),
        Ownership::BucketOwnerEnforced => (new.owner, new.acl) = (None, None),
        Ownership::BucketOwnerPreferred if is_handed_over => new.owner = None,
        Ownership::BucketOwnerPreferred | Ownership::ObjectWriter => {}
    }
    acls::check_public(tx, &bucket.name, &grants)?;

    if let Some(grants) = &mut new.acl {
        acls::name_owners(grants, new.owner.as_deref(), bucket_owner);
    }
    if new.owner.is_none() {
        new.acl.take_if(|grants| acls::is_private(grants));
    }
    Ok(())
}

/// Checks the access to an object. Policies do not apply to an object that another account owns. And
/// the object whose ACL the gateway has read may have been replaced since.
pub(super) fn check_access(
    store: &BucketStore,
    tx: &Transaction<'_>,
    requester: Option<&Requester>,
    bucket: &BucketState,
    version: &Version,
    permission: Permission,
) -> Result<(), RequestError> {
    let attributes = &version.entry.attributes;
    let needs_acl =
        |requester: &&Requester| requester.needs_object_acl || attributes.owner.is_some();
    let Some(requester) = requester.filter(needs_acl) else {
        return Ok(());
    };
    let is_allowed = match Ownership::read(tx, &bucket.name)? {
        Ownership::BucketOwnerEnforced => !requester.needs_object_acl,
        ownership => {
            let bucket_owner = store.account_of(bucket);
            let object = ObjectAccess {
                attributes,
                owner: ownership.owner_of(attributes, bucket_owner),
                bucket_owner,
                has_public_grants: !acls::is_blocked(tx, &bucket.name, "IgnorePublicAcls")?,
            };
            requester.has(&object, permission)
        }
    };
    let reason = "the object belongs to another account, and its ACL does not allow this. The \
        ownership control BucketOwnerEnforced gives all objects to the bucket's owner.";
    is_allowed
        .then_some(())
        .ok_or_else(|| denied(reason).into())
}

/// Checks a write or a deletion of a key. A bucket's ACL "allows grantee to create new objects in
/// the bucket. For the bucket and object owners of existing objects, also allows deletions and
/// overwrites of those objects."
pub(super) fn check_replacement(
    tx: &Transaction<'_>,
    requester: Option<&Requester>,
    state: &KeyState,
) -> Result<(), RequestError> {
    let Some(requester) = requester.filter(|one| one.needs_bucket_acl) else {
        return Ok(());
    };
    // While versioning is suspended, a write also deletes an older version with the id `null`.
    let unversioned = match state.bucket.versioning.as_deref() {
        Some("Suspended") => state.find(tx, Some(NULL))?,
        _ => None,
    };
    let is_foreign = |version: &Version| {
        let owner = version.entry.attributes.owner.as_deref();
        version.file.is_some() && !owner.is_some_and(|owner| requester.is(owner))
    };
    if state.newest.iter().chain(&unversioned).any(is_foreign) {
        let reason = "the bucket's ACL lets you replace or delete only your own objects.";
        return Err(denied(reason).into());
    }
    Ok(())
}

/// Checks the use of a multipart upload. A bucket's ACL allows it only to the account that began it.
pub(super) fn check_initiator(
    requester: Option<&Requester>,
    initiator: Option<&str>,
) -> Result<(), S3Error> {
    match requester {
        Some(one) if one.needs_bucket_acl && !initiator.is_some_and(|account| one.is(account)) => {
            Err(denied(
                "the bucket's ACL lets an account use only its own multipart uploads.",
            ))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::s3::acls::AclGrant;

    const BUCKET_OWNER: &str = "111111111111";
    const WRITER: &str = "222222222222";
    const OTHER: &str = "333333333333";

    fn requester(name: &str) -> Requester {
        let headers = HeaderMap::from_iter([(Requester::HEADER, name.parse().unwrap())]);
        Requester::from_headers(&headers).unwrap()
    }

    #[test]
    fn a_canonical_id_names_one_account() {
        let id = canonical_user_id(WRITER);
        assert_eq!((id.len(), account_of(&id)), (64, Some(WRITER)));
        for wrong in [WRITER, &id.replacen('2', "3", 1), &id[..63], "ééééééé"] {
            assert_eq!(account_of(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn a_requester_survives_its_header() {
        for account in [WRITER, AUTHENTICATED, ANONYMOUS] {
            for flags in 0..4 {
                let sent = Requester {
                    needs_bucket_acl: flags & 1 > 0,
                    needs_object_acl: flags & 2 > 0,
                    ..requester(account)
                };
                let headers = HeaderMap::from_iter([(Requester::HEADER, sent.to_header())]);
                assert_eq!(Requester::from_headers(&headers), Some(sent));
            }
        }
    }

    #[test]
    fn an_object_is_open_to_its_owner_and_its_grantees() {
        let everybody = [BUCKET_OWNER, WRITER, OTHER, AUTHENTICATED, ANONYMOUS];
        for (to, has_public_grants, expected) in [
            (Grantee::Owner, true, &[WRITER][..]),
            (Grantee::BucketOwner, true, &[BUCKET_OWNER, WRITER]),
            (Grantee::Account(OTHER.into()), false, &[WRITER, OTHER]),
            (Grantee::AuthenticatedUsers, true, &everybody[..4]),
            (Grantee::AllUsers, true, &everybody),
            (Grantee::AllUsers, false, &[WRITER]),
        ] {
            let permission = Permission::Read;
            let attributes = Attributes {
                acl: Some(vec![AclGrant { to, permission }]),
                ..Attributes::default()
            };
            let object = ObjectAccess {
                attributes: &attributes,
                owner: WRITER,
                bucket_owner: BUCKET_OWNER,
                has_public_grants,
            };
            let holders = |permission| {
                let all = everybody.into_iter();
                Vec::from_iter(all.filter(|one| requester(one).has(&object, permission)))
            };
            assert_eq!(holders(Permission::Read), expected);
            assert_eq!(holders(Permission::WriteAcp), [WRITER]);
        }
    }
}
