//! A controller's disk, which loses unsynced data in a crash. As in a power cut, a prefix of the
//! unsynced writes to the log survives. Each of these writes is complete, as the database drops
//! torn writes (`controller/src/raft/store/torn.rs`). A file name that was created, changed or
//! removed since the last sync of its directory may or may not be there. There may also be a torn
//! file, from a write that had not completed.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use hearth_controller::raft::storage::{
    Files, LogChange, LogEngine, LogKey, LogValues, StateChange, StateEngine, StateEntries,
    StateView, Storage,
};
use parking_lot::{Mutex, MutexGuard};

use crate::rng::SimRng;

/// One atomic write that is not on disk yet.
#[derive(Clone)]
enum Write {
    Marks(Vec<(Vec<u8>, Option<Vec<u8>>)>),
    Log(Vec<LogChange>),
    State(Vec<StateChange>),
}

#[derive(Clone, Default)]
struct DatabaseContent {
    marks: BTreeMap<Vec<u8>, Vec<u8>>,
    log: BTreeMap<LogKey, Vec<u8>>,
    state: Arc<SimState>,
}

/// The content of a state's database.
#[derive(Clone, Default)]
struct SimState(BTreeMap<Vec<u8>, Vec<u8>>);

impl StateView for SimState {
    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        Ok(self.0.get(key).cloned())
    }

    fn range(&self, from: &[u8], to: &[u8]) -> StateEntries<'_> {
        let entries = self.0.range(from.to_vec()..to.to_vec());
        Box::new(entries.map(|(key, value)| Ok((key.clone(), value.clone()))))
    }
}

impl DatabaseContent {
    fn carry_out(&mut self, write: Write) {
        match write {
            Write::Marks(marks) => {
                for (key, value) in marks {
                    match value {
                        Some(value) => drop(self.marks.insert(key, value)),
                        None => drop(self.marks.remove(&key)),
                    }
                }
            }
            Write::State(changes) => {
                let state = &mut Arc::make_mut(&mut self.state).0;
                for (key, value) in changes {
                    match value {
                        Some(value) => drop(state.insert(key, value)),
                        None => drop(state.remove(&key)),
                    }
                }
            }
            Write::Log(changes) => {
                for (key, value) in changes {
                    match value {
                        Some(value) => drop(self.log.insert(key, value)),
                        None => drop(self.log.remove(&key)),
                    }
                }
            }
        }
    }
}

#[derive(Default)]
struct Database {
    /// The content as the running process sees it. The next field, `durable`, has the content that
    /// survives any crash.
    seen: DatabaseContent,
    durable: DatabaseContent,
    unsynced: Vec<Write>,
}

struct State {
    rng: SimRng,
    /// The maximum duration of a sync, in milliseconds.
    sync_max_ms: u64,
    /// The databases by directory.
    databases: BTreeMap<PathBuf, Database>,
    /// The files as the running process sees them, by path. The next field, `durable_files`, has
    /// those that survive any crash.
    files: BTreeMap<PathBuf, Vec<u8>>,
    durable_files: BTreeMap<PathBuf, Vec<u8>>,
}

impl State {
    /// Returns the content of a file after a crash.
    fn content_after_crash(&mut self, path: &Path) -> Option<Vec<u8>> {
        let (seen, durable) = (self.files.get(path), self.durable_files.get(path));
        let is_there = seen == durable || self.rng.percent(50);
        if is_there { seen } else { durable }.cloned()
    }

    /// Returns a truncated copy of a snapshot file, as a crash during its write would leave it. It
    /// has a temporary name, because a snapshot gets its final name only when it is complete.
    fn torn(&mut self) -> Option<(PathBuf, Vec<u8>)> {
        let (path, whole) = self.files.last_key_value()?;
        let length = u64::try_from(whole.len()).unwrap_or(u64::MAX);
        let cut = usize::try_from(self.rng.below(length)).unwrap_or(0);
        Some((path.with_extension("tmp"), whole[..cut].to_vec()))
    }
}

/// The disk. Clones share it, and it outlives the process that writes to it.
#[derive(Clone, derive_more::Debug)]
#[debug("SimDisk {{ .. }}")]
pub(crate) struct SimDisk(Arc<Mutex<State>>);

