//! The worker's end of the socket to the init of a sandbox with extensions ([`super::supervise`]).

use std::io;
use std::os::fd::OwnedFd;

use async_trait::async_trait;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::sys::socket::{AddressFamily, SockFlag, SockType, socketpair};
use nix::unistd::pipe2;
use tokio::io::unix::AsyncFd;
use tokio::net::unix::pipe::Receiver;

use super::wire::{InitCommand, ProcessReport, ProgramExit, encode, log_lost_report, receive};
use crate::sandbox::driver::{ExitStatus, ProcessControl, ProcessEvent, StartedExtensions};
use crate::sandbox::sys;

/// The [`ProcessControl`] of the native driver.
#[derive(Debug)]
struct NativeProcesses(AsyncFd<OwnedFd>);

impl NativeProcesses {
    /// Creates the socket pair. Returns the worker's end and init's end.
    fn create() -> io::Result<(Self, OwnedFd)> {
        let (ours, inside) = socketpair(
            AddressFamily::Unix,
            SockType::SeqPacket,
            None,
            SockFlag::SOCK_CLOEXEC,
        )?;
        fcntl(&ours, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
        Ok((Self(sys::net::watch(ours)?), inside))
    }

    /// Sends a command to the sandbox's init without blocking. Init gets only a few commands, so a
    /// full socket means that it has stopped reading.
    fn send(&self, command: InitCommand) -> io::Result<()> {
        sys::net::send(self.0.get_ref(), &encode(&command), &[])
    }
}

#[async_trait]
impl ProcessControl for NativeProcesses {
    async fn next(&self) -> Option<ProcessEvent> {
        let report = receive::<ProcessReport>(&self.0).await;
        Some(match report.inspect_err(log_lost_report).ok()?? {
            ProcessReport::ExecFailed(process, errno) => ProcessEvent::ExecFailed(process, errno),
            ProcessReport::Ended(process, ProgramExit::Exited(code)) => {
                ProcessEvent::Ended(process, ExitStatus::Exited(code))
            }
            ProcessReport::Ended(process, ProgramExit::Signaled(signal)) => {
                ProcessEvent::Ended(process, ExitStatus::Signaled(signal))
            }
        })
    }

    fn start_runtime(&self) -> io::Result<()> {
        self.send(InitCommand::StartRuntime)
    }

    fn kill_runtime(&self) -> io::Result<()> {
        self.send(InitCommand::KillRuntime)
    }
}

/// Creates the pipe for a sandbox's output. Returns the read end and the sandbox's own end.
pub(super) fn output_pipe() -> io::Result<(Receiver, OwnedFd)> {
    let (read, write) = pipe2(OFlag::O_CLOEXEC)?;
    Ok((Receiver::from_owned_fd(read)?, write))
}

/// The additional parts of a sandbox with extensions: a pipe for their output, and a socket to its
/// init.
#[derive(Debug)]
pub(in crate::sandbox) struct ExtensionChannels {
    output: Receiver,
    pub(in crate::sandbox) write: OwnedFd,
    processes: NativeProcesses,
    pub(in crate::sandbox) inside: OwnedFd,
}

impl ExtensionChannels {
    pub(in crate::sandbox) fn create() -> io::Result<Self> {
        let (output, write) = output_pipe()?;
        let (processes, inside) = NativeProcesses::create()?;
        Ok(Self {
            output,
            write,
            processes,
            inside,
        })
    }

    /// Returns the worker's end of the socket to init.
    pub(in crate::sandbox) fn socket(&self) -> &AsyncFd<OwnedFd> {
        &self.processes.0
    }

    /// Returns the worker's ends and closes the sandbox's ends, of which the sandbox has its own
    /// copies.
    pub(in crate::sandbox) fn into_started(self) -> StartedExtensions {
        StartedExtensions {
            output: Box::new(self.output),
            processes: Box::new(self.processes),
        }
    }
}
