//! The jobs of workflows, and the timers that rebuild them. The target of each job is its state
//! machine, so that state machines take turns.

use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use hearth_core::bounded::cache::Cache;
use hearth_kit::consumer::DeliveryOutcome;
use hearth_kit::durable::jobs::{Job, Work};
use hearth_kit::timers::{REBUILD_EVERY, Timer, TimerSource};
use hearth_kit::{Context, DocumentType, Error};
use serde::{Deserialize, Serialize};

use crate::documents::Machine;
use crate::execution::ListEntry;
use crate::map_run::MapRun;
use crate::{archive, drive, map_driver, memory, names, purge};

/// The delay after a failure of the cluster.
pub(crate) const PAUSE: Duration = Duration::from_secs(1);
/// The time after which a job that should have run counts as lost.
const OVERDUE_MS: u64 = 60_000;
/// Each attempt to queue a job lasts as long as an election, and the next rebuild may be minutes away.
const WAKE_ATTEMPTS: u32 = 3;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum WorkflowJob {
    /// Runs the steps and calls of the execution with this key.
    Drive(String),
    /// Reads the items of the Map Run with this ARN.
    ReadItems(String),
    /// Starts the children of the Map Run with this ARN, and collects their results.
    DriveMap(String),
    /// Moves the state machine's closed executions to the blob store.
    Archive,
    /// Deletes the state machine.
    Purge,
}

#[async_trait]
impl Work for WorkflowJob {
    const KIND: &'static str = "states/job";
    /// A job stays leased while its execution's calls run. Waiting executions need none.
    const CONCURRENCY: usize = 2_048;

    async fn run(cx: &Context, job: &Job<Self>) -> DeliveryOutcome {
        let done = match &job.work {
            Self::Drive(key) => Box::pin(drive::run(cx, &job.id, key)).await,
            Self::ReadItems(arn) => Box::pin(map_driver::read_items(cx, arn)).await,
            Self::DriveMap(arn) => Box::pin(map_driver::run(cx, arn)).await.map(again_if),
            Self::Archive => Box::pin(archive::move_some(cx, &job.key))
                .await
                .map(again_if),
            Self::Purge => Box::pin(purge::delete_some(cx, &job.key))
                .await
                .map(again_if),
        };
        done.unwrap_or_else(repeat)
    }
}

/// Returns the outcome of a job that the cluster has failed, or that must wait for memory.
pub(crate) fn repeat(error: Error) -> DeliveryOutcome {
    if memory::is_throttled(&error) {
        DeliveryOutcome::Again { after: PAUSE }
    } else {
        DeliveryOutcome::interrupted(PAUSE, error)
    }
}

fn again_if(has_more: bool) -> DeliveryOutcome {
    if has_more {
        DeliveryOutcome::Again {
            after: Duration::ZERO,
        }
    } else {
        DeliveryOutcome::Done
    }
}

/// Queues a job for a state machine. Jobs with the same id are deduplicated.
pub(crate) async fn send(
    cx: &Context,
    machine: &str,
    id: String,
    job: &WorkflowJob,
    delay_ms: u64,
) -> Result<(), Error> {
    cx.set_timer(job.timer(machine, id, cx.platform.unix_ms() + delay_ms)?)
        .await
}

/// Queues a job for an execution that has news.
pub(crate) async fn wake(cx: &Context, key: &str) -> Result<(), Error> {
    send(
        cx,
        names::machine_of(key),
        cx.uuid(),
        &WorkflowJob::Drive(key.to_owned()),
        0,
    )
    .await
}

/// Queues the job for a change that is committed. The request has succeeded even if this fails,
/// because the next rebuild of the timers queues the job.
pub(crate) async fn wake_or_log(cx: &Context, key: &str) {
    for attempt in 1..=WAKE_ATTEMPTS {
        let Err(error) = wake(cx, key).await else {
            return;
        };
        tracing::warn!(%error, attempt, "an execution is delayed, because its job was not queued");
    }
}

/// The node component with the ids of the shared jobs that this gateway has queued recently.
#[derive(Debug, Default)]
pub(crate) struct SharedJobs(Cache<String, (), 4_096>);

