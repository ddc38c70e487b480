//! Chooses the idle sandboxes that are stopped when memory is short.

use hearth_core::ids::MonotonicMs;

use crate::rules::sandbox::SandboxId;

/// The classes of idle sandboxes, in the order of their eviction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum EvictionTier {
    /// The function has newer code or settings.
    ReplacedCode,
    /// The account's sandboxes, idle or not, hold more than those of the average account.
    AboveShare,
    Ordinary,
    /// The sandbox is within its function's reservation.
    Reservation,
}

/// An idle sandbox of any version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EvictionCandidate {
    pub(crate) id: SandboxId,
    pub(crate) tier: EvictionTier,
    pub(crate) idle_since: MonotonicMs,
    /// The sandbox's charge.
    pub(crate) memory_mib: u64,
    /// The result of [`crate::rules::scaling::worth`].
    pub(crate) worth: u64,
}

/// Returns the idle sandboxes to stop so that `needed_mib` become free, or all if they hold less.
pub(crate) fn plan_eviction(
    mut candidates: Vec<EvictionCandidate>,
    mut needed_mib: u64,
) -> Vec<EvictionCandidate> {
    candidates.sort_by_key(|one| (one.tier, one.worth, one.idle_since, one.id));
    candidates.retain(|one| {
        let is_needed = needed_mib > 0;
        needed_mib = needed_mib.saturating_sub(one.memory_mib);
        is_needed
    });
    candidates
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn eviction_goes_by_tier_worth_and_age_until_there_is_room() {
        let all = [
            (6, EvictionTier::Reservation, 0, 0),
            (5, EvictionTier::Ordinary, 8, 0),
            (4, EvictionTier::Ordinary, 7, 20),
            (3, EvictionTier::Ordinary, 7, 10),
            (2, EvictionTier::AboveShare, 9, 30),
            (1, EvictionTier::ReplacedCode, 99, 40),
        ]
        .map(|(id, tier, worth, since)| EvictionCandidate {
            id: SandboxId(id),
            tier,
            idle_since: MonotonicMs(since),
            memory_mib: 100,
            worth,
        });
        for (needed_mib, count) in [(0, 0), (100, 1), (101, 2), (500, 5), (999, 6)] {
            let plan = plan_eviction(all.to_vec(), needed_mib);
            assert!(plan.iter().map(|one| one.id.0).eq(1..=count), "{plan:?}");
        }
    }
}
