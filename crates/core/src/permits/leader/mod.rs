//! The Raft leader's in-memory state for permits: the time and session of each worker's last
//! message, and the messages to send next. The state is created at an election and discarded at the
//! next one.
//!
//! The controller calls the `plan_*` functions on a tick of about a second, which costs one pass
//! over all grants. It calls `plan_grow` for each capacity request, and the `on_*` functions on
//! events. It executes the returned [`PermitAction`]s. All changes of one tick go into one log
//! entry.

mod departure;
mod shrinks;

use std::collections::{BTreeMap, BTreeSet};

use super::plan::plan_grow;
use super::{
    Candidate, CapacityNeed, CommittedShare, Grant, GrantChange, GrantOutcome, GrantTable,
    GrowPlan, PermitTiming, PoolReport, Renewal, RenewalReply, ShrinkRequest, ShrinkResponse,
};
use crate::ids::{GrantSequence, Incarnation, MonotonicMs, NodeId, PoolKey};
use crate::planted::{self, PlantedBug};

/// An action that the controller must execute for the permit leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PermitAction {
    /// Propose the changes to the Raft log, alone or as part of a larger entry. Pass the outcomes
    /// to [`LeaderPermits::on_committed`].
    Commit(Vec<GrantChange>),
    SendGrant {
        /// The worker to send to.
        worker: NodeId,
        /// The grant to send.
        grant: Grant,
    },
    /// Send a shrink, and pass the reply to [`LeaderPermits::on_shrink_response`].
    SendShrink {
        /// The worker to send to.
        worker: NodeId,
        /// The shrink to send.
        shrink: ShrinkRequest,
    },
}

type ShareKey = (NodeId, PoolKey);

#[derive(Clone, Debug)]
struct WorkerLiveness {
    incarnation: Incarnation,
    /// The time from which the worker counts as silent: its newest renewal, or else this leader's
    /// election.
    last_heard: MonotonicMs,
    /// The number of the worker's current session. It is `None` until a renewal arrives, and again
    /// once the worker's share is being reclaimed.
    session: Option<u64>,
    /// Send time of the renewal with the newest reports, on the worker's clock.
    reported_at: MonotonicMs,
    reports: BTreeMap<PoolKey, PoolReport>,
    /// The reports with which this incarnation has shut down.
    final_reports: Option<BTreeMap<PoolKey, PoolReport>>,
}

/// The leader's volatile state; see the module docs.
#[derive(Clone, Debug)]
pub struct LeaderPermits {
    pub(super) timing: PermitTiming,
    elected_at: MonotonicMs,
    workers: BTreeMap<NodeId, WorkerLiveness>,
    pub(super) draining: BTreeSet<NodeId>,
    /// The time of the last message or proposal for each share. It rate-limits resends, and
    /// determines the order in which shrinks are requested.
    attempted: BTreeMap<ShareKey, MonotonicMs>,
    /// Shares that are being lowered, with their target sizes. `plan_repairs` must not raise these
    /// shares again.
    shrinking: BTreeMap<ShareKey, u32>,
    /// Shares whose idle permits are to be moved to other workers, each with its target size and
    /// the time when the move expires.
    pub(super) moves: BTreeMap<ShareKey, (u32, MonotonicMs)>,
    /// Pools whose shares must be rechecked, because the limit was lowered or a worker with a share
    /// started draining.
    lowered: BTreeSet<PoolKey>,
    /// Provisioned pools with uneven shares, and when they became uneven.
    pub(super) uneven: BTreeMap<PoolKey, MonotonicMs>,
    /// Reserved pools with more than two holders and no invocation in flight, and since when.
    idle_since: BTreeMap<PoolKey, MonotonicMs>,
    /// Shares for which a reclaim was proposed, with the reclaimed sequence number. A grant up to
    /// that sequence number must not be sent any more.
    reclaiming: BTreeMap<ShareKey, GrantSequence>,
    /// Pools with a commit in flight, and its start time.
    pub(super) committing: BTreeMap<PoolKey, MonotonicMs>,
}

impl LeaderPermits {
    /// Creates the state at an election. Every worker's silence counts from now, since the last
    /// leader may have heard from the worker a moment ago.
    pub fn elected(timing: PermitTiming, table: &GrantTable, now: MonotonicMs) -> Self {
        let mut leader = Self {
            timing,
            elected_at: now,
            workers: BTreeMap::new(),
            draining: BTreeSet::new(),
            attempted: BTreeMap::new(),
            shrinking: BTreeMap::new(),
            moves: BTreeMap::new(),
            lowered: BTreeSet::new(),
            uneven: BTreeMap::new(),
            idle_since: BTreeMap::new(),
            reclaiming: BTreeMap::new(),
            committing: BTreeMap::new(),
        };
        for (worker, incarnation) in table.workers() {
            leader.on_registered(worker, incarnation, now);
        }
        leader
    }

    /// Records that a worker's new incarnation was committed.
    pub fn on_registered(&mut self, worker: NodeId, incarnation: Incarnation, now: MonotonicMs) {
        self.forget_attempts(worker);
        let liveness = WorkerLiveness {
            incarnation,
            last_heard: now,
            session: None,
            reported_at: MonotonicMs(0),
            reports: BTreeMap::new(),
            final_reports: None,
        };
        self.workers.insert(worker, liveness);
    }

    /// Records that a worker reconnected, so messages that were sent on its previous connection may
    /// have been lost.
    pub fn on_reconnected(&mut self, worker: NodeId) {
        self.attempted.retain(|(w, _), _| *w != worker);
    }

    /// Handles the committed log entry in which the operator declared a worker dead.
    pub fn on_forgotten(&mut self, worker: NodeId) {
        self.forget_attempts(worker);
        self.workers.remove(&worker);
        self.draining.remove(&worker);
    }

