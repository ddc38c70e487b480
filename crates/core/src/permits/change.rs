//! Changes of grants in the log, and their outcomes. Their effects are in `grants`.

use serde::{Deserialize, Serialize};

use crate::ids::{GrantSequence, Incarnation, NodeId, PoolKey};

/// A change of grants as it is proposed to the log. Many changes travel in one entry and share its
/// index. A batch therefore contains a (worker, pool) at most once: a second change of it in the
/// same entry is rejected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GrantChange {
    /// The worker's share becomes `n`, which is not less than before. The same `n` gives the share
    /// a new sequence, which is how a share is reissued to a worker that lost it.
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
    /// The worker has replied that `n` permits are enough.
    Shrink {
        /// The worker that holds the share.
        worker: NodeId,
        /// The pool of the share.
        pool: PoolKey,
        /// The new total size of the share.
        n: u32,
        /// The grant that the reply refers to.
        base: GrantSequence,
    },
    /// The worker has been silent for longer than it could have kept using its share.
    Reclaim {
        /// The worker that held the share.
        worker: NodeId,
        /// The pool of the share.
        pool: PoolKey,
        /// The grant that the silence was measured for.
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
    /// A grow that would take permits away. Only the worker may agree to that.
    #[error("a grow cannot lower a grant")]
    WouldLower,
    /// A shrink that would add permits.
    #[error("a shrink cannot raise a grant")]
    WouldRaise,
    /// The pool's total would exceed its limit.
    #[error("pool has only {free} permits free")]
    OverLimit {
        /// The number of free permits.
        free: u32,
    },
}
