//! The messages between worker and spawner, and from a sandbox's init to the spawner.
//!
//! Worker and spawner are the same executable, so the format needs no versions. One message is one
//! packet of a `SOCK_SEQPACKET` unix socket. Descriptors travel beside it.

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::sandbox::driver::SandboxProcess;
use crate::sandbox::sys;

/// The maximum message size in bytes. The environment of a function is at most 4 KiB, and a layer
/// list is short. The value is below the default send buffer of a unix socket (208 KiB), into which
/// a packet must fit.
pub(crate) const MESSAGE_MAX: usize = 128 * 1024;

/// A request from the worker.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    /// The first message. It names the state directory, in which the spawner uses the
    /// subdirectories `dev` and `stage`.
    Configure { state_dir: String },
    /// The request to create a sandbox. Its descriptors come in this order:
    /// - the network namespace
    /// - the output pipe
    /// - the `tasks` files to join
    /// - if `cgroup_dir`: the version 2 group in which init starts
    /// - if `scratch`: the mount for `/tmp`
    /// - if there is a `file_system`: its mount
    /// - if there are `extensions`: the pipe for their output, and the socket for [`InitCommand`]s
    /// - if `held`: the socket for the [`AssignOrder`]
    /// - for [`SnapshotRole::Restore`]: the mounts of CRIU's pack and of the snapshot
    Start(Box<StartRequest>),
}

/// The description of one sandbox, validated by the driver.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct StartRequest {
    /// The id by which the spawner's replies refer to this sandbox.
    pub(crate) key: u64,
    pub(crate) root: String,
    pub(crate) mounts: Vec<MountRequest>,
    /// The cgroup directories to mount below `/sys`. Empty if the host has no cgroups, or if the
    /// sandbox's root has no `/sys`.
    pub(crate) groups: Vec<MountRequest>,
    pub(crate) argv: Vec<String>,
    /// The environment as `NAME=value`.
    pub(crate) env: Vec<String>,
    pub(crate) cwd: String,
    pub(crate) hostname: String,
    pub(crate) tmp_mib: u32,
    /// The first host uid (and gid) of the sandbox's range.
    pub(crate) uid_base: u32,
    /// The number of cgroup v1 `tasks` file descriptors that are attached to the message.
    pub(crate) tasks: usize,
    /// Whether the descriptor of a cgroup v2 directory is attached to the message.
    pub(crate) cgroup_dir: bool,
    /// Whether the descriptor of a detached mount for `/tmp` is attached to the message.
    pub(crate) scratch: bool,
    /// The `uid_base` with which the files of a reused `/tmp` are stored, if it is another one.
    pub(crate) scratch_uid_base: Option<u32>,
    /// The function's file system. The descriptor of its detached mount is attached to the message.
    pub(crate) file_system: Option<FileSystemRequest>,
    /// The programs that start first. `argv` then waits for [`InitCommand::StartRuntime`].
    pub(crate) extensions: Vec<String>,
    /// The environment of the extensions as `NAME=value`.
    pub(crate) extension_env: Vec<String>,
    /// Whether this is a prepared sandbox, which waits for an [`AssignOrder`]. `argv`, if any, is
    /// then the program that waits in it.
    pub(crate) held: bool,
    pub(crate) snapshot: SnapshotRole,
}

impl StartRequest {
    /// Whether the sandbox can leave files in an access point.
    pub(crate) fn has_writable_file_system(&self) -> bool {
        self.file_system
            .as_ref()
            .is_some_and(|mount| mount.writable)
    }
}

/// The mount of an access point.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct FileSystemRequest {
    /// The path inside the sandbox, directly below `/mnt`.
    pub(crate) target: String,
    pub(crate) writable: bool,
    /// The ids that the function's user has on the disk. `None` if the file server decides that.
    pub(crate) owner: Option<FileOwner>,
}

/// The ids with which files are stored.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct FileOwner {
    pub(crate) uid: u32,
    pub(crate) gid: u32,
}