    fn forget_attempts(&mut self, worker: NodeId) {
        self.attempted.retain(|(w, _), _| *w != worker);
        self.shrinking.retain(|(w, _), _| *w != worker);
        self.moves.retain(|(w, _), _| *w != worker);
        self.reclaiming.retain(|(w, _), _| *w != worker);
    }

    /// Handles a worker's lease renewal. The caller may send the reply only after it has confirmed,
    /// later than this call, that it is still the Raft leader. Returns `None` for an incarnation
    /// whose registration this leader has not seen. No reply is sent then, and the worker retries.
    pub fn on_renewal(
        &mut self,
        table: &GrantTable,
        renewal: Renewal,
        now: MonotonicMs,
    ) -> Option<RenewalReply> {
        let worker = renewal.worker;
        if table.is_superseded(worker, renewal.incarnation) {
            return Some(RenewalReply::Superseded);
        }
        if table.incarnation(worker) != Some(renewal.incarnation) {
            return None;
        }
        if self.workers.get(&worker).map(|h| h.incarnation) != Some(renewal.incarnation) {
            self.on_registered(worker, renewal.incarnation, now);
        }
        let liveness = self.workers.get_mut(&worker)?;
        liveness.last_heard = now;
        let is_new_session = liveness.session.is_none_or(|s| s < renewal.session);
        if is_new_session {
            liveness.session = Some(renewal.session);
        }
        // Renewals may arrive out of order; an older report never replaces a newer one.
        if is_new_session || liveness.reported_at < renewal.sent_at {
            liveness.reported_at = renewal.sent_at;
            liveness.reports = renewal.pools.into_iter().collect();
        }
        if is_new_session {
            // The worker ignores messages from its old session, so clear their resend timers
            // instead of waiting for them to take effect.
            self.attempted.retain(|(w, _), _| *w != worker);
        }
        Some(RenewalReply::Renewed {
            session: renewal.session,
            sent_at: renewal.sent_at,
        })
    }

    /// Handles a worker's reply to a shrink. Returns the change to propose, if the reply still
    /// applies.
    pub fn on_shrink_response(
        &self,
        table: &GrantTable,
        response: &ShrinkResponse,
    ) -> Option<GrantChange> {
        let granted = table.granted(response.worker, &response.pool)?;
        let is_of_base =
            granted.sequence == response.base || planted::is_planted(PlantedBug::ShrinkBaseIgnored);
        (is_of_base && response.n < granted.n).then(|| GrantChange::Shrink {
            worker: response.worker,
            pool: response.pool.clone(),
            n: response.n,
            base: response.base,
        })
    }

    /// Handles committed changes, and returns the messages that report them to the workers.
    pub fn on_committed(
        &mut self,
        outcomes: &[GrantOutcome],
        now: MonotonicMs,
    ) -> Vec<PermitAction> {
        let mut actions = Vec::new();
        for outcome in outcomes {
            self.committing.remove(&outcome.pool);
            let key = (outcome.worker, outcome.pool.clone());
            // Do not send a grant that this leader has proposed to reclaim. The worker seemed
            // silent but may have returned, and it must not start to use permits that the pending
            // proposal takes from it.
            if self
                .reclaiming
                .get(&key)
                .is_some_and(|base| outcome.sequence <= *base)
            {
                continue;
            }
            self.reclaiming.remove(&key);
            if let Some(action) = self.follow_up_shrink(&key, outcome) {
                self.attempted.insert(key, now);
                actions.push(action);
                continue;
            }
            if let Some(action) =
                self.send_grant(&key, outcome.n, outcome.sequence, outcome.incarnation)
            {
                self.attempted.insert(key, now);
                actions.push(action);
            }
        }
        actions
    }

    /// Records that a commit for the pool was rejected or lost.
    pub fn on_commit_failed(&mut self, pool: &PoolKey) {
        self.committing.remove(pool);
    }

    fn send_grant(
        &self,
        (worker, pool): &ShareKey,
        n: u32,
        sequence: GrantSequence,
        incarnation: Incarnation,
    ) -> Option<PermitAction> {
        let liveness = self.workers.get(worker)?;
        let session = liveness
            .session
            .filter(|_| liveness.incarnation == incarnation)?;
        Some(PermitAction::SendGrant {
            worker: *worker,
            grant: Grant {
                pool: pool.clone(),
                n,
                sequence,
                incarnation,
                session,
            },
        })
    }

    /// Plans how to provide permits for a gateway that found none free. The caller need not set
    /// `idle_permits` in `candidates`, because it is filled in from the workers' reports.
    pub fn plan_grow(
        &mut self,
        table: &GrantTable,
        need: &CapacityNeed,
        candidates: &[Candidate],
        now: MonotonicMs,
    ) -> GrowPlan {
        if self.is_committing(&need.pool, now) {
            return GrowPlan::Wait;
        }
        let plan = self.plan_from_reports(table, need, candidates, now);
        self.record_plan(need, &plan, now);
        plan
    }

    /// Does the same as [`Self::plan_grow`], but with only the least loaded candidates that have
    /// room. Returns a plan only if it is as good as one made from all candidates, and otherwise
    /// `None`. `has_holders` says whether the given candidates include all workers that hold
    /// permits of the pool.
    pub fn plan_grow_with_subset(
        &mut self,
        table: &GrantTable,
        need: &CapacityNeed,
        some: &[Candidate],
        has_holders: bool,
        now: MonotonicMs,
    ) -> Option<GrowPlan> {
        if self.is_committing(&need.pool, now) {
            return Some(GrowPlan::Wait);
        }
        let plan = self.plan_from_reports(table, need, some, now);
        let is_as_good = match plan {
            GrowPlan::Commit(_) | GrowPlan::UseIdle(_) => true,
            // If no permit is free, only idle permits of current holders can help. So the plan is
            // final if all holders were among the candidates.
            GrowPlan::Move(_) | GrowPlan::Wait | GrowPlan::Throttle => {
                has_holders && table.free(&need.pool) == 0
            }
            GrowPlan::NoRoom => false,
        };
        is_as_good.then(|| {
            self.record_plan(need, &plan, now);
            plan
        })
    }

