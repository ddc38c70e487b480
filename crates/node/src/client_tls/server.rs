//! The gateway's side of TLS for clients. One port serves both TLS and plaintext, and the first
//! byte of a connection says which.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use hearth_core::bounded::cache::Cache;
use rcgen::KeyPair;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::{CertifiedKey, SigningKey};
use rustls::{ProtocolVersion, ServerConfig};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tracing::{error, info, warn};
use webpki::EndEntityCert;

use super::{EndpointCa, HANDSHAKE, RELAY_MARKER};
use crate::blocking;
use crate::clock::SharedClock;
use crate::net::NetStream;
use crate::tls::{provider, rfc3339};

/// The maximum number of cached server certificates. Clients choose the names.
const CACHED_MAX: usize = 1_024;
/// The age at which a cached certificate is replaced, long before it expires.
const CACHED_FOR_MS: u64 = 86_400_000;
/// The interval at which the operator's files are read again.
const RELOAD_INTERVAL: Duration = Duration::from_secs(2);

/// The response to a client without TLS, if plain HTTP is off.
const TLS_REQUIRED: &str = "HTTP/1.1 403 Forbidden\r\nconnection: close\r\ncontent-type: application/json\r\n\
    x-amzn-errortype: AccessDeniedException\r\n\r\n\
    {\"__type\":\"AccessDeniedException\",\"message\":\"Plain HTTP is off. Use https:// with the same port.\"}";
/// The maximum number of bytes that are read from such a client.
const DISCARDED_MAX_BYTES: u64 = 64 << 10;

/// The files of the operator's certificate. Both are empty if there is none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct CertificateFiles {
    /// The certificate, followed by its intermediate CAs, as PEM.
    pub cert: PathBuf,
    /// The private key, as PEM.
    pub key: PathBuf,
}

/// The reason why a gateway cannot serve TLS. The message never contains a private key.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClientTlsError {
    /// One of the two files is not configured.
    #[error("a certificate needs both of its files, cert and key")]
    Incomplete,
    /// A file of the operator's certificate cannot be used.
    #[error("{} {problem}", path.display())]
    File {
        /// The certificate or the key.
        path: PathBuf,
        /// The end of a sentence about the file.
        problem: String,
    },
    /// A library rejected the cluster's own key or names.
    #[error("the cluster's CA cannot be used: {0}")]
    Library(String),
}

/// A client's connection after its handshake, if it had one.
#[derive(Debug)]
pub struct ClientStream {
    /// The bytes of HTTP.
    pub stream: NetStream,
    /// The TLS version, `1.2` or `1.3`. `None` for plaintext.
    pub tls_version: Option<&'static str>,
    /// Whether a worker relays the connection for a function.
    pub is_relayed: bool,
}

impl CertificateFiles {
    /// Reads and validates the certificate, if one is configured. Blocks.
    ///
    /// # Errors
    /// A file cannot be read, the certificate is not valid at `now_ms`, or the key is another's.
    pub fn load(&self, now_ms: u64) -> Result<Option<CertifiedKey>, ClientTlsError> {
        match [&self.cert, &self.key].map(|path| path.as_os_str().is_empty()) {
            [true, true] => return Ok(None),
            [false, false] => {}
            [true, false] | [false, true] => return Err(ClientTlsError::Incomplete),
        }
        let invalid = |path: &Path, problem: &str| ClientTlsError::File {
            path: path.to_owned(),
            problem: problem.to_owned(),
        };
        let read = |path: &Path| {
            std::fs::read(path).map_err(|error| invalid(path, &format!("cannot be read: {error}")))
        };
        let (cert, key) = (read(&self.cert)?, read(&self.key)?);
        let no_certificate = || invalid(&self.cert, "has no valid certificate in PEM format");
        let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&cert).collect();
        let chain = chain.map_err(|_| no_certificate())?;
        let leaf = chain.first().ok_or_else(no_certificate)?;
        let (_, leaf) = x509_parser::parse_x509_certificate(leaf).map_err(|_| no_certificate())?;
        let validity = leaf.validity();
        let [from_ms, until_ms] = [validity.not_before, validity.not_after]
            .map(|time| u64::try_from(time.timestamp()).unwrap_or(0) * 1_000);
        if now_ms > until_ms {
            return Err(invalid(
                &self.cert,
                &format!("expired at {}", rfc3339(until_ms)),
            ));
        }
        if now_ms < from_ms {
            let problem = format!("is not valid before {}", rfc3339(from_ms));
            return Err(invalid(&self.cert, &problem));
        }
        let key = PrivateKeyDer::from_pem_slice(&key)
            .map_err(|_| invalid(&self.key, "has no unencrypted private key in PEM format"))?;
        let certified = CertifiedKey::from_der(chain, key, &provider()).map_err(|error| {
            let problem = format!("is not the key of {}: {error}", self.cert.display());
            invalid(&self.key, &problem)
        })?;
        Ok(Some(certified))
    }
}

