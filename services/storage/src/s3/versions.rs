//! The versions of objects in the index: looking one up, adding one and deleting one.

use std::collections::BTreeMap;

use http::StatusCode;
use http::header::{HeaderMap, HeaderName, IF_MATCH, IF_NONE_MATCH};
use rusqlite::{OptionalExtension as _, Row, Transaction, params};
use s3s::dto::{ETag, ETagCondition, StorageClass, Timestamp};
use s3s::{S3Error, S3Result, s3_error};
use serde::{Deserialize, Serialize};
use time::OffsetDateTime;

use super::acls::{self, AclGrant};
use super::customer_keys::CustomerEncryption;
use super::error::{self, StoreError};
use super::files::ChecksumValue;
use super::locks::{self, Lock};
use super::store::{FileChanges, Store};
use super::{buckets, objects};

/// The version id of objects that were written without versioning.
pub(super) const NULL: &str = "null";

/// The maximum size of user metadata. Source:
/// <https://docs.aws.amazon.com/AmazonS3/latest/userguide/UsingMetadata.html>
const METADATA_MAX_BYTES: usize = 2 << 10;
/// The storage classes of objects.
const CLASSES: [&str; 8] = [
    StorageClass::DEEP_ARCHIVE,
    StorageClass::GLACIER,
    StorageClass::GLACIER_IR,
    StorageClass::INTELLIGENT_TIERING,
    StorageClass::ONEZONE_IA,
    StorageClass::REDUCED_REDUNDANCY,
    StorageClass::STANDARD,
    StorageClass::STANDARD_IA,
];

/// The attributes of an object that the client sets when it writes the object.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Attributes {
    pub(super) content_type: Option<String>,
    pub(super) content_encoding: Option<String>,
    pub(super) content_disposition: Option<String>,
    pub(super) content_language: Option<String>,
    pub(super) cache_control: Option<String>,
    /// The value of the `Expires` header, in seconds since 1970.
    pub(super) expires: Option<i64>,
    pub(super) website_redirect_location: Option<String>,
    pub(super) storage_class: Option<String>,
    pub(super) metadata: BTreeMap<String, String>,
    pub(super) tags: BTreeMap<String, String>,
    /// The access control list. `None`: only the owner has access.
    pub(super) acl: Option<Vec<AclGrant>>,
    /// The ARN of the object's KMS key. Gateways check on each read that the caller may use it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) kms_key: Option<String>,
}

impl Attributes {
    /// Checks the attributes of a new object.
    pub(super) fn check(&self) -> S3Result<()> {
        let class = self.storage_class.as_deref();
        if let Some(class) = class.filter(|class| !CLASSES.contains(class)) {
            let text = "The storage class you specified is not valid";
            return Err(error::with(
                s3_error!(InvalidStorageClass, "{text}"),
                [("StorageClassRequested", class)],
            ));
        }
        let bytes: usize = self
            .metadata
            .iter()
            .map(|(name, value)| name.len() + value.len())
            .sum();
        if bytes > METADATA_MAX_BYTES {
            return Err(s3_error!(
                MetadataTooLarge,
                "Your metadata headers exceed the maximum allowed metadata size"
            ));
        }
        Ok(())
    }
}

/// The metadata of an object version in the index. For a delete marker it is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct ObjectEntry {
    pub(super) size: u64,
    pub(super) etag: String,
    pub(super) sum: Option<ChecksumValue>,
    /// The time until which the content of an archived object can be read, in seconds since 1970.
    pub(super) restored_until: Option<i64>,
    pub(super) attributes: Attributes,
    /// The SSE-C data of the object. If it is set, reading the content requires the
    /// customer-provided key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) customer: Option<CustomerEncryption>,
    #[serde(skip_serializing_if = "Lock::is_none")]
    pub(super) lock: Lock,
}

/// A version of an object, or a delete marker.
#[derive(Clone, Debug)]
pub(super) struct Version {
    pub(super) id: i64,
    pub(super) key: String,
    pub(super) version: String,
    /// The time of the last modification, in milliseconds since 1970.
    pub(super) modified: i64,
    /// The file of the content. A delete marker has none.
    pub(super) file: Option<String>,
    pub(super) entry: ObjectEntry,
}

/// The columns that `Version::read` reads.
pub(super) const COLUMNS: &str = "id, key, version, modified, file, entry";

impl Version {
    pub(super) fn read(row: &Row<'_>) -> Result<Self, StoreError> {
        let entry: String = row.get(5)?;
        Ok(Self {
            id: row.get(0)?,
            key: row.get(1)?,
            version: row.get(2)?,
            modified: row.get(3)?,
            file: row.get(4)?,
            entry: serde_json::from_str(&entry)?,
        })
    }

