//! The outgoing frames for one worker. Payloads are split into chunks of at most 64 KiB. The
//! invocations' chunks are sent round-robin, so that a large event does not delay small ones.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::Stream;
use futures::task::AtomicWaker;
use hearth_core::limits::FRAME_BYTES;
use hearth_proto::internal::v1::gateway_frame::Frame;
use hearth_proto::internal::v1::{Cancel, Chunk, GatewayFrame, Invoke};
use parking_lot::Mutex;

/// The maximum number of items in one worker's outbox. Each invocation has at most one item, so
/// this limits the unsent data when a worker does not read. Further invocations go to other
/// workers.
const ITEMS_MAX: usize = 4_096;

#[expect(
    clippy::large_enum_variant,
    reason = "the large one is the one of every warm invocation"
)]
#[derive(Debug)]
enum OutboxItem {
    Frame(Frame),
    /// The rest of an event after the `Invoke` frame was sent.
    Rest {
        id: u64,
        payload: Bytes,
    },
}

impl OutboxItem {
    fn invocation(&self) -> Option<u64> {
        match self {
            Self::Frame(Frame::Invoke(invoke)) => Some(invoke.id),
            Self::Rest { id, .. } => Some(*id),
            Self::Frame(_) => None,
        }
    }
}

/// The unsent part of a withdrawn invocation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum UnsentPortion {
    /// Nothing was sent, so the worker will never see the invocation.
    Whole,
    /// The end of the event was not sent, so the worker cannot start the invocation.
    Rest,
    /// Nothing is unsent: the worker may have received the whole invocation.
    Nothing,
}

#[derive(Debug, Default)]
struct State {
    /// The sequence number of the current stream to the worker. A stream with an older number
    /// terminates.
    generation: u64,
    open: bool,
    items: VecDeque<OutboxItem>,
}

/// The error when the worker is not connected or does not read. Nothing was sent.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("the queue of frames for the worker is full or closed")]
pub(crate) struct OutboxUnavailable;

/// The queue of frames to one worker.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    state: Mutex<State>,
    waker: AtomicWaker,
}

impl Outbox {
    /// Starts a new stream with `first` as its first frame.
    pub(crate) fn open(self: &Arc<Self>, first: Frame) -> OutboxStream {
        let mut state = self.state.lock();
        state.generation += 1;
        state.open = true;
        state.items.clear();
        state.items.push_back(OutboxItem::Frame(first));
        OutboxStream {
            outbox: Arc::clone(self),
            generation: state.generation,
        }
    }

    /// Ends the current stream. Returns the invocations that were not sent completely: no function
    /// has received their events.
    pub(crate) fn close(&self) -> Vec<u64> {
        let mut state = self.state.lock();
        state.open = false;
        state.generation += 1;
        let unsent = state
            .items
            .iter()
            .filter_map(OutboxItem::invocation)
            .collect();
        state.items.clear();
        drop(state);
        self.waker.wake();
        unsent
    }

    /// Queues a frame.
    pub(crate) fn push(&self, frame: Frame) -> Result<(), OutboxUnavailable> {
        let mut state = self.state.lock();
        if !state.open || state.items.len() >= ITEMS_MAX {
            return Err(OutboxUnavailable);
        }
        state.items.push_back(OutboxItem::Frame(frame));
        drop(state);
        self.waker.wake();
        Ok(())
    }

    /// Withdraws the unsent part of an invocation.
    pub(crate) fn withdraw(&self, id: u64) -> UnsentPortion {
        let mut withdrawn = UnsentPortion::Nothing;
        self.state.lock().items.retain(|item| match item {
            OutboxItem::Frame(Frame::Invoke(invoke)) if invoke.id == id => {
                withdrawn = UnsentPortion::Whole;
                false
            }
            OutboxItem::Rest { id: rest, .. } if *rest == id => {
                withdrawn = UnsentPortion::Rest;
                false
            }
            OutboxItem::Frame(_) | OutboxItem::Rest { .. } => true,
        });
        withdrawn
    }

    /// Tells the worker that no client waits for an invocation any more.
    pub(crate) fn cancel(&self, id: u64) {
        // Harmless: A worker that accepts no frames is soon dropped, with all its invocations.
        let _ = self.push(Frame::Cancel(Cancel { id }));
    }

    /// Returns the next frame, `Pending` when there is none now, or `None` when this stream has
    /// ended.
    fn next(&self, generation: u64) -> Poll<Option<GatewayFrame>> {
        let mut state = self.state.lock();
        if state.generation != generation {
            return Poll::Ready(None);
        }
        let frame = match state.items.pop_front() {
            None => return Poll::Pending,
            Some(OutboxItem::Frame(Frame::Invoke(invoke))) => {
                split_invoke(invoke, &mut state.items)
            }
            Some(OutboxItem::Frame(frame)) => frame,
            Some(OutboxItem::Rest { id, payload }) => cut_rest(id, payload, &mut state.items),
        };
        Poll::Ready(Some(GatewayFrame { frame: Some(frame) }))
    }
}

