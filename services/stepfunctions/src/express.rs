//! Executions that run in one gateway's memory: those of Express workflows, and `TestState`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use hearth_core::ids::AccountId;
use hearth_kit::consumer::DeliveryOutcome;
use hearth_kit::durable::jobs::{Job, JobDrain, Work};
use hearth_kit::{Context, Error};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::calls::{CallScope, Calls};
use crate::documents::Workflow;
use crate::execution::{NodeSources, StartRequest};
use crate::jobs::{self, PAUSE};
use crate::language::data::{Failure, Payload, TASK_FAILED};
use crate::language::expression::Identity;
use crate::language::run::{self, Outcome, Run, Signal};
use crate::language::step::{EVENTS_MAX, Interpreter, StepOutput};
use crate::model::{
    BillingDetails, DescribeExecutionOutput, StartSyncExecutionInput, StartSyncExecutionOutput,
    codes,
};
use crate::{drive, executions, names, telemetry};

/// The pause between the steps of an execution with more events than a Standard one may have. It
/// keeps an endless loop from using a core for five minutes.
const LOOP_PAUSE: Duration = Duration::from_millis(50);
/// The time after which the events so far are logged, although the execution goes on.
const REPORT_MS: u64 = 1_000;
const REPORT_EVENTS: usize = 100;
const REPORT_BYTES: usize = 1 << 20;

/// A task that runs a workflow synchronously does so on its own stack. These limits of the depth, and of
/// the number for each account and gateway, are Hearth's own.
const NESTING_MAX: u8 = 5;
const NESTED_MAX: usize = 1_000;

/// The node component that counts the executions that run within tasks of others, by account.
#[derive(Debug, Default)]
pub(crate) struct NestedRuns(Mutex<BTreeMap<AccountId, Arc<()>>>);

impl NestedRuns {
    /// Returns a value for whose lifetime an execution is counted, if it is nested.
    fn enter(cx: &Context) -> Result<Option<Arc<()>>, Error> {
        if cx.request.nesting == 0 {
            return Ok(None);
        }
        let mut all = cx.part::<Self>().0.lock();
        all.retain(|_, count| Arc::strong_count(count) > 1);
        let count = all.entry(cx.account().clone()).or_default();
        if cx.request.nesting >= NESTING_MAX || Arc::strong_count(count) > NESTED_MAX {
            let text =
                "Too many synchronous executions are nested. Use states:startExecution instead.";
            return Err(Error::new(codes::EXECUTION_LIMIT_EXCEEDED, text));
        }
        Ok(Some(Arc::clone(count)))
    }
}

/// An asynchronous execution. The payload of its job is the input. If its gateway fails, another one
/// runs it from the start: "Asynchronous Express Workflows use an at-least-once model."
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ExpressJob(StartRequest);

#[async_trait]
impl Work for ExpressJob {
    const KIND: &'static str = "states/express";
    const CONCURRENCY: usize = 1_024;

    async fn run(cx: &Context, job: &Job<Self>) -> DeliveryOutcome {
        let Some(input) = Payload::from_text(&String::from_utf8_lossy(&job.payload)) else {
            return DeliveryOutcome::dropped("The input is not JSON.");
        };
        let (request, _hold) = (&job.work.0, JobDrain::hold(cx));
        let finishing = async {
            let (result, outcome) = match Box::pin(execute(cx, request, input)).await {
                Ok((description, _)) => {
                    let wants_json = request
                        .parent
                        .as_ref()
                        .is_some_and(|parent| parent.wants_json);
                    (
                        executions::nested_result(description, wants_json),
                        DeliveryOutcome::Done,
                    )
                }
                Err(error) if error.code() == codes::STATE_MACHINE_DOES_NOT_EXIST => (
                    Err(Failure::new(TASK_FAILED, error.message())),
                    DeliveryOutcome::dropped(error),
                ),
                Err(error) => return Err(error),
            };
            if let Some(parent) = &request.parent {
                drive::resolve(cx, &parent.token, result).await?;
            }
            Ok(outcome)
        };
        finishing
            .await
            .unwrap_or_else(|error| DeliveryOutcome::interrupted(PAUSE, error))
    }
}

pub(crate) fn arn(cx: &Context, key: &str) -> String {
    cx.arn("states", &format!("express:{key}"))
}

/// Queues an asynchronous execution.
pub(crate) async fn enqueue(
    cx: &Context,
    request: StartRequest,
    input: &Payload,
) -> Result<(), Error> {
    let machine = names::machine_of(&request.key).to_owned();
    jobs::send_with_payload(
        cx,
        &machine,
        &ExpressJob(request),
        Bytes::from(input.as_str().to_owned()),
    )
    .await
}

/// Returns the identity of an execution that starts now.
pub(crate) fn identity(cx: &Context, workflow: &Workflow, key: &str, input: Payload) -> Identity {
    Identity {
        execution_arn: arn(cx, key),
        machine_arn: workflow.arn.clone(),
        role_arn: workflow.settings().role_arn.clone(),
        input,
        start_ms: cx.platform.unix_ms(),
        is_express: true,
        token_prefix: String::new(),
        redrive: None,
        context: None,
    }
}

