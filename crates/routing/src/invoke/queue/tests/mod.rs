//! Tests of the queue with fake workers that have only their state tables. The tests use no streams
//! and no async runtime, only oneshot channels.

mod many;
mod placement;
mod starts;

use std::slice::from_ref;

use futures::FutureExt as _;
use hearth_core::ids::{Incarnation, Version};
use hearth_core::provider::Selector;
use hearth_core::versions::Pools;

use super::AcquireResult::Waiting;
use super::*;
use crate::invoke::tables::WorkerLoadReport;

const NOW: MonotonicMs = MonotonicMs(1_000);
const LATER: MonotonicMs = MonotonicMs(31_000);
const RETRY: Arrival = Arrival {
    is_retry: true,
    class: WaitClass {
        is_async: false,
        keeps_position: false,
    },
};
/// An invocation that nobody would retry.
const TASK: Arrival = Arrival {
    is_retry: false,
    class: WaitClass {
        is_async: false,
        keeps_position: true,
    },
};

fn settings() -> VersionSettings {
    VersionSettings {
        pools: Arc::new(Pools {
            provisioned: None,
            on_demand: PoolKey {
                account: "000000000000".parse().unwrap(),
                function: None,
                provisioned: None,
            },
        }),
        placement: None,
        memory_mib: 128,
        slots: 1,
        sandboxes_max: None,
        init_wait_ms: 0,
        quota: Arc::default(),
        scale_out: Arc::default(),
    }
}

fn queue() -> Arc<VersionQueue> {
    Arc::new(VersionQueue::new(VersionKey {
        account: "000000000000".parse().unwrap(),
        // This function ranks the workers 1 to 4 in that order.
        function: "f10".parse().unwrap(),
        version: Version::Latest,
        generation: 1,
        tenant: None,
    }))
}

fn worker(id: u64, permits: u32, memory: u64) -> Arc<Worker> {
    labelled(id, permits, memory, &[])
}

fn labelled(id: u64, permits: u32, memory: u64, labels: &[&str]) -> Arc<Worker> {
    let labels = labels.iter().map(|name| ((*name).to_owned(), "yes".into()));
    let worker = Worker::new(NodeId(id), Incarnation(1), String::new());
    let worker = Arc::new(worker.with_labels(labels.collect()));
    worker.tables.set_connected(true, NOW);
    worker.tables.on_report(WorkerLoadReport {
        free_memory_mib: memory,
        start_budget: 8,
        pools: vec![(settings().pools.on_demand.clone(), permits, 0)],
        complete: true,
        ..WorkerLoadReport::default()
    });
    worker
}

type Receiver = oneshot::Receiver<Result<SandboxSlot, InvokeError>>;

fn free(idle: u32, received: u64) -> FreeSandboxes {
    FreeSandboxes { idle, received }
}

fn wait(queue: &Arc<VersionQueue>) -> (Ticket, Receiver) {
    match queue.acquire(&settings(), Arrival::default(), LATER, NOW, [0, 0]) {
        Waiting { ticket, slot, .. } => (ticket, slot),
        other => panic!("{other:?}"),
    }
}

fn bound(receiver: &mut Receiver) -> Option<Result<u64, InvokeError>> {
    receiver.try_recv().ok().map(|result| {
        result.map(|slot| {
            let id = slot.worker.id.0;
            slot.mark_used();
            id
        })
    })
}

#[test]
fn requests_bind_late_to_the_first_sandbox_in_order() {
    let (queue, a) = (queue(), worker(1, 10, 4_096));
    let (_, mut first) = wait(&queue);
    let (cancelled, second) = wait(&queue);
    let (_, mut third) = wait(&queue);
    queue.leave(cancelled);
    drop(second);
    queue.on_report(&a, free(1, 0), [0, 0], NOW);
    assert_eq!(bound(&mut first), Some(Ok(1)));
    assert_eq!(bound(&mut third), None, "one sandbox, one invocation");
    queue.on_completed(&a, free(1, 1), NOW);
    assert_eq!(bound(&mut third), Some(Ok(1)));
    queue.on_completed(&a, free(1, 2), NOW);
    let next = queue.acquire(&settings(), Arrival::default(), LATER, NOW, [0, 0]);
    assert!(matches!(next, AcquireResult::Slot(slot) if slot.worker.id.0 == 1));
}

