//! The platform's error documents, worded as on AWS. The function's own errors are forwarded
//! unchanged.

use bytes::Bytes;
use serde::Serialize;
use time::OffsetDateTime;
use time::format_description::BorrowedFormatItem;
use time::macros::format_description;

use crate::rules::extensions::ExtensionFailure;
use crate::rules::report::{EndStatus, timeout_text};
use crate::sandbox::driver::ExitStatus;

const TIMESTAMP: &[BorrowedFormatItem<'_>] =
    format_description!("[year]-[month]-[day]T[hour]:[minute]:[second].[subsecond digits:3]Z");

/// The error type of a process that the kernel killed at the memory limit.
pub(crate) const OUT_OF_MEMORY: &str = "Runtime.OutOfMemory";

/// A failed invocation or init phase without an error document from the runtime.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum FunctionFailure {
    /// The runtime posted this document to `/init/error`.
    InitError {
        /// The document, unchanged.
        document: Bytes,
        /// The platform's name of the error type.
        error_type: String,
    },
    /// The process exited.
    Exited(ExitStatus),
    /// The program does not exist.
    InvalidEntrypoint(String),
    /// The working directory does not exist in the image.
    InvalidWorkingDir(String),
    /// The init phase took too long. The invocation runs it again.
    InitTimedOut,
    /// The response is larger than this number of bytes.
    ResponseTooLarge(usize),
    /// The worker is stopping.
    Stopped,
    /// The worker ran out of memory, and the sandbox was above its estimate.
    MemoryPressure,
    /// The `/tmp` of the account's sandboxes exceeded its share of the worker's disk.
    DiskShareExceeded,
    /// An extension failed.
    Extension {
        failure: ExtensionFailure,
        /// The known details of the failure.
        text: String,
    },
}

#[derive(Serialize)]
struct ErrorDocument<'a> {
    #[serde(rename = "errorType")]
    error_type: &'a str,
    #[serde(rename = "errorMessage")]
    error_message: String,
}

impl FunctionFailure {
    /// Returns AWS's name for the failure.
    pub(crate) fn error_type(&self) -> &str {
        match self {
            Self::InitError { error_type, .. } => error_type,
            Self::Exited(ExitStatus::OutOfMemory) => OUT_OF_MEMORY,
            Self::Exited(_) => "Runtime.ExitError",
            Self::InvalidEntrypoint(_) => "Runtime.InvalidEntrypoint",
            Self::InvalidWorkingDir(_) => "Runtime.InvalidWorkingDir",
            Self::InitTimedOut => "Sandbox.Timedout",
            Self::ResponseTooLarge(_) => "Function.ResponseSizeTooLarge",
            Self::MemoryPressure => "Sandbox.MemoryPressure",
            Self::DiskShareExceeded => "Sandbox.DiskShareExceeded",
            Self::Stopped => "Sandbox.Failure",
            Self::Extension { failure, .. } => failure.error_type(),
        }
    }

    /// Returns the end status for the log.
    pub(crate) fn end_status(&self) -> EndStatus {
        match self {
            Self::InitTimedOut => EndStatus::Timeout,
            // AWS writes the REPORT line of a success for an oversized response, because the
            // function ran to completion.
            Self::ResponseTooLarge(_) => EndStatus::Success,
            _ => EndStatus::Error(self.error_type().to_owned()),
        }
    }

    /// Returns the response payload.
    pub(crate) fn document(&self, request_id: &str) -> Bytes {
        let (error_type, text) = match self {
            Self::InitError { document, .. } => return document.clone(),
            Self::Exited(status) => (self.error_type(), exit_text(*status)),
            Self::InvalidEntrypoint(text)
            | Self::InvalidWorkingDir(text)
            | Self::Extension { text, .. } => (self.error_type(), text.clone()),
            Self::InitTimedOut => (self.error_type(), "Init timed out".to_owned()),
            Self::ResponseTooLarge(limit) => {
                return document(
                    self.error_type(),
                    format!(
                        "Response payload size exceeded maximum allowed payload size ({limit} bytes)."
                    ),
                );
            }
            Self::MemoryPressure => (self.error_type(), "The worker ran out of memory".to_owned()),
            Self::DiskShareExceeded => (
                self.error_type(),
                "No space left for /tmp: the account has used its share of the worker's disk. Write less, or ask the operator for more space".to_owned(),
            ),
            Self::Stopped => (
                self.error_type(),
                "The execution environment was stopped".to_owned(),
            ),
        };
        document(error_type, format!("RequestId: {request_id} Error: {text}"))
    }
}

fn exit_text(status: ExitStatus) -> String {
    match status {
        ExitStatus::Exited(0) => "Runtime exited without providing a reason".to_owned(),
        ExitStatus::Exited(code) => format!("Runtime exited with error: exit status {code}"),
        ExitStatus::OutOfMemory => "Runtime exited with error: signal: killed".to_owned(),
        ExitStatus::Signaled(signal) => {
            format!("Runtime exited with error: {}", signal_text(signal))
        }
    }
}

/// Returns the error type that the platform records for an init error. The runtime sends the type
/// in a header, and only the forms `Runtime.Name` and `Function.Name` are accepted. The error
/// document itself reaches the function's caller unchanged.
pub(super) fn init_error_type(output: &str) -> &str {
    let is_name = |name: &str| {
        name.len() > 1
            && name.starts_with(|first: char| first.is_ascii_uppercase())
            && name.bytes().all(|byte| byte.is_ascii_alphabetic())
    };
    match output.split_once('.') {
        Some(("Runtime" | "Function", name)) if is_name(name) => output,
        Some(("Function", _)) => "Function.Unknown",
        Some(_) | None => "Runtime.Unknown",
    }
}

