//! Finds workers that do not keep up, by their response latency, and recalls the invocations that
//! they have not started. The health rules are in `core::worker_health`. `crate::rules::choice`
//! decides how a worker's health affects the choice of a worker.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use hearth_core::ids::{MonotonicMs, NodeId};
use hearth_core::worker_health::{HealthRecord, HealthSample, WorkerHealth, evaluate_health};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::Invoker;
use super::worker::Worker;

/// The interval between checks of all workers, and the least lag of a slow one. Milliseconds.
const EVERY_MS: u64 = 50;
/// The longest time between two checks while all workers are idle and healthy, milliseconds.
const IDLE_EVERY_MS: u64 = 5_000;
/// With more workers, the checks cost less than a new deadline at each heartbeat.
const IDLE_WORKERS_MAX: usize = 8;
/// If a health check runs this many milliseconds late, this gateway itself was paused or starved.
/// Workers would then seem slow only because their responses are still unread, so no worker is
/// evaluated until the gateway has caught up.
const LOCAL_STALL_MS: u64 = 100;

impl Invoker {
    /// Checks the health of the workers until the gateway shuts down.
    pub(crate) async fn watch_health(self: Arc<Self>, token: CancellationToken) {
        let mut records = HashMap::new();
        let mut last = self.now();
        loop {
            let now = self.now();
            let idle_until = self.idle_until(last.plus(IDLE_EVERY_MS), now);
            let due = idle_until.unwrap_or(now).max(last.plus(EVERY_MS));
            tokio::select! {
                () = token.cancelled() => return,
                () = self.heartbeats.notified(), if idle_until.is_some() => {
                    if self.now() < due {
                        continue;
                    }
                }
                () = tokio::time::sleep(Duration::from_millis(due.since(now))) => {}
            }
            self.drop_unlisted();
            last = self.now();
            if last.since(due) < LOCAL_STALL_MS {
                self.evaluate_workers(&mut records, last);
            }
            let workers = self.workers.load();
            let untrusted = workers.iter().filter(|w| !w.tables.is_trusted());
            self.untrusted.store(Arc::new(untrusted.cloned().collect()));
        }
    }

    /// If all workers are idle and healthy, returns the time at which one is slow unless it sends a
    /// heartbeat, or else `limit`.
    fn idle_until(&self, limit: MonotonicMs, now: MonotonicMs) -> Option<MonotonicMs> {
        let workers = self.workers.load();
        if workers.len() > IDLE_WORKERS_MAX {
            return None;
        }
        workers.iter().try_fold(limit, |until, worker| {
            let (tables, stats) = (&worker.tables, *worker.response_tracker());
            let is_idle = tables.is_listed()
                && tables.health() == WorkerHealth::Healthy
                && tables.local_in_flight() == 0
                && stats.recent_delay_ms(now).is_none()
                && stats.lag_ms(0, now) < EVERY_MS;
            // Periodic checks find a slow worker half an interval late on average. Be as tolerant.
            let slow_for_ms = stats.lag_ms(0, until).saturating_sub(EVERY_MS * 3 / 2);
            is_idle.then_some(MonotonicMs(until.0.saturating_sub(slow_for_ms)))
        })
    }

    fn evaluate_workers(&self, records: &mut HashMap<NodeId, HealthRecord>, now: MonotonicMs) {
        let workers = self.workers.load();
        let by_id: HashMap<NodeId, &Arc<Worker>> =
            workers.iter().map(|worker| (worker.id, worker)).collect();
        records.retain(|id, _| by_id.contains_key(id));
        let connected = || workers.iter().filter(|w| w.tables.is_connected());
        let mut cases: Vec<HealthSample> = connected()
            .map(|worker| HealthSample {
                worker: worker.id,
                record: records.get(&worker.id).copied().unwrap_or_default(),
                lag_ms: worker.lag_ms(now),
                recent_delay_ms: worker.response_tracker().recent_delay_ms(now),
                is_draining: worker.tables.is_draining(),
            })
            .collect();
        evaluate_health(&mut cases, now);
        let mut has_changed = false;
        for case in &cases {
            records.insert(case.worker, case.record);
            let Some(worker) = by_id.get(&case.worker) else {
                continue;
            };
            let before = worker.tables.health();
            if before != case.record.health {
                has_changed = true;
                worker.tables.set_health(case.record.health);
                log_change(worker, case, before);
            }
        }
        for worker in connected() {
            let recalled = worker.recall(now);
            self.parts
                .metrics
                .recalled
                .inc_by(u64::try_from(recalled).unwrap_or(u64::MAX));
        }
        let ejected = cases
            .iter()
            .filter(|case| case.record.health == WorkerHealth::Ejected)
            .count();
        self.parts
            .metrics
            .ejected
            .set(i64::try_from(ejected).unwrap_or(i64::MAX));
        if has_changed {
            self.wake_waiting();
        }
    }
}

fn log_change(worker: &Worker, case: &HealthSample, before: WorkerHealth) {
    let (worker, lag_ms) = (worker.id, case.lag_ms);
    match case.record.health {
        WorkerHealth::Ejected => {
            warn!(%worker, lag_ms, "a worker is slow; it gets no invocations")
        }
        WorkerHealth::Probing => {
            info!(%worker, lag_ms, "a worker has recovered; it gets one invocation at a time")
        }
        WorkerHealth::Healthy => {
            info!(%worker, lag_ms, ?before, "a worker is healthy; it gets invocations again")
        }
    }
}
