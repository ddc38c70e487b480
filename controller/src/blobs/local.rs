//! Stores blobs as files on this controller, at `<dir>/ab/cdef…` by their hexadecimal digest. A
//! file appears atomically. It is moved to a quarantine directory when it no longer matches its
//! digest or the disk cannot read it.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use hearth_node::disk::write_within_budget;
use parking_lot::Mutex;

use super::read::{DigestCheck, checked};
use super::{BlobError, BlobInfo, BlobStore, BlobStream, CHUNK_BYTES, Digest};

/// The directory of unfinished files; it is emptied on open.
const TEMPORARY: &str = "tmp";
/// The directory of corrupted files. They stay there until an operator inspects them.
const QUARANTINE: &str = "quarantine";

/// A directory of blobs. Clones share it.
#[derive(Debug, Clone)]
pub struct LocalBlobs {
    dir: Arc<PathBuf>,
    /// A counter that gives each unfinished file a unique name. That is sufficient because only one
    /// process uses the directory.
    next: Arc<AtomicU64>,
    /// Serializes three operations on a blob's file: renaming it into place, refreshing its
    /// modification time, and deleting it because of its age.
    naming: Arc<Mutex<()>>,
}

impl LocalBlobs {
    /// Opens or creates the directory, and removes the remains of interrupted writes. Blocks.
    pub fn open(dir: impl Into<PathBuf>) -> Result<Self, BlobError> {
        let dir = dir.into();
        let prepare = || {
            let temporary = dir.join(TEMPORARY);
            fs::create_dir_all(&temporary)?;
            fs::create_dir_all(dir.join(QUARANTINE))?;
            for item in fs::read_dir(&temporary)? {
                fs::remove_file(item?.path())?;
            }
            sync_dir(&dir)
        };
        prepare().map_err(store_failed("open"))?;
        Ok(Self {
            dir: Arc::new(dir),
            next: Arc::default(),
            naming: Arc::default(),
        })
    }

    fn path(&self, digest: Digest) -> PathBuf {
        let hex = digest.to_string();
        self.dir.join(&hex[..2]).join(&hex[2..])
    }

    fn temporary(&self, digest: Digest) -> PathBuf {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        self.dir.join(TEMPORARY).join(format!("{digest}.{number}"))
    }

    /// Writes, checks and syncs a new file, then renames it into place.
    async fn write(&self, expected: Digest, mut content: BlobStream) -> Result<(), BlobError> {
        let path = self.temporary(expected);
        let mut unfinished = PartialFile::create(path, expected).await?;
        let mut check = DigestCheck::default();
        while let Some(chunk) = content.try_next().await? {
            check.add(&chunk)?;
            unfinished.write(chunk).await?;
        }
        let actual = check.digest();
        if actual != expected {
            return Err(BlobError::Mismatch { expected, actual });
        }
        let naming = Arc::clone(&self.naming);
        unfinished.finish(self.path(expected), naming).await
    }

    /// Returns the next chunk, or `None` at the end. Blocks.
    fn read(&self, digest: Digest, file: &mut File) -> io::Result<Option<Bytes>> {
        let mut chunk = Vec::with_capacity(CHUNK_BYTES);
        let piece = u64::try_from(CHUNK_BYTES).unwrap_or(u64::MAX);
        let read = Read::take(file, piece).read_to_end(&mut chunk);
        let read = read.inspect_err(|error| {
            if error.raw_os_error() == Some(nix::libc::EIO) {
                self.quarantine(digest);
            }
        })?;
        Ok((read > 0).then(|| Bytes::from(chunk)))
    }

    fn quarantine(&self, digest: Digest) {
        let aside = self.dir.join(QUARANTINE).join(digest.to_string());
        tracing::error!(%digest, "a blob is corrupted; it is moved aside");
        if let Err(error) = fs::rename(self.path(digest), aside) {
            tracing::error!(%digest, %error, "a corrupted blob cannot be moved aside");
        }
    }

    fn list_blocking(&self) -> io::Result<Vec<BlobInfo>> {
        let mut found = Vec::new();
        for item in fs::read_dir(&*self.dir)? {
            let item = item?;
            let prefix = item.file_name().to_string_lossy().into_owned();
            if prefix.len() != 2 || !item.file_type()?.is_dir() {
                continue;
            }
            for item in fs::read_dir(item.path())? {
                let item = item?;
                let name = format!("{prefix}{}", item.file_name().to_string_lossy());
                // Skip a file that was deleted after the directory was read.
                let meta = match item.metadata() {
                    Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                    meta => meta?,
                };
                // Harmless: a file with another name is not a blob.
                if let Ok(digest) = name.parse() {
                    found.push(BlobInfo {
                        digest,
                        length: meta.len(),
                        modified: meta.modified()?,
                    });
                }
            }
        }
        found.sort_unstable_by_key(|info| info.digest);
        Ok(found)
    }
}

/// A temporary file for a blob that is being written. Dropping it deletes the file, unless it has
/// been renamed into place.
struct PartialFile {
    file: Option<File>,
    path: PathBuf,
    digest: Digest,
}

impl PartialFile {
    async fn create(path: PathBuf, digest: Digest) -> Result<Self, BlobError> {
        blocking(digest, "create", move || {
            let file = File::create_new(&path)?;
            Ok(Self {
                file: Some(file),
                path,
                digest,
            })
        })
        .await
    }

    /// Writes a chunk, unless that would use the disk's reserve.
    async fn write(&mut self, chunk: Bytes) -> Result<(), BlobError> {
        let Some(file) = self.file.take() else {
            let error = io::Error::other("an earlier write failed");
            return Err(io_failed(self.digest, "write")(error));
        };
        let written = blocking(self.digest, "write", move || {
            write_within_budget(&file, &chunk)?;
            Ok(file)
        });
        self.file = Some(written.await?);
        Ok(())
    }

