//! The CORS headers of the Lambda API, which let web pages call it through AWS's SDK. Allowing any
//! origin (`*`) grants no permissions, because every call is signed and browsers send no
//! credentials of their own in that case. If signature checks are off, `crate::auth` checks the
//! page's origin instead. Function URLs have their own rules (`hearth_lambda::function_url::cors`).

use bytes::Bytes;
use hearth_aws_protocol::cors::CorsRequest;
use hearth_aws_protocol::router;
use hearth_lambda::MODEL;
use http::header::{ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue};
use http::request::Parts;
use http::{HeaderMap, Response};

const ANY: HeaderValue = HeaderValue::from_static("*");
/// The response headers that are exposed to web pages because the SDK reads them. The SDK uses the
/// date to correct the clock skew of its signatures.
const EXPOSED: HeaderValue = HeaderValue::from_static(
    "Date,x-amzn-RequestId,x-amzn-ErrorType,X-Amz-Function-Error,X-Amz-Executed-Version,X-Amz-Log-Result",
);

/// Returns the response to a preflight for a call of the API. Preflights are not signed.
pub(super) fn preflight(request: &Parts) -> Option<Response<Bytes>> {
    let preflight = CorsRequest::preflight(&request.method, &request.headers)?;
    let (path, query) = (request.uri.path(), request.uri.query());
    router::find(MODEL.operations, &preflight.method, path, query)?;
    Some(preflight.allow_any_origin(&preflight.method))
}

/// Adds the headers that let a page read the response to its call.
pub(super) fn add_cors_headers(headers: &mut HeaderMap) {
    headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, ANY);
    headers.insert(ACCESS_CONTROL_EXPOSE_HEADERS, EXPOSED);
}

#[cfg(test)]
mod tests {
    use super::*;

    const INVOKE: &str = "/2015-03-31/functions/f/invocations";

    fn response_to(method: &str, path: &str, headers: &[(&str, &str)]) -> Option<HeaderMap> {
        let mut request = http::Request::builder().method(method).uri(path);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let (parts, ()) = request.body(()).unwrap().into_parts();
        preflight(&parts).map(|response| response.headers().clone())
    }

    #[test]
    fn a_page_may_send_what_it_asks_for() {
        let headers = [
            ("origin", "https://a.example"),
            ("access-control-request-method", "POST"),
            ("access-control-request-headers", "authorization,x-amz-date"),
        ];
        let response = response_to("OPTIONS", INVOKE, &headers).unwrap();
        assert_eq!(response[ACCESS_CONTROL_ALLOW_ORIGIN], "*");
        assert_eq!(response["access-control-allow-methods"], "POST");
        assert_eq!(
            response["access-control-allow-headers"],
            "authorization,x-amz-date"
        );
        assert_eq!(response["access-control-max-age"], "86400");
    }

    #[test]
    fn requests_other_than_preflights_are_not_answered() {
        let origin = ("origin", "https://a.example");
        let post = ("access-control-request-method", "POST");
        for (method, path, headers) in [
            ("POST", INVOKE, &[origin, post][..]),
            ("OPTIONS", INVOKE, &[origin]),
            ("OPTIONS", INVOKE, &[post]),
            ("OPTIONS", "/", &[origin, post]),
            ("OPTIONS", "/_hearth/code/00", &[origin, post]),
        ] {
            assert_eq!(response_to(method, path, headers), None, "{method} {path}");
        }
    }
}
