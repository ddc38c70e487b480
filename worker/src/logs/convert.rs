//! Conversion between the protobuf log messages and Hearth's types.

use std::ops::Range;

use hearth_core::ids::{AccountId, UnixMs};
use hearth_core::limits::TAIL_GROUPS_MAX;
use hearth_core::logs::{GroupName, LogGroupRule, RetentionDays, StreamName};
use hearth_logstore::page::EventPosition;
use hearth_logstore::selection::{STREAMS_MAX, StreamSelection};
use hearth_logstore::{GroupSummary, NewEvent, ReadQuery, StoredEvent, StreamSummary};
use hearth_proto::internal::v1 as pb;
use tonic::Status;

fn malformed(field: &'static str, why: impl std::fmt::Display) -> Status {
    Status::invalid_argument(format!("{field}: {why}"))
}

pub(super) fn account(text: &str) -> Result<AccountId, Status> {
    text.parse().map_err(|error| malformed("account", error))
}

pub(super) fn group(field: &'static str, text: &str) -> Result<GroupName, Status> {
    GroupName::from_stored(text).map_err(|error| malformed(field, error))
}

pub(super) fn stream(field: &'static str, text: &str) -> Result<StreamName, Status> {
    text.parse().map_err(|error| malformed(field, error))
}

pub(super) fn new_event(event: &pb::NewLogEvent) -> NewEvent<'_> {
    NewEvent {
        timestamp_ms: event.timestamp_ms,
        message: &event.message,
    }
}

/// Parses and validates the log group names of a tail request.
pub(super) fn groups(names: &[String]) -> Result<Vec<GroupName>, Status> {
    if names.is_empty() || names.len() > TAIL_GROUPS_MAX {
        let why = format!("there must be 1 to {TAIL_GROUPS_MAX}");
        return Err(malformed("groups", why));
    }
    names.iter().map(|name| group("groups", name)).collect()
}

pub(super) fn streams(sent: Option<&pb::LogStreams>) -> Result<StreamSelection, Status> {
    let Some(pb::LogStreams { names, prefixes }) = sent else {
        return Ok(StreamSelection::All);
    };
    let parse = |field, list: &[String]| {
        if list.len() > STREAMS_MAX {
            return Err(malformed(field, format!("more than {STREAMS_MAX}")));
        }
        let one = |name: &String| name.parse().map_err(|error| malformed(field, error));
        list.iter().map(one).collect::<Result<Vec<_>, Status>>()
    };
    match (names.as_slice(), prefixes.as_slice()) {
        ([], []) => Ok(StreamSelection::All),
        (names, []) => {
            let names = parse("streams.names", names)?;
            Ok(StreamSelection::Named(names.into_iter().collect()))
        }
        ([], prefixes) => Ok(StreamSelection::Prefixed(parse(
            "streams.prefixes",
            prefixes,
        )?)),
        (_, _) => Err(malformed("streams", "both names and prefixes")),
    }
}

/// Parses the position of a log event from a protobuf field. Returns the argument `none` if the
/// field is empty.
fn position(
    field: &'static str,
    bytes: &[u8],
    none: EventPosition,
) -> Result<EventPosition, Status> {
    if bytes.is_empty() {
        return Ok(none);
    }
    let bytes = bytes.try_into();
    let bytes = bytes.map_err(|_| malformed(field, "a position has 18 bytes"))?;
    Ok(EventPosition::from_bytes(bytes))
}

fn bounds(request: &pb::ReadLogEventsRequest) -> Result<Range<EventPosition>, Status> {
    let from = position("from", &request.from, EventPosition::FIRST)?;
    let to = position("to", &request.to, EventPosition::LAST)?;
    // A range that ends before it begins has no events.
    Ok(from..to.max(from))
}

/// Converts a request to read log events into a query for the log store. If the request has no
/// event limit, the query covers all events.
pub(super) fn query(request: &pb::ReadLogEventsRequest) -> Result<ReadQuery, Status> {
    let max = usize::try_from(request.max_events).unwrap_or(usize::MAX);
    Ok(ReadQuery {
        streams: streams(request.streams.as_ref())?,
        bounds: bounds(request)?,
        ingested_from_ms: request.ingested_from_ms,
        is_ascending: !request.descending,
        looked_at: if max == 0 { usize::MAX } else { max },
    })
}

pub(super) fn group_summary(group: GroupSummary) -> pb::LogGroupSummary {
    pb::LogGroupSummary {
        name: group.name.into(),
        created_ms: group.created_ms,
        bytes: group.bytes,
    }
}

pub(super) fn stream_summary(stream: StreamSummary) -> pb::LogStreamSummary {
    pb::LogStreamSummary {
        name: stream.name.into(),
        first_event_ms: stream.first_event_ms,
        last_event_ms: stream.last_event_ms,
        last_ingested_ms: stream.last_ingested_ms,
        bytes: stream.bytes,
    }
}

pub(super) fn event(event: StoredEvent) -> pb::LogEvent {
    pb::LogEvent {
        position: event.at.to_bytes().to_vec().into(),
        ingested_ms: event.ingested_ms,
        stream: event.stream.into(),
        message: event.message,
    }
}

pub(super) fn group_key((account, group): &(AccountId, GroupName)) -> pb::LogGroupKey {
    pb::LogGroupKey {
        account: account.as_str().to_owned(),
        name: group.as_str().to_owned(),
    }
}

/// Parses the controllers' retention and deletion rule for a log group. Returns `None` if it is
/// malformed.
pub(super) fn rule(sent: &pb::LogGroupRule) -> Option<(AccountId, LogGroupRule)> {
    let key = sent.key.as_ref()?;
    let rule = LogGroupRule {
        name: key.name.parse().ok()?,
        retention: match sent.retention_days {
            0 => None,
            // An invalid retention period is ignored and the events are kept, because applying it
            // would delete them too early or too late.
            days => RetentionDays::try_from(days).ok(),
        },
        deleted: (sent.deleted_ms > 0).then_some(UnixMs(sent.deleted_ms)),
    };
    Some((key.account.parse().ok()?, rule))
}
