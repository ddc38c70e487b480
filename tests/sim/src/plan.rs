//! The plan of a run, drawn from its seed: sizes, times, load and faults.

use crate::rng::SimRng;

/// The two accounts of a run. The first is the account that the gateways are configured with.
pub const ACCOUNTS: [&str; 2] = ["111111111111", "222222222222"];

/// The alias of functions that have one.
pub const ALIAS: &str = "live";

/// A function that is invoked.
#[derive(Clone, Debug)]
pub struct FunctionPlan {
    pub account: &'static str,
    pub name: &'static str,
    /// The function's reserved concurrency, if it has any.
    pub reserved: Option<u64>,
    /// Whether clients change the function's reserved concurrency during the run.
    pub limit_varies: bool,
    /// Whether clients change the function's `VALUE` environment variable during the run.
    pub value_varies: bool,
    /// The function's timeout, in seconds.
    pub timeout_s: u64,
    /// The time until a sandbox of the function is ready, in milliseconds.
    pub init_ms: u64,
    /// Whether the function is invoked through [`ALIAS`]. Clients move the alias from version to
    /// version, and keep its sandboxes warm (provisioned concurrency).
    pub is_aliased: bool,
    /// Whether the alias points to two versions with weights. Sandboxes of such an alias cannot be
    /// provisioned.
    pub is_weighted: bool,
}

/// The kind of a fault.
#[derive(Clone, Debug)]
pub enum FaultKind {
    /// A host loses power, and restarts when the fault ends.
    Crash(String),
    /// Several hosts lose power at the same moment.
    PowerCut(Vec<String>),
    /// The leader loses power.
    CrashLeader,
    /// The leader and the other controllers are partitioned from each other. With `one_way`, only
    /// the messages from the leader are lost.
    CutLeader {
        /// Whether only the messages from the leader are lost, while messages to it still arrive.
        one_way: bool,
        /// Whether half of the workers are on the side of the other controllers. The new leader can
        /// then give these workers the concurrency permits that the workers on the old leader's
        /// side still use.
        splits_workers: bool,
    },
    /// Two groups are partitioned from each other. With `one_way`, only the messages from the first
    /// group are lost.
    Cut {
        /// The first group.
        from: Vec<String>,
        /// The second group.
        to: Vec<String>,
        /// Whether only the messages from `from` to `to` are lost, while those in the other
        /// direction still arrive.
        one_way: bool,
    },
    /// The messages between two hosts are held back, and arrive late, at the end of the fault.
    Hold(String, String),
    /// Every message to and from a host takes up to this time, in milliseconds.
    Slow(String, u64),
    /// A sync of a controller's disk takes up to this time, in milliseconds.
    SlowDisk(String, u64),
    /// A host's wall clock is moved by this time, in milliseconds. The end of the fault does not
    /// move the clock back.
    ClockStep(String, i64),
}

/// A fault and its time. Times count from the start of the faults, in milliseconds.
#[derive(Clone, Debug)]
pub struct Fault {
    /// The start of the fault.
    pub at_ms: u64,
    /// The duration of the fault.
    pub for_ms: u64,
    pub kind: FaultKind,
}

/// The plan of a run.
#[derive(Clone, Debug)]
pub struct RunPlan {
    pub seed: u64,
    /// The numbers of hosts.
    pub size: ClusterSize,
    /// The latencies and timeouts of the network, the disks and the leases.
    pub timing: Timing,
    /// The snapshot settings of the controllers' Raft log.
    pub log: LogPlan,
    /// The load that the clients generate.
    pub load: LoadPlan,
    /// Whether the faults are a storm of controller crashes, rather than a mix of all kinds.
    pub is_storm: bool,
    /// The time in which faults may start, in milliseconds.
    pub faulty_ms: u64,
    /// The time for which the load continues after the faults, in milliseconds.
    pub healed_ms: u64,
    /// The faults to inject.
    pub faults: Vec<Fault>,
    /// The clocks of the hosts, in the order of [`RunPlan::hosts`]: the drift of each clock (per
    /// mille) and the skew of the wall clock (ms).
    pub clocks: Vec<(i64, i64)>,
}

/// The numbers of hosts.
#[derive(Clone, Debug)]
pub struct ClusterSize {
    /// The number of controllers: 3 or 5.
    pub controllers: u64,
    /// The number of workers.
    pub workers: u64,
    /// The number of gateways.
    pub gateways: u64,
}

/// The latencies and timeouts of the network, the disks and the leases, in milliseconds.
#[derive(Clone, Debug)]
pub struct Timing {
    /// The simulated time that passes in one step.
    pub tick_ms: u64,
    /// The maximum message latency.
    pub latency_ms: u64,
    /// The maximum duration of a sync of a controller's log.
    pub sync_ms: u64,
    /// The duration of a worker's lease.
    pub lease_ms: u64,
    /// The safety margin after an unresponsive worker's lease expires, before its concurrency share
    /// is given to other workers.
    pub margin_ms: u64,
}

