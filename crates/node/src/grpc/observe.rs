//! The span of each call that a node serves, the log line of a call that fails, and the trace
//! context of the calls that a node sends.

use futures::future::BoxFuture;
use tonic::metadata::MetadataValue;
use tonic::{Code, Request, Status};
use tracing::field::Empty;
use tracing::{Instrument as _, Span, debug_span, info, warn};

use crate::telemetry;

/// The metadata key of the caller's trace context, as W3C defines it.
const TRACEPARENT_HEADER: &str = "traceparent";

/// Adds the context of the current span to a call, if traces are exported.
pub fn add_trace_context<T>(request: &mut Request<T>) {
    let parent = telemetry::traceparent(&Span::current());
    if let Some(Ok(parent)) = parent.map(MetadataValue::try_from) {
        request.metadata_mut().insert(TRACEPARENT_HEADER, parent);
    }
}

/// Starts a call with `serve`, and runs it in its span until the head of the response is ready.
pub(super) fn observe<B, R, E, F>(
    request: http::Request<B>,
    serve: impl FnOnce(http::Request<B>) -> F,
) -> BoxFuture<'static, Result<http::Response<R>, E>>
where
    F: Future<Output = Result<http::Response<R>, E>> + Send + 'static,
    R: 'static,
    E: 'static,
{
    let (span, uri) = (span(&request), request.uri().clone());
    let call = span.in_scope(|| serve(request)).instrument(span.clone());
    Box::pin(async move {
        let response = call.await?;
        // The head has a status only if the call failed before its first message.
        let status = Status::from_header_map(response.headers());
        span.record(
            "status",
            status.as_ref().map_or(Code::Ok, Status::code) as i32,
        );
        if let Some(status) = status {
            log_failure(uri.path(), &status, &span);
        }
        Ok(response)
    })
}

fn span<B>(request: &http::Request<B>) -> Span {
    let method = request.uri().path();
    let parent = request.headers().get(TRACEPARENT_HEADER);
    let parent = parent.and_then(|parent| parent.to_str().ok());
    // Raft's heartbeats would each start a trace, many times a second.
    if parent.is_none() && method.contains(".RaftPeer/") {
        return Span::none();
    }
    let span = debug_span!("rpc", method, status = Empty);
    if let Some(parent) = parent {
        telemetry::set_parent(&span, parent);
    }
    span
}

/// Logs a call whose code corresponds to a 5xx status. Codes that every failover causes are no
/// warnings.
fn log_failure(method: &str, status: &Status, span: &Span) {
    let (code, cause) = (status.code(), status.message());
    let is_internal = matches!(code, Code::Internal | Code::Unknown | Code::DataLoss);
    if !is_internal && !matches!(code, Code::Unavailable | Code::DeadlineExceeded) {
        return;
    }
    let traceparent = telemetry::traceparent(span);
    let traceparent = traceparent.as_deref();
    if is_internal {
        warn!(method, ?code, cause, traceparent, "a call failed");
    } else {
        info!(method, ?code, cause, traceparent, "a call failed");
    }
}
