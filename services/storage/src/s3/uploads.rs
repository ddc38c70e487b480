//! Multipart uploads. Each part is a file, which `completion` passes to the object. Source:
//! <https://docs.aws.amazon.com/AmazonS3/latest/userguide/mpuoverview.html>

use std::sync::Arc;

use s3s::dto::*;
use s3s::{S3Result, s3_error};
use serde::{Deserialize, Serialize};

use super::buckets::{self, BucketState};
use super::customer_keys::{self, CustomerEncryption, EncryptionInfo, customer_key};
use super::error::{self, RequestError};
use super::files::{ChecksumValue, DEFAULT_ALGORITHM, DeclaredDigests, WrittenFile};
use super::garbage::FileRef;
use super::locks::Lock;
use super::objects::{self, attributes, declared, lock, source_key};
use super::ownership::{self, Requester};
use super::raw_headers::RawHeaders;
use super::reading::ReadCondition;
use super::store::{BucketStore, FileChanges, ROW_BYTES, counted, lock_keys, requester};
use super::versions::{Attributes, timestamp};
use crate::space::BLOCK_BYTES;
use crate::store::{FromRow, StoreError, Transaction, Value, from_stored, params};

/// The highest part number. Source:
/// <https://docs.aws.amazon.com/AmazonS3/latest/userguide/qfacts.html>
pub(super) const PART_NUMBER_MAX: i32 = 10_000;

/// A multipart upload in progress, as stored in the index.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Upload {
    #[serde(flatten)]
    pub(super) attributes: Attributes,
    /// The algorithm of the checksums that the client wants.
    pub(super) algorithm: Option<String>,
    /// Whether the object gets a full-object checksum. Otherwise it gets a composite one, which is
    /// computed from the checksums of the parts.
    pub(super) is_whole: bool,
    pub(super) lock: Lock,
    /// The SSE-C data of the upload. If it is set, each part must be sent with the same
    /// customer-provided key.
    pub(super) customer: Option<CustomerEncryption>,
    /// The account that began the upload. `None` if the client acted for no account.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) initiator: Option<String>,
}

impl Upload {
    pub(super) fn kind(&self) -> Option<ChecksumType> {
        self.algorithm.as_ref()?;
        Some(ChecksumType::from_static(if self.is_whole {
            ChecksumType::FULL_OBJECT
        } else {
            ChecksumType::COMPOSITE
        }))
    }

    pub(super) fn algorithm(&self) -> Option<ChecksumAlgorithm> {
        self.algorithm.clone().map(ChecksumAlgorithm::from)
    }

    pub(super) fn class(&self) -> StorageClass {
        let class = self.attributes.storage_class.clone();
        StorageClass::from(class.unwrap_or_else(|| StorageClass::STANDARD.to_owned()))
    }
}

/// Identifies a multipart upload.
#[derive(Clone)]
pub(super) struct UploadRef {
    pub(super) bucket: String,
    pub(super) key: String,
    pub(super) id: String,
    requester: Option<Requester>,
}

impl UploadRef {
    /// Names an upload for the current request.
    pub(super) fn new(bucket: String, key: String, id: String) -> Self {
        let requester = requester();
        Self {
            bucket,
            key,
            id,
            requester,
        }
    }

    pub(super) fn requester(&self) -> Option<&Requester> {
        self.requester.as_ref()
    }

    /// Locks the upload's key, and returns its bucket.
    fn lock(&self, tx: &Transaction<'_>) -> Result<BucketState, RequestError> {
        lock_keys(tx, &self.bucket, &[self.key.as_str()]);
        buckets::get(tx, &self.bucket)
    }

    /// Checks that the upload exists, and returns it. Also returns whether its key was written
    /// after its start.
    pub(super) fn find(&self, tx: &Transaction<'_>) -> Result<(Upload, bool), RequestError> {
        let sql =
            "SELECT attributes, is_late FROM s3_uploads WHERE bucket = $1 AND key = $2 AND id = $3";
        let values = params![self.bucket, self.key.as_bytes(), self.id];
        let Some((attributes, is_late)) = tx.first::<(String, bool)>(sql, values)? else {
            buckets::get(tx, &self.bucket)?;
            let text = "The specified upload does not exist. The upload ID may be invalid, or the \
                upload may have been aborted or completed.";
            return Err(s3_error!(NoSuchUpload, "{text}").into());
        };
        let upload: Upload = from_stored(&attributes)?;
        ownership::check_initiator(self.requester(), upload.initiator.as_deref())?;
        Ok((upload, is_late))
    }
}

