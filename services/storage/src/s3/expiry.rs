//! Applies the buckets' lifecycle rules: expirations and transitions. Each page is one transaction that
//! reads the rules and the versions again, so a client's change in between is never overlooked.

use std::sync::Arc;
use std::time::Duration;

use hearth_node::blocking;
use rusqlite::{Transaction, params};
use s3s::S3Result;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::error::StoreError;
use super::lifecycle::{self, Position, RETAINED_MAX};
use super::store::{FileChanges, Store};
use super::versions::{self, COLUMNS, ObjectEntry, Version};
use super::{S3Frontend, buckets, settings, uploads};

/// The shortest and the longest pause between two sweeps, unless rules change.
const PAUSE_MIN: Duration = Duration::from_secs(60);
const PAUSE_MAX: Duration = Duration::from_hours(1);
/// A pause is this many times as long as the sweep before it.
const PAUSE_FACTOR: u32 = 100;
/// The rows of one transaction. Requests wait for at most one page.
const PAGE_ROWS: usize = 200;

/// A sweep of one bucket at one time.
#[derive(Clone)]
struct Sweep {
    bucket: String,
    now_ms: i64,
}

/// The key and the id of the last row of a page.
struct Cursor<Id> {
    key: String,
    id: Id,
}

impl S3Frontend {
    /// Applies the lifecycle rules and restores the ballast, until the server shuts down.
    pub(crate) async fn tidy(self, token: CancellationToken) {
        let store = self.store;
        let sweeping = async {
            loop {
                let started = store.node_env.clock.monotonic_ms();
                sweep(&store, store.now()).await;
                let space = store.space.clone();
                // Harmless: the panic hook reports a panic, and the next round repeats the attempt.
                let _ = blocking::run(move || space.refill()).await;
                let taken = store.node_env.clock.monotonic_ms().saturating_sub(started);
                let taken = Duration::from_millis(taken);
                // Changes of rules cannot keep the index busy for more than half of the time.
                tokio::time::sleep(taken).await;
                let pause = (taken * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX);
                // Harmless: the timeout is the normal end of the pause.
                let _ = tokio::time::timeout(pause, store.rules_changed.notified()).await;
            }
        };
        tokio::select! {
            () = token.cancelled() => {}
            () = sweeping => {}
        }
    }
}

/// Applies the rules of all buckets as of `now_ms`.
async fn sweep(store: &Arc<Store>, now_ms: i64) {
    let found = store.run(|_, tx, _| {
        let mut query = tx.prepare_cached("SELECT bucket FROM settings WHERE name = ?")?;
        let names = query.query_map([settings::LIFECYCLE], |row| row.get(0))?;
        Ok(names.collect::<Result<Vec<String>, _>>()?)
    });
    // Harmless: the store has logged the error, and the next sweep repeats the query.
    for bucket in found.await.unwrap_or_else(|_| Vec::new()) {
        let sweep = Sweep { bucket, now_ms };
        if let Err(error) = sweep.run(store).await {
            warn!(bucket = sweep.bucket, %error, "lifecycle rules cannot be applied");
        }
    }
}

impl Sweep {
    async fn run(&self, store: &Arc<Store>) -> S3Result<()> {
        let key = String::new();
        let mut next = Some(Cursor { key, id: i64::MAX });
        while let Some(after) = next {
            let sweep = self.clone();
            let page =
                store.run(move |store, tx, changes| sweep.versions(store, tx, changes, &after));
            next = page.await?;
        }
        let (key, id) = (String::new(), String::new());
        let mut next = Some(Cursor { key, id });
        while let Some(after) = next {
            let sweep = self.clone();
            let page = store.run(move |_, tx, changes| sweep.uploads(tx, changes, &after));
            next = page.await?;
        }
        Ok(())
    }

    /// Applies the rules to the versions of one page. Returns its end, unless it is empty.
    fn versions(
        &self,
        store: &Store,
        tx: &Transaction<'_>,
        changes: &mut FileChanges,
        after: &Cursor<i64>,
    ) -> Result<Option<Cursor<i64>>, StoreError> {
        let (bucket, rules) = (&self.bucket, lifecycle::rules(tx, &self.bucket)?);
        let mut query = tx.prepare_cached(&format!(
            "SELECT {COLUMNS} FROM versions WHERE bucket = ?1 AND key >= ?2 AND (key > ?2 OR id < ?3)
             ORDER BY key, id DESC LIMIT {PAGE_ROWS}"
        ))?;
        let page = query.query_and_then(params![bucket, after.key, after.id], Version::read)?;
        let page = page.collect::<Result<Vec<_>, _>>()?;
        for version in &page {
            let (key, position) = (&version.key, self.position(tx, version)?);
            if !lifecycle::is_expired(&rules, version, position, self.now_ms) {
                if let Some(class) = lifecycle::transition(&rules, version, position, self.now_ms) {
                    let mut entry = version.entry.clone();
                    entry.attributes.storage_class = Some(class.to_owned());
                    let change = "UPDATE versions SET entry = ? WHERE id = ?";
                    tx.execute(change, params![serde_json::to_string(&entry)?, version.id])?;
                }
                continue;
            }
            let is_current = matches!(position, Position::Current { .. }) && version.file.is_some();
            if is_current && buckets::versioning(tx, bucket)?.is_some() {
                versions::add(
                    store,
                    tx,
                    changes,
                    bucket,
                    key,
                    None,
                    &ObjectEntry::default(),
                )?;
            } else if version.entry.lock.check_deletion(self.now_ms, false).is_ok()
                // A marker of this sweep may have replaced the version with the id `null`.
                && versions::find(tx, bucket, key, Some(&version.version))?
                    .is_some_and(|found| found.id == version.id)
            {
                versions::remove(tx, changes, bucket, key, &version.version)?;
            }
        }
        if !changes.removed.is_empty() {
            store.space.make_room();
        }
        let last = page.into_iter().next_back();
        Ok(last.map(|Version { key, id, .. }| Cursor { key, id }))
    }

