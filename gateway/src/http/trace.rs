//! The identifiers of a request: its own id, and the id of its trace.

use hearth_core::ids::UnixMs;
use hearth_core::limits::TRACE_ID_MAX_BYTES;
use hearth_node::NodeEnv;
use hearth_routing::lineage::new_trace_id;
use http::HeaderMap;
use http::header::{HeaderName, HeaderValue};

pub(super) const TRACE_ID: HeaderName = HeaderName::from_static("x-amzn-trace-id");
pub(super) const TRACEPARENT: HeaderName = HeaderName::from_static("traceparent");

/// Converts a W3C `traceparent` (`00-<128 bits, hex>-<64 bits, hex>-<flags, hex>`) to AWS's trace
/// header format. The first 32 bits of the trace id take the place of AWS's timestamp, as in
/// OpenTelemetry's collectors.
fn from_w3c(traceparent: &str) -> Option<String> {
    let mut parts = traceparent.trim().splitn(4, '-');
    let mut hex = |length: usize| {
        let part = parts.next()?;
        let is_hex = |b: u8| b.is_ascii_digit() || (b'a'..=b'f').contains(&b);
        (part.len() >= length && part.bytes().take(length).all(is_hex)).then_some(part)
    };
    let (version, trace, parent, rest) = (hex(2)?, hex(32)?, hex(16)?, hex(2)?);
    // Later versions of the `traceparent` format may append more fields.
    let is_whole = version.len() == 2 && trace.len() == 32 && parent.len() == 16;
    let is_known = version != "ff" && (version != "00" || rest.len() == 2);
    let is_null = |id: &str| id.bytes().all(|b| b == b'0');
    if !is_whole || !is_known || is_null(trace) || is_null(parent) {
        return None;
    }
    let sampled = u8::from_str_radix(&rest[..2], 16).ok()? & 1;
    let (seconds, random) = trace.split_at(8);
    Some(format!(
        "Root=1-{seconds}-{random};Parent={parent};Sampled={sampled}"
    ))
}

/// Adds an AWS trace id header if the client sent none, so that the function's tracing can continue
/// the trace. The id comes from the client's W3C trace, or is new. A client's id that is longer
/// than any real chain of traces is ignored, because the function gets it as a header, and AWS's
/// runtimes fail on headers of 100 KB.
pub(crate) fn ensure_trace_id(headers: &mut HeaderMap, node_env: &NodeEnv) {
    let sent = headers.get(&TRACE_ID);
    if sent.is_some_and(|id| id.len() <= TRACE_ID_MAX_BYTES) {
        return;
    }
    let sent = headers.get(TRACEPARENT).and_then(|v| v.to_str().ok());
    let id = sent.and_then(from_w3c);
    let new_id = || {
        let random = &node_env.random;
        let random_bits = [random.u64(), random.u64()];
        new_trace_id(UnixMs(node_env.clock.unix_ms()), random_bits)
    };
    if let Ok(value) = HeaderValue::try_from(id.unwrap_or_else(new_id)) {
        headers.insert(TRACE_ID, value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trace_id_is_made_only_where_there_is_none() {
        let node_env = NodeEnv::system();
        let mut headers = HeaderMap::new();
        ensure_trace_id(&mut headers, &node_env);
        let created = headers[&TRACE_ID].to_str().unwrap().to_owned();
        assert_eq!(
            created.len(),
            "Root=1-12345678-123456789012345678901234;Parent=1234567890123456;Sampled=0".len()
        );
        ensure_trace_id(&mut headers, &node_env);
        assert_eq!(headers[&TRACE_ID], created);
    }

    #[test]
    fn a_trace_id_that_is_longer_than_any_chain_makes_it_is_replaced() {
        let node_env = NodeEnv::system();
        for (length, is_retained) in [(TRACE_ID_MAX_BYTES, true), (TRACE_ID_MAX_BYTES + 1, false)] {
            let sent = HeaderValue::from_str(&"x".repeat(length)).unwrap();
            let mut headers = HeaderMap::from_iter([(TRACE_ID, sent.clone())]);
            ensure_trace_id(&mut headers, &node_env);
            assert_eq!(headers[&TRACE_ID] == sent, is_retained);
            assert!(is_retained || headers[&TRACE_ID].as_bytes().starts_with(b"Root=1-"));
        }
    }

    #[test]
    fn a_w3c_trace_goes_on_in_the_function() {
        let trace = "4bf92f3577b34da6a3ce929d0e0e4736";
        let parent = "00f067aa0ba902b7";
        let written = format!("Root=1-4bf92f35-77b34da6a3ce929d0e0e4736;Parent={parent};Sampled=1");
        let cases = [
            (format!("00-{trace}-{parent}-01"), Some(written.clone())),
            (
                format!("00-{trace}-{parent}-00"),
                Some(written.replace("Sampled=1", "Sampled=0")),
            ),
            (format!("01-{trace}-{parent}-01-more"), Some(written)),
            (format!("00-{trace}-{parent}-01-more"), None),
            (format!("ff-{trace}-{parent}-01"), None),
            (format!("00-{}-{parent}-01", "0".repeat(32)), None),
            (format!("00-{}-{parent}-01", trace.to_uppercase()), None),
            ("00-1-2-3".to_owned(), None),
            (String::new(), None),
        ];
        for (sent, requested) in cases {
            assert_eq!(from_w3c(&sent), requested, "{sent}");
        }
    }
}
