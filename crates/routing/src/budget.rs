//! A limit on a resource that is held temporarily, such as requests in flight or bytes of bodies. A
//! reservation succeeds or fails at once and never waits, so one atomic counter is enough and the
//! hot path takes no lock.

use std::hash::Hash;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};

use hearth_core::ids::AccountId;
use hearth_core::share::Share;

use crate::sharded::ShardedMap;

/// An account's share of a budget.
const ACCOUNT_SHARE: Share = Share::NEARLY_ALL;
/// The share of the requests of an address that have no account yet.
const ADDRESS_SHARE: Share = Share::FOUR_FIFTHS;
/// The number of accounts or addresses from which the counters of idle ones are removed.
const COUNTERS_MAX: usize = 10_000;

/// Returns the address that a client's use counts for. One IPv6 client usually has a whole /64.
pub fn client_address(ip: IpAddr) -> IpAddr {
    match ip.to_canonical() {
        IpAddr::V6(ip) => IpAddr::V6(Ipv6Addr::from_bits(ip.to_bits() & (u128::MAX << 64))),
        ip @ IpAddr::V4(_) => ip,
    }
}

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
    /// The limit of one request: that of `parent`, and its account's share once that is known.
    Request {
        parent: Arc<Budget>,
        shares: Arc<AccountShares>,
        account: OnceLock<Arc<AtomicUsize>>,
        address: OnceLock<AddressCharge>,
    },
}

/// The amount that a request without an account counts for its client's address.
#[derive(Debug)]
struct AddressCharge {
    counter: Arc<AtomicUsize>,
    amount: AtomicUsize,
}

impl AddressCharge {
    /// Adds an amount that `whole` already counts. Returns whether the address is within its share.
    fn add(&self, amount: usize, whole: &Budget) -> bool {
        let before = self.counter.fetch_add(amount, Relaxed);
        self.amount.fetch_add(amount, Relaxed);
        whole.allows(ADDRESS_SHARE, before.saturating_add(amount))
    }

    /// Releases up to `amount`.
    fn release(&self, amount: usize) {
        let less = |held: usize| Some(held.saturating_sub(amount));
        let (Ok(held) | Err(held)) = self.amount.try_update(Relaxed, Relaxed, less);
        self.counter.fetch_sub(held.min(amount), Relaxed);
    }
}

impl Drop for AddressCharge {
    fn drop(&mut self) {
        self.release(usize::MAX);
    }
}

/// Returns the counter of an account or an address. Only its first request takes a lock.
fn counter<K: Clone + Eq + Hash>(
    counters: &ShardedMap<K, Arc<AtomicUsize>>,
    key: &K,
) -> Arc<AtomicUsize> {
    counters.get(key).unwrap_or_else(|| {
        if counters.len() >= COUNTERS_MAX {
            counters.retain(|_, used| used.load(Relaxed) > 0);
        }
        counters.get_or_insert_with(key, Arc::default)
    })
}

/// The amounts that accounts use of a shared budget. No account can exhaust the budget.
#[derive(Debug)]
pub struct AccountShares {
    whole: Arc<Budget>,
    used: ShardedMap<AccountId, Arc<AtomicUsize>>,
    /// The amounts of requests whose account is not known yet.
    by_address: ShardedMap<IpAddr, Arc<AtomicUsize>>,
}

impl AccountShares {
    /// Creates the shares of a budget.
    pub fn new(whole: &Arc<Budget>) -> Arc<Self> {
        Arc::new(Self {
            whole: Arc::clone(whole),
            used: ShardedMap::default(),
            by_address: ShardedMap::default(),
        })
    }

    /// Creates the budget of one request. `parent` is the shared budget or a partition of it. The
    /// request counts for an account after [`Budget::assign`].
    pub fn for_request(self: &Arc<Self>, parent: &Arc<Budget>) -> Arc<Budget> {
        Arc::new(Budget {
            limit: Limit::Request {
                parent: Arc::clone(parent),
                shares: Arc::clone(self),
                account: OnceLock::new(),
                address: OnceLock::new(),
            },
            used: AtomicUsize::new(0),
        })
    }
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

    /// Counts later reservations of a request's budget for an account. Only the first call has an
    /// effect, and none on other budgets.
    pub fn assign(&self, owner: &AccountId) {
        if let Limit::Request {
            shares,
            account,
            address,
            ..
        } = &self.limit
        {
            account.get_or_init(|| counter(&shares.used, owner));
            if let Some(address) = address.get() {
                address.release(usize::MAX);
            }
        }
    }

