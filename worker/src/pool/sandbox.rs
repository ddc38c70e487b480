//! A sandbox from the worker's side. It feeds `crate::rules::sandbox` with the events of the
//! runtime, the driver and the clock, and performs the actions from its transition table. The start
//! of a sandbox is in [`super::launch`], and the HTTP side in [`crate::runtime_api`].

mod extensions;
mod finishing;
mod freeze;
mod init;
mod inner;
mod memory;
mod pacing;
mod pause;
mod report;
mod response;
mod shutdown;
mod slots;
mod snap_start;
mod termination;

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use parking_lot::{Mutex, MutexGuard};

pub(crate) use extensions::{ExtensionRegistration, PostRuntimePhase, SubscribeRejection};
use freeze::FreezeTimer;
use hearth_core::ids::MonotonicMs;
use hearth_node::clock::SharedClock;
use hearth_proto::internal::v1::invoke_rejection::Reason;
pub(super) use inner::{CurrentInvocation, SandboxInner};
pub(crate) use response::{BodyPermit, PostedResult, RuntimeApiRejection};
use slots::SharedState;
use snap_start::SnapStartPhase;
pub(super) use snap_start::TemplateResult;
use tokio::sync::{Notify, Semaphore, oneshot};
use tracing::{Span, warn};

use crate::logs::SandboxLog;
use crate::metrics::{WorkerMetrics, seconds};
use crate::pool::gates::HeldPermit;
use crate::pool::invocation::{Invocation, RuntimeEvent};
use crate::pool::memory::MemoryCharge;
use crate::pool::provisioned::INIT_FAILURE;
use crate::pool::snap_start::TemplateSpec;
use crate::pool::start_slots::StartSlot;
use crate::pool::version::VersionPool;
use crate::rules::extensions::shutdown::ShutdownReason as EndReason;
use crate::rules::extensions::{PermitRelease, permit_release};
use crate::rules::memory::AdmissionClass;
use crate::rules::report::EndStatus;
use crate::rules::sandbox::{Event, SandboxId, State, TransitionAction as Step};
use crate::rules::slots::SlotLimit;
use crate::runtime_api::ContainerCredentials;
use crate::runtime_api::fault::FunctionFailure;
use crate::runtimes::Pack;
use crate::sandbox::driver::{PendingRequests, ProcessControl, SandboxControl};

/// The minimum time that a runtime has after its response to request the next event. The value is
/// Hearth-specific, and covers a pause of the host.
const FINISH_GRACE_US: u64 = 2_000_000;

/// The maximum time in which a new sandbox may use more than its CPU share. The time starts when
/// the sandbox gets ready, and ends early with its first response.
///
/// The value is Hearth-specific, and equals one period of the CPU quota. The delay keeps the quota
/// from throttling the end of a cold start, and keeps the kernel's work of setting the quota from
/// delaying a request.
const BOOST_US: u64 = 100_000;

/// The time that a runtime has to exit by itself after it posted an init error.
const INIT_ERROR_GRACE_US: u64 = 500_000;

/// The memory of a shared sandbox, in MB, for which the worker buffers one more response at a time.
/// A response has up to 6 MB.
const MIB_PER_BODY: u32 = 32;

/// The reason why a sandbox is created.
#[derive(Debug)]
pub(crate) struct SandboxPurpose {
    /// The invocation within which the init phase runs.
    pub(crate) pending: Option<Invocation>,
    pub(crate) is_provisioned: bool,
    pub(crate) slots: u32,
}

/// A sandbox of the worker.
#[derive(Debug)]
pub(crate) struct Sandbox {
    pub(crate) id: SandboxId,
    pub(crate) pool: Arc<VersionPool>,
    /// Whether the sandbox was created for provisioned concurrency, before any invocation needed
    /// it.
    pub(crate) is_provisioned: bool,
    /// The maximum number of concurrent invocations.
    pub(crate) slots: u32,
    /// The number that applies now. It changes under the sandbox's lock.
    slot_limit: AtomicU32,
    pub(crate) launched: LaunchResources,
    pub(crate) log: SandboxLog,
    pub(crate) clock: SharedClock,
    pub(crate) metrics: WorkerMetrics,
    /// Wakes the sandbox's task when its deadline has moved earlier, or when its launch has ended.
    pub(crate) wake: Notify,
    this: WeakSandbox,
    inner: Mutex<SandboxInner>,
}

