//! Tracks a request until it gets a response or its client disconnects. It is then counted and
//! written to the audit log (`audit`). `exchanges` counts the requests in flight, because a
//! response may take long to write.

use std::time::Duration;

use http::{HeaderMap, HeaderValue, Response};
use tracing::Span;

use super::audit::AuditLine;
use super::failures::{self, FailedRequest};
use super::metrics::RequestLabels;
use super::trace;
use crate::app::App;

/// Creates the span of a request at a level. [`TrackedRequest`] and `Client::admit` fill its fields.
macro_rules! new_request_span {
    ($level:ident, $request_id:expr) => {
        tracing::span!(
            tracing::Level::$level,
            "request",
            request_id = $request_id,
            service = tracing::field::Empty,
            operation = tracing::field::Empty,
            account = tracing::field::Empty,
            status = tracing::field::Empty,
        )
    };
}

/// Returns the span of a request, in the trace of the client's `traceparent` if there is one. A span
/// that `is_logged` identifies the request's log lines. Other spans exist only with an exporter.
pub(crate) fn request_span(request_id: &str, headers: &HeaderMap, is_logged: bool) -> Span {
    let span = if is_logged {
        new_request_span!(INFO, request_id)
    } else {
        new_request_span!(DEBUG, request_id)
    };
    if let Some(Ok(parent)) = headers.get(trace::TRACEPARENT).map(HeaderValue::to_str) {
        hearth_node::telemetry::set_parent(&span, parent);
    }
    span
}

/// A request that is recorded when it completes.
#[derive(Debug)]
pub(crate) struct TrackedRequest<'a> {
    pub(crate) line: AuditLine,
    app: &'a App,
    /// The request's span, which gets its fields when the request completes.
    span: Span,
    started_us: u64,
}

impl<'a> TrackedRequest<'a> {
    pub(crate) fn begin(app: &'a App, line: AuditLine, span: Span) -> Self {
        Self {
            line,
            app,
            span,
            started_us: app.node_env.clock.monotonic_us(),
        }
    }

    /// Records the response's status, and logs the cause of a server error.
    pub(crate) fn set_response<B>(&mut self, response: &Response<B>) {
        self.line.status = response.status().as_u16();
        let request = FailedRequest {
            request_id: &self.line.request_id,
            service: self.line.record.service,
            operation: self.line.record.operation.unwrap_or("unknown"),
        };
        failures::log(request, response);
    }
}

impl Drop for TrackedRequest<'_> {
    fn drop(&mut self) {
        // No line of the log follows in this span, so only an exporter reads these fields.
        if tracing::span_enabled!(tracing::Level::DEBUG) {
            self.span
                .record("service", self.line.record.service)
                .record("operation", self.line.record.operation)
                .record("status", self.line.status);
        }
        if let Some(call) = &self.line.record.call {
            self.app
                .record_call(call, &self.line.request_id, self.line.status);
        }
        if let Some(call) = self.line.record.function_call.take() {
            call.finish(self.app, &self.line, self.started_us);
        }
        let metrics = &self.app.admission.metrics;
        let labels = RequestLabels {
            operation: self.line.record.operation.unwrap_or("unknown"),
            status: self.line.status,
        };
        metrics.requests.get_or_create(&labels).inc();
        let now_us = self.app.node_env.clock.monotonic_us();
        let took = Duration::from_micros(now_us.saturating_sub(self.started_us));
        metrics.request_seconds.observe(took.as_secs_f64());
    }
}
