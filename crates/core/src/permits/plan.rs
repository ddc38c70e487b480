//! Decides which workers get more permits when a gateway found no free permit. The plan is a pure
//! function of the grant table, the workers' reports and the candidate workers. Timers, sessions
//! and messages are in `leader`.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use super::{GrantChange, GrantTable};
use crate::ids::{Incarnation, NodeId, PoolKey};

/// A function that scales up is granted up to an eighth of its limit at a time, so that it does not
/// need a Raft commit for each new sandbox.
const CHUNKS_PER_LIMIT: u32 = 8;

/// The number of permits that a worker may get at once, even if an even split would give it fewer.
/// A worker starts only a few sandboxes at a time, so with a larger number, starts would queue
/// there while other workers are idle. A smaller number would cost a Raft commit for every few
/// sandboxes.
const SHARE_MIN: u32 = 32;

/// A request for more permits of one pool, coalesced from gateways' `NeedCapacity` messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CapacityNeed {
    /// The pool the waiting invocations draw from.
    pub pool: PoolKey,
    /// The number of waiting invocations.
    pub count: u32,
    /// Workers that hold permits of the pool but may not run the function. They do not count when
    /// the function is spread over several workers.
    pub outside: BTreeSet<NodeId>,
    /// Workers that rejected an invocation for lack of a permit, which is newer than their reports.
    pub exhausted: BTreeSet<NodeId>,
    /// The workers on which the gateways want the permits, best first.
    pub preferred: Vec<NodeId>,
    /// The number of workers in the cluster.
    pub worker_count: u32,
}

/// A live worker that is not draining and could run the function.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Candidate {
    pub worker: NodeId,
    /// The incarnation that the worker reported last.
    pub incarnation: Incarnation,
    /// Invocations in flight and sandboxes starting; fewer is better.
    pub load: u32,
    /// Permits of the pool that the worker held and did not use at its last report.
    pub idle_permits: u32,
    /// Whether the gateways could use permits on the worker.
    pub has_capacity: bool,
    /// Whether the worker reports free memory for a sandbox. This only ranks it, because the worker
    /// alone decides whether a sandbox fits.
    pub has_free_memory: bool,
}

/// The plan for a [`CapacityNeed`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GrowPlan {
    /// Commit these changes; the workers learn of them after the commit.
    Commit(Vec<GrantChange>),
    /// These workers, best first, already have idle permits and room. The gateway's view of them is
    /// out of date.
    UseIdle(Vec<NodeId>),
    /// Idle permits are on workers that cannot use them: ask these holders to shrink to the given
    /// number.
    Move(Vec<(NodeId, u32)>),
    /// A commit for this pool is in flight; retry after it.
    Wait,
    /// Permits are free, and no worker has room for a sandbox.
    NoRoom,
    /// Every permit is in use, so the invocation is throttled with HTTP 429. This is the only place
    /// where that is decided.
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
    let usable = ranked(need, candidates);
    let free = table.free(&need.pool);
    if free > 0 {
        if usable.is_empty() {
            return GrowPlan::NoRoom;
        }
        let changes = share_out(table, need, &usable, free);
        if !changes.is_empty() {
            return GrowPlan::Commit(changes);
        }
    }
    if let Some(donor) = donor_for_preferred(table, need, &usable) {
        return GrowPlan::Move(vec![donor]);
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

/// Returns the workers to take idle permits from, with the new sizes of their shares. Each gives up
/// only half of its idle permits, so that one burst elsewhere does not empty a worker whose load
/// fluctuates. The workers with the most idle permits are asked first, until enough permits are
/// freed.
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
        // Do not count the first worker's permits, so that a second worker is asked too. The first
        // may have just gone silent.
        if !moves.is_empty() {
            lacking = lacking.saturating_sub(taken);
        }
        moves.push((holder.worker, granted.n - taken));
    }
    moves
}

