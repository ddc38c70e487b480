//! The rules for the HTTP messages that pass an endpoint, and the platform's own responses. Source:
//! <https://docs.aws.amazon.com/lambda/latest/dg/web-functions-http.html>

use std::net::IpAddr;

use bytes::Bytes;
use hearth_kit::Error;
use http::header::{
    AUTHORIZATION, CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, COOKIE, HeaderName, HeaderValue,
    RETRY_AFTER,
};
use http::{HeaderMap, Response, StatusCode, Uri};
use serde::Deserialize;

pub(crate) const REQUEST_ID: HeaderName = HeaderName::from_static("lambda-web-request-id");
const ENDPOINT_NAME: HeaderName = HeaderName::from_static("lambda-web-endpoint-name");
const ERROR_TYPE: HeaderName = HeaderName::from_static("lambda-web-error-type");
const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");

/// The headers that describe one connection.
const HOP_BY_HOP: [&str; 10] = [
    "connection",
    "expect",
    "keep-alive",
    "proxy-authenticate",
    "proxy-authorization",
    "proxy-connection",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];
/// The headers with which a client could disguise its address or its method.
const OVERRIDES: [&str; 4] = [
    "x-http-method",
    "x-http-method-override",
    "x-method-override",
    "x-real-ip",
];

/// Removes the headers of the connection, those that only the platform may set, and `others`.
fn remove_headers(headers: &mut HeaderMap, others: &[&str]) {
    let is_listed = |name: &str| {
        let lines = headers.get_all(CONNECTION).into_iter();
        let mut listed = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b','));
        name != "host" && listed.any(|one| one.trim_ascii().eq_ignore_ascii_case(name.as_bytes()))
    };
    let is_removed = |name: &str| {
        name.starts_with("lambda-web-")
            || HOP_BY_HOP.contains(&name)
            || others.contains(&name)
            || is_listed(name)
    };
    let removed = Vec::from_iter(
        headers
            .keys()
            .filter(|name| is_removed(name.as_str()))
            .cloned(),
    );
    for name in removed {
        headers.remove(name);
    }
}

/// Replaces the lines of a header with one line, which ends with `last` if there is one.
fn join(headers: &mut HeaderMap, name: HeaderName, separator: &[u8], last: Option<&[u8]>) {
    let lines = headers
        .get_all(&name)
        .into_iter()
        .map(HeaderValue::as_bytes);
    let joined = Vec::from_iter(lines.chain(last)).join(separator);
    // Harmless: the parts are valid values.
    if let Ok(value) = HeaderValue::try_from(joined) {
        headers.insert(name, value);
    }
}

/// The facts about a request that the server gets in headers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RequestFacts<'a> {
    pub(crate) id: &'a str,
    pub(crate) endpoint: &'a str,
    pub(crate) source: Option<IpAddr>,
    pub(crate) body_bytes: usize,
}

/// Changes a client's headers to those that the server gets. They lack a signature for AWS, which it
/// could replay.
pub(crate) fn to_server(headers: &mut HeaderMap, facts: RequestFacts<'_>) {
    let scheme = headers.remove(FORWARDED_PROTO);
    remove_headers(headers, &OVERRIDES);
    if headers
        .get(AUTHORIZATION)
        .is_some_and(|value| value.as_bytes().starts_with(b"AWS4-"))
    {
        headers.remove(AUTHORIZATION);
        headers.remove("x-amz-security-token");
    }
    // HTTP/2 may split the cookies, which HTTP/1.1 does not allow (RFC 9113, section 8.2.3).
    if headers.get_all(COOKIE).iter().nth(1).is_some() {
        join(headers, COOKIE, b"; ", None);
    }
    if facts.body_bytes > 0 || headers.contains_key(CONTENT_LENGTH) {
        headers.insert(CONTENT_LENGTH, facts.body_bytes.into());
    }

    if let Some(source) = facts.source {
        join(
            headers,
            FORWARDED_FOR,
            b", ",
            Some(source.to_string().as_bytes()),
        );
    }
    headers.insert(
        FORWARDED_PROTO,
        scheme.unwrap_or(const { HeaderValue::from_static("http") }),
    );
    set(headers, REQUEST_ID, facts.id);
    set(headers, ENDPOINT_NAME, facts.endpoint);
}

/// Returns the path and the query that the server gets. With `is_signed`, the query loses its
/// signature, which the server could replay.
pub(crate) fn target(uri: &Uri, is_signed: bool) -> String {
    let Some(query) = uri.query() else {
        return uri.path().to_owned();
    };
    let is_secret = |pair: &&str| {
        pair.starts_with("X-Amz-Signature=") || pair.starts_with("X-Amz-Security-Token=")
    };
    let pairs = query
        .split('&')
        .filter(|pair| !(is_signed && is_secret(pair)));
    format!("{}?{}", uri.path(), Vec::from_iter(pairs).join("&"))
}