    fn position(&self, tx: &Transaction<'_>, version: &Version) -> Result<Position, StoreError> {
        let mut newer = tx.prepare_cached(
            "SELECT modified FROM versions WHERE bucket = ? AND key = ? AND id > ? ORDER BY id LIMIT ?",
        )?;
        let parameters = params![self.bucket, version.key, version.id, RETAINED_MAX + 1];
        let newer = newer.query_map(parameters, |row| row.get(0))?;
        let newer = newer.collect::<Result<Vec<i64>, _>>()?;
        if let Some((&since_ms, rest)) = newer.split_first() {
            let newer = i32::try_from(rest.len()).unwrap_or(RETAINED_MAX);
            return Ok(Position::Noncurrent { since_ms, newer });
        }
        let mut older =
            tx.prepare_cached("SELECT 1 FROM versions WHERE bucket = ? AND key = ? AND id < ?")?;
        let has_older = older.exists(params![self.bucket, version.key, version.id])?;
        Ok(Position::Current { has_older })
    }

    /// Aborts the abandoned uploads of one page. Returns its end, unless it is empty.
    fn uploads(
        &self,
        tx: &Transaction<'_>,
        changes: &mut FileChanges,
        after: &Cursor<String>,
    ) -> Result<Option<Cursor<String>>, StoreError> {
        let rules = lifecycle::rules(tx, &self.bucket)?;
        let mut query = tx.prepare_cached(&format!(
            "SELECT key, id, begun FROM uploads WHERE bucket = ? AND (key, id) > (?, ?)
             ORDER BY key, id LIMIT {PAGE_ROWS}"
        ))?;
        let page = query.query_map(params![self.bucket, after.key, after.id], |row| {
            Ok((row.get(0)?, row.get(1)?, row.get(2)?))
        })?;
        let mut last = None;
        for (key, id, begun) in page.collect::<Result<Vec<(String, String, i64)>, _>>()? {
            if lifecycle::is_abandoned(&rules, &key, begun, self.now_ms) {
                uploads::remove_upload(tx, changes, &id)?;
            }
            last = Some(Cursor { key, id });
        }
        Ok(last)
    }
}

#[cfg(test)]
mod tests {
    use s3s::dto::CreateMultipartUploadInput;

    use super::*;
    use crate::s3::documents;
    use crate::s3::tests::{BUCKET, files, put, with_bucket};

    const DAY_MS: i64 = 86_400_000;

    fn document(filter: &str, actions: &str) -> String {
        format!(
            "<LifecycleConfiguration><Rule><Filter>{filter}</Filter><Status>Enabled</Status>\
                {actions}</Rule></LifecycleConfiguration>"
        )
    }

    async fn set_rule(store: &Arc<Store>, actions: &str) {
        let document = document("<Prefix>logs/</Prefix>", actions);
        let written = store.run(move |_, tx, _| {
            settings::write(tx, BUCKET, settings::LIFECYCLE, document.as_bytes())
        });
        written.await.unwrap();
    }

    async fn execute(store: &Arc<Store>, sql: &'static str) {
        let done = store.run(move |_, tx, _| Ok(tx.execute_batch(sql)?));
        done.await.unwrap();
    }

    /// Sweeps some days from now, and returns the number of versions and uploads that are left.
    async fn left_after(store: &Arc<Store>, days: i64) -> i64 {
        sweep(store, store.now() + days * DAY_MS).await;
        let count = "SELECT (SELECT count(*) FROM versions) + (SELECT count(*) FROM uploads)";
        let count =
            store.run(move |_, tx, _| Ok(tx.query_row(count, [], |row| row.get::<_, i64>(0))?));
        count.await.unwrap()
    }

