//! The shim: a small process that creates one sandbox with an OCI runtime, and stays for as long as
//! the sandbox lives.
//!
//! A runtime's `create` exits and leaves the program behind. So another process must be the
//! program's parent to observe its exit. It must also terminate the program when the worker has
//! exited.
//!
//! The worker starts its own executable (`hearth __oci-shim`) with one end of a `SOCK_SEQPACKET`
//! pair as standard input. The shim creates all mounts for the sandbox in its own mount namespace,
//! so they disappear with the shim.

use std::io::{self, Write as _};
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, Stdio};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;
use std::{fs, thread};

use nix::errno::Errno;
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use nix::sys::prctl;
use nix::sys::wait::{WaitStatus, waitpid};
use nix::unistd::{Pid, setsid};

use super::bundle::{self, BundlePaths};
use super::config::ExitSource;
use super::directory;
use super::wire::{ShimRequest, TERMINATE};
use crate::sandbox::native::rootfs::c_string;
use crate::sandbox::native::step::{StepContext, StepError};
use crate::sandbox::native::wire::{InitReport, MESSAGE_MAX, ProgramExit, StartFailure, encode};
use crate::sandbox::native::{oci_init, owners};
use crate::sandbox::sys;
use crate::sandbox::sys::mount::{ATTR_NODEV, ATTR_NOSUID, ATTR_RDONLY, attach_tree};

/// The time limit for one call of the OCI runtime. It is long enough for a runtime that boots a
/// virtual machine.
const CALL_DEADLINE: Duration = Duration::from_secs(30);

/// The interval for polling whether a call of the OCI runtime has finished. It is short compared
/// with a call, which takes tens of milliseconds.
const CALL_PAUSE: Duration = Duration::from_millis(2);

/// Runs the shim on the socket that is standard input. Returns the exit code of the process.
pub fn main() -> ExitCode {
    // The same command runs as the first process inside a sandbox.
    if std::process::id() == 1 {
        return oci_init::main();
    }
    match serve() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("hearth oci shim: {error}");
            ExitCode::FAILURE
        }
    }
}

fn serve() -> Result<(), StepError> {
    let socket = nix::fcntl::fcntl(io::stdin(), nix::fcntl::FcntlArg::F_DUPFD_CLOEXEC(3))
        .step(|| "take the socket".to_owned())?;
    let socket = Arc::new(sys::process::adopt(socket));
    // Start a new session, so that terminal signals reach only the worker, which shuts its
    // sandboxes down cleanly.
    // Harmless: This fails only for the leader of a process group, which needs no new session.
    let _ = setsid();
    let mut buffer = vec![0; MESSAGE_MAX];
    let (length, descriptors) =
        sys::net::receive(&*socket, &mut buffer).step(|| "receive the request".to_owned())?;
    if length == 0 {
        return Ok(());
    }
    let request: ShimRequest = serde_json::from_slice(&buffer[..length])
        .map_err(io::Error::from)
        .step(|| "read the request".to_owned())?;
    let mut shim = Shim::new(request, descriptors)?;
    let started = shim.start();
    let waiter = match started {
        Ok(waiter) => waiter,
        Err(failure) => {
            shim.clear();
            return report(&socket, &InitReport::Failed(failure));
        }
    };
    report(&socket, &InitReport::Started)?;
    let shim = Arc::new(shim);
    let orders = listen(Arc::clone(&socket), Arc::clone(&shim))?;
    let end = shim.await_end(waiter);
    report(&socket, &InitReport::Ended(end))?;
    // Delay the cleanup until the worker closes the connection, because it first reads the cgroup's
    // counters.
    // Harmless: An error also means that the connection is closed.
    let _ = orders.recv();
    shim.clear();
    Ok(())
}

fn report(socket: &OwnedFd, message: &InitReport) -> Result<(), StepError> {
    match sys::net::send(socket, &encode(message), &[]) {
        // A worker that has exited needs no report.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        other => other.step(|| "report to the worker".to_owned()),
    }
}

