//! The message log in a backup: the snapshot of each Raft group, in chunks that are encrypted one by
//! one.

use std::fs::File;
use std::io::{self, BufReader, Cursor, Read, Write};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt as _, future, stream};
use hearth_node::blocking;
use hearth_node::credentials::Vault;
use hearth_node::random::SharedRandom;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::stream::ChunkStream;
use super::{BackupError, MessageGroupInfo, PART_CHUNK_BYTES, RestoreError};
use crate::messages::log::MessageGroup;
use crate::raft;
use crate::raft::storage::Storage;

/// A function that writes a frozen group. It blocks.
type WriteGroupFn = Box<dyn FnOnce(&mut dyn Write) -> io::Result<()> + Send>;

/// Freezes a group. `index` is the result of a read barrier before the call.
pub(crate) fn freeze(group: &MessageGroup, index: u64) -> (MessageGroupInfo, WriteGroupFn) {
    let term = group.consensus.leadership().term;
    group.consensus.read_blocking(|machine| {
        let (totals, frozen) = (machine.group().totals(), machine.begin_export());
        let in_flight = machine
            .group()
            .stats()
            .iter()
            .map(|one| one.in_flight)
            .sum();
        let info = MessageGroupInfo {
            index,
            term,
            waiting: ((totals.queued + totals.leased) as u64).saturating_sub(in_flight),
            in_flight,
            failed: totals.failed as u64,
        };
        let write: WriteGroupFn = Box::new(move |out| frozen?.write_to(out));
        (info, write)
    })
}

/// Creates the Raft directory of a group from its snapshot. Blocks.
pub(super) fn seed(
    storage: Arc<dyn Storage>,
    dir: &Path,
    seed: raft::Seed,
    snapshot: &mut dyn Read,
) -> Result<(), RestoreError> {
    let state = crate::messages::transfer::seed(Arc::clone(&storage), dir, snapshot);
    let state = state.map_err(super::restore::failed(dir))?.into();
    raft::seed(&*storage, dir, &raft::Seed { state, ..seed }).map_err(RestoreError::Seed)
}

/// Encrypts or decrypts the chunks of one group, in their order.
pub(crate) struct ChunkCipher {
    /// `None`: the backup is not encrypted.
    vault: Option<Arc<Vault>>,
    /// The encryption context. It binds the chunks to their backup and group.
    purpose: String,
    count: u64,
}

impl ChunkCipher {
    pub(crate) fn new(vault: Option<Arc<Vault>>, backup_id: &str, group: usize) -> Self {
        Self {
            vault,
            purpose: format!("backup\n{backup_id}\nmessages\n{group}"),
            count: 0,
        }
    }

    fn next_purpose(&mut self) -> String {
        self.count += 1;
        format!("{}\n{}", self.purpose, self.count)
    }

    fn encrypt(&mut self, plain: &[u8], random: &SharedRandom) -> Option<Bytes> {
        let purpose = self.next_purpose();
        match &self.vault {
            Some(vault) => vault.encrypt(&purpose, plain, random).map(Bytes::from),
            None => Some(Bytes::copy_from_slice(plain)),
        }
    }

    fn decrypt(&mut self, chunk: Vec<u8>) -> Option<Vec<u8>> {
        let purpose = self.next_purpose();
        match &self.vault {
            Some(vault) => vault.open(&purpose, std::str::from_utf8(&chunk).ok()?),
            None => Some(chunk),
        }
    }
}

/// Returns the chunks of a frozen group. A blocking thread writes them as fast as they are read.
pub(crate) fn chunks(
    write: WriteGroupFn,
    cipher: ChunkCipher,
    random: SharedRandom,
) -> ChunkStream {
    let (sender, receiver) = mpsc::channel(2);
    let writing = blocking::run(move || {
        let mut out = ChunkWriter {
            buffer: Vec::new(),
            cipher,
            random,
            sender,
        };
        write(&mut out).and_then(|()| out.send())
    });
    let failure = stream::once(writing).filter_map(|written| {
        let written = written.unwrap_or_else(|error| Err(io::Error::other(error)));
        future::ready(written.err().map(|error| Err(BackupError::Messages(error))))
    });
    stream::select(ReceiverStream::new(receiver).map(Ok), failure).boxed()
}

struct ChunkWriter {
    buffer: Vec<u8>,
    cipher: ChunkCipher,
    random: SharedRandom,
    sender: mpsc::Sender<Bytes>,
}

impl ChunkWriter {
    fn send(&mut self) -> io::Result<()> {
        let chunk = self.cipher.encrypt(&self.buffer, &self.random);
        let chunk = chunk.ok_or_else(|| io::Error::other("a chunk cannot be encrypted"))?;
        self.buffer.clear();
        let sent = self.sender.blocking_send(chunk);
        sent.map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.buffer.len() == PART_CHUNK_BYTES {
            self.send()?;
        }
        let taken = bytes.len().min(PART_CHUNK_BYTES - self.buffer.len());
        self.buffer.extend_from_slice(&bytes[..taken]);
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Reads a group's snapshot from the file that a restore has left. That file has each chunk after
/// its length, which is a big-endian `u32`.
pub(super) struct ChunkReader {
    file: BufReader<File>,
    cipher: ChunkCipher,
    chunk: Cursor<Vec<u8>>,
}

impl ChunkReader {
    pub(super) fn open(path: &Path, cipher: ChunkCipher) -> io::Result<Self> {
        Ok(Self {
            file: BufReader::new(File::open(path)?),
            cipher,
            chunk: Cursor::default(),
        })
    }
}

impl Read for ChunkReader {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        loop {
            let read = self.chunk.read(out)?;
            if read > 0 || out.is_empty() || io::BufRead::fill_buf(&mut self.file)?.is_empty() {
                return Ok(read);
            }
            let (mut length, mut chunk) = ([0; 4], Vec::new());
            self.file.read_exact(&mut length)?;
            let mut content = self.file.by_ref().take(u32::from_be_bytes(length).into());
            content.read_to_end(&mut chunk)?;
            let plain = self.cipher.decrypt(chunk);
            let plain = plain.ok_or_else(|| io::Error::other("messages cannot be decrypted"))?;
            self.chunk = Cursor::new(plain);
        }
    }
}
