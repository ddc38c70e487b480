//! The catalog data that a version's queue needs.

use std::sync::Arc;

use hearth_core::provider::WorkerPlacement;
use hearth_core::versions::Pools;

use super::super::quota::{PoolQuota, ScaleOutLimiter};
use super::super::worker::Worker;

/// The catalog data that a version's queue needs. If a queue was created by a worker's load report,
/// it gets this data with its first invocation.
#[derive(Clone, Debug)]
pub(crate) struct VersionSettings {
    /// The pools that the version's invocations draw from.
    pub(crate) pools: Arc<Pools>,
    /// The workers on which the version may run.
    pub(crate) placement: Option<Arc<WorkerPlacement>>,
    /// Memory of a sandbox, MB.
    pub(crate) memory_mib: u32,
    /// The maximum number of concurrent invocations in one sandbox.
    pub(crate) slots: u32,
    /// The maximum number of sandboxes, if there is one.
    pub(crate) sandboxes_max: Option<u32>,
    /// The time that an invocation may wait for a sandbox beyond `queue_timeout`. With SnapStart it
    /// is the limit of the init phase, which a worker without a snapshot must run first.
    pub(crate) init_wait_ms: u64,
    /// The rate limit of the pool, and the leader's last response about the pool.
    pub(crate) quota: Arc<PoolQuota>,
    /// The rate limit for new sandboxes.
    pub(crate) scale_out: Arc<ScaleOutLimiter>,
}

impl VersionSettings {
    /// Whether the version may run on the worker.
    pub(crate) fn allow(&self, worker: &Worker) -> bool {
        WorkerPlacement::allows(self.placement.as_deref(), &worker.labels)
    }
}
