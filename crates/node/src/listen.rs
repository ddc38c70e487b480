//! TCP listeners, with error messages that an operator can act on.
//!
//! The protocols on the connections are elsewhere, and simulated networks are in `net.rs`.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};

use tokio::net::{TcpListener, TcpSocket};

/// The listen backlog: the number of connections that the kernel queues before `accept`. It is
/// enough for a burst of new clients. The kernel caps it at `net.core.somaxconn`.
const BACKLOG: u32 = 1024;

/// The reason why an address cannot be listened on. Its Display is one line for the operator.
#[derive(Debug, thiserror::Error)]
pub enum ListenError {
    /// Another process listens on the address.
    #[error(
        "{addr} is already in use; choose another with --listen or stop the process holding it"
    )]
    InUse {
        /// The address that was requested.
        addr: String,
    },
    /// The port is below 1024 and needs a privilege.
    #[error(
        "no permission to listen on {addr}; choose a port of 1024 or above, or grant CAP_NET_BIND_SERVICE"
    )]
    Permission {
        /// The address that was requested.
        addr: String,
    },
    /// The address belongs to another machine.
    #[error("{addr} is not an address of this machine; choose another with --listen")]
    NotLocal {
        /// The address that was requested.
        addr: String,
    },
    /// The text is not an address.
    #[error("`{addr}` is not an address; write for example 127.0.0.1:9100")]
    BadAddress {
        /// The text that was given.
        addr: String,
    },
    /// Any other error.
    #[error("cannot listen on {addr}")]
    Other {
        /// The address that was requested.
        addr: String,
        /// The system's error.
        #[source]
        source: io::Error,
    },
}

impl ListenError {
    /// Classifies the IO error of a failed bind.
    pub fn from_io(addr: impl ToString, source: io::Error) -> Self {
        let addr = addr.to_string();
        match source.kind() {
            io::ErrorKind::AddrInUse => Self::InUse { addr },
            io::ErrorKind::PermissionDenied => Self::Permission { addr },
            io::ErrorKind::AddrNotAvailable => Self::NotLocal { addr },
            _ => Self::Other { addr, source },
        }
    }
}

/// Reads `host:port`. A name is resolved, and its first address is used. This function blocks on
/// DNS, so call it only at the start of a process.
pub fn parse_addr(text: &str) -> Result<SocketAddr, ListenError> {
    // Harmless: the error names the address and shows the right form.
    text.to_socket_addrs()
        .ok()
        .and_then(|mut addrs| addrs.next())
        .ok_or_else(|| ListenError::BadAddress {
            addr: text.to_owned(),
        })
}

/// Listens on an address. SO_REUSEADDR is set, so that a restarted node gets its port back at once.
/// Port 0 picks a free port. This function must be called inside a tokio runtime.
pub fn bind(addr: SocketAddr) -> Result<TcpListener, ListenError> {
    let rejected = |source| ListenError::from_io(addr, source);
    let socket = if addr.is_ipv4() {
        TcpSocket::new_v4()
    } else {
        TcpSocket::new_v6()
    }
    .map_err(rejected)?;
    socket.set_reuseaddr(true).map_err(rejected)?;
    // Disable Nagle's algorithm, so that small replies do not wait for an acknowledgement. Accepted
    // sockets inherit this option.
    socket.set_nodelay(true).map_err(rejected)?;
    socket.bind(addr).map_err(rejected)?;
    socket.listen(BACKLOG).map_err(rejected)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn port_in_use_is_said_in_one_line() {
        let first = bind(parse_addr("127.0.0.1:0").unwrap()).unwrap();
        let addr = first.local_addr().unwrap();
        let error = bind(addr).expect_err("taken");
        assert_eq!(
            error.to_string(),
            format!(
                "{addr} is already in use; choose another with --listen or stop the process holding it"
            )
        );
    }

    #[tokio::test]
    async fn foreign_and_malformed_addresses_are_rejected() {
        let error = bind(parse_addr("192.0.2.1:0").unwrap()).expect_err("documentation address");
        assert!(matches!(error, ListenError::NotLocal { .. }), "{error}");
        for text in ["127.0.0.1", "127.0.0.1:99999", ":::", ""] {
            assert!(
                matches!(parse_addr(text), Err(ListenError::BadAddress { .. })),
                "{text}"
            );
        }
    }

    #[test]
    fn denied_permission_names_the_way_out() {
        let error = ListenError::from_io("0.0.0.0:80", io::ErrorKind::PermissionDenied.into());
        assert!(error.to_string().contains("1024"));
    }

    #[tokio::test]
    async fn accepted_connections_send_at_once() {
        let listener = bind(parse_addr("127.0.0.1:0").unwrap()).unwrap();
        let addr = listener.local_addr().unwrap();
        let (client, accepted) =
            tokio::join!(tokio::net::TcpStream::connect(addr), listener.accept());
        client.unwrap();
        assert!(accepted.unwrap().0.nodelay().unwrap());
    }
}
