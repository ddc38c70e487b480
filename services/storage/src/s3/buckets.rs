//! Creating, listing, inspecting and deleting buckets, and their versioning state.

use std::sync::Arc;

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use http::StatusCode;
use s3s::dto::*;
use s3s::{S3Error, S3Result, s3_error};

use super::acls::{self, acl_headers};
use super::error::{self, RequestError};
use super::ownership::{self, Ownership};
use super::store::{BucketStore, ROW_BYTES, lock_bucket, named_owner};
use super::versions::timestamp;
use super::{locks, settings, uploads};
use crate::space::MANAGEMENT;
use crate::store::usage::{self, Resource};
use crate::store::{FromRow, StoreError, Transaction, Value, params};

/// The uploads that one transaction deletes with their bucket.
const DELETED_UPLOADS: usize = 100;
/// The buckets that a listing reads at a time.
const LISTED_ROWS: usize = 1_000;
/// The region whose name is omitted from responses.
const CLASSIC_REGION: &str = "us-east-1";

/// The columns of [`BucketState`], for a query of `s3_buckets` with [`BucketState::params`].
pub(super) const COLUMNS: &str = "name, versioning, owner, region,
    (SELECT document FROM s3_settings AS s WHERE s.bucket = $1 AND s.name = $2),
    (SELECT document FROM s3_settings AS s WHERE s.bucket = $1 AND s.name = $3)";
pub(super) const COLUMN_COUNT: usize = 6;

/// A bucket with the settings that requests for objects need.
#[derive(Debug)]
pub(super) struct BucketState {
    pub(super) name: String,
    /// `Enabled`, `Suspended`, or `None` if versioning was never enabled.
    pub(super) versioning: Option<String>,
    /// The account for which the bucket's bytes count.
    pub(super) owner: String,
    pub(super) region: String,
    pub(super) lifecycle: Option<Vec<u8>>,
    pub(super) object_lock: Option<Vec<u8>>,
}

impl FromRow for BucketState {
    fn from_row(row: Vec<Value>) -> Result<Self, StoreError> {
        let (name, versioning, owner, region, lifecycle, object_lock) = FromRow::from_row(row)?;
        Ok(Self {
            name,
            versioning,
            owner,
            region,
            lifecycle,
            object_lock,
        })
    }
}

impl BucketState {
    pub(super) fn params(bucket: &str) -> Vec<Value> {
        params![
            bucket,
            settings::LIFECYCLE.as_bytes(),
            locks::OF_BUCKET.as_bytes()
        ]
    }

    pub(super) fn resource(&self) -> Resource {
        resource(&self.name, &self.owner)
    }
}

fn resource(bucket: &str, owner: &str) -> Resource {
    Resource {
        name: format!("s3/{bucket}"),
        owner: owner.to_owned(),
    }
}

pub(super) fn no_bucket() -> S3Error {
    s3_error!(NoSuchBucket, "The specified bucket does not exist")
}

pub(super) fn find(
    tx: &Transaction<'_>,
    bucket: &str,
) -> Result<Option<BucketState>, RequestError> {
    let sql = format!("SELECT {COLUMNS} FROM s3_buckets WHERE name = $1");
    Ok(tx.first(&sql, BucketState::params(bucket))?)
}

/// Returns a bucket that must exist.
pub(super) fn get(tx: &Transaction<'_>, bucket: &str) -> Result<BucketState, RequestError> {
    Ok(find(tx, bucket)?.ok_or_else(no_bucket)?)
}

/// Returns a bucket that must exist, and excludes all other writes to it.
pub(super) fn lock(tx: &Transaction<'_>, bucket: &str) -> Result<BucketState, RequestError> {
    lock_bucket(tx, bucket);
    get(tx, bucket)
}

/// Returns the account of a bucket, if the bucket exists. If the request names another account,
/// the bucket and its bytes move to that one.
pub(super) async fn settle_owner(
    store: &Arc<BucketStore>,
    bucket: &str,
) -> S3Result<Option<String>> {
    let name = bucket.to_owned();
    let stored = store.read(move |_, tx| {
        let sql = "SELECT owner FROM s3_buckets WHERE name = $1";
        Ok(tx.first::<(String,)>(sql, params![name])?)
    });
    let Some((stored,)) = stored.await? else {
        return Ok(None);
    };
    let Some(named) = named_owner().filter(|named| *named != stored) else {
        return Ok(Some(stored));
    };
    let name = bucket.to_owned();
    let moved = store.write(move |_, tx, _| {
        let old = lock(tx, &name)?.resource();
        let amount = usage::of(tx, &old)?;
        tx.count(&old, -amount.items, -amount.bytes);
        tx.count(&resource(&name, &named), amount.items, amount.bytes);
        let sql = "UPDATE s3_buckets SET owner = $2 WHERE name = $1";
        tx.execute(sql, params![name, named])?;
        Ok(Some(named.clone()))
    });
    moved.await
}