/// The resources that a sandbox gets when it is launched.
#[derive(Debug, Default)]
pub(crate) struct LaunchResources {
    /// The time after which the sandbox starts no more invocations, because its credentials expire.
    retires_at: OnceLock<MonotonicMs>,
    /// The runtime pack of the sandbox's root. Images have none.
    pack: OnceLock<Arc<Pack>>,
    /// The start cache, which must not be evicted while it is mounted.
    pub(super) start_cache: OnceLock<Arc<crate::code::CodeDir>>,
    /// The isolation with which the sandbox was created.
    pub(super) settings: OnceLock<crate::catalog::SandboxSettings>,
    /// The settings of the HTTP server, if the sandbox is a web function's.
    pub(crate) web: OnceLock<hearth_core::web::ServerSettings>,
    /// Whether the function's isolation, or its code under `hearth dev` or `hearth debug`, changed
    /// after the sandbox was created.
    pub(crate) is_outdated: AtomicBool,
    /// Whether the sandbox runs under a debugger.
    pub(crate) is_debugged: AtomicBool,
    /// Notified once, when the init phase has succeeded.
    pub(crate) initialized: Notify,
    pub(crate) snap_start: SnapStartResources,
    pub(crate) control: OnceLock<Box<dyn SandboxControl>>,
    /// The sandbox's `/tmp`, until it is known whether the next sandbox gets it.
    pub(super) tmp: Mutex<Option<crate::sandbox::storage::SandboxTmp>>,
    /// The control handle for the individual processes of a sandbox. It is set only if the sandbox
    /// has external extensions.
    pub(crate) processes: OnceLock<Box<dyn ProcessControl>>,
}

/// The resources of a template, or of a copy of a snapshot.
#[derive(Debug, Default)]
pub(crate) struct SnapStartResources {
    /// The memory that the sandbox shares with other copies of its snapshot.
    pub(super) shared_memory: OnceLock<Arc<crate::snapshots::budget::MemoryReservation>>,
    /// The credentials that a sandbox with SnapStart requests, as its environment has none.
    pub(crate) credentials: OnceLock<ContainerCredentials>,
    pub(super) template: OnceLock<Box<TemplateSpec>>,
    /// The requests in which a template's processes wait.
    pub(crate) pending_requests: Mutex<PendingRequests>,
}

/// The actions to perform once the sandbox's lock is released. They are deferred so that no slow
/// code, and no code of other modules, runs under the lock.
#[derive(Debug, Default)]
#[must_use]
struct DeferredActions {
    kill: Option<EndReason>,
    pool: PoolUpdates,
    quota: bool,
    cold_start_us: Option<u64>,
    lost: Vec<Invocation>,
    /// The invocations rejected by a sandbox that keeps running.
    refused: Vec<(Invocation, Reason)>,
    ended: Vec<(CurrentInvocation, CompletionCause)>,
    /// An invocation whose response is sent now, and which completes when its extensions are done.
    responded: Option<(CurrentInvocation, CompletionCause)>,
    /// An invocation whose response was sent earlier and which has now completed, with its final
    /// status if that differs from the response.
    over: Option<(Box<PostRuntimePhase>, Option<EndStatus>)>,
    /// The permit to release.
    permit: Option<HeldPermit>,
}

/// The changes to report to the pool.
#[derive(Debug, Default)]
struct PoolUpdates {
    idle: bool,
    /// The number of slots that have become free in a shared sandbox.
    free_slots: usize,
    has_new_limit: bool,
    init_failed: bool,
    remove: bool,
    /// Whether a provisioned sandbox exited while idle. Such a sandbox is not recreated
    /// immediately.
    failed_idle: bool,
}

/// The reason why an invocation ended.
#[derive(Debug)]
pub(super) enum CompletionCause {
    Posted(PostedResult),
    Fault(FunctionFailure),
    TimedOut,
}

