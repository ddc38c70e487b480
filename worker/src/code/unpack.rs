//! Unpacks a deployment package from an untrusted archive. Other modules fetch archives and cache
//! trees.
//!
//! The rules are:
//! - Nothing is written outside the target, and no symbolic link is followed. Links may lead
//!   anywhere, because only the sandbox will follow them.
//! - The work is limited by the bytes actually written and by the number of entries.
//! - The worker owns the tree, and the function's user can read it.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt, symlink};
use std::path::{Component, Path, PathBuf};
use std::time::{Duration, SystemTime};

use hearth_core::limits::{UNZIPPED_MAX_BYTES, ZIP_ENTRIES_MAX};
use hearth_node::disk::write_within_budget;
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
    /// The maximum number of entries of all kinds. In addition, up to the same number of parent
    /// directories may be created implicitly.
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
        let name = entry.name().map_err(archive_error)?.into_owned();
        let path = clean_path(&name)?;
        if entry.is_dir() {
            unpacker.directory(&path)?;
        } else if entry.is_symlink() {
            unpacker.link(&name, path, &mut entry)?;
        } else {
            let executable = entry.unix_mode().is_some_and(|mode| mode & 0o111 != 0);
            let file = unpacker.file(&name, &path, executable, &mut entry)?;
            // Preserve the modification time, because Python discards compiled byte code when its
            // source's time has changed.
            if let Some(modified) = entry.extra_data_fields().find_map(modified) {
                // Harmless: A timestamp that cannot be stored is no reason to reject a package.
                let _ = file.set_modified(modified);
            }
        }
    }
    unpacker.create_links()
}

fn archive_error(error: ZipError) -> UnpackError {
    UnpackError::Archive(error.to_string())
}

