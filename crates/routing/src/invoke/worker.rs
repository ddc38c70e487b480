//! One worker as this gateway sees it: its tables, the outgoing frames, and the invocations in
//! flight on its stream. `stream` has the task that keeps the stream open. `queue` decides which
//! worker is chosen.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::{AcqRel, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};

use bytes::{Bytes, BytesMut};
use hearth_core::ids::{Incarnation, MonotonicMs, NodeId};
use hearth_core::limits::{FRAME_BYTES, LOG_TAIL_BYTES, SYNC_RESPONSE_MAX_BYTES};
use hearth_core::provider::Labels;
use hearth_core::versions::Pools;
use hearth_core::worker_health::ResponseStats;
use hearth_proto::internal::v1 as pb;
use parking_lot::{Mutex, MutexGuard};
use pb::gateway_frame::Frame;
use tokio::sync::oneshot;

use super::outbox::{Outbox, OutboxUnavailable, UnsentPortion};
use super::parts::PartSender;
use super::queue::{FreeSandboxes, VersionQueue};
use super::tables::{PoolSlot, WorkerTables};
use crate::rules::retry::AttemptFailure;

/// The maximum size of a response and its frame. A worker that sends more violates the protocol.
const RESPONSE_MAX_BYTES: usize = SYNC_RESPONSE_MAX_BYTES + LOG_TAIL_BYTES;

/// A worker's response to an invocation that it started.
#[derive(Debug)]
pub(crate) struct WorkerReply {
    pub(crate) payload: Bytes,
    pub(crate) function_error: String,
    pub(crate) log_tail: Bytes,
    pub(crate) report: Option<Box<pb::RunReport>>,
}

/// The context of an invocation to send.
#[derive(Debug)]
pub(super) struct SendContext<'a> {
    pub(super) queue: &'a Arc<VersionQueue>,
    /// The number of the queue's worker row in which the invocation is counted.
    pub(super) row: u64,
    pub(super) pools: &'a Pools,
    pub(super) parts: Option<PartSender>,
}

/// An invocation in flight.
#[derive(Debug)]
struct PendingInvocation {
    queue: Arc<VersionQueue>,
    /// The number of the queue's worker row in which the invocation is counted as sent.
    row: u64,
    pool: Option<Arc<PoolSlot>>,
    reply: oneshot::Sender<Result<WorkerReply, AttemptFailure>>,
    head: Option<pb::Response>,
    /// The chunks of the response that have arrived so far.
    body: BytesMut,
    /// The sink for the parts of a streamed response.
    parts: Option<PartSender>,
    sent_at: MonotonicMs,
    /// Whether the invocation fits into one frame. Only then does its latency measure the worker's
    /// speed rather than the transfer time.
    is_small: bool,
    /// Whether the worker has acknowledged that it started the invocation. For a short invocation,
    /// the response serves as the acknowledgement.
    taken: bool,
}

impl PendingInvocation {
    fn respond(self, result: Result<WorkerReply, AttemptFailure>) {
        let _ = self.reply.send(result);
    }
}

/// One worker with its stream.
#[derive(Debug)]
pub(crate) struct Worker {
    pub(crate) id: NodeId,
    /// The incarnation that the catalog lists.
    incarnation: AtomicU64,
    /// The incarnation in the worker's last report. It is tracked separately, because after a
    /// restart the report may arrive before or after the catalog's update.
    reported_incarnation: AtomicU64,
    pub(crate) addr: String,
    /// The labels of this incarnation.
    pub(crate) labels: Labels,
    pub(crate) tables: WorkerTables,
    pub(crate) outbox: Arc<Outbox>,
    in_flight: Mutex<HashMap<u64, PendingInvocation>>,
    next_id: AtomicU64,
    response_stats: Mutex<ResponseStats>,
    /// Whether the worker has announced that it is closing this stream.
    is_closing: AtomicBool,
    is_local: AtomicBool,
}

impl Worker {
    pub(crate) fn new(id: NodeId, incarnation: Incarnation, addr: String) -> Self {
        Self {
            id,
            incarnation: AtomicU64::new(incarnation.0),
            reported_incarnation: AtomicU64::new(incarnation.0),
            addr,
            labels: Labels::new(),
            tables: WorkerTables::default(),
            outbox: Arc::default(),
            in_flight: Mutex::default(),
            next_id: AtomicU64::new(1),
            response_stats: Mutex::new(ResponseStats::new(MonotonicMs(0))),
            is_closing: AtomicBool::new(false),
            is_local: AtomicBool::new(false),
        }
    }

    /// Returns the worker with these labels.
    pub(crate) fn with_labels(self, labels: Labels) -> Self {
        Self { labels, ..self }
    }

    /// Whether the link to the worker stays within this machine.
    pub(super) fn is_local(&self) -> bool {
        self.is_local.load(Relaxed)
    }

