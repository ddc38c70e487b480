//! Chooses the running sandboxes that are paused or terminated when they outgrow a worker (ADR 75).
//!
//! A pause frees nothing. So growth is stopped while one sandbox can still reach its limit, and the
//! memory that it returns then lets the next one finish, as in Dijkstra's banker's algorithm. Only a
//! sandbox that grows above its estimate is paused.

use std::collections::{BTreeMap, BTreeSet};

use crate::rules::sandbox::SandboxId;

/// The assumed rate at which one CPU can fill new pages, in MB per millisecond.
const GROWTH_PER_CPU: u64 = 4;
/// The bounds of the time between two checks.
const CHECK_MIN_MS: u64 = 10;
const CHECK_MAX_MS: u64 = 1_000;
/// Each millisecond between two checks pays for this many samples, which take a fifth of it.
const SAMPLES_PER_MS: u64 = 5;
/// A sandbox counts as growing for this long after its last growth. It spans two periods of the CPU quota.
pub(crate) const GROWING_FOR_MS: u64 = 250;
/// An invocation is overdue once it was paused for this fraction of its timeout.
pub(crate) const OVERDUE_DIVISOR: u64 = 4;

/// The real memory of a worker.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct WorkerMemory {
    pub(crate) total_mib: u64,
    /// The total, or less if other programs have taken the host's memory.
    pub(crate) usable_mib: u64,
    /// The use above `usable_mib` that the kernel still serves without delay.
    pub(crate) tolerance_mib: u64,
    /// The use of all sandboxes that are neither idle nor exiting.
    pub(crate) used_mib: u64,
    /// The parts of the estimates that running sandboxes do not use yet.
    pub(crate) unfilled_mib: u64,
    /// The unused parts of reservations.
    pub(crate) reserved_mib: u64,
    pub(crate) cpus: u64,
}

impl WorkerMemory {
    pub(crate) fn lacking_mib(self) -> u64 {
        self.used_mib.saturating_sub(self.usable_mib)
    }

    /// Returns the unused memory outside reservations.
    fn spare_mib(self) -> u64 {
        self.usable_mib
            .saturating_sub(self.used_mib + self.reserved_mib)
    }

    /// Returns the unused memory that is promised to nobody.
    pub(crate) fn room_mib(self) -> u64 {
        self.spare_mib().saturating_sub(self.unfilled_mib)
    }

    /// Returns the time until the next check while no sandbox is known to grow.
    pub(crate) fn quiet_interval_ms(self) -> u64 {
        self.time_to_fill_ms(self.room_mib() / 4)
    }

    fn time_to_fill_ms(self, mib: u64) -> u64 {
        (mib / (GROWTH_PER_CPU * self.cpus)).clamp(CHECK_MIN_MS, CHECK_MAX_MS)
    }
}

/// The state of a running sandbox's work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Progress {
    /// It has no work whose completion would free memory.
    Waiting,
    Steady,
    Growing,
    Paused,
}

/// A sandbox of any class that is admitted to run. `A` identifies its account.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RunningSandbox<A> {
    pub(crate) id: SandboxId,
    pub(crate) account: A,
    /// The real use. Provisioned concurrency counts with its limit.
    pub(crate) used_mib: u64,
    pub(crate) limit_mib: u64,
    pub(crate) is_above_estimate: bool,
    /// Whether provisioned concurrency or a reservation covers it. It is never paused or terminated.
    pub(crate) is_guaranteed: bool,
    pub(crate) is_overdue: bool,
    pub(crate) progress: Progress,
}

impl<A> RunningSandbox<A> {
    /// Returns the memory that it may still take.
    fn need_mib(&self) -> u64 {
        self.limit_mib.saturating_sub(self.used_mib)
    }

    fn is_oversized(&self) -> bool {
        self.is_above_estimate && !self.is_guaranteed
    }

    /// Whether it needs permission to continue.
    fn is_grower(&self) -> bool {
        let wants_more = matches!(self.progress, Progress::Growing | Progress::Paused);
        wants_more && self.is_oversized() && self.need_mib() > 0
    }
}

/// The reason why a running sandbox is terminated. The only other one is its timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TerminationReason {
    /// All sandboxes wait for memory, or are about to reach the kernel's limit.
    NoProgress,
    /// An account below its share has no room.
    Share,
}

/// The result of [`plan_relief`]. All sandboxes that it does not name run.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct ReliefPlan {
    pub(crate) paused: BTreeSet<SandboxId>,
    pub(crate) terminated: BTreeMap<SandboxId, TerminationReason>,
    /// The memory that admission must leave to the sandboxes that are finishing or paused.
    pub(crate) held_mib: u64,
    /// Whether the next check must measure all sandboxes again.
    pub(crate) has_growers: bool,
    pub(crate) next_check_ms: u64,
}

