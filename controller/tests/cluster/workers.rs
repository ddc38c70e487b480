//! Tests of sessions, preparation and capacity with scripted workers.

use std::sync::Arc;
use std::time::Duration;

use hearth_core::control::{ControlReply, ControlRequest};
use hearth_core::function::{State, UpdateStatus};
use hearth_core::ids::PoolKey;
use hearth_node::clock::{Clock, SystemClock};
use hearth_node::config::HumanDuration;
use hearth_proto::internal::v1 as pb;
use pb::need_capacity_reply::Outcome;

use crate::harness::{Cluster, account, code, create, get, reserve, until, update_code};
use crate::scripted_worker::ScriptedWorker;

pub(crate) fn reserved_pool(name: &str) -> PoolKey {
    PoolKey {
        account: account(),
        function: Some(name.parse().unwrap()),
        provisioned: None,
    }
}

pub(crate) async fn active(cluster: &Cluster, id: u64, name: &str) {
    until("an active function", async || {
        let function = cluster.function(id, &get(name)).await;
        (function.state == State::Active).then_some(())
    })
    .await;
}

/// Creates an active function with reserved concurrency, and returns its pool.
async fn create_reserved(cluster: &Cluster, name: &str, reserved: u32) -> PoolKey {
    cluster.function(1, &create(name)).await;
    active(cluster, 1, name).await;
    cluster.function(1, &reserve(name, Some(reserved))).await;
    reserved_pool(name)
}

/// Requests permits for the function `f` until the worker holds that many.
async fn request_until_granted(cluster: &Cluster, worker: &ScriptedWorker, permits: u32) {
    until("the grant", async || {
        need(cluster, 1, "f", permits, &[]).await;
        (worker.ceiling(&reserved_pool("f")) == permits).then_some(())
    })
    .await;
}

pub(crate) async fn need(
    cluster: &Cluster,
    id: u64,
    name: &str,
    expected: u32,
    rejected_by: &[u64],
) -> pb::NeedCapacityReply {
    let request = pb::NeedCapacityRequest {
        version: String::new(),
        gateway_id: 5,
        account: account().as_str().into(),
        function: name.into(),
        missing_permits: expected,
        rejected_by: rejected_by.to_vec(),
        ejected: Vec::new(),
        ..pb::NeedCapacityRequest::default()
    };
    request_capacity(cluster, id, request).await
}

