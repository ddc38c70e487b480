//! Worker sessions: registration, heartbeats, lease renewals and detection of silent workers.

use std::collections::BTreeMap;

use hearth_core::capacity::Capacity;
use hearth_core::function::StateReason;
use hearth_core::ids::{GrantSequence, Incarnation, MonotonicMs, NodeId, PoolKey};
use hearth_core::permits::{GrantTable, PoolReport, Renewal, RenewalReply, ShrinkResponse};
use hearth_core::planted::{self, PlantedBug};
use hearth_core::runtime::{ArchiveStatus, WorkerRuntimes};
use hearth_proto::convert;
use hearth_proto::internal::v1 as pb;
use pb::worker_order::Order;
use pb::worker_report::Report;
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;

use super::term::{LeaderTerm, TaskResult};
use crate::raft::ProposeError;
use crate::reconcile::observed::{ObservedWorker, ProvisionedSandboxes};
use crate::skipped::ok_or_warn;
use crate::state::command::{ClusterRole, Command, Registration};
use crate::state::reply::Reply;

/// Delay before a change of a worker's health is proposed again if it is still not in the state,
/// milliseconds.
const HEALTH_AGAIN_MS: u64 = 1_000;
/// The limits on the texts and lists in a worker's registration, so that it fits into a log entry.
const TEXT_MAX: usize = 256;
const LIST_MAX: usize = 64;

/// A worker's open connection.
#[derive(Debug)]
struct Session {
    number: u64,
    orders: mpsc::Sender<pb::WorkerOrder>,
    release: String,
    capacity: Option<Capacity>,
}

/// A session that has not started yet, because the worker's registration is still being committed.
#[derive(Debug)]
struct PendingSession {
    worker: NodeId,
    registration: Registration,
    release: String,
    orders: mpsc::Sender<pb::WorkerOrder>,
    /// Whether this incarnation of the worker was already registered, which means that the worker
    /// has reconnected and not restarted.
    is_known: bool,
}

/// All connections of workers.
#[derive(Debug, Default)]
pub(super) struct Sessions {
    open: BTreeMap<NodeId, Session>,
    opening: BTreeMap<u64, PendingSession>,
    /// The time when each worker was last heard from in this term, closed sessions included.
    last_heard: BTreeMap<NodeId, MonotonicMs>,
}

impl Sessions {
    fn is_current(&self, worker: NodeId, number: u64) -> bool {
        self.open.get(&worker).is_some_and(|s| s.number == number)
    }

    /// Whether a restarted worker's new incarnation is already committed, while its session has not
    /// started yet.
    fn is_incarnation_starting(&self, table: &GrantTable) -> bool {
        self.opening.values().any(|opening| {
            let incarnation = Some(opening.registration.incarnation);
            !opening.is_known && table.incarnation(opening.worker) == incarnation
        })
    }

    pub(super) fn capacity(&self, worker: NodeId) -> Option<Capacity> {
        self.open.get(&worker)?.capacity
    }

    fn set_capacity(&mut self, worker: NodeId, report: Option<pb::WorkerCapacity>) {
        if let Some(session) = self.open.get_mut(&worker) {
            session.capacity = report.map(|report| Capacity {
                total_mib: report.total_mib,
                used_mib: report.used_mib,
                charged_mib: report.charged_mib,
                reserved_mib: report.reserved_mib,
                free_mib: report.free_mib,
                saturation_per_mille: report.saturation_per_mille,
            });
        }
    }

    /// Returns the release of a worker with a session; empty if the worker did not report it.
    pub(super) fn release(&self, worker: NodeId) -> &str {
        self.open.get(&worker).map_or("", |s| s.release.as_str())
    }
}

impl LeaderTerm {
    pub(crate) fn is_worker_registering(&self) -> bool {
        let consensus = &self.deps.consensus;
        consensus.read(|m| {
            self.sessions
                .is_incarnation_starting(m.state().grants.table())
        })
    }

