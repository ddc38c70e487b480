//! The HTTP frontend of the servers with a JSON protocol, DynamoDB and Kinesis. It authenticates a
//! request, passes it to the service, and lets stream readers long-poll for records. `form`
//! converts CBOR documents, and `subscription` produces streamed responses.

mod form;
mod subscription;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use form::WireFormat;
use futures::future::BoxFuture;
use hearth_aws_protocol::ApiError;
use hearth_aws_protocol::protocol::set_crc32;
use hearth_aws_protocol::sigv4::{Scope, SecretKey, Verifier, digest};
use hearth_node::NodeEnv;
use hearth_node::clock::SharedClock;
use hearth_node::config::Secret;
use hearth_node::slots::Slots;
use http::header::CONTENT_TYPE;
use http::request::Parts;
use http::{HeaderValue, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Either, Full, Limited};
use hyper::body::{Body as _, Incoming};
use hyper::service::Service;
use subscription::EventStreamBody;
use time::OffsetDateTime;
use tokio_util::sync::CancellationToken;
use tracing::error;

use crate::space::{MANAGEMENT, Space};
use crate::store::{Store, StoreError};

/// The largest request. Source:
/// <https://docs.aws.amazon.com/amazondynamodb/latest/developerguide/ServiceQuotas.html>
const BODY_MAX_BYTES: usize = 17 << 20;
/// A body above this size is read only when its request has one of [`LARGE_BODIES`] slots. Until
/// then it stays on its gateway, where it counts for the caller.
const SMALL_BODY_MAX_BYTES: u64 = 64 << 10;
const LARGE_BODIES: usize = 16;
/// The request header that enables long polling: it gives the longest time that `GetRecords` waits
/// for a record, in milliseconds. Hearth's event source readers send it.
const WAIT: &str = "x-hearth-wait-ms";
/// The longest wait for a record.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// How long a waiting `GetRecords` pauses after a write wakes it, so that it returns several writes
/// in one response.
const WRITES: Duration = Duration::from_millis(5);

/// The HTTP status and the JSON body of a response.
pub(crate) type JsonResponse = (StatusCode, String);

/// Why a request fails without a result from its operation.
#[derive(Clone, Copy, Debug)]
pub(crate) enum RequestFailure {
    /// The key or the signature is wrong.
    Denied,
    /// The request cannot be read.
    Unreadable,
    /// The server failed.
    Internal,
}

/// Returns the response to a failure of the store. Both services have these codes.
pub(crate) fn store_failure(error: &StoreError) -> JsonResponse {
    let (status, code) = match error {
        // SDKs would retry a `LimitExceededException`, which would not help.
        StoreError::Full => (StatusCode::BAD_REQUEST, "ValidationException"),
        StoreError::Unavailable(_) | StoreError::Unusable(_) => {
            (StatusCode::SERVICE_UNAVAILABLE, "ServiceUnavailable")
        }
        StoreError::UnknownOutcome(_) | StoreError::Internal(_) => {
            error!(%error, "a request to the storage failed");
            (StatusCode::INTERNAL_SERVER_ERROR, "InternalServerError")
        }
    };
    let body = serde_json::json!({ "__type": code, "message": error.to_string() });
    (status, body.to_string())
}

/// The account whose tables or streams a request may use. A gateway names it in each request that
/// it has authorized for a client. `None` is a request of the gateway itself, such as a read of an
/// event source, in which no client has chosen the members.
#[derive(Clone, Debug)]
pub(crate) struct Owner(pub(crate) Option<String>);

impl Owner {
    /// The error message for a table or a stream that [`Self::may_use`] rejects.
    pub(crate) const DENIED: &'static str = "The resource belongs to another account.";

    /// Returns the account whose turn, space and limits the request uses.
    pub(crate) fn account(&self) -> &str {
        self.0.as_deref().unwrap_or(MANAGEMENT)
    }

    /// Whether the request may read or change a table or a stream of `account`.
    pub(crate) fn may_use(&self, account: &str) -> bool {
        self.0.as_deref().is_none_or(|own| own == account)
    }
}

