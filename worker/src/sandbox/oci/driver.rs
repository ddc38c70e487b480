//! The [`Driver`] for OCI runtimes. It takes parts from the native driver and starts a shim for
//! each sandbox.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::{Arc, Weak};
use std::time::Duration;

use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::sys::socket::{AddressFamily, SockFlag, SockType, socketpair};
use tokio::io::unix::AsyncFd;
use tokio::process::{Child, Command};
use tokio::sync::oneshot;

use super::config::OciConfig;
use super::directory;
use super::init_files::InitFiles;
use super::wire::{KILL, ShimRequest, TERMINATE};
use crate::sandbox::driver::{DriverError, SandboxControl as _, SandboxSpec, StartedSandbox};
use crate::sandbox::native::control::{Killer, LinuxControl, Sandbox};
use crate::sandbox::native::driver::{NativeDriver, SandboxParts};
use crate::sandbox::native::processes::ExtensionChannels;
use crate::sandbox::native::slots::Slot;
use crate::sandbox::native::wire::{
    InitReport, ProgramExit, StartFailure, StartRequest, encode, log_lost_report, receive,
};
use crate::sandbox::native::{SpawnerCommand, cgroup};
use crate::sandbox::sys;

/// The time limit for a sandbox start. It exceeds the longest regular start, which is two calls of
/// the OCI runtime that the shim each abandons after 30 s.
const START_DEADLINE: Duration = Duration::from_secs(70);

/// The time limit for a shim's cleanup. After it the worker kills the shim, and the next worker
/// process removes the sandbox's cgroup.
const CLEAR_DEADLINE: Duration = Duration::from_secs(40);

/// The search path for programs that runtimes may need (mkfs, ip...).
const PATH: &str = "/usr/sbin:/usr/bin:/sbin:/bin:/usr/local/sbin:/usr/local/bin";

/// A driver that creates sandboxes with one OCI runtime.
#[derive(Debug)]
pub struct OciDriver {
    runtime: OciConfig,
    /// The command that starts a shim.
    shim: SpawnerCommand,
    init: InitFiles,
    /// The directory for the bundles of running sandboxes.
    state_dir: PathBuf,
    native: Arc<NativeDriver>,
}

impl OciDriver {
    /// Returns a driver that creates sandboxes with `runtime`, from the parts of `native`.
    /// `state_dir` is exclusive to this driver. Leftovers from an earlier worker process are
    /// removed. That process's sandboxes were terminated when `native` was opened. Blocks briefly.
    #[must_use]
    pub fn open(
        runtime: OciConfig,
        shim: SpawnerCommand,
        state_dir: PathBuf,
        native: Arc<NativeDriver>,
    ) -> Self {
        if let Err(error) = directory::create_empty(&state_dir) {
            let directory = state_dir.display();
            tracing::warn!(%error, %directory, "the bundles of earlier sandboxes cannot be removed; they contain environment variables of functions");
        }
        Self {
            runtime,
            init: InitFiles::find(&shim),
            shim,
            state_dir,
            native,
        }
    }

