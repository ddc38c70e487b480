//! The mutable state of a sandbox, protected by the sandbox's lock.

use std::sync::Arc;

use tokio::sync::{Semaphore, oneshot};
use tokio_util::sync::CancellationToken;
use tracing::Span;

use super::extensions::Attached;
use super::finishing::Finishing;
use super::freeze::FreezeTimer;
use crate::pool::gates::HeldPermit;
use crate::pool::invocation::{Delivery, Invocation};
use crate::pool::launch::StartSlot;
use crate::pool::memory::MemoryHold;
use crate::rules::sandbox::State;

/// The mutable state of a sandbox.
#[derive(Debug)]
pub(crate) struct Life {
    pub(super) state: State,
    pub(super) requests: Requests,
    pub(crate) times: Times,
    pub(crate) peak: Peak,
    /// Whether the init phase failed. The next invocation runs the phase again.
    pub(super) has_failed: bool,
    pub(super) freeze: FreezeTimer,
    pub(super) finishing: Finishing,
    pub(super) memory: Option<MemoryHold>,
    pub(super) start_slot: Option<StartSlot>,
    /// The extensions. Most sandboxes have none.
    pub(super) ext: Option<Box<Attached>>,
    /// The semaphore with the sandbox's single [`BodyHold`](super::BodyHold).
    pub(super) body: Arc<Semaphore>,
    /// The span of the init phase. No code enters it.
    pub(super) init_span: Span,
}

/// The invocations of a sandbox, and the runtime's request for the next one.
#[derive(Debug, Default)]
pub(super) struct Requests {
    /// The `GET /next` request that waits.
    pub(super) waiting: Option<oneshot::Sender<Delivery>>,
    /// The invocation that gets the first event.
    pub(super) pending: Option<Invocation>,
    /// An invocation that arrived before the runtime was ready, or even started. The sandbox was
    /// already reported as free (`crate::rules::pool::is_soon_idle`). This invocation gets the
    /// first event too. It returns to the queue if the init phase fails.
    pub(super) early: Option<Invocation>,
    pub(super) current: Option<Current>,
    /// The request id of the last invocation with a response.
    pub(super) answered: String,
    /// The token of the last response in streaming mode.
    pub(super) stream: Option<CancellationToken>,
    /// The permit of an invocation whose response was sent while its function or runtime is still
    /// working. It can also be from an invocation that would have had to wait for that work. It is
    /// held until the runtime requests its next event.
    pub(super) at_work: Option<HeldPermit>,
}

/// The timestamps of a sandbox, in microseconds of the worker's clock.
#[derive(Debug, Default)]
pub(crate) struct Times {
    pub(super) deadline_us: Option<u64>,
    /// The time until which a new sandbox may use more than its CPU share.
    pub(super) boost_until_us: Option<u64>,
    /// The time of the next deadline check.
    pub(super) armed_us: Option<u64>,
    pub(super) started_us: u64,
    /// The duration of the init phase, until the first REPORT line reports it.
    pub(crate) init_us: Option<u64>,
}

/// The largest measured memory use, and the time of the last measurement.
#[derive(Debug, Default)]
pub(crate) struct Peak {
    pub(crate) mib: u32,
    pub(crate) read_us: u64,
}

impl Life {
    pub(super) fn new(memory: MemoryHold, pending: Option<Invocation>) -> Self {
        Self {
            state: State::Launching,
            requests: Requests {
                pending,
                ..Requests::default()
            },
            times: Times::default(),
            peak: Peak::default(),
            has_failed: false,
            freeze: FreezeTimer::default(),
            finishing: Finishing::default(),
            memory: Some(memory),
            start_slot: None,
            ext: None,
            body: Arc::new(Semaphore::new(1)),
            init_span: Span::none(),
        }
    }

    /// Returns the invocation that gets the first event, now that the runtime requests one.
    pub(super) fn take_first(&mut self) -> Option<Invocation> {
        let requests = &mut self.requests;
        requests.pending.take().or_else(|| requests.early.take())
    }
}

#[derive(Debug)]
pub(crate) struct Current {
    pub(crate) invocation: Invocation,
    pub(crate) taken_us: u64,
}
