//! The writer of the store. It drains the event queue, writes the events to their segments,
//! and updates the index. Then it sends the events to the listeners.
//!
//! It also maintains the files: it syncs them to disk, closes segments, and deletes old or surplus
//! segments. No caller waits for the writer. Events that it cannot write are counted as dropped and
//! reported in the node's own log.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use hearth_core::ids::UnixMs;
use hearth_node::blocking;
use tokio::sync::broadcast;
use tracing::{debug, error, warn};

use crate::active::{ActiveSegment, NumberedEvent};
use crate::event::{GroupKey, lost_line, next_number};
use crate::id_filter::{has_id_filter, id_hashes};
use crate::index::Segment;
use crate::options::StoreOptions;
use crate::plan::{self, LimitExcess, SegmentPosition};
use crate::queue::DrainedEvents;
use crate::record::{HEADER_BYTES, Header};
use crate::store::SharedStoreState;
use crate::table::StreamTable;
use crate::tail::{Chunk, chunks};
use crate::unsynced::UnsyncedGroups;
use crate::{files, path, space_estimate};

/// The bytes of records that are collected before they are written.
const FLUSH_BYTES: u64 = 1 << 20;
/// The time between two checks for expired events. A minute is precise enough, because retention is
/// counted in days.
const SWEEP_MS: u64 = 60_000;
/// The time between two such checks while nothing else happens.
const IDLE_SWEEP_MS: u64 = 3_600_000;
/// The time that one writer step may spend on syncing segments and closing aged ones. The writer
/// must then return to the queue, which holds only a few hundred milliseconds of heavy output. A
/// slow disk may need a good part of that for each segment.
const TEND_MS: u64 = 100;
/// The shortest time between two messages in the node's own log about failed writes.
const LOG_INTERVAL_MS: u64 = 60_000;
/// The shortest time between two log messages about a full index. It is long, because the index
/// stays full until an operator changes the options.
const LOG_INDEX_INTERVAL_MS: u64 = 3_600_000;

/// The writer of a [`LogStore`](crate::LogStore). If it is dropped, the store drops all events that
/// are appended later.
#[derive(Debug)]
pub struct Writer {
    shared: Arc<SharedStoreState>,
    tail: broadcast::Sender<Chunk>,
    active: BTreeMap<GroupKey, ActiveSegment>,
    /// Whether the last step had events.
    had_events: bool,
    unsynced: UnsyncedGroups,
    last_seq: u64,
    last_ingested: u64,
    /// The time at which the last round of syncing groups to disk started.
    synced_ms: u64,
    swept_ms: u64,
    /// Whether the last step has checked for expired events.
    is_swept: bool,
    warned: WarningTimes,
}

/// The times of the writer's last warnings.
#[derive(Debug, Default)]
struct WarningTimes {
    failed_write_ms: Option<u64>,
    full_index_ms: Option<u64>,
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.shared.queue.close();
        // Callers must not wait for events that will never be written.
        self.shared.written.send_replace(u64::MAX);
    }
}

impl Writer {
    pub(crate) fn new(
        shared: Arc<SharedStoreState>,
        tail: broadcast::Sender<Chunk>,
        last_seq: u64,
    ) -> Self {
        let now_ms = shared.clock.monotonic_ms();
        let last_ingested = shared.index().last_ingested();
        Self {
            shared,
            tail,
            active: BTreeMap::new(),
            had_events: false,
            unsynced: UnsyncedGroups::default(),
            last_seq,
            last_ingested,
            synced_ms: now_ms,
            swept_ms: now_ms,
            is_swept: true,
            warned: WarningTimes::default(),
        }
    }

    /// Writes until the store is closed. All events that were appended before are on disk when this
    /// function returns.
    pub async fn run(self) {
        let mut writer = self;
        loop {
            writer.shared.queue.wait(writer.pause()).await;
            let stepped = blocking::run(move || {
                let is_closed = writer.step();
                (writer, is_closed)
            });
            match stepped.await {
                Ok((_, true)) => return,
                Ok((next, false)) => writer = next,
                Err(error) => {
                    error!(%error, "the log store has stopped: the output of functions is no longer stored");
                    return;
                }
            }
        }
    }

