//! The format of the segments that workers upload to the blob store: logs, metrics and usage.
//!
//! ```text
//! segment = "HSEG0001" length:u32 index body      length of index, big endian
//! index   = zlib(protobuf of SegmentIndex)
//! body    = zlib(protobuf of Body)
//! ```
//!
//! A segment is a set of records. Two records with the same key and `RecordId` are versions of
//! one record, and the higher version wins. So segments can be uploaded twice and merged in any
//! order, and the result is the same.

use std::collections::BTreeMap;
use std::io::{self, Read as _, Write as _};

use bytes::Bytes;
use flate2::Compression;
use flate2::read::ZlibDecoder;
use flate2::write::ZlibEncoder;
use hearth_core::logs::records::RecordGroup;
use hearth_core::metrics::Stats;
use hearth_core::usage::{DAY_S, HOUR_S, KEEP_HOURS_S};
use prost::Message;

use crate::event::{StoredEvent, number_ms};
use crate::id_filter::{has_id_filter, id_hashes};
use crate::page::EventPosition;

const MAGIC: &[u8; 8] = b"HSEG0001";
const HEADER_BYTES: usize = MAGIC.len() + 4;
/// The uncompressed size at which a segment is full.
pub const FULL_BYTES: u64 = 4 << 20;
/// The maximum size of a segment, compressed or not.
pub const MAX_BYTES: usize = 32 << 20;
/// The bytes that a record counts in addition to its key, label and value.
const RECORD_OVERHEAD_BYTES: usize = 48;
/// The aggregation periods of usage and their retention times, in seconds. Cost Explorer shows 13
/// months.
pub const USAGE_STEPS: [(u64, u64); 2] = [(HOUR_S, KEEP_HOURS_S), (DAY_S, 400 * DAY_S)];

/// The type of the records in a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SegmentKind {
    /// The key is the log group, and the label is the stream.
    Logs,
    /// The key is that of the metric, and the label is the unit.
    Metrics,
    /// The key is the aggregation period in seconds, and the label has the item and the resource.
    Usage,
    /// The events of [`RecordGroup::Failures`], in the form of logs.
    Failures,
    /// The events of the other internal groups, in the form of logs.
    Records,
}

impl SegmentKind {
    /// All kinds, the most important first.
    pub const ALL: [Self; 5] = [
        Self::Usage,
        Self::Metrics,
        Self::Logs,
        Self::Failures,
        Self::Records,
    ];

    /// Returns the kind of the segments that have the events of a log group.
    pub fn for_group(group: &str) -> Self {
        match RecordGroup::from_name(group) {
            None => Self::Logs,
            Some(RecordGroup::Failures) => Self::Failures,
            Some(_) => Self::Records,
        }
    }

    /// Whether the records are log events, and not running totals.
    pub fn has_events(self) -> bool {
        matches!(self, Self::Logs | Self::Failures | Self::Records)
    }

    /// Returns the name in requests.
    pub fn name(self) -> &'static str {
        match self {
            Self::Logs => "logs",
            Self::Metrics => "metrics",
            Self::Usage => "usage",
            Self::Failures => "failures",
            Self::Records => "records",
        }
    }
}

/// A log event, or the running total of one worker for a metric or billable item in one period.
#[derive(Clone, PartialEq, Message)]
pub struct SegmentRecord {
    /// The time of the event, or the start of the period.
    #[prost(uint64, tag = "1")]
    pub at_ms: u64,
    /// The ingestion number of a log event, and otherwise 0.
    #[prost(uint64, tag = "2")]
    pub sequence: u64,
    /// The worker's node id for a log event, and otherwise the id of its database.
    #[prost(uint64, tag = "3")]
    pub source: u64,
    #[prost(string, tag = "4")]
    pub label: String,
    /// A number that grows with a total. For usage, it is the amount.
    #[prost(uint64, tag = "5")]
    pub version: u64,
    #[prost(bytes = "bytes", tag = "6")]
    pub value: Bytes,
}

/// The identity and order of the records of one key: time, sequence, source and label.
type RecordId = (u64, u64, u64, String);

impl SegmentRecord {
    /// Returns the record of a log event.
    pub fn from_event(event: StoredEvent) -> Self {
        Self {
            at_ms: event.at.timestamp_ms(),
            sequence: event.at.ingested(),
            source: event.at.source().into(),
            label: event.stream.into(),
            version: 0,
            value: event.message,
        }
    }

    /// Returns the record of all values that a worker has for a metric at a time.
    pub fn from_stats(source: u64, unit: String, at_s: u64, stats: &Stats) -> Self {
        Self {
            at_ms: at_s.saturating_mul(1_000),
            sequence: 0,
            source,
            label: unit,
            // The bits of positive floating-point numbers sort as the numbers do.
            version: stats.count.to_bits(),
            value: serde_json::to_vec(stats)
                .expect("statistics are only numbers")
                .into(),
        }
    }

    /// Returns the position of a log event.
    pub fn position(&self) -> EventPosition {
        let source = u32::try_from(self.source).unwrap_or(u32::MAX);
        EventPosition::new(self.at_ms, self.sequence, source)
    }

