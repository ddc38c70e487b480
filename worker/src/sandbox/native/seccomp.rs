//! The seccomp filter for a function's system calls, as a BPF program. It depends only on the
//! tables in [`calls`].
//!
//! The filter is an allow-list. A system call that is in no table fails with `ENOSYS`. So does any
//! number beyond the tables, such as later kernels' calls and the x32 calls of x86.
//!
//! The seccompiler crate installs the program, but this module compiles it. seccompiler would
//! generate a linear chain of comparisons, which takes about 150 us to load. The binary search tree
//! generated here takes less than a fifth of that.

mod calls;
mod oci;

use std::collections::BTreeMap;

use calls::{
    ALLOWED, ALLOWED_HERE, DENIED, DENIED_HERE, LAST_KNOWN, MODE_CALLS, ModeCall, PRETENDED,
};
pub(crate) use oci::oci_profile;
use seccompiler::sock_filter;

/// The flags of `clone` that create a namespace.
const NAMESPACE_FLAGS: u32 = (libc::CLONE_NEWNS
    | libc::CLONE_NEWCGROUP
    | libc::CLONE_NEWUTS
    | libc::CLONE_NEWIPC
    | libc::CLONE_NEWUSER
    | libc::CLONE_NEWPID
    | libc::CLONE_NEWNET)
    .cast_unsigned();

/// The socket families that a function can use. The others (packet, vsock, crypto...) return
/// `EAFNOSUPPORT`.
///
/// Netlink is allowed only for `NETLINK_ROUTE`, with which C libraries list interfaces. The other
/// netlink families (netfilter, audit, crypto...) are a large attack surface of the kernel, and
/// functions do not need them.
const FAMILIES: [libc::c_int; 3] = [libc::AF_UNIX, libc::AF_INET, libc::AF_INET6];

/// The bits of a mode with which a program runs as its file's user or group.
const SET_ID_BITS: u32 = libc::S_ISUID | libc::S_ISGID;
/// The flags with which `open` creates a file. It ignores the mode without them.
const CREATION_FLAGS: u32 =
    (libc::O_CREAT | (libc::O_TMPFILE & !libc::O_DIRECTORY)).cast_unsigned();

#[cfg(target_arch = "x86_64")]
const ARCHITECTURE: u32 = 0xC000_003E;
#[cfg(target_arch = "aarch64")]
const ARCHITECTURE: u32 = 0xC000_00B7;

const LOAD: u16 = 0x20;
const JUMP: u16 = 0x05;
const JUMP_IF_EQUAL: u16 = 0x15;
const JUMP_IF_AT_LEAST: u16 = 0x35;
const JUMP_IF_ANY_BIT: u16 = 0x45;
const RETURN: u16 = 0x06;

const ALLOW: u32 = 0x7FFF_0000;
const KILL_PROCESS: u32 = 0x8000_0000;
const ERRNO: u32 = 0x0005_0000;

/// The byte offsets of the fields in `struct seccomp_data`. For a system call argument, the offset
/// is that of its low 32 bits on little-endian machines.
const NUMBER: u32 = 0;
const ARCH: u32 = 4;
const ARGUMENT: [u32; 4] = [16, 24, 32, 40];

/// The filter's decision about a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Allow,
    Reject(i32),
    /// Allows `clone` without new namespaces.
    Clone,
    /// Reports success without performing the call.
    Pretend,
    /// Allows `socket` and `socketpair` for [`FAMILIES`], and for the routing family of netlink.
    Socket,
    /// Allows `ioctl`, but no request that injects input into a terminal.
    Ioctl,
    /// Allows a call that sets a file's mode, but not with [`SET_ID_BITS`].
    Mode(ModeCall),
}

fn verdict_of_each_listed_call() -> BTreeMap<u32, Verdict> {
    let mut verdicts = BTreeMap::new();
    let mut set = |call: libc::c_long, verdict| {
        verdicts.insert(
            u32::try_from(call).expect("call numbers are small and positive"),
            verdict,
        );
    };
    for call in ALLOWED.iter().chain(ALLOWED_HERE) {
        set(*call, Verdict::Allow);
    }
    for call in DENIED.iter().chain(DENIED_HERE) {
        set(*call, Verdict::Reject(libc::EPERM));
    }
    for call in PRETENDED {
        set(*call, Verdict::Pretend);
    }
    // `clone3` is reported as not implemented, so that C libraries fall back to `clone`. The filter
    // could not check its flags, because they are behind a pointer that BPF cannot follow.
    set(libc::SYS_clone3, Verdict::Reject(libc::ENOSYS));
    set(libc::SYS_clone, Verdict::Clone);
    set(libc::SYS_socket, Verdict::Socket);
    set(libc::SYS_socketpair, Verdict::Socket);
    set(libc::SYS_ioctl, Verdict::Ioctl);
    verdicts
}

