//! The health of the node: `/readyz` (should work be sent here?) and `/healthz` (should the node be
//! restarted?).
//!
//! The HTTP server is in `admin.rs`. The checks themselves belong to the components.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use serde::Serialize;
use tokio::sync::watch;

use crate::clock::SharedClock;
use crate::disk::{DiskBudget, DiskSpace};

/// The node's readiness conditions and liveness state. Clones share the same state.
#[derive(Debug, Clone)]
pub struct Health {
    clock: SharedClock,
    state: Arc<Mutex<HealthState>>,
    /// The first failure: the component's name and the reason.
    failure: Arc<watch::Sender<Option<String>>>,
}

#[derive(Debug, Default)]
struct HealthState {
    conditions: BTreeMap<String, Condition>,
    watchdogs: BTreeMap<String, WatchdogState>,
    failures: BTreeMap<String, String>,
    disk: Option<DiskBudget>,
}

/// One named condition of readiness.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Condition {
    /// Whether the condition holds.
    pub ready: bool,
    /// The reason, for the operator.
    pub reason: String,
}

#[derive(Debug)]
struct WatchdogState {
    last_beat_ms: u64,
    limit_ms: u64,
}

/// The response to a probe.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct HealthReport {
    /// The result: true gives the status 200, false 503.
    pub ok: bool,
    /// The conditions and failures by name.
    pub conditions: BTreeMap<String, Condition>,
    /// The failures with which the node must still get requests, by name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub warnings: BTreeMap<&'static str, String>,
}

/// The heartbeat of one critical task. Dropping the watchdog stops the monitoring, because a task
/// that exits on purpose has not failed.
#[derive(Debug)]
pub struct Watchdog {
    health: Health,
    name: String,
}

impl Health {
    /// Returns a health state without conditions: ready and alive.
    pub fn new(clock: SharedClock) -> Self {
        Self {
            clock,
            state: Arc::default(),
            failure: Arc::default(),
        }
    }

    fn state(&self) -> MutexGuard<'_, HealthState> {
        self.state.lock()
    }

    /// Adds or changes a condition of readiness.
    pub fn set_ready(&self, name: &str, ready: bool, reason: impl Into<String>) {
        let reason = reason.into();
        self.state()
            .conditions
            .insert(name.to_owned(), Condition { ready, reason });
    }

    pub(crate) fn watch_disk(&self, disk: DiskBudget) {
        self.state().disk = Some(disk);
    }

    /// Marks the process as failed permanently. Only a restart helps then. See [`Health::failed`].
    pub fn fail(&self, name: &str, reason: impl Into<String>) {
        let reason = reason.into();
        self.failure.send_if_modified(|first| {
            let is_first = first.is_none();
            if is_first {
                *first = Some(format!("{name}: {reason}"));
            }
            is_first
        });
        self.state().failures.insert(name.to_owned(), reason);
    }

    /// Waits for the first failure, if there ever is one, and returns it. The caller must terminate
    /// the process then, because not every node has a supervisor that polls `/healthz`.
    pub async fn failed(&self) -> String {
        let mut failure = self.failure.subscribe();
        let failed = failure.wait_for(Option::is_some).await;
        // Harmless: `self` holds the sender, so the wait returns only once a failure is set.
        failed
            .ok()
            .and_then(|reason| reason.clone())
            .unwrap_or_default()
    }

    /// Watches a task that promises to call [`Watchdog::beat`] at least every `limit_ms`.
    pub fn watchdog(&self, name: &str, limit_ms: u64) -> Watchdog {
        let last_beat_ms = self.clock.monotonic_ms();
        self.state().watchdogs.insert(
            name.to_owned(),
            WatchdogState {
                last_beat_ms,
                limit_ms,
            },
        );
        Watchdog {
            health: self.clone(),
            name: name.to_owned(),
        }
    }

    /// Returns the response to `/readyz`: every condition holds and the process is alive.
    pub fn readiness(&self) -> HealthReport {
        let mut report = self.liveness();
        for (name, condition) in &self.state().conditions {
            // A liveness failure must not be overwritten by a readiness condition of the same name
            // that says "ready".
            let known = report.conditions.get(name);
            if known.is_none_or(|known| known.ready) {
                report.conditions.insert(name.clone(), condition.clone());
            }
        }
        // A node with a full disk stays ready, because deletions must reach it.
        let disk = self.state().disk.clone();
        if let Some(DiskSpace { free_bytes, .. }) = disk
            .map(|disk| disk.space())
            .filter(|space| space.is_exhausted())
        {
            let text = format!(
                "the disk is full: new data is rejected, and {} MiB are left for Raft and deletions",
                free_bytes >> 20
            );
            report.warnings.insert("disk", text);
        }
        report.ok = report.conditions.values().all(|condition| condition.ready);
        report
    }

    /// Returns the response to `/healthz`: no failure and no late watchdog.
    pub fn liveness(&self) -> HealthReport {
        let now_ms = self.clock.monotonic_ms();
        let state = self.state();
        let mut conditions = BTreeMap::new();
        for (name, watchdog) in &state.watchdogs {
            let age_ms = now_ms.saturating_sub(watchdog.last_beat_ms);
            let ready = age_ms <= watchdog.limit_ms;
            let reason = if ready {
                "alive".to_owned()
            } else {
                format!(
                    "no heartbeat for {age_ms} ms, limit {} ms",
                    watchdog.limit_ms
                )
            };
            conditions.insert(name.clone(), Condition { ready, reason });
        }
        for (name, reason) in &state.failures {
            let reason = reason.clone();
            let ready = false;
            conditions.insert(name.clone(), Condition { ready, reason });
        }
        HealthReport {
            ok: conditions.values().all(|condition| condition.ready),
            conditions,
            warnings: BTreeMap::new(),
        }
    }
}

