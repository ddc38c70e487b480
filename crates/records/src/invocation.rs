//! The record of one invocation. Its JSON is the shape `Invocation` of Hearth's API.

use hearth_core::Arn;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{Phases, mask_text};

const ERROR_TYPE_MAX_BYTES: usize = 128;
const ERROR_MESSAGE_MAX_BYTES: usize = 1_024;
/// The size above which an error document is not parsed.
const ERROR_DOCUMENT_MAX_BYTES: usize = 256 << 10;

/// One attempt to run a function. The attempts of an asynchronous invocation share a request id.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct InvocationRecord {
    pub request_id: String,
    #[serde(flatten)]
    pub trace: TraceContext,
    #[serde(flatten)]
    pub function: FunctionInfo,
    /// The start of the first phase, in microseconds since 1970.
    pub start_time_us: u64,
    /// The wall time, which is the sum of the phases.
    pub duration_us: u64,
    pub outcome: Outcome,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<ErrorSummary>,
    pub trigger: Trigger,
    pub phases: Phases,
    /// `None` if no sandbox responded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sandbox: Option<SandboxInfo>,
    /// The invocations of this version that the gateway did not record since its previous record.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub skipped: Option<u64>,
}

impl InvocationRecord {
    /// Returns the number of invocations that ran together. `None` if the sandbox is not shared.
    pub fn concurrency(&self) -> Option<u32> {
        self.sandbox.as_ref()?.concurrency
    }

    /// Returns the end of the last phase, in microseconds since 1970.
    pub fn end_time_us(&self) -> u64 {
        self.start_time_us.saturating_add(self.duration_us)
    }

    /// Whether the invocation waited for the start of its sandbox.
    pub fn is_cold_start(&self) -> bool {
        self.sandbox.as_ref().is_some_and(|one| one.cold_start)
    }
}

/// The position of an invocation or a call in a trace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct TraceContext {
    /// The trace, in X-Ray's format. Empty for a call without a trace header.
    pub trace_id: String,
    /// 16 hexadecimal digits.
    pub span_id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub parent_span_id: Option<String>,
    /// The traces of the other messages in a batch.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub linked_trace_ids: Vec<String>,
    /// Whether X-Ray shows the span.
    pub sampled: bool,
}

/// The invoked version, with its settings at that time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct FunctionInfo {
    pub function_name: String,
    /// `$LATEST` or a number.
    pub version: String,
    /// The version or alias that the request named.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub qualifier: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tenant_id: Option<String>,
    pub memory_mb: u32,
    pub timeout_seconds: u32,
    pub log_group: String,
    /// A digest of the function's tags, which tells whether policies can be evaluated with its
    /// present tags.
    #[serde(default)]
    pub tags_digest: String,
}

/// The result of an invocation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    #[default]
    Success,
    /// The handler returned an error.
    Error,
    Timeout,
    OutOfMemory,
    /// The runtime or an extension exited.
    Crash,
    InitError,
    Throttled,
    /// The cluster could not run the function, or lost its worker.
    PlatformError,
    /// The caller stopped waiting. The function may have continued.
    Canceled,
}

/// The type and the start of an error's message, with secrets masked.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ErrorSummary {
    #[serde(rename = "Type")]
    pub kind: String,
    pub message: String,
}

impl ErrorSummary {
    /// Shortens and masks both texts.
    pub fn new(kind: &str, message: &str) -> Self {
        let clean = |text: &str, max| mask_text(&text[..text.floor_char_boundary(max)]).into();
        Self {
            kind: clean(kind, ERROR_TYPE_MAX_BYTES),
            message: clean(message, ERROR_MESSAGE_MAX_BYTES),
        }
    }

    /// Reads a failure that a handler returns instead of raising it: that of a durable execution,
    /// or of some items of a batch.
    pub fn from_response(trigger: &Trigger, response: &[u8]) -> Option<Self> {
        let parse = || {
            let response = Some(response).filter(|all| all.len() <= ERROR_DOCUMENT_MAX_BYTES);
            // Harmless: A handler may return any bytes. Only JSON can report a failure.
            hearth_core::json::from_slice::<Value>(response?).ok()
        };
        match trigger.kind.as_str() {
            "durable" => {
                let value = parse().filter(|value| value["Status"] == "FAILED")?;
                let text = |name: &str| value["Error"][name].as_str();
                Some(Self::new(
                    text("ErrorType").unwrap_or("Unhandled"),
                    text("ErrorMessage").unwrap_or_default(),
                ))
            }
            // The response of a web function starts with its status.
            "web" => {
                let status = String::from_utf8_lossy(response.get(..3)?);
                let text = format!(
                    "The server responded with the status {status}. Its log group may have more."
                );
                status
                    .starts_with('5')
                    .then(|| Self::new("ServerError", &text))
            }
            "sqs" | "kinesis" | "dynamodb" => {
                let count = parse()?["batchItemFailures"].as_array()?.len();
                let text = format!("The handler reported {count} of the batch's items as failed.");
                (count > 0).then(|| Self::new("BatchItemFailures", &text))
            }
            _ => None,
        }
    }

