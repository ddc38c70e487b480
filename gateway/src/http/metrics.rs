//! Request metrics. To keep label cardinality low, labels never contain the name of a function or a
//! user.

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;

/// The labels of a finished request.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(crate) struct RequestLabels {
    /// The operation's name, or `unknown`.
    pub(crate) operation: &'static str,
    /// The HTTP status.
    pub(crate) status: u16,
}

/// The metrics of requests to all services.
#[derive(Clone, Debug)]
pub(crate) struct Metrics {
    pub(crate) requests: Family<RequestLabels, Counter>,
    pub(crate) request_seconds: Histogram,
    pub(crate) shed: Counter,
    pub(crate) evicted_connections: Counter,
    pub(crate) audit_dropped: Counter,
    /// The requests in flight. See `http::exchanges`.
    pub(crate) in_flight: Gauge,
}

impl Metrics {
    pub(crate) fn register(metrics: &hearth_node::metrics::Metrics) -> Self {
        Self {
            requests: metrics
                .register_counters("gateway_requests", "Requests by operation and status"),
            request_seconds: metrics
                .register_seconds("gateway_request", "Time from request head to response"),
            shed: metrics.register_counter(
                "gateway_shed",
                "Requests rejected because too many were in flight or took too much memory",
            ),
            evicted_connections: metrics.register_counter(
                "gateway_evicted_connections",
                "Connections closed to accept others at max_connections",
            ),
            audit_dropped: metrics.register_counter(
                "gateway_audit_dropped",
                "Audit events that were not stored because the gateway's buffer was full",
            ),
            in_flight: metrics.register_gauge(
                "gateway_in_flight",
                "Requests in flight, without gRPC health checks and reflection",
            ),
        }
    }
}