    async fn finish(mut self, path: PathBuf, naming: Arc<Mutex<()>>) -> Result<(), BlobError> {
        let Some(file) = self.file.take() else {
            let error = io::Error::other("an earlier write failed");
            return Err(io_failed(self.digest, "write")(error));
        };
        let digest = self.digest;
        blocking(digest, "write", move || {
            file.sync_all()?;
            let parent = path.parent().unwrap_or_else(|| Path::new("."));
            if !parent.is_dir() {
                fs::create_dir_all(parent)?;
                sync_dir(parent.parent().unwrap_or_else(|| Path::new(".")))?;
            }
            let _naming = naming.lock();
            fs::rename(&self.path, &path)?;
            sync_dir(parent)
        })
        .await
    }
}

impl Drop for PartialFile {
    fn drop(&mut self) {
        // Harmless: a finished file has been renamed, so this path no longer exists.
        drop(fs::remove_file(&self.path));
    }
}

fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

fn store_failed(action: &'static str) -> impl FnOnce(io::Error) -> BlobError {
    move |source| BlobError::Store {
        action,
        source: source.into(),
    }
}

pub(super) fn io_failed(
    digest: Digest,
    action: &'static str,
) -> impl FnOnce(io::Error) -> BlobError {
    move |source| match source.kind() {
        io::ErrorKind::NotFound => BlobError::NotFound(digest),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => BlobError::Full(digest),
        _ => BlobError::Io {
            action,
            digest,
            source: source.into(),
        },
    }
}

async fn blocking<T: Send + 'static>(
    digest: Digest,
    action: &'static str,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, BlobError> {
    let done = hearth_node::blocking::run(work).await;
    done.unwrap_or_else(|error| Err(io::Error::other(error)))
        .map_err(io_failed(digest, action))
}

#[async_trait]
impl BlobStore for LocalBlobs {
    async fn put_stream(&self, expected: Digest, content: BlobStream) -> Result<(), BlobError> {
        if self.exists(expected).await? {
            // Verify the existing copy by reading it. If it is corrupted, overwrite it. Otherwise
            // only refresh its modification time, which restarts its grace period for garbage
            // collection.
            let mut known = self.get_stream(expected).await?;
            while let Some(chunk) = known.next().await {
                if chunk.is_err() {
                    return self.write(expected, content).await;
                }
            }
            let (path, naming) = (self.path(expected), Arc::clone(&self.naming));
            let touched = blocking(expected, "touch", move || {
                let _naming = naming.lock();
                touch(&path)
            });
            match touched.await {
                Err(BlobError::NotFound(_)) => {}
                other => return other,
            }
        }
        self.write(expected, content).await
    }

    async fn get_stream(&self, digest: Digest) -> Result<BlobStream, BlobError> {
        let path = self.path(digest);
        let file = blocking(digest, "open", move || File::open(path)).await?;
        let store = self.clone();
        let chunks = stream::try_unfold((file, self.clone()), move |(mut file, store)| {
            blocking(digest, "read", move || {
                let chunk = store.read(digest, &mut file)?;
                Ok(chunk.map(|chunk| (chunk, (file, store))))
            })
        });
        Ok(checked(digest, chunks, move || store.quarantine(digest)))
    }

    async fn exists(&self, digest: Digest) -> Result<bool, BlobError> {
        let path = self.path(digest);
        blocking(digest, "find", move || path.try_exists()).await
    }

    async fn delete(&self, digest: Digest) -> Result<(), BlobError> {
        let path = self.path(digest);
        let deleted = blocking(digest, "delete", move || fs::remove_file(path)).await;
        match deleted {
            Ok(()) | Err(BlobError::NotFound(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    async fn delete_unchanged(&self, info: &BlobInfo) -> Result<bool, BlobError> {
        let (path, naming, listed) = (
            self.path(info.digest),
            Arc::clone(&self.naming),
            info.modified,
        );
        let deleted = blocking(info.digest, "delete", move || {
            let _naming = naming.lock();
            if fs::metadata(&path)?.modified()? > listed {
                return Ok(false);
            }
            fs::remove_file(path).map(|()| true)
        });
        match deleted.await {
            Err(BlobError::NotFound(_)) => Ok(true),
            other => other,
        }
    }

    async fn list(&self) -> Result<Vec<BlobInfo>, BlobError> {
        let store = self.clone();
        let listed = hearth_node::blocking::run(move || store.list_blocking()).await;
        listed
            .unwrap_or_else(|error| Err(io::Error::other(error)))
            .map_err(store_failed("list"))
    }
}

/// Refreshes a file's modification time. Its content does not change.
fn touch(path: &Path) -> io::Result<()> {
    #[expect(
        clippy::disallowed_methods,
        reason = "a file's time is the system's, as for a file just written"
    )]
    let now = std::time::SystemTime::now();
    File::open(path)?.set_modified(now)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_file_that_the_disk_cannot_read_is_put_aside() {
        let dir = tempfile::tempdir().unwrap();
        let store = LocalBlobs::open(dir.path()).unwrap();
        let digest = Digest::of(b"code");
        let path = store.path(digest);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        // Simulates a bad sector: address 0 is never mapped, so reading the start of
        // `/proc/self/mem` fails with an I/O error.
        std::os::unix::fs::symlink("/proc/self/mem", path).unwrap();
        assert!(store.exists(digest).await.unwrap());
        let read = store.get(digest).await;
        assert!(matches!(read, Err(BlobError::Io { .. })), "{read:?}");
        assert!(!store.exists(digest).await.unwrap());
    }
}