    /// Whether a commit for the pool is in flight. The caller waits for it.
    pub(super) fn is_committing(&self, pool: &PoolKey, now: MonotonicMs) -> bool {
        let since = self.committing.get(pool);
        since.is_some_and(|since| now.since(*since) < self.timing.resend_ms)
    }

    fn plan_from_reports(
        &self,
        table: &GrantTable,
        need: &CapacityNeed,
        candidates: &[Candidate],
        now: MonotonicMs,
    ) -> GrowPlan {
        let live: Vec<Candidate> = candidates
            .iter()
            .filter(|c| self.is_live(c.worker, now) && !self.draining.contains(&c.worker))
            .map(|c| Candidate {
                idle_permits: self.idle_permits(table, need, c.worker),
                ..*c
            })
            .collect();
        match plan_grow(table, need, &live) {
            GrowPlan::Throttle if self.is_releasing(table, &need.pool, now) => GrowPlan::Wait,
            plan => plan,
        }
    }

    /// Whether a worker was asked to give up idle permits, which are not free yet. The worker may
    /// already reject invocations, although no invocation uses those permits.
    fn is_releasing(&self, table: &GrantTable, pool: &PoolKey, now: MonotonicMs) -> bool {
        let is_asked = |(worker, granted): (NodeId, CommittedShare)| {
            let key = (worker, pool.clone());
            let moved = self.moves.get(&key).map(|(n, _)| n);
            let target = moved.or_else(|| self.shrinking.get(&key));
            let in_flight = self.report(worker, pool).unwrap_or_default().in_flight;
            self.is_expected(worker, now) && target.is_some_and(|n| in_flight.max(*n) < granted.n)
        };
        table.shares(pool).any(is_asked) && table.excess(pool).is_empty()
    }

    /// Records the commits and moves that a plan starts.
    fn record_plan(&mut self, need: &CapacityNeed, plan: &GrowPlan, now: MonotonicMs) {
        match plan {
            GrowPlan::Commit(changes) => {
                self.committing.insert(need.pool.clone(), now);
                self.cancel_shrinks_for_growing(changes);
            }
            GrowPlan::Move(moves) => {
                let until = now.plus(3 * self.timing.resend_ms);
                for (worker, n) in moves {
                    let key = (*worker, need.pool.clone());
                    let before = self.moves.insert(key.clone(), (*n, until));
                    // Clear the resend timer for a new move, because the first shrink request after
                    // a grant is not a retry and should be sent at once.
                    if before.is_none() {
                        self.attempted.remove(&key);
                    }
                }
            }
            // These plans start no commit and no move.
            GrowPlan::UseIdle(_) | GrowPlan::Wait | GrowPlan::NoRoom | GrowPlan::Throttle => {}
        }
    }

    /// Returns a worker's last report of a pool.
    pub fn report(&self, worker: NodeId, pool: &PoolKey) -> Option<PoolReport> {
        self.workers.get(&worker)?.reports.get(pool).copied()
    }

    /// Returns a worker's reported idle permits, without those that it is known to have lost since.
    fn idle_permits(&self, table: &GrantTable, need: &CapacityNeed, worker: NodeId) -> u32 {
        let granted = table.granted(worker, &need.pool);
        let granted = granted.filter(|_| !need.exhausted.contains(&worker));
        let report = self.report(worker, &need.pool).unwrap_or_default();
        let ceiling = report.ceiling.min(granted.map_or(0, |share| share.n));
        ceiling.saturating_sub(report.in_flight)
    }

    /// Whether the leader heard from the worker within the lease duration (TTL_w). After a longer
    /// silence, the worker itself stops accepting invocations from reserved pools.
    pub fn is_live(&self, worker: NodeId, now: MonotonicMs) -> bool {
        self.workers.get(&worker).is_some_and(|h| {
            h.session.is_some() && now.since(h.last_heard) < self.timing.worker_ttl_ms
        })
    }

    /// Whether a disconnected worker may reconnect at any moment: either it was heard from
    /// recently, or this leader was just elected.
    pub fn is_expected(&self, worker: NodeId, now: MonotonicMs) -> bool {
        let liveness = self.workers.get(&worker);
        liveness.is_some_and(|h| now.since(h.last_heard) < self.timing.settle_ms)
    }

    /// Whether this leader knows enough to move permits: it has heard from every worker, or it has
    /// waited long enough.
    pub fn is_settled(&self, now: MonotonicMs) -> bool {
        now.since(self.elected_at) >= self.timing.settle_ms
            || self.workers.values().all(|h| h.session.is_some())
    }

    /// Whether this leader still expects a worker whose current incarnation it has not heard from.
    /// Permits that are granted without that worker end up unevenly distributed, and the sandboxes
    /// created for them are terminated when the shares are rebalanced.
    pub(super) fn is_any_worker_expected(&self, now: MonotonicMs) -> bool {
        self.workers.values().any(|liveness| {
            liveness.session.is_none() && now.since(liveness.last_heard) < self.timing.resend_ms
        })
    }

