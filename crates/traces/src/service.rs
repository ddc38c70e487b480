//! The segments of Hearth's own services.

use hearth_core::Arn;
use hearth_kit::{Context, Error};
use hearth_records::{Record, RecordBuffer, RecordStream, TraceContext, TraceHeader};
use serde_json::Value;

use crate::document::{resource_document, set_flags, set_position};
use crate::segment;

/// A service's segment that has started.
#[derive(Debug)]
pub struct ServiceSegment {
    /// The context for the service's work. Its trace header names this segment as the parent.
    pub cx: Context,
    trace: TraceContext,
    start_ms: u64,
}

impl ServiceSegment {
    /// Starts a segment if the request's trace is sampled.
    pub fn if_sampled(cx: &Context) -> Option<Box<Self>> {
        let header = TraceHeader::parse(&cx.request.trace_id);
        let is_sampled = header.root.is_some() && header.sampled == Some(true);
        is_sampled.then(|| Self::start(cx, header, true))
    }

    /// Starts a segment with the service's own sampling decision. The header must have a root.
    pub fn start(cx: &Context, header: TraceHeader<'_>, sampled: bool) -> Box<Self> {
        let mut id = [0; 8];
        cx.platform.fill_random(&mut id);
        let (id, mut cx) = (u64::from_le_bytes(id), cx.clone());
        cx.request.trace_id = header.for_children(id, sampled);
        Box::new(Self {
            trace: header.context(id, sampled),
            start_ms: cx.platform.unix_ms(),
            cx,
        })
    }

    /// Returns the id of the trace.
    pub fn trace_id(&self) -> &str {
        &self.trace.trace_id
    }

    /// Records the segment of a topic or a bus.
    pub fn finish_for_resource(&self, arn: &str, result: &Result<(), Error>) {
        let status = result
            .as_ref()
            .map_or_else(|error| error.status().as_u16(), |()| 200);
        self.finish(status, || {
            resource_document(Arn::parts(arn).service, Some(arn))
        });
    }

    /// Records the segment if it is sampled. `describe` returns an object with its name and details.
    pub fn finish(&self, status: u16, describe: impl FnOnce() -> Value) {
        let buffer = self.cx.platform.parts().get::<RecordBuffer>();
        let Some(buffer) = buffer.filter(|_| self.trace.sampled) else {
            return;
        };
        let (mut document, now_ms) = (describe(), self.cx.platform.unix_ms());
        // The end is rounded up, so that the segment encloses children with a finer clock.
        let duration_ms = now_ms.saturating_sub(self.start_ms) + 1;
        set_position(
            &mut document,
            &self.trace,
            self.start_ms * 1_000,
            duration_ms * 1_000,
        );
        set_flags(&mut document, status.into());
        document["http"]["response"]["status"] = status.into();
        document["aws"]["request_id"] = self.cx.request.id.as_str().into();
        let span = segment::record(document, now_ms);
        if let Ok(span) = span.inspect_err(|error| tracing::debug!(%error, "a segment was dropped"))
        {
            let record = Record::Span(Box::new(span));
            buffer.push(self.cx.account(), &RecordStream::without_function(), record);
        }
    }
}
