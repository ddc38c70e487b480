//! Functions that create, execute, signal and confine processes.
//!
//! [`clone_process`] behaves like `fork`: the child continues with a copy of the caller's memory.
//! Both callers (the spawner and a sandbox's init) are single-threaded. So the child can allocate
//! memory and take locks.

use std::ffi::{CString, c_char};
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, IntoRawFd, OwnedFd, RawFd};
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::sync::atomic::{AtomicI32, Ordering};

use nix::sched::{CloneFlags, setns};
use nix::sys::prctl;
use nix::unistd::{Gid, Pid, Uid, setgid, setgroups, setuid};

use super::check;

/// The `clone3` flag that starts the child inside a cgroup. It is defined here because the type of
/// libc's constant is too narrow for its value.
const CLONE_INTO_CGROUP: u64 = 0x2_0000_0000;

/// The result of a clone, which says whether the caller is now the parent or the child.
#[derive(Debug)]
pub(crate) enum CloneSide {
    /// The new process.
    Child,
    /// The parent process, with the child's process id and pidfd.
    Parent(Pid, OwnedFd),
}

/// Calls `clone3` with these namespace flags, and requests a pidfd for the child. If `cgroup` is
/// given, the child starts inside that v2 cgroup.
pub(crate) fn clone_process(
    namespaces: libc::c_int,
    cgroup: Option<BorrowedFd<'_>>,
) -> io::Result<CloneSide> {
    let mut pidfd: RawFd = -1;
    // SAFETY: `clone_args` is plain data for which all zeroes is a valid value.
    let mut arguments: libc::clone_args = unsafe { std::mem::zeroed() };
    arguments.flags = u64::from((namespaces | libc::CLONE_PIDFD).cast_unsigned());
    arguments.pidfd = (&raw mut pidfd) as u64;
    arguments.exit_signal = u64::from(libc::SIGCHLD.cast_unsigned());
    if let Some(cgroup) = cgroup {
        arguments.flags |= CLONE_INTO_CGROUP;
        arguments.cgroup = u64::from(cgroup.as_raw_fd().cast_unsigned());
    }
    // SAFETY: without CLONE_VM the child runs on a copy of this stack and memory, so no state is
    // shared; `arguments` and `pidfd` outlive the call. The caller is single-threaded, so no lock
    // is held by a thread that is not copied.
    let pid = check(unsafe {
        libc::syscall(
            libc::SYS_clone3,
            &raw const arguments,
            size_of::<libc::clone_args>(),
        )
    })?;
    if pid == 0 {
        return Ok(CloneSide::Child);
    }
    // SAFETY: CLONE_PIDFD stored a descriptor that only this function knows.
    let pidfd = unsafe { OwnedFd::from_raw_fd(pidfd) };
    Ok(CloneSide::Parent(
        Pid::from_raw(i32::try_from(pid).map_err(io::Error::other)?),
        pidfd,
    ))
}

/// Forks. Returns `None` in the child.
pub(crate) fn fork() -> io::Result<Option<Pid>> {
    clone_by_flags(0)
}

/// Forks, and pauses the parent until the child executes a program or exits. Returns `None` in the
/// child.
pub(crate) fn fork_and_hold() -> io::Result<Option<Pid>> {
    clone_by_flags(libc::CLONE_VFORK)
}

/// Calls `clone` instead of `clone3`, which the sandbox's seccomp filter does not allow. The flags
/// must not contain CLONE_VM.
fn clone_by_flags(flags: libc::c_int) -> io::Result<Option<Pid>> {
    let flags = libc::c_long::from(flags | libc::SIGCHLD);
    // SAFETY: no CLONE_VM: the child has its own copy of memory and stack, a null stack pointer
    // keeps the current one. The remaining three arguments are unused with these flags, in
    // whichever order the architecture takes them.
    let pid =
        check(unsafe { libc::syscall(libc::SYS_clone, flags, 0usize, 0usize, 0usize, 0usize) })?;
    if pid == 0 {
        return Ok(None);
    }
    Ok(Some(Pid::from_raw(
        i32::try_from(pid).map_err(io::Error::other)?,
    )))
}