/// Queues a job for the end of the current period. All requests in one period share it.
pub(crate) async fn send_shared(
    cx: &Context,
    machine: &str,
    job: &WorkflowJob,
    period_ms: u64,
) -> Result<(), Error> {
    let at_ms = (cx.platform.unix_ms() / period_ms + 1) * period_ms;
    let (id, sent) = (
        cx.timer_id(&format!("states/{machine}/{job:?}/{at_ms}")),
        &cx.part::<SharedJobs>().0,
    );
    if sent.get(&id).is_none() {
        cx.set_timer(job.timer(machine, id.clone(), at_ms)?).await?;
        sent.insert(id, ());
    }
    Ok(())
}

/// Returns a timer that is due now, and that is the same for all gateways in one round of rebuilds.
fn repeated(cx: &Context, machine: &str, job: &WorkflowJob) -> Result<Timer, Error> {
    let now_ms = cx.platform.unix_ms();
    let round = now_ms / 1_000 / REBUILD_EVERY.as_secs();
    job.timer(
        machine,
        cx.timer_id(&format!("states/{machine}/{job:?}/round/{round}")),
        now_ms,
    )
}

/// The time of an execution's next step. The documents are in the order of these times, so waiting
/// executions cost nothing until theirs is near.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Wakeup {
    pub(crate) key: String,
}

impl DocumentType for Wakeup {
    const KIND: &'static str = "states/wakeup";
}

impl Wakeup {
    /// Returns the name of a document. `job` is one that is making a call for the execution.
    pub(crate) fn name(due_ms: u64, execution_id: &str, job: Option<&str>) -> String {
        format!(
            "{} {}",
            Self::timer_id(due_ms, execution_id),
            job.unwrap_or_default()
        )
    }

    pub(crate) fn timer_id(due_ms: u64, execution_id: &str) -> String {
        format!("{due_ms:014}-{execution_id}")
    }
}

impl TimerSource for Wakeup {
    const IS_ORDERED_BY_TIME: bool = true;

    fn timers(&self, cx: &Context, name: &str) -> Result<Vec<Timer>, Error> {
        let (id, calling_job) = name.split_once(' ').unwrap_or((name, ""));
        // Harmless: a name without a time is due now.
        let due_ms = id
            .split('-')
            .next()
            .and_then(|time| time.parse().ok())
            .unwrap_or(0);
        let (machine, job) = (
            names::machine_of(&self.key),
            WorkflowJob::Drive(self.key.clone()),
        );
        let mut timers = vec![if due_ms + OVERDUE_MS < cx.platform.unix_ms() {
            repeated(cx, machine, &job)?
        } else {
            job.timer(machine, id.to_owned(), due_ms)?
        }];
        if !calling_job.is_empty() {
            // Only the job that made a call knows at once that it is lost.
            timers.push(job.timer(machine, calling_job.to_owned(), 0)?);
        }
        Ok(timers)
    }
}

impl TimerSource for ListEntry<false> {
    fn timers(&self, cx: &Context, name: &str) -> Result<Vec<Timer>, Error> {
        Ok(vec![repeated(
            cx,
            names::machine_of(name),
            &WorkflowJob::Archive,
        )?])
    }
}

impl TimerSource for Machine {
    fn timers(&self, cx: &Context, name: &str) -> Result<Vec<Timer>, Error> {
        self.is_deleting
            .then(|| repeated(cx, name, &WorkflowJob::Purge))
            .into_iter()
            .collect()
    }
}

impl TimerSource for MapRun {
    fn timers(&self, cx: &Context, name: &str) -> Result<Vec<Timer>, Error> {
        let (machine, arn) = (names::machine_of(name), MapRun::arn(cx, name));
        match self.parent_token {
            None => Ok(Vec::new()),
            Some(_) if self.is_reading() => Ok(vec![self.reading_timer(cx, name)?]),
            Some(_) => Ok(vec![repeated(cx, machine, &WorkflowJob::DriveMap(arn))?]),
        }
    }
}

/// Queues the job of an asynchronous Express execution.
pub(crate) async fn send_with_payload(
    cx: &Context,
    machine: &str,
    job: &impl Work,
    payload: Bytes,
) -> Result<(), Error> {
    let message = job.message(cx, machine, cx.uuid(), payload)?;
    cx.platform
        .messages()
        .append(message)
        .await
        .map_err(hearth_kit::unavailable)
}
