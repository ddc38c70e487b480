//! The reader of a queue (SQS) for one mapping.
//!
//! ```text
//! a slot, a run slot and memory -> receive and filter (a full batch, or the window is over)
//!     -> run -> delete the processed messages
//! ```
//!
//! While the queue has a backlog, a slot deletes one batch and receives the next in one step.
//!
//! Messages that the function did not process stay in the queue. They are hidden until the queue's
//! visibility timeout expires, and are then received again. The queue's own redrive policy says how
//! often. A throttle does not count as one of these receives: the batch waits here for as long as
//! it is hidden, and nothing more is received until the batch has its next run slot. While the
//! workers are full, `hold` keeps the batch hidden.

mod hold;

use std::mem;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use hearth_aws_client::{RECEIVED_MAX, ServiceError};
use hearth_core::Backoff;
use hearth_core::events::FunctionKey;
use hearth_core::ids::UnixMs;
use hearth_core::ids::{AccountId, MonotonicMs};
use hearth_core::limits::TRACE_ID_MAX_BYTES;
use hearth_kit::requests::QueueMessage;
use hearth_node::clock::SharedClock;
use hearth_records::TraceHeader;
use hearth_routing::lineage;
use hearth_routing::lineage::LineageId;
use hearth_routing::{InvocationOrigin, WaitTracker};
use parking_lot::{Mutex, MutexGuard};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info};

use self::hold::{KnownTimeout, VisibilityHold};
use super::EventSource;
use super::count::{AsyncCounter, CounterGuard};
use super::memory::{BatchMemoryBudget, MemoryReservation};
use super::polls::{PAUSE_BACKOFF, PollState};
use super::receiver::{EventReceiver, OutgoingEvent, ResolvedReceiver};
use crate::events::EventRunner;
use crate::events::retry::AttemptOutcome;
use crate::events::run_slots::{RunSlot, RunSlots};
use crate::mapping::delivery::{RecordOutcomes, SourceBatch};
use crate::mapping::metrics::Activity;
use crate::mapping::queue::{Batch, QueueRules, events};

/// The duration of a long poll of the queue. It is short because a reader that must stop still
/// waits for the response, which may contain messages, and a gateway that shuts down has little
/// time for that.
const POLL: Duration = Duration::from_secs(2);
/// The initial limit on concurrent batches, which applies until it is known how many the function
/// accepts: "Lambda starts processing five batches at a time".
const FIRST: u32 = 5;
/// Bounds of the pause before a throttled batch is tried again.
const RETRY_BACKOFF: Backoff = Backoff::from_millis(100, 5_000);
/// The longest such pause after a lack of capacity. The run slots already limit the attempts.
const CAPACITY_PAUSE_MAX: Duration = Duration::from_secs(1);
/// The visibility timeout if the queue reports none: SQS's default.
const VISIBILITY_DEFAULT: Duration = Duration::from_secs(30);
/// The name of the message attribute that holds the sender's trace header.
const TRACE: &str = "AWSTraceHeader";
/// The number of a batch's traces that its record links to.
const LINKED_TRACES_MAX: usize = 100;

/// Reads an SQS queue for one event source mapping.
#[derive(Debug)]
pub(super) struct Reader {
    events: Arc<EventRunner>,
    receiver: EventReceiver,
    /// The id of the mapping.
    id: String,
    arn: String,
    visibility_timeout: KnownTimeout,
    rules: QueueRules,
    memory: Arc<BatchMemoryBudget>,
    /// The number of the mapping's active batches, including those of the readers that this one
    /// replaced.
    slots: Arc<AsyncCounter>,
    run_slots: Arc<RunSlots>,
    /// The number of batches that the function did not accept, for example because of a throttle,
    /// and that are waiting for a new run slot or for a sandbox.
    rejected: Arc<AsyncCounter>,
    /// The count of receives in flight.
    polling: Arc<AsyncCounter>,
    polls: Mutex<PollState>,
}

/// The batch slot and the memory that a batch holds. The slot is declared first so that it is
/// dropped first, because a reader that is woken by the released memory checks the slot count.
#[derive(Debug)]
struct BatchResources {
    slot: CounterGuard,
    reservation: MemoryReservation,
}

/// The resources that are needed to receive one more batch.
#[derive(Debug)]
struct ReceivePermit {
    poll: CounterGuard,
    /// How long to suspend receiving if this receive fails.
    pause: Duration,
    held: BatchResources,
    run_slot: RunSlot,
}

