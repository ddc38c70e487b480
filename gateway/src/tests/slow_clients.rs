//! Tests of clients that do not read their responses or do not finish their requests, and of the
//! effects on other clients.

use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{self, FuturesUnordered, StreamExt as _};
use hearth_core::ids::Digest;
use hearth_node::config::{HumanDuration, HumanSize};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::Frame;
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::TcpStream;

use super::cluster::{Cluster, echo_cluster};
use crate::options::Auth;

/// Returns an HTTP/2 client with a zero flow-control window, so that it receives only the head of
/// each response.
pub(super) async fn without_window(cluster: &Cluster) -> SendRequest<Full<Bytes>> {
    let stream = TcpStream::connect(cluster.gateway.addr).await.unwrap();
    let (client, connection) = http2::Builder::new(TokioExecutor::new())
        .initial_stream_window_size(0)
        .handshake(TokioIo::new(stream))
        .await
        .unwrap();
    tokio::spawn(connection);
    client
}

#[tokio::test]
async fn an_unread_code_download_delays_only_other_downloads() {
    let cluster = echo_cluster(|options| {
        // This budget is enough for only one download of the 2 MiB code package.
        options.max_body_memory = HumanSize::from_mib(3);
    })
    .await;
    let code = Bytes::from(vec![7_u8; 2 << 20]);
    let digest = Digest::of(&code);
    let controller = &cluster.controller;
    {
        let mut functions = controller.functions.lock();
        functions.get_mut("echo").unwrap().latest.code.digest = digest;
    }
    let stored = (digest.0.to_vec(), code);
    controller.blobs.lock().extend([stored]);
    let found = cluster.send("GET", "/2015-03-31/functions/echo", "").await;
    let document = found.json();
    let link = document["Code"]["Location"].as_str().unwrap();
    let request = || http::Request::get(link).body(Full::default()).unwrap();
    let mut client = without_window(&cluster).await;
    let untaken = client.send_request(request()).await.unwrap();
    assert_eq!(untaken.status(), 200);
    assert_eq!(cluster.invoke("echo", "1").await.status, 200);
    assert_eq!(cluster.request(request()).await.status, 503);
    drop(untaken);
}

/// Only the client can open its HTTP/2 flow-control window, so without a timeout the response would
/// wait forever.
#[tokio::test]
async fn a_client_that_takes_nothing_of_its_response_is_cut_off() {
    let cluster = echo_cluster(|options| {
        options.auth = Auth::Any;
        options.body_timeout = HumanDuration::from_secs(2);
    })
    .await;
    let mut client = without_window(&cluster).await;
    let url = format!(
        "http://{}/2015-03-31/functions/echo/invocations",
        cluster.gateway.addr
    );
    let request = http::Request::post(url).body(Full::new(Bytes::from_static(b"1")));
    let response = client.send_request(request.unwrap()).await.unwrap();
    assert_eq!(response.status(), 200);
    let reading = response.into_body().collect();
    let read = tokio::time::timeout(Duration::from_secs(20), reading).await;
    assert!(read.expect("the gateway closes in time").is_err());
}

#[tokio::test]
async fn unread_rejections_do_not_count_as_requests() {
    let cluster = echo_cluster(|options| {
        options.max_requests = 2;
    })
    .await;
    let mut client = without_window(&cluster).await;
    let url = format!("http://{}/2015-03-31/functions", cluster.gateway.addr);
    let mut untaken = Vec::new();
    for _ in 0..2 {
        let request = http::Request::get(&url).body(Full::default()).unwrap();
        untaken.push(client.send_request(request).await.unwrap());
    }
    assert!(untaken.iter().all(|response| response.status() == 403));
    assert_eq!(cluster.invoke("echo", "1").await.status, 200);
    drop(untaken);
}

#[tokio::test]
async fn a_request_without_a_body_needs_memory_too() {
    let cluster = echo_cluster(|options| {
        options.auth = Auth::Any;
        options.max_body_memory = HumanSize::from_mib(1);
    })
    .await;
    {
        let mut functions = cluster.controller.functions.lock();
        let config = &mut functions.get_mut("echo").unwrap().latest.config;
        config.description = "x".repeat(2 << 20);
    }
    let mut client = without_window(&cluster).await;
    let url = format!("http://{}/2015-03-31/functions/echo", cluster.gateway.addr);
    let request = http::Request::get(url).body(Full::default()).unwrap();
    let untaken = client.send_request(request).await.unwrap();
    assert_eq!(untaken.status(), 200);
    assert_eq!(cluster.invoke("echo", "").await.status, 503);
    drop(untaken);
}

/// Returns a body that starts and never ends. For gRPC it consists of empty messages.
pub(super) fn endless_body(length: usize) -> BoxBody<Bytes, Infallible> {
    let begin = Frame::data(Bytes::from(vec![0; length]));
    BoxBody::new(StreamBody::new(
        stream::iter([Ok(begin)]).chain(stream::pending()),
    ))
}

/// Returns an HTTP/2 client for streamed bodies, and the URL that invokes `echo`.
async fn echo_client(cluster: &Cluster) -> (SendRequest<BoxBody<Bytes, Infallible>>, String) {
    let address = cluster.gateway.addr;
    let stream = TcpStream::connect(address).await.unwrap();
    let connecting = http2::handshake(TokioExecutor::new(), TokioIo::new(stream));
    let (client, connection): (SendRequest<BoxBody<Bytes, Infallible>>, _) =
        connecting.await.unwrap();
    tokio::spawn(connection);
    let url = format!("http://{address}/2015-03-31/functions/echo/invocations");
    (client, url)
}

#[tokio::test]
async fn bodies_that_do_not_end_leave_as_much_to_others_as_they_take() {
    let cluster = echo_cluster(|options| {
        options.auth = Auth::Any;
        options.max_body_memory = HumanSize::from_mib(1);
    })
    .await;
    let (mut client, url) = echo_client(&cluster).await;
    // These bodies use twice the memory that all requests share.
    let mut responses = FuturesUnordered::new();
    for _ in 0..40 {
        let request = http::Request::post(&url)
            .body(endless_body(50 << 10))
            .unwrap();
        responses.push(client.send_request(request));
    }
    let rejected = responses.next().await.unwrap().unwrap();
    assert_eq!(rejected.status(), 503);
    let payload = format!("\"{}\"", "x".repeat(200 << 10));
    assert_eq!(cluster.invoke("echo", payload).await.status, 200);
    drop(responses);
}

#[tokio::test]
async fn an_account_that_holds_many_requests_leaves_slots_to_other_accounts() {
    let cluster = echo_cluster(|options| {
        options.auth = Auth::Any;
        options.max_requests = 50;
    })
    .await;
    let (mut client, url) = echo_client(&cluster).await;
    // Without signature checks, an access key of 12 digits names the account.
    let key = "AWS4-HMAC-SHA256 Credential=111111111111/20260101/us-east-1/lambda/aws4_request";
    let mut responses = FuturesUnordered::new();
    for _ in 0..50 {
        let request = http::Request::post(&url).header("authorization", key);
        responses.push(client.send_request(request.body(endless_body(1)).unwrap()));
    }
    let rejected = responses.next().await.unwrap().unwrap();
    assert_eq!(rejected.status(), 503);
    assert_eq!(cluster.invoke("echo", "1").await.status, 200);
    drop(responses);
}
