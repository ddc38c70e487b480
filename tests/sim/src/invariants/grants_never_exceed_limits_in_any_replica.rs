//! Invariant: in every controller's copy of the state, the permits granted from a concurrency pool
//! sum to at most its limit. After a limit is lowered the sum may exceed it, but must then only
//! decrease. The same holds for a pool together with the pools carved out of it (provisioned
//! concurrency).
//!
//! A controller that catches up applies many log entries between two checks, in which a limit may
//! have been raised, used and lowered again. In that case the check uses the highest limit that any
//! controller had in between.

use std::collections::BTreeMap;

use crate::ledger::Observations;

/// The state of one replica at its last check: the index of the last applied log entry, and each
/// pool's sum of grants and limit. It is reset when the replica restarts.
#[derive(Clone, Debug, Default)]
pub struct ReplicaSnapshot {
    applied: u64,
    pools: BTreeMap<String, (u64, u64)>,
}

/// A pool in a replica: its name, the sum of its grants, its limit.
pub type PoolGrants = (String, u64, u64);

/// The limits that any replica has reported for each pool, by the index of the applied log entry.
#[derive(Clone, Debug, Default)]
pub struct PoolLimitHistory(BTreeMap<String, BTreeMap<u64, u64>>);

impl PoolLimitHistory {
    fn note(&mut self, pool: &str, applied: u64, limit: u64) {
        let of_pool = self.0.entry(pool.to_owned()).or_default();
        of_pool.insert(applied, limit);
    }

    /// Returns the highest limit that a pool had from log index `from` to log index `to`, both
    /// included.
    fn highest(&self, pool: &str, from: u64, to: u64) -> u64 {
        let known = self.0.get(pool).into_iter();
        let limits = known.flat_map(|of_pool| of_pool.range(from..=to));
        limits.map(|(_, limit)| *limit).max().unwrap_or(0)
    }
}

/// Checks a replica that has applied more entries.
pub fn on_applied(
    seen: &mut Observations,
    replica: &str,
    applied: u64,
    pools: &[PoolGrants],
    last: &mut ReplicaSnapshot,
    limits: &mut PoolLimitHistory,
    at_ms: u64,
) {
    let from = last.applied;
    let is_next = from + 1 == applied;
    last.applied = applied;
    for (name, sum, limit) in pools {
        limits.note(name, applied, *limit);
        let Some((before, _)) = last.pools.insert(name.clone(), (*sum, *limit)) else {
            continue;
        };
        let allowed = if is_next {
            *limit
        } else {
            limits.highest(name, from, applied)
        };
        if *sum > before && *sum > allowed {
            let detail = format!(
                "{name} in {replica}: {sum} granted of {allowed}, was {before}, entries {from} to {applied}"
            );
            seen.violate("grants never exceed limits in any replica", at_ms, &detail);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Default)]
    struct CheckHarness {
        seen: Observations,
        replicas: BTreeMap<&'static str, ReplicaSnapshot>,
        limits: PoolLimitHistory,
    }

    impl CheckHarness {
        /// Returns the number of violations after this check.
        fn at(&mut self, replica: &'static str, applied: u64, sum: u64, limit: u64) -> usize {
            let pool = [("p".to_owned(), sum, limit)];
            let last = self.replicas.entry(replica).or_default();
            let limits = &mut self.limits;
            on_applied(&mut self.seen, replica, applied, &pool, last, limits, 0);
            self.seen.broken.violations.len()
        }
    }

    #[test]
    fn a_sum_above_a_lowered_limit_may_only_fall() {
        let mut checks = CheckHarness::default();
        for (index, (sum, limit)) in (1..).zip([(5, 5), (5, 2), (3, 2)]) {
            assert_eq!(checks.at("c1", index, sum, limit), 0);
        }
        assert_eq!(checks.at("c1", 4, 4, 2), 1);
    }

    #[test]
    fn of_many_entries_the_highest_limit_on_the_way_counts() {
        let mut checks = CheckHarness::default();
        checks.at("c1", 10, 1, 1);
        for (applied, sum, limit) in [(10, 1, 1), (11, 1, 3), (12, 2, 3), (13, 2, 1)] {
            assert_eq!(checks.at("c2", applied, sum, limit), 0);
        }
        assert_eq!(checks.at("c1", 13, 2, 1), 0, "raised, used and lowered");
        assert_eq!(checks.at("c1", 15, 3, 1), 1, "not raised on the way");
    }
}
