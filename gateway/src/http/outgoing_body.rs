//! A response body being sent to the client. Its memory is held until the last byte is written. The
//! connection tracks how long the client has not been reading (`exchanges`).

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use hearth_routing::{Budget, BudgetShare};
use hyper::body::{Body, Frame, SizeHint};

use super::exchanges::Exchange;
use super::handler::ResponseBody;

/// The size of the chunks in which a large response is sent. Progress from chunk to chunk
/// distinguishes a slow client from one that has stopped reading.
const PIECE_BYTES: usize = 256 << 10;

/// The resources that a request holds until its response is written.
#[derive(Debug)]
struct RequestResources {
    exchange: Exchange,
    _room: Option<BudgetShare>,
}

/// The bytes of a response, which all its chunks share.
struct ResponseBytes {
    bytes: Bytes,
    _memory: BudgetShare,
    _held: Arc<RequestResources>,
}

impl AsRef<[u8]> for ResponseBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// A response body that holds its memory until it is written.
#[derive(Debug)]
pub(super) struct OutgoingBody {
    body: ResponseBody,
    /// The part of the body's last frame that is not sent yet.
    rest: Bytes,
    held: Arc<RequestResources>,
    memory: Arc<Budget>,
}

impl OutgoingBody {
    /// Creates the body. `reservation` is the memory that the request uses in addition to its bytes.
    pub(super) fn new(
        body: ResponseBody,
        exchange: Exchange,
        reservation: Option<BudgetShare>,
        memory: &Arc<Budget>,
    ) -> Self {
        Self {
            body,
            rest: Bytes::new(),
            held: Arc::new(RequestResources {
                exchange,
                _room: reservation,
            }),
            memory: Arc::clone(memory),
        }
    }

    fn hold(&self, bytes: Bytes) -> Bytes {
        if bytes.is_empty() {
            return bytes;
        }
        Bytes::from_owner(ResponseBytes {
            _memory: self.memory.hold(bytes.len()),
            bytes,
            _held: Arc::clone(&self.held),
        })
    }
}

impl Body for OutgoingBody {
    type Data = Bytes;
    type Error = <ResponseBody as Body>::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let this = &mut *self;
        // Mark the exchange as waiting for the client even at the end of the body, because the
        // client may not have read the earlier chunks yet.
        this.held.exchange.mark_waiting_for_client();
        if this.rest.is_empty() {
            let Poll::Ready(frame) = Pin::new(&mut this.body).poll_frame(cx) else {
                this.held.exchange.work();
                return Poll::Pending;
            };
            let frame = match frame {
                Some(Ok(frame)) => frame,
                Some(Err(error)) => return Poll::Ready(Some(Err(error))),
                None => return Poll::Ready(None),
            };
            match frame.into_data() {
                Ok(data) => this.rest = this.hold(data),
                Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
            }
        }
        let length = this.rest.len().min(PIECE_BYTES);
        Poll::Ready(Some(Ok(Frame::data(this.rest.split_to(length)))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let (rest, body) = (self.rest.len() as u64, self.body.size_hint());
        let mut hint = SizeHint::new();
        hint.set_lower(body.lower() + rest);
        if let Some(upper) = body.upper() {
            hint.set_upper(upper + rest);
        }
        hint
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::future::poll_fn;
    use hearth_node::NodeEnv;
    use http_body_util::{Either, StreamBody};
    use tokio::sync::mpsc;
    use tokio_stream::wrappers::ReceiverStream;

    use super::super::exchanges::{CloseReason, ConnectionTimeouts, ExchangeTracker};
    use super::super::handler::full;
    use super::*;

    const LIMITS: ConnectionTimeouts = ConnectionTimeouts {
        stall: Duration::from_millis(1),
        first: Duration::from_secs(60),
        idle: Duration::from_secs(60),
    };

    #[tokio::test]
    async fn a_response_holds_its_room_and_memory_until_its_last_byte_is_written() {
        let (rooms, memory) = (Budget::new(1), Budget::new(PIECE_BYTES + 1));
        let exchanges = ExchangeTracker::new(NodeEnv::system().clock, &memory, &memory);
        let response = full(vec![7_u8; PIECE_BYTES + 1].into());
        let mut body = OutgoingBody::new(response, exchanges.begin(), rooms.take(1), &memory);
        assert_eq!(body.size_hint().exact(), Some(PIECE_BYTES as u64 + 1));
        let mut pieces = Vec::new();
        while let Some(frame) = poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await {
            pieces.push(frame.unwrap().into_data().unwrap());
        }
        let lengths: Vec<usize> = pieces.iter().map(Bytes::len).collect();
        assert_eq!(lengths, [PIECE_BYTES, 1]);
        assert!(body.is_end_stream());
        drop(body);
        pieces.pop();
        assert!(rooms.take(1).is_none() && memory.take(1).is_none());
        assert_eq!(exchanges.overdue(|| LIMITS).await, CloseReason::Stalled);
        drop(pieces);
        assert!(rooms.take(1).is_some() && memory.take(PIECE_BYTES + 1).is_some());
    }

    #[tokio::test]
    async fn the_end_of_a_streamed_response_waits_for_the_client() {
        let memory = Budget::new(1);
        let exchanges = ExchangeTracker::new(NodeEnv::system().clock, &memory, &memory);
        let (sender, parts) = mpsc::channel::<Result<Frame<Bytes>, tonic::Status>>(1);
        let response = tonic::body::Body::new(StreamBody::new(ReceiverStream::new(parts)));
        let mut body = OutgoingBody::new(Either::Right(response), exchanges.begin(), None, &memory);
        let part = Frame::data(Bytes::from_static(b"1"));
        sender.send(Ok(part)).await.unwrap();
        let untaken = poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await;
        assert!(untaken.is_some());
        let polled = poll_fn(|cx| Poll::Ready(Pin::new(&mut body).poll_frame(cx)));
        assert!(polled.await.is_pending());
        drop(sender);
        let end = poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await;
        assert!(end.is_none());
        drop(body);
        let overdue = tokio::time::timeout(Duration::from_secs(10), exchanges.overdue(|| LIMITS));
        assert_eq!(overdue.await, Ok(CloseReason::Stalled));
    }
}
