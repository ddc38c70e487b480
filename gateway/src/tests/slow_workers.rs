//! Tests of workers that stop responding. They get no more invocations, and the invocations that
//! they have are not retried.

use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use super::cluster::{Cluster, cluster};
use super::worker::FakeWorker;

/// A time that is much longer than the platform needs to notice a stopped worker.
const LONG: Duration = Duration::from_secs(60);

fn worker(id: u64, warm: &[(&'static str, u32)]) -> FakeWorker {
    let mut worker = FakeWorker::new(id, 9, warm);
    worker.heartbeats = true;
    worker
}

async fn pair(function: &'static str) -> Cluster {
    let workers = vec![worker(1, &[(function, 4)]), worker(2, &[(function, 4)])];
    let cluster = cluster(&[function], workers, Some(9)).await;
    // Both streams must be open and have sent their heartbeats.
    for index in [0, 1] {
        while cluster.worker(index).seen.lock().invokes == 0 {
            // These are more invocations than one worker has sandboxes. Of two equal workers
            // `pick_warm` picks the one with the lower id, so sequential invocations might never
            // reach the second worker.
            let several = (0..8).map(|_| cluster.invoke(function, "1"));
            for response in futures::future::join_all(several).await {
                assert_eq!(response.status, 200);
            }
        }
    }
    cluster
}

/// Invocations already sent to a worker wait for its response, as they may have started. Later
/// invocations do not wait for this worker.
#[tokio::test]
async fn a_stopped_worker_is_sent_nothing_more_and_what_it_has_is_not_repeated() {
    let cluster = pair("echo").await;
    cluster.worker(0).frozen.send_replace(true);
    let handed_over = futures::future::join_all((0..4).map(|_| cluster.invoke("echo", "1")));
    let later = async {
        let mut quick = 0;
        while quick < 20 {
            let response =
                tokio::time::timeout(Duration::from_millis(300), cluster.invoke("echo", "1"));
            quick = match response.await {
                Ok(response) if response.status == 200 => quick + 1,
                _ => 0,
            };
        }
        cluster.worker(0).frozen.send_replace(false);
    };
    let (responses, ()) = tokio::time::timeout(LONG, async { tokio::join!(handed_over, later) })
        .await
        .expect("the stopped worker is left alone");
    assert!(responses.iter().all(|response| response.status == 200));
}

#[tokio::test]
async fn a_worker_that_goes_on_gets_invocations_again() {
    let cluster = pair("echo").await;
    cluster.worker(0).frozen.send_replace(true);
    let handed_over = futures::future::join_all((0..4).map(|_| cluster.invoke("echo", "1")));
    let thaw = async {
        tokio::time::sleep(Duration::from_millis(700)).await;
        cluster.worker(0).frozen.send_replace(false);
    };
    let (responses, ()) = tokio::join!(handed_over, thaw);
    assert!(responses.iter().all(|response| response.status == 200));
    let back = async {
        loop {
            let before = cluster.worker(0).seen.lock().invokes;
            // Sequential invocations would all go to the worker with the most free sandboxes.
            let several = (0..8).map(|_| cluster.invoke("echo", "1"));
            for response in futures::future::join_all(several).await {
                assert_eq!(response.status, 200);
            }
            if cluster.worker(0).seen.lock().invokes > before + 1 {
                return;
            }
        }
    };
    tokio::time::timeout(LONG, back)
        .await
        .expect("it is sent to again");
}

#[tokio::test]
async fn invocations_taken_by_a_stopped_worker_are_not_repeated() {
    // The worker with the sandbox is also the first in the function's order.
    let workers = vec![worker(2, &[("stops-at-work", 1)]), worker(1, &[])];
    let cluster = cluster(&["stops-at-work"], workers, Some(9)).await;
    let waiting = tokio::time::timeout(
        Duration::from_millis(1_500),
        cluster.invoke("stops-at-work", "1"),
    );
    assert!(
        waiting.await.is_err(),
        "its outcome is the first worker's to tell"
    );
    assert_eq!(cluster.worker(1).seen.lock().invokes, 0);
}

#[tokio::test]
async fn the_only_worker_is_sent_to_however_slow_it_was() {
    let cluster = cluster(&["echo"], vec![worker(1, &[("echo", 4)])], Some(9)).await;
    assert_eq!(cluster.invoke("echo", "1").await.status, 200);
    cluster.worker(0).frozen.send_replace(true);
    let thaw = async {
        tokio::time::sleep(Duration::from_millis(700)).await;
        cluster.worker(0).frozen.send_replace(false);
    };
    let (response, ()) = tokio::join!(cluster.invoke("echo", "1"), thaw);
    assert_eq!(response.status, 200);
}

#[tokio::test]
async fn a_permit_on_a_worker_that_is_out_of_reach_is_asked_away() {
    let mut far = worker(1, &[]);
    far.out_of_reach = true;
    let near = FakeWorker::new(2, 0, &[]);
    let cluster = cluster(&["cold"], vec![far, near], Some(9)).await;
    let response = tokio::time::timeout(LONG, cluster.invoke("cold", "1"))
        .await
        .expect("the permit moves to a worker that is reached");
    assert_eq!(response.status, 200);
}

/// While a worker's disk stalls, new sandboxes start on other workers. The stalled worker's
/// heartbeats and warm invocations continue as usual.
#[tokio::test]
async fn starts_are_for_others_while_a_disk_stalls() {
    let left = worker(1, &[("left", 9), ("right", 8)]);
    let right = worker(2, &[("left", 8), ("right", 9)]);
    let functions = ["left", "right", "before", "during", "cold-3"];
    let cluster = cluster(&functions, vec![left, right], Some(9)).await;
    let stalled = cluster.worker(0);
    // The worker with more free sandboxes gets the invocation, once it is connected.
    for (index, function) in [(0, "left"), (1, "right")] {
        while cluster.worker(index).seen.lock().invokes == 0 {
            assert_eq!(cluster.invoke(function, "1").await.status, 200);
        }
    }
    let starts = || {
        let of = |index| -> u32 {
            let seen = cluster.worker(index).seen.lock();
            seen.starts.iter().sum()
        };
        (of(0), of(1))
    };
    // The stalled worker is the first in the order of each of the three cold functions.
    stalled.starts_hang.store(true, SeqCst);
    let notice = async {
        while starts() == (0, 0) {
            tokio::task::yield_now().await;
        }
        stalled.report_disk(true).await;
    };
    let both = async { tokio::join!(cluster.invoke("before", "1"), notice) };
    let (response, ()) = tokio::time::timeout(LONG, both)
        .await
        .expect("the other worker starts one");
    assert_eq!((response.status, starts()), (200, (1, 1)));
    assert_eq!(cluster.invoke("during", "1").await.status, 200);
    assert_eq!(starts(), (1, 2));
    // Report the disk as healthy, then invoke on this worker. Its response arrives after the
    // report, so the gateway knows that the worker is healthy before the next sandbox start.
    stalled.report_disk(false).await;
    let before = stalled.seen.lock().invokes;
    assert_eq!(cluster.invoke("left", "1").await.status, 200);
    assert_eq!(stalled.seen.lock().invokes, before + 1);
    assert_eq!(cluster.invoke("cold-3", "1").await.status, 200);
    assert_eq!(starts(), (2, 2));
}
