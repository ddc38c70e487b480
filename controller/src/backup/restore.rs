//! Restores a backup into the data directory of a single controller. Workers, their permits, and the
//! other controllers are not kept, since they belonged to the lost cluster. The controller's first
//! start completes the work ([`PendingRestore`]).

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::StreamExt as _;
use hearth_node::data_dir::{
    DataDir, DataDirError, DataDirOwner, RestoreMarker, entries, remove_path,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::pending::messages_path;
use super::read::{BackupReader, Entry, VerifyError};
use super::{BackupSource, Manifest, Part, PendingRestore, metadata};
use crate::blobs::{BlobError, BlobStore as _, Digest, LocalBlobs, ObjectBlobs};
use crate::encryption::KEY_ADVICE;
use crate::raft::{self, SeedError};

/// The delay before a failed upload of restored blobs is repeated.
const UPLOAD_RETRY: Duration = Duration::from_secs(10);

/// The new cluster that is created from a backup: one controller.
#[derive(Clone, Debug)]
pub struct NewCluster {
    /// The controller's data directory, which must be empty or not exist.
    pub data_dir: PathBuf,
    /// The cluster's id; `None` keeps the backup's own.
    pub cluster_id: Option<String>,
    pub node_id: u64,
    /// The address for controllers that join later, `host:port`.
    pub addr: String,
}

/// The result of a restore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoreSummary {
    /// The backup's manifest.
    pub manifest: Manifest,
    /// The cluster's new id.
    pub cluster_id: String,
}

