//! The log lines and metrics of one mapping's or pipe's reader.

use std::fmt::Display;

use hearth_core::ids::AccountId;
use hearth_kit::MetricScope;
use parking_lot::Mutex;
use tracing::warn;

use super::EventSource;
use crate::events::EventRunner;
use crate::mapping::metrics::{Activity, MappingMetrics};
use crate::mapping::stream::{Batch, DiscardReason};

/// Reports what happens to the records of one source.
#[derive(Debug)]
pub(super) struct SourceMonitor {
    account: AccountId,
    /// The name of the function, or the ARN of the pipe.
    receiver: String,
    /// The ARN of the source. A self-managed Kafka cluster has the mapping's id instead.
    source: String,
    /// The id of the mapping.
    id: String,
    /// `None` for a pipe, which has no metrics in Lambda's namespace.
    metrics: Option<Mutex<MappingMetrics>>,
}

impl SourceMonitor {
    pub(super) fn new(account: AccountId, source: &EventSource) -> Self {
        let (mapping, pipe) = (&source.mapping, source.pipe.as_ref());
        Self {
            account,
            receiver: pipe.map_or_else(|| mapping.function.to_string(), |pipe| pipe.arn.clone()),
            source: mapping.source_arn.as_ref().unwrap_or(&mapping.id).clone(),
            id: mapping.id.clone(),
            metrics: pipe
                .is_none()
                .then(|| Mutex::new(MappingMetrics::new(mapping))),
        }
    }

    /// Adds an activity to the mapping's CloudWatch metrics.
    pub(super) fn count(&self, events: &EventRunner, activity: Activity<'_>) {
        let Some(metrics) = &self.metrics else {
            return;
        };
        let values = metrics.lock().observe(activity);
        let of_function: [&[(&str, &str)]; 2] = [&[], &[("FunctionName", self.receiver.as_str())]];
        let of_mapping: [&[(&str, &str)]; 1] = [&[("EventSourceMappingUUID", self.id.as_str())]];
        let (counters, now_ms) = (
            &events.functions.metrics.counters,
            events.functions.unix_ms(),
        );
        for one in values {
            let scope = MetricScope {
                namespace: "AWS/Lambda",
                dimensions: if one.is_of_function() {
                    &of_function[..]
                } else {
                    &of_mapping[..]
                },
            };
            counters.count(
                &self.account,
                now_ms,
                scope,
                &[(one.name, one.unit(), one.value)],
            );
        }
    }

    /// Logs a problem with its cause.
    pub(super) fn warn(&self, what: &'static str, cause: &dyn Display) {
        warn!(account = %self.account, receiver = self.receiver, source = self.source, error = %cause, "{what}");
    }

    /// Counts and logs a failed request to the source.
    pub(super) fn failure(&self, events: &EventRunner, what: &'static str, cause: &dyn Display) {
        events.metrics.source_failures.inc();
        self.count(events, Activity::PollFailed);
        self.warn(what, cause);
    }

    /// Counts and logs records that are lost. Each batch has a line, which is its only trace.
    pub(super) fn dropped(
        &self,
        events: &EventRunner,
        shard: &str,
        batch: &Batch,
        reason: DiscardReason,
    ) {
        let records = batch.records().count();
        self.count(events, Activity::Dropped(records));
        let counters = &events.metrics.source_dropped;
        counters
            .get_or_create(&reason.labels())
            .inc_by(records as u64);
        let first = batch.records().next().map(|one| one.sequence.as_str());
        let last = batch.records().last().map(|one| one.sequence.as_str());
        warn!(
            target: "hearth::dropped",
            account = %self.account, receiver = self.receiver, source = self.source,
            shard, first, last, records, ?reason, "records of a stream are dropped"
        );
    }
}
