//! Chooses the shares that must shrink, and the shrink requests to their workers. The rest of the
//! leader's rules are in `leader`.

use std::collections::BTreeMap;

use super::{LeaderPermits, PermitAction, ShareKey};
use crate::ids::{MonotonicMs, NodeId, PoolKey};
use crate::permits::{GrantChange, GrantOutcome, GrantTable, ShrinkRequest};
use crate::rendezvous::{PREPARED_WORKERS, WorkerRanking};

/// The time without a reported invocation after which a reserved pool keeps only two holders, in
/// milliseconds. It is long, because a warm sandbox without a permit causes a cold start.
pub(super) const RETURN_IDLE_AFTER_MS: u64 = 60 * 60 * 1_000;

/// The maximum number of one worker's shares in one plan. The others wait for the next plan. The
/// limit exists because a worker's connection is closed when it falls behind by 1,024 commands or
/// 256 replies, and messages in flight are then lost. Sending all shares at once could close the
/// connection repeatedly.
pub(super) const AT_ONCE_MAX: usize = 128;

/// Whether the plan may include one more of the worker's shares. `counts` has the number of shares
/// per worker that the plan includes so far.
pub(super) fn fits_in_plan(counts: &mut BTreeMap<NodeId, usize>, worker: NodeId) -> bool {
    let count = counts.entry(worker).or_default();
    *count += 1;
    *count <= AT_ONCE_MAX
}

impl LeaderPermits {
    /// Returns another shrink request if the committed share is still larger than its target
    /// because its permits are in use. Sending a grant instead would raise the worker's ceiling
    /// again, so new invocations would replace completed ones and the share would never shrink.
    pub(super) fn follow_up_shrink(
        &self,
        key: &ShareKey,
        outcome: &GrantOutcome,
    ) -> Option<PermitAction> {
        let n = *self.shrinking.get(key).filter(|n| **n < outcome.n)?;
        let liveness = self.workers.get(&key.0)?;
        let is_same_incarnation = liveness.incarnation == outcome.incarnation;
        let session = liveness.session.filter(|_| is_same_incarnation)?;
        Some(PermitAction::SendShrink {
            worker: key.0,
            shrink: ShrinkRequest {
                pool: key.1.clone(),
                n,
                base: outcome.sequence,
                incarnation: outcome.incarnation,
                session,
            },
        })
    }

    /// Sets whether a worker is draining, which means that it gives up its permits as they become
    /// idle. Returns whether the state changed. The resulting shrinks are urgent, because other
    /// workers may be waiting for the permits.
    pub fn set_draining(&mut self, worker: NodeId, draining: bool) -> bool {
        if !draining {
            self.draining.remove(&worker);
            return false;
        }
        let is_new = self.draining.insert(worker);
        if let Some(liveness) = self.workers.get(&worker).filter(|_| is_new) {
            self.lowered.extend(liveness.reports.keys().cloned());
        }
        is_new
    }

    /// Cancels pending shrink requests to workers that are getting more permits.
    pub(in crate::permits) fn cancel_shrinks_for_growing(&mut self, growing: &[GrantChange]) {
        for change in growing {
            let (worker, pool) = change.key();
            let key = (worker, pool.clone());
            self.moves.remove(&key);
            self.shrinking.remove(&key);
        }
    }

    /// Records that the limit of a pool was changed. After a lowered limit, the shrinks that follow
    /// are not delayed.
    pub fn on_limit_changed(&mut self, table: &GrantTable, pool: &PoolKey) -> bool {
        let is_lower = !table.excess(pool).is_empty();
        if is_lower {
            self.attempted.retain(|(_, p), _| p != pool);
            self.lowered.insert(pool.clone());
        }
        is_lower
    }

    /// Plans shrink requests for the shares that should be smaller: because a limit was lowered, a
    /// worker is draining, one worker holds an entire pool, or idle permits are needed elsewhere. A
    /// request that has no effect is resent after `resend_ms`.
    pub fn plan_shrinks(&mut self, table: &GrantTable, now: MonotonicMs) -> Vec<PermitAction> {
        self.moves.retain(|_, (_, until)| now < *until);
        self.uneven.retain(|pool, _| table.limit(pool).is_some());
        self.forget_old_attempts(table, now);
        self.lowered.clear();
        self.return_idle_shares(table, now);
        let desired = self.target_sizes(table, table.pools(), now);
        self.shrinking.clone_from(&desired);
        self.request_shrink(table, desired, now)
    }

    /// Does the same as [`Self::plan_shrinks`] for urgent pools only. These are pools with idle
    /// permits to be moved, pools with a lowered limit, and pools of a worker that started
    /// draining. Other pools cost nothing, so this may be called many times a second.
    pub fn plan_urgent_shrinks(
        &mut self,
        table: &GrantTable,
        now: MonotonicMs,
    ) -> Vec<PermitAction> {
        let mut pools = std::mem::take(&mut self.lowered);
        pools.extend(self.moves.keys().map(|(_, pool)| pool.clone()));
        self.moves.retain(|_, (_, until)| now < *until);
        let limits = pools
            .iter()
            .filter_map(|pool| Some((pool, table.limit(pool)?)));
        let desired = self.target_sizes(table, limits, now);
        self.shrinking.retain(|(_, pool), _| !pools.contains(pool));
        self.shrinking.extend(desired.clone());
        self.request_shrink(table, desired, now)
    }