/// The certificates of a gateway.
#[derive(Debug)]
struct Certificates {
    ca: EndpointCa,
    /// The key of all certificates that the CA signs. It never leaves this process.
    key: KeyPair,
    signer: Arc<dyn SigningKey>,
    /// The signed certificates and the times of their signing, by host name.
    cache: Cache<Option<String>, CachedCertificate, CACHED_MAX>,
    operator: ArcSwapOption<CertifiedKey>,
    clock: SharedClock,
}

impl Certificates {
    fn issue(&self, host: Option<&str>) -> Option<Arc<CertifiedKey>> {
        let (name, now_ms) = (host.map(str::to_owned), self.clock.unix_ms());
        if let Some((certified, signed_ms)) = self.cache.get(&name)
            && now_ms.abs_diff(signed_ms) < CACHED_FOR_MS
        {
            return Some(certified);
        }
        let leaf = match self.ca.sign(host, &self.key, now_ms) {
            Ok(leaf) => leaf,
            Err(error) => {
                warn!(%error, host, "cannot issue a certificate for a host name");
                return None;
            }
        };
        let certified = Arc::new(CertifiedKey::new(vec![leaf], Arc::clone(&self.signer)));
        self.cache.insert(name, (Arc::clone(&certified), now_ms));
        Some(certified)
    }
}

/// Chooses a certificate by the server name that the client sends.
#[derive(Debug)]
struct CertificateResolver {
    certificates: Arc<Certificates>,
    uses_operator_certificate: bool,
}

impl ResolvesServerCert for CertificateResolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let certificates = &self.certificates;
        let operator = certificates.operator.load_full();
        let operator = operator.filter(|_| self.uses_operator_certificate);
        let host = hello.server_name().map(str::to_ascii_lowercase);
        let host = host.filter(|host| certificates.ca.permits(host));
        match (operator, host.as_deref()) {
            (Some(operator), Some(host)) if !is_valid_for(&operator, host) => {
                certificates.issue(Some(host))
            }
            (Some(operator), _) => Some(operator),
            (None, host) => certificates.issue(host),
        }
    }
}

fn is_valid_for(certified: &CertifiedKey, host: &str) -> bool {
    let leaf = certified.cert.first().map(EndEntityCert::try_from);
    match (leaf, ServerName::try_from(host)) {
        (Some(Ok(leaf)), Ok(name)) => leaf.verify_is_valid_for_subject_name(&name).is_ok(),
        _ => false,
    }
}

/// The server side of TLS for a gateway's clients.
#[derive(Debug)]
pub struct ServerTls {
    certificates: Arc<Certificates>,
    files: CertificateFiles,
    for_clients: Arc<ServerConfig>,
    for_functions: Arc<ServerConfig>,
    allows_plaintext: bool,
}

