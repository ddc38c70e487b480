//! The reader of a backup. It reads the file once from start to end, and checks each member against
//! the manifest and the whole file against its digest.

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt as _, stream};
use serde::Deserialize;
use tokio::io::AsyncReadExt as _;

use super::source::{BackupInput, BackupSource};
use super::storage_entries::EntryParser;
use super::{
    BLOCK_BYTES, DIGEST, FORMAT_VERSION, LOST, MANIFEST, MAX_MANIFEST_BYTES, METADATA, Manifest,
    Part, TAIL_BYTES, header, padding, tail,
};
use crate::blobs::{CHUNK_BYTES, Digest};
use crate::checksum::Sha256;

/// The largest accepted chunk of a part, bytes.
const MAX_CHUNK_BYTES: u64 = 16 << 20;

/// The reasons why a file cannot be restored. Display is one line for the operator.
#[derive(Debug, thiserror::Error)]
pub enum VerifyError {
    /// The file cannot be read.
    #[error("the backup cannot be read")]
    Io(#[source] io::Error),
    /// The file does not begin like a backup.
    #[error("this is no backup of hearth, or its beginning is damaged")]
    NoBackup,
    /// The file has this format version, which this release cannot read.
    #[error(
        "the backup has format {0}, and this release reads only format {FORMAT_VERSION}: restore it with the release that wrote it"
    )]
    Format(u32),
    /// The file does not match its digest, so it has changed since it was written.
    #[error("the backup is damaged or truncated: its content does not have the digest at its end")]
    Digest,
    /// The members do not match the manifest.
    #[error("the backup is damaged: {0}")]
    Inconsistent(String),
}

fn read_error(error: io::Error) -> VerifyError {
    match error.kind() {
        io::ErrorKind::UnexpectedEof => VerifyError::Digest,
        _ => VerifyError::Io(error),
    }
}

/// The kind of a tar member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Entry {
    Metadata,
    Blob(Digest),
    LostSegment,
    /// The next chunk of a part.
    Chunk(Part),
}

/// The tar member that is being read.
struct OpenMember {
    entry: Entry,
    path: String,
    bytes: u64,
    left: u64,
    /// The SHA-256 that the manifest lists, and that of the content so far.
    expected: Option<(String, Sha256)>,
}

/// A backup that is being read. Its content can be trusted only after [`Self::next`] has returned
/// `None`.
pub(super) struct BackupReader {
    input: BackupInput,
    sum: Sha256,
    /// The number of bytes read so far.
    pub(super) done: u64,
    pub(super) length: u64,
    pub(super) manifest: Manifest,
    /// The number of the manifest's members that were read.
    members: usize,
    /// The number of chunks that were read, for each part that the manifest lists.
    chunks: BTreeMap<Part, u64>,
    open: Option<OpenMember>,
    storage: EntryParser,
}

impl BackupReader {
    /// Opens a backup and reads its manifest.
    pub(super) async fn open(source: &BackupSource) -> Result<Self, VerifyError> {
        #[derive(Deserialize)]
        struct ManifestVersion {
            format_version: u32,
        }
        let (length, mut input) = source.open().await.map_err(VerifyError::Io)?;
        let mut block = [0; BLOCK_BYTES];
        match input.read_exact(&mut block).await.map_err(read_error) {
            Err(VerifyError::Digest) => return Err(VerifyError::NoBackup),
            read => read?,
        };
        // Harmless: a header without a size is rejected below.
        let bytes = tar::Header::from_byte_slice(&block).size().ok();
        let bytes = bytes.filter(|n| *n <= MAX_MANIFEST_BYTES && block == header(MANIFEST, *n));
        let bytes = bytes.ok_or(VerifyError::NoBackup)?;
        let size = usize::try_from(bytes).map_err(|_| VerifyError::NoBackup)?;
        let mut padded = vec![0; size + padding(bytes)];
        input.read_exact(&mut padded).await.map_err(read_error)?;
        // The version is checked first, because a later format may differ in everything else.
        let ManifestVersion { format_version } =
            serde_json::from_slice(&padded[..size]).map_err(|_| VerifyError::NoBackup)?;
        if format_version != FORMAT_VERSION {
            return Err(VerifyError::Format(format_version));
        }
        let manifest: Manifest = serde_json::from_slice(&padded[..size])
            .map_err(|error| VerifyError::Inconsistent(format!("manifest: {error}")))?;
        if manifest.members.first().is_none_or(|m| m.path != METADATA) {
            return Err(VerifyError::Inconsistent("it has no metadata".to_owned()));
        }
        Ok(Self {
            input,
            sum: Sha256::default().chain_update(&block).chain_update(&padded),
            done: (BLOCK_BYTES + padded.len()) as u64,
            length,
            chunks: manifest.parts().map(|part| (part, 0)).collect(),
            manifest,
            members: 0,
            open: None,
            storage: EntryParser::default(),
        })
    }

    /// Skips the rest of the current member, and opens the next one. Returns `None` if the file has
    /// ended and is intact.
    pub(super) async fn next(&mut self) -> Result<Option<Entry>, VerifyError> {
        while self.content().await?.is_some() {}
        let mut block = [0; BLOCK_BYTES];
        let read = self.input.read_exact(&mut block).await;
        read.map_err(read_error)?;
        let found = tar::Header::from_byte_slice(&block);
        let path = String::from_utf8_lossy(&found.path_bytes()).into_owned();
        if path == DIGEST {
            return self.finish(&block).await.map(|()| None);
        }
        let bytes = found.size().unwrap_or(u64::MAX);
        let expected = self.expect(&path, bytes);
        let Some((entry, sha256)) = expected.filter(|_| block == header(&path, bytes)) else {
            let problem = format!("the member at byte {} is unexpected", self.done);
            return Err(VerifyError::Inconsistent(problem));
        };
        self.sum.update(&block);
        self.done += BLOCK_BYTES as u64;
        self.open = Some(OpenMember {
            entry,
            path,
            bytes,
            left: bytes,
            expected: sha256.map(|sha256| (sha256, Sha256::default())),
        });
        Ok(Some(entry))
    }

