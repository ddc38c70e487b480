//! Invocation completion: its log lines, its metrics and its response. [`super::sandbox`] decides
//! when an invocation completes.

use bytes::Bytes;
use hearth_core::ids::MonotonicMs;
use hearth_proto::internal::v1::invoke_rejection::Reason;
use hearth_proto::internal::v1::run_report::Failure;
use tracing::debug;

use super::invocation::Invocation;
use super::sandbox::{
    CompletionCause, CurrentInvocation, PostRuntimePhase, PostedResult, Sandbox, mib,
};
use crate::cloudwatch::InvocationSample;
use crate::invoke::outbox::InvocationOutcome;
use crate::logs::sink::LinePosition;
use crate::metrics::{OutcomeLabel, seconds};
use crate::rules::memory::AdmissionClass;
use crate::rules::metering::billed_ms;
use crate::rules::report::{EndStatus, Report, end_line};
use crate::rules::telemetry::event::{Record, ReportInfo, Span};
use crate::runtime_api::fault::{self, FunctionFailure};

/// The minimum interval between two reads of the peak memory from the kernel. If the caller wants
/// the log tail, the peak is always read.
const PEAK_EVERY_US: u64 = 1_000_000;

struct InvocationResult {
    payload: Bytes,
    status: EndStatus,
    ended: OutcomeLabel,
}

impl InvocationResult {
    fn failure(&self) -> Failure {
        match (&self.status, self.ended) {
            (EndStatus::Error(name), _) if name == fault::OUT_OF_MEMORY => Failure::OutOfMemory,
            (_, OutcomeLabel::MemoryPressure) => Failure::MemoryPressure,
            (_, OutcomeLabel::Timeout) => Failure::Timeout,
            (_, OutcomeLabel::Exit) => Failure::Crash,
            (_, OutcomeLabel::InitError) => Failure::InitError,
            _ => Failure::Unspecified,
        }
    }
}

/// The input for the log lines of a completed invocation.
struct EndLinesInput<'a> {
    request_id: &'a str,
    trace_id: &'a str,
    duration_us: u64,
    /// The invocation's part of a shared sandbox's busy time.
    share_ms: Option<u64>,
    produced_bytes: u64,
    status: EndStatus,
    /// The time in which the invocation waited only for its extensions.
    overhead_us: Option<u64>,
    /// Whether the caller requested the log tail, which includes these lines.
    is_wanted: bool,
}

impl PostedResult {
    /// Returns the length of the response.
    pub(super) fn produced_bytes(&self) -> u64 {
        match self {
            Self::Response(payload) | Self::Error(payload) => payload.len() as u64,
            Self::Streamed(bytes) => *bytes as u64,
            Self::TooLarge(_) => 0,
        }
    }
}

impl Sandbox {
    /// Writes the END and REPORT lines, updates the metrics and sends the response.
    pub(super) fn finish(&self, current: CurrentInvocation, ending: CompletionCause) {
        let (invocation, taken_us) = (&current.invocation, current.taken_us);
        let now = self.clock.monotonic_us();
        let produced_bytes = match &ending {
            CompletionCause::Posted(posted) => posted.produced_bytes(),
            CompletionCause::Fault(_) | CompletionCause::TimedOut => 0,
        };
        let resolved = self.resolve(invocation, ending);
        let running_us = self.running_us(taken_us, current.earlier_paused_us, now);
        let duration_us = self.duration_us(running_us, &resolved.status, invocation.class);
        // As on AWS, a shared sandbox has no `platform.runtimeDone` for its extensions.
        if let Some(hub) = self.log.hub().filter(|_| current.share.is_none()) {
            hub.runtime_failed(invocation, &resolved.status, duration_us);
        }
        let lines = EndLinesInput {
            request_id: &invocation.request_id,
            trace_id: &invocation.trace_id,
            duration_us,
            share_ms: current.share.map(|share| share.billed_ms),
            produced_bytes,
            status: resolved.status.clone(),
            overhead_us: None,
            is_wanted: invocation.log_tail,
        };
        self.push_lines(lines, now);
        let log_tail = match current.share.filter(|_| self.has_request_tails()) {
            Some(_) => self.log.take_request_tail(&invocation.request_id),
            None => self.log.take_tail(),
        };
        self.respond(current, resolved, duration_us, log_tail);
        self.log.finish_end_lines();
    }

    /// Rejects an invocation that was not started here. The gateway can send it to another sandbox.
    pub(super) fn reject(&self, invocation: Invocation, reason: Reason) {
        // The invocation never used its slot. But an only slot stays occupied while its runtime works.
        if reason == Reason::Fenced || (self.is_shared() && reason == Reason::NoSandbox) {
            self.pool.on_released(self.id);
        }
        if self.is_shared() && invocation.log_tail {
            self.log.take_request_tail(&invocation.request_id);
        }
        self.metrics.in_flight.dec();
        self.metrics.ended(OutcomeLabel::Refused);
        invocation.reject(reason, || self.pool.free_count());
    }

