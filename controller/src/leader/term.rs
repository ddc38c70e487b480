//! The leader task for one Raft term: its event loop, its periodic ticks and its background tasks.
//! The events are handled in [`super::sessions`], [`super::capacity`] and `reconcile`.

use std::collections::BTreeMap;
use std::time::Duration;

use hearth_core::account::AccountRecord;
use hearth_core::ids::{AccountId, MonotonicMs, NodeId, PoolKey};
use hearth_core::name::FunctionName;
use hearth_core::permits::{GrantChange, GrantTable, LeaderPermits};
use hearth_core::store::DocumentType as _;
use hearth_proto::internal::v1 as pb;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::mpsc;
use tokio::task::{JoinError, JoinSet};
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;

use super::commits::GrantCommitQueue;
use super::needs::CapacityRequests;
use super::reservations::Reservations;
use super::sessions::Sessions;
use super::supervisor::LeaderDependencies;
use super::{LeaderEvent, WorkerStatus};
use crate::machine::CatalogChange;
use crate::proposals;
use crate::raft::ProposeError;
use crate::reconcile::observed::ObservedWorkers;
use crate::reconcile::plan::Preparations;
use crate::rules::reservations::ReservationPlan;
use crate::state::command::Command;
use crate::state::reply::Reply;

/// Interval at which pending capacity requests and lease renewals are processed. Renewals are
/// batched, because each round of acknowledgements needs a quorum check, and the delay is
/// negligible for leases that last many seconds.
const FAST_TICK: Duration = Duration::from_millis(20);
/// Interval between two comparisons of the desired and the observed state. It is far below 250 ms,
/// the minimum duration of a function update.
const RECONCILE_TICK: Duration = Duration::from_millis(50);
/// Interval at which the `plan_*` functions for permits are called. They expect a tick of about a
/// second.
const PERMIT_TICK: Duration = Duration::from_secs(1);
/// The shortest time between two checks for silent workers.
const SILENCE_TICK: Duration = Duration::from_millis(250);
/// Maximum number of proposals and leadership confirmations in flight. At this limit, new events
/// have to wait.
const TASKS_MAX: usize = 1_024;
/// Maximum number of events that are handled in one batch, which is about a millisecond of work.
const TOGETHER_MAX: usize = 32;

/// The result of a background task of the leader.
#[derive(Debug)]
pub(crate) enum TaskResult {
    /// Grants were committed, or the commit failed.
    Granted {
        changes: Vec<GrantChange>,
        result: Result<Reply, ProposeError>,
    },
    /// A worker's incarnation was committed, or the commit failed.
    Registered {
        session: u64,
        result: Result<Reply, ProposeError>,
    },
    /// Leadership was confirmed after these renewals arrived, or the confirmation failed.
    Confirmed {
        renewals: Vec<(NodeId, pb::Renewal)>,
        is_leader: bool,
    },
    /// The reservations were planned, or the planner panicked.
    Planned(Result<ReservationPlan, JoinError>),
    /// A proposal has completed. Nothing remains to be done, because its effect is visible in the
    /// replicated state.
    Proposed {
        what: &'static str,
        result: Result<Reply, ProposeError>,
    },
}

/// All in-memory state of the leader for one term.
#[derive(Debug)]
pub(crate) struct LeaderTerm {
    pub(crate) deps: LeaderDependencies,
    pub(super) elected: Election,
    pub(crate) permits: LeaderPermits,
    pub(crate) observed: ObservedWorkers,
    pub(super) sessions: Sessions,
    pub(super) needs: CapacityRequests,
    pub(crate) preparations: Preparations,
    pub(crate) without_worker: UnplacedPools,
    pub(super) reservations: Reservations,
    pub(super) confirmation: LeadershipConfirmation,
    pub(super) next_tick: PendingTickWork,
    pub(super) proposals: Proposals,
}

/// The number of the leader's Raft term, and the time at which it started.
#[derive(Debug)]
pub(super) struct Election {
    pub(super) term: u64,
    pub(super) at: MonotonicMs,
}

/// The provisioned pools with permits that cannot be placed on any worker.
#[derive(Debug)]
pub(crate) struct UnplacedPools {
    /// Each pool, with the reason why its permits cannot be placed.
    pub(crate) pools: BTreeMap<PoolKey, String>,
    /// The time of the last search for workers for these pools.
    pub(crate) searched_at: MonotonicMs,
}

