//! The spawner: a small single-threaded process that creates sandboxes for the worker.
//!
//! There are two reasons for a separate process. The cost of a fork grows with the memory of the
//! parent. And a process with threads cannot enter a mount namespace.
//!
//! The worker starts its own executable again (`hearth __spawner`), with one end of a
//! `SOCK_SEQPACKET` pair as standard input. `main` must call [`main`] before it creates any thread.
//!
//! The spawner exits when that socket closes, which the kernel does when the worker dies for any
//! reason. It does not use a parent-death signal for this, because that fires when the *thread*
//! that started the spawner exits. Each sandbox's init does request a parent-death signal, so all
//! sandboxes terminate with the spawner.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;
use std::rc::Rc;

use nix::errno::Errno;
use nix::fcntl::{OFlag, open};
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, setns, unshare};
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::signal::{SigSet, Signal};
use nix::sys::socket::{AddressFamily, SockFlag, SockType, socketpair};
use nix::sys::stat::Mode;
use nix::unistd::{Gid, Pid, Uid, dup2_stdin, fchown, setsid};

use super::clone::clone_init;
use super::config::CORE_BYTES;
use super::init::{self, InitPlan, SnapshotPlan};
use super::rootfs::{self, MountTrees, SharedMountDirs, c_string};
use super::snapshot::restore::RestorePlan;
use super::step::{StepContext, StepError};
use super::supervise::SupervisionPlan;
use super::wire::{
    INIT_REPORT_MAX, InitReport, MESSAGE_MAX, ProgramExit, Reply, Request, SnapshotRole,
    StartFailure, StartRequest, encode,
};
use super::{owners, seccomp};
use crate::sandbox::driver::{SANDBOX_GID, SANDBOX_UID};
use crate::sandbox::sys;
use crate::sandbox::sys::process::CloneSide;

/// The epoll token of the worker's socket. The tokens of sandboxes start at 1.
const WORKER: u64 = 0;

/// The maximum number of events read from the kernel at once.
const EVENTS: usize = 64;

/// Runs the spawner on the socket that is standard input. Returns the exit code of the process.
pub fn main() -> std::process::ExitCode {
    match serve() {
        Ok(()) => std::process::ExitCode::SUCCESS,
        Err(error) => {
            // If possible, the error was already sent to the worker. Print it too, to the standard
            // error that the spawner shares with the worker.
            eprintln!("hearth spawner: {error}");
            std::process::ExitCode::FAILURE
        }
    }
}

fn serve() -> Result<(), StepError> {
    let threads = fs::read_dir("/proc/self/task")
        .step(|| "count threads".to_owned())?
        .count();
    if threads != 1 {
        return Err(StepError {
            step: format!("started with {threads} threads"),
            errno: Errno::EINVAL as i32,
        });
    }
    let worker = nix::fcntl::fcntl(io::stdin(), nix::fcntl::FcntlArg::F_DUPFD_CLOEXEC(3))
        .step(|| "take the socket".to_owned())?;
    let worker = sys::process::adopt(worker);
    let null = open(
        c"/dev/null",
        OFlag::O_RDWR | OFlag::O_CLOEXEC,
        Mode::empty(),
    )
    .step(|| "open /dev/null".to_owned())?;
    dup2_stdin(&null).step(|| "redirect standard input".to_owned())?;
    match prepare(&worker) {
        Ok(Some(mut spawner)) => {
            spawner.reply(&Reply::Ready, None)?;
            spawner.run()
        }
        Ok(None) => Ok(()),
        Err(error) => {
            let reply = Reply::Unusable {
                step: error.step.clone(),
                errno: error.errno,
            };
            sys::net::send(&worker, &encode(&reply), &[])
                .step(|| "report to the worker".to_owned())?;
            Err(error)
        }
    }
}

