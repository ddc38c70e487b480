//! Tracks a request until it gets a response or its client disconnects. It is then counted and
//! written to the audit log (`audit`). `exchanges` counts the requests in flight, because a
//! response may take long to write.

use std::time::Duration;

use hearth_core::ids::MonotonicMs;

use super::audit::AuditLine;
use super::metrics::RequestLabels;
use crate::app::App;

/// A request that is recorded when it completes.
#[derive(Debug)]
pub(crate) struct TrackedRequest<'a> {
    pub(crate) line: AuditLine,
    app: &'a App,
    started: MonotonicMs,
}

impl<'a> TrackedRequest<'a> {
    pub(crate) fn begin(app: &'a App, line: AuditLine) -> Self {
        Self {
            line,
            app,
            started: app.now(),
        }
    }
}

impl Drop for TrackedRequest<'_> {
    fn drop(&mut self) {
        if let Some(call) = &self.line.record.call {
            self.app
                .record_call(call, &self.line.request_id, self.line.status);
        }
        let metrics = &self.app.admission.metrics;
        let labels = RequestLabels {
            operation: self.line.record.operation.unwrap_or("unknown"),
            status: self.line.status,
        };
        metrics.requests.get_or_create(&labels).inc();
        let took = Duration::from_millis(self.app.now().since(self.started));
        metrics.request_seconds.observe(took.as_secs_f64());
    }
}