#[test]
fn each_request_after_the_first_wakes_the_task_of_the_queue() {
    let queue = queue();
    let _first = wait(&queue);
    assert!(queue.changed.notified().now_or_never().is_none());
    let _second = wait(&queue);
    assert!(queue.changed.notified().now_or_never().is_some());
}

#[test]
fn sandboxes_are_asked_for_once_where_permits_and_memory_are() {
    let (queue, a, b) = (queue(), worker(1, 0, 8_192), worker(2, 10, 1_024));
    let _waiting = [wait(&queue), wait(&queue)];
    let workers = [a, b];
    queue.on_preference_denied(NOW);
    let plan = queue.plan(&workers, &workers, NOW).unwrap();
    let starts: Vec<_> = plan.starts.iter().map(|(w, n)| (w.id.0, *n)).collect();
    assert_eq!(starts, [(2, 2)]);
    assert_eq!(plan.need, None);
    let again = queue.plan(&workers, &workers, NOW.plus(100)).unwrap();
    assert!(again.starts.is_empty(), "they are on their way");
    let lost = queue
        .plan(&workers, &workers, NOW.plus(START_REQUEST_TTL_MS))
        .unwrap();
    assert_eq!(lost.starts.len(), 1, "nothing was reported: asked again");
}

#[test]
fn permits_are_asked_for_when_none_is_left() {
    let (queue, a) = (queue(), worker(1, 0, 8_192));
    let mut waiting = wait(&queue);
    let plan = queue.plan(from_ref(&a), from_ref(&a), NOW).unwrap();
    assert!(plan.starts.is_empty());
    let need = plan.need.unwrap();
    assert_eq!((need.wanted, need.rejected_by), (1, Vec::new()));
    queue.throttle(from_ref(&a), "Reason", NOW);
    assert_eq!(
        bound(&mut waiting.1),
        Some(Err(InvokeError::Throttled {
            reason: "Reason".into()
        }))
    );
    assert!(queue.plan(&[], from_ref(&a), NOW).is_none(), "nobody waits");
    assert!(queue.is_unused(NOW));
}

#[test]
fn a_throttle_keeps_requests_with_a_free_permit() {
    let (queue, a) = (queue(), worker(1, 1, 8_192));
    let mut first = wait(&queue);
    let mut second = wait(&queue);
    queue.throttle(&[a], "Reason", NOW);
    assert_eq!(bound(&mut first.1), None);
    assert!(matches!(
        bound(&mut second.1),
        Some(Err(InvokeError::Throttled { .. }))
    ));
}

#[test]
fn rejected_starts_go_elsewhere_and_an_unrunnable_version_is_said() {
    let (queue, a, b) = (queue(), worker(1, 9, 8_192), worker(2, 9, 1_024));
    let mut waiting = wait(&queue);
    let workers = [Arc::clone(&a), Arc::clone(&b)];
    let first = queue.plan(&workers, &workers, NOW).unwrap();
    assert_eq!(first.starts[0].0.id.0, 1);
    queue.on_start_rejected(&a, StartRejection::NotRunnable("install it".into()), NOW);
    let second = queue.plan(&workers, &workers, NOW).unwrap();
    assert_eq!(second.starts[0].0.id.0, 2);
    queue.on_start_rejected(&b, StartRejection::NotRunnable("install it".into()), NOW);
    assert!(queue.plan(&workers, &workers, NOW).is_none());
    let rejected = Some(Err(InvokeError::NotRunnable("install it".into())));
    assert_eq!(bound(&mut waiting.1), rejected);
}

