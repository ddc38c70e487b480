//! The deletion of files that nothing references.
//!
//! On a shared place, such a file has a row in `s3_garbage` with a due time. A draft gets it before
//! its first chunk and loses it in its commit. A replaced file gets it in the transaction that
//! replaces it. A server postpones the files that it is writing or reading. A collector first marks
//! a row, which makes the commit of that draft fail, and then deletes the file and the row.
//!
//! A directory has one server. So a file is deleted right after the commit, or by its last reader,
//! unless a backup runs. The next start deletes what a crash has left.

use std::collections::{BTreeMap, HashSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use hearth_node::blocking;
use parking_lot::Mutex;
use s3s::s3_error;
use tracing::warn;

use super::backups;
use super::contents::{self, Contents, Place};
use super::error::RequestError;
use crate::store::{BACKGROUND, Lock, StoreError, ToValue as _, Transaction, params};

/// The time for which a file stays without a sign of life. It covers a failover, and the
/// difference between the clocks of servers.
const GRACE_MS: u64 = 120_000;
/// The pause between two signs of life, and between two collections.
pub(super) const ROUND_PAUSE: Duration = Duration::from_secs(20);
/// The files of one statement.
const BATCH_FILES: usize = 64;
const DELETIONS_IN_FLIGHT: usize = 4;
/// The failed drafts that a server remembers. Others wait for their due time.
const ABANDONED_MAX: usize = 1_024;
/// The lock that orders new holds with the decisions to delete files.
pub(super) const HOLDS_LOCK: &str = "s3:holds";

/// The name of a file, and the size of its plaintext.
#[derive(Clone, Debug)]
pub(super) struct FileRef {
    pub(super) name: String,
    pub(super) size: u64,
}

#[derive(Debug, Default)]
struct FileUse {
    /// The number of running requests that use the file.
    requests: usize,
    /// The file in a directory, if the last request must delete it.
    deleted: Option<PathBuf>,
}

/// The files that concern this server.
#[derive(Debug, Default)]
pub(super) struct LocalFiles {
    active: Mutex<BTreeMap<String, FileUse>>,
    /// The drafts of failed requests. They count for no account, so they are deleted early.
    abandoned: Mutex<Vec<String>>,
}

impl LocalFiles {
    /// Deletes a file in a directory, now or after its last reader. This function blocks.
    pub(super) fn remove(&self, name: &str, path: PathBuf) -> std::io::Result<()> {
        if let Some(file) = self.active.lock().get_mut(name) {
            file.deleted = Some(path);
            return Ok(());
        }
        std::fs::remove_file(path)
    }

    pub(super) fn abandon(&self, name: &str) {
        let mut abandoned = self.abandoned.lock();
        if abandoned.len() < ABANDONED_MAX {
            abandoned.push(name.to_owned());
        }
    }
}

/// A guard that postpones the deletion of a file.
#[derive(Debug)]
pub(super) struct ActiveFile {
    local: Arc<LocalFiles>,
    pub(super) name: String,
}

impl ActiveFile {
    pub(super) fn new(local: &Arc<LocalFiles>, name: &str) -> Self {
        let mut active = local.active.lock();
        active.entry(name.to_owned()).or_default().requests += 1;
        Self {
            local: Arc::clone(local),
            name: name.to_owned(),
        }
    }
}

impl Drop for ActiveFile {
    fn drop(&mut self) {
        let mut active = self.local.active.lock();
        if let Some(file) = active.get_mut(&self.name).filter(|file| file.requests > 1) {
            file.requests -= 1;
            return;
        }
        let deleted = active.remove(&self.name).and_then(|file| file.deleted);
        drop(active);
        if let Some(path) = deleted {
            contents::remove(&path);
        }
    }
}

pub(super) fn add(tx: &Transaction<'_>, name: &str, due: u64) -> Result<(), StoreError> {
    let sql = "INSERT INTO s3_garbage VALUES ($1, $2) ON CONFLICT DO NOTHING";
    tx.execute(sql, params![name, due])
}

/// Whether a backup needs all files. No backup starts before the transaction completes.
fn is_held(tx: &Transaction<'_>, now_ms: u64) -> Result<bool, StoreError> {
    tx.lock([Lock::shared(HOLDS_LOCK)]);
    let sql = "SELECT due FROM s3_holds WHERE due > $1 LIMIT 1";
    Ok(tx.first::<(i64,)>(sql, params![now_ms])?.is_some())
}

/// Marks some files that are due, and returns them.
fn mark(tx: &Transaction<'_>, now_ms: u64) -> Result<Vec<String>, StoreError> {
    if is_held(tx, now_ms)? {
        return Ok(Vec::new());
    }
    let sql = "SELECT file FROM s3_garbage WHERE due <= $1 ORDER BY due LIMIT $2";
    let mut due = tx.query::<(String,)>(sql, params![now_ms, BATCH_FILES])?;
    // The order is that of `keep_alive`, so that the two cannot deadlock.
    due.sort();
    let mut marked = Vec::new();
    for (name,) in due {
        // The condition is repeated, because a server may have postponed or committed the file.
        // `+ 0` keeps the planner from using the index of `due`.
        let sql = "UPDATE s3_garbage SET due = 0 WHERE file = $1 AND due + 0 <= $2 RETURNING due";
        if !tx.modify::<(i64,)>(sql, params![name, now_ms])?.is_empty() {
            marked.push(name);
        }
    }
    Ok(marked)
}

impl Contents {
    /// Returns the due time of a file or a hold that is in use now.
    pub(super) fn due(&self) -> u64 {
        self.node_env.clock.unix_ms() + GRACE_MS
    }

    /// Makes a draft permanent, in the transaction that references it.
    pub(super) fn adopt(
        &self,
        tx: &Transaction<'_>,
        name: &str,
        inline: Option<&[u8]>,
    ) -> Result<(), RequestError> {
        if let Some(data) = inline {
            return Ok(contents::insert_chunk(tx, name, 0, data)?);
        }
        let sql = "DELETE FROM s3_garbage WHERE file = $1 AND due != 0 RETURNING due";
        if matches!(self.place, Place::Directory(_))
            || !tx.modify::<(i64,)>(sql, params![name])?.is_empty()
        {
            return Ok(());
        }
        let text = "The upload expired while the storage was unavailable. Send it again.";
        Err(s3_error!(ServiceUnavailable, "{text}").into())
    }

    /// Releases files in the transaction that deletes their rows. Returns those that the caller
    /// must delete after the commit.
    pub(super) fn release(
        &self,
        tx: &Transaction<'_>,
        files: Vec<FileRef>,
    ) -> Result<Vec<String>, StoreError> {
        let mut stored = Vec::new();
        for FileRef { name, size } in files {
            let sql = "DELETE FROM s3_chunks WHERE file = $1";
            let was_inline = match self.place {
                _ if !self.may_be_inline(size) => false,
                Place::Directory(_) => {
                    let sql = format!("{sql} RETURNING number");
                    !tx.modify::<(i64,)>(&sql, params![name])?.is_empty()
                }
                _ => tx.execute(sql, params![name]).map(|()| true)?,
            };
            stored.extend((!was_inline).then_some(name));
        }

        let mut due = self.due();
        if matches!(self.place, Place::Directory(_)) && !stored.is_empty() {
            if !is_held(tx, self.node_env.clock.unix_ms())? {
                return Ok(stored);
            }
            due = 0;
        }
        stored.iter().try_for_each(|name| add(tx, name, due))?;
        Ok(Vec::new())
    }

    /// Deletes files. Returns the first error.
    pub(super) async fn delete_all(&self, names: Vec<String>) -> Result<(), RequestError> {
        let contents = self.clone();
        let deletions = stream::iter(names).map(move |name| {
            let contents = contents.clone();
            async move { contents.delete(name).await }
        });
        let deletions = deletions.buffer_unordered(DELETIONS_IN_FLIGHT).boxed();
        deletions.try_collect::<()>().await
    }

    /// Postpones the deletion of the files that this server is using.
    pub(super) async fn keep_alive(&self, due: u64) -> Result<(), StoreError> {
        let names: Vec<String> = self.local.active.lock().keys().cloned().collect();
        if names.is_empty() {
            return Ok(());
        }
        let list: Vec<String> = (0..BATCH_FILES).map(|at| format!("${}", at + 2)).collect();
        let list = list.join(", ");
        let sql = format!(
            "UPDATE s3_garbage SET due = $1 WHERE file IN ({list}) AND due != 0 RETURNING due"
        );
        let postpone = move |tx: &Transaction<'_>| {
            for batch in names.chunks(BATCH_FILES) {
                // Names are repeated, so that the statement is always the same.
                let batch = batch.iter().cycle().take(BATCH_FILES);
                let mut values = params![due];
                values.extend(batch.map(String::to_value));
                tx.modify::<(i64,)>(&sql, values)?;
            }
            Ok(())
        };
        self.store.write(BACKGROUND, postpone).await
    }

    /// Deletes the files that are due at `now_ms`. Several servers may do so at once.
    pub(super) async fn collect(&self, now_ms: u64) -> Result<(), RequestError> {
        let abandoned = std::mem::take(&mut *self.local.abandoned.lock());
        self.delete_all(abandoned).await?;
        loop {
            let marked = self.store.write(BACKGROUND, move |tx| mark(tx, now_ms));
            let names = marked.await?;
            if names.is_empty() {
                return Ok(());
            }
            self.delete_all(names.clone()).await?;
            let forget = move |tx: &Transaction<'_>| {
                let sql = "DELETE FROM s3_garbage WHERE file = $1";
                names
                    .iter()
                    .try_for_each(|name| tx.execute(sql, params![name]))
            };
            self.store.write(BACKGROUND, forget).await?;
        }
    }

    /// Postpones, collects and moves files, forever.
    pub(super) async fn maintain(&self) {
        let postponing = async {
            loop {
                tokio::time::sleep(ROUND_PAUSE).await;
                if let Err(error) = self.keep_alive(self.due()).await {
                    warn!(%error, "the files of running S3 requests cannot be kept");
                }
            }
        };
        let collecting = async {
            loop {
                tokio::time::sleep(ROUND_PAUSE).await;
                if let Err(error) = self.collect(self.node_env.clock.unix_ms()).await {
                    warn!(?error, "the unused files of S3 cannot be deleted");
                }
            }
        };
        let moving = async {
            loop {
                tokio::time::sleep(ROUND_PAUSE).await;
                if let Err(error) = Box::pin(self.relocate()).await {
                    warn!(?error, "the files of S3 cannot move to the S3 server");
                }
            }
        };
        tokio::join!(postponing, collecting, moving, self.prevent_move());
    }

    /// Deletes the files that a crash has left in a directory. Call it before the first request.
    pub(super) async fn delete_unknown(&self) -> Result<(), RequestError> {
        let Place::Directory(dir) = &self.place else {
            return Ok(());
        };
        let (dir, store) = (dir.clone(), self.store.clone());
        let deleted = blocking::run(move || {
            let mut known = HashSet::<String>::new();
            store.export(|tx| {
                // The garbage may belong to a running backup. The collector deletes it.
                let sql = "SELECT file FROM s3_garbage WHERE file > $1 ORDER BY file LIMIT 1000";
                let mut after = String::new();
                loop {
                    let page = tx.query::<(String,)>(sql, params![after])?;
                    let Some((last,)) = page.last() else { break };
                    after.clone_from(last);
                    known.extend(page.into_iter().map(|(name,)| name));
                }
                backups::for_each_file(tx, &mut |file, _| {
                    known.insert(file.name);
                    Ok(())
                })
            })?;
            for entry in std::fs::read_dir(dir)? {
                let entry = entry?;
                let name = entry.file_name();
                if !name.to_str().is_some_and(|name| known.contains(name)) {
                    contents::remove(&entry.path());
                }
            }
            Ok::<_, RequestError>(())
        });
        deleted.await?
    }
}
