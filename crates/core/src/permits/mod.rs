//! Exact concurrency quotas off the request path: the workers that run invocations hold the permits
//! for them. This module has the rules of all three parties and the messages between them.
//! Transport, timers and the Raft log are provided by the callers. Design and reasons:
//! `architecture.md`, "Admission".
//!
//! ```text
//!   LeaderPermits (soft)            Raft log             GrantTable (replicated)
//!     plan_* -> Commit [GrantChange] ------> apply(index, change) -> GrantOutcome
//!        ^                                                              |
//!        |                 on_committed(outcomes) <---------------------+
//!        |  Renewal, ShrinkReply         |  RenewalReply, Grant, Shrink
//!        |                               v
//!   WorkerSession (one a worker) + PoolGate (one a pool)  = WorkerPermits
//! ```
//!
//! **Values are absolute and versioned.** A [`Grant`] says "your share is n as of log index s". The
//! worker accepts it only if s is newer than the index of its current share. So lost, repeated and
//! reordered messages change nothing.
//!
//! **Lowering asks first.** Only the worker knows its running invocations. It lowers its ceiling at
//! once and replies with max(n, in flight). Committing that reply succeeds only while the grant it
//! refers to is still the current one. A heartbeat releases nothing.
//!
//! **Departure.** A worker that shuts down closes its gates for good, and reports what is still in
//! flight. That report refers to no grant, so it also frees the grants that the worker never saw.
//!
//! **Sessions.** A session is a period in which a worker's renewals are acknowledged without a gap
//! of TTL_w. The worker numbers its sessions. When a session ends, its number is retired: the
//! ceilings of reserved pools given in it count as zero permanently. Grants sent in it are ignored
//! however late they arrive. Without this, a grant delayed in the network could revive a share that
//! the leader has meanwhile given to another worker. In the new session the leader grants again
//! (same n, new sequence), or less if the limit was lowered.
//!
//! **Silence.** The leader reclaims a silent worker's share after 1.05 x (TTL_w + longest timeout
//! of the pool) + margin on its own clock. By that time the worker has stopped accepting and its
//! last invocation has completed, if the rates of the clocks differ by up to 4.8 %. An invocation
//! may have been accepted but not started by then, because its sandbox was not ready. Such an
//! invocation is never started. A reply to a renewal may be sent only after the leader has
//! confirmed, *later than the renewal's arrival*, that it still leads (a linearizable read is
//! enough). Otherwise a deposed leader could keep a worker alive that the new leader believes
//! silent.
//!
//! **Provisioned concurrency** is a pool of its own, carved out of the function's reserved or the
//! account's unreserved pool. A worker's share of it is also the number of sandboxes it keeps
//! initialised. An invocation takes exactly one permit: from the provisioned pool or, if that has
//! none, from the other.

mod as_pairs;
mod carved_pools;
mod change;
mod grants;
mod leader;
mod plan;
mod provision;
mod worker;

pub use change::{GrantChange, GrantError, GrantOutcome};
pub use grants::{CommittedShare, GrantTable, RequiredShrink};
pub use leader::{LeaderPermits, PermitAction};
pub use plan::{Candidate, CapacityNeed, GrowPlan};
pub use provision::ProvisionHost;
use serde::{Deserialize, Serialize};
pub use worker::{
    AcquireResult, Permit, PoolGate, PoolReport, SessionView, WorkerPermits, WorkerSession,
};

use crate::ids::{GrantSequence, Incarnation, MonotonicMs, NodeId, PoolKey};
use crate::limits::WORKER_LEASE_MS;

/// A message from the leader to a worker with the worker's committed share of a pool.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// The pool of the share.
    pub pool: PoolKey,
    /// Invocations the worker may have in flight.
    pub n: u32,
    /// Log index of the commit.
    pub sequence: GrantSequence,
    /// The worker incarnation it was granted to.
    pub incarnation: Incarnation,
    /// The number of the worker's session in which the grant was sent.
    pub session: u64,
}