/// Replaces this process with `program`, using `execve`. Returns only on failure.
pub(crate) fn execute(program: &CString, argv: &[CString], env: &[CString]) -> io::Error {
    let pointers = |strings: &[CString]| -> Vec<*const c_char> {
        strings
            .iter()
            .map(|string| string.as_ptr())
            .chain([std::ptr::null()])
            .collect()
    };
    let (argv, env) = (pointers(argv), pointers(env));
    // SAFETY: both arrays end with a null pointer and point to NUL-terminated strings that outlive
    // the call.
    unsafe { libc::execve(program.as_ptr(), argv.as_ptr(), env.as_ptr()) };
    io::Error::last_os_error()
}

/// Exits this process without running the destructors and exit hooks copied from the parent.
pub(crate) fn exit_now(code: i32) -> ! {
    // SAFETY: `_exit` has no preconditions.
    unsafe { libc::_exit(code) }
}

/// Renumbers these file descriptors to 3, 4 and so on, in the given order. Closes all descriptors
/// above them, even those that other values still own.
///
/// So call this only in a forked process that never returns to the code that owns those
/// descriptors.
pub(crate) fn keep_only<const COUNT: usize>(
    kept: [OwnedFd; COUNT],
) -> io::Result<[OwnedFd; COUNT]> {
    const FIRST: RawFd = 3;
    let past = FIRST + RawFd::try_from(COUNT).map_err(io::Error::other)?;
    // The descriptors first move to higher numbers, so that none is overwritten before its turn.
    let mut moved = [-1; COUNT];
    for (slot, descriptor) in moved.iter_mut().zip(kept) {
        let raw = descriptor.into_raw_fd();
        *slot = if COUNT == 1 {
            raw
        } else {
            // SAFETY: plain system call on a descriptor that this function owned.
            let copy = unsafe { libc::fcntl(raw, libc::F_DUPFD_CLOEXEC, past) };
            check(copy)?;
            copy
        };
    }
    for (to, from) in (FIRST..past).zip(moved) {
        if from != to {
            // SAFETY: plain system call on a descriptor that this function owned. The old
            // descriptor `to` is closed, and its owner never runs.
            check(libc::c_long::from(unsafe {
                libc::dup3(from, to, libc::O_CLOEXEC)
            }))?;
        }
    }
    let first = libc::c_uint::try_from(past).map_err(io::Error::other)?;
    // SAFETY: closes descriptors of owners that never run again, by this function's contract.
    check(unsafe { libc::syscall(libc::SYS_close_range, first, libc::c_uint::MAX, 0) })?;
    let mut next = FIRST;
    Ok(std::array::from_fn(|_| {
        next += 1;
        // SAFETY: this is one of the descriptors that were moved here. Its former owner gave it up
        // above, and each is taken once.
        unsafe { OwnedFd::from_raw_fd(next - 1) }
    }))
}

/// Takes ownership of a descriptor that the kernel has just returned and that no other code knows.
pub(crate) fn adopt(raw: RawFd) -> OwnedFd {
    // SAFETY: by the contract above; used on the result of `fcntl(F_DUPFD_CLOEXEC)` only.
    unsafe { OwnedFd::from_raw_fd(raw) }
}

/// Waits for the child `pid`, or for any child if it is `None`. Returns the child's id and raw wait
/// status.
///
/// This calls libc directly, because nix's `waitpid` does not support real-time signals.
pub(crate) fn wait_for(pid: Option<Pid>) -> io::Result<(Pid, i32)> {
    let mut status = 0;
    // SAFETY: `status` outlives the call.
    let pid = unsafe { libc::waitpid(pid.map_or(-1, Pid::as_raw), &raw mut status, 0) };
    check(pid)?;
    Ok((Pid::from_raw(pid), status))
}

