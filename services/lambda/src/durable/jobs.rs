//! The jobs of durable executions: messages in the message log that wake an execution or run a
//! chained invocation. Each gateway leases due jobs and keeps renewing the leases. If a gateway
//! fails, another gateway takes over its jobs when the leases expire.

use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use hearth_aws_protocol::ApiError;
use hearth_core::store::{JsonBody, Key};
use hearth_kit::Context;
use hearth_kit::consumer::{Consumer, ConsumerOptions, DeliveryOutcome, consume};
use hearth_kit::messages::{OutgoingMessage, QueueLease, Target};
use hearth_kit::timers::{REBUILD_EVERY, Timer, TimerMessage, TimerSource};
use serde::{Deserialize, Serialize};

use super::DAY_MS;
use super::drive::run_turn;
use super::execution::ExecutionRecord;
use super::store::key;
use crate::codes;
use crate::errors::api_error;

const KIND: &str = "lambda/durable";
/// How long a leased job is hidden from other gateways.
const LEASE: Duration = Duration::from_secs(15);
const RENEW_EVERY: Duration = Duration::from_secs(4);
/// The maximum number of jobs that a gateway runs concurrently for each group of the message log.
const JOBS: usize = 256;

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

/// A job that this gateway has leased.
#[derive(Debug)]
pub(super) struct Job {
    pub(super) id: String,
    /// The name of the execution's document.
    pub(super) key: String,
    pub(super) work: JobKind,
    pub(super) payload: Bytes,
    /// The time since the job was queued.
    pub(super) age_ms: u64,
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
            jobs.push(timer(name, id, at_ms, &JobKind::Drive)?);
        }
        if is_open && is_orphaned {
            // The own job may be in the log, but asleep until a time that a later change made
            // obsolete.
            let id = format!("{}/{}/{}", self.info.id, self.pages, now / DAY_MS);
            jobs.push(timer(name, id, now, &JobKind::Drive)?);
        }
        if is_open && self.times.has_open_chain {
            // The inputs of chained invocations are in the journal, so a job rebuilds their jobs.
            let round = now / 1_000 / REBUILD_EVERY.as_secs();
            let id = format!("{}/chains/{round}", self.info.id);
            jobs.push(timer(name, id, now, &JobKind::RebuildChains)?);
        }
        Ok(jobs)
    }
}

/// Returns the timer for a job of the execution whose document has the name `key`.
fn timer(key: &str, id: String, at_ms: u64, work: &JobKind) -> Result<Timer, ApiError> {
    let details = JsonBody::from_value(work);
    let details = details.map_err(|error| ApiError::new(codes::SERVICE, error.to_string()))?;
    let target = Key::new(KIND, key);
    let message = TimerMessage::Job { target, details };
    Ok(Timer { id, at_ms, message })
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
    let details = JsonBody::from_value(work);
    let details = details.map_err(|error| ApiError::new(codes::SERVICE, error.to_string()))?;
    let message = OutgoingMessage {
        id,
        target: Target {
            account: cx.account().clone(),
            key: Key::new(KIND, key),
        },
        details,
        payload,
        delay: Duration::ZERO,
    };
    let retained = cx.platform.messages().append(message).await;
    retained.map_err(api_error)
}

/// Processes jobs until the gateway exits.
pub(super) async fn work(cx: &Context) {
    consume(cx, &JobConsumer).await;
}

struct JobConsumer;

#[async_trait]
impl Consumer for JobConsumer {
    fn options(&self) -> ConsumerOptions {
        ConsumerOptions {
            kind: KIND,
            lease: LEASE,
            renew_every: Some(RENEW_EVERY),
            attempts: JOBS,
            attempts_per_target: JOBS,
        }
    }

    async fn handle(&self, cx: &Context, leased: &QueueLease) -> DeliveryOutcome {
        let message = &leased.message;
        let work = match message.details.read() {
            Ok(work) => work,
            Err(error) => return DeliveryOutcome::unreadable(&error),
        };
        let job = Job {
            id: message.id.clone(),
            key: message.target.key.name.clone(),
            work,
            payload: leased.payload.clone(),
            age_ms: cx.platform.unix_ms().saturating_sub(message.accepted.0),
        };
        run_turn(cx, &job).await
    }
}