impl Watchdog {
    /// Records a heartbeat of the task.
    pub fn beat(&self) {
        let now_ms = self.health.clock.monotonic_ms();
        if let Some(watchdog) = self.health.state().watchdogs.get_mut(&self.name) {
            watchdog.last_beat_ms = now_ms;
        }
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        self.health.state().watchdogs.remove(&self.name);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;
    use crate::clock::ManualClock;

    fn health() -> (Arc<ManualClock>, Health) {
        let clock = Arc::new(ManualClock::new(0));
        (clock.clone(), Health::new(clock))
    }

    #[test]
    fn ready_only_when_every_condition_holds() {
        let (_, health) = health();
        assert!(health.readiness().ok);
        health.set_ready("catalog", false, "not yet received");
        health.set_ready("listener", true, "bound");
        let report = health.readiness();
        assert!(!report.ok);
        assert_eq!(report.conditions["catalog"].reason, "not yet received");
        assert!(health.liveness().ok, "not being ready is not being dead");
        health.set_ready("catalog", true, "current");
        assert!(health.readiness().ok);
    }

    #[test]
    fn a_task_that_does_not_beat_is_dead_until_it_does() {
        let (clock, health) = health();
        let watchdog = health.watchdog("raft", 100);
        clock.advance_ms(100);
        assert!(health.liveness().ok);
        clock.advance_ms(1);
        assert!(!health.liveness().ok);
        assert!(!health.readiness().ok);
        watchdog.beat();
        assert!(health.liveness().ok);
        clock.advance_ms(1000);
        drop(watchdog);
        assert!(health.liveness().ok);
    }

    #[test]
    fn a_failure_stays() {
        let (_, health) = health();
        health.fail("task", "panicked");
        assert_eq!(health.liveness().conditions["task"].reason, "panicked");
        assert!(!health.liveness().ok);
        health.set_ready("task", true, "up to date");
        assert_eq!(health.readiness().conditions["task"].reason, "panicked");
        assert!(!health.readiness().ok, "nothing is sent to who is dead");
    }

    #[tokio::test]
    async fn the_first_failure_is_reported_to_the_process() {
        let (_, health) = health();
        health.set_ready("catalog", false, "not yet received");
        assert!(health.failed().now_or_never().is_none());
        health.fail("grpc", "task panicked");
        health.fail("session", "superseded");
        assert_eq!(health.failed().await, "grpc: task panicked");
    }
}
