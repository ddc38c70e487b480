//! The queue of outgoing frames for one gateway's stream. For fairness, a response of several
//! megabytes is sent in chunks that are interleaved with the small frames. Other modules decide the
//! content of the frames.

use std::collections::{HashMap, HashSet, VecDeque};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures::Stream;
use futures::task::AtomicWaker;
use hearth_core::ids::{PoolKey, VersionKey};
use hearth_core::limits::FRAME_BYTES;
use hearth_core::worker_health::TAKEN_CHECK_MS;
use hearth_proto::internal::v1 as pb;
use parking_lot::{Mutex, MutexGuard};
use pb::worker_frame::Frame;
use tokio::sync::Notify;

use super::gateway_view::GatewayView;
use super::parts::SendWindow;
pub(crate) use super::report_state::{IdleReport, RequestCounter};
use super::report_state::{ReportedState, RequestCounters};
use super::unacked::UnackedInvocations;
use crate::rules::pool::PoolCounts;

/// The maximum number of frames queued for the network before the worker stops reading from the
/// gateway. The limit is Hearth-specific, and equals a few milliseconds of work.
const FRAMES_MAX: usize = 4_096;

/// The maximum number of response bytes queued for the network before the worker stops reading from
/// the gateway. The limit is Hearth-specific. A gateway that does not read uses at most this much
/// of a worker's memory, besides the running invocations.
const BYTES_MAX: usize = 128 << 20;

/// The result of an invocation.
#[derive(Debug, Default)]
pub(crate) struct InvocationOutcome {
    /// The function error type: `Unhandled` if the invocation failed, otherwise empty.
    pub(crate) function_error: &'static str,
    /// The response or the error document.
    pub(crate) payload: Bytes,
    /// The log tail, if the caller requested it.
    pub(crate) log_tail: Bytes,
    /// The billed duration of the invocation.
    pub(crate) billed_ms: u32,
    pub(crate) report: Option<Box<pb::RunReport>>,
    /// The free sandboxes when the invocation completed.
    pub(crate) free: IdleReport,
}

/// The queue of frames waiting to be sent to one gateway, with the waker of the task that sends
/// them.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    state: Mutex<State>,
    reader: AtomicWaker,
    capacity_freed: Notify,
    /// Wakes the task that acknowledges long invocations. It is signalled when an invocation starts
    /// while that task has no check scheduled.
    started: Notify,
    received: Mutex<RequestCounters>,
    /// Whether the gateway may have missed the sandbox state that was attached to a response.
    is_in_doubt: AtomicBool,
}

#[derive(Debug, Default)]
struct State {
    small: VecDeque<pb::WorkerFrame>,
    /// The queued responses that are larger than one frame. Each entry is the invocation id, the
    /// first frame (until it is sent) and the rest of the payload.
    big: VecDeque<(u64, Option<pb::WorkerFrame>, Bytes)>,
    /// The parts of streamed responses; each stream's end frame follows its parts. They have a
    /// queue of their own, because many streams can fill their flow-control windows faster than the
    /// network sends. In a shared queue they would delay heartbeats and small responses, and so
    /// stall the worker.
    parts: VecDeque<pb::WorkerFrame>,
    bytes: usize,
    /// The invocations for which the gateway still expects a response.
    wanted: HashSet<u64>,
    /// The flow-control windows of the invocations with a streamed response.
    windows: HashMap<u64, Arc<SendWindow>>,
    /// The started invocations that the worker has not yet acknowledged to the gateway.
    open: UnackedInvocations,
    /// The state that the gateway knows from sent and queued frames.
    known: GatewayView,
    /// The index of the frame queue that was served last. The queues are served round-robin.
    turn: u8,
    closed: bool,
}

/// A response that the gateway no longer expects.
struct RemovedResponse {
    /// Whether parts of the response were already streamed to the gateway.
    is_streamed: bool,
}

impl State {
    /// Removes an invocation from the expected responses. Returns `None` if it was not expected.
    fn remove_expected(&mut self, id: u64) -> Option<RemovedResponse> {
        let window = self.windows.remove(&id);
        let is_streamed = window.is_some_and(|window| window.close());
        self.wanted
            .remove(&id)
            .then_some(RemovedResponse { is_streamed })
    }

