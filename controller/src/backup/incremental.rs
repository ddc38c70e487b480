//! Writes a backup into a repository. Blobs and large files that the previous backup has are not even
//! read. All else is split into chunks, of which only the new ones are written.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io;

use bytes::{Bytes, BytesMut};
use futures::TryStreamExt as _;

use super::index::{Chunk, Extent, Index, IndexMember};
use super::repository::Repository;
use super::storage_entries::{EntryKind, EntryParser, Token};
use super::stream::{BackupContent, ChunkStream, MemberStream, TarMember};
use super::{BLOBS, Member};

const CHUNK_MAX_BYTES: usize = 4 << 20;
/// The mean size of a chunk with rows and small files. One changed row costs this much.
const CHUNK_MEAN_BYTES: u32 = 512 << 10;
/// A file of at least this size gets chunks of its own, and is read only once.
const LARGE_FILE_BYTES: u64 = 256 << 10;
/// The most files that the storage is asked to leave out. It sends any others again.
const KNOWN_FILES_MAX: usize = 1_000_000;

/// The parts of the previous backup that the next one can reuse without reading them.
#[derive(Debug)]
pub(super) struct Base {
    /// The chunks of each file, by its name.
    files: BTreeMap<String, Vec<Chunk>>,
    /// The chunks of each blob, by its path in the archive.
    blobs: BTreeMap<String, Vec<Chunk>>,
}

impl Base {
    pub(super) async fn read(repository: &Repository) -> io::Result<Self> {
        let index = repository.base().await?;
        let is_stored =
            |(_, chunks): &(String, Vec<Chunk>)| chunks.iter().all(|chunk| repository.has(*chunk));
        let files = index
            .storage
            .into_iter()
            .filter_map(|extent| Some((extent.file?, extent.chunks)));
        let blobs = index
            .tail
            .into_iter()
            .filter(|member| member.path.starts_with(BLOBS));
        Ok(Self {
            files: files.filter(is_stored).take(KNOWN_FILES_MAX).collect(),
            blobs: blobs
                .map(|member| (member.path, member.chunks))
                .filter(is_stored)
                .collect(),
        })
    }

    /// Returns the names of the files, one in each line.
    pub(super) fn known_files(&self) -> Bytes {
        self.files
            .keys()
            .flat_map(|name| [name, "\n"])
            .collect::<String>()
            .into()
    }
}

/// A backup whose chunks are stored.
#[derive(Debug)]
pub(super) struct WrittenBackup {
    pub(super) index: Index,
    /// The objects that the storage has reported as damaged.
    pub(super) damaged_objects: Vec<String>,
}

/// Stores the chunks of a backup. `progress` is called at least once for each.
pub(super) async fn write(
    repository: &mut Repository,
    base: &Base,
    content: BackupContent,
    progress: &(dyn Fn() + Sync),
) -> io::Result<WrittenBackup> {
    let mut index = Index {
        cluster_id: repository.cluster_id.clone(),
        ..Index::default()
    };
    let mut writer = ChunkWriter {
        repository,
        progress,
        buffer: BytesMut::new(),
        chunks: Vec::new(),
    };

    index.head = writer.members(content.head).await?;
    let mut parser = EntryParser::default();
    if let Some(storage) = content.storage {
        index.storage = writer.storage(storage, &mut parser, base).await?;
    }
    index.tail = writer.members(content.messages).await?;

    for (digest, bytes) in content.blobs.list() {
        let path = Member::blob(digest, bytes).path;
        index.tail.push(match base.blobs.get(&path) {
            Some(chunks) => IndexMember {
                path,
                chunks: writer.reuse(chunks),
            },
            None => {
                let member = content.blobs.open(digest, bytes).await;
                writer.member(member.map_err(io::Error::other)?).await?
            }
        });
    }
    Ok(WrittenBackup {
        index,
        damaged_objects: parser.damaged,
    })
}

/// The entry of the storage's backup that is being read.
#[derive(Default)]
struct OpenEntry {
    /// The name, if it is a large file.
    file: Option<String>,
    bytes: u64,
    crc: crc32fast::Hasher,
}

impl OpenEntry {
    /// Whether a chunk ends with this entry. Only its own bytes decide, so the chunks around a changed
    /// entry stay as they were (content-defined chunking).
    fn ends_chunk(&self) -> bool {
        self.file.is_some()
            || u64::from(self.crc.clone().finalize() % CHUNK_MEAN_BYTES) < self.bytes
    }
}

