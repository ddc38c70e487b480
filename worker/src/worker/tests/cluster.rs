//! Tests of a worker with two simulated controllers over real gRPC. One is a follower that
//! redirects to the leader. The leader registers the worker, grants and shrinks permits, and
//! prepares code. Both serve the catalog and code.

use hearth_core::ids::VersionKey;
use hearth_proto::ResponseStream;
use hearth_proto::convert::encode_function;
use hearth_proto::internal::v1 as pb;
use parking_lot::Mutex;
use pb::blob_peer_server::{BlobPeer, BlobPeerServer};
use pb::catalog_server::{Catalog as CatalogApi, CatalogServer};
use pb::worker_order::Order;
use pb::worker_registry_server::{WorkerRegistry, WorkerRegistryServer};
use pb::worker_report::Report;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use crate::sandbox::driver::ExitStatus;
use crate::sandbox::fake::FakeDriver;
use crate::test_support::{ACCOUNT, code_of, fake_runtimes, function, version, zip_of};
use crate::worker::*;

type OrderSender = mpsc::Sender<Result<pb::WorkerOrder, Status>>;

/// A controller simulated by the test.
#[derive(Debug, Clone)]
struct FakeController {
    /// The address of the leader. Empty if this controller is the leader.
    leader_addr: String,
    function: bytes::Bytes,
    package: Vec<u8>,
    /// The reports that the leader receives.
    received: mpsc::Sender<Report>,
    /// The channel for the leader's orders, from the test.
    order_sender: Arc<Mutex<Option<OrderSender>>>,
}

fn order(order: Order) -> pb::WorkerOrder {
    pb::WorkerOrder { order: Some(order) }
}

#[tonic::async_trait]
impl WorkerRegistry for FakeController {
    async fn session(
        &self,
        request: Request<Streaming<pb::WorkerReport>>,
    ) -> Result<Response<ResponseStream<pb::WorkerOrder>>, Status> {
        let (order_sender, orders) = mpsc::channel(16);
        if !self.leader_addr.is_empty() {
            let not_leader = pb::NotLeader {
                leader_id: 2,
                leader_addr: self.leader_addr.clone(),
            };
            order_sender
                .send(Ok(order(Order::NotLeader(not_leader))))
                .await
                .unwrap();
            return Ok(Response::new(Box::pin(ReceiverStream::new(orders))));
        }
        *self.order_sender.lock() = Some(order_sender.clone());
        let received = self.received.clone();
        let mut reports = request.into_inner();
        let over = CancellationToken::new();
        let orders = ReceiverStream::new(orders);
        let orders = futures::StreamExt::take_until(orders, over.clone().cancelled_owned());
        tokio::spawn(async move {
            // Like a real leader, this one closes its order stream when the worker closes its
            // report stream.
            let _over = over.drop_guard();
            while let Ok(Some(report)) = reports.message().await {
                let report = report.report.unwrap();
                if let Report::Heartbeat(beat) = &report {
                    let renewal = pb::Renewal {
                        sent_at_ms: beat.sent_at_ms,
                        session: beat.session,
                        superseded: false,
                        has_successor: false,
                    };
                    let _ = order_sender.send(Ok(order(Order::Renewal(renewal)))).await;
                }
                if received.send(report).await.is_err() {
                    return;
                }
            }
        });
        Ok(Response::new(Box::pin(orders)))
    }
}

#[tonic::async_trait]
impl CatalogApi for FakeController {
    /// Returns a log group rule that retains events for a week, and deletes all events written so
    /// far.
    async fn log_groups(
        &self,
        request: Request<pb::LogGroupsRequest>,
    ) -> Result<Response<pb::LogGroupsReply>, Status> {
        let rule = |key| pb::LogGroupRule {
            key: Some(key),
            retention_days: 7,
            deleted_ms: 1 << 45,
        };
        let groups = request.into_inner().groups.into_iter().map(rule).collect();
        Ok(Response::new(pb::LogGroupsReply { groups }))
    }

    /// Sends the only function, once it is requested.
    async fn follow(
        &self,
        request: Request<Streaming<pb::FollowRequest>>,
    ) -> Result<Response<ResponseStream<pb::FollowUpdate>>, Status> {
        let function = self.function.clone();
        let updates = futures::StreamExt::map(request.into_inner(), move |request| {
            let is_requested = !request?.follow.is_empty();
            Ok(pb::FollowUpdate {
                index: 1,
                functions: is_requested.then(|| function.clone()).into_iter().collect(),
                ..Default::default()
            })
        });
        Ok(Response::new(Box::pin(updates)))
    }
}

