//! The versions of objects in the index: looking one up, adding one and deleting one.

use std::collections::BTreeMap;
use std::rc::Rc;

use http::StatusCode;
use http::header::{HeaderMap, HeaderName, HeaderValue, IF_MATCH, IF_NONE_MATCH};
use s3s::dto::{ETag, ETagCondition, StorageClass, Timestamp};
use s3s::{S3Error, S3Result, s3_error};
use serde::{Deserialize, Serialize};
use time::OffsetDateTime;

use super::acls::AclGrant;
use super::buckets::{self, BucketState};
use super::customer_keys::CustomerEncryption;
use super::error::{self, RequestError};
use super::files::ChecksumValue;
use super::locks::{self, Lock};
use super::raw_headers::RawHeaders;
use super::store::{BucketStore, FileChanges, ROW_BYTES, counted, lock_keys};
use super::{objects, ownership, parts};
use crate::space::BLOCK_BYTES;
use crate::store::{FromRow, StoreError, Transaction, Value, from_stored, params};

/// The version id of objects that were written without versioning.
pub(super) const NULL: &str = "null";

/// The longest key.
const KEY_MAX_BYTES: usize = 1_024;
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
    /// The values of the headers above that do not fit their fields.
    #[serde(skip_serializing_if = "RawHeaders::is_empty")]
    pub(super) raw_headers: RawHeaders,
    pub(super) website_redirect_location: Option<String>,
    pub(super) storage_class: Option<String>,
    pub(super) metadata: BTreeMap<String, String>,
    pub(super) tags: BTreeMap<String, String>,
    /// The access control list. `None`: only the owner has access.
    pub(super) acl: Option<Vec<AclGrant>>,
    /// The account that owns the object, unless that is the bucket's owner.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) owner: Option<String>,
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
    /// Whether the content is in the files of its parts.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_parts: bool,
    /// The id of the multipart upload that created the object, by which a retry is recognized.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) upload_id: Option<String>,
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
    /// The position among the versions of the key. A newer version has a smaller one.
    pub(super) ordinal: i64,
    pub(super) key: String,
    pub(super) version: String,
    /// The time of the last modification, in milliseconds since 1970.
    pub(super) modified: i64,
    /// The first file of the content. A delete marker has none.
    pub(super) file: Option<String>,
    pub(super) entry: ObjectEntry,
    /// The bytes that the stored row and its file count.
    bytes: i64,
}

/// The columns of [`Version`].
pub(super) const COLUMNS: &str = "ordinal, key, version, modified, file, entry";

/// Returns the bytes that a version counts. A file takes a block more than its size.
fn usage(key: &str, entry: &str, file_size: Option<u64>) -> i64 {
    let file = file_size.map_or(0, |size| BLOCK_BYTES + size);
    ROW_BYTES + counted(2 * key.len() + entry.len()) + counted(file)
}

impl FromRow for Version {
    fn from_row(row: Vec<Value>) -> Result<Self, StoreError> {
        let (ordinal, key, version, modified, file, text) =
            <(i64, String, String, i64, Option<String>, String)>::from_row(row)?;
        let entry: ObjectEntry = from_stored(&text)?;
        Ok(Self {
            bytes: usage(&key, &text, file.is_some().then_some(entry.size)),
            ordinal,
            key,
            version,
            modified,
            file,
            entry,
        })
    }
}

