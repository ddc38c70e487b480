//! CORS for function URLs that have a CORS configuration. Preflight requests are handled without
//! invoking the function. "Lambda automatically adds the CORS headers to all responses through the
//! function URL. [...] If there are conflicting headers, the configured CORS headers on the
//! function URL take precedence." As recorded from AWS, a response echoes the request's origin even
//! if all origins are allowed, and has `Vary: Origin`. Source:
//! <https://docs.aws.amazon.com/lambda/latest/dg/urls-configuration.html>

use hearth_core::attached::Cors;
use http::header::{
    ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS,
    ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE,
    ACCESS_CONTROL_REQUEST_HEADERS, ACCESS_CONTROL_REQUEST_METHOD, ORIGIN, VARY,
};
use http::{HeaderMap, HeaderName, HeaderValue, Method};

/// Returns the response headers for a preflight, if the request is one.
pub fn preflight(cors: &Cors, method: &Method, request: &HeaderMap) -> Option<HeaderMap> {
    let requested = request.get(ACCESS_CONTROL_REQUEST_METHOD)?;
    if method != Method::OPTIONS || !request.contains_key(ORIGIN) {
        return None;
    }
    let mut response = HeaderMap::new();
    if !add_origin(cors, request, &mut response) {
        return Some(response);
    }
    let wanted_headers = request.get(ACCESS_CONTROL_REQUEST_HEADERS);
    let methods = named_or_all(cors, cors.methods.as_deref(), Some(requested));
    let headers = named_or_all(cors, cors.headers.as_deref(), wanted_headers);
    put(&mut response, ACCESS_CONTROL_ALLOW_METHODS, methods);
    put(&mut response, ACCESS_CONTROL_ALLOW_HEADERS, headers);
    let max_age = cors.max_age_s.map(HeaderValue::from);
    put(&mut response, ACCESS_CONTROL_MAX_AGE, max_age);
    Some(response)
}

/// Replaces the function's CORS headers with the configured ones.
pub fn apply(cors: &Cors, request: &HeaderMap, response: &mut HeaderMap) {
    if add_origin(cors, request, response) {
        let exposed = list_header_value(cors.exposed.as_deref());
        put(response, ACCESS_CONTROL_EXPOSE_HEADERS, exposed);
    }
}

/// Whether the origin is allowed. If it is, this adds the headers that say so.
fn add_origin(cors: &Cors, request: &HeaderMap, response: &mut HeaderMap) -> bool {
    let Some(origin) = request.get(ORIGIN) else {
        return false;
    };
    vary(response);
    let mut origins = cors.origins.iter().flatten();
    let is_allowed =
        origins.any(|of| of == "*" || of.as_bytes().eq_ignore_ascii_case(origin.as_bytes()));
    if is_allowed {
        response.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin.clone());
        let credentials = cors.credentials.unwrap_or_default();
        let credentials = credentials.then(|| HeaderValue::from_static("true"));
        put(response, ACCESS_CONTROL_ALLOW_CREDENTIALS, credentials);
    }
    is_allowed
}

fn vary(response: &mut HeaderMap) {
    let mut vary = response.get_all(VARY).iter();
    if !vary.any(|value| is_among(value, b"origin")) {
        response.append(VARY, HeaderValue::from_static("Origin"));
    }
}

/// Whether a list of names contains this name.
fn is_among(list: &HeaderValue, name: &[u8]) -> bool {
    let mut names = list.as_bytes().split(|byte| *byte == b',');
    names.any(|one| one.trim_ascii().eq_ignore_ascii_case(name))
}

/// Returns a configured CORS list as a header value. If the list is `*` and browsers would not
/// treat that as a wildcard, returns the requested names instead. Browsers read `*` as a literal
/// name in requests with credentials, and never let it cover `Authorization` ("CORS non-wildcard
/// request-header name", <https://fetch.spec.whatwg.org/>).
fn named_or_all(
    cors: &Cors,
    list: Option<&[String]>,
    request: Option<&HeaderValue>,
) -> Option<HeaderValue> {
    let is_all = list.is_some_and(|list| list.iter().any(|one| one == "*"));
    let is_named =
        |request| cors.credentials.unwrap_or_default() || is_among(request, b"authorization");
    match request {
        Some(request) if is_all && is_named(request) => Some(request.clone()),
        Some(_) | None => list_header_value(list),
    }
}

/// Returns the list as a header's value. Users may configure any text, and a list that is not a
/// valid header value is omitted.
fn list_header_value(list: Option<&[String]>) -> Option<HeaderValue> {
    let list = list.filter(|list| !list.is_empty())?;
    HeaderValue::try_from(list.join(",")).ok()
}