/// Returns the runs of call numbers with the same verdict. Each entry applies from its number up to
/// the next entry's.
fn ranges(listed: &BTreeMap<u32, Verdict>) -> Vec<(u32, Verdict)> {
    let mut ranges: Vec<(u32, Verdict)> = Vec::new();
    for number in 0..=LAST_KNOWN + 1 {
        let unknown = Verdict::Reject(libc::ENOSYS);
        let verdict = listed.get(&number).copied().unwrap_or(unknown);
        if ranges.last().is_none_or(|(_, last)| *last != verdict) {
            ranges.push((number, verdict));
        }
    }
    ranges
}

fn statement(code: u16, k: u32) -> sock_filter {
    sock_filter {
        code,
        jt: 0,
        jf: 0,
        k,
    }
}

fn branch(code: u16, k: u32, jt: u8, jf: u8) -> sock_filter {
    sock_filter { code, jt, jf, k }
}

fn reject(errno: i32) -> sock_filter {
    statement(RETURN, ERRNO | errno.cast_unsigned())
}

fn leaf(verdict: Verdict) -> Vec<sock_filter> {
    let allow = statement(RETURN, ALLOW);
    match verdict {
        Verdict::Allow => vec![allow],
        Verdict::Reject(errno) => vec![reject(errno)],
        Verdict::Clone => vec![
            statement(LOAD, ARGUMENT[0]),
            branch(JUMP_IF_ANY_BIT, NAMESPACE_FLAGS, 1, 0),
            allow,
            reject(libc::EPERM),
        ],
        Verdict::Pretend => vec![reject(0)],
        Verdict::Socket => vec![
            statement(LOAD, ARGUMENT[0]),
            branch(JUMP_IF_EQUAL, FAMILIES[0].cast_unsigned(), 6, 0),
            branch(JUMP_IF_EQUAL, FAMILIES[1].cast_unsigned(), 5, 0),
            branch(JUMP_IF_EQUAL, FAMILIES[2].cast_unsigned(), 4, 0),
            branch(JUMP_IF_EQUAL, libc::AF_NETLINK.cast_unsigned(), 0, 2),
            statement(LOAD, ARGUMENT[2]),
            branch(JUMP_IF_EQUAL, libc::NETLINK_ROUTE.cast_unsigned(), 1, 0),
            reject(libc::EAFNOSUPPORT),
            allow,
        ],
        Verdict::Ioctl => vec![
            statement(LOAD, ARGUMENT[1]),
            branch(JUMP_IF_EQUAL, 0x5412, 2, 0), // TIOCSTI
            branch(JUMP_IF_EQUAL, 0x541C, 1, 0), // TIOCLINUX
            allow,
            reject(libc::EPERM),
        ],
        Verdict::Mode(call) => {
            let mut checks = Vec::new();
            if let Some(flags) = call.flags {
                checks.push(statement(LOAD, ARGUMENT[flags]));
                checks.push(branch(JUMP_IF_ANY_BIT, CREATION_FLAGS, 0, 2));
            }
            checks.extend([
                statement(LOAD, ARGUMENT[call.mode]),
                branch(JUMP_IF_ANY_BIT, SET_ID_BITS, 1, 0),
                allow,
                reject(libc::EPERM),
            ]);
            checks
        }
    }
}

/// Returns BPF instructions that do a binary search over `ranges`, which must not be empty.
fn tree(ranges: &[(u32, Verdict)]) -> Vec<sock_filter> {
    if let [(_, verdict)] = ranges {
        return leaf(*verdict);
    }
    let (low, high) = ranges.split_at(ranges.len() / 2);
    let below = tree(low);
    let distance = u32::try_from(below.len()).expect("the kernel allows 4096 instructions");
    // A conditional BPF jump reaches only 255 instructions. So the branch just selects whether to
    // take the following unconditional jump, which can reach further.
    let mut program = vec![
        branch(JUMP_IF_AT_LEAST, high[0].0, 0, 1),
        statement(JUMP, distance),
    ];
    program.extend(below);
    program.extend(tree(high));
    program
}

