//! The state machine of one Raft group of the message log. `apply` is synchronous and
//! deterministic, and handles every command. Each command is evaluated at the timestamp that it
//! carries, so a proposer with a wrong clock cannot affect later commands.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Add;

use super::capacity::{GroupCapacity, LogUsage};
use super::command::{
    AppendRejection, Command, LeaseId, MessageChange, MessageStep, NewMessage, Reply,
};
use super::index::{MessageRecord, TargetQueue};
use super::message::{AttemptProgress, Message, MessageOutcome, MessagePhase, Target};
use super::retention::SettledRetention;
use super::round_robin::LeaseFilter;
use super::store::{MemoryStore, OrderedStore, Table, end, number};
use crate::ids::{AccountId, UnixMs};
use crate::limits::MESSAGE_ID_MAX_BYTES;
use crate::store::Key;

/// The replicated state of one Raft group of the message log: its messages and their index.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MessageGroupState<S = MemoryStore> {
    pub(super) store: S,
    /// The counters of the targets' queues, by id.
    pub(super) queues: BTreeMap<u64, TargetQueue>,
    /// The id of each target's current queue.
    pub(super) targets: BTreeMap<AccountId, BTreeMap<Key, u64>>,
    /// The size of all messages.
    pub(super) bytes: u64,
    /// The queues whose counters the running batch has changed. They are stored once, at its end.
    pub(super) changed_queues: BTreeSet<u64>,
}