/// Returns the bytes that the row of an upload counts.
fn upload_usage(key: &str, attributes: &str) -> i64 {
    ROW_BYTES + counted(2 * key.len() + attributes.len())
}

/// Returns the bytes that a part counts.
fn part_usage(size: u64) -> i64 {
    ROW_BYTES + counted(BLOCK_BYTES + size)
}

/// Checks that the checksum type fits the algorithm: "FULL_OBJECT" needs a CRC, and "COMPOSITE"
/// needs an algorithm other than CRC64NVME.
fn check_kind(algorithm: Option<&str>, kind: Option<&ChecksumType>) -> S3Result<()> {
    let algorithm = algorithm.unwrap_or(DEFAULT_ALGORITHM);
    DeclaredDigests::with_algorithm(algorithm).hasher()?;
    let kind = kind.map_or("", ChecksumType::as_str);
    let is_wrong = match kind {
        ChecksumType::FULL_OBJECT => algorithm.starts_with("SHA"),
        ChecksumType::COMPOSITE => algorithm == DEFAULT_ALGORITHM,
        "" => false,
        _ => {
            let text = "Value for x-amz-checksum-type header is invalid.";
            return Err(s3_error!(InvalidRequest, "{text}"));
        }
    };
    let name = algorithm.to_lowercase();
    let text =
        format!("The {kind} checksum type cannot be used with the {name} checksum algorithm.");
    if is_wrong {
        Err(s3_error!(InvalidRequest, "{text}"))
    } else {
        Ok(())
    }
}

/// Rejects a key that XML cannot represent, because the responses about an upload contain it.
fn check_key(key: &str) -> S3Result<()> {
    let is_valid = |c| matches!(c, '\t' | '\n' | '\r' | ' '..='\u{fffd}' | '\u{10000}'..);
    if key.chars().all(is_valid) {
        return Ok(());
    }
    let text = "The key of a multipart upload must have only characters that XML allows.";
    Err(s3_error!(InvalidArgument, "{text}"))
}

pub(super) async fn create(
    store: &Arc<BucketStore>,
    mut input: CreateMultipartUploadInput,
    raw: RawHeaders,
) -> S3Result<CreateMultipartUploadOutput> {
    check_key(&input.key)?;
    let attributes = attributes!(input, raw);
    let lock = lock!(store, input)?;
    let key = customer_key!(input)?;
    customer_keys::check_single_encryption(key.as_ref(), input.server_side_encryption.as_ref())?;
    let algorithm = input.checksum_algorithm.as_ref();
    let algorithm = algorithm.map(|name| name.as_str().to_owned());
    let is_whole = match &input.checksum_type {
        Some(kind) => kind.as_str() == ChecksumType::FULL_OBJECT,
        None => algorithm
            .as_deref()
            .is_none_or(|name| name == DEFAULT_ALGORITHM),
    };
    if algorithm.is_none() && input.checksum_type.is_some() {
        let text = "The x-amz-checksum-type header can only be used with the x-amz-checksum-algorithm \
            header.";
        return Err(s3_error!(InvalidRequest, "{text}"));
    }
    check_kind(algorithm.as_deref(), input.checksum_type.as_ref())?;
    let (_, customer) = customer_keys::new_secret(key.as_ref(), &store.node_env.random)?;
    ownership::check_initiator(requester().as_ref(), attributes.owner.as_deref())?;
    let upload = Upload {
        initiator: attributes.owner.clone(),
        attributes,
        algorithm,
        is_whole,
        lock,
        customer,
    };
    let (checksum_type, shown) = (
        upload.kind(),
        EncryptionInfo::new(upload.customer.as_ref(), &upload.attributes),
    );
    // The upload id starts with the current time, so that sorting by id lists a key's uploads in
    // the order of their initiation.
    let id = format!("{:012x}{}", store.now(), &store.new_id()[12..]);
    let (bucket, key) = (input.bucket.clone(), input.key.clone());
    let upload_id = Some(id.clone());
    let created = store.write(move |store, tx, _| {
        lock_keys(tx, &bucket, &[key.as_str()]);
        let (state, mut upload) = (buckets::get(tx, &bucket)?, upload.clone());
        ownership::settle(store, tx, &state, &mut upload.attributes)?;
        let attributes = serde_json::to_string(&upload)?;
        tx.count(&state.resource(), 0, upload_usage(&key, &attributes));
        let sql = "INSERT INTO s3_uploads VALUES ($1, $2, $3, $4, 0, $5)";
        Ok(tx.execute(
            sql,
            params![bucket, key.as_bytes(), id, store.now(), attributes],
        )?)
    });
    created.await?;
    Ok(CreateMultipartUploadOutput {
        bucket: Some(input.bucket),
        key: Some(input.key),
        upload_id,
        checksum_algorithm: input.checksum_algorithm,
        checksum_type,
        server_side_encryption: shown.by_cluster,
        ssekms_key_id: shown.kms_key,
        sse_customer_algorithm: shown.algorithm,
        sse_customer_key_md5: shown.md5,
        ..CreateMultipartUploadOutput::default()
    })
}

