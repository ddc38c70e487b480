//! The logs, metrics, status events, traces and billed usage of executions. They follow a commit, and
//! are best effort, as on AWS. Sources:
//! <https://docs.aws.amazon.com/step-functions/latest/dg/cw-logs.html>,
//! <https://docs.aws.amazon.com/step-functions/latest/dg/procedure-cw-metrics.html>.

use hearth_core::usage::items::{EXPRESS_DURATION, EXPRESS_REQUESTS, STATE_TRANSITIONS};
use hearth_kit::requests::{BusEvent, PutTraceSegments};
use hearth_kit::{Context, MetricScope, Target, TargetMessage};
use serde_json::{Value, json};

use crate::calls::CallScope;
use crate::documents::Workflow;
use crate::execution::Execution;
use crate::language::data::format_time;
use crate::language::history::Event;
use crate::language::run::{Run, Status};
use crate::language::step::StepOutput;
use crate::model::LoggingConfiguration;
use crate::names::task_request_id;
use crate::{PRINCIPAL, executions, integrations};

/// "Memory is billed in 64 MB chunks, and duration is rounded up to the nearest 100 ms."
const BILLED_MEMORY_MB: u32 = 64;
const BILLED_STEP_MS: u64 = 100;
/// The size from which logs and status events leave out an execution's data.
const DATA_MAX_BYTES: usize = 248 << 10;

/// Returns the billed memory in megabytes and the billed milliseconds of an Express execution.
pub(crate) fn billed(start_ms: u64, stop_ms: u64) -> (u32, u32) {
    let duration_ms = stop_ms
        .saturating_sub(start_ms)
        .max(1)
        .next_multiple_of(BILLED_STEP_MS);
    (
        BILLED_MEMORY_MB,
        u32::try_from(duration_ms).unwrap_or(u32::MAX),
    )
}

pub(crate) fn log_group(logging: &LoggingConfiguration) -> Option<&str> {
    logging
        .destinations
        .as_ref()?
        .first()?
        .cloud_watch_logs_log_group
        .as_ref()?
        .log_group_arn
        .as_deref()
}

/// Reports the events of a step. `stored` is the execution if it is a Standard one.
pub(crate) async fn report(
    cx: &Context,
    scope: &CallScope,
    run: &Run,
    output: &StepOutput,
    stored: Option<&Execution>,
) {
    let (identity, arn) = (&scope.identity, &scope.workflow.arn);
    let has = |kind: &str| output.events.iter().any(|event| event.kind == kind);
    let (is_started, is_redriven) = (has("ExecutionStarted"), has("ExecutionRedriven"));
    let outcome = run.outcome.as_ref().filter(|_| !output.events.is_empty());
    let resource = format!("states:stateMachine:{}", scope.workflow.name);
    let metrics = MetricScope {
        namespace: "AWS/States",
        dimensions: &[&[("StateMachineArn", arn)]],
    };
    for (name, _) in [
        ("ExecutionsStarted", is_started),
        ("ExecutionsRedriven", is_redriven),
    ]
    .iter()
    .filter(|(_, is_counted)| *is_counted)
    {
        cx.count(cx.account(), metrics, &[(name, "Count", 1.0)]);
    }
    if !identity.is_express && output.transitions > 0 {
        cx.record_usage(
            cx.account(),
            STATE_TRANSITIONS,
            &resource,
            output.transitions,
        );
    }
    if let Some(outcome) = outcome {
        let elapsed_ms = f64::from(
            u32::try_from(outcome.at_ms.saturating_sub(identity.start_ms)).unwrap_or(u32::MAX),
        );
        let ends = [
            Status::Succeeded,
            Status::Failed,
            Status::TimedOut,
            Status::Aborted,
        ];
        // The other outcomes count as 0, so that an alarm on failures has data.
        for status in ends {
            cx.count(
                cx.account(),
                metrics,
                &[(
                    &format!("Executions{status:?}"),
                    "Count",
                    f64::from(u8::from(status == outcome.status)),
                )],
            );
        }
        cx.count(
            cx.account(),
            metrics,
            &[("ExecutionTime", "Milliseconds", elapsed_ms)],
        );
        if identity.is_express {
            let (memory_mb, duration_ms) = billed(identity.start_ms, outcome.at_ms);
            cx.record_usage(cx.account(), EXPRESS_REQUESTS, &resource, 1);
            cx.record_usage(
                cx.account(),
                EXPRESS_DURATION,
                &resource,
                memory_mb.saturating_mul(duration_ms),
            );
        }
        let segment = json!({"name": scope.workflow.name, "origin": "AWS::StepFunctions::StateMachine", "resource_arn": arn});
        let span = Span {
            id: segment_id(scope),
            parent: header_part(scope, "Parent").map(str::to_owned),
            start_ms: identity.start_ms,
        };
        span.record(cx, scope, segment, outcome.status != Status::Succeeded)
            .await;
    }
    write_logs(cx, scope, &output.events).await;
    if let Some(execution) =
        stored.filter(|_| !identity.is_express && (is_started || is_redriven || outcome.is_some()))
    {
        send_status(cx, execution).await;
    }
}

