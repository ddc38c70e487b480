//! Storage of the records of invocations and traces (docs/internals/adr/0053). They are events in
//! internal log groups. No permissions are checked here: that is the task of the calling service.

mod write;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::ops::Range;
use std::time::Duration;

use futures::future::try_join_all;
use futures::{StreamExt as _, TryStreamExt as _};
use hearth_aws_protocol::ApiError;
use hearth_core::ids::UnixMs;
use hearth_core::logs::{GroupName, LogGroup};
use hearth_core::name::FunctionName;
use hearth_kit::Context;
use hearth_logstore::page::EventPosition;
use hearth_logstore::selection::StreamSelection;
use hearth_records::{Record, RecordGroup, RecordStream, TraceHeader};
pub use write::flush;
pub(crate) use write::work;

use crate::merge::{EventBatch, EventSelection, LogEvent};
use crate::{settings, workers};

const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;
/// The time range that a search reads first. Each further range is [`WINDOW_GROWTH`] times longer.
const FIRST_WINDOW_MS: u64 = 10 * MINUTE_MS;
const WINDOW_GROWTH: u64 = 8;
/// The time after which a search returns a token instead of reading a further range.
const PAGE_TIME_MS: u64 = 2_000;
/// The time limit for one range.
const WINDOW_DEADLINE: Duration = Duration::from_secs(25);
/// The maximum number of records that are read for the traces of one request.
pub const TRACE_RECORDS_MAX: usize = 5_000;
/// The number of log groups whose settings are read at a time.
const SETTINGS_AT_A_TIME: usize = 16;

/// Selects records of the context's account.
#[derive(Clone, Copy, Debug, Default)]
pub struct RecordQuery<'a> {
    pub groups: &'a [RecordGroup],
    /// At most 100 functions. Empty: all records.
    pub functions: &'a [FunctionName],
    /// If there are any, a record's JSON must contain one of these texts.
    pub any_of: &'a [String],
    /// The range of the records' end times, in milliseconds since 1970. `to_ms` is excluded.
    pub from_ms: u64,
    pub to_ms: u64,
    pub limit: usize,
    /// The token of the previous page.
    pub token: Option<&'a str>,
}

/// Records, the newest first. A page may be short and still have a token.
#[derive(Debug, Default)]
pub struct RecordPage {
    pub records: Vec<Record>,
    pub next_token: Option<String>,
    positions: Vec<EventPosition>,
}

impl RecordPage {
    /// Returns the token for the records after the one with an index.
    pub fn token_after(&self, index: usize) -> Option<String> {
        Some(hex::encode(self.positions.get(index)?.to_bytes()))
    }
}

/// Returns a page of records.
///
/// # Errors
/// The token is invalid, or a worker or the blob store does not respond in full.
pub async fn read(cx: &Context, query: RecordQuery<'_>) -> Result<RecordPage, ApiError> {
    let started_ms = cx.platform.unix_ms();
    let start = EventPosition::start_of(query.from_ms);
    let mut end = EventPosition::start_of(query.to_ms);
    if let Some(token) = query.token {
        let mut bytes = [0; 18];
        hex::decode_to_slice(token, &mut bytes)
            .map_err(|_| ApiError::validation("The NextToken is not valid."))?;
        end = end.min(EventPosition::from_bytes(bytes));
    }
    // A node without a match reads its whole range before any result can be returned. So a search
    // starts with a short range.
    let mut window_ms = if query.any_of.is_empty() {
        u64::MAX
    } else {
        FIRST_WINDOW_MS
    };
    let mut events = Vec::new();
    while start < end && cx.platform.unix_ms() < started_ms + PAGE_TIME_MS {
        let from_ms = end.timestamp_ms().min(started_ms).saturating_sub(window_ms);
        let bounds = start.max(EventPosition::start_of(from_ms))..end;
        let limit = query.limit.max(1) - events.len();
        let found = read_window(cx, RecordQuery { limit, ..query }, bounds.clone()).await?;
        let last = found.events.last().filter(|_| found.is_cut);
        end = last.map_or(bounds.start, |event| event.at);
        events.extend(found.events);
        if found.is_cut {
            break;
        }
        window_ms = window_ms.saturating_mul(WINDOW_GROWTH);
    }
    Ok(RecordPage {
        next_token: (start < end).then(|| hex::encode(end.to_bytes())),
        ..decode_retained(cx, &events).await?
    })
}

