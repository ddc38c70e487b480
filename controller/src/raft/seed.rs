//! Creates a Raft data directory from an existing snapshot of the state, with a matching vote. The
//! node that opens it is the cluster's only member: it elects itself in a later term, and continues
//! the log from the snapshot's index.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use bytes::Bytes;
use hearth_node::random::{Random as _, SystemRandom};
use openraft::vote::RaftVote as _;

use super::snapshot::{SnapshotError, SnapshotStore};
use super::storage::Storage;
use super::store::{self, LogOwner, OpenError};
use super::types::{LeaderId, LogId, Member, Membership, SnapshotMeta, StoredMembership, Vote};

/// The initial state of a new cluster of one node.
#[derive(Clone, Debug)]
pub struct Seed {
    pub node_id: u64,
    pub cluster_id: String,
    /// The address for other nodes, `host:port`.
    pub addr: String,
    /// The term before the node's first term.
    pub term: u64,
    /// The log index of the state.
    pub index: u64,
    /// The serialized state of the state machine.
    pub state: Bytes,
}

/// The reasons why a data directory could not be created.
#[derive(Debug, thiserror::Error)]
pub enum SeedError {
    /// The membership is not valid.
    #[error("the membership is rejected: {0}")]
    Membership(String),
    /// The snapshot directory cannot be created.
    #[error("cannot create the snapshot directory")]
    Snapshots(#[source] SnapshotError),
    /// The snapshot cannot be written.
    #[error("cannot write the snapshot")]
    Snapshot(#[source] io::Error),
    /// The log cannot be created.
    #[error("cannot create the log")]
    Log(#[source] OpenError),
}

/// Writes `seed` into the empty directory `dir`. The data is durable when this returns. Blocks.
pub fn seed(storage: &dyn Storage, dir: &Path, seed: &Seed) -> Result<(), SeedError> {
    let leader_id = LeaderId {
        term: seed.term,
        node_id: seed.node_id,
    };
    let log_id = LogId {
        leader_id,
        index: seed.index,
    };
    let disk = SystemRandom.uuid();
    let member = Member {
        addr: seed.addr.clone(),
        disk: disk.clone(),
    };
    let nodes = BTreeMap::from([(seed.node_id, member)]);
    let membership = Membership::new(vec![BTreeSet::from([seed.node_id])], nodes)
        .map_err(|error| SeedError::Membership(error.to_string()))?;
    let meta = SnapshotMeta {
        last_log_id: Some(log_id),
        last_membership: StoredMembership::new(Some(log_id), membership),
    };
    let snapshots = SnapshotStore::open(storage.files(), &dir.join("snapshots"))
        .map_err(SeedError::Snapshots)?;
    snapshots
        .save(&meta, &seed.state)
        .map_err(SeedError::Snapshot)?;
    let vote = Vote::from_leader_id(leader_id, false);
    let log = dir.join("log");
    let owner = LogOwner {
        node_id: seed.node_id,
        cluster_id: seed.cluster_id.clone(),
        new_disk: disk,
    };
    store::seed(storage, &log, &owner, &vote).map_err(SeedError::Log)
}