/// Returns the whole filter.
pub(crate) fn program() -> Vec<sock_filter> {
    compile(&verdict_of_each_listed_call())
}

/// Returns the filter for the template of a snapshot, and so for its copies. It lacks `rseq`, which
/// C libraries do not need. With that call a function could make the kernel jump from CRIU's code
/// to its own, at a time when no filter applies.
pub(crate) fn template_program() -> Vec<sock_filter> {
    let mut listed = verdict_of_each_listed_call();
    listed.retain(|call, _| libc::c_long::from(*call) != libc::SYS_rseq);
    compile(&listed)
}

/// Returns the filter for a sandbox that can write to an access point. Hosts may mount that
/// directory without `nosuid`, so no file may get a set-user-id or set-group-id bit. A filter sees
/// neither paths nor file types, so the rule also applies to `/tmp` and to directories.
pub(crate) fn file_system_program() -> Vec<sock_filter> {
    let mut listed = verdict_of_each_listed_call();
    for (number, verdict) in &mut listed {
        let number = libc::c_long::from(*number);
        if let Some(call) = MODE_CALLS.iter().find(|call| call.number == number) {
            *verdict = Verdict::Mode(*call);
        } else if number == libc::SYS_openat2 {
            // Its mode is behind a pointer. Programs fall back to `openat`, as on older kernels.
            *verdict = Verdict::Reject(libc::ENOSYS);
        }
    }
    compile(&listed)
}

