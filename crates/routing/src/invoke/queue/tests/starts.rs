//! Tests of requested sandboxes, and of waiting invocations while the leader is asked.

use hearth_core::worker_health::WorkerHealth;

use super::*;

/// A reserved sandbox must be counted only once. Otherwise the first report that includes a new
/// sandbox would not be recognized as showing the requested start.
#[test]
fn a_start_that_a_report_shows_is_not_awaited_any_more() {
    let (queue, a) = (queue(), worker(1, 10, 8_192));
    queue.on_report(&a, free(1, 0), [0, 0], NOW);
    let AcquireResult::Slot(slot) =
        queue.acquire(&settings(), Arrival::default(), LATER, NOW, [0, 0])
    else {
        panic!("one is free");
    };
    slot.mark_used();
    let workers = [Arc::clone(&a)];
    let _first = wait(&queue);
    assert_eq!(queue.plan(&workers, &workers, NOW).unwrap().starts[0].1, 1);
    queue.on_report(&a, free(0, 1), [1, 1], NOW);
    assert_eq!(queue.state.lock().rows[&a.id].sandboxes(), 2);
    let _second = wait(&queue);
    assert_eq!(queue.plan(&workers, &workers, NOW).unwrap().starts[0].1, 1);
}

/// The report is older than the invoke, so it counts the sandbox as free.
#[test]
fn a_sandbox_that_an_invoke_is_on_its_way_to_counts_once() {
    let (queue, a) = (queue(), worker(1, 10, 8_192));
    queue.on_report(&a, free(2, 0), [0, 0], NOW);
    let slot = queue.acquire(&settings(), Arrival::default(), LATER, NOW, [0, 0]);
    let counts = || {
        let state = queue.state.lock();
        let row = &state.rows[&a.id];
        (row.idle(), row.busy, row.sandboxes())
    };
    assert_eq!(counts(), (1, 1, 2));
    queue.on_report(&a, free(2, 0), [0, 0], NOW);
    assert_eq!(counts(), (1, 1, 2));
    drop(slot);
    assert_eq!(counts(), (2, 0, 2));
}

#[test]
fn starts_that_a_worker_rejected_or_lost_are_no_part_of_the_rate() {
    let (queue, a, settings) = (queue(), worker(1, 10, 8_192), settings());
    settings.scale_out.on_others(999, NOW);
    let _waiting = queue.acquire(&settings, Arrival::default(), LATER, NOW, [0, 0]);
    let workers = [Arc::clone(&a)];
    let starts = |now| queue.plan(&workers, &workers, now).unwrap().starts.len();
    assert_eq!(starts(NOW), 1);
    assert!(!settings.scale_out.allows_start(NOW));
    queue.on_start_rejected(&a, StartRejection::NoMemory, NOW);
    assert!(settings.scale_out.allows_start(NOW));
    let later = NOW.plus(NO_MEMORY_PAUSE_MS);
    assert_eq!(starts(later), 1);
    // A start that never appeared in a report is not charged twice to the rate limit when it is
    // requested again. The limit allows 125 starts by then, and other gateways use them all.
    let lost = later.plus(START_REQUEST_TTL_MS);
    settings.scale_out.on_others(125, lost);
    assert!(!settings.scale_out.allows_start(lost));
    assert_eq!(starts(lost), 1);
}

/// A worker that rejected for lack of a permit sends a report soon. Until the leader has responded,
/// no invocation is sent there again.
#[test]
fn a_sandbox_without_a_known_permit_is_not_tried_while_the_leader_is_asked() {
    let (queue, a) = (queue(), worker(1, 1, 8_192));
    let pool = a.tables.pool(&settings().pools.on_demand).unwrap();
    pool.on_sent();
    let (_, mut waiting) = wait(&queue);
    queue.requesting.store(true, Ordering::Release);
    queue.on_report(&a, free(1, 0), [0, 0], NOW);
    assert_eq!(bound(&mut waiting), None);
    let again = queue.acquire(&settings(), RETRY, LATER, NOW, [0, 0]);
    assert!(matches!(again, AcquireResult::Waiting { .. }));
    drop(again);
    pool.on_completed();
    queue.on_report(&a, free(1, 0), [0, 0], NOW);
    assert_eq!(bound(&mut waiting), Some(Ok(1)));
}