/// Deletes the workers' copies of the account's records. On a worker that does not respond, they
/// expire after a day.
pub async fn delete(cx: &Context) {
    use RecordGroup::{Failures, Payloads, Spans, Successes};
    let now = UnixMs(cx.platform.unix_ms());
    for group in [Failures, Successes, Spans, Payloads] {
        workers(cx).delete(cx.account(), &group.name(), now).await;
    }
}

/// Returns the invocations, calls and spans of traces, the newest first. `near_ms` is a time within
/// the traces, if one is known.
///
/// # Errors
/// A worker or the blob store does not respond in full.
pub async fn read_traces(
    cx: &Context,
    ids: &[String],
    near_ms: Option<u64>,
) -> Result<Vec<Record>, ApiError> {
    let now_ms = cx.platform.unix_ms();
    let ranges = ids.iter().map(|id| trace_range(id, near_ms, now_ms));
    let Some(range) = ranges.reduce(|a, b| a.start.min(b.start)..a.end.max(b.end)) else {
        return Ok(Vec::new());
    };
    let query = RecordQuery {
        groups: &[
            RecordGroup::Failures,
            RecordGroup::Successes,
            RecordGroup::Spans,
        ],
        any_of: ids,
        limit: TRACE_RECORDS_MAX,
        ..RecordQuery::default()
    };
    let bounds = EventPosition::start_of(range.start)..EventPosition::start_of(range.end);
    let found = read_window(cx, query, bounds).await?;
    let mut records = decode_retained(cx, &found.events).await?.records;
    records.retain(|record| ids.iter().any(|id| record.is_in_trace(id)));
    Ok(records)
}

/// Returns the time range that is searched for a trace. An X-Ray id contains its start time, but
/// the id of a W3C trace has random digits in that place.
pub fn trace_range(id: &str, near_ms: Option<u64>, now_ms: u64) -> Range<u64> {
    let (latest_ms, age_max_ms, unknown_ms) = match near_ms {
        Some(near_ms) => (near_ms, 6 * HOUR_MS, HOUR_MS),
        None => (now_ms, 30 * 24 * HOUR_MS, 24 * HOUR_MS),
    };
    let plausible = latest_ms.saturating_sub(age_max_ms)..latest_ms.saturating_add(MINUTE_MS);
    let start_ms = TraceHeader::start_ms(id).filter(|start_ms| plausible.contains(start_ms));
    let from_ms = start_ms.unwrap_or_else(|| latest_ms.saturating_sub(unknown_ms));
    let to_ms = near_ms
        .or(start_ms)
        .unwrap_or(now_ms)
        .saturating_add(HOUR_MS);
    from_ms.saturating_sub(MINUTE_MS)..to_ms
}

async fn read_window(
    cx: &Context,
    query: RecordQuery<'_>,
    bounds: Range<EventPosition>,
) -> Result<EventBatch, ApiError> {
    let streams = match query.functions {
        [] => StreamSelection::All,
        names => StreamSelection::Prefixed(names.iter().map(RecordStream::prefix).collect()),
    };
    let (streams, bounds) = (&streams, &bounds);
    let reads = query.groups.iter().map(|group| async move {
        let selection = EventSelection {
            account: cx.account(),
            group: &group.name(),
            streams,
            bounds: bounds.clone(),
            is_ascending: false,
            count: query.limit,
            ingested_from_ms: 0,
        };
        workers(cx).search(&selection, query.any_of).await
    });
    let batches = tokio::time::timeout(WINDOW_DEADLINE, try_join_all(reads)).await;
    let text = "The search took too long. Name a function or a shorter time range.";
    let batches = batches.map_err(|_| ApiError::service_unavailable(text))??;
    Ok(merge(batches, query.limit))
}

