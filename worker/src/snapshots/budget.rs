//! A limit on the memory or the disk space of snapshots.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// An amount of space in MB, and the reserved part of it.
#[derive(Debug)]
pub(crate) struct MemoryBudget {
    total_mib: u64,
    reserved_mib: AtomicU64,
}

/// The space of one snapshot. Dropping this value releases it.
#[derive(Debug)]
pub(crate) struct MemoryReservation {
    memory: Arc<MemoryBudget>,
    mib: u64,
}

impl MemoryBudget {
    pub(crate) fn new(total_mib: u64) -> Arc<Self> {
        Arc::new(Self {
            total_mib,
            reserved_mib: AtomicU64::new(0),
        })
    }

    pub(crate) fn total_mib(&self) -> u64 {
        self.total_mib
    }

    pub(crate) fn free_mib(&self) -> u64 {
        self.total_mib
            .saturating_sub(self.reserved_mib.load(Ordering::Acquire))
    }

    pub(crate) fn reserve(self: &Arc<Self>, mib: u64) -> Option<MemoryReservation> {
        let taken = |reserved: u64| {
            let after = reserved.checked_add(mib)?;
            (after <= self.total_mib).then_some(after)
        };
        // Harmless: The error only means that the budget is full, as `None` does.
        self.reserved_mib
            .try_update(Ordering::AcqRel, Ordering::Acquire, taken)
            .ok()?;
        Some(MemoryReservation {
            memory: Arc::clone(self),
            mib,
        })
    }
}

impl Drop for MemoryReservation {
    fn drop(&mut self) {
        self.memory
            .reserved_mib
            .fetch_sub(self.mib, Ordering::AcqRel);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_more_is_promised_than_there_is_and_all_of_it_comes_back() {
        let memory = MemoryBudget::new(256);
        let first = memory.reserve(128).unwrap();
        let second = memory.reserve(128).unwrap();
        assert!(memory.reserve(1).is_none());
        assert!(memory.reserve(u64::MAX).is_none());
        drop(first);
        assert_eq!(memory.free_mib(), 128);
        drop(second);
        assert_eq!(memory.free_mib(), 256);
    }
}
