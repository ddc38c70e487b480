//! Keeps the workers' reservations up to date: tracks the inputs of `rules::reservations`, plans on
//! another thread when they change, and sends each worker its list if that has changed.

use std::collections::BTreeMap;
use std::sync::Arc;

use hearth_core::capacity::{MEASURED_CHARGES_MAX, UnbackedReservation};
use hearth_core::ids::{MonotonicMs, NodeId};
use hearth_node::blocking;
use hearth_proto::internal::v1 as pb;
use pb::worker_order::Order;
use tokio::task::JoinError;

use super::term::{LeaderTerm, TaskResult};
use crate::reconcile::provision::unprovisioned_memory;
use crate::rules::reservations::{self, Demand, FunctionKey, Host, Reservation, ReservationPlan};
use crate::state::State;

/// The most unbacked reservations that one plan logs.
const WARNINGS_MAX: usize = 10;

/// The inputs and the result of the latest plan.
#[derive(Debug, Default)]
pub(super) struct Reservations {
    /// `None` until the functions are read, and after changes were missed.
    demands: Option<BTreeMap<FunctionKey, Demand>>,
    /// The workers that have reported in their current session.
    workers: BTreeMap<NodeId, WorkerReservations>,
    /// The unprovisioned memory of the workers in the latest plan, MB.
    hosts: BTreeMap<NodeId, u64>,
    /// Whether an input has changed since the latest plan began.
    is_stale: bool,
    is_planning: bool,
    next_plan_at: Option<MonotonicMs>,
    /// The time since which a plan has waited for workers to reconnect.
    waiting_since: Option<MonotonicMs>,
    /// `None` before the first plan of this term.
    pub(super) unbacked: Option<Arc<[UnbackedReservation]>>,
}

#[derive(Debug, Default)]
struct WorkerReservations {
    charges_mib: BTreeMap<FunctionKey, u32>,
    /// The list that was last sent in this session.
    sent: Option<Vec<Reservation>>,
}

impl Reservations {
    pub(super) fn on_function_changed(&mut self, state: &State, key: FunctionKey) {
        let Some(demands) = &mut self.demands else {
            return;
        };
        let function = state.functions.function(&key.0, &key.1);
        let demand = function.and_then(Demand::for_function);
        self.is_stale |= demands.get(&key) != demand.as_ref();
        match demand {
            Some(demand) => demands.insert(key, demand),
            None => demands.remove(&key),
        };
    }

    pub(super) fn on_changes_missed(&mut self) {
        self.demands = None;
    }

    pub(super) fn on_heartbeat(&mut self, worker: NodeId, heartbeat: &pb::Heartbeat) {
        self.is_stale |= heartbeat.runtimes.is_some() || heartbeat.charges.is_some();
        let known = self.workers.entry(worker).or_insert_with(|| {
            self.is_stale = true;
            WorkerReservations::default()
        });
        if let Some(measured) = &heartbeat.charges {
            let parse = |charge: &pb::MeasuredCharge| {
                let key = (charge.account.parse().ok()?, charge.function.parse().ok()?);
                Some((key, charge.sandbox_mib.max(1)))
            };
            let charges = measured.functions.iter().take(MEASURED_CHARGES_MAX);
            known.charges_mib = charges.filter_map(parse).collect();
            if known.charges_mib.len() < measured.functions.len() {
                tracing::warn!(%worker, "malformed or excess charges were skipped");
            }
        }
    }

    pub(super) fn on_session_ended(&mut self, worker: NodeId) {
        self.is_stale |= self.workers.remove(&worker).is_some();
    }

    /// Whether the plan must wait for a worker that has not reconnected, and is not yet known to be
    /// lost. Without its memory and its charges, the lists of the other workers would change twice.
    fn should_wait(&mut self, state: &State, now: MonotonicMs, wait_max_ms: u64) -> bool {
        let mut workers = state.nodes.workers();
        let should_wait = workers.any(|(id, w)| w.reachable && !self.workers.contains_key(&id))
            && now.since(*self.waiting_since.get_or_insert(now)) < wait_max_ms;
        if !should_wait {
            self.waiting_since = None;
        }
        should_wait
    }

