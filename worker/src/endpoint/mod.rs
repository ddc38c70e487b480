//! The AWS endpoint of functions. In each sandbox, a resolver sends AWS's host names to loopback,
//! where the worker listens and relays the connections to a gateway. So SDKs and plain HTTP clients
//! find the cluster without configuration, even where functions have no network.
//!
//! The worker has no key. A function's TLS passes through to the gateway, and its plaintext is
//! wrapped in TLS (docs/internals/adr/0045).
//!
//! - [`gateways`]: the addresses of the gateways;
//! - [`relay`]: one connection;
//! - [`slots`]: the limit on connections;
//! - [`trust`]: the trust stores of sandboxes;
//! - [`variables`]: the endpoint URLs for SDKs.

mod gateways;
mod relay;
mod slots;
mod trust;
mod variables;

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

pub(crate) use gateways::GatewayRegistration;
use gateways::{GatewayPort, Gateways};
use hearth_core::ids::AccountId;
use hearth_core::names::is_under;
use hearth_core::names::{ClusterNames, EndpointInfo};
use hearth_link::Transport;
use hearth_link::idle::{self, IDLE_AFTER, IdleState};
use hearth_node::client_tls::RelayConnector;
use hearth_node::dns::{DnsServer, Resolution};
use hearth_node::net::{NetStream, SharedNet};
use hearth_proto::internal::v1 as pb;
use nix::sys::resource::{Resource, getrlimit};
use relay::{RelayProgress, read_chunk};
use slots::{Slot, Slots};
use tokio::io::AsyncWriteExt as _;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tracing::{debug, info, warn};
use trust::TrustCache;
pub(crate) use trust::{TrustRequest, TrustStores};
pub(crate) use variables::SdkEndpoints;

use crate::options::{EndpointUrl, Options};
use crate::runtimes::Pack;
use crate::sandbox::driver::{RuntimeApiListener, RuntimeApiStream};

/// The maximum number of connections across all sandboxes. The limit is Hearth-specific. A gateway
/// has 10,000 connection slots by default, which functions must not use up.
const WORKER_MAX: u64 = 4_096;

/// The time limit for one attempt to connect to a gateway.
const CONNECT_LIMIT: Duration = Duration::from_secs(1);

/// How long a function's connection waits for a gateway to become reachable. This is longer than a
/// killed gateway needs to restart.
const GATEWAY_WAIT: Duration = Duration::from_secs(5);

/// The timeout for the first bytes of a connection. It equals the gateway's timeout for a request
/// head.
const FIRST_LIMIT: Duration = Duration::from_secs(10);

/// The pause before all gateways are tried again.
const GATEWAY_PAUSE: Duration = Duration::from_millis(100);

/// The longest wait for the first gateway's settings.
const SETTINGS_WAIT: Duration = Duration::from_secs(2);

/// The cluster's settings, as the gateway that connected last has sent them.
#[derive(Debug, Default)]
struct ClusterSettings {
    names: ClusterNames,
    /// The CA as PEM. It is empty until a gateway has sent it.
    ca: Arc<str>,
    sdk: SdkEndpoints,
}

/// The AWS endpoint of all sandboxes of a worker.
#[derive(Debug)]
pub(crate) struct Endpoint {
    url: EndpointUrl,
    /// Whether a sandbox may treat the IP address in the cluster's URL as its own. It may not if the
    /// operator allows destinations, which may be at that address.
    may_claim_ip: bool,
    /// The option `network.cluster_domain`.
    cluster_domain: String,
    settings: watch::Sender<ClusterSettings>,
    /// The directory for the trust stores of packs. `None` if sandboxes need no trust stores.
    trust_dir: Option<PathBuf>,
    trust: TrustCache,
    /// The network of this host, without TLS between nodes.
    net: SharedNet,
    /// This worker's address as gateways know it.
    own: Option<IpAddr>,
    gateways: Arc<Gateways>,
    slots: Slots,
    /// The number by which the slots know the next sandbox that connects.
    next_sandbox: AtomicU64,
}

