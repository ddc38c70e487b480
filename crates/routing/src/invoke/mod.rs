//! The single path that every invocation takes. AWS's API, gRPC and all later interfaces call
//! [`Invoker::invoke`]. The path uses neither Raft nor a disk. It asks no controller while permits
//! and sandboxes are available, and takes no lock that all functions share.
//!
//! - `queue`: the queue of one version, with the known state of its sandboxes;
//! - `waiting`: which callers wait while the workers are full;
//! - `worker`, `outbox`, `stream`, `tables`: one worker, and the stream to it;
//! - `parts`: a streamed response between that stream and the client;
//! - `health`: worker health, to find workers that do not keep up;
//! - `holders`: the workers that hold permits of each pool;
//! - `capacity`: requests to the leader for permits;
//! - `quota`: rates of requests and of new sandboxes;
//! - `recording`: the record and the trace span of each invocation;
//! - `queue_task`: the task that manages a queue while invocations wait in it.

mod capacity;
mod health;
mod holders;
mod outbox;
pub mod parts;
pub(crate) mod queue;
mod queue_task;
mod quota;
mod recording;
mod stream;
mod tables;
mod waiting;
mod worker;
mod workers;

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
pub(crate) use capacity::CapacityClient;
use hearth_core::ids::{MonotonicMs, NodeId, Version, VersionKey};
use hearth_core::limits::INIT_TIMEOUT_MS;
use hearth_core::tenant::TenantId;
use hearth_node::NodeEnv;
use hearth_node::health::Health;
use hearth_node::shutdown::Shutdown;
use hearth_proto::internal::v1 as pb;
use hearth_records::RecordBuffer;
use holders::PermitHolders;
use parking_lot::Mutex;
pub(crate) use queue::VersionSettings;
use queue::{AcquireResult, Arrival, SandboxSlot, VersionQueue};
pub(crate) use quota::Quotas;
use recording::{Dispatch, Recording};
pub use recording::{InvocationOrigin, VersionTelemetry};
use tracing::{Instrument, debug, debug_span};
pub use waiting::{WaitGuard, WaitPolicy, WaitTracker};
use worker::{SendContext, Worker, WorkerReply};
pub(crate) use workers::WorkerAddress;

use crate::catalog::{Catalog, FunctionLookup, VersionEntry};
use crate::channel::Dialer;
use crate::durable::{DurableExecutions, DurableServiceSlot};
use crate::metrics::Metrics;
use crate::rules::queue::WaitClass;
use crate::rules::retry::{
    AttemptCounts, AttemptFailure, NEED_CAPACITY_MAX, RetryDecision, after_failure,
};
use crate::sharded::ShardedMap;
use crate::throttles::GatewayLimit;

/// A worker gets no invocations if nothing was heard from it for this long. Connected workers do
/// not become stale, because a link closes when its heartbeats stop.
const STALE_AFTER_MS: u64 = 30_000;

/// The platform's time allowance in addition to a function's own timeout, before an invocation is
/// abandoned. It covers the init phase, which may run inside the invocation after a reset, and the
/// transfer in both directions.
const ALLOWANCE_MS: u64 = INIT_TIMEOUT_MS + 5_000;

/// The maximum number of times that a waiting invocation is moved to a newer version of its
/// function. The limit is Hearth's own. It only prevents an infinite loop, and no normal wait
/// reaches it.
const MOVES_MAX: u32 = 100;

/// The shortest pause before a background invocation tries again to get a position in a queue, in
/// milliseconds. A random part of up to the same length is added.
const REQUEUE_PAUSE_MS: u64 = 500;

/// The parameters of one invocation.
#[derive(Clone, Debug)]
pub struct InvokeCall {
    /// The version to run.
    pub entry: Arc<VersionEntry>,
    /// The tenant, if and only if the function isolates tenants.
    pub tenant: Option<TenantId>,
    /// The id that the function and the caller see.
    pub request_id: String,
    pub payload: Bytes,
    /// Context that the client sent, in Base64, or empty.
    pub client_context: String,
    /// Whether the response includes the log tail.
    pub log_tail: bool,
    /// ARN with the requested qualifier.
    pub invoked_arn: String,
    /// Trace in AWS's form (`X-Amzn-Trace-Id`).
    pub trace_id: String,
    /// Trace in W3C's form.
    pub traceparent: String,
    /// The sink for the parts of a streamed response. Without a sink, the response is returned
    /// whole.
    pub parts: Option<parts::PartSender>,
    pub origin: Box<InvocationOrigin>,
    pub wait: WaitPolicy,
}

