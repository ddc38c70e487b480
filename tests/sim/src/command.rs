//! The command line of the simulation. Each seed runs in its own process, because dependencies keep
//! process-wide counters and caches, and so that a panic aborts only one run.

#[cfg(feature = "planted-bugs")]
#[path = "mutants.rs"]
mod mutants;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::{Command, ExitCode, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use rand::SeedableRng as _;

use crate::tally::HistoryCounts;
use crate::world;

/// The CPU time in seconds after which an unfinished run is killed. Wall time is not used, because
/// it depends on the load of a shared machine.
const CPU_SECONDS_A_RUN: &str = "180";

/// Runs the command of the arguments.
pub fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = args.iter().map(String::as_str).collect();
    let number = |text: &str| text.parse::<u64>().ok();
    match words.as_slice() {
        ["one", seed] => number(seed).map_or_else(usage, |seed| one(seed, false)),
        ["one", seed, "--trace"] => number(seed).map_or_else(usage, |seed| one(seed, true)),
        #[cfg(feature = "planted-bugs")]
        ["one", seed, "--bug", bug] => match (number(seed), mutants::bug_named(bug)) {
            (Some(seed), Some(bug)) => {
                hearth_core::planted::plant(bug);
                one(seed, false)
            }
            _ => usage(),
        },
        #[cfg(feature = "planted-bugs")]
        ["mutants", max, jobs, only @ ..] => match (number(max), number(jobs)) {
            (Some(max), Some(jobs)) => mutants::run(max, jobs, only),
            _ => usage(),
        },
        ["many", from, count, jobs] => match (number(from), number(count), number(jobs)) {
            (Some(from), Some(count), Some(jobs)) => many(from, count, jobs),
            _ => usage(),
        },
        ["known", file, jobs] => {
            number(jobs).map_or_else(usage, |jobs| run_known_seeds(file, jobs))
        }
        ["same", from, count, jobs] => match (number(from), number(count), number(jobs)) {
            (Some(from), Some(count), Some(jobs)) => same(from, count, jobs),
            _ => usage(),
        },
        _ => usage(),
    }
}

fn usage() -> ExitCode {
    eprintln!(
        "usage: hearth-sim one SEED [--trace] | many FROM COUNT JOBS | known FILE JOBS | same FROM COUNT JOBS"
    );
    ExitCode::from(2)
}

/// Runs a seed in this process.
fn one(seed: u64, trace: bool) -> ExitCode {
    // Seed the system's randomness before anything uses it, because hash maps and the dependencies'
    // random generators take their seeds from it.
    mad_turmoil::rand::set_rng(rand::rngs::StdRng::seed_from_u64(seed));
    std::mem::forget(mad_turmoil::time::SimClocksGuard::init());
    if let Ok(filter) = std::env::var("HEARTH_SIM_LOG") {
        tracing_subscriber::fmt()
            .with_env_filter(filter)
            .with_writer(std::io::stderr)
            .without_time()
            .with_ansi(false)
            .init();
    }
    let dir = scratch(seed);
    let report = world::run(seed, &dir, trace);
    drop(std::fs::remove_dir_all(&dir));
    match report {
        Ok(report) => {
            println!(
                "seed {seed} hash {:016x} lines {} simulated {} ms, {} faults, {} invocations ({} ran), {} metadata calls, {} of {} histories undecided",
                report.hash,
                report.lines,
                report.simulated_ms,
                report.faults,
                report.invocations.0,
                report.invocations.1,
                report.calls,
                report.histories.1,
                report.histories.0
            );
            for violation in &report.violations {
                println!("seed {seed} BROKEN {violation}");
            }
            ExitCode::from(u8::from(!report.violations.is_empty()))
        }
        Err(error) => {
            println!(
                "seed {seed} BROKEN the scratch directory {}: {error}",
                dir.display()
            );
            ExitCode::from(3)
        }
    }
}

/// Returns the directory for the files of a run. An in-memory file system is preferred, because the
/// files are synced often and never kept.
fn scratch(seed: u64) -> PathBuf {
    let memory = PathBuf::from("/dev/shm");
    let base = if memory.is_dir() {
        memory
    } else {
        std::env::temp_dir()
    };
    base.join(format!("hearth-sim-{}-{seed}", std::process::id()))
}

/// The output of a run in its own process.
struct RunOutput {
    is_good: bool,
    text: String,
}

