//! The job that drives a Standard execution: step, commit, call, and again.
//!
//! A call starts only after the step that scheduled it is committed, and that commit names the job.
//! If the job is taken over, its calls have an unknown outcome and fail. So a task starts at most
//! once, and each task costs one commit.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use hearth_core::Arn;
use hearth_kit::consumer::DeliveryOutcome;
use hearth_kit::durable::jobs::{JobDrain, Work as _};
use hearth_kit::durable::{self, ChangeError};
use hearth_kit::timers::HORIZON;
use hearth_kit::{Context, Error};
use parking_lot::Mutex;

use crate::calls::{CallScope, Calls};
use crate::execution::{self, Execution, ExecutionRecord, NodeSources};
use crate::jobs::{self, PAUSE, Wakeup, WorkflowJob};
use crate::language::data::Failure;
use crate::language::run::{Child, Signal, TaskResult};
use crate::language::step::{Call, StepOutput};
use crate::names::{self, TaskToken};
use crate::{archive, executions, map_run, telemetry};

/// The number of failed commits in a row after which a job gives up the results that it holds.
const FAILURES_MAX: u32 = 600;

/// The news that a job brings to its next commit.
#[derive(Clone, Default)]
struct News {
    /// The outcomes of calls, by the secrets of their tasks.
    responses: Vec<(String, TaskResult)>,
    /// The children that have been stopped.
    stopped: Vec<Child>,
    is_parent_told: bool,
    /// Whether this attempt of the job has committed anything. Calls from before that are lost.
    has_committed: bool,
    /// Whether the gateway shuts down. It then only stores responses, and another one takes the step.
    is_draining: bool,
}

impl News {
    fn apply(
        self,
        execution: &mut Execution,
        job: &str,
        sources: &NodeSources,
        unconfirmed: &BTreeSet<String>,
    ) -> StepOutput {
        let (run, now_ms) = (&mut execution.snapshot.run, sources.0.unix_ms());
        if !self.has_committed {
            run.lose_calls(job, unconfirmed);
        }
        let mut is_changed = self.is_parent_told || !self.stopped.is_empty();
        for (secret, result) in self.responses {
            is_changed |= run.signal(&secret, &Signal::Response(result), now_ms);
        }
        run.abandoned.retain(|child| !self.stopped.contains(child));
        execution.record.parent.take_if(|_| self.is_parent_told);
        execution.is_changed = is_changed;
        if !self.is_draining && run.due_ms().is_some_and(|due_ms| due_ms <= now_ms) {
            return execution.interpret(sources, job, |interpreter, run| interpreter.step(run));
        }
        StepOutput::default()
    }
}

/// Applies news and one step to an execution. `unconfirmed` collects the calls of all attempts,
/// because an attempt that reports an error may have been committed.
async fn commit(
    cx: &Context,
    job: &str,
    key: &str,
    news: &News,
    unconfirmed: &Mutex<Vec<Call>>,
) -> Result<(Execution, StepOutput), ChangeError> {
    durable::change(cx, key, |mut execution: Execution, _| {
        let (news, job, sources) = (
            news.clone(),
            job.to_owned(),
            NodeSources(Arc::clone(&cx.platform)),
        );
        let secrets = unconfirmed
            .lock()
            .iter()
            .map(|call| call.secret.clone())
            .collect();
        Box::pin(async move {
            let is_costly = execution.workflow.definition.is_costly;
            let step = move || {
                let output = news.apply(&mut execution, &job, &sources, &secrets);
                (execution, output)
            };
            let (execution, mut output) = if is_costly {
                cx.compute(step).await?
            } else {
                step()
            };
            unconfirmed.lock().append(&mut output.calls);
            Ok((execution, output))
        })
    })
    .await
}

/// Drives an execution until it has no call in progress and nothing to do.
pub(crate) async fn run(cx: &Context, job: &str, key: &str) -> Result<DeliveryOutcome, Error> {
    let (mut calls, mut news, unconfirmed, mut failures) =
        (Calls::default(), News::default(), Mutex::default(), 0);
    let _hold = JobDrain::hold(cx);
    loop {
        let is_draining = JobDrain::is_draining(cx);
        news.is_draining = is_draining;
        news.responses.extend(calls.take_responses());
        let (execution, output) = match calls
            .alongside(commit(cx, job, key, &news, &unconfirmed))
            .await
        {
            Ok(committed) => committed,
            Err(ChangeError::NotFound) => return Ok(DeliveryOutcome::Done),
            Err(ChangeError::Rejection(error) | ChangeError::Store(error)) => {
                failures += 1;
                let has_nothing =
                    calls.is_empty() && news.responses.is_empty() && unconfirmed.lock().is_empty();
                if has_nothing || failures > FAILURES_MAX {
                    return Err(error);
                }
                tracing::info!(%error, "a step of an execution was not stored, and is repeated");
                calls.alongside(cx.platform.wait(PAUSE)).await;
                continue;
            }
        };
        (news, failures) = (
            News {
                has_committed: true,
                ..News::default()
            },
            0,
        );
        let scope = CallScope::new(
            &execution.workflow,
            &execution.identity,
            execution.record.trace_header.as_deref(),
        );
        calls.update(
            cx,
            &scope,
            &execution.snapshot.run,
            std::mem::take(&mut *unconfirmed.lock()),
        );
        calls.alongside(after_commit(cx, &execution, &output)).await;
        if execution.has_follow_up() {
            if let Err(error) = calls.alongside(follow_up(cx, &execution, &mut news)).await {
                if calls.is_empty() {
                    return Err(error);
                }
                tracing::info!(%error, "a child of an execution was not stopped, which is repeated");
                calls.alongside(cx.platform.wait(PAUSE)).await;
            }
            continue;
        }
        let Some(due_ms) = execution.due_ms() else {
            return Ok(DeliveryOutcome::Done);
        };
        if is_draining && calls.is_empty() {
            return Ok(DeliveryOutcome::Again {
                after: Duration::ZERO,
            });
        }
        let delay = if is_draining {
            HORIZON
        } else {
            cx.timer_delay(due_ms)
        };
        if calls.is_empty() && !delay.is_zero() {
            return sleep(cx, job, &execution, due_ms, delay).await;
        }
        calls.wait(cx, delay).await;
    }
}

