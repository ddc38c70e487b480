//! Tumbling windows: a function gets the records of a window together with the state that it
//! returned for the previous records. The window ends with an invocation without records.
//!
//! The position of a shard stays before a window until the window has ended. So the state is never
//! stored: another reader restarts the window from its first record. Source:
//! <https://docs.aws.amazon.com/lambda/latest/dg/services-kinesis-windows.html>.

use hearth_core::ids::{UnixMs, timestamp_in_seconds};
use serde::Serialize;
use serde_json::value::RawValue;

/// The maximum size of a tumbling window's state, in bytes. "Your state can be a maximum of 1 MB
/// per shard. If it exceeds that size, Lambda terminates the window early."
pub(super) const STATE_MAX_BYTES: usize = 1 << 20;
/// The grace period for a window's last records to arrive, in milliseconds.
const LATE_MS: u64 = 1_000;
const NO_STATE: &str = "{}";

/// The role of an invocation within a tumbling window.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum WindowPart {
    /// An invocation with records. This is also used if the mapping has no tumbling windows.
    #[default]
    Records,
    /// The final invocation, which has no records and ends the window.
    Final,
    /// Early termination because the state is too large. The window continues with a new state.
    Early,
}

/// A tumbling window that has not ended yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Window {
    start_ms: u64,
    end_ms: u64,
    /// The state that the function last returned for this window, as JSON.
    state: String,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct WindowFields<'a> {
    window: WindowBounds,
    state: Option<&'a RawValue>,
    shard_id: &'a str,
    #[serde(rename = "eventSourceARN")]
    event_source_arn: &'a str,
    is_final_invoke_for_window: bool,
    is_window_terminated_early: bool,
}

#[derive(Serialize)]
struct WindowBounds {
    start: String,
    end: String,
}

impl Window {
    /// Opens the tumbling window that contains the record time `at`.
    pub(super) fn containing(at: UnixMs, length_ms: u64) -> Self {
        let start_ms = at.0 - at.0 % length_ms;
        Self {
            start_ms,
            end_ms: start_ms.saturating_add(length_ms),
            state: NO_STATE.to_owned(),
        }
    }

    /// Whether a record with this time is processed in this window. That includes late records from
    /// earlier windows.
    pub(super) fn has(&self, at: UnixMs) -> bool {
        at.0 < self.end_ms
    }

    /// Returns the time, in milliseconds, until the window ends if no further record arrives.
    pub(super) fn left_ms(&self, now: UnixMs) -> u64 {
        self.end_ms.saturating_add(LATE_MS).saturating_sub(now.0)
    }

    /// Whether the state is too large to continue.
    pub(super) fn is_full(&self) -> bool {
        self.state.len() > STATE_MAX_BYTES
    }

    /// Stores the state that the function returned. `None` starts a new state.
    pub(super) fn set(&mut self, state: Option<String>) {
        self.state = state.unwrap_or_else(|| NO_STATE.to_owned());
    }

    /// Returns the fields that an event has besides its records, as JSON without the opening brace.
    pub(super) fn event_fields(&self, part: WindowPart, source_arn: &str, shard: &str) -> String {
        let members = WindowFields {
            window: WindowBounds {
                start: timestamp_in_seconds(self.start_ms),
                end: timestamp_in_seconds(self.end_ms),
            },
            // Harmless: the state is `{}` or raw JSON that was parsed from a response.
            state: serde_json::from_str(&self.state).ok(),
            shard_id: shard,
            event_source_arn: source_arn,
            is_final_invoke_for_window: part == WindowPart::Final,
            is_window_terminated_early: part == WindowPart::Early,
        };
        let text = serde_json::to_string(&members).expect("all keys of this JSON are strings");
        text.trim_start_matches('{').to_owned()
    }
}
