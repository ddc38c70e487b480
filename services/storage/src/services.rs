//! The three services on one store. A gateway calls them in its own process, or through a storage
//! node. They trust their caller, which has authenticated and authorized each request.

use std::collections::BTreeMap;
use std::error::Error;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::future::BoxFuture;
use hearth_dynamodb::DataRequest;
use hearth_node::NodeEnv;
use hearth_node::config::Secret;
use hearth_node::slots::{Slot, Slots};
use http::header::{CONNECTION, CONTENT_TYPE};
use http::{HeaderValue, Request, Response, StatusCode};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full};
use hyper::body::{Body, Frame, Incoming, SizeHint};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::backup::BackupSender;
use crate::dynamodb::{TableOwner, Tables};
use crate::json::{AccountNames, JsonFrontend, store_failure};
use crate::kinesis::Streams;
use crate::s3::{self, S3Frontend};
use crate::space::Space;
use crate::{ContentOptions, Service, StartError, Store, StoreError};

/// The requests that run or whose responses are being sent. Each may hold about a megabyte.
pub(crate) const REQUESTS_MAX: usize = 4_096;

const SLOW_DOWN_XML: &str =
    "<Error><Code>SlowDown</Code><Message>Please reduce your request rate.</Message></Error>";
const SLOW_DOWN_JSON: &str =
    r#"{"__type":"ServiceUnavailable","message":"Please reduce your request rate."}"#;

pub(crate) type BoxError = Box<dyn Error + Send + Sync>;
/// The body of a request or a response.
pub(crate) type StorageBody = UnsyncBoxBody<Bytes, BoxError>;

pub(crate) fn boxed<B>(body: B) -> StorageBody
where
    B: Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
{
    body.map_err(Into::into).boxed_unsync()
}

/// The options of the services.
#[derive(Clone, Debug)]
pub(crate) struct Options {
    /// The region and the account in ARNs.
    pub(crate) region: String,
    pub(crate) account: String,
    /// The keys that protect the secret from which file encryption keys are derived. The first key
    /// encrypts that secret, and any of them can decrypt it.
    pub(crate) sealing_keys: Vec<Secret>,
    pub(crate) contents: ContentOptions,
}

/// S3, DynamoDB and Kinesis on an open store. Clones share them, and are equal.
#[derive(Clone, derive_more::Debug)]
#[debug("Storage {{ .. }}")]
pub struct Storage(Arc<Inner>);

struct Inner {
    store: Store,
    s3: S3Frontend,
    dynamodb: JsonFrontend<Tables>,
    kinesis: JsonFrontend<Streams>,
    backups: BackupSender,
    requests: Slots,
}

impl PartialEq for Storage {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for Storage {}

impl Storage {
    /// Opens the services. The caller runs [`Self::maintain`].
    pub(crate) async fn open(
        options: &Options,
        store: Store,
        node_env: &NodeEnv,
    ) -> Result<Self, StartError> {
        let s3 = Box::pin(s3::open(options, store.clone(), node_env)).await?;
        let (region, account) = (&options.region, &options.account);
        let tables = Tables::new(store.clone(), region, account, node_env);
        let streams = Streams::new(store.clone(), region, account, Arc::clone(&node_env.clock));
        Ok(Self(Arc::new(Inner {
            backups: BackupSender::new(store.clone(), s3.contents()),
            s3,
            dynamodb: JsonFrontend::new(tables),
            kinesis: JsonFrontend::new(streams),
            store,
            requests: Slots::new(REQUESTS_MAX),
        })))
    }

    /// Does the background work of the store and the services, until `token` is cancelled.
    pub(crate) async fn maintain(self, token: CancellationToken) {
        let Inner {
            store,
            s3,
            dynamodb,
            kinesis,
            ..
        } = &*self.0;
        tokio::join!(
            Box::pin(store.clone().maintain(token.clone())),
            Box::pin(s3.clone().maintain(token.clone())),
            Box::pin(dynamodb.maintain(&token)),
            Box::pin(kinesis.maintain(&token)),
        );
    }

    /// Like [`Self::maintain`], but only with the work that requests have started.
    pub(crate) async fn maintain_without_expiry(self, token: CancellationToken) {
        let changes = token.run_until_cancelled(self.0.dynamodb.backend().follow_changes());
        tokio::join!(
            Box::pin(self.0.store.clone().maintain(token.clone())),
            Box::pin(changes)
        );
    }

    pub(crate) fn store(&self) -> &Store {
        &self.0.store
    }

    pub(crate) fn backups(&self) -> &BackupSender {
        &self.0.backups
    }

    /// Returns the reason why the S3 server for the contents of objects cannot be used.
    pub(crate) async fn object_server_problem(&self) -> Option<String> {
        self.0.s3.contents().server_problem().await
    }

