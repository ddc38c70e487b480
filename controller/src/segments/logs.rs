//! Queries of the log events in segments. The responses have the form of a worker's.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use futures::stream::{self, BoxStream, StreamExt as _};
use hearth_core::ids::AccountId;
use hearth_logstore::TextSearch;
use hearth_logstore::page::EventPosition;
use hearth_logstore::segment::{IndexEntry, Segment, SegmentKind, SegmentRecord};
use hearth_logstore::size::counted_bytes;
use hearth_proto::internal::v1 as pb;
use tonic::{Code, Status};
use tracing::warn;

use super::SegmentStore;
use super::plan::Cutoff;
use crate::state::segments::SegmentInfo;

/// The size of the messages in one part of a response. A single message may be larger.
const PART_BYTES: usize = 256 << 10;
/// The size of the events that a reader buffers. It is more than a gateway reads for one page.
const BUFFER_BYTES: usize = 9 << 20;

impl SegmentStore {
    /// Visits the index entries of the streams that still have events, in one group or in all.
    async fn each_stream(
        &self,
        account: &AccountId,
        group: Option<&str>,
        mut visit: impl FnMut(&IndexEntry, Cutoff),
    ) -> Result<(), Status> {
        let groups = self.log_groups(account, group.unwrap_or_default());
        let groups = groups.map_err(|error| Status::internal(error.to_string()))?;
        let now_ms = self.clock.unix_ms();
        for info in self.list(account, SegmentKind::Logs) {
            let index = match self.index(account, &info).await {
                // One damaged segment must not hide the others.
                Err(status) if status.code() == Code::DataLoss => continue,
                index => index?,
            };
            let visible = |entry: &IndexEntry| {
                let cutoff = Cutoff::for_stream(groups.get(&entry.key), &entry.label, now_ms);
                if cutoff.may_retain_some(entry) {
                    visit(entry, cutoff);
                }
            };
            match group {
                Some(group) => index.entries_of(group).for_each(visible),
                None => index.entries.iter().for_each(visible),
            }
        }
        Ok(())
    }

    pub(super) async fn groups(
        &self,
        account: &AccountId,
        name: Option<&str>,
    ) -> Result<Vec<pb::LogGroupSummary>, Status> {
        let mut groups = BTreeMap::new();
        let add = |entry: &IndexEntry, cutoff: Cutoff| {
            let group = groups.entry(entry.key.clone());
            let group = group.or_insert_with(|| pb::LogGroupSummary {
                name: entry.key.clone(),
                created_ms: u64::MAX,
                bytes: 0,
            });
            let created_ms = entry.first_ingested_ms.max(cutoff.deleted_ms);
            group.created_ms = group.created_ms.min(created_ms);
            group.bytes = group.bytes.saturating_add(entry.value_bytes);
        };
        self.each_stream(account, name, add).await?;
        Ok(groups.into_values().collect())
    }

    /// Returns the streams that a request selects, the newest first.
    pub(super) async fn streams(
        &self,
        account: &AccountId,
        request: &pb::ListLogStreamsRequest,
    ) -> Result<Vec<pb::LogStreamSummary>, Status> {
        let mut streams = BTreeMap::new();
        let add = |entry: &IndexEntry, cutoff: Cutoff| {
            if !entry.label.starts_with(&request.prefix) {
                return;
            }
            let stream = streams.entry(entry.label.clone());
            let stream = stream.or_insert_with(|| pb::LogStreamSummary {
                name: entry.label.clone(),
                first_event_ms: u64::MAX,
                ..pb::LogStreamSummary::default()
            });
            let is_cut = entry.first_ingested_ms < cutoff.deleted_ms;
            let deleted_ms = u64::from(is_cut) * cutoff.deleted_ms.min(entry.last_ms);
            stream.first_event_ms = stream.first_event_ms.min(entry.first_ms.max(deleted_ms));
            stream.last_event_ms = stream.last_event_ms.max(entry.last_ms);
            stream.last_ingested_ms = stream.last_ingested_ms.max(entry.last_ingested_ms);
            stream.bytes = stream.bytes.saturating_add(entry.value_bytes);
        };
        self.each_stream(account, Some(&request.group), add).await?;
        let mut streams: Vec<_> = streams.into_values().collect();
        streams.sort_by_key(|stream| Reverse(stream.last_event_ms));
        Ok(streams)
    }
}

fn selects(request: &pb::ReadLogEventsRequest, stream: &str) -> bool {
    request.streams.as_ref().is_none_or(|selected| {
        let pb::LogStreams { names, prefixes } = selected;
        (names.is_empty() && prefixes.is_empty())
            || names.iter().any(|name| name == stream)
            || prefixes.iter().any(|prefix| stream.starts_with(prefix))
    })
}

/// Reads the events of a group in order. Segments may overlap in time, so an event is sent only
/// when no unread segment can have an earlier one.
struct EventReader {
    store: Arc<SegmentStore>,
    account: AccountId,
    request: Arc<pb::ReadLogEventsRequest>,
    /// The positions that are still wanted. The range shrinks when the buffer is full.
    bounds: Range<EventPosition>,
    /// The unread segments, with the next one at the end.
    unread: Vec<SegmentInfo>,
    buffer: BTreeMap<EventPosition, SegmentRecord>,
    bytes: usize,
    /// The number of events that may still be sent.
    left: usize,
    is_incomplete: bool,
}