/// Prepares the spawner. Returns `None` if the worker exited before its first message.
fn prepare(worker: &OwnedFd) -> Result<Option<Spawner>, StepError> {
    // Signals for the worker (from a terminal or an init system) must not terminate its sandboxes
    // while it drains.
    let mut ignored = SigSet::empty();
    ignored.extend([
        Signal::SIGINT,
        Signal::SIGTERM,
        Signal::SIGHUP,
        Signal::SIGQUIT,
    ]);
    sys::process::default_signals();
    ignored.thread_block().step(|| "block signals".to_owned())?;
    // Harmless: This fails only for the leader of a process group, which needs no new session.
    let _ = setsid();
    // Raise a hard core dump limit of 0 to `CORE_BYTES`, because sandboxes inherit the limit and
    // could not raise it themselves.
    // Harmless: If the spawner may not raise it either, it stays 0.
    if let Ok((soft, 0)) = getrlimit(Resource::RLIMIT_CORE) {
        let _ = setrlimit(Resource::RLIMIT_CORE, soft, CORE_BYTES);
    }
    let mut buffer = vec![0; MESSAGE_MAX];
    let (length, _) = sys::net::receive(worker, &mut buffer).step(|| "receive".to_owned())?;
    if length == 0 {
        return Ok(None);
    }
    let invalid = || StepError {
        step: "understand the worker".to_owned(),
        errno: Errno::EPROTO as i32,
    };
    let Ok(Request::Configure { state_dir }) = serde_json::from_slice(&buffer[..length]) else {
        return Err(invalid());
    };
    unshare(CloneFlags::CLONE_NEWNS)
        .step(|| "unshare the mount namespace (is this root?)".to_owned())?;
    // With slave mounts, the spawner sees what the host mounts later (code images). The host does
    // not see the spawner's mounts.
    mount(
        None::<&str>,
        "/",
        None::<&str>,
        MsFlags::MS_REC | MsFlags::MS_SLAVE,
        None::<&str>,
    )
    .step(|| "make mounts private".to_owned())?;
    let epoll = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC).step(|| "epoll".to_owned())?;
    epoll
        .add(worker, EpollEvent::new(EpollFlags::EPOLLIN, WORKER))
        .step(|| "watch the worker".to_owned())?;
    let netns = File::open("/proc/self/ns/net").step(|| "open the network namespace".to_owned())?;
    Ok(Some(Spawner {
        shared_dirs: SharedMountDirs::create(Path::new(&state_dir))?,
        worker: worker
            .try_clone()
            .step(|| "duplicate the socket".to_owned())?,
        epoll,
        netns,
        filter: Rc::new(seccomp::program()),
        children: BTreeMap::new(),
        serial: WORKER,
        buffer,
    }))
}

/// Transfers ownership of the output pipe to the sandbox's user. A program may open its own output
/// again as /dev/stderr, and the kernel then checks the pipe's owner.
fn chown_output(output: &OwnedFd, uid_base: u32) -> Result<(), StepError> {
    let (uid, gid) = (uid_base + SANDBOX_UID, uid_base + SANDBOX_GID);
    fchown(output, Some(Uid::from_raw(uid)), Some(Gid::from_raw(gid)))
        .step(|| "give the output pipe away".to_owned())
}

#[derive(Debug)]
struct Spawner {
    worker: OwnedFd,
    epoll: Epoll,
    shared_dirs: SharedMountDirs,
    /// The spawner's own network namespace, to which it returns after each clone.
    netns: File,
    filter: Rc<Vec<seccompiler::sock_filter>>,
    children: BTreeMap<u64, Child>,
    serial: u64,
    buffer: Vec<u8>,
}

#[derive(Debug)]
struct Child {
    key: u64,
    pid: Pid,
    pidfd: OwnedFd,
    socket: OwnedFd,
    phase: ChildPhase,
    /// Whether the sandbox's init has closed its socket, so that the spawner now waits for it to
    /// exit.
    closing: bool,
}

/// The phase of a sandbox: `Starting -> Running(None) -> Running(Some)` or `Starting -> Failed`.
/// Init's exit ends every phase.
#[derive(Debug)]
enum ChildPhase {
    Starting,
    Failed(StartFailure),
    Running(Option<ProgramExit>),
}

impl Spawner {
    fn run(&mut self) -> Result<(), StepError> {
        let mut events = [EpollEvent::empty(); EVENTS];
        loop {
            let count = match self.epoll.wait(&mut events, EpollTimeout::NONE) {
                Err(Errno::EINTR) => continue,
                other => other.step(|| "epoll_wait".to_owned())?,
            };
            for event in &events[..count] {
                match event.data() {
                    WORKER => {
                        if !self.on_worker()? {
                            return Ok(());
                        }
                    }
                    serial => self.on_child(serial)?,
                }
            }
        }
    }

    fn reply(&self, reply: &Reply, pidfd: Option<BorrowedFd<'_>>) -> Result<(), StepError> {
        sys::net::send(&self.worker, &encode(reply), pidfd.as_slice())
            .step(|| "reply to the worker".to_owned())
    }

    /// Handles a message from the worker. Returns false when the worker has exited.
    fn on_worker(&mut self) -> Result<bool, StepError> {
        let received = sys::net::receive(&self.worker, &mut self.buffer);
        let (length, descriptors) = received.step(|| "receive".to_owned())?;
        if length == 0 {
            return Ok(false);
        }
        let request = serde_json::from_slice(&self.buffer[..length]);
        // Clear the buffer, because every later sandbox's init is a fork of this process and must
        // not hold another function's start request.
        self.buffer[..length].fill(0);
        match request {
            Ok(Request::Start(request)) => {
                if let Err(error) = self.start(&request, descriptors) {
                    let failure = StartFailure::Setup {
                        step: error.step,
                        errno: error.errno,
                    };
                    self.reply(
                        &Reply::Failed {
                            key: request.key,
                            failure,
                        },
                        None,
                    )?;
                }
                Ok(true)
            }
            Ok(Request::Configure { .. }) | Err(_) => Err(StepError {
                step: "understand the worker".to_owned(),
                errno: Errno::EPROTO as i32,
            }),
        }
    }