    pub(super) fn on_open(
        &mut self,
        session: u64,
        register: pb::RegisterWorker,
        orders: mpsc::Sender<pb::WorkerOrder>,
    ) {
        let worker = NodeId(register.node_id);
        let release = register.release.chars().take(TEXT_MAX).collect();
        let Some(registration) = registration(register) else {
            tracing::warn!(%worker, "a registration is malformed or too large");
            return;
        };
        let incarnation = registration.incarnation;
        let known = self
            .deps
            .consensus
            .read(|m| m.state().grants.table().incarnation(worker));
        let opening = PendingSession {
            worker,
            registration: registration.clone(),
            release,
            orders,
            is_known: known == Some(incarnation),
        };
        self.sessions.opening.insert(session, opening);
        let command = Command::RegisterWorker {
            worker,
            registration,
        };
        self.propose(&command, move |result| TaskResult::Registered {
            session,
            result,
        });
    }

    pub(super) fn on_registered(&mut self, session: u64, result: Result<Reply, ProposeError>) {
        let Some(opening) = self.sessions.opening.remove(&session) else {
            return;
        };
        let worker = opening.worker;
        match result {
            Ok(Reply::Done) => {}
            Ok(Reply::Superseded) => {
                tracing::warn!(%worker, "an older incarnation of the worker was rejected");
                let order = superseded(self.has_successor(worker));
                let _closed = opening.orders.try_send(order);
                return;
            }
            // Dropping the order channel closes the session, and the worker reconnects.
            Ok(other) => return tracing::warn!(%worker, ?other, "a worker was not registered"),
            Err(error) => return tracing::warn!(%worker, %error, "a worker was not registered"),
        }
        let now = self.now();
        let incarnation = opening.registration.incarnation;
        if opening.is_known {
            self.permits.on_reconnected(worker);
        } else {
            self.permits.on_registered(worker, incarnation, now);
        }
        let observed = ObservedWorker {
            incarnation,
            memory_mib: opening.registration.memory_mib,
            free_memory_mib: opening.registration.memory_mib,
            sandboxes: 0,
            runtimes: WorkerRuntimes {
                names: opening.registration.runtimes,
                archives: Vec::new(),
            },
            labels: opening.registration.labels,
            draining: false,
            drain_sent: None,
            last_heard: now,
            in_flight: 0,
            kept: BTreeMap::new(),
        };
        self.observed.insert(worker, observed);
        self.sessions.last_heard.insert(worker, now);
        let session = Session {
            number: session,
            orders: opening.orders,
            release: opening.release,
            capacity: None,
        };
        if self.sessions.open.insert(worker, session).is_some() {
            self.reservations.on_session_ended(worker);
        }
        self.update_session_gauge();
        let lease_ms = self.deps.options.timing.worker_ttl_ms;
        let restore_id = self
            .deps
            .consensus
            .read(|machine| machine.state().restore_id.clone());
        self.order(
            worker,
            Order::RegisterReply(pb::RegisterReply {
                lease_ms,
                restore_id,
            }),
        );
        tracing::info!(%worker, %incarnation, "a worker has opened a session");
    }

    pub(super) fn on_closed(&mut self, session: u64, worker: NodeId) {
        self.sessions.opening.remove(&session);
        if self.sessions.is_current(worker, session) {
            self.end_session(worker);
        }
    }

    /// Whether a valid incarnation of the worker has a session, or is about to have one.
    fn has_successor(&self, worker: NodeId) -> bool {
        let consensus = &self.deps.consensus;
        let incarnation = consensus.read(|m| m.state().grants.table().incarnation(worker));
        incarnation.is_some() && self.sessions.open.contains_key(&worker)
    }

    fn end_session(&mut self, worker: NodeId) {
        self.reservations.on_session_ended(worker);
        self.sessions.open.remove(&worker);
        self.observed.remove(worker);
        self.update_session_gauge();
    }

