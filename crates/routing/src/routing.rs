//! A gateway's copy of its cluster's state, and the tasks that keep it current.

use std::sync::Arc;
use std::time::Duration;

use hearth_core::ids::NodeId;
use hearth_kit::{Directory, Mirror};
use hearth_node::NodeEnv;
use hearth_node::health::Health;
use hearth_node::shutdown::Shutdown;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use crate::catalog::{self, Catalog, CatalogWatcher, FunctionLookup};
use crate::channel::Dialer;
use crate::controllers::ControllerClient;
use crate::drain::DrainHandle;
use crate::functions::FunctionContext;
use crate::invoke::{CapacityClient, Invoker, InvokerDeps};
use crate::metrics::Metrics;

/// The interval between removals of the queues of versions that are not invoked any more, and
/// between publications of throttle counts.
const SWEEP_EVERY: Duration = Duration::from_secs(10);

/// The dependencies and options of a [`Routing`].
#[derive(Debug)]
pub struct RoutingConfig<'a> {
    /// This gateway's number.
    pub node_id: NodeId,
    /// The region of all ARNs.
    pub region: String,
    /// `host:port` of the controllers.
    pub controllers: &'a [String],
    /// The time limit for a control operation, including retries.
    pub control_timeout: Duration,
    /// The time limit for an invocation's wait for a sandbox.
    pub queue_timeout: Duration,
    /// Documents that services watch. The catalog keeps them current.
    pub mirror: Arc<Mirror>,
    /// Connects to controllers.
    pub to_controllers: Dialer,
    /// Connects to workers.
    pub to_workers: Dialer,
    /// The clock, the random source and the network.
    pub node_env: &'a NodeEnv,
    /// Readiness of this gateway.
    pub health: &'a Health,
    /// The owner of all tasks.
    pub shutdown: &'a Shutdown,
    /// Registry of this gateway's metrics.
    pub metrics: &'a hearth_node::metrics::Metrics,
}

/// A gateway's copy of its cluster's state. It is empty before [`Routing::follow`].
#[derive(Clone, Debug)]
pub struct Routing {
    /// The functions, with the means to find and run them.
    pub functions: FunctionContext,
    /// The client for control operations.
    pub controllers: Arc<ControllerClient>,
    /// Users, roles, groups and policies.
    pub directory: Directory,
    /// The drain state of this gateway.
    pub drain: DrainHandle,
    /// Documents that services watch.
    pub mirror: Arc<Mirror>,
}

impl Routing {
    /// Creates the components. Fails if a controller address is invalid.
    pub fn new(setup: RoutingConfig<'_>) -> Result<Self, Status> {
        let node_env = setup.node_env;
        let controllers = ControllerClient::new(
            setup.controllers,
            &setup.to_controllers,
            node_env,
            setup.control_timeout,
        )?;
        let controllers = Arc::new(controllers);
        let metrics = Metrics::register(setup.metrics);
        let catalog = Arc::new(Catalog::new(setup.region));
        let lookups = Arc::new(FunctionLookup::new(&catalog, &controllers, &node_env.clock));
        let invoker = Arc::new(Invoker::new(InvokerDeps {
            records: Arc::default(),
            node_id: setup.node_id,
            node_env: node_env.clone(),
            dialer: setup.to_workers,
            shutdown: setup.shutdown.clone(),
            health: setup.health.clone(),
            metrics: metrics.clone(),
            queue_timeout: setup.queue_timeout,
            capacity: CapacityClient::new(Arc::clone(&controllers), Arc::clone(&node_env.clock)),
            catalog: Arc::clone(&catalog),
            lookups: Arc::clone(&lookups),
        }));
        Ok(Self {
            functions: FunctionContext {
                catalog,
                lookups,
                invoker,
                node_env: node_env.clone(),
                metrics,
            },
            controllers,
            directory: Directory::new(Arc::clone(&setup.mirror)),
            drain: DrainHandle::new(setup.health.clone()),
            mirror: setup.mirror,
        })
    }

    /// Starts the tasks that keep the copy current. `addr` is the address at which clients reach
    /// this gateway. Operators see it, and workers connect their functions to it as
    /// `endpoint_info` describes.
    pub fn follow(
        &self,
        addr: String,
        endpoint_info: bytes::Bytes,
        health: &Health,
        shutdown: &Shutdown,
    ) {
        let FunctionContext {
            catalog, invoker, ..
        } = &self.functions;
        // Set the address before the catalog watch starts. No stream to a worker can be open before
        // then, so every worker gets the address.
        // Harmless: It fails only in a second call, and the first address then stays.
        let _ = invoker.client_endpoint.set((addr.clone(), endpoint_info));
        let watching = catalog::watch(
            CatalogWatcher {
                catalog: Arc::clone(catalog),
                mirror: Arc::clone(&self.mirror),
                controllers: Arc::clone(&self.controllers),
                invoker: Arc::clone(invoker),
                health: health.clone(),
                drain: self.drain.clone(),
                addr,
            },
            shutdown.token(),
        );
        shutdown.spawn("catalog", watching);
        let judging = Arc::clone(invoker).watch_health(shutdown.token());
        shutdown.spawn("health of workers", judging);
        shutdown.spawn("sweep", sweep(self.functions.clone(), shutdown.token()));
    }
}

async fn sweep(functions: FunctionContext, token: CancellationToken) {
    loop {
        tokio::select! {
            () = token.cancelled() => return,
            () = tokio::time::sleep(SWEEP_EVERY) => {}
        }
        functions.invoker.sweep();
        let dropped = functions.invoker.records().take_dropped();
        functions.metrics.records_dropped.inc_by(dropped);
        functions.metrics.throttles.publish(functions.now().0);
        let known = i64::try_from(functions.catalog.len()).unwrap_or(i64::MAX);
        functions.metrics.functions.set(known);
        functions.metrics.publish_urls(functions.unix_ms());
        publish_concurrency(&functions);
    }
}

/// Records the concurrency metrics of the accounts that had invocations since the last sweep.
fn publish_concurrency(functions: &FunctionContext) {
    let peaks = functions.catalog.quotas.take_unreserved_peaks();
    if peaks.is_empty() {
        return;
    }
    let (allocated, unix_ms) = (
        functions.catalog.allocated_concurrency(),
        functions.unix_ms(),
    );
    for (account, unreserved) in peaks {
        let allocated = allocated.get(&account).copied().unwrap_or(0);
        functions
            .metrics
            .record_concurrency(&account, unreserved, allocated, unix_ms);
    }
}
