//! The queue of one function version, or of one tenant of it, with the known state of its
//! sandboxes. Each version has one lock, which is held for a few lines of code and never across an
//! await. `crate::rules` decides which worker is chosen and how many sandboxes are started. This
//! module keeps their tables and applies their decisions.

pub(crate) mod counts;
mod limits;
mod row;
mod settings;
mod slot;
mod starts;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use hearth_core::ids::{MonotonicMs, NodeId, PoolKey, VersionKey};
use hearth_core::limits::{MEMORY_DEFAULT_MIB, QUEUE_PER_FUNCTION};
use hearth_core::provider::WorkerPlacement;
use hearth_core::rendezvous::WorkerRanking;
use hearth_core::versions::Pools;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use self::row::WorkerRow;
pub(crate) use self::row::{FreeSandboxes, SharedSandboxes};
pub(crate) use self::settings::VersionSettings;
pub(crate) use self::slot::SandboxSlot;
use super::InvokeError;
use super::holders::CandidateQuery;
use super::worker::Worker;
use crate::rules::burst::BurstTracker;
use crate::rules::demand::{DemandEstimator, GrowthPacer};
use crate::rules::overload::{ServiceRate, StandingQueue};
use crate::rules::placement::PermitWait;
use crate::rules::queue::{SOON_MS, Ticket, WaitClass, WaitQueue};
use crate::throttles::GatewayLimit;

/// The time after which a requested sandbox start that has not appeared in a worker's report is
/// considered lost, and is requested again.
const START_REQUEST_TTL_MS: u64 = 1_000;

/// The maximum number of blank rows, which are rows of workers with no known state for this
/// version. This constant applies to an empty queue, and the next one to a queue with waiting
/// invocations. In a cluster with no more workers than that, all are checked each time.
const BLANK_ROWS_IDLE: usize = 16;
const BLANK_ROWS_MAX: usize = 96;

/// The pause before the next request to a worker that rejected a start, by rejection reason.
const NO_MEMORY_PAUSE_MS: u64 = 250;
const UNKNOWN_VERSION_PAUSE_MS: u64 = 50;
const NOT_RUNNABLE_PAUSE_MS: u64 = 2_000;

/// The minimum time between two lookups of the function at a controller. A lookup is triggered when
/// a worker does not know the version that invocations wait for.
const REFRESH_EVERY_MS: u64 = 1_000;

/// The reason why a worker does not start a sandbox of this version now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum StartRejection {
    NoMemory,
    /// The worker is overloaded or stops. Like one without memory, it is asked last from now on.
    Unavailable,
    UnknownVersion,
    NotRunnable(String),
}

type Waiter = oneshot::Sender<Result<SandboxSlot, InvokeError>>;

#[derive(Debug)]
struct State {
    tickets: WaitQueue,
    waiters: BTreeMap<Ticket, Waiter>,
    rows: BTreeMap<NodeId, WorkerRow>,
    ranking: WorkerRanking,
    permit_wait: PermitWait,
    settings: VersionSettings,
    /// Whether a task is managing the waiting invocations.
    has_task: bool,
    /// The time since which no sandbox can be added for the waiting invocations, because the memory
    /// of all workers is in use.
    saturated: Option<MonotonicMs>,
    /// The time since which no connected worker has been allowed to run the version.
    unplaceable: Option<MonotonicMs>,
    traffic: Traffic,
    /// The time at which this queue last triggered a lookup of the function at a controller.
    refreshed: Option<MonotonicMs>,
    /// The number of worker rows created so far. It gives each row a unique number.
    streams: u64,
}

/// The measurements of a version's recent invocations.
#[derive(Debug, Default)]
struct Traffic {
    served: ServiceRate,
    /// The completion rate over a short window, which gives a throughput estimate early in a burst.
    ended: ServiceRate<SOON_MS>,
    burst: BurstTracker,
    demand: DemandEstimator,
    growth: GrowthPacer,
    standing: StandingQueue,
}

