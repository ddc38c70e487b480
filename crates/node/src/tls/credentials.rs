//! Certificates and keys in PEM files. They are read, and their form is checked.
//!
//! The trust in a certificate is checked in `verify.rs`.

use std::io;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use x509_parser::prelude::{FromDer as _, X509Certificate};

use super::name::{NameError, NodeName};
use super::options::TlsFiles;
use super::rejection::fingerprint;
use super::validity::Validity;
use crate::data_dir::write_atomic;

/// The maximum number of CAs in a trust bundle. A CA rotation needs two, and the rest is a margin
/// for operator mistakes.
const BUNDLE_MAX: usize = 16;
/// The maximum number of certificates in the chain of a node.
const CHAIN_MAX: usize = 8;

/// The reason why files cannot be used as credentials. The text never contains a key.
#[derive(Debug, thiserror::Error)]
pub enum CredentialsError {
    /// The file system returned an error.
    #[error("cannot {operation} {}", path.display())]
    Io {
        /// The operation that failed.
        operation: &'static str,
        /// The path that the operation was for.
        path: PathBuf,
        /// The system's error.
        #[source]
        source: io::Error,
    },
    /// The file holds no certificate, or too many.
    #[error("{} holds {found} certificates; it needs 1 to {max}", path.display())]
    Count {
        /// The path of the file.
        path: PathBuf,
        /// The number of certificates in the file.
        found: usize,
        /// The maximum number of certificates that the file may hold.
        max: usize,
    },
    /// The file is not PEM.
    #[error("{} is not PEM: {problem}", path.display())]
    Pem {
        /// The path of the file.
        path: PathBuf,
        /// The problem with the file.
        problem: String,
    },
    /// The certificate is not X.509.
    #[error("a certificate cannot be read")]
    Certificate,
    /// The certificate names no node.
    #[error(
        "the certificate names no node: one URI among its subject alternative names must be hearth://CLUSTER/ROLE/ID"
    )]
    NoName,
    /// The certificate has a name that is not a node's.
    #[error("the certificate names no node")]
    Name(#[source] NameError),
}

/// A private key as PEM. Its Debug does not show it.
#[derive(Clone, derive_more::Debug)]
#[debug("KeyPem(***)")]
pub struct KeyPem(String);

impl KeyPem {
    pub(super) fn new(text: String) -> Self {
        Self(text)
    }

    /// Reads the key from a file.
    pub fn load(path: &Path) -> Result<Self, CredentialsError> {
        read(path).map(Self)
    }

    /// Returns the text of the key, for a store that is not a file.
    pub fn text(&self) -> &str {
        &self.0
    }

    pub(super) fn der(&self, path: &Path) -> Result<PrivateKeyDer<'static>, CredentialsError> {
        // Discard the PEM parser's error message, because it might quote the private key.
        PrivateKeyDer::from_pem_slice(self.0.as_bytes()).map_err(|_| CredentialsError::Pem {
            path: path.to_owned(),
            problem: "no private key in it".to_owned(),
        })
    }

    /// Writes the key to a file that only its owner can read.
    pub fn save(&self, path: &Path) -> Result<(), CredentialsError> {
        save_file(path, &self.0, 0o600)
    }
}

/// The CAs that are trusted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CaBundle(Vec<CertificateDer<'static>>);

