//! The origin at which a client reached the cluster. It appears in responses that link to the
//! cluster.

use hearth_aws_protocol::proxy::request::FORWARDED_PROTO;
use http::request::Parts;

/// Returns the scheme and host to which the client sent a request. The first proxy on the way
/// reports the client's scheme.
pub(super) fn request_origin(request: &Parts) -> String {
    let header = |name: &'static str| {
        let value = request.headers.get(name);
        value.and_then(|value| value.to_str().ok())
    };
    let forwarded = header(FORWARDED_PROTO).and_then(|chain| chain.split(',').next());
    let is_https = forwarded.is_some_and(|first| first.trim().eq_ignore_ascii_case("https"));
    let scheme = if is_https { "https" } else { "http" };
    // HTTP/2 requests have no `host` header.
    let authority = || request.uri.authority().map(http::uri::Authority::as_str);
    let host = header("host").or_else(authority).unwrap_or("localhost");
    format!("{scheme}://{host}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_https_where_the_client_came_by_it() {
        for (forwarded, requested) in [
            (None, "http://h"),
            (Some("http"), "http://h"),
            (Some("https"), "https://h"),
            (Some("HTTPS, http"), "https://h"),
            (Some("http, https"), "http://h"),
        ] {
            let mut request = http::Request::builder().header("host", "h");
            if let Some(forwarded) = forwarded {
                request = request.header(FORWARDED_PROTO, forwarded);
            }
            let (request, ()) = request.body(()).unwrap().into_parts();
            assert_eq!(request_origin(&request), requested, "{forwarded:?}");
        }
    }
}
