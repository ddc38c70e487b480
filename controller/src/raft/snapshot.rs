//! Stores Raft snapshots as files in a directory. Writes are atomic: a crash leaves either the old
//! snapshot or the new one. The two newest snapshots are kept, and the newest complete one is
//! loaded.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use hearth_core::planted::{self, PlantedBug};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::snapshot_file::{self, FormatError};
use super::storage::Files;
use super::types::{LogId, SnapshotMeta};

/// Number of snapshots that are kept: the newest, and one to replace it if it is damaged.
const KEEP: usize = 2;
const EXTENSION: &str = "snap";
const TEMPORARY: &str = "tmp";
const DAMAGED: &str = "damaged";
/// Maximum attempts to read the newest snapshot. An attempt fails if two newer snapshots are
/// written, and the file is deleted, between listing and reading it.
const TRIES: usize = 10;

/// The reasons why snapshots cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// The directory or a file cannot be read or written.
    #[error("cannot {action} {path}")]
    Io {
        /// The action that failed.
        action: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// The log has been purged beyond the newest readable snapshot, so the state cannot be rebuilt.
    #[error(
        "the log begins after entry {purged}, but no readable snapshot reaches it ({problem}); \
         move the data directory aside and let this controller rejoin under a new node id"
    )]
    Unusable {
        /// The index of the last entry that was purged from the log.
        purged: u64,
        /// The problem with the newest snapshot.
        problem: String,
    },
}

impl SnapshotError {
    /// Whether the error says that there is no such file.
    fn is_absent(&self) -> bool {
        matches!(self, Self::Io { source, .. } if source.kind() == io::ErrorKind::NotFound)
    }
}

/// A summary of the snapshots that are currently on disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct StoredSnapshots {
    /// The size of the serialized state in the newest snapshot, bytes.
    pub(super) bytes: u64,
    /// The index of the second newest snapshot, which can replace a damaged newest one if the log
    /// reaches back to it. `None` until this process has written a snapshot.
    pub(super) fallback: Option<u64>,
}

/// The snapshots of one node. Clones share the directory.
#[derive(Debug, Clone)]
pub(super) struct SnapshotStore {
    dir: Arc<PathBuf>,
    files: Arc<dyn Files>,
    /// The index of the newest snapshot that survives a crash.
    durable: Arc<watch::Sender<Option<u64>>>,
    retained: Arc<watch::Sender<StoredSnapshots>>,
    /// Serializes writes of snapshots, because openraft may build one snapshot while it installs
    /// another.
    writing: Arc<Mutex<()>>,
}

impl SnapshotStore {
    /// Opens or creates the directory, and removes the remains of interrupted writes. Blocks.
    pub(super) fn open(files: Arc<dyn Files>, dir: &Path) -> Result<Self, SnapshotError> {
        files.create_dir(dir).map_err(failed("make", dir))?;
        let snapshots = Self {
            dir: Arc::new(dir.to_owned()),
            files,
            durable: Arc::new(watch::Sender::new(None)),
            retained: Arc::default(),
            writing: Arc::new(Mutex::new(())),
        };
        for path in snapshots.files_with(TEMPORARY)? {
            let removed = snapshots.files.remove(&path);
            removed.map_err(failed("remove", &path))?;
        }
        Ok(snapshots)
    }

    /// Returns a receiver of the index at which the newest durable snapshot ends.
    pub(super) fn durable(&self) -> watch::Receiver<Option<u64>> {
        self.durable.subscribe()
    }

    /// Returns a receiver of the snapshots on disk.
    pub(super) fn watch_stored(&self) -> watch::Receiver<StoredSnapshots> {
        self.retained.subscribe()
    }

    /// Loads the newest complete snapshot at startup. A damaged snapshot is moved aside, and an
    /// older one is used instead if the log reaches back to it. Blocks.
    pub(super) fn load(
        &self,
        purged: Option<&LogId>,
    ) -> Result<Option<(SnapshotMeta, Bytes)>, SnapshotError> {
        let mut problem = "there is none".to_owned();
        let mut found = None;
        for path in self.newest_first()? {
            match self.read(&path)? {
                Ok(snapshot) => {
                    found = Some(snapshot);
                    break;
                }
                Err(error) => {
                    tracing::error!(path = %path.display(), %error, "a snapshot is damaged");
                    problem = format!("{}: {error}", path.display());
                    let aside = path.with_extension(DAMAGED);
                    let renamed = self.files.rename(&path, &aside);
                    renamed.map_err(failed("rename", &path))?;
                }
            }
        }
        let last = found.as_ref().and_then(|(meta, _)| meta.last_log_id);
        if let Some(purged) = purged
            && last.is_none_or(|last| last.index < purged.index)
        {
            return Err(SnapshotError::Unusable {
                purged: purged.index,
                problem,
            });
        }
        let newest = last.map(|last| last.index);
        self.durable.send_replace(newest);
        self.retained.send_replace(StoredSnapshots {
            bytes: found.as_ref().map_or(0, |(_, body)| body.len() as u64),
            fallback: None,
        });
        Ok(found)
    }

