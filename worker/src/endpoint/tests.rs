//! Tests of the endpoint with real connections, and of its limits.

use std::time::Duration;

use hearth_node::net::TcpNet;
use hearth_node::tls::LoopbackTls;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

use super::*;
use crate::sandbox::fake::{self, FakeRuntimeApi};

const LIMIT: Duration = Duration::from_secs(20);

/// Returns an endpoint, and its address inside a sandbox.
fn start_endpoint(url: EndpointUrl) -> (Arc<Endpoint>, FakeRuntimeApi) {
    let mut options = Options::default();
    options.network.endpoint_url = url;
    let tls = LoopbackTls::generate("test").unwrap();
    let endpoint = Endpoint::new(&options, TcpNet::shared(), Some(tls));
    let (inside, listener) = fake::listener();
    tokio::spawn(Arc::clone(&endpoint).serve(listener));
    (endpoint, inside)
}

/// A port that responds to each connection with its first four bytes.
async fn gateway() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let mut word = [0; 4];
            client.read_exact(&mut word).await.unwrap();
            client.write_all(&word).await.unwrap();
        }
    });
    addr.to_string()
}

async fn call(inside: &FakeRuntimeApi) -> String {
    let mut function = inside.connect().await.unwrap();
    let _ = function.write_all(b"ping").await;
    let mut response = String::new();
    let reading = function.read_to_string(&mut response);
    tokio::time::timeout(LIMIT, reading).await.unwrap().unwrap();
    response
}

#[tokio::test]
async fn functions_reach_the_gateways_that_are_there() {
    let (endpoint, inside) = start_endpoint(EndpointUrl::Auto);
    let peer = Some(SocketAddr::from(([127, 0, 0, 1], 1)));
    // This gateway has just exited, and its stream is not yet detected as dead.
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let ended = listener.local_addr().unwrap().to_string();
    drop(listener);
    let _ended = endpoint.register_gateway(&ended, peer).unwrap();
    // This one comes back while the function waits.
    let waiting = call(&inside);
    let returning = async {
        tokio::time::sleep(GATEWAY_PAUSE * 3).await;
        endpoint.register_gateway(&gateway().await, peer).unwrap()
    };
    let (response, _listed) = tokio::join!(waiting, returning);
    assert_eq!(response, "ping");
    for _ in 0..4 {
        assert_eq!(call(&inside).await, "ping");
    }
    assert!(
        endpoint.register_gateway("127.0.0.1:1", None).is_none(),
        "another host"
    );
}

#[tokio::test]
async fn nothing_is_relayed_where_the_operator_names_another_address() {
    let url = "https://lambda.example.com";
    for (option, expected) in [
        (EndpointUrl::Off, None),
        (EndpointUrl::Url(url.to_owned()), Some(url)),
    ] {
        let (endpoint, inside) = start_endpoint(option);
        assert_eq!(endpoint.url().as_deref(), expected);
        let peer = Some(SocketAddr::from(([127, 0, 0, 1], 1)));
        assert!(endpoint.register_gateway("127.0.0.1:1", peer).is_none());
        tokio::task::yield_now().await;
        inside.connect().await.unwrap_err();
    }
}

#[test]
fn no_sandbox_takes_the_places_of_others() {
    let (mut free, mut counts) = (usize::try_from(WORKER_MAX).unwrap(), Vec::new());
    // Each sandbox in turn opens as many connections as it can.
    for _ in 0..40 {
        let mut own = 0;
        while may_connect(own, free) {
            (own, free) = (own + 1, free - 1);
        }
        counts.push(own);
    }
    assert_eq!(counts[0], SANDBOX_MAX);
    assert!(counts[19] > 0, "the twentieth still has some: {counts:?}");
    assert_eq!(
        [0, 1_024, 1 << 20].map(connections_max),
        [1, 128, WORKER_MAX]
    );
}
