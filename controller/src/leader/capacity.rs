//! Handles gateways' requests for capacity: plans which workers get more permits, commits those
//! grants and notifies the workers. The planning rules are in `hearth_core::permits`.

use std::collections::BTreeSet;

use hearth_core::function::{Function, FunctionVersion};
use hearth_core::ids::{MonotonicMs, NodeId, PoolKey, Version};
use hearth_core::permits::{
    CapacityNeed, CommittedShare, GrantChange, GrantTable, GrowPlan, LeaderPermits, PermitAction,
};
use hearth_core::provider::WorkerPlacement;
use hearth_proto::internal::v1 as pb;
use pb::need_capacity_reply::Outcome;
use pb::worker_order::Order;
use tokio::sync::oneshot;

use super::commits::GrantCommitQueue;
use super::needs::{self, NEED_DEADLINE_MS, NeedKey, Waiter, WorkerPreference};
use super::term::{LeaderTerm, TaskResult};
use crate::raft::ProposeError;
use crate::reconcile::observed::ObservedWorkers;
use crate::state::command::Command;
use crate::state::reply::Reply;

/// To keep planning cheap, it first examines the preferred workers, only this many workers that
/// hold permits of the pool, and `OTHERS_EXAMINED` other workers. All workers are examined only if
/// these are not enough.
const HOLDERS_EXAMINED: usize = 64;
const OTHERS_EXAMINED: usize = 4;

/// The result of planning a capacity request.
enum PlanOutcome {
    NotFound,
    Grow {
        pool: PoolKey,
        plan: GrowPlan,
        /// Workers that have not yet reported on their latest grant, and so may have free permits
        /// that the leader does not know about.
        unreported: Vec<NodeId>,
    },
}

/// Returns the connected workers that have not yet reported on their latest grant of the pool. They
/// may have free permits, so they must be considered before a gateway is throttled.
fn unreported(
    table: &GrantTable,
    need: &CapacityNeed,
    permits: &LeaderPermits,
    observed: &ObservedWorkers,
    since: MonotonicMs,
) -> Vec<NodeId> {
    let is_unreported = |(worker, granted): &(NodeId, CommittedShare)| {
        let reported = observed.worker(*worker).filter(|w| w.last_heard >= since);
        let is_behind = reported.is_some_and(|w| {
            let report = permits.report(*worker, &need.pool);
            // A worker that has not reported since it reconnected counts too, because its earlier
            // report may be stale.
            !w.has_reported() || report.map(|r| r.sequence) != Some(granted.sequence)
        });
        is_behind && !need.outside.contains(worker)
    };
    let shares = table.shares(&need.pool).filter(is_unreported);
    shares.map(|(worker, _)| worker).collect()
}

/// Whether an unreported worker has yet to accept a grant with idle permits. Until then it rejects
/// invocations, although the permits are not in use.
fn awaits_grant(
    worker: NodeId,
    table: &GrantTable,
    pool: &PoolKey,
    permits: &LeaderPermits,
    observed: &ObservedWorkers,
) -> bool {
    table.granted(worker, pool).is_some_and(|granted| {
        let report = permits.report(worker, pool).unwrap_or_default();
        report.in_flight < granted.n && !observed.has_accepted(worker, pool, granted.sequence)
    })
}

/// Whether a worker's share of a pool may soon yield free permits. That is so in three cases:
/// - The worker is draining, and so releases its unused permits.
/// - The worker has lost its connection or has not found this leader yet, so it may have idle
///   permits.
/// - The worker has released permits. They become free once that is committed, unless the pool's
///   limit was lowered.
fn may_spare(
    worker: NodeId,
    granted: CommittedShare,
    table: &GrantTable,
    pool: &PoolKey,
    permits: &LeaderPermits,
    observed: &ObservedWorkers,
    now: MonotonicMs,
) -> bool {
    match observed.worker(worker).filter(|w| w.has_reported()) {
        Some(known) => {
            let report = permits.report(worker, pool).unwrap_or_default();
            let is_lower = report.sequence == granted.sequence && report.ceiling < granted.n;
            let is_moving = is_lower && table.excess(pool).is_empty();
            (known.draining || is_moving) && report.in_flight < granted.n
        }
        None => permits.is_expected(worker, now),
    }
}

