//! The inside of a sandbox that is built before its owner is known.
//!
//! All slow steps are done by then. The processes of the sandbox have given up their privileges and
//! are confined. The one exception is the loader, which has only to attach the owner's code.
//!
//! ```text
//! built -> loader is forked, and keeps the privileges that init has inside its own namespaces
//!       -> init gives them up and confines itself, as in every sandbox
//!       -> program is forked: a stem, which loads what all functions of a runtime need,
//!          or a process that only waits to execute a program
//! order -> loader attaches code and layers, sends the owner's order to the program, and ends
//!       -> its end is the end of the message: only now the program goes on,
//!          and no privileged process is left beside it
//! ```
//!
//! A stem writes a byte to descriptor 3 to say that it is ready. Then it reads these fields there,
//! each ended by a NUL: the working directory, the number of arguments, the arguments, and the
//! environment as `NAME=value`.

use std::ffi::CString;
use std::io::{Read as _, Write as _};
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::os::unix::net::UnixStream;

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, FdFlag, fcntl};
use nix::sys::prctl;

use super::init::{InitPlan, confine, drop_privileges, fail, prepare_program, report, watch};
use super::rootfs::c_string;
use super::step::{StepContext, StepError};
use super::wire::{AssignOrder, InitReport, MESSAGE_MAX, OrderReport, StartFailure, encode};
use crate::sandbox::sys;
use crate::sandbox::sys::mount::attach_tree;

/// The file descriptor from which a pre-started runtime (stem cell) reads which function it is
/// assigned.
const CHANNEL: RawFd = 3;

/// The initial buffer size for an assignment message, in bytes. Most messages fit in it.
const USUAL_BYTES: usize = 8 * 1_024;

/// The socket ends that the processes of a waiting sandbox use.
struct SocketEnds {
    /// The program's end of the channel from the loader.
    inside: UnixStream,
    channel: UnixStream,
    worker: OwnedFd,
}

/// Runs the init process of a prepared sandbox, once the sandbox is built. `socket` leads to the
/// spawner, `worker` to the worker.
pub(super) fn run(plan: &InitPlan, worker: OwnedFd, socket: OwnedFd) -> ! {
    let (inside, channel) = match UnixStream::pair() {
        Ok(pair) => pair,
        Err(error) => fail_with(&socket, "create a channel", &error),
    };
    let kept = sys::process::keep_only([inside.into(), channel.into(), worker, socket]);
    // Harmless: The socket for a report is lost. The spawner reports the early exit.
    let Ok([inside, channel, worker, socket]) = kept else {
        sys::process::exit_now(1)
    };
    let ends = SocketEnds {
        inside: inside.into(),
        channel: channel.into(),
        worker,
    };
    match sys::process::fork() {
        Ok(Some(_loader)) => {}
        Ok(None) => {
            // The loader closes its copy of the spawner socket. Otherwise the spawner would not
            // notice init's exit.
            drop(socket);
            run_loader(ends)
        }
        Err(error) => fail_with(&socket, "fork a loader", &error),
    }
    if let Err(error) = drop_privileges(plan, &socket) {
        fail(&socket, error.step, error.errno)
    }
    confine(plan, &socket);
    let is_stem = !plan.argv.is_empty();
    let forked = if is_stem {
        sys::process::fork_and_hold()
    } else {
        sys::process::fork()
    };
    match forked {
        Ok(Some(program)) => {
            if is_stem {
                await_ready(ends);
            } else {
                drop(ends);
            }
            sys::process::forward_sigterm(program);
            report(&socket, &InitReport::Started);
            watch(program, &socket)
        }
        Ok(None) if is_stem => {
            // Harmless: Init reports the failure when this process exits and the channel closes.
            let _ = become_stem(plan, &ends.inside);
            sys::process::exit_now(127)
        }
        Ok(None) => {
            drop(socket);
            await_owner(ends)
        }
        Err(error) => fail_with(&socket, "fork", &error),
    }
}

