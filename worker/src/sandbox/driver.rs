//! The interface between the worker and the drivers that create sandboxes.
//!
//! The pool and the invoke path know only these traits. There are three implementations:
//! - [`super::native`] uses Linux namespaces and cgroups.
//! - [`super::oci`] uses any OCI runtime.
//! - [`super::fake`] has no process at all. It is for simulation.
//!
//! This module does no IO.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::net::SocketAddrV4;
use std::os::fd::BorrowedFd;
use std::path::{Path, PathBuf};

use async_trait::async_trait;
use hearth_node::disk::DiskSpace;
use hearth_node::dns::DnsServer;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncWrite};

use super::private::{PrivateInterface, PrivateNetworks, SandboxNetwork};
use super::storage::{SandboxStorage, SandboxTmp};
use super::trace_ports::TracePorts;

/// The address that the Runtime API listens on inside every sandbox.
///
/// The address is constant, because each sandbox has its own network namespace.
/// `AWS_LAMBDA_RUNTIME_API` must carry this address.
pub const RUNTIME_API_ADDRESS: &str = "127.0.0.1:9001";

/// The file of a snapshot that its copies map. Its memory is in use until the last copy exits.
pub(crate) const SHARED_MEMORY: &str = "hearth-shared-memory";

/// The address inside every sandbox at which functions reach AWS's APIs.
///
/// The worker relays the connections to a gateway. The address equals a gateway's default address
/// on a single machine, so that URLs returned to clients on that machine are valid in functions
/// too.
pub const ENDPOINT_ADDRESS: &str = "127.0.0.1:9100";

/// The other addresses of the functions' AWS endpoint. AWS's host names resolve to them.
pub const NAMED_ADDRESSES: [&str; 2] = ["127.0.0.1:443", "127.0.0.1:80"];

/// The address of the resolver inside every sandbox.
pub const DNS_ADDRESS: &str = "127.0.0.1:53";

/// An empty file in every sandbox. The cluster's CA is mounted there if the root has no trust store.
pub const CERTIFICATE: &str = "/dev/hearth-endpoint.pem";

/// The user id that the function's processes see as their own. AWS's `sbx_user1051` is 993 too.
pub const SANDBOX_UID: u32 = 993;

/// The group id that the function's processes see as their own.
pub const SANDBOX_GID: u32 = 990;

/// The CPU share with which every sandbox starts, in thousandths of a CPU. With the share of their
/// memory limit, small functions would start last on a busy host.
pub const INIT_SHARE_MILLIS: u32 = 1_000;

/// The worker component that creates sandboxes. Each worker has one.
#[async_trait]
pub trait Driver: Send + Sync + Debug {
    /// Creates a sandbox and starts `spec.argv` in it.
    ///
    /// Returns once the program was executed, which is before it is initialised. On `Err` nothing
    /// is left behind.
    ///
    /// # Errors
    /// A [`DriverError`]. Its variants say which party caused the failure.
    async fn start(&self, spec: SandboxSpec) -> Result<StartedSandbox, DriverError>;

    /// Builds a sandbox that is not yet assigned to a function (see [`PreparedSandbox`]).
    /// `spec.argv` is the program that waits in the sandbox, if there is one. `spec.env` is the
    /// environment of that program. The memory limit is set later.
    ///
    /// # Errors
    /// The errors of [`Driver::start`], and [`DriverError::Unsupported`] where nothing can be
    /// prepared.
    async fn prepare(&self, _spec: SandboxSpec) -> Result<Box<dyn PreparedSandbox>, DriverError> {
        Err(DriverError::Unsupported(
            "this driver prepares no sandboxes".to_owned(),
        ))
    }

    /// Whether [`Driver::prepare`] creates the same kind of sandbox as [`Driver::start`] creates
    /// for a specification that names no driver.
    fn can_prepare(&self) -> bool {
        false
    }

    /// Returns the counters of the CPUs that sandboxes run on, or `None` if they use no real CPU.
    fn cpu_times(&self) -> Option<CpuTimes> {
        None
    }