/// A batch whose invocations are complete. It keeps its slot until its messages are deleted.
#[derive(Debug)]
struct CompletedBatch {
    found: ResolvedReceiver,
    /// The receipt handles of the processed messages that are still in the queue.
    handles: Vec<String>,
    held: BatchResources,
    /// Whether the batch's last receive returned all the messages that it could.
    has_backlog: bool,
}

/// The reason why there is no batch to run.
#[derive(Debug, thiserror::Error)]
enum NoBatchReason {
    #[error("the function cannot be invoked now")]
    NotInvocable,
    #[error("{0}")]
    Queue(#[from] ServiceError),
}

/// Messages that were received together.
#[derive(Debug)]
struct ReceivedBatch {
    batch: Batch,
    /// The time at which the messages' visibility timeout started.
    since: MonotonicMs,
    /// The number of messages that the batch's last receive returned, and the number that it
    /// requested.
    last: (usize, usize),
}

impl Reader {
    pub(super) fn new(
        events: Arc<EventRunner>,
        account: AccountId,
        source: &EventSource,
        memory: Arc<BatchMemoryBudget>,
        slots: Arc<AsyncCounter>,
    ) -> Self {
        let mapping = &source.mapping;
        Self {
            events,
            receiver: EventReceiver::new(account, source),
            id: mapping.id.clone(),
            visibility_timeout: KnownTimeout::default(),
            arn: mapping.source_arn.clone().unwrap_or_default(),
            rules: QueueRules::from_mapping(mapping),
            memory,
            slots,
            run_slots: Arc::new(RunSlots::starting_with(FIRST)),
            rejected: Arc::default(),
            polling: Arc::default(),
            polls: Mutex::default(),
        }
    }

    fn count(&self, activity: Activity<'_>) {
        self.receiver.monitor.count(&self.events, activity);
    }

    fn polls(&self) -> MutexGuard<'_, PollState> {
        self.polls.lock()
    }

    /// Reads the queue until `stop` is cancelled, then waits for the batches that were already
    /// received to finish.
    pub(super) async fn run(self, stop: CancellationToken) {
        let reader = Arc::new(self);
        let (function, node) = (&reader.receiver.key.function, reader.events.node_id().0);
        info!(queue = reader.arn, %function, node, "this gateway reads a queue");
        let mut batches = JoinSet::new();
        loop {
            while batches.try_join_next().is_some() {}
            let permit = tokio::select! {
                biased;
                () = stop.cancelled() => break,
                permit = reader.acquire_permit() => permit,
            };
            let (reader, stop) = (Arc::clone(&reader), stop.clone());
            batches.spawn(async move { reader.run_batches(permit, &stop).await });
        }
        while batches.join_next().await.is_some() {}
        info!(queue = reader.arn, %function, node, "this gateway no longer reads a queue");
    }

    /// Waits until one more batch may be received.
    async fn acquire_permit(&self) -> ReceivePermit {
        let max = self.polls().max;
        let poll = self.polling.add_below(max).await;
        let slot = self.slots.add_below(self.rules.max_concurrency).await;
        let (run_slot, reservation) = self.acquire_capacity().await;
        self.permit(poll, BatchResources { slot, reservation }, run_slot)
    }

    /// Waits until the function and the memory have room for a batch that has its slot.
    async fn acquire_capacity(&self) -> (RunSlot, MemoryReservation) {
        let (key, clock) = (&self.receiver.key, &self.events.functions.node_env.clock);
        let run_slot = next_slot(&self.run_slots, &self.rejected, key, clock).await;
        // This is the mapping's only batch if no other batch slot is taken.
        let is_first = || self.slots.current() <= 1;
        (run_slot, self.memory.take(&key.account, is_first).await)
    }

    /// Combines the resources of a receive. It reads the poll state only now, because other receives
    /// may have failed during the waits for them.
    fn permit(
        &self,
        poll: CounterGuard,
        mut held: BatchResources,
        run_slot: RunSlot,
    ) -> ReceivePermit {
        let polls = *self.polls();
        held.reservation.reserve(polls.bytes);
        ReceivePermit {
            poll,
            pause: polls.pause,
            held,
            run_slot,
        }
    }

