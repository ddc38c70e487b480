//! The index of the buckets, a SQLite database. Each request is one transaction, and a change is on
//! the disk before it is acknowledged.

use std::collections::HashSet;
use std::path::Path;
use std::sync::Arc;

use hearth_node::credentials::Vault;
use hearth_node::slots::{Slot, Slots};
use hearth_node::{NodeEnv, blocking};
use rusqlite::{Connection, Transaction, TransactionBehavior};
use s3s::{S3Error, S3Result};
use tokio::sync::{Mutex, Notify, OwnedMutexGuard};

use super::encryption::FileSecret;
use super::error::StoreError;
use super::files::{DraftFile, FileStore};
use super::settings;
use crate::space::usage::{self, CountedTable};
use crate::space::{Reservation, Space};

/// The name of the index in the directory.
pub(crate) const INDEX: &str = "index.sqlite";
/// The name of the directory with the files of objects and parts.
pub(crate) const OBJECTS: &str = "objects";
/// The query for the names of all files that an index references.
pub(crate) const ALL_FILES: &str =
    "SELECT file FROM versions WHERE file IS NOT NULL UNION SELECT file FROM parts";

/// The tables. A version without a file is a delete marker. The newest version of a key has the
/// largest id.
const SCHEMA: &str = "
CREATE TABLE IF NOT EXISTS buckets (
    name TEXT PRIMARY KEY, created INTEGER NOT NULL, versioning TEXT
) STRICT;
CREATE TABLE IF NOT EXISTS settings (
    bucket TEXT NOT NULL, name TEXT NOT NULL, document BLOB NOT NULL, PRIMARY KEY (bucket, name)
) STRICT;
CREATE TABLE IF NOT EXISTS versions (
    id INTEGER PRIMARY KEY AUTOINCREMENT, bucket TEXT NOT NULL, key TEXT NOT NULL,
    version TEXT NOT NULL, modified INTEGER NOT NULL, file TEXT, entry TEXT NOT NULL, parts TEXT
) STRICT;
CREATE INDEX IF NOT EXISTS versions_by_key ON versions (bucket, key, id DESC);
CREATE TABLE IF NOT EXISTS uploads (
    id TEXT PRIMARY KEY, bucket TEXT NOT NULL, key TEXT NOT NULL, begun INTEGER NOT NULL,
    attributes TEXT NOT NULL, is_late INTEGER NOT NULL DEFAULT 0
) STRICT;
CREATE INDEX IF NOT EXISTS uploads_by_key ON uploads (bucket, key, id);
CREATE TABLE IF NOT EXISTS parts (
    upload TEXT NOT NULL, number INTEGER NOT NULL, modified INTEGER NOT NULL, size INTEGER NOT NULL,
    etag TEXT NOT NULL, file TEXT NOT NULL, sum TEXT, PRIMARY KEY (upload, number)
) STRICT;
";

/// The name of S3 among the services that share the disk.
const SERVICE: &str = "s3";
/// How rows and their files count for the account of their bucket. A file takes a block more than
/// its size, and a row about 256 bytes more than its text.
const COUNTED: [CountedTable<'static>; 4] = [
    CountedTable {
        table: "settings",
        resource: "$.bucket",
        name: "''",
        bytes: "256 + length(CAST($.document AS BLOB))",
        replaced_by: &["bucket", "name"],
    },
    CountedTable {
        table: "versions",
        resource: "$.bucket",
        name: "''",
        bytes: "256 + 2 * length(CAST($.key AS BLOB)) + length(CAST($.entry AS BLOB))
            + iif($.file IS NULL, 0, 4096 + coalesce($.entry ->> 'size', 0))",
        replaced_by: &[],
    },
    CountedTable {
        table: "uploads",
        resource: "$.bucket",
        name: "''",
        bytes: "256 + 2 * length(CAST($.key AS BLOB)) + length(CAST($.attributes AS BLOB))",
        replaced_by: &[],
    },
    CountedTable {
        table: "parts",
        resource: "(SELECT bucket FROM uploads WHERE id = $.upload)",
        name: "''",
        bytes: "256 + 4096 + $.size",
        replaced_by: &[],
    },
];

/// The bucket name and setting name under which the file encryption secret is stored. No real
/// bucket has the empty name, so it cannot collide.
const SECRET: (&str, &str) = ("", "secret");

tokio::task_local! {
    /// The account in whose turns the current request uses the index. Background work has none.
    pub(super) static REQUEST_OWNER: String;
}

/// The buckets of one directory.
#[derive(Debug)]
pub(super) struct Store {
    /// The connection to the SQLite index. The mutex is asynchronous, so that waiting requests do
    /// not occupy a thread.
    index: Arc<Mutex<Connection>>,
    /// The one slot for using the index, which accounts get in turns.
    turns: Slots,
    pub(super) files: FileStore,
    pub(super) space: Space,
    /// Notified when the lifecycle rules of a bucket have changed.
    pub(super) rules_changed: Notify,
    pub(super) node_env: NodeEnv,
    pub(super) region: String,
    /// The account that owns all buckets.
    pub(super) account: String,
}