/// A function with a reserved concurrency of one has its only permit on one worker. If that
/// worker's kind of machine cannot run the version, the permit must move.
#[test]
fn a_permit_moves_away_from_where_the_version_cannot_run() {
    let (queue, a, b) = (queue(), worker(1, 1, 8_192), worker(2, 0, 8_192));
    let workers = [Arc::clone(&a), Arc::clone(&b)];
    let _waiting = wait(&queue);
    let plan = |now| queue.plan(&workers, &workers, now).unwrap();
    assert_eq!(plan(NOW).starts[0].0.id, a.id);
    let foreign = StartRejection::NotRunnable("for another machine".into());
    queue.on_start_rejected(&a, foreign, NOW);
    let need = plan(NOW).need.unwrap();
    assert_eq!((need.ejected, need.rejected_by), (vec![a.id], vec![a.id]));
    let later = plan(NOW.plus(NOT_RUNNABLE_PAUSE_MS));
    assert_eq!(later.starts[0].0.id, a.id, "it may have that by then");
}

/// An invocation that a worker rejected gets the newest ticket number when it waits again, although
/// it has waited longest.
#[test]
fn one_that_waits_again_is_the_last_to_be_rejected() {
    let (queue, a) = (queue(), worker(1, 1, 8_192));
    let (_, mut waiting) = wait(&queue);
    let AcquireResult::Waiting { mut slot, .. } =
        queue.acquire(&settings(), RETRY, LATER, NOW, [0, 0])
    else {
        panic!("nothing is free");
    };
    queue.throttle(&[a], "Reason", NOW);
    assert_eq!(bound(&mut slot), None);
    assert!(matches!(
        bound(&mut waiting),
        Some(Err(InvokeError::Throttled { .. }))
    ));
}

/// The new queue knows no worker yet. Without spare permits, its invocations are rejected at once,
/// as in all queues.
#[test]
fn a_new_queue_waits_for_spare_permits_after_a_rejection() {
    let (busy, new, a, settings) = (queue(), queue(), worker(1, 3, 8_192), settings());
    let acquire = |queue: &Arc<VersionQueue>| {
        queue.acquire(&settings, Arrival::default(), LATER, NOW, [0, 0])
    };
    let first = acquire(&busy);
    busy.throttle(&[a], "Reason", NOW);
    let others: Vec<_> = (0..3).map(|_| acquire(&new)).collect();
    let waits = others
        .iter()
        .map(|g| matches!(g, AcquireResult::Waiting { .. }));
    assert_eq!(
        waits.collect::<Vec<_>>(),
        [true, true, false],
        "one of the three permits is for the first: {first:?}"
    );
}

/// The version may have one sandbox. One sandbox is idle without a free permit, and another one is
/// busy on a worker that does not keep up.
#[test]
fn sandboxes_that_are_of_no_use_leave_room_for_one_that_is() {
    let settings = VersionSettings {
        sandboxes_max: Some(1),
        ..settings()
    };
    let (queue, a, b) = (queue(), worker(1, 0, 8_192), worker(2, 9, 8_192));
    queue.on_report(&a, free(1, 0), [0, 0], NOW);
    let waiting = queue.acquire(&settings, Arrival::default(), LATER, NOW, [0, 0]);
    let AcquireResult::Waiting { mut slot, .. } = waiting else {
        panic!("no permit is there");
    };
    let workers = [Arc::clone(&a), Arc::clone(&b)];
    let plan = queue.plan(&workers, &workers, NOW).unwrap();
    let starts: Vec<_> = plan.starts.iter().map(|(w, n)| (w.id.0, *n)).collect();
    assert_eq!(starts, [(2, 1)]);
    queue.on_report(&a, free(0, 0), [0, 1], NOW);
    queue.on_report(&b, free(1, 0), [0, 0], NOW);
    assert_eq!(bound(&mut slot), None, "one is at work");
    a.tables.set_health(WorkerHealth::Ejected);
    queue.on_report(&b, free(1, 0), [0, 0], NOW);
    assert_eq!(bound(&mut slot), Some(Ok(2)));
}

