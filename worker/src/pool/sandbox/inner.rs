//! The mutable state of a sandbox, protected by the sandbox's lock.

use std::sync::Arc;

use tokio::sync::{Semaphore, oneshot};
use tokio_util::sync::CancellationToken;
use tracing::Span;

use super::extensions::ExtensionState;
use super::finishing::FinishTracker;
use super::freeze::FreezeTimer;
use super::pause::PauseClock;
use super::report::ReportState;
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
    /// The semaphore with the sandbox's single [`BodyPermit`](super::BodyHold).
    pub(super) body: Arc<Semaphore>,
}

/// The invocations of a sandbox, and the runtime's request for the next one.
#[derive(Debug, Default)]
pub(super) struct InvocationSlots {
    /// The runtime's pending `GET /next` request, which waits for an event.
    pub(super) waiting: Option<oneshot::Sender<RuntimeEvent>>,
    /// The invocation that is delivered when the runtime next requests an event.
    pub(super) pending: Option<Invocation>,
    /// An invocation that arrived before the runtime was ready, or even started, because the
    /// sandbox was reported as free in advance (`crate::rules::pool::is_soon_idle`). Like
    /// `pending`, it is delivered when the runtime first requests an event. It returns to the queue
    /// if the init phase fails.
    pub(super) early: Option<Invocation>,
    pub(super) current: Option<CurrentInvocation>,
    /// The request id of the last invocation with a response.
    pub(super) responded: String,
    /// The token that is cancelled when the most recent streamed response has ended.
    pub(super) stream: Option<CancellationToken>,
    /// A permit that is held until the runtime requests its next event, because the function or
    /// runtime is still working after its response. The permit is from the invocation that was
    /// responded to, or from one that would have had to wait for that work.
    pub(super) at_work: Option<HeldPermit>,
}

/// The timestamps of a sandbox, in microseconds of the worker's clock.
#[derive(Debug, Default)]
pub(crate) struct SandboxTimes {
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
                pending,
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
            body: Arc::new(Semaphore::new(1)),
        }
    }

    /// Returns the invocation that gets the first event, now that the runtime requests one.
    pub(super) fn take_first(&mut self) -> Option<Invocation> {
        let requests = &mut self.requests;
        requests.pending.take().or_else(|| requests.early.take())
    }
}

#[derive(Debug)]
pub(crate) struct CurrentInvocation {
    pub(crate) invocation: Invocation,
    pub(crate) taken_us: u64,
    /// The sandbox's paused time before this invocation.
    pub(crate) earlier_paused_us: u64,
}
