//! A gateway with a scripted controller and scripted workers, and a client that signs its requests.

mod catalog;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::time::Duration;

use bytes::Bytes;
use futures::stream;
use hearth_aws_protocol::sigv4::{SecretKey, Signer, sign};
use hearth_core::control::{AccountSummary, ControlReply, ControlRequest};
use hearth_core::error::{Error, ErrorCode, NO_FUNCTION, NOT_DONE};
use hearth_core::function::Function;
use hearth_core::name::FunctionName;
use hearth_core::store::Page;
use hearth_node::NodeEnv;
use hearth_proto::ResponseStream;
use hearth_proto::convert::{decode_request, encode_response};
use hearth_proto::internal::v1 as pb;
use http::Request as HttpRequest;
use http_body_util::{BodyExt, Full};
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use parking_lot::Mutex;
use pb::blobs_server::{Blobs, BlobsServer};
use pb::catalog_server::CatalogServer;
use pb::control_server::{Control, ControlServer};
use pb::segment_store_server::SegmentStoreServer;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{Request, Response, Status, Streaming};

use super::logs::NoSegments;
use super::worker::{ACCOUNT, FakeWorker};
use crate::testing::function;
use crate::{Gateway, Options, Secret, start};

pub(crate) const KEY: &str = "AKIDEXAMPLE";
pub(crate) const SECRET: &str = "wJalrXUtnFEMI";

/// The scripted controller.
#[derive(Debug)]
pub(crate) struct FakeController {
    pub(crate) functions: Mutex<BTreeMap<String, Function>>,
    pub(crate) blobs: Mutex<BTreeMap<Vec<u8>, Bytes>>,
    pub(crate) workers: Vec<(Arc<FakeWorker>, String)>,
    /// The permits that NeedCapacity grants. `None`: the limit is reached.
    pub(crate) grants: Option<u32>,
    pub(crate) capacity_requests: AtomicU32,
    pub(crate) gets: AtomicU32,
    /// The stored responses to writes, by idempotency token.
    once: Mutex<BTreeMap<String, Result<ControlReply, Error>>>,
    /// The number of writes that are executed but whose responses are lost.
    pub(crate) lost_responses: AtomicU32,
    /// The number of operations that are rejected, as by a controller without a leader.
    pub(crate) not_done: AtomicU32,
    /// The number of capacity requests that are handled as if the function were unknown.
    pub(crate) unknown: AtomicU32,
    pub(crate) catalog: FakeCatalog,
}

/// The catalog of the scripted controller.
#[derive(Debug, Default)]
pub(crate) struct FakeCatalog {
    /// Whether the controller reports that it no longer receives the Raft log.
    pub(crate) is_behind: AtomicBool,
    pub(crate) watches: AtomicU32,
}

struct SharedController(Arc<FakeController>);

/// Returns the controllers' error for a missing function.
fn missing(name: &FunctionName) -> Error {
    let arn = format!("arn:aws:lambda:us-east-1:000000000000:function:{name}");
    Error::new(ErrorCode::NotFound, format!("Function not found: {arn}")).with_reason(NO_FUNCTION)
}

impl FakeController {
    /// Returns the unreachable workers that the gateway has not yet reported in `ejected`. While
    /// there are any, the fake controller grants no permits to other workers.
    fn out_of_reach(&self, ejected: &[u64]) -> Vec<u64> {
        let workers = self.workers.iter().map(|(worker, _)| worker);
        let far = workers.filter(|w| w.out_of_reach && !ejected.contains(&w.id));
        far.map(|worker| worker.id).collect()
    }

