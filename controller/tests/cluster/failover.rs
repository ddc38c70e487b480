//! Tests of leaders that die or leave.

use hearth_core::control::{ControlReply, ControlRequest};
use hearth_proto::internal::v1 as pb;
use pb::need_capacity_reply::Outcome;

use crate::harness::{Cluster, account, create, get, reserve, until};
use crate::scripted_worker::ScriptedWorker;
use crate::workers::{active, need, reserved_pool};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_writes_and_sessions_survive_a_leaders_death() {
    let mut cluster = Cluster::start(3).await;
    let worker = ScriptedWorker::start(&cluster, 11, 1).await;
    let dead = until("a session with the leader", async || {
        let leader = cluster.leader().await;
        (worker.known().leader == Some(leader)).then_some(leader)
    })
    .await;
    let names: Vec<String> = (0..20).map(|i| format!("f{i}")).collect();
    for name in &names {
        cluster.function(dead, &create(name)).await;
    }
    active(&cluster, dead, "f0").await;
    cluster.function(dead, &reserve("f0", Some(3))).await;
    let pool = reserved_pool("f0");
    until("a permit", async || {
        need(&cluster, dead, "f0", 1, &[]).await;
        (worker.ceiling(&pool) > 0).then_some(())
    })
    .await;

    cluster.kill(dead);
    let follower = cluster.follower().await;
    for name in &names {
        cluster.function(follower, &get(name)).await;
    }
    assert!(worker.acquire(&pool), "permits outlive the leader");
    until("a session with the new leader", async || {
        // Look up the leader again, because a busy host may have caused another election.
        let leader = cluster.leader().await;
        (worker.known().leader == Some(leader)).then_some(())
    })
    .await;
    for name in &names {
        active(&cluster, follower, name).await;
    }
    // The new leader keeps the current grants, and grants no more than the limit.
    until("every permit", async || {
        let response = need(&cluster, follower, "f0", 3, &[]).await;
        let has_all = response.outcome() == Outcome::Granted && worker.ceiling(&pool) == 3;
        has_all.then_some(())
    })
    .await;
    assert!(worker.acquire(&pool) && worker.acquire(&pool));
    assert!(!worker.acquire(&pool));

    cluster.start_node(dead, true).await;
    for name in &names {
        cluster.function(dead, &get(name)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopped_leader_hands_over_and_returns_with_its_data() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    cluster.function(leader, &create("f")).await;
    cluster.stop(leader).await;
    let next = cluster.leader().await;
    assert_ne!(next, leader);
    cluster.function(next, &get("f")).await;
    cluster.start_node(leader, true).await;
    cluster.function(leader, &get("f")).await;
}

/// A leader that has lost its majority still believes that it leads. It must fail capacity requests
/// as unavailable, because gateways try the next controller only after such an error.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_without_a_majority_soon_says_nothing_of_capacity() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let response = need(&cluster, leader, "made-elsewhere", 1, &[]).await;
    assert_eq!(response.outcome(), Outcome::NotFound);
    for other in (1..=3).filter(|id| *id != leader) {
        cluster.kill(other);
    }
    let request = pb::NeedCapacityRequest {
        gateway_id: 5,
        account: account().as_str().into(),
        function: "made-elsewhere".into(),
        missing_permits: 1,
        ..pb::NeedCapacityRequest::default()
    };
    until("no answer about capacity", async || {
        let response = cluster.control(leader).need_capacity(request.clone()).await;
        let is_unavailable = |status: tonic::Status| status.code() == tonic::Code::Unavailable;
        response.is_err_and(is_unavailable).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_controller_keeps_its_data_after_a_restart() {
    let mut cluster = Cluster::start(1).await;
    cluster.function(1, &create("f")).await;
    cluster
        .admin(1)
        .snapshot(hearth_proto::internal::v1::SnapshotRequest {})
        .await
        .unwrap();
    cluster.function(1, &create("g")).await;
    cluster.stop(1).await;
    cluster.start_node(1, true).await;
    cluster.leader().await;
    for name in ["f", "g"] {
        cluster.function(1, &get(name)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_names_every_node_and_who_is_there() {
    let mut cluster = Cluster::start(3).await;
    let _worker = ScriptedWorker::start(&cluster, 11, 1).await;
    let leader = cluster.leader().await;
    let followers: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
    cluster.kill(followers[0]);
    // Poll for the status, because on a busy host a live controller may respond late, or the leader
    // may change.
    until("the status of those who are there", async || {
        let reply = cluster
            .execute(followers[1], &ControlRequest::ClusterStatus)
            .await;
        let summary = match reply {
            Ok(ControlReply::Cluster(summary)) => summary,
            other => panic!("{other:?}"),
        };
        let nodes = &summary.nodes;
        let is_alive = |id: u64| nodes.iter().any(|n| n.id == id && n.alive);
        assert!(!is_alive(followers[0]));
        let is_named = nodes.iter().any(|n| n.id == followers[0]);
        let are_alive = is_alive(leader) && is_alive(followers[1]) && is_alive(11);
        let mut workers = nodes.iter().filter(|n| n.role == "worker");
        let has_memory = workers.any(|n| n.free_memory_mib == 4_096);
        let is_led = summary.leader == Some(cluster.leader().await);
        (is_named && are_alive && has_memory && is_led).then_some(())
    })
    .await;
}
