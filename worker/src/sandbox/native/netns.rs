//! Network namespaces with an active loopback device and the worker's listeners on it.

use std::fs::File;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::time::Duration;

use async_trait::async_trait;
use nix::sched::{CloneFlags, unshare};

use super::prebuilt::PrebuiltPool;
use crate::sandbox::driver::{
    ENDPOINT_ADDRESS, HTTPS_ADDRESS, RUNTIME_API_ADDRESS, RuntimeApiListener, RuntimeApiStream,
};
use crate::sandbox::sys;

/// An unused network namespace. It lives as long as the descriptor, a listener or a process in it.
#[derive(Debug)]
pub(crate) struct Netns {
    pub(crate) descriptor: File,
    pub(crate) listeners: BoundListeners,
}

/// The bound listeners of a namespace.
#[derive(Debug)]
pub(crate) struct BoundListeners {
    runtime_api: TcpListener,
    endpoint: [TcpListener; 2],
}

/// The listeners of a sandbox.
#[derive(Debug)]
pub(crate) struct Listeners {
    pub(crate) runtime_api: NetnsListener,
    pub(crate) endpoint: EndpointListener,
}

impl BoundListeners {
    /// Registers the listeners with the async runtime of the calling task.
    pub(in crate::sandbox) fn watch(self) -> io::Result<Listeners> {
        let watch = |listener| tokio::net::TcpListener::from_std(listener).map(NetnsListener);
        let [http, https] = self.endpoint;
        Ok(Listeners {
            runtime_api: watch(self.runtime_api)?,
            endpoint: EndpointListener([watch(http)?, watch(https)?]),
        })
    }
}

/// Starts a pool of prebuilt network namespaces. A dedicated thread creates them, because creating
/// one moves the thread into it, and the thread never returns to the host's namespace.
pub(crate) fn prebuilt(size: usize) -> io::Result<PrebuiltPool<Netns>> {
    PrebuiltPool::start("netns", size, create)
}

/// Creates a namespace and leaves the calling thread in it.
pub(in crate::sandbox) fn create() -> io::Result<Netns> {
    unshare(CloneFlags::CLONE_NEWNET)?;
    let descriptor = File::open("/proc/thread-self/ns/net")?;
    let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None)?;
    sys::net::bring_loopback_up(&socket)?;
    // The listeners are created here and listen from the start, so that the first connection of a
    // fast runtime is never refused.
    Ok(Netns {
        descriptor,
        listeners: BoundListeners {
            runtime_api: listen(RUNTIME_API_ADDRESS)?,
            endpoint: [listen(ENDPOINT_ADDRESS)?, listen(HTTPS_ADDRESS)?],
        },
    })
}

/// Listens on an address of the namespace that the calling thread is in.
fn listen(address: &str) -> io::Result<TcpListener> {
    let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None)?;
    let address: SocketAddr = address.parse().map_err(io::Error::other)?;
    socket.bind(&address.into())?;
    socket.listen(128)?;
    socket.set_nonblocking(true)?;
    Ok(socket.into())
}

/// The pause before the next attempt when the worker or the host is out of descriptors or memory.
const PAUSE: Duration = Duration::from_millis(20);

/// Whether the error is transient: the peer closed this connection, or resources are temporarily
/// short.
fn is_transient(error: &io::Error) -> bool {
    matches!(
        error.raw_os_error(),
        Some(
            libc::ECONNABORTED
                | libc::EPROTO
                | libc::EINTR
                | libc::EMFILE
                | libc::ENFILE
                | libc::ENOBUFS
                | libc::ENOMEM
        )
    )
}

/// A listener of a running sandbox.
#[derive(Debug)]
pub(crate) struct NetnsListener(pub(crate) tokio::net::TcpListener);

#[async_trait]
impl RuntimeApiListener for NetnsListener {
    async fn accept(&mut self) -> io::Result<Box<dyn RuntimeApiStream>> {
        loop {
            match self.0.accept().await {
                Ok((stream, _)) => {
                    // Disable Nagle's algorithm, because the worker responds in small writes, and
                    // together with delayed acknowledgements it would add 40 ms. An error is
                    // ignored, because the next read reports a closed connection.
                    let _ = stream.set_nodelay(true);
                    return Ok(Box::new(stream));
                }
                Err(error) if is_transient(&error) => tokio::time::sleep(PAUSE).await,
                Err(error) => return Err(error),
            }
        }
    }
}

/// The listeners of the functions' AWS endpoint in one sandbox, for its HTTP and its HTTPS address.
#[derive(Debug)]
pub(crate) struct EndpointListener([NetnsListener; 2]);

#[async_trait]
impl RuntimeApiListener for EndpointListener {
    async fn accept(&mut self) -> io::Result<Box<dyn RuntimeApiStream>> {
        let [http, https] = &mut self.0;
        tokio::select! {
            accepted = http.accept() => accepted,
            accepted = https.accept() => accepted,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_lasts_ends_a_listener() {
        let is_retryable = |errno| is_transient(&io::Error::from_raw_os_error(errno));
        assert!(is_retryable(libc::EMFILE) && is_retryable(libc::ECONNABORTED));
        assert!(!is_retryable(libc::EBADF) && !is_retryable(libc::EINVAL));
    }
}
