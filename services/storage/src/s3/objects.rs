//! Writing and copying objects.

use std::sync::Arc;

use http::HeaderMap;
use s3s::dto::*;
use s3s::{S3Error, S3ErrorCode, S3Result, s3_error};

use super::customer_keys::{self, CustomerKey, EncryptionInfo, customer_key};
use super::files::{DeclaredDigests, WrittenFile};
use super::raw_headers::RawHeaders;
use super::reading::{self, ByteSelection, ObjectRequest, OpenedObject, ReadCondition};
use super::store::{BucketStore, requester};
use super::versions::{
    self, Attributes, KeyState, NewVersion, ObjectEntry, WriteCondition, timestamp,
};
use super::{archive, lifecycle, ownership};

/// Returns the attributes of a new object from a request.
macro_rules! attributes {
    ($input:expr, $raw:expr) => {{
        let input = &mut $input;
        let tags = input.tagging.take().unwrap_or_default();
        let attributes = $crate::s3::versions::Attributes {
            content_type: input.content_type.take(),
            content_encoding: input.content_encoding.take(),
            content_disposition: input.content_disposition.take(),
            content_language: input.content_language.take(),
            cache_control: input.cache_control.take(),
            expires: input
                .expires
                .take()
                .map(|at| time::OffsetDateTime::from(at).unix_timestamp()),
            raw_headers: $raw,
            website_redirect_location: input.website_redirect_location.take(),
            storage_class: input
                .storage_class
                .take()
                .map(|class| class.as_str().to_owned()),
            metadata: input
                .metadata
                .take()
                .unwrap_or_default()
                .into_iter()
                .collect(),
            tags: $crate::s3::tags::of_header(&tags)?,
            acl: $crate::s3::acls::acl_headers!(input, None).parse()?,
            owner: $crate::s3::store::requester().and_then(|one| one.account().map(str::to_owned)),
            kms_key: input.ssekms_key_id.take(),
        };
        attributes.check()?;
        attributes
    }};
}
pub(super) use attributes;

/// Returns the lock of a new object from a request.
macro_rules! lock {
    ($store:expr, $input:expr) => {
        $crate::s3::locks::Lock::of_headers(
            $input.object_lock_mode.take(),
            $input.object_lock_retain_until_date.take(),
            $input.object_lock_legal_hold_status.take(),
            $store.now(),
        )
    };
}
pub(super) use lock;

/// Returns the digests that a request declares for its body.
macro_rules! declared {
    ($input:expr) => {
        $crate::s3::files::DeclaredDigests {
            md5: $input.content_md5.take(),
            algorithm: $input
                .checksum_algorithm
                .take()
                .map(|name| name.as_str().to_owned()),
            checksum: s3s::dto::Checksum {
                checksum_crc32: $input.checksum_crc32.take(),
                checksum_crc32c: $input.checksum_crc32c.take(),
                checksum_crc64nvme: $input.checksum_crc64nvme.take(),
                checksum_sha1: $input.checksum_sha1.take(),
                checksum_sha256: $input.checksum_sha256.take(),
                ..Default::default()
            },
            needs_default: false,
        }
    };
}
pub(super) use declared;

/// Returns the algorithm of a checksum that the client sent after the body, as SDKs do over TLS.
/// Gateways verify and remove that trailer, so only this header names it.
pub(super) fn trailer_algorithm(headers: &HeaderMap) -> Option<ChecksumAlgorithm> {
    let named = headers.get("x-amz-sdk-checksum-algorithm")?.as_bytes();
    let known = DeclaredDigests::sums(&Checksum::default()).map(|(name, _)| name);
    let found = known
        .into_iter()
        .find(|name| named.eq_ignore_ascii_case(name.as_bytes()));
    found.map(ChecksumAlgorithm::from_static)
}

/// The id of a new version, if the bucket is versioned, and the expiration of the object.
type CommittedObject = (Option<String>, Option<String>);

/// Commits a file as an object. The size, ETag and checksum come from the file, and all other
/// fields from `rest`.
async fn commit_object(
    store: &Arc<BucketStore>,
    bucket: String,
    key: String,
    condition: WriteCondition,
    written: WrittenFile,
    rest: ObjectEntry,
) -> S3Result<CommittedObject> {
    let new = NewVersion {
        file: Some(written.file.draft.name.clone()),
        entry: ObjectEntry {
            size: written.size,
            etag: hex::encode(written.md5),
            sum: written.sum,
            ..rest
        },
        parts: None,
    };
    let requester = requester();
    let placed = store.commit(Some(written.file), move |store, tx, changes| {
        let state = KeyState::lock(tx, &bucket, &key)?;
        ownership::check_replacement(tx, requester.as_ref(), &state)?;
        condition.check(state.newest.as_ref())?;
        let expiration = lifecycle::expiration(&state.bucket, &key, &new.entry, store.now())?;
        Ok((state.add(store, tx, changes, &new)?, expiration))
    });
    placed.await
}

