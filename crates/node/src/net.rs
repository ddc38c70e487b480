//! The network abstraction of the roles. A role connects and listens through [`Net`], so that a
//! simulation can replace TCP.
//!
//! HTTP/2 and gRPC are in the module `grpc`. The reasons for a failed bind are in `listen.rs`.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::{fmt, io};

use async_trait::async_trait;
use bytes::{Buf as _, Bytes};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::OwnedSemaphorePermit;
use tonic::transport::server::Connected;

use crate::listen::{self, ListenError};
use crate::own_ports::PortMarker;
use crate::tls::plain::{self, TlsMismatchLogFlag};
use crate::tls::{NodeName, NodeRole, RevocationCheck};

/// The maximum number of bytes that [`NetStream::peek`] reads. Most request heads are shorter.
const PEEK_BYTES: usize = 4 << 10;

/// The traits that a connection must have.
pub trait Io: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Io for T {}

/// A network: it opens and accepts connections.
#[async_trait]
pub trait Net: fmt::Debug + Send + Sync + 'static {
    /// Connects to `host:port`. The caller sets the deadline.
    async fn connect(&self, addr: &str) -> io::Result<NetStream>;

    /// Listens on an address. Port 0 picks a free port.
    async fn listen(&self, addr: SocketAddr) -> Result<Box<dyn NetListener>, ListenError>;
}

/// A network that the parts of a node share.
pub type SharedNet = Arc<dyn Net>;

/// A listener. It accepts connections until it is dropped.
#[async_trait]
pub trait NetListener: Send + 'static {
    /// Returns the next connection. This method is cancel safe.
    async fn accept(&mut self) -> io::Result<NetStream>;

    /// Returns the address, with the port that was picked.
    fn local_addr(&self) -> SocketAddr;
}

/// The authenticated identity of a connection's peer, if it has one.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Caller {
    /// An unauthenticated client on a plaintext connection.
    #[default]
    Unknown,
    /// A node without a certificate that wants to join.
    Joining,
    /// A node or operator of this cluster, proved by its certificate.
    Node(Arc<NodeName>),
}

/// A connection of any [`Net`].
pub struct NetStream {
    io: Box<dyn Io>,
    peer: SocketAddr,
    caller: Caller,
    /// The check before each read and write, which fails when the peer has been revoked.
    revocation: Option<RevocationCheck>,
    /// `Some` on a plaintext connection until its first byte has been checked for TLS. The inner
    /// flag, if there is one, records whether a TLS peer has already been logged.
    unheard: Option<Option<Arc<TlsMismatchLogFlag>>>,
    /// A server's slot for this connection. It is free again when the connection is dropped.
    permit: Option<OwnedSemaphorePermit>,
    /// The bytes that [`Self::peek`] has read, which the next reads return.
    peeked: Bytes,
}

impl NetStream {
    /// Wraps a connection. `peer` is only for logs.
    pub fn new(io: impl Io, peer: SocketAddr) -> Self {
        Self {
            io: Box::new(io),
            peer,
            caller: Caller::Unknown,
            revocation: None,
            unheard: None,
            permit: None,
            peeked: Bytes::new(),
        }
    }

    /// Sets the caller that has proved its identity.
    #[must_use]
    pub(crate) fn with_caller(mut self, caller: Caller) -> Self {
        self.caller = caller;
        self
    }

    /// Makes reads and writes fail while the peer's certificate is revoked.
    ///
    /// # Errors
    /// `PermissionDenied` if it is revoked already.
    pub(crate) fn until_revoked(mut self, check: RevocationCheck) -> io::Result<Self> {
        self.revocation = Some(check);
        self.check_revocation()?;
        Ok(self)
    }

    fn check_revocation(&self) -> io::Result<()> {
        match (&self.revocation, &self.caller) {
            (Some(revocation), Caller::Node(name)) => revocation.check(name),
            _ => Ok(()),
        }
    }

    /// Checks that the other end is this node. A plaintext connection passes.
    ///
    /// # Errors
    /// `PermissionDenied` if its certificate names another node.
    pub(crate) fn check_peer(&self, role: NodeRole, id: u64) -> io::Result<()> {
        crate::tls::access::check_claim(&self.caller, role, id)
            .map_err(|reason| io::Error::new(io::ErrorKind::PermissionDenied, reason))
    }

    /// Makes the first read fail if the peer speaks TLS on this plaintext connection.
    #[must_use]
    pub(crate) fn expecting_plaintext(mut self, logged: Option<Arc<TlsMismatchLogFlag>>) -> Self {
        self.unheard = Some(logged);
        self
    }

    /// Attaches a permit of the server's connection limit, which is released when the connection is
    /// dropped.
    pub(crate) fn with_permit(mut self, permit: OwnedSemaphorePermit) -> Self {
        self.permit = Some(permit);
        self
    }

    /// Waits for the next byte, and returns it without consuming it.
    ///
    /// # Errors
    /// The connection closed or failed.
    pub async fn peek(&mut self) -> io::Result<u8> {
        if self.peeked.is_empty() {
            let mut buffer = Vec::with_capacity(PEEK_BYTES);
            self.read_buf(&mut buffer).await?;
            self.peeked = Bytes::copy_from_slice(&buffer);
        }
        Ok(*self.peeked.first().ok_or(io::ErrorKind::UnexpectedEof)?)
    }

