//! The storage interface: the operations that the log and the snapshots need of a disk.
//! [`MachineStorage`] is sled, fjall and the file system. A simulation uses a disk instead that
//! forgets unsynced data.
//!
//! The formats of the data are in `store/` and `snapshot.rs`.

use std::fmt::Debug;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use super::store::{FjallEngine, FjallState, SledEngine};

/// The key of a value in the log database: the entry's index, then the part number. Keys therefore
/// sort in log order.
pub type LogKey = [u8; 10];
/// A value to write, or `None` to delete its key.
pub type LogChange = (LogKey, Option<Vec<u8>>);
/// Values of the log in order, readable from either end.
pub type LogValues<'a> = Box<dyn DoubleEndedIterator<Item = io::Result<(LogKey, Vec<u8>)>> + 'a>;

/// A key of a state on disk with its new value, or with `None` to delete it.
pub type StateChange = (Vec<u8>, Option<Vec<u8>>);
/// Keys of a state on disk with their values, in order.
pub type StateEntries<'a> = Box<dyn Iterator<Item = io::Result<(Vec<u8>, Vec<u8>)>> + 'a>;
/// All keys of a state on disk with their values. Keys with the same first byte are in order.
pub type StateScan = Box<dyn Iterator<Item = io::Result<(Vec<u8>, Vec<u8>)>> + Send>;

/// The database of a state machine that is too large for memory. If the host crashes, unsynced
/// writes may be lost, the newest first.
pub trait StateEngine: Send + Sync + 'static {
    /// Returns a view of all written data. Later writes do not change it.
    fn view(&self) -> Arc<dyn StateView>;

    /// Returns all written data, for a reader that may need hours. Later writes do not change it.
    /// The default copies the data to memory, so a database on a real disk must override it.
    fn scan(&self) -> StateScan {
        let view = self.view();
        let entries = (0..u8::MAX).flat_map(|table| view.range(&[table], &[table + 1]));
        Box::new(entries.collect::<Vec<_>>().into_iter())
    }

    /// Writes and deletes values in one atomic batch.
    fn write(&self, changes: Vec<StateChange>) -> io::Result<()>;

    /// Makes all written data survive a power cut. Blocks.
    fn sync(&self) -> io::Result<()>;
}

/// The content of a [`StateEngine`] at one time.
pub trait StateView: Send + Sync + 'static {
    /// Returns the value of a key.
    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>>;

    /// Returns the entries of `from..to`. All keys of that range must have the same first byte.
    fn range(&self, from: &[u8], to: &[u8]) -> StateEntries<'_>;
}

/// The storage of the data that must outlive a controller's process.
pub trait Storage: Debug + Send + Sync + 'static {
    /// Opens or creates the database of the log in `dir`. Blocks. The error for damage is
    /// [`io::ErrorKind::InvalidData`].
    fn open_log(&self, dir: &Path) -> io::Result<Arc<dyn LogEngine>>;

    /// Like [`Storage::open_log`], but for the message log, which has larger commands and many more
    /// of them. It may use a different database engine (ADR 19).
    fn open_message_log(&self, dir: &Path) -> io::Result<Arc<dyn LogEngine>> {
        self.open_log(dir)
    }

    /// Opens or creates the database of a state in `dir`. Blocks.
    fn open_state(&self, dir: &Path) -> io::Result<Arc<dyn StateEngine>>;

    /// Deletes the database of a state, if it exists. Blocks.
    fn remove_state(&self, dir: &Path) -> io::Result<()>;

    /// Returns the file system in which snapshots are stored.
    fn files(&self) -> Arc<dyn Files>;

    /// For a simulated disk, returns how long the next sync of the log takes in simulated time. The
    /// log writer then runs as an async task and sleeps for that long before each sync. Returns
    /// `None` for a real disk, whose syncs block and therefore run on a dedicated thread.
    fn simulated_sync(&self) -> Option<Duration> {
        None
    }
}