/// The kind of an invocation's request for a sandbox.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Arrival {
    /// Whether a worker has rejected the invocation before.
    pub(crate) is_retry: bool,
    pub(crate) class: WaitClass,
}

/// The result of an invocation's request for a sandbox.
#[derive(Debug)]
pub(crate) enum AcquireResult {
    Slot(SandboxSlot),
    /// The invocation waits in the queue. `start_task` says that the caller must start the task
    /// that manages the queue.
    Waiting {
        ticket: Ticket,
        slot: oneshot::Receiver<Result<SandboxSlot, InvokeError>>,
        start_task: bool,
    },
    /// The invocation is rejected, because the queue cannot take another one now.
    Refused(InvokeError),
}

/// The next steps for the task that manages the queue.
#[derive(Debug, Default)]
pub(crate) struct QueuePlan {
    pub(crate) starts: Vec<(Arc<Worker>, u32)>,
    /// The values of `StartSandboxes` with these names.
    pub(crate) is_async: bool,
    pub(crate) charge_mib: Option<u32>,
    pub(crate) need: Option<PermitRequest>,
    /// Whether busy sandboxes will soon serve the invocations that get no new one.
    pub(crate) is_served_soon: bool,
}

/// A request to the leader for more concurrency permits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PermitRequest {
    pub(crate) pool: Arc<PoolKey>,
    /// The placement constraint of the version: the permits must go to workers that satisfy it.
    pub(crate) placement: Option<Arc<WorkerPlacement>>,
    pub(crate) wanted: u32,
    /// The memory of one slot.
    pub(crate) memory_mib: u32,
    pub(crate) rejected_by: Vec<NodeId>,
    /// The subset of `rejected_by` that is lagging or otherwise unusable for this version.
    pub(crate) ejected: Vec<NodeId>,
    /// The workers on which the permits are wanted, best first.
    pub(crate) preferred: Vec<NodeId>,
    /// Whether the permits are for idle sandboxes, and so must go to the `preferred` workers.
    pub(crate) only_preferred: bool,
}

/// The queue of one function version.
#[derive(Debug)]
pub(crate) struct VersionQueue {
    pub(crate) key: VersionKey,
    /// Wakes the task that manages the queue.
    pub(crate) changed: Notify,
    /// Whether the leader is being asked for permits for this queue.
    pub(crate) requesting: AtomicBool,
    /// The number of leader responses so far.
    pub(crate) responses: AtomicU32,
    state: Mutex<State>,
}

impl VersionQueue {
    pub(crate) fn new(key: VersionKey) -> Self {
        let settings = VersionSettings {
            pools: Arc::new(Pools {
                provisioned: None,
                on_demand: PoolKey::unreserved(&key.account),
            }),
            placement: None,
            memory_mib: MEMORY_DEFAULT_MIB,
            slots: 1,
            sandboxes_max: None,
            init_wait_ms: 0,
            quota: Arc::default(),
            scale_out: Arc::default(),
        };
        let ranking = WorkerRanking::new(&key.account, &key.function);
        Self {
            key,
            changed: Notify::new(),
            requesting: AtomicBool::new(false),
            responses: AtomicU32::new(0),
            state: Mutex::new(State {
                tickets: WaitQueue::new(QUEUE_PER_FUNCTION),
                waiters: BTreeMap::new(),
                rows: BTreeMap::new(),
                ranking,
                permit_wait: PermitWait::default(),
                settings,
                has_task: false,
                saturated: None,
                unplaceable: None,
                traffic: Traffic::default(),
                refreshed: None,
                streams: 0,
            }),
        }
    }

    /// Applies the version's current settings, which may change during a long wait.
    pub(crate) fn configure(&self, settings: &VersionSettings) {
        self.state.lock().configure(settings);
    }

