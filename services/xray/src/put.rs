//! Spans from clients. They are acknowledged once they are in the gateway's buffer.

use hearth_kit::{Context, Error};
use hearth_records::{Record, RecordBuffer, RecordStream, SpanRecord};
use hearth_traces::otlp::{self, Encoding};
use hearth_traces::{DOCUMENT_MAX_BYTES, segment};
use serde_json::Value;

use crate::invalid;
use crate::model::{
    PutTelemetryRecordsRequest, PutTelemetryRecordsResult, PutTraceSegmentsRequest,
    PutTraceSegmentsResult, UnprocessedTraceSegment, codes,
};

/// The operation whose permission `POST /v1/traces` needs.
pub const OTLP_OPERATION: &str = "PutTraceSegments";
/// The limit is Hearth's own. The daemon sends 50 documents at a time.
const DOCUMENTS_MAX: usize = 1_000;

/// A client may repeat a throttled request, because readers ignore duplicates.
fn store(cx: &Context, spans: Vec<SpanRecord>) -> Result<(), Error> {
    let (buffer, stream) = (cx.part::<RecordBuffer>(), RecordStream::without_function());
    for span in spans {
        if !buffer.push(cx.account(), &stream, Record::Span(Box::new(span))) {
            return Err(Error::new(codes::THROTTLED, "Rate exceeded"));
        }
    }
    Ok(())
}

pub(crate) async fn put_trace_segments(
    cx: &Context,
    input: PutTraceSegmentsRequest,
) -> Result<PutTraceSegmentsResult, Error> {
    if input.trace_segment_documents.len() > DOCUMENTS_MAX {
        return Err(invalid(format!(
            "A request can have {DOCUMENTS_MAX} documents at most."
        )));
    }
    let mut unprocessed = Vec::new();
    for text in &input.trace_segment_documents {
        match segment::parse(text.as_bytes(), cx.platform.unix_ms()) {
            Ok(spans) => store(cx, spans)?,
            Err(error) => unprocessed.push(UnprocessedTraceSegment {
                id: document_id(text),
                error_code: Some(format!("{error:?}")),
                message: Some(format!("Invalid segment: {error}.")),
            }),
        }
    }
    Ok(PutTraceSegmentsResult {
        unprocessed_trace_segments: Some(unprocessed),
    })
}

fn document_id(text: &str) -> Option<String> {
    let text = Some(text).filter(|text| text.len() <= DOCUMENT_MAX_BYTES)?;
    // Harmless: the id only labels a document that is reported as unprocessed.
    let document: Value = hearth_core::json::from_str(text).ok()?;
    document["id"].as_str().map(str::to_owned)
}

/// Handles `POST /v1/traces`, and returns the body of the response.
///
/// # Errors
/// The caller lacks the permission, the request is not valid, or the buffer is full.
pub fn put_otlp(cx: &Context, body: &[u8], encoding: Encoding) -> Result<Vec<u8>, Error> {
    cx.permissions
        .check(&format!("xray:{OTLP_OPERATION}"), "*")?;
    let parsed = otlp::parse(body, encoding, cx.platform.unix_ms());
    let parsed = parsed.map_err(|error| invalid(format!("Invalid request: {error}.")))?;
    store(cx, parsed.spans)?;
    Ok(otlp::response(&parsed.rejected, encoding))
}

/// Discards the daemon's own statistics. No operation of X-Ray reads them.
pub(crate) async fn put_telemetry_records(
    _: &Context,
    _: PutTelemetryRecordsRequest,
) -> Result<PutTelemetryRecordsResult, Error> {
    Ok(PutTelemetryRecordsResult {})
}
