//! The platform's own lines in a function's log, and the tail of the log that `LogType=Tail`
//! returns. The formats are byte-for-byte the same as AWS's, tabs included, since programs parse
//! them. The billing of durations is in `metering`.

use std::collections::VecDeque;
use std::fmt;

use hearth_core::limits::LOG_TAIL_BYTES;
use hearth_records::TraceHeader;

use crate::rules::metering::{billed_ms, invocation_billed_ms};

/// A duration in microseconds, printed as AWS prints milliseconds: two decimals, rounded half up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct DisplayMillis(u64);

impl fmt::Display for DisplayMillis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hundredths = self.0.saturating_add(5) / 10;
        write!(f, "{}.{:02}", hundredths / 100, hundredths % 100)
    }
}

/// Returns `START RequestId: <id> Version: $LATEST` and a newline.
pub(crate) fn start_line(request_id: &str, version: &str) -> String {
    ["START RequestId: ", request_id, " Version: ", version, "\n"].concat()
}

/// Returns `END RequestId: <id>` and a newline.
pub(crate) fn end_line(request_id: &str) -> String {
    ["END RequestId: ", request_id, "\n"].concat()
}

/// The result of an invocation or an init phase, as shown in its log line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum EndStatus {
    /// Success, or an error that the function returned itself: nothing is printed.
    Success,
    /// `Status: timeout`.
    Timeout,
    /// `Status: error` and `Error Type: <type>`, such as `Runtime.ExitError`.
    Error(String),
}

impl EndStatus {
    fn write(&self, line: &mut String) {
        match self {
            Self::Success => {}
            Self::Timeout => line.push_str("\tStatus: timeout"),
            Self::Error(error_type) => {
                line.push_str("\tStatus: error\tError Type: ");
                line.push_str(error_type);
            }
        }
    }
}

/// Contents of the REPORT line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Report<'a> {
    pub(crate) request_id: &'a str,
    /// The time for which the function processed the event, in microseconds.
    pub(crate) duration_us: u64,
    /// The invocation's part of a shared sandbox's busy time, in milliseconds.
    pub(crate) share_ms: Option<u64>,
    /// Configured memory, MB.
    pub(crate) memory_mib: u32,
    /// Peak memory use of the sandbox so far, MB.
    pub(crate) max_memory_used_mib: u32,
    /// Duration of the init phase, microseconds; only for the first invocation of a sandbox.
    pub(crate) init_us: Option<u64>,
    /// Duration of the restore phase, microseconds. `init_us` is then its billed part, the hooks.
    pub(crate) restore_us: Option<u64>,
    /// The result of the invocation.
    pub(crate) status: EndStatus,
}

impl Report<'_> {
    /// Returns the billed time, milliseconds.
    pub(crate) fn billed_ms(&self) -> u64 {
        invocation_billed_ms(self.duration_us, self.init_us.unwrap_or(0), self.share_ms)
    }

    /// Returns the REPORT line, and after it the XRAY line if the trace header is sampled.
    pub(crate) fn line_with_trace(&self, header: &str) -> String {
        let mut line = self.line();
        if header.contains("Sampled=1")
            && let TraceHeader {
                root: Some(root),
                parent: Some(segment),
                ..
            } = TraceHeader::parse(header)
        {
            line.extend([
                "XRAY TraceId: ",
                root,
                "\tSegmentId: ",
                segment,
                "\tSampled: true\t\n",
            ]);
        }
        line
    }

    /// Returns the REPORT line. It ends in a tab and a newline, as AWS's line does. If a status is
    /// printed, it replaces the last tab.
    pub(crate) fn line(&self) -> String {
        let mut line = format!(
            "REPORT RequestId: {}\tDuration: {} ms\tBilled Duration: {} ms\tMemory Size: {} MB\tMax Memory Used: {} MB",
            self.request_id,
            DisplayMillis(self.duration_us),
            self.billed_ms(),
            self.memory_mib,
            self.max_memory_used_mib,
        );
        if let Some((restore_us, hooks_us)) = self.restore_us.zip(self.init_us) {
            let (total, billed) = (DisplayMillis(restore_us), billed_ms(hooks_us));
            line.push_str(&format!(
                "\tRestore Duration: {total} ms\tBilled Restore Duration: {billed} ms"
            ));
        } else if let Some(init_us) = self.init_us {
            line.push_str(&format!("\tInit Duration: {} ms", DisplayMillis(init_us)));
        }
        match self.status {
            EndStatus::Success => line.push('\t'),
            EndStatus::Timeout | EndStatus::Error(_) => self.status.write(&mut line),
        }
        line.push('\n');
        line
    }
}

/// Returns the line of a failed init phase: `INIT_REPORT Init Duration: 10003.21 ms\tPhase:
/// init\tStatus: timeout`. `phase` is `init` for a phase of its own, and `invoke` for one that ran
/// again inside an invocation.
pub(crate) fn init_report_line(init_us: u64, phase: InitPhase, status: &EndStatus) -> String {
    let phase = match phase {
        InitPhase::Init => "init",
        InitPhase::Invoke => "invoke",
    };
    let mut line = format!(
        "INIT_REPORT Init Duration: {} ms\tPhase: {phase}",
        DisplayMillis(init_us)
    );
    status.write(&mut line);
    line.push('\n');
    line
}

/// Returns the line of a successful init phase for a snapshot, which no REPORT line covers.
pub(crate) fn template_report_line(init_us: u64) -> String {
    format!("INIT_REPORT Init Duration: {} ms\n", DisplayMillis(init_us))
}

