//! Processes a batch of events in a pipe: calls the enrichment, then the target. The event source
//! reader has already applied the pipe's filter. Source:
//! <https://docs.aws.amazon.com/eventbridge/latest/userguide/eb-pipes-batching-concurrency.html>.

use std::collections::BTreeSet;

use hearth_core::ids::timestamp;
use hearth_kit::consumer::DeliveryOutcome;
use hearth_kit::{CallError, Context, KeyUse, MetricScope, Reservation, Target, TargetMessage};
use hearth_lambda::mapping::Pipe;
use hearth_lambda::mapping::delivery::{RecordOutcomes, SourceBatch};
use serde_json::json;

use crate::documents::PipeSettings;
use crate::events::{PipeEvent, enriched_events, events};
use crate::input::PipeVariables;
use crate::pipes::check_key;
use crate::target::{self, FailedEvents, OutgoingEvent};

/// Processes a batch, and returns the outcome of each record.
///
/// # Errors
/// The enrichment or the target failed, so all events must be redelivered.
pub async fn pass(
    cx: &Context,
    pipe: &Pipe,
    batch: &SourceBatch,
) -> Result<RecordOutcomes, CallError> {
    let settings = PipeSettings::from_pipe(pipe)?;
    let now = cx.platform.unix_ms();
    let variables = PipeVariables {
        pipe,
        settings: &settings,
        unix_ms: now,
        at: timestamp(now),
    };
    let passed = carry(cx, &variables, batch).await;
    let records = batch.records.len();
    let is_partial = passed
        .as_ref()
        .is_ok_and(|outcomes| outcomes.retried(records).next().is_some());
    count(
        cx,
        pipe,
        &[
            ("Invocations", "None", 1.0),
            ("EventCount", "None", records as f64),
            ("EventSize", "Bytes", batch.event.len() as f64),
            (
                "Duration",
                "Milliseconds",
                cx.platform.unix_ms().saturating_sub(now) as f64,
            ),
            ("ExecutionFailed", "None", f64::from(passed.is_err())),
            ("ExecutionPartiallyFailed", "None", f64::from(is_partial)),
        ],
    );
    if let Err(failure) = &passed
        && let Err(error) = log(cx, &variables, failure).await
    {
        let reporter = cx.reporter("pipes/logs", pipe.name());
        reporter.outcome(&DeliveryOutcome::dropped(error));
    }
    passed
}

/// Records values of a pipe's metrics. Source:
/// <https://docs.aws.amazon.com/eventbridge/latest/userguide/eb-pipes-monitoring.html>
fn count(cx: &Context, pipe: &Pipe, values: &[(&str, &str, f64)]) {
    let scope = MetricScope {
        namespace: "AWS/EventBridge/Pipes",
        dimensions: &[&[("PipeName", pipe.name())]],
    };
    cx.count(cx.account(), scope, values);
}

async fn carry(
    cx: &Context,
    variables: &PipeVariables<'_>,
    batch: &SourceBatch,
) -> Result<RecordOutcomes, CallError> {
    let role = cx.assume_role(&variables.pipe.role, crate::PRINCIPAL, &variables.pipe.arn)?;
    let key = variables.settings.kms_key.as_deref();
    check_key(&role, &variables.pipe.arn, key, KeyUse::Decrypt).await?;
    let events = events(batch)?.into_iter();
    let (ids, events): (Vec<_>, Vec<_>) = events.map(|PipeEvent { id, json }| (id, json)).unzip();
    let count_failure = |name: &str| count(cx, variables.pipe, &[(name, "None", 1.0)]);
    let (mut events_memory, mut inputs_memory) = (cx.reservation(), cx.reservation());
    let events = enrich(&role, variables, events, &mut events_memory).await;
    let events = events.inspect_err(|_| count_failure("EnrichmentStageFailed"))?;
    let parameters = variables.settings.target_parameters.as_ref();
    let template = parameters.and_then(|all| all.input_template.as_deref());
    let sent = OutgoingEvent::all(&mut inputs_memory, events, template, variables);
    let sent = sent.inspect_err(|_| count_failure("TargetStageFailed"))?;
    let failed = if sent.is_empty() {
        FailedEvents::default()
    } else {
        let failed = target::send(&role, variables, &sent).await;
        failed.inspect_err(|_| count_failure("TargetStageFailed"))?
    };
    Ok(outcomes(
        &ids,
        variables.settings.enrichment.is_some(),
        &failed,
    ))
}

