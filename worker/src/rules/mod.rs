//! The worker's decision logic. The code here is pure, as `hearth_core` is: it has no IO, no async,
//! no clock and no randomness.

pub(crate) mod cache;
pub(crate) mod connections;
pub(crate) mod cpu_meter;
pub(crate) mod extensions;
pub(crate) mod memory;
pub(crate) mod metering;
pub(crate) mod pool;
pub(crate) mod prepared_pool;
pub(crate) mod report;
pub(crate) mod sandbox;
pub(crate) mod scaling;
pub(crate) mod scratch;
pub(crate) mod scratch_ceiling;
pub(crate) mod slots;
pub(crate) mod starts;
pub(crate) mod telemetry;