    /// Returns the time at which a log event arrived.
    pub fn ingested_ms(&self) -> u64 {
        number_ms(self.sequence)
    }

    /// Returns the size that the record adds to a segment. The key counts each time, because the
    /// index may repeat it for each record.
    pub fn bytes(&self, key: &str) -> u64 {
        (RECORD_OVERHEAD_BYTES + key.len() + self.label.len() + self.value.len()) as u64
    }
}

/// A summary of a segment's records with one key and label.
#[derive(Clone, PartialEq, Message)]
pub struct IndexEntry {
    #[prost(string, tag = "1")]
    pub key: String,
    #[prost(string, tag = "2")]
    pub label: String,
    #[prost(uint64, tag = "3")]
    pub first_ms: u64,
    #[prost(uint64, tag = "4")]
    pub last_ms: u64,
    #[prost(uint64, tag = "5")]
    pub first_ingested_ms: u64,
    #[prost(uint64, tag = "6")]
    pub last_ingested_ms: u64,
    /// The sum of [`SegmentRecord::bytes`].
    #[prost(uint64, tag = "7")]
    pub bytes: u64,
    /// The size of the values alone.
    #[prost(uint64, tag = "8")]
    pub value_bytes: u64,
    /// The hashes of the ids in the values, for [`crate::TextSearch::may_match`].
    #[prost(fixed32, repeated, tag = "9")]
    pub ids: Vec<u32>,
}

/// The index at the start of a segment. Listings need nothing else.
#[derive(Clone, PartialEq, Message)]
pub struct SegmentIndex {
    /// The entries, sorted by key and label.
    #[prost(message, repeated, tag = "1")]
    pub entries: Vec<IndexEntry>,
    /// The sources of the records.
    #[prost(uint64, repeated, tag = "2")]
    pub sources: Vec<u64>,
}

#[derive(Clone, PartialEq, Message)]
struct Body {
    #[prost(message, repeated, tag = "1")]
    blocks: Vec<Block>,
}

/// The records of one key. They are encoded separately, so that readers of other keys skip them.
#[derive(Clone, PartialEq, Message)]
struct Block {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(bytes = "bytes", repeated, tag = "2")]
    records: Vec<Bytes>,
}

fn damaged() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "the segment is damaged")
}

fn compress(message: &impl Message) -> Vec<u8> {
    let mut encoder = ZlibEncoder::new(Vec::new(), Compression::fast());
    let written = encoder.write_all(&message.encode_to_vec());
    let compressed = written.and_then(|()| encoder.finish());
    compressed.expect("writes to a vector do not fail")
}

fn decompress<T: Message + Default>(bytes: &[u8]) -> io::Result<T> {
    let mut plain = Vec::new();
    let mut limited = ZlibDecoder::new(bytes).take(MAX_BYTES as u64 + 1);
    if limited.read_to_end(&mut plain)? > MAX_BYTES {
        return Err(damaged());
    }
    T::decode(Bytes::from(plain)).map_err(|_| damaged())
}

/// Returns the offset at which the index ends, if `start` begins with a complete header.
pub fn index_end(start: &[u8]) -> Option<usize> {
    let length = u32::from_be_bytes(*start.strip_prefix(MAGIC)?.first_chunk()?);
    HEADER_BYTES.checked_add(usize::try_from(length).ok()?)
}

impl SegmentIndex {
    /// Reads the index from the start of a segment.
    ///
    /// # Errors
    /// The index is damaged or incomplete.
    pub fn decode_from(start: &[u8]) -> io::Result<Self> {
        let index = index_end(start).and_then(|end| start.get(HEADER_BYTES..end));
        decompress(index.ok_or_else(damaged)?)
    }

    /// Returns the entries of a key.
    pub fn entries_of<'a>(&'a self, key: &'a str) -> impl Iterator<Item = &'a IndexEntry> {
        let first = self.entries.partition_point(|one| one.key.as_str() < key);
        let entries = self.entries[first..].iter();
        entries.take_while(move |entry| entry.key == key)
    }
}

/// The records of a segment, in memory.
#[derive(Debug, Default, PartialEq)]
pub struct Segment {
    keys: BTreeMap<String, BTreeMap<RecordId, SegmentRecord>>,
}

impl Segment {
    /// Adds a record, unless the segment has the same version of it or a higher one.
    pub fn add(&mut self, key: &str, record: SegmentRecord) {
        let records = self.keys.entry(key.to_owned()).or_default();
        let label = record.label.clone();
        let id = (record.at_ms, record.sequence, record.source, label);
        let known = records.get(&id);
        if known.is_none_or(|known| known.version < record.version) {
            records.insert(id, record);
        }
    }

