//! The operations on executions: start, describe, stop, redrive, and the history.

use std::collections::BTreeMap;
use std::sync::Arc;

use hearth_aws_protocol::model::Output;
use hearth_kit::durable::journal::{self, Page};
use hearth_kit::durable::{self, Content};
use hearth_kit::{Context, Error, KeyUse, StoredDocument, page, timestamp, too_many_writers};
use serde::Serialize;
use serde_json::{Value, json};

use crate::documents::{Machine, Workflow};
use crate::execution::{self, Execution, ExecutionRecord, Snapshot, StartRequest, Summary};
use crate::language::data::{Failure, PAYLOAD_MAX_BYTES, Payload, Sources as _, TASK_FAILED};
use crate::language::definition::StateKind;
use crate::language::expression::Identity;
use crate::language::history::Event;
use crate::language::run::{self, Outcome, Run, Status, TaskResult};
use crate::language::step::{EVENTS_MAX, StepOutput};
use crate::memory::{self, NodeSources, STORED_COPIES};
use crate::model::{
    CloudWatchEventsExecutionDataDetails, DescribeExecutionInput, DescribeExecutionOutput,
    DescribeStateMachineForExecutionInput, DescribeStateMachineForExecutionOutput,
    GetExecutionHistoryInput, RedriveExecutionInput, RedriveExecutionOutput, StartExecutionInput,
    StartExecutionOutput, StopExecutionInput, StopExecutionOutput, TracingConfiguration, codes,
};
use crate::{
    DAY_MS, archive, drive, express, invalid_token, jobs, limit, machines, names, telemetry,
    versions,
};

/// "Execution redrivable period: 14 days."
pub(crate) const REDRIVE_PERIOD_MS: u64 = 14 * DAY_MS;
/// The size after which a page of the history ends early. The limit is Hearth's own.
const HISTORY_PAGE_BYTES: usize = 4 << 20;
/// The number of events in a page of the history, if the request has no limit.
const HISTORY_PAGE_EVENTS: usize = 1_000;

/// The members of a request that starts an execution.
pub(crate) struct StartArguments {
    pub(crate) arn: String,
    pub(crate) name: Option<String>,
    pub(crate) input: Option<String>,
    pub(crate) trace_header: Option<String>,
}

/// A validated request to start an execution.
pub(crate) struct PreparedStart {
    pub(crate) machine: StoredDocument<Machine>,
    pub(crate) workflow: Arc<Workflow>,
    pub(crate) request: StartRequest,
    pub(crate) input: Payload,
    /// Whether an earlier execution may have the name, because the caller has chosen it.
    pub(crate) is_named: bool,
}

/// Checks a payload that a client has sent. `error` creates the error for one that is not JSON.
pub(crate) fn payload(text: &str, error: impl FnOnce(&str) -> Error) -> Result<Payload, Error> {
    if text.len() > PAYLOAD_MAX_BYTES {
        return Err(Error::validation(format!(
            "The payload must have at most {PAYLOAD_MAX_BYTES} bytes in UTF-8."
        )));
    }
    Payload::from_text(text).ok_or_else(|| error("The text is not valid JSON"))
}

pub(crate) fn invalid_input(problem: &str) -> Error {
    Error::new(
        codes::INVALID_EXECUTION_INPUT,
        format!("Invalid State Machine Execution Input: '{problem}'"),
    )
}

pub(crate) async fn prepare(
    cx: &Context,
    arguments: StartArguments,
) -> Result<PreparedStart, Error> {
    arguments
        .name
        .as_deref()
        .map_or(Ok(()), names::check_name)?;
    let input = payload(arguments.input.as_deref().unwrap_or("{}"), invalid_input)?;
    let (machine, selection) = versions::select(cx, &arguments.arn).await?;
    let workflow = Workflow::load(cx, &machine.name, &selection.revision).await?;
    if workflow.settings().encryption.is_managed() {
        let role =
            crate::integrations::assume_role(cx, &workflow.settings().role_arn, &workflow.arn);
        let role = role.map_err(|failure| Error::new(codes::KMS_ACCESS_DENIED, failure.message))?;
        workflow
            .settings()
            .encryption
            .check(&role, KeyUse::GenerateDataKey, &workflow.arn)
            .await?;
    }
    let is_named = arguments.name.is_some();
    let mut key = format!(
        "{}:{}",
        machine.name,
        arguments.name.unwrap_or_else(|| cx.uuid())
    );
    if machine.value.is_express {
        key = format!("{key}:{}", cx.uuid());
    }
    let trace_header = telemetry::trace_header(cx, &workflow, arguments.trace_header);
    let request = StartRequest {
        key,
        selection,
        trace_header,
        parent: None,
        child: None,
    };
    Ok(PreparedStart {
        machine,
        workflow,
        request,
        input,
        is_named,
    })
}

