//! Prometheus metrics of event invocations and event sources.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;

use crate::mapping::stream::DiscardReason;

/// Metrics of event invocations and event sources.
#[derive(Clone, Debug)]
pub(crate) struct EventMetrics {
    pub(crate) accepted: Counter,
    pub(crate) attempts: Counter,
    pub(crate) destination_failures: Counter,
    pub(crate) source_messages: Counter,
    pub(crate) source_failures: Counter,
    pub(crate) source_dropped: Family<Vec<(&'static str, String)>, Counter>,
}

impl EventMetrics {
    pub(crate) fn register(metrics: &hearth_node::metrics::Metrics) -> Self {
        let source_dropped: Family<Vec<(&'static str, String)>, Counter> = metrics.register_counters(
            "gateway_source_records_dropped",
            "Records of streams that reached neither their receiver nor an on-failure destination",
        );
        // Each series starts at zero, so that an alert sees its first increase.
        for reason in DiscardReason::ALL {
            source_dropped.get_or_create(&reason.labels()).inc_by(0);
        }
        Self {
            source_dropped,
            accepted: metrics.register_counter(
                "gateway_events_accepted",
                "Event invocations accepted by the message log",
            ),
            attempts: metrics.register_counter(
                "gateway_event_attempts",
                "Runs of functions for event invocations and batches of queues",
            ),
            destination_failures: metrics.register_counter(
                "gateway_destination_failures",
                "Event results that could not be sent to a destination or dead-letter queue",
            ),
            source_messages: metrics.register_counter(
                "gateway_source_messages",
                "Messages received from queues of event source mappings",
            ),
            source_failures: metrics.register_counter(
                "gateway_source_failures",
                "Failed reads of a queue, and failed deletions of handled messages",
            ),
        }
    }
}