impl ServerTls {
    /// Reads the operator's certificate, if there is one. Blocks.
    ///
    /// # Errors
    /// The errors of [`CertificateFiles::load`].
    pub fn new(
        ca: EndpointCa,
        files: &CertificateFiles,
        clock: &SharedClock,
    ) -> Result<Self, ClientTlsError> {
        let library = |error: &dyn std::error::Error| ClientTlsError::Library(error.to_string());
        let key = KeyPair::generate().map_err(|error| library(&error))?;
        let der = PrivatePkcs8KeyDer::from(key.serialize_der());
        let signer = provider().key_provider.load_private_key(der.into());
        let certificates = Arc::new(Certificates {
            ca,
            key,
            signer: signer.map_err(|error| library(&error))?,
            cache: Cache::default(),
            operator: ArcSwapOption::from_pointee(files.load(clock.unix_ms())?),
            clock: Arc::clone(clock),
        });
        let config = |uses_operator_certificate| {
            let mut config = ServerConfig::builder_with_provider(provider())
                .with_safe_default_protocol_versions()
                .map_err(|error| library(&error))?
                .with_no_client_auth()
                .with_cert_resolver(Arc::new(CertificateResolver {
                    certificates: Arc::clone(&certificates),
                    uses_operator_certificate,
                }));
            config.alpn_protocols = [&b"h2"[..], b"http/1.1", b"http/1.0"].map(Vec::from).into();
            Ok(Arc::new(config))
        };
        Ok(Self {
            for_clients: config(true)?,
            for_functions: config(false)?,
            certificates,
            files: files.clone(),
            allows_plaintext: true,
        })
    }

    /// Sets whether clients may connect without TLS.
    #[must_use]
    pub fn with_plaintext(mut self, is_allowed: bool) -> Self {
        self.allows_plaintext = is_allowed;
        self
    }

    /// Performs the handshake if the client starts one. The caller sets the deadline.
    ///
    /// # Errors
    /// The connection closed, the handshake failed, or the client must use TLS and does not.
    pub async fn accept(&self, mut stream: NetStream) -> io::Result<ClientStream> {
        let first_byte = stream.peek().await?;
        let (mut tls_version, is_relayed) = (None, first_byte == RELAY_MARKER);
        if is_relayed || first_byte == HANDSHAKE {
            let config = if is_relayed {
                stream.skip_peeked();
                &self.for_functions
            } else {
                &self.for_clients
            };
            let peer = stream.peer();
            let encrypted = TlsAcceptor::from(Arc::clone(config)).accept(stream).await?;
            tls_version = Some(match encrypted.get_ref().1.protocol_version() {
                Some(ProtocolVersion::TLSv1_3) => "1.3",
                _ => "1.2",
            });
            stream = NetStream::new(encrypted, peer);
        } else if !self.allows_plaintext {
            stream.write_all(TLS_REQUIRED.as_bytes()).await?;
            stream.shutdown().await?;
            // Closing with unread bytes would reset the connection before the client has the response.
            let mut rest = stream.take(DISCARDED_MAX_BYTES);
            tokio::io::copy(&mut rest, &mut tokio::io::sink()).await?;
            return Err(io::Error::other("plain HTTP is off"));
        }
        Ok(ClientStream {
            stream,
            tls_version,
            is_relayed,
        })
    }

    /// Reloads the operator's certificate until `stop` is cancelled. If the files become invalid,
    /// the certificate that is in use stays in use.
    pub async fn watch(&self, stop: CancellationToken) {
        let (current, mut last_error) = (&self.certificates.operator, None);
        while current.load().is_some() {
            let pause = stop.run_until_cancelled(tokio::time::sleep(RELOAD_INTERVAL));
            if pause.await.is_none() {
                return;
            }
            let (files, now_ms) = (self.files.clone(), self.certificates.clock.unix_ms());
            match blocking::run(move || files.load(now_ms)).await {
                Ok(Ok(Some(loaded))) => {
                    last_error = None;
                    if current
                        .load()
                        .as_ref()
                        .is_some_and(|old| old.cert != loaded.cert)
                    {
                        current.store(Some(Arc::new(loaded)));
                        info!("the new certificate for clients is in use");
                    }
                }
                Ok(Err(error)) if last_error.as_ref() != Some(&error) => {
                    error!(%error, "the certificate for clients cannot be loaded; the previous one stays in use");
                    last_error = Some(error);
                }
                // Harmless: the same error was logged before, or the runtime is shutting down.
                Ok(_) | Err(_) => {}
            }
        }
    }
}

/// A certificate, with the time at which it was issued in milliseconds.
type CachedCertificate = (Arc<CertifiedKey>, u64);
