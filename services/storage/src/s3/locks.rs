//! Object Lock: a version with a retention or a legal hold cannot be deleted. Source:
//! <https://docs.aws.amazon.com/AmazonS3/latest/userguide/object-lock.html>

use std::sync::Arc;

use http::StatusCode;
use s3s::dto::*;
use s3s::{S3Error, S3Result, s3_error};
use serde::{Deserialize, Serialize};
use time::OffsetDateTime;

use super::buckets::BucketState;
use super::documents;
use super::error::{self, RequestError, malformed_xml};
use super::store::BucketStore;
use super::versions::{KeyState, Version};

/// The name under which a bucket's Object Lock configuration is stored among its settings.
pub(super) const OF_BUCKET: &str = "object-lock";
/// The configuration of a bucket that is created with Object Lock.
pub(super) const ENABLED: &str = "<ObjectLockConfiguration xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\">\
    <ObjectLockEnabled>Enabled</ObjectLockEnabled></ObjectLockConfiguration>";

const COMPLIANCE: &str = ObjectLockMode::COMPLIANCE;
pub(super) const MODES: [&str; 2] = [ObjectLockMode::GOVERNANCE, COMPLIANCE];
const ON: &str = ObjectLockLegalHoldStatus::ON;
const HOLDS: [&str; 2] = [ON, ObjectLockLegalHoldStatus::OFF];
const MODE_HEADER: &str = "x-amz-object-lock-mode";
const UNTIL_HEADER: &str = "x-amz-object-lock-retain-until-date";
const DAY_S: i64 = 86_400;

/// The lock of a version.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Lock {
    pub(super) mode: Option<String>,
    /// The end of the retention, in seconds since 1970.
    until: Option<i64>,
    pub(super) hold: Option<String>,
}

fn seconds(time: Timestamp) -> i64 {
    OffsetDateTime::from(time).unix_timestamp()
}

fn denied() -> S3Error {
    let text = "Access Denied because object protected by object lock.";
    s3_error!(AccessDenied, "{text}")
}

fn past() -> S3Error {
    let text = "The retain until date must be in the future!";
    let error = s3_error!(InvalidArgument, "{text}");
    error::with(error, [("ArgumentName", UNTIL_HEADER)])
}

impl Lock {
    pub(super) fn is_none(&self) -> bool {
        *self == Self::default()
    }

    /// Reads the lock in the headers of a new object.
    pub(super) fn of_headers(
        mode: Option<ObjectLockMode>,
        until: Option<Timestamp>,
        hold: Option<ObjectLockLegalHoldStatus>,
        now_ms: i64,
    ) -> S3Result<Self> {
        if mode.is_some() != until.is_some() {
            let missing = if mode.is_some() {
                UNTIL_HEADER
            } else {
                MODE_HEADER
            };
            let text = format!("{UNTIL_HEADER} and {MODE_HEADER} must both be supplied");
            let error = s3_error!(InvalidArgument, "{text}");
            return Err(error::with(error, [("ArgumentName", missing)]));
        }
        let mode = mode.map(|mode| mode.as_str().to_owned());
        if let Some(mode) = mode.as_deref().filter(|mode| !MODES.contains(mode)) {
            return Err(error::with(
                s3_error!(InvalidArgument, "Unknown wormMode directive."),
                [("ArgumentName", MODE_HEADER), ("ArgumentValue", mode)],
            ));
        }
        let until = until.map(seconds);
        if until.is_some_and(|until| until <= now_ms / 1_000) {
            return Err(past());
        }
        let hold = hold.map(|hold| hold.as_str().to_owned());
        if let Some(hold) = hold.as_deref().filter(|hold| !HOLDS.contains(hold)) {
            let name = "x-amz-object-lock-legal-hold";
            return Err(error::with(
                s3_error!(
                    InvalidArgument,
                    "Legal Hold must be either of 'ON' or 'OFF'"
                ),
                [("ArgumentName", name), ("ArgumentValue", hold)],
            ));
        }
        Ok(Self { mode, until, hold })
    }