    /// Executes a request on the items of an account's tables, and returns the status and the JSON
    /// of its response. `body` is the text from which it was decoded.
    pub async fn execute(
        &self,
        owner: &TableOwner,
        request: DataRequest,
        body: Bytes,
    ) -> (StatusCode, String) {
        let tables = self.0.dynamodb.backend();
        tables.execute_for(owner, request, body).await
    }

    /// Returns the bytes of each account. The management account has the name
    /// [`MANAGEMENT`](crate::MANAGEMENT).
    ///
    /// # Errors
    /// The database cannot be read.
    pub async fn usage(&self) -> Result<BTreeMap<String, u64>, StoreError> {
        self.0.store.refresh_usage().await?;
        Ok(self.0.store.space().usage())
    }

    /// Serves a request in the service's own protocol. The header `x-hearth-owner` names the account
    /// of its resources, as `ACCOUNT` or `ACCOUNT:QUOTA`, so it must never come from a client.
    pub fn call<B>(
        &self,
        service: Service,
        request: Request<B>,
    ) -> BoxFuture<'_, Response<ResponseBody>>
    where
        B: Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
    {
        Box::pin(self.respond(service, request.map(boxed)))
    }

    /// Serves the text of a request that a gateway would pass to [`Self::execute`]. The same decoder
    /// gives the same value.
    pub(crate) fn call_items(
        &self,
        mut request: Request<Incoming>,
    ) -> BoxFuture<'_, Response<ResponseBody>> {
        request.extensions_mut().insert(AccountNames);
        self.call(Service::DynamoDb, request)
    }

    async fn respond(
        &self,
        service: Service,
        request: Request<StorageBody>,
    ) -> Response<ResponseBody> {
        if Space::is_report(request.headers()) {
            let usage = self.usage().await;
            let (status, text) = match usage.and_then(|all| Ok(serde_json::to_string(&all)?)) {
                Ok(text) => (StatusCode::OK, text),
                Err(error) => store_failure(&error),
            };
            let response = buffered(status, "application/json", text.into());
            return response.map(|body| ResponseBody::new(body, None));
        }
        // A request cannot wait for a slot, because it would hold its connection meanwhile.
        let owner = Space::claimed_owner(request.headers());
        let Some(slot) = self.0.requests.try_acquire(owner) else {
            return slow_down(service).map(|body| ResponseBody::new(body, None));
        };
        let response = match service {
            Service::S3 => Box::pin(self.0.s3.call(request)).await,
            Service::DynamoDb => Box::pin(self.0.dynamodb.call(request)).await,
            Service::Kinesis => Box::pin(self.0.kinesis.call(request)).await,
        };
        response.map(|body| ResponseBody::new(body, Some(slot)))
    }
}

/// Returns a response whose body is in memory.
pub(crate) fn buffered(
    status: StatusCode,
    content_type: &'static str,
    body: Bytes,
) -> Response<StorageBody> {
    let mut response = Response::new(boxed(Full::new(body)));
    *response.status_mut() = status;
    let content_type = HeaderValue::from_static(content_type);
    response.headers_mut().insert(CONTENT_TYPE, content_type);
    response
}

/// Returns a retryable error in the service's protocol, and closes the connection.
fn slow_down(service: Service) -> Response<StorageBody> {
    let (content_type, text) = match service {
        Service::S3 => ("application/xml", SLOW_DOWN_XML),
        Service::DynamoDb | Service::Kinesis => ("application/x-amz-json-1.0", SLOW_DOWN_JSON),
    };
    let mut response = buffered(StatusCode::SERVICE_UNAVAILABLE, content_type, text.into());
    let close = HeaderValue::from_static("close");
    response.headers_mut().insert(CONNECTION, close);
    response
}

/// A response body that holds its request's slot until it is sent.
#[derive(Debug)]
pub struct ResponseBody {
    /// The lock only makes the body `Sync`.
    inner: Mutex<StorageBody>,
    _slot: Option<Slot>,
}

impl ResponseBody {
    fn new(inner: StorageBody, _slot: Option<Slot>) -> Self {
        let inner = Mutex::new(inner);
        Self { inner, _slot }
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        Pin::new(self.get_mut().inner.get_mut()).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.inner.lock().is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.lock().size_hint()
    }
}

#[cfg(test)]
mod tests {
    use aws_lc_rs::digest::{SHA256, digest};

    use super::*;
    use crate::StoreIdentity;

    async fn open(dir: &std::path::Path) -> Storage {
        let node_env = NodeEnv::system();
        let store = Store::open_embedded(dir, StoreIdentity::default(), &node_env);
        let options = Options {
            region: "us-east-1".to_owned(),
            account: "111111111111".to_owned(),
            sealing_keys: vec![Secret("key".to_owned())],
            contents: ContentOptions::Directory(dir.join("objects")),
        };
        let store = store.await.unwrap();
        Storage::open(&options, store, &node_env).await.unwrap()
    }