    /// Returns the time until the next step, if no events arrive.
    pub(crate) fn pause(&self) -> Duration {
        // The hook may have data of its own to sync after a write.
        let needs_sync = self.had_events || !self.unsynced.is_empty();
        Duration::from_millis(if self.unsynced.is_behind() {
            0
        } else if needs_sync {
            self.shared.options.sync_interval_ms
        } else if self.is_swept {
            IDLE_SWEEP_MS
        } else {
            SWEEP_MS
        })
    }

    /// Writes the pending events and maintains the files. This function blocks. It returns true if
    /// the store was closed: then everything is written, and no more events arrive.
    pub fn step(&mut self) -> bool {
        let mut taken = self.shared.queue.take();
        self.shared.before.run();
        let (is_closed, appended) = (taken.is_closed, taken.appended);
        // Purge segments with deleted events before writing. Otherwise a new event could be
        // appended to such a segment and keep the deleted events on disk.
        let deleted = std::mem::take(&mut taken.deleted);
        deleted.iter().for_each(|key| self.purge_deleted(key));
        let mut groups = self.number(taken);
        self.had_events = !groups.is_empty();
        self.free_space(&groups);
        for (key, events) in &mut groups {
            if let Err((written, error)) = self.write(key, events) {
                let lost = events.len() - written;
                self.shared.queue.count_dropped(lost as u64);
                events.truncate(written);
                self.log_failure("write", &error);
            }
        }
        self.shared
            .settled
            .store(self.last_ingested, Ordering::Release);
        self.shared.written.send_replace(appended);
        if self.tail.receiver_count() > 0 {
            for chunk in chunks(groups, self.shared.options.source) {
                let _ = self.tail.send(chunk);
            }
        }
        if is_closed {
            self.close_where(u64::MAX, |_| true);
        } else {
            self.maintain();
        }
        is_closed
    }

    /// Assigns ingestion numbers to the drained events, and returns them by group in the order of
    /// arrival. If events of a stream were dropped, a notice with their count follows the stream's
    /// events.
    fn number(&mut self, taken: DrainedEvents) -> BTreeMap<GroupKey, Vec<NumberedEvent>> {
        let now_ms = self.shared.clock.unix_ms();
        let mut groups: BTreeMap<GroupKey, Vec<NumberedEvent>> = BTreeMap::new();
        let mut numbered = |stream, timestamp_ms, message| {
            self.last_ingested = next_number(self.last_ingested, now_ms);
            NumberedEvent {
                timestamp_ms,
                ingested: self.last_ingested,
                stream,
                message,
                ids: Vec::new(),
            }
        };
        for batch in taken.batches {
            let events = groups.entry(batch.group).or_default();
            for (timestamp_ms, message) in batch.events {
                events.push(numbered(batch.stream.clone(), timestamp_ms, message));
            }
        }
        for ((key, stream), lost) in taken.lost {
            let line = numbered(stream, now_ms, Bytes::from(lost_line(lost)));
            groups.entry(key).or_default().push(line);
        }
        for (key, events) in &mut groups {
            if has_id_filter(key.group.as_str()) {
                for event in events {
                    event.ids.extend(id_hashes(&event.message));
                }
            }
        }
        groups
    }

    /// Writes events of a group. On failure, the error includes the number of events that were
    /// written before it.
    fn write(
        &mut self,
        key: &GroupKey,
        events: &[NumberedEvent],
    ) -> Result<(), (usize, io::Error)> {
        let mut written = 0;
        while written < events.len() {
            let Some(active) = self.active.get_mut(key) else {
                self.start_segment(key).map_err(|error| (written, error))?;
                continue;
            };
            let put = put_some(active, &events[written..], &self.shared.options);
            if put == 0 {
                // The segment is full, so close it. The loop makes progress, because a new segment
                // has room for at least one event.
                self.close(key);
                continue;
            }
            let was_dirty = active.is_dirty;
            let flushed = active.flush(key, &self.shared);
            flushed.map_err(|error| (written, error))?;
            if active.is_dirty && !was_dirty {
                self.unsynced.add(key.clone(), active.seq);
            }
            written += put;
        }
        Ok(())
    }

    /// Creates a group's active segment.
    fn start_segment(&mut self, key: &GroupKey) -> io::Result<()> {
        // The number is not reused if the creation fails.
        self.last_seq += 1;
        let (seq, header) = (self.last_seq, new_header(&self.shared));
        let path = path::segment(&self.shared.dir, key, seq);
        let active = ActiveSegment::create(path, seq, header)?;
        let segment = Segment {
            is_active: true,
            ..Segment::new(header, HEADER_BYTES, StreamTable::default())
        };
        self.shared.index().insert(key, seq, segment);
        self.active.insert(key.clone(), active);
        self.unsynced.add(key.clone(), seq);
        Ok(())
    }