/// Creates a Standard execution. Returns it, and whether it is new. One that has the name already is
/// returned as it is.
pub(crate) async fn create(
    cx: &Context,
    start: &PreparedStart,
) -> Result<(Execution, bool), Error> {
    let (key, sources) = (&start.request.key, NodeSources::new(cx));
    let mut machine = start.machine.clone();
    for mut plan in cx.attempts() {
        // The state machine's revision shows that it is not deleted, and that its archive is as read.
        plan.unchanged(&machine);
        if start.is_named
            && let Some(archived) = archive::find(cx, &machine, key).await?
        {
            return Ok((find_live(cx, key).await?.unwrap_or(archived.0), false));
        }
        let mut execution = new_execution(cx, start);
        let version = execution
            .record
            .summary
            .version
            .map(|number| format!("{}:{number}", start.workflow.arn));
        let alias = execution
            .record
            .summary
            .alias
            .as_ref()
            .map(|alias| format!("{}:{alias}", start.workflow.arn));
        let details = json!({"stateMachineVersionArn": version, "stateMachineAliasArn": alias});
        let output = execution.interpret(&sources, "", |interpreter, run| {
            interpreter.start(run, details)
        });
        let created = durable::create(cx, key, &mut execution, plan).await;
        let is_full = |error: Error| {
            if error.code() == codes::LIMIT_EXCEEDED {
                Error::new(codes::EXECUTION_LIMIT_EXCEEDED, error.message())
            } else {
                error
            }
        };
        if created.map_err(is_full)? {
            drive::after_commit(cx, &execution, &output).await;
            return Ok((execution, true));
        }
        if let Some(existing) = find_live(cx, key).await? {
            return Ok((existing, false));
        }
        machine = Machine::find_active(cx, &machine.name).await?;
    }
    Err(too_many_writers())
}

fn first_state(start: &PreparedStart) -> &str {
    let (definition, child) = (&start.workflow.definition, start.request.child.as_ref());
    let state = child.and_then(|(_, name)| definition.states.get(name));
    match state.map(|state| &state.kind) {
        Some(StateKind::Map(map)) => &map.start,
        _ => &definition.start,
    }
}

fn new_execution(cx: &Context, start: &PreparedStart) -> Execution {
    let (request, definition, now_ms) = (
        start.request.clone(),
        &start.workflow.definition,
        cx.platform.unix_ms(),
    );
    let slot = request.slot();
    let deadline_ms = run::deadline_ms(
        definition,
        slot.as_ref().is_some_and(|slot| slot.is_express),
        now_ms,
    );
    let snapshot = Snapshot {
        run: Run::new(first_state(start), start.input.clone(), deadline_ms),
        tail: Vec::new(),
        map_runs: Vec::new(),
    };
    let (version, alias) = (request.selection.version, request.selection.alias);
    let record = ExecutionRecord {
        id: cx.uuid().replace('-', ""),
        revision: request.selection.revision,
        summary: Summary {
            status: Status::Running,
            start_ms: now_ms,
            stop_ms: None,
            version,
            alias,
            slot,
            redrive: None,
        },
        input: Content::Inline(start.input.clone()),
        state: Snapshot::placeholder(&start.input),
        pages: 0,
        trace_header: request.trace_header,
        parent: request.parent,
        wakeup: None,
        redrive_token: None,
    };
    Execution::new(
        cx,
        &request.key,
        record,
        snapshot,
        start.input.clone(),
        Arc::clone(&start.workflow),
    )
}

