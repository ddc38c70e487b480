//! The processes that evaluate the JSONata of workflows (docs/internals/adr/0073).
//!
//! An expression is a tenant's program, and the library cannot limit its memory, its stack or the
//! time of its built-in functions. So a child process evaluates it, and exits when it exceeds a
//! limit. Each request and each response is one line on a socket.
//!
//! In case an expression takes the process over, the process is in a [`sandbox`], and sees the data of
//! only one account.

mod sandbox;

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::fs::FileExt as _;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, ExitCode, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use hearth_core::ids::AccountId;
use parking_lot::Mutex;

/// The subcommand of the executable that runs [`serve_jsonata`].
pub const JSONATA_COMMAND: &str = "__jsonata";

/// "JSONata expression evaluation that takes longer than 1 second will fail." This is CPU time, in
/// Linux's ticks of 10 ms, so that a busy machine fails no expression.
const CPU_MAX_TICKS: u64 = 100;
/// The following limits are Hearth's own. AWS does not publish its limits of memory.
const MEMORY_MAX_KIB: u64 = 256 << 10;
/// The kernel's limit, which holds even if the process no longer measures itself. It also counts the
/// stack and the unused capacity of buffers.
const DATA_MAX_BYTES: u64 = 768 << 20;
/// The memory above which a process is not used again.
const MEMORY_KEPT_KIB: u64 = 32 << 10;
/// The number of idle processes that even a gateway with few cores keeps.
const IDLE_MIN: usize = 8;
const STACK_BYTES: usize = 32 << 20;
const RESPONSE_MAX_BYTES: u64 = 32 << 20;
const CHECK_EVERY: Duration = Duration::from_millis(5);
/// The time after which a process that gets no CPU time counts as failed.
const DEADLINE: Duration = Duration::from_secs(20);

/// The exit codes of a process that has exceeded a limit.
const TIME_EXCEEDED: u8 = 10;
const MEMORY_EXCEEDED: u8 = 11;
/// The exit code of a process that could not enter its sandbox. It has read no request.
const NOT_CONFINED: u8 = 12;
const NOT_STARTED: &str = "The process that evaluates expressions did not start";
/// The first character of a response says whether the process may be used again.
const REUSABLE: char = '+';
const SPENT: char = '-';

/// The idle processes of a gateway. The one that was used last is at the end.
#[derive(Debug)]
pub(crate) struct JsonataProcesses {
    idle: Mutex<Vec<Process>>,
    idle_max: usize,
}

impl Default for JsonataProcesses {
    fn default() -> Self {
        Self {
            idle: Mutex::default(),
            idle_max: crate::compute::cores().max(IDLE_MIN),
        }
    }
}

#[derive(Debug)]
struct Process {
    /// The only account that the process serves.
    account: AccountId,
    child: Child,
    socket: BufReader<UnixStream>,
}

impl JsonataProcesses {
    /// Sends a request to a process of the account, and blocks until it has responded.
    ///
    /// # Errors
    /// The message for an expression that has exceeded a limit, or for a process that has failed.
    pub(crate) fn evaluate(&self, account: &AccountId, request: &str) -> Result<String, String> {
        let running = self
            .take(account)
            .and_then(|mut one| matches!(one.child.try_wait(), Ok(None)).then_some(one));
        let process = running.map_or_else(|| Process::start(account), Ok);
        let mut process = process.map_err(|error| {
            tracing::warn!(%error, "the process for JSONata did not start");
            NOT_STARTED.to_owned()
        })?;
        let mut response = process
            .exchange(request)
            .map_err(|error| process.failure(&error))?;
        if response.remove(0) == REUSABLE {
            // The evicted process is stopped here, outside the lock.
            drop(self.keep(process));
        }
        Ok(response)
    }

    fn take(&self, account: &AccountId) -> Option<Process> {
        let mut idle = self.idle.lock();
        let position = idle.iter().rposition(|one| one.account == *account)?;
        Some(idle.remove(position))
    }

    /// Adds an idle process. Returns the one that has been idle for longest, if there are too many.
    fn keep(&self, process: Process) -> Option<Process> {
        let mut idle = self.idle.lock();
        idle.push(process);
        (idle.len() > self.idle_max).then(|| idle.remove(0))
    }
}

impl Process {
    fn start(account: &AccountId) -> io::Result<Self> {
        let (socket, theirs) = UnixStream::pair()?;
        socket.set_read_timeout(Some(DEADLINE))?;
        socket.set_write_timeout(Some(DEADLINE))?;
        // This path works even if an upgrade has replaced the file.
        let child = Command::new("/proc/self/exe")
            .arg0("hearth")
            .arg(JSONATA_COMMAND)
            .env_clear()
            // Memory that the allocator keeps for later would count against the expression's limit.
            .env(
                "_RJEM_MALLOC_CONF",
                "narenas:1,retain:false,dirty_decay_ms:0",
            )
            .stdin(OwnedFd::from(theirs.try_clone()?))
            .stdout(OwnedFd::from(theirs))
            .stderr(Stdio::null())
            .spawn()?;
        let socket = BufReader::new(socket);
        Ok(Self {
            account: account.clone(),
            child,
            socket,
        })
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
        if code == Some(NOT_CONFINED.into()) {
            tracing::error!("JSONata is unavailable, because this gateway may not use seccomp");
            return NOT_STARTED.to_owned();
        }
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
pub fn serve_jsonata() -> ExitCode {
    static IS_SPENT: AtomicBool = AtomicBool::new(false);
    // It gets one message at the start of an evaluation, and one at its end.
    let (progress, watched) = mpsc::sync_channel(2);
    // Harmless: the gateway reports the exit code, and this process has no log.
    let Ok(usage) = Usage::open() else {
        return NOT_CONFINED.into();
    };
    let readable = [usage.stat.as_raw_fd(), usage.status.as_raw_fd()];
    let evaluating = move || -> io::Result<()> {
        // The sandbox allows no new thread, so this one enters it for both.
        if sandbox::enter(&readable, DATA_MAX_BYTES).is_err() {
            std::process::exit(NOT_CONFINED.into());
        }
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
            let Some((ticks, memory_kib)) = usage.read() else {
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

/// The files by which a process measures itself. Source: proc(5).
struct Usage {
    stat: File,
    status: File,
}

impl Usage {
    fn open() -> io::Result<Self> {
        Ok(Self {
            stat: File::open("/proc/self/stat")?,
            status: File::open("/proc/self/status")?,
        })
    }

    /// Returns the CPU ticks and the anonymous memory of this process.
    // Harmless: a process that cannot measure itself exits, which fails the expression.
    fn read(&self) -> Option<(u64, u64)> {
        let read = |file: &File| {
            let mut buffer = [0; 16 << 10];
            let length = file.read_at(&mut buffer, 0).ok()?;
            Some(String::from_utf8_lossy(&buffer[..length]).into_owned())
        };
        let (stat, status) = (read(&self.stat)?, read(&self.status)?);
        let times = stat.rsplit_once(')')?.1.split_whitespace().skip(11).take(2);
        let ticks = times
            .map(|time| time.parse::<u64>().ok())
            .sum::<Option<u64>>()?;
        let memory = status.split_once("RssAnon:")?.1.split_whitespace().next()?;
        Some((ticks, memory.parse().ok()?))
    }
}