impl CaBundle {
    /// Returns a bundle of these CAs' certificates.
    pub fn from_certificates(certificates: &[&CertificateDer<'static>]) -> Self {
        Self(certificates.iter().map(|&c| c.clone()).collect())
    }

    /// Reads the bundle from a file.
    pub fn load(path: &Path) -> Result<Self, CredentialsError> {
        Self::parse(path, &read(path)?)
    }

    /// Parses a bundle from PEM. `path` is only for error messages.
    pub fn parse(path: &Path, pem: &str) -> Result<Self, CredentialsError> {
        certificates(path, pem, BUNDLE_MAX).map(Self)
    }

    /// Returns the certificates of all CAs.
    pub fn certificates(&self) -> &[CertificateDer<'static>] {
        &self.0
    }

    /// Returns the fingerprints of the CAs, in the bundle's order.
    pub fn fingerprints(&self) -> Vec<String> {
        self.0.iter().map(|c| fingerprint(c)).collect()
    }

    /// Returns the bundle as PEM.
    pub fn pem(&self) -> String {
        self.0.iter().map(|c| to_pem("CERTIFICATE", c)).collect()
    }

    /// Writes the bundle to a file that every user can read.
    pub fn save(&self, path: &Path) -> Result<(), CredentialsError> {
        save_file(path, &self.pem(), 0o644)
    }
}

/// The credentials of a node.
#[derive(Debug, Clone)]
pub struct Credentials {
    /// The CAs that the node trusts.
    pub bundle: CaBundle,
    /// The certificate chain, from the node's own certificate up to the CA's.
    pub chain: Vec<CertificateDer<'static>>,
    /// The node's private key.
    pub key: KeyPem,
    /// The node's name in its certificate.
    pub name: NodeName,
    /// The period in which the node's certificate is valid.
    pub validity: Validity,
    /// The fingerprint of the trusted CA at the root of the chain. Empty if the bundle has no such
    /// CA.
    pub issuer: String,
}

impl Credentials {
    /// Parses the credentials from their texts.
    pub fn parse(bundle: CaBundle, chain: &str, key: KeyPem) -> Result<Self, CredentialsError> {
        let path = Path::new("the certificate");
        Self::of(bundle, certificates(path, chain, CHAIN_MAX)?, key)
    }

    /// Parses the text that [`Self::node_pem`] returns.
    pub fn from_node_pem(bundle: CaBundle, text: &str) -> Result<Self, CredentialsError> {
        let key = text.rfind("-----BEGIN").map_or("", |start| &text[start..]);
        Self::parse(bundle, text, KeyPem::new(key.to_owned()))
    }

    /// Returns the content of `node.pem`: the certificate chain, then the private key.
    pub fn node_pem(&self) -> String {
        let chain = self.chain.iter().map(|c| to_pem("CERTIFICATE", c));
        chain.collect::<String>() + self.key.text()
    }

    /// Reads the credentials from files.
    pub fn load(files: &TlsFiles) -> Result<Self, CredentialsError> {
        let chain = certificates(&files.cert, &read(&files.cert)?, CHAIN_MAX)?;
        Self::of(CaBundle::load(&files.ca)?, chain, KeyPem::load(&files.key)?)
    }

    fn of(
        bundle: CaBundle,
        mut chain: Vec<CertificateDer<'static>>,
        key: KeyPem,
    ) -> Result<Self, CredentialsError> {
        let (name, validity) =
            name_and_validity(chain.first().ok_or(CredentialsError::Certificate)?)?;
        let last = chain.last().ok_or(CredentialsError::Certificate)?.clone();
        let ca = bundle
            .certificates()
            .iter()
            .find(|ca| is_issued_by(&last, ca));
        let issuer = ca.map(|ca| fingerprint(ca)).unwrap_or_default();
        if let Some(ca) = ca.filter(|ca| **ca != last) {
            // A joining node knows only the hash of the CA, so the chain must include the CA's
            // certificate.
            chain.push(ca.clone());
        }
        Ok(Self {
            bundle,
            chain,
            key,
            name,
            validity,
            issuer,
        })
    }

    /// Whether a CA of the bundle issued a certificate of this node's chain, judged by the issuer
    /// name only. If so, a peer that trusts only this bundle can trust this node.
    pub(super) fn is_issued_by_bundle(&self) -> bool {
        let cas = self.bundle.certificates();
        self.chain
            .iter()
            .any(|certificate| cas.iter().any(|ca| is_issued_by(certificate, ca)))
    }

