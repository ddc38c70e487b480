//! Notifications that an event has completed. They go to the function's destination for that
//! outcome, and for a failure also to its dead-letter queue. Each is tried a few times. "If Lambda
//! can't send a record to a destination, it sends a `DestinationDeliveryFailures` metric", and this
//! gateway also logs the failure.

use std::sync::Arc;

use bytes::Bytes;
use hearth_aws_client::{Sender, ServiceError};
use hearth_core::error::{Error, ErrorCode};
use hearth_core::events::{EventDetails, FunctionKey};
use hearth_core::ids::{AccountId, UnixMs};
use hearth_core::limits::ASYNC_REQUEST_MAX_BYTES;
use hearth_core::name::{FunctionRef, NameScope};
use hearth_core::{Arn, tenant};
use hearth_kit::requests::{BusEvent, EventTime, MessageAttribute};
use hearth_kit::{AccessQuery, TargetMessage};
use hearth_routing::lineage::{LineageId, RecursiveLoop};
use hearth_routing::{
    FunctionRecord, InvokeOutcome, VersionEntry, lineage, not_found, payload_or_empty_object,
};
use tracing::{info, warn};

use super::log::{EventLog, LeasedEvent, NewEvent};
use super::settle::TRIES_AWAY;
use super::{EventRunner, function_ref};
use crate::events::document::{
    BUS_SOURCE, DeadLetter, Invocation, Response, bus_detail_type, object_key, sanitize_for_message,
};
use crate::events::retry::CompletionCondition;
use crate::sources::memory::{BatchMemoryBudget, MemoryReservation};

/// The maximum message size of AWS topics.
const TOPIC_MAX_BYTES: usize = 256 * 1_024;
/// The maximum message size of SQS queues, also used for event buses, although those long had a
/// lower limit on AWS. A limit that is too high is harmless: the destination rejects the message,
/// and the gateway handles the rejection.
const MESSAGE_MAX_BYTES: usize = 1_024 * 1_024;

/// A completed event.
#[derive(Debug)]
pub(super) struct EventCompletion<'a> {
    pub(super) at: UnixMs,
    pub(super) event: &'a LeasedEvent,
    /// The trace header that the function received in its last attempt.
    pub(super) trace_id: Option<String>,
    pub(super) condition: CompletionCondition,
    /// The id by which recursive loop detection identifies the event's function in a chain of
    /// requests.
    pub(super) mark: LineageId,
    /// The number of attempts that count, including the last one.
    pub(super) attempts: u32,
}

/// The invocation record for a destination, with and without its payloads.
struct DestinationRecords {
    /// The record with its payloads, if the destination may accept them and there is memory for
    /// them.
    whole: Option<(MemoryReservation, String)>,
    /// The record without its payloads.
    brief: String,
}

