//! The reader of one shard. `crate::mapping::stream::ShardLanes` makes the decisions, and
//! this loop executes them.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::{BoxFuture, pending};
use futures::stream::FuturesUnordered;
use hearth_core::error::Result;
use hearth_core::ids::MonotonicMs;
use hearth_core::store::Conflict;
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use super::Stream;
use super::feed::{FeedPage, ShardFeed};
use crate::mapping::metrics::Activity;
use crate::mapping::stream::{BatchJob, BatchOutcome, ShardLanes, ShardPosition, ShardProgress};
use crate::sources::memory::MemoryReservation;

/// The minimum interval between two writes of a shard's position, in milliseconds. If this gateway
/// dies, the records processed since the last write may be processed again.
const STORE_EVERY_MS: u64 = 1_000;
/// The maximum time that the reader's loop sleeps. It is used when no timer is due earlier.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// Why the reader of a shard exited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReaderExit {
    /// All records of the shard are processed.
    Shard,
    /// The reader was stopped, the shard no longer exists, or another gateway reads it.
    Reader,
}

/// A pending write of a shard's position. The outer error is a failure of the controllers, and the
/// inner one is a write conflict.
type StorePositionFuture =
    BoxFuture<'static, (ShardProgress, Result<std::result::Result<u64, Conflict>>)>;

pub(super) struct ShardReader {
    stream: Arc<Stream>,
    shard: Arc<str>,
    lanes: ShardLanes,
    /// The stored position, and its revision.
    stored: (Option<u64>, ShardProgress),
    stored_at: MonotonicMs,
    storing: Option<StorePositionFuture>,
    reading: Option<BoxFuture<'static, (ShardFeed, FeedPage)>>,
    /// The source of the shard's records. It is `None` while a read is in progress.
    feed: Option<ShardFeed>,
    /// Whether no records are in memory.
    is_idle: Arc<AtomicBool>,
    /// The memory reservation for the records that are in memory.
    reservation: Option<MemoryReservation>,
    running: FuturesUnordered<BoxFuture<'static, (BatchJob, BatchOutcome)>>,
    /// Whether this reader has lost the shard and must exit.
    is_lost: bool,
}

impl ShardReader {
    pub(super) fn new(
        stream: Arc<Stream>,
        shard: &str,
        revision: Option<u64>,
        progress: ShardProgress,
    ) -> Self {
        let shard: Arc<str> = shard.into();
        let is_idle = Arc::new(AtomicBool::new(true));
        let feed = ShardFeed::new(&stream, &shard, &is_idle, progress.position.clone());
        Self {
            feed: Some(feed),
            is_idle,
            lanes: ShardLanes::new(Arc::clone(&stream.rules), progress.clone()),
            stored: (revision, progress),
            stored_at: stream.events.functions.now(),
            storing: None,
            reading: None,
            reservation: None,
            running: FuturesUnordered::new(),
            is_lost: false,
            shard,
            stream,
        }
    }

    /// Reads the shard until its end or until `stop` is cancelled. Running batches are finished
    /// first.
    pub(super) async fn run(mut self, stop: CancellationToken) -> (String, ReaderExit) {
        loop {
            let is_stopped = stop.is_cancelled() || self.is_lost;
            if !is_stopped {
                self.begin();
            }
            let is_over = self.running.is_empty() && (is_stopped || self.lanes.is_finished());
            if is_over {
                break;
            }
            self.store(STORE_EVERY_MS);
            let wait = self.wait(is_stopped);
            tokio::select! {
                biased;
                Some((job, verdict)) = self.running.next() => {
                    self.lanes.complete_job(job, verdict, self.stream.now());
                    self.fit();
                }
                (progress, result) = await_optional(&mut self.storing) => {
                    self.on_stored(progress, result);
                }
                (feed, page) = await_optional(&mut self.reading), if !is_stopped => self.take(feed, page),
                () = stop.cancelled(), if !is_stopped => {}
                () = tokio::time::sleep(wait) => {}
            }
        }
        // Loop twice: first to finish a write of the position that is in progress, then to write
        // the final position.
        for _ in 0..2 {
            self.store(0);
            if self.storing.is_some() {
                let (progress, result) = await_optional(&mut self.storing).await;
                self.on_stored(progress, result);
            }
        }
        let is_finished = self.lanes.is_finished() && !self.is_lost;
        let completed = if is_finished {
            ReaderExit::Shard
        } else {
            ReaderExit::Reader
        };
        debug!(stream = self.stream.arn, shard = %self.shard, ?completed, "a shard is no longer read");
        (self.shard.to_string(), completed)
    }

