//! gRPC between nodes: one way to open a channel, one way to serve, and what every call needs
//! (cluster check, deadline, bounded retry).
//!
//! Services and messages are in `hearth-proto`. The map from errors to codes is in
//! `proto/src/status.rs`. This module itself returns a code only for an exceeded deadline, a broken
//! connection, a peer of another cluster and a caller without permission.

mod batching;
mod channel;
mod claim;
mod cluster;
mod observe;
mod pings;
mod retry;
mod server;

use std::error::Error;
use std::future::Future;
use std::time::Duration;

pub use batching::BatchingStream;
pub use channel::{ChannelError, ChannelOptions, ClusterChannel, channel};
pub use claim::check_claim;
pub use cluster::{
    CLUSTER_ID_HEADER, ClusterIdCheckLayer, ClusterIdCheckService, ClusterIdError,
    ClusterIdInterceptor, ClusterIdentity,
};
pub use observe::add_trace_context;
pub use retry::retry;
pub use server::{Membership, Server, ServerOptions};
use tonic::{Code, Status};

/// The maximum HTTP/2 frame size, in bytes. It is larger than HTTP/2's default of 16 KiB so that a
/// payload chunk fits into one frame, and thus into one write.
pub(crate) const FRAME_MAX_BYTES: u32 = 128 << 10;

/// Cancels a call that takes longer than `limit`.
///
/// # Errors
/// The peer's own status, `DeadlineExceeded`, or `Unavailable` if the connection failed. In the last
/// two cases [`is_no_response`] is true, and the caller does not learn how much of the work was done.
pub async fn with_deadline<T>(
    call: impl Future<Output = Result<T, Status>>,
    limit: Duration,
) -> Result<T, Status> {
    match tokio::time::timeout(limit, call).await {
        Ok(response) => response.map_err(|status| {
            // tonic gives these codes to a connection that breaks, even if its server only restarts.
            let code = match status.code() {
                Code::Internal | Code::Unknown | Code::Cancelled => Code::Unavailable,
                other => other,
            };
            transport_status(code, status)
        }),
        Err(_) => Err(Status::deadline_exceeded(format!(
            "no response within {} ms",
            limit.as_millis()
        ))),
    }
}

/// Adds the innermost cause to the message of a status. tonic only says `transport error` for every
/// problem with a connection. The innermost cause names the problem, such as a rejected certificate
/// or a refused connection.
pub fn with_root_cause(status: Status) -> Status {
    transport_status(status.code(), status)
}

/// Whether a status means that the peer did not respond: a timeout or a transport error. Transport
/// errors have a `source`, whereas errors that a peer returned have none.
pub fn is_no_response(status: &Status) -> bool {
    status.code() == Code::DeadlineExceeded || status.source().is_some()
}

/// Returns a transport error with this code, and its innermost cause in both the message and the
/// `source`. Any other status is returned unchanged.
fn transport_status(code: Code, status: Status) -> Status {
    let causes = std::iter::successors(status.source(), |&cause| cause.source());
    let Some(cause) = causes.last().map(ToString::to_string) else {
        return status;
    };
    let message = match status.message() {
        message if message.contains(&cause) => message.to_owned(),
        message => format!("{message}: {cause}"),
    };
    let mut transport = Status::new(code, message);
    transport.set_source(Box::<dyn Error + Send + Sync>::from(cause).into());
    transport
}