/// Starts reading the worker's messages. Each message but [`TERMINATE`], and the closing of the
/// connection, kills the sandbox. The returned channel signals that the connection has closed.
fn listen(socket: Arc<OwnedFd>, shim: Arc<Shim>) -> Result<Receiver<()>, StepError> {
    let (closed, is_closed) = channel();
    let receive = move || {
        let mut word = [0; 16];
        loop {
            let received = sys::net::receive(&*socket, &mut word);
            let is_graceful = matches!(&received, Ok((length, _)) if word[..*length] == *TERMINATE);
            shim.signal(if is_graceful { "TERM" } else { "KILL" });
            if !matches!(received, Ok((1.., _))) {
                let _ = closed.send(());
                return;
            }
        }
    };
    thread::Builder::new()
        .name("worker".to_owned())
        .spawn(receive)
        .step(|| "start a thread".to_owned())?;
    Ok(is_closed)
}

fn setup(error: StepError) -> StartFailure {
    StartFailure::Setup {
        step: error.step,
        errno: error.errno,
    }
}

/// The process that Hearth waits for to detect the program's exit.
enum WaitTarget {
    Process(Pid),
    Run(Child),
}

struct Shim {
    request: ShimRequest,
    network: OwnedFd,
    /// The write end of the sandbox's output pipe. It is `None` once it was passed to the program,
    /// so that the pipe closes when the last process in the sandbox exits.
    output: Option<OwnedFd>,
    scratch: Option<OwnedFd>,
    file_system: Option<OwnedFd>,
    /// Init's socket to the worker, and the extensions' output pipe. They are passed like `output`.
    init: Option<OwnedFd>,
    extension_output: Option<OwnedFd>,
    /// The file that thaws the sandbox, and the text to write. It is opened at the start, because
    /// its path may disappear with the worker.
    thaw: Option<(fs::File, String)>,
}

impl Shim {
    fn new(request: ShimRequest, descriptors: Vec<OwnedFd>) -> Result<Self, StepError> {
        let mut descriptors = descriptors.into_iter();
        let mut next = |what: &str| {
            descriptors.next().ok_or_else(|| StepError {
                step: format!("no descriptor of the {what}"),
                errno: Errno::EBADF as i32,
            })
        };
        let (network, output) = (next("network")?, next("output")?);
        let scratch = request.start.scratch.then(|| next("/tmp")).transpose()?;
        let has_file_system = request.start.file_system.is_some();
        let file_system = has_file_system.then(|| next("file system")).transpose()?;
        let init = request.has_init.then(|| next("init")).transpose()?;
        let has_extensions = !request.start.extensions.is_empty();
        let extension_output = has_extensions.then(|| next("extensions")).transpose()?;
        let open = |(path, word): &(PathBuf, String)| {
            let opened = fs::OpenOptions::new().write(true).open(path);
            let opened = opened.step(|| format!("open {}", path.display()));
            opened.map(|file| (file, word.clone()))
        };
        let thaw = request.thaw.as_ref().map(open).transpose()?;
        Ok(Self {
            request,
            network,
            output: Some(output),
            scratch,
            file_system,
            init,
            extension_output,
            thaw,
        })
    }

    fn directory(&self) -> &Path {
        &self.request.directory
    }

    fn log(&self) -> PathBuf {
        self.directory().join("log")
    }

    fn read_log(&self) -> String {
        // Harmless: A runtime that had nothing to log may not have created the file.
        fs::read_to_string(self.log()).unwrap_or_else(|_| String::new())
    }

    fn pid_file(&self) -> PathBuf {
        self.directory().join("pid")
    }

    fn program(&self) -> &str {
        self.request.start.argv.first().map_or("", String::as_str)
    }

    fn start(&mut self) -> Result<WaitTarget, StartFailure> {
        let paths = self.mount().map_err(setup)?;
        let config = bundle::config(&self.request, &paths).to_string();
        directory::write_secret(&self.directory().join("config.json"), &config)
            .step(|| "write config.json".to_owned())
            .map_err(setup)?;
        let waiter = match self.request.runtime.exit_status {
            ExitSource::Process => WaitTarget::Process(self.create_and_start()?),
            ExitSource::Run => WaitTarget::Run(self.run()?),
        };
        Ok(waiter)
    }