    /// Returns the status and the body of the response to a request to S3.
    async fn send(storage: &Storage, head: http::request::Builder, body: &str) -> (u16, String) {
        let request = head.body(body.to_owned()).unwrap();
        let (head, body) = storage.call(Service::S3, request).await.into_parts();
        let body = body.collect().await.unwrap().to_bytes();
        (head.status.as_u16(), String::from_utf8_lossy(&body).into())
    }

    #[tokio::test]
    async fn an_owner_with_unsent_responses_leaves_slots_to_others() {
        let dir = tempfile::tempdir().unwrap();
        let mut storage = open(dir.path()).await;
        Arc::get_mut(&mut storage.0).unwrap().requests = Slots::new(4);
        let list = |owner: &str| {
            let request = Request::get("/").header("x-hearth-owner", owner);
            storage.call(Service::S3, request.body(String::new()).unwrap())
        };
        let mut unsent = Vec::new();
        for (owner, status) in [("1", 200), ("1:5", 200), ("1", 200), ("1", 503), ("2", 200)] {
            let response = list(owner).await;
            assert_eq!(response.status().as_u16(), status);
            unsent.push(response);
        }
        drop(unsent);
        assert_eq!(list("1").await.status(), StatusCode::OK);
    }

    #[tokio::test]
    async fn a_body_that_differs_from_its_head_is_not_stored() {
        let dir = tempfile::tempdir().unwrap();
        let storage = open(dir.path()).await;
        assert_eq!(send(&storage, Request::put("/bucket"), "").await.0, 200);
        let right = hex::encode(digest(&SHA256, b"right"));
        let (signed, mismatch) = ("x-amz-content-sha256", "XAmzContentSHA256Mismatch");
        for (path, name, value, body, code) in [
            ("/bucket/k", signed, &*right, "wrong", mismatch),
            ("/bucket/k", signed, &*right, "", mismatch),
            ("/bucket?tagging", signed, &*right, "<a/>", mismatch),
            (
                "/bucket/k",
                "content-length",
                "6",
                "short",
                "IncompleteBody",
            ),
            ("/bucket/k", "content-length", "3", "long", "IncompleteBody"),
        ] {
            let (_, text) = send(&storage, Request::put(path).header(name, value), body).await;
            assert!(text.contains(code), "{path} {name} {body}: {text}");
        }
        assert_eq!(send(&storage, Request::get("/bucket/k"), "").await.0, 404);
        let put = Request::put("/bucket/k").header(signed, right);
        assert_eq!(send(&storage, put, "right").await.0, 200);
    }

    #[tokio::test]
    async fn a_bucket_that_was_just_deleted_takes_no_object() {
        let dir = tempfile::tempdir().unwrap();
        let storage = open(dir.path()).await;
        for (head, status) in [
            (Request::put("/bucket"), 200),
            (Request::put("/bucket/k"), 200),
            (Request::delete("/bucket/k"), 204),
            (Request::delete("/bucket"), 204),
            (Request::put("/bucket/k"), 404),
        ] {
            let head = head.header("x-hearth-owner", "222222222222");
            assert_eq!(send(&storage, head, "").await.0, status);
        }
        assert_eq!(storage.usage().await.unwrap(), BTreeMap::new());
    }

    /// `MethodNotAllowed` would mean that the s3s crate selects another operation.
    #[tokio::test]
    async fn every_operation_reaches_its_handler() {
        let dir = tempfile::tempdir().unwrap();
        let storage = open(dir.path()).await;
        for &operation in crate::S3Operation::ALL {
            let request = crate::s3::call::tests::request_for(operation);
            let (status, text) = send(&storage, request, "").await;
            let is_missing =
                ["GetObjectTorrent", "PutBucketReplication"].contains(&operation.name());
            assert_eq!(
                [405, 501].contains(&status),
                is_missing,
                "{operation:?}: {text}"
            );
        }
    }

    /// The gateway authorizes a request by its URL, so its content type must not make it an upload.
    #[tokio::test]
    async fn a_form_is_no_upload() {
        let dir = tempfile::tempdir().unwrap();
        let storage = open(dir.path()).await;
        assert_eq!(send(&storage, Request::put("/bucket"), "").await.0, 200);
        let form = "--b\r\nContent-Disposition: form-data; name=\"key\"\r\n\r\nk\r\n\
            --b\r\nContent-Disposition: form-data; name=\"file\"; filename=\"f\"\r\n\
            Content-Type: text/plain\r\n\r\ncontent\r\n--b--\r\n";
        for path in ["/bucket", "/bucket?delete", "/bucket?uploads"] {
            let post = Request::post(path).header(CONTENT_TYPE, "Multipart/Form-Data; boundary=b");
            assert!(send(&storage, post, form).await.0 >= 400, "{path}");
        }
        assert_eq!(send(&storage, Request::get("/bucket/k"), "").await.0, 404);
    }
}
