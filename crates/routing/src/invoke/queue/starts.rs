//! Plans what a queue requests for its waiting invocations. Workers with permits are
//! asked to start sandboxes. The leader is asked for permits for workers that could run sandboxes.
//! The rules are in `crate::rules::{queue, placement}`.

use std::cmp::Reverse;
use std::sync::Arc;

use hearth_core::ids::{MonotonicMs, NodeId};
use hearth_core::worker_health::WorkerHealth;

use super::super::worker::Worker;
use super::{PermitRequest, QueuePlan, START_REQUEST_TTL_MS, StartRejection, State, WorkerRow};
use crate::rules::placement::{Placement, place};
use crate::rules::queue::{PER_SATURATED_CPU, SandboxDemand, is_served_soon, may_be_saturated};

/// How long a version's invocations wait while no worker of its capacity provider is connected, in
/// milliseconds. Then they are rejected. The time is enough for a worker to restart.
const HOMELESS_FOR_MS: u64 = 2_000;

impl State {
    /// Returns an error message if the version has a capacity provider and none of the provider's
    /// workers is connected, and records since when that is so. `workers` are those on which the
    /// version may run.
    pub(super) fn lacking(&mut self, workers: &[Arc<Worker>], now: MonotonicMs) -> Option<String> {
        let placement = self
            .settings
            .placement
            .as_ref()
            .filter(|placement| placement.is_constrained());
        let placement = placement.filter(|_| !workers.iter().any(|w| w.tables.is_connected()));
        let lacking = placement.map(|placement| placement.no_workers_message());
        match lacking {
            Some(_) => _ = self.unplaceable.get_or_insert(now),
            None => self.unplaceable = None,
        }
        lacking
    }

    /// Whether no worker of the version's capacity provider has been connected for so long that
    /// invocations are rejected.
    pub(super) fn has_no_provider_worker(&self, now: MonotonicMs) -> bool {
        let since = self.unplaceable;
        since.is_some_and(|since| now.since(since) >= HOMELESS_FOR_MS)
    }

    /// Returns a worker's rejection message if no worker can run the version.
    pub(super) fn not_runnable(&self, workers: &[Arc<Worker>], now: MonotonicMs) -> Option<String> {
        let mut detail = None;
        for worker in workers {
            if !worker.tables.is_connected() || worker.tables.is_draining() {
                continue;
            }
            let row = self.rows.get(&worker.id)?;
            if !Arc::ptr_eq(&row.worker, worker) {
                return None;
            }
            match &row.feedback.last_rejection {
                Some((StartRejection::NotRunnable(text), until))
                    if now < *until && row.idle() + row.starting == 0 =>
                {
                    detail = Some(text.clone());
                }
                Some(_) | None => return None,
            }
        }
        detail
    }

    /// Returns the requests to workers and to the leader for the waiting invocations.
    pub(super) fn plan_starts(&mut self, now: MonotonicMs) -> QueuePlan {
        let pools = Arc::clone(&self.settings.pools);
        for row in self.rows.values_mut() {
            if now.since(row.requested.at) >= START_REQUEST_TTL_MS {
                self.settings
                    .scale_out
                    .on_not_started(row.forget_requested_starts());
            }
        }
        let stalled = self.stalled(now);
        let mut demand = self.demand(&stalled);
        let slots = self.slots();
        if slots > 1 && self.permit_wait.may_wait(now) {
            // Free slots lack only a permit, which comes sooner than a sandbox.
            let open = self.usable().filter(|row| row.worker.tables.accepts_work());
            let free = open.map(WorkerRow::idle);
            demand.queued = free.fold(demand.queued, u32::saturating_sub);
        }
        let current = demand.busy.saturating_add(demand.starting);
        let has_free_cpu = self
            .usable()
            .any(|row| row.worker.tables.saturated_cpus() == 0);
        demand.limit = self
            .estimator(now)
            .pool_limit(current, demand.queued, has_free_cpu);
        if !has_free_cpu && self.traffic.demand.is_known() {
            let paced = self.traffic.growth.limit(current, demand.queued, now);
            demand.limit = demand.limit.min(paced);
        }
        let needed = demand.starts_needed().div_ceil(slots);
        let mut requested = needed.min(self.sandboxes_left(now));
        let mut starts: Vec<(Arc<Worker>, u32)> = Vec::new();
        let saturated = self.saturated(now);
        let placement = self.place(requested, &[stalled.as_slice(), &saturated].concat(), now);
        for id in placement.starts {
            let Some(worker) = self.request_start(id, now) else {
                break;
            };
            requested -= 1;
            match starts.iter_mut().find(|(w, _)| w.id == worker.id) {
                Some((_, count)) => *count += 1,
                None => starts.push((worker, 1)),
            }
        }
        self.record_saturation(now);
        // An invocation that waits for a busy sandbox needs a free permit too. Without one, the
        // leader must decide whether it may wait at all.
        let rows = saturated.iter().filter_map(|id| self.rows.get(id));
        let permits = rows.map(|row| row.worker.tables.permits_free(&pools));
        let unplaced = permits.fold(requested, u32::saturating_sub);
        let exhausted = if unplaced > 0 { &saturated[..] } else { &[] };
        QueuePlan {
            starts,
            is_async: self.tickets.ahead(false) == 0,
            charge_mib: self.measured_charge_mib(),
            need: self.permit_request(
                &placement.lacking_permits,
                &stalled,
                exhausted,
                unplaced,
                now,
            ),
            is_served_soon: !saturated.is_empty(),
        }
    }

