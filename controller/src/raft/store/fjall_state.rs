//! The database of a state machine on disk, based on fjall (ADR 50).

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::sync::Arc;

use fjall::config::{PartitioningPolicy, PinningPolicy};
use fjall::{Database, Keyspace, KeyspaceCreateOptions, PersistMode, Readable as _, Snapshot};
use hearth_core::messages::PAYLOAD_TABLE;

use super::fjall_engine::{JOURNAL_BYTES, WORKERS, to_io_error};
use crate::raft::storage::{StateChange, StateEngine, StateEntries, StateView};

/// Size of the block cache, bytes.
const CACHE_BYTES: u64 = 16 * 1024 * 1024;
/// Size of the memtable of each keyspace, bytes.
const MEMTABLE_BYTES: u64 = 8 * 1024 * 1024;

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
        fs::create_dir_all(dir)?;
        let db = Database::builder(dir)
            .cache_size(CACHE_BYTES)
            .max_journaling_size(JOURNAL_BYTES)
            .worker_threads(WORKERS)
            .manual_journal_persist(true)
            .open()
            .map_err(to_io_error)?;
        // Below the first level, filters and block indexes are read in parts through the cache, so
        // that memory does not grow with the data.
        let options = || {
            KeyspaceCreateOptions::default()
                .max_memtable_size(MEMTABLE_BYTES)
                .filter_block_partitioning_policy(PartitioningPolicy::new([false, true]))
                .index_block_partitioning_policy(PartitioningPolicy::new([false, true]))
                .index_block_pinning_policy(PinningPolicy::new([true, false]))
        };
        let keyspaces = Keyspaces {
            payloads: db.keyspace("payloads", options).map_err(to_io_error)?,
            indexes: db.keyspace("indexes", options).map_err(to_io_error)?,
        };
        File::open(dir)?.sync_all()?;
        Ok(Self { keyspaces, db })
    }
}

impl StateEngine for FjallState {
    fn view(&self) -> Arc<dyn StateView> {
        Arc::new(FjallView {
            keyspaces: self.keyspaces.clone(),
            snapshot: self.db.snapshot(),
        })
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
