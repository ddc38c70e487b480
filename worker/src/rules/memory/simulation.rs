//! A seeded simulation of one worker under the rules of admission and relief. Every invocation is
//! admitted with a small estimate, and then uses random amounts of memory within its limit.

use super::relief::{ReliefPlan, TerminationReason};
use super::*;
use crate::rules::sandbox::SandboxId;

const TICK_MS: u64 = 10;
const CPUS: u64 = 2;
/// The memory that one CPU fills in a tick.
const FILL_MIB: u64 = 20;
const START_MIB: u64 = 20;
const ESTIMATE_MIB: u64 = 48;
/// Invocations arrive for this long.
const LOAD_MS: u64 = 15_000;

/// SplitMix64.
struct Random(u64);

impl Random {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % bound
    }
}

/// A part of an invocation: it grows or shrinks to `mib`, and then works for `work_ms`.
struct Stage {
    mib: u64,
    work_ms: u64,
}

struct Invocation {
    id: SandboxId,
    account: u64,
    limit_mib: u64,
    /// The most that it will be charged.
    peak_mib: u64,
    stages: Vec<Stage>,
    used_mib: u64,
    started_ms: u64,
    grown_ms: u64,
    paused_ms: u64,
}

impl Invocation {
    fn excess_mib(&self) -> u64 {
        self.used_mib.saturating_sub(ESTIMATE_MIB)
    }
}

#[derive(Debug, Default)]
struct Tally {
    completed: u64,
    paused_ms: u64,
    lost_for_share: u64,
    /// The account of each invocation that was terminated or timed out.
    lost: Vec<u64>,
}

struct World {
    random: Random,
    policy: MemoryPolicy,
    accounts: u64,
    /// The accounts below this number never want more than an equal share.
    modest_accounts: u64,
    timeout_ms: u64,
    now_ms: u64,
    running: Vec<Invocation>,
    plan: ReliefPlan,
    tally: Tally,
}

impl World {
    fn run(seed: u64, accounts: u64, modest_accounts: u64, timeout_ms: u64) -> Tally {
        let mut random = Random(seed);
        let mut world = Self {
            policy: MemoryPolicy {
                total_mib: 1_024 + 512 * random.below(6),
                overcommit_percent: 1_600,
                sandboxes_max: 2_048,
            },
            random,
            accounts,
            modest_accounts,
            timeout_ms,
            now_ms: 0,
            running: Vec::new(),
            plan: ReliefPlan::default(),
            tally: Tally::default(),
        };
        let mut check_at_ms = 0;
        while world.now_ms < LOAD_MS || !world.running.is_empty() {
            world.now_ms += TICK_MS;
            if world.now_ms < LOAD_MS {
                world.arrive();
            }
            world.work();
            let used_mib = world.sum(|one| one.used_mib);
            assert!(used_mib < world.policy.kernel_limit_mib(), "seed {seed}");
            if world.now_ms >= check_at_ms {
                world.relieve();
                check_at_ms = world.now_ms + world.plan.next_check_ms;
            }
        }
        world.tally
    }

    fn sum(&self, mib: impl Fn(&Invocation) -> u64) -> u64 {
        self.running.iter().map(mib).sum()
    }

    fn account_sum(&self, account: u64, mib: impl Fn(&Invocation) -> u64) -> u64 {
        self.sum(|one| if one.account == account { mib(one) } else { 0 })
    }

    /// Draws an invocation, which runs if it is admitted.
    fn arrive(&mut self) {
        let random = &mut self.random;
        let (account, limit_mib) = (random.below(self.accounts), 128 << random.below(3));
        let stages = (0..=random.below(3)).map(|_| Stage {
            mib: START_MIB + random.below(limit_mib - START_MIB + 1),
            work_ms: random.below(1_000),
        });
        let stages: Vec<_> = stages.collect();
        let peak_mib = stages
            .iter()
            .fold(ESTIMATE_MIB, |mib, one| mib.max(one.mib));
        let wanted_mib = self.account_sum(account, |one| one.peak_mib) + peak_mib;
        let is_held_back =
            account < self.modest_accounts && wanted_mib > self.policy.total_mib / self.accounts;
        if !is_held_back && self.is_admitted(account) {
            self.running.push(Invocation {
                id: SandboxId(self.now_ms),
                account,
                limit_mib,
                peak_mib,
                stages,
                used_mib: START_MIB,
                started_ms: self.now_ms,
                grown_ms: self.now_ms,
                paused_ms: 0,
            });
        }
    }