    /// Closes a group's segment. The next event starts a new one.
    fn close(&mut self, key: &GroupKey) {
        let Some(active) = self.active.remove(key) else {
            return;
        };
        if active.table().total().events == 0 {
            self.delete(key, active.seq);
            return;
        }
        let seq = active.seq;
        let sealed = active.seal();
        self.shared.index().close(key, seq);
        if let Err(error) = sealed {
            // The segment is readable without its footer, and recovery closes it at the next start.
            self.log_failure("close", &error);
        }
    }

    /// Closes the active segments that `is_meant` selects. Stops at the time `until_ms`, but closes
    /// at least one.
    fn close_where(&mut self, until_ms: u64, is_meant: impl Fn(&ActiveSegment) -> bool) {
        let meant = self.active.iter().filter(|(_, active)| is_meant(active));
        let keys: Vec<GroupKey> = meant.map(|(key, _)| key.clone()).collect();
        for key in &keys {
            self.close(key);
            if self.shared.clock.monotonic_ms() >= until_ms {
                return;
            }
        }
    }

    /// Runs periodic maintenance.
    fn maintain(&mut self) {
        let shared = Arc::clone(&self.shared);
        let (now, options) = (UnixMs(shared.clock.unix_ms()), &shared.options);
        let monotonic_ms = shared.clock.monotonic_ms();
        if monotonic_ms.saturating_sub(self.synced_ms) >= options.sync_interval_ms {
            self.synced_ms = monotonic_ms;
            let until_ms = monotonic_ms.saturating_add(TEND_MS);
            let is_aged =
                |active: &ActiveSegment| plan::is_aged(active.header.opened_ms, now, options);
            self.close_where(until_ms, is_aged);
            self.unsynced.begin();
        }
        self.is_swept = monotonic_ms.saturating_sub(self.swept_ms) >= SWEEP_MS;
        if self.is_swept {
            self.swept_ms = monotonic_ms;
            let (keys, infos) = shared.index().group_infos();
            for (group, segment) in plan::expired(&infos, now) {
                self.delete(&keys[group], infos[group].segments[segment].seq);
            }
            // Purge deleted events again. If the clock is behind, events written after a deletion
            // can get an ingestion time before the deletion horizon.
            let deleted = shared.index().with_horizons();
            deleted.iter().for_each(|key| self.purge_deleted(key));
        }
        self.sync();
    }

    /// Deletes the segments of a group in which all events were deleted. If the active segment has
    /// deleted events, it is closed, so that it gets no new ones.
    fn purge_deleted(&mut self, key: &GroupKey) {
        let (over, horizon) = {
            let index = self.shared.index();
            (index.behind_horizon(key), index.horizon(key))
        };
        for seq in over {
            self.delete(key, seq);
        }
        let active = self.active.get(key);
        if active.is_some_and(|active| active.header.opened_ms < horizon) {
            self.close(key);
        }
    }

    /// Syncs groups to disk in turn: at least one, and as many as fit into the step's time limit.
    /// The next step first writes new events, and then continues with the remaining groups.
    fn sync(&mut self) {
        let until_ms = self.shared.clock.monotonic_ms().saturating_add(TEND_MS);
        while let Some((key, seq)) = self.unsynced.take() {
            let active = self.active.get_mut(&key);
            let Some(active) = active.filter(|active| active.seq == seq) else {
                // Nothing to sync: the segment was deleted, or it was synced when it was closed.
                // The group's next segment is tracked separately.
                continue;
            };
            if let Err(error) = active.sync() {
                self.unsynced.add(key, seq);
                self.log_failure("sync", &error);
            }
            if self.shared.clock.monotonic_ms() >= until_ms {
                return;
            }
        }
    }

