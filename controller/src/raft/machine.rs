//! The interface between consensus and the replicated state machine, whose commands and replies are
//! opaque bytes here. This module defines the trait, and the cell in which consensus holds the
//! state machine. The implementations are outside `raft`.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{RwLock, RwLockReadGuard};
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::watch;

/// How long a reader of a state on disk waits for the lock before it gives up its runtime thread.
/// Most writes complete within that time.
const READ_WAIT: Duration = Duration::from_millis(1);

/// A replicated state. It is pure, synchronous and deterministic. So every controller that applies
/// the same commands in the same order has the same state.
pub trait Machine: Sized + Send + Sync + 'static {
    /// The command level (version of the command set) that this release can read. It is raised
    /// whenever a release adds a command that the previous release cannot read. A command is
    /// proposed only when every member supports its level (`Consensus::level`).
    const LEVEL: u32 = 0;

    /// Whether commands and reads may wait for the disk.
    const IS_ON_DISK: bool = false;

    /// Returns the highest level of any command that is known to have been applied. Every member
    /// must support that level in order to apply the log. So a node that has just started can use
    /// it without first polling the other members.
    fn proven_level(&self) -> u32 {
        0
    }

    /// Applies the command committed at `index` and returns its reply. An unreadable command gets
    /// an error reply. This function must never panic, because every node applies the same command
    /// and would panic too.
    fn apply(&mut self, index: u64, command: &[u8]) -> Vec<u8>;

    /// Serializes the whole state. The bytes include their own format version.
    fn snapshot(&self) -> Vec<u8>;

    /// Like [`Machine::snapshot`], but in two steps: copies the state now, and returns a function
    /// that serializes the copy later. The copy takes milliseconds and the serialization a large
    /// part of a second, during which more commands can be applied.
    fn freeze(&self) -> WriteSnapshot {
        let bytes = self.snapshot();
        Box::new(move || bytes)
    }

    /// Deserializes a state that [`Machine::snapshot`] wrote, which is as slow as serializing it.
    /// It does not borrow the state machine, so readers can use the current state meanwhile.
    fn thaw(bytes: &[u8]) -> Result<StateInstaller<Self>, RestoreError>;

    /// Replaces the state by one that [`Machine::snapshot`] wrote. After an error the state is as
    /// before.
    fn restore(&mut self, bytes: &[u8]) -> Result<(), RestoreError> {
        Self::thaw(bytes)?(self);
        Ok(())
    }

    /// Runs after a snapshot was swapped in. An error stops the node.
    fn after_restore(&mut self) -> Result<(), RestoreError> {
        Ok(())
    }

    /// For a state on disk, returns the stream that a peer needs besides the snapshot. The state in
    /// it may be newer than the snapshot, so such a machine ignores commands that it has applied.
    fn export(&self) -> Option<StateStream> {
        None
    }

    /// Returns the receiver for the result of a peer's [`Machine::export`].
    fn import(&self) -> Option<Box<dyn StateSink<Self>>> {
        None
    }

    /// Runs after a batch of commands (or a snapshot) was applied, before readers see the new
    /// applied index. Use it for side effects such as metrics. The replicated state must not depend
    /// on it.
    fn after_apply(&self) {}
}

/// A state on disk, as frames for a peer.
#[derive(derive_more::Debug)]
#[debug("StateStream({bytes} bytes)")]
pub struct StateStream {
    /// The approximate size of all frames.
    pub bytes: u64,
    /// The frames. Reading them blocks.
    pub frames: Box<dyn Iterator<Item = io::Result<Vec<u8>>> + Send>,
}

/// The receiver of a [`StateStream`]. All methods block.
pub trait StateSink<M>: Send {
    /// Stores the next frame.
    fn write(&mut self, frame: &[u8]) -> io::Result<()>;

    /// Checks that the stream is complete, and returns the function that swaps it in.
    fn finish(self: Box<Self>) -> io::Result<StateInstaller<M>>;
}

/// A function that serializes a copy of the state. It is slow, so call it on a blocking thread.
pub type WriteSnapshot = Box<dyn FnOnce() -> Vec<u8> + Send + Sync>;

