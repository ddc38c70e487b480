//! The state machine of one Raft group of the message log. `apply` is synchronous and
//! deterministic, and handles every command. Each command is evaluated at the timestamp that it
//! carries, so a proposer with a wrong clock cannot affect later commands.

use std::collections::BTreeMap;
use std::ops::Add;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::capacity::{GroupCapacity, LogUsage};
use super::command::{
    AppendRejection, Command, LeaseId, MessageChange, MessageStep, NewMessage, Reply,
};
use super::index::{MessageIndex, TimeIndex};
use super::message::{AttemptProgress, Message, MessageOutcome, MessagePhase, Target};
use super::queue::TargetQueue;
use super::retention::SettledRetention;
use crate::ids::{AccountId, UnixMs};
use crate::limits::MESSAGE_ID_MAX_BYTES;
use crate::store::Key;

/// The replicated state of one Raft group of the message log: its messages and their index.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MessageGroupState {
    /// Messages by number.
    messages: BTreeMap<u64, Message>,
    pub(super) index: MessageIndex,
}

impl Serialize for MessageGroupState {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.messages.values())
    }
}

impl<'de> Deserialize<'de> for MessageGroupState {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let messages = Vec::<Message>::deserialize(deserializer)?;
        let index = MessageIndex::from_messages(messages.iter());
        let messages = messages.into_iter().map(|one| (one.number, one)).collect();
        Ok(Self { messages, index })
    }
}

/// Message counts of one or more Raft groups.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MessageTotals {
    pub queued: usize,
    /// Messages leased to consumers.
    pub leased: usize,
    /// Failed messages, which can be redriven.
    pub failed: usize,
    /// Settled messages that did not fail.
    pub done: usize,
    /// Bytes of all messages, as limits count them.
    pub bytes: u64,
    /// The start of the age (acceptance or last redrive) of the oldest queued or leased message.
    pub oldest: Option<UnixMs>,
}

impl Add for MessageTotals {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            queued: self.queued + other.queued,
            leased: self.leased + other.leased,
            failed: self.failed + other.failed,
            done: self.done + other.done,
            bytes: self.bytes + other.bytes,
            oldest: self.oldest.into_iter().chain(other.oldest).min(),
        }
    }
}

/// A filter of messages.
#[derive(Clone, Debug, Default)]
pub struct MessageFilter {
    /// The target type (`service/kind`) to select. An empty string selects all types except queues,
    /// because queues may have very many messages. `*` selects all types.
    pub kind: String,
    /// Owner of the targets; `None`: all accounts.
    pub account: Option<AccountId>,
    /// The target name, or a name prefix if it ends with `/`. `None`: all names.
    pub name: Option<String>,
    /// Failed messages only.
    pub failed: bool,
}

impl MessageFilter {
    fn has(&self, message: &Message) -> bool {
        let Target { account, key } = &message.target;
        let is_of_kind = match &*self.kind {
            "" => message.terms.is_none(),
            "*" => true,
            kind => key.kind == kind,
        };
        let is_named = |expected: &String| {
            if expected.ends_with('/') {
                key.name.starts_with(expected)
            } else {
                key.name == *expected
            }
        };
        is_of_kind
            && self
                .account
                .as_ref()
                .is_none_or(|expected| expected == account)
            && self.name.as_ref().is_none_or(is_named)
    }
}

impl MessageGroupState {
    /// Applies the command at Raft log position `index`. It never fails: a command that cannot be
    /// applied gets a reply that says so.
    pub fn apply(&mut self, index: u64, command: Command) -> Reply {
        match command {
            Command::Append {
                message,
                room: capacity,
                now,
            } => {
                if let Some(twin) = self.find_duplicate(message.terms.as_ref(), now)
                    && twin.id != message.id
                {
                    let (id, number) = (twin.id.clone(), twin.number);
                    return Reply::Duplicate { id, number };
                }
                match self.check(&message, capacity) {
                    Err(rejection) => Reply::Refused(rejection),
                    Ok(()) => {
                        self.append(index, message, now);
                        Reply::Kept
                    }
                }
            }
            Command::Change { changes, now } => {
                let taken = changes.iter().map(|change| self.change(change, index, now));
                Reply::Changed(taken.collect())
            }
        }
    }

