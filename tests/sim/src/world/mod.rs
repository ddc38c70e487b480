//! One run of one seed: the hosts, the faults, the checks at every step and the end.

mod client;
mod clock;
mod disk;
mod documents;
mod events;
mod faults;
mod hosts;
mod limits;
mod load;
mod mappings;
mod memory;
mod net;
mod probe;
mod queues;
mod replicas;
mod script;
mod versions;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use disk::SimDisk;
use faults::FaultInjector;
use hosts::{ControllerHandle, Host};
use load::{SharedPhase, Users};
use replicas::Replicas;

use crate::invariants;
use crate::invariants::{
    a_message_has_one_holder_at_a_time as holder,
    in_flight_is_never_above_the_account_limit_by_more_than_silent_workers_share as account_limit,
};
use crate::ledger::{AccountFunction, Ledger};
use crate::plan::RunPlan;

/// The maximum time until the first functions are ready, in milliseconds.
const READY_WITHIN_MS: u64 = 60_000;
/// The maximum time until all requests have completed, in milliseconds: the clients' timeout and a
/// little more.
const QUIET_WITHIN_MS: u64 = 20_000;
/// The maximum time until accepted events have run, in milliseconds. It covers the leases of lost
/// gateways, and the delays after throttles and system errors.
const EVENTS_WITHIN_MS: u64 = 240_000;
/// The lease of an asynchronous event, in milliseconds. Events that a crashed gateway had leased
/// run again after this time, even if they ran before. The probes must not overlap with these runs.
const LEASE_MS: u64 = 35_000;
/// The maximum duration of the probes, in milliseconds.
const PROBED_WITHIN_MS: u64 = 220_000;
/// The maximum time until the replicas are equal, in milliseconds.
const EQUAL_WITHIN_MS: u64 = 10_000;
/// The time for which a worker counts as silent after a fault that may have cut it off, in
/// milliseconds.
const SILENT_FOR_MS: u64 = 16_000;

/// Returns the time of the run, in milliseconds.
pub(crate) fn now_ms() -> u64 {
    let elapsed = turmoil::sim_elapsed().unwrap_or_default();
    u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX)
}

/// The result of a run.
#[derive(Debug)]
pub struct Report {
    /// The invariant violations.
    pub violations: Vec<String>,
    /// Hash of the trace.
    pub hash: u64,
    /// Lines of the trace.
    pub lines: u64,
    /// Simulated time, in milliseconds.
    pub simulated_ms: u64,
    /// The number of invocations that were sent, and the number that ran and responded.
    pub invocations: (usize, usize),
    /// The number of metadata calls.
    pub calls: usize,
    /// The number of metadata call histories that were checked for linearizability, and the number
    /// that were too large to be decided.
    pub histories: (usize, usize),
    /// The number of faults.
    pub faults: usize,
}

/// The run in progress.
struct World<'a> {
    plan: Arc<RunPlan>,
    sim: turmoil::Sim<'a>,
    ledger: Ledger,
    control: SharedPhase,
    faults: FaultInjector,
    replicas: Replicas,
    /// The last time at which a fault may have kept each worker from its controllers.
    touched: BTreeMap<String, u64>,
    /// The number of unreserved concurrent executions that each account may have in use.
    allowed: BTreeMap<String, account_limit::AllowedUsage>,
    /// The functions that have reserved concurrency, and so their own concurrency pool.
    reserved: BTreeSet<AccountFunction>,
}

/// Runs a seed. The real files of the hosts are below `dir`.
///
/// # Errors
/// The directory cannot be written.
pub fn run(seed: u64, dir: &Path, print: bool) -> std::io::Result<Report> {
    let plan = Arc::new(RunPlan::from_seed(seed));
    let ledger = Ledger::default();
    if print {
        ledger.print_trace();
        eprintln!("{plan:#?}");
    }
    hearth_node::blocking::run_inline();
    let runtimes = dir.join("runtimes");
    hosts::create_runtimes(&runtimes)?;
    let mut world = World::new(&plan, dir, &runtimes, &ledger);
    watch_panics(&ledger);
    world.play();
    Ok(world.report())
}

/// Reports a panic in a task as an invariant violation. Without this hook the task's runtime would
/// hide the panic.
fn watch_panics(ledger: &Ledger) {
    let ledger = ledger.clone();
    let before = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        before(info);
        // `record_panic` uses a separate lock, because the panicking task may hold the ledger's
        // main lock.
        let detail = info.to_string().replace('\n', " ");
        ledger.record_panic(&detail);
    }));
}