async fn write_logs(cx: &Context, scope: &CallScope, events: &[Event]) {
    let (logging, identity) = (&scope.workflow.settings().logging, &scope.identity);
    let is_logged = |event: &&Event| match logging.level.as_deref() {
        Some("ALL") => true,
        Some("ERROR") => event.is_error(),
        Some("FATAL") => event.is_error() && event.kind.starts_with("Execution"),
        _ => false,
    };
    let line = |event: &Event| {
        let has_data =
            logging.include_execution_data == Some(true) && event.bytes() <= DATA_MAX_BYTES / 2;
        let message = json!({
            "details": event.shown_details(has_data).unwrap_or_default(),
            "redrive_count": identity.redrive.map_or(0, |(count, _)| count).to_string(),
            "id": event.id.to_string(),
            "type": event.kind,
            "previous_event_id": event.previous.to_string(),
            "event_timestamp": event.at_ms.to_string(),
            "execution_arn": identity.execution_arn,
        });
        message.to_string()
    };
    let lines: Vec<String> = events.iter().filter(is_logged).map(line).collect();
    let Some(group) = log_group(logging).filter(|_| !lines.is_empty()) else {
        return;
    };
    let now_ms = cx.platform.unix_ms();
    let stream = format!(
        "states/{}/{}",
        scope.workflow.name,
        format_time(now_ms)[..13].replace('T', "-")
    );
    let messages: Vec<_> = lines
        .iter()
        .map(|line| TargetMessage {
            key: Some(&stream),
            unix_ms: Some(now_ms),
            ..TargetMessage::new(line)
        })
        .collect();
    // The permission for log deliveries was checked when the destination was set.
    let writer = cx.service_linked(
        PRINCIPAL,
        &["logs:CreateLogStream", "logs:PutLogEvents"],
        group,
    );
    match Target::new(group).send_all(&writer, &messages).await {
        Ok(failed) if failed.is_empty() => {}
        result => tracing::warn!(?result, group, "events of an execution were not logged"),
    }
}

async fn send_status(cx: &Context, execution: &Execution) {
    if !cx.may_have_event_consumers() {
        return;
    }
    let mut description = executions::description(execution);
    let bytes = [&description.input, &description.output]
        .into_iter()
        .flatten()
        .map(String::len)
        .sum::<usize>();
    if bytes > DATA_MAX_BYTES / 2 || execution.workflow.settings().encryption.is_managed() {
        executions::hide_data(&mut description);
    }
    let mut detail = executions::description_json(&description, str::to_owned);
    let optional = [
        "stateMachineVersionArn",
        "stateMachineAliasArn",
        "stopDate",
        "input",
        "output",
        "outputDetails",
        "error",
        "cause",
        "redriveDate",
        "redriveStatusReason",
    ];
    // Indexing adds the absent members as null, as AWS's events have them.
    optional
        .into_iter()
        .for_each(|name| detail[name] = detail[name].take());
    let arn = &execution.identity.execution_arn;
    let event = BusEvent {
        source: "aws.states".to_owned(),
        detail_type: "Step Functions Execution Status Change".to_owned(),
        detail: detail.to_string(),
        resources: vec![arn.clone()],
        ..BusEvent::default()
    };
    if let Err(error) = cx
        .as_service_principal(PRINCIPAL, arn)
        .put_event(event)
        .await
    {
        tracing::warn!(?error, arn, "an execution's status event was not sent");
    }
}