    /// Checks that this Raft group can accept a message, or already has it. The proposer also calls
    /// this in advance, so that the payload of a rejected message is not replicated.
    pub fn check(
        &self,
        message: &NewMessage,
        capacity: GroupCapacity,
    ) -> Result<(), AppendRejection> {
        let id = &message.id;
        if !(1..=MESSAGE_ID_MAX_BYTES).contains(&id.len()) {
            let limit = u32::try_from(MESSAGE_ID_MAX_BYTES).unwrap_or(u32::MAX);
            return Err(AppendRejection::IdInvalid { limit });
        }
        if let Some(known) = self.get(id) {
            let is_same = known.target == message.target
                && known.details == message.details
                && known.payload_bytes == message.payload_bytes;
            let taken = || AppendRejection::IdTaken { id: id.clone() };
            return is_same.then_some(()).ok_or_else(taken);
        }
        let open = self.index.target(&message.target);
        let open = open.map_or(0, |line: &TargetQueue| line.due.len());
        let limit = capacity.messages;
        // Queues are limited only by bytes, not by message count: "There are no message quotas for
        // storing in the queue."
        let is_queue = message.terms.is_some();
        if !is_queue && u32::try_from(open).is_ok_and(|open| open >= limit) {
            return Err(AppendRejection::TargetFull { limit });
        }
        if self.index.bytes.all.saturating_add(message.bytes()) > capacity.bytes {
            return Err(AppendRejection::LogFull);
        }
        Ok(())
    }

    fn append(&mut self, number: u64, new: NewMessage, now: UnixMs) {
        if self.index.numbers.contains_key(&new.id) {
            return;
        }
        let message = Message {
            number,
            id: new.id,
            target: new.target,
            details: new.details,
            payload_bytes: new.payload_bytes,
            accepted: now,
            progress: AttemptProgress::new(now),
            epoch: 0,
            phase: MessagePhase::Queued { due: new.due },
            terms: new.terms,
            first_leased: None,
            tried: Vec::new(),
        };
        self.index.add(&message);
        self.messages.insert(number, message);
    }

    /// Applies a step to a message. Returns whether it was applied.
    fn change(&mut self, change: &MessageChange, index: u64, now: UnixMs) -> bool {
        let LeaseId { number, epoch } = change.lease;
        let Some(message) = self.messages.get_mut(&number) else {
            return matches!(change.step, MessageStep::Delete { .. });
        };
        // Accept a deletion under an earlier lease, because that consumer has still processed the
        // message. The exception is a message that another consumer holds now.
        let is_free = message.due().is_some_and(|due| due <= now);
        let is_late =
            epoch < message.epoch && change.step == MessageStep::Delete { in_time: false };
        if message.epoch != epoch && !(is_late && is_free) {
            return false;
        }
        if let MessageStep::Delete { in_time } = change.step {
            return self.delete(number, in_time, now);
        }
        if change.step == MessageStep::Forget {
            let is_over = !message.is_open();
            if is_over && let Some(message) = self.messages.remove(&number) {
                self.index.remove(&message);
            }
            return is_over;
        }
        self.index.unindex_state(message);
        let is_taken = message.apply_step(&change.step, index, now);
        self.index.index_state(message);
        is_taken
    }

    /// Deletes a message. Returns whether the message no longer exists.
    fn delete(&mut self, number: u64, in_time: bool, now: UnixMs) -> bool {
        let Some(mut message) = self.messages.remove(&number) else {
            return true;
        };
        let is_late = match message.phase {
            MessagePhase::Queued { .. } => true,
            MessagePhase::Leased { until, .. } => until <= now,
            MessagePhase::Settled { .. } => false,
        };
        if in_time && is_late {
            self.messages.insert(number, message);
            return false;
        }
        self.index.remove(&message);
        if message.is_dedup_active(now) {
            message.phase = MessagePhase::Settled {
                at: now,
                end: MessageOutcome::Dropped,
                failed: false,
            };
            self.index.add(&message);
            self.messages.insert(number, message);
        }
        true
    }

    /// Returns the message with the id that its sender chose. Settled messages are found too, until
    /// they are removed.
    pub fn get(&self, id: &str) -> Option<&Message> {
        self.message(*self.index.numbers.get(id)?)
    }

    /// Returns the message with a number.
    pub fn message(&self, number: u64) -> Option<&Message> {
        self.messages.get(&number)
    }

    /// Returns all messages, the oldest first.
    pub fn messages(&self) -> impl Iterator<Item = &Message> {
        self.messages.values()
    }

