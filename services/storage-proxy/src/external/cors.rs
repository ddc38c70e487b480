//! The CORS rules of a bucket. Source:
//! <https://docs.aws.amazon.com/AmazonS3/latest/userguide/cors.html>

use hearth_aws_client::Body;
use hearth_aws_protocol::ApiError;
use hearth_aws_protocol::cors::{CorsRequest, CorsRule};
use http::request::Parts;
use http::{HeaderMap, Response};

use super::error;
use crate::xml::Element;

fn values<'a>(rule: &'a Element, name: &'a str) -> impl Iterator<Item = &'a str> {
    let named = rule.children.iter().filter(move |child| child.name == name);
    named.map(|child| child.text.as_str())
}

/// Returns the response headers of the first rule that matches a request or its preflight.
pub(super) fn response_headers(rules: &Element, head: &Parts) -> Option<HeaderMap> {
    let request = CorsRequest::new(&head.method, &head.headers)?;
    rules.children.iter().find_map(|rule| {
        let list = |name: &'static str| values(rule, name).map(str::to_owned).collect();
        let rule = CorsRule {
            origins: list("AllowedOrigin"),
            methods: list("AllowedMethod"),
            headers: list("AllowedHeader"),
            exposed: list("ExposeHeader"),
            has_credentials: false,
            // Without a valid age, browsers use their own short default.
            max_age_s: values(rule, "MaxAgeSeconds").find_map(|age| age.parse().ok()),
        };
        rule.bucket_headers(&request)
    })
}

pub(super) fn preflight_response(allowed: Option<HeaderMap>) -> Result<Response<Body>, ApiError> {
    let text = "CORSResponse: This CORS request is not allowed.";
    let mut response = Response::new(Body::from(""));
    *response.headers_mut() = allowed.ok_or_else(|| error("AccessForbidden", 403, text))?;
    Ok(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rule_must_match_the_origin_the_method_and_all_headers() {
        let rules = "<C><CORSRule><AllowedOrigin>https://*.example</AllowedOrigin><AllowedMethod>\
            PUT</AllowedMethod><AllowedHeader>X-Amz-*</AllowedHeader></CORSRule></C>";
        let rules = Element::parse(rules.as_bytes()).unwrap();
        for (origin, method, names, expected) in [
            ("https://a.example", "PUT", "x-amz-a, X-Amz-B", true),
            ("https://a.example", "PUT", "x-amz-a, other", false),
            ("https://a.example", "GET", "", false),
            ("https://a.example.org", "PUT", "", false),
        ] {
            let request = http::Request::options("/b")
                .header("origin", origin)
                .header("access-control-request-method", method)
                .header("access-control-request-headers", names);
            let (head, ()) = request.body(()).unwrap().into_parts();
            let is_allowed = response_headers(&rules, &head).is_some();
            assert_eq!(is_allowed, expected, "{origin} {method} {names}");
        }
    }
}
