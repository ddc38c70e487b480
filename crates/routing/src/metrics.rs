//! Metrics of the invoke path, for Prometheus and for CloudWatch.

use std::sync::Arc;

use hearth_core::ids::AccountId;
use hearth_core::metrics::SeriesKey;
use hearth_kit::{Counters, MetricScope};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;

use crate::catalog::{FunctionKey, VersionEntry};
use crate::throttles::Throttles;

/// Metrics of the invoke path.
#[derive(Clone, Debug)]
pub struct Metrics {
    queue_seconds: Histogram,
    invoke_seconds: Histogram,
    pub(crate) starts_requested: Counter,
    pub(crate) worker_streams: Gauge,
    pub(crate) ejected: Gauge,
    pub(crate) recalled: Counter,
    pub(crate) waiting: Gauge,
    pub(crate) queues: Gauge,
    pub(crate) functions: Gauge,
    pub(crate) records_dropped: Counter,
    pub(crate) throttles: Arc<Throttles>,
    /// The counters for CloudWatch metrics.
    pub counters: Arc<Counters>,
}

impl Metrics {
    pub(crate) fn register(metrics: &hearth_node::metrics::Metrics) -> Self {
        Self {
            queue_seconds: metrics.register_seconds(
                "gateway_queue",
                "Time invocations waited for a sandbox, of those that waited",
            ),
            invoke_seconds: metrics.register_seconds(
                "gateway_invoke",
                "Time of an invocation at the gateway, with the function's run time",
            ),
            starts_requested: metrics.register_counter(
                "gateway_starts_asked",
                "Sandbox starts requested from workers",
            ),
            worker_streams: metrics.register_gauge("gateway_worker_streams", "Workers connected"),
            ejected: metrics.register_gauge(
                "gateway_workers_ejected",
                "Workers that get no invocations because they are slow",
            ),
            recalled: metrics.register_counter(
                "gateway_recalled",
                "Invocations withdrawn from workers before they started",
            ),
            waiting: metrics.register_gauge("gateway_waiting", "Invocations waiting for a sandbox"),
            queues: metrics.register_gauge(
                "gateway_lines",
                "Function versions with waiting invocations",
            ),
            functions: metrics.register_gauge("gateway_functions", "Functions in the catalog"),
            records_dropped: metrics.register_counter(
                "gateway_records_dropped",
                "Records of invocations, calls and spans that could not be stored",
            ),
            throttles: Arc::new(Throttles::register(metrics)),
            counters: Arc::default(),
        }
    }

    /// Records the time of an invocation on the invoke path.
    pub fn invoked_ms(&self, ms: u64) {
        self.invoke_seconds.observe(seconds(ms));
    }

    /// Adds one to a CloudWatch count metric of a function.
    pub fn count(&self, name: &str, account: &AccountId, function: &str, unix_ms: u64) {
        let keys = keys(name, "Count", account, function);
        self.counters.add(&keys, unix_ms, 1.0);
    }

    /// Records CloudWatch's `IteratorAge`: the age of the last record of a batch from a stream.
    pub fn record_iterator_age(&self, function: &FunctionKey, age_ms: u64, unix_ms: u64) {
        let FunctionKey { account, name } = function;
        let keys = keys("IteratorAge", "Milliseconds", account, name.as_str());
        self.counters.add(&keys, unix_ms, age_ms as f64);
    }

    /// Counts a throttled invocation. The metric's series keys are cached in the version's entry,
    /// because throttles come in floods.
    pub(crate) fn throttled(&self, entry: &VersionEntry, unix_ms: u64) {
        let build = || {
            keys(
                "Throttles",
                "Count",
                &entry.key.account,
                entry.key.function.as_str(),
            )
        };
        let keys = entry.telemetry.throttles.get_or_init(build);
        self.counters.add(keys, unix_ms, 1.0);
    }

    /// Records the time until an invocation got its sandbox or gave up.
    pub(crate) fn queued_ms(&self, ms: u64) {
        self.queue_seconds.observe(seconds(ms));
    }
}

/// Returns the series keys of a CloudWatch metric: for the function and for its account.
fn keys(name: &str, unit: &str, account: &AccountId, function: &str) -> Vec<SeriesKey> {
    let counted = MetricScope {
        namespace: "AWS/Lambda",
        dimensions: &[&[], &[("FunctionName", function)]],
    };
    counted.keys(account, name, unit)
}

/// Converts milliseconds to seconds.
fn seconds(ms: u64) -> f64 {
    std::time::Duration::from_millis(ms).as_secs_f64()
}