    /// Returns the oldest messages of a selection, at most `limit`.
    pub fn list(&self, selection: &MessageFilter, limit: usize) -> Vec<Message> {
        let has = |message: &&Message| selection.has(message);
        if selection.failed {
            let failed = self.index.failed.iter();
            let failed = failed.filter_map(|(_, number)| self.message(*number));
            return failed.filter(has).take(limit).cloned().collect();
        }
        self.messages().filter(has).take(limit).cloned().collect()
    }

    /// Returns the message counts.
    pub fn totals(&self) -> MessageTotals {
        let index = &self.index;
        MessageTotals {
            queued: index.due.len().saturating_sub(index.leases.len()),
            leased: index.leases.len(),
            failed: index.failed.len(),
            done: index.done.len(),
            bytes: index.bytes.all,
            oldest: index.ages.first().map(|(at, _)| *at),
        }
    }

    /// Returns this group's byte usage, as needed to check the limits for a new message to
    /// `target`.
    pub fn held(&self, target: &Target) -> LogUsage {
        let Target { account, key } = target;
        let kinds = self.index.bytes.open.get(account);
        let of_kind = kinds.and_then(|kinds| kinds.get(&key.kind));
        let of_queues = |key: Option<Key>| {
            let sum = self.index.bytes.queues.get(&(account.clone(), key));
            sum.copied().unwrap_or_default()
        };
        LogUsage {
            bytes: self.index.bytes.all,
            of_account: kinds.map_or(0, |kinds| kinds.values().sum()),
            of_kind: of_kind.copied().unwrap_or_default(),
            of_queues: of_queues(None),
            of_queue: of_queues(Some(key.clone())),
        }
    }

    /// Returns the time after `now` at which the next message can be leased.
    pub fn due_after(&self, now: UnixMs) -> Option<UnixMs> {
        let later = (UnixMs(now.0.saturating_add(1)), 0)..;
        self.index.due.range(later).next().map(|(at, _)| *at)
    }

    /// Returns the leases that expire by a given time unless renewed, earliest first. Queue leases
    /// are excluded, since queue consumers do not renew them.
    pub fn leases_expiring_by(&self, time: UnixMs) -> Vec<LeaseId> {
        self.until(&self.index.leases, time, usize::MAX)
    }

    /// Returns the steps that requeue messages whose lease has expired. Each expired lease counts
    /// as an attempt, because the consumer may have made one. Requeuing is needed because a new
    /// leader extends all leases to give consumers time to reach it, and must not keep extending
    /// leases that expired under an earlier leader.
    pub fn requeue_expired_leases(&self, max: usize, now: UnixMs) -> Vec<MessageChange> {
        let leases = self.until(&self.index.leases, now, max).into_iter();
        let changes = leases.filter_map(|lease| {
            let (due, counts) = (self.message(lease.number)?.due()?, true);
            let reason = Some("The consumer was lost.".to_owned());
            let step = MessageStep::Return {
                due,
                counts,
                reason,
            };
            Some(MessageChange { lease, step })
        });
        changes.collect()
    }

    /// Returns the steps that delete expired queue messages, at most `max`.
    pub fn expired(&self, max: usize, now: UnixMs) -> Vec<MessageChange> {
        let expired = self.until(&self.index.expiring, now, max).into_iter();
        let step = MessageStep::Delete { in_time: false };
        let changes = expired.map(|lease| MessageChange {
            lease,
            step: step.clone(),
        });
        changes.collect()
    }

    /// Returns the settled messages that are past their retention, at most `max`.
    pub fn outdated(&self, keep: SettledRetention, max: usize, now: UnixMs) -> Vec<LeaseId> {
        let before = |keep_ms: u64| now.0.checked_sub(keep_ms).map(UnixMs);
        let queues = [
            (&self.index.done, before(keep.done_ms)),
            (&self.index.failed, before(keep.failed_ms)),
            (&self.index.remembered, Some(now)),
        ];
        let queues = queues
            .into_iter()
            .filter_map(|(queue, time)| Some((queue, time?)));
        let outdated = queues.flat_map(|(queue, time)| self.until(queue, time, max));
        outdated.take(max).collect()
    }

    fn until(&self, queue: &TimeIndex, time: UnixMs, max: usize) -> Vec<LeaseId> {
        let numbers = queue.range(..=(time, u64::MAX)).take(max);
        let messages = numbers.filter_map(|(_, number)| self.message(*number));
        messages.map(Message::lease_id).collect()
    }
}
