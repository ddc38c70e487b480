//! The cost of requests measured in alternating rounds: the CPU time of the platform, and the
//! latency.

use std::time::Duration;

use hearth_tests::cluster::RunningCluster;

use super::cpu;
use super::load::drive;

const CONNECTIONS: usize = 8;
/// The speed of a shared machine changes within seconds. So there are many short rounds, and each
/// is compared with its neighbour.
const ROUNDS: usize = 61;
const ROUND: Duration = Duration::from_millis(500);
/// The time after a round that is attributed to it. Logs and usage are written in this time.
const AFTER: Duration = Duration::from_millis(100);

/// Drives a cluster with each request in turn, and prints their costs next to those of the first.
pub(crate) async fn compare(
    cluster: &RunningCluster,
    requests: &[(&str, Vec<u8>)],
) -> anyhow::Result<()> {
    let requests = requests.iter();
    let requests = requests.map(|(name, request)| (*name, cluster, request.as_slice()));
    compare_clusters(&requests.collect::<Vec<_>>()).await
}

/// Does the same with a cluster for each request.
pub(crate) async fn compare_clusters(
    requests: &[(&str, &RunningCluster, &[u8])],
) -> anyhow::Result<()> {
    let mut costs = vec![Vec::new(); requests.len()];
    for round in 0..=ROUNDS {
        for ((_, cluster, request), costs) in requests.iter().zip(&mut costs) {
            let cost = cost(cluster, request).await?;
            // The first round starts the sandboxes.
            costs.extend((round > 0).then_some(cost));
        }
    }
    println!(
        "\nOne request: CPU time of gateway and worker, and latency with {CONNECTIONS} connections; medians of {ROUNDS} rounds by turns\n\
         request         CPU us  ratio  p50 us  ratio"
    );
    for ((name, ..), own) in requests.iter().zip(&costs) {
        let ratio = |(own, first): (&[f64; 2], &[f64; 2])| [own[0] / first[0], own[1] / first[1]];
        let ratios: Vec<[f64; 2]> = own.iter().zip(&costs[0]).map(ratio).collect();
        let ([cpu, latency], [of_cpu, of_latency]) = (medians(own), medians(&ratios));
        println!("{name:<13} {cpu:>8.1} {of_cpu:>6.3} {latency:>7.0} {of_latency:>6.3}");
    }
    Ok(())
}

/// Returns the CPU time of gateway and worker for one request, and the median latency, both in
/// microseconds.
#[expect(clippy::cast_precision_loss, reason = "means for reading")]
async fn cost(cluster: &RunningCluster, request: &[u8]) -> anyhow::Result<[f64; 2]> {
    let used =
        || anyhow::Ok(cpu::micros(cluster.pid("gateway")?)? + cpu::micros(cluster.pid("worker")?)?);
    let before = used()?;
    let round = drive(&cluster.ready.endpoint, &[request], CONNECTIONS, ROUND).await?;
    tokio::time::sleep(AFTER).await;
    // The round has a tenth more requests, to warm up.
    let cpu = (used()? - before) as f64 / (round.requests as f64 * 1.1);
    Ok([cpu, round.p50_us as f64])
}

fn medians(costs: &[[f64; 2]]) -> [f64; 2] {
    [0, 1].map(|part| {
        let mut values: Vec<f64> = costs.iter().map(|cost| cost[part]).collect();
        values.sort_by(f64::total_cmp);
        values[values.len() / 2]
    })
}