    /// Acknowledges invocations that were started, in as few frames as possible.
    fn send_acks(&mut self, mut ids: Vec<u64>) {
        if ids.is_empty() {
            return;
        }
        let last = self.small.back_mut().and_then(|last| last.frame.as_mut());
        if let Some(Frame::Taken(taken)) = last {
            taken.ids.append(&mut ids);
        } else {
            self.small.push_back(frame(Frame::Taken(pb::Taken { ids })));
        }
    }

    /// Whether the queue is full. Callers must never wait for room in a closed queue.
    fn is_full(&self) -> bool {
        let frames = self.small.len() + self.parts.len();
        !self.closed && (frames >= FRAMES_MAX || self.bytes >= BYTES_MAX)
    }

    fn pop(&mut self) -> Option<pb::WorkerFrame> {
        let frame = (0..3).find_map(|_| {
            self.turn = (self.turn + 1) % 3;
            match self.turn {
                1 => self.small.pop_front(),
                2 => self.pop_big(),
                _ => self.parts.pop_front(),
            }
        })?;
        self.bytes = self.bytes.saturating_sub(payload_len(&frame));
        Some(frame)
    }

    fn pop_big(&mut self) -> Option<pb::WorkerFrame> {
        let (id, head, mut rest) = self.big.pop_front()?;
        if head.is_some() {
            self.big.push_back((id, None, rest));
            return head;
        }
        let payload = rest.split_to(rest.len().min(FRAME_BYTES));
        let last = rest.is_empty();
        if !last {
            self.big.push_back((id, None, rest));
        }
        Some(frame(Frame::Chunk(pb::Chunk { id, payload, last })))
    }
}

fn payload_len(frame: &pb::WorkerFrame) -> usize {
    match &frame.frame {
        Some(Frame::Response(response)) => response.payload.len(),
        Some(Frame::Part(part)) => part.payload.len(),
        Some(Frame::Chunk(chunk)) => chunk.payload.len(),
        _ => 0,
    }
}

fn frame(frame: Frame) -> pb::WorkerFrame {
    pb::WorkerFrame { frame: Some(frame) }
}

impl Outbox {
    /// Records that the gateway expects a response. Returns false if the id is in use.
    pub(crate) fn expect(&self, id: u64) -> bool {
        self.state.lock().wanted.insert(id)
    }

    /// Records that the gateway wants a streamed response, with at most this many bytes in flight.
    pub(crate) fn open_window(&self, id: u64, bytes: u32) -> Arc<SendWindow> {
        let window = SendWindow::new(bytes);
        let mut state = self.state.lock();
        if state.wanted.contains(&id) {
            state.windows.insert(id, Arc::clone(&window));
        } else {
            window.close();
        }
        window
    }

    /// Adds `bytes` of credit to the flow-control window of a streamed response.
    pub(crate) fn credit(&self, id: u64, bytes: u32) {
        if let Some(window) = self.state.lock().windows.get(&id) {
            window.add(bytes);
        }
    }

    /// Sends a part of a response, if the gateway still expects it.
    pub(super) fn send_part(&self, id: u64, payload: Bytes, content_type: &str) {
        let mut state = self.state.lock();
        if state.closed || !state.wanted.contains(&id) {
            return;
        }
        state.bytes += payload.len();
        let part = pb::Part {
            id,
            payload,
            content_type: content_type.to_owned(),
        };
        state.parts.push_back(frame(Frame::Part(part)));
        drop(state);
        self.reader.wake();
    }

    /// Cancels an invocation whose caller has disconnected. Returns false if the response was
    /// already sent. In that case the gateway ignores the sandbox state attached to the response.
    pub(crate) fn cancel(&self, id: u64) -> bool {
        let was_wanted = self.state.lock().remove_expected(id).is_some();
        if !was_wanted {
            self.is_in_doubt.store(true, Ordering::Release);
        }
        was_wanted
    }

    /// Whether the gateway may have missed updates since the last call.
    pub(super) fn take_missed_updates(&self) -> bool {
        self.is_in_doubt.swap(false, Ordering::AcqRel)
    }

    /// Counts one invocation request for a function version, and returns that version's counter. If
    /// there are too many counters, drops those of the versions that can no longer be invoked
    /// according to `is_known`.
    pub(crate) fn on_received(
        &self,
        key: &VersionKey,
        is_known: impl Fn(&VersionKey) -> bool,
    ) -> RequestCounter {
        let mut counted = self.counted();
        let received = counted.of(key);
        received.add_one();
        if counted.is_large() {
            counted.retain(is_known);
        }
        received
    }