/// Returns the workers that hold permits of the pool, but do not satisfy a placement constraint.
fn holders_outside(
    table: &GrantTable,
    pool: &PoolKey,
    placement: Option<&WorkerPlacement>,
    observed: &ObservedWorkers,
) -> BTreeSet<NodeId> {
    let is_constrained = placement.is_some_and(WorkerPlacement::is_constrained);
    let is_outside = |worker: &NodeId| {
        let known = observed.worker(*worker);
        known.map_or(is_constrained, |worker| {
            !worker.matches_placement(placement)
        })
    };
    let shares = placement.iter().flat_map(|_| table.shares(pool));
    shares
        .map(|(worker, _)| worker)
        .filter(is_outside)
        .collect()
}

/// Returns the code and configuration with which invocations of a version run. For `$LATEST`, they are the
/// previous ones until an update has succeeded.
fn serving_version(function: &Function, version: Version) -> &FunctionVersion {
    let published = match version {
        Version::Latest => None,
        Version::Number(_) => function.version(version),
    };
    let latest = || function.serving.as_ref().unwrap_or(&function.latest);
    published.unwrap_or_else(latest)
}

impl LeaderTerm {
    pub(super) fn on_need(
        &mut self,
        request: pb::NeedCapacityRequest,
        reply: oneshot::Sender<pb::NeedCapacityReply>,
    ) {
        self.deps.metrics.permits.needs.inc();
        // Skip a cancelled request. A gateway sends its request through several controllers, and
        // cancels the others after the first response.
        if reply.is_closed() {
            return;
        }
        let (Ok(account), Ok(function)) = (request.account.parse(), request.function.parse())
        else {
            let _closed = reply.send(needs::without_workers(Outcome::NotFound));
            return;
        };
        let waiter = Waiter {
            wanted: request.missing_permits,
            memory_mib: request.memory_mib,
            rejected_by: request.rejected_by.into_iter().map(NodeId).collect(),
            ejected: request.ejected.into_iter().map(NodeId).collect(),
            preference: WorkerPreference {
                workers: request.preferred.into_iter().map(NodeId).collect(),
                is_exclusive: request.only_preferred,
            },
            reply,
            until: self.now().plus(NEED_DEADLINE_MS),
        };
        // An empty version stands for `$LATEST`.
        let version = Version::try_from(request.version).unwrap_or(Version::Latest);
        let key = (account, function, version);
        let now = self.now();
        self.needs.push(key.clone(), waiter);
        if let Some(requested) = self.needs.missing_permits(&key, now) {
            self.plan_one(&key, requested, now);
        }
    }

    /// Plans all pending requests.
    pub(super) fn plan_needs(&mut self) {
        let now = self.now();
        for (key, requested) in self.needs.plannable(now) {
            self.plan_one(&key, requested, now);
        }
    }

    fn plan_one(&mut self, key: &NeedKey, requested: u32, now: MonotonicMs) {
        match self.plan_need(key, requested, now) {
            PlanOutcome::NotFound => self
                .needs
                .respond(key, |_| needs::without_workers(Outcome::NotFound)),
            PlanOutcome::Grow {
                pool,
                plan,
                unreported,
            } => self.on_plan(key, pool, plan, &unreported, now),
        }
    }

