//! A worker's pool of warm sandboxes of one function version. It chooses the sandbox for the next
//! invocation, and the sandboxes to evict. The states of a single sandbox are in `sandbox`. Permits
//! are a separate matter, in `permits`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use hearth_core::ids::MonotonicMs;

use crate::rules::sandbox::SandboxId;
use crate::rules::scaling::RetentionPolicy;

/// The sandbox for an invocation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SandboxChoice {
    /// A warm sandbox, now busy.
    Warm(SandboxId),
    /// A sandbox whose init phase failed. The invocation runs that phase again in another sandbox.
    /// The failed sandbox has been removed from the pool, and the caller must stop it.
    InitError(SandboxId),
    /// There is no sandbox. The invocation has to start one or wait for one.
    Nothing,
}

/// The counts of a version's sandboxes on a worker, for its reports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct PoolCounts {
    /// Sandboxes that wait for an event.
    pub(crate) idle: u32,
    /// Sandboxes that are being created or in their init phase.
    pub(crate) starting: u32,
    /// Sandboxes that are running an invocation.
    pub(crate) busy: u32,
}

/// The counts of sandboxes that a worker keeps for a version's provisioned concurrency.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ProvisionedCounts {
    /// Sandboxes that have completed their init phase.
    pub(crate) ready: u32,
    /// Sandboxes that are being created or in their init phase.
    pub(crate) starting: u32,
}

/// The time reserved for a sandbox's last invocation, in milliseconds: 30 minutes plus a margin.
/// Credentials and other resources that a sandbox gets at startup must stay valid for that
/// invocation.
const LAST_MS: u64 = 35 * 60_000;
/// The period over which sandboxes whose credentials expire at the same time are retired, so that
/// they are not all replaced at once. In milliseconds.
const RETIRING_MS: u64 = 100 * 60_000;

/// Returns the time after which a sandbox starts no more invocations. `left_ms` is the remaining
/// lifetime of the credentials and other resources that it got at startup; `random` is a random
/// number.
///
/// If little lifetime is left, the controllers have been unavailable for a long time and cannot
/// provide newer credentials. The sandbox then keeps running past the expiry, because a replacement
/// sandbox would get even less time.
pub(crate) fn retirement_time(now: MonotonicMs, left_ms: u64, random: u64) -> MonotonicMs {
    if left_ms < 2 * LAST_MS {
        return now.plus(left_ms.saturating_add(LAST_MS));
    }
    let latest = left_ms.saturating_sub(LAST_MS);
    let spread = RETIRING_MS.min(latest / 2);
    now.plus(latest - random.checked_rem(spread).unwrap_or(0))
}

/// The longest init phase, in microseconds, for which a sandbox is reported as free while it is
/// still starting. The value is Hearth-specific: it is longer than the init phase of most compiled
/// programs and of stem cells (pre-started runtimes).
const SOON_US: u64 = 50_000;

/// Whether a sandbox is reported as free while its program is still starting, so that the
/// invocation travels to the worker during the start instead of after it. `last_us` is the duration
/// of the version's last init phase. `others` is the number of other sandboxes that are starting,
/// which make the init phase longer.
pub(crate) fn is_soon_idle(last_us: Option<u64>, others: usize) -> bool {
    others == 0 && last_us.is_none_or(|last_us| last_us < SOON_US)
}

/// A worker's pool of warm sandboxes; see the module documentation. A sandbox is in exactly one of
/// the five sets.
#[derive(Clone, Debug, Default)]
pub(crate) struct WarmPool {
    /// Idle sandboxes with the time when each became idle, the most recently used last.
    idle: VecDeque<(MonotonicMs, SandboxId)>,
    failed: VecDeque<(MonotonicMs, SandboxId)>,
    starting: BTreeSet<SandboxId>,
    /// Sandboxes in an init phase that is about to complete.
    soon: BTreeSet<SandboxId>,
    busy: BTreeSet<SandboxId>,
    /// The provisioned concurrency sandboxes, which are never evicted. Each is also in one of the
    /// five sets.
    kept: BTreeSet<SandboxId>,
    /// The idle and busy sandboxes that may have more than one invocation.
    shared: BTreeMap<SandboxId, Slots>,
}

/// The slots of a sandbox. The sets of the pool account for its first one.
#[derive(Clone, Copy, Debug, Default)]
struct Slots {
    limit: u32,
    /// The number of invocations besides the first.
    others: u32,
}

impl Slots {
    fn spare(self) -> u32 {
        self.limit.saturating_sub(1 + self.others)
    }
}