pub(super) async fn put(
    store: &Arc<BucketStore>,
    mut input: PutObjectInput,
    raw: RawHeaders,
) -> S3Result<PutObjectOutput> {
    let attributes = attributes!(input, raw);
    let lock = lock!(store, input)?;
    let key = customer_key!(input)?;
    customer_keys::check_single_encryption(key.as_ref(), input.server_side_encryption.as_ref())?;
    let condition = WriteCondition::new(input.if_match.take(), input.if_none_match.take())?;
    if input.write_offset_bytes.is_some() {
        return Err(s3_error!(
            NotImplemented,
            "This server cannot append to objects."
        ));
    }
    let reservation = store.reserve(&input.bucket).await?;
    let (secret, customer) = customer_keys::new_secret(key.as_ref(), &store.node_env.random)?;
    let shown = EncryptionInfo::new(customer.as_ref(), &attributes);
    let body = input.body.take().unwrap_or_else(empty);
    let written = store
        .files
        .write(reservation, body, declared!(input), secret.as_ref());
    let written = written.await?;
    let e_tag = Some(ETag::Strong(hex::encode(written.md5)));
    let sum = written.sum.as_ref().map(Checksum::from).unwrap_or_default();
    let rest = ObjectEntry {
        attributes,
        customer,
        lock,
        ..ObjectEntry::default()
    };
    let (version_id, expiration) =
        commit_object(store, input.bucket, input.key, condition, written, rest).await?;
    Ok(PutObjectOutput {
        e_tag,
        expiration,
        // Unlike other responses, those of uploads omit the version id `null` in a bucket with
        // suspended versioning.
        version_id: version_id.filter(|version| version != versions::NULL),
        checksum_crc32: sum.checksum_crc32,
        checksum_crc32c: sum.checksum_crc32c,
        checksum_crc64nvme: sum.checksum_crc64nvme,
        checksum_sha1: sum.checksum_sha1,
        checksum_sha256: sum.checksum_sha256,
        checksum_type: sum.checksum_type,
        server_side_encryption: shown.by_cluster,
        ssekms_key_id: shown.kms_key,
        sse_customer_algorithm: shown.algorithm,
        sse_customer_key_md5: shown.md5,
        ..PutObjectOutput::default()
    })
}

/// Returns an empty stream, for a request that has no body.
pub(super) fn empty() -> StreamingBlob {
    StreamingBlob::from(s3s::Body::empty())
}

/// Returns the error for a failed precondition.
pub(super) fn precondition_failed() -> S3Error {
    let text = "At least one of the pre-conditions you specified did not hold";
    s3_error!(PreconditionFailed, "{text}")
}

/// Returns the bucket, the key and the version of an object to copy.
fn source(source: &CopySource) -> S3Result<(String, String, Option<String>)> {
    match source {
        CopySource::Bucket {
            bucket,
            key,
            version_id,
        } => Ok((
            bucket.to_string(),
            key.to_string(),
            version_id.as_ref().map(ToString::to_string),
        )),
        _ => Err(s3_error!(
            NotImplemented,
            "This server has no access points."
        )),
    }
}

/// Finds the source object of a copy. Unlike in a read, every failed precondition gives
/// `PreconditionFailed`, never `NotModified`.
pub(super) async fn find_source(
    store: &Arc<BucketStore>,
    from: &CopySource,
    condition: ReadCondition,
    key: Option<CustomerKey>,
) -> S3Result<OpenedObject> {
    let (bucket, name, id) = source(from)?;
    let request = ObjectRequest {
        bucket,
        key: name,
        id,
        condition,
        selection: ByteSelection::All,
        customer: key,
    };
    let found = reading::open(store, request).await;
    let found = found.map_err(|error| match error.code() {
        S3ErrorCode::NotModified => precondition_failed(),
        _ => error,
    })?;
    archive::check(&found.version.entry, store.now())?;
    Ok(found)
}

/// Extracts the source's customer-provided key from a copy request.
macro_rules! source_key {
    ($input:expr) => {
        $crate::s3::customer_keys::CustomerKey::from_headers(
            $input.copy_source_sse_customer_algorithm.take(),
            $input.copy_source_sse_customer_key.take(),
            $input.copy_source_sse_customer_key_md5.take(),
        )
    };
}
pub(super) use source_key;

