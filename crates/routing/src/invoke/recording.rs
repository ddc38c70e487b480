//! The record of an invocation. The gateway writes it, because only the gateway sees the wait for a
//! sandbox, a throttle or a lost worker. The worker's measurements arrive with the response.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use hearth_core::function::{Function, FunctionConfig};
use hearth_core::ids::{NodeId, UnixMs};
use hearth_core::logs::{GroupName, LoggingConfig};
use hearth_core::metrics::SeriesKey;
use hearth_proto::internal::v1::RunReport;
use hearth_proto::internal::v1::run_report::Failure;
use hearth_records::{
    ErrorSummary, FunctionInfo, InvocationRecord, Measurements, Outcome, Payload, PayloadPolicy,
    PayloadRecord, Phases, Record, RecordClass, RecordSampler, RecordStream, SandboxInfo,
    TraceHeader, TraceSampler, Trigger,
};
use sha2::{Digest as _, Sha256};

use super::{InvokeCall, InvokeError, InvokeOutcome, InvokerDeps};
use crate::lineage;

/// The settings and the state for the records, traces and metrics of one version.
#[derive(Debug)]
pub struct VersionTelemetry {
    pub stream: RecordStream,
    pub records: RecordSampler,
    /// The value of [`FunctionInfo::tags_digest`].
    pub tags_digest: String,
    /// The sampler of a function with `TracingConfig: Active`.
    traces: Option<TraceSampler>,
    payloads: PayloadPolicy,
    log_group: GroupName,
    memory_mib: u32,
    /// The invocations without a record since the last one with a record.
    skipped: AtomicU64,
    /// The series of the CloudWatch metric `Throttles`. They are computed at the first throttle.
    pub(crate) throttles: OnceLock<Vec<SeriesKey>>,
}

impl VersionTelemetry {
    pub(crate) fn new(function: &Function, config: &FunctionConfig) -> Self {
        let (name, group) = (&function.name, LoggingConfig::from_config(config).group);
        let log_group = GroupName::configured_or_default(name, group.as_deref());
        // Harmless: For an invalid name, workers also write to the function's default group.
        let log_group = log_group.unwrap_or_else(|_| GroupName::for_function(name));
        let tracing = config.other_fields.get("TracingConfig");
        let is_traced = tracing.is_some_and(|json| json.contains("\"Active\""));
        let tags: Vec<_> = function
            .tags
            .iter()
            .filter(|(key, _)| *key != PayloadPolicy::TAG)
            .collect();
        let digest = Sha256::digest(serde_json::to_vec(&tags).expect("tags are strings"));
        Self {
            tags_digest: hex::encode(&digest[..8]),
            stream: RecordStream::new(name, &log_group),
            records: RecordSampler::default(),
            traces: is_traced.then(TraceSampler::default),
            payloads: PayloadPolicy::from_tags(&function.tags),
            log_group,
            memory_mib: config.memory_mib,
            skipped: AtomicU64::new(0),
            throttles: OnceLock::new(),
        }
    }
}

/// The cause of an invocation, for its record.
#[derive(Clone, Debug, Default)]
pub struct InvocationOrigin {
    pub trigger: Trigger,
    /// The time since which the event has waited for this attempt.
    pub queued: Option<UnixMs>,
    /// The ids of the traces of a batch's messages.
    pub trace_ids: Vec<String>,
}

impl From<Trigger> for InvocationOrigin {
    fn from(trigger: Trigger) -> Self {
        Self {
            trigger,
            ..Self::default()
        }
    }
}

/// The last attempt to hand an invocation to a worker.
#[derive(Debug)]
pub(super) struct Dispatch {
    pub(super) worker: NodeId,
    pub(super) sent_us: u64,
    pub(super) report: Option<Box<RunReport>>,
}

/// An invocation in progress. If it is dropped before it finishes, it is recorded as canceled.
pub(super) struct Recording<'a> {
    pub(super) call: InvokeCall,
    pub(super) dispatch: Option<Dispatch>,
    /// The trace header that the invocation arrived with. `call` has the one for the function.
    received_header: String,
    deps: &'a InvokerDeps,
    started_us: u64,
    span_id: u64,
    is_sampled: bool,
    is_finished: bool,
}

type InvokeResult = Result<InvokeOutcome, InvokeError>;

