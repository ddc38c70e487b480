//! The ways in which a sandbox terminates: on a deadline, by exiting, on a failed start, or by
//! being stopped.

use std::sync::Arc;

use hearth_core::ids::MonotonicMs;
use hearth_proto::internal::v1::invoke_rejection;

use super::extensions::take_post;
use super::{
    CompletionCause, DeferredActions, FunctionFailure, PoolUpdates, Sandbox, SandboxInner, mib,
};
use crate::rules::extensions::shutdown::ShutdownReason;
use crate::rules::report::EndStatus;
use crate::rules::sandbox::{Event, State, TransitionAction as Step};
use crate::runtimes::Pack;
use crate::sandbox::driver::{ExitReport, ExitStatus};
use crate::snapshots::BuildError;

impl Sandbox {
    /// Sets the time after which the sandbox starts no more invocations, because its credentials
    /// expire.
    pub(crate) fn retire_at(&self, at: MonotonicMs) {
        // Harmless: A sandbox is launched only once, so the value is not set yet.
        let _ = self.launched.retires_at.set(at);
    }

    /// Sets the runtime pack of the sandbox. Some time after the pack was replaced, the sandbox
    /// starts no more invocations.
    pub(crate) fn set_pack(&self, pack: &Arc<Pack>) {
        // Harmless: A sandbox is launched only once, so the value is not set yet.
        let _ = self.launched.pack.set(Arc::clone(pack));
    }

    /// Whether the sandbox was created with another isolation than its version has now.
    pub(crate) fn has_other_isolation(&self, runnable: &crate::catalog::RunnableVersion) -> bool {
        let own = self.launched.settings.get();
        own.is_some_and(|own| runnable.sandbox.as_ref() != Ok(own))
    }

    /// Whether the sandbox must start no more invocations.
    pub(crate) fn is_retired(&self, now: MonotonicMs) -> bool {
        let pack = self.launched.pack.get();
        self.launched.retires_at.get().is_some_and(|at| *at <= now)
            || self
                .launched
                .is_outdated
                .load(std::sync::atomic::Ordering::Relaxed)
            || pack.is_some_and(|pack| pack.should_retire(self.id, now))
    }

    /// Returns the time of the next deadline, at which the sandbox's task checks again.
    pub(crate) fn arm(&self) -> Option<u64> {
        let mut inner = self.inner();
        let shutdown_us = inner.ext.as_ref().and_then(|ext| ext.shutdown_at_us());
        let check_us = inner.finishing.check_us;
        let times = [
            inner.times.deadline_us,
            shutdown_us,
            inner.times.boost_until_us,
            check_us,
        ];
        inner.times.armed_us = times.into_iter().flatten().min();
        inner.times.armed_us
    }

    /// Handles a deadline.
    pub(crate) fn on_alarm(&self) {
        let now = self.clock.monotonic_us();
        let mut todo = DeferredActions::default();
        let mut inner = self.inner();
        if inner.ext.is_some() {
            self.shut_down_if_due(&mut inner, now);
        }
        let is_due = |at_us: &mut u64| *at_us <= now;
        todo.quota = inner.times.boost_until_us.take_if(is_due).is_some();
        let is_waited_for = inner.state == State::Finishing && !inner.requests.pending.is_empty();
        if inner.finishing.on_alarm(is_waited_for, now)
            && let Some(mut invocation) = inner.requests.pending.pop_front()
        {
            // The runtime is still working. It counts as busy until it requests its next event.
            inner.requests.at_work = invocation.permit.take();
            todo.refused
                .push((invocation, invoke_rejection::Reason::NoSandbox));
        }
        if inner.times.deadline_us.take_if(is_due).is_none() {
            drop(inner);
            return self.perform(todo);
        }
        if inner.is_sharing() {
            self.expire_slots(&mut inner, now, &mut todo);
            drop(inner);
            return self.perform(todo);
        }
        // Harmless: The sandbox has left the phase that the deadline was for.
        let Ok(transition) = inner.state.on(Event::Deadline) else {
            drop(inner);
            return self.perform(todo);
        };
        inner.state = transition.next;
        // After a pause, the function did not have the time that its timeout promises.
        let was_paused = inner.pause.current_us(now) > 0;
        let pressure = was_paused.then_some(FunctionFailure::MemoryPressure);
        if was_paused {
            self.on_memory_failure(&mut inner);
        }
        match transition.outcome {
            Step::InitTimedOut => {
                let failure = pressure.unwrap_or(FunctionFailure::InitTimedOut);
                todo = Self::init_failed(&mut inner, failure, now, self);
                todo.kill = Some(ShutdownReason::Timeout);
            }
            Step::ResponseTimedOut => {
                todo.kill = Some(ShutdownReason::Timeout);
                let cause = pressure.map_or(CompletionCause::TimedOut, CompletionCause::Fault);
                todo.ended
                    .extend(inner.requests.running.pop().map(|one| (one, cause)));
            }
            Step::KillForReset => {
                todo.kill = Some(ShutdownReason::Timeout);
                todo.lost = inner.take_undelivered();
                todo.over = take_post(&mut inner, EndStatus::Timeout);
                todo.permit = inner.requests.at_work.take();
            }
            // The runtime posted its init error and did not exit.
            _ => todo.kill = (inner.state == State::InitFailed).then_some(ShutdownReason::Failure),
        }
        drop(inner);
        self.perform(todo);
        // Its memory already counts as free, so it gets no shutdown phase.
        if was_paused && let Some(control) = self.launched.control.get() {
            control.kill();
        }
    }

