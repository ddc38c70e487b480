//! The scheduled backups of one cluster: their indexes, and the chunks that these share (ADR 80).
//! A failed read may be temporary, so it never causes a deletion.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use bytes::Bytes;
use hearth_node::blocking;
use hearth_node::disk::DiskBudget;
use tracing::warn;

use super::index::{self, Chunk, Index};
use super::names::{StoredBackup, chunk_folder, expired};
use super::place::BackupPlace;
use crate::blobs::Digest;
use crate::machine::ReplicatedState;
use crate::raft::Consensus;

/// Each chunk is read back once in this time.
const SCRUB_PERIOD_S: i64 = 86_400;
/// The space on a disk is measured again after this many bytes.
pub(super) const CHECK_EVERY_BYTES: u64 = 16 << 20;
/// The number of chunks that are deleted after one confirmation of the leadership.
const DELETIONS_MAX: usize = 100;
/// The file that earlier builds wrote a backup to.
const PARTIAL: &str = "partial";

#[derive(Debug)]
pub(crate) struct Repository {
    pub(super) place: BackupPlace,
    folder: BackupPlace,
    pub(super) cluster_id: String,
    /// The group whose leader alone may change the repository, if controllers share it.
    owner: Option<Consensus<ReplicatedState>>,
    /// The bytes of each stored chunk.
    chunks: BTreeMap<Digest, u64>,
    /// The chunks that could not be read back. They count as missing until they are written again.
    damaged: BTreeSet<Digest>,
    /// The chunks of the backup that is being written.
    pinned: BTreeSet<Digest>,
    /// The bytes of all chunks that this process has written.
    pub(super) written_bytes: u64,
    /// The value of `written_bytes` at which the space is measured next.
    next_check: u64,
}

/// Whether the turn of a chunk to be read back is after `last_s`, and not after `now_s`.
fn is_scrub_due(digest: Digest, last_s: i64, now_s: i64) -> bool {
    let [a, b, c, d, ..] = digest.0;
    let turn_s = i64::from(u32::from_be_bytes([a, b, c, d]));
    (turn_s - last_s - 1).rem_euclid(SCRUB_PERIOD_S) < now_s - last_s
}

/// Whether to delete older backups when the repository has more `bytes` than its `limit`. `floor` is
/// its size without them. They are deleted if the rest then fits, or if that frees over a quarter.
fn is_worth_deleting(bytes: u64, floor: u64, limit: u64) -> bool {
    floor <= limit || bytes.saturating_sub(floor) > bytes / 4
}

/// Writes a file, and reads it back.
async fn write(place: &BackupPlace, name: &str, content: Bytes) -> io::Result<()> {
    place.put(name, content.clone()).await?;
    if place.get(name).await? != Some(content) {
        return Err(io::Error::other(format!(
            "{place} does not return what was written to it"
        )));
    }
    Ok(())
}

impl Repository {
    pub(crate) fn new(
        place: BackupPlace,
        cluster_id: &str,
        owner: Option<Consensus<ReplicatedState>>,
    ) -> Self {
        Self {
            folder: place.subfolder(&chunk_folder(cluster_id)),
            place,
            cluster_id: cluster_id.to_owned(),
            owner,
            chunks: BTreeMap::new(),
            damaged: BTreeSet::new(),
            pinned: BTreeSet::new(),
            written_bytes: 0,
            next_check: 0,
        }
    }

    /// Returns the backups, the oldest first.
    pub(super) async fn list(&self) -> io::Result<Vec<StoredBackup>> {
        let mut backups = StoredBackup::among(&self.place.list().await?);
        backups.retain(|backup| backup.cluster_id == self.cluster_id);
        Ok(backups)
    }