    fn start(
        &mut self,
        request: &StartRequest,
        descriptors: Vec<OwnedFd>,
    ) -> Result<(), StepError> {
        let (plan, netns, cgroup) = self.plan(request, descriptors)?;
        let (socket, inside) = socketpair(
            AddressFamily::Unix,
            SockType::SeqPacket,
            None,
            SockFlag::SOCK_CLOEXEC,
        )
        .step(|| "create a socket pair".to_owned())?;
        setns(&netns, CloneFlags::CLONE_NEWNET)
            .step(|| "enter the network namespace".to_owned())?;
        let cloned = clone_init(request.uid_base, cgroup.as_ref().map(AsFd::as_fd));
        // Harmless: The error is returned below, after the spawner has left the namespace.
        if let Ok(CloneSide::Child) = cloned {
            // Init closes its copy of the spawner's end of the socket. Otherwise it would never
            // notice that the spawner has exited.
            drop(socket);
            init::run(plan, inside)
        }
        setns(&self.netns, CloneFlags::CLONE_NEWNET)
            .step(|| "leave the network namespace".to_owned())?;
        let CloneSide::Parent(pid, pidfd) = cloned.step(|| "clone3".to_owned())? else {
            unreachable!("the child never returns")
        };
        drop(inside);
        let child = Child {
            key: request.key,
            pid,
            pidfd,
            socket,
            phase: ChildPhase::Starting,
            closing: false,
        };
        if let Err(error) = self.release(&child, &plan.trees, request.uid_base) {
            // Harmless: This fails only if init has exited. The error that matters is returned.
            let _ = sys::process::signal_process(&child.pidfd, libc::SIGKILL);
            // Harmless: At worst a zombie remains until the spawner exits.
            let _ = sys::process::wait_for(Some(pid));
            return Err(error);
        }
        self.children.insert(self.serial, child);
        Ok(())
    }

    /// Writes the uid and gid maps of a new init process, which determine the owners of its files.
    /// Then registers it with epoll and lets it continue.
    fn release(
        &mut self,
        child: &Child,
        trees: &MountTrees,
        uid_base: u32,
    ) -> Result<(), StepError> {
        owners::write_id_maps(child.pid, uid_base)?;
        trees.map_owners(child.pid)?;
        self.serial += 1;
        let event = EpollEvent::new(EpollFlags::EPOLLIN, self.serial);
        self.epoll
            .add(&child.socket, event)
            .step(|| "watch a sandbox".to_owned())?;
        sys::net::send(&child.socket, b"go", &[]).step(|| "release init".to_owned())
    }

    fn plan(
        &self,
        request: &StartRequest,
        descriptors: Vec<OwnedFd>,
    ) -> Result<(InitPlan, OwnedFd, Option<OwnedFd>), StepError> {
        let missing = || StepError {
            step: "take the descriptors".to_owned(),
            errno: Errno::EPROTO as i32,
        };
        let mut descriptors = descriptors.into_iter();
        let netns = descriptors.next().ok_or_else(missing)?;
        let output = descriptors.next().ok_or_else(missing)?;
        chown_output(&output, request.uid_base)?;
        let tasks: Vec<OwnedFd> = descriptors.by_ref().take(request.tasks).collect();
        let mut next_if = |is_sent: bool| {
            let next = is_sent.then(|| descriptors.next().ok_or_else(missing));
            next.transpose()
        };
        let cgroup = next_if(request.cgroup_dir)?;
        let scratch = next_if(request.scratch)?;
        let file_system = next_if(request.file_system.is_some())?;
        let supervised = if request.extensions.is_empty() {
            None
        } else {
            let output = descriptors.next().ok_or_else(missing)?;
            chown_output(&output, request.uid_base)?;
            Some((output, descriptors.next().ok_or_else(missing)?))
        };
        let held = if request.held {
            Some(descriptors.next().ok_or_else(missing)?)
        } else {
            None
        };
        let snapshot = match &request.snapshot {
            SnapshotRole::None => None,
            SnapshotRole::Template => Some(SnapshotPlan::Template),
            SnapshotRole::Restore => Some(SnapshotPlan::Restore(RestorePlan {
                tools: descriptors.next().ok_or_else(missing)?,
                snapshot: descriptors.next().ok_or_else(missing)?,
            })),
        };
        let strings = |list: &[String]| {
            list.iter()
                .map(|text| c_string(text))
                .collect::<Result<Vec<_>, StepError>>()
        };
        let is_template = request.snapshot == SnapshotRole::Template;
        let plan = InitPlan {
            trees: rootfs::prepare(&self.shared_dirs, request, scratch, file_system)?,
            tasks,
            output,
            hostname: request.hostname.clone(),
            cwd: c_string(&request.cwd)?,
            argv: strings(&request.argv)?,
            env: strings(&request.env)?,
            filter: if is_template {
                Rc::new(seccomp::template_program())
            } else if request.has_writable_file_system() {
                Rc::new(seccomp::file_system_program())
            } else {
                Rc::clone(&self.filter)
            },
            held,
            snapshot,
            supervised: match supervised {
                None => None,
                Some((output, worker)) => Some(SupervisionPlan {
                    programs: strings(&request.extensions)?,
                    env: strings(&request.extension_env)?,
                    output,
                    worker,
                }),
            },
        };
        Ok((plan, netns, cgroup))
    }

