//! The in-memory index of a Raft group's messages, so that no command has to scan all of them. The
//! index is never persisted. It is rebuilt when the group is loaded from a snapshot.

use std::collections::{BTreeMap, BTreeSet};

use super::message::{Message, MessagePhase, Target};
use super::queue::TargetQueue;
use crate::ids::{AccountId, UnixMs};
use crate::store::Key;

/// Message numbers ordered by a time. Ties go to the oldest message.
pub(super) type TimeIndex = BTreeSet<(UnixMs, u64)>;

/// The lookup tables over the messages of one Raft group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct MessageIndex {
    /// Message numbers by the id that the sender chose.
    pub(super) numbers: BTreeMap<String, u64>,
    /// The open (queued or leased) messages of each target.
    pub(super) targets: BTreeMap<AccountId, BTreeMap<Key, TargetQueue>>,
    /// All open messages by the time from which they can be leased.
    pub(super) due: TimeIndex,
    /// Leased messages by lease expiry, except messages of queues. Leased messages are also in
    /// `due`.
    pub(super) leases: TimeIndex,
    /// Open messages by the start of their age: their acceptance or last redrive.
    pub(super) ages: TimeIndex,
    /// Failed messages by completion time.
    pub(super) failed: TimeIndex,
    /// Settled messages that did not fail, by completion time.
    pub(super) done: TimeIndex,
    /// Open messages of queues by the time at which they are deleted.
    pub(super) expiring: TimeIndex,
    /// Deleted messages by the expiry of their deduplication id.
    pub(super) remembered: TimeIndex,
    /// Message numbers by deduplication id.
    pub(super) unique: BTreeSet<(String, u64)>,
    /// The sizes of the messages.
    pub(super) bytes: ByteTotals,
}

/// Total message sizes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ByteTotals {
    /// The size of all messages.
    pub(super) all: u64,
    /// The size of each account's open messages, by the kind of their targets.
    pub(super) open: BTreeMap<AccountId, BTreeMap<String, u64>>,
    /// The bytes of queue messages, including retained deduplication ids. An entry with a queue's
    /// key counts that queue, and an entry with `None` counts all queues of the account.
    pub(super) queues: BTreeMap<(AccountId, Option<Key>), u64>,
}

impl MessageIndex {
    /// Builds the index from a group's messages.
    pub(super) fn from_messages<'a>(messages: impl Iterator<Item = &'a Message>) -> Self {
        let mut index = Self::default();
        for message in messages {
            index.add(message);
        }
        index
    }

    /// Adds a new message.
    pub(super) fn add(&mut self, message: &Message) {
        self.numbers.insert(message.id.clone(), message.number);
        self.unique.extend(dedup_entry(message));
        self.index_state(message);
    }

    /// Removes a deleted message from the index.
    pub(super) fn remove(&mut self, message: &Message) {
        self.unindex_state(message);
        self.numbers.remove(&message.id);
        if let Some(unique) = dedup_entry(message) {
            self.unique.remove(&unique);
        }
    }

    /// Returns the open messages of a target.
    pub(super) fn target(&self, target: &Target) -> Option<&TargetQueue> {
        self.targets.get(&target.account)?.get(&target.key)
    }

    /// Indexes a message in its current state.
    pub(super) fn index_state(&mut self, message: &Message) {
        let number = message.number;
        self.bytes.all = self.bytes.all.saturating_add(message.bytes());
        for sum in queue_sums(message) {
            let bytes = self.bytes.queues.entry(sum).or_default();
            *bytes = bytes.saturating_add(message.bytes());
        }
        if let Some(due) = message.due() {
            let Target { account, key } = &message.target;
            let targets = self.targets.entry(account.clone()).or_default();
            targets.entry(key.clone()).or_default().index_state(message);
            self.due.insert((due, number));
            self.ages.insert((message.progress.counted_from, number));
            let kinds = self.bytes.open.entry(account.clone()).or_default();
            let open = kinds.entry(key.kind.clone()).or_default();
            *open = open.saturating_add(message.bytes());
            if let Some(terms) = &message.terms {
                self.expiring.insert((terms.expires, number));
            }
        }
        match message.phase {
            MessagePhase::Queued { .. } => false,
            // Leases of queue messages are not indexed, so that they are never ended automatically.
            // A queue's consumer may still delete the message after its lease has expired.
            MessagePhase::Leased { until, .. } => {
                message.terms.is_none() && self.leases.insert((until, number))
            }
            MessagePhase::Settled { at, failed, .. } => match dedup_expiry(message) {
                Some(until) => self.remembered.insert((until, number)),
                None => self.settled(failed).insert((at, number)),
            },
        };
    }

    /// Removes the index entries for a message's previous state.
    pub(super) fn unindex_state(&mut self, message: &Message) {
        let number = message.number;
        self.bytes.all = self.bytes.all.saturating_sub(message.bytes());
        for sum in queue_sums(message) {
            let bytes = self.bytes.queues.remove(&sum).unwrap_or_default();
            let bytes = bytes.saturating_sub(message.bytes());
            if bytes > 0 {
                self.bytes.queues.insert(sum, bytes);
            }
        }
        if let Some(due) = message.due() {
            self.due.remove(&(due, number));
            self.ages.remove(&(message.progress.counted_from, number));
            self.displace_from_target(message);
            if let Some(terms) = &message.terms {
                self.expiring.remove(&(terms.expires, number));
            }
        }
        match message.phase {
            MessagePhase::Queued { .. } => false,
            MessagePhase::Leased { until, .. } => self.leases.remove(&(until, number)),
            MessagePhase::Settled { at, failed, .. } => match dedup_expiry(message) {
                Some(until) => self.remembered.remove(&(until, number)),
                None => self.settled(failed).remove(&(at, number)),
            },
        };
    }

    fn displace_from_target(&mut self, message: &Message) {
        let Target { account, key } = &message.target;
        let Some(targets) = self.targets.get_mut(account) else {
            return;
        };
        if let Some(queue) = targets.get_mut(key) {
            queue.unindex_state(message);
            if queue.due.is_empty() {
                targets.remove(key);
            }
        }
        if let Some(kinds) = self.bytes.open.get_mut(account)
            && let Some(open) = kinds.get_mut(&key.kind)
        {
            *open = open.saturating_sub(message.bytes());
            if *open == 0 {
                kinds.remove(&key.kind);
            }
        }
        if targets.is_empty() {
            self.targets.remove(account);
            self.bytes.open.remove(account);
        }
    }

    fn settled(&mut self, failed: bool) -> &mut TimeIndex {
        if failed {
            &mut self.failed
        } else {
            &mut self.done
        }
    }
}

/// Returns the keys of the sums in [`ByteTotals::queues`] that include a message. There are none if
/// the target is not a queue.
fn queue_sums(message: &Message) -> impl Iterator<Item = (AccountId, Option<Key>)> {
    let target = message.terms.is_some().then(|| message.target.clone());
    let sums =
        target.map(|Target { account, key }| [(account.clone(), None), (account, Some(key))]);
    sums.into_iter().flatten()
}

/// Returns the deduplication id with the message's number.
fn dedup_entry(message: &Message) -> Option<(String, u64)> {
    let (id, _) = message.terms.as_ref()?.unique.as_ref()?;
    Some((id.clone(), message.number))
}

/// Returns when the deduplication id expires.
fn dedup_expiry(message: &Message) -> Option<UnixMs> {
    let (_, until) = message.terms.as_ref()?.unique.as_ref()?;
    Some(*until)
}
