//! A node's data directory. Only one process may use it at a time, and it belongs permanently to
//! one node of one cluster. Its files are written atomically.
//!
//! The stores that use the directory define its contents.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, Read, Seek, Write};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

/// The format of all stored data, in data directories and in backups. Raise it for a change that
/// the previous release would misread. Development builds wrote backups of formats 1 and 2.
pub const FORMAT: u32 = 3;
/// The file with the [`FORMAT`] of a data directory. It is written before any data.
pub const FORMAT_FILE: &str = "format";
/// The files of which a directory with data has at least one. Operators and installers may put
/// other files, such as certificates, into a new directory.
const DATA_FILES: [&str; 3] = [LOCK_FILE, IDENTITY_FILE, "cluster.json"];
const LOCK_FILE: &str = "lock";
const IDENTITY_FILE: &str = "identity.json";
const IDENTITY_MODE: u32 = 0o600;
const GROUP_AND_OTHERS: u32 = 0o077;
const STICKY: u32 = 0o1000;

/// The owner of a data directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataDirOwner {
    /// The cluster's id, fixed at the cluster's first start.
    pub cluster_id: String,
    /// The node's role: `controller`, `worker` or `gateway`.
    pub role: String,
    /// The node's id.
    pub node: String,
}

/// The reason why a data directory cannot be used. Its Display is one line for the operator.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// Another process has locked the directory.
    #[error("data directory {} is in use by pid {pid}", path.display())]
    InUse {
        path: PathBuf,
        /// The id of that process, as it wrote it into the lock file. `unknown` if it could not be
        /// read.
        pid: String,
    },
    /// The directory belongs to another cluster, role or node.
    #[error("data directory {} belongs to {field} `{found}`, not `{expected}`; choose another with --data-dir", path.display())]
    Foreign {
        path: PathBuf,
        /// The field that differs: `cluster`, `role` or `node`.
        field: &'static str,
        /// The value in the directory.
        found: String,
        /// The value of this node.
        expected: String,
    },
    /// Other programs need the directory, so it cannot be made private.
    #[error("data directory {} is shared with other programs; choose a directory below it with --data-dir", .0.display())]
    Shared(PathBuf),
    /// Other users have access to the directory, and this process cannot change that.
    #[error("other users have access to data directory {}; make this user its owner, or choose a directory below it with --data-dir", path.display())]
    Exposed {
        path: PathBuf,
        /// The error of the attempt to change its mode.
        #[source]
        source: io::Error,
    },
    /// The directory has data that this release cannot read.
    #[error("data directory {} has {found}, and this release reads only format {FORMAT}. Nothing was changed: use the release that wrote it, or choose an empty directory", path.display())]
    Format {
        path: PathBuf,
        /// The directory's format, in words.
        found: String,
    },
    /// The directory has a [`RestoreMarker`].
    #[error("the restore into {} did not complete: delete the directory, and restore again", .0.display())]
    IncompleteRestore(PathBuf),
    /// The identity file cannot be parsed.
    #[error("identity file {} is damaged", path.display())]
    Damaged {
        /// The path of the identity file.
        path: PathBuf,
        /// The parser's error.
        #[source]
        source: serde_json::Error,
    },
    /// The file system returned an error.
    #[error("cannot {operation} {}", path.display())]
    Io {
        /// The operation that failed.
        operation: &'static str,
        /// The path that the operation was for.
        path: PathBuf,
        /// The system's error.
        #[source]
        source: io::Error,
    },
}

fn io_error<'a>(
    operation: &'static str,
    path: &'a Path,
) -> impl FnOnce(io::Error) -> DataDirError + use<'a> {
    move |source| DataDirError::Io {
        operation,
        path: path.to_owned(),
        source,
    }
}

