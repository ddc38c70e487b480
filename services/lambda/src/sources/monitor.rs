//! The log lines and metrics of one mapping's or pipe's reader.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::{Mutex, PoisonError};

use hearth_core::ids::{AccountId, MonotonicMs};
use tracing::warn;

use super::EventSource;
use crate::events::EventRunner;
use crate::mapping::stream::{Batch, DiscardReason};

/// The minimum interval between two log lines of a reader with the same message.
const LOG_EVERY_MS: u64 = 10_000;

/// Reports what happens to the records of one source.
#[derive(Debug)]
pub(super) struct SourceMonitor {
    account: AccountId,
    /// The name of the function, or the ARN of the pipe.
    receiver: String,
    /// The ARN of the source. A self-managed Kafka cluster has the mapping's id instead.
    source: String,
    /// The time at which each message was last logged.
    logged: Mutex<BTreeMap<&'static str, MonotonicMs>>,
}

impl SourceMonitor {
    pub(super) fn new(account: AccountId, source: &EventSource) -> Self {
        let (mapping, pipe) = (&source.mapping, source.pipe.as_ref());
        Self {
            account,
            receiver: pipe.map_or_else(|| mapping.function.to_string(), |pipe| pipe.arn.clone()),
            source: mapping.source_arn.as_ref().unwrap_or(&mapping.id).clone(),
            logged: Mutex::default(),
        }
    }

    /// Logs a problem with its cause, at a limited rate.
    pub(super) fn warn(&self, events: &EventRunner, what: &'static str, cause: &dyn Display) {
        let now = events.functions.now();
        let mut logged = self.logged.lock().unwrap_or_else(PoisonError::into_inner);
        if logged
            .get(what)
            .is_none_or(|at| now.since(*at) >= LOG_EVERY_MS)
        {
            logged.insert(what, now);
            warn!(account = %self.account, receiver = self.receiver, source = self.source, error = %cause, "{what}");
        }
    }

    /// Counts and logs a failed request to the source.
    pub(super) fn failure(&self, events: &EventRunner, what: &'static str, cause: &dyn Display) {
        events.metrics.source_failures.inc();
        self.warn(events, what, cause);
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
        let counters = &events.metrics.source_dropped;
        counters
            .get_or_create(&reason.labels())
            .inc_by(records as u64);
        let first = batch.records().next().map(|one| one.sequence.as_str());
        let last = batch.records().last().map(|one| one.sequence.as_str());
        warn!(
            account = %self.account, receiver = self.receiver, source = self.source,
            shard, first, last, records, ?reason, "records of a stream are dropped"
        );
    }
}