impl Version {
    /// Stores a changed entry. The transaction must have read the version with the key's lock.
    pub(super) fn update(
        &self,
        tx: &Transaction<'_>,
        bucket: &BucketState,
    ) -> Result<(), RequestError> {
        let text = serde_json::to_string(&self.entry)?;
        let bytes = usage(
            &self.key,
            &text,
            self.file.is_some().then_some(self.entry.size),
        );
        tx.count(&bucket.resource(), 0, bytes - self.bytes);
        let sql =
            "UPDATE s3_versions SET entry = $4 WHERE bucket = $1 AND key = $2 AND ordinal = $3";
        Ok(tx.execute(
            sql,
            params![bucket.name, self.key.as_bytes(), self.ordinal, text],
        )?)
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

fn no_key() -> S3Error {
    s3_error!(NoSuchKey, "The specified key does not exist.")
}

pub(super) fn not_allowed() -> S3Error {
    let text = "The specified method is not allowed against this resource.";
    s3_error!(MethodNotAllowed, "{text}")
}

/// Adds the headers by which a client tells a deleted object from one that never existed. Source:
/// <https://docs.aws.amazon.com/AmazonS3/latest/userguide/DeleteMarker.html>
fn with_marker(mut error: S3Error, marker: &Version) -> S3Error {
    let mut headers = HeaderMap::new();
    for (name, text) in [
        ("content-type", "application/xml"),
        ("x-amz-delete-marker", "true"),
        ("x-amz-version-id", &marker.version),
    ] {
        // Harmless: a version id is ASCII.
        if let Ok(value) = HeaderValue::from_bytes(text.as_bytes()) {
            headers.insert(name, value);
        }
    }
    error.set_headers(headers);
    error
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
            return Err(no_key());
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

/// The content of a new version. The default is a delete marker.
#[derive(Clone, Debug, Default)]
pub(super) struct NewVersion {
    pub(super) file: Option<String>,
    pub(super) entry: ObjectEntry,
    /// The JSON list of the parts, if the object was uploaded in parts.
    pub(super) parts: Option<String>,
}

/// A key with its bucket and its newest version. The methods that change it consume it, and need
/// the key's lock.
#[derive(Debug)]
pub(super) struct KeyState {
    pub(super) bucket: Rc<BucketState>,
    key: String,
    /// It may be a delete marker.
    pub(super) newest: Option<Version>,
}

fn newest(tx: &Transaction<'_>, bucket: &str, key: &str) -> Result<Option<Version>, StoreError> {
    let sql = format!(
        "SELECT {COLUMNS} FROM s3_versions WHERE bucket = $1 AND key = $2 ORDER BY ordinal LIMIT 1"
    );
    tx.first(&sql, params![bucket, key.as_bytes()])
}

impl KeyState {
    /// Reads a key and its bucket, which must exist, in one round trip.
    pub(super) fn read(
        tx: &Transaction<'_>,
        bucket: &str,
        key: &str,
    ) -> Result<Self, RequestError> {
        let sql = format!(
            "SELECT {}, {COLUMNS} FROM s3_buckets LEFT JOIN (SELECT {COLUMNS} FROM s3_versions
                WHERE bucket = $1 AND key = $4 ORDER BY ordinal LIMIT 1) AS newest ON TRUE
             WHERE name = $1",
            buckets::COLUMNS
        );
        let values = [BucketState::params(bucket), params![key.as_bytes()]].concat();
        let mut row = tx
            .first::<Vec<Value>>(&sql, values)?
            .ok_or_else(buckets::no_bucket)?;
        let version = row.split_off(buckets::COLUMN_COUNT);
        let exists = matches!(version.first(), Some(Value::Integer(Some(_))));
        Ok(Self {
            bucket: Rc::new(BucketState::from_row(row)?),
            key: key.to_owned(),
            newest: exists.then(|| Version::from_row(version)).transpose()?,
        })
    }

    /// Locks a key, and reads it.
    pub(super) fn lock(
        tx: &Transaction<'_>,
        bucket: &str,
        key: &str,
    ) -> Result<Self, RequestError> {
        lock_keys(tx, bucket, &[key]);
        Self::read(tx, bucket, key)
    }

    /// Reads one of several keys of a bucket.
    pub(super) fn in_bucket(
        tx: &Transaction<'_>,
        bucket: &Rc<BucketState>,
        key: &str,
    ) -> Result<Self, RequestError> {
        Ok(Self {
            bucket: Rc::clone(bucket),
            key: key.to_owned(),
            newest: newest(tx, &bucket.name, key)?,
        })
    }

    /// Returns a version's id if responses show it.
    pub(super) fn shown_id(&self, version: &str) -> Option<String> {
        self.bucket.versioning.is_some().then(|| version.to_owned())
    }

    /// Returns the newest version, or the one with an id. It may be a delete marker.
    pub(super) fn find(
        &self,
        tx: &Transaction<'_>,
        version: Option<&str>,
    ) -> Result<Option<Version>, RequestError> {
        let version = match (version, &self.newest) {
            (Some(version), Some(newest)) if newest.version != version => version,
            _ => return Ok(self.newest.clone()),
        };
        // With equalities, PostgreSQL may read all versions of the key through the primary key.
        let sql = format!(
            "SELECT {COLUMNS}, bucket FROM s3_versions WHERE (version, bucket, key) >= ($1, $2, $3)
             ORDER BY version, bucket, key LIMIT 1"
        );
        let values = params![version, self.bucket.name, self.key.as_bytes()];
        let row = tx.first::<Vec<Value>>(&sql, values)?;
        let bucket = Value::Text(Some(self.bucket.name.clone()));
        let row = row.filter(|row| row.last() == Some(&bucket));
        let found = row.map(Version::from_row).transpose()?;
        Ok(found.filter(|found| found.version == version && found.key == self.key))
    }

    /// Returns an object that can be read.
    pub(super) fn object(
        &self,
        tx: &Transaction<'_>,
        version: Option<&str>,
    ) -> Result<Version, RequestError> {
        match (self.find(tx, version)?, version) {
            (Some(found), _) if found.file.is_some() => Ok(found),
            (Some(marker), Some(_)) => Err(with_marker(not_allowed(), &marker).into()),
            (Some(marker), None) => Err(with_marker(no_key(), &marker).into()),
            (None, Some(version)) if self.bucket.versioning.is_none() && version != NULL => {
                Err(invalid_version(version).into())
            }
            (None, Some(_)) => Err(no_version().into()),
            (None, None) => Err(no_key().into()),
        }
    }

    /// Finds an object version in order to change its metadata. A delete marker is rejected.
    pub(super) fn changeable(
        &self,
        tx: &Transaction<'_>,
        version: Option<&str>,
    ) -> Result<Version, RequestError> {
        match (&self.newest, version) {
            (Some(newest), None) if newest.file.is_none() => Err(not_allowed().into()),
            _ => self.object(tx, version),
        }
    }

    /// Adds the newest version. Returns its id if the bucket is versioned.
    pub(super) fn add(
        self,
        store: &BucketStore,
        tx: &Transaction<'_>,
        changes: &mut FileChanges,
        new: &NewVersion,
    ) -> Result<Option<String>, RequestError> {
        // The keys in the document of `DeleteObjects` have not been checked yet.
        if self.key.len() > KEY_MAX_BYTES {
            return Err(s3_error!(KeyTooLongError, "Your key is too long").into());
        }
        let (bucket, mut entry) = (&*self.bucket, new.entry.clone());
        if new.file.is_some() {
            locks::apply_default_retention(bucket, &mut entry.lock, store.now())?;
        }
        ownership::settle(store, tx, bucket, &mut entry.attributes)?;
        let (version, replaced) = match bucket.versioning.as_deref() {
            Some("Enabled") => (store.new_id(), None),
            _ => (NULL.to_owned(), self.find(tx, Some(NULL))?),
        };
        if let Some(replaced) = &replaced {
            self.delete_row(tx, changes, replaced)?;
        }
        if let Some(newest) = self
            .newest
            .as_ref()
            .filter(|newest| newest.version != version)
        {
            self.set_listed(tx, newest, false)?;
        }
        let ordinal = self.newest.as_ref().map_or(0, |newest| newest.ordinal - 1);
        let listed = new.file.is_some().then_some(bucket.name.as_str());
        let (key, text) = (self.key.as_bytes(), serde_json::to_string(&entry)?);
        let row = [
            params![bucket.name, key, ordinal, version, listed],
            params![store.now(), new.file, text, new.parts],
        ];
        let sql = "INSERT INTO s3_versions VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9)";
        tx.execute(sql, row.concat())?;
        let file_size = new.file.is_some().then_some(entry.size);
        tx.count(&bucket.resource(), 1, usage(&self.key, &text, file_size));
        self.mark_uploads_conflicting(tx)?;
        Ok(self.shown_id(&version))
    }

    /// Deletes a version permanently, if there is one.
    pub(super) fn remove(
        self,
        tx: &Transaction<'_>,
        changes: &mut FileChanges,
        version: Option<&Version>,
    ) -> Result<(), RequestError> {
        if let Some(version) = version {
            self.delete_row(tx, changes, version)?;
            if self.bucket.versioning.is_some()
                && self
                    .newest
                    .as_ref()
                    .is_some_and(|newest| newest.ordinal == version.ordinal)
                && let Some(next) = newest(tx, &self.bucket.name, &self.key)?
            {
                self.set_listed(tx, &next, true)?;
            }
        }
        Ok(self.mark_uploads_conflicting(tx)?)
    }

    fn delete_row(
        &self,
        tx: &Transaction<'_>,
        changes: &mut FileChanges,
        version: &Version,
    ) -> Result<(), StoreError> {
        changes
            .removed
            .extend(parts::files(tx, &self.bucket.name, version)?);
        tx.count(&self.bucket.resource(), -1, -version.bytes);
        let sql = "DELETE FROM s3_versions WHERE bucket = $1 AND key = $2 AND ordinal = $3";
        tx.execute(
            sql,
            params![self.bucket.name, self.key.as_bytes(), version.ordinal],
        )
    }

    /// Shows or hides a version in the listings of objects. A delete marker is never shown.
    fn set_listed(
        &self,
        tx: &Transaction<'_>,
        version: &Version,
        is_listed: bool,
    ) -> Result<(), StoreError> {
        if version.file.is_none() {
            return Ok(());
        }
        let (bucket, key) = (self.bucket.name.as_str(), self.key.as_bytes());
        let sql =
            "UPDATE s3_versions SET listed = $4 WHERE bucket = $1 AND key = $2 AND ordinal = $3";
        tx.execute(
            sql,
            params![bucket, key, version.ordinal, is_listed.then_some(bucket)],
        )
    }

    /// Marks the multipart uploads in progress for the key, so that a conditional completion of
    /// them fails.
    fn mark_uploads_conflicting(&self, tx: &Transaction<'_>) -> Result<(), StoreError> {
        let sql =
            "UPDATE s3_uploads SET is_late = 1 WHERE bucket = $1 AND key = $2 AND is_late = 0";
        tx.execute(sql, params![self.bucket.name, self.key.as_bytes()])
    }
}
