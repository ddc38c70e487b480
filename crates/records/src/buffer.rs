//! The records that a gateway has not sent to a worker yet.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use hearth_core::ids::AccountId;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::{Record, RecordGroup, RecordStream};

/// The number of locks, so that functions do not share one.
const SHARDS: usize = 8;
const SHARD_BYTES: usize = 32 << 20;

type Observer = Box<dyn Fn(&AccountId, &Record) + Send + Sync>;

/// A record with its destination.
#[derive(Debug)]
pub struct BufferedRecord {
    pub account: AccountId,
    pub stream: RecordStream,
    pub record: Record,
}

#[derive(Default)]
struct Shard {
    records: Vec<BufferedRecord>,
    bytes: usize,
    shares: BTreeMap<(AccountId, RecordGroup), usize>,
}

/// A bounded buffer. Adding a record never waits for the store.
#[derive(Default, derive_more::Debug)]
#[debug("RecordBuffer")]
pub struct RecordBuffer {
    shards: [Mutex<Shard>; SHARDS],
    has_records: Notify,
    dropped: AtomicU64,
    observer: OnceLock<Observer>,
}

impl RecordBuffer {
    /// Adds a record, and returns whether there was room. One group of one account may use half as
    /// much as remains free, which always leaves room for the others.
    pub fn push(&self, account: &AccountId, stream: &RecordStream, record: Record) -> bool {
        let mut hasher = DefaultHasher::new();
        stream.hash(&mut hasher);
        let shard = &self.shards[usize::from(hasher.finish().to_le_bytes()[0]) % SHARDS];
        let shard = &mut *shard.lock();
        let bytes = record.estimated_bytes();
        let share = shard.shares.entry((account.clone(), record.group()));
        let share = share.or_default();
        if *share + bytes > (SHARD_BYTES - shard.bytes) / 2 {
            self.count_dropped(1);
            return false;
        }
        *share += bytes;
        shard.bytes += bytes;
        if shard.records.is_empty() {
            self.has_records.notify_one();
        }
        shard.records.push(BufferedRecord {
            account: account.clone(),
            stream: stream.clone(),
            record,
        });
        true
    }

    /// Sets the function that sees each record when it leaves the buffer. Only the first call counts.
    pub fn set_observer(&self, observer: impl Fn(&AccountId, &Record) + Send + Sync + 'static) {
        // Harmless: It fails only if the observer is already set.
        let _ = self.observer.set(Box::new(observer));
    }

    /// Waits until a record may have been added since the last [`Self::take`].
    pub async fn wait(&self) {
        self.has_records.notified().await;
    }

    /// Removes and returns all records.
    pub fn take(&self) -> Vec<BufferedRecord> {
        let mut all = Vec::new();
        for shard in &self.shards {
            let shard = std::mem::take(&mut *shard.lock());
            all.extend(shard.records);
        }
        if let Some(observe) = self.observer.get() {
            all.iter()
                .for_each(|one| observe(&one.account, &one.record));
        }
        all
    }

    /// Counts records that could not be stored.
    pub fn count_dropped(&self, records: u64) {
        self.dropped.fetch_add(records, Ordering::Relaxed);
    }

    /// Returns the number of records that were dropped since the last call.
    pub fn take_dropped(&self) -> u64 {
        self.dropped.swap(0, Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_leaves_room_for_other_groups_and_accounts() {
        let (buffer, stream) = (RecordBuffer::default(), RecordStream::without_function());
        let [one, other] = ["111111111111", "222222222222"].map(|id| id.parse().unwrap());
        let call = || Record::Call(Box::default());
        let accepted = (0..20_000).filter(|_| buffer.push(&one, &stream, call()));
        let accepted = accepted.count();
        assert_eq!(accepted, SHARD_BYTES / 3 / 1_024 + 1);
        assert_eq!(buffer.take_dropped(), 20_000 - accepted as u64);
        assert!(buffer.push(&other, &stream, call()));
        assert!(buffer.push(&one, &stream, Record::Invocation(Box::default())));
        assert_eq!(buffer.take().len(), accepted + 2);
        assert!(buffer.push(&one, &stream, call()));
    }
}
