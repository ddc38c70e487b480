//! Mutual TLS between nodes: the peers that a node trusts, the identity that it proves, and the
//! network that carries both.
//!
//! | file | content |
//! |---|---|
//! | `name` | the identity in a certificate |
//! | `options` | the `[tls]` section |
//! | `credentials` | certificates and keys in files |
//! | `authority` | a CA that signs |
//! | `verify`, `rejection` | the check of a certificate, and the reasons to reject it |
//! | `access` | the calls that each role may make |
//! | `configs`, `net` | the settings of rustls; TLS on top of any [`crate::net::Net`] |
//! | `callers` | the limits for callers before they have proved their identity |
//! | `plain` | plaintext, and the mistake that only one side speaks TLS |
//! | `validity` | the time at which a certificate is renewed |
//!
//! A certificate is checked when a connection is established. An open connection stays open when
//! the certificate expires or is replaced. Its next read or write fails when the peer is revoked.
//!
//! Joining and renewing are calls to a controller and are in the crate `hearth`.

pub mod access;
mod authority;
mod callers;
mod configs;
mod credentials;
mod metrics;
mod name;
mod net;
mod options;
pub(crate) mod plain;
mod rejection;
mod validity;
mod verify;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use arc_swap::ArcSwap;
pub(crate) use authority::set_validity;
pub use authority::{AuthorityError, CertificateAuthority, CertificateSigningRequest};
use configs::RustlsConfigs;
pub(crate) use configs::provider;
pub use credentials::{CaBundle, Credentials, CredentialsError, KeyPem};
pub use name::{NameError, NodeName, NodeRole};
pub(crate) use net::RevocationCheck;
pub use net::joining_net;
use net::{PeerErrorLog, TlsNet};
pub use options::{TlsFiles, TlsMode, TlsOptions};
use plain::PlainNet;
pub use rejection::{CertificateRejection, fingerprint, rfc3339};
use tokio_util::sync::CancellationToken;
use tracing::{error, info, warn};
pub use validity::Validity;
pub use verify::{Trust, Verifier};

use crate::clock::SharedClock;
use crate::metrics::Metrics;
use crate::net::SharedNet;

/// The reason why a node cannot speak TLS.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// The node's name cannot be written into a certificate.
    #[error("the node cannot be named in a certificate")]
    Name(#[source] NameError),
    /// The certificate, key or CA file cannot be used.
    #[error(
        "the node's certificate cannot be used; join with a token, or have one issued (`hearth ca issue`)"
    )]
    Credentials(#[source] CredentialsError),
    /// The certificate belongs to another node.
    #[error("the certificate belongs to {found}, but this node is {expected}")]
    Foreign {
        /// The name of this node.
        expected: Box<NodeName>,
        /// The name in the certificate.
        found: Box<NodeName>,
    },
    /// The new bundle lacks the CA of this node's certificate. An operator must not remove a CA
    /// before every node has a certificate from another CA.
    #[error(
        "the trusted CAs do not include the one that signed this node's certificate: keep that CA in the file until every node is renewed"
    )]
    OwnCa,
    /// The TLS library rejected the certificate and key. The message contains no secret.
    #[error("certificate and key cannot be used together: {0}")]
    Library(String),
}

/// A handle to a node's TLS credentials and settings, or to none if TLS is off. Clones share the
/// same state.
#[derive(Clone, Default, derive_more::Debug)]
#[debug("Tls {{ name: {:?} }}", self.inner.as_ref().map(|inner| &inner.name))]
pub struct Tls {
    inner: Option<Arc<TlsInner>>,
}

/// The state that all connections of a node share.
#[derive(derive_more::Debug)]
#[debug("TlsInner {{ name: {name:?}, .. }}")]
struct TlsInner {
    name: NodeName,
    clock: SharedClock,
    /// The files from which the credentials are reloaded. `None` if the credentials are only in
    /// memory.
    files: Option<TlsFiles>,
    check_every: Duration,
    now: ArcSwap<LoadedCredentials>,
    /// The peers whose connections are rejected or closed, both callers and servers.
    revoked: ArcSwap<BTreeSet<NodeName>>,
    complaints: PeerErrorLog,
}

/// The credentials and settings of new connections.
struct LoadedCredentials {
    credentials: Credentials,
    configs: RustlsConfigs,
    stamp: FileStamps,
}

