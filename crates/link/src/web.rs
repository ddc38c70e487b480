//! The payloads of a web function's invocations (ADR 85): an HTTP request and its response. Each is
//! a head and then the unchanged body. A head has a first line, a line `name:value` for each header,
//! and an empty line. HTTP allows no line break in any of these.

use bytes::{BufMut as _, Bytes};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, Uri};

/// The payload that only starts a sandbox. Its response is empty once the server listens.
pub const START_CHECK: &[u8] = b"\n";

/// The maximum size of a response's head as the server sends it, in bytes.
pub const RESPONSE_HEAD_MAX_BYTES: usize = 128 << 10;

fn encode(first_line: &[&str], headers: &HeaderMap) -> Vec<u8> {
    let mut head = Vec::with_capacity(512);
    for word in first_line {
        head.put_slice(word.as_bytes());
    }
    for (name, value) in headers {
        for part in [b"\n", name.as_str().as_bytes(), b":", value.as_bytes()] {
            head.put_slice(part);
        }
    }
    head.put_slice(b"\n\n");
    head
}

/// Returns the head of a request. `target` is the path with the query.
pub fn request_head(method: &Method, target: &str, headers: &HeaderMap) -> Vec<u8> {
    encode(&[method.as_str(), " ", target], headers)
}

/// Returns the head of a response.
pub fn response_head(status: StatusCode, headers: &HeaderMap) -> Vec<u8> {
    encode(&[status.as_str()], headers)
}

/// Returns the length of the head without its end, if the payload has all of it.
pub fn head_length(payload: &[u8]) -> Option<usize> {
    payload.windows(2).position(|pair| pair == b"\n\n")
}

/// Returns the first line, the headers and the body.
// Harmless: `None` reports a malformed payload.
fn decode(payload: &Bytes) -> Option<(&[u8], HeaderMap, Bytes)> {
    let length = head_length(payload)?;
    let mut lines = payload[..length].split(|byte| *byte == b'\n');
    let first_line = lines.next()?;
    let mut headers = HeaderMap::new();
    for line in lines {
        let colon = line.iter().position(|byte| *byte == b':')?;
        let name = HeaderName::from_bytes(&line[..colon]).ok()?;
        let value = HeaderValue::from_maybe_shared(payload.slice_ref(&line[colon + 1..])).ok()?;
        headers.try_append(name, value).ok()?;
    }
    Some((first_line, headers, payload.slice(length + 2..)))
}

/// Parses a request. Returns `None` if it is malformed.
// Harmless: `None` reports a malformed payload.
pub fn decode_request(payload: &Bytes) -> Option<Request<Bytes>> {
    let (line, headers, body) = decode(payload)?;
    let space = line.iter().position(|byte| *byte == b' ')?;
    let mut request = Request::new(body);
    *request.method_mut() = Method::from_bytes(&line[..space]).ok()?;
    *request.uri_mut() = Uri::try_from(&line[space + 1..]).ok()?;
    *request.headers_mut() = headers;
    Some(request)
}

/// Parses a response, or its beginning. Returns `None` if its head is incomplete or malformed.
// Harmless: `None` reports a malformed payload.
pub fn decode_response(payload: &Bytes) -> Option<Response<Bytes>> {
    let (line, headers, body) = decode(payload)?;
    let mut response = Response::new(body);
    *response.status_mut() = StatusCode::from_bytes(line).ok()?;
    *response.headers_mut() = headers;
    Some(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_keeps_repeated_empty_and_binary_parts() {
        let mut headers = HeaderMap::new();
        for value in [&b"a=1:2"[..], b"", b"\xff"] {
            headers.append("set-cookie", HeaderValue::from_bytes(value).unwrap());
        }
        let body = b"\n\n\0\xff";
        let with_body = |head: Vec<u8>| Bytes::from([&head[..], body].concat());

        let request = with_body(request_head(&Method::PUT, "//a%20b?c=:", &headers));
        let request = decode_request(&request).unwrap();
        assert_eq!(request.method(), Method::PUT);
        assert_eq!(request.uri(), "//a%20b?c=:");
        assert_eq!(
            (request.headers(), &request.body()[..]),
            (&headers, &body[..])
        );

        let response = with_body(response_head(StatusCode::CREATED, &HeaderMap::new()));
        assert_eq!(decode_response(&response).unwrap().body()[..], body[..]);
        assert!(decode_response(&response.slice(..4)).is_none());
        assert!(decode_request(&Bytes::from_static(START_CHECK)).is_none());
    }
}
