//! The parts of a request as they appear in a function's event. Function URLs and API Gateway APIs
//! share these rules. All data from the client becomes text, and bytes that are not UTF-8 are
//! replaced.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::net::IpAddr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::header::{CONTENT_TYPE, COOKIE, HeaderName, HeaderValue};
use http::{HeaderMap, Version};
use percent_encoding::percent_decode;
use time::OffsetDateTime;
use time::macros::format_description;

/// Hop-by-hop headers, which describe the client's connection and are not passed to the function.
pub const OF_THE_CONNECTION: [&str; 8] = [
    "connection",
    "expect",
    "keep-alive",
    "proxy-connection",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];
/// The header with the addresses of the client and the proxies before the last one.
pub const FORWARDED_FOR: &str = "x-forwarded-for";
/// The header with the port that the client connected to.
pub const FORWARDED_PORT: &str = "x-forwarded-port";
/// The header with the scheme by which the client reached the first proxy.
pub const FORWARDED_PROTO: &str = "x-forwarded-proto";

/// The connection of a client.
#[derive(Clone, Copy, Debug)]
pub struct Connection<'a> {
    /// The host name from the client's request, without the port.
    pub domain: &'a str,
    /// The port from the host name in the client's request, if it has one.
    pub port: Option<u16>,
    /// "The source IP address of the immediate TCP connection making the request."
    pub source: IpAddr,
}

/// Returns the headers that AWS's proxies set, which replace the client's. The gateway has already
/// removed the scheme and the port from `sent`, unless TLS or a trusted proxy vouches for them.
pub fn proxy_headers(sent: &HeaderMap, connection: Connection<'_>) -> [(&'static str, String); 4] {
    let given = |name: &'static str| {
        let name = HeaderName::from_static(name);
        sent.contains_key(&name).then(|| joined(sent, &name))
    };
    let host = match connection.port {
        Some(port) => format!("{}:{port}", connection.domain),
        None => connection.domain.to_owned(),
    };
    let source = connection.source.to_canonical().to_string();
    let forwarded = match given(FORWARDED_FOR) {
        Some(before) => format!("{before}, {source}"),
        None => source,
    };
    let proto = given(FORWARDED_PROTO).unwrap_or_else(|| "http".to_owned());
    let default_port = if proto == "https" { 443 } else { 80 };
    let port = connection.port.unwrap_or(default_port);
    let port = given(FORWARDED_PORT).unwrap_or_else(|| port.to_string());
    [
        ("host", host),
        (FORWARDED_FOR, forwarded),
        (FORWARDED_PORT, port),
        (FORWARDED_PROTO, proto),
    ]
}

/// Returns the client's headers without the `hidden` ones, and with the [`proxy_headers`].
pub fn forwarded_headers(
    sent: &HeaderMap,
    connection: Connection<'_>,
    hidden: &[&str],
) -> HeaderMap {
    let mut headers = sent.clone();
    for name in hidden {
        headers.remove(*name);
    }
    for (name, value) in proxy_headers(sent, connection) {
        // Harmless: the values consist of valid header values, a host name and numbers.
        if let Ok(value) = HeaderValue::from_bytes(value.as_bytes()) {
            headers.insert(name, value);
        }
    }
    headers
}

/// Returns the headers of the payload format 2.0: the client's headers without the hop-by-hop and
/// `hidden` ones, plus the [`proxy_headers`].
pub fn headers<'a>(
    sent: &'a HeaderMap,
    connection: Connection<'_>,
    hidden: &[HeaderName],
) -> BTreeMap<&'a str, String> {
    let is_passed =
        |name: &HeaderName| !hidden.contains(name) && !OF_THE_CONNECTION.contains(&name.as_str());
    let mut headers: BTreeMap<&str, String> = sent
        .keys()
        .filter(|name| is_passed(name))
        .map(|name| (name.as_str(), joined(sent, name)))
        .collect();
    headers.extend(proxy_headers(sent, connection));
    headers
}