/// Returns a worker that can spare permits for a preferred worker that has none, with the new size
/// of its share. Otherwise one burst would tie all functions of an account to the workers that it
/// used. A reserved pool needs no such move, because it was granted in its function's own order.
fn donor_for_preferred(
    table: &GrantTable,
    need: &CapacityNeed,
    usable: &[&Candidate],
) -> Option<(NodeId, u32)> {
    let best = usable.first()?.worker;
    let is_lacking = need.preferred.contains(&best) && table.granted(best, &need.pool).is_none();
    if !is_lacking || need.pool.function.is_some() {
        return None;
    }
    let holders = usable.iter().filter_map(|c| {
        let has = table.granted(c.worker, &need.pool)?.n;
        Some((c.idle_permits.min(has) / 2, c.worker, has))
    });
    let (spare, worker, has) = holders.max()?;
    (spare >= need.count.max(1)).then_some((worker, has - spare))
}

/// Returns the workers that could use permits: first the preferred ones, then those with free
/// memory, and among equals the least loaded.
fn ranked<'a>(need: &CapacityNeed, candidates: &'a [Candidate]) -> Vec<&'a Candidate> {
    let mut sorted: Vec<&Candidate> = candidates.iter().filter(|c| c.has_capacity).collect();
    sorted.sort_by_cached_key(|c| {
        let position = need.preferred.iter().position(|id| *id == c.worker);
        (
            position.unwrap_or(usize::MAX),
            !c.has_free_memory,
            c.load,
            c.worker,
        )
    });
    sorted.dedup_by_key(|c| c.worker);
    sorted
}

