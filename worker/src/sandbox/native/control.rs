//! A running sandbox, as the worker sees it.

use std::fmt::Debug;
use std::fs::File;
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use nix::sched::{CloneFlags, setns};
use parking_lot::{Mutex, MutexGuard};
use socket2::{Domain, Type};
use tokio::net::TcpSocket;
use tokio::sync::{oneshot, watch};

use super::cgroup::{Cgroup, Limits};
use super::cleaner::{OwnedGroup, OwnedScratch};
use super::owners::user_namespace_of_pidfd;
use super::wire::ProgramExit;
use crate::sandbox::driver::{CpuUsage, ExitReport, ExitStatus, RuntimeApiStream, SandboxControl};
use crate::sandbox::storage::SandboxTmp;
use crate::sandbox::sys;

const SIGKILL: i32 = libc::SIGKILL;

/// A means to kill a sandbox's processes.
pub(in crate::sandbox) trait Killer: Debug + Send + Sync {
    /// Kills all processes of the sandbox. Processes that have exited are not an error.
    fn kill(&self) -> io::Result<()>;

    /// Whether [`Killer::kill`] works only on processes that are not frozen.
    fn needs_thawed(&self) -> bool {
        false
    }

    /// Returns the process descriptor of Hearth's own init, if the sandbox has one. This init
    /// forwards signals and is in all namespaces of the sandbox.
    fn init(&self) -> Option<BorrowedFd<'_>> {
        None
    }

    /// Sends SIGTERM to the first process, which is the runtime or forwards the signal to it.
    fn terminate(&self) -> io::Result<()> {
        let init = self.init().ok_or(io::ErrorKind::Unsupported)?;
        sys::process::signal_process(init, libc::SIGTERM)
    }

    /// Returns a descriptor with which `setns` enters the sandbox's network namespace.
    fn network(&self) -> io::Result<OwnedFd> {
        let init = self.init().ok_or(io::ErrorKind::Unsupported)?;
        init.try_clone_to_owned()
    }
}

/// Kills a sandbox through the pidfd of its first process, whose death destroys the whole pid
/// namespace.
impl Killer for OwnedFd {
    fn kill(&self) -> io::Result<()> {
        sys::process::signal_process(self, SIGKILL)
    }

    fn init(&self) -> Option<BorrowedFd<'_>> {
        Some(self.as_fd())
    }
}

/// The CPU share of a killed sandbox, in thousandths of a CPU. Freeing its memory takes CPU time, and
/// the worker already counts that memory as free.
const EXIT_SHARE_MILLIS: u32 = 100_000;

/// The state that the table of running sandboxes and the control handle share.
#[derive(Debug)]
pub(in crate::sandbox) struct Sandbox {
    /// The control group, until the sandbox exits. `None` from the start on a host without cgroups.
    group: Mutex<Option<OwnedGroup>>,
    /// The image for `/tmp`, until the sandbox exits. `None` from the start when `/tmp` is a tmpfs.
    scratch: Mutex<Option<Arc<OwnedScratch>>>,
    /// The means to kill the sandbox, set at its start.
    killer: OnceLock<Box<dyn Killer>>,
    /// Whether the worker killed the sandbox.
    killed: AtomicBool,
    end: watch::Sender<Option<ExitReport>>,
}

impl Sandbox {
    pub(in crate::sandbox) fn new(
        group: Option<OwnedGroup>,
        scratch: Option<Arc<OwnedScratch>>,
    ) -> Arc<Self> {
        Arc::new(Self {
            group: Mutex::new(group),
            scratch: Mutex::new(scratch),
            killer: OnceLock::new(),
            killed: AtomicBool::new(false),
            end: watch::Sender::new(None),
        })
    }