/// The statistics of one target's open messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TargetStats {
    pub target: Target,
    /// Whether the target is a queue.
    pub is_queue: bool,
    /// Messages that are queued or leased.
    pub depth: u64,
    /// Messages with a lease. An expired lease counts until the message is leased again.
    pub in_flight: u64,
    pub bytes: u64,
    /// The start of the age (acceptance or last redrive) of the oldest message.
    pub oldest: Option<UnixMs>,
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
    fn has(&self, target: &Target, is_queue: bool) -> bool {
        let Target { account, key } = target;
        let is_of_kind = match &*self.kind {
            "" => !is_queue,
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

impl<S: OrderedStore> MessageGroupState<S> {
    /// Applies the command at `position`. It never fails: a command that cannot be applied gets a
    /// reply that says so.
    pub fn apply(&mut self, position: u64, command: Command, payload: &[u8]) -> Reply {
        let reply = self.execute(position, command, payload, |_, _| Reply::Kept);
        self.store_counters();
        reply
    }

    /// Applies commands with their payloads at consecutive positions, which start at `first`. The
    /// reply `Kept` means that the message's number is the position of its command. For a message
    /// that was stored before, the reply is `Duplicate`.
    pub fn apply_all<P: AsRef<[u8]>>(
        &mut self,
        first: u64,
        batch: Vec<(Command, P)>,
    ) -> Vec<Reply> {
        let repeated = |id, number| Reply::Duplicate { id, number };
        let replies = (first..).zip(batch).map(|(position, (command, payload))| {
            self.execute(position, command, payload.as_ref(), repeated)
        });
        let replies = replies.collect();
        self.store_counters();
        replies
    }

    /// `repeated` returns the reply for the id and the number of a message that is appended again.
    fn execute(
        &mut self,
        position: u64,
        command: Command,
        payload: &[u8],
        repeated: fn(String, u64) -> Reply,
    ) -> Reply {
        match command {
            Command::Append {
                message,
                room: capacity,
                now,
            } => {
                if let Some(twin) = self.find_duplicate(message.queue_options.as_ref(), now)
                    && twin.id != message.id
                {
                    let (id, number) = (twin.id, twin.number);
                    return Reply::Duplicate { id, number };
                }
                match self.check(&message, capacity) {
                    Err(rejection) => Reply::Refused(rejection),
                    Ok(Some(number)) => repeated(message.id, number),
                    Ok(None) => {
                        self.append(position, message, payload, now);
                        Reply::Kept
                    }
                }
            }
            Command::Change { changes, now } => {
                let taken = changes.iter().map(|one| self.change(one, position, now));
                Reply::Changed(taken.collect())
            }
            Command::Purge { target } => {
                self.purge(&target);
                Reply::Changed(Vec::new())
            }
            Command::Receive {
                target,
                count,
                max_bytes,
                holder,
                until,
                now,
            } => {
                let want = LeaseFilter {
                    count,
                    ..LeaseFilter::default()
                };
                let due = self.due_messages(&target, &want, now);
                if due.iter().map(Message::bytes).sum::<u64>() > max_bytes {
                    return Reply::TooLarge;
                }
                self.lease_all(due, &MessageStep::Lease { holder, until }, position, now)
            }
        }
    }

    /// Leases due messages of one target.
    fn lease_all(
        &mut self,
        due: Vec<Message>,
        step: &MessageStep,
        position: u64,
        now: UnixMs,
    ) -> Reply {
        let mut numbers = Vec::with_capacity(due.len());
        for message in due {
            if let Some((queue, _)) = self.queue_of(&message.target) {
                numbers.push(message.number);
                self.apply_step(&MessageRecord { queue, message }, step, position, now);
            }
        }
        Reply::Leased(numbers)
    }

    /// Checks that this Raft group can accept a message, or already has it. Returns its number in
    /// that case. The proposer also calls this in advance, so that the payload of a rejected message
    /// is not replicated.
    pub fn check(
        &self,
        message: &NewMessage,
        capacity: GroupCapacity,
    ) -> Result<Option<u64>, AppendRejection> {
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
            return is_same.then_some(Some(known.number)).ok_or_else(taken);
        }
        self.check_capacity(message, capacity).map(|()| None)
    }

    /// Checks that this Raft group has room for one more message. It does not read the store.
    pub fn check_capacity(
        &self,
        message: &NewMessage,
        capacity: GroupCapacity,
    ) -> Result<(), AppendRejection> {
        let open = self
            .queue_of(&message.target)
            .map_or(0, |(_, queue)| queue.open);
        let limit = capacity.messages;
        // Queues are limited only by bytes, not by message count: "There are no message quotas for
        // storing in the queue."
        let is_queue = message.queue_options.is_some();
        if !is_queue && open >= u64::from(limit) {
            return Err(AppendRejection::TargetFull { limit });
        }
        if self.bytes.saturating_add(message.bytes()) > capacity.bytes {
            return Err(AppendRejection::LogFull);
        }
        Ok(())
    }

    fn append(&mut self, number: u64, new: NewMessage, payload: &[u8], now: UnixMs) {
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
            queue_options: new.queue_options,
            first_leased: None,
            tried: Vec::new(),
        };
        self.add(message, payload);
    }

    /// Applies a step to a message. Returns whether it was applied.
    fn change(&mut self, change: &MessageChange, position: u64, now: UnixMs) -> bool {
        let LeaseId { number, epoch } = change.lease;
        let is_deletion = matches!(change.step, MessageStep::Delete { .. });
        let Some(old) = self.record(number) else {
            return is_deletion;
        };
        let message = &old.message;
        if message.is_open()
            && self
                .queues
                .get(&old.queue)
                .is_some_and(|queue| queue.is_purged)
        {
            return is_deletion && self.delete(&old, false, now);
        }
        // Accept a deletion under an earlier lease, because that consumer has still processed the
        // message. The exception is a message that another consumer holds now.
        let is_free = message.due().is_some_and(|due| due <= now);
        let is_late =
            epoch < message.epoch && change.step == MessageStep::Delete { in_time: false };
        if message.epoch != epoch && !(is_late && is_free) {
            return false;
        }
        if let MessageStep::Delete { in_time } = change.step {
            return self.delete(&old, in_time, now);
        }
        if change.step == MessageStep::Forget {
            let is_over = !message.is_open();
            if is_over {
                self.replace(Some(&old), None);
            }
            return is_over;
        }
        self.apply_step(&old, &change.step, position, now)
    }

    /// Moves a message to its next phase. Returns false if the step is not valid in the current one.
    fn apply_step(
        &mut self,
        old: &MessageRecord,
        step: &MessageStep,
        position: u64,
        now: UnixMs,
    ) -> bool {
        let mut new = old.clone();
        let is_taken = new.message.apply_step(step, position, now);
        if is_taken {
            self.replace(Some(old), Some(&new));
        }
        is_taken
    }

    /// Deletes a message. Returns whether the message no longer exists.
    fn delete(&mut self, old: &MessageRecord, in_time: bool, now: UnixMs) -> bool {
        let is_late = match old.message.phase {
            MessagePhase::Queued { .. } => true,
            MessagePhase::Leased { until, .. } => until <= now,
            MessagePhase::Settled { .. } => false,
        };
        if in_time && is_late {
            return false;
        }
        let remembered = old.message.is_dedup_active(now).then(|| {
            let mut new = old.clone();
            new.message.phase = MessagePhase::Settled {
                at: now,
                end: MessageOutcome::Dropped,
                failed: false,
            };
            new
        });
        self.replace(Some(old), remembered.as_ref());
        true
    }

    /// Returns the store.
    pub fn store(&self) -> &S {
        &self.store
    }

    /// Returns the number of the message with the id that its sender chose.
    pub fn number_of(&self, id: &str) -> Option<u64> {
        Some(number(&self.store.get(&Table::Ids.text_key(&[], id))?, 0))
    }

    /// Returns the message with the id that its sender chose. Settled messages are found too, until
    /// they are removed.
    pub fn get(&self, id: &str) -> Option<Message> {
        self.message(self.number_of(id)?)
    }

    /// Returns the message with a number.
    pub fn message(&self, number: u64) -> Option<Message> {
        Some(self.record(number)?.message)
    }

    /// Returns the payload of a message, for as long as it may be needed.
    pub fn payload(&self, number: u64) -> Option<Vec<u8>> {
        self.store.get(&Table::Payloads.key(&[number]))
    }

    /// Returns the oldest messages of a selection, at most `limit`.
    pub fn list(&self, selection: &MessageFilter, limit: usize) -> Vec<Message> {
        if selection.failed {
            let failed = self.first_messages(&Table::Failed.key(&[]), u64::MAX, usize::MAX);
            let has = |one: &Message| selection.has(&one.target, one.queue_options.is_some());
            return failed.filter(has).take(limit).collect();
        }
        let mut numbers = Vec::new();
        for (id, queue) in &self.queues {
            if queue.is_purged || !selection.has(&queue.target, queue.is_queue) {
                continue;
            }
            for prefix in [0, 1].map(|settled| Table::Ages.key(&[*id, settled])) {
                let keys = self
                    .store
                    .first_keys(&prefix, &end(&prefix, u64::MAX), limit);
                numbers.extend(keys.iter().map(|key| number(key, 0)));
            }
            numbers.sort_unstable();
            numbers.truncate(limit);
        }
        numbers.iter().filter_map(|n| self.message(*n)).collect()
    }

    /// Returns the message counts.
    pub fn totals(&self) -> MessageTotals {
        let size = |count: u64| usize::try_from(count).unwrap_or(usize::MAX);
        let totals = self.queues.values().map(|queue| {
            let open = if queue.is_purged { 0 } else { queue.open };
            let leased = if queue.is_queue { 0 } else { queue.leased };
            MessageTotals {
                queued: size(open.saturating_sub(leased)),
                leased: size(leased),
                failed: size(queue.failed),
                done: size(queue.done),
                bytes: queue.bytes,
            }
        });
        totals.fold(MessageTotals::default(), Add::add)
    }

    /// Returns the start of the age of a queue's oldest open message.
    pub(super) fn oldest(&self, queue: u64) -> Option<UnixMs> {
        let prefix = Table::Ages.key(&[queue, 0]);
        let oldest = self.store.first_keys(&prefix, &end(&prefix, u64::MAX), 1);
        oldest.first().map(|key| UnixMs(number(key, 1)))
    }

    /// Returns the statistics of each target that has open messages. It reads one key for each.
    pub fn stats(&self) -> Vec<TargetStats> {
        let queues = self.queues.iter();
        let queues = queues.filter(|(_, queue)| queue.open > 0 && !queue.is_purged);
        let stats = queues.map(|(id, queue)| TargetStats {
            target: queue.target.clone(),
            is_queue: queue.is_queue,
            depth: queue.open,
            in_flight: queue.leased,
            bytes: queue.open_bytes,
            oldest: self.oldest(*id),
        });
        stats.collect()
    }

    /// Returns this group's byte usage, as needed to check the limits for a new message to
    /// `target`. Purged messages count only for the log as a whole.
    pub fn held(&self, target: &Target) -> LogUsage {
        let mut usage = LogUsage {
            bytes: self.bytes,
            ..LogUsage::default()
        };
        for (key, id) in self.targets.get(&target.account).into_iter().flatten() {
            let Some(queue) = self.queues.get(id) else {
                continue;
            };
            let only = |is_counted: bool, bytes: u64| if is_counted { bytes } else { 0 };
            usage.of_account += queue.open_bytes;
            usage.of_kind += only(key.kind == target.key.kind, queue.open_bytes);
            usage.of_queues += only(queue.is_queue, queue.bytes);
            usage.of_queue += only(queue.is_queue && *key == target.key, queue.bytes);
        }
        usage
    }

    /// Returns the leases that expire by a given time unless renewed, earliest first. Queue leases
    /// are excluded, since queue consumers do not renew them.
    pub fn leases_expiring_by(&self, time: UnixMs) -> Vec<LeaseId> {
        self.until(Table::Leases, time, usize::MAX)
    }

    /// Returns the steps that requeue messages whose lease has expired. Each expired lease counts
    /// as an attempt, because the consumer may have made one. Requeuing is needed because a new
    /// leader extends all leases to give consumers time to reach it, and must not keep extending
    /// leases that expired under an earlier leader.
    pub fn requeue_expired_leases(&self, max: usize, now: UnixMs) -> Vec<MessageChange> {
        let leases = self.until(Table::Leases, now, max).into_iter();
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

    /// Returns the steps that delete expired and purged queue messages, at most `max`.
    pub fn expired(&self, max: usize, now: UnixMs) -> Vec<MessageChange> {
        let purged = self.queues.iter().filter(|(_, queue)| queue.is_purged);
        let purged = purged
            .flat_map(|(id, _)| self.first_messages(&Table::Ages.key(&[*id, 0]), u64::MAX, max));
        let expired = self.until(Table::Expiring, now, max).into_iter();
        let expired = expired.chain(purged.map(|one| one.lease_id())).take(max);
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
            (Table::Done, before(keep.done_ms)),
            (Table::Failed, before(keep.failed_ms)),
            (Table::Remembered, Some(now)),
        ];
        let queues = queues
            .into_iter()
            .filter_map(|(queue, time)| Some((queue, time?)));
        let outdated = queues.flat_map(|(queue, time)| self.until(queue, time, max));
        outdated.take(max).collect()
    }

    fn until(&self, table: Table, time: UnixMs, max: usize) -> Vec<LeaseId> {
        let messages = self.first_messages(&table.key(&[]), time.0, max);
        messages.map(|message| message.lease_id()).collect()
    }
}