/// The size and modification time of the three credential files, used to detect that one was
/// replaced.
type FileStamps = [Option<(u64, SystemTime)>; 3];

impl TlsFiles {
    // Harmless: the stamp only triggers a reload, which reports a file that cannot be read.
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
        cluster: &str,
        role: NodeRole,
        id: u64,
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
            revoked: ArcSwap::default(),
            complaints: PeerErrorLog::default(),
        };
        inner.warn_of_expiry();
        inner.load_revoked();
        Ok(Self {
            inner: Some(Arc::new(inner)),
        })
    }

    /// Sets up TLS with credentials that exist only in memory.
    pub fn from_credentials(
        credentials: Credentials,
        clock: &SharedClock,
    ) -> Result<Self, TlsError> {
        let inner = TlsInner {
            name: credentials.name.clone(),
            clock: Arc::clone(clock),
            files: None,
            check_every: Duration::MAX,
            revoked: ArcSwap::default(),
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
    /// cluster, and a called node must have the role `callee`. If TLS is off, the returned network
    /// is plaintext, and reports an error for peers that speak TLS.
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
    /// `stat` calls and the list of revoked names.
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
            // Reload on a blocking thread, because even small local files can be slow to read.
            // Harmless: this fails only at shutdown, or after a panic that has been logged.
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
    /// Reads the revoked names. If the file is unreadable or damaged, the previous ones stay revoked.
    fn load_revoked(&self) {
        let Some(path) = self.files.as_ref().map(TlsFiles::revoked) else {
            return;
        };
        let report = |error: &dyn std::fmt::Display| {
            let file = path.display();
            warn!(%file, %error, "cannot read the list of revoked certificates");
        };
        let text = match std::fs::read_to_string(&path) {
            Ok(text) => text,
            Err(error) => {
                if error.kind() != std::io::ErrorKind::NotFound {
                    report(&error);
                }
                return;
            }
        };
        let (mut names, mut is_damaged) = (BTreeSet::new(), false);
        for line in text.lines() {
            match line.parse::<NodeName>() {
                Ok(name) => {
                    names.insert(name);
                }
                Err(error) => {
                    report(&error);
                    is_damaged = true;
                }
            }
        }
        if is_damaged {
            names.extend(self.revoked.load().iter().cloned());
        }
        self.revoked.store(Arc::new(names));
    }

    fn reload(&self) {
        self.load_revoked();
        let Some(files) = &self.files else {
            return;
        };
        if files.stamp() == self.now.load().stamp {
            return;
        }
        // The three files cannot be replaced atomically, so they may be inconsistent for a moment.
        // If loading fails, the next check reads them again.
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

    /// Rejects new credentials whose trust bundle lacks the CA of this node's own certificate. With
    /// such a bundle, the node would reject itself and all nodes that still have certificates of
    /// that CA, so they could not renew their certificates through it.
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
            error!(node = %self.name, from, until, "this node's certificate is not valid now: other nodes will reject it; {way_back}");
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
        // Record the files' sizes and modification times before reading them, so that a file that
        // changes during the read is reloaded at the next check.
        let stamp = files.stamp();
        let credentials = Credentials::load(files).map_err(TlsError::Credentials)?;
        if credentials.name != *name {
            return Err(TlsError::Foreign {
                expected: Box::new(name.clone()),
                found: Box::new(credentials.name),
            });
        }
        Self::new(credentials, clock, stamp)
    }
}

/// Returns instructions for the operator on how to get a new certificate, for a node that cannot
/// renew its current one. For a controller they name `hearth ca issue`, because a join token needs
/// a controller leader.
fn recovery_instructions(name: &NodeName) -> String {
    let (role, id) = (name.role, name.id);
    match role {
        NodeRole::Controller | NodeRole::Operator => {
            format!("create a replacement: hearth ca issue --role {role} --id {id}")
        }
        NodeRole::Worker | NodeRole::Gateway | NodeRole::Storage => format!(
            "once controllers respond, remove its node.pem and give it a token: hearth token create --role {role} --id {id}"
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
mod tests {
    use std::net::SocketAddr;
    use std::path::PathBuf;

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::task::JoinHandle;
    use tonic::{Code, Status};
    use tonic_health::pb::HealthCheckRequest;
    use tonic_health::pb::health_client::HealthClient;

    use super::*;
    use crate::clock::{Clock as _, ManualClock};
    use crate::grpc::{self, ChannelOptions, ClusterIdentity, ServerOptions, with_deadline};
    use crate::net::{Caller, TcpNet};

    const NOW: u64 = 1_700_000_000_000;
    const LIFETIME: Duration = Duration::from_secs(3_000);
    const LONG: Duration = Duration::from_secs(10);

    struct TlsFixture {
        clock: Arc<ManualClock>,
        ca: CertificateAuthority,
        dir: tempfile::TempDir,
    }

    impl TlsFixture {
        fn new() -> Self {
            Self {
                clock: Arc::new(ManualClock::new(NOW)),
                ca: CertificateAuthority::generate("c", NOW).unwrap(),
                dir: tempfile::tempdir().unwrap(),
            }
        }

        fn clock(&self) -> SharedClock {
            Arc::clone(&self.clock) as SharedClock
        }

        fn bundle(&self) -> CaBundle {
            CaBundle::from_certificates(&[self.ca.certificate()])
        }

        fn issue(&self, cluster: &str, role: NodeRole) -> Credentials {
            let name = NodeName::new(cluster, role, 1).unwrap();
            let now = self.clock.unix_ms();
            self.ca.issue(&self.bundle(), &name, now, LIFETIME).unwrap()
        }

        fn tls(&self, role: NodeRole) -> Tls {
            Tls::from_credentials(self.issue("c", role), &self.clock()).unwrap()
        }

        /// Returns the TLS of a node that has its credentials in files.
        fn tls_with_files(&self, role: NodeRole) -> (Tls, TlsFiles) {
            let dir: PathBuf = self.dir.path().join(role.as_str());
            let files = TlsFiles::in_dir(&dir);
            self.issue("c", role).save(&dir).unwrap();
            let options = TlsOptions {
                mode: TlsMode::On,
                dir,
                ..TlsOptions::default()
            };
            let tls = Tls::open(&options, None, "c", role, 1, &self.clock()).unwrap();
            (tls, files)
        }
    }

    fn dir_of(files: &TlsFiles) -> &Path {
        files.ca.parent().unwrap()
    }

    /// Starts a TLS server with tonic's health service. That service is not in the access table, so
    /// a call that passes the TLS handshake is denied with an error that names the caller.
    async fn serve(tls: &Tls) -> (SocketAddr, JoinHandle<()>) {
        let net = tls.net(&TcpNet::shared(), NodeRole::Controller);
        let any = "127.0.0.1:0".parse().unwrap();
        let listener = net.listen(any).await.unwrap();
        let addr = listener.local_addr();
        let (_, service) = tonic_health::server::health_reporter();
        let options = ServerOptions::default();
        let routes = tonic::service::Routes::new(service);
        let server = grpc::Server::new(routes, &options, &ClusterIdentity::unknown());
        let served = tokio::spawn(server.serve(listener, CancellationToken::new()));
        (addr, served)
    }

    async fn call(net: &SharedNet, addr: SocketAddr) -> Status {
        let options = ChannelOptions::default();
        let identity = ClusterIdentity::unknown();
        let channel = grpc::channel(net, &addr.to_string(), &options, &identity).unwrap();
        let mut client = HealthClient::new(channel);
        let request = client.check(HealthCheckRequest::default());
        match with_deadline(request, LONG).await {
            Ok(_) => Status::ok("answered"),
            Err(status) => status,
        }
    }

    fn calling(tls: &Tls) -> SharedNet {
        tls.net(&TcpNet::shared(), NodeRole::Controller)
    }

    #[tokio::test]
    async fn a_node_of_the_cluster_is_known_by_name_to_the_services() {
        let world = TlsFixture::new();
        let (addr, _served) = serve(&world.tls(NodeRole::Controller)).await;
        let status = call(&calling(&world.tls(NodeRole::Worker)), addr).await;
        assert_eq!(status.code(), Code::PermissionDenied, "{status}");
        assert!(
            status
                .message()
                .contains("hearth://c/worker/1 may not call")
        );
    }

    #[tokio::test]
    async fn a_revoked_name_gets_no_connection() {
        let world = TlsFixture::new();
        let (tls, files) = world.tls_with_files(NodeRole::Worker);
        let (addr, _served) = serve(&tls).await;
        let is_served = async |role: NodeRole| {
            let net = world.tls(role).net(&TcpNet::shared(), NodeRole::Worker);
            call(&net, addr).await.message().contains("may not call")
        };
        assert!(is_served(NodeRole::Gateway).await);
        std::fs::write(files.revoked(), "hearth://c/gateway/1").unwrap();
        tls.reload();
        assert!(!is_served(NodeRole::Gateway).await);
        assert!(is_served(NodeRole::Operator).await);

        // A damaged list adds its valid names, and undoes no revocation.
        std::fs::write(files.revoked(), "hearth://c/gate\nhearth://c/operator/1").unwrap();
        tls.reload();
        assert!(!is_served(NodeRole::Gateway).await);
        assert!(!is_served(NodeRole::Operator).await);
    }

    #[tokio::test]
    async fn a_revocation_closes_the_open_connections_of_a_caller() {
        let world = TlsFixture::new();
        let (tls, files) = world.tls_with_files(NodeRole::Storage);
        let (mut listener, addr) = TlsNetOf(&tls).listen().await;
        let gateway = world.tls(NodeRole::Gateway);
        let (net, addr) = (
            gateway.net(&TcpNet::shared(), NodeRole::Storage),
            addr.to_string(),
        );
        let (client, accepted) = tokio::join!(net.connect(&addr), listener.accept());
        let (mut client, mut accepted) = (client.unwrap(), accepted.unwrap());
        client.write_all(b"ab").await.unwrap();
        client.flush().await.unwrap();
        assert_eq!(accepted.read_u8().await.unwrap(), b'a');

        std::fs::write(files.revoked(), "hearth://c/gateway/1").unwrap();
        tls.reload();
        accepted.read_u8().await.unwrap_err();
        accepted.write_u8(0).await.unwrap_err();
    }

    #[tokio::test]
    async fn a_revoked_server_loses_its_clients_until_the_revocation_is_undone() {
        let world = TlsFixture::new();
        let (addr, _served) = serve(&world.tls(NodeRole::Controller)).await;
        let addr = addr.to_string();
        for role in [NodeRole::Worker, NodeRole::Controller] {
            let (tls, files) = world.tls_with_files(role);
            let net = calling(&tls);
            let mut open = net.connect(&addr).await.unwrap();
            std::fs::write(files.revoked(), "hearth://c/controller/1").unwrap();
            tls.reload();
            open.write_u8(0).await.unwrap_err();
            let error = net.connect(&addr).await.unwrap_err();
            assert!(error.to_string().contains("is revoked"), "{error}");
            std::fs::write(files.revoked(), "").unwrap();
            tls.reload();
            net.connect(&addr).await.unwrap();
        }
    }

    #[tokio::test]
    async fn rejected_callers_get_the_reason() {
        let world = TlsFixture::new();
        let (addr, _served) = serve(&world.tls(NodeRole::Controller)).await;
        let foreign = TlsFixture::new().issue("c", NodeRole::Worker);
        // This node trusts the cluster's CA, so that the rejection comes from the server.
        let foreign = Credentials {
            bundle: world.bundle(),
            ..foreign
        };
        let other_cluster = Credentials {
            name: NodeName::new("c", NodeRole::Worker, 1).unwrap(),
            ..world.issue("d", NodeRole::Worker)
        };
        let old = world.issue("c", NodeRole::Worker);
        for (shown, reason) in [
            (foreign, "does not know the CA"),
            (other_cluster, "does not accept this node"),
        ] {
            let tls = Tls::from_credentials(shown, &world.clock()).unwrap();
            let status = call(&calling(&tls), addr).await;
            assert!(status.message().contains(reason), "{status}");
        }
        // An hour later the server has a new certificate, and the caller has not.
        world.clock.advance_ms(3_600_000);
        let (addr, _served) = serve(&world.tls(NodeRole::Controller)).await;
        let tls = Tls::from_credentials(old, &world.clock()).unwrap();
        let status = call(&calling(&tls), addr).await;
        assert!(status.message().contains("has expired"), "{status}");
    }

    #[tokio::test]
    async fn callees_that_are_rejected_are_named_with_the_reason() {
        let world = TlsFixture::new();
        let caller = calling(&world.tls(NodeRole::Worker));
        let (addr, _served) = serve(&world.tls(NodeRole::Gateway)).await;
        let status = call(&caller, addr).await;
        let reason = "it is hearth://c/gateway/1, but a controller was expected";
        assert!(status.message().contains(reason), "{status}");
        let (addr, _served) = serve(&TlsFixture::new().tls(NodeRole::Controller)).await;
        let status = call(&caller, addr).await;
        assert!(status.message().contains("unknown CA"), "{status}");
        let controller = world.tls(NodeRole::Controller);
        let (addr, _served) = serve(&controller).await;
        world.clock.advance_ms(3_600_000);
        let caller = calling(&world.tls(NodeRole::Worker));
        let status = call(&caller, addr).await;
        assert!(
            status
                .message()
                .contains("its certificate expired at 2023-11-14T23:03:20Z"),
            "{status}"
        );
    }

    #[tokio::test]
    async fn plaintext_and_tls_do_not_meet_and_say_so() {
        let world = TlsFixture::new();
        let (secure, _served) = serve(&world.tls(NodeRole::Controller)).await;
        let status = call(&calling(&Tls::off()), secure).await;
        assert!(status.message().contains("the peer speaks TLS"), "{status}");
        let (plain, _served) = serve(&Tls::off()).await;
        let status = call(&calling(&world.tls(NodeRole::Worker)), plain).await;
        assert!(status.message().contains("TLS"), "{status}");
        // A plaintext client gets only a TLS alert in response.
        let mut raw = tokio::net::TcpStream::connect(secure).await.unwrap();
        raw.write_all(b"GET /metrics HTTP/1.1\r\nhost: a\r\n\r\n")
            .await
            .unwrap();
        let mut response = Vec::new();
        let _ = raw.read_to_end(&mut response).await;
        assert!(
            response.len() < 16 && response.first() == Some(&21),
            "{response:?}"
        );
    }

    #[tokio::test]
    async fn a_caller_without_a_certificate_may_only_join_a_controller() {
        let world = TlsFixture::new();
        let pinned = |pin: &str| joining_net(&TcpNet::shared(), pin, "c", &world.clock()).unwrap();
        let pin = world.ca.fingerprint();
        let (controller, _served) = serve(&world.tls(NodeRole::Controller)).await;
        let status = call(&pinned(&pin), controller).await;
        assert_eq!(status.code(), Code::PermissionDenied, "{status}");
        assert!(status.message().contains("without a certificate"));
        let status = call(&pinned(&"0".repeat(64)), controller).await;
        assert!(status.message().contains("unknown CA"), "{status}");
        // A worker demands a certificate from every caller.
        let net = TlsNetOf(&world.tls(NodeRole::Worker)).listen().await;
        let (mut listener, addr) = net;
        let accepting = tokio::spawn(async move { listener.accept().await });
        let rejected = pinned(&pin).connect(&addr.to_string()).await;
        assert!(rejected.is_err());
        accepting.abort();
    }

    struct TlsNetOf<'a>(&'a Tls);

    impl TlsNetOf<'_> {
        async fn listen(&self) -> (Box<dyn crate::net::NetListener>, SocketAddr) {
            let net = self.0.net(&TcpNet::shared(), NodeRole::Controller);
            let listener = net.listen("127.0.0.1:0".parse().unwrap()).await.unwrap();
            let addr = listener.local_addr();
            (listener, addr)
        }
    }

    #[tokio::test]
    async fn a_silent_caller_holds_up_nobody() {
        let world = TlsFixture::new();
        let (addr, _served) = serve(&world.tls(NodeRole::Controller)).await;
        let _silent = tokio::net::TcpStream::connect(addr).await.unwrap();
        let status = call(&calling(&world.tls(NodeRole::Worker)), addr).await;
        assert_eq!(status.code(), Code::PermissionDenied, "{status}");
    }

    #[tokio::test]
    async fn a_caller_can_check_which_node_it_has_reached() {
        let world = TlsFixture::new();
        let (addr, _served) = serve(&world.tls(NodeRole::Controller)).await;
        let net = calling(&world.tls(NodeRole::Worker));
        let stream = net.connect(&addr.to_string()).await.unwrap();
        assert!(stream.check_peer(NodeRole::Controller, 1).is_ok());
        assert!(stream.check_peer(NodeRole::Controller, 2).is_err());
    }

    #[tokio::test]
    async fn replaced_files_are_taken_up_and_running_connections_go_on() {
        let world = TlsFixture::new();
        let (server, server_files) = world.tls_with_files(NodeRole::Controller);
        let (worker, worker_files) = world.tls_with_files(NodeRole::Worker);
        let (mut listener, addr) = TlsNetOf(&server).listen().await;
        let connect = async |tls: &Tls| calling(tls).connect(&addr.to_string()).await;
        let (client, accepted) = tokio::join!(connect(&worker), listener.accept());
        let (mut client, mut accepted) = (client.unwrap(), accepted.unwrap());
        let named = Caller::Node(Arc::new(NodeName::new("c", NodeRole::Worker, 1).unwrap()));
        assert_eq!(
            tonic::transport::server::Connected::connect_info(&accepted).caller,
            named
        );

        // Both certificates expire and are replaced. The CA is the same.
        world.clock.advance_ms(3_600_000);
        assert!(
            server
                .certificate()
                .unwrap()
                .0
                .seconds_left(world.clock.unix_ms())
                < 0
        );
        world
            .issue("c", NodeRole::Controller)
            .save(dir_of(&server_files))
            .unwrap();
        world
            .issue("c", NodeRole::Worker)
            .save(dir_of(&worker_files))
            .unwrap();
        server.reload();
        worker.reload();
        let left = server
            .certificate()
            .unwrap()
            .0
            .seconds_left(world.clock.unix_ms());
        assert_eq!(left, 3_000);

        let mut buffer = [0; 4];
        client.write_all(b"ping").await.unwrap();
        client.flush().await.unwrap();
        accepted.read_exact(&mut buffer).await.unwrap();
        assert_eq!(&buffer, b"ping");
        let (again, accepted) = tokio::join!(connect(&worker), listener.accept());
        again.unwrap();
        accepted.unwrap();
    }

    #[test]
    fn unusable_files_leave_the_old_certificate_in_use() {
        let world = TlsFixture::new();
        let (tls, files) = world.tls_with_files(NodeRole::Worker);
        let before = tls.certificate().unwrap();
        std::fs::write(&files.key, "half a key").unwrap();
        tls.reload();
        assert_eq!(tls.certificate().unwrap(), before);
        world
            .issue("c", NodeRole::Gateway)
            .save(dir_of(&files))
            .unwrap();
        tls.reload();
        assert_eq!(tls.certificate().unwrap(), before, "another node's");
    }

    #[test]
    fn a_ca_is_trusted_until_the_nodes_own_certificate_is_of_another() {
        let world = TlsFixture::new();
        let (tls, files) = world.tls_with_files(NodeRole::Controller);
        let other = CertificateAuthority::generate("c", NOW).unwrap();
        // Write the certificate twice so that the file's length changes. The change is then
        // detected even if the modification time is the same.
        let bundle = CaBundle::from_certificates(&[other.certificate(), other.certificate()]);
        bundle.save(&files.ca).unwrap();
        tls.reload();
        assert_eq!(tls.bundle(), Some(world.bundle()));
        let name = NodeName::new("c", NodeRole::Controller, 1).unwrap();
        let renewed = other.issue(&bundle, &name, NOW, LIFETIME).unwrap();
        renewed.save(dir_of(&files)).unwrap();
        tls.reload();
        assert_eq!(tls.bundle(), Some(bundle));
    }

    #[test]
    fn a_node_starts_with_its_own_certificate_alone() {
        let world = TlsFixture::new();
        let (_, files) = world.tls_with_files(NodeRole::Worker);
        let options = TlsOptions {
            dir: files.ca.parent().unwrap().to_owned(),
            ..TlsOptions::default()
        };
        let open = |id| Tls::open(&options, None, "c", NodeRole::Worker, id, &world.clock());
        assert!(open(1).unwrap().is_on());
        let error = open(2).expect_err("another worker's").to_string();
        assert!(error.contains("hearth://c/worker/1"), "{error}");
        use std::os::unix::fs::PermissionsExt as _;
        let mode = std::fs::metadata(&files.key).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
    }

    #[test]
    fn metrics_tell_how_long_the_certificate_lasts_and_whose_it_is() {
        let world = TlsFixture::new();
        let metrics = Metrics::new("worker");
        world.tls(NodeRole::Worker).register(&metrics);
        let text = metrics.render();
        assert!(
            text.contains("hearth_tls_certificate_seconds_left 3000"),
            "{text}"
        );
        assert!(
            text.contains(&format!("issuer=\"{}\"", world.ca.fingerprint())),
            "{text}"
        );
    }
}
