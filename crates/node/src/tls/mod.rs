//! Mutual TLS between nodes: the peers that a node trusts, the identity that it proves, and the
//! network that carries both.
//!
//! | file | content |
//! |---|---|
//! | `name` | the identity in a certificate |
//! | `options` | the `[tls]` section |
//! | `credentials` | certificates and keys in files |
//! | `authority` | a CA that signs |
//! | `verify`, `refusal` | the check of a certificate, and the reasons to reject it |
//! | `access` | the calls that each role may make |
//! | `configs`, `net` | the settings of rustls; TLS on top of any [`crate::net::Net`] |
//! | `callers` | the limits for callers before they have proved their identity |
//! | `plain` | plaintext, and the mistake that only one side speaks TLS |
//! | `life` | the time at which a certificate is renewed |
//! | `loopback` | TLS for programs on a loopback device, which is not for nodes |
//!
//! A certificate is checked when a connection is established. An open connection stays open when
//! the certificate expires or is replaced.
//!
//! Joining and renewing are calls to a controller and are in the crate `hearth`.

pub mod access;
mod authority;
mod callers;
mod configs;
mod credentials;
mod life;
mod loopback;
mod metrics;
mod name;
mod net;
mod options;
pub(crate) mod plain;
mod refusal;
mod verify;

use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use arc_swap::ArcSwap;
use tokio_util::sync::CancellationToken;
use tracing::{error, info, warn};

pub use authority::{AuthorityError, CertificateAuthority, CertificateSigningRequest};
pub use credentials::{CaBundle, Credentials, CredentialsError, KeyPem};
pub use life::Validity;
pub use loopback::LoopbackTls;
pub use name::{NameError, NodeName, NodeRole};
pub use net::joining_net;
pub use options::{TlsFiles, TlsMode, TlsOptions};
pub use refusal::{CertificateRejection, fingerprint, rfc3339};
pub use verify::{Trust, Verifier};

use crate::clock::SharedClock;
use crate::metrics::Metrics;
use crate::net::SharedNet;
use configs::RustlsConfigs;
use net::{PeerErrorLog, TlsNet};
use plain::PlainNet;

/// The reason why a node cannot speak TLS.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// The node's name cannot be written into a certificate.
    #[error("the node cannot be named in a certificate")]
    Name(#[source] NameError),
    /// The files cannot be used.
    #[error(
        "the node's certificate cannot be used; join with a token, or have one issued (`hearth ca issue`)"
    )]
    Credentials(#[source] CredentialsError),
    /// The certificate belongs to another node.
    #[error("the certificate is of {found}, and this node is {wanted}")]
    Foreign {
        /// The name of this node.
        wanted: Box<NodeName>,
        /// The name in the certificate.
        found: Box<NodeName>,
    },
    /// The new bundle lacks the CA of this node's certificate. An operator must not remove a CA
    /// before every node has a certificate from another CA.
    #[error(
        "the CAs to trust do not have the one that signed this node's certificate: put it back into the file until every node is renewed"
    )]
    OwnCa,
    /// The library returned an error. Its text contains no secret.
    #[error("certificate and key cannot be used together: {0}")]
    Library(String),
}

/// The TLS of a node. It may be off. Clones share it.
#[derive(Clone, Default)]
pub struct Tls {
    inner: Option<Arc<TlsInner>>,
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.inner.as_ref().map(|inner| &inner.name);
        f.debug_struct("Tls").field("name", &name).finish()
    }
}

/// The state that all connections of a node share.
struct TlsInner {
    name: NodeName,
    clock: SharedClock,
    /// The files that the credentials are read from again. `None` if the credentials are only in
    /// memory.
    files: Option<TlsFiles>,
    check_every: Duration,
    now: ArcSwap<LoadedCredentials>,
    complaints: PeerErrorLog,
}

impl fmt::Debug for TlsInner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TlsInner")
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}

/// The credentials and settings of new connections.
struct LoadedCredentials {
    credentials: Credentials,
    configs: RustlsConfigs,
    stamp: FileStamps,
}

