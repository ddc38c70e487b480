//! TLS on a loopback device, for programs that insist on HTTPS. The key never leaves the process
//! that generated it.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair};
use rustls::ServerConfig;
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use super::configs::provider;

/// The handshake timeout.
const HANDSHAKE_LIMIT: Duration = Duration::from_secs(10);

/// The server side of TLS at `127.0.0.1` and `localhost`.
///
/// The certificate is self-signed and is not a CA. So a program that trusts it trusts no other
/// server.
#[derive(Clone)]
pub struct LoopbackTls {
    acceptor: TlsAcceptor,
    certificate: Arc<str>,
}

impl std::fmt::Debug for LoopbackTls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LoopbackTls").finish_non_exhaustive()
    }
}

impl LoopbackTls {
    /// Generates a key and its certificate. `subject` is the common name in the certificate.
    ///
    /// # Errors
    /// The key cannot be generated, or rustls rejects the certificate.
    pub fn generate(subject: &str) -> io::Result<Self> {
        let key = KeyPair::generate().map_err(io::Error::other)?;
        let names = ["127.0.0.1", "localhost"].map(str::to_owned);
        let mut params = CertificateParams::new(names).map_err(io::Error::other)?;
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, subject);
        let certificate = params.self_signed(&key).map_err(io::Error::other)?;
        let key = PrivateKeyDer::from(PrivatePkcs8KeyDer::from(key.serialize_der()));
        let config = ServerConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .map_err(io::Error::other)?
            .with_no_client_auth()
            .with_single_cert(vec![certificate.der().clone()], key)
            .map_err(io::Error::other)?;
        Ok(Self {
            acceptor: TlsAcceptor::from(Arc::new(config)),
            certificate: certificate.pem().into(),
        })
    }

    /// Returns the certificate as PEM, for programs that should trust it.
    #[must_use]
    pub fn certificate(&self) -> &str {
        &self.certificate
    }

    /// Performs the handshake of a connection.
    ///
    /// # Errors
    /// The client does not trust the certificate, does not speak TLS, or is too slow.
    pub async fn accept<S>(&self, stream: S) -> io::Result<TlsStream<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let accepting = self.acceptor.accept(stream);
        tokio::time::timeout(HANDSHAKE_LIMIT, accepting).await?
    }
}

#[cfg(test)]
mod tests {
    use rustls::pki_types::pem::PemObject as _;
    use rustls::pki_types::{CertificateDer, ServerName};
    use rustls::{ClientConfig, RootCertStore};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};
    use tokio_rustls::TlsConnector;

    use super::*;

    #[tokio::test]
    async fn only_who_trusts_the_certificate_connects_and_only_to_loopback() {
        let (own, other) = (LoopbackTls::generate("a"), LoopbackTls::generate("a"));
        let (own, other) = (own.unwrap(), other.unwrap());
        for (server, name, is_trusted) in [
            (&own, "127.0.0.1", true),
            (&own, "localhost", true),
            (&own, "10.0.0.1", false),
            (&other, "127.0.0.1", false),
        ] {
            let mut roots = RootCertStore::empty();
            let trusted = CertificateDer::from_pem_slice(own.certificate().as_bytes());
            roots.add(trusted.unwrap()).unwrap();
            let config = ClientConfig::builder_with_provider(provider())
                .with_safe_default_protocol_versions()
                .unwrap()
                .with_root_certificates(roots)
                .with_no_client_auth();
            let connector = TlsConnector::from(Arc::new(config));
            let (client, accepted) = duplex(1 << 14);
            let serving = async {
                let mut stream = server.accept(accepted).await?;
                stream.write_all(b"yes").await?;
                stream.shutdown().await
            };
            let calling = async {
                let name = ServerName::try_from(name).unwrap();
                let mut response = String::new();
                let mut stream = connector.connect(name, client).await?;
                stream.read_to_string(&mut response).await
            };
            let (_, called) = tokio::join!(serving, calling);
            assert_eq!(called.is_ok(), is_trusted, "{name}: {called:?}");
        }
    }
}
