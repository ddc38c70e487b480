//! Relays one connection between a sandbox and a gateway. It copies bytes both ways, within time
//! and memory limits, and is protocol-agnostic.

use std::io;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::time::Duration;

use futures::future::join;
use hearth_core::limits::TIMEOUT_MAX_S;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, ReadBuf};
use tokio::sync::Notify;

/// The bytes buffered in the worker for each direction. The kernel's buffers hold more.
const BUFFER_BYTES: usize = 8 << 10;

/// The time after which a connection without traffic is closed. It matters only if the network
/// drops it, because a live gateway closes idle connections much sooner. The limit must be long,
/// because a gateway sends nothing while it runs an invocation: up to 30 minutes, plus the wait for
/// a sandbox.
const IDLE_LIMIT: Duration = Duration::from_secs(TIMEOUT_MAX_S as u64 + 100);

/// The timeout for a write to the sandbox or the gateway that makes no progress, for example
/// because the sandbox is frozen. It equals the gateway's timeout for its clients.
const STALL_LIMIT: Duration = Duration::from_secs(120);

/// The idle timeout of a half-closed connection. It is needed because a frozen sandbox never closes
/// its own direction.
const HALF_CLOSED_LIMIT: Duration = Duration::from_secs(10);

/// The progress of both directions together.
#[derive(Debug, Default)]
pub(super) struct RelayProgress {
    /// The number of directions that hold bytes.
    writers: AtomicU8,
    pieces: AtomicU64,
    is_half_closed: AtomicBool,
    half_closed: Notify,
}

impl RelayProgress {
    /// Whether all bytes that were read have been forwarded.
    pub(super) fn is_drained(&self) -> bool {
        self.writers.load(Ordering::Relaxed) == 0
    }

    /// Waits until no byte has moved for the time limit.
    async fn stopped(&self) {
        loop {
            let before = self.pieces.load(Ordering::Relaxed);
            let limit = if self.is_half_closed.load(Ordering::Acquire) {
                HALF_CLOSED_LIMIT
            } else {
                IDLE_LIMIT
            };
            tokio::select! {
                () = tokio::time::sleep(limit) => {
                    if self.pieces.load(Ordering::Relaxed) == before {
                        return;
                    }
                }
                () = self.half_closed.notified() => {}
            }
        }
    }
}

/// Relays until both sides have closed the connection, or a timeout expires.
pub(super) async fn relay(
    inside: impl AsyncRead + AsyncWrite + Unpin,
    gateway: impl AsyncRead + AsyncWrite + Unpin,
    progress: &RelayProgress,
) {
    let (from_inside, to_inside) = tokio::io::split(inside);
    let (from_gateway, to_gateway) = tokio::io::split(gateway);
    let requests = copy_one_way(from_inside, to_gateway, progress);
    let responses = copy_one_way(from_gateway, to_inside, progress);
    tokio::select! {
        _ = join(requests, responses) => {}
        () = progress.stopped() => {}
    }
}

/// Returns the next bytes, or none at EOF. A connection that waits here holds no buffer.
pub(super) async fn read_chunk(from: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    std::future::poll_fn(|cx| {
        let mut space = [MaybeUninit::uninit(); BUFFER_BYTES];
        let mut buffer = ReadBuf::uninit(&mut space);
        let read = Pin::new(&mut *from).poll_read(cx, &mut buffer);
        read.map_ok(|()| buffer.filled().to_vec())
    })
    .await
}

/// Copies one direction until EOF. The other direction continues after an error, because a gateway
/// may respond to a request without reading all of it.
async fn copy_one_way(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    progress: &RelayProgress,
) {
    // Harmless: A read error closes this direction, which the other side sees.
    while let Ok(chunk) = read_chunk(&mut from).await
        && !chunk.is_empty()
    {
        // TLS buffers its output until it is flushed.
        let writing = async {
            to.write_all(&chunk).await?;
            to.flush().await
        };
        progress.writers.fetch_add(1, Ordering::Relaxed);
        let written = tokio::time::timeout(STALL_LIMIT, writing).await;
        progress.writers.fetch_sub(1, Ordering::Relaxed);
        if !matches!(written, Ok(Ok(()))) {
            break;
        }
        progress.pieces.fetch_add(1, Ordering::Relaxed);
    }
    // Harmless: This fails only if the other side has closed the whole connection.
    let _ = to.shutdown().await;
    progress.is_half_closed.store(true, Ordering::Release);
    progress.half_closed.notify_one();
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, DuplexStream, duplex};
    use tokio::task::JoinHandle;
    use tokio::time::timeout;

    use super::*;

    /// Returns the function's end, the gateway's end, and the relay between them.
    fn connected() -> (DuplexStream, DuplexStream, JoinHandle<()>) {
        let (function, inside) = duplex(1_024);
        let (gateway, outside) = duplex(1_024);
        let relaying =
            tokio::spawn(async { relay(inside, outside, &RelayProgress::default()).await });
        (function, gateway, relaying)
    }

    #[tokio::test(start_paused = true)]
    async fn bytes_pass_both_ways_until_both_sides_have_closed() {
        let (mut function, mut gateway, relaying) = connected();
        let sent = vec![7; 1 << 20];
        let mut got = Vec::new();
        let sending = async {
            function.write_all(&sent).await.unwrap();
            function.shutdown().await.unwrap();
        };
        let (_, read) = tokio::join!(sending, gateway.read_to_end(&mut got));
        read.unwrap();
        assert_eq!(got, sent);
        gateway.write_all(b"answer").await.unwrap();
        drop(gateway);
        let mut response = String::new();
        function.read_to_string(&mut response).await.unwrap();
        assert_eq!(response, "answer");
        relaying.await.unwrap();
    }

    /// A gateway that rejects a large body responds and stops reading.
    #[tokio::test(start_paused = true)]
    async fn a_response_arrives_though_the_request_is_not_read() {
        let (mut function, mut gateway, relaying) = connected();
        gateway.write_all(b"too large").await.unwrap();
        let (mut response, mut begin) = ([0; 9], [0; 10]);
        let sent = vec![0; 1 << 20];
        let (sent, read) = tokio::join!(
            timeout(Duration::from_secs(1), function.write_all(&sent)),
            gateway.read_exact(&mut begin),
        );
        assert!(sent.is_err() && read.is_ok());
        function.read_exact(&mut response).await.unwrap();
        assert_eq!(&response, b"too large");
        drop((function, gateway));
        relaying.await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn connections_of_frozen_sandboxes_and_lost_gateways_end() {
        let (_frozen, gateway, relaying) = connected();
        drop(gateway);
        let ended = timeout(HALF_CLOSED_LIMIT * 2, relaying);
        ended.await.unwrap().unwrap();

        let (_frozen, mut gateway, relaying) = connected();
        gateway.write_all(&vec![0; 1 << 20]).await.unwrap_err();
        relaying.await.unwrap();

        // A gateway is silent while a function runs.
        let (_function, _gateway, mut relaying) = connected();
        let invocation = Duration::from_secs(1_830);
        timeout(invocation, &mut relaying).await.unwrap_err();
        timeout(IDLE_LIMIT * 2, relaying).await.unwrap().unwrap();
    }
}