/// Checks that a directory is new or has data of this release's [`FORMAT`]. It writes nothing. Call
/// it before any write to a directory that is not open as a [`DataDir`].
pub fn check_format(dir: &Path) -> Result<(), DataDirError> {
    // The data is checked first, because another process may be creating both now.
    let has_data = DATA_FILES.iter().any(|name| dir.join(name).exists());
    let path = dir.join(FORMAT_FILE);
    let found = match fs::read(&path) {
        Ok(bytes) => match String::from_utf8_lossy(&bytes).trim().parse::<u32>() {
            Ok(FORMAT) => return Ok(()),
            Ok(other) => format!("format {other}"),
            // Harmless: the damage is reported below.
            Err(_) => format!("a damaged file `{FORMAT_FILE}`"),
        },
        // Harmless: without data, an unusable path is reported when the directory is created.
        Err(_) if !has_data && !path.is_file() => return Ok(()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => "an older format".to_owned(),
        Err(error) => return Err(io_error("read", &path)(error)),
    };
    let path = dir.to_owned();
    Err(DataDirError::Format { path, found })
}

/// Records the [`FORMAT`] in a new directory. An existing record stays.
pub fn write_format(dir: &Path) -> Result<(), DataDirError> {
    let path = dir.join(FORMAT_FILE);
    if path.try_exists().map_err(io_error("read", &path))? {
        return Ok(());
    }
    let text = format!("{FORMAT}\n");
    write_atomic(&path, text.as_bytes(), IDENTITY_MODE).map_err(io_error("write", &path))
}

/// Creates a directory that only its owner can enter, or restricts an existing one. This protects all
/// files below it, whatever modes the stores and their libraries give them.
fn create_dir(path: &Path) -> Result<(), DataDirError> {
    use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
    let created = fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(path);
    created.map_err(io_error("create data directory", path))?;
    let metadata = fs::metadata(path).map_err(io_error("read", path))?;
    let mode = metadata.permissions().mode();
    if mode & GROUP_AND_OTHERS == 0 {
        return Ok(());
    }
    // Restricting a directory such as `/tmp` or `/var` would break other programs.
    let real = path.canonicalize().map_err(io_error("read", path))?;
    if mode & STICKY != 0 || is_system_dir(&real) {
        return Err(DataDirError::Shared(path.to_owned()));
    }
    let private = fs::Permissions::from_mode(mode & !GROUP_AND_OTHERS);
    fs::set_permissions(path, private).map_err(|source| DataDirError::Exposed {
        path: path.to_owned(),
        source,
    })
}

/// Whether a canonical path is a directory that all users of a machine need.
fn is_system_dir(path: &Path) -> bool {
    let names =
        "/ /etc /home /media /mnt /opt /run /srv /usr /usr/local /var /var/cache /var/lib /var/log";
    names.split(' ').any(|name| path == Path::new(name))
}

/// A file that keeps nodes from starting on a partly restored directory, which would look like that
/// of a new cluster.
#[derive(Debug)]
pub struct RestoreMarker(PathBuf);

impl RestoreMarker {
    const FILE: &str = "restore.incomplete";

    /// Marks a directory, and creates it if it is missing.
    pub fn create(dir: &Path) -> Result<Self, DataDirError> {
        create_dir(dir)?;
        let path = dir.join(Self::FILE);
        write_atomic(&path, b"", IDENTITY_MODE).map_err(io_error("write", &path))?;
        Ok(Self(path))
    }

    /// Lets nodes start on the directory.
    pub fn remove(&self) -> Result<(), DataDirError> {
        fs::remove_file(&self.0).map_err(io_error("delete", &self.0))
    }
}

/// A locked data directory. The lock is released when this value is dropped or the process exits.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    _lock: File,
}

impl DataDir {
    /// Checks the directory's format, creates it if it is missing, restricts it to its owner, and
    /// locks it.
    pub fn open(path: &Path) -> Result<Self, DataDirError> {
        check_format(path)?;
        create_dir(path)?;
        if path.join(RestoreMarker::FILE).exists() {
            return Err(DataDirError::IncompleteRestore(path.to_owned()));
        }
        write_format(path)?;
        let lock = lock(path)?;
        Ok(Self {
            path: path.to_owned(),
            _lock: lock,
        })
    }

    /// Returns the path of the directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the owner of the directory, or `None` if the directory is new.
    pub fn identity(&self) -> Result<Option<DataDirOwner>, DataDirError> {
        let path = self.path.join(IDENTITY_FILE);
        match fs::read(&path) {
            Ok(bytes) => serde_json::from_slice(&bytes)
                .map(Some)
                .map_err(|source| DataDirError::Damaged { path, source }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(io_error("read", &path)(error)),
        }
    }

    /// Claims a new directory for `expected`. For a directory that has an owner, checks that the
    /// owner is `expected`.
    pub fn claim(&self, expected: &DataDirOwner) -> Result<(), DataDirError> {
        let Some(found) = self.identity()? else {
            let bytes = serde_json::to_vec_pretty(expected).expect("three strings serialise");
            let path = self.path.join(IDENTITY_FILE);
            return write_atomic(&path, &bytes, IDENTITY_MODE).map_err(io_error("write", &path));
        };
        let fields = [
            ("cluster", &found.cluster_id, &expected.cluster_id),
            ("role", &found.role, &expected.role),
            ("node", &found.node, &expected.node),
        ];
        match fields
            .into_iter()
            .find(|(_, found, expected)| found != expected)
        {
            None => Ok(()),
            Some((field, found, expected)) => Err(DataDirError::Foreign {
                path: self.path.clone(),
                field,
                found: found.clone(),
                expected: expected.clone(),
            }),
        }
    }
}

fn lock(dir: &Path) -> Result<File, DataDirError> {
    let path = dir.join(LOCK_FILE);
    let mut file = OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .open(&path)
        .map_err(io_error("open lock file", &path))?;
    match file.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => {
            let mut pid = String::new();
            // Harmless: the pid only adds to the error below.
            let _ = file.read_to_string(&mut pid);
            let pid = match pid.trim() {
                "" => "unknown".to_owned(),
                pid => pid.to_owned(),
            };
            let path = dir.to_owned();
            return Err(DataDirError::InUse { path, pid });
        }
        Err(TryLockError::Error(error)) => return Err(io_error("lock", &path)(error)),
    }
    file.set_len(0)
        .and_then(|()| file.rewind())
        .and_then(|()| writeln!(file, "{}", std::process::id()))
        .map_err(io_error("write lock file", &path))?;
    Ok(file)
}

