//! The write-ahead journal: one file with the newest records of all groups. So a step of the writer
//! needs one write, and a second needs one sync, however many groups have events.
//!
//! The file has a segment's header, and then [`Record::Append`] records. Only recovery reads it:
//! until the bytes are in their segment's file, readers find them in the index.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, BufReader, ErrorKind, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use bytes::BytesMut;

use crate::files;
use crate::record::{Header, Record, Scanner, SegmentId, append_bytes};

/// The name of the file in the store's directory.
pub(crate) const FILE: &str = "journal";

/// The journal that is being written. Its file exists only while it has records.
#[derive(Debug)]
pub(crate) struct Journal {
    path: PathBuf,
    file: Option<File>,
    salt: u64,
    pending: BytesMut,
    free_bytes: u64,
    /// The numbers of the segments that have records here.
    segments: BTreeSet<u64>,
    is_dirty: bool,
    /// Whether the journal accepts no more records. It is replaced when all its records are durable
    /// in their segments' files.
    pub(crate) is_closed: bool,
}

impl Journal {
    pub(crate) fn new(dir: &Path, header: Header, max_bytes: u64) -> Self {
        let mut pending = BytesMut::new();
        header.put(&mut pending);
        Self {
            path: dir.join(FILE),
            file: None,
            salt: header.salt,
            free_bytes: max_bytes.saturating_sub(pending.len() as u64),
            pending,
            segments: BTreeSet::new(),
            is_dirty: false,
            is_closed: false,
        }
    }

    /// Adds bytes of a segment to the next flush. Returns false if the journal is closed or full.
    pub(crate) fn append(&mut self, segment: SegmentId, offset: u64, bytes: &[u8]) -> bool {
        let length = append_bytes(bytes.len());
        self.is_closed |= length > self.free_bytes;
        if !self.is_closed {
            self.free_bytes -= length;
            self.segments.insert(segment.seq);
            let record = Record::Append {
                segment,
                offset,
                bytes,
            };
            record.put(self.salt, &mut self.pending);
        }
        !self.is_closed
    }

    /// Closes the journal if it has records of a deleted segment, so that they leave the disk too.
    pub(crate) fn on_deleted(&mut self, seq: u64) {
        self.is_closed |= self.segments.contains(&seq);
    }

    /// Writes the added records. A failure closes the journal.
    pub(crate) fn flush(&mut self) -> io::Result<()> {
        if self.segments.is_empty() || self.pending.is_empty() {
            return Ok(());
        }
        self.write().inspect_err(|_| self.is_closed = true)
    }

    fn write(&mut self) -> io::Result<()> {
        let pending = std::mem::take(&mut self.pending);
        let file = match self.file.take() {
            Some(file) => file,
            None => {
                let file = files::create(&self.path)?;
                files::sync_folder_of(&self.path)?;
                file
            }
        };
        self.is_dirty = true;
        self.file.insert(file).write_all(&pending)
    }

    /// Makes the written records durable. A failure closes the journal.
    pub(crate) fn sync(&mut self) -> io::Result<()> {
        match &self.file {
            Some(file) if std::mem::take(&mut self.is_dirty) => {
                file.sync_data().inspect_err(|_| self.is_closed = true)
            }
            Some(_) | None => Ok(()),
        }
    }

    pub(crate) fn is_dirty(&self) -> bool {
        self.is_dirty
    }
}

/// Deletes the journal of a store, if there is one.
pub(crate) fn delete(dir: &Path) -> io::Result<()> {
    match fs::remove_file(dir.join(FILE)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

/// The writes in a journal that a crash has left: offsets and bytes, by segment.
#[derive(Debug, Default)]
pub(crate) struct JournalWrites(BTreeMap<SegmentId, Vec<(u64, Vec<u8>)>>);

impl JournalWrites {
    /// Reads a journal up to its first incomplete record.
    pub(crate) fn load(&mut self, dir: &Path) -> io::Result<()> {
        let file = match File::open(dir.join(FILE)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            file => file?,
        };
        let length = file.metadata()?.len();
        let Some(mut scanner) = Scanner::new(BufReader::new(file), length)? else {
            return Ok(());
        };
        while let Some(Record::Append {
            segment,
            offset,
            bytes,
        }) = scanner.next()?
        {
            let writes = self.0.entry(segment).or_default();
            writes.push((offset, bytes.to_vec()));
        }
        Ok(())
    }

    /// Repeats the writes to a segment. Repeating one that has reached the file changes nothing.
    pub(crate) fn replay(&self, segment: SegmentId, file: &File) -> io::Result<()> {
        let Some(writes) = self.0.get(&segment) else {
            return Ok(());
        };
        for (offset, bytes) in writes {
            file.write_all_at(bytes, *offset)?;
        }
        file.sync_data()
    }
}
