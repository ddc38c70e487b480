//! The worker's end of the connection to the spawner. It starts the spawner, sends requests and
//! reports sandbox exits.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::sys::socket::{AddressFamily, Shutdown, SockFlag, SockType, shutdown, socketpair};
use parking_lot::Mutex;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::{oneshot, watch};

use super::config::NativeConfig;
use super::control::{LinuxControl, Sandbox};
use super::slots::Slot;
use super::wire::{MESSAGE_MAX, Reply, Request, StartFailure, StartRequest, encode};
use crate::sandbox::driver::DriverError;
use crate::sandbox::sys;

/// The time limit for the spawner's start. A spawner that needs longer is broken.
const READY_DEADLINE: Duration = Duration::from_secs(10);

/// The time limit for a sandbox's start. A start takes a millisecond, so a host that needs this
/// long is not usable.
const START_DEADLINE: Duration = Duration::from_secs(10);

/// One spawner process and the sandboxes it created.
#[derive(Debug)]
pub(super) struct SpawnerClient {
    socket: AsyncFd<OwnedFd>,
    table: Mutex<SandboxTable>,
    /// Whether the spawner has exited.
    ended: watch::Sender<bool>,
}

#[derive(Debug, Default)]
struct SandboxTable {
    closed: bool,
    last_key: u64,
    entries: BTreeMap<u64, SandboxEntry>,
}

/// The record of one sandbox, kept from its start request until it exits.
#[derive(Debug)]
struct SandboxEntry {
    sandbox: Arc<Sandbox>,
    /// The sandbox's slot, released with this entry.
    _slot: Slot,
    /// The channel on which the waiting caller gets the result of the start.
    starting: Option<oneshot::Sender<Result<LinuxControl, StartFailure>>>,
}

