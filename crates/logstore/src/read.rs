//! Reads the events of a log group in the order of their positions.
//!
//! Segments hold events in the order of arrival, so their time ranges may overlap and the reader
//! must merge them. A segment is read once its time range shows that it may have the next event.
//!
//! Each read scans the segment from its beginning and keeps only a bounded part of its events. So
//! no index of events is needed, and memory is bounded for any timestamps.

use std::cmp::Ordering;
use std::collections::BinaryHeap;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::vec::IntoIter;

use bytes::Bytes;
use hearth_core::logs::StreamName;
use tracing::warn;

use crate::event::{StoredEvent, number_ms};
use crate::index::SegmentExtent;
use crate::page::EventPosition;
use crate::record::{HEADER_BYTES, Record};
use crate::search::TextSearch;
use crate::select::EventSelection;
use crate::selection::StreamSelection;
use crate::view::SegmentView;

/// The total bytes of events that a reader buffers. The amount is divided among segments whose time
/// ranges overlap.
const READ_BYTES: usize = 16 << 20;
/// The maximum bytes buffered per segment: about as much as a page.
const PART_MAX_BYTES: usize = 1 << 20;
/// The minimum bytes buffered per segment, even if many segments overlap.
const PART_MIN_BYTES: usize = 32 * 1024;
/// The maximum number of events buffered per segment.
const PART_EVENTS: usize = 8_192;

/// A segment to read from.
struct SegmentSource {
    view: SegmentView,
    /// The events that were read and not returned yet.
    part: IntoIter<StoredEvent>,
    /// The range of positions that have not been read from the segment yet, or `None` if it has no
    /// more events.
    left: Option<Range<EventPosition>>,
}

/// An entry in the merge heap: the position of a segment's next event, or a bound on that position
/// if the event is not loaded yet.
#[derive(Debug, PartialEq, Eq)]
struct MergeHead {
    at: EventPosition,
    source: usize,
    /// The direction of reading. It is the same in all entries of the heap.
    is_ascending: bool,
}

impl Ord for MergeHead {
    /// Orders the entries so that the max-heap returns the next one to read first.
    fn cmp(&self, other: &Self) -> Ordering {
        let order = self.at.cmp(&other.at).then(self.source.cmp(&other.source));
        if self.is_ascending {
            order.reverse()
        } else {
            order
        }
    }
}

impl PartialOrd for MergeHead {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// A blocking iterator over the events of some streams of a group, as they were when the reader was
/// created. Events that are deleted in the meantime or cannot be read are skipped: see
/// [`EventReader::is_incomplete`].
#[derive(derive_more::Debug)]
#[debug("EventReader {{ segments: {:?}, left: {left:?}, .. }}", self.sources.len())]
pub struct EventReader {
    sources: Vec<SegmentSource>,
    heads: BinaryHeap<MergeHead>,
    search: TextSearch,
    streams: StreamSelection,
    ingested_from_ms: u64,
    node: u32,
    is_ascending: bool,
    left: usize,
    part_bytes: usize,
    is_incomplete: bool,
}

/// The result of one step of a reader.
#[derive(Debug)]
pub enum ReadStep {
    /// The next event.
    Event(StoredEvent),
    /// The step read a segment instead of returning an event. The caller must step again.
    Searched,
    /// There are no more events.
    End,
}

/// The settings of a reader.
pub(crate) struct ReadOptions {
    pub(crate) streams: StreamSelection,
    pub(crate) bounds: Range<EventPosition>,
    pub(crate) is_ascending: bool,
    pub(crate) looked_at: usize,
    /// The earliest ingestion time. Older events are skipped.
    pub(crate) ingested_from_ms: u64,
    pub(crate) node: u32,
}

impl EventReader {
    pub(crate) fn new(segments: Vec<(SegmentView, SegmentExtent)>, reading: ReadOptions) -> Self {
        let extents: Vec<SegmentExtent> = segments.iter().map(|(_, extent)| *extent).collect();
        let source = |(view, _): (SegmentView, SegmentExtent)| SegmentSource {
            view,
            part: Vec::new().into_iter(),
            left: Some(reading.bounds.clone()),
        };
        let mut events = Self {
            sources: segments.into_iter().map(source).collect(),
            heads: BinaryHeap::new(),
            search: TextSearch::default(),
            streams: reading.streams,
            ingested_from_ms: reading.ingested_from_ms,
            node: reading.node,
            is_ascending: reading.is_ascending,
            left: reading.looked_at,
            part_bytes: part_bytes(overlap(&extents)),
            is_incomplete: false,
        };
        for (source, extent) in extents.iter().enumerate() {
            let at = if events.is_ascending {
                EventPosition::start_of(extent.first_ms)
            } else {
                EventPosition::new(extent.last_ms, u64::MAX, u32::MAX)
            };
            events.push_head(source, at);
        }
        events
    }

    /// Skips the events that a search does not accept. Call this before the first step.
    #[must_use]
    pub fn matching(self, search: TextSearch) -> Self {
        Self { search, ..self }
    }

    /// Whether some events could not be read so far, because they are damaged or were deleted in
    /// the meantime.
    pub fn is_incomplete(&self) -> bool {
        self.is_incomplete
    }

    /// Returns the next event, or reads one segment in search of it. If the requested streams have
    /// few of the group's events, many steps may pass without an event.
    pub fn step(&mut self) -> ReadStep {
        if self.left == 0 {
            return ReadStep::End;
        }
        let Some(MergeHead { at, source, .. }) = self.heads.pop() else {
            return ReadStep::End;
        };
        if self.next_of(source) == Some(at) {
            let event = self.take_of(source);
            if let Some(next) = self.next_of(source) {
                self.push_head(source, next);
            } else if self.sources[source].left.is_some() {
                // The segment's next event is not loaded yet. It comes after the current event, so
                // use the current position as its bound.
                self.push_head(source, at);
            }
            self.left -= 1;
            return event.map_or(ReadStep::End, ReadStep::Event);
        }
        self.load(source);
        if let Some(next) = self.next_of(source) {
            self.push_head(source, next);
        }
        ReadStep::Searched
    }