struct ChunkWriter<'a> {
    repository: &'a mut Repository,
    progress: &'a (dyn Fn() + Sync),
    buffer: BytesMut,
    /// The stored chunks since the last [`Self::finish`].
    chunks: Vec<Chunk>,
}

impl ChunkWriter<'_> {
    async fn store(&mut self, length: usize) -> io::Result<()> {
        let content = self.buffer.split_to(length).freeze();
        self.chunks
            .push(Box::pin(self.repository.store(content)).await?);
        (self.progress)();
        Ok(())
    }

    async fn append(&mut self, piece: &[u8]) -> io::Result<()> {
        self.buffer.extend_from_slice(piece);
        while self.buffer.len() >= CHUNK_MAX_BYTES {
            self.store(CHUNK_MAX_BYTES).await?;
        }
        Ok(())
    }

    /// Ends the current chunk, and returns all since the last call.
    async fn finish(&mut self) -> io::Result<Vec<Chunk>> {
        if !self.buffer.is_empty() {
            self.store(self.buffer.len()).await?;
        }
        Ok(std::mem::take(&mut self.chunks))
    }

    fn reuse(&mut self, chunks: &[Chunk]) -> Vec<Chunk> {
        self.repository.pin(chunks);
        (self.progress)();
        chunks.to_vec()
    }

    async fn member(&mut self, mut member: TarMember) -> io::Result<IndexMember> {
        while let Some(piece) = member.content.try_next().await.map_err(io::Error::other)? {
            self.append(&piece).await?;
        }
        Ok(IndexMember {
            path: member.path,
            chunks: self.finish().await?,
        })
    }

    async fn members(&mut self, mut members: MemberStream) -> io::Result<Vec<IndexMember>> {
        let mut written = Vec::new();
        while let Some(member) = members.try_next().await.map_err(io::Error::other)? {
            written.push(self.member(member).await?);
        }
        Ok(written)
    }

    /// Adds the bytes since the last extent as a new one, if there are any.
    async fn finish_extent(
        &mut self,
        extents: &mut Vec<Extent>,
        file: Option<String>,
    ) -> io::Result<()> {
        let chunks = self.finish().await?;
        extents.extend((!chunks.is_empty()).then_some(Extent { file, chunks }));
        Ok(())
    }

    async fn storage(
        &mut self,
        mut input: ChunkStream,
        parser: &mut EntryParser,
        base: &Base,
    ) -> io::Result<Vec<Extent>> {
        let (mut extents, mut entry) = (Vec::<Extent>::new(), OpenEntry::default());
        while let Some(piece) = input.try_next().await.map_err(io::Error::other)? {
            for token in parser.push(piece)? {
                match token {
                    Token::Start {
                        kind: EntryKind::UnchangedFile(name),
                        ..
                    } => {
                        let unknown =
                            || io::Error::other(format!("the storage left out the file {name}"));
                        let chunks = self.reuse(base.files.get(&name).ok_or_else(unknown)?);
                        self.finish_extent(&mut extents, None).await?;
                        extents.push(Extent {
                            file: Some(name),
                            chunks,
                        });
                    }
                    Token::Start { kind, line, bytes } => {
                        match kind {
                            EntryKind::File(name) if bytes >= LARGE_FILE_BYTES => {
                                self.finish_extent(&mut extents, None).await?;
                                entry.file = Some(name);
                            }
                            // The next backup must read this file again, because it may be repaired.
                            EntryKind::Damage if self.buffer.is_empty() => {
                                if let Some(extent) = extents.last_mut() {
                                    extent.file = None;
                                }
                            }
                            _ => {}
                        }
                        entry.bytes = bytes;
                        self.append(&line).await?;
                    }
                    Token::Content(piece) => {
                        entry.crc.update(&piece);
                        self.append(&piece).await?;
                    }
                    Token::End => {
                        let ended = std::mem::take(&mut entry);
                        if ended.ends_chunk() {
                            self.finish_extent(&mut extents, ended.file).await?;
                        }
                    }
                }
            }
        }
        self.finish_extent(&mut extents, None).await?;
        Ok(extents)
    }
}
