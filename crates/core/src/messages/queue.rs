//! The rules for SQS queue messages: their settings, the ordering within a FIFO message group, and
//! counts.
//!
//! The messages of a FIFO group are delivered in order. While a consumer holds some of them, no
//! later ones are delivered. The FIFO group that has waited longest goes first.

use serde::{Deserialize, Serialize};

use super::group::MessageGroupState;
use super::index::MessageRecord;
use super::message::{Message, MessagePhase, Target};
use super::round_robin::LeaseFilter;
use super::store::{OrderedStore, Table, end, extend, number};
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
    /// The age of the oldest of all these messages, or 0 if there is none.
    pub oldest_age_ms: u64,
}

/// The number of FIFO groups that are read from the store at once.
const HEADS_PAGE: usize = 16;

impl<S: OrderedStore> MessageGroupState<S> {
    /// Updates a message's entry in its FIFO group, and the group's position among the others. Groups
    /// are served by the rank of their first message, which is the position of its newest lease or
    /// else of its append. So a group that was just served goes behind the others.
    pub(super) fn update_fifo_group(
        &mut self,
        old: Option<&MessageRecord>,
        new: Option<&MessageRecord>,
    ) {
        let Some(MessageRecord { queue, message }) = new.or(old) else {
            return;
        };
        let Some(name) = message.fifo_group() else {
            return;
        };
        let prefix = Table::Members.text_key(&[*queue], name);
        let head = |store: &S| {
            let first = store
                .first_keys(&prefix, &end(&prefix, u64::MAX), 1)
                .pop()?;
            Some(Table::Heads.key(&[*queue, number(&first, 0), number(&first, 1)]))
        };
        let before = head(&self.store);
        for (record, value) in [(old, None), (new, Some(Vec::new()))] {
            if let Some(one) = record
                .map(|record| &record.message)
                .filter(|one| one.is_open())
            {
                let key = extend(prefix.clone(), &[one.number, one.number.max(one.epoch)]);
                self.set_new(key, value);
            }
        }
        let after = head(&self.store);
        if before != after {
            for (key, value) in [(before, None), (after, Some(Vec::new()))] {
                if let Some(key) = key {
                    self.set_new(key, value);
                }
            }
        }
    }

    /// Creates a key that does not exist, or with `None` deletes one.
    fn set_new(&mut self, key: Vec<u8>, value: Option<Vec<u8>>) {
        match value {
            Some(value) => self.store.create(key, value),
            None => self.store.set(key, None),
        }
    }

    /// Counts a leased or delayed message in the second in which it becomes due. `sign` is 1 or -1.
    pub(super) fn count_hidden(&mut self, record: &MessageRecord, sign: i64) {
        let message = &record.message;
        let (due, column) = match message.phase {
            MessagePhase::Leased { until, .. } => (until, 0),
            MessagePhase::Queued { due } if due > message.accepted => (due, 1),
            _ => return,
        };
        let key = Table::Hidden.key(&[record.queue, due.0 / 1_000]);
        let stored = self.store.get(&key);
        let value = stored.as_deref().unwrap_or_default();
        let mut counts = [number(value, 1), number(value, 0)];
        counts[column] = counts[column].saturating_add_signed(sign);
        let value = (counts != [0, 0]).then(|| extend(Vec::new(), &counts));
        match stored {
            Some(_) => self.store.set(key, value),
            None => self.set_new(key, value),
        }
    }

    /// Returns the numbers of a queue's first due messages, at most `max`.
    pub(super) fn due_numbers(&self, queue: u64, now: UnixMs, max: usize) -> Vec<u64> {
        let prefix = Table::Due.key(&[queue]);
        let keys = self.store.first_keys(&prefix, &end(&prefix, now.0), max);
        keys.iter().map(|key| number(key, 0)).collect()
    }

