//! Unpacks a deployment package from an untrusted archive. Other modules fetch archives and cache
//! trees.
//!
//! The rules are:
//! - Nothing is written outside the target, and no symbolic link is followed. Links may lead
//!   anywhere, because only the sandbox will follow them.
//! - The work is limited by the bytes actually written and by the number of entries.
//! - The worker owns the tree, and the function's user can read it.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt, symlink};
use std::path::{Component, Path, PathBuf};
use std::time::{Duration, SystemTime};

use hearth_core::limits::{UNZIPPED_MAX_BYTES, ZIP_ENTRIES_MAX};
use zip::result::ZipError;
use zip::{ExtraField, ZipArchive};

use super::paths::PathSet;

/// The maximum length of a symlink target in bytes, which is Linux' PATH_MAX without the trailing
/// NUL.
const LINK_TARGET_MAX: u64 = 4_095;

/// The maximum total size of the paths and targets of all symbolic links, in bytes. The limit is
/// Hearth-specific: they stay in memory until everything else is unpacked.
const LINKS_MAX_BYTES: usize = 16 * 1024 * 1024;

/// The maximum length of an entry path in bytes. Prefixed with the cache path, it stays below
/// PATH_MAX.
const PATH_MAX_BYTES: usize = 2_048;

/// The maximum length of a path component in bytes, which is every Linux file system's NAME_MAX.
const NAME_MAX_BYTES: usize = 255;

/// The maximum directory depth of an entry. The limit is Hearth-specific: trees are walked
/// recursively, with a file descriptor for each level.
const DEPTH_MAX: usize = 128;

/// The limits for one archive.
#[derive(Clone, Copy, Debug)]
pub(crate) struct UnpackLimits {
    /// The total size of all files in bytes.
    pub(crate) bytes: u64,
    /// The number of entries of all kinds. The same number of directories can be created in
    /// addition for the entries' paths.
    pub(crate) entries: usize,
}

impl Default for UnpackLimits {
    fn default() -> Self {
        Self {
            bytes: UNZIPPED_MAX_BYTES,
            entries: ZIP_ENTRIES_MAX,
        }
    }
}

/// The reason why an archive was not unpacked.
#[derive(Debug, thiserror::Error)]
pub enum UnpackError {
    /// The file is not a zip archive, or is a damaged one.
    #[error("the deployment package cannot be read as a zip archive: {0}")]
    Archive(String),
    /// An entry breaks a rule.
    #[error("entry {name:?} of the deployment package {rule}")]
    Entry {
        /// The entry's name.
        name: String,
        /// The violated rule.
        rule: &'static str,
    },
    /// The archive has too many bytes.
    #[error("Unzipped size must be smaller than {0} bytes")]
    TooLarge(u64),
    /// The archive has too many entries.
    #[error("the deployment package has more than {0} entries")]
    TooManyEntries(usize),
    /// The host's disk failed.
    #[error("cannot write {path}")]
    Disk {
        /// The path that was written.
        path: PathBuf,
        /// The cause.
        #[source]
        source: io::Error,
    },
}

impl UnpackError {
    /// Whether the archive caused the error. Then every other worker will fail too.
    pub(crate) fn is_caused_by_archive(&self) -> bool {
        !matches!(self, Self::Disk { .. })
    }
}

struct Unpacker<'a> {
    root: &'a Path,
    limits: UnpackLimits,
    written: u64,
    /// The paths under the root that are known to be real directories.
    directories: PathSet,
    /// The symbolic links. They are created last, so that no file is ever written through one.
    links: Vec<(PathBuf, PathBuf)>,
    /// The number of bytes in `links`.
    link_bytes: usize,
}

/// Unpacks `archive` into the existing, empty directory `root`.
pub(crate) fn unpack<R: Read + Seek>(
    archive: R,
    root: &Path,
    limits: UnpackLimits,
) -> Result<(), UnpackError> {
    let mut archive = ZipArchive::new(archive).map_err(archive_error)?;
    if archive.len() > limits.entries {
        return Err(UnpackError::TooManyEntries(limits.entries));
    }
    let mut unpacker = Unpacker {
        root,
        limits,
        written: 0,
        directories: PathSet::default(),
        links: Vec::new(),
        link_bytes: 0,
    };
    // The function runs as another user, so the mode must not depend on the umask.
    fs::set_permissions(root, fs::Permissions::from_mode(0o755))
        .map_err(unpacker.disk(Path::new("")))?;
    for index in 0..archive.len() {
        let mut entry = archive.by_index(index).map_err(archive_error)?;
        let name = entry
            .name()
            .map_or_else(|_| format!("number {index}"), |name| name.into_owned());
        let path = clean_path(&name)?;
        if entry.is_dir() {
            unpacker.directory(&path)?;
        } else if entry.is_symlink() {
            unpacker.link(&name, path, &mut entry)?;
        } else {
            let executable = entry.unix_mode().is_some_and(|mode| mode & 0o111 != 0);
            let file = unpacker.file(&name, &path, executable, &mut entry)?;
            // Python discards compiled code when the source's modification time has changed.
            if let Some(modified) = entry.extra_data_fields().find_map(modified) {
                // A timestamp that the file system cannot store is no reason to reject the package.
                let _ = file.set_modified(modified);
            }
        }
    }
    unpacker.make_links()
}

fn archive_error(error: ZipError) -> UnpackError {
    UnpackError::Archive(error.to_string())
}

/// Returns a file's modification time, to the second. The standard time field of every entry has an
/// unknown time zone and only even seconds.
fn modified(field: &ExtraField) -> Option<SystemTime> {
    let ExtraField::ExtendedTimestamp(times) = field else {
        return None;
    };
    SystemTime::UNIX_EPOCH.checked_add(Duration::from_secs(times.mod_time()?.into()))
}