    /// Returns the demands, each with the largest charge that a worker reports.
    fn measured_demands(&mut self, state: &State) -> BTreeMap<FunctionKey, Demand> {
        let demands = self.demands.get_or_insert_with(|| {
            let demands = state.functions.iter().filter_map(|function| {
                let demand = Demand::for_function(function)?;
                Some(((function.account.clone(), function.name.clone()), demand))
            });
            demands.collect()
        });
        let mut demands = demands.clone();
        for (key, mib) in self.workers.values().flat_map(|w| &w.charges_mib) {
            if let Some(demand) = demands.get_mut(key) {
                demand.measured_mib = demand.measured_mib.max(Some(*mib));
            }
        }
        demands
    }
}

impl LeaderTerm {
    /// Begins a plan if an input has changed. Otherwise no reservation is visited.
    pub(super) fn plan_reservations(&mut self) {
        let now = self.now();
        let since = self.heard_since(now);
        let known = &mut self.reservations;
        if known.is_planning || Some(now) < known.next_plan_at {
            return;
        }
        let wait_max_ms = self.deps.options.silent_after_ms.saturating_mul(2);
        let demands = self.deps.consensus.read(|m| {
            let mut hosts = unprovisioned_memory(m.state(), &self.observed, since);
            hosts.retain(|id, _| known.workers.contains_key(id));
            known.is_stale |= known.demands.is_none() || hosts != known.hosts;
            if !known.is_stale || known.should_wait(m.state(), now, wait_max_ms) {
                return None;
            }
            known.hosts = hosts;
            Some(known.measured_demands(m.state()))
        });
        let Some(demands) = demands else {
            return;
        };
        let hosts = self.observed.iter().filter_map(|(worker, observed)| {
            Some(Host {
                worker,
                memory_mib: observed.memory_mib,
                unprovisioned_mib: *known.hosts.get(&worker)?,
                runtimes: observed.runtimes.names.clone(),
                labels: observed.labels.clone(),
            })
        });
        let hosts: Vec<Host> = hosts.collect();
        known.is_stale = false;
        known.is_planning = true;
        known.next_plan_at = Some(now.plus(reservations::pause_ms(demands.len(), hosts.len())));
        self.proposals.tasks.spawn(async move {
            TaskResult::Planned(blocking::run(move || reservations::plan(&demands, &hosts)).await)
        });
    }

    pub(super) fn on_reservations_planned(&mut self, result: Result<ReservationPlan, JoinError>) {
        let known = &mut self.reservations;
        known.is_planning = false;
        let mut plan = match result {
            Ok(plan) => plan,
            Err(error) => {
                known.is_stale = true;
                return tracing::error!(%error, "reservations were not planned");
            }
        };
        log_changes(
            known.unbacked.as_deref().unwrap_or_default(),
            &plan.unbacked,
        );
        let count = i64::try_from(plan.unbacked.len()).unwrap_or(i64::MAX);
        self.deps.metrics.unbacked_reservations.set(count);
        known.unbacked = Some(plan.unbacked.into());
        let mut orders = Vec::new();
        for (id, worker) in &mut known.workers {
            // A worker that is silent, or has connected since the plan began, keeps its list.
            let is_draining = self.observed.worker(*id).is_some_and(|w| w.draining);
            let is_planned = is_draining || known.hosts.contains_key(id);
            let list = plan.by_worker.remove(id).unwrap_or_default();
            if is_planned && worker.sent.as_ref() != Some(&list) {
                orders.push((*id, order(&list)));
                worker.sent = Some(list);
            }
        }
        for (worker, order) in orders {
            self.order(worker, order);
        }
    }
}

fn order(list: &[Reservation]) -> Order {
    let reservations = list.iter().map(|one| pb::Reservation {
        account: one.function.0.to_string(),
        function: one.function.1.to_string(),
        sandboxes: one.sandboxes,
        sandbox_mib: one.sandbox_mib,
    });
    Order::SetReservations(pb::SetReservations {
        reservations: reservations.collect(),
    })
}

/// Logs the reservations that have become unbacked, and the end of the shortage.
fn log_changes(before: &[UnbackedReservation], after: &[UnbackedReservation]) {
    let new = after.iter().filter(|one| {
        let key = (&one.account, &one.function);
        let found = before.binary_search_by_key(&key, |old| (&old.account, &old.function));
        found.is_err()
    });
    for one in new.take(WARNINGS_MAX) {
        tracing::warn!(
            account = %one.account,
            function = %one.function,
            requested = one.requested,
            backed = one.backed,
            sandbox_mib = one.sandbox_mib,
            all_unbacked = after.len(),
            "reserved concurrency is not backed by memory"
        );
    }
    if after.is_empty() && !before.is_empty() {
        tracing::info!("all reserved concurrency is backed by memory again");
    }
}
