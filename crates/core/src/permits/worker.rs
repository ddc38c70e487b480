//! The worker's side of the permit protocol: a session of acknowledged renewals and, per pool, a
//! gate (semaphore) that admits invocations. Each gate is independent plain data, meant to sit
//! behind its own lock, so that no lock is shared by all functions. The session is copied out
//! ([`SessionView`]) and passed to a gate with each call.
//!
//! Callers must read in this order: the session view first, then the clock, then the gate. A
//! slightly stale view only makes a gate stricter, as its `until` cannot be later than the true
//! one.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Grant, Renewal, RenewalReply, ShrinkRequest, ShrinkResponse};
use crate::ids::{GrantSequence, Incarnation, MonotonicMs, NodeId, PoolKey};
use crate::planted::{self, PlantedBug};

/// How long a worker waits for the leader to reissue a share from an expired session, in
/// milliseconds. The leader does that within two of its ticks, unless it has given the share to
/// another worker.
const REGRANT_WAIT_MS: u64 = 5_000;

/// A snapshot of the worker's session state, which is passed to the pool gates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionView {
    pub number: u64,
    /// The worker's incarnation.
    pub incarnation: Incarnation,
    /// When the session expires unless it is renewed.
    pub until: MonotonicMs,
    /// The time when a renewal of the session was first acknowledged. Before that the worker
    /// accepts nothing from reserved pools.
    pub acknowledged_at: Option<MonotonicMs>,
    /// Whether this worker incarnation is no longer a cluster member, because it was replaced or
    /// removed. If so, it never accepts an invocation again.
    pub superseded: bool,
}

impl SessionView {
    fn is_over(&self, now: MonotonicMs) -> bool {
        now >= self.until
    }
}

/// The worker's session with the leader, which lasts while its renewals are acknowledged. Session
/// numbers are never reused within an incarnation.
#[derive(Clone, Debug)]
pub struct WorkerSession {
    worker: NodeId,
    ttl_ms: u64,
    view: SessionView,
}

impl WorkerSession {
    /// Creates the first session of a registered incarnation. `ttl_ms` is the lease duration
    /// (TTL_w).
    pub fn new(worker: NodeId, incarnation: Incarnation, ttl_ms: u64, now: MonotonicMs) -> Self {
        let view = SessionView {
            number: 1,
            incarnation,
            until: now.plus(ttl_ms),
            acknowledged_at: None,
            superseded: false,
        };
        Self {
            worker,
            ttl_ms,
            view,
        }
    }

    /// Returns the current session, first ending the old one if it has expired. A session that was
    /// never acknowledged expires too, because otherwise a grant from it could still be in use
    /// after the leader has reclaimed the share.
    pub fn view(&mut self, now: MonotonicMs) -> SessionView {
        if self.view.is_over(now) {
            self.view.number += 1;
            self.view.until = now.plus(self.ttl_ms);
            self.view.acknowledged_at = None;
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
                self.view.acknowledged_at = self.view.acknowledged_at.or(Some(now));
            }
            // Ignore a late reply. Its session has expired, or it was meant for an earlier
            // incarnation, whose machine may have had a different clock.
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

/// A worker's report to the leader about its use of one pool.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolReport {
    /// Invocations that the worker may have in flight now.
    pub ceiling: u32,
    /// Invocations in flight.
    pub in_flight: u32,
    /// The sequence number of the newest grant that the worker knows of.
    pub sequence: GrantSequence,
}

/// A permit for one running invocation. The type is not `Clone`, so that a permit is released
/// exactly once, to the gate that issued it. The worker wraps it in a guard that releases it when
/// dropped.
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
    /// Whether the pool is a reserved pool. Its limit must be exact, so its gate closes (is fenced)
    /// when the worker's lease expires. The unreserved pool keeps working while controllers are
    /// unreachable.
    reserved: bool,
    ceiling: u32,
    in_flight: u32,
    sequence: GrantSequence,
    /// Whether `sequence` came from a message about this pool. Until then, `sequence` is the floor
    /// that the gate was created with, which only serves to reject older grants.
    is_known: bool,
    /// The number of the session in which the ceiling was granted.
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

