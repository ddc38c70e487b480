//! Merges the events of several workers into one ordered sequence. Each worker sends its events in
//! order, in chunks. At most one chunk per worker is held. So the cost of a page depends on the
//! page, not on the number of stored events.
//!
//! A controller sends the events of uploaded segments in the same way. An event has the same
//! position there as on its worker, so the second copy is skipped.

use std::collections::VecDeque;
use std::ops::Range;

use futures::future::{join, join_all};
use hearth_aws_protocol::ApiError;
use hearth_core::ids::{AccountId, NodeId};
use hearth_core::logs::GroupName;
use hearth_logstore::page::{EventPosition, PageEvent};
use hearth_logstore::selection::StreamSelection;
use hearth_logstore::size::counted_bytes;
use hearth_proto::internal::v1 as pb;
use tonic::{Code, Response, Status, Streaming};
use tracing::warn;

use super::workers::{
    LogReaders, SegmentClient, WorkerReader, missing, segments_unavailable, streams_to_proto,
    with_deadline, worker_failed,
};

/// The maximum total size of the events that are scanned for one page, in bytes, with sizes counted
/// as for the API's limits.
const SCANNED_MAX_BYTES: usize = 8 << 20;

/// Selects the events to read.
#[derive(Debug)]
pub(super) struct EventSelection<'a> {
    pub(super) account: &'a AccountId,
    pub(super) group: &'a GroupName,
    pub(super) streams: &'a StreamSelection,
    pub(super) bounds: Range<EventPosition>,
    pub(super) is_ascending: bool,
    /// The maximum number of events.
    pub(super) count: usize,
    /// Events that were ingested before this time are ignored.
    pub(super) ingested_from_ms: u64,
}

/// An event of a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct LogEvent {
    pub(super) at: EventPosition,
    pub(super) ingested_ms: u64,
    pub(super) stream: String,
    pub(super) message: String,
}

impl PageEvent for LogEvent {
    fn position(&self) -> EventPosition {
        self.at
    }
    fn message_bytes(&self) -> usize {
        self.message.len()
    }
}

impl LogEvent {
    /// Converts an event from its protobuf message. Returns `None` if it is invalid.
    pub(super) fn read(event: pb::LogEvent) -> Option<Self> {
        let at: [u8; 18] = event.position.as_ref().try_into().ok()?;
        Some(Self {
            at: EventPosition::from_bytes(at),
            ingested_ms: event.ingested_ms,
            stream: event.stream,
            message: String::from_utf8_lossy(&event.message).into_owned(),
        })
    }
}

/// The events that were found.
#[derive(Debug, Default)]
pub(super) struct EventBatch {
    pub(super) events: Vec<LogEvent>,
    /// Whether more events may follow.
    pub(super) is_cut: bool,
}

struct WorkerEvents {
    /// The worker. `None`: the events are from segments.
    id: Option<NodeId>,
    buffer: VecDeque<LogEvent>,
    /// The stream of further chunks.
    parts: Option<Streaming<pb::LogEventsPart>>,
    /// Whether the stream was interrupted, or the worker failed to start it. The worker's
    /// remaining events are then unknown.
    is_broken: bool,
}

impl WorkerEvents {
    async fn open(mut reader: WorkerReader, request: pb::ReadLogEventsRequest) -> Self {
        let (parts, is_broken) = match with_deadline(reader.client.read(request)).await {
            Ok(response) => (Some(response.into_inner()), false),
            Err(status) => {
                missing(reader.id, &status);
                (None, is_query_failure(&status))
            }
        };
        Self {
            id: Some(reader.id),
            buffer: VecDeque::new(),
            parts,
            is_broken,
        }
    }

    /// Opens the events in segments.
    // Harmless: `segments` logs the error, and `is_broken` fails the query.
    async fn open_segments(readers: &LogReaders, request: &pb::ReadLogEventsRequest) -> Self {
        let call = |mut client: SegmentClient| {
            let request = request.clone();
            async move { client.read(request).await }
        };
        let opened = readers.segments(call).await;
        Self {
            id: None,
            buffer: VecDeque::new(),
            is_broken: opened.is_err(),
            parts: opened.ok().map(Response::into_inner),
        }
    }

    /// Reads chunks until the buffer has the next event, or there are no more events.
    async fn fill(&mut self) {
        while self.buffer.is_empty()
            && let Some(parts) = &mut self.parts
        {
            match with_deadline(parts.message()).await {
                Ok(Some(part)) => {
                    if part.incomplete {
                        log_missing(self.id, &Status::data_loss("some events cannot be read"));
                    }
                    let events = part.events.into_iter().filter_map(LogEvent::read);
                    self.buffer.extend(events);
                    if part.last {
                        self.parts = None;
                    }
                }
                Ok(None) => self.broke(&Status::aborted("it broke off")),
                Err(status) => self.broke(&status),
            }
        }
    }
}

