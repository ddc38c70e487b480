//! Tests of the worker's half, rule by rule. Its behaviour on a bad network is tested in
//! `tests/permits_simulation.rs`.

use super::*;
use proptest::prelude::*;

const TTL_MS: u64 = 1_000;
const LIFE: Incarnation = Incarnation(5);

fn pool(name: &str) -> PoolKey {
    PoolKey {
        account: "123456789012".parse().unwrap(),
        function: name.parse().ok(),
        provisioned: None,
    }
}

fn ms(at: u64) -> MonotonicMs {
    MonotonicMs(at)
}

fn grant(name: &str, n: u32, sequence: u64, session: u64) -> Grant {
    Grant {
        pool: pool(name),
        n,
        sequence: GrantSequence(sequence),
        incarnation: LIFE,
        session,
    }
}

fn shrink(name: &str, n: u32, base: u64, session: u64) -> ShrinkRequest {
    ShrinkRequest {
        pool: pool(name),
        n,
        base: GrantSequence(base),
        incarnation: LIFE,
        session,
    }
}

fn renewed(session: u64, sent_at: u64) -> RenewalReply {
    RenewalReply::Renewed {
        session,
        sent_at: ms(sent_at),
    }
}

/// Registered at 0, renewed at 0, with 2 permits of `f` and of the unreserved pool as of index 10.
fn worker() -> WorkerPermits {
    let mut worker = WorkerPermits::new(NodeId(1), LIFE, TTL_MS, ms(0));
    worker.on_reply(&renewed(1, 0), ms(1));
    assert!(worker.on_grant(&grant("f", 2, 10, 1), ms(1)));
    assert!(worker.on_grant(&grant("", 2, 10, 1), ms(1)));
    worker
}

fn acquire(worker: &mut WorkerPermits, name: &str, at: u64) -> Option<Permit> {
    match worker.try_acquire(&pool(name), ms(at)) {
        AcquireResult::Permit(permit) => Some(permit),
        AcquireResult::NoPermit | AcquireResult::Fenced => None,
    }
}

#[test]
fn accepts_up_to_the_ceiling_and_again_after_a_release() {
    let mut worker = worker();
    let first = acquire(&mut worker, "f", 2).unwrap();
    let _second = acquire(&mut worker, "f", 2).unwrap();
    assert_eq!(
        worker.try_acquire(&pool("f"), ms(2)),
        AcquireResult::NoPermit
    );
    assert_eq!(
        worker.try_acquire(&pool("unknown"), ms(2)),
        AcquireResult::NoPermit
    );
    worker.release(&pool("f"), first);
    assert!(acquire(&mut worker, "f", 2).is_some());
}

#[test]
fn invocations_of_an_exact_pool_begin_before_the_session_ends() {
    let mut session = WorkerSession::new(NodeId(1), LIFE, TTL_MS, ms(0));
    session.on_reply(&renewed(1, 5), ms(6));
    let view = session.view(ms(6));
    for (name, before) in [("f", Some(ms(5 + TTL_MS))), ("", None)] {
        let gate = PoolGate::new(&pool(name), GrantSequence(0));
        assert_eq!(gate.start_deadline(view), before, "{name}");
    }
}

#[test]
fn grant_is_taken_only_if_newer_of_this_life_and_of_this_session() {
    let other_life = Grant {
        incarnation: Incarnation(4),
        ..grant("f", 9, 11, 1)
    };
    for (message, taken) in [
        (grant("f", 9, 11, 1), true),
        (grant("f", 0, 11, 1), true),
        (grant("f", 9, 10, 1), false),
        (grant("f", 9, 9, 1), false),
        (grant("f", 9, 11, 2), false),
        (other_life, false),
    ] {
        let mut worker = worker();
        assert_eq!(worker.on_grant(&message, ms(2)), taken, "{message:?}");
        let ceiling = worker.report(&pool("f"), ms(2)).ceiling;
        assert_eq!(ceiling, if taken { message.n } else { 2 });
    }
}

#[test]
fn shrink_lowers_at_once_and_responds_with_what_runs() {
    let mut worker = worker();
    let permits = [acquire(&mut worker, "f", 2), acquire(&mut worker, "f", 2)];
    let response = worker.on_shrink(&shrink("f", 1, 10, 1), ms(3)).unwrap();
    assert_eq!((response.n, response.base), (2, GrantSequence(10)));
    for permit in permits.into_iter().flatten() {
        worker.release(&pool("f"), permit);
    }
    assert_eq!(worker.report(&pool("f"), ms(3)).ceiling, 1);
    let response = worker.on_shrink(&shrink("f", 1, 10, 1), ms(3)).unwrap();
    assert_eq!(response.n, 1);
}

