//! The disk budget of a machine (docs/internals/adr/0068).
//!
//! A part of each file system is a reserve for Raft and for deletions, and accounts' data may use
//! only the rest. All processes read the same free space from the kernel, so they share one budget
//! without knowing each other.

use std::fmt;
use std::fs::File;
use std::io::{self, Write as _};
use std::path::Path;
use std::sync::Arc;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Unit;
use rustix::fs::{StatVfs, fstatvfs, statvfs};

use crate::health::Health;
use crate::metrics::{Metrics, put};

/// The bounds of the reserve, which is a twentieth of the disk. The upper one has room for snapshots
/// of the metadata and for compactions of the message log.
const RESERVE_MIN_BYTES: u64 = 128 << 20;
const RESERVE_MAX_BYTES: u64 = 2 << 30;

/// The size and the free space of a file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    /// The size in bytes.
    pub total_bytes: u64,
    /// The bytes that a process without privileges can still write.
    pub free_bytes: u64,
}

impl DiskSpace {
    /// Measures the file system that has, or will have, `path`.
    ///
    /// # Errors
    /// The kernel's error.
    pub fn at(path: &Path) -> io::Result<Self> {
        let existing = path.ancestors().find(|path| path.exists());
        Ok(statvfs(existing.unwrap_or_else(|| Path::new(".")))?.into())
    }

    /// Returns the bytes that only Raft and deletions may use: at most an eighth of a tiny disk.
    pub fn reserve_bytes(self) -> u64 {
        let usual = (self.total_bytes / 20).clamp(RESERVE_MIN_BYTES, RESERVE_MAX_BYTES);
        usual.min(self.total_bytes / 8)
    }

    /// Returns the bytes that accounts' data may still use.
    pub fn available_bytes(self) -> u64 {
        self.free_bytes.saturating_sub(self.reserve_bytes())
    }

    /// Whether so little is available that writes of accounts fail, or soon will.
    pub fn is_exhausted(self) -> bool {
        self.available_bytes() < self.reserve_bytes() / 8
    }

    fn check_write(self, bytes: u64) -> Result<(), DiskFullError> {
        if bytes < self.available_bytes() {
            Ok(())
        } else {
            Err(DiskFullError)
        }
    }
}

impl From<StatVfs> for DiskSpace {
    fn from(stats: StatVfs) -> Self {
        // Empty files need inodes too. Some file systems have no limit, and report 0 of them.
        let lacks_inodes = stats.f_favail < stats.f_files / 100;
        let free_blocks = if lacks_inodes { 0 } else { stats.f_bavail };
        Self {
            total_bytes: stats.f_blocks.saturating_mul(stats.f_frsize),
            free_bytes: free_blocks.saturating_mul(stats.f_frsize),
        }
    }
}

/// The error for a write that would use the reserve.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "The cluster's disk is full. Delete data that is not needed, or ask the operator for space."
)]
pub struct DiskFullError;

impl From<DiskFullError> for io::Error {
    fn from(error: DiskFullError) -> Self {
        Self::new(io::ErrorKind::StorageFull, error)
    }
}

/// Writes an account's data to a file, unless that would use the reserve.
///
/// # Errors
/// [`io::ErrorKind::StorageFull`] at the reserve, or the kernel's error.
pub fn write_within_budget(mut file: &File, data: &[u8]) -> io::Result<()> {
    DiskSpace::from(fstatvfs(file)?).check_write(data.len() as u64)?;
    file.write_all(data)
}

/// The budget of the file system that has a directory.
#[derive(Clone, Debug)]
pub struct DiskBudget {
    dir: Arc<Path>,
}

impl DiskBudget {
    /// Returns the budget for a directory, which need not exist yet.
    pub fn new(dir: &Path) -> Self {
        Self { dir: dir.into() }
    }

    /// Returns the space now. A disk that cannot be measured counts as full.
    pub fn space(&self) -> DiskSpace {
        DiskSpace::at(&self.dir).unwrap_or_else(|error| {
            tracing::warn!(dir = ?self.dir, %error, "the free space cannot be measured");
            DiskSpace {
                total_bytes: u64::MAX,
                free_bytes: 0,
            }
        })
    }

    /// Checks that an account may write so many more bytes.
    ///
    /// # Errors
    /// The write would use the reserve.
    pub fn check_write(&self, bytes: u64) -> Result<(), DiskFullError> {
        self.space().check_write(bytes)
    }

    /// Shows the space in a node's metrics, and a full disk in its `/readyz`.
    pub fn register(self, metrics: &Metrics, health: &Health) {
        health.watch_disk(self.clone());
        metrics.register_collector(Box::new(self));
    }
}

impl Collector for DiskBudget {
    fn encode(&self, mut encoder: DescriptorEncoder) -> Result<(), fmt::Error> {
        let space = self.space();
        for (name, help, bytes) in [
            (
                "disk_size",
                "Size of the data directory's file system",
                space.total_bytes,
            ),
            (
                "disk_reserve",
                "Space that only Raft and deletions may use",
                space.reserve_bytes(),
            ),
            (
                "disk_available",
                "Space that accounts' data may still use",
                space.available_bytes(),
            ),
        ] {
            let gauge = ConstGauge::new(i64::try_from(bytes).unwrap_or(i64::MAX));
            put(&mut encoder, name, help, Some(&Unit::Bytes), &gauge)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reserve_grows_with_the_disk_within_bounds() {
        for (total_mib, reserve_mib) in [(96, 12), (1_024, 128), (10_240, 512), (1 << 20, 2_048)] {
            let space = DiskSpace {
                total_bytes: total_mib << 20,
                free_bytes: (reserve_mib + 1) << 20,
            };
            assert_eq!(space.reserve_bytes(), reserve_mib << 20);
            assert_eq!(space.check_write((1 << 20) - 1), Ok(()));
            assert_eq!(space.check_write(1 << 20), Err(DiskFullError));
            assert!(space.is_exhausted());
        }
    }

    #[test]
    fn a_directory_that_does_not_exist_yet_has_the_space_of_its_parent() {
        let dir = tempfile::tempdir().unwrap();
        let space = DiskBudget::new(&dir.path().join("a/b")).space();
        assert_eq!(
            space.total_bytes,
            DiskSpace::at(dir.path()).unwrap().total_bytes
        );
    }
}