    /// Handles a report from init, or its exit.
    fn on_child(&mut self, serial: u64) -> Result<(), StepError> {
        let Some(child) = self.children.get_mut(&serial) else {
            return Ok(());
        };
        if child.closing {
            return self.on_exit(serial);
        }
        let mut buffer = [0; INIT_REPORT_MAX];
        // An error here (a truncated message) can only come from a broken init, and is treated as
        // its exit.
        let length = sys::net::receive(&child.socket, &mut buffer).map_or(0, |(length, _)| length);
        if length == 0 {
            return Self::await_exit(&self.epoll, child, serial);
        }
        match (serde_json::from_slice(&buffer[..length]), &child.phase) {
            (Ok(InitReport::Started), ChildPhase::Starting) => {
                child.phase = ChildPhase::Running(None);
                let key = child.key;
                let pidfd = child
                    .pidfd
                    .try_clone()
                    .step(|| "duplicate a pid descriptor".to_owned())?;
                self.reply(&Reply::Started { key }, Some(pidfd.as_fd()))
            }
            (Ok(InitReport::Failed(failure)), ChildPhase::Starting) => {
                child.phase = ChildPhase::Failed(failure);
                Ok(())
            }
            (Ok(InitReport::Ended(end)), ChildPhase::Running(None)) => {
                child.phase = ChildPhase::Running(Some(end));
                Ok(())
            }
            // Harmless: after a failure init still sends its usual reports, but the worker needs
            // none of them.
            (Ok(_) | Err(_), _) => Ok(()),
        }
    }

    /// Registers for the exit of a sandbox's init, which has closed its socket and is dying
    /// together with its pid namespace. The spawner waits through epoll instead of blocking,
    /// because freeing much memory takes a while.
    fn await_exit(epoll: &Epoll, child: &mut Child, serial: u64) -> Result<(), StepError> {
        // The signal is not needed when init exits by itself, but it guarantees termination.
        sys::process::signal_process(&child.pidfd, libc::SIGKILL)
            .step(|| "kill init".to_owned())?;
        child.closing = true;
        epoll
            .delete(&child.socket)
            .step(|| "unwatch a socket".to_owned())?;
        let event = EpollEvent::new(EpollFlags::EPOLLIN, serial);
        epoll
            .add(&child.pidfd, event)
            .step(|| "watch init's end".to_owned())
    }

    /// Handles the exit of init, which is a zombie now. The sandbox has no other process.
    fn on_exit(&mut self, serial: u64) -> Result<(), StepError> {
        let Some(child) = self.children.remove(&serial) else {
            return Ok(());
        };
        // Remove the pidfd from epoll explicitly. Closing it is not enough, because the worker's
        // copy keeps it open and epoll would keep reporting it.
        self.epoll
            .delete(&child.pidfd)
            .step(|| "unwatch init's end".to_owned())?;
        let (_, status) =
            sys::process::wait_for(Some(child.pid)).step(|| format!("reap init {}", child.pid))?;
        // The descriptors must be closed before the worker learns of the exit.
        drop((child.pidfd, child.socket));
        let key = child.key;
        let reply = match child.phase {
            ChildPhase::Starting => {
                let step = format!("init exited early, wait status {status:#x}");
                Reply::Failed {
                    key,
                    failure: StartFailure::Setup {
                        step,
                        errno: Errno::ECHILD as i32,
                    },
                }
            }
            ChildPhase::Failed(failure) => Reply::Failed { key, failure },
            ChildPhase::Running(end) => Reply::Exited { key, end },
        };
        self.reply(&reply, None)
    }
}