    /// Returns the workers whose disks stall, provided that other workers could start sandboxes
    /// instead. The queue does not wait for starts on the returned workers.
    pub(super) fn stalled(&self, now: MonotonicMs) -> Vec<NodeId> {
        let stalls = |row: &&WorkerRow| row.worker.tables.disk_stalls();
        let mut others = self.rows.values().filter(|row| !stalls(row));
        if !others.any(|row| self.may_ask(row, now) && !row.is_full(now)) {
            return Vec::new();
        }
        let stalled = self.rows.values().filter(stalls);
        stalled.map(|row| row.worker.id).collect()
    }

    /// Returns the largest charge that a worker has measured for a sandbox of the version.
    fn measured_charge_mib(&self) -> Option<u32> {
        self.rows
            .values()
            .filter_map(|row| row.feedback.charge_mib)
            .max()
    }

    /// Whether the worker may be asked for a sandbox now. Its first report may show warm ones.
    fn may_ask(&self, row: &WorkerRow, now: MonotonicMs) -> bool {
        let tables = &row.worker.tables;
        // A probed worker gets one invocation at a time, so more sandboxes would stay idle too.
        let has_enough = tables.health() == WorkerHealth::Probing && row.idle() > 0;
        tables.is_reported()
            && !has_enough
            && tables.accepts_work()
            && row.may_start(now)
            && self.settings.allow(&row.worker)
    }

    /// Returns the workers that should get no new sandboxes, because their CPUs may be saturated
    /// and their busy sandboxes will soon serve the waiting invocations, or mostly wait for a CPU.
    fn saturated(&mut self, now: MonotonicMs) -> Vec<NodeId> {
        let serves_soon = self.serves_soon(now) && self.traffic.burst.has_short_runs();
        let busy_ms = self.traffic.served.busy_ms(now);
        let busy = self.demand(&[]).busy;
        let is_absorbed = self
            .traffic
            .burst
            .is_absorbed(self.tickets.len(), busy, now);
        let is_saturated = |row: &&WorkerRow| {
            let cpus = row.worker.tables.saturated_cpus();
            (serves_soon && may_be_saturated(cpus, busy_ms))
                || (cpus > 0 && row.feedback.is_cpu_bound && self.traffic.demand.is_known())
                || (is_absorbed && row.sandboxes() >= PER_SATURATED_CPU)
        };
        let rows = self.rows.values().filter(|row| row.busy > 0);
        rows.filter(is_saturated).map(|row| row.worker.id).collect()
    }

    /// Whether the busy sandboxes serve all waiting invocations soon.
    pub(super) fn serves_soon(&mut self, now: MonotonicMs) -> bool {
        let waited_ms = self.traffic.burst.queued_ms(now);
        let expected = self.traffic.served.expected_per_second(now, waited_ms);
        is_served_soon(
            self.tickets.len(),
            expected.max(self.traffic.ended.per_second(now)),
        )
    }

    /// Returns the demand, in slots.
    fn demand(&self, stalled: &[NodeId]) -> SandboxDemand {
        let slots = self.slots();
        let starting = |row: &WorkerRow| {
            if stalled.contains(&row.worker.id) {
                0
            } else {
                (row.starting + row.requested.starts).saturating_mul(slots)
            }
        };
        let rows = || self.rows.values();
        SandboxDemand {
            queued: u32::try_from(self.tickets.len()).unwrap_or(u32::MAX),
            starting: rows().map(starting).fold(0, u32::saturating_add),
            busy: rows().map(|row| row.busy).fold(0, u32::saturating_add),
            limit: u32::MAX,
        }
    }

    /// Places up to `count` sandboxes on workers that are not in `left_out`.
    fn place(&mut self, count: u32, left_out: &[NodeId], now: MonotonicMs) -> Placement {
        let rows = self.rows.values().filter(|row| {
            count > 0 && self.may_ask(row, now) && !left_out.contains(&row.worker.id)
        });
        let mut candidates: Vec<_> = rows
            .map(|row| row.start_candidate(&self.settings, now))
            .collect();
        candidates.sort_by_key(|candidate| Reverse(self.ranking.weight(candidate.worker)));
        let placement = place(candidates, count, self.permit_wait.may_wait(now));
        self.permit_wait.on_placed(&placement, now);
        placement
    }