impl<'a> Recording<'a> {
    /// Starts the span of an invocation, and decides whether X-Ray shows it.
    pub(super) fn begin(deps: &'a InvokerDeps, mut call: InvokeCall) -> Self {
        let (clock, random) = (&deps.node_env.clock, &deps.node_env.random);
        let (started_us, span_id) = (clock.monotonic_us(), random.u64());
        let mut received_header = std::mem::take(&mut call.trace_id);
        let mut header = TraceHeader::parse(&received_header);
        if header.root.is_none() {
            let chance = [random.u64(), random.u64()];
            let generated = lineage::new_trace_id(UnixMs(clock.unix_ms()), chance);
            received_header = format!("{received_header};{generated}");
            header = TraceHeader::parse(&received_header);
        }
        // As on AWS, a consumer does not inherit a producer's decision not to trace.
        let is_async = call.origin.trigger.is_async;
        let decision = header.sampled.filter(|sampled| *sampled || !is_async);
        let sampler = call.entry.telemetry.traces.as_ref();
        let is_sampled = decision
            .unwrap_or_else(|| sampler.is_some_and(|one| one.sample(started_us / 1_000, span_id)));
        call.trace_id = header.for_children(span_id, is_sampled);
        Self {
            call,
            dispatch: None,
            received_header,
            deps,
            started_us,
            span_id,
            is_sampled,
            is_finished: false,
        }
    }

