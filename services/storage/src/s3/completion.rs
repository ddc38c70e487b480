//! The completion of a multipart upload: its parts become one object, without being copied.

use std::collections::HashSet;
use std::sync::Arc;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use crc_fast::CrcAlgorithm;
use s3s::dto::*;
use s3s::{S3Error, S3ErrorCode, S3Result, s3_error};

use super::customer_keys::EncryptionInfo;
use super::error::{self, RequestError};
use super::files::{ChecksumValue, DEFAULT_ALGORITHM, DeclaredDigests, unsupported_checksum};
use super::parts::Part;
use super::store::{BucketStore, FileChanges};
use super::uploads::{self, PART_NUMBER_MAX, StoredPart, Upload, UploadRef};
use super::versions::{KeyState, NULL, NewVersion, ObjectEntry, Version, WriteCondition};
use super::{lifecycle, lists, ownership};
use crate::store::{StoreError, Transaction, internal};

/// The smallest part, except for the last one. Source:
/// <https://docs.aws.amazon.com/AmazonS3/latest/userguide/qfacts.html>
const PART_MIN_BYTES: i64 = 5 << 20;

/// Returns the error for a listed part that was not uploaded as listed.
fn invalid_part(upload: &str, part: &CompletedPart) -> S3Error {
    let text = "One or more of the specified parts could not be found.  The part may not have been \
        uploaded, or the specified entity tag may not match the part's entity tag.";
    let etag = part.e_tag.as_ref().map_or("", |etag| etag.value());
    let number = part.part_number.unwrap_or_default().to_string();
    error::with(
        s3_error!(InvalidPart, "{text}"),
        [
            ("UploadId", upload),
            ("PartNumber", &number),
            ("ETag", etag),
        ],
    )
}

/// Checks the checksum that a client lists for a part.
fn check_sum(id: &str, upload: &Upload, part: &CompletedPart, stored: &StoredPart) -> S3Result<()> {
    let unsupported = [
        &part.checksum_md5,
        &part.checksum_sha512,
        &part.checksum_xxhash3,
        &part.checksum_xxhash64,
        &part.checksum_xxhash128,
    ];
    if unsupported.iter().any(|sum| sum.is_some()) {
        return Err(unsupported_checksum());
    }

    let listed = Checksum {
        checksum_crc32: part.checksum_crc32.clone(),
        checksum_crc32c: part.checksum_crc32c.clone(),
        checksum_crc64nvme: part.checksum_crc64nvme.clone(),
        checksum_sha1: part.checksum_sha1.clone(),
        checksum_sha256: part.checksum_sha256.clone(),
        ..Default::default()
    };
    let sums = DeclaredDigests::sums(&listed).into_iter();
    let mut sums = sums.filter_map(|(name, value)| Some((name, value?)));
    let (number, known) = (stored.number, stored.sum.as_ref());
    match (&upload.algorithm, sums.next()) {
        (Some(algorithm), None) if !upload.is_whole => Err(s3_error!(
            InvalidRequest,
            "The upload was created using a {} checksum. The complete request must include the \
                checksum for each part. It was missing for part {number} in the request.",
            algorithm.to_lowercase()
        )),
        (_, None) => Ok(()),
        (Some(algorithm), Some((name, _))) if algorithm != name => Err(s3_error!(
            BadDigest,
            "The {} you specified for part {number} did not match what we received.",
            name.to_lowercase()
        )),
        (Some(_), Some((_, value))) if known.is_some_and(|known| known.value == *value) => Ok(()),
        _ => Err(invalid_part(id, part)),
    }
}

/// Compares the checksum that a client declares for the whole object. It may omit the number of
/// parts with which a composite checksum ends.
fn check_object_sum(declared: &Checksum, computed: &ChecksumValue) -> S3Result<()> {
    let forms = [computed.value.split('-').next(), Some(&computed.value)];
    for (name, value) in DeclaredDigests::sums(declared) {
        if value.is_some_and(|value| name != computed.algorithm || !forms.contains(&Some(value))) {
            return Err(s3_error!(
                BadDigest,
                "The {} you specified did not match the calculated checksum.",
                computed.algorithm.to_lowercase()
            ));
        }
    }
    Ok(())
}

