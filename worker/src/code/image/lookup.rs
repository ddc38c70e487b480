//! Path lookups in an image's tree, resolved as a program in the sandbox would resolve them.
//! Absolute links resolve to the tree's root, never to the host's.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd as _, OwnedFd};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{OFlag, OpenHow, ResolveFlag, openat2};
use nix::sys::stat::{FileStat, fstat};

/// The maximum number of attempts of a lookup. The kernel returns `EAGAIN` for a path with `..` if
/// anything on the host is mounted or renamed meanwhile.
const ATTEMPTS_MAX: usize = 16;

fn open(root: &Path, path: &str) -> io::Result<OwnedFd> {
    let root = File::open(root)?;
    for _ in 0..ATTEMPTS_MAX {
        let how = OpenHow::new()
            .flags(OFlag::O_PATH | OFlag::O_CLOEXEC)
            .resolve(ResolveFlag::RESOLVE_IN_ROOT | ResolveFlag::RESOLVE_NO_MAGICLINKS);
        match openat2(root.as_fd(), path, how) {
            Err(Errno::EAGAIN) => {}
            opened => return Ok(opened?),
        }
    }
    Err(Errno::EAGAIN.into())
}

/// Logs the error of a lookup, unless it only means that the path leads to no file.
fn log_failure(error: &io::Error) {
    let is_absent = matches!(
        error.raw_os_error(),
        Some(libc::ENOENT | libc::ENOTDIR | libc::ELOOP | libc::ENAMETOOLONG | libc::EINVAL)
    );
    if !is_absent {
        tracing::warn!(%error, "cannot look up a file in a sandbox's root");
    }
}

fn stat(root: &Path, path: &str) -> Option<FileStat> {
    let stat = open(root, path).and_then(|file| fstat(&file).map_err(io::Error::from));
    stat.inspect_err(log_failure).ok()
}

/// Returns the absolute path in the tree, without symbolic links, of the regular file at `path`.
pub(crate) fn find_file(root: &Path, path: &str) -> Option<PathBuf> {
    let find = || -> io::Result<Option<PathBuf>> {
        let file = open(root, path)?;
        let is_regular = fstat(&file)?.st_mode & libc::S_IFMT == libc::S_IFREG;
        let on_host = std::fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd()))?;
        let relative = on_host
            .strip_prefix(root.canonicalize()?)
            .map_err(io::Error::other)?;
        Ok(is_regular.then(|| Path::new("/").join(relative)))
    };
    find().inspect_err(log_failure).ok()?
}

/// Whether an absolute path is a directory in the tree.
pub(crate) fn has_directory(root: &Path, path: &str) -> bool {
    stat(root, path).is_some_and(|stat| stat.st_mode & libc::S_IFMT == libc::S_IFDIR)
}

/// Finds a program as a shell does. A name with a slash is a path, and other names are searched in
/// `PATH`. `Err` has the error message as Go words it. The kernel decides later whether the path
/// can be executed.
pub(crate) fn find_program(
    root: &Path,
    program: &str,
    search: &str,
    working_dir: &str,
) -> Result<String, String> {
    if program.starts_with('/') {
        return Ok(program.to_owned());
    }
    if program.contains('/') {
        return Ok(format!("{}/{program}", working_dir.trim_end_matches('/')));
    }
    let directories = search
        .split(':')
        .filter(|directory| directory.starts_with('/'));
    let mut candidates =
        directories.map(|directory| format!("{}/{program}", directory.trim_end_matches('/')));
    let is_program = |path: &String| {
        stat(root, path).is_some_and(|stat| {
            stat.st_mode & libc::S_IFMT == libc::S_IFREG && stat.st_mode & 0o111 != 0
        })
    };
    candidates
        .find(is_program)
        .ok_or_else(|| format!("exec: \"{program}\": executable file not found in $PATH"))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    #[test]
    fn links_lead_within_the_tree_and_names_are_searched_for() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path();
        fs::create_dir_all(root.join("usr/bin")).unwrap();
        fs::create_dir_all(root.join("opt/deep")).unwrap();
        fs::write(root.join("opt/deep/python"), "").unwrap();
        fs::write(root.join("usr/bin/text"), "").unwrap();
        let executable = fs::Permissions::from_mode(0o755);
        fs::set_permissions(root.join("opt/deep/python"), executable).unwrap();
        symlink("usr/bin", root.join("bin")).unwrap();
        symlink("/opt/deep/python", root.join("usr/bin/python")).unwrap();
        // These links point to files that exist on the host but not in the image, so the lookup
        // must not find them.
        symlink("/bin/sh", root.join("usr/bin/sh")).unwrap();
        symlink("../../../../../../../../etc", root.join("out")).unwrap();
        let find = |program: &str| find_program(root, program, "relative:/none:/bin/", "/w/");
        assert_eq!(find("python").unwrap(), "/bin/python");
        assert_eq!(find("/any/where").unwrap(), "/any/where");
        assert_eq!(find("./run").unwrap(), "/w/./run");
        for missing in ["sh", "text", "ruby", ""] {
            let error = find(missing).unwrap_err();
            assert!(
                error.ends_with("executable file not found in $PATH"),
                "{error}"
            );
        }
        assert!(has_directory(root, "/opt/deep") && has_directory(root, "/bin"));
        for none in ["/out", "/etc", "/usr/bin/text", "/proc/self/root"] {
            assert!(!has_directory(root, none), "{none}");
        }
    }
}
