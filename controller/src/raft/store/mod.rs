//! The Raft log of one node: openraft's storage traits on top of sled, or of fjall for events.
//!
//! ```text
//! openraft ──append──> cache (readable at once) ──queue──> writer thread ──flush, fdatasync──> callback
//! ```
//!
//! The log gives these guarantees:
//!
//! - An append or vote is reported only when it would survive a power cut.
//! - The log on disk never has a hole.
//! - The log is never purged past the newest durable snapshot.
//! - Unreadable data at startup is rejected with advice, and not repaired by guessing.
//!
//! Snapshots are in another module.

mod cache;
mod disk;
mod fjall_engine;
#[cfg(test)]
mod golden;
mod record;
mod sled_engine;
#[cfg(test)]
mod torn;
mod writer;

use std::fmt::{self, Debug};
use std::io;
use std::ops::{Bound, RangeBounds};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use hearth_node::blocking;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use tokio::sync::{mpsc, oneshot, watch};

pub(super) use disk::LogOwner;
pub use disk::OpenError;
pub(super) use fjall_engine::FjallEngine;
pub(super) use sled_engine::SledEngine;

use self::cache::EntryCache;
use self::disk::LogDatabase;
use self::writer::{WriteOp, Writer};
use super::measurements::Measurements;
use super::storage::Storage;
use super::types::{Entry, LogId, TypeConfig, Vote};

/// The size of the entries that replication gets at once, bytes. It keeps a request far below
/// gRPC's message limit.
pub(super) const READ_BYTES: usize = 1024 * 1024;
/// The time that a purge waits for the snapshot that allows it. openraft purges only after the
/// snapshot exists. So a wait without result is a bug, and not a sign of load.
const SNAPSHOT_WAIT: Duration = Duration::from_secs(30);

/// The index up to which a durable snapshot reaches. `None` removes the check, for the store's own
/// tests.
pub(super) type DurableSnapshot = Option<watch::Receiver<Option<u64>>>;

/// The log store. Clones share the log.
#[derive(Clone)]
pub(super) struct LogStore {
    shared: Arc<LogStoreInner>,
    queue: mpsc::Sender<WriteOp>,
    snapshot: DurableSnapshot,
}

struct LogStoreInner {
    state: Mutex<LogStoreState>,
    /// The database. `None` once the store is closed, so that the directory can be opened again.
    disk: Mutex<Option<LogDatabase>>,
    disk_id: String,
    written: watch::Receiver<Option<u64>>,
    fatal: watch::Receiver<Option<String>>,
}

#[derive(Debug, Default)]
struct LogStoreState {
    vote: Option<Vote>,
    purged: Option<LogId>,
    committed: Option<LogId>,
    last: Option<LogId>,
    cache: EntryCache,
}

impl Debug for LogStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LogStore")
            .field("state", &*self.shared.state())
            .finish_non_exhaustive()
    }
}

impl LogStoreInner {
    fn state(&self) -> MutexGuard<'_, LogStoreState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn disk(&self) -> io::Result<LogDatabase> {
        let disk = self.disk.lock().unwrap_or_else(PoisonError::into_inner);
        disk.clone().ok_or_else(closed)
    }
}

/// Creates the log of a node that starts with this vote and a snapshot. The log is durable when
/// this returns. Blocks.
pub(super) fn seed(
    storage: &dyn Storage,
    dir: &Path,
    owner: &LogOwner,
    vote: &Vote,
) -> Result<(), OpenError> {
    let (disk, _) = LogDatabase::open(storage, dir, owner)?;
    let vote = disk::encode_vote(vote);
    disk.engine.set_marks(&[(disk::KEY_VOTE, Some(&vote))])?;
    Ok(disk.engine.sync()?)
}

impl LogStore {
    /// Opens or creates the log in `dir`. Blocks for as long as the log is read.
    pub(super) fn open(
        storage: &Arc<dyn Storage>,
        dir: &Path,
        owner: &LogOwner,
        snapshot: DurableSnapshot,
        measurements: &Arc<Measurements>,
    ) -> Result<Self, OpenError> {
        let (disk, recovered) = LogDatabase::open(&**storage, dir, owner)?;
        let disk_id = disk.id()?;
        disk.time_flushes(&**storage, measurements)?;
        let state = LogStoreState {
            vote: recovered.vote,
            purged: recovered.purged,
            committed: recovered.committed,
            last: recovered.last,
            cache: recovered.cache,
        };
        let written = state.last.map(|last| last.index);
        let first = state.purged.map_or(0, |purged| purged.index + 1);

        let (queue, operations) = mpsc::channel(writer::QUEUE);
        let written_tx = watch::Sender::new(written);
        let fatal_tx = watch::Sender::new(None);
        let shared = Arc::new(LogStoreInner {
            state: Mutex::new(state),
            disk: Mutex::new(Some(disk.clone())),
            disk_id,
            written: written_tx.subscribe(),
            fatal: fatal_tx.subscribe(),
        });
        let measurements = Arc::clone(measurements);
        let writer = Writer::new(disk, first, operations, written_tx, fatal_tx, measurements);
        if storage.simulated_sync().is_some() {
            tokio::spawn(writer.run_simulated(Arc::clone(storage)));
        } else {
            std::thread::Builder::new()
                .name("raft-log".to_owned())
                .spawn(move || writer.run())
                .map_err(OpenError::Io)?;
        }
        Ok(Self {
            shared,
            queue,
            snapshot,
        })
    }