/// Returns the attributes of a copy: its own, and those of the source that it keeps.
fn copied_attributes(source: Attributes, own: Attributes, input: &CopyObjectInput) -> Attributes {
    let directive = input.metadata_directive.as_ref();
    let replaces = directive.is_some_and(|one| one.as_str() == MetadataDirective::REPLACE);
    let directive = input.tagging_directive.as_ref();
    let retags = directive.is_some_and(|one| one.as_str() == TaggingDirective::REPLACE);
    let tags = if retags { &own.tags } else { &source.tags }.clone();
    Attributes {
        storage_class: own.storage_class.clone(),
        website_redirect_location: own.website_redirect_location.clone(),
        acl: own.acl.clone(),
        owner: own.owner.clone(),
        kms_key: own.kms_key.clone(),
        tags,
        ..if replaces { own } else { source }
    }
}

/// Rejects a copy of an object onto itself that changes nothing.
fn check_copy(input: &CopyObjectInput, is_changed: bool) -> S3Result<()> {
    let to = (input.bucket.clone(), input.key.clone(), None);
    if is_changed || source(&input.copy_source)? != to {
        return Ok(());
    }
    let text = "This copy request is illegal because it is trying to copy an object to itself \
        without changing the object's metadata, storage class, website redirect location or \
        encryption attributes.";
    Err(s3_error!(InvalidRequest, "{text}"))
}

pub(super) async fn copy(
    store: &Arc<BucketStore>,
    mut input: CopyObjectInput,
    raw: RawHeaders,
    write_condition: WriteCondition,
) -> S3Result<CopyObjectOutput> {
    let own = attributes!(input, raw);
    let lock = lock!(store, input)?;
    let (key, source_key) = (customer_key!(input)?, source_key!(input)?);
    customer_keys::check_single_encryption(key.as_ref(), input.server_side_encryption.as_ref())?;
    let directive = input.metadata_directive.as_ref();
    let is_changed = directive.is_some_and(|one| one.as_str() == MetadataDirective::REPLACE)
        || key.is_some()
        || own.storage_class.is_some()
        || own.website_redirect_location.is_some()
        || input.server_side_encryption.is_some();
    check_copy(&input, is_changed)?;
    let condition = ReadCondition {
        if_match: input.copy_source_if_match.take(),
        if_none_match: input.copy_source_if_none_match.take(),
        if_modified_since: input.copy_source_if_modified_since.take(),
        if_unmodified_since: input.copy_source_if_unmodified_since.take(),
    };
    let found = find_source(store, &input.copy_source, condition, source_key).await?;
    let (copied, copy_source_version_id) = (found.version.entry.clone(), found.version_id.clone());
    let attributes = copied_attributes(copied.attributes, own, &input);
    let algorithm = input
        .checksum_algorithm
        .map(|name| name.as_str().to_owned());
    let algorithm = algorithm.or_else(|| copied.sum.map(|sum| sum.algorithm));
    let declared = DeclaredDigests {
        algorithm,
        ..DeclaredDigests::default()
    };
    let (secret, customer) = customer_keys::new_secret(key.as_ref(), &store.node_env.random)?;
    let shown = EncryptionInfo::new(customer.as_ref(), &attributes);
    let reservation = store.reserve(&input.bucket).await?;
    let written = store
        .files
        .copy(reservation, found.pieces(), declared, secret.as_ref());
    let written = written.await?;
    let e_tag = Some(ETag::Strong(hex::encode(written.md5)));
    let sum = written.sum.as_ref().map(Checksum::from).unwrap_or_default();
    let rest = ObjectEntry {
        attributes,
        customer,
        lock,
        ..ObjectEntry::default()
    };
    let placed = commit_object(
        store,
        input.bucket,
        input.key,
        write_condition,
        written,
        rest,
    )
    .await?;
    let (version_id, expiration) = placed;
    Ok(CopyObjectOutput {
        copy_object_result: Some(CopyObjectResult {
            e_tag,
            last_modified: Some(timestamp(store.now())),
            checksum_crc32: sum.checksum_crc32,
            checksum_crc32c: sum.checksum_crc32c,
            checksum_crc64nvme: sum.checksum_crc64nvme,
            checksum_sha1: sum.checksum_sha1,
            checksum_sha256: sum.checksum_sha256,
            checksum_type: sum.checksum_type,
            ..Default::default()
        }),
        copy_source_version_id: copy_source_version_id.filter(|id| id != versions::NULL),
        version_id,
        expiration,
        server_side_encryption: shown.by_cluster,
        ssekms_key_id: shown.kms_key,
        sse_customer_algorithm: shown.algorithm,
        sse_customer_key_md5: shown.md5,
        ..CopyObjectOutput::default()
    })
}
