//! Streams a backup to the caller. Besides the metadata, at most one chunk of each part is in memory.
//! Authorization is checked elsewhere.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt, stream};
use hearth_core::store::Documents;
use hearth_node::blocking;
use tokio::task::JoinError;

use super::{
    BackupError, FORMAT_VERSION, Inventory, LOST, MANIFEST, Manifest, Member, Part, StorageStatus,
    header, padding, tail,
};
use crate::blobs::{BlobError, BlobStore, Digest, in_chunks};
use crate::checksum::Sha256;
use crate::raft::WriteSnapshot;

/// Chunks of a file.
pub(crate) type ChunkStream = BoxStream<'static, Result<Bytes, BackupError>>;

/// A member of the archive. Its content is not read before it is polled.
pub(super) struct TarMember {
    pub(super) path: String,
    pub(super) bytes: u64,
    pub(super) content: ChunkStream,
}

pub(super) type MemberStream = BoxStream<'static, Result<TarMember, BackupError>>;

/// The replicated state and the information about it that a backup needs, all captured at the same
/// moment.
pub(crate) struct MetadataSnapshot {
    pub(crate) cluster_id: String,
    pub(crate) region: String,
    pub(crate) applied_index: u64,
    pub(crate) term: u64,
    pub(crate) taken_at_ms: u64,
    pub(crate) written_by: String,
    pub(crate) functions: u64,
    /// Serializes the captured state in the snapshot format.
    pub(crate) metadata: WriteSnapshot,
    /// A copy of the documents, for counting them.
    pub(crate) documents: Documents,
    /// The blobs that the state references, with their lengths.
    pub(crate) blobs: BTreeMap<Digest, u64>,
    /// The blobs that are segments of logs, metrics or usage.
    pub(crate) segments: BTreeSet<Digest>,
}

/// The state that is not in the metadata.
pub(crate) struct BackupParts {
    /// Its counts of documents are filled in from the metadata.
    pub(crate) inventory: Inventory,
    pub(crate) storage: Option<ChunkStream>,
    /// The chunks of each group of the message log.
    pub(crate) messages: Vec<ChunkStream>,
}

/// The content of a backup, in the order of its archive.
pub(crate) struct BackupContent {
    /// The manifest and the metadata.
    pub(super) head: MemberStream,
    /// It comes early, because the storage abandons a backup that is not read.
    pub(super) storage: Option<ChunkStream>,
    pub(super) storage_status: StorageStatus,
    pub(super) messages: MemberStream,
    pub(super) blobs: BackupBlobs,
}

/// The blobs of a backup.
pub(super) struct BackupBlobs {
    sizes: BTreeMap<Digest, u64>,
    segments: BTreeSet<Digest>,
    store: Arc<dyn BlobStore>,
}

impl BackupContent {
    /// Serializes the metadata on a blocking thread, because that is slow with many functions.
    pub(crate) async fn new(
        taken: MetadataSnapshot,
        parts: BackupParts,
        store: Arc<dyn BlobStore>,
    ) -> Result<Self, JoinError> {
        blocking::run(move || content(taken, parts, store)).await
    }

    /// Returns the content of the backup's file.
    pub(crate) fn into_archive(self) -> ChunkStream {
        let storage = self
            .storage
            .map(|chunks| chunk_members(Part::Storage, chunks));
        let blobs = Arc::new(self.blobs);
        let blobs = stream::iter(blobs.list()).then(move |(digest, bytes)| {
            let blobs = Arc::clone(&blobs);
            async move { blobs.open(digest, bytes).await }
        });
        let members = self.head.chain(stream::iter(storage).flatten());
        archive(members.chain(self.messages).chain(blobs).boxed())
    }
}

fn content(
    taken: MetadataSnapshot,
    mut parts: BackupParts,
    store: Arc<dyn BlobStore>,
) -> BackupContent {
    let kinds = taken.documents.sizes().by_kind();
    let kinds = kinds.map(|(kind, _)| kind.to_owned()).collect();
    for document in taken.documents.of_kinds(&kinds) {
        let counts = &mut parts.inventory.documents;
        *counts.entry(document.key.kind).or_default() += 1;
    }
    let metadata = Bytes::from((taken.metadata)());
    let blobs = taken.blobs.iter();
    let blobs = blobs.map(|(digest, bytes)| Member::blob(*digest, *bytes));
    let manifest = Manifest {
        format_version: FORMAT_VERSION,
        cluster_id: taken.cluster_id,
        region: taken.region,
        applied_index: taken.applied_index,
        term: taken.term,
        taken_at_ms: taken.taken_at_ms,
        written_by: taken.written_by,
        functions: taken.functions,
        members: std::iter::once(Member::metadata(&metadata))
            .chain(blobs)
            .collect(),
        inventory: parts.inventory,
        lost_segments: 0,
        damaged_objects: Vec::new(),
    };

    let head = [
        whole(MANIFEST, manifest.encode().into()),
        whole(super::METADATA, metadata),
    ];
    let messages = parts.messages.into_iter().enumerate();
    let messages = messages.map(|(group, chunks)| chunk_members(Part::Messages(group), chunks));
    BackupContent {
        head: stream::iter(head.map(Ok)).boxed(),
        storage: parts.storage,
        storage_status: manifest.inventory.storage,
        messages: stream::iter(messages.collect::<Vec<_>>()).flatten().boxed(),
        blobs: BackupBlobs {
            sizes: taken.blobs,
            segments: taken.segments,
            store,
        },
    }
}