#[test]
fn a_version_with_a_provider_runs_on_its_workers_or_is_rejected_soon() {
    let placement = WorkerPlacement {
        provider: "arn:p".into(),
        selector: Selector {
            labels: [("gpu".into(), "yes".into())].into(),
            ..Selector::default()
        },
    };
    let settings = VersionSettings {
        placement: Some(Arc::new(placement)),
        ..settings()
    };
    let (queue, a) = (queue(), worker(1, 9, 8_192));
    let b = labelled(2, 9, 1_024, &["gpu"]);
    queue.on_report(&a, free(1, 0), [0, 0], NOW);
    let Waiting { mut slot, .. } = queue.acquire(&settings, Arrival::default(), LATER, NOW, [0, 0])
    else {
        panic!("a free sandbox elsewhere is none for it");
    };
    let allowed = queue.allowed(Arc::new(vec![Arc::clone(&a), Arc::clone(&b)]));
    assert_eq!(allowed.len(), 1);
    let plan = queue.plan(&allowed, &allowed, NOW).unwrap();
    assert_eq!(plan.starts[0].0.id.0, 2);
    // The worker disconnects, and does not return for two seconds.
    b.tables.set_connected(false, NOW);
    assert!(queue.plan(&[], &[], NOW).is_some());
    assert!(queue.plan(&[], &[], NOW.plus(1_999)).is_some());
    assert!(queue.plan(&[], &[], NOW.plus(2_000)).is_none());
    let rejected = bound(&mut slot);
    assert!(
        matches!(&rejected, Some(Err(InvokeError::NoProvider(text))) if text.contains("arn:p"))
    );
}

#[test]
fn a_version_has_no_more_sandboxes_than_it_may() {
    let settings = VersionSettings {
        sandboxes_max: Some(2),
        ..settings()
    };
    let (queue, a) = (queue(), worker(1, 9, 8_192));
    queue.on_report(&a, free(0, 0), [0, 1], NOW);
    let mut waiting: Vec<_> = (0..4)
        .map(
            |_| match queue.acquire(&settings, Arrival::default(), LATER, NOW, [0, 0]) {
                Waiting { slot, .. } => slot,
                _ => panic!("none is free"),
            },
        )
        .collect();
    let workers = [Arc::clone(&a)];
    let plan = queue.plan(&workers, &workers, NOW).unwrap();
    assert_eq!(plan.starts.iter().map(|(_, n)| n).sum::<u32>(), 1);
    // One invocation may wait for each of the two sandboxes.
    let rejected = waiting.iter_mut().map(|slot| bound(slot).is_some());
    assert_eq!(rejected.collect::<Vec<_>>(), [false, false, true, true]);
}

#[test]
fn a_version_that_may_have_none_is_rejected_at_once_whatever_is_left_of_it() {
    let settings = VersionSettings {
        sandboxes_max: Some(0),
        ..settings()
    };
    let (queue, a) = (queue(), worker(1, 9, 8_192));
    queue.on_report(&a, free(2, 0), [0, 0], NOW);
    let Waiting { mut slot, .. } = queue.acquire(&settings, Arrival::default(), LATER, NOW, [0, 0])
    else {
        panic!("what is idle is not used any more");
    };
    let workers = [Arc::clone(&a)];
    queue.plan(&workers, &workers, NOW);
    assert!(matches!(
        bound(&mut slot),
        Some(Err(InvokeError::Limited { .. }))
    ));
}

#[test]
fn a_synchronous_call_passes_waiting_events() {
    let (queue, workers) = (queue(), [worker(1, 9, 8_192)]);
    let event = Arrival {
        is_retry: false,
        class: WaitClass {
            is_async: true,
            keeps_position: false,
        },
    };
    let acquire = |_| queue.acquire(&settings(), event, LATER, NOW, [0, 0]);
    let _events: Vec<_> = (0..QUEUE_PER_FUNCTION).map(acquire).collect();
    let is_async = || queue.plan(&workers, &workers, NOW).unwrap().is_async;
    assert!(is_async());
    let (_, mut call) = wait(&queue);
    assert!(!is_async());
    queue.on_report(&workers[0], free(1, 0), [0, 0], NOW);
    assert_eq!(bound(&mut call), Some(Ok(1)));
    assert!(is_async());
}

#[test]
fn waiting_has_an_end_and_a_limit() {
    let queue = queue();
    let mut first = wait(&queue);
    assert!(queue.plan(&[], &[], LATER).is_none());
    assert_eq!(bound(&mut first.1), Some(Err(InvokeError::WaitedTooLong)));
    let _waiting: Vec<_> = (0..QUEUE_PER_FUNCTION).map(|_| wait(&queue)).collect();
    let acquire = queue.acquire(&settings(), Arrival::default(), LATER, NOW, [0, 0]);
    assert!(matches!(
        acquire,
        AcquireResult::Refused(InvokeError::Limited { .. })
    ));
}

#[test]
fn a_lost_worker_is_not_chosen() {
    let (queue, a) = (queue(), worker(1, 9, 8_192));
    queue.on_report(&a, free(3, 0), [0, 0], NOW);
    a.tables.set_connected(false, NOW);
    queue.forget(a.id);
    assert!(matches!(
        queue.acquire(&settings(), Arrival::default(), LATER, NOW, [0, 0]),
        Waiting { .. }
    ));
}

