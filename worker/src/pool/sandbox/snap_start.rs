//! The phases that SnapStart adds within the state `Starting` of a sandbox.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::oneshot;

use super::{FunctionFailure, RuntimeApiRejection, Sandbox, SandboxInner};
use crate::logs::sink::LinePosition;
use crate::metrics::seconds;
use crate::pool::memory::MemoryCharge;
use crate::rules::report::{EndStatus, InitPhase, restore_report_line};
use crate::rules::sandbox::State;
use crate::rules::telemetry::event::Record;
use crate::sandbox::driver::ExitStatus;
use crate::snapshots::{BuildError, SavedExtensions, Snapshot};

/// The result of a template's init phase.
pub(crate) type TemplateResult = Result<Option<SavedExtensions>, BuildError>;

#[derive(Debug, Default)]
pub(super) enum SnapStartPhase {
    /// A normal init phase, or any time after the sandbox got ready.
    #[default]
    None,
    /// The sandbox runs its init phase for a snapshot. The sender is used when that ends.
    Template(Option<oneshot::Sender<TemplateResult>>),
    /// The sandbox is a copy of a snapshot, and runs its after-restore hooks.
    Restore {
        began_us: u64,
        is_discarded: Arc<AtomicBool>,
    },
    /// The sandbox started without a snapshot, and runs its after-restore hooks.
    Fallback,
}

impl SnapStartPhase {
    pub(super) fn is_template(&self) -> bool {
        matches!(self, Self::Template(_))
    }

    pub(super) fn is_restore(&self) -> bool {
        matches!(self, Self::Restore { .. })
    }

    pub(super) fn finish_template(&mut self, result: TemplateResult) {
        if let Self::Template(sender) = self
            && let Some(sender) = sender.take()
        {
            let _ = sender.send(result);
        }
    }

    pub(super) fn on_failure(&mut self, fault: &FunctionFailure) {
        self.finish_template(Err(BuildError::Init(fault.error_type().to_owned())));
        // The snapshot itself may be the cause of a crash, so the next sandbox starts normally.
        if let Self::Restore { is_discarded, .. } = self
            && matches!(fault, FunctionFailure::Exited(ExitStatus::Signaled(_)))
        {
            is_discarded.store(true, Ordering::Relaxed);
        }
    }
}

impl Sandbox {
    /// Turns a new sandbox into a template, and takes over its memory.
    pub(in crate::pool) fn become_template(
        &self,
    ) -> (oneshot::Receiver<TemplateResult>, Option<MemoryCharge>) {
        let (sender, receiver) = oneshot::channel();
        let mut inner = self.inner();
        inner.snap_start = SnapStartPhase::Template(Some(sender));
        (receiver, inner.memory.take())
    }

    pub(crate) fn is_template(&self) -> bool {
        self.inner().snap_start.is_template()
    }

    /// Whether the sandbox is in its after-restore hooks, or has failed there.
    pub(crate) fn is_restoring(&self) -> bool {
        matches!(
            self.inner().snap_start,
            SnapStartPhase::Restore { .. } | SnapStartPhase::Fallback
        )
    }

    /// Records that the sandbox's processes come from a snapshot.
    pub(in crate::pool) fn on_restored(&self, began_us: u64, snapshot: &Snapshot) {
        let mut inner = self.inner();
        inner.times.reports.restore_began_us = Some(began_us);
        inner.snap_start = SnapStartPhase::Restore {
            began_us,
            is_discarded: Arc::clone(&snapshot.is_discarded),
        };
        if let Some(saved) = &snapshot.extensions {
            self.restore_extensions(&mut inner, saved);
        }
    }

    /// Handles `GET /restore/next`. Returns whether the runtime may continue. A template's never
    /// does.
    pub(crate) fn on_restore_next(&self) -> Result<bool, RuntimeApiRejection> {
        let mut inner = self.inner();
        if inner.state != State::Starting {
            return Err(RuntimeApiRejection::InvalidState);
        }
        match inner.snap_start {
            SnapStartPhase::None => inner.snap_start = SnapStartPhase::Fallback,
            SnapStartPhase::Template(_) => self.on_template_runtime_ready(&mut inner),
            SnapStartPhase::Restore { .. } | SnapStartPhase::Fallback => {}
        }
        Ok(!inner.snap_start.is_template())
    }

    /// Records that a template's runtime waits for its restore, or for its first event.
    pub(super) fn on_template_runtime_ready(&self, inner: &mut SandboxInner) {
        if self.on_runtime_ready(inner, self.clock.monotonic_us()) {
            self.on_template_ready(inner);
        }
    }

    /// Completes a template's init phase if the runtime and all extensions wait.
    pub(super) fn finish_template_if_ready(&self, inner: &mut SandboxInner) {
        let is_ready = inner.ext.as_ref().is_some_and(|ext| ext.rules.is_ready());
        if is_ready && inner.state == State::Starting {
            self.on_template_ready(inner);
        }
    }

    fn on_template_ready(&self, inner: &mut SandboxInner) {
        let extensions = self.save_extensions(inner);
        let init_us = self
            .clock
            .monotonic_us()
            .saturating_sub(inner.times.started_us);
        self.report_init_done(inner, init_us, InitPhase::Init, &EndStatus::Success);
        // The checkpoint kills the processes, which is no failure of the function.
        inner.state = State::Stopping;
        inner.times.deadline_us = None;
        inner.start_slot = None;
        inner.snap_start.finish_template(Ok(extensions));
    }

    /// Reports the end of the restore phase, if the sandbox is in one.
    pub(super) fn report_restore_done(&self, inner: &mut SandboxInner, status: &EndStatus) {
        let SnapStartPhase::Restore { began_us, .. } = inner.snap_start else {
            return;
        };
        let duration_us = self.clock.monotonic_us().saturating_sub(began_us);
        inner.times.restore_us = inner.times.init_us.map(|_| duration_us);
        self.metrics.snapshots.restore.observe(seconds(duration_us));
        if let Some(hub) = self.log.hub() {
            hub.restore_done(status, duration_us);
        }
        let done = Record::RestoreRuntimeDone { status };
        self.log
            .write_platform(LinePosition::Now, &done, String::new);
        let report = Record::RestoreReport {
            status,
            duration_us,
        };
        self.log.write_platform(LinePosition::Now, &report, || {
            restore_report_line(duration_us, status)
        });
    }
}
