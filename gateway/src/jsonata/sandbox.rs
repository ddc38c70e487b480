//! The sandbox of a process that evaluates JSONata. It needs no privileges.
//!
//! The process may compute, allocate memory, and use the descriptors that it is given. Every other
//! system call fails, so it cannot open a file or a socket, start a process, or reach the gateway with
//! a signal or a debugger.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::RawFd;

use nix::sys::resource::{Resource, setrlimit};
use seccompiler::{
    BackendError, BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition,
    SeccompFilter, SeccompRule,
};

/// The system calls that affect only the process itself, whatever their arguments.
const ALLOWED: [libc::c_long; 15] = [
    libc::SYS_brk,
    libc::SYS_clock_gettime,
    libc::SYS_exit,
    libc::SYS_exit_group,
    libc::SYS_futex,
    libc::SYS_getrandom,
    libc::SYS_mprotect,
    libc::SYS_mremap,
    libc::SYS_munmap,
    libc::SYS_restart_syscall,
    libc::SYS_rt_sigaction,
    libc::SYS_rt_sigprocmask,
    libc::SYS_rt_sigreturn,
    libc::SYS_sched_yield,
    libc::SYS_sigaltstack,
];

/// Confines all threads of this process, for good. Besides its standard input and output, it can read
/// only the files `readable`.
pub(super) fn enter(readable: &[RawFd], memory_bytes: u64) -> io::Result<()> {
    setrlimit(Resource::RLIMIT_DATA, memory_bytes, memory_bytes)?;
    // A core dump would write the account's data to the disk.
    setrlimit(Resource::RLIMIT_CORE, 0, 0)?;
    let program = filter(readable).map_err(io::Error::other)?;
    seccompiler::apply_filter_all_threads(&program).map_err(io::Error::other)
}

fn filter(readable: &[RawFd]) -> Result<BpfProgram, BackendError> {
    let mut rules: BTreeMap<_, _> = ALLOWED.map(|call| (call, Vec::new())).into();
    // Memory that is shared or grows down would not count for `RLIMIT_DATA`.
    let private = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS;
    let mappings = [private, private | libc::MAP_NORESERVE];
    // Each call with the position of an argument, and the values that the argument may have.
    let restricted: [(_, _, &[i32]); 5] = [
        (libc::SYS_read, 0, &[libc::STDIN_FILENO]),
        (libc::SYS_write, 0, &[libc::STDOUT_FILENO]),
        (libc::SYS_pread64, 0, readable),
        (libc::SYS_mmap, 3, &mappings),
        (libc::SYS_madvise, 2, &[libc::MADV_DONTNEED]),
    ];
    // A call without rules would be allowed with any arguments.
    for (call, argument, values) in restricted.into_iter().filter(|one| !one.2.is_empty()) {
        let rule = |value: &i32| {
            let (length, value) = (SeccompCmpArgLen::Dword, value.cast_unsigned().into());
            let condition = SeccompCondition::new(argument, length, SeccompCmpOp::Eq, value)?;
            SeccompRule::new(vec![condition])
        };
        rules.insert(call, values.iter().map(rule).collect::<Result<_, _>>()?);
    }
    // The call fails instead of killing the process, because glibc's allocator tries to read settings.
    let denied = SeccompAction::Errno(libc::EPERM.cast_unsigned());
    let architecture = std::env::consts::ARCH.try_into()?;
    SeccompFilter::new(rules, denied, SeccompAction::Allow, architecture)?.try_into()
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::net::UdpSocket;
    use std::os::fd::AsRawFd as _;
    use std::os::unix::fs::FileExt as _;
    use std::process::Command;

    use super::*;

    /// The filter applies to one thread here, so that the other tests are not confined.
    #[test]
    fn a_confined_thread_reaches_nothing_but_its_files() {
        let [given, other] = [(); 2].map(|()| File::open("/proc/self/stat").unwrap());
        let (program, parent) = (
            filter(&[given.as_raw_fd()]).unwrap(),
            nix::unistd::getppid(),
        );
        let attempt = || {
            seccompiler::apply_filter(&program).unwrap();
            [
                given.read_at(&mut vec![0; 64 << 20], 0).is_ok(),
                other.read_at(&mut [0], 0).is_err(),
                File::open("/proc/self/environ").is_err(),
                UdpSocket::bind("127.0.0.1:0").is_err(),
                Command::new("true").status().is_err(),
                nix::sys::signal::kill(parent, None).is_err(),
            ]
        };
        let results = std::thread::scope(|scope| scope.spawn(attempt).join().unwrap());
        assert_eq!(results, [true; 6]);
    }
}
