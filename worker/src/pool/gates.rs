//! The worker's share of every permit pool. Each pool has a gate that hands out its permits under
//! its own lock. All gates depend on the worker's one session with the leader. The rules are in
//! `hearth_core::permits`, and [`crate::session`] carries the messages.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use hearth_core::ids::{GrantSequence, Incarnation, MonotonicMs, NodeId, PoolKey};
use hearth_core::permits::{
    AcquireResult, Grant, Permit, PoolGate, PoolReport, Renewal, RenewalReply, SessionView,
    ShrinkRequest, ShrinkResponse, WorkerSession,
};
use hearth_core::versions::Pools;
use hearth_node::clock::SharedClock;
use parking_lot::{Mutex, RwLock};
use tokio::sync::Notify;

use crate::pool::changes::ChangeTracker;
use crate::pool::recent::ChangePosition;

/// The permit gates of this worker, one for each permit pool.
#[derive(Debug)]
pub(crate) struct PermitGates {
    worker: NodeId,
    clock: SharedClock,
    session: Mutex<WorkerSession>,
    /// A copy of the session's state for the invoke path, which must not wait for the session's
    /// lock.
    view: RwLock<SessionView>,
    gates: RwLock<HashMap<PoolKey, Arc<PermitGate>>>,
    /// The highest sequence number of all removed gates. It is passed as the floor to
    /// [`PoolGate::new`].
    floor: AtomicU64,
    /// Notifies of each grant of provisioned concurrency.
    pub(crate) provisioned_granted: Notify,
    changes: Arc<ChangeTracker>,
}

/// Hands out this worker's share of one permit pool.
#[derive(Debug)]
pub(crate) struct PermitGate {
    pool: PoolKey,
    rules: Mutex<PoolGate>,
    named: ChangePosition,
    this: Weak<Self>,
    /// The number of invocations that had both a permit and a sandbox.
    admitted: AtomicU64,
    changes: Arc<ChangeTracker>,
}

impl PermitGate {
    /// Records that this gate changed, for the next load report. The unused parameter ensures that
    /// the caller still holds the gate's lock.
    fn touch(&self, _rules: &PoolGate) {
        self.changes.gates.record(&self.named, &self.this);
        self.changes.next();
    }
}

impl PermitGate {
    fn report(&self, view: SessionView, now: MonotonicMs) -> (PoolKey, PoolReport, u64) {
        let report = self.rules.lock().report(view, now);
        let admitted = self.admitted.load(Ordering::Relaxed);
        (self.pool.clone(), report, admitted)
    }
}

/// A permit in use. Dropping it releases it.
#[derive(Debug)]
pub(crate) struct HeldPermit {
    gate: Arc<PermitGate>,
    permit: Option<Permit>,
    /// The latest start time of the invocation, see [`PoolGate::start_deadline`].
    begin_before: Option<MonotonicMs>,
}

impl HeldPermit {
    /// Whether an invocation with this permit may start at this time. Its sandbox may have taken a
    /// long time to get ready.
    pub(crate) fn may_begin(&self, at_us: u64) -> bool {
        let at = MonotonicMs(at_us / 1_000);
        self.begin_before.is_none_or(|end| at < end)
    }

    pub(crate) fn pool(&self) -> &PoolKey {
        &self.gate.pool
    }

    /// Counts the invocation as admitted, for the request rate. Call this once the invocation has a
    /// sandbox as well as this permit.
    pub(crate) fn on_admitted(&self) {
        self.gate.admitted.fetch_add(1, Ordering::Relaxed);
    }
}

impl Drop for HeldPermit {
    fn drop(&mut self) {
        if let Some(permit) = self.permit.take() {
            let mut rules = self.gate.rules.lock();
            rules.release(permit);
            self.gate.touch(&rules);
        }
    }
}

/// The reason why there is no permit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AcquireError {
    /// All permits of this worker's share of the pool are in use.
    Full,
    /// The lease does not allow a permit, see [`AcquireResult::Fenced`].
    Fenced,
}

