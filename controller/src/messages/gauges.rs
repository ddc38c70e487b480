//! Metrics of this controller's replica of the message log.

use hearth_core::ids::UnixMs;
use hearth_node::metrics::Metrics;
use prometheus_client::metrics::gauge::Gauge;

use super::log::MessageLog;

/// The gauges, registered once per node.
#[derive(Clone, Debug)]
pub(crate) struct MessageGauges {
    queued: Gauge,
    leased: Gauge,
    failed: Gauge,
    done: Gauge,
    bytes: Gauge,
    oldest_seconds: Gauge,
    limit_bytes: Gauge,
    used_percent: Gauge,
}

impl MessageGauges {
    pub(crate) fn new(metrics: &Metrics) -> Self {
        let gauge = |name, help| metrics.register_gauge(name, help);
        Self {
            queued: gauge("events_queued", "Event invocations that wait"),
            leased: gauge("events_leased", "Event invocations that gateways run"),
            failed: gauge(
                "events_failed",
                "Failed event invocations that can be started again",
            ),
            done: gauge(
                "events_done",
                "Ended event invocations that can be looked up",
            ),
            bytes: gauge("events_bytes", "Payloads and entries of event invocations"),
            limit_bytes: gauge(
                "messages_limit_bytes",
                "Size up to which the message log may grow",
            ),
            used_percent: gauge(
                "messages_used_percent",
                "Use of the tightest limit of any queue or function; at 100 it rejects messages",
            ),
            oldest_seconds: gauge(
                "events_oldest_seconds",
                "Age of the oldest event invocation that has not completed",
            ),
        }
    }

    pub(crate) fn show(&self, log: &MessageLog, now: UnixMs) {
        let (totals, stats) = (log.totals(), log.stats());
        self.limit_bytes
            .set(i64::try_from(log.limits().bytes).unwrap_or(i64::MAX));
        self.used_percent
            .set(i64::try_from(log.used_percent(&stats)).unwrap_or(i64::MAX));
        let oldest = stats.iter().filter_map(|one| one.oldest).min();
        let count = |n: usize| i64::try_from(n).unwrap_or(i64::MAX);
        self.queued.set(count(totals.queued));
        self.leased.set(count(totals.leased));
        self.failed.set(count(totals.failed));
        self.done.set(count(totals.done));
        self.bytes
            .set(i64::try_from(totals.bytes).unwrap_or(i64::MAX));
        let age = oldest.map_or(0, |at| now.0.saturating_sub(at.0));
        self.oldest_seconds
            .set(i64::try_from(age / 1_000).unwrap_or(i64::MAX));
    }
}
