//! Invocation completion: its log lines, its metrics and its response. [`super::sandbox`] decides
//! when an invocation completes.

use bytes::Bytes;
use hearth_proto::internal::v1::refused::Reason;
use tracing::debug;

use super::invocation::Invocation;
use super::sandbox::{Current, Ending, Post, Posted, Sandbox, mib};
use crate::invoke::outbox::Outcome;
use crate::logs::sink::When;
use crate::measured::Invoked;
use crate::metrics::{Ended, seconds};
use crate::rules::metering::billed_ms;
use crate::rules::report::{EndStatus, Report, end_line};
use crate::rules::telemetry::event::{Record, ReportFacts, Span};
use crate::runtime_api::fault::{self, Fault};

/// The minimum interval between two reads of the peak memory from the kernel. If the caller wants
/// the log tail, the peak is always read.
const PEAK_EVERY_US: u64 = 1_000_000;

/// The result of an invocation.
struct Resolved {
    payload: Bytes,
    status: EndStatus,
    ended: Ended,
}

/// The input for the log lines of a completed invocation.
struct Lines<'a> {
    request_id: &'a str,
    trace_id: &'a str,
    duration_us: u64,
    produced_bytes: u64,
    status: EndStatus,
    /// The time in which the invocation waited only for its extensions.
    overhead_us: Option<u64>,
    /// Whether the caller wants the lines.
    is_wanted: bool,
}

impl Posted {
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
    pub(super) fn finish(&self, current: Current, ending: Ending) {
        let Current {
            invocation,
            taken_us,
        } = current;
        let now = self.clock.monotonic_us();
        let produced_bytes = match &ending {
            Ending::Posted(posted) => posted.produced_bytes(),
            Ending::Fault(_) | Ending::TimedOut => 0,
        };
        let resolved = self.resolve(&invocation.request_id, ending);
        let duration_us = self.duration_us(now.saturating_sub(taken_us), &resolved.status);
        if let Some(hub) = self.log.hub() {
            hub.runtime_failed(&invocation, &resolved.status, duration_us);
        }
        let lines = Lines {
            request_id: &invocation.request_id,
            trace_id: &invocation.trace_id,
            duration_us,
            produced_bytes,
            status: resolved.status.clone(),
            overhead_us: None,
            is_wanted: invocation.log_tail,
        };
        self.push_lines(lines, now);
        let log_tail = self.log.take_tail();
        self.answer(invocation, resolved, duration_us, log_tail);
        self.log.end_said();
    }

    /// Rejects an invocation that was not started here. The gateway can send it to another sandbox.
    pub(super) fn refuse(&self, invocation: Invocation, reason: Reason) {
        if reason == Reason::Fenced {
            // The sandbox is still free.
            self.pool.on_given_back(self.id);
        }
        self.metrics.in_flight.dec();
        self.metrics.ended(Ended::Refused);
        invocation.refuse(reason, || self.pool.free());
    }

    /// Sends only the response, because the extensions still have work to do.
    pub(super) fn answer_early(&self, current: Current, ending: Ending) {
        let duration_us = self.clock.monotonic_us().saturating_sub(current.taken_us);
        let resolved = self.resolve(&current.invocation.request_id, ending);
        self.answer(current.invocation, resolved, duration_us, Vec::new());
    }

    /// Finishes an invocation after its response. Its extensions are done, or never will be.
    /// `status` is set if the final outcome differs from the runtime's response.
    pub(super) fn finish_post(&self, mut post: Post, status: Option<EndStatus>) {
        let now = self.clock.monotonic_us();
        let overhead_us = now.saturating_sub(post.runtime_done_us.unwrap_or(now));
        self.metrics.times.extensions.observe(seconds(overhead_us));
        let status = status.unwrap_or_else(|| post.status.clone());
        if status == EndStatus::Timeout {
            self.say_timeout(&post.request_id);
        }
        let duration_us = self.duration_us(now.saturating_sub(post.taken_us), &status);
        if let Some(hub) = self.log.hub().filter(|_| post.runtime_done_us.is_none()) {
            post.status = status.clone();
            hub.runtime_done(&post, now);
        }
        let lines = Lines {
            request_id: &post.request_id,
            trace_id: &post.trace_id,
            duration_us,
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
            let resolved = self.resolve(&post.request_id, Ending::Posted(posted));
            self.answer(current.invocation, resolved, duration_us, log_tail);
        }
        self.log.end_said();
    }

    /// Returns the reported duration of an invocation. For a timeout it is at most the timeout,
    /// even if the worker noticed it later.
    fn duration_us(&self, measured_us: u64, status: &EndStatus) -> u64 {
        match status {
            EndStatus::Timeout => measured_us.min(self.pool.timeout_us()),
            EndStatus::Success | EndStatus::Error(_) => measured_us,
        }
    }

