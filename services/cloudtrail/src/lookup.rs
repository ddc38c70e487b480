//! LookupEvents: an account's events, the newest first.

use hearth_aws_protocol::{ApiError, Timestamp};
use hearth_kit::{Context, timestamp};
use hearth_logs::{FilterLogEventsRequest, FilteredLogEvent};
use serde_json::Value;

use crate::event::{StoredEvent, search_term};
use crate::{
    Event, LookupAttribute, LookupEventsRequest, LookupEventsResponse, Resource, codes, log_group,
};

const PAGE_MAX: i32 = 50;
/// The maximum number of log pages that are searched for one response. A response without events
/// may then have a token.
const SEARCHED_PAGES_MAX: usize = 4;

pub(crate) async fn lookup(
    cx: &Context,
    input: LookupEventsRequest,
) -> Result<LookupEventsResponse, ApiError> {
    if input
        .start_time
        .zip(input.end_time)
        .is_some_and(|(start, end)| start > end)
    {
        let text = "The start time must not be after the end time.";
        return Err(ApiError::new(codes::INVALID_TIME_RANGE, text));
    }
    let term = match input.lookup_attributes.as_deref().unwrap_or_default() {
        [] => None,
        [attribute] => Some(term(attribute)),
        _ => {
            let text = "You can specify only one lookup attribute.";
            return Err(ApiError::new(codes::INVALID_LOOKUP_ATTRIBUTES, text));
        }
    };
    let mut response = LookupEventsResponse {
        events: None,
        next_token: input.next_token,
    };
    // The only category that a request can name is that of Insights events, and Hearth has none.
    if input.event_category.is_some() {
        (response.events, response.next_token) = (Some(Vec::new()), None);
        return Ok(response);
    }
    // Events have whole seconds, and both ends of the range are included.
    let second_ms = |time: Timestamp| time.0.unix_timestamp().max(0).saturating_mul(1_000);
    let group = log_group(cx, cx.account());
    let mut events: Vec<Event> = Vec::new();
    for _ in 0..SEARCHED_PAGES_MAX {
        let request = FilterLogEventsRequest {
            start_time: input.start_time.map(second_ms),
            end_time: input
                .end_time
                .map(|time| second_ms(time).saturating_add(999)),
            filter_pattern: term.clone(),
            next_token: response.next_token.take(),
            limit: Some(input.max_results.unwrap_or(PAGE_MAX)),
            start_from_head: Some(false),
            ..FilterLogEventsRequest::default()
        };
        let page = group.filter(request).await.map_err(from_logs)?;
        for event in page.events.into_iter().flatten() {
            // A write that timed out and was repeated has stored its events twice.
            let is_new = |new: &Event| events.iter().all(|known| known.event_id != new.event_id);
            let event = read(&event, parse(&event)?, term.as_ref()).filter(is_new);
            events.extend(event);
        }
        response.next_token = page.next_token;
        if !events.is_empty() || response.next_token.is_none() {
            break;
        }
    }
    response.events = Some(events);
    Ok(response)
}

fn term(attribute: &LookupAttribute) -> String {
    let (key, value) = (attribute.attribute_key.as_str(), &attribute.attribute_value);
    match key {
        "ReadOnly" => search_term(key, &value.to_ascii_lowercase()),
        // AWS adds the API's version to the names of Lambda's events: `CreateFunction20150331`.
        "EventName" => search_term(key, value.split_once("20").map_or(value, |(name, _)| name)),
        _ => search_term(key, value),
    }
}

fn from_logs(error: ApiError) -> ApiError {
    if error.code() == hearth_logs::codes::INVALID_PARAMETER {
        return ApiError::new(codes::INVALID_NEXT_TOKEN, "Invalid NextToken.");
    }
    error
}

/// Parses a stored event. A damaged one is an error, because an audit log must not hide a gap.
fn parse(event: &FilteredLogEvent) -> Result<StoredEvent, ApiError> {
    hearth_core::json::from_str(event.message.as_deref().unwrap_or("")).map_err(|_| {
        let seconds = event.timestamp.unwrap_or(0) / 1_000;
        ApiError::internal_failure(format!(
            "The event at Unix time {seconds} is damaged. Use a time range without that second."
        ))
    })
}

/// Converts a stored event, if it has the term. The filter also finds a term in a caller's input.
fn read(event: &FilteredLogEvent, stored: StoredEvent, term: Option<&String>) -> Option<Event> {
    if term.is_some_and(|term| !stored.terms.contains(term)) {
        return None;
    }
    let (record, text) = (&stored.record, |value: &Value| {
        value.as_str().map(str::to_owned)
    });
    let resource = |[kind, name]: [String; 2]| Resource {
        resource_type: Some(kind),
        resource_name: Some(name),
    };
    Some(Event {
        event_id: text(&record["eventID"]),
        event_name: text(&record["eventName"]),
        read_only: Some(record["readOnly"].to_string()),
        access_key_id: text(&record["userIdentity"]["accessKeyId"]),
        event_time: Some(timestamp(event.timestamp?.unsigned_abs() / 1_000 * 1_000)),
        event_source: text(&record["eventSource"]),
        cloud_trail_event: Some(record.to_string()),
        username: stored.username,
        resources: Some(stored.resources.into_iter().map(resource).collect()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_event_is_an_error_that_names_its_time() {
        let event = FilteredLogEvent {
            message: Some("{".to_owned()),
            timestamp: Some(1_234_000),
            ..FilteredLogEvent::default()
        };
        assert!(parse(&event).is_err_and(|error| error.message().contains("1234")));
    }
}
