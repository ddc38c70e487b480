//! The reader of a RabbitMQ queue (an Amazon MQ broker) for one mapping.
//!
//! ```text
//! connect -> receive and filter (a full batch, or the window is over) -> run
//!     -> acknowledge the messages, or requeue them after a pause
//! ```
//!
//! Batches run one after the other: "For RabbitMQ, the number of concurrent execution environments
//! is limited to 1 per Amazon MQ event source mapping". If the connection closes, the broker
//! retains all unacknowledged messages and redelivers them.

mod connection;

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use hearth_core::Backoff;
use hearth_core::ids::AccountId;
use tokio::time::{Sleep, sleep};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use self::connection::{QueueConsumer, QueueError};
use super::EventSource;
use super::access::SecretReader;
use super::brokers::BrokerOptions;
use super::count::AsyncCounter;
use super::memory::BatchMemoryBudget;
use super::positions::PositionStore;
use super::receiver::{EventReceiver, OutgoingEvent, ResolvedReceiver};
use crate::events::EventRunner;
use crate::events::retry::AttemptOutcome;
use crate::mapping::rabbit::{FailureBackoff, RabbitRules};
use crate::mapping::stream::ShardProgress;

/// Bounds of the pause after a failure of the connection.
const PAUSE_BACKOFF: Backoff = Backoff::from_millis(500, 30_000);
/// Bounds of the pause before a throttled batch is tried again.
const RETRY_BACKOFF: Backoff = Backoff::from_millis(100, 5_000);

/// Reads a RabbitMQ queue for one event source mapping.
#[derive(Debug)]
pub(super) struct Reader {
    events: Arc<EventRunner>,
    receiver: EventReceiver,
    /// The id of the mapping.
    id: String,
    rules: RabbitRules,
    broker: BrokerOptions,
    access: Vec<(String, String)>,
    memory: Arc<BatchMemoryBudget>,
}

/// RabbitMQ messages that are sent to the function in one invocation.
#[derive(Debug, Default)]
struct Batch {
    /// The messages' delivery tags on the connection.
    numbers: Vec<u64>,
    records: Vec<String>,
    /// The total size of the serialized records, in bytes.
    bytes: usize,
}

/// The messages that arrive on one broker connection, with the state for assembling them into
/// batches.
struct IncomingMessages<'a> {
    reader: &'a Reader,
    queue: QueueConsumer,
    /// A message that did not fit into the last batch.
    next: Option<(u64, String)>,
    /// The size of the largest message since the last batch.
    largest: usize,
    /// The number of messages that are too large for an event. They are left unacknowledged, so the
    /// broker keeps them.
    too_large: usize,
}

impl IncomingMessages<'_> {
    /// Waits for the next message that passes the filters. Messages that do not pass are removed
    /// from the queue. Returns `None` if a message is too large for an event.
    async fn receive(&mut self) -> Result<Option<(u64, String)>, QueueError> {
        let rules = &self.reader.rules;
        loop {
            let (number, message) = self.queue.next().await?;
            self.reader.events.metrics.source_messages.inc();
            self.largest = self.largest.max(message.data.len().max(1));
            let Some(record) = rules.record(&message) else {
                self.queue.acknowledge(&[number]).await?;
                continue;
            };
            if RabbitRules::fits(0, record.len()) {
                return Ok(Some((number, record)));
            }
            let (queue, bytes) = (&rules.queue, message.data.len());
            warn!(
                queue,
                bytes, "a message is too large for the event of a function, and stays in its queue"
            );
            self.too_large += 1;
            self.queue.ahead = self.queue.ahead.saturating_sub(1);
            return Ok(None);
        }
    }

    /// Returns the next batch of at most `size` messages. The batch may be empty if a message was
    /// too large for an event.
    async fn batch(&mut self, size: usize) -> Result<Batch, QueueError> {
        let wait = Duration::from_millis(self.reader.rules.wait_ms);
        // Limit the batch to the prefetch count, because the broker sends no more messages until
        // these are acknowledged.
        let size = size.min(usize::from(self.queue.ahead).max(1));
        let mut window: Option<Pin<Box<Sleep>>> = None;
        let mut batch = Batch::default();
        while batch.records.len() < size {
            let next = match (self.next.take(), &mut window) {
                (Some(known), _) => Some(known),
                (None, None) => self.receive().await?,
                (None, Some(window)) => tokio::select! {
                    biased;
                    next = self.receive() => next?,
                    () = window.as_mut() => None,
                },
            };
            let Some((number, record)) = next else { break };
            if !RabbitRules::fits(batch.bytes, record.len()) {
                self.next = Some((number, record));
                break;
            }
            batch.numbers.push(number);
            batch.bytes += record.len() + 1;
            batch.records.push(record);
            window.get_or_insert_with(|| Box::pin(sleep(wait)));
        }
        Ok(batch)
    }

    /// Sets the prefetch count as high as the size of recent messages allows.
    async fn adapt_prefetch(&mut self) -> Result<(), QueueError> {
        match std::mem::take(&mut self.largest) {
            0 => Ok(()),
            largest => {
                let ahead = self.reader.rules.prefetch_count(Some(largest));
                self.queue.set_prefetch(ahead).await
            }
        }
    }

    /// Returns the problem to report in the mapping's last processing result, if there is one.
    fn problem(&self) -> Option<String> {
        let count = self.too_large;
        (count > 0).then(|| {
            format!("{count} messages of the queue are too large for the event of a function (6 MB). Disable the mapping to take them off the queue.")
        })
    }
}