#[tonic::async_trait]
impl BlobPeer for FakeController {
    async fn get_blob(
        &self,
        _: Request<pb::GetBlobRequest>,
    ) -> Result<Response<ResponseStream<pb::BlobChunk>>, Status> {
        let chunks: Vec<_> = self
            .package
            .chunks(50)
            .map(|data| {
                Ok(pb::BlobChunk {
                    data: data.to_vec().into(),
                })
            })
            .collect();
        Ok(Response::new(Box::pin(futures::stream::iter(chunks))))
    }
}

async fn serve(played: FakeController) -> String {
    let node_env = NodeEnv::system();
    let listener = node_env
        .net
        .listen("127.0.0.1:0".parse().unwrap())
        .await
        .unwrap();
    let addr = listener.local_addr().to_string();
    let options = grpc::ServerOptions::default();
    let routes = tonic::service::Routes::new(WorkerRegistryServer::new(played.clone()))
        .add_service(CatalogServer::new(played.clone()))
        .add_service(BlobPeerServer::new(played));
    let server = grpc::Server::new(routes, &options, &ClusterIdentity::unknown());
    tokio::spawn(server.serve(listener, CancellationToken::new()));
    addr
}

struct LeaderHandle {
    order_sender: OrderSender,
    received: mpsc::Receiver<Report>,
}

impl LeaderHandle {
    async fn send(&self, what: Order) {
        self.order_sender.send(Ok(order(what))).await.unwrap();
    }

    /// Returns the next report that `pick` accepts.
    async fn next_report<T>(&mut self, pick: impl Fn(Report) -> Option<T>) -> T {
        let hearing = async {
            loop {
                let report = self.received.recv().await.expect("the worker reports");
                if let Some(found) = pick(report) {
                    return found;
                }
            }
        };
        let received = tokio::time::timeout(Duration::from_secs(20), hearing).await;
        received.expect("a report in time")
    }
}

/// Returns a worker that knows only the follower controller, and the leader.
async fn worker_and_leader(dir: &std::path::Path) -> (Worker, LeaderHandle, VersionKey) {
    fake_runtimes(&dir.join("runtimes"));
    let package = zip_of(&[("app.py", b"print('hello')")]);
    let (key, mut version) = version("f", 1);
    version.code = code_of(&package);
    let (received, mut reports) = mpsc::channel(64);
    let played = FakeController {
        leader_addr: String::new(),
        function: encode_function(&function("f", version)),
        package,
        received,
        order_sender: Arc::default(),
    };
    let order_sender = Arc::clone(&played.order_sender);
    let leader_addr = serve(played.clone()).await;
    let follower_addr = serve(FakeController {
        leader_addr,
        ..played
    })
    .await;
    let options = Options {
        cluster_id: "c".into(),
        node_id: 7,
        listen: "127.0.0.1:0".into(),
        admin_listen: "127.0.0.1:0".into(),
        data_dir: dir.join("data"),
        runtimes_dir: dir.join("runtimes"),
        controllers: vec![follower_addr],
        ..Options::default()
    };
    let driver = Arc::new(FakeDriver::new(|_| async { ExitStatus::Exited(0) }));
    let worker = start(options, NodeEnv::system(), driver).await.unwrap();
    let first = tokio::time::timeout(Duration::from_secs(20), reports.recv()).await;
    let Some(Report::Register(register)) = first.unwrap() else {
        panic!("the first report is a registration");
    };
    assert_eq!(
        (register.node_id, register.incarnation),
        (7, worker.incarnation.0)
    );
    assert_eq!(register.addr, worker.addr.to_string());
    assert_eq!(register.runtimes, ["fake"]);
    let order_sender = order_sender.lock().clone().unwrap();
    let leader = LeaderHandle {
        order_sender,
        received: reports,
    };
    let registered = pb::RegisterReply {
        lease_ms: 30_000,
        restore_id: String::new(),
    };
    leader.send(Order::RegisterReply(registered)).await;
    (worker, leader, key)
}

fn session(report: Report) -> Option<u64> {
    match report {
        Report::Heartbeat(beat) => Some(beat.session),
        _ => None,
    }
}

