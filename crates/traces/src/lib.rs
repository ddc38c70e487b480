//! The formats of traces (docs/internals/adr/0054). Each span is stored as one record, in the format
//! in which it arrived, and is converted when it is read or exported.
//!
//! - [`segment`], [`otlp`], [`parse_datagram`]: parsers for untrusted spans.
//! - [`to_document`], [`to_otlp`]: any record as an X-Ray document, or as an OTLP span.
//! - [`ServiceSegment`]: the segment of one of Hearth's services.
//! - [`Exporter`]: the queue for the operator's collector. It is the only part that does IO.

mod document;
mod export;
pub mod otlp;
pub mod segment;
mod service;
mod to_otlp;
mod wire;

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
pub use document::{resource_document, seconds, to_document};
pub use export::Exporter;
use hearth_records::{SpanRecord, mask_text};
use serde_json::Value;
pub use service::ServiceSegment;
pub use to_otlp::to_otlp;

/// X-Ray's limit for a segment document. It applies to an OTLP span too.
pub const DOCUMENT_MAX_BYTES: usize = 64 << 10;
const NAME_MAX_BYTES: usize = 250;
/// The limits of the attributes that the console shows. The document has all of them.
const ATTRIBUTES_MAX: usize = 32;
const ATTRIBUTE_MAX_BYTES: usize = 256;
/// The accepted times of a span, as at CloudWatch's OTLP endpoint.
const AGE_MAX_MS: u64 = 14 * 24 * 3_600_000;
const FUTURE_MAX_MS: u64 = 2 * 3_600_000;

/// The reason why a span or a request is rejected. No message quotes the input.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SpanError {
    #[error("the data cannot be parsed")]
    ParseError,
    #[error("the data is too large or too complex")]
    TooLarge,
    #[error("the trace id is missing or not valid")]
    InvalidTraceId,
    #[error("the id is missing or not valid")]
    InvalidId,
    #[error("the parent id is missing or not valid")]
    InvalidParentId,
    #[error("the name is missing")]
    MissingName,
    #[error("a time is missing, more than 14 days ago, or more than 2 hours ahead")]
    InvalidTime,
}

/// The valid spans of a request, and the errors of the others.
#[derive(Debug, Default)]
pub struct ParsedSpans {
    pub spans: Vec<SpanRecord>,
    pub rejected: Vec<SpanError>,
}

/// Parses a datagram for the X-Ray daemon: a header line, and then a segment document. AWS's
/// OpenTelemetry distribution sends OTLP in base64 instead, after `T1S`, or `T1U` if not sampled.
///
/// # Errors
/// The datagram is neither.
pub fn parse_datagram(datagram: &[u8], now_ms: u64) -> Result<ParsedSpans, SpanError> {
    let mut lines = datagram.splitn(2, |byte| *byte == b'\n');
    let header = hearth_core::json::from_slice::<Value>(lines.next().unwrap_or_default());
    let is_known = header.is_ok_and(|header| header["format"] == "json" && header["version"] == 1);
    match lines.next().filter(|_| is_known) {
        None => Err(SpanError::ParseError),
        Some([b'T', b'1', b'U', ..]) => Ok(ParsedSpans::default()),
        Some([b'T', b'1', b'S', encoded @ ..]) => {
            let request = STANDARD.decode(encoded.trim_ascii());
            let request = request.map_err(|_| SpanError::ParseError)?;
            otlp::parse(&request, otlp::Encoding::Protobuf, now_ms)
        }
        Some(document) => Ok(ParsedSpans {
            spans: segment::parse(document, now_ms)?,
            rejected: Vec::new(),
        }),
    }
}

fn check_time(time_us: u64, now_ms: u64) -> Result<u64, SpanError> {
    let accepted = now_ms.saturating_sub(AGE_MAX_MS)..=now_ms + FUTURE_MAX_MS;
    let is_accepted = accepted.contains(&(time_us / 1_000));
    is_accepted.then_some(time_us).ok_or(SpanError::InvalidTime)
}

fn truncate(text: &str, max_bytes: usize) -> &str {
    &text[..text.floor_char_boundary(max_bytes)]
}

/// Returns the attributes for the console: few, short, and with secrets masked.
fn summarize(attributes: impl IntoIterator<Item = (String, Value)>) -> BTreeMap<String, String> {
    let summarize = |(key, value): (String, Value)| {
        let key = truncate(&key, NAME_MAX_BYTES);
        let text = match value {
            Value::String(text) => text,
            other => other.to_string(),
        };
        let probe = format!("{key}=x");
        let text = if mask_text(&probe) == probe {
            mask_text(truncate(&text, ATTRIBUTE_MAX_BYTES)).into_owned()
        } else {
            "****".to_owned()
        };
        (key.to_owned(), text)
    };
    let first = attributes.into_iter().take(ATTRIBUTES_MAX);
    first.map(summarize).collect()
}

#[cfg(test)]
mod tests;