/// The outcome of an invocation that ran.
#[derive(Clone, Debug)]
pub struct InvokeOutcome {
    /// The response, or the error that the function returned.
    pub payload: Bytes,
    /// `Unhandled`, or empty when the function succeeded.
    pub function_error: String,
    /// The log tail, if it was requested.
    pub log_tail: Bytes,
    /// The trace header that the function received, if a single invocation ran.
    pub trace_id: Option<String>,
    /// The version that ran.
    pub executed_version: Version,
}

/// The reason why an invocation has no outcome. Unless the variant says otherwise, the function did
/// not run.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvokeError {
    /// The leader's rejection, with AWS's reason.
    #[error("throttled: {reason}")]
    Throttled { reason: String },
    /// The request exceeds a rate limit, or too many invocations are already waiting. The fields
    /// have AWS's throttle reason and the delay before the next try.
    #[error("limited: {reason}")]
    Limited {
        limit: GatewayLimit,
        reason: &'static str,
        retry_after_s: u32,
    },
    /// No sandbox was available in time.
    #[error("no sandbox became available before the deadline")]
    WaitedTooLong,
    /// All workers that could take the invocation rejected it.
    #[error("no worker could take the invocation")]
    NoWorker,
    /// No worker can run the version. The message says what to do.
    #[error("no worker can run the function: {0}")]
    NotRunnable(String),
    /// No worker belongs to the version's capacity provider. The message says what to do.
    #[error("{0}")]
    NoProvider(String),
    /// The function does not exist any more.
    #[error("the function does not exist any more")]
    Deleted,
    /// The version that the invocation waited for was replaced. The invoker retries with the
    /// version that serves now.
    #[error("the function was updated while the invocation waited")]
    Superseded,
    /// The worker or its connection was lost. The function may have run.
    #[error("the worker was lost")]
    Lost,
    /// The worker terminated the sandbox, which used more than its estimate. The function has begun.
    #[error("the worker ran out of memory")]
    MemoryPressure,
    /// No response arrived within the function's timeout and the platform's allowance. The function
    /// may have run.
    #[error("no response in time")]
    NoResponse,
}

impl InvokeError {
    /// Whether the function did not run only because the workers had no capacity. AWS has no such
    /// limit.
    pub fn is_lack_of_capacity(&self) -> bool {
        match self {
            Self::Limited { limit, .. } => {
                matches!(limit, GatewayLimit::Memory | GatewayLimit::Overload)
            }
            Self::WaitedTooLong | Self::NoWorker => true,
            Self::Throttled { .. }
            | Self::NotRunnable(_)
            | Self::NoProvider(_)
            | Self::Deleted
            | Self::Superseded
            | Self::Lost
            | Self::MemoryPressure
            | Self::NoResponse => false,
        }
    }
}

/// The invoke path.
#[derive(Debug)]
pub struct Invoker {
    pub(crate) parts: InvokerDeps,
    /// The address at which clients reach this gateway, and its `EndpointInfo` as JSON. They are
    /// sent to workers, so that their functions can call the gateway.
    pub(crate) client_endpoint: OnceLock<(String, Bytes)>,
    /// Whether a debugger may hold a function at a breakpoint, so that timeouts do not apply.
    pub is_debugging: std::sync::atomic::AtomicBool,
    queues: ShardedMap<VersionKey, Arc<VersionQueue>>,
    /// All workers, sorted by id.
    workers: ArcSwap<Vec<Arc<Worker>>>,
    /// The workers that were disconnected or ejected at the last health check.
    untrusted: ArcSwap<Vec<Arc<Worker>>>,
    holders: PermitHolders,
    /// The tokens that cancel the stream task of each worker.
    streams: Mutex<HashMap<NodeId, tokio_util::sync::CancellationToken>>,
    /// The queues that have waiting invocations. An invocation that finds a sandbox at once does
    /// not lock this map.
    active: Mutex<HashMap<VersionKey, Arc<VersionQueue>>>,
    /// The time at which the queues were last woken by a change on a worker, in milliseconds of
    /// this gateway's clock.
    woken_at: AtomicU64,
    /// Notified at each heartbeat of a worker.
    heartbeats: tokio::sync::Notify,
    durable: DurableServiceSlot,
}

/// The dependencies of an invoker.
#[derive(Debug)]
pub(crate) struct InvokerDeps {
    pub(crate) node_id: NodeId,
    pub(crate) node_env: NodeEnv,
    pub(crate) dialer: Dialer,
    pub(crate) shutdown: Shutdown,
    pub(crate) health: Health,
    pub(crate) metrics: Metrics,
    pub(crate) queue_timeout: Duration,
    pub(crate) capacity: CapacityClient,
    pub(crate) catalog: Arc<Catalog>,
    pub(crate) lookups: Arc<FunctionLookup>,
    pub(crate) records: Arc<RecordBuffer>,
}

