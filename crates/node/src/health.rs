//! The health of the node: `/readyz` (should work be sent here?) and `/healthz` (should the node be
//! restarted?).
//!
//! The HTTP server is in `admin.rs`. The checks themselves belong to the components.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use serde::Serialize;
use tokio::sync::watch;

use crate::disk::{DiskBudget, DiskSpace};

/// The node's readiness conditions and liveness state. Clones share the same state. By default
/// it has no conditions, so the node is ready and alive.
#[derive(Debug, Clone, Default)]
pub struct Health {
    state: Arc<Mutex<HealthState>>,
    /// The first failure: the component's name and the reason.
    failure: Arc<watch::Sender<Option<String>>>,
}

#[derive(Debug, Default)]
struct HealthState {
    conditions: BTreeMap<String, Condition>,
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

impl Health {
    /// Adds or changes a condition of readiness.
    pub fn set_ready(&self, name: &str, ready: bool, reason: impl Into<String>) {
        let reason = reason.into();
        self.state
            .lock()
            .conditions
            .insert(name.to_owned(), Condition { ready, reason });
    }

    pub(crate) fn watch_disk(&self, disk: DiskBudget) {
        self.state.lock().disk = Some(disk);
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
        self.state.lock().failures.insert(name.to_owned(), reason);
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

    /// Returns the response to `/readyz`: every condition holds and the process is alive.
    pub fn readiness(&self) -> HealthReport {
        let mut report = self.liveness();
        for (name, condition) in &self.state.lock().conditions {
            // A liveness failure must not be overwritten by a readiness condition of the same name
            // that says "ready".
            let known = report.conditions.get(name);
            if known.is_none_or(|known| known.ready) {
                report.conditions.insert(name.clone(), condition.clone());
            }
        }
        // A node with a full disk stays ready, because deletions must reach it.
        let disk = self.state.lock().disk.clone();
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

    /// Returns the response to `/healthz`: the process is alive until a component fails.
    pub fn liveness(&self) -> HealthReport {
        let state = self.state.lock();
        let mut conditions = BTreeMap::new();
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

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn ready_only_when_every_condition_holds() {
        let health = Health::default();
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
    fn a_failure_stays() {
        let health = Health::default();
        health.fail("task", "panicked");
        assert_eq!(health.liveness().conditions["task"].reason, "panicked");
        assert!(!health.liveness().ok);
        health.set_ready("task", true, "up to date");
        assert_eq!(health.readiness().conditions["task"].reason, "panicked");
        assert!(!health.readiness().ok, "nothing is sent to who is dead");
    }

    #[tokio::test]
    async fn the_first_failure_is_reported_to_the_process() {
        let health = Health::default();
        health.set_ready("catalog", false, "not yet received");
        assert!(health.failed().now_or_never().is_none());
        health.fail("grpc", "task panicked");
        health.fail("session", "superseded");
        assert_eq!(health.failed().await, "grpc: task panicked");
    }
}
