//! `hearth why` for the execution of a workflow: its states, and the cause of its failure.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::api;
use super::text::{Screen, Style, duration, truncate};
use crate::aws_client::AwsClient;

/// The number of events that are read, from the end of the history, and of states that are shown.
const EVENTS: usize = 1_000;
const VISITS_SHOWN: usize = 25;
const CAUSE_CHARS: usize = 1_000;

/// An execution's description with its last events, oldest first.
pub(super) async fn read(client: &AwsClient, arn: &str) -> anyhow::Result<Value> {
    anyhow::ensure!(
        arn.split(':').nth(5) == Some("execution"),
        "only the execution of a Standard workflow has a history. For an Express workflow, read its log group, or use `hearth why --function NAME`"
    );
    let mut execution = call(client, "DescribeExecution", &json!({"executionArn": arn})).await?;
    let input = json!({"executionArn": arn, "reverseOrder": true, "maxResults": EVENTS, "includeExecutionData": false});
    let history = call(client, "GetExecutionHistory", &input).await?;
    execution["events"] = history["events"]
        .as_array()
        .into_iter()
        .flatten()
        .rev()
        .cloned()
        .collect();
    Ok(execution)
}

async fn call(client: &AwsClient, operation: &str, input: &Value) -> anyhow::Result<Value> {
    let target = format!("AWSStepFunctions.{operation}");
    let headers = [
        ("content-type", "application/x-amz-json-1.0"),
        ("x-amz-target", &target),
    ];
    let (status, body) = client.post("states", &headers, input.to_string()).await?;
    api::parse(status, &body)
}

