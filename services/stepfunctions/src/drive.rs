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
use hearth_kit::{Context, Error, Reservation};
use parking_lot::Mutex;

use crate::calls::{CallScope, Calls, responses_bytes};
use crate::execution::{self, Execution, ExecutionRecord};
use crate::jobs::{self, PAUSE, Wakeup, WorkflowJob};
use crate::language::data::{Failure, Sources as _};
use crate::language::run::{Child, Signal, TaskResult};
use crate::language::step::{Call, StepOutput};
use crate::memory::{self, NodeSources, STORED_COPIES};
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
        let (run, now_ms) = (&mut execution.snapshot.run, sources.now_ms());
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

/// One attempt of a job.
struct Driver<'a> {
    cx: &'a Context,
    job: &'a str,
    key: &'a str,
    sources: Arc<NodeSources>,
    /// The calls of all attempts of a commit, because one that reports an error may have succeeded.
    unconfirmed: Mutex<Vec<Call>>,
}

/// The results of a committed step.
struct StepResult {
    output: StepOutput,
    _definition: Arc<Reservation>,
}

impl Driver<'_> {
    /// Applies news and one step to an execution. `call_bytes` is the memory of its running calls.
    async fn commit(
        &self,
        news: &News,
        call_bytes: usize,
    ) -> Result<(Execution, StepResult), ChangeError> {
        let other_bytes = call_bytes + responses_bytes(&news.responses);
        let committed = durable::change(self.cx, self.key, |execution: Execution, _| {
            Box::pin(self.step(execution, news.clone(), other_bytes))
        });
        let committed = committed.await;
        if committed.is_err() {
            self.sources.settle(other_bytes);
        }
        committed
    }

    /// Computes the next state of an execution, with the memory to store it and to make its calls.
    async fn step(
        &self,
        mut execution: Execution,
        news: News,
        other_bytes: usize,
    ) -> Result<(Execution, StepResult), Error> {
        let needed = move |execution: &Execution| other_bytes + STORED_COPIES * execution.bytes();
        let definition = execution.workflow.reserve(self.cx)?;
        execution.memory = None;
        self.sources.hold(needed(&execution))?;
        let (job, sources) = (self.job.to_owned(), Arc::clone(&self.sources));
        let secrets = self
            .unconfirmed
            .lock()
            .iter()
            .map(|call| call.secret.clone())
            .collect();
        let step = move || {
            let output = news.apply(&mut execution, &job, &sources, &secrets);
            let held = sources.hold(needed(&execution) + output.bytes());
            held.map(|()| (execution, output))
        };
        let (execution, mut output) = self.cx.compute(step).await??;
        self.unconfirmed.lock().append(&mut output.calls);
        let committed = StepResult {
            output,
            _definition: definition,
        };
        Ok((execution, committed))
    }

    /// Repeats a commit until it succeeds, as long as the job has calls or results that would be lost.
    /// Returns `None` if the execution is gone.
    async fn commit_or_wait(
        &self,
        news: &mut News,
        calls: &mut Calls,
    ) -> Result<Option<(Execution, StepResult)>, Error> {
        let mut failures = 0;
        loop {
            news.is_draining = JobDrain::is_draining(self.cx);
            news.responses.extend(calls.take_responses());
            let committing = self.commit(news, calls.bytes());
            let error = match calls.alongside(committing).await {
                Ok(committed) => return Ok(Some(committed)),
                Err(ChangeError::NotFound) => return Ok(None),
                Err(ChangeError::Rejection(error) | ChangeError::Store(error)) => error,
            };
            let has_nothing =
                calls.is_empty() && news.responses.is_empty() && self.unconfirmed.lock().is_empty();
            if has_nothing || failures >= FAILURES_MAX {
                return Err(error);
            }
            // Memory becomes free as the account's calls end, and they all have a time limit.
            if !memory::is_throttled(&error) {
                failures += 1;
                tracing::info!(%error, "a step of an execution was not stored, and is repeated");
            }
            calls.alongside(self.cx.platform.wait(PAUSE)).await;
        }
    }
}

/// Drives an execution until it has no call in progress and nothing to do.
pub(crate) async fn run(cx: &Context, job: &str, key: &str) -> Result<DeliveryOutcome, Error> {
    let driver = Driver {
        cx,
        job,
        key,
        sources: Arc::new(NodeSources::new(cx)),
        unconfirmed: Mutex::default(),
    };
    let (mut calls, mut news, _hold) = (Calls::default(), News::default(), JobDrain::hold(cx));
    loop {
        let Some((execution, committed)) = driver.commit_or_wait(&mut news, &mut calls).await?
        else {
            return Ok(DeliveryOutcome::Done);
        };
        let (is_draining, output) = (news.is_draining, committed.output);
        news = News {
            has_committed: true,
            ..News::default()
        };
        let scope = CallScope::new(
            &execution.workflow,
            &execution.identity,
            execution.record.trace_header.as_deref(),
        );
        let confirmed = std::mem::take(&mut *driver.unconfirmed.lock());
        calls.update(cx, &scope, &execution.snapshot.run, confirmed);
        driver
            .sources
            .settle(execution.bytes() + output.bytes() + calls.bytes());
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
                .signal(&token.secret, signal, sources.now_ms());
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
