//! Metrics of this controller's replica of the message log.

use std::sync::Arc;

use hearth_core::ids::UnixMs;
use hearth_core::messages::TargetStats;
use hearth_node::metrics::Metrics;
use hearth_node::top_metrics::{Aggregation, TopMetric};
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
    consumers: Arc<ConsumerGauges>,
}

/// The gauges by account and queue. A function's asynchronous invocations count as a queue, and so
/// do a service's deliveries.
#[derive(Debug)]
struct ConsumerGauges {
    messages: TopMetric,
    bytes: TopMetric,
    oldest_seconds: TopMetric,
    used_percent: TopMetric,
}

impl ConsumerGauges {
    fn new(metrics: &Metrics) -> Self {
        let by_queue = |name: &str, help: &'static str, aggregation: Aggregation| {
            TopMetric::register(
                metrics,
                name,
                help,
                &["account", "queue", "kind"],
                aggregation,
            )
        };
        Self {
            messages: by_queue(
                "messages",
                "Messages that wait or are in flight",
                Aggregation::Sum,
            ),
            bytes: by_queue(
                "message_bytes",
                "Size of the messages that wait or are in flight",
                Aggregation::Sum,
            ),
            oldest_seconds: by_queue(
                "oldest_message_seconds",
                "Age of the oldest message",
                Aggregation::Max,
            ),
            used_percent: TopMetric::register(
                metrics,
                "messages_used_percent",
                "Use of the account's tightest limit in the message log",
                &["account"],
                Aggregation::Max,
            ),
        }
    }

    fn show_queues(&self, stats: &[TargetStats], now: UnixMs) {
        let show = |metric: &TopMetric, value: &dyn Fn(&TargetStats) -> u64| {
            let samples = stats.iter().map(|one| {
                let (account, key) = (one.target.account.as_str(), &one.target.key);
                // A slash is followed by the id of a queue, or by the receiver of a delivery.
                let queue = key.name.split('/').next().unwrap_or_default();
                let labels = vec![account.to_owned(), queue.to_owned(), key.kind.clone()];
                (labels, value(one) as f64)
            });
            metric.update(samples, now.0);
        };
        show(&self.messages, &|one| one.depth);
        show(&self.bytes, &|one| one.bytes);
        show(&self.oldest_seconds, &|one| {
            one.oldest
                .map_or(0, |at| now.0.saturating_sub(at.0) / 1_000)
        });
    }
}

impl MessageGauges {
    pub(crate) fn new(metrics: &Metrics) -> Self {
        let gauge = |name, help| metrics.register_gauge(name, help);
        Self {
            consumers: Arc::new(ConsumerGauges::new(metrics)),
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
        let percents = log.used_percent_by_account(&stats);
        let tightest = percents
            .values()
            .copied()
            .fold(log.used_percent(), u64::max);
        self.used_percent
            .set(i64::try_from(tightest).unwrap_or(i64::MAX));
        let percents = percents
            .iter()
            .map(|(account, percent)| (vec![account.as_str().to_owned()], *percent as f64));
        self.consumers.used_percent.update(percents, now.0);
        self.consumers.show_queues(&stats, now);
        let events = stats
            .iter()
            .filter(|one| one.target.key.kind == hearth_core::events::FUNCTIONS);
        let oldest = events.filter_map(|one| one.oldest).min();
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

#[cfg(test)]
mod tests {
    use hearth_core::messages::Target;
    use hearth_core::store::Key;

    use super::*;

    #[test]
    fn queues_are_shown_by_name_until_they_have_no_messages() {
        let metrics = Metrics::new("controller");
        let gauges = ConsumerGauges::new(&metrics);
        let queue = |name: &str, depth: u64, oldest_ms: u64| TargetStats {
            target: Target {
                account: "123456789012".parse().unwrap(),
                key: Key::new("sqs/queue", name),
            },
            is_queue: true,
            depth,
            in_flight: 0,
            bytes: depth * 100,
            oldest: Some(UnixMs(oldest_ms)),
        };
        let stats = [queue("a/id1", 2, 1_000), queue("b/id2", 3, 6_000)];
        gauges.show_queues(&stats, UnixMs(10_000));
        let text = metrics.render();
        for line in [
            r#"queue_messages{account="123456789012",queue="a",kind="sqs/queue"} 2.0"#,
            r#"account_message_bytes{account="123456789012",kind="sqs/queue"} 500.0"#,
            r#"account_oldest_message_seconds{account="123456789012",kind="sqs/queue"} 9.0"#,
        ] {
            assert!(text.contains(line), "{line} is not in\n{text}");
        }
        gauges.show_queues(&stats[1..], UnixMs(11_000));
        assert!(!metrics.render().contains(r#"queue="a""#));
    }
}
