//! Executions that run in one gateway's memory: those of Express workflows, and `TestState`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use hearth_core::ids::AccountId;
use hearth_kit::consumer::DeliveryOutcome;
use hearth_kit::durable::jobs::{Job, JobDrain, Work};
use hearth_kit::{Context, Error, WorkKind};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::calls::{CallScope, Calls, responses_bytes};
use crate::documents::Workflow;
use crate::execution::StartRequest;
use crate::language::data::{Failure, Fault, Payload, Sources as _, TASK_FAILED};
use crate::language::expression::Identity;
use crate::language::run::{self, Outcome, Run, Signal, Status, TaskResult};
use crate::language::step::{EVENTS_MAX, Interpreter, StepOutput};
use crate::memory::{self, NodeSources};
use crate::model::{
    BillingDetails, DescribeExecutionOutput, StartSyncExecutionInput, StartSyncExecutionOutput,
    codes,
};
use crate::{drive, executions, jobs, names, telemetry};

/// The pause between the steps of an execution with more events than a Standard one may have. It
/// keeps an endless loop from using a core for five minutes.
const LOOP_PAUSE: Duration = Duration::from_millis(50);
/// The time after which the events so far are logged, although the execution goes on.
const REPORT_MS: u64 = 1_000;
const REPORT_EVENTS: usize = 100;
const REPORT_BYTES: usize = 1 << 20;
/// An execution starts only if this much memory is free besides that for its input, so that the
/// running ones have room for their steps.
const START_ROOM_BYTES: usize = 8 << 20;
/// The pause before a step that had no memory is repeated. It doubles up to three times, because a
/// repetition costs as much CPU time as the step.
const MEMORY_PAUSE: Duration = Duration::from_millis(250);
/// The number of such pauses after which an execution without calls fails. It cannot release its
/// memory otherwise, and the others may be waiting for it.
const MEMORY_PAUSES_MAX: u32 = 7;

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
        finishing.await.unwrap_or_else(jobs::repeat)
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
    let sources = NodeSources::new(cx);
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

/// The parts of an execution that its steps need.
#[derive(Clone)]
struct Stepper {
    scope: Arc<CallScope>,
    sources: Arc<NodeSources>,
}

impl Stepper {
    fn interpreter(&self) -> Interpreter<'_> {
        Interpreter {
            definition: &self.scope.workflow.definition,
            identity: &self.scope.identity,
            sources: &*self.sources,
            job: "",
        }
    }

    /// Returns the memory of a run. Its job or its request has another copy of the input.
    fn bytes(&self, run: &Run) -> usize {
        run.bytes() + 2 * self.scope.identity.input.len()
    }

    /// Applies responses and one step to a run. Without the memory for it, the step has no effect and
    /// no output. `other_bytes` is the memory of the calls and the unreported events.
    fn step(
        &self,
        run: &mut Run,
        responses: Vec<(String, TaskResult)>,
        other_bytes: usize,
    ) -> Option<StepOutput> {
        for (secret, result) in responses {
            run.signal(&secret, &Signal::Response(result), self.sources.now_ms());
        }
        let mut next = run.clone();
        let output = self.interpreter().step(&mut next);
        let bytes = match next.outcome {
            Some(_) => 0,
            None => self.bytes(&next) + output.bytes(),
        };
        // Harmless: `None` stands for the lack of memory.
        self.sources.hold(other_bytes + bytes).ok()?;
        *run = next;
        Some(output)
    }
}

/// Runs steps and calls until a run has ended. `unreported` has its first events, or is `None` for a
/// test, which has no logs and metrics.
///
/// # Errors
/// The account has no memory for the first step. Nothing has happened then.
pub(crate) async fn complete(
    cx: &Context,
    scope: &CallScope,
    mut run: Run,
    mut unreported: Option<StepOutput>,
) -> Result<(Run, Outcome), Error> {
    let (_place, mut inner) = (NestedRuns::enter(cx)?, cx.for_work(WorkKind::Background));
    inner.request.nesting += 1;
    let (cx, mut calls, shared) = (&inner, Calls::default(), Arc::new(scope.clone()));
    let stepper = Stepper {
        scope: Arc::clone(&shared),
        sources: Arc::new(NodeSources::new(cx)),
    };
    let _definition = scope.workflow.reserve(cx)?;
    stepper
        .sources
        .hold(START_ROOM_BYTES + 3 * scope.identity.input.parsed_bytes())?;
    let (mut has_started, mut pauses) = (false, 0);
    loop {
        cx.check_may_continue()?;
        let other_bytes = unreported.as_ref().map_or(0, StepOutput::bytes);
        let (own, responses) = (stepper.clone(), calls.take_responses());
        let other_bytes = other_bytes + calls.bytes();
        stepper
            .sources
            .settle(stepper.bytes(&run) + other_bytes + responses_bytes(&responses));
        let step = move || (own.step(&mut run, responses, other_bytes), run);
        let output;
        (output, run) = calls.alongside(cx.compute(step)).await?;
        let mut output = match output {
            Some(output) => output,
            None if !has_started => return Err(memory::exhausted()),
            None if pauses >= MEMORY_PAUSES_MAX => {
                let failure = Fault::no_memory().into_failure("");
                stepper
                    .interpreter()
                    .stop(&mut run, Status::Failed, failure)
            }
            None => {
                let pause = MEMORY_PAUSE * (1 << pauses.min(3));
                pauses += u32::from(calls.is_empty());
                calls.alongside(cx.platform.wait(pause)).await;
                continue;
            }
        };
        (has_started, pauses) = (true, 0);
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
                let events = std::mem::take(unreported);
                let reporting = telemetry::report(cx, &shared, &run, &events, None);
                calls.alongside(reporting).await;
                delay = cx.timer_delay(run.due_ms().unwrap_or(0));
            }
        }
        if let Some(outcome) = run.outcome.clone() {
            return Ok((run, outcome));
        }
        if run.events > EVENTS_MAX {
            delay = delay.max(LOOP_PAUSE);
        }
        calls.wait(cx, delay).await;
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