    fn update_session_gauge(&self) {
        let count = i64::try_from(self.sessions.open.len()).unwrap_or(i64::MAX);
        self.deps.metrics.workers.set(count);
    }

    /// Sends an order to a worker. If the worker's queue of orders is full, its session is closed
    /// and the worker reconnects.
    pub(crate) fn order(&mut self, worker: NodeId, order: Order) {
        let Some(session) = self.sessions.open.get(&worker) else {
            return;
        };
        let order = pb::WorkerOrder { order: Some(order) };
        match session.orders.try_send(order) {
            // The last reports of a closed connection, such as a departure, may still be queued.
            // `LeaderEvent::Closed` follows them, and ends the session.
            Ok(()) | Err(TrySendError::Closed(_)) => {}
            Err(TrySendError::Full(_)) => {
                tracing::warn!(%worker, "a worker does not read its orders");
                self.end_session(worker);
            }
        }
    }

    pub(super) fn on_report(&mut self, session: u64, worker: NodeId, report: Report) {
        if !self.sessions.is_current(worker, session) {
            return;
        }
        match report {
            // Ignore a second registration on the same stream, because it has no new information.
            Report::Register(_) => {}
            Report::Heartbeat(heartbeat) => {
                self.sessions.set_capacity(worker, heartbeat.capacity);
                self.reservations.on_heartbeat(worker, &heartbeat);
                self.on_heartbeat(worker, heartbeat);
            }
            Report::GrantAck(taken) => self.on_grant_taken(worker, &taken),
            Report::ShrinkReply(response) => self.on_shrink_response(worker, &response),
            Report::PrepareReply(prepared) => self.on_prepared(worker, &prepared),
            Report::Departure(departure) => self.on_departure(worker, &departure),
        }
    }

    /// Handles a worker's heartbeat. This is a hot path: a thousand workers send two thousand
    /// heartbeats a second.
    fn on_heartbeat(&mut self, worker: NodeId, heartbeat: pb::Heartbeat) {
        let now = self.now();
        self.sessions.last_heard.insert(worker, now);
        let Some(observed) = self.observed.worker_mut(worker) else {
            return;
        };
        let incarnation = observed.incarnation;
        let renewal = Renewal {
            worker,
            incarnation,
            session: heartbeat.session,
            sent_at: MonotonicMs(heartbeat.sent_at_ms),
            pools: pools(&heartbeat.pools),
        };
        let permits = &mut self.permits;
        let (reply, is_drain_requested) = self.deps.consensus.read(|m| {
            let state = m.state();
            let reply = permits.on_renewal(state.grants.table(), renewal, now);
            (
                reply,
                state.nodes.is_drain_requested(ClusterRole::Worker, worker),
            )
        });
        observed.last_heard = now;
        observed.free_memory_mib = heartbeat.free_memory_mib;
        observed.sandboxes = heartbeat.sandboxes;
        observed.draining = heartbeat.draining || is_drain_requested;
        self.next_tick.is_move_needed |= self.permits.set_draining(worker, observed.draining);
        let is_new = observed.drain_sent != Some(is_drain_requested);
        observed.drain_sent = Some(is_drain_requested);
        if let Some(runtimes) = heartbeat.runtimes
            && are_runtimes(&runtimes.names)
        {
            tracing::info!(%worker, runtimes = ?runtimes.names, "the runtimes of a worker changed");
            let archives = runtimes.archives.into_iter().take(LIST_MAX);
            let archives =
                archives.map(|pb::ArchiveStatus { id, error }| ArchiveStatus { id, error });
            observed.runtimes = WorkerRuntimes {
                names: runtimes.names,
                archives: archives.collect(),
            };
        }
        observed.kept = provisioned_sandboxes(&heartbeat.provisioned);
        let in_flight = heartbeat.pools.iter().map(|used| used.in_flight);
        let in_flight = in_flight.fold(0, u32::saturating_add);
        self.observed.on_load(worker, in_flight);
        match reply {
            Some(RenewalReply::Renewed { session, sent_at }) => {
                let renewal = pb::Renewal {
                    sent_at_ms: sent_at.0,
                    session,
                    superseded: false,
                    has_successor: false,
                };
                self.confirmation.renewals.push((worker, renewal));
            }
            Some(RenewalReply::Superseded) => {
                let order = superseded(self.has_successor(worker)).order;
                self.order(worker, order.expect("made with an order"));
                self.permits.on_forgotten(worker);
                self.end_session(worker);
            }
            None => {}
        }
        self.note_health(worker, incarnation, true, heartbeat.draining, now);
        if is_new {
            let draining = is_drain_requested;
            self.order(worker, Order::SetDraining(pb::SetDraining { draining }));
        }
    }

