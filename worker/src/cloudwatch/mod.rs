//! The metrics that this worker counts and stores, in CloudWatch's model.
//!
//! Invocations add to counters in memory, and so do log lines with embedded metrics. A task writes
//! the counters to the store every few seconds. Gateways add the values of services and clients,
//! and read everything ([`serve`]).

pub(crate) mod changes;
pub(crate) mod serve;
mod store;
pub(crate) mod usage;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use changes::ChangeSource;
use hearth_core::Arn;
use hearth_core::ids::{AccountId, Version, VersionKey};
use hearth_core::metrics::{MINUTE_S, Metric, MetricBuffer, Point, Stats, embedded};
use hearth_logstore::segment::SegmentKind;
use hearth_node::blocking;
use hearth_node::clock::{SharedClock, next_multiple};
use parking_lot::Mutex;
use store::MetricDatabase;
use tokio_util::sync::CancellationToken;
use tracing::warn;
use usage::UsageStore;

use crate::metrics::FunctionMetrics;
use crate::options::MetricsOptions;
use crate::pool::Engine;

/// The longest time between two writes of the counters. Uploads usually cause more.
const WRITE_EVERY_MS: u64 = 10_000;
/// The time between two checks of that limit. They share the wake-ups of the worker's sweep.
const CHECK_EVERY_MS: u64 = 2_000;
/// The minimum interval between writes triggered by readers, in milliseconds.
const READ_EVERY_MS: u64 = 1_000;
/// The time between two deletions of old values.
const CLEAN_EVERY_MS: u64 = 3_600_000;
/// The name of the file within the data directory.
const FILE: &str = "metrics.sqlite";

/// The counters for the invocations of one version that fall in the same minute and used the same
/// qualifier.
#[derive(Debug, Default)]
struct InvocationCounts {
    at_s: u64,
    qualifier: String,
    errors: f64,
    /// The number of invocations that ran in provisioned concurrency sandboxes.
    provisioned: f64,
    /// The durations in milliseconds.
    durations: Stats,
    /// The times that extensions ran after the runtime was done, in milliseconds.
    extensions: Stats,
}

/// The sandboxes of one version at the time of a write.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ConcurrencySample {
    pub(crate) busy: u32,
    pub(crate) provisioned_busy: u32,
    pub(crate) provisioned_ready: u32,
    /// Whether the version has provisioned concurrency on any worker.
    pub(crate) has_provisioned: bool,
}

type VersionSamples = HashMap<VersionKey, ConcurrencySample>;

/// The measurements of a completed invocation.
#[derive(Clone, Copy, Debug)]
pub(crate) struct InvocationSample {
    pub(crate) is_error: bool,
    pub(crate) is_provisioned: bool,
    pub(crate) duration_us: u64,
}

/// The invocation counters of one version that have not been written to the store yet.
type VersionCounts = Arc<Mutex<Vec<InvocationCounts>>>;

type AccountPoints = BTreeMap<AccountId, Vec<Point>>;

/// The metrics of this worker.
#[derive(Debug)]
pub(crate) struct MetricsRecorder {
    functions: Mutex<HashMap<VersionKey, VersionCounts>>,
    printed: Mutex<MetricBuffer>,
    clock: SharedClock,
    /// The time of the last write triggered by a reader.
    read_ms: AtomicU64,
    /// The time of the last write of both metrics and usage.
    written_ms: AtomicU64,
    /// The values on disk. `None`: this worker stores no metrics.
    store: Option<Arc<MetricDatabase>>,
    /// Billable usage. `None`: this worker stores no metrics.
    pub(crate) usage: Option<Arc<UsageStore>>,
}

/// A sandbox's handle for recording metrics. Its counters are shared only with other sandboxes of
/// the same version, so that invocations of different functions do not contend for a lock.
#[derive(Debug)]
pub(crate) struct SandboxCounters {
    all: Arc<MetricsRecorder>,
    invocations: VersionCounts,
}