    pub(super) fn until(&self) -> Option<Timestamp> {
        let until = OffsetDateTime::from_unix_timestamp(self.until?).ok()?;
        Some(until.into())
    }

    /// Whether the retention forbids a change. Some callers may bypass a retention of the mode
    /// "GOVERNANCE".
    fn retains(&self, now_ms: i64, is_bypassed: bool) -> bool {
        let is_strict = self.mode.as_deref() == Some(COMPLIANCE) || !is_bypassed;
        is_strict && self.until.is_some_and(|until| until > now_ms / 1_000)
    }

    /// Checks that the version may be deleted.
    pub(super) fn check_deletion(&self, now_ms: i64, is_bypassed: bool) -> S3Result<()> {
        if self.hold.as_deref() == Some(ON) || self.retains(now_ms, is_bypassed) {
            Err(denied())
        } else {
            Ok(())
        }
    }

    /// Checks that the retention `new` may replace this one. Extending a retention is always
    /// allowed. Another mode is not, because "COMPLIANCE" cannot be undone.
    fn check_retention(&self, new: &Self, now_ms: i64, is_bypassed: bool) -> S3Result<()> {
        let is_longer = new.until >= self.until && new.mode == self.mode;
        if self.retains(now_ms, is_bypassed) && !is_longer {
            Err(denied())
        } else {
            Ok(())
        }
    }
}

fn check_bucket(bucket: &BucketState) -> S3Result<()> {
    let text = "Bucket is missing Object Lock Configuration";
    match bucket.object_lock {
        Some(_) => Ok(()),
        None => Err(s3_error!(InvalidRequest, "{text}")),
    }
}

/// Validates the lock of a new object, and gives it the default retention of its bucket.
pub(super) fn apply_default_retention(
    bucket: &BucketState,
    lock: &mut Lock,
    now_ms: i64,
) -> Result<(), RequestError> {
    if !lock.is_none() {
        check_bucket(bucket)?;
    }
    if lock.mode.is_none()
        && let Some(document) = &bucket.object_lock
        && let Some((mode, days)) = documents::default_retention(document)?
    {
        lock.mode = Some(mode);
        lock.until = Some(now_ms / 1_000 + days * DAY_S);
    }
    Ok(())
}

/// Changes the lock of a version.
async fn change(
    store: &Arc<BucketStore>,
    bucket: String,
    key: String,
    id: Option<String>,
    change: impl Fn(&mut Lock, i64) -> S3Result<()> + Send + 'static,
) -> S3Result<()> {
    let changed = store.write(move |store, tx, _| {
        let state = KeyState::lock(tx, &bucket, &key)?;
        check_bucket(&state.bucket)?;
        let mut found = state.changeable(tx, id.as_deref())?;
        change(&mut found.entry.lock, store.now())?;
        found.update(tx, &state.bucket)
    });
    changed.await
}

async fn find(
    store: &Arc<BucketStore>,
    bucket: String,
    key: String,
    id: Option<String>,
) -> S3Result<Version> {
    let found = store.read(move |_, tx| {
        let state = KeyState::read(tx, &bucket, &key)?;
        check_bucket(&state.bucket)?;
        state.changeable(tx, id.as_deref())
    });
    found.await
}

fn unlocked() -> S3Error {
    let text = "The specified object does not have a ObjectLock configuration";
    error::custom_error("NoSuchObjectLockConfiguration", StatusCode::NOT_FOUND, text)
}

pub(super) async fn retention(
    store: &Arc<BucketStore>,
    input: GetObjectRetentionInput,
) -> S3Result<GetObjectRetentionOutput> {
    let found = find(store, input.bucket, input.key, input.version_id).await?;
    let lock = found.entry.lock;
    let retain_until_date = lock.until();
    let mode = Some(lock.mode.ok_or_else(unlocked)?.into());
    let retention = ObjectLockRetention {
        mode,
        retain_until_date,
    };
    Ok(GetObjectRetentionOutput {
        retention: Some(retention),
    })
}