    pub(super) fn set_local(&self, is_local: bool) {
        self.is_local.store(is_local, Relaxed);
    }

    /// Returns the incarnation that the catalog lists.
    pub(super) fn incarnation(&self) -> Incarnation {
        Incarnation(self.incarnation.load(Relaxed))
    }

    /// Records the incarnation in a report.
    pub(super) fn on_incarnation(&self, incarnation: Incarnation) {
        self.reported_incarnation.store(incarnation.0, Relaxed);
    }

    /// Checks whether `named`, an incarnation that the catalog lists at the same address, is the
    /// one that the existing stream is connected to. If so, adopts it and returns true, so that the
    /// stream and its invocations are kept.
    pub(super) fn adopt_incarnation(&self, named: Incarnation) -> bool {
        let is_known = [&self.incarnation, &self.reported_incarnation]
            .iter()
            .any(|known| known.load(Relaxed) == named.0);
        if is_known {
            self.incarnation.store(named.0, Relaxed);
        }
        is_known
    }

    /// Locks the statistics of the worker's responses on its stream.
    pub(super) fn response_tracker(&self) -> MutexGuard<'_, ResponseStats> {
        self.response_stats.lock()
    }

    /// Assigns `invoke.id` and sends the invocation. Returns a handle that yields the reply.
    /// Dropping the handle before the reply cancels the invocation.
    pub(super) fn send(
        self: &Arc<Self>,
        to: SendContext<'_>,
        mut invoke: pb::Invoke,
        now: MonotonicMs,
    ) -> Result<InvocationHandle, OutboxUnavailable> {
        let id = self.next_id.fetch_add(1, Relaxed);
        invoke.id = id;
        let (sender, reply) = oneshot::channel();
        let pool = self.tables.drawn_from(to.pools);
        if let Some(pool) = &pool {
            pool.on_sent();
        }
        self.tables.on_sent();
        let pending = PendingInvocation {
            queue: Arc::clone(to.queue),
            row: to.row,
            pool,
            reply: sender,
            head: None,
            body: BytesMut::new(),
            parts: to.parts,
            sent_at: now,
            is_small: invoke.payload.len() <= FRAME_BYTES,
            taken: false,
        };
        self.in_flight.lock().insert(id, pending);
        if let Err(not_taken) = self.outbox.push(Frame::Invoke(invoke)) {
            if let Some(pool) = self.take(id).and_then(|pending| pending.pool) {
                pool.on_not_admitted();
            }
            return Err(not_taken);
        }
        Ok(InvocationHandle {
            worker: Arc::clone(self),
            id,
            reply,
        })
    }

    /// Asks the worker to start sandboxes. If the worker is not connected, the request is dropped
    /// and the queue repeats it later.
    pub(crate) fn start_sandboxes(&self, request: pb::StartSandboxes) {
        // Harmless: The queue repeats the request as long as invocations wait.
        let _ = self.outbox.push(Frame::Start(request));
    }

    /// Removes an invocation from the in-flight map, and decrements the in-flight counts of the
    /// worker and its pool.
    fn take(&self, id: u64) -> Option<PendingInvocation> {
        let pending = self.in_flight.lock().remove(&id)?;
        self.tables.on_completed();
        if let Some(pool) = &pending.pool {
            pool.on_completed();
        }
        Some(pending)
    }

    /// Handles the rejection of an invocation that was not started.
    pub(super) fn on_rejected(self: &Arc<Self>, rejected: &pb::InvokeRejection, now: MonotonicMs) {
        let failure = rejection_error(rejected.reason());
        let Some(pending) = self.take(rejected.id) else {
            return;
        };
        if let Some(pool) = &pending.pool {
            pool.on_not_admitted();
            if matches!(failure, AttemptFailure::NoPermit | AttemptFailure::Fenced) {
                pool.on_exhausted();
            }
        }
        let free = FreeSandboxes {
            idle: rejected.idle,
            received: rejected.received,
        };
        pending.queue.on_completed(self, free, now);
        pending.respond(Err(failure));
    }

    /// Handles the outcome of an invocation: the whole response or its first chunk.
    pub(super) fn on_response(self: &Arc<Self>, mut response: pb::Response, now: MonotonicMs) {
        let id = response.id;
        if response.last {
            let Some(pending) = self.take(id) else { return };
            if pending.is_small && !pending.taken {
                let after_ms = now.since(pending.sent_at);
                // An invocation in a shared sandbox is billed for only a part of its time.
                let billed_ms = u64::from(response.billed_ms);
                let shared = response.report.as_ref().filter(|run| run.concurrency > 0);
                let ran_ms = shared.map_or(billed_ms, |run| run.worker_us / 1_000);
                self.response_tracker().on_response(after_ms, ran_ms);
            }
            pending
                .queue
                .on_response(self, free(&response), run_us(&response), now);
            let payload = std::mem::take(&mut response.payload);
            pending.respond(Ok(reply(response, payload)));
            return;
        }
        if let Some(pending) = self.in_flight.lock().get_mut(&id) {
            let whole = response.payload.len() + response.rest_bytes as usize;
            pending.body.reserve(whole.min(RESPONSE_MAX_BYTES));
            pending.body.extend_from_slice(&response.payload);
            response.payload = Bytes::new();
            pending.head = Some(response);
        }
    }

    /// Handles a further chunk of a response.
    pub(super) fn on_chunk(self: &Arc<Self>, chunk: &pb::Chunk, now: MonotonicMs) {
        {
            let mut in_flight = self.in_flight.lock();
            let Some(pending) = in_flight.get_mut(&chunk.id) else {
                return;
            };
            if pending.body.len() + chunk.payload.len() <= RESPONSE_MAX_BYTES
                && pending.head.is_some()
            {
                pending.body.extend_from_slice(&chunk.payload);
                if !chunk.last {
                    return;
                }
            } else {
                // The chunk violates the protocol. Discard the response, so the invocation's
                // outcome is unknown.
                pending.head = None;
            }
        }
        let Some(mut pending) = self.take(chunk.id) else {
            return;
        };
        let Some(head) = pending.head.take() else {
            self.outbox.cancel(chunk.id);
            pending.respond(Err(AttemptFailure::LostAfterTaken));
            return;
        };
        pending
            .queue
            .on_response(self, free(&head), run_us(&head), now);
        let body = std::mem::take(&mut pending.body).freeze();
        pending.respond(Ok(reply(head, body)));
    }

    /// Handles a part of a streamed response.
    pub(super) fn on_part(&self, part: pb::Part) {
        let id = part.id;
        let keeps_to_protocol = match self.in_flight.lock().get(&id) {
            None => true,
            Some(pending) => pending
                .parts
                .as_ref()
                .is_some_and(|parts| parts.push(part, &self.outbox)),
        };
        if !keeps_to_protocol {
            self.outbox.cancel(id);
            self.fail(id, AttemptFailure::LostAfterTaken);
        }
    }

    /// Records that the worker has started these invocations.
    pub(super) fn on_taken(&self, ids: &[u64], now: MonotonicMs) {
        let mut longest = None;
        let mut in_flight = self.in_flight.lock();
        for id in ids {
            if let Some(pending) = in_flight.get_mut(id) {
                pending.taken = true;
                if pending.is_small {
                    longest = longest.max(Some(now.since(pending.sent_at)));
                }
            }
        }
        drop(in_flight);
        if let Some(longest) = longest {
            self.response_tracker().on_acknowledged(longest);
        }
    }

    /// Returns by how many milliseconds the worker is slower than expected.
    pub(super) fn lag_ms(&self, now: MonotonicMs) -> u64 {
        let oldest = self
            .in_flight
            .lock()
            .values()
            .filter(|pending| !pending.taken && pending.is_small)
            .map(|pending| now.since(pending.sent_at))
            .max();
        self.response_tracker().lag_ms(oldest.unwrap_or(0), now)
    }

    /// If the worker's lease has expired, takes back the invocations that were not completely sent,
    /// so that they go to other workers. Returns their number.
    ///
    /// Completely sent invocations stay, because their acknowledgement may be in flight. They
    /// finish when the worker resumes and rejects them, or when its stream closes.
    pub(super) fn recall(&self, now: MonotonicMs) -> usize {
        if !self.response_tracker().is_lease_expired(now) {
            return 0;
        }
        let withdrawn = self.untaken().into_iter().filter_map(|id| {
            let pending = self.withdraw(id)?;
            pending.respond(Err(AttemptFailure::LostBeforeTaken));
            Some(())
        });
        withdrawn.count()
    }

    /// Removes an invocation from the in-flight map, but only if it has not been sent completely.
    fn withdraw(&self, id: u64) -> Option<PendingInvocation> {
        let withdrawn = self.outbox.withdraw(id);
        if withdrawn == UnsentPortion::Nothing {
            return None;
        }
        if withdrawn == UnsentPortion::Rest {
            self.outbox.cancel(id);
        }
        let pending = self.take(id)?;
        if withdrawn == UnsentPortion::Whole {
            pending.queue.release_reservation(pending.row);
        }
        Some(pending)
    }

    fn untaken(&self) -> Vec<u64> {
        let in_flight = self.in_flight.lock();
        let untaken = in_flight.iter().filter(|(_, pending)| !pending.taken);
        untaken.map(|(id, _)| *id).collect()
    }

    fn fail(&self, id: u64, failure: AttemptFailure) {
        if let Some(pending) = self.take(id) {
            pending.respond(Err(failure));
        }
    }

    /// Records that the worker has stopped reading. It will never start an invocation that it has
    /// not acknowledged.
    pub(super) fn on_closing(&self) {
        self.is_closing.store(true, Release);
    }

    /// Handles the loss of the stream. Invocations that were not completely sent are retried on
    /// other workers. All others may have started, even without an acknowledgement, unless the
    /// worker closed the stream gracefully.
    pub(super) fn on_lost(&self) {
        let unsent = self.outbox.close();
        let not_started: HashSet<u64> = if self.is_closing.swap(false, AcqRel) {
            self.untaken().into_iter().collect()
        } else {
            HashSet::new()
        };
        let lost: Vec<u64> = self.in_flight.lock().keys().copied().collect();
        for id in lost {
            let failure = if unsent.contains(&id) || not_started.contains(&id) {
                AttemptFailure::LostBeforeTaken
            } else {
                AttemptFailure::LostAfterTaken
            };
            self.fail(id, failure);
        }
    }
}