    /// Deletes segments so that there is room for these events.
    fn free_space(&mut self, groups: &BTreeMap<GroupKey, Vec<NumberedEvent>>) {
        let options = &self.shared.options;
        let more = space_estimate::max_growth(groups, options);
        let disk = hearth_node::disk::DiskBudget::new(&self.shared.dir).space();
        let limits = LimitExcess {
            bytes: options.limit_bytes(disk.available_bytes()),
            index_bytes: options.index_bytes,
        };
        let (excess, keys, infos, positions): (_, _, _, Vec<SegmentPosition>) = {
            let index = self.shared.index();
            let excess = index.excess(more, limits);
            if excess == LimitExcess::default() {
                return;
            }
            let (keys, infos) = index.group_infos();
            let positions = plan::surplus(&infos, excess).into_iter().collect();
            (excess, keys, infos, positions)
        };
        if excess.bytes == 0 {
            self.log_index_full(limits.index_bytes);
        }
        debug!(
            segments = positions.len(),
            "the oldest log segments are deleted to free space"
        );
        for (group, segment) in positions {
            self.delete(&keys[group], infos[group].segments[segment].seq);
        }
    }

    /// Deletes a segment. It is removed from the index first, so that readers no longer find it,
    /// and then its file is deleted.
    fn delete(&mut self, key: &GroupKey, seq: u64) {
        if self.active.get(key).is_some_and(|active| active.seq == seq) {
            self.active.remove(key);
        }
        self.shared.index().remove(key, seq);
        let path = path::segment(&self.shared.dir, key, seq);
        if let Err(error) = files::delete(&self.shared.dir, &path) {
            warn!(path = %path.display(), %error, "a log segment cannot be deleted");
        }
    }

    /// Logs a failed operation. The messages are rate-limited, because writes to a full disk fail
    /// many times a second.
    fn log_failure(&mut self, operation: &'static str, error: &io::Error) {
        let now_ms = self.shared.clock.monotonic_ms();
        if is_due(&mut self.warned.failed_write_ms, now_ms, LOG_INTERVAL_MS) {
            error!(operation, %error, "logs cannot be written: the output of functions is lost");
        }
    }

    /// Logs that the in-memory index is full. Segments are then deleted although the disk has
    /// space, and the operator should know why.
    fn log_index_full(&mut self, index_bytes: u64) {
        let now_ms = self.shared.clock.monotonic_ms();
        if is_due(
            &mut self.warned.full_index_ms,
            now_ms,
            LOG_INDEX_INTERVAL_MS,
        ) {
            warn!(
                index_bytes,
                "the log index is full: the oldest logs are deleted although the disk has space"
            );
        }
    }
}

#[cfg(test)]
impl Writer {
    /// Returns the number of groups with data that is not durable.
    pub(crate) fn not_durable(&self) -> usize {
        let active = self.active.values();
        active.filter(|active| active.is_dirty).count()
    }

    /// Returns the time of the last message about a full index.
    pub(crate) fn index_logged_ms(&self) -> Option<u64> {
        self.warned.full_index_ms
    }
}

fn new_header(shared: &SharedStoreState) -> Header {
    Header {
        opened_ms: shared.clock.unix_ms(),
        salt: shared.random.u64(),
    }
}

/// Rate-limits a log message: returns whether `every_ms` has passed since `logged_ms`, and if so
/// sets `logged_ms` to the current time.
fn is_due(logged_ms: &mut Option<u64>, now_ms: u64, every_ms: u64) -> bool {
    let is_due = logged_ms.is_none_or(|logged_ms| now_ms.saturating_sub(logged_ms) >= every_ms);
    if is_due {
        *logged_ms = Some(now_ms);
    }
    is_due
}

/// Adds events to a segment until it is full or has enough buffered data for a write. Returns the
/// number of events added, which is 0 if the segment was already full.
fn put_some(active: &mut ActiveSegment, events: &[NumberedEvent], options: &StoreOptions) -> usize {
    let mut put = 0;
    for event in events {
        if active.pending_bytes() >= FLUSH_BYTES || is_full_for(active, event, options) {
            break;
        }
        active.put(event);
        put += 1;
    }
    put
}

fn is_full_for(active: &ActiveSegment, event: &NumberedEvent, options: &StoreOptions) -> bool {
    let table = active.table();
    let fill = plan::SegmentFill {
        bytes: active.put_end() + table.footer_bytes(),
        table_bytes: table.bytes(),
        is_empty: table.total().events == 0,
    };
    plan::is_full(fill, active.bytes_of(event), options)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_warning_is_logged_once_per_interval() {
        let mut logged_ms = None;
        let output = [5, 6, 14, 15, 16, 25].map(|now_ms| is_due(&mut logged_ms, now_ms, 10));
        assert_eq!(output, [true, false, false, true, false, true]);
    }
}