/// The relation of a sandbox to a snapshot.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum SnapshotRole {
    None,
    /// A snapshot of the sandbox will be taken.
    Template,
    /// The sandbox continues a snapshot.
    Restore,
}

/// The message that assigns a function to a prepared sandbox. The worker sends it directly, not
/// through the spawner, together with the descriptors of the mounts for `targets`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct AssignOrder {
    pub(crate) argv: Vec<String>,
    /// The environment as `NAME=value`.
    pub(crate) env: Vec<String>,
    pub(crate) cwd: String,
    pub(crate) targets: Vec<String>,
}

/// A prepared sandbox's response to an [`AssignOrder`]. The loader process sends `Started` once it
/// has mounted the code, or else its failure. A second message follows if the program cannot be
/// executed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum OrderReport {
    Started,
    Failed(StartFailure),
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct MountRequest {
    pub(crate) source: String,
    pub(crate) target: String,
    pub(crate) writable: bool,
}

impl MountRequest {
    /// Returns a read-only mount of a path of the host.
    pub(crate) fn read_only(source: &Path, target: &str) -> Self {
        Self {
            source: source.to_string_lossy().into_owned(),
            target: target.to_owned(),
            writable: false,
        }
    }
}

/// A response or report from the spawner.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Reply {
    /// The spawner is configured.
    Ready,
    /// The spawner cannot work at all.
    Unusable { step: String, errno: i32 },
    /// The program was executed. The init's pid descriptor is attached.
    Started { key: u64 },
    /// The start failed. No process runs and nothing is left.
    Failed { key: u64, failure: StartFailure },
    /// A started sandbox has exited. `None` means that init was killed and could not report the
    /// program's exit.
    Exited { key: u64, end: Option<ProgramExit> },
}

/// The reason why a start failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum StartFailure {
    /// The program could not be executed.
    Exec { errno: i32 },
    /// A step before the execution failed.
    Setup { step: String, errno: i32 },
    /// The snapshot could not be restored.
    Restore { reason: String },
}

/// How the program exited.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ProgramExit {
    Exited(i32),
    Signaled(i32),
}

/// A message from a sandbox's init to the spawner.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum InitReport {
    Started,
    Failed(StartFailure),
    Ended(ProgramExit),
}

/// A command from the worker to the init of a sandbox with extensions. It does not pass through the
/// spawner.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum InitCommand {
    StartRuntime,
    KillRuntime,
}

/// A message from the init of a sandbox with extensions to the worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ProcessReport {
    ExecFailed(SandboxProcess, i32),
    Ended(SandboxProcess, ProgramExit),
}

/// The maximum size of an [`InitReport`], [`InitCommand`] and [`ProcessReport`] in bytes. Step
/// names are short.
pub(crate) const INIT_REPORT_MAX: usize = 1024;

/// Serialises a message.
pub(crate) fn encode<T: Serialize>(message: &T) -> Vec<u8> {
    serde_json::to_vec(message).expect("plain structs with string keys always serialise")
}

/// Returns the next report from a sandbox's init or shim, or `None` when that has exited. Safe to
/// cancel.
pub(in crate::sandbox) async fn receive<T: DeserializeOwned>(
    socket: &AsyncFd<OwnedFd>,
) -> io::Result<Option<T>> {
    let mut buffer = [0; INIT_REPORT_MAX];
    let read = |socket: &OwnedFd| sys::net::receive(socket, &mut buffer);
    let received = socket.async_io(Interest::READABLE, read).await;
    match received {
        Ok((0, _)) => Ok(None),
        Ok((length, _)) => Ok(Some(serde_json::from_slice(&buffer[..length])?)),
        // The peer exited without reading all of its messages.
        Err(error) if error.kind() == io::ErrorKind::ConnectionReset => Ok(None),
        Err(error) => Err(error),
    }
}

/// Logs an error of [`receive`] for a caller that then treats the sandbox as exited.
pub(in crate::sandbox) fn log_lost_report(error: &io::Error) {
    tracing::warn!(%error, "cannot read a report from a sandbox");
}
