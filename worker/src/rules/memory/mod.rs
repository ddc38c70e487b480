//! The memory model of a worker (ADR 61 and 75). All sizes are in MB.
//!
//! - `estimate`: the memory that a sandbox is expected to need, and what it is charged.
//! - `admission`: whether a sandbox may run, with reservations and fair shares.
//! - `reclaim`: the idle sandboxes that are stopped when memory is short.
//! - `relief`: the running sandboxes that are paused or terminated when they outgrow the worker.

mod admission;
mod estimate;
mod reclaim;
mod relief;
#[cfg(test)]
mod simulation;

pub(crate) use admission::{
    AdmissionClass, Holding, OwnerUsage, WorkerUsage, claimed_mib, fair_ceiling, reserved_charge,
    shortage, trial_charge,
};
pub(crate) use estimate::{Activity, Footprint, MemoryPolicy, MemoryProfile};
pub(crate) use reclaim::{EvictionCandidate, EvictionTier, plan_eviction};
pub(crate) use relief::{
    GROWING_FOR_MS, OVERDUE_DIVISOR, Progress, RunningSandbox, WorkerMemory, plan_relief,
};
