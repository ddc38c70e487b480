//! The records and indexes of a Raft group's messages in its store, so that no command has to scan
//! them. Only the counters of each target are in memory too.

use serde::{Deserialize, Serialize};

use super::group::MessageGroupState;
use super::message::{Message, MessagePhase, Target};
use super::store::{OrderedStore, Table, end, extend, number};

/// The counters of a target's messages. A purge replaces the target's queue by a new one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct TargetQueue {
    pub(super) target: Target,
    /// Whether the messages have [`super::QueueMessageOptions`].
    pub(super) is_queue: bool,
    /// Whether the messages are purged, and only wait for their deletion.
    pub(super) is_purged: bool,
    /// Messages that are queued or leased.
    pub(super) open: u64,
    /// Open messages with a lease, which may have expired.
    pub(super) leased: u64,
    /// Open messages in FIFO groups.
    pub(super) ordered: u64,
    pub(super) failed: u64,
    pub(super) done: u64,
    pub(super) bytes: u64,
    pub(super) open_bytes: u64,
}

/// A stored message.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct MessageRecord {
    /// The id of the message's [`TargetQueue`]: the number of the first message in it.
    pub(super) queue: u64,
    pub(super) message: Message,
}

fn json(value: &impl Serialize) -> Vec<u8> {
    // Most records fit, so the buffer does not grow.
    let mut text = Vec::with_capacity(640);
    serde_json::to_writer(&mut text, value).expect("records have no failing serializers");
    text
}

impl MessageRecord {
    /// Returns the keys of the message in the indexes whose values are empty.
    fn index_keys(&self) -> Vec<Vec<u8>> {
        let Self { queue, message } = self;
        let (number, queue_options) = (message.number, message.queue_options.as_ref());
        let unique = queue_options.and_then(|options| options.unique.as_ref());
        let age =
            |settled| Table::Ages.key(&[*queue, settled, message.progress.counted_from.0, number]);
        let mut keys = Vec::new();
        keys.extend(unique.map(|(id, _)| extend(Table::Unique.text_key(&[], id), &[number])));
        if let Some(due) = message.due() {
            keys.extend([age(0), Table::Due.key(&[*queue, due.0, number])]);
            keys.extend(
                queue_options.map(|options| Table::Expiring.key(&[options.expires.0, number])),
            );
        }
        match (&message.phase, unique) {
            // Leases of queue messages are not indexed, so that they are never ended automatically.
            // A queue's consumer may still delete the message after its lease has expired.
            (MessagePhase::Leased { until, .. }, _) if queue_options.is_none() => {
                keys.push(Table::Leases.key(&[until.0, number]));
            }
            (MessagePhase::Settled { .. }, Some((_, until))) => {
                keys.push(Table::Remembered.key(&[until.0, number]));
            }
            (MessagePhase::Settled { at, failed, .. }, None) => {
                let table = if *failed { Table::Failed } else { Table::Done };
                keys.extend([age(1), table.key(&[at.0, number])]);
            }
            _ => {}
        }
        keys
    }
}

impl TargetQueue {
    /// Adds a message to the counters if `sign` is 1, and subtracts it if `sign` is -1.
    fn count(&mut self, message: &Message, sign: i64) {
        let add = |sum: &mut u64, amount: u64| {
            *sum = sum.saturating_add_signed(sign.saturating_mul(amount.cast_signed()));
        };
        add(&mut self.bytes, message.bytes());
        if message.is_open() {
            add(&mut self.open, 1);
            add(&mut self.open_bytes, message.bytes());
            add(&mut self.ordered, message.fifo_group().is_some().into());
        }
        let queue_options = message.queue_options.as_ref();
        match message.phase {
            MessagePhase::Queued { .. } => {}
            MessagePhase::Leased { .. } => add(&mut self.leased, 1),
            MessagePhase::Settled { .. }
                if queue_options.is_some_and(|options| options.unique.is_some()) => {}
            MessagePhase::Settled { failed: true, .. } => add(&mut self.failed, 1),
            MessagePhase::Settled { .. } => add(&mut self.done, 1),
        }
    }
}

impl<S: OrderedStore> MessageGroupState<S> {
    /// Opens the state that a store holds. It reads one record for each target, and no message.
    pub fn open(store: S) -> Self {
        let prefix = Table::Queues.key(&[]);
        let keys = store.keys(&prefix, &end(&prefix, u64::MAX), usize::MAX);
        let mut state = Self {
            store,
            queues: Default::default(),
            targets: Default::default(),
            bytes: 0,
            changed_queues: Default::default(),
        };
        for key in keys {
            if let Some(queue) = state.read_json(&key) {
                state.add_queue(number(&key, 0), queue);
            }
        }
        state
    }

    fn add_queue(&mut self, id: u64, queue: TargetQueue) {
        if !queue.is_purged {
            let Target { account, key } = queue.target.clone();
            self.targets.entry(account).or_default().insert(key, id);
        }
        self.bytes = self.bytes.saturating_add(queue.bytes);
        self.queues.insert(id, queue);
    }