impl MetricsRecorder {
    /// Records the metrics in a log line that uses CloudWatch's embedded metric format. Other lines
    /// are ignored.
    pub(crate) fn add_embedded(&self, account: &AccountId, line: &[u8]) {
        // Skip lines that cannot be JSON without parsing them. Most lines of a function that logs
        // little are plain platform lines, such as START and REPORT.
        if !line.contains(&b'{') {
            return;
        }
        let points = embedded::read(line);
        if points.is_empty() {
            return;
        }
        let mut table = self.printed.lock();
        for point in &points {
            table.add(account, point);
        }
    }

    /// Opens the store. Blocks.
    pub(crate) fn open(
        options: &MetricsOptions,
        data_dir: &Path,
        clock: SharedClock,
    ) -> Result<Self, rusqlite::Error> {
        let store = if options.enabled {
            Some(Arc::new(MetricDatabase::open(
                &data_dir.join(FILE),
                options,
            )?))
        } else {
            None
        };
        let usage = if options.enabled {
            Some(UsageStore::open(data_dir, &clock)?)
        } else {
            None
        };
        Ok(Self {
            functions: Mutex::default(),
            printed: Mutex::default(),
            clock,
            read_ms: AtomicU64::new(0),
            written_ms: AtomicU64::new(0),
            store,
            usage,
        })
    }

    /// Returns the counters for a sandbox of a version. `None`: this worker stores no metrics.
    pub(crate) fn version_counters(
        self: &Arc<Self>,
        version: &VersionKey,
    ) -> Option<SandboxCounters> {
        self.store.as_ref()?;
        let mut functions = self.functions.lock();
        let invocations = Arc::clone(functions.entry(version.clone()).or_default());
        let all = Arc::clone(self);
        Some(SandboxCounters { all, invocations })
    }

    /// Returns the databases whose rows are uploaded, the bill first.
    pub(crate) fn change_sources(&self) -> Vec<(SegmentKind, Arc<dyn ChangeSource>)> {
        let mut sources: Vec<(SegmentKind, Arc<dyn ChangeSource>)> = Vec::new();
        if let (Some(usage), Some(store)) = (self.usage.clone(), self.store.clone()) {
            sources.push((SegmentKind::Usage, usage));
            sources.push((SegmentKind::Metrics, store));
        }
        sources
    }

    fn minute_s(&self) -> u64 {
        let now_s = self.clock.unix_ms() / 1_000;
        now_s - now_s % MINUTE_S
    }

    /// Removes the counted values and returns them by account. `busy` has the running invocations
    /// of each version. The invocations are also added to `exported`.
    fn take(
        &self,
        busy: &VersionSamples,
        exported: &FunctionMetrics,
    ) -> Vec<(AccountId, Vec<Point>)> {
        let mut functions = Vec::new();
        self.functions.lock().retain(|version, invocations| {
            // If only this map references the counters, the version has no sandbox left that could
            // add to them, so the entry can be removed.
            let is_used = Arc::strong_count(invocations) > 1;
            let all = std::mem::take(&mut *invocations.lock());
            if !all.is_empty() {
                functions.push((version.clone(), all));
            }
            is_used
        });
        export(exported, &functions, self.clock.monotonic_ms());
        let mut table = AccountPoints::new();
        let at_s = self.minute_s();
        let mut running = busy_by_function(busy);
        let mut counted = HashSet::new();
        for (version, all) in &functions {
            let function = (
                version.account.clone(),
                version.function.as_str().to_owned(),
            );
            let count = running.entry(function).or_default();
            *count = (*count).max(1);
            let sample = busy.get(version).copied().unwrap_or_default();
            for counts in all {
                add(&mut table, version, counts, sample);
            }
            counted.insert(version);
        }
        // A long invocation has no counts until it completes.
        for (version, sample) in busy {
            if sample.provisioned_busy > 0 && !counted.contains(version) {
                let counts = InvocationCounts {
                    at_s,
                    qualifier: version.version.to_string(),
                    ..InvocationCounts::default()
                };
                add(&mut table, version, &counts, *sample);
            }
        }
        let mut sums: BTreeMap<&AccountId, u32> = BTreeMap::new();
        for ((account, function), count) in running.iter().filter(|(_, count)| **count > 0) {
            *sums.entry(account).or_default() += count;
            let dimensions = [("FunctionName", function.as_str())];
            concurrent(&mut table, account, at_s, &dimensions, *count);
        }
        for (account, count) in sums {
            concurrent(&mut table, account, at_s, &[], count);
        }
        // Embedded metrics from log lines have a separate buffer, so that they cannot crowd out the
        // invocation metrics.
        let mut printed = std::mem::take(&mut *self.printed.lock());
        table.into_iter().chain(printed.take()).collect()
    }

