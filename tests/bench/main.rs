//! `make bench`: the warm path compared with a bare hyper echo, and the cold path compared with a
//! bare exec of the same program, in one run. The bench prints a table and writes JSON under
//! `target/bench/`. The numbers are informational. Only `overload` and `functions` fail, after the
//! table, if a guaranteed limit is exceeded.
//!
//! - `bench warm`: the warm path alone;
//! - `bench cold`: all measurements of starts, compared with their references;
//! - `bench cold rust python-hit`: these first responses alone;
//! - `bench events`: the cost of accepting event invocations;
//! - `bench overload`: ten times the load that a cluster can serve, compared with the load it can
//!   serve;
//! - `bench sqs --peer NAME=URL`: sends and receives of SQS, compared with those of other servers;
//! - `bench rules`: the cost of an event on a bus with many rules, compared with a bus with few;
//! - `bench apis`: the cost of a request through an API, compared with the cost of an invocation;
//! - `bench metering`: the cost of an invocation with usage, metrics and logs, and without them;
//! - `bench functions`: the cost of an invocation with many functions, compared with the cost with
//!   one.

mod apis;
mod cpu;
mod echo;
mod events;
mod fake_runtime;
mod floor;
mod functions;
mod load;
mod many;
mod metering;
mod open;
mod overload;
mod report;
mod rules;
mod sqs;
mod starts;
mod turns;
mod warm;

use anyhow::Context as _;
use functions::FunctionKind;
use hearth_tests::cluster::{RunningCluster, TestCluster, repository};

fn main() -> anyhow::Result<()> {
    let mut arguments = std::env::args().skip(1);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("starting tokio")?;
    match arguments.next().as_deref() {
        Some("echo") => runtime.block_on(echo::serve()),
        Some("floor-gateway") => {
            runtime.block_on(floor::gateway(&arguments.next().unwrap_or_default()))
        }
        Some("floor-worker") => {
            runtime.block_on(floor::worker(&arguments.next().unwrap_or_default()))
        }
        Some("overload") => runtime.block_on(overload::bench()),
        Some("cold") => {
            let only: Vec<String> = arguments.collect();
            if only.is_empty() {
                runtime.block_on(starts::bench())
            } else {
                runtime.block_on(starts::first_responses(&only))
            }
        }
        Some("apis") => runtime.block_on(apis::bench()),
        Some("events") => runtime.block_on(events::bench()),
        Some("functions") => runtime.block_on(many::bench()),
        Some("metering") => runtime.block_on(metering::bench()),
        Some("rules") => runtime.block_on(rules::bench()),
        Some("sqs") => runtime.block_on(sqs::bench(arguments)),
        Some("warm") => runtime.block_on(warm_alone()),
        Some(other) => {
            anyhow::bail!(
                "unknown argument {other:?}; use warm, cold, apis, events, metering, rules, sqs, overload, functions or none"
            )
        }
        None => runtime.block_on(bench()),
    }
}

async fn bench() -> anyhow::Result<()> {
    let dir = tempfile::tempdir().context("making a directory")?;
    let cluster = cluster(dir.path()).await?;
    let warm = warm::measure(&cluster, &[FunctionKind::Rust, FunctionKind::Python]).await?;
    let cold = starts::first::measure(&cluster).await?;
    drop(cluster);
    report::write(
        &report::Report { warm, cold },
        &repository().join("target/bench"),
    )
}

/// Measures the warm path alone, to compare two builds in alternating runs.
async fn warm_alone() -> anyhow::Result<()> {
    let dir = tempfile::tempdir().context("making a directory")?;
    let cluster = cluster(dir.path()).await?;
    let warm = warm::measure(&cluster, &[FunctionKind::Rust, FunctionKind::Python]).await?;
    drop(cluster);
    println!("{}", report::warm_table(&warm));
    Ok(())
}

/// Starts a cluster with two gateways. So every node is a separate process and its CPU time can be
/// read. Only one gateway gets load.
async fn cluster(dir: &std::path::Path) -> anyhow::Result<RunningCluster> {
    let cluster = TestCluster::new(dir, 1, 1, 2).with(&["--memory-mib", warm::OFFERED_MIB]);
    cluster.start().await
}