impl Endpoint {
    /// Creates the endpoint. `runs_programs` is false for simulated sandboxes, which have no files.
    pub(crate) fn new(options: &Options, net: SharedNet, runs_programs: bool) -> Arc<Self> {
        let own = options.advertise.as_ref().unwrap_or(&options.listen);
        let (files, _) = getrlimit(Resource::RLIMIT_NOFILE).unwrap_or((0, 0));
        let slots = usize::try_from(connections_max(files)).expect("the limit is small");
        let url = options.network.endpoint_url.clone();
        let needs_trust = runs_programs && url != EndpointUrl::Off;
        Arc::new(Self {
            may_claim_ip: options.network.allow.is_empty(),
            cluster_domain: options.network.cluster_domain.clone(),
            settings: watch::Sender::new(ClusterSettings {
                sdk: SdkEndpoints::new(&url, None, false),
                ..ClusterSettings::default()
            }),
            url,
            trust_dir: needs_trust.then(|| options.data_dir.join("trust")),
            trust: TrustCache::default(),
            net,
            own: own.parse().ok().map(|addr: SocketAddr| addr.ip()),
            gateways: Arc::default(),
            slots: Slots::new(slots),
            next_sandbox: AtomicU64::new(0),
        })
    }

    /// Returns the endpoints for the SDKs of a new sandbox.
    pub(crate) fn sdk_endpoints(&self) -> SdkEndpoints {
        self.settings.borrow().sdk.clone()
    }

    /// Waits a short time for the first gateway's settings. A sandbox for provisioned concurrency
    /// needs this, because it may start before any gateway has connected.
    pub(crate) async fn wait_for_settings(&self) {
        if self.trust_dir.is_some() {
            let mut settings = self.settings.subscribe();
            let known = settings.wait_for(|settings| !settings.ca.is_empty());
            // Harmless: After a timeout, the sandbox starts with the default settings.
            drop(tokio::time::timeout(SETTINGS_WAIT, known).await);
        }
    }

    /// Returns the certificate of the cluster's CA.
    pub(crate) fn ca(&self) -> Arc<str> {
        Arc::clone(&self.settings.borrow().ca)
    }

    /// Returns the trust stores of a root file system, with the cluster's CA.
    pub(crate) async fn trust_stores(&self, request: TrustRequest) -> io::Result<Arc<TrustStores>> {
        if self.trust_dir.is_none() {
            return Ok(Arc::default());
        }
        self.trust.get(request, self.ca()).await
    }

    /// Returns the trust stores of a runtime pack, with the cluster's CA.
    pub(crate) async fn pack_trust_stores(&self, pack: &Pack) -> io::Result<Arc<TrustStores>> {
        let name = pack.root.parent().and_then(|dir| dir.file_name());
        let dir = self.trust_dir.as_ref().zip(name);
        let request = TrustRequest {
            root: pack.root.clone(),
            dir: dir.map(|(dir, name)| dir.join(name)).unwrap_or_default(),
            java_home: pack.manifest.env.get("JAVA_HOME").cloned(),
            is_image: false,
        };
        self.trust_stores(request).await
    }

    /// Registers a gateway that has opened a stream from `peer`, and adopts its settings. The
    /// gateway is deregistered when the result is dropped.
    pub(crate) fn register_gateway(
        &self,
        hello: &pb::GatewayHello,
        peer: Option<SocketAddr>,
        transport: Transport,
    ) -> Option<GatewayRegistration> {
        let advertised = &hello.client_address;
        if self.url == EndpointUrl::Off || advertised.is_empty() {
            return None;
        }
        let info = serde_json::from_slice::<EndpointInfo>(&hello.endpoint_info)
            .inspect_err(|error| info!(%error, "a gateway sent no valid endpoint settings"))
            .ok();
        let tls = info.as_ref().and_then(|info| {
            RelayConnector::new(&info.ca)
                .inspect_err(|error| info!(?error, "a gateway sent no valid CA certificate"))
                .ok()
        });
        if let Some(info) = info.filter(|_| tls.is_some()) {
            self.settings.send_replace(ClusterSettings {
                sdk: SdkEndpoints::new(&self.url, Some(&info), self.may_claim_ip),
                ca: info.ca.into(),
                names: info.names,
            });
        }
        let Some(address) =
            gateways::reachable_address(advertised, peer.map(|peer| peer.ip()), self.own)
        else {
            warn!(
                address = advertised,
                "functions cannot reach this gateway, because it listens only on another host's loopback address; make it listen on a network address, or set network.endpoint_url"
            );
            return None;
        };
        let is_on_this_host = gateways::is_on_this_host(peer.map(|peer| peer.ip()), self.own);
        Some(self.gateways.list(GatewayPort {
            address: address.into(),
            tls,
            is_local: is_on_this_host || transport == Transport::InProcess,
        }))
    }

    /// Serves the DNS queries of one sandbox, until the future is dropped.
    pub(crate) async fn serve_dns(&self, server: Option<DnsServer>) {
        if let Some(server) = server {
            server.serve(&|host| self.resolve(host)).await;
        }
    }

