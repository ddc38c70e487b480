//! Invariant: once all faults have ended and the cluster is idle, every concurrency limit can be
//! used in full, and not exceeded. So no permit is lost or granted twice through a crash, a worker
//! that left, or a race between two messages.

use crate::ledger::{AccountFunction, Observations};

/// Checks the peak concurrency that a function reached while it got more invocations than its limit
/// allows. The peak must be in `least..=max`.
pub fn check(seen: &mut Observations, key: &AccountFunction, least: u64, max: u64, at_ms: u64) {
    let peak = seen.peaks.get(key).copied().unwrap_or(0);
    let peak = u64::try_from(peak).unwrap_or(u64::MAX);
    if peak < least {
        let detail = format!("{key:?} used {peak} of {least}");
        seen.violate("no permit is leaked", at_ms, &detail);
    }
    if peak > max {
        let detail = format!("{key:?} used {peak} of {max}");
        seen.violate("a healed cluster keeps limits", at_ms, &detail);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn less_and_more_than_the_limit_are_violations() {
        let mut seen = Observations::default();
        let key = ("a".to_owned(), "f".to_owned());
        seen.peaks.insert(key.clone(), 3);
        check(&mut seen, &key, 3, 3, 0);
        assert!(seen.broken.violations.is_empty());
        check(&mut seen, &key, 4, 4, 0);
        assert_eq!(seen.broken.violations.len(), 1);
        check(&mut seen, &key, 1, 2, 0);
        assert_eq!(seen.broken.violations.len(), 2);
    }
}