    fn execute(&self, request: ControlRequest) -> Result<ControlReply, Error> {
        let mut functions = self.functions.lock();
        match request {
            ControlRequest::CreateFunction {
                name,
                config,
                code,
                tags,
                ..
            } => {
                if functions.contains_key(name.as_str()) {
                    let text = format!("Function already exist: {name}");
                    return Err(Error::new(ErrorCode::ResourceConflict, text));
                }
                let mut created = function(name.as_str(), 1);
                (created.latest.config, created.latest.code, created.tags) = (config, code, tags);
                functions.insert(name.to_string(), created.clone());
                Ok(ControlReply::Function(Box::new(created)))
            }
            ControlRequest::GetFunction { name, .. } => {
                self.gets.fetch_add(1, SeqCst);
                let found = functions
                    .get(name.as_str())
                    .cloned()
                    .ok_or_else(|| missing(&name))?;
                Ok(ControlReply::Function(Box::new(found)))
            }
            ControlRequest::ListFunctions { after, limit, .. } => {
                let names = functions
                    .values()
                    .filter(|f| after.as_ref().is_none_or(|a| f.name > *a));
                let mut page: Vec<Function> = names.take(limit + 1).cloned().collect();
                let more = page.len() > limit;
                page.truncate(limit);
                Ok(ControlReply::Functions {
                    functions: page,
                    more,
                })
            }
            ControlRequest::UpdateFunctionConfiguration { name, patch, .. } => {
                let found = functions
                    .get_mut(name.as_str())
                    .ok_or_else(|| missing(&name))?;
                patch.apply_to(&mut found.latest.config);
                Ok(ControlReply::Function(Box::new(found.clone())))
            }
            ControlRequest::DeleteFunction { name, .. } => {
                functions
                    .remove(name.as_str())
                    .ok_or_else(|| missing(&name))?;
                Ok(ControlReply::Done)
            }
            ControlRequest::SetReservedConcurrency { name, reserved, .. } => {
                let found = functions
                    .get_mut(name.as_str())
                    .ok_or_else(|| missing(&name))?;
                found.reserved_concurrency = reserved;
                Ok(ControlReply::Function(Box::new(found.clone())))
            }
            ControlRequest::GetAccount { .. } => Ok(ControlReply::Account(AccountSummary {
                concurrency_limit: 1_000,
                ..AccountSummary::default()
            })),
            ControlRequest::QueryDocuments { .. } => Ok(ControlReply::Documents(Page::default())),
            other => Err(Error::new(
                ErrorCode::Internal,
                format!("not scripted: {other:?}"),
            )),
        }
    }
}

#[tonic::async_trait]
impl Control for SharedController {
    async fn execute(
        &self,
        call: Request<pb::ControlCall>,
    ) -> Result<Response<pb::ControlResponse>, Status> {
        let request = decode_request(call.get_ref()).unwrap();
        let lose = |left: u32| left.checked_sub(1);
        if self.0.not_done.try_update(SeqCst, SeqCst, lose).is_ok() {
            let error = Error::new(ErrorCode::Unavailable, "no leader").with_reason(NOT_DONE);
            return Ok(Response::new(encode_response(&Err(error))));
        }
        let is_read = matches!(
            request,
            ControlRequest::GetFunction { .. }
                | ControlRequest::GetAccount { .. }
                | ControlRequest::ListFunctions { .. }
                | ControlRequest::QueryDocuments { .. }
        );
        let call = call.into_inner();
        let known = self.0.once.lock().get(&call.token).cloned();
        let response = known.unwrap_or_else(|| self.0.execute(request));
        if !call.token.is_empty() {
            let mut once = self.0.once.lock();
            once.insert(call.token, response.clone());
        }
        let lost = &self.0.lost_responses;
        if !is_read && lost.try_update(SeqCst, SeqCst, lose).is_ok() {
            return Err(Status::unavailable("the answer was lost"));
        }
        Ok(Response::new(encode_response(&response)))
    }

    async fn need_capacity(
        &self,
        request: Request<pb::NeedCapacityRequest>,
    ) -> Result<Response<pb::NeedCapacityReply>, Status> {
        use pb::need_capacity_reply::Outcome;
        self.0.capacity_requests.fetch_add(1, SeqCst);
        let lose = |left: u32| left.checked_sub(1);
        if self.0.not_done.try_update(SeqCst, SeqCst, lose).is_ok() {
            return Err(Status::unavailable("no leader"));
        }
        if self.0.unknown.try_update(SeqCst, SeqCst, lose).is_ok() {
            return Ok(Response::new(pb::NeedCapacityReply {
                outcome: Outcome::NotFound.into(),
                ..pb::NeedCapacityReply::default()
            }));
        }
        let Some(permits) = self.0.grants else {
            return Ok(Response::new(pb::NeedCapacityReply {
                outcome: Outcome::AtLimit.into(),
                workers: vec![],
                reason: "ConcurrentInvocationLimitExceeded".into(),
            }));
        };
        let far = self.0.out_of_reach(&request.into_inner().ejected);
        if far.is_empty() {
            for (worker, _) in &self.0.workers {
                worker.grant(permits).await;
            }
        }
        let all = || self.0.workers.iter().map(|(w, _)| w.id).collect();
        Ok(Response::new(pb::NeedCapacityReply {
            outcome: Outcome::Granted.into(),
            workers: if far.is_empty() { all() } else { far },
            reason: String::new(),
        }))
    }
}

