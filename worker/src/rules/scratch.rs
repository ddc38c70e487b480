//! The accounts' shares of the disk for `/tmp` (docs/internals/adr/0068).
//!
//! The images are sparse, so together they can be larger than the disk. An account may use a
//! multiple of the space that remains available. [`super::scratch_ceiling`] bounds their sum.

use std::collections::BTreeMap;

use hearth_core::ids::AccountId;
use hearth_core::share::Share;
use hearth_node::disk::DiskSpace;

/// An account may always use the disk's reserve divided by this number.
const GUARANTEED_DIVISOR: u64 = 256;
/// The bytes that one CPU is assumed to write into the page cache in a millisecond, at most.
const WRITE_BYTES_PER_MS: u64 = 2 << 20;
const CHECK_MIN_MS: u64 = 10;
const CHECK_MAX_MS: u64 = 10_000;

/// The `/tmp` of one sandbox.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ScratchUser<'a> {
    pub(crate) account: &'a AccountId,
    pub(crate) used_bytes: u64,
    /// Whether the sandbox runs no invocation, so that no caller notices its termination.
    pub(crate) is_idle: bool,
}

/// The result of one check.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ScratchPlan {
    /// The indices of the sandboxes to terminate.
    pub(crate) victims: Vec<usize>,
    /// The time before which no account can exceed its share.
    pub(crate) next_check_ms: u64,
}

/// Chooses sandboxes of the largest accounts until each account is within its share: idle ones
/// first, and of those the largest. `space` must not count pending writes as free.
pub(crate) fn plan(users: &[ScratchUser<'_>], mut space: DiskSpace, cpus: u64) -> ScratchPlan {
    let mut accounts = BTreeMap::new();
    for user in users {
        *accounts.entry(user.account).or_insert(0) += user.used_bytes;
    }
    let mut candidates: Vec<usize> = (0..users.len()).collect();
    candidates.retain(|index| users[*index].used_bytes > 0);
    candidates.sort_by_key(|index| (users[*index].is_idle, users[*index].used_bytes));
    let mut victims = Vec::new();
    loop {
        let guaranteed_bytes = space.reserve_bytes() / GUARANTEED_DIVISOR;
        let free_bytes = space.available_bytes();
        let share_bytes = guaranteed_bytes.max(Share::FOUR_FIFTHS.limit(free_bytes));
        let largest = accounts.iter_mut().max_by_key(|(_, used)| **used);
        let largest_bytes = largest.as_ref().map_or(0, |(_, used)| **used);
        if largest_bytes > share_bytes
            && let Some((account, used_bytes)) = largest
            && let Some(at) = candidates
                .iter()
                .rposition(|one| users[*one].account == *account)
        {
            let victim = candidates.remove(at);
            *used_bytes -= users[victim].used_bytes;
            space.free_bytes += users[victim].used_bytes;
            victims.push(victim);
            continue;
        }
        let headroom_bytes = Share::FOUR_FIFTHS
            .headroom(largest_bytes, free_bytes)
            .max(guaranteed_bytes.saturating_sub(largest_bytes));
        let next_check_ms = headroom_bytes / (WRITE_BYTES_PER_MS * cpus.max(1));
        return ScratchPlan {
            victims,
            next_check_ms: next_check_ms.clamp(CHECK_MIN_MS, CHECK_MAX_MS),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Plans for a disk of 10 GiB with a reserve of 512 MiB. Sandboxes are `(account, MiB, is_idle)`.
    fn plan_for(sandboxes: &[(usize, u64, bool)], available_mib: u64) -> ScratchPlan {
        let accounts: [AccountId; 2] =
            ["111111111111", "222222222222"].map(|id| id.parse().unwrap());
        let users = sandboxes
            .iter()
            .map(|&(account, mib, is_idle)| ScratchUser {
                account: &accounts[account],
                used_bytes: mib << 20,
                is_idle,
            });
        let space = DiskSpace {
            total_bytes: 10 << 30,
            free_bytes: (512 + available_mib) << 20,
        };
        plan(&users.collect::<Vec<_>>(), space, 2)
    }

    #[test]
    fn an_account_may_use_four_fifths_and_its_neighbour_is_not_the_victim() {
        assert_eq!(
            plan_for(&[(0, 400, false), (1, 50, true)], 100).victims,
            [0; 0]
        );
        assert_eq!(
            plan_for(&[(0, 401, false), (1, 50, true)], 100).victims,
            [0]
        );
    }

    #[test]
    fn idle_sandboxes_go_first_and_only_as_many_as_are_needed() {
        let sandboxes = [(0, 400, false), (0, 10, true), (0, 30, true), (0, 0, true)];
        assert_eq!(plan_for(&sandboxes, 100).victims, [2]);
        assert_eq!(plan_for(&sandboxes, 0).victims, [2, 1, 0]);
    }

    #[test]
    fn small_files_are_allowed_on_a_full_disk() {
        assert_eq!(plan_for(&[(0, 2, false), (1, 2, false)], 0).victims, [0; 0]);
    }

    #[test]
    fn checks_are_frequent_only_near_a_share() {
        assert_eq!(plan_for(&[], 5_000).next_check_ms, 1_000);
        assert_eq!(
            plan_for(&[(0, 400, false)], 100).next_check_ms,
            CHECK_MIN_MS
        );
    }
}