pub(super) async fn put_retention(
    store: &Arc<BucketStore>,
    input: PutObjectRetentionInput,
) -> S3Result<PutObjectRetentionOutput> {
    let wanted = input.retention.unwrap_or_default();
    let (mode, until) = (wanted.mode, wanted.retain_until_date.map(seconds));
    let mode = mode.map(|mode| mode.as_str().to_owned());
    let is_known = mode.as_deref().is_none_or(|mode| MODES.contains(&mode));
    if mode.is_some() != until.is_some() || !is_known {
        return Err(malformed_xml());
    }
    let is_bypassed = input.bypass_governance_retention == Some(true);
    let changed = change(
        store,
        input.bucket,
        input.key,
        input.version_id,
        move |lock, now_ms| {
            if until.is_some_and(|until| until <= now_ms / 1_000) {
                return Err(past());
            }
            let (mode, hold) = (mode.clone(), lock.hold.clone());
            let new = Lock { mode, until, hold };
            lock.check_retention(&new, now_ms, is_bypassed)?;
            *lock = new;
            Ok(())
        },
    );
    changed.await?;
    Ok(PutObjectRetentionOutput::default())
}

pub(super) async fn hold(
    store: &Arc<BucketStore>,
    input: GetObjectLegalHoldInput,
) -> S3Result<GetObjectLegalHoldOutput> {
    let found = find(store, input.bucket, input.key, input.version_id).await?;
    let hold = found.entry.lock.hold.ok_or_else(unlocked)?;
    let status = Some(ObjectLockLegalHoldStatus::from(hold));
    Ok(GetObjectLegalHoldOutput {
        legal_hold: Some(ObjectLockLegalHold { status }),
    })
}

pub(super) async fn put_hold(
    store: &Arc<BucketStore>,
    input: PutObjectLegalHoldInput,
) -> S3Result<PutObjectLegalHoldOutput> {
    let status = input.legal_hold.and_then(|hold| hold.status);
    let status = status.filter(|status| HOLDS.contains(&status.as_str()));
    let status = status.ok_or_else(malformed_xml)?.as_str().to_owned();
    let changed = change(
        store,
        input.bucket,
        input.key,
        input.version_id,
        move |lock, _| {
            lock.hold = Some(status.clone());
            Ok(())
        },
    );
    changed.await?;
    Ok(PutObjectLegalHoldOutput::default())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lock(mode: &str, until: i64) -> Lock {
        Lock {
            mode: Some(mode.to_owned()),
            until: Some(until),
            hold: None,
        }
    }

    #[test]
    fn a_retention_ends_at_its_time_or_by_those_who_may_end_it() {
        for (lock, is_bypassed, is_allowed) in [
            (lock("GOVERNANCE", 10), false, false),
            (lock("GOVERNANCE", 10), true, true),
            (lock("COMPLIANCE", 10), true, false),
            (lock("COMPLIANCE", 5), false, true),
            (Lock::default(), false, true),
        ] {
            let checked = lock.check_deletion(5_000, is_bypassed);
            assert_eq!(checked.is_ok(), is_allowed, "{lock:?} {is_bypassed}");
        }
    }

    #[test]
    fn a_retention_may_become_longer_and_not_weaker() {
        for (old, new, is_allowed) in [
            (lock("GOVERNANCE", 10), lock("GOVERNANCE", 11), true),
            (lock("GOVERNANCE", 10), lock("GOVERNANCE", 9), false),
            (lock("COMPLIANCE", 10), lock("COMPLIANCE", 11), true),
            (lock("COMPLIANCE", 10), lock("GOVERNANCE", 11), false),
            (lock("GOVERNANCE", 10), lock("COMPLIANCE", 11), false),
            (lock("GOVERNANCE", 10), Lock::default(), false),
        ] {
            let checked = old.check_retention(&new, 5_000, false);
            assert_eq!(checked.is_ok(), is_allowed, "{old:?} {new:?}");
        }
    }
}