    fn counted(&self) -> MutexGuard<'_, RequestCounters> {
        self.received.lock()
    }

    /// Returns the count of a version's invocation requests.
    pub(crate) fn received(&self, key: &VersionKey) -> RequestCounter {
        self.counted().of(key)
    }

    /// Sends the response, if the gateway still expects it.
    pub(crate) fn respond(&self, id: u64, outcome: InvocationOutcome) {
        let mut state = self.state.lock();
        if state.closed {
            return;
        }
        let Some(unwanted) = state.remove_expected(id) else {
            return;
        };
        let (mut rest, free) = (outcome.payload, outcome.free);
        let mut received = free.received;
        if unwanted.is_streamed {
            // The end of a streamed response must fit in a single frame, so that it cannot overtake
            // the parts. An error payload that is longer than a frame is truncated.
            rest.truncate(FRAME_BYTES);
            // Newer load reports may overtake this frame. A request count of zero marks the frame's
            // sandbox state as the oldest, so that it overwrites none of them.
            received = 0;
        }
        let payload = rest.split_to(rest.len().min(FRAME_BYTES));
        let response = pb::Response {
            id,
            function_error: outcome.function_error.to_owned(),
            last: rest.is_empty(),
            rest_bytes: u32::try_from(rest.len()).unwrap_or(u32::MAX),
            log_tail: outcome.log_tail,
            billed_ms: outcome.billed_ms,
            report: outcome.report,
            idle: free.idle,
            received,
            payload,
        };
        state.bytes += response.payload.len() + rest.len();
        let head = frame(Frame::Response(response));
        if rest.is_empty() && !unwanted.is_streamed {
            free.mark_sent();
            state.small.push_back(head);
        } else {
            free.mark_sent_late();
            // Acknowledge the invocation now, because the stream's closing frame may overtake this
            // response. After that frame, the gateway treats unacknowledged invocations as never
            // started.
            if state.open.take(id) {
                state.send_acks(vec![id]);
            }
            if unwanted.is_streamed {
                state.parts.push_back(head);
            } else {
                state.big.push_back((id, Some(head), rest));
            }
        }
        drop(state);
        self.reader.wake();
    }

    /// Sends a rejection, if the gateway still expects a response.
    pub(crate) fn reject(&self, id: u64, reason: pb::invoke_rejection::Reason, free: IdleReport) {
        let mut state = self.state.lock();
        if state.closed || state.remove_expected(id).is_none() {
            return;
        }
        let rejected = pb::InvokeRejection {
            id,
            reason: reason.into(),
            idle: free.idle,
            received: free.received,
        };
        free.mark_sent();
        // After a rejection the gateway may treat the pool as full until it gets a new report.
        // Reset the known state, so that the next report is not skipped as unchanged.
        state.known = GatewayView::default();
        state.small.push_back(frame(Frame::Rejection(rejected)));
        drop(state);
        self.reader.wake();
    }

    /// Sends a frame that is not a response. The caller must limit how often it sends such frames.
    pub(crate) fn send_frame(&self, what: Frame) {
        let mut state = self.state.lock();
        if !state.closed {
            state.small.push_back(frame(what));
        }
        drop(state);
        self.reader.wake();
    }

    /// Resets the record of what the gateway knows, because a gateway that has requested sandboxes
    /// assumes less capacity until it gets a new load report.
    pub(super) fn on_start_requested(&self) {
        self.state.lock().known = GatewayView::default();
    }

    /// Sends a load report with the changes that the gateway does not know yet. Sends nothing if
    /// there are none. A complete report is sent as a whole.
    pub(super) fn send_load(
        &self,
        mut load: pb::Load,
        versions: Vec<(RequestCounter, pb::VersionLoad)>,
        pools: Vec<(PoolKey, pb::PoolUse)>,
    ) {
        if load.complete {
            // The gateway forgets the versions that a complete report does not name.
            self.counted().forget_reported();
        }
        let mut state = self.state.lock();
        if state.closed {
            return;
        }
        let changed = versions.into_iter().filter_map(|(received, version)| {
            let counts = PoolCounts {
                idle: version.idle,
                starting: version.starting,
                busy: version.busy,
            };
            let reported = ReportedState {
                counts,
                received: version.received,
                started: version.started_count,
                charge_mib: version.charge_mib,
                is_cpu_bound: version.is_cpu_bound,
                slots: version.slots,
                sandboxes: version.sandboxes,
            };
            received.is_changed(reported).then_some(version)
        });
        let versions: Vec<_> = changed.collect();
        if load.complete {
            state.known = GatewayView::default();
        }
        let known = &mut state.known;
        let is_changed = known.is_changed(&load);
        let pools = pools.into_iter();
        let new = pools.filter_map(|(key, pool)| known.is_pool_new(&key, &pool).then_some(pool));
        load.pools = new.collect();
        load.versions = versions;
        if !is_changed && load.pools.is_empty() && load.versions.is_empty() {
            return;
        }
        state.small.push_back(frame(Frame::Load(load)));
        drop(state);
        self.reader.wake();
    }

    /// Records that an invocation has started with a permit of the pool. The gateway learns of this
    /// from the response. If the response takes longer, [`Outbox::ack_long_invocations`]
    /// acknowledges the invocation.
    pub(crate) fn mark_started(&self, id: u64, pool: &PoolKey) {
        let mut state = self.state.lock();
        if state.closed {
            return;
        }
        state.known.on_started(pool);
        let is_first = state.open.add(id);
        drop(state);
        if is_first {
            self.started.notify_one();
        }
    }

    /// Periodically tells the gateway which long-running invocations have started. Runs for as long
    /// as the stream lives.
    pub(super) async fn ack_long_invocations(&self) {
        loop {
            self.started.notified().await;
            loop {
                tokio::time::sleep(Duration::from_millis(TAKEN_CHECK_MS)).await;
                if !self.ack_still_running() {
                    break;
                }
            }
        }
    }

    /// Acknowledges the invocations that were running at the last check and still are. Returns
    /// whether another check is necessary.
    fn ack_still_running(&self) -> bool {
        let mut state = self.state.lock();
        let State { open, wanted, .. } = &mut *state;
        let lasting = open.take_long_running(|id| wanted.contains(id));
        let is_watched = open.needs_check();
        if lasting.is_empty() {
            return is_watched;
        }
        state.send_acks(lasting);
        drop(state);
        self.reader.wake();
        is_watched
    }

    /// Sends the stream's closing frame, after which the worker reads no more frames. When the
    /// gateway receives it, the gateway reassigns all unacknowledged invocations to other workers.
    pub(super) fn send_closing(&self) {
        let mut state = self.state.lock();
        if !state.closed {
            let State { open, wanted, .. } = &mut *state;
            let running = open.take_all(|id| wanted.contains(id));
            state.send_acks(running);
            let closing = frame(Frame::Closing(pb::Closing {}));
            state.small.push_back(closing);
        }
        drop(state);
        self.close();
    }

    /// Whether the gateway keeps up with reading, which means that the queue of small frames is not
    /// full. Streamed parts and large responses do not count, because they do not block small
    /// frames.
    pub(crate) fn is_read(&self) -> bool {
        self.state.lock().small.len() < FRAMES_MAX
    }

    /// Waits while the queue is full.
    pub(crate) async fn wait_for_capacity(&self) {
        loop {
            let capacity_freed = self.capacity_freed.notified();
            if !self.state.lock().is_full() {
                return;
            }
            capacity_freed.await;
        }
    }

    /// Closes the queue to new frames. Queued frames are still sent.
    fn close(&self) {
        let mut state = self.state.lock();
        state.closed = true;
        state.wanted.clear();
        for (_, window) in state.windows.drain() {
            window.close();
        }
        drop(state);
        self.reader.wake();
        self.capacity_freed.notify_waiters();
    }

    /// Closes the queue and drops its frames, because the gateway no longer reads.
    fn abandon(&self) {
        self.close();
        let mut state = self.state.lock();
        let unread = (
            std::mem::take(&mut state.small),
            std::mem::take(&mut state.big),
            std::mem::take(&mut state.parts),
        );
        state.bytes = 0;
        drop(state);
        // The unsent frames may total megabytes, so they are freed outside the lock.
        drop(unread);
    }

    fn poll(&self, cx: &mut Context<'_>) -> Poll<Option<pb::WorkerFrame>> {
        self.reader.register(cx.waker());
        let mut state = self.state.lock();
        let was_full = state.is_full();
        match state.pop() {
            Some(frame) => {
                let has_capacity = was_full && !state.is_full();
                drop(state);
                if has_capacity {
                    self.capacity_freed.notify_waiters();
                }
                Poll::Ready(Some(frame))
            }
            None if state.closed => Poll::Ready(None),
            None => Poll::Pending,
        }
    }
}