fn fail_with(socket: &OwnedFd, step: &str, error: &std::io::Error) -> ! {
    let errno = error.raw_os_error().unwrap_or(Errno::EIO as i32);
    fail(socket, step.to_owned(), errno)
}

fn send_report(worker: &OwnedFd, message: &OrderReport) {
    // Harmless: An error means that the worker has exited, which also terminates this process.
    let _ = sys::net::send(worker, &encode(message), &[]);
}

/// Executes the stem cell (the pre-started runtime). Returns only on failure.
fn become_stem(plan: &InitPlan, inside: &UnixStream) -> Result<(), StepError> {
    if inside.as_raw_fd() != CHANNEL {
        return Ok(());
    }
    prepare_program(c"/").step(|| "prepare a stem".to_owned())?;
    fcntl(inside, FcntlArg::F_SETFD(FdFlag::empty())).step(|| "hand on a channel".to_owned())?;
    sys::process::execute(&plan.argv[0], &plan.argv, &plan.env);
    Ok(())
}

/// Waits until the stem is ready. If the stem exits instead, the sandbox exits too.
fn await_ready(ends: SocketEnds) {
    let SocketEnds {
        inside,
        mut channel,
        worker,
    } = ends;
    drop((inside, worker));
    if channel.read_exact(&mut [0]).is_err() {
        sys::process::exit_now(1);
    }
}

/// Runs the loader, the process that mounts the function's code and forwards the worker's
/// assignment to the waiting program. If the loader fails or exits without an assignment, the
/// program exits too.
// Harmless: The name is cosmetic. Without an order the loader exits, which the worker sees.
fn run_loader(ends: SocketEnds) -> ! {
    let SocketEnds {
        inside,
        mut channel,
        worker,
    } = ends;
    drop(inside);
    let _ = prctl::set_name(c"hearth-loader");
    let mut buffer = vec![0; MESSAGE_MAX];
    prefault(&mut buffer);
    let order = sys::net::receive(&worker, &mut buffer).ok();
    let order = order.and_then(|(length, trees)| {
        let order: AssignOrder = serde_json::from_slice(&buffer[..length]).ok()?;
        Some((order, trees))
    });
    // Without an order the loader has no work.
    let Some((order, trees)) = order else {
        sys::process::exit_now(1)
    };
    let carried = attach(&order, trees).and_then(|()| {
        let sent = channel.write_all(&message(&order));
        sent.step(|| "send the order to the program".to_owned())
    });
    match carried {
        Ok(()) => {
            send_report(&worker, &OrderReport::Started);
            // Exiting closes the channel, which lets the program continue. This privileged process
            // is no danger by then, because the kernel frees a process's memory before it closes
            // its descriptors.
            sys::process::exit_now(0)
        }
        Err(StepError { step, errno }) => {
            send_report(
                &worker,
                &OrderReport::Failed(StartFailure::Setup { step, errno }),
            );
            sys::process::exit_now(1)
        }
    }
}

/// Processes a dummy assignment once, to warm up the code path.
///
/// After a fork, the first use of each page of memory and of this executable is a page fault. This
/// call takes these faults before the real assignment arrives.
fn prefault(buffer: &mut [u8]) {
    let words = ["/var/task", "NAME=value"].map(str::to_owned);
    let order = AssignOrder {
        argv: words.to_vec(),
        env: words.to_vec(),
        cwd: words[0].clone(),
        targets: words.to_vec(),
    };
    for byte in buffer.iter_mut().take(USUAL_BYTES).step_by(1_024) {
        *byte = 1;
    }
    // Harmless: The result is unused. Only the page faults matter.
    let read: Option<AssignOrder> = serde_json::from_slice(&encode(&order)).ok();
    let owner = read.map(|order| ExecveArguments::read(&message(&order)));
    std::hint::black_box((owner, encode(&OrderReport::Started)));
}

