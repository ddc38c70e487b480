//! Opens the database of one node's Raft log, checks which node owns it, and reads the data needed
//! at startup. [`super::writer`] writes the log. The database engine is behind the storage
//! interface.

use std::io;
use std::iter::{self, Peekable};
use std::path::Path;
use std::sync::Arc;

use hearth_proto::internal::v1 as pb;
use prost::Message;

use super::cache::{self, EntryCache};
use super::record::{self, RecordError};
use crate::raft::codec::{self, CodecError};
use crate::raft::measurements::Measurements;
use crate::raft::storage::{LogChange, LogEngine, LogKey, LogValues, Storage};
use crate::raft::types::{Entry, LogId, Vote};

/// The version of this layout. A newer version is rejected.
const FORMAT_VERSION: u32 = 1;
/// Number of keys that are deleted in one batch while opening.
const DELETE_STEP: usize = 512;
/// Number of test flushes whose duration is measured at startup, to choose the election timeouts.
const FLUSHES_TIMED: usize = 8;

pub(super) const KEY_VOTE: &[u8] = b"vote";
pub(super) const KEY_PURGED: &[u8] = b"purged";
pub(super) const KEY_COMMITTED: &[u8] = b"committed";
const KEY_FORMAT: &[u8] = b"format";
const KEY_NODE: &[u8] = b"node_id";
const KEY_CLUSTER: &[u8] = b"cluster_id";
/// The marker key for the disk's unique id. The id is random, and is written only when the log is
/// created.
pub(super) const KEY_DISK: &[u8] = b"disk";

const REJOIN: &str =
    "move the data directory aside and let this controller rejoin under a new node id";

/// The reasons why a log could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The directory cannot be created or read, or another process has it open.
    #[error("cannot open the database")]
    Io(#[source] io::Error),
    /// sled found its own files damaged.
    #[error("the database is corrupted ({REJOIN}): {0}")]
    Corrupted(String),
    /// The entries on disk are not a valid log.
    #[error("the log is damaged ({REJOIN}): {0}")]
    Damaged(String),
    /// The directory belongs to another node or cluster.
    #[error("the data directory is that of {found}, not of {expected}")]
    Foreign {
        /// The node and cluster that the directory belongs to.
        found: String,
        /// The node that wants to open it.
        expected: String,
    },
    /// The directory was written by a newer release.
    #[error(
        "the data directory has format {found}, but this release supports only format {FORMAT_VERSION}"
    )]
    Format {
        /// The version of the directory.
        found: u32,
    },
}

impl From<io::Error> for OpenError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::InvalidData => Self::Corrupted(error.to_string()),
            _ => Self::Io(error),
        }
    }
}

impl From<RecordError> for OpenError {
    fn from(error: RecordError) -> Self {
        Self::Damaged(error.to_string())
    }
}

impl From<CodecError> for OpenError {
    fn from(error: CodecError) -> Self {
        Self::Damaged(error.to_string())
    }
}

/// The open database of one node's Raft log.
#[derive(Clone)]
pub(super) struct LogDatabase {
    pub(super) engine: Arc<dyn LogEngine>,
}

/// The data that a node reads at startup.
#[derive(Debug, Default)]
pub(super) struct RecoveredLog {
    pub(super) vote: Option<Vote>,
    pub(super) purged: Option<LogId>,
    pub(super) committed: Option<LogId>,
    /// The id of the last log entry, or of the last purged entry if the log is empty.
    pub(super) last: Option<LogId>,
    pub(super) cache: EntryCache,
}

/// The owner of a log.
#[derive(Debug, Clone)]
pub(in crate::raft) struct LogOwner {
    pub(in crate::raft) node_id: u64,
    pub(in crate::raft) cluster_id: String,
    /// A new id for the disk, in case it has none yet.
    pub(in crate::raft) new_disk: String,
}

impl LogDatabase {
    /// Opens or creates the database in `dir` for this node and reads the log. Blocks.
    pub(super) fn open(
        storage: &dyn Storage,
        dir: &Path,
        owner: &LogOwner,
    ) -> Result<(Self, RecoveredLog), OpenError> {
        let engine = storage.open_log(dir)?;
        let disk = Self { engine };
        disk.check_identity(owner)?;
        disk.ensure_disk_id(&owner.new_disk)?;
        disk.engine.sync()?;
        let recovered = disk.recover()?;
        Ok((disk, recovered))
    }

    /// Stores `new_disk` as the disk's id if it has none yet.
    fn ensure_disk_id(&self, new_disk: &str) -> Result<(), OpenError> {
        if self.engine.mark(KEY_DISK)?.is_none() {
            let mark = [(KEY_DISK, Some(new_disk.as_bytes()))];
            self.engine.set_marks(&mark)?;
        }
        Ok(())
    }

    /// Returns the id of the disk.
    pub(super) fn id(&self) -> Result<String, OpenError> {
        let mark = self.engine.mark(KEY_DISK)?.unwrap_or_default();
        String::from_utf8(mark).map_err(|error| OpenError::Damaged(error.to_string()))
    }

