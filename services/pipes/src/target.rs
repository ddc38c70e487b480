//! Calls of enrichments and targets, with the permissions of the pipe's role.
//! Source: <https://docs.aws.amazon.com/eventbridge/latest/userguide/eb-pipes-event-target.html>.

use std::collections::BTreeSet;
use std::ops::Range;

use hearth_core::Arn;
use hearth_core::limits::{ASYNC_REQUEST_MAX_BYTES, SYNC_REQUEST_MAX_BYTES};
use hearth_events::model::HttpParameters;
use hearth_events::{call_api, call_destination};
use hearth_kit::requests::{BusEvent, EventTime, Invoke, StartSyncExecution};
use hearth_kit::{
    AccessQuery, CallError, Context, Error, Reservation, Target, TargetKind, TargetMessage,
};
use hearth_lambda::mapping::delivery::reported_failures;
use serde_json::Value;

use crate::documents::PipeSettings;
use crate::input::{PipeVariables, decoded, input, setting};
use crate::invalid;

/// The maximum size of the input of a state machine's execution.
const EXECUTION_INPUT_MAX_BYTES: usize = 256 << 10;

/// The most that a template or an enrichment may make of one batch: four times the largest batch.
const BATCH_MAX_BYTES: usize = 24 << 20;

/// An event to be sent to the target.
pub(crate) struct OutgoingEvent {
    /// The event as JSON, for settings that refer to a part of it.
    event: String,
    /// The input for the target.
    input: String,
}

impl OutgoingEvent {
    /// Applies a template to events, and reserves the inputs in `memory`.
    pub(crate) fn all(
        memory: &mut Reservation,
        events: Vec<String>,
        template: Option<&str>,
        variables: &PipeVariables<'_>,
    ) -> Result<Vec<Self>, CallError> {
        let (mut all, mut bytes) = (Vec::new(), 0);
        for event in events {
            let input = input(template, &event, variables)?;
            if template.is_some() {
                bytes += input.len();
                reserve(memory, bytes)?;
            }
            all.push(Self { event, input });
        }
        Ok(all)
    }
}

/// Reserves the `bytes` that a template or an enrichment has made of a batch so far.
pub(crate) fn reserve(memory: &mut Reservation, bytes: usize) -> Result<(), CallError> {
    if bytes > BATCH_MAX_BYTES {
        let text = "A template or an enrichment makes more than 24 MiB of one batch. Use a smaller BatchSize.";
        return Err(CallError::new("PayloadTooLarge", text, 400));
    }
    Ok(memory.grow_for_expansion(bytes)?)
}

fn invalid_parameters(error: serde_json::Error) -> CallError {
    CallError::new("InternalFailure", error.to_string(), 500)
}

/// The events that the target did not accept.
#[derive(Default)]
pub(crate) struct FailedEvents {
    /// Their positions in the list that was sent.
    pub(crate) positions: BTreeSet<usize>,
    /// The ids that a function reported.
    pub(crate) ids: BTreeSet<String>,
}

impl From<Vec<usize>> for FailedEvents {
    fn from(positions: Vec<usize>) -> Self {
        Self {
            positions: positions.into_iter().collect(),
            ids: BTreeSet::new(),
        }
    }
}

/// Whether an ARN is that of an HTTP endpoint: an API destination, or an API.
fn is_web(arn: &str) -> bool {
    let arn = Arn::parts(arn);
    matches!(
        (arn.service, arn.type_and_id().0),
        ("execute-api", _) | ("events", "api-destination")
    )
}

/// Whether an ARN is that of a function or a state machine, which get all events as one array.
pub(crate) fn takes_batches(arn: &str) -> bool {
    // Harmless: a resource that accepts no messages takes no batches.
    matches!(
        Target::new(arn).kind(),
        Ok(TargetKind::Function | TargetKind::StateMachine)
    )
}

/// Returns the maximum size of the array for a synchronous call of a function or a state machine.
pub(crate) fn batch_max_bytes(arn: &str) -> usize {
    match Arn::parts(arn).service {
        "states" => EXECUTION_INPUT_MAX_BYTES,
        _ => SYNC_REQUEST_MAX_BYTES,
    }
}

/// Checks that Hearth can call an enrichment.
pub(crate) fn check_enrichment(arn: &str) -> Result<(), Error> {
    if takes_batches(arn) || is_web(arn) {
        Ok(())
    } else {
        Err(invalid(format!(
            "{arn} cannot enrich events. Use a function, a state machine, an API destination or an API."
        )))
    }
}

/// Checks that Hearth can call the target of a pipe.
pub(crate) fn check(settings: &PipeSettings) -> Result<(), Error> {
    let arn = settings.target.as_str();
    if !is_web(arn) && Target::new(arn).kind().is_err() {
        return Err(invalid(format!(
            "{arn} cannot be the target of a pipe. The supported targets are functions, queues, topics, buses, Kinesis \
             and Firehose streams, log groups, state machines, API destinations and APIs."
        )));
    }
    let parameters = settings.target_parameters.as_ref();
    let has_key = parameters.is_some_and(|all| all.kinesis_stream_parameters.is_some());
    if Arn::parts(arn).service == "kinesis" && !has_key {
        Err(invalid("A Kinesis stream needs a PartitionKey."))
    } else {
        Ok(())
    }
}