    /// Counts a member, and returns its kind and its listed SHA-256. `None`: it must not come now.
    fn expect(&mut self, path: &str, bytes: u64) -> Option<(Entry, Option<String>)> {
        let listed = self.manifest.members.get(self.members);
        if let Some(member) = listed.filter(|m| m.path == path && m.bytes == bytes) {
            let entry = match self.members {
                0 => Entry::Metadata,
                _ => Entry::Blob(member.digest()?),
            };
            self.members += 1;
            return Some((entry, Some(member.sha256.clone())));
        }
        let blob = listed.and_then(super::Member::digest);
        if bytes == 0 && blob.is_some_and(|digest| path == format!("{LOST}{digest}")) {
            self.members += 1;
            self.manifest.lost_segments += 1;
            return Some((Entry::LostSegment, None));
        }
        let mut parts = self.chunks.iter_mut();
        let (part, count) = parts.find(|(part, count)| part.chunk_path(**count) == path)?;
        *count += 1;
        (bytes <= MAX_CHUNK_BYTES).then_some((Entry::Chunk(*part), None))
    }

    async fn finish(&mut self, block: &[u8]) -> Result<(), VerifyError> {
        let mut end = block.to_vec();
        let mut rest = (&mut self.input).take(TAIL_BYTES as u64);
        rest.read_to_end(&mut end).await.map_err(read_error)?;
        if end != tail(self.sum.clone()) {
            return Err(VerifyError::Digest);
        }
        if self.members < self.manifest.members.len() || self.chunks.values().any(|n| *n == 0) {
            let problem = "it has less than its manifest lists".to_owned();
            return Err(VerifyError::Inconsistent(problem));
        }
        self.manifest.damaged_objects = std::mem::take(&mut self.storage.damaged);
        Ok(())
    }

    async fn read(&mut self, bytes: usize) -> Result<Vec<u8>, VerifyError> {
        let mut piece = vec![0; bytes];
        let read = self.input.read_exact(&mut piece).await;
        read.map_err(read_error)?;
        self.sum.update(&piece);
        self.done += bytes as u64;
        Ok(piece)
    }

    /// Returns the next piece of the current member, or `None` at its end.
    pub(super) async fn content(&mut self) -> Result<Option<Bytes>, VerifyError> {
        let Some(mut open) = self.open.take() else {
            return Ok(None);
        };
        if open.left == 0 {
            self.read(padding(open.bytes)).await?;
            let is_wrong = |(listed, sum): (String, Sha256)| hex::encode(sum.finalize()) != listed;
            if open.expected.is_some_and(is_wrong) {
                let problem = format!("{} does not have its digest", open.path);
                return Err(VerifyError::Inconsistent(problem));
            }
            return Ok(None);
        }
        let bytes = usize::try_from(open.left).map_or(CHUNK_BYTES, |left| left.min(CHUNK_BYTES));
        let piece = Bytes::from(self.read(bytes).await?);
        open.left -= bytes as u64;
        if let Some((_, sum)) = &mut open.expected {
            sum.update(&piece);
        }
        if open.entry == Entry::Chunk(Part::Storage) {
            let parsed = self.storage.push(piece.clone());
            parsed.map_err(|error| VerifyError::Inconsistent(error.to_string()))?;
        }
        self.open = Some(open);
        Ok(Some(piece))
    }

    /// Returns the whole content of the current member.
    pub(super) async fn whole(&mut self) -> Result<Vec<u8>, VerifyError> {
        let mut whole = Vec::new();
        while let Some(piece) = self.content().await? {
            whole.extend_from_slice(&piece);
        }
        Ok(whole)
    }
}

/// Checks every digest in a backup. `progress` is called periodically with the number of bytes
/// checked so far and the total.
pub async fn verify(
    source: &BackupSource,
    progress: &mut (dyn FnMut(u64, u64) + Send),
) -> Result<Manifest, VerifyError> {
    let mut reader = BackupReader::open(source).await?;
    while reader.next().await?.is_some() {
        progress(reader.done, reader.length);
    }
    Ok(reader.manifest)
}

/// Returns the storage's backup that a backup of the cluster contains. It ends with a checksum of
/// its own.
pub async fn storage_part(
    source: &BackupSource,
) -> Result<BoxStream<'static, io::Result<Bytes>>, VerifyError> {
    let next = |mut reader: BackupReader| async move {
        while let Some(entry) = reader.next().await? {
            match entry {
                Entry::Metadata => {}
                Entry::Chunk(Part::Storage) => {
                    return Ok(Some((Bytes::from(reader.whole().await?), reader)));
                }
                // The storage's chunks follow the metadata directly.
                Entry::Blob(_) | Entry::LostSegment | Entry::Chunk(Part::Messages(_)) => break,
            }
        }
        Ok::<_, VerifyError>(None)
    };
    let chunks = stream::try_unfold(BackupReader::open(source).await?, next);
    Ok(chunks.map(|chunk| chunk.map_err(io::Error::other)).boxed())
}