/// The stream that the link reads. The outbox closes when the gateway disconnects.
#[derive(Debug)]
pub(crate) struct OutboxStream(pub(crate) Arc<Outbox>);

impl Stream for OutboxStream {
    type Item = pb::WorkerFrame;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll(cx)
    }
}

impl Drop for OutboxStream {
    fn drop(&mut self) {
        self.0.abandon();
    }
}

#[cfg(test)]
mod tests {
    //! Tests of response ordering, of streamed parts within their window, and of responses that no
    //! caller waits for.

    use futures::{FutureExt as _, StreamExt as _};
    use pb::invoke_rejection::Reason;

    use super::*;
    use crate::invoke::parts::PartSender;
    use crate::invoke::report_state::COUNTED_MAX;

    fn outcome(bytes: usize) -> InvocationOutcome {
        InvocationOutcome {
            payload: vec![7; bytes].into(),
            ..InvocationOutcome::default()
        }
    }

    /// Returns the queued frames as (id, bytes, last).
    fn drain(stream: &mut OutboxStream) -> Vec<(u64, usize, bool)> {
        let mut frames = Vec::new();
        while let Some(Some(frame)) = stream.next().now_or_never() {
            frames.push(match frame.frame.unwrap() {
                Frame::Response(r) => (r.id, r.payload.len(), r.last),
                Frame::Chunk(c) => (c.id, c.payload.len(), c.last),
                Frame::Rejection(r) => (r.id, 0, true),
                Frame::Taken(t) => (t.ids[0], t.ids.len(), false),
                Frame::Part(p) => (p.id, p.payload.len(), false),
                Frame::Load(_)
                | Frame::StartRejection(_)
                | Frame::Heartbeat(_)
                | Frame::Closing(_) => (0, 0, true),
            });
        }
        frames
    }

