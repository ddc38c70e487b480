//! The state of one worker in a queue: the reported sandboxes, and what is in flight to the worker.

use std::sync::Arc;

use hearth_core::ids::MonotonicMs;
use hearth_core::versions::Pools;

use super::super::worker::Worker;
use super::{START_REQUEST_TTL_MS, StartRejection, VersionSettings};
use crate::rules::choice::Candidate;
use crate::rules::placement::StartCandidate;
use crate::rules::rate::RemoteCountTracker;

/// The time after its pause for which a worker that lacked memory still counts as full, in
/// milliseconds. It is long enough for a permit to move to other workers and back.
const FULL_FOR_MS: u64 = 5_000;

/// The sandboxes of a version on a worker, if each has several slots.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SharedSandboxes {
    /// The number of slots that a new sandbox will probably have. It is at least 1.
    pub(crate) slots: u32,
    /// The number of sandboxes, including the starting ones.
    pub(crate) count: u32,
}

/// The free slots of the version on a worker.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FreeSandboxes {
    pub(crate) idle: u32,
    /// The number of this version's invokes that the worker had received on the stream when it
    /// counted the free sandboxes.
    pub(crate) received: u64,
}

/// The known state of this version on one worker.
#[derive(Debug)]
pub(super) struct WorkerRow {
    pub(super) worker: Arc<Worker>,
    /// The number that distinguishes this row from one of an earlier stream to the worker.
    pub(super) stream: u64,
    /// The worker's number of lost links when the row was created.
    lost_links: u64,
    /// The number of free slots in the last report.
    pub(super) reported: u32,
    /// The number of invokes on this stream that the report includes, or `None` before the first
    /// report.
    pub(super) received: Option<u64>,
    /// The number of invokes reserved or sent on this stream. Those beyond `received` are not
    /// reflected in the last report, so they are subtracted from `reported` to get the free
    /// sandboxes.
    pub(super) sent: u64,
    pub(super) starting: u32,
    /// The number of slots that are occupied or have an invoke in flight to them.
    pub(super) busy: u32,
    /// The total number of sandboxes in the last report. An increase in the next report is
    /// attributed to requested starts.
    pub(super) shown: u32,
    pub(super) shared: Option<SharedSandboxes>,
    pub(super) requested: RequestedStarts,
    pub(super) started: StartCounts,
    pub(super) feedback: StartFeedback,
}

/// The counts from which the starts of other gateways are derived.
#[derive(Debug, Default)]
pub(super) struct StartCounts {
    /// The starts requested by this gateway that the worker has begun or may have begun.
    pub(super) local: u64,
    pub(super) others: RemoteCountTracker,
}

/// The worker's reports about further sandboxes of the version.
#[derive(Debug, Default)]
pub(super) struct StartFeedback {
    pub(super) last_rejection: Option<(StartRejection, MonotonicMs)>,
    /// The memory that one more would be charged, if the worker has measured that, MB.
    pub(super) charge_mib: Option<u32>,
    pub(super) is_cpu_bound: bool,
}

/// The sandbox starts that this gateway has requested, but that have not appeared in the worker's
/// reports yet.
#[derive(Debug, Default)]
pub(super) struct RequestedStarts {
    pub(super) starts: u32,
    /// The time of the last request.
    pub(super) at: MonotonicMs,
}

impl WorkerRow {
    pub(super) fn new(worker: Arc<Worker>, stream: u64) -> Self {
        Self {
            lost_links: worker.tables.lost_links(),
            worker,
            stream,
            reported: 0,
            received: None,
            sent: 0,
            starting: 0,
            busy: 0,
            shown: 0,
            shared: None,
            requested: RequestedStarts::default(),
            started: StartCounts::default(),
            feedback: StartFeedback::default(),
        }
    }

    /// Whether the row belongs to this incarnation of the worker, and to its current link.
    pub(super) fn is_current(&self, worker: &Arc<Worker>) -> bool {
        Arc::ptr_eq(&self.worker, worker) && self.lost_links == worker.tables.lost_links()
    }