/// Tracks the quorum check that this controller still leads. Workers' lease renewals are
/// acknowledged only after such a check.
#[derive(Debug, Default)]
pub(super) struct LeadershipConfirmation {
    /// Renewals that arrived since the last confirmation started.
    pub(super) renewals: Vec<(NodeId, pb::Renewal)>,
    pub(super) is_running: bool,
}

/// Flags that request additional work from the next fast tick.
#[derive(Debug, Default)]
pub(super) struct PendingTickWork {
    /// Whether idle permits must be taken back from the workers that hold them. If so, the tick
    /// plans which shares to shrink.
    pub(super) is_move_needed: bool,
    /// Whether changes were missed, so that any pool's limit may have changed. If so, the tick
    /// checks all pools.
    pub(super) are_limits_unsure: bool,
}

/// Bookkeeping for the commands that the leader proposes.
#[derive(Debug, Default)]
pub(super) struct Proposals {
    pub(super) commits: GrantCommitQueue,
    /// The time at which a health change was last proposed for each worker, so that it is not
    /// proposed again too soon.
    pub(super) health_at: BTreeMap<NodeId, MonotonicMs>,
    pub(super) tasks: JoinSet<TaskResult>,
}

impl LeaderTerm {
    /// Starts a term. The state must have everything that was committed before the term.
    pub(crate) fn begin(deps: LeaderDependencies, term: u64) -> Self {
        let now = MonotonicMs(deps.clock.monotonic_ms());
        let timing = deps.options.timing;
        let permits = deps
            .consensus
            .read(|m| LeaderPermits::elected(timing, m.state().grants.table(), now));
        Self {
            deps,
            elected: Election { term, at: now },
            permits,
            observed: ObservedWorkers::default(),
            sessions: Sessions::default(),
            needs: CapacityRequests::default(),
            preparations: Preparations::default(),
            without_worker: UnplacedPools {
                pools: BTreeMap::new(),
                searched_at: now,
            },
            reservations: Reservations::default(),
            confirmation: LeadershipConfirmation::default(),
            next_tick: PendingTickWork::default(),
            proposals: Proposals::default(),
        }
    }

    /// Runs until `stop`. Dropping the future ends the term too: sessions and pending requests
    /// close.
    pub(super) async fn run(
        mut self,
        mut events: mpsc::Receiver<LeaderEvent>,
        stop: CancellationToken,
    ) {
        let mut fast = tokio::time::interval(FAST_TICK);
        let mut permit = tokio::time::interval(PERMIT_TICK);
        let mut silence = tokio::time::interval(PERMIT_TICK);
        let mut reconcile = tokio::time::interval(RECONCILE_TICK);
        for tick in [&mut fast, &mut permit, &mut silence, &mut reconcile] {
            tick.set_missed_tick_behavior(MissedTickBehavior::Skip);
        }
        let (_, mut changes) = self.deps.consensus.read(|m| m.subscribe());
        let mut applied = self.deps.consensus.watch_applied();
        // Only a new log entry can give a reconciled leader work.
        let mut is_reconciled = false;
        loop {
            let is_idle = self.proposals.tasks.len() < TASKS_MAX;
            tokio::select! {
                () = stop.cancelled() => return,
                change = changes.recv() => self.on_change(change),
                Some(done) = self.proposals.tasks.join_next() => match done {
                    Ok(done) => self.on_done(done),
                    // The runtime is shutting down.
                    Err(error) if error.is_cancelled() => return,
                    Err(error) => {
                        // The proposal's result is lost, so restart the leader task with fresh
                        // state.
                        tracing::error!(%error, "a proposal of the leader panicked");
                        return;
                    }
                },
                Some(event) = events.recv(), if is_idle => self.on_event(event),
                _ = fast.tick(), if self.has_fast_work() => self.on_fast_tick(),
                Ok(()) = applied.changed(), if is_reconciled => is_reconciled = false,
                _ = reconcile.tick(), if !is_reconciled => is_reconciled = !self.reconcile(),
                _ = permit.tick() => {
                    self.on_permit_tick();
                    self.raise_level();
                    self.plan_reservations();
                }
                _ = silence.tick() => {
                    let next = Duration::from_millis(self.on_silence_tick());
                    if next < PERMIT_TICK {
                        silence.reset_after(next.max(SILENCE_TICK));
                    }
                }
            }
            if self.proposals.tasks.len() < TASKS_MAX {
                drain_ready(&mut events).for_each(|event| self.on_event(event));
            }
            self.flush_commits();
        }
    }