    /// Plans to reclaim the shares of workers that have been silent for so long that they cannot be
    /// using them any more. `longest_timeout_ms` returns, for a pool, the longest timeout with
    /// which a still running invocation may have been started. So it must still return the old
    /// value if a timeout was lowered only a minute ago.
    pub fn plan_reclaims(
        &mut self,
        table: &GrantTable,
        now: MonotonicMs,
        longest_timeout_ms: impl Fn(&PoolKey) -> u64,
    ) -> Vec<GrantChange> {
        let mut changes = Vec::new();
        for (pool, _) in table.pools() {
            let mut wait_ms = self.timing.reclaim_after_ms(longest_timeout_ms(pool));
            if planted::is_planted(PlantedBug::ReuseBeforeWait) {
                wait_ms = self.timing.worker_ttl_ms / 4;
            }
            for (worker, granted) in table.shares(pool) {
                if planted::is_planted(PlantedBug::ReleaseByHeartbeat) {
                    changes.extend(self.unused_by_heartbeat(worker, pool, granted));
                }
                let silent_since = self
                    .workers
                    .get(&worker)
                    .map_or(self.elected_at, |h| h.last_heard);
                if now.since(silent_since) < wait_ms {
                    continue;
                }
                let key = (worker, pool.clone());
                if self.is_recent(&key, now) {
                    continue;
                }
                if let Some(liveness) = self.workers.get_mut(&worker) {
                    liveness.session = None;
                    liveness.reports.clear();
                }
                self.attempted.insert(key.clone(), now);
                self.reclaiming.insert(key, granted.sequence);
                changes.push(GrantChange::Reclaim {
                    worker,
                    pool: pool.clone(),
                    base: granted.sequence,
                });
            }
        }
        changes
    }

    /// A planted bug for simulation tests: releases the permits that a heartbeat reports as idle.
    /// This is wrong because they may be in use by now.
    fn unused_by_heartbeat(
        &self,
        worker: NodeId,
        pool: &PoolKey,
        granted: CommittedShare,
    ) -> Option<GrantChange> {
        let report = self.report(worker, pool)?;
        (report.in_flight < granted.n).then(|| GrantChange::Shrink {
            worker,
            pool: pool.clone(),
            n: report.in_flight,
            base: granted.sequence,
        })
    }

    fn is_recent(&self, key: &ShareKey, now: MonotonicMs) -> bool {
        self.attempted
            .get(key)
            .is_some_and(|at| now.since(*at) < self.timing.resend_ms)
    }

    /// Reconciles the workers' reports with the grant table after lost messages and expired
    /// sessions. If a worker holds less than its committed share, the share is committed again,
    /// because merely resending the grant could revive a reclaimed share. If a worker has a ceiling
    /// but no committed share, the ceiling is lowered. A share that exceeds a lowered limit is not
    /// reissued, because it must shrink. Grants that missed a departing worker are taken back.
    pub fn plan_repairs(&mut self, table: &GrantTable, now: MonotonicMs) -> Vec<PermitAction> {
        let mut commits = self.plan_departed_shares(table);
        let mut sends = Vec::new();
        let mut counts = BTreeMap::new();
        let excess = table.pools().flat_map(|(pool, _)| table.excess(pool));
        let excess: BTreeSet<ShareKey> = excess.map(|e| (e.worker, e.pool)).collect();
        for (key, share) in self.mismatched_shares(table) {
            if !self.is_live(key.0, now) || self.is_recent(&key, now) {
                continue;
            }
            let liveness = self.workers.get(&key.0);
            let Some(liveness) = liveness.filter(|l| l.final_reports.is_none()) else {
                continue;
            };
            match share {
                Some(n) => {
                    if self.shrinking.contains_key(&key) || excess.contains(&key) {
                        continue;
                    }
                    commits.push(GrantChange::Grow {
                        worker: key.0,
                        pool: key.1.clone(),
                        n,
                        incarnation: liveness.incarnation,
                    });
                }
                None if !shrinks::fits_in_plan(&mut counts, key.0) => {
                    continue;
                }
                // The worker has no committed share. Tell it so with the table's newest sequence
                // number, which any later grant exceeds.
                None => sends.extend(self.send_grant(
                    &key,
                    0,
                    table.last_sequence(),
                    liveness.incarnation,
                )),
            }
            self.attempted.insert(key, now);
        }
        if !commits.is_empty() {
            sends.push(PermitAction::Commit(commits));
        }
        sends
    }

    /// Returns every (worker, pool) whose report differs from the grant table, with the size of its
    /// committed share.
    fn mismatched_shares(&self, table: &GrantTable) -> BTreeMap<ShareKey, Option<u32>> {
        let mut mismatched = BTreeMap::new();
        for (worker, liveness) in &self.workers {
            for (pool, report) in &liveness.reports {
                if report.ceiling > 0 && table.granted(*worker, pool).is_none() {
                    mismatched.insert((*worker, pool.clone()), None);
                }
            }
        }
        for (pool, _) in table.pools() {
            for (worker, granted) in table.shares(pool) {
                let report = self.report(worker, pool).unwrap_or_default();
                if report.sequence != granted.sequence || report.ceiling != granted.n {
                    mismatched.insert((worker, pool.clone()), Some(granted.n));
                }
            }
        }
        mismatched
    }
}

#[cfg(test)]
mod tests {
    //! Tests of the leader's timers and shrink requests, rule by rule. The whole protocol is in
    //! `tests/permits_simulation.rs`.

    use super::*;
    use crate::permits::WorkerPermits;
    use crate::permits::tests::pool;

    const TIMING: PermitTiming = PermitTiming {
        worker_ttl_ms: 10_000,
        margin_ms: 500,
        resend_ms: 1_000,
        settle_ms: 3_000,
    };
    const TIMEOUT_MS: u64 = 3_000;
    const INCARNATION: Incarnation = Incarnation(1);

    pub(super) fn ms(at: u64) -> MonotonicMs {
        MonotonicMs(at)
    }

    /// Returns a table with workers 1 and 2, where worker 1 holds 4 of 8 permits as of index 10,
    /// and a leader that was elected at time 0.
    pub(super) fn setup() -> (GrantTable, LeaderPermits) {
        let mut table = GrantTable::default();
        table.set_limit(&pool("f"), 8, GrantSequence(1));
        for id in [1, 2] {
            table
                .register_worker(NodeId(id), INCARNATION, GrantSequence(2))
                .unwrap();
        }
        table.apply(&grow(4), GrantSequence(10)).unwrap();
        let leader = LeaderPermits::elected(TIMING, &table, ms(0));
        (table, leader)
    }

    pub(super) fn grow(n: u32) -> GrantChange {
        GrantChange::Grow {
            worker: NodeId(1),
            pool: pool("f"),
            n,
            incarnation: INCARNATION,
        }
    }