    /// Reads the newest snapshot, to send it to a peer. It does not wait for a snapshot that is
    /// being written, because no command can be applied until this call returns. That is safe
    /// because a file gets its final name only when it is complete. Blocks.
    pub(super) fn newest(&self) -> io::Result<Option<(SnapshotMeta, Bytes)>> {
        let mut tries = 0;
        loop {
            let files = self.newest_first().map_err(io::Error::other)?;
            let Some(path) = files.first() else {
                return Ok(None);
            };
            tries += 1;
            match self.read(path) {
                Ok(snapshot) => return snapshot.map(Some).map_err(io::Error::other),
                Err(error) if error.is_absent() && tries < TRIES => {}
                Err(error) => return Err(io::Error::other(error)),
            }
        }
    }

    /// Writes a snapshot, which is durable when this returns. A snapshot older than the newest is
    /// not written. Blocks.
    pub(super) fn save(&self, meta: &SnapshotMeta, body: &[u8]) -> io::Result<()> {
        let _writing = self.writing.lock();
        let index = meta.last_log_id.map(|last| last.index);
        if *self.durable.borrow() > index {
            return Ok(());
        }
        let name = format!(
            "{:020}-{:020}",
            index.unwrap_or(0),
            meta.last_log_id.map_or(0, |last| last.leader_id.term)
        );
        let temporary = self.dir.join(&name).with_extension(TEMPORARY);
        let (prefix, crc) = snapshot_file::frame(meta, body);
        let written = self.files.write_synced(&temporary, &[&prefix, body, &crc]);
        written.inspect_err(|_| {
            // Harmless: deleting the partial file only frees space, and the write's error is returned.
            drop(self.files.remove(&temporary));
        })?;
        let path = temporary.with_extension(EXTENSION);
        self.files.rename(&temporary, &path)?;
        if !planted::is_planted(PlantedBug::SnapshotNotSynced) {
            self.files.sync_dir(&self.dir)?;
        }
        let before = self.durable.send_replace(index);
        self.retained.send_modify(|retained| {
            if before < index {
                retained.fallback = before;
            }
            retained.bytes = body.len() as u64;
        });
        for old in self
            .newest_first()
            .map_err(io::Error::other)?
            .into_iter()
            .skip(KEEP)
        {
            self.files.remove(&old)?;
        }
        Ok(())
    }

    fn read(
        &self,
        path: &Path,
    ) -> Result<Result<(SnapshotMeta, Bytes), FormatError>, SnapshotError> {
        match self.files.read(path) {
            Ok(file) => Ok(snapshot_file::parse(&file.into())),
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                Ok(Err(FormatError::Checksum))
            }
            Err(error) => Err(failed("read", path)(error)),
        }
    }

    fn newest_first(&self) -> Result<Vec<PathBuf>, SnapshotError> {
        let mut files = self.files_with(EXTENSION)?;
        // Sorting by file name sorts by age, because a name consists of the index and the term,
        // both with a fixed width.
        files.sort_unstable_by(|a, b| b.cmp(a));
        Ok(files)
    }

    fn files_with(&self, extension: &str) -> Result<Vec<PathBuf>, SnapshotError> {
        let dir = self.dir.as_path();
        let mut files = Vec::new();
        for path in self.files.list(dir).map_err(failed("list", dir))? {
            if path.extension().is_some_and(|found| found == extension) {
                files.push(path);
            }
        }
        Ok(files)
    }
}

