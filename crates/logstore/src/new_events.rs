//! Reads the events that arrived after a given ingestion number, for readers that poll for new
//! events. The cost of a poll is proportional to the events that it returns.
//!
//! All groups of a store share one sequence of ingestion numbers, so a single number is the
//! reader's cursor for all its groups.

use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::vec::IntoIter;

use bytes::Bytes;
use hearth_core::logs::{GroupName, StreamName};
use tracing::warn;

use crate::event::{GroupKey, StoredEvent, first_number, number_ms};
use crate::index::{Segment, StoreIndex};
use crate::page::EventPosition;
use crate::record::{HEADER_BYTES, Record};
use crate::view::SegmentView;

/// The distance between two checkpoints of a segment, in bytes.
const MARK_BYTES: u64 = 64 * 1024;
/// The number of recent checkpoints, and the minimum time between two. They span several polls.
const RECENT_MARKS: usize = 16;
const RECENT_MARK_MS: u64 = 500;
/// The target size of the records in one response to a poll. The response ends at a checkpoint, so
/// it may be somewhat larger.
const NEWS_BYTES: u64 = 8 << 20;

/// A checkpoint between two records of a segment. The events before it have numbers up to
/// `ingested`, and the events after it have larger ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SegmentCheckpoint {
    pub(crate) ingested: u64,
    pub(crate) offset: u64,
}

impl Segment {
    /// Adds a checkpoint at the current end of the segment, if enough bytes were written or enough
    /// time has passed since the last checkpoint.
    pub(crate) fn mark(&mut self) {
        let last = self.marks.last().map_or(HEADER_BYTES, |mark| mark.offset);
        if self.end >= last + MARK_BYTES {
            self.marks.push(self.last_mark());
        }
        let (mark, recent) = (self.last_mark(), &mut self.recent_marks);
        let last_ms = recent.back().map_or(0, |last| number_ms(last.ingested));
        if number_ms(mark.ingested) >= last_ms + RECENT_MARK_MS {
            if recent.len() == RECENT_MARKS {
                recent.pop_front();
            }
            recent.push_back(mark);
        }
    }

    fn last_mark(&self) -> SegmentCheckpoint {
        SegmentCheckpoint {
            ingested: self.table.total().last_ingested,
            offset: self.end,
        }
    }

    /// Returns the parts of the segment, delimited by checkpoints, that have events with an
    /// ingestion number above `after`. Each part is given as its last ingestion number and its size
    /// in bytes.
    fn parts(&self, after: u64) -> Vec<(u64, u64)> {
        if self.marks.is_empty() && self.recent_marks.is_empty() {
            let from = first_number(self.header.opened_ms).max(after);
            return even_parts(from, self.last_mark());
        }
        let (mut parts, mut begin) = (Vec::new(), self.offset_after(after));
        for mark in self.marks.iter().copied().chain([self.last_mark()]) {
            if mark.ingested > after {
                parts.push((mark.ingested, mark.offset.saturating_sub(begin)));
                begin = mark.offset;
            }
        }
        parts
    }

    /// Returns a file offset from which a scan finds all events with an ingestion number above
    /// `after`.
    fn offset_after(&self, after: u64) -> u64 {
        let marks = self.marks.iter().chain(&self.recent_marks);
        let known = marks.filter(|mark| mark.ingested <= after);
        known.map(|mark| mark.offset).max().unwrap_or(HEADER_BYTES)
    }

    /// Returns the names of the segment's log streams, indexed by stream number.
    fn streams(&self) -> Vec<Option<StreamName>> {
        let mut streams = vec![None; self.table.rows().count()];
        for (name, row) in self.table.rows() {
            let slot = usize::try_from(row.number).ok();
            if let Some(slot) = slot.and_then(|slot| streams.get_mut(slot)) {
                *slot = Some(name.clone());
            }
        }
        streams
    }
}

/// Estimates the parts of a segment that has no checkpoints, by assuming that its events arrived
/// evenly after the ingestion number `from`.
fn even_parts(from: u64, last: SegmentCheckpoint) -> Vec<(u64, u64)> {
    let count = (last.offset / MARK_BYTES).max(1);
    let step = last.ingested.saturating_sub(from) / count;
    let part = |behind| (last.ingested - step * behind, last.offset / count);
    (0..count).map(part).collect()
}

