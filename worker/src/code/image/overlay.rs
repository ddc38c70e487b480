//! Merges one layer over the layers below it, by hard links (OCI image specification, "Applying
//! Changesets"). Whiteouts remove files of the layers below, never of their own layer, so they are
//! applied first.
//!
//! Layers are never changed, and no entry in them leads outside, because [`super::layer`] created
//! them. This module follows no link.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use hearth_node::data_dir::remove_path;

/// The whiteout prefix. A file with this prefix removes the entry named by the rest of its name.
pub(super) const WHITEOUT: &str = ".wh.";
/// The name of an opaque whiteout, which removes the directory's content from the layers below.
pub(super) const OPAQUE: &str = ".wh..wh..opq";

/// The meaning of a name in a layer.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum EntryKind<'a> {
    /// An entry of the image.
    Plain,
    /// An opaque whiteout: it removes everything that lower layers have in this directory.
    Opaque,
    /// A whiteout: it removes the entry with this name from the lower layers.
    Whiteout(&'a OsStr),
    /// A metadata file of an obsolete storage driver, which is skipped.
    Ignored,
    /// A whiteout with an empty name, or for the directory itself or its parent.
    Bad,
}

/// Returns the meaning of a name.
pub(super) fn entry_kind(name: &OsStr) -> EntryKind<'_> {
    let Some(taken) = name.as_bytes().strip_prefix(WHITEOUT.as_bytes()) else {
        return EntryKind::Plain;
    };
    match taken {
        _ if name == OPAQUE => EntryKind::Opaque,
        _ if taken.starts_with(WHITEOUT.as_bytes()) => EntryKind::Ignored,
        b"" | b"." | b".." => EntryKind::Bad,
        _ => EntryKind::Whiteout(OsStr::from_bytes(taken)),
    }
}

/// Merges the layer `from` over the directory `to`.
pub(super) fn apply_layer(from: &Path, to: &Path) -> io::Result<()> {
    LayerMerger::new(hard_link).lay_over(from, to)
}

fn hard_link(from: &Path, to: &Path) -> io::Result<()> {
    fs::hard_link(from, to)
}

/// The state of merging one layer into the tree.
struct LayerMerger {
    link: fn(&Path, &Path) -> io::Result<()>,
    /// The copies of files that have reached the hard link limit, by the original's inode. The
    /// copies stay valid during the merge, because a layer never removes its own files.
    copies: HashMap<u64, PathBuf>,
}

impl LayerMerger {
    fn new(link: fn(&Path, &Path) -> io::Result<()>) -> Self {
        Self {
            link,
            copies: HashMap::new(),
        }
    }

    fn lay_over(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        let entries = fs::read_dir(from)?.collect::<io::Result<Vec<_>>>()?;
        if entries.iter().any(|entry| entry.file_name() == OPAQUE) {
            for entry in fs::read_dir(to)? {
                remove_path(&entry?.path())?;
            }
        }
        for entry in &entries {
            if let EntryKind::Whiteout(name) = entry_kind(&entry.file_name()) {
                remove_path(&to.join(name))?;
            }
        }
        for entry in &entries {
            if entry_kind(&entry.file_name()) == EntryKind::Plain {
                self.put(entry, &to.join(entry.file_name()))?;
            }
        }
        Ok(())
    }

    fn put(&mut self, entry: &fs::DirEntry, target: &Path) -> io::Result<()> {
        let kind = entry.file_type()?;
        if kind.is_dir() {
            let is_there = fs::symlink_metadata(target).is_ok_and(|meta| meta.is_dir());
            if !is_there {
                remove_path(target)?;
                fs::create_dir(target)?;
            }
            fs::set_permissions(target, entry.metadata()?.permissions())?;
            return self.lay_over(&entry.path(), target);
        }
        remove_path(target)?;
        if kind.is_symlink() {
            return std::os::unix::fs::symlink(fs::read_link(entry.path())?, target);
        }
        self.put_file(&entry.path(), target)
    }

    /// Puts a file into the tree. A file can have a limited number of hard links (65,000 on ext4),
    /// and one layer may use all of them. The hard links beyond that limit share one copy.
    fn put_file(&mut self, from: &Path, target: &Path) -> io::Result<()> {
        if self.try_link(from, target)? {
            return Ok(());
        }
        let meta = fs::symlink_metadata(from)?;
        if let Some(copy) = self.copies.get(&meta.ino())
            && self.try_link(copy, target)?
        {
            return Ok(());
        }
        fs::copy(from, target)?;
        // Preserve the modification time, because Python discards compiled byte code when its
        // source's time has changed.
        File::open(target)?.set_modified(meta.modified()?)?;
        self.copies.insert(meta.ino(), target.to_owned());
        Ok(())
    }

