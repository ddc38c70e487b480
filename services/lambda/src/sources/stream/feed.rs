//! Reads the records of one shard, page by page.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tracing::{debug, warn};

use super::server::ReadError;
use super::{PAUSE_BACKOFF, Stream};
use crate::mapping::metrics::Activity;
use crate::mapping::stream::{ReadPacer, Record, ShardPosition, ShardProgress};
use crate::sources::memory::MemoryReservation;
use crate::sources::stream::client::RECORDS_WAIT;

/// The message that is logged when the stream no longer has the records at a stored position.
const NO_POSITION: &str =
    "a stream no longer has the record that was read last, so its oldest records are next";

/// The read cursor in a shard.
#[derive(Debug)]
pub(super) struct ShardFeed {
    stream: Arc<Stream>,
    shard: Arc<str>,
    position: ShardPosition,
    iterator: Option<String>,
    pace: ReadPacer,
    /// The pause before the next request.
    pause: Duration,
    /// Whether no records of the shard are in memory.
    is_idle: Arc<AtomicBool>,
}

/// The next part of a shard.
#[derive(Debug)]
pub(super) enum FeedPage {
    /// A page of records, possibly empty, with their memory reservation.
    Records(Vec<Record>, MemoryReservation),
    /// The last page of the shard's records, with their memory reservation.
    Last(Vec<Record>, MemoryReservation),
    /// The shard no longer exists.
    Missing,
}

impl ShardFeed {
    pub(super) fn new(
        stream: &Arc<Stream>,
        shard: &Arc<str>,
        is_idle: &Arc<AtomicBool>,
        position: ShardPosition,
    ) -> Self {
        // Apache Kafka clusters always long-poll, however quickly they respond.
        let wait = stream
            .topic
            .as_ref()
            .map_or(RECORDS_WAIT, |_| Duration::ZERO);
        Self {
            stream: Arc::clone(stream),
            shard: Arc::clone(shard),
            position,
            iterator: None,
            pace: ReadPacer::new(u64::try_from(wait.as_millis()).unwrap_or(u64::MAX)),
            pause: Duration::ZERO,
            is_idle: Arc::clone(is_idle),
        }
    }

    /// Reads the next page, retrying for as long as it takes. Nothing is read while the function
    /// cannot be invoked.
    pub(super) async fn next(mut self) -> (Self, FeedPage) {
        let stream = Arc::clone(&self.stream);
        let (mut pause, mut output) = (PAUSE_BACKOFF.first, None);
        tokio::time::sleep(std::mem::take(&mut self.pause)).await;
        loop {
            let found = match stream.receiver.find(&stream.events).await {
                Ok(found) if found.is_invocable() => found,
                _ => {
                    debug!(function = %stream.receiver.key.function, "the function cannot be invoked now");
                    tokio::time::sleep(PAUSE_BACKOFF.first).await;
                    continue;
                }
            };
            let is_idle = Arc::clone(&self.is_idle);
            let reservation = stream
                .memory
                .take(&stream.receiver.key.account, || is_idle.load(Relaxed))
                .await;
            let error = match self.read(found.role()).await {
                Ok((records, is_last)) => {
                    if output.is_some() {
                        let works = ShardProgress::result(None, None);
                        stream.positions().store_result(&mut output, works).await;
                    }
                    let page = if is_last {
                        FeedPage::Last
                    } else {
                        FeedPage::Records
                    };
                    return (self, page(records, reservation));
                }
                Err(error) => error,
            };
            drop(reservation);
            if error.is_resource_not_found() {
                return (self, FeedPage::Missing);
            }
            let (monitor, cause) = (&stream.receiver.monitor, format!("{}: {error}", self.shard));
            monitor.failure(&stream.events, "a shard cannot be read", &cause);
            if stream.topic.is_some() {
                // Show the error in the mapping's status, because a Kafka user may be allowed to
                // list the topic's partitions but not to read them.
                let problem = ShardProgress::result(None, Some(error.to_string()));
                stream.positions().store_result(&mut output, problem).await;
            }
            tokio::time::sleep(pause).await;
            pause = PAUSE_BACKOFF.after(pause);
        }
    }

    /// Returns the next records, and whether they are the last ones of the shard. After an error
    /// the next call starts with a new iterator.
    async fn read(&mut self, role: &str) -> Result<(Vec<Record>, bool), ReadError> {
        let (stream, shard) = (Arc::clone(&self.stream), Arc::clone(&self.shard));
        let iterator = match self.iterator.take() {
            Some(known) => Some(known),
            None => self.iterator_at(&shard, role).await?,
        };
        let Some(iterator) = iterator else {
            return Ok((Vec::new(), true));
        };
        let started = stream.events.functions.now();
        let page = stream.records(&shard, role, &iterator).await;
        if let Err(error) = &page
            && error.is_offset_not_found()
        {
            warn!(stream = stream.arn, %shard, %error, "{NO_POSITION}");
            self.position = ShardPosition::Oldest;
        }
        let (records, next) = page?;
        if let Some(last) = records.last() {
            self.position = ShardPosition::After(last.sequence.clone());
        }
        let took_ms = stream.events.functions.now().since(started);
        self.pause = Duration::from_millis(self.pace.pause_ms(records.len(), took_ms));
        stream
            .events
            .metrics
            .source_messages
            .inc_by(records.len() as u64);
        let polled = || {
            records
                .iter()
                .filter(|one| !stream.rules.is_before_start(one))
        };
        stream.count(Activity::Polled {
            records: polled().count(),
            filtered: polled().filter(|one| one.json.is_empty()).count(),
            bytes: polled().map(|one| one.json.len()).sum(),
        });
        let is_last = next.is_none();
        self.iterator = next;
        Ok((records, is_last))
    }

    async fn iterator_at(&mut self, shard: &str, role: &str) -> Result<Option<String>, ReadError> {
        match self.stream.iterator(shard, role, &self.position).await {
            Err(error)
                if error.is_position_not_found() && self.position != ShardPosition::Oldest =>
            {
                warn!(stream = self.stream.arn, shard, %error, "{NO_POSITION}");
                self.position = ShardPosition::Oldest;
                self.stream.iterator(shard, role, &self.position).await
            }
            response => response,
        }
    }
}