/// Returns the HTTP version to report in a function's event. HTTP/2 requests are reported as
/// HTTP/1.1, as recorded from AWS.
pub fn protocol(version: Version) -> &'static str {
    match version {
        Version::HTTP_09 | Version::HTTP_10 => "HTTP/1.0",
        _ => "HTTP/1.1",
    }
}

/// Formats a time in the form `05/Aug/2022:08:14:27 +0000`.
pub fn format_request_time(unix_ms: u64) -> String {
    let format =
        format_description!("[day]/[month repr:short]/[year]:[hour]:[minute]:[second] +0000");
    // Harmless: the time is from the clock, so it can be formatted.
    OffsetDateTime::from_unix_timestamp_nanos(i128::from(unix_ms) * 1_000_000)
        .ok()
        .and_then(|time| time.format(format).ok())
        .unwrap_or_default()
}

fn text(bytes: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(bytes)
}

/// Returns a header's values as one string. "Duplicate headers are combined with commas." Cookies
/// are joined by the separator of the `Cookie` header.
pub fn joined(headers: &HeaderMap, name: &HeaderName) -> String {
    let separator = if *name == COOKIE { "; " } else { "," };
    let values = headers.get_all(name).into_iter();
    let values: Vec<_> = values.map(|value| text(value.as_bytes())).collect();
    values.join(separator)
}

/// Returns the cookies of all `Cookie` headers.
pub fn cookies(headers: &HeaderMap) -> Vec<String> {
    let sent = headers.get_all(COOKIE).into_iter();
    let cookies = sent.flat_map(|value| value.as_bytes().split(|byte| *byte == b';'));
    cookies
        .map(|cookie| text(cookie.trim_ascii()).into_owned())
        .filter(|cookie| !cookie.is_empty())
        .collect()
}

/// Returns the parameters of a query. "Duplicate query strings are combined with commas."
pub fn parameters(query: &str) -> BTreeMap<String, String> {
    let mut found: BTreeMap<String, String> = BTreeMap::new();
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        let (name, value) = (decoded(name), decoded(value));
        match found.get_mut(&name) {
            Some(before) => {
                before.push(',');
                before.push_str(&value);
            }
            None => {
                found.insert(name, value);
            }
        }
    }
    found
}

fn decoded(sent: &str) -> String {
    let spaced: Vec<u8> = sent
        .bytes()
        .map(|b| if b == b'+' { b' ' } else { b })
        .collect();
    percent_decoded(&spaced)
}

/// Returns the decoded path: `//a%2Fb` -> `/a/b`.
pub fn decoded_path(raw: &str) -> String {
    let rest = raw.trim_start_matches('/');
    format!("/{}", percent_decoded(rest.as_bytes()))
}

/// Percent-decodes a URL component.
pub fn percent_decoded(sent: &[u8]) -> String {
    percent_decode(sent).decode_utf8_lossy().into_owned()
}

/// Returns the body, and whether it is in base64. "If the content type of the request is binary,
/// the body is base64-encoded."
pub fn body<'a>(headers: &HeaderMap, body: &'a [u8]) -> (Option<Cow<'a, str>>, bool) {
    if body.is_empty() {
        return (None, false);
    }
    let content_type = headers.get(CONTENT_TYPE);
    let is_text = content_type.is_some_and(|value| is_text(&text(value.as_bytes())));
    match std::str::from_utf8(body) {
        Ok(read) if is_text => (Some(Cow::Borrowed(read)), false),
        // Harmless: a body that is not UTF-8 is passed in base64.
        Ok(_) | Err(_) => (Some(Cow::Owned(STANDARD.encode(body))), true),
    }
}

/// Whether a body with this content type is passed to the function as text and not in base64. As
/// recorded from AWS, that applies to text, JSON, XML and JavaScript, but not to forms or to a body
/// without a content type.
fn is_text(content_type: &str) -> bool {
    let kind = content_type.split(';').next().unwrap_or_default().trim();
    let kind = kind.to_ascii_lowercase();
    let known = [
        "application/json",
        "application/xml",
        "application/javascript",
    ];
    kind.starts_with("text/")
        || kind.ends_with("+json")
        || kind.ends_with("+xml")
        || known.contains(&kind.as_str())
}
