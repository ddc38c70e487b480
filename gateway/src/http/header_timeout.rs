//! The header timeout, which disconnects a client that sends the head of a request too slowly (slow
//! loris). A connection without a request stays open until the longer limit of `exchanges`. Bodies
//! have limits of their own (`body`). The bytes of each head are kept here too, because API events
//! contain header names as the client wrote them.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use hearth_kit::RawRequestHead;
use parking_lot::{Mutex, MutexGuard};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Sleep;

/// The maximum number of bytes of a head that are kept. API Gateway allows 10,240 bytes of headers.
const BUFFERED_MAX: usize = 10_240;
/// The first bytes of a Lambda Invoke request. The raw head of such a request is not saved, which
/// spares each invocation a copy.
const INVOCATION: &[u8] = b"POST /2015-03-31/";

/// The progress of the requests on one connection.
#[derive(Clone, Default, derive_more::Debug)]
// Omits the head, which may have credentials.
#[debug("RequestProgress({:?})", self.0.count)]
pub(super) struct RequestProgress(Arc<ProgressState>);

#[derive(Default)]
struct ProgressState {
    /// The number of request heads read plus the number of responses sent. An odd value means that
    /// a head is complete and its request is being served.
    count: AtomicU64,
    /// The bytes that were read since the last response.
    head: Mutex<Vec<u8>>,
}

impl RequestProgress {
    /// Records that a request head was read, and returns its raw bytes. Returns `None` for a
    /// pipelined request, which arrived before the previous response was sent.
    pub(super) fn begin(&self) -> Option<RawRequestHead> {
        self.0.count.fetch_add(1, Relaxed);
        let head = std::mem::take(&mut *self.head());
        (!head.is_empty()).then(|| RawRequestHead(head.into()))
    }

    /// Records that the response was sent. The next bytes belong to the next head.
    pub(super) fn end(&self) {
        self.0.count.fetch_add(1, Relaxed);
    }

    fn head(&self) -> MutexGuard<'_, Vec<u8>> {
        self.0.head.lock()
    }

    fn keep(&self, bytes: &[u8]) {
        if !bytes.starts_with(INVOCATION) {
            let mut head = self.head();
            let available = BUFFERED_MAX.saturating_sub(head.len());
            head.extend_from_slice(&bytes[..available.min(bytes.len())]);
        }
    }
}

/// The first bytes of an HTTP/2 client.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The protocol of the connection, as its first bytes show it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Protocol {
    /// The protocol is not known yet: all `matched` bytes read so far are a prefix of the HTTP/2
    /// preface.
    Unknown {
        matched: usize,
    },
    Http1,
    /// HTTP/2. The header timeout does not apply, because request heads may arrive at any time.
    /// Instead, `exchanges` closes a connection that goes too long without a request, even before
    /// its first one.
    Http2,
}

/// A connection with the header timeout.
#[derive(Debug)]
pub(super) struct HeaderTimeout<S> {
    inner: S,
    in_request: RequestProgress,
    limit: Duration,
    protocol: Protocol,
    /// The value of the `in_request` counter at the last poll.
    seen: u64,
    /// Whether the gateway is waiting for the rest of a request head, or for the connection's first
    /// head.
    is_in_head: bool,
    /// The timer that runs during the wait for the rest of a head. Most heads arrive in one piece
    /// and need no timer.
    deadline: Option<Pin<Box<Sleep>>>,
}

impl<S> HeaderTimeout<S> {
    pub(super) fn new(inner: S, limit: Duration, in_request: RequestProgress) -> Self {
        Self {
            inner,
            in_request,
            limit,
            protocol: Protocol::Unknown { matched: 0 },
            seen: 0,
            is_in_head: true,
            deadline: None,
        }
    }

    fn on_read(&mut self, bytes: &[u8]) {
        if let Protocol::Unknown { matched } = self.protocol {
            let expected = &PREFACE[matched..];
            let length = expected.len().min(bytes.len());
            self.protocol = if bytes[..length] != expected[..length] {
                Protocol::Http1
            } else if length == expected.len() {
                Protocol::Http2
            } else {
                Protocol::Unknown {
                    matched: matched + length,
                }
            };
        }
        match self.protocol {
            Protocol::Http2 => (self.is_in_head, self.deadline) = (false, None),
            Protocol::Unknown { .. } | Protocol::Http1 => {
                if self.seen.is_multiple_of(2) {
                    self.is_in_head = true;
                    self.in_request.keep(bytes);
                }
            }
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for HeaderTimeout<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        let count = this.in_request.0.count.load(Relaxed);
        if count != this.seen {
            this.seen = count;
            (this.is_in_head, this.deadline) = (false, None);
        }
        let before = buffer.filled().len();
        if let Poll::Ready(result) = Pin::new(&mut this.inner).poll_read(cx, buffer) {
            this.on_read(&buffer.filled()[before..]);
            return Poll::Ready(result);
        }
        if !this.is_in_head {
            return Poll::Pending;
        }
        let limit = this.limit;
        let deadline = this
            .deadline
            .get_or_insert_with(|| Box::pin(tokio::time::sleep(limit)));
        ready!(deadline.as_mut().poll(cx));
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for HeaderTimeout<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.inner).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.inner).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[tokio::test]
    async fn only_the_rest_of_a_head_has_to_come_in_time() {
        let (mut client, server) = tokio::io::duplex(64);
        let in_request = RequestProgress::default();
        let mut server = HeaderTimeout::new(server, Duration::from_millis(1), in_request.clone());
        let mut buffer = [0; 64];
        for head in [b"GET / HT", b"GET /2 H"] {
            client.write_all(head).await.unwrap();
            assert_eq!(server.read(&mut buffer).await.unwrap(), head.len());
            let late = server.read(&mut buffer).await.unwrap_err();
            assert_eq!(late.kind(), io::ErrorKind::TimedOut);
            // After `begin`, reads no longer time out, because no bytes are expected while the
            // request is served or right after its response.
            in_request.begin();
            assert!(server.read(&mut buffer).now_or_never().is_none());
            in_request.end();
            assert!(server.read(&mut buffer).now_or_never().is_none());
        }
    }
}
