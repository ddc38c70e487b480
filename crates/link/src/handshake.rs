//! The handshake, which chooses a link's transport.
//!
//! 1. The gateway sends [`PREFACE`], a byte with the length of its cluster's id, and the id.
//! 2. The worker sends [`PREFACE`] and a [`Ticket`], which is all zeros if it offers no local link.
//! 3. The gateway tries the ticket, and sends the number of the [`Transport`] as a byte.

use std::io::{self, ErrorKind};
use std::time::Duration;

use hearth_node::net::{NetStream, Peer};
use hearth_node::random::SharedRandom;
use hearth_node::tls::access;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;
use tonic::transport::server::Connected as _;

use crate::local::{self, LocalOffer, NO_TICKET, Ticket};
use crate::{GatewayLink, Link, Transport, WorkerLink};

/// The first bytes in both directions. The first one differs from that of HTTP/2's preface.
pub(crate) const PREFACE: &[u8; 24] = b"HEARTH-INVOCATIONS/1\r\n\r\n";
/// The time limit of a handshake.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(3);

/// Opens a link on a new connection to a worker.
///
/// # Errors
/// The connection failed, or the worker rejected the link or did not respond in time.
pub async fn connect(mut stream: NetStream, cluster_id: &str) -> io::Result<GatewayLink> {
    let handshake = async {
        let length = u8::try_from(cluster_id.len()).map_err(io::Error::other)?;
        send(&mut stream, &[PREFACE, &[length], cluster_id.as_bytes()]).await?;
        read_preface(&mut stream).await.map_err(|error| {
            let reason = format!("the worker did not accept the link; check its log: {error}");
            io::Error::new(error.kind(), reason)
        })?;
        let mut ticket: Ticket = NO_TICKET;
        stream.read_exact(&mut ticket).await?;
        let local = local::connect(&ticket);
        let transport = local.as_ref().map_or(Transport::Network, Link::transport);
        send(&mut stream, &[&[transport as u8]]).await?;
        Ok(local.unwrap_or_else(|| Link::network(stream)))
    };
    timeout(TIMEOUT, handshake).await?
}

/// A worker's settings for handshakes.
#[derive(Clone, Debug)]
pub struct Acceptor {
    /// The worker's cluster. A gateway that names another one is rejected.
    pub cluster_id: String,
    /// Whether a gateway in the same process may bypass the network.
    pub offers_local: bool,
    /// The source of tickets.
    pub random: SharedRandom,
}

impl Acceptor {
    /// Returns the link with the gateway's address and identity. The caller sets the deadline.
    pub(crate) async fn accept(&self, mut stream: NetStream) -> io::Result<(WorkerLink, Peer)> {
        let denied = |reason| io::Error::new(ErrorKind::PermissionDenied, reason);
        let peer = stream.connect_info();
        access::check_link(&peer.caller).map_err(denied)?;
        read_preface(&mut stream).await?;
        let mut cluster_id = vec![0; stream.read_u8().await?.into()];
        stream.read_exact(&mut cluster_id).await?;
        // As in gRPC, a gateway without a configured cluster id passes.
        if !cluster_id.is_empty() && cluster_id != self.cluster_id.as_bytes() {
            return Err(denied("the caller belongs to another cluster".to_owned()));
        }
        let offer = self.offers_local.then(|| LocalOffer::new(&self.random));
        let ticket = offer.as_ref().map_or(NO_TICKET, |offer| offer.ticket);
        send(&mut stream, &[PREFACE, &ticket]).await?;
        let link = match stream.read_u8().await? {
            n if n == Transport::Network as u8 => Some(Link::network(stream)),
            n if n == Transport::InProcess as u8 => offer.and_then(LocalOffer::accept),
            _ => None,
        };
        Ok((link.ok_or(ErrorKind::InvalidData)?, peer))
    }
}

async fn send(stream: &mut NetStream, parts: &[&[u8]]) -> io::Result<()> {
    stream.write_all(&parts.concat()).await?;
    stream.flush().await
}

async fn read_preface(stream: &mut NetStream) -> io::Result<()> {
    let mut preface = [0; PREFACE.len()];
    stream.read_exact(&mut preface).await?;
    if preface != *PREFACE {
        return Err(ErrorKind::InvalidData.into());
    }
    Ok(())
}
