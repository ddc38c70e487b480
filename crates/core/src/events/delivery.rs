//! A delivery: a message that a service must send to a receiver, and the data stored with it in the
//! log.

use serde::{Deserialize, Serialize};

use crate::store::JsonBody;

/// Service and kind of targets that are receivers. A name begins with the service: `sns/a/b`.
pub const DELIVERIES: &str = "hearth/delivery";

/// Details of a delivery besides its payload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeliveryDetails {
    /// The number of attempts before the delivery was appended to the log.
    pub earlier: u32,
    /// Service-specific details.
    pub details: JsonBody,
    /// The trace that the attempts continue. It counts function invocations, to break loops.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub trace: String,
    /// How the attempt failed before the delivery was appended to the log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
    /// Whether that attempt was the last one. Operators can trigger more attempts.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_refused: bool,
}

impl DeliveryDetails {
    /// Returns the details of a delivery with this number of earlier attempts.
    pub fn new(earlier: u32, details: JsonBody) -> Self {
        Self {
            earlier,
            details,
            trace: String::new(),
            failure: None,
            is_refused: false,
        }
    }
}