    pub(super) fn renewal(worker: u64, session: u64, report: Option<PoolReport>) -> Renewal {
        Renewal {
            worker: NodeId(worker),
            incarnation: INCARNATION,
            session,
            sent_at: ms(session),
            pools: report.map(|r| (pool("f"), r)).into_iter().collect(),
        }
    }

    pub(super) fn report(ceiling: u32, in_flight: u32, sequence: u64) -> Option<PoolReport> {
        Some(PoolReport {
            ceiling,
            in_flight,
            sequence: GrantSequence(sequence),
        })
    }

    #[test]
    fn silence_is_measured_from_the_election_or_the_last_renewal() {
        let (table, mut leader) = setup();
        let wait = TIMING.reclaim_after_ms(TIMEOUT_MS);
        assert!(
            leader
                .plan_reclaims(&table, ms(wait - 1), |_| TIMEOUT_MS)
                .is_empty()
        );
        leader.on_renewal(&table, renewal(1, 1, None), ms(wait - 1));
        assert!(
            leader
                .plan_reclaims(&table, ms(2 * wait - 2), |_| TIMEOUT_MS)
                .is_empty()
        );
        let changes = leader.plan_reclaims(&table, ms(2 * wait - 1), |_| TIMEOUT_MS);
        let expected = GrantChange::Reclaim {
            worker: NodeId(1),
            pool: pool("f"),
            base: GrantSequence(10),
        };
        assert_eq!(changes, [expected]);
        assert!(
            leader
                .plan_reclaims(&table, ms(2 * wait), |_| TIMEOUT_MS)
                .is_empty(),
            "not again at once"
        );
    }

    #[test]
    fn a_returned_worker_gets_no_grant_from_before_the_reclaim() {
        let (table, mut leader) = setup();
        let now = ms(TIMING.reclaim_after_ms(TIMEOUT_MS));
        assert_eq!(leader.plan_reclaims(&table, now, |_| TIMEOUT_MS).len(), 1);
        leader.on_renewal(&table, renewal(1, 2, None), now);
        let outcome = |sequence| GrantOutcome {
            worker: NodeId(1),
            pool: pool("f"),
            n: 4,
            sequence: GrantSequence(sequence),
            incarnation: INCARNATION,
        };
        assert_eq!(leader.on_committed(&[outcome(10)], now), []);
        assert_eq!(leader.on_committed(&[outcome(12)], now).len(), 1);
    }

    #[test]
    fn a_replaced_worker_is_notified_and_an_unknown_one_is_ignored() {
        let (mut table, mut leader) = setup();
        let from = |incarnation| Renewal {
            incarnation: Incarnation(incarnation),
            ..renewal(1, 1, None)
        };
        assert!(matches!(
            leader.on_renewal(&table, from(1), ms(1)),
            Some(RenewalReply::Renewed { .. })
        ));
        assert_eq!(leader.on_renewal(&table, from(2), ms(1)), None);
        table
            .register_worker(NodeId(1), Incarnation(2), GrantSequence(20))
            .unwrap();
        assert_eq!(
            leader.on_renewal(&table, from(1), ms(2)),
            Some(RenewalReply::Superseded)
        );
        assert!(leader.on_renewal(&table, from(2), ms(2)).is_some());
    }

    #[test]
    fn the_newest_report_counts_in_any_order_of_arrival() {
        let (table, mut leader) = setup();
        let (all, some) = (report(4, 1, 10), report(2, 0, 9));
        for (sent_at, response, known) in [
            (5, all, all),
            (4, some, all),
            (6, some, some),
            (7, None, None),
        ] {
            let renewal = Renewal {
                sent_at: ms(sent_at),
                ..renewal(1, 1, response)
            };
            leader.on_renewal(&table, renewal, ms(9));
            assert_eq!(
                leader.report(NodeId(1), &pool("f")),
                known,
                "sent {sent_at}"
            );
        }
    }

    #[test]
    fn a_share_that_the_worker_lacks_is_committed_again() {
        let cases = [
            (report(4, 0, 10), None),
            (report(0, 0, 10), Some(grow(4))),
            (report(2, 0, 9), Some(grow(4))),
            (None, Some(grow(4))),
        ];
        for (known, expected) in cases {
            let (table, mut leader) = setup();
            leader.on_renewal(&table, renewal(1, 1, known), ms(1));
            let expected: Vec<_> = expected
                .map(|change| PermitAction::Commit(vec![change]))
                .into_iter()
                .collect();
            assert_eq!(leader.plan_repairs(&table, ms(2)), expected, "{known:?}");
            assert_eq!(leader.plan_repairs(&table, ms(3)), [], "{known:?}");
        }
    }

    #[test]
    fn ceiling_without_a_share_is_brought_down() {
        let (table, mut leader) = setup();
        leader.on_renewal(&table, renewal(2, 1, report(3, 0, 7)), ms(1));
        let grant = Grant {
            pool: pool("f"),
            n: 0,
            sequence: table.last_sequence(),
            incarnation: INCARNATION,
            session: 1,
        };
        let expected = PermitAction::SendGrant {
            worker: NodeId(2),
            grant,
        };
        assert_eq!(leader.plan_repairs(&table, ms(2)), [expected]);
    }

    #[test]
    fn new_leader_moves_nothing_before_it_has_heard_everyone_or_waited() {
        let (table, mut leader) = setup();
        leader.set_draining(NodeId(1), true);
        leader.on_renewal(&table, renewal(1, 1, report(4, 0, 10)), ms(1));
        assert_eq!(leader.plan_shrinks(&table, ms(2)), []);
        let mut waited = leader.clone();
        assert_eq!(waited.plan_shrinks(&table, ms(3_000)).len(), 1);
        leader.on_renewal(&table, renewal(2, 1, None), ms(2));
        assert_eq!(leader.plan_shrinks(&table, ms(2)).len(), 1);
        assert_eq!(
            leader.plan_shrinks(&table, ms(3)),
            [],
            "the answer is awaited"
        );
        assert_eq!(
            leader.plan_repairs(&table, ms(1_500)),
            [],
            "not raised while being lowered"
        );
        assert_eq!(
            leader.plan_shrinks(&table, ms(1_002)).len(),
            1,
            "asked again"
        );
    }