#[test]
fn a_probed_worker_with_an_idle_sandbox_starts_no_more() {
    let (queue, a, b) = (queue(), worker(1, 9, 8_192), worker(2, 9, 1_024));
    a.tables.set_health(WorkerHealth::Probing);
    a.tables.on_sent();
    queue.on_report(&a, free(1, 0), [0, 0], NOW);
    let _waiting = wait(&queue);
    let starts = |workers: &[_]| -> Vec<_> {
        let plan = queue.plan(workers, workers, NOW).unwrap();
        plan.starts.iter().map(|(w, n)| (w.id.0, *n)).collect()
    };
    assert!(starts(&[Arc::clone(&a)]).is_empty());
    assert_eq!(starts(&[a, b]), [(2, 1)]);
}

#[test]
fn starts_go_to_another_worker_while_a_disk_stalls() {
    let (queue, a, b) = (queue(), worker(1, 9, 8_192), worker(2, 9, 1_024));
    let workers = [Arc::clone(&a), Arc::clone(&b)];
    let starts = || -> Vec<_> {
        let plan = queue.plan(&workers, &workers, NOW).unwrap();
        plan.starts.iter().map(|(w, n)| (w.id.0, *n)).collect()
    };
    let _first = wait(&queue);
    assert_eq!(starts(), [(1, 1)]);
    queue.on_report(&a, free(0, 0), [1, 0], NOW);
    assert!(starts().is_empty());
    a.tables.set_disk_stalls(true);
    assert_eq!(starts(), [(2, 1)]);
    assert!(starts().is_empty(), "once");
    // All disks stall, so both workers are equally good. Two starts are in progress.
    b.tables.set_disk_stalls(true);
    let _more = (wait(&queue), wait(&queue));
    assert_eq!(starts(), [(1, 1)]);
}

/// The version may have one sandbox, and has one permit.
#[test]
fn where_the_disk_stalls_permits_of_starts_may_move_and_a_free_sandbox_is_used() {
    let settings = VersionSettings {
        sandboxes_max: Some(1),
        ..settings()
    };
    let (queue, a, b) = (queue(), worker(1, 1, 8_192), worker(2, 0, 8_192));
    let AcquireResult::Waiting { mut slot, .. } =
        queue.acquire(&settings, Arrival::default(), LATER, NOW, [0, 0])
    else {
        panic!("nothing is free");
    };
    let workers = [Arc::clone(&a), b];
    assert_eq!(queue.plan(&workers, &workers, NOW).unwrap().starts.len(), 1);
    queue.on_report(&a, free(0, 0), [1, 0], NOW);
    a.tables.set_disk_stalls(true);
    let plan = queue.plan(&workers, &workers, NOW).unwrap();
    assert!(plan.starts.is_empty());
    assert_eq!(plan.need.unwrap().ejected, [a.id]);
    queue.on_report(&a, free(1, 0), [0, 0], NOW);
    assert_eq!(bound(&mut slot), Some(Ok(1)), "memory needs no disk");
}