/// A queue without a sandbox on the worker is not notified of the loss.
#[test]
fn the_counts_of_a_lost_link_do_not_hide_sandboxes_on_the_next() {
    let (queue, a) = (queue(), worker(1, 9, 8_192));
    queue.on_report(&a, free(0, 70), [0, 0], NOW);
    a.tables.set_connected(false, NOW);
    a.tables.set_connected(true, NOW);
    queue.on_report(&a, free(1, 0), [0, 0], NOW);
    assert_eq!(queue.state.lock().rows[&a.id].idle(), 1);
}

/// The gateway's permit counts may be out of date. So a free sandbox is tried once even if no
/// permit seems free, but not again after the worker has rejected it.
#[test]
fn tables_that_lag_do_not_throttle_and_the_workers_word_does() {
    let (queue, a) = (queue(), worker(1, 1, 8_192));
    let pool = a.tables.pool(&settings().pools.on_demand).unwrap();
    pool.on_sent();
    queue.on_report(&a, free(1, 0), [0, 0], NOW);
    let acquire = || queue.acquire(&settings(), Arrival::default(), LATER, NOW, [0, 0]);
    let AcquireResult::Slot(slot) = acquire() else {
        panic!("tried once")
    };
    slot.mark_used();
    pool.on_exhausted();
    queue.on_completed(&a, free(1, 1), NOW);
    let waiting = acquire();
    assert!(matches!(waiting, Waiting { .. }));
    let need = queue
        .plan(from_ref(&a), from_ref(&a), NOW)
        .unwrap()
        .need
        .unwrap();
    assert_eq!(need.rejected_by, [NodeId(1)]);
}

/// A report that omits in-flight invokes must not cause a sandbox to be reserved twice.
#[test]
fn sandboxes_that_invokes_are_on_their_way_to_are_not_promised_again() {
    let (queue, a) = (queue(), worker(1, 9, 8_192));
    queue.on_report(&a, free(2, 0), [0, 0], NOW);
    let acquire = || queue.acquire(&settings(), Arrival::default(), LATER, NOW, [0, 0]);
    let used = |acquire: AcquireResult| match acquire {
        AcquireResult::Slot(slot) => slot.mark_used(),
        other => panic!("{other:?}"),
    };
    used(acquire());
    used(acquire());
    // The worker sent this report before either invoke arrived, so it shows both sandboxes as free.
    queue.on_report(&a, free(2, 0), [0, 0], NOW);
    let mut waiting = wait(&queue);
    assert_eq!(bound(&mut waiting.1), None);
    // The first invoke arrived and completed. The second one has not arrived yet.
    queue.on_completed(&a, free(2, 1), NOW);
    assert_eq!(bound(&mut waiting.1), Some(Ok(1)));
    // This report is older than the last one, so it is ignored.
    queue.on_report(&a, free(9, 0), [0, 0], NOW);
    assert!(matches!(acquire(), Waiting { .. }));
}

#[test]
fn a_promise_that_is_not_used_is_taken_back() {
    let (queue, a) = (queue(), worker(1, 9, 8_192));
    queue.on_report(&a, free(1, 0), [0, 0], NOW);
    drop(queue.acquire(&settings(), Arrival::default(), LATER, NOW, [0, 0]));
    assert!(matches!(
        queue.acquire(&settings(), Arrival::default(), LATER, NOW, [0, 0]),
        AcquireResult::Slot(_)
    ));
}

/// An invocation that a worker rejected goes to the front, because it has waited longer than all
/// those in the queue.
#[test]
fn one_that_waits_again_is_served_first() {
    let (queue, a) = (queue(), worker(1, 10, 4_096));
    let (_, mut waiting) = wait(&queue);
    let Waiting { mut slot, .. } = queue.acquire(&settings(), RETRY, LATER, NOW, [0, 0]) else {
        panic!("nothing is free");
    };
    queue.on_report(&a, free(1, 0), [0, 0], NOW);
    assert_eq!(bound(&mut slot), Some(Ok(1)));
    assert_eq!(bound(&mut waiting), None);
    queue.on_completed(&a, free(1, 1), NOW);
    assert_eq!(bound(&mut waiting), Some(Ok(1)));
}