    fn plan_need(&mut self, key: &NeedKey, requested: u32, now: MonotonicMs) -> PlanOutcome {
        let since = self.heard_since(now);
        let requested_mib = self.needs.memory_mib(key);
        let (mut ejected, preference) = (self.needs.ejected(key), self.needs.preference(key));
        let exhausted = self.needs.exhausted(key);
        let (permits, observed) = (&mut self.permits, &self.observed);
        self.deps.consensus.read(|m| {
            let state = m.state();
            let Some(function) = state.functions.function(&key.0, &key.1) else {
                return PlanOutcome::NotFound;
            };
            let version = serving_version(function, key.2);
            let memory_mib = requested_mib.unwrap_or(version.config.memory_mib);
            let placement = function.placement(version);
            let placement = Some(&placement);
            let table = state.grants.table();
            let pool = function.pool();
            let need = CapacityNeed {
                outside: holders_outside(table, &pool, placement, observed),
                exhausted,
                preferred: preference.workers,
                worker_count: observed.count(),
                count: requested,
                pool,
            };
            // If the pool's limit is zero, the function may not run at all. The request is then
            // rejected, however many permits workers still hold.
            let may_run = table.limit(&need.pool) > Some(0);
            let holders = || table.shares(&need.pool).map(|(worker, _)| worker);
            if !may_run {
                ejected.clear();
            } else if preference.is_exclusive {
                ejected.extend(holders().filter(|id| !need.preferred.contains(id)));
            }
            let candidates = |holders_max, others| {
                let named = holders()
                    .take(holders_max)
                    .chain(need.preferred.iter().copied());
                let others = if preference.is_exclusive { 0 } else { others };
                observed.candidates(memory_mib, placement, since, &ejected, named, others)
            };
            let some = candidates(HOLDERS_EXAMINED, OTHERS_EXAMINED);
            let has_holders = holders().nth(HOLDERS_EXAMINED).is_none();
            let plan = permits.plan_grow_with_subset(table, &need, &some, has_holders, now);
            let plan = plan.unwrap_or_else(|| {
                permits.plan_grow(table, &need, &candidates(usize::MAX, usize::MAX), now)
            });
            if plan != GrowPlan::Throttle {
                return PlanOutcome::Grow {
                    pool: need.pool,
                    plan,
                    unreported: Vec::new(),
                };
            }
            let unreported = unreported(table, &need, permits, observed, since);
            // A worker that the gateways have ejected may hold idle permits that it has not
            // reported yet. Wait for its report, after which those permits can move to another
            // worker.
            let may_move = unreported.iter().any(|worker| ejected.contains(worker));
            let (pending, unreported): (Vec<_>, Vec<_>) = unreported
                .into_iter()
                .partition(|id| awaits_grant(*id, table, &need.pool, permits, observed));
            let may_arrive =
                !pending.is_empty() && unreported.iter().all(|id| need.exhausted.contains(id));
            let may_return = table.shares(&need.pool).any(|(worker, granted)| {
                may_spare(worker, granted, table, &need.pool, permits, observed, now)
            });
            let should_wait = may_run && (may_move || may_arrive || may_return);
            PlanOutcome::Grow {
                pool: need.pool,
                plan: if should_wait { GrowPlan::Wait } else { plan },
                unreported,
            }
        })
    }

    fn on_plan(
        &mut self,
        key: &NeedKey,
        pool: PoolKey,
        plan: GrowPlan,
        unreported: &[NodeId],
        now: MonotonicMs,
    ) {
        let is_changing =
            |worker: &NodeId| self.proposals.commits.has_pending_change(*worker, &pool);
        match plan {
            GrowPlan::Commit(changes) => {
                self.record_granted(&changes);
                let grantees = changes.iter().map(|change| change.key().0).collect();
                self.push_urgent(changes);
                self.needs.await_grant(key, pool, grantees, now);
            }
            // These workers' shares have changes waiting to be committed, so the idle permits that
            // they reported are already released. Wait for the commit and plan again.
            GrowPlan::UseIdle(workers) if workers.iter().all(is_changing) => {
                self.needs.await_change(key, pool, now);
            }
            GrowPlan::UseIdle(workers) => self.respond_with_workers(key, &pool, &workers),
            GrowPlan::Move(_) => {
                self.next_tick.is_move_needed = true;
                self.needs.await_change(key, pool, now);
            }
            GrowPlan::Wait => self.needs.await_change(key, pool, now),
            GrowPlan::NoRoom => self
                .needs
                .respond(key, |_| needs::without_workers(Outcome::NoWorker)),
            // A new grant looks fully used until the worker reports on it. So offer the workers
            // that have not reported before throttling the gateway.
            GrowPlan::Throttle => self.respond_with_workers(key, &pool, unreported),
        }
    }

    fn record_granted(&mut self, changes: &[GrantChange]) {
        for change in changes {
            let GrantChange::Grow {
                worker, pool, n, ..
            } = change
            else {
                continue;
            };
            let has = self
                .deps
                .consensus
                .read(|m| m.state().grants.table().granted(*worker, pool));
            let more = n.saturating_sub(has.map_or(0, |granted| granted.n));
            self.observed.on_granted(*worker, more);
        }
    }