fn failed(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> SnapshotError {
    let path = path.to_owned();
    move |source| SnapshotError::Io {
        action,
        path,
        source,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::sync::mpsc;
    use std::time::Duration;
    use std::{fs, thread};

    use super::*;
    use crate::raft::storage::MachineFiles;
    use crate::raft::types::LeaderId;

    fn meta(index: u64) -> SnapshotMeta {
        SnapshotMeta {
            last_log_id: Some(log_id(index)),
            ..SnapshotMeta::default()
        }
    }

    fn log_id(index: u64) -> LogId {
        LogId {
            leader_id: LeaderId {
                term: 1,
                node_id: 1,
            },
            index,
        }
    }

    fn damage(snapshots: &SnapshotStore, index: u64) {
        let path = snapshots.dir.join(format!("{index:020}-{:020}.snap", 1));
        let mut bytes = fs::read(&path).unwrap();
        bytes[10] ^= 1;
        fs::write(path, bytes).unwrap();
    }

    #[test]
    fn the_newest_is_loaded_and_two_are_kept() {
        let dir = tempfile::tempdir().unwrap();
        let snapshots = SnapshotStore::open(Arc::new(MachineFiles), dir.path()).unwrap();
        assert_eq!(snapshots.load(None).unwrap(), None);
        for index in [9, 10, 110] {
            snapshots.save(&meta(index), &[1; 100]).unwrap();
            assert_eq!(*snapshots.durable().borrow(), Some(index));
        }
        // Saving a snapshot that is older than the newest one has no effect.
        snapshots.save(&meta(50), b"late").unwrap();
        let retained = StoredSnapshots {
            bytes: 100,
            fallback: Some(10),
        };
        assert_eq!(*snapshots.watch_stored().borrow(), retained);
        assert_eq!(snapshots.newest_first().unwrap().len(), 2);
        let again = SnapshotStore::open(Arc::new(MachineFiles), dir.path()).unwrap();
        let (loaded, body) = again.load(Some(&log_id(100))).unwrap().unwrap();
        assert_eq!(loaded, meta(110));
        assert_eq!(again.watch_stored().borrow().bytes, 100);
        assert_eq!(&*body, &[1; 100]);
    }

    #[test]
    fn a_peer_does_not_wait_for_the_one_that_is_being_written() {
        let dir = tempfile::tempdir().unwrap();
        let snapshots = SnapshotStore::open(Arc::new(MachineFiles), dir.path()).unwrap();
        snapshots.save(&meta(5), b"whole").unwrap();
        let writing = snapshots.writing.lock();
        let (found, newest) = mpsc::sync_channel(1);
        let request = snapshots.clone();
        let peer = thread::spawn(move || drop(found.send(request.newest().unwrap())));
        let newest = newest.recv_timeout(Duration::from_secs(20)).unwrap();
        assert_eq!(newest, Some((meta(5), Bytes::from_static(b"whole"))));
        drop(writing);
        peer.join().unwrap();
    }

    /// The real file system, except that the first read fails as if the file had just been deleted.
    #[derive(Debug, Default)]
    struct DeletingFiles(AtomicBool);

    impl Files for DeletingFiles {
        fn create_dir(&self, dir: &Path) -> io::Result<()> {
            MachineFiles.create_dir(dir)
        }
        fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
            MachineFiles.list(dir)
        }
        fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
            if !self.0.swap(true, Ordering::Relaxed) {
                fs::remove_file(path)?;
            }
            MachineFiles.read(path)
        }
        fn write_synced(&self, path: &Path, parts: &[&[u8]]) -> io::Result<()> {
            MachineFiles.write_synced(path, parts)
        }
        fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
            MachineFiles.rename(from, to)
        }
        fn remove(&self, path: &Path) -> io::Result<()> {
            MachineFiles.remove(path)
        }
        fn sync_dir(&self, dir: &Path) -> io::Result<()> {
            MachineFiles.sync_dir(dir)
        }
    }

    #[test]
    fn a_snapshot_deleted_before_the_read_is_replaced_by_another() {
        let dir = tempfile::tempdir().unwrap();
        let snapshots =
            SnapshotStore::open(Arc::new(DeletingFiles::default()), dir.path()).unwrap();
        for index in [10, 20] {
            snapshots.save(&meta(index), b"state").unwrap();
        }
        let (found, _) = snapshots.newest().unwrap().unwrap();
        assert_eq!(found, meta(10));
    }

    #[test]
    fn a_torn_temporary_file_is_ignored_and_removed() {
        let dir = tempfile::tempdir().unwrap();
        let snapshots = SnapshotStore::open(Arc::new(MachineFiles), dir.path()).unwrap();
        snapshots.save(&meta(5), b"good").unwrap();
        fs::write(dir.path().join("00000000000000000009-1.tmp"), b"torn").unwrap();
        let snapshots = SnapshotStore::open(Arc::new(MachineFiles), dir.path()).unwrap();
        let (loaded, _) = snapshots.load(None).unwrap().unwrap();
        assert_eq!(loaded, meta(5));
        assert!(snapshots.files_with(TEMPORARY).unwrap().is_empty());
    }

    #[test]
    fn an_older_snapshot_is_used_only_if_the_log_reaches_back_to_it() {
        let dir = tempfile::tempdir().unwrap();
        let snapshots = SnapshotStore::open(Arc::new(MachineFiles), dir.path()).unwrap();
        snapshots.save(&meta(10), b"older").unwrap();
        snapshots.save(&meta(20), b"newer").unwrap();
        damage(&snapshots, 20);
        let (loaded, body) = snapshots.load(Some(&log_id(8))).unwrap().unwrap();
        assert_eq!((loaded, &*body), (meta(10), &b"older"[..]));

        snapshots.save(&meta(30), b"newest").unwrap();
        damage(&snapshots, 30);
        let error = snapshots.load(Some(&log_id(15))).unwrap_err();
        assert!(error.to_string().contains("new node id"), "{error}");
    }
}
