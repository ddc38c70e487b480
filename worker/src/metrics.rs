//! The metrics of a worker. `hearth_node::metrics` publishes them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use hearth_core::capacity::Capacity;
use hearth_core::usage::BillableItem;
use hearth_node::metrics::Metrics;
use hearth_node::top_metrics::{Aggregation, TopMetric};
use prometheus_client::encoding::{EncodeLabelSet, EncodeLabelValue};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;

/// The metric label for the result of an invocation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, EncodeLabelValue)]
pub(crate) enum OutcomeLabel {
    Success,
    FunctionError,
    Timeout,
    Exit,
    InitError,
    MemoryPressure,
    Refused,
}

/// The metric label for the kind of sandbox that a start used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, EncodeLabelValue)]
pub(crate) enum StartKind {
    Snapshot,
    Stem,
    Empty,
    Nothing,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(crate) struct StartLabel {
    from: StartKind,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(crate) struct OutcomeLabels {
    outcome: OutcomeLabel,
}

/// The metric label for a billing item.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(crate) struct ItemLabel {
    service: &'static str,
    usage_type: &'static str,
}

#[derive(Debug, Clone)]
pub(crate) struct WorkerMetrics {
    pub(crate) cold_starts: Counter,
    pub(crate) times: PhaseDurations,
    pub(crate) in_flight: Gauge,
    pub(crate) sandboxes: Gauge,
    pub(crate) capacity: CapacityMetrics,
    pub(crate) cache: CacheMetrics,
    pub(crate) snapshots: SnapshotMetrics,
    pub(crate) output: OutputMetrics,
    pub(crate) functions: Arc<FunctionMetrics>,
    invocations: Family<OutcomeLabels, Counter>,
    starts: Family<StartLabel, Counter>,
    usage: Family<ItemLabel, Counter>,
}

/// The metrics of the worker's ability to take more work.
#[derive(Debug, Clone)]
pub(crate) struct CapacityMetrics {
    pub(crate) disk_stalls: Gauge,
    pub(crate) paused: Gauge,
    used: Gauge,
    charged: Gauge,
    reserved: Gauge,
    free: Gauge,
    saturation: Gauge<f64, AtomicU64>,
}

impl CapacityMetrics {
    fn new(metrics: &Metrics) -> Self {
        let memory =
            |name, help| metrics.register_gauge(&format!("worker_memory_{name}_bytes"), help);
        Self {
            disk_stalls: metrics.register_gauge(
                "worker_disk_stalls",
                "1 while the worker's disk stalls and others are asked for cold starts",
            ),
            paused: metrics.register_gauge(
                "worker_paused_sandboxes",
                "Running sandboxes that are paused until the worker has memory for them",
            ),
            used: memory("used", "Memory that sandboxes hold, without the file cache"),
            charged: memory("charged", "Memory charged to running and idle sandboxes"),
            reserved: memory("reserved", "Memory held back for reserved concurrency"),
            free: memory("free", "Memory that is neither charged nor reserved"),
            saturation: metrics.register(
                "worker_saturation",
                "The larger of CPU use and memory that cannot be reclaimed; 1 is full",
                Gauge::default(),
            ),
        }
    }

    pub(crate) fn set(&self, report: Capacity) {
        let bytes = |mib: u64| i64::try_from(mib << 20).unwrap_or(i64::MAX);
        self.used.set(bytes(report.used_mib));
        self.charged.set(bytes(report.charged_mib));
        self.reserved.set(bytes(report.reserved_mib));
        self.free.set(bytes(report.free_mib));
        self.saturation
            .set(f64::from(report.saturation_per_mille) / 1_000.0);
    }
}

/// The durations of the phases of an invocation.
#[derive(Debug, Clone)]
pub(crate) struct PhaseDurations {
    pub(crate) init: Histogram,
    pub(crate) code_fetch: Histogram,
    pub(crate) sandbox_start: Histogram,
    pub(crate) invoke: Histogram,
    pub(crate) extensions: Histogram,
}

/// The metric label for what happened to a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, EncodeLabelValue)]
pub(crate) enum SnapshotEvent {
    Built,
    BuildFailed,
    RestoreFailed,
    /// A restore had to wait for the decryption.
    MemoryMiss,
    /// A sandbox of a version with SnapStart started without a snapshot.
    Fallback,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct SnapshotLabel {
    event: SnapshotEvent,
}

/// The metrics of SnapStart.
#[derive(Debug, Clone)]
pub(crate) struct SnapshotMetrics {
    pub(crate) disk_bytes: Gauge,
    pub(crate) memory_bytes: Gauge,
    pub(crate) restore: Histogram,
    events: Family<SnapshotLabel, Counter>,
}

impl SnapshotMetrics {
    fn new(metrics: &Metrics) -> Self {
        Self {
            disk_bytes: metrics.register_gauge("snapstart_disk_bytes", "Encrypted snapshots"),
            memory_bytes: metrics.register_gauge("snapstart_memory_bytes", "Decrypted snapshots"),
            restore: metrics.register_seconds("snapstart_restore", "Restore phase, with its hooks"),
            events: metrics.register_counters(
                "snapstart_events",
                "Builds of snapshots, failures, and starts without a snapshot",
            ),
        }
    }

