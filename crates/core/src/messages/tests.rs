//! Tests of commands, one after the other.

use super::*;
use crate::error::ErrorCode;
use crate::ids::{NodeId, UnixMs};
use crate::store::{JsonBody, Key};

pub(super) const KIND: &str = "test/queue";

/// The target of a short name: `1/f`.
pub(super) fn target(name: &str) -> Target {
    let (account, name) = name.split_once('/').expect("account/name");
    Target {
        account: format!("{account:0>12}").parse().expect("digits"),
        key: Key::new(KIND, name),
    }
}

/// A group with the index of its next record.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Log {
    pub(super) group: MessageGroupState,
    pub(super) index: u64,
}

impl Log {
    pub(super) fn apply(&mut self, command: Command) -> Reply {
        self.index += 1;
        self.group.apply(self.index, command)
    }

    /// Applies steps to messages under their newest leases. Returns whether each was applied.
    pub(super) fn change(&mut self, changes: Vec<MessageChange>, now: u64) -> Vec<bool> {
        let now = UnixMs(now);
        match self.apply(Command::Change { changes, now }) {
            Reply::Changed(taken) => taken,
            reply => panic!("{reply:?}"),
        }
    }

    fn step(&mut self, id: &str, step: MessageStep, now: u64) -> bool {
        let lease = self.group.get(id).expect("kept").lease_id();
        self.change(vec![MessageChange { lease, step }], now) == [true]
    }

    /// Leases messages as the leader does, for 30 ms.
    pub(super) fn lease(&mut self, order: &mut RoundRobin, count: usize, now: u64) -> Vec<Message> {
        let want = LeaseFilter {
            kind: KIND.to_owned(),
            count,
            ..LeaseFilter::default()
        };
        let chosen = order.choose(&self.group, &want, UnixMs(now));
        let changes: Vec<MessageChange> = chosen
            .iter()
            .map(|one| lease(one.lease_id(), now))
            .collect();
        let numbers: Vec<u64> = chosen.iter().map(|one| one.number).collect();
        let taken = self.change(changes, now);
        assert!(taken.iter().all(|taken| *taken));
        let messages = numbers.into_iter().filter_map(|n| self.group.message(n));
        messages.cloned().collect()
    }
}

pub(super) fn lease(lease: LeaseId, now: u64) -> MessageChange {
    let (holder, until) = (NodeId(1), UnixMs(now + 30));
    let step = MessageStep::Lease { holder, until };
    MessageChange { lease, step }
}

pub(super) fn append(id: &str, to: &str, now: u64, messages: u32) -> Command {
    let message = NewMessage {
        id: id.to_owned(),
        target: target(to),
        details: JsonBody::from_value(&()).expect("JSON"),
        payload_bytes: 100,
        due: UnixMs(now),
        terms: None,
    };
    let room = GroupCapacity {
        messages,
        bytes: 1 << 20,
    };
    let now = UnixMs(now);
    Command::Append { message, room, now }
}

fn back(due: u64, counts: bool) -> MessageStep {
    let due = UnixMs(due);
    MessageStep::Return {
        due,
        counts,
        reason: None,
    }
}

pub(super) fn end(failed: bool) -> MessageStep {
    MessageStep::End {
        end: MessageOutcome::Dropped,
        failed,
        counts: true,
    }
}

fn ids(messages: &[Message]) -> Vec<&str> {
    messages.iter().map(|one| one.id.as_str()).collect()
}

#[test]
fn a_repeated_message_is_kept_once_and_a_reused_id_is_rejected() {
    let mut log = Log::default();
    assert_eq!(log.apply(append("a", "1/f", 5, 1)), Reply::Kept);
    let before = log.group.clone();
    assert_eq!(log.apply(append("a", "1/f", 9, 1)), Reply::Kept);
    let Reply::Refused(rejection) = log.apply(append("a", "2/f", 9, 1)) else {
        panic!("taken")
    };
    assert_eq!(rejection.to_string(), "another message has the id a");
    for id in ["", &"x".repeat(65)] {
        let rejected = Reply::Refused(AppendRejection::IdInvalid { limit: 64 });
        assert_eq!(log.apply(append(id, "1/f", 9, 9)), rejected);
    }
    assert_eq!(log.group, before);
}