impl Invoker {
    /// Returns the id of this gateway.
    pub fn node_id(&self) -> NodeId {
        self.parts.node_id
    }

    /// Returns the records that this gateway has not stored yet.
    pub fn records(&self) -> &Arc<RecordBuffer> {
        &self.parts.records
    }

    pub(crate) fn new(parts: InvokerDeps) -> Self {
        Self {
            parts,
            client_endpoint: OnceLock::new(),
            is_debugging: false.into(),
            heartbeats: tokio::sync::Notify::new(),
            queues: ShardedMap::default(),
            workers: ArcSwap::default(),
            untrusted: ArcSwap::default(),
            holders: PermitHolders::default(),
            streams: Mutex::default(),
            active: Mutex::default(),
            woken_at: AtomicU64::new(0),
            durable: DurableServiceSlot::default(),
        }
    }

    pub(crate) fn now(&self) -> MonotonicMs {
        MonotonicMs(self.parts.node_env.clock.monotonic_ms())
    }

    fn draws(&self) -> [u64; 2] {
        [
            self.parts.node_env.random.u64(),
            self.parts.node_env.random.u64(),
        ]
    }

    fn queue(&self, key: &VersionKey) -> Arc<VersionQueue> {
        self.queues
            .get_or_insert_with(key, || Arc::new(VersionQueue::new(key.clone())))
    }

    /// Returns the queue for an invocation. Tenants share neither sandboxes nor a queue.
    fn queue_of(&self, call: &InvokeCall) -> Arc<VersionQueue> {
        match &call.tenant {
            None => self.queue(&call.entry.key),
            Some(tenant) => self.queue(&call.entry.key.for_tenant(tenant)),
        }
    }

    /// Returns the service that runs durable executions.
    ///
    /// # Errors
    /// The service is not running yet.
    pub fn durable(&self) -> hearth_core::error::Result<Arc<dyn DurableExecutions>> {
        self.durable.get()
    }

    /// Sets or removes the service that runs durable executions.
    pub fn set_durable(&self, executions: Option<Arc<dyn DurableExecutions>>) {
        self.durable.set(executions);
    }

    /// Runs an invocation. Dropping the future cancels the invocation. An invocation of a durable
    /// function is a durable execution.
    pub async fn invoke(self: &Arc<Self>, call: InvokeCall) -> Result<InvokeOutcome, InvokeError> {
        match call.entry.durable {
            None => self.invoke_once(call).await,
            Some(_) => self.durable.run(call).await,
        }
    }

    /// Runs exactly one invocation, without starting a durable execution even if the function is
    /// durable.
    pub async fn invoke_once(
        self: &Arc<Self>,
        call: InvokeCall,
    ) -> Result<InvokeOutcome, InvokeError> {
        let mut recording = Recording::begin(&self.parts, call);
        let result = self
            .admit(&mut recording.call, &mut recording.dispatch)
            .await;
        recording.finish(Some(&result));
        let trace_id = Some(std::mem::take(&mut recording.call.trace_id));
        result.map(|outcome| InvokeOutcome {
            trace_id,
            ..outcome
        })
    }

    /// Records an invocation that a limit stopped before it reached the invoker.
    pub fn record_throttle(&self, call: InvokeCall, reason: &str) {
        let reason = reason.to_owned();
        Recording::begin(&self.parts, call).finish(Some(&Err(InvokeError::Throttled { reason })));
    }

    /// Applies the rate limits, and runs an invocation as its [`WaitPolicy`] says.
    async fn admit(
        self: &Arc<Self>,
        call: &mut InvokeCall,
        dispatch: &mut Option<Dispatch>,
    ) -> Result<InvokeOutcome, InvokeError> {
        let (wait, is_background) = match call.wait {
            WaitPolicy::Shed | WaitPolicy::Interactive => (self.parts.queue_timeout, false),
            WaitPolicy::Background(wait) => (wait, true),
        };
        let wait_ms = u64::try_from(self.timeout(wait).as_millis()).unwrap_or(u64::MAX);
        let deadline = self.now().plus(wait_ms);
        let deadline = deadline.plus(call.entry.settings.init_wait_ms);
        WaitTracker::on_invoke(call.entry.timeout_s);

        let quota = Arc::clone(&call.entry.settings.quota);
        let throttles = &self.parts.metrics.throttles;
        if let Err(error) = quota.admit(self.now()) {
            self.count_throttle(call);
            throttles.record(&call.entry.key, &error);
            return Err(error);
        }

        loop {
            let error = match self.invoke_serving(call, deadline, dispatch).await {
                Ok(outcome) => return Ok(outcome),
                Err(error) => error,
            };
            if is_background && error.is_lack_of_capacity() && self.now() < deadline {
                let _waiting = WaitTracker::begin_wait();
                let jitter_ms = self.parts.node_env.random.u64() % REQUEUE_PAUSE_MS;
                tokio::time::sleep(Duration::from_millis(REQUEUE_PAUSE_MS + jitter_ms)).await;
                continue;
            }
            if let InvokeError::Throttled { .. } | InvokeError::Limited { .. } = error {
                quota.refund();
                self.count_throttle(call);
            }
            throttles.record(&call.entry.key, &error);
            return Err(error);
        }
    }