#[test]
fn a_shrink_applies_only_to_the_present_or_a_newer_grant() {
    let mut worker = worker();
    assert_eq!(worker.on_shrink(&shrink("f", 0, 9, 1), ms(2)), None);
    assert_eq!(worker.report(&pool("f"), ms(2)).ceiling, 2);
    assert!(worker.on_shrink(&shrink("f", 1, 12, 1), ms(2)).is_some());
    assert!(
        !worker.on_grant(&grant("f", 5, 12, 1), ms(2)),
        "the grant the shrink was about"
    );
    assert_eq!(worker.report(&pool("f"), ms(2)).ceiling, 1);
}

#[test]
fn silence_closes_reserved_pools_and_not_the_unreserved_one() {
    let mut worker = worker();
    assert!(acquire(&mut worker, "f", TTL_MS - 1).is_some());
    assert_eq!(
        worker.try_acquire(&pool("f"), ms(TTL_MS)),
        AcquireResult::Fenced
    );
    assert!(acquire(&mut worker, "", 100 * TTL_MS).is_some());
    // A reply to the old session, or to the new one, does not bring the old ceiling back.
    let session = worker.renewal(ms(101_000)).session;
    worker.on_reply(&renewed(1, 101_000), ms(101_001));
    worker.on_reply(&renewed(session, 101_000), ms(101_001));
    assert_eq!(
        worker.try_acquire(&pool("f"), ms(101_002)),
        AcquireResult::Fenced
    );
    assert_eq!(worker.report(&pool("f"), ms(101_002)).ceiling, 0);
    assert!(
        !worker.on_grant(&grant("f", 2, 11, 1), ms(101_002)),
        "sent before the silence"
    );
    assert!(worker.on_grant(&grant("f", 2, 12, session), ms(101_002)));
    assert!(acquire(&mut worker, "f", 101_002).is_some());
}

#[test]
fn time_counts_from_the_sending_of_the_renewal() {
    let mut worker = worker();
    worker.on_reply(&renewed(1, 500), ms(990));
    assert!(acquire(&mut worker, "f", 1_499).is_some());
    assert_eq!(
        worker.try_acquire(&pool("f"), ms(1_500)),
        AcquireResult::Fenced
    );
}

/// A leader may hold an old reply while the worker starts a new incarnation on another machine.
/// That machine's clock may be days behind.
#[test]
fn a_response_to_an_earlier_life_does_not_make_a_lease_for_days() {
    let mut worker = worker();
    worker.on_reply(&renewed(1, 100 * TTL_MS), ms(500));
    assert_eq!(
        worker.try_acquire(&pool("f"), ms(TTL_MS)),
        AcquireResult::Fenced
    );
}

#[test]
fn session_that_was_never_answered_ends_too_and_its_grants_with_it() {
    let mut worker = WorkerPermits::new(NodeId(1), LIFE, TTL_MS, ms(0));
    assert!(worker.on_grant(&grant("f", 2, 10, 1), ms(1)));
    assert_eq!(
        worker.try_acquire(&pool("f"), ms(2)),
        AcquireResult::Fenced,
        "not answered yet"
    );
    assert_eq!(worker.report(&pool("f"), ms(2)).ceiling, 2);
    assert_eq!(worker.renewal(ms(TTL_MS)).session, 2);
    worker.on_reply(&renewed(2, TTL_MS), ms(TTL_MS + 1));
    assert_eq!(
        worker.try_acquire(&pool("f"), ms(TTL_MS + 2)),
        AcquireResult::Fenced
    );
}

#[test]
fn superseded_worker_accepts_nothing_ever() {
    let mut worker = worker();
    worker.on_reply(&RenewalReply::Superseded, ms(2));
    for name in ["f", "", "unknown"] {
        assert_eq!(
            worker.try_acquire(&pool(name), ms(3)),
            AcquireResult::Fenced,
            "{name:?}"
        );
    }
    assert!(!worker.on_grant(&grant("f", 5, 50, 1), ms(3)));
}

#[test]
fn gate_made_again_does_not_take_an_old_grant_for_a_new_one() {
    let mut worker = worker();
    assert!(worker.on_grant(&grant("f", 0, 11, 1), ms(2)));
    worker.forget_closed(ms(2));
    assert!(!worker.on_grant(&grant("f", 2, 10, 1), ms(3)));
    assert!(worker.on_grant(&grant("f", 2, 12, 1), ms(3)));
}

