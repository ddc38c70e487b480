//! Creating, listing, inspecting and deleting buckets, and their versioning state.

use std::sync::Arc;

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use http::StatusCode;
use rusqlite::{OptionalExtension as _, Transaction, params};
use s3s::dto::*;
use s3s::{S3Result, s3_error};

use super::error::{self, StoreError};
use super::store::Store;
use super::versions::timestamp;
use super::{locks, settings};

/// The name of a bucket's region among its settings.
const REGION: &str = "region";
/// The region whose name is omitted from responses.
const CLASSIC_REGION: &str = "us-east-1";

/// Returns a bucket's versioning state: `Enabled`, `Suspended`, or `None` if versioning was never
/// enabled.
pub(super) fn versioning(tx: &Transaction<'_>, bucket: &str) -> Result<Option<String>, StoreError> {
    let mut query = tx.prepare_cached("SELECT versioning FROM buckets WHERE name = ?")?;
    let found = query.query_row([bucket], |row| row.get(0)).optional()?;
    found.ok_or_else(|| s3_error!(NoSuchBucket, "The specified bucket does not exist").into())
}

/// Returns the region that a bucket was created in.
pub(super) fn region(
    store: &Store,
    tx: &Transaction<'_>,
    bucket: &str,
) -> Result<String, StoreError> {
    check(tx, bucket)?;
    let found = settings::read(tx, bucket, REGION)?;
    let found = found.and_then(|region| String::from_utf8(region).ok());
    Ok(found.unwrap_or_else(|| store.region.clone()))
}

