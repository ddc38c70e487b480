//! The only thread that writes the log. It takes all queued operations, writes them, flushes once
//! for all of them (group commit), and only then reports the results. An error terminates the
//! thread. After a failed fsync the contents of the disk are unknown, so the process must exit. On
//! a simulated disk the writer is a task, which waits for the duration of a flush.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use hearth_core::planted::{self, PlantedBug};
use openraft::storage::IOFlushed;
use tokio::sync::mpsc::error::TryRecvError;
use tokio::sync::mpsc::{self};
use tokio::sync::{oneshot, watch};

use super::disk::{KEY_COMMITTED, KEY_PURGED, KEY_VOTE, LogDatabase};
use super::record::{self, KeyValue};
use crate::raft::measurements::Measurements;
use crate::raft::storage::{LogChange, LogKey, Storage};
use crate::raft::types::TypeConfig;

/// Maximum operations queued for the writer. Each is at most one openraft append, so this bounds
/// memory. A full queue applies backpressure to Raft.
pub(super) const QUEUE: usize = 1_024;
/// The maximum number of operations, and of bytes, that are written between two flushes. The limits
/// keep one flush well below an election timeout.
const GROUP_OPS: usize = 512;
const GROUP_BYTES: usize = 4 * 1024 * 1024;

/// An operation that the log store requests from the writer.
pub(super) enum WriteOp {
    /// Write entries; `callback` runs when they are durable.
    Append {
        values: Vec<KeyValue>,
        last: u64,
        callback: IOFlushed<TypeConfig>,
    },
    /// Write the vote, and make it durable.
    Vote(Vec<u8>, ResultSender),
    /// Write the committed marker. It becomes durable with the next flush.
    Committed(Option<Vec<u8>>),
    /// Delete all entries after this one, and make that durable.
    TruncateAfter(Option<u64>, ResultSender),
    /// Write the purge marker and make it durable. Delete the entries some time later.
    Purge {
        mark: Vec<u8>,
        upto: u64,
        done: ResultSender,
    },
    /// Flush and exit.
    Stop(ResultSender),
}

pub(super) type ResultSender = oneshot::Sender<io::Result<()>>;

/// A caller that is notified once its operation is durable.
enum Waiter {
    Append(IOFlushed<TypeConfig>),
    Done(ResultSender),
}

impl Waiter {
    fn notify(self, result: io::Result<()>) {
        match self {
            Self::Append(callback) => callback.io_completed(result),
            // Ignore a send failure: the caller has cancelled its request, but the write is still
            // valid.
            Self::Done(done) => drop(done.send(result)),
        }
    }
}

/// The result of taking the next group of operations from the writer's queue.
enum DequeuedOps {
    Group(VecDeque<WriteOp>),
    Nothing,
    Closed,
}

/// The work that remains after a group of operations has been written: whether to flush, which
/// callers to notify, and whether to stop.
struct PostWriteWork {
    waiters: Vec<Waiter>,
    flush: bool,
    stop: bool,
}

impl PostWriteWork {
    fn of(group: &VecDeque<WriteOp>) -> Self {
        Self {
            waiters: Vec::with_capacity(group.len()),
            flush: group.iter().any(|op| !matches!(op, WriteOp::Committed(_))),
            stop: group.iter().any(|op| matches!(op, WriteOp::Stop(_))),
        }
    }
}

pub(super) struct Writer {
    disk: LogDatabase,
    queue: mpsc::Receiver<WriteOp>,
    /// The index of the last entry that has been written to the database, and so can be read from
    /// it.
    written: watch::Sender<Option<u64>>,
    fatal: watch::Sender<Option<String>>,
    /// Records the duration of each flush, from which election timeouts are derived.
    measurements: Arc<Measurements>,
    /// The index up to which purged entries still have to be deleted from the database.
    purging: Option<u64>,
    /// The key at which deletion of purged entries continues. Everything before it is already
    /// deleted.
    purged_from: LogKey,
    /// Changes from the current group of operations that have not been written to the database yet.
    batch: Vec<LogChange>,
    batch_last: Option<u64>,
    batch_bytes: usize,
    /// The newest commit marker in the current group of operations. It is written only once, after
    /// the group's entries.
    committed: Option<Option<Vec<u8>>>,
}

