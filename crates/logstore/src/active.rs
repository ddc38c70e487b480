//! Active segments: the segments that events are still appended to. Each log group has at most one.
//! Only some active segments keep their file open, because the number of open files is limited.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use bytes::{Bytes, BytesMut};
use hearth_core::logs::StreamName;

use crate::files;
use crate::record::{HEADER_BYTES, Header, Record, event_bytes, stream_bytes};
use crate::table::{StreamRow, StreamTable};

/// An event with its ingestion number.
#[derive(Clone, Debug)]
pub(crate) struct NumberedEvent {
    pub(crate) timestamp_ms: u64,
    pub(crate) ingested: u64,
    pub(crate) stream: StreamName,
    pub(crate) message: Bytes,
}

/// A segment that events are appended to. Events stay in memory until they are flushed.
#[derive(Debug)]
pub(crate) struct ActiveSegment {
    pub(crate) seq: u64,
    pub(crate) header: Header,
    path: PathBuf,
    file: Option<File>,
    /// The offset at which the written records end.
    end: u64,
    /// The summary of each log stream in the segment, including events that are not flushed yet.
    table: StreamTable,
    pending: BytesMut,
    /// The per-stream summaries of the events added since the last flush.
    rows: Vec<(StreamName, StreamRow)>,
    /// Whether there is written data that is not durable yet.
    pub(crate) is_dirty: bool,
    /// The value of the writer's use counter when this segment was last used. It identifies the
    /// least recently used file.
    pub(crate) used: u64,
}

impl ActiveSegment {
    /// Creates a segment that has only its header.
    pub(crate) fn create(path: PathBuf, seq: u64, header: Header) -> io::Result<Self> {
        let file = files::create(&path)?;
        let mut out = BytesMut::new();
        header.put(&mut out);
        if let Err(error) = file.write_all_at(&out, 0) {
            // Remove the partial file, so that it does not use space if the disk is full.
            let _ = std::fs::remove_file(&path);
            return Err(error);
        }
        Ok(Self {
            seq,
            header,
            path,
            file: Some(file),
            end: HEADER_BYTES,
            table: StreamTable::default(),
            pending: BytesMut::new(),
            rows: Vec::new(),
            is_dirty: true,
            used: 0,
        })
    }

    pub(crate) fn has_file(&self) -> bool {
        self.file.is_some()
    }

    /// Returns the offset at which the records will end after the next flush.
    pub(crate) fn put_end(&self) -> u64 {
        self.end + self.pending.len() as u64
    }

    /// Returns the bytes that are not written yet.
    pub(crate) fn pending_bytes(&self) -> u64 {
        self.pending.len() as u64
    }

    pub(crate) fn table(&self) -> &StreamTable {
        &self.table
    }

    /// Returns the number of a log stream in this segment, and whether the stream is new. The
    /// previous event's stream is checked first, because consecutive events mostly belong to the
    /// same stream.
    fn number_of(&self, stream: &StreamName) -> (u32, bool) {
        match self.rows.last() {
            Some((last, row)) if last == stream => (row.number, false),
            _ => self.table.number_of(stream),
        }
    }

    /// Returns the number of bytes that an event will add.
    pub(crate) fn bytes_of(&self, event: &NumberedEvent) -> u64 {
        let (_, is_new) = self.number_of(&event.stream);
        let stream = if is_new {
            stream_bytes(event.stream.as_str())
        } else {
            0
        };
        stream + event_bytes(event.message.len())
    }

    /// Adds an event to the next flush.
    pub(crate) fn put(&mut self, event: &NumberedEvent) {
        let (number, is_new) = self.number_of(&event.stream);
        if is_new {
            let name = event.stream.as_str();
            Record::Stream { number, name }.put(self.header.salt, &mut self.pending);
        }
        let record = Record::Event {
            timestamp_ms: event.timestamp_ms,
            ingested: event.ingested,
            stream: number,
            message: &event.message,
        };
        record.put(self.header.salt, &mut self.pending);
        let length = event.message.len();
        let row = StreamRow::from_event(number, event.timestamp_ms, event.ingested, length);
        self.table.add(&event.stream, &row);
        match self.rows.last_mut() {
            Some((last, known)) if *last == event.stream => known.add(&row),
            _ => self.rows.push((event.stream.clone(), row)),
        }
    }

    fn file(&mut self) -> io::Result<&File> {
        let file = match self.file.take() {
            Some(file) => file,
            None => files::reopen(&self.path)?,
        };
        Ok(self.file.insert(file))
    }

    /// Writes the pending events. Returns the new end of the records, and the changes of the
    /// streams.
    pub(crate) fn flush(&mut self) -> io::Result<(u64, Vec<(StreamName, StreamRow)>)> {
        let (pending, end) = (std::mem::take(&mut self.pending), self.end);
        self.file()?.write_all_at(&pending, end)?;
        self.end += pending.len() as u64;
        self.is_dirty = true;
        Ok((self.end, std::mem::take(&mut self.rows)))
    }

    /// Cleans up after a failed flush: drops the pending events, and resets the stream table to
    /// `table`, which describes the written events.
    ///
    /// The next flush overwrites any partial data past the end. The file is closed here and
    /// reopened by that flush, because it may not be counted against the limit of open files.
    pub(crate) fn roll_back(&mut self, table: StreamTable) {
        self.drop_file();
        self.pending.clear();
        self.rows.clear();
        self.table = table;
    }

    /// Makes the written data durable.
    pub(crate) fn sync(&mut self) -> io::Result<()> {
        if self.is_dirty {
            self.file()?.sync_data()?;
            self.is_dirty = false;
        }
        Ok(())
    }

    /// Closes the file descriptor. The segment stays active, and events can still be appended to
    /// it.
    pub(crate) fn drop_file(&mut self) {
        self.file = None;
    }

    /// Writes the footer. Nothing is appended afterwards.
    pub(crate) fn seal(mut self) -> io::Result<()> {
        let (salt, end) = (self.header.salt, self.end);
        let path = self.path.clone();
        self.file()?;
        let file = self.file.as_ref().expect("it was opened");
        files::seal(file, &path, salt, end, &self.table)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_file_stays_open_after_a_failure_and_the_next_flush_opens_it() {
        let dir = tempfile::tempdir().unwrap();
        let header = Header {
            opened_ms: 1,
            salt: 2,
        };
        let mut active = ActiveSegment::create(dir.path().join("segment"), 1, header).unwrap();
        active.roll_back(StreamTable::default());
        assert!(!active.has_file());
        active.flush().unwrap();
        assert!(active.has_file());
    }
}
