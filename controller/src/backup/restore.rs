//! Restores a backup into the data directory of a single controller. Functions, quotas and tags are
//! kept. Workers, their permits, and the other controllers are not kept, since they belonged to the
//! lost cluster. The controller's first start completes the work ([`PendingRestore`]).

use std::fs;
use std::io::{self, SeekFrom};
use std::path::{Path, PathBuf};

use futures::{StreamExt, stream};
use hearth_core::ids::AccountId;
use hearth_node::data_dir::{DataDir, DataDirError, DataDirOwner};
use tokio::io::{AsyncReadExt as _, AsyncSeekExt as _};

use super::read::{self, BackupContents, VerifyError};
use super::{Manifest, Member, PendingRestore, metadata};
use crate::blobs::{BlobError, BlobStore as _, BlobStream, CHUNK_BYTES, Digest, LocalBlobs};
use crate::encryption::KEY_ADVICE;
use crate::raft::{self, SeedError};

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
    /// Tenants' accounts that have functions.
    pub accounts: Vec<AccountId>,
}

/// The reasons why nothing was restored. Display is one line for the operator.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The directory is not empty.
    #[error("{} is not empty: restore creates a new data directory", .0.display())]
    NotEmpty(PathBuf),
    /// The file is not a complete backup.
    #[error(transparent)]
    Verify(VerifyError),
    /// This release does not understand the metadata.
    #[error("the metadata of the backup cannot be read")]
    Metadata(#[source] raft::RestoreError),
    /// None of the controller's keys decrypts the metadata.
    #[error("the backup is encrypted with another key. {KEY_ADVICE}")]
    Key,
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

/// Verifies the backup `file`, and creates a controller's data directory from it. `progress` is
/// called with the bytes done and the total, first during verification and then while the blobs are
/// copied. After an error, nothing is left in the directory.
pub async fn restore(
    file: &Path,
    new: &NewCluster,
    progress: &mut (dyn FnMut(u64, u64) + Send),
) -> Result<RestoreSummary, RestoreError> {
    if !is_vacant(&new.data_dir).map_err(failed(&new.data_dir))? {
        return Err(RestoreError::NotEmpty(new.data_dir.clone()));
    }
    let contents = read::contents(file, progress).map_err(RestoreError::Verify)?;
    let metadata = read_metadata(file, &contents).await?;
    let mut accounts = metadata::accounts(&metadata).map_err(RestoreError::Metadata)?;
    accounts.retain(|account| !account.is_platform());
    let cluster_id = new.cluster_id.as_ref();
    let restored = RestoreSummary {
        cluster_id: cluster_id.unwrap_or(&contents.manifest.cluster_id).clone(),
        accounts,
        manifest: contents.manifest.clone(),
    };
    let pending = PendingRestore {
        node_id: new.node_id,
        cluster_id: restored.cluster_id.clone(),
        is_new_cluster: new.cluster_id.is_some(),
        addr: new.addr.clone(),
        term: contents.manifest.term,
        index: contents.manifest.applied_index,
        metadata,
    };
    let existed = new.data_dir.exists();
    let written = write(file, &contents, new, &pending, progress).await;
    if let Err(error) = written {
        clear(&new.data_dir, existed);
        return Err(error);
    }
    Ok(restored)
}

/// Writes the contents of the data directory, with the node's identity last. A crash before the
/// identity is written leaves a non-empty directory that the operator must remove by hand.
async fn write(
    file: &Path,
    contents: &BackupContents,
    new: &NewCluster,
    pending: &PendingRestore,
    progress: &mut (dyn FnMut(u64, u64) + Send),
) -> Result<(), RestoreError> {
    let dir = DataDir::open(&new.data_dir).map_err(RestoreError::DataDir)?;
    let blobs = LocalBlobs::open(new.data_dir.join("blobs")).map_err(RestoreError::Blobs)?;
    let members = contents.manifest.members.iter().zip(&contents.offsets);
    let members = members.filter_map(|(m, offset)| Some((m.digest()?, m, *offset)));
    let total: u64 = contents.manifest.members.iter().map(|m| m.bytes).sum();
    let mut done = 0;
    for (digest, member, offset) in members {
        let content = content(file, digest, member, offset).await?;
        let put = blobs.put_stream(digest, content).await;
        put.map_err(RestoreError::Blobs)?;
        done += member.bytes;
        progress(done, total);
    }
    pending.save(&new.data_dir)?;
    dir.claim(&DataDirOwner {
        cluster_id: pending.cluster_id.clone(),
        role: "controller".to_owned(),
        node: new.node_id.to_string(),
    })
    .map_err(RestoreError::DataDir)
}

async fn read_metadata(file: &Path, contents: &BackupContents) -> Result<Vec<u8>, RestoreError> {
    let (Some(member), Some(offset)) =
        (contents.manifest.members.first(), contents.offsets.first())
    else {
        let none = VerifyError::Inconsistent("it has no metadata".to_owned());
        return Err(RestoreError::Verify(none));
    };
    let mut file = open_at(file, *offset).await?.take(member.bytes);
    let mut bytes = Vec::new();
    let read = file.read_to_end(&mut bytes).await;
    read.map_err(|error| RestoreError::Verify(VerifyError::Io(error)))?;
    Ok(bytes)
}

async fn open_at(path: &Path, offset: u64) -> Result<tokio::fs::File, RestoreError> {
    let opened = async {
        let mut file = tokio::fs::File::open(path).await?;
        file.seek(SeekFrom::Start(offset)).await?;
        Ok(file)
    };
    opened
        .await
        .map_err(|error| RestoreError::Verify(VerifyError::Io(error)))
}

/// Streams a blob out of the backup file. The blob store verifies its digest again when storing it.
async fn content(
    file: &Path,
    digest: Digest,
    member: &Member,
    offset: u64,
) -> Result<BlobStream, RestoreError> {
    let file = open_at(file, offset).await?.take(member.bytes);
    Ok(stream::try_unfold(file, move |mut file| async move {
        let mut piece = bytes::BytesMut::with_capacity(CHUNK_BYTES);
        let read = file.read_buf(&mut piece).await;
        let read = read.map_err(|error| BlobError::Io {
            action: "read",
            digest,
            source: error.into(),
        })?;
        Ok((read > 0).then(|| (piece.freeze(), file)))
    })
    .boxed())
}

fn is_vacant(dir: &Path) -> io::Result<bool> {
    match fs::read_dir(dir) {
        Ok(mut entries) => Ok(entries.next().is_none()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(true),
        Err(error) => Err(error),
    }
}

/// Removes the contents of the directory. It was empty before, so everything in it is from this
/// restore.
fn clear(dir: &Path, existed: bool) {
    let removed =
        fs::remove_dir_all(dir).and_then(|()| if existed { fs::create_dir(dir) } else { Ok(()) });
    if let Err(error) = removed {
        tracing::warn!(dir = %dir.display(), %error, "the files of a failed restore cannot be removed");
    }
}

pub(super) fn failed(path: &Path) -> impl FnOnce(io::Error) -> RestoreError {
    let path = path.to_owned();
    move |source| RestoreError::Io { path, source }
}