/// Starts an execution of either type.
pub(crate) async fn launch(
    cx: &Context,
    start: PreparedStart,
) -> Result<StartExecutionOutput, Error> {
    let key = start.request.key.clone();
    if start.machine.value.is_express {
        express::enqueue(cx, start.request, &start.input).await?;
        return Ok(StartExecutionOutput {
            execution_arn: Some(express::arn(cx, &key)),
            start_date: Some(cx.now()),
        });
    }
    let (execution, is_new) = create(cx, &start).await?;
    let (arn, summary) = (
        execution.identity.execution_arn.clone(),
        &execution.record.summary,
    );
    // "StartExecution is idempotent for STANDARD workflows" while the execution runs.
    let is_repeated = summary.status == Status::Running
        && execution.identity.input == start.input
        && start.request.parent.is_none();
    if !is_new && !is_repeated {
        return Err(Error::new(
            codes::EXECUTION_ALREADY_EXISTS,
            format!("Execution Already Exists: '{arn}'"),
        ));
    }
    jobs::wake_or_log(cx, &key).await;
    Ok(StartExecutionOutput {
        execution_arn: Some(arn),
        start_date: Some(timestamp(summary.start_ms)),
    })
}

pub(crate) async fn start(
    cx: &Context,
    input: StartExecutionInput,
) -> Result<StartExecutionOutput, Error> {
    let arguments = StartArguments {
        arn: input.state_machine_arn,
        name: input.name,
        input: input.input,
        trace_header: input.trace_header,
    };
    Box::pin(launch(cx, prepare(cx, arguments).await?)).await
}

async fn find_live(cx: &Context, key: &str) -> Result<Option<Execution>, Error> {
    match cx.get::<ExecutionRecord>(key).await? {
        Some(found) => Execution::read(cx, key, found.value).await.map(Some),
        None => Ok(None),
    }
}

/// Returns the execution with an ARN, and the pages of its history if it is archived.
pub(crate) async fn find(
    cx: &Context,
    arn: &str,
) -> Result<(Execution, Option<Vec<Page<Event>>>), Error> {
    let key = names::resource(cx, "execution", arn)?;
    // A redrive may bring the execution back while the archive is read, so it is tried twice.
    for _ in 0..2 {
        if let Some(execution) = find_live(cx, key).await? {
            return Ok((execution, None));
        }
        if let Some(machine) = cx.get::<Machine>(names::machine_of(key)).await?
            && let Some((execution, pages)) = archive::find(cx, &machine, key).await?
        {
            return Ok((execution, Some(pages)));
        }
    }
    Err(Error::new(
        codes::EXECUTION_DOES_NOT_EXIST,
        format!("Execution Does Not Exist: '{arn}'"),
    ))
}

/// Returns the members of a description that both types of executions have.
pub(crate) fn describe_parts(
    identity: &Identity,
    outcome: Option<&Outcome>,
    trace_header: Option<String>,
) -> DescribeExecutionOutput {
    let included = || CloudWatchEventsExecutionDataDetails {
        included: Some(true),
    };
    let (output, failure) = match outcome.map(|outcome| outcome.result.clone()) {
        Some(Ok(output)) => (Some(output.as_str().to_owned()), Failure::default()),
        Some(Err(failure)) => (None, failure),
        None => (None, Failure::default()),
    };
    DescribeExecutionOutput {
        execution_arn: Some(identity.execution_arn.clone()),
        state_machine_arn: Some(identity.machine_arn.clone()),
        name: identity.execution_arn.split(':').nth(7).map(str::to_owned),
        status: Some(
            outcome
                .map_or(Status::Running, |outcome| outcome.status)
                .name()
                .to_owned(),
        ),
        start_date: Some(timestamp(identity.start_ms)),
        stop_date: outcome.map(|outcome| timestamp(outcome.at_ms)),
        input: Some(identity.input.as_str().to_owned()),
        input_details: Some(included()),
        output_details: output.as_ref().map(|_| included()),
        output,
        error: failure.error,
        cause: failure.cause,
        trace_header,
        ..DescribeExecutionOutput::default()
    }
}

/// Returns the reason why an execution cannot be redriven at a time.
fn redrive_obstacle(execution: &Execution, now_ms: u64) -> Option<String> {
    let summary = &execution.record.summary;
    Some(match summary.status {
        Status::Running | Status::Succeeded => format!(
            "Execution is {} and cannot be redriven",
            summary.status.name()
        ),
        _ if summary
            .stop_ms
            .is_some_and(|stop_ms| stop_ms + REDRIVE_PERIOD_MS < now_ms) =>
        {
            "Execution redrivable period exceeded".to_owned()
        }
        _ if execution.snapshot.run.events >= EVENTS_MAX - 1 => {
            "Execution history event limit exceeded".to_owned()
        }
        _ => return None,
    })
}