#[test]
fn a_message_is_leased_returned_and_settled() {
    let (mut log, mut order) = (Log::default(), RoundRobin::default());
    log.apply(append("a", "1/f", 5, 9));
    assert!(log.lease(&mut order, 9, 4).is_empty(), "it is not due");
    assert_eq!(log.group.due_after(UnixMs(4)), Some(UnixMs(5)));
    assert_eq!(ids(&log.lease(&mut order, 9, 5)), ["a"]);
    assert!(log.lease(&mut order, 9, 34).is_empty(), "a consumer has it");
    assert_eq!(log.group.due_after(UnixMs(34)), Some(UnixMs(35)));
    let attempts = |log: &Log| {
        let progress = log.group.get("a").expect("kept").progress;
        (progress.attempts, progress.retryable_failures)
    };
    assert_eq!(attempts(&log), (1, 0));
    assert!(log.step("a", back(50, false), 10));
    assert!(!log.step("a", back(50, false), 10), "said twice");
    assert_eq!(attempts(&log), (0, 1));

    assert_eq!(ids(&log.lease(&mut order, 9, 50)), ["a"]);
    assert!(log.step("a", back(90, true), 60));
    assert_eq!(attempts(&log), (1, 0));

    assert_eq!(ids(&log.lease(&mut order, 9, 90)), ["a"]);
    assert!(log.step("a", end(false), 95));
    assert_eq!(log.group.due_after(UnixMs(0)), None);
    let message = log.group.get("a").expect("known still");
    assert!(!message.needs_payload());
    assert_eq!(log.apply(append("a", "1/f", 96, 9)), Reply::Kept);
    assert!(!log.group.get("a").expect("known").is_open());
}

#[test]
fn under_a_lease_that_another_consumer_has_nothing_changes() {
    let (mut log, mut order) = (Log::default(), RoundRobin::default());
    log.apply(append("a", "1/f", 0, 9));
    let first = log.lease(&mut order, 1, 0)[0].lease_id();
    // No other consumer holds the message, although the lease has expired.
    let late = |step| vec![MessageChange { lease: first, step }];
    let hold = |until| MessageStep::Hold {
        until: UnixMs(until),
    };
    assert_eq!(log.change(late(hold(40)), 35), [true]);
    assert_eq!(ids(&log.lease(&mut order, 1, 40)), ["a"]);
    let before = log.group.clone();
    for step in [hold(99), back(41, false), end(false)] {
        assert_eq!(log.change(late(step), 41), [false]);
    }
    // Two leaders chose the same message.
    assert_eq!(log.change(vec![lease(first, 80)], 80), [false]);
    assert_eq!(log.group, before);
    assert!(log.step("a", hold(45), 41), "a lease can be made shorter");
    assert_eq!(ids(&log.lease(&mut order, 1, 45)), ["a"]);
    assert_eq!(log.group.get("a").expect("kept").progress.attempts, 3);
}

#[test]
fn a_lease_that_ended_under_a_leader_is_not_made_longer_by_the_next() {
    let (mut log, mut order) = (Log::default(), RoundRobin::default());
    log.apply(append("a", "1/f", 0, 9));
    log.lease(&mut order, 1, 0);
    assert_eq!(log.group.requeue_expired_leases(9, UnixMs(29)), []);
    let lapsed = log.group.requeue_expired_leases(9, UnixMs(30));
    assert_eq!(log.change(lapsed, 40), [true]);
    assert_eq!(log.group.leases_expiring_by(UnixMs(u64::MAX)), []);
    let message = log.group.get("a").expect("kept");
    assert_eq!(
        (message.due(), message.progress.attempts),
        (Some(UnixMs(30)), 1)
    );
    assert_eq!(ids(&log.lease(&mut order, 1, 40)), ["a"]);
}