#[test]
fn no_request_waits_after_the_leader_rejected() {
    let (queue, a, settings) = (queue(), worker(1, 1, 8_192), settings());
    let acquire = |now| queue.acquire(&settings, Arrival::default(), LATER, now, [0, 0]);
    let first = acquire(NOW);
    queue.plan(from_ref(&a), from_ref(&a), NOW);
    queue.throttle(from_ref(&a), "Reason", NOW);
    assert!(
        matches!(
            acquire(NOW),
            AcquireResult::Refused(InvokeError::Throttled { reason }) if reason == "ConcurrentInvocationLimitExceeded"
        ),
        "the one permit is for the first: {first:?}"
    );
    assert!(matches!(acquire(NOW.plus(1_000)), Waiting { .. }));
}

#[test]
fn only_so_many_wait_for_memory_that_is_at_work() {
    let (queue, a, settings) = (queue(), worker(1, 1_000, 256), settings());
    let workers = [Arc::clone(&a)];
    let acquire = |now| queue.acquire(&settings, Arrival::default(), LATER, now, [0, 0]);
    let waiting: Vec<_> = (0..10).map(|_| acquire(NOW)).collect();
    assert_eq!(queue.plan(&workers, &workers, NOW).unwrap().starts[0].1, 2);
    queue.on_report(&a, free(0, 0), [0, 2], NOW);
    queue.on_start_rejected(&a, StartRejection::NoMemory, NOW);
    queue.plan(&workers, &workers, NOW);
    assert_eq!(queue.waiting(), 10, "it may be for a moment only");
    let later = NOW.plus(600);
    queue.on_start_rejected(&a, StartRejection::NoMemory, later);
    queue.plan(&workers, &workers, later);
    assert_eq!(queue.waiting(), 2, "one behind each sandbox");
    assert!(matches!(
        acquire(later),
        AcquireResult::Refused(InvokeError::Limited {
            retry_after_s: 1,
            ..
        })
    ));
    // The sandboxes serve at least 100 invocations a second: one second's worth may wait.
    for n in 0..100 {
        queue.on_report(&a, free(1, n), [0, 2], later);
        let _ = queue
            .acquire_elsewhere(&[], later, [0, 0])
            .map(SandboxSlot::mark_used);
    }
    assert!(matches!(acquire(later), Waiting { .. }));
    drop(waiting);
}

#[test]
fn invocations_without_retries_wait_for_memory_in_order_until_their_deadline() {
    let (queue, a, settings) = (queue(), worker(1, 1_000, 256), settings());
    let workers = [Arc::clone(&a)];
    let acquire = |arrival, now| match queue.acquire(&settings, arrival, LATER, now, [0, 0]) {
        Waiting { slot, .. } => slot,
        other => panic!("{other:?}"),
    };
    let stay_full = |now| {
        queue.on_start_rejected(&a, StartRejection::NoMemory, now);
        queue.plan(&workers, &workers, now);
    };
    let mut first = acquire(TASK, NOW);
    let mut client = acquire(Arrival::default(), NOW);
    let mut second = acquire(TASK, NOW);
    stay_full(NOW);
    stay_full(NOW.plus(600));
    let full = Some(Err(GatewayLimit::Memory.capacity_error()));
    assert_eq!(bound(&mut client), full);

    let mut third = acquire(TASK, NOW.plus(600));
    stay_full(NOW.plus(29_000));
    assert_eq!(queue.waiting(), 3);
    queue.on_report(&a, free(2, 0), [0, 0], NOW.plus(29_000));
    assert_eq!(bound(&mut first), Some(Ok(1)));
    assert_eq!(bound(&mut second), Some(Ok(1)));
    stay_full(LATER);
    assert_eq!(bound(&mut third), full);
}

#[test]
fn a_concurrency_limit_also_throttles_invocations_without_retries() {
    let (queue, a, settings) = (queue(), worker(1, 0, 8_192), settings());
    let acquire = || queue.acquire(&settings, TASK, LATER, NOW, [0, 0]);
    let Waiting { mut slot, .. } = acquire() else {
        panic!("nothing is free");
    };
    queue.throttle(from_ref(&a), "Reason", NOW);
    let throttled = bound(&mut slot).unwrap().unwrap_err();
    assert!(!throttled.is_lack_of_capacity(), "{throttled}");
    assert!(matches!(acquire(), AcquireResult::Refused(_)));
}