/// The size and time of each file. A change of them shows that a file was replaced.
type FileStamps = [Option<(u64, SystemTime)>; 3];

impl TlsFiles {
    fn stamp(&self) -> FileStamps {
        [&self.ca, &self.cert, &self.key].map(|path| {
            let metadata = std::fs::metadata(path).ok()?;
            Some((metadata.len(), metadata.modified().ok()?))
        })
    }
}

impl Tls {
    /// Returns TLS that is off: connections are plaintext.
    pub fn off() -> Self {
        Self::default()
    }

    /// Sets up TLS from the options, for the node `id` of a role. This function blocks, so call it
    /// only at startup.
    pub fn open(
        options: &TlsOptions,
        data_dir: Option<&Path>,
        (cluster, role, id): (&str, NodeRole, u64),
        clock: &SharedClock,
    ) -> Result<Self, TlsError> {
        if !options.is_on(data_dir) {
            return Ok(Self::off());
        }
        let name = NodeName::new(cluster, role, id).map_err(TlsError::Name)?;
        let files = options.files(data_dir);
        let loaded = LoadedCredentials::from_files(&files, &name, clock)?;
        let inner = TlsInner {
            name,
            clock: Arc::clone(clock),
            files: Some(files),
            check_every: options.check_every.0,
            now: ArcSwap::from_pointee(loaded),
            complaints: PeerErrorLog::default(),
        };
        inner.warn_of_expiry();
        Ok(Self {
            inner: Some(Arc::new(inner)),
        })
    }

    /// Sets up TLS with credentials that are in no file.
    pub fn from_credentials(
        credentials: Credentials,
        clock: &SharedClock,
    ) -> Result<Self, TlsError> {
        let inner = TlsInner {
            name: credentials.name.clone(),
            clock: Arc::clone(clock),
            files: None,
            check_every: Duration::MAX,
            now: ArcSwap::from_pointee(LoadedCredentials::new(
                credentials,
                clock,
                FileStamps::default(),
            )?),
            complaints: PeerErrorLog::default(),
        };
        Ok(Self {
            inner: Some(Arc::new(inner)),
        })
    }

    /// Whether TLS is on.
    pub fn is_on(&self) -> bool {
        self.inner.is_some()
    }

    /// Returns a network with TLS on top of `plain`. Callers must present a certificate of the
    /// cluster, and a called node must have the role `callee`. If TLS is off, the network is
    /// `plain`, which then reports peers that speak TLS.
    pub fn net(&self, plain: &SharedNet, callee: NodeRole) -> SharedNet {
        match &self.inner {
            None => Arc::new(PlainNet(SharedNet::clone(plain))),
            Some(inner) => Arc::new(TlsNet {
                plain: SharedNet::clone(plain),
                tls: Arc::clone(inner),
                callee,
            }),
        }
    }

    /// Returns the validity of the certificate in use, and the fingerprint of the CA that signed
    /// it.
    pub fn certificate(&self) -> Option<(Validity, String)> {
        let now = self.inner.as_ref()?.now.load();
        Some((now.credentials.validity, now.credentials.issuer.clone()))
    }

    /// Returns the CAs that are trusted now.
    pub fn bundle(&self) -> Option<CaBundle> {
        let now = self.inner.as_ref()?.now.load();
        Some(now.credentials.bundle.clone())
    }

    /// Reads the files again if they were replaced. This function blocks, mostly only for three
    /// `stat` calls.
    pub fn reload(&self) {
        if let Some(inner) = &self.inner {
            inner.reload();
        }
    }

    /// Watches for replaced files until `stop` is cancelled.
    pub async fn watch(self, stop: CancellationToken) {
        let Some(inner) = self.inner.filter(|inner| inner.files.is_some()) else {
            return;
        };
        loop {
            tokio::select! {
                () = stop.cancelled() => return,
                () = tokio::time::sleep(inner.check_every) => {}
            }
            let (inner, reloading) = (Arc::clone(&inner), tokio::runtime::Handle::current());
            // The files are small and on a local disk, but the disk may still be slow.
            drop(reloading.spawn_blocking(move || inner.reload()).await);
        }
    }