    /// Lists the chunks, and deletes the files that a crash has left on a disk.
    pub(super) async fn load(&mut self) -> io::Result<()> {
        let files = self.folder.list().await?;
        // Harmless: a file with another name is no chunk.
        let parse = |(name, bytes): (&String, &u64)| Some((name.parse().ok()?, *bytes));
        self.chunks = files.iter().filter_map(parse).collect();

        if matches!(self.place, BackupPlace::Directory(_)) {
            for (place, files) in [
                (&self.folder, files),
                (&self.place, self.place.list().await?),
            ] {
                for name in files.into_keys() {
                    if name == PARTIAL || name.ends_with(".tmp") {
                        place.delete(&name).await?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Reads back the chunks whose turn has come since `last_s`, and notes the damaged ones. If the
    /// cluster still has their data, the next backup writes them again, which repairs all backups.
    pub(super) async fn scrub(&mut self, last_s: i64, now_s: i64) -> io::Result<()> {
        let mut due: Vec<Digest> = self.chunks.keys().copied().collect();
        self.damaged
            .retain(|digest| self.chunks.contains_key(digest));
        due.retain(|digest| self.damaged.contains(digest) || is_scrub_due(*digest, last_s, now_s));
        for digest in due {
            let name = digest.to_string();
            let content = self.folder.get(&name).await?;
            if content.is_none_or(|content| index::digest(&content) != digest) {
                warn!(folder = %self.folder, name, "a chunk of the backups is damaged");
                self.damaged.insert(digest);
            } else {
                self.damaged.remove(&digest);
            }
        }
        Ok(())
    }

    /// Whether a chunk is stored.
    pub(super) fn has(&self, chunk: Chunk) -> bool {
        self.chunks.get(&chunk.digest) == Some(&u64::from(chunk.bytes))
            && !self.damaged.contains(&chunk.digest)
    }

    /// Returns the index of a backup, or `None` if it is missing or damaged. That of an archive is empty.
    async fn index(&self, backup: &StoredBackup) -> io::Result<Option<Index>> {
        if backup.is_archive {
            return Ok(Some(Index::default()));
        }
        let file = self.place.get(&backup.name()).await?.unwrap_or_default();
        match blocking::run(move || Index::decode(&file)).await? {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => Ok(None),
            index => index.map(Some),
        }
    }

    /// Returns the index that the next backup builds on. It is empty if there is none.
    pub(super) async fn base(&self) -> io::Result<Index> {
        for backup in self
            .list()
            .await?
            .iter()
            .rev()
            .filter(|one| one.is_verified)
        {
            if let Some(index) = self.index(backup).await? {
                return Ok(index);
            }
        }
        Ok(Index::default())
    }

    /// Keeps stored chunks until [`Self::unpin`], although no index may list them.
    pub(super) fn pin(&mut self, chunks: &[Chunk]) {
        self.pinned.extend(chunks.iter().map(|chunk| chunk.digest));
    }

    /// Ends an attempt at a backup. The next one reuses its chunks, unless their space is needed.
    pub(super) fn unpin(&mut self) {
        self.pinned.clear();
        self.next_check = 0;
    }

    /// Stores a chunk and reads it back, unless it is stored already.
    ///
    /// # Errors
    /// The kind is `StorageFull` if it does not fit.
    pub(super) async fn store(&mut self, content: Bytes) -> io::Result<Chunk> {
        let chunk = Chunk {
            digest: index::digest(&content),
            bytes: u32::try_from(content.len()).map_err(io::Error::other)?,
        };
        self.pin(&[chunk]);
        if self.has(chunk) {
            return Ok(chunk);
        }

        if self.written_bytes >= self.next_check {
            if !Box::pin(self.free_space()).await? {
                let text = format!(
                    "the backup does not fit into {}: enlarge that disk, or set backup.s3",
                    self.place
                );
                return Err(io::Error::new(io::ErrorKind::StorageFull, text));
            }
            self.next_check = self.written_bytes + CHECK_EVERY_BYTES;
        }
        self.damaged.insert(chunk.digest);
        write(&self.folder, &chunk.digest.to_string(), content).await?;
        self.damaged.remove(&chunk.digest);
        self.written_bytes += u64::from(chunk.bytes);
        self.chunks.insert(chunk.digest, chunk.bytes.into());
        Ok(chunk)
    }

    /// Fails if another controller may be writing to the repository.
    async fn confirm_ownership(&self) -> io::Result<()> {
        let Some(consensus) = &self.owner else {
            return Ok(());
        };
        consensus.read_index().await.map_err(io::Error::other)?;
        if !consensus.leadership().is_leader {
            return Err(io::Error::other("another controller has become the leader"));
        }
        Ok(())
    }

    /// Stores the index of a backup whose chunks are stored.
    pub(super) async fn add(&mut self, backup: &StoredBackup, index: Index) -> io::Result<()> {
        // A former leader may have deleted chunks meanwhile.
        self.confirm_ownership().await?;
        self.load().await?;
        if !index.chunks().all(|chunk| self.has(chunk)) {
            return Err(io::Error::other(format!(
                "chunks have disappeared from {}",
                self.folder
            )));
        }
        let file = blocking::run(move || index.encode()).await??;
        write(&self.place, &backup.name(), file).await
    }

    /// Marks a backup as complete. The marker lists the objects that were damaged in the cluster.
    pub(super) async fn mark_verified(
        &self,
        backup: &StoredBackup,
        damaged_objects: &[String],
    ) -> io::Result<()> {
        self.place
            .put(&backup.marker(), damaged_objects.join("\n").into())
            .await
    }

    async fn delete(&self, backup: &StoredBackup) -> io::Result<()> {
        self.confirm_ownership().await?;
        self.place.delete(&backup.marker()).await?;
        self.place.delete(&backup.name()).await
    }

    /// Deletes the expired backups, and the chunks that none needs.
    pub(super) async fn prune(&mut self, keep: usize) -> io::Result<()> {
        let backups = self.list().await?;
        for backup in expired(&backups, keep) {
            self.delete(backup).await?;
        }
        self.collect_garbage().await
    }

    async fn collect_garbage(&mut self) -> io::Result<()> {
        let mut unused: BTreeSet<Digest> = self.chunks.keys().copied().collect();
        unused.retain(|digest| !self.pinned.contains(digest));
        for backup in self.list().await? {
            let Some(index) = self.index(&backup).await? else {
                warn!(
                    name = backup.name(),
                    "no chunk is deleted until this backup can be read, or is gone"
                );
                return Ok(());
            };
            for chunk in index.chunks() {
                unused.remove(&chunk.digest);
            }
        }
        for (count, digest) in unused.into_iter().enumerate() {
            if count % DELETIONS_MAX == 0 {
                self.confirm_ownership().await?;
            }
            self.folder.delete(&digest.to_string()).await?;
            self.chunks.remove(&digest);
        }
        Ok(())
    }

    /// On a disk, backups never take more space than they leave for the accounts' data. This deletes
    /// the oldest until that holds, and returns whether it does.
    pub(super) async fn free_space(&mut self) -> io::Result<bool> {
        let BackupPlace::Directory(path) = self.place.clone() else {
            return Ok(true);
        };
        tokio::fs::create_dir_all(&path).await?;
        self.shrink_below(move || DiskBudget::new(&path).space().available_bytes())
            .await
    }

    async fn bytes(&self) -> io::Result<u64> {
        let files = self.place.list().await?;
        Ok(files.values().chain(self.chunks.values()).sum())
    }

    /// Deletes the backups that would expire if only one were kept, the oldest first, until the rest fits.
    pub(super) async fn shrink_below(
        &mut self,
        available_bytes: impl Fn() -> u64,
    ) -> io::Result<bool> {
        let limit = || available_bytes().saturating_sub(CHECK_EVERY_BYTES);
        let bytes = self.bytes().await?;
        if bytes < limit() {
            return Ok(true);
        }

        let backups = self.list().await?;
        let mut spare = expired(&backups, 1);
        let mut needed = self.pinned.clone();
        for backup in &backups {
            if !spare.contains(&backup) {
                let Some(index) = self.index(backup).await? else {
                    return Ok(false);
                };
                needed.extend(index.chunks().map(|chunk| chunk.digest));
            }
        }
        let floor = needed
            .iter()
            .filter_map(|digest| self.chunks.get(digest))
            .sum();
        if !is_worth_deleting(bytes, floor, limit()) {
            return Ok(false);
        }

        loop {
            self.collect_garbage().await?;
            if self.bytes().await? < limit() {
                return Ok(true);
            }
            let Some(oldest) = spare.pop() else {
                return Ok(false);
            };
            warn!(
                name = oldest.name(),
                "a backup is deleted early, because its disk is full"
            );
            self.delete(oldest).await?;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_chunk_is_scrubbed_once_a_day_at_any_interval() {
        const START_S: i64 = 1_700_000_123;
        for seed in 0..200_u8 {
            let digest = index::digest(&[seed]);
            for every_s in [600, 3_600, SCRUB_PERIOD_S] {
                let starts = (0..SCRUB_PERIOD_S / every_s).map(|round| START_S + round * every_s);
                let turns = starts.filter(|last_s| is_scrub_due(digest, *last_s, last_s + every_s));
                assert_eq!(turns.count(), 1);
            }
            assert!(
                is_scrub_due(digest, 0, START_S) && !is_scrub_due(digest, START_S, START_S - 1)
            );
        }
    }
}