/// Decides which of all `running` sandboxes of a worker continue.
pub(crate) fn plan_relief<A: Copy + Ord>(
    memory: WorkerMemory,
    running: Vec<RunningSandbox<A>>,
) -> ReliefPlan {
    let shortest_ms = CHECK_MIN_MS.max(running.len() as u64 / SAMPLES_PER_MS);
    let mut planner = Planner::new(memory, running);
    planner.terminate_for_lack();

    let (memory, growers) = (planner.memory, planner.growers());
    let growing_cpus = memory.cpus.min(growers.len() as u64);
    // The margin is what the growers can fill if one check is missed.
    let margin_mib = 2 * shortest_ms * GROWTH_PER_CPU * growing_cpus;
    let ample_mib = memory
        .room_mib()
        .saturating_sub(safe_room_mib(&growers) + margin_mib);
    let has_paused = growers.iter().any(|one| one.progress == Progress::Paused);
    let mut next_check_ms = memory.quiet_interval_ms();
    if ample_mib > 0 && !has_paused {
        next_check_ms = next_check_ms.min(memory.time_to_fill_ms(ample_mib));
    } else if !growers.is_empty() {
        planner.ration(&growers);
        next_check_ms = shortest_ms;
    }
    ReliefPlan {
        has_growers: !growers.is_empty(),
        next_check_ms: next_check_ms.max(shortest_ms),
        ..planner.plan
    }
}

/// Returns the least room with which all `growers` can reach their limits, one after another.
fn safe_room_mib<A>(growers: &[RunningSandbox<A>]) -> u64 {
    let mut by_need = Vec::from_iter(growers);
    by_need.sort_by_key(|one| one.need_mib());
    let (mut room_mib, mut returned_mib) = (0, 0);
    for one in by_need {
        room_mib = one.need_mib().saturating_sub(returned_mib).max(room_mib);
        returned_mib += one.used_mib;
    }
    room_mib
}

struct Planner<A> {
    memory: WorkerMemory,
    running: Vec<RunningSandbox<A>>,
    accounts_mib: BTreeMap<A, u64>,
    /// The max-min fair share: an equal part of what the smaller, steady accounts leave.
    share_mib: u64,
    plan: ReliefPlan,
}

impl<A: Copy + Ord> Planner<A> {
    fn new(memory: WorkerMemory, running: Vec<RunningSandbox<A>>) -> Self {
        let (mut accounts_mib, mut growing) = (BTreeMap::new(), BTreeSet::new());
        for one in &running {
            *accounts_mib.entry(one.account).or_insert(0) += one.used_mib;
            growing.extend(one.is_grower().then_some(one.account));
        }
        let steady = accounts_mib.iter().filter(|(id, _)| !growing.contains(id));
        let mut steady_mib: Vec<u64> = steady.map(|(_, mib)| *mib).collect();
        steady_mib.sort_unstable();
        let mut left_mib = memory.total_mib.saturating_sub(memory.reserved_mib);
        let mut count = accounts_mib.len().max(1) as u64;
        for mib in steady_mib {
            if count > 1 && mib <= left_mib / count {
                (left_mib, count) = (left_mib - mib, count - 1);
            }
        }
        Self {
            memory,
            running,
            accounts_mib,
            share_mib: left_mib / count,
            plan: ReliefPlan::default(),
        }
    }

    /// Returns the growers in the order in which they may continue: first those of the accounts
    /// within their share, and among them the closest to their limits.
    fn growers(&self) -> Vec<RunningSandbox<A>> {
        let growers = self.running.iter().filter(|one| one.is_grower());
        let mut growers: Vec<_> = growers.copied().collect();
        growers.sort_by_key(|one| (self.above_share_mib(one), one.need_mib(), one.id));
        growers
    }

    fn above_share_mib(&self, one: &RunningSandbox<A>) -> u64 {
        self.accounts_mib[&one.account].saturating_sub(self.share_mib)
    }

    fn below_share_mib(&self, one: &RunningSandbox<A>) -> u64 {
        self.share_mib
            .saturating_sub(self.accounts_mib[&one.account])
    }

    /// Whether it has waited for long, although its account has less than an equal part of the worker.
    fn is_urgent(&self, one: &RunningSandbox<A>) -> bool {
        let count = self.accounts_mib.len() as u64;
        one.is_overdue
            && count > 1
            && self.accounts_mib[&one.account] < self.memory.total_mib / count
    }

