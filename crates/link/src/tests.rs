//! Tests of links over real sockets. `tests/e2e` has those between processes, and with TLS.

use std::io::ErrorKind;

use futures::TryStreamExt as _;
use hearth_node::NodeEnv;
use hearth_node::net::{NetListener as _, NetStream};
use hearth_proto::internal::v1::{Chunk, gateway_frame};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::mpsc;

use super::*;
use crate::handshake::PREFACE;
use crate::local::NO_TICKET;

const LONG: Duration = Duration::from_secs(60);

/// Returns a connection to a worker of the cluster `c`, and the links that the worker accepts.
async fn worker(offers_local: bool) -> (NetStream, mpsc::Receiver<WorkerLink>) {
    let NodeEnv { net, random, .. } = NodeEnv::system();
    let inner = net.listen(([127, 0, 0, 1], 0).into()).await.unwrap();
    let stream = net.connect(&inner.local_addr().to_string()).await.unwrap();
    let acceptor = Acceptor {
        cluster_id: "c".to_owned(),
        offers_local,
        random,
    };
    let (sender, links) = mpsc::channel(1);
    let on_link = move |link, _| sender.try_send(link).unwrap();
    let mut listener = LinkListener::new(inner, acceptor, on_link);
    tokio::spawn(async move { listener.accept().await });
    (stream, links)
}

async fn pair(transport: Transport) -> (GatewayLink, WorkerLink) {
    let (stream, mut links) = worker(transport == Transport::InProcess).await;
    let gateway = connect(stream, "c").await.unwrap();
    (gateway, links.recv().await.unwrap())
}

fn chunk(bytes: usize) -> GatewayFrame {
    let chunk = Chunk {
        payload: vec![7; bytes].into(),
        ..Chunk::default()
    };
    let frame = Some(gateway_frame::Frame::Chunk(chunk));
    GatewayFrame { frame }
}

#[tokio::test]
async fn each_transport_delivers_all_frames_in_order_and_then_ends() {
    for transport in [Transport::Network, Transport::InProcess] {
        let (gateway, worker) = pair(transport).await;
        assert_eq!([gateway.transport(), worker.transport()], [transport; 2]);
        let events: Vec<_> = (0..300).map(|n| chunk(n * n)).collect();
        let responses = vec![WorkerFrame::default(); 3];
        let gateway = gateway.start(stream::iter(events.clone()).boxed(), LONG);
        let worker = worker.start(stream::iter(responses.clone()).boxed(), LONG);
        let results = tokio::try_join!(
            worker.0.try_collect::<Vec<_>>(),
            gateway.0.try_collect::<Vec<_>>(),
            worker.1,
            gateway.1
        );
        assert!(results.unwrap() == (events, responses, (), ()));
    }
}

#[tokio::test]
async fn a_frozen_peer_fails_the_reader_and_the_writer() {
    let (gateway, _frozen) = pair(Transport::Network).await;
    let endless = stream::repeat(chunk(65_536)).boxed();
    let (mut frames, writer) = gateway.start(endless, Duration::from_millis(50));
    assert_eq!(writer.await.unwrap_err().kind(), ErrorKind::TimedOut);
    let error = frames.try_next().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::TimedOut);
}

#[tokio::test]
async fn a_malformed_frame_is_an_error() {
    let too_long = u32::try_from(frames::FRAME_MAX_BYTES + 1).unwrap();
    for bytes in [&too_long.to_be_bytes()[..], &[0, 0, 0, 1, 0xff]] {
        let (mut peer, socket) = tokio::io::duplex(64);
        peer.write_all(bytes).await.unwrap();
        let frame = frames::read::<GatewayFrame>(socket, LONG).try_next().await;
        assert_eq!(frame.unwrap_err().kind(), ErrorKind::InvalidData);
    }
}

#[tokio::test]
async fn a_gateway_of_another_cluster_gets_no_link() {
    let (stream, links) = worker(true).await;
    let error = connect(stream, "other").await.unwrap_err();
    assert!(error.to_string().contains("did not accept"), "{error}");
    assert!(links.is_empty());
}

#[tokio::test]
async fn a_link_in_process_needs_its_ticket() {
    for transport in [Transport::InProcess as u8, 2] {
        let (mut stream, links) = worker(true).await;
        stream.write_all(PREFACE).await.unwrap();
        stream.write_u8(0).await.unwrap();
        let mut ticket = NO_TICKET;
        stream.read_exact(&mut [0; PREFACE.len()]).await.unwrap();
        stream.read_exact(&mut ticket).await.unwrap();
        ticket[0] ^= 1;
        assert!(local::connect(&ticket).is_none());
        stream.write_u8(transport).await.unwrap();
        assert!(stream.read_u8().await.is_err());
        assert!(links.is_empty());
    }
}
