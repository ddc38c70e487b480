//! The reader of a stream (DynamoDB Streams, Kinesis) or of a topic (Apache Kafka) for one mapping.
//!
//! - here: the shards to read, each after its parents;
//! - `shard`: the reader of one shard, which drives `crate::mapping::stream::Lanes`;
//! - `feed`: the records of a shard;
//! - `server`: the servers of streams, and `kafka` the connection to a topic;
//! - `work`: runs of the function, and the on-failure destination.

pub(crate) mod client;
mod feed;
#[cfg_attr(not(feature = "brokers"), path = "without_kafka.rs")]
mod kafka;
mod server;
mod shard;
mod work;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use hearth_core::Backoff;
use hearth_core::error::Error;
use hearth_core::ids::{AccountId, UnixMs};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tracing::info;

use self::kafka::Topic;
use self::server::ReadError;
use self::shard::{ReaderExit, ShardReader};
use super::EventSource;
use super::brokers::BrokerOptions;
use super::count::AsyncCounter;
use super::memory::BatchMemoryBudget;
use super::positions::{PositionStore, StoredPosition};
use super::receiver::EventReceiver;
use crate::events::EventRunner;
use crate::mapping::Mapping;
use crate::mapping::metrics::Activity;
use crate::mapping::stream::{
    ClockReading, RecordOrigin, SOURCE, Shard, ShardPosition, ShardProgress, StreamRules, next,
};

/// The interval between shard listings. Shards are also listed when one ends.
const LIST_EVERY: Duration = Duration::from_secs(20);
/// The interval between shard listings while no shard is being read. It is short because a new
/// stream gets its first shard soon.
const LIST_SOON: Duration = Duration::from_secs(1);
/// Bounds of the pause after a failure.
const PAUSE_BACKOFF: Backoff = Backoff::from_millis(500, 30_000);

/// A stream with the mapping that reads it.
#[derive(Debug)]
pub(super) struct Stream {
    events: Arc<EventRunner>,
    mapping: Arc<Mapping>,
    receiver: EventReceiver,
    /// The ARN of the stream, or the name of a Kafka topic.
    arn: String,
    rules: Arc<StreamRules>,
    memory: Arc<BatchMemoryBudget>,
    /// The topic, if the source is a cluster of Apache Kafka.
    topic: Option<Topic>,
}

/// The reason why the shards of a stream could not be listed.
#[derive(Debug, thiserror::Error)]
enum ShardListError {
    #[error("the function cannot be found")]
    NoFunction,
    #[error("{0}")]
    Server(#[from] ReadError),
    #[error("{0}")]
    Controllers(#[from] Error),
}

impl Stream {
    pub(super) fn new(
        events: Arc<EventRunner>,
        account: AccountId,
        source: &EventSource,
        broker: Option<BrokerOptions>,
        memory: Arc<BatchMemoryBudget>,
    ) -> Self {
        let mapping = &source.mapping;
        let topic = broker.map(|broker| Topic::new(mapping, broker));
        let topic_name = topic.as_ref().map(|topic| topic.rules.name.clone());
        Self {
            events,
            receiver: EventReceiver::new(account, source),
            arn: topic_name
                .or_else(|| mapping.source_arn.clone())
                .unwrap_or_default(),
            rules: Arc::new(StreamRules::from_mapping(mapping)),
            topic,
            mapping: Arc::clone(mapping),
            memory,
        }
    }

    fn count(&self, activity: Activity<'_>) {
        self.receiver.monitor.count(&self.events, activity);
    }

    fn now(&self) -> ClockReading {
        ClockReading {
            monotonic: self.events.functions.now(),
            unix: UnixMs(self.events.functions.unix_ms()),
        }
    }

    fn origin<'s>(&'s self, shard: &'s str, role: &'s str) -> RecordOrigin<'s> {
        RecordOrigin {
            source_arn: &self.arn,
            shard,
            role,
        }
    }

    /// Reads the shards until `stop` is cancelled, then waits for running batches to finish. It
    /// starts only after an earlier reader of the same mapping has finished, so that records are
    /// processed in order.
    pub(super) async fn run(self, readers: Arc<AsyncCounter>, stop: CancellationToken) {
        let Some(_only) = stop.run_until_cancelled(readers.add_below(1)).await else {
            return;
        };
        let stream = Arc::new(self);
        let (function, node) = (&stream.receiver.key.function, stream.events.node_id().0);
        info!(stream = stream.arn, %function, node, "this gateway reads a stream");
        let mut readers = ShardReaders::default();
        let (mut pause, mut output) = (PAUSE_BACKOFF.first, None);
        while !stop.is_cancelled() {
            let was_shown = output.is_some();
            let wait = match stream
                .start_next_shards(&mut readers, was_shown, &stop)
                .await
            {
                Ok(()) => {
                    (pause, output) = (PAUSE_BACKOFF.first, None);
                    if readers.reading.is_empty() {
                        LIST_SOON
                    } else {
                        LIST_EVERY
                    }
                }
                Err(error) => {
                    let what = "the shards of a stream cannot be read";
                    stream
                        .receiver
                        .monitor
                        .failure(&stream.events, what, &error);
                    if let ShardListError::Server(error) = error {
                        let problem = ShardProgress::result(None, Some(error.to_string()));
                        stream.positions().store_result(&mut output, problem).await;
                    }
                    let wait = pause;
                    pause = PAUSE_BACKOFF.after(pause);
                    wait
                }
            };
            tokio::select! {
                () = stop.cancelled() => {}
                () = tokio::time::sleep(wait) => {}
                Some(completed) = readers.tasks.join_next() => {
                    // Harmless: a task fails only by a panic, which the panic hook has logged.
                    if !readers.end(completed.ok()) {
                        // A shard's reader exited before the shard's end. Pause before restarting
                        // it, because it may exit again immediately.
                        tokio::time::sleep(PAUSE_BACKOFF.first).await;
                    }
                }
            }
        }
        while readers.tasks.join_next().await.is_some() {}
        info!(stream = stream.arn, %function, node, "this gateway no longer reads a stream");
    }

