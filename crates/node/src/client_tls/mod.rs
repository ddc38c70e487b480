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

use std::error::Error;
use std::io;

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

/// Whether a client's connection failed because it could not verify the server's certificate.
pub fn is_certificate_error(error: &(dyn Error + 'static)) -> bool {
    if let Some(tls) = error.downcast_ref::<rustls::Error>() {
        return matches!(tls, rustls::Error::InvalidCertificate(_));
    }
    // `io::Error::source` skips the error that it wraps.
    match error.downcast_ref::<io::Error>() {
        Some(io) => io
            .get_ref()
            .is_some_and(|inner| is_certificate_error(inner)),
        None => error.source().is_some_and(is_certificate_error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_error_is_found_by_its_type() {
        let wrapped = |tls: rustls::Error| io::Error::other(io::Error::other(tls));
        let unknown = rustls::CertificateError::UnknownIssuer;
        assert!(is_certificate_error(&wrapped(unknown.into())));
        assert!(!is_certificate_error(&wrapped(rustls::Error::DecryptError)));
        assert!(!is_certificate_error(&io::Error::other("certificate")));
    }
}
