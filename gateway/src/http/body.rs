//! Reads request bodies, with limits on size, idle time and the memory that all bodies share. This
//! module also builds the responses for bodies that exceed a limit. Per-operation limits are in
//! `hearth_kit::Service::body_limit`.

use std::io::Read as _;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use flate2::read::MultiGzDecoder;
use hearth_aws_protocol::ApiError;
use hearth_aws_protocol::model::Model;
use hearth_core::bounded::memory_limit;
use hearth_lambda::codes;
use hearth_routing::{Budget, BudgetShare};
use http::HeaderMap;
use http::header::CONTENT_ENCODING;
use http::request::Parts;
use http_body_util::BodyExt;
use hyper::body::Body;

/// The maximum number of bytes that are read and discarded from the body of a rejected request.
/// Without this draining, a client that sends its whole body before it reads would get a connection
/// reset instead of the response.
const DRAIN_MAX_BYTES: u64 = 80 << 20;
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// The idle timeout for draining a rejected body. A client that is silent for this long is waiting
/// for the response, or has disconnected.
const DRAIN_IDLE: Duration = Duration::from_millis(200);

/// The maximum number of bytes that decompression may add to a body. It is sized for PutMetricData,
/// the operation that SDKs compress, whose largest input has about 3 MB.
const INFLATION_MAX_BYTES: usize = 3 << 20;

/// The body of a request, from a connection or from `in_process`.
pub(super) trait RequestBody: Body<Data = Bytes> + Unpin {}

impl<B: Body<Data = Bytes> + Unpin> RequestBody for B {}

#[derive(Clone, Copy, Debug)]
pub(super) struct BodyLimits {
    pub(super) max_bytes: usize,
    pub(super) idle: Duration,
    pub(super) total: Duration,
}

/// Bytes together with their memory reservation.
struct BudgetedBytes {
    bytes: Bytes,
    _memory: BudgetShare,
}

impl AsRef<[u8]> for BudgetedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Ties a memory reservation to bytes, so that it is released when their last clone is dropped.
/// This matters for invocation payloads, which may live on after the response has started.
pub(super) fn counted(memory: BudgetShare, bytes: Bytes) -> Bytes {
    if bytes.is_empty() {
        return bytes;
    }
    Bytes::from_owner(BudgetedBytes {
        bytes,
        _memory: memory,
    })
}

/// The reason why a body was not read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BodyError {
    TooLarge,
    /// The declared length is over the limit. Nothing of the body was read.
    DeclaredTooLarge,
    /// The client was silent or slow for too long.
    Slow,
    /// The connection closed, or the framing was broken.
    Truncated,
    /// The memory budget that all bodies share is exhausted.
    NoMemory,
}

impl BodyError {
    /// Returns the error. `too_large` is the message for a body over its limit.
    pub(super) fn into_api_error(self, too_large: String) -> ApiError {
        match self {
            Self::TooLarge | Self::DeclaredTooLarge => {
                ApiError::request_entity_too_large(too_large)
            }
            Self::Slow => ApiError::new(
                codes::REQUEST_TIMEOUT,
                "The request's body did not arrive in time.",
            ),
            Self::Truncated => ApiError::new(
                codes::INVALID_REQUEST_CONTENT,
                "The request's body ended early.",
            ),
            Self::NoMemory => {
                ApiError::service_unavailable("Too many large requests are in flight. Try again.")
                    .with_retry_after(1)
            }
        }
    }

    /// Whether the client may still be sending the body after this error. A client that sent
    /// `Expect: 100-continue` sends nothing until the body is first polled, which does not happen
    /// if the declared length is too large.
    pub(super) fn has_unread_body(self, expects_continue: bool) -> bool {
        match self {
            Self::DeclaredTooLarge => !expects_continue,
            Self::TooLarge | Self::NoMemory => true,
            Self::Slow | Self::Truncated => false,
        }
    }
}

/// Reads the whole body. Its memory counts against the budget as long as any slice of it exists.
pub(super) async fn read(
    body: &mut impl RequestBody,
    limits: BodyLimits,
    memory: &Arc<Budget>,
) -> Result<Bytes, BodyError> {
    if body.size_hint().lower() > limits.max_bytes as u64 {
        return Err(BodyError::DeclaredTooLarge);
    }
    tokio::time::timeout(limits.total, read_frames(body, limits, memory))
        .await
        .unwrap_or(Err(BodyError::Slow))
}

async fn read_frames(
    body: &mut impl RequestBody,
    limits: BodyLimits,
    memory: &Arc<Budget>,
) -> Result<Bytes, BodyError> {
    let (mut bytes, memory) = (Bytes::new(), memory.empty_share());
    let mut grown: Option<BytesMut> = None;
    while let Some(frame) = tokio::time::timeout(limits.idle, body.frame())
        .await
        .map_err(|_| BodyError::Slow)?
    {
        let frame = frame.map_err(|_| BodyError::Truncated)?;
        // Harmless: the other frames are trailers, which are not part of the body.
        let Ok(data) = frame.into_data() else {
            continue;
        };
        let so_far = grown.as_ref().map_or(bytes.len(), BytesMut::len);
        if so_far + data.len() > limits.max_bytes {
            return Err(BodyError::TooLarge);
        }
        if !memory.grow(data.len()) {
            return Err(BodyError::NoMemory);
        }
        match &mut grown {
            Some(grown) => grown.extend_from_slice(&data),
            // Most bodies come in one frame and are not copied.
            None if bytes.is_empty() => bytes = data,
            None => {
                let rest = usize::try_from(body.size_hint().lower()).unwrap_or(0);
                let mut buffer =
                    BytesMut::with_capacity(so_far + data.len() + rest.min(limits.max_bytes));
                buffer.extend_from_slice(&bytes);
                buffer.extend_from_slice(&data);
                bytes = Bytes::new();
                grown = Some(buffer);
            }
        }
    }
    if let Some(grown) = grown {
        bytes = grown.freeze();
    }
    Ok(counted(memory, bytes))
}