/// Returns a file's modification time from the zip's extended timestamp field. The standard time
/// field is not used, because it has no time zone and a resolution of two seconds.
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
        let rule = "has a path that is too long";
        return Err(UnpackError::Entry { name, rule });
    }
    let mut path = PathBuf::new();
    for component in Path::new(name).components() {
        match component {
            Component::Normal(part) if part.len() > NAME_MAX_BYTES => {
                return Err(reject("has a path component that is too long"));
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
                    rule: "is a directory, but another entry has the same path",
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
        let file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(mode)
            .custom_flags(libc::O_NOFOLLOW)
            .open(self.root.join(path))
            .map_err(|e| match e.raw_os_error() {
                Some(libc::EISDIR | libc::ELOOP) => UnpackError::Entry {
                    name: name.to_owned(),
                    rule: "is a file, but another entry has the same path",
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
            write_within_budget(&file, &buffer[..n]).map_err(self.disk(path))?;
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
            return Err(reject("exceeds the limit for symbolic links"));
        }
        self.links.push((path, target));
        Ok(())
    }

    fn create_links(&mut self) -> Result<(), UnpackError> {
        for (path, target) in std::mem::take(&mut self.links) {
            // This fails if a parent is one of the symbolic links just created, so that no link is
            // created through another.
            self.parent_of(&path)?;
            symlink(&target, self.root.join(&path)).map_err(|e| match e.kind() {
                io::ErrorKind::AlreadyExists => UnpackError::Entry {
                    name: path.display().to_string(),
                    rule: "is a symbolic link, but another entry has the same path",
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

/// Checks that a worker would unpack an archive, by unpacking it into the empty directory `root`.
///
/// # Errors
/// The reason why a worker would reject it.
pub fn check_archive(zip: &[u8], root: &Path) -> Result<(), UnpackError> {
    unpack(io::Cursor::new(zip), root, UnpackLimits::default())
}

#[cfg(test)]
mod tests {
    use std::io::{Cursor, Write as _};
    use std::os::unix::fs::MetadataExt;

    use zip::ZipWriter;
    use zip::write::SimpleFileOptions;

    use super::*;

    enum ZipEntry<'a> {
        File(&'a str, u32, &'a [u8]),
        Link(&'a str, &'a str),
        Dir(&'a str),
    }

    fn archive(items: &[ZipEntry<'_>]) -> Vec<u8> {
        let mut zip = ZipWriter::new(Cursor::new(Vec::new()));
        for item in items {
            match item {
                ZipEntry::File(name, mode, content) => {
                    let options = SimpleFileOptions::default().unix_permissions(*mode);
                    zip.start_file(*name, options).unwrap();
                    zip.write_all(content).unwrap();
                }
                ZipEntry::Link(name, target) => zip
                    .add_symlink(*name, *target, SimpleFileOptions::default())
                    .unwrap(),
                ZipEntry::Dir(name) => zip
                    .add_directory(*name, SimpleFileOptions::default())
                    .unwrap(),
            }
        }
        zip.finish().unwrap().into_inner()
    }

    fn run(items: &[ZipEntry<'_>]) -> (tempfile::TempDir, Result<(), UnpackError>) {
        run_bytes(archive(items), UnpackLimits::default())
    }

    fn run_bytes(
        bytes: Vec<u8>,
        limits: UnpackLimits,
    ) -> (tempfile::TempDir, Result<(), UnpackError>) {
        let outer = tempfile::tempdir().unwrap();
        let root = outer.path().join("root");
        fs::create_dir(&root).unwrap();
        let result = unpack(Cursor::new(bytes), &root, limits);
        (outer, result)
    }

    #[test]
    fn a_package_keeps_content_and_execute_bits_and_is_readable() {
        let (dir, result) = run(&[
            ZipEntry::File("app.py", 0o600, b"print(1)"),
            ZipEntry::File("bin/tool", 0o4711, b"#!/bin/sh"),
            ZipEntry::Dir("empty/"),
            ZipEntry::Link("bin/alias", "../app.py"),
        ]);
        result.unwrap();
        let root = dir.path().join("root");
        let mode = |p: &str| fs::symlink_metadata(root.join(p)).unwrap().mode() & 0o7777;
        assert_eq!(mode("app.py"), 0o644);
        assert_eq!(mode("bin/tool"), 0o755);
        assert_eq!(mode("bin"), 0o755);
        assert_eq!(mode("empty"), 0o755);
        assert_eq!(fs::read(root.join("bin/alias")).unwrap(), b"print(1)");
    }

    #[test]
    fn entries_that_lead_out_are_rejected_and_write_nothing_outside() {
        for items in [
            &[ZipEntry::File("../evil", 0o644, b"x")][..],
            &[ZipEntry::File("a/../../evil", 0o644, b"x")],
            &[ZipEntry::File("/evil", 0o644, b"x")],
            // A symbolic link, followed by a file whose path goes through it. Links are created
            // last, so the link fails because a directory already has its name.
            &[
                ZipEntry::Link("d", "elsewhere"),
                ZipEntry::File("d/evil", 0o644, b"x"),
            ],
            // A symbolic link whose path goes through another symbolic link.
            &[
                ZipEntry::Link("p/q/a", "../../.."),
                ZipEntry::Link("p/q/a/evil", "x"),
            ],
            &[ZipEntry::File("f", 0o644, b"x"), ZipEntry::Link("./f", "y")],
        ] {
            let (dir, result) = run(items);
            let error = result.unwrap_err();
            assert!(error.is_caused_by_archive(), "{error}");
            assert!(!dir.path().join("evil").exists());
        }
    }

    /// Links to paths outside the package must be kept unchanged, because Python imports the
    /// modules of a layer through such a link.
    #[test]
    fn links_lead_where_they_do_inside_the_sandbox() {
        let links = [
            ("node_modules", "/opt/nodejs/node_modules"),
            ("a/b/l", "../../../evil"),
        ];
        let (dir, result) = run(&links.map(|(name, target)| ZipEntry::Link(name, target)));
        result.unwrap();
        for (name, target) in links {
            let created = fs::read_link(dir.path().join("root").join(name)).unwrap();
            assert_eq!(created, Path::new(target));
        }
    }

    #[test]
    fn the_package_is_open_to_the_functions_user_whatever_the_umask_was() {
        let root = tempfile::tempdir().unwrap();
        fs::set_permissions(root.path(), fs::Permissions::from_mode(0o700)).unwrap();
        let bytes = archive(&[ZipEntry::File("f", 0o644, b"x")]);
        unpack(Cursor::new(bytes), root.path(), UnpackLimits::default()).unwrap();
        let mode = fs::metadata(root.path()).unwrap().mode();
        assert_eq!(mode & 0o777, 0o755);
    }

    /// Modification times must be preserved, because Python byte code in a package is valid only
    /// for the source time that it records.
    #[test]
    fn files_keep_their_times() {
        let mut zip = ZipWriter::new(Cursor::new(Vec::new()));
        let options = SimpleFileOptions::default();
        let options = options.with_extended_timestamp(Some(1_000_000_001), None, None);
        zip.start_file("app.py", options.unwrap()).unwrap();
        zip.write_all(b"x = 1").unwrap();
        let bytes = zip.finish().unwrap().into_inner();
        let (dir, result) = run_bytes(bytes, UnpackLimits::default());
        result.unwrap();
        let meta = fs::metadata(dir.path().join("root/app.py")).unwrap();
        assert_eq!(meta.mtime(), 1_000_000_001);
    }

    #[test]
    fn a_file_under_a_file_is_rejected() {
        let (_dir, result) = run(&[
            ZipEntry::File("f", 0o644, b"x"),
            ZipEntry::File("f/g", 0o644, b"x"),
        ]);
        assert!(result.unwrap_err().is_caused_by_archive());
    }

    #[test]
    fn bombs_stop_at_the_limit() {
        let zeros = vec![0; 1 << 20];
        let bytes = archive(&[ZipEntry::File("big", 0o644, &zeros)]);
        let limits = UnpackLimits {
            bytes: 1_000,
            entries: 10,
        };
        assert!(matches!(
            run_bytes(bytes, limits).1,
            Err(UnpackError::TooLarge(1_000))
        ));
        let names: Vec<String> = (0..11).map(|n| n.to_string()).collect();
        let items: Vec<_> = names
            .iter()
            .map(|n| ZipEntry::File(n, 0o644, b""))
            .collect();
        assert!(matches!(
            run_bytes(archive(&items), limits).1,
            Err(UnpackError::TooManyEntries(10))
        ));
    }

    #[test]
    fn damage_is_the_archives_fault() {
        let good = archive(&[ZipEntry::File("f", 0o644, &[7; 5_000])]);
        let mut flipped = good.clone();
        flipped[40] ^= 0xff;
        for bytes in [
            Vec::new(),
            b"not a zip".to_vec(),
            good[..good.len() / 2].to_vec(),
            flipped,
        ] {
            let error = run_bytes(bytes, UnpackLimits::default()).1.unwrap_err();
            assert!(error.is_caused_by_archive(), "{error}");
        }
    }

    #[test]
    fn a_path_too_long_or_too_deep_is_an_error_of_the_archive() {
        // The deepest name in a zip can have 32767 directories. Walking such a tree recursively
        // would overflow the 2 MiB stack of a `spawn_blocking` thread.
        let deepest = "d/".repeat(32_000);
        let long_name = "n".repeat(256);
        let deep = format!("{}f", "d/".repeat(DEPTH_MAX));
        for name in [&deepest, &long_name, &deep] {
            for item in [ZipEntry::File(name, 0o644, b""), ZipEntry::Link(name, "x")] {
                let (_dir, result) = run(&[item]);
                assert!(
                    matches!(&result, Err(e @ UnpackError::Entry { .. }) if e.is_caused_by_archive())
                );
                assert!(result.unwrap_err().to_string().len() < 512);
            }
        }
        let fits = format!("{}f", "d/".repeat(DEPTH_MAX - 1));
        run(&[ZipEntry::File(&fits, 0o644, b"x")]).1.unwrap();
    }

    #[test]
    fn directories_made_for_paths_are_bounded_too() {
        let names: Vec<String> = (0..3).map(|i| format!("{i}/a/b/c/f")).collect();
        let items: Vec<_> = names
            .iter()
            .map(|n| ZipEntry::File(n, 0o644, b""))
            .collect();
        let limits = UnpackLimits {
            bytes: 100,
            entries: 10,
        };
        let (_dir, result) = run_bytes(archive(&items), limits);
        assert!(matches!(result, Err(UnpackError::TooManyEntries(10))));
    }

    #[test]
    fn links_take_a_bounded_part_of_the_memory() {
        let target = "t".repeat(4_000);
        let names: Vec<String> = (0..LINKS_MAX_BYTES / target.len() + 1)
            .map(|number| number.to_string())
            .collect();
        let links: Vec<_> = names
            .iter()
            .map(|name| ZipEntry::Link(name, &target))
            .collect();
        let (dir, result) = run(&links);
        assert!(matches!(&result, Err(e @ UnpackError::Entry { .. }) if e.is_caused_by_archive()));
        let created = fs::read_dir(dir.path().join("root")).unwrap();
        assert_eq!(created.count(), 0);
    }
}
