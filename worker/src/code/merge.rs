//! The layers of a function as one tree. Later layers are merged over earlier ones by hard links.
//! So a file is on the disk and in the page cache only once, for all functions with its layer.
//!
//! Every tree belongs to the cache and was unpacked by its rules. Even so, symbolic links are not
//! followed.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use hearth_core::function::CodeRef;
use hearth_core::ids::Digest;
use sha2::Digest as _;

/// Returns the cache key for the merged tree of several layers. It is a hash of their digests in
/// order. Archives are keyed by another hash function, so no upload has this key.
pub(crate) fn merged_digest(layers: &[CodeRef]) -> Digest {
    let mut hash = sha2::Sha512_256::new_with_prefix(b"hearth layers\n");
    for layer in layers {
        hash.update(layer.digest.0);
    }
    Digest(hash.finalize().into())
}

/// Merges the trees into the empty directory `target`, one over the other.
pub(crate) fn merge(trees: &[PathBuf], target: &Path) -> io::Result<()> {
    // The function runs as another user, so the mode must not depend on the umask.
    fs::set_permissions(target, fs::Permissions::from_mode(0o755))?;
    trees.iter().try_for_each(|tree| lay_over(tree, target))
}

/// The directory of Python's byte code. Python does not check byte code that the worker generated
/// against its source, so stale files must be removed when a layer replaces a source.
const BYTE_CODE_DIR: &str = "__pycache__";

/// Removes from `to` the byte code of every module that has a new source in `from`.
fn drop_stale_byte_code(from: &Path, to: &Path) -> io::Result<()> {
    let cache = to.join(BYTE_CODE_DIR);
    if !fs::symlink_metadata(&cache).is_ok_and(|meta| meta.is_dir()) {
        return Ok(());
    }
    for entry in fs::read_dir(&cache)? {
        let entry = entry?;
        let name = entry.file_name();
        let module = name.to_str().and_then(|name| name.split('.').next());
        let is_covered = module
            .is_some_and(|module| fs::symlink_metadata(from.join(format!("{module}.py"))).is_ok());
        if is_covered && !entry.file_type()?.is_dir() {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

fn lay_over(from: &Path, to: &Path) -> io::Result<()> {
    drop_stale_byte_code(from, to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let (kind, target) = (entry.file_type()?, to.join(entry.file_name()));
        let there = match fs::symlink_metadata(&target) {
            Ok(meta) => Some(meta),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(error),
        };
        let is_directory = there.as_ref().map(fs::Metadata::is_dir);
        match (kind.is_dir(), is_directory) {
            (_, None) | (true, Some(true)) => {}
            (false, Some(true)) => fs::remove_dir_all(&target)?,
            (_, Some(false)) => fs::remove_file(&target)?,
        }
        if kind.is_dir() {
            if is_directory != Some(true) {
                fs::create_dir(&target)?;
                fs::set_permissions(&target, entry.metadata()?.permissions())?;
            }
            lay_over(&entry.path(), &target)?;
        } else if kind.is_symlink() {
            std::os::unix::fs::symlink(fs::read_link(entry.path())?, &target)?;
        } else {
            fs::hard_link(entry.path(), &target)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::tree;

    #[test]
    fn later_layers_lie_over_earlier_ones_whatever_was_there() {
        let dir = tempfile::tempdir().unwrap();
        let outside = tree(dir.path(), "outside", &[("kept", "safe")]);
        let first = tree(
            dir.path(),
            "1",
            &[("a/x", "1"), ("a/y", "1"), ("file", "1"), ("dir/in", "1")],
        );
        std::os::unix::fs::symlink(&outside, first.join("link")).unwrap();
        let second = tree(
            dir.path(),
            "2",
            &[
                ("a/x", "22"),
                ("file/now", "2"),
                ("dir", "2"),
                ("link/kept", "2"),
            ],
        );
        let target = tree(dir.path(), "target", &[]);
        merge(&[first.clone(), second], &target).unwrap();
        let read = |path: &str| fs::read_to_string(target.join(path)).unwrap();
        for (path, content) in [
            ("a/x", "22"),
            ("a/y", "1"),
            ("file/now", "2"),
            ("dir", "2"),
            ("link/kept", "2"),
        ] {
            assert_eq!(read(path), content, "{path}");
        }
        assert_eq!(fs::read_to_string(outside.join("kept")).unwrap(), "safe");
        assert_eq!(
            fs::read_to_string(first.join("a/x")).unwrap(),
            "1",
            "a layer is never changed"
        );
    }

    #[test]
    fn the_tree_is_open_to_the_functions_user_whatever_the_umask_was() {
        let dir = tempfile::tempdir().unwrap();
        let target = tree(dir.path(), "target", &[]);
        fs::set_permissions(&target, fs::Permissions::from_mode(0o700)).unwrap();
        merge(&[], &target).unwrap();
        let mode = fs::metadata(&target).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o755);
    }

    #[test]
    fn byte_code_of_a_covered_source_is_not_taken_for_its_successors() {
        let dir = tempfile::tempdir().unwrap();
        let (a, b) = ("p/__pycache__/a.c-1.pyc", "p/__pycache__/b.c-1.pyc");
        let files = [("p/a.py", "1"), (a, "1"), ("p/b.py", "1"), (b, "1")];
        let first = tree(dir.path(), "1", &files);
        let second = tree(dir.path(), "2", &[("p/a.py", "2")]);
        let third = tree(dir.path(), "3", &[("p/b.py", "3"), (b, "3")]);
        let target = tree(dir.path(), "target", &[]);
        merge(&[first.clone(), second, third], &target).unwrap();
        assert!(!target.join(a).exists() && first.join(a).exists());
        assert_eq!(fs::read_to_string(target.join(b)).unwrap(), "3");
    }

    #[test]
    fn the_order_is_part_of_the_name() {
        let layer = |byte| CodeRef {
            unpacked_bytes: 1,
            ..CodeRef::archive(Digest([byte; 32]), 1)
        };
        let (a, b) = (layer(1), layer(2));
        let ab = merged_digest(&[a.clone(), b.clone()]);
        assert_ne!(ab, merged_digest(&[b, a.clone()]));
        assert_ne!(merged_digest(std::slice::from_ref(&a)), a.digest);
    }
}