    /// Takes back the shares of idle reserved pools, except from the first two holders in the
    /// function's order. Otherwise bursts would leave a grant for each worker and function, in every
    /// heartbeat. Unreserved pools keep their shares, which serve while there is no leader.
    fn return_idle_shares(&mut self, table: &GrantTable, now: MonotonicMs) {
        let before = std::mem::take(&mut self.idle_since);
        for (pool, _) in table.pools() {
            let (Some(function), None) = (&pool.function, pool.provisioned) else {
                continue;
            };
            let holders = || table.shares(pool).map(|(worker, _)| worker);
            let is_in_use = |id| self.report(id, pool).is_none_or(|r| r.in_flight > 0);
            if holders().count() <= PREPARED_WORKERS || holders().any(is_in_use) {
                continue;
            }
            let since = before.get(pool).copied().unwrap_or(now);
            self.idle_since.insert(pool.clone(), since);
            if now.since(since) >= RETURN_IDLE_AFTER_MS {
                let ranking = WorkerRanking::new(&pool.account, function);
                let is_live = |id: &NodeId| self.is_live(*id, now);
                let kept = ranking.first(PREPARED_WORKERS, holders().map(|id| (id, id)), is_live);
                let until = now.plus(self.timing.resend_ms);
                for worker in holders().filter(|id| !kept.contains(id)) {
                    self.moves.insert((worker, pool.clone()), (0, until));
                }
            }
        }
    }

    /// Drops the last-attempt times of shares that no longer exist. Those of existing shares are
    /// kept, because they determine the order of shrink requests.
    fn forget_old_attempts(&mut self, table: &GrantTable, now: MonotonicMs) {
        let resend_ms = self.timing.resend_ms;
        self.attempted.retain(|(worker, pool), at| {
            now.since(*at) < resend_ms || table.granted(*worker, pool).is_some()
        });
    }

    /// Returns the shares for which to send shrink requests now. The share that was least recently
    /// asked comes first, so that a share that long invocations keep from shrinking does not delay
    /// the others.
    fn next_shrink_requests(
        &self,
        desired: BTreeMap<ShareKey, u32>,
        now: MonotonicMs,
    ) -> BTreeMap<ShareKey, u32> {
        let mut due: Vec<(ShareKey, u32)> = desired
            .into_iter()
            .filter(|(key, _)| self.is_live(key.0, now) && !self.is_recent(key, now))
            .collect();
        due.sort_by_key(|(key, _)| self.attempted.get(key).copied());
        let mut counts = BTreeMap::new();
        due.retain(|(key, _)| fits_in_plan(&mut counts, key.0));
        due.into_iter().collect()
    }

    fn request_shrink(
        &mut self,
        table: &GrantTable,
        desired: BTreeMap<ShareKey, u32>,
        now: MonotonicMs,
    ) -> Vec<PermitAction> {
        let mut actions = Vec::new();
        for (key, n) in self.next_shrink_requests(desired, now) {
            let Some(granted) = table.granted(key.0, &key.1) else {
                continue;
            };
            let Some(session) = self.workers.get(&key.0).and_then(|h| h.session) else {
                continue;
            };
            self.attempted.insert(key.clone(), now);
            actions.push(PermitAction::SendShrink {
                worker: key.0,
                shrink: ShrinkRequest {
                    pool: key.1,
                    n,
                    base: granted.sequence,
                    incarnation: granted.incarnation,
                    session,
                },
            });
        }
        actions
    }

    /// Returns the target size of each share in these pools that must shrink. If several reasons
    /// apply to a share, the smallest size wins. Until this leader has heard from enough workers to
    /// move permits, only pool limits count as a reason.
    fn target_sizes<'a>(
        &self,
        table: &GrantTable,
        pools: impl Iterator<Item = (&'a PoolKey, u32)>,
        now: MonotonicMs,
    ) -> BTreeMap<ShareKey, u32> {
        let mut desired = BTreeMap::new();
        let is_settled = self.is_settled(now);
        let mut want = |key: ShareKey, has: u32, n: u32| {
            if n < has {
                let smallest: &mut u32 = desired.entry(key).or_insert(n);
                *smallest = n.min(*smallest);
            }
        };
        // Collect at most two live workers. That is enough to tell, for any worker, whether another
        // live worker exists.
        let live: Vec<NodeId> = self
            .workers
            .keys()
            .filter(|w| self.is_live(**w, now) && !self.draining.contains(w))
            .take(2)
            .copied()
            .collect();
        for (pool, limit) in pools {
            for excess in table.excess(pool) {
                want((excess.worker, pool.clone()), u32::MAX, excess.n);
            }
            if !is_settled {
                continue;
            }
            for (worker, granted) in table.shares(pool) {
                let key = (worker, pool.clone());
                if self.draining.contains(&worker) {
                    want(key.clone(), granted.n, 0);
                }
                let has_other = live.iter().any(|w| *w != worker);
                // Provisioned shares are not spread here but in `provision`, because each of their
                // permits stands for a sandbox that must be kept running.
                let is_movable = pool.provisioned.is_none();
                if is_movable && limit > 1 && granted.n >= limit && has_other {
                    want(key.clone(), granted.n, limit - 1);
                }
                if let Some((n, _)) = self.moves.get(&key) {
                    want(key, granted.n, *n);
                }
            }
        }
        desired
    }
}