    /// Returns the number of sandboxes that can exist at a time. It is at least 1.
    fn sandboxes_max(&self) -> u32 {
        u32::MAX
    }

    /// Limits the memory of all sandboxes together, in MB. At the limit the kernel pauses the
    /// processes that grow. It kills none, because the worker chooses which sandboxes stop.
    ///
    /// # Errors
    /// The kernel's error. Without cgroups the result is `Ok`, and the call has no effect.
    fn limit_memory(&self, _mib: u64) -> io::Result<()> {
        Ok(())
    }

    /// Returns the memory of all sandboxes together, or `None` without cgroups.
    fn memory_usage(&self) -> Option<MemoryUsage> {
        None
    }

    /// Returns the space of the disk that has the sandboxes' `/tmp`, or `None` if no disk has them.
    fn scratch_space(&self) -> Option<DiskSpace> {
        None
    }

    /// Whether sandboxes run real programs from their root file system, unlike those of a simulation.
    fn runs_programs(&self) -> bool {
        true
    }

    /// Returns the component that creates interfaces in private networks, if the driver has one.
    fn private_networks(&self) -> Option<&dyn PrivateNetworks> {
        None
    }

    /// Returns the component that takes and restores snapshots, if the driver of this name has one
    /// (see [`SandboxSpec::driver`]).
    fn checkpointer(&self, _driver: Option<&str>) -> Option<&dyn Checkpointer> {
        None
    }

    /// Returns the features that this host lacks, one line each. The list is empty when nothing is
    /// missing.
    fn diagnose(&self) -> Vec<Diagnosis>;

    /// Kills every sandbox and releases the driver's resources. `start` fails from then on.
    async fn shutdown(&self);
}

/// Takes snapshots of running sandboxes, and starts sandboxes from them (ADR 56).
///
/// A snapshot is a flat directory of regular files. It holds the program with its descendants, and
/// the contents of `/tmp` and `/dev/shm`. It is not encrypted, so it belongs on a tmpfs, in a
/// parent directory that only root can enter. The directory itself needs mode 0755, its files 0644.
#[async_trait]
pub trait Checkpointer: Send + Sync + Debug {
    /// Returns a text that changes whenever this host can no longer restore its earlier snapshots.
    /// It does not cover the [`SandboxSpec`], or the files that it names.
    ///
    /// # Errors
    /// [`DriverError::Snapshot`] with the reason why this host cannot take snapshots now.
    async fn fingerprint(&self) -> Result<String, DriverError>;

    /// Does the same as [`Driver::start`] for a sandbox of which a snapshot will be taken. It must
    /// serve no invocations.
    ///
    /// # Errors
    /// The errors of [`Driver::start`].
    async fn start_template(&self, spec: SandboxSpec) -> Result<StartedSandbox, DriverError>;

    /// Writes a snapshot of at most `bytes_max` into the empty `directory`, and kills the sandbox,
    /// also on failure. The sandbox must come from [`Checkpointer::start_template`]. The snapshot
    /// has all its processes.
    ///
    /// # Errors
    /// [`DriverError::Snapshot`] with the reason. The caller removes the directory.
    async fn checkpoint(
        &self,
        sandbox: &dyn SandboxControl,
        directory: &Path,
        bytes_max: u64,
        requests: &PendingRequests,
    ) -> Result<(), DriverError>;

    /// Creates a sandbox as [`Driver::start`] does, but continues the snapshot's processes instead
    /// of starting `spec.argv`. The root and the mounts must have the same contents as at the
    /// checkpoint. `directory` is only read, and only until this returns.
    ///
    /// The connections to the Runtime API are replaced by new ones, on which the pending requests
    /// arrive again. Connections within the sandbox stay open. All others are closed.
    ///
    /// # Errors
    /// The errors of [`Driver::start`], and [`DriverError::Snapshot`]. No code of the function has
    /// run then, and nothing is left behind.
    async fn restore(
        &self,
        spec: SandboxSpec,
        directory: &Path,
    ) -> Result<StartedSandbox, DriverError>;
}

