//! The public interface of the log store: a clonable handle for appending and reading events.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use hearth_core::ids::AccountId;
use hearth_core::logs::{GroupName, RetentionDays, StreamName};
use hearth_node::clock::SharedClock;
use hearth_node::random::SharedRandom;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{broadcast, watch};

use crate::error::StoreError;
use crate::event::{GroupKey, NewEvent, first_number};
use crate::index::{GroupSummary, SegmentExtent, StoreIndex, StreamSummary};
use crate::new_events::NewEventsIter;
use crate::options::StoreOptions;
use crate::page::EventPosition;
use crate::path;
use crate::queue::{AppendResult, Queue};
use crate::read::{EventReader, ReadOptions};
use crate::recover::recover;
use crate::selection::StreamSelection;
use crate::tail::{Chunk, RING, Subscription};
use crate::view::SegmentView;
use crate::write_hook::BeforeWriteHook;
use crate::writer::Writer;

/// The timeout of [`LogStore::flushed`].
const FLUSHED_WITHIN: Duration = Duration::from_secs(1);

/// The data that handles, readers and the writer share.
#[derive(Debug)]
pub(crate) struct SharedStoreState {
    pub(crate) dir: PathBuf,
    pub(crate) options: StoreOptions,
    pub(crate) clock: SharedClock,
    pub(crate) random: SharedRandom,
    pub(crate) queue: Queue,
    /// The number of batches that the writer has finished with, by writing or dropping them.
    pub(crate) written: watch::Sender<u64>,
    /// The ingestion number up to which all events are in the index.
    pub(crate) settled: AtomicU64,
    /// The hook that runs before each write of events.
    pub(crate) before: BeforeWriteHook,
    index: Mutex<StoreIndex>,
    /// The channel that broadcasts new events to listeners. This reference is weak and the writer
    /// holds the strong one, so that the channel closes when the writer exits.
    tail: broadcast::WeakSender<Chunk>,
}

impl SharedStoreState {
    /// Locks the index. Hold the lock only briefly, and never while waiting or accessing a file.
    pub(crate) fn index(&self) -> MutexGuard<'_, StoreIndex> {
        self.index.lock()
    }
}

/// The guard that all clones of a store handle share. It closes the write queue when the last clone
/// is dropped.
#[derive(Debug)]
struct QueueCloseGuard(Arc<SharedStoreState>);

impl Drop for QueueCloseGuard {
    fn drop(&mut self) {
        self.0.queue.close();
    }
}

/// The log events on disk. Clones share the same store. When the last clone is dropped, the
/// [`Writer`] writes the remaining events and exits.
#[derive(Clone, Debug)]
pub struct LogStore {
    handle: Arc<QueueCloseGuard>,
}

/// A query for events of a group.
#[derive(Clone, Debug)]
pub struct ReadQuery {
    /// The requested streams.
    pub streams: StreamSelection,
    /// The requested positions, from `StreamQuery::bounds` or `FilterQuery::bounds`.
    pub bounds: Range<EventPosition>,
    /// The earliest ingestion time of requested events, in milliseconds since the epoch.
    pub ingested_from_ms: u64,
    /// The order: true for the earliest event first, false for the latest.
    pub is_ascending: bool,
    /// The maximum number of events to return. To build a page, request one more event than the
    /// page holds, because the next page's token points at that event.
    pub looked_at: usize,
}

/// The current size of the store, and its dropped events.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreStats {
    /// The size of all segments in bytes, including the footers that open segments will get.
    pub bytes: u64,
    /// The estimated memory of the index, in bytes.
    pub index_bytes: u64,
    /// The number of segments.
    pub segments: usize,
    /// The bytes that wait to be written.
    pub queued_bytes: usize,
    /// The number of events dropped since the store was opened, because there was no room for them
    /// in the queue or on the disk.
    pub dropped: u64,
}

