//! The jobs of durable executions: messages in the message log that wake an execution or run a
//! chained invocation. Each gateway leases due jobs and keeps renewing the leases. If a gateway
//! fails, another gateway takes over its jobs when the leases expire.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{Either, join_all, select};
use futures::stream::{FuturesUnordered, StreamExt as _};
use futures::{FutureExt as _, select};
use hearth_aws_protocol::ApiError;
use hearth_core::ids::UnixMs;
use hearth_core::store::{JsonBody, Key};
use hearth_kit::Context;
use hearth_kit::messages::{
    LeaseRequest, LeaseSource, MessageChange, MessageOutcome, MessagePhase, MessageStep,
    OutgoingMessage, QueueLease, Target,
};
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
/// How long one lease request waits for a job to become due.
const WAIT: Duration = Duration::from_secs(10);
/// The backoff after a failed request.
const PAUSE: Duration = Duration::from_millis(500);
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

/// The outcome of running a leased job once (one turn).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TurnOutcome {
    Done,
    /// The job must run again at this time.
    Again(u64),
}

/// A job that this gateway has leased.
#[derive(Debug)]
pub(super) struct Job {
    pub(super) id: String,
    /// The name of the execution's document.
    pub(super) key: String,
    pub(super) work: JobKind,
    pub(super) payload: Bytes,
    /// The number of times that the job has run so far.
    pub(super) turns: u32,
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
    let groups = loop {
        match cx.platform.messages().groups().await {
            Ok(groups) => break groups,
            Err(_) => cx.platform.wait(PAUSE).await,
        }
    };
    join_all((0..groups).map(|group| serve(cx, group))).await;
}

/// Leases and runs the jobs of one group of the message log.
async fn serve(cx: &Context, group: u32) {
    let mut jobs = FuturesUnordered::new();
    loop {
        let available = JOBS.saturating_sub(jobs.len());
        let mut leasing = pin!(next(cx, group, available).fuse());
        let leased = loop {
            select! {
                leased = leasing => break leased,
                () = jobs.select_next_some() => {}
            }
        };
        jobs.extend(leased.into_iter().map(|one| turn(cx, one)));
    }
}

/// Leases the next jobs. There may be none.
async fn next(cx: &Context, group: u32, available: usize) -> Vec<QueueLease> {
    if available == 0 {
        cx.platform.wait(PAUSE).await;
        return Vec::new();
    }
    let requested = LeaseRequest {
        from: LeaseSource::Group {
            number: group,
            kind: KIND.to_owned(),
            skip: Default::default(),
        },
        count: u32::try_from(available).unwrap_or(u32::MAX),
        lease: LEASE,
        wait: WAIT,
    };
    match cx.platform.messages().lease(requested).await {
        Ok(leased) => leased,
        Err(_) => {
            cx.platform.wait(PAUSE).await;
            Vec::new()
        }
    }
}

/// Runs a leased job once, and reports the outcome to the message log.
async fn turn(cx: &Context, leased: QueueLease) {
    let message = &leased.message;
    let account_cx = cx.in_account(&message.target.account);
    let Ok(work) = message.details.read() else {
        let _ = change(cx, &leased, completed()).await;
        return;
    };
    let job = Job {
        id: message.id.clone(),
        key: message.target.key.name.clone(),
        work,
        payload: leased.payload.clone(),
        turns: message.progress.attempts,
    };
    let held = pin!(renew_lease(cx, &leased));
    let turn = match select(pin!(run_turn(&account_cx, &job)), held).await {
        Either::Left((turn, _)) => turn,
        // The lease was lost, so another gateway may be running the job now.
        Either::Right(_) => return,
    };
    let step = match turn {
        TurnOutcome::Done => completed(),
        TurnOutcome::Again(at) => MessageStep::Return {
            due: UnixMs(at),
            counts: true,
            reason: None,
        },
    };
    // If the outcome does not reach the log, the job runs again when its lease expires.
    let _ = change(cx, &leased, step).await;
}

fn completed() -> MessageStep {
    MessageStep::End {
        end: MessageOutcome::Dropped,
        failed: false,
        counts: true,
    }
}

/// Changes a leased job. Returns whether this gateway still held the lease, or `None` if the log
/// does not respond.
async fn change(cx: &Context, leased: &QueueLease, step: MessageStep) -> Option<bool> {
    let lease = leased.message.lease_id();
    let changes = [MessageChange { lease, step }];
    let changed = cx.platform.messages().change(leased.group, &changes).await;
    changed.ok()?.first().copied()
}

/// Keeps renewing a job's lease. Returns only when the lease may have been lost to another gateway.
async fn renew_lease(cx: &Context, leased: &QueueLease) {
    let MessagePhase::Leased { until, .. } = leased.message.phase else {
        return;
    };
    // Measure the lease's duration from now on this gateway's clock. Its expiry time `until` is on
    // the message log's clock, which may differ.
    let since = cx.platform.unix_ms();
    let lease_ms = u64::try_from(LEASE.as_millis()).unwrap_or(u64::MAX);
    let mut held_until = since.saturating_add(lease_ms);
    loop {
        cx.platform.wait(RENEW_EVERY).await;
        let now = cx.platform.unix_ms();
        let until = UnixMs(until.0.saturating_add(now.saturating_sub(since)));
        match change(cx, leased, MessageStep::Hold { until }).await {
            Some(true) => held_until = now.saturating_add(lease_ms),
            Some(false) => return,
            None if cx.platform.unix_ms() >= held_until => return,
            None => {}
        }
    }
}
