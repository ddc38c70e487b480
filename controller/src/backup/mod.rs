//! Backups: one file with all durable state of a cluster (docs/internals/adr/0052). It is a plain
//! tar:
//!
//! ```text
//! manifest.json     format, cluster, inventory, and path, bytes and SHA-256 of metadata and blobs
//! metadata.json     the replicated state, as snapshots hold it; encrypted if the cluster has a key
//! storage/N         the backup of the embedded S3, DynamoDB and Kinesis, in chunks
//! messages/G/N      the snapshot of group G of the message log, in chunks; encrypted like metadata
//! blobs/<sha256>    the blobs that the metadata references, in order of their digests
//! lost/<sha256>     empty; in place of a segment that was missing or damaged in the cluster
//! digest.sha256     SHA-256 of everything before this member's header, hexadecimal, and a line feed
//! ```
//!
//! A tar header has the size of its member, so content of unknown size is split into chunks. Format
//! 1 had none of those.
//!
//! The last 2,048 bytes (the digest and the end of a tar) follow from the digest, so any flipped
//! bit is noticed. The file can be verified without the key. It has no credentials.
//!
//! A scheduled backup is not stored as this file, but as an `index` of chunks that it shares with
//! the other backups of its `repository`. `source` assembles the file, so readers see no difference.

mod incremental;
mod index;
pub(crate) mod messages;
mod metadata;
mod names;
mod pending;
mod place;
mod read;
mod repository;
mod restore;
mod schedule;
mod source;
mod storage;
mod storage_entries;
mod stream;

use std::collections::BTreeMap;
use std::io;

use hearth_node::credentials::KeyRing;
pub(crate) use metadata::encrypt;
pub(crate) use pending::PendingRestore;
pub use pending::{check_key, is_pending};
pub(crate) use place::BackupPlace;
pub use read::{VerifyError, storage_part, verify};
pub(crate) use repository::Repository;
pub(crate) use restore::upload_blobs;
pub use restore::{NewCluster, RestoreError, RestoreSummary, restore};
pub(crate) use schedule::{BackupMetrics, BackupSchedule};
use serde::{Deserialize, Serialize};
pub use source::{BackupInput, BackupSource};
pub(crate) use storage::StorageClient;
pub(crate) use stream::{BackupContent, BackupParts, MetadataSnapshot};

use crate::blobs::{BlobError, Digest};
use crate::checksum::Sha256;

/// The format of the file and of the data in it. Other versions are rejected.
pub const FORMAT_VERSION: u32 = hearth_node::data_dir::FORMAT;
/// Size of a chunk of a [`Part`] before its encryption, bytes.
const PART_CHUNK_BYTES: usize = 1 << 20;
/// Size of a tar block, bytes. A header has one block, and content is filled up to whole blocks.
const BLOCK_BYTES: usize = 512;
/// Size of the file's trailer, which the digest does not cover, bytes. It consists of the tar
/// member with the digest, and the two empty blocks that end a tar file.
const TAIL_BYTES: usize = 4 * BLOCK_BYTES;
/// Largest accepted manifest, bytes: a million blobs.
const MAX_MANIFEST_BYTES: u64 = 256 * 1024 * 1024;
const MANIFEST: &str = "manifest.json";
const METADATA: &str = "metadata.json";
const BLOBS: &str = "blobs/";
const LOST: &str = "lost/";
const DIGEST: &str = "digest.sha256";

/// The description of a backup's contents.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// The [`FORMAT_VERSION`] of the release that wrote the file.
    pub format_version: u32,
    pub cluster_id: String,
    /// The region in the cluster's ARNs.
    pub region: String,
    /// The log index of the metadata.
    pub applied_index: u64,
    /// The Raft term in which the backup was taken.
    pub term: u64,
    /// The time when the backup was started, milliseconds since 1970.
    pub taken_at_ms: u64,
    /// The release that wrote the file.
    pub written_by: String,
    /// The number of functions of all accounts.
    pub functions: u64,
    /// The members after the manifest, in order: the metadata, then the blobs by digest.
    pub members: Vec<Member>,
    /// The keys, the resources, and the parts that follow the members.
    pub inventory: Inventory,
    /// The number of listed segments that the cluster had lost. The reader counts them.
    #[serde(skip)]
    pub lost_segments: usize,
    /// The objects that were damaged in the cluster, as texts for operators. The reader finds them.
    #[serde(skip)]
    pub damaged_objects: Vec<String>,
}