    /// Measures the duration of a few test flushes. Election timeouts are based on these until
    /// enough real flushes have been measured. Blocks.
    pub(super) fn time_flushes(
        &self,
        storage: &dyn Storage,
        measurements: &Measurements,
    ) -> io::Result<()> {
        for _ in 0..FLUSHES_TIMED {
            // Rewrite a marker first, because a sync without unwritten data would not reach the
            // disk.
            let mark = FORMAT_VERSION.to_be_bytes();
            self.engine.set_marks(&[(KEY_FORMAT, Some(&mark))])?;
            let started = measurements.flush_start();
            self.engine.sync()?;
            match storage.simulated_sync() {
                Some(took) => {
                    measurements.flush_took(u64::try_from(took.as_millis()).unwrap_or(u64::MAX))
                }
                None => measurements.flushed(started),
            }
        }
        Ok(())
    }

    fn check_identity(&self, owner: &LogOwner) -> Result<(), OpenError> {
        let (node_id, cluster_id) = (owner.node_id, owner.cluster_id.as_str());
        let Some(format) = self.engine.mark(KEY_FORMAT)? else {
            let has_marks = [KEY_NODE, KEY_CLUSTER, KEY_VOTE, KEY_PURGED, KEY_COMMITTED]
                .iter()
                .map(|key| self.engine.mark(key))
                .any(|mark| !matches!(mark, Ok(None)));
            if has_marks || self.engine.range(all_keys()).next().is_some() {
                return Err(OpenError::Damaged("it has no identity".to_owned()));
            }
            self.engine.set_marks(&[
                (KEY_FORMAT, Some(&FORMAT_VERSION.to_be_bytes())),
                (KEY_NODE, Some(&node_id.to_be_bytes())),
                (KEY_CLUSTER, Some(cluster_id.as_bytes())),
            ])?;
            return Ok(());
        };
        let format = fixed(&format).map(u32::from_be_bytes)?;
        if format != FORMAT_VERSION {
            return Err(OpenError::Format { found: format });
        }
        let found_node = self.engine.mark(KEY_NODE)?.unwrap_or_default();
        let found_node = fixed(&found_node).map(u64::from_be_bytes)?;
        let found_cluster = self.engine.mark(KEY_CLUSTER)?.unwrap_or_default();
        if found_node != node_id || *found_cluster != *cluster_id.as_bytes() {
            let found_cluster = String::from_utf8_lossy(&found_cluster);
            return Err(OpenError::Foreign {
                found: format!("node {found_node} of cluster {found_cluster}"),
                expected: format!("node {node_id} of cluster {cluster_id}"),
            });
        }
        Ok(())
    }

    fn recover(&self) -> Result<RecoveredLog, OpenError> {
        let purged = self.mark_log_id(KEY_PURGED)?;
        if let Some(purged) = &purged {
            // Delete entries up to the purge marker. They remain if the process crashed after
            // writing the marker but before deleting them.
            let mut from = record::key(0, 0);
            while let Some(next) = self.delete_step(from, purged.index)? {
                from = next;
            }
        }
        let (mut last, mut cache) = (purged, EntryCache::default());
        for entry in self.entries(0, u64::MAX) {
            let entry = entry?;
            check_follows(last, entry.log_id)?;
            last = Some(entry.log_id);
            // Shrink the cache after each entry, because the whole log may not fit into memory.
            cache.push(entry);
            cache.shrink(last.map(|last| last.index));
        }
        // Ignore a committed marker that points beyond the last entry. That can happen because the
        // marker is written without a flush.
        let committed = self
            .mark_log_id(KEY_COMMITTED)?
            .filter(|committed| Some(*committed) <= last);
        let vote = match self.engine.mark(KEY_VOTE)? {
            Some(bytes) => Some(codec::vote_from_pb(Some(decode(&bytes)?))?),
            None => None,
        };
        Ok(RecoveredLog {
            vote,
            purged,
            committed,
            last,
            cache,
        })
    }

    fn mark_log_id(&self, key: &[u8]) -> Result<Option<LogId>, OpenError> {
        match self.engine.mark(key)? {
            Some(bytes) => Ok(Some(codec::log_id_from_pb(decode(&bytes)?)?)),
            None => Ok(None),
        }
    }

    /// Returns the entries `from..end` in order. Each is read only when the iterator reaches it.
    fn entries(&self, from: u64, end: u64) -> impl Iterator<Item = Result<Entry, OpenError>> {
        let keys = record::key(from, 0)..record::key(end, 0);
        let mut values = self.engine.range(keys).peekable();
        iter::from_fn(move || next_entry(&mut values).transpose())
    }

