//! The memory reserved for sandboxes. `crate::rules::pool` decides which sandboxes are stopped to
//! free memory.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// All memory that this worker offers, and the reserved part of it.
#[derive(Debug)]
pub(crate) struct MemoryBudget {
    total_mib: u64,
    reserved_mib: AtomicU64,
    /// The memory of idle sandboxes, which can be evicted. Each version's part is as recent as the
    /// last count of that version's idle sandboxes.
    idle_mib: AtomicU64,
    /// The time of the last read of a sandbox's memory use from the kernel, in microseconds.
    peak_read_us: AtomicU64,
}

/// The worker-wide minimum interval between two reads of a sandbox's memory use, unless a caller
/// waits for the value. Reads are rate-limited because the kernel must sum the value over all CPUs.
/// With many functions, that would cost more than any other part of an invocation.
const PEAK_EVERY_US: u64 = 10_000;
/// The same interval after an invocation that was too short to touch much memory.
const SHORT_PEAK_EVERY_US: u64 = 200_000;
const SHORT_INVOCATION_US: u64 = 10_000;

/// The memory of one sandbox. Dropping this value releases it.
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
            idle_mib: AtomicU64::new(0),
            peak_read_us: AtomicU64::new(0),
        })
    }

    pub(crate) fn total_mib(&self) -> u64 {
        self.total_mib
    }

    pub(crate) fn free_mib(&self) -> u64 {
        self.total_mib
            .saturating_sub(self.reserved_mib.load(Ordering::Acquire))
    }

    /// Returns the memory of idle sandboxes, which are evicted when a start needs it.
    pub(crate) fn idle_mib(&self) -> u64 {
        self.idle_mib.load(Ordering::Acquire)
    }

    /// Changes a version's part of the idle memory from `before` to `mib`.
    pub(super) fn on_idle_counted(&self, before: u64, mib: u64) {
        self.idle_mib.fetch_add(mib, Ordering::AcqRel);
        self.idle_mib.fetch_sub(before, Ordering::AcqRel);
    }

    /// Whether a sandbox may read its memory use from the kernel now. Returns true at most once per
    /// `PEAK_EVERY_US` on the whole worker.
    pub(super) fn may_read_peak(&self, now_us: u64, duration_us: u64) -> bool {
        let every_us = if duration_us < SHORT_INVOCATION_US {
            SHORT_PEAK_EVERY_US
        } else {
            PEAK_EVERY_US
        };
        let last = self.peak_read_us.load(Ordering::Relaxed);
        now_us.saturating_sub(last) >= every_us
            && self
                .peak_read_us
                .compare_exchange(last, now_us, Ordering::Relaxed, Ordering::Relaxed)
                .is_ok()
    }

    pub(crate) fn reserve(self: &Arc<Self>, mib: u64) -> Option<MemoryReservation> {
        let taken = |reserved: u64| {
            let after = reserved.checked_add(mib)?;
            (after <= self.total_mib).then_some(after)
        };
        self.reserved_mib
            .fetch_update(Ordering::AcqRel, Ordering::Acquire, taken)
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
    fn use_is_read_seldom_however_many_sandboxes_there_are() {
        for (duration_us, expected) in [(50_000, 100), (1_000, 5)] {
            let memory = MemoryBudget::new(256);
            let times = (1_000_000..2_000_000).step_by(100);
            let reads = times.filter(|now| memory.may_read_peak(*now, duration_us));
            assert_eq!(reads.count(), expected);
        }
    }

    #[test]
    fn idle_memory_is_what_the_versions_counted_last() {
        let memory = MemoryBudget::new(256);
        memory.on_idle_counted(0, 128);
        memory.on_idle_counted(0, 64);
        memory.on_idle_counted(128, 0);
        assert_eq!(memory.idle_mib(), 64);
    }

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
