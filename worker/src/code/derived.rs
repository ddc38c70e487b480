//! Trees that this worker derives from packages. They are evicted like all others.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use hearth_core::ids::{AccountId, Digest};

use super::{BUILDING, CodeDir, CodeError, CodeStore, StagingArea, disk, run_in_slot};

/// The maximum number of files in a derived tree.
const FILES_MAX: usize = 16;

impl CodeStore {
    /// Returns the tree with this key, if it is cached.
    pub(crate) fn find(&self, digest: Digest) -> Option<Arc<CodeDir>> {
        self.state.lock().use_ready(digest)
    }

    /// Adds a tree without subdirectories. The paths are untrusted, and must be `/NAME`.
    pub(crate) async fn insert_files(
        self: &Arc<Self>,
        digest: Digest,
        files: Vec<(PathBuf, Vec<u8>)>,
    ) -> Result<(), CodeError> {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let building = StagingArea::new(self.dir.join(BUILDING), number);
        let this = Arc::clone(self);
        let write = move || {
            write_files(&building.tree, &files).map_err(disk(&building.tree))?;
            building.finish(&this, digest)
        };
        let account = AccountId::platform();
        run_in_slot(&self.unpacking_archives, &account, digest, write).await?;
        self.shrink(0);
        Ok(())
    }
}

fn write_files(tree: &Path, files: &[(PathBuf, Vec<u8>)]) -> io::Result<()> {
    if files.len() > FILES_MAX {
        return Err(io::ErrorKind::InvalidData.into());
    }
    fs::create_dir(tree)?;
    for (path, bytes) in files {
        let name = path
            .file_name()
            .filter(|_| path.parent() == Some(Path::new("/")));
        let file = tree.join(name.ok_or(io::ErrorKind::InvalidData)?);
        fs::write(&file, bytes)?;
        // The function runs as another user, so the modes must not depend on the umask.
        fs::set_permissions(file, Permissions::from_mode(0o644))?;
    }
    fs::set_permissions(tree, Permissions::from_mode(0o755))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_few_files_are_written_and_only_into_the_tree() {
        let is_written = |path: &str, count| {
            let dir = tempfile::tempdir().unwrap();
            write_files(
                &dir.path().join("tree"),
                &vec![(path.into(), vec![1]); count],
            )
            .is_ok()
        };
        assert!(is_written("/a", FILES_MAX) && !is_written("/a", FILES_MAX + 1));
        for path in ["/", "/..", "/../a", "/a/b", "a"] {
            assert!(!is_written(path, 1), "{path}");
        }
    }
}