/// Validates the location constraint of a new bucket. As on AWS, us-east-1 must not be named
/// explicitly.
fn check_region(name: &str, own: &str) -> S3Result<()> {
    let is_number = |end: &str| end.len() == 1 && end.bytes().all(|byte| byte.is_ascii_digit());
    let is_region = name == "EU"
        || name == own
        || name.split('-').count() >= 3 && name.rsplit('-').next().is_some_and(is_number);
    if is_region && name != CLASSIC_REGION {
        return Ok(());
    }
    let text = "The specified location-constraint is not valid";
    Err(error::with(
        s3_error!(InvalidLocationConstraint, "{text}"),
        [("LocationConstraint", name)],
    ))
}

pub(super) async fn create(
    store: &Arc<BucketStore>,
    mut input: CreateBucketInput,
) -> S3Result<CreateBucketOutput> {
    let acl = acl_headers!(input, input.grant_write.take());
    let location = format!("/{}", input.bucket);
    let region = input.create_bucket_configuration;
    let region = region.and_then(|configuration| configuration.location_constraint);
    if let Some(name) = region.as_ref().map(|region| region.as_str()) {
        check_region(name, &store.region)?;
    }
    let region = region.map(|region| match region.as_str() {
        "EU" => "eu-west-1".to_owned(),
        region => region.to_owned(),
    });
    let ownership = input.object_ownership;
    let ownership = ownership
        .as_ref()
        .map_or("BucketOwnerEnforced", |ownership| ownership.as_str());
    let rule = Ownership::parse(ownership).ok_or_else(|| {
        let invalid = s3_error!(
            InvalidArgument,
            "Invalid x-amz-object-ownership header: {ownership}"
        );
        error::with(invalid, [("ArgumentName", "x-amz-object-ownership")])
    })?;
    let owner = named_owner().unwrap_or_else(|| MANAGEMENT.to_owned());
    let grants = acl.of_new_bucket(store.account_id(&owner), rule)?;

    let is_locked = input.object_lock_enabled_for_bucket == Some(true);
    let mut documents = Vec::from(settings::default_settings(ownership));
    documents.extend(is_locked.then(|| (locks::OF_BUCKET, locks::ENABLED.to_owned())));
    let name = input.bucket;
    let created = store.write(move |store, tx, _| {
        lock_bucket(tx, &name);
        if find(tx, &name)?.is_none() {
            let state = is_locked.then_some("Enabled");
            let region = region.as_deref().unwrap_or(&store.region);
            let sql = "INSERT INTO s3_buckets VALUES ($1, $2, $3, $4, $5)";
            tx.execute(sql, params![name, store.now(), state, owner, region])?;
            let bucket = get(tx, &name)?;
            tx.count(&bucket.resource(), 0, ROW_BYTES);
            for (setting, document) in &documents {
                settings::write(tx, &bucket, setting, document.as_bytes())?;
            }
            if let Some(grants) = &grants {
                settings::write(tx, &bucket, acls::OF_BUCKET, &serde_json::to_vec(grants)?)?;
            }
            return Ok(());
        }
        // In us-east-1, AWS reports success when an owner creates an existing bucket again.
        if store.region == CLASSIC_REGION {
            return Ok(());
        }
        let text = "Your previous request to create the named bucket succeeded and you already \
            own it.";
        Err(s3_error!(BucketAlreadyOwnedByYou, "{text}").into())
    });
    created.await?;
    let location = Some(location);
    Ok(CreateBucketOutput { location })
}

pub(super) async fn delete(
    store: &Arc<BucketStore>,
    input: DeleteBucketInput,
) -> S3Result<DeleteBucketOutput> {
    // A bucket with many uploads needs several transactions.
    loop {
        let name = input.bucket.clone();
        let is_deleted = store.write(move |_, tx, changes| {
            let bucket = lock(tx, &name)?;
            let sql =
                "SELECT ordinal FROM s3_versions WHERE bucket = $1 ORDER BY key, ordinal LIMIT 1";
            if tx.first::<(i64,)>(sql, params![name])?.is_some() {
                let text = "The bucket you tried to delete is not empty";
                return Err(s3_error!(BucketNotEmpty, "{text}").into());
            }
            let sql = "SELECT key, id FROM s3_uploads WHERE bucket = $1 ORDER BY key, id LIMIT $2";
            let found = tx.query::<(String, String)>(sql, params![name, DELETED_UPLOADS])?;
            for (key, id) in &found {
                uploads::remove_upload(tx, changes, &bucket, key, id)?;
            }
            if found.len() == DELETED_UPLOADS {
                return Ok(false);
            }
            tx.execute("DELETE FROM s3_settings WHERE bucket = $1", params![name])?;
            tx.execute("DELETE FROM s3_buckets WHERE name = $1", params![name])?;
            tx.uncount(&bucket.resource())?;
            Ok(true)
        });
        if is_deleted.await? {
            break;
        }
    }
    Ok(DeleteBucketOutput {})
}