#[tonic::async_trait]
impl Blobs for SharedController {
    async fn put(
        &self,
        request: Request<Streaming<pb::PutBlobRequest>>,
    ) -> Result<Response<pb::PutBlobReply>, Status> {
        let mut parts = request.into_inner();
        let (mut digest, mut content) = (Vec::new(), Vec::new());
        while let Some(part) = parts.message().await? {
            match part.part.unwrap() {
                pb::put_blob_request::Part::Start(start) => digest = start.sha256.to_vec(),
                pb::put_blob_request::Part::Chunk(chunk) => content.extend_from_slice(&chunk),
            }
        }
        self.0.blobs.lock().insert(digest, content.into());
        Ok(Response::new(pb::PutBlobReply {}))
    }

    async fn get(
        &self,
        request: Request<pb::GetBlobRequest>,
    ) -> Result<Response<ResponseStream<pb::BlobChunk>>, Status> {
        let found = self
            .0
            .blobs
            .lock()
            .get(&request.get_ref().sha256[..])
            .cloned();
        let data = found.ok_or_else(|| Status::not_found("no such blob"))?;
        Ok(Response::new(Box::pin(stream::iter([Ok(pb::BlobChunk {
            data,
        })]))))
    }
}

/// A gateway with its controller and workers.
#[derive(Debug)]
pub(crate) struct Cluster {
    pub(crate) gateway: Gateway,
    pub(crate) controller: Arc<FakeController>,
    client: Client<hyper_util::client::legacy::connect::HttpConnector, Full<Bytes>>,
}

/// Starts a cluster with these functions in its catalog. The cluster is ready when this returns.
pub(crate) async fn cluster(
    functions: &[&str],
    workers: Vec<FakeWorker>,
    grants: Option<u32>,
) -> Cluster {
    cluster_with(functions, workers, grants, |_| {}).await
}

/// Starts a cluster with one worker, which runs the function `echo`.
pub(crate) async fn echo_cluster(change: impl FnOnce(&mut Options)) -> Cluster {
    let worker = FakeWorker::new(1, 9, &[("echo", 1)]);
    cluster_with(&["echo"], vec![worker], Some(9), change).await
}

pub(crate) async fn cluster_with(
    functions: &[&str],
    workers: Vec<FakeWorker>,
    grants: Option<u32>,
    change: impl FnOnce(&mut Options),
) -> Cluster {
    let mut served = Vec::new();
    for worker in workers {
        let worker = Arc::new(worker);
        let addr = if worker.out_of_reach {
            "127.0.0.1:1".to_owned()
        } else {
            Arc::clone(&worker).serve().await
        };
        served.push((worker, addr));
    }
    let controller = Arc::new(FakeController {
        functions: Mutex::new(
            functions
                .iter()
                .map(|name| ((*name).to_owned(), function(name, 1)))
                .collect(),
        ),
        blobs: Mutex::default(),
        workers: served,
        grants,
        capacity_requests: AtomicU32::new(0),
        gets: AtomicU32::new(0),
        once: Mutex::default(),
        lost_responses: AtomicU32::new(0),
        not_done: AtomicU32::new(0),
        unknown: AtomicU32::new(0),
        catalog: FakeCatalog::default(),
    });
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    let server = tonic::transport::Server::builder()
        .add_service(ControlServer::new(SharedController(Arc::clone(
            &controller,
        ))))
        .add_service(CatalogServer::new(SharedController(Arc::clone(
            &controller,
        ))))
        .add_service(SegmentStoreServer::new(NoSegments))
        .add_service(BlobsServer::new(SharedController(Arc::clone(&controller))));
    tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
    let mut options = Options {
        listen: "127.0.0.1:0".parse().unwrap(),
        admin_listen: "127.0.0.1:0".parse().unwrap(),
        controllers: vec![addr.to_string()],
        access_key_id: KEY.into(),
        secret_access_key: Secret(SECRET.into()),
        account_id: ACCOUNT.into(),
        drain_grace: hearth_node::config::HumanDuration::from_millis(0),
        ..Options::default()
    };
    change(&mut options);
    let gateway = start(options, NodeEnv::system()).await.unwrap();
    let client = Client::builder(TokioExecutor::new()).build_http();
    let cluster = Cluster {
        gateway,
        controller,
        client,
    };
    cluster.until_ready().await;
    cluster
}

