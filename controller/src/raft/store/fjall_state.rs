//! The database of a state machine on disk, based on fjall (ADR 50).

use std::fs::File;
use std::path::Path;
use std::sync::Arc;
use std::{io, iter};

use fjall::config::{
    BlockSizePolicy, BloomConstructionPolicy, FilterPolicy, FilterPolicyEntry, PartitioningPolicy,
};
use fjall::{
    AnyTree, Database, Keyspace, KeyspaceCreateOptions, PersistMode, Readable as _, Snapshot,
};
use hearth_core::messages::PAYLOAD_TABLE;

use super::fjall_engine::{SEQUENTIAL_BLOCK_BYTES, open_database, to_io_error};
use crate::raft::storage::{StateChange, StateEngine, StateEntries, StateScan, StateView};

/// Size of the block cache, bytes.
const CACHE_BYTES: u64 = 16 * 1024 * 1024;
/// Size of the memtable of each keyspace, bytes.
const MEMTABLE_BYTES: u64 = 8 * 1024 * 1024;
/// The Bloom filter of each table. Each send looks up a new id, so the filters of ids should fit the
/// cache. fjall's default for the first level has twice this size.
const FILTER: FilterPolicyEntry =
    FilterPolicyEntry::Bloom(BloomConstructionPolicy::BitsPerKey(10.0));

/// Payloads have a keyspace of their own, so that compactions of the indexes do not rewrite them.
#[derive(Clone)]
struct Keyspaces {
    payloads: Keyspace,
    indexes: Keyspace,
}

impl Keyspaces {
    fn holding(&self, key: &[u8]) -> &Keyspace {
        if key.first() == Some(&PAYLOAD_TABLE) {
            &self.payloads
        } else {
            &self.indexes
        }
    }
}

/// An open fjall database that stores a state.
pub(crate) struct FjallState {
    keyspaces: Keyspaces,
    db: Database,
}

struct FjallView {
    keyspaces: Keyspaces,
    snapshot: Snapshot,
}

impl FjallState {
    /// Opens or creates the database in `dir`. Blocks.
    pub(crate) fn open(dir: &Path) -> io::Result<Self> {
        let db = open_database(dir, CACHE_BYTES)?;
        // Filters and block indexes are read in parts through the cache, so that memory does not
        // grow with the data. The first level is no exception: fjall moves tables of ascending keys
        // to the last level unchanged, and an import writes only such tables.
        let options = || {
            KeyspaceCreateOptions::default()
                .max_memtable_size(MEMTABLE_BYTES)
                .filter_policy(FilterPolicy::all(FILTER))
                .filter_block_partitioning_policy(PartitioningPolicy::all(true))
                .index_block_partitioning_policy(PartitioningPolicy::all(true))
        };
        let large_blocks = BlockSizePolicy::all(SEQUENTIAL_BLOCK_BYTES);
        let payload_options = || options().data_block_size_policy(large_blocks);
        let keyspaces = Keyspaces {
            payloads: db
                .keyspace("payloads", payload_options)
                .map_err(to_io_error)?,
            indexes: db.keyspace("indexes", options).map_err(to_io_error)?,
        };
        File::open(dir)?.sync_all()?;
        Ok(Self { keyspaces, db })
    }
}

/// Returns the entries of a keyspace, without keeping `snapshot` open. While a snapshot or one of
/// its iterators exists, fjall keeps all later memtables in memory. An iterator of the underlying
/// tree owns only the memtables and files that it reads.
fn scan_tree(keyspace: &Keyspace, snapshot: &Snapshot) -> StateScan {
    let AnyTree::Standard(tree) = &keyspace.tree else {
        return Box::new(iter::once(Err(io::ErrorKind::Unsupported.into())));
    };
    Box::new(tree.create_iter(snapshot.seqno(), None).map(|entry| {
        let (key, value) = entry.map_err(|error| to_io_error(error.into()))?;
        Ok((key.to_vec(), value.to_vec()))
    }))
}

impl StateEngine for FjallState {
    fn view(&self) -> Arc<dyn StateView> {
        Arc::new(FjallView {
            keyspaces: self.keyspaces.clone(),
            snapshot: self.db.snapshot(),
        })
    }

    fn scan(&self) -> StateScan {
        let snapshot = self.db.snapshot();
        let Keyspaces { payloads, indexes } = &self.keyspaces;
        Box::new(scan_tree(payloads, &snapshot).chain(scan_tree(indexes, &snapshot)))
    }

    fn write(&self, changes: Vec<StateChange>) -> io::Result<()> {
        let mut batch = self.db.batch();
        for (key, value) in changes {
            let keyspace = self.keyspaces.holding(&key);
            match value {
                Some(value) => batch.insert(keyspace, key, value),
                None => batch.remove(keyspace, key),
            }
        }
        batch.commit().map_err(to_io_error)
    }

    fn sync(&self) -> io::Result<()> {
        self.db.persist(PersistMode::SyncData).map_err(to_io_error)
    }
}

impl StateView for FjallView {
    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let value = self.snapshot.get(self.keyspaces.holding(key), key);
        Ok(value.map_err(to_io_error)?.map(|value| value.to_vec()))
    }

    fn range(&self, from: &[u8], to: &[u8]) -> StateEntries<'_> {
        let keys = from.to_vec()..to.to_vec();
        let items = self.snapshot.range(self.keyspaces.holding(from), keys);
        Box::new(items.map(|item| {
            let (key, value) = item.into_inner().map_err(to_io_error)?;
            Ok((key.to_vec(), value.to_vec()))
        }))
    }
}

#[cfg(test)]
mod tests {
    use fjall::AbstractTree as _;

    use super::*;

    const KEYS: u32 = 5_000;

    fn set_all(state: &FjallState, value: Option<&[u8]>) {
        let change = |key: u32| (key.to_be_bytes().to_vec(), value.map(<[u8]>::to_vec));
        state.write((0..KEYS).map(change).collect()).unwrap();
    }

    #[test]
    fn a_new_table_keeps_its_filter_and_index_on_disk() {
        let dir = tempfile::tempdir().unwrap();
        let state = FjallState::open(dir.path()).unwrap();
        let indexes = &state.keyspaces.indexes;
        set_all(&state, Some(&[7; 500]));
        indexes.rotate_memtable_and_wait().unwrap();
        assert_eq!(indexes.tree.pinned_filter_size(), 0);
        assert!(indexes.tree.pinned_block_index_size() < 1_000);
    }

    #[test]
    fn a_scan_neither_sees_nor_retains_later_writes() {
        let dir = tempfile::tempdir().unwrap();
        let state = FjallState::open(dir.path()).unwrap();
        let indexes = &state.keyspaces.indexes;
        set_all(&state, Some(b"old"));
        indexes.rotate_memtable_and_wait().unwrap();
        let scan = state.scan();
        set_all(&state, Some(b"new"));
        indexes.rotate_memtable_and_wait().unwrap();
        let later = Arc::downgrade(&indexes.tree.active_memtable());
        for _ in 0..4 {
            set_all(&state, None);
            indexes.rotate_memtable_and_wait().unwrap();
            indexes.major_compact().unwrap();
        }
        assert!(later.upgrade().is_none());
        let values: Vec<_> = scan.map(|entry| entry.unwrap().1).collect();
        assert_eq!(values, vec![b"old"; KEYS as usize]);
    }
}