/// A worker discards gates that are closed and idle. The leader must still be able to reclaim a
/// share that it counts there. The simulation found this: the request was older than the floor of
/// the new gate and never got a response.
#[test]
fn a_share_of_which_the_gate_was_forgotten_can_be_taken_back() {
    let mut worker = worker();
    let permit = acquire(&mut worker, "f", 2).unwrap();
    assert_eq!(
        worker.on_shrink(&shrink("f", 0, 10, 1), ms(3)).unwrap().n,
        1
    );
    worker.release(&pool("f"), permit);
    assert!(worker.on_grant(&grant("g", 1, 20, 1), ms(4)));
    assert_eq!(
        worker.on_shrink(&shrink("g", 0, 20, 1), ms(4)).unwrap().n,
        0
    );
    worker.forget_closed(ms(4));
    for _ in 0..2 {
        let response = worker.on_shrink(&shrink("f", 0, 10, 1), ms(5)).unwrap();
        assert_eq!((response.n, response.base), (0, GrantSequence(10)));
    }
    assert!(
        !worker.on_grant(&grant("f", 2, 10, 1), ms(6)),
        "an old grant"
    );
    assert!(worker.on_grant(&grant("f", 2, 21, 1), ms(7)));
    assert!(worker.on_shrink(&shrink("f", 0, 10, 1), ms(8)).is_none());
}

/// A pool that is deleted while a worker is cut off is reclaimed, and the leader never mentions it
/// to the worker again.
#[test]
fn a_share_that_is_not_given_again_after_a_silence_is_forgotten() {
    let mut worker = worker();
    let permit = acquire(&mut worker, "f", 2).unwrap();
    let (back, late) = (10_000, 10_001 + GIVEN_AGAIN_MS);
    for at in (back..late).step_by(500) {
        worker.on_reply(&renewed(2, at), ms(at + 1));
    }
    let known = |worker: &mut WorkerPermits, at| {
        worker.forget_closed(ms(at));
        worker.renewal(ms(at)).pools.len()
    };
    assert_eq!(known(&mut worker, late), 2, "one still runs");
    worker.release(&pool("f"), permit);
    assert_eq!(known(&mut worker, late - 1), 2, "it may be given again");
    assert_eq!(known(&mut worker, late), 1, "the unreserved one lasts");
    assert!(
        !worker.on_grant(&grant("f", 2, 10, 2), ms(late)),
        "an old grant"
    );
    assert!(worker.on_grant(&grant("f", 2, 11, 2), ms(late)));
}

#[test]
fn a_share_of_an_ended_session_counts_until_its_next_grant() {
    let mut session = WorkerSession::new(NodeId(1), LIFE, TTL_MS, ms(0));
    let mut gate = PoolGate::new(&pool("f"), GrantSequence(0));
    assert!(gate.on_grant(&grant("f", 4, 10, 1), session.view(ms(0)), ms(0)));
    let cut_off = session.view(ms(60_000));
    assert_eq!(gate.last_ceiling(cut_off, ms(60_000)), 4);
    session.on_reply(&renewed(2, 60_000), ms(60_001));
    let back = session.view(ms(60_001));
    assert_eq!(gate.last_ceiling(back, ms(60_000 + GIVEN_AGAIN_MS)), 4);
    assert_eq!(gate.last_ceiling(back, ms(60_001 + GIVEN_AGAIN_MS)), 0);
    assert!(gate.on_grant(&grant("f", 3, 11, 2), back, ms(60_002)));
    assert_eq!(gate.last_ceiling(back, ms(60_001 + GIVEN_AGAIN_MS)), 3);
}

#[test]
fn an_ending_worker_returns_unused_permits_and_admits_nothing() {
    let view = WorkerSession::new(NodeId(1), LIFE, TTL_MS, ms(0)).view(ms(0));
    let mut gate = PoolGate::new(&pool(""), GrantSequence(0));
    assert!(gate.on_grant(&grant("", 2, 10, 1), view, ms(0)));
    let AcquireResult::Permit(permit) = gate.try_acquire(view, ms(1)) else {
        panic!("there are two");
    };
    let response = gate.give_back(&pool(""), NodeId(1));
    assert_eq!((response.n, response.base), (1, GrantSequence(10)));
    gate.release(permit);
    assert_eq!(gate.try_acquire(view, ms(2)), AcquireResult::NoPermit);
    assert!(
        !gate.on_grant(&grant("", 2, 10, 1), view, ms(2)),
        "repeated"
    );
    assert_eq!(gate.give_back(&pool(""), NodeId(1)).n, 0);
}

proptest! {
    /// I3: repeating and reordering grants of one session converges on the newest grant.
    #[test]
    fn newest_grant_wins_in_any_order(
        sent in prop::collection::vec((0_u32..9, 11_u64..40), 1..20).prop_shuffle(),
    ) {
        let mut worker = worker();
        // One index has one value.
        let value = |sequence: u64| u32::try_from(sequence % 7).unwrap();
        for (_, sequence) in sent.iter().chain(&sent) {
            worker.on_grant(&grant("f", value(*sequence), *sequence, 1), ms(2));
        }
        let newest = sent.iter().map(|(_, s)| *s).max().unwrap();
        prop_assert_eq!(worker.report(&pool("f"), ms(2)).ceiling, value(newest));
    }
}
