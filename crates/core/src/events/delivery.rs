//! A delivery: work that one service owes to a receiver, with the data of its message in the log.

use serde::{Deserialize, Serialize};

use crate::store::Body;

/// Service and kind of targets that are receivers. A name begins with the service: `sns/a/b`.
pub const DELIVERIES: &str = "hearth/delivery";

/// Details of a delivery beside its payload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeliveryDetails {
    /// The number of attempts before the log had the delivery.
    pub earlier: u32,
    /// The details that the service needs.
    pub details: Body,
    /// The trace that the attempts continue. It counts the runs of functions, which ends loops.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub trace: String,
    /// The end of the attempt before the log had the delivery.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
    /// Whether that attempt was the last one. Operators can have more attempts made.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_refused: bool,
}

impl DeliveryDetails {
    /// Returns the details of a delivery with this number of earlier attempts.
    pub fn new(earlier: u32, details: Body) -> Self {
        Self {
            earlier,
            details,
            trace: String::new(),
            failure: None,
            is_refused: false,
        }
    }
}
