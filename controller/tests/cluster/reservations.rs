//! Tests of the memory that the leader has workers hold back for reserved concurrency.

use hearth_core::control::{ControlReply, ControlRequest};
use hearth_node::clock::{Clock, SystemClock};
use hearth_node::config::HumanDuration;
use hearth_proto::internal::v1 as pb;

use crate::harness::{Cluster, account, create, delete, reserve, until};
use crate::scripted_worker::ScriptedWorker;

/// Waits until the latest lists of the workers have so many sandboxes together.
async fn wait_for_sandboxes(workers: &[&ScriptedWorker], expected: u32) {
    until("the reserved sandboxes", async || {
        let lists = workers
            .iter()
            .map(|w| w.known().reservations.last().cloned());
        let lists: Vec<_> = lists.collect::<Option<_>>()?;
        let sandboxes: u32 = lists.iter().flatten().map(|one| one.sandboxes).sum();
        (sandboxes == expected).then_some(())
    })
    .await;
}

fn measure(worker: &ScriptedWorker, sandbox_mib: u32) {
    let functions = vec![pb::MeasuredCharge {
        account: account().to_string(),
        function: "f".to_owned(),
        sandbox_mib,
    }];
    worker.known().charges = Some(pb::MeasuredCharges { functions });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reservations_follow_functions_workers_and_charges() {
    let cluster = Cluster::start(3).await;
    let id = cluster.follower().await;
    let first = ScriptedWorker::start(&cluster, 11, 1).await;
    cluster.function(id, &create("f")).await;
    cluster.execute(id, &reserve("f", Some(100))).await.unwrap();
    wait_for_sandboxes(&[&first], 2_048 / 128).await;
    until("a follower reports the shortage", async || {
        let request = ControlRequest::ListUnbackedReservations { account: None };
        let reply = cluster.execute(id, &request).await;
        matches!(reply, Ok(ControlReply::UnbackedReservations(Some(all))) if all[0].backed == 16)
            .then_some(())
    })
    .await;

    let second = ScriptedWorker::start(&cluster, 12, 1).await;
    measure(&first, 32);
    measure(&second, 64);
    wait_for_sandboxes(&[&first, &second], 2 * 2_048 / 64).await;
    drop(second);
    wait_for_sandboxes(&[&first], 2_048 / 32).await;
    cluster.execute(id, &delete("f")).await.unwrap();
    wait_for_sandboxes(&[&first], 0).await;
}

/// Only the late worker has measured the function, so a plan without it would differ.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_leader_changes_no_list_while_workers_reconnect() {
    let mut cluster = Cluster::start_with(3, |options| {
        options.workers.silent_after = HumanDuration::from_secs(20);
    })
    .await;
    let early = ScriptedWorker::start(&cluster, 11, 1).await;
    let late = ScriptedWorker::start(&cluster, 12, 1).await;
    measure(&late, 64);
    cluster.function(1, &create("f")).await;
    cluster.execute(1, &reserve("f", Some(40))).await.unwrap();
    wait_for_sandboxes(&[&early, &late], 40).await;
    let before = [&early, &late].map(|w| std::mem::take(&mut w.known().reservations).pop());

    late.known().is_paused = true;
    let dead = cluster.leader().await;
    cluster.kill(dead);
    let connected_at = until("a session with the new leader", async || {
        let is_connected = early.known().leader.is_some_and(|id| id != dead);
        is_connected.then(|| SystemClock.monotonic_ms())
    })
    .await;
    until("two ticks of the new leader", async || {
        (early.known().heard_at.0 > connected_at + 2_000).then_some(())
    })
    .await;
    late.known().is_paused = false;
    wait_for_sandboxes(&[&early, &late], 40).await;
    for (worker, before) in [early, late].iter().zip(before) {
        let lists = worker.known().reservations.clone();
        assert!(
            lists.iter().all(|list| Some(list) == before.as_ref()),
            "{lists:?}"
        );
    }
}
