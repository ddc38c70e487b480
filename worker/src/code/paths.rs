//! A set of an untrusted archive's paths, whose memory use does not depend on their length.

use std::collections::HashSet;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use hearth_core::ids::Digest;

/// A set of normalized paths, which have no `.`, `..` or doubled slashes. It stores the full digest
/// of each path rather than a short hash, because a collision could let an entry escape from the
/// tree.
#[derive(Debug, Default)]
pub(crate) struct PathSet(HashSet<Digest>);

fn digest(path: &Path) -> Digest {
    Digest::of(path.as_os_str().as_bytes())
}

impl PathSet {
    pub(crate) fn contains(&self, path: &Path) -> bool {
        self.0.contains(&digest(path))
    }

    /// Adds a path.
    pub(crate) fn insert(&mut self, path: &Path) {
        self.0.insert(digest(path));
    }

    /// Returns the number of paths.
    pub(crate) fn count(&self) -> usize {
        self.0.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_paths_are_distinguished_without_more_memory() {
        let above = "long/".repeat(100);
        let path = |number: usize| format!("{above}{number}");
        let mut paths = PathSet::default();
        for number in 0..100 {
            paths.insert(Path::new(&path(number)));
        }
        assert_eq!(paths.count(), 100);
        assert!(paths.contains(Path::new(&path(99))) && !paths.contains(Path::new(&path(100))));
        let kept: usize = paths.0.iter().map(|kept| size_of_val(&kept.0)).sum();
        assert_eq!(kept, 100 * 32);
    }
}
