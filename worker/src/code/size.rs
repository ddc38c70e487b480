//! The disk usage of a tree. The result is the same when the tree is created and after a restart.

use std::collections::HashMap;
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// The usual block size of a file system. Files use whole blocks. An entry without content counts
/// as one block too, because it uses an inode and a name, which are also limited.
const BLOCK_BYTES: u64 = 4_096;

/// The size of a tree, see [`TreeSize::measure`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TreeSize {
    /// The bytes in files.
    pub(crate) content: u64,
    /// The bytes on the disk, for entries of all kinds.
    pub(crate) disk: u64,
}

impl TreeSize {
    /// Returns the size of a tree. A file counts once, even if it has several hard links.
    pub(crate) fn measure(root: &Path) -> io::Result<Self> {
        SizeWalker::over(root, |found, _| found == 1)
    }

    /// Returns the size of a tree without the files that also have hard links elsewhere.
    pub(crate) fn measure_exclusive(root: &Path) -> io::Result<Self> {
        SizeWalker::over(root, |found, all| found == all)
    }
}

struct SizeWalker {
    size: TreeSize,
    /// The number of hard links found so far for each inode with several hard links.
    found: HashMap<u64, u64>,
    /// Decides whether a file is counted at the current hard link. The arguments are the number of
    /// its links found so far and its total number of links.
    counts: fn(u64, u64) -> bool,
}

impl SizeWalker {
    fn over(root: &Path, counts: fn(u64, u64) -> bool) -> io::Result<TreeSize> {
        let mut walk = Self {
            size: TreeSize {
                content: 0,
                disk: BLOCK_BYTES,
            },
            found: HashMap::new(),
            counts,
        };
        walk.add(root)?;
        Ok(walk.size)
    }

    fn add(&mut self, directory: &Path) -> io::Result<()> {
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            let meta = entry.metadata()?;
            if meta.is_dir() {
                self.size.disk += BLOCK_BYTES;
                self.add(&entry.path())?;
            } else if self.counts(&meta) {
                self.size.content += if meta.is_file() { meta.len() } else { 0 };
                self.size.disk += meta.len().div_ceil(BLOCK_BYTES).max(1) * BLOCK_BYTES;
            }
        }
        Ok(())
    }

    fn counts(&mut self, meta: &Metadata) -> bool {
        let mut found = 1;
        if meta.nlink() > 1 {
            let names = self.found.entry(meta.ino()).or_insert(0);
            *names += 1;
            found = *names;
        }
        (self.counts)(found, meta.nlink())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_entry_takes_a_block_and_a_file_counts_once() {
        let dir = tempfile::tempdir().unwrap();
        let (tree, other) = (dir.path().join("tree"), dir.path().join("other"));
        fs::create_dir_all(tree.join("directory")).unwrap();
        fs::write(tree.join("empty"), "").unwrap();
        std::os::unix::fs::symlink("nowhere", tree.join("link")).unwrap();
        fs::write(tree.join("own"), [1; 5_000]).unwrap();
        fs::hard_link(tree.join("own"), tree.join("directory/own")).unwrap();
        fs::write(&other, [1; 10_000]).unwrap();
        for name in ["shared", "directory/shared"] {
            fs::hard_link(&other, tree.join(name)).unwrap();
        }
        let size = |content, blocks| TreeSize {
            content,
            disk: blocks * BLOCK_BYTES,
        };
        assert_eq!(TreeSize::measure(&tree).unwrap(), size(15_000, 4 + 2 + 3));
        assert_eq!(
            TreeSize::measure_exclusive(&tree).unwrap(),
            size(5_000, 4 + 2)
        );
    }
}
