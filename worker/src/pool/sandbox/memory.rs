//! The measurements of a sandbox's memory and `/tmp`, and its termination under pressure.

use hearth_core::ids::{AccountId, MonotonicMs};

use super::{FunctionFailure, Sandbox, SandboxInner, mib};
use crate::rules::memory::{Activity, GROWING_FOR_MS, OVERDUE_DIVISOR, Progress, RunningSandbox};
use crate::rules::sandbox::State;
use crate::sandbox::driver::ScratchUsage;

impl Sandbox {
    /// Returns the time of the last sample, or `None` if the use cannot have changed since.
    pub(in crate::pool) fn sample_due_since(&self) -> Option<MonotonicMs> {
        let inner = self.inner();
        let charge = inner.memory.as_ref().filter(|one| !one.is_sample_final)?;
        Some(charge.sampled_at.unwrap_or(MonotonicMs(0)))
    }

    /// Reads the current use from the kernel.
    pub(in crate::pool) fn sample_memory(&self) {
        let now = MonotonicMs(self.clock.monotonic_ms());
        let inner = &mut *self.inner();
        let Some(charge) = &mut inner.memory else {
            return;
        };
        let control = self.launched.control.get();
        if let Some(bytes) = control.and_then(|control| control.memory_used_bytes()) {
            charge.on_sample(mib(bytes).into(), inner.freeze.is_frozen(), now);
            // A paused sandbox does not grow, but that is no evidence.
            let is_busy = inner.state == State::Busy && !inner.pause.is_paused();
            if is_busy && !self.pool.memory.is_measured() {
                self.pool
                    .memory
                    .update_profile(|profile| profile.on_busy(now));
                charge.lower_estimate();
            }
        }
        // A sandbox must become evictable even if it is not frozen, as with a long `freeze_after`.
        if inner.state == State::Idle {
            charge.on_idle();
        }
    }

    pub(in crate::pool) fn lower_estimate(&self) {
        if let Some(charge) = &mut self.inner().memory {
            charge.lower_estimate();
        }
    }

    pub(in crate::pool) fn on_unprovisioned(&self) {
        if let Some(charge) = &mut self.inner().memory {
            charge.on_unprovisioned();
        }
    }

    /// Returns the sandbox's charge, in MB.
    pub(in crate::pool) fn charged_mib(&self) -> u64 {
        let policy = self.pool.shared.memory.policy;
        let footprint = self.inner().memory.as_ref().map(|one| one.footprint());
        footprint.map_or(0, |one| {
            one.admitted_mib() + one.excess_mib() + one.idle_mib(policy)
        })
    }

    pub(in crate::pool) fn as_running(&self) -> Option<RunningSandbox<&AccountId>> {
        let (inner, now_us) = (self.inner(), self.clock.monotonic_us());
        let charge = inner.memory.as_ref()?;
        let footprint = Some(charge.footprint()).filter(|one| one.activity == Activity::Running)?;
        let is_recent = |at| MonotonicMs(now_us / 1_000).since(at) < GROWING_FOR_MS;
        let progress = if !inner.is_working() {
            Progress::Waiting
        } else if inner.pause.is_paused() {
            Progress::Paused
        } else if charge.grown_at.is_some_and(is_recent) {
            Progress::Growing
        } else {
            Progress::Steady
        };
        // An init phase may have a shorter limit than the function's timeout.
        let limit_us = match inner.times.deadline_us {
            Some(at_us) if inner.state == State::Starting => {
                at_us.saturating_sub(inner.times.started_us)
            }
            Some(_) | None => self.pool.timeout_us(),
        };
        Some(RunningSandbox {
            id: self.id,
            account: &self.pool.key.account,
            used_mib: if charge.is_provisioned {
                footprint.limit_mib
            } else {
                footprint.used_mib.unwrap_or(0)
            },
            limit_mib: footprint.limit_mib,
            is_above_estimate: footprint.excess_mib() > 0,
            is_guaranteed: charge.is_provisioned || self.pool.memory.share().unreserved_mib() == 0,
            is_overdue: inner.pause.current_us(now_us) >= limit_us / OVERDUE_DIVISOR,
            progress,
        })
    }

    /// Kills the sandbox without a shutdown phase, in which it could continue to grow.
    pub(in crate::pool) fn terminate_for_memory(&self) {
        self.on_memory_failure(&mut self.inner());
        self.kill_with(FunctionFailure::MemoryPressure);
    }

    /// Records that the sandbox is lost to memory pressure. If it was growing, its real peak stays
    /// unknown. Its version is then charged its limit, so that the retry is not paused again.
    pub(super) fn on_memory_failure(&self, inner: &mut SandboxInner) {
        // The report of the invocation must have the current peak.
        inner.peak.read_us = 0;
        let Some(charge) = &mut inner.memory else {
            return;
        };
        let (footprint, now) = (charge.footprint(), MonotonicMs(self.clock.monotonic_ms()));
        if footprint.excess_mib() > 0 {
            self.pool
                .memory
                .update_profile(|profile| profile.on_sample(footprint.limit_mib, now));
        }
        charge.on_stopped();
    }

    /// Returns the space that `/tmp` takes, and whether the sandbox is idle.
    pub(in crate::pool) fn scratch_usage(&self) -> Option<(ScratchUsage, bool)> {
        let usage = self.launched.control.get()?.scratch_usage()?;
        Some((usage, self.inner().state == State::Idle))
    }

    /// Kills the sandbox without a shutdown phase, in which it could continue to write.
    pub(in crate::pool) fn terminate_for_disk(&self) {
        self.kill_with(FunctionFailure::DiskShareExceeded);
    }

    fn kill_with(&self, failure: FunctionFailure) {
        self.stop_with(failure);
        if let Some(control) = self.launched.control.get() {
            control.kill();
        }
    }
}
