//! Starts and ends the plan's faults on the simulated network and hosts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use turmoil::Sim;

use super::clock::SimClock;
use super::disk::SimDisk;
use super::hosts::ControllerHandle;
use crate::ledger::Ledger;
use crate::plan::{FaultKind, RunPlan};

/// The longest time until a leader that is cut off has a successor, in milliseconds.
const FAILOVER_MS: u64 = 2_000;

struct Controller {
    disk: SimDisk,
    slot: ControllerHandle,
}

impl Controller {
    fn is_leader(&self) -> bool {
        let inside = self.slot.inside();
        inside.controller.as_ref().is_some_and(|c| c.is_leader())
    }
}

/// The faults of a run.
pub(crate) struct FaultInjector {
    plan: Arc<RunPlan>,
    clocks: BTreeMap<String, Arc<SimClock>>,
    controllers: BTreeMap<String, Controller>,
    began_ms: Option<u64>,
    next: usize,
    /// The active faults, each with its end time.
    under_way: Vec<(u64, FaultKind)>,
    down: BTreeSet<String>,
    is_over: bool,
}

impl FaultInjector {
    pub(crate) fn new(plan: &Arc<RunPlan>) -> Self {
        Self {
            plan: Arc::clone(plan),
            clocks: BTreeMap::new(),
            controllers: BTreeMap::new(),
            began_ms: None,
            next: 0,
            under_way: Vec::new(),
            down: BTreeSet::new(),
            is_over: false,
        }
    }

    pub(crate) fn add_clock(&mut self, name: &str, clock: Arc<SimClock>) {
        self.clocks.insert(name.to_owned(), clock);
    }

    pub(crate) fn add_controller(&mut self, name: &str, disk: SimDisk, slot: ControllerHandle) {
        let controller = Controller { disk, slot };
        self.controllers.insert(name.to_owned(), controller);
    }

    /// Starts the fault schedule. The times of the planned faults count from `now`.
    pub(crate) fn begin(&mut self, now: u64) {
        self.began_ms = Some(now);
    }

    pub(crate) fn begun(&self) -> usize {
        self.next
    }

    pub(crate) fn are_under_way(&self) -> bool {
        !self.under_way.is_empty()
    }

    /// Starts and ends the faults that are due. Returns the workers that the active faults may cut
    /// off.
    pub(crate) fn step(&mut self, sim: &mut Sim<'_>, ledger: &Ledger, now: u64) -> Vec<String> {
        if let Some(began) = self.began_ms
            && !self.is_over
        {
            while let Some(fault) = self.plan.faults.get(self.next).cloned()
                && began + fault.at_ms <= now
            {
                self.next += 1;
                let kind = self.resolve_leader(fault.kind);
                ledger.trace(now, &format!("fault {kind:?} for {} ms", fault.for_ms));
                self.start(sim, &kind);
                self.under_way.push((now + fault.for_ms, kind));
            }
            let (due, later) = std::mem::take(&mut self.under_way)
                .into_iter()
                .partition(|(end, _)| *end <= now);
            self.under_way = later;
            let due: Vec<(u64, FaultKind)> = due;
            for (_, kind) in &due {
                ledger.trace(now, &format!("end of {kind:?}"));
                self.end(sim, kind);
            }
            if !due.is_empty() {
                self.restore_links(sim);
            }
            self.check_failover(ledger, now);
        }
        self.affected_workers()
    }

    /// Checks that the others elect a leader in time, if the only fault so far cuts off the leader.
    fn check_failover(&self, ledger: &Ledger, now: u64) {
        if let [first] = &self.plan.faults[..self.next]
            && matches!(first.kind, FaultKind::CutLeader { one_way: false, .. })
            && let [(end, FaultKind::Cut { from, .. })] = &self.under_way[..]
            && now >= end - first.for_ms + FAILOVER_MS
            && !self
                .controllers
                .iter()
                .any(|(name, c)| c.is_leader() && !from.contains(name))
        {
            let detail = format!("{from:?} has no successor");
            ledger
                .seen()
                .violate("a lost leader is replaced in time", now, &detail);
        }
    }

    /// Returns the workers that the active faults may cut off from the controllers. A fault on a
    /// controller may affect every worker.
    fn affected_workers(&self) -> Vec<String> {
        let workers = RunPlan::names('w', self.plan.size.workers);
        let hosts: BTreeSet<&str> = self
            .under_way
            .iter()
            .flat_map(|(_, kind)| touches(kind))
            .collect();
        let all = hosts
            .iter()
            .any(|host| host.starts_with('c') && *host != "client");
        let touched = workers.into_iter();
        touched
            .filter(|w| all || hosts.contains(w.as_str()))
            .collect()
    }

    /// Replaces a fault that targets the leader with one that names the current leader's host. If
    /// there is no leader, the fault targets the first controller.
    fn resolve_leader(&self, kind: FaultKind) -> FaultKind {
        let found = self.controllers.iter().find(|(_, c)| c.is_leader());
        let one = found.or_else(|| self.controllers.iter().next());
        let one = one.map_or_else(String::new, |(name, _)| name.clone());
        match kind {
            FaultKind::CrashLeader => FaultKind::Crash(one),
            FaultKind::CutLeader {
                one_way,
                splits_workers,
            } => {
                let all = self.controllers.keys().cloned();
                let (from, mut to): (Vec<String>, Vec<String>) = all.partition(|name| *name == one);
                if splits_workers {
                    let half = usize::try_from(self.plan.size.workers / 2).unwrap_or(0);
                    to.extend(
                        RunPlan::names('w', self.plan.size.workers)
                            .into_iter()
                            .take(half),
                    );
                }
                FaultKind::Cut { from, to, one_way }
            }
            other => other,
        }
    }

