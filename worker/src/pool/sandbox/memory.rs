//! The measurements of a sandbox's memory and `/tmp`, and its termination under pressure.

use hearth_core::ids::MonotonicMs;

use super::{FunctionFailure, Sandbox, mib};
use crate::rules::memory::RunningSandbox;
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
            if inner.state == State::Busy && !self.pool.memory.is_measured() {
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

    pub(in crate::pool) fn as_running(&self) -> Option<RunningSandbox> {
        let footprint = self.inner().memory.as_ref()?.footprint();
        Some(RunningSandbox {
            id: self.id,
            used_mib: footprint.used_mib?,
            excess_mib: footprint.excess_mib(),
            is_reserved: self.pool.memory.share().unreserved_mib() == 0,
        })
    }

    /// Kills the sandbox without a shutdown phase. Its real peak stays unknown, so its version is
    /// charged its limit from now on, and the retry cannot be terminated here again.
    pub(in crate::pool) fn terminate_for_memory(&self) {
        let (limit_mib, now) = (
            self.pool.memory_mib(),
            MonotonicMs(self.clock.monotonic_ms()),
        );
        self.pool
            .memory
            .update_profile(|profile| profile.on_sample(limit_mib.into(), now));
        // The report of the invocation must have the current peak.
        self.inner().peak.read_us = 0;
        self.kill_with(FunctionFailure::MemoryPressure);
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
