//! The memory budget for the messages of running batches, so that many full queues cannot exhaust
//! the gateway's memory. Invocation records that wait to be sent to destinations (`events::notify`)
//! have a separate budget with the same size and rules.
//!
//! Data that is already in memory always counts, even beyond the budget, and readers then wait
//! before they receive more. Two rules keep a slow function from blocking other queues: an account
//! may use at most a fixed multiple of the memory that remains free, and a reader that has no batch
//! may use a larger budget.

use std::collections::BTreeMap;
use std::sync::Arc;

use hearth_core::ids::AccountId;
use hearth_core::share::Share;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

/// The budget for all records, in KiB.
const ALL_KIB: usize = 256 * 1_024;
/// The larger budget, in KiB, that applies when a reader with no running batch starts one.
const WITH_FIRST_KIB: usize = 2 * ALL_KIB;
/// The memory reserved for one batch until its size is known, in KiB. It is small, because readers
/// of empty queues reserve it too.
const BATCH_KIB: usize = 64;

/// The memory in use, in KiB.
#[derive(Debug, Default)]
struct MemoryUsage {
    all: usize,
    /// The memory in use by each account.
    accounts: BTreeMap<AccountId, usize>,
}

impl MemoryUsage {
    /// Whether an account may start a batch. `is_first` says that the reader has no other batch.
    fn has_capacity(&self, account: &AccountId, is_first: bool) -> bool {
        let max = if is_first { WITH_FIRST_KIB } else { ALL_KIB };
        let own = self.accounts.get(account).copied().unwrap_or_default();
        let free = max.saturating_sub(self.all + BATCH_KIB);
        (own + BATCH_KIB) as u64 <= Share::THREE_QUARTERS.limit(free as u64)
    }

    fn add(&mut self, account: &AccountId, kib: usize) {
        self.all += kib;
        *self.accounts.entry(account.clone()).or_default() += kib;
    }

    fn remove(&mut self, account: &AccountId, kib: usize) {
        self.all = self.all.saturating_sub(kib);
        if let Some(own) = self.accounts.get_mut(account) {
            *own = own.saturating_sub(kib);
            if *own == 0 {
                self.accounts.remove(account);
            }
        }
    }
}

/// The memory budget that a gateway's readers of event sources share.
#[derive(Debug, Default)]
pub(crate) struct BatchMemoryBudget {
    taken: Mutex<MemoryUsage>,
    /// The notification that memory was released.
    freed: Notify,
}

impl BatchMemoryBudget {
    fn taken(&self) -> MutexGuard<'_, MemoryUsage> {
        self.taken.lock()
    }

    /// Waits for room for a batch that is not received yet. `is_first` says whether the reader has
    /// no other batch at that moment.
    pub(super) async fn take(
        self: &Arc<Self>,
        account: &AccountId,
        is_first: impl Fn() -> bool,
    ) -> MemoryReservation {
        loop {
            // Subscribe to the notification before checking for room, so that memory released in
            // between is not missed.
            let freed = self.freed.notified();
            if let Some(reservation) = self.try_take(account, is_first()) {
                return reservation;
            }
            freed.await;
        }
    }

    fn try_take(
        self: &Arc<Self>,
        account: &AccountId,
        is_first: bool,
    ) -> Option<MemoryReservation> {
        let mut taken = self.taken();
        if !taken.has_capacity(account, is_first) {
            return None;
        }
        taken.add(account, BATCH_KIB);
        Some(MemoryReservation {
            memory: Arc::clone(self),
            account: account.clone(),
            kib: BATCH_KIB,
        })
    }

    /// Reserves budget for `bytes` bytes that are already in memory. Returns `None` if there is no
    /// room. Data no larger than the initial reservation of a batch always fits.
    pub(crate) fn try_hold(
        self: &Arc<Self>,
        account: &AccountId,
        bytes: usize,
    ) -> Option<MemoryReservation> {
        let kib = bytes.div_ceil(1_024);
        let mut taken = self.taken();
        if kib > BATCH_KIB && !taken.has_capacity(account, false) {
            return None;
        }
        taken.add(account, kib);
        Some(MemoryReservation {
            memory: Arc::clone(self),
            account: account.clone(),
            kib,
        })
    }
}

