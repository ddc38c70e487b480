//! Metrics of the invoke path, for Prometheus and for CloudWatch.

use std::sync::Arc;

use hearth_core::ids::AccountId;
use hearth_core::metrics::{MINUTE_S, SeriesKey, Stats};
use hearth_core::name::FunctionRef;
use hearth_kit::{Counters, MetricScope};
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;

use crate::catalog::{FunctionKey, VersionEntry};
use crate::sharded::ShardedMap;
use crate::throttles::Throttles;

const NAMESPACE: &str = "AWS/Lambda";

/// The times of invocations, in seconds.
#[derive(Clone, Debug)]
struct Latencies {
    queue: Histogram,
    invoke: Histogram,
}

/// The requests to one function URL since the last sweep.
#[derive(Debug, Default)]
struct UrlCounts {
    client_errors: Stats,
    server_errors: Stats,
    /// The latencies in milliseconds.
    latencies: Stats,
}

/// Metrics of the invoke path.
#[derive(Clone, Debug)]
pub struct Metrics {
    latencies: Latencies,
    pub(crate) starts_requested: Counter,
    pub(crate) worker_streams: Gauge,
    pub(crate) ejected: Gauge,
    pub(crate) recalled: Counter,
    pub(crate) waiting: Gauge,
    pub(crate) queues: Gauge,
    pub(crate) functions: Gauge,
    pub(crate) records_dropped: Counter,
    pub(crate) throttles: Arc<Throttles>,
    urls: Arc<ShardedMap<FunctionRef, Arc<Mutex<UrlCounts>>>>,
    /// The counters for CloudWatch metrics.
    pub counters: Arc<Counters>,
}

impl Metrics {
    pub(crate) fn register(metrics: &hearth_node::metrics::Metrics) -> Self {
        Self {
            latencies: Latencies {
                queue: metrics.register_seconds(
                    "gateway_queue",
                    "Time invocations waited for a sandbox, of those that waited",
                ),
                invoke: metrics.register_seconds(
                    "gateway_invoke",
                    "Time of an invocation at the gateway, with the function's run time",
                ),
            },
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
            urls: Arc::default(),
            counters: Arc::default(),
        }
    }

    /// Records the time of an invocation on the invoke path.
    pub fn invoked_ms(&self, ms: u64) {
        self.latencies.invoke.observe(seconds(ms));
    }

    /// Adds one to a CloudWatch count metric of a function.
    pub fn count(&self, name: &str, function: &FunctionRef, unix_ms: u64) {
        self.counters
            .add(&function_keys(name, "Count", function), unix_ms, 1.0);
    }

    /// Records CloudWatch's `AsyncEventAge`: the time from an event's acceptance to an attempt.
    pub fn record_event_age(&self, function: &FunctionRef, age_ms: u64, unix_ms: u64) {
        let keys = function_keys("AsyncEventAge", "Milliseconds", function);
        self.counters.add(&keys, unix_ms, age_ms as f64);
    }

    /// Adds `count` to a CloudWatch count metric of a version that was invoked by the ARN `arn`.
    pub fn count_invocations(
        &self,
        name: &str,
        entry: &VersionEntry,
        arn: &str,
        count: usize,
        unix_ms: u64,
    ) {
        self.counters
            .add(&version_keys(name, entry, arn), unix_ms, count as f64);
    }

    /// Counts a request to a function URL. It takes only a lock of that URL.
    pub fn record_url_request(&self, function: &FunctionRef, status: u16, latency_ms: u64) {
        let pending = self.urls.get_or_insert_with(function, Arc::default);
        let mut pending = pending.lock();
        let one_if = |holds: bool| Stats::from_value(f64::from(u8::from(holds)), 1.0);
        pending
            .client_errors
            .merge(&one_if((400..500).contains(&status)));
        pending.server_errors.merge(&one_if(status >= 500));
        pending
            .latencies
            .merge(&Stats::from_value(latency_ms as f64, 1.0));
    }