#[test]
fn no_more_sandboxes_are_asked_for_than_a_function_may_add() {
    let (queue, a, settings) = (queue(), worker(1, 10_000, 1 << 30), settings());
    a.tables.on_report(WorkerLoadReport {
        free_memory_mib: 1 << 30,
        start_budget: 5_000,
        ..WorkerLoadReport::default()
    });
    settings.scale_out.on_others(700, NOW);
    let _waiting: Vec<_> = (0..400)
        .map(|_| queue.acquire(&settings, Arrival::default(), LATER, NOW, [0, 0]))
        .collect();
    let plan = queue
        .plan(&[Arc::clone(&a)], &[Arc::clone(&a)], NOW)
        .unwrap();
    assert_eq!(
        plan.starts[0].1, 300,
        "1,000 in 10 s, less what others asked for"
    );
    assert_eq!(queue.waiting(), 300, "the rest is told at once");
    // A tenth of a second later the rate limit allows ten more starts. Starts requested by other
    // gateways count against it too.
    queue.on_sandboxes_started(&a, 0, NOW);
    queue.on_sandboxes_started(&a, 305, NOW);
    let later = NOW.plus(100);
    let _more: Vec<_> = (0..50)
        .map(|_| queue.acquire(&settings, Arrival::default(), LATER, later, [0, 0]))
        .collect();
    let plan = queue.plan(&[], from_ref(&a), later).unwrap();
    assert_eq!(plan.starts[0].1, 5);
}

#[test]
fn sandboxes_between_two_invocations_are_no_room_for_more_of_the_same() {
    let (queue, a) = (queue(), worker(1, 1_000, 0));
    let _waiting = (wait(&queue), wait(&queue), wait(&queue));
    // Both sandboxes that fit into memory become idle. Two waiting invocations get them.
    a.tables.on_report(WorkerLoadReport {
        idle_memory_mib: 256,
        start_budget: 8,
        ..WorkerLoadReport::default()
    });
    queue.on_report(&a, free(2, 0), [0, 0], NOW);
    assert_eq!(queue.waiting(), 1);
    let evictable_mib = || {
        let candidate = queue.state.lock().rows[&a.id].start_candidate(&settings(), NOW);
        candidate.capacity.idle_memory_mib
    };
    assert_eq!(evictable_mib(), 0);
    a.tables.on_report(WorkerLoadReport {
        idle_memory_mib: 384,
        start_budget: 8,
        ..WorkerLoadReport::default()
    });
    assert_eq!(evictable_mib(), 128, "another version's gives way");
}

/// Regression test for a bug that the simulation found. The task of a replaced version rejects
/// invocations until its queue is empty, and an abandoned entry made it spin until that entry's
/// deadline.
#[test]
fn a_caller_that_disconnects_leaves_no_ticket_behind() {
    let queue = queue();
    let (_, receiver) = wait(&queue);
    assert!(queue.plan(&[], &[], NOW).is_some());
    drop(receiver);
    assert!(queue.plan(&[], &[], NOW).is_none());
    assert_eq!(queue.waiting(), 0);
}

/// Rows of workers without a sandbox of the version must be dropped, because they would cost memory
/// in every version's queue.
#[test]
fn rows_that_say_nothing_are_dropped_and_those_with_sandboxes_stay() {
    let queue = queue();
    let many: Vec<_> = (1..=200).map(|id| worker(id, 0, 8_192)).collect();
    let (ticket, _receiver) = wait(&queue);
    queue.plan(&many, &many[..80], NOW).unwrap();
    assert_eq!(queue.state.lock().rows.len(), 80);
    queue.plan(&many, &many[80..], NOW).unwrap();
    assert_eq!(queue.state.lock().rows.len(), 0, "beyond what is kept");
    queue.on_report(&many[7], free(0, 0), [1, 0], NOW);
    queue.on_start_rejected(&many[8], StartRejection::NoMemory, NOW);
    queue.plan(&many, &many[..80], NOW).unwrap();
    queue.leave(ticket);
    assert!(queue.plan(&many, &many[..80], NOW).is_none());
    let left: Vec<u64> = queue.state.lock().rows.keys().map(|id| id.0).collect();
    assert_eq!(left, [8, 9]);
}