#[test]
fn the_only_permit_moves_from_a_start_to_a_free_sandbox() {
    let (queue, a, b) = (queue(), worker(1, 0, 8_192), worker(2, 1, 8_192));
    let _waiting = wait(&queue);
    let workers = [Arc::clone(&a), Arc::clone(&b)];
    let plan = queue.plan(&workers, &workers, NOW).unwrap();
    assert_eq!(plan.starts[0].0.id, b.id);
    queue.on_report(&b, free(0, 0), [1, 0], NOW);
    queue.on_report(&a, free(1, 0), [0, 0], NOW);
    let plan = queue.plan(&workers, &workers, NOW).unwrap();
    let need = plan.need.unwrap();
    assert_eq!((need.preferred, need.only_preferred), (vec![a.id], true));
    queue.on_report(&b, free(0, 0), [0, 1], NOW);
    let plan = queue.plan(&workers, &workers, NOW).unwrap();
    assert!(!plan.need.unwrap().only_preferred, "b is at work with it");
    a.tables.set_health(WorkerHealth::Ejected);
    let plan = queue.plan(&workers, &workers, NOW).unwrap();
    assert_eq!(plan.need, None, "nobody would send there");
}

/// The permit request must exclude all other workers. Otherwise the leader would grant the permit
/// to one of them, and then have to revoke it.
#[test]
fn a_permit_for_a_free_sandbox_goes_only_to_its_worker_even_if_that_is_full() {
    let (queue, a) = (queue(), worker(1, 0, 0));
    let workers = [Arc::clone(&a), worker(2, 0, 8_192)];
    let _waiting = [wait(&queue), wait(&queue)];
    queue.on_report(&a, free(1, 0), [0, 0], NOW);
    let need = queue.plan(&workers, &workers, NOW).unwrap().need.unwrap();
    assert!(need.only_preferred);
    assert_eq!((need.wanted, need.preferred), (1, vec![a.id]));
}

#[test]
fn workers_of_no_use_are_named_though_the_queue_does_not_look_at_them() {
    let queue = queue();
    let workers: Vec<_> = (1..=100).map(|id| worker(id, 0, 8_192)).collect();
    workers[50].tables.set_health(WorkerHealth::Ejected);
    workers[51].tables.set_connected(false, NOW);
    let _waiting = wait(&queue);
    let named = |now| {
        let plan = queue.plan(&workers, &workers[..24], NOW).unwrap();
        let mut need = plan.need.unwrap();
        need.add_unusable_workers(&workers, now);
        assert_eq!(need.rejected_by, need.ejected);
        need.ejected
    };
    assert_eq!(named(NOW), [NodeId(51)]);
    assert_eq!(named(NOW.plus(1_000)), [NodeId(51), NodeId(52)]);
}

/// A worker that has memory for only one of two requested starts sends no rejection for the other
/// one.
#[test]
fn a_start_that_never_showed_does_not_keep_the_queue() {
    let (queue, a) = (queue(), worker(1, 9, 8_192));
    let mut waiting = [wait(&queue).1, wait(&queue).1];
    let workers = [Arc::clone(&a)];
    assert_eq!(queue.plan(&workers, &workers, NOW).unwrap().starts[0].1, 2);
    for (received, slot) in (0..).zip(&mut waiting) {
        queue.on_report(&a, free(1, received), [0, 0], NOW);
        assert_eq!(bound(slot), Some(Ok(1)));
    }
    queue.on_no_sandboxes(&a);
    assert!(queue.plan(&workers, &workers, NOW).is_none());
    assert!(!queue.is_unused(NOW.plus(START_REQUEST_TTL_MS - 1)));
    assert!(queue.is_unused(NOW.plus(START_REQUEST_TTL_MS)));
}

#[test]
fn starts_go_where_room_and_permits_are_left_by_those_before() {
    let (queue, a, b) = (queue(), worker(1, 1, 8_192), worker(2, 9, 1_024));
    let _waiting = [wait(&queue), wait(&queue), wait(&queue)];
    let workers = [a, b];
    let plan = queue.plan(&workers, &workers, NOW).unwrap();
    let starts: Vec<_> = plan.starts.iter().map(|(w, n)| (w.id.0, *n)).collect();
    assert_eq!(starts, [(1, 1), (2, 2)]);
}

