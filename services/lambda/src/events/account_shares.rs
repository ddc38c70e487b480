//! The accounts' shares of a gateway's capacity for running events. Limits for each function are
//! not enough, because an account can spread its events over many functions.

use std::collections::BTreeMap;
use std::sync::Arc;

use hearth_core::events::FunctionKey;
use hearth_core::ids::AccountId;
use hearth_routing::{AccountShares, Budget, BudgetShare};
use parking_lot::Mutex;

/// The maximum number of functions that are remembered as blocked. Events of further functions are
/// leased and returned.
const BLOCKED_MAX: usize = 256;

#[derive(Debug)]
struct SharedBudget {
    whole: Arc<Budget>,
    shares: Arc<AccountShares>,
}

impl SharedBudget {
    fn new(limit: usize) -> Self {
        let whole = Budget::new(limit);
        let shares = AccountShares::new(&whole);
        Self { whole, shares }
    }

    fn take(&self, account: &AccountId, amount: usize) -> Option<BudgetShare> {
        let budget = self.shares.for_request(&self.whole);
        budget.assign(account);
        budget.take(amount)
    }
}

/// The slots and the memory that the events of each account hold.
#[derive(Debug)]
pub(super) struct EventShares {
    slots: SharedBudget,
    memory: SharedBudget,
    /// The functions whose last event exceeded the account's share, with its size in KiB.
    blocked: Mutex<BTreeMap<FunctionKey, usize>>,
}

impl EventShares {
    pub(super) fn new(slots: usize, memory_kib: usize) -> Self {
        Self {
            slots: SharedBudget::new(slots),
            memory: SharedBudget::new(memory_kib),
            blocked: Mutex::default(),
        }
    }

    fn reserve(&self, account: &AccountId, kib: usize) -> Option<[BudgetShare; 2]> {
        Some([
            self.slots.take(account, 1)?,
            self.memory.take(account, kib)?,
        ])
    }

    /// Counts an event for its account. `None`: it exceeds the share, and must return to the log.
    pub(super) fn take(&self, function: &FunctionKey, kib: usize) -> Option<[BudgetShare; 2]> {
        let share = self.reserve(&function.account, kib);
        let mut blocked = self.blocked.lock();
        if share.is_none() && blocked.len() < BLOCKED_MAX {
            blocked.insert(function.clone(), kib);
        }
        share
    }

    /// Returns the functions whose events must not be leased, because their accounts still have no
    /// room.
    pub(super) fn blocked_functions(&self) -> Vec<FunctionKey> {
        let mut blocked = self.blocked.lock();
        blocked.retain(|function, kib| self.reserve(&function.account, *kib).is_none());
        blocked.keys().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(account: &str, number: usize) -> FunctionKey {
        FunctionKey {
            account: account.parse().unwrap(),
            function: format!("f{number}").parse().unwrap(),
        }
    }

    #[test]
    fn an_account_with_many_functions_leaves_slots_and_memory_for_others() {
        for (slots, memory_kib) in [(170, 100_000), (100_000, 170)] {
            let shares = EventShares::new(slots, memory_kib);
            let take = |number| shares.take(&key("111111111111", number), 1);
            let red: Vec<_> = (0..200).map_while(take).collect();
            assert_eq!(red.len(), 160);
            assert_eq!(shares.blocked_functions(), [key("111111111111", 160)]);
            assert!(shares.take(&key("222222222222", 0), 1).is_some());
            drop(red);
            assert!(shares.blocked_functions().is_empty());
        }
    }
}