impl Reader {
    pub(super) fn new(
        events: Arc<EventRunner>,
        account: AccountId,
        source: &EventSource,
        broker: BrokerOptions,
        memory: Arc<BatchMemoryBudget>,
    ) -> Self {
        let mapping = &source.mapping;
        Self {
            events,
            receiver: EventReceiver::new(account, source),
            id: mapping.id.clone(),
            rules: RabbitRules::from_mapping(mapping),
            broker,
            access: mapping.access(),
            memory,
        }
    }

    /// Reads the queue until `stop`, and until the batch running at that point has finished.
    pub(super) async fn run(self, readers: Arc<AsyncCounter>, stop: CancellationToken) {
        let Some(_only) = stop.run_until_cancelled(readers.add_below(1)).await else {
            return;
        };
        let (queue, function) = (&self.rules.queue, &self.receiver.key.function);
        let node = self.events.node_id().0;
        info!(queue, %function, node, "this gateway reads a queue of RabbitMQ");
        let (mut pause, mut output) = (PAUSE_BACKOFF.first, None);
        while let Err(error) = self.read(&stop, &mut pause, &mut output).await {
            let what = "a queue of RabbitMQ cannot be read";
            self.receiver.monitor.failure(&self.events, what, &error);
            self.show(&mut output, None, Some(error.to_string())).await;
            stop.run_until_cancelled(sleep(pause)).await;
            pause = PAUSE_BACKOFF.after(pause);
        }
        info!(queue, %function, node, "this gateway no longer reads a queue of RabbitMQ");
    }

    async fn show(
        &self,
        output: &mut Option<ShardProgress>,
        is_ok: Option<bool>,
        problem: Option<String>,
    ) {
        let positions = PositionStore {
            events: &self.events,
            receiver: &self.receiver,
            mapping: &self.id,
        };
        let result = ShardProgress::result(is_ok, problem);
        positions.store_result(output, result).await;
    }

    /// Reads the queue with one connection until `stop`.
    async fn read(
        &self,
        stop: &CancellationToken,
        pause: &mut Duration,
        output: &mut Option<ShardProgress>,
    ) -> Result<(), QueueError> {
        let account = &self.receiver.key.account;
        let opening = async {
            let found = self.wait_until_invocable().await;
            let secrets = SecretReader {
                events: &self.events,
                receiver: &self.receiver,
                role: found.role(),
            };
            QueueConsumer::open(&self.rules, &self.broker, &self.access, secrets).await
        };
        let Some(queue) = stop.run_until_cancelled(opening).await else {
            return Ok(());
        };
        let mut incoming = IncomingMessages {
            reader: self,
            queue: queue?,
            next: None,
            largest: 0,
            too_large: 0,
        };
        *pause = PAUSE_BACKOFF.first;
        self.show(output, None, None).await;
        let mut failures = FailureBackoff::default();
        loop {
            let size = failures.batch_size(&self.rules);
            let receiving = async {
                let reservation = self.memory.take(account, || true).await;
                (reservation, incoming.batch(size).await)
            };
            let Some((mut reservation, batch)) = stop.run_until_cancelled(receiving).await else {
                return Ok(());
            };
            let batch = batch?;
            if batch.records.is_empty() {
                self.show(output, None, incoming.problem()).await;
                incoming.adapt_prefetch().await?;
                continue;
            }
            reservation.fit(batch.bytes);
            let Some(is_ok) = self.invoke(&batch, stop).await else {
                return Ok(());
            };
            let pause_ms = failures.on_batch(is_ok, batch.records.len());
            if is_ok {
                incoming.queue.acknowledge(&batch.numbers).await?;
            }
            self.show(output, Some(is_ok), incoming.problem()).await;
            if !is_ok {
                let pause = sleep(Duration::from_millis(pause_ms));
                stop.run_until_cancelled(pause).await;
                incoming.queue.requeue(&batch.numbers).await?;
            }
            incoming.adapt_prefetch().await?;
        }
    }

    /// Waits until the receiver can accept events.
    async fn wait_until_invocable(&self) -> ResolvedReceiver {
        loop {
            match self.receiver.find(&self.events).await {
                Ok(found) if found.is_invocable() => return found,
                _ => sleep(PAUSE_BACKOFF.first).await,
            }
        }
    }

    /// Runs the function with a batch until it accepts the batch. Returns whether it succeeded, or
    /// `None` after `stop`.
    async fn invoke(&self, batch: &Batch, stop: &CancellationToken) -> Option<bool> {
        let event = self.rules.event(&batch.records);
        let mut pause = RETRY_BACKOFF.first;
        loop {
            // Harmless: `find` logs its failure, and the batch is retried.
            if let Ok(found) = self.receiver.find(&self.events).await {
                let sent = OutgoingEvent {
                    request_id: self.events.functions.node_env.random.uuid(),
                    trace_id: self.events.functions.new_trace_id(),
                    batch: event.clone(),
                    origin: self.receiver.origin(None),
                };
                match self.receiver.run(&self.events, sent, &found).await {
                    (_, Some(response)) => {
                        // RabbitMQ's messages have no ids, so a function cannot report failed ones.
                        let ids = vec![""; batch.records.len()];
                        let outcomes = response.outcomes(&ids, false);
                        return Some(outcomes.retried(ids.len()).count() == 0);
                    }
                    (AttemptOutcome::RecursiveLoop, None) => return Some(false),
                    (_, None) => {}
                }
            }
            stop.run_until_cancelled(sleep(pause)).await?;
            pause = RETRY_BACKOFF.after(pause);
        }
    }
}