pub(super) async fn head(
    store: &Arc<BucketStore>,
    input: HeadBucketInput,
) -> S3Result<HeadBucketOutput> {
    let region = store.read(move |_, tx| Ok(get(tx, &input.bucket)?.region));
    Ok(HeadBucketOutput {
        access_point_alias: Some(false),
        bucket_region: Some(region.await?),
        ..HeadBucketOutput::default()
    })
}

pub(super) async fn location(
    store: &Arc<BucketStore>,
    input: GetBucketLocationInput,
) -> S3Result<GetBucketLocationOutput> {
    let region = store.read(move |_, tx| Ok(get(tx, &input.bucket)?.region));
    let region = Some(region.await?).filter(|region| region != CLASSIC_REGION);
    let location_constraint = region.map(BucketLocationConstraint::from);
    Ok(GetBucketLocationOutput {
        location_constraint,
    })
}

pub(super) async fn list(
    store: &Arc<BucketStore>,
    input: ListBucketsInput,
) -> S3Result<ListBucketsOutput> {
    let max = usize::try_from(input.max_buckets.unwrap_or(10_000))
        .unwrap_or(0)
        .max(1);
    let prefix = input.prefix.clone().unwrap_or_default();
    let after = BASE64_URL_SAFE_NO_PAD.decode(input.continuation_token.unwrap_or_default());
    // Harmless: `None` becomes an error below.
    let after = after.ok().and_then(|after| String::from_utf8(after).ok());
    let after = after.ok_or_else(|| {
        let text = "The continuation token provided is incorrect";
        s3_error!(InvalidArgument, "{text}")
    })?;
    let wanted = input.bucket_region;
    let listed = store.read(move |_, tx| {
        // The first name that is not yet listed. No name has a character before the space.
        let mut start = format!("{after} ").max(prefix.clone());
        let mut buckets: Vec<Bucket> = Vec::new();
        loop {
            let sql = "SELECT name, created, region FROM s3_buckets WHERE name >= $1
                ORDER BY name LIMIT $2";
            let rows = tx.query::<(String, i64, String)>(sql, params![start, LISTED_ROWS])?;
            let is_last = rows.len() < LISTED_ROWS;
            for (name, created, region) in rows {
                if !name.starts_with(&prefix) {
                    return Ok((buckets, None));
                }
                start = format!("{name} ");
                if wanted.as_ref().is_some_and(|wanted| *wanted != region) {
                    continue;
                }
                if buckets.len() == max {
                    let last = buckets.last().and_then(|bucket| bucket.name.as_ref());
                    let last = last.map(|last| BASE64_URL_SAFE_NO_PAD.encode(last));
                    return Ok((buckets, last));
                }
                buckets.push(Bucket {
                    bucket_region: Some(region),
                    creation_date: Some(timestamp(created)),
                    name: Some(name),
                });
            }
            if is_last {
                return Ok((buckets, None));
            }
        }
    });
    let (buckets, continuation_token) = listed.await?;
    Ok(ListBucketsOutput {
        buckets: Some(buckets),
        continuation_token,
        owner: Some(ownership::owner(&store.account)),
        prefix: input.prefix,
    })
}

pub(super) async fn get_versioning(
    store: &Arc<BucketStore>,
    input: GetBucketVersioningInput,
) -> S3Result<GetBucketVersioningOutput> {
    let status = store
        .read(move |_, tx| Ok(get(tx, &input.bucket)?.versioning))
        .await?;
    Ok(GetBucketVersioningOutput {
        status: status.map(BucketVersioningStatus::from),
        mfa_delete: None,
    })
}

pub(super) async fn put_versioning(
    store: &Arc<BucketStore>,
    input: PutBucketVersioningInput,
) -> S3Result<PutBucketVersioningOutput> {
    let wanted = input.versioning_configuration;
    if wanted
        .mfa_delete
        .is_some_and(|mfa| mfa.as_str() == "Enabled")
    {
        return Err(s3_error!(NotImplemented, "This server has no MFA delete."));
    }
    let Some(status) = wanted.status else {
        return Err(s3_error!(
            IllegalVersioningConfigurationException,
            "The Versioning element must be specified"
        ));
    };
    if !matches!(status.as_str(), "Enabled" | "Suspended") {
        return Err(error::malformed_xml());
    }
    let name = input.bucket;
    let changed = store.write(move |_, tx, _| {
        let bucket = lock(tx, &name)?;
        if bucket.object_lock.is_some() && status.as_str() == BucketVersioningStatus::SUSPENDED {
            let text = "An Object Lock configuration is present on this bucket, so the versioning \
                state cannot be changed.";
            return Err(
                error::custom_error("InvalidBucketState", StatusCode::CONFLICT, text).into(),
            );
        }
        let change = "UPDATE s3_buckets SET versioning = $1 WHERE name = $2";
        tx.execute(change, params![status.as_str(), name])?;
        Ok(())
    });
    changed.await?;
    Ok(PutBucketVersioningOutput {})
}
