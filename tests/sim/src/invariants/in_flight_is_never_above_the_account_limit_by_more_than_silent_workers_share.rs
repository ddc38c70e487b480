//! Invariant: an account's running unreserved events never exceed its unreserved concurrency limit
//! plus the shares that were taken from unresponsive workers. The excess is allowed because a
//! partitioned worker keeps using its share (static stability), while the controllers may give the
//! same share to other workers.

use std::collections::{BTreeMap, BTreeSet};

use crate::ledger::{AccountFunction, Observations};

/// The committed state of an account's unreserved pool.
#[derive(Clone, Debug, Default)]
pub struct CommittedPool {
    pub limit: u64,
    /// Each worker's share, by its host.
    pub shares: BTreeMap<String, u64>,
}

/// The part of an account's unreserved pool that may be in use.
#[derive(Clone, Debug, Default)]
pub struct AllowedUsage {
    /// The highest unreserved limit so far. The limit changes in small steps, whenever the reserved
    /// concurrency of a function changes.
    limit: u64,
    now: BTreeMap<String, u64>,
    /// The highest share that each worker was granted since it was last in contact with the
    /// controllers.
    known: BTreeMap<String, u64>,
}

impl AllowedUsage {
    /// Adds a new committed state. `silent` has the hosts of workers that may not know the new
    /// state.
    pub fn on_committed(&mut self, committed: &CommittedPool, silent: &BTreeSet<String>) {
        self.limit = self.limit.max(committed.limit);
        self.now.clone_from(&committed.shares);
        self.known.retain(|host, _| silent.contains(host));
        for (host, share) in &committed.shares {
            let known = self.known.entry(host.clone()).or_default();
            *known = share.max(known).to_owned();
        }
    }

    fn most(&self) -> u64 {
        let now = |host| self.now.get(host).copied().unwrap_or(0);
        let lost = self
            .known
            .iter()
            .map(|(host, known)| known.saturating_sub(now(host)));
        self.limit + lost.sum::<u64>()
    }
}

/// Checks one account. `reserved` has its functions with a pool of their own.
pub fn check(
    seen: &mut Observations,
    account: &str,
    reserved: &BTreeSet<AccountFunction>,
    allowed: &AllowedUsage,
    at_ms: u64,
) {
    let running = seen.running.values();
    let count = running
        .filter(|r| r.function.0 == account && !reserved.contains(&r.function))
        .count();
    let max = allowed.most();
    if u64::try_from(count).unwrap_or(u64::MAX) > max {
        let detail = format!("{account} has {count} of {max}: {allowed:?}");
        let promise =
            "in flight is never above the account limit by more than silent workers' share";
        seen.violate(promise, at_ms, &detail);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ledger::RunningEvent;

    fn committed(w1: u64, w2: u64) -> CommittedPool {
        let shares = [("w1".to_owned(), w1), ("w2".to_owned(), w2)];
        CommittedPool {
            limit: 5,
            shares: shares.into(),
        }
    }

    #[test]
    fn the_lost_share_of_a_silent_worker_is_allowed_in_addition() {
        let mut allowed = AllowedUsage::default();
        let silent = BTreeSet::from(["w2".to_owned()]);
        allowed.on_committed(&committed(2, 3), &BTreeSet::new());
        assert_eq!(allowed.most(), 5);
        allowed.on_committed(&committed(4, 1), &silent);
        assert_eq!(allowed.most(), 7);
        allowed.on_committed(&committed(4, 1), &BTreeSet::new());
        assert_eq!(allowed.most(), 5, "it was heard");
    }

    #[test]
    fn more_than_that_is_noticed() {
        let mut seen = Observations::default();
        let mut allowed = AllowedUsage::default();
        allowed.on_committed(&committed(2, 3), &BTreeSet::new());
        for (i, is_good) in [true, true, true, true, true, false]
            .into_iter()
            .enumerate()
        {
            seen.enter(RunningEvent {
                filled: None,
                worker: "w1".into(),
                sandbox: format!("w1/{i}"),
                function: ("a".into(), "u".into()),
                since_ms: 0,
            });
            check(&mut seen, "a", &BTreeSet::new(), &allowed, 0);
            assert_eq!(seen.broken.violations.is_empty(), is_good);
        }
    }
}