    pub(super) fn etag(&self) -> ETag {
        ETag::Strong(self.entry.etag.clone())
    }
}

/// Converts a time from the index to the timestamp that S3 reports. It is reduced to whole seconds,
/// as in HTTP headers.
pub(super) fn timestamp(ms: i64) -> Timestamp {
    let time = OffsetDateTime::from_unix_timestamp(ms / 1_000);
    time.unwrap_or(OffsetDateTime::UNIX_EPOCH).into()
}

/// Returns the newest version of a key, or the one with an id. It may be a delete marker.
pub(super) fn find(
    tx: &Transaction<'_>,
    bucket: &str,
    key: &str,
    version: Option<&str>,
) -> Result<Option<Version>, StoreError> {
    let query = format!(
        "SELECT {COLUMNS} FROM versions WHERE bucket = ?1 AND key = ?2
         AND (?3 IS NULL OR version = ?3) ORDER BY id DESC LIMIT 1"
    );
    let mut query = tx.prepare_cached(&query)?;
    let found = query.query_row(params![bucket, key, version], |row| Ok(Version::read(row)));
    found.optional()?.transpose()
}

/// Returns the error for an invalid version id, such as any id in a bucket that never had
/// versioning.
pub(super) fn invalid_version(version: &str) -> S3Error {
    error::with(
        s3_error!(InvalidArgument, "Invalid version id specified"),
        [("ArgumentName", "versionId"), ("ArgumentValue", version)],
    )
}

pub(super) fn no_version() -> S3Error {
    s3_error!(NoSuchVersion, "The specified version does not exist.")
}

/// Returns an object that can be read.
pub(super) fn object(
    tx: &Transaction<'_>,
    bucket: &str,
    key: &str,
    version: Option<&str>,
) -> Result<Version, StoreError> {
    let has_versions = buckets::versioning(tx, bucket)?.is_some();
    match (find(tx, bucket, key, version)?, version) {
        (Some(found), _) if found.file.is_some() => Ok(found),
        (Some(_), Some(_)) => Err(not_allowed()),
        (None, Some(version)) if !has_versions && version != NULL => {
            Err(invalid_version(version).into())
        }
        (None, Some(_)) => Err(no_version().into()),
        (_, None) => Err(s3_error!(NoSuchKey, "The specified key does not exist.").into()),
    }
}

pub(super) fn not_allowed() -> StoreError {
    let text = "The specified method is not allowed against this resource.";
    s3_error!(MethodNotAllowed, "{text}").into()
}

/// Finds an object version in order to change its metadata. A delete marker is rejected.
pub(super) fn changeable(
    tx: &Transaction<'_>,
    bucket: &str,
    key: &str,
    version: Option<&str>,
) -> Result<Version, StoreError> {
    match find(tx, bucket, key, version)? {
        Some(found) if found.file.is_none() => Err(not_allowed()),
        _ => object(tx, bucket, key, version),
    }
}

/// The condition under which an object is written.
#[derive(Clone, Debug, Default)]
pub(super) struct WriteCondition {
    pub(super) if_match: Option<ETagCondition>,
    pub(super) if_none_match: Option<ETagCondition>,
}

/// Returns the error for a condition that AWS does not accept.
fn unsupported_condition(header: &str, why: &str) -> S3Error {
    let text = "A header you provided implies functionality that is not implemented";
    let elements = [("Header", header), ("additionalMessage", why)];
    error::with(s3_error!(NotImplemented, "{text}"), elements)
}

impl WriteCondition {
    /// Builds the precondition of a write. `If-None-Match: *` requires that no object exists, and
    /// `If-Match` that the existing object has the given ETag.
    pub(super) fn new(
        if_match: Option<ETagCondition>,
        if_none_match: Option<ETagCondition>,
    ) -> S3Result<Self> {
        let value = |header: &str| {
            let why = format!("We don't accept the provided value of {header} header for this API");
            Err(unsupported_condition(header, &why))
        };
        match (&if_match, &if_none_match) {
            (Some(_), Some(_)) => Err(unsupported_condition(
                "If-Match,If-None-Match",
                "Multiple conditional request headers present in the request",
            )),
            (Some(ETagCondition::Any), None) => value("If-Match"),
            (None, Some(ETagCondition::ETag(_))) => value("If-None-Match"),
            _ => Ok(Self {
                if_match,
                if_none_match,
            }),
        }
    }

