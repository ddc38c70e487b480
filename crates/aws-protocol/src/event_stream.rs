//! Event streams: the framing of a response in several messages
//! (`application/vnd.amazon.eventstream`).
//!
//! Each message has a prelude (total length, length of the headers, CRC32 of both), headers, a
//! payload and a CRC32 of all of the message. Numbers are big-endian.

use bytes::{BufMut as _, Bytes, BytesMut};
use serde::Serialize;

/// The content type of an event stream response.
pub const CONTENT_TYPE: &str = "application/vnd.amazon.eventstream";

/// The content type of a message with a document as its payload.
const JSON: &str = "application/json";
/// The type code of an event stream header whose value is a string.
const STRING: u8 = 7;
/// The bytes of the length fields and the CRC of a prelude.
const PRELUDE_BYTES: usize = 12;
const FRAMING_BYTES: usize = PRELUDE_BYTES + 4;

/// Encodes an event whose payload is raw bytes, for an event shape that binds a blob member to the
/// payload.
#[must_use]
pub fn bytes_event(event_type: &str, payload: &[u8]) -> Bytes {
    event(event_type, "application/octet-stream", payload)
}

/// Returns a message with a document as its payload.
#[must_use]
pub fn json_event<T: Serialize>(event_type: &str, document: &T) -> Bytes {
    let payload = serde_json::to_vec(document).expect("shapes have no failing serializers");
    event(event_type, JSON, &payload)
}

/// Encodes the `initial-response` message with which an event stream starts in an RPC protocol. It
/// would carry the output's members other than the stream, but is empty because there are none.
#[must_use]
pub fn initial_response() -> Bytes {
    event("initial-response", JSON, b"{}")
}

/// Encodes the message that ends an event stream with one of the API model's exceptions.
#[must_use]
pub fn exception<T: Serialize>(exception_type: &str, document: &T) -> Bytes {
    let payload = serde_json::to_vec(document).expect("shapes have no failing serializers");
    message(
        &[
            (":exception-type", exception_type),
            (":content-type", JSON),
            (":message-type", "exception"),
        ],
        &payload,
    )
}

/// Encodes an event message with the given event type, content type and payload.
#[must_use]
pub fn event(event_type: &str, content_type: &str, payload: &[u8]) -> Bytes {
    message(
        &[
            (":event-type", event_type),
            (":content-type", content_type),
            (":message-type", "event"),
        ],
        payload,
    )
}

/// Frames one event stream message. Header names must have at most 255 bytes, and values at most 32
/// KiB. All callers satisfy that, because they pass only literals or names from the API model.
fn message(headers: &[(&str, &str)], payload: &[u8]) -> Bytes {
    let headers_len: usize = headers
        .iter()
        .map(|(name, value)| name.len() + value.len() + 4)
        .sum();
    let total = FRAMING_BYTES + headers_len + payload.len();
    let mut out = BytesMut::with_capacity(total);
    out.put_u32(length(total));
    out.put_u32(length(headers_len));
    out.put_u32(crc32fast::hash(&out));
    for (name, value) in headers {
        out.put_u8(u8::try_from(name.len()).unwrap_or(u8::MAX));
        out.put_slice(name.as_bytes());
        out.put_u8(STRING);
        out.put_u16(u16::try_from(value.len()).unwrap_or(u16::MAX));
        out.put_slice(value.as_bytes());
    }
    out.put_slice(payload);
    out.put_u32(crc32fast::hash(&out));
    out.freeze()
}

fn length(bytes: usize) -> u32 {
    u32::try_from(bytes).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The test parses the message as botocore does (`botocore.eventstream.EventStreamMessage`).
    #[test]
    fn a_message_is_framed_as_the_clients_read_it() {
        let message = bytes_event("PayloadChunk", b"hi");
        let number = |at: usize| u32::from_be_bytes(message[at..at + 4].try_into().unwrap());
        let end = message.len() - 4;
        assert_eq!(number(0) as usize, message.len());
        assert_eq!(number(8), crc32fast::hash(&message[..8]));
        assert_eq!(number(end), crc32fast::hash(&message[..end]));
        let headers = &message[PRELUDE_BYTES..PRELUDE_BYTES + number(4) as usize];
        assert!(headers.starts_with(b"\x0b:event-type\x07\x00\x0cPayloadChunk"));
        assert!(headers.ends_with(b"\x0d:message-type\x07\x00\x05event"));
        assert_eq!(&message[PRELUDE_BYTES + headers.len()..end], b"hi");
    }
}
