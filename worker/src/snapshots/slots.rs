//! The limits of running templates. They count against no concurrency limit, yet each holds its
//! function's memory for up to 15 minutes.

use hearth_core::ids::AccountId;
use parking_lot::Mutex;

const TEMPLATES_MAX: usize = 4;
const PER_ACCOUNT_MAX: usize = 2;

#[derive(Debug, Default)]
pub(crate) struct TemplateSlots {
    /// The account of each running template.
    accounts: Mutex<Vec<AccountId>>,
}

impl TemplateSlots {
    /// Returns a slot, unless the worker or the account has its maximum of templates.
    pub(crate) fn try_acquire<'a>(&'a self, account: &'a AccountId) -> Option<TemplateSlot<'a>> {
        let mut accounts = self.accounts.lock();
        let own = accounts.iter().filter(|one| *one == account).count();
        (accounts.len() < TEMPLATES_MAX && own < PER_ACCOUNT_MAX).then(|| {
            accounts.push(account.clone());
            TemplateSlot(self, account)
        })
    }
}

/// The slot of one template. Dropping it frees the slot.
#[derive(Debug)]
pub(crate) struct TemplateSlot<'a>(&'a TemplateSlots, &'a AccountId);

impl Drop for TemplateSlot<'_> {
    fn drop(&mut self) {
        let mut accounts = self.0.accounts.lock();
        if let Some(index) = accounts.iter().position(|one| one == self.1) {
            accounts.swap_remove(index);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_account_cannot_take_all_slots() {
        let slots = TemplateSlots::default();
        let [a, b, c] = ["1", "2", "3"].map(|digit| digit.repeat(12).parse().unwrap());
        let held = [&a, &a, &a, &b, &c, &c].map(|account| slots.try_acquire(account));
        let granted = held.each_ref().map(Option::is_some);
        assert_eq!(granted, [true, true, false, true, true, false]);
        drop(held);
        assert!(slots.try_acquire(&a).is_some());
    }
}