async fn request_capacity(
    cluster: &Cluster,
    id: u64,
    request: pb::NeedCapacityRequest,
) -> pb::NeedCapacityReply {
    until("an answer about capacity", async || {
        // The request may fail while the leader changes.
        let response = cluster.control(id).need_capacity(request.clone()).await;
        response.ok().map(tonic::Response::into_inner)
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn functions_and_updates_become_active_once_prepared() {
    let cluster = Cluster::start(3).await;
    let follower = cluster.follower().await;
    cluster.function(follower, &create("f")).await;
    let worker = ScriptedWorker::start(&cluster, 11, 1).await;
    active(&cluster, follower, "f").await;
    assert_eq!(worker.known().prepared[0].function, "f");

    // Make the worker ignore `Prepare` orders, so that the update stays in progress.
    worker.known().prepare_result = None;
    let updating = cluster.function(follower, &update_code("f", 2)).await;
    assert_eq!(updating.update, UpdateStatus::InProgress);
    let seen = cluster.function(follower, &get("f")).await;
    assert_eq!(seen.update, UpdateStatus::InProgress, "not settled at once");
    assert_eq!(seen.serving.unwrap().code, code(1));
    worker.known().prepare_result = Some(Ok(()));
    let settled = until("the update's end", async || {
        let function = cluster.function(follower, &get("f")).await;
        (function.update == UpdateStatus::Successful).then_some(function)
    })
    .await;
    assert_eq!(settled.serving.unwrap().code, code(2));
    assert_ne!(settled.latest.revision_id, updating.latest.revision_id);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_function_that_cannot_be_prepared_fails_with_the_workers_reason() {
    let cluster = Cluster::start(1).await;
    let worker = ScriptedWorker::start(&cluster, 11, 1).await;
    worker.known().prepare_result = Some(Err("not a zip".into()));
    cluster.function(1, &create("f")).await;
    let reason = until("a failure", async || {
        match cluster.function(1, &get("f")).await.state {
            State::Failed(reason) => Some(reason),
            State::Pending | State::Active => None,
        }
    })
    .await;
    assert_eq!(reason.code, "InvalidZipFileException");
    assert_eq!(reason.message, "not a zip");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn capacity_is_granted_up_to_the_limit_and_not_beyond() {
    let cluster = Cluster::start(3).await;
    let follower = cluster.follower().await;
    let worker = ScriptedWorker::start(&cluster, 11, 1).await;
    cluster.function(follower, &create("f")).await;
    active(&cluster, follower, "f").await;
    cluster.function(follower, &reserve("f", Some(2))).await;
    let pool = reserved_pool("f");

    let response = until("a live worker", async || {
        let response = need(&cluster, follower, "f", 2, &[]).await;
        (response.outcome() != Outcome::NoWorker).then_some(response)
    })
    .await;
    assert_eq!(response.outcome(), Outcome::Granted);
    assert_eq!(response.workers, [11]);
    assert_eq!(
        worker.ceiling(&pool),
        2,
        "granted means that the worker has it"
    );
    assert!(worker.acquire(&pool) && worker.acquire(&pool));
    assert!(!worker.acquire(&pool));

    let response = need(&cluster, follower, "f", 1, &[11]).await;
    assert_eq!(response.outcome(), Outcome::AtLimit);
    assert_eq!(
        response.reason,
        "ReservedFunctionConcurrentInvocationLimitExceeded"
    );
    let response = need(&cluster, follower, "missing", 1, &[]).await;
    assert_eq!(response.outcome(), Outcome::NotFound);
}

/// The gateway has ejected the overloaded worker that holds the only permit. The gateway must not
/// be throttled, because that permit is idle and can move to another worker.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_permit_moves_away_from_a_worker_that_does_not_keep_up() {
    let cluster = Cluster::start(1).await;
    let first = ScriptedWorker::start(&cluster, 11, 1).await;
    let pool = create_reserved(&cluster, "f", 1).await;
    request_until_granted(&cluster, &first, 1).await;
    let second = ScriptedWorker::start(&cluster, 12, 1).await;
    let request = pb::NeedCapacityRequest {
        version: String::new(),
        gateway_id: 5,
        account: account().as_str().into(),
        function: "f".into(),
        missing_permits: 1,
        rejected_by: vec![11],
        ejected: vec![11],
        ..pb::NeedCapacityRequest::default()
    };
    let response = until("a worker with a permit", async || {
        let response = request_capacity(&cluster, 1, request.clone()).await;
        (response.outcome() == Outcome::Granted).then_some(response)
    })
    .await;
    assert_eq!(response.workers, [12]);
    assert_eq!((first.ceiling(&pool), second.ceiling(&pool)), (0, 1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_only_permit_goes_to_the_preferred_worker_and_moves_only_for_an_idle_sandbox() {
    let cluster = Cluster::start(1).await;
    let first = ScriptedWorker::start(&cluster, 11, 1).await;
    let second = ScriptedWorker::start(&cluster, 12, 1).await;
    create_reserved(&cluster, "f", 1).await;
    for (preferred, only_preferred, holder) in [(12, false, 12), (11, false, 12), (11, true, 11)] {
        let request = pb::NeedCapacityRequest {
            gateway_id: 5,
            account: account().as_str().into(),
            function: "f".into(),
            missing_permits: 1,
            preferred: vec![preferred],
            only_preferred,
            ..pb::NeedCapacityRequest::default()
        };
        let response = request_capacity(&cluster, 1, request).await;
        assert_eq!(response.workers, [holder], "{preferred} {only_preferred}");
    }
    let pool = reserved_pool("f");
    assert_eq!((first.ceiling(&pool), second.ceiling(&pool)), (1, 0));
}

/// A worker reports that it has released an idle permit, and capacity requests keep arriving before
/// that release is committed. No gateway may be throttled, because the permit is not in use.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_permit_on_its_way_to_another_worker_is_waited_for() {
    let cluster = Cluster::start_with(1, |options| {
        options.workers.silent_after = hearth_node::config::HumanDuration::from_secs(10);
    })
    .await;
    let first = ScriptedWorker::start(&cluster, 11, 1).await;
    let second = ScriptedWorker::start(&cluster, 12, 1).await;
    for name in ["f", "g", "h"] {
        let pool = create_reserved(&cluster, name, 1).await;
        let holder = until("the permit at a worker", async || {
            need(&cluster, 1, name, 1, &[]).await;
            let mut workers = [(11, &first), (12, &second)].into_iter();
            workers.find_map(|(id, worker)| (worker.ceiling(&pool) == 1).then_some(id))
        })
        .await;
        let request = pb::NeedCapacityRequest {
            gateway_id: 5,
            account: account().as_str().into(),
            function: name.into(),
            missing_permits: 1,
            rejected_by: vec![holder],
            ejected: vec![holder],
            ..pb::NeedCapacityRequest::default()
        };
        let pending = (0..100).map(async |turn| {
            tokio::time::sleep(Duration::from_millis(turn)).await;
            request_capacity(&cluster, 1, request.clone())
                .await
                .outcome()
        });
        let outcomes = futures::future::join_all(pending).await;
        assert!(!outcomes.contains(&Outcome::AtLimit), "{outcomes:?}");
        let other = if holder == 11 { &second } else { &first };
        until("the permit at the other worker", async || {
            request_capacity(&cluster, 1, request.clone()).await;
            (other.ceiling(&pool) == 1).then_some(())
        })
        .await;
    }
}

/// The worker rejects invocations until its grant arrives. That must not count as a used permit.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_grant_that_has_not_arrived_is_waited_for() {
    let cluster = Cluster::start_with(1, |options| {
        options.workers.silent_after = HumanDuration::from_secs(10);
    })
    .await;
    let worker = ScriptedWorker::start(&cluster, 11, 1).await;
    create_reserved(&cluster, "f", 1).await;
    worker.known().ignored_grants = Some(0);
    let is_resent = until("the grant is sent again", async || {
        (worker.known().ignored_grants > Some(1)).then_some(())
    });
    tokio::select! {
        response = need(&cluster, 1, "f", 1, &[11]) => panic!("{response:?}"),
        () = is_resent => {}
    }
    worker.known().ignored_grants = None;
    assert_eq!(need(&cluster, 1, "f", 1, &[]).await.workers, [11]);
    assert_eq!(worker.ceiling(&reserved_pool("f")), 1);
}

/// The worker with the only permit has just lost its connection. The permit may be idle, so no
/// gateway may be throttled before the worker has had time to reconnect.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_holder_that_lost_its_connection_is_waited_for() {
    let cluster = Cluster::start_with(1, |options| {
        options.workers.silent_after = HumanDuration::from_secs(10);
    })
    .await;
    let worker = ScriptedWorker::start(&cluster, 11, 1).await;
    create_reserved(&cluster, "f", 1).await;
    request_until_granted(&cluster, &worker, 1).await;
    let page = cluster.admin_page(1, "/metrics").await;
    assert!(page.contains("hearth_workers_in_session 1"), "{page}");
    drop(worker);
    until("the end of the session", async || {
        let page = cluster.admin_page(1, "/metrics").await;
        page.contains("hearth_workers_in_session 0").then_some(())
    })
    .await;
    let mut question = Box::pin(need(&cluster, 1, "f", 1, &[]));
    let early = tokio::time::timeout(Duration::from_millis(100), &mut question).await;
    assert!(early.is_err(), "{early:?}");
    let _back = ScriptedWorker::start(&cluster, 11, 1).await;
    assert_eq!(question.await.outcome(), Outcome::Granted);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pool_is_spread_over_two_workers() {
    let cluster = Cluster::start(1).await;
    let workers = [
        ScriptedWorker::start(&cluster, 11, 1).await,
        ScriptedWorker::start(&cluster, 12, 1).await,
    ];
    let pool = create_reserved(&cluster, "f", 10).await;
    until("both workers with permits", async || {
        let response = need(&cluster, 1, "f", 4, &[]).await;
        let has_both = workers.iter().all(|w| w.ceiling(&pool) > 0);
        (response.outcome() == Outcome::Granted && has_both).then_some(())
    })
    .await;
    let sum: u32 = workers.iter().map(|w| w.ceiling(&pool)).sum();
    assert!(sum <= 10, "{sum}");
}

/// When a limit is lowered, the worker returns idle permits at once, and permits in use when they
/// become idle.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lowered_limit_is_asked_back_from_the_worker() {
    let cluster = Cluster::start(1).await;
    let worker = ScriptedWorker::start(&cluster, 11, 1).await;
    let pool = create_reserved(&cluster, "f", 8).await;
    request_until_granted(&cluster, &worker, 8).await;
    assert!(worker.acquire(&pool));
    cluster.function(1, &reserve("f", Some(3))).await;
    until("the lower ceiling", async || {
        (worker.ceiling(&pool) == 3).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_older_incarnation_of_a_worker_is_sent_away_for_good() {
    let cluster = Cluster::start(1).await;
    let new = ScriptedWorker::start(&cluster, 11, 5).await;
    let old = ScriptedWorker::start(&cluster, 11, 4).await;
    assert!(old.known().is_superseded);
    assert!(old.known().has_successor, "so it must not come back");
    assert_eq!(new.known().leader, Some(1));
}

/// The operator's command frees the permits of the dead worker at once.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forgotten_workers_permits_go_to_another() {
    let cluster = Cluster::start(1).await;
    let dead = ScriptedWorker::start(&cluster, 11, 1).await;
    let pool = create_reserved(&cluster, "f", 1).await;
    request_until_granted(&cluster, &dead, 1).await;
    drop(dead);
    let living = ScriptedWorker::start(&cluster, 12, 1).await;
    let response = tokio::time::timeout(Duration::from_secs(10), need(&cluster, 1, "f", 1, &[11]));
    assert_eq!(response.await.unwrap().outcome(), Outcome::AtLimit);
    let forget = pb::ForgetWorkerRequest {
        id: 11,
        force: true,
    };
    cluster.admin(1).forget_worker(forget).await.unwrap();
    until("the permit at the living worker", async || {
        need(&cluster, 1, "f", 1, &[11]).await;
        (living.ceiling(&pool) == 1).then_some(())
    })
    .await;
}

/// A worker that stops gracefully releases its permits before its session ends, so the leader need
/// not wait for its lease to expire. That includes a grant which has not reached the worker.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_permits_of_a_worker_that_leaves_go_to_another_at_once() {
    let cluster = Cluster::start(1).await;
    let first = ScriptedWorker::start(&cluster, 11, 1).await;
    let mut request = create("f");
    if let ControlRequest::CreateFunction { config, .. } = &mut request {
        config.timeout_s = 900;
    }
    cluster.function(1, &request).await;
    active(&cluster, 1, "f").await;
    cluster.function(1, &reserve("f", Some(1))).await;
    request_until_granted(&cluster, &first, 1).await;
    first.leave().await;

    let second = ScriptedWorker::start(&cluster, 12, 1).await;
    second.known().ignored_grants = Some(0);
    let is_missed = until("a grant that the worker misses", async || {
        (second.known().ignored_grants > Some(0)).then_some(())
    });
    tokio::select! {
        () = request_until_granted(&cluster, &second, 1) => panic!("the worker ignores grants"),
        () = is_missed => {}
    }
    second.leave().await;

    // Regression test: an order to a closed connection made the leader discard its queued reports.
    // That needs an order at the right moment, so several workers try.
    for id in 13..33 {
        let next = ScriptedWorker::start(&cluster, id, 1).await;
        request_until_granted(&cluster, &next, 1).await;
        next.leave().await;
    }
}

/// A silent worker's permits are reclaimed too, but only when it can no longer be using them: after
/// its lease (TTL_w) and the longest function timeout have passed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_silent_workers_permits_go_to_another_when_it_must_have_stopped() {
    const TTL_MS: u64 = 800;
    let cluster = Cluster::start_with(1, |options| {
        options.workers.silent_after = HumanDuration::from_millis(400);
        options.workers.lease = HumanDuration::from_millis(TTL_MS);
        options.workers.margin = HumanDuration::from_millis(100);
    })
    .await;
    let silent = ScriptedWorker::start_with(&cluster, 11, 1, TTL_MS).await;
    let mut request = create("f");
    if let ControlRequest::CreateFunction { config, .. } = &mut request {
        config.timeout_s = 1;
    }
    cluster.function(1, &request).await;
    active(&cluster, 1, "f").await;
    cluster.function(1, &reserve("f", Some(1))).await;
    let pool = reserved_pool("f");
    request_until_granted(&cluster, &silent, 1).await;
    let known = Arc::clone(&silent.known);
    drop(silent);
    let living = ScriptedWorker::start_with(&cluster, 12, 1, TTL_MS).await;
    until("the permit at the living worker", async || {
        need(&cluster, 1, "f", 1, &[11]).await;
        (living.ceiling(&pool) == 1).then_some(())
    })
    .await;
    // Measure from the last acknowledged heartbeat, because on a busy host the worker may have
    // fallen silent before it was stopped.
    let heard_at = known.lock().heard_at;
    let waited = SystemClock.monotonic_ms() - heard_at.0;
    assert!(waited >= TTL_MS + 1_000, "{waited} ms");
    assert!(!ScriptedWorker::acquire_of(&known, &pool), "it is fenced");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn readiness_and_metrics_tell_of_consensus() {
    let cluster = Cluster::start(1).await;
    until("readiness", async || {
        let page = cluster.admin_page(1, "/readyz").await;
        page.starts_with("HTTP/1.1 200").then_some(())
    })
    .await;
    until("the leader's gauge", async || {
        let page = cluster.admin_page(1, "/metrics").await;
        page.contains("hearth_raft_is_leader 1").then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_silent_worker_is_forgotten_unless_it_holds_permits() {
    let cluster = Cluster::start_with(1, |options| {
        options.workers.silent_after = HumanDuration::from_millis(400);
        options.workers.forget_after = HumanDuration::from_secs(2);
    })
    .await;
    let busy = ScriptedWorker::start(&cluster, 11, 1).await;
    create_reserved(&cluster, "f", 1).await;
    request_until_granted(&cluster, &busy, 1).await;
    drop(busy);
    drop(ScriptedWorker::start(&cluster, 12, 1).await);
    let workers = async || {
        let reply = cluster.execute(1, &ControlRequest::ClusterStatus).await;
        let Ok(ControlReply::Cluster(summary)) = reply else {
            panic!("{reply:?}");
        };
        let workers = summary.nodes.iter().filter(|node| node.role == "worker");
        Vec::from_iter(workers.map(|node| node.id))
    };
    until("the removal of the idle worker", async || {
        (workers().await == [11]).then_some(())
    })
    .await;
    let _returned = ScriptedWorker::start(&cluster, 12, 2).await;
    assert_eq!(workers().await, [11, 12]);
}