/// If catalog updates have stopped, invocations may wait for a version that was replaced. Only a
/// new lookup reveals that.
#[test]
fn a_function_whose_version_workers_do_not_know_is_asked_for_anew_once_a_second() {
    let (queue, a) = (queue(), worker(1, 9, 8_192));
    let rejected = |why, now| queue.on_start_rejected(&a, why, now);
    assert!(
        !rejected(StartRejection::UnknownVersion, NOW),
        "nobody waits"
    );
    let _waiting = wait(&queue);
    assert!(!rejected(StartRejection::NoMemory, NOW));
    for (after_ms, is_requested) in [(0, true), (999, false), (1_000, true), (1_999, false)] {
        let now = NOW.plus(after_ms);
        assert_eq!(
            rejected(StartRejection::UnknownVersion, now),
            is_requested,
            "{after_ms}"
        );
    }
}

/// Creates a queue with 8 busy sandboxes that served 600 invocations within the last half second,
/// and with 20 waiting invocations.
fn busy(worker: &Arc<Worker>) -> (Arc<VersionQueue>, Vec<(Ticket, Receiver)>) {
    let queue = queue();
    for sent in 0..600 {
        queue.on_report(worker, free(1, sent), [0, 7], NOW);
        match queue.acquire(&settings(), Arrival::default(), LATER, NOW, [0, 0]) {
            AcquireResult::Slot(slot) => slot.mark_used(),
            other => panic!("{other:?}"),
        }
    }
    queue.on_report(worker, free(0, 600), [0, 8], NOW);
    let waiting = (0..20).map(|_| wait(&queue)).collect();
    (queue, waiting)
}

#[test]
fn saturated_cpus_get_no_more_sandboxes_for_invocations_that_are_served_soon() {
    let saturated = |is_saturated| {
        let worker = worker(1, 99, 8_192);
        worker
            .tables
            .set_saturated_cpus(if is_saturated { 2 } else { 0 });
        worker
    };
    let starts = |queue: &Arc<VersionQueue>, workers: &[Arc<Worker>], now| -> Vec<_> {
        let plan = queue.plan(workers, workers, now).unwrap();
        assert_eq!(plan.need, None);
        plan.starts.iter().map(|(w, n)| (w.id.0, *n)).collect()
    };
    let a = saturated(false);
    let (queue, _waiting) = busy(&a);
    let workers = [a];
    assert_eq!(starts(&queue, &workers, NOW.plus(149)), [], "not known yet");
    let known = starts(&queue, &workers, NOW.plus(150));
    assert_eq!(known, [(1, 8)], "all that it begins");

    let a = saturated(true);
    let (queue, _waiting) = busy(&a);
    assert_eq!(starts(&queue, &[Arc::clone(&a)], NOW), []);
    let late = NOW.plus(1_000);
    let late = starts(&queue, &[Arc::clone(&a)], late);
    assert_eq!(late, [(1, 8)], "nothing was served lately");

    let (queue, _waiting) = busy(&a);
    let both = [a, worker(2, 3, 8_192)];
    assert_eq!(starts(&queue, &both, NOW), [(2, 3)], "its CPUs are free");
}

#[test]
fn saturated_cpus_leave_the_limit_of_concurrency_as_it_is() {
    let a = worker(1, 5, 8_192);
    a.tables.set_saturated_cpus(2);
    let (queue, _waiting) = busy(&a);
    let workers = [Arc::clone(&a)];
    let plan = queue.plan(&workers, &workers, NOW).unwrap();
    assert!(plan.starts.is_empty());
    assert_eq!(plan.need.map(|need| need.wanted), Some(15));
}

