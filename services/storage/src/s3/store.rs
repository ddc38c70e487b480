//! The transactions of S3 on the store, and their locks.
//!
//! A write to objects or uploads takes the shared lock of the bucket and the exclusive lock of each
//! key. A change of the bucket takes its exclusive lock. So nothing that a write has read changes
//! before its commit.

use std::collections::BTreeMap;
use std::sync::Arc;

use hearth_node::NodeEnv;
use hearth_node::credentials::Vault;
use parking_lot::Mutex;
use s3s::S3Result;
use tokio::sync::Notify;
use tracing::warn;

use super::buckets::{self, BucketState};
use super::contents::Contents;
use super::encryption::FileSecret;
use super::error::RequestError;
use super::files::{DraftFile, FileStore};
use super::garbage::FileRef;
use super::ownership::Requester;
use super::settings;
use crate::space::{MANAGEMENT, Reservation, Space};
use crate::store::{BACKGROUND, Lock, Store, Transaction, params};

/// The bytes that a row counts besides its text.
pub(super) const ROW_BYTES: i64 = 256;
/// The bucket name and setting name under which the file encryption secret is stored. No real
/// bucket has the empty name, so it cannot collide.
pub(super) const SECRET: (&str, &str) = ("", "secret");

/// The accounts that a request names.
#[derive(Debug, Default)]
pub(super) struct RequestScope {
    /// The owner of its bucket.
    pub(super) owner: Option<String>,
    pub(super) requester: Option<Requester>,
}

tokio::task_local! {
    pub(super) static REQUEST: RequestScope;
}

/// Returns the account that the current request names as the owner of its bucket.
pub(super) fn named_owner() -> Option<String> {
    // Harmless: background work runs outside of a request, and names no account.
    REQUEST.try_with(|scope| scope.owner.clone()).ok().flatten()
}

/// Returns the client of the current request. Transactions run on other threads, so a handler must
/// call this before.
pub(super) fn requester() -> Option<Requester> {
    // Harmless: background work runs outside of a request, and has no client.
    REQUEST.try_with(|scope| scope.requester.clone()).ok()?
}

/// Returns the account in whose turns the current task uses the store.
pub(super) fn turn_owner() -> String {
    named_owner().unwrap_or_else(|| BACKGROUND.to_owned())
}

/// Converts a size for the usage counters.
pub(super) fn counted(bytes: impl TryInto<i64>) -> i64 {
    bytes.try_into().unwrap_or(i64::MAX)
}

/// Excludes all other writes to a bucket.
pub(super) fn lock_bucket(tx: &Transaction<'_>, bucket: &str) {
    tx.lock([Lock::exclusive(format!("s3/{bucket}"))]);
}

/// Excludes changes of a bucket, and other writes to some of its keys.
pub(super) fn lock_keys(tx: &Transaction<'_>, bucket: &str, keys: &[&str]) {
    if keys.len() > Lock::ITEMS_MAX {
        return lock_bucket(tx, bucket);
    }
    tx.lock([Lock::shared(format!("s3/{bucket}"))]);
    tx.lock(
        keys.iter()
            .map(|key| Lock::exclusive(format!("s3/{bucket}/{key}"))),
    );
}

/// The buckets of a store, as one server sees them.
#[derive(Debug)]
pub(super) struct BucketStore {
    pub(super) database: Store,
    pub(super) files: FileStore,
    pub(super) space: Space,
    /// Notified when a request to this server has changed the lifecycle rules of a bucket.
    pub(super) rules_changed: Notify,
    pub(super) node_env: NodeEnv,
    pub(super) region: String,
    /// The management account.
    pub(super) account: String,
    recent_owners: Mutex<RecentOwners>,
}

/// The owners of the buckets that got an upload in the current second.
#[derive(Debug, Default)]
struct RecentOwners {
    second: u64,
    by_bucket: BTreeMap<String, String>,
}

impl RecentOwners {
    fn at(&mut self, now_ms: u64) -> &mut BTreeMap<String, String> {
        if std::mem::replace(&mut self.second, now_ms / 1_000) != self.second {
            self.by_bucket.clear();
        }
        &mut self.by_bucket
    }
}

/// The files whose rows a transaction deletes.
#[derive(Debug, Default)]
pub(super) struct FileChanges {
    pub(super) removed: Vec<FileRef>,
}

/// Returns the secret of the cluster's files. It is created on first start and stored in the index,
/// encrypted with the vault's keys.
async fn secret(contents: &Contents, vault: Vault) -> Result<FileSecret, RequestError> {
    let random = &contents.node_env.random;
    let new = FileSecret::new(random).encrypted(&vault, random)?;
    let stored = contents.store.write(BACKGROUND, move |tx| {
        lock_bucket(tx, SECRET.0);
        if let Some(encrypted) = settings::read(tx, SECRET.0, SECRET.1)? {
            return Ok(String::from_utf8_lossy(&encrypted).into_owned());
        }
        let row = params![SECRET.0, SECRET.1.as_bytes(), new.as_bytes()];
        tx.execute("INSERT INTO s3_settings VALUES ($1, $2, $3)", row)?;
        Ok::<_, RequestError>(new.clone())
    });
    let encrypted = stored.await?;
    let text = "the objects are encrypted with the key of another cluster. Restore that \
        cluster's controllers from a backup";
    Ok(FileSecret::open(&vault, &encrypted).ok_or_else(|| std::io::Error::other(text))?)
}

