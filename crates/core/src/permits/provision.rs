//! The distribution of provisioned concurrency over workers. A worker's share of a version's pool
//! is the number of sandboxes it keeps initialised. The plan is a pure function of the grant table
//! and the workers' free memory. Shares shrink by the same mechanism as in every other pool: when
//! they are too large, or when they are uneven and another worker has room.

use std::collections::BTreeMap;

use super::{GrantChange, GrantTable, LeaderPermits};
use crate::ids::{Incarnation, MonotonicMs, NodeId, PoolKey};

/// A live worker that accepts work and could run the version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProvisionHost {
    pub worker: NodeId,
    /// The incarnation that the worker reported last.
    pub incarnation: Incarnation,
    /// Memory that is not reserved yet, MB. It is lowered as shares are granted.
    pub available_mib: u64,
}

/// Returns the size of each worker's share of a pool. The shares are read from the grant table in
/// one pass, because there may be far more workers than shares.
fn sizes(table: &GrantTable, pool: &PoolKey) -> BTreeMap<NodeId, u32> {
    table.shares(pool).map(|(id, g)| (id, g.n)).collect()
}

/// Grants the free permits of a pool to workers with room. Each permit goes to the worker with the
/// smallest share, so that losing a worker loses few sandboxes. Permits for which no worker has
/// room stay free.
fn plan_provision(
    table: &GrantTable,
    pool: &PoolKey,
    memory_mib: u32,
    hosts: &mut [ProvisionHost],
) -> Vec<GrantChange> {
    let needed = u64::from(memory_mib.max(1));
    if !hosts.iter().any(|host| host.available_mib >= needed) {
        return Vec::new();
    }
    let sizes = sizes(table, pool);
    let has = |worker: NodeId| sizes.get(&worker).copied().unwrap_or(0);
    let mut shares: Vec<u32> = hosts.iter().map(|host| has(host.worker)).collect();
    for _ in 0..table.free(pool) {
        let roomy = (0..hosts.len()).filter(|i| hosts[*i].available_mib >= needed);
        let least = roomy.min_by_key(|i| {
            let host = &hosts[*i];
            (
                shares[*i],
                std::cmp::Reverse(host.available_mib),
                host.worker,
            )
        });
        let Some(i) = least else {
            break;
        };
        shares[i] += 1;
        hosts[i].available_mib -= needed;
    }
    let grown = hosts.iter().zip(shares);
    grown
        .filter(|(host, n)| *n > has(host.worker))
        .map(|(host, n)| GrantChange::Grow {
            worker: host.worker,
            pool: pool.clone(),
            n,
            incarnation: host.incarnation,
        })
        .collect()
}

/// How long shares must differ by two or more permits before they are rebalanced, in milliseconds.
/// The delay gives a worker that was silent or offline during the grants time to come back first.
const UNEVEN_FOR_MS: u64 = 5_000;

/// Returns the largest share of a pool and its new size, if a worker with room holds at least two
/// permits fewer. Only an eighth of the difference moves at a time, because each moved sandbox is
/// unavailable until it has been recreated on the other worker.
fn plan_rebalance(
    table: &GrantTable,
    pool: &PoolKey,
    memory_mib: u32,
    hosts: &[ProvisionHost],
) -> Option<(NodeId, u32)> {
    let sizes = sizes(table, pool);
    let share = |host: &ProvisionHost| sizes.get(&host.worker).copied().unwrap_or(0);
    let needed = u64::from(memory_mib.max(1));
    let roomy = hosts.iter().filter(|host| host.available_mib >= needed);
    let least = roomy.map(share).min()?;
    let max = hosts.iter().max_by_key(|host| (share(host), host.worker))?;
    let difference = share(max).saturating_sub(least);
    (difference >= 2).then(|| (max.worker, share(max) - (difference / 8).max(1)))
}