    /// Registers metrics of the certificate's remaining lifetime and of the CAs in use.
    pub fn register(&self, metrics: &Metrics) {
        if let Some(inner) = &self.inner {
            metrics.register_collector(Box::new(metrics::TlsCollector::new(Arc::clone(inner))));
        }
    }
}

impl TlsInner {
    fn reload(&self) {
        let Some(files) = &self.files else {
            return;
        };
        if files.stamp() == self.now.load().stamp {
            return;
        }
        // The three files cannot be replaced in one step. Between two steps they may not match, and
        // the next check will read them again.
        let loaded = LoadedCredentials::from_files(files, &self.name, &self.clock);
        match loaded.and_then(|loaded| self.check_trust(loaded)) {
            Ok(loaded) => {
                let until = rfc3339(loaded.credentials.validity.not_after_ms);
                info!(%until, "the new certificate is in use");
                self.now.store(Arc::new(loaded));
                self.warn_of_expiry();
            }
            Err(error) => {
                let reason = error_chain(&error);
                warn!(
                    reason,
                    "the new certificate files cannot be used; the old ones stay in use"
                );
            }
        }
    }

    /// Rejects a bundle without the CA of this node's own certificate. With such a bundle a node
    /// rejects all nodes that are not renewed yet, and also itself. Then no node could renew its
    /// certificate there any more.
    fn check_trust(&self, loaded: LoadedCredentials) -> Result<LoadedCredentials, TlsError> {
        if self.now.load().credentials.is_issued_by_bundle()
            && !loaded.credentials.is_issued_by_bundle()
        {
            return Err(TlsError::OwnCa);
        }
        Ok(loaded)
    }

    fn warn_of_expiry(&self) {
        let validity = self.now.load().credentials.validity;
        if !validity.is_valid(self.clock.unix_ms()) {
            let (from, until) = (
                rfc3339(validity.not_before_ms),
                rfc3339(validity.not_after_ms),
            );
            let way_back = recovery_instructions(&self.name);
            error!(node = %self.name, from, until, "this node's certificate is not valid now: other nodes will refuse it; {way_back}");
        }
    }
}

impl LoadedCredentials {
    fn new(
        credentials: Credentials,
        clock: &SharedClock,
        stamp: FileStamps,
    ) -> Result<Self, TlsError> {
        let configs = RustlsConfigs::new(&credentials, clock)?;
        Ok(Self {
            credentials,
            configs,
            stamp,
        })
    }

    fn from_files(
        files: &TlsFiles,
        name: &NodeName,
        clock: &SharedClock,
    ) -> Result<Self, TlsError> {
        // The stamp is taken before the files are read. So a file that is written meanwhile is read
        // again.
        let stamp = files.stamp();
        let credentials = Credentials::load(files).map_err(TlsError::Credentials)?;
        if credentials.name != *name {
            return Err(TlsError::Foreign {
                wanted: Box::new(name.clone()),
                found: Box::new(credentials.name),
            });
        }
        Self::new(credentials, clock, stamp)
    }
}

/// Returns the instructions for a new certificate, for a node that cannot renew its certificate
/// with the one it has. A join token needs a controller leader, so controllers get theirs from
/// `hearth ca issue`.
fn recovery_instructions(name: &NodeName) -> String {
    let (role, id) = (name.role, name.id);
    match role {
        NodeRole::Controller | NodeRole::Operator => {
            format!("make another in its place: hearth ca issue --role {role} --id {id}")
        }
        NodeRole::Worker | NodeRole::Gateway => format!(
            "once controllers answer, take its node.pem away and give it a token: hearth token create --role {role} --id {id}"
        ),
    }
}

/// Returns an error with its causes in one line.
fn error_chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        text.push_str(&format!(": {cause}"));
        source = cause.source();
    }
    text
}

#[cfg(test)]
mod tests;