    /// Returns a free sandbox, or a position in the queue until `deadline`. That is the back of the
    /// queue, or the front for an invocation that has waited before.
    pub(crate) fn acquire(
        self: &Arc<Self>,
        settings: &VersionSettings,
        arrival: Arrival,
        deadline: MonotonicMs,
        now: MonotonicMs,
        draws: [u64; 2],
    ) -> AcquireResult {
        let mut state = self.state.lock();
        state.configure(settings);
        let Arrival {
            is_retry: again,
            class,
        } = arrival;
        if !again {
            state.estimator(now).on_arrival();
        }
        if (again || state.tickets.is_empty())
            && let Some(picked) = state.reserve_best(&[], again && self.is_requesting(), now, draws)
        {
            return AcquireResult::Slot(picked.promise(self));
        }
        // Harmless: `enqueue` fails only if the queue is full, and the caller is then throttled.
        let ticket = if again {
            state.tickets.enqueue_first(deadline, class)
        } else if let Some(error) = state.rejection(class, deadline, now) {
            return AcquireResult::Refused(error);
        } else if let Ok(ticket) = state.tickets.enqueue(deadline, class) {
            ticket
        } else {
            return AcquireResult::Refused(state.too_many(now));
        };
        let waiting = state.tickets.len();
        state.traffic.burst.on_queued(waiting, now);
        let (sender, slot) = oneshot::channel();
        state.waiters.insert(ticket, sender);
        let start_task = !std::mem::replace(&mut state.has_task, true);
        drop(state);
        if !start_task {
            // A task that has just been started checks the queue at once.
            self.changed.notify_one();
        }
        AcquireResult::Waiting {
            ticket,
            slot,
            start_task,
        }
    }

    /// Returns a free sandbox on a worker that is not in `tried`, for an invocation that another
    /// worker rejected.
    pub(crate) fn acquire_elsewhere(
        self: &Arc<Self>,
        tried: &[NodeId],
        now: MonotonicMs,
        draws: [u64; 2],
    ) -> Option<SandboxSlot> {
        let picked = self.state.lock().reserve_best(tried, false, now, draws)?;
        Some(picked.promise(self))
    }

    /// Removes a waiting invocation after its caller has left.
    pub(crate) fn leave(&self, ticket: Ticket) {
        let mut state = self.state.lock();
        state.tickets.cancel(ticket);
        state.waiters.remove(&ticket);
    }

    /// Applies the part of a worker's report that only a version with shared sandboxes has. It comes
    /// before [`Self::on_report`].
    pub(crate) fn on_shared(&self, worker: &Arc<Worker>, shared: SharedSandboxes) {
        self.state.lock().row(worker).shared = Some(shared);
    }

    /// Applies a worker's report about this version: the numbers of free slots, starting sandboxes
    /// and occupied slots.
    pub(crate) fn on_report(
        self: &Arc<Self>,
        worker: &Arc<Worker>,
        free: FreeSandboxes,
        starting_and_busy: [u32; 2],
        now: MonotonicMs,
    ) {
        let mut state = self.state.lock();
        state.row(worker).on_report(free, starting_and_busy);
        state.serve(self, now);
        drop(state);
        self.changed.notify_one();
    }

    /// Records that an invocation completed or was rejected on the worker, and how many sandboxes
    /// are free there now.
    pub(crate) fn on_completed(
        self: &Arc<Self>,
        worker: &Arc<Worker>,
        free: FreeSandboxes,
        now: MonotonicMs,
    ) {
        self.state.lock().on_completed(self, worker, free, now);
    }

    /// Records that an invocation ran and responded, and how many sandboxes are free on the worker
    /// now. Unlike `on_completed`, this also updates the short-term completion rate.
    pub(crate) fn on_response(
        self: &Arc<Self>,
        worker: &Arc<Worker>,
        free: FreeSandboxes,
        run_us: u64,
        now: MonotonicMs,
    ) {
        let mut state = self.state.lock();
        state.traffic.burst.on_response(run_us, now);
        state.traffic.ended.on_served(now);
        state.estimator(now).on_completion();
        state.on_completed(self, worker, free, now);
    }