fn put(response: &mut HeaderMap, name: HeaderName, value: Option<HeaderValue>) {
    if let Some(value) = value {
        response.insert(name, value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(values: &[&str]) -> Option<Vec<String>> {
        Some(values.iter().map(|value| (*value).to_owned()).collect())
    }

    fn cors() -> Cors {
        Cors {
            credentials: Some(true),
            headers: list(&["content-type", "x-a"]),
            methods: list(&["GET", "POST"]),
            origins: list(&["https://a.example", "https://b.example"]),
            exposed: list(&["date", "x-b"]),
            max_age_s: Some(300),
        }
    }

    fn headers(pairs: &[(&'static str, &str)]) -> HeaderMap {
        let pairs = pairs
            .iter()
            .map(|(name, value)| (HeaderName::from_static(name), value.parse().unwrap()));
        pairs.collect()
    }

    fn header_lines(headers: &HeaderMap) -> Vec<String> {
        let mut lines: Vec<String> = headers
            .iter()
            .map(|(name, value)| format!("{name}: {}", value.to_str().unwrap()))
            .collect();
        lines.sort();
        lines
    }

    #[test]
    fn a_preflight_is_answered_from_the_configuration() {
        let request = [
            ("origin", "https://b.example"),
            ("access-control-request-method", "PUT"),
        ];
        let response = preflight(&cors(), &Method::OPTIONS, &headers(&request)).unwrap();
        assert_eq!(
            header_lines(&response),
            [
                "access-control-allow-credentials: true",
                "access-control-allow-headers: content-type,x-a",
                "access-control-allow-methods: GET,POST",
                "access-control-allow-origin: https://b.example",
                "access-control-max-age: 300",
                "vary: Origin",
            ]
        );
        let foreign = [
            ("origin", "https://c.example"),
            ("access-control-request-method", "GET"),
        ];
        let response = preflight(&cors(), &Method::OPTIONS, &headers(&foreign)).unwrap();
        assert_eq!(header_lines(&response), ["vary: Origin"]);
    }

    #[test]
    fn requests_other_than_preflights_go_to_the_function() {
        let request = headers(&[
            ("origin", "https://b.example"),
            ("access-control-request-method", "PUT"),
        ]);
        assert!(preflight(&cors(), &Method::POST, &request).is_none());
        let half = headers(&[("origin", "https://b.example")]);
        assert!(preflight(&cors(), &Method::OPTIONS, &half).is_none());
        let half = headers(&[("access-control-request-method", "PUT")]);
        assert!(preflight(&cors(), &Method::OPTIONS, &half).is_none());
    }

    #[test]
    fn everything_is_a_star_or_what_was_asked_for_where_credentials_are_sent() {
        let mut cors = Cors {
            headers: list(&["*"]),
            methods: list(&["*"]),
            origins: list(&["*"]),
            ..Cors::default()
        };
        let request = headers(&[
            ("origin", "null"),
            ("access-control-request-method", "DELETE"),
            ("access-control-request-headers", "x-q, x-r"),
        ]);
        let response = preflight(&cors, &Method::OPTIONS, &request).unwrap();
        assert_eq!(response[ACCESS_CONTROL_ALLOW_METHODS], "*");
        assert_eq!(response[ACCESS_CONTROL_ALLOW_HEADERS], "*");
        assert_eq!(response[ACCESS_CONTROL_ALLOW_ORIGIN], "null");
        assert!(!response.contains_key(ACCESS_CONTROL_ALLOW_CREDENTIALS));
        cors.credentials = Some(true);
        let response = preflight(&cors, &Method::OPTIONS, &request).unwrap();
        assert_eq!(response[ACCESS_CONTROL_ALLOW_METHODS], "DELETE");
        assert_eq!(response[ACCESS_CONTROL_ALLOW_HEADERS], "x-q, x-r");
    }

    #[test]
    fn a_star_is_authorization_too() {
        let cors = Cors {
            headers: list(&["*"]),
            methods: list(&["*"]),
            origins: list(&["*"]),
            ..Cors::default()
        };
        let request = headers(&[
            ("origin", "https://a.example"),
            ("access-control-request-method", "POST"),
            ("access-control-request-headers", "Authorization,x-q"),
        ]);
        let response = preflight(&cors, &Method::OPTIONS, &request).unwrap();
        assert_eq!(response[ACCESS_CONTROL_ALLOW_HEADERS], "Authorization,x-q");
        assert_eq!(response[ACCESS_CONTROL_ALLOW_METHODS], "*");
    }

    #[test]
    fn headers_of_the_function_give_way_and_vary_is_said_once() {
        let mut response = headers(&[
            ("access-control-allow-origin", "*"),
            ("access-control-allow-credentials", "false"),
            ("vary", "accept, origin"),
            ("x-b", "1"),
        ]);
        apply(
            &cors(),
            &headers(&[("origin", "https://a.example")]),
            &mut response,
        );
        assert_eq!(
            header_lines(&response),
            [
                "access-control-allow-credentials: true",
                "access-control-allow-origin: https://a.example",
                "access-control-expose-headers: date,x-b",
                "vary: accept, origin",
                "x-b: 1",
            ]
        );
        let mut response = headers(&[("x-b", "1")]);
        apply(&cors(), &HeaderMap::new(), &mut response);
        assert_eq!(header_lines(&response), ["x-b: 1"], "no browser asked");
    }

    #[test]
    fn a_configuration_that_cannot_stand_in_headers_is_left_out() {
        let cors = Cors {
            headers: list(&["a\r\nb"]),
            ..cors()
        };
        let request = [
            ("origin", "https://b.example"),
            ("access-control-request-method", "PUT"),
        ];
        let response = preflight(&cors, &Method::OPTIONS, &headers(&request)).unwrap();
        assert!(!response.contains_key(ACCESS_CONTROL_ALLOW_HEADERS));
    }
}
