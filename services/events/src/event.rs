//! One event in the form that rules and targets see.

use hearth_core::ids::{AccountId, timestamp_in_seconds};
use hearth_kit::{Error, ErrorCode};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::RawValue;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// An EventBridge event. The fields are in the order in which AWS serializes them.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Event {
    pub(crate) version: String,
    pub(crate) id: String,
    #[serde(rename = "detail-type")]
    pub(crate) detail_type: String,
    pub(crate) source: String,
    pub(crate) account: String,
    pub(crate) time: String,
    pub(crate) region: String,
    pub(crate) resources: Vec<String>,
    pub(crate) detail: Box<RawValue>,
    #[serde(
        rename = "replay-name",
        default,
        skip_serializing_if = "Option::is_none"
    )]
    pub(crate) replay_name: Option<String>,
}

/// Where and when an event was created.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EventOrigin<'a> {
    pub(crate) account: &'a AccountId,
    pub(crate) region: &'a str,
    pub(crate) unix_ms: u64,
}

impl Event {
    /// Creates an event without resources.
    pub(crate) fn new(
        id: String,
        source: &str,
        detail_type: &str,
        detail: Box<RawValue>,
        origin: EventOrigin<'_>,
    ) -> Self {
        Self {
            version: "0".to_owned(),
            id,
            detail_type: detail_type.to_owned(),
            source: source.to_owned(),
            account: origin.account.as_str().to_owned(),
            time: time(origin.unix_ms),
            region: origin.region.to_owned(),
            resources: Vec::new(),
            detail,
            replay_name: None,
        }
    }

    /// Returns the event as JSON text, and as the value that patterns read.
    ///
    /// # Errors
    /// The event exceeds the limits of the parser. A bus calls this before it accepts an event.
    pub(crate) fn json(&self) -> Result<(String, Value), Error> {
        let text = serde_json::to_string(self);
        let text = text.map_err(|error| Error::internal_failure(error.to_string()))?;
        let value = hearth_core::json::from_str(&text).map_err(|_| {
            let text = "Detail has too many values or is nested too deeply. Send a simpler event.";
            Error::new(ErrorCode::new("MalformedDetail", 400), text)
        })?;
        Ok((text, value))
    }
}

/// Formats a time for events: `2026-12-24T18:00:00Z`.
pub(crate) fn time(unix_ms: u64) -> String {
    timestamp_in_seconds(unix_ms)
}

/// Returns the time of an event, in milliseconds since 1970.
pub(crate) fn unix_ms(time: &str) -> Option<u64> {
    let time = OffsetDateTime::parse(time, &Rfc3339).ok()?;
    u64::try_from(time.unix_timestamp())
        .ok()?
        .checked_mul(1_000)
}

/// Parses the `detail` field of an event, which must be a JSON object. The result has no whitespace
/// between tokens, and preserves the field order.
// Harmless: the caller rejects the entry as `MalformedDetail`.
pub(crate) fn detail(text: &str) -> Option<Box<RawValue>> {
    let fields: serde_json::Map<String, Value> = hearth_core::json::from_str(text).ok()?;
    drop(fields);
    RawValue::from_string(hearth_core::json::compact(text)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_detail_keeps_its_order_and_its_texts() {
        let text = "{ \"b\": \"a \\\" b\\\\\",\n \"a\" : [1, { }] }";
        let compact = r#"{"b":"a \" b\\","a":[1,{}]}"#;
        assert_eq!(detail(text).unwrap().get(), compact);
        for bad in ["", "[]", "\"a\"", "{\"a\"}"] {
            assert!(detail(bad).is_none(), "{bad}");
        }
    }
}
