//! The frontend of the services with a JSON protocol, DynamoDB and Kinesis. It reads a request,
//! passes it to the service, and lets stream readers long-poll for records. `input` has a request's
//! members, `form` converts CBOR documents, and `subscription` produces streamed responses.

mod form;
mod input;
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
use serde_json::{Map, Value};
use tokio_util::sync::CancellationToken;
use tracing::error;

pub(crate) use self::input::JsonInput;
pub use self::input::ParsedInput;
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
        StoreError::UnknownOutcome(_) | StoreError::Damaged(_) | StoreError::Internal(_) => {
            error!(%error, "a request to the storage failed");
            (StatusCode::INTERNAL_SERVER_ERROR, "InternalServerError")
        }
    };
    let body = serde_json::json!({ "__type": code, "message": error.public_message() });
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
        input: JsonInput,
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
    fn topic(members: &Map<String, Value>) -> Option<String>;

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

/// A request that was read completely.
#[derive(Clone)]
struct JsonRequest {
    owner: Owner,
    names: Option<AccountNames>,
    operation: String,
    input: JsonInput,
    /// The longest time that this request waits for a stream record.
    wait: Duration,
}

/// Reads the body of a request. The error is a message for the client.
fn read_body(body: StorageBody) -> BoxFuture<'static, Result<Bytes, String>> {
    let collecting = Limited::new(body, BODY_MAX_BYTES).collect();
    let read = collecting.map_ok(Collected::to_bytes);
    Box::pin(read.map_err(|error| error.to_string()))
}

async fn read_input(body: StorageBody, form: WireFormat) -> Result<JsonInput, String> {
    let text = form.read(read_body(body).await?).await;
    let text = text.ok_or("The body is not valid CBOR.")?;
    Ok(JsonInput::Text(text))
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
        let (mut parts, body) = request.into_parts();
        let parsed = parts.extensions.remove::<ParsedInput>();
        let form = WireFormat::of::<B>(&parts.headers);
        let length = parsed.as_ref().map(|parsed| parsed.body_bytes as u64);
        let length = length.or_else(|| body.size_hint().upper());
        let _slot = if length.is_none_or(|length| length > SMALL_BODY_MAX_BYTES) {
            let owner = Space::claimed_owner(&parts.headers);
            Some(self.large_bodies.acquire(owner).await)
        } else {
            None
        };

        let input = match parsed {
            Some(parsed) => Ok(JsonInput::Parsed(parsed)),
            None => read_input(body, form).await,
        };
        let (status, text) = match input.map(|input| self.request(&parts, input)) {
            Err(text) => B::problem(RequestFailure::Unreadable, text),
            Ok(request) if request.operation == subscription::OPERATION => {
                let (status, text) = request.clone().execute(&self.backend).await;
                if status.is_success() {
                    let backend = Arc::clone(&self.backend);
                    return subscription::begin(backend, form, request, text).await;
                }
                (status, text)
            }
            Ok(request) => request.execute(&self.backend).await,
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

    fn request(&self, parts: &Parts, input: JsonInput) -> JsonRequest {
        let owner = Owner(self.backend.store().space().owner(&parts.headers));
        let text = |name: &str| parts.headers.get(name)?.to_str().ok();
        let operation = text("x-amz-target").and_then(|target| target.split_once('.'));
        let operation = operation.map_or("", |(_, operation)| operation);
        let wait = text(WAIT).filter(|_| operation == "GetRecords");
        // Harmless: without a valid wait time, the response is immediate.
        let wait = Duration::from_millis(wait.and_then(|wait| wait.parse().ok()).unwrap_or(0));
        JsonRequest {
            owner,
            names: parts.extensions.get().copied(),
            operation: operation.to_owned(),
            input,
            wait: wait.min(WAIT_MAX),
        }
    }
}

impl JsonRequest {
    /// Executes the operation. A long-polling request for records is repeated until it finds one or
    /// its wait time is over.
    async fn execute<B: Backend>(self, backend: &Arc<B>) -> JsonResponse {
        let (owner, operation) = (&self.owner, &*self.operation);
        if let (Some(AccountNames), JsonInput::Text(body)) = (self.names, &self.input) {
            let backend = Arc::clone(backend);
            return backend
                .respond_in_account(owner, operation, body.clone())
                .await;
        }
        let respond = |input| Arc::clone(backend).respond(owner, operation, input);
        let body_bytes = self.input.size();
        if self.wait.is_zero() || body_bytes as u64 > SMALL_BODY_MAX_BYTES {
            return respond(self.input).await;
        }

        let members = match self.input.into_members() {
            Ok(members) => members,
            Err(text) => return B::problem(RequestFailure::Unreadable, text),
        };
        let topic = B::topic(&members);
        let parsed = ParsedInput {
            members,
            body_bytes,
        };
        let once = || respond(JsonInput::Parsed(parsed.clone()));
        let Some(topic) = topic else {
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
