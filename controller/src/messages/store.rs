//! The store of one group on disk: a database with a write buffer (ADR 50). Each write to the
//! database has whole commands, and the index of the last one. So after a crash the database holds
//! the state at that index. A key that is created and deleted between two writes never reaches the
//! database, so a message that is consumed promptly is written only to the Raft log.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Bound::{Excluded, Included};
use std::sync::Arc;
use std::{io, mem};

use hearth_core::messages::OrderedStore;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::raft::storage::{StateEngine, StateView};

/// The key of the index of the last applied command. No table of messages has its first byte.
pub(super) const APPLIED_KEY: &[u8] = b"#applied";
/// The key of the position of the last applied command. It exists from the first batch on. Before,
/// the position of a command is its index.
const POSITION_KEY: &[u8] = b"#position";
/// The size at which the buffer goes to the database. Commands and reads wait for that, for some
/// milliseconds.
const BUFFER_BYTES: usize = 1024 * 1024;
/// The memory of a buffered change besides its key and its value.
const CHANGE_BYTES: usize = 128;
/// Maximum number of indexes whose start is remembered.
const STARTS_MAX: usize = 16_384;

/// Set to the reason when the state has missed a command or a read, and is no longer valid.
pub(super) type FailureSignal = Arc<watch::Sender<Option<String>>>;

/// An [`OrderedStore`] on a database.
#[derive(derive_more::Debug)]
#[debug("DiskStore {{ .. }}")]
pub(crate) struct DiskStore {
    engine: Arc<dyn StateEngine>,
    buffer: Mutex<WriteBuffer>,
    failure: FailureSignal,
}

struct WriteBuffer {
    /// The database, as of the last flush.
    view: Arc<dyn StateView>,
    changes: BTreeMap<Vec<u8>, BufferedChange>,
    bytes: usize,
    applied: u64,
    position: Option<u64>,
    /// For the prefix of an index, a key below which the index is empty. Without it, each receive
    /// would step over the tombstones of all messages that were deleted since the last compaction.
    starts: BTreeMap<Vec<u8>, IndexStart>,
    /// The number of updates of `starts`.
    lookups: u64,
}

struct BufferedChange {
    /// `None` deletes the key.
    value: Option<Vec<u8>>,
    /// Whether the database is known not to have the key.
    is_new: bool,
}

struct IndexStart {
    key: Vec<u8>,
    /// The value of `lookups` at the last use.
    used: u64,
}

/// Returns the index of the last command that a database holds.
pub(super) fn applied_index(view: &dyn StateView) -> io::Result<u64> {
    Ok(read_number(view, APPLIED_KEY)?.unwrap_or(0))
}

/// Returns the position of the last command that a database holds, if it has applied a batch.
pub(super) fn last_position(view: &dyn StateView) -> io::Result<Option<u64>> {
    read_number(view, POSITION_KEY)
}

fn read_number(view: &dyn StateView, key: &[u8]) -> io::Result<Option<u64>> {
    let number = view.get(key)?.map(|value| value.try_into());
    let damaged = |_| io::Error::new(io::ErrorKind::InvalidData, "a marker is damaged");
    Ok(number.transpose().map_err(damaged)?.map(u64::from_be_bytes))
}

impl WriteBuffer {
    /// Records a change. `is_new` says that the key does not exist now.
    fn change(&mut self, key: Vec<u8>, value: Option<Vec<u8>>, is_new: bool) {
        if value.is_some()
            && let Some((prefix, start)) = self.starts.range_mut::<Vec<u8>, _>(..=&key).next_back()
            && key.starts_with(prefix)
            && key < start.key
        {
            start.key.clone_from(&key);
        }

        let length = |value: &Option<Vec<u8>>| value.as_ref().map_or(0, Vec::len);
        let key_bytes = CHANGE_BYTES + key.len();
        self.bytes += length(&value);
        match self.changes.entry(key) {
            Entry::Vacant(entry) => {
                self.bytes += key_bytes;
                entry.insert(BufferedChange { value, is_new });
            }
            Entry::Occupied(entry) if entry.get().is_new && value.is_none() => {
                self.bytes -= key_bytes + length(&entry.remove().value);
            }
            Entry::Occupied(mut entry) => {
                self.bytes -= length(&mem::replace(&mut entry.get_mut().value, value));
            }
        }
    }

    /// Remembers where an index starts. At the limit, it forgets the half that was used least
    /// recently, because queues that became empty and FIFO groups leave their entries behind.
    fn set_start(&mut self, prefix: &[u8], key: Vec<u8>) {
        if self.starts.len() >= STARTS_MAX {
            let mut uses: Vec<u64> = self.starts.values().map(|start| start.used).collect();
            let median = *uses.select_nth_unstable(STARTS_MAX / 2).1;
            self.starts.retain(|_, start| start.used >= median);
        }
        self.lookups += 1;
        let used = self.lookups;
        self.starts
            .insert(prefix.to_vec(), IndexStart { key, used });
    }

