//! Tests of where sandboxes start when workers lack memory or permits.

use super::*;
use crate::rules::placement::PERMIT_WAIT_MS;

fn starts(queue: &Arc<VersionQueue>, workers: &[Arc<Worker>], now: MonotonicMs) -> Vec<u64> {
    let plan = queue.plan(workers, workers, now).unwrap();
    plan.starts.iter().map(|(worker, _)| worker.id.0).collect()
}

#[test]
fn a_full_worker_is_used_only_if_an_empty_one_gets_no_permit() {
    for (leader, after_ms, expected) in [
        ("grants", 1, 2),
        ("denies", 1, 1),
        ("is silent", PERMIT_WAIT_MS, 1),
    ] {
        let (queue, workers) = (queue(), [worker(1, 9, 0), worker(2, 0, 8_192)]);
        let _waiting = wait(&queue);
        let plan = queue.plan(&workers, &workers, NOW).unwrap();
        assert!(plan.starts.is_empty());
        assert_eq!(plan.need.unwrap().preferred, [NodeId(2)]);
        match leader {
            "grants" => workers[1].tables.on_granted(&settings().pools.on_demand),
            "denies" => queue.on_preference_denied(NOW),
            _ => assert!(starts(&queue, &workers, NOW.plus(after_ms - 1)).is_empty()),
        }
        assert_eq!(
            starts(&queue, &workers, NOW.plus(after_ms)),
            [expected],
            "{leader}"
        );
    }
}

#[test]
fn a_reported_charge_replaces_the_memory_size() {
    for (charge_mib, expected) in [(0, 2), (64, 1)] {
        let (queue, workers) = (queue(), [worker(1, 9, 100), worker(2, 9, 8_192)]);
        let _waiting = wait(&queue);
        queue.on_measurements(&workers[0], charge_mib, false);
        assert_eq!(starts(&queue, &workers, NOW), [expected]);
    }
}

#[test]
fn the_only_permit_follows_a_rejection_to_a_worker_that_reports_no_memory() {
    let (queue, workers) = (queue(), [worker(1, 1, 8_192), worker(2, 0, 0)]);
    let _waiting = wait(&queue);
    assert_eq!(starts(&queue, &workers, NOW), [1]);
    queue.on_start_rejected(&workers[0], StartRejection::NoMemory, NOW);
    let need = queue.plan(&workers, &workers, NOW).unwrap().need.unwrap();
    assert_eq!(
        (need.preferred, need.ejected),
        (vec![NodeId(2)], vec![NodeId(1)])
    );
    assert_eq!(queue.state.lock().saturated, None);
    workers[1].tables.on_granted(&settings().pools.on_demand);
    assert_eq!(starts(&queue, &workers, NOW.plus(1_000)), [2]);
}

#[test]
fn a_queue_stays_saturated_until_a_worker_accepts_a_retry() {
    let (queue, workers) = (queue(), [worker(1, 9, 8_192), worker(2, 9, 0)]);
    queue.on_report(&workers[0], free(0, 0), [0, 1], NOW);
    let _waiting = wait(&queue);
    let mut now = NOW;
    for _ in 0..40 {
        for _ in &workers {
            let plan = queue.plan(&workers, &workers, now).unwrap();
            queue.on_start_rejected(&plan.starts[0].0, StartRejection::NoMemory, now);
        }
        assert!(starts(&queue, &workers, now).is_empty());
        assert_eq!(queue.state.lock().saturated, Some(NOW));
        now = now.plus(NO_MEMORY_PAUSE_MS);
    }
    assert_eq!(starts(&queue, &workers, now), [2]);
    queue.on_report(&workers[1], free(0, 0), [1, 0], now);
    queue.plan(&workers, &workers, now);
    assert_eq!(queue.state.lock().saturated, None);
}

#[test]
fn a_worker_with_a_stalled_disk_is_asked_after_all_others_have_rejected() {
    let (queue, workers) = (
        queue(),
        [worker(1, 9, 8_192), worker(2, 9, 0), worker(3, 9, 8_192)],
    );
    workers[0].tables.set_disk_stalls(true);
    workers[2].tables.set_draining(true);
    let _waiting = wait(&queue);
    assert_eq!(starts(&queue, &workers, NOW), [2]);
    queue.on_start_rejected(&workers[1], StartRejection::NoMemory, NOW);
    assert_eq!(starts(&queue, &workers, NOW), [1]);
}

#[test]
fn a_call_waits_for_overloaded_workers_and_blames_no_memory() {
    let (queue, workers) = (queue(), [worker(1, 9, 8_192), worker(2, 9, 8_192)]);
    let _waiting = wait(&queue);
    for _ in &workers {
        let plan = queue.plan(&workers, &workers, NOW).unwrap();
        queue.on_start_rejected(&plan.starts[0].0, StartRejection::Unavailable, NOW);
    }
    assert!(starts(&queue, &workers, NOW).is_empty());
    assert_eq!((queue.waiting(), queue.state.lock().saturated), (1, None));
    let later = NOW.plus(NO_MEMORY_PAUSE_MS);
    assert_eq!(starts(&queue, &workers, later).len(), 1);
}
