//! Forwards calls from a controller to the leader, for queries that need the leader's soft
//! (in-memory) state. Commands and linearizable reads are forwarded by the `raft` module instead.

use std::sync::Arc;

use hearth_core::bounded::cache::Cache;
use hearth_node::grpc::{self, ChannelOptions, ClusterChannel, ClusterIdentity};
use hearth_node::net::SharedNet;
use tonic::{Request, Status};

use crate::machine::ReplicatedState;
use crate::raft::Consensus;

/// The header that marks a call as forwarded, so that it is not forwarded a second time.
const FORWARDED: &str = "hearth-forwarded";
/// Maximum cached channels. A cluster has at most five controllers, and addresses change rarely.
const CHANNELS_MAX: usize = 16;

/// Channels to other controllers. Clones share them.
#[derive(Clone, Debug)]
pub(crate) struct ControllerChannels {
    consensus: Consensus<ReplicatedState>,
    net: SharedNet,
    identity: ClusterIdentity,
    options: ChannelOptions,
    channels: Arc<Cache<String, ClusterChannel, CHANNELS_MAX>>,
}

impl ControllerChannels {
    pub(crate) fn new(
        consensus: Consensus<ReplicatedState>,
        net: SharedNet,
        identity: ClusterIdentity,
        options: ChannelOptions,
    ) -> Self {
        Self {
            consensus,
            net,
            identity,
            options,
            channels: Arc::default(),
        }
    }

    /// Returns a channel to a controller. The channel connects when it is first used.
    pub(crate) fn channel(&self, addr: &str) -> Result<ClusterChannel, Status> {
        self.channels.get_or_insert_with(addr, || {
            grpc::channel(&self.net, addr, &self.options, &self.identity)
                .map_err(|error| Status::unavailable(error.to_string()))
        })
    }

    /// Returns a channel to the leader, unless this is the leader or there is none.
    pub(crate) fn to_leader(&self) -> Result<ClusterChannel, Status> {
        match self.consensus.leader() {
            Some((id, addr)) if id != self.consensus.node_id() => self.channel(&addr),
            Some(_) => Err(Status::unavailable("the leader has just changed")),
            None => Err(Status::unavailable("no leader is known")),
        }
    }

    /// Does the same as [`ControllerChannels::to_leader`], unless the request has been forwarded
    /// already.
    pub(crate) fn to_leader_once<T>(&self, request: &Request<T>) -> Result<ClusterChannel, Status> {
        if is_forwarded(request) {
            return Err(Status::unavailable("the leader has just changed"));
        }
        self.to_leader()
    }
}

/// Whether another controller forwarded the request.
pub(crate) fn is_forwarded<T>(request: &Request<T>) -> bool {
    request.metadata().contains_key(FORWARDED)
}

/// Wraps a message in a request that is marked as forwarded.
pub(crate) fn forwarded<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    let value = tonic::metadata::MetadataValue::from_static("1");
    request.metadata_mut().insert(FORWARDED, value);
    request
}
