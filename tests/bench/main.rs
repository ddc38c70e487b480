//! The parts of the benchmarks that must be native code. The Python harness in this folder
//! generates the load on the warm path and on the services.
//!
//! - `bench echo`, `bench floor-gateway` and `bench floor-worker`: the harness's reference servers;
//! - `bench cold`: all measurements of starts, compared with their references;
//! - `bench cold rust python-hit`: these first responses alone.

mod echo;
mod fake_runtime;
mod floor;
mod functions;
mod starts;

use anyhow::Context as _;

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
        Some("cold") => {
            let only: Vec<String> = arguments.collect();
            if only.is_empty() {
                runtime.block_on(starts::bench())
            } else {
                runtime.block_on(starts::first_responses(&only))
            }
        }
        _ => anyhow::bail!("use one of: echo, floor-gateway, floor-worker, cold"),
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "a benchmark measures with microseconds, which the clock seam does not give"
)]
fn now() -> std::time::Instant {
    std::time::Instant::now()
}