    /// Counts all reservations of a request's budget for its client's address, until it has an
    /// account. Returns `false` if that exceeds the address's share. Later calls have no effect.
    pub fn assign_address(&self, ip: IpAddr) -> bool {
        match &self.limit {
            Limit::Request {
                shares,
                account,
                address,
                ..
            } if account.get().is_none() && address.get().is_none() => {
                let address = address.get_or_init(|| AddressCharge {
                    counter: counter(&shares.by_address, &client_address(ip)),
                    amount: AtomicUsize::new(0),
                });
                address.add(self.used.load(Relaxed), &shares.whole)
            }
            Limit::Request { .. } | Limit::Fixed(_) | Limit::Fair(_) => true,
        }
    }

    /// Returns the counter of the assigned account, and the budget that the accounts share.
    fn account(&self) -> Option<(&AtomicUsize, &Self)> {
        match &self.limit {
            Limit::Request {
                shares, account, ..
            } => Some((&**account.get()?, &*shares.whole)),
            Limit::Fixed(_) | Limit::Fair(_) => None,
        }
    }

    /// Adds the amount to the counter. Returns whether that much was available.
    fn add(&self, amount: usize) -> bool {
        // Relaxed: only the sum matters, nothing else is ordered by it.
        let before = self.used.fetch_add(amount, Relaxed);
        let used = before.saturating_add(amount);
        match &self.limit {
            Limit::Fixed(limit) => used <= *limit,
            Limit::Fair(whole) => whole.add(amount) && whole.allows(Share::HALF, used),
            Limit::Request {
                parent,
                shares,
                account,
                address,
            } => {
                let is_available = parent.add(amount);
                let address = address.get().filter(|_| account.get().is_none());
                address.is_none_or(|address| address.add(amount, &shares.whole)) && is_available
            }
        }
    }

    fn remove(&self, amount: usize) {
        self.used.fetch_sub(amount, Relaxed);
        match &self.limit {
            Limit::Fixed(_) => {}
            Limit::Fair(parent) => parent.remove(amount),
            Limit::Request {
                parent, address, ..
            } => {
                parent.remove(amount);
                if let Some(address) = address.get() {
                    address.release(amount);
                }
            }
        }
    }

    /// Whether a holder with this share may have `held`, which this budget already counts.
    fn allows(&self, share: Share, held: usize) -> bool {
        share.required_free(held as u64) <= self.available() as u64
    }

    /// Returns the free amount.
    fn available(&self) -> usize {
        let used = self.used.load(Relaxed);
        match &self.limit {
            Limit::Fixed(limit) => limit.saturating_sub(used),
            Limit::Fair(whole) => {
                let headroom = Share::HALF.headroom(used as u64, whole.available() as u64);
                usize::try_from(headroom).unwrap_or(usize::MAX)
            }
            Limit::Request { parent, .. } => parent.available(),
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
        let share = self.empty_share();
        share.amount.store(amount, Relaxed);
        share.charge_account(amount, true);
        share
    }

    /// Returns an empty share that can grow.
    pub fn empty_share(self: &Arc<Self>) -> BudgetShare {
        BudgetShare {
            budget: Arc::clone(self),
            amount: AtomicUsize::new(0),
            charged: AtomicUsize::new(0),
        }
    }
}

/// A share of a budget. The share is released on drop.
#[derive(Debug)]
pub struct BudgetShare {
    budget: Arc<Budget>,
    amount: AtomicUsize,
    /// The part of `amount` that counts for the budget's account.
    charged: AtomicUsize,
}

impl BudgetShare {
    /// Returns the budget of this share.
    pub fn budget(&self) -> &Arc<Budget> {
        &self.budget
    }

    /// Reserves more of the budget. Returns `false` and reserves nothing if that much is not
    /// available.
    pub fn grow(&self, amount: usize) -> bool {
        if !(self.budget.add(amount) && self.charge_account(amount, false)) {
            self.budget.remove(amount);
            return false;
        }
        self.amount.fetch_add(amount, Relaxed);
        true
    }

    /// Assigns the budget to an account, and counts this share for it. Returns `false` if that would
    /// exceed the account's share.
    pub fn assign(&self, account: &AccountId) -> bool {
        self.budget.assign(account);
        let (amount, charged) = (self.amount.load(Relaxed), self.charged.load(Relaxed));
        self.charge_account(amount.saturating_sub(charged), false)
    }

