//! Frees the permits of workers that have shut down. Those of silent workers are reclaimed only
//! after the longest timeout, which can be 15 minutes.

use super::LeaderPermits;
use crate::ids::{NodeId, PoolKey};
use crate::permits::{CommittedShare, GrantChange, GrantTable, PoolReport};

impl LeaderPermits {
    /// Handles the last report of a worker's current incarnation, and returns the changes that free
    /// its unused permits. A pool without a report has nothing in flight. If a grant overtakes one
    /// of the changes, [`Self::plan_repairs`] plans the change again.
    pub fn on_departure(
        &mut self,
        table: &GrantTable,
        worker: NodeId,
        reports: Vec<(PoolKey, PoolReport)>,
    ) -> Vec<GrantChange> {
        if let Some(liveness) = self.workers.get_mut(&worker) {
            liveness.final_reports = Some(reports.into_iter().collect());
        }
        let pools = table.pools();
        pools
            .filter_map(|(pool, _)| {
                self.shrink_departed(worker, pool, table.granted(worker, pool)?)
            })
            .collect()
    }

    /// Returns the changes that free the unused permits of all workers that have shut down.
    pub(super) fn plan_departed_shares(&self, table: &GrantTable) -> Vec<GrantChange> {
        let changes = table.pools().flat_map(|(pool, _)| {
            let shares = table.shares(pool);
            shares.filter_map(move |(worker, share)| self.shrink_departed(worker, pool, share))
        });
        changes.collect()
    }

    fn shrink_departed(
        &self,
        worker: NodeId,
        pool: &PoolKey,
        share: CommittedShare,
    ) -> Option<GrantChange> {
        let liveness = self.workers.get(&worker)?;
        let report = liveness.final_reports.as_ref()?.get(pool);
        let in_flight = report.map_or(0, |report| report.in_flight);
        let has_unused = liveness.incarnation == share.incarnation && in_flight < share.n;
        has_unused.then(|| GrantChange::Shrink {
            worker,
            pool: pool.clone(),
            n: in_flight,
            base: share.sequence,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{grow, ms, renewal, report, setup};
    use super::*;
    use crate::ids::{GrantSequence, Incarnation};
    use crate::permits::PermitAction;
    use crate::permits::tests::pool;

    /// The worker never sees a grant that is committed before its departure arrives, before the
    /// resulting change, or after that change.
    #[test]
    fn only_permits_in_flight_stay_whenever_a_last_grant_is_committed() {
        for last_report in [None, report(0, 0, 10), report(0, 3, 10)] {
            for grant_step in 0..3 {
                let (mut table, mut leader) = setup();
                leader.on_renewal(&table, renewal(1, 1, report(4, 4, 10)), ms(1));
                let grant = |table: &mut GrantTable, step: u64| {
                    if step == grant_step {
                        table
                            .apply(&grow(6), GrantSequence(20 + 10 * step))
                            .unwrap();
                    }
                };
                grant(&mut table, 0);
                let changes =
                    leader.on_departure(&table, NodeId(1), renewal(1, 1, last_report).pools);
                grant(&mut table, 1);
                let result = table.apply(&changes[0], GrantSequence(35));
                assert_eq!(result.is_ok(), grant_step != 1);
                grant(&mut table, 2);
                if let [PermitAction::Commit(changes)] = &leader.plan_repairs(&table, ms(2))[..] {
                    table.apply(&changes[0], GrantSequence(50)).unwrap();
                }
                let in_flight = last_report.unwrap_or_default().in_flight;
                assert_eq!(table.free(&pool("f")), 8 - in_flight, "step {grant_step}");
                assert_eq!(leader.plan_repairs(&table, ms(5_000)), []);
            }
        }
    }

    #[test]
    fn a_departure_frees_nothing_of_the_next_incarnation() {
        let (mut table, mut leader) = setup();
        let (worker, incarnation) = (NodeId(1), Incarnation(2));
        leader.on_departure(&table, worker, Vec::new());
        table
            .register_worker(worker, incarnation, GrantSequence(11))
            .unwrap();
        let grant = GrantChange::Grow {
            worker,
            pool: pool("f"),
            n: 2,
            incarnation,
        };
        table.apply(&grant, GrantSequence(12)).unwrap();
        assert_eq!(leader.plan_departed_shares(&table), []);
        leader.on_registered(worker, incarnation, ms(1));
        assert_eq!(leader.plan_departed_shares(&table), []);
    }
}
