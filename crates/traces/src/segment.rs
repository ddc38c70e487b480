//! X-Ray's segment documents:
//! <https://docs.aws.amazon.com/xray/latest/devguide/xray-api-segmentdocuments.html>.

use std::time::Duration;

use hearth_records::{SpanFormat, SpanRecord, TraceHeader};
use serde_json::Value;

use crate::{DOCUMENT_MAX_BYTES, NAME_MAX_BYTES, SpanError, check_time, summarize, truncate};

/// The members of a document as JSON pointers, each with the names of its OpenTelemetry attribute.
/// The current name is first.
pub(crate) const CONVENTIONS: [(&str, &[&str]); 15] = [
    (
        "/http/request/method",
        &["http.request.method", "http.method"],
    ),
    ("/http/request/url", &["url.full", "http.url"]),
    (
        "/http/request/user_agent",
        &["user_agent.original", "http.user_agent"],
    ),
    (
        "/http/request/client_ip",
        &["client.address", "http.client_ip"],
    ),
    (
        "/http/response/status",
        &["http.response.status_code", "http.status_code"],
    ),
    ("/aws/operation", &["rpc.method"]),
    ("/aws/request_id", &["aws.request_id"]),
    ("/aws/queue_url", &["aws.sqs.queue.url"]),
    ("/aws/topic_arn", &["aws.sns.topic.arn"]),
    ("/aws/bucket_name", &["aws.s3.bucket"]),
    ("/aws/cold_start", &["faas.coldstart"]),
    ("/aws/function_version", &["faas.version"]),
    ("/sql/sanitized_query", &["db.query.text", "db.statement"]),
    ("/resource_arn", &["cloud.resource_id"]),
    ("/user", &["enduser.id"]),
];

/// Parses a document into one span for itself, and one for each nested subsegment.
///
/// # Errors
/// The document or one of its subsegments is not valid.
pub fn parse(text: &[u8], now_ms: u64) -> Result<Vec<SpanRecord>, SpanError> {
    if text.len() > DOCUMENT_MAX_BYTES {
        return Err(SpanError::TooLarge);
    }
    let root: Value = hearth_core::json::from_slice(text).map_err(|_| SpanError::ParseError)?;
    let (mut pending, mut spans) = (vec![root], Vec::new());
    while let Some(mut document) = pending.pop() {
        let members = document.as_object_mut().ok_or(SpanError::ParseError)?;
        let children = members.remove("subsegments");
        let span = record(document, now_ms)?;
        if let Some(Value::Array(children)) = children {
            for mut child in children.into_iter().filter(Value::is_object) {
                child["trace_id"] = span.trace_id.as_str().into();
                child["parent_id"] = span.span_id.as_str().into();
                child["type"] = "subsegment".into();
                pending.push(child);
            }
        }
        spans.push(span);
    }
    Ok(spans)
}

/// Validates an object without subsegments.
pub(crate) fn record(mut document: Value, now_ms: u64) -> Result<SpanRecord, SpanError> {
    for name in ["trace_id", "id", "parent_id"] {
        if let Some(Value::String(id)) = document.get_mut(name) {
            id.make_ascii_lowercase();
        }
    }
    let span_id = |name: &str| {
        let is_id = |id: &&str| id.len() == 16 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
        document[name].as_str().filter(is_id).map(str::to_owned)
    };
    let trace_id = document["trace_id"].as_str();
    let trace_id = trace_id.filter(|id| TraceHeader::start_ms(id).is_some());
    let trace_id = trace_id.ok_or(SpanError::InvalidTraceId)?;
    let needs_parent = document["type"] == "subsegment" || !document["parent_id"].is_null();
    let parent = needs_parent.then(|| span_id("parent_id").ok_or(SpanError::InvalidParentId));
    let name = document["name"].as_str().ok_or(SpanError::MissingName)?;
    let time = |name: &str| {
        check_time(
            micros(&document[name]).ok_or(SpanError::InvalidTime)?,
            now_ms,
        )
    };
    let start_time_us = time("start_time")?;
    let duration_us = if document["in_progress"] == true && document["end_time"].is_null() {
        0
    } else {
        // A complete span is always longer than its earlier form, so readers keep the longest.
        time("end_time")?.saturating_sub(start_time_us).max(1)
    };
    Ok(SpanRecord {
        trace_id: trace_id.to_owned(),
        span_id: span_id("id").ok_or(SpanError::InvalidId)?,
        parent_span_id: parent.transpose()?,
        name: truncate(name, NAME_MAX_BYTES).to_owned(),
        start_time_us,
        duration_us,
        failed: has_failed(&document),
        function_name: None,
        attributes: summarize(attributes(&document)),
        format: SpanFormat::XRay,
        document: document.to_string(),
    })
}

/// Converts a document's time to microseconds.
pub fn micros(seconds: &Value) -> Option<u64> {
    // Harmless: It fails only for a number that is not a valid time, which `None` says.
    let time = Duration::try_from_secs_f64(seconds.as_f64()?).ok()?;
    u64::try_from((time.as_nanos() + 500) / 1_000).ok()
}

pub(crate) fn has_failed(document: &Value) -> bool {
    ["error", "fault", "throttle"]
        .iter()
        .any(|flag| document[flag] == true)
}

/// Returns a document's members as attributes. Metadata is left out, because the Powertools tracer
/// puts whole responses there.
pub(crate) fn attributes(document: &Value) -> impl Iterator<Item = (String, Value)> {
    let known = CONVENTIONS
        .iter()
        .map(|(pointer, names)| (*pointer, names[0]));
    let known = known.chain([
        ("/origin", "aws.xray.origin"),
        ("/cause/exceptions/0/type", "exception.type"),
        ("/cause/exceptions/0/message", "exception.message"),
    ]);
    let known = known.filter_map(|(pointer, name)| Some((name, document.pointer(pointer)?)));
    let annotations = document["annotations"].as_object().into_iter().flatten();
    known
        .chain(annotations.map(|(key, value)| (key.as_str(), value)))
        .filter(|(_, value)| !value.is_null())
        .map(|(key, value)| (key.to_owned(), value.clone()))
}
