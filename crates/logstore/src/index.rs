//! The in-memory index of the data on disk: the segments of each group, and the streams of each
//! segment. The events themselves are only on disk.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use hearth_core::ids::AccountId;
use hearth_core::logs::{GroupName, RetentionDays, StreamName};

use crate::event::{GroupKey, number_ms};
use crate::new_events::SegmentCheckpoint;
use crate::page::{DescribeEntry, EventPosition};
use crate::plan::{GroupInfo, LimitExcess, SegmentInfo};
use crate::record::Header;
use crate::selection::StreamSelection;
use crate::table::{StreamRow, StreamTable};

/// The index entry of one segment file.
#[derive(Clone, Debug)]
pub(crate) struct Segment {
    /// The offset at which the written records end.
    pub(crate) end: u64,
    pub(crate) header: Header,
    /// Whether events may still be appended.
    pub(crate) is_active: bool,
    pub(crate) table: StreamTable,
    /// Checkpoints at some record boundaries, which let readers of new events skip ahead. A segment
    /// that was written before the store was opened has none.
    pub(crate) marks: Vec<SegmentCheckpoint>,
    /// Checkpoints of the last seconds with events, so that polling a quiet group reads little.
    pub(crate) recent_marks: VecDeque<SegmentCheckpoint>,
}

impl Segment {
    /// Returns the entry of a closed segment.
    pub(crate) fn new(header: Header, end: u64, table: StreamTable) -> Self {
        Self {
            end,
            header,
            is_active: false,
            table,
            marks: Vec::new(),
            recent_marks: VecDeque::new(),
        }
    }

    /// Returns the size of the segment's file, with its current or future footer.
    fn file_bytes(&self) -> u64 {
        self.end + self.table.footer_bytes()
    }
}

/// A summary of a log group that has stored events.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupSummary {
    pub name: GroupName,
    /// The time at which the oldest stored segment was started.
    pub created_ms: u64,
    /// The time of the earliest stored event.
    pub first_event_ms: u64,
    /// The time of the latest stored event.
    pub last_event_ms: u64,
    /// The bytes on disk.
    pub bytes: u64,
    /// How long events are retained. `None`: for ever.
    pub retention: Option<RetentionDays>,
}

impl DescribeEntry for GroupSummary {
    fn name(&self) -> &str {
        self.name.as_str()
    }
    fn last_event_ms(&self) -> Option<u64> {
        None
    }
}

/// A summary of a log stream that has stored events.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamSummary {
    pub name: StreamName,
    /// The time of the earliest stored event.
    pub first_event_ms: u64,
    /// The time of the latest stored event.
    pub last_event_ms: u64,
    /// The time at which the last event arrived.
    pub last_ingested_ms: u64,
    /// The number of events.
    pub events: u64,
    /// The bytes of the events' messages.
    pub bytes: u64,
}

impl DescribeEntry for StreamSummary {
    fn name(&self) -> &str {
        self.name.as_str()
    }
    fn last_event_ms(&self) -> Option<u64> {
        Some(self.last_event_ms)
    }
}

/// A segment that may have events for a reader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SegmentExtent {
    pub(crate) seq: u64,
    /// The times of the first and the last event in this segment that belong to the streams being
    /// read.
    pub(crate) first_ms: u64,
    pub(crate) last_ms: u64,
}

type Segments = BTreeMap<u64, Segment>;

/// The in-memory index of a store. It keeps running totals of the sizes on disk and in memory, so
/// that checking the size limits is cheap.
#[derive(Debug, Default)]
pub(crate) struct StoreIndex {
    groups: BTreeMap<GroupKey, Segments>,
    /// The number of times that a log group without segments got its first segment.
    started: u64,
    retention: BTreeMap<GroupKey, RetentionDays>,
    /// The deletion horizon of each log group that has segments. Events ingested before that time
    /// count as deleted.
    horizons: BTreeMap<GroupKey, u64>,
    bytes: u64,
    index_bytes: u64,
}

