//! The frontend of the services with a JSON protocol, DynamoDB and Kinesis. It reads a request,
//! passes it to the service, and lets stream readers long-poll for records. `form` converts CBOR
//! documents, and `subscription` produces streamed responses.

mod form;
mod subscription;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use form::WireFormat;
use futures::TryFutureExt as _;
use futures::future::BoxFuture;
use hearth_aws_protocol::protocol::set_crc32;
use hearth_node::slots::Slots;
use http::request::Parts;
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Collected, Limited};
use hyper::body::Body as _;
use tokio_util::sync::CancellationToken;
use tracing::error;

use crate::services::{StorageBody, buffered};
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

/// The extension of a request that has the names that its owner knows, without the owner's prefix.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AccountNames;

/// The service behind the frontend.
pub(crate) trait Backend: Send + Sync + 'static {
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

    /// Like [`Self::respond`], for a request with [`AccountNames`].
    fn respond_in_account(
        self: Arc<Self>,
        _owner: &Owner,
        operation: &str,
        _body: Bytes,
    ) -> impl Future<Output = JsonResponse> + Send {
        let text = format!("{operation} needs the names with their account's prefix.");
        std::future::ready(Self::problem(RequestFailure::Internal, text))
    }

    /// Returns the [topic](Store::watch) of the stream that `GetRecords` or `SubscribeToShard` reads.
    fn topic(body: &[u8]) -> Option<String>;

    fn store(&self) -> &Store;

    /// Formats a failure as this service's error response.
    fn problem(problem: RequestFailure, text: String) -> JsonResponse;

    /// Does the background work, such as deleting expired data. It never returns.
    fn maintain(self: Arc<Self>) -> impl Future<Output = ()> + Send;
}

/// The frontend of a service.
pub(crate) struct JsonFrontend<B> {
    backend: Arc<B>,
    large_bodies: Slots,
}

/// A request that was read completely. The body is JSON.
struct JsonRequest {
    owner: Owner,
    names: Option<AccountNames>,
    operation: String,
    body: Bytes,
    /// The longest time that this request waits for a stream record.
    wait: Duration,
}

/// Reads the body of a request. The error is a message for the client.
fn read_body(body: StorageBody) -> BoxFuture<'static, Result<Bytes, String>> {
    let collecting = Limited::new(body, BODY_MAX_BYTES).collect();
    let read = collecting.map_ok(Collected::to_bytes);
    Box::pin(read.map_err(|error| error.to_string()))
}

/// Whether a response has no records and more may come.
fn is_empty(response: &str) -> bool {
    let has_next = ["NextShardIterator", "ContinuationSequenceNumber"];
    let has_next = || has_next.iter().any(|name| response.contains(name));
    response.contains(r#""Records":[]"#) && has_next()
}

impl<B: Backend> JsonFrontend<B> {
    pub(crate) fn new(backend: B) -> Self {
        Self {
            backend: Arc::new(backend),
            large_bodies: Slots::new(LARGE_BODIES),
        }
    }

    pub(crate) fn backend(&self) -> &Arc<B> {
        &self.backend
    }

    /// Does the service's background work until `token` is cancelled.
    pub(crate) async fn maintain(&self, token: &CancellationToken) {
        let backend = Arc::clone(&self.backend);
        token.run_until_cancelled(backend.maintain()).await;
    }

    pub(crate) async fn call(&self, request: Request<StorageBody>) -> Response<StorageBody> {
        let (parts, body) = request.into_parts();
        let form = WireFormat::of::<B>(&parts.headers);
        let length = body.size_hint().upper();
        let _slot = if length.is_none_or(|length| length > SMALL_BODY_MAX_BYTES) {
            let owner = Space::claimed_owner(&parts.headers);
            Some(self.large_bodies.acquire(owner).await)
        } else {
            None
        };

        let (status, text) = match self.read(&parts, body, form).await {
            Err(problem) => problem,
            Ok(requested) => {
                let (status, text) = requested.execute(&self.backend).await;
                if status.is_success() && requested.operation == subscription::OPERATION {
                    let backend = Arc::clone(&self.backend);
                    return subscription::begin(backend, form, requested, text).await;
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
        let mut response = buffered(status, content_type, body.clone());
        if B::HAS_CRC32 {
            set_crc32(response.headers_mut(), &body);
        }
        response
    }

    /// Reads a request, or returns its response if it is rejected.
    async fn read(
        &self,
        parts: &Parts,
        body: StorageBody,
        form: WireFormat,
    ) -> Result<JsonRequest, JsonResponse> {
        let unreadable = |text: String| B::problem(RequestFailure::Unreadable, text);
        let (body, store) = (
            read_body(body).await.map_err(unreadable)?,
            self.backend.store(),
        );
        let owner = Owner(store.space().owner(&parts.headers));
        let text = |name: &str| parts.headers.get(name)?.to_str().ok();
        let operation = text("x-amz-target").and_then(|target| target.split_once('.'));
        let operation = operation.map_or("", |(_, operation)| operation);
        let wait = text(WAIT).filter(|_| operation == "GetRecords");
        // Harmless: without a valid wait time, the response is immediate.
        let wait = Duration::from_millis(wait.and_then(|wait| wait.parse().ok()).unwrap_or(0));
        let body = form.read(body).await;
        Ok(JsonRequest {
            owner,
            names: parts.extensions.get().copied(),
            operation: operation.to_owned(),
            body: body.ok_or_else(|| unreadable("The body is not valid CBOR.".to_owned()))?,
            wait: wait.min(WAIT_MAX),
        })
    }
}

impl JsonRequest {
    /// Executes the operation. A long-polling request for records is repeated until it finds one or
    /// its wait time is over.
    async fn execute<B: Backend>(&self, backend: &Arc<B>) -> JsonResponse {
        if self.names.is_some() {
            let (backend, body) = (Arc::clone(backend), self.body.clone());
            return backend
                .respond_in_account(&self.owner, &self.operation, body)
                .await;
        }
        let once = || Arc::clone(backend).respond(&self.owner, &self.operation, self.body.clone());
        let may_wait = !self.wait.is_zero() && self.body.len() as u64 <= SMALL_BODY_MAX_BYTES;
        let Some(topic) = may_wait.then(|| B::topic(&self.body)).flatten() else {
            return once().await;
        };
        let mut written = backend.store().watch(&topic);
        let until = tokio::time::sleep(self.wait);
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
}
