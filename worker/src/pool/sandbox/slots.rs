//! The parts of a sandbox's life that differ if it has several slots (ADR 84). Its invocations time
//! out one by one, it has no phase after a response, and it is never frozen while idle. The rules
//! are in `crate::rules::slots`.

use std::sync::atomic::Ordering::Relaxed;

use hearth_proto::internal::v1::invoke_rejection::Reason;
use parking_lot::MutexGuard;

use super::{
    CompletionCause, CurrentInvocation, DeferredActions, FunctionFailure, RuntimeApiRejection,
    Sandbox, SandboxInner, step,
};
use crate::rules::sandbox::{Event, State};
use crate::rules::slots::{ABANDONED_US, BusyClock, STALL_US, SlotLimit, is_full};

/// The additional state of a sandbox with several slots.
#[derive(Debug)]
pub(super) struct SharedState {
    limit: SlotLimit,
    clock: BusyClock,
    /// The request ids of the invocations that timed out and have not responded, with the times at
    /// which the sandbox stops waiting. Each keeps its slot, but not its permit.
    abandoned: Vec<(String, u64)>,
    /// Whether the sandbox only completes the invocations that it has.
    is_closed: bool,
    /// The number of delivered events.
    deliveries: u64,
    /// The time of the last reading of the CPU use, and that use.
    cpu_reading_us: Option<[u64; 2]>,
}

/// The part of a shared sandbox that one invocation had.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SlotShare {
    /// The value of `Lambda-Runtime-Invocation-Id`.
    pub(super) invocation_id: u64,
    since_ns: u64,
    /// The invocation's part of the busy time. It is known once the invocation has ended.
    pub(crate) billed_ms: u64,
    /// The larger of the numbers of running invocations at its start and at its end.
    pub(crate) concurrency: u32,
}

fn count(length: usize) -> u32 {
    u32::try_from(length).unwrap_or(u32::MAX)
}

impl SharedState {
    pub(super) fn new(limit: SlotLimit) -> Self {
        Self {
            limit,
            clock: BusyClock::default(),
            abandoned: Vec::new(),
            is_closed: false,
            deliveries: 0,
            cpu_reading_us: None,
        }
    }
}

impl SandboxInner {
    /// Whether the sandbox has several slots, has completed its init phase and is not terminating.
    pub(super) fn is_sharing(&self) -> bool {
        self.shared.is_some() && matches!(self.state, State::Idle | State::Busy)
    }

    /// Returns the number of events that the runtime has.
    fn occupied(&self) -> u32 {
        let abandoned = self.shared.as_ref().map_or(0, |one| one.abandoned.len());
        count(self.requests.running.len() + abandoned)
    }

    /// Returns the time without the pauses for memory, which are not billed.
    fn unpaused_us(&self, now: u64) -> u64 {
        now.saturating_sub(self.pause.total_us(now))
    }

    /// Starts the share of an invocation that is about to run since `taken_us`.
    pub(super) fn begin_share(&mut self, taken_us: u64, now: u64) -> Option<SlotShare> {
        self.shared.as_ref()?;
        let at_us = self.unpaused_us(now).min(taken_us);
        let (shared, running) = (self.shared.as_mut()?, self.requests.running.len());
        shared.deliveries += 1;
        Some(SlotShare {
            invocation_id: shared.deliveries,
            since_ns: shared.clock.advance(at_us, running),
            billed_ms: 0,
            concurrency: count(running + 1),
        })
    }

    /// Removes a running invocation, and completes its share.
    pub(super) fn take_running(&mut self, index: usize, now: u64) -> CurrentInvocation {
        let (at_us, running) = (self.unpaused_us(now), self.requests.running.len());
        let mut current = self.requests.running.swap_remove(index);
        if let (Some(shared), Some(share)) = (&mut self.shared, &mut current.share) {
            shared.clock.advance(at_us, running);
            share.billed_ms = shared.clock.bill(share.since_ns);
            share.concurrency = share.concurrency.max(count(running));
        }
        current
    }

    /// Ends all running invocations with a failure of the sandbox.
    pub(super) fn fail_running(
        &mut self,
        failure: &FunctionFailure,
        now: u64,
    ) -> Vec<(CurrentInvocation, CompletionCause)> {
        let fail = |index| {
            let cause = CompletionCause::Fault(failure.clone());
            (index, cause)
        };
        let all = (0..self.requests.running.len()).rev().map(fail);
        all.map(|(index, cause)| (self.take_running(index, now), cause))
            .collect()
    }
}