    /// Records that every process has exited. If the init phase failed, only the pool refers to the
    /// sandbox after this call.
    pub(crate) fn on_exited(&self, report: ExitReport) {
        let now = self.clock.monotonic_us();
        let mut inner = self.inner();
        inner.memory = None;
        if let Some(bytes) = report.memory_peak_bytes {
            inner.peak.mib = inner.peak.mib.max(mib(bytes));
        }
        let todo = self.on_runtime_exited(&mut inner, report.status, now);
        inner.snap_start.finish_template(Err(BuildError::Busy));
        drop(inner);
        self.perform(todo);
        self.release_tmp(false);
        self.log.flush();
    }

    /// Records that the runtime has exited. The other processes have exited too, or will soon.
    pub(super) fn on_runtime_exited(
        &self,
        inner: &mut SandboxInner,
        status: ExitStatus,
        now: u64,
    ) -> DeferredActions {
        let mut todo = DeferredActions::default();
        inner.start_slot = None;
        inner.requests.waiting.clear();
        if inner.has_failed && inner.state != State::Stopping {
            // A sandbox with a failed init phase is not removed yet, because the pool keeps it for
            // one invocation, which runs the phase again.
            return todo;
        }
        todo.pool.failed_idle = self.is_provisioned && inner.state == State::Idle;
        let outcome = match inner.state.on(Event::Exited) {
            Ok(transition) => {
                inner.state = transition.next;
                transition.outcome
            }
            // Harmless: A sandbox that exits in any other state is only removed.
            Err(_) => Step::Remove,
        };
        match outcome {
            Step::KeepInitError => {
                todo = Self::init_failed(inner, FunctionFailure::Exited(status), now, self);
            }
            Step::ResponseExited => {
                todo.ended = inner.fail_running(&FunctionFailure::Exited(status), now);
                todo.pool.remove = true;
            }
            _ => todo.pool.remove = true,
        }
        if todo.pool.remove {
            inner.state = State::Removed;
            todo.lost = inner.take_undelivered();
            todo.over = take_post(inner, FunctionFailure::Exited(status).end_status());
            todo.permit = inner.requests.at_work.take();
        }
        todo
    }

    /// Records that the sandbox could not be created because of a platform failure.
    pub(crate) fn on_start_failed(&self) {
        let report = ExitReport {
            status: ExitStatus::Signaled(libc::SIGKILL),
            memory_peak_bytes: None,
        };
        self.on_exited(report);
    }

    /// Stops the sandbox because it was evicted, its version was deleted, or the worker stops. Its
    /// running invocations get a response.
    pub(crate) fn stop(&self) {
        self.stop_with(FunctionFailure::Stopped);
    }

    pub(super) fn stop_with(&self, failure: FunctionFailure) {
        let mut inner = self.inner();
        let reason = if inner.state == State::InitFailed {
            ShutdownReason::Failure
        } else {
            ShutdownReason::Spindown
        };
        let mut todo = DeferredActions {
            kill: Some(reason),
            pool: PoolUpdates {
                remove: true,
                ..PoolUpdates::default()
            },
            ..DeferredActions::default()
        };
        // Harmless: A state that rejects `Kill` needs no change.
        if let Ok(transition) = inner.state.on(Event::Kill) {
            inner.state = transition.next;
        }
        todo.lost = inner.take_undelivered();
        todo.over = take_post(&mut inner, failure.end_status());
        todo.ended = inner.fail_running(&failure, self.clock.monotonic_us());
        todo.permit = inner.requests.at_work.take();
        if let Some(charge) = &mut inner.memory {
            charge.on_stopped();
        }
        drop(inner);
        self.perform(todo);
    }

    /// Whether the launch must stop.
    pub(crate) fn is_stopping(&self) -> bool {
        matches!(self.inner().state, State::Stopping | State::Removed)
    }
}