    /// Returns the OCI runtime command that creates the sandbox. The program inherits the output
    /// pipe from it.
    fn create_command(&mut self, subcommand: &str) -> Result<Command, StartFailure> {
        let mut making = self.runtime(subcommand);
        making.arg("--bundle").arg(self.directory());
        making.arg("--pid-file").arg(self.pid_file());
        if let Some(output) = self.output.take() {
            let other = output.try_clone().step(|| "share the output".to_owned());
            making.stdout(other.map_err(setup)?).stderr(output);
        }
        if let Some(socket) = self.init.take() {
            making.stdin(socket);
        }
        if let Some(output) = self.extension_output.take() {
            making.stderr(output);
        }
        Ok(making)
    }

    /// Creates and starts a sandbox with an OCI runtime that runs the program as an ordinary host
    /// process. That process becomes a child of the shim.
    fn create_and_start(&mut self) -> Result<Pid, StartFailure> {
        prctl::set_child_subreaper(true)
            .step(|| "become the parent of what a runtime leaves".to_owned())
            .map_err(setup)?;
        let create = self.create_command("create")?;
        self.call("create", create)?;
        let pid = read_pid(&self.pid_file()).map_err(setup)?;
        // Join the remaining cgroup between `create` and `start`, so that the program is in all its
        // cgroups from the beginning.
        self.join().map_err(setup)?;
        self.call("start", self.runtime("start"))?;
        Ok(pid)
    }

    /// Runs a sandbox with a runtime that reports a program's exit only to its own caller.
    fn run(&mut self) -> Result<Child, StartFailure> {
        let mut run = self.create_command("run")?;
        let mut child = run
            .arg(&self.request.id)
            .spawn()
            .step(|| format!("run {}", self.request.runtime.program.display()))
            .map_err(setup)?;
        drop(run);
        let mut waited = Duration::ZERO;
        loop {
            if child
                .try_wait()
                .step(|| "wait for run".to_owned())
                .map_err(setup)?
                .is_some()
            {
                let log = self.read_log();
                // Without an error in the log the runtime worked, and the program has already
                // exited.
                return if bundle::has_error(&log) {
                    Err(bundle::failure("run", &log, self.program()))
                } else {
                    Ok(child)
                };
            }
            if self.pid_file().exists() && self.is_running() {
                self.join().map_err(setup)?;
                return Ok(child);
            }
            if waited >= CALL_DEADLINE {
                kill_and_reap(&mut child);
                return Err(StartFailure::Setup {
                    step: "wait for run".to_owned(),
                    errno: Errno::ETIMEDOUT as i32,
                });
            }
            thread::park_timeout(CALL_PAUSE);
            waited += CALL_PAUSE;
        }
    }

    /// Whether the runtime reports that the sandbox is running. Until the runtime knows the
    /// sandbox, `state` logs errors. They go to /dev/null, because the log must show only the
    /// errors of `run`.
    fn is_running(&self) -> bool {
        let output = self
            .runtime_with_log("state", Path::new("/dev/null"))
            .arg(&self.request.id)
            .stdout(Stdio::piped())
            .output();
        output.is_ok_and(|output| bundle::is_running(&output.stdout))
    }

    /// Moves the sandbox's processes into the cgroup that the OCI runtime does not know about.
    fn join(&self) -> Result<(), StepError> {
        let Some((members, procs)) = &self.request.join else {
            return Ok(());
        };
        let pids = fs::read_to_string(members).step(|| format!("read {}", members.display()))?;
        for pid in pids.lines() {
            match fs::write(procs, pid) {
                // The process exited in the meantime.
                Err(error) if error.raw_os_error() == Some(libc::ESRCH) => {}
                other => other.step(|| format!("join {}", procs.display()))?,
            }
        }
        Ok(())
    }

