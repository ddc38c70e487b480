//! The errors of the consensus module. Each documents whether the operation may have had an effect.

use std::path::PathBuf;

/// The reasons why a node could not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The options contradict each other or exceed a limit.
    #[error("invalid consensus options: {0}")]
    Options(String),
    /// The log store could not be opened.
    #[error("cannot open the raft log in {path}")]
    Log {
        /// The data directory of this node.
        path: PathBuf,
        #[source]
        source: crate::raft::store::OpenError,
    },
    /// There is no readable snapshot, but the log needs one.
    #[error("cannot load the snapshot in {path}")]
    Snapshot {
        /// The directory of the snapshots.
        path: PathBuf,
        #[source]
        source: crate::raft::snapshot::SnapshotError,
    },
    /// Raft itself refused to start.
    #[error("raft did not start: {0}")]
    Raft(String),
}

/// The reasons why a command was not applied, or may not have been.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// No leader accepted the command before the deadline. Nothing happened.
    #[error("no leader took the command (last known: {leader:?})")]
    NotLeader {
        /// The last known leader: id and address.
        leader: Option<(u64, String)>,
    },
    /// The command is larger than [`crate::raft::Options::max_command_bytes`]. Nothing happened.
    #[error("command of {bytes} bytes is larger than the limit of {limit}")]
    TooLarge {
        /// Size of the command, bytes.
        bytes: usize,
        /// The limit, bytes.
        limit: usize,
    },
    /// Some controller would not be able to read the command. Nothing happened.
    #[error(
        "this needs all controllers of a release with level {needed}, and they agree on level {agreed}: one is of an earlier \
         release, or has not responded yet; finish the upgrade first"
    )]
    Level {
        /// The level of the command.
        needed: u32,
        /// The highest command level that all members can read.
        agreed: u32,
    },
    /// This node is stopping, or its peers cannot be reached. Nothing happened.
    #[error("consensus is unavailable: {0}")]
    Unavailable(String),
    /// The deadline passed, or the leader was lost, after the command was sent. The command may be
    /// applied, now or later, or not at all. Callers make their commands idempotent or read before
    /// they retry.
    #[error("outcome of the command is unknown: {0}")]
    OutcomeUnknown(String),
}

/// The reasons why a linearizable read was not possible.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// No leader with a quorum responded before the deadline.
    #[error("no leader with a quorum (last known: {leader:?})")]
    NoLeader {
        /// The last known leader: id and address.
        leader: Option<(u64, String)>,
    },
    /// The leader returned a read index, but this node did not apply the log up to it before the
    /// deadline.
    #[error("this node has applied {applied}, the read needs {needed}")]
    Behind {
        /// The index that the read needs.
        needed: u64,
        /// The index applied so far.
        applied: u64,
    },
    /// This node is stopping.
    #[error("consensus has stopped: {0}")]
    Stopped(String),
}

/// The reasons why a membership change failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MembershipError {
    /// This node does not lead, and only the leader changes membership.
    #[error("this node does not lead (leader: {leader:?})")]
    NotLeader {
        /// The last known leader: id and address.
        leader: Option<(u64, String)>,
    },
    /// The node does not respond. Nothing happened.
    #[error("controller {node} does not respond")]
    Silent {
        /// The id of the node that does not respond.
        node: u64,
    },
    /// An earlier change of the members or of the leader is not finished yet. A retry can succeed.
    #[error("another change of the members is under way")]
    Busy,
    /// Consensus rejected the change, for this reason.
    #[error("membership change rejected: {0}")]
    Rejected(String),
    /// The change did not finish in time, but still may.
    #[error("membership change did not finish within {after_ms} ms")]
    Timeout {
        /// The length of the wait, milliseconds.
        after_ms: u64,
    },
    /// This node is stopping.
    #[error("consensus has stopped: {0}")]
    Stopped(String),
}
