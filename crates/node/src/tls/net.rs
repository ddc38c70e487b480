//! A network with TLS: every connection that a role opens or accepts through it is mutual TLS.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use async_trait::async_trait;
use hearth_core::bounded::cache::Cache;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader, ReadBuf};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio_rustls::{LazyConfigAcceptor, TlsConnector, client};
use tracing::warn;

use super::callers::{GUEST_LIMIT, GUESTS_MAX, PendingHandshakes, joining_connection};
use super::configs::{self, ALPN_JOIN};
use super::credentials::name_and_validity;
use super::name::{NodeName, NodeRole};
use super::rejection::explain;
use super::verify::{Trust, Verifier};
use super::{TlsError, TlsInner};
use crate::clock::SharedClock;
use crate::grpc::FRAME_MAX_BYTES;
use crate::listen::ListenError;
use crate::net::{Caller, Net, NetListener, NetStream, SharedNet};

/// The handshake timeout. A caller that has not finished by then is disconnected.
const HANDSHAKE_LIMIT: Duration = Duration::from_secs(5);
/// The time that a rejected caller gets to read the TLS alert. If the connection were closed at
/// once, the alert could be lost.
const REJECTION_LIMIT: Duration = Duration::from_secs(1);
/// The shortest time between two log lines about the same peer with the same reason.
const COMPLAINT_EVERY_MS: u64 = 30_000;
/// The maximum number of peers whose last logged TLS error is remembered.
const COMPLAINTS_MAX: usize = 64;

/// The maximum bytes of one read on a connection to a worker.
const READ_BYTES: usize = 64 << 10;
/// The size limit of rustls's write buffer, in bytes. It is raised from the default so that a whole
/// HTTP/2 frame fits.
const WRITE_BYTES: Option<usize> = Some(FRAME_MAX_BYTES as usize);

/// A dummy server name, which the rustls API requires. It is never sent (no SNI), because nodes are
/// identified by the URIs in their certificates.
const SERVER_NAME: &str = "node.hearth.invalid";

/// The check of a connection's peer against the revoked names. It takes no lock.
#[derive(Clone, Debug)]
pub(crate) struct RevocationCheck(Arc<TlsInner>);

impl RevocationCheck {
    pub(crate) fn check(&self, peer: &NodeName) -> io::Result<()> {
        if !self.0.revoked.load().contains(peer) {
            return Ok(());
        }
        let reason = format!("the certificate of {peer} is revoked");
        self.0
            .complain(&peer.to_string(), &reason, "a connection was closed");
        Err(io::Error::new(io::ErrorKind::PermissionDenied, reason))
    }
}

/// TLS on top of another network.
#[derive(Debug)]
pub(super) struct TlsNet {
    pub(super) plain: SharedNet,
    pub(super) tls: Arc<TlsInner>,
    pub(super) callee: NodeRole,
}

#[async_trait]
impl Net for TlsNet {
    async fn connect(&self, addr: &str) -> io::Result<NetStream> {
        let stream = read_ahead(self.plain.connect(addr).await?, self.callee);
        let config = self.tls.now.load().configs.client(self.callee);
        let own = self.tls.name.to_string();
        let peer = PeerContext {
            own,
            addr: addr.to_owned(),
            tls: Some(Arc::clone(&self.tls)),
        };
        let stream = connect(config, stream, peer).await?;
        stream.until_revoked(RevocationCheck(Arc::clone(&self.tls)))
    }

    async fn listen(&self, addr: SocketAddr) -> Result<Box<dyn NetListener>, ListenError> {
        Ok(Box::new(TlsListener {
            plain: self.plain.listen(addr).await?,
            tls: Arc::clone(&self.tls),
            handshakes: JoinSet::new(),
            callers: PendingHandshakes::default(),
            guests: Arc::new(Semaphore::new(GUESTS_MAX)),
        }))
    }
}

/// Adds a read buffer to connections to workers, because they carry payloads of megabytes and
/// rustls reads only 4 KiB at a time. Other connections get no buffer, to save memory: a controller
/// has thousands of them.
fn read_ahead(stream: NetStream, callee: NodeRole) -> NetStream {
    if callee != NodeRole::Worker {
        return stream;
    }
    let peer = stream.peer();
    NetStream::new(BufReader::with_capacity(READ_BYTES, stream), peer)
}

