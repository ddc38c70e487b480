//! Compressed bodies. Source:
//! <https://docs.aws.amazon.com/apigateway/latest/developerguide/api-gateway-gzip-compression-decompression.html>

use std::io::Read;

use bytes::Bytes;
use flate2::Compression;
use flate2::read::{GzEncoder, MultiGzDecoder, ZlibDecoder, ZlibEncoder};
use hearth_kit::HttpFrontend;
use http::Response;
use http::header::{CONTENT_ENCODING, HeaderMap, HeaderValue};

use super::rejection::GatewayRejection;

/// The content codings that clients can decode. API Gateway drops other values from a response.
const KNOWN_CODINGS: [&str; 5] = ["br", "compress", "deflate", "gzip", "zstd"];

/// The maximum number of bytes by which decompression may enlarge a body. A limit is needed because
/// the memory budget is charged only for the compressed size.
const GROWTH_MAX_BYTES: usize = 3 << 20;

/// Whether a `Content-Encoding` header value names a compression format.
pub(super) fn is_compressed(value: &HeaderValue) -> bool {
    // Harmless: a value that is not ASCII names no known coding.
    let mut codings = value.to_str().unwrap_or("").split(',');
    codings.any(|coding| KNOWN_CODINGS.contains(&&*coding.trim().to_ascii_lowercase()))
}

/// Decompresses a body in `gzip` or `deflate`. Returns `None` for an empty body or another coding.
///
/// # Errors
/// The status 415 for invalid data, and 413 if the result is larger than a body may be or grew too much.
pub(super) fn decompress(
    headers: &HeaderMap,
    body: &[u8],
) -> Result<Option<Bytes>, GatewayRejection> {
    let coding = headers.get(CONTENT_ENCODING).filter(|_| !body.is_empty());
    let decoder: Box<dyn Read> = match coding
        .map(|value| value.as_bytes().to_ascii_lowercase())
        .as_deref()
    {
        Some(b"gzip") => Box::new(MultiGzDecoder::new(body)),
        Some(b"deflate") => Box::new(ZlibDecoder::new(body)),
        _ => return Ok(None),
    };
    let max_bytes = HttpFrontend::API_BODY_MAX_BYTES.min(body.len() + GROWTH_MAX_BYTES);
    let mut plain = Vec::new();
    let read = decoder.take(max_bytes as u64 + 1).read_to_end(&mut plain);
    if read.map_err(|_| GatewayRejection::unsupported_type())? > max_bytes {
        return Err(GatewayRejection::too_large());
    }
    Ok(Some(plain.into()))
}

/// Returns the supported coding that `Accept-Encoding` ranks highest.
fn preferred(accepted: &str) -> Option<&'static str> {
    let ranked = accepted.split(',').rev().filter_map(|item| {
        let (name, weight) = item.split_once(';').unwrap_or((item, "q=1"));
        let weight: f32 = weight.trim().strip_prefix("q=")?.parse().ok()?;
        let coding = match name.trim() {
            "gzip" | "*" => "gzip",
            "deflate" => "deflate",
            "identity" => "identity",
            _ => return None,
        };
        (weight > 0.0).then_some((weight, coding))
    });
    let (_, coding) = ranked.max_by(|a, b| a.0.total_cmp(&b.0))?;
    (coding != "identity").then_some(coding)
}

/// Compresses a response of at least `min_bytes` for a client with this `Accept-Encoding`.
pub(super) fn compress(response: &mut Response<Bytes>, accepted: &str, min_bytes: u64) {
    let body = &response.body()[..];
    let is_large = !body.is_empty() && body.len() as u64 >= min_bytes;
    let is_plain = !response.headers().contains_key(CONTENT_ENCODING);
    let Some(coding) = preferred(accepted).filter(|_| is_large && is_plain) else {
        return;
    };
    let mut compressed = Vec::new();
    let result = match coding {
        "gzip" => GzEncoder::new(body, Compression::fast()).read_to_end(&mut compressed),
        _ => ZlibEncoder::new(body, Compression::fast()).read_to_end(&mut compressed),
    };
    if result.is_ok() {
        *response.body_mut() = compressed.into();
        response
            .headers_mut()
            .insert(CONTENT_ENCODING, HeaderValue::from_static(coding));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_coding_with_the_highest_weight_is_used() {
        for (accepted, coding) in [
            ("gzip", Some("gzip")),
            ("deflate, gzip", Some("deflate")),
            ("br, deflate;q=0.5, gzip;q=1.0", Some("gzip")),
            ("*", Some("gzip")),
            ("gzip;q=0", None),
            ("identity, gzip;q=0.1", None),
            ("", None),
        ] {
            assert_eq!(preferred(accepted), coding, "{accepted}");
        }
    }

    #[test]
    fn a_body_is_decompressed_only_up_to_the_limit() {
        for (bytes, is_accepted) in [(100, true), (4 << 20, false)] {
            let plain = Bytes::from(vec![b'a'; bytes]);
            let mut response = Response::new(plain.clone());
            compress(&mut response, "gzip", 0);
            let result = decompress(response.headers(), response.body());
            assert_eq!(result.ok().flatten(), is_accepted.then_some(plain));
            assert!(decompress(response.headers(), b"plain").is_err());
        }
    }
}
