//! Verifies a backup of the cluster, and creates the data directories of nodes from it.

use std::io::{self, BufReader, Read};
use std::path::Path;

use anyhow::Context as _;
use bytes::{Buf as _, Bytes};
use futures::StreamExt as _;
use futures::stream::BoxStream;
use hearth_controller::backup::{self, BackupSource, Manifest, NewCluster, RestoreSummary};
use hearth_node::{NodeEnv, blocking};
use hearth_storage::backup::{RestoreTarget, Summary};
use tokio::runtime::Handle;

use super::Progress;
use super::report::{Report, contents, summary};

/// A backup whose digests are right.
#[derive(Debug)]
pub(crate) struct VerifiedBackup {
    pub(crate) source: BackupSource,
    pub(crate) manifest: Manifest,
}

/// Creates the data directory of the controller that has the options in the file `config`.
pub(super) async fn restore_configured(
    location: &Path,
    config: &Path,
    is_dry_run: bool,
) -> anyhow::Result<()> {
    let mut options: hearth_controller::Options = hearth_node::config::load(config)?;
    super::check_addr(&options.advertise).context("the option advertise")?;
    options.master_key = Some(crate::master_key::from_env(&options.region).await?);
    let backup = VerifiedBackup::open(location).await?;
    let manifest = &backup.manifest;
    manifest.check_options(&options)?;
    anyhow::ensure!(
        manifest.region == options.region,
        "the backup is of the region {}: set that in the options",
        manifest.region
    );
    if !is_dry_run {
        let is_other = !options.cluster_id.is_empty() && options.cluster_id != manifest.cluster_id;
        let new = NewCluster {
            data_dir: options.data_dir,
            cluster_id: is_other.then_some(options.cluster_id),
            node_id: options.node_id,
            addr: options.advertise,
        };
        backup.restore_controller(&new).await?;
    }
    let report = if is_dry_run {
        Report::Backup
    } else {
        Report::RestoreWithoutStorage
    };
    println!("{}\n{}", summary(manifest), contents(manifest, report));
    Ok(())
}

impl VerifiedBackup {
    /// Reads and checks the whole backup at a path or an `s3://` URL.
    pub(crate) async fn open(location: &Path) -> anyhow::Result<Self> {
        let source = BackupSource::resolve(location).await;
        let source = source.with_context(|| location.display().to_string())?;
        let mut progress = Progress::new(&NodeEnv::system().clock, "checked").into_fn();
        let manifest = backup::verify(&source, &mut progress).await;
        let manifest = manifest.with_context(|| source.to_string())?;
        Ok(Self { source, manifest })
    }

    /// Creates the data directory of the first controller.
    pub(crate) async fn restore_controller(
        &self,
        new: &NewCluster,
    ) -> anyhow::Result<RestoreSummary> {
        let mut progress = Progress::new(&NodeEnv::system().clock, "restored").into_fn();
        let restored = backup::restore(&self.source, new, &mut progress).await;
        restored.with_context(|| self.source.to_string())
    }

    /// Creates the data directory of a storage node. Returns `None` if the backup has no storage.
    pub(crate) async fn restore_storage(&self, data_dir: &Path) -> anyhow::Result<Option<Summary>> {
        self.restore_storage_into(RestoreTarget::Directory(data_dir.to_owned()))
            .await
    }

    /// Restores the buckets, tables and streams. Returns `None` if the backup has no storage.
    pub(crate) async fn restore_storage_into(
        &self,
        target: RestoreTarget,
    ) -> anyhow::Result<Option<Summary>> {
        let Some(input) = self.storage_part().await? else {
            return Ok(None);
        };
        let what = format!("restoring {} into {target}", self.source);
        let restored = hearth_storage::backup::restore(input, target, &NodeEnv::system()).await;
        restored.map(Some).context(what)
    }

    /// Returns the id of the storage's data. Returns `None` if the backup has no storage.
    pub(crate) async fn store_id(&self) -> anyhow::Result<Option<String>> {
        let input = self.storage_part().await?;
        let id = blocking::run(move || input.map(hearth_storage::backup::store_id).transpose());
        id.await?.with_context(|| self.source.to_string())
    }

    pub(super) async fn storage_part(&self) -> anyhow::Result<Option<BufReader<BlockingReader>>> {
        if self.manifest.storage_scope().is_none() {
            return Ok(None);
        }
        Ok(Some(BufReader::new(BlockingReader {
            chunks: backup::storage_part(&self.source).await?,
            chunk: Bytes::new(),
            runtime: Handle::current(),
        })))
    }
}

/// Lets a blocking thread read a stream.
pub(super) struct BlockingReader {
    chunks: BoxStream<'static, io::Result<Bytes>>,
    chunk: Bytes,
    runtime: Handle,
}

impl Read for BlockingReader {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.chunk.is_empty() {
            match self.runtime.block_on(self.chunks.next()) {
                Some(chunk) => self.chunk = chunk?,
                None => return Ok(0),
            }
        }
        let length = out.len().min(self.chunk.len());
        self.chunk.copy_to_slice(&mut out[..length]);
        Ok(length)
    }
}