    /// Runs batches in one slot, for as long as the next one need not wait. Its receive starts
    /// together with the deletion of the last one, so that both share an entry of the message log.
    async fn run_batches(&self, permit: ReceivePermit, stop: &CancellationToken) {
        let mut completed = Box::pin(self.receive_and_run(permit, stop)).await;
        while let Some(batch) = completed {
            let deletion = self.delete_processed(&batch.found, &batch.handles);
            let may_continue = batch.has_backlog && !stop.is_cancelled();
            let capacity = may_continue.then(|| self.acquire_capacity().now_or_never());
            let Some((run_slot, reservation)) = capacity.flatten() else {
                return deletion.await;
            };
            let slot = batch.held.slot;
            let held = BatchResources { slot, reservation };
            let permit = self.permit(self.polling.add(), held, run_slot);
            let next = Box::pin(self.receive_and_run(permit, stop));
            ((), completed) = futures::future::join(deletion, next).await;
        }
    }

    /// Receives a batch and runs it. Returns `None` if there was none.
    async fn receive_and_run(
        &self,
        permit: ReceivePermit,
        stop: &CancellationToken,
    ) -> Option<CompletedBatch> {
        let ReceivePermit {
            poll,
            pause,
            mut held,
            run_slot,
        } = permit;
        let (found, received) = match self.batch(stop).await {
            Ok(both) => both,
            Err(error) => {
                drop((held, run_slot));
                // Keep counting this receive as in flight until the pause ends, so that no other
                // receive starts in its place.
                self.pause(&error, pause, stop).await;
                return None;
            }
        };
        let ((messages, requested), bytes) = (received.last, received.batch.bytes);
        self.polls().on_batch(messages, requested, bytes);
        drop(poll);
        if bytes == 0 {
            return None;
        }

        held.reservation.fit(bytes);
        let handles = self.handle(&found, received, run_slot).await;
        held.reservation.fit(handles.iter().map(String::len).sum());
        Some(CompletedBatch {
            handles,
            found,
            held,
            has_backlog: messages >= requested.min(RECEIVED_MAX),
        })
    }

    async fn pause(&self, error: &NoBatchReason, pause: Duration, stop: &CancellationToken) {
        let function = &self.receiver.key.function;
        let pause = match error {
            NoBatchReason::NotInvocable => {
                debug!(%function, "{error}");
                // Use the minimum pause without backoff, because checking whether the function is
                // invocable is cheap.
                PAUSE_BACKOFF.first
            }
            NoBatchReason::Queue(_) => {
                self.receiver
                    .monitor
                    .failure(&self.events, "a queue cannot be read", error);
                pause
            }
        };
        self.polls().on_failure(pause);
        tokio::select! {
            () = stop.cancelled() => {}
            () = tokio::time::sleep(pause) => {}
        }
    }

    /// Receives the next batch of messages that pass the filters. The batch may be empty. No
    /// messages are received while the function cannot be invoked.
    async fn batch(
        &self,
        stop: &CancellationToken,
    ) -> Result<(ResolvedReceiver, ReceivedBatch), NoBatchReason> {
        let found = self.receiver.find(&self.events).await;
        let found = found.map_err(|_| NoBatchReason::NotInvocable)?;
        if !found.is_invocable() {
            return Err(NoBatchReason::NotInvocable);
        }
        let (mut batch, mut since) = (Batch::default(), self.events.functions.now());
        let mut window_s = 0;
        let mut next = (self.rules.batch_size, POLL);
        let last = loop {
            let is_first = batch.messages.is_empty();
            let role = found.role();
            let receiver = self.receiver.sender(&self.events, role);
            let services = &self.events.services;
            let (max_messages, wait) = next;
            let received = services.receive_from_queue(&receiver, &self.arn, max_messages, wait);
            let received = match received.await {
                Ok(received) => received,
                Err(error) if is_first => return Err(error.into()),
                Err(error) => {
                    self.receiver
                        .monitor
                        .failure(&self.events, "a queue cannot be read", &error);
                    break (0, next.0);
                }
            };
            let metrics = &self.events.metrics;
            metrics.source_messages.inc_by(received.len() as u64);
            let last = (received.len(), next.0);
            if is_first {
                since = self.events.functions.now();
            }
            let before = batch.bytes;
            let dropped = batch.add(received, &self.rules.filters, &self.arn);
            self.count(Activity::Polled {
                records: last.0,
                filtered: dropped.len(),
                bytes: batch.bytes - before,
            });
            let dropped = Vec::from_iter(dropped.into_iter().map(|one| one.receipt_handle));
            self.delete(&found, &dropped).await;
            let count = batch.messages.len();
            if count == 0 {
                break last;
            }
            if is_first {
                window_s = self.window_s(&found, count).await;
            }
            let waited = self.events.functions.now().since(since);
            let missing = self.rules.missing(count, batch.bytes, window_s, waited);
            let Some((count, wait_s)) = missing.filter(|_| !stop.is_cancelled()) else {
                break last;
            };
            next = (count, Duration::from_secs(wait_s).min(POLL));
        };
        let received = ReceivedBatch { batch, since, last };
        Ok((found, received))
    }