fn free(head: &pb::Response) -> FreeSandboxes {
    FreeSandboxes {
        idle: head.idle,
        received: head.received,
    }
}

fn run_us(head: &pb::Response) -> u64 {
    let billed_us = u64::from(head.billed_ms) * 1_000;
    head.report.as_ref().map_or(billed_us, |run| run.run_us)
}

fn reply(head: pb::Response, payload: Bytes) -> WorkerReply {
    WorkerReply {
        payload,
        function_error: head.function_error,
        log_tail: head.log_tail,
        report: head.report,
    }
}

fn rejection_error(reason: pb::invoke_rejection::Reason) -> AttemptFailure {
    use pb::invoke_rejection::Reason;
    match reason {
        Reason::NoPermit => AttemptFailure::NoPermit,
        Reason::Draining => AttemptFailure::Draining,
        Reason::SandboxDied | Reason::Late => AttemptFailure::LostBeforeTaken,
        Reason::Fenced => AttemptFailure::Fenced,
        // Treat an unknown version like a missing sandbox, because the worker will soon get the
        // catalog update.
        Reason::NoSandbox | Reason::UnknownVersion | Reason::Unspecified => {
            AttemptFailure::NoSandbox
        }
    }
}

/// A handle to an invocation that was sent to a worker. Dropping it cancels the invocation.
#[derive(Debug)]
pub(crate) struct InvocationHandle {
    worker: Arc<Worker>,
    id: u64,
    reply: oneshot::Receiver<Result<WorkerReply, AttemptFailure>>,
}