    /// Runs an invocation on the version that serves now.
    async fn invoke_serving(
        self: &Arc<Self>,
        call: &mut InvokeCall,
        deadline: MonotonicMs,
        dispatch: &mut Option<Dispatch>,
    ) -> Result<InvokeOutcome, InvokeError> {
        for _ in 0..MOVES_MAX {
            match self.invoke_version(call, deadline, dispatch).await {
                Err(InvokeError::Superseded) => {
                    let serving = self.parts.catalog.serving(&call.entry.key);
                    call.entry = serving.ok_or(InvokeError::Deleted)?;
                }
                outcome => return outcome,
            }
        }
        Err(InvokeError::WaitedTooLong)
    }

    fn count_throttle(&self, call: &InvokeCall) {
        let unix_ms = self.parts.node_env.clock.unix_ms();
        self.parts
            .metrics
            .throttled(&call.entry, &call.invoked_arn, unix_ms);
    }

    /// Runs an invocation on the version that its entry names.
    async fn invoke_version(
        self: &Arc<Self>,
        call: &InvokeCall,
        deadline: MonotonicMs,
        dispatch: &mut Option<Dispatch>,
    ) -> Result<InvokeOutcome, InvokeError> {
        let queue = self.queue_of(call);
        let mut attempts = AttemptCounts::default();
        let mut tried = Vec::new();
        let mut slot = self.acquire(&queue, call, false, deadline).await?;
        loop {
            let worker = slot.worker.id;
            let sent = dispatch.insert(Dispatch {
                worker,
                sent_us: self.parts.node_env.clock.monotonic_us(),
                report: None,
            });
            let failure = match self.attempt(&queue, slot, call).await? {
                Ok(mut reply) => {
                    sent.report = reply.report.take();
                    let failure = sent.report.as_deref().map(pb::RunReport::failure);
                    if failure == Some(pb::run_report::Failure::MemoryPressure) {
                        return Err(InvokeError::MemoryPressure);
                    }
                    return Ok(outcome(reply, call));
                }
                Err(failure) => failure,
            };
            debug!(%worker, ?failure, request_id = call.request_id, "an attempt failed");
            attempts.workers_tried += 1;
            tried.push(worker);
            if self.now() >= deadline {
                // The deadline has passed, so mark all leader requests as used up to stop the
                // invocation from waiting for permits.
                attempts.leader_requests = NEED_CAPACITY_MAX;
            }
            let other = queue.acquire_elsewhere(&tried, self.now(), self.draws());
            let decision = after_failure(failure, attempts, other.is_some());
            // Only an attempt in which the function may have run belongs in the record.
            dispatch.take_if(|_| !matches!(decision, RetryDecision::Report));
            match decision {
                RetryDecision::NextCandidate => match other {
                    Some(next) => slot = next,
                    None => return Err(InvokeError::NoWorker),
                },
                RetryDecision::WaitAgain => {
                    attempts = AttemptCounts {
                        workers_tried: 0,
                        waits: attempts.waits + 1,
                        ..attempts
                    };
                    tried.clear();
                    drop(other);
                    slot = self.acquire(&queue, call, true, deadline).await?;
                }
                RetryDecision::NeedCapacity => {
                    tried.clear();
                    drop(other);
                    // Go back to the queue, which asks the leader for permits unless it knows a
                    // sandbox that has one. The response counter shows whether it asked.
                    let responses = queue.responses.load(Ordering::Relaxed);
                    slot = self.acquire(&queue, call, true, deadline).await?;
                    let has_responded = queue.responses.load(Ordering::Relaxed) != responses;
                    attempts = AttemptCounts {
                        workers_tried: 0,
                        leader_requests: attempts.leader_requests + u32::from(has_responded),
                        ..attempts
                    };
                }
                RetryDecision::GiveUp { throttled: true } => {
                    return Err(InvokeError::Throttled {
                        reason: call.entry.throttle_reason().to_owned(),
                    });
                }
                RetryDecision::GiveUp { throttled: false } => return Err(InvokeError::NoWorker),
                RetryDecision::Report => return Err(InvokeError::Lost),
            }
        }
    }