impl StoreIndex {
    pub(crate) fn insert(&mut self, key: &GroupKey, seq: u64, segment: Segment) {
        self.remove(key, seq);
        self.bytes += segment.file_bytes();
        self.index_bytes += segment.table.memory_bytes();
        if !self.groups.contains_key(key) {
            self.started += 1;
        }
        let segments = self.groups.entry(key.clone()).or_default();
        segments.insert(seq, segment);
    }

    pub(crate) fn remove(&mut self, key: &GroupKey, seq: u64) {
        let Some(segments) = self.groups.get_mut(key) else {
            return;
        };
        if let Some(segment) = segments.remove(&seq) {
            self.bytes -= segment.file_bytes();
            self.index_bytes -= segment.table.memory_bytes();
        }
        if segments.is_empty() {
            self.groups.remove(key);
            self.horizons.remove(key);
            self.retention.remove(key);
        }
    }

    /// Records a write to a segment: the new end of its records, and the changes of its streams.
    /// `ids` has the segment's hashes from the first one, and the new ones are added.
    pub(crate) fn grow(
        &mut self,
        key: &GroupKey,
        seq: u64,
        end: u64,
        rows: &[(StreamName, StreamRow)],
        ids: &[u32],
    ) {
        let found = self.groups.get_mut(key).and_then(|s| s.get_mut(&seq));
        let Some(segment) = found else { return };
        let before = (segment.file_bytes(), segment.table.memory_bytes());
        segment.mark();
        segment.end = end;
        for (stream, row) in rows {
            segment.table.add(stream, row);
        }
        for hash in ids.iter().skip(segment.table.ids().len()) {
            segment.table.add_id(*hash);
        }
        self.bytes += segment.file_bytes() - before.0;
        self.index_bytes += segment.table.memory_bytes() - before.1;
    }

    /// Marks a segment as closed. No events are appended to it any more.
    pub(crate) fn close(&mut self, key: &GroupKey, seq: u64) {
        if let Some(segment) = self.groups.get_mut(key).and_then(|s| s.get_mut(&seq)) {
            segment.is_active = false;
            segment.recent_marks = VecDeque::new();
        }
    }

    pub(crate) fn segment(&self, key: &GroupKey, seq: u64) -> Option<&Segment> {
        self.groups.get(key)?.get(&seq)
    }

    /// Returns whether the retention has changed.
    pub(crate) fn set_retention(
        &mut self,
        key: GroupKey,
        retention: Option<RetentionDays>,
    ) -> bool {
        let before = match retention {
            Some(days) => self.retention.insert(key, days),
            None => self.retention.remove(&key),
        };
        before != retention
    }

    /// Sets a group's deletion horizon, so that readers no longer get the events ingested before
    /// `before_ms`. Returns false, and changes nothing, if the horizon is already that late or the
    /// group has no segments.
    pub(crate) fn set_horizon(&mut self, key: &GroupKey, before_ms: u64) -> bool {
        let is_new = self.groups.contains_key(key) && self.horizon(key) < before_ms;
        if is_new {
            self.horizons.insert(key.clone(), before_ms);
        }
        is_new
    }

    /// Returns a group's deletion horizon: events ingested before that time count as deleted.
    /// Returns 0 if no events are deleted.
    pub(crate) fn horizon(&self, key: &GroupKey) -> u64 {
        self.horizons.get(key).copied().unwrap_or(0)
    }

    /// Returns the millisecond after the latest ingestion time of a group's events, or 0 if the
    /// group has no events. The result comes from the stored events, so it holds even if the clock
    /// was wrong when they arrived.
    pub(crate) fn ingested_by(&self, key: &GroupKey) -> u64 {
        let segments = self.groups.get(key).into_iter().flatten();
        let totals = segments.map(|(_, segment)| segment.table.total());
        let with_events = totals.filter(|total| total.events > 0);
        let behind = with_events.map(|total| number_ms(total.last_ingested) + 1);
        behind.max().unwrap_or(0)
    }