    /// Adds those records of an encoded segment that both filters accept.
    ///
    /// # Errors
    /// The segment is damaged.
    pub fn add_encoded(
        &mut self,
        encoded: &[u8],
        wants_key: impl Fn(&str) -> bool,
        wants: impl Fn(&str, &SegmentRecord) -> bool,
    ) -> io::Result<()> {
        let body = index_end(encoded).and_then(|end| encoded.get(end..));
        let body: Body = decompress(body.ok_or_else(damaged)?)?;
        for block in body.blocks.into_iter().filter(|one| wants_key(&one.key)) {
            for record in block.records {
                // Decoding from a slice copies the value, so that a record does not keep the whole
                // body in memory.
                let record = SegmentRecord::decode(&record[..]).map_err(|_| damaged())?;
                if wants(&block.key, &record) {
                    self.add(&block.key, record);
                }
            }
        }
        Ok(())
    }

    /// Returns the number of records.
    pub fn len(&self) -> usize {
        self.keys.values().map(BTreeMap::len).sum()
    }

    /// Whether the segment has no records.
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Returns the records with their keys, sorted by key and time.
    pub fn records(&self) -> impl Iterator<Item = (&str, &SegmentRecord)> {
        let keys = self.keys.iter();
        keys.flat_map(|(key, records)| records.values().map(|record| (key.as_str(), record)))
    }

    fn index(&self) -> SegmentIndex {
        let mut entries: BTreeMap<(&str, &str), IndexEntry> = BTreeMap::new();
        let mut sources = std::collections::BTreeSet::new();
        for (key, record) in self.records() {
            let entry = entries.entry((key, &record.label));
            let entry = entry.or_insert_with(|| IndexEntry {
                key: key.to_owned(),
                label: record.label.clone(),
                first_ms: record.at_ms,
                first_ingested_ms: u64::MAX,
                ..IndexEntry::default()
            });
            entry.last_ms = record.at_ms;
            entry.first_ingested_ms = entry.first_ingested_ms.min(record.ingested_ms());
            entry.last_ingested_ms = entry.last_ingested_ms.max(record.ingested_ms());
            entry.bytes += record.bytes(key);
            entry.value_bytes += record.value.len() as u64;
            if has_id_filter(key) {
                entry.ids.extend(id_hashes(&record.value));
            }
            sources.insert(record.source);
        }
        SegmentIndex {
            entries: entries.into_values().collect(),
            sources: sources.into_iter().collect(),
        }
    }

    /// Returns the bytes to store. The same records always give the same bytes.
    pub fn encode(&self) -> Bytes {
        let encode = |record: &SegmentRecord| Bytes::from(record.encode_to_vec());
        let blocks = self.keys.iter().map(|(key, records)| Block {
            key: key.clone(),
            records: records.values().map(encode).collect(),
        });
        let body = compress(&Body {
            blocks: blocks.collect(),
        });
        let index = compress(&self.index());
        let length = u32::try_from(index.len()).unwrap_or(u32::MAX).to_be_bytes();
        [&MAGIC[..], &length, &index, &body].concat().into()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn segment(records: &[(u8, u64, u64)]) -> Segment {
        let mut segment = Segment::default();
        for (key, at_ms, version) in records {
            let record = SegmentRecord {
                at_ms: *at_ms,
                version: *version,
                value: version.to_string().into(),
                ..SegmentRecord::default()
            };
            segment.add(&key.to_string(), record);
        }
        segment
    }

    proptest! {
        #[test]
        fn merging_in_any_order_and_twice_gives_the_same_segment(
            records in prop::collection::vec((0_u8..3, 0_u64..4, 0_u64..9), 0..30),
            at in 0_usize..30,
        ) {
            let (one, other) = records.split_at(at.min(records.len()));
            let mut merged = Segment::default();
            for part in [other, one, other] {
                merged.add_encoded(&segment(part).encode(), |_| true, |_, _| true).unwrap();
            }
            prop_assert_eq!(merged.encode(), segment(&records).encode());
        }
    }

    #[test]
    fn the_index_tells_which_ids_the_records_lack() {
        let id = |last: u8| format!("1-5759e988-bd862e3fe1b{last}46a994272793");
        let (mut segment, mut record) = (Segment::default(), SegmentRecord::default());
        record.value = id(1).into();
        segment.add(RecordGroup::Spans.name().as_str(), record);
        let index = SegmentIndex::decode_from(&segment.encode()).unwrap();
        let may_match =
            |any_of: &[String]| crate::TextSearch::new(any_of).may_match(&index.entries[0].ids);
        assert!(may_match(&[id(2), id(1)]) && may_match(&["text".into()]) && may_match(&[]));
        assert!(!may_match(&[id(2)]));
    }

    #[test]
    fn the_index_is_read_without_the_body_and_damage_is_an_error() {
        let encoded = segment(&[(1, 7, 0), (2, 9, 0), (2, 5, 0)]).encode();
        let end = index_end(&encoded).unwrap();
        let index = SegmentIndex::decode_from(&encoded[..end]).unwrap();
        let spans = index.entries_of("2").map(|one| (one.first_ms, one.last_ms));
        assert_eq!(spans.collect::<Vec<_>>(), [(5, 9)]);
        assert!(SegmentIndex::decode_from(&encoded[..end - 1]).is_err());
        for length in [0, 10, end + 3] {
            let added = Segment::default().add_encoded(&encoded[..length], |_| true, |_, _| true);
            assert!(added.is_err(), "{length}");
        }
    }
}
