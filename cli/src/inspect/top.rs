//! `hearth top`: the nodes and their capacity, the busiest functions and the latest failures.

use std::collections::BTreeMap;
use std::iter::once;
use std::time::Duration;

use hearth_node::config::HumanDuration;
use serde::de::DeserializeOwned;
use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};

use super::ConnectionArgs;
use super::api::{
    self, Capacity, Cluster, Invocation, InvocationPage, SandboxList, UnbackedReservationList,
    VersionSandboxes,
};
use super::text::Style::{Bold, Dim, Green, Plain, Red, Yellow};
use super::text::{Cell, Screen, clock, duration, is_terminal, truncate};
use crate::aws_client::AwsClient;
use crate::show;

/// The period of the rates. It is shorter if it has more than [`RECORDS_MAX`] records.
const WINDOW_US: u64 = 60_000_000;
const RECORDS_MAX: usize = 1_000;
const FAILURE_WINDOW_US: u64 = 60 * WINDOW_US;
const FAILURES_MAX: usize = 5;
const RESERVATIONS_MAX: usize = 3;
const PAGES_MAX: usize = 5;
const INTERVAL_MIN: Duration = Duration::from_millis(500);
const REFRESH_TIMEOUT: Duration = Duration::from_secs(15);
/// The wait for the controllers. Functions run without them, so the other sections must not wait.
const CLUSTER_TIMEOUT: Duration = Duration::from_secs(3);

/// Switches to the alternate screen, without a cursor and without line wrapping, and back.
const ENTER: &str = "\x1b[?1049h\x1b[?25l\x1b[?7l";
const LEAVE: &str = "\x1b[?7h\x1b[?25h\x1b[?1049l";

const COLUMNS: &str = "\
Columns:
  USED, CHARGED         memory that sandboxes really hold, and with which they were admitted
  RESERVED              the unused part of reserved concurrency; idle sandboxes may occupy it
  FREE                  memory that is neither charged nor reserved
  SATURATION            the larger of the CPU use and the memory that cannot be reclaimed
  REQ/S, FAILED, COLD   invocations per second, failures and cold starts in the last minute
  P50, P99              wall time, including queues and cold starts
  BUSY, IDLE, INIT      sandboxes that run an invocation, are warm, or are starting
  QUEUED                invocations that wait for a sandbox at this gateway

Under heavy load only some invocations are recorded, and slow ones are preferred. The numbers that
come from such a sample start with ~. Only the operator's account sees the nodes.";

#[derive(Debug, clap::Args)]
#[command(after_help = COLUMNS)]
pub(crate) struct TopArgs {
    /// Print once and exit. This is the default if the output is not a terminal.
    #[arg(long)]
    once: bool,
    /// Time between updates.
    #[arg(long, value_name = "TIME", default_value = "2s")]
    interval: HumanDuration,
    /// Number of functions to show, the busiest first.
    #[arg(long, short = 'n', value_name = "N", default_value = "10")]
    functions: usize,
    #[command(flatten)]
    connection: ConnectionArgs,
}

pub(crate) async fn run(args: TopArgs) -> anyhow::Result<()> {
    let first = frame(&args).await?;
    if args.once || !is_terminal() {
        return Ok(show(std::io::stdout(), &first)?);
    }
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    show(std::io::stdout(), ENTER)?;
    let outcome = tokio::select! {
        outcome = refresh(&args, first) => outcome,
        _ = interrupt.recv() => Ok(()),
        _ = terminate.recv() => Ok(()),
    };
    show(std::io::stdout(), LEAVE)?;
    outcome
}

/// Redraws the screen until the terminal is closed. After an error, the last frame stays.
async fn refresh(args: &TopArgs, mut last: String) -> anyhow::Result<()> {
    let mut warning = Screen::default();
    loop {
        // Unlike a line feed, "next line" (CNL) does not scroll a frame that is too long.
        let text = (warning.text + last.trim_end()).replace('\n', "\x1b[E\x1b[K");
        show(std::io::stdout(), &format!("\x1b[H\x1b[K{text}\x1b[J"))?;
        tokio::time::sleep(args.interval.0.max(INTERVAL_MIN)).await;
        warning = Screen::for_stdout();
        let next = tokio::time::timeout(REFRESH_TIMEOUT, Box::pin(frame(args))).await;
        match next.map_err(anyhow::Error::from).flatten() {
            Ok(next) => last = next,
            Err(error) => warning.line([Red.cell(format!("Reconnecting: {error:#}"))]),
        }
    }
}