impl Sandbox {
    pub(crate) fn new(
        id: SandboxId,
        pool: Arc<VersionPool>,
        log: SandboxLog,
        metrics: WorkerMetrics,
        memory: MemoryCharge,
        purpose: SandboxPurpose,
    ) -> Arc<Self> {
        let (slots, is_provisioned) = (purpose.slots, purpose.is_provisioned);
        let mut inner = SandboxInner::new(memory, purpose.pending);
        if slots > 1 {
            let limit = SlotLimit::new(slots, pool.expected_slots());
            inner.shared = Some(Box::new(SharedState::new(limit)));
            let bodies = slots.min(pool.memory_mib() / MIB_PER_BODY);
            inner.body = Arc::new(Semaphore::new(bodies as usize));
        }
        inner.times.reports.created_us = log.clock().monotonic_us();
        metrics.sandboxes.inc();
        Arc::new_cyclic(|this| Self {
            this: Weak::clone(this),
            id,
            pool,
            is_provisioned,
            slots,
            slot_limit: AtomicU32::new(1),
            launched: LaunchResources::default(),
            clock: Arc::clone(log.clock()),
            log,
            metrics,
            wake: Notify::new(),
            inner: Mutex::new(inner),
        })
    }

    pub(super) fn inner(&self) -> MutexGuard<'_, SandboxInner> {
        self.inner.lock()
    }

    /// Whether the sandbox has several slots.
    pub(crate) fn is_shared(&self) -> bool {
        self.slots > 1
    }

    /// Whether a log tail has only its own request's lines. A web function's has all, because only
    /// the start of its revision asks for one.
    pub(super) fn has_request_tails(&self) -> bool {
        self.is_shared() && self.launched.web.get().is_none()
    }

    /// Makes the sandbox's task check the deadlines at `at_us`, unless it does so earlier.
    fn check_at(&self, inner: &mut SandboxInner, at_us: u64) {
        let times = &mut inner.times;
        times.deadline_us = Some(times.deadline_us.map_or(at_us, |next| next.min(at_us)));
        if times.armed_us.is_none_or(|armed| armed > at_us) {
            self.wake.notify_one();
        }
    }

    /// Returns a time limit, which is practically infinite under a debugger.
    pub(crate) fn unless_debugged(&self, limit_us: u64) -> u64 {
        if self.launched.is_debugged.load(Ordering::Relaxed) {
            hearth_node::development::DEBUG_TIMEOUT.as_secs() * 1_000_000
        } else {
            limit_us
        }
    }

    /// Sets the span of the init phase that is about to begin.
    pub(super) fn on_init_span(&self, span: Span) {
        self.inner().times.init_span = Some(span);
    }

    /// Records that the runtime was started. Returns false when the sandbox was stopped in the
    /// meantime. The caller then drops it.
    pub(crate) fn on_spawned(
        &self,
        slot: Option<StartSlot>,
        init_timeout_us: u64,
        freeze_after_us: u64,
    ) -> bool {
        let now = self.clock.monotonic_us();
        let mut inner = self.inner();
        // Harmless: The sandbox was stopped in the meantime, which the result says.
        let Ok(step) = inner.state.on(Event::Spawned) else {
            return false;
        };
        inner.state = step.next;
        inner.start_slot = slot;
        inner.times.started_us = now;
        inner.times.deadline_us = Some(now + init_timeout_us);
        inner.freeze = FreezeTimer::new(freeze_after_us);
        self.log_init_start(&inner);
        step.outcome == Step::Nothing
    }

    /// Handles `GET /next`. The receiver gets the event when one arrives.
    pub(crate) fn on_next(&self) -> Result<oneshot::Receiver<RuntimeEvent>, RuntimeApiRejection> {
        let now = self.clock.monotonic_us();
        let mut todo = DeferredActions::default();
        let mut inner = self.inner();
        let (waiting, receiver) = oneshot::channel();
        if let Some(delivery) = self.redeliver_event(&inner, now) {
            let _ = waiting.send(delivery);
            return Ok(receiver);
        }
        // Harmless: Only a shared sandbox may ask in any other state, and the others are rejected.
        let step = inner.state.on(Event::NextCalled).ok();
        if step.is_none() && !inner.is_sharing() {
            return Err(RuntimeApiRejection::InvalidState);
        }
        // With one slot, a new request replaces the last one, whose response may have been cut off.
        let polls = &mut inner.requests.waiting;
        polls.retain(|poll| self.is_shared() && !poll.is_closed());
        polls.push_back(waiting);

        if inner.is_sharing() {
            self.dispatch(&mut inner, now, &mut todo);
        } else if let Some(step) = step.filter(|step| step.outcome != Step::Ready) {
            inner.state = step.next;
        } else if inner.snap_start.is_template() {
            self.on_template_runtime_ready(&mut inner);
        } else if inner.ext.is_none() || self.on_runtime_ready(&mut inner, now) {
            self.on_ready(&mut inner, now, &mut todo);
        }
        drop(inner);
        self.perform(todo);
        Ok(receiver)
    }

    /// Changes the state to Idle: the runtime and all extensions wait for an event.
    fn on_ready(&self, inner: &mut SandboxInner, now: u64, todo: &mut DeferredActions) {
        self.resume(inner);
        let before = inner.state;
        // An init phase that ran within an invocation is a part of that invocation.
        let is_within = before == State::Starting && !inner.requests.pending.is_empty();
        let taken_us = if is_within {
            inner.times.started_us
        } else {
            now
        };
        inner.state = step(before, Event::NextCalled);
        inner.times.deadline_us = None;
        if before == State::Starting {
            let init_us = now.saturating_sub(inner.times.started_us);
            // "Init Duration" is reported only by an invocation that waited for a separate init
            // phase. That is not the case for provisioned concurrency, or if the phase ran within
            // an invocation.
            let billed_us = init_us.saturating_sub(inner.pause.total_us(now));
            inner.times.init_us = (!self.is_provisioned && !is_within).then_some(billed_us);
            self.start_reports(inner, now);
            inner.start_slot = None;
            inner.times.init_span = None;
            self.metrics.times.init.observe(seconds(init_us));
            todo.cold_start_us = Some(init_us);
            self.launched.initialized.notify_one();
            inner.times.boost_until_us = Some(now + BOOST_US);
            self.wake.notify_one();
            todo.pool.idle = true;
            let phase = self.init_phase(inner);
            self.report_init_done(inner, init_us, phase, &EndStatus::Success);
            inner.snap_start = SnapStartPhase::None;
        } else if let Some(ext) = &mut inner.ext {
            todo.over = ext.post.take().map(|post| (post, None));
            todo.pool.idle = true;
        } else {
            inner.finishing.on_next(now);
            todo.permit = inner.requests.at_work.take();
            todo.pool.idle = todo.permit.is_some();
        }
        if self.has_request_tails() {
            self.log.begin_tail(false);
        }
        if let Some(invocation) = inner.take_first() {
            todo.pool.idle = false;
            self.deliver(inner, invocation, taken_us, now, todo);
        }
        if inner.is_sharing() {
            self.dispatch(inner, now, todo);
        } else if inner.state == State::Idle {
            self.freeze_soon(inner, now);
        }
    }

    /// Assigns the sandbox to an invocation. Returns the invocation if the sandbox has exited.
    pub(crate) fn bind(&self, invocation: Invocation) -> Result<(), Box<Invocation>> {
        let mut todo = DeferredActions::default();
        let mut inner = self.inner();
        match inner.state {
            _ if inner.is_sharing() => self.enqueue(&mut inner, invocation, &mut todo),
            State::Idle => {
                let now = self.clock.monotonic_us();
                self.deliver(&mut inner, invocation, now, now, &mut todo);
            }
            // The runtime is about to call `GET /next` again.
            State::Finishing if inner.requests.pending.is_empty() => {
                inner.requests.pending.push_back(invocation);
                if inner.finishing.on_waited_for() {
                    self.wake.notify_one();
                }
            }
            State::Launching | State::Starting if inner.requests.early.is_none() => {
                inner.requests.early = Some(invocation);
            }
            _ => return Err(Box::new(invocation)),
        }
        drop(inner);
        self.perform(todo);
        Ok(())
    }

    /// Returns an invocation if it may start, which needs a valid permit and memory.
    fn admit(
        &self,
        inner: &mut SandboxInner,
        invocation: Invocation,
        taken_us: u64,
        todo: &mut DeferredActions,
    ) -> Option<Invocation> {
        let permit = invocation.permit.as_ref();
        if permit.is_some_and(|permit| !permit.may_begin(taken_us)) {
            todo.refused.push((invocation, Reason::Fenced));
            return None;
        }
        // A sandbox that is running anyway need not leave room for synchronous invocations.
        let is_busy = inner.state == State::Busy;
        let class = if is_busy {
            AdmissionClass::Synchronous
        } else {
            invocation.class
        };
        let Some(charge) = &mut inner.memory else {
            return Some(invocation);
        };
        if charge.on_invocation(class).is_ok() {
            return Some(invocation);
        }

        // The sandbox makes room for others. The gateway tries another one, or throttles.
        if is_busy {
            todo.refused.push((invocation, Reason::NoSandbox));
            self.close(inner, todo);
        } else {
            charge.on_stopped();
            inner.state = step(inner.state, Event::Kill);
            todo.kill = Some(EndReason::Spindown);
            todo.pool.remove = true;
            todo.lost.push(invocation);
            todo.lost.append(&mut inner.take_undelivered());
        }
        None
    }

    /// Sends the event, and changes the state to Busy. The state `Bound` lasts only within this
    /// function. The invocation's time counts from `taken_us`. If the invocation may not start any
    /// more, the state stays.
    fn deliver(
        &self,
        inner: &mut SandboxInner,
        invocation: Invocation,
        taken_us: u64,
        now: u64,
        todo: &mut DeferredActions,
    ) {
        let Some(mut invocation) = self.admit(inner, invocation, taken_us, todo) else {
            return;
        };
        let deadline = taken_us + self.unless_debugged(self.pool.timeout_us_for(invocation.class));
        let left_ms = deadline.saturating_sub(now) / 1_000;
        let is_thawed = self.thaw(inner);
        let share = inner.begin_share(taken_us, now);
        let mut delivery = invocation.delivery(self.clock.unix_ms() + left_ms);
        delivery.invocation_id = share.map(|share| share.invocation_id);

        // The tail of an unshared sandbox's first invocation includes the output of the init phase.
        if self.has_request_tails() && invocation.log_tail {
            self.log.begin_request_tail(&invocation.request_id);
        } else if !self.is_shared() && inner.times.init_us.is_none() && taken_us == now {
            self.log.begin_tail(invocation.log_tail);
        }
        let version = invocation.version.version.to_string();
        self.log
            .write_start(&invocation.request_id, &version, &invocation.trace_id);
        if inner.ext.is_some() {
            self.send_invoke(inner, &delivery, &version);
        }

        // A request whose connection was closed has lost its thread or process.
        let mut unsent = Some(delivery);
        while is_thawed
            && let Some(delivery) = unsent.take_if(|_| !inner.requests.waiting.is_empty())
            && let Some(poll) = inner.requests.waiting.pop_front()
        {
            unsent = poll.send(delivery).err();
        }
        if unsent.is_some() && self.is_shared() {
            return inner.requests.pending.push_front(invocation);
        } else if unsent.is_some() {
            inner.state = step(step(inner.state, Event::Bind), Event::Kill);
            todo.kill = Some(EndReason::Failure);
            return todo.lost.push(invocation);
        }

        if inner.state == State::Idle {
            inner.state = step(step(inner.state, Event::Bind), Event::Taken);
        }
        self.check_at(inner, deadline);
        let mut earlier_paused_us = inner.pause.on_invocation(taken_us < now);
        if self.is_shared() {
            // The event is never delivered again, and may arrive during a pause.
            invocation.payload = bytes::Bytes::new();
            if taken_us == now {
                earlier_paused_us = inner.pause.total_us(now);
            }
        }
        inner.requests.running.push(CurrentInvocation {
            invocation,
            taken_us,
            deadline_us: deadline,
            share,
            earlier_paused_us,
        });
    }

    /// Handles `POST /invocation/{id}/response` or `/error`.
    pub(crate) fn on_posted(
        &self,
        request_id: &str,
        posted: PostedResult,
    ) -> Result<(), RuntimeApiRejection> {
        let now = self.clock.monotonic_us();
        let mut todo = DeferredActions::default();
        let mut inner = self.inner();
        let event = match posted {
            PostedResult::Response(_) | PostedResult::Streamed(_) | PostedResult::TooLarge(_) => {
                Event::Response
            }
            PostedResult::Error(_) => Event::Error,
        };
        let Some(index) = inner.requests.position(request_id) else {
            return Err(self.reject_response(inner, request_id));
        };
        let Ok(transition) = inner.state.on(event) else {
            return Err(RuntimeApiRejection::InvalidState);
        };
        let mut current = inner.take_running(index, now);
        todo.quota = inner.times.boost_until_us.take().is_some();
        if self.is_shared() {
            self.on_slot_response(&mut inner, &mut todo);
            todo.ended.push((current, CompletionCause::Posted(posted)));
            drop(inner);
            self.perform(todo);
            return Ok(());
        }

        inner.state = transition.next;
        self.resume(&mut inner);
        inner
            .requests
            .responded
            .clone_from(&current.invocation.request_id);
        let deadline = inner
            .times
            .deadline_us
            .unwrap_or(now)
            .max(now + FINISH_GRACE_US);
        inner.times.deadline_us = Some(deadline);
        if inner.times.armed_us.is_none_or(|armed| armed > deadline) {
            self.wake.notify_one();
        }
        if inner.ext.is_some() {
            Self::on_responded(&mut inner, current, posted, now, &mut todo);
        } else {
            let is_slow = inner.finishing.on_responded(now);
            inner.requests.at_work = match permit_release(None, inner.is_streaming() || is_slow) {
                PermitRelease::WithResponse => None,
                PermitRelease::WhenReady => current.invocation.permit.take(),
            };
            todo.pool.idle = inner.requests.at_work.is_none();
            self.log.begin_end_lines();
            todo.ended.push((current, CompletionCause::Posted(posted)));
        }
        drop(inner);
        self.perform(todo);
        Ok(())
    }

    fn perform(&self, mut todo: DeferredActions) {
        // Whether the sandbox becomes free only after its response was sent, because the runtime or
        // extensions were still working. In that case the response did not report it as free.
        let is_late = todo.permit.is_some() || todo.over.is_some();
        // This precedes the response, so that the caller's next invocation finds the files.
        if todo.kill.is_some() || todo.pool.remove || todo.pool.init_failed {
            self.release_tmp(!matches!(todo.kill, Some(EndReason::Spindown)));
        }
        // The permit is released first, so that it is free when the sandbox is free.
        drop(todo.permit);
        // Finish the previous invocation before the sandbox takes the next one, so that their log
        // lines are in order.
        if let Some((post, status)) = todo.over {
            self.finish_post(*post, status);
        }
        if let Some(reason) = todo.kill {
            // Finish the invocation before terminating the sandbox, so that extensions learn of the
            // two events in that order.
            for (current, ending) in todo.ended.drain(..) {
                self.finish(current, ending);
            }
            self.terminate(reason);
            self.wake.notify_one();
        }
        if todo.pool.failed_idle {
            self.pool
                .with_provisioning_state(|_, keeping, now| keeping.on_failed(INIT_FAILURE, now));
        }
        if let Some(took_us) = todo.cold_start_us {
            self.pool.on_cold_start(took_us);
            if std::mem::take(&mut todo.pool.idle) {
                self.pool.on_ready(self.id);
            }
        }
        if todo.pool.remove {
            self.pool.remove(self.id);
        } else if todo.pool.init_failed {
            self.pool.on_init_failed(self.id);
        } else if todo.pool.idle && is_late {
            self.pool.on_idle_late(self.id);
        } else if todo.pool.idle {
            self.pool.on_idle(self.id);
        }
        if todo.pool.has_new_limit {
            self.pool.on_slot_limit(self.id);
        }
        (0..todo.pool.free_slots).for_each(|_| self.pool.on_idle(self.id));
        for (invocation, reason) in todo.refused {
            self.reject(invocation, reason);
        }
        for invocation in todo.lost {
            // After a failed init phase, the invocation goes to the next free sandbox.
            let reason = if todo.pool.init_failed {
                Reason::NoSandbox
            } else {
                Reason::SandboxDied
            };
            self.reject(invocation, reason);
        }
        for (current, ending) in todo.ended {
            self.finish(current, ending);
        }
        if let Some((current, ending)) = todo.responded {
            self.respond_early(current, ending);
        }
        // The CPU quota is set last, because no request waits for it. It is not set for a
        // terminating sandbox, which has been given a different quota.
        if todo.quota
            && todo.kill.is_none()
            && !self.launched.is_debugged.load(Ordering::Relaxed)
            && let Some(control) = self.launched.control.get()
            && let Err(error) = control.set_cpu(self.pool.cpu_millis(), self.pool.cpu_millis())
        {
            warn!(sandbox = self.id.0, %error, "the cpu quota cannot be set");
        }
    }
}

impl Drop for Sandbox {
    fn drop(&mut self) {
        self.metrics.sandboxes.dec();
    }
}

/// Returns the state after an event. The event must be one that the state transition table allows
/// in `state`.
fn step(state: State, event: Event) -> State {
    match state.on(event) {
        Ok(transition) => transition.next,
        Err(error) => unreachable!("{error}: the caller has matched the state"),
    }
}

pub(super) fn mib(bytes: u64) -> u32 {
    u32::try_from(bytes.div_ceil(1 << 20)).unwrap_or(u32::MAX)
}

/// A reference from a sandbox's tasks that does not keep the sandbox alive.
pub(crate) type WeakSandbox = Weak<Sandbox>;
