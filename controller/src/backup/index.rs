//! The index of a scheduled backup. It lists the chunks from which the backup's archive is assembled.
//! The file is a line with the format and the SHA-256 of the rest, and then JSON.

use std::io;

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use serde::{Deserialize, Serialize};

use super::names::chunk_folder;
use super::place::BackupPlace;
use super::storage::CHECKSUM_BYTES;
use super::stream::{ChunkStream, MemberStream, TarMember, archive, chunk_members};
use super::{BLOCK_BYTES, BackupError, Part, TAIL_BYTES, padding};
use crate::blobs::Digest;
use crate::checksum::Sha256;

/// The start of an index, up to the number of its format.
pub(super) const HEADER: &str = "hearth backup index, format ";
const FORMAT: &str = "1";
/// The limit of an index, which is enough for several terabytes.
pub(super) const INDEX_MAX_BYTES: u64 = 1 << 30;
/// The number of chunks that are read at a time.
const READ_AHEAD: usize = 4;

/// A file in the chunk folder. Its name is its digest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Chunk {
    pub(super) digest: Digest,
    pub(super) bytes: u32,
}

/// A member of the archive.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct IndexMember {
    pub(super) path: String,
    pub(super) chunks: Vec<Chunk>,
}

/// A range of the storage's backup.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Extent {
    /// The name of a file, if the range is exactly its entry, and later backups can reuse it.
    pub(super) file: Option<String>,
    pub(super) chunks: Vec<Chunk>,
}

/// The parts of an archive, in their order.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Index {
    pub(super) cluster_id: String,
    /// The manifest and the metadata.
    pub(super) head: Vec<IndexMember>,
    /// The storage's backup, without the checksum at its end. It is empty if there is none.
    pub(super) storage: Vec<Extent>,
    /// The messages and the blobs.
    pub(super) tail: Vec<IndexMember>,
}

impl Chunk {
    /// Returns the content, or `None` if it is missing or damaged.
    pub(super) async fn read(self, folder: &BackupPlace) -> io::Result<Option<Bytes>> {
        let content = folder.get(&self.digest.to_string()).await?;
        let is_intact = |content: &Bytes| {
            content.len() == self.bytes as usize && digest(content) == self.digest
        };
        Ok(content.filter(is_intact))
    }
}

pub(super) fn digest(content: &[u8]) -> Digest {
    Digest(Sha256::default().chain_update(content).finalize())
}

impl IndexMember {
    fn bytes(&self) -> u64 {
        self.chunks.iter().map(|chunk| u64::from(chunk.bytes)).sum()
    }
}

impl Index {
    pub(super) fn encode(&self) -> io::Result<Bytes> {
        let json = serde_json::to_string(self)?;
        let file = format!("{HEADER}{FORMAT} {}\n{json}", digest(json.as_bytes()));
        if file.len() as u64 > INDEX_MAX_BYTES {
            return Err(io::Error::other("the backup has too many chunks"));
        }
        Ok(file.into())
    }

    /// # Errors
    /// The kind is `InvalidData` if the file is damaged, and `Unsupported` for a later format.
    pub(super) fn decode(file: &[u8]) -> io::Result<Self> {
        let damaged = || io::Error::new(io::ErrorKind::InvalidData, "its index is damaged");
        let text = str::from_utf8(file).map_err(|_| damaged())?;
        let (line, json) = text.split_once('\n').ok_or_else(damaged)?;
        let fields = line
            .strip_prefix(HEADER)
            .and_then(|rest| rest.split_once(' '));
        let (format, sum) = fields.ok_or_else(damaged)?;
        if sum != digest(json.as_bytes()).to_string() {
            return Err(damaged());
        }
        if format != FORMAT {
            let text = format!("its index has format {format}: use the release that wrote it");
            return Err(io::Error::new(io::ErrorKind::Unsupported, text));
        }

        let index: Self = serde_json::from_str(json).map_err(|_| damaged())?;
        let is_valid =
            |member: &IndexMember| tar::Header::new_ustar().set_path(&member.path).is_ok();
        let has_valid_paths = index.members().all(is_valid);
        has_valid_paths.then_some(index).ok_or_else(damaged)
    }

    fn members(&self) -> impl Iterator<Item = &IndexMember> {
        self.head.iter().chain(&self.tail)
    }

    fn storage_chunks(&self) -> impl Iterator<Item = Chunk> {
        self.storage
            .iter()
            .flat_map(|extent| extent.chunks.iter().copied())
    }

    pub(super) fn chunks(&self) -> impl Iterator<Item = Chunk> {
        let members = self
            .members()
            .flat_map(|member| member.chunks.iter().copied());
        members.chain(self.storage_chunks())
    }

    /// Returns the length and the content of the archive. `place` is the folder with the index.
    pub(super) fn assemble(self, place: &BackupPlace) -> (u64, ChunkStream) {
        let folder = place.subfolder(&chunk_folder(&self.cluster_id));
        let chunks: Vec<Chunk> = self.storage_chunks().collect();
        let has_storage = !chunks.is_empty();
        let sizes = chunks.iter().map(|chunk| u64::from(chunk.bytes));
        let sizes = sizes.chain(has_storage.then_some(CHECKSUM_BYTES as u64));
        let sizes = sizes.chain(self.members().map(IndexMember::bytes));
        let length: u64 = sizes
            .map(|bytes| bytes + (BLOCK_BYTES + padding(bytes)) as u64)
            .sum();

        let storage =
            has_storage.then(|| chunk_members(Part::Storage, with_checksum(read(&folder, chunks))));
        let parts = [
            Some(members(&folder, self.head)),
            storage,
            Some(members(&folder, self.tail)),
        ];
        let all = stream::iter(parts.into_iter().flatten().collect::<Vec<_>>()).flatten();
        (length + TAIL_BYTES as u64, archive(all.boxed()))
    }
}

fn read(folder: &BackupPlace, chunks: Vec<Chunk>) -> ChunkStream {
    let folder = folder.clone();
    let read_one = move |chunk: Chunk| {
        let folder = folder.clone();
        async move {
            if let Some(content) = chunk.read(&folder).await? {
                return Ok(content);
            }
            let digest = chunk.digest;
            Err(io::Error::other(if folder.list().await?.is_empty() {
                format!(
                    "its index needs the folder {folder}; to move a backup, write it into one file with `hearth backup export`"
                )
            } else {
                format!(
                    "the chunk {folder}/{digest} is missing or damaged: name an earlier backup, or delete that \
                     file and wait for the next backup, which repairs this one if the cluster has the data"
                )
            }))
        }
    };
    let contents = stream::iter(chunks).map(read_one).buffered(READ_AHEAD);
    contents.map_err(BackupError::Chunk).boxed()
}

fn members(folder: &BackupPlace, members: Vec<IndexMember>) -> MemberStream {
    let folder = folder.clone();
    let open = move |member: IndexMember| {
        Ok(TarMember {
            bytes: member.bytes(),
            path: member.path,
            content: read(&folder, member.chunks),
        })
    };
    stream::iter(members).map(open).boxed()
}

/// Appends the SHA-256 with which the storage's backup ends.
fn with_checksum(content: ChunkStream) -> ChunkStream {
    super::stream::with_trailer(content, |sum| sum.finalize().to_vec())
}
