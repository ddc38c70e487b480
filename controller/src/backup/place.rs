//! A folder of scheduled backups: a directory, or a prefix in an S3 bucket.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::{fs, io};

use bytes::Bytes;
use hearth_node::blocking;
use hearth_node::data_dir::{remove_path, sync_parent, write_atomic};
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt as _};

use super::source::{BackupSource, store_error};

/// A folder with files that are written once. It exists from its first file on.
#[derive(Clone, Debug, derive_more::Display)]
pub(crate) enum BackupPlace {
    /// Each controller has its own, so that a lost machine does not take all backups with it.
    #[display("{}", _0.display())]
    Directory(PathBuf),
    /// All controllers share it, and the leader writes to it.
    #[display("s3://{bucket}/{prefix}")]
    Bucket {
        store: Arc<dyn ObjectStore>,
        bucket: String,
        prefix: Path,
    },
}

async fn on_thread<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    blocking::run(work).await.map_err(io::Error::other)?
}

fn list_directory(path: &std::path::Path) -> io::Result<BTreeMap<String, u64>> {
    let mut files = BTreeMap::new();
    if path.try_exists()? {
        for entry in fs::read_dir(path)? {
            let entry = entry?;
            match entry.metadata() {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                metadata => {
                    files.insert(
                        entry.file_name().to_string_lossy().into_owned(),
                        metadata?.len(),
                    );
                }
            }
        }
    }
    Ok(files)
}

impl BackupPlace {
    /// Returns the folder that a backup is in.
    pub(super) fn of(source: &BackupSource) -> io::Result<Self> {
        Ok(match source {
            BackupSource::File(path) => {
                let mut directory = path.canonicalize()?;
                directory.pop();
                Self::Directory(directory)
            }
            BackupSource::Object { store, bucket, key } => Self::Bucket {
                store: Arc::clone(store),
                bucket: bucket.clone(),
                prefix: key.parent().unwrap_or_default(),
            },
        })
    }

    pub(super) fn subfolder(&self, name: &str) -> Self {
        match self.source(name) {
            BackupSource::File(path) => Self::Directory(path),
            BackupSource::Object { store, bucket, key } => Self::Bucket {
                store,
                bucket,
                prefix: key,
            },
        }
    }

    pub(super) fn source(&self, name: &str) -> BackupSource {
        match self {
            Self::Directory(path) => BackupSource::File(path.join(name)),
            Self::Bucket {
                store,
                bucket,
                prefix,
            } => BackupSource::Object {
                store: Arc::clone(store),
                bucket: bucket.clone(),
                key: prefix.clone().join(name),
            },
        }
    }

    /// Returns the name and the bytes of each file.
    pub(super) async fn list(&self) -> io::Result<BTreeMap<String, u64>> {
        match self.clone() {
            Self::Directory(path) => on_thread(move || list_directory(&path)).await,
            Self::Bucket { store, prefix, .. } => {
                let listed = store.list_with_delimiter(Some(&prefix)).await;
                let objects = listed.map_err(store_error)?.objects.into_iter();
                let files =
                    objects.filter_map(|one| Some((one.location.filename()?.to_owned(), one.size)));
                Ok(files.collect())
            }
        }
    }

    /// Returns the content of a file, or `None` if it is missing or on a bad sector.
    pub(super) async fn get(&self, name: &str) -> io::Result<Option<Bytes>> {
        match self.source(name) {
            BackupSource::File(path) => match tokio::fs::read(path).await {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
                Err(error) if error.raw_os_error() == Some(nix::libc::EIO) => Ok(None),
                content => Ok(Some(content?.into())),
            },
            BackupSource::Object { store, key, .. } => match store.get(&key).await {
                Err(object_store::Error::NotFound { .. }) => Ok(None),
                found => {
                    let content = found.map_err(store_error)?.bytes().await;
                    content.map(Some).map_err(store_error)
                }
            },
        }
    }

    /// Writes a file durably. It is never visible in part.
    pub(super) async fn put(&self, name: &str, content: Bytes) -> io::Result<()> {
        match self.source(name) {
            BackupSource::File(path) => {
                let write = move || {
                    if let Some(parent) = path.parent().filter(|parent| !parent.exists()) {
                        fs::create_dir_all(parent)?;
                        sync_parent(parent)?;
                    }
                    write_atomic(&path, &content, 0o600)
                };
                on_thread(write).await
            }
            BackupSource::Object { store, key, .. } => store
                .put(&key, content.into())
                .await
                .map(drop)
                .map_err(store_error),
        }
    }

    /// Deletes a file, if it exists.
    pub(super) async fn delete(&self, name: &str) -> io::Result<()> {
        match self.source(name) {
            BackupSource::File(path) => on_thread(move || remove_path(&path)).await,
            BackupSource::Object { store, key, .. } => match store.delete(&key).await {
                Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
                Err(error) => Err(store_error(error)),
            },
        }
    }
}
