//! The TCP ports that Hearth's processes on this machine listen on. Gateways send no tenant's request
//! to them.
//!
//! A listener marks its port with an abstract Unix socket. Such a name has the scope of a port, which
//! is the network namespace. It needs no directory or permission, and disappears with its process.

use std::io;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};

/// The number of markers that a port can have. Listeners at different IP addresses can share a port.
const MARKERS_MAX: u8 = 4;

fn names(port: u16) -> impl Iterator<Item = SocketAddr> {
    (0..MARKERS_MAX).flat_map(move |index| {
        SocketAddr::from_abstract_name(format!("hearth/port/{port}/{index}"))
    })
}

/// Marks a port as Hearth's until it is dropped. The default marks none.
#[derive(Debug, Default)]
pub struct PortMarker {
    _socket: Option<UnixDatagram>,
}

impl PortMarker {
    /// Marks a port. If all its names are in use, the port is marked already.
    pub fn new(port: u16) -> Self {
        Self {
            // Harmless: a name that is in use means that another marker has it.
            _socket: names(port).find_map(|name| UnixDatagram::bind_addr(&name).ok()),
        }
    }
}

/// Whether a process on this machine has marked a port. A failed check counts as a marker.
pub fn is_marked(port: u16) -> bool {
    // Harmless: the port counts as marked, which denies access to it.
    let Ok(socket) = UnixDatagram::unbound() else {
        return true;
    };
    let is_absent = |error: io::Error| error.kind() == io::ErrorKind::ConnectionRefused;
    !names(port).all(|name| socket.connect_addr(&name).is_err_and(is_absent))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_is_marked_while_any_of_its_markers_exists() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        assert!(!is_marked(port));
        let (first, second) = (PortMarker::new(port), PortMarker::new(port));
        drop(first);
        assert!(is_marked(port));
        drop(second);
        assert!(!is_marked(port));
    }
}
