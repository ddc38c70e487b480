//! Tests of the choice of workers and of the completion of preparations, as tables.

use super::*;
use hearth_core::ids::Version;
use hearth_core::provider::Selector;

fn wanted(name: &str) -> PendingVersion {
    PendingVersion {
        key: VersionKey {
            account: "123456789012".parse().unwrap(),
            function: name.parse().unwrap(),
            version: Version::Latest,
            generation: 1,
            tenant: None,
        },
        runtime: Some("python3.11".into()),
        memory_mib: 128,
        place: None,
    }
}

fn host(id: u64) -> CandidateHost {
    CandidateHost {
        worker: NodeId(id),
        free_memory_mib: 10_000 - id,
        memory_mib: 10_000,
        runtimes: vec!["python3.11".into()],
        labels: Labels::new(),
    }
}

fn gpu() -> Labels {
    Labels::from([("gpu".to_owned(), "yes".to_owned())])
}

#[test]
fn only_workers_of_its_provider_prepare_a_version() {
    let mut f = wanted("f");
    f.place = Some(WorkerPlacement {
        provider: "arn:p".into(),
        selector: Selector {
            labels: gpu(),
            ..Selector::default()
        },
    });
    let of_it = CandidateHost {
        labels: gpu(),
        ..host(3)
    };
    let hosts = [host(1), host(2), of_it];
    let wanted = [f];
    let mut plan = Preparations::default();
    assert_eq!(asked(&plan.plan(&wanted, &hosts, at(0))), [3]);
    let mut plan = Preparations::default();
    assert_eq!(plan.plan(&wanted, &hosts[..2], at(0)), []);
    let actions = plan.plan(&wanted, &hosts[..2], at(NOBODY_SUITS_MS));
    let Some(SettleOutcome::Failed(reason)) = settled(&actions) else {
        panic!("{actions:?}");
    };
    assert_eq!(reason.code, "InsufficientCapacity");
    assert!(reason.message.contains("arn:p") && reason.message.contains("gpu=yes"));
}

fn at(ms: u64) -> MonotonicMs {
    MonotonicMs(ms)
}

fn asked(actions: &[ReconcileAction]) -> Vec<u64> {
    actions
        .iter()
        .filter_map(|a| match a {
            ReconcileAction::Prepare { worker, .. } => Some(worker.0),
            ReconcileAction::Settle { .. } => None,
        })
        .collect()
}

fn settled(actions: &[ReconcileAction]) -> Option<&SettleOutcome> {
    actions.iter().find_map(|a| match a {
        ReconcileAction::Settle { outcome, .. } => Some(outcome),
        ReconcileAction::Prepare { .. } => None,
    })
}

fn reason() -> StateReason {
    StateReason {
        code: "InvalidZipFileException".into(),
        message: "broken".into(),
    }
}

#[test]
fn first_success_settles_but_not_before_a_quarter_of_a_second() {
    let mut plan = Preparations::default();
    let (f, hosts) = (wanted("f"), [host(1), host(2), host(3)]);
    let wanted = [f.clone()];
    assert_eq!(asked(&plan.plan(&wanted, &hosts, at(0))), [1, 2]);
    plan.on_prepared(NodeId(2), &f.key, Ok(()));
    assert_eq!(plan.plan(&wanted, &hosts, at(249)), []);
    let actions = plan.plan(&wanted, &hosts, at(250));
    assert_eq!(settled(&actions), Some(&SettleOutcome::Successful));
    assert_eq!(plan.plan(&wanted, &hosts, at(1_249)), []);
    assert_eq!(
        plan.plan(&wanted, &hosts, at(1_250)).len(),
        1,
        "proposed again"
    );
    assert_eq!(plan.plan(&[], &hosts, at(1_300)), []);
    assert!(plan.under_way.is_empty());
}

fn failure(actions: &[ReconcileAction]) -> Option<(&str, &str)> {
    match settled(actions)? {
        SettleOutcome::Failed(reason) => Some((&reason.code, &reason.message)),
        SettleOutcome::Successful => None,
    }
}

#[test]
fn without_a_worker_in_session_it_waits() {
    let mut plan = Preparations::default();
    let (f, mut other) = ([wanted("f")], host(1));
    other.runtimes.clear();
    for now in [0, 10_000, 100_000] {
        assert_eq!(plan.plan(&f, &[], at(now)), []);
        // The worker was connected for a moment and left again: the wait restarts.
        let shortly = plan.plan(&f, std::slice::from_ref(&other), at(now + 1));
        assert_eq!(shortly, []);
    }
    assert_eq!(asked(&plan.plan(&f, &[host(3)], at(100_002))), [3]);
}

