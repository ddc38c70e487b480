//! Plans what a queue requests for its waiting invocations. Workers with permits and memory are
//! asked to start sandboxes. The leader is asked for permits for workers that could run sandboxes.
//! The rules are in `crate::rules::{queue, placement}`.

use std::collections::BTreeSet;
use std::sync::Arc;

use hearth_core::ids::{MonotonicMs, NodeId};
use hearth_core::versions::Pools;

use super::super::worker::Worker;
use super::{PermitRequest, QueuePlan, START_REQUEST_TTL_MS, StartRejection, State, WorkerRow};
use crate::rules::placement::{StartCapacity, place, stalled};
use crate::rules::queue::{PER_SATURATED_CPU, SandboxDemand, is_served_soon, may_be_saturated};

/// How long a version's invocations wait while no worker of its capacity provider is connected, in
/// milliseconds. Then they are rejected. The time is enough for a worker to restart.
const HOMELESS_FOR_MS: u64 = 2_000;

impl State {
    /// Returns an error message if the version has a capacity provider and none of the provider's
    /// workers is connected, and records since when that is so. `workers` are those on which the
    /// version may run.
    pub(super) fn lacking(&mut self, workers: &[Arc<Worker>], now: MonotonicMs) -> Option<String> {
        let place = self.terms.place.as_ref();
        let place = place.filter(|_| !workers.iter().any(|w| w.tables.is_connected()));
        let lacking = place.map(|place| place.no_workers_message());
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
            match &row.last_rejection {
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
        let memory_mib = self.terms.memory_mib;
        let pools = Arc::clone(&self.terms.pools);
        for row in self.rows.values_mut() {
            if now.since(row.requested.at) >= START_REQUEST_TTL_MS {
                self.terms
                    .scale_out
                    .on_not_started(row.forget_requested_starts());
            }
        }
        let stalled = self.stalled(now);
        let requested = self.demand(&stalled).starts_needed();
        let mut requested = requested.min(self.sandboxes_left(now));
        let mut starts: Vec<(Arc<Worker>, u32)> = Vec::new();
        let saturated = self.saturated(now);
        let mut rooms = if requested > 0 {
            self.start_candidates(&pools, &[stalled.as_slice(), &saturated].concat(), now)
        } else {
            Vec::new()
        };
        while requested > 0
            && self.terms.scale_out.allows_start(now)
            && let Some(worker) = self.place_one(&pools, &mut rooms, now)
        {
            requested -= 1;
            match starts.iter_mut().find(|(w, _)| w.id == worker.id) {
                Some((_, count)) => *count += 1,
                None => starts.push((worker, 1)),
            }
        }
        self.record_saturation(requested, memory_mib, now);
        // An invocation that waits for a busy sandbox needs a free permit too. Without one, the
        // leader must decide whether it may wait at all.
        let rows = saturated.iter().filter_map(|id| self.rows.get(id));
        let permits = rows.map(|row| row.worker.tables.permits_free(&pools));
        let unplaced = permits.fold(requested, u32::saturating_sub);
        let exhausted = if unplaced > 0 { &saturated[..] } else { &[] };
        QueuePlan {
            starts,
            need: self.permit_request(&pools, &stalled, exhausted, unplaced, now),
            is_served_soon: !saturated.is_empty(),
        }
    }

    /// Returns the workers whose disks stall, provided that other workers could start sandboxes
    /// instead. The queue does not wait for starts on the returned workers.
    pub(super) fn stalled(&self, now: MonotonicMs) -> Vec<NodeId> {
        let memory_mib = self.terms.memory_mib;
        let could = |row: &WorkerRow| {
            row.worker.tables.is_trusted() && row.may_start(now) && self.terms.allow(&row.worker)
        };
        let rooms = self
            .rows
            .values()
            .map(|row| (row, row.start_capacity(memory_mib)));
        let rooms = rooms.filter(|(row, capacity)| capacity.disk_stalls || could(row));
        let rooms: Vec<_> = rooms.map(|(_, capacity)| capacity).collect();
        stalled(&rooms, memory_mib)
    }

    /// Returns the workers that should get no new sandboxes, because their CPUs may be saturated
    /// and their busy sandboxes will soon serve the waiting invocations.
    fn saturated(&mut self, now: MonotonicMs) -> Vec<NodeId> {
        let (serves_soon, busy_ms) = (self.serves_soon(now), self.served.busy_ms(now));
        let busy = self.demand(&[]).busy;
        let is_absorbed = self.burst.is_absorbed(self.tickets.len(), busy, now);
        let is_saturated = |row: &&WorkerRow| {
            let cpus = row.worker.tables.saturated_cpus();
            (serves_soon && may_be_saturated(cpus, busy_ms))
                || (is_absorbed && row.sandboxes() >= PER_SATURATED_CPU)
        };
        let rows = self.rows.values().filter(|row| row.busy > 0);
        rows.filter(is_saturated).map(|row| row.worker.id).collect()
    }

    /// Whether the busy sandboxes serve all waiting invocations soon.
    pub(super) fn serves_soon(&mut self, now: MonotonicMs) -> bool {
        let waited_ms = self.burst.queued_ms(now);
        let expected = self.served.expected_per_second(now, waited_ms);
        is_served_soon(self.tickets.len(), expected.max(self.ended.per_second(now)))
    }

    fn demand(&self, stalled: &[NodeId]) -> SandboxDemand {
        let starting = |row: &WorkerRow| {
            if stalled.contains(&row.worker.id) {
                0
            } else {
                row.starting + row.requested.starts
            }
        };
        let rows = || self.rows.values();
        SandboxDemand {
            queued: u32::try_from(self.tickets.len()).unwrap_or(u32::MAX),
            starting: rows().map(starting).fold(0, u32::saturating_add),
            busy: rows().map(|row| row.busy).fold(0, u32::saturating_add),
            // No overall limit is needed here, because placement limits each worker by its permits.
            limit: u32::MAX,
        }
    }

    /// Returns the workers with a permit for one more sandbox, excluding those in `left_out`.
    fn start_candidates(
        &self,
        pools: &Pools,
        left_out: &[NodeId],
        now: MonotonicMs,
    ) -> Vec<StartCapacity> {
        self.rows
            .values()
            .filter(|row| row.worker.tables.is_trusted() && row.may_start(now))
            .filter(|row| self.terms.allow(&row.worker) && !left_out.contains(&row.worker.id))
            .filter(|row| row.has_permit(pools))
            .map(|row| row.start_capacity(self.terms.memory_mib))
            .collect()
    }

    /// Returns one of the workers with capacity for one more sandbox. The start is recorded as
    /// requested, and deducted from the worker's capacity.
    fn place_one(
        &mut self,
        pools: &Pools,
        rooms: &mut Vec<StartCapacity>,
        now: MonotonicMs,
    ) -> Option<Arc<Worker>> {
        let memory_mib = self.terms.memory_mib;
        let id = place(rooms, memory_mib)?;
        let row = self.rows.get_mut(&id)?;
        row.requested.starts += 1;
        row.requested.at = now;
        row.local_started += 1;
        self.terms.scale_out.on_requested(now);
        row.worker.tables.on_start_requested(memory_mib);
        rooms.retain(|capacity| capacity.worker != id);
        if row.has_permit(pools) {
            rooms.push(row.start_capacity(memory_mib));
        }
        Some(Arc::clone(&row.worker))
    }

    /// Returns the request for permits of the on-demand pool. Provisioned permits need no request.
    /// Permits are requested where sandboxes are idle, or could be started, but have no permit. The
    /// free permits of the `exhausted` workers are all needed for waiting invocations.
    fn permit_request(
        &self,
        pools: &Pools,
        stalled: &[NodeId],
        exhausted: &[NodeId],
        unplaced: u32,
        now: MonotonicMs,
    ) -> Option<PermitRequest> {
        let memory_mib = self.terms.memory_mib;
        // A stalled disk matters only for starts, so a worker with a free sandbox does not count as
        // stalled.
        let is_stalled = |row: &WorkerRow| row.idle() == 0 && stalled.contains(&row.worker.id);
        let lacks = |row: &&WorkerRow| !row.has_permit(pools) || exhausted.contains(&row.worker.id);
        let has_room =
            |row: &WorkerRow| place(&[row.start_capacity(memory_mib)], memory_mib).is_some();
        let could = |row: &&WorkerRow| row.idle() > 0 || (!is_stalled(row) && has_room(row));
        let reachable = || {
            self.rows
                .values()
                .filter(|row| row.worker.tables.is_connected() && self.terms.allow(&row.worker))
        };
        // A free sandbox is usable only on a worker that accepts invocations: one that is trusted
        // and not draining.
        let is_open = |row: &&WorkerRow| {
            let tables = &row.worker.tables;
            row.idle() > 0 && tables.is_trusted() && !tables.is_draining()
        };
        // As long as any worker has free memory, the leader grants permits only to such workers. So
        // a free sandbox on a full worker can get a permit only if all workers are full.
        let has_memory = |row: &&WorkerRow| {
            row.start_capacity(memory_mib).free_memory_mib >= u64::from(memory_mib)
        };
        let is_short = !reachable().any(|row| has_memory(&row));
        let mut free: Vec<&WorkerRow> = reachable()
            .filter(|row| is_open(row) && lacks(row) && (is_short || has_memory(row)))
            .collect();
        if unplaced == 0 && free.is_empty() {
            return None;
        }
        if !reachable().filter(lacks).any(|row| could(&row)) {
            return None;
        }
        // If no worker has both a free sandbox and a permit, direct the permit to a free sandbox,
        // which can use it sooner than a starting one. Do not do so while any sandbox is busy,
        // because its permit is needed there. Otherwise the permits of a busy function would
        // accumulate on one worker, and be lost with it.
        if reachable().any(|row| row.busy > 0 || (is_open(&row) && !lacks(&row))) {
            free.clear();
        }
        let idle = free.iter().map(|row| row.idle());
        let idle = idle.fold(0, u32::saturating_add);
        let max = if idle > 0 { idle } else { u32::MAX };
        let free: BTreeSet<NodeId> = free.iter().map(|row| row.worker.id).collect();
        let starts_only = |row: &WorkerRow| !free.is_empty() && !free.contains(&row.worker.id);
        // Exclude workers that do not keep up or have a stalled disk, even if they did not reject
        // anything, because permits are useless there. Also exclude workers that cannot run the
        // version, or the leader would pick them again and again.
        let is_unfit = |row: &WorkerRow| row.cannot_run(now) || starts_only(row);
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
            place: self.terms.place.clone(),
            wanted: max.min(unplaced.max(1)),
            memory_mib,
            refused_by: ids(&rejected),
            ejected: ids(&ejected),
            free,
        })
    }
}

impl PermitRequest {
    /// Adds all workers on which permits are useless to the request's exclusion lists. This is
    /// needed because the queue has built the request from only a sample of the workers.
    pub(crate) fn add_unusable_workers(&mut self, workers: &[Arc<Worker>], now: MonotonicMs) {
        let free = &self.free;
        let starts_only = |worker: &Worker| !free.is_empty() && !free.contains(&worker.id);
        let useless = workers
            .iter()
            .filter(|worker| worker.tables.is_useless(now) || starts_only(worker));
        let useless: Vec<NodeId> = useless.map(|worker| worker.id).collect();
        for named in [&mut self.refused_by, &mut self.ejected] {
            named.extend(&useless);
            named.sort_unstable();
            named.dedup();
        }
    }
}