/// A function that swaps a deserialized state into the state machine. Afterwards the function owns
/// the old state, so drop it on a blocking thread.
pub type StateInstaller<M> = Box<dyn FnMut(&mut M) + Send>;

/// The error for a snapshot that the state machine cannot read.
#[derive(Debug, thiserror::Error)]
#[error("snapshot cannot be read: {0}")]
pub struct RestoreError(pub String);

/// Rejects a snapshot whose command level is higher than this release supports. Otherwise this
/// release would silently drop the parts of the state that it does not know.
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

/// The state machine and its applied index, shared between the task that applies commands and the
/// readers.
#[derive(derive_more::Debug)]
#[debug("MachineCell {{ applied: {:?}, .. }}", *self.applied.borrow())]
pub(super) struct MachineCell<M> {
    machine: RwLock<M>,
    applied: watch::Sender<u64>,
    panicked: watch::Sender<bool>,
}

/// A guard that reports a panic in the state machine immediately. openraft itself would notice the
/// panic only when it next gives the state machine work.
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

    /// Runs `f` on the state machine while no command is being applied.
    pub(super) fn read<T>(&self, f: impl FnOnce(&M) -> T) -> T {
        f(&self.read_lock())
    }

    /// Like [`MachineCell::read`], for work that may take longer than a few milliseconds.
    pub(super) fn read_blocking<T>(&self, f: impl FnOnce(&M) -> T) -> T {
        Self::blocking(|| self.read(f))
    }

    fn read_lock(&self) -> RwLockReadGuard<'_, M> {
        if M::IS_ON_DISK
            && let Some(machine) = self.machine.try_read_for(READ_WAIT)
        {
            return machine;
        }
        Self::blocking(|| self.machine.read())
    }

    /// Runs work that may wait for the disk. The other tasks of this thread move to another one
    /// meanwhile, so that Raft heartbeats continue. The simulation has no other thread.
    fn blocking<T>(work: impl FnOnce() -> T) -> T {
        let has_threads = |runtime: Handle| runtime.runtime_flavor() == RuntimeFlavor::MultiThread;
        if M::IS_ON_DISK && Handle::try_current().is_ok_and(has_threads) {
            tokio::task::block_in_place(work)
        } else {
            work()
        }
    }

    pub(super) fn write<T>(&self, f: impl FnOnce(&mut M) -> T) -> T {
        let _guard = PanicGuard(&self.panicked);
        Self::blocking(|| f(&mut self.machine.write()))
    }

    /// Notifies readers that the state machine has applied all entries up to `index`.
    pub(super) fn publish(&self, index: u64) {
        self.read(Machine::after_apply);
        self.applied.send_replace(index);
    }

    /// Returns a receiver that becomes `true` if the state machine panics. Its state can then no
    /// longer be trusted.
    pub(super) fn panicked(&self) -> watch::Receiver<bool> {
        self.panicked.subscribe()
    }

    pub(super) fn applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    struct OnDisk;

    impl Machine for OnDisk {
        const IS_ON_DISK: bool = true;

        fn apply(&mut self, _index: u64, _command: &[u8]) -> Vec<u8> {
            Vec::new()
        }
        fn snapshot(&self) -> Vec<u8> {
            Vec::new()
        }
        fn thaw(_bytes: &[u8]) -> Result<StateInstaller<Self>, RestoreError> {
            Ok(Box::new(|_: &mut Self| {}))
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_run_while_a_writer_and_a_reader_wait_for_the_disk() {
        let cell = MachineCell::new(OnDisk);
        let (heartbeat, disk) = mpsc::sync_channel::<()>(1);
        let writer = tokio::spawn(async move {
            let shared = Arc::clone(&cell);
            cell.write(move |_| {
                tokio::spawn(async move {
                    tokio::spawn(async move { heartbeat.send(()) });
                    shared.read(|_| ());
                });
                disk.recv_timeout(Duration::from_secs(20))
            })
        });
        assert_eq!(writer.await.unwrap(), Ok(()));
    }
}
