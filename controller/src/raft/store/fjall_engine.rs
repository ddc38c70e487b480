//! The log database engine based on fjall, used for the message log (ADR 19). It stores opaque keys
//! and values, whose format the log store defines.

use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::path::Path;

use fjall::config::BlockSizePolicy;
use fjall::{Database, Keyspace, KeyspaceCreateOptions, PersistMode};

use crate::raft::storage::{LogChange, LogEngine, LogKey, LogValues};

/// Size of fjall's block cache, bytes. It can be small, because the log store caches the recent
/// entries itself.
const CACHE_BYTES: u64 = 8 * 1024 * 1024;
/// Size of fjall's memtable, bytes. A full memtable is written to disk as a table file, which
/// entries purged before then never reach.
const MEMTABLE_BYTES: u64 = 8 * 1024 * 1024;
/// Maximum total size of fjall's journals, bytes. At this size, fjall flushes memtables so that it
/// can delete journals.
const JOURNAL_BYTES: u64 = 128 * 1024 * 1024;
/// Size of the blocks of tables that are read in order, bytes. Each block has an index entry and a
/// checksum, and fjall's default holds only three messages of 1 kB.
pub(super) const SEQUENTIAL_BLOCK_BYTES: u32 = 32 * 1024;
/// Number of fjall's worker threads. In fjall 3.1, a worker that rotates a memtable blocks until
/// there is room in a queue that only workers drain, so a single worker would deadlock. Each of the
/// two keyspaces may block one worker, and the third keeps draining the queue.
const WORKERS: usize = 3;

/// Opens or creates a database in `dir`. Blocks.
pub(super) fn open_database(dir: &Path, cache_bytes: u64) -> io::Result<Database> {
    fs::create_dir_all(dir)?;
    Database::builder(dir)
        .cache_size(cache_bytes)
        .max_journaling_size(JOURNAL_BYTES)
        .worker_threads(WORKERS)
        // Disable fjall's automatic journal persistence, because the caller decides when to
        // sync.
        .manual_journal_persist(true)
        .open()
        .map_err(to_io_error)
}

/// An open fjall database that stores a Raft log.
pub(crate) struct FjallEngine {
    db: Database,
    log: Keyspace,
    meta: Keyspace,
}

impl FjallEngine {
    /// Opens or creates the database in `dir`. Blocks.
    pub(crate) fn open(dir: &Path) -> io::Result<Self> {
        let db = open_database(dir, CACHE_BYTES)?;
        let options = || KeyspaceCreateOptions::default().max_memtable_size(MEMTABLE_BYTES);
        let large_blocks = BlockSizePolicy::all(SEQUENTIAL_BLOCK_BYTES);
        let log_options = || options().data_block_size_policy(large_blocks);
        let engine = Self {
            log: db.keyspace("log", log_options).map_err(to_io_error)?,
            meta: db.keyspace("meta", options).map_err(to_io_error)?,
            db,
        };
        engine.sync()?;
        File::open(dir)?.sync_all()?;
        Ok(engine)
    }
}

impl LogEngine for FjallEngine {
    fn mark(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let mark = self.meta.get(key).map_err(to_io_error)?;
        Ok(mark.map(|mark| mark.to_vec()))
    }

    fn set_marks(&self, marks: &[(&[u8], Option<&[u8]>)]) -> io::Result<()> {
        let mut batch = self.db.batch();
        for (key, value) in marks {
            match value {
                Some(value) => batch.insert(&self.meta, *key, *value),
                None => batch.remove(&self.meta, *key),
            }
        }
        batch.commit().map_err(to_io_error)
    }

    fn write(&self, changes: Vec<LogChange>) -> io::Result<()> {
        let mut batch = self.db.batch();
        for (key, value) in changes {
            match value {
                Some(value) => batch.insert(&self.log, key, value),
                None => batch.remove(&self.log, key),
            }
        }
        batch.commit().map_err(to_io_error)
    }

    fn range(&self, keys: Range<LogKey>) -> LogValues<'_> {
        let items = self.log.range(keys);
        Box::new(items.map(|item| {
            let (key, value) = item.into_inner().map_err(to_io_error)?;
            let key = LogKey::try_from(&*key)
                .map_err(|_| io::Error::new(io::ErrorKind::InvalidData, "a key is malformed"))?;
            Ok((key, value.to_vec()))
        }))
    }

    fn sync(&self) -> io::Result<()> {
        self.db.persist(PersistMode::SyncData).map_err(to_io_error)
    }
}

/// Converts a fjall error into an I/O error. Any error that does not come from the file system is
/// reported as corruption, because even a bug in fjall can only be repaired with a new database.
pub(super) fn to_io_error(error: fjall::Error) -> io::Error {
    match error {
        fjall::Error::Io(error) => error,
        other => io::Error::new(io::ErrorKind::InvalidData, other.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::thread;
    use std::time::Duration;

    use super::*;
    use crate::raft::store::record;

    /// Each write to a full memtable queues a request to rotate it. That queue fills up while a
    /// worker flushes a table, which must not deadlock fjall's workers.
    #[test]
    fn a_full_queue_of_the_workers_does_not_stop_them() {
        let dir = tempfile::tempdir().unwrap();
        let engine = FjallEngine::open(dir.path()).unwrap();
        let (done, is_done) = mpsc::sync_channel(1);
        let writer = thread::spawn(move || {
            for index in (0..4).flat_map(|_| 0..2_000) {
                // The first 9 values, of 1 MiB each, fill the memtable.
                let bytes = if index < 9 { 1 << 20 } else { 1 };
                let change = (record::key(index, 0), Some(vec![7; bytes]));
                engine.write(vec![change]).unwrap();
            }
            // This call returns only once fjall's workers have flushed all memtables.
            engine.log.rotate_memtable_and_wait().unwrap();
            done.send(()).unwrap();
        });
        is_done.recv_timeout(Duration::from_secs(60)).unwrap();
        writer.join().unwrap();
    }
}