    pub(crate) fn now(&self) -> MonotonicMs {
        MonotonicMs(self.deps.clock.monotonic_ms())
    }

    /// Returns the cutoff time for liveness: a worker counts as present only if the leader has
    /// heard from it since then.
    pub(crate) fn heard_since(&self, now: MonotonicMs) -> MonotonicMs {
        MonotonicMs(now.0.saturating_sub(self.deps.options.silent_after_ms))
    }

    fn on_event(&mut self, event: LeaderEvent) {
        match event {
            LeaderEvent::Open {
                session,
                register,
                orders,
            } => self.on_open(session, register, orders),
            LeaderEvent::Report {
                session,
                worker,
                report,
            } => self.on_report(session, NodeId(worker), report),
            LeaderEvent::Closed { session, worker } => self.on_closed(session, NodeId(worker)),
            LeaderEvent::Status { reply } => {
                let now = self.now();
                let reported = self.observed.iter().filter(|(_, w)| w.has_reported());
                let status = reported.map(|(id, w)| WorkerStatus {
                    id,
                    sandboxes: w.sandboxes,
                    capacity: self.sessions.capacity(id),
                    in_flight: w.in_flight,
                    draining: w.draining,
                    silent_ms: now.since(w.last_heard),
                    release: self.sessions.release(id).to_owned(),
                    runtimes: w.runtimes.clone(),
                });
                let _ = reply.send(status.collect());
            }
            LeaderEvent::UnbackedReservations { reply } => {
                let _ = reply.send(self.reservations.unbacked.clone());
            }
            LeaderEvent::Provisioned {
                account,
                name,
                reply,
            } => {
                let _ = reply.send(self.provisioned_status(&account, &name));
            }
            LeaderEvent::Need { request, reply } => self.on_need(request, reply),
        }
    }

    /// Handles a change of the replicated state. If it lowers a concurrency limit, permits are
    /// taken back at the next fast tick, without waiting for the slower permit tick.
    fn on_change(&mut self, change: Result<CatalogChange, RecvError>) {
        match change {
            Ok(CatalogChange::Function { account, name, .. }) => {
                let permits = &mut self.permits;
                let is_lower = self.deps.consensus.read(|m| {
                    let key = (account.clone(), name.clone());
                    self.reservations.on_function_changed(m.state(), key);
                    let table = m.state().grants.table();
                    on_function_changed(permits, table, &account, &name)
                });
                self.next_tick.is_move_needed |= is_lower;
            }
            Ok(CatalogChange::Document { key, .. }) if key.kind == AccountRecord::KIND => {
                self.next_tick.are_limits_unsure = true;
            }
            // These changes cannot affect a concurrency limit.
            Ok(
                CatalogChange::Document { .. }
                | CatalogChange::Worker { .. }
                | CatalogChange::Drain { .. },
            ) => {}
            // Changes were missed, so any limit may have changed. `Closed` does not occur in
            // practice, because the feed's sender lives as long as this node's consensus.
            Ok(CatalogChange::Restored) | Err(RecvError::Lagged(_) | RecvError::Closed) => {
                self.reservations.on_changes_missed();
                self.next_tick.are_limits_unsure = true;
            }
        }
    }

    fn on_done(&mut self, done: TaskResult) {
        match done {
            TaskResult::Granted { changes, result } => self.on_granted(&changes, result),
            TaskResult::Registered { session, result } => self.on_registered(session, result),
            TaskResult::Confirmed {
                renewals,
                is_leader,
            } => self.on_confirmed(renewals, is_leader),
            TaskResult::Planned(result) => self.on_reservations_planned(result),
            TaskResult::Proposed { what, result } => match result {
                Ok(_) => {}
                // Logging is enough: a later tick sees that the change is missing from the state,
                // and proposes it again.
                Err(error) => tracing::warn!(what, %error, "the leader's proposal failed"),
            },
        }
    }

    /// Whether the fast tick has any work. If not, the tick is skipped so that an idle leader is
    /// not woken.
    fn has_fast_work(&self) -> bool {
        !self.needs.is_empty()
            || !self.confirmation.renewals.is_empty()
            || self.next_tick.is_move_needed
            || self.next_tick.are_limits_unsure
    }

