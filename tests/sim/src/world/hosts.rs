//! The hosts of a run: real controllers, workers and gateways. Each starts as its executable would,
//! in a simulated `NodeEnv`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use hearth_controller::Controller;
use hearth_core::ids::NodeId;
use hearth_node::NodeEnv;
use hearth_node::config::HumanDuration;
use hearth_node::random::SeededRandom;
use hearth_worker::sandbox::driver::ExitStatus;
use hearth_worker::sandbox::fake::{FakeDriver, FakeSandbox};
use parking_lot::{Mutex, MutexGuard};

use super::clock::SimClock;
use super::disk::SimDisk;
use super::net::SimNet;
use super::{now_ms, script};
use crate::ledger::Ledger;
use crate::plan::{ACCOUNTS, RunPlan};

pub(crate) const CONTROLLER_PORT: u16 = 7400;
pub(crate) const GATEWAY_PORT: u16 = 9100;
const WORKER_PORT: u16 = 9120;
const ADMIN_PORT: u16 = 9200;
/// The runtime of the fake sandboxes.
pub(crate) const RUNTIME: &str = "python3.11";

/// The first node id of workers.
const FIRST_WORKER: u64 = 100;

/// Returns the host of the worker with this id.
pub(crate) fn worker_host(id: NodeId) -> String {
    format!("w{}", id.0.saturating_sub(FIRST_WORKER))
}

/// A controller, as the simulated world sees it from outside.
#[derive(Clone, Debug, Default)]
pub(crate) struct ControllerHandle(Arc<Mutex<ControllerProcess>>);

#[derive(Debug, Default)]
pub(crate) struct ControllerProcess {
    pub(crate) controller: Option<Arc<Controller>>,
    /// The number of times that the controller process has started.
    pub(crate) lives: u64,
    /// The reason why the process exited by itself.
    pub(crate) fatal: Option<String>,
}

impl ControllerHandle {
    pub(crate) fn inside(&self) -> MutexGuard<'_, ControllerProcess> {
        self.0.lock()
    }
}

/// The parts of a host that survive its restarts.
#[derive(Clone, Debug)]
pub(crate) struct Host {
    pub(crate) name: String,
    pub(crate) clock: Arc<SimClock>,
    seed: u64,
    boots: Arc<AtomicU64>,
    data_dir: PathBuf,
    ledger: Ledger,
}

impl Host {
    pub(crate) fn new(
        name: &str,
        plan: &RunPlan,
        number: usize,
        dir: &Path,
        ledger: &Ledger,
    ) -> Self {
        let (drift, skew) = plan.clocks.get(number).copied().unwrap_or_default();
        Self {
            name: name.to_owned(),
            clock: SimClock::new(drift, skew),
            seed: plan.seed.wrapping_mul(1_000_003) ^ u64::try_from(number).unwrap_or(0),
            boots: Arc::default(),
            data_dir: dir.join(name),
            ledger: ledger.clone(),
        }
    }

    /// Returns the `NodeEnv` for one run of the host.
    fn node_env(&self) -> NodeEnv {
        let boot = self.boots.fetch_add(1, Ordering::Relaxed);
        NodeEnv {
            clock: Arc::clone(&self.clock) as _,
            random: Arc::new(SeededRandom::new(self.seed ^ boot << 48)),
            net: SimNet::shared(),
        }
    }

    fn node_id(&self, base: u64) -> u64 {
        base + self.name[1..].parse::<u64>().unwrap_or(0)
    }

    fn did_not_start(&self, error: &dyn std::error::Error) {
        let mut text = error.to_string();
        let mut source = error.source();
        while let Some(error) = source {
            text.push_str(&format!(": {error}"));
            source = error.source();
        }
        let detail = format!("{}: {text}", self.name);
        self.ledger
            .seen()
            .violate("a node starts on what it left", now_ms(), &detail);
    }
}

fn ms(ms: u64) -> HumanDuration {
    HumanDuration::from_millis(ms)
}

fn controllers(plan: &RunPlan) -> Vec<String> {
    RunPlan::names('c', plan.size.controllers)
        .iter()
        .map(|name| format!("{name}:{CONTROLLER_PORT}"))
        .collect()
}

