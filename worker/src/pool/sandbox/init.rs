//! Init phase failures, and how their error reaches an invocation.

use hearth_core::limits::PROVISIONED_INIT_TIMEOUT_MS;

use super::{
    CompletionCause, CurrentInvocation, DeferredActions, FunctionFailure, INIT_ERROR_GRACE_US,
    RuntimeApiRejection, Sandbox, SandboxInner,
};
use crate::logs::sink::LinePosition;
use crate::rules::extensions::shutdown::ShutdownReason;
use crate::rules::report::{
    EndStatus, InitPhase, InitializationType, init_report_line, template_report_line,
};
use crate::rules::sandbox::{Event, TransitionAction as Step};
use crate::rules::telemetry::event::{InitInfo, Record};
use crate::rules::telemetry::runtime::RuntimeVersion;

impl Sandbox {
    /// Whether an invocation is already assigned to the sandbox and waits for it to start.
    pub(in crate::pool) fn is_taken(&self) -> bool {
        !self.inner().requests.pending.is_empty()
    }

    pub(crate) fn initialization(&self) -> InitializationType {
        if self.is_shared() {
            InitializationType::ManagedInstances
        } else if self.pool.has_snap_start() {
            InitializationType::SnapStart
        } else if self.is_provisioned {
            InitializationType::ProvisionedConcurrency
        } else {
            InitializationType::OnDemand
        }
    }

    /// Returns the time limit of the init phase. A restore phase has the usual one.
    pub(crate) fn init_timeout_us(&self, usual_us: u64) -> u64 {
        let timeout_us = self.pool.timeout_us();
        // The wait for a web function's server ends earlier, with a better error.
        let web_s = self.launched.web.get().map(|web| 3 * web.start_timeout_s);
        let usual_us = usual_us.max(u64::from(web_s.unwrap_or(0)) * 1_000_000);
        let is_long = self.initialization() != InitializationType::OnDemand && !self.is_restoring();
        init_limit_us(self.is_taken(), is_long, timeout_us, usual_us)
    }

    /// Handles `POST /init/error`, or a program that cannot be executed.
    pub(crate) fn on_init_error(&self, fault: FunctionFailure) -> Result<(), RuntimeApiRejection> {
        let now = self.clock.monotonic_us();
        let mut inner = self.inner();
        let step = inner
            .state
            .on(Event::InitError)
            .map_err(|_| RuntimeApiRejection::InvalidState)?;
        inner.state = step.next;
        if step.outcome != Step::KeepInitError {
            // The sandbox is already terminating, so its init error is ignored.
            return Ok(());
        }
        inner.times.deadline_us = Some(now + INIT_ERROR_GRACE_US);
        let todo = Self::init_failed(&mut inner, fault, now, self);
        drop(inner);
        self.wake.notify_one();
        self.perform(todo);
        Ok(())
    }

    /// Completes a failed init phase. If the phase ran within an invocation, that invocation gets
    /// the error. Otherwise the next invocation runs the phase again, as AWS does, because the
    /// cause may have been temporary.
    pub(super) fn init_failed(
        inner: &mut SandboxInner,
        fault: FunctionFailure,
        now: u64,
        sandbox: &Self,
    ) -> DeferredActions {
        inner.start_slot = None;
        inner.times.init_span = None;
        let mut todo = DeferredActions::default();
        let init_us = now.saturating_sub(inner.times.started_us);
        let phase = sandbox.init_phase(inner);
        sandbox.report_init_done(inner, init_us, phase, &fault.end_status());
        inner.snap_start.on_failure(&fault);
        if let Some(invocation) = inner.requests.pending.pop_front() {
            let version = invocation.version.version.to_string();
            let (id, trace_id) = (&invocation.request_id, &invocation.trace_id);
            sandbox.log.write_start(id, &version, trace_id);
            if let Some(hub) = sandbox.log.hub() {
                hub.started(id, &version, trace_id);
            }
            let ending = match fault {
                FunctionFailure::InitTimedOut => CompletionCause::TimedOut,
                fault => CompletionCause::Fault(fault),
            };
            let current = CurrentInvocation {
                invocation,
                taken_us: inner.times.started_us,
                deadline_us: now,
                share: None,
                earlier_paused_us: 0,
            };
            todo.ended.push((current, ending));
            todo.kill = Some(ShutdownReason::Failure);
            todo.pool.remove = true;
        } else {
            inner.has_failed = true;
            todo.pool.init_failed = true;
            // An invocation that arrived early, while the program was starting, is rejected so that
            // it is treated as if it had arrived after the failure.
            todo.lost = inner.take_undelivered();
        }
        todo
    }

    /// Reports the start of the init phase.
    pub(super) fn log_init_start(&self, inner: &SandboxInner) {
        let version = self.pool.key.version.to_string();
        if inner.snap_start.is_restore() {
            let runtime = self.pool.runtime.as_ref();
            let record = Record::RestoreStart {
                runtime,
                function: self.pool.key.function.as_str(),
                version: &version,
            };
            let line = || {
                runtime
                    .map(RuntimeVersion::restore_line)
                    .unwrap_or_default()
            };
            return self.log.write_platform(LinePosition::Now, &record, line);
        }
        let record = Record::InitStart {
            info: self.init_info(inner),
            runtime: self.pool.runtime.as_ref(),
            function: self.pool.key.function.as_str(),
            version: &version,
        };
        self.log
            .write_init_start(&record, self.pool.runtime.as_ref());
    }

    /// Reports the end of the init phase. The text log has a line only for a failure, because the
    /// invocation's REPORT line covers a success.
    pub(super) fn log_init_end(
        &self,
        inner: &mut SandboxInner,
        info: InitInfo,
        duration_us: u64,
        phase: InitPhase,
        status: &EndStatus,
    ) {
        if inner.snap_start.is_restore() {
            return self.report_restore_done(inner, status);
        }
        let done = Record::InitRuntimeDone { info, status };
        self.log
            .write_platform(LinePosition::Now, &done, String::new);
        let report = Record::InitReport {
            info,
            status,
            duration_us,
        };
        self.log
            .write_platform(LinePosition::Now, &report, || match status {
                EndStatus::Success if inner.snap_start.is_template() => {
                    template_report_line(duration_us)
                }
                EndStatus::Success => String::new(),
                EndStatus::Timeout | EndStatus::Error(_) => {
                    init_report_line(duration_us, phase, status)
                }
            });
    }
}

/// Returns the time limit of an init phase. This is the function's timeout if the phase runs within
/// an invocation. Provisioned concurrency, SnapStart and shared sandboxes get a longer limit, as on AWS.
/// Otherwise the limit is `usual_us`.
fn init_limit_us(is_taken: bool, is_long: bool, timeout_us: u64, usual_us: u64) -> u64 {
    if is_taken {
        timeout_us
    } else if is_long {
        let least_us = PROVISIONED_INIT_TIMEOUT_MS * 1_000;
        least_us.max(timeout_us).max(usual_us)
    } else {
        usual_us
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn provisioned_sandboxes_have_the_init_time_of_aws() {
        const S: u64 = 1_000_000;
        let limit_s = |is_taken, is_provisioned, timeout_s: u64, usual_s: u64| {
            init_limit_us(is_taken, is_provisioned, timeout_s * S, usual_s * S) / S
        };
        assert_eq!(limit_s(false, false, 900, 10), 10);
        assert_eq!(limit_s(true, false, 900, 10), 900);
        assert_eq!(limit_s(false, true, 3, 10), 130);
        assert_eq!(limit_s(false, true, 900, 10), 900);
        assert_eq!(limit_s(false, true, 3, 300), 300);
    }
}