    /// Returns a receiver that gets `Some(reason)` once the log can no longer be written. The
    /// process must then exit.
    pub(super) fn fatal(&self) -> watch::Receiver<Option<String>> {
        self.shared.fatal.clone()
    }

    /// Returns the id of the disk, which never changes for the same disk.
    pub(super) fn disk_id(&self) -> &str {
        &self.shared.disk_id
    }

    /// Returns the last purged entry, if any.
    pub(super) fn purged(&self) -> Option<LogId> {
        self.shared.state().purged
    }

    /// Returns the last entry, durable or not.
    pub(super) fn last(&self) -> Option<LogId> {
        self.shared.state().last
    }

    /// Flushes, stops the writer and closes the directory.
    pub(super) async fn close(&self) -> io::Result<()> {
        let result = self.submit(WriteOp::Stop).await;
        let disk = {
            let mut disk = self.shared.disk.lock();
            disk.as_mut().map_or(None, |disk| disk.take())
        };
        // When the last handle is dropped, sled waits for its own threads.
        drop(blocking::run(move || drop(disk)).await);
        result
    }

    async fn send(&self, op: WriteOp) -> io::Result<()> {
        self.queue.send(op).await.map_err(|_| closed())
    }

    /// Sends an operation and waits until it is durable.
    async fn submit(&self, op: impl FnOnce(writer::ResultSender) -> WriteOp) -> io::Result<()> {
        let (done, response) = oneshot::channel();
        self.send(op(done)).await?;
        response.await.map_err(|_| closed())?
    }

    async fn read(&self, from: u64, end: u64, max_bytes: usize) -> io::Result<Vec<Entry>> {
        let (cached_from, mut cached) = {
            let state = self.shared.state();
            let from = from.max(state.purged.map_or(0, |purged| purged.index + 1));
            let end = end.min(state.last.map_or(0, |last| last.index + 1));
            if from >= end {
                return Ok(Vec::new());
            }
            let cached_from = state.cache.first().unwrap_or(end).clamp(from, end);
            (
                (from, cached_from),
                state.cache.range(cached_from, end, max_bytes),
            )
        };
        let (from, cached_from) = cached_from;
        if from == cached_from {
            return Ok(cached);
        }
        let disk = self.shared.disk()?;
        let read = move || disk.read_entries(from, cached_from, max_bytes);
        let older = blocking::run(read).await?;
        let mut entries = older.map_err(io::Error::other)?;
        entries.append(&mut cached);
        cache::limit(&mut entries, max_bytes);
        Ok(entries)
    }

    /// Waits for a durable snapshot up to `upto`, and refuses to purge entries that no durable
    /// snapshot has.
    async fn await_snapshot(&self, upto: u64) -> io::Result<()> {
        let Some(mut snapshot) = self.snapshot.clone() else {
            return Ok(());
        };
        let reached = snapshot.wait_for(|durable| *durable >= Some(upto));
        match tokio::time::timeout(SNAPSHOT_WAIT, reached).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) | Err(_) => Err(io::Error::other(format!(
                "log must not be purged up to {upto}: no durable snapshot reaches that far"
            ))),
        }
    }
}

fn closed() -> io::Error {
    io::Error::other("the raft log is closed")
}

fn bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let from = match range.start_bound() {
        Bound::Included(from) => *from,
        Bound::Excluded(from) => from.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(end) => end.saturating_add(1),
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    (from, end)
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<R>(&mut self, range: R) -> io::Result<Vec<Entry>>
    where
        R: RangeBounds<u64> + Clone + Debug + Send,
    {
        let (from, end) = bounds(&range);
        self.read(from, end, usize::MAX).await
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.read(start, end, READ_BYTES).await
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.shared.state().vote)
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let state = self.shared.state();
        Ok(LogState {
            last_purged_log_id: state.purged,
            last_log_id: state.last,
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let bytes = disk::encode_vote(vote);
        self.submit(|done| WriteOp::Vote(bytes, done)).await?;
        self.shared.state().vote = Some(*vote);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        self.shared.state().committed = committed;
        self.send(WriteOp::Committed(
            committed.as_ref().map(disk::encode_log_id),
        ))
        .await
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.shared.state().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + Send,
        I::IntoIter: Send,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        let Some(last) = entries.last().map(|entry| entry.log_id) else {
            callback.io_completed(Ok(()));
            return Ok(());
        };
        let mut values = Vec::with_capacity(entries.len());
        for entry in &entries {
            values.extend(record::encode(entry).map_err(io::Error::other)?);
        }
        {
            let mut state = self.shared.state();
            for entry in entries {
                state.cache.push(entry);
            }
            state.last = Some(last);
            let written = *self.shared.written.borrow();
            state.cache.shrink(written);
        }
        self.send(WriteOp::Append {
            values,
            last: last.index,
            callback,
        })
        .await
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        {
            let mut state = self.shared.state();
            state.cache.truncate_after(last.map(|last| last.index));
            state.last = state.last.min(last).max(state.purged);
        }
        let last = last.map(|last| last.index);
        self.submit(|done| WriteOp::TruncateAfter(last, done)).await
    }

    async fn purge(&mut self, log_id: LogId) -> io::Result<()> {
        self.await_snapshot(log_id.index).await?;
        {
            let mut state = self.shared.state();
            state.purged = state.purged.max(Some(log_id));
            state.last = state.last.max(Some(log_id));
            state.cache.purge(log_id.index);
        }
        let mark = disk::encode_log_id(&log_id);
        self.submit(|done| WriteOp::Purge {
            mark,
            upto: log_id.index,
            done,
        })
        .await
    }
}

#[cfg(test)]
mod tests;