    /// Records a start as requested, and deducts it from the worker's capacity. Returns `None` if
    /// the function may not scale out any faster.
    fn request_start(&mut self, id: NodeId, now: MonotonicMs) -> Option<Arc<Worker>> {
        if !self.settings.scale_out.allows_start(now) {
            return None;
        }
        let row = self.rows.get_mut(&id)?;
        row.requested.starts += 1;
        row.requested.at = now;
        row.started.local += 1;
        self.settings.scale_out.on_requested(now);
        let charge_mib = row.feedback.charge_mib.unwrap_or(self.settings.memory_mib);
        row.worker.tables.on_start_requested(charge_mib);
        Some(Arc::clone(&row.worker))
    }

    /// Returns the request for permits of the on-demand pool. Provisioned permits need no request.
    /// Permits are requested for idle sandboxes that have none, and on the workers `for_starts`. The
    /// free permits of the `exhausted` workers are all needed for waiting invocations.
    fn permit_request(
        &self,
        for_starts: &[NodeId],
        stalled: &[NodeId],
        exhausted: &[NodeId],
        unplaced: u32,
        now: MonotonicMs,
    ) -> Option<PermitRequest> {
        let pools = &self.settings.pools;
        // A stalled disk matters only for starts, so a worker with a free sandbox does not count as
        // stalled.
        let is_stalled = |row: &WorkerRow| row.idle() == 0 && stalled.contains(&row.worker.id);
        let lacks =
            |row: &&WorkerRow| row.spare_permits(pools) == 0 || exhausted.contains(&row.worker.id);
        let reachable = || {
            self.rows
                .values()
                .filter(|row| row.worker.tables.is_connected() && self.settings.allow(&row.worker))
        };
        let is_open = |row: &&WorkerRow| row.idle() > 0 && row.worker.tables.accepts_work();
        let free = || reachable().filter(is_open).filter(lacks);
        let mut preferred: Vec<NodeId> = free().map(|row| row.worker.id).collect();
        // If no worker has both a free sandbox and a permit, direct the permit to a free sandbox,
        // which can use it sooner than a starting one. Do not do so while any sandbox is busy,
        // because its permit is needed there. Otherwise the permits of a busy function would
        // accumulate on one worker, and be lost with it.
        let only_preferred = !preferred.is_empty()
            && !reachable().any(|row| row.busy > 0 || (is_open(&row) && !lacks(&row)));
        let slots = self.slots();
        let mut wanted = unplaced.max(1);
        if slots > 1 {
            wanted = u32::try_from(self.tickets.len()).unwrap_or(u32::MAX);
        }
        if only_preferred {
            wanted = wanted.min(free().map(WorkerRow::idle).fold(0, u32::saturating_add));
        } else if unplaced > 0 {
            preferred.extend(for_starts.iter().chain(exhausted));
        }
        if preferred.is_empty() {
            return None;
        }
        // Exclude workers that do not keep up or have a stalled disk, even if they did not reject
        // anything, because permits are useless there. Also exclude workers that cannot run the
        // version or are full, so that their idle permits move.
        let is_unfit = |row: &WorkerRow| {
            let is_needed = row.idle() + row.starting > 0 || preferred.contains(&row.worker.id);
            row.cannot_run(now) || (row.is_full(now) && !is_needed)
        };
        let ejected =
            |row: &&WorkerRow| !row.worker.tables.is_trusted() || is_stalled(row) || is_unfit(row);
        let rejected = |row: &&WorkerRow| {
            let slot = row.worker.tables.pool(&pools.on_demand);
            ejected(row) || slot.is_some_and(|slot| slot.is_exhausted())
        };
        let ids = |of: &dyn Fn(&&WorkerRow) -> bool| {
            let rows = reachable().filter(of);
            rows.map(|row| row.worker.id).collect()
        };
        Some(PermitRequest {
            pool: Arc::new(pools.on_demand.clone()),
            placement: self.settings.placement.clone(),
            wanted,
            memory_mib: self.settings.memory_mib.div_ceil(slots),
            rejected_by: ids(&rejected),
            ejected: ids(&ejected),
            preferred,
            only_preferred,
        })
    }
}

impl PermitRequest {
    /// Adds all workers on which permits are useless to the request's exclusion lists. This is
    /// needed because the queue has built the request from only a sample of the workers.
    pub(crate) fn add_unusable_workers(&mut self, workers: &[Arc<Worker>], now: MonotonicMs) {
        let useless = workers
            .iter()
            .filter(|worker| worker.tables.is_useless(now));
        let useless: Vec<NodeId> = useless.map(|worker| worker.id).collect();
        for named in [&mut self.rejected_by, &mut self.ejected] {
            named.extend(&useless);
            named.sort_unstable();
            named.dedup();
        }
    }
}