    /// Confirms with a quorum that this controller still leads, and then acknowledges the pending
    /// lease renewals. The confirmation must start after the renewals arrived. Otherwise a deposed
    /// leader could extend the lease of a worker that the new leader considers silent.
    pub(super) fn flush_renewals(&mut self) {
        if self.confirmation.is_running || self.confirmation.renewals.is_empty() {
            return;
        }
        self.confirmation.is_running = true;
        let renewals = std::mem::take(&mut self.confirmation.renewals);
        let consensus = self.deps.consensus.clone();
        let term = self.elected.term;
        self.proposals.tasks.spawn(async move {
            if planted::is_planted(PlantedBug::RenewalUnconfirmed) {
                let is_leader = true;
                return TaskResult::Confirmed {
                    renewals,
                    is_leader,
                };
            }
            let read = consensus.read_index().await;
            // A successful read index does not prove that this node leads, because a new leader may
            // have served it. In that case this node already knows the new leader, so check the
            // leadership too.
            let leadership = consensus.leadership();
            TaskResult::Confirmed {
                renewals,
                is_leader: read.is_ok() && leadership.is_leader && leadership.term == term,
            }
        });
    }

    pub(super) fn on_confirmed(&mut self, renewals: Vec<(NodeId, pb::Renewal)>, is_leader: bool) {
        self.confirmation.is_running = false;
        if is_leader {
            for (worker, renewal) in renewals {
                self.order(worker, Order::Renewal(renewal));
            }
        }
    }

    fn on_grant_taken(&mut self, worker: NodeId, taken: &pb::GrantAck) {
        let Some(pool) = well_formed(convert::required_pool(taken.pool.as_ref())) else {
            return;
        };
        let sequence = GrantSequence(taken.sequence);
        let granted = self
            .deps
            .consensus
            .read(|m| m.state().grants.table().granted(worker, &pool));
        // Wake the waiting gateways only if the accepted grant is still the current one. Otherwise
        // the worker's report on the newer grant will follow.
        if granted.is_some_and(|g| g.sequence == sequence) {
            self.needs.on_taken(worker, &pool);
            self.observed.on_accepted(worker, pool, sequence);
        }
    }

    fn on_shrink_response(&mut self, worker: NodeId, response: &pb::ShrinkReply) {
        let Some(pool) = well_formed(convert::required_pool(response.pool.as_ref())) else {
            return;
        };
        let response = ShrinkResponse {
            worker,
            pool,
            n: response.permits,
            base: GrantSequence(response.base_sequence),
        };
        let permits = &self.permits;
        let change = self
            .deps
            .consensus
            .read(|m| permits.on_shrink_response(m.state().grants.table(), &response));
        self.push_commits(change);
    }

    fn on_departure(&mut self, worker: NodeId, departure: &pb::Departure) {
        let (permits, reports) = (&mut self.permits, pools(&departure.pools));
        let changes = self
            .deps
            .consensus
            .read(|m| permits.on_departure(m.state().grants.table(), worker, reports));
        self.push_commits(changes);
    }

