//! Tests of the spread and the status of provisioned concurrency, with synthetic states and
//! reports.

use hearth_core::control::VersionChange;
use hearth_core::ids::{Incarnation, UnixMs};
use hearth_core::permits::{GrantTable, PermitAction, PermitTiming, Renewal};
use hearth_core::provider::{Labels, Selector, WorkerPlacement, provider_arn};

use super::*;
use crate::reconcile::observed::{ObservedWorker, ProvisionedSandboxes};
use crate::state::command::{Command, Registration};
use crate::state::tests::history;

const LIFE: Incarnation = Incarnation(1);

fn pool() -> PoolKey {
    let (account, name) = ("123456789012".parse().unwrap(), "f".parse().unwrap());
    PoolKey::provisioned(&account, &name, 1)
}

fn change(change: VersionChange) -> Command {
    Command::ChangeVersions {
        account: pool().account,
        name: pool().function.unwrap(),
        change: Box::new(change),
        revision_id: "r-version".into(),
        latest_revision_id: "r-latest".into(),
        at: UnixMs(9),
    }
}

/// The placement of functions whose provider selects workers with these labels.
fn place(labels: Labels) -> WorkerPlacement {
    WorkerPlacement {
        provider: provider_arn("us-east-1", &pool().account, "p"),
        selector: Selector {
            labels,
            ..Selector::default()
        },
    }
}

fn register(id: u64) -> Command {
    Command::RegisterWorker {
        worker: NodeId(id),
        registration: Registration {
            incarnation: LIFE,
            addr: format!("worker-{id}:9000"),
            memory_mib: 1_000,
            runtimes: Vec::new(),
            labels: BTreeMap::new(),
        },
    }
}

/// Returns a state with two workers. The first has both provisioned sandboxes of a version with 128
/// MB. Its capacity provider selects any worker.
fn state() -> State {
    let mut commands = history();
    // These commands create `f`.
    commands.truncate(3);
    if let Command::CreateFunction { config, .. } = &mut commands[1] {
        config.place = Some(Box::new(place(Labels::new())));
    }
    commands.extend([
        change(VersionChange::Publish {
            code_sha256: None,
            description: None,
            revision_id: None,
        }),
        change(VersionChange::PutProvisioned {
            qualifier: "1".parse().unwrap(),
            requested: 2,
        }),
        register(1),
        register(2),
        Command::ChangeGrants {
            term: 0,
            changes: vec![GrantChange::Grow {
                worker: NodeId(1),
                pool: pool(),
                n: 2,
                incarnation: LIFE,
            }],
        },
    ]);
    let mut state = State::default();
    for (index, command) in (1..).zip(&commands) {
        state.apply(index, command);
    }
    assert_eq!(state.grants.table().granted_sum(&pool()), 2);
    state
}

fn worker(free_memory_mib: u64, ready: u32, failure: Option<&str>) -> ObservedWorker {
    let kept = ProvisionedSandboxes {
        ready,
        starting: 0,
        failure: failure.map(str::to_owned),
    };
    ObservedWorker {
        incarnation: LIFE,
        memory_mib: 1_000,
        free_memory_mib,
        sandboxes: 7,
        runtimes: Vec::new(),
        labels: Labels::new(),
        draining: false,
        drain_sent: None,
        last_heard: MonotonicMs(0),
        in_flight: 0,
        kept: BTreeMap::from([(pool(), kept)]),
    }
}

fn renew(permits: &mut LeaderPermits, table: &GrantTable, now: MonotonicMs) {
    for worker in [NodeId(1), NodeId(2)] {
        let renewal = Renewal {
            worker,
            incarnation: LIFE,
            session: 1,
            sent_at: now,
            pools: Vec::new(),
        };
        permits.on_renewal(table, renewal, now);
    }
}

/// The first worker has both sandboxes. The second is full of sandboxes of other functions, or is
/// not.
#[test]
fn ready_sandboxes_move_only_to_free_memory() {
    let state = state();
    let table = state.grants.table();
    for (free_mib, expected) in [(0, false), (127, false), (128, true)] {
        let timing = PermitTiming::default();
        let mut permits = LeaderPermits::elected(timing, table, MonotonicMs(0));
        let mut observed = ObservedWorkers::default();
        observed.insert(NodeId(1), worker(0, 2, None));
        observed.insert(NodeId(2), worker(free_mib, 0, None));
        let mut is_moved = false;
        for now in (0..10).map(|second| MonotonicMs(1_000 * second)) {
            renew(&mut permits, table, now);
            plan_rebalance(&state, &observed, &mut permits, MonotonicMs(0), now);
            is_moved |= !permits.plan_shrinks(table, now).is_empty();
        }
        assert_eq!(is_moved, expected, "{free_mib} MB free");
    }
}