    /// Whether [`Self::assign`] has failed, so that this share is held beyond its account's limit.
    pub fn is_rejected(&self) -> bool {
        self.budget.account().is_some() && self.charged.load(Relaxed) < self.amount.load(Relaxed)
    }

    /// Counts an amount for the budget's account, if it has one. The shared budget already counts the
    /// amount. Returns whether it was accepted.
    fn charge_account(&self, amount: usize, may_exceed: bool) -> bool {
        let Some((counter, whole)) = self.budget.account() else {
            return true;
        };
        let used = counter.fetch_add(amount, Relaxed).saturating_add(amount);
        if !may_exceed && !whole.allows(ACCOUNT_SHARE, used) {
            counter.fetch_sub(amount, Relaxed);
            return false;
        }
        self.charged.fetch_add(amount, Relaxed);
        true
    }
}

impl Drop for BudgetShare {
    fn drop(&mut self) {
        self.budget.remove(*self.amount.get_mut());
        if let Some((counter, _)) = self.budget.account() {
            counter.fetch_sub(*self.charged.get_mut(), Relaxed);
        }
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
    fn an_account_can_use_most_of_a_budget_but_leaves_room_for_others() {
        let whole = Budget::new(1_700);
        let shares = AccountShares::new(&whole);
        let admit = |account: &str| {
            let slot = shares.for_request(&whole).take(1)?;
            slot.assign(&account.parse().unwrap()).then_some(slot)
        };
        let fill = |account: &str| (0..2_000).map_while(|_| admit(account)).collect::<Vec<_>>();
        let noisy = fill("111111111111");
        assert_eq!(noisy.len(), 1_600);
        let quiet = fill("222222222222");
        assert_eq!(quiet.len(), 95);
        assert!(admit("111111111111").is_none() && admit("333333333333").is_some());
        drop((noisy, quiet));
        assert_eq!(fill("111111111111").len(), 1_600);
    }

    #[test]
    fn an_account_is_charged_for_all_its_connections_from_the_assignment_on() {
        let whole = Budget::new(1_700);
        let shares = AccountShares::new(&whole);
        let account: AccountId = "111111111111".parse().unwrap();
        let [first, second] = [(); 2].map(|()| shares.for_request(&whole.part()));
        let early = first.take(10).unwrap();
        first.assign(&account);
        second.assign(&account);
        assert!(early.grow(5));
        let response = first.hold(1_580);
        assert!(second.take(20).is_none() && whole.part().take(20).is_some());
        assert_eq!(counter(&shares.used, &account).load(Relaxed), 1_585);
        drop((early, response));
        assert_eq!(counter(&shares.used, &account).load(Relaxed), 0);
        assert!(whole.take(1_700).is_some());
    }

    #[test]
    fn a_share_knows_that_it_was_rejected() {
        let whole = Budget::new(100);
        let shares = AccountShares::new(&whole);
        let account: AccountId = "111111111111".parse().unwrap();
        let [fits, exceeds] =
            [1, 98].map(|amount| shares.for_request(&whole).take(amount).unwrap());
        assert!(!exceeds.is_rejected());
        assert!(fits.assign(&account) && !exceeds.assign(&account));
        assert!(!fits.is_rejected() && exceeds.is_rejected());
    }

    #[test]
    fn requests_count_for_their_address_until_they_have_an_account() {
        let whole = Budget::new(1_000);
        let shares = AccountShares::new(&whole);
        let admit = |ip: &str| {
            let slot = shares.for_request(&whole).take(1)?;
            let fits = slot.budget().assign_address(ip.parse().unwrap());
            fits.then_some(slot)
        };
        let fill = |ip: &str| (0..2_000).map_while(|_| admit(ip)).collect::<Vec<_>>();
        let red = fill("2001:db8::1");
        assert_eq!(red.len(), 800);
        assert!(admit("2001:db8::2").is_none() && !red[0].grow(1));
        assert!(admit("2001:db8:1::1").is_some());
        let account: AccountId = "111111111111".parse().unwrap();
        assert!(red[0].assign(&account) && red[0].grow(1));
        assert!(red[1..10].iter().all(|slot| slot.assign(&account)));
        assert!(admit("2001:db8::2").is_some());
        drop(red);
        assert_eq!(fill("2001:db8::1").len(), 800);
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