/// Packs inputs into JSON arrays of at most `max_bytes`, each with the positions of its inputs. An
/// input that is not JSON becomes a string. One that is too large has an array of its own.
pub(crate) fn arrays(events: &[OutgoingEvent], max_bytes: usize) -> Vec<(Range<usize>, String)> {
    let mut arrays: Vec<(Range<usize>, String)> = Vec::new();
    for (position, OutgoingEvent { input, .. }) in events.iter().enumerate() {
        let item = as_json(input);
        match arrays.last_mut() {
            Some((positions, array)) if array.len() + item.len() < max_bytes => {
                array.pop();
                array.extend([",", item.as_str(), "]"]);
                positions.end += 1;
            }
            _ => arrays.push((position..position + 1, format!("[{item}]"))),
        }
    }
    arrays
}

/// Invokes a function or runs an Express workflow, and returns its response.
pub(crate) async fn invoke(cx: &Context, arn: &str, payload: &str) -> Result<String, CallError> {
    if Arn::parts(arn).service == "states" {
        let request = StartSyncExecution {
            state_machine_arn: arn,
            input: payload,
        };
        let response = cx.send(&request).await?;
        return response.output.ok_or_else(|| {
            let error = response.error.unwrap_or(response.status);
            CallError::new("ExecutionFailed", error, 400)
        });
    }
    let response = cx.send(&Invoke::new(arn, payload)).await?;
    match response.function_error {
        None => Ok(response.payload),
        Some(_) => Err(CallError::new("FunctionError", response.payload, 400)),
    }
}

/// Sends one event to an HTTP endpoint and returns the response as JSON. Text becomes a string.
pub(crate) async fn request(
    cx: &Context,
    arn: &str,
    parameters: Option<HttpParameters>,
    sent: &OutgoingEvent,
) -> Result<String, CallError> {
    let Arn {
        service, resource, ..
    } = Arn::parts(arn);
    let parameters = parameters.map(|parameters| {
        let text = "The HTTP parameters have more than 100 paths, or select more than 64 KiB.";
        let resolved = parameters.resolve_paths(&decoded(&sent.event));
        resolved.ok_or_else(|| CallError::new("PayloadTooLarge", text, 400))
    });
    let parameters = parameters.transpose()?;
    let response = match service {
        "execute-api" => {
            cx.permissions
                .check_access(&AccessQuery::new("execute-api:Invoke", arn))?;
            call_api(cx, parameters.as_ref(), resource, &sent.input).await
        }
        _ => call_destination(cx, parameters.as_ref(), arn, &sent.input).await,
    };
    // Report a connection failure or a bad gateway as a client error, so that it counts as a
    // delivery attempt like any other error response.
    let response = response.map_err(|failure| match failure.code.as_str() {
        "SDK_CLIENT_ERROR" | "BadGateway" => CallError::new(failure.code, failure.message, 400),
        _ => failure,
    })?;
    let body = String::from_utf8_lossy(response.body());
    Ok(as_json(&body))
}

/// Returns a text unchanged if it is JSON, and otherwise as a JSON string.
fn as_json(text: &str) -> String {
    if hearth_core::json::is_well_formed(text) {
        text.to_owned()
    } else {
        Value::from(text).to_string()
    }
}

/// Converts the HTTP parameters of an enrichment or a target to the common type. The conversion
/// goes through JSON, because all these types have the same member names.
pub(crate) fn http(
    parameters: Option<&impl serde::Serialize>,
) -> Result<Option<HttpParameters>, CallError> {
    let value = serde_json::to_value(parameters).map_err(invalid_parameters)?;
    serde_json::from_value(value).map_err(invalid_parameters)
}

/// Sends events to the target of a pipe. Returns those that the target did not accept.
pub(crate) async fn send(
    cx: &Context,
    variables: &PipeVariables<'_>,
    events: &[OutgoingEvent],
) -> Result<FailedEvents, CallError> {
    let arn = variables.settings.target.as_str();
    if is_web(arn) {
        return to_web(cx, variables.settings, events)
            .await
            .map(FailedEvents::from);
    }
    let target = Target::new(arn);
    let kind = target.kind()?;
    if takes_batches(arn) {
        return send_batches(cx, variables.settings, events).await;
    }
    let options = events.iter().map(|sent| options(kind, variables, sent));
    let options: Vec<MessageOptions> = options.collect();
    let messages = events
        .iter()
        .zip(&options)
        .map(|(sent, options)| TargetMessage {
            key: options.key.as_deref(),
            deduplication_id: options.deduplication_id.as_deref(),
            unix_ms: options.unix_ms,
            envelope: options.envelope.clone(),
            ..TargetMessage::new(&sent.input)
        });
    let failed = target.send_all(cx, &messages.collect::<Vec<_>>()).await?;
    Ok(failed.into())
}

