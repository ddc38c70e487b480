//! Pauses a working sandbox while its worker lacks memory (ADR 75).
//!
//! A pause moves no deadline: the function, its gateway and the lease of its event all rely on the
//! timeout as wall time. Instead, the paused time is not billed, and a timeout after a pause is the
//! platform's failure.

use hearth_core::ids::MonotonicMs;
use tracing::warn;

use super::{Sandbox, SandboxInner};
use crate::rules::sandbox::State;

/// The paused time of a sandbox, in microseconds.
#[derive(Debug, Default)]
pub(super) struct PauseClock {
    since_us: Option<u64>,
    completed_us: u64,
    /// The total at the start of the current invocation.
    earlier_us: u64,
}

impl PauseClock {
    pub(super) fn is_paused(&self) -> bool {
        self.since_us.is_some()
    }

    /// Returns the paused time in the sandbox's whole life.
    pub(super) fn total_us(&self, now_us: u64) -> u64 {
        let open_us = self
            .since_us
            .map(|since_us| now_us.saturating_sub(since_us));
        self.completed_us + open_us.unwrap_or(0)
    }

    /// Returns the paused time of the init phase, or of the current invocation.
    pub(super) fn current_us(&self, now_us: u64) -> u64 {
        self.total_us(now_us).saturating_sub(self.earlier_us)
    }

    /// Starts counting for a new invocation, and returns the total so far.
    pub(super) fn on_invocation(&mut self, includes_init: bool) -> u64 {
        if !includes_init {
            self.earlier_us = self.completed_us;
        }
        self.earlier_us
    }
}

impl SandboxInner {
    /// Whether the function's code is running towards a deadline.
    pub(super) fn is_working(&self) -> bool {
        matches!(self.state, State::Starting | State::Busy | State::Finishing)
    }
}

impl Sandbox {
    /// Freezes or thaws a working sandbox. One that cannot be frozen keeps running.
    pub(in crate::pool) fn set_paused(&self, is_paused: bool) {
        let inner = &mut *self.inner();
        if !is_paused {
            return self.resume(inner);
        }
        let may_pause = inner.is_working() && !inner.pause.is_paused();
        let Some(control) = self.launched.control.get().filter(|_| may_pause) else {
            return;
        };
        if let Err(error) = control.freeze() {
            return warn!(sandbox = self.id.0, %error, "a sandbox cannot be paused");
        }
        inner.pause.since_us = Some(self.clock.monotonic_us());
        if let Some(hub) = self.log.hub() {
            hub.set_frozen(true);
        }
    }

    /// Ends the pause, if there is one. A request that was sent just before the freeze can still
    /// complete the work, so each completion calls this.
    pub(super) fn resume(&self, inner: &mut SandboxInner) {
        let control = self.launched.control.get();
        let Some(control) = control.filter(|_| inner.pause.is_paused()) else {
            return;
        };
        if let Err(error) = control.thaw() {
            warn!(sandbox = self.id.0, %error, "a paused sandbox cannot be thawed, and is killed");
            control.kill();
        }
        let now_us = self.clock.monotonic_us();
        inner.pause.completed_us = inner.pause.total_us(now_us);
        inner.pause.since_us = None;
        if let Some(charge) = &mut inner.memory {
            charge.grown_at = Some(MonotonicMs(now_us / 1_000));
        }
        if let Some(hub) = self.log.hub() {
            hub.set_frozen(false);
        }
    }

    /// Returns the paused time since the total was `earlier_us`.
    pub(in crate::pool) fn paused_us(&self, earlier_us: u64, now_us: u64) -> u64 {
        let total_us = self.inner().pause.total_us(now_us);
        total_us.saturating_sub(earlier_us)
    }
}