/// The snapshot settings of the controllers' Raft log.
#[derive(Clone, Debug)]
pub struct LogPlan {
    /// The number of commands between two snapshots.
    pub snapshot_every: u64,
    /// The number of log entries that are kept although a snapshot already covers them.
    pub keep_applied: u64,
}

/// The load that the clients generate.
#[derive(Clone, Debug)]
pub struct LoadPlan {
    /// The limit of concurrent executions of each account.
    pub account_limit: u64,
    /// Functions that are invoked.
    pub functions: Vec<FunctionPlan>,
    /// The mean pause between invocations, in milliseconds.
    pub invoke_pause_ms: u64,
    /// The maximum work time of an event, in milliseconds.
    pub work_ms: u64,
    /// The number of bursts of an unreserved function. Each burst has more concurrent events than
    /// the account may have.
    pub bursts: u64,
    /// The mean pause between calls to the metadata, in milliseconds.
    pub metadata_pause_ms: u64,
    /// Whether clients send event invocations too.
    pub has_events: bool,
    /// Whether the load includes SQS queues. If so, the faults do not move clocks.
    pub has_queues: bool,
}

fn signed(rng: &mut SimRng, max: u64) -> i64 {
    let n = i64::try_from(rng.below(2 * max + 1)).unwrap_or(0);
    n - i64::try_from(max).unwrap_or(0)
}

impl RunPlan {
    /// Returns the number of slots in the sandboxes of the load's functions, if they are shared.
    /// That is so for half of the seeds.
    pub fn shared_slots(&self) -> Option<u64> {
        Some(self.seed % 4).filter(|slots| *slots > 1)
    }

    /// Generates the plan for a seed.
    #[must_use]
    pub fn from_seed(seed: u64) -> Self {
        let mut rng = SimRng::new(seed.wrapping_mul(0x2545_F491_4F6C_DD1D) ^ 0x5EED);
        let functions = functions(&mut rng);
        let reserved: u64 = functions
            .iter()
            .filter(|f| f.account == ACCOUNTS[0])
            .filter_map(|f| f.reserved)
            .sum();
        let mut plan = Self {
            seed,
            size: ClusterSize {
                controllers: if rng.percent(80) { 3 } else { 5 },
                workers: rng.between(2, 4),
                gateways: rng.between(1, 2),
            },
            timing: Timing {
                tick_ms: *rng.pick(&[3, 5, 5, 10]),
                latency_ms: *rng.pick(&[2, 5, 5, 10, 20]),
                sync_ms: *rng.pick(&[1, 3, 5, 20]),
                lease_ms: rng.between(2_000, 4_000),
                margin_ms: rng.between(100, 500),
            },
            log: LogPlan {
                snapshot_every: *rng.pick(&[20, 50, 100, 5_000]),
                keep_applied: *rng.pick(&[5, 20, 50]),
            },
            load: LoadPlan {
                // The account limit exceeds the reserved total, to leave room for unreserved
                // concurrency and for clients that raise reserved limits.
                account_limit: 100 + reserved + 10,
                functions,
                invoke_pause_ms: *rng.pick(&[30, 50, 80, 150]),
                work_ms: *rng.pick(&[50, 200, 800]),
                bursts: if rng.percent(10) { 3 } else { 0 },
                metadata_pause_ms: *rng.pick(&[150, 300, 600]),
                has_events: seed.is_multiple_of(10),
                has_queues: seed % 20 == 10,
            },
            is_storm: rng.percent(30),
            faulty_ms: rng.between(12_000, 22_000),
            // Only one run in four continues long enough after the faults to check that every node
            // has caught up. That check takes a third of a run's time, and its result hardly
            // depends on the preceding faults.
            healed_ms: if seed.is_multiple_of(4) { 8_000 } else { 2_000 },
            faults: Vec::new(),
            clocks: Vec::new(),
        };
        if SimRng::new(seed ^ 0x512E).percent(80) {
            plan.shrink();
        }
        let hosts = plan.hosts().len();
        plan.clocks = (0..hosts)
            .map(|_| (signed(&mut rng, 20), signed(&mut rng, 60_000)))
            .collect();
        if plan.is_storm {
            plan.timing.sync_ms = *rng.pick(&[10, 30, 80]);
            plan.load.metadata_pause_ms = 60;
            plan.load.invoke_pause_ms = 200;
        }
        plan.faults = plan.draw_faults(&mut rng);
        if plan.load.has_events {
            plan.bring_clocks_together();
        }
        plan
    }

    /// Makes the run smaller. Most bugs show in a small cluster in a short time, and twice as many
    /// such runs fit into an hour.
    fn shrink(&mut self) {
        self.size.workers = 2;
        self.faulty_ms = self.faulty_ms * 2 / 3;
    }