/// Returns the ingestion number at which a response must end to stay near its size limit. The
/// response always includes at least one part.
fn until(mut parts: Vec<(u64, u64)>, settled: u64) -> u64 {
    parts.sort_unstable();
    let mut bytes = 0_u64;
    let is_over = |(_, length): &&(u64, u64)| {
        bytes += length;
        bytes > NEWS_BYTES
    };
    let first_over = parts.iter().find(is_over);
    first_over.map_or(settled, |(last, _)| settled.min(*last))
}

/// The range of a segment's file that contains events that the reader has not seen yet.
#[derive(Debug)]
struct UnreadExtent {
    group: GroupName,
    view: SegmentView,
    from: u64,
    streams: Vec<Option<StreamName>>,
    /// The group's deletion horizon: events that arrived before this time count as deleted.
    horizon: u64,
}

/// A blocking iterator over new events. It yields one part of one log group at a time, in the order
/// of arrival. Events that are deleted in the meantime or cannot be read are skipped.
#[derive(Debug)]
pub struct NewEventsIter {
    unread: IntoIter<UnreadExtent>,
    after: u64,
    until: u64,
    node: u32,
}

impl NewEventsIter {
    /// Finds the segments with new events.
    pub(crate) fn find(
        index: &StoreIndex,
        keys: &[GroupKey],
        after: u64,
        settled: u64,
        path_of: impl Fn(&GroupKey, u64) -> PathBuf,
        node: u32,
    ) -> Self {
        let (mut parts, mut found) = (Vec::new(), Vec::new());
        if settled > after {
            for key in keys {
                let new = index.visible_segments(key);
                for (seq, segment) in new.filter(|(_, one)| one.last_mark().ingested > after) {
                    parts.extend(segment.parts(after));
                    found.push((key, seq, segment));
                }
            }
        }
        let until = until(parts, settled);
        let unread = found.into_iter().map(|(key, seq, segment)| UnreadExtent {
            group: key.group.clone(),
            view: SegmentView::new(path_of(key, seq), segment),
            from: segment.offset_after(after),
            streams: segment.streams(),
            horizon: index.horizon(key),
        });
        Self {
            unread: unread.collect::<Vec<_>>().into_iter(),
            after,
            until,
            node,
        }
    }

    /// Returns the ingestion number of the last event that this iterator can yield. The next poll
    /// continues after that number.
    pub fn until(&self) -> u64 {
        self.until
    }

    fn read(&self, unread: &UnreadExtent) -> io::Result<Vec<StoredEvent>> {
        let mut events = Vec::new();
        let mut scanner = unread.view.scan(unread.from)?;
        while let Some(record) = scanner.next()? {
            let Record::Event {
                timestamp_ms,
                ingested,
                stream,
                message,
            } = record
            else {
                continue;
            };
            if ingested > self.until {
                break;
            }
            let stream = usize::try_from(stream).ok();
            let stream = stream.and_then(|number| unread.streams.get(number)?.clone());
            if ingested > self.after
                && number_ms(ingested) >= unread.horizon
                && let Some(stream) = stream
            {
                events.push(StoredEvent {
                    at: EventPosition::new(timestamp_ms, ingested, self.node),
                    ingested_ms: number_ms(ingested),
                    stream,
                    message: Bytes::copy_from_slice(message),
                });
            }
        }
        Ok(events)
    }
}

impl Iterator for NewEventsIter {
    type Item = (GroupName, Vec<StoredEvent>);

    fn next(&mut self) -> Option<Self::Item> {
        let unread = self.unread.next()?;
        let events = self.read(&unread).unwrap_or_else(|error| {
            if error.kind() != ErrorKind::NotFound {
                let path = unread.view.path.display();
                warn!(%path, %error, "a log segment cannot be read");
            }
            Vec::new()
        });
        Some((unread.group, events))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_has_at_least_one_part_and_no_more_than_fit() {
        let mib = 1 << 20;
        assert_eq!(until(Vec::new(), 9), 9);
        assert_eq!(until(vec![(7, mib), (3, mib)], 9), 9);
        assert_eq!(until(vec![(3, 9 * mib), (7, mib)], 9), 3);
        assert_eq!(until(vec![(7, 5 * mib), (3, 5 * mib), (8, 1)], 9), 7);
    }

    #[test]
    fn a_segment_without_marks_has_even_parts() {
        let last = SegmentCheckpoint {
            ingested: 1_100,
            offset: 4 * MARK_BYTES,
        };
        let expected = [1_100, 850, 600, 350].map(|number| (number, MARK_BYTES));
        assert_eq!(even_parts(100, last), expected);
    }
}
