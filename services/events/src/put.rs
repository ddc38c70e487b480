//! PutEvents and TestEventPattern.

use futures::future::join_all;
use hearth_aws_protocol::Timestamp;
use hearth_core::usage::items::{BUS_EVENTS, chunks};
use hearth_kit::pattern::Pattern;
use hearth_kit::{Context, Error, Identity, RequestInfo, pattern};
use serde_json::Value;

use crate::event::{self, Event, EventOrigin};
use crate::model::{
    PutEventsRequest, PutEventsRequestEntry, PutEventsResponse, PutEventsResultEntry,
    TestEventPatternRequest, TestEventPatternResponse,
};
use crate::names::BusName;
use crate::publish::{EventProvenance, publish};
use crate::{invalid_pattern, validation};

/// "The total entry size must be less than 1MB."
const ENTRIES_MAX_BYTES: usize = 1 << 20;
/// The number of bytes that an event's time adds to the size of an entry, as AWS counts it.
const TIME_BYTES: usize = 14;

/// Why a bus rejects an event: the error code and message.
type EntryRejection = (&'static str, String);

/// Puts events on buses. Responds once every target has received its event or the delivery is
/// queued in the message log.
pub(crate) async fn put_events(
    cx: &Context,
    input: PutEventsRequest,
) -> Result<PutEventsResponse, Error> {
    let entries = input.entries;
    if entries.iter().map(size).sum::<usize>() > ENTRIES_MAX_BYTES {
        return Err(validation(
            "Total size of the entries in the request is over the limit.",
        ));
    }
    // Concurrency is bounded, because the API model allows at most ten entries.
    let results = join_all(entries.into_iter().map(|entry| put(cx, entry))).await;
    let failed = results.iter().filter(|result| result.is_err()).count();
    let entries = results.into_iter().map(|result| match result {
        Ok(id) => PutEventsResultEntry {
            event_id: Some(id),
            ..PutEventsResultEntry::default()
        },
        Err((code, text)) => PutEventsResultEntry {
            error_code: Some(code.to_owned()),
            error_message: Some(text),
            ..PutEventsResultEntry::default()
        },
    });
    Ok(PutEventsResponse {
        failed_entry_count: i32::try_from(failed).ok(),
        entries: Some(entries.collect()),
    })
}

/// Returns the size of an entry.
/// Source: <https://docs.aws.amazon.com/eventbridge/latest/userguide/eb-putevent-size.html>.
fn size(entry: &PutEventsRequestEntry) -> usize {
    let texts = [&entry.source, &entry.detail_type, &entry.detail];
    let texts = texts.into_iter().flatten();
    let resources = entry.resources.iter().flatten();
    let bytes: usize = texts.chain(resources).map(String::len).sum();
    bytes + entry.time.map_or(0, |_| TIME_BYTES)
}

async fn put(cx: &Context, entry: PutEventsRequestEntry) -> Result<String, EntryRejection> {
    let bus = BusName::from_request(cx, entry.event_bus_name.as_deref());
    let home = Context {
        request: RequestInfo {
            trace_id: entry
                .trace_header
                .clone()
                .unwrap_or_else(|| cx.request.trace_id.clone()),
            ..cx.request.clone()
        },
        ..bus.owner_context(cx)
    };
    let bytes = size(&entry);
    let event = read(cx, entry)?;
    let id = event.id.clone();
    let put = publish(&home, &bus.name, &event, &EventProvenance::default()).await;
    put.map_err(|error| (error.code().name, error.message().to_owned()))?;
    // Events from services are not billed: "All state change events published by AWS services by
    // default are free."
    if !matches!(cx.caller.identity, Identity::Service { .. }) {
        let bus = format!("events:event-bus/{}", bus.name);
        home.record_usage(home.account(), BUS_EVENTS, &bus, chunks(bytes));
    }
    Ok(id)
}

/// Builds the event for an entry.
fn read(cx: &Context, entry: PutEventsRequestEntry) -> Result<Event, EntryRejection> {
    let provided = |value: Option<String>, name: &str| {
        value.filter(|value| !value.is_empty()).ok_or_else(|| {
            let text =
                format!("Parameter {name} is not valid. Reason: {name} is a required argument.");
            ("InvalidArgument", text)
        })
    };
    let source = provided(entry.source, "Source")?;
    let detail_type = provided(entry.detail_type, "DetailType")?;
    let detail = provided(entry.detail, "Detail")?;
    let is_service = matches!(cx.caller.identity, Identity::Service { .. });
    if source.starts_with("aws.") && !is_service {
        let text = "Not authorized for the source.";
        return Err(("NotAuthorizedForSourceException", text.to_owned()));
    }
    let malformed = || ("MalformedDetail", "Detail is malformed.".to_owned());
    let detail = event::detail(&detail).ok_or_else(malformed)?;
    let sent = entry.time.map(|Timestamp(time)| time.unix_timestamp());
    let sent = sent.and_then(|seconds| u64::try_from(seconds).ok()?.checked_mul(1_000));
    let origin = EventOrigin {
        account: cx.account(),
        region: &cx.region,
        unix_ms: sent.unwrap_or_else(|| cx.platform.unix_ms()),
    };
    let mut event = Event::new(cx.uuid(), &source, &detail_type, detail, origin);
    event.resources = entry.resources.unwrap_or_default();
    Ok(event)
}

/// Tests a pattern against an event, which must have the members of a real event.
pub(crate) async fn test_event_pattern(
    _: &Context,
    input: TestEventPatternRequest,
) -> Result<TestEventPatternResponse, Error> {
    let pattern = Pattern::read(&input.event_pattern);
    let event = hearth_core::json::from_str(&input.event);
    let Ok(event @ Value::Object(_)) = event else {
        return Err(validation("Parameter Event is not valid."));
    };
    let pattern = pattern.map_err(invalid_pattern)?;
    let needed = ["id", "account", "source", "time", "region", "detail-type"];
    if needed.iter().any(|name| event.get(*name).is_none()) {
        let text = "Parameter Event is not valid. Reason: the event needs the fields id, account, source, time, region and detail-type.";
        return Err(validation(text));
    }
    let result = pattern.matches(&pattern::NormalizedEvent::from(&event));
    let result = result.map_err(|_| validation("The event is too large for this pattern."))?;
    Ok(TestEventPatternResponse {
        result: Some(result),
    })
}