/// Converts a window or frame size to the `u32` that HTTP/2 settings use.
fn window(size: crate::config::HumanSize) -> u32 {
    // RFC 9113, 6.9.1: a window must not exceed 2^31-1.
    const MAX: u32 = (1 << 31) - 1;
    u32::try_from(size.0).unwrap_or(MAX).min(MAX)
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::net::SocketAddr;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::Duration;

    use async_trait::async_trait;
    use parking_lot::Mutex;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
    use tokio::task::JoinHandle;
    use tokio_util::sync::CancellationToken;
    use tonic::service::Routes;
    use tonic_health::pb::HealthCheckRequest;
    use tonic_health::pb::health_client::HealthClient;

    use super::*;
    use crate::config::{HumanDuration, assert_documented};
    use crate::listen::ListenError;
    use crate::net::{Net, NetListener, NetStream, SharedNet, TcpNet};

    const LONG: Duration = Duration::from_secs(10);

    struct TestNode {
        addr: SocketAddr,
        token: CancellationToken,
        served: JoinHandle<()>,
    }

    async fn start(identity: &ClusterIdentity) -> TestNode {
        start_with(identity, ServerOptions::default()).await
    }

    async fn start_with(identity: &ClusterIdentity, options: ServerOptions) -> TestNode {
        let any = "127.0.0.1:0".parse().unwrap();
        let listener = TcpNet::shared().listen(any).await.unwrap();
        let addr = listener.local_addr();
        let token = CancellationToken::new();
        let (_, service) = tonic_health::server::health_reporter();
        let server = Server::new(Routes::new(service), &options, identity);
        let served = tokio::spawn(server.serve(listener, token.clone()));
        TestNode {
            addr,
            token,
            served,
        }
    }

    async fn call(addr: SocketAddr, identity: &ClusterIdentity) -> Result<(), Status> {
        let options = ChannelOptions::default();
        let channel = channel(&TcpNet::shared(), &addr.to_string(), &options, identity).unwrap();
        let mut client = HealthClient::new(channel);
        let request = HealthCheckRequest::default();
        with_deadline(client.check(request), LONG).await.map(drop)
    }

    fn of(id: &str) -> ClusterIdentity {
        ClusterIdentity::known(id).unwrap()
    }

    #[tokio::test]
    async fn a_peer_of_another_cluster_is_rejected() {
        let node = start(&of("c1")).await;
        call(node.addr, &of("c1")).await.unwrap();
        call(node.addr, &ClusterIdentity::unknown()).await.unwrap();
        let rejected = call(node.addr, &of("c2"))
            .await
            .expect_err("of another cluster");
        assert_eq!(rejected.code(), Code::FailedPrecondition);
        assert!(rejected.message().contains("`c1`"), "{rejected}");
        assert!(!is_no_response(&rejected));
    }

    #[tokio::test]
    async fn an_identity_is_set_once() {
        let identity = ClusterIdentity::unknown();
        assert_eq!(identity.get(), None);
        let node = start(&identity).await;
        call(node.addr, &of("c2")).await.unwrap();
        identity.set("c1").unwrap();
        identity.set("c1").unwrap();
        assert!(identity.set("c2").is_err());
        assert!(ClusterIdentity::known("").is_err());
        call(node.addr, &of("c2")).await.expect_err("known by now");
    }

    #[tokio::test]
    async fn a_server_ends_when_its_token_is_cancelled() {
        let identity = of("c1");
        let node = start(&identity).await;
        call(node.addr, &identity).await.unwrap();
        node.token.cancel();
        tokio::time::timeout(LONG, node.served)
            .await
            .unwrap()
            .unwrap();
        let error = call(node.addr, &identity)
            .await
            .expect_err("nobody listens");
        assert_eq!(error.code(), Code::Unavailable);
        assert!(is_no_response(&error), "{error}");
    }

    #[tokio::test]
    async fn each_way_to_break_a_connection_is_unavailable_and_no_response() {
        // The frames of RFC 9113, section 6. A client's first call has the stream 1.
        const SETTINGS: &[u8] = &[0, 0, 0, 4, 0, 0, 0, 0, 0];
        let go_away = |code| vec![0, 0, 8, 7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, code];
        let reset = |code| vec![0, 0, 4, 3, 0, 0, 0, 0, 1, 0, 0, 0, code];
        // NO_ERROR, PROTOCOL_ERROR, INTERNAL_ERROR, REFUSED_STREAM and CANCEL.
        let frames = [0, 1, 2, 7, 8].map(|code| [go_away(code), reset(code)]);

        for frame in frames.into_iter().flatten().chain([Vec::new()]) {
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
            let addr = listener.local_addr().unwrap();
            let server = async {
                let (mut stream, _) = listener.accept().await.unwrap();
                stream.read_exact(&mut [0; 24]).await.unwrap();
                stream.write_all(SETTINGS).await.unwrap();
                // Read frames up to the call's HEADERS.
                let mut header = [0; 9];
                while header[3] != 1 {
                    stream.read_exact(&mut header).await.unwrap();
                    let length = u16::from_be_bytes([header[1], header[2]]);
                    let mut payload = vec![0; length.into()];
                    stream.read_exact(&mut payload).await.unwrap();
                }
                stream.write_all(&frame).await.unwrap();
                stream.shutdown().await.unwrap();
                stream
            };
            let identity = of("c1");
            let (_stream, response) = tokio::join!(server, call(addr, &identity));
            let status = response.expect_err("no response");
            assert_eq!(status.code(), Code::Unavailable, "{frame:?}: {status}");
            assert!(is_no_response(&status), "{frame:?}: {status}");
        }
    }

    #[tokio::test]
    async fn an_error_of_the_peer_keeps_its_code() {
        let failure = std::future::ready(Err::<(), _>(Status::internal("a bug")));
        let status = with_deadline(failure, LONG).await.unwrap_err();
        assert_eq!((status.code(), status.message()), (Code::Internal, "a bug"));
        assert!(!is_no_response(&status));
    }

    #[tokio::test]
    async fn a_channel_reconnects_after_its_node_restarted() {
        let identity = of("c1");
        let node = start(&identity).await;
        let options = ChannelOptions::default();
        let addr = node.addr.to_string();
        let channel = channel(&TcpNet::shared(), &addr, &options, &identity).unwrap();
        let mut client = HealthClient::new(channel);
        client.check(HealthCheckRequest::default()).await.unwrap();
        node.token.cancel();
        node.served.await.unwrap();
        client
            .check(HealthCheckRequest::default())
            .await
            .expect_err("down");
        let listener = TcpNet::shared().listen(node.addr).await.unwrap();
        let (_, service) = tonic_health::server::health_reporter();
        let server = Server::new(Routes::new(service), &ServerOptions::default(), &identity);
        tokio::spawn(server.serve(listener, CancellationToken::new()));
        // Retry in a loop, because the channel pauses after a failed connect and does not reconnect
        // at once.
        let mut tries = 0;
        while client.check(HealthCheckRequest::default()).await.is_err() {
            tries += 1;
            assert!(tries < 10_000, "the channel does not connect again");
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    /// A network that refuses all connections and counts them.
    #[derive(Debug, Default)]
    struct RejectingNet(AtomicUsize);

    #[async_trait]
    impl Net for RejectingNet {
        async fn connect(&self, _addr: &str) -> io::Result<NetStream> {
            self.0.fetch_add(1, Ordering::Relaxed);
            Err(io::ErrorKind::ConnectionRefused.into())
        }

        async fn listen(&self, addr: SocketAddr) -> Result<Box<dyn NetListener>, ListenError> {
            Err(ListenError::from_io(
                addr,
                io::ErrorKind::Unsupported.into(),
            ))
        }
    }

    #[tokio::test]
    async fn callers_of_a_node_that_is_down_share_its_connections() {
        let rejecting = Arc::new(RejectingNet::default());
        let net: SharedNet = rejecting.clone();
        let channel = channel(&net, "down:1", &ChannelOptions::default(), &of("c1")).unwrap();
        let connections = || rejecting.0.load(Ordering::Relaxed);
        let mut calls = 0;
        while connections() < 3 {
            let mut client = HealthClient::new(channel.clone());
            let rejected = client.check(HealthCheckRequest::default()).await;
            assert_eq!(rejected.expect_err("down").code(), Code::Unavailable);
            calls += 1;
        }
        assert!(calls > 3, "each call had its own");
    }

    /// A network of peers that accept every byte and never respond, as a host that lost its power
    /// does.
    #[derive(Debug, Default)]
    struct SilentNet {
        peers: Mutex<Vec<DuplexStream>>,
    }

    #[async_trait]
    impl Net for SilentNet {
        async fn connect(&self, _addr: &str) -> io::Result<NetStream> {
            let (own, peer) = tokio::io::duplex(1 << 20);
            self.peers.lock().push(peer);
            Ok(NetStream::new(own, SocketAddr::from(([127, 0, 0, 1], 1))))
        }

        async fn listen(&self, addr: SocketAddr) -> Result<Box<dyn NetListener>, ListenError> {
            Err(ListenError::from_io(
                addr,
                io::ErrorKind::Unsupported.into(),
            ))
        }
    }

    #[tokio::test]
    async fn keep_alive_fails_the_calls_of_a_silent_peer() {
        let net: SharedNet = Arc::new(SilentNet::default());
        let options = ChannelOptions {
            keep_alive_interval: HumanDuration::from_millis(10),
            keep_alive_timeout: HumanDuration::from_millis(10),
            ..ChannelOptions::default()
        };
        let channel = channel(&net, "silent:1", &options, &of("c1")).unwrap();
        let mut client = HealthClient::new(channel);
        let call = client.check(HealthCheckRequest::default());
        let status = with_deadline(call, LONG).await.expect_err("silence");
        assert_ne!(status.code(), Code::DeadlineExceeded, "{status}");
    }

    #[tokio::test]
    async fn a_connection_above_the_limit_waits_for_a_permit() {
        let identity = of("c1");
        let options = ServerOptions {
            max_connections: 1,
            ..ServerOptions::default()
        };
        let node = start_with(&identity, options).await;
        let (net, addr) = (TcpNet::shared(), node.addr.to_string());
        let open = || channel(&net, &addr, &ChannelOptions::default(), &identity).unwrap();
        let mut first = HealthClient::new(open());
        first.check(HealthCheckRequest::default()).await.unwrap();
        let mut second = HealthClient::new(open());
        let waiting = second.check(HealthCheckRequest::default());
        let late = with_deadline(waiting, Duration::from_millis(50)).await;
        assert_eq!(late.expect_err("no permit").code(), Code::DeadlineExceeded);
        drop(first);
        let served = second.check(HealthCheckRequest::default());
        with_deadline(served, LONG).await.unwrap();
    }

    #[tokio::test]
    async fn a_call_ends_at_its_deadline() {
        let endless = std::future::pending::<Result<(), Status>>();
        let status = with_deadline(endless, Duration::from_millis(1))
            .await
            .expect_err("late");
        assert_eq!(status.code(), Code::DeadlineExceeded);
        assert_eq!(status.message(), "no response within 1 ms");
    }

    #[tokio::test]
    async fn a_malformed_address_is_rejected() {
        let identity = ClusterIdentity::unknown();
        let options = ChannelOptions::default();
        assert!(channel(&TcpNet::shared(), "a b", &options, &identity).is_err());
    }

    #[test]
    fn options_are_documented() {
        assert_documented::<ChannelOptions>();
        assert_documented::<ServerOptions>();
    }
}