/// Returns the parts that a client lists, in order.
fn listed_parts<'s>(
    id: &str,
    upload: &Upload,
    stored: &'s [StoredPart],
    listed: &[CompletedPart],
) -> S3Result<Vec<&'s StoredPart>> {
    let mut chosen: Vec<&StoredPart> = Vec::new();
    for part in listed {
        let number = part.part_number.unwrap_or_default();
        if chosen.last().is_some_and(|last| last.number >= number) {
            return Err(s3_error!(
                InvalidPartOrder,
                "The list of parts was not in ascending order. Parts must be ordered by part \
                    number."
            ));
        }
        let found = stored.iter().find(|stored| stored.number == number);
        let is_same = |stored: &&StoredPart| {
            part.e_tag
                .as_ref()
                .is_none_or(|etag| etag.value() == stored.etag)
        };
        let found = found
            .filter(is_same)
            .ok_or_else(|| invalid_part(id, part))?;
        check_sum(id, upload, part, found)?;
        chosen.push(found);
    }
    let Some((_, all_but_last)) = chosen.split_last() else {
        let text = "You must specify at least one part";
        return Err(s3_error!(InvalidRequest, "{text}"));
    };
    if let Some(small) = all_but_last.iter().find(|part| part.size < PART_MIN_BYTES) {
        let text = "Your proposed upload is smaller than the minimum allowed size";
        return Err(error::with(
            s3_error!(EntityTooSmall, "{text}"),
            [
                ("ETag", &small.etag),
                ("MinSizeAllowed", &PART_MIN_BYTES.to_string()),
                ("PartNumber", &small.number.to_string()),
                ("ProposedSize", &small.size.to_string()),
            ],
        ));
    }
    Ok(chosen)
}

/// Checks the type of checksum that a client names for the whole object.
fn check_kind(upload: &Upload, named: Option<&ChecksumType>) -> S3Result<()> {
    let kind = upload.kind();
    if named.is_none_or(|named| kind.as_ref() == Some(named)) {
        return Ok(());
    }
    let kind = kind.as_ref().map_or("null", ChecksumType::as_str);
    Err(s3_error!(
        InvalidRequest,
        "The upload was created using the {kind} checksum mode. The complete request must use the \
            same checksum mode."
    ))
}

/// Returns the size of a multipart object, and compares it with the declared one.
fn size_of(parts: &[&StoredPart], declared: Option<i64>) -> S3Result<u64> {
    let size: i64 = parts.iter().map(|part| part.size).sum();
    match declared.filter(|declared| *declared != size) {
        None => Ok(u64::try_from(size).unwrap_or(0)),
        Some(wrong) => Err(s3_error!(
            InvalidRequest,
            "The provided 'x-amz-mp-object-size' header value {wrong} does not match what was \
                computed: {size}"
        )),
    }
}

/// Returns the entity tag of a multipart object from those of its parts.
fn multipart_etag<'a>(parts: impl ExactSizeIterator<Item = &'a str>) -> String {
    let (mut md5, count) = (md5::Context::new(), parts.len());
    for etag in parts {
        // Harmless: the store writes the tags of parts in hex, and the result is only a label.
        md5.consume(hex::decode(etag).unwrap_or_else(|_| Vec::new()));
    }
    format!("{}-{count}", hex::encode(md5.finalize().0))
}

/// Returns the checksum of the parts' checksums.
fn composite_checksum(parts: &[&StoredPart], algorithm: &str) -> S3Result<Option<ChecksumValue>> {
    let mut sums = Vec::new();
    for part in parts {
        let sum = part.sum.as_ref().filter(|sum| sum.algorithm == algorithm);
        let Some(sum) = sum.and_then(|sum| BASE64_STANDARD.decode(&sum.value).ok()) else {
            return Ok(None);
        };
        sums.extend(sum);
    }
    let sum = DeclaredDigests::with_algorithm(algorithm).sum(&sums)?;
    Ok(sum.map(|sum| ChecksumValue {
        value: format!("{}-{}", sum.value, parts.len()),
        ..sum
    }))
}

/// Returns the CRC of the whole content, from the CRCs of its parts.
fn combined_checksum(parts: &[&StoredPart], algorithm: &str) -> Result<ChecksumValue, StoreError> {
    let (kind, length) = match algorithm {
        "CRC32" => (CrcAlgorithm::Crc32IsoHdlc, 4),
        "CRC32C" => (CrcAlgorithm::Crc32Iscsi, 4),
        _ => (CrcAlgorithm::Crc64Nvme, 8),
    };
    // All three are 0 for empty content.
    let mut whole = 0;
    for part in parts.iter().filter(|part| part.size > 0) {
        let sum = part.sum.as_ref().filter(|sum| sum.algorithm == algorithm);
        let sum = sum.ok_or_else(|| internal(format!("a part has no {algorithm}")))?;
        let bytes = BASE64_STANDARD.decode(&sum.value).map_err(internal)?;
        let crc = bytes
            .iter()
            .fold(0, |crc, byte| (crc << 8) | u64::from(*byte));
        whole = crc_fast::checksum_combine(kind, whole, crc, part.size.unsigned_abs());
    }
    Ok(ChecksumValue {
        algorithm: algorithm.to_owned(),
        value: BASE64_STANDARD.encode(&whole.to_be_bytes()[8 - length..]),
    })
}