/// Replaces a file so that a crash leaves either the old or the new content. The new content is
/// durable when this function returns. `mode` is the file's mode, independent of the umask: 0o600
/// for secrets. This function blocks. The caller must make sure that a path has one writer at a
/// time.
pub fn write_atomic(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(".tmp");
    let temporary = PathBuf::from(temporary);
    let written = write_synced(&temporary, bytes, mode).and_then(|()| fs::rename(&temporary, path));
    if let Err(error) = written {
        // Remove the temporary file, so that it does not use space if the disk is full.
        // Harmless: the file may not exist, and the error of the write is returned.
        let _ = fs::remove_file(&temporary);
        return Err(error);
    }
    sync_parent(path)
}

/// Makes the directory entry of `path` durable.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty());
    File::open(dir.unwrap_or_else(|| Path::new(".")))?.sync_all()
}

/// Lists a data directory, without the entry that an empty file system has.
pub fn entries(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let paths = fs::read_dir(dir)?.map(|entry| entry.map(|entry| entry.path()));
    let mut paths = paths.collect::<io::Result<Vec<_>>>()?;
    paths.retain(|path| !path.ends_with("lost+found"));
    Ok(paths)
}

/// Removes the file or directory at a path, if there is one. Links are not followed.
pub fn remove_path(path: &Path) -> io::Result<()> {
    match fs::symlink_metadata(path) {
        Ok(meta) if meta.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

fn write_synced(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
    let mut file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(mode)
        // Root also writes into the directories of other users, who could have left a link there.
        .custom_flags(nix::fcntl::OFlag::O_NOFOLLOW.bits())
        .open(path)?;
    // Set the mode explicitly, because a temporary file left by a crash would keep its old mode.
    // This happens before any secret is written to the file.
    file.set_permissions(fs::Permissions::from_mode(mode))?;
    file.write_all(bytes)?;
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity(cluster_id: &str, role: &str) -> DataDirOwner {
        DataDirOwner {
            cluster_id: cluster_id.to_owned(),
            role: role.to_owned(),
            node: "n1".to_owned(),
        }
    }

    #[test]
    fn a_directory_cannot_be_opened_until_its_restore_is_complete() {
        let dir = tempfile::tempdir().unwrap();
        let marker = RestoreMarker::create(dir.path()).unwrap();
        let error = DataDir::open(dir.path()).unwrap_err();
        assert!(matches!(error, DataDirError::IncompleteRestore(_)));
        marker.remove().unwrap();
        DataDir::open(dir.path()).unwrap();
    }

    #[test]
    fn an_existing_directory_becomes_private_unless_it_is_shared() {
        use std::os::unix::fs::PermissionsExt;
        let dir = tempfile::tempdir().unwrap();
        let open_with = |mode| {
            fs::set_permissions(dir.path(), fs::Permissions::from_mode(mode)).unwrap();
            let is_open = DataDir::open(dir.path()).is_ok();
            let mode = fs::metadata(dir.path()).unwrap().permissions().mode();
            (is_open, mode & 0o7777)
        };
        for mode in [0o777, 0o755, 0o750, 0o701] {
            assert_eq!(open_with(mode), (true, 0o700), "{mode:o}");
        }
        assert_eq!(open_with(0o1777), (false, 0o1777));
        assert!(
            is_system_dir(Path::new("/var/lib")) && !is_system_dir(Path::new("/var/lib/hearth"))
        );
    }

    #[test]
    fn the_error_for_a_second_opener_names_the_pid() {
        let temporary = tempfile::tempdir().unwrap();
        let path = temporary.path().join("new/dir");
        let first = DataDir::open(&path).unwrap();
        let error = DataDir::open(&path).expect_err("locked").to_string();
        let pid = std::process::id();
        assert_eq!(
            error,
            format!("data directory {} is in use by pid {pid}", path.display())
        );
        drop(first);
        DataDir::open(&path).unwrap();
    }

    #[test]
    fn a_directory_serves_one_cluster_and_role() {
        let temporary = tempfile::tempdir().unwrap();
        let dir = DataDir::open(temporary.path()).unwrap();
        assert_eq!(dir.identity().unwrap(), None);
        dir.claim(&identity("c1", "worker")).unwrap();
        dir.claim(&identity("c1", "worker")).unwrap();
        let other_cluster = dir.claim(&identity("c2", "worker")).expect_err("foreign");
        assert!(
            other_cluster
                .to_string()
                .contains("belongs to cluster `c1`, not `c2`")
        );
        let other_role = dir.claim(&identity("c1", "gateway")).expect_err("foreign");
        assert!(matches!(
            other_role,
            DataDirError::Foreign { field: "role", .. }
        ));
    }

    #[test]
    fn the_identity_file_keeps_its_format() {
        let golden = "{\n  \"cluster_id\": \"c1\",\n  \"role\": \"worker\",\n  \"node\": \"n1\"\n}";
        let temporary = tempfile::tempdir().unwrap();
        let dir = DataDir::open(temporary.path()).unwrap();
        fs::write(temporary.path().join("identity.json"), golden).unwrap();
        dir.claim(&identity("c1", "worker")).unwrap();
        fs::remove_file(temporary.path().join("identity.json")).unwrap();
        dir.claim(&identity("c1", "worker")).unwrap();
        let now = fs::read_to_string(temporary.path().join("identity.json")).unwrap();
        assert_eq!(now, golden);
    }

    #[test]
    fn a_directory_of_another_format_is_rejected_and_stays_untouched() {
        use std::os::unix::fs::PermissionsExt;
        let contents = |dir: &Path| {
            let paths = fs::read_dir(dir).unwrap().map(|one| one.unwrap().path());
            let mut files: Vec<_> = paths.map(|path| (fs::read(&path).unwrap(), path)).collect();
            files.sort();
            (files, fs::metadata(dir).unwrap().permissions().mode())
        };
        let newer = (FORMAT + 1).to_string();
        let markers = [
            (None, "an older format".to_owned()),
            (Some("1"), "has format 1".to_owned()),
            (Some(newer.as_str()), format!("has format {newer}")),
            (Some(""), "damaged".to_owned()),
        ];
        for name in DATA_FILES {
            for (marker, expected) in &markers {
                let dir = tempfile::tempdir().unwrap();
                fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o755)).unwrap();
                fs::write(dir.path().join(name), "data").unwrap();
                if let Some(marker) = marker {
                    fs::write(dir.path().join(FORMAT_FILE), marker).unwrap();
                }
                let before = contents(dir.path());
                let error = DataDir::open(dir.path()).unwrap_err().to_string();
                assert!(error.contains(expected.as_str()), "{error}");
                assert_eq!(contents(dir.path()), before);
            }
        }
    }

    #[test]
    fn a_damaged_identity_is_not_overwritten() {
        let temporary = tempfile::tempdir().unwrap();
        let dir = DataDir::open(temporary.path()).unwrap();
        fs::write(temporary.path().join(IDENTITY_FILE), "{").unwrap();
        let error = dir.claim(&identity("c1", "worker")).expect_err("damaged");
        assert!(matches!(error, DataDirError::Damaged { .. }));
    }

    #[test]
    fn an_atomic_write_replaces_and_leaves_nothing_behind() {
        use std::os::unix::fs::PermissionsExt;
        let temporary = tempfile::tempdir().unwrap();
        let path = temporary.path().join("a");
        write_atomic(&path, b"one", 0o644).unwrap();
        write_atomic(&path, b"two", 0o600).unwrap();
        let mode = fs::metadata(&path).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        assert_eq!(fs::read(&path).unwrap(), b"two");
        assert_eq!(fs::read_dir(temporary.path()).unwrap().count(), 1);
        // A rename onto a directory fails, and the temporary file is removed.
        let taken = temporary.path().join("d");
        fs::create_dir(&taken).unwrap();
        write_atomic(&taken, b"x", 0o600).expect_err("a directory is there");
        assert_eq!(fs::read_dir(temporary.path()).unwrap().count(), 2);
    }
}
