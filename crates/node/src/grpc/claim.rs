//! The check that a message comes from the node that it names as its sender.

use tonic::{Extensions, Status};
use tracing::warn;

use crate::net::Peer;
use crate::tls::{NodeRole, access};

/// Checks that the caller is the node with this role and id, which its message claims to be from.
/// The authenticated caller is read from the request's extensions. If TLS is off, every caller
/// passes.
pub fn check_claim(extensions: &Extensions, role: NodeRole, id: u64) -> Result<(), Status> {
    let Some(peer) = extensions.get::<Peer>() else {
        return Ok(());
    };
    access::check_claim(&peer.caller, role, id).map_err(|rejection| {
        warn!(peer = %peer.addr, rejection, "a node sent the name of another node");
        Status::permission_denied(rejection)
    })
}
