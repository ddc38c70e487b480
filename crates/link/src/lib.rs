//! The link that carries invocations between a gateway and a worker (ADR 60).
//!
//! The gateway connects to the worker's gRPC port, so TLS authenticates both nodes as usual. They
//! then move to memory if they share a process. The frames are those of
//! `invocations.proto`. Their meaning is up to the two roles.

mod frames;
mod handshake;
pub mod idle;
mod listener;
mod local;
#[cfg(test)]
mod tests;
pub mod web;

use std::io;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{FutureExt as _, StreamExt as _};
pub use handshake::{Acceptor, connect};
use hearth_node::net::{Io, NetStream};
use hearth_proto::internal::v1::{GatewayFrame, WorkerFrame};
pub use listener::LinkListener;
use prost::Message;
use tokio::sync::oneshot;

/// The default time without a frame after which a peer counts as lost. It spans several heartbeats.
pub const SILENCE_MAX: Duration = Duration::from_secs(3);

/// A gateway's end of a link.
pub type GatewayLink = Link<WorkerFrame, GatewayFrame>;
/// A worker's end of a link.
pub type WorkerLink = Link<GatewayFrame, WorkerFrame>;

/// The frames from the peer. The stream ends after the peer's last frame, or after an error.
pub type IncomingFrames<T> = BoxStream<'static, io::Result<T>>;
/// The future that sends frames. It completes when it has nothing left to do.
pub type FrameWriter = BoxFuture<'static, io::Result<()>>;

/// The medium of a link's frames. The numbers are part of the handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    /// The connection that the gateway opened, with TLS unless the cluster has none.
    Network = 0,
    /// Memory: each role reads the other's queue, and nothing is encoded.
    InProcess = 1,
}

/// One end of a link after its handshake.
#[derive(derive_more::Debug)]
#[debug("Link({:?})", self.transport())]
pub struct Link<In, Out>(Carrier<In, Out>);

enum Carrier<In, Out> {
    Socket(Box<dyn Io>),
    /// The channels over which the two ends exchange their streams.
    Memory(
        oneshot::Receiver<BoxStream<'static, In>>,
        oneshot::Sender<BoxStream<'static, Out>>,
    ),
}

impl<In, Out> Link<In, Out> {
    fn network(stream: NetStream) -> Self {
        Self(Carrier::Socket(Box::new(stream)))
    }

    /// Returns the transport that the handshake chose.
    pub fn transport(&self) -> Transport {
        match self.0 {
            Carrier::Socket(_) => Transport::Network,
            Carrier::Memory(..) => Transport::InProcess,
        }
    }
}

impl<In: Message + Default + 'static, Out: Message + Unpin + 'static> Link<In, Out> {
    /// Starts the exchange. The caller polls both results concurrently.
    ///
    /// On a socket, either one fails with `TimedOut` if the peer sends or accepts nothing for
    /// `timeout`. So both roles must send heartbeats, unless the link is in process.
    pub fn start(
        self,
        outgoing: BoxStream<'static, Out>,
        timeout: Duration,
    ) -> (IncomingFrames<In>, FrameWriter) {
        match self.0 {
            Carrier::Socket(socket) => {
                let (reader, writer) = tokio::io::split(socket);
                let writer = frames::write(writer, outgoing, timeout);
                (frames::read(reader, timeout), writer.boxed())
            }
            Carrier::Memory(incoming, peer) => {
                // Harmless: If the peer is gone, the incoming stream is empty.
                let _ = peer.send(outgoing);
                let incoming = incoming.map(stream::iter).flatten_stream().flatten();
                let incoming = incoming.then(|frame| async {
                    // A queue that is never empty must not starve other tasks.
                    tokio::task::coop::consume_budget().await;
                    Ok(frame)
                });
                (incoming.boxed(), async { Ok(()) }.boxed())
            }
        }
    }
}