    /// Starts the batches that are due, and the next read.
    fn begin(&mut self) {
        while let Some(job) = self.lanes.next(self.stream.now()) {
            let work = Arc::clone(&self.stream).work(Arc::clone(&self.shard), job);
            self.running.push(Box::pin(work));
        }
        if self.lanes.has_capacity()
            && let Some(feed) = self.feed.take()
        {
            self.reading = Some(Box::pin(feed.next()));
        }
    }

    fn take(&mut self, feed: ShardFeed, page: FeedPage) {
        let (records, reservation, is_last) = match page {
            FeedPage::Records(records, reservation) => (records, reservation, false),
            FeedPage::Last(records, reservation) => (records, reservation, true),
            FeedPage::Missing => {
                warn!(stream = self.stream.arn, shard = %self.shard, "a shard no longer exists");
                self.is_lost = true;
                return;
            }
        };
        self.lanes.take(records, self.stream.now());
        if is_last {
            self.lanes.end();
        }
        self.feed = Some(feed);
        // The previous reservation is released, because the new one covers those records too.
        self.reservation = Some(reservation);
        self.fit();
    }

    fn fit(&mut self) {
        self.is_idle.store(self.lanes.bytes() == 0, Relaxed);
        if let Some(reservation) = &mut self.reservation {
            reservation.fit(self.lanes.bytes());
        }
    }

    /// Starts storing the position if it has moved and at least `every_ms` has passed since the
    /// last write.
    fn store(&mut self, every_ms: u64) {
        let progress = self.lanes.progress();
        let waited_ms = self.stream.events.functions.now().since(self.stored_at);
        let is_due = waited_ms >= every_ms;
        if self.is_lost || !is_due || self.storing.is_some() || progress == self.stored.1 {
            return;
        }
        let (stream, shard) = (Arc::clone(&self.stream), Arc::clone(&self.shard));
        let revision = self.stored.0;
        let storing = async move {
            let positions = stream.positions();
            let result = positions.store(&shard, revision, Some(&progress)).await;
            (progress, result)
        };
        self.storing = Some(Box::pin(storing));
    }

    fn on_stored(
        &mut self,
        progress: ShardProgress,
        result: Result<std::result::Result<u64, Conflict>>,
    ) {
        self.stored_at = self.stream.events.functions.now();
        let (stream, shard) = (&self.stream.arn, &self.shard);
        match result {
            Ok(Ok(revision)) => {
                // Harmless: this is only a metric, and the positions in a topic are numbers.
                if self.stream.topic.is_some()
                    && let ShardPosition::After(offset) = &progress.position
                    && let Ok(offset) = offset.parse::<i64>()
                {
                    self.stream.count(Activity::Committed {
                        partition: &self.shard,
                        next: offset.saturating_add(1),
                    });
                }
                self.stored = (Some(revision), progress);
            }
            Ok(Err(_)) => {
                debug!(stream, %shard, "another gateway reads a shard");
                self.is_lost = true;
            }
            Err(error) => {
                self.stream.count(Activity::CommitFailed);
                let what = "the position in a shard cannot be stored";
                self.stream.receiver.monitor.warn(what, &error);
            }
        }
    }

    /// Returns how long the reader's loop may sleep before a batch or a write of the position may
    /// be due.
    fn wait(&self, is_stopped: bool) -> Duration {
        let now = self.stream.now();
        let batch_ms = self.lanes.wait_ms(now).filter(|_| !is_stopped);
        let is_moved =
            !self.is_lost && self.storing.is_none() && self.lanes.progress() != self.stored.1;
        let stored_ms = now.monotonic.since(self.stored_at);
        let store_ms = is_moved.then(|| STORE_EVERY_MS.saturating_sub(stored_ms));
        let wait_ms = batch_ms.into_iter().chain(store_ms).min();
        wait_ms.map_or(WAIT_MAX, |ms| {
            Duration::from_millis(ms.max(1)).min(WAIT_MAX)
        })
    }
}

/// Awaits the future if there is one, and then clears the option.
async fn await_optional<T>(future: &mut Option<BoxFuture<'static, T>>) -> T {
    let result = match future {
        Some(future) => future.await,
        None => pending().await,
    };
    *future = None;
    result
}
