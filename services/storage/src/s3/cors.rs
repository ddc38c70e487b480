//! CORS. A browser first sends a preflight to ask whether a page may send its request, and the
//! bucket's rules decide. Source: <https://docs.aws.amazon.com/AmazonS3/latest/userguide/cors.html>

use std::sync::Arc;

use futures::future::BoxFuture;
use http::header::{
    ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS,
    ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE,
    ACCESS_CONTROL_REQUEST_HEADERS, ACCESS_CONTROL_REQUEST_METHOD, HeaderName, ORIGIN, VARY,
};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use hyper::body::Incoming;
use hyper::service::Service;
use s3s::dto::{CORSConfiguration, CORSRule};
use s3s::service::S3Service;
use s3s::xml::{Deserialize as _, Deserializer};
use s3s::{Body, HttpError};

use super::responses::{RequestSubject, check_owner, take_headers};
use super::store::Store;
use super::{error, settings};

/// The S3 service, wrapped to add CORS headers.
#[derive(Clone)]
pub(crate) struct S3Frontend {
    pub(super) s3: S3Service,
    pub(super) store: Arc<Store>,
}

/// The cross-origin request that a web page sends, or announces in a preflight.
#[derive(Debug)]
struct CorsRequest {
    bucket: String,
    origin: String,
    method: String,
    /// The names of the requested headers, in lower case.
    headers: Vec<String>,
    is_preflight: bool,
}

impl CorsRequest {
    fn of(parts: &Parts) -> Option<Self> {
        let text = |name: HeaderName| {
            parts
                .headers
                .get(name)
                .and_then(|value| value.to_str().ok())
        };
        let bucket = parts
            .uri
            .path()
            .split('/')
            .nth(1)
            .filter(|bucket| !bucket.is_empty())?;
        let is_preflight = parts.method == Method::OPTIONS;
        let method = if is_preflight {
            text(ACCESS_CONTROL_REQUEST_METHOD)?
        } else {
            parts.method.as_str()
        };
        let headers = text(ACCESS_CONTROL_REQUEST_HEADERS)
            .unwrap_or_default()
            .split(',');
        let headers = headers.map(|name| name.trim().to_ascii_lowercase());
        Some(Self {
            bucket: bucket.to_owned(),
            origin: text(ORIGIN)?.to_owned(),
            method: method.to_owned(),
            headers: headers.filter(|name| !name.is_empty()).collect(),
            is_preflight,
        })
    }
}

/// Whether a string matches a pattern with at most one `*`.
fn matches_pattern(pattern: &str, text: &str) -> bool {
    match pattern.split_once('*') {
        None => pattern == text,
        Some((start, end)) => {
            text.len() >= start.len() + end.len() && text.starts_with(start) && text.ends_with(end)
        }
    }
}

/// Returns the CORS response headers from the first rule that matches the request. `None` if no
/// rule does.
fn cors_headers(rules: &[CORSRule], request: &CorsRequest) -> Option<HeaderMap> {
    let knows = |rule: &CORSRule, header: &String| {
        let mut patterns = rule.allowed_headers.iter().flatten();
        patterns.any(|pattern| matches_pattern(&pattern.to_ascii_lowercase(), header))
    };
    let (rule, origin) = rules.iter().find_map(|rule| {
        let origin = rule
            .allowed_origins
            .iter()
            .find(|pattern| matches_pattern(pattern, &request.origin))?;
        let fits = rule.allowed_methods.contains(&request.method)
            && request.headers.iter().all(|header| knows(rule, header));
        fits.then_some((rule, origin))
    })?;
    let mut headers = HeaderMap::new();
    let mut set_header = |name: HeaderName, value: String| {
        if let Ok(value) = HeaderValue::from_str(&value) {
            headers.insert(name, value);
        }
    };
    if origin == "*" {
        set_header(ACCESS_CONTROL_ALLOW_ORIGIN, "*".to_owned());
    } else {
        set_header(ACCESS_CONTROL_ALLOW_ORIGIN, request.origin.clone());
        set_header(ACCESS_CONTROL_ALLOW_CREDENTIALS, "true".to_owned());
    }
    set_header(
        ACCESS_CONTROL_ALLOW_METHODS,
        rule.allowed_methods.join(", "),
    );
    set_header(
        VARY,
        "Origin, Access-Control-Request-Headers, Access-Control-Request-Method".to_owned(),
    );
    if !request.headers.is_empty() {
        set_header(ACCESS_CONTROL_ALLOW_HEADERS, request.headers.join(", "));
    }
    if let Some(exposed) = &rule.expose_headers {
        set_header(ACCESS_CONTROL_EXPOSE_HEADERS, exposed.join(", "));
    }
    if let Some(seconds) = rule.max_age_seconds {
        set_header(ACCESS_CONTROL_MAX_AGE, seconds.to_string());
    }
    Some(headers)
}

