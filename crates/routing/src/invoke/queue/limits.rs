//! The limits of a queue: which invocations may wait in it. The rules are in
//! `crate::rules::overload`.

use std::sync::Arc;

use hearth_core::ids::MonotonicMs;

use super::super::worker::Worker;
use super::{InvokeError, State, VersionQueue, WorkerRow};
use crate::rules::overload::{WAIT_MAX_MS, max_waiting, servable_in_time};
use crate::rules::queue::WaitClass;
use crate::throttles::GatewayLimit;

/// How long the workers must lack memory for a new sandbox before the queue counts as overloaded,
/// in milliseconds.
const SATURATED_AFTER_MS: u64 = 500;

/// The retry delay, in seconds, for a client that is rejected because its requests arrive faster
/// than the sandboxes serve them.
const RETRY_AFTER_S: u32 = 1;

impl VersionQueue {
    /// Applies a worker's total count of started sandboxes for this version. Starts that other
    /// gateways requested are charged to the function's scale-out rate limit.
    pub(crate) fn on_sandboxes_started(
        &self,
        worker: &Arc<Worker>,
        started: u64,
        now: MonotonicMs,
    ) {
        let mut state = self.state.lock();
        let row = state.row(worker);
        let others = row.started.others.on_report(started, row.started.local);
        if others > 0 {
            state.settings.scale_out.on_others(others, now);
        }
    }

    /// Handles the leader's response that the pool's limit is reached. Waiting invocations for
    /// which no permit is free are throttled, starting from the back of the queue. `workers` are
    /// all workers that hold permits.
    pub(crate) fn throttle(&self, workers: &[Arc<Worker>], reason: &str, now: MonotonicMs) {
        let mut state = self.state.lock();
        let pools = Arc::clone(&state.settings.pools);
        let allowed = workers.iter().filter(|worker| state.settings.allow(worker));
        let free: u32 = allowed.map(|w| w.tables.permits_free(&pools)).sum();
        let retained = usize::try_from(free).unwrap_or(usize::MAX);
        state.reject_beyond(retained, || InvokeError::Throttled {
            reason: reason.to_owned(),
        });
        // Count the free permits that this queue's invocations do not need. Other functions of the
        // pool may use them, on any worker.
        let slots = workers
            .iter()
            .filter_map(|w| w.tables.pool(&pools.on_demand));
        let free = slots.map(|slot| slot.free()).fold(0, u32::saturating_add);
        let waiting = u32::try_from(state.tickets.len()).unwrap_or(u32::MAX);
        let spare = free.saturating_sub(waiting);
        state.settings.quota.on_rejected(spare, now);
    }
}

impl State {
    /// Returns the error for a new invocation that may not wait in the queue, or `None` if it may
    /// wait.
    pub(super) fn rejection(
        &mut self,
        class: WaitClass,
        deadline: MonotonicMs,
        now: MonotonicMs,
    ) -> Option<InvokeError> {
        // Check the pool's spare permits before throttling. This queue knows only a few workers, or
        // none if it is new, and other workers may have free permits.
        if self.settings.quota.is_refused(now)
            && self.tickets.len() >= self.permits_free()
            && !self.settings.quota.take_spare()
        {
            let reason = self.settings.quota.concurrency_reason().to_owned();
            return Some(InvokeError::Throttled { reason });
        }
        if class.keeps_position {
            return None;
        }
        let ahead = self.tickets.ahead(class.is_async);
        let is_too_long = if self.is_saturated(now) {
            ahead >= self.may_wait(deadline, now)
        } else if !class.is_async && self.estimator(now).is_known() {
            let target = self.may_wait(deadline, now);
            self.traffic.standing.rejects(ahead, target, now)
        } else {
            false
        };
        is_too_long.then(|| self.too_many(now))
    }

    pub(super) fn too_many(&self, now: MonotonicMs) -> InvokeError {
        if self.is_saturated(now) {
            GatewayLimit::Memory.capacity_error()
        } else {
            GatewayLimit::Overload.capacity_error()
        }
    }

    fn may_wait(&mut self, deadline: MonotonicMs, now: MonotonicMs) -> usize {
        let served = self.traffic.served.per_second(now);
        let max = max_waiting(self.slot_count(), served, WAIT_MAX_MS);
        max.min(servable_in_time(served, deadline.since(now)))
    }

