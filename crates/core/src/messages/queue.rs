//! The rules for SQS queue messages: their settings, the ordering within a FIFO message group, and
//! counts.
//!
//! The messages of a FIFO group are delivered in order. While a consumer holds some of them, no
//! later ones are delivered. The FIFO group that has waited longest goes first.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::group::MessageGroupState;
use super::index::TimeIndex;
use super::message::{Message, MessagePhase, Target};
use super::round_robin::LeaseFilter;
use crate::ids::UnixMs;
use crate::planted::{self, PlantedBug};

/// How long a deduplication id is retained. "Any messages sent with the same deduplication ID are
/// accepted successfully but aren't delivered during the 5-minute deduplication interval."
const UNIQUE_MS: u64 = 300_000;

/// The queue-specific settings of a message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueMessageOptions {
    /// Time at which the message is deleted, if no consumer has deleted it.
    pub expires: UnixMs,
    /// The FIFO message group, within which messages keep their order. `None` if the queue is
    /// unordered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// The deduplication id and its expiry time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unique: Option<(String, UnixMs)>,
}

impl QueueMessageOptions {
    /// Returns the settings for a message that is sent now.
    pub fn new(now: UnixMs, keep_ms: u64, group: Option<String>, unique: Option<String>) -> Self {
        let after = |ms: u64| UnixMs(now.0.saturating_add(ms));
        Self {
            expires: after(keep_ms),
            group,
            unique: unique.map(|id| (id, after(UNIQUE_MS))),
        }
    }
}

/// A queue's message counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QueueCounts {
    /// Messages that can be leased.
    pub visible: usize,
    /// Messages leased to consumers.
    pub leased: usize,
    /// Messages that are not due yet.
    pub delayed: usize,
}

/// The open messages of one target.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct TargetQueue {
    /// All messages by the time from which they can be leased.
    pub(super) due: TimeIndex,
    /// Leased messages by lease expiry.
    leases: TimeIndex,
    /// For each FIFO message group, its message numbers and their ranks. A rank is the log index of
    /// the message's newest lease or else of its append.
    groups: BTreeMap<String, BTreeMap<u64, u64>>,
    /// The FIFO message groups, ordered by the rank of their first message. The lowest rank is
    /// served first.
    heads: BTreeSet<(u64, String)>,
}

impl TargetQueue {
    /// Indexes an open message in its current state.
    pub(super) fn index_state(&mut self, message: &Message) {
        let number = message.number;
        if let Some(due) = message.due() {
            self.due.insert((due, number));
        }
        if let MessagePhase::Leased { until, .. } = message.phase {
            self.leases.insert((until, number));
        }
        // A lease raises the message's rank, so that a FIFO group that was just served goes behind
        // the other groups.
        let rank = number.max(message.epoch);
        self.change_group(message, |group| group.insert(number, rank));
    }

    /// Removes the index entries for an open message's previous state.
    pub(super) fn unindex_state(&mut self, message: &Message) {
        let number = message.number;
        if let Some(due) = message.due() {
            self.due.remove(&(due, number));
        }
        if let MessagePhase::Leased { until, .. } = message.phase {
            self.leases.remove(&(until, number));
        }
        self.change_group(message, |group| group.remove(&number));
    }

    fn change_group(
        &mut self,
        message: &Message,
        change: impl FnOnce(&mut BTreeMap<u64, u64>) -> Option<u64>,
    ) {
        let Some(name) = message
            .terms
            .as_ref()
            .and_then(|terms| terms.group.as_ref())
        else {
            return;
        };
        let group = self.groups.entry(name.clone()).or_default();
        let rank = |group: &BTreeMap<u64, u64>| group.values().next().copied();
        if let Some(rank) = rank(group) {
            self.heads.remove(&(rank, name.clone()));
        }
        change(group);
        match rank(group) {
            Some(rank) => _ = self.heads.insert((rank, name.clone())),
            None => _ = self.groups.remove(name),
        }
    }

    fn counts(&self, now: UnixMs) -> QueueCounts {
        let later = (UnixMs(now.0.saturating_add(1)), 0);
        let leased = self.leases.range(later..).count();
        let hidden = self.due.range(later..).count();
        QueueCounts {
            visible: self.due.len() - hidden,
            leased,
            delayed: hidden.saturating_sub(leased),
        }
    }
}