impl InvocationHandle {
    /// Waits for the outcome.
    pub(crate) async fn reply(mut self) -> Result<WorkerReply, AttemptFailure> {
        // The sender is dropped without a reply only when the gateway shuts down and drops the
        // whole in-flight map.
        (&mut self.reply)
            .await
            .unwrap_or(Err(AttemptFailure::LostAfterTaken))
    }
}

impl Drop for InvocationHandle {
    fn drop(&mut self) {
        let (worker, id) = (&self.worker, self.id);
        // Fast path: most invocations already have their response, so there is nothing to cancel.
        if !worker.in_flight.lock().contains_key(&id) {
            return;
        }
        if worker.withdraw(id).is_none() && worker.take(id).is_some() {
            worker.outbox.cancel(id);
        }
    }
}

#[cfg(test)]
mod tests {
    use hearth_core::ids::Version;

    use super::*;
    use crate::invoke::tables::WorkerLoadReport;

    const NOW: MonotonicMs = MonotonicMs(1_000);

    #[test]
    fn a_worker_that_may_use_no_permit_is_not_taken_to_have_one() {
        let queue = Arc::new(VersionQueue::new(hearth_core::ids::VersionKey {
            account: "000000000000".parse().unwrap(),
            function: "f".parse().unwrap(),
            version: Version::Latest,
            generation: 1,
            tenant: None,
        }));
        let pools = queue.pools();
        let worker = Arc::new(Worker::new(NodeId(1), Incarnation(1), String::new()));
        let _stream = worker
            .outbox
            .open(Frame::Hello(pb::GatewayHello::default()));
        worker.tables.on_report(WorkerLoadReport {
            pools: vec![(pools.on_demand.clone(), 2, 0)],
            complete: true,
            ..WorkerLoadReport::default()
        });
        let to = SendContext {
            queue: &queue,
            row: 1,
            pools: &pools,
            parts: None,
        };
        let sent = worker.send(to, pb::Invoke::default(), NOW).unwrap();
        let rejected = pb::InvokeRejection {
            id: sent.id,
            reason: pb::invoke_rejection::Reason::Fenced.into(),
            idle: 1,
            received: 1,
        };
        worker.on_rejected(&rejected, NOW);
        assert_eq!(worker.tables.permits_free(&pools), 0);
        assert!(!worker.tables.may_be_free(&pools));
    }
}
