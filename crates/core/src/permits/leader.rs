//! The leader's volatile state: the time and session of each worker's last message, and the
//! messages to send next. It is created at election and discarded at the next one.
//!
//! The owner calls the `plan_*` functions on a tick of about a second, which costs one pass over
//! all grants. It calls `plan_grow` for each capacity request, and the `on_*` functions on events.
//! It executes the [`PermitAction`]s. All changes of one tick go into one log entry.

use std::collections::{BTreeMap, BTreeSet};

use super::plan::plan_grow;
use super::{
    Candidate, CapacityNeed, CommittedShare, Grant, GrantChange, GrantOutcome, GrantTable,
    GrowPlan, PermitTiming, PoolReport, Renewal, RenewalReply, ShrinkRequest, ShrinkResponse,
};
use crate::ids::{GrantSequence, Incarnation, MonotonicMs, NodeId, PoolKey};
use crate::planted::{self, PlantedBug};

/// A task for the leader's owner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PermitAction {
    /// Propose the changes as an entry or as a part of one. Pass the outcomes to
    /// [`LeaderPermits::on_committed`].
    Commit(Vec<GrantChange>),
    /// Send a grant.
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
    /// Start of the worker's silence: the newest renewal, or the election.
    last_heard: MonotonicMs,
    /// `None` until a renewal arrives, and again once the worker's share is being reclaimed.
    session: Option<u64>,
    /// Send time of the renewal with the newest reports, on the worker's clock.
    reported_at: MonotonicMs,
    reports: BTreeMap<PoolKey, PoolReport>,
}