    fn resolve(&self, host: &str) -> Resolution {
        let resolution = match self.url {
            EndpointUrl::Off => Resolution::Forward,
            EndpointUrl::Auto | EndpointUrl::Url(_) => {
                Resolution::for_client(&self.settings.borrow().names, host, Ipv4Addr::LOCALHOST)
            }
        };
        // A search list in `resolv.conf` would add queries for all other names, and musl ignores it
        // for names with dots.
        let is_service = !self.cluster_domain.is_empty() && is_under(host, "svc");
        if is_service && resolution == Resolution::Forward {
            return Resolution::Alias(format!("{host}.{}", self.cluster_domain));
        }
        resolution
    }

    /// Relays the connections of one sandbox until its listener closes. Dropping the future closes
    /// the connections.
    pub(crate) async fn serve(
        self: Arc<Self>,
        mut listener: Box<dyn RuntimeApiListener>,
        account: AccountId,
    ) {
        if self.url == EndpointUrl::Off {
            // Returning drops the listener, so that the sandbox's connections are refused.
            return;
        }
        // The relay's state is allocated only after the first connection, because most sandboxes
        // never connect.
        // Harmless: `accept` retries transient errors, so it fails only on a closed socket.
        if let Ok(first) = listener.accept().await {
            Box::pin(self.relay_all(listener, first, account)).await;
        }
    }

    async fn relay_all(
        self: Arc<Self>,
        mut listener: Box<dyn RuntimeApiListener>,
        first: Box<dyn RuntimeApiStream>,
        account: AccountId,
    ) {
        let sandbox = self.next_sandbox.fetch_add(1, Ordering::Relaxed);
        let mut connections = JoinSet::new();
        let mut accepted: io::Result<_> = Ok(first);
        // Harmless: `accept` retries transient errors, so it fails only on a closed socket.
        while let Ok(inside) = accepted {
            while connections.try_join_next().is_some() {}
            let slot = self.slots.acquire(&account, sandbox).await;
            let endpoint = Arc::clone(&self);
            connections.spawn(async move {
                if let Err(error) = endpoint.relay_connection(inside, slot).await {
                    debug!(%error, "a function's connection was closed");
                }
            });
            accepted = listener.accept().await;
        }
        while connections.join_next().await.is_some() {}
    }

    /// Relays one connection, until it closes, its slot is reclaimed or its gateway is lost.
    async fn relay_connection(
        &self,
        mut inside: Box<dyn RuntimeApiStream>,
        slot: Slot,
    ) -> io::Result<()> {
        let reclaimed = || io::Error::other("it was idle, and its slot was needed");
        let first = match tokio::time::timeout(IDLE_AFTER, read_chunk(&mut inside)).await {
            Ok(first) => first?,
            // Harmless: The connection is idle. The read continues, but may lose its slot.
            Err(_) => {
                let reading = tokio::time::timeout(FIRST_LIMIT, read_chunk(&mut inside));
                slot.run(reading, || true).await.ok_or_else(reclaimed)???
            }
        };
        let Some(&first_byte) = first.first() else {
            return Ok(());
        };
        let no_gateway = || io::Error::other("no gateway can be reached");
        let (mut gateway, port) = self.connect().await.ok_or_else(no_gateway)?;
        let (state, progress) = (Arc::<IdleState>::default(), RelayProgress::default());
        let relaying = async {
            if let Some(tls) = &port.tls {
                let stream = idle::connect(gateway, Arc::clone(&state)).await?;
                let handshake = Box::pin(tls.connect(stream, first_byte));
                gateway = tokio::time::timeout(FIRST_LIMIT, handshake).await??;
            }
            gateway.write_all(&first).await?;
            gateway.flush().await?;
            drop(first);
            let copying = relay::relay(inside, gateway, &progress);
            let is_idle = || state.is_idle() && progress.is_drained();
            slot.run(copying, is_idle).await.ok_or_else(reclaimed)
        };
        tokio::select! {
            result = relaying => result,
            () = self.gateways.lost(&port.address) => Err(io::Error::other("its gateway is lost")),
        }
    }

