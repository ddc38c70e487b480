//! Calls of enrichments and targets, with the permissions of the pipe's role.
//! Source: <https://docs.aws.amazon.com/eventbridge/latest/userguide/eb-pipes-event-target.html>.

use hearth_core::Arn;
use hearth_events::model::HttpParameters;
use hearth_events::{call_api, call_destination};
use hearth_kit::requests::{BusEvent, EventTime, Invoke};
use hearth_kit::{AccessQuery, CallError, Context, Error, Target, TargetKind, TargetMessage};
use serde_json::Value;

use crate::documents::PipeSettings;
use crate::input::{PipeVariables, decoded, setting, text};
use crate::invalid;

/// An event to be sent to the target.
pub(crate) struct OutgoingEvent {
    /// The event, for settings that refer to a part of it.
    pub(crate) event: Value,
    /// The input for the target.
    pub(crate) input: String,
}

/// The events that the target did not accept.
pub(crate) enum FailedEvents {
    /// The positions of the rejected events in the list that was sent.
    Places(Vec<usize>),
    /// The ids that the target reported.
    Ids(Vec<String>),
}

/// Whether an ARN is that of an HTTP endpoint: an API destination, or an API.
fn is_web(arn: &str) -> bool {
    let arn = Arn::parts(arn);
    matches!(
        (arn.service, arn.type_and_id().0),
        ("execute-api", _) | ("events", "api-destination")
    )
}

/// Checks that Hearth can call an enrichment.
pub(crate) fn check_enrichment(arn: &str) -> Result<(), Error> {
    if Arn::parts(arn).service == "lambda" || is_web(arn) {
        Ok(())
    } else {
        Err(invalid(format!(
            "{arn} cannot enrich events. Hearth has functions, API destinations and APIs as enrichments."
        )))
    }
}