    #[test]
    fn small_answers_leave_between_the_chunks_of_large_ones() {
        let outbox = Arc::new(Outbox::default());
        let mut stream = OutboxStream(Arc::clone(&outbox));
        for id in 1..=4 {
            assert!(outbox.expect(id));
        }
        outbox.respond(1, outcome(2 * FRAME_BYTES + 1));
        outbox.respond(2, outcome(FRAME_BYTES + 1));
        outbox.respond(3, outcome(3));
        outbox.reject(4, Reason::NoSandbox, IdleReport::default());
        let full = FRAME_BYTES;
        let frames = drain(&mut stream);
        assert_eq!(
            frames,
            [
                (3, 3, true),
                (1, full, false),
                (4, 0, true),
                (2, full, false),
                (1, full, false),
                (2, 1, true),
                (1, 1, true),
            ]
        );
        assert_eq!(outbox.state.lock().bytes, 0);
    }

    #[test]
    fn parts_leave_in_order_within_their_window_and_before_their_end() {
        let outbox = Arc::new(Outbox::default());
        let mut stream = OutboxStream(Arc::clone(&outbox));
        assert!(outbox.expect(1));
        let size = u32::try_from(FRAME_BYTES).unwrap() + 10;
        let parts = PartSender {
            outbox: Arc::clone(&outbox),
            id: 1,
            window: outbox.open_window(1, size),
        };
        let sending = parts.send(vec![7; 2 * FRAME_BYTES].into(), "text/plain");
        let mut sending = Box::pin(sending);
        assert!(sending.as_mut().now_or_never().is_none());
        assert_eq!(
            drain(&mut stream),
            [(1, FRAME_BYTES, false), (1, 10, false)]
        );
        outbox.credit(1, size);
        assert!(sending.now_or_never().is_some());
        outbox.respond(1, outcome(3 * FRAME_BYTES));
        let frames = drain(&mut stream);
        assert_eq!(
            frames,
            [(1, FRAME_BYTES - 10, false), (1, FRAME_BYTES, true)]
        );
        assert_eq!(outbox.state.lock().bytes, 0);
        // No caller waits any more. The parts are dropped, and no sender is blocked.
        assert!(
            parts
                .send(vec![7; 10 * FRAME_BYTES].into(), "")
                .now_or_never()
                .is_some()
        );
        assert_eq!(drain(&mut stream), []);
    }