/// Leaves an execution to its timer. A distant timer is set by a later rebuild.
async fn sleep(
    cx: &Context,
    job: &str,
    execution: &Execution,
    due_ms: u64,
    delay: Duration,
) -> Result<DeliveryOutcome, Error> {
    let (id, key) = (
        Wakeup::timer_id(due_ms, &execution.record.id),
        &execution.key,
    );
    if id == job {
        return Ok(DeliveryOutcome::Again { after: delay });
    }
    if delay <= HORIZON {
        cx.set_timer(WorkflowJob::Drive(key.clone()).timer(names::machine_of(key), id, due_ms)?)
            .await?;
    }
    Ok(DeliveryOutcome::Done)
}

/// Reports the events of a committed change, and queues the jobs that an ended execution needs. A
/// rebuild of the timers repeats a job that cannot be queued.
pub(crate) async fn after_commit(cx: &Context, execution: &Execution, output: &StepOutput) {
    let scope = CallScope::new(
        &execution.workflow,
        &execution.identity,
        execution.record.trace_header.as_deref(),
    );
    let summary = &execution.record.summary;
    let has_ended = summary.stop_ms.is_some() && !output.events.is_empty();
    let queuing = async {
        let machine = names::machine_of(&execution.key);
        if let Some(slot) = summary.slot.as_ref().filter(|_| has_ended) {
            map_run::wake(cx, &slot.map_run_arn).await?;
        }
        if has_ended {
            jobs::send_shared(cx, machine, &WorkflowJob::Archive, archive::PERIOD_MS).await?;
        }
        Ok::<_, Error>(())
    };
    let reporting = telemetry::report(cx, &scope, &execution.snapshot.run, output, Some(execution));
    if let (Err(error), ()) = futures::join!(queuing, reporting) {
        tracing::warn!(%error, "a job for an ended execution was not queued");
    }
}

/// Stops the children of aborted tasks, and gives an ended execution's result to its parent.
pub(crate) async fn follow_up_all(cx: &Context, execution: &Execution) -> Result<(), Error> {
    follow_up(cx, execution, &mut News::default()).await
}

async fn follow_up(cx: &Context, execution: &Execution, news: &mut News) -> Result<(), Error> {
    for child in &execution.snapshot.run.abandoned {
        match child {
            Child::MapRun(arn) => map_run::abort(cx, arn).await?,
            Child::Execution(arn) => {
                // The task's role has started the child, possibly in another account.
                let owner = Arn::parts(arn)
                    .owner()
                    .map_or_else(|| cx.clone(), |account| cx.in_account(&account));
                let cause = format!(
                    "The Task state in {} that was waiting for this execution was aborted.",
                    execution.identity.execution_arn
                );
                let key = names::id_of(arn);
                let parent = owner
                    .get::<ExecutionRecord>(key)
                    .await?
                    .and_then(|found| found.value.parent);
                if parent.is_some_and(|parent| parent.may_stop) {
                    executions::abort(&owner, key, &Failure::from_parts(None, Some(cause))).await?;
                }
            }
        }
        news.stopped.push(child.clone());
    }
    if let (Some(parent), Some(_)) = (&execution.record.parent, &execution.snapshot.run.outcome) {
        let description = executions::description(execution);
        resolve(
            cx,
            &parent.token,
            executions::nested_result(description, parent.wants_json),
        )
        .await?;
        news.is_parent_told = true;
    }
    Ok(())
}

/// Gives the result of a child to the task that waits for it, unless the task has ended.
pub(crate) async fn resolve(cx: &Context, token: &str, result: TaskResult) -> Result<(), Error> {
    match TaskToken::parse(token) {
        Some(token) => signal(
            &cx.in_account(&token.account),
            &token,
            &Signal::Callback(result),
        )
        .await
        .map(drop),
        None => Ok(()),
    }
}

/// Passes a callback or a heartbeat to a task. Returns `false` if the task has ended.
pub(crate) async fn signal(
    cx: &Context,
    token: &TaskToken,
    signal: &Signal,
) -> Result<bool, Error> {
    let changed = execution::change(cx, &token.key, |execution, sources| {
        execution.is_changed =
            execution
                .snapshot
                .run
                .signal(&token.secret, signal, sources.0.unix_ms());
        Ok(execution.is_changed)
    });
    let Some((execution, is_accepted)) = changed.await? else {
        return Ok(false);
    };
    // An earlier attempt may have stored the result, and failed before it queued the job.
    if !matches!(signal, Signal::Heartbeat) && (is_accepted || execution.due_ms() == Some(0)) {
        jobs::wake(cx, &token.key).await?;
    }
    Ok(is_accepted)
}