impl BucketStore {
    pub(super) async fn open(
        contents: Contents,
        vault: Vault,
        region: String,
        account: String,
    ) -> Result<Self, RequestError> {
        contents.check_place().await?;
        let secret = secret(&contents, vault).await?;
        contents.delete_unknown().await?;
        Ok(Self {
            database: contents.store.clone(),
            space: contents.store.space().clone(),
            node_env: contents.node_env.clone(),
            files: FileStore::new(contents, secret),
            rules_changed: Notify::new(),
            region,
            account,
            recent_owners: Mutex::default(),
        })
    }

    /// Returns the id of the account that the store knows as `owner`.
    pub(super) fn account_id<'a>(&'a self, owner: &'a str) -> &'a str {
        if owner == MANAGEMENT {
            &self.account
        } else {
            owner
        }
    }

    /// Returns the id of the account that owns a bucket.
    pub(super) fn account_of<'a>(&'a self, bucket: &'a BucketState) -> &'a str {
        self.account_id(&bucket.owner)
    }

    /// Returns the time in milliseconds.
    pub(super) fn now(&self) -> i64 {
        i64::try_from(self.node_env.clock.unix_ms()).unwrap_or(i64::MAX)
    }

    /// Returns a new id for a version or an upload.
    pub(super) fn new_id(&self) -> String {
        self.node_env.random.uuid().replace('-', "")
    }

    /// Returns an empty reservation for a new file in a bucket. The bucket existed within the last
    /// second, so the commit must check it again.
    pub(super) async fn reserve(self: &Arc<Self>, bucket: &str) -> S3Result<Reservation> {
        let now_ms = self.node_env.clock.monotonic_ms();
        let recent = self.recent_owners.lock().at(now_ms).get(bucket).cloned();
        if let Some(owner) = recent.filter(|owner| named_owner().as_ref() == Some(owner)) {
            return Ok(self.space.reserve(&owner));
        }

        let owner = buckets::settle_owner(self, bucket).await?;
        let owner = owner.ok_or_else(buckets::no_bucket)?;
        let reservation = self.space.reserve(&owner);
        let mut recent = self.recent_owners.lock();
        recent.at(now_ms).insert(bucket.to_owned(), owner);
        Ok(reservation)
    }

    /// Does the work on one snapshot. It may run several times.
    pub(super) async fn read<T: Send + 'static>(
        self: &Arc<Self>,
        mut work: impl FnMut(&Self, &Transaction<'_>) -> Result<T, RequestError> + Send + 'static,
    ) -> S3Result<T> {
        let (store, owner) = (Arc::clone(self), turn_owner());
        Ok(self
            .database
            .read(&owner, move |tx| work(&store, tx))
            .await?)
    }

    /// Like [`Self::read`], for work that reads only a few rows by their keys.
    pub(super) async fn look_up<T: Send + 'static>(
        self: &Arc<Self>,
        mut work: impl FnMut(&Self, &Transaction<'_>) -> Result<T, RequestError> + Send + 'static,
    ) -> S3Result<T> {
        let (store, owner) = (Arc::clone(self), turn_owner());
        let found = self.database.look_up(&owner, move |tx| work(&store, tx));
        Ok(found.await?)
    }

    /// Does the work in a transaction. It must take its locks first, and may run several times. It
    /// continues even if the client disconnects. An error rolls everything back.
    pub(super) async fn write<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnMut(&Self, &Transaction<'_>, &mut FileChanges) -> Result<T, RequestError>
        + Send
        + 'static,
    ) -> S3Result<T> {
        self.commit(None, work).await
    }

    /// Does a [write](Self::write) whose rows reference a new file.
    pub(super) async fn commit<T: Send + 'static>(
        self: &Arc<Self>,
        mut file: Option<DraftFile>,
        mut work: impl FnMut(&Self, &Transaction<'_>, &mut FileChanges) -> Result<T, RequestError>
        + Send
        + 'static,
    ) -> S3Result<T> {
        let (mut turn, mut new) = (None, None);
        if let Some(DraftFile { draft, .. }) = &mut file {
            turn = draft.commit_turn().await;
            new = Some((draft.name.clone(), draft.inline.take()));
            // From here on, only a certain failure may delete the file.
            draft.is_kept = true;
        }
        let store = Arc::clone(self);
        let transaction = move |tx: &Transaction<'_>| {
            let mut changes = FileChanges::default();
            let done = work(&store, tx, &mut changes)?;
            let contents = &store.files.contents;
            if let Some((name, inline)) = &new {
                contents.adopt(tx, name, inline.as_deref())?;
            }
            Ok::<_, RequestError>((done, contents.release(tx, changes.removed)?))
        };
        let (store, owner) = (Arc::clone(self), turn_owner());
        let task = tokio::spawn(async move {
            let result = store.database.write(&owner, transaction).await;
            if let (Some(file), Err(error)) = (&mut file, &result) {
                file.draft.is_kept = error.may_have_committed();
            }
            drop((file, turn));
            let (done, unused) = result?;
            if let Err(error) = store.files.contents.delete_all(unused).await {
                warn!(?error, "a file of S3 cannot be deleted");
            }
            Ok::<_, RequestError>(done)
        });
        Ok(task.await.map_err(RequestError::from)??)
    }
}