    fn on_prepared(&mut self, worker: NodeId, prepared: &pb::PrepareReply) {
        let key = convert::version_key(
            &prepared.account,
            &prepared.function,
            &prepared.version,
            prepared.generation,
        );
        let Some(key) = well_formed(key) else {
            return;
        };
        let is_assigned = self.deps.consensus.read(|m| {
            let function = m.state().functions.function(&key.account, &key.function);
            let assignment = m.state().assignment(worker);
            assignment.is_some_and(|own| function.is_none_or(|f| own.allows_function(f)))
        });
        if !is_assigned {
            return;
        }
        let message: String = prepared.reason.chars().take(4 * TEXT_MAX).collect();
        let response = if prepared.ok {
            if prepared.reason_code == "SnapStart" {
                self.preparations.on_snapshot(&key, message);
            }
            Ok(())
        } else {
            Err(StateReason {
                code: prepared.reason_code.chars().take(TEXT_MAX).collect(),
                message,
            })
        };
        self.preparations.on_prepared(worker, &key, response);
    }

    /// Marks workers that have stopped sending heartbeats as unreachable in the state, so that
    /// gateways stop using them.
    /// Returns the milliseconds until the next worker can count as silent.
    pub(super) fn on_silence_tick(&mut self) -> u64 {
        let now = self.now();
        let silent_after_ms = self.deps.options.silent_after_ms;
        let reachable = self.deps.consensus.read(|m| {
            let workers = m.state().nodes.workers().filter(|(_, w)| w.reachable);
            workers
                .map(|(id, w)| (id, w.registration.incarnation, w.draining))
                .collect::<Vec<_>>()
        });
        let mut next_ms = silent_after_ms;
        for (id, incarnation, draining) in reachable {
            let heard = self.sessions.last_heard.get(&id);
            let heard = heard.copied().unwrap_or(self.elected.at);
            next_ms = next_ms.min(silent_after_ms.saturating_sub(now.since(heard)) + 1);
            if now.since(heard) > silent_after_ms {
                self.note_health(id, incarnation, false, draining, now);
            }
        }
        self.forget_silent_workers(now);
        next_ms
    }

    /// Removes the workers that have been silent for `forget_after_ms`.
    fn forget_silent_workers(&mut self, now: MonotonicMs) {
        let limit_ms = self.deps.options.forget_after_ms;
        if limit_ms == 0 {
            return;
        }
        let is_overdue = |id: &NodeId| {
            let heard = self.sessions.last_heard.get(id);
            now.since(heard.copied().unwrap_or(self.elected.at)) > limit_ms
        };
        let absent: Vec<_> = self.deps.consensus.read(|m| {
            let workers = m.state().nodes.workers().filter(|(id, _)| is_overdue(id));
            workers
                .map(|(id, worker)| (id, worker.registration.incarnation))
                .filter(|(id, incarnation)| m.state().is_worker_absent(*id, *incarnation))
                .collect()
        });
        for (worker, incarnation) in absent {
            tracing::info!(%worker, "a silent worker is removed from the cluster");
            let command = Command::ForgetSilentWorker {
                worker,
                incarnation,
            };
            self.propose(&command, |result| TaskResult::Proposed {
                what: "removal of a worker",
                result,
            });
        }
    }

    fn note_health(
        &mut self,
        worker: NodeId,
        incarnation: Incarnation,
        reachable: bool,
        draining: bool,
        now: MonotonicMs,
    ) {
        let known = self.deps.consensus.read(|m| {
            let worker = m.state().nodes.worker(worker);
            worker
                .filter(|w| w.registration.incarnation == incarnation)
                .map(|w| (w.reachable, w.draining))
        });
        let proposed = self.proposals.health_at.get(&worker);
        let is_recent = proposed.is_some_and(|at| now.since(*at) < HEALTH_AGAIN_MS);
        if known.is_none_or(|known| known == (reachable, draining)) || is_recent {
            return;
        }
        self.proposals.health_at.insert(worker, now);
        let command = Command::SetWorkerHealth {
            worker,
            incarnation,
            reachable,
            draining,
        };
        tracing::info!(%worker, reachable, draining, "the health of a worker changed");
        self.propose(&command, |result| TaskResult::Proposed {
            what: "worker health",
            result,
        });
    }
}

