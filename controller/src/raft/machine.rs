//! The replicated state machine as seen by consensus: bytes in, bytes out. This module has the
//! trait of the machine and the cell in which consensus keeps it. The machine itself is elsewhere.

use std::fmt;
use std::sync::{Arc, PoisonError, RwLock};

use tokio::sync::watch;

/// A replicated state. It is pure, synchronous and deterministic. So every controller that applies
/// the same commands in the same order has the same state.
pub trait Machine: Sized + Send + Sync + 'static {
    /// The level of the commands that this release can read. It rises with each command that the
    /// release before cannot read. A command is proposed only when every member has its level
    /// (`Consensus::level`).
    const LEVEL: u32 = 0;

    /// Returns the highest level of the commands that were certainly applied. Every member can read
    /// them, or it could not have applied the log. So a node that has just started need not hear
    /// from all others first.
    fn proven_level(&self) -> u32 {
        0
    }

    /// Applies the command committed at `index` and returns its reply. The reply to an unreadable
    /// command says so. This function never panics, because the command is in every log.
    fn apply(&mut self, index: u64, command: &[u8]) -> Vec<u8>;

    /// Returns the whole state, with a format version of its own.
    fn snapshot(&self) -> Vec<u8>;

    /// Does the same as [`Machine::snapshot`] in two steps: a copy of the state now, and its bytes
    /// later. More commands can be applied in between. The copy takes milliseconds, while the bytes
    /// take a large part of a second.
    fn freeze(&self) -> WriteSnapshot {
        let bytes = self.snapshot();
        Box::new(move || bytes)
    }

    /// Reads a state that [`Machine::snapshot`] wrote. The reading takes as long as the writing. It
    /// needs no machine, so others can still read the current one.
    fn thaw(bytes: &[u8]) -> Result<SwapState<Self>, RestoreError>;

    /// Replaces the state by one that [`Machine::snapshot`] wrote. After an error the state is as
    /// before.
    fn restore(&mut self, bytes: &[u8]) -> Result<(), RestoreError> {
        Self::thaw(bytes)?(self);
        Ok(())
    }

    /// Runs after a batch of commands (or a snapshot) was applied, before readers see the new
    /// applied index. It is for counters and similar data; the state must not depend on it.
    fn after_apply(&self) {}
}

/// A function that serializes a snapshot. It needs a blocking thread.
pub type WriteSnapshot = Box<dyn FnOnce() -> Vec<u8> + Send + Sync>;

/// A function that puts a deserialized state into the machine. It then owns the old state, and a
/// blocking thread has to drop it.
pub type SwapState<M> = Box<dyn FnMut(&mut M) + Send>;

/// The error for a snapshot that the machine cannot read.
#[derive(Debug, thiserror::Error)]
#[error("snapshot cannot be read: {0}")]
pub struct RestoreError(pub String);

/// Rejects a snapshot of a state with commands of `level`, if this release cannot read them.
/// Otherwise the release would drop the parts that it does not know.
pub(crate) fn check_level<M: Machine>(level: u32) -> Result<(), RestoreError> {
    if level <= M::LEVEL {
        return Ok(());
    }
    let text = format!(
        "it is of a later release, upgrade this controller: it has commands of level {level}, this release reads {}",
        M::LEVEL
    );
    Err(RestoreError(text))
}

/// The machine and the index up to which it has applied. The applier and the readers share it.
pub(super) struct MachineCell<M> {
    machine: RwLock<M>,
    applied: watch::Sender<u64>,
    panicked: watch::Sender<bool>,
}

/// A guard that reports a panic. openraft notices a panic of the machine only at its next task for
/// the machine.
struct PanicGuard<'a>(&'a watch::Sender<bool>);

impl Drop for PanicGuard<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.send_replace(true);
        }
    }
}

impl<M: Machine> MachineCell<M> {
    pub(super) fn new(machine: M) -> Arc<Self> {
        Arc::new(Self {
            machine: RwLock::new(machine),
            applied: watch::Sender::new(0),
            panicked: watch::Sender::new(false),
        })
    }

    /// Runs `f` on the machine while no command is being applied. If the machine panicked in
    /// `apply`, the Raft core (and so the process) has exited by then. The machine's lock does not
    /// stay poisoned.
    pub(super) fn read<T>(&self, f: impl FnOnce(&M) -> T) -> T {
        f(&self.machine.read().unwrap_or_else(PoisonError::into_inner))
    }

    pub(super) fn write<T>(&self, f: impl FnOnce(&mut M) -> T) -> T {
        let _guard = PanicGuard(&self.panicked);
        f(&mut self.machine.write().unwrap_or_else(PoisonError::into_inner))
    }

    /// Reports to readers that the machine now has everything up to `index`.
    pub(super) fn publish(&self, index: u64) {
        self.read(Machine::after_apply);
        self.applied.send_replace(index);
    }

    /// Returns a receiver that gets true once the machine panicked. The contents of the machine are
    /// then unknown.
    pub(super) fn panicked(&self) -> watch::Receiver<bool> {
        self.panicked.subscribe()
    }

    pub(super) fn applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }
}

impl<M> fmt::Debug for MachineCell<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MachineCell")
            .field("applied", &*self.applied.borrow())
            .finish_non_exhaustive()
    }
}
