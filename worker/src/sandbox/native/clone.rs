//! Clones a sandbox's init into its namespaces, as the host user that the kernel charges for their
//! resources.
//!
//! The kernel charges inotify instances and watches, pending signals and queued messages to their
//! user. It also charges them to the user that created the user namespace, up to the limits of
//! each. If that were root, one function could use up the resources of the host's daemons and all
//! other sandboxes. So each sandbox has a host user of its own.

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

/// Whether the log already says that this host does not charge sandboxes separately.
static LOGGED: Once = Once::new();

/// Clones init, with `payer` as the creator of its user namespace. On a kernel that denies this,
/// the creator is root. That weakens this one protection, but does not prevent any sandbox from
/// starting.
pub(super) fn clone_init(payer: u32, cgroup: Option<BorrowedFd<'_>>) -> io::Result<CloneSide> {
    let apart = seteuid(Uid::from_raw(payer))
        .map_err(io::Error::from)
        .and_then(|()| regain_capabilities())
        .and_then(|()| clone_process(NAMESPACES, cgroup));
    if let Ok(CloneSide::Child) = apart {
        return Ok(CloneSide::Child);
    }
    // The real user is always root, so this needs no privilege. It restores the capabilities.
    seteuid(Uid::from_raw(0))?;
    let rejected = match apart {
        Ok(cloned) => return Ok(cloned),
        Err(rejected) => rejected,
    };
    let shared = clone_process(NAMESPACES, cgroup);
    if let Ok(CloneSide::Parent(..)) = shared {
        LOGGED.call_once(|| {
            // `eprintln` would panic when standard error is closed.
            let _ = writeln!(
                io::stderr(),
                "hearth spawner: sandboxes share root's limits of inotify and pending signals: {rejected}"
            );
        });
    }
    shared
}
