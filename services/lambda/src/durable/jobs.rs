//! The jobs of durable executions, which wake an execution or run a chained invocation.

use async_trait::async_trait;
use bytes::Bytes;
use hearth_aws_protocol::ApiError;
use hearth_kit::Context;
use hearth_kit::consumer::DeliveryOutcome;
use hearth_kit::durable::jobs::{self, Work};
use hearth_kit::timers::{REBUILD_EVERY, Timer, TimerSource};
use serde::{Deserialize, Serialize};

use super::DAY_MS;
use super::drive::run_turn;
use super::execution::ExecutionRecord;
use super::store::key;
use crate::errors::api_error;

/// The action of a job.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum JobKind {
    /// Invokes the execution's function as long as there are updates for it.
    Drive,
    /// Runs the chained invocation that an operation represents.
    Chain(String),
    /// Queues the jobs of the open chained invocations again, in case they are lost.
    RebuildChains,
}

/// A job that this gateway has leased. Its key is the name of the execution's document.
pub(super) type Job = jobs::Job<JobKind>;

#[async_trait]
impl Work for JobKind {
    const KIND: &'static str = "lambda/durable";
    const CONCURRENCY: usize = 256;

    async fn run(cx: &Context, job: &Job) -> DeliveryOutcome {
        run_turn(cx, job).await
    }
}

impl TimerSource for ExecutionRecord {
    fn timers(&self, cx: &Context, name: &str) -> Result<Vec<Timer>, ApiError> {
        let now = cx.platform.unix_ms();
        let (is_open, is_orphaned) = (self.ended.is_none(), self.is_orphaned(now));
        let mut jobs = Vec::new();
        if is_open || is_orphaned {
            // Only the execution's own job may repeat a lost invocation or deliver the result.
            let id = match &*self.job {
                "" => format!("{}/0", self.info.id),
                job => job.to_owned(),
            };
            let is_asleep = is_open && self.run.is_none();
            let at_ms = if is_asleep { self.times.due } else { now };
            jobs.push(JobKind::Drive.timer(name, id, at_ms)?);
        }
        if is_open && is_orphaned {
            // The own job may be in the log, but asleep until a time that a later change made
            // obsolete.
            let id = format!("{}/{}/{}", self.info.id, self.pages, now / DAY_MS);
            jobs.push(JobKind::Drive.timer(name, id, now)?);
        }
        if is_open && self.times.has_open_chain {
            // The inputs of chained invocations are in the journal, so a job rebuilds their jobs.
            let round = now / 1_000 / REBUILD_EVERY.as_secs();
            let id = format!("{}/chains/{round}", self.info.id);
            jobs.push(JobKind::RebuildChains.timer(name, id, now)?);
        }
        Ok(jobs)
    }
}

/// Queues a job that wakes an execution. Jobs with the same id are deduplicated.
pub(super) async fn wake(cx: &Context, head: &ExecutionRecord, id: String) -> Result<(), ApiError> {
    let key = key(&head.info.function, &head.info.name);
    send(cx, id, &key, &JobKind::Drive, Bytes::new()).await
}

/// Queues a job that wakes an execution after its journal has grown. The number of the journal's
/// last entry identifies the job.
pub(super) async fn wake_for(
    cx: &Context,
    head: &ExecutionRecord,
    entry: u32,
) -> Result<(), ApiError> {
    wake(cx, head, format!("{}/{entry}", head.info.id)).await
}

/// Stores a job. When this returns, the job survives the loss of any machine.
pub(super) async fn send(
    cx: &Context,
    id: String,
    key: &str,
    work: &JobKind,
    payload: Bytes,
) -> Result<(), ApiError> {
    let message = work.message(cx, key, id, payload)?;
    let retained = cx.platform.messages().append(message).await;
    retained.map_err(api_error)
}