/// Returns `RESTORE_REPORT Restore Duration: 50.31 ms`, with the status of a failure.
pub(crate) fn restore_report_line(restore_us: u64, status: &EndStatus) -> String {
    let duration = DisplayMillis(restore_us);
    let mut line = format!("RESTORE_REPORT Restore Duration: {duration} ms");
    status.write(&mut line);
    line + "\n"
}

/// The value of `AWS_LAMBDA_INITIALIZATION_TYPE`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InitializationType {
    OnDemand,
    ProvisionedConcurrency,
    SnapStart,
    ManagedInstances,
}

impl InitializationType {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::OnDemand => "on-demand",
            Self::ProvisionedConcurrency => "provisioned-concurrency",
            Self::SnapStart => "snap-start",
            Self::ManagedInstances => "lambda-managed-instances",
        }
    }
}

/// Whether an init phase ran on its own or within an invocation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InitPhase {
    /// The phase ran before the first invocation.
    Init,
    /// The phase ran within an invocation, after a failed init phase or a reset.
    Invoke,
}

/// Returns `Task timed out after 1.00 seconds`, for the log and the reply.
pub(crate) fn timeout_text(timeout_ms: u64) -> String {
    format!(
        "Task timed out after {}.{:02} seconds",
        timeout_ms / 1_000,
        timeout_ms % 1_000 / 10
    )
}

/// The last bytes of an invocation's log.
///
/// "LogType: Set to Tail to include the execution log in the response", and of the result: "The
/// last 4 KB of the execution log, which is base64-encoded."
#[derive(Clone, Debug)]
pub(crate) struct LogTail {
    bytes: VecDeque<u8>,
    capacity: usize,
}

impl Default for LogTail {
    fn default() -> Self {
        Self::with_capacity(LOG_TAIL_BYTES)
    }
}

impl LogTail {
    /// Creates a tail that holds at most this many bytes.
    pub(crate) fn with_capacity(capacity: usize) -> Self {
        Self {
            bytes: VecDeque::new(),
            capacity,
        }
    }

    /// Appends a chunk; the oldest bytes are dropped.
    pub(crate) fn push(&mut self, chunk: &[u8]) {
        let kept = &chunk[chunk.len().saturating_sub(self.capacity)..];
        let overflow = (self.bytes.len() + kept.len()).saturating_sub(self.capacity);
        self.bytes.drain(..overflow);
        self.bytes.extend(kept);
    }

    /// Returns the stored bytes, oldest first.
    pub(crate) fn into_bytes(self) -> Vec<u8> {
        self.bytes.into()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const ID: &str = "8f5b1d2c-0000-4000-8000-000000000001";

    fn report(status: EndStatus, init_us: Option<u64>) -> String {
        let report = Report {
            share_ms: None,
            request_id: ID,
            duration_us: 1_234,
            memory_mib: 128,
            max_memory_used_mib: 36,
            init_us,
            restore_us: None,
            status,
        };
        report.line()
    }

    #[test]
    fn lines_are_those_of_aws() {
        let base = format!(
            "REPORT RequestId: {ID}\tDuration: 1.23 ms\tBilled Duration: 2 ms\tMemory Size: 128 MB\tMax Memory Used: 36 MB"
        );
        assert_eq!(
            start_line(ID, "$LATEST"),
            format!("START RequestId: {ID} Version: $LATEST\n")
        );
        assert_eq!(end_line(ID), format!("END RequestId: {ID}\n"));
        assert_eq!(report(EndStatus::Success, None), format!("{base}\t\n"));
        assert_eq!(
            report(EndStatus::Success, Some(104_996)),
            format!("{base}\tInit Duration: 105.00 ms\t\n")
                .replace("Duration: 2 ms", "Duration: 107 ms")
        );
        assert_eq!(
            report(EndStatus::Timeout, None),
            format!("{base}\tStatus: timeout\n")
        );
        assert_eq!(
            report(EndStatus::Error("Runtime.ExitError".to_owned()), None),
            format!("{base}\tStatus: error\tError Type: Runtime.ExitError\n")
        );
    }

    #[test]
    fn init_report_names_phase_and_status() {
        assert_eq!(
            init_report_line(10_003_210, InitPhase::Init, &EndStatus::Timeout),
            "INIT_REPORT Init Duration: 10003.21 ms\tPhase: init\tStatus: timeout\n"
        );
        let error = EndStatus::Error("Runtime.ImportModuleError".to_owned());
        assert_eq!(
            init_report_line(50_000, InitPhase::Invoke, &error),
            "INIT_REPORT Init Duration: 50.00 ms\tPhase: invoke\tStatus: error\tError Type: Runtime.ImportModuleError\n"
        );
    }

    #[test]
    fn the_text_of_a_timeout_has_two_decimals() {
        assert_eq!(timeout_text(1_000), "Task timed out after 1.00 seconds");
        assert!(timeout_text(900_000).ends_with("after 900.00 seconds"));
    }

    proptest! {
        #[test]
        fn tail_is_the_end_of_everything_pushed(
            chunks in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..40), 0..20),
            capacity in 0_usize..64,
        ) {
            let mut tail = LogTail::with_capacity(capacity);
            for chunk in &chunks {
                tail.push(chunk);
            }
            let all = chunks.concat();
            prop_assert_eq!(tail.into_bytes(), &all[all.len().saturating_sub(capacity)..]);
        }
    }
}
