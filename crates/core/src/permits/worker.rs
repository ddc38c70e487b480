//! The worker's side: a session of acknowledged renewals and, per pool, a gate that admits
//! invocations. Each gate is independent plain data, meant to sit behind its own lock, so no lock
//! is shared by all functions. The session is copied out ([`SessionView`]) and passed to a gate
//! with each call.
//!
//! Callers must read in this order: the session view first, then the clock, then the gate. A
//! slightly stale view only makes a gate stricter, as its `until` cannot be later than the true
//! one.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Grant, Renewal, RenewalReply, ShrinkRequest, ShrinkResponse};
use crate::ids::{GrantSequence, Incarnation, MonotonicMs, NodeId, PoolKey};
use crate::planted::{self, PlantedBug};

/// The time that a worker waits for a share from an expired session. The leader reissues the share
/// within two of its ticks, unless another worker has it. Milliseconds.
const GIVEN_AGAIN_MS: u64 = 5_000;

/// A copy of the session's data that gates need.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionView {
    /// The session's number.
    pub number: u64,
    /// The worker's incarnation.
    pub incarnation: Incarnation,
    /// When the session expires unless it is renewed.
    pub until: MonotonicMs,
    /// The time when a renewal of the session was first acknowledged. Before that the worker
    /// accepts nothing from reserved pools.
    pub answered_at: Option<MonotonicMs>,
    /// Whether another incarnation of this worker, or none, is a member of the cluster. Then the
    /// worker accepts nothing ever again.
    pub superseded: bool,
}

impl SessionView {
    fn is_over(&self, now: MonotonicMs) -> bool {
        now >= self.until
    }
}

/// The worker's side of its renewals. Session numbers are never reused within an incarnation.
#[derive(Clone, Debug)]
pub struct WorkerSession {
    worker: NodeId,
    ttl_ms: u64,
    view: SessionView,
}

impl WorkerSession {
    /// Creates the first session of a registered incarnation. `ttl_ms` is TTL_w.
    pub fn new(worker: NodeId, incarnation: Incarnation, ttl_ms: u64, now: MonotonicMs) -> Self {
        let view = SessionView {
            number: 1,
            incarnation,
            until: now.plus(ttl_ms),
            answered_at: None,
            superseded: false,
        };
        Self {
            worker,
            ttl_ms,
            view,
        }
    }

    /// Returns the current session, first ending the old one if it has expired. A session that was
    /// never acknowledged expires too. Otherwise a grant issued in it could last longer than the
    /// leader waits.
    pub fn view(&mut self, now: MonotonicMs) -> SessionView {
        if self.view.is_over(now) {
            self.view.number += 1;
            self.view.until = now.plus(self.ttl_ms);
            self.view.answered_at = None;
        }
        self.view
    }

    /// Handles the reply to a renewal. A reply for an expired session is ignored.
    pub fn on_reply(&mut self, reply: &RenewalReply, now: MonotonicMs) {
        let current = self.view(now).number;
        match reply {
            RenewalReply::Renewed { session, sent_at }
                if *session == current && *sent_at <= now =>
            {
                let until = sent_at.plus(self.ttl_ms);
                self.view.until = self.view.until.max(until);
                self.view.answered_at = self.view.answered_at.or(Some(now));
            }
            // A late reply: its session has expired, or belonged to an earlier incarnation on a
            // machine with another clock.
            RenewalReply::Renewed { .. } => {}
            RenewalReply::Superseded => self.view.superseded = true,
        }
    }

    /// Returns the renewal to send now.
    pub fn renewal(&mut self, pools: Vec<(PoolKey, PoolReport)>, now: MonotonicMs) -> Renewal {
        let view = self.view(now);
        Renewal {
            worker: self.worker,
            incarnation: view.incarnation,
            session: view.number,
            sent_at: now,
            pools,
        }
    }
}