    #[test]
    fn a_new_leader_lowers_a_share_above_the_limit_at_once() {
        let (mut table, mut leader) = setup();
        table.set_limit(&pool("f"), 2, GrantSequence(11));
        // The worker's ceiling expired along with its session with the previous leader.
        leader.on_renewal(&table, renewal(1, 2, report(0, 0, 10)), ms(1));
        assert_eq!(leader.plan_repairs(&table, ms(2)), []);
        let shrinks = leader.plan_shrinks(&table, ms(2));
        assert!(
            matches!(&shrinks[..], [PermitAction::SendShrink { shrink, .. }] if shrink.n == 2),
            "{shrinks:?}"
        );
    }

    #[test]
    fn draining_and_a_whole_pool_in_one_hand_are_reasons_to_shrink() {
        let liveness = |table: &GrantTable, leader: &mut LeaderPermits, n| {
            leader.on_renewal(table, renewal(1, 1, report(n, 0, 10)), ms(1));
            leader.on_renewal(table, renewal(2, 1, None), ms(1));
        };
        let size = |actions: Vec<PermitAction>| match actions.as_slice() {
            [PermitAction::SendShrink { shrink, .. }] => Some(shrink.n),
            _ => None,
        };
        let (table, mut leader) = setup();
        liveness(&table, &mut leader, 4);
        assert_eq!(size(leader.plan_shrinks(&table, ms(2))), None);
        leader.set_draining(NodeId(1), true);
        assert_eq!(size(leader.plan_shrinks(&table, ms(2))), Some(0));

        let (mut table, mut leader) = setup();
        table.apply(&grow(8), GrantSequence(11)).unwrap();
        liveness(&table, &mut leader, 8);
        assert_eq!(size(leader.plan_shrinks(&table, ms(2))), Some(7));
    }

    fn one_permit() -> CapacityNeed {
        CapacityNeed {
            pool: pool("f"),
            count: 1,
            outside: BTreeSet::new(),
            preferred: Vec::new(),
            exhausted: BTreeSet::new(),
            worker_count: 2,
        }
    }

    fn only_second_has_capacity() -> [Candidate; 2] {
        let candidate = |id, has_capacity| Candidate {
            worker: NodeId(id),
            incarnation: INCARNATION,
            load: 0,
            idle_permits: 0,
            has_capacity,
            has_free_memory: true,
        };
        [candidate(1, false), candidate(2, true)]
    }

    #[test]
    fn idle_permit_moves_to_where_it_is_needed() {
        let (mut table, mut leader) = setup();
        table.set_limit(&pool("f"), 4, GrantSequence(11));
        leader.on_renewal(&table, renewal(1, 1, report(4, 1, 10)), ms(1));
        leader.on_renewal(&table, renewal(2, 1, None), ms(1));
        let (need, candidates) = (one_permit(), only_second_has_capacity());
        let plan = leader.plan_grow(&table, &need, &candidates, ms(2));
        assert_eq!(plan, GrowPlan::Move(vec![(NodeId(1), 2)]));

        let mut worker = WorkerPermits::new(NodeId(1), INCARNATION, 10_000, ms(0));
        let grant = |n, sequence| Grant {
            pool: pool("f"),
            n,
            sequence: GrantSequence(sequence),
            incarnation: INCARNATION,
            session: 1,
        };
        assert!(worker.on_grant(&grant(4, 10), ms(1)));
        let shrink = match leader.plan_shrinks(&table, ms(3)).as_slice() {
            [PermitAction::SendShrink { shrink, .. }] => shrink.clone(),
            other => panic!("{other:?}"),
        };
        let response = worker.on_shrink(&shrink, ms(2)).unwrap();
        let change = leader.on_shrink_response(&table, &response).unwrap();
        let outcome = table.apply(&change, GrantSequence(12)).unwrap();
        assert_eq!(leader.on_shrink_response(&table, &response), None, "spent");
        leader.on_committed(&[outcome], ms(4));
        let plan = leader.plan_grow(&table, &need, &candidates, ms(5));
        assert!(matches!(plan, GrowPlan::Commit(_)), "{plan:?}");
        assert_eq!(
            leader.plan_grow(&table, &need, &candidates, ms(6)),
            GrowPlan::Wait
        );
    }

    /// Shrinks for moved permits and lowered limits are urgent, because invocations wait for them.
    /// Spreading a pool that one worker holds entirely is not urgent, and waits for the periodic
    /// tick.
    #[test]
    fn an_idle_permit_moves_right_after_its_grant_and_is_asked_for_once() {
        let (mut table, mut leader) = setup();
        table.set_limit(&pool("f"), 4, GrantSequence(11));
        leader.on_renewal(&table, renewal(1, 1, report(4, 1, 12)), ms(1));
        leader.on_renewal(&table, renewal(2, 1, None), ms(1));
        let granted = table.apply(&grow(4), GrantSequence(12)).unwrap();
        assert_eq!(leader.on_committed(&[granted], ms(2)).len(), 1);
        assert_eq!(leader.plan_urgent_shrinks(&table, ms(2)), []);
        let (need, candidates) = (one_permit(), only_second_has_capacity());
        for (at, request) in [(3, 1), (4, 0), (1_002, 0), (1_003, 1)] {
            let plan = leader.plan_grow(&table, &need, &candidates, ms(at));
            assert_eq!(plan, GrowPlan::Move(vec![(NodeId(1), 2)]));
            let shrinks = leader.plan_urgent_shrinks(&table, ms(at));
            assert_eq!(shrinks.len(), request, "at {at}");
        }
    }

