//! Invariant: under any fault, the number of events running in a function's sandboxes never exceeds
//! its reserved concurrency. The number is checked whenever an event enters a sandbox.
//!
//! A lowered limit is enforced only once the permits above it have had time to drain. For an
//! unresponsive worker, that takes its lease, the safety margin and the function's timeout.

use crate::ledger::{AccountFunction, Observations, ValueWrite};

/// The maximum time for which permits above a lowered limit may still be used, in milliseconds. It
/// covers a worker's lease, the safety margin, the function's timeout, a leader election, message
/// latency and clock drift.
pub const DRAIN_MS: u64 = 15_000;

/// Returns the highest limit that may be in force.
fn highest(limits: &[ValueWrite], now_ms: u64) -> Option<u64> {
    // Find the last limit that has certainly been in force for the whole drain time. That limit and
    // all later writes are candidates.
    let drained = |w: &ValueWrite| w.acked_ms.is_some_and(|at| at + DRAIN_MS < now_ms);
    let from = limits.iter().rposition(drained).unwrap_or(0);
    // An earlier write without a response is a candidate too, because it may have been applied
    // after that limit.
    let open = limits[..from].iter().filter(|w| w.acked_ms.is_none());
    let possible = limits[from..].iter().chain(open);
    possible.map(|w| w.value).max()
}

/// Checks the limit when an event of the function has entered a sandbox.
pub fn on_enter(seen: &mut Observations, key: &AccountFunction, at_ms: u64) {
    let limits = seen.limits.get(key).map_or(&[][..], Vec::as_slice);
    let Some(limit) = highest(limits, at_ms) else {
        return;
    };
    let count = seen.count(key);
    if u64::try_from(count).unwrap_or(u64::MAX) > limit {
        let where_ = seen.running.values().filter(|r| r.function == *key);
        let where_: Vec<_> = where_
            .map(|r| format!("{}@{}", r.sandbox, r.since_ms))
            .collect();
        let detail = format!("{key:?} has {count} of {limit}: {}", where_.join(" "));
        seen.violate("in flight is never above a reserved limit", at_ms, &detail);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(value: u64, began_ms: u64, acked_ms: Option<u64>) -> ValueWrite {
        ValueWrite {
            value,
            also: None,
            began_ms,
            acked_ms,
        }
    }

    #[test]
    fn a_lowered_limit_counts_when_permits_have_drained() {
        let limits = [written(5, 0, Some(0)), written(2, 1_000, Some(1_100))];
        assert_eq!(highest(&limits, 1_200), Some(5));
        assert_eq!(highest(&limits, 1_101 + DRAIN_MS), Some(2));
        assert_eq!(highest(&[], 5), None);
    }

    #[test]
    fn a_write_of_unknown_outcome_may_be_in_force() {
        let limits = [
            written(1, 0, Some(0)),
            written(9, 10, None),
            written(2, 20, Some(30)),
        ];
        assert_eq!(highest(&limits, 100 * DRAIN_MS), Some(9));
    }
}
