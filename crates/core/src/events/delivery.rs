//! Deliveries: messages that a service such as SNS must send to a receiver, and the data that is
//! stored with them in the message log.

use serde::{Deserialize, Serialize};

use crate::store::JsonBody;

/// The target type (`service/kind`) of deliveries in the message log. The target's name begins with
/// the sending service, as in `sns/a/b`.
pub const DELIVERIES: &str = "hearth/delivery";

/// Details of a delivery besides its payload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeliveryDetails {
    /// The number of attempts that were made before the delivery was appended to the message log.
    pub earlier: u32,
    /// Service-specific details.
    pub details: JsonBody,
    /// The trace header that all delivery attempts propagate. It counts the function invocations in
    /// the request chain, so that loops can be stopped.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub trace: String,
    /// The error of the attempt that failed before the delivery was appended to the message log, if
    /// there was one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
    /// Whether the attempt in `failure` was final, so that the delivery is not retried unless an
    /// operator redrives it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_refused: bool,
}

impl DeliveryDetails {
    /// Creates the details of a delivery that was attempted `earlier` times before it is appended
    /// to the message log.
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
