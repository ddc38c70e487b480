//! A segment's stream table: the counts and time range of each log stream, without the events. It
//! is stored in the segment's footer and kept in the in-memory index. The hashes of the segment's
//! ids follow the rows, if there are any.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{BufMut, BytesMut};
use hearth_core::logs::StreamName;

use crate::id_filter::HASH_BYTES;
use crate::record::{FRAME_BYTES, TRAILER_BYTES, take};

/// The maximum size of a table, roughly: see `StoreOptions::table_bytes`.
pub(crate) const TABLE_MAX_BYTES: u64 = 1 << 20;
/// The encoded length of a table row, excluding the stream name.
const ROW_BYTES: u64 = 46;
/// The estimated memory for a row in addition to its bytes on disk: tree nodes, and the name's
/// allocation.
const ROW_MEMORY_BYTES: u64 = 64;
/// The estimated memory for a segment in addition to its table, in bytes.
const SEGMENT_MEMORY_BYTES: u64 = 256;
/// The bytes before the hashes of ids. No row starts with them.
pub(crate) const IDS_MARKER: [u8; 4] = [0xff; 4];

/// A summary of a stream's events in one segment or in several.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StreamRow {
    /// The number by which the segment's records refer to the stream.
    pub(crate) number: u32,
    pub(crate) first_ms: u64,
    pub(crate) last_ms: u64,
    /// The largest ingestion number.
    pub(crate) last_ingested: u64,
    pub(crate) events: u64,
    /// The bytes of the messages.
    pub(crate) bytes: u64,
}

impl StreamRow {
    fn new(number: u32) -> Self {
        Self {
            number,
            first_ms: u64::MAX,
            last_ms: 0,
            last_ingested: 0,
            events: 0,
            bytes: 0,
        }
    }

    /// Returns a row that summarizes a single event.
    pub(crate) fn from_event(
        number: u32,
        timestamp_ms: u64,
        ingested: u64,
        message: usize,
    ) -> Self {
        Self {
            number,
            first_ms: timestamp_ms,
            last_ms: timestamp_ms,
            last_ingested: ingested,
            events: 1,
            bytes: message as u64,
        }
    }

    /// Adds the summary of other events.
    pub(crate) fn add(&mut self, other: &Self) {
        self.first_ms = self.first_ms.min(other.first_ms);
        self.last_ms = self.last_ms.max(other.last_ms);
        self.last_ingested = self.last_ingested.max(other.last_ingested);
        self.events += other.events;
        self.bytes += other.bytes;
    }
}

/// The summary of each log stream in a segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StreamTable {
    rows: BTreeMap<StreamName, StreamRow>,
    /// The sum of all rows.
    total: StreamRow,
    /// The hashes of [`crate::id_filter`], which readers share.
    ids: Arc<Vec<u32>>,
    /// The length of the encoded table.
    bytes: u64,
}

impl Default for StreamTable {
    fn default() -> Self {
        Self {
            rows: BTreeMap::new(),
            total: StreamRow::new(0),
            ids: Arc::default(),
            bytes: 0,
        }
    }
}

impl StreamTable {
    pub(crate) fn rows(&self) -> impl Iterator<Item = (&StreamName, &StreamRow)> {
        self.rows.iter()
    }

    /// Returns the summary of all events.
    pub(crate) fn total(&self) -> &StreamRow {
        &self.total
    }

    /// Returns the length of the encoded table.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the table's estimated memory, in bytes.
    pub(crate) fn memory_bytes(&self) -> u64 {
        Self::memory_bytes_of(self.rows.len(), self.bytes)
    }

    /// Returns the estimated memory, in bytes, of a table that has `rows` rows and an encoded
    /// length of `bytes`.
    pub(crate) fn memory_bytes_of(rows: usize, bytes: u64) -> u64 {
        SEGMENT_MEMORY_BYTES + bytes + rows as u64 * ROW_MEMORY_BYTES
    }

    /// Returns the number of a stream, and whether the stream is new.
    pub(crate) fn number_of(&self, stream: &StreamName) -> (u32, bool) {
        match self.rows.get(stream) {
            Some(row) => (row.number, false),
            None => (u32::try_from(self.rows.len()).unwrap_or(u32::MAX), true),
        }
    }

