//! The ordered key-value store that holds the messages of a Raft group and their indexes.

use std::collections::BTreeMap;

/// An ordered key-value store. Reads see all earlier writes.
///
/// No operation returns an error, because the rules cannot recover from one. An implementation on a
/// disk records its first failure, and its owner then discards all results and exits.
pub trait OrderedStore {
    /// Returns the value of a key.
    fn get(&self, key: &[u8]) -> Option<Vec<u8>>;

    /// Sets the value of a key, or deletes the key.
    fn set(&mut self, key: Vec<u8>, value: Option<Vec<u8>>);

    /// Sets the value of a key that does not exist. If it is deleted soon, a store on a disk need not
    /// write it at all.
    fn create(&mut self, key: Vec<u8>, value: Vec<u8>) {
        self.set(key, Some(value));
    }

    /// Returns at most `limit` keys of `from..to`, in order.
    fn keys(&self, from: &[u8], to: &[u8], limit: usize) -> Vec<Vec<u8>>;

    /// Like [`OrderedStore::keys`], for an index whose first keys are deleted all the time. The
    /// store may remember where the index starts. No `prefix` is a prefix of another one.
    fn first_keys(&self, prefix: &[u8], to: &[u8], limit: usize) -> Vec<Vec<u8>> {
        self.keys(prefix, to, limit)
    }

    /// Records that a value cannot be parsed. A store on a disk treats that as its failure.
    fn report_corruption(&self, _key: &[u8]) {}
}

/// An [`OrderedStore`] in memory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemoryStore(pub BTreeMap<Vec<u8>, Vec<u8>>);

impl OrderedStore for MemoryStore {
    fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.0.get(key).cloned()
    }

    fn set(&mut self, key: Vec<u8>, value: Option<Vec<u8>>) {
        match value {
            Some(value) => self.0.insert(key, value),
            None => self.0.remove(&key),
        };
    }

    /// Lets the tests of the rules find a key that exists, which a disk would bring back.
    #[cfg(test)]
    fn create(&mut self, key: Vec<u8>, value: Vec<u8>) {
        assert_eq!(self.0.insert(key, value), None);
    }

    fn keys(&self, from: &[u8], to: &[u8], limit: usize) -> Vec<Vec<u8>> {
        let keys = self.0.range(from.to_vec()..).map(|(key, _)| key);
        let keys = keys.take_while(|key| key.as_slice() < to);
        keys.take(limit).cloned().collect()
    }
}

/// The first byte of the keys of payloads. A store may keep these values apart from the others.
pub const PAYLOAD_TABLE: u8 = b'b';

/// A capacity with which most keys never grow.
const KEY_CAPACITY: usize = 56;

/// The tables of the store, by the first byte of their keys. Each comment names the rest of the
/// key. Numbers are big-endian. This layout is on disk, so it must stay readable.
#[derive(Clone, Copy, Debug)]
#[repr(u8)]
pub(super) enum Table {
    /// Queue, whether the message is settled, start of its age, number.
    Ages = b'a',
    /// Number. The value is the payload.
    Payloads = PAYLOAD_TABLE,
    /// Queue, second. The value counts the leases and the delays that end in that second.
    Hidden = b'c',
    /// Queue, time from which the message can be leased, number.
    Due = b'd',
    /// Expiry of a queue's message, number.
    Expiring = b'e',
    /// Time of the failure, number.
    Failed = b'f',
    /// Queue, rank and number of the first message of a FIFO group.
    Heads = b'h',
    /// The sender's id. The value is the number.
    Ids = b'i',
    /// End of the lease, number. Messages of queues are not in it.
    Leases = b'l',
    /// Number. The value is the message.
    Messages = b'm',
    /// Queue. The value is its target and its counters.
    Queues = b'q',
    /// Expiry of a deleted message's deduplication id, number.
    Remembered = b'r',
    /// Time of the success, number.
    Done = b's',
    /// Deduplication id, number.
    Unique = b'u',
    /// Queue, FIFO group, number, rank.
    Members = b'z',
}

impl Table {
    /// Builds a key, or a prefix of keys.
    pub(super) fn key(self, numbers: &[u64]) -> Vec<u8> {
        let mut key = Vec::with_capacity(KEY_CAPACITY);
        key.push(self as u8);
        extend(key, numbers)
    }

    /// Builds a key that ends with a text. The text's length comes first, so that no such key is a
    /// prefix of another.
    pub(super) fn text_key(self, numbers: &[u64], text: &str) -> Vec<u8> {
        let mut key = extend(self.key(numbers), &[text.len() as u64]);
        key.extend_from_slice(text.as_bytes());
        key
    }
}

/// Appends numbers to a key.
pub(super) fn extend(mut key: Vec<u8>, numbers: &[u64]) -> Vec<u8> {
    for number in numbers {
        key.extend_from_slice(&number.to_be_bytes());
    }
    key
}

/// Returns the end of the keys in which `prefix` is followed by a number up to `last`.
pub(super) fn end(prefix: &[u8], last: u64) -> Vec<u8> {
    extend(prefix.to_vec(), &[last, u64::MAX])
}

/// Returns the number that is `back` numbers before the last one of a key or a value.
pub(super) fn number(bytes: &[u8], back: usize) -> u64 {
    let chunk = bytes.rchunks_exact(8).nth(back);
    let chunk = chunk.and_then(|chunk| chunk.try_into().ok());
    chunk.map_or(0, u64::from_be_bytes)
}