    /// Writes the credentials to Hearth's own directory, which only its owner can read. The trusted
    /// CAs are written first, then certificate and key in one file.
    pub fn save(&self, dir: &Path) -> Result<(), CredentialsError> {
        use std::os::unix::fs::DirBuilderExt;
        std::fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(dir)
            .map_err(io_error("create", dir))?;
        let files = TlsFiles::in_dir(dir);
        self.bundle.save(&files.ca)?;
        save_file(&files.cert, &self.node_pem(), 0o600)
    }
}

/// Writes a file that belongs to the owner of its directory. Root rotates the files of running nodes,
/// which have users of their own.
fn save_file(path: &Path, text: &str, mode: u32) -> Result<(), CredentialsError> {
    use std::os::unix::fs::{MetadataExt as _, lchown};
    let save = || {
        write_atomic(path, text.as_bytes(), mode)?;
        if std::fs::symlink_metadata(path)?.uid() != 0 {
            return Ok(());
        }
        let dir = std::fs::metadata(std::path::absolute(path)?.with_file_name(""))?;
        lchown(path, Some(dir.uid()), None)
    };
    save().map_err(io_error("write", path))
}

fn io_error<'a>(
    operation: &'static str,
    path: &'a Path,
) -> impl FnOnce(io::Error) -> CredentialsError + use<'a> {
    move |source| CredentialsError::Io {
        operation,
        path: path.to_owned(),
        source,
    }
}

fn read(path: &Path) -> Result<String, CredentialsError> {
    std::fs::read_to_string(path).map_err(io_error("read", path))
}

fn certificates(
    path: &Path,
    pem: &str,
    max: usize,
) -> Result<Vec<CertificateDer<'static>>, CredentialsError> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    let found = found.map_err(|error| CredentialsError::Pem {
        path: path.to_owned(),
        problem: error.to_string(),
    })?;
    if (1..=max).contains(&found.len()) {
        return Ok(found);
    }
    Err(CredentialsError::Count {
        path: path.to_owned(),
        found: found.len(),
        max,
    })
}

/// Returns PEM: Base64 in lines of 64 characters, between the label's header and footer.
pub(super) fn to_pem(label: &str, der: &[u8]) -> String {
    const WIDTH: usize = 64;
    let text = base64::engine::general_purpose::STANDARD.encode(der);
    let mut pem = format!("-----BEGIN {label}-----\n");
    let mut rest = text.as_str();
    while !rest.is_empty() {
        let (line, more) = rest.split_at(rest.len().min(WIDTH));
        pem.push_str(line);
        pem.push('\n');
        rest = more;
    }
    pem.push_str(&format!("-----END {label}-----\n"));
    pem
}

/// Returns the node that a certificate names, and the certificate's validity.
pub(super) fn name_and_validity(
    certificate: &CertificateDer<'_>,
) -> Result<(NodeName, Validity), CredentialsError> {
    let (_, parsed) =
        X509Certificate::from_der(certificate).map_err(|_| CredentialsError::Certificate)?;
    let ms = |at: x509_parser::time::ASN1Time| {
        u64::try_from(at.timestamp())
            .unwrap_or(0)
            .saturating_mul(1000)
    };
    let validity = Validity {
        not_before_ms: ms(parsed.validity().not_before),
        not_after_ms: ms(parsed.validity().not_after),
    };
    name_of(&parsed).map(|name| (name, validity))
}

/// Returns the node's name. There must be exactly one name: the holder of a certificate with two
/// names could act as either node.
fn name_of(parsed: &X509Certificate<'_>) -> Result<NodeName, CredentialsError> {
    use x509_parser::extensions::GeneralName;
    let names = parsed
        .subject_alternative_name()
        .map_err(|_| CredentialsError::Certificate)?
        .ok_or(CredentialsError::NoName)?;
    let mut uris = names
        .value
        .general_names
        .iter()
        .filter_map(|name| match name {
            GeneralName::URI(uri) if uri.starts_with("hearth:") => Some(*uri),
            _ => None,
        });
    match (uris.next(), uris.next()) {
        (Some(uri), None) => uri.parse().map_err(CredentialsError::Name),
        _ => Err(CredentialsError::NoName),
    }
}

/// Returns the public key of a certificate, DER.
pub(super) fn public_key(certificate: &CertificateDer<'_>) -> Option<Vec<u8>> {
    // Harmless: `None` matches no key, so callers reject the certificate.
    let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
    Some(parsed.public_key().raw.to_vec())
}

/// Whether the certificate names this CA as its issuer. The signature is not checked here, but by
/// the verifier.
fn is_issued_by(certificate: &CertificateDer<'_>, ca: &CertificateDer<'_>) -> bool {
    let (Ok((_, certificate)), Ok((_, ca))) = (
        X509Certificate::from_der(certificate),
        X509Certificate::from_der(ca),
    ) else {
        return false;
    };
    certificate.issuer().as_raw() == ca.subject().as_raw()
}
