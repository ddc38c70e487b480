//! Cross-origin resource sharing (CORS): the requests of web pages, the rules that allow them, and
//! the response headers. Source: <https://fetch.spec.whatwg.org/#http-cors-protocol>

use bytes::Bytes;
use http::header::{
    ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS,
    ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE,
    ACCESS_CONTROL_REQUEST_HEADERS, ACCESS_CONTROL_REQUEST_METHOD, ORIGIN, VARY,
};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response};

use crate::proxy::request::joined;

const ANY: &str = "*";
/// The starts of the paths at which a cluster without a domain serves APIs and function URLs.
const GENERATED_PATHS: [&str; 2] = ["/_aws/", "/_hearth/"];

/// The cross-origin request that a web page sends, or announces in a preflight.
#[derive(Clone, Debug)]
pub struct CorsRequest {
    origin: String,
    /// The method of the request. For a preflight, this is the announced method.
    pub method: String,
    /// The announced header names, as a list with commas.
    headers: String,
    /// Whether the browser only asks for permission.
    pub is_preflight: bool,
}

impl CorsRequest {
    /// Reads a request. Returns `None` if it has no origin.
    pub fn new(method: &Method, headers: &HeaderMap) -> Option<Self> {
        let is_preflight =
            method == Method::OPTIONS && headers.contains_key(ACCESS_CONTROL_REQUEST_METHOD);
        Some(Self {
            origin: String::from_utf8_lossy(headers.get(ORIGIN)?.as_bytes()).into_owned(),
            method: if is_preflight {
                joined(headers, &ACCESS_CONTROL_REQUEST_METHOD)
            } else {
                method.to_string()
            },
            headers: joined(headers, &ACCESS_CONTROL_REQUEST_HEADERS),
            is_preflight,
        })
    }

    /// Reads a preflight. Returns `None` for any other request.
    pub fn preflight(method: &Method, headers: &HeaderMap) -> Option<Self> {
        Self::new(method, headers).filter(|request| request.is_preflight)
    }

    /// Whether the request announces a header.
    pub fn announces(&self, name: &str) -> bool {
        names(&self.headers).any(|one| one.eq_ignore_ascii_case(name))
    }

    /// Returns the preflight response of an AWS API that any page may call with `method`. This
    /// grants no permissions, because browsers send no credentials of their own to the origin `*`.
    pub fn allow_any_origin(&self, method: &str) -> Response<Bytes> {
        let mut response = Response::new(Bytes::new());
        let headers = response.headers_mut();
        put(headers, ACCESS_CONTROL_ALLOW_ORIGIN, ANY);
        put(headers, ACCESS_CONTROL_ALLOW_METHODS, method);
        put(headers, ACCESS_CONTROL_ALLOW_HEADERS, &self.headers);
        // Browsers cap this day at their own maximum.
        put(headers, ACCESS_CONTROL_MAX_AGE, "86400");
        response
    }
}

/// The CORS configuration of a function URL or an HTTP API, or one rule of a bucket.
#[derive(Clone, Debug, Default)]
pub struct CorsRule {
    /// The allowed origins. Each may have one `*`.
    pub origins: Vec<String>,
    /// The allowed methods.
    pub methods: Vec<String>,
    /// The allowed request headers.
    pub headers: Vec<String>,
    /// The response headers that a page may read.
    pub exposed: Vec<String>,
    /// Whether browsers may send cookies. Buckets have no such setting.
    pub has_credentials: bool,
    /// How long browsers may cache a preflight response, in seconds.
    pub max_age_s: Option<i64>,
}

impl CorsRule {
    /// Sets the headers of a function URL's response. As recorded from AWS, it echoes the origin
    /// even if all origins are allowed. "If there are conflicting headers, the configured CORS
    /// headers on the function URL take precedence." Source:
    /// <https://docs.aws.amazon.com/lambda/latest/dg/urls-configuration.html>
    pub fn apply_to_function_url(&self, request: &CorsRequest, response: &mut HeaderMap) {
        let lists = response.get_all(VARY).iter().flat_map(HeaderValue::to_str);
        let is_listed = lists
            .flat_map(names)
            .any(|name| name.eq_ignore_ascii_case("origin"));
        if !is_listed {
            response.append(VARY, HeaderValue::from_static("Origin"));
        }
        let origin = request.origin.to_ascii_lowercase();
        if self
            .origins
            .iter()
            .any(|one| is_match(&origin_of(one).to_ascii_lowercase(), &origin))
        {
            self.allow(&request.origin, request, response);
        }
    }