/// Returns the `Invoke` frame with the first chunk of the event. The rest goes to the end of the
/// queue.
fn split_invoke(mut invoke: Invoke, items: &mut VecDeque<OutboxItem>) -> Frame {
    let rest = invoke
        .payload
        .split_off(invoke.payload.len().min(FRAME_BYTES));
    invoke.last = rest.is_empty();
    invoke.rest_bytes = u32::try_from(rest.len()).unwrap_or(u32::MAX);
    if !rest.is_empty() {
        items.push_back(OutboxItem::Rest {
            id: invoke.id,
            payload: rest,
        });
    }
    Frame::Invoke(invoke)
}

fn cut_rest(id: u64, mut payload: Bytes, items: &mut VecDeque<OutboxItem>) -> Frame {
    let rest = payload.split_off(payload.len().min(FRAME_BYTES));
    let last = rest.is_empty();
    if !last {
        items.push_back(OutboxItem::Rest { id, payload: rest });
    }
    Frame::Chunk(Chunk { id, payload, last })
}

/// The frames as a stream for the link. It ends when the outbox starts another stream or is closed.
#[derive(Debug)]
pub(crate) struct OutboxStream {
    outbox: Arc<Outbox>,
    generation: u64,
}

impl Stream for OutboxStream {
    type Item = GatewayFrame;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<GatewayFrame>> {
        if let Poll::Ready(frame) = self.outbox.next(self.generation) {
            return Poll::Ready(frame);
        }
        self.outbox.waker.register(cx.waker());
        // Check again, because a frame may have arrived before the waker was registered.
        self.outbox.next(self.generation)
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt, StreamExt};
    use hearth_proto::internal::v1::GatewayHello;

    use super::*;

    fn invoke(id: u64, length: usize) -> Frame {
        let payload = Bytes::from(vec![7; length]);
        Frame::Invoke(Invoke {
            id,
            payload,
            ..Invoke::default()
        })
    }

    fn next(stream: &mut OutboxStream) -> Option<(u64, usize, bool)> {
        match stream.next().now_or_never()??.frame? {
            Frame::Invoke(i) => Some((i.id, i.payload.len(), i.last)),
            Frame::Chunk(c) => Some((c.id, c.payload.len(), c.last)),
            Frame::Hello(_) => Some((0, 0, true)),
            Frame::Cancel(c) => Some((c.id, 0, true)),
            Frame::Start(_) | Frame::HeartbeatReply(_) | Frame::Credit(_) => None,
        }
    }

    fn opened() -> (Arc<Outbox>, OutboxStream) {
        let outbox = Arc::new(Outbox::default());
        let mut stream = outbox.open(Frame::Hello(GatewayHello {
            gateway_id: 1,
            ..Default::default()
        }));
        assert_eq!(next(&mut stream), Some((0, 0, true)));
        (outbox, stream)
    }

    #[test]
    fn a_large_event_takes_turns_with_small_ones() {
        let (outbox, mut stream) = opened();
        outbox.push(invoke(1, 3 * FRAME_BYTES)).unwrap();
        outbox.push(invoke(2, 10)).unwrap();
        outbox.push(invoke(3, FRAME_BYTES)).unwrap();
        let sent: Vec<_> = std::iter::from_fn(|| next(&mut stream)).collect();
        let whole = FRAME_BYTES;
        assert_eq!(
            sent,
            [
                (1, whole, false),
                (2, 10, true),
                (3, whole, true),
                (1, whole, false),
                (1, whole, true)
            ]
        );
    }

    #[test]
    fn invocations_not_sent_completely_are_listed_on_close() {
        let (outbox, mut stream) = opened();
        outbox.push(invoke(1, 3 * FRAME_BYTES)).unwrap();
        outbox.push(invoke(2, 10)).unwrap();
        outbox.push(invoke(3, 10)).unwrap();
        next(&mut stream);
        next(&mut stream);
        let mut unsent = outbox.close();
        unsent.sort_unstable();
        assert_eq!(unsent, [1, 3]);
        assert_eq!(
            stream.next().now_or_never(),
            Some(None),
            "the old stream ends"
        );
        assert_eq!(outbox.push(invoke(4, 1)), Err(OutboxUnavailable));
    }

    #[test]
    fn a_cancelled_invocation_is_sent_no_further() {
        let (outbox, mut stream) = opened();
        outbox.push(invoke(1, 2 * FRAME_BYTES)).unwrap();
        assert_eq!(next(&mut stream), Some((1, FRAME_BYTES, false)));
        assert_eq!(outbox.withdraw(1), UnsentPortion::Rest);
        outbox.cancel(1);
        assert_eq!(next(&mut stream), Some((1, 0, true)), "the cancel frame");
        assert_eq!(next(&mut stream), None);
        outbox.push(invoke(2, 1)).unwrap();
        assert_eq!(outbox.withdraw(2), UnsentPortion::Whole);
        assert_eq!(outbox.withdraw(2), UnsentPortion::Nothing);
        assert_eq!(next(&mut stream), None);
    }

    #[test]
    fn a_worker_that_does_not_read_gets_no_more() {
        let (outbox, _stream) = opened();
        let taken = (0..)
            .take_while(|id| outbox.push(invoke(*id, 1)).is_ok())
            .count();
        assert_eq!(taken, ITEMS_MAX);
    }
}