impl PermitGates {
    pub(crate) fn new(
        worker: NodeId,
        incarnation: Incarnation,
        ttl_ms: u64,
        clock: SharedClock,
        changes: Arc<ChangeTracker>,
    ) -> Self {
        let now = MonotonicMs(clock.monotonic_ms());
        let mut session = WorkerSession::new(worker, incarnation, ttl_ms, now);
        let view = RwLock::new(session.view(now));
        Self {
            worker,
            clock,
            session: Mutex::new(session),
            view,
            gates: RwLock::default(),
            floor: AtomicU64::new(0),
            provisioned_granted: Notify::new(),
            changes,
        }
    }

    fn now(&self) -> MonotonicMs {
        MonotonicMs(self.clock.monotonic_ms())
    }

    /// Runs `f` on the session and publishes the session's new state.
    fn with_session<T>(&self, f: impl FnOnce(&mut WorkerSession, MonotonicMs) -> T) -> T {
        let mut session = self.session.lock();
        let now = self.now();
        let result = f(&mut session, now);
        let view = session.view(now);
        *self.view.write() = view;
        result
    }

    fn current(&self) -> SessionView {
        self.with_session(|session, now| session.view(now))
    }

    fn find(&self, pool: &PoolKey) -> Option<Arc<PermitGate>> {
        let gates = self.gates.read();
        gates.get(pool).cloned()
    }

    fn find_or_create(&self, pool: &PoolKey) -> Arc<PermitGate> {
        let mut gates = self.gates.write();
        let gate = gates.entry(pool.clone()).or_insert_with(|| {
            let floor = GrantSequence(self.floor.load(Ordering::Acquire));
            Arc::new_cyclic(|this| PermitGate {
                pool: pool.clone(),
                rules: Mutex::new(PoolGate::new(pool, floor)),
                named: ChangePosition::default(),
                this: Weak::clone(this),
                admitted: AtomicU64::new(0),
                changes: Arc::clone(&self.changes),
            })
        });
        Arc::clone(gate)
    }

    /// Acquires one permit of the pool. Never waits.
    pub(crate) fn try_acquire(&self, pool: &PoolKey) -> Result<HeldPermit, AcquireError> {
        // The order matters: first read the session view, then the clock, then the gate (see
        // `hearth_core::permits`).
        let view = *self.view.read();
        let now = self.now();
        let Some(gate) = self.find(pool) else {
            return Err(if view.superseded {
                AcquireError::Fenced
            } else {
                AcquireError::Full
            });
        };
        let (acquired, begin_before) = {
            let mut rules = gate.rules.lock();
            let acquired = rules.try_acquire(view, now);
            if matches!(acquired, AcquireResult::Permit(_)) {
                gate.touch(&rules);
            }
            (acquired, rules.start_deadline(view))
        };
        match acquired {
            AcquireResult::Permit(permit) => Ok(HeldPermit {
                gate,
                permit: Some(permit),
                begin_before,
            }),
            AcquireResult::NoPermit => Err(AcquireError::Full),
            AcquireResult::Fenced => Err(AcquireError::Fenced),
        }
    }

    /// Acquires one permit from the first of these pools that has one. Returns whether it is a
    /// provisioned concurrency permit.
    pub(crate) fn try_acquire_any(
        &self,
        pools: &Pools,
    ) -> Result<(HeldPermit, bool), AcquireError> {
        // Harmless: Without a provisioned permit, the invocation uses an on-demand one.
        if let Some(provisioned) = &pools.provisioned
            && let Ok(permit) = self.try_acquire(provisioned)
        {
            return Ok((permit, true));
        }
        self.try_acquire(&pools.on_demand)
            .map(|permit| (permit, false))
    }