/// The service behind the frontend.
pub(crate) trait Backend: Send + Sync + 'static {
    /// The service name that the credential scope of a request's signature must have.
    const NAME: &'static str;
    const CONTENT_TYPE: &'static str;
    /// The name of the JSON members that hold binary data, if the service accepts CBOR. `None` for
    /// a service that accepts only JSON.
    const BLOB: Option<&'static str> = None;
    /// Whether responses have a checksum.
    const HAS_CRC32: bool = false;

    /// Executes an operation on the resources of the account `owner`.
    fn respond(
        self: Arc<Self>,
        owner: &Owner,
        operation: &str,
        body: Bytes,
    ) -> impl Future<Output = JsonResponse> + Send;

    /// Returns the [topic](Store::watch) of the stream that `GetRecords` or `SubscribeToShard` reads.
    fn topic(body: &[u8]) -> Option<String>;

    fn store(&self) -> &Store;

    /// Formats a failure as this service's error response.
    fn problem(problem: RequestFailure, text: String) -> JsonResponse;

    /// Does the background work, such as deleting expired data. It never returns.
    fn maintain(self: Arc<Self>) -> impl Future<Output = ()> + Send;
}

/// The HTTP frontend of a service.
pub(crate) struct JsonFrontend<B>(Arc<Inner<B>>);

struct Inner<B> {
    backend: Arc<B>,
    large_bodies: Slots,
    clock: SharedClock,
    verifier: Verifier,
    access_key_id: String,
    secret: SecretKey,
}

impl<B> Clone for JsonFrontend<B> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<B: Backend> JsonFrontend<B> {
    /// Creates the frontend for a backend. It accepts only requests that are signed with the given
    /// access key.
    pub(crate) fn new(
        backend: B,
        access_key_id: String,
        secret: Secret,
        node_env: &NodeEnv,
    ) -> Self {
        let scope = Scope {
            service: B::NAME.to_owned(),
            region: None,
        };
        Self(Arc::new(Inner {
            backend: Arc::new(backend),
            large_bodies: Slots::new(LARGE_BODIES),
            clock: Arc::clone(&node_env.clock),
            verifier: Verifier::new(scope),
            access_key_id,
            secret: SecretKey::new(secret.0),
        }))
    }

    /// Does the service's background work until the server shuts down.
    pub(crate) async fn maintain(self, token: CancellationToken) {
        let backend = Arc::clone(&self.0.backend);
        token.run_until_cancelled(backend.maintain()).await;
    }
}

/// A request whose signature has been verified. The body is JSON.
struct VerifiedRequest {
    owner: Owner,
    operation: String,
    body: Bytes,
    /// The longest time that this request waits for a stream record.
    wait: Duration,
}

