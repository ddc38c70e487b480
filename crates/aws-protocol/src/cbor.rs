//! `application/x-amz-cbor-1.1`: awsJson1.1 documents in CBOR, as used by the Java SDKs. Blobs are
//! raw bytes, not base64. Under the timestamp tag, AWS counts milliseconds, not seconds:
//! <https://github.com/aws/aws-sdk-java-v2/issues/4661>

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ciborium::Value as Cbor;
use hearth_bounded::json::{ARRAY_BYTES, ELEMENT_BYTES, OBJECT_BYTES};
use hearth_bounded::memory_limit;
use http::HeaderMap;
use serde_json::Value;

use crate::error::ApiError;
use crate::types::Timestamp;

pub const CONTENT_TYPE: &str = "application/x-amz-cbor-1.1";

/// The CBOR tag for timestamps.
const TIME: u64 = 1;
const NANOS_PER_MILLI: i128 = 1_000_000;
/// The maximum nesting depth, as in JSON.
const DEPTH_MAX: usize = 128;
/// The estimated memory overhead of a parsed string in bytes, including its share of the overhead
/// of an object member.
const STRING_BYTES: usize = 48;

/// Whether the body of a request is in CBOR.
#[must_use]
pub fn is_cbor_request(headers: &HeaderMap) -> bool {
    let sent = headers.get(http::header::CONTENT_TYPE);
    sent.is_some_and(|value| value.as_bytes().starts_with(CONTENT_TYPE.as_bytes()))
}

/// Converts a CBOR document to the equivalent awsJson1.1 value. Returns `None` if it cannot be
/// parsed.
#[must_use]
pub fn read(document: &[u8]) -> Option<Value> {
    json(parse(document).ok()?, millis_to_seconds)
}

/// Parses a document within the limits on memory and depth.
pub(crate) fn parse(document: &[u8]) -> Result<Cbor, ApiError> {
    if parsed_size(document) > memory_limit(document.len()) {
        return Err(ApiError::too_many_values());
    }
    ciborium::de::from_reader_with_recursion_limit(document, DEPTH_MAX).map_err(|_| malformed())
}

pub(crate) fn malformed() -> ApiError {
    ApiError::serialization("The body is not valid CBOR.")
}

/// Estimates the memory that a CBOR document takes once parsed into a JSON value, by scanning only
/// its item headers (RFC 8949, 3).
pub(crate) fn parsed_size(document: &[u8]) -> usize {
    let limit = memory_limit(document.len());
    let (mut size, mut rest) = (0, document);
    while let Some((first, after)) = rest.split_first().filter(|_| size <= limit) {
        let (major, short) = (first >> 5, first & 0x1f);
        let (width, start) = match short {
            0..24 => (0, u64::from(short)),
            24..28 => (1 << (short - 24), 0),
            _ => (0, 0),
        };
        let (argument, after) = after.split_at(after.len().min(width));
        let argument = argument
            .iter()
            .fold(start, |n, byte| (n << 8) | u64::from(*byte));
        let length = usize::try_from(argument).map_or(after.len(), |n| n.min(after.len()));
        // A byte string (major type 2) counts three times its length, because it is briefly held in
        // base64 as well.
        let (skipped, bytes) = match major {
            2 => (length, STRING_BYTES + 3 * length),
            3 => (length, STRING_BYTES + length),
            4 => (0, ARRAY_BYTES),
            5 => (0, OBJECT_BYTES),
            _ => (0, 0),
        };
        size += ELEMENT_BYTES + bytes;
        rest = &after[skipped..];
    }
    size
}

/// Converts a timestamp from milliseconds to seconds.
fn millis_to_seconds(time: Cbor) -> Option<Value> {
    let millis = time.as_integer()?.try_into().ok()?;
    // Harmless: after `None`, the caller rejects the document.
    serde_json::to_value(Timestamp::from_unix_ms(millis)?).ok()
}