fn attach(order: &AssignOrder, trees: Vec<OwnedFd>) -> Result<(), StepError> {
    for (tree, target) in trees.iter().zip(&order.targets) {
        attach_tree(tree, &c_string(target)?).step(|| format!("attach at {target}"))?;
    }
    Ok(())
}

/// Serialises an assignment in the format that the waiting program reads.
fn message(order: &AssignOrder) -> Vec<u8> {
    let mut message = Vec::new();
    let count = order.argv.len().to_string();
    let words = [&order.cwd, &count].into_iter().chain(&order.argv);
    for word in words.chain(&order.env) {
        message.extend_from_slice(word.as_bytes());
        message.push(0);
    }
    message
}

/// The working directory, arguments and environment of the assigned function's program, in the form
/// that `execve` needs.
#[derive(Debug, PartialEq, Eq)]
struct ExecveArguments {
    cwd: CString,
    argv: Vec<CString>,
    env: Vec<CString>,
}

impl ExecveArguments {
    /// Parses an assignment message. Returns `None` if it is incomplete, which means that the
    /// loader exited while sending it.
    fn read(message: &[u8]) -> Option<Self> {
        let words = message.split_inclusive(|byte| *byte == 0);
        // Harmless: Only the last word can lack its NUL byte, if the loader died while it wrote.
        let mut words = words
            .map_while(|word| Some(std::ffi::CStr::from_bytes_with_nul(word).ok()?.to_owned()));
        let cwd = words.next()?;
        let count: usize = words.next()?.to_str().ok()?.parse().ok()?;
        let argv: Vec<CString> = words.by_ref().take(count).collect();
        (count > 0 && argv.len() == count).then(|| Self {
            cwd,
            argv,
            env: words.collect(),
        })
    }
}

/// Waits in an empty prepared sandbox until a function is assigned, and then executes that
/// function's program. The process is already confined as that program must be.
fn await_owner(ends: SocketEnds) -> ! {
    let SocketEnds {
        mut inside,
        channel,
        worker,
    } = ends;
    drop(channel);
    let mut message = vec![0; USUAL_BYTES];
    prefault(&mut message);
    message.clear();
    let read = inside.read_to_end(&mut message);
    // Harmless: This process cannot log. The worker sees the sandbox exit.
    let Some(owner) = read.ok().and_then(|_| ExecveArguments::read(&message)) else {
        sys::process::exit_now(1)
    };
    let errno = match prepare_program(&owner.cwd) {
        Ok(()) => {
            // A successful `execve` closes the socket to the worker, which signals success to the
            // worker.
            let error = sys::process::execute(&owner.argv[0], &owner.argv, &owner.env);
            error.raw_os_error().unwrap_or(Errno::EIO as i32)
        }
        Err(errno) => errno as i32,
    };
    send_report(&worker, &OrderReport::Failed(StartFailure::Exec { errno }));
    sys::process::exit_now(127)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_reads_only_complete_orders_of_the_loader() {
        let words = |words: &[&str]| {
            words
                .iter()
                .map(|word| (*word).to_owned())
                .collect::<Vec<_>>()
        };
        let order = AssignOrder {
            argv: words(&["/bin/p", "", "two words"]),
            env: words(&["A=1", "B=a=b\nc"]),
            cwd: "/var/task".to_owned(),
            targets: words(&["/var/task"]),
        };
        let strings = |words: &[String]| {
            words
                .iter()
                .map(|word| c_string(word).unwrap())
                .collect::<Vec<_>>()
        };
        let sent = message(&order);
        let owner = ExecveArguments::read(&sent).unwrap();
        assert_eq!(owner.cwd.as_c_str(), c"/var/task");
        assert_eq!(
            (owner.argv, owner.env),
            (strings(&order.argv), strings(&order.env))
        );
        for bad in [
            &b""[..],
            b"/var/task\0",
            b"/var/task\x000\0",
            b"/var/task\x002\0/bin/p\0",
            b"/\0x\0/bin/p\0",
        ] {
            assert_eq!(ExecveArguments::read(bad), None, "{bad:?}");
        }
    }
}
