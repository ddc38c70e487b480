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
mod fjall_state;
#[cfg(test)]
mod golden;
mod record;
mod sled_engine;
#[cfg(test)]
mod torn;
mod writer;

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};

pub(super) use disk::LogOwner;
pub use disk::OpenError;
pub(super) use fjall_engine::FjallEngine;
pub(super) use fjall_state::FjallState;
use hearth_node::blocking;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
pub(super) use sled_engine::SledEngine;
use tokio::sync::{mpsc, oneshot, watch};

use self::cache::EntryCache;
use self::disk::LogDatabase;
use self::writer::{WriteOp, Writer};
use super::measurements::Measurements;
use super::storage::Storage;
use super::types::{Entry, LogId, TypeConfig, Vote};

/// Maximum size of the entries that are read for one replication request, bytes. It keeps the
/// request far below gRPC's message limit.
pub(super) const READ_BYTES: usize = 1024 * 1024;
/// How long a purge waits for a durable snapshot that covers the purged entries. openraft purges
/// only after the snapshot exists, so a timeout indicates a bug and not high load.
const SNAPSHOT_WAIT: Duration = Duration::from_secs(30);

/// Watches the log index up to which a durable snapshot reaches, beyond which the log must not be
/// purged. `None` disables that check, for the log store's own tests.
pub(super) type DurableSnapshot = Option<watch::Receiver<Option<u64>>>;

/// The log store. Clones share the log.
#[derive(Clone, derive_more::Debug)]
#[debug("LogStore {{ state: {:?}, .. }}", *self.shared.state())]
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