    /// Connects to the first gateway that responds.
    async fn connect(&self) -> Option<(NetStream, GatewayPort)> {
        let connecting = async {
            loop {
                for port in self.gateways.candidates() {
                    let address = Arc::clone(&port.address);
                    let connected = self.net.connect(&address);
                    let error = match tokio::time::timeout(CONNECT_LIMIT, connected).await {
                        Ok(Ok(gateway)) => return (gateway, port),
                        Ok(Err(error)) => error,
                        Err(elapsed) => io::Error::from(elapsed),
                    };
                    info!(%address, %error, "a function cannot reach a gateway");
                }
                tokio::time::sleep(GATEWAY_PAUSE).await;
            }
        };
        // Harmless: `None` reports the timeout, and the loop has logged the causes.
        tokio::time::timeout(GATEWAY_WAIT, connecting).await.ok()
    }
}

/// Returns the maximum number of relayed connections, given that the process may open `files` file
/// descriptors. Each connection needs two descriptors, and all connections together may use at most
/// a quarter of `files`.
pub(crate) fn connections_max(files: u64) -> u64 {
    (files / 8).clamp(1, WORKER_MAX)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use hearth_node::net::TcpNet;
    use tokio::io::AsyncReadExt as _;
    use tokio::net::TcpListener;

    use super::*;
    use crate::sandbox::fake::{self, FakeRuntimeApi};

    const LIMIT: Duration = Duration::from_secs(20);

    /// Returns an endpoint, and its address inside a sandbox.
    fn start_endpoint(url: EndpointUrl) -> (Arc<Endpoint>, FakeRuntimeApi) {
        let mut options = Options::default();
        options.network.endpoint_url = url;
        let endpoint = Endpoint::new(&options, TcpNet::shared(), false);
        let (inside, listener) = fake::listener();
        let account = "123456789012".parse().unwrap();
        tokio::spawn(Arc::clone(&endpoint).serve(listener, account));
        (endpoint, inside)
    }

    /// Starts a fake gateway that echoes the first four bytes of each connection, and returns its
    /// address.
    async fn gateway() -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        tokio::spawn(async move {
            while let Ok((mut client, _)) = listener.accept().await {
                let mut word = [0; 4];
                client.read_exact(&mut word).await.unwrap();
                client.write_all(&word).await.unwrap();
            }
        });
        addr.to_string()
    }

    fn hello(address: &str) -> pb::GatewayHello {
        pb::GatewayHello {
            client_address: address.to_owned(),
            ..pb::GatewayHello::default()
        }
    }

    async fn call(inside: &FakeRuntimeApi) -> String {
        let mut function = inside.connect().await.unwrap();
        let _ = function.write_all(b"ping").await;
        let mut response = String::new();
        let reading = function.read_to_string(&mut response);
        tokio::time::timeout(LIMIT, reading).await.unwrap().unwrap();
        response
    }

    #[tokio::test]
    async fn functions_reach_the_gateways_that_are_there() {
        let (endpoint, inside) = start_endpoint(EndpointUrl::Auto);
        let peer = Some(SocketAddr::from(([127, 0, 0, 1], 1)));
        // Simulates a gateway that has just exited but is still registered, because its stream is
        // not yet detected as dead.
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let ended = listener.local_addr().unwrap().to_string();
        drop(listener);
        let _ended = endpoint
            .register_gateway(&hello(&ended), peer, Transport::Network)
            .unwrap();
        // A working gateway registers while the function's connection is waiting.
        let waiting = call(&inside);
        let returning = async {
            tokio::time::sleep(GATEWAY_PAUSE * 3).await;
            endpoint
                .register_gateway(&hello(&gateway().await), peer, Transport::Network)
                .unwrap()
        };
        let (response, _listed) = tokio::join!(waiting, returning);
        assert_eq!(response, "ping");
        for _ in 0..4 {
            assert_eq!(call(&inside).await, "ping");
        }
        assert!(
            endpoint
                .register_gateway(&hello("127.0.0.1:1"), None, Transport::Network)
                .is_none(),
            "another host"
        );
    }

    #[tokio::test]
    async fn nothing_is_relayed_if_the_endpoint_is_off() {
        let (endpoint, inside) = start_endpoint(EndpointUrl::Off);
        let peer = Some(SocketAddr::from(([127, 0, 0, 1], 1)));
        assert!(
            endpoint
                .register_gateway(&hello("127.0.0.1:1"), peer, Transport::Network)
                .is_none()
        );
        tokio::task::yield_now().await;
        inside.connect().await.unwrap_err();
    }

    #[test]
    fn connections_use_a_quarter_of_the_descriptors() {
        assert_eq!(
            [0, 1_024, 1 << 20].map(connections_max),
            [1, 128, WORKER_MAX]
        );
    }
}