/// The object that the parts of an upload become.
struct CompletionPlan {
    new: NewVersion,
    /// The names of its files.
    files: HashSet<String>,
}

/// Checks the request to complete an upload, and describes the object.
fn plan(
    tx: &Transaction<'_>,
    wanted: &UploadRef,
    listed: &[CompletedPart],
    size: Option<i64>,
    declared: &Checksum,
) -> Result<CompletionPlan, RequestError> {
    let (id, upload) = (wanted.id.as_str(), wanted.find(tx)?.0);
    check_kind(&upload, declared.checksum_type.as_ref())?;
    let stored = uploads::parts(tx, id, 0, PART_NUMBER_MAX)?;
    let chosen = listed_parts(id, &upload, &stored, listed)?;
    let is_composite = upload.algorithm.is_some() && !upload.is_whole;
    // "The part numbers for each part upload must use consecutive part numbers and begin with 1."
    if is_composite && chosen.iter().zip(1..).any(|(part, at)| part.number != at) {
        let text = "The part numbers of an upload with a composite checksum must be consecutive and \
            begin with 1.";
        return Err(s3_error!(InvalidPartOrder, "{text}").into());
    }
    let part = |part: &&StoredPart| Part {
        number: part.number,
        size: part.size,
        file: part.file.clone(),
        sum: part.sum.clone().filter(|_| upload.algorithm.is_some()),
    };
    let sum = match &upload.algorithm {
        Some(algorithm) if is_composite => composite_checksum(&chosen, algorithm)?,
        Some(algorithm) => Some(combined_checksum(&chosen, algorithm)?),
        // Objects with customer-provided keys have no checksum unless one is requested.
        None if upload.customer.is_some() => None,
        None => Some(combined_checksum(&chosen, DEFAULT_ALGORITHM)?),
    };
    // As on AWS, a declared checksum counts only if the upload has an algorithm.
    if let Some(sum) = sum.as_ref().filter(|_| upload.algorithm.is_some()) {
        check_object_sum(declared, sum)?;
    }
    let parts: Vec<Part> = chosen.iter().map(part).collect();
    let new = NewVersion {
        file: parts.first().map(|part| part.file.clone()),
        entry: ObjectEntry {
            size: size_of(&chosen, size)?,
            etag: multipart_etag(chosen.iter().map(|part| part.etag.as_str())),
            sum,
            has_parts: true,
            upload_id: Some(wanted.id.clone()),
            attributes: upload.attributes,
            customer: upload.customer,
            lock: upload.lock,
            ..ObjectEntry::default()
        },
        parts: Some(serde_json::to_string(&parts)?),
    };
    let files = parts.into_iter().map(|part| part.file).collect();
    Ok(CompletionPlan { new, files })
}

/// The object that a completed upload has become.
struct CompletedObject {
    entry: ObjectEntry,
    version_id: Option<String>,
    expiration: Option<String>,
}

/// Returns the object of an upload that was already completed with the same parts, unless another
/// one has replaced it. A client repeats its request if the response is lost, as in a failover.
fn already_completed(
    tx: &Transaction<'_>,
    upload: &UploadRef,
    etag: &str,
) -> Result<Option<CompletedObject>, RequestError> {
    let state = KeyState::read(tx, &upload.bucket, &upload.key)?;
    let is_it = |version: &&Version| {
        version.entry.upload_id.as_ref() == Some(&upload.id) && version.entry.etag == etag
    };
    let Some(version) = state.newest.as_ref().filter(is_it) else {
        return Ok(None);
    };
    Ok(Some(CompletedObject {
        entry: version.entry.clone(),
        version_id: state.shown_id(&version.version),
        expiration: lifecycle::expiration(
            &state.bucket,
            &upload.key,
            &version.entry,
            version.modified,
        )?,
    }))
}

