//! The recent part of the log in memory, limited by bytes. Replication and the state machine read
//! from here. sled is read only for followers that are behind.

use std::collections::VecDeque;

use bytes::Bytes;
use openraft::EntryPayload;

use crate::raft::types::Entry;

/// Maximum memory for cached entries, bytes. Entries that are not on disk yet cannot be evicted and
/// may exceed it, but the writer's queue bounds those.
const CACHE_BYTES: usize = 16 * 1024 * 1024;
/// The approximate size of an entry besides its command, bytes.
const ENTRY_OVERHEAD: usize = 128;

/// A contiguous run of entries, always up to the end of the log.
#[derive(Debug, Default)]
pub(super) struct EntryCache {
    entries: VecDeque<Entry>,
    bytes: usize,
}

/// Returns the approximate size of an entry, bytes.
pub(super) fn size(entry: &Entry) -> usize {
    ENTRY_OVERHEAD
        + match &entry.payload {
            EntryPayload::Normal(command) => command.0.len(),
            EntryPayload::Blank | EntryPayload::Membership(_) => 0,
        }
}

/// Truncates `entries` after `max_bytes`, but leaves at least one.
pub(super) fn limit(entries: &mut Vec<Entry>, max_bytes: usize) {
    let mut bytes = 0_usize;
    let keep = entries
        .iter()
        .take_while(|entry| {
            let fits = bytes < max_bytes;
            bytes = bytes.saturating_add(size(entry));
            fits
        })
        .count();
    entries.truncate(keep);
}

impl EntryCache {
    /// Returns the index of the first cached entry.
    pub(super) fn first(&self) -> Option<u64> {
        self.entries.front().map(|entry| entry.log_id.index)
    }

    pub(super) fn push(&mut self, mut entry: Entry) {
        // A received command is a slice of a buffer of 8 KiB or more, which `size` does not count.
        if let EntryPayload::Normal(command) = &mut entry.payload {
            command.0 = Bytes::copy_from_slice(&command.0);
        }
        self.bytes += size(&entry);
        self.entries.push_back(entry);
    }

    /// Drops the oldest entries that are on disk (up to `written`) while the cache is too large.
    pub(super) fn shrink(&mut self, written: Option<u64>) {
        while self.bytes > CACHE_BYTES && self.first().is_some_and(|first| Some(first) <= written) {
            self.drop_first();
        }
    }

    pub(super) fn purge(&mut self, upto: u64) {
        while self.first().is_some_and(|first| first <= upto) {
            self.drop_first();
        }
    }

    pub(super) fn truncate_after(&mut self, last: Option<u64>) {
        while let Some(entry) = self
            .entries
            .pop_back_if(|entry| Some(entry.log_id.index) > last)
        {
            self.bytes -= size(&entry);
        }
    }

    /// Returns the entries `from..end` in order, or as many of them as `max_bytes` allows, but at
    /// least one.
    pub(super) fn range(&self, from: u64, end: u64, max_bytes: usize) -> Vec<Entry> {
        let Some(first) = self.first() else {
            return Vec::new();
        };
        let skip = usize::try_from(from.saturating_sub(first)).unwrap_or(usize::MAX);
        let mut bytes = 0_usize;
        self.entries
            .iter()
            .skip(skip)
            .take_while(|entry| {
                let fits = entry.log_id.index < end && bytes < max_bytes;
                bytes = bytes.saturating_add(size(entry));
                fits
            })
            .cloned()
            .collect()
    }

    fn drop_first(&mut self) {
        if let Some(entry) = self.entries.pop_front() {
            self.bytes -= size(&entry);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::types::{Command, LeaderId, LogId};

    #[test]
    fn an_entry_does_not_retain_the_buffer_in_which_it_arrived() {
        let (mut cache, buffer) = (EntryCache::default(), Bytes::from(vec![7; 8_192]));
        let leader_id = LeaderId {
            term: 1,
            node_id: 1,
        };
        cache.push(Entry {
            log_id: LogId {
                leader_id,
                index: 1,
            },
            payload: EntryPayload::Normal(Command(buffer.slice(..10))),
        });
        assert!(buffer.is_unique());
        assert_eq!(cache.bytes, ENTRY_OVERHEAD + 10);
    }
}