/// Sends events to an HTTP endpoint one by one. Returns the indexes of those that it did not
/// accept.
async fn to_web(
    cx: &Context,
    settings: &PipeSettings,
    events: &[OutgoingEvent],
) -> Result<Vec<usize>, CallError> {
    let parameters = settings.target_parameters.as_ref();
    let parameters = http(parameters.and_then(|all| all.http_parameters.as_ref()))?;
    let mut failed = Vec::new();
    for (position, event) in events.iter().enumerate() {
        match request(cx, &settings.target, parameters.clone(), event).await {
            Ok(_) => {}
            Err(failure) if failed.len() + 1 == events.len() => return Err(failure),
            // Harmless: the event is reported as failed, so its source retries it.
            Err(_) => failed.push(position),
        }
    }
    Ok(failed)
}

/// Calls a function or a state machine with all events: "the entire JSON array is sent in one request. The request
/// is sent as a JSON array even if the batch size is 1." Events that exceed a request follow in
/// further requests, until one fails.
async fn send_batches(
    cx: &Context,
    settings: &PipeSettings,
    events: &[OutgoingEvent],
) -> Result<FailedEvents, CallError> {
    let arn = settings.target.as_str();
    let all = settings.target_parameters.as_ref();
    let parameters = all.and_then(|all| all.lambda_function_parameters.as_ref());
    let kind = parameters.and_then(|parameters| parameters.invocation_type.as_deref());
    let workflow = all.and_then(|all| all.step_function_state_machine_parameters.as_ref());
    let kind = kind.or_else(|| workflow?.invocation_type.as_deref());
    if kind == Some("FIRE_AND_FORGET") {
        let arrays = arrays(events, batch_max_bytes(arn).min(ASYNC_REQUEST_MAX_BYTES));
        let messages: Vec<_> = arrays
            .iter()
            .map(|(_, array)| TargetMessage::new(array))
            .collect();
        let failed = Target::new(arn).send_all(cx, &messages).await?;
        let positions = failed.into_iter().flat_map(|index| arrays[index].0.clone());
        return Ok(positions.collect::<Vec<_>>().into());
    }
    let mut failed = FailedEvents::default();
    for (positions, array) in arrays(events, batch_max_bytes(arn)) {
        if !failed.ids.is_empty() || !failed.positions.is_empty() {
            failed.positions.extend(positions);
            continue;
        }
        match invoke(cx, arn, &array).await {
            // Only an object can report failures.
            Ok(response) if !response.trim_start().starts_with('{') => {}
            Ok(response) => match reported_failures(response.as_bytes()) {
                Some(ids) => failed.ids = ids,
                None => failed.positions.extend(positions),
            },
            Err(failure) if positions.start == 0 => return Err(failure),
            // Harmless: the events are reported as failed, so their source retries them.
            Err(_) => failed.positions.extend(positions),
        }
    }
    Ok(failed)
}

/// The members of a [`TargetMessage`] that a pipe's target parameters set.
#[derive(Default)]
struct MessageOptions {
    key: Option<String>,
    deduplication_id: Option<String>,
    unix_ms: Option<u64>,
    envelope: BusEvent,
}

/// Evaluates the target parameters for one event.
fn options(
    kind: TargetKind,
    variables: &PipeVariables<'_>,
    sent: &OutgoingEvent,
) -> MessageOptions {
    let event = decoded(&sent.event);
    let value = |parameter: Option<String>| setting(parameter.as_ref(), &event);
    let all = variables
        .settings
        .target_parameters
        .clone()
        .unwrap_or_default();
    let mut options = MessageOptions::default();
    match kind {
        TargetKind::Queue => {
            let parameters = all.sqs_queue_parameters.unwrap_or_default();
            options.key = value(parameters.message_group_id);
            options.deduplication_id = value(parameters.message_deduplication_id);
        }
        TargetKind::KinesisStream => {
            options.key = value(
                all.kinesis_stream_parameters
                    .map(|parameters| parameters.partition_key),
            );
        }
        TargetKind::LogGroup => {
            let parameters = all.cloud_watch_logs_parameters.unwrap_or_default();
            options.key = parameters
                .log_stream_name
                .or_else(|| Some(variables.pipe.name().to_owned()));
            options.unix_ms = value(parameters.timestamp).and_then(|at| at.parse().ok());
        }
        TargetKind::Bus => {
            let parameters = all.event_bridge_event_bus_parameters.unwrap_or_default();
            let service = Arn::parts(&variables.settings.source).service;
            let resources = parameters.resources.into_iter().flatten();
            options.envelope = BusEvent {
                source: value(parameters.source)
                    .unwrap_or_else(|| format!("Pipe {}", variables.pipe.name())),
                detail_type: value(parameters.detail_type)
                    .unwrap_or_else(|| format!("Event from aws:{service}")),
                resources: resources.filter_map(|one| value(Some(one))).collect(),
                time: value(parameters.time).map(EventTime::Text),
                ..BusEvent::default()
            };
        }
        TargetKind::Function
        | TargetKind::Topic
        | TargetKind::FirehoseStream
        | TargetKind::StateMachine => {}
    }
    options
}