    fn is_admitted(&self, account: u64) -> bool {
        let charged = |account| self.account_sum(account, |one| ESTIMATE_MIB + one.excess_mib());
        let others = (0..self.accounts).filter(|other| *other != account && charged(*other) > 0);
        let worker = WorkerUsage {
            total_mib: self.policy.total_mib,
            credit_mib: self.policy.credit_mib(),
            admitted_mib: self.sum(|_| ESTIMATE_MIB),
            excess_mib: self.sum(Invocation::excess_mib),
            held_mib: self.plan.held_mib,
            other_accounts: others.count() as u64,
            reserved_mib: 0,
        };
        let owner = OwnerUsage {
            account_mib: charged(account),
            account_excess_mib: self.account_sum(account, Invocation::excess_mib),
            function_mib: charged(account),
            ..OwnerUsage::default()
        };
        shortage(worker, owner, ESTIMATE_MIB, AdmissionClass::Synchronous) == 0
    }

    /// Runs all invocations for one tick. Those that grow share the CPUs.
    fn work(&mut self) {
        let is_paused = |one: &Invocation| self.plan.paused.contains(&one.id);
        let growing =
            self.sum(|one| u64::from(!is_paused(one) && one.stages[0].mib > one.used_mib));
        let fill_mib = (CPUS * FILL_MIB / growing.max(CPUS)).max(1);
        self.running.retain_mut(|one| {
            if is_paused(one) {
                (one.paused_ms, one.grown_ms) = (one.paused_ms + TICK_MS, self.now_ms);
                self.tally.paused_ms += TICK_MS;
            } else if one.stages[0].mib > one.used_mib {
                one.used_mib = one.stages[0].mib.min(one.used_mib + fill_mib);
                one.grown_ms = self.now_ms;
            } else if one.stages[0].work_ms > TICK_MS {
                one.used_mib = one.stages[0].mib;
                one.stages[0].work_ms -= TICK_MS;
            } else {
                one.stages.remove(0);
            }
            let is_late = self.now_ms >= one.started_ms + self.timeout_ms;
            if one.stages.is_empty() {
                self.tally.completed += 1;
            } else if is_late {
                self.tally.lost.push(one.account);
            }
            !one.stages.is_empty() && !is_late
        });
    }

    fn relieve(&mut self) {
        let memory = WorkerMemory {
            total_mib: self.policy.total_mib,
            usable_mib: self.policy.total_mib,
            tolerance_mib: self.policy.tolerance_mib(),
            used_mib: self.sum(|one| one.used_mib),
            unfilled_mib: self.sum(|one| ESTIMATE_MIB.saturating_sub(one.used_mib)),
            reserved_mib: 0,
            cpus: CPUS,
        };
        let running = self.running.iter().map(|one| RunningSandbox {
            id: one.id,
            account: one.account,
            used_mib: one.used_mib,
            limit_mib: one.limit_mib,
            is_above_estimate: one.excess_mib() > 0,
            is_guaranteed: false,
            is_overdue: one.paused_ms >= self.timeout_ms / OVERDUE_DIVISOR,
            progress: if self.plan.paused.contains(&one.id) {
                Progress::Paused
            } else if self.now_ms < one.grown_ms + GROWING_FOR_MS {
                Progress::Growing
            } else {
                Progress::Steady
            },
        });
        self.plan = plan_relief(memory, running.collect());
        self.running.retain(|one| {
            let reason = self.plan.terminated.get(&one.id);
            self.tally.lost.extend(reason.map(|_| one.account));
            self.tally.lost_for_share += u64::from(reason == Some(&TerminationReason::Share));
            reason.is_none()
        });
    }
}

#[test]
fn no_account_below_its_share_loses_an_invocation() {
    let (mut completed, mut lost, mut lost_for_share) = (0, 0, 0);
    for seed in 0..150 {
        let accounts = 2 + seed % 3;
        let modest_accounts = 1 + seed / 3 % (accounts - 1);
        let tally = World::run(seed, accounts, modest_accounts, 10_000);
        let is_fair = tally.lost.iter().all(|one| *one >= modest_accounts);
        assert!(is_fair, "seed {seed}: {tally:?}");
        completed += tally.completed;
        lost += tally.lost.len();
        lost_for_share += tally.lost_for_share;
    }
    println!("{completed} completed, {lost} lost, {lost_for_share} of them for a share");
    assert!(lost_for_share > 0, "the load makes accounts compete");
}

#[test]
fn an_account_alone_loses_no_invocation_that_has_time_to_wait() {
    let mut failures = Vec::new();
    for seed in 0..100 {
        let tally = World::run(seed, 1, 0, 900_000);
        assert!(tally.paused_ms > 0, "seed {seed}: the worker is never full");
        failures.extend((!tally.lost.is_empty()).then_some((seed, tally)));
    }
    assert!(failures.is_empty(), "{failures:?}");
}