    /// Consumes the byte that [`Self::peek`] returned.
    pub(crate) fn skip_peeked(&mut self) {
        self.peeked.advance(self.peeked.len().min(1));
    }

    /// Returns the address of the other end.
    pub fn peer(&self) -> SocketAddr {
        self.peer
    }
}

impl fmt::Debug for NetStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NetStream")
            .field("peer", &self.peer)
            .field("caller", &self.caller)
            .field("permit", &self.permit)
            .finish_non_exhaustive()
    }
}

impl AsyncRead for NetStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check_revocation()?;
        if !self.peeked.is_empty() {
            let length = self.peeked.len().min(buffer.remaining());
            buffer.put_slice(&self.peeked.split_to(length));
            return Poll::Ready(Ok(()));
        }
        let before = buffer.filled().len();
        let read = Pin::new(&mut self.io).poll_read(cx, buffer);
        let Some(&first) = buffer.filled().get(before) else {
            return read;
        };
        let Some(logged) = self.unheard.take() else {
            return read;
        };
        let Some(error) = plain::is_tls(first) else {
            return read;
        };
        if let Some(logged) = logged {
            logged.log(self.peer, &error);
        }
        buffer.set_filled(before);
        Poll::Ready(Err(error))
    }
}

impl AsyncWrite for NetStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.check_revocation()?;
        Pin::new(&mut self.io).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check_revocation()?;
        Pin::new(&mut self.io).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

/// Information about a connection's peer. The server adds it to each request's extensions, where
/// the services read it.
#[derive(Debug, Clone)]
pub struct Peer {
    /// The address of the other end, for logs.
    pub addr: SocketAddr,
    /// The identity of the other end.
    pub caller: Caller,
}

impl Connected for NetStream {
    type ConnectInfo = Peer;

    fn connect_info(&self) -> Peer {
        Peer {
            addr: self.peer,
            caller: self.caller.clone(),
        }
    }
}

/// A network whose connections reach only one node. Another node may have taken its address, and
/// must not get its data.
#[derive(Debug)]
pub struct SingleNodeNet {
    /// The network that authenticates the node.
    pub net: SharedNet,
    /// The role in the node's certificate.
    pub role: NodeRole,
    /// The id in the node's certificate.
    pub id: u64,
}

#[async_trait]
impl Net for SingleNodeNet {
    async fn connect(&self, addr: &str) -> io::Result<NetStream> {
        let stream = self.net.connect(addr).await?;
        stream.check_peer(self.role, self.id)?;
        Ok(stream)
    }

    async fn listen(&self, addr: SocketAddr) -> Result<Box<dyn NetListener>, ListenError> {
        self.net.listen(addr).await
    }
}

/// The network implementation that uses the operating system's TCP sockets.
#[derive(Debug, Clone, Copy, Default)]
pub struct TcpNet;

impl TcpNet {
    /// Returns the machine's network, ready to be shared.
    pub fn shared() -> SharedNet {
        Arc::new(Self)
    }
}

#[async_trait]
impl Net for TcpNet {
    async fn connect(&self, addr: &str) -> io::Result<NetStream> {
        let stream = TcpStream::connect(addr).await?;
        stream.set_nodelay(true)?;
        let peer = stream.peer_addr()?;
        Ok(NetStream::new(stream, peer))
    }

    async fn listen(&self, addr: SocketAddr) -> Result<Box<dyn NetListener>, ListenError> {
        let listener = listen::bind(addr)?;
        let local = listener
            .local_addr()
            .map_err(|source| ListenError::from_io(addr, source))?;
        Ok(Box::new(TcpNetListener {
            listener,
            local,
            _marker: PortMarker::new(local.port()),
        }))
    }
}

struct TcpNetListener {
    listener: TcpListener,
    local: SocketAddr,
    _marker: PortMarker,
}

#[async_trait]
impl NetListener for TcpNetListener {
    async fn accept(&mut self) -> io::Result<NetStream> {
        let (stream, peer) = self.listener.accept().await?;
        Ok(NetStream::new(stream, peer))
    }

    fn local_addr(&self) -> SocketAddr {
        self.local
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn bytes_pass_both_ways_over_tcp() {
        let net = TcpNet::shared();
        let addr = listen::parse_addr("127.0.0.1:0").unwrap();
        let mut listener = net.listen(addr).await.unwrap();
        let target = listener.local_addr().to_string();
        let (client, server) = tokio::join!(net.connect(&target), listener.accept());
        let (mut client, mut server) = (client.unwrap(), server.unwrap());
        let mut buffer = [0; 4];
        client.write_all(b"ping").await.unwrap();
        server.read_exact(&mut buffer).await.unwrap();
        server.write_all(&buffer).await.unwrap();
        client.read_exact(&mut buffer).await.unwrap();
        assert_eq!((&buffer, server.peer().port() > 0), (b"ping", true));
    }
}
