//! The message log: messages that one service stores for another until they are processed. A
//! message has a target, and the log reads nothing else of it. So a new service needs no new
//! command.
//!
//! ```text
//!          Append                Step::Lease: attempts + 1, new epoch
//!   (kept) -------> Queued ---------------------------------------> Leased
//!                    ^  ^                                           |  | ^
//!                    |  +---------------- Step::Return -------------+  +-+ Step::Hold,
//!                    |                                              |    or the next Lease
//!                    |  Step::Redrive of a failed message           v    after its end
//!                    +------------------------------------------ Settled ---- Step::Forget ---> deleted
//! ```
//!
//! A [`MessageGroupState`] is the state that several controllers replicate. Its `apply` knows about
//! messages and leases, but nothing about fairness, order or retention: the leader chooses messages
//! by [`RoundRobin`] and [`SettledRetention`], and the log records its choice. Such a rule can
//! change without a new command. Only the order within one queue is part of a command, `Receive`.
//!
//! Each command has a position, which is higher than those of all earlier commands. One entry of the
//! Raft log may have many commands (ADR 82).
//!
//! Messages of queues also have [`QueueMessageOptions`]: an expiry time, an ordering group, and a
//! deduplication id. `MessageStep::Delete` removes them.
//!
//! Each lease has an epoch. A step under an earlier epoch changes nothing, so a consumer that was
//! presumed dead can do no harm.

mod capacity;
mod command;
mod group;
mod index;
mod message;
mod queue;
mod retention;
mod round_robin;
mod store;

