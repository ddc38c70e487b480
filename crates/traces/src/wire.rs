//! Checks the memory that an OTLP request needs before it is decoded. Two bytes of protobuf can
//! stand for a structure of hundreds of bytes.

use hearth_core::bounded::{Allowance, memory_limit};
use prost::encoding::{WireType, decode_key, decode_varint};

use crate::SpanError;

/// The limit is low enough that the span's JSON can be parsed again.
const DEPTH_MAX: usize = 32;

/// The messages of `ExportTraceServiceRequest` that contain repeated fields.
#[derive(Clone, Copy)]
enum Message {
    Request,
    ResourceSpans,
    Resource,
    EntityRef,
    ScopeSpans,
    ScopeOrEvent,
    Span,
    Link,
    KeyValue,
    AnyValue,
    Array,
    KeyValueList,
}

impl Message {
    fn field(self, number: u32) -> Option<Self> {
        Some(match (self, number) {
            (Self::Request, 1) => Self::ResourceSpans,
            (Self::ResourceSpans, 1) => Self::Resource,
            (Self::ResourceSpans, 2) => Self::ScopeSpans,
            (Self::Resource, 3) => Self::EntityRef,
            (Self::ScopeSpans, 1) | (Self::Span, 11) => Self::ScopeOrEvent,
            (Self::ScopeSpans, 2) => Self::Span,
            (Self::Span, 13) => Self::Link,
            (Self::Resource | Self::KeyValueList, 1)
            | (Self::ScopeOrEvent, 3)
            | (Self::Span, 9)
            | (Self::Link, 4) => Self::KeyValue,
            (Self::KeyValue, 2) | (Self::Array, 1) => Self::AnyValue,
            (Self::AnyValue, 5) => Self::Array,
            (Self::AnyValue, 6) => Self::KeyValueList,
            _ => return None,
        })
    }
}

/// Checks a request in protobuf.
pub(crate) fn check_protobuf(request: &[u8]) -> Result<(), SpanError> {
    let memory = Allowance::new(memory_limit(request.len()));
    visit(Message::Request, request, 0, &memory)
}

/// Checks a request in JSON, where `{}` can stand for a span.
pub(crate) fn check_json(request: &[u8]) -> Result<(), SpanError> {
    let objects = request.iter().filter(|byte| **byte == b'{').count();
    let fits = objects * 256 <= memory_limit(request.len());
    fits.then_some(()).ok_or(SpanError::TooLarge)
}

fn visit(
    message: Message,
    mut bytes: &[u8],
    depth: usize,
    memory: &Allowance,
) -> Result<(), SpanError> {
    while !bytes.is_empty() {
        let (number, content) = next_field(&mut bytes).ok_or(SpanError::ParseError)?;
        let inner = message.field(number);
        let size = match inner {
            None | Some(Message::AnyValue) => 32,
            Some(Message::KeyValue) => 96,
            Some(_) => 512,
        };
        if depth > DEPTH_MAX || memory.spend(size).is_err() {
            return Err(SpanError::TooLarge);
        }
        if let Some(inner) = inner {
            visit(inner, content, depth + 1, memory)?;
        }
    }
    Ok(())
}

/// Removes the first field, and returns its number and its bytes.
// Harmless: The caller returns `None` as `ParseError`.
fn next_field<'a>(bytes: &mut &'a [u8]) -> Option<(u32, &'a [u8])> {
    let (number, wire_type) = decode_key(bytes).ok()?;
    let length = match wire_type {
        WireType::Varint => decode_varint(bytes).map(|_| 0).ok()?,
        WireType::ThirtyTwoBit => 4,
        WireType::SixtyFourBit => 8,
        WireType::LengthDelimited => usize::try_from(decode_varint(bytes).ok()?).ok()?,
        WireType::StartGroup | WireType::EndGroup => return None,
    };
    Some((number, bytes.split_off(..length)?))
}