    /// Sends only the response, because the extensions still have work to do.
    pub(super) fn respond_early(&self, current: CurrentInvocation, ending: CompletionCause) {
        let now = self.clock.monotonic_us();
        let duration_us = self.running_us(current.taken_us, current.earlier_paused_us, now);
        let resolved = self.resolve(&current.invocation, ending);
        self.respond(current, resolved, duration_us, Vec::new());
    }

    /// Completes an invocation whose runtime has already responded, once its extensions are done or
    /// can no longer finish. `status` is set if the final outcome differs from the runtime's
    /// response.
    pub(super) fn finish_post(&self, mut post: PostRuntimePhase, status: Option<EndStatus>) {
        let now = self.clock.monotonic_us();
        let overhead_us = now.saturating_sub(post.runtime_done_us.unwrap_or(now));
        self.metrics.times.extensions.observe(seconds(overhead_us));
        if let Some(measured) = self.log.measured() {
            measured.record_extensions(&post.invoked_arn, overhead_us);
        }
        let status = status.unwrap_or_else(|| post.status.clone());
        if status == EndStatus::Timeout {
            self.log_timeout(&post.request_id, post.class);
        }
        let running_us = self.running_us(post.taken_us, post.earlier_paused_us, now);
        let duration_us = self.duration_us(running_us, &status, post.class);
        if let Some(hub) = self.log.hub().filter(|_| post.runtime_done_us.is_none()) {
            post.status = status.clone();
            hub.runtime_done(&post, now);
        }
        let lines = EndLinesInput {
            request_id: &post.request_id,
            trace_id: &post.trace_id,
            duration_us,
            share_ms: None,
            produced_bytes: post.produced_bytes,
            status,
            overhead_us: Some(overhead_us),
            is_wanted: post.held.is_some(),
        };
        self.push_lines(lines, now);
        let log_tail = self.log.take_tail();
        // The permit is released first, so that it is free when the response arrives.
        drop(post.permit);
        if let Some((current, posted)) = post.held {
            let resolved = self.resolve(&current.invocation, CompletionCause::Posted(posted));
            self.respond(current, resolved, duration_us, log_tail);
        }
        self.log.finish_end_lines();
    }

    /// Returns the time since `taken_us` without the pauses for memory, which are not billed.
    fn running_us(&self, taken_us: u64, earlier_paused_us: u64, now: u64) -> u64 {
        now.saturating_sub(taken_us + self.paused_us(earlier_paused_us, now))
    }

    /// Returns the reported duration of an invocation. For a timeout it is at most the timeout,
    /// even if the worker noticed it later.
    fn duration_us(&self, measured_us: u64, status: &EndStatus, class: AdmissionClass) -> u64 {
        match status {
            EndStatus::Timeout => measured_us.min(self.pool.timeout_us_for(class)),
            EndStatus::Success | EndStatus::Error(_) => measured_us,
        }
    }

    /// Logs a timeout. Returns its duration in ms.
    fn log_timeout(&self, request_id: &str, class: AdmissionClass) -> u64 {
        let timeout_ms = self.pool.timeout_us_for(class) / 1_000;
        let line = fault::timeout_line(self.clock.unix_ms(), request_id, timeout_ms);
        self.log
            .write_platform_line(LinePosition::AtEnd, &format!("{line}\n\n"));
        timeout_ms
    }

    fn resolve(&self, invocation: &Invocation, ending: CompletionCause) -> InvocationResult {
        let id = &invocation.request_id;
        let (payload, status, ended) = match ending {
            CompletionCause::Posted(PostedResult::Response(payload)) => {
                (payload, EndStatus::Success, OutcomeLabel::Success)
            }
            CompletionCause::Posted(PostedResult::Error(payload)) => {
                (payload, EndStatus::Success, OutcomeLabel::FunctionError)
            }
            CompletionCause::Posted(PostedResult::Streamed(_)) => {
                (Bytes::new(), EndStatus::Success, OutcomeLabel::Success)
            }
            CompletionCause::Posted(PostedResult::TooLarge(limit)) => {
                let fault = FunctionFailure::ResponseTooLarge(limit);
                (
                    fault.document(id),
                    fault.end_status(),
                    OutcomeLabel::FunctionError,
                )
            }
            CompletionCause::Fault(fault) => {
                let ended = match fault {
                    FunctionFailure::Exited(_)
                    | FunctionFailure::Stopped
                    | FunctionFailure::DiskShareExceeded
                    | FunctionFailure::Extension { .. } => OutcomeLabel::Exit,
                    FunctionFailure::MemoryPressure => OutcomeLabel::MemoryPressure,
                    _ => OutcomeLabel::InitError,
                };
                (fault.document(id), fault.end_status(), ended)
            }
            CompletionCause::TimedOut => (
                fault::timeout_document(id, self.log_timeout(id, invocation.class)),
                EndStatus::Timeout,
                OutcomeLabel::Timeout,
            ),
        };
        InvocationResult {
            payload,
            status,
            ended,
        }
    }

