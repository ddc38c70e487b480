//! The channel that carries the parts of a streamed response from a worker's stream to the client.
//! It has credit-based flow control: the worker gets new credit only for bytes that were forwarded,
//! so a slow client slows down only its own function.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::task::AtomicWaker;
use hearth_core::limits::FRAME_BYTES;
use hearth_proto::internal::v1::gateway_frame::Frame;
use hearth_proto::internal::v1::{self as pb, Credit};
use parking_lot::Mutex;

use super::outbox::Outbox;

/// The flow control window: the maximum number of bytes of one response in transit between the
/// function and the client. This limit is Hearth's own. It is several frames long, so that neither
/// side waits for the other on a data-centre network.
pub(crate) const WINDOW_BYTES: u32 = 1 << 20;

#[derive(Debug)]
struct ResponsePart {
    payload: Bytes,
    /// The payloads of later parts that are forwarded together with this one.
    more: Vec<u8>,
    /// The outbox of the worker that sent the part, to which flow control credit is returned. `id`
    /// is the invocation's number on that worker's stream.
    outbox: Arc<Outbox>,
    id: u64,
}

impl ResponsePart {
    /// Whether `bytes` more can be appended to this part. Small parts are merged while they wait
    /// for the client, because otherwise a function that writes single bytes could create a million
    /// parts.
    fn has_room(&self, bytes: usize) -> bool {
        self.payload.len() + self.more.len() + bytes <= FRAME_BYTES
    }

    /// Returns the whole payload.
    fn whole(&self) -> Bytes {
        if self.more.is_empty() {
            return self.payload.clone();
        }
        [&self.payload[..], &self.more[..]].concat().into()
    }
}

#[derive(Debug, Default)]
struct State {
    parts: VecDeque<ResponsePart>,
    /// The number of bytes in the queued parts. It never exceeds the flow control window.
    held: usize,
    /// The content type of the response, which arrives with the first part.
    content_type: String,
}

#[derive(Debug, Default)]
struct PartChannel {
    state: Mutex<State>,
    waker: AtomicWaker,
}

/// The sending side of the channel for one response's parts.
#[derive(Clone, Debug)]
pub struct PartSender(Arc<PartChannel>);

/// The receiving side of the channel, which delivers the parts to the client.
#[derive(Debug)]
pub struct PartReceiver {
    shared: Arc<PartChannel>,
    /// The number of bytes that were forwarded to the client but not yet returned to the worker as
    /// credit.
    owed: u32,
}

/// Creates a channel for the parts of one response. It holds at most a window.
pub fn channel() -> (PartSender, PartReceiver) {
    let shared = Arc::new(PartChannel::default());
    let sink = PartSender(Arc::clone(&shared));
    (sink, PartReceiver { shared, owed: 0 })
}

impl PartSender {
    /// Queues a part. Returns `false` if the worker exceeded its flow control window.
    pub(super) fn push(&self, part: pb::Part, outbox: &Arc<Outbox>) -> bool {
        let pb::Part {
            id,
            payload,
            content_type,
        } = part;
        let mut state = self.0.state.lock();
        if !content_type.is_empty() {
            state.content_type = content_type;
        }
        if payload.is_empty() || state.held + payload.len() > WINDOW_BYTES as usize {
            return payload.is_empty();
        }
        state.held += payload.len();
        let last = state.parts.back_mut();
        if let Some(last) = last.filter(|last| last.has_room(payload.len())) {
            last.more.extend_from_slice(&payload);
        } else {
            state.parts.push_back(ResponsePart {
                payload,
                more: Vec::new(),
                outbox: Arc::clone(outbox),
                id,
            });
        }
        drop(state);
        self.0.waker.wake();
        true
    }
}

impl PartReceiver {
    /// Polls for the next part. There is no end marker: after the last part, the result stays
    /// `Pending`.
    pub fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Bytes> {
        self.shared.waker.register(cx.waker());
        let mut state = self.shared.state.lock();
        let Some(part) = state.parts.pop_front() else {
            return Poll::Pending;
        };
        let payload = part.whole();
        state.held -= payload.len();
        drop(state);
        self.passed_on(&part, payload.len());
        Poll::Ready(payload)
    }

    /// Returns the content type that the worker reported. It is empty before the first part.
    pub fn content_type(&self) -> String {
        self.shared.state.lock().content_type.clone()
    }

    fn passed_on(&mut self, part: &ResponsePart, bytes: usize) {
        self.owed += u32::try_from(bytes).unwrap_or(u32::MAX);
        if self.owed < WINDOW_BYTES / 2 {
            return;
        }
        let credit = Credit {
            id: part.id,
            bytes: self.owed,
        };
        // If the credit cannot be sent now, it stays owed and is sent with the credit for a later
        // part.
        if part.outbox.push(Frame::Credit(credit)).is_ok() {
            self.owed = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use futures::{FutureExt as _, StreamExt as _};
    use hearth_proto::internal::v1::GatewayHello;

    use super::*;

    #[test]
    fn a_worker_gets_credit_for_bytes_that_were_passed_on() {
        let outbox = Arc::new(Outbox::default());
        let mut frames = outbox.open(Frame::Hello(GatewayHello::default()));
        frames.next().now_or_never();
        let (sink, mut source) = channel();
        let half = WINDOW_BYTES as usize / 2;
        let mut context = Context::from_waker(Waker::noop());
        let payload = Bytes::from(vec![7; half]);
        let part = |payload| pb::Part {
            id: 3,
            payload,
            content_type: "text/plain".into(),
        };
        assert!(sink.push(part(payload.slice(1..)), &outbox));
        assert!(sink.push(part(payload.clone()), &outbox));
        assert!(source.poll_next(&mut context).is_ready());
        assert!(frames.next().now_or_never().is_none(), "too little to tell");
        assert!(source.poll_next(&mut context).is_ready());
        assert!(source.poll_next(&mut context).is_pending());
        assert_eq!(source.content_type(), "text/plain");
        let credit = frames.next().now_or_never().unwrap().unwrap().frame;
        let bytes = WINDOW_BYTES - 1;
        assert_eq!(credit, Some(Frame::Credit(Credit { id: 3, bytes })));
        assert!(sink.push(part(payload.clone()), &outbox));
        assert!(sink.push(part(payload.clone()), &outbox));
        assert!(!sink.push(part(payload.slice(..1)), &outbox));
    }

    #[test]
    fn small_parts_that_wait_are_few_and_a_client_that_keeps_up_gets_each() {
        let outbox = Arc::new(Outbox::default());
        let (sink, mut source) = channel();
        let mut context = Context::from_waker(Waker::noop());
        let push = |byte: u8| {
            let part = pb::Part {
                id: 3,
                payload: Bytes::from(vec![byte]),
                content_type: String::new(),
            };
            assert!(sink.push(part, &outbox));
        };
        let mut next = || source.poll_next(&mut context);
        for byte in 0..3 {
            push(byte);
            assert_eq!(next(), Poll::Ready(Bytes::from(vec![byte])));
        }
        let sent: Vec<u8> = (0..FRAME_BYTES + 9).map(|n| n.to_le_bytes()[0]).collect();
        sent.iter().for_each(|byte| push(*byte));
        assert_eq!(sink.0.state.lock().parts.len(), 2);
        let (first, rest) = sent.split_at(FRAME_BYTES);
        assert_eq!(next(), Poll::Ready(Bytes::copy_from_slice(first)));
        assert_eq!(next(), Poll::Ready(Bytes::copy_from_slice(rest)));
        assert_eq!((next(), sink.0.state.lock().held), (Poll::Pending, 0));
    }
}
