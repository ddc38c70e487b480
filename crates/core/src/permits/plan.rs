//! Distributes permits in response to a gateway that found none. The plan is a pure function of the
//! table, the reports and the candidates. Timers, sessions and messages are in `leader`.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use super::{GrantChange, GrantTable};
use crate::ids::{Incarnation, NodeId, PoolKey};

/// A growing function takes an eighth of its limit at a time, so that it does not commit per
/// sandbox.
const CHUNKS_PER_LIMIT: u32 = 8;

/// The number of permits that a worker may get at once, however few the others get. A worker starts
/// a few sandboxes at a time. With a larger number, more starts would wait there while other
/// workers have nothing to do. A smaller number would cost a commit for every few sandboxes.
const SHARE_MIN: u32 = 32;

/// A gateway's `NeedCapacity`, coalesced per pool.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CapacityNeed {
    /// The pool the waiting invocations draw from.
    pub pool: PoolKey,
    /// The number of waiting invocations.
    pub count: u32,
    /// Holders of the pool that may not run the function. The function is not spread over them.
    pub outside: BTreeSet<NodeId>,
}

/// A live worker that is not draining and could run the function.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Candidate {
    /// The worker.
    pub worker: NodeId,
    /// The incarnation that the worker reported last.
    pub incarnation: Incarnation,
    /// Invocations in flight and sandboxes starting; fewer is better.
    pub load: u32,
    /// Permits of the pool that the worker held and did not use at its last report.
    pub idle_permits: u32,
    /// Whether the worker has a warm sandbox of the function, or memory for one.
    pub has_room: bool,
    /// Whether the worker has no room, but idle sandboxes of other functions that could be evicted.
    /// This matters only for spreading a function over workers.
    pub can_make_room: bool,
}

/// The plan for a [`CapacityNeed`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GrowPlan {
    /// Commit these changes; the workers learn of them after the commit.
    Commit(Vec<GrantChange>),
    /// These workers have permits and room already, best first: the gateway's tables are out of
    /// date.
    UseIdle(Vec<NodeId>),
    /// Idle permits are on workers that cannot use them: ask these holders to shrink to the given
    /// number.
    Move(Vec<(NodeId, u32)>),
    /// A commit for this pool is in flight; retry after it.
    Wait,
    /// Permits are free, and no worker has room for a sandbox.
    NoRoom,
    /// Every permit is in use: the 429, and the only place where it is decided.
    Throttle,
}

/// Plans for a capacity request. Free permits are granted first, since they cost one commit. Then
/// idle permits are used on their current workers. Then idle permits are moved. The pool is
/// throttled only when all permits are in use.
pub(super) fn plan_grow(
    table: &GrantTable,
    need: &CapacityNeed,
    candidates: &[Candidate],
) -> GrowPlan {
    let usable = by_load(candidates.iter().filter(|c| c.has_room));
    let crowded = by_load(candidates.iter().filter(|c| !c.has_room && c.can_make_room));
    let free = table.free(&need.pool);
    if free > 0 {
        if usable.is_empty() {
            return GrowPlan::NoRoom;
        }
        let changes = share_out(table, need, &usable, &crowded, free);
        if !changes.is_empty() {
            return GrowPlan::Commit(changes);
        }
    }
    let idle: Vec<NodeId> = usable
        .iter()
        .filter(|c| c.idle_permits > 0)
        .map(|c| c.worker)
        .collect();
    if !idle.is_empty() {
        return GrowPlan::UseIdle(idle);
    }
    let moves = moves(table, need, candidates);
    match (moves.is_empty(), usable.is_empty()) {
        (true, _) => GrowPlan::Throttle,
        (false, true) => GrowPlan::NoRoom,
        (false, false) => GrowPlan::Move(moves),
    }
}