/// Returns the trace header of a new execution. A state machine with tracing samples each execution
/// whose caller has not decided otherwise.
pub(crate) fn trace_header(
    cx: &Context,
    workflow: &Workflow,
    given: Option<String>,
) -> Option<String> {
    let header = Some(cx.request.trace_id.clone())
        .filter(|header| header.contains("Sampled=1"))
        .or(given);
    let header = header.filter(|header| header.contains("Root=") && header.is_ascii());
    if !workflow.settings().is_traced
        || header
            .as_ref()
            .is_some_and(|header| header.contains("Sampled="))
    {
        return header;
    }
    let root = || {
        format!(
            "Root=1-{:08x}-{}",
            cx.platform.unix_ms() / 1_000,
            &cx.uuid().replace('-', "")[..24]
        )
    };
    Some(format!("{};Sampled=1", header.unwrap_or_else(root)))
}

fn header_part<'a>(scope: &'a CallScope, name: &str) -> Option<&'a str> {
    scope
        .trace_header
        .as_deref()?
        .split(';')
        .find_map(|part| part.trim().strip_prefix(name)?.strip_prefix('='))
}

fn is_sampled(scope: &CallScope) -> bool {
    scope.workflow.settings().is_traced && header_part(scope, "Sampled") == Some("1")
}

/// Returns the id of an execution's segment, on which all gateways agree.
fn segment_id(scope: &CallScope) -> String {
    task_request_id(&scope.identity.execution_arn, 0).replace('-', "")[..16].to_owned()
}

struct Span {
    id: String,
    parent: Option<String>,
    start_ms: u64,
}

impl Span {
    /// Sends a segment that ends now to X-Ray, as the state machine's role.
    async fn record(&self, cx: &Context, scope: &CallScope, mut segment: Value, is_error: bool) {
        if !is_sampled(scope) {
            return;
        }
        (segment["id"], segment["trace_id"], segment["error"]) = (
            self.id.as_str().into(),
            header_part(scope, "Root").into(),
            is_error.into(),
        );
        (segment["start_time"], segment["end_time"]) = (
            json!(hearth_kit::timestamp(self.start_ms)),
            json!(hearth_kit::timestamp(cx.platform.unix_ms() + 1)),
        );
        if let Some(parent) = &self.parent {
            segment["parent_id"] = parent.as_str().into();
        }
        let document = segment.to_string();
        let sending = async {
            let role =
                integrations::assume_role(cx, &scope.identity.role_arn, &scope.workflow.arn)?;
            let trace_segment_documents = vec![document.as_str()];
            role.send(&PutTraceSegments {
                trace_segment_documents,
            })
            .await
        };
        if let Err(error) = sending.await {
            tracing::debug!(%error, "a segment of an execution was not recorded");
        }
    }
}

/// The subsegment of one call.
pub(crate) struct TaskSpan {
    /// The trace header for the call.
    pub(crate) header: String,
    span: Span,
}

impl TaskSpan {
    pub(crate) fn start(cx: &Context, scope: &CallScope) -> Self {
        let id = cx.uuid().replace('-', "")[16..].to_owned();
        let header = match header_part(scope, "Root").filter(|_| is_sampled(scope)) {
            Some(root) => format!("Root={root};Parent={id};Sampled=1"),
            None => scope.trace_header.clone().unwrap_or_default(),
        };
        Self {
            header,
            span: Span {
                id,
                parent: Some(segment_id(scope)),
                start_ms: cx.platform.unix_ms(),
            },
        }
    }

    pub(crate) async fn finish(self, cx: &Context, scope: &CallScope, state: &str, is_error: bool) {
        self.span
            .record(
                cx,
                scope,
                json!({"name": state, "type": "subsegment"}),
                is_error,
            )
            .await;
    }
}