    fn respond(
        &self,
        current: CurrentInvocation,
        resolved: InvocationResult,
        duration_us: u64,
        log_tail: Vec<u8>,
    ) {
        let mut report = Box::new(self.run_report(&current, duration_us));
        report.set_failure(resolved.failure());
        let (invocation, InvocationResult { payload, ended, .. }) = (current.invocation, resolved);
        let wanted = invocation.log_tail;
        self.metrics.times.invoke.observe(seconds(duration_us));
        self.metrics.in_flight.dec();
        self.metrics.ended(ended);
        if let Some(measured) = self.log.measured() {
            let invoked = InvocationSample {
                is_error: ended != OutcomeLabel::Success,
                is_provisioned: self.is_provisioned,
                duration_us,
            };
            measured.record_invocation(&invocation.invoked_arn, invoked);
        }
        debug!(
            request_id = invocation.request_id,
            duration_us,
            ?ended,
            "an invocation completed"
        );
        let free = invocation
            .reply
            .received
            .count_idle(|| self.pool.free_count());
        invocation.respond(InvocationOutcome {
            function_error: match ended {
                OutcomeLabel::Success => "",
                _ if !self.is_restoring() => "Unhandled",
                // The Lambda API turns these two into its errors of the same names.
                OutcomeLabel::Timeout => "SnapStartTimeoutException",
                _ => "SnapStartException",
            },
            payload,
            log_tail: if wanted {
                log_tail.into()
            } else {
                Bytes::new()
            },
            billed_ms: u32::try_from(billed_ms(duration_us)).unwrap_or(u32::MAX),
            report: Some(report),
            free,
        });
    }

    fn push_lines(&self, over: EndLinesInput<'_>, now: u64) {
        let read_peak = {
            let inner = self.inner();
            let is_old = now.saturating_sub(inner.peak.read_us) > PEAK_EVERY_US;
            let is_unknown = inner.peak.read_us == 0 || !self.pool.memory.is_measured();
            let memory = &self.pool.shared.memory;
            over.is_wanted || is_unknown || (is_old && memory.may_read_peak(now, over.duration_us))
        };
        let peak = read_peak
            .then(|| {
                self.launched
                    .control
                    .get()
                    .and_then(|c| c.memory_peak_bytes())
            })
            .flatten();
        let mut inner = self.inner();
        if read_peak {
            inner.peak.read_us = now;
        }
        if let Some(bytes) = peak {
            inner.peak.mib = inner.peak.mib.max(mib(bytes));
            let (peak_mib, now) = (inner.peak.mib.into(), MonotonicMs(now / 1_000));
            self.pool
                .memory
                .update_profile(|profile| profile.on_run(peak_mib, now));
        }
        let report = Report {
            request_id: over.request_id,
            duration_us: over.duration_us,
            share_ms: over.share_ms,
            memory_mib: self.pool.memory_mib(),
            max_memory_used_mib: inner.peak.mib.min(self.pool.memory_mib()),
            init_us: inner.times.init_us.take(),
            restore_us: inner.times.restore_us.take(),
            status: over.status.clone(),
        };
        drop(inner);
        self.log
            .record_billing(report.billed_ms(), self.is_provisioned);
        self.write_end_lines(&over, &report);
        if let Some(hub) = self.log.hub() {
            hub.report(&report, over.trace_id, over.overhead_us);
        }
    }

    /// Writes the log lines of a completed invocation.
    fn write_end_lines(&self, over: &EndLinesInput<'_>, report: &Report<'_>) {
        let done = Record::RuntimeDone {
            request_id: over.request_id,
            status: &report.status,
            duration_us: over.duration_us,
            produced_bytes: over.produced_bytes,
            spans: Vec::new(),
            trace_id: over.trace_id,
        };
        self.log
            .write_platform(LinePosition::AtEnd, &done, || end_line(over.request_id));
        let start = |overhead_us| self.clock.unix_ms().saturating_sub(overhead_us / 1_000);
        let span = |us| Span::new("extensionOverhead", start(us), us);
        let record = Record::Report(ReportInfo {
            report,
            spans: over.overhead_us.map(span).into_iter().collect(),
            trace_id: over.trace_id,
        });
        self.log.write_platform(LinePosition::AtEnd, &record, || {
            report.line_with_trace(over.trace_id)
        });
    }
}
