//! Chooses the sandboxes that are stopped when memory is short.

use std::cmp::Reverse;

use hearth_core::ids::MonotonicMs;

use crate::rules::sandbox::SandboxId;

/// The assumed rate at which one CPU can fill new pages, in MB per millisecond.
const GROWTH_PER_CPU: u64 = 4;

/// The classes of idle sandboxes, in the order of their eviction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum EvictionTier {
    /// The function has newer code or settings.
    ReplacedCode,
    /// The account's idle sandboxes hold more than those of the average account.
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
    needed_mib: u64,
) -> Vec<EvictionCandidate> {
    candidates.sort_by_key(|one| (one.tier, one.worth, one.idle_since, one.id));
    take_enough(candidates, needed_mib, |one| one.memory_mib)
}

/// A sandbox that is in its init phase or in an invocation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RunningSandbox {
    pub(crate) id: SandboxId,
    pub(crate) used_mib: u64,
    /// The use above its estimate. Provisioned concurrency has none, as its estimate is its limit.
    pub(crate) excess_mib: u64,
    /// Whether its function is within its reservation.
    pub(crate) is_reserved: bool,
}

/// Returns the running sandboxes to terminate so that `needed_mib` become free: those furthest above
/// their estimates, and reserved ones last. A sandbox within its estimate is never terminated.
pub(crate) fn plan_termination(
    mut running: Vec<RunningSandbox>,
    needed_mib: u64,
) -> Vec<RunningSandbox> {
    running.retain(|one| one.excess_mib > 0);
    running.sort_by_key(|one| (one.is_reserved, Reverse(one.excess_mib), one.id));
    take_enough(running, needed_mib, |one| one.used_mib)
}

fn take_enough<T>(mut sorted: Vec<T>, mut needed_mib: u64, size: impl Fn(&T) -> u64) -> Vec<T> {
    sorted.retain(|one| {
        let is_needed = needed_mib > 0;
        needed_mib = needed_mib.saturating_sub(size(one));
        is_needed
    });
    sorted
}

/// Returns the time until the next measurement of an overcommitted worker: the time in which its
/// sandboxes could fill `unused_mib`.
pub(crate) fn check_interval_ms(unused_mib: u64, cpus: u64) -> u64 {
    (unused_mib / (GROWTH_PER_CPU * cpus)).clamp(10, 1_000)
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

    #[test]
    fn only_sandboxes_above_their_estimates_are_terminated() {
        let all = [
            (4, 900, 0, false),
            (3, 800, 700, true),
            (2, 500, 10, false),
            (1, 200, 100, false),
        ]
        .map(|(id, used_mib, excess_mib, is_reserved)| RunningSandbox {
            id: SandboxId(id),
            used_mib,
            excess_mib,
            is_reserved,
        });
        for (needed_mib, count) in [(0, 0), (200, 1), (201, 2), (9_999, 3)] {
            let plan = plan_termination(all.to_vec(), needed_mib);
            assert!(plan.iter().map(|one| one.id.0).eq(1..=count), "{plan:?}");
        }
    }
}
