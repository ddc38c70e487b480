//! The origin at which a client reached the cluster. It appears in responses that link to the
//! cluster.

use hearth_aws_protocol::proxy::request::FORWARDED_PROTO;
use http::request::Parts;

/// The origin of the API's port, which replaces that of a request to the console's port.
#[derive(Clone, Debug)]
pub(super) struct ApiOrigin(pub(super) String);

/// Returns the scheme and host to which the client sent a request. `source` has set the scheme.
pub(super) fn request_origin(request: &Parts) -> String {
    if let Some(ApiOrigin(origin)) = request.extensions.get() {
        return origin.clone();
    }
    let header = |name: &'static str| {
        let value = request.headers.get(name);
        value.and_then(|value| value.to_str().ok())
    };
    let scheme = header(FORWARDED_PROTO).unwrap_or("http");
    // HTTP/2 requests have no `host` header.
    let authority = || request.uri.authority().map(http::uri::Authority::as_str);
    let host = header("host").or_else(authority).unwrap_or("localhost");
    format!("{scheme}://{host}")
}