    fn keys(&self, from: &[u8], to: &[u8], limit: usize) -> io::Result<Vec<Vec<u8>>> {
        if from >= to {
            return Ok(Vec::new());
        }
        let buffered = self
            .changes
            .range::<[u8], _>((Included(from), Excluded(to)));
        let buffered = buffered.filter(|(_, change)| change.value.is_some());
        let mut buffered = buffered.map(|(key, _)| key).peekable();
        let (mut keys, mut stored) = (Vec::new(), self.view.range(from, to));
        while keys.len() < limit
            && let Some((key, _)) = stored.next().transpose()?
        {
            while let Some(earlier) = buffered.next_if(|buffered| **buffered <= key) {
                keys.push(earlier.clone());
            }
            if !self.changes.contains_key(&key) {
                keys.push(key);
            }
        }
        keys.extend(buffered.take(limit.saturating_sub(keys.len())).cloned());
        keys.truncate(limit);
        Ok(keys)
    }
}

impl DiskStore {
    pub(super) fn open(engine: Arc<dyn StateEngine>, failure: FailureSignal) -> io::Result<Self> {
        let view = engine.view();
        let buffer = Mutex::new(WriteBuffer {
            applied: applied_index(&*view)?,
            position: last_position(&*view)?,
            view,
            changes: BTreeMap::new(),
            bytes: 0,
            starts: BTreeMap::new(),
            lookups: 0,
        });
        Ok(Self {
            engine,
            buffer,
            failure,
        })
    }

    fn or_fail<T: Default>(&self, result: io::Result<T>) -> T {
        result.unwrap_or_else(|error| {
            let reason = format!("the store of the message log has failed: {error}");
            self.failure.send_replace(Some(reason));
            T::default()
        })
    }

    /// Returns the index of the last applied command.
    pub(super) fn applied(&self) -> u64 {
        self.buffer.lock().applied
    }

    /// Returns the position of the last applied command, if a batch was ever applied.
    pub(super) fn position(&self) -> Option<u64> {
        self.buffer.lock().position
    }

    /// Records that all writes up to the entry `index` are complete.
    pub(super) fn complete(&self, index: u64, position: Option<u64>) {
        let mut buffer = self.buffer.lock();
        (buffer.applied, buffer.position) = (index, position);
        if buffer.bytes >= BUFFER_BYTES {
            drop(buffer);
            self.flush();
        }
    }

    /// Writes the buffer to the database, and returns the database. Returns `None` after a failure,
    /// because the buffer may then be wrong.
    pub(super) fn flush(&self) -> Option<Arc<dyn StateEngine>> {
        let mut buffer = self.buffer.lock();
        if self.failure.borrow().is_some() {
            return None;
        }
        let changes = mem::take(&mut buffer.changes).into_iter();
        let mut changes = Vec::from_iter(changes.map(|(key, change)| (key, change.value)));
        let marker = |key: &[u8], number: u64| (key.to_vec(), Some(number.to_be_bytes().to_vec()));
        changes.push(marker(APPLIED_KEY, buffer.applied));
        changes.extend(buffer.position.map(|last| marker(POSITION_KEY, last)));
        let written = self.engine.write(changes);
        (buffer.view, buffer.bytes) = (self.engine.view(), 0);
        self.or_fail(written.map(|()| Some(Arc::clone(&self.engine))))
    }
}

impl OrderedStore for DiskStore {
    fn report_corruption(&self, key: &[u8]) {
        let text = format!("the value of the key {key:02x?} is corrupted");
        self.or_fail::<()>(Err(io::Error::new(io::ErrorKind::InvalidData, text)));
    }

    fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
        let buffer = self.buffer.lock();
        match buffer.changes.get(key) {
            Some(change) => change.value.clone(),
            None => self.or_fail(buffer.view.get(key)),
        }
    }

    fn set(&mut self, key: Vec<u8>, value: Option<Vec<u8>>) {
        self.buffer.get_mut().change(key, value, false);
    }

    fn create(&mut self, key: Vec<u8>, value: Vec<u8>) {
        self.buffer.get_mut().change(key, Some(value), true);
    }

    fn keys(&self, from: &[u8], to: &[u8], limit: usize) -> Vec<Vec<u8>> {
        self.or_fail(self.buffer.lock().keys(from, to, limit))
    }

    fn first_keys(&self, prefix: &[u8], to: &[u8], limit: usize) -> Vec<Vec<u8>> {
        let mut buffer = self.buffer.lock();
        let known = buffer.starts.get(prefix);
        let from = known.map_or(prefix, |start| start.key.as_slice()).to_vec();
        let keys = self.or_fail(buffer.keys(&from, to, limit));
        let start = match keys.first() {
            Some(first) => first.clone(),
            None if limit > 0 && from.as_slice() < to => to.to_vec(),
            None => from,
        };
        buffer.set_start(prefix, start);
        keys
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use hearth_core::messages::MemoryStore;
    use proptest::prelude::*;

    use super::*;
    use crate::raft::storage::{MachineStorage, StateChange, Storage as _};

    /// A database whose first write fails.
    struct FullDisk {
        engine: Arc<dyn StateEngine>,
        is_full: AtomicBool,
    }

    impl StateEngine for FullDisk {
        fn view(&self) -> Arc<dyn StateView> {
            self.engine.view()
        }

        fn write(&self, changes: Vec<StateChange>) -> io::Result<()> {
            if self.is_full.swap(false, Ordering::Relaxed) {
                return Err(io::ErrorKind::StorageFull.into());
            }
            self.engine.write(changes)
        }

        fn sync(&self) -> io::Result<()> {
            self.engine.sync()
        }
    }

    #[test]
    fn after_a_full_disk_no_later_command_is_stored() {
        let dir = tempfile::tempdir().unwrap();
        let engine = MachineStorage.open_state(dir.path()).unwrap();
        let full = Arc::new(FullDisk {
            engine: Arc::clone(&engine),
            is_full: AtomicBool::new(true),
        });
        let failure = FailureSignal::default();
        let mut disk = DiskStore::open(full, Arc::clone(&failure)).unwrap();
        for index in [1, 2] {
            disk.set(b"a".to_vec(), Some(Vec::new()));
            disk.complete(index, None);
            assert!(disk.flush().is_none());
        }
        assert!(failure.borrow().is_some(), "the controller exits");
        assert_eq!(
            applied_index(&*engine.view()).unwrap(),
            0,
            "a restart applies both"
        );
    }

    #[test]
    fn a_key_that_is_created_and_deleted_leaves_nothing_to_write() {
        let dir = tempfile::tempdir().unwrap();
        let engine = MachineStorage.open_state(dir.path()).unwrap();
        let mut disk = DiskStore::open(engine, Arc::default()).unwrap();
        disk.create(b"a".to_vec(), vec![1; 9]);
        disk.set(b"a".to_vec(), Some(vec![2; 99]));
        disk.set(b"a".to_vec(), None);
        let buffer = disk.buffer.lock();
        assert_eq!((buffer.changes.len(), buffer.bytes), (0, 0));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(4))]
        #[test]
        fn it_behaves_like_a_map(steps in prop::collection::vec((0..9_u8, b'a'..b'd', 0..30_u8, 0..6_usize), 2_000)) {
            let dir = tempfile::tempdir().unwrap();
            let engine = MachineStorage.open_state(dir.path()).unwrap();
            let mut disk = DiskStore::open(engine, Arc::default()).unwrap();
            let mut memory = MemoryStore::default();
            for (step, table, n, limit) in steps {
                let key = vec![table, n];
                match step {
                    0..6 => {
                        let value = (step < 2).then(|| vec![step]);
                        match value.clone().filter(|_| step == 0 && memory.get(&key).is_none()) {
                            Some(value) => disk.create(key.clone(), value),
                            None => disk.set(key.clone(), value.clone()),
                        }
                        memory.set(key, value);
                    }
                    6 => prop_assert!(disk.flush().is_some()),
                    _ => {
                        prop_assert_eq!(disk.get(&key), memory.get(&key));
                        prop_assert_eq!(disk.first_keys(&[table], &key, limit), memory.keys(&[table], &key, limit));
                    }
                }
            }
        }
    }

    #[test]
    fn indexes_that_are_no_longer_read_do_not_displace_the_starts_of_busy_ones() {
        let dir = tempfile::tempdir().unwrap();
        let engine = MachineStorage.open_state(dir.path()).unwrap();
        let disk = DiskStore::open(engine, Arc::default()).unwrap();
        let read = |prefix: &[u8]| disk.first_keys(prefix, &[prefix, &[9_u8][..]].concat(), 1);
        for queue in 0..2 * STARTS_MAX {
            if queue.is_multiple_of(1_000) {
                read(b"e");
            }
            read(&[&b"d"[..], &queue.to_be_bytes()[..]].concat());
            let buffer = disk.buffer.lock();
            assert!(buffer.starts.contains_key(&b"e"[..]), "{queue}");
            assert!(buffer.starts.len() <= STARTS_MAX);
        }
    }
}