/// Describes an execution as of its last event.
pub(crate) fn description(execution: &Execution) -> DescribeExecutionOutput {
    let (summary, arn) = (&execution.record.summary, &execution.workflow.arn);
    let trace_header = execution
        .record
        .trace_header
        .clone()
        .filter(|_| execution.workflow.settings().is_traced);
    let obstacle = redrive_obstacle(execution, summary.stop_ms.unwrap_or(summary.start_ms));
    let status = match (&obstacle, &summary.slot) {
        (Some(_), _) => "NOT_REDRIVABLE",
        (None, Some(_)) => "REDRIVABLE_BY_MAP_RUN",
        (None, None) => "REDRIVABLE",
    };
    DescribeExecutionOutput {
        map_run_arn: summary.slot.as_ref().map(|slot| slot.map_run_arn.clone()),
        state_machine_version_arn: summary.version.map(|number| format!("{arn}:{number}")),
        state_machine_alias_arn: summary.alias.as_ref().map(|alias| format!("{arn}:{alias}")),
        redrive_count: Some(summary.redrive.map_or(0, |(count, _)| count.cast_signed())),
        redrive_date: summary.redrive.map(|(_, at_ms)| timestamp(at_ms)),
        redrive_status: Some(status.to_owned()),
        redrive_status_reason: obstacle,
        ..describe_parts(
            &execution.identity,
            execution.snapshot.run.outcome.as_ref(),
            trace_header,
        )
    }
}

pub(crate) fn hide_data(description: &mut DescribeExecutionOutput) {
    (
        description.input,
        description.output,
        description.error,
        description.cause,
    ) = (None, None, None, None);
    for details in [
        &mut description.input_details,
        &mut description.output_details,
    ]
    .into_iter()
    .flatten()
    {
        details.included = Some(false);
    }
}

pub(crate) async fn describe(
    cx: &Context,
    input: DescribeExecutionInput,
) -> Result<DescribeExecutionOutput, Error> {
    let (execution, _) = find(cx, &input.execution_arn).await?;
    let mut shown = description(&execution);
    if let Some(obstacle) = redrive_obstacle(&execution, cx.platform.unix_ms()) {
        (shown.redrive_status, shown.redrive_status_reason) =
            (Some("NOT_REDRIVABLE".to_owned()), Some(obstacle));
    }
    match input.included_data.as_deref() {
        Some("METADATA_ONLY") => hide_data(&mut shown),
        _ => execution.workflow.check_readable(cx).await?,
    }
    Ok(shown)
}

/// Returns a description as tasks and events have it: with times in milliseconds, and in the order of
/// the names, which `rename` converts.
pub(crate) fn description_json(
    description: &DescribeExecutionOutput,
    rename: fn(&str) -> String,
) -> Value {
    fn convert(value: Value, rename: fn(&str) -> String) -> Value {
        let Value::Object(members) = value else {
            return value;
        };
        let members = members
            .into_iter()
            .map(|(name, member)| match member.as_f64() {
                Some(seconds) if name.ends_with("Date") => (
                    rename(&name),
                    crate::language::data::truncate((seconds * 1_000.0).round()).into(),
                ),
                _ => (rename(&name), convert(member, rename)),
            });
        members.collect::<BTreeMap<_, _>>().into_iter().collect()
    }
    convert(json!(description), rename)
}

/// Returns the result of a task that has waited for a nested execution.
pub(crate) fn nested_result(description: DescribeExecutionOutput, wants_json: bool) -> TaskResult {
    let mut shown = description_json(&description, hearth_aws_protocol::validate::upper_camel);
    let Some(output) = description.output else {
        return Err(Failure::new(TASK_FAILED, shown.to_string()));
    };
    if wants_json {
        for (name, text) in [
            ("Input", description.input.unwrap_or_default()),
            ("Output", output),
        ] {
            let parsed = Payload::from_text(&text)
                .map(|payload| payload.parse())
                .transpose();
            shown[name] = parsed.map_err(|fault| fault.into_failure(""))?.into();
        }
    }
    Ok(Payload::from(&shown))
}