    /// Reduces the skew between wall clocks to a sixtieth: about a second, or up to a minute after
    /// a clock step. An event falls due by the wall clock of the message log's leader, so with
    /// clocks an hour apart, events would wait for hours.
    fn bring_clocks_together(&mut self) {
        for (_, ahead_ms) in &mut self.clocks {
            *ahead_ms /= 60;
        }
        for fault in &mut self.faults {
            if let FaultKind::ClockStep(_, by_ms) = &mut fault.kind {
                *by_ms /= if self.load.has_queues { i64::MAX } else { 60 };
            }
        }
    }

    /// Returns the names of a role's hosts: `c1`, `c2`...
    #[must_use]
    pub fn names(role: char, count: u64) -> Vec<String> {
        (1..=count).map(|i| format!("{role}{i}")).collect()
    }

    /// Returns every host except the clients' host.
    #[must_use]
    pub fn hosts(&self) -> Vec<String> {
        let mut hosts = Self::names('c', self.size.controllers);
        hosts.extend(Self::names('w', self.size.workers));
        hosts.extend(Self::names('g', self.size.gateways));
        hosts
    }

    fn draw_faults(&self, rng: &mut SimRng) -> Vec<Fault> {
        if self.is_storm {
            return self.draw_storm(rng);
        }
        if SimRng::new(self.seed ^ 0x5117).percent(8) {
            return self.two_leaders(rng);
        }
        let hosts = self.hosts();
        // The mean time between faults. A few runs get rare faults, and most get frequent ones.
        let mean_ms = *rng.pick(&[800, 1_500, 1_500, 3_000, 8_000]);
        let mut faults = Vec::new();
        let mut at_ms = rng.pause_ms(mean_ms);
        while at_ms < self.faulty_ms {
            let mut for_ms = match rng.below(10) {
                0..5 => rng.between(200, 2_000),
                5..9 => rng.between(1_000, 6_000),
                _ => rng.between(5_000, 12_000),
            };
            let kind = self.draw_fault(rng, &hosts);
            if matches!(kind, FaultKind::CutLeader { .. }) && rng.percent(60) {
                // The partition is long enough for the new leader to reassign the permits of
                // workers that still reach the old leader.
                for_ms = rng.between(6_000, 14_000);
            }
            faults.push(Fault {
                at_ms,
                for_ms,
                kind,
            });
            at_ms += 50 + rng.pause_ms(mean_ms);
        }
        faults
    }

    /// Generates a single fault that partitions the leader and half of the workers from the rest
    /// until the end of the fault phase. The new leader gives the permits of these workers to the
    /// other workers as soon as it may.
    fn two_leaders(&self, rng: &mut SimRng) -> Vec<Fault> {
        vec![Fault {
            at_ms: rng.between(200, 1_500),
            for_ms: self.faulty_ms,
            kind: FaultKind::CutLeader {
                one_way: false,
                splits_workers: true,
            },
        }]
    }

    /// Generates a storm: controllers lose power repeatedly. They are back before a new leader is
    /// elected, or a little later.
    fn draw_storm(&self, rng: &mut SimRng) -> Vec<Fault> {
        let controllers = Self::names('c', self.size.controllers);
        let mut faults = Vec::new();
        let mut at_ms = rng.pause_ms(300);
        while at_ms < self.faulty_ms {
            let one = rng.pick(&controllers).clone();
            let (for_ms, kind) = match rng.below(12) {
                0..4 => (rng.between(20, 250), FaultKind::Crash(one)),
                4 | 5 => (rng.between(250, 1_500), FaultKind::Crash(one)),
                6 | 7 => (
                    rng.between(20, 600),
                    FaultKind::PowerCut(majority_of(rng, controllers.clone())),
                ),
                8 | 9 => (rng.between(20, 250), FaultKind::CrashLeader),
                10 => {
                    let (from, to) = controllers.iter().cloned().partition(|c| *c == one);
                    let one_way = rng.percent(30);
                    let kind = FaultKind::Cut { from, to, one_way };
                    (rng.between(200, 2_000), kind)
                }
                _ => (
                    rng.between(200, 1_000),
                    FaultKind::SlowDisk(one, rng.between(50, 300)),
                ),
            };
            faults.push(Fault {
                at_ms,
                for_ms,
                kind,
            });
            at_ms += 50 + rng.pause_ms(350);
        }
        faults
    }