/// A complete response.
#[derive(Debug)]
pub(crate) struct TestResponse {
    pub(crate) status: u16,
    pub(crate) headers: http::HeaderMap,
    pub(crate) body: Bytes,
}

impl TestResponse {
    pub(crate) fn json(&self) -> serde_json::Value {
        serde_json::from_slice(&self.body).unwrap()
    }
    pub(crate) fn header(&self, name: &str) -> &str {
        self.headers
            .get(name)
            .map_or("", |value| value.to_str().unwrap())
    }
}

impl Cluster {
    /// Waits for the conditions of readiness, and for the streams to all workers within reach.
    async fn until_ready(&self) {
        let workers = self.controller.workers.iter();
        let reached = workers.filter(|worker| !worker.0.out_of_reach).count();
        let connected = format!("{reached} of ");
        let url = format!("http://{}/readyz", self.gateway.admin_addr);
        let ready = async {
            loop {
                let request = HttpRequest::get(&url).body(Full::default()).unwrap();
                if let Ok(response) = self.client.request(request).await
                    && response.status() == 200
                    && let Ok(body) = response.into_body().collect().await
                    && String::from_utf8_lossy(&body.to_bytes()).contains(&connected)
                {
                    return;
                }
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(Duration::from_secs(30), ready)
            .await
            .expect("ready in time");
    }

    /// Sends a request that is signed with the right secret.
    pub(crate) async fn send(
        &self,
        method: &str,
        path: &str,
        body: impl Into<Bytes>,
    ) -> TestResponse {
        self.send_with(method, path, body, &[], SECRET).await
    }

    pub(crate) async fn send_with(
        &self,
        method: &str,
        path: &str,
        body: impl Into<Bytes>,
        headers: &[(&'static str, &str)],
        secret: &str,
    ) -> TestResponse {
        let body = body.into();
        let mut request = HttpRequest::builder()
            .method(method)
            .uri(format!("http://{}{path}", self.gateway.addr))
            .header("host", self.gateway.addr.to_string());
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let (mut parts, ()) = request.body(()).unwrap().into_parts();
        let secret = SecretKey::new(secret);
        let signer = Signer {
            access_key_id: KEY,
            secret: &secret,
            session_token: None,
            region: "us-east-1",
            service: "lambda",
        };
        let now = i128::from(NodeEnv::system().clock.unix_ms()) * 1_000_000;
        let now = time::OffsetDateTime::from_unix_timestamp_nanos(now).unwrap();
        sign(&mut parts, &body, signer, now).unwrap();
        self.request(HttpRequest::from_parts(parts, Full::new(body)))
            .await
    }

    pub(crate) async fn request(&self, request: HttpRequest<Full<Bytes>>) -> TestResponse {
        let response = self.client.request(request).await.unwrap();
        TestResponse {
            status: response.status().as_u16(),
            headers: response.headers().clone(),
            body: response.into_body().collect().await.unwrap().to_bytes(),
        }
    }

    pub(crate) async fn invoke(&self, function: &str, payload: impl Into<Bytes>) -> TestResponse {
        let path = format!("/2015-03-31/functions/{function}/invocations");
        self.send("POST", &path, payload).await
    }

    pub(crate) fn worker(&self, index: usize) -> &FakeWorker {
        &self.controller.workers[index].0
    }
}
