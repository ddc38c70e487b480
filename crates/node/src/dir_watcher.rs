//! Waits for changes in a directory, with inotify.

use std::io;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::time::Duration;

use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// A watcher of the entries of one directory on a local disk. It polls while the directory is
/// missing, or if the user has no inotify instance left.
#[derive(Debug)]
pub struct DirWatcher {
    dir: PathBuf,
    poll_interval: Duration,
    inotify: Option<AsyncFd<OwnedFd>>,
    /// The watch descriptor, which changes if the directory is replaced.
    watch: Option<i32>,
}

impl DirWatcher {
    /// Creates a watcher. It must be called inside a tokio runtime.
    #[expect(
        deprecated,
        reason = "sound for an `OwnedFd`; its replacement is not safe Rust"
    )]
    // Harmless: without inotify, the directory is polled.
    pub fn new(dir: PathBuf, poll_interval: Duration) -> Self {
        let fd = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK).ok();
        Self {
            dir,
            poll_interval,
            inotify: fd.and_then(|fd| AsyncFd::with_interest(fd, Interest::READABLE).ok()),
            watch: None,
        }
    }

    /// Returns when an entry may have changed since the previous call returned.
    pub async fn changed(&mut self) {
        if self.next_events().await.is_err() {
            tokio::time::sleep(self.poll_interval).await;
        }
    }

    async fn next_events(&mut self) -> io::Result<()> {
        let fd = self.inotify.as_ref().ok_or(io::ErrorKind::Unsupported)?;
        let writes = WatchFlags::CREATE | WatchFlags::MODIFY | WatchFlags::DELETE;
        let moves = WatchFlags::MOVED_FROM | WatchFlags::MOVED_TO | WatchFlags::MOVE_SELF;
        let watch = inotify::add_watch(fd.get_ref(), self.dir.as_path(), writes | moves)?;
        if self.watch.replace(watch) == Some(watch) {
            let read = |fd: &OwnedFd| Ok(rustix::io::read(fd, &mut [0_u8; 4096])?);
            fd.async_io(Interest::READABLE, read).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    #[tokio::test]
    async fn a_watcher_wakes_only_for_changes_once_its_directory_exists() {
        let (short, long) = (Duration::from_millis(50), Duration::from_secs(20));
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join("later");
        let mut watcher = DirWatcher::new(dir.clone(), Duration::from_millis(1));
        timeout(long, watcher.changed()).await.unwrap();
        std::fs::create_dir(&dir).unwrap();
        timeout(long, watcher.changed()).await.unwrap();
        timeout(short, watcher.changed()).await.unwrap_err();
        std::fs::write(dir.join("file"), "text").unwrap();
        timeout(long, watcher.changed()).await.unwrap();
        timeout(short, watcher.changed()).await.unwrap_err();
    }
}