/// The reason why a notification failed.
#[derive(Debug, thiserror::Error)]
enum NotifyError {
    #[error("it is not a queue, topic, bucket, event bus or function")]
    Unknown,
    /// The destination function is part of the recursive loop that was stopped. Its own event would
    /// be stopped too and cause the same notification again, endlessly.
    #[error("it is a part of the recursive loop that was stopped")]
    Loop,
    /// The role of the event's function may not invoke the destination.
    #[error("{0}")]
    Denied(String),
    #[error(transparent)]
    Service(#[from] ServiceError),
    #[error("{0}")]
    Core(#[from] Error),
}

/// Sends all notifications for a completed event. `outcome` is that of the last attempt, if the
/// function was run. The outcome may be large and the destinations may be slow, so it is dropped
/// before the records are sent.
pub(super) async fn notify_all(
    events: &EventRunner,
    record: &FunctionRecord,
    version: &VersionEntry,
    ending: &EventCompletion<'_>,
    outcome: Option<InvokeOutcome>,
) {
    let qualifier = ending.event.entry.details.qualifier.as_ref();
    let destinations = record
        .event_invoke(qualifier)
        .and_then(|m| m.destinations.as_ref());
    let function = &ending.event.entry.function;
    let sender = events.sender(function, &version.role, &propagated_trace_id(ending));
    let is_failure = ending.condition.is_failure();
    let destination = destinations.and_then(|named| {
        let named = if is_failure {
            &named.on_failure
        } else {
            &named.on_success
        };
        named.as_deref()
    });
    let dead_letters = version.dead_letter.as_deref().filter(|_| is_failure);
    let records = destination.map(|arn| (arn, records(events, ending, outcome.as_ref(), arn)));
    let letter = dead_letters.map(|arn| (arn, letter(ending, outcome.as_ref())));
    drop(outcome);
    if let Some((arn, records)) = records {
        let result = send_to_destination(events, &sender, ending, arn, records).await;
        report_failure(events, ending, arn, "DestinationDeliveryFailures", result);
    }
    if let Some((arn, letter)) = letter {
        let result = to_dead_letters(events, &sender, ending, arn, letter).await;
        report_failure(events, ending, arn, "DeadLetterErrors", result);
    }
}

/// Logs a failed notification, and counts it in the CloudWatch metric `metric`.
fn report_failure(
    events: &EventRunner,
    ending: &EventCompletion<'_>,
    arn: &str,
    metric: &str,
    result: Result<(), NotifyError>,
) {
    let Err(error) = result else {
        return;
    };
    events.metrics.destination_failures.inc();
    let entry = &ending.event.entry;
    events.count(metric, &function_ref(&entry.function, &entry.details));
    warn!(
        %error,
        arn,
        request_id = entry.request_id,
        account = %entry.function.account,
        function = %entry.function.function,
        condition = ending.condition.as_str(),
        "the destination of an event could not be notified"
    );
}

fn records(
    events: &EventRunner,
    ending: &EventCompletion<'_>,
    outcome: Option<&InvokeOutcome>,
    arn: &str,
) -> Result<DestinationRecords, Error> {
    let entry = &ending.event.entry;
    let function_arn = entry.arn(&events.functions.catalog.region);
    let payload = payload_or_empty_object(ending.event.payload.clone());
    let invocation = Invocation {
        at: ending.at,
        request_id: &entry.request_id,
        function_arn: &function_arn,
        condition: ending.condition,
        attempts: ending.attempts,
        payload: &payload,
        response: outcome.map(response),
    };
    let account = &entry.function.account;
    Ok(DestinationRecords {
        whole: record_with_payloads(&events.records, account, arn, invocation.record()?),
        brief: invocation.record_without_payloads()?,
    })
}

/// Returns the invocation record with its payloads. `None`: it is too large for the destination, or
/// there is no memory for it.
fn record_with_payloads(
    memory: &Arc<BatchMemoryBudget>,
    account: &AccountId,
    arn: &str,
    record: String,
) -> Option<(MemoryReservation, String)> {
    if record.len() > record_max_bytes(arn) {
        return None;
    }
    // Reserve twice the record's size, because the request to the destination holds a second copy.
    let reservation = memory.try_hold(account, 2 * record.len());
    if reservation.is_none() {
        info!(arn, %account, "a record is sent without its payloads, because too many records wait");
    }
    Some((reservation?, record))
}

/// Sends the record. If the destination does not accept the full record, it is sent without its
/// payloads.
async fn send_to_destination(
    events: &EventRunner,
    sender: &Sender<'_>,
    ending: &EventCompletion<'_>,
    arn: &str,
    records: Result<DestinationRecords, Error>,
) -> Result<(), NotifyError> {
    let DestinationRecords { whole, brief } = records?;
    if let Some((_room, record)) = whole {
        match send(events, sender, ending, arn, record).await {
            Err(NotifyError::Service(error)) if error.may_accept_smaller() => {
                info!(
                    %error,
                    arn,
                    request_id = ending.event.entry.request_id,
                    "a record is sent again without its payloads"
                );
            }
            result => return result,
        }
    }
    send(events, sender, ending, arn, brief).await
}

/// Returns the record size above which the payloads are dropped without trying to send them. Trying
/// is not enough, because a server may close the connection without a response when a request is
/// far too large.
fn record_max_bytes(arn: &str) -> usize {
    match service_of(arn) {
        Some("sns") => TOPIC_MAX_BYTES,
        Some("sqs" | "events") => MESSAGE_MAX_BYTES,
        // A destination function receives the record as an asynchronous invocation, so the size
        // limit of those applies.
        Some("lambda") => ASYNC_REQUEST_MAX_BYTES,
        // Buckets accept records of any size.
        _ => usize::MAX,
    }
}

async fn send(
    events: &EventRunner,
    sender: &Sender<'_>,
    ending: &EventCompletion<'_>,
    arn: &str,
    record: String,
) -> Result<(), NotifyError> {
    let entry = &ending.event.entry;
    let services = &events.services;
    match service_of(arn) {
        Some("sqs" | "sns") => {
            let body = sanitize_for_message(&record);
            services
                .send(sender, arn, &TargetMessage::new(&*body))
                .await?;
        }
        Some("s3") => {
            let random = events.functions.node_env.random.uuid();
            let key = object_key(&entry.function.function, ending.at, &random);
            services
                .put_object(sender, arn, &key, record.into())
                .await?;
        }
        Some("events") => {
            let function_arn = entry.arn(&events.functions.catalog.region);
            let mut message = TargetMessage::new(&record);
            message.envelope = BusEvent {
                source: BUS_SOURCE.to_owned(),
                detail_type: bus_detail_type(ending.condition).to_owned(),
                resources: vec![arn.to_owned(), function_arn],
                time: Some(EventTime::Seconds(ending.at.0 / 1_000)),
                ..BusEvent::default()
            };
            services.send(sender, arn, &message).await?;
        }
        Some("lambda") => send_to_function(events, sender, ending, arn, record).await?,
        _ => return Err(NotifyError::Unknown),
    }
    Ok(())
}

/// Returns the trace that the event's function would have propagated.
fn propagated_trace_id(ending: &EventCompletion<'_>) -> String {
    if let Some(trace_id) = &ending.trace_id {
        return trace_id.clone();
    }
    let mut trace_id = ending.event.entry.details.trace_id.clone();
    // Count the function in the request chain even if it did not run, so that a loop of
    // notifications is also detected and stopped.
    // Harmless: it fails only if loops are not allowed, and the last argument allows them.
    let _ = lineage::enter(&mut trace_id, ending.mark, true);
    trace_id
}

/// Invokes another function with the record as an event of its own, for the same tenant and in the
/// same chain of requests.
async fn send_to_function(
    events: &EventRunner,
    sender: &Sender<'_>,
    ending: &EventCompletion<'_>,
    arn: &str,
    record: String,
) -> Result<(), NotifyError> {
    let scope = NameScope {
        region: events.functions.catalog.region.clone(),
        account: ending.event.entry.function.account.clone(),
    };
    let function = FunctionRef::resolve(arn, None, &scope)?;
    let session = sender.session.as_ref();
    let session = session.map_err(|failure| NotifyError::Denied(failure.message.clone()))?;
    let record_of = events.functions.lookups.find_for_event(&function).await?;
    let question = AccessQuery {
        policy: record_of.policy(function.qualifier.as_ref()),
        is_own: function.account == scope.account,
        ..AccessQuery::new("lambda:InvokeFunction", arn)
    };
    let allowed = session.authorize(&question).await;
    allowed.map_err(|error| NotifyError::Denied(error.message().to_owned()))?;
    let target = record_of.find(
        function.qualifier.as_ref(),
        events.functions.node_env.random.u64(),
    );
    let target = target.ok_or_else(|| not_found(&function, &scope.region))?;
    let trace_id = propagated_trace_id(ending);
    let is_over = lineage::is_limit_reached(&trace_id, target.mark, target.may_loop);
    if is_over && ending.condition == CompletionCondition::RecursiveInvocation {
        return Err(NotifyError::Loop);
    }
    let tenant = ending.event.entry.details.tenant.clone();
    let tenant = tenant.filter(|_| target.isolates_tenants);
    tenant::check(target.isolates_tenants, tenant.as_ref())?;
    let event = NewEvent {
        request_id: events.functions.node_env.random.uuid(),
        function: FunctionKey {
            account: function.account,
            function: function.name,
        },
        details: EventDetails {
            qualifier: function.qualifier,
            tenant,
            trace_id,
            source: ending.event.entry.arn(&scope.region),
        },
        payload: record.into(),
    };
    let function = function_ref(&event.function, &event.details);
    append(&events.log, event).await?;
    events.count("AsyncEventsReceived", &function);
    Ok(())
}

/// Appends an event to the message log, retrying while the log is unavailable. Waiting costs
/// nothing, because the completed event that caused this one cannot be settled without the log
/// either.
async fn append(log: &dyn EventLog, event: NewEvent) -> Result<(), Error> {
    for _ in 1..TRIES_AWAY {
        match log.append(event.clone()).await {
            Err(error) if error.code == ErrorCode::Unavailable => {
                super::log_retry("the record of an event is not in the log yet", &error);
            }
            appended => return appended,
        }
    }
    log.append(event).await
}

fn letter(ending: &EventCompletion<'_>, outcome: Option<&InvokeOutcome>) -> DeadLetter {
    let request_id = &ending.event.entry.request_id;
    match outcome {
        Some(outcome) => DeadLetter::from_function_error(request_id, &outcome.payload),
        None if ending.condition == CompletionCondition::RecursiveInvocation => {
            DeadLetter::new(request_id, 400, &RecursiveLoop.to_string())
        }
        // The function was not run: the event was throttled until it was too old, or must not run
        // at all.
        None => DeadLetter::new(request_id, 429, "Rate Exceeded."),
    }
}

async fn to_dead_letters(
    events: &EventRunner,
    sender: &Sender<'_>,
    ending: &EventCompletion<'_>,
    arn: &str,
    letter: DeadLetter,
) -> Result<(), NotifyError> {
    if !matches!(service_of(arn), Some("sqs" | "sns")) {
        return Err(NotifyError::Unknown);
    }
    let body = sent_body(&ending.event.payload);
    let mut message = TargetMessage::new(&body);
    for attribute in letter.attributes() {
        let value = MessageAttribute::text(attribute.data_type, attribute.value);
        message.attributes.insert(attribute.name.to_owned(), value);
    }
    Ok(events.services.send(sender, arn, &message).await?)
}

/// Converts an event's payload to the body of a dead-letter message. Characters that queues and
/// topics reject are replaced, and so is an empty body, which they reject too.
fn sent_body(payload: &Bytes) -> String {
    let payload = payload_or_empty_object(payload.clone());
    sanitize_for_message(&String::from_utf8_lossy(&payload)).into_owned()
}

fn response(outcome: &InvokeOutcome) -> Response<'_> {
    let error = outcome.function_error.as_str();
    Response {
        executed_version: outcome.executed_version,
        function_error: (!error.is_empty()).then_some(error),
        payload: &outcome.payload,
    }
}

/// Returns the service of an ARN, for example `sqs` of `arn:aws:sqs:...`.
fn service_of(arn: &str) -> Option<&str> {
    Arn::parse(arn).map(|arn| arn.service)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::events::settle::tests::UnavailableLog;

    #[tokio::test]
    async fn a_record_for_a_function_waits_for_a_log_that_is_away() {
        let log = UnavailableLog::for_questions(30);
        let event = NewEvent {
            request_id: "r".to_owned(),
            function: FunctionKey {
                account: "123456789012".parse().unwrap(),
                function: "f".parse().unwrap(),
            },
            details: EventDetails::default(),
            payload: Bytes::new(),
        };
        let appended = append(&*log, event).await;
        assert_eq!((appended, log.remaining_failures()), (Ok(()), 0));
    }

    #[test]
    fn a_large_record_is_held_where_it_may_be_taken_and_there_is_room() {
        let memory = Arc::new(BatchMemoryBudget::default());
        let account = "000000000000".parse().unwrap();
        let queue = "arn:aws:sqs:us-east-1:000000000000:q";
        let is_held =
            |bytes| record_with_payloads(&memory, &account, queue, "x".repeat(bytes)).is_some();
        assert!(is_held(MESSAGE_MAX_BYTES) && !is_held(MESSAGE_MAX_BYTES + 1));
        let waiting = memory.try_hold(&account, 300 << 20);
        assert!(!is_held(MESSAGE_MAX_BYTES) && is_held(1_024));
        drop(waiting);
        assert!(is_held(MESSAGE_MAX_BYTES));
    }

    #[test]
    fn a_dead_letter_has_a_body_that_queues_take() {
        assert_eq!(sent_body(&Bytes::new()), "{}");
        let odd = Bytes::from("\"a\u{ffff}\"");
        assert_eq!(sent_body(&odd), "\"a\u{fffd}\"");
    }

    #[test]
    fn a_function_is_sent_no_record_that_is_too_large_for_an_event() {
        let function = "arn:aws:lambda:us-east-1:000000000000:function:f";
        assert_eq!(record_max_bytes(function), ASYNC_REQUEST_MAX_BYTES);
        assert_eq!(record_max_bytes("arn:aws:s3:::bucket"), usize::MAX);
    }

    #[test]
    fn a_destination_is_known_by_its_arn() {
        let table = [
            ("arn:aws:sqs:us-east-1:000000000000:q", Some("sqs")),
            ("arn:aws:s3:::bucket", Some("s3")),
            ("arn:aws-cn:lambda:r:1:function:f:live", Some("lambda")),
            ("bucket", None),
            ("", None),
        ];
        for (arn, requested) in table {
            assert_eq!(service_of(arn), requested, "{arn}");
        }
    }
}
