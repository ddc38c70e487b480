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

use calls::{ALLOWED, ALLOWED_HERE, DENIED, DENIED_HERE, LAST_KNOWN, PRETENDED};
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
const ARGUMENT: [u32; 3] = [16, 24, 32];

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
    fn run(program: &[sock_filter], architecture: u32, number: u32, arguments: [u32; 3]) -> u32 {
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
