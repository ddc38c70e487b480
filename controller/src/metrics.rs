//! Defines the controller's metrics. Other modules update their values.

use hearth_node::metrics::Metrics;
use hearth_node::top_metrics::{Aggregation, TopMetric};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;

use crate::messages::gauges::MessageGauges;
use crate::shares::AccountUsage;

/// The metrics, registered once per node.
#[derive(Debug)]
pub(crate) struct ControllerMetrics {
    pub(crate) term: Gauge,
    pub(crate) is_leader: Gauge,
    pub(crate) applied: Gauge,
    pub(crate) state: StateMetrics,
    pub(crate) proposals: Counter,
    pub(crate) permits: PermitMetrics,
    pub(crate) workers: Gauge,
    pub(crate) unbacked_reservations: Gauge,
    pub(crate) catalog: CatalogMetrics,
    pub(crate) blobs_deleted: Counter,
    pub(crate) messages: MessageGauges,
}

/// The leader's decisions about permits.
#[derive(Debug)]
pub(crate) struct PermitMetrics {
    pub(crate) grants: Counter,
    pub(crate) needs: Counter,
    pub(crate) throttled: Counter,
}

/// The size of the replicated state.
#[derive(Debug)]
pub(crate) struct StateMetrics {
    pub(crate) snapshot_bytes: Gauge,
    pub(crate) used_percent: Gauge,
    account_bytes: TopMetric,
    account_percent: TopMetric,
}

impl StateMetrics {
    /// Replaces the gauges by account.
    pub(crate) fn show_accounts(&self, usages: &[AccountUsage]) {
        let show = |metric: &TopMetric, value: fn(&AccountUsage) -> u64| {
            let samples = usages
                .iter()
                .map(|one| (vec![one.account.as_str().to_owned()], value(one) as f64));
            // Gauges do not depend on the time.
            metric.update(samples, 0);
        };
        show(&self.account_bytes, |one| one.bytes);
        show(&self.account_percent, |one| one.percent);
    }
}

/// The metrics of the catalog's streams.
#[derive(Debug)]
pub(crate) struct CatalogMetrics {
    pub(crate) readers: Gauge,
    pub(crate) restarts: Counter,
}

impl ControllerMetrics {
    pub(crate) fn new(metrics: &Metrics) -> Self {
        let counter = |name, help| metrics.register_counter(name, help);
        let gauge = |name, help| metrics.register_gauge(name, help);
        let by_account = |name: &str, help: &'static str, aggregation: Aggregation| {
            TopMetric::register(metrics, name, help, &["account"], aggregation)
        };
        Self {
            term: gauge("raft_term", "Raft term"),
            is_leader: gauge("raft_is_leader", "1 while this controller leads"),
            applied: gauge("raft_applied_index", "Newest log index in the state"),
            state: StateMetrics {
                account_bytes: by_account(
                    "store_bytes",
                    "Size of the account's metadata",
                    Aggregation::Sum,
                ),
                account_percent: by_account(
                    "store_used_percent",
                    "Use of the account's tightest share of the metadata store",
                    Aggregation::Max,
                ),
                snapshot_bytes: gauge("raft_snapshot_bytes", "Size of the state's newest snapshot"),
                used_percent: gauge(
                    "raft_state_used_percent",
                    "Usage of the state's fuller pool",
                ),
            },
            proposals: counter("proposals", "Commands proposed by this controller"),
            permits: PermitMetrics {
                grants: counter("grants", "Changes of grants committed while leading"),
                needs: counter("capacity_needs", "Requests of gateways for capacity"),
                throttled: counter(
                    "capacity_at_limit",
                    "Requests for capacity rejected at the limit",
                ),
            },
            workers: gauge(
                "workers_in_session",
                "Workers with a session at this leader",
            ),
            unbacked_reservations: gauge(
                "reservations_unbacked",
                "Functions whose reserved concurrency lacks memory, while leading",
            ),
            catalog: CatalogMetrics {
                readers: gauge("catalog_readers", "Open catalog streams"),
                restarts: counter(
                    "catalog_restarts",
                    "Full snapshots sent again to readers that were too slow",
                ),
            },
            blobs_deleted: counter("blobs_deleted", "Unreferenced blobs deleted"),
            messages: MessageGauges::new(metrics),
        }
    }
}
