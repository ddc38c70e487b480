//! A single service call: the signed request, its attempts and the response. Each service's own
//! file builds the request contents.
//!
//! ```text
//! call -> attempt (sign, send, read; within the timeout) -> understood
//!              ^                                        \-> refused, unreachable
//!              +------------- pause, up to twice ----------/
//! ```

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use hearth_aws_protocol::sigv4::{self, SecretKey, Signer};
use hearth_kit::{CallError, Context, requests};
use hearth_node::NodeEnv;
use hearth_node::clock::SharedClock;
use hearth_node::grpc::retry;
use hearth_node::random::SharedRandom;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{HeaderName, HeaderValue, Method, Request};
use reqwest::redirect::Policy;
use reqwest::{Body, Response, Url};
use serde::de::DeserializeOwned;
use time::OffsetDateTime;
use tracing::debug;

use crate::error::ServiceError;
use crate::error_response;
use crate::hold;
use crate::options::{EndpointOptions, ServicesOptionsError};
use crate::retry::{ATTEMPTS, BACKOFF};
use crate::role::Sender;
use crate::service::Service;
use crate::storage::{ItemsRequest, StorageTransport};
use crate::storage_node::SendFailure;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The default limit on a response's size, in bytes. Only S3 objects may be larger. Ordinary API
/// responses are a few hundred bytes.
pub(crate) const RESPONSE_MAX_BYTES: usize = 64 * 1024;

/// The timeout for a response of hundreds of megabytes.
const LARGE_TIMEOUT: Duration = Duration::from_secs(60);

/// The header with which a forwarded request names its account, as `ACCOUNT` or `ACCOUNT:QUOTA`.
const OWNER: &str = "x-hearth-owner";

/// Sends requests. Shared by all services.
#[derive(Debug)]
pub(crate) struct Client {
    /// The HTTP client. It is created on the first request, because creating it loads the system's
    /// CA certificates, which a node that sends nothing need not have.
    http: OnceLock<reqwest::Client>,
    pub(crate) clock: SharedClock,
    random: SharedRandom,
}

/// The AWS credentials with which requests are signed.
#[derive(derive_more::Debug)]
#[debug("SigningCredentials({id:?})")]
pub(crate) struct SigningCredentials {
    pub(crate) id: String,
    pub(crate) secret: SecretKey,
    /// The session token of temporary keys.
    pub(crate) session_token: Option<String>,
}

/// A service's URL, and how requests to it are signed.
#[derive(Clone, Debug)]
pub(crate) struct Endpoint {
    pub(crate) service: Service,
    url: Url,
    /// The HTTP client, if the endpoint has a private CA.
    private_client: Option<reqwest::Client>,
    region: String,
    /// The credentials that the operator configured for this endpoint. `None` if requests are not
    /// signed.
    pub(crate) key: Option<Arc<SigningCredentials>>,
    /// Whether requests on behalf of functions are signed with their roles' credentials instead of
    /// `key`.
    pub(crate) as_role: bool,
    timeout: Duration,
    /// The transport, if the server is Hearth's own storage.
    pub(crate) storage: Option<StorageTransport>,
    /// The account in whose share requests wait for the storage node, unless they name their owner.
    pub(crate) account: String,
}

/// A request before it is signed. It is the same for all attempts.
#[derive(Debug)]
pub struct UnsignedRequest {
    method: Method,
    /// The escaped path relative to the endpoint. It is empty or starts with a slash.
    path: String,
    /// The escaped query.
    query: Option<String>,
    headers: Vec<(HeaderName, HeaderValue)>,
    body: Bytes,
    /// The response size limit, in bytes.
    response_max_bytes: usize,
    /// The minimum timeout. It applies if the endpoint's configured timeout is shorter.
    timeout_min: Duration,
}

impl UnsignedRequest {
    /// Builds a POST request to the endpoint's own URL, without an additional path.
    pub fn post(content_type: &'static str, body: impl Into<Bytes>) -> Self {
        Self {
            method: Method::POST,
            path: String::new(),
            query: None,
            headers: vec![(CONTENT_TYPE, HeaderValue::from_static(content_type))],
            body: body.into(),
            response_max_bytes: RESPONSE_MAX_BYTES,
            timeout_min: Duration::ZERO,
        }
    }

