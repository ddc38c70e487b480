//! The transports within one machine. They exist only for the gateway that received their ticket
//! over the authenticated connection, and can be reached only during its handshake.

use std::collections::BTreeMap;
use std::io::{self, Read as _};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixListener};
use std::sync::{Mutex, MutexGuard, PoisonError};

use hearth_node::random::SharedRandom;
use tokio::io::AsyncWriteExt as _;
use tokio::net::UnixStream;
use tokio::sync::oneshot;

use crate::{Carrier, GatewayLink, Link, Transport, WorkerLink};

/// Two random values: the name of an abstract socket, which all users of the machine can list, and
/// the secret that the gateway sends there.
pub(crate) type Ticket = [[u8; 16]; 2];
pub(crate) const NO_TICKET: Ticket = [[0; 16]; 2];

/// The number of connections that are searched for the gateway's: Linux's default backlog.
const BACKLOG: usize = 4_096;

/// Returns the gateway's ends of the links that workers of this process are offering.
fn in_process_offers() -> MutexGuard<'static, BTreeMap<Ticket, GatewayLink>> {
    static OFFERS: Mutex<BTreeMap<Ticket, GatewayLink>> = Mutex::new(BTreeMap::new());
    OFFERS.lock().unwrap_or_else(PoisonError::into_inner)
}

fn socket_name([name, _]: &Ticket) -> String {
    format!("hearth-link-{}", hex::encode(name))
}

/// Returns a link to the worker that issued the ticket, if that worker is on this machine.
pub(crate) async fn connect(ticket: &Ticket) -> Option<GatewayLink> {
    if *ticket == NO_TICKET {
        return None;
    }
    if let Some(link) = in_process_offers().remove(ticket) {
        return Some(link);
    }
    let path = format!("\0{}", socket_name(ticket));
    let mut socket = UnixStream::connect(path).await.ok()?;
    // Another user could have read the name on a remote worker's machine, and listen on it here.
    let owner = socket.peer_cred().ok()?.uid();
    if owner != 0 && owner != nix::unistd::geteuid().as_raw() {
        return None;
    }
    socket.write_all(&ticket[1]).await.ok()?;
    Some(Link::socket(Transport::UnixSocket, socket))
}

/// A worker's offer of both local transports. Dropping it withdraws them.
pub(crate) struct LocalOffer {
    pub(crate) ticket: Ticket,
    /// Without a listener the gateway fails to connect, and stays on the network.
    listener: Option<UnixListener>,
    in_process: Option<WorkerLink>,
}

impl LocalOffer {
    pub(crate) fn new(random: &SharedRandom) -> Self {
        let mut ticket = NO_TICKET;
        random.fill(ticket.as_flattened_mut());
        let (to_worker, from_gateway) = oneshot::channel();
        let (to_gateway, from_worker) = oneshot::channel();
        let transport = Transport::InProcess;
        let carrier = Carrier::Memory(from_worker, to_worker);
        in_process_offers().insert(ticket, Link { transport, carrier });
        let carrier = Carrier::Memory(from_gateway, to_gateway);
        Self {
            ticket,
            listener: listen(&ticket).ok(),
            in_process: Some(Link { transport, carrier }),
        }
    }

    /// Returns the link if a gateway of this process has taken its other end.
    pub(crate) fn accept_in_process(mut self) -> Option<WorkerLink> {
        let is_taken = !in_process_offers().contains_key(&self.ticket);
        self.in_process.take().filter(|_| is_taken)
    }

    /// Returns the connection that has sent the secret. The gateway did so before it chose this
    /// transport, so there is nothing to wait for.
    pub(crate) fn accept_socket(self) -> Option<WorkerLink> {
        let sockets = self.listener.as_ref()?.incoming().map_while(Result::ok);
        let socket = sockets.take(BACKLOG).find(|mut socket| {
            let mut secret = [0; 16];
            socket.set_nonblocking(true).is_ok()
                && socket.read_exact(&mut secret).is_ok()
                && secret == self.ticket[1]
        })?;
        let socket = UnixStream::from_std(socket).ok()?;
        Some(Link::socket(Transport::UnixSocket, socket))
    }
}

impl Drop for LocalOffer {
    fn drop(&mut self) {
        in_process_offers().remove(&self.ticket);
    }
}

fn listen(ticket: &Ticket) -> io::Result<UnixListener> {
    let listener = UnixListener::bind_addr(&SocketAddr::from_abstract_name(socket_name(ticket))?)?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}