    /// Rejects the waiting invocations that cannot get a sandbox in time, because sandboxes cannot
    /// be added at all or not fast enough.
    pub(super) fn shed(&mut self, now: MonotonicMs) {
        if self.is_saturated(now) {
            let retained = self.may_wait(MonotonicMs(u64::MAX), now);
            for ticket in self.tickets.shed_beyond(retained) {
                self.reject(ticket, GatewayLimit::Memory.capacity_error());
            }
        }
        let is_at_maximum = self.sandboxes_left(now) == 0;
        if is_at_maximum || !self.settings.scale_out.allows_start(now) {
            // One invocation may wait for each slot that exists or is starting. A retired sandbox
            // has none, but its successor will.
            let usable = self.slots_max().unwrap_or(u32::MAX);
            let slots = if is_at_maximum {
                usable
            } else {
                self.slot_count()
            };
            let retained = usize::try_from(slots.min(usable)).unwrap_or(usize::MAX);
            let reason = self.settings.quota.concurrency_reason();
            self.reject_beyond(retained, || InvokeError::Limited {
                limit: GatewayLimit::Scaling,
                reason,
                retry_after_s: RETRY_AFTER_S,
            });
        }
    }

    /// Returns the number of slots in busy, free and starting sandboxes.
    fn slot_count(&self) -> u32 {
        let slots = self.slots();
        let all = self.rows.values().map(|row| row.slot_count(slots));
        all.fold(0, u32::saturating_add)
    }

    /// Returns the number of slots in the version's maximum number of sandboxes, if it has one.
    fn slots_max(&self) -> Option<u32> {
        Some(self.settings.sandboxes_max?.saturating_mul(self.slots()))
    }

    /// Returns the rows of the workers with sandboxes that the version can use.
    pub(super) fn usable(&self) -> impl Iterator<Item = &WorkerRow> {
        let rows = self.rows.values();
        rows.filter(move |row| row.worker.tables.is_trusted() && self.settings.allow(&row.worker))
    }

    /// Returns how many more sandboxes may be started before the version reaches its maximum.
    /// Sandboxes that the version cannot use do not count towards the maximum. Nor do idle
    /// sandboxes without a free permit, and starts on stalled disks.
    pub(super) fn sandboxes_left(&self, now: MonotonicMs) -> u32 {
        let Some(max) = self.settings.sandboxes_max else {
            return u32::MAX;
        };
        let stalled = self.stalled(now);
        self.usable().fold(max, |left, row| {
            let has_permits = row.worker.tables.permits_free(&self.settings.pools) > 0;
            let [idle, busy] = row.idle_and_busy_sandboxes();
            let idle = if has_permits { idle } else { 0 };
            let is_stalled = stalled.contains(&row.worker.id);
            let starting = if is_stalled {
                0
            } else {
                row.starting + row.requested.starts
            };
            left.saturating_sub(idle + starting + busy)
        })
    }

    /// Whether the number of busy sandboxes has reached the version's maximum. Extra sandboxes that
    /// were started before the maximum was set then stay idle.
    pub(super) fn is_at_maximum(&self) -> bool {
        let Some(max) = self.slots_max() else {
            return false;
        };
        let busy = self.usable().map(|row| row.busy);
        busy.fold(0, u32::saturating_add) >= max
    }

    fn permits_free(&self) -> usize {
        let pools = &self.settings.pools;
        let free = self
            .rows
            .values()
            .map(|row| row.worker.tables.permits_free(pools));
        usize::try_from(free.fold(0, u32::saturating_add)).unwrap_or(usize::MAX)
    }

    /// Updates whether the queue is saturated: every considered worker that could run the version
    /// has rejected its last start for lack of memory.
    pub(super) fn record_saturation(&mut self, now: MonotonicMs) {
        let is_open = |row: &&WorkerRow| !row.worker.tables.is_draining() && !row.cannot_run(now);
        let open = || self.usable().filter(is_open);
        let is_full = open().next().is_some() && open().all(|row| row.lacks_memory(now));
        self.saturated = if is_full {
            self.saturated.or(Some(now))
        } else {
            None
        };
    }

    /// Whether the workers have lacked memory for long enough to count as overload. The delay
    /// ignores the brief shortage while idle sandboxes are being evicted.
    fn is_saturated(&self, now: MonotonicMs) -> bool {
        self.saturated
            .is_some_and(|since| now.since(since) >= SATURATED_AFTER_MS)
    }
}