/// Returns a value as JSON, with bytes in base64. `time` converts tagged timestamps.
pub(crate) fn json(value: Cbor, time: fn(Cbor) -> Option<Value>) -> Option<Value> {
    let json = |value| json(value, time);
    Some(match value {
        Cbor::Null => Value::Null,
        Cbor::Bool(value) => value.into(),
        Cbor::Integer(number) => i64::try_from(number).ok()?.into(),
        Cbor::Float(number) => number.into(),
        Cbor::Text(text) => text.into(),
        Cbor::Bytes(bytes) => STANDARD.encode(bytes).into(),
        Cbor::Tag(TIME, value) => time(*value)?,
        Cbor::Array(all) => Value::Array(all.into_iter().map(json).collect::<Option<_>>()?),
        Cbor::Map(members) => {
            let members = members.into_iter();
            // Harmless: after `None`, the caller rejects the document.
            let members =
                members.map(|(name, member)| Some((name.into_text().ok()?, json(member)?)));
            Value::Object(members.collect::<Option<_>>()?)
        }
        _ => return None,
    })
}

/// Encodes an awsJson1.1 document as CBOR. Members whose name equals the `blob` argument are
/// encoded as byte strings, and members whose names end with `Timestamp` as timestamps.
#[must_use]
pub fn write(document: &Value, blob: &str) -> Vec<u8> {
    let mut out = Vec::new();
    ciborium::into_writer(&cbor(document, "", blob), &mut out).expect("a vector accepts all bytes");
    out
}

fn cbor(value: &Value, name: &str, blob: &str) -> Cbor {
    match value {
        Value::Null => Cbor::Null,
        Value::Bool(value) => Cbor::Bool(*value),
        Value::Number(number) => match (number.as_i64(), number.as_f64()) {
            (_, Some(seconds)) if name.ends_with("Timestamp") => {
                let time = Timestamp::from_seconds(seconds);
                let millis = time.map_or(0, |time| time.0.unix_timestamp_nanos() / NANOS_PER_MILLI);
                let millis = i64::try_from(millis).expect("a year has at most six digits");
                Cbor::Tag(TIME, Box::new(Cbor::Integer(millis.into())))
            }
            (Some(number), _) => Cbor::Integer(number.into()),
            (None, number) => Cbor::Float(number.unwrap_or_default()),
        },
        Value::String(text) if name == blob => match STANDARD.decode(text) {
            Ok(bytes) => Cbor::Bytes(bytes),
            // Harmless: the text is passed on unchanged, so the client sees the wrong type.
            Err(_) => Cbor::Text(text.clone()),
        },
        Value::String(text) => Cbor::Text(text.clone()),
        Value::Array(all) => Cbor::Array(all.iter().map(|one| cbor(one, name, blob)).collect()),
        Value::Object(members) => {
            let members = members.iter();
            let written = members.map(|(name, value)| {
                let value = cbor(value, name, blob);
                (Cbor::Text(name.clone()), value)
            });
            Cbor::Map(written.collect())
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn documents_keep_their_types() {
        let document = json!({
            "Records": [{"Data": "AP8H", "PartitionKey": "AP8H", "ArrivalTimestamp": 1_700_000_000.123}],
            "MillisBehindLatest": 0,
            "Next": null,
        });
        let written = write(&document, "Data");
        assert_eq!(read(&written).unwrap(), document);
        let has = |part: &[u8]| written.windows(part.len()).any(|window| window == part);
        assert!(has(b"\x64Data\x43\x00\xff\x07"));
        assert!(has(b"\x6cPartitionKey\x64AP8H"));
        // The expected encoding is the timestamp tag, followed by the milliseconds as an integer of
        // eight bytes.
        let millis = 1_700_000_000_123_u64.to_be_bytes();
        assert!(has(&[&b"\xc1\x1b"[..], &millis].concat()));
    }

    #[test]
    fn parts_without_lengths_are_read_and_broken_documents_are_not() {
        let open = b"\xbf\x64Data\x5f\x41\x00\x42\xff\x07\xff\xff";
        assert_eq!(read(open), Some(json!({"Data": "AP8H"})));
        let nested = [0x81; 100_000];
        for broken in [
            &b""[..],
            b"\xa1",
            b"\xa1\x01\x02",
            b"\x9b\xff\xff\xff\xff\xff\xff\xff\xff",
            &nested,
        ] {
            assert_eq!(read(broken), None);
        }
    }
}