/// The contents of a backup besides functions and blobs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inventory {
    /// A random id that binds encrypted chunks to this backup.
    pub id: String,
    /// The cluster's keys, encrypted with the backup's master key. `None` if it has none.
    pub key_ring: Option<KeyRing>,
    /// The number of documents by their kind.
    pub documents: BTreeMap<String, u64>,
    pub message_groups: Vec<MessageGroupInfo>,
    pub storage: StorageStatus,
    /// The management account, if the metadata shows it.
    pub management_account: Option<String>,
}

/// A Raft group of the message log at the time of a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessageGroupInfo {
    /// A log index that the snapshot includes.
    pub index: u64,
    pub term: u64,
    /// The numbers of messages.
    pub waiting: u64,
    pub in_flight: u64,
    pub failed: u64,
}

/// Whether a backup has the embedded buckets, tables and streams.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StorageStatus {
    /// `scope` is the storage's `REGION:ACCOUNT`.
    Included {
        scope: String,
    },
    NotConfigured,
    /// The storage did not respond. The backup has everything else.
    Failed {
        reason: String,
    },
}

/// Content whose size is not known in advance, and which is therefore stored in numbered chunks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Part {
    Storage,
    /// A group of the message log.
    Messages(usize),
}

impl Part {
    fn chunk_path(self, number: u64) -> String {
        match self {
            Self::Storage => format!("storage/{number:08}"),
            Self::Messages(group) => format!("messages/{group}/{number:08}"),
        }
    }
}

/// One entry (tar member) of a backup file, as the manifest lists it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The path inside the tar file.
    pub path: String,
    /// The member's length, bytes.
    pub bytes: u64,
    /// The member's SHA-256, hexadecimal.
    pub sha256: String,
}

impl Member {
    fn metadata(content: &[u8]) -> Self {
        Self {
            path: METADATA.to_owned(),
            bytes: content.len() as u64,
            sha256: Digest::of(content).to_string(),
        }
    }

    fn blob(digest: Digest, bytes: u64) -> Self {
        Self {
            path: format!("{BLOBS}{digest}"),
            bytes,
            sha256: digest.to_string(),
        }
    }

    /// Returns the blob's digest if this tar member is a blob, or `None` otherwise.
    fn digest(&self) -> Option<Digest> {
        // Harmless: a member with another name is not a blob.
        let digest: Digest = self.path.strip_prefix(BLOBS)?.parse().ok()?;
        (digest.to_string() == self.sha256).then_some(digest)
    }
}

impl Manifest {
    /// Returns the number of blobs in the file.
    pub fn blobs(&self) -> usize {
        self.members.len().saturating_sub(1 + self.lost_segments)
    }

    fn encode(&self) -> Vec<u8> {
        serde_json::to_vec_pretty(self)
            .expect("a manifest has string keys and no failing serializers")
    }

    /// Returns the storage's `REGION:ACCOUNT`, if the backup has the storage.
    pub fn storage_scope(&self) -> Option<&str> {
        match &self.inventory.storage {
            StorageStatus::Included { scope } => Some(scope),
            StorageStatus::NotConfigured | StorageStatus::Failed { .. } => None,
        }
    }

    /// Returns the account of the root credentials, if the backup tells it.
    pub fn root_account(&self) -> Option<&str> {
        match self.storage_scope() {
            Some(scope) => Some(scope.split_once(':')?.1),
            None => self.inventory.management_account.as_deref(),
        }
    }

    /// Returns the reason why the backup lacks the storage, if the cluster has one.
    pub fn storage_failure(&self) -> Option<&str> {
        match &self.inventory.storage {
            StorageStatus::Failed { reason } => Some(reason),
            StorageStatus::Included { .. } | StorageStatus::NotConfigured => None,
        }
    }

    /// Checks that a controller with these options can load the backup.
    pub fn check_options(&self, options: &crate::Options) -> Result<(), RestoreError> {
        self.inventory.check_options(options)
    }

    fn parts(&self) -> impl Iterator<Item = Part> + use<> {
        let storage = self.storage_scope().map(|_| Part::Storage);
        let groups = self.inventory.message_groups.len();
        storage.into_iter().chain((0..groups).map(Part::Messages))
    }
}