    /// Streamed parts must not delay heartbeats. Otherwise the gateway's lease would expire, and
    /// the worker would start no more invocations.
    #[test]
    fn waiting_parts_of_streams_do_not_delay_other_frames() {
        let outbox = Arc::new(Outbox::default());
        let mut stream = OutboxStream(Arc::clone(&outbox));
        for id in 1..=4 {
            assert!(outbox.expect(id));
        }
        for id in 1..=2 {
            let window = outbox.open_window(id, 1 << 20);
            let outbox = Arc::clone(&outbox);
            let parts = PartSender { outbox, id, window };
            let sent = parts.send(vec![7; 2 * FRAME_BYTES].into(), "");
            assert!(sent.now_or_never().is_some());
        }
        outbox.respond(2, outcome(0));
        outbox.respond(3, outcome(FRAME_BYTES + 1));
        outbox.respond(4, outcome(3));
        outbox.send_frame(Frame::Heartbeat(pb::StreamHeartbeat::default()));
        let full = FRAME_BYTES;
        let frames = drain(&mut stream);
        assert_eq!(
            frames,
            [
                (4, 3, true),
                (3, full, false),
                (1, full, false),
                (0, 0, true),
                (3, 1, true),
                (1, full, false),
                (2, full, false),
                (2, full, false),
                (2, 0, true),
            ]
        );
        assert_eq!(outbox.state.lock().bytes, 0);
    }

    #[test]
    fn the_end_of_a_stream_undoes_no_report_that_overtook_it() {
        let outbox = Arc::new(Outbox::default());
        let mut stream = OutboxStream(Arc::clone(&outbox));
        assert!(outbox.expect(1));
        let window = outbox.open_window(1, 9);
        let parts = PartSender {
            outbox: Arc::clone(&outbox),
            id: 1,
            window,
        };
        let sent = parts.send(vec![7; 9].into(), "").now_or_never();
        assert!(sent.is_some());
        let free = IdleReport {
            idle: 1,
            received: 5,
            ..IdleReport::default()
        };
        outbox.respond(1, InvocationOutcome { free, ..outcome(0) });
        let frames = std::iter::from_fn(|| stream.next().now_or_never().flatten());
        let Some(Frame::Response(end)) = frames.last().unwrap().frame else {
            panic!("its end is the last of it");
        };
        assert_eq!((end.idle, end.received), (1, 0));
    }

    #[test]
    fn a_sender_whose_caller_left_is_not_held_up() {
        let outbox = Arc::new(Outbox::default());
        assert!(outbox.expect(1));
        let window = outbox.open_window(1, 1);
        let parts = PartSender {
            outbox: Arc::clone(&outbox),
            id: 1,
            window,
        };
        let mut sending = Box::pin(parts.send(vec![7; 9].into(), ""));
        assert!(sending.as_mut().now_or_never().is_none());
        assert!(outbox.cancel(1));
        assert!(sending.now_or_never().is_some());
        outbox.credit(1, 5);
        assert!(outbox.state.lock().windows.is_empty());
    }

    fn pool() -> PoolKey {
        PoolKey::unreserved(&"000000000000".parse().unwrap())
    }

    #[test]
    fn a_report_that_says_nothing_new_does_not_leave() {
        let (outbox, mut stream) = with_started(1..=1);
        // Returns whether a report is sent, given the number of invocations admitted so far.
        let mut note_sent = |admitted, complete| {
            let load = pb::Load {
                complete,
                ..pb::Load::default()
            };
            let at_rest = pb::PoolUse {
                ceiling: 5,
                admitted,
                ..pb::PoolUse::default()
            };
            outbox.send_load(load, Vec::new(), vec![(pool(), at_rest)]);
            drain(&mut stream).contains(&(0, 0, true))
        };
        assert!(note_sent(2, true));
        assert!(!note_sent(2, false));
        outbox.mark_started(3, &pool());
        assert!(!note_sent(3, false));
        assert!(note_sent(4, false), "another gateway's");
        assert!(note_sent(4, true));
        outbox.on_start_requested();
        assert!(note_sent(4, false) && !note_sent(4, false));
        outbox.reject(1, Reason::NoPermit, IdleReport::default());
        assert!(note_sent(4, false) && !note_sent(4, false));
    }