    /// Fails if the write is conditional. It is called for a multipart upload whose object was
    /// changed after the upload started: "If a conflicting operation occurs during the upload, S3
    /// returns a 409 ConditionalRequestConflict response."
    pub(super) fn check_conflict(&self, key: &str) -> S3Result<()> {
        let condition = match (&self.if_match, &self.if_none_match) {
            (None, None) => return Ok(()),
            (Some(_), _) => "If-Match",
            (None, Some(_)) => "If-None-Match",
        };
        let text = "The conditional request cannot succeed due to a conflicting operation against \
            this resource.";
        let mut error = s3_error!(ConditionalRequestConflict, "{text}");
        error.set_status_code(StatusCode::CONFLICT);
        Err(error::with(error, [("Condition", condition), ("Key", key)]))
    }

    /// Reads the condition in the headers of a request.
    pub(super) fn of(headers: &HeaderMap) -> S3Result<Self> {
        let read = |name: HeaderName| {
            let condition = headers.get(&name);
            let condition = condition.map(|text| ETagCondition::parse_http_header(text.as_bytes()));
            let condition = condition.transpose();
            condition.map_err(|_| s3_error!(InvalidArgument, "The header {name} is invalid."))
        };
        Self::new(read(IF_MATCH)?, read(IF_NONE_MATCH)?)
    }

    /// Checks the condition against the object that would be replaced.
    pub(super) fn check(&self, existing: Option<&Version>) -> Result<(), S3Error> {
        let existing = existing.filter(|version| version.file.is_some());
        let matches = |condition: &ETagCondition| match (condition, existing) {
            (_, None) => false,
            (ETagCondition::Any, Some(_)) => true,
            (ETagCondition::ETag(etag), Some(existing)) => existing.etag().strong_cmp(etag),
        };
        if self.if_match.is_some() && existing.is_none() {
            return Err(s3_error!(NoSuchKey, "The specified key does not exist."));
        }
        let holds = self.if_match.as_ref().is_none_or(matches)
            && !self.if_none_match.as_ref().is_some_and(matches);
        if holds {
            Ok(())
        } else {
            Err(objects::precondition_failed())
        }
    }
}

/// Adds the newest version of a key: an object with its file, or a delete marker. Returns its id if
/// the bucket is versioned.
pub(super) fn add(
    store: &Store,
    tx: &Transaction<'_>,
    changes: &mut FileChanges,
    bucket: &str,
    key: &str,
    file: Option<&str>,
    entry: &ObjectEntry,
) -> Result<Option<String>, StoreError> {
    let mut entry = entry.clone();
    if file.is_some() {
        locks::apply_default_retention(tx, bucket, &mut entry.lock, store.now())?;
    }
    if let Some(grants) = &mut entry.attributes.acl {
        acls::allow(tx, bucket, grants)?;
        grants.insert(0, acls::of_owner(store));
    }
    let versioning = buckets::versioning(tx, bucket)?;
    let version = match versioning.as_deref() {
        Some("Enabled") => store.new_id(),
        _ => {
            remove(tx, changes, bucket, key, NULL)?;
            NULL.to_owned()
        }
    };
    let mut insert = tx.prepare_cached(
        "INSERT INTO versions (bucket, key, version, modified, file, entry) VALUES (?, ?, ?, ?, \
            ?, ?)",
    )?;
    let entry = serde_json::to_string(&entry)?;
    insert.execute(params![bucket, key, version, store.now(), file, entry])?;
    mark_uploads_conflicting(tx, bucket, key)?;
    Ok(versioning.is_some().then_some(version))
}

/// Marks the multipart uploads in progress for a key whose object is being changed, so that a
/// conditional completion of them fails.
fn mark_uploads_conflicting(
    tx: &Transaction<'_>,
    bucket: &str,
    key: &str,
) -> Result<(), StoreError> {
    let mut mark =
        tx.prepare_cached("UPDATE uploads SET is_late = 1 WHERE bucket = ? AND key = ?")?;
    mark.execute([bucket, key])?;
    Ok(())
}

/// Deletes one version permanently. Returns whether it was a delete marker.
pub(super) fn remove(
    tx: &Transaction<'_>,
    changes: &mut FileChanges,
    bucket: &str,
    key: &str,
    version: &str,
) -> Result<bool, StoreError> {
    let mut delete = tx.prepare_cached(
        "DELETE FROM versions WHERE bucket = ? AND key = ? AND version = ? RETURNING file",
    )?;
    let removed = delete.query_row(params![bucket, key, version], |row| row.get(0));
    let removed: Option<Option<String>> = removed.optional()?;
    mark_uploads_conflicting(tx, bucket, key)?;
    let is_marker = removed == Some(None);
    changes.removed.extend(removed.flatten());
    Ok(is_marker)
}