/// Reaps a child that has exited, if there is one. Returns its id and raw wait status.
pub(crate) fn reap() -> io::Result<Option<(Pid, i32)>> {
    let mut status = 0;
    // SAFETY: `status` outlives the call.
    let pid = unsafe { libc::waitpid(-1, &raw mut status, libc::WNOHANG) };
    check(pid)?;
    Ok((pid > 0).then(|| (Pid::from_raw(pid), status)))
}

/// The program to which [`forward_sigterm`] forwards signals. 0 means none.
static PROGRAM: AtomicI32 = AtomicI32::new(0);

/// Makes this process forward SIGTERM to `program` if the signal comes from outside the sandbox.
/// This process must be the first of its pid namespace. A SIGTERM from inside is still ignored. The
/// handler recognises it because the kernel reports the sender's pid only for a sender in the same
/// namespace.
pub(crate) fn forward_sigterm(program: Pid) {
    extern "C" fn hand_on(signal: i32, info: *mut libc::siginfo_t, _context: *mut libc::c_void) {
        // SAFETY: the kernel passes a valid record to a handler installed with SA_SIGINFO, and
        // SIGTERM's has a sender.
        let sender = unsafe { (*info).si_pid() };
        let program = PROGRAM.load(Ordering::Relaxed);
        if sender == 0 && program > 0 {
            // SAFETY: `kill` is safe in a handler, and so is saving errno, which is the interrupted
            // thread's.
            unsafe {
                let errno = libc::__errno_location();
                let before = *errno;
                libc::kill(program, signal);
                *errno = before;
            }
        }
    }
    PROGRAM.store(program.as_raw(), Ordering::Relaxed);
    // SAFETY: `sigaction` and `sigset_t` are plain data for which all zeroes is a valid value; the
    // handler calls only what is safe in one, and lives as long as the process.
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        let handler: extern "C" fn(i32, *mut libc::siginfo_t, *mut libc::c_void) = hand_on;
        action.sa_sigaction = handler as usize;
        action.sa_flags = libc::SA_SIGINFO | libc::SA_RESTART;
        libc::sigaction(libc::SIGTERM, &raw const action, std::ptr::null_mut());
        let mut mask: libc::sigset_t = std::mem::zeroed();
        libc::sigaddset(&raw mut mask, libc::SIGTERM);
        // Unblock SIGTERM, because this process inherited a signal mask from the spawner that
        // blocks it.
        libc::sigprocmask(libc::SIG_UNBLOCK, &raw const mask, std::ptr::null_mut());
    }
}

/// Sends a signal to the process behind a pid descriptor. A process that has exited is not an
/// error.
pub(crate) fn signal_process(pidfd: impl AsFd, signal: i32) -> io::Result<()> {
    let pidfd = pidfd.as_fd().as_raw_fd();
    let no_info = std::ptr::null::<libc::siginfo_t>();
    // SAFETY: a null `siginfo_t` is allowed; the descriptor is borrowed.
    match check(unsafe { libc::syscall(libc::SYS_pidfd_send_signal, pidfd, signal, no_info, 0) }) {
        Err(error) if error.raw_os_error() == Some(libc::ESRCH) => Ok(()),
        other => other.map(drop),
    }
}

/// Makes the permitted capabilities effective again. A process loses them when its effective user
/// is no longer root. This needs no privilege.
pub(crate) fn regain_capabilities() -> io::Result<()> {
    change_capabilities(|sets| (sets[0], sets[3]) = (sets[1], sets[4]))
}

