//! The closed-loop load: a number of connections, each of which sends its next request after the
//! response to the last one.

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use hearth_node::NodeEnv;
use hearth_tests::cluster::ReadyFile;
use hearth_tests::http::{Connection, JsonService, RawResponse, signed_call};
use serde::Serialize;
use serde_json::Value;

/// The measurements of one round of load.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct LoadRound {
    pub(crate) connections: usize,
    pub(crate) requests: usize,
    pub(crate) rps: f64,
    pub(crate) p50_us: u64,
    pub(crate) p99_us: u64,
}

impl LoadRound {
    /// Returns the measurements of requests with these latencies in microseconds.
    pub(crate) fn from_latencies(
        connections: usize,
        rps: f64,
        mut latencies: Vec<u64>,
    ) -> anyhow::Result<Self> {
        ensure!(!latencies.is_empty(), "no request was answered");
        latencies.sort_unstable();
        let at = |per_mille: usize| latencies[(latencies.len() - 1) * per_mille / 1000];
        Ok(Self {
            connections,
            requests: latencies.len(),
            rps,
            p50_us: at(500),
            p99_us: at(990),
        })
    }

    /// Merges several rounds of one kind: all requests, and the median of each measurement.
    pub(crate) fn merge(mut rounds: Vec<Self>) -> anyhow::Result<Self> {
        let requests = rounds.iter().map(|round| round.requests).sum();
        rounds.sort_by(|a, b| a.rps.total_cmp(&b.rps));
        let middle = rounds.len() / 2;
        let median = |of: fn(&Self) -> u64| {
            let mut values: Vec<u64> = rounds.iter().map(of).collect();
            values.sort_unstable();
            values.get(middle).copied()
        };
        let (p50, p99) = (median(|round| round.p50_us), median(|round| round.p99_us));
        let round = rounds.get(middle).context("no round was driven")?;
        Ok(Self {
            requests,
            p50_us: p50.unwrap_or(round.p50_us),
            p99_us: p99.unwrap_or(round.p99_us),
            ..round.clone()
        })
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "a benchmark measures with microseconds, which the clock seam does not give"
)]
pub(crate) fn now() -> std::time::Instant {
    std::time::Instant::now()
}

/// Drives `addr` over `connections` for `duration`, after a tenth of that time to warm up. Each
/// connection has one of `requests`.
pub(crate) async fn drive(
    addr: &str,
    requests: &[impl AsRef<[u8]>],
    connections: usize,
    duration: Duration,
) -> anyhow::Result<LoadRound> {
    let mut open = Vec::new();
    for _ in 0..connections {
        open.push(Connection::open(addr).await?);
    }
    let begin = now();
    let warm = begin + duration / 10;
    let end = warm + duration;
    let tasks: Vec<_> = open
        .into_iter()
        .zip(requests.iter().cycle())
        .map(|(connection, request)| {
            let request = request.as_ref().to_vec();
            tokio::spawn(one(connection, request, warm, end))
        })
        .collect();
    let mut latencies = Vec::new();
    for task in tasks {
        latencies.extend(task.await.context("a load task")??);
    }
    #[expect(clippy::cast_precision_loss, reason = "a rate for reading")]
    let rps = latencies.len() as f64 / duration.as_secs_f64();
    LoadRound::from_latencies(connections, rps, latencies)
}

async fn one(
    mut connection: Connection,
    request: Vec<u8>,
    warm: std::time::Instant,
    end: std::time::Instant,
) -> anyhow::Result<Vec<u64>> {
    let mut latencies = Vec::new();
    loop {
        let sent = now();
        if sent >= end {
            return Ok(latencies);
        }
        send_ok(&mut connection, &request).await?;
        if sent >= warm {
            latencies.push(u64::try_from(sent.elapsed().as_micros()).unwrap_or(u64::MAX));
        }
    }
}

/// Sends a request that must succeed.
pub(crate) async fn send_ok(
    connection: &mut Connection,
    request: &[u8],
) -> anyhow::Result<RawResponse> {
    let response = connection.send(request).await?;
    if !(200..300).contains(&response.status)
        || response
            .head
            .to_ascii_lowercase()
            .contains("x-amz-function-error")
    {
        bail!(
            "answer {}: {}",
            response.status,
            String::from_utf8_lossy(&response.body)
        );
    }
    Ok(response)
}

/// Calls an operation of a service, and returns its output.
pub(crate) async fn call(
    ready: &ReadyFile,
    service: JsonService,
    operation: &str,
    input: &Value,
) -> anyhow::Result<Value> {
    let request = signed_call(ready, service, operation, input)?;
    let mut connection = Connection::open(&ready.endpoint).await?;
    let response = send_ok(&mut connection, &request).await?;
    serde_json::from_slice(&response.body).with_context(|| format!("reading {operation}'s answer"))
}

/// Waits for a condition that a benchmark needs before it starts.
pub(crate) async fn until<F>(what: &str, mut condition: impl FnMut() -> F) -> anyhow::Result<()>
where
    F: Future<Output = anyhow::Result<bool>>,
{
    let clock = NodeEnv::system().clock;
    let begin = clock.monotonic_ms();
    while !condition().await? {
        if clock.monotonic_ms() - begin > 60_000 {
            bail!("not within a minute: {what}");
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    Ok(())
}