impl Writer {
    /// Creates the writer of the log on `disk`, which starts with entry `first`.
    pub(super) fn new(
        disk: LogDatabase,
        first: u64,
        queue: mpsc::Receiver<WriteOp>,
        written: watch::Sender<Option<u64>>,
        fatal: watch::Sender<Option<String>>,
        measurements: Arc<Measurements>,
    ) -> Self {
        Self {
            disk,
            queue,
            written,
            fatal,
            measurements,
            purging: None,
            purged_from: record::key(first, 0),
            batch: Vec::new(),
            batch_last: None,
            batch_bytes: 0,
            committed: None,
        }
    }

    /// Runs until the writer is stopped, all senders are dropped, or a write fails. Blocks.
    pub(super) fn run(mut self) {
        loop {
            let group = match self.take_queued() {
                DequeuedOps::Group(group) => group,
                DequeuedOps::Nothing => match self.queue.blocking_recv() {
                    Some(op) => VecDeque::from([op]),
                    None => return,
                },
                DequeuedOps::Closed => return,
            };
            let mut after = PostWriteWork::of(&group);
            let written = self.write(group, &mut after);
            let synced = written.and_then(|()| self.sync(after.flush));
            if self.finish(after, &synced) {
                return;
            }
        }
    }

    /// Does the same as [`Writer::run`], on a disk with flushes that take simulated time.
    pub(super) async fn run_simulated(mut self, storage: Arc<dyn Storage>) {
        loop {
            let group = match self.take_queued() {
                DequeuedOps::Group(group) => group,
                DequeuedOps::Nothing => match self.queue.recv().await {
                    Some(op) => VecDeque::from([op]),
                    None => return,
                },
                DequeuedOps::Closed => return,
            };
            let mut after = PostWriteWork::of(&group);
            let written = self.write(group, &mut after);
            if planted::is_planted(PlantedBug::AcknowledgedBeforeFsync) {
                for waiter in std::mem::take(&mut after.waiters) {
                    waiter.notify(Ok(()));
                }
            }
            if after.flush
                && let Some(pause) = storage.simulated_sync()
            {
                let started = self.measurements.flush_start();
                tokio::time::sleep(pause).await;
                self.measurements.flushed(started);
            }
            let synced = written.and_then(|()| self.sync(after.flush));
            if self.finish(after, &synced) {
                return;
            }
        }
    }

    /// Takes the next group of operations from the queue. If the queue is empty but purged entries
    /// remain to be deleted, returns an empty group so that the deletion continues.
    // Harmless: the queue is empty or closed, and a closed one is reported once it is drained.
    fn take_queued(&mut self) -> DequeuedOps {
        let mut group = VecDeque::new();
        let mut bytes = 0;
        while group.len() < GROUP_OPS && bytes < GROUP_BYTES {
            let op = match self.queue.try_recv() {
                Ok(op) => op,
                Err(TryRecvError::Disconnected) if group.is_empty() => return DequeuedOps::Closed,
                Err(_) if group.is_empty() && self.purging.is_none() => {
                    return DequeuedOps::Nothing;
                }
                Err(_) => break,
            };
            if let WriteOp::Append { values, .. } = &op {
                bytes += values.iter().map(|(_, value)| value.len()).sum::<usize>();
            }
            group.push_back(op);
        }
        DequeuedOps::Group(group)
    }

    /// Writes a group of operations in order. Every operation's caller is added to `after.waiters`,
    /// even if a write fails.
    fn write(&mut self, group: VecDeque<WriteOp>, after: &mut PostWriteWork) -> io::Result<()> {
        let mut result = Ok(());
        for op in group {
            let written = self.write_one(op, &mut after.waiters);
            result = result.and(written);
        }
        result?;
        self.apply_batch()?;
        match self.committed.take() {
            Some(mark) => self
                .disk
                .engine
                .set_marks(&[(KEY_COMMITTED, mark.as_deref())]),
            None => Ok(()),
        }
    }

