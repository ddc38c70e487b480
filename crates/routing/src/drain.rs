//! Gateway draining. A draining gateway reports that it is not ready, so load balancers send
//! requests elsewhere. It still serves all requests that arrive. Each HTTP/1.1 response closes its
//! connection, and HTTP/2 connections get a GOAWAY, so clients move without losing a request. On
//! shutdown the gateway drains for the configured `drain_grace`. At the operator's request it
//! drains until the operator cancels it.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;

use hearth_node::health::Health;
use tokio::sync::watch;

/// The minimum time that a draining gateway waits even if it has no connections, so that load
/// balancers notice that it is not ready.
const UNUSED_AFTER: Duration = Duration::from_millis(500);
/// The interval between checks for open connections.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A clonable handle to the drain state of the gateway.
#[derive(Clone, Debug)]
pub struct DrainHandle {
    health: Health,
    state: Arc<watch::Sender<bool>>,
    is_ending: Arc<AtomicBool>,
    connections: Arc<AtomicUsize>,
}

/// A guard that counts a connection while it is open.
#[derive(Debug)]
pub struct ConnectionGuard(Arc<AtomicUsize>);

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

impl DrainHandle {
    /// Creates the state of a gateway that accepts requests.
    pub fn new(health: Health) -> Self {
        Self {
            health,
            state: Arc::new(watch::Sender::new(false)),
            is_ending: Arc::default(),
            connections: Arc::default(),
        }
    }

    /// Whether the gateway is draining.
    pub fn is_draining(&self) -> bool {
        *self.state.borrow()
    }

    /// Waits until the drain state equals `drains`.
    pub async fn until(&self, drains: bool) {
        let mut state = self.state.subscribe();
        if state.wait_for(|is_on| *is_on == drains).await.is_err() {
            // Unreachable: the channel cannot close, because this handle holds its sender.
            std::future::pending().await
        }
    }

    /// Counts an accepted connection until the guard is dropped.
    pub fn open(&self) -> ConnectionGuard {
        self.connections.fetch_add(1, Relaxed);
        ConnectionGuard(Arc::clone(&self.connections))
    }

    /// Sets whether the operator wants the gateway to drain.
    pub fn request(&self, drain: bool) {
        let is_on = drain || self.is_ending.load(Relaxed);
        if self.state.send_replace(is_on) != is_on {
            tracing::info!(
                drain = is_on,
                "the operator changed this gateway's drain setting"
            );
        }
        if !self.is_ending.load(Relaxed) {
            let reason = if drain {
                "draining at the operator's request"
            } else {
                "takes requests"
            };
            self.health.set_ready("drain", !drain, reason);
        }
    }

    /// Drains on shutdown. Returns when clients have had time to move to another gateway.
    pub async fn drain_for_shutdown(&self, grace: Duration) {
        self.is_ending.store(true, Relaxed);
        self.health.set_ready("drain", false, "shutting down");
        self.state.send_replace(true);
        let unused = async {
            tokio::time::sleep(UNUSED_AFTER).await;
            while self.connections.load(Relaxed) > 0 {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        // Harmless: A client that is still connected after the grace period reconnects elsewhere.
        drop(tokio::time::timeout(grace, unused).await);
    }
}