    /// Returns the keys of a queue's messages that become due after `now`, up to the time `last`.
    fn due_later(&self, queue: u64, now: UnixMs, last: u64, max: usize) -> Vec<Vec<u8>> {
        let prefix = Table::Due.key(&[queue]);
        self.store
            .keys(&end(&prefix, now.0), &end(&prefix, last), max)
    }

    /// Returns when a consumer should look for due messages again: when the next one becomes due,
    /// but at most a second after `now`. Returns `None` if there is no open message for it.
    pub fn due_after(&self, want: &LeaseFilter, now: UnixMs) -> Option<UnixMs> {
        let last = now.0.saturating_add(1_000);
        let queues = self.queues.iter().filter(|(_, queue)| match &want.only {
            _ if queue.open == 0 || queue.is_purged => false,
            Some(target) => queue.target == *target,
            None => queue.target.key.kind == want.kind,
        });
        let first = |id: u64| self.due_later(id, now, last, 1).pop();
        let times = queues.map(|(id, _)| first(*id).map_or(last, |key| number(&key, 1)));
        times.min().map(UnixMs)
    }

    /// Returns due messages of a target, in delivery order.
    pub(super) fn due_messages(
        &self,
        target: &Target,
        want: &LeaseFilter,
        now: UnixMs,
    ) -> Vec<Message> {
        let Some((id, queue)) = self.queue_of(target) else {
            return Vec::new();
        };
        if queue.ordered == 0 {
            let due = self.due_numbers(id, now, want.count.saturating_add(want.except.len()));
            let free = due
                .into_iter()
                .filter(|number| !want.except.contains(number));
            return free
                .filter_map(|number| self.message(number))
                .take(want.count)
                .collect();
        }
        // Return early if no message is due. Otherwise a queue whose messages are all invisible
        // would be searched one FIFO group at a time.
        if self.due_numbers(id, now, 1).is_empty() {
            return Vec::new();
        }
        let prefix = Table::Heads.key(&[id]);
        let to = end(&prefix, u64::MAX);
        let first = self.store.first_keys(&prefix, &to, HEADS_PAGE);
        let (mut page, mut chosen) = (first, Vec::new());
        while let Some(last) = page.last() {
            let from = extend(last.clone(), &[0]);
            for head in &page {
                chosen.extend(self.due_in_group(id, number(head, 0), want, now));
                if chosen.len() >= want.count {
                    chosen.truncate(want.count);
                    return chosen;
                }
            }
            page = self.store.keys(&from, &to, HEADS_PAGE);
        }
        chosen
    }

    /// Returns the due messages at the start of the FIFO group whose first message is `head`.
    fn due_in_group(&self, queue: u64, head: u64, want: &LeaseFilter, now: UnixMs) -> Vec<Message> {
        let head = self.message(head);
        let Some(name) = head.as_ref().and_then(Message::fifo_group) else {
            return Vec::new();
        };
        let prefix = Table::Members.text_key(&[queue], name);
        let keys = self
            .store
            .first_keys(&prefix, &end(&prefix, u64::MAX), want.count);
        let numbers = keys.iter().map(|key| number(key, 1));
        let free = numbers.take_while(|number| !want.except.contains(number));
        let is_due = |message: &Message| message.due().is_some_and(|due| due <= now);
        free.filter_map(|number| self.message(number))
            .skip_while(|one| planted::is_planted(PlantedBug::GroupOrderIgnored) && !is_due(one))
            .take_while(is_due)
            .collect()
    }