    fn group(&self) -> MutexGuard<'_, Option<OwnedGroup>> {
        self.group.lock()
    }

    fn scratch(&self) -> MutexGuard<'_, Option<Arc<OwnedScratch>>> {
        self.scratch.lock()
    }

    /// Runs `action` on the group. Returns `default` if there is no group.
    fn with_group<T>(&self, default: T, action: impl FnOnce(&dyn Cgroup) -> T) -> T {
        self.group()
            .as_ref()
            .map_or(default, |owned| action(owned.group()))
    }

    /// Records that the sandbox is running, and returns its control handle.
    pub(in crate::sandbox) fn on_started(
        self: &Arc<Self>,
        killer: Box<dyn Killer>,
    ) -> LinuxControl {
        // Harmless: The killer is not set yet, because only the first start report is delivered.
        let _ = self.killer.set(killer);
        LinuxControl(Arc::clone(self))
    }

    pub(super) fn kill(&self) {
        if self.end.borrow().is_some() {
            return;
        }
        self.killed.store(true, Ordering::Relaxed);
        let needs_thawed = self
            .killer
            .get()
            .is_some_and(|killer| killer.needs_thawed());
        let thawed = if needs_thawed {
            self.with_group(Ok(()), |group| group.set_frozen(false))
        } else {
            Ok(())
        };
        let killed = self.killer.get().map_or(Ok(()), |killer| killer.kill());
        if let Err(error) = thawed.and(killed) {
            tracing::error!(%error, "a sandbox could not be killed");
        } else if let Err(error) = self.with_group(Ok(()), |g| g.set_share(EXIT_SHARE_MILLIS)) {
            tracing::debug!(%error, "the CPU share of a killed sandbox cannot be raised");
        }
    }

    /// Records that every process of the sandbox has exited, and releases its `/tmp` disk image.
    /// Returns its cgroup, which is removed once the caller drops it.
    pub(in crate::sandbox) fn on_exit(&self, end: Option<ProgramExit>) -> Option<OwnedGroup> {
        let scratch = self.scratch().take();
        if let Some(owned) = scratch {
            // The image may be retained, and needs no room until its next sandbox.
            owned.scratch().ceiling.on_frozen();
        }
        let owned = self.group().take();
        let group = owned.as_ref().map(OwnedGroup::group);
        let was_out_of_memory = group.is_some_and(Cgroup::was_out_of_memory);
        let status = exit_status(end, was_out_of_memory, self.killed.load(Ordering::Relaxed));
        let memory_peak_bytes = group.and_then(Cgroup::memory_peak_bytes);
        self.end.send_replace(Some(ExitReport {
            status,
            memory_peak_bytes,
        }));
        owned
    }
}

/// Returns the reason for the sandbox's exit.
///
/// `end` is the init process's report of how the program exited. The kernel's out-of-memory killer
/// normally sends SIGKILL to the program, but it may kill init, and then there is no report. There
/// is also none after the worker's own kill, which always terminates init.
fn exit_status(end: Option<ProgramExit>, was_out_of_memory: bool, was_killed: bool) -> ExitStatus {
    match end {
        Some(ProgramExit::Signaled(SIGKILL)) if was_out_of_memory => ExitStatus::OutOfMemory,
        None if was_out_of_memory && !was_killed => ExitStatus::OutOfMemory,
        Some(ProgramExit::Exited(code)) => ExitStatus::Exited(code),
        Some(ProgramExit::Signaled(signal)) => ExitStatus::Signaled(signal),
        None => ExitStatus::Signaled(SIGKILL),
    }
}

/// Creates a socket in a network namespace. A separate thread does this and then
/// exits, because no other code may run in that namespace.
async fn socket_inside(network: OwnedFd) -> io::Result<TcpSocket> {
    let (done, created) = oneshot::channel();
    std::thread::Builder::new()
        .name("inside".to_owned())
        .spawn(move || {
            let socket = setns(&network, CloneFlags::CLONE_NEWNET)
                .map_err(io::Error::from)
                .and_then(|()| socket2::Socket::new(Domain::IPV4, Type::STREAM, None));
            let _ = done.send(socket);
        })?;
    let socket = created.await.map_err(io::Error::other)??;
    socket.set_nonblocking(true)?;
    // The socket is not connected yet, but both the standard `TcpStream` and `TcpSocket` can hold
    // an unconnected socket.
    Ok(TcpSocket::from_std_stream(socket.into()))
}

/// The handle with which the worker controls a running sandbox. Dropping it kills the sandbox.
#[derive(Debug)]
pub(in crate::sandbox) struct LinuxControl(Arc<Sandbox>);

impl LinuxControl {
    pub(super) fn has_exited(&self) -> bool {
        self.0.end.borrow().is_some()
    }

    /// Opens the user namespace of a sandbox that has Hearth's own init.
    pub(super) fn user_namespace(&self) -> io::Result<File> {
        let init = self.0.killer.get().and_then(|killer| killer.init());
        user_namespace_of_pidfd(init.ok_or(io::ErrorKind::NotFound)?)
    }

    /// Records that the sandbox writes nothing for now, so that others can have its room in `/tmp`.
    pub(super) fn suspend_scratch(&self) {
        if let Some(owned) = &*self.0.scratch() {
            owned.scratch().ceiling.on_frozen();
        }
    }

    /// Gives room in `/tmp` to a sandbox that is about to run.
    pub(super) fn resume_scratch(&self) {
        if let Some(owned) = &*self.0.scratch()
            && let Err(error) = owned.scratch().ceiling.on_running()
        {
            tracing::warn!(%error, "the ceiling of a sandbox's /tmp cannot be raised");
        }
    }