    fn must_yield(&self, one: &RunningSandbox<A>) -> bool {
        !one.is_guaranteed && one.used_mib > 0 && self.above_share_mib(one) > 0
    }

    /// Frees the memory that sandboxes have taken beyond the worker's, unless that can wait.
    fn terminate_for_lack(&mut self) {
        let is_entitled =
            |one: &RunningSandbox<A>| one.is_grower() && self.below_share_mib(one) > 0;
        // Sandboxes within their estimates fit into the worker, so any lack is the host's.
        let reason = if !self.running.iter().any(|one| one.is_above_estimate) {
            return;
        } else if self.memory.lacking_mib() > self.memory.tolerance_mib {
            TerminationReason::NoProgress
        } else if self.running.iter().any(is_entitled) {
            TerminationReason::Share
        } else {
            return;
        };
        while self.memory.lacking_mib() > 0 {
            let candidates = self.running.iter().filter(|one| {
                self.must_yield(one)
                    || (reason == TerminationReason::NoProgress && one.is_oversized())
            });
            let victim = candidates.max_by_key(|one| {
                let account_mib = self.accounts_mib[&one.account];
                (account_mib, one.is_above_estimate, one.used_mib, one.id)
            });
            let Some(victim) = victim.copied() else {
                return;
            };
            self.terminate(&victim, reason);
        }
    }

    fn terminate(&mut self, victim: &RunningSandbox<A>, reason: TerminationReason) {
        self.running.retain(|one| one.id != victim.id);
        self.accounts_mib
            .entry(victim.account)
            .and_modify(|mib| *mib -= victim.used_mib);
        self.memory.used_mib = self.memory.used_mib.saturating_sub(victim.used_mib);
        self.plan.paused.remove(&victim.id);
        self.plan.terminated.insert(victim.id, reason);
    }

    /// Pauses all `growers` except those that can reach their limits, and those that must try.
    fn ration(&mut self, growers: &[RunningSandbox<A>]) {
        let can_reclaim = self.running.iter().any(|one| self.must_yield(one));
        let (mut claimed_mib, mut claims_mib) = (0, BTreeMap::new());
        let mut waiting = Vec::new();
        for one in growers {
            let own_mib = claims_mib.get(&one.account).copied().unwrap_or(0);
            // An account below its share can count on the memory of those above theirs.
            let due_mib = self.below_share_mib(one);
            let is_due = due_mib > 0 && (own_mib == 0 || own_mib + one.need_mib() <= due_mib);
            let fits = claimed_mib + one.need_mib() <= self.memory.room_mib();
            if fits || (can_reclaim && is_due) || self.is_urgent(one) {
                claimed_mib += one.need_mib();
                claims_mib.insert(one.account, own_mib + one.need_mib());
            } else {
                waiting.push(one);
            }
        }

        // Most sandboxes stop growing far below their limits, so trying is better than timing out.
        let unclaimed_mib = self.memory.spare_mib().saturating_sub(claimed_mib);
        let mut served: BTreeSet<A> = claims_mib.into_keys().collect();
        for one in &waiting {
            let may_try = one.is_overdue
                && unclaimed_mib > 0
                && (served.insert(one.account) || unclaimed_mib > self.memory.total_mib / 4);
            self.plan.paused.extend((!may_try).then_some(one.id));
        }
        if served.is_empty() {
            self.prevent_deadlock(growers);
        }

        let next = waiting
            .iter()
            .find(|one| self.plan.paused.contains(&one.id));
        self.plan.held_mib = next.map_or(0, |one| claimed_mib + one.need_mib());
    }

    /// Handles the case that no grower can reach its limit. The first one takes what the steady
    /// sandboxes cannot need. Then it waits for them, and without any, one grower yields.
    fn prevent_deadlock(&mut self, growers: &[RunningSandbox<A>]) {
        let (memory, first) = (self.memory, &growers[0]);
        let others = self.running.iter();
        let working = others.filter(|one| one.progress != Progress::Waiting && !one.is_grower());
        let oversized = working.clone().filter(|one| one.is_oversized());
        // Ordinary invocations may run for long and free little, so the wait for them has a limit.
        let can_wait = oversized.clone().count() > 0 || (working.count() > 0 && !first.is_overdue);
        // Within its share, an account keeps no room for the possible growth of its neighbours.
        let is_within_share = self.below_share_mib(first) > 0;
        let kept_mib = oversized
            .filter(|one| one.account == first.account || !is_within_share)
            .map(RunningSandbox::need_mib)
            .min()
            .filter(|mib| *mib <= memory.spare_mib() + memory.tolerance_mib);

        let may_run = if can_wait {
            memory.spare_mib() > kept_mib.unwrap_or(0)
        } else {
            memory.used_mib < memory.usable_mib || growers.len() == 1
        };
        if may_run {
            self.plan.paused.remove(&first.id);
        } else if !can_wait {
            let rank = |one: &&RunningSandbox<A>| {
                (self.accounts_mib[&one.account], one.need_mib(), one.id)
            };
            let victim = growers.iter().max_by_key(rank).unwrap_or(first);
            self.terminate(victim, TerminationReason::NoProgress);
        }
    }
}