pub(crate) async fn describe_machine(
    cx: &Context,
    input: DescribeStateMachineForExecutionInput,
) -> Result<DescribeStateMachineForExecutionOutput, Error> {
    let (execution, _) = find(cx, &input.execution_arn).await?;
    let (workflow, slot) = (&execution.workflow, execution.record.summary.slot.as_ref());
    let settings = workflow.settings().clone();
    Ok(DescribeStateMachineForExecutionOutput {
        state_machine_arn: Some(execution.identity.machine_arn.clone()),
        name: Some(workflow.name.clone()),
        definition: Some(
            machines::shown_definition(cx, workflow, input.included_data.as_deref()).await?,
        ),
        role_arn: Some(settings.role_arn),
        update_date: Some(timestamp(workflow.revision.created_ms)),
        logging_configuration: Some(settings.logging),
        tracing_configuration: Some(TracingConfiguration {
            enabled: Some(settings.is_traced),
        }),
        map_run_arn: slot.map(|slot| slot.map_run_arn.clone()),
        label: execution
            .identity
            .machine_arn
            .split_once('/')
            .map(|(_, label)| label.to_owned()),
        revision_id: workflow.shown_revision(),
        encryption_configuration: settings.encryption.shown(),
        variable_references: machines::variable_references(workflow),
    })
}

/// Aborts an execution if it runs. Returns it, or `None` if it has no document.
pub(crate) async fn abort(
    cx: &Context,
    key: &str,
    failure: &Failure,
) -> Result<Option<Execution>, Error> {
    let stopped = execution::change(cx, key, |execution, sources| {
        let is_running = execution.snapshot.run.outcome.is_none();
        let stop = || {
            execution.interpret(sources, "", |interpreter, run| {
                interpreter.stop(run, Status::Aborted, failure.clone())
            })
        };
        Ok(is_running.then(stop).unwrap_or_default())
    });
    let Some((execution, output)) = stopped.await? else {
        return Ok(None);
    };
    drive::after_commit(cx, &execution, &output).await;
    if execution.has_follow_up() {
        jobs::wake_or_log(cx, key).await;
    }
    Ok(Some(execution))
}

pub(crate) async fn stop(
    cx: &Context,
    input: StopExecutionInput,
) -> Result<StopExecutionOutput, Error> {
    let key = names::resource(cx, "execution", &input.execution_arn)?;
    let execution = match abort(cx, key, &Failure::from_parts(input.error, input.cause)).await? {
        Some(execution) => execution,
        None => find(cx, &input.execution_arn).await?.0,
    };
    Ok(StopExecutionOutput {
        stop_date: execution.record.summary.stop_ms.map(timestamp),
    })
}

/// Continues an execution that did not succeed. `child` has the new place of a Map Run's child, which
/// only its Map Run redrives. A request with the token of the last redrive changes nothing.
pub(crate) async fn resume(
    cx: &Context,
    arn: &str,
    token: Option<&str>,
    child: Option<&PreparedStart>,
) -> Result<Summary, Error> {
    let sources = NodeSources::new(cx);
    let key = names::resource(cx, "execution", arn)?;
    for mut plan in cx.attempts() {
        // Rewriting the state machine keeps the archiver from storing the execution as it was.
        let machine = Machine::find_active(cx, names::machine_of(key)).await?;
        let stored = cx.get::<ExecutionRecord>(key).await?;
        let (mut execution, pages) = match &stored {
            Some(stored) => (
                <Execution as durable::Execution>::load(cx, key, stored.value.clone()).await?,
                None,
            ),
            None => find(cx, arn).await?,
        };
        if token.is_some() && execution.record.redrive_token.as_deref() == token {
            return Ok(execution.record.summary);
        }
        let now_ms = cx.platform.unix_ms();
        let is_orphan = execution.record.summary.slot.is_some() && child.is_none();
        let obstacle = redrive_obstacle(&execution, now_ms).or_else(|| {
            is_orphan.then(|| "Execution can only be redriven by its Map Run".to_owned())
        });
        if let Some(obstacle) = obstacle {
            return Err(Error::new(codes::EXECUTION_NOT_REDRIVABLE, obstacle));
        }
        if !execution.snapshot.run.abandoned.is_empty() {
            return Err(Error::service_unavailable(
                "The execution is still stopping its children. Try again.",
            ));
        }
        if let Some(pages) = pages {
            archive::restore(cx, &mut execution, pages, &mut plan).await?;
        }
        archive::supersede(cx, &machine, key, &mut plan).await?;
        let output = apply_redrive(&mut execution, &sources, token, child);
        plan.require_revision::<ExecutionRecord>(key, stored.map(|stored| stored.revision));
        durable::Execution::save(&mut execution, cx, key, &mut plan).await?;
        if cx.commit(plan).await? {
            drive::after_commit(cx, &execution, &output).await;
            jobs::wake_or_log(cx, key).await;
            return Ok(execution.record.summary);
        }
    }
    Err(too_many_writers())
}

