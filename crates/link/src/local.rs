//! The transport within one process. It exists only for the gateway that received its ticket over
//! the authenticated connection, and can be reached only during its handshake.

use std::collections::BTreeMap;

use hearth_node::random::SharedRandom;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;

use crate::{Carrier, GatewayLink, Link, WorkerLink};

/// The random key of an offer.
pub(crate) type Ticket = [u8; 16];
pub(crate) const NO_TICKET: Ticket = [0; 16];

/// Returns the gateway's ends of the links that workers of this process are offering.
fn in_process_offers() -> MutexGuard<'static, BTreeMap<Ticket, GatewayLink>> {
    static OFFERS: Mutex<BTreeMap<Ticket, GatewayLink>> = Mutex::new(BTreeMap::new());
    OFFERS.lock()
}

/// Returns a link to the worker that issued the ticket, if that worker is in this process.
pub(crate) fn connect(ticket: &Ticket) -> Option<GatewayLink> {
    in_process_offers().remove(ticket)
}

/// A worker's offer of a link in process. Dropping it withdraws the offer.
pub(crate) struct LocalOffer {
    pub(crate) ticket: Ticket,
    link: Option<WorkerLink>,
}

impl LocalOffer {
    pub(crate) fn new(random: &SharedRandom) -> Self {
        let mut ticket = NO_TICKET;
        random.fill(&mut ticket);
        let (to_worker, from_gateway) = oneshot::channel();
        let (to_gateway, from_worker) = oneshot::channel();
        in_process_offers().insert(ticket, Link(Carrier::Memory(from_worker, to_worker)));
        let link = Some(Link(Carrier::Memory(from_gateway, to_gateway)));
        Self { ticket, link }
    }

    /// Returns the link if a gateway of this process has taken its other end.
    pub(crate) fn accept(mut self) -> Option<WorkerLink> {
        let is_taken = !in_process_offers().contains_key(&self.ticket);
        self.link.take().filter(|_| is_taken)
    }
}

impl Drop for LocalOffer {
    fn drop(&mut self) {
        in_process_offers().remove(&self.ticket);
    }
}
