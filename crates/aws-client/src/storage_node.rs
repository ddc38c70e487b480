//! The transport to a storage node: pooled HTTP/1.1 connections over the cluster's mutual TLS. Each
//! request has its own connection while it runs, so a slow download delays no other request.
//! `hearth_storage::node` is the server.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use async_trait::async_trait;
use hearth_node::listen::{self, ListenError};
use hearth_node::net::{Net, NetListener, NetStream, SharedNet};
use http::header::{AUTHORIZATION, InvalidHeaderValue};
use http::{HeaderValue, Request, Response, Uri};
use hyper::rt::{Read, ReadBufCursor, Write};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use reqwest::Body;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::BufReader;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::earlier_node::{self, EarlierNodeError};

/// The request header that selects the API, such as `s3` or `backup`.
const API: &str = "x-hearth-storage";
/// The request header with the gateway's `REGION:ACCOUNT`.
const SCOPE: &str = "x-hearth-scope";
/// The response header with the reason why the node itself rejected a request.
const REJECTION: &str = "x-hearth-rejection";

/// The timeout for connecting, including the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The time after which another attempt to connect starts beside those that have no response.
const ATTEMPT_EVERY: Duration = Duration::from_millis(250);
const ATTEMPTS_MAX: usize = 8;
/// Idle connections are closed before the server closes them, which it does after 60 seconds.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
const IDLE_MAX: usize = 256;
/// The interval of TCP keepalive probes.
const PROBE_EVERY: Duration = Duration::from_secs(5);
/// The number of unanswered probes after which the peer counts as dead.
const PROBES: u32 = 3;
/// The longest time for which a storage node may leave sent data unacknowledged.
const UNACKNOWLEDGED_MAX: Duration = Duration::from_secs(20);
/// The size of the read buffer. rustls alone reads only 4 KiB at a time.
const READ_BYTES: usize = 64 << 10;

/// A client of one storage node. Clones share the connections.
#[derive(Clone, Debug)]
pub struct StorageNodeClient {
    /// The connections to nodes of any build, and those to nodes that need no signatures.
    any: Client<Connector, Body>,
    current: Client<Connector, Body>,
    connector: Connector,
    scope: String,
    /// The value of `Authorization`, for a port without TLS.
    token: Option<HeaderValue>,
}

/// The nodes that may get a request.
#[derive(Clone, Copy, Debug)]
pub(crate) enum NodeBuild {
    Current,
    Any,
}

/// The reason why a request got no response from its API.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SendFailure {
    /// Nothing was sent, and the body was not read.
    #[error("{0}")]
    NoConnection(String),
    /// Like `NoConnection`, but the node runs and needs a signature.
    #[error("{EarlierNodeError}")]
    EarlierNode,
    /// The request may have been executed.
    #[error("{0}")]
    Other(String),
}

impl StorageNodeClient {
    /// Returns a client of the node at `address` (`host:port`). A gateway passes its
    /// `REGION:ACCOUNT` as `scope`, and the node rejects its requests if it has another one.
    pub fn new(net: SharedNet, address: &str, scope: String) -> Self {
        let address = address.to_owned();
        let connector = Connector {
            net,
            address,
            pings: false,
        };
        let pool = |pings| {
            Client::builder(TokioExecutor::new())
                .pool_timer(TokioTimer::new())
                .pool_idle_timeout(IDLE_TIMEOUT)
                .pool_max_idle_per_host(IDLE_MAX)
                .build(Connector {
                    pings,
                    ..connector.clone()
                })
        };
        Self {
            any: pool(false),
            current: pool(true),
            connector,
            scope,
            token: None,
        }
    }

    /// Adds the bearer token of a port without TLS.
    ///
    /// # Errors
    /// The token cannot be sent in a header.
    pub fn with_token(mut self, token: &str) -> Result<Self, InvalidHeaderValue> {
        let mut value = HeaderValue::try_from(format!("Bearer {token}"))?;
        value.set_sensitive(true);
        self.token = Some(value);
        Ok(self)
    }

    /// Sends a request to one of the node's APIs. The caller sets the deadline.
    ///
    /// # Errors
    /// The reason why the node was not reached, or why it did not pass the request to the API.
    pub async fn send(
        &self,
        api: &'static str,
        request: Request<Body>,
    ) -> Result<reqwest::Response, String> {
        let response = self.try_send(NodeBuild::Any, api, request).await;
        Ok(response.map_err(|failure| failure.to_string())?.into())
    }

