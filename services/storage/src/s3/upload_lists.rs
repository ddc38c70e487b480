//! The lists of multipart uploads and of their parts.

use std::sync::Arc;

use s3s::S3Result;
use s3s::dto::*;

use super::buckets;
use super::error::RequestError;
use super::lists::Encoding;
use super::ownership::ListedOwners;
use super::store::BucketStore;
use super::uploads::{Upload, UploadRef, parts};
use super::versions::timestamp;
use super::walk::{ListEntry, ListQuery, ListRow};
use crate::store::{Transaction, from_stored, params};

/// The maximum number of entries in a list.
const LIST_MAX: i32 = 1_000;

pub(super) async fn of_parts(
    store: &Arc<BucketStore>,
    input: ListPartsInput,
) -> S3Result<ListPartsOutput> {
    let wanted = UploadRef::new(
        input.bucket.clone(),
        input.key.clone(),
        input.upload_id.clone(),
    );
    let after = input.part_number_marker.unwrap_or_default();
    let max_entries = input.max_parts.unwrap_or(LIST_MAX).clamp(0, LIST_MAX);
    let found = store.read(move |store, tx| {
        Ok((
            ListedOwners::read(store, tx, &buckets::get(tx, &wanted.bucket)?)?,
            wanted.find(tx)?.0,
            parts(tx, &wanted.id, after, max_entries + 1)?,
        ))
    });
    let (owners, upload, found) = found.await?;
    let listed = found.into_iter().map(|part| {
        let sum = part.sum.as_ref().filter(|_| upload.algorithm.is_some());
        let sum = sum.map(Checksum::from).unwrap_or_default();
        Part {
            e_tag: Some(ETag::Strong(part.etag)),
            last_modified: Some(timestamp(part.modified)),
            part_number: Some(part.number),
            size: Some(part.size),
            checksum_crc32: sum.checksum_crc32,
            checksum_crc32c: sum.checksum_crc32c,
            checksum_crc64nvme: sum.checksum_crc64nvme,
            checksum_sha1: sum.checksum_sha1,
            checksum_sha256: sum.checksum_sha256,
            ..Default::default()
        }
    });
    let mut listed: Vec<Part> = listed.collect();
    let most_parts = usize::try_from(max_entries).unwrap_or(0);
    let is_truncated = listed.len() > most_parts;
    listed.truncate(most_parts);
    Ok(ListPartsOutput {
        bucket: Some(input.bucket),
        key: Some(input.key),
        upload_id: Some(input.upload_id),
        is_truncated: Some(is_truncated),
        max_parts: Some(max_entries),
        part_number_marker: Some(after),
        next_part_number_marker: listed.last().map_or(Some(0), |part| part.part_number),
        parts: Some(listed),
        owner: Some(owners.owner(&upload.attributes)),
        initiator: Some(owners.initiator(upload.initiator.as_deref())),
        storage_class: Some(upload.class()),
        checksum_algorithm: upload.algorithm(),
        checksum_type: upload.kind(),
        ..ListPartsOutput::default()
    })
}

/// A page of the uploads of a bucket.
#[derive(Default)]
struct UploadPage {
    uploads: Vec<MultipartUpload>,
    prefixes: Vec<String>,
    is_truncated: bool,
}

/// Reads a page of uploads. The uploads of a key are ordered by initiation time.
fn page(
    store: &BucketStore,
    tx: &Transaction<'_>,
    bucket: &str,
    wanted: &ListQuery,
    after_id: Option<&str>,
) -> Result<UploadPage, RequestError> {
    let owners = ListedOwners::read(store, tx, &buckets::get(tx, bucket)?)?;
    let (entries, is_truncated) = wanted.entries(after_id.map(str::to_owned), |range| {
        let sql = "SELECT key, id, begun, attributes FROM s3_uploads WHERE bucket = $1
            AND (key, id) > ($2, $3) AND key < $4 ORDER BY key, id LIMIT $5";
        let after = range.after.as_deref().unwrap_or("");
        let values = params![bucket, range.key, after, range.end, range.limit];
        let rows = tx.query::<(String, String, i64, String)>(sql, values)?;
        let rows = rows.into_iter().map(|value| ListRow {
            key: value.0.clone(),
            id: value.1.clone(),
            value,
        });
        Ok(rows.collect())
    })?;
    let mut page = UploadPage {
        is_truncated,
        ..UploadPage::default()
    };
    for entry in entries {
        let (key, id, begun, attributes) = match entry {
            ListEntry::Row(row) => row,
            ListEntry::Prefix(prefix) => {
                page.prefixes.push(prefix);
                continue;
            }
        };
        let upload: Upload = from_stored(&attributes)?;
        page.uploads.push(MultipartUpload {
            initiated: Some(timestamp(begun)),
            key: Some(key),
            upload_id: Some(id),
            owner: Some(owners.owner(&upload.attributes)),
            initiator: Some(owners.initiator(upload.initiator.as_deref())),
            storage_class: Some(upload.class()),
            checksum_algorithm: upload.algorithm(),
            checksum_type: upload.kind(),
        });
    }
    Ok(page)
}

pub(super) async fn of_uploads(
    store: &Arc<BucketStore>,
    input: ListMultipartUploadsInput,
) -> S3Result<ListMultipartUploadsOutput> {
    let wanted = ListQuery {
        prefix: input.prefix.clone().unwrap_or_default(),
        delimiter: input.delimiter.clone(),
        after: input.key_marker.clone().unwrap_or_default(),
        max_entries: ListQuery::page_size(input.max_uploads),
        ..ListQuery::default()
    };
    let max_entries = wanted.max_entries;
    let (bucket, marker) = (input.bucket.clone(), input.upload_id_marker.clone());
    let found = store.read(move |store, tx| {
        let marker = marker.as_deref().filter(|marker| !marker.is_empty());
        page(store, tx, &bucket, &wanted, marker)
    });
    let (found, encoding) = (found.await?, Encoding::new(input.encoding_type)?);
    // A page that ends with a common prefix has no markers, as on AWS.
    let last = found.uploads.last().cloned().unwrap_or_default();
    let uploads = found.uploads.into_iter().map(|upload| MultipartUpload {
        key: upload.key.map(|key| encoding.of(key)),
        ..upload
    });
    Ok(ListMultipartUploadsOutput {
        bucket: Some(input.bucket),
        is_truncated: Some(found.is_truncated),
        max_uploads: Some(max_entries),
        next_key_marker: Some(encoding.of(last.key.unwrap_or_default())),
        next_upload_id_marker: Some(last.upload_id.unwrap_or_default()),
        prefix: input.prefix.map(|prefix| encoding.of(prefix)),
        delimiter: input.delimiter.map(|delimiter| encoding.of(delimiter)),
        key_marker: Some(encoding.of(input.key_marker.unwrap_or_default())),
        upload_id_marker: Some(input.upload_id_marker.unwrap_or_default()),
        common_prefixes: encoding.prefixes(found.prefixes),
        uploads: Some(uploads.collect()),
        encoding_type: encoding.0,
        ..ListMultipartUploadsOutput::default()
    })
}
