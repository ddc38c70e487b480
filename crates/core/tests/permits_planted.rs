//! The permit simulation with bugs planted inside the product's own code (`hearth_core::planted`).
//! In contrast, `permits_simulation` disables safeguards from the outside. This test needs the
//! feature `planted-bugs`, and `make sim NAME=mutants` runs it.

#![expect(
    dead_code,
    reason = "the world can be sabotaged from outside too, which another test does"
)]

#[path = "permits/invariants.rs"]
mod invariants;
#[path = "permits/parts.rs"]
mod parts;
#[path = "permits/world.rs"]
mod world;

#[cfg(test)]
mod tests {
    use hearth_core::planted::{PlantedBug, plant};

    use super::invariants;
    use super::parts::Sabotage;
    use super::world::SimulatedCluster;

    /// The number of steps with faults. Each step is 20 ms of simulated time.
    const FAULTY_STEPS: u32 = 3_000;
    const SEEDS: u64 = 400;

    fn run(seed: u64) -> Result<(), String> {
        let mut world = SimulatedCluster::new(seed, Sabotage::None);
        for _ in 0..FAULTY_STEPS {
            world.step()?;
        }
        world.heal();
        world.converge()?;
        world.accepted.clear();
        for _ in 0..500 {
            world.step()?;
        }
        invariants::every_pool_with_a_limit_serves(&world)
    }

    /// One test covers all bugs, because planting a bug affects the whole process, including tests
    /// that run in parallel.
    #[test]
    fn every_broken_rule_of_permits_is_noticed() {
        let mut missed = Vec::new();
        for bug in [
            PlantedBug::StaleGrantAccepted,
            PlantedBug::ShrinkBaseIgnored,
            PlantedBug::ShrinkBelowInFlight,
            PlantedBug::ReleaseByHeartbeat,
            PlantedBug::ReuseBeforeWait,
            PlantedBug::NoSelfFence,
            PlantedBug::IncarnationIgnored,
            PlantedBug::SessionIgnored,
            PlantedBug::GrantsAboveLimit,
        ] {
            plant(bug);
            let caught =
                |seed: &u64| std::panic::catch_unwind(|| run(*seed)).is_ok_and(|r| r.is_ok());
            match (0..SEEDS).find(|seed| !caught(seed)) {
                Some(seed) => println!("| {bug:?} | {} |", seed + 1),
                None => missed.push(bug),
            }
        }
        assert!(missed.is_empty(), "never noticed: {missed:?}");
    }
}
