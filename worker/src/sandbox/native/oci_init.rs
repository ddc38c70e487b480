//! Hearth's init as the first process of an OCI runtime's sandbox. It installs the native seccomp
//! filter, and starts the program or supervises it together with its extensions.
//!
//! Standard input is a socket to the worker, whose first message is a [`StartRequest`]. Standard
//! output is the program's output, and standard error that of the extensions.

use std::convert::Infallible;
use std::ffi::CString;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::fs::PermissionsExt as _;
use std::process::ExitCode;

use nix::sys::prctl;
use nix::unistd::{dup2_stderr, dup2_stdin, geteuid};

use super::init::{from_wait_status, prepare_program, report};
use super::rootfs::c_string;
use super::seccomp;
use super::step::{StepContext as _, StepError};
use super::supervise::{self, RuntimeProgram, SupervisionPlan};
use super::wire::{InitReport, MESSAGE_MAX, ProgramExit, StartFailure, StartRequest};
use crate::sandbox::sys;

/// The directory of init's executable and libraries inside the sandbox.
pub(in crate::sandbox) const DIRECTORY: &str = "/dev/hearth";

/// Runs init. Returns only if it cannot start.
pub(in crate::sandbox) fn main() -> ExitCode {
    let Err(error) = run();
    eprintln!("hearth init: {error}");
    ExitCode::FAILURE
}

fn run() -> Result<Infallible, StepError> {
    let worker = io::stdin().as_fd().try_clone_to_owned();
    let worker = worker.step(|| "take the socket".to_owned())?;
    let output = io::stderr().as_fd().try_clone_to_owned();
    let output = output.step(|| "take the extensions' output".to_owned())?;
    let mut buffer = vec![0; MESSAGE_MAX];
    let (length, _) =
        sys::net::receive(&worker, &mut buffer).step(|| "receive the request".to_owned())?;
    let request: StartRequest = serde_json::from_slice(&buffer[..length])
        .map_err(io::Error::from)
        .step(|| "read the request".to_owned())?;
    confine(&request)?;
    let (argv, env) = (c_strings(&request.argv)?, c_strings(&request.env)?);
    let cwd = c_string(&request.cwd)?;
    let runtime = RuntimeProgram {
        cwd: &cwd,
        argv: &argv,
        env: &env,
    };
    if request.extensions.is_empty() {
        return run_alone(runtime, &worker);
    }
    let supervised = SupervisionPlan {
        programs: c_strings(&request.extensions)?,
        env: c_strings(&request.extension_env)?,
        output,
        worker,
    };
    let ends = supervise::watch_children().step(|| "watch children".to_owned())?;
    supervise::start_all(runtime, supervised, None, &ends)
}

fn c_strings(list: &[String]) -> Result<Vec<CString>, StepError> {
    list.iter().map(|text| c_string(text)).collect()
}

/// Sets up everything that the sandbox's programs inherit.
fn confine(request: &StartRequest) -> Result<(), StepError> {
    let null = File::open("/dev/null").step(|| "open /dev/null".to_owned())?;
    dup2_stdin(&null).step(|| "redirect standard input".to_owned())?;
    dup2_stderr(io::stdout()).step(|| "redirect standard error".to_owned())?;
    sys::process::default_signals();
    if geteuid().is_root() {
        sys::process::drop_bounding_set().step(|| "drop the bounding set".to_owned())?;
        // gVisor creates the directory with write access for all users.
        fs::set_permissions(DIRECTORY, Permissions::from_mode(0o755))
            .step(|| format!("protect {DIRECTORY}"))?;
    }
    prctl::set_dumpable(false).step(|| "become undumpable".to_owned())?;
    prctl::set_name(c"hearth-init").step(|| "set the process name".to_owned())?;
    let filter = if request.has_writable_file_system() {
        seccomp::file_system_program()
    } else {
        seccomp::program()
    };
    seccompiler::apply_filter(&filter)
        .map_err(|_| io::Error::last_os_error())
        .step(|| "install the seccomp filter".to_owned())
}

/// Starts a program without extensions, and exits with its status as a shell does.
fn run_alone(runtime: RuntimeProgram<'_>, worker: &OwnedFd) -> Result<Infallible, StepError> {
    let Some(program) = sys::process::fork_and_hold().step(|| "fork".to_owned())? else {
        let errno = match supervise::leave_root().and_then(|()| prepare_program(runtime.cwd)) {
            Ok(()) => runtime.execute().raw_os_error().unwrap_or(libc::EIO),
            Err(errno) => errno as i32,
        };
        report(worker, &InitReport::Failed(StartFailure::Exec { errno }));
        sys::process::exit_now(127)
    };
    sys::process::forward_sigterm(program);
    report(worker, &InitReport::Started);
    loop {
        match sys::process::wait_for(None) {
            Ok((pid, status)) if pid == program => {
                sys::process::exit_now(match from_wait_status(status) {
                    ProgramExit::Exited(code) => code,
                    ProgramExit::Signaled(signal) => 128 + signal,
                })
            }
            Err(error) if error.kind() != io::ErrorKind::Interrupted => sys::process::exit_now(1),
            // Harmless: The process was an orphan, or a signal interrupted the wait.
            Ok(_) | Err(_) => {}
        }
    }
}
