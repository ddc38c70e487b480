//! Idle notices on the connections that a worker relays for functions (ADR 45).
//!
//! A worker cannot read a function's TLS, so only the gateway knows whether a request is in flight.
//! The gateway sends a notice between two TLS records, and the worker removes it:
//!
//! ```text
//! notice = 0 received:u64      the bytes that the gateway has read so far, big endian
//! ```
//!
//! The count makes a notice void if a request has crossed it on the wire.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use hearth_node::net::NetStream;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf};
use tokio::time::{Sleep, sleep};

/// The least time without traffic after which a connection counts as idle.
pub const IDLE_AFTER: Duration = Duration::from_millis(500);
/// The first byte of a connection that wants notices. It starts neither HTTP nor TLS.
const PREFACE: u8 = 2;
/// The first byte of a notice. No TLS record has this type (RFC 8446, 5.1).
const NOTICE: u8 = 0;

/// The worker's view of one connection.
#[derive(Debug, Default)]
pub struct IdleState {
    sent: AtomicU64,
    /// The count in the last notice.
    received: AtomicU64,
}

impl IdleState {
    /// Whether the gateway has responded in full to everything that was sent.
    pub fn is_idle(&self) -> bool {
        let sent = self.sent.load(Relaxed);
        sent > 0 && sent == self.received.load(Relaxed)
    }
}

/// Requests notices on a new connection to a gateway. Reading the result updates `state`.
///
/// # Errors
/// The connection closed.
pub async fn connect(mut stream: NetStream, state: Arc<IdleState>) -> io::Result<NetStream> {
    stream.write_u8(PREFACE).await?;
    let peer = stream.peer();
    let reader = NoticeReader {
        stream,
        parser: RecordParser::default(),
        state,
    };
    Ok(NetStream::new(reader, peer))
}

/// Adds notices to a client's connection, if it requests them. `is_idle` tells whether no request
/// is in flight. The caller sets the deadline.
///
/// # Errors
/// The connection closed.
pub async fn accept(
    mut stream: NetStream,
    is_idle: impl Fn() -> bool + Send + 'static,
) -> io::Result<NetStream> {
    if stream.peek().await? != PREFACE {
        return Ok(stream);
    }
    stream.read_u8().await?;
    let peer = stream.peer();
    let writer = NoticeWriter {
        stream,
        is_idle: Box::new(is_idle),
        received: 0,
        reported: 0,
        is_flushed: true,
        timer: None,
        unsent: Vec::new(),
    };
    Ok(NetStream::new(writer, peer))
}

/// Finds the notices in a sequence of TLS records.
#[derive(Default)]
struct RecordParser {
    /// The start of a notice or of a record's header.
    header: Vec<u8>,
    body_left: usize,
    /// The count in the last notice.
    received: u64,
}

impl RecordParser {
    /// Removes the notices from the next bytes, and returns the remaining length.
    fn remove_notices(&mut self, bytes: &mut [u8]) -> usize {
        let (mut read, mut kept) = (0, 0);
        while read < bytes.len() {
            let length = self.body_left.clamp(1, bytes.len() - read);
            if self.body_left > 0 {
                self.body_left -= length;
            } else {
                self.header.push(bytes[read]);
            }
            if self.header.first() != Some(&NOTICE) {
                bytes.copy_within(read..read + length, kept);
                kept += length;
            }
            read += length;
            match self.header[..] {
                [NOTICE, ref count @ ..] => match count.try_into() {
                    Ok(count) => self.received = u64::from_be_bytes(count),
                    // Harmless: The notice is not complete yet, and the loop reads its other bytes.
                    Err(_) => continue,
                },
                [_, _, _, high, low] => self.body_left = u16::from_be_bytes([high, low]).into(),
                _ => continue,
            }
            self.header.clear();
        }
        kept
    }
}

/// The worker's end.
struct NoticeReader {
    stream: NetStream,
    parser: RecordParser,
    state: Arc<IdleState>,
}

impl AsyncRead for NoticeReader {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        loop {
            ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
            let new = &mut buffer.filled_mut()[before..];
            let (is_eof, kept) = (new.is_empty(), self.parser.remove_notices(new));
            buffer.set_filled(before + kept);
            self.state.received.store(self.parser.received, Relaxed);
            if is_eof || kept > 0 {
                return Poll::Ready(Ok(()));
            }
        }
    }
}