/// Adds a written file to an upload. It replaces an earlier part with its number.
async fn add(
    store: &Arc<BucketStore>,
    upload: UploadRef,
    number: i32,
    written: WrittenFile,
) -> S3Result<()> {
    let WrittenFile {
        file,
        size,
        md5,
        sum,
        default_sum,
    } = written;
    // The object's checksum is computed from these, so all parts need the same algorithm.
    let sum = default_sum.or(sum);
    let (name, etag) = (file.draft.name.clone(), hex::encode(md5));
    let added = store.commit(Some(file), move |store, tx, changes| {
        let resource = upload.lock(tx)?.resource();
        upload.find(tx)?;
        let sql = "DELETE FROM s3_parts WHERE upload = $1 AND number = $2 RETURNING file, size";
        for (name, size) in tx.modify::<(String, u64)>(sql, params![upload.id, number])? {
            tx.count(&resource, 0, -part_usage(size));
            changes.removed.push(FileRef { name, size });
        }
        tx.count(&resource, 0, part_usage(size));
        let sum = sum.as_ref().map(serde_json::to_string).transpose()?;
        let sql = "INSERT INTO s3_parts VALUES ($1, $2, $3, $4, $5, $6, $7)";
        Ok(tx.execute(
            sql,
            params![upload.id, number, store.now(), size, etag, name, sum],
        )?)
    });
    added.await
}

pub(super) fn check_number(number: i32) -> S3Result<()> {
    if (1..=PART_NUMBER_MAX).contains(&number) {
        return Ok(());
    }
    let text = "Part number must be an integer between 1 and 10000, inclusive";
    Err(s3_error!(InvalidArgument, "{text}"))
}

/// Checks a part's number before the body is read, and returns its upload.
async fn upload_of(store: &Arc<BucketStore>, upload: &UploadRef, number: i32) -> S3Result<Upload> {
    check_number(number)?;
    let upload = upload.clone();
    store.read(move |_, tx| Ok(upload.find(tx)?.0)).await
}

/// Checks that a part uses the same checksum algorithm as its upload.
fn check_algorithm(upload: &Upload, declared: &DeclaredDigests) -> S3Result<()> {
    match (&upload.algorithm, declared.requested_algorithm()) {
        (Some(wanted), Some(named)) if wanted != named => {
            let (wanted, named) = (wanted.to_lowercase(), named.to_lowercase());
            Err(s3_error!(
                InvalidRequest,
                "Checksum Type mismatch occurred, expected checksum Type: {wanted}, actual \
                    checksum Type: {named}"
            ))
        }
        _ => Ok(()),
    }
}

