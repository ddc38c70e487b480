//! Decides whether a sandbox may run. Idle sandboxes do not count here, as they can be evicted.
//!
//! Fair shares need no list of tenants. The more an owner has, the more it must leave free, so a
//! newcomer finds room at once (dynamic thresholds, Choudhury and Hahne 1998). If the newcomer needs
//! more, a ceiling makes the largest owners shrink as their invocations complete.

use hearth_core::limits::MEMORY_MIN_MIB;

use super::MemoryPolicy;

/// An account leaves free this fraction of what it has. Its function and an event add their own.
const ACCOUNT_DIVISOR: u64 = 16;
const FUNCTION_DIVISOR: u64 = 12;
/// The fraction for events. It applies to the memory of all running sandboxes.
const EVENT_DIVISOR: u64 = 10;

/// The purpose for which a sandbox is admitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AdmissionClass {
    /// A client waits for the response.
    Synchronous,
    /// An event or a batch from a source, which can wait in its queue.
    Asynchronous,
    /// Provisioned concurrency. It is charged its limit, and admitted whatever its account's share is.
    Provisioned,
}

impl AdmissionClass {
    pub(crate) fn on_demand(is_async: bool) -> Self {
        if is_async {
            Self::Asynchronous
        } else {
            Self::Synchronous
        }
    }
}

/// The memory of a worker, without the sandbox that is to be admitted.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct WorkerUsage {
    pub(crate) total_mib: u64,
    /// The result of [`MemoryPolicy::credit_mib`].
    pub(crate) credit_mib: u64,
    /// The estimates of the running sandboxes.
    pub(crate) admitted_mib: u64,
    /// The use of running sandboxes above their estimates.
    pub(crate) excess_mib: u64,
    /// The memory that paused sandboxes wait for.
    pub(crate) held_mib: u64,
    /// The number of other accounts with running sandboxes.
    pub(crate) other_accounts: u64,
    /// The unused parts of the reservations of other functions.
    pub(crate) reserved_mib: u64,
}

/// The charges of the running sandboxes of a function and its account, with their excess use.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct OwnerUsage {
    /// The sandboxes of all classes.
    pub(crate) account_mib: u64,
    pub(crate) account_excess_mib: u64,
    /// The on-demand sandboxes beyond the function's reservation.
    pub(crate) function_mib: u64,
    /// The unused part of the function's reservation.
    pub(crate) reserved_mib: u64,
    /// The current results of [`fair_ceiling`].
    pub(crate) account_ceiling_mib: Option<u64>,
    pub(crate) function_ceiling_mib: Option<u64>,
}

/// Returns the memory that is lacking to run a sandbox with an estimate of `mib`. 0 admits it.
pub(crate) fn shortage(
    worker: WorkerUsage,
    owner: OwnerUsage,
    mib: u64,
    class: AdmissionClass,
) -> u64 {
    let lacking = |more_mib: u64| (worker.admitted_mib + more_mib).saturating_sub(worker.total_mib);
    let needed_mib = mib + worker.reserved_mib;
    if class == AdmissionClass::Provisioned {
        return lacking(needed_mib + worker.excess_mib + owner.reserved_mib);
    }
    let credit_mib = if worker.other_accounts > 0 {
        worker.credit_mib
    } else {
        0
    };
    if mib <= owner.reserved_mib {
        // Sandboxes above their estimates cannot take a reservation: they would be terminated. Nor
        // can those that have used the credit.
        return lacking(mib).saturating_sub(credit_mib);
    }
    // Within its share, an account need not wait for the growth of others: they yield if they must.
    let is_within_share = worker.other_accounts > 0
        && owner.account_mib + mib <= worker.total_mib / (worker.other_accounts + 1);
    let growth_mib = if is_within_share {
        owner.account_excess_mib
    } else {
        worker.excess_mib
    };
    // Paused sandboxes precede new ones, except for a function's first, and for those of an account
    // that has no part in the growth.
    let must_wait = owner.function_mib > 0 && growth_mib > 0;
    let needed_mib = needed_mib + growth_mib + if must_wait { worker.held_mib } else { 0 };

    let mut headroom_mib =
        owner.account_mib / ACCOUNT_DIVISOR + owner.function_mib / FUNCTION_DIVISOR;
    if class == AdmissionClass::Asynchronous && owner.account_mib > 0 {
        headroom_mib += worker.admitted_mib / EVENT_DIVISOR;
    }
    // Less than the smallest function would be of no use to a newcomer.
    headroom_mib -= headroom_mib % u64::from(MEMORY_MIN_MIB);
    let above = |used_mib: u64, ceiling_mib: Option<u64>| {
        let ceiling_mib = ceiling_mib.filter(|_| used_mib > 0);
        ceiling_mib.map_or(0, |ceiling_mib| {
            (used_mib + mib).saturating_sub(ceiling_mib)
        })
    };
    // A neighbour's estimates can add up to a whole small worker, as the headroom is rounded down.
    lacking(needed_mib + headroom_mib)
        .saturating_sub(if is_within_share { credit_mib } else { 0 })
        .max(above(owner.account_mib, owner.account_ceiling_mib))
        .max(above(owner.function_mib, owner.function_ceiling_mib))
}

