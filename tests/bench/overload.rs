//! The overload test: ten times the load that a cluster can serve, for a minute, compared with the
//! load that it can serve in the same run. The test measures how much of the load is still served,
//! and how soon the cluster recovers.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use hearth_tests::cluster::{RunningCluster, TestCluster, repository};
use hearth_tests::http::signed;
use serde::Serialize;

use super::functions::{FunctionKind, deploy, invoke_path};
use super::load;
use super::open::{RequestOutcome, RequestSample, drive};
use super::report::write_json;

/// The number of sandboxes that fit into the memory. With one function of 128 MB, this number is
/// the capacity.
const SANDBOXES: usize = 16;
const MEMORY_MIB: u32 = 128;
const FACTOR: f64 = 10.0;
const BURST: Duration = Duration::from_secs(60);
/// The load after the burst, as a share of the capacity.
const AFTER_SHARE: f64 = 0.8;
const AFTER: Duration = Duration::from_secs(10);
/// The client's timeout. Only responses before it count.
const DEADLINE: Duration = Duration::from_secs(2);
/// The maximum latency of a recovered cluster, in milliseconds. A recovered cluster returns only
/// successful responses.
const WELL_MS: u128 = 400;

/// The guaranteed limits: the share of the capacity that is served during the burst, and the time
/// until the cluster has recovered.
const GOODPUT_SHARE: f64 = 0.9;
const RECOVERED_MS: u128 = 2_000;

/// The numbers of one run.
#[derive(Clone, Debug, Serialize)]
struct OverloadReport {
    sandboxes: usize,
    capacity: Capacity,
    offered_rps: f64,
    burst_s: u64,
    goodput_rps: f64,
    /// The goodput of each second of the burst.
    seconds: Vec<usize>,
    bad: FailureCounts,
    good: Latency,
    throttles: Latency,
    recovered_ms: Option<u128>,
    after: RecoveryStats,
}

/// The requests that the cluster serves in a closed loop.
#[derive(Clone, Debug, Serialize)]
struct Capacity {
    rps: f64,
    p50_ms: f64,
}

/// The numbers of requests without a successful response in the burst.
#[derive(Clone, Debug, Serialize)]
struct FailureCounts {
    throttled: usize,
    failed: usize,
    late: usize,
    not_sent: usize,
}

#[derive(Clone, Debug, Serialize)]
struct Latency {
    p50_ms: f64,
    p99_ms: f64,
}

/// The numbers of requests after the burst.
#[derive(Clone, Debug, Serialize)]
struct RecoveryStats {
    good: usize,
    all: usize,
}

impl Latency {
    fn of(took: &[Duration]) -> Self {
        Self {
            p50_ms: at(took, 500),
            p99_ms: at(took, 990),
        }
    }
}

pub(crate) async fn bench() -> anyhow::Result<()> {
    let dir = tempfile::tempdir().context("making a directory")?;
    let memory = (SANDBOXES * MEMORY_MIB as usize).to_string();
    let cluster = TestCluster::new(dir.path(), 1, 1, 2)
        .with(&["--memory-mib", &memory])
        .start()
        .await?;
    let report = measure(&cluster).await?;
    drop(cluster);
    println!("{}", table(&report));
    write_json(&report, &repository().join("target/bench"), "overload.json")?;
    let share = report.goodput_rps / report.capacity.rps;
    ensure!(
        share >= GOODPUT_SHARE,
        "goodput fell to {share:.2} of the capacity; {GOODPUT_SHARE} is promised"
    );
    ensure!(
        report.recovered_ms.is_some_and(|ms| ms <= RECOVERED_MS),
        "not well again within {RECOVERED_MS} ms"
    );
    Ok(())
}