    /// Runs the function with a batch, split into as many events as needed. Returns the receipt handles
    /// of the last event's processed messages, which the caller must delete.
    async fn handle(
        &self,
        found: &ResolvedReceiver,
        received: ReceivedBatch,
        mut run_slot: RunSlot,
    ) -> Vec<String> {
        let ReceivedBatch { batch, since, .. } = received;
        let (records, messages): (Vec<String>, Vec<QueueMessage>) =
            self.without_loops(found, batch).into_iter().unzip();
        if messages.is_empty() {
            run_slot.finish(AttemptOutcome::RecursiveLoop);
            return Vec::new();
        }
        let events = events(&records);
        // Free the records now, because the events contain copies of them and the invocations may
        // take a long time.
        drop(records);
        let hold = VisibilityHold::new(self, found, since);
        let mut begin = 0;
        let (mut last, mut processed) = (None, Vec::new());
        for (end, event) in events {
            if let Some((_, is_done)) = last {
                self.delete_processed(found, &mem::take(&mut processed))
                    .await;
                let left = hold.visibility().await.left;
                if !self.rules.should_continue(is_done, left) {
                    break;
                }
            }
            let of_event = &messages[begin..end];
            let attempt = Box::pin(self.invoke(found, of_event, event, &hold, &mut run_slot));
            last = Some(match hold.during(&messages[begin..], attempt).await {
                Some((end @ AttemptOutcome::Succeeded, outcomes)) => {
                    processed = processed_handles(of_event, &outcomes);
                    (end, processed.len() == of_event.len())
                }
                Some((end, _)) => (end, false),
                None => (AttemptOutcome::NoCapacity, false),
            });
            begin = end;
        }
        if let Some((end, _)) = last {
            run_slot.finish(end);
        }
        processed
    }

    /// Returns the messages of a batch that do not continue a recursive invocation loop. The other
    /// messages stay in the queue until its redrive policy or their expiry removes them.
    fn without_loops(&self, found: &ResolvedReceiver, batch: Batch) -> Vec<(String, QueueMessage)> {
        let mut messages = batch.messages;
        let count = messages.len();
        let (mark, may_loop) = found.mark();
        messages.retain(|(_, message)| {
            let trace = message.attributes.get(TRACE);
            !trace.is_some_and(|trace| lineage::is_limit_reached(trace, mark, may_loop))
        });
        let stopped = count - messages.len();
        if stopped > 0 {
            let what = "messages would continue a recursive loop, and stay in the queue";
            self.receiver
                .monitor
                .warn(what, &format!("{stopped} messages"));
            if let ResolvedReceiver::Function(found) = found {
                let (functions, version) = (&self.events.functions, &found.version);
                functions.metrics.count_invocations(
                    "RecursiveInvocationsDropped",
                    version,
                    &version.arn,
                    stopped,
                    functions.unix_ms(),
                );
            }
        }
        messages
    }

