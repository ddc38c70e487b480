//! The components of the permit simulation: disabled safeguards, randomness, messages, and workers
//! and leaders with their own clocks. Their interactions are in `world`.

use hearth_core::ids::{Incarnation, MonotonicMs, NodeId, PoolKey};
use hearth_core::permits::{
    Candidate, Grant, GrantTable, LeaderPermits, Permit, PermitTiming, ProvisionHost, Renewal,
    RenewalReply, ShrinkRequest, ShrinkResponse, WorkerPermits,
};

/// A safeguard that is disabled, to check that the invariants detect it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sabotage {
    None,
    /// The leader reclaims a silent worker's share after only half of the worker's lease duration
    /// (TTL_w).
    ReclaimEarly,
    /// A deposed leader acknowledges renewals without confirming that it leads.
    UnconfirmedLeader,
    /// The simulated network rewrites late grants to carry the worker's current session, which
    /// defeats the session check.
    ForgetSessions,
    /// The simulated network makes old grants look new, which defeats the sequence number check.
    ForgetSequences,
    /// Workers reply to a shrink with the requested number, without regard to their running
    /// invocations.
    ShrinkUnderInFlight,
    /// Workers keep admitting invocations when their lease is not renewed.
    NoFence,
    /// A carved-out pool is counted on its own, without the pool that it was carved out of.
    ForgetWhole,
}

pub(crate) fn host(candidate: &Candidate) -> ProvisionHost {
    ProvisionHost {
        worker: candidate.worker,
        incarnation: candidate.incarnation,
        available_mib: if candidate.has_capacity { 512 } else { 0 },
    }
}

/// The lease duration (TTL_w) of correctly behaving workers, in milliseconds.
pub(crate) const TTL_MS: u64 = 2_000;

pub(crate) fn timing(sabotage: Sabotage) -> PermitTiming {
    let worker_ttl_ms = match sabotage {
        Sabotage::ReclaimEarly => TTL_MS / 4,
        Sabotage::None
        | Sabotage::UnconfirmedLeader
        | Sabotage::ForgetSessions
        | Sabotage::ForgetSequences
        | Sabotage::ShrinkUnderInFlight
        | Sabotage::ForgetWhole
        | Sabotage::NoFence => TTL_MS,
    };
    PermitTiming {
        worker_ttl_ms,
        margin_ms: 100,
        resend_ms: 200,
        settle_ms: 600,
    }
}

/// Returns four pools: a reserved pool with a limit of one, a second reserved pool, the unreserved
/// pool, and a provisioned pool carved out of the second.
pub(crate) fn pools() -> [PoolKey; 4] {
    let account = "123456789012".parse().expect("12 digits");
    let name = |name: &str| name.parse().expect("a name");
    [
        PoolKey::reserved(&account, &name("one")),
        PoolKey::reserved(&account, &name("many")),
        PoolKey::unreserved(&account),
        PoolKey::provisioned(&account, &name("many"), 1),
    ]
}

/// The SplitMix64 generator (Steele, Lea, Flood 2014). It has only a few lines, and gives the same
/// draws on every platform.
#[derive(Debug)]
pub(crate) struct SplitMix64(pub(crate) u64);

impl SplitMix64 {
    pub(crate) fn draw(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        z ^ (z >> 31)
    }
    pub(crate) fn below(&mut self, n: u64) -> u64 {
        self.draw() % n
    }
    pub(crate) fn per_mille(&mut self, p: u64) -> bool {
        self.below(1_000) < p
    }
}

#[derive(Clone, Debug)]
pub(crate) enum Message {
    Grant(NodeId, Grant),
    Shrink(NodeId, ShrinkRequest),
    Reply(NodeId, Incarnation, RenewalReply),
    /// A renewal to the leader with this number.
    Renewal(usize, Renewal),
    Response(usize, ShrinkResponse),
}

#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) id: NodeId,
    pub(crate) incarnation: Incarnation,
    pub(crate) permits: WorkerPermits,
    /// The clock rate in parts per thousand.
    pub(crate) rate: u64,
    /// The moment before which a crashed worker does not come back.
    pub(crate) down_until: u64,
    /// The moment until which the worker is cut off from the leaders.
    pub(crate) cut_until: u64,
    /// The number of the leader that the worker talks to. A partition may leave the worker with the
    /// deposed leader.
    pub(crate) leader: usize,
    pub(crate) running: Vec<(PoolKey, Permit, MonotonicMs)>,
}

impl Node {
    pub(crate) fn clock(&self, now: u64) -> MonotonicMs {
        MonotonicMs(100_000 + now * self.rate / 1_000)
    }
    pub(crate) fn in_flight(&self, pool: &PoolKey) -> u32 {
        let n = self.running.iter().filter(|(p, _, _)| p == pool).count();
        u32::try_from(n).expect("few")
    }
}

#[derive(Debug)]
pub(crate) struct Leader {
    pub(crate) permits: LeaderPermits,
    pub(crate) rate: u64,
    /// The leader's applied state, which is stale once the leader is deposed.
    pub(crate) table: GrantTable,
}

impl Leader {
    pub(crate) fn clock(&self, now: u64) -> MonotonicMs {
        MonotonicMs(500_000 + now * self.rate / 1_000)
    }
}