    /// Returns the number of permits that this worker was granted in each provisioned concurrency
    /// pool, see [`PoolGate::last_ceiling`].
    pub(crate) fn provisioned(&self) -> Vec<(PoolKey, u32)> {
        let view = self.current();
        let now = self.now();
        let gates = self.gates.read();
        let provisioned = gates.iter().filter(|(pool, _)| pool.provisioned.is_some());
        provisioned
            .map(|(pool, gate)| (pool.clone(), gate.rules.lock().last_ceiling(view, now)))
            .collect()
    }

    /// Applies a grant. Returns whether the grant was new.
    pub(crate) fn on_grant(&self, grant: &Grant) -> bool {
        let view = self.current();
        let gate = self.find_or_create(&grant.pool);
        let mut rules = gate.rules.lock();
        let taken = rules.on_grant(grant, view, self.now());
        if taken {
            gate.touch(&rules);
        }
        if taken && grant.pool.provisioned.is_some() {
            self.provisioned_granted.notify_one();
        }
        taken
    }

    pub(crate) fn on_shrink(&self, shrink: &ShrinkRequest) -> Option<ShrinkResponse> {
        let view = self.current();
        let gate = self.find_or_create(&shrink.pool);
        let mut rules = gate.rules.lock();
        let response = rules.on_shrink(shrink, self.worker, view, self.now());
        gate.touch(&rules);
        response
    }

    pub(crate) fn on_reply(&self, reply: &RenewalReply) {
        self.with_session(|session, now| session.on_reply(reply, now));
    }

    /// Closes all gates, because this worker is shutting down. Returns the permits that are still
    /// in use. The leader can reclaim the rest.
    pub(crate) fn close_all(&self) -> Vec<(PoolKey, PoolReport)> {
        let gates = self.all();
        let reports = gates.iter().map(|gate| {
            let mut rules = gate.rules.lock();
            let report = rules.close();
            gate.touch(&rules);
            (gate.pool.clone(), report)
        });
        reports.collect()
    }

    /// Returns the lease renewal to send to the leader now.
    pub(crate) fn renewal(&self) -> Renewal {
        let view = self.current();
        let now = self.now();
        let gates = self.all();
        let reports = gates.iter().map(|gate| gate.report(view, now));
        let pools = reports.map(|(pool, report, _)| (pool, report)).collect();
        self.with_session(|session, now| session.renewal(pools, now))
    }

    /// Removes the closed gates of unused pools.
    pub(crate) fn forget_closed(&self) {
        let mut gates = self.gates.write();
        let view = *self.view.read();
        let now = self.now();
        gates.retain(|_, gate| {
            // A gate with only one reference can be removed safely, because that reference is in
            // the locked map, where no other code can reach it.
            let rules = gate.rules.lock();
            let closed = rules.is_idle_and_closed(view, now) && Arc::strong_count(gate) == 1;
            if closed {
                let sequence = rules.report(view, now).sequence.0;
                self.floor.fetch_max(sequence, Ordering::AcqRel);
            }
            !closed
        });
    }

    fn all(&self) -> Vec<Arc<PermitGate>> {
        let gates = self.gates.read();
        gates.values().cloned().collect()
    }

    /// Returns a report for gateways on each pool in `changed`, or on all pools if it is `None`.
    /// Each report comes with the pool's number of admitted invocations.
    pub(crate) fn reports(
        &self,
        changed: Option<Vec<Arc<PermitGate>>>,
    ) -> Vec<(PoolKey, PoolReport, u64)> {
        let view = *self.view.read();
        let gates = changed.unwrap_or_else(|| self.all());
        let now = self.now();
        gates.iter().map(|gate| gate.report(view, now)).collect()
    }

    /// Whether any permit pool still admits invocations. If so, the worker can do useful work even
    /// without a leader.
    pub(crate) fn holds_grants(&self) -> bool {
        self.reports(None).iter().any(|(_, r, _)| r.ceiling > 0)
    }

    /// Whether no permit is in use.
    pub(crate) fn are_unused(&self) -> bool {
        self.reports(None).iter().all(|(_, r, _)| r.in_flight == 0)
    }
}
