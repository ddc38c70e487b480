//! Reconciles the desired and the actual state. New or changed functions are prepared on workers,
//! and settled according to the workers' reports. Provisioned concurrency is spread over workers
//! (`provision`). `plan` decides, `observed` holds what workers reported, and `execute` applies the
//! decisions.

pub(crate) mod execute;
pub(crate) mod observed;
pub(crate) mod plan;
pub(crate) mod provision;