/// Returns the text for a process killed by a signal, as Go prints it.
pub(crate) fn signal_text(signal: i32) -> String {
    format!("signal: {}", signal_name(signal))
}

/// Returns the text of an error as Go prints it, since AWS's runtime interface is written in Go.
pub(crate) fn errno_text(errno: i32) -> String {
    match errno {
        libc::ENOENT => "no such file or directory".into(),
        libc::EACCES => "permission denied".into(),
        libc::ENOEXEC => "exec format error".into(),
        libc::EISDIR => "is a directory".into(),
        other => std::io::Error::from_raw_os_error(other).to_string(),
    }
}

/// Returns the name of a signal as Go prints it, since AWS's runtime interface is written in Go.
fn signal_name(signal: i32) -> String {
    let name = match signal {
        libc::SIGHUP => "hangup",
        libc::SIGINT => "interrupt",
        libc::SIGQUIT => "quit",
        libc::SIGILL => "illegal instruction",
        libc::SIGTRAP => "trace/breakpoint trap",
        libc::SIGABRT => "aborted",
        libc::SIGBUS => "bus error",
        libc::SIGFPE => "floating point exception",
        libc::SIGKILL => "killed",
        libc::SIGSEGV => "segmentation fault",
        libc::SIGPIPE => "broken pipe",
        libc::SIGALRM => "alarm clock",
        libc::SIGTERM => "terminated",
        other => return format!("signal {other}"),
    };
    name.to_owned()
}

/// Returns `{"errorType": ..., "errorMessage": ...}` in AWS's order.
pub(crate) fn document(error_type: &str, error_message: String) -> Bytes {
    let document = ErrorDocument {
        error_type,
        error_message,
    };
    serde_json::to_vec(&document)
        .expect("two strings serialise")
        .into()
}

/// Returns the log line for a timeout, without the line break.
pub(crate) fn timeout_line(unix_ms: u64, request_id: &str, timeout_ms: u64) -> String {
    let nanos = i128::from(unix_ms) * 1_000_000;
    // Harmless: Only a time after the year 9999 has no timestamp.
    let timestamp = OffsetDateTime::from_unix_timestamp_nanos(nanos)
        .ok()
        .and_then(|at| at.format(TIMESTAMP).ok())
        .unwrap_or_default();
    format!("{timestamp} {request_id} {}", timeout_text(timeout_ms))
}

/// Returns the response to an invocation that timed out.
pub(crate) fn timeout_document(request_id: &str, timeout_ms: u64) -> Bytes {
    let text = timeout_text(timeout_ms);
    document(
        FunctionFailure::InitTimedOut.error_type(),
        format!("RequestId: {request_id} Error: {text}"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn documents_are_worded_as_aws_words_them() {
        for (fault, expected) in [
            (
                FunctionFailure::Exited(ExitStatus::Exited(1)),
                r#"{"errorType":"Runtime.ExitError","errorMessage":"RequestId: r Error: Runtime exited with error: exit status 1"}"#,
            ),
            (
                FunctionFailure::Exited(ExitStatus::Exited(0)),
                r#"{"errorType":"Runtime.ExitError","errorMessage":"RequestId: r Error: Runtime exited without providing a reason"}"#,
            ),
            (
                FunctionFailure::Exited(ExitStatus::OutOfMemory),
                r#"{"errorType":"Runtime.OutOfMemory","errorMessage":"RequestId: r Error: Runtime exited with error: signal: killed"}"#,
            ),
            (
                FunctionFailure::Exited(ExitStatus::Signaled(11)),
                r#"{"errorType":"Runtime.ExitError","errorMessage":"RequestId: r Error: Runtime exited with error: signal: segmentation fault"}"#,
            ),
            (
                FunctionFailure::ResponseTooLarge(6_291_556),
                r#"{"errorType":"Function.ResponseSizeTooLarge","errorMessage":"Response payload size exceeded maximum allowed payload size (6291556 bytes)."}"#,
            ),
        ] {
            assert_eq!(fault.document("r"), expected.as_bytes());
        }
    }

    #[test]
    fn init_errors_have_types_of_the_platforms_form() {
        for (output, expected) in [
            ("Runtime.ImportModuleError", "Runtime.ImportModuleError"),
            ("Function.Panic", "Function.Panic"),
            ("Function.<nil>", "Function.Unknown"),
            ("Runtime.no", "Runtime.Unknown"),
            ("Runtime.A\tStatus: success", "Runtime.Unknown"),
            ("KeyError", "Runtime.Unknown"),
            ("", "Runtime.Unknown"),
        ] {
            assert_eq!(init_error_type(output), expected, "{output}");
        }
    }

    #[test]
    fn a_timeout_has_the_log_line_and_the_error_type_of_aws() {
        let text = timeout_line(1_700_000_000_123, "r", 1_000);
        assert_eq!(
            text,
            "2023-11-14T22:13:20.123Z r Task timed out after 1.00 seconds"
        );
        let document = r#"{"errorType":"Sandbox.Timedout","errorMessage":"RequestId: r Error: Task timed out after 1.00 seconds"}"#;
        assert_eq!(timeout_document("r", 1_000), document.as_bytes());
    }
}