/// Returns the content of a body. SDKs compress the larger inputs of some operations, such as
/// PutMetricData.
pub(super) fn decompress(
    headers: &HeaderMap,
    sent: Bytes,
    max_bytes: usize,
    memory: &Arc<Budget>,
) -> Result<Bytes, BodyError> {
    if headers
        .get(CONTENT_ENCODING)
        .is_none_or(|name| name != "gzip")
    {
        return Ok(sent);
    }
    let max_bytes = max_bytes.min(sent.len() + INFLATION_MAX_BYTES);
    let (mut content, memory) = (Vec::new(), memory.empty_share());
    let mut unpacked = MultiGzDecoder::new(&sent[..]).take(max_bytes as u64 + 1);
    let read = unpacked.read_to_end(&mut content);
    read.map_err(|_| BodyError::Truncated)?;
    if content.len() > max_bytes {
        return Err(BodyError::TooLarge);
    }
    if memory.grow(content.len()) {
        Ok(counted(memory, content.into()))
    } else {
        Err(BodyError::NoMemory)
    }
}

/// Reserves memory for the parsed form of a body, before it is parsed. The reservation lasts as
/// long as the returned bytes. The allowed size depends on `sent_bytes`, the body's length before
/// decompression.
pub(super) fn reserve_parsed(
    model: &Model,
    parts: &Parts,
    content: Bytes,
    sent_bytes: usize,
    memory: &Arc<Budget>,
) -> Result<Bytes, ApiError> {
    let size = model.parsed_size(parts, &content);
    if size + content.len().saturating_sub(sent_bytes) > memory_limit(sent_bytes) {
        return Err(ApiError::too_many_values());
    }
    match memory.take(size) {
        Some(share) => Ok(counted(share, content)),
        None => Err(BodyError::NoMemory.into_api_error(String::new())),
    }
}

/// Reads and discards the rest, within limits. Returns whether the whole body was read. A request
/// over its account's share reads nothing, because it must release its `slot` at once.
pub(super) async fn drain(body: &mut impl RequestBody, slot: &BudgetShare) -> bool {
    if slot.is_rejected() {
        return false;
    }
    let draining = async {
        let mut left = DRAIN_MAX_BYTES;
        loop {
            let frame = match tokio::time::timeout(DRAIN_IDLE, body.frame()).await {
                Ok(Some(Ok(frame))) => frame,
                Ok(None) => return true,
                // Harmless: the request is already rejected, and the caller closes the connection.
                Ok(Some(Err(_))) | Err(_) => return false,
            };
            let length = frame.data_ref().map_or(0, |data| data.len() as u64);
            match left.checked_sub(length) {
                Some(less) => left = less,
                None => return false,
            }
        }
    };
    // Harmless: the result says that the body was not drained.
    tokio::time::timeout(DRAIN_TIMEOUT, draining)
        .await
        .unwrap_or(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_is_not_asked_for_a_body_that_is_too_long() {
        let has_rest = |error: BodyError| {
            [false, true].map(|expects_continue| error.has_unread_body(expects_continue))
        };
        assert_eq!(has_rest(BodyError::DeclaredTooLarge), [true, false]);
        // The client has already received 100 Continue and is sending.
        assert_eq!(has_rest(BodyError::TooLarge), [true, true]);
        assert_eq!(has_rest(BodyError::Truncated), [false, false]);
        let response = BodyError::DeclaredTooLarge.into_api_error(String::new());
        assert_eq!(response.status().as_u16(), 413);
    }

    #[test]
    fn a_compressed_body_has_a_limit_for_its_content() {
        let text = vec![b'a'; 10_000];
        let mut packed = Vec::new();
        let mut packing = flate2::read::GzEncoder::new(&text[..], flate2::Compression::default());
        packing.read_to_end(&mut packed).unwrap();
        let (packed, budget) = (Bytes::from(packed), Budget::new(20_000));
        let mut headers = HeaderMap::new();
        let read = |headers: &HeaderMap, sent: &Bytes, max_bytes| {
            decompress(headers, sent.clone(), max_bytes, &budget)
        };
        assert_eq!(read(&headers, &packed, 1).unwrap(), packed);
        headers.insert(CONTENT_ENCODING, "gzip".parse().unwrap());
        assert_eq!(read(&headers, &packed, 10_000).unwrap(), text);
        assert_eq!(read(&headers, &packed, 9_999), Err(BodyError::TooLarge));
        let cut = packed.slice(..20);
        assert_eq!(read(&headers, &cut, 10_000), Err(BodyError::Truncated));
    }

    #[test]
    fn memory_is_counted_until_its_last_byte_is_dropped() {
        let budget = Budget::new(4);
        let body = counted(budget.hold(4), Bytes::from_static(b"1234"));
        let event = body.slice(1..2);
        drop(body);
        assert!(budget.take(1).is_none() && event == "2");
        drop(event);
        assert!(budget.take(4).is_some());
    }
}