    /// Adds the summary of events of a stream.
    pub(crate) fn add(&mut self, stream: &StreamName, row: &StreamRow) {
        self.total.add(row);
        if let Some(known) = self.rows.get_mut(stream) {
            known.add(row);
        } else {
            self.bytes += row_bytes(stream);
            self.rows.insert(stream.clone(), *row);
        }
    }

    pub(crate) fn ids(&self) -> &Arc<Vec<u32>> {
        &self.ids
    }

    pub(crate) fn add_id(&mut self, hash: u32) {
        if self.ids.is_empty() {
            self.bytes += IDS_MARKER.len() as u64;
        }
        self.bytes += HASH_BYTES;
        Arc::make_mut(&mut self.ids).push(hash);
    }

    pub(crate) fn encode(&self) -> BytesMut {
        let mut out = BytesMut::new();
        for (stream, row) in &self.rows {
            out.put_u32(row.number);
            out.put_u64(row.first_ms);
            out.put_u64(row.last_ms);
            out.put_u64(row.last_ingested);
            out.put_u64(row.events);
            out.put_u64(row.bytes);
            out.put_u16(u16::try_from(stream.as_str().len()).expect("names have 512 characters"));
            out.put_slice(stream.as_str().as_bytes());
        }
        if !self.ids.is_empty() {
            out.put_slice(&IDS_MARKER);
            self.ids.iter().for_each(|hash| out.put_u32(*hash));
        }
        out
    }

    pub(crate) fn decode(mut bytes: &[u8]) -> Option<Self> {
        let (mut table, rest) = (Self::default(), &mut bytes);
        while !rest.is_empty() {
            if let Some(ids) = rest.strip_prefix(&IDS_MARKER) {
                let (hashes, left) = ids.as_chunks();
                for hash in hashes {
                    table.add_id(u32::from_be_bytes(*hash));
                }
                return left.is_empty().then_some(table);
            }
            let row = StreamRow {
                number: u32::try_from(take(rest, 4)?).ok()?,
                first_ms: take(rest, 8)?,
                last_ms: take(rest, 8)?,
                last_ingested: take(rest, 8)?,
                events: take(rest, 8)?,
                bytes: take(rest, 8)?,
            };
            let length = usize::try_from(take(rest, 2)?).ok()?;
            let (name, left) = rest.split_at_checked(length)?;
            let name = str::from_utf8(name).ok()?;
            table.add(&name.parse().ok()?, &row);
            *rest = left;
        }
        Some(table)
    }

    /// Returns the length of the footer and trailer of a segment with this table.
    pub(crate) fn footer_bytes(&self) -> u64 {
        FOOTER_BYTES + self.bytes
    }
}

/// The combined length of a footer with an empty stream table and the trailer.
pub(crate) const FOOTER_BYTES: u64 = FRAME_BYTES + 1 + TRAILER_BYTES;

/// Returns the length of a stream's row.
pub(crate) fn row_bytes(stream: &StreamName) -> u64 {
    ROW_BYTES + stream.as_str().len() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_is_read_as_it_was_written() {
        let mut table = StreamTable::default();
        let name = |name: &str| name.parse::<StreamName>().unwrap();
        assert_eq!(table.number_of(&name("a")), (0, true));
        table.add(&name("a"), &StreamRow::from_event(0, 5, 100, 3));
        assert_eq!(table.number_of(&name("é")), (1, true));
        table.add(&name("é"), &StreamRow::from_event(1, 9, 101, 4));
        table.add(&name("a"), &StreamRow::from_event(0, 2, 102, 1));
        assert_eq!(table.number_of(&name("a")), (0, false));
        let total = table.total();
        assert_eq!((total.first_ms, total.last_ms), (2, 9));
        assert_eq!(
            (total.events, total.bytes, total.last_ingested),
            (3, 8, 102)
        );
        let encoded = table.encode();
        assert_eq!(encoded.len() as u64, table.bytes());
        assert_eq!(StreamTable::decode(&encoded), Some(table));
        for cut in 1..encoded.len() {
            // Truncating after a complete row leaves a smaller table that is valid.
            let is_row = cut as u64 == row_bytes(&name("a"));
            assert_eq!(StreamTable::decode(&encoded[..cut]).is_some(), is_row);
        }
    }
}