    /// Returns the counts of a target's open messages. It reads one counter for each later second,
    /// and the messages that become due in this second.
    pub fn counts(&self, target: &Target, now: UnixMs) -> QueueCounts {
        let Some((id, queue)) = self.queue_of(target) else {
            return QueueCounts::default();
        };
        let (second, prefix) = (now.0 / 1_000, Table::Hidden.key(&[id]));
        let (mut leased, mut delayed) = (0, 0);
        for key in self
            .store
            .keys(&end(&prefix, second), &end(&prefix, u64::MAX), usize::MAX)
        {
            let value = self.store.get(&key).unwrap_or_default();
            leased += number(&value, 1);
            delayed += number(&value, 0);
        }
        let last = (second * 1_000).saturating_add(999);
        for key in self.due_later(id, now, last, usize::MAX) {
            match self.message(number(&key, 0)).map(|message| message.phase) {
                Some(MessagePhase::Leased { .. }) => leased += 1,
                _ => delayed += 1,
            }
        }
        let size = |count: u64| usize::try_from(count).unwrap_or(usize::MAX);
        QueueCounts {
            visible: size(queue.open.saturating_sub(leased + delayed)),
            leased: size(leased),
            delayed: size(delayed),
            oldest_age_ms: self.oldest(id).map_or(0, |at| now.0.saturating_sub(at.0)),
        }
    }

    /// Returns the number of a target's open messages.
    pub fn depth(&self, target: &Target) -> u64 {
        self.queue_of(target).map_or(0, |(_, queue)| queue.open)
    }

    /// Whether at least `count` messages of a target are leased.
    pub fn has_leased(&self, target: &Target, count: usize, now: UnixMs) -> bool {
        let leased = self.queue_of(target).map_or(0, |(_, queue)| queue.leased);
        leased >= count as u64 && self.counts(target, now).leased >= count
    }

    /// Returns a target's oldest `max` open messages, without those whose numbers are above `up_to`.
    pub fn open_messages_for(&self, target: &Target, up_to: u64, max: usize) -> Vec<Message> {
        let Some((id, _)) = self.queue_of(target) else {
            return Vec::new();
        };
        let oldest = self.first_messages(&Table::Ages.key(&[id, 0]), u64::MAX, max);
        oldest.filter(|message| message.number <= up_to).collect()
    }

    /// Returns the message with the same deduplication id, if that id has not expired.
    pub(super) fn find_duplicate(
        &self,
        queue_options: Option<&QueueMessageOptions>,
        now: UnixMs,
    ) -> Option<Message> {
        let (id, _) = queue_options?.unique.as_ref()?;
        let prefix = Table::Unique.text_key(&[], id);
        let newest = self
            .store
            .keys(&prefix, &end(&prefix, u64::MAX), usize::MAX)
            .pop()?;
        self.message(number(&newest, 0))
            .filter(|message| message.is_dedup_active(now))
    }
}

impl Message {
    /// Returns the FIFO message group.
    pub(super) fn fifo_group(&self) -> Option<&str> {
        self.queue_options.as_ref()?.group.as_deref()
    }