    /// Builds a GET request for a path under the endpoint, with the size limit and timeout for a
    /// large response.
    pub(crate) fn get(path: String, query: Option<String>, response_max_bytes: usize) -> Self {
        Self {
            method: Method::GET,
            path,
            query,
            headers: Vec::new(),
            body: Bytes::new(),
            response_max_bytes,
            timeout_min: LARGE_TIMEOUT,
        }
    }

    /// Returns a request that puts a body at a path below the endpoint.
    pub(crate) fn put(path: String, content_type: &'static str, body: Bytes) -> Self {
        Self {
            method: Method::PUT,
            path,
            ..Self::post(content_type, body)
        }
    }

    /// Returns a request in the JSON protocol of SQS or EventBridge.
    pub(crate) fn json<R: requests::Request>(request: &R) -> Self {
        let (content_type, prefix) = match R::SERVICE {
            "sqs" => ("application/x-amz-json-1.0", "AmazonSQS"),
            _ => ("application/x-amz-json-1.1", "AWSEvents"),
        };
        let target = HeaderValue::try_from(format!("{prefix}.{}", R::OPERATION));
        let target = target.expect("the names of operations are letters");
        Self::post(content_type, request.to_json().to_string()).with_header("x-amz-target", target)
    }

    /// Sets the response size limit in bytes, and the minimum timeout.
    pub fn with_response_limits(mut self, max_bytes: usize, timeout: Duration) -> Self {
        self.response_max_bytes = max_bytes;
        self.timeout_min = timeout;
        self
    }

    /// Adds a header.
    pub fn with_header(mut self, name: &'static str, value: HeaderValue) -> Self {
        self.headers.push((HeaderName::from_static(name), value));
        self
    }
}

impl Endpoint {
    /// Returns the endpoint configured in the options, or `None` if there is none.
    pub(crate) fn new(
        service: Service,
        options: &EndpointOptions,
        region: &str,
    ) -> Result<Option<Self>, ServicesOptionsError> {
        let Some(url) = options.endpoint_url(service)? else {
            return Ok(None);
        };
        let region = match options.region.as_str() {
            "" => region,
            own => own,
        };
        let key = (!options.access_key_id.is_empty()).then(|| {
            Arc::new(SigningCredentials {
                id: options.access_key_id.clone(),
                secret: SecretKey::new(options.secret_access_key.0.as_str()),
                session_token: None,
            })
        });
        Ok(Some(Self {
            service,
            url,
            private_client: options.private_client(service)?,
            region: region.to_owned(),
            key,
            as_role: options.as_role,
            timeout: options.timeout.0,
            storage: None,
            account: String::new(),
        }))
    }

    /// Returns the endpoint of a service of Hearth's own storage.
    pub(crate) fn for_storage(service: Service, transport: StorageTransport) -> Self {
        Self {
            service,
            // The transport has the address.
            url: Url::parse("http://storage").expect("the URL is valid"),
            private_client: None,
            region: String::new(),
            key: None,
            as_role: false,
            timeout: hold::TIMEOUT_MIN,
            storage: Some(transport),
            account: String::new(),
        }
    }

    /// Returns the HTTP request. It is signed if there is a key.
    fn request(
        &self,
        call: &UnsignedRequest,
        now: OffsetDateTime,
    ) -> Result<Request<Bytes>, ServiceError> {
        let unsendable = |reason: String| self.unsendable(reason);
        let mut url = self.url.clone();
        if !call.path.is_empty() {
            let path = format!("{}{}", url.path().trim_end_matches('/'), call.path);
            url.set_path(&path);
        }
        url.set_query(call.query.as_deref().or_else(|| self.url.query()));
        let request = Request::builder()
            .method(call.method.clone())
            .uri(url.as_str())
            .body(())
            .map_err(|error| unsendable(error.to_string()))?;
        let (mut parts, ()) = request.into_parts();
        parts.headers.extend(call.headers.iter().cloned());
        if let Some(key) = &self.key {
            let signer = Signer {
                access_key_id: &key.id,
                secret: &key.secret,
                session_token: key.session_token.as_deref(),
                region: &self.region,
                service: self.service.id(),
            };
            sigv4::sign(&mut parts, &call.body, signer, now)
                .map_err(|error| unsendable(error.to_string()))?;
            if let Some(value) = parts.headers.get_mut(AUTHORIZATION) {
                value.set_sensitive(true);
            }
        }
        Ok(Request::from_parts(parts, call.body.clone()))
    }

    /// Returns the signing region.
    pub(crate) fn region(&self) -> &str {
        &self.region
    }