#[test]
fn a_failed_message_is_redriven_or_forgotten() {
    let (mut log, mut order) = (Log::default(), RoundRobin::default());
    for id in ["good", "bad"] {
        log.apply(append(id, "1/f", 0, 9));
        log.lease(&mut order, 1, 0);
        log.step(id, end(id == "bad"), 5);
    }
    let selection = |failed| MessageFilter {
        kind: KIND.to_owned(),
        failed,
        ..MessageFilter::default()
    };
    assert_eq!(ids(&log.group.list(&selection(true), 9)), ["bad"]);
    assert_eq!(ids(&log.group.list(&selection(false), 9)), ["good", "bad"]);
    assert!(!log.step("good", MessageStep::Redrive, 6));
    assert!(log.step("bad", MessageStep::Redrive, 6));
    assert!(!log.step("bad", MessageStep::Forget, 6), "it waits");
    assert_eq!(ids(&log.lease(&mut order, 1, 6)), ["bad"]);
    assert_eq!(log.group.get("bad").expect("kept").progress.attempts, 1);
    log.step("bad", end(true), 7);

    let keep = SettledRetention {
        done_ms: 10,
        failed_ms: 100,
    };
    let mut outdated = |now| {
        let outdated = log.group.outdated(keep, 9, UnixMs(now));
        let forget = |lease| MessageChange {
            lease,
            step: MessageStep::Forget,
        };
        log.change(outdated.into_iter().map(forget).collect(), now)
            .len()
    };
    assert_eq!([14, 15, 106, 107].map(&mut outdated), [0, 1, 0, 1]);
    assert_eq!(log.group, MessageGroupState::default());
}

#[test]
fn a_full_target_and_a_full_group_reject_messages() {
    let mut log = Log::default();
    log.apply(append("a", "1/f", 0, 1));
    let full = AppendRejection::TargetFull { limit: 1 };
    assert_eq!(full.to_error().code, ErrorCode::Throttled);
    assert_eq!(log.apply(append("b", "1/f", 0, 1)), Reply::Refused(full));
    assert_eq!(log.apply(append("b", "1/g", 0, 1)), Reply::Kept);
    let Command::Append { message, room, .. } = append("c", "1/h", 0, 1) else {
        unreachable!()
    };
    let bytes = log.group.totals().bytes + message.bytes();
    let check = |bytes| log.group.check(&message, GroupCapacity { bytes, ..room });
    assert_eq!(check(bytes), Ok(()));
    assert_eq!(check(bytes - 1), Err(AppendRejection::LogFull));
}

#[test]
fn accounts_and_targets_take_turns() {
    let (mut log, mut order) = (Log::default(), RoundRobin::default());
    for (n, to) in ["1/a", "1/a", "1/a", "1/b", "2/a", "2/a"]
        .iter()
        .enumerate()
    {
        log.apply(append(&format!("{to}-{n}"), to, 0, 9));
    }
    let expected = ["1/a-0", "2/a-4", "1/b-3", "2/a-5", "1/a-1", "1/a-2"];
    let mut other = log.clone();
    assert_eq!(
        ids(&other.lease(&mut RoundRobin::default(), 9, 0)),
        expected
    );
    for id in expected {
        assert_eq!(ids(&log.lease(&mut order, 1, 0)), [id]);
    }
}

#[test]
fn a_consumer_gets_only_the_kind_and_targets_that_it_wants() {
    let mut log = Log::default();
    log.apply(append("a", "1/f", 0, 9));
    let choose = |kind: &str, skip: &[&str]| {
        let want = LeaseFilter {
            kind: kind.to_owned(),
            skip: skip.iter().map(|name| target(name)).collect(),
            count: 9,
            ..LeaseFilter::default()
        };
        RoundRobin::default()
            .choose(&log.group, &want, UnixMs(0))
            .len()
    };
    assert_eq!(choose(KIND, &["2/f"]), 1);
    assert_eq!(choose(KIND, &["1/f"]), 0);
    assert_eq!(choose("test/topic", &[]), 0);
}