/// Runs an execution to its end, and returns its description and its billed memory and duration.
async fn execute(
    cx: &Context,
    request: &StartRequest,
    input: Payload,
) -> Result<(DescribeExecutionOutput, BillingDetails), Error> {
    let workflow = Workflow::load(
        cx,
        names::machine_of(&request.key),
        &request.selection.revision,
    )
    .await?;
    let scope = CallScope::new(
        &workflow,
        &identity(cx, &workflow, &request.key, input.clone()),
        request.trace_header.as_deref(),
    );
    let (definition, identity) = (&workflow.definition, &scope.identity);
    let mut run = Run::new(
        &definition.start,
        input,
        run::deadline_ms(definition, true, identity.start_ms),
    );
    let sources = NodeSources(Arc::clone(&cx.platform));
    let started = Interpreter {
        definition,
        identity,
        sources: &sources,
        job: "",
    }
    .start(&mut run, json!({}));
    let (_, outcome) = complete(cx, &scope, run, Some(started)).await?;
    let (memory_mb, duration_ms) = telemetry::billed(identity.start_ms, outcome.at_ms);
    let billing = BillingDetails {
        billed_memory_used_in_mb: Some(memory_mb.into()),
        billed_duration_in_milliseconds: Some(duration_ms.into()),
    };
    Ok((
        executions::describe_parts(identity, Some(&outcome), request.trace_header.clone()),
        billing,
    ))
}

/// Runs steps and calls until a run has ended. `unreported` has its first events, or is `None` for a
/// test, which has no logs and metrics.
pub(crate) async fn complete(
    cx: &Context,
    scope: &CallScope,
    mut run: Run,
    mut unreported: Option<StepOutput>,
) -> Result<(Run, Outcome), Error> {
    let (_place, mut inner) = (NestedRuns::enter(cx)?, cx.clone());
    inner.request.nesting += 1;
    let (cx, mut calls, shared) = (&inner, Calls::default(), Arc::new(scope.clone()));
    loop {
        let (scope, sources, responses) = (
            Arc::clone(&shared),
            NodeSources(Arc::clone(&cx.platform)),
            calls.take_responses(),
        );
        let step = move || {
            for (secret, result) in responses {
                run.signal(&secret, &Signal::Response(result), sources.0.unix_ms());
            }
            let interpreter = Interpreter {
                definition: &scope.workflow.definition,
                identity: &scope.identity,
                sources: &sources,
                job: "",
            };
            let output = interpreter.step(&mut run);
            (run, output)
        };
        let mut output;
        (run, output) = if shared.workflow.definition.is_costly {
            calls.alongside(cx.compute(step)).await?
        } else {
            step()
        };
        calls.update(cx, &shared, &run, std::mem::take(&mut output.calls));
        let mut delay = cx.timer_delay(run.due_ms().unwrap_or(0));
        if let Some(unreported) = &mut unreported {
            unreported.events.append(&mut output.events);
            let events = &unreported.events;
            let is_old = events
                .first()
                .is_some_and(|first| first.at_ms + REPORT_MS <= cx.platform.unix_ms());
            let is_large = events.len() >= REPORT_EVENTS
                || events.iter().map(|event| event.bytes()).sum::<usize>() >= REPORT_BYTES;
            if run.outcome.is_some() || is_old || is_large || (calls.is_empty() && !delay.is_zero())
            {
                calls
                    .alongside(telemetry::report(
                        cx,
                        &shared,
                        &run,
                        &std::mem::take(unreported),
                        None,
                    ))
                    .await;
                delay = cx.timer_delay(run.due_ms().unwrap_or(0));
            }
        }
        if let Some(outcome) = run.outcome.clone() {
            return Ok((run, outcome));
        }
        calls
            .wait(
                cx,
                if run.events > EVENTS_MAX {
                    delay.max(LOOP_PAUSE)
                } else {
                    delay
                },
            )
            .await;
    }
}

pub(crate) async fn start_sync(
    cx: &Context,
    input: StartSyncExecutionInput,
) -> Result<StartSyncExecutionOutput, Error> {
    let arguments = executions::StartArguments {
        arn: input.state_machine_arn,
        name: input.name,
        input: input.input,
        trace_header: input.trace_header,
    };
    let prepared = executions::prepare(cx, arguments).await?;
    if !prepared.machine.value.is_express {
        return Err(Error::new(
            codes::STATE_MACHINE_TYPE_NOT_SUPPORTED,
            "This operation is not supported by this type of state machine",
        ));
    }
    let has_data = input.included_data.as_deref() != Some("METADATA_ONLY");
    if has_data {
        prepared.workflow.check_readable(cx).await?;
    }
    // The tasks have the permissions of the state machine's role, never those of the caller.
    let (mut done, billing) = Box::pin(execute(
        &cx.in_account(cx.account()),
        &prepared.request,
        prepared.input,
    ))
    .await?;
    if !has_data {
        executions::hide_data(&mut done);
    }
    Ok(StartSyncExecutionOutput {
        execution_arn: done.execution_arn,
        state_machine_arn: done.state_machine_arn,
        name: done.name,
        start_date: done.start_date,
        stop_date: done.stop_date,
        status: done.status,
        error: done.error,
        cause: done.cause,
        input: done.input,
        input_details: done.input_details,
        output: done.output,
        output_details: Some(crate::model::CloudWatchEventsExecutionDataDetails {
            included: Some(true),
        }),
        trace_header: done.trace_header,
        billing_details: Some(billing),
    })
}
