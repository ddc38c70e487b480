//! A reader's view of a segment: the records that its file had at one moment.

use std::fs::File;
use std::io::{self, BufReader, Seek as _, SeekFrom};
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
}

impl SegmentView {
    pub(crate) fn new(path: PathBuf, segment: &Segment) -> Self {
        Self {
            path,
            ids: Arc::clone(segment.table.ids()),
            header: segment.header,
            end: segment.end,
        }
    }

    /// Returns a scanner at the record that starts at `offset`.
    pub(crate) fn scan(&self, offset: u64) -> io::Result<Scanner> {
        let mut file = File::open(&self.path)?;
        file.seek(SeekFrom::Start(offset))?;
        let input = BufReader::with_capacity(64 * 1024, file);
        Ok(Scanner::at(input, self.header, offset..self.end))
    }
}