    /// Does the same as [`crate::sandbox::driver::Driver::start`].
    ///
    /// # Errors
    /// The same errors.
    pub async fn start(&self, spec: SandboxSpec) -> Result<StartedSandbox, DriverError> {
        self.check_installed()?;
        let program = spec.argv.first().cloned().unwrap_or_default();
        let uid_base = (!self.runtime.user_namespace).then_some(0);
        let mut spec = spec;
        spec.pids_max = self.runtime.host_pids(spec.pids_max);
        let provided = self.native.provide(&spec, uid_base).await?;
        let SandboxParts {
            mut request,
            slot,
            network,
            listeners,
            group,
            scratch,
            output,
            output_write,
            ..
        } = provided;
        let has_extensions = !request.extensions.is_empty();
        // Init installs the filter that protects an access point, because a runtime may ignore
        // the one in its configuration.
        let has_init =
            has_extensions || self.runtime.has_root_init() || request.has_writable_file_system();
        let init = has_init.then(|| self.add_init(&mut request)).transpose();
        let init = init.map_err(setup("create the socket of a sandbox's init"))?;
        let request = ShimRequest {
            runtime: self.runtime.clone(),
            directory: self.state_dir.join(&spec.id),
            id: spec.id,
            group: group.as_ref().map(|owned| owned.group().oci_path()),
            join: group
                .as_ref()
                .and_then(|owned| owned.group().unknown_to_runtimes()),
            thaw: group
                .as_ref()
                .and_then(|owned| owned.group().thaw())
                .map(|(file, word)| (file, word.to_owned())),
            has_init,
            start: request,
        };
        let mount = scratch.as_ref().map(|owned| owned.scratch().take_mount());
        let mount = mount.transpose().map_err(setup("duplicate a descriptor"))?;
        let sandbox = Sandbox::new(group, scratch);
        let (shim, socket) = self.launch()?;
        let mut descriptors = vec![network.as_fd(), output_write.as_fd()];
        descriptors.extend(mount.iter().map(AsFd::as_fd));
        descriptors.extend(spec.storage.tree());
        if let Some(init) = &init {
            descriptors.push(init.inside.as_fd());
            descriptors.extend(has_extensions.then(|| init.write.as_fd()));
        }
        sys::net::send(socket.get_ref(), &encode(&request), &descriptors)
            .map_err(setup("send a request to the shim"))?;
        drop(output_write);
        let started = ShimSandbox {
            shim,
            socket: Arc::new(socket),
            sandbox,
            network,
            slot,
        };
        let (response, answered) = oneshot::channel();
        // A separate task runs until the shim exits. If the caller stops waiting, the task still
        // shuts the new sandbox down cleanly.
        tokio::spawn(started.run(program.clone(), response));
        let control = answered.await.map_err(|_| DriverError::Closed)??;
        if let Some(init) = init.as_ref().filter(|_| !has_extensions) {
            wait_for_init(init, &control, program).await?;
        }
        let init = init.filter(|_| has_extensions);
        Ok(StartedSandbox {
            runtime_api: Box::new(listeners.runtime_api),
            endpoint: Box::new(listeners.endpoint),
            dns: Some(listeners.dns),
            traces: Some(listeners.traces),
            output: Box::new(output),
            control: Box::new(control),
            extensions: init.map(ExtensionChannels::into_started),
        })
    }

    /// Checks for the runtime at each start, because gVisor's pack may arrive while the worker runs.
    fn check_installed(&self) -> Result<(), DriverError> {
        if self.runtime.program.is_file() {
            return Ok(());
        }
        Err(DriverError::Unsupported(format!(
            "its sandbox needs {}, which the worker lacks. For gVisor, run `hearth runtime install gvisor --cluster`",
            self.runtime.program.display()
        )))
    }

    /// Makes Hearth's init the sandbox's program, and sends it the original request.
    fn add_init(&self, request: &mut StartRequest) -> io::Result<ExtensionChannels> {
        let channels = ExtensionChannels::create()?;
        sys::net::send(channels.socket().get_ref(), &encode(&*request), &[])?;
        self.init.apply(request);
        Ok(channels)
    }

    fn launch(&self) -> Result<(Child, AsyncFd<OwnedFd>), DriverError> {
        let kind = SockType::SeqPacket;
        let (ours, theirs) = socketpair(AddressFamily::Unix, kind, None, SockFlag::SOCK_CLOEXEC)
            .map_err(|errno| setup("create the shim's socket")(errno.into()))?;
        fcntl(&ours, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))
            .map_err(|errno| setup("create the shim's socket non-blocking")(errno.into()))?;
        let process = Command::new(&self.shim.program)
            .args(&self.shim.args)
            .env_clear()
            .env("PATH", PATH)
            .stdin(Stdio::from(theirs))
            .stdout(Stdio::null())
            .spawn()
            .map_err(setup("start the shim"))?;
        let socket = sys::net::watch(ours).map_err(setup("watch the shim's socket"))?;
        Ok((process, socket))
    }
}

fn setup(step: &str) -> impl FnOnce(io::Error) -> DriverError {
    let step = step.to_owned();
    |source| DriverError::Setup { step, source }
}

/// Waits until an init without extensions has executed the program.
async fn wait_for_init(
    init: &ExtensionChannels,
    control: &LinuxControl,
    program: String,
) -> Result<(), DriverError> {
    tokio::select! {
        biased;
        started = wait_until_started(init.socket(), program) => started,
        // The sandbox's exit report tells the caller why, for example that its memory was too small.
        _ = control.wait() => Ok(()),
    }
}

/// Waits for the report of a shim or an init that the program was executed.
async fn wait_until_started(socket: &AsyncFd<OwnedFd>, program: String) -> Result<(), DriverError> {
    let report = tokio::time::timeout(START_DEADLINE, receive::<InitReport>(socket)).await;
    match report {
        Ok(Ok(Some(InitReport::Started))) => Ok(()),
        Ok(Ok(Some(InitReport::Failed(StartFailure::Exec { errno })))) => Err(DriverError::Exec {
            program,
            source: io::Error::from_raw_os_error(errno),
        }),
        Ok(Ok(Some(InitReport::Failed(StartFailure::Setup { step, errno })))) => {
            Err(setup(&step)(io::Error::from_raw_os_error(errno)))
        }
        Ok(Ok(Some(InitReport::Ended(_) | InitReport::Failed(_)) | None)) => {
            Err(DriverError::Closed)
        }
        Ok(Err(source)) => Err(setup("read the shim's report")(source)),
        Err(_) => Err(setup("wait for the shim")(io::ErrorKind::TimedOut.into())),
    }
}

