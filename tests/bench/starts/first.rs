//! Measures the time to the first response of functions that were never invoked before. The
//! baseline for each is the same program started without a sandbox.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use hearth_tests::cluster::{RunningCluster, repository};
use hearth_tests::http::{Connection, signed};
use tokio::process::Command;

use super::super::fake_runtime::time_first_response;
use super::super::functions::{FunctionKind, bootstrap, deploy, invoke_path};
use super::{Row, median, ms};
use crate::now;

const ROUNDS: usize = 15;

/// The pause between cold starts. It models sporadic starts, by letting the pool of prepared
/// sandboxes refill.
const PAUSE: Duration = Duration::from_millis(400);

/// The environment variables of a function.
type Environment = [(&'static str, &'static str)];

/// Measures the rows of `make bench NAME=cold`: the rows in `only`, or all rows if `only` is empty.
/// Some rows set an environment variable that the runtime reads at startup, so that the function
/// cannot use a pre-started runtime (a stem cell).
pub(crate) async fn rows(cluster: &RunningCluster, only: &[String]) -> anyhow::Result<Vec<Row>> {
    let python_miss = [("AWS_LAMBDA_LOG_LEVEL", "INFO")];
    let node_miss = [("NODE_NO_WARNINGS", "0")];
    let bare_exec = "bare exec, first answer";
    let cases: [(FunctionKind, &str, &'static str, &Environment, f64, f64); 5] = [
        (
            FunctionKind::Rust,
            "rust",
            "Rust bootstrap, first response",
            &[],
            2.5,
            1.6,
        ),
        (
            FunctionKind::Python,
            "python-hit",
            "python, from a stem",
            &[],
            0.15,
            0.08,
        ),
        (
            FunctionKind::Python,
            "python-miss",
            "python, no stem",
            &python_miss,
            1.3,
            1.1,
        ),
        (
            FunctionKind::Node,
            "node-hit",
            "node, from a stem",
            &[],
            0.5,
            0.35,
        ),
        (
            FunctionKind::Node,
            "node-miss",
            "node, no stem",
            &node_miss,
            1.3,
            1.1,
        ),
    ];
    for name in only {
        let is_known = cases.iter().any(|(_, known, ..)| known == name);
        ensure!(is_known, "no first answer is called {name:?}");
    }
    let mut rows = Vec::new();
    for (kind, name, what, env, must, aim) in cases {
        if !only.is_empty() && !only.iter().any(|expected| expected == name) {
            continue;
        }
        let (hearth, bare) = interleaved(cluster, kind, name, env, ROUNDS).await?;
        let middle = |times: Vec<u64>| median(times.into_iter().map(ms).collect());
        rows.push(Row {
            what,
            reference: bare_exec,
            unit: "ms",
            rounds: ROUNDS,
            value: middle(hearth),
            reference_value: middle(bare),
            must,
            aim,
        });
    }
    Ok(rows)
}

/// Measures the time to first response, alternating between new functions and the same program
/// without a sandbox.
async fn interleaved(
    cluster: &RunningCluster,
    kind: FunctionKind,
    name: &str,
    env: &[(&str, &str)],
    rounds: usize,
) -> anyhow::Result<(Vec<u64>, Vec<u64>)> {
    eprintln!("cold path: {name}");
    let task = task_of(kind)?;
    for round in 0..rounds {
        deploy(
            &cluster.ready,
            &format!("cold-{name}-{round}"),
            kind,
            128,
            env,
        )
        .await?;
    }
    let (mut hearth, mut bare) = (Vec::new(), Vec::new());
    for round in 0..rounds {
        tokio::time::sleep(PAUSE).await;
        hearth.push(first_invoke(cluster, &format!("cold-{name}-{round}")).await?);
        bare.push(time_first_response(bare_command(kind, task.path())).await?);
    }
    Ok((hearth, bare))
}

/// Returns the function's code as it is under /var/task.
pub(crate) fn task_of(kind: FunctionKind) -> anyhow::Result<tempfile::TempDir> {
    let task = tempfile::tempdir().context("making a directory")?;
    let (name, content) = kind.file()?;
    std::fs::write(task.path().join(name), content).context("writing the handler")?;
    Ok(task)
}

async fn first_invoke(cluster: &RunningCluster, name: &str) -> anyhow::Result<u64> {
    let request = signed(&cluster.ready, "POST", &invoke_path(name), b"{}")?;
    let mut connection = Connection::open(&cluster.ready.endpoint).await?;
    let begin = now();
    let response = connection.send(&request).await?;
    let took = begin.elapsed();
    ensure!(
        response.status == 200,
        "{name}: {} {}",
        response.status,
        String::from_utf8_lossy(&response.body)
    );
    Ok(u64::try_from(took.as_micros()).unwrap_or(u64::MAX))
}

/// Returns the command that runs the function's program directly, without a sandbox.
pub(crate) fn bare_command(kind: FunctionKind, task: &std::path::Path) -> Command {
    let packs = repository().join("target/runtimes");
    let mut command = match kind {
        FunctionKind::Rust => Command::new(bootstrap()),
        FunctionKind::Node => {
            let root = packs.join("nodejs22.x/root");
            let mut command = Command::new(root.join("usr/bin/node"));
            command
                .args(["--max-old-space-size=115", "--max-semi-space-size=6"])
                .arg(root.join("var/runtime/node_modules/aws-lambda-ric/bin/index.mjs"))
                .arg("app.handler");
            command
        }
        FunctionKind::Python | FunctionKind::LongSleeper => {
            let client = packs.join("python3.11/root/var/runtime");
            let script = format!(
                "import sys; sys.path[:0] = ['{}', '{}']; from awslambdaric.__main__ import main; main(['x', 'app.handler'])",
                task.display(),
                client.display()
            );
            let mut command = Command::new("/usr/bin/python3");
            command.args(["-I", "-S", "-c", &script]);
            command
        }
    };
    for (name, value) in [
        ("AWS_LAMBDA_FUNCTION_NAME", "bench"),
        ("AWS_LAMBDA_FUNCTION_MEMORY_SIZE", "128"),
        ("AWS_LAMBDA_FUNCTION_VERSION", "$LATEST"),
        ("AWS_LAMBDA_LOG_GROUP_NAME", "bench"),
        ("AWS_LAMBDA_LOG_STREAM_NAME", "bench"),
        ("AWS_REGION", "us-east-1"),
        ("_HANDLER", "app.handler"),
    ] {
        command.env(name, value);
    }
    command.env("LAMBDA_TASK_ROOT", task).current_dir(task);
    command
}
