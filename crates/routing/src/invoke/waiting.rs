//! The policy of an invocation for which the workers have no capacity, and the tracker that tells its
//! caller that it waits. Limits that AWS has too, such as reserved concurrency, throttle every caller.

use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// How an invocation waits for a sandbox while the workers lack memory or CPU time. A caller with an
/// earlier deadline drops the invocation's future.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitPolicy {
    /// The caller retries, as an SDK or a dispatcher of events does. The invocation is throttled as
    /// soon as the queue is too long.
    Shed,
    /// The caller does not retry, and a client waits. The invocation keeps its position for
    /// `queue_timeout`, but is throttled if the queue is full.
    Interactive,
    /// The caller does not retry, and no client waits. The invocation waits for this long, if
    /// necessary for a position in a full queue. The caller limits the number of such invocations.
    Background(Duration),
}

tokio::task_local! {
    static TRACKER: Arc<WaitTracker>;
}

/// The state of the invocations that a future makes. It belongs to the task, so it also covers
/// invocations through other services, such as that of a pipe's target.
#[derive(Debug, Default)]
pub struct WaitTracker {
    waiting: AtomicU32,
    timeout_s: AtomicU32,
}

/// Counts as a waiting invocation until it is dropped.
#[derive(Debug)]
pub struct WaitGuard(Arc<WaitTracker>);

impl WaitTracker {
    /// Returns the tracker of the running future, if it has one.
    pub fn current() -> Option<Arc<Self>> {
        // Harmless: the error only says that there is no tracker.
        TRACKER.try_with(Arc::clone).ok()
    }

    /// Runs a future, and tracks its invocations.
    pub fn track<F: Future>(self: Arc<Self>, work: F) -> impl Future<Output = F::Output> {
        TRACKER.scope(self, work)
    }

    /// Records that an invocation of the running future waits for capacity.
    pub fn begin_wait() -> Option<WaitGuard> {
        let tracker = Self::current()?;
        tracker.waiting.fetch_add(1, Relaxed);
        Some(WaitGuard(tracker))
    }

    /// Records that the running future invokes a function with this timeout.
    pub(super) fn on_invoke(timeout_s: u32) {
        if let Some(tracker) = Self::current() {
            tracker.timeout_s.fetch_max(timeout_s, Relaxed);
        }
    }

    /// Whether an invocation waits for a sandbox now, so that its function has not begun.
    pub fn is_waiting(&self) -> bool {
        self.waiting.load(Relaxed) > 0
    }

    /// Returns the longest timeout of the functions that were invoked, if there were any.
    pub fn function_timeout(&self) -> Option<Duration> {
        let seconds = self.timeout_s.load(Relaxed);
        (seconds > 0).then(|| Duration::from_secs(seconds.into()))
    }
}

impl Drop for WaitGuard {
    fn drop(&mut self) {
        self.0.waiting.fetch_sub(1, Relaxed);
    }
}