/// Checks that a bucket exists.
pub(super) fn check(tx: &Transaction<'_>, bucket: &str) -> Result<(), StoreError> {
    versioning(tx, bucket).map(drop)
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
    store: &Arc<Store>,
    input: CreateBucketInput,
) -> S3Result<CreateBucketOutput> {
    if input
        .acl
        .is_some_and(|acl| acl.as_str() != BucketCannedACL::PRIVATE)
    {
        let text = "Bucket cannot have ACLs set with ObjectOwnership's BucketOwnerEnforced setting";
        return Err(s3_error!(InvalidBucketAclWithObjectOwnership, "{text}"));
    }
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
    let is_locked = input.object_lock_enabled_for_bucket == Some(true);
    let lock = is_locked.then(|| (locks::OF_BUCKET, locks::ENABLED.to_owned()));
    let documents = settings::default_settings(ownership)
        .into_iter()
        .chain(lock);
    let created = store.run(move |store, tx, _| {
        let mut insert = tx.prepare_cached(
            "INSERT INTO buckets (name, created, versioning) VALUES (?1, ?2, ?3)
             ON CONFLICT DO NOTHING",
        )?;
        let state = is_locked.then_some("Enabled");
        if insert.execute(params![input.bucket, store.now(), state])? == 1 {
            for (name, document) in documents {
                settings::write(tx, &input.bucket, name, document.as_bytes())?;
            }
            let region = region.as_deref().unwrap_or(&store.region);
            settings::write(tx, &input.bucket, REGION, region.as_bytes())?;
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
    store: &Arc<Store>,
    input: DeleteBucketInput,
) -> S3Result<DeleteBucketOutput> {
    let deleted = store.run(move |_, tx, changes| {
        let bucket = &input.bucket;
        check(tx, bucket)?;
        let has_versions = "SELECT EXISTS (SELECT 1 FROM versions WHERE bucket = ?)";
        if tx.query_row(has_versions, [bucket], |row| row.get(0))? {
            return Err(s3_error!(
                BucketNotEmpty,
                "The bucket you tried to delete is not empty"
            )
            .into());
        }
        let mut parts = tx.prepare(
            "DELETE FROM parts WHERE upload IN (SELECT id FROM uploads WHERE bucket = ?) \
                RETURNING file",
        )?;
        for file in parts.query_map([bucket], |row| row.get(0))? {
            changes.removed.push(file?);
        }
        tx.execute("DELETE FROM uploads WHERE bucket = ?", [bucket])?;
        tx.execute("DELETE FROM settings WHERE bucket = ?", [bucket])?;
        tx.execute("DELETE FROM buckets WHERE name = ?", [bucket])?;
        Ok(())
    });
    deleted.await?;
    Ok(DeleteBucketOutput {})
}

pub(super) async fn head(store: &Arc<Store>, input: HeadBucketInput) -> S3Result<HeadBucketOutput> {
    let region = store.run(move |store, tx, _| region(store, tx, &input.bucket));
    Ok(HeadBucketOutput {
        access_point_alias: Some(false),
        bucket_region: Some(region.await?),
        ..HeadBucketOutput::default()
    })
}

pub(super) async fn location(
    store: &Arc<Store>,
    input: GetBucketLocationInput,
) -> S3Result<GetBucketLocationOutput> {
    let region = store.run(move |store, tx, _| region(store, tx, &input.bucket));
    let region = Some(region.await?).filter(|region| region != CLASSIC_REGION);
    let location_constraint = region.map(BucketLocationConstraint::from);
    Ok(GetBucketLocationOutput {
        location_constraint,
    })
}

pub(super) async fn list(
    store: &Arc<Store>,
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
    let listed = store.run(move |store, tx, _| {
        let mut query =
            tx.prepare_cached("SELECT name, created FROM buckets WHERE name > ? ORDER BY name")?;
        let mut rows = query.query([after])?;
        let mut buckets: Vec<Bucket> = Vec::new();
        while let Some(row) = rows.next()? {
            let name: String = row.get(0)?;
            let region = region(store, tx, &name)?;
            let is_there = wanted.as_ref().is_none_or(|wanted| *wanted == region);
            if !name.starts_with(&prefix) || !is_there {
                continue;
            }
            if buckets.len() == max {
                let last = buckets.last().and_then(|bucket| bucket.name.as_ref());
                let last = last.map(|last| BASE64_URL_SAFE_NO_PAD.encode(last));
                return Ok((buckets, last));
            }
            buckets.push(Bucket {
                bucket_region: Some(region),
                creation_date: Some(timestamp(row.get(1)?)),
                name: Some(name),
            });
        }
        Ok((buckets, None))
    });
    let (buckets, continuation_token) = listed.await?;
    Ok(ListBucketsOutput {
        buckets: Some(buckets),
        continuation_token,
        owner: Some(owner(store)),
        prefix: input.prefix,
    })
}

/// Returns the owner of all buckets and objects.
pub(super) fn owner(store: &Store) -> Owner {
    let id = Some(store.account.clone());
    Owner {
        id,
        ..Owner::default()
    }
}

pub(super) async fn get_versioning(
    store: &Arc<Store>,
    input: GetBucketVersioningInput,
) -> S3Result<GetBucketVersioningOutput> {
    let status = store
        .run(move |_, tx, _| versioning(tx, &input.bucket))
        .await?;
    Ok(GetBucketVersioningOutput {
        status: status.map(BucketVersioningStatus::from),
        mfa_delete: None,
    })
}

pub(super) async fn put_versioning(
    store: &Arc<Store>,
    input: PutBucketVersioningInput,
) -> S3Result<PutBucketVersioningOutput> {
    let wanted = input.versioning_configuration;
    if wanted
        .mfa_delete
        .is_some_and(|mfa| mfa.as_str() == "Enabled")
    {
        return Err(s3_error!(NotImplemented, "This server has no MFA delete."));
    }
    let status = wanted
        .status
        .filter(|status| matches!(status.as_str(), "Enabled" | "Suspended"));
    let Some(status) = status else {
        return Err(s3_error!(
            IllegalVersioningConfigurationException,
            "The Versioning element must be specified"
        ));
    };
    let changed = store.run(move |_, tx, _| {
        check(tx, &input.bucket)?;
        let lock = settings::read(tx, &input.bucket, locks::OF_BUCKET)?;
        if lock.is_some() && status.as_str() == BucketVersioningStatus::SUSPENDED {
            let text = "An Object Lock configuration is present on this bucket, so the versioning \
                state cannot be changed.";
            return Err(
                error::custom_error("InvalidBucketState", StatusCode::CONFLICT, text).into(),
            );
        }
        let change = "UPDATE buckets SET versioning = ? WHERE name = ?";
        tx.execute(change, params![status.as_str(), input.bucket])?;
        Ok(())
    });
    changed.await?;
    Ok(PutBucketVersioningOutput {})
}
