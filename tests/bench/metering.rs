//! The cost of a warm invocation with usage, metrics and logs, compared with its cost without them.

use std::path::Path;

use anyhow::Context as _;
use hearth_tests::cluster::{RunningCluster, TestCluster};
use hearth_tests::http::signed;

use super::functions::{FunctionKind, deploy, invoke_path};
use super::turns;
use super::warm::OFFERED_MIB;

const NAME: &str = "counted";
/// The names of the clusters with their options. A worker without metrics keeps no usage.
const CLUSTERS: [(&str, &str); 3] = [
    (
        "nothing",
        "[worker.logs]\nenabled = false\n[worker.metrics]\nenabled = false\n",
    ),
    ("logs alone", "[worker.metrics]\nenabled = false\n"),
    ("everything", ""),
];

pub(crate) async fn bench() -> anyhow::Result<()> {
    let dir = tempfile::tempdir().context("making a directory")?;
    let mut clusters = Vec::new();
    for (name, options) in CLUSTERS {
        let cluster = start(&dir.path().join(name.replace(' ', "-")), options).await?;
        deploy(&cluster.ready, NAME, FunctionKind::Rust, 1_769, &[]).await?;
        let request = signed(&cluster.ready, "POST", &invoke_path(NAME), b"{}")?;
        clusters.push((name, cluster, request));
    }
    let requests = clusters.iter();
    let requests = requests.map(|(name, cluster, request)| (*name, cluster, request.as_slice()));
    turns::compare_clusters(&requests.collect::<Vec<_>>()).await
}

async fn start(dir: &Path, options: &str) -> anyhow::Result<RunningCluster> {
    std::fs::create_dir(dir).context("making a directory")?;
    let file = dir.join("options.toml");
    std::fs::write(&file, options).context("writing the options")?;
    let file = file.to_string_lossy();
    let arguments = ["--memory-mib", OFFERED_MIB, "--options", &file];
    TestCluster::new(dir, 1, 1, 2)
        .with(&arguments)
        .start()
        .await
}