/// Returns the smaller charge with which a function that has outgrown its reservation still runs in
/// it. The rest counts as excess. `sandbox_mib` is the size for which the reservation was planned.
pub(crate) fn reserved_charge(
    policy: MemoryPolicy,
    sandbox_mib: u64,
    reserved_mib: u64,
) -> Option<u64> {
    (policy.overcommit_percent > 100 && sandbox_mib <= reserved_mib).then_some(sandbox_mib)
}

/// Returns a smaller charge for an unmeasured version whose `estimate_mib` exceeds all memory that is
/// not reserved: the half of the worker that cannot be. Otherwise it would never run, and so never be
/// measured.
pub(crate) fn trial_charge(
    policy: MemoryPolicy,
    estimate_mib: u64,
    observed_mib: u64,
    reserved_mib: u64,
) -> Option<u64> {
    let is_blocked = reserved_mib > 0 && estimate_mib + reserved_mib > policy.total_mib;
    let mib = policy.total_mib / 2;
    (is_blocked && (observed_mib..estimate_mib).contains(&mib)).then_some(mib)
}

/// Returns the memory that an owner of `own_mib` claims in order to run one more sandbox. A first
/// sandbox claims next to nothing: it must run even above the share, or it is never measured.
pub(crate) fn claimed_mib(own_mib: u64, estimate_mib: u64, is_measured: bool) -> u64 {
    if own_mib == 0 && !is_measured {
        return 1;
    }
    own_mib + estimate_mib
}

/// The memory of an account or a function.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Holding {
    pub(crate) mib: u64,
    /// The part that no ceiling frees: provisioned concurrency and reservations.
    pub(crate) guaranteed_mib: u64,
}

impl Holding {
    pub(crate) fn on_demand(mib: u64) -> Self {
        Self {
            mib,
            guaranteed_mib: 0,
        }
    }
}