#[cfg(test)]
mod tests {
    use Progress::{Growing, Paused, Steady};
    use TerminationReason::{NoProgress, Share};

    use super::*;

    /// Returns a sandbox of 512 MB above its estimate.
    fn sandbox(account: char, used_mib: u64, progress: Progress) -> RunningSandbox<char> {
        RunningSandbox {
            id: SandboxId(0),
            account,
            used_mib,
            limit_mib: 512,
            is_above_estimate: true,
            is_guaranteed: false,
            is_overdue: false,
            progress,
        }
    }

    /// Returns the indices of the paused sandboxes, and of the terminated ones.
    fn plan(
        total_mib: u64,
        all: &[RunningSandbox<char>],
    ) -> (Vec<u64>, Vec<(u64, TerminationReason)>) {
        let memory = WorkerMemory {
            total_mib,
            usable_mib: total_mib,
            tolerance_mib: 128,
            used_mib: all.iter().map(|one| one.used_mib).sum(),
            cpus: 2,
            ..WorkerMemory::default()
        };
        let numbered = all.iter().zip(0..).map(|(one, id)| RunningSandbox {
            id: SandboxId(id),
            ..*one
        });
        let plan = plan_relief(memory, numbered.collect());
        assert_eq!(plan.held_mib > 0, !plan.paused.is_empty());
        let terminated = plan.terminated.iter().map(|(id, reason)| (id.0, *reason));
        let paused = plan.paused.iter().map(|id| id.0);
        (paused.collect(), terminated.collect())
    }

    #[test]
    fn growth_is_paused_while_one_sandbox_can_still_reach_its_limit() {
        let all = |used_mib| [sandbox('r', used_mib, Growing); 8];
        assert_eq!(plan(2_560, &all(200)), (vec![], vec![]));
        assert_eq!(plan(2_560, &all(280)), (Vec::from_iter(1..8), vec![]));
    }

    #[test]
    fn an_account_below_its_share_does_not_wait_for_sleeping_neighbours() {
        let red = sandbox('r', 148, Steady);
        let blue = RunningSandbox {
            limit_mib: 1_024,
            ..sandbox('b', 300, Growing)
        };
        assert_eq!(plan(1_024, &[red, red, red, blue]), (vec![], vec![]));
    }

    #[test]
    fn a_grower_leaves_a_steady_sandbox_its_room_until_it_is_overdue() {
        let steady = sandbox('r', 400, Steady);
        for (used_mib, is_overdue, paused) in [
            (80, false, vec![]),
            (120, false, vec![2]),
            (120, true, vec![]),
            (230, true, vec![2]),
        ] {
            let last = RunningSandbox {
                is_overdue,
                ..sandbox('r', used_mib, Paused)
            };
            assert_eq!(plan(1_024, &[steady, steady, last]), (paused, vec![]));
        }
    }

    #[test]
    fn if_nothing_can_progress_the_smallest_grower_yields() {
        let all = [400, 224, 400].map(|used_mib| sandbox('r', used_mib, Paused));
        assert_eq!(plan(1_024, &all), (vec![0, 2], vec![(1, NoProgress)]));
    }

    #[test]
    fn the_account_furthest_above_its_share_yields_even_within_its_estimates() {
        let red = RunningSandbox {
            is_above_estimate: false,
            ..sandbox('r', 250, Steady)
        };
        let green = sandbox('g', 420, Steady);
        let all = |blue_mib| [red, red, green, sandbox('b', blue_mib, Growing)];
        assert_eq!(plan(1_024, &all(100)), (vec![], vec![]));
        assert_eq!(plan(1_024, &all(110)), (vec![], vec![(1, Share)]));
    }

    #[test]
    fn guaranteed_sandboxes_count_towards_the_share_but_never_yield() {
        let provisioned = RunningSandbox {
            is_guaranteed: true,
            is_above_estimate: false,
            ..sandbox('r', 512, Steady)
        };
        let (red, blue) = (sandbox('r', 200, Steady), sandbox('b', 500, Steady));
        let expected = (vec![], vec![(1, NoProgress)]);
        assert_eq!(plan(1_024, &[provisioned, red, blue]), expected);
    }
}
