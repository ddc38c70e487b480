//! Graceful shutdown of a process: one cancellation for all tasks, and a deadline. Every task has a
//! name and is waited for.
//!
//! Each component decides itself how it stops. It waits on [`Shutdown::cancelled`].

use std::collections::BTreeMap;
use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;
use tracing::error;

use crate::health::Health;

/// The coordinator of a process's graceful shutdown. It owns the tasks, signals them to stop and
/// waits for them. Clones share the same state.
#[derive(Debug, Clone)]
pub struct Shutdown {
    token: CancellationToken,
    tracker: TaskTracker,
    health: Health,
    names: Arc<Mutex<BTreeMap<u64, String>>>,
}

/// The error for a shutdown that missed its deadline. It lists the tasks that had not finished.
#[derive(Debug, thiserror::Error)]
#[error("tasks still running at the shutdown deadline: {}", tasks.join(", "))]
pub struct ShutdownTimeout {
    /// The names of the unfinished tasks, in the order in which they were started.
    pub tasks: Vec<String>,
}

/// A guard that removes a task's name when the task finishes in any way, even if it is aborted.
struct NameGuard {
    names: Arc<Mutex<BTreeMap<u64, String>>>,
    id: u64,
    _token: TaskTrackerToken,
}

impl Drop for NameGuard {
    fn drop(&mut self) {
        self.names.lock().remove(&self.id);
    }
}

impl Shutdown {
    /// Returns a shutdown that reports panics of tasks to `health`.
    pub fn new(health: Health) -> Self {
        Self {
            token: CancellationToken::new(),
            tracker: TaskTracker::new(),
            health,
            names: Arc::default(),
        }
    }

    /// Returns a token that is cancelled when the shutdown starts. Use child tokens to cancel only
    /// a part.
    pub fn token(&self) -> CancellationToken {
        self.token.clone()
    }

    /// Starts the shutdown and returns immediately.
    pub fn start(&self) {
        self.token.cancel();
    }

    /// Waits until the shutdown starts.
    pub async fn cancelled(&self) {
        self.token.cancelled().await;
    }

    /// Waits for the first failure and returns it, see [`Health::failed`]. The other tasks continue
    /// until the shutdown starts.
    pub async fn failed(&self) -> String {
        self.health.failed().await
    }

    /// Starts a task that this process owns. A panic of the task is logged and marks the node as
    /// failed. It does not terminate the process by itself.
    pub fn spawn(&self, name: &str, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_boxed(name, Box::pin(task));
    }

    /// This is not generic, because tokio's task code is compiled again for each type of future.
    fn spawn_boxed(&self, name: &str, task: BoxFuture<'static, ()>) {
        let guard = self.named(name);
        let (name, health) = (name.to_owned(), self.health.clone());
        tokio::spawn(async move {
            let _guard = guard;
            if let Err(panic) = AssertUnwindSafe(task).catch_unwind().await {
                let reason = panic_text(&*panic);
                error!(task = %name, reason, "a task panicked");
                health.fail(&name, format!("task panicked: {reason}"));
            }
        });
    }

    fn named(&self, name: &str) -> NameGuard {
        let mut names = self.names.lock();
        let id = names.last_key_value().map_or(0, |(id, _)| id + 1);
        names.insert(id, name.to_owned());
        NameGuard {
            names: Arc::clone(&self.names),
            id,
            _token: self.tracker.token(),
        }
    }

    /// Waits for the shutdown to start, however long that takes, and then for every task to finish.
    /// `limit` counts from the start of the shutdown.
    pub async fn wait_with_deadline(&self, limit: Duration) -> Result<(), ShutdownTimeout> {
        self.cancelled().await;
        self.tracker.close();
        if tokio::time::timeout(limit, self.tracker.wait())
            .await
            .is_ok()
        {
            return Ok(());
        }
        let names = self.names.lock();
        Err(ShutdownTimeout {
            tasks: names.values().cloned().collect(),
        })
    }
}

fn panic_text(panic: &(dyn std::any::Any + Send)) -> &str {
    panic
        .downcast_ref::<&str>()
        .copied()
        .or_else(|| panic.downcast_ref::<String>().map(String::as_str))
        .unwrap_or("no message")
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG: Duration = Duration::from_secs(10);

    fn shutdown() -> (Health, Shutdown) {
        let health = Health::default();
        (health.clone(), Shutdown::new(health))
    }

    #[tokio::test]
    async fn tasks_are_notified_and_joined() {
        let (_, shutdown) = shutdown();
        let (done, waited) = tokio::sync::oneshot::channel();
        let token = shutdown.token();
        shutdown.spawn("loop", async move {
            token.cancelled().await;
            let _ = done.send(());
        });
        shutdown.start();
        shutdown.wait_with_deadline(LONG).await.unwrap();
        waited.await.unwrap();
    }

    #[tokio::test]
    async fn a_stuck_task_is_named_at_the_deadline() {
        let (_, shutdown) = shutdown();
        shutdown.spawn("stuck", std::future::pending());
        shutdown.start();
        let error = shutdown
            .wait_with_deadline(Duration::ZERO)
            .await
            .expect_err("stuck");
        assert_eq!(error.tasks, ["stuck"]);
    }

    #[tokio::test]
    async fn a_panic_fails_health_and_nothing_else() {
        let (health, shutdown) = shutdown();
        shutdown.spawn("bad", async { panic!("on purpose") });
        shutdown.start();
        shutdown.wait_with_deadline(LONG).await.unwrap();
        let report = health.liveness();
        assert!(!report.ok);
        assert_eq!(report.conditions["bad"].reason, "task panicked: on purpose");
        assert_eq!(shutdown.failed().await, "bad: task panicked: on purpose");
    }
}