impl LogStore {
    /// Opens the store of a directory, which must belong to the store alone. The directory is
    /// created if it is missing. Nothing is written before the [`Writer`] runs. This function reads
    /// the footers of all segments, so it blocks.
    ///
    /// # Errors
    /// The options are not valid, or the directory cannot be created or listed. A segment that
    /// cannot be read is not an error.
    pub fn open(
        dir: &Path,
        options: StoreOptions,
        clock: SharedClock,
        random: SharedRandom,
    ) -> Result<(Self, Writer), StoreError> {
        options.validate().map_err(StoreError::Options)?;
        let found = recover(dir)?;
        let (tail, _) = broadcast::channel(RING);
        let shared = Arc::new(SharedStoreState {
            dir: dir.to_owned(),
            queue: Queue::new(options.queue_bytes),
            written: watch::Sender::new(0),
            settled: AtomicU64::new(found.index.last_ingested()),
            options,
            clock,
            random,
            before: BeforeWriteHook::default(),
            index: Mutex::new(found.index),
            tail: tail.downgrade(),
        });
        let writer = Writer::new(Arc::clone(&shared), tail, found.last_seq);
        let handle = Arc::new(QueueCloseGuard(shared));
        Ok((Self { handle }, writer))
    }

    fn shared(&self) -> &SharedStoreState {
        &self.handle.0
    }

    /// Sets a hook that the writer runs before each write of events. The hook runs after the events
    /// were appended and before they reach the files, so it can persist data that they refer to.
    /// The hook may block.
    pub fn before_writes(&self, work: impl Fn() + Send + Sync + 'static) {
        self.shared().before.set(work);
    }