pub(super) async fn put_part(
    store: &Arc<BucketStore>,
    mut input: UploadPartInput,
) -> S3Result<UploadPartOutput> {
    let key = customer_key!(input)?;
    let body = input.body.take().unwrap_or_else(objects::empty);
    let mut declared = declared!(input);
    let upload = UploadRef::new(input.bucket, input.key, input.upload_id);
    let found = upload_of(store, &upload, input.part_number).await?;
    let secret = customer_keys::secret_of_part(found.customer.as_ref(), key.as_ref())?;
    check_algorithm(&found, &declared)?;
    declared.needs_default = found.algorithm.is_none();
    declared.algorithm = declared.algorithm.take().or(found.algorithm);
    let is_requested = declared.requested_algorithm().is_some();
    let reservation = store.reserve(&upload.bucket).await?;
    let written = store
        .files
        .write(reservation, body, declared, secret.as_ref())
        .await?;
    let e_tag = Some(ETag::Strong(hex::encode(written.md5)));
    let sum = written.sum.as_ref().filter(|_| is_requested);
    let sum = sum.map(Checksum::from).unwrap_or_default();
    let shown = EncryptionInfo::new(found.customer.as_ref(), &found.attributes);
    add(store, upload, input.part_number, written).await?;
    Ok(UploadPartOutput {
        e_tag,
        checksum_crc32: sum.checksum_crc32,
        checksum_crc32c: sum.checksum_crc32c,
        checksum_crc64nvme: sum.checksum_crc64nvme,
        checksum_sha1: sum.checksum_sha1,
        checksum_sha256: sum.checksum_sha256,
        server_side_encryption: shown.by_cluster,
        ssekms_key_id: shown.kms_key,
        sse_customer_algorithm: shown.algorithm,
        sse_customer_key_md5: shown.md5,
        ..UploadPartOutput::default()
    })
}

/// Parses the source range of `UploadPartCopy`. Unlike the range of a download, it must lie
/// entirely within the object.
fn copied_range(text: &str, size: u64) -> S3Result<std::ops::Range<u64>> {
    let invalid = |why: &str| {
        let name = "x-amz-copy-source-range";
        let elements = [("ArgumentName", name), ("ArgumentValue", text)];
        error::with(s3_error!(InvalidArgument, "{why}"), elements)
    };
    let Ok(Range::Int {
        first,
        last: Some(last),
    }) = Range::parse(text)
    else {
        return Err(invalid(
            "The x-amz-copy-source-range value must be of the form bytes=first-last where first and \
                last are the zero-based offsets of the first and last bytes to copy",
        ));
    };
    if first >= size {
        let text = "The specified copy range is invalid for the source object size";
        return Err(s3_error!(InvalidRequest, "{text}"));
    }
    if last >= size {
        let text = format!("Range specified is not valid for source object of size: {size}");
        return Err(invalid(&text));
    }
    Ok(first..last + 1)
}

pub(super) async fn copy_part(
    store: &Arc<BucketStore>,
    mut input: UploadPartCopyInput,
) -> S3Result<UploadPartCopyOutput> {
    let (key, source_key) = (customer_key!(input)?, source_key!(input)?);
    let upload = UploadRef::new(input.bucket, input.key, input.upload_id);
    let into = upload_of(store, &upload, input.part_number).await?;
    let secret = customer_keys::secret_of_part(into.customer.as_ref(), key.as_ref())?;
    if let Some(range) = &input.copy_source_range {
        copied_range(range, u64::MAX)?;
    }
    let condition = ReadCondition {
        if_match: input.copy_source_if_match,
        if_none_match: input.copy_source_if_none_match,
        if_modified_since: input.copy_source_if_modified_since,
        if_unmodified_since: input.copy_source_if_unmodified_since,
    };
    let mut found = objects::find_source(store, &input.copy_source, condition, source_key).await?;
    if let Some(range) = &input.copy_source_range {
        found.range = copied_range(range, found.version.entry.size)?;
    }
    let copy_source_version_id = found.version_id.clone();
    let is_requested = into.algorithm.is_some();
    let declared = DeclaredDigests {
        algorithm: into.algorithm,
        ..DeclaredDigests::default()
    };
    let reservation = store.reserve(&upload.bucket).await?;
    let written = store
        .files
        .copy(reservation, found.pieces(), declared, secret.as_ref());
    let written = written.await?;
    let e_tag = Some(ETag::Strong(hex::encode(written.md5)));
    let sum = written.sum.as_ref().filter(|_| is_requested);
    let sum = sum.map(Checksum::from).unwrap_or_default();
    let shown = EncryptionInfo::new(into.customer.as_ref(), &into.attributes);
    add(store, upload, input.part_number, written).await?;
    Ok(UploadPartCopyOutput {
        copy_part_result: Some(CopyPartResult {
            e_tag,
            last_modified: Some(timestamp(store.now())),
            checksum_crc32: sum.checksum_crc32,
            checksum_crc32c: sum.checksum_crc32c,
            checksum_crc64nvme: sum.checksum_crc64nvme,
            checksum_sha1: sum.checksum_sha1,
            checksum_sha256: sum.checksum_sha256,
            ..Default::default()
        }),
        copy_source_version_id,
        server_side_encryption: shown.by_cluster,
        ssekms_key_id: shown.kms_key,
        sse_customer_algorithm: shown.algorithm,
        sse_customer_key_md5: shown.md5,
        ..UploadPartCopyOutput::default()
    })
}