/// Returns the holders to ask for permits, with their new sizes. Each gives up half of its idle
/// permits, so that one burst elsewhere does not empty a holder with changing load. The holders
/// with the most idle permits are asked, until the sum is enough.
fn moves(table: &GrantTable, need: &CapacityNeed, candidates: &[Candidate]) -> Vec<(NodeId, u32)> {
    let mut holders: Vec<&Candidate> = candidates.iter().filter(|c| c.idle_permits > 0).collect();
    holders.sort_by_key(|c| (Reverse(c.idle_permits), c.worker));
    let mut lacking = need.count.max(SHARE_MIN);
    let mut moves = Vec::new();
    for holder in holders {
        if lacking == 0 {
            break;
        }
        let Some(granted) = table.granted(holder.worker, &need.pool) else {
            continue;
        };
        let taken = holder.idle_permits.div_ceil(2).min(granted.n);
        // The plan does not rely on one worker alone: the first may have just gone silent.
        if !moves.is_empty() {
            lacking = lacking.saturating_sub(taken);
        }
        moves.push((holder.worker, granted.n - taken));
    }
    moves
}

fn by_load<'a>(candidates: impl Iterator<Item = &'a Candidate>) -> Vec<&'a Candidate> {
    let mut sorted: Vec<&Candidate> = candidates.collect();
    sorted.sort_by_key(|c| (c.load, c.worker));
    sorted.dedup_by_key(|c| c.worker);
    sorted
}

fn share_out(
    table: &GrantTable,
    need: &CapacityNeed,
    usable: &[&Candidate],
    crowded: &[&Candidate],
    mut free: u32,
) -> Vec<GrantChange> {
    let limit = table.limit(&need.pool).unwrap_or(0);
    let chunk = (limit / CHUNKS_PER_LIMIT).max(1);
    // "A pool with more than one permit is granted to at least two workers, so that a lost host
    // never silences a function; a limit of 1 has one holder." A permit that no worker holds serves
    // as well: the next request grants it to a live worker. So no worker holds all of a pool while
    // a second worker could use some of it. If there is no other worker, one that would have to
    // evict idle sandboxes gets the last permit.
    let most = if limit > 1 && usable.len() + crowded.len() > 1 {
        limit - 1
    } else {
        limit
    };
    // A burst is not concentrated on a few of many workers. Together the workers can take all
    // waiting invocations in one round.
    let count = u32::try_from(usable.len()).unwrap_or(u32::MAX);
    let even = limit.div_ceil(count.max(1)).max(SHARE_MIN);
    let is_inside = |(worker, _): &(NodeId, _)| !need.outside.contains(worker);
    let mut holders = table.shares(&need.pool).filter(is_inside).count();
    let mut waiting = need.count.max(1);
    let mut changes = Vec::new();
    for candidate in usable {
        let is_spread = limit < 2 || holders >= 2;
        if free == 0 || (waiting == 0 && is_spread) {
            break;
        }
        let has = table
            .granted(candidate.worker, &need.pool)
            .map_or(0, |g| g.n);
        let kept_for_second = u32::from(!is_spread && has == 0 && holders == 0 && most < limit);
        // The number is doubled each time. At the limit gateways reject immediately, so few
        // invocations are seen to wait.
        let give = chunk
            .max(waiting)
            .max(has)
            .min(has.max(even))
            .min(free.saturating_sub(kept_for_second).max(1))
            .min(most.saturating_sub(has));
        if give == 0 {
            continue;
        }
        changes.push(GrantChange::Grow {
            worker: candidate.worker,
            pool: need.pool.clone(),
            n: has + give,
            incarnation: candidate.incarnation,
        });
        holders += usize::from(has == 0);
        free -= give;
        waiting = waiting.saturating_sub(give);
    }
    let is_held = |candidate: &&&Candidate| table.granted(candidate.worker, &need.pool).is_some();
    if limit > 1
        && holders < 2
        && free > 0
        && let Some(second) = crowded.iter().find(|candidate| !is_held(candidate))
    {
        changes.push(GrantChange::Grow {
            worker: second.worker,
            pool: need.pool.clone(),
            n: 1,
            incarnation: second.incarnation,
        });
    }
    changes
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;