/// The memory reserved for one batch. It is released on drop.
#[derive(Debug)]
pub(crate) struct MemoryReservation {
    memory: Arc<BatchMemoryBudget>,
    account: AccountId,
    kib: usize,
}

impl MemoryReservation {
    /// Grows the reservation to the previous batch's size `bytes` before a batch is received.
    /// Otherwise many concurrent receives could overshoot the budget.
    pub(super) fn reserve(&mut self, bytes: usize) {
        if bytes.div_ceil(1_024) > self.kib {
            self.fit(bytes);
        }
    }

    /// Sets the size of the batch after it was received.
    pub(super) fn fit(&mut self, bytes: usize) {
        let kib = bytes.div_ceil(1_024);
        {
            let mut taken = self.memory.taken();
            taken.remove(&self.account, self.kib);
            taken.add(&self.account, kib);
        }
        self.kib = kib;
        self.memory.freed.notify_waiters();
    }
}

impl Drop for MemoryReservation {
    fn drop(&mut self) {
        self.memory.taken().remove(&self.account, self.kib);
        self.memory.freed.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    const MIB: usize = 1_024 * 1_024;

    fn account(digit: &str) -> AccountId {
        digit.repeat(12).parse().unwrap()
    }

    /// Reserves batches of 6 MB, until there is no room for one more.
    fn fill(
        memory: &Arc<BatchMemoryBudget>,
        account: &AccountId,
        is_first: bool,
    ) -> Vec<MemoryReservation> {
        let mut rooms = Vec::new();
        while let Some(mut reservation) = memory.try_take(account, is_first) {
            reservation.fit(6 * MIB);
            rooms.push(reservation);
        }
        rooms
    }

    #[test]
    fn received_bytes_count_even_if_they_exceed_the_limit() {
        let (memory, one) = (Arc::new(BatchMemoryBudget::default()), account("1"));
        let mut large = memory.try_take(&one, false).unwrap();
        let mut small = memory.try_take(&one, false).unwrap();
        small.reserve(1_025);
        assert_eq!(memory.taken().all, 2 * BATCH_KIB, "no less than any batch");
        small.reserve(MIB);
        assert_eq!(memory.taken().all, BATCH_KIB + 1_024);
        small.fit(1_025);
        assert_eq!(memory.taken().all, BATCH_KIB + 2);
        large.fit(300 * MIB);
        let mut next = Box::pin(memory.take(&one, || false));
        assert!(next.as_mut().now_or_never().is_none());
        drop(small);
        assert!(next.as_mut().now_or_never().is_none());
        drop(large);
        assert!(next.now_or_never().is_some());
        assert_eq!(memory.taken().all, 0);
        assert!(memory.taken().accounts.is_empty());
    }

    #[test]
    fn the_share_of_an_account_limits_large_records_only() {
        let (memory, one, two) = (
            Arc::new(BatchMemoryBudget::default()),
            account("1"),
            account("2"),
        );
        let held = std::iter::from_fn(|| memory.try_hold(&one, 2 * MIB));
        let held: Vec<MemoryReservation> = held.collect();
        assert_eq!(held.len(), 96, "three quarters");
        assert!(memory.try_hold(&one, MIB / 16).is_some());
        assert!(memory.try_hold(&two, 2 * MIB).is_some());
        drop(held);
        assert!(memory.try_hold(&one, 2 * MIB).is_some());
        assert_eq!(memory.taken().all, 0);
    }

    #[test]
    fn no_account_and_no_reader_stops_the_others() {
        let (memory, one, two) = (
            Arc::new(BatchMemoryBudget::default()),
            account("1"),
            account("2"),
        );
        let of_one = fill(&memory, &one, false);
        assert!(of_one.len() >= 30, "{}", of_one.len());
        assert!(memory.try_take(&one, true).is_some(), "another queue");
        let of_two = fill(&memory, &two, false);
        assert!(of_two.len() >= 5, "{}", of_two.len());
        // Even an account with any number of queues, each starting its first batch, must leave room
        // for other accounts.
        let _firsts = fill(&memory, &one, true);
        assert!(memory.try_take(&two, true).is_some());
        assert!(memory.try_take(&account("3"), true).is_some());
    }
}