/// The reasons why nothing was restored. Display is one line for the operator.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The directory is not empty.
    #[error("{} is not empty: restore creates a new data directory", .0.display())]
    NotEmpty(PathBuf),
    /// The file is not a complete backup.
    #[error(transparent)]
    Verify(#[from] VerifyError),
    /// This release does not understand the metadata.
    #[error("the metadata of the backup cannot be read")]
    Metadata(#[source] raft::RestoreError),
    /// None of the controller's keys decrypts the metadata.
    #[error(
        "the backup is encrypted with another key, not with the configured or generated one. {KEY_ADVICE}"
    )]
    Key,
    /// The message log has another number of Raft groups than the controller's options.
    #[error("the backup's message log has {0} groups: set `messages.groups` to {0}")]
    Groups(usize),
    /// The directory cannot be written.
    #[error("cannot write {}", path.display())]
    Io {
        /// The path that could not be written.
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// The data directory cannot be created for this controller.
    #[error("the data directory cannot be created")]
    DataDir(#[source] DataDirError),
    /// The blobs cannot be written.
    #[error("the code cannot be written")]
    Blobs(#[source] BlobError),
    /// The log and the snapshot cannot be written.
    #[error("the state cannot be written")]
    Seed(#[source] SeedError),
}

/// Creates a controller's data directory from a backup. `progress` is called with the bytes done and
/// the total. The backup is verified while it is read. After an error, nothing is left in the
/// directory.
pub async fn restore(
    source: &BackupSource,
    new: &NewCluster,
    progress: &mut (dyn FnMut(u64, u64) + Send),
) -> Result<RestoreSummary, RestoreError> {
    let dir = &new.data_dir;
    let existed = dir.exists();
    if existed && !entries(dir).map_err(failed(dir))?.is_empty() {
        return Err(RestoreError::NotEmpty(dir.clone()));
    }
    let restored = write(BackupReader::open(source).await?, new, progress).await;
    if restored.is_err()
        && let Err(error) = clear(dir, existed)
    {
        tracing::warn!(dir = %dir.display(), %error, "the files of a failed restore cannot be removed");
    }
    restored
}

/// Writes the contents of the data directory. A crash leaves a directory on which no controller
/// starts, and which the operator must delete.
async fn write(
    mut reader: BackupReader,
    new: &NewCluster,
    progress: &mut (dyn FnMut(u64, u64) + Send),
) -> Result<RestoreSummary, RestoreError> {
    let dir = DataDir::open(&new.data_dir).map_err(RestoreError::DataDir)?;
    let marker = RestoreMarker::create(&new.data_dir).map_err(RestoreError::DataDir)?;
    let blobs = LocalBlobs::open(new.data_dir.join("blobs")).map_err(RestoreError::Blobs)?;
    let mut metadata = Vec::new();
    while let Some(entry) = reader.next().await? {
        match entry {
            Entry::Metadata => metadata = reader.whole().await?,
            Entry::Blob(digest) => copy_blob(&mut reader, &blobs, digest).await?,
            Entry::Chunk(Part::Messages(group)) => {
                let path = messages_path(&new.data_dir, group);
                append_chunk(&path, &reader.whole().await?).map_err(failed(&path))?;
            }
            Entry::Chunk(Part::Storage) | Entry::LostSegment => {}
        }
        progress(reader.done, reader.length);
    }
    let manifest = reader.manifest;
    for part in manifest.parts() {
        if let Part::Messages(group) = part {
            let path = messages_path(&new.data_dir, group);
            let synced = File::open(&path).and_then(|file| file.sync_all());
            synced.map_err(failed(&path))?;
        }
    }
    metadata::validate(&metadata).map_err(RestoreError::Metadata)?;
    let cluster_id = new
        .cluster_id
        .as_ref()
        .unwrap_or(&manifest.cluster_id)
        .clone();
    let pending = PendingRestore {
        node_id: new.node_id,
        cluster_id: cluster_id.clone(),
        is_new_cluster: new.cluster_id.is_some(),
        addr: new.addr.clone(),
        term: manifest.term,
        index: manifest.applied_index,
        inventory: manifest.inventory.clone(),
        metadata,
    };
    pending.save(&new.data_dir)?;
    if let Some(ring) = &manifest.inventory.key_ring {
        crate::keys::write_ring(&new.data_dir, ring).map_err(failed(&new.data_dir))?;
    }
    let owner = DataDirOwner {
        cluster_id: cluster_id.clone(),
        role: "controller".to_owned(),
        node: new.node_id.to_string(),
    };
    dir.claim(&owner).map_err(RestoreError::DataDir)?;
    marker.remove().map_err(RestoreError::DataDir)?;
    Ok(RestoreSummary {
        manifest,
        cluster_id,
    })
}

/// Streams the current member into the blob store, which verifies its digest again.
async fn copy_blob(
    reader: &mut BackupReader,
    blobs: &LocalBlobs,
    digest: Digest,
) -> Result<(), RestoreError> {
    let (sender, receiver) = mpsc::channel(2);
    let reading = async move {
        while let Some(piece) = reader.content().await? {
            if sender.send(Ok(piece)).await.is_err() {
                break;
            }
        }
        Ok::<_, VerifyError>(())
    };
    let storing = blobs.put_stream(digest, ReceiverStream::new(receiver).boxed());
    let (read, stored) = tokio::join!(reading, storing);
    read?;
    stored.map_err(RestoreError::Blobs)
}

/// Moves the blobs that a restore has written to the controller's disk into the shared blob store.
/// Retries until it has succeeded.
pub(crate) async fn upload_blobs(local: LocalBlobs, shared: ObjectBlobs) {
    while let Err(error) = upload_missing(&local, &shared).await {
        tracing::warn!(%error, "restored blobs are not in the object store yet");
        tokio::time::sleep(UPLOAD_RETRY).await;
    }
}

async fn upload_missing(local: &LocalBlobs, shared: &ObjectBlobs) -> Result<(), BlobError> {
    for blob in local.list().await? {
        if !shared.exists(blob.digest).await? {
            let content = local.get_stream(blob.digest).await?;
            shared.put_stream(blob.digest, content).await?;
        }
        local.delete(blob.digest).await?;
    }
    Ok(())
}

/// Appends a chunk in the form that `messages::ChunkReader` reads.
fn append_chunk(path: &Path, chunk: &[u8]) -> io::Result<()> {
    let length = u32::try_from(chunk.len()).map_err(io::Error::other)?;
    let mut file = File::options()
        .append(true)
        .create(true)
        .mode(0o600)
        .open(path)?;
    file.write_all(&length.to_be_bytes())?;
    file.write_all(chunk)
}

/// Removes the contents of the directory. It was empty before, so everything in it is from this
/// restore.
fn clear(dir: &Path, existed: bool) -> io::Result<()> {
    for path in entries(dir)? {
        remove_path(&path)?;
    }
    if existed { Ok(()) } else { fs::remove_dir(dir) }
}

pub(super) fn failed(path: &Path) -> impl FnOnce(io::Error) -> RestoreError {
    let path = path.to_owned();
    move |source| RestoreError::Io { path, source }
}