impl WarmPool {
    /// Records that a sandbox is being created, or runs its init phase again after a reset.
    pub(crate) fn on_starting(&mut self, id: SandboxId) {
        self.take_out(id);
        self.starting.insert(id);
    }

    /// Records that a sandbox is being created for one specific invocation. It counts as busy from
    /// the start, so that no other invocation gets it.
    pub(crate) fn on_starting_taken(&mut self, id: SandboxId) {
        self.take_out(id);
        self.busy.insert(id);
    }

    /// Records that a starting sandbox counts as free from now on: see [`is_soon_idle`].
    pub(crate) fn on_soon_idle(&mut self, id: SandboxId) {
        if self.starting.remove(&id) {
            self.soon.insert(id);
        }
    }

    /// Records that a sandbox requested its next event.
    pub(crate) fn on_idle(&mut self, id: SandboxId, now: MonotonicMs) {
        self.take_out(id);
        self.idle.push_back((now, id));
    }

    /// Sets the number of invocations that an idle or busy sandbox accepts. Those that it has stay.
    pub(crate) fn set_slots(&mut self, id: SandboxId, limit: u32) {
        if limit > 1 && (self.is_busy(id) || self.idle().any(|idle| idle == id)) {
            self.shared.entry(id).or_default().limit = limit;
        } else if let Some(slots) = self.shared.get_mut(&id) {
            slots.limit = limit;
        }
    }

    /// Frees one slot of a sandbox that has several invocations. Returns false for any other sandbox.
    pub(crate) fn free_slot(&mut self, id: SandboxId) -> bool {
        let slots = self.shared.get_mut(&id).filter(|slots| slots.others > 0);
        slots.map(|slots| slots.others -= 1).is_some()
    }

    /// Returns the number of occupied slots.
    pub(crate) fn occupied(&self) -> u32 {
        self.counts().busy + self.shared.values().map(|slots| slots.others).sum::<u32>()
    }

    /// Whether the sandbox is assigned to an invocation.
    pub(crate) fn is_busy(&self, id: SandboxId) -> bool {
        self.busy.contains(&id)
    }

    pub(crate) fn first_busy(&self) -> Option<SandboxId> {
        self.busy.first().copied()
    }

    /// Records a failed init phase. The sandbox waits for an invocation that runs the phase again.
    pub(crate) fn on_init_failed(&mut self, id: SandboxId, now: MonotonicMs) {
        self.take_out(id);
        self.failed.push_back((now, id));
    }

    /// Marks a sandbox as kept for provisioned concurrency, so that it is never evicted.
    pub(crate) fn keep(&mut self, id: SandboxId) {
        self.kept.insert(id);
    }

    /// Whether the sandbox is never evicted.
    pub(crate) fn is_kept(&self, id: SandboxId) -> bool {
        self.kept.contains(&id)
    }

    /// Returns the number of provisioned sandboxes that are running an invocation.
    pub(crate) fn busy_kept(&self) -> u32 {
        u32::try_from(self.kept.intersection(&self.busy).count()).unwrap_or(u32::MAX)
    }

    /// Returns the counts of provisioned sandboxes.
    pub(crate) fn kept(&self) -> ProvisionedCounts {
        let starting = self.kept.intersection(&self.starting).count();
        let count = |n: usize| u32::try_from(n).unwrap_or(u32::MAX);
        ProvisionedCounts {
            ready: count(self.kept.len() - starting),
            starting: count(starting),
        }
    }

    /// Reduces the number of provisioned concurrency sandboxes by `count`: starting ones first,
    /// busy ones last. Returns the sandboxes that the caller must stop, which have been removed
    /// from the pool. The other released sandboxes stay as ordinary, evictable ones.
    pub(crate) fn keep_fewer(&mut self, count: usize) -> Vec<SandboxId> {
        let rank = |id: &SandboxId| (self.busy.contains(id), !self.starting.contains(id), *id);
        let mut kept: Vec<SandboxId> = self.kept.iter().copied().collect();
        kept.sort_by_key(rank);
        kept.truncate(count);
        for id in &kept {
            self.kept.remove(id);
        }
        kept.retain(|id| !self.busy.contains(id) && self.remove(*id));
        kept
    }

    /// Removes a sandbox that is stopped or stopping. Returns whether the pool had it.
    pub(crate) fn remove(&mut self, id: SandboxId) -> bool {
        let kept = self.kept.remove(&id);
        self.shared.remove(&id);
        let removed = self.take_out(id);
        debug_assert!(removed || !kept, "what is kept is in the pool");
        removed
    }