    /// Returns the entries `from..end` in order, or as many of them as `max_bytes` allows, but at
    /// least one.
    pub(super) fn read_entries(
        &self,
        from: u64,
        end: u64,
        max_bytes: usize,
    ) -> Result<Vec<Entry>, OpenError> {
        let mut entries = Vec::new();
        let mut bytes = 0_usize;
        for entry in self.entries(from, end) {
            let entry = entry?;
            bytes = bytes.saturating_add(cache::size(&entry));
            entries.push(entry);
            if bytes >= max_bytes {
                break;
            }
        }
        Ok(entries)
    }

    /// Deletes one batch of values between the key `from` and the end of entry `upto`, oldest
    /// first. Returns the key to continue from if there may be more. The caller passes that key
    /// back, because scanning from the start would have to skip everything deleted before.
    pub(super) fn delete_step(&self, from: LogKey, upto: u64) -> io::Result<Option<LogKey>> {
        let end = record::key(upto.saturating_add(1), 0);
        if from >= end {
            return Ok(None);
        }
        let mut batch: Vec<LogChange> = Vec::new();
        for item in self.engine.range(from..end).take(DELETE_STEP) {
            batch.push((item?.0, None));
        }
        let last = batch.last().map(|(key, _)| *key);
        let is_full = batch.len() == DELETE_STEP;
        if last.is_some() {
            self.engine.write(batch)?;
        }
        Ok(last.filter(|_| is_full))
    }

    /// Deletes all entries after `last` (every entry for `None`), newest first, so that a crash
    /// midway leaves a shorter log and never one with a hole.
    pub(super) fn delete_after(&self, last: Option<u64>) -> io::Result<()> {
        let from = last.map_or(0, |last| last.saturating_add(1));
        let mut entry: Option<(u64, Vec<LogChange>)> = None;
        let keys = record::key(from, 0)..all_keys().end;
        for item in self.engine.range(keys).rev() {
            let (key, _) = item?;
            let index = record::parse_key(&key).map(|(index, _)| index);
            // Delete all values of one entry atomically, because a partial entry would look like
            // corruption.
            if let Some((_, batch)) = entry.take_if(|(current, _)| Some(*current) != index) {
                self.engine.write(batch)?;
            }
            let (_, batch) = entry.get_or_insert_with(|| (index.unwrap_or(u64::MAX), Vec::new()));
            batch.push((key, None));
        }
        if let Some((_, batch)) = entry {
            self.engine.write(batch)?;
        }
        Ok(())
    }
}

/// Returns a range that covers all keys. Its end can be exclusive, because no entry has the index
/// `u64::MAX`.
fn all_keys() -> std::ops::Range<LogKey> {
    record::key(0, 0)..record::key(u64::MAX, u16::MAX)
}

/// Reads the next entry by consuming its values, and stops before the first value of the following
/// entry.
fn next_entry(values: &mut Peekable<LogValues<'_>>) -> Result<Option<Entry>, OpenError> {
    let mut entry: Option<(u64, Vec<Vec<u8>>)> = None;
    while let Some(item) = values.next_if(|item| entry.is_none() || !is_first(item)) {
        let (key, value) = item?;
        let (index, part) = record::parse_key(&key)
            .ok_or_else(|| OpenError::Damaged("a key is malformed".to_owned()))?;
        let (current, parts) = entry.get_or_insert_with(|| (index, Vec::new()));
        if *current != index || parts.len() != usize::from(part) {
            return Err(OpenError::Damaged(format!("entry {index} has holes")));
        }
        parts.push(value);
    }
    let Some((index, parts)) = entry else {
        return Ok(None);
    };
    let entry = record::decode(index, parts.iter().map(Vec::as_slice))?;
    Ok(Some(entry))
}

// Harmless: `next_entry` consumes an item that is an error, and returns that error.
fn is_first(item: &io::Result<(LogKey, Vec<u8>)>) -> bool {
    let key = item
        .as_ref()
        .ok()
        .and_then(|(key, _)| record::parse_key(key));
    key.is_some_and(|(_, part)| part == 0)
}

fn check_follows(previous: Option<LogId>, log_id: LogId) -> Result<(), OpenError> {
    let expected = previous.map_or(0, |previous| previous.index + 1);
    if log_id.index != expected || Some(log_id) <= previous {
        return Err(OpenError::Damaged(format!(
            "entry {log_id} follows {previous:?}"
        )));
    }
    Ok(())
}

fn fixed<const N: usize>(bytes: &[u8]) -> Result<[u8; N], OpenError> {
    bytes
        .try_into()
        .map_err(|_| OpenError::Damaged("a mark has the wrong length".to_owned()))
}

fn decode<T: Message + Default>(bytes: &[u8]) -> Result<T, OpenError> {
    T::decode(bytes).map_err(|error| OpenError::Damaged(error.to_string()))
}

/// Encodes a Raft vote as the value of the vote marker.
pub(super) fn encode_vote(vote: &Vote) -> Vec<u8> {
    codec::vote_to_pb(vote).encode_to_vec()
}

pub(super) fn encode_log_id(log_id: &LogId) -> Vec<u8> {
    let log_id: pb::RaftLogId = codec::log_id_to_pb(log_id);
    log_id.encode_to_vec()
}