fn superseded(has_successor: bool) -> pb::WorkerOrder {
    let renewal = pb::Renewal {
        sent_at_ms: 0,
        session: 0,
        superseded: true,
        has_successor,
    };
    pb::WorkerOrder {
        order: Some(Order::Renewal(renewal)),
    }
}

fn is_text(text: &str) -> bool {
    !text.is_empty() && text.len() <= TEXT_MAX
}

fn are_runtimes(names: &[String]) -> bool {
    names.len() <= LIST_MAX && names.iter().all(|name| is_text(name))
}

/// Converts a worker's registration into the form that the state stores. Returns `None` if it is
/// invalid or exceeds a size limit.
fn registration(register: pb::RegisterWorker) -> Option<Registration> {
    let fits = register.node_id != 0
        && is_text(&register.addr)
        && are_runtimes(&register.runtimes)
        && register.labels.len() <= LIST_MAX
        && register
            .labels
            .iter()
            .all(|(k, v)| is_text(k) && v.len() <= TEXT_MAX);
    fits.then(|| Registration {
        incarnation: Incarnation(register.incarnation),
        addr: register.addr,
        memory_mib: register.memory_mib,
        runtimes: register.runtimes,
        labels: register.labels.into_iter().collect(),
    })
}

/// Returns a part of a worker's report, or logs why it is malformed.
fn well_formed<T>(part: Result<T, impl std::fmt::Display>) -> Option<T> {
    ok_or_warn(part, "a malformed part of a worker's report is ignored")
}

/// Returns the sandboxes that a worker reports for provisioned concurrency, by pool.
fn provisioned_sandboxes(
    provisioned: &[pb::ProvisionedSandboxes],
) -> BTreeMap<PoolKey, ProvisionedSandboxes> {
    provisioned
        .iter()
        .filter_map(|provisioned| {
            let pool = well_formed(convert::required_pool(provisioned.pool.as_ref()))?;
            let failure = provisioned
                .failure
                .chars()
                .take(TEXT_MAX)
                .collect::<String>();
            let provisioned = ProvisionedSandboxes {
                ready: provisioned.ready,
                starting: provisioned.starting,
                failure: Some(failure).filter(|text| !text.is_empty()),
            };
            Some((pool, provisioned))
        })
        .collect()
}

/// Returns a worker's reported usage of each pool. Entries that cannot be parsed are skipped.
fn pools(uses: &[pb::PoolUse]) -> Vec<(PoolKey, PoolReport)> {
    uses.iter()
        .filter_map(|used| {
            let pool = well_formed(convert::required_pool(used.pool.as_ref()))?;
            let report = PoolReport {
                ceiling: used.ceiling,
                in_flight: used.in_flight,
                sequence: GrantSequence(used.sequence),
            };
            Some((pool, report))
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_incarnation_begins_between_the_log_and_its_session() {
        let (worker, incarnation) = (NodeId(1), Incarnation(7));
        let (orders, _orders) = mpsc::channel(1);
        let registration = Registration {
            incarnation,
            addr: "worker-1:9000".into(),
            memory_mib: 1_000,
            runtimes: Vec::new(),
            labels: BTreeMap::new(),
        };
        let opening = PendingSession {
            worker,
            registration,
            release: String::new(),
            orders,
            is_known: false,
        };
        let mut sessions = Sessions::default();
        sessions.opening.insert(1, opening);
        let mut table = GrantTable::default();
        assert!(
            !sessions.is_incarnation_starting(&table),
            "not in the log yet"
        );
        let _ = table.register_worker(worker, incarnation, GrantSequence(1));
        assert!(sessions.is_incarnation_starting(&table));
        sessions.opening.clear();
        assert!(!sessions.is_incarnation_starting(&table), "in session");
    }
}