    /// Returns the groups with deleted events.
    pub(crate) fn with_horizons(&self) -> Vec<GroupKey> {
        self.horizons.keys().cloned().collect()
    }

    /// Returns the segments of a group in which every event is deleted. Segments without events are
    /// omitted.
    pub(crate) fn behind_horizon(&self, key: &GroupKey) -> Vec<u64> {
        let horizon = self.horizon(key);
        let segments = self.groups.get(key).into_iter().flatten();
        let is_over = |segment: &Segment| {
            segment.table.total().events > 0 && !is_visible(segment.table.total(), horizon)
        };
        let over = segments.filter(|(_, segment)| is_over(segment));
        over.map(|(seq, _)| *seq).collect()
    }

    /// Returns the segments of a group that may have events which are not deleted.
    pub(crate) fn visible_segments(&self, key: &GroupKey) -> impl Iterator<Item = (u64, &Segment)> {
        let horizon = self.horizon(key);
        let segments = self.groups.get(key).into_iter().flatten();
        let shown = segments.filter(move |(_, s)| is_visible(s.table.total(), horizon));
        shown.map(|(seq, segment)| (*seq, segment))
    }

    /// Returns the groups of all accounts.
    pub(crate) fn keys(&self) -> Vec<GroupKey> {
        self.groups.keys().cloned().collect()
    }

    pub(crate) fn accounts(&self) -> Vec<AccountId> {
        let mut all: Vec<_> = self.groups.keys().map(|key| &key.account).collect();
        all.dedup();
        all.into_iter().cloned().collect()
    }

    /// Returns the groups of one account.
    pub(crate) fn keys_of(&self, account: &AccountId) -> Vec<GroupKey> {
        let keys = self.groups.keys().filter(|key| key.account == *account);
        keys.cloned().collect()
    }

    /// Returns the number of times that a log group without events got its first ones. A change
    /// shows that there may be a new group.
    pub(crate) fn groups_started(&self) -> u64 {
        self.started
    }

    /// Returns the largest ingestion number in the store.
    pub(crate) fn last_ingested(&self) -> u64 {
        let segments = self.groups.values().flat_map(BTreeMap::values);
        let last = |segment: &Segment| segment.table.total().last_ingested;
        segments.map(last).max().unwrap_or(0)
    }

    /// Returns the bytes on disk, the bytes in memory and the number of segments.
    pub(crate) fn sums(&self) -> (u64, u64, usize) {
        let segments = self.groups.values().map(BTreeMap::len).sum();
        (self.bytes, self.index_bytes, segments)
    }

    /// Returns by how much the store would exceed its disk and memory limits if it grew by `more`.
    pub(crate) fn excess(&self, more: LimitExcess, limits: LimitExcess) -> LimitExcess {
        LimitExcess {
            bytes: (self.bytes + more.bytes).saturating_sub(limits.bytes),
            index_bytes: (self.index_bytes + more.index_bytes).saturating_sub(limits.index_bytes),
        }
    }

    /// Returns the keys of all log groups, and for each the metadata needed to decide which
    /// segments to delete.
    pub(crate) fn group_infos(&self) -> (Vec<GroupKey>, Vec<GroupInfo>) {
        let info = |(seq, segment): (&u64, &Segment)| SegmentInfo {
            seq: *seq,
            bytes: segment.file_bytes(),
            index_bytes: segment.table.memory_bytes(),
            last_ms: segment.table.total().last_ms,
            is_active: segment.is_active,
        };
        let group = |(key, segments): (&GroupKey, &Segments)| GroupInfo {
            account: Some(key.account.clone()),
            retention: self.retention.get(key).copied(),
            segments: segments.iter().map(info).collect(),
        };
        let keys = self.groups.keys().cloned().collect();
        (keys, self.groups.iter().map(group).collect())
    }

