//! The log's database on fjall, for logs of events (ADR 19). The store decides on its contents.

use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::path::Path;

use fjall::{Database, Keyspace, KeyspaceCreateOptions, PersistMode};

use crate::raft::storage::{LogChange, LogEngine, LogKey, LogValues};

/// The size of the blocks in memory, bytes. The store itself caches the recent part of the log.
const CACHE_BYTES: u64 = 8 * 1024 * 1024;
/// The size of the values in memory before they become a table, bytes. Entries that are purged by
/// then never get into a table.
const MEMTABLE_BYTES: u64 = 32 * 1024 * 1024;
/// The size of the journals on disk, bytes. At this size, tables are written so that journals can
/// be deleted.
const JOURNAL_BYTES: u64 = 128 * 1024 * 1024;
/// Number of worker threads. A worker that starts a new table in memory waits for room in a queue
/// that only workers empty (fjall 3.1). A single worker would wait for itself for ever. There is
/// one worker for each of the two keyspaces, and one that continues to read.
const WORKERS: usize = 3;

/// An open database.
pub(crate) struct FjallEngine {
    db: Database,
    log: Keyspace,
    meta: Keyspace,
}

impl FjallEngine {
    /// Opens or creates the database in `dir`. Blocks.
    pub(crate) fn open(dir: &Path) -> io::Result<Self> {
        fs::create_dir_all(dir)?;
        let db = Database::builder(dir)
            .cache_size(CACHE_BYTES)
            .max_journaling_size(JOURNAL_BYTES)
            .worker_threads(WORKERS)
            // The writer decides when to sync.
            .manual_journal_persist(true)
            .open()
            .map_err(to_io_error)?;
        let options = || KeyspaceCreateOptions::default().max_memtable_size(MEMTABLE_BYTES);
        let engine = Self {
            log: db.keyspace("log", options).map_err(to_io_error)?,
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

/// Returns the error for a failure of fjall. An error that is not from the file system means
/// damage, or a bug in fjall that only a new database can repair.
fn to_io_error(error: fjall::Error) -> io::Error {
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

    /// Each write beyond a full table in memory asks for a new table. The queue of these requests
    /// is full while a worker writes a table.
    #[test]
    fn a_full_queue_of_the_workers_does_not_stop_them() {
        let dir = tempfile::tempdir().unwrap();
        let engine = FjallEngine::open(dir.path()).unwrap();
        let (done, is_done) = mpsc::sync_channel(1);
        let writer = thread::spawn(move || {
            for index in (0..4).flat_map(|_| 0..2_000) {
                // The first 33 fill the table.
                let bytes = if index < 33 { 1 << 20 } else { 1 };
                let change = (record::key(index, 0), Some(vec![7; bytes]));
                engine.write(vec![change]).unwrap();
            }
            // This returns when the workers have written all tables.
            engine.log.rotate_memtable_and_wait().unwrap();
            done.send(()).unwrap();
        });
        is_done.recv_timeout(Duration::from_secs(60)).unwrap();
        writer.join().unwrap();
    }
}