/// The leader's volatile state; see the module docs.
#[derive(Clone, Debug)]
pub struct LeaderPermits {
    pub(super) timing: PermitTiming,
    elected_at: MonotonicMs,
    workers: BTreeMap<NodeId, WorkerLiveness>,
    pub(super) draining: BTreeSet<NodeId>,
    /// The time of the last message or proposal for each share. It limits repetition, and
    /// determines the order in which shrinks are requested.
    attempted: BTreeMap<ShareKey, MonotonicMs>,
    /// Shares that are being lowered, with their target sizes. Repairs must not raise them.
    shrinking: BTreeMap<ShareKey, u32>,
    /// Idle permits to be moved: the target size of the share, and when the request expires.
    pub(super) moves: BTreeMap<ShareKey, (u32, MonotonicMs)>,
    /// Pools whose shares must be rechecked, because the limit was lowered or a worker with a share
    /// started draining.
    lowered: BTreeSet<PoolKey>,
    /// Provisioned pools with uneven shares, and when they became uneven.
    pub(super) uneven: BTreeMap<PoolKey, MonotonicMs>,
    /// Proposed reclaims: a grant up to this sequence must not be sent any more.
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
        let heard = WorkerLiveness {
            incarnation,
            last_heard: now,
            session: None,
            reported_at: MonotonicMs(0),
            reports: BTreeMap::new(),
        };
        self.workers.insert(worker, heard);
    }

    /// Records that a worker reconnected. Messages on its last connection may be lost.
    pub fn on_reconnected(&mut self, worker: NodeId) {
        self.attempted.retain(|(w, _), _| *w != worker);
    }

    /// Records that the operator declared a worker dead, as committed.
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

    /// Handles a renewal. The reply may be sent only after leadership has been confirmed later than
    /// this call. Returns `None` for an incarnation that this leader has not seen registered: the
    /// leader does not reply, and the worker retries.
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
        let heard = self.workers.get_mut(&worker)?;
        heard.last_heard = now;
        let is_new_session = heard.session.is_none_or(|s| s < renewal.session);
        if is_new_session {
            heard.session = Some(renewal.session);
        }
        // Renewals may arrive out of order; an older report never replaces a newer one.
        if is_new_session || heard.reported_at < renewal.sent_at {
            heard.reported_at = renewal.sent_at;
            heard.reports = renewal.pools.into_iter().collect();
        }
        if is_new_session {
            // Messages from the old session are void, so the leader does not wait for them to take
            // effect.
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
            // This leader wants the share back from a worker that it believes silent. The worker
            // may have returned meanwhile. It must not start to use permits that a pending proposal
            // takes from it.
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
        let heard = self.workers.get(worker)?;
        let session = heard.session.filter(|_| heard.incarnation == incarnation)?;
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

    /// Plans for a gateway that found no permit. `candidates` need no `idle_permits`: they are
    /// filled in from the reports.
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
        let plan = plan_grow(table, need, &self.with_idle_permits(need, candidates, now));
        self.record_plan(need, &plan, now);
        plan
    }

    /// Does the same as [`Self::plan_grow`] with some of the candidates: the least loaded ones with
    /// room. The plan is as good as one with all candidates. Returns `None` when the decision needs
    /// all candidates. `has_holders` says that all holders of the pool's permits are among the
    /// given ones.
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
        let plan = plan_grow(table, need, &self.with_idle_permits(need, some, now));
        let is_as_good = match plan {
            GrowPlan::Commit(_) | GrowPlan::UseIdle(_) => true,
            // Where no permit is free, only the unused permits of holders can help.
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

    fn with_idle_permits(
        &self,
        need: &CapacityNeed,
        candidates: &[Candidate],
        now: MonotonicMs,
    ) -> Vec<Candidate> {
        candidates
            .iter()
            .filter(|c| self.is_live(c.worker, now) && !self.draining.contains(&c.worker))
            .map(|c| Candidate {
                idle_permits: self.idle_permits(c.worker, &need.pool),
                ..*c
            })
            .collect()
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
                    // The first shrink request after a grant is not a retry, so it has no delay.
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

    fn idle_permits(&self, worker: NodeId, pool: &PoolKey) -> u32 {
        let report = self.report(worker, pool).unwrap_or_default();
        report.ceiling.saturating_sub(report.in_flight)
    }

    /// Whether the leader heard from the worker within TTL_w. After a longer silence the worker
    /// accepts nothing from reserved pools anyway.
    pub fn is_live(&self, worker: NodeId, now: MonotonicMs) -> bool {
        self.workers.get(&worker).is_some_and(|h| {
            h.session.is_some() && now.since(h.last_heard) < self.timing.worker_ttl_ms
        })
    }

    /// Whether a disconnected worker may reconnect at any moment: either it was heard from
    /// recently, or this leader was just elected.
    pub fn is_expected(&self, worker: NodeId, now: MonotonicMs) -> bool {
        let heard = self.workers.get(&worker);
        heard.is_some_and(|h| now.since(h.last_heard) < self.timing.settle_ms)
    }

    /// Whether this leader knows enough to move permits: it has heard from every worker, or it has
    /// waited long enough.
    pub fn is_settled(&self, now: MonotonicMs) -> bool {
        now.since(self.elected_at) >= self.timing.settle_ms
            || self.workers.values().all(|h| h.session.is_some())
    }

    /// Whether this leader expects a worker that it has not heard from, at least not in its current
    /// incarnation. Permits granted without that worker are unevenly distributed, and the sandboxes
    /// created for them are terminated when the shares are rebalanced.
    pub(super) fn is_any_worker_expected(&self, now: MonotonicMs) -> bool {
        self.workers.values().any(|heard| {
            heard.session.is_none() && now.since(heard.last_heard) < self.timing.resend_ms
        })
    }

    /// Plans to reclaim the shares of workers that were silent for longer than they could have kept
    /// using them. `longest_timeout_ms` returns a pool's longest timeout that any invocation still
    /// running may have been started with. So a timeout that was lowered a minute ago does not
    /// count yet.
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
                let key = (worker, pool.clone());
                if now.since(silent_since) < wait_ms || self.is_recent(&key, now) {
                    continue;
                }
                if let Some(heard) = self.workers.get_mut(&worker) {
                    heard.session = None;
                    heard.reports.clear();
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

    /// A deliberately wrong rule for tests: permits that a report calls idle may be in use by now.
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

    /// Reconciles the workers with the table after lost messages and expired sessions. A share that
    /// the worker does not hold in full is committed again, since simply resending it could revive
    /// a reclaimed share. A ceiling without a share is lowered. A share above a lowered limit is
    /// not reissued, since it must shrink.
    pub fn plan_repairs(&mut self, table: &GrantTable, now: MonotonicMs) -> Vec<PermitAction> {
        let mut commits = Vec::new();
        let mut sends = Vec::new();
        let mut counts = BTreeMap::new();
        let excess = table.pools().flat_map(|(pool, _)| table.excess(pool));
        let excess: BTreeSet<ShareKey> = excess.map(|e| (e.worker, e.pool)).collect();
        for (key, share) in self.shares_and_reports(table) {
            if !self.is_live(key.0, now) || self.is_recent(&key, now) {
                continue;
            }
            let Some(heard) = self.workers.get(&key.0) else {
                continue;
            };
            let report = heard.reports.get(&key.1).copied().unwrap_or_default();
            match share {
                Some((n, sequence)) => {
                    let agrees = report.sequence == sequence && report.ceiling == n;
                    let is_to_fall = self.shrinking.contains_key(&key) || excess.contains(&key);
                    if agrees || is_to_fall {
                        continue;
                    }
                    commits.push(GrantChange::Grow {
                        worker: key.0,
                        pool: key.1.clone(),
                        n,
                        incarnation: heard.incarnation,
                    });
                }
                None if report.ceiling == 0 || !shrinks::fits_in_plan(&mut counts, key.0) => {
                    continue;
                }
                // The share is absent as of the newest entry; a share committed later has a higher
                // sequence.
                None => {
                    sends.extend(self.send_grant(&key, 0, table.last_sequence(), heard.incarnation))
                }
            }
            self.attempted.insert(key, now);
        }
        if !commits.is_empty() {
            sends.push(PermitAction::Commit(commits));
        }
        sends
    }

    /// Returns every (worker, pool) in the table or in a report, with the committed share.
    fn shares_and_reports(
        &self,
        table: &GrantTable,
    ) -> BTreeMap<ShareKey, Option<(u32, GrantSequence)>> {
        let reported = self.workers.iter().flat_map(|(worker, heard)| {
            heard
                .reports
                .keys()
                .map(|pool| ((*worker, pool.clone()), None))
        });
        let mut all: BTreeMap<_, _> = reported.collect();
        for (pool, _) in table.pools() {
            for (worker, granted) in table.shares(pool) {
                let share = Some((granted.n, granted.sequence));
                all.insert((worker, pool.clone()), share);
            }
        }
        all
    }
}

#[path = "leader_shrinks.rs"]
mod shrinks;

#[cfg(test)]
#[path = "leader_tests.rs"]
mod tests;