/// Runs a controller until it crashes or exits.
pub(crate) async fn controller(
    host: Host,
    plan: Arc<RunPlan>,
    disk: SimDisk,
    slot: ControllerHandle,
) {
    let peers: BTreeMap<u64, String> = (1..).zip(controllers(&plan)).collect();
    let mut options = hearth_controller::Options {
        node_id: host.node_id(0),
        cluster_id: "sim".to_owned(),
        listen: format!("0.0.0.0:{CONTROLLER_PORT}"),
        admin_listen: format!("0.0.0.0:{ADMIN_PORT}"),
        data_dir: host.data_dir.clone(),
        peers,
        ..hearth_controller::Options::default()
    };
    options.accounts.concurrency = u32::try_from(plan.load.account_limit).unwrap_or(u32::MAX);
    options.workers.lease = ms(plan.timing.lease_ms);
    options.workers.margin = ms(plan.timing.margin_ms);
    options.workers.silent_after = ms(1_000);
    options.messages.groups = if plan.load.has_events { 3 } else { 1 };
    // The default depends on the real disk, which a seed does not determine.
    options.messages.bytes.0 = 4 << 20;
    options.raft.snapshot_every = plan.log.snapshot_every;
    options.raft.keep_applied = plan.log.keep_applied;
    let started = hearth_controller::start_on(options, host.node_env(), Arc::new(disk)).await;
    let controller = match started {
        Ok(controller) => Arc::new(controller),
        Err(error) => {
            host.did_not_start(&error);
            return std::future::pending().await;
        }
    };
    {
        let mut inside = slot.inside();
        inside.controller = Some(Arc::clone(&controller));
        inside.lives += 1;
    }
    let reason = controller.fatal().await;
    let detail = format!("{}: {reason}", host.name);
    let promise = "no controller has to end itself";
    host.ledger.seen().violate(promise, now_ms(), &detail);
    slot.inside().fatal = Some(reason);
    std::future::pending().await
}

/// Runs a worker until it crashes.
pub(crate) async fn worker(host: Host, plan: Arc<RunPlan>, runtimes_dir: PathBuf) {
    let options = hearth_worker::Options {
        node_id: host.node_id(FIRST_WORKER),
        cluster_id: "sim".to_owned(),
        listen: format!("0.0.0.0:{WORKER_PORT}"),
        advertise: Some(format!("{}:{WORKER_PORT}", host.name)),
        admin_listen: format!("0.0.0.0:{ADMIN_PORT}"),
        data_dir: host.data_dir.clone(),
        controllers: controllers(&plan),
        runtimes_dir,
        memory_mib: Some(crate::invariants::workers_stay_within_their_memory::WORKER_MIB),
        idle_timeout: ms(6_000),
        max_cold_starts: Some(16),
        // The simulated hosts share a process, and must not bypass the simulated network.
        local_links: false,
        lease: ms(plan.timing.lease_ms),
        // Function logs are disabled, because their writer uses real threads and a real disk, which
        // the simulation does not control.
        logs: hearth_worker::LogsOptions {
            enabled: false,
            ..hearth_worker::LogsOptions::default()
        },
        metrics: hearth_worker::MetricsOptions {
            enabled: false,
            ..hearth_worker::MetricsOptions::default()
        },
        ..hearth_worker::Options::default()
    };
    let (name, ledger) = (host.name.clone(), host.ledger.clone());
    let boot = host.boots.load(Ordering::Relaxed);
    let driver = FakeDriver::new(move |inside: FakeSandbox| -> SandboxScript {
        Box::pin(script::run(
            inside,
            format!("{name}.{boot}"),
            ledger.clone(),
        ))
    });
    match hearth_worker::start(options, host.node_env(), Arc::new(driver)).await {
        Ok(worker) => {
            let _running = worker;
            std::future::pending().await
        }
        Err(error) => {
            host.did_not_start(&error);
            std::future::pending().await
        }
    }
}

type SandboxScript = std::pin::Pin<Box<dyn Future<Output = ExitStatus> + Send>>;

/// Runs a gateway until it crashes.
pub(crate) async fn gateway(host: Host, plan: Arc<RunPlan>) {
    let mut options = hearth_gateway::Options {
        node_id: host.node_id(200),
        cluster_id: "sim".to_owned(),
        controllers: controllers(&plan),
        account_id: ACCOUNTS[0].to_owned(),
        auth: hearth_gateway::Auth::Any,
        queue_timeout: ms(5_000),
        ..hearth_gateway::Options::default()
    };
    options.listen.set_port(GATEWAY_PORT);
    options.admin_listen.set_port(ADMIN_PORT);
    match hearth_gateway::start(options, host.node_env()).await {
        Ok(gateway) => {
            let _running = gateway;
            std::future::pending().await
        }
        Err(error) => {
            host.did_not_start(&error);
            std::future::pending().await
        }
    }
}

/// Creates the directory of the only runtime pack. It needs no real program, because the fake
/// sandbox driver simulates one.
pub(crate) fn create_runtimes(dir: &Path) -> std::io::Result<()> {
    let pack = dir.join(RUNTIME);
    std::fs::create_dir_all(pack.join("root/var/task"))?;
    let manifest = format!("name = '{RUNTIME}'\nrecipe = '1'\nargv = ['/fake', '{{handler}}']\n");
    std::fs::write(pack.join("runtime.toml"), manifest)
}
