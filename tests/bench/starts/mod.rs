//! `make bench NAME=cold`: the cost of starts, each number next to its baseline in the same run. The
//! bench prints a table, and writes JSON and a chart under `target/bench/`.
//!
//! [`first`] measures as a client of a gateway. [`sandbox`] and [`memory`] drive the native driver
//! alone. [`burst`] requests many starts at once.

mod burst;
mod chart;
mod first;
mod memory;
mod sandbox;

use anyhow::Context as _;
use hearth_tests::cluster::{TestCluster, repository};
use serde::Serialize;

/// One line of the table.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Row {
    pub(crate) what: &'static str,
    pub(crate) reference: &'static str,
    /// The unit of `value` and `reference_value`.
    pub(crate) unit: &'static str,
    pub(crate) rounds: usize,
    /// The median of the measurements.
    pub(crate) value: f64,
    /// The median of the baseline, or 0 where the goal is an absolute value.
    pub(crate) reference_value: f64,
    /// The value that the row must not exceed. It limits the ratio of `value` to the baseline, or
    /// `value` itself if there is no baseline.
    pub(crate) must: f64,
    pub(crate) aim: f64,
}

impl Row {
    /// Returns the number that is compared with the goals.
    pub(crate) fn score(&self) -> f64 {
        if self.reference_value > 0.0 {
            self.value / self.reference_value
        } else {
            self.value
        }
    }
}

/// Returns the median of the values, for display.
pub(crate) fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or(0.0)
}

/// Returns microseconds as milliseconds.
#[expect(clippy::cast_precision_loss, reason = "a number for reading")]
pub(crate) fn ms(us: u64) -> f64 {
    us as f64 / 1_000.0
}

pub(crate) async fn bench() -> anyhow::Result<()> {
    let mut rows = sandbox::measure().await?;
    let dir = tempfile::tempdir().context("making a directory")?;
    let cluster = TestCluster::new(dir.path(), 1, 1, 1).start().await?;
    rows.extend(first::rows(&cluster, &[]).await?);
    drop(cluster);
    rows.extend(memory::measure().await?);
    rows.push(burst::measure().await?);
    let directory = repository().join("target/bench");
    println!("{}", table(&rows));
    std::fs::create_dir_all(&directory).context("creating target/bench")?;
    let json = serde_json::to_vec_pretty(&rows).context("encoding the report")?;
    std::fs::write(directory.join("starts.json"), json).context("writing the report")?;
    let file = directory.join("starts.svg");
    std::fs::write(&file, chart::svg(&rows)).context("writing the chart")?;
    println!("chart: {}", file.display());
    Ok(())
}

/// Measures only the first-response rows whose short names are in `only`. No result files are
/// written.
pub(crate) async fn first_responses(only: &[String]) -> anyhow::Result<()> {
    let dir = tempfile::tempdir().context("making a directory")?;
    let cluster = TestCluster::new(dir.path(), 1, 1, 1).start().await?;
    println!("{}", table(&first::rows(&cluster, only).await?));
    Ok(())
}

fn table(rows: &[Row]) -> String {
    let mut out = String::from(
        "\nStarts: medians, and the ratio to the reference of the same run\n\
         what                                       rounds    value  reference  unit    score   must    aim\n",
    );
    for row in rows {
        let verdict = match row.score() {
            score if score <= row.aim => "aim met",
            score if score <= row.must => "met",
            _ => "MISSED",
        };
        out.push_str(&format!(
            "{:<42} {:>6} {:>8.3} {:>10.3}  {:<4} {:>8.3} {:>6} {:>6}  {verdict} (beside {})\n",
            row.what,
            row.rounds,
            row.value,
            row.reference_value,
            row.unit,
            row.score(),
            row.must,
            row.aim,
            row.reference,
        ));
    }
    out
}
