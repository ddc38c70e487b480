//! Chooses the shares that must shrink, and the shrink requests to their workers. The rest of the
//! leader's rules are in `leader`.

use std::collections::BTreeMap;

use super::{LeaderPermits, PermitAction, ShareKey};
use crate::ids::{MonotonicMs, NodeId, PoolKey};
use crate::permits::{GrantChange, GrantOutcome, GrantTable, ShrinkRequest};

/// The maximum number of shares per worker in one plan; the others wait for the next plan. A
/// worker's connection is closed when it falls behind by 1,024 commands or 256 replies, and
/// messages in flight are lost with it. Sending all shares at once could close the connection
/// repeatedly.
pub(super) const AT_ONCE_MAX: usize = 128;

/// Whether a plan may contain one more share of the worker; `counts` covers this plan.
pub(super) fn fits_in_plan(counts: &mut BTreeMap<NodeId, usize>, worker: NodeId) -> bool {
    let count = counts.entry(worker).or_default();
    *count += 1;
    *count <= AT_ONCE_MAX
}

impl LeaderPermits {
    /// Returns a further shrink when the committed share is still larger than the target, because
    /// its permits are in flight. A grant would raise the worker's ceiling, and new invocations
    /// would replace completed ones indefinitely.
    pub(super) fn follow_up_shrink(
        &self,
        key: &ShareKey,
        outcome: &GrantOutcome,
    ) -> Option<PermitAction> {
        let n = *self.shrinking.get(key).filter(|n| **n < outcome.n)?;
        let liveness = self.workers.get(&key.0)?;
        let is_same_life = liveness.incarnation == outcome.incarnation;
        let session = liveness.session.filter(|_| is_same_life)?;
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

    /// Sets whether a worker is to lose its permits as they become idle. Returns whether this is
    /// new. Others may wait for the permits, so the shrinks that follow are urgent.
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

    /// Plans to lower the shares that should be smaller. The reasons are a lowered limit, a
    /// draining worker, a whole pool on one worker, and idle permits that are needed elsewhere. A
    /// request that has no effect is resent after `resend_ms`.
    pub fn plan_shrinks(&mut self, table: &GrantTable, now: MonotonicMs) -> Vec<PermitAction> {
        self.moves.retain(|_, (_, until)| now < *until);
        self.uneven.retain(|pool, _| table.limit(pool).is_some());
        self.forget_old_attempts(table, now);
        self.lowered.clear();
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

    /// Drops old attempts for shares that no longer exist. Attempts for the remaining shares
    /// preserve the order of the requests.
    fn forget_old_attempts(&mut self, table: &GrantTable, now: MonotonicMs) {
        let resend_ms = self.timing.resend_ms;
        self.attempted.retain(|(worker, pool), at| {
            now.since(*at) < resend_ms || table.granted(*worker, pool).is_some()
        });
    }

    /// Returns the shares to send shrink requests for now. The share with the oldest request comes
    /// first. A share in use by long invocations stays as it is, and must not delay the others.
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

    /// Returns the smallest size that any reason requires, for each share of these pools that
    /// exceeds it. Until this leader knows enough to move permits, only limits count as a reason.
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
        // Two live workers are enough to know, for any worker, whether there is another.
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
                // Provisioned shares have a rule of their own (`provision`): each permit is a
                // required sandbox.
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
