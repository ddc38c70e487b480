//! Object deletion. In a versioned bucket a deletion adds a delete marker. Only the deletion of a
//! version frees its file.

use std::sync::Arc;

use rusqlite::Transaction;
use s3s::dto::*;
use s3s::{S3Error, S3ErrorCode, S3Result};

use super::buckets;
use super::error::{StoreError, malformed_xml};
use super::store::{FileChanges, Store};
use super::versions::{self, ObjectEntry, WriteCondition};
use crate::space::{BLOCK_BYTES, usage};

/// The maximum number of keys per request.
const KEYS_MAX: usize = 1_000;

/// The outcome of a deletion, as the headers and documents of S3 describe it.
struct DeletionOutcome {
    /// The version that was deleted, or the delete marker that was added.
    version: Option<String>,
    is_marker: bool,
}

/// Deletes an object or a version. A request may bypass an Object Lock retention in governance
/// mode.
fn delete_one(
    store: &Store,
    tx: &Transaction<'_>,
    changes: &mut FileChanges,
    bucket: &str,
    key: &str,
    version: Option<String>,
    is_bypassed: bool,
) -> Result<DeletionOutcome, StoreError> {
    if let Some(version) = version {
        let found = versions::find(tx, bucket, key, Some(&version))?;
        if let Some(found) = &found {
            found.entry.lock.check_deletion(store.now(), is_bypassed)?;
        } else if version != versions::NULL && buckets::versioning(tx, bucket)?.is_none() {
            return Err(versions::invalid_version(&version).into());
        }
        let is_marker = versions::remove(tx, changes, bucket, key, &version)?;
        let version = Some(version);
        return Ok(DeletionOutcome { version, is_marker });
    }
    if buckets::versioning(tx, bucket)?.is_none() {
        versions::remove(tx, changes, bucket, key, versions::NULL)?;
        return Ok(DeletionOutcome {
            version: None,
            is_marker: false,
        });
    }
    // A marker that hides no object only takes space, so an account without space gets none.
    let newest = versions::find(tx, bucket, key, None)?;
    if newest.as_ref().is_none_or(|newest| newest.file.is_none())
        && store
            .space
            .check(&usage::owner(tx, bucket)?, BLOCK_BYTES)
            .is_err()
    {
        return Ok(DeletionOutcome {
            is_marker: newest.is_some(),
            version: newest.map(|marker| marker.version),
        });
    }
    let version = versions::add(
        store,
        tx,
        changes,
        bucket,
        key,
        None,
        &ObjectEntry::default(),
    )?;
    Ok(DeletionOutcome {
        version,
        is_marker: true,
    })
}

pub(super) async fn delete(
    store: &Arc<Store>,
    input: DeleteObjectInput,
) -> S3Result<DeleteObjectOutput> {
    let condition = WriteCondition {
        if_match: input.if_match,
        if_none_match: None,
    };
    let deleted = store.run(move |store, tx, changes| {
        let (bucket, key) = (&input.bucket, &input.key);
        buckets::check(tx, bucket)?;
        condition.check(versions::find(tx, bucket, key, input.version_id.as_deref())?.as_ref())?;
        let is_bypassed = input.bypass_governance_retention == Some(true);
        delete_one(
            store,
            tx,
            changes,
            bucket,
            key,
            input.version_id,
            is_bypassed,
        )
    });
    let deleted = deleted.await?;
    Ok(DeleteObjectOutput {
        delete_marker: deleted.is_marker.then_some(true),
        version_id: deleted.version,
        request_charged: None,
    })
}

/// Describes an object that was not deleted.
fn deletion_error(rejected: &S3Error, key: String, version_id: Option<String>) -> Error {
    // In a multi-object delete, an invalid version id is reported as a version that does not exist.
    let other = versions::no_version();
    let rejected = match rejected.code() {
        S3ErrorCode::InvalidArgument => &other,
        _ => rejected,
    };
    Error {
        code: Some(rejected.code().as_str().to_owned()),
        key: Some(key),
        message: rejected.message().map(str::to_owned),
        version_id,
    }
}

pub(super) async fn delete_several(
    store: &Arc<Store>,
    input: DeleteObjectsInput,
) -> S3Result<DeleteObjectsOutput> {
    let wanted = input.delete;
    if wanted.objects.is_empty() || wanted.objects.len() > KEYS_MAX {
        return Err(malformed_xml());
    }
    let is_bypassed = input.bypass_governance_retention == Some(true);
    let deleted = store.run(move |store, tx, changes| {
        buckets::check(tx, &input.bucket)?;
        let (mut all, mut errors) = (Vec::new(), Vec::new());
        for object in wanted.objects {
            let (key, version_id) = (object.key, object.version_id);
            let version = version_id.clone();
            let deleted = match delete_one(
                store,
                tx,
                &mut *changes,
                &input.bucket,
                &key,
                version,
                is_bypassed,
            ) {
                Ok(deleted) => deleted,
                Err(StoreError::Rejected(rejected)) => {
                    errors.push(deletion_error(&rejected, key, version_id));
                    continue;
                }
                Err(error) => return Err(error),
            };
            all.push(DeletedObject {
                delete_marker: deleted.is_marker.then_some(true),
                delete_marker_version_id: deleted.version.filter(|_| deleted.is_marker),
                key: Some(key),
                version_id,
            });
        }
        Ok((all, errors))
    });
    let (deleted, errors) = deleted.await?;
    Ok(DeleteObjectsOutput {
        deleted: Some(deleted).filter(|_| wanted.quiet != Some(true)),
        errors: Some(errors),
        ..DeleteObjectsOutput::default()
    })
}
