//! Forwards client requests to a service's endpoint. Only the signature changes: the request is
//! re-signed with the endpoint's own key.

use std::time::Duration;

use hearth_aws_protocol::sigv4::{self, CONTENT_SHA256, Signer};
use http::header::{
    AUTHORIZATION, CONNECTION, EXPECT, HOST, HeaderName, TE, TRANSFER_ENCODING, UPGRADE,
};
use http::{Request, Response, Uri};
use reqwest::Body;

use crate::client::Endpoint;
use crate::error::ServiceError;
use crate::service::Service;
use crate::services::Services;
use crate::storage::StorageTransport;

/// Timeout for the response head of a forwarded S3 request. It includes the upload of a large
/// object.
const OBJECT_TIMEOUT: Duration = Duration::from_hours(1);
/// Timeout for the response head of a request forwarded to any service other than S3. It allows for
/// long polling, which takes up to 20 seconds.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

/// Headers that are not forwarded, because they describe the client's connection or belong to the
/// client's signature.
const REPLACED: [HeaderName; 15] = [
    AUTHORIZATION,
    CONNECTION,
    EXPECT,
    HOST,
    TE,
    TRANSFER_ENCODING,
    UPGRADE,
    HeaderName::from_static("x-amz-date"),
    HeaderName::from_static("x-amz-security-token"),
    // A server that trusts these headers of a proxy checks the signature against another URL.
    HeaderName::from_static("forwarded"),
    HeaderName::from_static("x-forwarded-for"),
    HeaderName::from_static("x-forwarded-host"),
    HeaderName::from_static("x-forwarded-port"),
    HeaderName::from_static("x-forwarded-prefix"),
    HeaderName::from_static("x-forwarded-proto"),
];

/// Whether a path or a key has `.` or `..` between slashes.
pub fn has_dot_segment(path: &str) -> bool {
    path.split('/').any(|segment| matches!(segment, "." | ".."))
}

impl Services {
    /// Forwards a request. Its path and query are appended to the endpoint's URL. The header
    /// `x-amz-content-sha256` must declare the digest of the body.
    ///
    /// # Errors
    /// No endpoint is configured, or there is no response. An error response is returned unchanged.
    pub async fn pass(
        &self,
        service: Service,
        request: Request<Body>,
    ) -> Result<Response<Body>, ServiceError> {
        let endpoint = self.endpoint(service)?;
        let request = endpoint.forwarded_request(request, self.client.now())?;
        let timeout = match service {
            Service::S3 => OBJECT_TIMEOUT,
            _ => RESPONSE_TIMEOUT.max(endpoint.timeout()),
        };
        match tokio::time::timeout(timeout, self.client.execute(endpoint, request)).await {
            Ok(response) => response,
            Err(_) => {
                let waited = timeout.as_secs();
                Err(endpoint.unreachable(format!("no response within {waited} s")))
            }
        }
    }
}

impl Endpoint {
    /// Builds the request to forward to the endpoint, signed with the endpoint's credentials.
    fn forwarded_request(
        &self,
        request: Request<Body>,
        now: time::OffsetDateTime,
    ) -> Result<Request<Body>, ServiceError> {
        let unsendable = |reason: String| self.unsendable(reason);
        let (mut parts, body) = request.into_parts();
        for name in &REPLACED {
            parts.headers.remove(name);
        }
        if matches!(self.storage, Some(StorageTransport::Local(_))) {
            return Ok(Request::from_parts(parts, body));
        }

        let path = parts.uri.path_and_query().map_or("/", |path| path.as_str());
        let uri: Result<Uri, _> = self.url_for(path).parse();
        parts.uri = uri.map_err(|error| unsendable(error.to_string()))?;
        // The connection to the server negotiates its own version, whichever the client used.
        parts.version = http::Version::HTTP_11;
        if let Some(key) = &self.key {
            let signer = Signer {
                access_key_id: &key.id,
                secret: &key.secret,
                session_token: key.session_token.as_deref(),
                region: self.region(),
                service: self.service.id(),
            };
            debug_assert!(
                parts.headers.contains_key(CONTENT_SHA256),
                "a declared digest"
            );
            let signed = sigv4::sign(&mut parts, b"", signer, now);
            signed.map_err(|error| unsendable(error.to_string()))?;
            if let Some(value) = parts.headers.get_mut(AUTHORIZATION) {
                value.set_sensitive(true);
            }
        }
        // Percent-encode the slashes of a path with `.` or `..` segments, because the HTTP client
        // would otherwise resolve those segments. The signature stays valid, because the server
        // decodes the slashes before checking it.
        let path = parts.uri.path().to_owned();
        if self.storage.is_none() && has_dot_segment(&path) {
            let escaped = format!("/{}", path[1..].replace('/', "%2F"));
            let uri: Result<Uri, _> = parts.uri.to_string().replacen(&path, &escaped, 1).parse();
            parts.uri = uri.map_err(|error| unsendable(error.to_string()))?;
        }
        Ok(Request::from_parts(parts, body))
    }
}