pub(crate) fn set(headers: &mut HeaderMap, name: HeaderName, text: &str) {
    // Harmless: ids, names and error types are ASCII.
    if let Ok(value) = HeaderValue::from_bytes(text.as_bytes()) {
        headers.insert(name, value);
    }
}

/// Changes a server's response to the one that the client gets.
pub fn server_response(mut response: Response<Bytes>) -> Response<Bytes> {
    // HTTP/2 clients reject a length that is repeated, or is not that of the body.
    let status = response.status();
    let headers = response.headers_mut();
    let has_length = !headers.contains_key("transfer-encoding")
        && status != StatusCode::NO_CONTENT
        && !status.is_informational();
    if let Some(lengths) = headers.remove(CONTENT_LENGTH).filter(|_| has_length) {
        let first = lengths.as_bytes().split(|byte| *byte == b',').next();
        set(
            headers,
            CONTENT_LENGTH,
            &String::from_utf8_lossy(first.unwrap_or_default().trim_ascii()),
        );
    }
    remove_headers(response.headers_mut(), &[]);
    if response.status().is_informational() {
        *response.status_mut() = StatusCode::BAD_GATEWAY;
    }
    response
}

/// Returns a response of the platform. `error_type` is empty if AWS names none.
pub(crate) fn rejection(status: StatusCode, error_type: &str, message: &str) -> Response<Bytes> {
    let body = serde_json::json!({ "message": message }).to_string();
    let mut response = Response::new(Bytes::from(body));
    *response.status_mut() = status;
    set(response.headers_mut(), CONTENT_TYPE, "application/json");
    if !error_type.is_empty() {
        set(response.headers_mut(), ERROR_TYPE, error_type);
    }
    response
}

/// Returns the response for a host name that is no endpoint's.
pub fn unknown_endpoint() -> Response<Bytes> {
    let text = "No web function has this endpoint.";
    rejection(StatusCode::NOT_FOUND, "Platform.InvalidEndpoint", text)
}

/// Returns the response for a request that did not reach a sandbox.
pub fn platform_failure(error: &Error) -> Response<Bytes> {
    // Other errors name the revision's function, or the settings of workers.
    let mut response = match error.status() {
        status @ (StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE) => {
            rejection(status, "", error.message())
        }
        _ => rejection(
            StatusCode::BAD_GATEWAY,
            "",
            "The application is not available.",
        ),
    };
    if let Some(seconds) = error.retry_after_seconds() {
        response.headers_mut().insert(RETRY_AFTER, seconds.into());
    }
    response
}

/// The payload of a failed invocation.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct ErrorDocument {
    pub(crate) error_type: String,
    pub(crate) error_message: String,
}

impl ErrorDocument {
    pub(crate) fn parse(payload: &[u8]) -> Self {
        hearth_core::json::from_slice(payload).unwrap_or_else(|error| Self {
            error_type: "Runtime.Unknown".to_owned(),
            error_message: error.to_string(),
        })
    }
}

/// Returns the response for a failed invocation. The details are only for the function's owner.
pub fn function_failure(payload: &[u8]) -> Response<Bytes> {
    let error_type = ErrorDocument::parse(payload).error_type;
    let (status, error_type) = match error_type.as_str() {
        "Sandbox.Timedout" => (StatusCode::GATEWAY_TIMEOUT, "Runtime.RequestTimeout"),
        "Runtime.OriginRequestError" => (StatusCode::SERVICE_UNAVAILABLE, error_type.as_str()),
        other => (StatusCode::BAD_GATEWAY, other),
    };
    rejection(
        status,
        error_type,
        "The application did not respond. Its log has the details.",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_cannot_set_or_remove_the_headers_of_the_platform() {
        let mut headers = HeaderMap::new();
        for (name, value) in [
            ("host", "h"),
            (
                "connection",
                "X-Own, host, x-forwarded-for, x-forwarded-proto, lambda-web-request-id",
            ),
            ("x-own", "1"),
            ("lambda-web-endpoint-name", "internal"),
            ("lambda-web-other", "1"),
            ("x-real-ip", "1"),
            ("transfer-encoding", "chunked"),
            ("authorization", "AWS4-HMAC-SHA256 x"),
            ("x-amz-security-token", "t"),
            ("x-forwarded-proto", "https"),
            ("cookie", "a=1"),
            ("cookie", "b=2"),
        ] {
            headers.append(name, HeaderValue::from_static(value));
        }
        let facts = RequestFacts {
            id: "id",
            endpoint: "public",
            source: Some([10, 0, 0, 1].into()),
            body_bytes: 3,
        };
        to_server(&mut headers, facts);
        let line =
            |(name, value): (_, &HeaderValue)| format!("{name}: {}", value.to_str().unwrap());
        let mut lines = Vec::from_iter(headers.iter().map(line));
        lines.sort();
        let expected = [
            "content-length: 3",
            "cookie: a=1; b=2",
            "host: h",
            "lambda-web-endpoint-name: public",
            "lambda-web-request-id: id",
            "x-forwarded-for: 10.0.0.1",
            "x-forwarded-proto: https",
        ];
        assert_eq!(lines, expected);
    }
}
