//! Keeps a copy of a developer's directory for sandboxes. They cannot use the directory itself,
//! because their user may not be allowed to read its files.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

/// The maximum number of files and directories. It catches a directory that is not a function's.
const ENTRIES_MAX: usize = 200_000;
/// Directories that are not copied.
const SKIPPED: [&str; 4] = [".git", "__pycache__", ".aws-sam", ".venv"];

#[derive(Clone, Debug, PartialEq, Eq)]
enum Entry {
    Directory,
    /// A file, with its inode, size and change time.
    File([i128; 4]),
    /// A link is copied as a link, so that it cannot expose files outside the directory.
    Link(PathBuf),
}

/// A copy of a directory. It is removed when this value is dropped.
#[derive(Debug)]
pub(super) struct Mirror {
    source: PathBuf,
    pub(super) copy: PathBuf,
    entries: BTreeMap<PathBuf, Entry>,
}

impl Mirror {
    pub(super) fn new(source: PathBuf, copy: PathBuf) -> io::Result<Self> {
        // A killed command leaves its copy.
        // Harmless: there is usually none, and `create_dir` fails if one remains.
        let _ = fs::remove_dir_all(&copy);
        create_dir(&copy)?;
        Ok(Self {
            source,
            copy,
            entries: BTreeMap::new(),
        })
    }

    /// Updates the copy, and returns the relative paths that changed.
    pub(super) fn update(&mut self) -> io::Result<Vec<PathBuf>> {
        let mut found = BTreeMap::new();
        scan(&self.source, Path::new(""), &mut found)?;
        let mut changed = Vec::new();
        for (path, old) in self
            .entries
            .iter()
            .rev()
            .filter(|(path, old)| found.get(*path) != Some(old))
        {
            let target = self.copy.join(path);
            if *old == Entry::Directory {
                fs::remove_dir_all(target)
            } else {
                fs::remove_file(target)
            }?;
            changed.push(path.clone());
        }
        self.entries
            .retain(|path, old| found.get(path) == Some(old));
        for (path, entry) in found {
            if self.entries.contains_key(&path) {
                continue;
            }
            let target = self.copy.join(&path);
            let copied = match &entry {
                Entry::Directory => create_dir(&target),
                Entry::Link(to) => std::os::unix::fs::symlink(to, &target),
                Entry::File(_) => copy_file(&self.source.join(&path), &target),
            };
            match copied {
                // Editors create and remove temporary files at any time.
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                copied => copied?,
            }
            changed.push(path.clone());
            self.entries.insert(path, entry);
        }
        changed.sort();
        changed.dedup();
        Ok(changed)
    }
}

impl Drop for Mirror {
    fn drop(&mut self) {
        // Harmless: the next command removes a copy that remains.
        let _ = fs::remove_dir_all(&self.copy);
    }
}

fn create_dir(path: &Path) -> io::Result<()> {
    fs::create_dir(path)?;
    fs::set_permissions(path, Permissions::from_mode(0o755))
}

fn copy_file(from: &Path, to: &Path) -> io::Result<()> {
    fs::copy(from, to)?;
    fs::set_permissions(to, Permissions::from_mode(0o755))
}

// Harmless: `read_link` fails for sockets, pipes and removed links, which are not copied.
fn scan(root: &Path, dir: &Path, found: &mut BTreeMap<PathBuf, Entry>) -> io::Result<()> {
    // Entries that disappear during the scan are left out.
    let is_gone = |error: &io::Error| {
        matches!(
            error.kind(),
            io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
        )
    };
    let entries = match fs::read_dir(root.join(dir)) {
        Err(error) if is_gone(&error) => return Ok(()),
        entries => entries?,
    };
    for entry in entries {
        let entry = entry?;
        let (name, meta) = match entry.metadata() {
            Err(error) if is_gone(&error) => continue,
            meta => (entry.file_name(), meta?),
        };
        if found.len() >= ENTRIES_MAX {
            return Err(io::Error::other(format!(
                "it has more than {ENTRIES_MAX} files"
            )));
        }
        let path = dir.join(&name);
        if meta.is_dir() && !SKIPPED.iter().any(|skipped| name == *skipped) {
            found.insert(path.clone(), Entry::Directory);
            scan(root, &path, found)?;
        } else if meta.is_file() {
            let stamp = [
                meta.ino().into(),
                meta.len().into(),
                meta.ctime().into(),
                meta.ctime_nsec().into(),
            ];
            found.insert(path, Entry::File(stamp));
        } else if let Ok(to) = fs::read_link(entry.path()) {
            found.insert(path, Entry::Link(to));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_copy_follows_changes_removals_and_changed_kinds() {
        let dir = tempfile::tempdir().unwrap();
        let (source, copy) = (dir.path().join("source"), dir.path().join("copy"));
        fs::create_dir_all(source.join("lib")).unwrap();
        fs::create_dir_all(source.join(".git")).unwrap();
        fs::write(source.join("lib/a"), "1").unwrap();
        let mut mirror = Mirror::new(source.clone(), copy.clone()).unwrap();
        assert_eq!(
            mirror.update().unwrap(),
            [Path::new("lib"), Path::new("lib/a")]
        );
        assert!(mirror.update().unwrap().is_empty());
        fs::write(source.join("lib/a"), "22").unwrap();
        assert_eq!(mirror.update().unwrap(), [Path::new("lib/a")]);
        assert_eq!(fs::read(copy.join("lib/a")).unwrap(), b"22");
        fs::remove_dir_all(source.join("lib")).unwrap();
        std::os::unix::fs::symlink("/etc", source.join("lib")).unwrap();
        mirror.update().unwrap();
        assert!(copy.join("lib").is_symlink());
        drop(mirror);
        assert!(!copy.exists());
    }
}