    /// Invokes the function with one event. After a lack of capacity, it retries for as long as the
    /// mapping exists. After a throttle or an error of Hearth, it retries until the messages are
    /// about to become visible to other readers.
    async fn invoke(
        &self,
        found: &ResolvedReceiver,
        messages: &[QueueMessage],
        batch: SourceBatch,
        hold: &VisibilityHold<'_>,
        run_slot: &mut RunSlot,
    ) -> (AttemptOutcome, RecordOutcomes) {
        let trace_id = trace(messages, found.mark().0)
            .map_or_else(|| self.events.functions.new_trace_id(), String::clone);
        let mut pause = RETRY_BACKOFF.first;
        let mut throttled_for = Duration::ZERO;
        loop {
            let sent = OutgoingEvent {
                request_id: self.events.functions.node_env.random.uuid(),
                trace_id: trace_id.clone(),
                batch: batch.clone(),
                origin: origin(&self.receiver, messages),
            };
            // Resolve the function again, because its alias may point to another version than when
            // the messages were received.
            let latest = self.receiver.find(&self.events).await;
            let (end, response) = match &latest {
                Ok(latest) => self.receiver.run(&self.events, sent, latest).await,
                Err(end) => (*end, None),
            };
            let ids: Vec<&str> = messages.iter().map(|m| m.message_id.as_str()).collect();
            let outcomes = response.map_or_else(RecordOutcomes::default, |response| {
                response.outcomes(&ids, self.rules.reports_failures)
            });
            let failed = outcomes.retried(ids.len()).count();
            self.count(Activity::Completed { failed });

            let is_retried = match end {
                AttemptOutcome::NoCapacity => {
                    let _held = (self.rejected.add(), WaitTracker::begin_wait());
                    run_slot.release_rejected(end);
                    next_slot_of(run_slot, pause.min(CAPACITY_PAUSE_MAX)).await;
                    self.is_wanted()
                }
                AttemptOutcome::Throttled | AttemptOutcome::SystemError => {
                    let _rejected = self.rejected.add();
                    run_slot.release_rejected(end);
                    let hidden = hold.visibility().await;
                    let timeout_s = latest.as_ref().unwrap_or(found).timeout_s();
                    // An extension during a wait for capacity gives throttles no more time.
                    let used = throttled_for.max(hidden.timeout.saturating_sub(hidden.left));
                    let left =
                        QueueRules::latest_start(hidden.timeout, timeout_s).saturating_sub(used);
                    let before = self.events.functions.now();
                    let again = tokio::time::timeout(left, next_slot_of(run_slot, pause));
                    let has_slot = left > pause && again.await.is_ok();
                    throttled_for +=
                        Duration::from_millis(self.events.functions.now().since(before));
                    has_slot
                }
                _ => false,
            };
            if !is_retried {
                return (end, outcomes);
            }
            pause = RETRY_BACKOFF.after(pause);
        }
    }

    /// Whether batches that wait should still run: the mapping exists, and its account is active.
    fn is_wanted(&self) -> bool {
        self.receiver.exists(&self.events, &self.id)
            && self
                .events
                .mirror
                .is_account_active(&self.receiver.key.account)
    }

    /// Returns the batching window, in seconds, for a batch that starts with `messages` messages.
    /// The queue's visibility timeout is requested only if the batch has to wait at all.
    async fn window_s(&self, found: &ResolvedReceiver, messages: usize) -> u64 {
        let missing = self.rules.missing(messages, 0, self.rules.window_s, 0);
        if missing.is_none() {
            return 0;
        }
        let hidden = self.hidden_for(found).await;
        self.rules.window_within(hidden, found.timeout_s())
    }

    async fn hidden_for(&self, found: &ResolvedReceiver) -> Duration {
        let role = found.role();
        let request = self.receiver.sender(&self.events, role);
        let timeout = self.events.services.queue_visibility(&request, &self.arn);
        timeout.await.unwrap_or_else(|error| {
            let what = "the visibility timeout of a queue cannot be read";
            self.receiver.monitor.warn(what, &error);
            VISIBILITY_DEFAULT
        })
    }

    /// Deletes messages that the function has processed, and counts them.
    async fn delete_processed(&self, found: &ResolvedReceiver, handles: &[String]) {
        if !handles.is_empty() {
            let deleted = self.delete(found, handles).await;
            self.count(Activity::Deleted(deleted));
        }
    }

    /// Deletes messages, and returns their number. It is zero if any deletion failed.
    async fn delete(&self, found: &ResolvedReceiver, handles: &[String]) -> usize {
        if handles.is_empty() {
            return 0;
        }
        let handles: Vec<&str> = handles.iter().map(String::as_str).collect();
        let request = self.receiver.settling_sender(&self.events, found.role());
        let deleted = self
            .events
            .services
            .delete_from_queue(&request, &self.arn, &handles);
        if let Err(error) = deleted.await {
            let what = "handled messages cannot be deleted from the queue and are delivered again";
            self.receiver.monitor.failure(&self.events, what, &error);
            return 0;
        }
        handles.len()
    }
}

/// Returns the receipt handles of the messages that the function has processed.
fn processed_handles(messages: &[QueueMessage], outcomes: &RecordOutcomes) -> Vec<String> {
    let all = messages.iter().enumerate();
    let processed = all.filter(|(index, _)| outcomes.is_processed(*index));
    processed
        .map(|(_, one)| one.receipt_handle.clone())
        .collect()
}