    pub(crate) fn count(&self, event: SnapshotEvent) {
        self.events.get_or_create(&SnapshotLabel { event }).inc();
    }
}

/// The metrics of the code cache.
#[derive(Debug, Clone)]
pub(crate) struct CacheMetrics {
    pub(crate) bytes: Gauge,
    pub(crate) hits: Counter,
    pub(crate) misses: Counter,
}

/// The metrics of the functions' log output.
#[derive(Debug, Clone)]
pub(crate) struct OutputMetrics {
    pub(crate) bytes: Gauge,
    pub(crate) queued_bytes: Gauge,
    pub(crate) dropped: Counter,
    pub(crate) upload_failing: Gauge,
}

/// The metrics by account and function. They are updated when the CloudWatch metrics are written.
#[derive(Debug)]
pub(crate) struct FunctionMetrics {
    pub(crate) invocations: TopMetric,
    pub(crate) errors: TopMetric,
    pub(crate) duration: TopMetric,
    pub(crate) concurrency: TopMetric,
}

impl FunctionMetrics {
    pub(crate) fn new(metrics: &Metrics) -> Self {
        let register = |name: &str, help: &'static str, aggregation: Aggregation| {
            TopMetric::register(metrics, name, help, &["account", "function"], aggregation)
        };
        Self {
            invocations: register("invocations", "Completed invocations", Aggregation::Counter),
            errors: register("errors", "Failed invocations", Aggregation::Counter),
            duration: register(
                "duration_seconds",
                "Run time of completed invocations",
                Aggregation::Counter,
            ),
            concurrency: register("concurrency", "Running invocations", Aggregation::Sum),
        }
    }
}

impl PhaseDurations {
    fn new(metrics: &Metrics) -> Self {
        let seconds = |name, help| metrics.register_seconds(name, help);
        Self {
            init: seconds(
                "init_duration",
                "Init phase, from exec to the first GET /next",
            ),
            code_fetch: seconds("code_fetch", "Fetch and unpacking of a deployment package"),
            sandbox_start: seconds("sandbox_start", "Making of a sandbox by the driver"),
            invoke: seconds("invoke_duration", "Time the function had the event"),
            extensions: seconds(
                "post_runtime_extensions_duration",
                "Time that extensions ran after the runtime had finished",
            ),
        }
    }
}

impl WorkerMetrics {
    pub(crate) fn new(metrics: &Metrics) -> Self {
        Self {
            cold_starts: metrics.register_counter("cold_starts", "Sandboxes started"),
            times: PhaseDurations::new(metrics),
            in_flight: metrics
                .register_gauge("invocations_in_flight", "Invocations that hold a permit"),
            sandboxes: metrics.register_gauge("sandboxes", "Sandboxes of all states"),
            capacity: CapacityMetrics::new(metrics),
            snapshots: SnapshotMetrics::new(metrics),
            cache: CacheMetrics {
                bytes: metrics.register_gauge("code_cache_bytes", "Unpacked code in the cache"),
                hits: metrics.register_counter("code_cache_hits", "Code found in the cache"),
                misses: metrics
                    .register_counter("code_cache_misses", "Code that had to be fetched"),
            },
            output: OutputMetrics {
                upload_failing: metrics.register_gauge(
                    "worker_upload_failing",
                    "1 while logs, metrics or usage cannot be uploaded to the blob store",
                ),
                bytes: metrics
                    .register_gauge("worker_log_bytes", "Log output of functions on disk"),
                queued_bytes: metrics.register_gauge(
                    "worker_log_queued_bytes",
                    "Log output of functions that is not yet on disk",
                ),
                dropped: metrics.register_counter(
                    "worker_log_events_dropped",
                    "Log lines of functions that were dropped",
                ),
            },
            functions: Arc::new(FunctionMetrics::new(metrics)),
            invocations: metrics.register_counters("invocations", "Invocations by how they ended"),
            starts: metrics.register_counters(
                "sandbox_starts",
                "Sandboxes by what they were made from: a snapshot, a stem, an empty prepared one, nothing",
            ),
            usage: metrics.register_counters(
                "usage",
                "Billed requests and messages, and megabyte-milliseconds of GB-Second types",
            ),
        }
    }

    /// Adds billable usage.
    pub(crate) fn record_usage(&self, counted: BTreeMap<BillableItem, u64>) {
        for (item, amount) in counted {
            let label = ItemLabel {
                service: item.code,
                usage_type: item.usage_type,
            };
            self.usage.get_or_create(&label).inc_by(amount);
        }
    }

    pub(crate) fn started_from(&self, from: StartKind) {
        self.starts.get_or_create(&StartLabel { from }).inc();
    }

    pub(crate) fn ended(&self, outcome: OutcomeLabel) {
        self.invocations
            .get_or_create(&OutcomeLabels { outcome })
            .inc();
    }
}

/// Converts microseconds to seconds, the unit of the metrics.
pub(crate) fn seconds(us: u64) -> f64 {
    std::time::Duration::from_micros(us).as_secs_f64()
}