/// Whether a response has no records and more may come.
fn is_empty(response: &str) -> bool {
    let has_next = ["NextShardIterator", "ContinuationSequenceNumber"];
    let has_next = || has_next.iter().any(|name| response.contains(name));
    response.contains(r#""Records":[]"#) && has_next()
}

impl<B: Backend> Service<Request<Incoming>> for JsonFrontend<B> {
    type Response = Response<Either<Full<Bytes>, EventStreamBody>>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn call(&self, request: Request<Incoming>) -> Self::Future {
        let inner = Arc::clone(&self.0);
        Box::pin(async move {
            let (parts, body) = request.into_parts();
            let form = WireFormat::of::<B>(&parts.headers);
            let length = body.size_hint().upper();
            let _slot = if length.is_none_or(|length| length > SMALL_BODY_MAX_BYTES) {
                let owner = Space::claimed_owner(&parts.headers);
                Some(inner.large_bodies.acquire(owner).await)
            } else {
                None
            };
            let (status, text) = match inner.read(&parts, body, form).await {
                Err(problem) => problem,
                Ok(requested) => {
                    let (status, text) = inner.respond(&requested).await;
                    if status.is_success() && requested.operation == subscription::OPERATION {
                        return Ok(subscription::begin(inner, form, requested, text).await);
                    }
                    (status, text)
                }
            };
            let (status, body, content_type) = match form.write(text).await {
                Some(body) => (status, body, form.content_type),
                None => {
                    let text = "The response cannot be converted to CBOR.".to_owned();
                    let (status, text) = B::problem(RequestFailure::Internal, text);
                    (status, Bytes::from(text), B::CONTENT_TYPE)
                }
            };
            let mut response = Response::new(Either::Left(Full::new(body.clone())));
            if B::HAS_CRC32 {
                set_crc32(response.headers_mut(), &body);
            }
            *response.status_mut() = status;
            let form = HeaderValue::from_static(content_type);
            response.headers_mut().insert(CONTENT_TYPE, form);
            Ok(response)
        })
    }
}

impl<B: Backend> Inner<B> {
    /// Reads a request, or returns its response if it is rejected or asks for the accounts' usage.
    async fn read(
        &self,
        parts: &Parts,
        body: Incoming,
        form: WireFormat,
    ) -> Result<VerifiedRequest, JsonResponse> {
        let unreadable = |text: String| B::problem(RequestFailure::Unreadable, text);
        let body = Limited::new(body, BODY_MAX_BYTES).collect().await;
        let body = body.map_err(|error| unreadable(error.to_string()))?;
        let body = body.to_bytes();
        self.check(parts, &body)
            .map_err(|rejected| B::problem(RequestFailure::Denied, rejected.to_string()))?;
        let store = self.backend.store();
        if Space::is_report(&parts.headers) {
            let usage = store.usage_report().await;
            return Err(usage.map_or_else(|e| store_failure(&e), |text| (StatusCode::OK, text)));
        }
        let owner = Owner(store.space().owner(&parts.headers));
        let text = |name: &str| parts.headers.get(name)?.to_str().ok();
        let operation = text("x-amz-target").and_then(|target| target.split_once('.'));
        let operation = operation.map_or("", |(_, operation)| operation);
        let wait = text(WAIT).filter(|_| operation == "GetRecords");
        // Harmless: without a valid wait time, the response is immediate.
        let wait = Duration::from_millis(wait.and_then(|wait| wait.parse().ok()).unwrap_or(0));
        let body = form.read(body).await;
        Ok(VerifiedRequest {
            owner,
            operation: operation.to_owned(),
            body: body.ok_or_else(|| unreadable("The body is not valid CBOR.".to_owned()))?,
            wait: wait.min(WAIT_MAX),
        })
    }

    /// Executes an operation. A long-polling request for records is repeated until it finds one or
    /// its wait time is over.
    async fn respond(&self, request: &VerifiedRequest) -> JsonResponse {
        let once = || {
            let backend = Arc::clone(&self.backend);
            backend.respond(&request.owner, &request.operation, request.body.clone())
        };
        let may_wait = !request.wait.is_zero() && request.body.len() as u64 <= SMALL_BODY_MAX_BYTES;
        let Some(topic) = may_wait.then(|| B::topic(&request.body)).flatten() else {
            return once().await;
        };
        let mut written = self.backend.store().watch(&topic);
        let until = tokio::time::sleep(request.wait);
        tokio::pin!(until);
        loop {
            let (status, text) = once().await;
            if until.is_elapsed() || !is_empty(&text) {
                return (status, text);
            }
            tokio::select! {
                () = &mut until => {}
                // Harmless: the store owns the sender, so the channel stays open.
                _ = written.changed() => tokio::time::sleep(WRITES).await,
            }
        }
    }

    fn check(&self, parts: &Parts, body: &[u8]) -> Result<(), ApiError> {
        let now = i128::from(self.clock.unix_ms()) * 1_000_000;
        let now =
            OffsetDateTime::from_unix_timestamp_nanos(now).unwrap_or(OffsetDateTime::UNIX_EPOCH);
        let secret =
            |id: &str, _: Option<&str>| (id == self.access_key_id).then(|| self.secret.clone());
        self.verifier
            .begin(parts, secret, now)?
            .finish(&digest(body))
            .map(drop)
    }
}