    /// Logs a timeout. Returns its duration in ms.
    fn say_timeout(&self, request_id: &str) -> u64 {
        let timeout_ms = self.pool.timeout_us() / 1_000;
        let line = fault::timeout_line(self.clock.unix_ms(), request_id, timeout_ms);
        self.log.say_line(When::AtEnd, &format!("{line}\n\n"));
        timeout_ms
    }

    fn resolve(&self, id: &str, ending: Ending) -> Resolved {
        let (payload, status, ended) = match ending {
            Ending::Posted(Posted::Response(payload)) => {
                (payload, EndStatus::Success, Ended::Success)
            }
            Ending::Posted(Posted::Error(payload)) => {
                (payload, EndStatus::Success, Ended::FunctionError)
            }
            Ending::Posted(Posted::Streamed(_)) => {
                (Bytes::new(), EndStatus::Success, Ended::Success)
            }
            Ending::Posted(Posted::TooLarge(limit)) => {
                let fault = Fault::ResponseTooLarge(limit);
                (fault.document(id), fault.end_status(), Ended::FunctionError)
            }
            Ending::Fault(fault) => {
                let ended = match fault {
                    Fault::Exited(_) | Fault::Stopped | Fault::Extension { .. } => Ended::Exit,
                    _ => Ended::InitError,
                };
                (fault.document(id), fault.end_status(), ended)
            }
            Ending::TimedOut => (
                fault::timeout_document(id, self.say_timeout(id)),
                EndStatus::Timeout,
                Ended::Timeout,
            ),
        };
        Resolved {
            payload,
            status,
            ended,
        }
    }

    fn answer(
        &self,
        invocation: Invocation,
        resolved: Resolved,
        duration_us: u64,
        log_tail: Vec<u8>,
    ) {
        let Resolved { payload, ended, .. } = resolved;
        let wanted = invocation.log_tail;
        self.metrics.times.invoke.observe(seconds(duration_us));
        self.metrics.in_flight.dec();
        self.metrics.ended(ended);
        if let Some(measured) = self.log.measured() {
            let invoked = Invoked {
                is_error: ended != Ended::Success,
                is_provisioned: self.is_provisioned,
                duration_us,
            };
            measured.ended(&invocation.invoked_arn, invoked);
        }
        debug!(
            request_id = invocation.request_id,
            duration_us,
            ?ended,
            "an invocation ended"
        );
        let free = invocation.reply.received.with(|| self.pool.free());
        invocation.answer(Outcome {
            function_error: if ended == Ended::Success {
                ""
            } else {
                "Unhandled"
            },
            payload,
            log_tail: if wanted {
                log_tail.into()
            } else {
                Bytes::new()
            },
            billed_ms: u32::try_from(billed_ms(duration_us)).unwrap_or(u32::MAX),
            free,
        });
    }

    fn push_lines(&self, over: Lines<'_>, now: u64) {
        let read_peak = {
            let life = self.life();
            let is_old = now.saturating_sub(life.peak.read_us) > PEAK_EVERY_US;
            let is_unknown = life.peak.read_us == 0;
            over.is_wanted || is_unknown || (is_old && self.pool.shared.memory.may_read_peak(now))
        };
        let peak = read_peak
            .then(|| {
                self.launched
                    .control
                    .get()
                    .and_then(|c| c.memory_peak_bytes())
            })
            .flatten();
        let mut life = self.life();
        if read_peak {
            life.peak.read_us = now;
        }
        if let Some(bytes) = peak {
            life.peak.mib = life.peak.mib.max(mib(bytes));
        }
        let report = Report {
            request_id: over.request_id,
            duration_us: over.duration_us,
            memory_mib: self.pool.memory_mib(),
            max_memory_used_mib: life.peak.mib.min(self.pool.memory_mib()),
            init_us: life.times.init_us.take(),
            status: over.status.clone(),
        };
        drop(life);
        let billed_ms = billed_ms(report.billed_us());
        self.log.billed(billed_ms, self.is_provisioned);
        self.say_over(&over, &report);
        if let Some(hub) = self.log.hub() {
            hub.report(&report, over.trace_id, over.overhead_us);
        }
    }

    /// Writes the log lines of a completed invocation.
    fn say_over(&self, over: &Lines<'_>, report: &Report<'_>) {
        let done = Record::RuntimeDone {
            request_id: over.request_id,
            status: &report.status,
            duration_us: over.duration_us,
            produced_bytes: over.produced_bytes,
            spans: Vec::new(),
            trace_id: over.trace_id,
        };
        self.log
            .say(When::AtEnd, &done, || end_line(over.request_id));
        let start = |overhead_us| self.clock.unix_ms().saturating_sub(overhead_us / 1_000);
        let span = |us| Span::new("extensionOverhead", start(us), us);
        let record = Record::Report(ReportFacts {
            report,
            spans: over.overhead_us.map(span).into_iter().collect(),
            trace_id: over.trace_id,
        });
        self.log.say(When::AtEnd, &record, || report.line());
    }
}
