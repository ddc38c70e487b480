//! HTTP frontends: URLs that a service serves itself in addition to the AWS API, such as those of
//! API Gateway's APIs.

use std::pin::Pin;

use bytes::Bytes;
use hearth_core::ids::AccountId;
use http::request::Parts;
use http::{Request, Response};

use crate::{Caller, Context, Mirror, Permissions};

/// The future of a frontend's response.
pub type FrontendFuture<'a> = Pin<Box<dyn Future<Output = Response<Bytes>> + Send + 'a>>;

/// An HTTP handler for URLs that a service serves outside the AWS API, such as the URLs of API
/// Gateway's APIs.
#[derive(Clone, Copy, derive_more::Debug)]
#[debug("HttpFrontend({name:?})")]
pub struct HttpFrontend {
    /// The name under which this frontend's requests appear in metrics and in the audit log.
    pub name: &'static str,
    /// The maximum body size. The body is read before the client is authenticated.
    pub body_max_bytes: usize,
    /// Returns the account that owns the request's URL, or `None` if the request is not for this
    /// frontend. It is called for every request to the cluster, so it must be fast.
    pub owner: fn(&Mirror, &Parts) -> Option<AccountId>,
    /// Handles a request whose client is not authenticated yet. The context is that of the account
    /// that owns the URL, and its source IP address is the client's.
    pub serve: for<'a> fn(&'a Context, Request<Bytes>) -> FrontendFuture<'a>,
}

impl HttpFrontend {
    /// The body limit of requests to API Gateway's APIs: "Payload size: 10 MB".
    /// <https://docs.aws.amazon.com/apigateway/latest/developerguide/limits.html>
    pub const API_BODY_MAX_BYTES: usize = 10 << 20;
    /// The body limit of frontends whose requests carry only a few tokens and attributes, such as
    /// sign-ins, links and signals.
    pub const SMALL_BODY_MAX_BYTES: usize = 128 << 10;
}

/// A request extension with the raw bytes of an HTTP/1 request head. They preserve the case of
/// header names, which the parsed head converts to lower case.
#[derive(Clone, derive_more::Debug)]
// The debug output omits the bytes, because they may contain credentials.
#[debug("RawRequestHead {{ .. }}")]
pub struct RawRequestHead(pub Bytes);

impl RawRequestHead {
    /// Returns the names of the headers as the client wrote them.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        let lines = self.0.split(|byte| *byte == b'\n').skip(1);
        let lines = lines.take_while(|line| !line.trim_ascii().is_empty());
        // Harmless: the HTTP server has accepted the head, so its header names are ASCII.
        lines.filter_map(|line| std::str::from_utf8(line.split(|byte| *byte == b':').next()?).ok())
    }
}

/// The authenticated identity that signed a request to a frontend.
#[derive(Clone, Debug)]
pub struct Signer {
    /// The identity that signed the request.
    pub caller: Caller,
    /// The identity's permissions.
    pub permissions: Permissions,
    /// The id of the access key that signed the request.
    pub access_key_id: String,
}

/// A response extension that makes the gateway invoke a function and stream its output to the
/// client as the body.
#[derive(Clone, Debug)]
pub struct StreamedInvocation {
    /// The service as policies name it: `apigateway.amazonaws.com`.
    pub service: &'static str,
    /// ARN of the resource that the function is invoked for.
    pub source_arn: String,
    pub function_arn: String,
    /// The tenant, for a function with tenant isolation.
    pub tenant_id: Option<String>,
    /// Whether the invocation is already authorized through a role that the service uses. If false,
    /// the function's resource policy must allow it.
    pub is_allowed: bool,
    /// The event that the function is invoked with.
    pub payload: Bytes,
}

#[cfg(test)]
mod tests {
    use crate::InMemoryPlatform;

    #[test]
    fn no_account_may_have_a_name_of_the_cluster() {
        let mut cx = InMemoryPlatform::new(1).context(&"123456789012".parse().unwrap());
        cx.request.origin = "https://Cloud.example.com:9100".to_owned();
        for (domain, is_own) in [
            ("cloud.example.com", true),
            ("*.example.com", true),
            ("shop.example.com", false),
            ("*.shop.example.com", false),
            ("this-gateway", true),
            ("localhost", true),
            ("10.0.0.1", true),
        ] {
            assert_eq!(cx.is_cluster_domain(domain), is_own, "{domain}");
        }
    }
}
