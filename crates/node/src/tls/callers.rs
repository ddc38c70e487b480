//! The limits for callers before they have proved their identity: handshakes in progress, and
//! connections for joining.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt as _, ReadBuf};
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::AbortHandle;
use tokio::time::Sleep;

use crate::net::{Caller, Io, NetStream};

/// The maximum number of concurrent TLS handshakes. It is more than all nodes of one machine start
/// at once.
const HANDSHAKES_MAX: usize = 512;
/// The number of handshakes that one IP address may keep when the maximum is reached. If an address
/// has more, one of them is aborted to make room for a new caller. Legitimate addresses stay below
/// this number, even when many nodes reconnect at once.
const SHARE: usize = 64;
/// The maximum number of concurrent connections from joining nodes. The rest of a server's
/// connections are reserved for nodes that have joined.
pub(super) const GUESTS_MAX: usize = 256;
/// The maximum lifetime of a joining node's connection: three times as long as a node waits for its
/// certificate.
pub(super) const GUEST_LIMIT: Duration = Duration::from_secs(30);
/// The maximum number of bytes that a joining node may send on its connection. A join needs only 1
/// to 2 KB.
const GUEST_BYTES: u64 = 16 * 1024;

/// The handshakes in progress with their callers' addresses, the oldest first.
#[derive(Debug, Default)]
pub(super) struct PendingHandshakes(Vec<(IpAddr, AbortHandle)>);

impl PendingHandshakes {
    /// Whether another handshake may start. If not, new connections wait in the kernel's accept
    /// queue.
    pub(super) fn has_capacity(&mut self) -> bool {
        // A handle keeps the memory of its task.
        self.0.retain(|(_, task)| !task.is_finished());
        self.0.len() < HANDSHAKES_MAX || eviction_candidate(&self.0).is_some()
    }

    /// Adds a new handshake. If there are too many, another handshake is aborted to make room.
    pub(super) fn begin(&mut self, caller: IpAddr, task: AbortHandle) {
        if self.0.len() >= HANDSHAKES_MAX
            && let Some(index) = eviction_candidate(&self.0)
        {
            self.0.remove(index).1.abort();
        }
        self.0.push((caller, task));
    }
}

/// Returns the index of the handshake to abort: the oldest one of the address that has the most.
/// Returns `None` if that address has no more than its share. A node finishes its handshake within
/// milliseconds, so an old handshake belongs to a client that sends nothing.
fn eviction_candidate<T>(handshakes: &[(IpAddr, T)]) -> Option<usize> {
    let mut counts = BTreeMap::<IpAddr, usize>::new();
    for (caller, _) in handshakes {
        *counts.entry(*caller).or_default() += 1;
    }
    let (max, count) = counts.into_iter().max_by_key(|(_, count)| *count)?;
    let mut callers = handshakes.iter().map(|(caller, _)| *caller);
    callers
        .position(|caller| caller == max)
        .filter(|_| count > SHARE)
}

/// Wraps the connection of a joining node, which has no certificate yet. The connection closes
/// after `limit`, and holds the semaphore `permit` until it is dropped.
pub(super) fn joining_connection(
    stream: impl Io,
    addr: SocketAddr,
    permit: OwnedSemaphorePermit,
    limit: Duration,
) -> NetStream {
    let (reader, writer) = tokio::io::split(stream);
    let reader = DeadlineReader {
        reader: reader.take(GUEST_BYTES),
        end: Box::pin(tokio::time::sleep(limit)),
    };
    let held = NetStream::new(tokio::io::join(reader, writer), addr).with_permit(permit);
    // Wrap the stream a second time, because a `NetStream` holds only one permit and the server
    // attaches its own.
    NetStream::new(held, addr).with_caller(Caller::Joining)
}

/// A reader that returns EOF at its deadline, as if the other side had closed the connection.
struct DeadlineReader<R> {
    reader: R,
    end: Pin<Box<Sleep>>,
}

impl<R: AsyncRead + Unpin> AsyncRead for DeadlineReader<R> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.end.as_mut().poll(cx).is_ready() {
            return Poll::Ready(Ok(()));
        }
        Pin::new(&mut self.reader).poll_read(cx, buffer)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::io::AsyncWriteExt as _;
    use tokio::sync::Semaphore;
    use tokio::task::JoinSet;

    use super::*;

    fn ip(host: u8) -> IpAddr {
        IpAddr::from([10, 0, 0, host])
    }

    #[test]
    fn the_oldest_of_who_has_more_than_a_share_gives_way() {
        let mut handshakes = vec![(ip(1), ())];
        handshakes.extend(vec![(ip(2), ()); SHARE + 1]);
        handshakes.push((ip(3), ()));
        assert_eq!(eviction_candidate(&handshakes), Some(1));
        handshakes.remove(1);
        assert_eq!(eviction_candidate(&handshakes), None);
    }

    #[tokio::test]
    async fn callers_that_say_nothing_keep_nobody_out() {
        let (mut tasks, mut handshakes) = (JoinSet::new(), PendingHandshakes::default());
        for _ in 0..=HANDSHAKES_MAX {
            assert!(handshakes.has_capacity());
            let silent = tasks.spawn(std::future::pending::<()>());
            handshakes.begin(ip(1), silent);
        }
        let ended = tasks.join_next().await.unwrap();
        assert!(ended.is_err_and(|error| error.is_cancelled()));
        assert_eq!(handshakes.0.len(), HANDSHAKES_MAX);
    }

    #[tokio::test]
    async fn a_finished_handshake_is_not_retained() {
        let (mut tasks, mut handshakes) = (JoinSet::new(), PendingHandshakes::default());
        handshakes.begin(ip(1), tasks.spawn(async {}));
        tasks.join_next().await.unwrap().unwrap();
        assert!(handshakes.has_capacity());
        assert!(handshakes.0.is_empty());
    }

    #[tokio::test]
    async fn a_joining_connection_is_limited_and_releases_its_permit() {
        let permits = Arc::new(Semaphore::new(1));
        for (output, limit, expected) in [
            (20_000, GUEST_LIMIT, GUEST_BYTES),
            (0, Duration::from_millis(1), 0),
        ] {
            let permit = Arc::clone(&permits).try_acquire_owned().unwrap();
            let (mut client, server) = tokio::io::duplex(1 << 20);
            let mut guest = joining_connection(server, (ip(1), 1).into(), permit, limit);
            client.write_all(&vec![0u8; output]).await.unwrap();
            let mut received = Vec::new();
            // The client's end is still open.
            guest.read_to_end(&mut received).await.unwrap();
            assert_eq!(received.len() as u64, expected);
            assert_eq!(permits.available_permits(), 0);
        }
        assert_eq!(permits.available_permits(), 1);
    }
}