impl LogStoreInner {
    fn state(&self) -> MutexGuard<'_, LogStoreState> {
        self.state.lock()
    }

    fn disk(&self) -> io::Result<LogDatabase> {
        let disk = self.disk.lock();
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
        let disk = self.shared.disk.lock().take();
        // Drop the database on a blocking thread, because sled waits for its background threads
        // when its last handle is dropped.
        // Harmless: this fails only after a panic, which the panic hook has logged.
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

    /// Waits until a durable snapshot reaches the index `upto`. Fails if none does in time, so that
    /// entries are never purged without a snapshot that contains them.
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
mod tests {
    //! Tests of the store on sled: openraft's own suite, and more tests for restarts, identity and
    //! damage.

    use openraft::storage::RaftLogStorageExt as _;
    use openraft::testing::log::{StoreBuilder, Suite};
    use openraft::{EntryPayload, StorageError};
    use tempfile::TempDir;

    use super::*;
    use crate::raft::machine::{Machine, MachineCell, RestoreError, StateInstaller};
    use crate::raft::snapshot::SnapshotStore;
    use crate::raft::state_machine::StateMachine;
    use crate::raft::storage::MachineStorage;
    use crate::raft::types::{Command, LeaderId};

    #[derive(Debug, Default)]
    struct LastCommandMachine(Vec<u8>);

    impl Machine for LastCommandMachine {
        fn apply(&mut self, _index: u64, command: &[u8]) -> Vec<u8> {
            std::mem::replace(&mut self.0, command.to_vec())
        }
        fn snapshot(&self) -> Vec<u8> {
            self.0.clone()
        }
        fn thaw(bytes: &[u8]) -> Result<StateInstaller<Self>, RestoreError> {
            let mut state = bytes.to_vec();
            Ok(Box::new(move |machine: &mut Self| {
                std::mem::swap(&mut machine.0, &mut state);
            }))
        }
    }

    fn storage() -> Arc<dyn Storage> {
        Arc::new(MachineStorage)
    }

    fn owner(node_id: u64, cluster_id: &str) -> LogOwner {
        LogOwner {
            node_id,
            cluster_id: cluster_id.to_owned(),
            new_disk: "d".to_owned(),
        }
    }

    fn measurements() -> Arc<Measurements> {
        Measurements::new(hearth_node::clock::SystemClock::shared())
    }

    struct TestStoreBuilder;

    impl StoreBuilder<TypeConfig, LogStore, StateMachine<LastCommandMachine>, TempDir>
        for TestStoreBuilder
    {
        async fn build(
            &self,
        ) -> Result<(TempDir, LogStore, StateMachine<LastCommandMachine>), StorageError<TypeConfig>>
        {
            let dir = tempfile::tempdir().unwrap();
            let log = LogStore::open(
                &storage(),
                &dir.path().join("log"),
                &owner(1, "suite"),
                None,
                &measurements(),
            )
            .unwrap();
            let snapshots =
                SnapshotStore::open(storage().files(), &dir.path().join("snapshots")).unwrap();
            let machine = StateMachine::load(
                MachineCell::new(LastCommandMachine::default()),
                snapshots,
                None,
            )
            .unwrap();
            Ok((dir, log, machine))
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn openraft_suite_passes() {
        Suite::<TypeConfig, LogStore, StateMachine<LastCommandMachine>, TestStoreBuilder, TempDir>::test_all(TestStoreBuilder)
            .await
            .unwrap();
    }

    fn log_id(term: u64, index: u64) -> LogId {
        LogId {
            leader_id: LeaderId { term, node_id: 1 },
            index,
        }
    }

    fn entry(term: u64, index: u64, size: usize) -> Entry {
        Entry {
            log_id: log_id(term, index),
            payload: EntryPayload::Normal(Command(vec![7; size].into())),
        }
    }

    fn open(dir: &TempDir) -> LogStore {
        LogStore::open(
            &storage(),
            dir.path(),
            &owner(1, "c"),
            None,
            &measurements(),
        )
        .unwrap()
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_restart_keeps_log_vote_and_marks() {
        let dir = tempfile::tempdir().unwrap();
        let mut log = open(&dir);
        let vote = Vote::new_committed(3, 1);
        log.save_vote(&vote).await.unwrap();
        // The entries vary in size, so that some fit into one sled value and others are split
        // across many.
        log.blocking_append((0..40).map(|i| entry(3, i, 1_000 * usize::try_from(i).unwrap())))
            .await
            .unwrap();
        log.save_committed(Some(log_id(3, 30))).await.unwrap();
        log.truncate_after(Some(log_id(3, 35))).await.unwrap();
        log.purge(log_id(3, 9)).await.unwrap();
        log.close().await.unwrap();
        drop(log);

        let mut log = open(&dir);
        assert_eq!(log.read_vote().await.unwrap(), Some(vote));
        assert_eq!(log.read_committed().await.unwrap(), Some(log_id(3, 30)));
        let state = log.get_log_state().await.unwrap();
        assert_eq!(state.last_purged_log_id, Some(log_id(3, 9)));
        assert_eq!(state.last_log_id, Some(log_id(3, 35)));
        let entries = log.try_get_log_entries(..).await.unwrap();
        let expected: Vec<Entry> = (10..=35)
            .map(|i| entry(3, i, 1_000 * usize::try_from(i).unwrap()))
            .collect();
        assert_eq!(entries, expected);
        log.close().await.unwrap();
    }

    /// sled leaves an incomplete `.generating` file behind when it starts on a full disk. That file
    /// must not be mistaken for corruption.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_snapshot_of_pages_that_was_not_written_to_its_end_is_no_damage() {
        let dir = tempfile::tempdir().unwrap();
        let mut log = open(&dir);
        let vote = Vote::new_committed(3, 1);
        log.save_vote(&vote).await.unwrap();
        log.close().await.unwrap();
        drop(log);
        let torn = dir.path().join("snap.00FFFFFFFFFFFFFF.generating");
        std::fs::write(&torn, []).unwrap();
        let mut log = open(&dir);
        assert_eq!(log.read_vote().await.unwrap(), Some(vote));
        assert!(!torn.exists());
        log.close().await.unwrap();
    }

    /// A replaced disk has a different id, even if the node has the same name.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_disk_keeps_the_id_it_was_made_with() {
        let dir = tempfile::tempdir().unwrap();
        let open = |new: &str| {
            let owner = LogOwner {
                new_disk: new.to_owned(),
                ..owner(1, "c")
            };
            LogStore::open(&storage(), dir.path(), &owner, None, &measurements()).unwrap()
        };
        for new in ["first", "second"] {
            let log = open(new);
            assert_eq!(log.disk_id(), "first");
            log.close().await.unwrap();
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_directory_of_another_node_or_cluster_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        open(&dir).close().await.unwrap();
        for (node, cluster) in [(2, "c"), (1, "other")] {
            let error = LogStore::open(
                &storage(),
                dir.path(),
                &owner(node, cluster),
                None,
                &measurements(),
            )
            .unwrap_err();
            assert!(matches!(error, OpenError::Foreign { .. }), "{error}");
            assert!(error.to_string().contains("node 1 of cluster c"), "{error}");
        }
    }

    /// A crash between the purge marker and the deletion of entries leaves entries below the
    /// marker.
    #[tokio::test(flavor = "multi_thread")]
    async fn entries_below_the_purge_mark_are_deleted_on_open() {
        let dir = tempfile::tempdir().unwrap();
        let mut log = open(&dir);
        log.blocking_append((0..2_000).map(|i| entry(1, i, 10)))
            .await
            .unwrap();
        let disk = log.shared.disk().unwrap();
        let mark = disk::encode_log_id(&log_id(1, 1_500));
        let marks: [(&[u8], Option<&[u8]>); 1] = [(disk::KEY_PURGED, Some(&mark))];
        disk.engine.set_marks(&marks).unwrap();
        drop(disk);
        log.close().await.unwrap();
        drop(log);

        let log = open(&dir);
        let disk = log.shared.disk().unwrap();
        let left = disk.engine.range(record::key(0, 0)..record::key(9_999, 0));
        assert_eq!(left.count(), 499);
        assert_eq!(log.purged(), Some(log_id(1, 1_500)));
        drop(disk);
        log.close().await.unwrap();
    }

    /// The test puts a value back into the range that the first purge deleted. If the value
    /// survives the second purge, that purge did not scan the range again.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_purge_begins_where_the_one_before_it_ended() {
        let dir = tempfile::tempdir().unwrap();
        let mut log = open(&dir);
        log.blocking_append((0..2_000).map(|i| entry(1, i, 10)))
            .await
            .unwrap();
        let disk = log.shared.disk().unwrap();
        let left = || {
            let values = disk.engine.range(record::key(0, 0)..record::key(9_999, 0));
            values.map(|value| value.unwrap().0).collect::<Vec<_>>()
        };
        let back = record::key(5, 0);
        for upto in [1_200, 1_700] {
            log.purge(log_id(1, upto)).await.unwrap();
            // The writer deletes one batch of purged entries after each group commit. Saving a few
            // votes therefore waits until the deletion is complete.
            for _ in 0..4 {
                log.save_vote(&Vote::new_committed(3, 1)).await.unwrap();
            }
            let mut expected: Vec<_> = (upto + 1..2_000).map(|i| record::key(i, 0)).collect();
            if upto == 1_700 {
                expected.insert(0, back);
            }
            assert_eq!(left(), expected);
            let value = (back, Some(vec![7]));
            disk.engine.write(vec![value]).unwrap();
        }
        drop(disk);
        log.close().await.unwrap();
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_hole_or_a_flipped_bit_is_rejected_with_advice() {
        for damage in ["hole", "bit"] {
            let dir = tempfile::tempdir().unwrap();
            let mut log = open(&dir);
            log.blocking_append((0..10).map(|i| entry(1, i, 10)))
                .await
                .unwrap();
            let disk = log.shared.disk().unwrap();
            let key = record::key(5, 0);
            let found = disk.engine.range(key..record::key(5, 1)).next();
            let (_, mut value) = found.unwrap().unwrap();
            disk.engine.write(vec![(key, None)]).unwrap();
            if damage == "bit" {
                *value.last_mut().unwrap() ^= 1;
                disk.engine.write(vec![(key, Some(value))]).unwrap();
            }
            drop(disk);
            log.close().await.unwrap();
            drop(log);
            let error = LogStore::open(
                &storage(),
                dir.path(),
                &owner(1, "c"),
                None,
                &measurements(),
            )
            .unwrap_err();
            assert!(error.to_string().contains("new node id"), "{error}");
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_log_is_not_purged_past_the_durable_snapshot() {
        let dir = tempfile::tempdir().unwrap();
        let durable = watch::Sender::new(Some(4));
        let snapshot = Some(durable.subscribe());
        let mut log = LogStore::open(
            &storage(),
            dir.path(),
            &owner(1, "c"),
            snapshot,
            &measurements(),
        )
        .unwrap();
        log.blocking_append((0..10).map(|i| entry(1, i, 10)))
            .await
            .unwrap();
        log.purge(log_id(1, 4)).await.unwrap();
        {
            let mut purge = std::pin::pin!(log.purge(log_id(1, 5)));
            assert!(futures::poll!(purge.as_mut()).is_pending());
            durable.send_replace(Some(5));
            purge.await.unwrap();
        }
        assert_eq!(log.purged(), Some(log_id(1, 5)));
        drop(durable);
        // With the snapshot store dropped, no snapshot can cover more entries, so the purge must
        // fail.
        assert!(log.purge(log_id(1, 6)).await.is_err());
        assert_eq!(log.purged(), Some(log_id(1, 5)));
        log.close().await.unwrap();
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn replication_reads_are_limited_by_bytes() {
        let dir = tempfile::tempdir().unwrap();
        let mut log = open(&dir);
        log.blocking_append((0..100).map(|i| entry(1, i, 60_000)))
            .await
            .unwrap();
        let some = log.limited_get_log_entries(3, 90).await.unwrap();
        assert_eq!(some.first().map(|e| e.log_id.index), Some(3));
        assert!((15..=20).contains(&some.len()), "{}", some.len());
        // Evict entries from the cache, so that they have to be read from the disk.
        log.shared.state().cache.purge(49);
        let all = log.try_get_log_entries(40..60).await.unwrap();
        let indexes: Vec<u64> = all.iter().map(|e| e.log_id.index).collect();
        assert_eq!(indexes, (40..60).collect::<Vec<_>>());
        log.close().await.unwrap();
    }

    /// The test corrupts an entry, so that reading too far causes an error.
    #[tokio::test(flavor = "multi_thread")]
    async fn no_more_is_read_from_the_disk_than_replication_takes() {
        let dir = tempfile::tempdir().unwrap();
        let mut log = open(&dir);
        log.blocking_append((0..40).map(|i| entry(1, i, 60_000)))
            .await
            .unwrap();
        log.shared.state().cache.purge(39);
        let disk = log.shared.disk().unwrap();
        let damage = vec![(record::key(30, 0), None)];
        disk.engine.write(damage).unwrap();
        drop(disk);
        let some = log.limited_get_log_entries(3, 40).await.unwrap();
        assert_eq!(some.first().map(|e| e.log_id.index), Some(3));
        assert!((15..=20).contains(&some.len()), "{}", some.len());
        assert!(log.try_get_log_entries(3..40).await.is_err());
        log.close().await.unwrap();
    }
}