/// The report of one pool on a worker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolReport {
    /// Invocations that the worker may have in flight now.
    pub ceiling: u32,
    /// Invocations in flight.
    pub in_flight: u32,
    /// The newest grant that the worker knows of.
    pub sequence: GrantSequence,
}

/// One unit of a pool in use. The type is not `Clone`: a permit is released exactly once, to its
/// own gate. The worker wraps it in a value that does so when dropped.
#[derive(Debug, PartialEq, Eq)]
#[must_use = "a permit that is not given back is lost until the worker restarts"]
pub struct Permit(());

/// The result of trying to acquire a permit from a gate.
#[derive(Debug, PartialEq, Eq)]
pub enum AcquireResult {
    /// The invocation may proceed.
    Permit(Permit),
    /// The ceiling is reached; another worker may have room.
    NoPermit,
    /// The worker is cut off from the controllers (reserved pools) or superseded (all pools).
    Fenced,
}

/// A worker's semaphore for one pool.
#[derive(Clone, Debug)]
pub struct PoolGate {
    /// Whether the pool is reserved. A reserved pool is exact, so it is fenced. The unreserved pool
    /// keeps working while controllers are unreachable.
    reserved: bool,
    ceiling: u32,
    in_flight: u32,
    sequence: GrantSequence,
    /// Whether `sequence` belongs to this pool. Before that, `sequence` is the floor, which only
    /// says that nothing older is accepted.
    is_known: bool,
    /// The session in which the ceiling was given.
    session: u64,
}

impl PoolGate {
    /// Creates a gate that admits nothing yet. `floor` is the highest [`PoolReport::sequence`] of
    /// any gate that this worker incarnation has discarded (zero if none). Without it, an old grant
    /// duplicated by the network would look new to a recreated gate.
    pub fn new(pool: &PoolKey, floor: GrantSequence) -> Self {
        Self {
            reserved: pool.function.is_some(),
            ceiling: 0,
            in_flight: 0,
            sequence: floor,
            is_known: false,
            session: 0,
        }
    }

    /// Accepts a grant if it is new and belongs to this incarnation and session. Returns whether it
    /// was accepted.
    pub fn on_grant(&mut self, grant: &Grant, session: SessionView, now: MonotonicMs) -> bool {
        if !Self::is_current(grant.incarnation, grant.session, session, now)
            || (grant.sequence <= self.sequence
                && !planted::is_planted(PlantedBug::StaleGrantAccepted))
        {
            return false;
        }
        self.ceiling = grant.n;
        self.sequence = grant.sequence;
        self.is_known = true;
        self.session = session.number;
        true
    }

    /// Lowers the ceiling immediately and returns the number that the leader may commit. Returns
    /// `None` if the request refers to a grant older than the current one. A base newer than the
    /// current grant counts as seen, so that grant, which is still in flight, cannot raise the
    /// ceiling after the response.
    pub fn on_shrink(
        &mut self,
        shrink: &ShrinkRequest,
        worker: NodeId,
        session: SessionView,
        now: MonotonicMs,
    ) -> Option<ShrinkResponse> {
        let is_old = shrink.base < self.sequence;
        // A gate that was discarded and recreated has nothing to lower, whatever the request. The
        // response is committed only if the base is still current. Without this, the leader could
        // never reclaim a share that this worker has dropped.
        if !Self::is_current(shrink.incarnation, shrink.session, session, now)
            || (is_old && self.is_known)
        {
            return None;
        }
        self.ceiling = self.ceiling.min(shrink.n);
        if !is_old {
            self.sequence = shrink.base;
            self.is_known = true;
        }
        Some(ShrinkResponse {
            worker,
            pool: shrink.pool.clone(),
            n: if planted::is_planted(PlantedBug::ShrinkBelowInFlight) {
                shrink.n
            } else {
                shrink.n.max(self.in_flight)
            },
            base: shrink.base,
        })
    }