#[test]
fn a_runtime_that_no_worker_has_fails_and_says_what_to_do() {
    let mut plan = Preparations::default();
    let (f, mut other) = ([wanted("f")], host(1));
    other.runtimes = vec!["nodejs22.x".into()];
    let hosts = [other, host(2)];
    assert_eq!(plan.plan(&f, &hosts[..1], at(0)), []);
    assert_eq!(plan.plan(&f, &hosts[..1], at(2_999)), []);
    let actions = plan.plan(&f, &hosts[..1], at(3_000));
    let text = "No worker has the runtime python3.11. Run `hearth runtime install python3.11` on the workers.";
    assert_eq!(failure(&actions), Some(("InvalidRuntime", text)));
    let mut old = wanted("old");
    old.runtime = Some("python3.8".into());
    let reason = old.unsuitable_reason(&hosts).message;
    let command = "`hearth runtime install python3.8 --image public.ecr.aws/lambda/python:3.8`";
    assert!(reason.contains(command), "{reason}");
    assert_eq!(plan.plan(&f, &hosts[..1], at(3_999)), []);
    assert_eq!(plan.plan(&f, &hosts[..1], at(4_000)).len(), 1, "again");
    assert_eq!(asked(&plan.plan(&f, &hosts, at(4_001))), [2]);
    assert!(plan.unsuited.is_empty());
}

#[test]
fn memory_that_no_worker_has_fails_and_says_so() {
    let mut plan = Preparations::default();
    let (f, mut small, mut other) = ([wanted("f")], host(1), host(2));
    small.memory_mib = 127;
    other.runtimes.clear();
    let hosts = [small, other];
    assert_eq!(plan.plan(&f, &hosts, at(0)), []);
    let actions = plan.plan(&f, &hosts, at(3_000));
    let (code, message) = failure(&actions).unwrap();
    assert_eq!(code, "InsufficientCapacity");
    assert!(message.contains("128 MB"), "{message}");
}

#[test]
fn silence_is_asked_again_elsewhere_first() {
    let mut plan = Preparations::default();
    let (f, hosts) = ([wanted("f")], [host(1), host(2), host(3)]);
    assert_eq!(asked(&plan.plan(&f, &hosts, at(0))), [1, 2]);
    assert_eq!(plan.plan(&f, &hosts, at(4_999)), []);
    assert_eq!(asked(&plan.plan(&f, &hosts, at(5_000))), [3, 1]);
    assert_eq!(asked(&plan.plan(&f, &hosts, at(10_000))), [2, 3]);
}

#[test]
fn an_image_that_takes_long_stays_with_the_workers_that_were_asked() {
    let mut plan = Preparations::default();
    let mut image = wanted("f");
    image.runtime = None;
    let image = [image];
    let hosts: Vec<CandidateHost> = (1..=6).map(host).collect();
    assert_eq!(asked(&plan.plan(&image, &hosts, at(0))), [1, 2]);
    assert_eq!(plan.plan(&image, &hosts, at(4_999)), []);
    for now in [5_000, 10_000, 60_000] {
        let again = asked(&plan.plan(&image, &hosts, at(now)));
        assert_eq!(again, [1, 2], "the same");
    }
    assert_eq!(asked(&plan.plan(&image, &hosts[1..], at(60_001))), [3]);
    let late = plan.plan(&image, &hosts[1..], at(IMAGE_TIMEOUT_MS));
    assert_eq!(asked(&late), [3, 4], "in the place of 2");
}

#[test]
fn a_worker_that_left_is_replaced_at_once() {
    let mut plan = Preparations::default();
    let f = [wanted("f")];
    assert_eq!(asked(&plan.plan(&f, &[host(1), host(2)], at(0))), [1, 2]);
    assert_eq!(asked(&plan.plan(&f, &[host(2), host(3)], at(1))), [3]);
}

#[test]
fn failure_needs_a_second_opinion_when_there_is_one() {
    let mut plan = Preparations::default();
    let f = wanted("f");
    let (wanted, both) = ([f.clone()], [host(1), host(2)]);
    assert_eq!(asked(&plan.plan(&wanted, &both, at(0))), [1, 2]);
    plan.on_prepared(NodeId(1), &f.key, Err(reason()));
    assert_eq!(plan.plan(&wanted, &both, at(300)), []);
    plan.on_prepared(NodeId(2), &f.key, Err(reason()));
    let actions = plan.plan(&wanted, &both, at(301));
    assert_eq!(settled(&actions), Some(&SettleOutcome::Failed(reason())));
}