fn change_capabilities(change: impl FnOnce(&mut [u32; 6])) -> io::Result<()> {
    /// `_LINUX_CAPABILITY_VERSION_3`
    const VERSION: u32 = 0x2008_0522;
    // The header for `capget`: the API version, and the process id 0, which means the calling
    // process.
    let mut header = [VERSION, 0];
    // The capability sets as the kernel lays them out: the low 32 bits of the effective, permitted
    // and inheritable sets, then their high 32 bits.
    let mut sets = [0_u32; 6];
    // SAFETY: both have the size and layout that the kernel knows by this version, and outlive the
    // call.
    check(unsafe { libc::syscall(libc::SYS_capget, header.as_mut_ptr(), sets.as_mut_ptr()) })?;
    change(&mut sets);
    // SAFETY: as above; the kernel only reads the sets.
    check(unsafe { libc::syscall(libc::SYS_capset, header.as_mut_ptr(), sets.as_ptr()) }).map(drop)
}

/// A capability, with its number in `linux/capability.h`.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Capability {
    DacOverride = 1,
    DacReadSearch = 2,
    SetGid = 6,
    SetUid = 7,
    NetAdmin = 12,
    SysChroot = 18,
    SysPtrace = 19,
    SysAdmin = 21,
}

/// Makes a command run in the network and UTS namespaces of the process behind a pidfd, with `id`
/// as its user and group, and with only these capabilities.
pub(crate) fn run_beside(command: &mut Command, pidfd: OwnedFd, id: u32, kept: &[Capability]) {
    let set = kept.iter().fold(0_u32, |set, one| set | 1 << *one as u32);
    let enter = move || {
        setns(&pidfd, CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWUTS)?;
        prctl::set_keepcaps(true)?;
        setgroups(&[])?;
        setgid(Gid::from_raw(id))?;
        setuid(Uid::from_raw(id))?;
        change_capabilities(|sets| *sets = [set, set, set, 0, 0, 0])?;
        let raise = libc::c_long::from(libc::PR_CAP_AMBIENT_RAISE);
        for number in (0..32_u64).filter(|number| (set >> number) & 1 == 1) {
            // SAFETY: PR_CAP_AMBIENT takes integers only.
            let raised = unsafe { libc::prctl(libc::PR_CAP_AMBIENT, raise, number, 0_u64, 0_u64) };
            check(raised)?;
        }
        Ok(prctl::set_no_new_privs()?)
    };
    // SAFETY: the closure only makes system calls, and allocates nothing. The standard library
    // changes the user and groups after a fork with the same functions.
    unsafe { command.pre_exec(enter) };
}

/// Removes every capability from the bounding set. Needs `CAP_SETPCAP`.
pub(crate) fn drop_bounding_set() -> io::Result<()> {
    for capability in 0..64_u64 {
        // SAFETY: PR_CAPBSET_DROP takes integers only.
        if unsafe { libc::prctl(libc::PR_CAPBSET_DROP, capability, 0, 0, 0) } < 0 {
            let error = io::Error::last_os_error();
            // `EINVAL` means that the kernel does not know this capability number, so all
            // capabilities have been dropped.
            return if error.raw_os_error() == Some(libc::EINVAL) {
                Ok(())
            } else {
                Err(error)
            };
        }
    }
    Ok(())
}

/// Restores the default action of every signal. `execve` resets handlers, but keeps ignored signals
/// ignored. Rust's start-up code ignores SIGPIPE, and the process that started the worker may have
/// ignored others.
pub(crate) fn default_signals() {
    // All zeroes are the kernel's `sigaction` with SIG_DFL, no flags, no restorer and an empty
    // mask.
    let default = [0_u64; 4];
    for signal in 1..=64_u64 {
        let (no_old, mask_bytes) = (std::ptr::null_mut::<u64>(), 8_usize);
        // SAFETY: this installs no handler, and `default` outlives the call. It is the raw call,
        // because the C library hides 32 and 33. The kernel rejects SIGKILL and SIGSTOP, which does
        // no harm.
        unsafe {
            libc::syscall(
                libc::SYS_rt_sigaction,
                signal,
                default.as_ptr(),
                no_old,
                mask_bytes,
            )
        };
    }
}
