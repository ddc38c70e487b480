//! Mutation testing of the simulation. For each planted bug, it runs seeds with that bug enabled
//! until an invariant is violated.

use std::process::ExitCode;

use hearth_core::planted::PlantedBug;
use parking_lot::Mutex;

use super::run_parallel;

/// The planted bugs that the separate simulation of concurrency permits finds
/// (`crates/core/tests/permits_planted.rs`). That simulation is a hundred times as fast, so these
/// bugs are searched for here only when they are requested by name.
const OF_PERMITS: [PlantedBug; 9] = [
    PlantedBug::StaleGrantAccepted,
    PlantedBug::ShrinkBaseIgnored,
    PlantedBug::ShrinkBelowInFlight,
    PlantedBug::ReleaseByHeartbeat,
    PlantedBug::ReuseBeforeWait,
    PlantedBug::NoSelfFence,
    PlantedBug::IncarnationIgnored,
    PlantedBug::SessionIgnored,
    PlantedBug::GrantsAboveLimit,
];

/// Returns a bug by its name in the code.
pub(super) fn bug_named(name: &str) -> Option<PlantedBug> {
    PlantedBug::ALL
        .into_iter()
        .find(|bug| format!("{bug:?}") == name)
}

/// The first invariant violation that a bug caused, and the number of runs until then.
struct BugDetection {
    seed: u64,
    promise: String,
}

fn promise_of(text: &str) -> String {
    let line = text.lines().find(|line| line.contains("BROKEN"));
    let rest = line
        .and_then(|line| line.split_once("BROKEN "))
        .map(|(_, rest)| rest);
    let promise = rest
        .and_then(|rest| rest.split_once(": "))
        .map(|(promise, _)| promise);
    promise.or(rest).unwrap_or("?").to_owned()
}

/// Searches for the named bugs, or for all bugs that do not only concern permits, in at most `max`
/// seeds each. Prints the table of the README.
pub(super) fn run(max: u64, jobs: u64, only: &[&str]) -> ExitCode {
    let seeds: Vec<u64> = (1..=max).collect();
    let mut missed = 0;
    println!("| bug | seeds needed | promise that was broken |\n|---|---|---|");
    for bug in PlantedBug::ALL {
        let name = format!("{bug:?}");
        let is_asked_for = if only.is_empty() {
            !OF_PERMITS.contains(&bug)
        } else {
            only.contains(&name.as_str())
        };
        if !is_asked_for {
            continue;
        }
        let found: Mutex<Option<BugDetection>> = Mutex::new(None);
        run_parallel(&seeds, jobs, &["--bug", &name], |seed, ran| {
            if ran.is_good {
                return true;
            }
            let promise = promise_of(&ran.text);
            let mut found = found.lock();
            if found.as_ref().is_none_or(|found| seed < found.seed) {
                *found = Some(BugDetection { seed, promise });
            }
            false
        });
        match found.into_inner() {
            Some(found) => println!("| {name} | {} | {} |", found.seed, found.promise),
            None => {
                missed += 1;
                println!("| {name} | not in {max} | |");
            }
        }
    }
    ExitCode::from(u8::from(missed > 0))
}