    pub(crate) fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Returns the URL of `path` under the endpoint. `path` starts with a slash.
    pub(crate) fn url_for(&self, path: &str) -> String {
        format!("{}{path}", self.url.as_str().trim_end_matches('/'))
    }

    pub(crate) fn unsendable(&self, reason: String) -> ServiceError {
        let service = self.service;
        ServiceError::Unsendable { service, reason }
    }

    pub(crate) fn unreachable(&self, reason: String) -> ServiceError {
        let service = self.service;
        match self.storage {
            Some(_) => ServiceError::StorageNode { service, reason },
            None => ServiceError::Unreachable { service, reason },
        }
    }

    /// Parses a JSON response of the server.
    pub(crate) fn parse<T: DeserializeOwned>(&self, body: &[u8]) -> Result<T, ServiceError> {
        serde_json::from_slice(body)
            .map_err(|error| self.protocol_error(format!("it cannot be read: {error}")))
    }

    /// Returns the error for a response that does not follow the service's protocol.
    pub(crate) fn protocol_error(&self, reason: impl Into<String>) -> ServiceError {
        ServiceError::Protocol {
            service: self.service,
            reason: reason.into(),
        }
    }
}

impl Client {
    pub(crate) fn new(node_env: &NodeEnv) -> Self {
        Self {
            http: OnceLock::new(),
            clock: node_env.clock.clone(),
            random: node_env.random.clone(),
        }
    }

    /// Sends a request, retrying on transient errors. `understand` converts a successful response.
    pub(crate) async fn call<T>(
        &self,
        endpoint: &Endpoint,
        call: &UnsignedRequest,
        understand: impl Fn(Vec<u8>) -> Result<T, ServiceError> + Sync,
    ) -> Result<T, ServiceError> {
        let understand = &understand;
        // Hearth's own calls write to the storage node only with `PUT`. Streams are read with `POST`.
        let is_storage_write = endpoint.storage.is_some() && call.method == Method::PUT;
        retry(
            BACKOFF,
            if is_storage_write { 1 } else { ATTEMPTS },
            &*self.random,
            ServiceError::is_retryable,
            || async move {
                let response = self.attempt(endpoint, call).await;
                let understood = response.and_then(understand);
                if let Err(error) = &understood {
                    debug!(service = %endpoint.service, %error, "an attempt failed");
                }
                understood
            },
        )
        .await
    }

    /// Calls a service that Hearth itself implements, as the sender's role. Transient errors are
    /// retried as for an external endpoint.
    pub(crate) async fn call_internal<'a, T, F>(
        &self,
        service: Service,
        sender: &'a Sender<'_>,
        call: impl Fn(&'a Context) -> F + Sync,
    ) -> Result<T, ServiceError>
    where
        F: Future<Output = Result<T, CallError>>,
    {
        let attempt = || async {
            let session = sender.session.as_ref().map_err(CallError::clone);
            let result = async { call(session?).await }.await;
            result.map_err(|failure| {
                error_response::rejected(service, failure.status, &failure.code, &failure.message)
            })
        };
        retry(
            BACKOFF,
            ATTEMPTS,
            &*self.random,
            ServiceError::is_retryable,
            attempt,
        )
        .await
    }

    /// Sends a request to an endpoint, and waits for the head of the response.
    pub(crate) async fn execute(
        &self,
        endpoint: &Endpoint,
        request: Request<Body>,
    ) -> Result<http::Response<Body>, ServiceError> {
        match &endpoint.storage {
            Some(StorageTransport::Local(storage)) => Ok(storage.call(request).await),
            Some(StorageTransport::Node(node)) => {
                let owner = request.headers().get(OWNER).map(HeaderValue::as_bytes);
                let owner = owner.and_then(|text| text.split(|byte| *byte == b':').next());
                let owner = owner.map(|owner| String::from_utf8_lossy(owner).into_owned());
                let account = owner.unwrap_or_else(|| endpoint.account.clone());
                let sent = Box::pin(node.send(endpoint.service.id(), &account, request)).await;
                sent.map_err(|failure| match failure {
                    SendFailure::EarlierNode => ServiceError::EarlierNode,
                    other => endpoint.unreachable(other.to_string()),
                })
            }
            None if request.extensions().get::<ItemsRequest>().is_some() => {
                Err(ServiceError::EarlierNode)
            }
            None => {
                let http = match &endpoint.private_client {
                    Some(http) => http,
                    None => get_or_try_init(&self.http, build)
                        .map_err(|reason| endpoint.unsendable(reason))?,
                };
                let request = request.try_into();
                let request = request.map_err(|error| endpoint.unsendable(cause(error)))?;
                let response = http.execute(request).await.map(Into::into);
                response.map_err(|error| endpoint.unreachable(cause(error)))
            }
        }
    }