/// Connects for each frame, which renews a profile's session and skips a context's dead gateway.
async fn frame(args: &TopArgs) -> anyhow::Result<String> {
    let client = args.connection.connect().await?;
    let now_us = client.node_env.clock.unix_ms() * 1_000;
    let recent = json!({"StartTimeUs": now_us - WINDOW_US});
    let failed = json!({"StartTimeUs": now_us - FAILURE_WINDOW_US, "Outcome": "Failed"});
    let all = json!({});
    let (cluster, unbacked, sandboxes, recent, failed) = tokio::join!(
        call_leader(&client, "GetCluster"),
        call_leader(&client, "ListUnbackedReservations"),
        api::call(&client, "ListSandboxes", &all),
        api::list_invocations(&client, recent, RECORDS_MAX, PAGES_MAX),
        api::list_invocations(&client, failed, FAILURES_MAX, PAGES_MAX),
    );
    let mut screen = Screen::for_stdout();
    screen.line([
        Bold.cell("Hearth"),
        Plain.cell(client.url()),
        Dim.cell(clock(now_us) + " UTC"),
    ]);
    match cluster {
        Ok(cluster) => nodes(&mut screen, &cluster),
        Err(error) if api::has_code(&error, "AccessDeniedException") => {}
        Err(error) => screen.heading("Nodes", &format!("unknown: {error:#}")),
    }
    match unbacked {
        Ok(unbacked) => reservations(&mut screen, &unbacked),
        Err(error) => screen.heading("Reservations", &format!("unknown: {error:#}")),
    }
    let sandboxes = sandboxes?;
    match recent {
        Ok(recent) => functions(&mut screen, &sandboxes, &recent, now_us, args.functions),
        Err(error) => screen.heading("Functions", &format!("unknown: {error:#}")),
    }
    match failed {
        Ok(failed) => failures(&mut screen, &failed.invocations),
        Err(error) => screen.heading("Failures", &format!("unknown: {error:#}")),
    }
    Ok(screen.text)
}

async fn call_leader<T: DeserializeOwned>(
    client: &AwsClient,
    operation: &str,
) -> anyhow::Result<T> {
    let response =
        tokio::time::timeout(CLUSTER_TIMEOUT, api::call(client, operation, &json!({}))).await;
    response.map_err(|_| anyhow::anyhow!("no controller responds"))?
}

fn nodes(screen: &mut Screen, cluster: &Cluster) {
    screen.heading(
        "Nodes",
        &format!(
            "cluster {}, term {}, memory in MB",
            cluster.cluster_id, cluster.term
        ),
    );
    let header = [
        "NODE",
        "ADDRESS",
        "STATE",
        "SANDBOXES",
        "RUNNING",
        "USED",
        "CHARGED",
        "RESERVED",
        "FREE",
        "SATURATION",
    ];
    let rows = cluster.nodes.iter().map(|node| {
        let state = match (node.alive, node.draining) {
            (false, _) => Red.cell("down"),
            (true, true) => Yellow.cell("draining"),
            _ if node.role == "controller" && node.id == cluster.leader_id => Green.cell("leader"),
            _ => Green.cell("up"),
        };
        let load = |text: String| Plain.cell(if node.role == "worker" { &text } else { "" });
        let first = [
            Plain.cell(format!("{} {}", node.role, node.id)),
            Plain.cell(&node.address),
            state,
            load(node.sandboxes.to_string()),
            load(node.in_flight.to_string()),
        ];
        with_capacity(first, &node.capacity)
    });
    let total = cluster.capacity.iter().map(|capacity| {
        with_capacity(
            ["cluster", "", "", "", ""].map(|text| Bold.cell(text)),
            capacity,
        )
    });
    screen.table(
        "<<<>>>>>>>",
        once(header.map(|title| Dim.cell(title)))
            .chain(rows)
            .chain(total),
    );
}

/// Completes a row of the nodes' table.
fn with_capacity(first: [Cell; 5], capacity: &Capacity) -> [Cell; 10] {
    let figures = capacity.saturation_percent.map(|percent| {
        [
            Plain.cell(capacity.used_memory_mb),
            Plain.cell(capacity.charged_memory_mb),
            Plain.cell(capacity.reserved_memory_mb),
            Plain.cell(capacity.free_memory_mb),
            Plain.cell(format!("{percent} %")),
        ]
    });
    let mut cells = first.into_iter().chain(figures.into_iter().flatten());
    std::array::from_fn(|_| cells.next().unwrap_or_else(|| Plain.cell("")))
}