/// Waits for a run slot before receiving a new batch. Batches that were already received and
/// rejected get their slots first, because each additional receive of a message brings it closer to
/// the dead-letter queue.
async fn next_slot(
    run_slots: &Arc<RunSlots>,
    rejected: &AsyncCounter,
    function: &FunctionKey,
    clock: &SharedClock,
) -> RunSlot {
    loop {
        rejected.wait_below(1).await;
        let run_slot = run_slots.acquire(function, clock).await;
        if rejected.current() == 0 {
            return run_slot;
        }
    }
}

/// Waits for the next run slot of a rejected batch.
async fn next_slot_of(run_slot: &mut RunSlot, pause: Duration) {
    tokio::time::sleep(pause).await;
    run_slot.wait().await;
}

/// Returns the cause of a batch's invocation. Only a first delivery has a known waiting time.
// Harmless: these attributes only annotate the invocation's record.
fn origin(receiver: &EventReceiver, messages: &[QueueMessage]) -> InvocationOrigin {
    let values = |name| {
        messages
            .iter()
            .filter_map(move |one| one.attributes.get(name))
    };
    let attempt = values("ApproximateReceiveCount")
        .filter_map(|n| n.parse().ok())
        .max();
    let sent_ms = values("SentTimestamp")
        .filter_map(|ms| ms.parse().ok())
        .min();
    let mut origin = receiver.origin(sent_ms.filter(|_| attempt == Some(1)).map(UnixMs));
    let traces = values(TRACE).filter_map(|header| TraceHeader::parse(header).root);
    origin.trace_ids = traces.take(LINKED_TRACES_MAX).map(str::to_owned).collect();
    origin.trace_ids.dedup();
    origin.trigger.attempt = attempt;
    origin
}

/// Returns the trace that a batch continues: among the traces of its messages, the one in which the
/// function has run most often, and among those a sampled one. A trace that is too long for a header
/// is ignored.
fn trace(messages: &[QueueMessage], function: LineageId) -> Option<&String> {
    let traces = messages.iter().filter_map(|m| m.attributes.get(TRACE));
    let traces = traces.filter(|trace| trace.len() <= TRACE_ID_MAX_BYTES);
    traces.max_by_key(|trace| {
        let is_sampled = TraceHeader::parse(trace).sampled == Some(true);
        (lineage::invocation_count(trace, function), is_sampled)
    })
}

#[cfg(test)]
mod tests {
    use hearth_node::clock::ManualClock;

    use super::*;

    /// In this scenario, the function accepts only one batch at a time, and one batch is running. A
    /// second batch was rejected, and a reader is waiting to receive a third.
    #[tokio::test]
    async fn nothing_is_received_before_what_was_rejected_has_a_slot() {
        let function = FunctionKey {
            account: "123456789012".parse().unwrap(),
            function: "f".parse().unwrap(),
        };
        let clock: SharedClock = Arc::new(ManualClock::new(0));
        let (run_slots, count) = (
            Arc::new(RunSlots::starting_with(2)),
            Arc::new(AsyncCounter::default()),
        );
        let runs = next_slot(&run_slots, &count, &function, &clock).await;
        let mut second = next_slot(&run_slots, &count, &function, &clock).await;
        let mut third = Box::pin(next_slot(&run_slots, &count, &function, &clock));
        assert!(futures::poll!(&mut third).is_pending(), "two at first");
        let rejected = count.add();
        second.release_rejected(AttemptOutcome::Throttled);
        assert!(futures::poll!(&mut third).is_pending());
        runs.finish(AttemptOutcome::Succeeded);
        assert!(futures::poll!(&mut third).is_pending(), "it is not first");
        second.wait().await;
        drop(rejected);
        assert!(futures::poll!(&mut third).is_pending(), "one runs");
        second.finish(AttemptOutcome::Succeeded);
        third.await;
    }

    #[test]
    fn a_batch_continues_the_chain_in_which_its_function_ran_most_often() {
        let message = |trace: String| QueueMessage {
            attributes: [(TRACE.to_owned(), trace)].into(),
            ..QueueMessage::default()
        };
        let function = LineageId::from_arn("f");
        let mut often = "Root=1".to_owned();
        for _ in 0..3 {
            lineage::enter(&mut often, function, false).unwrap();
        }
        let (long, good) = (message("x".repeat(TRACE_ID_MAX_BYTES + 1)), message(often));
        assert_eq!(trace(std::slice::from_ref(&long), function), None);
        let batch = [
            long,
            message("Root=2".into()),
            good.clone(),
            message("Root=3".into()),
        ];
        assert_eq!(trace(&batch, function), good.attributes.get(TRACE));
    }
}
