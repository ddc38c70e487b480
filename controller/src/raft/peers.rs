//! Channels to the other controllers. They connect at their first use and are cached, one for each
//! peer and lane. Their messages are built elsewhere.

use std::collections::BTreeMap;
use std::error::Error as _;
use std::sync::Arc;
use std::time::Duration;

use hearth_core::{Error, ErrorCode};
use hearth_proto::internal::v1 as pb;
use hearth_proto::internal::v1::raft_peer_client::RaftPeerClient;
use hearth_proto::status::to_status;
use parking_lot::{Mutex, MutexGuard};
use tonic::transport::{Channel, Uri};
use tonic::{Request, Status};

use super::options::{Dialer, PING_TIMEOUT};

/// Largest message from a peer, bytes. It has room for one batch read from the log, or one entry
/// that exceeds the batch size, plus headers.
pub(super) const MAX_MESSAGE_BYTES: usize = 4 * 1024 * 1024;

/// The keep-alive ping timeout on the snapshot connection. A ping may be queued behind the 4 MiB
/// that a peer accepts at once, and the slowest allowed connection
/// ([`super::config::SNAPSHOT_BYTES_PER_SECOND`]) needs this long to send them.
const SNAPSHOT_PING_TIMEOUT: Duration = Duration::from_secs(6);

/// A class of Raft traffic. Each lane has its own connection to a peer, so that, for example, a
/// snapshot transfer does not delay heartbeats.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Lane {
    /// Elections and heartbeats.
    Control,
    /// Replication of log entries.
    Log,
    /// Snapshot transfers.
    Snapshot,
    /// Forwarded commands and reads.
    Forward,
}

impl Lane {
    fn ping_timeout(self) -> Duration {
        match self {
            Self::Snapshot => SNAPSHOT_PING_TIMEOUT,
            Self::Control | Self::Log | Self::Forward => PING_TIMEOUT,
        }
    }
}

/// The time without a request after which a connection is closed, milliseconds. An open one costs
/// both nodes its keep-alive pings.
const UNUSED_MS: u64 = 25_000;

#[derive(Debug)]
struct CachedChannel {
    address: String,
    channel: Channel,
    /// The time of the first [`Peers::close_unused`] after the last request.
    unused_since_ms: Option<u64>,
}

/// Connections to peers by node and lane.
#[derive(Debug, Default)]
pub struct Channels {
    cached: Mutex<BTreeMap<(u64, Lane), CachedChannel>>,
    control: Option<Arc<Channels>>,
}

impl Channels {
    /// Creates a cache that sends heartbeats and votes over the connections of `other`. The
    /// heartbeats of all groups then share their packets.
    pub fn sharing_control_lane(other: &Arc<Self>) -> Self {
        Self {
            cached: Mutex::default(),
            control: Some(Arc::clone(other)),
        }
    }

    fn all(&self) -> MutexGuard<'_, BTreeMap<(u64, Lane), CachedChannel>> {
        self.cached.lock()
    }
}

/// All peers of this node.
#[derive(Debug)]
pub(super) struct Peers {
    pub(super) node_id: u64,
    pub(super) cluster_id: String,
    /// The URL path prefix of this Raft group; `/` for the first group.
    path: Uri,
    /// The id of this node's disk.
    pub(super) disk: String,
    /// The disk id that the membership records for each node.
    disks: Mutex<BTreeMap<u64, String>>,
    addresses: BTreeMap<u64, String>,
    dialer: Arc<dyn Dialer>,
    channels: Arc<Channels>,
}

impl Peers {
    pub(super) fn new(
        node_id: u64,
        cluster_id: String,
        path: Uri,
        disk: String,
        addresses: BTreeMap<u64, String>,
        dialer: Arc<dyn Dialer>,
        channels: Arc<Channels>,
    ) -> Self {
        Self {
            node_id,
            cluster_id,
            path,
            disk,
            disks: Mutex::default(),
            addresses,
            dialer,
            channels,
        }
    }

    /// Returns the address of `node`: the operator's setting, else the address in the membership.
    pub(super) fn address(&self, node: u64, recorded: &str) -> String {
        self.addresses
            .get(&node)
            .map_or(recorded, String::as_str)
            .to_owned()
    }

    /// Does the same as [`Peers::address`]. Returns `None` for a node that was removed.
    pub(super) fn known_address(&self, node: u64, recorded: Option<&str>) -> Option<String> {
        let configured = self.addresses.get(&node).map(String::as_str);
        configured.or(recorded).map(str::to_owned)
    }

