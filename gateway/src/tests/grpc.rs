//! Tests of the native gRPC API on the same port.

use std::convert::Infallible;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::stream::{self, Pending};
use hearth_node::config::{HumanDuration, HumanSize};
use hearth_proto::v1 as pb;
use http_body_util::StreamBody;
use hyper::body::Frame;
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use pb::functions_client::FunctionsClient;
use pb::invocation_client::InvocationClient;
use tokio::net::TcpStream;
use tonic::transport::Endpoint;
use tonic::{Code, Request};

use super::cluster::{KEY, SECRET, cluster, cluster_with, echo_cluster};
use super::worker::FakeWorker;
use crate::tests::zip_with;

pub(super) fn signed<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    let value = format!("Basic {}", STANDARD.encode(format!("{KEY}:{SECRET}")));
    request
        .metadata_mut()
        .insert("authorization", value.parse().unwrap());
    request
}

#[tokio::test]
async fn functions_are_made_invoked_and_deleted() {
    let cluster = cluster(&[], vec![FakeWorker::new(1, 9, &[("echo", 1)])], Some(9)).await;
    let channel = Endpoint::from_shared(format!("http://{}", cluster.gateway.addr))
        .unwrap()
        .connect_lazy();
    let mut functions = FunctionsClient::new(channel.clone());
    let create = pb::CreateFunctionRequest {
        name: "echo".into(),
        runtime: "python3.11".into(),
        handler: "main.handler".into(),
        role: "arn:aws:iam::000000000000:role/r".into(),
        zip_file: zip_with("main.py", b"x = 1"),
        ..Default::default()
    };
    let rejected = functions.create_function(create.clone()).await.unwrap_err();
    assert_eq!(rejected.code(), Code::Unauthenticated);
    let created = functions
        .create_function(signed(create.clone()))
        .await
        .unwrap()
        .into_inner();
    assert_eq!(
        (created.name.as_str(), created.state.as_str()),
        ("echo", "Active")
    );
    let twice = functions.create_function(signed(create)).await.unwrap_err();
    assert_eq!(twice.code(), Code::AlreadyExists);
    assert_eq!(
        twice.metadata().get("hearth-error-code").unwrap(),
        "ResourceConflictException"
    );

    let mut invocation = InvocationClient::new(channel);
    let invoke = || {
        signed(pb::InvokeRequest {
            function_name: "echo".into(),
            payload: "{}".into(),
            ..Default::default()
        })
    };
    let response = invocation.invoke(invoke()).await.unwrap().into_inner();
    assert_eq!(
        (&response.payload[..], response.executed_version.as_str()),
        (&b"{}"[..], "$LATEST")
    );
    let mut parts = invocation
        .invoke_stream(invoke())
        .await
        .unwrap()
        .into_inner();
    let mut count = 0;
    while parts.message().await.unwrap().is_some() {
        count += 1;
    }
    assert_eq!(count, 2, "one piece and the end");

    let delete = pb::DeleteFunctionRequest {
        name: "echo".into(),
    };
    functions.delete_function(signed(delete)).await.unwrap();
    let missing = invocation.invoke(invoke()).await.unwrap_err();
    assert_eq!(missing.code(), Code::NotFound);
}

/// A body that never arrives.
type SilentBody = StreamBody<Pending<Result<Frame<Bytes>, Infallible>>>;

#[tokio::test]
async fn a_message_that_does_not_come_is_not_waited_for() {
    let worker = FakeWorker::new(1, 9, &[]);
    let cluster = cluster_with(&[], vec![worker], Some(9), |options| {
        options.body_idle_timeout = HumanDuration::from_millis(100);
    })
    .await;
    let stream = TcpStream::connect(cluster.gateway.addr).await.unwrap();
    let connecting = http2::handshake(TokioExecutor::new(), TokioIo::new(stream));
    let (mut client, connection): (SendRequest<SilentBody>, _) = connecting.await.unwrap();
    tokio::spawn(connection);
    let url = format!(
        "http://{}/grpc.health.v1.Health/Check",
        cluster.gateway.addr
    );
    let request = http::Request::post(url)
        .header("content-type", "application/grpc")
        .body(StreamBody::new(stream::pending()))
        .unwrap();
    let pending_response = client.send_request(request);
    let response = tokio::time::timeout(std::time::Duration::from_secs(20), pending_response).await;
    let response = response.expect("an answer in time").unwrap();
    let late = (Code::DeadlineExceeded as i32).to_string();
    assert_eq!(response.headers()["grpc-status"], late);
}

#[tokio::test]
async fn messages_are_within_the_memory_of_all_bodies() {
    let cluster = echo_cluster(|options| {
        options.max_body_memory = HumanSize::from_mib(1);
    })
    .await;
    let channel = Endpoint::from_shared(format!("http://{}", cluster.gateway.addr))
        .unwrap()
        .connect_lazy();
    let mut invocation = InvocationClient::new(channel);
    let mut invoke = async |length: usize| {
        let request = signed(pb::InvokeRequest {
            function_name: "echo".into(),
            payload: format!("\"{}\"", "x".repeat(length)).into(),
            ..Default::default()
        });
        invocation.invoke(request).await.map_err(|e| e.code())
    };
    assert_eq!(invoke(900 << 10).await.err(), Some(Code::Unavailable));
    assert!(invoke(100 << 10).await.is_ok());
}
