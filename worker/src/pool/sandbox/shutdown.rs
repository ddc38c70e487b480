//! Shutdown of a running sandbox. It terminates immediately, or in the steps of its extensions'
//! shutdown phase. `crate::rules::extensions::shutdown` decides the steps.

use serde::Serialize;
use tracing::warn;

use super::extensions::{EventJson, event_json};
use super::{Sandbox, SandboxInner};
use crate::rules::extensions::shutdown::{Shutdown, ShutdownReason, ShutdownStep};

/// The minimum quota of a sandbox in its shutdown phase, in thousandths of a CPU.
const QUOTA_MILLIS: u32 = 1_000;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ShutdownEvent {
    event_type: &'static str,
    shutdown_reason: &'static str,
    deadline_ms: u64,
}

impl Sandbox {
    /// Terminates the sandbox. With extensions, this starts their shutdown phase.
    pub(super) fn terminate(&self, reason: ShutdownReason) {
        let Some(control) = self.launched.control.get() else {
            return;
        };
        let mut inner = self.inner();
        inner.times.boost_until_us = None;
        if inner.ext.is_some() {
            self.resume(&mut inner);
        }
        let is_thawed = inner.ext.is_none() || self.thaw(&mut inner);
        // A template served no invocation, so its extensions get no shutdown phase.
        let may_shut_down = is_thawed && !inner.snap_start.is_template();
        let Some(ext) = inner.ext.as_mut().filter(|_| may_shut_down) else {
            drop(inner);
            return control.kill();
        };
        if ext.shutdown.is_some() {
            return;
        }
        // Raise the CPU quota, because with a small function's quota a SIGTERM handler would not
        // finish in time. The CPU share (weight) is unchanged, so other sandboxes lose nothing.
        let share_millis = self.pool.cpu_millis();
        if let Err(error) = control.set_cpu(share_millis, share_millis.max(QUOTA_MILLIS)) {
            warn!(sandbox = self.id.0, %error, "the cpu quota cannot be set");
        }
        let (now_us, starved_us) = (self.clock.monotonic_us(), control.starved_us());
        let presence = ext.rules.presence();
        let (shutdown, step) =
            Shutdown::begin(reason, presence, ext.is_runtime_alive, now_us, starved_us);
        ext.shutdown = Some(shutdown);
        if let Some(hub) = self.log.hub() {
            hub.flush();
        }
        self.take_step(&mut inner, step);
    }

    /// Runs the next step of the shutdown phase if it is due.
    pub(super) fn shut_down_if_due(&self, inner: &mut SandboxInner, now: u64) {
        let (Some(control), Some(ext)) = (self.launched.control.get(), &mut inner.ext) else {
            return;
        };
        let presence = ext.rules.presence();
        let is_due = |shutdown: &&mut Shutdown| shutdown.at_us().is_some_and(|at_us| at_us <= now);
        let due = ext.shutdown.as_mut().filter(is_due);
        let step = due.and_then(|shutdown| shutdown.on_time(presence, now, control.starved_us()));
        if let Some(step) = step {
            self.take_step(inner, step);
        }
    }

    pub(super) fn take_step(&self, inner: &mut SandboxInner, step: ShutdownStep) {
        let (Some(control), Some(ext)) = (self.launched.control.get(), inner.ext.as_mut()) else {
            return;
        };
        match step {
            ShutdownStep::TerminateRuntime => {
                if control.terminate().is_err() {
                    control.kill();
                }
            }
            ShutdownStep::NotifyExtensions => {
                if let Some(processes) = self.launched.processes.get() {
                    // Harmless: A runtime that is still alive is killed with its sandbox.
                    let _ = processes.kill_runtime();
                }
                for index in ext.rules.on_shutdown() {
                    let event = ext
                        .shutdown
                        .as_ref()
                        .map(|shutdown| self.shutdown_event(shutdown));
                    if let Some(event) = event {
                        ext.send(index, event);
                    }
                }
                let is_over = ext.rules.is_over();
                let over = ext.shutdown.as_mut().filter(|_| is_over);
                if over.and_then(Shutdown::on_extensions_done).is_some() {
                    control.kill();
                }
            }
            ShutdownStep::KillAll => control.kill(),
        }
        // Wake the sandbox's task, because the next shutdown step has a new deadline.
        self.wake.notify_one();
    }

    pub(super) fn shutdown_event(&self, shutdown: &Shutdown) -> EventJson {
        let left_us = shutdown
            .until_us()
            .saturating_sub(self.clock.monotonic_us());
        event_json(&ShutdownEvent {
            event_type: "SHUTDOWN",
            shutdown_reason: shutdown.reason().as_str(),
            deadline_ms: self.clock.unix_ms() + left_us / 1_000,
        })
    }
}
