//! The task that manages a queue while invocations wait in it. It asks workers for sandboxes and
//! the leader for permits, and fails invocations that have waited too long. `queue` decides what to
//! ask for. The task exits when no invocation waits.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use hearth_core::ids::{MonotonicMs, VersionKey};
use hearth_proto::internal::v1::StartSandboxes;
use parking_lot::MutexGuard;

use super::capacity::CapacityOutcome;
use super::queue::{PermitRequest, QueuePlan, VersionQueue};
use super::worker::Worker;
use super::{InvokeError, Invoker};
use crate::catalog::FunctionKey;
use crate::rules::queue::poll_interval_ms;

/// The maximum number of queues that are woken when a worker's state changes.
const WOKEN_MAX: usize = 16;
/// The minimum time between two wake-ups of the queues by worker changes, however many workers
/// report, in milliseconds. A change between two wake-ups is still noticed within 20 ms, because
/// queues poll that often when there are few of them.
const WAKE_EVERY_MS: u64 = 5;

/// The pauses before the leader is asked for permits again. After a grant, the pause lets the
/// worker's report arrive. If there was no worker or no leader, it gives the cluster time to
/// change. A rejection needs no pause, because `capacity` caches it.
const AFTER_GRANT: Duration = Duration::from_millis(20);
const AFTER_NOTHING: Duration = Duration::from_millis(200);

/// The time between two plans while busy sandboxes serve a queue. Their responses take the next
/// invocations directly, so a plan for each arrival would only cost CPU time.
const WHILE_SERVED: Duration = Duration::from_millis(4);

/// The time limit for a controller's response about the state of a function.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(2);

/// The time for which a queue's task reuses its selection of workers, in milliseconds.
const SELECTION_TTL_MS: u64 = 50;

/// The workers that a queue considers. Plans share it, because it takes a pass over all workers.
#[derive(Default)]
struct WorkerSelection {
    /// The list from which the workers were selected.
    all: Arc<Vec<Arc<Worker>>>,
    allowed: Arc<Vec<Arc<Worker>>>,
    nearby: Vec<Arc<Worker>>,
    until: MonotonicMs,
}

impl Invoker {
    /// Starts the task for a queue. `traceparent` is that of the invocation that started waiting.
    pub(super) fn start_queue_task(
        self: &Arc<Self>,
        queue: Arc<VersionQueue>,
        traceparent: String,
    ) {
        self.active().insert(queue.key.clone(), Arc::clone(&queue));
        let invoker = Arc::clone(self);
        self.parts
            .shutdown
            .spawn("queue of waiting invocations", async move {
                invoker.supervise(&queue, &traceparent).await;
                let mut active = invoker.active();
                // Remove the queue from the active ones only if no new task manages it, and no
                // other queue has replaced it. A new invocation may have caused either meanwhile.
                let is_this = |of: &Arc<VersionQueue>| Arc::ptr_eq(of, &queue);
                if !queue.has_task() && active.get(&queue.key).is_some_and(is_this) {
                    active.remove(&queue.key);
                }
            });
    }

    async fn supervise(self: &Arc<Self>, queue: &Arc<VersionQueue>, traceparent: &str) {
        let mut selection = WorkerSelection::default();
        loop {
            let serving = self.parts.catalog.serving(&queue.key);
            let serving = serving.filter(|entry| entry.key == *queue.key.without_tenant());
            // Send the waiting invocations back to the invoker if their version was replaced, or if
            // worker reports no longer reach this queue. Do this before planning, because planning
            // reserves capacity for the sandboxes that it requests.
            match serving {
                Some(entry) if self.ensure_registered(queue) => queue.configure(&entry.settings),
                Some(_) | None => queue.reject_all(|| InvokeError::Superseded),
            }
            let Some(plan) = self.plan(queue, &mut selection) else {
                return;
            };
            for (worker, count) in plan.starts {
                self.parts.metrics.starts_requested.inc_by(u64::from(count));
                worker.start_sandboxes(StartSandboxes {
                    version: Some((&queue.key).into()),
                    count,
                    traceparent: traceparent.to_owned(),
                    is_async: plan.is_async,
                    charge_mib: plan.charge_mib,
                });
            }
            if let Some(mut need) = plan.need
                && !queue.requesting.swap(true, Ordering::AcqRel)
            {
                need.add_unusable_workers(&self.untrusted.load(), self.now());
                self.request_from_leader(queue, need);
            }
            if plan.is_served_soon {
                tokio::time::sleep(WHILE_SERVED).await;
                continue;
            }
            tokio::select! {
                () = queue.changed.notified() => {}
                () = tokio::time::sleep(self.poll_interval()) => {}
            }
        }
    }