    fn take_out(&mut self, id: SandboxId) -> bool {
        // Check the sets before searching the queues, because this is the common case and the one
        // on the invoke path.
        if self.busy.remove(&id) || self.starting.remove(&id) || self.soon.remove(&id) {
            return true;
        }
        let before = self.len();
        self.idle.retain(|(_, i)| *i != id);
        self.failed.retain(|(_, i)| *i != id);
        self.len() < before
    }

    /// Returns the number of sandboxes.
    pub(crate) fn len(&self) -> usize {
        let unused = self.idle.len() + self.failed.len() + self.soon.len();
        unused + self.starting.len() + self.busy.len()
    }

    /// Returns the sandboxes that wait for an event.
    pub(crate) fn idle(&self) -> impl Iterator<Item = SandboxId> + '_ {
        self.idle.iter().map(|(_, id)| *id)
    }

    /// Chooses a sandbox for an invocation. The most recently used one comes first, because its
    /// pages and caches are warm, and so that the others stay idle long enough to be evicted. If
    /// there is no warm sandbox, the oldest one with a failed init phase comes next, and then one
    /// that will soon be ready. An invocation with a provisioned concurrency permit gets a
    /// provisioned sandbox if possible, and any other invocation avoids those if possible.
    ///
    /// A busy sandbox with a free slot comes before all these, the oldest first.
    pub(crate) fn take(&mut self, provisioned: bool) -> SandboxChoice {
        for (id, slots) in &mut self.shared {
            if slots.spare() > 0 && self.busy.contains(id) {
                slots.others += 1;
                return SandboxChoice::Warm(*id);
            }
        }
        let preferred = self.idle.iter().rposition(|(_, id)| {
            // If there are no provisioned sandboxes, the most recently used sandbox matches at
            // once.
            self.kept.is_empty() || self.kept.contains(id) == provisioned
        });
        let warm = match preferred {
            Some(index) => self.idle.remove(index),
            None => self.idle.pop_back(),
        };
        if let Some((_, id)) = warm {
            self.busy.insert(id);
            SandboxChoice::Warm(id)
        } else if let Some((_, id)) = self.failed.pop_front() {
            SandboxChoice::InitError(id)
        } else if let Some(id) = self.soon.pop_first() {
            self.busy.insert(id);
            SandboxChoice::Warm(id)
        } else {
            SandboxChoice::Nothing
        }
    }

    /// Removes and returns the sandboxes that have been idle for too long, the oldest first.
    /// Sandboxes with a failed init phase do not count towards the desired number of idle
    /// sandboxes.
    pub(crate) fn expire(&mut self, now: MonotonicMs, keep: RetentionPolicy) -> Vec<SandboxId> {
        let mut expired = Vec::new();
        let kept = &self.kept;
        let wanted = usize::try_from(keep.desired_idle).unwrap_or(usize::MAX);
        for (set, wanted) in [(&mut self.idle, wanted), (&mut self.failed, 0)] {
            let mut left = set.iter().filter(|(_, id)| !kept.contains(id)).count();
            set.retain(|(since, id)| {
                if kept.contains(id) {
                    return true;
                }
                let age = now.since(*since);
                let is_over = (left > wanted && age >= keep.idle_ms) || age >= keep.idle_limit_ms;
                if is_over {
                    left -= 1;
                    expired.push(*id);
                }
                !is_over
            });
        }
        self.shared.retain(|id, _| !expired.contains(id));
        expired
    }

    /// Returns the number of free slots. It includes sandboxes with a failed init phase that
    /// wait for an invocation, and sandboxes that will soon be ready.
    pub(crate) fn free(&self) -> usize {
        let spare: u32 = self.shared.values().map(|slots| slots.spare()).sum();
        self.idle.len() + self.failed.len() + self.soon.len() + spare as usize
    }

    /// Returns the sandboxes that could be evicted, each with the time when it became idle.
    pub(crate) fn evictable(&self) -> impl Iterator<Item = (MonotonicMs, SandboxId)> + '_ {
        let all = self.failed.iter().chain(&self.idle).copied();
        all.filter(|(_, id)| !self.kept.contains(id))
    }

    /// Returns the counts for the worker's report.
    pub(crate) fn counts(&self) -> PoolCounts {
        let count = |n: usize| u32::try_from(n).unwrap_or(u32::MAX);
        PoolCounts {
            idle: count(self.idle.len()),
            starting: count(self.starting.len()),
            busy: count(self.busy.len()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn id(n: u64) -> SandboxId {
        SandboxId(n)
    }

    const fn keep(desired_idle: u32, idle_ms: u64) -> RetentionPolicy {
        RetentionPolicy {
            desired_idle,
            idle_ms,
            idle_limit_ms: 1_000,
        }
    }

    #[test]
    fn retirement_leaves_time_for_a_last_invocation_and_is_spread() {
        let at =
            |hours: u64, random| retirement_time(MonotonicMs(5), hours * 3_600_000, random).0 - 5;
        assert_eq!(at(6, 0), 6 * 3_600_000 - LAST_MS);
        assert_eq!(
            at(6, RETIRING_MS - 1),
            6 * 3_600_000 - LAST_MS - RETIRING_MS + 1
        );
        assert!(at(1, u64::MAX) >= (3_600_000 - LAST_MS) / 2);
        for left_ms in [0, 1, LAST_MS, 2 * LAST_MS - 1] {
            let at = retirement_time(MonotonicMs(5), left_ms, 7).0 - 5;
            assert_eq!(at, left_ms + LAST_MS, "no sandbox retires before it served");
        }
        assert!(retirement_time(MonotonicMs(5), 2 * LAST_MS, u64::MAX).0 >= 5 + LAST_MS / 2);
    }

    #[test]
    fn most_recently_used_first_and_an_init_error_serves_one_invocation() {
        let mut pool = WarmPool::default();
        for n in 1..=4 {
            pool.on_starting(id(n));
        }
        pool.on_idle(id(1), MonotonicMs(10));
        pool.on_idle(id(2), MonotonicMs(20));
        pool.on_init_failed(id(3), MonotonicMs(30));
        let counts = PoolCounts {
            idle: 2,
            starting: 1,
            busy: 0,
        };
        assert_eq!(pool.counts(), counts);
        assert_eq!(pool.take(false), SandboxChoice::Warm(id(2)));
        pool.on_idle(id(2), MonotonicMs(40));
        assert_eq!(pool.take(false), SandboxChoice::Warm(id(2)));
        assert_eq!(pool.take(false), SandboxChoice::Warm(id(1)));
        assert_eq!(pool.take(false), SandboxChoice::InitError(id(3)));
        assert_eq!(pool.take(false), SandboxChoice::Nothing);
        let counts = PoolCounts {
            idle: 0,
            starting: 1,
            busy: 2,
        };
        assert_eq!(pool.counts(), counts);
        assert!(pool.remove(id(1)) && !pool.remove(id(1)));
        assert!(!pool.remove(id(3)), "a spent init error is out of the pool");
    }

    #[test]
    fn one_that_is_soon_ready_is_free_and_taken_last() {
        assert!(is_soon_idle(None, 0) && is_soon_idle(Some(1_000), 0));
        assert!(!is_soon_idle(Some(SOON_US), 0) && !is_soon_idle(None, 1));
        let mut pool = WarmPool::default();
        for n in 1..=3 {
            pool.on_starting(id(n));
            pool.on_soon_idle(id(n));
        }
        pool.on_idle(id(2), MonotonicMs(10));
        pool.on_init_failed(id(3), MonotonicMs(10));
        assert_eq!((pool.free(), pool.counts().starting), (3, 0));
        assert_eq!(pool.take(false), SandboxChoice::Warm(id(2)));
        assert_eq!(pool.take(false), SandboxChoice::InitError(id(3)));
        assert_eq!(pool.take(false), SandboxChoice::Warm(id(1)));
        assert_eq!((pool.free(), pool.counts().busy), (0, 2));
        pool.on_starting_taken(id(4));
        pool.on_soon_idle(id(2));
        pool.on_soon_idle(id(4));
        assert_eq!(pool.take(false), SandboxChoice::Nothing, "they are at work");
    }

    #[test]
    fn idle_ones_expire_oldest_first_and_busy_ones_never() {
        let mut pool = WarmPool::default();
        pool.on_idle(id(1), MonotonicMs(10));
        pool.on_idle(id(2), MonotonicMs(20));
        pool.on_init_failed(id(3), MonotonicMs(5));
        assert_eq!(pool.expire(MonotonicMs(109), keep(0, 100)), [id(3)]);
        assert_eq!(pool.take(false), SandboxChoice::Warm(id(2)));
        assert_eq!(pool.expire(MonotonicMs(1_000), keep(0, 100)), [id(1)]);
        assert_eq!(pool.expire(MonotonicMs(1_000), keep(0, 100)), []);
        assert_eq!(pool.counts().busy, 1);
    }

    #[test]
    fn kept_ones_are_never_given_up_and_serve_provisioned_permits_first() {
        let mut pool = WarmPool::default();
        for n in 1..=4 {
            pool.on_starting(id(n));
        }
        pool.keep(id(1));
        pool.keep(id(4));
        for n in 1..=3 {
            pool.on_idle(id(n), MonotonicMs(n));
        }
        let (ready, starting) = (1, 1);
        assert_eq!(pool.kept(), ProvisionedCounts { ready, starting });
        assert_eq!(pool.take(true), SandboxChoice::Warm(id(1)));
        assert_eq!(
            pool.take(true),
            SandboxChoice::Warm(id(3)),
            "better than none"
        );
        pool.on_idle(id(3), MonotonicMs(4));
        pool.on_idle(id(1), MonotonicMs(5));
        assert_eq!(pool.take(false), SandboxChoice::Warm(id(3)));
        assert_eq!(
            pool.evictable().collect::<Vec<_>>(),
            [(MonotonicMs(2), id(2))]
        );
        assert_eq!(pool.expire(MonotonicMs(1_000), keep(0, 0)), [id(2)]);
        assert_eq!(pool.free(), 1);
        assert_eq!(pool.take(false), SandboxChoice::Warm(id(1)), "the last one");
        assert_eq!(pool.keep_fewer(2), [id(4)], "a busy one ends its work");
        pool.on_idle(id(1), MonotonicMs(6));
        assert_eq!(pool.expire(MonotonicMs(1_000), keep(0, 0)), [id(1)]);
        assert_eq!(pool.kept(), ProvisionedCounts::default());
    }

    #[test]
    fn ready_sandboxes_are_kept_rather_than_starting_ones() {
        let mut pool = WarmPool::default();
        for n in 1..=4 {
            pool.on_starting(id(n));
            pool.keep(id(n));
        }
        pool.on_idle(id(1), MonotonicMs(1));
        pool.on_idle(id(2), MonotonicMs(2));
        assert_eq!(pool.take(true), SandboxChoice::Warm(id(2)));
        assert_eq!(pool.keep_fewer(1), [id(3)]);
        assert_eq!(pool.keep_fewer(2), [id(4), id(1)]);
        assert!(pool.is_kept(id(2)));
    }

    #[test]
    fn wanted_ones_stay_until_the_operators_limit() {
        let mut pool = WarmPool::default();
        for n in 1..=4 {
            pool.on_idle(id(n), MonotonicMs(n));
        }
        pool.on_init_failed(id(5), MonotonicMs(5));
        let expired = pool.expire(MonotonicMs(500), keep(2, 100));
        assert_eq!(expired, [id(1), id(2), id(5)]);
        assert_eq!(pool.expire(MonotonicMs(1_002), keep(2, 100)), []);
        assert_eq!(pool.expire(MonotonicMs(1_003), keep(2, 100)), [id(3)]);
    }

    #[test]
    fn the_oldest_busy_sandbox_is_filled_before_an_idle_one_is_used() {
        let (mut pool, [a, b]) = (WarmPool::default(), [1, 2].map(SandboxId));
        for id in [b, a] {
            pool.on_idle(id, MonotonicMs(0));
            pool.set_slots(id, 3);
        }
        assert_eq!((pool.free(), pool.len()), (6, 2));
        let taken = [(); 4].map(|()| pool.take(false));
        assert_eq!(taken, [a, a, a, b].map(SandboxChoice::Warm));
        assert_eq!((pool.free(), pool.occupied()), (2, 4));

        assert!(pool.free_slot(a));
        assert_eq!(pool.take(false), SandboxChoice::Warm(a));
        assert!(!pool.free_slot(b), "its last invocation makes it idle");
        pool.remove(b);
        pool.set_slots(b, 3);
        assert_eq!((pool.free(), pool.occupied()), (0, 3));
    }

    #[test]
    fn a_sandbox_above_its_limit_keeps_its_invocations_and_gets_no_more() {
        let (mut pool, id) = (WarmPool::default(), SandboxId(1));
        pool.on_idle(id, MonotonicMs(0));
        pool.set_slots(id, 8);
        (0..4).for_each(|_| _ = pool.take(false));
        pool.set_slots(id, 3);
        let free = [(); 3].map(|()| (pool.free_slot(id), pool.free()));
        assert_eq!(free, [(true, 0), (true, 1), (true, 2)]);
        pool.set_slots(id, 0);
        assert_eq!(pool.take(false), SandboxChoice::Nothing);
    }
}