/// A request from the leader to a worker to use at most `n` permits from now on, and to reply with
/// the number that it still needs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShrinkRequest {
    /// The pool of the share.
    pub pool: PoolKey,
    /// The requested ceiling.
    pub n: u32,
    /// The sequence number of the committed grant that is to shrink.
    pub base: GrantSequence,
    /// The worker incarnation it is sent to.
    pub incarnation: Incarnation,
    /// The number of the worker's session in which the request is sent.
    pub session: u64,
}

/// A worker's reply to a shrink request. It promises that both the worker's ceiling and its number
/// of invocations in flight are at most `n`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShrinkResponse {
    /// The responding worker.
    pub worker: NodeId,
    /// The pool of the share.
    pub pool: PoolKey,
    /// The permits that the worker still needs: the requested ceiling or the number of invocations
    /// in flight, whichever is larger.
    pub n: u32,
    /// The sequence number of the committed grant that the response refers to.
    pub base: GrantSequence,
}

/// A worker's heartbeat to the leader. It renews the worker's lease and reports the state of its
/// pools.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Renewal {
    /// The worker that renews.
    pub worker: NodeId,
    /// The worker's incarnation.
    pub incarnation: Incarnation,
    /// The worker's session.
    pub session: u64,
    /// The send time, on the worker's clock. The reply echoes it back.
    pub sent_at: MonotonicMs,
    /// A report for every pool that the worker knows.
    pub pools: Vec<(PoolKey, PoolReport)>,
}

/// Leader to worker: the reply to a [`Renewal`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RenewalReply {
    /// The worker's lease is extended until `sent_at` plus the lease duration (TTL_w). Only a
    /// leader that has confirmed its leadership sends this (see the module docs).
    Renewed {
        session: u64,
        /// The `sent_at` of the renewal, echoed back to the worker.
        sent_at: MonotonicMs,
    },
    /// This worker incarnation is not, or no longer, a cluster member. It must stop permanently,
    /// and the worker must register again.
    Superseded,
}

/// The timeouts of the permit protocol. Each is measured on the clock of the node that waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PermitTiming {
    /// The duration of a worker's lease (TTL_w), in milliseconds. It counts from the *sending* of
    /// the last acknowledged renewal. After it, the worker accepts no invocations from reserved
    /// pools.
    pub worker_ttl_ms: u64,
    /// A safety margin that the leader adds to its wait before it reclaims a share, in
    /// milliseconds. It covers delays other than clock drift, such as a late kill of a timed-out
    /// invocation, or suspended threads.
    pub margin_ms: u64,
    /// A message without effect is sent again after this long. Milliseconds.
    pub resend_ms: u64,
    /// A new leader that has not heard from every worker moves no permits for this long.
    /// Milliseconds.
    pub settle_ms: u64,
}

impl Default for PermitTiming {
    fn default() -> Self {
        Self {
            worker_ttl_ms: WORKER_LEASE_MS,
            margin_ms: 2_000,
            resend_ms: 1_000,
            settle_ms: 3_000,
        }
    }
}

impl PermitTiming {
    /// Returns how long the leader waits before it reclaims a silent worker's share of a pool whose
    /// invocations run for at most `longest_timeout_ms`. The wait is the lease duration plus that
    /// timeout, plus 5 % in case the worker's clock is slow, plus `margin_ms`.
    pub fn reclaim_after_ms(&self, longest_timeout_ms: u64) -> u64 {
        let span = self.worker_ttl_ms.saturating_add(longest_timeout_ms);
        span.saturating_add(span.div_ceil(20))
            .saturating_add(self.margin_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the on-demand pool of a function, or the account's pool if `name` is empty.
    pub(super) fn pool(name: &str) -> PoolKey {
        PoolKey {
            account: "123456789012".parse().unwrap(),
            function: name.parse().ok(),
            provisioned: None,
        }
    }

    #[test]
    fn leader_waits_longer_than_a_worker_with_a_clock_four_percent_off() {
        let timing = PermitTiming::default();
        for timeout in [0, 1_000, 900_000] {
            let worker_span = timing.worker_ttl_ms + timeout;
            assert!(timing.reclaim_after_ms(timeout) * 100 > worker_span * 104);
        }
        assert_eq!(timing.reclaim_after_ms(3_000), 34_650 + 2_000);
    }
}