    /// Applies the limits of the function that takes over a prepared sandbox. `before` are the
    /// limits that the sandbox was created with.
    pub(super) fn set_limits(&self, limits: Limits, before: Limits) -> io::Result<()> {
        self.0
            .with_group(Ok(()), |group| group.change_limits(limits, before))
    }
}

#[async_trait]
impl SandboxControl for LinuxControl {
    async fn wait(&self) -> ExitReport {
        let mut end = self.0.end.subscribe();
        let report = *end
            .wait_for(Option::is_some)
            .await
            .expect("the sender lives in self");
        report.expect("the awaited value is Some")
    }

    fn kill(&self) {
        self.0.kill();
    }

    fn set_cpu(&self, share_millis: u32, quota_millis: u32) -> io::Result<()> {
        let set = |group: &dyn Cgroup| group.set_cpu(share_millis, quota_millis);
        self.0.with_group(Ok(()), set)
    }

    fn set_cpu_share(&self, millis: u32) -> io::Result<()> {
        self.0.with_group(Ok(()), |group| group.set_share(millis))
    }

    fn cpu_usage(&self) -> Option<CpuUsage> {
        self.0.with_group(None, |group| group.cpu_usage())
    }

    fn memory_peak_bytes(&self) -> Option<u64> {
        let ended = *self.0.end.borrow();
        match ended {
            Some(report) => report.memory_peak_bytes,
            None => self.0.with_group(None, |group| group.memory_peak_bytes()),
        }
    }

    fn memory_used_bytes(&self) -> Option<u64> {
        self.0.with_group(None, |group| group.memory_used_bytes())
    }

    fn scratch_usage(&self) -> Option<crate::sandbox::driver::ScratchUsage> {
        let owned = self.0.scratch();
        let usage = owned.as_ref()?.scratch().usage();
        usage
            .inspect_err(|error| tracing::warn!(%error, "a sandbox's /tmp cannot be measured"))
            .ok()
    }

    fn tmp(&self) -> Option<SandboxTmp> {
        let scratch = self.0.scratch().clone()?;
        let end = self.0.end.subscribe();
        Some(SandboxTmp { scratch, end })
    }

    fn freeze(&self) -> io::Result<()> {
        // A sandbox without a cgroup continues to run, so it keeps its room.
        let freeze = |group: &dyn Cgroup| group.set_frozen(true).map(|()| true);
        if self.0.with_group(Ok(false), freeze)? {
            self.suspend_scratch();
        }
        Ok(())
    }

    fn thaw(&self) -> io::Result<()> {
        self.resume_scratch();
        self.0.with_group(Ok(()), |group| group.set_frozen(false))
    }

    fn terminate(&self) -> io::Result<()> {
        let killer = self.0.killer.get().ok_or(io::ErrorKind::Unsupported)?;
        killer.terminate()
    }

    fn was_out_of_memory(&self) -> bool {
        self.0.with_group(false, |group| group.was_out_of_memory())
    }

    fn starved_us(&self) -> i64 {
        self.0.with_group(0, |group| group.starved_us())
    }

    fn init_and_freezer(&self) -> Option<(BorrowedFd<'_>, PathBuf)> {
        let (file, _) = self.0.with_group(None, |group| group.thaw())?;
        Some((self.0.killer.get()?.init()?, file.parent()?.to_owned()))
    }

    async fn connect(&self, port: u16) -> io::Result<Box<dyn RuntimeApiStream>> {
        let killer = self.0.killer.get().ok_or(io::ErrorKind::Unsupported)?;
        let network = killer.network()?;
        let socket = socket_inside(network).await?;
        let stream = socket.connect((Ipv4Addr::LOCALHOST, port).into()).await?;
        stream.set_nodelay(true)?;
        Ok(Box::new(stream))
    }
}

impl Drop for LinuxControl {
    fn drop(&mut self) {
        self.0.kill();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn out_of_memory_is_distinguished_from_other_ends() {
        let killed = Some(ProgramExit::Signaled(SIGKILL));
        assert_eq!(exit_status(killed, true, false), ExitStatus::OutOfMemory);
        assert_eq!(exit_status(killed, false, false), ExitStatus::Signaled(9));
        assert_eq!(exit_status(None, true, false), ExitStatus::OutOfMemory);
        assert_eq!(exit_status(None, true, true), ExitStatus::Signaled(9));
        assert_eq!(exit_status(None, false, false), ExitStatus::Signaled(9));
        // A child of the program was killed at the memory limit, but the program continued and
        // exited by itself.
        assert_eq!(
            exit_status(Some(ProgramExit::Exited(3)), true, false),
            ExitStatus::Exited(3)
        );
        assert_eq!(
            exit_status(Some(ProgramExit::Signaled(11)), true, false),
            ExitStatus::Signaled(11)
        );
    }
}