impl World<'_> {
    fn new(plan: &Arc<RunPlan>, dir: &Path, runtimes: &Path, ledger: &Ledger) -> Self {
        let mut sim = turmoil::Builder::new()
            .rng_seed(plan.seed)
            .enable_random_order()
            .simulation_duration(Duration::from_secs(3_600))
            .tick_duration(Duration::from_millis(plan.timing.tick_ms))
            .min_message_latency(Duration::from_millis(1))
            .max_message_latency(Duration::from_millis(plan.timing.latency_ms))
            .tcp_capacity(65_536)
            .build();
        let control = SharedPhase::default();
        let mut faults = FaultInjector::new(plan);
        let mut replicas = Replicas::default();
        for (number, name) in plan.hosts().iter().enumerate() {
            let host = Host::new(name, plan, number, dir, ledger);
            faults.add_clock(name, Arc::clone(&host.clock));
            let plan = Arc::clone(plan);
            match name.as_bytes()[0] {
                b'c' => {
                    let disk = SimDisk::new(plan.seed ^ host_seed(number), plan.timing.sync_ms);
                    let slot = ControllerHandle::default();
                    faults.add_controller(name, disk.clone(), slot.clone());
                    replicas.add(name, slot.clone());
                    sim.host(name.as_str(), move || {
                        let life = hosts::controller(
                            host.clone(),
                            Arc::clone(&plan),
                            disk.clone(),
                            slot.clone(),
                        );
                        host_task(life)
                    });
                }
                b'w' => {
                    let runtimes = runtimes.to_owned();
                    sim.host(name.as_str(), move || {
                        let runtimes: PathBuf = runtimes.clone();
                        let life = hosts::worker(host.clone(), Arc::clone(&plan), runtimes);
                        host_task(life)
                    });
                }
                _ => sim.host(name.as_str(), move || {
                    let life = hosts::gateway(host.clone(), Arc::clone(&plan));
                    host_task(life)
                }),
            }
        }
        let users = Users {
            plan: Arc::clone(plan),
            ledger: ledger.clone(),
            control: control.clone(),
            zip: client::zip().into(),
        };
        sim.host("client", move || {
            let life = users.clone().run();
            host_task(life)
        });
        let reserved = plan.load.functions.iter().filter(|f| f.reserved.is_some());
        let reserved = reserved.map(|f| (f.account.to_owned(), f.name.to_owned()));
        Self {
            plan: Arc::clone(plan),
            reserved: reserved.collect(),
            allowed: BTreeMap::new(),
            sim,
            ledger: ledger.clone(),
            control,
            faults,
            replicas,
            touched: BTreeMap::new(),
        }
    }

    fn now(&self) -> u64 {
        u64::try_from(self.sim.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Executes the whole run. An invariant violation ends the run early.
    fn play(&mut self) {
        let ready = |world: &Self| world.control.phase().is_ready;
        if !self.until(READY_WITHIN_MS, ready) {
            return self.report_timeout("the first functions are there");
        }
        // Discard the limits observed during setup, because no concurrency was reserved yet and
        // they were too high.
        self.allowed.clear();
        let begin = self.now();
        self.faults.begin(begin);
        let faulty_ms = self.plan.faulty_ms;
        self.until(faulty_ms, |_| false);
        self.faults.heal(&mut self.sim, &self.ledger);
        let healed = self.now();
        if self.is_broken() {
            return;
        }
        self.control.phase().disturbed.record_fault(healed);
        self.until(self.plan.healed_ms, |_| false);
        self.control.phase().is_load_over = true;
        let quiet = |world: &Self| {
            let seen = world.ledger.seen();
            let is_idle = world.plan.load.has_events || seen.running.is_empty();
            is_idle && seen.invocations.values().all(|i| i.ending.is_some())
        };
        self.until(QUIET_WITHIN_MS, quiet);
        if self.is_broken() {
            return;
        }
        let leases_end = healed
            + if self.plan.load.has_events {
                LEASE_MS
            } else {
                0
            };
        self.until(EVENTS_WITHIN_MS, |world| {
            let seen = world.ledger.seen();
            world.now() >= leases_end
                && seen.running.is_empty()
                && invariants::an_accepted_event_is_run_to_its_end::holds(&seen)
                && holder::are_received(&seen)
        });
        if self.is_broken() {
            return;
        }
        let (settled, now) = (healed + SETTLED_MS, self.now());
        let mut seen = self.ledger.seen();
        holder::check(&mut seen, now);
        invariants::an_accepted_event_is_run_to_its_end::check(&mut seen, settled, now);
        invariants::every_invocation_gets_one_response::check(&mut seen, settled, now);
        drop(seen);
        self.control.phase().may_probe = true;
        if !self.until(PROBED_WITHIN_MS, |world| world.control.phase().is_probed) {
            return self.report_timeout("the probes end");
        }
        if self.is_broken() {
            return;
        }
        self.until(EQUAL_WITHIN_MS, |world| world.replicas.are_equal());
        let (equal, now) = (self.replicas.are_equal(), self.now());
        let mut seen = self.ledger.seen();
        if !equal {
            let detail = self.replicas.describe();
            seen.violate("replicas of a healed cluster become equal", now, &detail);
        }
        invariants::acknowledged_writes_are_never_lost_and_reads_never_go_back::check(
            &mut seen, now,
        );
    }

    fn is_broken(&self) -> bool {
        !self.ledger.seen().broken.violations.is_empty()
    }

    /// Reports that the run did not reach the state `what` in time. Nothing is reported if an
    /// invariant violation ended the run early.
    fn report_timeout(&mut self, what: &str) {
        if self.is_broken() {
            return;
        }
        let now = self.now();
        let detail = format!("{what} too late");
        invariants::the_healed_cluster_serves::check(&mut self.ledger.seen(), &[detail], now);
    }

    /// Steps until `done`, for at most this time, and returns whether `done` was reached. An
    /// invariant violation stops the steps too.
    fn until(&mut self, within_ms: u64, done: impl Fn(&Self) -> bool) -> bool {
        let end = self.now() + within_ms;
        while self.now() < end {
            if done(self) {
                return true;
            }
            if let Err(error) = self.sim.step() {
                let now = self.now();
                self.ledger
                    .seen()
                    .violate("the simulation goes on", now, &error.to_string());
            }
            self.check_invariants();
            if self.is_broken() {
                return false;
            }
        }
        done(self)
    }

    /// Checks the invariants after every step.
    fn check_invariants(&mut self) {
        let now = self.now();
        // Check the replicas before injecting faults, because a crashed controller can no longer be
        // checked.
        self.replicas.check_replicas(&mut self.ledger.seen(), now);
        for host in self.faults.step(&mut self.sim, &self.ledger, now) {
            self.touched.insert(host, now);
        }
        if self.faults.are_under_way() {
            self.control.phase().disturbed.record_fault(now);
        }
        self.count_accounts(now);
        self.ledger.report_panics(now);
    }

    fn count_accounts(&mut self, now: u64) {
        let mut seen = self.ledger.seen();
        if let Some(committed) = self.replicas.take_unreserved() {
            let touched = self.touched.iter();
            let silent = touched.filter(|(_, at)| *at + SILENT_FOR_MS > now);
            let silent = silent.map(|(host, _)| host.clone()).collect();
            for (account, committed) in committed {
                let allowed = self.allowed.entry(account).or_default();
                allowed.on_committed(&committed, &silent);
            }
        }
        for (account, allowed) in &self.allowed {
            account_limit::check(&mut seen, account, &self.reserved, allowed, now);
        }
    }

    fn report(&self) -> Report {
        let (hash, lines) = self.ledger.fingerprint();
        let seen = self.ledger.seen();
        let ran = |i: &&crate::ledger::Invocation| {
            matches!(i.ending, Some(crate::ledger::InvocationOutcome::Ran { .. }))
        };
        Report {
            violations: seen.broken.violations.clone(),
            hash,
            lines,
            simulated_ms: self.now(),
            invocations: (
                seen.invocations.len(),
                seen.invocations.values().filter(ran).count(),
            ),
            calls: seen.calls.values().map(Vec::len).sum(),
            histories: (seen.calls.len(), seen.broken.undecided),
            faults: self.faults.begun(),
        }
    }
}

/// Wraps a host's future in the type that turmoil needs.
async fn host_task(life: impl Future<Output = ()>) -> turmoil::Result {
    life.await;
    Ok(())
}

/// The time after the last fault in which an invocation may still get no response, in milliseconds.
/// Keep-alive pings need this long to detect the connections that a partition broke.
const SETTLED_MS: u64 = 5_000;

fn host_seed(number: usize) -> u64 {
    u64::try_from(number).unwrap_or(0) << 32
}