    /// Records that the worker has no sandbox of the version any more. Invocations already sent to
    /// that worker remain counted.
    pub(crate) fn on_no_sandboxes(&self, worker: &Arc<Worker>) {
        let mut state = self.state.lock();
        let row = state.row(worker);
        (row.reported, row.starting, row.busy, row.shown) = (0, 0, 0, 0);
        row.shared = None;
        drop(state);
        self.changed.notify_one();
    }

    /// Releases the reservation of a sandbox that was not used.
    pub(crate) fn release_reservation(&self, stream: u64) {
        let mut state = self.state.lock();
        if let Some(row) = state.rows.values_mut().find(|row| row.stream == stream) {
            row.sent = row.sent.saturating_sub(1);
            row.busy = row.busy.saturating_sub(1);
        }
        drop(state);
        self.changed.notify_one();
    }

    /// Records that the worker refused to start a sandbox. Returns whether the caller should look
    /// the function up again, because a newer version may have replaced this one.
    pub(crate) fn on_start_rejected(
        &self,
        worker: &Arc<Worker>,
        why: StartRejection,
        now: MonotonicMs,
    ) -> bool {
        let mut state = self.state.lock();
        let is_doubtful = why == StartRejection::UnknownVersion && state.is_refresh_due(now);
        let row = state.row(worker);
        let not_started = row.forget_requested_starts();
        let pause = match why {
            StartRejection::NoMemory | StartRejection::Unavailable => NO_MEMORY_PAUSE_MS,
            StartRejection::UnknownVersion => UNKNOWN_VERSION_PAUSE_MS,
            StartRejection::NotRunnable(_) => NOT_RUNNABLE_PAUSE_MS,
        };
        row.feedback.last_rejection = Some((why, now.plus(pause)));
        state.settings.scale_out.on_not_started(not_started);
        drop(state);
        self.changed.notify_one();
        is_doubtful
    }

    /// Records the values of `VersionLoad` with these names.
    pub(crate) fn on_measurements(
        &self,
        worker: &Arc<Worker>,
        charge_mib: u32,
        is_cpu_bound: bool,
    ) {
        let mut state = self.state.lock();
        let row = state.row(worker);
        row.feedback.charge_mib = (charge_mib > 0).then_some(charge_mib);
        row.feedback.is_cpu_bound = is_cpu_bound;
    }

    /// Records that none of the preferred workers got a permit, so that starts use other workers.
    pub(crate) fn on_preference_denied(&self, now: MonotonicMs) {
        self.state.lock().permit_wait.on_denied(now);
    }

    /// Returns what determines the workers that this queue considers.
    pub(super) fn candidate_query(&self, now: MonotonicMs) -> CandidateQuery {
        let state = self.state.lock();
        let rejected = state.rows.values().filter(|row| row.has_rejected(now));
        CandidateQuery {
            ranking: state.ranking,
            settings: state.settings.clone(),
            waiting: state.tickets.len(),
            rejected: rejected.map(|row| row.worker.id).collect(),
        }
    }

    /// Removes the state of a lost worker.
    pub(crate) fn forget(&self, worker: NodeId) {
        self.state.lock().rows.remove(&worker);
        self.changed.notify_one();
    }

