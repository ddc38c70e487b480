//! Events of the Telemetry API in AWS's schema (Lambda Telemetry API `Event` schema reference):
//! `time`, `type`, `record`.

use hearth_core::ids::timestamp;
use hearth_core::tenant::TenantId;
use serde::Serialize;
use serde_json::json;

use super::batch::{DroppedEvents, RenderedEvent};
use super::runtime::RuntimeVersion;
use super::subscription::{Audience, EventCategory};
use crate::rules::extensions::Extension;
use crate::rules::metering::billed_ms;
use crate::rules::report::EndStatus;

/// The initialization type and phase that the telemetry events of an init phase report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct InitInfo {
    /// `on-demand`, `provisioned-concurrency` or `snap-start`.
    pub(crate) initialization_type: &'static str,
    /// `init`, or `invoke` when an invocation waits for the initialization.
    pub(crate) phase: &'static str,
}

/// A timed part of an invocation, as listed in the `spans` of a telemetry event.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Span {
    /// AWS's name: `responseLatency`, `responseDuration`, `runtimeOverhead`, `extensionOverhead`.
    pub(crate) name: &'static str,
    /// The start, in the form of [`timestamp`].
    pub(crate) start: String,
    /// The duration, milliseconds.
    pub(crate) duration_ms: f64,
}

impl Span {
    /// Creates a span from its start and its duration in microseconds.
    pub(crate) fn new(name: &'static str, start_unix_ms: u64, duration_us: u64) -> Self {
        Self {
            name,
            start: timestamp(start_unix_ms),
            duration_ms: ms(duration_us),
        }
    }
}

/// Contents of `platform.report`.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ReportInfo<'a> {
    /// The numbers of the REPORT line.
    pub(crate) report: &'a crate::rules::report::Report<'a>,
    /// `extensionOverhead`, if there was any.
    pub(crate) spans: Vec<Span>,
    /// X-Amzn-Trace-Id; may be empty.
    pub(crate) trace_id: &'a str,
}

/// The contents of an event, by type.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Record<'a> {
    /// `platform.initStart`.
    InitStart {
        /// The type and phase of the initialization.
        info: InitInfo,
        /// The runtime; `None` for a function that uses an image.
        runtime: Option<&'a RuntimeVersion>,
        /// The function's unqualified name.
        function: &'a str,
        /// The function's version: `$LATEST` or a number.
        version: &'a str,
    },
    /// `platform.initRuntimeDone`: the runtime requested its first event, or failed.
    InitRuntimeDone {
        /// The type and phase of the initialization.
        info: InitInfo,
        /// The result of the initialization.
        status: &'a EndStatus,
    },
    /// `platform.initReport`.
    InitReport {
        /// The type and phase of the initialization.
        info: InitInfo,
        /// The result of the initialization.
        status: &'a EndStatus,
        /// The duration of the phase, microseconds.
        duration_us: u64,
    },
    /// `platform.restoreStart`, with the fields of `platform.initStart`.
    RestoreStart {
        runtime: Option<&'a RuntimeVersion>,
        function: &'a str,
        version: &'a str,
    },
    /// `platform.restoreRuntimeDone`: the after-restore hooks completed, or failed.
    RestoreRuntimeDone { status: &'a EndStatus },
    /// `platform.restoreReport`.
    RestoreReport {
        status: &'a EndStatus,
        duration_us: u64,
    },
    /// `platform.extension`: the state of an extension after the init phase.
    Extension(&'a Extension),
    /// `platform.telemetrySubscription`.
    Subscribed {
        /// The extension's name.
        name: &'a str,
        /// The categories that the extension subscribes to.
        categories: &'a [EventCategory],
    },
    /// `platform.start`.
    Start {
        /// The invocation's id.
        request_id: &'a str,
        /// The function's version: `$LATEST` or a number.
        version: &'a str,
        /// X-Amzn-Trace-Id; may be empty.
        trace_id: &'a str,
    },
    /// `platform.runtimeDone`.
    RuntimeDone {
        /// The invocation's id.
        request_id: &'a str,
        /// The result of the invocation in the runtime.
        status: &'a EndStatus,
        /// The time from the event to the runtime's next request for one, microseconds.
        duration_us: u64,
        /// The length of the response, bytes.
        produced_bytes: u64,
        /// The spans with the response latency and the runtime's overhead.
        spans: Vec<Span>,
        /// X-Amzn-Trace-Id; may be empty.
        trace_id: &'a str,
    },
    /// `platform.report`.
    Report(ReportInfo<'a>),
    /// `platform.logsDropped`.
    LogsDropped(DroppedEvents),
    /// A line that the function or an extension printed.
    Line {
        /// The source of the line.
        category: EventCategory,
        /// The line without its newline.
        text: &'a str,
    },
}

/// Converts microseconds to fractional milliseconds, the unit of durations in telemetry events.
#[expect(
    clippy::cast_precision_loss,
    reason = "a duration of a day has 37 bits"
)]
fn ms(us: u64) -> f64 {
    us as f64 / 1_000.0
}

