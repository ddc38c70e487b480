//! The options for the start of consensus, and the interface for connections to peers.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use hearth_node::clock::{SharedClock, SystemClock};
use hearth_node::random::{SharedRandom, SystemRandom};
use tokio_util::sync::CancellationToken;
use tonic::transport::{Channel, Endpoint};

use super::peers::Channels;
use super::storage::{MachineStorage, Storage};

/// The options for the start of this node.
#[derive(Debug, Clone)]
pub struct Options {
    /// This node's id, which is unique for ever and not 0. A node that lost its data comes back
    /// under a new id.
    pub node_id: u64,
    /// The name of the cluster; not empty. Data and peers of another cluster are rejected.
    pub cluster_id: String,
    /// The directory of this node's log and snapshots. It is created if it does not exist.
    pub data_dir: PathBuf,
    /// The URL path prefix at which this group's peers are reached, which distinguishes the Raft
    /// groups on one controller. Empty for the first group, otherwise for example `/messages/0`:
    /// see [`super::GroupsService`].
    pub path: String,
    /// Largest command that may be proposed, bytes. Default [`super::MAX_COMMAND_BYTES`], at most
    /// [`super::MAX_LARGE_COMMAND_BYTES`].
    pub max_command_bytes: usize,
    /// The addresses of peers by id, `host:port` or a URI. They override the addresses in the
    /// membership.
    pub peers: BTreeMap<u64, String>,
    /// The factory of connections to peers.
    pub dialer: Arc<dyn Dialer>,
    /// The cache of connections to peers. Raft groups that are given the same cache share their
    /// connections.
    pub channels: Arc<Channels>,
    /// Cancelled when the gRPC server stops. It closes the peers' heartbeat streams, for which the
    /// server would wait.
    pub server_stop: CancellationToken,
    /// The storage for the log and the snapshots. Default: the host's disk.
    pub storage: Arc<dyn Storage>,
    /// The clock that times flushes and heartbeats. Default: the system clock.
    pub clock: SharedClock,
    /// The random source from which a new disk's id is generated. Default: the system's randomness.
    pub random: SharedRandom,
    /// The times of heartbeats and elections.
    pub timing: super::TimingOptions,
    /// How long `propose` and `read_index` keep retrying. Default 5 s.
    pub request_timeout: Duration,
    /// How long `propose` waits for a leader before it fails without any effect. This node may be
    /// partitioned, so the caller can then try another node, which may know a leader. Default 5 s.
    pub leader_timeout: Duration,
    /// The number of commands between two snapshots. Default 5,000.
    pub snapshot_every: u64,
    /// The number of commands before the newest snapshot that stay in the log. They let a briefly
    /// offline node catch up without a snapshot, and let an older snapshot replace a damaged one.
    /// With [`u64::MAX`], only [`super::Consensus::purge_log`] shortens the log. Default 6,000.
    pub keep_applied: u64,
}

impl Options {
    /// Returns options with all defaults.
    pub fn new(
        node_id: u64,
        cluster_id: impl Into<String>,
        data_dir: impl Into<PathBuf>,
        peers: BTreeMap<u64, String>,
    ) -> Self {
        Self {
            node_id,
            cluster_id: cluster_id.into(),
            data_dir: data_dir.into(),
            path: String::new(),
            channels: Arc::default(),
            server_stop: CancellationToken::new(),
            max_command_bytes: super::MAX_COMMAND_BYTES,
            peers,
            dialer: Arc::new(PlainDialer),
            storage: Arc::new(MachineStorage),
            clock: SystemClock::shared(),
            random: SystemRandom::shared(),
            timing: super::TimingOptions::default(),
            request_timeout: Duration::from_secs(5),
            leader_timeout: Duration::from_secs(5),
            snapshot_every: 5_000,
            keep_applied: 6_000,
        }
    }

    pub(super) fn validate(&self) -> Result<(), String> {
        if self.node_id == 0 {
            return Err("node id 0 is reserved".to_owned());
        }
        if self.cluster_id.is_empty() || self.cluster_id.len() > 256 {
            return Err("cluster id must have 1 to 256 bytes".to_owned());
        }
        if self.max_command_bytes > super::MAX_LARGE_COMMAND_BYTES {
            return Err("max_command_bytes exceeds the maximum size of a log entry".to_owned());
        }
        if self.snapshot_every == 0 {
            return Err("snapshot_every must be positive".to_owned());
        }
        if self.request_timeout.is_zero() {
            return Err("request_timeout must be positive".to_owned());
        }
        Ok(())
    }
}

/// The keep-alive ping timeout for connections on which pings are not queued behind bulk data.
pub(super) const PING_TIMEOUT: Duration = Duration::from_secs(2);

/// Creates gRPC channels to peers. Channels connect at their first use and are cached.
/// Implementations of this trait add TLS or a simulated network.
pub trait Dialer: Send + Sync + fmt::Debug + 'static {
    /// Returns a channel to `address` that connects at its first use.
    fn dial(&self, address: &str) -> Result<Channel, String> {
        self.dial_pinged(address, PING_TIMEOUT)
    }

    /// Does the same as [`Dialer::dial`]. A ping without a response within `timeout` closes the
    /// connection.
    fn dial_pinged(&self, address: &str, timeout: Duration) -> Result<Channel, String>;
}

/// Connections over TCP without TLS.
#[derive(Debug, Clone, Copy, Default)]
pub struct PlainDialer;

impl Dialer for PlainDialer {
    fn dial_pinged(&self, address: &str, timeout: Duration) -> Result<Channel, String> {
        let uri = if address.contains("://") {
            address.to_owned()
        } else {
            format!("http://{address}")
        };
        let endpoint = Endpoint::from_shared(uri).map_err(|error| format!("{address}: {error}"))?;
        Ok(tune(endpoint, timeout).connect_lazy())
    }
}

/// Sets the options of every peer channel. A partition leaves TCP connections open, so keep-alive
/// has to detect it.
fn tune(endpoint: Endpoint, ping_timeout: Duration) -> Endpoint {
    endpoint
        .connect_timeout(Duration::from_secs(1))
        .tcp_nodelay(true)
        .http2_keep_alive_interval(Duration::from_secs(2))
        .keep_alive_timeout(ping_timeout)
        .keep_alive_while_idle(true)
}