    /// Returns an outbox and its stream, with started invocations.
    fn with_started(ids: std::ops::RangeInclusive<u64>) -> (Arc<Outbox>, OutboxStream) {
        let outbox = Arc::new(Outbox::default());
        for id in ids {
            assert!(outbox.expect(id));
            outbox.mark_started(id, &pool());
        }
        let stream = OutboxStream(Arc::clone(&outbox));
        (outbox, stream)
    }

    #[test]
    fn only_long_invocations_are_acknowledged_before_their_response() {
        let (outbox, mut stream) = with_started(1..=4);
        outbox.respond(1, outcome(5));
        assert!(outbox.ack_still_running());
        outbox.reject(2, Reason::SandboxDied, IdleReport::default());
        assert_eq!(drain(&mut stream), [(1, 5, true), (2, 0, true)]);
        assert!(!outbox.ack_still_running());
        outbox.respond(3, outcome(6));
        assert_eq!(drain(&mut stream), [(3, 2, false), (3, 6, true)]);
    }

    /// The gateway reassigns an invocation to another worker if it was neither acknowledged nor
    /// responded to before the closing frame.
    #[test]
    fn all_that_is_begun_is_acknowledged_before_the_last_word() {
        let (outbox, mut stream) = with_started(1..=3);
        outbox.respond(1, outcome(5));
        // The closing frame may overtake these frames.
        outbox.respond(2, outcome(FRAME_BYTES + 1));
        outbox.send_closing();
        let frames = drain(&mut stream);
        let last_word = frames.iter().position(|frame| *frame == (0, 0, true));
        let before = &frames[..last_word.expect("a last word")];
        assert!(before.contains(&(1, 5, true)), "{frames:?}");
        assert!(before.contains(&(2, 2, false)), "{frames:?}");
    }

    #[test]
    fn cancelled_answers_are_dropped_and_a_full_queue_stops_reading() {
        let outbox = Arc::new(Outbox::default());
        let mut stream = OutboxStream(Arc::clone(&outbox));
        assert!(outbox.expect(1) && !outbox.expect(1));
        assert!(outbox.cancel(1) && !outbox.cancel(1));
        outbox.respond(1, outcome(9));
        assert_eq!(drain(&mut stream), []);
        assert!(outbox.expect(2));
        outbox.respond(2, outcome(BYTES_MAX));
        assert!(outbox.wait_for_capacity().now_or_never().is_none());
        assert!(outbox.is_read(), "a heartbeat would leave at once");
        drain(&mut stream);
        assert!(outbox.wait_for_capacity().now_or_never().is_some());
        drop(stream);
        outbox.send_frame(Frame::Load(pb::Load::default()));
        assert!(outbox.state.lock().small.is_empty());
    }

    #[test]
    fn a_reader_that_waits_for_room_goes_on_without_the_gateway() {
        let outbox = Arc::new(Outbox::default());
        let stream = OutboxStream(Arc::clone(&outbox));
        assert!(outbox.expect(1));
        outbox.respond(1, outcome(BYTES_MAX));
        let mut capacity_freed = Box::pin(outbox.wait_for_capacity());
        assert!(capacity_freed.as_mut().now_or_never().is_none());
        drop(stream);
        assert!(capacity_freed.now_or_never().is_some());
        let state = outbox.state.lock();
        assert!(state.small.is_empty() && state.big.is_empty());
    }

    #[test]
    fn versions_that_all_stay_are_not_looked_through_for_each_invocation() {
        let outbox = Outbox::default();
        let (mut key, _) = crate::test_support::version("f", 0);
        let checks = std::cell::Cell::new(0);
        for generation in 0..=COUNTED_MAX as u64 + 9 {
            key.generation = generation;
            outbox.on_received(&key, |_| {
                checks.set(checks.get() + 1);
                true
            });
        }
        assert_eq!(checks.get(), COUNTED_MAX + 1, "once each");
    }
}
