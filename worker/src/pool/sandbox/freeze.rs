//! Decides when an idle sandbox is frozen.
//!
//! AWS freezes a sandbox as soon as the runtime requests the next event, so that nothing runs
//! between invocations. Hearth does it a moment later. Otherwise a sandbox that is always busy
//! would pay for a freeze and a thaw with each event.
//!
//! `FreezeTimer` is pure, and the `Sandbox` methods at the end of this file apply its decisions.
//! They hold the sandbox's lock around all calls, so that a thaw never overtakes a freeze.

use std::sync::atomic::Ordering;

use tracing::warn;

use super::{Sandbox, SandboxInner};
use crate::rules::sandbox::State;

/// Whether a sandbox is frozen, or the time at which it will be.
#[derive(Debug, Default)]
pub(super) struct FreezeTimer {
    /// The time from the request for the next event to the freeze, in microseconds. It is set when
    /// the sandbox runs.
    after_us: u64,
    /// The time of the freeze.
    at_us: Option<u64>,
    /// Whether the sandbox is on the worker's list of sandboxes that are due to be frozen.
    is_listed: bool,
    is_frozen: bool,
}

/// The result of checking whether a sandbox is due to be frozen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FreezeCheck {
    Freeze,
    /// The sandbox served an invocation in the meantime. It must be checked again at this time.
    Again(u64),
    /// The sandbox is busy or has exited.
    Nothing,
}

impl FreezeTimer {
    pub(super) fn new(after_us: u64) -> Self {
        Self {
            after_us,
            ..Self::default()
        }
    }

    pub(super) fn is_frozen(&self) -> bool {
        self.is_frozen
    }

    /// Records that the sandbox is idle. If it is not on the freezer's list yet, returns the time
    /// at which the freezer must check it.
    fn on_idle(&mut self, now_us: u64) -> Option<u64> {
        let at_us = now_us.saturating_add(self.after_us);
        self.at_us = Some(at_us);
        let is_listed = std::mem::replace(&mut self.is_listed, true);
        (!is_listed).then_some(at_us)
    }

    /// Records that the sandbox gets an event or terminates. Returns whether it must be thawed.
    fn on_busy(&mut self) -> bool {
        self.at_us = None;
        std::mem::take(&mut self.is_frozen)
    }

    /// Decides whether the sandbox must be frozen now, checked again later, or left alone.
    fn on_check(&mut self, now_us: u64) -> FreezeCheck {
        match self.at_us {
            Some(at_us) if at_us > now_us => FreezeCheck::Again(at_us),
            due => {
                (self.is_listed, self.at_us) = (false, None);
                due.map_or(FreezeCheck::Nothing, |_| FreezeCheck::Freeze)
            }
        }
    }
}

impl Sandbox {
    /// Schedules the freeze, because the runtime waits for an event that has not arrived yet.
    pub(super) fn freeze_soon(&self, inner: &mut SandboxInner, now_us: u64) {
        // A debugged sandbox is not frozen. Its distant time would hold up the freezer's whole list.
        if self.launched.is_debugged.load(Ordering::Relaxed) {
            return;
        }
        if let Some(at_us) = inner.freeze.on_idle(now_us) {
            self.pool.shared.freezer.push(at_us, self.this.clone());
        }
    }

    /// Freezes the sandbox if it has been idle long enough, or returns the time at which to check
    /// again. A sandbox that cannot be frozen keeps running.
    pub(in crate::pool) fn freeze_or_wait(&self) -> Option<u64> {
        let now_us = self.clock.monotonic_us();
        let mut inner = self.inner();
        match inner.freeze.on_check(now_us) {
            FreezeCheck::Again(at_us) => return Some(at_us),
            FreezeCheck::Freeze if inner.state == State::Idle => {}
            FreezeCheck::Freeze | FreezeCheck::Nothing => return None,
        }
        let control = self.launched.control.get()?;
        match control.freeze() {
            Ok(()) => {
                inner.freeze.is_frozen = true;
                if let Some(charge) = &mut inner.memory {
                    charge.on_idle();
                }
                if let Some(hub) = self.log.hub() {
                    hub.set_frozen(true);
                }
            }
            Err(error) => warn!(sandbox = self.id.0, %error, "an idle sandbox cannot be frozen"),
        }
        None
    }

    /// Thaws the sandbox before it gets an event. Returns false when it stays frozen. It is then
    /// unusable.
    pub(super) fn thaw(&self, inner: &mut SandboxInner) -> bool {
        if !inner.freeze.on_busy() {
            return true;
        }
        let thawed = self
            .launched
            .control
            .get()
            .map_or(Ok(()), |control| control.thaw());
        if let Err(error) = &thawed {
            warn!(sandbox = self.id.0, %error, "a sandbox cannot be thawed");
        }
        if let Some(hub) = self.log.hub() {
            hub.set_frozen(false);
        }
        thawed.is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_idle_sandbox_is_listed_once_and_frozen_once_after_its_time() {
        let mut freeze = FreezeTimer::new(10);
        assert_eq!(
            freeze.on_check(u64::MAX),
            FreezeCheck::Nothing,
            "it never was idle"
        );
        assert_eq!(freeze.on_idle(100), Some(110));
        assert_eq!(freeze.on_check(109), FreezeCheck::Again(110));
        assert_eq!(freeze.on_check(110), FreezeCheck::Freeze);
        assert_eq!(freeze.on_check(111), FreezeCheck::Nothing, "said once");
        assert_eq!(freeze.on_idle(200), Some(210), "listed anew");
    }

    #[test]
    fn a_sandbox_that_gets_an_event_in_time_is_not_frozen() {
        let mut freeze = FreezeTimer::new(10);
        assert_eq!(freeze.on_idle(100), Some(110));
        assert!(!freeze.on_busy(), "nothing to thaw");
        assert_eq!(freeze.on_idle(105), None, "listed still");
        assert_eq!(freeze.on_check(110), FreezeCheck::Again(115));
        assert!(!freeze.on_busy());
        assert_eq!(freeze.on_check(115), FreezeCheck::Nothing, "at work");
        assert_eq!(freeze.on_idle(300), Some(310));
        assert_eq!(freeze.on_check(310), FreezeCheck::Freeze);
        freeze.is_frozen = true;
        assert!(freeze.on_busy());
        assert!(!freeze.on_busy(), "thawed once");
    }
}
