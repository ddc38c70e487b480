//! A limit on a resource that is held temporarily, such as requests in flight or bytes of bodies. A
//! reservation succeeds or fails at once and never waits, so one atomic counter is enough and the
//! hot path takes no lock.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

/// A budget: a limit and the amount in use.
#[derive(Debug)]
pub struct Budget {
    limit: Limit,
    used: AtomicUsize,
}

#[derive(Debug)]
enum Limit {
    Fixed(usize),
    /// The limit of one partition of a shared budget. The partition may use at most as much as
    /// remains free in the shared budget.
    Fair(Arc<Budget>),
}

impl Budget {
    /// Creates an independent budget.
    pub fn new(limit: usize) -> Arc<Self> {
        Arc::new(Self {
            limit: Limit::Fixed(limit),
            used: AtomicUsize::new(0),
        })
    }

    /// Creates a partition of this budget, for one of its many users. A partition may use at most
    /// as much as remains free in this budget, so it can never exhaust it.
    pub fn part(self: &Arc<Self>) -> Arc<Self> {
        Arc::new(Self {
            limit: Limit::Fair(Arc::clone(self)),
            used: AtomicUsize::new(0),
        })
    }

    /// Adds the amount to the counter. Returns whether that much was available.
    fn add(&self, amount: usize) -> bool {
        // Relaxed: only the sum matters, nothing else is ordered by it.
        let before = self.used.fetch_add(amount, Relaxed);
        let used = before.saturating_add(amount);
        match &self.limit {
            Limit::Fixed(limit) => used <= *limit,
            Limit::Fair(whole) => whole.add(amount) && used <= whole.available(),
        }
    }

    fn remove(&self, amount: usize) {
        self.used.fetch_sub(amount, Relaxed);
        match &self.limit {
            Limit::Fixed(_) => {}
            Limit::Fair(whole) => whole.remove(amount),
        }
    }

    /// Returns the free amount.
    fn available(&self) -> usize {
        let used = self.used.load(Relaxed);
        match &self.limit {
            Limit::Fixed(limit) => limit.saturating_sub(used),
            // Halve the difference, because each unit that the partition takes both raises its own
            // use and lowers what is free in the shared budget.
            Limit::Fair(whole) => whole.available().saturating_sub(used) / 2,
        }
    }

    /// Reserves a share if that much is available.
    pub fn take(self: &Arc<Self>, amount: usize) -> Option<BudgetShare> {
        let share = self.empty_share();
        share.grow(amount).then_some(share)
    }

    /// Reserves a share even if that exceeds the limit. This accounts for data that is already in
    /// memory, so that other requests get less.
    pub fn hold(self: &Arc<Self>, amount: usize) -> BudgetShare {
        self.add(amount);
        BudgetShare {
            budget: Arc::clone(self),
            amount: AtomicUsize::new(amount),
        }
    }

    /// Returns an empty share that can grow.
    pub fn empty_share(self: &Arc<Self>) -> BudgetShare {
        BudgetShare {
            budget: Arc::clone(self),
            amount: AtomicUsize::new(0),
        }
    }
}

/// A share of a budget. The share is released on drop.
#[derive(Debug)]
pub struct BudgetShare {
    budget: Arc<Budget>,
    amount: AtomicUsize,
}

impl BudgetShare {
    /// Reserves more of the budget. Returns `false` and reserves nothing if that much is not
    /// available.
    pub fn grow(&self, amount: usize) -> bool {
        if !self.budget.add(amount) {
            self.budget.remove(amount);
            return false;
        }
        self.amount.fetch_add(amount, Relaxed);
        true
    }
}

impl Drop for BudgetShare {
    fn drop(&mut self) {
        self.budget.remove(*self.amount.get_mut());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_more_is_given_than_there_is_and_all_comes_back() {
        let budget = Budget::new(10);
        let first = budget.take(6).unwrap();
        assert!(budget.take(5).is_none());
        assert!(first.grow(4) && !first.grow(1));
        let held = budget.hold(5);
        drop(first);
        assert!(budget.take(6).is_none());
        drop(held);
        assert!(budget.take(10).is_some());
    }

    #[test]
    fn one_among_many_leaves_as_much_as_it_takes() {
        let whole = Budget::new(10);
        let (greedy, other) = (whole.part(), whole.part());
        assert!(greedy.take(6).is_none());
        let first = greedy.take(5).unwrap();
        assert!(greedy.take(1).is_none() && other.take(3).is_none());
        let second = other.take(2).unwrap();
        assert!(whole.take(4).is_none() && whole.take(3).is_some());
        drop((first, second));
        let held = greedy.hold(11);
        assert!(other.take(1).is_none());
        drop(held);
        assert!(whole.take(10).is_some());
    }

    #[test]
    fn a_part_has_parts_that_leave_as_much_to_each_other() {
        let whole = Budget::new(16);
        let unauthenticated = whole.part();
        let (greedy, other) = (unauthenticated.part(), unauthenticated.part());
        assert!(greedy.take(5).is_none());
        let first = greedy.take(4).unwrap();
        assert!(other.take(3).is_none());
        let second = other.take(2).unwrap();
        let many: Vec<BudgetShare> = (0..16)
            .filter_map(|_| unauthenticated.part().take(1))
            .collect();
        assert!(whole.take(8).is_some(), "half is for those who are known");
        drop((first, second, many));
        assert!(whole.take(16).is_some());
    }
}
