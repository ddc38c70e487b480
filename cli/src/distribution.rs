//! `hearth runtime ... --cluster`: stores a runtime's archive in the cluster, from where every
//! worker installs it.

use std::collections::BTreeSet;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail};
use hearth_core::architecture::{ARM64, NATIVE, X86_64};
use hearth_core::control::NodeSummary;
use hearth_core::ids::AccountId;
use hearth_core::provider::ARCHITECTURE_LABEL;
use hearth_core::runtime::RuntimeArchive;
use hearth_core::store::{DocumentType as _, DocumentWrite, Key, Transaction};
use sha2::{Digest as _, Sha256};

use crate::cli::MembersArgs;
use crate::nodes;
use crate::store::{OperatorStore, put};

const PART_BYTES: u64 = 32 << 20;
const WAIT_LIMIT: Duration = Duration::from_secs(20 * 60);
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

fn transaction(writes: Vec<DocumentWrite>) -> Transaction {
    Transaction {
        account: AccountId::platform(),
        checks: Vec::new(),
        writes,
    }
}

/// Uploads an exported runtime, and waits until the workers have installed it.
pub(crate) async fn publish(store: &OperatorStore, file: &Path) -> anyhow::Result<()> {
    wait_for_workers(store, &upload(store, file).await?).await
}

/// Uploads the archives `NAME.tar.gz` of runtimes that the cluster does not distribute yet. Returns
/// the cluster's archive for each file.
pub(crate) async fn upload_missing(
    store: &OperatorStore,
    files: &[PathBuf],
) -> anyhow::Result<Vec<RuntimeArchive>> {
    let mut archives = Vec::new();
    for file in files {
        let name = file.file_name().unwrap_or_default().to_string_lossy();
        let name = format!("{}/{NATIVE}", name.trim_end_matches(".tar.gz"));
        archives.push(match store.get(&AccountId::platform(), &name).await? {
            Some((published, _)) => published,
            None => upload(store, file).await?,
        });
    }
    Ok(archives)
}

async fn upload(store: &OperatorStore, file: &Path) -> anyhow::Result<RuntimeArchive> {
    let mut reader =
        std::fs::File::open(file).with_context(|| format!("reading {}", file.display()))?;
    let content = hearth_worker::runtimes::archive::inspect(file).await?;
    let (runtime, architecture) = (content.runtime, content.architecture.to_owned());
    println!(
        "{runtime}: uploading {} MiB",
        reader.metadata()?.len().div_ceil(1 << 20)
    );
    let (mut whole, mut parts) = (Sha256::new(), Vec::new());
    loop {
        let mut part = Vec::new();
        if (&mut reader).take(PART_BYTES).read_to_end(&mut part)? == 0 {
            break;
        }
        whole.update(&part);
        parts.push(store.upload(part).await?);
    }
    let name = format!("{runtime}/{architecture}");
    let archive = RuntimeArchive {
        runtime,
        architecture,
        id: hex::encode(whole.finalize()),
        parts,
    };
    store
        .commit(transaction(vec![put(&name, &archive)?]))
        .await?;
    Ok(archive)
}

/// Waits until the connected workers have installed an archive.
pub(crate) async fn wait_for_workers(
    store: &OperatorStore,
    archive: &RuntimeArchive,
) -> anyhow::Result<()> {
    let waited = tokio::time::timeout(WAIT_LIMIT, wait(store, archive)).await;
    waited.context("some workers have not installed it yet, and keep trying")?
}

async fn wait(store: &OperatorStore, archive: &RuntimeArchive) -> anyhow::Result<()> {
    let (runtime, architecture) = (&archive.runtime, &archive.architecture);
    let (mut shown, mut failed) = (BTreeSet::new(), 0);
    loop {
        let mut workers = nodes::summary(store.channel.clone()).await?.nodes;
        workers
            .retain(|node| node.alive && node.labels.get(ARCHITECTURE_LABEL) == Some(architecture));
        for worker in &workers {
            match error_of(worker, archive).filter(|_| shown.insert(worker.id)) {
                Some("") => println!("{runtime}: installed on worker {}", worker.id),
                Some(error) => {
                    failed += 1;
                    println!("{runtime}: failed on worker {}: {error}", worker.id);
                }
                None => {}
            }
        }
        if workers.iter().all(|worker| shown.contains(&worker.id)) {
            anyhow::ensure!(
                failed == 0,
                "{failed} of {} workers could not install {runtime}; they try again every minute",
                workers.len()
            );
            println!(
                "{runtime} is on {} {architecture} worker(s). Those that connect later install it too.",
                workers.len()
            );
            return Ok(());
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Returns a worker's error for an archive, which is empty after a success. `None`: no result yet.
fn error_of<'a>(worker: &'a NodeSummary, archive: &RuntimeArchive) -> Option<&'a str> {
    let mut results = worker.runtimes.as_ref()?.archives.iter();
    Some(&results.find(|result| result.id == archive.id)?.error)
}

/// Removes a runtime's archives from the cluster.
pub(crate) async fn unpublish(at: &MembersArgs, runtime: &str) -> anyhow::Result<()> {
    let store = OperatorStore::connect(at).await?;
    let mut writes = Vec::new();
    for name in [X86_64, ARM64].map(|architecture| format!("{runtime}/{architecture}")) {
        if store
            .get::<RuntimeArchive>(&AccountId::platform(), &name)
            .await?
            .is_some()
        {
            writes.push(DocumentWrite {
                key: Key::new(RuntimeArchive::KIND, name),
                content: None,
            });
        }
    }
    if writes.is_empty() {
        bail!("the cluster does not distribute a runtime {runtime}");
    }
    store.commit(transaction(writes)).await?;
    println!("{runtime} is no longer distributed. Workers that have it keep it.");
    Ok(())
}