/// The files that a transaction adds and removes. The changes take effect on disk only after the
/// transaction commits.
#[derive(Debug, Default)]
pub(super) struct FileChanges {
    pub(super) committed: Vec<DraftFile>,
    pub(super) removed: Vec<String>,
}

/// Returns the secret of the cluster's files. It is created on first start and stored in the index,
/// encrypted with the vault's keys.
fn secret(
    tx: &Transaction<'_>,
    vault: &Vault,
    node_env: &NodeEnv,
) -> Result<FileSecret, StoreError> {
    let Some(encrypted) = settings::read(tx, SECRET.0, SECRET.1)? else {
        let secret = FileSecret::new(&node_env.random);
        let encrypted = secret.encrypted(vault, &node_env.random)?;
        settings::write(tx, SECRET.0, SECRET.1, encrypted.as_bytes())?;
        return Ok(secret);
    };
    let opened = FileSecret::open(vault, &String::from_utf8_lossy(&encrypted));
    let text = "the objects are encrypted with the key of another cluster. Restore that \
        cluster's controllers from a backup";
    Ok(opened.ok_or_else(|| std::io::Error::other(text))?)
}

impl Store {
    pub(super) fn open(
        dir: &Path,
        space: Space,
        node_env: &NodeEnv,
        vault: &Vault,
        region: String,
        account: String,
    ) -> Result<Self, StoreError> {
        std::fs::create_dir_all(dir)?;
        let mut index = usage::open(&dir.join(INDEX))?;
        let tx = index.transaction()?;
        tx.execute_batch(SCHEMA)?;
        COUNTED.iter().try_for_each(|table| table.count(&tx))?;
        let secret = secret(&tx, vault, node_env)?;
        tx.commit()?;
        space.settle(SERVICE, &index);
        let known: HashSet<String> = {
            let mut all = index.prepare(ALL_FILES)?;
            let names = all.query_map([], |row| row.get(0))?;
            names.collect::<Result<_, _>>()?
        };
        let files = FileStore::open(
            dir.join(OBJECTS),
            Arc::clone(&node_env.random),
            secret,
            &known,
        )?;
        Ok(Self {
            index: Arc::new(Mutex::new(index)),
            turns: Slots::new(1),
            files,
            space,
            rules_changed: Notify::new(),
            node_env: node_env.clone(),
            region,
            account,
        })
    }

    /// Returns the time in milliseconds.
    pub(super) fn now(&self) -> i64 {
        i64::try_from(self.node_env.clock.unix_ms()).unwrap_or(i64::MAX)
    }

    /// Returns a new id for a version or an upload.
    pub(super) fn new_id(&self) -> String {
        self.node_env.random.uuid().replace('-', "")
    }

    /// Returns an empty reservation for a new file in a bucket, which must exist.
    pub(super) async fn reserve(self: &Arc<Self>, bucket: &str) -> S3Result<Reservation> {
        let bucket = bucket.to_owned();
        let reserved = self.run(move |store, tx, _| {
            super::buckets::check(tx, &bucket)?;
            Ok(store.space.reserve(&usage::owner(tx, &bucket)?))
        });
        reserved.await
    }

    /// Does the work in a transaction on a blocking thread. It continues even if the client
    /// disconnects. An error rolls everything back.
    pub(super) async fn run<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self, &Transaction<'_>, &mut FileChanges) -> Result<T, StoreError>
        + Send
        + 'static,
    ) -> S3Result<T> {
        let store = Arc::clone(self);
        // Harmless: background work has no owner, and takes turns under the empty name.
        let owner = REQUEST_OWNER
            .try_with(String::clone)
            .unwrap_or_else(|_| String::new());
        let turn = self.turns.acquire(&owner).await;
        let index = Arc::clone(&self.index).lock_owned().await;
        let done = blocking::run(move || store.run_blocking(turn, index, work)).await;
        Ok(done.map_err(S3Error::internal_error)??)
    }

    fn run_blocking<T>(
        &self,
        turn: Slot,
        mut index: OwnedMutexGuard<Connection>,
        work: impl FnOnce(&Self, &Transaction<'_>, &mut FileChanges) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let mut changes = FileChanges::default();
        let rows_changed = index.total_changes();
        let tx = index.transaction_with_behavior(TransactionBehavior::Immediate)?;
        let done = work(self, &tx, &mut changes)?;
        tx.commit()?;
        if index.total_changes() != rows_changed {
            self.space.settle(SERVICE, &index);
        }
        // Release the index lock first, because deleting large files is slow and would block other
        // requests.
        drop((index, turn));
        changes.committed.into_iter().for_each(DraftFile::keep);
        for name in &changes.removed {
            self.files.remove(name);
        }
        Ok(done)
    }
}