    /// Responds to each waiting gateway with those of `workers` that have not already rejected its
    /// invocations. If all of them have, the response says that the concurrency limit is reached,
    /// because a worker's rejection is more recent than its report.
    fn respond_with_workers(&mut self, key: &NeedKey, pool: &PoolKey, workers: &[NodeId]) {
        let throttled = &self.deps.metrics.permits.throttled;
        self.needs.respond(key, |waiter| {
            let left: BTreeSet<NodeId> = workers
                .iter()
                .filter(|w| !waiter.rejected_by.contains(w))
                .copied()
                .collect();
            if left.is_empty() {
                throttled.inc();
                // `rejected` is zero if there was no worker to offer at all, which means that all
                // permits are in use.
                tracing::debug!(%pool, rejected = workers.len(), "a gateway was notified of the limit");
                needs::at_limit(pool)
            } else {
                needs::granted(left)
            }
        });
    }

    pub(super) fn on_permit_tick(&mut self) {
        // Skip planning while commits are backlogged. The changes from earlier ticks are not in the
        // grant table yet, so the same changes would be planned again.
        if !self.proposals.commits.is_behind() {
            self.plan_reclaims_and_repairs();
        }
        self.rebalance();
        self.plan_shrinks();
    }

    fn plan_reclaims_and_repairs(&mut self) {
        let now = self.now();
        let permits = &mut self.permits;
        let (reclaims, repairs) = self.deps.consensus.read(|m| {
            let grants = &m.state().grants;
            let reclaims =
                permits.plan_reclaims(grants.table(), now, |pool| grants.longest_timeout_ms(pool));
            (reclaims, permits.plan_repairs(grants.table(), now))
        });
        if !reclaims.is_empty() {
            tracing::warn!(shares = reclaims.len(), "silent workers lost their permits");
        }
        self.push_commits(reclaims);
        self.carry_out(repairs);
    }

    pub(super) fn plan_shrinks(&mut self) {
        let now = self.now();
        let permits = &mut self.permits;
        let shrinks = self
            .deps
            .consensus
            .read(|m| permits.plan_shrinks(m.state().grants.table(), now));
        self.carry_out(shrinks);
    }

    pub(super) fn plan_urgent_shrinks(&mut self) {
        let now = self.now();
        let permits = &mut self.permits;
        let shrinks = self
            .deps
            .consensus
            .read(|m| permits.plan_urgent_shrinks(m.state().grants.table(), now));
        self.carry_out(shrinks);
    }

    pub(super) fn push_commits(&mut self, changes: impl IntoIterator<Item = GrantChange>) {
        self.push_by(GrantCommitQueue::push, changes);
    }

    /// Queues grants of new permits ahead of the periodic repairs of shares, because gateways are
    /// waiting for them.
    pub(crate) fn push_urgent(&mut self, changes: Vec<GrantChange>) {
        self.push_by(GrantCommitQueue::push_urgent, changes);
    }

    fn push_by(
        &mut self,
        push: fn(&mut GrantCommitQueue, GrantChange) -> bool,
        changes: impl IntoIterator<Item = GrantChange>,
    ) {
        for change in changes {
            let pool = change.key().1.clone();
            if !push(&mut self.proposals.commits, change) {
                self.permits.on_commit_failed(&pool);
                self.needs.on_commit_failed(&pool);
            }
        }
    }

    /// Proposes the queued grant changes as one log entry.
    pub(super) fn flush_commits(&mut self) {
        if let Some(changes) = self.proposals.commits.next_batch() {
            let command = Command::ChangeGrants {
                term: self.elected.term,
                changes: changes.clone(),
            };
            self.propose(&command, move |result| TaskResult::Granted {
                changes,
                result,
            });
        }
    }