    /// Returns a client of `node`, which connects at its first use.
    pub(super) fn client(
        &self,
        node: u64,
        recorded: &str,
        lane: Lane,
    ) -> Result<RaftPeerClient<Channel>, String> {
        let address = self.address(node, recorded);
        let shared = self
            .channels
            .control
            .as_ref()
            .filter(|_| lane == Lane::Control);
        let mut channels = shared.unwrap_or(&self.channels).all();
        let known = channels.get_mut(&(node, lane));
        let channel = match known.filter(|known| known.address == address) {
            Some(known) => {
                known.unused_since_ms = None;
                known.channel.clone()
            }
            None => {
                let channel = self.dialer.dial_pinged(&address, lane.ping_timeout())?;
                let cached = CachedChannel {
                    address,
                    channel: channel.clone(),
                    unused_since_ms: None,
                };
                channels.insert((node, lane), cached);
                channel
            }
        };
        Ok(RaftPeerClient::with_origin(channel, self.path.clone())
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES))
    }

    /// Closes connections to nodes that are no longer members.
    pub(super) fn retain(&self, is_member: impl Fn(u64) -> bool) {
        self.channels.all().retain(|(node, _), _| is_member(*node));
    }

    /// Closes connections without recent requests, as soon as their calls have completed.
    pub(super) fn close_unused(&self, now_ms: u64) {
        self.channels.all().retain(|_, cached| {
            now_ms.saturating_sub(*cached.unused_since_ms.get_or_insert(now_ms)) < UNUSED_MS
        });
    }

    /// Stores the ids of the nodes' disks from the membership.
    pub(super) fn set_disk_ids(&self, disks: BTreeMap<u64, String>) {
        *self.disks.lock() = disks;
    }

    /// Returns the id of the disk of `node` in the membership.
    fn known_disk(&self, node: u64) -> Option<String> {
        let disks = self.disks.lock();
        disks.get(&node).filter(|disk| !disk.is_empty()).cloned()
    }

    /// Returns the header of a request to `node`.
    pub(super) fn header(&self, node: u64) -> Option<pb::PeerHeader> {
        Some(pb::PeerHeader {
            cluster_id: self.cluster_id.clone(),
            from_node: self.node_id,
            to_node: node,
            from_disk: self.disk.clone(),
            to_disk: self.known_disk(node).unwrap_or_default(),
        })
    }

    /// Rejects a message if its sender or its recipient no longer has the disk that it joined with.
    /// Such a node has forgotten its votes and the entries that it acknowledged, so it must not
    /// vote or acknowledge again.
    pub(super) fn check_disks(&self, header: &pb::PeerHeader) -> Result<(), DiskMismatch> {
        let from = header.from_node;
        if let Some(known) = self.known_disk(from)
            && header.from_disk != known
        {
            return Err(DiskMismatch::Theirs(disk_lost(
                from,
                &known,
                &header.from_disk,
            )));
        }
        if header.to_disk.is_empty() || header.to_disk == self.disk {
            return Ok(());
        }
        let text = disk_lost(self.node_id, &header.to_disk, &self.disk);
        if self.known_disk(self.node_id).as_ref() == Some(&self.disk) {
            // This node's own log confirms its disk id, so the sender's membership is outdated and
            // this node need not exit.
            return Err(DiskMismatch::Theirs(text));
        }
        Err(DiskMismatch::Ours(text))
    }

    /// Rejects requests from another cluster and requests for another node.
    pub(super) fn check<'a>(
        &self,
        header: Option<&'a pb::PeerHeader>,
    ) -> Result<&'a pb::PeerHeader, Status> {
        let header = header
            .ok_or_else(|| rejection(ErrorCode::InvalidParameterValue, "peer header is missing"))?;
        if header.cluster_id != self.cluster_id {
            return Err(rejection(
                ErrorCode::PreconditionFailed,
                format!(
                    "this is cluster {}, not {}",
                    self.cluster_id, header.cluster_id
                ),
            ));
        }
        if header.to_node != 0 && header.to_node != self.node_id {
            return Err(rejection(
                ErrorCode::PreconditionFailed,
                format!("this is node {}, not {}", self.node_id, header.to_node),
            ));
        }
        Ok(header)
    }
}

/// Says which of the two nodes has a disk id that differs from the recorded one, when a message is
/// rejected for that reason.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum DiskMismatch {
    /// The other node has a different disk.
    Theirs(String),
    /// This node has a different disk and must exit.
    Ours(String),
}

/// Returns the error message for a node whose disk id differs from the one that the cluster has
/// recorded. It tells the operator how to fix that.
pub(super) fn disk_lost(node: u64, known: &str, found: &str) -> String {
    format!(
        "controller {node} has lost its data: the cluster knows it by the disk {known}, and its data directory is that of {found}. \
         It must not vote with an empty log. Remove it (`hearth controllers remove {node}`) and let it join under a new node id"
    )
}

/// Builds the status that rejects a peer's request.
pub(super) fn rejection(code: ErrorCode, message: impl Into<String>) -> Status {
    to_status(&Error::new(code, message.into()))
}

/// Wraps a message in a request with a timeout. The client's channel then cancels the call, which
/// also stops the peer's work. The server does not read the timeout.
pub(super) fn request<T>(message: T, timeout: Duration) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(timeout);
    hearth_node::grpc::add_trace_context(&mut request);
    request
}

/// Whether the request never left this node, because there was no connection.
pub(super) fn never_sent(status: &Status) -> bool {
    let mut source = status.source();
    while let Some(error) = source {
        if error.is::<tonic::ConnectError>() {
            return true;
        }
        source = error.source();
    }
    false
}

#[cfg(test)]
mod tests {
    use hearth_node::grpc::ServerOptions;

    use super::*;
    use crate::raft::config::SNAPSHOT_BYTES_PER_SECOND;

    #[test]
    fn a_ping_may_wait_for_what_is_under_way_of_a_slow_snapshot() {
        let under_way = ServerOptions::default().stream_window.0;
        let seconds = under_way.div_ceil(SNAPSHOT_BYTES_PER_SECOND);
        assert!(Lane::Snapshot.ping_timeout() > Duration::from_secs(seconds));
    }
}