    /// Sends the request once, and returns the body of a successful response.
    async fn attempt(
        &self,
        endpoint: &Endpoint,
        call: &UnsignedRequest,
    ) -> Result<Vec<u8>, ServiceError> {
        let request = endpoint.request(call, self.now())?;
        let exchange = async {
            let failed = |error| endpoint.unreachable(cause(error));
            let mut response =
                Response::from(self.execute(endpoint, request.map(Body::from)).await?);
            let status = response.status();
            let limit_bytes = if status.is_success() {
                call.response_max_bytes
            } else {
                RESPONSE_MAX_BYTES
            };
            let (body, is_whole) = read_limited(&mut response, limit_bytes)
                .await
                .map_err(failed)?;
            if !status.is_success() {
                return Err(error_response::read(
                    endpoint.service,
                    status.as_u16(),
                    &body,
                ));
            }
            if !is_whole {
                return Err(ServiceError::TooLarge {
                    service: endpoint.service,
                    limit_bytes,
                });
            }
            Ok(body)
        };
        let timeout = endpoint.timeout.max(call.timeout_min);
        match tokio::time::timeout(timeout, exchange).await {
            Ok(reply) => reply,
            Err(_) => {
                let waited = timeout.as_millis();
                Err(endpoint.unreachable(format!("no response within {waited} ms")))
            }
        }
    }

    pub(crate) fn now(&self) -> OffsetDateTime {
        let seconds = i64::try_from(self.clock.unix_ms() / 1_000).unwrap_or(0);
        OffsetDateTime::from_unix_timestamp(seconds).unwrap_or(OffsetDateTime::UNIX_EPOCH)
    }
}

/// Returns the cached value, or creates and caches it. A failure is not cached: otherwise a node
/// that had no free file descriptors for a moment could never send again.
fn get_or_try_init<T>(
    cell: &OnceLock<T>,
    build: impl FnOnce() -> Result<T, String>,
) -> Result<&T, String> {
    if let Some(created) = cell.get() {
        return Ok(created);
    }
    let created = build()?;
    Ok(cell.get_or_init(|| created))
}

fn build() -> Result<reqwest::Client, String> {
    builder().build().map_err(cause)
}

pub(crate) fn builder() -> reqwest::ClientBuilder {
    reqwest::Client::builder()
        .user_agent(concat!("hearth/", env!("CARGO_PKG_VERSION")))
        .connect_timeout(CONNECT_TIMEOUT)
        .pool_idle_timeout(crate::storage_node::IDLE_TIMEOUT)
        // Do not follow redirects, because they would lead to a host that the operator did not
        // configure.
        .redirect(Policy::none())
}

/// Reads a response body up to the size limit. Also returns whether the body was read completely.
async fn read_limited(
    response: &mut Response,
    limit_bytes: usize,
) -> reqwest::Result<(Vec<u8>, bool)> {
    let mut bytes = Vec::new();
    while let Some(chunk) = response.chunk().await? {
        let available = limit_bytes - bytes.len();
        if chunk.len() > available {
            bytes.extend_from_slice(&chunk[..available]);
            return Ok((bytes, false));
        }
        bytes.extend_from_slice(&chunk);
    }
    Ok((bytes, true))
}

/// Returns the text of the innermost cause, which is the most precise.
pub(crate) fn cause(error: reqwest::Error) -> String {
    let error = error.without_url();
    let causes = std::iter::successors(Some(&error as &dyn std::error::Error), |e| e.source());
    causes.last().map_or_else(String::new, ToString::to_string)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_that_could_not_be_made_is_made_later() {
        let cell = OnceLock::<u8>::new();
        let failed = get_or_try_init(&cell, || Err("no CAs".to_owned()));
        assert_eq!(failed, Err("no CAs".to_owned()));
        assert_eq!(get_or_try_init(&cell, || Ok(1)), Ok(&1));
        assert_eq!(get_or_try_init(&cell, || Ok(2)), Ok(&1), "it is made once");
    }
}
