//! The command line of the simulation. `hearth-sim one SEED` runs one seed. `many FROM COUNT JOBS`
//! runs many seeds, each in its own process. `known FILE JOBS` runs the seeds of a file. `same FROM
//! COUNT JOBS` runs each seed twice and compares the traces. `mutants` searches for injected bugs.

fn main() -> std::process::ExitCode {
    #[cfg(tokio_unstable)]
    return hearth_sim::command::main();
    #[cfg(not(tokio_unstable))]
    {
        eprintln!(
            "the simulation needs a build with --cfg tokio_unstable: run `make sim SEEDS=20`"
        );
        std::process::ExitCode::from(2)
    }
}
