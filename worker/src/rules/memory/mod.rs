//! The memory model of a worker (ADR 61). All sizes are in MB.
//!
//! - `estimate`: the memory that a sandbox is expected to need, and what it is charged.
//! - `admission`: whether a sandbox may run, with reservations and fair shares.
//! - `reclaim`: the sandboxes that are stopped when memory is short.

mod admission;
mod estimate;
mod reclaim;

pub(crate) use admission::{
    AdmissionClass, OwnerUsage, WorkerUsage, claimed_mib, fair_ceiling, reserved_charge, shortage,
    trial_charge,
};
pub(crate) use estimate::{Activity, Footprint, MemoryPolicy, MemoryProfile};
pub(crate) use reclaim::{
    EvictionCandidate, EvictionTier, RunningSandbox, check_interval_ms, plan_eviction,
    plan_termination,
};