    /// Records the result, if the budget of its class allows. `None`: the caller stopped waiting.
    pub(super) fn finish(&mut self, result: Option<&InvokeResult>) {
        self.is_finished = true;
        let now_us = self.deps.node_env.clock.monotonic_us();
        let (measured, mut outcome) = (self.measure(now_us), self.outcome(result));
        let mut error = None;
        if let (Outcome::Success, Some(Ok(response))) = (outcome, result) {
            error = ErrorSummary::from_response(&self.call.origin.trigger, &response.payload);
            if error.is_some() {
                outcome = Outcome::Error;
            }
        }
        let telemetry = &self.call.entry.telemetry;
        let admit = |class| telemetry.records.admit(class, now_us);
        let is_kept = match outcome {
            Outcome::Success => {
                let is_slow =
                    telemetry.records.is_slow(measured.gateway_us) || measured.init_us > 0;
                (self.is_sampled && admit(RecordClass::Traced))
                    || (is_slow && admit(RecordClass::Slow))
                    || admit(RecordClass::Success)
            }
            Outcome::Throttled => admit(RecordClass::Throttle),
            _ => admit(RecordClass::Failure),
        };
        if is_kept {
            let mut record = self.record(measured, outcome);
            record.error = error.or_else(|| {
                result
                    .filter(|_| outcome != Outcome::Success)
                    .map(summarize)
            });
            self.store(record, result);
        } else {
            telemetry.skipped.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn report(&self) -> Option<&RunReport> {
        self.dispatch.as_ref()?.report.as_deref()
    }

    fn outcome(&self, result: Option<&InvokeResult>) -> Outcome {
        match result {
            None => Outcome::Canceled,
            Some(Ok(response)) if response.function_error.is_empty() => Outcome::Success,
            Some(Ok(_)) => match self.report().map(RunReport::failure) {
                None | Some(Failure::Unspecified) => Outcome::Error,
                Some(Failure::Timeout) => Outcome::Timeout,
                Some(Failure::OutOfMemory) => Outcome::OutOfMemory,
                Some(Failure::MemoryPressure) => Outcome::PlatformError,
                Some(Failure::Crash) => Outcome::Crash,
                Some(Failure::InitError) => Outcome::InitError,
            },
            Some(Err(InvokeError::Throttled { .. } | InvokeError::Limited { .. })) => {
                Outcome::Throttled
            }
            // Harmless: the caller gets the error, and this only classifies it.
            Some(Err(_)) => Outcome::PlatformError,
        }
    }

    fn measure(&self, now_us: u64) -> Measurements {
        let sent_us = self.dispatch.as_ref().map_or(now_us, |one| one.sent_us);
        let round_trip_us = now_us.saturating_sub(sent_us);
        // Without a report, all time on the worker counts as the run phase.
        let own = Measurements {
            gateway_us: now_us.saturating_sub(self.started_us),
            round_trip_us,
            worker_us: round_trip_us,
            run_us: round_trip_us,
            ..Measurements::default()
        };
        self.report().map_or(own, |report| Measurements {
            worker_us: report.worker_us,
            run_us: report.run_us,
            throttled_us: report.throttled_us,
            paused_us: report.paused_us,
            code_us: report.code_us,
            init_us: report.init_us,
            idle_us: report.idle_us,
            ..own
        })
    }

    fn record(&self, mut measured: Measurements, outcome: Outcome) -> InvocationRecord {
        let (call, entry) = (&self.call, &self.call.entry);
        let end_us = self.deps.node_env.clock.unix_us();
        let started_us = end_us.saturating_sub(measured.gateway_us);
        let waited_us = |queued: UnixMs| started_us.saturating_sub(queued.0.saturating_mul(1_000));
        measured.queue_us = call.origin.queued.map_or(0, waited_us);
        let phases = Phases::from_measurements(&measured);
        let header = TraceHeader::parse(&self.received_header);
        let mut trace = header.context(self.span_id, self.is_sampled);
        let ids = call.origin.trace_ids.iter();
        trace.linked_trace_ids = ids.filter(|id| **id != trace.trace_id).cloned().collect();
        let sandbox = self.dispatch.as_ref().zip(self.report());
        let qualifier = call.invoked_arn.get(entry.arn.len() + 1..);
        let skipped = entry.telemetry.skipped.swap(0, Ordering::Relaxed);
        InvocationRecord {
            request_id: call.request_id.clone(),
            trace,
            function: FunctionInfo {
                function_name: entry.key.function.to_string(),
                version: entry.key.version.to_string(),
                qualifier: qualifier.map(str::to_owned),
                tenant_id: call.tenant.as_ref().map(ToString::to_string),
                memory_mb: entry.telemetry.memory_mib,
                timeout_seconds: entry.timeout_s,
                log_group: entry.telemetry.log_group.to_string(),
                tags_digest: entry.telemetry.tags_digest.clone(),
            },
            start_time_us: started_us - measured.queue_us,
            duration_us: phases.total_us(),
            outcome,
            error: None,
            trigger: call.origin.trigger.clone(),
            phases,
            sandbox: sandbox.map(|(dispatch, report)| SandboxInfo {
                worker_id: dispatch.worker.0.to_string(),
                cold_start: phases.init_us > 0,
                cpu_us: report.cpu_us,
                max_memory_used_mb: report.max_memory_used_mib,
                billed_ms: report.billed_ms,
                log_stream: report.log_stream.clone(),
                concurrency: Some(report.concurrency).filter(|count| *count > 0),
            }),
            skipped: (skipped > 0).then_some(skipped),
        }
    }

    fn store(&self, record: InvocationRecord, result: Option<&InvokeResult>) {
        let (entry, has_failed) = (&self.call.entry, record.outcome != Outcome::Success);
        let telemetry = &entry.telemetry;
        let push = |record| {
            self.deps
                .records
                .push(&entry.key.account, &telemetry.stream, record)
        };
        if telemetry.payloads.includes(has_failed) {
            // Harmless: The record has the error. A failed attempt has no payload.
            let response = result.and_then(|result| Some(&result.as_ref().ok()?.payload));
            for (is_response, bytes) in [(false, Some(&self.call.payload)), (true, response)] {
                // A streamed response is empty here.
                let Some(bytes) = bytes.filter(|bytes| !bytes.is_empty()) else {
                    continue;
                };
                push(Record::Payload(Box::new(PayloadRecord {
                    span_id: record.trace.span_id.clone(),
                    end_time_us: record.end_time_us(),
                    is_response,
                    payload: Payload::new(bytes),
                })));
            }
        }
        push(Record::Invocation(Box::new(record)));
    }
}

impl Drop for Recording<'_> {
    fn drop(&mut self) {
        if !self.is_finished {
            self.finish(None);
        }
    }
}

fn summarize(result: &InvokeResult) -> ErrorSummary {
    match result {
        Ok(response) if response.function_error.starts_with("SnapStart") => ErrorSummary {
            kind: response.function_error.clone(),
            ..ErrorSummary::from_document(&response.payload)
        },
        Ok(response) => ErrorSummary::from_document(&response.payload),
        Err(InvokeError::Throttled { reason }) => ErrorSummary::new(reason, "Rate exceeded"),
        Err(InvokeError::Limited { limit, reason, .. }) => {
            ErrorSummary::new(limit.name().unwrap_or(reason), limit.message())
        }
        Err(error @ InvokeError::MemoryPressure) => {
            ErrorSummary::new("MemoryPressure", &error.to_string())
        }
        Err(error) => ErrorSummary::new("ServiceException", &error.to_string()),
    }
}