    /// Returns the log groups of an account, sorted by name.
    pub(crate) fn groups(&self, account: &AccountId) -> Vec<GroupSummary> {
        let of_account = self.groups.keys().filter(|key| key.account == *account);
        let summary = |key: &GroupKey| {
            let horizon = self.horizon(key);
            let total = |s: &Segment| after_horizon(s.table.total(), horizon);
            let total = self
                .visible_segments(key)
                .filter_map(|(_, s)| total(s))
                .reduce(sum)?;
            let opened = self
                .visible_segments(key)
                .map(|(_, segment)| segment.header.opened_ms)
                .min();
            Some(GroupSummary {
                name: key.group.clone(),
                created_ms: opened.unwrap_or(0).max(horizon),
                first_event_ms: total.first_ms,
                last_event_ms: total.last_ms,
                bytes: self
                    .visible_segments(key)
                    .map(|(_, s)| s.file_bytes())
                    .sum(),
                retention: self.retention.get(key).copied(),
            })
        };
        of_account.filter_map(summary).collect()
    }

    /// Returns the streams of a log group, sorted by name.
    pub(crate) fn streams(&self, key: &GroupKey) -> Vec<StreamSummary> {
        let mut rows: BTreeMap<&StreamName, StreamRow> = BTreeMap::new();
        let horizon = self.horizon(key);
        for (name, row) in self.visible_segments(key).flat_map(|(_, s)| s.table.rows()) {
            let Some(row) = after_horizon(row, horizon) else {
                continue;
            };
            rows.entry(name)
                .and_modify(|known| known.add(&row))
                .or_insert(row);
        }
        let summary = |(name, row): (&StreamName, StreamRow)| StreamSummary {
            name: name.clone(),
            first_event_ms: row.first_ms,
            last_event_ms: row.last_ms,
            last_ingested_ms: number_ms(row.last_ingested),
            events: row.events,
            bytes: row.bytes,
        };
        rows.into_iter().map(summary).collect()
    }

    /// Returns the segments of a group that may have events of these streams within the bounds.
    /// Only each segment's time range is checked, so a returned segment may have no such event.
    pub(crate) fn extents(
        &self,
        key: &GroupKey,
        streams: &StreamSelection,
        bounds: &Range<EventPosition>,
    ) -> Vec<SegmentExtent> {
        let extent = |(seq, segment): (u64, &Segment)| {
            let (first_ms, last_ms) = span(&segment.table, streams)?;
            let is_within = EventPosition::start_of(first_ms) < bounds.end
                && EventPosition::new(last_ms, u64::MAX, u32::MAX) >= bounds.start;
            is_within.then_some(SegmentExtent {
                seq,
                first_ms,
                last_ms,
            })
        };
        self.visible_segments(key).filter_map(extent).collect()
    }
}

/// Whether at least one of the events that `row` summarizes may be newer than the deletion horizon.
fn is_visible(row: &StreamRow, horizon: u64) -> bool {
    number_ms(row.last_ingested) >= horizon
}

/// Returns the summary of those events in `row` that are newer than the deletion horizon, or `None`
/// if there are none. The times are never before the horizon. If only some events are deleted, the
/// counts stay too high, because exact counts would require reading the events.
fn after_horizon(row: &StreamRow, horizon: u64) -> Option<StreamRow> {
    (row.events > 0 && is_visible(row, horizon)).then(|| StreamRow {
        first_ms: row.first_ms.max(horizon.min(row.last_ms)),
        ..*row
    })
}

fn sum(mut a: StreamRow, b: StreamRow) -> StreamRow {
    a.add(&b);
    a
}

/// Returns the times of the first and the last event of some streams, or `None` if there are no
/// events.
fn span(table: &StreamTable, streams: &StreamSelection) -> Option<(u64, u64)> {
    if *streams == StreamSelection::All {
        let total = table.total();
        return (total.events > 0).then_some((total.first_ms, total.last_ms));
    }
    let rows = table.rows().filter(|(name, _)| streams.includes(name));
    rows.map(|(_, row)| (row.first_ms, row.last_ms))
        .reduce(|a, b| (a.0.min(b.0), a.1.max(b.1)))
}
