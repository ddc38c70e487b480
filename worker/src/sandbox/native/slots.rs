//! The slots of the running sandboxes. A slot's number determines the sandbox's range of host uids.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;

/// All slots of a driver.
#[derive(Debug, Clone)]
pub(in crate::sandbox) struct SlotPool(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    limit: u32,
    /// The lowest slot number that has never been used.
    fresh: u32,
    /// The slot numbers below `fresh` that were released and can be reused.
    free: BTreeSet<u32>,
}

/// A slot. It is released on drop, so drop it only once no process of the sandbox is left.
#[derive(Debug)]
pub(in crate::sandbox) struct Slot {
    pub(in crate::sandbox) number: u32,
    slots: SlotPool,
}

impl SlotPool {
    pub(in crate::sandbox) fn new(limit: u32) -> Self {
        Self(Arc::new(Mutex::new(State {
            limit,
            fresh: 0,
            free: BTreeSet::new(),
        })))
    }

    /// Returns the number of slots.
    pub(in crate::sandbox) fn limit(&self) -> usize {
        self.0.lock().limit as usize
    }

    /// Acquires a slot. Returns `None` when all are in use.
    pub(in crate::sandbox) fn take(&self) -> Option<Slot> {
        let mut state = self.0.lock();
        let number = match state.free.pop_first() {
            Some(number) => number,
            None if state.fresh < state.limit => {
                state.fresh += 1;
                state.fresh - 1
            }
            None => return None,
        };
        Some(Slot {
            number,
            slots: self.clone(),
        })
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.slots.0.lock().free.insert(self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_are_unique_bounded_and_recycled() {
        let slots = SlotPool::new(2);
        let (one, two) = (slots.take().unwrap(), slots.take().unwrap());
        assert_eq!((one.number, two.number), (0, 1));
        assert!(slots.take().is_none());
        drop(one);
        assert_eq!(slots.take().unwrap().number, 0);
    }
}
