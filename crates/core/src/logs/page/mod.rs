//! Pages of events, groups or streams, and the tokens that lead to the next page. A store passes
//! its entries in order. This module stores nothing: a token is the only record of earlier pages.
//!
//! An event token is a boundary between two events ([`EventPosition`]), not the number of events
//! before it. So events that arrive or expire between two pages shift nothing. All pages together
//! contain every event that existed the whole time, each once, in order.

mod describe;
mod filter;
mod position;
mod stream;
#[cfg(test)]
mod tests;
mod token;

pub use describe::{
    DescribeEntry, DescribePage, DescribeQuery, DescribeRequest, NameFilter, OrderBy,
};
pub use filter::{FilterPage, FilterQuery, FilterRequest};
pub use position::EventPosition;
pub use stream::{StreamPage, StreamQuery, StreamRequest};
pub use token::{TokenScope, event_id};

use super::size::counted_bytes;
use super::violation::ConstraintViolation;
use crate::error::{Error, ErrorCode};

/// "Each page returned can contain up to 1 MB of log events or up to 10,000 log events."
pub const PAGE_MAX_EVENTS: usize = 10_000;
/// The maximum page size; see [`PAGE_MAX_EVENTS`]. Each event counts 26 bytes besides its message,
/// as in a batch of PutLogEvents.
pub const PAGE_MAX_BYTES: usize = 1_048_576;
/// `DescribeLimit` of the service model, and "If you don't specify a value, the default is up to 50
/// items."
pub const DESCRIBE_MAX: usize = 50;

/// Reasons for rejecting a page request.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PageError {
    /// A limit is out of bounds.
    #[error(transparent)]
    Violation(#[from] ConstraintViolation),
    /// The token was not issued for this kind of request.
    #[error("The specified nextToken is invalid.")]
    Token,
    /// "A request with startFromHead set to false and a startTime before this date returns an
    /// InvalidParameterException."
    #[error(
        "startFromHead can be false only if startTime is on or after Jan 1, 2024 00:00:00 UTC."
    )]
    TooEarly,
    /// "logGroupNamePrefix and logGroupNamePattern are mutually exclusive. Only one of these
    /// parameters can be passed."
    #[error(
        "logGroupNamePrefix and logGroupNamePattern are mutually exclusive. Only one of these parameters can be passed."
    )]
    TwoFilters,
    /// "If orderBy is LastEventTime, you cannot specify this parameter."
    #[error("Cannot order by LastEventTime with a logStreamNamePrefix.")]
    PrefixByTime,
}

impl From<PageError> for Error {
    fn from(error: PageError) -> Self {
        Self::new(ErrorCode::InvalidParameterValue, error.to_string())
    }
}

/// The properties of an event that pagination needs.
pub trait PageEvent {
    /// Returns the event's position. No two events of a group have the same one.
    fn position(&self) -> EventPosition;
    /// Returns the length of the event's message, bytes.
    fn message_bytes(&self) -> usize;
}

impl<E: PageEvent> PageEvent for &E {
    fn position(&self) -> EventPosition {
        (**self).position()
    }
    fn message_bytes(&self) -> usize {
        (**self).message_bytes()
    }
}

/// Returns the limit of the request, or the maximum if the request has none.
fn limit(sent: Option<i64>, max: usize) -> Result<usize, ConstraintViolation> {
    let Some(sent) = sent else { return Ok(max) };
    let bound = i64::try_from(max).unwrap_or(i64::MAX);
    ConstraintViolation::check_range("limit", sent, 1, bound)?;
    Ok(usize::try_from(sent).unwrap_or(max))
}

/// The remaining capacity of a page.
struct PageBudget {
    events: usize,
    bytes: usize,
    is_untouched: bool,
}

impl PageBudget {
    fn new(events: usize) -> Self {
        Self {
            events,
            bytes: PAGE_MAX_BYTES,
            is_untouched: true,
        }
    }

    /// Reserves space for one more event. Returns whether it fits. The first event always fits, so
    /// that a large event does not block the events after it.
    fn take(&mut self, event: &impl PageEvent) -> bool {
        let counted = counted_bytes(event.message_bytes());
        let has_room = self.events > 0 && (counted <= self.bytes || self.is_untouched);
        if has_room {
            self.events -= 1;
            self.bytes = self.bytes.saturating_sub(counted);
            self.is_untouched = false;
        }
        has_room
    }
}
