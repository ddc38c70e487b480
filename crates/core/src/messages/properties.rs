//! Properties of all histories: consumers are slow, crash, or repeat their steps.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;

use super::index::MessageIndex;
use super::tests::{Log, append, end};
use super::*;
use crate::ids::UnixMs;

const KEEP: SettledRetention = SettledRetention {
    done_ms: 200,
    failed_ms: 2_000,
};

/// The next event of a history. Numbers choose among the current messages and leases.
#[derive(Clone, Debug)]
enum HistoryEvent {
    Append(usize),
    Lease(usize),
    /// A consumer applies a step under a lease that it was given at some time.
    Say(usize, MessageStep),
    /// A consumer repeats the same step.
    SayAgain(usize),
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
        6 => (any::<usize>(), step).prop_map(|(which, step)| HistoryEvent::Say(which, step)),
        1 => any::<usize>().prop_map(HistoryEvent::SayAgain),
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
    /// The same commands, applied to a group that is serialized and deserialized between them.
    twin: Log,
    order: RoundRobin,
    now: u64,
    /// Leases with their expiry times, as consumers know them.
    given: Vec<(Message, UnixMs)>,
    said: Vec<MessageChange>,
    /// Ids of messages that were stored and not yet removed.
    promised: BTreeSet<String>,
}

/// Three targets of two accounts, four messages of each.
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
            HistoryEvent::Say(which, step) => {
                if let Some((message, _)) = pick(&self.given, which) {
                    let lease = message.lease_id();
                    self.say(MessageChange { lease, step });
                }
            }
            HistoryEvent::SayAgain(which) => {
                if let Some(change) = pick(&self.said, which).cloned() {
                    self.say(change);
                }
            }
            HistoryEvent::LeaseAgain(which) => {
                if let Some((message, _)) = pick(&self.given, which) {
                    // The lease before this one.
                    let lease = LeaseId {
                        epoch: 0,
                        ..message.lease_id()
                    };
                    let is_new = self.log.group.message(lease.number);
                    let is_new = is_new.is_some_and(|one| one.epoch == 0);
                    assert!(!is_new);
                    self.say(super::tests::lease(lease, self.now));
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
            let valid = self.given.iter().find(|(given, until)| {
                let current = given.number == message.number && until.0 > now;
                current && !self.is_released(given)
            });
            assert!(valid.is_none(), "{valid:?} {message:?}");
            let newest = self.given.iter().map(|(given, _)| given.epoch).max();
            assert!(newest.is_none_or(|epoch| epoch <= message.epoch));
            self.given.push((message, UnixMs(now + 30)));
        }
    }

    /// Whether a lease was released by its own consumer.
    fn is_released(&self, given: &Message) -> bool {
        let ended = |said: &MessageChange| {
            said.lease == given.lease_id() && !matches!(said.step, MessageStep::Hold { .. })
        };
        self.said.iter().any(ended)
    }

    fn say(&mut self, change: MessageChange) {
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
            let given = self.given.iter_mut();
            let held = given.filter(|(given, _)| given.lease_id() == lease);
            held.for_each(|(_, end)| *end = until);
        }
        self.said.push(change);
    }

    fn forget(&mut self) {
        let outdated = self.log.group.outdated(KEEP, 9, UnixMs(self.now));
        for lease in outdated {
            // Invariant: no message is removed before it is settled and past its retention.
            let message = self.log.group.message(lease.number).expect("kept").clone();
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
        let known: BTreeSet<String> = group.messages().map(|one| one.id.clone()).collect();
        assert_eq!(known, self.promised);
        assert_eq!(group.index, MessageIndex::from_messages(group.messages()));
    }

    /// The same commands produce the same state, even if it is serialized and deserialized in
    /// between.
    fn check_twin(&mut self) {
        let json = serde_json::to_string(&self.twin.group).expect("JSON");
        self.twin.group = serde_json::from_str(&json).expect("JSON");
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

    /// For queues of any length, a target with due messages is served within a round of accounts,
    /// times its account's targets.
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