    /// Mounts the sandbox's root, code and other parts in the bundle directory, where the OCI
    /// runtime finds them. The mounts are visible only to the shim.
    fn mount(&self) -> Result<BundlePaths, StepError> {
        let directory = self.directory();
        directory::create_container_directory(directory)
            .step(|| format!("create {}", directory.display()))?;
        unshare(CloneFlags::CLONE_NEWNS).step(|| "unshare the mount namespace".to_owned())?;
        let private = MsFlags::MS_REC | MsFlags::MS_PRIVATE;
        mount(None::<&str>, "/", None::<&str>, private, None::<&str>)
            .step(|| "make mounts private".to_owned())?;
        let plain = ATTR_NOSUID | ATTR_NODEV;
        let start = &self.request.start;
        let root = directory.join("root");
        let has_users = self.request.runtime.user_namespace;
        let users = has_users.then(|| owners::create_user_namespace(start.uid_base));
        let users = users.transpose()?;
        directory::bind_mount(
            Path::new(&start.root),
            &root,
            plain | ATTR_RDONLY,
            users.as_ref(),
        )?;
        if self.request.runtime.exit_status == ExitSource::Run {
            directory::create_dev_mount_points(&root, &start.mounts)
                .step(|| "create the mount points in /dev".to_owned())?;
        }
        let mut mounts = Vec::with_capacity(start.mounts.len());
        for (number, wanted) in start.mounts.iter().enumerate() {
            let mount_point = directory.join(format!("mount{number}"));
            let (access, users) = if wanted.writable {
                (0, None)
            } else {
                (ATTR_RDONLY, users.as_ref())
            };
            directory::bind_mount(
                Path::new(&wanted.source),
                &mount_point,
                plain | access,
                users,
            )?;
            mounts.push(mount_point);
        }
        owners::map_scratch(self.scratch.as_ref(), start)?;
        let tmp = match &self.scratch {
            Some(tree) => Some(self.attach(tree, "tmp")?),
            None => None,
        };
        let file_system = match (&start.file_system, &self.file_system) {
            (Some(wanted), Some(tree)) => {
                owners::map_file_system(tree, wanted, start.uid_base)?;
                directory::create_file_system_mount_point(&root, &wanted.target)
                    .step(|| "create the mount point in /mnt".to_owned())?;
                Some(self.attach(tree, "files")?)
            }
            _ => None,
        };
        let network = format!(
            "/proc/{}/fd/{}",
            std::process::id(),
            self.network.as_raw_fd()
        );
        Ok(BundlePaths {
            root,
            mounts,
            tmp,
            file_system,
            network: network.into(),
        })
    }

    /// Attaches a detached mount in the bundle directory, and returns its path.
    fn attach(&self, tree: &OwnedFd, name: &str) -> Result<PathBuf, StepError> {
        let mount_point = self.directory().join(name);
        fs::create_dir_all(&mount_point).step(|| "create a mount point".to_owned())?;
        attach_tree(tree, &c_string(&mount_point.to_string_lossy())?)
            .step(|| format!("attach {name}"))?;
        Ok(mount_point)
    }

    /// Returns a runtime command for this sandbox. The caller can add options.
    fn runtime(&self, subcommand: &str) -> Command {
        self.runtime_with_log(subcommand, &self.log())
    }

    fn runtime_with_log(&self, subcommand: &str, log: &Path) -> Command {
        let runtime = &self.request.runtime;
        let mut command = Command::new(&runtime.program);
        command
            .args(&runtime.args)
            .arg("--root")
            .arg(self.directory().join("state"))
            .arg("--log")
            .arg(log)
            .args(["--log-format", "json", subcommand])
            .current_dir(self.directory())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        command
    }

    /// Runs a runtime command for this sandbox, which must succeed.
    fn call(&self, step: &str, mut command: Command) -> Result<(), StartFailure> {
        command.arg(&self.request.id);
        match Self::run_to_end(command) {
            Ok(true) => Ok(()),
            Ok(false) => Err(bundle::failure(step, &self.read_log(), self.program())),
            Err(error) => Err(StartFailure::Setup {
                step: format!("{step} with {}", self.request.runtime.program.display()),
                errno: error.raw_os_error().unwrap_or(Errno::EIO as i32),
            }),
        }
    }

    /// Runs a call to completion, within the deadline. Returns whether it succeeded.
    fn run_to_end(mut command: Command) -> io::Result<bool> {
        let mut child = command.spawn()?;
        let mut waited = Duration::ZERO;
        loop {
            if let Some(status) = child.try_wait()? {
                return Ok(status.success());
            }
            if waited >= CALL_DEADLINE {
                kill_and_reap(&mut child);
                return Err(Errno::ETIMEDOUT.into());
            }
            thread::park_timeout(CALL_PAUSE);
            waited += CALL_PAUSE;
        }
    }