/// Returns the outcomes of the source's events `ids`. If a failure cannot be mapped back to one of
/// them, the whole batch is retried. Positions cannot be mapped after an enrichment, because it may
/// reorder the events.
fn outcomes(ids: &[Option<String>], is_enriched: bool, failed: &FailedEvents) -> RecordOutcomes {
    let known: BTreeSet<&String> = ids.iter().flatten().collect();
    let has_unknown_id = failed.ids.iter().any(|id| !known.contains(id));
    if has_unknown_id || (is_enriched && !failed.positions.is_empty()) {
        return RecordOutcomes::default();
    }
    let processed = ids.iter().enumerate().map(|(position, id)| {
        let is_reported = id.as_ref().is_some_and(|id| failed.ids.contains(id));
        !is_reported && !failed.positions.contains(&position)
    });
    processed.collect()
}

/// Returns the events for the target: those of the source, or the enrichment's response.
async fn enrich(
    cx: &Context,
    variables: &PipeVariables<'_>,
    events: Vec<String>,
    memory: &mut Reservation,
) -> Result<Vec<String>, CallError> {
    let Some(arn) = &variables.settings.enrichment else {
        return Ok(events);
    };
    let parameters = variables.settings.enrichment_parameters.as_ref();
    let template = parameters.and_then(|all| all.input_template.as_deref());
    let mut inputs_memory = cx.reservation();
    let sent = OutgoingEvent::all(&mut inputs_memory, events, template, variables)?;

    let (mut enriched, mut bytes) = (Vec::new(), 0);
    let mut add = |response: String| {
        bytes += response.len();
        target::reserve(memory, bytes)?;
        enriched_events(&response).map(|events| enriched.extend(events))
    };
    if target::takes_batches(arn) {
        for (_, array) in target::arrays(&sent, target::batch_max_bytes(arn)) {
            add(target::invoke(cx, arn, &array).await?)?;
        }
        return Ok(enriched);
    }
    let http = target::http(parameters.and_then(|all| all.http_parameters.as_ref()))?;
    for one in &sent {
        add(target::request(cx, arn, http.clone(), one).await?)?;
    }
    Ok(enriched)
}

/// Writes a failure to the log of the pipe, if it has one.
async fn log(
    cx: &Context,
    variables: &PipeVariables<'_>,
    failure: &CallError,
) -> Result<(), CallError> {
    let log = variables.settings.log.as_ref();
    let log = log.filter(|log| log.level.as_deref() != Some("OFF"));
    let Some(group) = log.and_then(|log| log.group.as_deref()) else {
        return Ok(());
    };
    let message = json!({
        "resourceArn": variables.pipe.arn,
        "timestamp": variables.unix_ms,
        "executionId": cx.uuid(),
        "messageType": "ExecutionFailed",
        "logLevel": "ERROR",
        "error": {"httpStatusCode": failure.status, "message": failure.to_string()},
    });
    let line = message.to_string();
    let mut message = TargetMessage::new(&line);
    message.key = Some(variables.pipe.name());
    // The caller who chose the group was authorized then.
    let actions = &["logs:CreateLogStream", "logs:PutLogEvents"];
    let service = cx.service_linked(crate::PRINCIPAL, actions, &crate::pipes::log_streams(group));
    Target::new(group).send(&service, message).await
}
