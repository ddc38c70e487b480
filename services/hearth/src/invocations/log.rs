//! The log of one invocation, which is a part of its sandbox's stream.

use hearth_kit::Context;
use hearth_kit::requests::{GetLogEvents, LogEvent};
use hearth_records::{InvocationRecord, mask_text};
use serde::Serialize;

use crate::LogLine;

/// The allowance for the difference between the clocks of a gateway and a worker.
const CLOCK_MARGIN_MS: u64 = 1_000;
/// The maximum number of pages of 1 MB that are read.
const PAGES_MAX: usize = 6;
/// The limits of the returned log. It keeps its end, where the error is.
const LINES_MAX: usize = 2_000;
const BYTES_MAX: usize = 1 << 20;

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct InvocationLog {
    log_status: &'static str,
    log: Vec<LogLine>,
}

impl InvocationLog {
    pub(super) fn messages(&self) -> impl Iterator<Item = &str> {
        self.log.iter().filter_map(|line| line.message.as_deref())
    }
}

/// Reads the log with the caller's own permissions.
pub(super) async fn read(cx: &Context, invocation: &InvocationRecord) -> InvocationLog {
    let empty = |log_status| InvocationLog {
        log_status,
        log: Vec::new(),
    };
    let Some(sandbox) = &invocation.sandbox else {
        return empty("Unavailable");
    };
    let phases = &invocation.phases;
    let start_ms = (invocation.start_time_us + phases.queue_us + phases.admission_us) / 1_000;
    let (mut events, mut token, mut is_complete) = (Vec::new(), None, false);
    for _ in 0..PAGES_MAX {
        let request = GetLogEvents {
            log_group_name: &invocation.function.log_group,
            log_stream_name: &sandbox.log_stream,
            start_time: start_ms.saturating_sub(CLOCK_MARGIN_MS),
            end_time: invocation.end_time_us() / 1_000 + CLOCK_MARGIN_MS,
            next_token: token.take(),
        };
        let page = match cx.send(&request).await {
            Ok(page) => page,
            Err(error) if error.code.contains("AccessDenied") => return empty("Denied"),
            // Harmless: the response says that the log is unavailable, and has the rest of the
            // invocation.
            Err(_) => return empty("Unavailable"),
        };
        is_complete = page.events.is_empty();
        events.splice(..0, page.events);
        token = Some(page.next_backward_token);
        if is_complete {
            break;
        }
    }
    let (own, mut bytes) = (own_events(&events, invocation, start_ms), 0);
    let is_shared = invocation.concurrency().is_some();
    let is_of_other =
        |event: &LogEvent| is_shared && names_other_request(event, &invocation.request_id);
    let own: Vec<&LogEvent> = own.iter().filter(|event| !is_of_other(event)).collect();
    is_complete |= own.first().copied().is_some_and(is_start);
    let kept = own.iter().rev().take(LINES_MAX).take_while(|event| {
        bytes += event.message.len();
        bytes <= BYTES_MAX
    });
    let skipped = own.len() - kept.count();
    let line = |event: &&LogEvent| LogLine {
        time_us: Some((event.timestamp * 1_000).cast_signed()),
        message: Some(mask_text(&event.message).into_owned()),
    };
    InvocationLog {
        log_status: if is_complete && skipped == 0 {
            "Complete"
        } else {
            "Truncated"
        },
        log: own[skipped..].iter().map(line).collect(),
    }
}

fn is_start(event: &LogEvent) -> bool {
    event.message.starts_with("START RequestId: ")
        || event.message.contains(r#""type":"platform.start""#)
}

/// Whether an event of a shared sandbox has the request id of another invocation.
fn names_other_request(event: &LogEvent, own: &str) -> bool {
    let is_id = |word: &str| word.len() == own.len() && word.matches('-').count() == 4;
    let text = &event.message;
    let after = |label| text.split_once(label).map(|(_, rest): (&str, &str)| rest);
    // A record of a client in the text format has the id in one of its first fields.
    let fields = text.split('\t').take(3).skip(1);
    let labels = [r#""requestId":"#, "RequestId: "]
        .into_iter()
        .filter_map(after);
    let labelled = labels.filter_map(|rest| {
        rest.split([' ', '"', '\t', '\n'])
            .find(|word| !word.is_empty())
    });
    !text.contains(own) && labelled.chain(fields).any(is_id)
}

/// Returns the events from an invocation's START line to the next one. A cold start includes the
/// init phase. If the system log level hides START lines, the events are selected by time.
fn own_events<'a>(
    events: &'a [LogEvent],
    invocation: &InvocationRecord,
    start_ms: u64,
) -> &'a [LogEvent] {
    let is_own =
        |event: &LogEvent| is_start(event) && event.message.contains(&invocation.request_id);
    let starts = (0..events.len()).filter(|index| is_own(&events[*index]));
    // Retries have the same request id.
    let Some(start) = starts.min_by_key(|index| events[*index].timestamp.abs_diff(start_ms)) else {
        let before = |ms| events.partition_point(|event| event.timestamp < ms);
        return &events[before(start_ms)..before(invocation.end_time_us() / 1_000 + 2)];
    };
    // A logged event may imitate a START line, but its sender cannot know the request id.
    let is_report = |event: &LogEvent| {
        let text = &event.message;
        (text.starts_with("REPORT RequestId: ") || text.contains(r#""type":"platform.report""#))
            && text.contains(&invocation.request_id)
    };
    let report = (start..events.len()).find(|index| is_report(&events[*index]));
    let next = match invocation.concurrency() {
        Some(_) => report.map(|report| report + 1),
        None => (report.unwrap_or(start) + 1..events.len()).find(|index| is_start(&events[*index])),
    };
    let first = if invocation.is_cold_start() { 0 } else { start };
    &events[first..next.unwrap_or(events.len())]
}