    /// Whether the row can be dropped without loss: no sandbox, nothing in flight to the worker,
    /// and no recent rejection.
    pub(super) fn is_blank(&self, now: MonotonicMs) -> bool {
        self.sandboxes() == 0 && self.sent <= self.received.unwrap_or(0) && !self.has_rejected(now)
    }

    /// Whether the worker has no sandbox of the version, and no requested start is outstanding.
    pub(super) fn is_unused(&self, now: MonotonicMs) -> bool {
        let is_awaited =
            self.requested.starts > 0 && now.since(self.requested.at) < START_REQUEST_TTL_MS;
        self.reported + self.starting + self.busy == 0 && !is_awaited
    }

    /// Returns the number of busy, free and starting sandboxes.
    pub(super) fn sandboxes(&self) -> u32 {
        let [idle, busy] = self.idle_and_busy_sandboxes();
        idle + self.starting + busy + self.requested.starts
    }

    /// Returns the numbers of idle and busy sandboxes. For shared ones this is an estimate, which
    /// assumes that the worker fills one after the other.
    pub(super) fn idle_and_busy_sandboxes(&self) -> [u32; 2] {
        let Some(SharedSandboxes { slots, count }) = self.shared else {
            return [self.idle(), self.busy];
        };
        let ready = count.saturating_sub(self.starting);
        let busy = self.busy.div_ceil(slots).min(ready.max(1));
        [ready.saturating_sub(busy), busy]
    }

    /// Returns the number of slots, if each starting sandbox gets `slots` of them.
    pub(super) fn slot_count(&self, slots: u32) -> u32 {
        let coming = (self.starting + self.requested.starts).saturating_mul(slots);
        coming.saturating_add(self.idle() + self.busy)
    }

    /// Returns the number of free slots to which no invocation of this gateway is in flight.
    pub(super) fn idle(&self) -> u32 {
        let on_the_way = self.sent.saturating_sub(self.received.unwrap_or(0));
        self.reported
            .saturating_sub(u32::try_from(on_the_way).unwrap_or(u32::MAX))
    }

    /// Applies a report: the numbers of free, starting and busy sandboxes.
    pub(super) fn on_report(&mut self, free: FreeSandboxes, [starting, busy]: [u32; 2]) {
        let shown = match self.shared {
            Some(shared) => shared.count,
            None => free.idle.saturating_add(starting).saturating_add(busy),
        };
        let more = shown.saturating_sub(self.shown);
        if more > 0 && self.requested.starts > 0 {
            self.feedback.last_rejection = None;
        }
        self.requested.starts = self.requested.starts.saturating_sub(more);
        self.on_free(free);
        // Count sandboxes as busy if an invoke is in flight to them, although the report still
        // shows them as free.
        let promised = self.reported.saturating_sub(self.idle());
        (self.starting, self.busy) = (starting, busy.saturating_add(promised));
        self.shown = shown;
    }

    /// Applies the worker's count of free sandboxes, unless a newer count has already been applied.
    pub(super) fn on_free(&mut self, free: FreeSandboxes) {
        match self.received {
            // This is the row's first report. Its count of received invokes becomes the baseline
            // for `sent`.
            None => self.sent = self.sent.saturating_add(free.received),
            Some(received) if free.received < received => return,
            // Keep `sent` at least as high as the worker's count, because every invoke that the
            // worker counts came from this gateway. The worker may restart its count from a lower
            // number.
            Some(_) => self.sent = self.sent.max(free.received),
        }
        self.received = Some(free.received);
        self.reported = free.idle;
    }

