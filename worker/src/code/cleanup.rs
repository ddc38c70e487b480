//! Removal of unused files: evicted trees, and temporary files left by an earlier process.

use std::path::{Path, PathBuf};
use std::{fs, io};

use tracing::warn;

/// Removes directory trees. Each pair is a tree's path and a temporary path. The tree is first
/// renamed to the temporary path, so that a restart after a crash cannot mistake a partly removed
/// tree for a complete one.
pub(super) fn remove_all(trees: &[(PathBuf, PathBuf)]) {
    for (tree, grave) in trees {
        let removed = fs::rename(tree, grave).and_then(|()| fs::remove_dir_all(grave));
        if let Err(error) = removed {
            warn!(path = ?tree, %error, "evicted code cannot be removed");
        }
    }
}

/// Removes a file or a tree.
pub(super) fn remove(path: &Path) -> io::Result<()> {
    fs::remove_file(path).or_else(|_| fs::remove_dir_all(path))
}

/// Creates the staging directory, or empties it with `remove`. Files that cannot be removed stay,
/// for example on a damaged disk. Returns the first number from which new file names cannot collide
/// with those leftovers.
pub(super) fn clear(building: &Path, remove: fn(&Path) -> io::Result<()>) -> io::Result<u64> {
    fs::create_dir_all(building)?;
    let mut next = 0;
    for entry in fs::read_dir(building)? {
        let path = entry?.path();
        if let Err(error) = remove(&path) {
            warn!(?path, %error, "the remaining files of evicted code cannot be removed; they are ignored");
            let name = path.file_stem().and_then(|name| name.to_str());
            let number: Option<u64> = name.and_then(|name| name.parse().ok());
            next = next.max(number.map_or(0, |number| number.saturating_add(1)));
        }
    }
    Ok(next)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_a_tree_that_cannot_be_removed_is_not_reused() {
        let dir = tempfile::tempdir().unwrap();
        let building = dir.path().join("making");
        assert_eq!(clear(&building, remove).unwrap(), 0);
        for tree in ["3", "7.new", "12"] {
            fs::create_dir_all(building.join(tree).join("in")).unwrap();
        }
        fs::write(building.join("12.zip"), "").unwrap();
        let next = clear(&building, |path| {
            if path.ends_with("7.new") {
                return Err(io::Error::from_raw_os_error(libc::EIO));
            }
            remove(path)
        });
        assert_eq!(next.unwrap(), 8);
        let left = fs::read_dir(&building).unwrap();
        let left: Vec<_> = left.map(|entry| entry.unwrap().file_name()).collect();
        assert_eq!(left, ["7.new"]);
    }
}
