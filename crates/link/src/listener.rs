//! A worker's port, which links share with gRPC.

use std::io;
use std::net::SocketAddr;

use async_trait::async_trait;
use hearth_node::net::{NetListener, NetStream, Peer};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tracing::{debug, warn};

use crate::WorkerLink;
use crate::handshake::{Acceptor, PREFACE, TIMEOUT};

/// The maximum number of concurrent handshakes. More connections wait in the inner listener.
const HANDSHAKES_MAX: usize = 512;

enum Connection {
    Link(WorkerLink, Peer),
    Other(NetStream),
}

/// A listener that passes links to a function, and returns all other connections.
#[derive(derive_more::Debug)]
#[debug("LinkListener({acceptor:?})")]
pub struct LinkListener {
    inner: Box<dyn NetListener>,
    acceptor: Acceptor,
    on_link: Box<dyn FnMut(WorkerLink, Peer) + Send>,
    handshakes: JoinSet<io::Result<Connection>>,
}

impl LinkListener {
    /// Wraps a listener. `on_link` gets each link with the address and identity of its gateway.
    pub fn new(
        inner: Box<dyn NetListener>,
        acceptor: Acceptor,
        on_link: impl FnMut(WorkerLink, Peer) + Send + 'static,
    ) -> Self {
        Self {
            inner,
            acceptor,
            on_link: Box::new(on_link),
            handshakes: JoinSet::new(),
        }
    }
}

async fn identify(mut stream: NetStream, acceptor: Acceptor) -> io::Result<Connection> {
    if timeout(TIMEOUT, stream.peek()).await?? != PREFACE[0] {
        return Ok(Connection::Other(stream));
    }
    let (link, peer) = timeout(TIMEOUT, acceptor.accept(stream)).await??;
    Ok(Connection::Link(link, peer))
}

#[async_trait]
impl NetListener for LinkListener {
    async fn accept(&mut self) -> io::Result<NetStream> {
        loop {
            let has_capacity = self.handshakes.len() < HANDSHAKES_MAX;
            tokio::select! {
                biased;
                Some(done) = self.handshakes.join_next() => match done? {
                    Ok(Connection::Other(stream)) => return Ok(stream),
                    Ok(Connection::Link(link, peer)) => (self.on_link)(link, peer),
                    Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                        warn!(%error, "a link was rejected");
                    }
                    Err(error) => debug!(%error, "a handshake failed"),
                },
                stream = self.inner.accept(), if has_capacity => {
                    self.handshakes.spawn(identify(stream?, self.acceptor.clone()));
                }
            }
        }
    }

    fn local_addr(&self) -> SocketAddr {
        self.inner.local_addr()
    }
}
