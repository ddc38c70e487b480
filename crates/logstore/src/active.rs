//! Active segments: the segments that events are still appended to. Each log group has at most one.
//! Their files are open only during a write, so that many groups need no more descriptors than one.

use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use bytes::{Bytes, BytesMut};
use hearth_core::logs::StreamName;

use crate::event::GroupKey;
use crate::files;
use crate::record::{HEADER_BYTES, Header, Record, event_bytes, stream_bytes};
use crate::store::SharedStoreState;
use crate::table::{StreamRow, StreamTable};

/// An event with its ingestion number.
#[derive(Clone, Debug)]
pub(crate) struct NumberedEvent {
    pub(crate) timestamp_ms: u64,
    pub(crate) ingested: u64,
    pub(crate) stream: StreamName,
    pub(crate) message: Bytes,
    /// The hashes of the message's ids, if its group has a filter.
    pub(crate) ids: Vec<u32>,
}

/// A segment that events are appended to. Events stay in memory until they are flushed.
#[derive(Debug)]
pub(crate) struct ActiveSegment {
    pub(crate) seq: u64,
    pub(crate) header: Header,
    path: PathBuf,
    /// The offset at which the written records end.
    end: u64,
    /// The summary of each log stream in the segment, including events that are not flushed yet.
    table: StreamTable,
    pending: BytesMut,
    /// The per-stream summaries of the events added since the last flush.
    rows: Vec<(StreamName, StreamRow)>,
    /// Whether the segment waits for a sync of its file.
    pub(crate) is_dirty: bool,
}

impl ActiveSegment {
    /// Creates a segment that has only its header.
    pub(crate) fn create(path: PathBuf, seq: u64, header: Header) -> io::Result<Self> {
        let file = files::create(&path)?;
        let mut out = BytesMut::new();
        header.put(&mut out);
        if let Err(error) = file.write_all_at(&out, 0) {
            // Harmless: The write's error is returned. The removal only frees space on a full disk.
            let _ = std::fs::remove_file(&path);
            return Err(error);
        }
        Ok(Self {
            seq,
            header,
            path,
            end: HEADER_BYTES,
            table: StreamTable::default(),
            pending: BytesMut::new(),
            rows: Vec::new(),
            is_dirty: true,
        })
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
        event.ids.iter().for_each(|hash| self.table.add_id(*hash));
        match self.rows.last_mut() {
            Some((last, known)) if *last == event.stream => known.add(&row),
            _ => self.rows.push((event.stream.clone(), row)),
        }
    }

    /// Writes the pending events to the file, and updates the index. After a failure the pending
    /// events are dropped, and the next write overwrites any part of them.
    pub(crate) fn flush(&mut self, key: &GroupKey, shared: &SharedStoreState) -> io::Result<()> {
        let (seq, end) = (self.seq, self.put_end());
        let pending = std::mem::take(&mut self.pending);
        let rows = std::mem::take(&mut self.rows);
        let file = files::reopen(&self.path);
        if let Err(error) = file.and_then(|file| file.write_all_at(&pending, self.end)) {
            let known = shared.index().segment(key, seq).map(|s| s.table.clone());
            self.table = known.unwrap_or_default();
            return Err(error);
        }
        (self.end, self.is_dirty) = (end, true);
        shared.index().grow(key, seq, end, &rows, self.table.ids());
        Ok(())
    }

    /// Makes all flushed records durable.
    pub(crate) fn sync(&mut self) -> io::Result<()> {
        files::reopen(&self.path)?.sync_data()?;
        self.is_dirty = false;
        Ok(())
    }

    /// Writes the footer. Nothing is appended afterwards.
    pub(crate) fn seal(self) -> io::Result<()> {
        let file = files::reopen(&self.path)?;
        files::seal(&file, &self.path, self.header.salt, self.end, &self.table)
    }
}