    /// Adds a hard link to a file. Returns whether that was possible.
    fn try_link(&self, from: &Path, target: &Path) -> io::Result<bool> {
        match (self.link)(from, target) {
            Ok(()) => Ok(true),
            Err(error) if error.raw_os_error() == Some(libc::EMLINK) => Ok(false),
            Err(error) => Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};
    use std::os::unix::fs::symlink;

    use super::*;
    use crate::test_support::tree;

    fn files(root: &Path, below: &str, found: &mut BTreeMap<String, String>) {
        for entry in fs::read_dir(root.join(below)).unwrap() {
            let entry = entry.unwrap();
            let path = format!("{below}{}", entry.file_name().to_str().unwrap());
            if entry.file_type().unwrap().is_dir() {
                files(root, &format!("{path}/"), found);
            } else {
                found.insert(path, fs::read_to_string(entry.path()).unwrap());
            }
        }
    }

    #[test]
    fn whiteouts_take_away_what_is_below_and_never_what_is_beside_them() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        let below = tree(
            dir,
            "below",
            &[
                ("a/x", "1"),
                ("a/y", "1"),
                ("b/deep/z", "1"),
                ("c", "1"),
                ("d/k", "1"),
            ],
        );
        let middle = tree(
            dir,
            "middle",
            &[
                ("a/.wh.x", ""),
                (".wh.b", ""),
                ("d/.wh..wh..opq", ""),
                ("d/new", "2"),
                (".wh..wh.plnk", ""),
                ("a/.wh.none", ""),
            ],
        );
        let top = tree(
            dir,
            "top",
            &[("b/w", "3"), (".wh.c", ""), ("c/in", "3"), ("a/y", "3")],
        );
        let root = tree(dir, "root", &[]);
        for layer in [&below, &middle, &top] {
            apply_layer(layer, &root).unwrap();
        }
        let mut found = BTreeMap::new();
        files(&root, "", &mut found);
        let expected = [("a/y", "3"), ("b/w", "3"), ("c/in", "3"), ("d/new", "2")];
        assert_eq!(
            found,
            expected.map(|(k, v)| (k.to_owned(), v.to_owned())).into()
        );
        assert_eq!(
            fs::read_to_string(below.join("a/y")).unwrap(),
            "1",
            "layers are never changed"
        );
        let inode = |path: &Path| fs::metadata(path).unwrap().ino();
        assert_eq!(
            inode(&top.join("a/y")),
            inode(&root.join("a/y")),
            "a file is on disk once"
        );
    }

    /// Links a file like a file system that allows only five hard links.
    fn link_up_to_five(from: &Path, to: &Path) -> io::Result<()> {
        if fs::metadata(from)?.nlink() >= 5 {
            return Err(io::Error::from_raw_os_error(libc::EMLINK));
        }
        fs::hard_link(from, to)
    }

    #[test]
    fn names_beyond_what_a_file_can_have_share_one_copy() {
        let dir = tempfile::tempdir().unwrap();
        let layer = tree(dir.path(), "layer", &[("0", "x"), ("d/other", "y")]);
        for name in ["1", "2", "d/3"] {
            fs::hard_link(layer.join("0"), layer.join(name)).unwrap();
        }
        let root = tree(dir.path(), "root", &[]);
        LayerMerger::new(link_up_to_five)
            .lay_over(&layer, &root)
            .unwrap();
        let names = ["0", "1", "2", "d/3"].map(|name| root.join(name));
        let inodes: BTreeSet<u64> = names
            .iter()
            .map(|name| fs::metadata(name).unwrap().ino())
            .collect();
        assert_eq!(inodes.len(), 2, "the layer's, and a copy");
        let modified = |path: &Path| fs::metadata(path).unwrap().modified().unwrap();
        for name in &names {
            assert_eq!(fs::read_to_string(name).unwrap(), "x");
            assert_eq!(modified(name), modified(&layer.join("0")));
        }
        assert_eq!(fs::read_to_string(root.join("d/other")).unwrap(), "y");
    }

    #[test]
    fn nothing_is_written_or_taken_away_through_a_link() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        let outside = tree(dir, "outside", &[("kept", "safe")]);
        let below = tree(dir, "below", &[]);
        symlink(&outside, below.join("link")).unwrap();
        symlink(&outside, below.join("gone")).unwrap();
        let top = tree(
            dir,
            "top",
            &[
                ("link/kept", "bad"),
                ("link/.wh.kept", ""),
                (".wh.gone", ""),
            ],
        );
        let root = tree(dir, "root", &[]);
        for layer in [&below, &top] {
            apply_layer(layer, &root).unwrap();
        }
        assert_eq!(fs::read_to_string(outside.join("kept")).unwrap(), "safe");
        assert!(
            !root.join("gone").exists()
                && !fs::symlink_metadata(root.join("link"))
                    .unwrap()
                    .is_symlink()
        );
    }

    #[test]
    fn names_of_whiteouts_never_lead_out_of_their_directory() {
        let of = |name: &'static str| entry_kind(OsStr::new(name));
        for bad in [".wh.", ".wh..", ".wh..."] {
            assert_eq!(of(bad), EntryKind::Bad, "{bad}");
        }
        assert_eq!(of(".wh...."), EntryKind::Whiteout(OsStr::new("...")));
        assert_eq!(of(OPAQUE), EntryKind::Opaque);
        assert_eq!(of(".wh..wh.aufs"), EntryKind::Ignored);
        assert_eq!(
            (of(".whx"), of("wh.x")),
            (EntryKind::Plain, EntryKind::Plain)
        );
    }
}
