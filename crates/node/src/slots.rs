//! A limit on concurrent work that accounts share (docs/operate/resources.md#how-shares-work).
//!
//! A free slot goes to the waiting account that holds the fewest, and equal accounts take turns.
//! Running work is never interrupted, so an account must also leave some slots free.

use std::collections::BTreeMap;
use std::sync::Arc;

use hearth_core::share::Share;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;

/// An account may always hold this many slots if they are free, so that tiny pools are fully used.
const SHARE_MIN: u64 = 2;

/// A fixed number of slots. Clones share them. The callers' own limits bound the number of waiters.
#[derive(Clone, Debug)]
pub struct Slots(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    free: usize,
    /// A counter that orders requests and grants.
    sequence: u64,
    /// The accounts that hold a slot or wait for one.
    accounts: BTreeMap<String, Account>,
}

#[derive(Debug, Default)]
struct Account {
    held: usize,
    /// The sequence number of the account's last grant, or else of its first request.
    turn: u64,
    /// The requests that wait, by sequence number.
    waiting: BTreeMap<u64, oneshot::Sender<()>>,
}

impl State {
    /// Grants free slots until no waiting account may take one.
    fn grant(&mut self) {
        while let Some(left) = self.free.checked_sub(1) {
            let share = Share::FOUR_FIFTHS.limit(left as u64).max(SHARE_MIN);
            let accounts = self.accounts.values_mut();
            let eligible =
                accounts.filter(|one| !one.waiting.is_empty() && (one.held as u64) < share);
            let Some(account) = eligible.min_by_key(|one| (one.held, one.turn)) else {
                return;
            };
            self.free = left;
            self.sequence += 1;
            account.held += 1;
            account.turn = self.sequence;
            if let Some((_, waiter)) = account.waiting.pop_first() {
                // Harmless: if the request was cancelled just now, dropping its `Slot` frees the slot.
                let _ = waiter.send(());
            }
        }
    }
}

impl Slots {
    /// Creates this many slots.
    pub fn new(count: usize) -> Self {
        Self(Arc::new(Mutex::new(State {
            free: count,
            sequence: 0,
            accounts: BTreeMap::new(),
        })))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// Waits for a slot. Dropping the future cancels the request.
    pub async fn acquire(&self, account: &str) -> Slot {
        let (slot, granted) = self.request(account);
        // Harmless: this cannot fail, because only a grant or the drop of `slot` removes the sender.
        let _ = granted.await;
        slot
    }

    /// Returns a slot if the account can have one now.
    pub fn try_acquire(&self, account: &str) -> Option<Slot> {
        let (slot, mut granted) = self.request(account);
        granted.try_recv().is_ok().then_some(slot)
    }

    /// Returns the number of free slots.
    pub fn available(&self) -> usize {
        self.state().free
    }

    fn request(&self, account: &str) -> (Slot, oneshot::Receiver<()>) {
        let (waiter, granted) = oneshot::channel();
        let mut state = self.state();
        state.sequence += 1;
        let request = state.sequence;
        let entry = state.accounts.entry(account.to_owned());
        let entry = entry.or_insert_with(|| Account {
            turn: request,
            ..Account::default()
        });
        entry.waiting.insert(request, waiter);
        state.grant();
        let slot = Slot {
            slots: self.clone(),
            account: account.to_owned(),
            request,
        };
        (slot, granted)
    }
}

/// One of the [`Slots`]. It is released on drop.
#[derive(Debug)]
pub struct Slot {
    slots: Slots,
    account: String,
    request: u64,
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut guard = self.slots.state();
        let state = &mut *guard;
        let Some(account) = state.accounts.get_mut(&self.account) else {
            return;
        };
        let was_granted = account.waiting.remove(&self.request).is_none();
        if was_granted {
            account.held -= 1;
            state.free += 1;
        }
        if account.held == 0 && account.waiting.is_empty() {
            state.accounts.remove(&self.account);
        }
        if was_granted {
            state.grant();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn take_all(slots: &Slots, account: &str) -> Vec<Slot> {
        std::iter::from_fn(|| slots.try_acquire(account)).collect()
    }

    #[test]
    fn an_account_leaves_slots_for_others() {
        for (count, share) in [(4, 3), (8, 6), (16, 12), (32, 25), (64, 51), (256, 204)] {
            let slots = Slots::new(count);
            let red = take_all(&slots, "red");
            assert_eq!(red.len(), share);
            assert!(slots.try_acquire("blue").is_some());
            drop(red);
            assert_eq!(slots.available(), count);
            assert!(slots.state().accounts.is_empty());
        }
    }

    #[test]
    fn the_account_with_the_fewest_slots_is_served_first() {
        let slots = Slots::new(2);
        let mut held = take_all(&slots, "red");
        let (_red, mut red) = slots.request("red");
        let (_blue, mut blue) = slots.request("blue");
        held.pop();
        assert!(blue.try_recv().is_ok() && red.try_recv().is_err());
    }

    #[test]
    fn waiting_accounts_take_turns() {
        let slots = Slots::new(1);
        let names = ["red", "red", "red", "red", "blue", "blue"];
        let mut requests = Vec::from(names.map(|name| slots.request(name)));
        let mut order = Vec::new();
        while !requests.is_empty() {
            let mut all = requests.iter_mut();
            let next = all.position(|(_, granted)| granted.try_recv().is_ok());
            order.push(requests.remove(next.unwrap()).0.account.clone());
        }
        assert_eq!(order, ["red", "red", "blue", "red", "blue", "red"]);
    }

    #[tokio::test]
    async fn a_cancelled_request_loses_no_slot() {
        let slots = Slots::new(1);
        let held = slots.acquire("red").await;
        drop(slots.request("blue"));
        let granted_later = slots.request("blue");
        drop(held);
        assert_eq!(slots.available(), 0);
        drop(granted_later);
        assert_eq!(slots.available(), 1);
    }
}