    /// Starts readers for the shards that are ready to be read. `was_shown` says whether the
    /// mapping's status still shows an error from an earlier attempt to list the shards.
    async fn start_next_shards(
        self: &Arc<Self>,
        readers: &mut ShardReaders,
        was_shown: bool,
        stop: &CancellationToken,
    ) -> Result<(), ShardListError> {
        let found = self.receiver.find(&self.events).await;
        let found = found.map_err(|_| ShardListError::NoFunction)?;
        let listed = self.shards(found.role()).await?;
        // Reload the stored positions, because another gateway may have read the shards in the
        // meantime.
        let known = self.positions().all().await?;
        let is_new = readers.reading.is_empty();
        if let Some((revision, _)) = known.get(SOURCE).filter(|_| is_new || was_shown) {
            // Clear the source's problem from the mapping's status, since listing the shards
            // succeeded. The readers of shards report their own problems.
            // Harmless: the status is only displayed.
            drop(self.positions().store(SOURCE, Some(*revision), None).await);
        }
        let is_end = |(_, (_, progress)): &(&String, &StoredPosition)| {
            progress.position == ShardPosition::End
        };
        let completed = known.iter().filter(is_end).map(|(id, _)| id.clone());
        let completed: BTreeSet<String> = completed.collect();
        for shard in next(&listed, &readers.reading, &completed) {
            let (revision, progress) = match known.get(&shard.id).cloned() {
                Some((revision, progress)) => (Some(revision), progress),
                None => match self.first(&shard.id, found.role()).await {
                    Ok(position) => self.initial_progress(&shard.id, position).await?,
                    Err(error) => {
                        let what = "the first position in a shard is not known";
                        self.receiver.monitor.failure(&self.events, what, &error);
                        continue;
                    }
                },
            };
            let reader = ShardReader::new(Arc::clone(self), &shard.id, revision, progress);
            readers.reading.insert(shard.id.clone());
            readers.tasks.spawn(reader.run(stop.clone()));
        }
        self.delete_stale_positions(&listed, &known).await;
        Ok(())
    }

    fn positions(&self) -> PositionStore<'_> {
        PositionStore {
            events: &self.events,
            receiver: &self.receiver,
            mapping: &self.mapping.id,
        }
    }

    /// Returns the starting progress for a shard that was never read. For a Kafka topic, the
    /// starting offset is stored immediately, so that a later reader starts at the same offset.
    async fn initial_progress(
        &self,
        shard: &str,
        position: ShardPosition,
    ) -> Result<(Option<u64>, ShardProgress), Error> {
        let progress = ShardProgress {
            position,
            is_ok: None,
            problem: None,
        };
        if !matches!(progress.position, ShardPosition::After(_)) {
            return Ok((None, progress));
        }
        let stored = self.positions().store(shard, None, Some(&progress)).await?;
        // Harmless: a write conflict means that another gateway reads the shard, so this shard's
        // reader will exit soon.
        Ok((stored.ok(), progress))
    }

    /// Deletes the stored positions of finished shards that the stream no longer lists. Nothing is
    /// deleted if the list is empty, because that may be a server error.
    async fn delete_stale_positions(
        &self,
        listed: &[Shard],
        known: &BTreeMap<String, StoredPosition>,
    ) {
        let listed: BTreeSet<&String> = listed.iter().map(|shard| &shard.id).collect();
        let is_removed = |(id, (_, progress)): &(&String, &StoredPosition)| {
            progress.position == ShardPosition::End && !listed.is_empty() && !listed.contains(id)
        };
        for (id, (revision, _)) in known.iter().filter(is_removed) {
            // Harmless: the deletion is tried again after the next listing.
            drop(self.positions().store(id, Some(*revision), None).await);
        }
    }
}

#[derive(Debug, Default)]
struct ShardReaders {
    reading: BTreeSet<String>,
    tasks: JoinSet<(String, ReaderExit)>,
}

impl ShardReaders {
    /// Records that a reader exited. Returns whether the shard has ended.
    fn end(&mut self, completed: Option<(String, ReaderExit)>) -> bool {
        let Some((shard, completed)) = completed else {
            // The task panicked, so its shard is unknown and cannot be restarted. The shard is read
            // again when the mapping's reader is replaced.
            return false;
        };
        self.reading.remove(&shard);
        completed == ReaderExit::Shard
    }
}