impl LeaderPermits {
    /// Moves a version's provisioned concurrency from the worker with the largest share to the one
    /// with the smallest. This happens when the shares have been uneven for five seconds. The
    /// shrink frees the permits; [`Self::plan_provision`] grants them again.
    pub fn plan_rebalance(
        &mut self,
        table: &GrantTable,
        pool: &PoolKey,
        memory_mib: u32,
        hosts: &[ProvisionHost],
        now: MonotonicMs,
    ) {
        let hosts: Vec<ProvisionHost> = hosts
            .iter()
            .filter(|h| self.is_live(h.worker, now) && !self.draining.contains(&h.worker))
            .copied()
            .collect();
        let step = (table.free(pool) == 0)
            .then(|| plan_rebalance(table, pool, memory_mib, &hosts))
            .flatten();
        let Some((worker, n)) = step else {
            self.uneven.remove(pool);
            return;
        };
        let since = *self.uneven.entry(pool.clone()).or_insert(now);
        if now.since(since) >= UNEVEN_FOR_MS {
            let until = now.plus(3 * self.timing.resend_ms);
            self.moves.insert((worker, pool.clone()), (n, until));
        }
    }

    /// Moves a version's provisioned concurrency away from workers that may not run the version any
    /// more. The move need not be gradual, because gateways send no more invocations to those
    /// workers. Permits that are in use there still count until their invocations complete.
    pub fn plan_leave(
        &mut self,
        table: &GrantTable,
        pool: &PoolKey,
        may_stay: impl Fn(NodeId) -> bool,
        now: MonotonicMs,
    ) {
        let until = now.plus(3 * self.timing.resend_ms);
        for (worker, _) in table.shares(pool).filter(|(id, _)| !may_stay(*id)) {
            self.moves.insert((worker, pool.clone()), (0, until));
        }
    }