    /// Writes the counted values to the store.
    async fn write(&self, busy: &VersionSamples, exported: &FunctionMetrics) {
        let Some(store) = self.store.clone() else {
            return;
        };
        let taken = self.take(busy, exported);
        if taken.is_empty() {
            return;
        }
        let now_s = self.clock.unix_ms() / 1_000;
        let written = blocking::run(move || {
            let mut rejected = 0;
            for (account, points) in taken {
                rejected += store.add(&account, &points, now_s)?;
            }
            Ok::<u32, rusqlite::Error>(rejected)
        });
        match written.await {
            Ok(Ok(0)) => {}
            Ok(Ok(rejected)) => warn!(
                rejected,
                "values of new metrics were dropped: the limit on metrics is reached"
            ),
            Ok(Err(error)) => warn!(%error, "metrics of functions are lost"),
            Err(error) => warn!(%error, "metrics of functions are lost"),
        }
    }
}

impl SandboxCounters {
    /// Counts a completed invocation.
    pub(crate) fn record_invocation(&self, arn: &str, invoked: InvocationSample) {
        let one_if = |holds: bool| if holds { 1.0 } else { 0.0 };
        self.update(arn, |counts| {
            counts.errors += one_if(invoked.is_error);
            counts.provisioned += one_if(invoked.is_provisioned);
            counts.durations.merge(&milliseconds(invoked.duration_us));
        });
    }

    /// Records the time that an invocation's extensions ran after the runtime was done.
    pub(crate) fn record_extensions(&self, arn: &str, duration_us: u64) {
        self.update(arn, |counts| {
            counts.extensions.merge(&milliseconds(duration_us))
        });
    }

    /// Changes the counters of the current minute and the qualifier of `arn`.
    fn update(&self, arn: &str, change: impl FnOnce(&mut InvocationCounts)) {
        let at_s = self.all.minute_s();
        let function = Arn::parts(arn).type_and_id().1;
        let qualifier = function
            .split_once(':')
            .map_or("", |(_, qualifier)| qualifier);
        let mut all = self.invocations.lock();
        let is_same =
            |counts: &InvocationCounts| counts.at_s == at_s && counts.qualifier == qualifier;
        let found = all.iter().position(is_same);
        let index = found.unwrap_or(all.len());
        if found.is_none() {
            all.push(InvocationCounts {
                at_s,
                qualifier: qualifier.to_owned(),
                ..InvocationCounts::default()
            });
        }
        change(&mut all[index]);
    }

    /// Records the metrics in a log line that uses CloudWatch's embedded metric format. Other lines
    /// are ignored.
    pub(crate) fn record_log_line(&self, account: &AccountId, line: &[u8]) {
        self.all.add_embedded(account, line);
    }
}

fn milliseconds(us: u64) -> Stats {
    Stats::from_value(Duration::from_micros(us).as_secs_f64() * 1_000.0, 1.0)
}

/// Returns the number of running invocations of each function.
fn busy_by_function(samples: &VersionSamples) -> BTreeMap<(AccountId, String), u32> {
    let mut busy: BTreeMap<(AccountId, String), u32> = BTreeMap::new();
    for (version, sample) in samples {
        let function = (
            version.account.clone(),
            version.function.as_str().to_owned(),
        );
        *busy.entry(function).or_default() += sample.busy;
    }
    busy
}

