//! The log levels of the platform's records, by which a JSON log is filtered.

use hearth_core::logs::SystemLevel;

use super::event::Record;
use crate::rules::extensions::State;
use crate::rules::report::EndStatus;

fn of_status(status: &EndStatus, well: SystemLevel) -> SystemLevel {
    match status {
        EndStatus::Success => well,
        EndStatus::Timeout | EndStatus::Error(_) => SystemLevel::Warn,
    }
}

impl Record<'_> {
    /// Returns the record's level, from the table "System log level event mapping" of the page
    /// "Log-level filtering"
    /// (<https://docs.aws.amazon.com/lambda/latest/dg/monitoring-cloudwatchlogs-log-level.html>).
    /// `None`: the record is not the platform's.
    pub(crate) fn level(&self) -> Option<SystemLevel> {
        let level = match self {
            Self::InitStart { .. }
            | Self::RestoreStart { .. }
            | Self::Start { .. }
            | Self::Subscribed { .. } => SystemLevel::Info,
            Self::InitRuntimeDone { status, .. }
            | Self::RestoreRuntimeDone { status }
            | Self::RuntimeDone { status, .. } => of_status(status, SystemLevel::Debug),
            Self::InitReport { info, status, .. } => {
                // A successful on-demand initialization is logged only at the debug level, because
                // the invocation's report includes its duration too.
                let is_in_report = info.initialization_type == "on-demand";
                let well = if is_in_report {
                    SystemLevel::Debug
                } else {
                    SystemLevel::Info
                };
                of_status(status, well)
            }
            Self::RestoreReport { status, .. } => of_status(status, SystemLevel::Info),
            Self::Report(info) => of_status(&info.report.status, SystemLevel::Info),
            Self::Extension(extension) => match extension.state {
                State::InitError | State::ExitError | State::Exited | State::LaunchError => {
                    SystemLevel::Warn
                }
                State::Started | State::Registered | State::Ready | State::Running => {
                    SystemLevel::Info
                }
            },
            Self::LogsDropped(_) => SystemLevel::Warn,
            Self::Line { .. } => return None,
        };
        Some(level)
    }

    /// Whether a log with this `SystemLogLevel` includes the record.
    pub(crate) fn is_within(&self, chosen: SystemLevel) -> bool {
        self.level().is_some_and(|level| level >= chosen)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::report::Report;
    use crate::rules::telemetry::event::{InitInfo, ReportInfo};

    fn shown(record: &Record<'_>) -> [bool; 3] {
        [SystemLevel::Debug, SystemLevel::Info, SystemLevel::Warn].map(|l| record.is_within(l))
    }

    const DEBUG: [bool; 3] = [true, false, false];
    const INFO: [bool; 3] = [true, true, false];
    const WARN: [bool; 3] = [true, true, true];

    #[test]
    fn levels_are_those_of_the_table() {
        let info = |initialization_type| InitInfo {
            initialization_type,
            phase: "init",
        };
        let init = |kind, status| {
            shown(&Record::InitReport {
                info: info(kind),
                status,
                duration_us: 1,
            })
        };
        let report = |status: &EndStatus| {
            let report = &Report {
                share_ms: None,
                request_id: "r",
                duration_us: 1,
                memory_mib: 1,
                max_memory_used_mib: 1,
                init_us: None,
                restore_us: None,
                status: status.clone(),
            };
            let (spans, trace_id) = (Vec::new(), "");
            shown(&Record::Report(ReportInfo {
                report,
                spans,
                trace_id,
            }))
        };
        let done = |status| {
            let info = info("on-demand");
            shown(&Record::InitRuntimeDone { info, status })
        };
        let (well, badly) = (&EndStatus::Success, &EndStatus::Timeout);
        assert_eq!(
            [init("on-demand", well), init("on-demand", badly)],
            [DEBUG, WARN]
        );
        assert_eq!(init("provisioned-concurrency", well), INFO);
        assert_eq!([report(well), report(badly)], [INFO, WARN]);
        assert_eq!([done(well), done(badly)], [DEBUG, WARN]);
        let start = Record::Start {
            request_id: "r",
            version: "1",
            trace_id: "",
        };
        assert_eq!(shown(&start), INFO);
    }
}