    /// The permit moves from worker 1 to worker 2 and back. Worker 1 sends no further report, and
    /// rejects an invocation as soon as it has given up the permit.
    #[test]
    fn the_only_permit_is_not_reported_as_used_while_it_moves() {
        let (mut table, mut leader) = setup();
        let shrink = |n, base| GrantChange::Shrink {
            worker: NodeId(1),
            pool: pool("f"),
            n,
            base: GrantSequence(base),
        };
        table.apply(&shrink(1, 10), GrantSequence(11)).unwrap();
        table.set_limit(&pool("f"), 1, GrantSequence(12));
        leader.on_renewal(&table, renewal(1, 1, report(1, 0, 11)), ms(1));
        leader.on_renewal(&table, renewal(2, 1, None), ms(1));
        let plan = |leader: &mut LeaderPermits, table: &GrantTable, usable, exhausted: &[u64]| {
            let candidates = [1, 2].map(|id| Candidate {
                worker: NodeId(id),
                incarnation: INCARNATION,
                load: 0,
                idle_permits: 0,
                has_capacity: id == usable,
                has_free_memory: true,
            });
            let need = CapacityNeed {
                pool: pool("f"),
                count: 1,
                outside: BTreeSet::new(),
                preferred: vec![NodeId(usable)],
                exhausted: exhausted.iter().copied().map(NodeId).collect(),
                worker_count: 2,
            };
            leader.plan_grow(table, &need, &candidates, ms(2))
        };
        let moves_from = |id| GrowPlan::Move(vec![(NodeId(id), 0)]);
        assert_eq!(plan(&mut leader, &table, 1, &[1]), GrowPlan::Throttle);
        assert_eq!(plan(&mut leader, &table, 2, &[]), moves_from(1));
        assert_eq!(plan(&mut leader, &table, 1, &[1]), GrowPlan::Wait);

        table.apply(&shrink(0, 11), GrantSequence(13)).unwrap();
        let GrowPlan::Commit(changes) = plan(&mut leader, &table, 2, &[]) else {
            panic!("the permit is free");
        };
        let granted = table.apply(&changes[0], GrantSequence(14)).unwrap();
        leader.on_committed(&[granted], ms(2));
        let reported = Renewal {
            sent_at: ms(2),
            ..renewal(2, 1, report(1, 0, 14))
        };
        leader.on_renewal(&table, reported, ms(2));
        for exhausted in [&[][..], &[1]] {
            assert_eq!(plan(&mut leader, &table, 1, exhausted), moves_from(2));
        }
    }

    #[test]
    fn a_lowered_limit_is_urgent_once() {
        let (mut table, mut leader) = setup();
        for id in [1, 2] {
            leader.on_renewal(&table, renewal(id, 1, None), ms(1));
        }
        table.set_limit(&pool("f"), 2, GrantSequence(11));
        assert_eq!(leader.plan_urgent_shrinks(&table, ms(2)), []);
        assert!(leader.on_limit_changed(&table, &pool("f")));
        assert_eq!(leader.plan_urgent_shrinks(&table, ms(2)).len(), 1);
        assert_eq!(leader.plan_urgent_shrinks(&table, ms(2_000)), []);
        assert_eq!(leader.plan_shrinks(&table, ms(2_000)).len(), 1);
    }

    #[test]
    fn permits_of_a_worker_that_begins_to_drain_are_urgent_once() {
        let (table, mut leader) = setup();
        leader.on_renewal(&table, renewal(1, 1, report(4, 0, 10)), ms(1));
        leader.on_renewal(&table, renewal(2, 1, None), ms(1));
        for (at, request) in [(2, 1), (2_000, 0)] {
            assert_eq!(leader.set_draining(NodeId(1), true), request == 1);
            let shrinks = leader.plan_urgent_shrinks(&table, ms(at));
            assert_eq!(shrinks.len(), request, "at {at}");
        }
    }

    #[test]
    fn a_grant_that_went_with_a_connection_is_made_anew() {
        let (mut table, mut leader) = setup();
        leader.on_renewal(&table, renewal(1, 1, report(4, 0, 10)), ms(1));
        let granted = table.apply(&grow(6), GrantSequence(12)).unwrap();
        assert_eq!(leader.on_committed(&[granted], ms(2)).len(), 1);
        assert_eq!(leader.plan_repairs(&table, ms(3)), [], "on its way");
        leader.on_reconnected(NodeId(1));
        let anew = PermitAction::Commit(vec![grow(6)]);
        assert_eq!(leader.plan_repairs(&table, ms(3)), [anew]);
    }

    fn many_pools() -> impl Iterator<Item = PoolKey> {
        (0..300).map(|i| PoolKey {
            function: format!("f{i}").parse().ok(),
            ..pool("f")
        })
    }

    /// Shrink requests for all shares at once would overflow and close the worker's connection
    /// repeatedly. In this test all shares stay in use, so no request has any effect and each is
    /// due again at the next tick.
    #[test]
    fn many_shares_are_asked_about_in_turns() {
        let (mut table, mut leader) = setup();
        for pool in many_pools() {
            table.set_limit(&pool, 8, GrantSequence(11));
            let change = GrantChange::Grow {
                worker: NodeId(1),
                pool,
                n: 4,
                incarnation: INCARNATION,
            };
            table.apply(&change, GrantSequence(12)).unwrap();
        }
        leader.set_draining(NodeId(1), true);
        let mut request = BTreeSet::new();
        for at in [1, 1_001, 2_001] {
            for id in [1, 2] {
                leader.on_renewal(&table, renewal(id, 1, None), ms(at));
            }
            let actions = leader.plan_shrinks(&table, ms(at));
            assert_eq!(actions.len(), shrinks::AT_ONCE_MAX, "at {at}");
            for action in actions {
                let PermitAction::SendShrink { shrink, .. } = action else {
                    panic!("{action:?}");
                };
                request.insert(shrink.pool);
            }
        }
        assert_eq!(request.len(), 301, "with the one of the setup");
    }