    /// Moves the counts of function URLs to the CloudWatch counters, and removes idle URLs.
    pub(crate) fn publish_urls(&self, unix_ms: u64) {
        let minute_s = unix_ms / 1_000 / MINUTE_S * MINUTE_S;
        self.urls.retain(|function, pending| {
            let is_in_use = Arc::strong_count(pending) > 1;
            let counts = std::mem::take(&mut *pending.lock());
            let requests = counts.latencies.count;
            if requests <= 0.0 {
                return is_in_use;
            }
            for (name, unit, stats) in [
                ("UrlRequestCount", "Count", Stats::from_value(1.0, requests)),
                ("Url4xxCount", "Count", counts.client_errors),
                ("Url5xxCount", "Count", counts.server_errors),
                ("UrlRequestLatency", "Milliseconds", counts.latencies),
            ] {
                for key in function_keys(name, unit, function) {
                    self.counters
                        .with(|buffer| buffer.add_to(&key, minute_s, &stats));
                }
            }
            true
        });
    }

    /// Records an account's concurrency. `allocated` is its reserved and provisioned concurrency.
    pub(crate) fn record_concurrency(
        &self,
        account: &AccountId,
        unreserved: u32,
        allocated: u64,
        unix_ms: u64,
    ) {
        let scope = MetricScope {
            namespace: NAMESPACE,
            dimensions: &[&[]],
        };
        let unreserved = f64::from(unreserved);
        let values = [
            ("UnreservedConcurrentExecutions", "Count", unreserved),
            (
                "ClaimedAccountConcurrency",
                "Count",
                unreserved + allocated as f64,
            ),
        ];
        self.counters.count(account, unix_ms, scope, &values);
    }

    /// Records CloudWatch's `IteratorAge`: the age of the last record of a batch from a stream.
    pub fn record_iterator_age(&self, function: &FunctionKey, age_ms: u64, unix_ms: u64) {
        let FunctionKey { account, name } = function;
        let keys = keys("IteratorAge", "Milliseconds", account, name.as_str(), None);
        self.counters.add(&keys, unix_ms, age_ms as f64);
    }

    /// Counts a throttled invocation. The series keys for the function's unqualified ARN are cached
    /// in the version's entry, because throttles come in floods.
    pub(crate) fn throttled(&self, entry: &VersionEntry, arn: &str, unix_ms: u64) {
        let build = || version_keys("Throttles", entry, arn);
        if arn == entry.arn {
            let keys = entry.telemetry.throttles.get_or_init(build);
            self.counters.add(keys, unix_ms, 1.0);
        } else {
            self.counters.add(&build(), unix_ms, 1.0);
        }
    }

    /// Records the time until an invocation got its sandbox or gave up.
    pub(crate) fn queued_ms(&self, ms: u64) {
        self.latencies.queue.observe(seconds(ms));
    }
}

/// Returns the series keys of a CloudWatch metric: for the account, for the function, and for the
/// function with its qualifier.
fn keys(
    name: &str,
    unit: &str,
    account: &AccountId,
    function: &str,
    qualifier: Option<&str>,
) -> Vec<SeriesKey> {
    let resource = match qualifier {
        Some(qualifier) => format!("{function}:{qualifier}"),
        None => function.to_owned(),
    };
    let named = [("FunctionName", function), ("Resource", resource.as_str())];
    let counted = MetricScope {
        namespace: NAMESPACE,
        dimensions: &[&named[..0], &named[..1], &named[..]],
    };
    counted.keys(account, name, unit)
}

fn function_keys(name: &str, unit: &str, function: &FunctionRef) -> Vec<SeriesKey> {
    let qualifier = function.qualifier.as_ref().map(ToString::to_string);
    keys(
        name,
        unit,
        &function.account,
        function.name.as_str(),
        qualifier.as_deref(),
    )
}

/// Returns the series keys of a count metric for a version that was invoked by the ARN `arn`.
fn version_keys(name: &str, entry: &VersionEntry, arn: &str) -> Vec<SeriesKey> {
    let suffix = arn.strip_prefix(entry.arn.as_str());
    let qualifier = suffix.and_then(|suffix| suffix.strip_prefix(':'));
    keys(
        name,
        "Count",
        &entry.key.account,
        entry.key.function.as_str(),
        qualifier,
    )
}

/// Converts milliseconds to seconds.
fn seconds(ms: u64) -> f64 {
    std::time::Duration::from_millis(ms).as_secs_f64()
}