    /// Sets the headers of an HTTP API's response. "API Gateway ignores CORS headers returned from
    /// your backend integration." Source:
    /// <https://docs.aws.amazon.com/apigateway/latest/developerguide/http-api-cors.html>
    pub fn apply_to_http_api(&self, request: Option<&CorsRequest>, response: &mut HeaderMap) {
        for name in [
            ACCESS_CONTROL_ALLOW_CREDENTIALS,
            ACCESS_CONTROL_ALLOW_HEADERS,
            ACCESS_CONTROL_ALLOW_METHODS,
            ACCESS_CONTROL_ALLOW_ORIGIN,
            ACCESS_CONTROL_EXPOSE_HEADERS,
            ACCESS_CONTROL_MAX_AGE,
        ] {
            response.remove(name);
        }
        match request {
            Some(request) if has_any(&self.origins) && !self.has_credentials => {
                self.allow(ANY, request, response);
            }
            Some(request) => self.apply_to_function_url(request, response),
            None => {}
        }
    }

    fn allow(&self, origin: &str, request: &CorsRequest, response: &mut HeaderMap) {
        put(response, ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        if self.has_credentials {
            put(response, ACCESS_CONTROL_ALLOW_CREDENTIALS, "true");
        }
        if !request.is_preflight {
            put(
                response,
                ACCESS_CONTROL_EXPOSE_HEADERS,
                &self.exposed.join(","),
            );
            return;
        }
        // Browsers read `*` as a literal name in requests with credentials, and never let it cover
        // `Authorization`. The response then repeats the announced names.
        let list = |allowed: &[String], announced: &str, needs_names: bool| {
            if needs_names && has_any(allowed) && !announced.is_empty() {
                announced.to_owned()
            } else {
                allowed.join(",")
            }
        };
        let methods = list(&self.methods, &request.method, self.has_credentials);
        let needs_names = self.has_credentials || request.announces("authorization");
        let headers = list(&self.headers, &request.headers, needs_names);
        put(response, ACCESS_CONTROL_ALLOW_METHODS, &methods);
        put(response, ACCESS_CONTROL_ALLOW_HEADERS, &headers);
        response.extend(
            self.max_age_s
                .map(|age| (ACCESS_CONTROL_MAX_AGE, HeaderValue::from(age))),
        );
    }

    /// Returns the headers of a bucket's response, if the rule matches the origin, the method and
    /// all announced headers. The first rule of a bucket that matches applies. Source:
    /// <https://docs.aws.amazon.com/AmazonS3/latest/userguide/cors.html>
    pub fn bucket_headers(&self, request: &CorsRequest) -> Option<HeaderMap> {
        let pattern = self
            .origins
            .iter()
            .find(|one| is_match(origin_of(one), &request.origin))?;
        let announced = request.headers.to_ascii_lowercase();
        let announced: Vec<&str> = names(&announced).collect();
        let allows = |name: &&str| {
            self.headers
                .iter()
                .any(|one| is_match(&one.to_ascii_lowercase(), name))
        };
        if !self.methods.contains(&request.method) || !announced.iter().all(allows) {
            return None;
        }
        let mut response = HeaderMap::new();
        let headers = &mut response;
        if pattern == ANY {
            put(headers, ACCESS_CONTROL_ALLOW_ORIGIN, ANY);
        } else {
            put(headers, ACCESS_CONTROL_ALLOW_ORIGIN, &request.origin);
            put(headers, ACCESS_CONTROL_ALLOW_CREDENTIALS, "true");
        }
        put(
            headers,
            ACCESS_CONTROL_ALLOW_METHODS,
            &self.methods.join(", "),
        );
        put(headers, ACCESS_CONTROL_ALLOW_HEADERS, &announced.join(", "));
        put(
            headers,
            ACCESS_CONTROL_EXPOSE_HEADERS,
            &self.exposed.join(", "),
        );
        let vary = "Origin, Access-Control-Request-Headers, Access-Control-Request-Method";
        put(headers, VARY, vary);
        response.extend(
            self.max_age_s
                .map(|age| (ACCESS_CONTROL_MAX_AGE, HeaderValue::from(age))),
        );
        Some(response)
    }
}

fn has_any(list: &[String]) -> bool {
    list.iter().any(|one| one == ANY)
}

fn names(list: &str) -> impl Iterator<Item = &str> {
    list.split(',')
        .map(str::trim)
        .filter(|name| !name.is_empty())
}

/// Returns an allowed origin without a path that Hearth has generated. On AWS, the URL of an API is
/// an origin, so applications configure it as one. Browsers never send a path.
fn origin_of(allowed: &str) -> &str {
    let host = allowed.find("://").map_or(0, |at| at + "://".len());
    let path = allowed[host..]
        .find('/')
        .map_or(allowed.len(), |at| host + at);
    let (origin, path) = allowed.split_at(path);
    if GENERATED_PATHS.iter().any(|start| path.starts_with(start)) {
        origin
    } else {
        allowed
    }
}

/// Whether a string matches a pattern with at most one `*`.
fn is_match(pattern: &str, text: &str) -> bool {
    match pattern.split_once('*') {
        None => pattern == text,
        Some((start, end)) => text
            .strip_prefix(start)
            .is_some_and(|rest| rest.ends_with(end)),
    }
}

/// Sets a header. Users may configure any text, so an empty or invalid value is omitted, and the
/// browser then denies the request.
fn put(response: &mut HeaderMap, name: HeaderName, value: &str) {
    // Harmless: without the header, the browser denies the request.
    if !value.is_empty()
        && let Ok(value) = HeaderValue::from_bytes(value.as_bytes())
    {
        response.insert(name, value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str = "https://a.example";

    fn list(text: &str) -> Vec<String> {
        names(text).map(str::to_owned).collect()
    }

    fn rule(origins: &str, methods: &str, headers: &str) -> CorsRule {
        CorsRule {
            origins: list(origins),
            methods: list(methods),
            headers: list(headers),
            ..CorsRule::default()
        }
    }

    fn preflight(origin: &str, method: &str, names: &str) -> CorsRequest {
        let mut headers = HeaderMap::new();
        put(&mut headers, ORIGIN, origin);
        put(&mut headers, ACCESS_CONTROL_REQUEST_METHOD, method);
        put(&mut headers, ACCESS_CONTROL_REQUEST_HEADERS, names);
        CorsRequest::preflight(&Method::OPTIONS, &headers).unwrap()
    }

    /// Returns the sorted headers on one line, without the prefix `access-control-`.
    fn shown(headers: &HeaderMap) -> String {
        let lines = headers
            .iter()
            .map(|(name, value)| format!("{name}={}", value.to_str().unwrap()));
        let mut lines: Vec<String> = lines.collect();
        lines.sort();
        lines.join(" ").replace("access-control-", "")
    }

    fn of_url(rule: &CorsRule, request: &CorsRequest) -> String {
        let mut response = HeaderMap::new();
        rule.apply_to_function_url(request, &mut response);
        shown(&response)
    }

    #[test]
    fn a_generated_url_with_a_path_allows_its_origin() {
        let request = preflight("http://10.0.0.9:9100", "PUT", "");
        for (allowed, expected) in [
            ("http://10.0.0.9:9100/_aws/execute-api/a", true),
            ("http://10.0.0.9:9100/_hearth/url/a/", true),
            ("http://10.0.0.8:9100/_aws/execute-api/a", false),
            ("http://10.0.0.9:9100/", false),
            ("http://10.0.0.9:9100/app/_aws/", false),
        ] {
            let rule = rule(allowed, "PUT", "");
            let by_bucket = rule.bucket_headers(&request).is_some();
            let by_function = of_url(&rule, &request).contains("allow-origin");
            assert_eq!((by_bucket, by_function), (expected, expected), "{allowed}");
        }
    }

    #[test]
    fn a_preflight_is_options_with_an_origin_and_a_method() {
        for (method, origin, announced) in [
            (Method::POST, PAGE, "PUT"),
            (Method::OPTIONS, PAGE, ""),
            (Method::OPTIONS, "", "PUT"),
        ] {
            let mut headers = HeaderMap::new();
            put(&mut headers, ORIGIN, origin);
            put(&mut headers, ACCESS_CONTROL_REQUEST_METHOD, announced);
            assert!(CorsRequest::preflight(&method, &headers).is_none());
        }
    }

    #[test]
    fn a_preflight_is_answered_from_the_configuration() {
        let mut rule = rule("https://b.example,https://A.example", "GET,POST", "x-a,x-b");
        (rule.has_credentials, rule.max_age_s) = (true, Some(300));
        let request = preflight(PAGE, "PUT", "");
        assert_eq!(
            of_url(&rule, &request),
            "allow-credentials=true allow-headers=x-a,x-b allow-methods=GET,POST \
             allow-origin=https://a.example max-age=300 vary=Origin"
        );
        let foreign = preflight("https://c.example", "GET", "");
        assert_eq!(of_url(&rule, &foreign), "vary=Origin");
        rule.headers = list("a\r\nb");
        assert!(!of_url(&rule, &request).contains("allow-headers"));
    }

    #[test]
    fn a_star_becomes_the_announced_names_where_browsers_need_them() {
        let mut rule = rule("*", "*", "*");
        for (has_credentials, names, expected) in [
            (false, "x-q", "allow-headers=* allow-methods=*"),
            (
                false,
                "Authorization,x",
                "allow-headers=Authorization,x allow-methods=*",
            ),
            (
                true,
                "x-q",
                "allow-credentials=true allow-headers=x-q allow-methods=PUT",
            ),
        ] {
            rule.has_credentials = has_credentials;
            let response = of_url(&rule, &preflight("null", "PUT", names));
            assert_eq!(
                response,
                format!("{expected} allow-origin=null vary=Origin")
            );
        }
    }

    #[test]
    fn the_configuration_replaces_the_headers_of_a_backend() {
        let mut backend = HeaderMap::new();
        put(&mut backend, ACCESS_CONTROL_ALLOW_ORIGIN, "other");
        put(&mut backend, ACCESS_CONTROL_ALLOW_CREDENTIALS, "false");
        put(&mut backend, VARY, "a, origin");
        let mut request = preflight(PAGE, "GET", "");
        request.is_preflight = false;
        let of_api = |rule: &CorsRule, request: Option<&CorsRequest>| {
            let mut response = backend.clone();
            rule.apply_to_http_api(request, &mut response);
            shown(&response)
        };
        let any = rule("*", "GET", "");
        assert_eq!(
            of_api(&any, Some(&request)),
            "allow-origin=* vary=a, origin"
        );
        assert_eq!(of_api(&any, None), "vary=a, origin");
        let mut named = rule("http://*", "GET", "");
        assert_eq!(of_api(&named, Some(&request)), "vary=a, origin");
        named.origins = list("https://*");
        (named.has_credentials, named.exposed) = (true, list("date,x-b"));
        let expected = "allow-credentials=true allow-origin=https://a.example \
            expose-headers=date,x-b vary=a, origin";
        assert_eq!(of_api(&named, Some(&request)), expected);
        named.apply_to_function_url(&request, &mut backend);
        assert_eq!(shown(&backend), expected);
    }

    #[test]
    fn a_bucket_rule_must_match_the_origin_the_method_and_all_headers() {
        let rules = [
            rule("https://*.example", "PUT", "X-Amz-*"),
            rule("*", "GET", "*"),
        ];
        for (origin, method, names, expected) in [
            (PAGE, "PUT", "x-amz-a, X-Amz-B", Some(PAGE)),
            (PAGE, "PUT", "x-amz-a, other", None),
            (PAGE, "POST", "", None),
            ("https://a.example.org", "PUT", "", None),
            ("http://a.example", "PUT", "", None),
            ("http://a.example", "GET", "other", Some("*")),
        ] {
            let request = preflight(origin, method, names);
            let found = rules.iter().find_map(|rule| rule.bucket_headers(&request));
            let found = found
                .as_ref()
                .map(|all| all[ACCESS_CONTROL_ALLOW_ORIGIN].to_str().unwrap());
            assert_eq!(found, expected, "{origin} {method} {names}");
        }
    }
}
