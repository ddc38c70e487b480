//! The warm path: a function that is already started, at 1, 8 and 64 connections. Each round is
//! next to a round of the echo server.

use std::time::Duration;

use hearth_tests::cluster::RunningCluster;
use hearth_tests::http::{Connection, signed};
use serde::Serialize;

use super::functions::{FunctionKind, deploy, invoke_path};
use super::load::{LoadRound, drive};
use super::{cpu, echo};

const BODY: &[u8] = br#"{"hello":"world","n":1234567890}  "#;
/// The numbers of connections. All of them drive the same function. So its memory is the same, and
/// with it its share of CPU.
const LOADS: [usize; 3] = [1, 8, 64];
/// The memory of a function with one CPU, in MB. So the bench measures the platform, and not the
/// function's CPU quota.
const MEMORY_MIB: u32 = 1_769;
/// The memory that the cluster offers, in MB. Sandboxes for all connections fit. They use a small
/// part of it.
pub(crate) const OFFERED_MIB: &str = "262144";
/// The number of rounds. The loads and the echo server take turns, so that noise on the machine
/// affects all of them.
const ROUNDS: usize = 5;
const ROUND: Duration = Duration::from_millis(800);

/// The results for one number of connections: Hearth and the echo server, in alternating rounds.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct WarmResult {
    pub(crate) function: &'static str,
    pub(crate) hearth: LoadRound,
    pub(crate) echo: LoadRound,
    /// The CPU time of each process for one request, in microseconds.
    pub(crate) gateway_us: f64,
    pub(crate) worker_us: f64,
    pub(crate) echo_us: f64,
}

impl WarmResult {
    pub(crate) fn platform_ratio(&self) -> f64 {
        (self.gateway_us + self.worker_us) / self.echo_us
    }
}

/// The rounds so far of one number of connections.
#[derive(Debug, Default)]
struct Rounds {
    hearth: Vec<LoadRound>,
    echo: Vec<LoadRound>,
    /// The CPU time of gateway, worker and echo server during these rounds, in microseconds.
    cpu_us: [u64; 3],
}

/// Measures the functions of these kinds.
pub(crate) async fn measure(
    cluster: &RunningCluster,
    kinds: &[FunctionKind],
) -> anyhow::Result<Vec<WarmResult>> {
    let (mut echo, echo_addr) = echo::start().await?;
    let pids = [
        cluster.pid("gateway")?,
        cluster.pid("worker")?,
        echo.id().unwrap_or(0),
    ];
    let mut rows = Vec::new();
    for &kind in kinds {
        let name = format!("warm-{}", kind.name());
        deploy(&cluster.ready, &name, kind, MEMORY_MIB, &[]).await?;
        let request = signed(&cluster.ready, "POST", &invoke_path(&name), BODY)?;
        let mut loads = LOADS.map(|connections| (connections, Rounds::default()));
        for round in 1..=ROUNDS {
            eprintln!("warm path: {}, round {round} of {ROUNDS}", kind.name());
            for (connections, rounds) in &mut loads {
                let addrs = [cluster.ready.endpoint.as_str(), &echo_addr];
                rounds.add(*connections, &request, addrs, pids).await?;
            }
        }
        for (_, rounds) in loads {
            rows.push(rounds.result(kind)?);
        }
    }
    let _ = echo.kill().await;
    Ok(rows)
}

impl Rounds {
    /// Adds one more round of Hearth and of the echo server. `pids` has the processes of gateway,
    /// worker and echo server.
    async fn add(
        &mut self,
        connections: usize,
        request: &[u8],
        [hearth_addr, echo_addr]: [&str; 2],
        pids: [u32; 3],
    ) -> anyhow::Result<()> {
        // Sandboxes for all connections exist before the round counts.
        warm_up(hearth_addr, request, connections).await?;
        let before = cpu_of(pids)?;
        let hearth = drive(hearth_addr, &[request], connections, ROUND).await?;
        let echo = drive(echo_addr, &[request], connections, ROUND / 2).await?;
        let after = cpu_of(pids)?;
        for (sum, (before, after)) in self.cpu_us.iter_mut().zip(before.into_iter().zip(after)) {
            *sum += after - before;
        }
        self.hearth.push(hearth);
        self.echo.push(echo);
        Ok(())
    }

    fn result(self, kind: FunctionKind) -> anyhow::Result<WarmResult> {
        let (hearth, echo) = (LoadRound::merge(self.hearth)?, LoadRound::merge(self.echo)?);
        let [gateway, worker, echo_cpu] = self.cpu_us;
        Ok(WarmResult {
            function: kind.name(),
            gateway_us: cpu_per_request(gateway, &hearth),
            worker_us: cpu_per_request(worker, &hearth),
            echo_us: cpu_per_request(echo_cpu, &echo),
            hearth,
            echo,
        })
    }
}

fn cpu_of(pids: [u32; 3]) -> anyhow::Result<[u64; 3]> {
    let [gateway, worker, echo] = pids;
    Ok([
        cpu::micros(gateway)?,
        cpu::micros(worker)?,
        cpu::micros(echo)?,
    ])
}

/// Returns the CPU time of one request. The CPU time includes the tenth of the round that warmed
/// up, so the divisor includes it too.
#[expect(clippy::cast_precision_loss, reason = "a mean for reading")]
fn cpu_per_request(cpu_us: u64, round: &LoadRound) -> f64 {
    cpu_us as f64 / (round.requests as f64 * 1.1)
}

async fn warm_up(endpoint: &str, request: &[u8], connections: usize) -> anyhow::Result<()> {
    let tasks: Vec<_> = (0..connections)
        .map(|_| {
            let (endpoint, request) = (endpoint.to_owned(), request.to_vec());
            tokio::spawn(async move {
                let mut connection = Connection::open(&endpoint).await?;
                for _ in 0..20 {
                    connection.send(&request).await?;
                }
                anyhow::Ok(())
            })
        })
        .collect();
    for task in tasks {
        task.await??;
    }
    Ok(())
}