impl MessageGroupState {
    /// Returns due messages of a target, in delivery order.
    pub(super) fn due_messages(
        &self,
        target: &Target,
        want: &LeaseFilter,
        now: UnixMs,
    ) -> Vec<&Message> {
        let Some(line) = self.index.target(target) else {
            return Vec::new();
        };
        // Return early if no message is due. Otherwise a queue whose messages are all invisible
        // would be searched one FIFO group at a time.
        if line.due.first().is_none_or(|(due, _)| *due > now) {
            return Vec::new();
        }
        let is_free = |number: &u64| !want.except.contains(number);
        if line.heads.is_empty() {
            let due = line.due.range(..=(now, u64::MAX));
            let free = due.filter(|(_, number)| is_free(number));
            let free = free.filter_map(|(_, number)| self.message(*number));
            return free.take(want.count).collect();
        }
        let groups = line.heads.iter();
        let groups = groups.filter_map(|(_, name)| line.groups.get(name));
        let next = groups.flat_map(|group| {
            let free = group.keys().take_while(|number| is_free(number));
            let messages = free.filter_map(|number| self.message(*number));
            let is_held = |message: &&Message| message.due().is_some_and(|due| due > now);
            let messages = messages.skip_while(move |one| {
                planted::is_planted(PlantedBug::GroupOrderIgnored) && is_held(one)
            });
            messages.take_while(|message| message.due().is_some_and(|due| due <= now))
        });
        next.take(want.count).collect()
    }

    /// Returns the counts of a target's open messages.
    pub fn counts(&self, target: &Target, now: UnixMs) -> QueueCounts {
        let line = self.index.target(target);
        line.map(|line| line.counts(now)).unwrap_or_default()
    }

    /// Whether at least `count` messages of a target are leased.
    pub fn has_leased(&self, target: &Target, count: usize, now: UnixMs) -> bool {
        let line = self.index.target(target);
        line.is_some_and(|line| line.leases.len() >= count && line.counts(now).leased >= count)
    }

    /// Returns at most `max` of a target's oldest open messages, among those with numbers up to
    /// `up_to`.
    pub fn open_messages_for(&self, target: &Target, up_to: u64, max: usize) -> Vec<&Message> {
        let line = self.index.target(target).into_iter();
        let numbers = line.flat_map(|line| &line.due).map(|(_, number)| *number);
        let numbers = numbers.filter(|number| *number <= up_to).take(max);
        numbers.filter_map(|number| self.message(number)).collect()
    }

    /// Returns the message with the same deduplication id, if that id has not expired.
    pub(super) fn find_duplicate(
        &self,
        terms: Option<&QueueMessageOptions>,
        now: UnixMs,
    ) -> Option<&Message> {
        let (id, _) = terms?.unique.as_ref()?;
        let range = (id.clone(), 0)..=(id.clone(), u64::MAX);
        let (_, number) = self.index.unique.range(range).next_back()?;
        self.message(*number)
            .filter(|message| message.is_dedup_active(now))
    }
}