impl Sandbox {
    /// Returns the number of invocations that the sandbox accepts now.
    pub(in crate::pool) fn slot_limit(&self) -> u32 {
        self.slot_limit.load(Relaxed)
    }

    /// Records the runtime's requests for events, and gives them the waiting invocations.
    pub(super) fn dispatch(&self, inner: &mut SandboxInner, now: u64, todo: &mut DeferredActions) {
        let demand = inner.occupied() + count(inner.requests.waiting.len());
        if let Some(shared) = &mut inner.shared {
            shared.limit.on_poll(demand);
        }
        while !inner.requests.waiting.is_empty()
            && let Some(invocation) = inner.requests.pending.pop_front()
        {
            // A late response must not answer a retry, and not all runtimes echo the invocation id.
            let id = &invocation.request_id;
            let mut abandoned = inner.shared.iter().flat_map(|one| &one.abandoned);
            if abandoned.any(|(other, _)| other == id) || inner.requests.position(id).is_some() {
                todo.refused.push((invocation, Reason::NoSandbox));
                self.close(inner, todo);
            } else {
                self.deliver(inner, invocation, now, now, todo);
            }
        }
        if let Some(first) = inner.requests.pending.front() {
            self.check_at(inner, first.received_us + STALL_US);
        }
        self.update_slots(inner, todo);
    }

    /// Accepts an invocation for which the pool has taken a slot.
    pub(super) fn enqueue(
        &self,
        inner: &mut SandboxInner,
        invocation: crate::pool::invocation::Invocation,
        todo: &mut DeferredActions,
    ) {
        if inner.shared.as_ref().is_some_and(|shared| shared.is_closed) {
            return todo.refused.push((invocation, Reason::NoSandbox));
        }
        inner.requests.pending.push_back(invocation);
        self.dispatch(inner, self.clock.monotonic_us(), todo);
    }

    /// Frees the slot of an invocation that has responded.
    pub(super) fn on_slot_response(&self, inner: &mut SandboxInner, todo: &mut DeferredActions) {
        todo.pool.free_slots += 1;
        if inner
            .shared
            .as_mut()
            .is_some_and(|one| one.limit.on_response())
        {
            Self::stall(inner, todo);
        }
        self.update_slots(inner, todo);
    }

    /// Returns the waiting invocations to the gateway, and accepts no more than the runtime has.
    fn stall(inner: &mut SandboxInner, todo: &mut DeferredActions) {
        let occupied = inner.occupied();
        if let Some(shared) = &mut inner.shared {
            shared.limit.on_stall(occupied);
        }
        let waiting = inner.requests.pending.drain(..);
        todo.refused
            .extend(waiting.map(|one| (one, Reason::NoSandbox)));
    }

    /// Retires the sandbox. The pool stops it when its running invocations have ended.
    pub(super) fn close(&self, inner: &mut SandboxInner, todo: &mut DeferredActions) {
        self.launched.is_outdated.store(true, Relaxed);
        if let Some(shared) = &mut inner.shared {
            shared.is_closed = true;
            todo.pool.free_slots += shared.abandoned.drain(..).len();
        }
        let waiting = inner.requests.pending.drain(..);
        todo.refused
            .extend(waiting.map(|one| (one, Reason::NoSandbox)));
    }

    /// Publishes the limit, and changes the state to Idle if no slot is occupied.
    fn update_slots(&self, inner: &mut SandboxInner, todo: &mut DeferredActions) {
        if inner.state == State::Busy && inner.occupied() == 0 {
            self.resume(inner);
            inner.state = step(step(State::Busy, Event::Response), Event::NextCalled);
        }
        if let Some(shared) = &inner.shared {
            let limit = shared.limit.current();
            if self.slot_limit.swap(limit, Relaxed) != limit {
                self.pool.expect_slots(shared.limit.expected());
                todo.pool.has_new_limit = true;
            }
        }
    }