/// The provider changes, and selects only the second worker.
#[test]
fn provisioned_sandboxes_leave_workers_that_are_not_selected() {
    let (mut state, now) = (state(), MonotonicMs(0));
    let labels = Labels::from([("gpu".to_owned(), "yes".to_owned())]);
    let mut observed = ObservedWorkers::default();
    observed.insert(NodeId(1), worker(0, 2, None));
    let selected = ObservedWorker {
        labels: labels.clone(),
        ..worker(500, 0, None)
    };
    observed.insert(NodeId(2), selected);
    let timing = PermitTiming::default();
    let mut permits = LeaderPermits::elected(timing, state.grants.table(), now);
    renew(&mut permits, state.grants.table(), now);
    let mut shrinks = |state: &State| {
        plan_rebalance(state, &observed, &mut permits, now, now);
        permits.plan_shrinks(state.grants.table(), now)
    };
    let available = |state: &State| status(state, &observed, &pool(), now).available;
    assert_eq!((shrinks(&state), available(&state)), (vec![], 2));
    let changed = Command::PlaceFunctions {
        account: pool().account,
        place: place(labels),
    };
    state.apply(90, &changed);
    assert_eq!(available(&state), 0);
    let leaving = shrinks(&state);
    let [PermitAction::SendShrink { worker, shrink }] = &leaving[..] else {
        panic!("{leaving:?}");
    };
    assert_eq!((*worker, shrink.n), (NodeId(1), 0));
}

/// Both sandboxes are granted to the first worker.
#[test]
fn sandboxes_whose_init_fails_are_not_allocated() {
    let (state, now) = (state(), MonotonicMs(0));
    for (ready, failure) in [(0, None), (0, Some("init")), (1, Some("init")), (2, None)] {
        let mut observed = ObservedWorkers::default();
        observed.insert(NodeId(1), worker(0, ready, failure));
        let expected = ProvisionedStatus {
            allocated: ready,
            available: ready,
            failure: failure.map(str::to_owned),
        };
        assert_eq!(status(&state, &observed, &pool(), now), expected);
    }
}

#[test]
fn many_pools_without_a_place_are_looked_at_less_often() {
    for (unplaced, ago_ms, expected) in [
        (0, 0, true),
        (1, 249, false),
        (10, 250, true),
        (300, 250, false),
        (300, 1_200, true),
    ] {
        assert_eq!(is_look_due(unplaced, ago_ms), expected, "{unplaced}");
    }
}

#[test]
fn a_provider_whose_workers_drain_lacks_workers_and_no_runtime() {
    let labels = Labels::from([("gpu".to_owned(), "yes".to_owned())]);
    let mut selector = Selector::default();
    selector.labels.clone_from(&labels);
    let provider = "arn:p".to_owned();
    let needs = VersionRequirements {
        runtime: Some("python3.11".to_owned()),
        memory_mib: 128,
        place: Some(WorkerPlacement { provider, selector }),
    };
    let mut observed = ObservedWorkers::default();
    observed.insert(NodeId(1), worker(500, 0, None));
    let draining = ObservedWorker {
        labels,
        draining: true,
        ..worker(500, 0, None)
    };
    observed.insert(NodeId(2), draining);
    let text = unplaced_reason(&needs, &[], &observed, MonotonicMs(0));
    assert!(text.contains("gpu=yes"), "{text}");
}

#[test]
fn a_failed_worker_gets_more_only_if_no_other_has_memory() {
    let needs = VersionRequirements {
        runtime: None,
        memory_mib: 128,
        place: None,
    };
    for (failed, whole_mib, expected) in [
        ([false, false], 500, vec![1, 2]),
        ([true, false], 500, vec![2]),
        ([true, false], 127, vec![1, 2]),
        ([true, true], 500, vec![1, 2]),
    ] {
        let (mut observed, mut rooms) = (ObservedWorkers::default(), BTreeMap::new());
        for (id, failed) in (1..).map(NodeId).zip(failed) {
            observed.insert(id, worker(0, 0, failed.then_some("no memory")));
            let whole_mib = if id == NodeId(2) { whole_mib } else { 500 };
            let room = AvailableMemory {
                free_mib: 0,
                whole_mib,
            };
            rooms.insert(id, room);
        }
        let hosts = hosts_for_more(&observed, &rooms, &pool(), &needs);
        let hosts: Vec<u64> = hosts.iter().map(|host| host.worker.0).collect();
        assert_eq!(hosts, expected, "{failed:?} {whole_mib}");
    }
}
