//! The log database engine based on sled. It stores opaque keys and values, whose format the log
//! store defines.

use std::fs::{self, File, TryLockError};
use std::io;
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use crate::raft::storage::{LogChange, LogEngine, LogKey, LogValues};

/// The size of sled's page cache, bytes. The log is small, and the store itself caches its recent
/// part.
const CACHE_BYTES: u64 = 32 * 1024 * 1024;
/// Number of attempts to acquire sled's file lock, which a process that was just killed may still
/// hold for a moment.
const LOCK_ATTEMPTS: u32 = 50;
const LOCK_PAUSE: Duration = Duration::from_millis(100);

/// An open sled database that stores a Raft log.
pub(crate) struct SledEngine {
    db: sled::Db,
    log: sled::Tree,
    meta: sled::Tree,
    file: File,
}

impl SledEngine {
    /// Opens or creates the database in `dir`. Blocks.
    pub(crate) fn open(dir: &Path) -> io::Result<Self> {
        fs::create_dir_all(dir)?;
        let db = open_db(dir)?;
        let engine = Self {
            log: db.open_tree("log").map_err(to_io_error)?,
            meta: db.open_tree("meta").map_err(to_io_error)?,
            // Open sled's data file separately in order to call fdatasync on it. sled's own flush
            // uses only sync_file_range, which neither flushes the device's cache nor persists the
            // file's new length.
            file: File::open(dir.join("db"))?,
            db,
        };
        engine.sync()?;
        File::open(dir)?.sync_all()?;
        Ok(engine)
    }
}

impl LogEngine for SledEngine {
    fn mark(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let mark = self.meta.get(key).map_err(to_io_error)?;
        Ok(mark.map(|mark| mark.to_vec()))
    }

    fn set_marks(&self, marks: &[(&[u8], Option<&[u8]>)]) -> io::Result<()> {
        let mut batch = sled::Batch::default();
        for (key, value) in marks {
            match value {
                Some(value) => batch.insert(*key, *value),
                None => batch.remove(*key),
            }
        }
        self.meta.apply_batch(batch).map_err(to_io_error)
    }

    fn write(&self, changes: Vec<LogChange>) -> io::Result<()> {
        let mut batch = sled::Batch::default();
        for (key, value) in changes {
            match value {
                Some(value) => batch.insert(&key, value),
                None => batch.remove(&key),
            }
        }
        self.log.apply_batch(batch).map_err(to_io_error)
    }

    fn range(&self, keys: Range<LogKey>) -> LogValues<'_> {
        let items = self.log.range(keys);
        Box::new(items.map(|item| {
            let (key, value) = item.map_err(to_io_error)?;
            let key = LogKey::try_from(&*key)
                .map_err(|_| io::Error::new(io::ErrorKind::InvalidData, "a key is malformed"))?;
            Ok((key, value.to_vec()))
        }))
    }

    fn sync(&self) -> io::Result<()> {
        self.db.flush().map_err(to_io_error)?;
        self.file.sync_data()
    }
}

/// Converts a sled error into an I/O error. Any error that does not come from the file system is
/// reported as corruption, because even a bug in sled can only be repaired with a new database.
fn to_io_error(error: sled::Error) -> io::Error {
    match error {
        sled::Error::Io(error) => error,
        other @ (sled::Error::CollectionNotFound(_)
        | sled::Error::Unsupported(_)
        | sled::Error::ReportableBug(_)
        | sled::Error::Corruption { .. }) => {
            io::Error::new(io::ErrorKind::InvalidData, other.to_string())
        }
    }
}

fn open_db(dir: &Path) -> io::Result<sled::Db> {
    wait_for_lock(dir, LOCK_ATTEMPTS)?;
    remove_torn(dir)?;
    let config = sled::Config::default()
        .path(dir)
        .mode(sled::Mode::LowSpace)
        .cache_capacity(CACHE_BYTES)
        .flush_every_ms(None);
    config.open().map_err(to_io_error)
}

/// Waits until the lock on sled's data file is free. sled reports a held lock only as text.
fn wait_for_lock(dir: &Path, attempts: u32) -> io::Result<()> {
    let path = dir.join("db");
    if !path.try_exists()? {
        return Ok(());
    }
    let file = File::options().write(true).open(&path)?;
    for _ in 0..attempts {
        match file.try_lock() {
            Ok(()) => return file.unlock(),
            Err(TryLockError::WouldBlock) => std::thread::park_timeout(LOCK_PAUSE),
            Err(TryLockError::Error(error)) => return Err(error),
        }
    }
    let text = format!("another process has the lock on {}", path.display());
    Err(io::Error::new(io::ErrorKind::WouldBlock, text))
}

/// Deletes incomplete page snapshot files, which sled leaves behind when the disk is full or the
/// process is killed. sled (0.34) is meant to ignore them, but checks for the wrong file name,
/// reads one as its newest snapshot, and reports the database as corrupted. Deleting them is safe,
/// because sled keeps the previous snapshot until the new one has its final name.
fn remove_torn(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.extension().is_some_and(|end| end == "generating") {
            fs::remove_file(path)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lock_of_an_open_database_is_detected() {
        let dir = tempfile::tempdir().unwrap();
        let _open = SledEngine::open(dir.path()).unwrap();
        let error = wait_for_lock(dir.path(), 1).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::WouldBlock);
    }
}
