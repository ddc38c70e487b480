//! Processes a batch of events in a pipe: calls the enrichment, then the target. The event source
//! reader has already applied the pipe's filter. Source:
//! <https://docs.aws.amazon.com/eventbridge/latest/userguide/eb-pipes-batching-concurrency.html>.

use hearth_core::Arn;
use hearth_core::ids::timestamp;
use hearth_kit::{CallError, Context, Target, TargetMessage};
use hearth_lambda::mapping::Pipe;
use serde_json::{Value, json};

use crate::documents::PipeSettings;
use crate::events::{PipeEvent, batch_response, events};
use crate::input::{PipeVariables, input};
use crate::target::{self, FailedEvents, OutgoingEvent};

/// Processes a batch, and returns the response for the source's reader. It has the format of a
/// function's response: `batchItemFailures` lists the events that must be redelivered.
///
/// # Errors
/// The enrichment or the target failed, so all events must be redelivered.
pub async fn pass(cx: &Context, pipe: &Pipe, batch: &[u8]) -> Result<String, CallError> {
    let settings = PipeSettings::from_pipe(pipe)?;
    let now = cx.platform.unix_ms();
    let facts = PipeVariables {
        pipe,
        settings: &settings,
        unix_ms: now,
        at: timestamp(now),
    };
    let passed = carry(cx, &facts, batch).await;
    if let Err(failure) = &passed {
        // A logging failure must not stop the pipe.
        drop(log(cx, &facts, failure).await);
    }
    passed
}

async fn carry(cx: &Context, facts: &PipeVariables<'_>, batch: &[u8]) -> Result<String, CallError> {
    let role = cx.assume_role(&facts.pipe.role, crate::PRINCIPAL, &facts.pipe.arn)?;
    let events = events(batch);
    let values = enrich(&role, facts, &events).await?;
    let parameters = facts.settings.target_parameters.as_ref();
    let template = parameters.and_then(|all| all.input_template.as_deref());
    let sent = values.into_iter().map(|event| {
        let input = input(template, &event, facts)?;
        Ok::<_, CallError>(OutgoingEvent { event, input })
    });
    let sent = sent.collect::<Result<Vec<_>, _>>()?;
    if sent.is_empty() {
        return Ok(batch_response([].into_iter()));
    }
    let failed = target::send(&role, facts, &sent).await?;
    let is_enriched = facts.settings.enrichment.is_some();
    Ok(redelivery_response(&events, is_enriched, &failed))
}

/// Builds the batch response that asks the source to redeliver the events that the target rejected.
/// If these cannot be mapped back to source events, the whole batch is redelivered. Positions
/// cannot be mapped after an enrichment, because it may reorder the events.
fn redelivery_response(events: &[PipeEvent], is_enriched: bool, failed: &FailedEvents) -> String {
    match failed {
        FailedEvents::Places(places) if places.is_empty() => batch_response([].into_iter()),
        FailedEvents::Ids(ids) if ids.is_empty() => batch_response([].into_iter()),
        FailedEvents::Places(places) if !is_enriched => {
            batch_response(places.iter().filter_map(|place| events.get(*place)))
        }
        FailedEvents::Ids(ids) if ids.iter().all(|id| events.iter().any(|one| one.id == *id)) => {
            batch_response(events.iter().filter(|event| ids.contains(&event.id)))
        }
        _ => batch_response(events.iter()),
    }
}

/// Returns the events for the target: those of the source, or the enrichment's response.
async fn enrich(
    cx: &Context,
    facts: &PipeVariables<'_>,
    events: &[PipeEvent],
) -> Result<Vec<Value>, CallError> {
    let values = events.iter().map(|event| event.value.clone());
    let Some(arn) = &facts.settings.enrichment else {
        return Ok(values.collect());
    };
    let parameters = facts.settings.enrichment_parameters.as_ref();
    let template = parameters.and_then(|all| all.input_template.as_deref());
    let sent = values.map(|event| {
        let input = input(template, &event, facts)?;
        Ok::<_, CallError>(OutgoingEvent { event, input })
    });
    let sent = sent.collect::<Result<Vec<_>, _>>()?;
    if Arn::parts(arn).service == "lambda" {
        let payload = target::array(sent.iter().map(|one| one.input.as_str()));
        return Ok(items(target::invoke(cx, arn, payload).await?));
    }
    let http = target::http(parameters.and_then(|all| all.http_parameters.as_ref()));
    let mut enriched = Vec::new();
    for one in &sent {
        enriched.extend(items(target::request(cx, arn, http.clone(), one).await?));
    }
    Ok(enriched)
}

/// Returns the events in an enrichment's response. "If you don't want to invoke the target, return
/// an empty response, such as `""`, `{}`, or `[]`."
fn items(response: Value) -> Vec<Value> {
    match response {
        Value::Array(items) => items,
        Value::Null => Vec::new(),
        Value::Object(members) if members.is_empty() => Vec::new(),
        Value::String(text) if text.is_empty() => Vec::new(),
        one => vec![one],
    }
}

/// Writes a failure to the log of the pipe, if it has one.
async fn log(
    cx: &Context,
    facts: &PipeVariables<'_>,
    failure: &CallError,
) -> Result<(), CallError> {
    let log = facts.settings.log.as_ref();
    let log = log.filter(|log| log.level.as_deref() != Some("OFF"));
    let Some(group) = log.and_then(|log| log.group.as_deref()) else {
        return Ok(());
    };
    let message = json!({
        "resourceArn": facts.pipe.arn,
        "timestamp": facts.unix_ms,
        "executionId": cx.uuid(),
        "messageType": "ExecutionFailed",
        "logLevel": "ERROR",
        "error": {"httpStatusCode": failure.status, "message": failure.to_string()},
    });
    let line = message.to_string();
    let mut message = TargetMessage::new(&line);
    message.key = Some(facts.pipe.name());
    Target::new(group).send(cx, message).await
}