impl S3Frontend {
    async fn headers(&self, request: CorsRequest) -> Option<HeaderMap> {
        let bucket = request.bucket.clone();
        let read = self
            .store
            .run(move |_, tx, _| settings::read(tx, &bucket, "cors"));
        let document = read.await.ok()??;
        let rules = CORSConfiguration::deserialize(&mut Deserializer::new(&document)).ok()?;
        cors_headers(&rules.cors_rules, &request)
    }
}

impl Service<Request<Incoming>> for S3Frontend {
    type Response = Response<Body>;
    type Error = HttpError;
    type Future = BoxFuture<'static, Result<Self::Response, HttpError>>;

    fn call(&self, request: Request<Incoming>) -> Self::Future {
        let frontend = self.clone();
        Box::pin(async move {
            let (mut parts, body) = request.into_parts();
            take_headers(&mut parts);
            let (subject, id) = (
                RequestSubject::of(&parts),
                frontend.store.node_env.random.uuid(),
            );
            if let Err(rejected) = check_owner(&parts, &frontend.store.account) {
                let rejected = rejected.to_http_response();
                let rejected = rejected.map_err(|error| HttpError::new(Box::new(error)))?;
                return Ok(subject.complete(rejected, &id));
            }
            let Some(requested) = CorsRequest::of(&parts) else {
                let reply = Service::call(&frontend.s3, Request::from_parts(parts, body)).await?;
                return Ok(subject.complete(reply, &id));
            };
            let (is_preflight, method) = (requested.is_preflight, requested.method.clone());
            let headers = frontend.headers(requested).await;
            let mut response = match (is_preflight, &headers) {
                (false, _) => Service::call(&frontend.s3, Request::from_parts(parts, body)).await?,
                (true, Some(_)) => Response::new(Body::empty()),
                (true, None) => {
                    let text = "CORSResponse: This CORS request is not allowed. This is usually \
                        because the evalution of Origin, request method / \
                        Access-Control-Request-Method or Access-Control-Request-Headers are not \
                        whitelisted by the resource's CORS spec.";
                    let rejected =
                        error::custom_error("AccessForbidden", StatusCode::FORBIDDEN, text);
                    let elements = [("Method", method.as_str()), ("ResourceType", "OBJECT")];
                    let rejected = error::with(rejected, elements).to_http_response();
                    rejected.map_err(|error| HttpError::new(Box::new(error)))?
                }
            };
            response.headers_mut().extend(headers.unwrap_or_default());
            Ok(subject.complete(response, &id))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_rule_that_fits_responds() {
        let rule = |origin: &str, method: &str, header: &str| CORSRule {
            allowed_headers: Some(vec![header.to_owned()]),
            allowed_methods: vec![method.to_owned()],
            allowed_origins: vec![origin.to_owned()],
            expose_headers: None,
            id: None,
            max_age_seconds: None,
        };
        let rules = [
            rule("https://*.example", "PUT", "x-amz-*"),
            rule("*", "GET", "*"),
        ];
        for (origin, method, headers, expected) in [
            (
                "https://a.example",
                "PUT",
                vec!["x-amz-date"],
                Some("https://a.example"),
            ),
            ("https://a.example", "PUT", vec!["content-type"], None),
            ("http://a.example", "PUT", vec![], None),
            ("http://a.example", "GET", vec!["content-type"], Some("*")),
        ] {
            let request = CorsRequest {
                bucket: String::new(),
                origin: origin.to_owned(),
                method: method.to_owned(),
                headers: headers.into_iter().map(str::to_owned).collect(),
                is_preflight: true,
            };
            let found = cors_headers(&rules, &request);
            let found = found
                .as_ref()
                .map(|headers| headers[ACCESS_CONTROL_ALLOW_ORIGIN].to_str().unwrap());
            assert_eq!(found, expected, "{origin} {method}");
        }
    }
}