async fn measure(cluster: &RunningCluster) -> anyhow::Result<OverloadReport> {
    deploy(
        &cluster.ready,
        "over",
        FunctionKind::Sleeper,
        MEMORY_MIB,
        &[],
    )
    .await?;
    let request = signed(&cluster.ready, "POST", &invoke_path("over"), b"{}")?;
    let addr = &cluster.ready.endpoint;
    eprintln!("capacity: {SANDBOXES} connections");
    // All sandboxes are created before the measurement.
    load::drive(addr, &[&request], SANDBOXES, Duration::from_secs(6)).await?;
    let capacity = load::drive(addr, &[&request], SANDBOXES, Duration::from_secs(10)).await?;
    let offered = capacity.rps * FACTOR;
    eprintln!("burst: {offered:.0} requests a second");
    let after = async {
        // The burst ends when its last request is sent, and not at the last response or timeout.
        // The requests still waiting then are part of the load to recover from.
        tokio::time::sleep(BURST).await;
        let request = signed(&cluster.ready, "POST", &invoke_path("over"), b"{}")?;
        drive(addr, &request, capacity.rps * AFTER_SHARE, AFTER, DEADLINE).await
    };
    let burst = drive(addr, &request, offered, BURST, DEADLINE);
    let (burst, after) = tokio::try_join!(burst, after)?;
    let count = |of: RequestOutcome| burst.iter().filter(|sent| sent.outcome == of).count();
    let good = sorted(&burst, RequestOutcome::Good);
    let throttled = sorted(&burst, RequestOutcome::Throttled);
    Ok(OverloadReport {
        sandboxes: SANDBOXES,
        capacity: Capacity {
            rps: capacity.rps,
            p50_ms: ms(Duration::from_micros(capacity.p50_us)),
        },
        offered_rps: offered,
        burst_s: BURST.as_secs(),
        goodput_rps: rate(good.len(), BURST),
        seconds: by_second(&burst),
        bad: FailureCounts {
            throttled: throttled.len(),
            failed: count(RequestOutcome::Failed),
            late: count(RequestOutcome::Late),
            not_sent: count(RequestOutcome::NotSent),
        },
        good: Latency::of(&good),
        throttles: Latency::of(&throttled),
        recovered_ms: recovery_ms(&after),
        after: RecoveryStats {
            good: after
                .iter()
                .filter(|s| s.outcome == RequestOutcome::Good)
                .count(),
            all: after.len(),
        },
    })
}

/// Returns the successful responses in each second. Goodput is counted by response time.
fn by_second(sent: &[RequestSample]) -> Vec<usize> {
    let mut seconds = vec![0; usize::try_from(BURST.as_secs()).unwrap_or(0)];
    for sent in sent.iter().filter(|s| s.outcome == RequestOutcome::Good) {
        let second = usize::try_from((sent.at + sent.took).as_secs()).unwrap_or(usize::MAX);
        if let Some(count) = seconds.get_mut(second) {
            *count += 1;
        }
    }
    seconds
}

/// Returns the milliseconds after which every request had a successful response. `None` if the last
/// request had none.
fn recovery_ms(after: &[RequestSample]) -> Option<u128> {
    let is_well =
        |s: &RequestSample| s.outcome == RequestOutcome::Good && s.took.as_millis() <= WELL_MS;
    match after.iter().rposition(|sent| !is_well(sent)) {
        None => Some(0),
        Some(last) => after.get(last + 1).map(|sent| sent.at.as_millis()),
    }
}

fn sorted(sent: &[RequestSample], outcome: RequestOutcome) -> Vec<Duration> {
    let of = sent.iter().filter(|sent| sent.outcome == outcome);
    let mut took: Vec<Duration> = of.map(|sent| sent.took).collect();
    took.sort_unstable();
    took
}

fn at(took: &[Duration], per_mille: usize) -> f64 {
    let index = took.len().saturating_sub(1) * per_mille / 1_000;
    took.get(index).copied().map_or(0.0, ms)
}

fn ms(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1_000.0
}

#[expect(clippy::cast_precision_loss, reason = "a rate for reading")]
fn rate(count: usize, span: Duration) -> f64 {
    count as f64 / span.as_secs_f64()
}

fn table(report: &OverloadReport) -> String {
    let share = 100.0 * report.goodput_rps / report.capacity.rps;
    let worst = report.seconds.iter().skip(1).min().copied().unwrap_or(0);
    let recovered = report.recovered_ms.map_or_else(
        || format!("not within {} s", AFTER.as_secs()),
        |ms| format!("{ms} ms"),
    );
    format!(
        "\nOverload: {} sandboxes of a function that takes {} ms; clients hang up after {} s\n\
         capacity   {:>8.1} rps   p50 {:.1} ms (closed loop)\n\
         offered    {:>8.1} rps   for {} s (open loop)\n\
         goodput    {:>8.1} rps   {share:.1} % of capacity; worst second {worst}; p50 {:.1} ms, p99 {:.1} ms\n\
         429        {:>8}       p50 {:.1} ms, p99 {:.1} ms\n\
         failed {}, hung up {}, not sent {}\n\
         recovered  {recovered} after the burst; {} of {} well answered at {:.0} % of capacity",
        report.sandboxes,
        super::functions::SLEEP_MS,
        DEADLINE.as_secs(),
        report.capacity.rps,
        report.capacity.p50_ms,
        report.offered_rps,
        report.burst_s,
        report.goodput_rps,
        report.good.p50_ms,
        report.good.p99_ms,
        report.bad.throttled,
        report.throttles.p50_ms,
        report.throttles.p99_ms,
        report.bad.failed,
        report.bad.late,
        report.bad.not_sent,
        report.after.good,
        report.after.all,
        AFTER_SHARE * 100.0,
    )
}
