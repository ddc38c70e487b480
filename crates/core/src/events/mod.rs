//! Event (asynchronous) invocations: the attempts of an event, and the records for destinations and
//! dead-letter queues. The message log stores the events (`crate::messages`).
//!
//! A dispatcher leases due events, and consults [`retry`] before each attempt and after it. When
//! the event completes, it sends a record to the function's destinations, and then settles the
//! event. If the dispatcher fails in between, the record is sent twice instead of never.

mod delivery;
mod event;

pub use delivery::{DELIVERIES, DeliveryDetails};
pub use event::{Event, EventDetails, FUNCTIONS, FunctionKey};