impl SpawnerClient {
    /// Starts a spawner and waits until it is ready.
    pub(super) async fn launch(config: &NativeConfig) -> Result<Arc<Self>, DriverError> {
        let setup = |step: &str, source| DriverError::Setup {
            step: step.to_owned(),
            source,
        };
        let (ours, theirs) = socketpair(
            AddressFamily::Unix,
            SockType::SeqPacket,
            None,
            SockFlag::SOCK_CLOEXEC,
        )
        .map_err(|errno| setup("create the spawner's socket", errno.into()))?;
        fcntl(&ours, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))
            .map_err(|errno| setup("create the spawner's socket non-blocking", errno.into()))?;
        let process = tokio::process::Command::new(&config.spawner.program)
            .args(&config.spawner.args)
            // The spawner gets an empty environment, because sandboxes descend from it and must not
            // hold any of the worker's variables.
            .env_clear()
            .stdin(Stdio::from(theirs))
            .kill_on_drop(true)
            .spawn()
            .map_err(|source| {
                setup(
                    &format!("start {}", config.spawner.program.display()),
                    source,
                )
            })?;
        let client = Arc::new(Self {
            socket: sys::net::watch(ours)
                .map_err(|source| setup("watch the spawner's socket", source))?,
            table: Mutex::default(),
            ended: watch::Sender::new(false),
        });
        let state_dir = config.state_dir.to_string_lossy().into_owned();
        client
            .send(&encode(&Request::Configure { state_dir }), &[])
            .await
            .map_err(|_| DriverError::Closed)?;
        let mut buffer = vec![0; MESSAGE_MAX];
        let response = tokio::time::timeout(READY_DEADLINE, client.receive(&mut buffer)).await;
        match response {
            Ok(Ok(Some((Reply::Ready, _)))) => {}
            Ok(Ok(Some((Reply::Unusable { step, errno }, _)))) => {
                return Err(DriverError::Setup {
                    step,
                    source: io::Error::from_raw_os_error(errno),
                });
            }
            Ok(Ok(_)) => return Err(DriverError::Closed),
            Ok(Err(source)) => return Err(setup("wait for the spawner", source)),
            Err(_) => {
                return Err(setup(
                    "wait for the spawner",
                    io::ErrorKind::TimedOut.into(),
                ));
            }
        }
        // The task exits with the spawner, which exits when `close` is called (see the `Drop` in
        // `driver`).
        tokio::spawn(Arc::clone(&client).read(process, buffer));
        Ok(client)
    }

    pub(super) fn has_exited(&self) -> bool {
        *self.ended.borrow()
    }

    /// Requests a sandbox and waits until its program was executed.
    pub(super) async fn start(
        &self,
        mut request: StartRequest,
        descriptors: &[BorrowedFd<'_>],
        sandbox: Arc<Sandbox>,
        slot: Slot,
    ) -> Result<LinuxControl, DriverError> {
        let (starting, started) = oneshot::channel();
        let unsent = {
            let mut table = self.table.lock();
            if table.closed {
                return Err(DriverError::Closed);
            }
            table.last_key += 1;
            request.key = table.last_key;
            table.entries.insert(
                request.key,
                SandboxEntry {
                    sandbox,
                    _slot: slot,
                    starting: Some(starting),
                },
            );
            UnsentGuard {
                client: self,
                key: request.key,
            }
        };
        let program = request.argv.first().cloned().unwrap_or_default();
        let message = encode(&Request::Start(Box::new(request)));
        if message.len() > MESSAGE_MAX {
            return Err(DriverError::InvalidSpec(format!(
                "longer than {MESSAGE_MAX} bytes"
            )));
        }
        match tokio::time::timeout(START_DEADLINE, self.send(&message, descriptors)).await {
            Ok(Ok(())) => unsent.forget(),
            Ok(Err(_)) | Err(_) => return Err(DriverError::Closed),
        }
        // If this wait times out or is cancelled, no sandbox leaks: its control handle is dropped
        // when it arrives, which kills the sandbox.
        match tokio::time::timeout(START_DEADLINE, started).await {
            Ok(Ok(Ok(control))) => Ok(control),
            Ok(Ok(Err(StartFailure::Exec { errno }))) => Err(DriverError::Exec {
                program,
                source: io::Error::from_raw_os_error(errno),
            }),
            Ok(Ok(Err(StartFailure::Setup { step, errno }))) => Err(DriverError::Setup {
                step,
                source: io::Error::from_raw_os_error(errno),
            }),
            Ok(Ok(Err(StartFailure::Restore { reason }))) => Err(DriverError::Snapshot(reason)),
            Ok(Err(_)) => Err(DriverError::Closed),
            Err(_) => Err(DriverError::Setup {
                step: "wait for the start".to_owned(),
                source: io::ErrorKind::TimedOut.into(),
            }),
        }
    }

    /// Kills all sandboxes and waits for the spawner to exit.
    pub(super) async fn close(&self) {
        self.hang_up();
        // Harmless: The wait cannot fail, because `self` owns the sender.
        let _ = self.ended.subscribe().wait_for(|ended| *ended).await;
    }

    /// Makes the spawner exit, and its sandboxes with it.
    pub(super) fn hang_up(&self) {
        self.table.lock().closed = true;
        // Harmless: The socket is already disconnected when the spawner has exited.
        let _ = shutdown(self.socket.get_ref().as_raw_fd(), Shutdown::Write);
    }

    async fn send(&self, message: &[u8], descriptors: &[BorrowedFd<'_>]) -> io::Result<()> {
        let send = |socket: &OwnedFd| sys::net::send(socket, message, descriptors);
        self.socket.async_io(Interest::WRITABLE, send).await
    }

    /// Returns the next reply with its descriptors, or `None` when the spawner has exited.
    async fn receive(&self, buffer: &mut [u8]) -> io::Result<Option<(Reply, Vec<OwnedFd>)>> {
        loop {
            let mut ready = self.socket.readable().await?;
            // Harmless: The error is `WouldBlock`, so the loop waits again.
            let Ok(received) = ready.try_io(|socket| sys::net::receive(socket, buffer)) else {
                continue;
            };
            let (length, descriptors) = received?;
            if length == 0 {
                return Ok(None);
            }
            let reply = serde_json::from_slice(&buffer[..length]).map_err(io::Error::from)?;
            return Ok(Some((reply, descriptors)));
        }
    }

    /// Reads the spawner's replies until the spawner exits.
    async fn read(self: Arc<Self>, mut process: tokio::process::Child, mut buffer: Vec<u8>) {
        loop {
            match self.receive(&mut buffer).await {
                Ok(Some((reply, descriptors))) => self.on_reply(reply, descriptors),
                Ok(None) => break,
                Err(error) => {
                    tracing::error!(%error, "the connection to the spawner broke");
                    break;
                }
            }
        }
        let entries = {
            let mut table = self.table.lock();
            if !table.closed {
                tracing::error!(
                    sandboxes = table.entries.len(),
                    "the spawner exited, which killed its sandboxes"
                );
            }
            table.closed = true;
            std::mem::take(&mut table.entries)
        };
        for entry in entries.values() {
            entry.sandbox.kill();
        }
        // Kill and reap the spawner. After that, the kernel is known to have sent the parent-death
        // signal to the spawner's children.
        if let Err(error) = process.kill().await {
            tracing::error!(%error, "cannot kill the spawner");
        }
        for entry in entries.into_values() {
            drop(entry.sandbox.on_exit(None));
        }
        self.ended.send_replace(true);
    }

    fn on_reply(&self, reply: Reply, descriptors: Vec<OwnedFd>) {
        match reply {
            Reply::Started { key } => {
                let Some(pidfd) = descriptors.into_iter().next() else {
                    return;
                };
                let mut table = self.table.lock();
                let Some(entry) = table.entries.get_mut(&key) else {
                    return;
                };
                let control = entry.sandbox.on_started(Box::new(pidfd));
                let unwanted = entry
                    .starting
                    .take()
                    .map(|starting| starting.send(Ok(control)));
                // Release the lock first. If no caller waits any more, the control handle is
                // dropped, which kills the sandbox, and that must not happen under the lock.
                drop(table);
                drop(unwanted);
            }
            Reply::Failed { key, failure } => {
                let entry = self.table.lock().entries.remove(&key);
                let Some(mut entry) = entry else { return };
                drop(entry.sandbox.on_exit(None));
                if let Some(starting) = entry.starting.take() {
                    // The caller may have stopped waiting.
                    let _ = starting.send(Err(failure));
                }
            }
            Reply::Exited { key, end } => {
                let entry = self.table.lock().entries.remove(&key);
                if let Some(entry) = entry {
                    drop(entry.sandbox.on_exit(end));
                }
            }
            // The spawner sends these only as its first reply, which `launch` has already consumed.
            Reply::Ready | Reply::Unusable { .. } => {}
        }
    }
}

/// A guard that removes a sandbox from the table of running sandboxes, unless its start request was
/// sent to the spawner.
#[derive(Debug)]
struct UnsentGuard<'a> {
    client: &'a SpawnerClient,
    key: u64,
}

impl UnsentGuard<'_> {
    fn forget(self) {
        std::mem::forget(self);
    }
}

impl Drop for UnsentGuard<'_> {
    fn drop(&mut self) {
        let entry = self.client.table.lock().entries.remove(&self.key);
        drop(entry);
    }
}
