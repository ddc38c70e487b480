//! The CORS headers of an HTTP API with a CORS configuration. The API itself responds to
//! preflights, and "API Gateway ignores CORS headers returned from your backend integration".
//! Source: <https://docs.aws.amazon.com/apigateway/latest/developerguide/http-api-cors.html>

use http::header::{
    ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS,
    ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE,
    ACCESS_CONTROL_REQUEST_METHOD, ORIGIN, VARY,
};
use http::{HeaderMap, HeaderName, HeaderValue, Method};

use crate::settings::Cors;

/// The headers that only the configuration sets.
const CORS_HEADERS: [HeaderName; 6] = [
    ACCESS_CONTROL_ALLOW_CREDENTIALS,
    ACCESS_CONTROL_ALLOW_HEADERS,
    ACCESS_CONTROL_ALLOW_METHODS,
    ACCESS_CONTROL_ALLOW_ORIGIN,
    ACCESS_CONTROL_EXPOSE_HEADERS,
    ACCESS_CONTROL_MAX_AGE,
];

/// Whether a request is a CORS preflight.
pub(crate) fn is_preflight(method: &Method, request: &HeaderMap) -> bool {
    method == Method::OPTIONS
        && request.contains_key(ORIGIN)
        && request.contains_key(ACCESS_CONTROL_REQUEST_METHOD)
}

/// Sets the CORS headers of a response.
pub(crate) fn apply(
    cors: &Cors,
    request: &HeaderMap,
    response: &mut HeaderMap,
    is_preflight: bool,
) {
    for name in &CORS_HEADERS {
        response.remove(name);
    }
    let Some(origin) = request.get(ORIGIN) else {
        return;
    };
    let is_any = cors.origins.iter().any(|one| one == "*");
    let is_named = cors.origins.iter().any(|one| allows(one, origin));
    if !is_any && !is_named {
        return;
    }
    if is_any && !cors.has_credentials {
        response.insert(ACCESS_CONTROL_ALLOW_ORIGIN, HeaderValue::from_static("*"));
    } else {
        response.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin.clone());
        response.append(VARY, HeaderValue::from_static("origin"));
    }
    if cors.has_credentials {
        response.insert(
            ACCESS_CONTROL_ALLOW_CREDENTIALS,
            HeaderValue::from_static("true"),
        );
    }
    if !is_preflight {
        put(response, ACCESS_CONTROL_EXPOSE_HEADERS, &cors.exposed);
        return;
    }
    put(response, ACCESS_CONTROL_ALLOW_METHODS, &cors.methods);
    put(response, ACCESS_CONTROL_ALLOW_HEADERS, &cors.headers);
    if let Some(age) = cors.max_age_s {
        response.insert(ACCESS_CONTROL_MAX_AGE, age.into());
    }
}

/// Whether a configured origin matches the request's origin: `https://*` allows every origin with
/// that scheme.
fn allows(configured: &str, origin: &HeaderValue) -> bool {
    let origin = origin.as_bytes().to_ascii_lowercase();
    let configured = configured.to_ascii_lowercase();
    match configured.strip_suffix('*') {
        Some(scheme) => origin.starts_with(scheme.as_bytes()),
        None => origin == configured.as_bytes(),
    }
}

/// Sets a header to a list. A list that is not a valid header value is omitted.
fn put(response: &mut HeaderMap, name: HeaderName, list: &[String]) {
    if !list.is_empty()
        && let Ok(value) = HeaderValue::try_from(list.join(","))
    {
        response.insert(name, value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(cors: &Cors, origin: &str, is_preflight: bool) -> Vec<String> {
        let request = [(ORIGIN, origin.parse().unwrap())].into_iter().collect();
        let own = (
            ACCESS_CONTROL_ALLOW_ORIGIN,
            HeaderValue::from_static("from-the-function"),
        );
        let mut headers: HeaderMap = [own].into_iter().collect();
        apply(cors, &request, &mut headers, is_preflight);
        let mut lines: Vec<_> = headers
            .iter()
            .map(|(name, value)| format!("{name}: {}", value.to_str().unwrap()))
            .collect();
        lines.sort();
        lines
    }

    #[test]
    fn the_configuration_decides_about_origins() {
        let any = Cors {
            origins: vec!["*".to_owned()],
            methods: vec!["GET".to_owned(), "POST".to_owned()],
            max_age_s: Some(5),
            ..Cors::default()
        };
        assert_eq!(
            headers(&any, "https://a.example", true),
            [
                "access-control-allow-methods: GET,POST",
                "access-control-allow-origin: *",
                "access-control-max-age: 5",
            ]
        );
        let named = Cors {
            origins: vec!["https://a.example".to_owned(), "http://*".to_owned()],
            has_credentials: true,
            exposed: vec!["x-a".to_owned()],
            ..Cors::default()
        };
        let expected = |origin: &str| {
            vec![
                "access-control-allow-credentials: true".to_owned(),
                format!("access-control-allow-origin: {origin}"),
                "access-control-expose-headers: x-a".to_owned(),
                "vary: origin".to_owned(),
            ]
        };
        for origin in ["https://a.example", "http://b.example"] {
            assert_eq!(headers(&named, origin, false), expected(origin));
        }
        assert!(headers(&named, "https://b.example", false).is_empty());
    }
}