/// A sandbox that is not yet assigned to a function. Everything but the function's code is in
/// place.
///
/// The sandbox has either no program or a *stem cell*. A stem cell is a pre-started runtime that
/// has loaded the parts that all its functions need, and waits. Dropping this value terminates the
/// sandbox.
#[async_trait]
pub trait PreparedSandbox: Send + Sync + Debug {
    /// Whether the sandbox can still be used. It cannot if its program exited by itself.
    fn is_alive(&self) -> bool;

    /// Links the sandbox to an interface in a private network, so that its start takes less time.
    /// The sandbox can then only be started with an address of this interface.
    ///
    /// # Errors
    /// The kernel's error. The sandbox must be dropped then.
    async fn link(&mut self, interface: &dyn PrivateInterface) -> Result<(), DriverError>;

    /// Permanently assigns this sandbox to the function that `spec` describes. The root, the size
    /// of `/tmp` and the host name in `spec` must be those that the sandbox was prepared with. If
    /// `spec` has a private network, it replaces the sandbox's current network. Extensions are not
    /// supported.
    ///
    /// # Errors
    /// The errors of [`Driver::start`]. Nothing is left behind.
    async fn start(self: Box<Self>, spec: SandboxSpec) -> Result<StartedSandbox, DriverError>;
}

/// The complete description of one sandbox for a driver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SandboxSpec {
    /// The sandbox's id, unique within this worker's incarnation. It has ASCII letters, digits, `-`
    /// and `_`, at most 64.
    pub id: String,
    /// The root directory tree of the runtime pack. It is always mounted read-only. It must contain
    /// the directories `proc`, `dev`, `tmp` and every mount's target, because they cannot be
    /// created in a read-only root. If it also contains `sys`, programs can read their cgroup
    /// limits there.
    pub root: PathBuf,
    /// The files that replace those of the root. A prepared sandbox keeps those that it was prepared
    /// with.
    pub root_overrides: Vec<Mount>,
    /// The host directories that are mounted on top of the root, in this order: the code at
    /// `/var/task`, the layers at `/opt`.
    pub mounts: Vec<Mount>,
    /// The program and its arguments. `argv[0]` is an absolute path inside the sandbox.
    pub argv: Vec<String>,
    /// The complete environment. Nothing is inherited.
    pub env: Vec<(String, String)>,
    /// The working directory, an absolute path inside the sandbox.
    pub cwd: PathBuf,
    /// The memory limit in MiB. There is no swap. The CPU share is derived from this limit too.
    pub memory_mib: u32,
    /// The limit for processes and threads together.
    pub pids_max: u32,
    /// The size of the private, writable `/tmp`.
    pub tmp_mib: u32,
    pub storage: SandboxStorage,
    /// The host name inside the sandbox.
    pub hostname: String,
    pub network: SandboxNetwork,
    /// One more address of the functions' AWS endpoint: that of the cluster's own URL.
    pub endpoint_address: Option<SocketAddrV4>,
    /// The name of the driver that creates the sandbox, on a worker that has several. `None` means
    /// the default driver.
    pub driver: Option<String>,
    /// The Lambda extensions, which start before `argv`. If there are any, `argv` starts only on
    /// [`ProcessControl::start_runtime`]. Usually there are none.
    pub extensions: ExtensionsSpec,
}

/// The external Lambda extensions of a sandbox, which run as processes beside the runtime.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ExtensionsSpec {
    /// The programs, as absolute paths inside the sandbox.
    pub programs: Vec<String>,
    /// The complete environment of the programs.
    pub env: Vec<(String, String)>,
}

/// A host directory that is mounted into a sandbox. Set-uid bits and device files in it have no
/// effect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mount {
    /// The directory (or file) of the host.
    pub source: PathBuf,
    /// The absolute path inside the sandbox. It must exist in the root or in an earlier mount.
    pub target: PathBuf,
    /// Whether the sandbox can write to the directory. False for code and layers. When true, files
    /// keep their owner on the host: uid 993 can write only where the tree's mode lets other users
    /// write.
    pub writable: bool,
}

