//! A file that only occupies space. A deletion must write to a database's log before it frees
//! anything, so a part of the file is released when the file system is full.

use std::fs::{File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use rustix::fs::{FallocateFlags, fallocate, statvfs};
use tracing::warn;

/// The free bytes that a deletion gets. The ballast is released in such steps, because whatever
/// filled the file system may take the released bytes too.
const STEP_BYTES: u64 = 2 << 20;
pub(super) const BYTES: u64 = 4 * STEP_BYTES;

#[derive(Debug)]
pub(super) struct Ballast {
    dir: PathBuf,
    /// Held while the size changes.
    resizing: Mutex<()>,
}

impl Ballast {
    pub(super) fn new(dir: &Path) -> Self {
        Self {
            dir: dir.to_owned(),
            resizing: Mutex::default(),
        }
    }

    fn resize(&self, change: impl FnOnce(&File, u64) -> io::Result<()>) {
        let _resizing = self.resizing.lock();
        let file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(false)
            .open(self.dir.join("storage.ballast"));
        if let Err(error) = file.and_then(|file| change(&file, file.metadata()?.len())) {
            warn!(%error, "the storage's ballast file cannot be resized");
        }
    }

    /// Returns the bytes that the file system lacks for a deletion.
    fn missing(&self) -> u64 {
        statvfs(&self.dir).map_or(0, |found| {
            STEP_BYTES.saturating_sub(found.f_bavail.saturating_mul(found.f_frsize))
        })
    }

    pub(super) fn release(&self) {
        if self.missing() > 0 {
            self.resize(|file, size| file.set_len(size.saturating_sub(self.missing())));
        }
    }

    pub(super) fn refill(&self) {
        self.resize(|file, size| {
            if size < BYTES {
                fallocate(file, FallocateFlags::empty(), 0, BYTES)?;
            }
            Ok(())
        });
    }
}
