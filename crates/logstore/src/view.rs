//! A reader's view of a segment: the records in its file, followed by those in memory.

use std::fs::File;
use std::io::{self, BufReader, Read, Seek as _, SeekFrom};
use std::path::PathBuf;
use std::sync::Arc;

use crate::index::Segment;
use crate::record::{Header, Scanner};

/// The records that a segment had when the view was created.
#[derive(Debug)]
pub(crate) struct SegmentView {
    pub(crate) path: PathBuf,
    /// The hashes of [`crate::id_filter`].
    pub(crate) ids: Arc<Vec<u32>>,
    header: Header,
    end: u64,
    buffer: Arc<Vec<u8>>,
}

impl SegmentView {
    pub(crate) fn new(path: PathBuf, segment: &Segment) -> Self {
        Self {
            path,
            ids: Arc::clone(segment.table.ids()),
            header: segment.header,
            end: segment.end,
            buffer: Arc::clone(&segment.buffer),
        }
    }

    /// Returns a scanner at the record that starts at `offset`. The file is opened only if needed.
    pub(crate) fn scan(&self, offset: u64) -> io::Result<Scanner<impl Read>> {
        let file_end = self.end - self.buffer.len() as u64;
        let input: Box<dyn Read> = if let Some(skipped) = offset.checked_sub(file_end) {
            let skipped = usize::try_from(skipped).unwrap_or(usize::MAX);
            Box::new(self.buffer.get(skipped..).unwrap_or_default())
        } else {
            let mut file = File::open(&self.path)?;
            file.seek(SeekFrom::Start(offset))?;
            let both = file.take(file_end - offset).chain(self.buffer.as_slice());
            Box::new(BufReader::with_capacity(64 * 1024, both))
        };
        Ok(Scanner::at(input, self.header, offset..self.end))
    }
}