/// A running sandbox. Dropping `control` kills the sandbox.
#[derive(Debug)]
pub struct StartedSandbox {
    /// The listener for the connections that processes inside make to [`RUNTIME_API_ADDRESS`].
    pub runtime_api: Box<dyn RuntimeApiListener>,
    /// The listener for the connections that processes inside make to [`ENDPOINT_ADDRESS`] and
    /// the endpoint's other addresses.
    pub endpoint: Box<dyn RuntimeApiListener>,
    /// The server at [`DNS_ADDRESS`]. It forwards through the sandbox's own network.
    pub dns: Option<DnsServer>,
    /// The sockets for the spans of tracing SDKs.
    pub traces: Option<TracePorts>,
    /// Standard output and standard error, interleaved as written. The stream ends when no process
    /// inside holds it any more.
    pub output: Box<dyn OutputStream>,
    /// The handle that controls the sandbox's lifecycle.
    pub control: Box<dyn SandboxControl>,
    /// The extensions, if the specification has any.
    pub extensions: Option<StartedExtensions>,
}

/// The processes of a sandbox that has extensions beside its runtime.
#[derive(Debug)]
pub struct StartedExtensions {
    /// Standard output and standard error of all extensions, interleaved.
    pub output: Box<dyn OutputStream>,
    /// The handle that controls the processes of the extensions and of the runtime.
    pub processes: Box<dyn ProcessControl>,
}

/// A process of a sandbox with extensions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SandboxProcess {
    /// The program of [`SandboxSpec::argv`].
    Runtime,
    /// The extension at this index of [`ExtensionsSpec::programs`].
    Extension(usize),
}

/// A process lifecycle event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProcessEvent {
    /// The process's program could not be executed, with the error number.
    ExecFailed(SandboxProcess, i32),
    /// The process exited. The sandbox keeps running until the worker terminates it with
    /// [`SandboxControl::kill`].
    Ended(SandboxProcess, ExitStatus),
}

/// Controls the processes of a sandbox with extensions.
#[async_trait]
pub trait ProcessControl: Send + Sync + Debug {
    /// Returns the next event, or `None` once the sandbox has exited. Safe to cancel.
    async fn next(&self) -> Option<ProcessEvent>;

    /// Starts the program of [`SandboxSpec::argv`].
    ///
    /// # Errors
    /// An IO error when the sandbox has exited.
    fn start_runtime(&self) -> io::Result<()>;

    /// Sends SIGKILL only to the runtime. Does nothing if the runtime is not running.
    ///
    /// # Errors
    /// An IO error when the sandbox has exited.
    fn kill_runtime(&self) -> io::Result<()>;
}

/// Standard output and standard error of a sandbox.
pub trait OutputStream: AsyncRead + Send + Unpin + Debug {}
impl<T: AsyncRead + Send + Unpin + Debug> OutputStream for T {}

/// A connection that a process inside a sandbox opened.
pub trait RuntimeApiStream: AsyncRead + AsyncWrite + Send + Unpin + Debug {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin + Debug> RuntimeApiStream for T {}

/// A listener inside a sandbox: for the Runtime API, or for [`ENDPOINT_ADDRESS`].
#[async_trait]
pub trait RuntimeApiListener: Send + Debug {
    /// Returns the next connection from inside. Safe to cancel. It can wait forever once the
    /// sandbox has exited, so the caller must watch [`SandboxControl::wait`] too.
    ///
    /// # Errors
    /// An IO error when the listener can accept no more connections: the sandbox has exited, or the
    /// worker has no more descriptors.
    async fn accept(&mut self) -> io::Result<Box<dyn RuntimeApiStream>>;