/// Adds invocations to the Prometheus counters by account and function.
fn export(
    metrics: &FunctionMetrics,
    versions: &[(VersionKey, Vec<InvocationCounts>)],
    now_ms: u64,
) {
    let samples = |value: fn(&InvocationCounts) -> f64| {
        versions.iter().map(move |(version, all)| {
            let account = version.account.as_str().to_owned();
            let function = version.function.as_str().to_owned();
            (vec![account, function], all.iter().map(value).sum::<f64>())
        })
    };
    let invocations = samples(|counts| counts.durations.count);
    metrics.invocations.update(invocations, now_ms);
    metrics
        .errors
        .update(samples(|counts| counts.errors), now_ms);
    let seconds = samples(|counts| counts.durations.sum / 1_000.0);
    metrics.duration.update(seconds, now_ms);
}

fn point(name: &str, unit: &str, dimensions: &[(&str, &str)], at_s: u64, stats: Stats) -> Point {
    let dimensions = dimensions.iter();
    let dimensions = dimensions.map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    Point {
        metric: Metric {
            namespace: "AWS/Lambda".to_owned(),
            name: name.to_owned(),
            dimensions: dimensions.collect(),
        },
        unit: unit.to_owned(),
        at_s,
        stats,
    }
}

fn concurrent(
    table: &mut AccountPoints,
    account: &AccountId,
    at_s: u64,
    dimensions: &[(&str, &str)],
    count: u32,
) {
    let stats = Stats::from_value(f64::from(count), 1.0);
    let point = point("ConcurrentExecutions", "Count", dimensions, at_s, stats);
    table.entry(account.clone()).or_default().push(point);
}

/// Adds the metrics of a version's invocations, with AWS's dimensions. Source:
/// <https://docs.aws.amazon.com/lambda/latest/dg/monitoring-metrics-types.html>
fn add(
    table: &mut AccountPoints,
    version: &VersionKey,
    counts: &InvocationCounts,
    sample: ConcurrencySample,
) {
    let function = version.function.as_str();
    let resource = match counts.qualifier.as_str() {
        "" => function.to_owned(),
        qualifier => format!("{function}:{qualifier}"),
    };
    let number = version.version.to_string();
    let name = ("FunctionName", function);
    let named = [name, ("Resource", resource.as_str())];
    let executed = [named[0], named[1], ("ExecutedVersion", number.as_str())];
    // The request used an alias if its qualifier differs from the number of the version that ran.
    let is_alias = !counts.qualifier.is_empty()
        && version.version != Version::Latest
        && counts.qualifier != number;
    let none: &[(&str, &str)] = &[];
    let mut sets = vec![none, &named[..1], &named[..]];
    if is_alias {
        sets.push(&executed[..]);
    }
    let values = values(counts, sample);
    let busy = Stats::from_value(f64::from(sample.busy.max(1)), 1.0);
    let points = table.entry(version.account.clone()).or_default();
    for dimensions in sets {
        for (name, unit, stats) in &values {
            points.push(point(name, unit, dimensions, counts.at_s, stats.clone()));
        }
        // The concurrency of a function and of an account is a sum over versions, added elsewhere.
        if dimensions.len() > 1 {
            points.push(point(
                "ConcurrentExecutions",
                "Count",
                dimensions,
                counts.at_s,
                busy.clone(),
            ));
        }
    }
}