    /// Assigns free sandboxes to waiting invocations, fails those that have waited too long, and
    /// returns the sandbox starts and permits to request for the rest. Returns `None` if no
    /// invocation waits, so that the queue's task exits. `workers` are all workers, and `nearby`
    /// those that are considered for a new sandbox.
    pub(crate) fn plan(
        self: &Arc<Self>,
        workers: &[Arc<Worker>],
        nearby: &[Arc<Worker>],
        now: MonotonicMs,
    ) -> Option<QueuePlan> {
        let mut state = self.state.lock();
        let lacking = state.lacking(workers, now);
        for ticket in state.tickets.expire(now) {
            let late = lacking.clone().map(InvokeError::NoProvider);
            let full = state
                .saturated
                .map(|_| GatewayLimit::Memory.capacity_error());
            state.reject(ticket, late.or(full).unwrap_or(InvokeError::WaitedTooLong));
        }
        state.remove_closed_waiters();
        state.serve(self, now);
        if let Some(detail) = lacking.filter(|_| state.has_no_provider_worker(now)) {
            state.reject_all(|| InvokeError::NoProvider(detail.clone()));
        }
        if let Some(detail) = state.not_runnable(workers, now) {
            state.reject_all(|| InvokeError::NotRunnable(detail.clone()));
        }
        if state.tickets.is_empty() {
            (state.has_task, state.saturated, state.unplaceable) = (false, None, None);
            state.drop_blank_rows(BLANK_ROWS_IDLE, now);
            return None;
        }
        for worker in nearby.iter().filter(|w| w.tables.is_connected()) {
            state.row(worker);
        }
        let plan = state.plan_starts(now);
        state.shed(now);
        state.drop_blank_rows(BLANK_ROWS_MAX, now);
        Some(plan)
    }

    /// Returns those of the workers on which the version may run.
    pub(crate) fn allowed(&self, workers: Arc<Vec<Arc<Worker>>>) -> Arc<Vec<Arc<Worker>>> {
        let settings = self.state.lock().settings.clone();
        if workers.iter().all(|worker| settings.allow(worker)) {
            return workers;
        }
        let allowed = workers.iter().filter(|worker| settings.allow(worker));
        Arc::new(allowed.cloned().collect())
    }

    /// Returns the pools that the version's invocations draw from.
    pub(crate) fn pools(&self) -> Arc<Pools> {
        Arc::clone(&self.state.lock().settings.pools)
    }

    /// Rejects all waiting invocations.
    pub(crate) fn reject_all(&self, error: impl Fn() -> InvokeError) {
        self.state.lock().reject_all(error);
    }

    /// Whether the queue holds no state that is still needed, so that it can be dropped.
    pub(crate) fn is_unused(&self, now: MonotonicMs) -> bool {
        let state = self.state.lock();
        let mut rows = state.rows.values();
        state.tickets.is_empty() && !state.has_task && rows.all(|row| row.is_unused(now))
    }

    /// Whether a permit request to the leader is in flight or has just completed.
    fn is_requesting(&self) -> bool {
        self.requesting.load(Ordering::Acquire)
    }

    /// Whether a task is managing the queue.
    pub(crate) fn has_task(&self) -> bool {
        self.state.lock().has_task
    }

    /// Returns the number of waiting invocations.
    pub(crate) fn waiting(&self) -> usize {
        self.state.lock().tickets.len()
    }
}

impl State {
    fn configure(&mut self, settings: &VersionSettings) {
        if !Arc::ptr_eq(&self.settings.pools, &settings.pools) {
            self.settings = settings.clone();
        }
    }

    /// Returns the number of slots that a new sandbox will probably have. A runtime may take fewer
    /// events than the settings allow, and a worker of an earlier release gives it one.
    fn slots(&self) -> u32 {
        if self.settings.slots == 1 {
            return 1;
        }
        let reported = self.rows.values().filter_map(|row| match row.shared {
            Some(shared) => Some(shared.slots),
            None => (row.shown > 0).then_some(1),
        });
        reported.fold(self.settings.slots, u32::min)
    }

    /// Returns the estimator of the demand, advanced to `now`.
    fn estimator(&mut self, now: MonotonicMs) -> &mut DemandEstimator {
        let busy = || {
            self.rows
                .values()
                .map(|row| row.busy)
                .fold(0, u32::saturating_add)
        };
        self.traffic.demand.advance(busy, now);
        &mut self.traffic.demand
    }

    fn row(&mut self, worker: &Arc<Worker>) -> &mut WorkerRow {
        // A row of an earlier link is replaced, because the counts of invokes restart on each link.
        let streams = &mut self.streams;
        let mut build = || {
            *streams += 1;
            WorkerRow::new(Arc::clone(worker), *streams)
        };
        match self.rows.entry(worker.id) {
            Entry::Vacant(vacant) => vacant.insert(build()),
            Entry::Occupied(mut known) => {
                if !known.get().is_current(worker) {
                    known.insert(build());
                }
                known.into_mut()
            }
        }
    }