pub use capacity::{GroupCapacity, Limits, LogUsage};
pub use command::{
    AppendRejection, Command, LeaseId, MessageChange, MessageStep, NewMessage, Reply,
};
pub use group::{MessageFilter, MessageGroupState, MessageTotals, TargetStats};
pub use message::{AttemptProgress, AttemptRecord, Message, MessageOutcome, MessagePhase, Target};
pub use queue::{QueueCounts, QueueMessageOptions};
pub use retention::SettledRetention;
pub use round_robin::{LeaseFilter, RoundRobin};
pub use store::{MemoryStore, OrderedStore, PAYLOAD_TABLE};

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::ErrorCode;
    use crate::ids::{NodeId, UnixMs};
    use crate::store::{JsonBody, Key};

    pub(super) const KIND: &str = "test/queue";

    /// Builds a target from a short form `account/name`, such as `1/f`.
    pub(super) fn target(name: &str) -> Target {
        let (account, name) = name.split_once('/').expect("account/name");
        Target {
            account: format!("{account:0>12}").parse().expect("digits"),
            key: Key::new(KIND, name),
        }
    }

    /// A message group for tests, with the Raft log index of its next command.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub(super) struct Log {
        pub(super) group: MessageGroupState,
        pub(super) index: u64,
    }

    impl Log {
        pub(super) fn apply(&mut self, command: Command) -> Reply {
            self.index += 1;
            self.group.apply(self.index, command, b"payload")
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

        /// Leases messages for 30 ms, choosing them as the leader does.
        pub(super) fn lease(
            &mut self,
            order: &mut RoundRobin,
            count: usize,
            now: u64,
        ) -> Vec<Message> {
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
            messages.collect()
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
            queue_options: None,
        };
        let capacity = GroupCapacity {
            messages,
            bytes: 1 << 20,
        };
        let now = UnixMs(now);
        Command::Append {
            message,
            room: capacity,
            now,
        }
    }

    fn any_message() -> LeaseFilter {
        LeaseFilter {
            kind: KIND.to_owned(),
            ..LeaseFilter::default()
        }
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
        assert_eq!(
            log.group.due_after(&any_message(), UnixMs(4)),
            Some(UnixMs(5))
        );
        assert_eq!(ids(&log.lease(&mut order, 9, 5)), ["a"]);
        assert!(log.lease(&mut order, 9, 34).is_empty(), "a consumer has it");
        assert_eq!(
            log.group.due_after(&any_message(), UnixMs(34)),
            Some(UnixMs(35))
        );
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
        assert_eq!(log.group.due_after(&any_message(), UnixMs(0)), None);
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
        // Simulate two leaders that chose the same message: the second lease is rejected.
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
        let Command::Append {
            message,
            room: capacity,
            ..
        } = append("c", "1/h", 0, 1)
        else {
            unreachable!()
        };
        let bytes = log.group.totals().bytes + message.bytes();
        let check = |bytes| {
            log.group
                .check(&message, GroupCapacity { bytes, ..capacity })
        };
        assert_eq!(check(bytes), Ok(None));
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
}

#[cfg(test)]
mod property_tests {
    use std::collections::{BTreeMap, BTreeSet};

    use proptest::prelude::*;

    use super::tests::{Log, append, end};
    use super::*;
    use crate::ids::UnixMs;

    const KEEP: SettledRetention = SettledRetention {
        done_ms: 200,
        failed_ms: 2_000,
    };

    /// One event of a randomly generated test history. Its numbers select among the current
    /// messages and leases.
    #[derive(Clone, Debug)]
    enum HistoryEvent {
        Append(usize),
        Lease(usize),
        /// A consumer applies a step under a lease that it was given at some time.
        Apply(usize, MessageStep),
        /// A consumer repeats the same step.
        ApplyAgain(usize),
        /// Another controller proposes a lease that the leader already granted.
        LeaseAgain(usize),
        Redrive(usize),
        Forget,
        Wait(u64),
    }

    fn acts() -> impl Strategy<Value = Vec<HistoryEvent>> {
        let back = (0_u64..900, any::<bool>()).prop_map(|(due, counts)| MessageStep::Return {
            due: UnixMs(due),
            counts,
            reason: None,
        });
        let hold = (0_u64..900).prop_map(|until| MessageStep::Hold {
            until: UnixMs(until),
        });
        let step = prop_oneof![2 => any::<bool>().prop_map(end), 2 => back, 1 => hold];
        let act = prop_oneof![
            4 => (0_usize..12).prop_map(HistoryEvent::Append),
            5 => (1_usize..5).prop_map(HistoryEvent::Lease),
            6 => (any::<usize>(), step).prop_map(|(which, step)| HistoryEvent::Apply(which, step)),
            1 => any::<usize>().prop_map(HistoryEvent::ApplyAgain),
            1 => any::<usize>().prop_map(HistoryEvent::LeaseAgain),
            2 => (0_usize..12).prop_map(HistoryEvent::Redrive),
            1 => Just(HistoryEvent::Forget),
            4 => (1_u64..80).prop_map(HistoryEvent::Wait),
        ];
        prop::collection::vec(act, 1..150)
    }

    #[derive(Default)]
    struct SimulatedLog {
        log: Log,
        /// A second group that gets the same commands, but is opened again from its store between
        /// them.
        twin: Log,
        order: RoundRobin,
        now: u64,
        /// Leases with their expiry times, as consumers know them.
        issued_leases: Vec<(Message, UnixMs)>,
        applied_changes: Vec<MessageChange>,
        /// Ids of messages that were stored and not yet removed.
        promised: BTreeSet<String>,
    }

    /// Returns the names for the `n`th test message. There are three targets in two accounts, with
    /// four messages each.
    fn names(n: usize) -> (String, &'static str) {
        (format!("m{n}"), ["1/f", "1/g", "2/f"][n % 3])
    }

    impl SimulatedLog {
        fn act(&mut self, act: HistoryEvent) {
            match act {
                HistoryEvent::Append(n) => {
                    let (id, to) = names(n);
                    match self.log.apply(append(&id, to, self.now, 3)) {
                        Reply::Kept => _ = self.promised.insert(id),
                        reply => assert!(matches!(
                            reply,
                            Reply::Refused(AppendRejection::TargetFull { .. })
                        )),
                    }
                    self.twin.apply(append(&names(n).0, to, self.now, 3));
                }
                HistoryEvent::Lease(count) => self.lease(count),
                HistoryEvent::Apply(which, step) => {
                    if let Some((message, _)) = pick(&self.issued_leases, which) {
                        let lease = message.lease_id();
                        self.apply_change(MessageChange { lease, step });
                    }
                }
                HistoryEvent::ApplyAgain(which) => {
                    if let Some(change) = pick(&self.applied_changes, which).cloned() {
                        self.apply_change(change);
                    }
                }
                HistoryEvent::LeaseAgain(which) => {
                    if let Some((message, _)) = pick(&self.issued_leases, which) {
                        // Propose the lease again under the message's earlier epoch.
                        let lease = LeaseId {
                            epoch: 0,
                            ..message.lease_id()
                        };
                        let is_new = self.log.group.message(lease.number);
                        let is_new = is_new.is_some_and(|one| one.epoch == 0);
                        assert!(!is_new);
                        self.apply_change(super::tests::lease(lease, self.now));
                    }
                }
                HistoryEvent::Redrive(n) => {
                    if let Some(message) = self.log.group.get(&names(n).0) {
                        let lease = message.lease_id();
                        let is_failed =
                            matches!(message.phase, MessagePhase::Settled { failed: true, .. });
                        let step = MessageStep::Redrive;
                        assert_eq!(
                            self.change(vec![MessageChange { lease, step }]),
                            [is_failed]
                        );
                    }
                }
                HistoryEvent::Forget => self.forget(),
                HistoryEvent::Wait(ms) => self.now += ms,
            }
        }

        fn change(&mut self, changes: Vec<MessageChange>) -> Vec<bool> {
            self.twin.change(changes.clone(), self.now);
            self.log.change(changes, self.now)
        }

        fn lease(&mut self, count: usize) {
            let now = self.now;
            let mut order = self.order.clone();
            let leased = self.log.lease(&mut self.order, count, now);
            self.twin.lease(&mut order, count, now);
            for message in leased {
                // Invariant: never two valid leases of one message.
                let valid = self.issued_leases.iter().find(|(issued_leases, until)| {
                    let current = issued_leases.number == message.number && until.0 > now;
                    current && !self.is_released(issued_leases)
                });
                assert!(valid.is_none(), "{valid:?} {message:?}");
                let newest = self
                    .issued_leases
                    .iter()
                    .map(|(issued_leases, _)| issued_leases.epoch)
                    .max();
                assert!(newest.is_none_or(|epoch| epoch <= message.epoch));
                self.issued_leases.push((message, UnixMs(now + 30)));
            }
        }

        /// Whether a lease was released by its own consumer.
        fn is_released(&self, issued_leases: &Message) -> bool {
            let completed = |applied_changes: &MessageChange| {
                applied_changes.lease == issued_leases.lease_id()
                    && !matches!(applied_changes.step, MessageStep::Hold { .. })
            };
            self.applied_changes.iter().any(completed)
        }

        fn apply_change(&mut self, change: MessageChange) {
            let lease = change.lease;
            let is_newest = self.log.group.message(lease.number).is_some_and(|one| {
                one.epoch == lease.epoch && matches!(one.phase, MessagePhase::Leased { .. })
            });
            let before = self.log.group.clone();
            let taken = self.change(vec![change.clone()]);
            assert_eq!(taken, [is_newest]);
            if !is_newest {
                // Invariant: a stale step changes nothing.
                assert_eq!(self.log.group, before);
                return;
            }
            if let MessageStep::Hold { until } = change.step {
                let issued_leases = self.issued_leases.iter_mut();
                let held =
                    issued_leases.filter(|(issued_leases, _)| issued_leases.lease_id() == lease);
                held.for_each(|(_, end)| *end = until);
            }
            self.applied_changes.push(change);
        }

        fn forget(&mut self) {
            let outdated = self.log.group.outdated(KEEP, 9, UnixMs(self.now));
            for lease in outdated {
                // Invariant: no message is removed before it is settled and past its retention.
                let message = self.log.group.message(lease.number).expect("kept");
                let MessagePhase::Settled { at, failed, .. } = message.phase else {
                    panic!("lost: {message:?}")
                };
                let keep_ms = if failed { KEEP.failed_ms } else { KEEP.done_ms };
                assert!(at.0 + keep_ms <= self.now);
                let step = MessageStep::Forget;
                assert_eq!(self.change(vec![MessageChange { lease, step }]), [true]);
                self.promised.remove(&message.id);
            }
        }

        fn check(&self) {
            // Invariant: no message is lost.
            let group = &self.log.group;
            let all = group.list(&MessageFilter::default(), usize::MAX);
            let known: BTreeSet<String> = all.iter().map(|one| one.id.clone()).collect();
            assert_eq!(known, self.promised);
            // Invariant: the indexes and counters are those that the messages alone give.
            let mut rebuilt = MessageGroupState::<MemoryStore>::default();
            all.into_iter().for_each(|one| rebuilt.insert(one, b""));
            assert_eq!(rebuilt.totals(), group.totals());
            assert_eq!(rebuilt.store().0.len(), group.store().0.len());
        }

        /// The same commands produce the same state, even if it is opened again from its store in
        /// between.
        fn check_twin(&mut self) {
            self.twin.group = MessageGroupState::open(self.twin.group.store().clone());
            assert_eq!(self.twin, self.log);
        }
    }

    fn pick<T>(all: &[T], which: usize) -> Option<&T> {
        all.get(which.checked_rem(all.len())?)
    }

    proptest! {
        #[test]
        fn all_histories_keep_the_invariants(acts in acts()) {
            let mut world = SimulatedLog::default();
            for (n, act) in acts.into_iter().enumerate() {
                world.act(act);
                world.check();
                if n % 16 == 0 {
                    world.check_twin();
                }
            }
            world.check_twin();
        }

        /// However long the queues are, a target with due messages waits at most one round over all
        /// accounts for each target of its own account.
        #[test]
        fn no_target_waits_longer_than_a_round(
            queues in prop::collection::vec((0_usize..4, 0_usize..4, 1_u64..30), 1..10),
            count in 1_usize..20,
        ) {
            let (mut log, mut order) = (Log::default(), RoundRobin::default());
            let mut left: BTreeMap<Target, usize> = BTreeMap::new();
            for (queue, (account, name, messages)) in queues.iter().enumerate() {
                let to = format!("{account}/f{name}");
                for n in 0..*messages {
                    log.apply(append(&format!("{queue}-{n}"), &to, 0, u32::MAX));
                    *left.entry(super::tests::target(&to)).or_default() += 1;
                }
            }
            let accounts: BTreeSet<_> = left.keys().map(|target| &target.account).collect();
            let widest = accounts.iter().map(|a| left.keys().filter(|t| t.account == **a).count()).max();
            let round = accounts.len() * widest.unwrap_or(0);
            let mut waited: BTreeMap<Target, usize> = left.keys().map(|k| (k.clone(), 0)).collect();
            while left.values().any(|n| *n > 0) {
                let leased = log.lease(&mut order, count, 0);
                prop_assert!(!leased.is_empty());
                for message in leased {
                    for (target, waits) in &mut waited {
                        let is_served = *target == message.target || left[target] == 0;
                        *waits = if is_served { 0 } else { *waits + 1 };
                        prop_assert!(*waits < round, "{target:?}");
                    }
                    *left.entry(message.target).or_default() -= 1;
                }
            }
        }
    }
}