#[test]
fn a_free_sandbox_on_saturated_cpus_waits_while_others_serve_the_queue() {
    let a = worker(1, 99, 8_192);
    a.tables.set_saturated_cpus(2);
    let (queue, mut waiting) = busy(&a);
    queue.on_report(&a, free(3, 600), [0, 8], NOW);
    assert_eq!(queue.waiting(), 20, "eight run, and they are fast");
    // One of the eight running invocations completes, and a waiting one takes its sandbox.
    queue.on_completed(&a, free(4, 600), NOW);
    assert_eq!(queue.waiting(), 19);
    a.tables.set_saturated_cpus(0);
    queue.on_report(&a, free(4, 601), [0, 8], NOW);
    assert_eq!(queue.waiting(), 15);
    waiting.clear();
}

#[test]
fn the_speed_of_a_burst_is_known_as_soon_as_invocations_end() {
    let starts = |completed: u64, first_us| {
        let (queue, a) = (queue(), worker(1, 99, 8_192));
        a.tables.set_saturated_cpus(2);
        for sent in 0..completed {
            queue.on_report(&a, free(1, sent), [0, 7], NOW);
            match queue.acquire(&settings(), Arrival::default(), LATER, NOW, [0, 0]) {
                AcquireResult::Slot(slot) => slot.mark_used(),
                other => panic!("{other:?}"),
            }
            let run_us = if sent == 0 { first_us } else { 20_000 };
            queue.on_response(&a, free(1, sent + 1), run_us, NOW);
        }
        queue.on_report(&a, free(0, completed), [0, 8], NOW);
        let _waiting: Vec<_> = (0..20).map(|_| wait(&queue)).collect();
        let workers = [a];
        queue.plan(&workers, &workers, NOW).unwrap().starts.len()
    };
    assert_eq!(starts(19, 500), 1, "more wait than have ended in 50 ms");
    assert_eq!(starts(20, 500), 0);
    assert_eq!(starts(20, 20_000), 1, "always slow ones may wait for I/O");
    assert_eq!(starts(1, 500), 0, "one short invocation shows the speed");
}

/// Returns a queue with `count` waiting invocations of a version with 8 slots.
fn shared_queue(count: usize) -> (Arc<VersionQueue>, Vec<AcquireResult>) {
    let (queue, settings) = (
        queue(),
        VersionSettings {
            slots: 8,
            ..settings()
        },
    );
    let acquire = |_| queue.acquire(&settings, Arrival::default(), LATER, NOW, [0, 0]);
    let waiting = (0..count).map(acquire).collect();
    (queue, waiting)
}

fn start_count(plan: &QueuePlan) -> u32 {
    plan.starts.iter().map(|(_, count)| count).sum()
}

#[test]
fn a_shared_sandbox_starts_for_as_many_invocations_as_it_has_slots() {
    let ((queue, _waiting), all) = (shared_queue(9), [worker(1, 100, 4_096)]);
    assert_eq!(start_count(&queue.plan(&all, &all, NOW).unwrap()), 2);
    queue.on_shared(&all[0], SharedSandboxes { slots: 8, count: 2 });
    queue.on_report(&all[0], free(0, 0), [2, 0], NOW);
    assert_eq!(start_count(&queue.plan(&all, &all, NOW).unwrap()), 0);

    // The runtime turns out to take one event at a time.
    queue.on_shared(&all[0], SharedSandboxes { slots: 1, count: 2 });
    queue.on_report(&all[0], free(0, 0), [0, 2], NOW);
    assert!(start_count(&queue.plan(&all, &all, NOW).unwrap()) > 2);
}

#[test]
fn free_slots_get_permits_and_no_further_sandbox() {
    let ((queue, _waiting), all) = (shared_queue(6), [worker(1, 0, 4_096), worker(2, 9, 4_096)]);
    queue.on_shared(&all[0], SharedSandboxes { slots: 8, count: 1 });
    queue.on_report(&all[0], free(7, 0), [0, 1], NOW);
    let plan = queue.plan(&all, &all, NOW).unwrap();
    assert_eq!(start_count(&plan), 0);
    let need = plan.need.unwrap();
    assert_eq!((need.preferred, need.wanted), (vec![NodeId(1)], 6));
}