    /// Stores events of a stream in this order. This function neither waits nor fails. Events that
    /// do not fit are dropped and counted, and a line in the stream reports their count.
    pub fn append(
        &self,
        account: &AccountId,
        group: &GroupName,
        stream: &StreamName,
        events: &[NewEvent<'_>],
    ) -> AppendResult {
        self.shared()
            .queue
            .append(key(account, group), stream, events)
    }

    /// Sets the retention of a log group. A segment is deleted when all its events are older than
    /// the retention. With `None`, events are kept for ever. The setting is not persisted: every
    /// group has `None` after the store is opened.
    pub fn set_retention(
        &self,
        account: &AccountId,
        group: &GroupName,
        retention: Option<RetentionDays>,
    ) {
        let is_new = (self.shared().index()).set_retention(key(account, group), retention);
        if is_new {
            self.shared().queue.wake();
        }
    }

    /// Deletes the events of a group that were ingested before a time, in milliseconds since the
    /// epoch. They are hidden at once, and the [`Writer`] soon deletes whole segments. The deletion
    /// is not persisted, so the call must be repeated after the store is reopened.
    pub fn delete_before(&self, account: &AccountId, group: &GroupName, ingested_before_ms: u64) {
        let key = key(account, group);
        let is_new = (self.shared().index()).set_horizon(&key, ingested_before_ms);
        if is_new {
            self.shared().queue.note_deleted(key);
        }
    }

    /// Works like [`LogStore::delete_before`], but also deletes all events of the group that have
    /// been written so far. That includes events with an ingestion time after `ingested_before_ms`,
    /// which exist if the clock was ahead.
    pub fn delete_written(&self, account: &AccountId, group: &GroupName, ingested_before_ms: u64) {
        let written_ms = self.shared().index().ingested_by(&key(account, group));
        self.delete_before(account, group, ingested_before_ms.max(written_ms));
    }

    /// Returns the groups of all accounts, by account and name.
    pub fn groups_all(&self) -> Vec<(AccountId, GroupName)> {
        let keys = self.shared().index().keys();
        keys.into_iter().map(|k| (k.account, k.group)).collect()
    }

    /// Returns the accounts that have groups, sorted.
    pub fn accounts(&self) -> Vec<AccountId> {
        self.shared().index().accounts()
    }

    /// Returns a counter that increases whenever a log group gets its first events, including the
    /// groups found when the store was opened. If it has changed, [`LogStore::groups_all`] may have
    /// a new group.
    pub fn groups_started(&self) -> u64 {
        self.shared().index().groups_started()
    }

    /// Waits until all events that were appended so far can be read, but at most one second.
    pub async fn flushed(&self) {
        let appended = self.shared().queue.appended();
        let mut written = self.shared().written.subscribe();
        if *written.borrow() >= appended {
            return;
        }
        self.shared().queue.hurry();
        let done = written.wait_for(|written| *written >= appended);
        // Harmless: After a timeout, the reader sees the events that were written so far.
        let _ = tokio::time::timeout(FLUSHED_WITHIN, done).await;
    }

    /// Returns the groups of an account that have events, by name.
    pub fn groups(&self, account: &AccountId) -> Vec<GroupSummary> {
        self.shared().index().groups(account)
    }

    /// Returns the streams of a group that have events, by name.
    pub fn streams(&self, account: &AccountId, group: &GroupName) -> Vec<StreamSummary> {
        self.shared().index().streams(&key(account, group))
    }

    /// Returns the events of a group that have been written so far. The iterator blocks.
    pub fn events(&self, account: &AccountId, group: &GroupName, query: ReadQuery) -> EventReader {
        let (shared, key) = (self.shared(), key(account, group));
        let (segments, horizon) = {
            let index = shared.index();
            let with_view = |extent: SegmentExtent| {
                let path = path::segment(&shared.dir, &key, extent.seq);
                let view = SegmentView::new(path, index.segment(&key, extent.seq)?);
                Some((view, extent))
            };
            let extents = index.extents(&key, &query.streams, &query.bounds);
            let segments = extents.into_iter().filter_map(with_view).collect();
            (segments, index.horizon(&key))
        };
        let reading = ReadOptions {
            streams: query.streams,
            bounds: query.bounds,
            is_ascending: query.is_ascending,
            looked_at: query.looked_at,
            ingested_from_ms: query.ingested_from_ms.max(horizon),
            node: shared.options.source,
        };
        EventReader::new(segments, reading)
    }

    /// Returns the events of the given groups that have an ingestion number above `after` and did
    /// not arrive before the given time. The iterator blocks.
    pub fn new_events(
        &self,
        account: &AccountId,
        groups: &[GroupName],
        after: u64,
        since_ms: u64,
    ) -> NewEventsIter {
        let shared = self.shared();
        // The index has all events up to this number, and maybe some later ones.
        let settled = shared.settled.load(Ordering::Acquire);
        let after = after.max(first_number(since_ms).saturating_sub(1));
        let keys: Vec<GroupKey> = groups.iter().map(|group| key(account, group)).collect();
        let path_of = |key: &GroupKey, seq| path::segment(&shared.dir, key, seq);
        let source = shared.options.source;
        NewEventsIter::find(&shared.index(), &keys, after, settled, path_of, source)
    }

    /// Works like [`LogStore::new_events`] for all groups of an account, including those that are
    /// being created. So a cursor for the account skips no event.
    pub fn new_events_of_account(&self, account: &AccountId, after: u64) -> NewEventsIter {
        let (shared, settled) = (self.shared(), self.last_written());
        let index = shared.index();
        let keys = index.keys_of(account);
        let path_of = |key: &GroupKey, seq| path::segment(&shared.dir, key, seq);
        let source = shared.options.source;
        NewEventsIter::find(&index, &keys, after, settled, path_of, source)
    }

    /// Returns the ingestion number up to which all events can be read.
    pub fn last_written(&self) -> u64 {
        self.shared().settled.load(Ordering::Acquire)
    }

    /// Subscribes to new events of some groups. They are sent as they are written. Returns `None`
    /// if the writer has exited.
    pub fn subscribe(
        &self,
        account: &AccountId,
        groups: &[GroupName],
        streams: StreamSelection,
    ) -> Option<Subscription> {
        let ring = self.shared().tail.upgrade()?.subscribe();
        let subscription = Subscription::new(ring, account.clone(), groups.to_vec(), streams);
        Some(subscription)
    }

    /// Returns the current sizes and counts.
    pub fn stats(&self) -> StoreStats {
        let (bytes, index_bytes, segments) = self.shared().index().sums();
        let (queued_bytes, dropped) = self.shared().queue.counts();
        StoreStats {
            bytes,
            index_bytes,
            segments,
            queued_bytes,
            dropped,
        }
    }

    /// Closes the store for new events. The [`Writer`] writes the pending events, closes all
    /// segments and exits.
    pub fn close(&self) {
        self.shared().queue.close();
    }
}

fn key(account: &AccountId, group: &GroupName) -> GroupKey {
    GroupKey {
        account: account.clone(),
        group: group.clone(),
    }
}