    /// Syncs the written operations to disk, if `flush` is set.
    fn sync(&self, flush: bool) -> io::Result<()> {
        if flush {
            let started = self.measurements.flush_start();
            self.disk.engine.sync()?;
            self.measurements.flushed(started);
        }
        Ok(())
    }

    /// Notifies the callers of a group of operations, and only then deletes purged entries, because
    /// no caller waits for that. Returns whether the writer must stop.
    fn finish(&mut self, after: PostWriteWork, synced: &io::Result<()>) -> bool {
        let is_last = after.stop || synced.is_err();
        self.notify(after.waiters, synced);
        if is_last {
            return true;
        }
        let purged = self.purge_step();
        self.notify(Vec::new(), &purged);
        purged.is_err()
    }

    /// Sends the result of a group commit to all of its callers. An error is also reported as fatal
    /// for the process.
    fn notify(&self, waiters: Vec<Waiter>, result: &io::Result<()>) {
        if let Err(error) = result {
            let reason = format!("raft log cannot be written: {error}");
            tracing::error!(%error, "raft log cannot be written");
            self.fatal.send_replace(Some(reason));
        }
        for waiter in waiters {
            waiter.notify(match result {
                Ok(()) => Ok(()),
                Err(error) => Err(io::Error::new(error.kind(), error.to_string())),
            });
        }
    }

    fn write_one(&mut self, op: WriteOp, waiters: &mut Vec<Waiter>) -> io::Result<()> {
        match op {
            WriteOp::Append {
                values,
                last,
                callback,
            } => {
                waiters.push(Waiter::Append(callback));
                self.add_to_batch(values, last)
            }
            WriteOp::Vote(vote, done) => {
                waiters.push(Waiter::Done(done));
                // Write the pending entries first, because a vote must not become durable before
                // the entries that were queued ahead of it.
                self.apply_batch()?;
                if planted::is_planted(PlantedBug::VoteNotPersisted) {
                    return Ok(());
                }
                self.disk.engine.set_marks(&[(KEY_VOTE, Some(&vote))])
            }
            WriteOp::Committed(mark) => {
                self.committed = Some(mark);
                Ok(())
            }
            WriteOp::TruncateAfter(last, done) => {
                waiters.push(Waiter::Done(done));
                self.apply_batch()?;
                self.disk.delete_after(last)?;
                self.written
                    .send_modify(|written| *written = (*written).min(last));
                Ok(())
            }
            WriteOp::Purge { mark, upto, done } => {
                waiters.push(Waiter::Done(done));
                self.apply_batch()?;
                self.disk.engine.set_marks(&[(KEY_PURGED, Some(&mark))])?;
                self.purging = self.purging.max(Some(upto));
                Ok(())
            }
            WriteOp::Stop(done) => {
                waiters.push(Waiter::Done(done));
                Ok(())
            }
        }
    }

    fn add_to_batch(&mut self, values: Vec<KeyValue>, last: u64) -> io::Result<()> {
        for (key, value) in values {
            self.batch_bytes += value.len();
            self.batch.push((key, Some(value)));
        }
        self.batch_last = Some(last);
        if self.batch_bytes >= GROUP_BYTES {
            self.apply_batch()?;
        }
        Ok(())
    }

    fn apply_batch(&mut self) -> io::Result<()> {
        let Some(last) = self.batch_last.take() else {
            return Ok(());
        };
        self.batch_bytes = 0;
        self.disk.engine.write(std::mem::take(&mut self.batch))?;
        self.written.send_replace(Some(last));
        Ok(())
    }

    /// Deletes one batch of purged entries. No flush is needed: the purge marker is already
    /// durable, so entries that reappear after a crash are deleted again at the next start.
    fn purge_step(&mut self) -> io::Result<()> {
        let Some(upto) = self.purging else {
            return Ok(());
        };
        if let Some(next) = self.disk.delete_step(self.purged_from, upto)? {
            self.purged_from = next;
        } else {
            self.purged_from = record::key(upto.saturating_add(1), 0);
            self.purging = None;
        }
        Ok(())
    }
}