    /// Whether the deduplication id is still retained at a given time.
    pub(super) fn is_dedup_active(&self, now: UnixMs) -> bool {
        let unique = self
            .queue_options
            .as_ref()
            .and_then(|options| options.unique.as_ref());
        unique.is_some_and(|(_, until)| *until > now)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::super::store::MemoryStore;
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
        message.queue_options = Some(QueueMessageOptions::new(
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
        let leases: Vec<_> = chosen.iter().map(Message::lease_id).collect();
        log.change(leases.iter().map(|id| lease(*id, now)).collect(), now);
        let messages = leases.iter().filter_map(|id| log.group.message(id.number));
        messages.collect()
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

    fn receive_command(count: usize, max_bytes: u64) -> Command {
        Command::Receive {
            target: target("1/q"),
            count,
            max_bytes,
            holder: crate::ids::NodeId(1),
            until: UnixMs(30),
            now: UnixMs(0),
        }
    }

    #[test]
    fn one_batch_deletes_messages_of_a_group_and_leases_the_next() {
        let mut log = Log::default();
        for name in ["a/1", "a/2", "a/3"] {
            send(&mut log, name, None, 0);
        }
        let lease = receive(&mut log, 1, 0)[0].lease_id();
        let step = MessageStep::Delete { in_time: true };
        let (changes, now) = (vec![MessageChange { lease, step }], UnixMs(0));
        let batch = [
            receive_command(1, u64::MAX),
            Command::Change { changes, now },
            receive_command(2, 1_000),
            receive_command(1, 1_000),
            receive_command(1, u64::MAX),
        ];
        let replies = log.group.apply_all(10, batch.map(|one| (one, [])).into());
        let (blocked, deleted) = (Reply::Leased(Vec::new()), Reply::Changed(vec![true]));
        let next = Reply::Leased(vec![2]);
        assert_eq!(
            replies,
            [blocked.clone(), deleted, Reply::TooLarge, next, blocked]
        );
        let leased = log.group.message(2).unwrap();
        assert_eq!((leased.epoch, leased.progress.attempts), (13, 1));
        assert_eq!(log.group.message(3).unwrap().progress.attempts, 0);
        assert_eq!(MessageGroupState::open(log.group.store.clone()), log.group);
    }

    /// A store that counts the keys that are read.
    struct CountingStore(MemoryStore, Cell<usize>);

    impl OrderedStore for CountingStore {
        fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
            self.1.set(self.1.get() + 1);
            self.0.get(key)
        }

        fn set(&mut self, key: Vec<u8>, value: Option<Vec<u8>>) {
            self.0.set(key, value);
        }

        fn keys(&self, from: &[u8], to: &[u8], limit: usize) -> Vec<Vec<u8>> {
            let keys = self.0.keys(from, to, limit);
            self.1.set(self.1.get() + keys.len());
            keys
        }
    }

    #[test]
    fn a_receive_does_not_read_the_depth_of_a_blocked_group() {
        let reads = |depth: usize| {
            let mut log = Log::default();
            for n in 0..depth {
                assert_eq!(send(&mut log, &format!("a/{n}"), None, 0), Reply::Kept);
            }
            assert_eq!(ids(&receive(&mut log, 1, 0)), ["a/0"]);
            send(&mut log, "b/0", None, 0);
            let store = CountingStore(log.group.store.clone(), Cell::new(0));
            let group = MessageGroupState::open(store);
            let want = LeaseFilter {
                count: 10,
                ..LeaseFilter::default()
            };
            let due = group.due_messages(&target("1/q"), &want, UnixMs(1));
            assert_eq!(ids(&due), ["b/0"]);
            group.store.1.get()
        };
        assert_eq!(reads(200), reads(20));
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
    fn a_purge_hides_all_messages_at_once_and_they_are_deleted_later() {
        let mut log = Log::default();
        for name in ["a/1", "a/2", "b/1"] {
            send(&mut log, name, None, 0);
        }
        let held = receive(&mut log, 1, 990).remove(0);
        let target = target("1/q");
        assert_eq!(log.group.counts(&target, UnixMs(990)).leased, 1);
        log.apply(Command::Purge {
            target: target.clone(),
        });
        assert_eq!(
            log.group.counts(&target, UnixMs(990)),
            QueueCounts::default()
        );
        assert_eq!(log.group.held(&target).of_queue, 0);
        assert_eq!(
            log.change(vec![lease(held.lease_id(), 2_000)], 2_000),
            [false]
        );
        send(&mut log, "a/3", None, 2_000);
        let expired = log.group.expired(9, UnixMs(2_000));
        assert_eq!(log.change(expired, 2_000), [true; 3]);
        let later = receive(&mut log, 9, 2_000);
        assert_eq!(ids(&later), ["a/3"]);
        assert!(delete(&mut log, &later[0], true, 2_001));
        assert_eq!(log.group, MessageGroupState::default());
    }

    #[test]
    fn the_age_is_that_of_the_oldest_message_until_it_is_deleted() {
        let mut log = Log::default();
        send(&mut log, "1", None, 100);
        send(&mut log, "2", None, 400);
        let age = |log: &Log| {
            log.group
                .counts(&target("1/q"), UnixMs(1_000))
                .oldest_age_ms
        };
        for expected in [900, 600] {
            let message = receive(&mut log, 1, 990).remove(0);
            assert_eq!(age(&log), expected);
            assert!(delete(&mut log, &message, true, 991));
        }
        assert_eq!(age(&log), 0);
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
