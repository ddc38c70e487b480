//! The slots of cold starts. `crate::rules::starts` decides which start gets the next one.

use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use crate::rules::starts::{StartOwner, StartQueue};

type Queue = StartQueue<Arc<Notify>>;

/// A cloneable handle to a worker's start slots.
#[derive(Clone, Debug)]
pub(crate) struct StartSlots(Arc<Mutex<Queue>>);

/// The slot of one start. Dropping it releases the slot.
#[derive(Debug)]
pub(crate) struct StartSlot {
    slots: StartSlots,
    id: u64,
}

impl StartSlots {
    pub(crate) fn new(slots: usize) -> Self {
        Self(Arc::new(Mutex::new(StartQueue::new(slots))))
    }

    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.0.lock()
    }

    fn update<T>(&self, change: impl FnOnce(&mut Queue) -> T) -> T {
        let mut queue = self.queue();
        let result = change(&mut queue);
        while let Some(granted) = queue.pop() {
            granted.notify_one();
        }
        result
    }

    /// Waits for a slot. Safe to cancel.
    pub(super) async fn acquire(&self, owner: StartOwner) -> StartSlot {
        let granted = Arc::new(Notify::new());
        let slot = StartSlot {
            id: self.update(|queue| queue.push(owner, Arc::clone(&granted))),
            slots: self.clone(),
        };
        granted.notified().await;
        slot
    }

    pub(super) fn set_saturated(&self, is_saturated: bool) {
        self.update(|queue| queue.is_saturated = is_saturated);
    }

    pub(crate) fn running(&self) -> usize {
        self.queue().running()
    }

    pub(crate) fn budget(&self) -> usize {
        self.queue().budget()
    }
}

impl Drop for StartSlot {
    fn drop(&mut self) {
        self.slots.update(|queue| queue.remove(self.id));
    }
}
