//! The memory of workflows, which counts in their account's share of the gateway's budget.
//!
//! An execution holds its data, its definition and the memory of its calls. A step reserves more before
//! it allocates. A step that gets too little is discarded, and repeated when there is room.

use std::sync::Arc;

use hearth_aws_protocol::codes::THROTTLING;
use hearth_core::ids::AccountId;
use hearth_kit::{Context, Error, KeyedGuard, KeyedLocks, Platform, Reservation};
use parking_lot::Mutex;

use crate::language::data::Sources;

/// The copies of stored data while it is read or written: the value, its JSON, and the blob.
pub(crate) const STORED_COPIES: usize = 4;

/// Returns the error for work that has no room now.
pub(crate) fn exhausted() -> Error {
    let text =
        "The account's workflows have used up their share of the gateway's memory. Try again.";
    Error::new(THROTTLING, text)
}

/// Whether work has failed only because its account is doing too much at once.
pub(crate) fn is_throttled(error: &Error) -> bool {
    error.code() == THROTTLING
}

pub(crate) fn reserve(cx: &Context, bytes: usize) -> Result<Reservation, Error> {
    let mut reservation = cx.reservation();
    grow_to(&mut reservation, bytes).map(|()| reservation)
}

pub(crate) fn grow_to(reservation: &mut Reservation, bytes: usize) -> Result<(), Error> {
    reservation
        .grow_to(bytes)
        .then_some(())
        .ok_or_else(exhausted)
}

/// The node component by which an account reads one blob of unknown size at a time. Its content can
/// be reserved only when it is in memory.
#[derive(Debug, Default)]
pub(crate) struct Loads(KeyedLocks);

impl Loads {
    pub(crate) async fn turn(cx: &Context) -> KeyedGuard {
        cx.part::<Self>().0.lock(cx.account().to_string()).await
    }
}

/// The clock, the random numbers, the JSONata evaluator and the memory that a node gives to one
/// execution.
pub(crate) struct NodeSources {
    platform: Arc<dyn Platform>,
    account: AccountId,
    memory: Mutex<ExecutionMemory>,
}

struct ExecutionMemory {
    reservation: Reservation,
    /// The part of the reservation that lasts between steps.
    held: usize,
    /// Whether the current step was denied memory.
    is_denied: bool,
}

impl NodeSources {
    pub(crate) fn new(cx: &Context) -> Self {
        Self {
            platform: Arc::clone(&cx.platform),
            account: cx.account().clone(),
            memory: Mutex::new(ExecutionMemory {
                reservation: cx.reservation(),
                held: 0,
                is_denied: false,
            }),
        }
    }

    /// Sets the memory that lasts between steps, and ends the current step.
    ///
    /// # Errors
    /// The account has no room for `bytes`, or had none for the step. The step must be discarded.
    pub(crate) fn hold(&self, bytes: usize) -> Result<(), Error> {
        let memory = &mut *self.memory.lock();
        let has_room = !std::mem::take(&mut memory.is_denied) && memory.reservation.grow_to(bytes);
        if has_room {
            memory.held = bytes;
        }
        memory.reservation.set(memory.held);
        has_room.then_some(()).ok_or_else(exhausted)
    }

    /// Like [`Self::hold`], for data that an earlier reservation has covered.
    pub(crate) fn settle(&self, bytes: usize) {
        let mut memory = self.memory.lock();
        memory.held = bytes;
        memory.reservation.set(bytes);
    }
}

impl Sources for NodeSources {
    fn now_ms(&self) -> u64 {
        self.platform.unix_ms()
    }

    fn fill_random(&self, buffer: &mut [u8]) {
        self.platform.fill_random(buffer);
    }

    fn reserve(&self, bytes: usize) -> bool {
        let memory = &mut *self.memory.lock();
        memory.is_denied |= !memory.reservation.grow_to(memory.held + bytes);
        !memory.is_denied
    }

    fn evaluate_jsonata(&self, request: &str) -> Result<String, String> {
        match self.platform.parts().get::<crate::JsonataRunner>() {
            Some(runner) => runner.0(&self.account, request),
            None if cfg!(test) => Ok(crate::evaluate_jsonata(request)),
            None => Err("This node evaluates no expressions".to_owned()),
        }
    }
}