    pub(super) fn on_granted(
        &mut self,
        changes: &[GrantChange],
        result: Result<Reply, ProposeError>,
    ) {
        self.proposals.commits.on_done();
        let now = self.now();
        let results = match result {
            Ok(Reply::Grants(results)) => results,
            Ok(Reply::Superseded) => {
                tracing::info!(
                    "a newer leader has started; this leader's grants are no longer valid"
                );
                Vec::new()
            }
            Ok(other) => {
                tracing::error!(?other, "the log returned an unexpected response to grants");
                Vec::new()
            }
            Err(error) => {
                tracing::warn!(%error, changes = changes.len(), "grants were not committed");
                Vec::new()
            }
        };
        let mut outcomes = Vec::new();
        let mut results = results.into_iter();
        for change in changes {
            match results.next() {
                Some(Ok(outcome)) => {
                    self.needs.on_committed(&outcome.pool);
                    outcomes.push(outcome);
                }
                rejected => {
                    if let Some(Err(error)) = rejected {
                        tracing::debug!(?change, %error, "the change of a grant was rejected");
                    }
                    self.permits.on_commit_failed(change.key().1);
                    self.needs.on_commit_failed(change.key().1);
                }
            }
        }
        self.deps
            .metrics
            .permits
            .grants
            .inc_by(outcomes.len() as u64);
        let actions = self.permits.on_committed(&outcomes, now);
        self.carry_out(actions);
    }

    fn carry_out(&mut self, actions: Vec<PermitAction>) {
        for action in actions {
            match action {
                PermitAction::Commit(changes) => self.push_commits(changes),
                PermitAction::SendGrant { worker, grant } => {
                    let order = pb::Grant {
                        pool: Some((&grant.pool).into()),
                        permits: grant.n,
                        sequence: grant.sequence.0,
                        incarnation: grant.incarnation.0,
                        session: grant.session,
                    };
                    self.order(worker, Order::Grant(order));
                }
                PermitAction::SendShrink { worker, shrink } => {
                    let order = pb::Shrink {
                        pool: Some((&shrink.pool).into()),
                        permits: shrink.n,
                        base_sequence: shrink.base.0,
                        incarnation: shrink.incarnation.0,
                        session: shrink.session,
                    };
                    self.order(worker, Order::Shrink(order));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use hearth_core::ids::{GrantSequence, Incarnation};
    use hearth_core::permits::{PermitTiming, PoolReport, Renewal};

    use super::*;
    use crate::reconcile::observed::ObservedWorker;

    /// In every case, the pool has two permits and one worker holds both.
    #[test]
    fn unused_permits_that_a_worker_gives_back_are_waited_for() {
        let pool = PoolKey::unreserved(&"123456789012".parse().unwrap());
        let (id, incarnation, now) = (NodeId(1), Incarnation(1), MonotonicMs(60_000));
        let mut table = GrantTable::default();
        let registered = table.register_worker(id, incarnation, GrantSequence(1));
        registered.unwrap();
        for (draining, ceiling, in_flight, expected) in [
            (false, 2, 0, false),
            (false, 1, 1, true),
            (false, 0, 2, false),
            (true, 2, 0, true),
            (true, 2, 1, true),
            (true, 2, 2, false),
        ] {
            let timing = PermitTiming::default();
            let mut permits = LeaderPermits::elected(timing, &table, MonotonicMs(0));
            let report = PoolReport {
                ceiling,
                in_flight,
                sequence: GrantSequence(2),
            };
            let renewal = Renewal {
                worker: id,
                incarnation,
                session: 1,
                sent_at: now,
                pools: vec![(pool.clone(), report)],
            };
            permits.on_renewal(&table, renewal, now);
            let worker = ObservedWorker {
                incarnation,
                memory_mib: 1_000,
                free_memory_mib: 500,
                sandboxes: 2,
                runtimes: hearth_core::runtime::WorkerRuntimes::default(),
                labels: BTreeMap::new(),
                draining,
                drain_sent: Some(draining),
                last_heard: now,
                in_flight,
                kept: BTreeMap::new(),
            };
            let mut observed = ObservedWorkers::default();
            observed.insert(id, worker);
            let granted = CommittedShare {
                n: 2,
                sequence: GrantSequence(2),
                incarnation,
            };
            let may_spare = may_spare(id, granted, &table, &pool, &permits, &observed, now);
            assert_eq!(may_spare, expected, "{draining} {ceiling} {in_flight}");
        }
    }
}
