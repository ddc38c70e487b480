//! The admission protocol under faults: lost, repeated and reordered messages, worker crashes,
//! partitions and leader changes with a deposed leader that keeps running. Limits change, and
//! clocks run at different rates. It runs the real table, leader and worker code. Network, log and
//! clocks are simulated (`permits/world.rs`). One seed gives one run. Each guarantee is stated in
//! `permits/invariants.rs`.
//!
//! A simulation that finds nothing proves nothing. So each safeguard is disabled in turn
//! ([`Sabotage`]), and the same invariants must then fail.

#[path = "permits/invariants.rs"]
mod invariants;
#[path = "permits/parts.rs"]
mod parts;
#[path = "permits/world.rs"]
mod world;

use parts::Sabotage;
use world::SimulatedCluster;

/// The number of steps with faults. Each step is 20 ms of simulated time.
const FAULTY_STEPS: u32 = 3_000;

fn run(seed: u64, sabotage: Sabotage) -> Result<SimulatedCluster, String> {
    let mut world = SimulatedCluster::new(seed, sabotage);
    for _ in 0..FAULTY_STEPS {
        world.step()?;
    }
    Ok(world)
}

fn seeds() -> std::ops::Range<u64> {
    let count = std::env::var("HEARTH_SIM_SEEDS")
        .ok()
        .and_then(|s| s.parse().ok());
    0..count.unwrap_or(40)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotas_hold_under_faults_and_permits_come_back_after_them() {
        let mut accepted = 0;
        for seed in seeds() {
            let result = run(seed, Sabotage::None).and_then(|mut world| {
                world.heal();
                world.converge()?;
                world.seen.accepted.clear();
                for _ in 0..500 {
                    world.step()?;
                }
                invariants::every_pool_with_a_limit_serves(&world)?;
                Ok(world.seen.accepted.values().sum::<u64>())
            });
            accepted += result.unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
        }
        assert!(
            accepted > seeds().end * 100,
            "only {accepted} invocations ran"
        );
    }

    #[test]
    fn one_seed_gives_one_run() {
        let log = |seed| run(seed, Sabotage::None).map(|world| world.seen.log);
        assert_eq!(log(7), log(7));
    }

    /// Returns the first random seed for which an invariant fails while the given safeguard is
    /// disabled.
    fn first_failing_seed(sabotage: Sabotage) -> Option<u64> {
        (0..200).find(|seed| run(*seed, sabotage).is_err())
    }

    #[test]
    fn each_missing_safeguard_is_noticed() {
        for sabotage in [
            Sabotage::ReclaimEarly,
            Sabotage::UnconfirmedLeader,
            Sabotage::ForgetSessions,
            Sabotage::ForgetSequences,
            Sabotage::ShrinkUnderInFlight,
            Sabotage::NoFence,
            Sabotage::ForgetWhole,
        ] {
            let seed = first_failing_seed(sabotage);
            assert!(seed.is_some(), "{sabotage:?} is never noticed");
        }
    }
}