    /// Returns the current queue of a target, with its id.
    pub(super) fn queue_of(&self, target: &Target) -> Option<(u64, &TargetQueue)> {
        let id = *self.targets.get(&target.account)?.get(&target.key)?;
        Some((id, self.queues.get(&id)?))
    }

    fn detach(&mut self, target: &Target) {
        if let Some(keys) = self.targets.get_mut(&target.account) {
            keys.remove(&target.key);
            if keys.is_empty() {
                self.targets.remove(&target.account);
            }
        }
    }

    /// Hides all messages of a queue at once. [`MessageGroupState::expired`] deletes them later.
    pub(super) fn purge(&mut self, target: &Target) {
        let id = self.queue_of(target).map(|(id, _)| id);
        if let Some(id) = id
            && let Some(queue) = self.queues.get_mut(&id)
        {
            queue.is_purged = true;
            self.changed_queues.insert(id);
            self.detach(target);
        }
    }

    /// Stores a message in any phase, whose number and id are new.
    pub fn insert(&mut self, message: Message, payload: &[u8]) {
        self.add(message, payload);
        self.store_counters();
    }

    /// Writes the counters that have changed to the store.
    pub(super) fn store_counters(&mut self) {
        while let Some(id) = self.changed_queues.pop_first() {
            let counters = self.queues.get(&id).map(json);
            self.store.set(Table::Queues.key(&[id]), counters);
        }
    }

    pub(super) fn add(&mut self, message: Message, payload: &[u8]) {
        let number = message.number;
        let known = self.queue_of(&message.target).map(|(id, _)| id);
        if known.is_none() {
            let queue = TargetQueue {
                target: message.target.clone(),
                is_queue: message.queue_options.is_some(),
                is_purged: false,
                open: 0,
                leased: 0,
                ordered: 0,
                failed: 0,
                done: 0,
                bytes: 0,
                open_bytes: 0,
            };
            self.add_queue(number, queue);
        }
        let id = Table::Ids.text_key(&[], &message.id);
        self.store.create(id, extend(Vec::new(), &[number]));
        if message.needs_payload() {
            let key = Table::Payloads.key(&[number]);
            self.store.create(key, payload.to_vec());
        }
        let queue = known.unwrap_or(number);
        self.replace(None, Some(&MessageRecord { queue, message }));
    }

    /// Replaces the record of one message, and updates all indexes and counters.
    pub(super) fn replace(&mut self, old: Option<&MessageRecord>, new: Option<&MessageRecord>) {
        let Some(MessageRecord { queue: id, message }) = new.or(old) else {
            return;
        };
        let keys = |record: Option<&MessageRecord>| {
            record.map(MessageRecord::index_keys).unwrap_or_default()
        };
        let (mut before, mut after) = (keys(old), keys(new));
        before.retain(|key| after.extract_if(.., |same| same == key).next().is_none());
        before.into_iter().for_each(|key| self.store.set(key, None));
        for key in after {
            self.store.create(key, Vec::new());
        }

        let number = message.number;
        let key = Table::Messages.key(&[number]);
        match (old, new) {
            (None, Some(new)) => self.store.create(key, json(new)),
            _ => self.store.set(key, new.map(json)),
        }
        if new.is_none() {
            self.store.set(Table::Ids.text_key(&[], &message.id), None);
        }
        let has_payload =
            |one: Option<&MessageRecord>| one.is_some_and(|one| one.message.needs_payload());
        if has_payload(old) && !has_payload(new) {
            self.store.set(Table::Payloads.key(&[number]), None);
        }

        self.update_fifo_group(old, new);
        let Some(mut queue) = self.queues.remove(id) else {
            return;
        };
        self.bytes = self.bytes.saturating_sub(queue.bytes);
        for (record, sign) in [(old, -1), (new, 1)] {
            if let Some(record) = record {
                queue.count(&record.message, sign);
                self.count_hidden(record, sign);
            }
        }
        self.bytes = self.bytes.saturating_add(queue.bytes);
        self.changed_queues.insert(*id);
        if queue.bytes > 0 {
            self.queues.insert(*id, queue);
        } else if !queue.is_purged {
            self.detach(&queue.target);
        }
    }

    pub(super) fn record(&self, number: u64) -> Option<MessageRecord> {
        self.read_json(&Table::Messages.key(&[number]))
    }

    fn read_json<T: serde::de::DeserializeOwned>(&self, key: &[u8]) -> Option<T> {
        let value = serde_json::from_slice::<T>(&self.store.get(key)?);
        value
            .inspect_err(|_| self.store.report_corruption(key))
            .ok()
    }

    /// Returns the first messages of an index, up to the time `last`.
    pub(super) fn first_messages(
        &self,
        prefix: &[u8],
        last: u64,
        max: usize,
    ) -> impl Iterator<Item = Message> + use<'_, S> {
        let keys = self.store.first_keys(prefix, &end(prefix, last), max);
        keys.into_iter()
            .filter_map(|key| self.message(number(&key, 0)))
    }
}
