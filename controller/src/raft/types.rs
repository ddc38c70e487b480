//! The types for which openraft is instantiated. Code outside `raft/` does not see them.

use std::fmt;

use bytes::Bytes;
use openraft::EntryPayload;

openraft::declare_raft_types!(
    /// Hearth's type configuration for openraft: commands and replies are bytes, and nodes have an
    /// id and an address.
    pub(crate) TypeConfig:
        D = Command,
        R = Vec<u8>,
        NodeId = u64,
        Node = Member,
);

/// A node in the membership.
#[derive(Debug, Clone, Default, PartialEq, Eq, derive_more::Display)]
#[display("{addr}")]
pub(crate) struct Member {
    /// The node's address, `host:port` or a URI.
    pub(crate) addr: String,
    /// The id of the disk that the node joined with (`store/disk.rs`). Empty when it is not known
    /// yet.
    pub(crate) disk: String,
}

impl Member {
    /// Creates a member whose disk id is not known yet.
    #[cfg(test)]
    pub(crate) fn with_addr(addr: impl Into<String>) -> Self {
        Self {
            addr: addr.into(),
            disk: String::new(),
        }
    }
}

/// A command of the state machine, as opaque bytes. A clone is cheap.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("Command({} bytes)", self.0.len())]
pub(crate) struct Command(pub(crate) Bytes);

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

pub(crate) type LeaderId = openraft::impls::leader_id_adv::LeaderId<u64, u64>;
pub(crate) type LogId = openraft::LogId<LeaderId>;
pub(crate) type Vote = openraft::Vote<LeaderId>;
pub(crate) type Payload = EntryPayload<Command, Membership>;
pub(crate) type Entry = openraft::Entry<LeaderId, Payload>;
pub(crate) type Membership = openraft::Membership<u64, Member>;
pub(crate) type StoredMembership = openraft::StoredMembership<LeaderId, Membership>;
pub(crate) type SnapshotMeta = openraft::SnapshotMeta<LeaderId, Membership>;
/// The body of a snapshot: the serialized state, held in memory. It is not streamed, because the
/// metadata is small and both sending and installing need all of it.
pub(crate) type SnapshotData = Bytes;
pub(crate) type Snapshot = openraft::Snapshot<LeaderId, Membership, SnapshotData>;