    pub(crate) async fn try_send(
        &self,
        build: NodeBuild,
        api: &'static str,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, SendFailure> {
        let scope = HeaderValue::from_str(&self.scope);
        let scope = scope.map_err(|error| SendFailure::Other(error.to_string()))?;
        let headers = request.headers_mut();
        headers.insert(API, HeaderValue::from_static(api));
        headers.insert(SCOPE, scope);
        headers.extend(self.token.clone().map(|token| (AUTHORIZATION, token)));
        // The process with a token has this build, because `hearth up` starts both.
        let pool = match build {
            NodeBuild::Current if self.token.is_none() => &self.current,
            _ => &self.any,
        };
        let response: Response<_> = pool.request(request).await.map_err(|error| {
            let causes =
                std::iter::successors(Some(&error as &dyn std::error::Error), |e| e.source());
            let cause = causes.last();
            let reason = cause.map_or_else(String::new, ToString::to_string);
            let inner = cause.and_then(|cause| cause.downcast_ref::<io::Error>()?.get_ref());
            if inner.is_some_and(|inner| inner.is::<EarlierNodeError>()) {
                SendFailure::EarlierNode
            } else if error.is_connect() {
                SendFailure::NoConnection(reason)
            } else {
                SendFailure::Other(reason)
            }
        })?;
        match response.headers().get(REJECTION) {
            Some(reason) => {
                let reason = String::from_utf8_lossy(reason.as_bytes());
                Err(SendFailure::Other(reason.into_owned()))
            }
            None => Ok(response.map(Body::wrap)),
        }
    }

    /// Opens a new connection, and closes it again.
    pub(crate) async fn check_connection(&self) -> Result<(), String> {
        let connected = self.connector.clone().connect().await;
        connected.map(drop).map_err(|error| error.to_string())
    }
}

#[derive(Clone, Debug)]
struct Connector {
    net: SharedNet,
    address: String,
    /// Whether it rejects a node of an earlier build.
    pings: bool,
}

impl Connector {
    async fn connect(self) -> io::Result<NodeConnection> {
        let connecting = async {
            let mut stream = self.net.connect(&self.address).await?;
            if self.pings {
                earlier_node::ping(&mut stream).await?;
            }
            Ok::<_, io::Error>(stream)
        };
        let stream = tokio::time::timeout(CONNECT_TIMEOUT, connecting).await;
        let stream = stream.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??;
        Ok(NodeConnection(TokioIo::new(stream)))
    }
}

impl tower::Service<Uri> for Connector {
    type Response = NodeConnection;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<NodeConnection>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        Box::pin(self.clone().connect())
    }
}

/// A connection with the traits that hyper's pool needs.
struct NodeConnection(TokioIo<NetStream>);

impl Connection for NodeConnection {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

impl Read for NodeConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buffer)
    }
}

impl Write for NodeConnection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

/// The TCP network below the TLS of a storage node, for both ends. HTTP/1.1 has no pings, so TCP
/// keepalive has to detect a peer that lost its power.
#[derive(Clone, Copy, Debug)]
pub struct StorageTcp;

fn with_keepalive(stream: TcpStream) -> io::Result<NetStream> {
    let keepalive = TcpKeepalive::new()
        .with_time(PROBE_EVERY)
        .with_interval(PROBE_EVERY)
        .with_retries(PROBES);
    SockRef::from(&stream).set_tcp_keepalive(&keepalive)?;
    stream.set_nodelay(true)?;
    let peer = stream.peer_addr()?;
    Ok(NetStream::new(
        BufReader::with_capacity(READ_BYTES, stream),
        peer,
    ))
}

/// Returns the result of the first attempt that completes. A load balancer, such as a Kubernetes
/// Service, sends connections to a lost node until it notices the loss. Another attempt is likely
/// to reach another node.
async fn first_response<T, F>(mut attempt: impl FnMut() -> F) -> io::Result<T>
where
    T: Send + 'static,
    F: Future<Output = io::Result<T>> + Send + 'static,
{
    let mut attempts = JoinSet::new();
    loop {
        if attempts.len() < ATTEMPTS_MAX {
            attempts.spawn(attempt());
        }
        // Harmless: after the timeout, the attempts continue.
        if let Ok(Some(joined)) = tokio::time::timeout(ATTEMPT_EVERY, attempts.join_next()).await {
            return joined.map_err(io::Error::other)?;
        }
    }
}

#[async_trait]
impl Net for StorageTcp {
    async fn connect(&self, addr: &str) -> io::Result<NetStream> {
        let stream = first_response(|| TcpStream::connect(addr.to_owned())).await?;
        // Only the calling end has this timeout, because a gateway stops reading for as long as
        // its own client does.
        SockRef::from(&stream).set_tcp_user_timeout(Some(UNACKNOWLEDGED_MAX))?;
        with_keepalive(stream)
    }

    async fn listen(&self, addr: SocketAddr) -> Result<Box<dyn NetListener>, ListenError> {
        let listener = listen::bind(addr)?;
        let local = listener.local_addr();
        let local = local.map_err(|source| ListenError::from_io(addr, source))?;
        Ok(Box::new(StorageListener { listener, local }))
    }
}

struct StorageListener {
    listener: TcpListener,
    local: SocketAddr,
}

#[async_trait]
impl NetListener for StorageListener {
    async fn accept(&mut self) -> io::Result<NetStream> {
        with_keepalive(self.listener.accept().await?.0)
    }

    fn local_addr(&self) -> SocketAddr {
        self.local
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_attempt_without_a_response_does_not_block_the_next() {
        let mut started = 0_u32;
        let connected = first_response(|| {
            started += 1;
            let number = started;
            async move {
                if number == 1 {
                    std::future::pending::<()>().await;
                }
                Ok(number)
            }
        });
        assert!(connected.await.unwrap() > 1);
    }
}
