//! The owners of the files that a sandbox sees.
//!
//! Code, layers and runtimes belong to the host's root, which has no id in a sandbox's user
//! namespace. An idmapped mount gives these files to the sandbox's own root instead. Nothing
//! changes on the disk, and no process gets another id. Only read-only mounts are mapped.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::net::UnixStream;

use nix::unistd::Pid;

use super::config::ID_RANGE;
use super::step::{StepContext as _, StepError};
use crate::sandbox::sys::mount::map_owners;
use crate::sandbox::sys::process::{CloneSide, clone_process, exit_now, wait_for};

/// Maps the host ids starting at `uid_base` into a process's user namespace.
pub(super) fn write_id_maps(process: Pid, uid_base: u32) -> Result<(), StepError> {
    let map = format!("0 {uid_base} {ID_RANGE}\n");
    for name in ["uid_map", "gid_map"] {
        fs::write(format!("/proc/{process}/{name}"), &map).step(|| format!("write {name}"))?;
    }
    Ok(())
}

/// Creates a user namespace with a sandbox's uid mapping, for use before the sandbox has its own
/// namespace. The caller must be single-threaded.
pub(in crate::sandbox) fn create_user_namespace(uid_base: u32) -> Result<File, StepError> {
    let (ours, mut inside) = UnixStream::pair().step(|| "create a socket pair".to_owned())?;
    let cloned = clone_process(libc::CLONE_NEWUSER, None).step(|| "clone3".to_owned())?;
    let CloneSide::Parent(process, _) = cloned else {
        // The child only keeps the new namespace alive: it blocks in the read until the parent
        // closes its end of the socket.
        drop(ours);
        // Harmless: The child exits whatever the result is.
        let _ = inside.read(&mut [0]);
        exit_now(0)
    };
    let users = write_id_maps(process, uid_base)
        .and_then(|()| user_namespace_of(process).step(|| "open a user namespace".to_owned()));
    drop(ours);
    wait_for(Some(process)).step(|| "reap a process".to_owned())?;
    users
}

/// Opens the user namespace of a process. Its id maps must be written already.
pub(super) fn user_namespace_of(process: Pid) -> io::Result<File> {
    File::open(format!("/proc/{process}/ns/user"))
}

/// Opens the user namespace of the process behind a pidfd.
pub(super) fn user_namespace_of_pidfd(process: BorrowedFd<'_>) -> io::Result<File> {
    user_namespace_of(pid_of(process)?)
}

/// Returns the id of the process behind a pidfd.
pub(super) fn pid_of(process: BorrowedFd<'_>) -> io::Result<Pid> {
    let info = fs::read_to_string(format!("/proc/self/fdinfo/{}", process.as_raw_fd()))?;
    let pid = info.lines().find_map(|line| line.strip_prefix("Pid:"));
    let pid = pid.and_then(|pid| pid.trim().parse().ok());
    Ok(Pid::from_raw(pid.ok_or(io::ErrorKind::InvalidData)?))
}

/// Makes a detached mount idmapped through the user namespace `users`. If the kernel does not
/// support this for the file system, the mount is left as it is, and its files have no owner in the
/// sandbox.
pub(in crate::sandbox) fn map(tree: impl AsFd, users: impl AsFd) -> io::Result<()> {
    match map_owners(tree, users) {
        Err(error) if is_unsupported(&error) => Ok(()),
        other => other,
    }
}

/// Whether the kernel cannot map this mount. `EPERM` means that the cloned mount is mapped already,
/// as volumes of some containers are.
fn is_unsupported(error: &io::Error) -> bool {
    matches!(
        error.raw_os_error(),
        Some(libc::EINVAL | libc::EPERM | libc::EOPNOTSUPP)
    )
}