    pub(super) fn active(&self) -> MutexGuard<'_, HashMap<VersionKey, Arc<VersionQueue>>> {
        self.active.lock()
    }

    /// Returns the time after which a queue is checked again even without any change.
    fn poll_interval(&self) -> Duration {
        Duration::from_millis(poll_interval_ms(self.active().len()))
    }

    fn plan(
        &self,
        queue: &Arc<VersionQueue>,
        selection: &mut WorkerSelection,
    ) -> Option<QueuePlan> {
        let (all, now) = (self.workers.load_full(), self.now());
        if now >= selection.until || !Arc::ptr_eq(&all, &selection.all) {
            let allowed = queue.allowed(Arc::clone(&all));
            *selection = WorkerSelection {
                nearby: self
                    .holders
                    .candidates(&queue.candidate_query(now), &allowed),
                until: now.plus(SELECTION_TTL_MS),
                all,
                allowed,
            };
        }
        queue.plan(&selection.allowed, &selection.nearby, now)
    }

    fn request_from_leader(self: &Arc<Self>, queue: &Arc<VersionQueue>, need: PermitRequest) {
        let (invoker, queue) = (Arc::clone(self), Arc::clone(queue));
        self.parts
            .shutdown
            .spawn("permits for a queue", async move {
                let pause = invoker.request_permits(&queue, need).await;
                queue.changed.notify_one();
                if let Some(pause) = pause {
                    tokio::time::sleep(pause).await;
                }
                queue.requesting.store(false, Ordering::Release);
                queue.changed.notify_one();
            });
    }

    /// Asks the leader and passes the response to the queue. Returns the pause before the next
    /// request.
    async fn request_permits(&self, queue: &VersionQueue, need: PermitRequest) -> Option<Duration> {
        let (pool, preferred) = (Arc::clone(&need.pool), need.preferred.clone());
        let requesting = self
            .parts
            .capacity
            .request(self.parts.node_id, &queue.key, need);
        let outcome = requesting.await;
        if outcome != CapacityOutcome::Unreachable {
            queue.responses.fetch_add(1, Ordering::Relaxed);
        }
        let is_preferred = |id| preferred.contains(id);
        if !matches!(&outcome, CapacityOutcome::Granted(ids) if ids.iter().any(is_preferred)) {
            queue.on_preference_denied(self.now());
        }
        match outcome {
            CapacityOutcome::Granted(workers) => {
                for worker in workers.into_iter().filter_map(|id| self.worker(id)) {
                    worker.tables.on_granted(&pool);
                    self.holders.on_gained(&pool, &worker);
                }
                Some(AFTER_GRANT)
            }
            CapacityOutcome::AtLimit { reason } => {
                let holders = self.holders.for_pools(&queue.pools());
                queue.throttle(&holders, &reason, self.now());
                // Pause if invocations still wait because permits seem to be free for them. The
                // rejection is cached, so an immediate new request would get it again and loop
                // endlessly.
                (queue.waiting() > 0).then_some(AFTER_NOTHING)
            }
            // These outcomes are temporary: permits become free, a leader is elected, or a worker
            // joins. Even "not found" is not final, because the responding controller may be
            // behind. The catalog, which is read next, decides whether the function still exists.
            CapacityOutcome::NoWorker
            | CapacityOutcome::NotFound
            | CapacityOutcome::Unreachable => Some(AFTER_NOTHING),
        }
    }

    /// Looks up the function at a controller after workers reported that they do not know the
    /// version. This gateway's catalog may be stale while the workers already have a newer version.
    /// The waiting invocations move to the newer version as soon as the catalog has it.
    pub(super) fn refresh(&self, version: &VersionKey) {
        let lookups = Arc::clone(&self.parts.lookups);
        let function = FunctionKey::new(&version.account, &version.function);
        self.parts.shutdown.spawn("function lookup", async move {
            // Harmless: The query is repeated as long as invocations wait.
            let _ = tokio::time::timeout(REFRESH_TIMEOUT, lookups.refresh(&function)).await;
        });
    }

    /// Wakes the queues after a change on a worker, because the change may help waiting
    /// invocations. If many queues have waiting invocations, none is woken, because waking them all
    /// at each report is costly and they poll soon enough anyway.
    pub(super) fn wake_waiting(&self) {
        let (now, woken_at) = (self.now(), self.woken_at.load(Ordering::Relaxed));
        if now.since(MonotonicMs(woken_at)) < WAKE_EVERY_MS {
            return;
        }
        let active = self.active();
        if (1..=WOKEN_MAX).contains(&active.len()) {
            self.woken_at.store(now.0, Ordering::Relaxed);
            active.values().for_each(|queue| queue.changed.notify_one());
        }
    }
}