/// Returns the name, unit and values of each metric that has values.
fn values(
    counts: &InvocationCounts,
    sample: ConcurrencySample,
) -> Vec<(&'static str, &'static str, Stats)> {
    let all = counts.durations.count;
    let mut errors = Stats::from_value(0.0, all - counts.errors);
    errors.merge(&Stats::from_value(1.0, counts.errors));
    let ones = |count: f64| Stats::from_value(1.0, count);
    let mut values = vec![
        ("Invocations", "Count", ones(all)),
        ("Errors", "Count", errors),
        ("Duration", "Milliseconds", counts.durations.clone()),
        (
            "PostRuntimeExtensionsDuration",
            "Milliseconds",
            counts.extensions.clone(),
        ),
        (
            "ProvisionedConcurrencyInvocations",
            "Count",
            ones(counts.provisioned),
        ),
    ];
    if sample.has_provisioned {
        values.push((
            "ProvisionedConcurrencySpilloverInvocations",
            "Count",
            ones(all - counts.provisioned),
        ));
    }
    // An invocation that completed between two samples kept one sandbox busy.
    let busy = sample
        .provisioned_busy
        .max(u32::from(counts.provisioned > 0.0));
    if busy > 0 {
        let (busy, ready) = (
            f64::from(busy),
            f64::from(sample.provisioned_ready.max(busy)),
        );
        values.extend([
            (
                "ProvisionedConcurrentExecutions",
                "Count",
                Stats::from_value(busy, 1.0),
            ),
            (
                "ProvisionedConcurrencyUtilization",
                "None",
                Stats::from_value(busy / ready, 1.0),
            ),
        ]);
    }
    values.retain(|(_, _, stats)| stats.count > 0.0);
    values
}

impl Engine {
    /// Returns the metrics of this worker.
    pub(crate) fn measured(&self) -> &Arc<MetricsRecorder> {
        &self.logs.measured
    }

    /// Writes the metrics counted so far to the store.
    pub(crate) async fn write_metrics(&self) {
        let mut samples = VersionSamples::new();
        for pool in self.all_pools() {
            let runnable = self.sources.catalog.find(&pool.key);
            let has_provisioned =
                runnable.is_some_and(|version| version.pools.provisioned.is_some());
            samples.insert(pool.key.clone(), pool.concurrency(has_provisioned));
        }
        let busy = busy_by_function(&samples);
        let running = busy.iter().map(|((account, function), count)| {
            let labels = vec![account.as_str().to_owned(), function.clone()];
            (labels, f64::from(*count))
        });
        let exported = &self.metrics.functions;
        exported
            .concurrency
            .update(running, self.node_env.clock.monotonic_ms());
        self.measured().write(&samples, exported).await;
    }

    /// Writes the metrics and the usage counted so far.
    pub(crate) async fn write_counters(&self) {
        let now_ms = self.node_env.clock.monotonic_ms();
        self.measured().written_ms.store(now_ms, Ordering::Relaxed);
        self.write_metrics().await;
        self.write_usage().await;
    }

    /// Writes the metrics counted so far to the store, so that a read sees them. This happens at
    /// most once a second, however many readers there are.
    pub(crate) async fn write_for_reader(&self) {
        let now_ms = self.node_env.clock.monotonic_ms();
        let last = &self.measured().read_ms;
        if now_ms.saturating_sub(last.load(Ordering::Relaxed)) >= READ_EVERY_MS {
            last.store(now_ms, Ordering::Relaxed);
            self.write_metrics().await;
        }
    }

