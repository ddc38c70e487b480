//! `make bench NAME=control CASE=placement`: the CPU time of a cold start in a small and in a
//! large cluster.
//!
//! Each function is invoked once, in an open loop. The CPU use of the idle cluster is measured
//! before and after each phase, and its mean is subtracted. All functions share one package.

use std::path::Path;
use std::time::Duration;

use anyhow::ensure;
use hearth_core::name::FunctionName;
use hearth_tests::cluster::ReadyFile;
use hearth_tests::http::{Connection, signed};
use serde::Serialize;

use super::measure::{Bench, micros, names, now};
use super::nodes::BenchProcesses;
use super::report::{self, Throughput, ms};
use super::{ClusterScale, cpu};

const SMALL_CLUSTER: u64 = 10;
/// In the first phase, most workers of a large cluster get their first permit and sandbox.
const PHASES: [&str; 3] = ["unreserved, first", "unreserved, later", "reserved"];
const PHASE_S: u32 = 30;
const IDLE: Duration = Duration::from_secs(8);
/// The time for the work that follows the last response, such as load reports.
const SETTLE: Duration = Duration::from_secs(1);

/// A value for the gateway, one for all controllers and one for all workers.
type ByRole = [f64; 3];

#[derive(Debug, Serialize)]
struct PhaseReport {
    phase: &'static str,
    workers: u64,
    latency: Throughput,
    idle_cores: ByRole,
    cpu_us_per_start: ByRole,
}

/// Compares `workers` workers with ten, at `rate` cold starts a second. No invocation may fail.
pub(crate) async fn run(workers: u64, rate: u32, out: &Path) -> anyhow::Result<()> {
    ensure!(rate > 0, "RATE must be at least 1");
    let (small, large) = (
        measure(SMALL_CLUSTER, rate).await?,
        measure(workers, rate).await?,
    );
    println!(
        "\nCPU time of a cold start in us, at {rate} a second. The goal is a ratio of at most 1.3.\n\
         phase              workers  gateway  controllers  workers    total  ratio  idle cores  p50 ms  p99 ms"
    );
    let total = |report: &PhaseReport| report.cpu_us_per_start.iter().sum::<f64>();
    for (small, large) in small.iter().zip(&large) {
        for report in [small, large] {
            let [gateway, controllers, fleet] = report.cpu_us_per_start;
            println!(
                "{:<18} {:>7} {gateway:>8.0} {controllers:>12.0} {fleet:>8.0} {:>8.0} {:>6.2} {:>11.2} {:>7.1} {:>7.1}",
                report.phase,
                report.workers,
                total(report),
                total(report) / total(small),
                report.idle_cores.iter().sum::<f64>(),
                ms(report.latency.p50_us),
                ms(report.latency.p99_us),
            );
        }
    }
    report::write(&[small, large], out, "placement.json")
}

async fn measure(workers: u64, rate: u32) -> anyhow::Result<Vec<PhaseReport>> {
    let starts = rate * PHASE_S;
    let functions = usize::try_from(starts)?;
    let names = names(functions * PHASES.len())?;
    Bench::with(ClusterScale { workers, functions }, async |bench, dir| {
        bench
            .deploy(dir, &names, &names[names.len() - functions..])
            .await?;
        let nodes = &bench.nodes;
        // The gateway is still loading its catalog.
        tokio::time::sleep(IDLE).await;
        let mut before = cores_during(nodes, tokio::time::sleep(IDLE)).await?.0;
        let mut reports = Vec::new();
        for (phase, names) in PHASES.into_iter().zip(names.chunks(functions)) {
            let begin = now();
            let (busy, latency) =
                cores_during(nodes, invoke_all(&nodes.ready, names, rate)).await?;
            let us_per_start = begin.elapsed().as_secs_f64() * 1e6 / f64::from(starts);
            let after = cores_during(nodes, tokio::time::sleep(IDLE)).await?.0;
            let idle_cores: ByRole = std::array::from_fn(|i| f64::midpoint(before[i], after[i]));
            reports.push(PhaseReport {
                phase,
                workers,
                latency: latency?,
                idle_cores,
                cpu_us_per_start: std::array::from_fn(|i| (busy[i] - idle_cores[i]) * us_per_start),
            });
            before = after;
        }
        Ok(reports)
    })
    .await
}

/// Returns the mean number of cores that each role uses during `work`, and the result of `work`.
async fn cores_during<T>(
    nodes: &BenchProcesses,
    work: impl Future<Output = T>,
) -> anyhow::Result<(ByRole, T)> {
    let used = || -> anyhow::Result<[Duration; 3]> {
        let controllers = nodes.controllers.values().map(|(pid, _)| cpu::micros(*pid));
        let controllers = controllers.sum::<anyhow::Result<u64>>()?;
        let (gateway, fleet) = (
            cpu::micros(nodes.gateway_pid)?,
            cpu::micros(nodes.fleet_pid)?,
        );
        Ok([gateway, controllers, fleet].map(Duration::from_micros))
    };
    let (before, begin) = (used()?, now());
    let result = work.await;
    let (after, took) = (used()?, begin.elapsed());
    let cores = std::array::from_fn(|i| (after[i] - before[i]).div_duration_f64(took));
    Ok((cores, result))
}

/// Invokes each function on a new connection. A latency counts from the scheduled time.
async fn invoke_all(
    ready: &ReadyFile,
    names: &[FunctionName],
    rate: u32,
) -> anyhow::Result<Throughput> {
    let begin = now();
    let invocations = (0..).zip(names).map(|(turn, name)| async move {
        let due = begin + Duration::from_secs(turn) / rate;
        tokio::time::sleep_until(due.into()).await;
        let path = format!("/2015-03-31/functions/{name}/invocations");
        let request = signed(ready, "POST", &path, b"{}")?;
        let mut connection = Connection::open(&ready.endpoint).await?;
        let response = connection.send(&request).await?;
        let body = String::from_utf8_lossy(&response.body);
        ensure!(response.status == 200, "{name}: {} {body}", response.status);
        Ok(micros(due))
    });
    let latencies = futures::future::try_join_all(invocations).await?;
    let latency = Throughput::of(latencies, begin.elapsed());
    tokio::time::sleep(SETTLE).await;
    Ok(latency)
}
