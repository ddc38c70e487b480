//! Tests of the invoke path through real connections.

use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use super::cluster::{cluster, cluster_with};
use super::worker::FakeWorker;

fn worker(permits: u32, warm: &[(&'static str, u32)]) -> FakeWorker {
    FakeWorker::new(1, permits, warm)
}

#[tokio::test]
async fn warm_invocation_asks_no_controller() {
    let cluster = cluster(&["echo"], vec![worker(9, &[("echo", 1)])], Some(9)).await;
    for _ in 0..3 {
        let response = cluster.invoke("echo", "{\"a\":1}").await;
        assert_eq!(
            (response.status, &response.body[..]),
            (200, &b"{\"a\":1}"[..])
        );
        assert_eq!(response.header("x-amz-executed-version"), "$LATEST");
        assert_eq!(response.header("content-type"), "application/json");
        assert_eq!(response.header("x-amzn-requestid").len(), 36);
        assert_eq!(response.headers.get_all("date").iter().count(), 1);
    }
    let controller = &cluster.controller;
    assert_eq!(
        (
            controller.capacity_requests.load(SeqCst),
            controller.gets.load(SeqCst)
        ),
        (0, 0)
    );
    cluster.gateway.shutdown().await;
}

#[tokio::test]
async fn cold_start_gets_permits_then_a_sandbox_and_binds_late() {
    let cluster = cluster(&["echo"], vec![worker(0, &[])], Some(5)).await;
    let responses = futures::future::join_all((0..4).map(|_| cluster.invoke("echo", "1"))).await;
    assert!(responses.iter().all(|response| response.status == 200));
    assert!(cluster.controller.capacity_requests.load(SeqCst) >= 1);
    let seen = cluster.worker(0).seen.lock();
    let started: u32 = seen.starts.iter().sum();
    assert!((1..=4).contains(&started), "{seen:?}");
}

#[tokio::test]
async fn rejection_goes_to_the_next_candidate() {
    let workers = vec![
        FakeWorker::new(1, 9, &[("picky", 5)]),
        FakeWorker::new(2, 9, &[("picky", 1)]),
    ];
    let cluster = cluster(&["picky"], workers, Some(9)).await;
    for _ in 0..4 {
        assert_eq!(cluster.invoke("picky", "1").await.status, 200);
    }
}

#[tokio::test]
async fn at_the_limit_the_response_is_awss_throttle_and_is_remembered() {
    let cluster = cluster(&["no-permit"], vec![worker(1, &[("no-permit", 1)])], None).await;
    for _ in 0..3 {
        let response = cluster.invoke("no-permit", "1").await;
        assert_eq!(
            (response.status, response.header("x-amzn-errortype")),
            (429, "TooManyRequestsException")
        );
        assert_eq!(
            response.json(),
            serde_json::json!({
                "Reason": "ConcurrentInvocationLimitExceeded",
                "Type": "User",
                "message": "Rate Exceeded.",
            })
        );
    }
    assert!(cluster.controller.capacity_requests.load(SeqCst) <= 3);
}

/// While the controllers have no leader, worker rejections do not fail an invocation. They count
/// only after a leader has responded.
#[tokio::test]
async fn without_a_leader_an_invocation_outlasts_rejections() {
    let worker = worker(9, &[("busy-at-first", 1)]);
    let cluster = cluster(&["busy-at-first"], vec![worker], Some(9)).await;
    cluster.controller.not_done.store(u32::MAX, SeqCst);
    let response = cluster.invoke("busy-at-first", "1").await;
    assert_eq!(response.status, 200);
}

/// A function counts as deleted only if the catalog says so, because a controller that does not
/// know the function may just be lagging.
#[tokio::test]
async fn only_the_catalog_decides_that_a_function_is_deleted() {
    let cluster = cluster(&["echo"], vec![worker(0, &[])], Some(5)).await;
    cluster.controller.unknown.store(1, SeqCst);
    assert_eq!(cluster.invoke("echo", "1").await.status, 200);
    assert_eq!(cluster.controller.unknown.load(SeqCst), 0, "it was asked");
}

#[tokio::test]
async fn an_invocation_that_was_taken_by_a_worker_that_died_is_not_repeated() {
    let cluster = cluster(&["dies"], vec![worker(9, &[("dies", 1)])], Some(9)).await;
    let response = cluster.invoke("dies", "1").await;
    assert_eq!(
        (response.status, response.header("x-amzn-errortype")),
        (500, "ServiceException")
    );
    assert_eq!(cluster.worker(0).seen.lock().invokes, 1);
}

#[tokio::test]
async fn invocations_not_begun_by_a_draining_worker_run_elsewhere() {
    let workers = vec![
        FakeWorker::new(1, 9, &[("leaves", 5)]),
        FakeWorker::new(2, 9, &[("leaves", 1)]),
    ];
    let cluster = cluster(&["leaves"], workers, Some(9)).await;
    for _ in 0..4 {
        assert_eq!(cluster.invoke("leaves", "1").await.status, 200);
    }
    assert!(cluster.worker(0).seen.lock().invokes >= 1);
}

#[tokio::test]
async fn large_payloads_go_in_pieces_both_ways() {
    let cluster = cluster(&["echo"], vec![worker(9, &[("echo", 9)])], Some(9)).await;
    let payload = format!("\"{}\"", "x".repeat(6_000_000));
    let (large, small) = tokio::join!(
        cluster.invoke("echo", payload.clone()),
        cluster.invoke("echo", "1")
    );
    assert_eq!((large.status, large.body.len()), (200, payload.len()));
    assert_eq!(small.status, 200);
    assert_eq!(cluster.worker(0).seen.lock().largest_piece, 65_536);
}

#[tokio::test]
async fn a_caller_that_goes_away_cancels_its_invocation() {
    let cluster = cluster(&["holds"], vec![worker(9, &[("holds", 1)])], Some(9)).await;
    let handed_over = async {
        while cluster.worker(0).seen.lock().invokes == 0 {
            tokio::task::yield_now().await;
        }
    };
    tokio::select! {
        response = cluster.invoke("holds", "1") => panic!("it never answers: {response:?}"),
        () = handed_over => {}
    }
    let cancelled = async {
        while cluster.worker(0).seen.lock().cancels == 0 {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(20), cancelled)
        .await
        .expect("cancelled in time");
}

#[tokio::test]
async fn waiting_without_a_sandbox_ends() {
    let mut worker = worker(9, &[]);
    worker.starts_work = false;
    let cluster = cluster_with(&["echo"], vec![worker], Some(9), |options| {
        options.queue_timeout = hearth_node::config::HumanDuration::from_millis(100);
    })
    .await;
    let response = cluster.invoke("echo", "1").await;
    assert_eq!(
        (response.status, response.header("x-amzn-errortype")),
        (503, "ServiceUnavailableException")
    );
    assert_eq!(response.header("retry-after"), "1");
}

/// The function is updated at the controller, but the gateway's catalog watch never receives the
/// update.
#[tokio::test]
async fn a_function_that_was_updated_is_invoked_though_the_catalog_does_not_say_so() {
    let mut worker = worker(9, &[]);
    worker.generation = 2;
    let cluster = cluster_with(&["echo"], vec![worker], Some(9), |options| {
        options.queue_timeout = hearth_node::config::HumanDuration::from_millis(5_000);
    })
    .await;
    let updated = crate::testing::function("echo", 2);
    let functions = &cluster.controller.functions;
    functions.lock().insert("echo".into(), updated);
    assert_eq!(cluster.invoke("echo", "1").await.status, 200);
}

#[tokio::test]
async fn errors_of_the_function_are_a_success_with_a_header() {
    let cluster = cluster(&["fails"], vec![worker(9, &[("fails", 1)])], Some(9)).await;
    let path = "/2015-03-31/functions/fails/invocations";
    let headers = [("x-amz-log-type", "Tail")];
    let response = cluster
        .send_with("POST", path, "1", &headers, super::cluster::SECRET)
        .await;
    assert_eq!(
        (response.status, response.header("x-amz-function-error")),
        (200, "Unhandled")
    );
    assert_eq!(response.header("x-amz-log-result"), "U1RBUlQK");
}

#[tokio::test]
async fn requests_in_flight_end_before_the_gateway_does() {
    let mut worker = worker(9, &[]);
    worker.starts_work = false;
    let cluster = cluster(&["echo"], vec![worker], Some(9)).await;
    let controller = std::sync::Arc::clone(&cluster.controller);
    let addr = cluster.gateway.addr;
    let invoked = async {
        let response = cluster.invoke("echo", "1").await;
        (response, cluster)
    };
    // The invocation waits for a sandbox, which is ready only after the shutdown of the gateway has
    // started.
    let waiting = async {
        while controller.workers[0].0.seen.lock().starts.is_empty() {
            tokio::task::yield_now().await;
        }
        controller.workers[0].0.set_idle("echo").await;
    };
    let ((response, cluster), ()) = tokio::join!(invoked, waiting);
    assert_eq!(response.status, 200);
    cluster.gateway.shutdown().await;
    assert!(
        tokio::net::TcpStream::connect(addr).await.is_err(),
        "the port is closed"
    );
}
