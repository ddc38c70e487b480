//! Tests of a draining gateway: its clients must switch to another gateway, and an operator must
//! see when the drain is complete.

use std::time::Duration;

use bytes::Bytes;
use hearth_proto::v1 as pb;
use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use pb::invocation_client::InvocationClient;
use tokio::net::TcpStream;
use tonic::transport::{Channel, Endpoint};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

use super::cluster::{Cluster, cluster, cluster_with};
use super::grpc::signed;
use super::slow_clients::without_window;
use super::worker::FakeWorker;
use crate::options::Auth;

const LONG: Duration = Duration::from_secs(20);

fn channel(cluster: &Cluster) -> Channel {
    let url = format!("http://{}", cluster.gateway.addr);
    Endpoint::from_shared(url).unwrap().connect_lazy()
}

/// Waits until the metrics have this line.
async fn until_metric(cluster: &Cluster, line: &str) {
    let url = format!("http://{}/metrics", cluster.gateway.admin_addr);
    let waiting = async {
        loop {
            let request = http::Request::get(&url).body(Full::default()).unwrap();
            let metrics = cluster.request(request).await.body;
            let text = String::from_utf8_lossy(&metrics);
            if text.lines().any(|output| output == line) {
                return;
            }
        }
    };
    tokio::time::timeout(LONG, waiting).await.expect(line);
}

/// The drain must wait for a streamed response that has started and for one that has not. A health
/// watch never ends, so it must not delay the drain.
#[tokio::test]
async fn streamed_responses_and_grpc_calls_are_in_flight_until_they_end() {
    let worker = FakeWorker::new(1, 9, &[("begins", 1), ("holds", 1)]);
    let cluster = cluster_with(&["begins", "holds"], vec![worker], Some(9), |options| {
        options.auth = Auth::Any;
    })
    .await;
    let mut health = HealthClient::new(channel(&cluster));
    let watch = health.watch(HealthCheckRequest::default()).await;
    let mut watch = watch.unwrap().into_inner();
    assert!(watch.message().await.unwrap().is_some());
    let url = format!(
        "http://{}/2021-11-15/functions/begins/response-streaming-invocations",
        cluster.gateway.addr
    );
    let request = http::Request::post(url).body(Full::new(Bytes::from_static(b"1")));
    let mut client = without_window(&cluster).await;
    let started = client.send_request(request.unwrap()).await.unwrap();
    assert_eq!(started.status(), 200);
    until_metric(&cluster, "hearth_gateway_in_flight 1").await;
    let mut invocation = InvocationClient::new(channel(&cluster));
    let invoke = signed(pb::InvokeRequest {
        function_name: "holds".into(),
        payload: "{}".into(),
        ..Default::default()
    });
    let held = tokio::spawn(async move { invocation.invoke(invoke).await });
    until_metric(&cluster, "hearth_gateway_in_flight 2").await;
    drop(started);
    held.abort();
    until_metric(&cluster, "hearth_gateway_in_flight 0").await;
    let closed = r#"hearth_gateway_requests_total{operation="Invoke",status="499"} 1"#;
    until_metric(&cluster, closed).await;
}

#[tokio::test]
async fn http2_clients_get_a_goaway_whenever_they_connected() {
    let cluster = cluster(&[], vec![FakeWorker::new(1, 9, &[])], Some(9)).await;
    let drain = &cluster.gateway.drain;
    let url = format!("http://{}/2015-03-31/functions", cluster.gateway.addr);
    for drains_before in [true, false] {
        drain.request(drains_before);
        let stream = TcpStream::connect(cluster.gateway.addr).await.unwrap();
        let connecting = http2::handshake(TokioExecutor::new(), TokioIo::new(stream));
        let (mut client, connection): (SendRequest<Full<Bytes>>, _) = connecting.await.unwrap();
        let connection = tokio::spawn(connection);
        let request = http::Request::get(&url).body(Full::default());
        let response = client.send_request(request.unwrap()).await.unwrap();
        assert_eq!(response.status(), 403);
        response.into_body().collect().await.unwrap();
        drain.request(true);
        let completed = tokio::time::timeout(LONG, connection).await;
        assert!(completed.is_ok(), "drains before: {drains_before}");
        // Drop the client only now, to show that the gateway closed the connection while the client
        // could still send requests.
        drop(client);
    }
}

#[tokio::test]
async fn the_health_of_grpc_says_whether_the_gateway_drains() {
    let cluster = cluster(&[], vec![FakeWorker::new(1, 9, &[])], Some(9)).await;
    let mut health = HealthClient::new(channel(&cluster));
    let states = [
        (false, ServingStatus::Serving),
        (true, ServingStatus::NotServing),
        (false, ServingStatus::Serving),
    ];
    for (drains, status) in states {
        cluster.gateway.drain.request(drains);
        for service in ["", "hearth.v1.Invocation"] {
            let waiting = async {
                loop {
                    let service = service.to_owned();
                    // A request may fail on a connection that is just being closed.
                    let response = health.check(HealthCheckRequest { service }).await;
                    if response.is_ok_and(|response| response.get_ref().status() == status) {
                        return;
                    }
                }
            };
            let waiting = tokio::time::timeout(LONG, waiting).await;
            assert!(waiting.is_ok(), "{service:?}, drains: {drains}");
        }
    }
}