    /// Fails the invocations that have reached their deadlines, and handles a runtime that does not
    /// ask for events or does not respond after a timeout.
    pub(super) fn expire_slots(
        &self,
        inner: &mut SandboxInner,
        now: u64,
        todo: &mut DeferredActions,
    ) {
        let mut timed_out = Vec::new();
        for index in (0..inner.requests.running.len()).rev() {
            if inner.requests.running[index].deadline_us <= now {
                let current = inner.take_running(index, now);
                // After a pause, the function did not have the time that its timeout promises.
                let cause = if inner.pause.total_us(now) > current.earlier_paused_us {
                    CompletionCause::Fault(FunctionFailure::MemoryPressure)
                } else {
                    CompletionCause::TimedOut
                };
                timed_out.push((current.invocation.request_id.clone(), now + ABANDONED_US));
                todo.ended.push((current, cause));
            }
        }

        let (has_timeouts, requests) = (!timed_out.is_empty(), &inner.requests);
        let active = count(requests.running.len() + requests.waiting.len());
        let first_waiting_us = requests.pending.front().map(|first| first.received_us);
        let Some(shared) = &mut inner.shared else {
            return;
        };
        shared.abandoned.append(&mut timed_out);
        let (limit, abandoned) = (shared.limit, count(shared.abandoned.len()));
        let replace_us = shared.abandoned.first().map(|(_, at_us)| *at_us);
        let must_close = shared.is_closed
            || replace_us.is_some_and(|at_us| at_us <= now)
            || (has_timeouts && limit.is_exhausted(abandoned, active));
        let occupied = inner.occupied();
        let stall_us = first_waiting_us.map(|at_us| at_us + limit.stall_us(occupied));
        let is_stalled = stall_us.is_some_and(|at_us| at_us <= now);
        if must_close || (is_stalled && occupied == 0) {
            self.close(inner, todo);
        } else if is_stalled {
            Self::stall(inner, todo);
        }

        let deadlines = inner.requests.running.iter().map(|one| one.deadline_us);
        let checks = deadlines.chain(replace_us).chain(stall_us);
        inner.times.deadline_us = checks.filter(|at_us| *at_us > now).min();
        self.update_slots(inner, todo);
    }

    /// Returns the rejection of a response that is for no running invocation. A late response frees
    /// its slot.
    pub(super) fn reject_response(
        &self,
        mut inner: MutexGuard<'_, SandboxInner>,
        request_id: &str,
    ) -> RuntimeApiRejection {
        let Some(shared) = &mut inner.shared else {
            return inner.unexpected_response_rejection(request_id);
        };
        let Some(index) = shared.abandoned.iter().position(|(id, _)| id == request_id) else {
            // A closed sandbox has forgotten its timeouts.
            return if shared.is_closed {
                RuntimeApiRejection::InvokeTimeout
            } else {
                RuntimeApiRejection::InvalidRequestId
            };
        };
        shared.abandoned.remove(index);
        let mut todo = DeferredActions::default();
        todo.pool.free_slots = 1;
        self.update_slots(&mut inner, &mut todo);
        drop(inner);
        self.perform(todo);
        RuntimeApiRejection::InvokeTimeout
    }

    /// Whether a running invocation has this request id, but another `Lambda-Runtime-Invocation-Id`.
    pub(crate) fn is_other_attempt(&self, request_id: &str, invocation_id: &[u8]) -> bool {
        let requests = &self.inner().requests;
        let share = requests
            .position(request_id)
            .and_then(|index| requests.running[index].share);
        share.is_some_and(|share| share.invocation_id.to_string().as_bytes() != invocation_id)
    }

    /// Adapts the limit to the use of CPU and memory. Called once a second. Another sandbox adds CPU
    /// time only if the worker `has_free_cpu`.
    pub(in crate::pool) fn adapt_slots(&self, has_free_cpu: bool) {
        let now = self.clock.monotonic_us();
        let mut inner = self.inner();
        if !inner.is_sharing() {
            return;
        }
        let occupied = inner.occupied();
        let control = self.launched.control.get().filter(|_| occupied > 0);
        let usage = control.and_then(|control| control.cpu_usage());
        let reading = usage.map(|usage| [now, usage.used_us]);
        let used_mib = inner
            .memory
            .as_ref()
            .and_then(|one| one.footprint().used_mib);
        let Some(shared) = &mut inner.shared else {
            return;
        };

        let before = std::mem::replace(&mut shared.cpu_reading_us, reading);
        let lacks_cpu = before.zip(reading).is_some_and(|([from, old], [to, new])| {
            let quota_us = (to - from) * u64::from(self.pool.cpu_millis()) / 1_000;
            has_free_cpu && is_full(new.saturating_sub(old), quota_us.max(1))
        });
        let lacks_memory = used_mib.is_some_and(|mib| is_full(mib, self.pool.memory_mib().into()));
        shared.limit.on_usage(lacks_cpu || lacks_memory, occupied);

        let mut todo = DeferredActions::default();
        self.update_slots(&mut inner, &mut todo);
        drop(inner);
        self.perform(todo);
    }
}
