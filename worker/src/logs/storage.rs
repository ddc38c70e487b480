//! The log store of a worker. This module opens it, gives it to sandboxes, reports its metrics and
//! closes it.

use std::path::Path;
use std::sync::Arc;

use hearth_core::function::FunctionConfig;
use hearth_core::ids::{UnixMs, VersionKey};
use hearth_core::logs::name::SandboxStreamInfo;
use hearth_core::logs::{GroupName, LoggingConfig};
use hearth_logstore::{LogStore, StoreError, Writer};
use hearth_node::NodeEnv;
use hearth_node::clock::SharedClock;

use super::sink::{LogDestination, LogSink};
use super::{SandboxLog, VersionLog};
use crate::cloudwatch::MetricsRecorder;
use crate::metrics::WorkerMetrics;
use crate::options::LogsOptions;
use crate::upload::UploadStatus;

/// The directory of the store within the data directory.
const DIRECTORY: &str = "logs";

/// A handle to the log store. `store` is `None` where no logs are stored.
#[derive(Clone, Debug)]
pub(crate) struct Logs {
    store: Option<LogStore>,
    clock: SharedClock,
    /// The counters for invocations and for metrics in log lines.
    pub(crate) measured: Arc<MetricsRecorder>,
    pub(crate) uploads: Arc<UploadStatus>,
    /// The queue of spans for the operator's collector, if there is one.
    pub(crate) span_exporter: Option<Arc<hearth_traces::Exporter>>,
}

impl Logs {
    /// Opens the store. The caller must run the writer. Blocks.
    pub(crate) fn open(
        options: &LogsOptions,
        data_dir: &Path,
        node_id: u64,
        node_env: &NodeEnv,
        measured: Arc<MetricsRecorder>,
    ) -> Result<(Self, Option<Writer>), StoreError> {
        let clock = Arc::clone(&node_env.clock);
        if !options.enabled {
            let logs = Self {
                store: None,
                clock,
                measured,
                uploads: Arc::default(),
                span_exporter: None,
            };
            return Ok((logs, None));
        }
        let (dir, random) = (data_dir.join(DIRECTORY), Arc::clone(&node_env.random));
        let options = options.store(node_id);
        let (store, writer) = LogStore::open(&dir, options, Arc::clone(&clock), random)?;
        if let Some(usage) = measured.usage.clone() {
            // Billable usage is written to disk first, so that no REPORT line is on disk before the
            // usage that it reports.
            store.before_writes(move || usage.write(Vec::new()));
        }
        let logs = Self {
            store: Some(store),
            clock,
            measured,
            uploads: Arc::default(),
            span_exporter: None,
        };
        Ok((logs, Some(writer)))
    }

    /// Returns the store, if logs are stored.
    pub(crate) fn store(&self) -> Option<&LogStore> {
        self.store.as_ref()
    }

    /// Returns the log of a new sandbox. `instance` has 32 hexadecimal digits that are unique to
    /// the sandbox.
    pub(crate) fn sandbox_log(
        &self,
        version: Arc<VersionLog>,
        key: &VersionKey,
        config: &FunctionConfig,
        instance: &str,
    ) -> SandboxLog {
        let logging = LoggingConfig::from_config(config);
        let destination = destination(key, &logging, UnixMs(self.clock.unix_ms()), instance);
        let mut sink = LogSink::new(
            self.store.clone(),
            Arc::clone(&self.clock),
            destination,
            logging.application_level,
        );
        sink.measured = self.measured.version_counters(key);
        let usage = self.measured.usage.as_ref();
        sink.meter = usage.map(|usage| usage.meter(key, config));
        SandboxLog::new(version, sink, logging, key.tenant.clone())
    }

    /// Closes the store to new events. The writer writes the remaining ones and exits.
    pub(crate) fn close(&self) {
        if let Some(store) = &self.store {
            store.close();
        }
    }

    /// Updates the metrics of stored and lost events, and of usage.
    pub(crate) fn observe(&self, metrics: &WorkerMetrics) {
        if let Some(usage) = &self.measured.usage {
            metrics.record_usage(usage.take_counted());
        }
        let Some(store) = &self.store else { return };
        let stats = store.stats();
        let gauge = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);
        metrics.output.bytes.set(gauge(stats.bytes));
        metrics
            .output
            .queued_bytes
            .set(gauge(stats.queued_bytes as u64));
        let counted = metrics.output.dropped.get();
        let more = stats.dropped.saturating_sub(counted);
        metrics.output.dropped.inc_by(more);
    }
}

/// Returns the log group and stream for a sandbox's events. An invalid log group name is treated as
/// if none were configured, so that the function still runs.
fn destination(
    key: &VersionKey,
    logging: &LoggingConfig,
    born: UnixMs,
    instance: &str,
) -> LogDestination {
    let configured = GroupName::configured_or_default(&key.function, logging.group.as_deref());
    // Harmless: The output is kept in the default group, where gateways also expect it.
    let group = configured.unwrap_or_else(|_| GroupName::for_function(&key.function));
    let info = SandboxStreamInfo {
        born,
        function: &key.function,
        version: &key.version,
        instance,
    };
    let stream = info.stream_in(&group);
    LogDestination {
        account: key.account.clone(),
        group,
        stream: stream.expect("dates, functions' names and versions are fit for a stream's name"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::version;

    #[test]
    fn a_sandbox_writes_to_its_functions_or_the_configured_group() {
        let (key, _) = version("f", 1);
        let at = |group: Option<&str>| {
            let logging = LoggingConfig {
                group: group.map(str::to_owned),
                ..LoggingConfig::default()
            };
            let destination = destination(&key, &logging, UnixMs(1_709_251_199_999), "ab");
            (
                destination.group.to_string(),
                destination.stream.to_string(),
            )
        };
        let own = (
            "/aws/lambda/f".to_owned(),
            "2024/02/29/[$LATEST]ab".to_owned(),
        );
        assert_eq!(at(None), own);
        assert_eq!(at(Some("no group")), own);
        let other = ("all".to_owned(), "2024/02/29/f[$LATEST]ab".to_owned());
        assert_eq!(at(Some("all")), other);
    }
}
