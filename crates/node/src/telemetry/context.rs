//! Trace context between nodes, in the form of W3C `traceparent` headers.

use opentelemetry::Context;
use opentelemetry::propagation::{Extractor, TextMapPropagator};
use opentelemetry::trace::TraceContextExt;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use tracing::Span;
use tracing_opentelemetry::OpenTelemetrySpanExt;

/// Returns the span's trace context as a W3C `traceparent`. Returns `None` if traces are off or the
/// span is disabled.
pub fn traceparent(span: &Span) -> Option<String> {
    if span.is_disabled() {
        return None;
    }
    let context = span.context();
    let span = context.span();
    let span = span.span_context();
    span.is_valid().then(|| {
        let flags = span.trace_flags().to_u8();
        format!("00-{}-{}-{flags:02x}", span.trace_id(), span.span_id())
    })
}

/// Makes `span` a child of the span that a `traceparent` names. A malformed `traceparent` is
/// ignored, as W3C demands. Call this function before the span is entered.
pub fn set_parent(span: &Span, traceparent: &str) {
    if span.is_disabled() {
        return;
    }
    let context = remote_context(traceparent);
    if context.span().span_context().is_valid() {
        // Harmless: if the span has started or traces are off, the trace is only split here.
        let _ = span.set_parent(context);
    }
}

fn remote_context(traceparent: &str) -> Context {
    struct TraceparentExtractor<'a>(&'a str);
    impl Extractor for TraceparentExtractor<'_> {
        fn get(&self, key: &str) -> Option<&str> {
            (key == "traceparent").then_some(self.0)
        }

        fn keys(&self) -> Vec<&str> {
            vec!["traceparent"]
        }
    }
    TraceContextPropagator::new()
        .extract_with_context(&Context::new(), &TraceparentExtractor(traceparent))
}
