//! The implementation of the nodes' network interface on turmoil's simulated TCP. Every listener is
//! bound on all interfaces, whatever address it asks for. So other hosts can reach a gateway
//! without authentication, although it accepts only a loopback address.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use async_trait::async_trait;
use hearth_node::listen::ListenError;
use hearth_node::net::{Net, NetListener, NetStream, SharedNet};
use turmoil::net::{TcpListener, TcpStream};

/// The network for one host.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SimNet;

impl SimNet {
    pub(crate) fn shared() -> SharedNet {
        Arc::new(Self)
    }
}

#[async_trait]
impl Net for SimNet {
    async fn connect(&self, addr: &str) -> io::Result<NetStream> {
        let stream = TcpStream::connect(addr).await?;
        let peer = stream.peer_addr()?;
        Ok(NetStream::new(stream, peer))
    }

    async fn listen(&self, addr: SocketAddr) -> Result<Box<dyn NetListener>, ListenError> {
        let any = SocketAddr::from(([0, 0, 0, 0], addr.port()));
        let rejected = |source| ListenError::from_io(addr, source);
        let listener = TcpListener::bind(any).await.map_err(rejected)?;
        Ok(Box::new(SimListener {
            listener,
            local: any,
        }))
    }
}

struct SimListener {
    listener: TcpListener,
    local: SocketAddr,
}

#[async_trait]
impl NetListener for SimListener {
    async fn accept(&mut self) -> io::Result<NetStream> {
        let (stream, peer) = self.listener.accept().await?;
        Ok(NetStream::new(stream, peer))
    }

    fn local_addr(&self) -> SocketAddr {
        self.local
    }
}