/// Returns one tar member for each chunk of a part.
pub(super) fn chunk_members(part: Part, chunks: ChunkStream) -> MemberStream {
    let member = move |(chunk, number): (Result<Bytes, BackupError>, u64)| {
        chunk.map(|chunk| whole(&part.chunk_path(number), chunk))
    };
    chunks.zip(stream::iter(0_u64..)).map(member).boxed()
}

/// Returns the tar member for content that is already in memory.
fn whole(path: &str, content: Bytes) -> TarMember {
    TarMember {
        path: path.to_owned(),
        bytes: content.len() as u64,
        content: in_chunks(content).map_err(BackupError::Blob).boxed(),
    }
}

impl BackupBlobs {
    /// Returns the digest and the bytes of each blob.
    pub(super) fn list(&self) -> BTreeMap<Digest, u64> {
        self.sizes.clone()
    }

    /// Returns the tar member for a blob, or a marker for a segment that the cluster has lost. Unlike
    /// code, a segment cannot be uploaded again, so its loss must not prevent all later backups.
    pub(super) async fn open(&self, digest: Digest, bytes: u64) -> Result<TarMember, BackupError> {
        let path = Member::blob(digest, bytes).path;
        if !self.segments.contains(&digest) {
            let content = blob(Arc::clone(&self.store), digest, bytes);
            return Ok(TarMember {
                path,
                bytes,
                content,
            });
        }
        match crate::segments::confirm_loss(&*self.store, self.store.get(digest).await).await {
            Ok(content) if content.len() as u64 == bytes => Ok(whole(&path, content)),
            Ok(content) => Err(BackupError::Size {
                digest,
                found: content.len() as u64,
                expected: bytes,
            }),
            Err(error @ (BlobError::NotFound(_) | BlobError::Corrupted(_))) => {
                tracing::warn!(%error, "a backup lacks a segment of logs, metrics or usage");
                Ok(whole(&format!("{LOST}{digest}"), Bytes::new()))
            }
            Err(error) => Err(BackupError::Blob(error)),
        }
    }
}

/// Returns the content of a blob, which must have `bytes`.
fn blob(store: Arc<dyn BlobStore>, digest: Digest, bytes: u64) -> ChunkStream {
    let opened = async move { store.get_stream(digest).await };
    let content = stream::once(opened)
        .try_flatten()
        .map_err(BackupError::Blob);
    let counted = stream::unfold(
        (Some(content.boxed()), 0_u64),
        move |(content, found)| async move {
            let mut content = content?;
            let wrong = |found| BackupError::Size {
                digest,
                found,
                expected: bytes,
            };
            match content.next().await {
                Some(Ok(piece)) => {
                    let found = found + piece.len() as u64;
                    let piece = (found <= bytes).then_some(piece);
                    let next = piece.is_some().then_some(content);
                    Some((piece.ok_or_else(|| wrong(found)), (next, found)))
                }
                Some(Err(error)) => Some((Err(error), (None, found))),
                None if found == bytes => None,
                None => Some((Err(wrong(found)), (None, found))),
            }
        },
    );
    counted.boxed()
}

/// Returns the tar file with these members, and with the digest at its end.
pub(super) fn archive(members: MemberStream) -> ChunkStream {
    let framed = members.map_ok(|member| {
        let header = Bytes::copy_from_slice(&header(&member.path, member.bytes));
        let zeros = Bytes::from(vec![0; padding(member.bytes)]);
        let zeros = stream::iter((!zeros.is_empty()).then_some(Ok(zeros)));
        stream::iter([Ok(header)])
            .chain(member.content)
            .chain(zeros)
    });
    with_trailer(framed.try_flatten().boxed(), tail)
}

/// Hashes the content as it streams, and appends the trailer for its digest. After an error,
/// nothing more is sent.
pub(super) fn with_trailer(content: ChunkStream, trailer: fn(Sha256) -> Vec<u8>) -> ChunkStream {
    let state = Some((content, Sha256::default()));
    stream::unfold(state, move |state| async move {
        let (mut content, mut sum) = state?;
        match content.next().await {
            Some(Ok(piece)) => {
                sum.update(&piece);
                Some((Ok(piece), Some((content, sum))))
            }
            Some(Err(error)) => Some((Err(error), None)),
            None => Some((Ok(trailer(sum).into()), None)),
        }
    })
    .boxed()
}