    fn await_end(&self, waiter: WaitTarget) -> ProgramExit {
        match waiter {
            WaitTarget::Process(pid) => loop {
                match waitpid(pid, None) {
                    // An init without extensions exits with the program's status, as a shell does.
                    Ok(WaitStatus::Exited(_, code))
                        if self.request.has_init && self.request.start.extensions.is_empty() =>
                    {
                        return from_exit_code(code);
                    }
                    Ok(WaitStatus::Exited(_, code)) => return ProgramExit::Exited(code),
                    Ok(WaitStatus::Signaled(_, signal, _)) => {
                        return ProgramExit::Signaled(signal as i32);
                    }
                    Ok(_) | Err(Errno::EINTR) => {}
                    // The process is not a child of the shim. A runtime that keeps the process as
                    // its own child needs `exit_status = "wait"`.
                    Err(error) => {
                        self.print_error("wait", &error);
                        return ProgramExit::Signaled(libc::SIGKILL);
                    }
                }
            },
            WaitTarget::Run(mut child) => match child.wait().map(|status| status.code()) {
                Ok(Some(code)) => from_exit_code(code),
                // The OCI runtime's `run` process was killed, so the program's exit status is
                // unknown.
                Ok(None) => ProgramExit::Signaled(libc::SIGKILL),
                Err(error) => {
                    self.print_error("wait", &error);
                    ProgramExit::Signaled(libc::SIGKILL)
                }
            },
        }
    }

    /// Sends a signal to the sandbox's first process. A process that has exited is not an error.
    fn signal(&self, name: &str) {
        if let Some((file, word)) = &self.thaw {
            let mut file = file;
            // Harmless: The group may be gone. The worker thaws it too when it clears the cgroup.
            let _ = file.write_all(word.as_bytes());
        }
        let mut kill = self.runtime("kill");
        kill.arg(&self.request.id).arg(name);
        if let Err(error) = Self::run_to_end(kill) {
            self.print_error("kill", &error);
        }
    }

    /// Writes to the worker's standard error, because the shim has no logger.
    fn print_error(&self, step: &str, error: &dyn std::fmt::Debug) {
        let id = &self.request.id;
        // Harmless: With standard error closed, the shim has nowhere to report to.
        let _ = writeln!(io::stderr(), "hearth oci shim: {id}: {step}: {error:?}");
    }

    /// Removes the files of the runtime and the shim.
    // Harmless: The worker's next start removes what remains of a bundle, or logs a warning.
    fn clear(&self) {
        let mut delete = self.runtime("delete");
        delete.arg("--force");
        if let Err(failure) = self.call("delete", delete) {
            self.print_error("delete", &failure);
        }
        // The bundle's mount points are removed without recursing into them. The mounts themselves
        // disappear with this process.
        let _ = fs::remove_dir_all(self.directory().join("state"));
        for entry in fs::read_dir(self.directory())
            .into_iter()
            .flatten()
            .flatten()
        {
            let path = entry.path();
            let _ = nix::mount::umount2(&path, nix::mount::MntFlags::MNT_DETACH);
            if fs::remove_dir(&path).is_err() {
                let _ = fs::remove_file(&path);
            }
        }
        let _ = fs::remove_dir(self.directory());
    }
}

// Harmless: The process may have exited already, and the callers report their timeout.
fn kill_and_reap(child: &mut Child) {
    let _ = child.kill();
    let _ = child.wait();
}

fn read_pid(file: &Path) -> Result<Pid, StepError> {
    let text = fs::read_to_string(file).step(|| "read the pid file".to_owned())?;
    let pid = text.trim().parse().map_err(|_| StepError {
        step: format!("pid file with {text:?}"),
        errno: Errno::EINVAL as i32,
    })?;
    Ok(Pid::from_raw(pid))
}

/// Converts the exit code of the OCI runtime's `run` command into the program's exit. Death by a
/// signal is encoded as in shells.
fn from_exit_code(code: i32) -> ProgramExit {
    match code {
        129..=192 => ProgramExit::Signaled(code - 128),
        code => ProgramExit::Exited(code),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_statuses_are_read_as_shells_write_them() {
        assert_eq!(from_exit_code(7), ProgramExit::Exited(7));
        assert_eq!(from_exit_code(128), ProgramExit::Exited(128));
        assert_eq!(from_exit_code(139), ProgramExit::Signaled(11));
    }
}
