//! The invariants that the permit simulation checks after every step. Each has a function whose
//! name states it.

use hearth_core::ids::PoolKey;

use crate::parts::pools;
use crate::world::SimulatedCluster;

type CheckResult = Result<(), String>;

/// Checks all invariants.
pub(crate) fn check(world: &SimulatedCluster) -> CheckResult {
    in_flight_is_within_the_committed_grant(world)?;
    table_is_consistent(world)?;
    granted_is_within_the_limit_or_falling(world)?;
    a_pool_and_its_part_are_within_their_limits_together_or_falling(world)
}

/// Invariant I2: on each worker, the invocations in flight of a reserved pool are covered by the
/// committed grant of the worker's current incarnation. Hence the sum over all workers never
/// exceeds the sum of grants. I2 follows from invariants I3 and I4. The unreserved pool may exceed
/// its grant once a silent worker's share has been reclaimed.
fn in_flight_is_within_the_committed_grant(world: &SimulatedCluster) -> CheckResult {
    for node in &world.nodes {
        for pool in pools() {
            let granted = world.table.granted(node.id, &pool);
            let n = granted
                .filter(|g| g.incarnation == node.incarnation)
                .map_or(0, |g| g.n);
            let in_flight = node.in_flight(&pool);
            let is_excused = pool.function.is_none() && world.was_reclaimed(node, &pool);
            if in_flight > n && !is_excused {
                return Err(format!(
                    "{pool}: {} runs {in_flight} with a grant of {n} at {}",
                    node.id, world.now
                ));
            }
        }
    }
    Ok(())
}

fn table_is_consistent(world: &SimulatedCluster) -> CheckResult {
    world.table.check();
    Ok(())
}

/// Invariant I1: the sum of a pool's grants never rises above its limit. If the limit is lowered
/// below the sum, the sum only falls.
fn granted_is_within_the_limit_or_falling(world: &SimulatedCluster) -> CheckResult {
    for (pool, before) in &world.seen.sums {
        let (sum, limit) = (
            world.table.granted_sum(pool),
            u64::from(world.table.limit(pool).unwrap_or(0)),
        );
        if sum > limit && sum > *before {
            return Err(format!("{pool}: granted {sum} of {limit}, was {before}"));
        }
    }
    Ok(())
}

/// Invariant I7: a pool and the part carved out of it together admit no more invocations than the
/// pool did before the split.
fn a_pool_and_its_part_are_within_their_limits_together_or_falling(
    world: &SimulatedCluster,
) -> CheckResult {
    let [_, whole, _, part] = pools();
    let both = |of: &dyn Fn(&PoolKey) -> u64| of(&whole) + of(&part);
    let sum = both(&|pool| world.table.granted_sum(pool));
    let limit = both(&|pool| u64::from(world.table.limit(pool).unwrap_or(0)));
    let before = both(&|pool| world.seen.sums.get(pool).copied().unwrap_or(0));
    if sum > limit && sum > before {
        return Err(format!(
            "{whole} with its part: granted {sum} of {limit}, was {before}"
        ));
    }
    Ok(())
}

/// Invariant I5: after the injected faults end, every permit is either free or held by a live
/// worker that may use it.
pub(crate) fn nothing_is_stranded(world: &mut SimulatedCluster) -> CheckResult {
    let now = world.now;
    for pool in pools() {
        let limit = u64::from(world.table.limit(&pool).unwrap_or(0));
        let mut usable = 0;
        for node in &mut world.nodes {
            let local = node.clock(now);
            usable += u64::from(node.permits.report(&pool, local).ceiling);
        }
        let free = u64::from(world.table.free(&pool));
        if free + usable != limit {
            return Err(format!(
                "{pool}: {free} free and {usable} usable of {limit}; granted {}",
                world.table.granted_sum(&pool)
            ));
        }
    }
    Ok(())
}

/// Invariant I6, end to end: when all workers are healthy and there is demand, a pool that has
/// permits admits invocations.
pub(crate) fn every_pool_with_a_limit_serves(world: &SimulatedCluster) -> CheckResult {
    for (pool, limit) in world.table.pools() {
        if limit > 0 && !world.seen.accepted.contains_key(pool) {
            return Err(format!("{pool}: limit {limit} and nothing was let in"));
        }
    }
    Ok(())
}
