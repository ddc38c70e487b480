//! The numbers as a table for people and as JSON for programs.

use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use serde::Serialize;

/// The numbers of one run.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Report {
    pub(crate) workers: u64,
    pub(crate) functions: usize,
    /// The time from the start of the simulated workers' process until all workers have a session
    /// with the leader, in milliseconds.
    pub(crate) fleet_ms: u64,
    pub(crate) create: Throughput,
    /// The time from the last creation's acknowledgement until every function was active, in
    /// milliseconds.
    pub(crate) active_ms: u64,
    pub(crate) reserve: Throughput,
    pub(crate) decisions: Throughput,
    pub(crate) catalog: CatalogPropagation,
    pub(crate) leader: LeaderCost,
    pub(crate) fleet_bytes_per_worker: u64,
}

/// The measurements of a set of concurrent operations.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Throughput {
    pub(crate) count: usize,
    pub(crate) per_second: f64,
    pub(crate) p50_us: u64,
    pub(crate) p99_us: u64,
}

impl Throughput {
    #[expect(clippy::cast_precision_loss, reason = "a rate for reading")]
    pub(crate) fn of(mut latencies: Vec<u64>, took: Duration) -> Self {
        latencies.sort_unstable();
        Self {
            count: latencies.len(),
            per_second: latencies.len() as f64 / took.as_secs_f64(),
            p50_us: at(&latencies, 500),
            p99_us: at(&latencies, 990),
        }
    }
}

/// The propagation of a change to the catalog's watchers.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct CatalogPropagation {
    pub(crate) changes: usize,
    /// The median time until the write was acknowledged, in microseconds.
    pub(crate) acknowledged_p50_us: u64,
    /// The median time until the last of the timed watchers had the change, in microseconds.
    pub(crate) everywhere_p50_us: u64,
    pub(crate) everywhere_max_us: u64,
}

impl CatalogPropagation {
    pub(crate) fn of(mut acknowledged: Vec<u64>, mut everywhere: Vec<u64>) -> Self {
        acknowledged.sort_unstable();
        everywhere.sort_unstable();
        Self {
            changes: everywhere.len(),
            acknowledged_p50_us: at(&acknowledged, 500),
            everywhere_p50_us: at(&everywhere, 500),
            everywhere_max_us: at(&everywhere, 1_000),
        }
    }
}

/// The memory and CPU use of the leader.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct LeaderCost {
    /// The number of Raft terms that started during the run. If it is not 0, the measurements mix
    /// several leaders.
    pub(crate) changes: u64,
    pub(crate) bytes_per_worker: u64,
    pub(crate) bytes_per_function: u64,
    pub(crate) resident_bytes: u64,
    /// The share of one core that the idle leader uses while all workers are connected.
    pub(crate) quiet_cpu_share: f64,
    pub(crate) us_per_decision: u64,
}

fn at(sorted: &[u64], per_mille: usize) -> u64 {
    let last = sorted.len().saturating_sub(1);
    sorted.get(last * per_mille / 1_000).copied().unwrap_or(0)
}

pub(crate) fn write(report: &impl Serialize, dir: &Path, name: &str) -> anyhow::Result<()> {
    std::fs::create_dir_all(dir).with_context(|| format!("making {}", dir.display()))?;
    let file = dir.join(name);
    let json = serde_json::to_vec_pretty(report).context("encoding the report")?;
    std::fs::write(&file, json).with_context(|| format!("writing {}", file.display()))?;
    println!("JSON: {}", file.display());
    Ok(())
}

pub(crate) fn table(report: &Report) -> String {
    let mut out = format!(
        "\nControl plane: 3 controllers, {} workers (fake driver) and {} functions on this machine\n\
         what                                     count  per second   p50 ms   p99 ms\n",
        report.workers, report.functions
    );
    for (what, rate) in [
        ("functions created", &report.create),
        ("reservations set", &report.reserve),
        ("cold-start decisions (grant taken)", &report.decisions),
    ] {
        out.push_str(&line(what, rate));
    }
    let (catalog, leader) = (&report.catalog, &report.leader);
    out.push_str(&format!(
        "workers in session after {:.1} s; functions active {:.1} s after the last was created\n\
         change of the catalog: acknowledged {:.1} ms, with all watchers {:.1} ms (p50), {:.1} ms (max of {})\n\
         leader: {:.1} kB a worker, {:.1} kB a function, {:.0} MB in all; {:.0} % of a core when quiet; \
         {} us CPU a decision\n\
         fleet: {:.1} MB a worker; leadership moved {} times\n",
        seconds(report.fleet_ms),
        seconds(report.active_ms),
        ms(catalog.acknowledged_p50_us),
        ms(catalog.everywhere_p50_us),
        ms(catalog.everywhere_max_us),
        catalog.changes,
        ms(leader.bytes_per_worker),
        ms(leader.bytes_per_function),
        ms(leader.resident_bytes) / 1_000.0,
        leader.quiet_cpu_share * 100.0,
        leader.us_per_decision,
        ms(report.fleet_bytes_per_worker) / 1_000.0,
        leader.changes,
    ));
    out
}

fn line(what: &str, rate: &Throughput) -> String {
    format!(
        "{what:<38} {:>7} {:>11.0} {:>8.1} {:>8.1}\n",
        rate.count,
        rate.per_second,
        ms(rate.p50_us),
        ms(rate.p99_us)
    )
}

#[expect(clippy::cast_precision_loss, reason = "a number for reading")]
pub(crate) fn ms(thousandths: u64) -> f64 {
    thousandths as f64 / 1_000.0
}

fn seconds(millis: u64) -> f64 {
    ms(millis)
}