fn status(status: &EndStatus) -> (&'static str, Option<&str>) {
    match status {
        EndStatus::Success => ("success", None),
        EndStatus::Timeout => ("timeout", None),
        EndStatus::Error(kind) if kind.starts_with("Sandbox.") => ("failure", Some(kind)),
        EndStatus::Error(kind) => ("error", Some(kind)),
    }
}

/// Adds the status to a record, and the error type, spans and tracing information if there are any.
fn with(
    mut record: serde_json::Value,
    end: &EndStatus,
    spans: &[Span],
    trace_id: &str,
) -> serde_json::Value {
    let (word, error_type) = status(end);
    record["status"] = word.into();
    if let Some(error_type) = error_type {
        record["errorType"] = error_type.into();
    }
    if !spans.is_empty() {
        record["spans"] = json!(spans);
    }
    traced(record, trace_id)
}

fn traced(mut record: serde_json::Value, trace_id: &str) -> serde_json::Value {
    if !trace_id.is_empty() {
        record["tracing"] = json!({"type": "X-Amzn-Trace-Id", "value": trace_id});
    }
    record
}

impl Record<'_> {
    /// Returns the criteria that select the subscribers for this event.
    pub(crate) fn audience(&self) -> Audience {
        let has_logs = match self {
            Self::Start { .. }
            | Self::RuntimeDone { .. }
            | Self::Report(_)
            | Self::Extension(_)
            | Self::LogsDropped(_)
            | Self::Line { .. } => true,
            Self::InitStart { .. }
            | Self::InitRuntimeDone { .. }
            | Self::InitReport { .. }
            | Self::RestoreStart { .. }
            | Self::RestoreRuntimeDone { .. }
            | Self::RestoreReport { .. }
            | Self::Subscribed { .. } => false,
        };
        let category = self.category();
        Audience { category, has_logs }
    }

    fn category(&self) -> EventCategory {
        match self {
            Self::Line { category, .. } => *category,
            Self::InitStart { .. }
            | Self::InitRuntimeDone { .. }
            | Self::InitReport { .. }
            | Self::RestoreStart { .. }
            | Self::RestoreRuntimeDone { .. }
            | Self::RestoreReport { .. }
            | Self::Extension(_)
            | Self::Subscribed { .. }
            | Self::Start { .. }
            | Self::RuntimeDone { .. }
            | Self::Report(_)
            | Self::LogsDropped(_) => EventCategory::Platform,
        }
    }

    fn kind(&self) -> &'static str {
        match self {
            Self::InitStart { .. } => "platform.initStart",
            Self::InitRuntimeDone { .. } => "platform.initRuntimeDone",
            Self::InitReport { .. } => "platform.initReport",
            Self::RestoreStart { .. } => "platform.restoreStart",
            Self::RestoreRuntimeDone { .. } => "platform.restoreRuntimeDone",
            Self::RestoreReport { .. } => "platform.restoreReport",
            Self::Extension(_) => "platform.extension",
            Self::Subscribed { .. } => "platform.telemetrySubscription",
            Self::Start { .. } => "platform.start",
            Self::RuntimeDone { .. } => "platform.runtimeDone",
            Self::Report(_) => "platform.report",
            Self::LogsDropped(_) => "platform.logsDropped",
            Self::Line { category, .. } => category.as_str(),
        }
    }

    fn body(&self) -> serde_json::Value {
        match self {
            Self::InitStart {
                info,
                runtime,
                function,
                version,
            } => start_record(json!(info), *runtime, function, version),
            Self::RestoreStart {
                runtime,
                function,
                version,
            } => start_record(json!({}), *runtime, function, version),
            Self::RestoreRuntimeDone { status } => with(json!({}), status, &[], ""),
            Self::RestoreReport {
                status,
                duration_us,
            } => {
                let record = json!({"metrics": {"durationMs": ms(*duration_us)}});
                with(record, status, &[], "")
            }
            Self::InitRuntimeDone { info, status } => with(json!(info), status, &[], ""),
            Self::InitReport {
                info,
                status,
                duration_us,
            } => {
                let mut record = json!(info);
                record["metrics"] = json!({"durationMs": ms(*duration_us)});
                with(record, status, &[], "")
            }
            Self::Extension(extension) => extension_record(extension),
            Self::Subscribed { name, categories } => {
                let types: Vec<_> = categories
                    .iter()
                    .map(|category| category.as_str())
                    .collect();
                json!({"name": name, "state": "Subscribed", "types": types})
            }
            Self::Start {
                request_id,
                version,
                trace_id,
            } => traced(
                json!({"requestId": request_id, "version": version}),
                trace_id,
            ),
            Self::RuntimeDone {
                request_id,
                status,
                duration_us,
                produced_bytes,
                spans,
                trace_id,
            } => {
                let metrics =
                    json!({"durationMs": ms(*duration_us), "producedBytes": produced_bytes});
                let record = json!({"requestId": request_id, "metrics": metrics});
                with(record, status, spans, trace_id)
            }
            Self::Report(info) => report_record(info),
            Self::LogsDropped(dropped) => json!({
                "reason": "Some logs were dropped because the downstream consumer is slower than the logs production rate",
                "droppedRecords": dropped.records,
                "droppedBytes": dropped.bytes,
            }),
            Self::Line { text, .. } => (*text).into(),
        }
    }

    /// Whether the event is about an invocation, and so about the invocation's tenant.
    fn is_invocation_event(&self) -> bool {
        match self {
            Self::Start { .. } | Self::RuntimeDone { .. } | Self::Report(_) => true,
            Self::InitStart { .. }
            | Self::InitRuntimeDone { .. }
            | Self::InitReport { .. }
            | Self::RestoreStart { .. }
            | Self::RestoreRuntimeDone { .. }
            | Self::RestoreReport { .. }
            | Self::Extension(_)
            | Self::Subscribed { .. }
            | Self::LogsDropped(_)
            | Self::Line { .. } => false,
        }
    }

    /// Returns the event in the form in which it is sent. "The tenantId property is included for
    /// platforms events (like platform.start and platform.report)".
    pub(crate) fn render(&self, unix_ms: u64, tenant: Option<&TenantId>) -> RenderedEvent {
        let mut body = self.body();
        if let Some(tenant) = tenant
            && self.is_invocation_event()
        {
            body["tenantId"] = tenant.as_str().into();
        }
        let event = json!({"time": timestamp(unix_ms), "type": self.kind(), "record": body});
        event.to_string().into_bytes().into()
    }
}

