//! Object deletion. In a versioned bucket a deletion adds a delete marker. Only the deletion of a
//! version frees its file.

use std::rc::Rc;
use std::sync::Arc;

use s3s::dto::*;
use s3s::{S3Error, S3ErrorCode, S3Result};

use super::buckets;
use super::error::{RequestError, malformed_xml};
use super::ownership;
use super::store::{BucketStore, FileChanges, lock_keys, requester};
use super::versions::{self, KeyState, NewVersion, WriteCondition};
use crate::space::BLOCK_BYTES;
use crate::store::Transaction;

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
    store: &BucketStore,
    tx: &Transaction<'_>,
    changes: &mut FileChanges,
    state: KeyState,
    version: Option<&str>,
    if_match: Option<ETagCondition>,
    is_bypassed: bool,
) -> Result<DeletionOutcome, RequestError> {
    if if_match.is_some() {
        let condition = WriteCondition {
            if_match,
            if_none_match: None,
        };
        condition.check(state.find(tx, version)?.as_ref())?;
    }
    let has_versions = state.bucket.versioning.is_some();
    if version.is_some() || !has_versions {
        let id = version.unwrap_or(versions::NULL);
        let found = state.find(tx, Some(id))?;
        if let Some(found) = &found {
            found.entry.lock.check_deletion(store.now(), is_bypassed)?;
        } else if id != versions::NULL && !has_versions {
            return Err(versions::invalid_version(id).into());
        }
        state.remove(tx, changes, found.as_ref())?;
        return Ok(DeletionOutcome {
            version: version.map(str::to_owned),
            is_marker: found.is_some_and(|found| found.file.is_none()),
        });
    }
    // A marker that hides no object only takes space, so an account without space gets none.
    if state
        .newest
        .as_ref()
        .is_none_or(|newest| newest.file.is_none())
        && store.space.check(&state.bucket.owner, BLOCK_BYTES).is_err()
    {
        return Ok(DeletionOutcome {
            is_marker: state.newest.is_some(),
            version: state.newest.map(|marker| marker.version),
        });
    }
    let version = state.add(store, tx, changes, &NewVersion::default())?;
    Ok(DeletionOutcome {
        version,
        is_marker: true,
    })
}

pub(super) async fn delete(
    store: &Arc<BucketStore>,
    input: DeleteObjectInput,
) -> S3Result<DeleteObjectOutput> {
    let requester = requester();
    let deleted = store.write(move |store, tx, changes| {
        let state = KeyState::lock(tx, &input.bucket, &input.key)?;
        ownership::check_replacement(tx, requester.as_ref(), &state)?;
        let (version, if_match) = (input.version_id.as_deref(), input.if_match.clone());
        let is_bypassed = input.bypass_governance_retention == Some(true);
        delete_one(store, tx, changes, state, version, if_match, is_bypassed)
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
    store: &Arc<BucketStore>,
    input: DeleteObjectsInput,
) -> S3Result<DeleteObjectsOutput> {
    let wanted = input.delete;
    if wanted.objects.is_empty() || wanted.objects.len() > KEYS_MAX {
        return Err(malformed_xml());
    }
    let is_bypassed = input.bypass_governance_retention == Some(true);
    let (name, objects, requester) = (input.bucket, wanted.objects, requester());
    let deleted = store.write(move |store, tx, changes| {
        let keys: Vec<&str> = objects.iter().map(|object| object.key.as_str()).collect();
        lock_keys(tx, &name, &keys);
        let bucket = Rc::new(buckets::get(tx, &name)?);
        let (mut all, mut errors) = (Vec::new(), Vec::new());
        for object in &objects {
            let (key, version_id) = (object.key.clone(), object.version_id.clone());
            let state = KeyState::in_bucket(tx, &bucket, &key)?;
            let version = object.version_id.as_deref();
            let if_match = object.e_tag.as_ref().map(|etag| match etag.value() {
                "*" => ETagCondition::Any,
                _ => ETagCondition::ETag(etag.clone()),
            });
            let allowed = ownership::check_replacement(tx, requester.as_ref(), &state);
            let deleted = allowed.and_then(|()| {
                delete_one(store, tx, changes, state, version, if_match, is_bypassed)
            });
            let deleted = match deleted {
                Ok(deleted) => deleted,
                Err(RequestError::Rejected(rejected)) => {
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
        deleted: (wanted.quiet != Some(true)).then_some(deleted),
        errors: Some(errors),
        ..DeleteObjectsOutput::default()
    })
}
