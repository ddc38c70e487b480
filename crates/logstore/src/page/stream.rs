//! Pages of GetLogEvents: events of one stream. Every page has its oldest event first. The next
//! page may be in either direction.

use std::ops::Range;

use super::token::{TokenKind, TokenScope, read, write};
use super::{EventPosition, PAGE_MAX_EVENTS, PageBudget, PageError, PageEvent, limit};

/// The request fields that select events.
#[derive(Clone, Copy, Debug, Default)]
pub struct StreamRequest<'a> {
    /// "Events with a timestamp equal to this time or later than this time are included."
    pub start_ms: Option<u64>,
    /// "Events with a timestamp equal to or later than this time are not included."
    pub end_ms: Option<u64>,
    /// A token from an earlier page, which also encodes the direction.
    pub token: Option<&'a str>,
    /// "If you don't specify a limit, the default is as many log events as can fit in a response
    /// size of 1 MB (up to 10,000 log events)."
    pub limit: Option<i64>,
    /// "If the value is true, the earliest log events are returned first. If the value is false,
    /// the latest log events are returned first. The default value is false." The value is ignored
    /// if there is a token.
    pub start_from_head: bool,
}

/// A validated GetLogEvents request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamQuery {
    scope: TokenScope,
    bounds: Range<EventPosition>,
    is_forward: bool,
    token: Option<EventPosition>,
    limit: usize,
}

/// One page of a GetLogEvents response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamPage<'e, E> {
    /// The events, the oldest first.
    pub events: &'e [E],
    /// "The token for the next set of items in the forward direction."
    pub forward: String,
    /// "The token for the next set of items in the backward direction. This token is not null."
    pub backward: String,
}

impl StreamQuery {
    /// Parses a request for a stream.
    pub fn new(scope: TokenScope, request: &StreamRequest<'_>) -> Result<Self, PageError> {
        let limit = limit(request.limit, PAGE_MAX_EVENTS)?;
        let mut low = request
            .start_ms
            .map_or(EventPosition::FIRST, EventPosition::start_of);
        let mut high = request
            .end_ms
            .map_or(EventPosition::LAST, EventPosition::start_of);
        let marks = [TokenKind::Forward, TokenKind::Backward];
        let token = request.token.map(|token| read(marks, scope, token));
        let token = token.transpose()?;
        let is_forward = match token {
            None => request.start_from_head,
            Some((TokenKind::Backward, at)) => {
                high = high.min(at);
                false
            }
            Some((TokenKind::Forward | TokenKind::Ascending | TokenKind::Descending, at)) => {
                low = low.max(at);
                true
            }
        };
        Ok(Self {
            scope,
            bounds: low..high,
            is_forward,
            token: token.map(|(_, at)| at),
            limit,
        })
    }

    /// Returns the range of positions of the page's events. The page has the first events of the
    /// range if [`Self::is_forward`], else the last ones. A store need not read more of them than
    /// [`Self::limit`].
    pub fn bounds(&self) -> Range<EventPosition> {
        self.bounds.clone()
    }

    /// Whether the page takes the earliest events within the bounds, rather than the latest.
    pub fn is_forward(&self) -> bool {
        self.is_forward
    }

    /// Returns the maximum number of events on the page.
    pub fn limit(&self) -> usize {
        self.limit
    }

    /// Returns the page. `events` are in the order of their positions, and may have events outside
    /// the bounds.
    pub fn page<'e, E: PageEvent>(&self, events: &'e [E]) -> StreamPage<'e, E> {
        let before = |at: EventPosition| events.partition_point(|event| event.position() < at);
        let (from, to) = (before(self.bounds.start), before(self.bounds.end));
        let within = &events[from..to.max(from)];
        let mut budget = PageBudget::new(self.limit);
        let events = if self.is_forward {
            let taken = within.iter().take_while(|event| budget.take(event)).count();
            &within[..taken]
        } else {
            let taken = within.iter().rev().take_while(|event| budget.take(event));
            &within[within.len() - taken.count()..]
        };
        // "If you have reached the end of the stream, it returns the same token you passed in."
        let here = self.token.unwrap_or(self.bounds.start);
        let first = events.first().map_or(here, PageEvent::position);
        let behind = events.last().map_or(here, |event| event.position().next());
        StreamPage {
            events,
            forward: write(TokenKind::Forward, self.scope, behind),
            backward: write(TokenKind::Backward, self.scope, first),
        }
    }
}