    fn start(&mut self, sim: &mut Sim<'_>, kind: &FaultKind) {
        match kind {
            FaultKind::Crash(host) => self.crash(sim, host),
            FaultKind::PowerCut(hosts) => {
                for host in hosts {
                    self.crash(sim, host);
                }
            }
            // `resolve_leader` has replaced these faults by faults of a named host.
            FaultKind::CrashLeader | FaultKind::CutLeader { .. } => {}
            FaultKind::Cut { from, to, one_way } => each_pair(from, to, |a, b| {
                if *one_way {
                    sim.partition_oneway(a, b);
                } else {
                    sim.partition(a, b);
                }
            }),
            FaultKind::Hold(a, b) if a != b => sim.hold(a.as_str(), b.as_str()),
            FaultKind::Hold(..) => {}
            FaultKind::Slow(host, ms) => self.set_latency(sim, host, *ms),
            FaultKind::SlowDisk(host, ms) => {
                if let Some(controller) = self.controllers.get(host) {
                    controller.disk.set_sync_max_ms(*ms);
                }
            }
            FaultKind::ClockStep(host, by_ms) => {
                if let Some(clock) = self.clocks.get(host) {
                    clock.step_ms(*by_ms);
                }
            }
        }
    }

    fn end(&mut self, sim: &mut Sim<'_>, kind: &FaultKind) {
        match kind {
            FaultKind::Crash(host) => self.restart(sim, host),
            FaultKind::PowerCut(hosts) => {
                for host in hosts {
                    self.restart(sim, host);
                }
            }
            FaultKind::CrashLeader | FaultKind::CutLeader { .. } => {}
            FaultKind::Cut { from, to, .. } => each_pair(from, to, |a, b| sim.repair(a, b)),
            FaultKind::Hold(a, b) if a != b => sim.release(a.as_str(), b.as_str()),
            FaultKind::Hold(..) | FaultKind::ClockStep(..) => {}
            FaultKind::Slow(host, _) => self.set_latency(sim, host, self.plan.timing.latency_ms),
            FaultKind::SlowDisk(host, _) => {
                if let Some(controller) = self.controllers.get(host) {
                    controller.disk.set_sync_max_ms(self.plan.timing.sync_ms);
                }
            }
        }
    }

    /// Applies the network faults that are still active again. This is needed because ending a
    /// fault repairs all its links, including those that another fault also breaks.
    fn restore_links(&mut self, sim: &mut Sim<'_>) {
        for (end, kind) in std::mem::take(&mut self.under_way) {
            if matches!(kind, FaultKind::Cut { .. } | FaultKind::Hold(..)) {
                self.start(sim, &kind);
            }
            self.under_way.push((end, kind));
        }
    }

    fn crash(&mut self, sim: &mut Sim<'_>, host: &str) {
        if !self.down.insert(host.to_owned()) {
            return;
        }
        let controller = self.controllers.get(host);
        if let Some(controller) = controller {
            controller.slot.inside().controller = None;
        }
        sim.crash(host);
        if let Some(controller) = controller {
            controller.disk.crash();
        }
    }

    /// Starts a host again, unless another fault still keeps it down.
    fn restart(&mut self, sim: &mut Sim<'_>, host: &str) {
        let keeps_down = |(_, kind): &(u64, FaultKind)| {
            matches!(kind, FaultKind::Crash(one) if one == host)
                || matches!(kind, FaultKind::PowerCut(hosts) if hosts.iter().any(|one| one == host))
        };
        if !self.under_way.iter().any(keeps_down) && self.down.remove(host) {
            sim.bounce(host);
        }
    }

    fn set_latency(&self, sim: &Sim<'_>, host: &str, ms: u64) {
        for other in self.plan.hosts().iter().filter(|other| *other != host) {
            sim.set_link_max_message_latency(host, other.as_str(), Duration::from_millis(ms));
        }
    }

    /// Ends every fault permanently.
    pub(crate) fn heal(&mut self, sim: &mut Sim<'_>, ledger: &Ledger) {
        let now = u64::try_from(sim.elapsed().as_millis()).unwrap_or(u64::MAX);
        ledger.trace(now, "healed");
        self.is_over = true;
        for (_, kind) in std::mem::take(&mut self.under_way) {
            self.end(sim, &kind);
        }
        let hosts: Vec<String> = self
            .plan
            .hosts()
            .into_iter()
            .chain(["client".to_owned()])
            .collect();
        for (i, a) in hosts.iter().enumerate() {
            for b in &hosts[..i] {
                sim.repair(a.as_str(), b.as_str());
            }
        }
        for host in std::mem::take(&mut self.down) {
            sim.bounce(host.as_str());
        }
    }
}

fn each_pair(from: &[String], to: &[String], mut act: impl FnMut(&str, &str)) {
    for a in from {
        for b in to.iter().filter(|b| *b != a) {
            act(a, b);
        }
    }
}

fn touches(kind: &FaultKind) -> Vec<&str> {
    match kind {
        FaultKind::Crash(host)
        | FaultKind::Slow(host, _)
        | FaultKind::SlowDisk(host, _)
        | FaultKind::ClockStep(host, _) => vec![host],
        FaultKind::Hold(a, b) => vec![a, b],
        FaultKind::PowerCut(hosts) => hosts.iter().map(String::as_str).collect(),
        FaultKind::CrashLeader | FaultKind::CutLeader { .. } => Vec::new(),
        FaultKind::Cut { from, to, .. } => from.iter().chain(to).map(String::as_str).collect(),
    }
}