impl WorkerEvents {
    fn broke(&mut self, status: &Status) {
        log_missing(self.id, status);
        self.parts = None;
        self.is_broken = true;
    }
}

fn log_missing(worker: Option<NodeId>, status: &Status) {
    match worker {
        Some(worker) => missing(worker, status),
        None => warn!(%status, "a response lacks log events from the blob store"),
    }
}

/// Whether a worker's error means that it is connected but overloaded or failing. Its events exist,
/// so a response without them would be wrong.
pub(super) fn is_query_failure(status: &Status) -> bool {
    matches!(
        status.code(),
        Code::ResourceExhausted | Code::DeadlineExceeded | Code::Internal
    )
}

/// Returns the index of the worker whose next event comes first in the requested order. `heads` has
/// the position of each worker's next event.
fn next(heads: impl Iterator<Item = Option<EventPosition>>, is_ascending: bool) -> Option<usize> {
    let heads = heads
        .enumerate()
        .filter_map(|(source, at)| Some((at?, source)));
    if is_ascending {
        heads.min().map(|(_, source)| source)
    } else {
        heads.max().map(|(_, source)| source)
    }
}

/// Reads from all workers until there are enough events. A worker that is not connected is ignored.
/// A busy worker, or one whose stream is interrupted, is an error: the token for the next page
/// would skip its events. So is a blob store that cannot be read.
pub(super) async fn read(
    readers: &LogReaders,
    selection: &EventSelection<'_>,
    any_of: &[String],
) -> Result<EventBatch, ApiError> {
    let request = pb::ReadLogEventsRequest {
        account: selection.account.to_string(),
        group: selection.group.to_string(),
        streams: Some(streams_to_proto(selection.streams)),
        from: selection.bounds.start.to_bytes().to_vec().into(),
        to: selection.bounds.end.to_bytes().to_vec().into(),
        descending: !selection.is_ascending,
        max_events: u32::try_from(selection.count).unwrap_or(u32::MAX),
        ingested_from_ms: selection.ingested_from_ms,
        any_of: any_of.to_vec(),
    };
    let mut found = EventBatch::default();
    if selection.bounds.start >= selection.bounds.end {
        return Ok(found);
    }
    let opening = readers
        .readers(selection.account)
        .into_iter()
        .map(|reader| WorkerEvents::open(reader, request.clone()));
    let segments = WorkerEvents::open_segments(readers, &request);
    let (mut sources, segments) = join(join_all(opening), segments).await;
    sources.push(segments);
    let mut bytes = 0;
    loop {
        if sources.iter().any(|source| source.buffer.is_empty()) {
            join_all(sources.iter_mut().map(WorkerEvents::fill)).await;
            if let Some(broken) = sources.iter().find(|source| source.is_broken) {
                if broken.id.is_none() {
                    return Err(segments_unavailable());
                }
                return Err(worker_failed());
            }
            sources.retain(|source| !source.buffer.is_empty());
        }
        let heads = sources
            .iter()
            .map(|source| source.buffer.front().map(|event| event.at));
        let next = next(heads, selection.is_ascending);
        let Some(event) = next.and_then(|source| sources[source].buffer.pop_front()) else {
            return Ok(found);
        };
        if found.events.last().is_some_and(|last| last.at == event.at) {
            continue;
        }
        bytes += counted_bytes(event.message.len());
        found.events.push(event);
        if found.events.len() >= selection.count || bytes > SCANNED_MAX_BYTES {
            found.is_cut = true;
            return Ok(found);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_earliest_or_the_latest_head_is_next() {
        let heads = || {
            [None, Some(5), Some(3), Some(9)]
                .into_iter()
                .map(|ms: Option<u64>| ms.map(EventPosition::start_of))
        };
        assert_eq!(next(heads(), true), Some(2));
        assert_eq!(next(heads(), false), Some(3));
        assert_eq!(next([None].into_iter(), true), None);
    }

    #[test]
    fn a_busy_worker_is_not_taken_for_one_that_is_away() {
        assert!(is_query_failure(&Status::deadline_exceeded(
            "no response in time"
        )));
        assert!(is_query_failure(&Status::resource_exhausted(
            "too many readers"
        )));
        assert!(is_query_failure(&Status::internal("the disk failed")));
        assert!(!is_query_failure(&Status::unavailable("no connection")));
    }

    #[test]
    fn an_event_without_a_position_is_none() {
        let event = |position: &[u8]| pb::LogEvent {
            position: position.to_vec().into(),
            ingested_ms: 7,
            stream: "s".into(),
            message: b"a\xff".to_vec().into(),
        };
        assert_eq!(LogEvent::read(event(&[0; 17])), None);
        let at = EventPosition::new(1, 2, 3);
        let read = LogEvent::read(event(&at.to_bytes())).unwrap();
        assert_eq!((read.at, &*read.message), (at, "a\u{fffd}"));
    }
}