impl Message {
    /// Whether the deduplication id is still retained at a given time.
    pub(super) fn is_dedup_active(&self, now: UnixMs) -> bool {
        let unique = self.terms.as_ref().and_then(|terms| terms.unique.as_ref());
        unique.is_some_and(|(_, until)| *until > now)
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{Log, append, lease, target};
    use super::super::{Command, LeaseFilter, MessageChange, MessageStep, Reply, RoundRobin};
    use super::*;

    /// Sends a message to the queue `1/q`. A name of the form `group/id` puts the message into that
    /// FIFO group.
    fn send(log: &mut Log, name: &str, unique: Option<&str>, now: u64) -> Reply {
        let Command::Append {
            mut message,
            room: capacity,
            now,
        } = append(name, "1/q", now, 1)
        else {
            unreachable!()
        };
        let group = name.split_once('/').map(|(group, _)| group.to_owned());
        message.terms = Some(QueueMessageOptions::new(
            now,
            1_000_000,
            group,
            unique.map(str::to_owned),
        ));
        log.apply(Command::Append {
            message,
            room: capacity,
            now,
        })
    }

    /// Leases messages for 30 ms.
    fn receive(log: &mut Log, count: usize, now: u64) -> Vec<Message> {
        let want = LeaseFilter {
            only: Some(target("1/q")),
            count,
            ..LeaseFilter::default()
        };
        let chosen = RoundRobin::default().choose(&log.group, &want, UnixMs(now));
        let leases: Vec<_> = chosen.into_iter().map(Message::lease_id).collect();
        log.change(leases.iter().map(|id| lease(*id, now)).collect(), now);
        let messages = leases.iter().filter_map(|id| log.group.message(id.number));
        messages.cloned().collect()
    }

    fn ids(messages: &[Message]) -> Vec<&str> {
        messages.iter().map(|message| message.id.as_str()).collect()
    }

    fn delete(log: &mut Log, message: &Message, in_time: bool, now: u64) -> bool {
        let (lease, step) = (message.lease_id(), MessageStep::Delete { in_time });
        log.change(vec![MessageChange { lease, step }], now) == [true]
    }

    #[test]
    fn a_group_keeps_its_order_and_has_one_consumer() {
        let mut log = Log::default();
        for name in ["a/1", "b/1", "a/2", "b/2", "a/3", "c/1"] {
            assert_eq!(send(&mut log, name, None, 0), Reply::Kept);
        }
        let first = receive(&mut log, 2, 0);
        assert_eq!(ids(&first), ["a/1", "a/2"]);
        assert!(delete(&mut log, &first[0], true, 1));
        assert_eq!(ids(&receive(&mut log, 9, 1)), ["b/1", "b/2", "c/1"]);
        assert!(receive(&mut log, 9, 29).is_empty(), "all groups are taken");
        // A message of a FIFO group cannot be deleted under an expired lease.
        assert!(!delete(&mut log, &first[1], true, 30));
        assert_eq!(ids(&receive(&mut log, 9, 30)), ["a/2", "a/3"]);
        assert_eq!(ids(&receive(&mut log, 1, 31)), ["b/1"]);
    }

    #[test]
    fn a_late_consumer_can_delete_a_message_without_order() {
        let mut log = Log::default();
        assert_eq!(send(&mut log, "1", None, 0), Reply::Kept);
        let first = receive(&mut log, 1, 0).remove(0);
        let second = receive(&mut log, 1, 30).remove(0);
        assert!(!delete(&mut log, &first, false, 31), "another one has it");
        assert!(!delete(&mut log, &first, true, 60));
        assert!(delete(&mut log, &first, false, 60));
        assert!(log.group.message(second.number).is_none());
    }

    #[test]
    fn an_id_for_deduplication_is_known_for_five_minutes() {
        let mut log = Log::default();
        assert_eq!(send(&mut log, "g/1", Some("x"), 0), Reply::Kept);
        let message = receive(&mut log, 1, 0).remove(0);
        let twin = Reply::Duplicate {
            id: "g/1".to_owned(),
            number: message.number,
        };
        assert_eq!(send(&mut log, "g/2", Some("x"), 1), twin);
        assert!(delete(&mut log, &message, true, 2));
        assert!(delete(&mut log, &message, true, 2), "it is deleted already");
        assert_eq!(send(&mut log, "g/3", Some("x"), UNIQUE_MS - 1), twin);
        let forget = log.group.outdated(
            super::super::SettledRetention {
                done_ms: 0,
                failed_ms: 0,
            },
            9,
            UnixMs(5),
        );
        assert_eq!(forget, [], "the id is known still");
        assert_eq!(send(&mut log, "g/3", Some("x"), UNIQUE_MS), Reply::Kept);
    }

    #[test]
    fn messages_are_counted_and_deleted_after_their_time() {
        let mut log = Log::default();
        for name in ["1", "2", "3"] {
            send(&mut log, name, None, 0);
        }
        let message = receive(&mut log, 1, 0).remove(0);
        let counts = |log: &Log, now| {
            let counts = log.group.counts(&target("1/q"), UnixMs(now));
            (counts.visible, counts.leased, counts.delayed)
        };
        assert_eq!(counts(&log, 0), (2, 1, 0));
        assert_eq!(counts(&log, 30), (3, 0, 0));
        assert!(
            delete(&mut log, &message, false, 40),
            "late, but nobody else has it"
        );
        assert_eq!(counts(&log, 40), (2, 0, 0));
        assert!(log.group.expired(9, UnixMs(999_999)).is_empty());
        let expired = log.group.expired(9, UnixMs(1_000_000));
        assert_eq!(log.change(expired, 1_000_000), [true, true]);
        assert_eq!(log.group, MessageGroupState::default());
    }
}