    /// Grants the free permits of a version's provisioned concurrency. The memory they need is
    /// deducted from `hosts`.
    pub fn plan_provision(
        &mut self,
        table: &GrantTable,
        pool: &PoolKey,
        memory_mib: u32,
        hosts: &mut Vec<ProvisionHost>,
        now: MonotonicMs,
    ) -> Vec<GrantChange> {
        hosts.retain(|h| self.is_live(h.worker, now) && !self.draining.contains(&h.worker));
        if self.is_any_worker_expected(now) || self.is_committing(pool, now) {
            return Vec::new();
        }
        let changes = plan_provision(table, pool, memory_mib, hosts);
        if !changes.is_empty() {
            self.committing.insert(pool.clone(), now);
            self.cancel_shrinks_for_growing(&changes);
        }
        changes
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::ids::GrantSequence;
    use crate::permits::{AcquireResult, PermitAction, PermitTiming, Renewal, WorkerPermits};

    fn pool() -> PoolKey {
        let (account, name) = ("123456789012".parse().unwrap(), "f".parse().unwrap());
        PoolKey::provisioned(&account, &name, 1)
    }

    fn whole() -> PoolKey {
        PoolKey::unreserved(&pool().account)
    }

    fn table(workers: u64, limit: u32) -> GrantTable {
        let mut table = GrantTable::default();
        for id in 1..=workers {
            let sequence = GrantSequence(id);
            let registered = table.register_worker(NodeId(id), Incarnation(1), sequence);
            registered.unwrap();
        }
        table.set_limit(&whole(), 100 - limit.min(100), GrantSequence(50));
        table.set_part(&pool(), &whole(), limit, GrantSequence(50));
        table
    }

    fn host(id: u64, available_mib: u64) -> ProvisionHost {
        ProvisionHost {
            worker: NodeId(id),
            incarnation: Incarnation(1),
            available_mib,
        }
    }

    fn planned(table: &GrantTable, hosts: &mut [ProvisionHost]) -> Vec<(u64, u32)> {
        let changes = plan_provision(table, &pool(), 128, hosts);
        let shares = changes.iter().map(|change| match change {
            GrantChange::Grow { worker, n, .. } => (worker.0, *n),
            GrantChange::Shrink { .. } | GrantChange::Reclaim { .. } => unreachable!("only grows"),
        });
        shares.collect()
    }

    #[test]
    fn shares_are_even_where_there_is_room() {
        for (limit, rooms, expected) in [
            (4, vec![1_000, 1_000], vec![(1, 2), (2, 2)]),
            (5, vec![2_000, 1_000], vec![(1, 3), (2, 2)]),
            (5, vec![1_000, 128], vec![(1, 4), (2, 1)]),
            (5, vec![1_000, 127], vec![(1, 5)]),
            (5, vec![256, 128], vec![(1, 2), (2, 1)]),
            (5, vec![0, 0], vec![]),
            (1, vec![500, 1_000], vec![(2, 1)]),
        ] {
            let mut hosts: Vec<ProvisionHost> =
                (1..).zip(&rooms).map(|(id, r)| host(id, *r)).collect();
            let table = table(2, limit);
            assert_eq!(planned(&table, &mut hosts), expected, "{limit} {rooms:?}");
        }
    }

    #[test]
    fn granted_permits_stay_and_the_rest_goes_to_other_workers() {
        let mut table = table(3, 6);
        let held = GrantChange::Grow {
            worker: NodeId(1),
            pool: pool(),
            n: 3,
            incarnation: Incarnation(1),
        };
        table.apply(&held, GrantSequence(60)).unwrap();
        let mut hosts = [host(1, 9_000), host(2, 900), host(3, 900)];
        assert_eq!(planned(&table, &mut hosts), [(2, 2), (3, 1)]);
    }

    #[test]
    fn uneven_permits_move_in_steps_to_a_worker_with_room() {
        for (shares, rooms, expected) in [
            ([4, 0], [1_000, 1_000], Some((1, 3))),
            ([3, 1], [0, 128], Some((1, 2))),
            ([2, 1], [1_000, 1_000], None),
            ([0, 4], [127, 1_000], None),
            ([40, 0], [0, 9_000], Some((1, 35))),
        ] {
            let mut table = table(2, 60);
            for (id, n) in (1..).zip(shares) {
                table.apply(&grow(id, n), GrantSequence(60)).unwrap();
            }
            let hosts = [host(1, rooms[0]), host(2, rooms[1])];
            let step = plan_rebalance(&table, &pool(), 128, &hosts);
            assert_eq!(step.map(|(id, n)| (id.0, n)), expected, "{shares:?}");
        }
    }

    /// Tests the leader's whole rebalancing procedure: it waits, shrinks one share, and grants the
    /// freed permits to the other worker.
    #[test]
    fn uneven_shares_are_evened_out_after_a_while() {
        let mut table = table(2, 4);
        table.apply(&grow(1, 4), GrantSequence(60)).unwrap();
        let timing = PermitTiming::default();
        let mut leader = LeaderPermits::elected(timing, &table, MonotonicMs(0));
        let (hosts, mut now) = ([host(1, 1_000), host(2, 1_000)], MonotonicMs(0));
        let shares = |t: &GrantTable| t.shares(&pool()).map(|(_, g)| g.n).collect::<Vec<_>>();
        for step in 0..20 {
            now = MonotonicMs(1_000 * step);
            for id in [1, 2] {
                renew(&mut leader, &table, id, now);
            }
            leader.plan_rebalance(&table, &pool(), 128, &hosts, now);
            for action in leader.plan_shrinks(&table, now) {
                let PermitAction::SendShrink { worker, shrink } = action else {
                    unreachable!("only shrinks")
                };
                assert!(now.0 >= UNEVEN_FOR_MS, "too early: {now:?}");
                let change = GrantChange::Shrink {
                    worker,
                    pool: shrink.pool,
                    n: shrink.n,
                    base: shrink.base,
                };
                table.apply(&change, GrantSequence(100 + step)).unwrap();
            }
            let mut hosts = hosts.to_vec();
            for change in leader.plan_provision(&table, &pool(), 128, &mut hosts, now) {
                table.apply(&change, GrantSequence(200 + step)).unwrap();
                leader.on_commit_failed(&pool());
            }
        }
        assert_eq!(shares(&table), [2, 2], "at {now:?}");
    }

    /// The first worker runs four invocations. Then the version is restricted to the second worker.
    #[test]
    fn permits_leave_an_excluded_worker_as_invocations_end() {
        let (mut table, now) = (table(2, 4), MonotonicMs(1));
        let granted = table.apply(&grow(1, 4), GrantSequence(60)).unwrap();
        let timing = PermitTiming::default();
        let mut leader = LeaderPermits::elected(timing, &table, MonotonicMs(0));
        let mut worker = WorkerPermits::new(NodeId(1), Incarnation(1), timing.worker_ttl_ms, now);
        let reply = leader.on_renewal(&table, worker.renewal(now), now);
        worker.on_reply(&reply.unwrap(), now);
        renew(&mut leader, &table, 2, now);
        for action in leader.on_committed(&[granted], now) {
            let PermitAction::SendGrant { grant, .. } = action else {
                panic!("{action:?}");
            };
            assert!(worker.on_grant(&grant, now));
        }
        let mut running = Vec::new();
        while let AcquireResult::Permit(permit) = worker.try_acquire(&pool(), now) {
            running.push(permit);
        }
        for (at, run_on, expected) in [(2_000, 3, [3, 1]), (4_000, 0, [0, 4])] {
            let now = MonotonicMs(at);
            for permit in running.drain(run_on..) {
                worker.release(&pool(), permit);
            }
            leader.plan_leave(&table, &pool(), |id| id == NodeId(2), now);
            let actions = leader.plan_shrinks(&table, now);
            let [PermitAction::SendShrink { shrink, .. }] = &actions[..] else {
                panic!("{actions:?}");
            };
            let response = worker.on_shrink(shrink, now).unwrap();
            let change = leader.on_shrink_response(&table, &response).unwrap();
            table.apply(&change, GrantSequence(at)).unwrap();
            let mut hosts = vec![host(2, 1_000)];
            for change in leader.plan_provision(&table, &pool(), 128, &mut hosts, now) {
                table.apply(&change, GrantSequence(at + 1)).unwrap();
            }
            leader.on_commit_failed(&pool());
            let n = |id| table.granted(NodeId(id), &pool()).map_or(0, |g| g.n);
            assert_eq!([n(1), n(2)], expected, "at {at}");
        }
    }

    #[test]
    fn a_worker_that_is_allowed_again_gets_more_permits() {
        let (mut table, now) = (table(1, 2), MonotonicMs(1));
        table.apply(&grow(1, 1), GrantSequence(60)).unwrap();
        let mut leader = LeaderPermits::elected(PermitTiming::default(), &table, now);
        renew(&mut leader, &table, 1, now);
        leader.plan_leave(&table, &pool(), |_| false, now);
        assert_eq!(leader.plan_shrinks(&table, now).len(), 1);
        let mut hosts = vec![host(1, 1_000)];
        let changes = leader.plan_provision(&table, &pool(), 128, &mut hosts, now);
        assert_eq!(changes, [grow(1, 2)]);
        let granted = table.apply(&changes[0], GrantSequence(61)).unwrap();
        let actions = leader.on_committed(&[granted], now);
        assert!(
            matches!(&actions[..], [PermitAction::SendGrant { .. }]),
            "{actions:?}"
        );
        assert_eq!(leader.plan_shrinks(&table, MonotonicMs(2_000)), []);
    }

    #[test]
    fn a_worker_that_has_just_come_back_is_waited_for() {
        let mut table = table(2, 4);
        let timing = PermitTiming::default();
        let mut leader = LeaderPermits::elected(timing, &table, MonotonicMs(0));
        let hosts = [host(1, 1_000), host(2, 1_000)];
        let plan = |leader: &mut LeaderPermits, table: &GrantTable, ms| {
            let mut hosts = hosts.to_vec();
            leader
                .plan_provision(table, &pool(), 128, &mut hosts, MonotonicMs(ms))
                .len()
        };
        renew(&mut leader, &table, 1, MonotonicMs(1));
        assert_eq!(plan(&mut leader, &table, 2), 0, "the other is awaited");
        assert_eq!(plan(&mut leader.clone(), &table, 1_000), 1, "not for ever");
        renew(&mut leader, &table, 2, MonotonicMs(3));
        assert_eq!(plan(&mut leader, &table, 4), 2);
        leader.on_commit_failed(&pool());
        let (id, incarnation) = (NodeId(2), Incarnation(2));
        table
            .register_worker(id, incarnation, GrantSequence(90))
            .unwrap();
        leader.on_registered(id, incarnation, MonotonicMs(500));
        assert_eq!(
            plan(&mut leader, &table, 510),
            0,
            "its new incarnation is awaited"
        );
    }

    fn renew(leader: &mut LeaderPermits, table: &GrantTable, id: u64, now: MonotonicMs) {
        let renewal = Renewal {
            worker: NodeId(id),
            incarnation: Incarnation(1),
            session: 1,
            sent_at: now,
            pools: Vec::new(),
        };
        leader.on_renewal(table, renewal, now);
    }

    fn grow(id: u64, n: u32) -> GrantChange {
        GrantChange::Grow {
            worker: NodeId(id),
            pool: pool(),
            n,
            incarnation: Incarnation(1),
        }
    }

    #[test]
    fn a_part_waits_for_what_workers_still_hold_of_the_whole() {
        let mut table = table(2, 0);
        let all = GrantChange::Grow {
            worker: NodeId(1),
            pool: whole(),
            n: 95,
            incarnation: Incarnation(1),
        };
        table.apply(&all, GrantSequence(60)).unwrap();
        table.set_limit(&whole(), 80, GrantSequence(61));
        table.set_part(&pool(), &whole(), 20, GrantSequence(61));
        assert_eq!(table.free(&pool()), 5);
        let shrunk = GrantChange::Shrink {
            worker: NodeId(1),
            pool: whole(),
            n: 80,
            base: GrantSequence(60),
        };
        table.apply(&shrunk, GrantSequence(62)).unwrap();
        assert_eq!(table.free(&pool()), 20);
        assert_eq!(table.free(&whole()), 0);
    }

    /// Workers hold 95 permits of the parent pool. The carved-out pool has free permits only if the
    /// two limits add up to more than 95.
    #[test]
    fn pools_to_be_given_out_are_those_of_which_something_is_free() {
        for (of_whole, of_part, is_free) in [
            (95, 0, false),
            (75, 20, false),
            (75, 21, true),
            (80, 20, true),
        ] {
            let mut table = table(2, 0);
            let held = GrantChange::Grow {
                worker: NodeId(1),
                pool: whole(),
                n: 95,
                incarnation: Incarnation(1),
            };
            table.apply(&held, GrantSequence(60)).unwrap();
            table.set_limit(&whole(), of_whole, GrantSequence(61));
            table.set_part(&pool(), &whole(), of_part, GrantSequence(61));
            let expected = if is_free { vec![pool()] } else { Vec::new() };
            let found: Vec<PoolKey> = table.unprovisioned().into_iter().cloned().collect();
            assert_eq!(found, expected, "{of_whole} and {of_part}");
            assert_eq!(table.free(&pool()) > 0, is_free);
        }
    }

    proptest! {
        #[test]
        fn every_plan_is_accepted_and_fits_the_rooms(
            limit in 0_u32..60, rooms in prop::collection::vec(0_u64..3_000, 0..5), mib in 1_u32..600,
        ) {
            let mut table = table(5, limit);
            let mut hosts: Vec<ProvisionHost> = (1..).zip(&rooms).map(|(id, r)| host(id, *r)).collect();
            let changes = plan_provision(&table, &pool(), mib, &mut hosts);
            for change in &changes {
                table.apply(change, GrantSequence(70)).unwrap();
            }
            for (id, capacity) in (1..).zip(&rooms) {
                let n = table.granted(NodeId(id), &pool()).map_or(0, |g| g.n);
                prop_assert!(u64::from(n) * u64::from(mib) <= *capacity);
            }
            let slots: u64 = rooms.iter().map(|r| r / u64::from(mib)).sum();
            prop_assert_eq!(table.granted_sum(&pool()), slots.min(u64::from(limit)));
        }
    }
}