fn reservations(screen: &mut Screen, unbacked: &UnbackedReservationList) {
    let count = unbacked.reservations.len();
    if count > 0 {
        screen.heading("Reservations", &format!("{count} not backed by memory"));
    }
    for one in unbacked.reservations.iter().take(RESERVATIONS_MAX) {
        screen.paragraph(Yellow.cell("!"), &one.message);
    }
}

/// The recent invocations and the sandboxes of one function.
#[derive(Default)]
struct Activity<'a> {
    records: Vec<&'a Invocation>,
    versions: Vec<&'a VersionSandboxes>,
}

impl Activity<'_> {
    fn invocations(&self) -> u64 {
        self.records.iter().map(|record| 1 + record.skipped).sum()
    }

    fn sandboxes(&self, count: fn(&VersionSandboxes) -> u64) -> u64 {
        self.versions.iter().map(|version| count(version)).sum()
    }

    fn row(&self, name: &str, window_us: u64) -> [Cell; 10] {
        let records = || self.records.iter();
        let about = if records().any(|record| record.skipped > 0) {
            "~"
        } else {
            ""
        };
        let mut times: Vec<_> = records().map(|record| record.duration_us).collect();
        times.sort_unstable();
        let percentile = |rank: usize| match (times.len() * rank).div_ceil(100) {
            0 => Dim.cell("-"),
            position => Plain.cell(format!("{about}{}", duration(times[position - 1]))),
        };
        let failed = records().filter(|record| record.has_failed()).count();
        let sandboxes = records().filter_map(|record| record.sandbox.as_ref());
        let cold = sandboxes.filter(|sandbox| sandbox.cold_start).count();
        let queued = self.sandboxes(|version| version.queued);
        [
            Plain.cell(name),
            Plain.cell(format!(
                "{:.2}",
                self.invocations() as f64 * 1e6 / window_us as f64
            )),
            if failed > 0 {
                Red.cell(format!("{about}{failed}"))
            } else {
                Plain.cell(0)
            },
            Plain.cell(cold),
            percentile(50),
            percentile(99),
            Plain.cell(self.sandboxes(|version| version.busy)),
            Plain.cell(self.sandboxes(|version| version.idle)),
            Plain.cell(self.sandboxes(|version| version.starting)),
            if queued > 0 { Yellow } else { Plain }.cell(queued),
        ]
    }
}

fn functions(
    screen: &mut Screen,
    sandboxes: &SandboxList,
    recent: &InvocationPage,
    now_us: u64,
    count: usize,
) {
    let mut all = BTreeMap::<&str, Activity<'_>>::new();
    for record in &recent.invocations {
        all.entry(&record.function.name)
            .or_default()
            .records
            .push(record);
    }
    for version in &sandboxes.versions {
        all.entry(&version.function_name)
            .or_default()
            .versions
            .push(version);
    }
    if all.is_empty() {
        return screen.heading(
            "Functions",
            "none that you may see is warm, or ran in the last minute",
        );
    }
    let oldest = recent
        .invocations
        .last()
        .filter(|_| recent.next_token.is_some());
    let window_us = oldest.map_or(WINDOW_US, |oldest| {
        now_us.saturating_sub(oldest.end_time_us()).max(1)
    });
    let mut all = Vec::from_iter(all);
    all.sort_by_cached_key(|(_, one)| {
        std::cmp::Reverse(
            one.invocations() + one.sandboxes(|version| version.busy + version.queued),
        )
    });
    let (shown, seconds) = (count.min(all.len()), window_us.div_ceil(1_000_000));
    screen.heading(
        "Functions",
        &format!("{shown} of {} active, in the last {seconds} s", all.len()),
    );
    let header = [
        "FUNCTION", "REQ/S", "FAILED", "COLD", "P50", "P99", "BUSY", "IDLE", "INIT", "QUEUED",
    ];
    let rows = all[..shown]
        .iter()
        .map(|(name, one)| one.row(name, window_us));
    screen.table(
        "<>>>>>>>>>",
        once(header.map(|title| Dim.cell(title))).chain(rows),
    );
}

fn failures(screen: &mut Screen, failed: &[Invocation]) {
    let note = match failed {
        [] => "none in the last hour",
        _ => "`hearth why REQUEST_ID` explains one",
    };
    screen.heading("Failures", note);
    let rows = failed.iter().map(|failure| {
        [
            Dim.cell(clock(failure.end_time_us())),
            Dim.cell(&failure.request_id),
            Plain.cell(&failure.function.name),
            Red.cell(truncate(&failure.result(), 60)),
        ]
    });
    screen.table("<<<", rows);
}