/// Returns a network for a node that has a join token and no certificate. It trusts a controller of
/// `cluster` if the CA has the fingerprint `pin`. The node itself presents no certificate.
pub fn joining_net(
    plain: &SharedNet,
    pin: &str,
    cluster: &str,
    clock: &SharedClock,
) -> Result<SharedNet, TlsError> {
    let verifier = Verifier::new(
        Trust::Pinned(pin.to_owned()),
        cluster,
        Some(NodeRole::Controller),
        configs::provider(),
    );
    Ok(Arc::new(JoiningNet {
        plain: SharedNet::clone(plain),
        config: configs::client(Arc::new(verifier), None, clock)?,
    }))
}

#[derive(Debug)]
struct JoiningNet {
    plain: SharedNet,
    config: Arc<ClientConfig>,
}

#[async_trait]
impl Net for JoiningNet {
    async fn connect(&self, addr: &str) -> io::Result<NetStream> {
        let stream = self.plain.connect(addr).await?;
        let peer = PeerContext {
            own: "about to join".to_owned(),
            addr: addr.to_owned(),
            tls: None,
        };
        connect(Arc::clone(&self.config), stream, peer).await
    }

    async fn listen(&self, addr: SocketAddr) -> Result<Box<dyn NetListener>, ListenError> {
        let unsupported = io::ErrorKind::Unsupported.into();
        Err(ListenError::from_io(addr, unsupported))
    }
}

/// The data for error messages about a connection that this node opened.
struct PeerContext {
    own: String,
    addr: String,
    /// The node's TLS state, which rate-limits repeated error logs. `None` for a joining node,
    /// whose errors go straight to the user.
    tls: Option<Arc<TlsInner>>,
}

impl PeerContext {
    /// Returns the error with a readable reason. The reason is logged, too.
    fn explain_error(&self, error: &io::Error) -> io::Error {
        let reason = format!("TLS to {}: {}", self.addr, explain(error, &self.own));
        if let Some(tls) = &self.tls {
            tls.complain(&self.addr, &reason, "a connection to another node failed");
        }
        io::Error::new(error.kind(), reason)
    }
}

async fn connect(
    config: Arc<ClientConfig>,
    stream: NetStream,
    peer: PeerContext,
) -> io::Result<NetStream> {
    let addr = stream.peer();
    let name = ServerName::try_from(SERVER_NAME).expect("a DNS name");
    match TlsConnector::from(config).connect(name, stream).await {
        Ok(mut stream) => {
            stream.get_mut().1.set_buffer_limit(WRITE_BYTES);
            let callee = proven_identity(stream.get_ref().1)
                .ok_or_else(|| io::Error::other("the node's certificate has no name"))?;
            Ok(NetStream::new(OutboundTlsStream { stream, peer }, addr).with_caller(callee))
        }
        Err(error) => Err(peer.explain_error(&error)),
    }
}

/// A TLS connection that this node opened. In TLS 1.3 the client finishes its handshake before the
/// server has checked the client's certificate, so a rejection shows up as an error of the first
/// read.
struct OutboundTlsStream {
    stream: client::TlsStream<NetStream>,
    peer: PeerContext,
}

impl AsyncRead for OutboundTlsStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = Pin::new(&mut self.stream).poll_read(cx, buffer);
        read.map_err(|error| match error.kind() {
            // rustls reports TLS errors as `InvalidData`.
            io::ErrorKind::InvalidData => self.peer.explain_error(&error),
            _ => error,
        })
    }
}

impl AsyncWrite for OutboundTlsStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

/// A listener that returns connections after their handshake. A slow or silent caller does not
/// delay other callers.
struct TlsListener {
    plain: Box<dyn NetListener>,
    tls: Arc<TlsInner>,
    /// The handshakes in progress. They are aborted with the listener.
    handshakes: JoinSet<Option<NetStream>>,
    /// The callers' IP addresses for the handshakes in progress, used to limit handshakes per
    /// address.
    callers: PendingHandshakes,
    /// The connection slots for joining nodes.
    guests: Arc<Semaphore>,
}

#[async_trait]
impl NetListener for TlsListener {
    // Harmless: `handshake` logs its rejections; a slow or evicted caller is only disconnected.
    async fn accept(&mut self) -> io::Result<NetStream> {
        loop {
            let has_capacity = self.callers.has_capacity();
            tokio::select! {
                // Return finished handshakes before accepting new connections.
                biased;
                Some(done) = self.handshakes.join_next() => {
                    if let Ok(Some(stream)) = done {
                        return Ok(stream);
                    }
                }
                accepted = self.plain.accept(), if has_capacity => {
                    let (stream, tls) = (accepted?, Arc::clone(&self.tls));
                    let (caller, guests) = (stream.peer().ip(), Arc::clone(&self.guests));
                    let task = self.handshakes.spawn(async move {
                        let done = handshake(&tls, stream, guests);
                        let done = tokio::time::timeout(HANDSHAKE_LIMIT, done).await;
                        done.ok().flatten()
                    });
                    self.callers.begin(caller, task);
                }
            }
        }
    }