fn shrink_response(report: Report) -> Option<(u32, u64)> {
    match report {
        Report::ShrinkReply(response) => Some((response.permits, response.base_sequence)),
        _ => None,
    }
}

#[tokio::test]
async fn a_worker_finds_the_leader_and_returns_its_permits_at_the_end() {
    let dir = tempfile::tempdir().unwrap();
    let (worker, mut leader, _) = worker_and_leader(dir.path()).await;
    let session = leader.next_report(session).await;
    let incarnation = worker.incarnation.0;
    let pool = Some(pb::Pool {
        account: ACCOUNT.into(),
        function: String::new(),
    });
    let grant = pb::Grant {
        pool: pool.clone(),
        permits: 3,
        sequence: 5,
        incarnation,
        session,
    };
    leader.send(Order::Grant(grant)).await;
    let taken = |r| {
        if let Report::GrantAck(t) = r {
            Some(t.sequence)
        } else {
            None
        }
    };
    assert_eq!(leader.next_report(taken).await, 5);
    assert!(worker.engine.gates.holds_grants());
    let shrink = pb::Shrink {
        pool,
        permits: 1,
        base_sequence: 5,
        incarnation,
        session,
    };
    leader.send(Order::Shrink(shrink)).await;
    assert_eq!(leader.next_report(shrink_response).await, (1, 5));
    worker.shutdown().await;
    // On shutdown the worker reports that it is draining and returns its permits, without being
    // asked.
    let mut is_draining = false;
    let returned = loop {
        match leader.next_report(Some).await {
            Report::Heartbeat(beat) => is_draining = beat.draining,
            Report::Departure(departure) => break departure.pools,
            _ => {}
        }
    };
    let returned = Vec::from_iter(returned.iter().map(|pool| (pool.ceiling, pool.in_flight)));
    assert_eq!((is_draining, returned), (true, vec![(0, 0)]));
}

/// A worker that was replaced by another process with the same id must not restart. It would
/// supersede the other process, which would restart too, and so on.
#[tokio::test]
async fn a_replaced_worker_restarts_unless_another_one_has_its_id() {
    for has_successor in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let (worker, leader, _) = worker_and_leader(dir.path()).await;
        let over = pb::Renewal {
            superseded: true,
            has_successor,
            ..pb::Renewal::default()
        };
        leader.send(Order::Renewal(over)).await;
        if has_successor {
            // Wait until the session's task has exited, so that no later health report can mark the
            // worker as failed.
            leader.order_sender.closed().await;
            let failed = futures::FutureExt::now_or_never(worker.failed());
            assert_eq!(failed, None);
        } else {
            let failed = tokio::time::timeout(Duration::from_secs(20), worker.failed()).await;
            assert!(failed.unwrap().starts_with("session: "));
        }
        worker.shutdown().await;
    }
}

#[tokio::test]
async fn code_is_prepared_when_the_leader_asks() {
    let dir = tempfile::tempdir().unwrap();
    let (worker, mut leader, key) = worker_and_leader(dir.path()).await;
    let prepare = pb::Prepare {
        account: ACCOUNT.into(),
        function: "f".into(),
        version: "$LATEST".into(),
        generation: 1,
    };
    leader.send(Order::Prepare(prepare)).await;
    let prepared = |r| {
        if let Report::PrepareReply(p) = r {
            Some(p)
        } else {
            None
        }
    };
    let prepared = leader.next_report(prepared).await;
    assert!(prepared.ok, "{prepared:?}");
    assert!(worker.engine.sources.catalog.contains(&key));
    worker.shutdown().await;
}

#[tokio::test]
async fn rules_of_log_groups_are_the_controllers() {
    let dir = tempfile::tempdir().unwrap();
    let (worker, _leader, _) = worker_and_leader(dir.path()).await;
    let store = worker.engine.logs.store().unwrap();
    let (account, group) = (ACCOUNT.parse().unwrap(), "g".parse().unwrap());
    let event = hearth_logstore::NewEvent {
        timestamp_ms: 1,
        message: b"x",
    };
    let started = store.groups_started();
    store.append(&account, &group, &"s".parse().unwrap(), &[event]);
    store.flushed().await;
    assert_eq!(store.groups_started(), started + 1);
    // Within a second the worker fetches the new group's rule from the controllers, and then
    // deletes the group's events.
    let deleted = async {
        while !store.groups_all().is_empty() {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(20), deleted)
        .await
        .expect("the group goes");
    worker.shutdown().await;
}