    /// Also returns the client's port, if the driver is a [`Checkpointer`].
    ///
    /// # Errors
    /// The errors of [`RuntimeApiListener::accept`].
    async fn accept_with_port(&mut self) -> io::Result<(Box<dyn RuntimeApiStream>, Option<u16>)> {
        Ok((self.accept().await?, None))
    }
}

/// The requests to the Runtime API that have no response yet, as HTTP text by the client's port.
pub type PendingRequests = BTreeMap<u16, String>;

/// The space that a sandbox's `/tmp` takes on the worker's disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScratchUsage {
    /// The bytes that the disk holds, or will hold after the writeback.
    pub used_bytes: u64,
    /// The part that is not written back yet, which the disk still counts as free.
    pub pending_bytes: u64,
}

/// The memory of all sandboxes of a driver, in MB.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryUsage {
    /// The memory that they hold, without the file cache.
    pub used_mib: u64,
    /// The memory that they could hold beside the other programs of the host.
    pub usable_mib: u64,
}

/// The counters of the CPUs that all sandboxes of a driver share.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CpuTimes {
    /// The number of CPUs on which sandboxes may run.
    pub cpus: u64,
    /// The sum of their idle times since boot, in microseconds.
    pub idle_us: u64,
    /// The CPU time of the sandboxes so far, in microseconds, if it is known.
    pub sandboxes_us: Option<u64>,
    /// The CPU limit of the container that holds the sandboxes, if it has one.
    pub quota: Option<CpuQuota>,
}

/// A container's CPU limit, and its use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CpuQuota {
    /// The limit in thousandths of a CPU.
    pub millis: u64,
    /// The CPU time of all its processes so far, in microseconds.
    pub used_us: u64,
}

/// The CPU use of a sandbox, in microseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CpuUsage {
    pub used_us: u64,
    /// The time in which the CPU quota paused the sandbox.
    pub throttled_us: u64,
}

/// Controls one sandbox. All methods are safe to call after the sandbox has exited, and then do
/// nothing.
#[async_trait]
pub trait SandboxControl: Send + Sync + Debug {
    /// Waits for the sandbox to exit: the started program exited and every other process inside was
    /// killed. Any number of callers can wait. Later callers get the same report.
    async fn wait(&self) -> ExitReport;

    /// Kills every process inside, even when frozen. [`SandboxControl::wait`] returns when this is
    /// done.
    fn kill(&self);

    /// Sets the CPU share and the CPU quota, both in thousandths of a CPU. Call it after the init
    /// phase only. A quota during init makes a cold start ten times slower, and AWS boosts init
    /// too.
    ///
    /// # Errors
    /// The kernel's error. Without cgroups the result is `Ok`, and the call has no effect.
    fn set_cpu(&self, share_millis: u32, quota_millis: u32) -> io::Result<()>;

    /// Sets only the CPU share, in thousandths of a CPU.
    ///
    /// # Errors
    /// The errors of [`SandboxControl::set_cpu`].
    fn set_cpu_share(&self, _millis: u32) -> io::Result<()> {
        Ok(())
    }

    /// Returns the peak memory use so far in bytes, or `None` without cgroups.
    fn memory_peak_bytes(&self) -> Option<u64>;

    /// Returns the current memory use in bytes, without the file cache. `None` without cgroups and
    /// after the exit.
    fn memory_used_bytes(&self) -> Option<u64> {
        None
    }

    /// Returns the space that `/tmp` takes, or `None` if it is not on a disk and after the exit.
    fn scratch_usage(&self) -> Option<ScratchUsage> {
        None
    }

    /// Returns `/tmp` for use by a later sandbox, or `None` if it is not on a disk and after the exit.
    fn tmp(&self) -> Option<SandboxTmp> {
        None
    }

    /// Returns the CPU use so far, or `None` without cgroups and after the exit.
    fn cpu_usage(&self) -> Option<CpuUsage> {
        None
    }

    /// Freezes every process inside, between invocations. Returns immediately. The last process
    /// stops a moment later.
    ///
    /// Neither `freeze` nor `thaw` is asynchronous, because the caller orders the calls under a
    /// lock. Both must take microseconds only.
    ///
    /// # Errors
    /// The kernel's error. On a host without any freezer the result is `Ok`, and the call has no
    /// effect.
    fn freeze(&self) -> io::Result<()>;