/// Returns the entry's path below the root. Absolute paths, `..` and NUL are rejected, as are empty
/// paths except for the root itself.
fn clean_path(name: &str) -> Result<PathBuf, UnpackError> {
    let reject = |rule| UnpackError::Entry {
        name: name.to_owned(),
        rule,
    };
    if name.contains('\0') {
        return Err(reject("has a NUL byte in its name"));
    }
    if name.len() > PATH_MAX_BYTES {
        let name = format!("{}...", name.chars().take(64).collect::<String>());
        let rule = "has too long a path";
        return Err(UnpackError::Entry { name, rule });
    }
    let mut path = PathBuf::new();
    for component in Path::new(name).components() {
        match component {
            Component::Normal(part) if part.len() > NAME_MAX_BYTES => {
                return Err(reject("has too long a name in its path"));
            }
            Component::Normal(part) => path.push(part),
            Component::CurDir => {}
            Component::RootDir | Component::Prefix(_) => {
                return Err(reject("has an absolute path"));
            }
            Component::ParentDir => return Err(reject("leads out of the package")),
        }
    }
    if path.components().count() > DEPTH_MAX {
        return Err(reject("lies too deep"));
    }
    Ok(path)
}

impl Unpacker<'_> {
    fn disk(&self, path: &Path) -> impl FnOnce(io::Error) -> UnpackError {
        let path = self.root.join(path);
        move |source| UnpackError::Disk { path, source }
    }

    /// Creates the directory and its parents. All of them are real directories afterwards.
    fn directory(&mut self, path: &Path) -> Result<(), UnpackError> {
        if path.as_os_str().is_empty() || self.directories.contains(path) {
            return Ok(());
        }
        if let Some(parent) = path.parent() {
            self.directory(parent)?;
        }
        if self.directories.count() >= self.limits.entries {
            return Err(UnpackError::TooManyEntries(self.limits.entries));
        }
        let full = self.root.join(path);
        match fs::create_dir(&full) {
            Ok(()) => {}
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists => {
                return Err(UnpackError::Entry {
                    name: path.display().to_string(),
                    rule: "is a directory and something else at once",
                });
            }
            Err(e) => return Err(self.disk(path)(e)),
        }
        fs::set_permissions(&full, fs::Permissions::from_mode(0o755)).map_err(self.disk(path))?;
        self.directories.insert(path);
        Ok(())
    }

    fn parent_of(&mut self, path: &Path) -> Result<(), UnpackError> {
        path.parent()
            .map_or(Ok(()), |parent| self.directory(parent))
    }

    fn file(
        &mut self,
        name: &str,
        path: &Path,
        executable: bool,
        content: &mut impl Read,
    ) -> Result<File, UnpackError> {
        self.parent_of(path)?;
        // Set-user-id bits are dropped. Every user can read the file, because the function's user
        // is not its owner.
        let mode = if executable { 0o755 } else { 0o644 };
        let mut file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(mode)
            .custom_flags(libc::O_NOFOLLOW)
            .open(self.root.join(path))
            .map_err(|e| match e.raw_os_error() {
                Some(libc::EISDIR | libc::ELOOP) => UnpackError::Entry {
                    name: name.to_owned(),
                    rule: "is a file and something else at once",
                },
                _ => self.disk(path)(e),
            })?;
        file.set_permissions(fs::Permissions::from_mode(mode))
            .map_err(self.disk(path))?;
        let mut buffer = vec![0; 64 * 1024];
        loop {
            let n = content
                .read(&mut buffer)
                .map_err(|e| UnpackError::Archive(e.to_string()))?;
            if n == 0 {
                return Ok(file);
            }
            self.written += n as u64;
            if self.written > self.limits.bytes {
                return Err(UnpackError::TooLarge(self.limits.bytes));
            }
            file.write_all(&buffer[..n]).map_err(self.disk(path))?;
        }
    }

    fn link(
        &mut self,
        name: &str,
        path: PathBuf,
        content: &mut impl Read,
    ) -> Result<(), UnpackError> {
        let reject = |rule| UnpackError::Entry {
            name: name.to_owned(),
            rule,
        };
        let mut target = String::new();
        content
            .take(LINK_TARGET_MAX + 1)
            .read_to_string(&mut target)
            .map_err(|e| UnpackError::Archive(e.to_string()))?;
        if target.is_empty() || target.contains('\0') || target.len() as u64 > LINK_TARGET_MAX {
            return Err(reject("is a symbolic link without a usable target"));
        }
        let target = PathBuf::from(target);
        self.link_bytes += path.as_os_str().len() + target.as_os_str().len();
        if self.link_bytes > LINKS_MAX_BYTES {
            return Err(reject("is one symbolic link too many"));
        }
        self.links.push((path, target));
        Ok(())
    }

    fn make_links(&mut self) -> Result<(), UnpackError> {
        for (path, target) in std::mem::take(&mut self.links) {
            // `directory` rejects a parent that is a link created a moment ago.
            self.parent_of(&path)?;
            symlink(&target, self.root.join(&path)).map_err(|e| match e.kind() {
                io::ErrorKind::AlreadyExists => UnpackError::Entry {
                    name: path.display().to_string(),
                    rule: "is a symbolic link and something else at once",
                },
                _ => self.disk(&path)(e),
            })?;
        }
        Ok(())
    }
}

/// Makes the unpacked files durable. A tree that is renamed into the cache must not be empty after
/// a power loss.
pub(crate) fn sync_tree(root: &Path) -> io::Result<()> {
    nix::unistd::syncfs(File::open(root)?).map_err(io::Error::from)
}

#[cfg(test)]
#[path = "unpack_tests.rs"]
mod tests;