#[test]
fn one_that_is_slow_is_waited_for_though_another_has_failed() {
    let mut plan = Preparations::default();
    let f = wanted("f");
    let (wanted, both) = ([f.clone()], [host(1), host(2)]);
    plan.plan(&wanted, &both, at(0));
    plan.on_prepared(NodeId(1), &f.key, Err(reason()));
    let actions = plan.plan(&wanted, &both, at(ASK_AGAIN_MS));
    assert_eq!((asked(&actions), settled(&actions)), (vec![2], None));

    let mut silent = plan.clone();
    plan.on_prepared(NodeId(2), &f.key, Ok(()));
    let actions = plan.plan(&wanted, &both, at(ASK_AGAIN_MS + 1));
    assert_eq!(settled(&actions), Some(&SettleOutcome::Successful));

    let mut later = (2..20).map(|n| n * ASK_AGAIN_MS);
    let ended = later.find(|now| settled(&silent.plan(&wanted, &both, at(*now))).is_some());
    assert_eq!(ended, Some(LATE_MS), "not for ever");
}

#[test]
fn success_anywhere_outweighs_a_failure() {
    let mut plan = Preparations::default();
    let f = wanted("f");
    let (wanted, both) = ([f.clone()], [host(1), host(2)]);
    plan.plan(&wanted, &both, at(0));
    plan.on_prepared(NodeId(1), &f.key, Err(reason()));
    plan.on_prepared(NodeId(2), &f.key, Ok(()));
    let actions = plan.plan(&wanted, &both, at(300));
    assert_eq!(settled(&actions), Some(&SettleOutcome::Successful));
}

#[test]
fn the_only_worker_decides_a_failure() {
    let mut plan = Preparations::default();
    let f = wanted("f");
    let wanted = [f.clone()];
    plan.plan(&wanted, &[host(1)], at(0));
    plan.on_prepared(NodeId(1), &f.key, Err(reason()));
    let actions = plan.plan(&wanted, &[host(1)], at(250));
    assert_eq!(settled(&actions), Some(&SettleOutcome::Failed(reason())));
}

#[test]
fn preparations_are_spread_over_the_workers() {
    let mut plan = Preparations::default();
    let many: Vec<PendingVersion> = (0..6).map(|i| wanted(&format!("f{i}"))).collect();
    let hosts: Vec<CandidateHost> = (1..=4).map(host).collect();
    let mut asked = asked(&plan.plan(&many, &hosts, at(0)));
    asked.sort_unstable();
    assert_eq!(asked, [1, 1, 1, 2, 2, 2, 3, 3, 3, 4, 4, 4]);
}

/// Returns the given number of functions for each of the given number of accounts.
fn waiting(accounts: usize, functions: usize) -> Vec<PendingVersion> {
    let all = (0..accounts).flat_map(|account| (0..functions).map(move |i| (account, i)));
    let all = all.map(|(account, i)| {
        let mut one = wanted(&format!("f{i}"));
        one.key.account = format!("{account:012}").parse().unwrap();
        one
    });
    all.collect()
}

#[test]
fn preparations_at_a_time_are_bounded_for_each_account_and_for_all() {
    let own = ACCOUNT_PREPARING_MAX;
    for (accounts, expected) in [(1, own), (3, 3 * own), (10, PREPARING_MAX)] {
        let many = waiting(accounts, own + 10);
        let actions = Preparations::default().plan(&many, &[host(1)], at(0));
        assert_eq!(actions.len(), expected);
    }
}

#[test]
fn slow_images_hold_up_neither_archives_nor_the_images_of_others() {
    let mut plan = Preparations::default();
    let mut all = waiting(1, PREPARING_MAX);
    for image in &mut all {
        image.runtime = None;
    }
    let begun = plan.plan(&all, &[host(1)], at(0));
    assert_eq!(begun.len(), ACCOUNT_PREPARING_MAX);
    let mut archive = wanted("z");
    archive.key.account = all[0].key.account.clone();
    let mut of_another = wanted("z");
    of_another.runtime = None;
    all.extend([archive.clone(), of_another.clone()]);
    let prepare = |wanted: PendingVersion| ReconcileAction::Prepare {
        worker: NodeId(1),
        key: wanted.key,
    };
    let expected = [prepare(archive), prepare(of_another)];
    assert_eq!(plan.plan(&all, &[host(1)], at(1)), expected);
}

#[test]
fn versions_that_no_worker_can_prepare_do_not_delay_others() {
    let mut plan = Preparations::default();
    let mut many: Vec<PendingVersion> = (0..PREPARING_MAX + 10)
        .map(|i| wanted(&format!("f{i}")))
        .collect();
    for wanted in &mut many {
        wanted.runtime = Some("cobol".into());
    }
    many.push(wanted("z"));
    assert_eq!(asked(&plan.plan(&many, &[host(1)], at(0))), [1]);
}