/// A sandbox that is being created, and later runs.
struct ShimSandbox {
    shim: Child,
    socket: Arc<AsyncFd<OwnedFd>>,
    sandbox: Arc<Sandbox>,
    /// The network namespace.
    network: Arc<File>,
    /// The slot, released once the shim has exited.
    slot: Slot,
}

impl ShimSandbox {
    /// Runs the sandbox. Sends the control handle to the caller once the program was executed, and
    /// returns when the sandbox has been cleaned up.
    async fn run(
        self,
        program: String,
        response: oneshot::Sender<Result<LinuxControl, DriverError>>,
    ) {
        match wait_until_started(&self.socket, program).await {
            Ok(()) => {
                let killer = ShimKiller {
                    socket: Arc::clone(&self.socket),
                    network: Arc::downgrade(&self.network),
                };
                let control = self.sandbox.on_started(Box::new(killer));
                // Harmless: If the caller stopped waiting, the dropped handle kills the sandbox.
                let _ = response.send(Ok(control));
                self.keep().await;
            }
            Err(error) => {
                // Harmless: The caller has stopped waiting, so this sandbox is not needed.
                let _ = response.send(Err(error));
                self.end(None).await;
            }
        }
    }

    async fn keep(self) {
        let report = receive::<InitReport>(&self.socket).await;
        let end = match report.inspect_err(log_lost_report).ok().flatten() {
            Some(InitReport::Ended(end)) => Some(end),
            // The shim was killed. Any processes that it left are killed when the sandbox's cgroup
            // is cleared.
            _ => None,
        };
        self.end(end).await;
    }

    /// Records the sandbox's exit, then makes the shim clean up.
    async fn end(mut self, end: Option<ProgramExit>) {
        let group = self.sandbox.on_exit(end);
        // Shut the connection down explicitly to tell the shim to clean up. Dropping the socket
        // would not close it, because the `ShimKiller` shares it for as long as the control handle
        // lives.
        let raw = std::os::fd::AsRawFd::as_raw_fd(self.socket.get_ref());
        // Harmless: The socket is already disconnected when the shim has exited.
        let _ = nix::sys::socket::shutdown(raw, nix::sys::socket::Shutdown::Write);
        let ended = tokio::time::timeout(CLEAR_DEADLINE, self.shim.wait()).await;
        if ended.is_err() {
            tracing::warn!("the shim of a sandbox did not exit in time, so it is killed");
            // Harmless: This fails only if the shim has exited meanwhile.
            let _ = self.shim.kill().await;
        }
        // Kill any processes left in the cgroup, because a shim that was killed has cleaned up
        // nothing. The cgroup is removed only now, after the OCI runtime has finished with it.
        let clear = move || group.map_or(Ok(()), |owned| cgroup::clear(owned.group()));
        let cleared = hearth_node::blocking::run(clear).await;
        if let Err(error) = cleared.map_err(io::Error::other).flatten() {
            tracing::error!(%error, "processes of a sandbox cannot be killed; its user ids are not used again");
            std::mem::forget(self.slot);
        }
    }
}

/// Kills an OCI sandbox by sending a message to its shim.
#[derive(Debug)]
struct ShimKiller {
    socket: Arc<AsyncFd<OwnedFd>>,
    /// The reference is weak, because the namespace must not outlive the sandbox.
    network: Weak<File>,
}

impl Killer for ShimKiller {
    fn needs_thawed(&self) -> bool {
        // The OCI runtime may send the kill through the sandbox's own kernel, which cannot act
        // while the sandbox is frozen.
        true
    }

    fn terminate(&self) -> io::Result<()> {
        sys::net::send(self.socket.get_ref(), TERMINATE, &[])
    }

    fn network(&self) -> io::Result<OwnedFd> {
        let network = self.network.upgrade().ok_or(io::ErrorKind::NotFound)?;
        network.as_fd().try_clone_to_owned()
    }

    fn kill(&self) -> io::Result<()> {
        match sys::net::send(self.socket.get_ref(), KILL, &[]) {
            // These errors are harmless: either the shim has exited, or its socket is full of
            // unread kill messages.
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::BrokenPipe
                        | io::ErrorKind::WouldBlock
                        | io::ErrorKind::NotConnected
                ) =>
            {
                Ok(())
            }
            other => other,
        }
    }
}