/// Replaces an upload with its object.
fn finish(
    store: &BucketStore,
    tx: &Transaction<'_>,
    changes: &mut FileChanges,
    upload: &UploadRef,
    condition: &WriteCondition,
    object: &CompletionPlan,
) -> Result<CompletedObject, RequestError> {
    let (key, id, new) = (&upload.key, &upload.id, &object.new);
    let state = KeyState::lock(tx, &upload.bucket, key)?;
    let (_, is_late) = upload.find(tx)?;
    ownership::check_replacement(tx, upload.requester(), &state)?;
    condition.check(state.newest.as_ref())?;
    if is_late {
        condition.check_conflict(key)?;
    }
    uploads::remove_upload(tx, changes, &state.bucket, key, id)?;
    let count = changes.removed.len();
    changes
        .removed
        .retain(|file| !object.files.contains(&file.name));
    if count - changes.removed.len() != object.files.len() {
        let text = "A part was replaced while the upload was being completed.";
        return Err(s3_error!(InvalidPart, "{text}").into());
    }
    let expiration = lifecycle::expiration(&state.bucket, key, &new.entry, store.now())?;
    Ok(CompletedObject {
        entry: new.entry.clone(),
        version_id: state.add(store, tx, changes, new)?,
        expiration,
    })
}

pub(super) async fn complete(
    store: &Arc<BucketStore>,
    input: CompleteMultipartUploadInput,
) -> S3Result<CompleteMultipartUploadOutput> {
    let listed = input.multipart_upload.and_then(|upload| upload.parts);
    let listed = listed.unwrap_or_default();
    let condition = WriteCondition::new(input.if_match, input.if_none_match)?;
    let size = input.mpu_object_size;
    let declared = Checksum {
        checksum_crc32: input.checksum_crc32,
        checksum_crc32c: input.checksum_crc32c,
        checksum_crc64nvme: input.checksum_crc64nvme,
        checksum_sha1: input.checksum_sha1,
        checksum_sha256: input.checksum_sha256,
        checksum_type: input.checksum_type,
        ..Default::default()
    };
    let upload = UploadRef::new(input.bucket.clone(), input.key.clone(), input.upload_id);
    let etags = listed
        .iter()
        .map(|part| part.e_tag.as_ref().map_or("", |etag| etag.value()));
    let (listed_etag, wanted, retried) = (multipart_etag(etags), upload.clone(), upload.clone());

    let completed = async {
        // The plan takes no lock, because the checksum of many parts takes a while.
        let planned = store.read(move |_, tx| plan(tx, &wanted, &listed, size, &declared));
        let object = planned.await?;
        let finished = store.write(move |store, tx, changes| {
            finish(store, tx, changes, &upload, &condition, &object)
        });
        finished.await
    };
    let completed: S3Result<CompletedObject> = completed.await;
    let CompletedObject {
        entry,
        version_id,
        expiration,
    } = match completed {
        Err(error) if *error.code() == S3ErrorCode::NoSuchUpload => {
            let found = store.read(move |_, tx| already_completed(tx, &retried, &listed_etag));
            found.await?.ok_or(error)?
        }
        completed => completed?,
    };

    let sum = entry.sum.as_ref().map(Checksum::from).unwrap_or_default();
    let shown = EncryptionInfo::new(entry.customer.as_ref(), &entry.attributes);
    Ok(CompleteMultipartUploadOutput {
        location: Some(format!("/{}/{}", input.bucket, lists::encoded(&input.key))),
        bucket: Some(input.bucket),
        key: Some(input.key),
        e_tag: Some(ETag::Strong(entry.etag)),
        version_id: version_id.filter(|version| version != NULL),
        expiration,
        checksum_crc32: sum.checksum_crc32,
        checksum_crc32c: sum.checksum_crc32c,
        checksum_crc64nvme: sum.checksum_crc64nvme,
        checksum_sha1: sum.checksum_sha1,
        checksum_sha256: sum.checksum_sha256,
        checksum_type: sum.checksum_type,
        server_side_encryption: shown.by_cluster,
        ssekms_key_id: shown.kms_key,
        ..CompleteMultipartUploadOutput::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_crcs_of_parts_combine_to_that_of_their_content() {
        for algorithm in ["CRC32", "CRC32C", "CRC64NVME"] {
            let sum = |text: &str| {
                DeclaredDigests::with_algorithm(algorithm)
                    .sum(text.as_bytes())
                    .unwrap()
            };
            for texts in [&[""][..], &["a"], &["first", "second part", "3", ""]] {
                let part = |text: &&str| StoredPart {
                    number: 1,
                    modified: 0,
                    size: text.len().try_into().unwrap(),
                    etag: String::new(),
                    file: String::new(),
                    sum: sum(text),
                };
                let parts: Vec<_> = texts.iter().map(part).collect();
                let combined = combined_checksum(&Vec::from_iter(&parts), algorithm);
                assert_eq!(
                    combined.ok(),
                    sum(&texts.concat()),
                    "{algorithm} of {texts:?}"
                );
            }
        }
    }
}