impl AsyncWrite for NoticeReader {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let length = ready!(Pin::new(&mut self.stream).poll_write(cx, bytes))?;
        self.state.sent.fetch_add(length as u64, Relaxed);
        Poll::Ready(Ok(length))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

/// The gateway's end. It sends notices while the server waits for a request.
struct NoticeWriter {
    stream: NetStream,
    is_idle: Box<dyn Fn() -> bool + Send>,
    received: u64,
    /// The count in the last notice.
    reported: u64,
    /// Whether TLS has flushed since its last write, so that no record is partly written.
    is_flushed: bool,
    /// The time of the next check. Each read clears it.
    timer: Option<Pin<Box<Sleep>>>,
    /// The rest of a notice, which must precede the next record.
    unsent: Vec<u8>,
}

impl NoticeWriter {
    fn poll_unsent(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.unsent.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, &self.unsent))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                length => drop(self.unsent.drain(..length)),
            }
        }
        Poll::Ready(Ok(()))
    }

    fn poll_notice(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_unsent(cx))?;
        while self.reported != self.received {
            let timer = self
                .timer
                .get_or_insert_with(|| Box::pin(sleep(IDLE_AFTER)));
            ready!(timer.as_mut().poll(cx));
            self.timer = None;
            if self.is_flushed && (self.is_idle)() {
                self.reported = self.received;
                self.unsent = [&[NOTICE][..], &self.received.to_be_bytes()].concat();
            }
        }
        self.poll_unsent(cx)
    }
}

impl AsyncRead for NoticeWriter {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(cx, buffer);
        if read.is_ready() {
            self.received += (buffer.filled().len() - before) as u64;
            self.timer = None;
        } else {
            ready!(self.poll_notice(cx))?;
        }
        read
    }
}

impl AsyncWrite for NoticeWriter {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[io::IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.is_flushed = false;
        ready!(self.poll_unsent(cx))?;
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.is_flushed = true;
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicBool;

    use super::*;

    /// A record whose body looks like a notice.
    const RECORD: &[u8] = &[23, 3, 3, 0, 9, 0, 0, 0, 0, 0, 0, 0, 0, 1];

    #[test]
    fn notices_are_removed_however_the_bytes_are_split() {
        let notice = [0, 0, 0, 0, 0, 0, 0, 1, 2];
        let all = [&notice, RECORD, &notice, &notice, RECORD].concat();
        for size in 1..=all.len() {
            let (mut parser, mut bytes, mut kept) = (RecordParser::default(), all.clone(), vec![]);
            for chunk in bytes.chunks_mut(size) {
                let length = parser.remove_notices(chunk);
                kept.extend_from_slice(&chunk[..length]);
            }
            assert_eq!((kept, parser.received), (RECORD.repeat(2), 258), "{size}");
        }
    }

    /// Returns all bytes that arrive in the time for several notices.
    async fn read(stream: &mut NetStream) -> Vec<u8> {
        let mut bytes = Vec::new();
        let reading = tokio::time::timeout(IDLE_AFTER * 4, stream.read_to_end(&mut bytes));
        reading.await.unwrap_err();
        bytes
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_is_idle_only_between_a_whole_response_and_the_next_request() {
        let (near, far) = tokio::io::duplex(64);
        let [near, far] = [near, far].map(|io| NetStream::new(io, ([127, 0, 0, 1], 1).into()));
        let (state, is_done) = (Arc::default(), Arc::new(AtomicBool::new(false)));
        let mut worker = connect(near, Arc::clone(&state)).await.unwrap();
        let flag = Arc::clone(&is_done);
        let mut gateway = accept(far, move || flag.load(Relaxed)).await.unwrap();

        worker.write_all(b"first").await.unwrap();
        assert_eq!(read(&mut gateway).await, b"first");
        read(&mut worker).await;
        assert!(!state.is_idle(), "the request is in flight");

        is_done.store(true, Relaxed);
        gateway.write_all(&RECORD[..7]).await.unwrap();
        read(&mut gateway).await;
        gateway.write_all(&RECORD[7..]).await.unwrap();
        gateway.flush().await.unwrap();
        read(&mut gateway).await;
        worker.write_all(b"second").await.unwrap();
        assert_eq!(read(&mut worker).await, RECORD);
        assert!(!state.is_idle(), "a request has crossed the notice");

        read(&mut gateway).await;
        read(&mut worker).await;
        assert!(state.is_idle());
    }
}