    /// Reads a function's error document. Its other members are payload, and are left out.
    pub fn from_document(document: &[u8]) -> Self {
        let document = Some(document).filter(|all| all.len() <= ERROR_DOCUMENT_MAX_BYTES);
        // Harmless: A runtime may send any bytes. The failure is then recorded as `Unhandled`.
        let value = document.and_then(|all| hearth_core::json::from_slice(all).ok());
        let value: Value = value.unwrap_or_default();
        let message = value["errorMessage"].as_str().unwrap_or_default();
        // The platform's messages start with the request id, which would make equal errors differ.
        let prefixed = message.strip_prefix("RequestId: ");
        let rest = prefixed.and_then(|rest| rest.split_once(" Error: "));
        Self::new(
            value["errorType"].as_str().unwrap_or("Unhandled"),
            rest.map_or(message, |(_, rest)| rest),
        )
    }
}

/// The cause of an invocation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Trigger {
    /// `invoke`, `url`, or the name of a service.
    #[serde(rename = "Type")]
    pub kind: String,
    /// The ARN of the caller, or of the resource for which a service invoked the function.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source: Option<String>,
    /// The id of the request that the invoking service was handling.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request_id: Option<String>,
    /// Whether no client waits for the response.
    #[serde(rename = "Async")]
    pub is_async: bool,
    /// The number of the attempt or of the message's delivery, from 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub attempt: Option<u32>,
}

impl Trigger {
    /// Returns the trigger for the ARN of a caller or a resource.
    pub fn from_source(source: String) -> Self {
        let kind = match Arn::parse(&source).map(|arn| arn.service) {
            None | Some("iam" | "sts") => "invoke",
            Some("execute-api") => "apigateway",
            Some(service) => service,
        };
        Self {
            kind: kind.to_owned(),
            source: Some(source).filter(|source| !source.is_empty()),
            ..Self::default()
        }
    }

    /// Returns a trigger that has no ARN.
    pub fn of_kind(kind: &str) -> Self {
        Self {
            kind: kind.to_owned(),
            ..Self::default()
        }
    }
}

/// The sandbox that ran an invocation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct SandboxInfo {
    pub worker_id: String,
    pub cold_start: bool,
    /// The CPU time of the run phase. Short runs are not measured.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cpu_us: Option<u64>,
    /// The peak in the sandbox's life so far.
    pub max_memory_used_mb: u32,
    pub billed_ms: u32,
    pub log_stream: String,
    /// The number of invocations that ran together, if the sandbox has several slots.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub concurrency: Option<u32>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_returned_failure_counts_only_for_its_trigger() {
        let kind = |trigger, response: &str| {
            ErrorSummary::from_response(&Trigger::of_kind(trigger), response.as_bytes())
                .map(|error| error.kind)
        };
        let failed = r#"{"Status":"FAILED","Error":{"ErrorType":"E"},"batchItemFailures":[{}]}"#;
        assert_eq!(kind("durable", failed).unwrap(), "E");
        assert_eq!(kind("sqs", failed).unwrap(), "BatchItemFailures");
        assert_eq!(kind("invoke", failed), None);
        assert_eq!(kind("sqs", r#"{"batchItemFailures":[]}"#), None);
    }

    #[test]
    fn an_error_summary_has_no_request_id_secret_or_payload() {
        let summary = |document: &str| {
            let error = ErrorSummary::from_document(document.as_bytes());
            format!("{}: {}", error.kind, error.message)
        };
        let timeout = r#"{"errorType":"T","errorMessage":"RequestId: 1 Error: Task timed out"}"#;
        assert_eq!(summary(timeout), "T: Task timed out");
        let leak = r#"{"errorMessage":"postgres://app:hunter2@db is down","card":"4111"}"#;
        assert_eq!(summary(leak), "Unhandled: postgres://app:****@db is down");
        assert_eq!(summary("any text"), "Unhandled: ");
        let long = ErrorSummary::new("", &"€".repeat(1_000));
        assert_eq!(long.message.len(), 1_023);
    }
}