    /// Closes the gate of a worker that is shutting down. Returns an unsolicited response that the
    /// leader may commit. The gate stays closed in any session: nothing older than the current
    /// grant can open it again, and the base of a newer one is no longer current.
    pub fn give_back(&mut self, pool: &PoolKey, worker: NodeId) -> ShrinkResponse {
        self.ceiling = 0;
        ShrinkResponse {
            worker,
            pool: pool.clone(),
            n: self.in_flight,
            base: self.sequence,
        }
    }

    fn is_current(
        incarnation: Incarnation,
        number: u64,
        session: SessionView,
        now: MonotonicMs,
    ) -> bool {
        !session.superseded
            && (incarnation == session.incarnation
                || planted::is_planted(PlantedBug::IncarnationIgnored))
            && (number == session.number && !session.is_over(now)
                || planted::is_planted(PlantedBug::SessionIgnored))
    }

    /// Whether the ceiling is void. It is valid while the session in which it was granted is live
    /// and acknowledged.
    fn is_fenced(&self, session: SessionView, now: MonotonicMs) -> bool {
        session.superseded
            || (self.reserved
                && !planted::is_planted(PlantedBug::NoSelfFence)
                && (session.answered_at.is_none()
                    || session.is_over(now)
                    || self.session != session.number))
    }

    /// Takes one permit, if there is one. The call never waits and sends no request.
    pub fn try_acquire(&mut self, session: SessionView, now: MonotonicMs) -> AcquireResult {
        if self.is_fenced(session, now) {
            AcquireResult::Fenced
        } else if self.in_flight < self.ceiling {
            self.in_flight += 1;
            AcquireResult::Permit(Permit(()))
        } else {
            AcquireResult::NoPermit
        }
    }

    /// Returns the time before which an invocation with a permit of this session must start. A
    /// later one does not start at all. The leader expects the invocation to have completed when
    /// the function's timeout has passed after the session's end. `None` where the pool is not
    /// exact.
    pub fn start_deadline(&self, session: SessionView) -> Option<MonotonicMs> {
        (self.reserved && !planted::is_planted(PlantedBug::NoSelfFence)).then_some(session.until)
    }

    /// Releases a permit.
    pub fn release(&mut self, permit: Permit) {
        let Permit(()) = permit;
        self.in_flight = self
            .in_flight
            .checked_sub(1)
            .expect("a permit exists only while it is counted in flight");
    }

    /// Returns the pool's report for the renewal.
    pub fn report(&self, session: SessionView, now: MonotonicMs) -> PoolReport {
        // A ceiling from an expired session is permanently void. A fence may also just be waiting
        // for this session's first acknowledgement. That fence is not reported, since it lifts by
        // itself.
        let is_ended = session.superseded
            || (self.reserved && (self.session != session.number || session.is_over(now)));
        PoolReport {
            ceiling: if is_ended { 0 } else { self.ceiling },
            in_flight: self.in_flight,
            sequence: self.sequence,
        }
    }

    /// Returns the ceiling as it was last granted. A ceiling from an earlier session admits
    /// nothing. It counts here until the time when the leader would have reissued it.
    pub fn last_ceiling(&self, session: SessionView, now: MonotonicMs) -> u32 {
        if self.is_lost(session, now) {
            0
        } else {
            self.ceiling
        }
    }

    /// Whether the share went to other workers or its pool no longer exists. This is so when the
    /// session of the share has expired, and the leader has had time to reissue it in the current
    /// one.
    fn is_lost(&self, session: SessionView, now: MonotonicMs) -> bool {
        let had_time = |at| now.since(at) >= GIVEN_AGAIN_MS;
        self.reserved && self.session != session.number && session.answered_at.is_some_and(had_time)
    }

    /// Whether the gate may be discarded: nothing runs and nothing may run. The gate's sequence
    /// then goes into the floor of later gates.
    pub fn is_idle_and_closed(&self, session: SessionView, now: MonotonicMs) -> bool {
        self.in_flight == 0 && self.last_ceiling(session, now) == 0
    }
}

