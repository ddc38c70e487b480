//! Redirects the connections of a command and its children, for `hearth exec`.
//!
//! Seccomp suspends each `connect`. This process reads the address, and either lets the call
//! proceed or connects the caller's socket elsewhere. That works for every language and for static
//! programs, and needs neither root nor a privileged port. It is no security boundary.

use std::fs::{self, File};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::fs::FileExt as _;
use std::process::{Child, Command};
use std::sync::atomic::{AtomicBool, Ordering};

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, poll};
use socket2::{Socket, Type};

use super::sys::notify;

/// The flag that keeps signals from interrupting a call that the supervisor has received (Linux 5.19).
const WAIT_KILLABLE: libc::c_ulong = 1 << 5;
/// The interval at which the supervisor checks whether it must stop, in milliseconds.
const STOP_CHECK_MS: u8 = 50;
/// The sockets through which glibc would let a daemon resolve names instead of using DNS.
const RESOLVER_SOCKETS: [&str; 2] = ["/nscd/socket", "/resolve/io.systemd.Resolve"];

/// A new destination for a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Redirect {
    /// The destination of a TCP socket.
    pub tcp: SocketAddr,
    /// The destination of a UDP socket.
    pub udp: SocketAddr,
}

/// The handle to the `connect` calls of a command.
#[derive(Debug)]
pub struct Interceptor(pub OwnedFd);

impl Interceptor {
    /// Starts a command. Its `connect` calls block until [`Self::serve`] runs.
    ///
    /// # Errors
    /// The outer error means that this kernel or container allows no interception. The inner one is
    /// from starting the command.
    pub fn spawn(command: &mut Command) -> io::Result<(Self, io::Result<Child>)> {
        // A filter applies to one thread and its children, so a thread is started for the purpose.
        let spawning = || {
            let install = || match notify::intercept_connect(WAIT_KILLABLE) {
                Err(error) if error.raw_os_error() == Some(libc::EINVAL) => {
                    notify::intercept_connect(0)
                }
                result => result,
            };
            let listener = match install() {
                // An unprivileged user must first give up set-user-ID programs such as sudo.
                Err(error) if error.raw_os_error() == Some(libc::EACCES) => {
                    nix::sys::prctl::set_no_new_privs()?;
                    install()?
                }
                result => result?,
            };
            Ok((Self(listener), command.spawn()))
        };
        let joined = std::thread::scope(|scope| scope.spawn(spawning).join());
        joined.map_err(|_| io::Error::other("the thread that starts the command panicked"))?
    }

    /// Handles calls until `stop` is set, or until all processes have exited. `redirect` gets the
    /// address of each connection. Blocks.
    pub fn serve(
        &self,
        stop: &AtomicBool,
        redirect: Option<&(dyn Fn(SocketAddr) -> Option<Redirect> + Sync)>,
    ) {
        let listener = self.0.as_fd();
        std::thread::scope(|scope| {
            loop {
                let mut polled = [PollFd::new(listener, PollFlags::POLLIN)];
                // Harmless: After an error, such as an interruption, there are no events.
                let _ = poll(&mut polled, STOP_CHECK_MS);
                let events = polled[0].revents().unwrap_or(PollFlags::empty());
                if events.intersects(PollFlags::POLLHUP | PollFlags::POLLNVAL)
                    || stop.load(Ordering::Acquire)
                {
                    return;
                }
                let is_ready = events.contains(PollFlags::POLLIN);
                let Some(Ok(call)) = is_ready.then(|| notify::receive(listener)) else {
                    continue;
                };
                // Harmless: Resuming fails only if the caller has been killed or interrupted.
                let resume = move |errno| drop(notify::resume(listener, call.id, errno));
                let address = redirect
                    .and_then(|_| read_address(&call))
                    .unwrap_or_default();
                let target = parse_address(&address).and_then(|to| redirect?(to));
                match target {
                    // A thread connects, because a blocking socket waits for a remote gateway.
                    Some(target) => drop(scope.spawn(move || {
                        let connected = self.connect(&call, target);
                        resume(Some(connected.map_or_else(|error| errno(&error), |()| 0)));
                    })),
                    None => resume(is_resolver_socket(&address).then_some(libc::ENOENT)),
                }
            }
        });
    }

    /// Connects the socket of a suspended call to `target`.
    fn connect(&self, call: &libc::seccomp_notif, target: Redirect) -> io::Result<()> {
        // The notification names a thread, but descriptors are fetched from its process.
        let status = fs::read_to_string(format!("/proc/{}/status", call.pid))?;
        let process = status
            .lines()
            .find_map(|line| line.strip_prefix("Tgid:")?.trim().parse().ok());
        let socket = notify::duplicate_from(process.ok_or(Errno::ESRCH)?, call.data.args[0])?;
        if !notify::is_pending(self.0.as_fd(), call.id) {
            return Err(Errno::ESRCH.into());
        }
        let socket = Socket::from(socket);
        let mut to = if socket.r#type()? == Type::DGRAM {
            target.udp
        } else {
            target.tcp
        };
        if let (true, IpAddr::V4(ip)) = (socket.local_addr()?.is_ipv6(), to.ip()) {
            to = (ip.to_ipv6_mapped(), to.port()).into();
        }
        socket.connect(&to.into())
    }
}

fn errno(error: &io::Error) -> i32 {
    error.raw_os_error().unwrap_or(libc::EIO)
}

/// Returns the `sockaddr` of a call, or `None` if the process's memory cannot be read.
// Harmless: The call then continues unchanged, and the kernel rejects a bad address.
fn read_address(call: &libc::seccomp_notif) -> Option<Vec<u8>> {
    let [_, pointer, length, ..] = call.data.args;
    let mut address = vec![0; usize::try_from(length & 0xff).ok()?];
    let memory = File::open(format!("/proc/{}/mem", call.pid)).ok()?;
    memory.read_exact_at(&mut address, pointer).ok()?;
    Some(address)
}

/// Parses a `sockaddr_in` or a `sockaddr_in6`. A mapped IPv4 address, as Java uses it, becomes IPv4.
fn parse_address(address: &[u8]) -> Option<SocketAddr> {
    let (family, rest) = address.split_first_chunk()?;
    let (port, rest) = rest.split_first_chunk()?;
    let ip = match i32::from(u16::from_ne_bytes(*family)) {
        libc::AF_INET => IpAddr::from(*rest.first_chunk::<4>()?),
        libc::AF_INET6 => IpAddr::from(*rest.get(4..)?.first_chunk::<16>()?),
        _ => return None,
    };
    Some((ip.to_canonical(), u16::from_be_bytes(*port)).into())
}

fn is_resolver_socket(address: &[u8]) -> bool {
    let path = address
        .get(2..)
        .and_then(|path| path.split(|byte| *byte == 0).next());
    path.is_some_and(|path| {
        RESOLVER_SOCKETS
            .iter()
            .any(|end| path.ends_with(end.as_bytes()))
    })
}