fn run_apart(seed: u64, more: &[&str]) -> RunOutput {
    let exe = std::env::current_exe().unwrap_or_else(|_| "hearth-sim".into());
    let output = Command::new("sh")
        .args([
            "-c",
            "ulimit -t \"$1\"; shift; exec \"$@\"",
            "sh",
            CPU_SECONDS_A_RUN,
        ])
        .arg(exe)
        .args(["one", &seed.to_string()])
        .args(more)
        .stdin(Stdio::null())
        .output();
    match output {
        Ok(output) => {
            let mut text = String::from_utf8_lossy(&output.stdout).into_owned();
            let is_good = output.status.success();
            if !is_good && !text.contains("BROKEN") {
                let errors = String::from_utf8_lossy(&output.stderr);
                let tail: Vec<&str> = errors.lines().rev().take(12).collect();
                let tail: Vec<&str> = tail.into_iter().rev().collect();
                text = format!(
                    "seed {seed} BROKEN a run ends by itself: {}: {}\n",
                    output.status,
                    tail.join("\n")
                );
            }
            RunOutput { is_good, text }
        }
        Err(error) => RunOutput {
            is_good: false,
            text: format!("seed {seed} BROKEN cannot be run: {error}\n"),
        },
    }
}

/// Runs seeds in parallel, and passes the output of each run to `each` as it finishes. No further
/// runs start after `each` returns false.
fn run_parallel(
    seeds: &[u64],
    jobs: u64,
    more: &[&str],
    each: impl Fn(u64, RunOutput) -> bool + Sync,
) {
    let next = AtomicU64::new(0);
    std::thread::scope(|scope| {
        for _ in 0..jobs.max(1) {
            scope.spawn(|| {
                loop {
                    let index = next.fetch_add(1, Ordering::Relaxed);
                    let index = usize::try_from(index).unwrap_or(usize::MAX);
                    let Some(seed) = seeds.get(index) else { return };
                    if !each(*seed, run_apart(*seed, more)) {
                        return next.store(u64::MAX / 2, Ordering::Relaxed);
                    }
                }
            });
        }
    });
}

fn repeat(seed: u64) -> String {
    format!("repeat with: make sim NAME=one SEED={seed}")
}

fn many(from: u64, count: u64, jobs: u64) -> ExitCode {
    let seeds: Vec<u64> = (from..from.saturating_add(count)).collect();
    every(&seeds, jobs, &format!("{count} seeds from {from}"))
}

/// Runs the seeds in a file, each of which once failed. Each line has a seed and then its failure.
fn run_known_seeds(file: &str, jobs: u64) -> ExitCode {
    let text = match std::fs::read_to_string(file) {
        Ok(text) => text,
        Err(error) => {
            eprintln!("{file}: {error}");
            return ExitCode::from(2);
        }
    };
    let lines = text.lines().filter(|line| !line.starts_with('#'));
    let words = lines.filter_map(|line| line.split_whitespace().next());
    match words.map(str::parse).collect::<Result<Vec<u64>, _>>() {
        Ok(seeds) => every(
            &seeds,
            jobs,
            &format!("{} seeds that once failed", seeds.len()),
        ),
        Err(error) => {
            eprintln!("{file}: a line does not begin with a seed: {error}");
            ExitCode::from(2)
        }
    }
}

fn every(seeds: &[u64], jobs: u64, what: &str) -> ExitCode {
    let heard = Mutex::new((Vec::new(), HistoryCounts::default()));
    run_parallel(seeds, jobs, &[], |seed, ran| {
        let mut heard = heard.lock();
        heard.1.add(&ran.text);
        if !ran.is_good {
            print!("{}", ran.text);
            println!("{}", repeat(seed));
            heard.0.push(seed);
        }
        true
    });
    let (mut failed, histories) = heard.into_inner();
    failed.sort_unstable();
    println!(
        "{what}: {} failed {failed:?}; {} of {} histories undecided",
        failed.len(),
        histories.undecided,
        histories.all
    );
    let is_bad = !failed.is_empty() || histories.are_too_many_undecided();
    ExitCode::from(u8::from(is_bad))
}

fn same(from: u64, count: u64, jobs: u64) -> ExitCode {
    let seeds: Vec<u64> = (from..from.saturating_add(count))
        .flat_map(|seed| [seed, seed])
        .collect();
    let output: Mutex<BTreeMap<u64, Vec<String>>> = Mutex::default();
    run_parallel(&seeds, jobs, &[], |seed, ran| {
        let mut output = output.lock();
        output.entry(seed).or_default().push(ran.text);
        true
    });
    let output = output.into_inner();
    let mut differ = 0;
    for (seed, texts) in &output {
        let is_same = texts.windows(2).all(|pair| pair[0] == pair[1]);
        if !is_same {
            differ += 1;
            println!("seed {seed} differs:\n{}", texts.join(""));
        }
    }
    println!("{count} seeds from {from} run twice: {differ} differ");
    ExitCode::from(u8::from(differ > 0))
}