fn start_record(
    mut record: serde_json::Value,
    runtime: Option<&RuntimeVersion>,
    function: &str,
    version: &str,
) -> serde_json::Value {
    if let Some(runtime) = runtime {
        record["runtimeVersion"] = runtime.name.as_str().into();
        record["runtimeVersionArn"] = runtime.arn.as_str().into();
    }
    record["functionName"] = function.into();
    record["functionVersion"] = version.into();
    record
}

fn extension_record(extension: &Extension) -> serde_json::Value {
    let state = extension.state.to_string();
    let mut record = json!({"name": extension.name, "state": state, "events": extension.events()});
    if let Some(error_type) = &extension.error_type {
        record["errorType"] = error_type.as_str().into();
    }
    record
}

fn report_record(info: &ReportInfo<'_>) -> serde_json::Value {
    let report = info.report;
    let mut metrics = json!({
        "durationMs": ms(report.duration_us),
        "billedDurationMs": report.billed_ms(),
        "memorySizeMB": report.memory_mib,
        "maxMemoryUsedMB": report.max_memory_used_mib,
    });
    if let Some((restore_us, hooks_us)) = report.restore_us.zip(report.init_us) {
        metrics["restoreDurationMs"] = ms(restore_us).into();
        metrics["billedRestoreDurationMs"] = billed_ms(hooks_us).into();
    } else if let Some(init_us) = report.init_us {
        metrics["initDurationMs"] = ms(init_us).into();
    }
    let record = json!({"requestId": report.request_id, "metrics": metrics});
    with(record, &report.status, &info.spans, info.trace_id)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::report::Report;

    const AT: u64 = 1_665_532_815_064;

    fn rendered(record: &Record<'_>) -> serde_json::Value {
        serde_json::from_slice(&record.render(AT, None)).unwrap()
    }

    #[test]
    fn events_have_the_members_of_the_schema() {
        let info = InitInfo {
            initialization_type: "on-demand",
            phase: "init",
        };
        let (function, version) = ("f", "$LATEST");
        let start = rendered(&Record::InitStart {
            info,
            runtime: Some(&RuntimeVersion::new("python3.13", "arn".to_owned())),
            function,
            version,
        });
        assert_eq!(
            start,
            json!({"time": "2022-10-12T00:00:15.064Z", "type": "platform.initStart", "record": {
                "initializationType": "on-demand", "phase": "init", "runtimeVersion": "python:3.13", "runtimeVersionArn": "arn",
                "functionName": "f", "functionVersion": "$LATEST"}})
        );
        let status = EndStatus::Error("Extension.Crash".to_owned());
        let done = rendered(&Record::RuntimeDone {
            request_id: "r",
            status: &status,
            duration_us: 1_500,
            produced_bytes: 2,
            spans: vec![Span::new("responseLatency", AT, 1_000)],
            trace_id: "Root=1",
        });
        assert_eq!(
            done["record"],
            json!({"requestId": "r", "status": "error", "errorType": "Extension.Crash",
                "metrics": {"durationMs": 1.5, "producedBytes": 2},
                "spans": [{"name": "responseLatency", "start": "2022-10-12T00:00:15.064Z", "durationMs": 1.0}],
                "tracing": {"type": "X-Amzn-Trace-Id", "value": "Root=1"}})
        );
    }

    #[test]
    fn a_report_has_the_numbers_of_its_line() {
        let report = Report {
            share_ms: None,
            request_id: "r",
            duration_us: 1_234,
            memory_mib: 128,
            max_memory_used_mib: 36,
            init_us: Some(104_996),
            restore_us: None,
            status: EndStatus::Success,
        };
        let event = rendered(&Record::Report(ReportInfo {
            report: &report,
            spans: Vec::new(),
            trace_id: "",
        }));
        assert_eq!(
            event["record"],
            json!({"requestId": "r", "status": "success", "metrics": {"durationMs": 1.234, "billedDurationMs": 107,
                "memorySizeMB": 128, "maxMemoryUsedMB": 36, "initDurationMs": 104.996}})
        );
    }

    #[test]
    fn events_of_an_invocation_name_its_tenant() {
        let blue: TenantId = "blue".parse().unwrap();
        let of = |record: &Record<'_>| -> serde_json::Value {
            serde_json::from_slice(&record.render(AT, Some(&blue))).unwrap()
        };
        let start = Record::Start {
            request_id: "r",
            version: "7",
            trace_id: "",
        };
        assert_eq!(
            of(&start)["record"],
            json!({"requestId": "r", "version": "7", "tenantId": "blue"})
        );
        let (category, text) = (EventCategory::Function, "blue");
        assert_eq!(of(&Record::Line { category, text })["record"], text);
    }

    #[test]
    fn a_line_is_its_text() {
        let (category, text) = (EventCategory::Function, "say \"hi\"");
        let event = rendered(&Record::Line { category, text });
        assert_eq!(
            (event["type"].as_str(), event["record"].as_str()),
            (Some("function"), Some(text))
        );
    }
}
