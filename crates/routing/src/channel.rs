//! Connections of this gateway to other nodes of its cluster, with their settings and identity.
//! `hearth_node::grpc` creates the channels. The messages on them are defined elsewhere.

use std::io;

use hearth_core::ids::NodeId;
use hearth_link::GatewayLink;
use hearth_node::config::{HumanDuration, HumanSize};
use hearth_node::grpc::{ChannelOptions, ClusterChannel, ClusterIdentity, channel};
use hearth_node::net::SharedNet;
use hearth_node::tls::NodeRole;
use tonic::Status;

/// The maximum size of a message between nodes. The largest are a page of functions, and an
/// invocation response that a worker did not split.
pub const MESSAGE_MAX_BYTES: usize = 16 << 20;

/// The HTTP/2 window of one log stream: the bytes that may be buffered unread. It is small because
/// all log streams of a worker share one connection. If unread live tails filled the connection's
/// window, all streams would stop.
const LOGS_STREAM_WINDOW: HumanSize = HumanSize(128 << 10);

/// A factory of channels to other nodes.
#[derive(Clone, Debug)]
pub struct Dialer {
    net: SharedNet,
    identity: ClusterIdentity,
}

impl Dialer {
    /// Creates a dialer that presents the cluster identity to each node.
    pub fn new(net: SharedNet, identity: ClusterIdentity) -> Self {
        Self { net, identity }
    }

    /// Returns a channel that connects on first use and reconnects after a disconnect.
    pub(crate) fn channel(&self, addr: &str) -> Result<ClusterChannel, Status> {
        self.dial(addr, &ChannelOptions::default())
    }

    /// Opens a link to a worker. Returns `None` if the worker accepts only gRPC.
    pub(crate) async fn link(&self, worker: NodeId, addr: &str) -> io::Result<Option<GatewayLink>> {
        let limit = ChannelOptions::default().connect_timeout.0;
        let stream = tokio::time::timeout(limit, self.net.connect(addr)).await??;
        // Another worker may have taken the address, and must not get this worker's payloads.
        stream.check_peer(NodeRole::Worker, worker.0)?;
        hearth_link::connect(stream, self.identity.get().unwrap_or_default()).await
    }

    /// Returns a channel to a controller, with short keep-alive timeouts. Requests to a partitioned
    /// controller hang until its channel is detected as dead, and writes must resume within two
    /// seconds of losing a leader. The short timeouts are safe: wrongly giving up on a live
    /// controller costs a retry, not an invocation.
    pub(crate) fn controller(&self, addr: &str) -> Result<ClusterChannel, Status> {
        let options = ChannelOptions {
            connect_timeout: HumanDuration::from_millis(500),
            keep_alive_interval: HumanDuration::from_millis(400),
            keep_alive_timeout: HumanDuration::from_millis(800),
            ..ChannelOptions::default()
        };
        self.dial(addr, &options)
    }

    /// Returns a channel to a worker for the logs of functions.
    pub fn logs(&self, addr: &str) -> Result<ClusterChannel, Status> {
        let options = ChannelOptions {
            stream_window: LOGS_STREAM_WINDOW,
            ..ChannelOptions::default()
        };
        self.dial(addr, &options)
    }

    fn dial(&self, addr: &str, options: &ChannelOptions) -> Result<ClusterChannel, Status> {
        channel(&self.net, addr, options, &self.identity)
            .map_err(|error| Status::invalid_argument(error.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unread_live_tails_leave_room_on_their_connection() {
        // 64 is the maximum number of log streams of a worker.
        let unread = 64 * LOGS_STREAM_WINDOW.0;
        assert!(unread <= ChannelOptions::default().connection_window.0 / 2);
    }
}