/// Returns the parts of the response to a request for events.
pub(super) fn read(
    store: Arc<SegmentStore>,
    account: &AccountId,
    request: pb::ReadLogEventsRequest,
) -> Result<BoxStream<'static, Result<pb::LogEventsPart, Status>>, Status> {
    let position = |bytes: &[u8]| {
        let position = bytes.try_into().map(EventPosition::from_bytes);
        position.map_err(|_| Status::invalid_argument("a position has 18 bytes"))
    };
    let bounds = position(&request.from)?..position(&request.to)?;
    let mut unread = store.list(account, SegmentKind::for_group(&request.group));
    if request.descending {
        unread.sort_by_key(|info| info.last_ms);
    } else {
        unread.sort_by_key(|info| Reverse(info.first_ms));
    }
    let reader = EventReader {
        store,
        account: account.clone(),
        bounds,
        unread,
        buffer: BTreeMap::new(),
        bytes: 0,
        left: usize::try_from(request.max_events).unwrap_or(usize::MAX),
        is_incomplete: false,
        request: Arc::new(request),
    };
    let parts = stream::unfold(Some(reader), |reader| async move {
        let mut reader = reader?;
        let part = reader.next_part().await;
        let next = part.as_ref().is_ok_and(|part| !part.last).then_some(reader);
        Some((part, next))
    });
    Ok(parts.boxed())
}

impl EventReader {
    fn overlaps(&self, first_ms: u64, last_ms: u64) -> bool {
        EventPosition::start_of(first_ms) < self.bounds.end
            && last_ms >= self.bounds.start.timestamp_ms()
    }

    /// Removes the next event from the buffer, if no unread segment can have one before it.
    fn pop(&mut self) -> Option<pb::LogEvent> {
        let unread = self.unread.last();
        let next = if self.request.descending {
            let last = self.buffer.last_entry();
            last.filter(|last| unread.is_none_or(|info| last.get().at_ms > info.last_ms))
        } else {
            let first = self.buffer.first_entry();
            first.filter(|first| unread.is_none_or(|info| first.get().at_ms < info.first_ms))
        };
        let (at, record) = next?.remove_entry();
        self.bytes -= counted_bytes(record.value.len());
        self.left -= 1;
        Some(pb::LogEvent {
            position: at.to_bytes().to_vec().into(),
            ingested_ms: record.ingested_ms(),
            stream: record.label,
            message: record.value,
        })
    }

    /// Returns buffered events, or reads one segment. A part may be empty, so that the gateway's
    /// deadline applies to each segment and not to the whole search.
    async fn next_part(&mut self) -> Result<pb::LogEventsPart, Status> {
        let (mut events, mut bytes) = (Vec::new(), 0);
        while bytes < PART_BYTES
            && let Some(event) = self.pop()
        {
            bytes += counted_bytes(event.message.len()) + event.stream.len();
            events.push(event);
        }
        while events.is_empty()
            && let Some(info) = self.unread.pop()
        {
            if !self.overlaps(info.first_ms, info.last_ms) {
                continue;
            }
            if let Err(status) = self.load(&info).await {
                warn!(error = status.message(), "a segment cannot be read");
                // A retry cannot repair a damaged segment, so it must not hide the others.
                if status.code() != Code::DataLoss {
                    return Err(status);
                }
                self.is_incomplete = true;
            }
            break;
        }
        Ok(pb::LogEventsPart {
            events,
            incomplete: std::mem::take(&mut self.is_incomplete),
            last: self.left == 0 || (self.unread.is_empty() && self.buffer.is_empty()),
        })
    }

    async fn load(&mut self, info: &SegmentInfo) -> Result<(), Status> {
        let (request, bounds) = (Arc::clone(&self.request), self.bounds.clone());
        let is_search = !request.any_of.is_empty();
        let index = self
            .store
            .read_index(&self.account, info, is_search)
            .await?;
        let search = TextSearch::new(&request.any_of);
        let has_events = index.entries_of(&request.group).any(|entry| {
            selects(&request, &entry.label)
                && entry.last_ingested_ms >= request.ingested_from_ms
                && self.overlaps(entry.first_ms, entry.last_ms)
                && search.may_match(&entry.ids)
        });
        if !has_events {
            return Ok(());
        }
        let content = self.store.content(info).await?;
        let decode = move || {
            let wants = |_: &str, record: &SegmentRecord| {
                bounds.contains(&record.position())
                    && record.ingested_ms() >= request.ingested_from_ms
                    && selects(&request, &record.label)
                    && search.matches(&record.value)
            };
            let mut found = Segment::default();
            found.add_encoded(&content, |group| group == request.group, wants)?;
            let records = found.records().map(|(_, record)| record.clone());
            Ok(records.collect::<Vec<_>>())
        };
        let records = self.store.decode(&self.account, decode).await?;
        records.into_iter().for_each(|record| self.add(record));
        Ok(())
    }

    /// Buffers an event. If there are too many, the farthest ones are no longer wanted.
    fn add(&mut self, record: SegmentRecord) {
        let at = record.position();
        if !self.bounds.contains(&at) || self.buffer.contains_key(&at) {
            return;
        }
        self.bytes += counted_bytes(record.value.len());
        self.buffer.insert(at, record);
        // One event has up to 1 MB, so the buffer keeps more than a page after an eviction.
        while self.buffer.len() > self.left || self.bytes > BUFFER_BYTES + (1 << 20) {
            let farthest = if self.request.descending {
                self.buffer.pop_first()
            } else {
                self.buffer.pop_last()
            };
            let Some((at, record)) = farthest else { return };
            self.bytes -= counted_bytes(record.value.len());
            if self.request.descending {
                self.bounds.start = at.next();
            } else {
                self.bounds.end = at;
            }
        }
    }
}