    /// Writes the counters and deletes old values, until the token is cancelled.
    pub(crate) async fn run_metrics_writer(self: Arc<Self>, token: CancellationToken) {
        let Some(store) = self.measured().store.clone() else {
            return;
        };
        let (clock, mut clean_at_ms, mut is_last) = (&self.node_env.clock, 0, false);
        while !is_last {
            if clock.monotonic_ms() >= clean_at_ms {
                clean_at_ms = clock.monotonic_ms() + CLEAN_EVERY_MS;
                let (store, now_s) = (Arc::clone(&store), self.node_env.clock.unix_ms() / 1_000);
                match blocking::run(move || store.clean(now_s)).await {
                    Ok(Ok(())) => {}
                    Ok(Err(error)) => warn!(%error, "expired metrics could not be deleted"),
                    Err(error) => warn!(%error, "expired metrics could not be deleted"),
                }
            }
            tokio::select! {
                () = token.cancelled() => is_last = true,
                () = next_multiple(clock, CHECK_EVERY_MS) => {}
            }
            let due_ms = self.measured().written_ms.load(Ordering::Relaxed) + WRITE_EVERY_MS;
            if clock.monotonic_ms() + CHECK_EVERY_MS > due_ms || is_last {
                self.write_counters().await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use hearth_core::metrics::{Query, RequestedMetric};
    use hearth_node::clock::ManualClock;

    use super::*;
    use crate::test_support::version;

    #[test]
    fn provisioned_concurrency_has_spillover_and_utilization() {
        let counts = InvocationCounts {
            provisioned: 3.0,
            durations: Stats::from_value(10.0, 5.0),
            ..InvocationCounts::default()
        };
        let sample = ConcurrencySample {
            provisioned_ready: 4,
            has_provisioned: true,
            ..ConcurrencySample::default()
        };
        let all = values(&counts, sample);
        let sum = |wanted: &str| all.iter().find(|one| one.0 == wanted).map(|one| one.2.sum);
        assert_eq!(sum("ProvisionedConcurrencySpilloverInvocations"), Some(2.0));
        assert_eq!(sum("ProvisionedConcurrentExecutions"), Some(1.0));
        assert_eq!(sum("ProvisionedConcurrencyUtilization"), Some(0.25));
        assert_eq!(sum("PostRuntimeExtensionsDuration"), None);
    }

    #[tokio::test]
    async fn invocations_and_log_lines_become_metrics() {
        let dir = tempfile::tempdir().unwrap();
        let clock = Arc::new(ManualClock::new(1_700_000_000_000));
        let options = MetricsOptions::default();
        let measured = Arc::new(MetricsRecorder::open(&options, dir.path(), clock).unwrap());
        let (key, _) = version("f", 1);
        let counters = measured.version_counters(&key).unwrap();
        let arn = "arn:aws:lambda:us-east-1:000000000000:function:f";
        let mut invoked = InvocationSample {
            is_error: false,
            is_provisioned: false,
            duration_us: 10_000,
        };
        counters.record_invocation(arn, invoked);
        (invoked.is_error, invoked.duration_us) = (true, 30_000);
        counters.record_invocation(arn, invoked);
        let line = br#"{"_aws":{"Timestamp":1700000000000,"CloudWatchMetrics":[{"Namespace":"n","Metrics":[{"Name":"m"}]}]},"m":5}"#;
        counters.record_log_line(&key.account, line);
        counters.record_log_line(&key.account, b"{}");
        // Counts must still be written when the sandbox is dropped before the write.
        drop(counters);
        let registry = hearth_node::metrics::Metrics::new("worker");
        let exported = FunctionMetrics::new(&registry);
        measured.write(&VersionSamples::new(), &exported).await;
        // A counter is 0 in its first scrape.
        registry.render();
        let text = registry.render();
        for (name, value) in [
            ("invocations", "2.0"),
            ("errors", "1.0"),
            ("duration_seconds", "0.04"),
        ] {
            let labels = format!(r#"account="{}",function="f""#, key.account.as_str());
            let line = format!("hearth_function_{name}_total{{{labels}}} {value}\n");
            assert!(text.contains(&line), "{line} is not in\n{text}");
        }
        let metric = |namespace: &str, name: &str, function: Option<&str>| RequestedMetric {
            metric: Metric {
                namespace: namespace.to_owned(),
                name: name.to_owned(),
                dimensions: function
                    .map(|name| ("FunctionName".to_owned(), name.to_owned()))
                    .into_iter()
                    .collect(),
            },
            period_s: 60,
            has_distribution: false,
        };
        let lambda = "AWS/Lambda";
        let query = Query {
            wanted: vec![
                metric(lambda, "Invocations", Some("f")),
                metric(lambda, "Errors", None),
                metric(lambda, "Duration", Some("f")),
                metric(lambda, "ConcurrentExecutions", Some("f")),
                metric("n", "m", None),
            ],
            from_s: 1_699_999_900,
            to_s: 1_700_000_100,
            origin_s: 0,
        };
        let store = measured.store.as_ref().unwrap();
        let rows = store.read(&key.account, &query).unwrap();
        let sums: Vec<f64> = rows.iter().map(|row| row.stats.sum).collect();
        assert_eq!(sums, [2.0, 1.0, 40.0, 1.0, 5.0]);
        assert!(measured.functions.lock().is_empty());
    }
}