    #[tokio::test]
    async fn objects_and_uploads_expire_after_their_days() {
        let dir = tempfile::tempdir().unwrap();
        let store = with_bucket(dir.path()).await;
        for key in ["kept", "logs/a", "logs/b"] {
            put(&store, key, "x").await.unwrap();
            let upload = CreateMultipartUploadInput {
                bucket: BUCKET.to_owned(),
                key: key.to_owned(),
                ..CreateMultipartUploadInput::default()
            };
            uploads::create(&store, upload).await.unwrap();
        }
        let actions = "<Expiration><Days>2</Days></Expiration><AbortIncompleteMultipartUpload>\
            <DaysAfterInitiation>5</DaysAfterInitiation></AbortIncompleteMultipartUpload>";
        set_rule(&store, actions).await;
        assert_eq!(left_after(&store, 1).await, 6);
        assert_eq!(left_after(&store, 3).await, 4);
        assert_eq!(left_after(&store, 6).await, 2);
        assert_eq!(files(dir.path()), 1);
    }

    #[tokio::test]
    async fn old_versions_and_markers_expire_unless_they_are_retained_or_locked() {
        let dir = tempfile::tempdir().unwrap();
        let store = with_bucket(dir.path()).await;
        execute(&store, "UPDATE buckets SET versioning = 'Enabled'").await;
        for _ in 0..5 {
            put(&store, "logs/a", "x").await.unwrap();
        }
        let hold = "UPDATE versions SET entry = json_set(entry, '$.lock.hold', 'ON') WHERE id = 1";
        execute(&store, hold).await;
        let old = |more: &str| {
            format!(
                "<NoncurrentVersionExpiration><NoncurrentDays>2</NoncurrentDays>{more}\
                    </NoncurrentVersionExpiration>"
            )
        };
        set_rule(
            &store,
            &old("<NewerNoncurrentVersions>1</NewerNoncurrentVersions>"),
        )
        .await;
        assert_eq!(left_after(&store, 1).await, 5);
        assert_eq!(
            left_after(&store, 3).await,
            3,
            "current, retained and locked"
        );
        set_rule(
            &store,
            &(old("") + "<Expiration><Days>1</Days></Expiration>"),
        )
        .await;
        left_after(&store, 3).await;
        assert_eq!(
            left_after(&store, 3).await,
            2,
            "a marker and the locked one"
        );
        execute(
            &store,
            "UPDATE versions SET entry = json_remove(entry, '$.lock')",
        )
        .await;
        assert_eq!(left_after(&store, 3).await, 1);
        assert_eq!(left_after(&store, 3).await, 0);
        assert_eq!(files(dir.path()), 0);
    }

    #[tokio::test]
    async fn transitions_change_the_class_of_large_versions_in_one_direction() {
        let dir = tempfile::tempdir().unwrap();
        let store = with_bucket(dir.path()).await;
        execute(&store, "UPDATE buckets SET versioning = 'Enabled'").await;
        for key in ["logs/a", "logs/a", "kept", "logs/small"] {
            put(&store, key, "x").await.unwrap();
        }
        let grow = "UPDATE versions SET entry = json_set(entry, '$.size', 131072) WHERE id < 4";
        execute(&store, grow).await;
        let actions = "<NoncurrentVersionTransition><NoncurrentDays>40</NoncurrentDays>\
            <StorageClass>ONEZONE_IA</StorageClass></NoncurrentVersionTransition>\
            <Transition><Days>30</Days><StorageClass>STANDARD_IA</StorageClass></Transition>\
            <Transition><Days>60</Days><StorageClass>GLACIER_IR</StorageClass></Transition>\
            <Transition><Days>200</Days><StorageClass>GLACIER</StorageClass></Transition>";
        set_rule(&store, actions).await;
        let classes = "SELECT group_concat(coalesce(json_extract(entry, \
            '$.attributes.storage_class'), '-'), ' ') FROM (SELECT entry FROM versions ORDER BY id)";
        for (days, expected) in [
            (29, "- - - -"),
            (31, "- STANDARD_IA - -"),
            (201, "ONEZONE_IA GLACIER_IR - -"),
            (31, "ONEZONE_IA GLACIER_IR - -"),
        ] {
            assert_eq!(left_after(&store, days).await, 4);
            let found = store
                .run(move |_, tx, _| Ok(tx.query_row(classes, [], |row| row.get::<_, String>(0))?));
            assert_eq!(found.await.unwrap(), expected, "{days}");
        }
    }

    #[test]
    fn rules_that_cannot_be_applied_are_rejected() {
        let tag = "<Tag><Key>a</Key><Value>b</Value></Tag>";
        let markers =
            "<Expiration><ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker></Expiration>";
        for (filter, actions, is_valid) in [
            ("", "<Expiration><Days>0</Days></Expiration>", false),
            (tag, markers, false),
            ("", markers, true),
        ] {
            let checked = documents::lifecycle(document(filter, actions).into());
            assert_eq!(checked.is_ok(), is_valid, "{filter} {actions}");
        }
    }
}
