//! Tests of requests to a storage node that is down for a while.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use hearth_node::clock::ManualClock;
use hearth_node::listen::ListenError;
use hearth_node::net::{Net, NetListener, NetStream, TcpNet};
use http::Request;
use tokio::task::JoinHandle;

use super::server::{NOW_MS, Server, responds};
use super::{BUCKET, sender, services};
use crate::hold::HoldingClient;
use crate::{Body, ObjectName, StorageNodeClient};

#[derive(Debug, Default)]
struct SwitchedNet {
    is_up: AtomicBool,
    refusals: AtomicUsize,
}

#[async_trait]
impl Net for SwitchedNet {
    async fn connect(&self, addr: &str) -> io::Result<NetStream> {
        if self.is_up.load(Ordering::SeqCst) {
            return TcpNet.connect(addr).await;
        }
        self.refusals.fetch_add(1, Ordering::SeqCst);
        Err(io::ErrorKind::ConnectionRefused.into())
    }

    async fn listen(&self, addr: SocketAddr) -> Result<Box<dyn NetListener>, ListenError> {
        TcpNet.listen(addr).await
    }
}

/// Returns a client that sends no pings, because it has a token.
fn node(server: &Server, net: &Arc<SwitchedNet>) -> StorageNodeClient {
    let address = server.url().replace("http://", "");
    let node = StorageNodeClient::new(net.clone(), &address, String::new());
    node.with_token("token").unwrap()
}

/// A client whose node is down at first.
struct Fixture {
    server: Server,
    net: Arc<SwitchedNet>,
    clock: Arc<ManualClock>,
    client: Arc<HoldingClient>,
}

impl Fixture {
    async fn start() -> Self {
        let server = Server::start([responds(200, ""), responds(200, "")]).await;
        let (net, clock) = (Arc::default(), Arc::new(ManualClock::new(0)));
        let client = Arc::new(HoldingClient::new(node(&server, &net), clock.clone()));
        Self {
            server,
            net,
            clock,
            client,
        }
    }

    fn put(&self, account: &'static str, bytes: usize) -> JoinHandle<Result<(), String>> {
        let request = Request::put("http://storage/b/k").body(Body::from(vec![7_u8; bytes]));
        let (client, request) = (Arc::clone(&self.client), request.unwrap());
        tokio::spawn(async move {
            let sent = client.send("s3", account, request).await;
            sent.map(drop).map_err(|failure| failure.to_string())
        })
    }

    async fn two_more_refusals(&self) {
        let count = || self.net.refusals.load(Ordering::SeqCst);
        let wanted = count() + 2;
        let waiting = async {
            while count() < wanted {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        let waited = tokio::time::timeout(Duration::from_secs(30), waiting).await;
        waited.expect("the request is held");
    }

    fn start_node(&self) {
        self.net.is_up.store(true, Ordering::SeqCst);
    }
}

#[tokio::test]
async fn only_a_node_of_an_earlier_build_gets_a_signature() {
    for (ping_status, is_signed) in [(200, false), (400, true)] {
        let server = Server::start([responds(ping_status, ""), responds(200, "")]).await;
        let address = server.url().replace("http://", "");
        let node = StorageNodeClient::new(Arc::new(TcpNet), &address, String::new());
        let client = HoldingClient::new(node, Arc::new(ManualClock::new(NOW_MS)));
        let request = Request::put("http://storage/b/k").body(Body::from("content"));
        client.send("s3", "red", request.unwrap()).await.unwrap();
        let seen = server.take_requests();
        assert_eq!((seen.len(), &*seen[1].body), (2, &b"content"[..]));
        assert_eq!(
            seen[1].parts.headers.contains_key("authorization"),
            is_signed
        );
    }
}

#[tokio::test]
async fn a_held_request_is_sent_once_with_its_body() {
    let fixture = Fixture::start().await;
    let held = fixture.put("red", 3);
    fixture.two_more_refusals().await;
    fixture.clock.advance_ms(39_000);
    fixture.two_more_refusals().await;
    fixture.start_node();
    assert_eq!(held.await.unwrap(), Ok(()));
    let seen = fixture.server.take_requests();
    assert_eq!(seen.len(), 1);
    assert_eq!(seen[0].body, Bytes::from_static(&[7; 3]));
    assert_eq!(seen[0].header("content-length"), "3");
}

#[tokio::test]
async fn requests_fail_at_once_during_a_long_outage() {
    let fixture = Fixture::start().await;
    let held = fixture.put("red", 0);
    for _ in 0..2 {
        fixture.two_more_refusals().await;
        fixture.clock.advance_ms(20_000);
    }
    assert!(held.await.unwrap().is_err());
    assert!(fixture.put("red", 0).await.unwrap().is_err());
    fixture.start_node();
    assert_eq!(fixture.put("red", 0).await.unwrap(), Ok(()));
    assert_eq!(fixture.server.take_requests().len(), 1);
}

#[tokio::test]
async fn an_old_failure_does_not_make_the_next_outage_long() {
    let fixture = Fixture::start().await;
    let abandoned = fixture.put("red", 0);
    fixture.two_more_refusals().await;
    abandoned.abort();
    fixture.clock.advance_ms(3_600_000);
    let held = fixture.put("red", 0);
    fixture.two_more_refusals().await;
    fixture.start_node();
    assert_eq!(held.await.unwrap(), Ok(()));
}

#[tokio::test]
async fn an_account_leaves_room_for_the_requests_of_others() {
    let fixture = Fixture::start().await;
    let large = fixture.put("red", 50 << 20);
    fixture.two_more_refusals().await;
    let rejected = fixture.put("red", 2 << 20).await.unwrap();
    assert!(rejected.unwrap_err().contains("too many requests"));
    let other = fixture.put("blue", 2 << 20);
    fixture.two_more_refusals().await;
    large.abort();
    fixture.start_node();
    assert_eq!(other.await.unwrap(), Ok(()));
}

#[tokio::test]
async fn a_write_with_an_unknown_outcome_is_not_repeated_but_a_read_is() {
    let script = [responds(500, ""), responds(500, ""), responds(200, "x")];
    let (server, net) = (Server::start(script).await, Arc::<SwitchedNet>::default());
    net.is_up.store(true, Ordering::SeqCst);
    let (mut services, sender) = (services(&server), sender());
    services.endpoints.clear();
    services.use_storage_node(node(&server, &net));
    let written = services.put_object(&sender, BUCKET, "k", Bytes::new());
    assert!(written.await.is_err());
    assert_eq!(server.take_requests().len(), 1);
    let object = ObjectName {
        bucket: "b",
        key: "k",
        version: None,
    };
    assert_eq!(services.get_object(object, 1).await.unwrap(), "x");
    assert_eq!(server.take_requests().len(), 2);
}
