//! The processes that evaluate the JSONata of workflows (docs/internals/adr/0073).
//!
//! An expression is a tenant's program, and the library cannot limit its memory, its stack or the
//! time of its built-in functions. So a child process evaluates it, and exits when it exceeds a
//! limit. Each request and each response is one line on a socket.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, ExitCode, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use parking_lot::Mutex;

/// The subcommand of the executable that runs [`serve_jsonata`].
pub const JSONATA_COMMAND: &str = "__jsonata";

/// "JSONata expression evaluation that takes longer than 1 second will fail." This is CPU time, in
/// Linux's ticks of 10 ms, so that a busy machine fails no expression.
const CPU_MAX_TICKS: u64 = 100;
/// The following limits are Hearth's own. AWS does not publish its limits of memory.
const MEMORY_MAX_KIB: u64 = 256 << 10;
/// The memory above which a process is not used again.
const MEMORY_KEPT_KIB: u64 = 64 << 10;
const STACK_BYTES: usize = 32 << 20;
const RESPONSE_MAX_BYTES: u64 = 32 << 20;
const CHECK_EVERY: Duration = Duration::from_millis(5);
/// The time after which a process that gets no CPU time counts as failed.
const DEADLINE: Duration = Duration::from_secs(20);

/// The exit codes of a process that has exceeded a limit.
const TIME_EXCEEDED: u8 = 10;
const MEMORY_EXCEEDED: u8 = 11;
/// The first character of a response says whether the process may be used again.
const REUSABLE: char = '+';
const SPENT: char = '-';

/// The idle processes of a gateway. There is at most one for each thread of its `ComputePool`.
#[derive(Debug, Default)]
pub(crate) struct JsonataProcesses(Mutex<Vec<Process>>);

#[derive(Debug)]
struct Process {
    child: Child,
    socket: BufReader<UnixStream>,
}

impl JsonataProcesses {
    /// Sends a request to a process, and blocks until it has responded.
    ///
    /// # Errors
    /// The message for an expression that has exceeded a limit, or for a process that has failed.
    pub(crate) fn evaluate(&self, request: &str) -> Result<String, String> {
        let idle = self.0.lock().pop();
        let running =
            idle.and_then(|mut one| matches!(one.child.try_wait(), Ok(None)).then_some(one));
        let mut process = running.map_or_else(Process::start, Ok).map_err(|error| {
            tracing::warn!(%error, "the process for JSONata did not start");
            "The process that evaluates expressions did not start".to_owned()
        })?;
        let mut response = process
            .exchange(request)
            .map_err(|error| process.failure(&error))?;
        if response.remove(0) == REUSABLE {
            self.0.lock().push(process);
        }
        Ok(response)
    }
}

impl Process {
    fn start() -> io::Result<Self> {
        let (socket, theirs) = UnixStream::pair()?;
        socket.set_read_timeout(Some(DEADLINE))?;
        socket.set_write_timeout(Some(DEADLINE))?;
        // This path works even if an upgrade has replaced the file.
        let child = Command::new("/proc/self/exe")
            .arg0("hearth")
            .arg(JSONATA_COMMAND)
            .env_clear()
            .stdin(OwnedFd::from(theirs.try_clone()?))
            .stdout(OwnedFd::from(theirs))
            .stderr(Stdio::null())
            .spawn()?;
        let socket = BufReader::new(socket);
        Ok(Self { child, socket })
    }

    fn exchange(&mut self, request: &str) -> io::Result<String> {
        self.socket
            .get_mut()
            .write_all(format!("{request}\n").as_bytes())?;
        let mut response = String::new();
        self.socket
            .by_ref()
            .take(RESPONSE_MAX_BYTES)
            .read_line(&mut response)?;
        let is_complete = response.ends_with('\n');
        is_complete
            .then_some(response)
            .ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
    }

    /// Returns the message for a failed exchange.
    fn failure(&mut self, error: &io::Error) -> String {
        // Harmless: the process has usually exited already, and then keeps its exit code.
        let code = self
            .child
            .kill()
            .and_then(|()| self.child.wait())
            .ok()
            .and_then(|status| status.code());
        let is_late =
            code == Some(TIME_EXCEEDED.into()) || error.kind() == io::ErrorKind::WouldBlock;
        let message = if is_late {
            "D1012: Evaluation timeout"
        } else {
            "Expression evaluation memory limit exceeded"
        };
        message.to_owned()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if let Err(error) = self.child.kill().and_then(|()| self.child.wait()) {
            tracing::warn!(%error, "a process for JSONata was not stopped");
        }
    }
}

/// Evaluates the requests on standard input until it is closed, or until one exceeds a limit.
#[must_use]
pub fn serve_jsonata() -> ExitCode {
    static IS_SPENT: AtomicBool = AtomicBool::new(false);
    // It gets one message at the start of an evaluation, and one at its end.
    let (progress, watched) = mpsc::sync_channel(2);
    let evaluating = move || -> io::Result<()> {
        for request in io::stdin().lines() {
            let request = request?;
            progress.send(()).map_err(io::Error::other)?;
            let response = hearth_stepfunctions::evaluate_jsonata(&request);
            progress.send(()).map_err(io::Error::other)?;
            let mark = if IS_SPENT.load(Ordering::Relaxed) {
                SPENT
            } else {
                REUSABLE
            };
            io::stdout().write_all(format!("{mark}{response}\n").as_bytes())?;
        }
        Ok(())
    };
    if std::thread::Builder::new()
        .stack_size(STACK_BYTES)
        .spawn(evaluating)
        .is_err()
    {
        return ExitCode::FAILURE;
    }
    while watched.recv().is_ok() {
        let mut first_ticks = None;
        while watched.recv_timeout(CHECK_EVERY) == Err(RecvTimeoutError::Timeout) {
            let Some((ticks, memory_kib)) = usage() else {
                return ExitCode::FAILURE;
            };
            if memory_kib > MEMORY_MAX_KIB {
                return MEMORY_EXCEEDED.into();
            }
            if ticks - *first_ticks.get_or_insert(ticks) > CPU_MAX_TICKS {
                return TIME_EXCEEDED.into();
            }
            IS_SPENT.fetch_or(memory_kib > MEMORY_KEPT_KIB, Ordering::Relaxed);
        }
    }
    ExitCode::SUCCESS
}

/// Returns the CPU ticks and the anonymous memory of this process. Source: proc(5).
// Harmless: a process that cannot measure itself exits, which fails the expression.
fn usage() -> Option<(u64, u64)> {
    let read = |name| std::fs::read_to_string(name).ok();
    let (stat, status) = (read("/proc/self/stat")?, read("/proc/self/status")?);
    let times = stat.rsplit_once(')')?.1.split_whitespace().skip(11).take(2);
    let ticks = times
        .map(|time| time.parse::<u64>().ok())
        .sum::<Option<u64>>()?;
    let memory = status.split_once("RssAnon:")?.1.split_whitespace().next()?;
    Some((ticks, memory.parse().ok()?))
}
