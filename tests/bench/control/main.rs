//! `make bench NAME=control`: the control plane at the scale of a data center. Three real controllers
//! and a real gateway run as one process each. One more process has all simulated workers (the real
//! role with a fake sandbox driver). All of them talk over loopback.
//!
//! The bench measures metadata writes, and cold-start decisions with quotas that are durable on a
//! quorum. It also measures the time until a change reaches all watchers of the catalog, and the
//! leader's memory and CPU. With the argument `placement`, it measures [`cold_starts`] instead.

mod client;
mod cold_starts;
mod cpu;
mod fleet;
mod measure;
mod nodes;
mod report;

use anyhow::Context as _;
use hearth_tests::cluster::repository;

/// The size of the simulated data center.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClusterScale {
    pub(crate) workers: u64,
    pub(crate) functions: usize,
}

impl ClusterScale {
    /// Reads the size from `WORKERS` and `FUNCTIONS`. The defaults are 1,000 and 10,000.
    fn from_environment() -> anyhow::Result<Self> {
        Ok(Self {
            workers: number("WORKERS", 1_000)?,
            functions: number("FUNCTIONS", 10_000)?,
        })
    }
}

fn number<T: std::str::FromStr>(name: &str, default: T) -> anyhow::Result<T> {
    match std::env::var(name) {
        Ok(text) => text
            .parse()
            .ok()
            .with_context(|| format!("{name}={text} is not a number")),
        Err(_) => Ok(default),
    }
}

fn main() -> anyhow::Result<()> {
    let mut arguments = std::env::args().skip(1);
    nodes::raise_descriptor_limit()?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .context("starting tokio")?;
    let out = repository().join("target/bench");
    match arguments.next().as_deref() {
        Some("fleet") => {
            let file = arguments.next().context("fleet needs its file")?;
            runtime.block_on(fleet::run(std::path::Path::new(&file)))
        }
        Some("placement") => {
            let (workers, rate) = (number("WORKERS", 1_000)?, number("RATE", 50)?);
            runtime.block_on(cold_starts::run(workers, rate, &out))
        }
        Some(other) => anyhow::bail!("unknown argument {other:?}; use `placement` or none"),
        None => runtime.block_on(measure::run(ClusterScale::from_environment()?, &out)),
    }
}