/// Session and gates together, for an owner with one thread (the simulation, tests, a small
/// worker).
#[derive(Clone, Debug)]
pub struct WorkerPermits {
    session: WorkerSession,
    gates: BTreeMap<PoolKey, PoolGate>,
    floor: GrantSequence,
}

impl WorkerPermits {
    /// Creates a worker without grants.
    pub fn new(worker: NodeId, incarnation: Incarnation, ttl_ms: u64, now: MonotonicMs) -> Self {
        Self {
            session: WorkerSession::new(worker, incarnation, ttl_ms, now),
            gates: BTreeMap::new(),
            floor: GrantSequence(0),
        }
    }

    /// See [`PoolGate::on_grant`].
    pub fn on_grant(&mut self, grant: &Grant, now: MonotonicMs) -> bool {
        let session = self.session.view(now);
        self.gate(&grant.pool).on_grant(grant, session, now)
    }

    /// See [`PoolGate::on_shrink`].
    pub fn on_shrink(
        &mut self,
        shrink: &ShrinkRequest,
        now: MonotonicMs,
    ) -> Option<ShrinkResponse> {
        let session = self.session.view(now);
        let worker = self.session.worker;
        self.gate(&shrink.pool)
            .on_shrink(shrink, worker, session, now)
    }

    /// See [`PoolGate::try_acquire`].
    pub fn try_acquire(&mut self, pool: &PoolKey, now: MonotonicMs) -> AcquireResult {
        let session = self.session.view(now);
        match self.gates.get_mut(pool) {
            Some(gate) => gate.try_acquire(session, now),
            None if session.superseded => AcquireResult::Fenced,
            None => AcquireResult::NoPermit,
        }
    }

    /// See [`PoolGate::release`].
    pub fn release(&mut self, pool: &PoolKey, permit: Permit) {
        self.gate(pool).release(permit);
    }

    /// See [`WorkerSession::on_reply`].
    pub fn on_reply(&mut self, reply: &RenewalReply, now: MonotonicMs) {
        self.session.on_reply(reply, now);
    }

    /// Returns the renewal to send now.
    pub fn renewal(&mut self, now: MonotonicMs) -> Renewal {
        let session = self.session.view(now);
        let pools = self
            .gates
            .iter()
            .map(|(key, gate)| (key.clone(), gate.report(session, now)));
        let pools = pools.collect();
        self.session.renewal(pools, now)
    }

    /// Returns the report of a pool.
    pub fn report(&mut self, pool: &PoolKey, now: MonotonicMs) -> PoolReport {
        let session = self.session.view(now);
        self.gates
            .get(pool)
            .map(|gate| gate.report(session, now))
            .unwrap_or_default()
    }

    /// Does the same as [`PoolGate::give_back`] for all pools.
    pub fn give_back(&mut self) -> Vec<ShrinkResponse> {
        let worker = self.session.worker;
        let gates = self.gates.iter_mut();
        gates
            .map(|(pool, gate)| gate.give_back(pool, worker))
            .collect()
    }

    /// Discards gates of pools that are no longer needed here (deleted functions).
    pub fn forget_closed(&mut self, now: MonotonicMs) {
        let session = self.session.view;
        let floor = &mut self.floor;
        self.gates.retain(|_, gate| {
            let closed = gate.is_idle_and_closed(session, now);
            if closed {
                *floor = (*floor).max(gate.sequence);
            }
            !closed
        });
    }

    fn gate(&mut self, pool: &PoolKey) -> &mut PoolGate {
        let floor = self.floor;
        self.gates
            .entry(pool.clone())
            .or_insert_with(|| PoolGate::new(pool, floor))
    }
}

#[cfg(test)]
#[path = "worker_tests.rs"]
mod tests;