/// Merges the events of several groups, up to the first position at which one of them has a gap.
fn merge(batches: Vec<EventBatch>, limit: usize) -> EventBatch {
    let cut = batches.iter().filter(|batch| batch.is_cut);
    let oldest = cut.filter_map(|batch| Some(batch.events.last()?.at)).max();
    let mut events: Vec<_> = batches.into_iter().flat_map(|batch| batch.events).collect();
    events.retain(|event| oldest.is_none_or(|oldest| event.at >= oldest));
    events.sort_by_key(|event| Reverse(event.at));
    let is_cut = oldest.is_some() || events.len() >= limit;
    events.truncate(limit);
    EventBatch { events, is_cut }
}

/// Decodes the events that have neither expired nor been deleted with their function's log group.
async fn decode_retained(cx: &Context, events: &[LogEvent]) -> Result<RecordPage, ApiError> {
    let name = |event: &LogEvent| RecordStream::log_group(&event.stream)?.parse().ok();
    let names: BTreeSet<GroupName> = events.iter().filter_map(name).collect();
    let groups: BTreeMap<String, Option<LogGroup>> = futures::stream::iter(names)
        .map(|name| settings::group(cx, name))
        .buffer_unordered(SETTINGS_AT_A_TIME)
        .map_ok(|group| (group.name.into(), group.agreed))
        .try_collect()
        .await?;
    let (now, mut seen) = (UnixMs(cx.platform.unix_ms()), HashSet::new());
    let retained = events.iter().filter(|event| {
        let group =
            RecordStream::log_group(&event.stream).and_then(|name| groups.get(name)?.as_ref());
        let expired = RecordStream::expiry_cutoff(&event.stream, group, now);
        let deleted = group.and_then(|group| group.deleted).unwrap_or(UnixMs(0));
        // A write that timed out and was repeated has stored its records twice.
        event.at.timestamp_ms() >= expired.max(deleted).0 && seen.insert(event.message.as_str())
    });
    let decode = |event: &LogEvent| Some((Record::decode(event.message.as_bytes())?, event.at));
    let (records, positions) = retained.filter_map(decode).unzip();
    Ok(RecordPage {
        records,
        next_token: None,
        positions,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_merged_page_has_no_gaps() {
        let batch = |times: &[u64], is_cut| {
            let event = |at_ms: &u64| LogEvent {
                at: EventPosition::start_of(*at_ms),
                ingested_ms: *at_ms,
                stream: String::new(),
                message: String::new(),
            };
            let events = times.iter().map(event).collect();
            EventBatch { events, is_cut }
        };
        let page = merge(vec![batch(&[9, 7], true), batch(&[8, 1], false)], 10);
        let times: Vec<_> = page.events.iter().map(|event| event.ingested_ms).collect();
        assert_eq!((times, page.is_cut), (vec![9, 8, 7], true));
    }

    #[test]
    fn a_trace_is_searched_from_its_start_if_its_id_has_one() {
        let (start_ms, id) = (0x6000_0000 * 1_000, "1-60000000-bd862e3fe1be46a994272793");
        let now_ms = start_ms + 48 * HOUR_MS;
        assert_eq!(
            trace_range(id, None, now_ms),
            start_ms - MINUTE_MS..start_ms + HOUR_MS
        );
        let random = trace_range("1-f0000000-bd862e3fe1be46a994272793", None, now_ms);
        assert!(random.contains(&now_ms) && random.contains(&(now_ms - 24 * HOUR_MS)));
    }
}