fn apply_redrive(
    execution: &mut Execution,
    sources: &NodeSources,
    token: Option<&str>,
    child: Option<&PreparedStart>,
) -> StepOutput {
    let (now_ms, summary) = (sources.now_ms(), &mut execution.record.summary);
    summary.redrive = Some((summary.redrive.map_or(1, |(count, _)| count + 1), now_ms));
    (summary.slot, execution.identity.redrive) = (
        child.and_then(|child| child.request.slot()),
        summary.redrive,
    );
    (execution.record.redrive_token, execution.record.parent) = (token.map(str::to_owned), None);
    let deadline_ms = run::deadline_ms(
        &execution.workflow.definition,
        execution.identity.is_express,
        now_ms,
    );
    // As on AWS, an Express child does not continue, but starts again.
    if let Some(child) = child.filter(|_| execution.identity.is_express) {
        execution
            .snapshot
            .run
            .restart(first_state(child), child.input.clone());
    }
    execution.interpret(sources, "", |interpreter, run| {
        interpreter.redrive(run, deadline_ms)
    })
}

pub(crate) async fn redrive(
    cx: &Context,
    input: RedriveExecutionInput,
) -> Result<RedriveExecutionOutput, Error> {
    find(cx, &input.execution_arn).await?;
    let summary = Box::pin(resume(
        cx,
        &input.execution_arn,
        input.client_token.as_deref(),
        None,
    ))
    .await?;
    Ok(RedriveExecutionOutput {
        redrive_date: summary.redrive.map(|(_, at_ms)| timestamp(at_ms)),
    })
}

/// The output of `GetExecutionHistory`. Its events are untyped, because they have 40 kinds of details.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct HistoryPage {
    events: Vec<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    next_token: Option<String>,
}

impl Output for HistoryPage {
    const SHAPE: &'static str = "GetExecutionHistoryOutput";
}

/// Returns all pages of a history, including the last events. A page's number is the id of its last
/// event.
pub(crate) async fn all_pages(
    cx: &Context,
    execution: &Execution,
) -> Result<Vec<Page<Event>>, Error> {
    let mut pages = journal::pages(cx, &execution.record.id, execution.record.pages).await?;
    pages.push(execution.snapshot.tail_page());
    Ok(pages)
}

pub(crate) async fn history(
    cx: &Context,
    input: GetExecutionHistoryInput,
) -> Result<HistoryPage, Error> {
    let after = page::start(input.next_token.as_deref(), invalid_token)?;
    let after: Option<u32> = after
        .map(|id| id.parse().map_err(|_| invalid_token()))
        .transpose()?;
    let (is_reversed, has_data) = (
        input.reverse_order == Some(true),
        input.include_execution_data != Some(false),
    );
    let (execution, archived) = find(cx, &input.execution_arn).await?;
    if has_data {
        execution.workflow.check_readable(cx).await?;
    }
    let mut pages = match archived {
        Some(pages) => pages,
        None => all_pages(cx, &execution).await?,
    };
    let is_wanted =
        |id: u32| after.is_none_or(|after| if is_reversed { id < after } else { id > after });
    if is_reversed {
        pages.truncate(pages.partition_point(|page| is_wanted(page.number)) + 1);
        pages.reverse();
    } else {
        pages.retain(|page| is_wanted(page.number));
    }
    let max = if input.max_results.unwrap_or(0) == 0 {
        HISTORY_PAGE_EVENTS
    } else {
        limit(input.max_results)
    };
    let (mut events, mut bytes, mut last) = (Vec::new(), 0, 0);
    let mut reservation = cx.reservation();
    for page in pages {
        if page.entries.blob().is_some() {
            memory::grow_to(
                &mut reservation,
                STORED_COPIES * (bytes + archive::PAGE_BYTES),
            )?;
        }
        let mut entries = page.entries.load(cx).await?;
        if is_reversed {
            entries.reverse();
        }
        for event in entries.into_iter().filter(|event| is_wanted(event.id)) {
            if events.len() >= max || bytes >= HISTORY_PAGE_BYTES {
                return Ok(HistoryPage {
                    events,
                    next_token: Some(page::token(&last.to_string())),
                });
            }
            (bytes, last) = (bytes + event.bytes(), event.id);
            events.push(event.to_response(has_data));
        }
    }
    Ok(HistoryPage {
        events,
        next_token: None,
    })
}