/// Checks that Hearth can call the target of a pipe.
pub(crate) fn check(settings: &PipeSettings) -> Result<(), Error> {
    let arn = settings.target.as_str();
    if !is_web(arn) && Target::new(arn).kind().is_err() {
        return Err(invalid(format!(
            "{arn} cannot be the target of a pipe. Hearth has functions, queues, topics, buses, Kinesis \
             and Firehose streams, log groups, API destinations and APIs as targets."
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

/// Returns inputs as a JSON array. An input that is not JSON becomes a string.
pub(crate) fn array<'a>(inputs: impl Iterator<Item = &'a str>) -> String {
    let is_json = |text: &str| serde_json::from_str::<serde::de::IgnoredAny>(text).is_ok();
    let inputs = inputs.map(|text| {
        if is_json(text) {
            text.to_owned()
        } else {
            Value::from(text).to_string()
        }
    });
    format!("[{}]", inputs.collect::<Vec<_>>().join(","))
}

/// Invokes a function and returns its JSON response.
pub(crate) async fn invoke(cx: &Context, arn: &str, payload: String) -> Result<Value, CallError> {
    let response = cx.send(&Invoke::new(arn, &payload)).await?;
    let payload = hearth_core::json::from_str(&response.payload).unwrap_or_default();
    match response.function_error {
        None => Ok(payload),
        Some(_) => Err(CallError::new("FunctionError", payload.to_string(), 400)),
    }
}

/// Sends one event to an HTTP endpoint and returns the response: JSON or text.
pub(crate) async fn request(
    cx: &Context,
    arn: &str,
    parameters: Option<HttpParameters>,
    sent: &OutgoingEvent,
) -> Result<Value, CallError> {
    let Arn {
        service, resource, ..
    } = Arn::parts(arn);
    let parameters = parameters.map(|parameters| parameters.resolve_paths(&decoded(&sent.event)));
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
    let body = response.body();
    let plain = || Value::from(String::from_utf8_lossy(body));
    Ok(hearth_core::json::from_slice(body).unwrap_or_else(|_| plain()))
}

/// Converts the HTTP parameters of an enrichment or a target to the common type. The conversion
/// goes through JSON, because all these types have the same member names.
pub(crate) fn http(parameters: Option<&impl serde::Serialize>) -> Option<HttpParameters> {
    serde_json::from_value(serde_json::to_value(parameters?).ok()?).ok()
}

/// Sends events to the target of a pipe. Returns those that the target did not accept.
pub(crate) async fn send(
    cx: &Context,
    facts: &PipeVariables<'_>,
    events: &[OutgoingEvent],
) -> Result<FailedEvents, CallError> {
    let arn = facts.settings.target.as_str();
    if is_web(arn) {
        return to_web(cx, facts.settings, events)
            .await
            .map(FailedEvents::Places);
    }
    let target = Target::new(arn);
    let kind = target.kind()?;
    if kind == TargetKind::Function {
        return to_function(cx, facts.settings, events).await;
    }
    let options: Vec<_> = events
        .iter()
        .map(|sent| options(kind, facts, sent))
        .collect();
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
    Ok(FailedEvents::Places(failed))
}

/// Sends events to an HTTP endpoint one by one. Returns the indexes of those that it did not
/// accept.
async fn to_web(
    cx: &Context,
    settings: &PipeSettings,
    events: &[OutgoingEvent],
) -> Result<Vec<usize>, CallError> {
    let parameters = settings.target_parameters.as_ref();
    let parameters = http(parameters.and_then(|all| all.http_parameters.as_ref()));
    let mut failed = Vec::new();
    for (place, event) in events.iter().enumerate() {
        match request(cx, &settings.target, parameters.clone(), event).await {
            Ok(_) => {}
            Err(failure) if failed.len() + 1 == events.len() => return Err(failure),
            Err(_) => failed.push(place),
        }
    }
    Ok(failed)
}

/// Invokes a function with all events: "the entire JSON array is sent in one request. The request
/// is sent as a JSON array even if the batch size is 1."
async fn to_function(
    cx: &Context,
    settings: &PipeSettings,
    events: &[OutgoingEvent],
) -> Result<FailedEvents, CallError> {
    let arn = settings.target.as_str();
    let payload = array(events.iter().map(|event| event.input.as_str()));
    let all = settings.target_parameters.as_ref();
    let parameters = all.and_then(|all| all.lambda_function_parameters.as_ref());
    let kind = parameters.and_then(|parameters| parameters.invocation_type.as_deref());
    if kind == Some("FIRE_AND_FORGET") {
        Target::new(arn)
            .send(cx, TargetMessage::new(&payload))
            .await?;
        return Ok(FailedEvents::Places(Vec::new()));
    }
    let response = invoke(cx, arn, payload).await?;
    let items = response["batchItemFailures"]
        .as_array()
        .into_iter()
        .flatten();
    let ids = items.map(|item| text(&item["itemIdentifier"]));
    Ok(FailedEvents::Ids(ids.collect()))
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
fn options(kind: TargetKind, facts: &PipeVariables<'_>, sent: &OutgoingEvent) -> MessageOptions {
    let event = decoded(&sent.event);
    let value = |parameter: Option<String>| setting(parameter.as_ref(), &event);
    let all = facts.settings.target_parameters.clone().unwrap_or_default();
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
                .or_else(|| Some(facts.pipe.name().to_owned()));
            options.unix_ms = value(parameters.timestamp).and_then(|at| at.parse().ok());
        }
        TargetKind::Bus => {
            let parameters = all.event_bridge_event_bus_parameters.unwrap_or_default();
            let service = Arn::parts(&facts.settings.source).service;
            let resources = parameters.resources.into_iter().flatten();
            options.envelope = BusEvent {
                source: value(parameters.source)
                    .unwrap_or_else(|| format!("Pipe {}", facts.pipe.name())),
                detail_type: value(parameters.detail_type)
                    .unwrap_or_else(|| format!("Event from aws:{service}")),
                resources: resources.filter_map(|one| value(Some(one))).collect(),
                time: value(parameters.time).map(EventTime::Text),
                ..BusEvent::default()
            };
        }
        TargetKind::Function | TargetKind::Topic | TargetKind::FirehoseStream => {}
    }
    options
}