    fn draw_fault(&self, rng: &mut SimRng, hosts: &[String]) -> FaultKind {
        let controllers = Self::names('c', self.size.controllers);
        let workers = Self::names('w', self.size.workers);
        let everyone = || hosts.iter().cloned().chain(["client".to_owned()]);
        match rng.below(15) {
            12 => FaultKind::PowerCut(majority_of(rng, controllers)),
            13 => FaultKind::CrashLeader,
            14 => FaultKind::CutLeader {
                one_way: rng.percent(40),
                splits_workers: false,
            },
            0 | 1 => FaultKind::Crash(rng.pick(&controllers).clone()),
            2 => FaultKind::Crash(rng.pick(hosts).clone()),
            3 | 4 => {
                let (from, to) = everyone().partition(|_| rng.percent(40));
                let one_way = rng.percent(40);
                FaultKind::Cut { from, to, one_way }
            }
            5 => {
                // One worker is partitioned from the controllers, and continues serving gateways.
                let mut from = vec![rng.pick(&workers).clone()];
                let mut to = controllers;
                if rng.percent(50) {
                    std::mem::swap(&mut from, &mut to);
                }
                let one_way = rng.percent(50);
                FaultKind::Cut { from, to, one_way }
            }
            6 => {
                // The controllers are split into two groups.
                let (from, to) = controllers.into_iter().partition(|_| rng.percent(40));
                let one_way = rng.percent(30);
                FaultKind::Cut { from, to, one_way }
            }
            7 => {
                // One controller, perhaps the leader, is partitioned, with or without workers.
                let one = rng.pick(&controllers).clone();
                let (near, far) = everyone()
                    .filter(|h| *h != one)
                    .partition(|h| h.starts_with('w') && rng.percent(50));
                let near: Vec<String> = near;
                let from = std::iter::once(one).chain(near).collect();
                FaultKind::Cut {
                    from,
                    to: far,
                    one_way: false,
                }
            }
            8 => {
                let (a, b) = (rng.pick(&controllers), rng.pick(hosts));
                FaultKind::Hold(a.clone(), b.clone())
            }
            9 => FaultKind::Slow(rng.pick(hosts).clone(), rng.between(30, 400)),
            10 => FaultKind::SlowDisk(rng.pick(&controllers).clone(), rng.between(50, 500)),
            _ => FaultKind::ClockStep(rng.pick(hosts).clone(), signed(rng, 3_600_000)),
        }
    }
}

/// Returns a majority of the hosts, or all of them.
fn majority_of(rng: &mut SimRng, mut hosts: Vec<String>) -> Vec<String> {
    let spared = rng.below(u64::try_from(hosts.len().div_ceil(2)).unwrap_or(1));
    for _ in 0..spared {
        let one = rng.pick(&hosts).clone();
        hosts.retain(|host| *host != one);
    }
    hosts
}

fn functions(rng: &mut SimRng) -> Vec<FunctionPlan> {
    let mut function = |account, name, reserved, limit_varies, value_varies| FunctionPlan {
        account,
        name,
        reserved,
        limit_varies,
        value_varies,
        timeout_s: rng.between(1, 3),
        init_ms: *rng.pick(&[5, 50, 300]),
        is_aliased: false,
        is_weighted: false,
    };
    let [one, two] = ACCOUNTS;
    let mut aliased = function(one, "aliased", Some(3), false, false);
    aliased.is_aliased = true;
    let mut weighted = function(one, "weighted", None, false, false);
    (weighted.is_aliased, weighted.is_weighted) = (true, true);
    vec![
        aliased,
        weighted,
        function(one, "single", Some(1), false, false),
        function(one, "few", Some(2), false, true),
        function(one, "varied", Some(6), true, false),
        function(one, "shared", None, false, true),
        function(two, "shared", None, false, false),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_seed_gives_one_plan_and_seeds_differ() {
        let text = |seed| format!("{:?}", RunPlan::from_seed(seed));
        assert_eq!(text(7), text(7));
        assert_ne!(text(7), text(8));
    }

    #[test]
    fn a_power_cut_takes_a_majority() {
        let mut rng = SimRng::new(1);
        for _ in 0..100 {
            for (all, majority) in [(3, 2), (5, 3)] {
                let hosts = majority_of(&mut rng, RunPlan::names('c', all));
                assert!(hosts.len() >= majority);
            }
        }
    }

    #[test]
    fn every_kind_of_fault_is_drawn() {
        let mut kinds = [false; 9];
        for fault in (0..50).flat_map(|seed| RunPlan::from_seed(seed).faults) {
            let kind = match fault.kind {
                FaultKind::Crash(_) => 0,
                FaultKind::Cut { .. } => 1,
                FaultKind::Hold(..) => 2,
                FaultKind::Slow(..) => 3,
                FaultKind::SlowDisk(..) => 4,
                FaultKind::ClockStep(..) => 5,
                FaultKind::PowerCut(_) => 6,
                FaultKind::CrashLeader => 7,
                FaultKind::CutLeader { .. } => 8,
            };
            kinds[kind] = true;
        }
        assert_eq!(kinds, [true; 9]);
    }
}
