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
    BackupError, FORMAT_VERSION, Inventory, LOST, MANIFEST, Manifest, Member, Part, header,
    padding, tail,
};
use crate::blobs::{BlobError, BlobStore, CHUNK_BYTES, Digest};
use crate::checksum::Sha256;
use crate::raft::WriteSnapshot;

/// Chunks of a file.
pub(crate) type ChunkStream = BoxStream<'static, Result<Bytes, BackupError>>;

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

/// Returns the content of the backup file. The metadata is serialized on a blocking thread, because
/// that is slow with many functions.
pub(crate) async fn file(
    taken: MetadataSnapshot,
    parts: BackupParts,
    store: Arc<dyn BlobStore>,
) -> Result<ChunkStream, JoinError> {
    blocking::run(move || written(taken, parts, store)).await
}

fn written(
    taken: MetadataSnapshot,
    mut parts: BackupParts,
    store: Arc<dyn BlobStore>,
) -> ChunkStream {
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
    };
    let prefix = whole(MANIFEST, manifest.encode().into());
    let metadata = whole(super::METADATA, metadata);
    let blobs = stream::iter(taken.blobs)
        .map(move |(digest, bytes)| {
            if taken.segments.contains(&digest) {
                segment(Arc::clone(&store), digest)
            } else {
                blob(Arc::clone(&store), digest, bytes)
            }
        })
        .flatten();
    // The storage comes first, because it abandons a backup that is not read.
    let storage = parts.storage.map(|chunks| chunked(Part::Storage, chunks));
    let messages = parts.messages.into_iter().enumerate();
    let messages = messages.map(|(group, chunks)| chunked(Part::Messages(group), chunks));
    let parts: Vec<ChunkStream> = storage.into_iter().chain(messages).collect();
    let content = prefix.chain(metadata).chain(stream::iter(parts).flatten());
    with_digest(content.chain(blobs).boxed())
}

/// Returns one tar member for each chunk of a part.
fn chunked(part: Part, chunks: ChunkStream) -> ChunkStream {
    let member = move |(chunk, number): (Result<Bytes, BackupError>, u64)| {
        chunk.map(|chunk| whole(&part.chunk_path(number), chunk))
    };
    let members = chunks.zip(stream::iter(0_u64..)).map(member);
    members.try_flatten().boxed()
}

/// Returns the tar member for content that is already in memory.
fn whole(path: &str, content: Bytes) -> ChunkStream {
    let bytes = content.len() as u64;
    let prefix = Bytes::copy_from_slice(&header(path, bytes));
    let pieces = stream::unfold(content, |mut rest| async move {
        (!rest.is_empty()).then(|| {
            let piece = rest.split_to(rest.len().min(CHUNK_BYTES));
            (Ok(piece), rest)
        })
    });
    one(prefix).chain(pieces).chain(fill(bytes)).boxed()
}

/// Returns the tar member for a segment, or a marker if the cluster has lost it. Unlike code, a
/// segment cannot be uploaded again, so its loss must not prevent all later backups.
fn segment(store: Arc<dyn BlobStore>, digest: Digest) -> ChunkStream {
    let member = async move {
        match crate::segments::confirm_loss(&*store, store.get(digest).await).await {
            Ok(content) => Ok(whole(&format!("{}{digest}", super::BLOBS), content)),
            Err(error @ (BlobError::NotFound(_) | BlobError::Corrupted(_))) => {
                tracing::warn!(%error, "a backup lacks a segment of logs, metrics or usage");
                Ok(whole(&format!("{LOST}{digest}"), Bytes::new()))
            }
            Err(error) => Err(BackupError::Blob(error)),
        }
    };
    stream::once(member).try_flatten().boxed()
}

/// Returns the tar member for a blob. The blob is not opened until the stream reaches it.
fn blob(store: Arc<dyn BlobStore>, digest: Digest, bytes: u64) -> ChunkStream {
    let prefix = Bytes::copy_from_slice(&header(&Member::blob(digest, bytes).path, bytes));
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
    one(prefix).chain(counted).chain(fill(bytes)).boxed()
}

fn one(piece: Bytes) -> ChunkStream {
    stream::iter([Ok(piece)]).boxed()
}

fn fill(bytes: u64) -> ChunkStream {
    let zeros = Bytes::from(vec![0; padding(bytes)]);
    stream::iter((!zeros.is_empty()).then_some(Ok(zeros))).boxed()
}

/// Hashes the content as it streams, and appends the trailer with its digest. After an error,
/// nothing more is sent.
fn with_digest(content: ChunkStream) -> ChunkStream {
    let state = Some((content, Sha256::default()));
    stream::unfold(state, |state| async move {
        let (mut content, mut sum) = state?;
        match content.next().await {
            Some(Ok(piece)) => {
                sum.update(&piece);
                Some((Ok(piece), Some((content, sum))))
            }
            Some(Err(error)) => Some((Err(error), None)),
            None => Some((Ok(tail(sum).into()), None)),
        }
    })
    .boxed()
}
