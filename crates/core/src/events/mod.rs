//! Event (asynchronous) invocations: the attempts of an event, and the invocation records for
//! destinations and dead-letter queues. The message log stores the events (`crate::messages`).
//!
//! A dispatcher leases due events, and consults [`retry`] before and after each attempt. When an
//! event completes, the dispatcher first sends its record to the function's destinations, and then
//! settles the event. With this order, a dispatcher that fails in between causes a duplicate record
//! instead of a lost one.

mod delivery;
mod event;

pub use delivery::{DELIVERIES, DeliveryDetails};
pub use event::{Event, EventDetails, FUNCTIONS, FunctionKey};