impl Inventory {
    fn check_options(&self, options: &crate::Options) -> Result<(), RestoreError> {
        let master = options.master_key.as_ref();
        if let Some(ring) = &self.key_ring
            && master.and_then(|master| ring.decrypt(master)).is_none()
        {
            return Err(RestoreError::Key);
        }
        match self.message_groups.len() {
            _ if options.messages.groups == 0 => Ok(()),
            groups if usize::try_from(options.messages.groups) == Ok(groups) => Ok(()),
            groups => Err(RestoreError::Groups(groups)),
        }
    }
}

/// Returns an error with its causes on one line.
pub(crate) fn error_chain(error: &dyn std::error::Error) -> String {
    let causes = std::iter::successors(Some(error), |error| error.source());
    let texts: Vec<String> = causes.map(ToString::to_string).collect();
    texts.join(": ")
}

/// The reasons why a backup could not be created.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BackupError {
    /// A blob cannot be read.
    #[error("a blob cannot be read")]
    Blob(#[source] BlobError),
    #[error("the storage's backup is incomplete")]
    Storage(#[source] io::Error),
    #[error("the message log cannot be read")]
    Messages(#[source] io::Error),
    /// A chunk of a scheduled backup cannot be read.
    #[error(transparent)]
    Chunk(io::Error),
    /// The size of a blob differs from the size in the functions that reference it.
    #[error("blob {digest} has {found} bytes, but the metadata expects {expected}")]
    Size {
        digest: Digest,
        found: u64,
        expected: u64,
    },
}

/// Returns a tar header. All fields except path and length are fixed, so that the same content
/// always produces the same file.
fn header(path: &str, bytes: u64) -> [u8; BLOCK_BYTES] {
    let mut header = tar::Header::new_ustar();
    header
        .set_path(path)
        .expect("our paths are relative and short");
    header.set_size(bytes);
    header.set_mode(0o600);
    header.set_mtime(0);
    header.set_uid(0);
    header.set_gid(0);
    header.set_entry_type(tar::EntryType::Regular);
    header.set_cksum();
    *header.as_bytes()
}

/// Returns the number of zero bytes that pad content of length `bytes` to whole tar blocks.
fn padding(bytes: u64) -> usize {
    let block = BLOCK_BYTES as u64;
    usize::try_from(bytes.next_multiple_of(block) - bytes).expect("less than a block")
}

/// Returns the file's trailer: the tar member with the digest `sum` of everything before it, and
/// the end-of-archive blocks.
fn tail(sum: Sha256) -> Vec<u8> {
    let content = format!("{}\n", hex::encode(sum.finalize()));
    let mut tail = header(DIGEST, content.len() as u64).to_vec();
    tail.extend_from_slice(content.as_bytes());
    tail.resize(TAIL_BYTES, 0);
    tail
}

#[cfg(test)]
mod tests {
    //! Tests of a backup that is written through the stream and read back from a file: a whole one,
    //! a damaged one, and one of another format.

    use std::fs;
    use std::path::{Path, PathBuf};
    use std::sync::Arc;
    use std::time::Duration;

    use futures::{StreamExt as _, TryStreamExt as _};
    use tempfile::TempDir;

    use super::*;
    use crate::blobs::{BlobStore, LocalBlobs};
    use crate::machine::{self, ReplicatedState};
    use crate::raft::storage::{MachineStorage, Storage};
    use crate::raft::{self, Consensus, Machine as _};
    use crate::state::command::Command;

    const SMALL: [&[u8]; 2] = [b"", b"a zip"];
    pub(super) const CODES: [&[u8]; 3] = [b"", b"a zip", &[7; 300_000]];

    /// A snapshot of the metadata.
    const SAMPLE_METADATA: &[u8] = include_bytes!("golden/metadata-1.json");

    fn machine() -> ReplicatedState {
        let mut machine = ReplicatedState::default();
        machine.restore(SAMPLE_METADATA).unwrap();
        machine
    }

    pub(super) fn taken(blobs: BTreeMap<Digest, u64>) -> MetadataSnapshot {
        MetadataSnapshot {
            cluster_id: "old".to_owned(),
            region: "us-east-1".to_owned(),
            applied_index: machine().applied(),
            term: 3,
            taken_at_ms: 1_700_000_000_000,
            written_by: "0.1.0".to_owned(),
            functions: machine().state().functions.iter().count() as u64,
            metadata: Box::new(|| SAMPLE_METADATA.to_vec()),
            documents: machine().state().documents.clone(),
            blobs,
            segments: [].into(),
        }
    }

    pub(super) async fn store(
        dir: &Path,
        codes: &[&'static [u8]],
    ) -> (Arc<dyn BlobStore>, BTreeMap<Digest, u64>) {
        let store = LocalBlobs::open(dir).unwrap();
        let mut blobs = BTreeMap::new();
        for code in codes.iter().copied() {
            let digest = Digest::of(code);
            store.put(digest, code.into()).await.unwrap();
            blobs.insert(digest, code.len() as u64);
        }
        (Arc::new(store), blobs)
    }

    pub(super) fn parts(storage: stream::ChunkStream) -> BackupParts {
        BackupParts {
            inventory: Inventory {
                id: "id".to_owned(),
                key_ring: None,
                management_account: None,
                documents: BTreeMap::new(),
                message_groups: Vec::new(),
                storage: StorageStatus::Included {
                    scope: "us-east-1:000000000000".to_owned(),
                },
            },
            storage: Some(storage),
            messages: Vec::new(),
        }
    }

    async fn collected(
        taken: MetadataSnapshot,
        store: Arc<dyn BlobStore>,
    ) -> Result<Vec<u8>, BackupError> {
        let chunks = ["tables", "and objects"].map(|text| Ok(bytes::Bytes::from(text)));
        let parts = parts(futures::stream::iter(chunks).boxed());
        let content = BackupContent::new(taken, parts, store).await.unwrap();
        let pieces: Vec<bytes::Bytes> = content.into_archive().try_collect().await?;
        Ok(pieces.concat())
    }

    fn source(path: &Path) -> BackupSource {
        BackupSource::File(path.to_owned())
    }

    /// Returns a directory with a backup in it.
    async fn backup(codes: &[&'static [u8]]) -> (TempDir, PathBuf, Vec<u8>) {
        let dir = tempfile::tempdir().unwrap();
        let (store, blobs) = store(&dir.path().join("blobs"), codes).await;
        let bytes = collected(taken(blobs), store).await.unwrap();
        let path = dir.path().join("backup");
        fs::write(&path, &bytes).unwrap();
        (dir, path, bytes)
    }

    async fn checked(path: &Path, bytes: &[u8]) -> Result<Manifest, VerifyError> {
        fs::write(path, bytes).unwrap();
        verify(&source(path), &mut |_, _| {}).await
    }

    fn new_cluster(data_dir: PathBuf) -> NewCluster {
        NewCluster {
            data_dir,
            cluster_id: Some("new".to_owned()),
            node_id: 1,
            addr: "127.0.0.1:7400".to_owned(),
        }
    }

    #[tokio::test]
    async fn a_backup_comes_back_whole_and_is_a_tar() {
        let (_dir, path, bytes) = backup(&CODES).await;
        let manifest = verify(&source(&path), &mut |done, total| assert!(done <= total))
            .await
            .unwrap();
        let storage = storage_part(&source(&path)).await.unwrap();
        let storage: Vec<bytes::Bytes> = storage.try_collect().await.unwrap();
        assert_eq!(storage.concat(), b"tablesand objects");
        assert_eq!((manifest.blobs(), manifest.cluster_id.as_str()), (3, "old"));
        let mut archive = tar::Archive::new(bytes.as_slice());
        let entries = archive.entries().unwrap();
        let paths: Vec<String> = entries
            .map(|e| e.unwrap().path().unwrap().display().to_string())
            .collect();
        let members = manifest.members.iter().map(|m| m.path.clone());
        let mut expected: Vec<String> = std::iter::once(MANIFEST.to_owned())
            .chain(members)
            .chain([DIGEST.to_owned()])
            .collect();
        expected.splice(2..2, [0, 1].map(|n| Part::Storage.chunk_path(n)));
        assert_eq!(paths, expected);
    }

    /// Serializing the metadata is slow, so it must not block the threads on which the leader
    /// serves other requests.
    #[tokio::test]
    async fn metadata_is_written_on_another_thread() {
        let dir = tempfile::tempdir().unwrap();
        let (store, blobs) = store(dir.path(), &SMALL).await;
        let here = std::thread::current().id();
        let metadata = move || {
            assert_ne!(std::thread::current().id(), here);
            SAMPLE_METADATA.to_vec()
        };
        let taken = MetadataSnapshot {
            metadata: Box::new(metadata),
            ..taken(blobs)
        };
        collected(taken, store).await.unwrap();
    }

    #[tokio::test]
    async fn a_flipped_bit_anywhere_and_a_truncation_are_noticed() {
        let (_dir, path, good) = backup(&SMALL).await;
        for offset in (0..good.len()).step_by(5) {
            let mut bad = good.clone();
            bad[offset] ^= 1 << (offset % 8);
            assert!(checked(&path, &bad).await.is_err(), "byte {offset}");
        }
        for length in (0..good.len()).step_by(97).chain([good.len() - 1]) {
            assert!(
                checked(&path, &good[..length]).await.is_err(),
                "length {length}"
            );
        }
        let mut longer = good.clone();
        longer.push(0);
        assert!(checked(&path, &longer).await.is_err());
        assert!(checked(&path, &good).await.is_ok());
    }

    /// Recomputes the trailer of a modified backup file, so that its digest is valid and only the
    /// other checks can reject it.
    fn signed(mut content: Vec<u8>) -> Vec<u8> {
        content.truncate(content.len() - TAIL_BYTES);
        let tail = tail(Sha256::default().chain_update(&content));
        content.extend(tail);
        content
    }

    #[tokio::test]
    async fn later_formats_and_altered_members_are_rejected() {
        let (_dir, path, good) = backup(&CODES).await;
        let text = br#""format_version": "#;
        let at = good.windows(text.len()).position(|w| w == text).unwrap();
        let mut later = good.clone();
        later[at + text.len()] = b'9';
        let error = checked(&path, &signed(later)).await.unwrap_err();
        assert!(matches!(error, VerifyError::Format(9)), "{error}");

        let mut other = good.clone();
        let blob = good.windows(5).rposition(|w| w == b"a zip").unwrap();
        other[blob] = b'A';
        let error = checked(&path, &signed(other)).await.unwrap_err();
        assert!(matches!(error, VerifyError::Inconsistent(_)), "{error}");

        for garbage in [&b""[..], b"hello", &[0; 4_096]] {
            let error = checked(&path, garbage).await.unwrap_err();
            assert!(matches!(error, VerifyError::NoBackup), "{error}");
        }
    }

    #[tokio::test]
    async fn a_missing_blob_or_one_of_another_size_aborts_the_backup() {
        let dir = tempfile::tempdir().unwrap();
        let (store, mut blobs) = store(dir.path(), &CODES).await;
        for (digest, bytes) in [(Digest::of(b"never put"), 9), (Digest::of(CODES[1]), 4)] {
            let known = blobs.insert(digest, bytes);
            let outcome = collected(taken(blobs.clone()), Arc::clone(&store)).await;
            assert!(outcome.is_err());
            match known {
                Some(known) => blobs.insert(digest, known),
                None => blobs.remove(&digest),
            };
        }
        assert!(collected(taken(blobs), store).await.is_ok());
    }

    #[tokio::test]
    async fn a_lost_segment_is_reported_and_the_rest_is_restored() {
        let dir = tempfile::tempdir().unwrap();
        let (store, mut blobs) = store(&dir.path().join("blobs"), &CODES).await;
        let (lost, intact) = (Digest::of(b"never put"), Digest::of(CODES[2]));
        blobs.insert(lost, 9);
        let taken = MetadataSnapshot {
            segments: [lost, intact].into(),
            ..taken(blobs)
        };
        let path = dir.path().join("backup");
        fs::write(&path, collected(taken, store).await.unwrap()).unwrap();
        let new = new_cluster(dir.path().join("data"));
        let restored = restore(&source(&path), &new, &mut |_, _| {}).await.unwrap();
        let manifest = restored.manifest;
        assert_eq!((manifest.blobs(), manifest.lost_segments), (3, 1));
        let blobs = LocalBlobs::open(new.data_dir.join("blobs")).unwrap();
        assert_eq!(blobs.get(intact).await.unwrap(), CODES[2]);
    }

    /// Starts a real Raft node on a restored directory. The node must lead at once, have the
    /// backup's functions and limits but no workers, and continue its log after the skipped
    /// indexes.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_restored_directory_is_a_cluster_of_one_that_goes_on() {
        let (dir, path, _) = backup(&CODES).await;
        let new = new_cluster(dir.path().join("data"));
        let restored = restore(&source(&path), &new, &mut |_, _| {}).await.unwrap();
        assert_eq!(restored.cluster_id, "new");
        let blobs = LocalBlobs::open(new.data_dir.join("blobs")).unwrap();
        for code in CODES {
            assert_eq!(blobs.get(Digest::of(code)).await.unwrap(), code);
        }
        let pending = PendingRestore::load(&new.data_dir).unwrap().unwrap();
        let storage: Arc<dyn Storage> = Arc::new(MachineStorage);
        pending
            .complete(&new.data_dir, &storage, None, "id".to_owned())
            .unwrap();
        assert!(PendingRestore::load(&new.data_dir).unwrap().is_none());
        let peers = BTreeMap::from([(1, new.addr.clone())]);
        let raft_dir = new.data_dir.join("raft");
        let open = || {
            let options = raft::Options::new(1, "new", raft_dir.clone(), peers.clone());
            Consensus::start(options, ReplicatedState::default())
        };
        let before = machine();
        for proposal in 0..2 {
            let node = open().await.unwrap();
            assert!(!node.initialize(&peers).await.unwrap(), "it exists already");
            let mut leadership = node.watch_leadership();
            let leads = leadership.wait_for(|l| l.is_leader);
            let leads = tokio::time::timeout(Duration::from_secs(10), leads).await;
            let term = leads.unwrap().unwrap().term;
            assert!(term > 3 + proposal, "terms only grow: {term}");
            let command = machine::encode(&Command::BeginTerm { term });
            let proposed = node.propose(command).await.unwrap();
            assert!(proposed.index > before.applied() + (1 << 40));
            node.read(|machine| {
                let (now, then) = (machine.state(), before.state());
                assert_eq!(now.functions, then.functions);
                assert_eq!((now.limits, &now.region), (then.limits, &then.region));
                assert_eq!(now.nodes.workers().count(), 0);
                let table = now.grants.table();
                for (pool, limit) in then.grants.table().pools() {
                    assert_eq!(
                        (table.limit(pool), table.granted_sum(pool)),
                        (Some(limit), 0)
                    );
                }
                assert_eq!(now.leader_term, term);
            });
            assert_eq!(node.members().voters, peers);
            node.shutdown().await;
        }
    }

    #[tokio::test]
    async fn a_failed_restore_leaves_nothing_behind() {
        let (dir, path, good) = backup(&CODES).await;
        let full = new_cluster(dir.path().join("full"));
        fs::create_dir(&full.data_dir).unwrap();
        fs::write(full.data_dir.join("precious"), "x").unwrap();
        let error = restore(&source(&path), &full, &mut |_, _| {})
            .await
            .unwrap_err();
        assert!(matches!(error, RestoreError::NotEmpty(_)), "{error}");
        assert_eq!(fs::read(full.data_dir.join("precious")).unwrap(), b"x");

        fs::write(&path, &good[..good.len() - 1]).unwrap();
        let new = new_cluster(dir.path().join("new"));
        let error = restore(&source(&path), &new, &mut |_, _| {})
            .await
            .unwrap_err();
        assert!(matches!(error, RestoreError::Verify(_)), "{error}");
        assert!(!new.data_dir.exists());
    }

    #[tokio::test]
    async fn another_format_is_rejected_before_anything_is_written() {
        for format in [FORMAT_VERSION - 1, FORMAT_VERSION + 1] {
            let manifest = format!(r#"{{"format_version":{format}}}"#);
            let mut bytes = header(MANIFEST, manifest.len() as u64).to_vec();
            bytes.extend_from_slice(manifest.as_bytes());
            bytes.resize(2 * BLOCK_BYTES + TAIL_BYTES, 0);
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("backup");
            fs::write(&path, bytes).unwrap();
            let new = new_cluster(dir.path().join("data"));
            let error = restore(&source(&path), &new, &mut |_, _| {})
                .await
                .unwrap_err();
            let expected = format!("has format {format}");
            assert!(error_chain(&error).contains(&expected), "{error}");
            assert!(!new.data_dir.exists());
        }
    }
}