    fn local_addr(&self) -> SocketAddr {
        self.plain.local_addr()
    }
}

/// Performs the handshake and returns the connection with the identity of its caller. Returns
/// `None` if the caller does not belong to this cluster.
async fn handshake(
    tls: &Arc<TlsInner>,
    stream: NetStream,
    guests: Arc<Semaphore>,
) -> Option<NetStream> {
    let addr = stream.peer();
    let stream = read_ahead(stream, tls.name.role);
    let mut hello = LazyConfigAcceptor::new(rustls::server::Acceptor::default(), stream);
    let start = match (&mut hello).await {
        Ok(start) => start,
        Err(error) => {
            tls.log_rejection(addr, &error);
            if let Some(stream) = hello.take_io() {
                linger(stream).await;
            }
            return None;
        }
    };
    let wants_to_join = start
        .client_hello()
        .alpn()
        .is_some_and(|mut protocols| protocols.any(|protocol| protocol == ALPN_JOIN));
    let now = tls.now.load_full();
    let joining = now.configs.joining.as_ref().filter(|_| wants_to_join);
    let is_joining = joining.is_some();
    let config = Arc::clone(joining.unwrap_or(&now.configs.server));
    match start.into_stream(config).into_fallible().await {
        Ok(stream) if is_joining => {
            // Harmless: the semaphore is never closed.
            let permit = guests.acquire_owned().await.ok()?;
            Some(joining_connection(stream, addr, permit, GUEST_LIMIT))
        }
        Ok(mut stream) => {
            stream.get_mut().1.set_buffer_limit(WRITE_BYTES);
            let caller = proven_identity(stream.get_ref().1)?;
            let stream = NetStream::new(stream, addr).with_caller(caller);
            // A controller checks each call against its own state, and responds with the reason.
            if tls.name.role == NodeRole::Controller {
                return Some(stream);
            }
            // Harmless: this fails only for a revoked caller, whose connection must be closed.
            stream.until_revoked(RevocationCheck(Arc::clone(tls))).ok()
        }
        Err((error, stream)) => {
            tls.log_rejection(addr, &error);
            linger(stream).await;
            None
        }
    }
}

/// Returns the node at the other end of a connection.
fn proven_identity(connection: &rustls::CommonState) -> Option<Caller> {
    let certificate = connection.peer_certificates()?.first()?;
    // Harmless: the verifier has already parsed this certificate.
    let (name, _) = name_and_validity(certificate).ok()?;
    Some(Caller::Node(Arc::new(name)))
}

/// Reads and discards a rejected caller's remaining data before the connection is closed. Closing
/// earlier could make the caller lose the TLS alert.
// Harmless: the caller is already rejected, and its connection is closed in any case.
async fn linger(mut stream: NetStream) {
    let mut scrap = [0u8; 1024];
    let reading = async {
        let _ = stream.shutdown().await;
        while !matches!(stream.read(&mut scrap).await, Ok(0) | Err(_)) {}
    };
    let _ = tokio::time::timeout(REJECTION_LIMIT, reading).await;
}

/// The last logged error about each peer, with its time.
#[derive(Debug, Default)]
pub(super) struct PeerErrorLog {
    last: Cache<String, (String, u64), COMPLAINTS_MAX>,
}

impl PeerErrorLog {
    fn is_new(&self, peer: &str, reason: &str, now_ms: u64) -> bool {
        let output = self
            .last
            .get(peer)
            .is_some_and(|(text, at)| text == reason && now_ms < at + COMPLAINT_EVERY_MS);
        if output {
            return false;
        }
        self.last
            .insert(peer.to_owned(), (reason.to_owned(), now_ms));
        true
    }
}

impl TlsInner {
    fn complain(&self, peer: &str, reason: &str, what: &str) {
        if self
            .complaints
            .is_new(peer, reason, self.clock.monotonic_ms())
        {
            warn!(peer, reason, "{what}");
        }
    }

    fn log_rejection(&self, peer: SocketAddr, error: &io::Error) {
        if is_probe(error) {
            return;
        }
        let reason = explain(error, &self.name.to_string());
        // The port is left out, because a caller's port changes with each connection.
        self.complain(&peer.ip().to_string(), &reason, "a caller was rejected");
    }
}

/// Whether a connection was closed before any data was sent, as a probe does that only checks that
/// the port is open.
fn is_probe(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::UnexpectedEof
}
