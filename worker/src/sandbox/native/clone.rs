//! Clones a sandbox's init process into its namespaces. The clone runs as a host user dedicated to
//! the sandbox, so that the kernel charges per-user resources to that user.
//!
//! Inotify instances and watches, pending signals and queued messages count against the limits of
//! their own user, and also against those of the user that created the user namespace. If the
//! creator were root, one function could use up the resources of the host's daemons and all other
//! sandboxes.

use std::io::{self, Write as _};
use std::os::fd::BorrowedFd;
use std::sync::Once;

use nix::unistd::{Uid, seteuid};

use crate::sandbox::sys::process::{CloneSide, clone_process, regain_capabilities};

/// The namespaces of a sandbox. The network namespace is created beforehand. Init creates the
/// cgroup namespace once it is in its group.
const NAMESPACES: libc::c_int = libc::CLONE_NEWUSER
    | libc::CLONE_NEWNS
    | libc::CLONE_NEWPID
    | libc::CLONE_NEWIPC
    | libc::CLONE_NEWUTS;

/// Ensures that the warning is logged only once if this host cannot charge each sandbox's kernel
/// resources to its own user.
static LOGGED: Once = Once::new();

/// Clones the sandbox's init process, with the host user `payer` as the creator of its user
/// namespace. If the kernel denies this, root is the creator instead. Sandboxes then still start,
/// but share root's per-user resource limits.
// Harmless: Both errors are reported or returned. Only a closed standard error is ignored.
pub(super) fn clone_init(payer: u32, cgroup: Option<BorrowedFd<'_>>) -> io::Result<CloneSide> {
    let apart = seteuid(Uid::from_raw(payer))
        .map_err(io::Error::from)
        .and_then(|()| regain_capabilities())
        .and_then(|()| clone_process(NAMESPACES, cgroup));
    if let Ok(CloneSide::Child) = apart {
        return Ok(CloneSide::Child);
    }
    // Switch the effective user back to root, which restores the capabilities. This needs no
    // privilege, because the real user is always root.
    seteuid(Uid::from_raw(0))?;
    let rejected = match apart {
        Ok(cloned) => return Ok(cloned),
        Err(rejected) => rejected,
    };
    let shared = clone_process(NAMESPACES, cgroup);
    if let Ok(CloneSide::Parent(..)) = shared {
        LOGGED.call_once(|| {
            // `writeln` is used because `eprintln` would panic if standard error is closed.
            let _ = writeln!(
                io::stderr(),
                "hearth spawner: sandboxes share root's limits of inotify and pending signals: {rejected}"
            );
        });
    }
    shared
}
