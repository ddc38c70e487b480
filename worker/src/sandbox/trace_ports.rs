//! The sockets on which a sandbox's processes send spans. They belong to the sandbox's network
//! namespace, which serves only one sandbox, so a socket identifies the sender.

use std::io;
use std::net::{Ipv4Addr, SocketAddrV4, UdpSocket};

use socket2::{Domain, Socket, Type};

use super::driver::RuntimeApiListener;
use super::native::netns::{EndpointListener, listen};

/// The port of the X-Ray daemon, which `AWS_XRAY_DAEMON_ADDRESS` names.
const DAEMON_PORT: u16 = 2000;
/// The default ports of OTLP/gRPC and OTLP/HTTP.
const OTLP_PORTS: [u16; 2] = [4317, 4318];

/// The sockets of one sandbox.
#[derive(Debug)]
pub struct TracePorts {
    pub(crate) daemon: UdpSocket,
    pub(crate) otlp: OtlpSockets,
}

/// Sockets that are not bound yet, because a function's own collector may need their ports.
#[derive(Debug)]
pub(crate) struct OtlpSockets([Socket; 2]);

fn loopback(port: u16) -> SocketAddrV4 {
    SocketAddrV4::new(Ipv4Addr::LOCALHOST, port)
}

impl TracePorts {
    /// Creates the sockets in the calling thread's network namespace.
    pub(super) fn create() -> io::Result<Self> {
        let socket = |kind: Type| Socket::new(Domain::IPV4, kind.nonblocking(), None);
        let daemon = socket(Type::DGRAM)?;
        daemon.bind(&loopback(DAEMON_PORT).into())?;
        Ok(Self {
            daemon: daemon.into(),
            otlp: OtlpSockets([socket(Type::STREAM)?, socket(Type::STREAM)?]),
        })
    }
}

impl OtlpSockets {
    /// Listens on those ports that are free.
    pub(crate) fn listen(self) -> impl RuntimeApiListener {
        let listeners = self
            .0
            .into_iter()
            .zip(OTLP_PORTS)
            .filter_map(|(socket, port)| {
                let listener = listen(socket, loopback(port));
                // Harmless: The port is in use if the function runs its own collector.
                listener.and_then(tokio::net::TcpListener::from_std).ok()
            });
        EndpointListener(listeners.collect())
    }
}