    fn push_head(&mut self, source: usize, at: EventPosition) {
        self.heads.push(MergeHead {
            at,
            source,
            is_ascending: self.is_ascending,
        });
    }

    /// Returns the position of the source's next event that is already in memory.
    fn next_of(&self, source: usize) -> Option<EventPosition> {
        let part = self.sources[source].part.as_slice();
        let next = if self.is_ascending {
            part.first()
        } else {
            part.last()
        };
        next.map(|event| event.at)
    }

    fn take_of(&mut self, source: usize) -> Option<StoredEvent> {
        let part = &mut self.sources[source].part;
        if self.is_ascending {
            part.next()
        } else {
            part.next_back()
        }
    }

    /// Reads the next part of a source. If a source cannot be read, its remaining events are
    /// skipped.
    fn load(&mut self, source: usize) {
        let Some(bounds) = self.sources[source].left.take() else {
            return;
        };
        if !self.search.may_match(&self.sources[source].view.ids) {
            return;
        }
        let events = PART_EVENTS.min(self.left);
        let selection =
            EventSelection::new(bounds.clone(), self.is_ascending, events, self.part_bytes);
        let from = &self.sources[source];
        let ingested_from_ms = self.ingested_from_ms;
        let is_meant = |ingested, message: &[u8]| {
            number_ms(ingested) >= ingested_from_ms && self.search.matches(message)
        };
        match select(from, selection, &self.streams, is_meant, self.node) {
            Ok((selection, is_whole)) => {
                let (part, left) = selection.finish(&bounds);
                self.is_incomplete |= !is_whole;
                self.sources[source].part = part.into_iter();
                self.sources[source].left = left;
            }
            Err(error) => {
                self.is_incomplete = true;
                if error.kind() != ErrorKind::NotFound {
                    let path = self.sources[source].view.path.display();
                    warn!(%path, %error, "a log segment cannot be read");
                }
            }
        }
    }
}

impl Iterator for EventReader {
    type Item = StoredEvent;

    fn next(&mut self) -> Option<StoredEvent> {
        loop {
            match self.step() {
                ReadStep::Event(event) => return Some(event),
                ReadStep::Searched => {}
                ReadStep::End => return None,
            }
        }
    }
}

/// Scans a segment and adds the matching events to `selection`. The returned flag is false if the
/// scan stopped at damaged data.
fn select(
    source: &SegmentSource,
    mut selection: EventSelection,
    streams: &StreamSelection,
    is_meant: impl Fn(u64, &[u8]) -> bool,
    node: u32,
) -> io::Result<(EventSelection, bool)> {
    let mut scanner = source.view.scan(HEADER_BYTES)?;
    // The names of the streams by number. Streams that are not requested have `None`.
    let mut names: Vec<Option<StreamName>> = Vec::new();
    while let Some(record) = scanner.next()? {
        match record {
            Record::Stream { name, .. } => {
                let name = name.parse::<StreamName>().ok();
                names.push(name.filter(|name| streams.includes(name)));
            }
            Record::Event {
                timestamp_ms,
                ingested,
                stream,
                message,
            } => {
                let at = EventPosition::new(timestamp_ms, ingested, node);
                let name = usize::try_from(stream).ok().and_then(|n| names.get(n));
                if let Some(Some(name)) = name
                    && selection.wants(at)
                    && is_meant(ingested, message)
                {
                    selection.add(StoredEvent {
                        at,
                        ingested_ms: number_ms(ingested),
                        stream: name.clone(),
                        message: Bytes::copy_from_slice(message),
                    });
                }
            }
            // The footer is after the last event.
            Record::Footer(_) => break,
        }
    }
    Ok((selection, scanner.is_at_end()))
}

/// Returns the largest number of segments whose time ranges overlap at one instant.
fn overlap(extents: &[SegmentExtent]) -> usize {
    // For equal times, starts sort before ends, so that segments that only touch count as
    // overlapping.
    let begin = extents.iter().map(|extent| (extent.first_ms, 0));
    let end = extents.iter().map(|extent| (extent.last_ms, 1));
    let mut edges: Vec<(u64, u8)> = begin.chain(end).collect();
    edges.sort_unstable();
    let (mut open, mut max) = (0_usize, 0);
    for (_, is_end) in edges {
        open = if is_end == 1 { open - 1 } else { open + 1 };
        max = max.max(open);
    }
    max
}

/// Returns the bytes to buffer per segment if `overlap` segments overlap in time.
fn part_bytes(overlap: usize) -> usize {
    (READ_BYTES / overlap.max(1)).clamp(PART_MIN_BYTES, PART_MAX_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_smaller_where_many_segments_overlap() {
        let extent = |first_ms, last_ms| SegmentExtent {
            seq: 0,
            first_ms,
            last_ms,
        };
        assert_eq!(overlap(&[]), 0);
        assert_eq!(overlap(&[extent(1, 2), extent(3, 4)]), 1);
        assert_eq!(overlap(&[extent(1, 3), extent(3, 4), extent(2, 9)]), 3);
        assert_eq!(part_bytes(0), PART_MAX_BYTES);
        assert_eq!(part_bytes(1), PART_MAX_BYTES);
        assert_eq!(part_bytes(32), PART_MAX_BYTES / 2);
        assert_eq!(part_bytes(1_000_000), PART_MIN_BYTES);
    }
}
