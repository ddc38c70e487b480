//! The messages from a worker to the shim of a sandbox. The shim responds with the native driver's
//! [`InitReport`]s.
//!
//! Worker and shim are the same executable, so the format needs no versions.
//!
//! [`InitReport`]: crate::sandbox::native::wire::InitReport

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::config::OciConfig;
use crate::sandbox::native::wire::StartRequest;

/// The first message. Its descriptors are the network namespace, the output pipe and, if
/// `start.scratch`, the mount for `/tmp`.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ShimRequest {
    pub(super) runtime: OciConfig,
    /// The name of the container.
    pub(super) id: String,
    /// This sandbox's private directory. The shim creates and removes it.
    pub(super) directory: PathBuf,
    /// The group's path below the root of each hierarchy. `None` on a host without groups.
    pub(super) group: Option<PathBuf>,
    /// Two `cgroup.procs` files: that of the group that the runtime joins, and that of the group
    /// that it does not know.
    pub(super) join: Option<(PathBuf, PathBuf)>,
    /// The file and the text to write to it before a kill. A frozen gVisor receives no message, and
    /// its worker may have exited.
    pub(super) thaw: Option<(PathBuf, String)>,
    pub(super) start: StartRequest,
}

/// Every later message: the order to kill the sandbox. When the connection closes, the shim kills
/// the sandbox and cleans up.
pub(super) const KILL: &[u8] = b"kill";