/// One visit of a state.
#[derive(Debug, Default, PartialEq)]
struct Visit {
    name: String,
    kind: String,
    /// The index of the iteration of a `Map`.
    index: Option<u64>,
    /// The times of its first and last event, in seconds.
    span: (f64, f64),
    attempts: u32,
    /// The error of the last attempt.
    error: Option<String>,
    has_exited: bool,
    /// The event that scheduled the last attempt, if that invoked a function.
    invocation: Option<u32>,
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Groups events by the visits of states. An event belongs to the innermost state that was open at
/// its previous event.
fn visits(events: &[Value]) -> Vec<Visit> {
    // For each event, the open visits after it, outermost first.
    let (mut all, mut open_after) = (Vec::<Visit>::new(), BTreeMap::<u64, Vec<usize>>::new());
    // For each event within an iteration of a Map, its index.
    let mut indexes = BTreeMap::<u64, u64>::new();
    for event in events {
        let (kind, at) = (
            text(&event["type"]),
            event["timestamp"].as_f64().unwrap_or_default(),
        );
        let members = event.as_object().into_iter().flatten();
        let details = members
            .filter(|(name, _)| name.ends_with("EventDetails"))
            .map(|(_, details)| details)
            .next()
            .unwrap_or(&Value::Null);
        let index = event["previousEventId"]
            .as_u64()
            .and_then(|id| indexes.get(&id).copied());
        let mut open = event["previousEventId"]
            .as_u64()
            .and_then(|id| open_after.get(&id))
            .cloned()
            .unwrap_or_default();
        if let Some(kind) = kind.strip_suffix("StateEntered") {
            open.push(all.len());
            all.push(Visit {
                name: text(&details["name"]).to_owned(),
                kind: kind.to_owned(),
                span: (at, at),
                index,
                ..Visit::default()
            });
        }
        let own = ["MapIteration", "MapState", "ParallelState"]
            .into_iter()
            .find(|start| kind.starts_with(start));
        // These events follow the last one of a branch, whose states may have failed without an exit.
        while own.is_some_and(|own| {
            open.last()
                .is_some_and(|last| !own.starts_with(&all[*last].kind))
        }) {
            open.pop();
        }
        if let Some(visit) = open.last().map(|last| &mut all[*last]) {
            visit.span.1 = at;
            if kind.ends_with("Scheduled") {
                let is_function = kind.starts_with("Lambda") || details["resourceType"] == "lambda";
                // Harmless: an execution has at most 25,000 events.
                let id = event["id"].as_u64().and_then(|id| u32::try_from(id).ok());
                (visit.attempts, visit.error, visit.invocation) =
                    (visit.attempts + 1, None, id.filter(|_| is_function));
            } else if kind.ends_with("Aborted") && !kind.starts_with("MapIteration") {
                visit.error = Some("aborted".to_owned());
            } else if kind.ends_with("Failed") || kind.ends_with("TimedOut") {
                visit.error = details["error"]
                    .as_str()
                    .map(str::to_owned)
                    .or_else(|| visit.error.take())
                    .or_else(|| Some("failed".to_owned()));
            } else if kind.ends_with("StateExited") {
                visit.has_exited = true;
                open.pop();
            }
        }
        let index = if own.is_some() {
            details["index"]
                .as_u64()
                .filter(|_| kind == "MapIterationStarted")
        } else {
            index
        };
        indexes.extend(event["id"].as_u64().zip(index));
        open_after.extend(event["id"].as_u64().map(|id| (id, open)));
    }
    all
}

/// Formats the time between two times in seconds.
fn elapsed(span: (f64, f64)) -> String {
    let micros = std::time::Duration::from_secs_f64((span.1 - span.0).max(0.0)).as_micros();
    duration(micros.try_into().unwrap_or(u64::MAX))
}

/// Writes the explanation of an execution that [`read`] has returned. Returns the request id of the
/// invocation that failed last, if any.
pub(super) fn render(screen: &mut Screen, execution: &Value) -> Option<String> {
    let (arn, status) = (text(&execution["executionArn"]), text(&execution["status"]));
    let style = match status {
        "SUCCEEDED" => Style::Green,
        "RUNNING" => Style::Yellow,
        _ => Style::Red,
    };

    let span = execution["startDate"]
        .as_f64()
        .zip(execution["stopDate"].as_f64());
    let name = arn.split_once(":execution:").map_or(arn, |(_, name)| name);
    screen.line([
        style.cell(status),
        Style::Bold.cell(name),
        Style::Dim.cell(span.map(elapsed).unwrap_or_default()),
        Style::Yellow.cell(match execution["redriveCount"].as_u64() {
            None | Some(0) => String::new(),
            Some(1) => "1 redrive".to_owned(),
            Some(count) => format!("{count} redrives"),
        }),
    ]);
    for part in [&execution["error"], &execution["cause"]]
        .into_iter()
        .filter_map(Value::as_str)
    {
        screen.paragraph(
            Style::Plain.cell(" "),
            &truncate(&message(part), CAUSE_CHARS),
        );
    }
    let all = visits(execution["events"].as_array().map_or(&[], Vec::as_slice));
    screen.heading(
        "States",
        if all.len() > VISITS_SHOWN {
            "the last ones"
        } else {
            ""
        },
    );
    let rows = all[all.len().saturating_sub(VISITS_SHOWN)..]
        .iter()
        .map(|visit| {
            let outcome = match (&visit.error, visit.has_exited) {
                (None, true) => Style::Green.cell("ok"),
                (Some(error), true) => Style::Yellow.cell(format!("{error}, caught")),
                (Some(error), false) => Style::Red.cell(error),
                (None, false) if status == "RUNNING" => Style::Yellow.cell("running"),
                (None, false) => Style::Red.cell("not completed"),
            };
            let attempts = if visit.attempts > 1 {
                format!("{} attempts", visit.attempts)
            } else {
                String::new()
            };
            [
                Style::Plain.cell(visit.index.map_or_else(
                    || visit.name.clone(),
                    |index| format!("{} [{index}]", visit.name),
                )),
                Style::Dim.cell(&visit.kind),
                Style::Plain.cell(elapsed(visit.span)),
                outcome,
                Style::Dim.cell(attempts),
            ]
        });
    screen.table("<<><", rows);
    suggest_redrive(screen, execution, &all);
    Some(hearth_gateway::task_request_id(
        arn,
        failed_invocation(&all)?,
    ))
}

/// Returns the event that scheduled the last failed invocation. An error that its own state has
/// caught counts only if there is no other.
fn failed_invocation(all: &[Visit]) -> Option<u32> {
    let has_failed = |visit: &&Visit| {
        visit
            .error
            .as_deref()
            .is_some_and(|error| error != "aborted")
    };
    let failed = all
        .iter()
        .filter(has_failed)
        .filter(|visit| visit.invocation.is_some());
    failed.max_by_key(|visit| !visit.has_exited)?.invocation
}

/// Returns the message of a function's error, or any other cause as it is.
fn message(cause: &str) -> String {
    // Harmless: most other causes are not JSON.
    let error = serde_json::from_str(cause).unwrap_or(Value::Null);
    error["errorMessage"].as_str().unwrap_or(cause).to_owned()
}

fn suggest_redrive(screen: &mut Screen, execution: &Value, all: &[Visit]) {
    let arn = text(&execution["executionArn"]);
    // A redrive keeps the definition and the input, so it helps only where a task has not completed.
    let has_open_task = all
        .iter()
        .any(|visit| !visit.has_exited && (visit.attempts > 0 || visit.kind == "Map"));
    if execution["redriveStatus"] == "REDRIVABLE" && has_open_task {
        screen.heading(
            "Next",
            "fix the cause, then continue at the states that did not complete",
        );
        screen.line([
            Style::Plain.cell(""),
            Style::Cyan.cell(format!(
                "aws stepfunctions redrive-execution --execution-arn {arn}"
            )),
        ]);
    }
}
