//! The components that an invocation needs, as one value.

use std::sync::Arc;

use hearth_core::ids::{MonotonicMs, UnixMs};
use hearth_node::NodeEnv;

use crate::catalog::{Catalog, FunctionLookup};
use crate::invoke::Invoker;
use crate::lineage;
use crate::metrics::Metrics;

/// The components needed to find and invoke the cluster's functions. A clone is another handle to
/// the same components.
#[derive(Clone, Debug)]
pub struct FunctionContext {
    /// The functions that this gateway knows.
    pub catalog: Arc<Catalog>,
    /// Lookups at the controllers, for functions whose catalog entry may be stale.
    pub lookups: Arc<FunctionLookup>,
    /// The invoke path.
    pub invoker: Arc<Invoker>,
    /// The clock, the random source and the network.
    pub node_env: NodeEnv,
    /// Metrics of the invoke path.
    pub metrics: Metrics,
}

impl FunctionContext {
    /// Returns the monotonic time.
    pub fn now(&self) -> MonotonicMs {
        MonotonicMs(self.node_env.clock.monotonic_ms())
    }

    /// Returns the wall-clock time in milliseconds.
    pub fn unix_ms(&self) -> u64 {
        self.node_env.clock.unix_ms()
    }

    /// Generates a trace id for an invocation that was not caused by a request.
    pub fn new_trace_id(&self) -> String {
        let random = &self.node_env.random;
        let chance = [random.u64(), random.u64()];
        lineage::new_trace_id(UnixMs(self.unix_ms()), chance)
    }
}