impl SimDisk {
    pub(crate) fn new(seed: u64, sync_max_ms: u64) -> Self {
        Self(Arc::new(Mutex::new(State {
            rng: SimRng::new(seed),
            sync_max_ms,
            databases: BTreeMap::new(),
            files: BTreeMap::new(),
            durable_files: BTreeMap::new(),
        })))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    pub(crate) fn set_sync_max_ms(&self, sync_max_ms: u64) {
        self.state().sync_max_ms = sync_max_ms;
    }

    /// Simulates a power loss of the host. A prefix of the unsynced writes may have reached the
    /// disk.
    pub(crate) fn crash(&self) {
        let state = &mut *self.state();
        for database in state.databases.values_mut() {
            let unsynced = std::mem::take(&mut database.unsynced);
            let max = u64::try_from(unsynced.len()).unwrap_or(u64::MAX);
            let retained = state.rng.below(max.saturating_add(1));
            let retained = usize::try_from(retained).unwrap_or(0);
            for write in unsynced.into_iter().take(retained) {
                database.durable.carry_out(write);
            }
            database.seen = database.durable.clone();
        }
        let names = state.files.keys().chain(state.durable_files.keys());
        let names: BTreeSet<PathBuf> = names.cloned().collect();
        let left = names
            .into_iter()
            .filter_map(|path| {
                state
                    .content_after_crash(&path)
                    .map(|content| (path, content))
            })
            .collect();
        state.files = left;
        if state.rng.percent(30) {
            let torn = state.torn();
            state.files.extend(torn);
        }
        state.durable_files = state.files.clone();
    }
}

/// One database of a disk.
struct SimLog {
    disk: SimDisk,
    dir: PathBuf,
}

impl SimLog {
    fn with<T>(&self, work: impl FnOnce(&mut Database) -> T) -> T {
        let mut state = self.disk.state();
        work(state.databases.entry(self.dir.clone()).or_default())
    }

    fn carry_out(&self, write: Write) {
        self.with(|database| {
            database.seen.carry_out(write.clone());
            database.unsynced.push(write);
        });
    }
}

impl Storage for SimDisk {
    fn open_log(&self, dir: &Path) -> io::Result<Arc<dyn LogEngine>> {
        Ok(Arc::new(SimLog {
            disk: self.clone(),
            dir: dir.to_owned(),
        }))
    }

    fn open_state(&self, dir: &Path) -> io::Result<Arc<dyn StateEngine>> {
        Ok(Arc::new(SimLog {
            disk: self.clone(),
            dir: dir.to_owned(),
        }))
    }

    fn remove_state(&self, dir: &Path) -> io::Result<()> {
        self.state().databases.remove(dir);
        Ok(())
    }

    fn files(&self) -> Arc<dyn Files> {
        Arc::new(self.clone())
    }

    fn simulated_sync(&self) -> Option<Duration> {
        let mut state = self.state();
        let max = state.sync_max_ms;
        Some(Duration::from_millis(1 + state.rng.below(max)))
    }
}

impl LogEngine for SimLog {
    fn mark(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        Ok(self.with(|database| database.seen.marks.get(key).cloned()))
    }

    fn set_marks(&self, marks: &[(&[u8], Option<&[u8]>)]) -> io::Result<()> {
        let owned = marks
            .iter()
            .map(|(key, value)| (key.to_vec(), value.map(<[u8]>::to_vec)));
        self.carry_out(Write::Marks(owned.collect()));
        Ok(())
    }

    fn write(&self, changes: Vec<LogChange>) -> io::Result<()> {
        self.carry_out(Write::Log(changes));
        Ok(())
    }

    fn range(&self, keys: Range<LogKey>) -> LogValues<'_> {
        let found: Vec<_> = self.with(|database| {
            let values = database.seen.log.range(keys);
            values
                .map(|(key, value)| Ok((*key, value.clone())))
                .collect()
        });
        Box::new(found.into_iter())
    }

    fn sync(&self) -> io::Result<()> {
        self.with(|database| {
            for write in std::mem::take(&mut database.unsynced) {
                database.durable.carry_out(write);
            }
        });
        Ok(())
    }
}

impl StateEngine for SimLog {
    fn view(&self) -> Arc<dyn StateView> {
        self.with::<Arc<SimState>>(|database| Arc::clone(&database.seen.state))
    }

    fn write(&self, changes: Vec<StateChange>) -> io::Result<()> {
        self.carry_out(Write::State(changes));
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        LogEngine::sync(self)
    }
}

fn absent() -> io::Error {
    io::ErrorKind::NotFound.into()
}

impl Files for SimDisk {
    fn create_dir(&self, _dir: &Path) -> io::Result<()> {
        Ok(())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        let state = self.state();
        let inside = state.files.keys().filter(|path| path.parent() == Some(dir));
        Ok(inside.cloned().collect())
    }

    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        self.state().files.get(path).cloned().ok_or_else(absent)
    }

    fn write_synced(&self, path: &Path, parts: &[&[u8]]) -> io::Result<()> {
        self.state().files.insert(path.to_owned(), parts.concat());
        Ok(())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.state();
        let content = state.files.remove(from).ok_or_else(absent)?;
        state.files.insert(to.to_owned(), content);
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.state().files.remove(path).map(drop).ok_or_else(absent)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let mut state = self.state();
        let inside = |path: &PathBuf| path.parent() == Some(dir);
        state.durable_files.retain(|path, _| !inside(path));
        let now: Vec<_> = state
            .files
            .iter()
            .filter(|(path, _)| inside(path))
            .map(|(path, content)| (path.clone(), content.clone()))
            .collect();
        state.durable_files.extend(now);
        Ok(())
    }
}