/// The database of one node's log: a few markers (small key-value records) and an ordered tree of
/// values.
///
/// Reads see all written data, synced or not. If the host crashes, unsynced data may be lost, the
/// newest first.
pub trait LogEngine: Send + Sync + 'static {
    /// Returns the value of a marker (a small metadata record), or `None` if it is not set.
    fn mark(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>>;

    /// Sets markers, and deletes those without a value. The change is atomic.
    fn set_marks(&self, marks: &[(&[u8], Option<&[u8]>)]) -> io::Result<()>;

    /// Writes and deletes log values in one atomic batch.
    fn write(&self, changes: Vec<LogChange>) -> io::Result<()>;

    /// Returns the values of a range of keys.
    fn range(&self, keys: Range<LogKey>) -> LogValues<'_>;

    /// Makes all written data survive a power cut. Blocks.
    fn sync(&self) -> io::Result<()>;
}

/// The file system operations that snapshots need. All of them block.
pub trait Files: Debug + Send + Sync + 'static {
    /// Creates a directory with its parents, unless it exists.
    fn create_dir(&self, dir: &Path) -> io::Result<()>;

    /// Returns the paths in a directory, in any order.
    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>>;

    /// Returns the contents of a file. The error for damage is [`io::ErrorKind::InvalidData`].
    fn read(&self, path: &Path) -> io::Result<Vec<u8>>;

    /// Writes a new file and syncs its contents.
    fn write_synced(&self, path: &Path, parts: &[&[u8]]) -> io::Result<()>;

    /// Renames a file. The new name is durable after [`Files::sync_dir`].
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Deletes a file.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Makes the names in a directory survive a power cut.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;
}

/// Storage on the host's real disk: sled for the log, and plain files for snapshots.
#[derive(Debug, Clone, Copy, Default)]
pub struct MachineStorage;

impl Storage for MachineStorage {
    fn open_log(&self, dir: &Path) -> io::Result<Arc<dyn LogEngine>> {
        Ok(Arc::new(SledEngine::open(dir)?))
    }

    fn open_message_log(&self, dir: &Path) -> io::Result<Arc<dyn LogEngine>> {
        Ok(Arc::new(FjallEngine::open(dir)?))
    }

    fn open_state(&self, dir: &Path) -> io::Result<Arc<dyn StateEngine>> {
        Ok(Arc::new(FjallState::open(dir)?))
    }

    fn remove_state(&self, dir: &Path) -> io::Result<()> {
        match fs::remove_dir_all(dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    fn files(&self) -> Arc<dyn Files> {
        Arc::new(MachineFiles)
    }
}

/// Wraps a storage for the message log's Raft groups, so that opening a log uses the database
/// engine for messages.
#[derive(Debug, Clone)]
pub struct MessageStorage(pub Arc<dyn Storage>);

impl Storage for MessageStorage {
    fn open_log(&self, dir: &Path) -> io::Result<Arc<dyn LogEngine>> {
        self.0.open_message_log(dir)
    }

    fn open_state(&self, dir: &Path) -> io::Result<Arc<dyn StateEngine>> {
        self.0.open_state(dir)
    }

    fn remove_state(&self, dir: &Path) -> io::Result<()> {
        self.0.remove_state(dir)
    }

    fn files(&self) -> Arc<dyn Files> {
        self.0.files()
    }

    fn simulated_sync(&self) -> Option<Duration> {
        self.0.simulated_sync()
    }
}

/// The host's real file system.
#[derive(Debug, Clone, Copy, Default)]
pub struct MachineFiles;

impl Files for MachineFiles {
    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        fs::create_dir_all(dir)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        fs::read_dir(dir)?
            .map(|item| item.map(|item| item.path()))
            .collect()
    }

    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        fs::read(path)
    }

    fn write_synced(&self, path: &Path, parts: &[&[u8]]) -> io::Result<()> {
        let mut file = File::create(path)?;
        for part in parts {
            file.write_all(part)?;
        }
        file.sync_all()
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        File::open(dir)?.sync_all()
    }
}