fn compile(listed: &BTreeMap<u32, Verdict>) -> Vec<sock_filter> {
    let mut program = vec![
        statement(LOAD, ARCH),
        branch(JUMP_IF_EQUAL, ARCHITECTURE, 1, 0),
        statement(RETURN, KILL_PROCESS),
        statement(LOAD, NUMBER),
    ];
    program.extend(tree(&ranges(listed)));
    program
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs the program on one call, as the kernel would.
    fn run<const N: usize>(
        program: &[sock_filter],
        architecture: u32,
        number: u32,
        arguments: [u32; N],
    ) -> u32 {
        let (mut accumulator, mut at) = (0, 0);
        loop {
            let instruction = &program[at];
            at += 1;
            let mut jump = |taken: bool| {
                at += usize::from(if taken {
                    instruction.jt
                } else {
                    instruction.jf
                })
            };
            match instruction.code {
                LOAD => {
                    accumulator = match instruction.k {
                        NUMBER => number,
                        ARCH => architecture,
                        offset => arguments[ARGUMENT.iter().position(|at| *at == offset).unwrap()],
                    }
                }
                JUMP => at += instruction.k as usize,
                JUMP_IF_EQUAL => jump(accumulator == instruction.k),
                JUMP_IF_AT_LEAST => jump(accumulator >= instruction.k),
                JUMP_IF_ANY_BIT => jump(accumulator & instruction.k != 0),
                RETURN => return instruction.k,
                code => panic!("unknown code {code}"),
            }
        }
    }

    #[test]
    fn the_tree_gives_every_number_the_verdict_of_the_tables() {
        let (program, listed) = (program(), verdict_of_each_listed_call());
        for number in 0..2000 {
            let expected = match listed.get(&number) {
                None => ERRNO | libc::ENOSYS.cast_unsigned(),
                Some(Verdict::Reject(errno)) => ERRNO | errno.cast_unsigned(),
                Some(Verdict::Pretend) => ERRNO,
                // The remaining verdicts depend on the arguments, and the test's arguments are
                // allowed: argument 0 is 2, which means `AF_INET` or harmless clone flags, and
                // argument 1 is not a terminal request.
                Some(_) => ALLOW,
            };
            assert_eq!(
                run(&program, ARCHITECTURE, number, [2, 0, 0]),
                expected,
                "call {number}"
            );
        }
    }

    #[test]
    fn a_template_differs_only_in_rseq() {
        let (usual, template) = (program(), template_program());
        let call = |program, number| run(program, ARCHITECTURE, number, [2, 0, 0]);
        let differing =
            (0..2000).filter(|number| call(&usual, *number) != call(&template, *number));
        assert!(differing.map(libc::c_long::from).eq([libc::SYS_rseq]));
    }

    #[test]
    fn with_a_file_system_only_set_id_bits_and_openat2_are_denied() {
        let (usual, strict) = (program(), file_system_program());
        let differing = |argument: u32| -> Vec<&str> {
            let call = |program, number| run(program, ARCHITECTURE, number, [argument; 4]);
            let numbers =
                (0..2000).filter(|number| call(&usual, *number) != call(&strict, *number));
            let name = |number| syscalls::Sysno::new(number as usize).unwrap().name();
            let mut names: Vec<_> = numbers.map(name).collect();
            names.sort_unstable();
            names
        };
        assert_eq!(differing(!SET_ID_BITS), ["openat2"]);
        let mut expected = vec![
            "fchmod",
            "fchmodat",
            "fchmodat2",
            "mknodat",
            "openat",
            "openat2",
        ];
        if cfg!(target_arch = "x86_64") {
            expected.extend(["chmod", "creat", "mknod", "open"]);
        }
        expected.sort_unstable();
        for mode in [0o4755, 0o2755] {
            assert_eq!(differing(mode), expected);
        }
    }

    #[test]
    fn the_mode_of_openat_counts_only_if_it_creates_a_file() {
        let (program, openat) = (file_system_program(), libc::SYS_openat.try_into().unwrap());
        for (flags, is_allowed) in [
            (libc::O_CREAT, false),
            (libc::O_TMPFILE, false),
            (libc::O_DIRECTORY, true),
            (libc::O_RDWR, true),
        ] {
            let arguments = [0, 0, flags.cast_unsigned(), 0o4755];
            let verdict = run(&program, ARCHITECTURE, openat, arguments);
            assert_eq!(verdict == ALLOW, is_allowed, "{flags:o}");
        }
    }

    #[test]
    fn arguments_decide_for_clone_socket_and_ioctl() {
        let program = program();
        let call = |number: libc::c_long, arguments| {
            run(
                &program,
                ARCHITECTURE,
                u32::try_from(number).unwrap(),
                arguments,
            )
        };
        let rejected = |errno: i32| ERRNO | errno.cast_unsigned();
        assert_eq!(
            call(libc::SYS_clone, [libc::CLONE_NEWUSER.cast_unsigned(), 0, 0]),
            rejected(libc::EPERM)
        );
        assert_eq!(
            call(libc::SYS_clone, [libc::CLONE_VM.cast_unsigned(), 0, 0]),
            ALLOW
        );
        assert_eq!(
            call(libc::SYS_socket, [libc::AF_PACKET.cast_unsigned(), 0, 0]),
            rejected(libc::EAFNOSUPPORT)
        );
        assert_eq!(
            call(libc::SYS_socket, [libc::AF_UNIX.cast_unsigned(), 0, 0]),
            ALLOW
        );
        let netlink = libc::AF_NETLINK.cast_unsigned();
        let family = |family: libc::c_int| [netlink, 3, family.cast_unsigned()];
        assert_eq!(call(libc::SYS_socket, family(libc::NETLINK_ROUTE)), ALLOW);
        for other in [
            libc::NETLINK_NETFILTER,
            libc::NETLINK_AUDIT,
            libc::NETLINK_KOBJECT_UEVENT,
        ] {
            assert_eq!(
                call(libc::SYS_socket, family(other)),
                rejected(libc::EAFNOSUPPORT)
            );
        }
        assert_eq!(call(libc::SYS_ioctl, [0, 0x5412, 0]), rejected(libc::EPERM));
    }

    #[test]
    fn no_call_is_in_two_tables_and_none_is_beyond_the_last_known() {
        let by_argument = [
            libc::SYS_clone,
            libc::SYS_clone3,
            libc::SYS_socket,
            libc::SYS_socketpair,
            libc::SYS_ioctl,
        ];
        let tables = [
            ALLOWED,
            ALLOWED_HERE,
            DENIED,
            DENIED_HERE,
            PRETENDED,
            &by_argument,
        ];
        let all: Vec<_> = tables.into_iter().flatten().collect();
        let distinct: std::collections::BTreeSet<_> = all.iter().collect();
        assert_eq!(all.len(), distinct.len());
        assert_eq!(verdict_of_each_listed_call().len(), all.len());
        assert!(all.into_iter().all(|call| *call <= i64::from(LAST_KNOWN)));
    }

    #[test]
    fn foreign_architectures_and_x32_numbers_get_nothing() {
        let program = program();
        assert_eq!(run(&program, 0x4000_0003, 1, [0, 0, 0]), KILL_PROCESS);
        assert_eq!(
            run(&program, ARCHITECTURE, 0x4000_0001, [0, 0, 0]),
            ERRNO | libc::ENOSYS.cast_unsigned()
        );
    }

    #[test]
    fn the_program_is_within_the_kernels_limit() {
        assert!(program().len() < 1024, "{}", program().len());
    }
}
