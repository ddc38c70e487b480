//! Tests of the memory for unsigned requests, and of the memory for the events that are built from
//! requests.

use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{FuturesUnordered, StreamExt as _};
use hearth_core::attached::{InvokeMode, LATEST, UrlAuth, UrlConfig};
use hearth_core::policy::{Permission, Policy};
use hearth_node::config::HumanSize;
use http::header::CONTENT_TYPE;
use http_body_util::Full;
use http_body_util::combinators::BoxBody;
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::TcpStream;

use super::cluster::{Cluster, SECRET, cluster_with};
use super::slow_clients::{endless_body, without_window};
use super::worker::FakeWorker;
use crate::options::Auth;
use crate::testing::{NEW_YEAR, function};

/// Starts a gateway with this much memory for bodies. Every client may call the function through a
/// URL.
async fn with_url(name: &'static str, memory_mib: u64) -> (Cluster, String) {
    let worker = FakeWorker::new(1, 9, &[("echo", 1), (name, 1)]);
    let cluster = cluster_with(&["echo"], vec![worker], Some(9), |options| {
        options.max_body_memory = HumanSize::from_mib(memory_mib);
    })
    .await;
    let mut open = function(name, 1);
    let permission = Permission {
        statement_id: "all".into(),
        action: "lambda:InvokeFunctionUrl".into(),
        principal: "*".into(),
        url_auth_type: Some("NONE".into()),
        ..Permission::default()
    };
    let statement = permission.statement(open.arn_named(None, "us-east-1"));
    let policy = Policy::from_statements(vec![statement.unwrap()]);
    open.attached.policies.insert(LATEST, policy);
    let url = UrlConfig {
        id: "open".into(),
        auth: UrlAuth::None,
        cors: None,
        mode: InvokeMode::Buffered,
        created: NEW_YEAR,
        last_modified: NEW_YEAR,
    };
    open.attached.urls.insert(LATEST, url);
    {
        let mut functions = cluster.controller.functions.lock();
        functions.insert(name.to_owned(), open);
    }
    // A dry run makes the gateway look up the new function, so that it learns the function's URL.
    let path = format!("/2015-03-31/functions/{name}/invocations");
    let dry = [("x-amz-invocation-type", "DryRun")];
    let known = cluster.send_with("POST", &path, "", &dry, SECRET);
    assert_eq!(known.await.status, 204);
    let url = format!("http://{}/_hearth/url/open/", cluster.gateway.addr);
    (cluster, url)
}

/// Sends endless bodies on a new connection until one request is rejected, and returns that response.
/// The accepted requests stay open until the second value is dropped.
async fn flood(url: &str, content_type: &str) -> (http::response::Parts, impl Sized) {
    let address = url.parse::<http::Uri>().unwrap();
    let address = address.authority().unwrap().as_str();
    let stream = TcpStream::connect(address).await.unwrap();
    let connecting = http2::handshake(TokioExecutor::new(), TokioIo::new(stream));
    let (mut client, connection): (SendRequest<BoxBody<Bytes, Infallible>>, _) =
        connecting.await.unwrap();
    tokio::spawn(connection);
    let mut responses = FuturesUnordered::new();
    for _ in 0..12 {
        let request = http::Request::post(url).header(CONTENT_TYPE, content_type);
        responses.push(client.send_request(request.body(endless_body(256 << 10)).unwrap()));
    }
    let rejected = responses.next().await.unwrap().unwrap();
    (rejected.into_parts().0, (client, responses))
}

/// Unauthenticated clients are limited to half of the memory, however many connections they open.
#[tokio::test]
async fn unauthenticated_bodies_leave_half_of_the_memory_to_others() {
    let (cluster, url) = with_url("open", 4).await;
    let mut floods = Vec::new();
    for _ in 0..4 {
        let (rejection, requests) = flood(&url, "text/plain").await;
        assert_eq!(rejection.status, 503);
        floods.push(requests);
    }
    let payload = format!("\"{}\"", "x".repeat(600 << 10));
    assert_eq!(cluster.invoke("echo", payload).await.status, 200);
}

/// Zeros are a series of empty gRPC messages, each of which is within the size limit.
#[tokio::test]
async fn a_health_check_is_rejected_at_its_second_message() {
    let (cluster, _) = with_url("open", 4).await;
    let address = cluster.gateway.addr;
    let health = format!("http://{address}/grpc.health.v1.Health/Check");
    let (rejection, _) = flood(&health, "application/grpc").await;
    let status = tonic::Status::from_header_map(&rejection.headers).unwrap();
    assert_eq!(status.code(), tonic::Code::Internal);
}

/// Unread responses must count toward the limit, because they are held until the client reads them,
/// or for two minutes.
#[tokio::test]
async fn unread_unauthenticated_answers_leave_half_of_the_memory() {
    let (cluster, url) = with_url("open", 4).await;
    let mut untaken = Vec::new();
    for _ in 0..12 {
        // The function responds with its event, which contains this body.
        let body = Full::new(Bytes::from(vec![b'x'; 300 << 10]));
        let request = http::Request::post(&url).header(CONTENT_TYPE, "text/plain");
        let mut client = without_window(&cluster).await;
        let response = client.send_request(request.body(body).unwrap());
        untaken.push((response.await.unwrap(), client));
    }
    assert_eq!(untaken[0].0.status(), 200);
    let payload = format!("\"{}\"", "x".repeat(600 << 10));
    assert_eq!(cluster.invoke("echo", payload).await.status, 200);
}

/// The body consists of a control character that takes six bytes as a JSON escape, so the event is
/// much larger than the body.
#[tokio::test]
async fn memory_is_counted_for_the_event_and_not_for_the_body() {
    let (cluster, url) = with_url("holds", 4).await;
    let request = http::Request::post(url).header(CONTENT_TYPE, "text/plain");
    let body = Full::new(Bytes::from(vec![1; 300 << 10]));
    let mut held = std::pin::pin!(cluster.request(request.body(body).unwrap()));
    let handed_over = async {
        while cluster.worker(0).seen.lock().invokes == 0 {
            tokio::task::yield_now().await;
        }
    };
    tokio::select! {
        response = &mut held => panic!("it never answers: {response:?}"),
        provided = tokio::time::timeout(Duration::from_secs(20), handed_over) => {
            provided.expect("an event in time");
        }
    }
    let payload = format!("\"{}\"", "x".repeat(1_500 << 10));
    assert_eq!(cluster.invoke("echo", payload).await.status, 503);
}

#[tokio::test]
async fn an_event_is_counted_until_its_streamed_response_ends() {
    let worker = FakeWorker::new(1, 9, &[("begins", 1), ("echo", 1)]);
    let cluster = cluster_with(&["begins", "echo"], vec![worker], Some(9), |options| {
        options.auth = Auth::Any;
        options.max_body_memory = HumanSize::from_mib(1);
    })
    .await;
    let payload = |length: usize| Bytes::from(format!("\"{}\"", "x".repeat(length)));
    let url = format!(
        "http://{}/2021-11-15/functions/begins/response-streaming-invocations",
        cluster.gateway.addr
    );
    let request = http::Request::post(url).body(Full::new(payload(400 << 10)));
    let mut client = without_window(&cluster).await;
    let started = client.send_request(request.unwrap()).await.unwrap();
    assert_eq!(started.status(), 200);
    assert_eq!(cluster.invoke("echo", payload(350 << 10)).await.status, 503);
    drop(started);
}
