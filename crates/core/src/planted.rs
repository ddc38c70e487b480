//! Deliberately planted bugs, to test that the simulation finds them (`tests/sim`). Only the
//! feature `planted-bugs` compiles them in, and no executable of this project enables it. Without
//! the feature, every check here is false at compile time.

/// A deliberate bug that a simulation test can enable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum PlantedBug {
    /// A worker accepts a grant that is older than the one it has.
    StaleGrantAccepted = 1,
    /// A shrink is committed though the grant has changed since it was requested.
    ShrinkBaseIgnored,
    /// A worker releases permits that are in use.
    ShrinkBelowInFlight,
    /// Permits that a heartbeat reports as unused are reclaimed without asking the worker.
    ReleaseByHeartbeat,
    /// A silent worker's permits are given to others at once.
    ReuseBeforeWait,
    /// A worker continues serving reserved pools without renewals.
    NoSelfFence,
    /// A worker accepts grants that were issued to an earlier incarnation, and keeps them across a
    /// restart.
    IncarnationIgnored,
    /// A worker accepts grants from an earlier session with the leader.
    SessionIgnored,
    /// A Raft log entry is acknowledged before it is on disk.
    AcknowledgedBeforeFsync,
    /// A Raft vote is granted but not written to disk.
    VoteNotPersisted,
    /// A controller renews a worker's lease without confirming with a quorum that it is still the
    /// Raft leader.
    RenewalUnconfirmed,
    /// A sandbox may be used for another account's function of the same name.
    SandboxAcrossAccounts,
    /// A controller serves reads from its local state without confirming that the state is up to
    /// date.
    ReadsUnconfirmed,
    /// Grants are committed without a check of the limit.
    GrantsAboveLimit,
    /// A permit of an invocation that failed is not released.
    PermitLeaked,
    /// After an update, invocations of a function still run the code from before the update.
    OldVersionServed,
    /// The Raft log is purged before the snapshot that replaces it is durable.
    SnapshotNotSynced,
    /// A transaction writes although the documents have changed since they were read.
    RevisionIgnored,
    /// The visibility timeout of a queue's messages is zero.
    HeldMessageLeased,
    /// A FIFO queue delivers later messages of a message group while a consumer holds earlier ones.
    GroupOrderIgnored,
}

impl PlantedBug {
    /// All planted bugs, in the order of the table in `tests/sim/README.md`.
    pub const ALL: [Self; 20] = [
        Self::StaleGrantAccepted,
        Self::ShrinkBaseIgnored,
        Self::ShrinkBelowInFlight,
        Self::ReleaseByHeartbeat,
        Self::ReuseBeforeWait,
        Self::NoSelfFence,
        Self::IncarnationIgnored,
        Self::SessionIgnored,
        Self::AcknowledgedBeforeFsync,
        Self::VoteNotPersisted,
        Self::RenewalUnconfirmed,
        Self::SandboxAcrossAccounts,
        Self::ReadsUnconfirmed,
        Self::GrantsAboveLimit,
        Self::PermitLeaked,
        Self::OldVersionServed,
        Self::SnapshotNotSynced,
        Self::RevisionIgnored,
        Self::HeldMessageLeased,
        Self::GroupOrderIgnored,
    ];
}

#[cfg(feature = "planted-bugs")]
static PLANTED: std::sync::atomic::AtomicU8 = std::sync::atomic::AtomicU8::new(0);

/// Enables a planted bug for the rest of the process's lifetime.
#[cfg(feature = "planted-bugs")]
pub fn plant(bug: PlantedBug) {
    PLANTED.store(bug as u8, std::sync::atomic::Ordering::Relaxed);
}

/// Whether the bug is enabled in this process.
#[cfg(feature = "planted-bugs")]
#[must_use]
pub fn is_planted(bug: PlantedBug) -> bool {
    PLANTED.load(std::sync::atomic::Ordering::Relaxed) == bug as u8
}

/// Whether the bug is enabled in this process. Always false without the feature `planted-bugs`.
#[cfg(not(feature = "planted-bugs"))]
#[must_use]
#[inline(always)]
pub const fn is_planted(_bug: PlantedBug) -> bool {
    false
}