/// Returns the ceiling to which the largest of `holdings` must shrink, for an owner that lacks
/// `shortage_mib` to reach `wanted_mib`. `None` if they would then have less than that owner.
///
/// If possible it frees a quarter of `wanted_mib` more, so that a growing owner needs few rounds.
pub(crate) fn fair_ceiling(
    holdings: &[Holding],
    wanted_mib: u64,
    shortage_mib: u64,
) -> Option<u64> {
    let freed_mib = |level: u64| -> u64 {
        let above = |one: &Holding| one.mib.saturating_sub(level.max(one.guaranteed_mib));
        holdings.iter().map(above).sum()
    };
    // A binary search for the highest level that frees enough.
    let level = |needed_mib: u64| {
        let (mut low, mut high) = (wanted_mib, holdings.iter().map(|one| one.mib).max()?);
        while low + 1 < high {
            let middle = low.midpoint(high);
            if freed_mib(middle) >= needed_mib {
                low = middle;
            } else {
                high = middle;
            }
        }
        (freed_mib(low) >= needed_mib).then_some(low)
    };
    level(shortage_mib + wanted_mib / 4).or_else(|| level(shortage_mib))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_ceiling_frees_enough_and_only_from_larger_owners(
            usages in prop::collection::vec((0_u64..5_000, 0_u64..1_000), 0..8),
            wanted in 1_u64..4_000, lacking in 1_u64..4_000,
        ) {
            let holding = |(mib, guaranteed_mib)| Holding { mib: mib + guaranteed_mib, guaranteed_mib };
            let all: Vec<_> = usages.iter().copied().map(holding).collect();
            let freed = |level| -> u64 {
                usages.iter().map(|(mib, fixed)| (mib + fixed).saturating_sub(level).min(*mib)).sum()
            };
            match fair_ceiling(&all, wanted, lacking) {
                Some(level) => {
                    prop_assert!(level >= wanted && freed(level) >= lacking);
                    prop_assert!(freed(level + 1) < lacking + wanted / 4);
                }
                None => prop_assert!(freed(wanted) < lacking),
            }
        }
    }

    #[test]
    fn excess_use_stops_all_admissions_except_reserved_ones() {
        let worker = WorkerUsage {
            total_mib: 1_000,
            admitted_mib: 500,
            excess_mib: 500,
            ..WorkerUsage::default()
        };
        for (reserved_mib, expected) in [(0, 64), (63, 64), (64, 0)] {
            let owner = OwnerUsage {
                reserved_mib,
                ..OwnerUsage::default()
            };
            assert_eq!(
                shortage(worker, owner, 64, AdmissionClass::Synchronous),
                expected
            );
        }
    }

    #[test]
    fn the_growth_of_others_delays_no_account_within_its_share() {
        let worker = WorkerUsage {
            total_mib: 1_000,
            admitted_mib: 200,
            excess_mib: 800,
            held_mib: 100,
            other_accounts: 1,
            ..WorkerUsage::default()
        };
        for (account_mib, account_excess_mib, expected) in [(0, 0, 0), (64, 10, 0), (500, 0, 164)] {
            let owner = OwnerUsage {
                account_mib,
                account_excess_mib,
                function_mib: account_mib,
                ..OwnerUsage::default()
            };
            let lacking_mib = shortage(worker, owner, 64, AdmissionClass::Synchronous);
            assert_eq!(lacking_mib, expected);
        }
    }

    #[test]
    fn only_an_account_within_its_share_may_use_the_credit() {
        for (admitted_mib, account_mib, expected) in
            [(1_000, 0, 0), (1_100, 0, 36), (1_000, 500, 64)]
        {
            let worker = WorkerUsage {
                total_mib: 1_000,
                credit_mib: 128,
                admitted_mib,
                other_accounts: 1,
                ..WorkerUsage::default()
            };
            let owner = OwnerUsage {
                account_mib,
                ..OwnerUsage::default()
            };
            let lacking_mib = shortage(worker, owner, 64, AdmissionClass::Synchronous);
            assert_eq!(lacking_mib, expected);
        }
    }

    #[test]
    fn only_an_unmeasured_newcomer_may_exceed_its_share() {
        let ceiling = |own_mib, is_measured| {
            fair_ceiling(
                &[Holding::on_demand(900)],
                claimed_mib(own_mib, 700, is_measured),
                600,
            )
        };
        assert_eq!(ceiling(0, false), Some(300));
        assert_eq!((ceiling(0, true), ceiling(64, false)), (None, None));
    }

    #[test]
    fn an_outgrown_reservation_is_used_only_with_overcommit() {
        let policy = |overcommit_percent| MemoryPolicy {
            total_mib: 1_000,
            overcommit_percent,
            sandboxes_max: 100,
        };
        assert_eq!(reserved_charge(policy(200), 64, 64), Some(64));
        assert_eq!(reserved_charge(policy(200), 64, 63), None);
        assert_eq!(reserved_charge(policy(100), 64, 64), None);
    }

    #[test]
    fn only_a_version_that_reservations_block_gets_a_trial() {
        let policy = MemoryPolicy {
            total_mib: 1_000,
            overcommit_percent: 1_600,
            sandboxes_max: 100,
        };
        for (observed_mib, reserved_mib, expected) in
            [(64, 101, Some(500)), (64, 100, None), (501, 101, None)]
        {
            assert_eq!(
                trial_charge(policy, 900, observed_mib, reserved_mib),
                expected
            );
        }
    }
}