    /// Lets every process inside run again.
    ///
    /// # Errors
    /// The errors of [`SandboxControl::freeze`].
    fn thaw(&self) -> io::Result<()>;

    /// Sends SIGTERM to the runtime. Does nothing if the runtime is not running.
    ///
    /// # Errors
    /// An IO error when the driver cannot send it. The caller then kills the runtime instead.
    fn terminate(&self) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Whether the kernel has killed a process at the memory limit.
    fn was_out_of_memory(&self) -> bool {
        false
    }

    /// Returns the time for which the sandbox was starved of CPU, in microseconds: its processes
    /// waited for a CPU and none of them had one. The time in which the sandbox's own quota
    /// throttled them is subtracted.
    ///
    /// The kernel counts throttled time for each CPU, so the result can be negative. Only the
    /// difference of two results is meaningful. The result is 0 where the kernel does not report
    /// the time.
    fn starved_us(&self) -> i64 {
        0
    }

    /// Returns the process descriptor of Hearth's own init, and the directory of the cgroup that
    /// freezes the sandbox, if it has both.
    fn init_and_freezer(&self) -> Option<(BorrowedFd<'_>, PathBuf)> {
        None
    }

    /// Connects to a listener on the sandbox's loopback device.
    ///
    /// # Errors
    /// An IO error when nothing listens on the port, or when the driver cannot connect.
    async fn connect(&self, _port: u16) -> io::Result<Box<dyn RuntimeApiStream>> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

/// The report of a sandbox's exit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ExitReport {
    /// The reason for the exit.
    pub status: ExitStatus,
    /// The peak memory use over the sandbox's lifetime, in bytes, where known.
    pub memory_peak_bytes: Option<u64>,
}

/// The reason for a sandbox's exit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExitStatus {
    /// The started program exited by itself with this code.
    Exited(i32),
    /// The started program, or the sandbox as a whole, was killed by this signal (9 after `kill`).
    Signaled(i32),
    /// The kernel killed the sandbox at its memory limit.
    OutOfMemory,
}

/// A feature that this host lacks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Diagnosis {
    /// Whether the missing feature prevents every sandbox. If false, only a protection or an option
    /// is missing.
    pub fatal: bool,
    /// One line for an operator: the missing feature, and the remedy.
    pub message: String,
}

/// The reason why no sandbox was started.
#[derive(Debug, thiserror::Error)]
pub enum DriverError {
    /// The specification violates a rule of [`SandboxSpec`]. The caller caused this failure, and a
    /// retry is useless.
    #[error("invalid sandbox specification: {0}")]
    InvalidSpec(String),
    /// The program could not be executed inside: it is missing, not executable or of a wrong
    /// format. The function caused this failure (AWS: `Runtime.InvalidEntrypoint`).
    #[error("cannot execute {program}")]
    Exec {
        /// The path of the program that could not be executed (`argv[0]`).
        program: String,
        /// The error of `execve`.
        #[source]
        source: io::Error,
    },
    /// A step of creating the sandbox failed. The host caused this failure.
    #[error("sandbox setup failed at {step}")]
    Setup {
        /// A description of the failed step, including the object that it worked on.
        step: String,
        /// The kernel's error.
        #[source]
        source: io::Error,
    },
    /// The worker holds as many sandboxes as its limit allows.
    #[error("all {limit} sandbox slots of this worker are in use")]
    TooManySandboxes {
        /// The maximum number of concurrent sandboxes.
        limit: usize,
    },
    /// This host cannot run sandboxes. The text is a [`Diagnosis`].
    #[error("this host cannot run sandboxes: {0}")]
    Unsupported(String),
    /// A snapshot could not be taken or restored. A normal start may still succeed.
    #[error("{0}")]
    Snapshot(String),
    /// The driver's helper process exited during the start, or the driver was shut down.
    #[error("the sandbox driver is shut down or lost its spawner process")]
    Closed,
}