    #[test]
    fn many_ceilings_without_shares_are_brought_down_in_turns() {
        let (table, mut leader) = setup();
        let known = report(3, 0, 7).unwrap();
        let renewal = Renewal {
            pools: many_pools().map(|pool| (pool, known)).collect(),
            ..renewal(2, 1, None)
        };
        leader.on_renewal(&table, renewal, ms(1));
        let counts = [2, 3, 4, 5].map(|at| leader.plan_repairs(&table, ms(at)).len());
        assert_eq!(counts, [128, 128, 44, 0]);
    }

    #[test]
    fn attempts_are_forgotten_with_their_shares() {
        let (mut table, mut leader) = setup();
        leader.on_renewal(&table, renewal(1, 1, None), ms(1));
        assert_eq!(leader.plan_repairs(&table, ms(2)).len(), 1);
        table.remove_pool(&pool("f"), GrantSequence(11));
        let reclaim = GrantChange::Reclaim {
            worker: NodeId(1),
            pool: pool("f"),
            base: GrantSequence(10),
        };
        table.apply(&reclaim, GrantSequence(12)).unwrap();
        for (at, left) in [(1_001, 1), (1_002, 0)] {
            assert_eq!(leader.plan_shrinks(&table, ms(at)), []);
            assert_eq!(leader.attempted.len(), left, "at {at}");
        }
    }

    #[test]
    fn a_worker_is_expected_back_for_a_while() {
        let (table, mut leader) = setup();
        assert!(leader.is_expected(NodeId(1), ms(2_999)));
        assert!(!leader.is_expected(NodeId(1), ms(3_000)));
        leader.on_renewal(&table, renewal(1, 1, None), ms(3_000));
        assert!(leader.is_expected(NodeId(1), ms(5_999)));
        assert!(!leader.is_expected(NodeId(77), ms(1)), "never heard of");
    }

    #[test]
    fn a_lowered_limit_lets_nothing_in_while_what_was_in_flight_ends() {
        // Worker 1 holds all 8 permits and runs 5 invocations. Then the limit is lowered to 2.
        let (mut table, _) = setup();
        let outcome = table.apply(&grow(8), GrantSequence(11)).unwrap();
        let mut leader = LeaderPermits::elected(TIMING, &table, ms(0));
        let mut worker = WorkerPermits::new(NodeId(1), INCARNATION, TIMING.worker_ttl_ms, ms(0));
        let renewal = worker.renewal(ms(1));
        let reply = leader.on_renewal(&table, renewal, ms(1)).unwrap();
        worker.on_reply(&reply, ms(1));
        leader.on_renewal(&table, self::renewal(2, 1, None), ms(1));
        for action in leader.on_committed(&[outcome], ms(1)) {
            let PermitAction::SendGrant { grant, .. } = action else {
                panic!("{action:?}");
            };
            assert!(worker.on_grant(&grant, ms(1)));
        }
        let mut permits = Vec::new();
        for _ in 0..5 {
            match worker.try_acquire(&pool("f"), ms(2)) {
                crate::permits::AcquireResult::Permit(permit) => permits.push(permit),
                other => panic!("{other:?}"),
            }
        }
        table.set_limit(&pool("f"), 2, GrantSequence(12));
        assert!(
            leader.on_limit_changed(&table, &pool("f")),
            "nothing to wait for"
        );
        let mut actions = leader.plan_shrinks(&table, ms(3));
        for sequence in 13..30 {
            let Some(PermitAction::SendShrink { shrink, .. }) = actions.pop() else {
                break;
            };
            let response = worker.on_shrink(&shrink, ms(3)).unwrap();
            let rejected = worker.try_acquire(&pool("f"), ms(3));
            assert_eq!(rejected, crate::permits::AcquireResult::NoPermit);
            if let Some(permit) = permits.pop() {
                worker.release(&pool("f"), permit);
            }
            let Some(change) = leader.on_shrink_response(&table, &response) else {
                break;
            };
            let outcome = table.apply(&change, GrantSequence(sequence)).unwrap();
            actions = leader.on_committed(&[outcome], ms(3));
        }
        assert!(worker.report(&pool("f"), ms(4)).ceiling <= 2);
        let granted = table.granted(NodeId(1), &pool("f")).unwrap().n;
        assert!(granted < 5, "{granted} committed");
    }

    #[test]
    fn an_idle_reserved_pool_keeps_its_first_two_holders() {
        let (mut table, mut leader) = setup();
        for worker in [2, 3].map(NodeId) {
            table
                .register_worker(worker, INCARNATION, GrantSequence(2))
                .unwrap();
            let grow = GrantChange::Grow {
                worker,
                pool: pool("f"),
                n: 1,
                incarnation: INCARNATION,
            };
            table.apply(&grow, GrantSequence(10)).unwrap();
        }
        let mut shrinks = |at, in_flight| {
            for id in 1..=3 {
                let renewal = Renewal {
                    sent_at: ms(at),
                    ..renewal(id, 1, report(1, in_flight, 10))
                };
                leader.on_renewal(&table, renewal, ms(at));
            }
            leader.plan_shrinks(&table, ms(at))
        };
        let idle_ms = shrinks::RETURN_IDLE_AFTER_MS;
        for (at, in_flight) in [(1, 0), (2, 1), (3, 0), (idle_ms + 2, 0)] {
            assert_eq!(shrinks(at, in_flight), [], "at {at}");
        }
        let actions = shrinks(idle_ms + 3, 0);
        let [PermitAction::SendShrink { worker, shrink }] = actions.as_slice() else {
            panic!("{actions:?}");
        };
        let weight = |id: &NodeId| {
            crate::rendezvous::WorkerRanking::new(&pool("f").account, &pool("f").function.unwrap())
                .weight(*id)
        };
        assert_eq!(
            (Some(*worker), shrink.n),
            ((1..=3).map(NodeId).min_by_key(weight), 0)
        );
    }
}