fn share_out(
    table: &GrantTable,
    need: &CapacityNeed,
    usable: &[&Candidate],
    mut free: u32,
) -> Vec<GrantChange> {
    let limit = table.limit(&need.pool).unwrap_or(0);
    // A first chunk for every worker takes at most half of the pool.
    let chunk = (limit / CHUNKS_PER_LIMIT.max(need.worker_count.saturating_mul(2))).max(1);
    // No worker gets all permits of a pool while a second worker could use some: "A pool with more
    // than one permit is granted to at least two workers, so that a lost host never silences a
    // function; a limit of 1 has one holder." Leaving one permit free is enough for that, because
    // the next request grants it to a live worker.
    let max = if limit > 1 && usable.len() > 1 {
        limit - 1
    } else {
        limit
    };
    // Cap each worker's share at an even split, so that a burst is not concentrated on a few of
    // many workers. Together the workers can still take all waiting invocations in one round.
    let count = u32::try_from(usable.len()).unwrap_or(u32::MAX);
    let even = limit.div_ceil(count.max(1)).max(SHARE_MIN);
    let is_inside = |(worker, _): &(NodeId, _)| !need.outside.contains(worker);
    let mut holders = table.shares(&need.pool).filter(is_inside).count();
    let mut waiting = need.count.max(1);
    // The preferred workers get equal parts of the demand.
    let preferred = usable
        .iter()
        .take_while(|c| need.preferred.contains(&c.worker));
    let part = match u32::try_from(preferred.count()) {
        // Harmless: there are never more workers than a `u32` counts.
        Ok(0) | Err(_) => u32::MAX,
        Ok(count) => waiting.min(free).div_ceil(count),
    };
    let mut changes = Vec::new();
    for candidate in usable {
        let is_spread = limit < 2 || holders >= 2;
        if free == 0 || (waiting == 0 && is_spread) {
            break;
        }
        let has = table
            .granted(candidate.worker, &need.pool)
            .map_or(0, |g| g.n);
        let kept_for_second = u32::from(!is_spread && has == 0 && holders == 0 && max < limit);
        // A small share doubles each time. `waiting` alone underestimates the demand, because
        // gateways at the limit reject invocations instead of queueing them.
        let give = chunk
            .max(waiting.min(part))
            .max(has.min(SHARE_MIN))
            .min(has.max(even))
            .min(free.saturating_sub(kept_for_second).max(1))
            .min(max.saturating_sub(has));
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
        waiting = waiting.saturating_sub(give.min(part));
    }
    changes
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::ids::GrantSequence;
    use crate::permits::tests::pool;

    const INCARNATION: Incarnation = Incarnation(1);

    fn table(limit: u32, shares: &[(u64, u32)]) -> GrantTable {
        let mut table = GrantTable::default();
        table.set_limit(&pool("f"), limit, GrantSequence(1));
        for id in 1..=9 {
            let registered = table.register_worker(NodeId(id), INCARNATION, GrantSequence(1));
            registered.unwrap();
        }
        for (id, n) in shares {
            let change = grow(*id, *n);
            table.apply(&change, GrantSequence(2)).unwrap();
        }
        table
    }

    fn grow(id: u64, n: u32) -> GrantChange {
        GrantChange::Grow {
            worker: NodeId(id),
            pool: pool("f"),
            n,
            incarnation: INCARNATION,
        }
    }

    fn candidate(id: u64, load: u32, idle_permits: u32) -> Candidate {
        Candidate {
            worker: NodeId(id),
            incarnation: INCARNATION,
            load,
            idle_permits,
            has_capacity: true,
            has_free_memory: true,
        }
    }

    fn full(id: u64, idle_permits: u32) -> Candidate {
        Candidate {
            has_capacity: false,
            ..candidate(id, 0, idle_permits)
        }
    }

    fn plan(table: &GrantTable, count: u32, candidates: &[Candidate]) -> GrowPlan {
        let need = CapacityNeed {
            pool: pool("f"),
            count,
            outside: BTreeSet::new(),
            preferred: Vec::new(),
            exhausted: BTreeSet::new(),
            worker_count: 2,
        };
        plan_grow(table, &need, candidates)
    }

    #[test]
    fn free_permits_go_out_in_chunks_to_the_least_loaded_and_to_two() {
        let two = [candidate(1, 5, 0), candidate(2, 0, 0)];
        for (name, table, count, candidates, expected) in [
            (
                "one holder for a limit of one",
                table(1, &[]),
                3,
                &two[..],
                vec![grow(2, 1)],
            ),
            (
                "two holders for a limit of two",
                table(2, &[]),
                5,
                &two,
                vec![grow(2, 1), grow(1, 1)],
            ),
            (
                "an eighth each",
                table(80, &[]),
                1,
                &two,
                vec![grow(2, 10), grow(1, 10)],
            ),
            (
                "what is needed if that is more",
                table(80, &[]),
                30,
                &two,
                vec![grow(2, 30), grow(1, 10)],
            ),
            (
                "never all to one of two",
                table(8, &[]),
                8,
                &two,
                vec![grow(2, 7), grow(1, 1)],
            ),
            (
                "all to the only one",
                table(8, &[]),
                8,
                &two[..1],
                vec![grow(1, 8)],
            ),
            (
                "on top of what it has",
                table(80, &[(1, 5), (2, 5)]),
                1,
                &two,
                vec![grow(2, 15)],
            ),
            (
                "the last permit",
                table(8, &[(1, 4), (2, 3)]),
                5,
                &two,
                vec![grow(2, 4)],
            ),
        ] {
            assert_eq!(
                plan(&table, count, candidates),
                GrowPlan::Commit(expected),
                "{name}"
            );
        }
    }

    #[test]
    fn with_nothing_free_idle_ones_are_used_then_moved_then_it_throttles() {
        let table = table(8, &[(1, 4), (2, 4)]);
        let cases = [
            (
                vec![candidate(1, 4, 0), candidate(2, 1, 3)],
                GrowPlan::UseIdle(vec![NodeId(2)]),
            ),
            (
                vec![candidate(1, 4, 0), full(2, 3)],
                GrowPlan::Move(vec![(NodeId(2), 2)]),
            ),
            (
                vec![candidate(1, 4, 0), candidate(2, 4, 0)],
                GrowPlan::Throttle,
            ),
            (vec![full(1, 0), full(2, 3)], GrowPlan::NoRoom),
            (vec![full(1, 0), full(2, 0)], GrowPlan::Throttle),
            (vec![], GrowPlan::Throttle),
        ];
        for (candidates, expected) in cases {
            assert_eq!(plan(&table, 1, &candidates), expected, "{candidates:?}");
        }
    }

    #[test]
    fn free_permits_and_no_room_is_not_a_throttle() {
        assert_eq!(plan(&table(8, &[]), 1, &[full(1, 0)]), GrowPlan::NoRoom);
        assert_eq!(
            plan(&table(0, &[]), 1, &[candidate(1, 0, 0)]),
            GrowPlan::Throttle
        );
    }

    /// Uses an account's pool of 1,000 permits, once for the first capacity request of a burst and
    /// once for a request that covers all waiting invocations.
    #[test]
    fn a_burst_is_spread_over_many_workers_and_needs_one_round_on_few() {
        for (workers, waiting, holders, largest) in [
            (1, 1, 1, 125),
            (1, 1_000, 1, 1_000),
            (3, 1, 2, 125),
            (3, 1_000, 3, 334),
            (1_000, 1, 2, 32),
            (1_000, 1_000, 32, 32),
        ] {
            let mut table = table(1_000, &[]);
            for id in 10..=workers {
                let registered = table.register_worker(NodeId(id), INCARNATION, GrantSequence(1));
                registered.unwrap();
            }
            let candidates: Vec<Candidate> = (1..=workers).map(|id| candidate(id, 0, 0)).collect();
            let GrowPlan::Commit(changes) = plan(&table, waiting, &candidates) else {
                panic!("{workers} workers are given nothing");
            };
            for change in &changes {
                table.apply(change, GrantSequence(2)).unwrap();
            }
            let shares: Vec<u32> = table.shares(&pool("f")).map(|(_, g)| g.n).collect();
            let found = (shares.len(), shares.iter().max().copied());
            assert_eq!(
                found,
                (holders, Some(largest)),
                "{waiting} wait for {workers} workers"
            );
        }
    }

    #[test]
    fn the_largest_idle_shares_move_until_it_is_enough() {
        let table = table(500, &[(1, 100), (2, 100), (3, 100), (4, 100), (5, 100)]);
        let candidates = [
            full(1, 10),
            full(2, 90),
            full(3, 100),
            full(4, 80),
            full(5, 40),
            candidate(9, 0, 0),
        ];
        for (count, expected) in [
            (1, vec![(3, 50), (2, 55)]),
            (60, vec![(3, 50), (2, 55), (4, 60)]),
            (500, vec![(3, 50), (2, 55), (4, 60), (5, 80), (1, 95)]),
        ] {
            let expected = expected.into_iter().map(|(id, n)| (NodeId(id), n));
            let expected = GrowPlan::Move(expected.collect());
            assert_eq!(plan(&table, count, &candidates), expected, "{count} wait");
        }
    }

    proptest! {
        /// Invariants I1 and I6: the grant table always accepts a plan, and there is always a plan
        /// if permits are free and a worker has room.
        #[test]
        fn plans_fit_the_table(
            limit in 1_u32..400, count in 1_u32..400,
            workers in prop::collection::vec((0_u32..10, 0_u32..12), 1..8),
        ) {
            let mut table = table(limit, &[]);
            let mut candidates = Vec::new();
            for (id, (load, desired)) in (1_u64..).zip(&workers) {
                let n = (*desired).min(table.free(&pool("f")));
                table.apply(&grow(id, n), GrantSequence(2)).unwrap();
                candidates.push(candidate(id, *load, 0));
            }
            let free = table.free(&pool("f"));
            match plan(&table, count, &candidates) {
                GrowPlan::Commit(changes) => {
                    for change in &changes {
                        prop_assert!(table.apply(change, GrantSequence(3)).is_ok(), "{change:?}");
                    }
                    prop_assert!(table.free(&pool("f")) < free);
                    prop_assert!(table.free(&pool("f")) <= free.saturating_sub(count), "one round for all");
                    if limit > 1 && candidates.len() > 1 && free == limit {
                        prop_assert!(table.shares(&pool("f")).count() > 1, "spread over two");
                    }
                }
                GrowPlan::Throttle => prop_assert_eq!(free, 0),
                other @ (GrowPlan::UseIdle(_) | GrowPlan::Move(_) | GrowPlan::Wait | GrowPlan::NoRoom) => {
                    prop_assert!(false, "{other:?}");
                }
            }
        }
    }

    /// A worker whose memory is full of idle sandboxes gets the last permit if no other worker can
    /// be the second holder. Otherwise one host alone would serve the function, and after the loss
    /// of that host the function would be unavailable until its share is reclaimed.
    #[test]
    fn a_crowded_worker_is_the_second_holder_for_want_of_a_better_one() {
        let crowded = |id| Candidate {
            has_free_memory: false,
            ..candidate(id, 0, 0)
        };
        let two = [candidate(1, 0, 0), crowded(2)];
        let all = table(4, &[(1, 3)]);
        assert_eq!(plan(&all, 3, &two), GrowPlan::Commit(vec![grow(2, 1)]));
        assert_eq!(
            plan(&table(4, &[]), 9, &two),
            GrowPlan::Commit(vec![grow(1, 3), grow(2, 1)])
        );
        // No permit is held back for a second worker that has no room at all.
        let only = [candidate(1, 0, 0), full(2, 0)];
        assert_eq!(plan(&all, 3, &only), GrowPlan::Commit(vec![grow(1, 4)]));
        assert_eq!(
            plan(&table(1, &[]), 3, &two),
            GrowPlan::Commit(vec![grow(1, 1)])
        );
    }

    /// Workers that may not run a function may hold permits of its account's pool.
    #[test]
    fn a_function_is_spread_over_two_of_the_workers_that_may_run_it() {
        let table = table(80, &[(1, 10), (2, 10)]);
        let candidates = [
            full(1, 0),
            full(2, 0),
            candidate(3, 0, 0),
            candidate(4, 5, 0),
        ];
        let need = |outside: &[u64]| CapacityNeed {
            pool: pool("f"),
            count: 1,
            outside: outside.iter().map(|id| NodeId(*id)).collect(),
            preferred: Vec::new(),
            exhausted: BTreeSet::new(),
            worker_count: 4,
        };
        let two = GrowPlan::Commit(vec![grow(3, 10), grow(4, 10)]);
        assert_eq!(plan_grow(&table, &need(&[1, 2]), &candidates), two);
        let one = GrowPlan::Commit(vec![grow(3, 10)]);
        assert_eq!(plan_grow(&table, &need(&[]), &candidates), one);
    }

    fn preferring(preferred: &[u64], count: u32) -> CapacityNeed {
        CapacityNeed {
            pool: pool("f"),
            count,
            outside: BTreeSet::new(),
            preferred: preferred.iter().copied().map(NodeId).collect(),
            exhausted: BTreeSet::new(),
            worker_count: 100,
        }
    }

    #[test]
    fn preferred_workers_share_the_demand_whatever_they_report() {
        let table = table(1_000, &[(1, 5), (2, 5)]);
        let mut candidates = [1, 2, 3, 4].map(|id| candidate(id, 0, 0));
        (candidates[3].load, candidates[3].has_free_memory) = (50, false);
        for (count, expected) in [
            (1, vec![grow(4, 5)]),
            (2, vec![grow(4, 5), grow(3, 5)]),
            (40, vec![grow(4, 20), grow(3, 20)]),
        ] {
            let plan = plan_grow(&table, &preferring(&[4, 77, 3], count), &candidates);
            assert_eq!(plan, GrowPlan::Commit(expected), "{count}");
        }
    }

    #[test]
    fn spare_permits_of_an_account_move_to_a_preferred_worker_without_any() {
        let pool = PoolKey::unreserved(&pool("f").account);
        let mut table = table(0, &[]);
        table.set_limit(&pool, 10, GrantSequence(2));
        let all = GrantChange::Grow {
            worker: NodeId(1),
            pool: pool.clone(),
            n: 10,
            incarnation: INCARNATION,
        };
        table.apply(&all, GrantSequence(3)).unwrap();
        let need = CapacityNeed {
            pool,
            ..preferring(&[2], 1)
        };
        for (idle, expected) in [
            (8, GrowPlan::Move(vec![(NodeId(1), 6)])),
            (1, GrowPlan::UseIdle(vec![NodeId(1)])),
            (0, GrowPlan::Throttle),
        ] {
            let candidates = [candidate(1, 0, idle), candidate(2, 0, 0)];
            assert_eq!(plan_grow(&table, &need, &candidates), expected);
        }
    }
}
