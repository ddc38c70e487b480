//! The worker's measurements for the record of an invocation.

use hearth_core::limits::INIT_TIMEOUT_MS;
use hearth_proto::internal::v1::RunReport;

use super::{Sandbox, SandboxInner};
use crate::rules::cpu_meter::CpuMeter;
use crate::rules::metering::invocation_billed_ms;
use crate::sandbox::driver::CpuUsage;

/// The state from which invocations are measured. Times are microseconds of the worker's clock.
#[derive(Debug, Default)]
pub(super) struct ReportState {
    pub(super) created_us: u64,
    /// The start of the restore of a snapshot, which counts as the init phase.
    pub(super) restore_began_us: Option<u64>,
    /// The end of the init phase.
    ready_us: Option<u64>,
    init_paused_us: u64,
    /// The part of the init phase that the first invocation is billed for.
    billed_init_us: u64,
    has_reported: bool,
    cpu: CpuMeter,
}

impl Sandbox {
    fn cpu_usage(&self) -> Option<CpuUsage> {
        self.launched.control.get()?.cpu_usage()
    }

    /// Notes the end of the init phase.
    pub(super) fn start_reports(&self, inner: &mut SandboxInner, now_us: u64) {
        let state = &mut inner.times.reports;
        state.ready_us = Some(now_us);
        state.init_paused_us = inner.pause.total_us(now_us);
        state.billed_init_us = inner.times.init_us.unwrap_or(0);
        state.cpu = CpuMeter::new(self.cpu_usage().unwrap_or_default());
    }

    /// Measures an invocation that ends now. `duration_us` is that of its REPORT line.
    pub(in crate::pool) fn run_report(
        &self,
        current: &super::CurrentInvocation,
        duration_us: u64,
    ) -> RunReport {
        let now_us = self.clock.monotonic_us();
        let inner = &mut *self.inner();
        let state = &mut inner.times.reports;
        // An init phase may run within the invocation, and may never complete.
        let ready_us = state.ready_us.unwrap_or(now_us);
        let delivered_us = current.taken_us.max(ready_us);
        let run_us = now_us.saturating_sub(delivered_us);
        let earlier_paused_us = current.earlier_paused_us.max(state.init_paused_us);
        // The CPU time of a shared sandbox cannot be attributed to its invocations.
        let cpu = match current.share {
            Some(_) => None,
            None => state.cpu.add(run_us, || self.cpu_usage()),
        };
        let init_us = std::mem::take(&mut state.billed_init_us);
        let share_ms = current.share.map(|share| share.billed_ms);
        let mut report = RunReport {
            worker_us: now_us.saturating_sub(current.invocation.received_us),
            run_us,
            paused_us: inner
                .pause
                .total_us(now_us)
                .saturating_sub(earlier_paused_us),
            throttled_us: cpu.map_or(0, |cpu| cpu.throttled_us),
            cpu_us: cpu.map(|cpu| cpu.used_us),
            max_memory_used_mib: inner.peak.mib.min(self.pool.memory_mib()),
            log_stream: self.log.names().1.as_str().to_owned(),
            billed_ms: u32::try_from(invocation_billed_ms(duration_us, init_us, share_ms))
                .unwrap_or(u32::MAX),
            concurrency: current.share.map_or(0, |share| share.concurrency),
            ..RunReport::default()
        };
        if !std::mem::replace(&mut state.has_reported, true) {
            let began_us = state.restore_began_us.unwrap_or(inner.times.started_us);
            let spawned_us = began_us.max(state.created_us);
            report.code_us = spawned_us - state.created_us;
            report.init_us = ready_us.saturating_sub(spawned_us);
            report.idle_us = delivered_us - ready_us;
            // An init phase within an invocation repeats one that failed, for which the invocation
            // waited too. The gateway cuts this time to its real wait.
            if current.taken_us < ready_us {
                report.init_us += INIT_TIMEOUT_MS * 1_000;
            }
        }
        report
    }
}
