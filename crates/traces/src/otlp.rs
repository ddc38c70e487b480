//! OTLP's export requests and responses: <https://opentelemetry.io/docs/specs/otlp/>. The stored
//! document of a span is the JSON of a `ResourceSpans` with only this span.

use hearth_core::bounded::{Allowance, memory_limit};
use hearth_records::{SpanFormat, SpanRecord};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTracePartialSuccess, ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::common::v1::{AnyValue, KeyValue, any_value};
use opentelemetry_proto::tonic::trace::v1::status::StatusCode;
use opentelemetry_proto::tonic::trace::v1::{ResourceSpans, ScopeSpans, Span};
use prost::Message as _;
use serde_json::{Map, Value};

use crate::{
    DOCUMENT_MAX_BYTES, NAME_MAX_BYTES, ParsedSpans, SpanError, check_time, summarize, truncate,
    wire,
};

/// The path of OTLP/HTTP.
pub const PATH: &str = "/v1/traces";
/// The limits of a request, as at CloudWatch's OTLP endpoint. The size is that after decompression.
pub const REQUEST_MAX_BYTES: usize = 5 << 20;
const SPANS_MAX: usize = 10_000;

/// The encoding of a request and its response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoding {
    Protobuf,
    Json,
}

impl Encoding {
    /// Returns the encoding that a `Content-Type` names.
    pub fn from_content_type(value: &[u8]) -> Option<Self> {
        let mut all = [Self::Protobuf, Self::Json].into_iter();
        all.find(|one| value.starts_with(one.content_type().as_bytes()))
    }

    pub fn content_type(self) -> &'static str {
        match self {
            Self::Protobuf => "application/x-protobuf",
            Self::Json => "application/json",
        }
    }
}

/// Parses an export request.
///
/// # Errors
/// The request as a whole is not valid, or exceeds a limit.
pub fn parse(body: &[u8], encoding: Encoding, now_ms: u64) -> Result<ParsedSpans, SpanError> {
    if body.len() > REQUEST_MAX_BYTES {
        return Err(SpanError::TooLarge);
    }
    let request = match encoding {
        Encoding::Protobuf => {
            wire::check_protobuf(body)?;
            ExportTraceServiceRequest::decode(body).ok()
        }
        Encoding::Json => {
            wire::check_json(body)?;
            // Harmless: `None` is returned as `ParseError` below.
            hearth_core::json::from_slice(body).ok()
        }
    };
    // Each document repeats the resource, so the output needs a limit of its own.
    let output = Allowance::new(memory_limit(body.len()).min(body.len() * 64));
    let count = Allowance::new(SPANS_MAX);
    let mut parsed = ParsedSpans::default();
    for mut single in request.ok_or(SpanError::ParseError)?.resource_spans {
        for scope in std::mem::take(&mut single.scope_spans) {
            let ScopeSpans {
                scope,
                spans,
                schema_url,
            } = scope;
            single.scope_spans = vec![ScopeSpans {
                scope,
                spans: Vec::new(),
                schema_url,
            }];
            for span in spans {
                single.scope_spans[0].spans = vec![span];
                let document = serde_json::to_string(&single).map_err(|_| SpanError::ParseError)?;
                let spent = count.spend(1).and_then(|()| output.spend(document.len()));
                spent.map_err(|_| SpanError::TooLarge)?;
                match record(&single.scope_spans[0].spans[0], document, now_ms) {
                    Ok(span) => parsed.spans.push(span),
                    Err(error) => parsed.rejected.push(error),
                }
            }
        }
    }
    Ok(parsed)
}

/// Returns the body of the response to a request that was parsed.
pub fn response(rejected: &[SpanError], encoding: Encoding) -> Vec<u8> {
    let partial_success = rejected.first().map(|error| ExportTracePartialSuccess {
        rejected_spans: i64::try_from(rejected.len()).unwrap_or(i64::MAX),
        error_message: error.to_string(),
    });
    let response = ExportTraceServiceResponse { partial_success };
    match encoding {
        Encoding::Protobuf => response.encode_to_vec(),
        Encoding::Json if rejected.is_empty() => b"{}".to_vec(),
        Encoding::Json => serde_json::to_vec(&response).expect("a count and a text serialize"),
    }
}

fn record(span: &Span, document: String, now_ms: u64) -> Result<SpanRecord, SpanError> {
    if document.len() > DOCUMENT_MAX_BYTES {
        return Err(SpanError::TooLarge);
    }
    let start_time_us = check_time(span.start_time_unix_nano / 1_000, now_ms)?;
    let end_time_us = check_time(span.end_time_unix_nano / 1_000, now_ms)?;
    let exception = exception(span).into_iter().flatten();
    let exception =
        exception.filter(|(key, _)| key.ends_with(".type") || key.ends_with(".message"));
    Ok(SpanRecord {
        trace_id: trace_id(&span.trace_id).ok_or(SpanError::InvalidTraceId)?,
        span_id: hex_id(&span.span_id, 8).ok_or(SpanError::InvalidId)?,
        parent_span_id: hex_id(&span.parent_span_id, 8),
        name: truncate(&span.name, NAME_MAX_BYTES).to_owned(),
        start_time_us,
        duration_us: end_time_us.saturating_sub(start_time_us).max(1),
        failed: span
            .status
            .as_ref()
            .is_some_and(|status| status.code() == StatusCode::Error),
        function_name: None,
        attributes: summarize(exception.chain(to_map(&span.attributes))),
        format: SpanFormat::Otlp,
        document,
    })
}

fn hex_id(id: &[u8], length: usize) -> Option<String> {
    (id.len() == length && id.iter().any(|byte| *byte != 0)).then(|| hex::encode(id))
}

/// Converts a trace id to X-Ray's format.
fn trace_id(id: &[u8]) -> Option<String> {
    hex_id(id, 16).map(|id| format!("1-{}-{}", &id[..8], &id[8..]))
}

/// Parses the document of a span that arrived as OTLP.
pub(crate) fn stored(span: &SpanRecord) -> Option<ResourceSpans> {
    // Harmless: `parse` serialized the document from this type, within the parser's limits.
    hearth_core::json::from_str(&span.document).ok()
}

/// Returns the attributes of the first exception that a span recorded.
pub(crate) fn exception(span: &Span) -> Option<Map<String, Value>> {
    let event = span.events.iter().find(|event| event.name == "exception")?;
    Some(to_map(&event.attributes))
}

pub(crate) fn to_map(attributes: &[KeyValue]) -> Map<String, Value> {
    let entry = |one: &KeyValue| Some((one.key.clone(), to_value(one.value.as_ref()?)));
    attributes.iter().filter_map(entry).collect()
}

fn to_value(value: &AnyValue) -> Value {
    match &value.value {
        Some(any_value::Value::StringValue(text)) => text.as_str().into(),
        Some(any_value::Value::BoolValue(flag)) => (*flag).into(),
        Some(any_value::Value::IntValue(number)) => (*number).into(),
        Some(any_value::Value::DoubleValue(number)) => (*number).into(),
        Some(any_value::Value::ArrayValue(list)) => list.values.iter().map(to_value).collect(),
        Some(any_value::Value::KvlistValue(list)) => to_map(&list.values).into(),
        Some(any_value::Value::BytesValue(bytes)) => hex::encode(bytes).into(),
        Some(any_value::Value::StringValueStrindex(_)) | None => Value::Null,
    }
}
