//! The details that the message log (`crate::messages`) stores with an asynchronous invocation, and
//! with a delivery to a target. The Lambda service has the rules for retries and destinations.

mod delivery;
mod event;

pub use delivery::{DELIVERIES, DeliveryDetails};
pub use event::{Event, EventDetails, FUNCTIONS, FunctionKey};