    fn on_fast_tick(&mut self) {
        if !self.needs.is_empty() {
            self.plan_needs();
        }
        let is_move_needed = std::mem::take(&mut self.next_tick.is_move_needed);
        if std::mem::take(&mut self.next_tick.are_limits_unsure) {
            self.plan_shrinks();
        } else if is_move_needed {
            self.plan_urgent_shrinks();
        }
        self.flush_renewals();
    }

    /// Proposes a command in the background. `build` turns the reply into the result for
    /// [`Self::on_done`].
    pub(crate) fn propose(
        &mut self,
        command: &Command,
        build: impl FnOnce(Result<Reply, ProposeError>) -> TaskResult + Send + 'static,
    ) {
        let consensus = self.deps.consensus.clone();
        let admitted = consensus.admit(command);
        self.deps.metrics.proposals.inc();
        self.proposals.tasks.spawn(async move {
            let proposed = match admitted {
                Ok(bytes) => consensus.propose(bytes).await,
                Err(error) => Err(error),
            };
            build(proposed.and_then(|proposed| proposals::decode_reply(&proposed.reply)))
        });
    }
}

/// Returns the messages that are already in `inbox`, without waiting for more. They are handled
/// before the next log entry is built, so that grants requested together share one entry at no cost
/// in latency.
fn drain_ready<T>(inbox: &mut mpsc::Receiver<T>) -> impl Iterator<Item = T> {
    // Harmless: the inbox is empty or closed, and the main loop detects a closed one.
    std::iter::from_fn(|| inbox.try_recv().ok()).take(TOGETHER_MAX)
}

/// Updates the pool limits that a function's change may affect, and returns whether any was
/// lowered. These are the function's own pools (for example when an alias moves its provisioned
/// concurrency to another version) and the account's unreserved pool, which shrinks when
/// concurrency is reserved.
fn on_function_changed(
    permits: &mut LeaderPermits,
    table: &GrantTable,
    account: &AccountId,
    name: &FunctionName,
) -> bool {
    let mut pools = table.pools_of(account, name);
    pools.push(PoolKey::unreserved(account));
    let mut is_lower = false;
    for pool in &pools {
        is_lower |= permits.on_limit_changed(table, pool);
    }
    is_lower
}

#[cfg(test)]
mod tests {
    use hearth_core::ids::{GrantSequence, Incarnation};
    use hearth_core::permits::PermitTiming;

    use super::*;

    #[test]
    fn waiting_events_are_taken_in_bounded_batches() {
        let (outbox, mut inbox) = mpsc::channel(2 * TOGETHER_MAX);
        for event in 0..=TOGETHER_MAX {
            outbox.try_send(event).unwrap();
        }
        assert!(drain_ready(&mut inbox).eq(0..TOGETHER_MAX));
        assert!(drain_ready(&mut inbox).eq([TOGETHER_MAX]));
        assert_eq!(drain_ready(&mut inbox).next(), None);
    }

    #[test]
    fn permits_of_the_old_version_fall_once_its_alias_has_moved() {
        let (account, name) = ("123456789012".parse().unwrap(), "f".parse().unwrap());
        let whole = PoolKey::unreserved(&account);
        let [before, after] = [1, 2].map(|n| PoolKey::provisioned(&account, &name, n));
        let (worker, incarnation) = (NodeId(1), Incarnation(1));
        let mut table = GrantTable::default();
        let registered = table.register_worker(worker, incarnation, GrantSequence(1));
        registered.unwrap();
        table.set_limit(&whole, 98, GrantSequence(2));
        table.set_part(&before, &whole, 2, GrantSequence(2));
        let held = GrantChange::Grow {
            worker,
            pool: before.clone(),
            n: 2,
            incarnation,
        };
        table.apply(&held, GrantSequence(3)).unwrap();
        let timing = PermitTiming::default();
        let mut permits = LeaderPermits::elected(timing, &table, MonotonicMs(0));
        assert!(!on_function_changed(&mut permits, &table, &account, &name));
        table.remove_pool(&before, GrantSequence(4));
        table.set_part(&after, &whole, 2, GrantSequence(4));
        assert!(on_function_changed(&mut permits, &table, &account, &name));
    }
}
