//! Tests of a worker's reports to its leader, and of their timing. The tests simulate the leader.

use futures::stream;
use hearth_node::NodeEnv;
use hearth_node::grpc::{ChannelOptions, ClusterIdentity};

use super::*;
use crate::test_support::ACCOUNT;
use crate::worker::Worker;
use crate::worker::tests::lone_worker;

fn search(worker: &Worker) -> LeaderSearch {
    let seams = NodeEnv::system();
    let health = Health::new(Arc::clone(&seams.clock));
    let (options, identity) = (ChannelOptions::default(), ClusterIdentity::unknown());
    LeaderSearch {
        engine: Arc::clone(&worker.engine),
        controllers: Controllers::new(Vec::new(), seams, options, identity),
        facts: WorkerInfo {
            node_id: 7,
            addr: String::new(),
            memory_mib: 1_000,
            labels: BTreeMap::new(),
            lease_ms: 30_000,
        },
        health,
    }
}

fn said(order: Order) -> Result<pb::WorkerOrder, Status> {
    Ok(pb::WorkerOrder { order: Some(order) })
}

fn registered() -> Order {
    Order::Registered(pb::Registered { lease_ms: 30_000 })
}

/// Without this, a leader would give no permits to a new worker for half a second. A new leader
/// would give none to any worker. It would also keep giving permits to a worker that is about to
/// leave.
#[tokio::test]
async fn a_leader_hears_a_worker_at_once_when_it_begins_and_when_it_ends() {
    let (worker, _, _dir) = lone_worker().await;
    let search = search(&worker);
    let (reports, mut heard) = mpsc::channel(REPORTS);
    let orders = stream::iter([said(registered())]).chain(stream::pending());
    let token = CancellationToken::new();
    let following = search.follow("leader", orders, reports, Vec::new(), &token);
    let mut following = std::pin::pin!(following);
    for is_ending in [false, true] {
        if is_ending {
            worker.engine.work.stopping.cancel();
        }
        let report = tokio::select! {
            biased;
            ended = &mut following => panic!("{ended:?}"),
            report = heard.recv() => report.unwrap().report,
            () = tokio::time::sleep(HEARTBEAT * 3 / 4) => panic!("ending: {is_ending}"),
        };
        assert!(matches!(report, Some(Report::Heartbeat(_))), "{report:?}");
    }
}

/// No other worker could have these permits for as long as an invocation may last.
#[tokio::test]
async fn permits_that_arrive_just_before_the_end_are_returned_too() {
    let (worker, _, _dir) = lone_worker().await;
    let search = search(&worker);
    let grant = pb::Grant {
        pool: Some(pb::Pool {
            account: ACCOUNT.into(),
            function: "g".into(),
        }),
        permits: 3,
        sequence: 5,
        incarnation: worker.incarnation.0,
        session: worker.engine.gates.renewal().session,
    };
    let (say, orders) = mpsc::channel(2);
    for order in [registered(), Order::Grant(grant)] {
        say.try_send(said(order)).unwrap();
    }
    let (reports, mut heard) = mpsc::channel::<pb::WorkerReport>(REPORTS);
    let leader = async {
        let mut given_back = Vec::new();
        while let Some(report) = heard.recv().await {
            if let Some(Report::ShrinkAnswer(response)) = report.report {
                given_back.push((response.permits, response.base_sequence));
            }
        }
        // The leader closes its order stream when the worker closes its report stream.
        drop(say);
        given_back
    };
    let token = CancellationToken::new();
    token.cancel();
    let orders = ReceiverStream::new(orders);
    let following = search.follow("leader", orders, reports, Vec::new(), &token);
    let (ended, given_back) = tokio::join!(following, leader);
    assert_eq!(ended, SessionEnd::Left);
    assert!(given_back.contains(&(0, 5)), "{given_back:?}");
}
