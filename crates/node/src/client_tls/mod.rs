//! TLS between a gateway and its clients, functions included (docs/internals/adr/0045). TLS between
//! nodes is in [`crate::tls`], and has another CA.
//!
//! - `ca`: the CA for AWS's host names and the cluster's own.
//! - `server`: the gateway's side, with the operator's certificate or those of the CA.
//! - `relay`: the worker's side, for the connections of functions.
//! - [`trust_store`]: adds the CA to the trust stores of programs.

mod ca;
mod relay;
mod server;
pub mod trust_store;

pub use ca::EndpointCa;
pub use relay::RelayConnector;
pub use server::{CertificateFiles, ClientStream, ClientTlsError, ServerTls};

/// The first byte of a client that speaks TLS: the type of a handshake record (RFC 8446, 5.1).
const HANDSHAKE: u8 = 22;

/// The byte that a worker sends before a TLS handshake. It asks for a certificate of the cluster's
/// CA, because sandboxes may not trust the operator's. It grants nothing, so anyone may send it.
const RELAY_MARKER: u8 = 1;

/// The server name for which every gateway has a certificate of the cluster's CA, whatever its
/// address is. No public CA certifies it.
pub const GATEWAY_SERVER_NAME: &str = "gateway.hearth.localhost";
