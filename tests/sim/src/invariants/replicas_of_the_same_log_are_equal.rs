//! Two controllers that have applied the log up to the same entry hold the same state.

use std::collections::BTreeMap;

use crate::ledger::Observations;

/// The state after each applied index of the log: its hash, and the first controller that reported
/// the hash.
pub type StateHashByIndex = BTreeMap<u64, (u64, String)>;

/// Checks a replica that has applied more entries.
pub fn on_applied(
    seen: &mut Observations,
    replica: &str,
    applied: u64,
    hash: u64,
    known: &mut StateHashByIndex,
    at_ms: u64,
) {
    let (first, by) = known
        .entry(applied)
        .or_insert_with(|| (hash, replica.to_owned()));
    if *first != hash {
        let detail = format!("{replica} and {by} differ at entry {applied}");
        seen.violate("replicas of the same log are equal", at_ms, &detail);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_difference_is_a_violation() {
        let mut seen = Observations::default();
        let mut known = StateHashByIndex::new();
        on_applied(&mut seen, "c1", 5, 1, &mut known, 0);
        on_applied(&mut seen, "c2", 5, 1, &mut known, 0);
        on_applied(&mut seen, "c2", 6, 2, &mut known, 0);
        assert!(seen.broken.violations.is_empty());
        on_applied(&mut seen, "c1", 6, 3, &mut known, 0);
        assert_eq!(seen.broken.violations.len(), 1);
    }
}
