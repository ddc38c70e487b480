//! The changes to permit grants that are stored in the Raft log, and their outcomes. The module
//! `grants` applies them.

use serde::{Deserialize, Serialize};

use crate::ids::{GrantSequence, Incarnation, NodeId, PoolKey};

/// A change of a worker's share of a pool, as proposed to the Raft log. Many changes are batched
/// into one log entry and share its index. So a batch may change each (worker, pool) only once, and
/// a second change in the same entry is rejected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GrantChange {
    /// Raises the worker's share to `n` permits, which must not be fewer than before. An unchanged
    /// `n` only gives the share a new sequence number, which is how a share is reissued to a worker
    /// that lost it.
    Grow {
        /// The worker that gets the share.
        worker: NodeId,
        /// The pool of the share.
        pool: PoolKey,
        /// The new total size of the share.
        n: u32,
        /// The worker incarnation that the proposer planned for.
        incarnation: Incarnation,
    },
    /// Lowers the worker's share, after the worker has replied that `n` permits are enough.
    Shrink {
        /// The worker that holds the share.
        worker: NodeId,
        /// The pool of the share.
        pool: PoolKey,
        /// The new total size of the share.
        n: u32,
        /// The sequence number of the grant that the worker's reply refers to.
        base: GrantSequence,
    },
    /// Takes back the share of a worker that has been silent for so long that it cannot be using
    /// the share any more.
    Reclaim {
        /// The worker that held the share.
        worker: NodeId,
        /// The pool of the share.
        pool: PoolKey,
        /// The sequence number of the grant that was current while the worker's silence was
        /// measured.
        base: GrantSequence,
    },
}

impl GrantChange {
    /// Returns the worker and the pool of the share.
    pub fn key(&self) -> (NodeId, &PoolKey) {
        match self {
            Self::Grow { worker, pool, .. }
            | Self::Shrink { worker, pool, .. }
            | Self::Reclaim { worker, pool, .. } => (*worker, pool),
        }
    }
}

/// Result of a [`GrantChange`] that was applied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GrantOutcome {
    /// The worker that holds the share.
    pub worker: NodeId,
    /// The pool of the share.
    pub pool: PoolKey,
    /// The new size of the share; zero means that no share is left.
    pub n: u32,
    /// Log index of the change.
    pub sequence: GrantSequence,
    /// The worker's incarnation.
    pub incarnation: Incarnation,
}

/// Reasons for rejecting a change. A rejected change has no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum GrantError {
    /// The pool has no limit set.
    #[error("pool is unknown")]
    UnknownPool,
    /// The worker is not registered.
    #[error("worker is not registered")]
    UnknownWorker,
    /// The worker has since started a new incarnation.
    #[error("incarnation is not the registered one")]
    StaleIncarnation,
    /// The grant has changed since the proposer read it.
    #[error("grant has changed since")]
    StaleBase,
    /// A `Grow` would make the share smaller. A share may shrink only with the worker's agreement.
    #[error("a grow cannot lower a grant")]
    WouldLower,
    /// A `Shrink` would make the share larger.
    #[error("a shrink cannot raise a grant")]
    WouldRaise,
    /// The pool's total would exceed its limit.
    #[error("pool has only {free} permits free")]
    OverLimit {
        /// The number of free permits.
        free: u32,
    },
}
