//! Pages of FilterLogEvents: the matching events of several streams, in one order.

use std::ops::Range;

use super::token::{TokenKind, TokenScope, read, write};
use super::{EventPosition, PAGE_MAX_EVENTS, PageBudget, PageError, PageEvent, limit};

/// "Setting startFromHead to false is supported only when startTime is on or after Jan 1, 2024
/// 00:00:00 UTC."
const DESCENDING_START_MIN_MS: u64 = 1_704_067_200_000;

/// The request fields that select events.
#[derive(Clone, Copy, Debug, Default)]
pub struct FilterRequest<'a> {
    /// "Events with a timestamp before this time are not returned."
    pub start_ms: Option<u64>,
    /// "Events with a timestamp later than this time are not returned." Unlike the end of
    /// GetLogEvents, this time itself is included.
    pub end_ms: Option<u64>,
    /// The token from the previous page. "If you provide both nextToken and startFromHead, the
    /// direction of the nextToken is used."
    pub token: Option<&'a str>,
    /// "The maximum number of events to return. The default is 10,000 events."
    pub limit: Option<i64>,
    /// "If the value is true, the earliest log events are returned first. If the value is false,
    /// the latest log events are returned first. The default value is true."
    pub start_from_head: Option<bool>,
}

/// A validated FilterLogEvents request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FilterQuery {
    scope: TokenScope,
    bounds: Range<EventPosition>,
    is_ascending: bool,
    limit: usize,
}

/// One page of a FilterLogEvents response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FilterPage<E> {
    /// The matching events in the requested order. "A returned page might only be partially full,
    /// or even empty."
    pub events: Vec<E>,
    /// "If the results don't include a nextToken, then pagination is finished."
    pub next: Option<String>,
}

impl FilterQuery {
    /// Parses a request for a group.
    pub fn new(scope: TokenScope, request: &FilterRequest<'_>) -> Result<Self, PageError> {
        let limit = limit(request.limit, PAGE_MAX_EVENTS)?;
        let mut low = request
            .start_ms
            .map_or(EventPosition::FIRST, EventPosition::start_of);
        let behind = |end_ms: u64| EventPosition::start_of(end_ms.saturating_add(1));
        let mut high = request.end_ms.map_or(EventPosition::LAST, behind);
        let marks = [TokenKind::Ascending, TokenKind::Descending];
        let token = request.token.map(|token| read(marks, scope, token));
        let is_ascending = match token.transpose()? {
            None => request.start_from_head.unwrap_or(true),
            Some((TokenKind::Descending, at)) => {
                high = high.min(at);
                false
            }
            Some((TokenKind::Ascending | TokenKind::Forward | TokenKind::Backward, at)) => {
                low = low.max(at);
                true
            }
        };
        let is_early = |start_ms: u64| start_ms < DESCENDING_START_MIN_MS;
        if !is_ascending && request.start_ms.is_some_and(is_early) {
            return Err(PageError::TooEarly);
        }
        Ok(Self {
            scope,
            bounds: low..high,
            is_ascending,
            limit,
        })
    }

    /// Excludes events with a timestamp after `now_ms`, if the order is ascending. Otherwise an
    /// event with a future timestamp would move the next page's start past events that have yet to
    /// arrive, and those would be missed.
    #[must_use]
    pub fn until(mut self, now_ms: u64) -> Self {
        if self.is_ascending {
            let behind = EventPosition::start_of(now_ms.saturating_add(1));
            self.bounds.end = self.bounds.end.min(behind);
        }
        self
    }

    /// Returns the range of positions of the page's events.
    pub fn bounds(&self) -> Range<EventPosition> {
        self.bounds.clone()
    }

    /// Whether the oldest events come first.
    pub fn is_ascending(&self) -> bool {
        self.is_ascending
    }

    /// Builds the page. `events` must be the events of all streams within the bounds, in the
    /// requested order: "The response from this operation always interleaves events from multiple
    /// log streams within a log group."
    ///
    /// At least one and at most `looked_at` events are scanned, so that a pattern with few matches
    /// does not make a request more expensive. The rest is left for the next page.
    pub fn page<E: PageEvent>(
        &self,
        events: impl IntoIterator<Item = E>,
        looked_at: usize,
        mut matches: impl FnMut(&E) -> bool,
    ) -> FilterPage<E> {
        let mut budget = PageBudget::new(self.limit);
        let mut page = FilterPage {
            events: Vec::new(),
            next: None,
        };
        for (before, event) in events.into_iter().enumerate() {
            let is_over = before >= looked_at.max(1) || page.events.len() == self.limit;
            let is_match = !is_over && matches(&event);
            if is_over || is_match && !budget.take(&event) {
                page.next = Some(self.token_before(event.position()));
                break;
            }
            if is_match {
                page.events.push(event);
            }
        }
        page
    }

    /// Returns the token of the page that starts with the event at a position.
    fn token_before(&self, at: EventPosition) -> String {
        if self.is_ascending {
            write(TokenKind::Ascending, self.scope, at)
        } else {
            write(TokenKind::Descending, self.scope, at.next())
        }
    }
}