    /// Lowers the ceiling immediately, and returns the share size that the leader may commit.
    /// Returns `None` if the request refers to a grant older than the current one. If it refers to
    /// a newer grant that has not arrived yet, that grant is marked as seen, so that it cannot
    /// raise the ceiling after the response.
    pub fn on_shrink(
        &mut self,
        shrink: &ShrinkRequest,
        worker: NodeId,
        session: SessionView,
        now: MonotonicMs,
    ) -> Option<ShrinkResponse> {
        let is_old = shrink.base < self.sequence;
        // A gate that was discarded and recreated responds even to an old request, because
        // otherwise the leader could never reclaim a share that this worker has dropped. This is
        // safe because the gate has no permits, and the response is committed only if its base is
        // still current.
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

    /// Closes the gate of a worker that is shutting down, and returns its last report. The caller
    /// must pass no grant to the gate afterwards, because the leader frees those too.
    pub fn close(&mut self) -> PoolReport {
        self.ceiling = 0;
        PoolReport {
            ceiling: 0,
            in_flight: self.in_flight,
            sequence: self.sequence,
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

    /// Whether the gate is fenced, so that its ceiling does not apply. A ceiling applies only while
    /// the session in which it was granted is live and acknowledged.
    fn is_fenced(&self, session: SessionView, now: MonotonicMs) -> bool {
        session.superseded
            || (self.reserved
                && !planted::is_planted(PlantedBug::NoSelfFence)
                && (session.acknowledged_at.is_none()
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

    /// Returns the deadline for starting an invocation whose permit was acquired in this session.
    /// An invocation that misses it must not start at all, because the leader assumes that all
    /// invocations have completed one function timeout after the session's end. Returns `None` if
    /// the pool's limit is not enforced exactly.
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
        // Report a ceiling of zero only if it is void for good, as after an expired session. A gate
        // that is fenced only until this session's first acknowledgement reports its real ceiling,
        // because that fence lifts by itself.
        let is_finished = session.superseded
            || (self.reserved && (self.session != session.number || session.is_over(now)));
        PoolReport {
            ceiling: if is_finished { 0 } else { self.ceiling },
            in_flight: self.in_flight,
            sequence: self.sequence,
        }
    }

    /// Returns the most recently granted ceiling. A ceiling from an earlier session admits no
    /// invocations, but is still returned until the leader has had time to reissue it.
    pub fn last_ceiling(&self, session: SessionView, now: MonotonicMs) -> u32 {
        if self.is_lost(session, now) {
            0
        } else {
            self.ceiling
        }
    }

    /// Whether the share went to other workers or its pool no longer exists. The worker assumes
    /// this if the share's session has expired and the leader has had time to reissue the share in
    /// the current session.
    fn is_lost(&self, session: SessionView, now: MonotonicMs) -> bool {
        let had_time = |at| now.since(at) >= REGRANT_WAIT_MS;
        self.reserved
            && self.session != session.number
            && session.acknowledged_at.is_some_and(had_time)
    }

    /// Whether the gate may be discarded, because no invocation is running and none can be
    /// admitted. The caller must then include the gate's sequence number in the floor for later
    /// gates.
    pub fn is_idle_and_closed(&self, session: SessionView, now: MonotonicMs) -> bool {
        self.in_flight == 0 && self.last_ceiling(session, now) == 0
    }
}

/// A worker's session and all its pool gates in one value, for single-threaded callers: the
/// simulation, tests, or a small worker.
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

    /// Does the same as [`PoolGate::close`] for all pools.
    pub fn close_all(&mut self) -> Vec<(PoolKey, PoolReport)> {
        let gates = self.gates.iter_mut();
        gates
            .map(|(pool, gate)| (pool.clone(), gate.close()))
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
mod tests {
    //! Tests of the worker's side of the permit protocol, rule by rule. Its behaviour on an
    //! unreliable network is tested in `tests/permits_simulation.rs`.

    use proptest::prelude::*;

    use super::*;
    use crate::permits::tests::pool;

    const TTL_MS: u64 = 1_000;
    const INCARNATION: Incarnation = Incarnation(5);

    fn ms(at: u64) -> MonotonicMs {
        MonotonicMs(at)
    }

    fn grant(name: &str, n: u32, sequence: u64, session: u64) -> Grant {
        Grant {
            pool: pool(name),
            n,
            sequence: GrantSequence(sequence),
            incarnation: INCARNATION,
            session,
        }
    }

    fn shrink(name: &str, n: u32, base: u64, session: u64) -> ShrinkRequest {
        ShrinkRequest {
            pool: pool(name),
            n,
            base: GrantSequence(base),
            incarnation: INCARNATION,
            session,
        }
    }

    fn renewed(session: u64, sent_at: u64) -> RenewalReply {
        RenewalReply::Renewed {
            session,
            sent_at: ms(sent_at),
        }
    }

    /// Returns a worker that registered and renewed at time 0. It holds 2 permits each of the pool
    /// `f` and of the unreserved pool, as of index 10.
    fn worker() -> WorkerPermits {
        let mut worker = WorkerPermits::new(NodeId(1), INCARNATION, TTL_MS, ms(0));
        worker.on_reply(&renewed(1, 0), ms(1));
        assert!(worker.on_grant(&grant("f", 2, 10, 1), ms(1)));
        assert!(worker.on_grant(&grant("", 2, 10, 1), ms(1)));
        worker
    }

    fn acquire(worker: &mut WorkerPermits, name: &str, at: u64) -> Option<Permit> {
        match worker.try_acquire(&pool(name), ms(at)) {
            AcquireResult::Permit(permit) => Some(permit),
            AcquireResult::NoPermit | AcquireResult::Fenced => None,
        }
    }

    #[test]
    fn accepts_up_to_the_ceiling_and_again_after_a_release() {
        let mut worker = worker();
        let first = acquire(&mut worker, "f", 2).unwrap();
        let _second = acquire(&mut worker, "f", 2).unwrap();
        assert_eq!(
            worker.try_acquire(&pool("f"), ms(2)),
            AcquireResult::NoPermit
        );
        assert_eq!(
            worker.try_acquire(&pool("unknown"), ms(2)),
            AcquireResult::NoPermit
        );
        worker.release(&pool("f"), first);
        assert!(acquire(&mut worker, "f", 2).is_some());
    }

    #[test]
    fn invocations_of_an_exact_pool_begin_before_the_session_ends() {
        let mut session = WorkerSession::new(NodeId(1), INCARNATION, TTL_MS, ms(0));
        session.on_reply(&renewed(1, 5), ms(6));
        let view = session.view(ms(6));
        for (name, before) in [("f", Some(ms(5 + TTL_MS))), ("", None)] {
            let gate = PoolGate::new(&pool(name), GrantSequence(0));
            assert_eq!(gate.start_deadline(view), before, "{name}");
        }
    }

    #[test]
    fn grant_is_taken_only_if_newer_of_this_incarnation_and_of_this_session() {
        let other_incarnation = Grant {
            incarnation: Incarnation(4),
            ..grant("f", 9, 11, 1)
        };
        for (message, taken) in [
            (grant("f", 9, 11, 1), true),
            (grant("f", 0, 11, 1), true),
            (grant("f", 9, 10, 1), false),
            (grant("f", 9, 9, 1), false),
            (grant("f", 9, 11, 2), false),
            (other_incarnation, false),
        ] {
            let mut worker = worker();
            assert_eq!(worker.on_grant(&message, ms(2)), taken, "{message:?}");
            let ceiling = worker.report(&pool("f"), ms(2)).ceiling;
            assert_eq!(ceiling, if taken { message.n } else { 2 });
        }
    }

    #[test]
    fn shrink_lowers_at_once_and_responds_with_what_runs() {
        let mut worker = worker();
        let permits = [acquire(&mut worker, "f", 2), acquire(&mut worker, "f", 2)];
        let response = worker.on_shrink(&shrink("f", 1, 10, 1), ms(3)).unwrap();
        assert_eq!((response.n, response.base), (2, GrantSequence(10)));
        for permit in permits.into_iter().flatten() {
            worker.release(&pool("f"), permit);
        }
        assert_eq!(worker.report(&pool("f"), ms(3)).ceiling, 1);
        let response = worker.on_shrink(&shrink("f", 1, 10, 1), ms(3)).unwrap();
        assert_eq!(response.n, 1);
    }

    #[test]
    fn a_shrink_applies_only_to_the_present_or_a_newer_grant() {
        let mut worker = worker();
        assert_eq!(worker.on_shrink(&shrink("f", 0, 9, 1), ms(2)), None);
        assert_eq!(worker.report(&pool("f"), ms(2)).ceiling, 2);
        assert!(worker.on_shrink(&shrink("f", 1, 12, 1), ms(2)).is_some());
        assert!(
            !worker.on_grant(&grant("f", 5, 12, 1), ms(2)),
            "the grant the shrink was about"
        );
        assert_eq!(worker.report(&pool("f"), ms(2)).ceiling, 1);
    }

    #[test]
    fn silence_closes_reserved_pools_and_not_the_unreserved_one() {
        let mut worker = worker();
        assert!(acquire(&mut worker, "f", TTL_MS - 1).is_some());
        assert_eq!(
            worker.try_acquire(&pool("f"), ms(TTL_MS)),
            AcquireResult::Fenced
        );
        assert!(acquire(&mut worker, "", 100 * TTL_MS).is_some());
        // A reply to the old session, or to the new one, does not bring the old ceiling back.
        let session = worker.renewal(ms(101_000)).session;
        worker.on_reply(&renewed(1, 101_000), ms(101_001));
        worker.on_reply(&renewed(session, 101_000), ms(101_001));
        assert_eq!(
            worker.try_acquire(&pool("f"), ms(101_002)),
            AcquireResult::Fenced
        );
        assert_eq!(worker.report(&pool("f"), ms(101_002)).ceiling, 0);
        assert!(
            !worker.on_grant(&grant("f", 2, 11, 1), ms(101_002)),
            "sent before the silence"
        );
        assert!(worker.on_grant(&grant("f", 2, 12, session), ms(101_002)));
        assert!(acquire(&mut worker, "f", 101_002).is_some());
    }

    #[test]
    fn time_counts_from_the_sending_of_the_renewal() {
        let mut worker = worker();
        worker.on_reply(&renewed(1, 500), ms(990));
        assert!(acquire(&mut worker, "f", 1_499).is_some());
        assert_eq!(
            worker.try_acquire(&pool("f"), ms(1_500)),
            AcquireResult::Fenced
        );
    }

    /// A reply can be delayed until the worker has started a new incarnation on another machine,
    /// whose clock may be days behind. The reply's timestamp must not extend the new lease by days.
    #[test]
    fn a_response_to_an_earlier_incarnation_does_not_make_a_lease_for_days() {
        let mut worker = worker();
        worker.on_reply(&renewed(1, 100 * TTL_MS), ms(500));
        assert_eq!(
            worker.try_acquire(&pool("f"), ms(TTL_MS)),
            AcquireResult::Fenced
        );
    }

    #[test]
    fn session_that_was_never_answered_ends_too_and_its_grants_with_it() {
        let mut worker = WorkerPermits::new(NodeId(1), INCARNATION, TTL_MS, ms(0));
        assert!(worker.on_grant(&grant("f", 2, 10, 1), ms(1)));
        assert_eq!(
            worker.try_acquire(&pool("f"), ms(2)),
            AcquireResult::Fenced,
            "not answered yet"
        );
        assert_eq!(worker.report(&pool("f"), ms(2)).ceiling, 2);
        assert_eq!(worker.renewal(ms(TTL_MS)).session, 2);
        worker.on_reply(&renewed(2, TTL_MS), ms(TTL_MS + 1));
        assert_eq!(
            worker.try_acquire(&pool("f"), ms(TTL_MS + 2)),
            AcquireResult::Fenced
        );
    }

    #[test]
    fn superseded_worker_accepts_nothing_ever() {
        let mut worker = worker();
        worker.on_reply(&RenewalReply::Superseded, ms(2));
        for name in ["f", "", "unknown"] {
            assert_eq!(
                worker.try_acquire(&pool(name), ms(3)),
                AcquireResult::Fenced,
                "{name:?}"
            );
        }
        assert!(!worker.on_grant(&grant("f", 5, 50, 1), ms(3)));
    }

    #[test]
    fn gate_made_again_does_not_take_an_old_grant_for_a_new_one() {
        let mut worker = worker();
        assert!(worker.on_grant(&grant("f", 0, 11, 1), ms(2)));
        worker.forget_closed(ms(2));
        assert!(!worker.on_grant(&grant("f", 2, 10, 1), ms(3)));
        assert!(worker.on_grant(&grant("f", 2, 12, 1), ms(3)));
    }

    /// A worker discards gates that are closed and idle, but the leader must still be able to
    /// reclaim the share that it has recorded for them. The simulation found a bug here: the shrink
    /// request was older than the recreated gate's floor, and never got a response.
    #[test]
    fn a_share_of_which_the_gate_was_forgotten_can_be_taken_back() {
        let mut worker = worker();
        let permit = acquire(&mut worker, "f", 2).unwrap();
        assert_eq!(
            worker.on_shrink(&shrink("f", 0, 10, 1), ms(3)).unwrap().n,
            1
        );
        worker.release(&pool("f"), permit);
        assert!(worker.on_grant(&grant("g", 1, 20, 1), ms(4)));
        assert_eq!(
            worker.on_shrink(&shrink("g", 0, 20, 1), ms(4)).unwrap().n,
            0
        );
        worker.forget_closed(ms(4));
        for _ in 0..2 {
            let response = worker.on_shrink(&shrink("f", 0, 10, 1), ms(5)).unwrap();
            assert_eq!((response.n, response.base), (0, GrantSequence(10)));
        }
        assert!(
            !worker.on_grant(&grant("f", 2, 10, 1), ms(6)),
            "an old grant"
        );
        assert!(worker.on_grant(&grant("f", 2, 21, 1), ms(7)));
        assert!(worker.on_shrink(&shrink("f", 0, 10, 1), ms(8)).is_none());
    }

    /// If a pool is deleted while a worker is partitioned, the leader reclaims the share and never
    /// mentions the pool again. The worker must then discard its gate by itself.
    #[test]
    fn a_share_that_is_not_given_again_after_a_silence_is_forgotten() {
        let mut worker = worker();
        let permit = acquire(&mut worker, "f", 2).unwrap();
        let (back, late) = (10_000, 10_001 + REGRANT_WAIT_MS);
        for at in (back..late).step_by(500) {
            worker.on_reply(&renewed(2, at), ms(at + 1));
        }
        let known = |worker: &mut WorkerPermits, at| {
            worker.forget_closed(ms(at));
            worker.renewal(ms(at)).pools.len()
        };
        assert_eq!(known(&mut worker, late), 2, "one still runs");
        worker.release(&pool("f"), permit);
        assert_eq!(known(&mut worker, late - 1), 2, "it may be given again");
        assert_eq!(known(&mut worker, late), 1, "the unreserved one lasts");
        assert!(
            !worker.on_grant(&grant("f", 2, 10, 2), ms(late)),
            "an old grant"
        );
        assert!(worker.on_grant(&grant("f", 2, 11, 2), ms(late)));
    }

    #[test]
    fn a_share_of_an_ended_session_counts_until_its_next_grant() {
        let mut session = WorkerSession::new(NodeId(1), INCARNATION, TTL_MS, ms(0));
        let mut gate = PoolGate::new(&pool("f"), GrantSequence(0));
        assert!(gate.on_grant(&grant("f", 4, 10, 1), session.view(ms(0)), ms(0)));
        let cut_off = session.view(ms(60_000));
        assert_eq!(gate.last_ceiling(cut_off, ms(60_000)), 4);
        session.on_reply(&renewed(2, 60_000), ms(60_001));
        let back = session.view(ms(60_001));
        assert_eq!(gate.last_ceiling(back, ms(60_000 + REGRANT_WAIT_MS)), 4);
        assert_eq!(gate.last_ceiling(back, ms(60_001 + REGRANT_WAIT_MS)), 0);
        assert!(gate.on_grant(&grant("f", 3, 11, 2), back, ms(60_002)));
        assert_eq!(gate.last_ceiling(back, ms(60_001 + REGRANT_WAIT_MS)), 3);
    }

    #[test]
    fn an_ending_worker_returns_unused_permits_and_admits_nothing() {
        let view = WorkerSession::new(NodeId(1), INCARNATION, TTL_MS, ms(0)).view(ms(0));
        let mut gate = PoolGate::new(&pool(""), GrantSequence(0));
        assert!(gate.on_grant(&grant("", 2, 10, 1), view, ms(0)));
        let AcquireResult::Permit(permit) = gate.try_acquire(view, ms(1)) else {
            panic!("there are two");
        };
        assert_eq!(gate.close().in_flight, 1);
        gate.release(permit);
        assert_eq!(gate.try_acquire(view, ms(2)), AcquireResult::NoPermit);
        assert!(
            !gate.on_grant(&grant("", 2, 10, 1), view, ms(2)),
            "repeated"
        );
        assert_eq!(gate.close().in_flight, 0);
    }

    proptest! {
        /// Invariant I3: however the grants of one session are repeated and reordered, the worker
        /// ends up with the newest grant.
        #[test]
        fn newest_grant_wins_in_any_order(
            sent in prop::collection::vec((0_u32..9, 11_u64..40), 1..20).prop_shuffle(),
        ) {
            let mut worker = worker();
            // Derive the share size from the sequence number, because grants with the same sequence
            // number always have the same size.
            let value = |sequence: u64| u32::try_from(sequence % 7).unwrap();
            for (_, sequence) in sent.iter().chain(&sent) {
                worker.on_grant(&grant("f", value(*sequence), *sequence, 1), ms(2));
            }
            let newest = sent.iter().map(|(_, s)| *s).max().unwrap();
            prop_assert_eq!(worker.report(&pool("f"), ms(2)).ceiling, value(newest));
        }
    }
}