    /// Returns a sandbox: a free one at once, or the first one that becomes free.
    async fn acquire(
        self: &Arc<Self>,
        queue: &Arc<VersionQueue>,
        call: &InvokeCall,
        again: bool,
        deadline: MonotonicMs,
    ) -> Result<SandboxSlot, InvokeError> {
        let now = self.now();
        let settings = &call.entry.settings;
        let arrival = Arrival {
            is_retry: again,
            class: WaitClass {
                is_async: call.origin.trigger.is_async,
                keeps_position: call.wait != WaitPolicy::Shed,
            },
        };
        match queue.acquire(settings, arrival, deadline, now, self.draws()) {
            AcquireResult::Slot(slot) => Ok(slot),
            AcquireResult::Refused(error) => Err(error),
            AcquireResult::Waiting {
                ticket,
                slot,
                start_task,
            } => {
                if start_task {
                    self.start_queue_task(Arc::clone(queue), call.traceparent.clone());
                }
                let _waiting = WaitTracker::begin_wait();
                let _leave = DropGuard(|| queue.leave(ticket));
                let bound = slot.instrument(debug_span!("queue")).await;
                self.parts.metrics.queued_ms(self.now().since(now));
                bound.unwrap_or(Err(InvokeError::NoWorker))
            }
        }
    }

    /// Returns how long to wait for a function: `usual`, unless a debugger may be attached.
    pub fn timeout(&self, usual: Duration) -> Duration {
        if self.is_debugging.load(std::sync::atomic::Ordering::Relaxed) {
            hearth_node::development::DEBUG_TIMEOUT
        } else {
            usual
        }
    }

    /// Sends the invocation to the sandbox's worker and waits for the reply.
    async fn attempt(
        &self,
        queue: &Arc<VersionQueue>,
        slot: SandboxSlot,
        call: &InvokeCall,
    ) -> Result<Result<WorkerReply, AttemptFailure>, InvokeError> {
        let budget_ms = u64::from(call.entry.timeout_s) * 1_000 + ALLOWANCE_MS;
        let frame = pb::Invoke {
            id: 0,
            version: Some((&queue.key).into()),
            request_id: call.request_id.clone(),
            trace_id: call.trace_id.clone(),
            traceparent: call.traceparent.clone(),
            client_context: call.client_context.clone(),
            log_tail: call.log_tail,
            invoked_arn: call.invoked_arn.clone(),
            payload: call.payload.clone(),
            last: false,
            rest_bytes: 0,
            is_async: call.origin.trigger.is_async,
            stream_window: call.parts.as_ref().map_or(0, |_| parts::WINDOW_BYTES),
        };
        let now = self.now();
        let to = SendContext {
            queue,
            row: slot.row(),
            pools: &call.entry.settings.pools,
            parts: call.parts.clone(),
        };
        let sending = debug_span!("send").in_scope(|| slot.worker.send(to, frame, now));
        let Ok(sent) = sending else {
            return Ok(Err(AttemptFailure::LostBeforeTaken));
        };
        let worker = slot.worker.id.0;
        slot.mark_used();
        let settings = &call.entry.settings;
        let _running = settings
            .quota
            .begin_run(settings.pools.provisioned.is_some());
        let reply = sent.reply().instrument(debug_span!("function", worker));
        match tokio::time::timeout(self.timeout(Duration::from_millis(budget_ms)), reply).await {
            Ok(result) => Ok(result),
            Err(_) => Err(InvokeError::NoResponse),
        }
    }
}

/// Returns the event that a function gets. AWS delivers an empty payload as an empty object.
pub fn payload_or_empty_object(payload: Bytes) -> Bytes {
    if payload.is_empty() {
        return Bytes::from_static(b"{}");
    }
    payload
}

fn outcome(reply: WorkerReply, call: &InvokeCall) -> InvokeOutcome {
    InvokeOutcome {
        payload: reply.payload,
        function_error: reply.function_error,
        log_tail: reply.log_tail,
        trace_id: None,
        executed_version: call.entry.key.version,
    }
}

/// A guard that runs a function on drop, also when the caller's future is dropped.
struct DropGuard<F: Fn()>(F);

impl<F: Fn()> Drop for DropGuard<F> {
    fn drop(&mut self) {
        (self.0)();
    }
}