    /// Removes blank rows if there are more than `max` rows. A blank row is recreated when its
    /// worker is considered.
    fn drop_blank_rows(&mut self, max: usize, now: MonotonicMs) {
        if self.rows.len() > max {
            self.rows.retain(|_, row| !row.is_blank(now));
        }
    }

    /// Whether the function should be looked up again: an invocation is waiting, and enough time
    /// has passed since the last lookup. If so, the current time is recorded as that of the last
    /// lookup.
    fn is_refresh_due(&mut self, now: MonotonicMs) -> bool {
        let is_long_ago = |at| now.since(at) >= REFRESH_EVERY_MS;
        let is_due = !self.tickets.is_empty() && self.refreshed.is_none_or(is_long_ago);
        if is_due {
            self.refreshed = Some(now);
        }
        is_due
    }

    /// Assigns free sandboxes to the waiting invocations, in order.
    fn serve(&mut self, queue: &Arc<VersionQueue>, now: MonotonicMs) {
        // While the leader is being asked, use only sandboxes with a known permit. Otherwise a
        // worker that rejected for lack of a permit would be tried again after each of its reports.
        let sure = queue.is_requesting();
        // Fixed values replace the random draws here. Randomness only keeps many gateways from
        // choosing the same fresh sandbox, whereas this sandbox has just become free.
        while !self.tickets.is_empty() {
            let Some(picked) = self.reserve_best(&[], sure, now, [0, 1]) else {
                return;
            };
            if !self.give(picked.promise(queue), now) {
                return;
            }
        }
    }

    /// Assigns the sandbox to the first invocation that still waits.
    fn give(&mut self, mut slot: SandboxSlot, now: MonotonicMs) -> bool {
        while let Some(ticket) = self.tickets.bind(now) {
            let Some(waiter) = self.waiters.remove(&ticket) else {
                continue;
            };
            match waiter.send(Ok(slot)) {
                Ok(()) => return true,
                Err(Ok(back)) => slot = back,
                // Harmless: the value that comes back is the slot that was sent, never an error.
                Err(Err(_)) => return false,
            }
        }
        // No invocation is waiting any more. Release the reservation here, because the slot's
        // `Drop` would try to take the queue lock that is already held.
        slot.queue = None;
        let row = self.row(&Arc::clone(&slot.worker));
        row.sent = row.sent.saturating_sub(1);
        row.busy = row.busy.saturating_sub(1);
        false
    }

    fn reject(&mut self, ticket: Ticket, error: InvokeError) {
        if let Some(waiter) = self.waiters.remove(&ticket) {
            // Sending fails if the caller has already left, which is harmless.
            let _ = waiter.send(Err(error));
        }
    }

    /// Rejects the last waiting invocations, so that only `retained` of them stay.
    fn reject_beyond(&mut self, retained: usize, error: impl Fn() -> InvokeError) {
        while self.tickets.len() > retained
            && let Some(last) = self.tickets.drop_last()
        {
            self.reject(last, error());
        }
    }

    /// Removes the entries of callers that left without cancelling. Otherwise abandoned entries
    /// would keep the queue from ever becoming empty, even after all waiting invocations were
    /// rejected.
    fn remove_closed_waiters(&mut self) {
        let tickets = &mut self.tickets;
        self.waiters.retain(|ticket, waiter| {
            let is_closed = waiter.is_closed();
            if is_closed {
                tickets.cancel(*ticket);
            }
            !is_closed
        });
    }

    fn reject_all(&mut self, error: impl Fn() -> InvokeError) {
        for (ticket, waiter) in std::mem::take(&mut self.waiters) {
            self.tickets.cancel(ticket);
            let _ = waiter.send(Err(error()));
        }
    }
}

#[cfg(test)]
mod tests;
