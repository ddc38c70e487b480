//! The lists of multipart uploads and of their parts.

use std::sync::Arc;

use rusqlite::Transaction;
use s3s::S3Result;
use s3s::dto::*;

use super::buckets;
use super::error::StoreError;
use super::lists::Encoding;
use super::store::Store;
use super::uploads::{Upload, find, parts};
use super::versions::timestamp;
use super::walk::ListQuery;

/// The maximum number of entries in a list.
const LIST_MAX: i32 = 1_000;

/// Returns the initiator that listings report for every upload, which is the owner account.
fn initiator(store: &Store) -> Option<Initiator> {
    Some(Initiator {
        display_name: Some(store.account.clone()),
        id: Some(store.account.clone()),
    })
}

pub(super) async fn of_parts(
    store: &Arc<Store>,
    input: ListPartsInput,
) -> S3Result<ListPartsOutput> {
    let (bucket, key, id) = (
        input.bucket.clone(),
        input.key.clone(),
        input.upload_id.clone(),
    );
    let found = store.run(move |_, tx, _| Ok((find(tx, &bucket, &key, &id)?, parts(tx, &id)?)));
    let (upload, found) = found.await?;
    let after = input.part_number_marker.unwrap_or_default();
    let max_entries = input.max_parts.unwrap_or(LIST_MAX).clamp(0, LIST_MAX);
    let rest = found.into_iter().filter(|part| part.number > after);
    let listed = rest.map(|part| {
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
        owner: Some(buckets::owner(store)),
        initiator: initiator(store),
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
    store: &Store,
    tx: &Transaction<'_>,
    bucket: &str,
    wanted: &ListQuery,
    after_id: Option<&str>,
) -> Result<UploadPage, StoreError> {
    buckets::check(tx, bucket)?;
    let query = "SELECT key, id, begun, attributes FROM uploads WHERE bucket = ? AND key >= ? \
        ORDER BY key, id";
    let mut query = tx.prepare_cached(query)?;
    let mut rows = query.query([bucket, &wanted.after])?;
    let (mut page, max_entries) = (
        UploadPage::default(),
        usize::try_from(wanted.max_entries).unwrap_or(0),
    );
    while let Some(row) = rows.next()? {
        let (key, id): (String, String) = (row.get(0)?, row.get(1)?);
        let is_before =
            key == wanted.after && after_id.is_none_or(|after_id| id.as_str() <= after_id);
        let prefix = wanted.common_prefix(&key);
        let is_listed = prefix.as_ref().is_some_and(|prefix| {
            wanted.after.starts_with(prefix) || page.prefixes.last() == Some(prefix)
        });
        if is_before || is_listed || !key.starts_with(&wanted.prefix) {
            continue;
        }
        if page.uploads.len() + page.prefixes.len() == max_entries {
            page.is_truncated = max_entries > 0;
            break;
        }
        if let Some(prefix) = prefix {
            page.prefixes.push(prefix);
            continue;
        }
        let upload: Upload = serde_json::from_str(&row.get::<_, String>(3)?)?;
        page.uploads.push(MultipartUpload {
            initiated: Some(timestamp(row.get(2)?)),
            key: Some(key),
            upload_id: Some(id),
            owner: Some(buckets::owner(store)),
            initiator: initiator(store),
            storage_class: Some(upload.class()),
            checksum_algorithm: upload.algorithm(),
            checksum_type: upload.kind(),
        });
    }
    Ok(page)
}

pub(super) async fn of_uploads(
    store: &Arc<Store>,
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
    let found = store.run(move |store, tx, _| {
        let marker = marker.as_deref().filter(|marker| !marker.is_empty());
        page(store, tx, &bucket, &wanted, marker)
    });
    let (found, encoding) = (found.await?, Encoding(input.encoding_type));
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
