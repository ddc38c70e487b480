//! The mutable state of a sandbox, protected by the sandbox's lock.

use std::collections::VecDeque;
use std::sync::Arc;

use tokio::sync::{Semaphore, oneshot};
use tokio_util::sync::CancellationToken;
use tracing::Span;

use super::extensions::ExtensionState;
use super::finishing::FinishTracker;
use super::freeze::FreezeTimer;
use super::pause::PauseClock;
use super::report::ReportState;
use super::slots::{SharedState, SlotShare};
use super::snap_start::SnapStartPhase;
use crate::pool::gates::HeldPermit;
use crate::pool::invocation::{Invocation, RuntimeEvent};
use crate::pool::memory::MemoryCharge;
use crate::pool::start_slots::StartSlot;
use crate::rules::sandbox::State;

/// The mutable state of a sandbox.
#[derive(Debug)]
pub(crate) struct SandboxInner {
    pub(super) state: State,
    pub(super) snap_start: SnapStartPhase,
    pub(super) requests: InvocationSlots,
    pub(crate) times: SandboxTimes,
    pub(crate) peak: PeakMemory,
    /// Whether the init phase failed. The next invocation runs the phase again.
    pub(super) has_failed: bool,
    pub(super) freeze: FreezeTimer,
    pub(super) pause: PauseClock,
    pub(super) finishing: FinishTracker,
    pub(super) memory: Option<MemoryCharge>,
    pub(super) start_slot: Option<StartSlot>,
    /// The extensions. Most sandboxes have none.
    pub(super) ext: Option<Box<ExtensionState>>,
    /// The state of the slots, if the sandbox has several.
    pub(super) shared: Option<Box<SharedState>>,
    /// The semaphore with the sandbox's [`BodyPermit`](super::BodyPermit)s.
    pub(super) body: Arc<Semaphore>,
}

/// The invocations of a sandbox, and the runtime's requests for more. Each list has at most one item
/// for each slot.
#[derive(Debug, Default)]
pub(super) struct InvocationSlots {
    /// The runtime's pending `GET /next` requests, which wait for an event.
    pub(super) waiting: VecDeque<oneshot::Sender<RuntimeEvent>>,
    /// The invocations that are delivered when the runtime requests its next events.
    pub(super) pending: VecDeque<Invocation>,
    /// An invocation that arrived before the runtime was ready, or even started, because the
    /// sandbox was reported as free in advance (`crate::rules::pool::is_soon_idle`). Like
    /// `pending`, it is delivered when the runtime first requests an event. It returns to the queue
    /// if the init phase fails.
    pub(super) early: Option<Invocation>,
    pub(super) running: Vec<CurrentInvocation>,
    /// The request id of the last invocation with a response.
    pub(super) responded: String,
    /// The token that is cancelled when the most recent streamed response has ended.
    pub(super) stream: Option<CancellationToken>,
    /// A permit that is held until the runtime requests its next event, because the function or
    /// runtime is still working after its response. The permit is from the invocation that was
    /// responded to, or from one that would have had to wait for that work.
    pub(super) at_work: Option<HeldPermit>,
}

impl InvocationSlots {
    /// Returns the index of a running invocation.
    pub(super) fn position(&self, request_id: &str) -> Option<usize> {
        let mut running = self.running.iter();
        running.position(|one| one.invocation.request_id == request_id)
    }
}

/// The timestamps of a sandbox, in microseconds of the worker's clock.
#[derive(Debug, Default)]
pub(crate) struct SandboxTimes {
    /// The end of the current phase, or the next check of a shared sandbox's invocations.
    pub(super) deadline_us: Option<u64>,
    /// The time until which a new sandbox may use more than its CPU share.
    pub(super) boost_until_us: Option<u64>,
    /// The time of the next deadline check.
    pub(super) armed_us: Option<u64>,
    pub(super) started_us: u64,
    /// The duration of the init phase. It is kept only until the first REPORT line has reported it.
    pub(crate) init_us: Option<u64>,
    /// The duration of the restore phase, kept like `init_us`.
    pub(crate) restore_us: Option<u64>,
    /// The tracing span of the init phase. It is never entered, and only measures the phase's
    /// duration.
    pub(super) init_span: Option<Span>,
    pub(super) reports: ReportState,
}

/// The largest measured memory use, and the time of the last measurement.
#[derive(Debug, Default)]
pub(crate) struct PeakMemory {
    pub(crate) mib: u32,
    pub(crate) read_us: u64,
}

impl SandboxInner {
    pub(super) fn new(memory: MemoryCharge, pending: Option<Invocation>) -> Self {
        Self {
            state: State::Launching,
            snap_start: SnapStartPhase::None,
            requests: InvocationSlots {
                pending: pending.into_iter().collect(),
                ..InvocationSlots::default()
            },
            times: SandboxTimes::default(),
            peak: PeakMemory::default(),
            has_failed: false,
            freeze: FreezeTimer::default(),
            pause: PauseClock::default(),
            finishing: FinishTracker::default(),
            memory: Some(memory),
            start_slot: None,
            ext: None,
            shared: None,
            body: Arc::new(Semaphore::new(1)),
        }
    }

    /// Returns the invocation that gets the first event, now that the runtime requests one.
    pub(super) fn take_first(&mut self) -> Option<Invocation> {
        let requests = &mut self.requests;
        requests
            .pending
            .pop_front()
            .or_else(|| requests.early.take())
    }

    /// Removes the invocations that the runtime has not received.
    pub(super) fn take_undelivered(&mut self) -> Vec<Invocation> {
        std::iter::from_fn(|| self.take_first()).collect()
    }
}

#[derive(Debug)]
pub(crate) struct CurrentInvocation {
    pub(crate) invocation: Invocation,
    pub(crate) taken_us: u64,
    pub(crate) deadline_us: u64,
    /// The invocation's part of a shared sandbox.
    pub(crate) share: Option<SlotShare>,
    /// The sandbox's paused time before this invocation.
    pub(crate) earlier_paused_us: u64,
}