/// A part in the index.
#[derive(Debug)]
pub(super) struct StoredPart {
    pub(super) number: i32,
    pub(super) modified: i64,
    pub(super) size: i64,
    pub(super) etag: String,
    pub(super) file: String,
    pub(super) sum: Option<ChecksumValue>,
}

impl FromRow for StoredPart {
    fn from_row(row: Vec<Value>) -> Result<Self, StoreError> {
        let (number, modified, size, etag, file, sum) =
            <(i32, i64, i64, String, String, Option<String>)>::from_row(row)?;
        let sum = from_stored(sum.as_deref().unwrap_or("null"))?;
        Ok(Self {
            number,
            modified,
            size,
            etag,
            file,
            sum,
        })
    }
}

impl StoredPart {
    pub(super) fn file_ref(&self) -> FileRef {
        FileRef {
            name: self.file.clone(),
            size: self.size.unsigned_abs(),
        }
    }
}

/// Returns the first parts of an upload whose number is above `after`.
pub(super) fn parts(
    tx: &Transaction<'_>,
    upload: &str,
    after: i32,
    limit: i32,
) -> Result<Vec<StoredPart>, RequestError> {
    let sql = "SELECT number, modified, size, etag, file, checksum FROM s3_parts
        WHERE upload = $1 AND number > $2 ORDER BY number LIMIT $3";
    Ok(tx.query(sql, params![upload, after, limit])?)
}

/// Removes an upload if it exists, and frees its files. It needs the key's lock.
pub(super) fn remove_upload(
    tx: &Transaction<'_>,
    changes: &mut FileChanges,
    bucket: &BucketState,
    key: &str,
    id: &str,
) -> Result<(), RequestError> {
    let sql =
        "DELETE FROM s3_uploads WHERE bucket = $1 AND key = $2 AND id = $3 RETURNING attributes";
    let mut deleted = tx.modify::<(String,)>(sql, params![bucket.name, key.as_bytes(), id])?;
    let Some((attributes,)) = deleted.pop() else {
        return Ok(());
    };
    let found = parts(tx, id, 0, PART_NUMBER_MAX)?;
    tx.execute("DELETE FROM s3_parts WHERE upload = $1", params![id])?;
    let mut bytes = upload_usage(key, &attributes);
    for file in found.iter().map(StoredPart::file_ref) {
        bytes += part_usage(file.size);
        changes.removed.push(file);
    }
    tx.count(&bucket.resource(), 0, -bytes);
    Ok(())
}

pub(super) async fn abort(
    store: &Arc<BucketStore>,
    input: AbortMultipartUploadInput,
) -> S3Result<AbortMultipartUploadOutput> {
    let upload = UploadRef::new(input.bucket, input.key, input.upload_id);
    let aborted = store.write(move |_, tx, changes| {
        let bucket = upload.lock(tx)?;
        upload.find(tx)?;
        remove_upload(tx, changes, &bucket, &upload.key, &upload.id)
    });
    aborted.await?;
    Ok(AbortMultipartUploadOutput::default())
}
