//! The stored form of all records.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{ErrorSummary, InvocationRecord, Outcome, Payload, RecordGroup, TraceContext};

/// The estimated size of a record without its documents.
const BASE_BYTES: usize = 1_024;

/// A record of any type. It is stored as JSON, so that a substring search finds its ids.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Record {
    Invocation(Box<InvocationRecord>),
    Call(Box<CallRecord>),
    Span(Box<SpanRecord>),
    Payload(Box<PayloadRecord>),
}

/// A function's call to an AWS service.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct CallRecord {
    #[serde(flatten)]
    pub trace: TraceContext,
    pub function_name: String,
    pub role_arn: String,
    /// The id of the call itself.
    pub request_id: String,
    pub service: String,
    pub operation: String,
    /// The resource that was denied, or else the first one that was authorized.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resource: Option<String>,
    pub start_time_us: u64,
    /// The time until the head of the response.
    pub duration_us: u64,
    /// The HTTP status.
    pub status: u16,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<ErrorSummary>,
    #[serde(flatten)]
    pub decision: Decision,
}

/// IAM's decision about a call.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "Decision", rename_all_fields = "PascalCase")]
pub enum Decision {
    #[default]
    Allowed,
    Denied {
        /// The action that is not allowed, such as `s3:GetObject`.
        action: String,
    },
}

/// A span from a tracing SDK or a service.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct SpanRecord {
    /// The trace, in X-Ray's format.
    pub trace_id: String,
    pub span_id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub parent_span_id: Option<String>,
    pub name: String,
    pub start_time_us: u64,
    pub duration_us: u64,
    pub failed: bool,
    /// The function whose sandbox sent the span.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub function_name: Option<String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub attributes: BTreeMap<String, String>,
    pub format: SpanFormat,
    /// The span's details, which `hearth_traces` writes and reads.
    pub document: String,
}

/// The protocol in which a span arrived.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum SpanFormat {
    #[default]
    XRay,
    Otlp,
}

/// The event or the response of an invocation.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct PayloadRecord {
    /// The span and the end of the invocation.
    pub span_id: String,
    pub end_time_us: u64,
    pub is_response: bool,
    pub payload: Payload,
}

impl Record {
    /// Returns the message of the log event.
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("all keys of a record are strings")
    }

    /// Parses the message of a log event. Returns `None` for the store's own notices, and for
    /// records that only a later release can read.
    pub fn decode(message: &[u8]) -> Option<Self> {
        // Harmless: Notices are plain text, and the log store itself detects damaged events.
        hearth_core::json::from_slice(message).ok()
    }

    /// Returns the group that stores the record.
    pub fn group(&self) -> RecordGroup {
        match self {
            Self::Invocation(one) if one.outcome == Outcome::Success => RecordGroup::Successes,
            Self::Invocation(_) => RecordGroup::Failures,
            Self::Call(_) | Self::Span(_) => RecordGroup::Spans,
            Self::Payload(_) => RecordGroup::Payloads,
        }
    }

    /// Returns the timestamp of the log event, in milliseconds since 1970.
    pub fn end_ms(&self) -> u64 {
        let end_us = match self {
            Self::Invocation(one) => one.end_time_us(),
            Self::Call(one) => one.start_time_us.saturating_add(one.duration_us),
            Self::Span(one) => one.start_time_us.saturating_add(one.duration_us),
            Self::Payload(one) => one.end_time_us,
        };
        end_us / 1_000
    }

    /// Whether the record belongs to a trace, or handled one of its messages in a batch.
    pub fn is_in_trace(&self, id: &str) -> bool {
        match self {
            Self::Invocation(one) => {
                one.trace.trace_id == id || one.trace.linked_trace_ids.iter().any(|one| one == id)
            }
            Self::Call(one) => one.trace.trace_id == id,
            Self::Span(one) => one.trace_id == id,
            Self::Payload(_) => false,
        }
    }

    pub(crate) fn estimated_bytes(&self) -> usize {
        match self {
            Self::Invocation(_) | Self::Call(_) => BASE_BYTES,
            Self::Span(one) => BASE_BYTES + one.document.len(),
            Self::Payload(one) => BASE_BYTES + one.payload.text.len(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_are_read_as_they_were_written() {
        let action = "s3:GetObject".to_owned();
        let denied = CallRecord {
            decision: Decision::Denied { action },
            ..CallRecord::default()
        };
        for record in [
            Record::Invocation(Box::default()),
            Record::Call(Box::default()),
            Record::Call(Box::new(denied)),
            Record::Span(Box::default()),
        ] {
            assert_eq!(Record::decode(&record.encode()), Some(record));
        }
        assert_eq!(Record::decode(b"3 events were dropped"), None);
    }
}