    pub(super) fn candidate(&self, pools: &Pools, now: MonotonicMs) -> Candidate {
        let tables = &self.worker.tables;
        Candidate {
            worker: self.worker.id,
            idle: self.idle(),
            in_flight_local: tables.local_in_flight(),
            reported_load: tables.load(),
            permits_free: tables.permits_free(pools),
            is_local: self.worker.is_local(),
            draining: tables.is_draining(),
            health: tables.health(),
            // Treat the worker as just heard from. It reports only when something changes, and the
            // link closes when its heartbeats stop.
            last_heard: now,
        }
    }

    /// Gives up on the requested starts that have not appeared in a report, and returns their
    /// number. If such a start appears later, it is counted like a start of another gateway.
    pub(super) fn forget_requested_starts(&mut self) -> u32 {
        let request = std::mem::take(&mut self.requested.starts);
        self.started.local = self.started.local.saturating_sub(u64::from(request));
        request
    }

    /// Returns the worker as a candidate for new sandboxes. The memory of this version's own idle
    /// sandboxes is excluded, because they are not evicted for another sandbox of the same version.
    pub(super) fn start_candidate(
        &self,
        settings: &VersionSettings,
        now: MonotonicMs,
    ) -> StartCandidate {
        let charge_mib = self.feedback.charge_mib.unwrap_or(settings.memory_mib);
        let mut capacity = self.worker.tables.start_capacity();
        let idle = match self.shared {
            Some(_) => self.idle_and_busy_sandboxes()[0],
            None => self.reported,
        };
        let own_idle = u64::from(idle) * u64::from(charge_mib);
        capacity.idle_memory_mib = capacity.idle_memory_mib.saturating_sub(own_idle);
        StartCandidate {
            worker: self.worker.id,
            capacity,
            charge_mib,
            rejected_until: self.capacity_rejection(now),
            has_saturated_cpus: self.worker.tables.saturated_cpus() > 0,
            permits: self.spare_permits(&settings.pools),
            sandboxes: self.sandboxes(),
            starting: self.starting,
            requested: self.requested.starts,
        }
    }

    /// Returns the worker's free permits beyond those that its starting sandboxes will need.
    pub(super) fn spare_permits(&self, pools: &Pools) -> u32 {
        let free = self.worker.tables.permits_free(pools);
        free.saturating_sub(self.starting + self.requested.starts)
    }

    /// Returns the end of the pause, if the worker recently rejected a start for lack of capacity
    /// and has accepted none since.
    fn capacity_rejection(&self, now: MonotonicMs) -> Option<MonotonicMs> {
        let (why, until) = self.feedback.last_rejection.as_ref()?;
        let is_full = matches!(why, StartRejection::NoMemory | StartRejection::Unavailable);
        (is_full && now.since(*until) < FULL_FOR_MS).then_some(*until)
    }

    /// Whether the worker is full, and memory is the reason.
    pub(super) fn lacks_memory(&self, now: MonotonicMs) -> bool {
        let last = &self.feedback.last_rejection;
        self.is_full(now) && matches!(last, Some((StartRejection::NoMemory, _)))
    }

    /// Whether the worker lacked the capacity for the last start. This stays true during a retry.
    pub(super) fn is_full(&self, now: MonotonicMs) -> bool {
        self.capacity_rejection(now).is_some()
    }

    /// Whether the worker recently rejected a start, for any reason.
    pub(super) fn has_rejected(&self, now: MonotonicMs) -> bool {
        !self.may_start(now) || self.is_full(now)
    }

    /// Whether the worker has no sandbox of the version, and recently reported that it cannot have
    /// one.
    pub(super) fn cannot_run(&self, now: MonotonicMs) -> bool {
        let is_rejected = |(why, until): &(StartRejection, MonotonicMs)| {
            matches!(why, StartRejection::NotRunnable(_)) && now < *until
        };
        self.sandboxes() == 0
            && self
                .feedback
                .last_rejection
                .as_ref()
                .is_some_and(is_rejected)
    }

    pub(super) fn may_start(&self, now: MonotonicMs) -> bool {
        self.feedback
            .last_rejection
            .as_ref()
            .is_none_or(|(_, until)| now >= *until)
    }
}
