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
mod token;

pub use describe::{
    DescribeEntry, DescribePage, DescribeQuery, DescribeRequest, NameFilter, OrderBy,
};
pub use filter::{FilterPage, FilterQuery, FilterRequest};
use hearth_core::error::Error;
use hearth_core::logs::ConstraintViolation;
pub use position::EventPosition;
pub use stream::{StreamPage, StreamQuery, StreamRequest};
pub use token::{TokenScope, event_id};

use crate::size::counted_bytes;

/// "Each page returned can contain up to 1 MB of log events or up to 10,000 log events."
pub const PAGE_MAX_EVENTS: usize = 10_000;
/// The maximum page size in bytes; see [`PAGE_MAX_EVENTS`]. Each event counts as its message plus
/// 26 bytes, as in a batch of PutLogEvents.
pub const PAGE_MAX_BYTES: usize = 1_048_576;
/// The maximum and default number of groups or streams on a page. Sources: the shape
/// `DescribeLimit` of the API model, and "If you don't specify a value, the default is up to 50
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
        Self::invalid(error.to_string())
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
        let has_capacity = self.events > 0 && (counted <= self.bytes || self.is_untouched);
        if has_capacity {
            self.events -= 1;
            self.bytes = self.bytes.saturating_sub(counted);
            self.is_untouched = false;
        }
        has_capacity
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    struct Line {
        at: EventPosition,
        bytes: usize,
    }

    impl PageEvent for Line {
        fn position(&self) -> EventPosition {
            self.at
        }
        fn message_bytes(&self) -> usize {
            self.bytes
        }
    }

    fn scope() -> TokenScope {
        TokenScope::stream(&"g".parse().unwrap(), &"s".parse().unwrap())
    }

    /// Returns one event per millisecond, starting at 100.
    fn lines(count: u64) -> Vec<Line> {
        let line = |n| Line {
            at: EventPosition::new(100 + n, n, 0),
            bytes: 10,
        };
        (0..count).map(line).collect()
    }

    fn get<'e>(events: &'e [Line], request: &StreamRequest<'_>) -> StreamPage<'e, Line> {
        StreamQuery::new(scope(), request).unwrap().page(events)
    }

    fn times(events: &[Line]) -> Vec<u64> {
        events.iter().map(|line| line.at.timestamp_ms()).collect()
    }

    fn with_limit(limit: i64) -> StreamRequest<'static> {
        StreamRequest {
            limit: Some(limit),
            ..StreamRequest::default()
        }
    }

    #[test]
    fn the_latest_events_come_first_and_the_oldest_of_a_page_first() {
        let events = lines(5);
        let page = get(&events, &with_limit(2));
        assert_eq!(times(page.events), [103, 104]);
        let token = Some(page.backward.as_str());
        let page = get(
            &events,
            &StreamRequest {
                token,
                ..with_limit(2)
            },
        );
        assert_eq!(times(page.events), [101, 102]);
        // The next request goes forward again.
        let token = Some(page.forward.as_str());
        let page = get(
            &events,
            &StreamRequest {
                token,
                ..with_limit(9)
            },
        );
        assert_eq!(times(page.events), [103, 104]);
        let start_from_head = true;
        let page = get(
            &events,
            &StreamRequest {
                start_from_head,
                ..with_limit(2)
            },
        );
        assert_eq!(times(page.events), [100, 101]);
    }

    #[test]
    fn at_the_end_the_same_token_is_given_again() {
        let mut events = lines(3);
        let end = get(&events, &with_limit(9)).forward;
        let request = StreamRequest {
            token: Some(&end),
            ..StreamRequest::default()
        };
        let page = get(&events, &request);
        assert!(page.events.is_empty());
        assert_eq!(page.forward, end);
        let start = get(&events, &with_limit(9)).backward;
        let token = Some(start.as_str());
        assert_eq!(
            get(
                &events,
                &StreamRequest {
                    token,
                    ..with_limit(9)
                }
            )
            .backward,
            start
        );
        // The same request finds an event that arrives later.
        events.push(lines(4)[3]);
        assert_eq!(times(get(&events, &request).events), [103]);
    }

    #[test]
    fn a_stream_without_events_has_tokens_too() {
        let page = get(&[], &StreamRequest::default());
        let token = Some(page.forward.as_str());
        let events = lines(2);
        let later = get(
            &events,
            &StreamRequest {
                token,
                ..with_limit(9)
            },
        );
        assert_eq!(times(later.events), [100, 101]);
        assert!(page.backward.starts_with("b/"));
    }

    #[test]
    fn only_filter_log_events_includes_the_end_time() {
        let events = lines(9);
        let (start_ms, end_ms) = (Some(102), Some(104));
        let request = StreamRequest {
            start_ms,
            end_ms,
            ..StreamRequest::default()
        };
        assert_eq!(times(get(&events, &request).events), [102, 103]);
        let request = FilterRequest {
            start_ms,
            end_ms,
            ..FilterRequest::default()
        };
        let query = FilterQuery::new(scope(), &request).unwrap();
        let found: Vec<Line> = within(&query, &events);
        assert_eq!(times(&found), [102, 103, 104]);
        let nothing = StreamRequest {
            start_ms: Some(104),
            end_ms: Some(102),
            ..StreamRequest::default()
        };
        assert!(get(&events, &nothing).events.is_empty());
    }

    #[test]
    fn a_page_has_a_megabyte_at_most_and_one_event_at_least() {
        let mut events = lines(4);
        for line in &mut events {
            line.bytes = PAGE_MAX_BYTES / 2 - 26;
        }
        assert_eq!(get(&events, &StreamRequest::default()).events.len(), 2);
        events[3].bytes += 1;
        assert_eq!(get(&events, &StreamRequest::default()).events.len(), 1);
        events[3].bytes = 2 * PAGE_MAX_BYTES;
        assert_eq!(times(get(&events, &StreamRequest::default()).events), [103]);
        let many = lines(10_001);
        assert_eq!(get(&many, &StreamRequest::default()).events.len(), 10_000);
        for limit in [0, -1, 10_001, i64::MAX] {
            assert!(StreamQuery::new(scope(), &with_limit(limit)).is_err());
        }
    }

    #[test]
    fn a_filtered_page_ends_where_enough_was_looked_at() {
        let events = lines(10);
        let query = FilterQuery::new(scope(), &FilterRequest::default()).unwrap();
        let page = query.page(within(&query, &events), 4, |_| false);
        assert!(page.events.is_empty());
        let request = FilterRequest {
            token: page.next.as_deref(),
            ..FilterRequest::default()
        };
        let query = FilterQuery::new(scope(), &request).unwrap();
        assert_eq!(query.bounds().start, EventPosition::new(104, 4, 0));
        let page = query.page(within(&query, &events), 6, |line| {
            line.at.timestamp_ms() > 107
        });
        assert_eq!((page.events.len(), page.next), (2, None));
    }

    #[test]
    fn the_newest_first_is_of_our_time_alone() {
        let request = |start_ms| FilterRequest {
            start_from_head: Some(false),
            start_ms,
            ..FilterRequest::default()
        };
        assert!(FilterQuery::new(scope(), &request(None)).is_ok());
        assert!(FilterQuery::new(scope(), &request(Some(1_704_067_200_000))).is_ok());
        let error = FilterQuery::new(scope(), &request(Some(1_704_067_199_999))).unwrap_err();
        assert_eq!(error, PageError::TooEarly);
    }

    #[test]
    fn the_oldest_first_end_with_the_present() {
        let end = |start_from_head, end_ms| {
            let request = FilterRequest {
                start_from_head: Some(start_from_head),
                end_ms,
                ..FilterRequest::default()
            };
            let query = FilterQuery::new(scope(), &request).unwrap();
            query.until(125).bounds().end
        };
        assert_eq!(end(true, None), EventPosition::start_of(126));
        assert_eq!(end(true, Some(200)), EventPosition::start_of(126));
        assert_eq!(end(true, Some(110)), EventPosition::start_of(111));
        assert_eq!(end(false, None), EventPosition::LAST);
    }

    /// Generates streams with few distinct timestamps, so that the ingestion time and the source
    /// also decide the order of events.
    fn streams() -> impl Strategy<Value = Vec<Vec<Line>>> {
        let event = (0..6_u64, 0..4_usize, 1..400_000_usize);
        prop::collection::vec(event, 0..60).prop_map(|events| {
            let mut streams = vec![Vec::new(); 4];
            for (n, (time, stream, bytes)) in (0_u32..).zip(events) {
                let source = u32::try_from(stream).unwrap() * 100 + n % 3;
                let at = EventPosition::new(time, u64::from(n / 3), source);
                streams[stream].push(Line { at, bytes });
            }
            streams
                .iter_mut()
                .for_each(|stream| stream.sort_by_key(|line| line.at));
            streams
        })
    }

    /// Returns the events of a group from which a page is built: within the bounds, in the
    /// requested order.
    fn within(query: &FilterQuery, events: &[Line]) -> Vec<Line> {
        let bounds = query.bounds();
        let is_within = |line: &&Line| bounds.contains(&line.at);
        let mut found: Vec<Line> = events.iter().filter(is_within).copied().collect();
        if !query.is_ascending() {
            found.reverse();
        }
        found
    }

    fn in_order(streams: &[Vec<Line>]) -> Vec<Line> {
        let mut all = streams.concat();
        all.sort_by_key(|line| line.at);
        all
    }

    proptest! {
        #[test]
        fn pages_of_a_stream_are_all_events_once_in_order(
            streams in streams(), limit in 1_i64..7, is_forward: bool, start in prop::option::of(0..6_u64),
        ) {
            let all = in_order(&streams);
            let (mut seen, mut token) = (Vec::new(), None::<String>);
            loop {
                let request = StreamRequest {
                    start_ms: start, token: token.as_deref(), start_from_head: is_forward, ..with_limit(limit)
                };
                let page = get(&all, &request);
                let next = if is_forward { page.forward } else { page.backward };
                if is_forward {
                    seen.extend_from_slice(page.events);
                } else {
                    seen.splice(..0, page.events.iter().copied());
                }
                // GetLogEvents signals the end of a stream only by returning the token that it was
                // given.
                let is_end = token.as_ref() == Some(&next);
                prop_assert_eq!(is_end, page.events.is_empty() && token.is_some());
                if is_end || page.events.is_empty() {
                    break;
                }
                token = Some(next);
            }
            let from = start.unwrap_or(0);
            let expected: Vec<Line> = all.into_iter().filter(|line| line.at.timestamp_ms() >= from).collect();
            prop_assert_eq!(seen, expected);
        }

        #[test]
        fn pages_of_many_streams_are_all_matches_once_in_order(
            streams in streams(), limit in 1_i64..7, looked_at in 0..9_usize, is_ascending: bool, modulus in 1..4_usize,
        ) {
            let is_match = |line: &Line| line.bytes.is_multiple_of(modulus);
            let (mut seen, mut token) = (Vec::new(), None::<String>);
            loop {
                let request = FilterRequest {
                    token: token.as_deref(), limit: Some(limit), start_from_head: Some(is_ascending), ..FilterRequest::default()
                };
                let query = FilterQuery::new(scope(), &request).unwrap();
                let page = query.page(within(&query, &in_order(&streams)), looked_at, is_match);
                let bytes: usize = page.events.iter().map(|line| line.bytes + 26).sum();
                prop_assert!(page.events.len() <= usize::try_from(limit).unwrap() && bytes <= PAGE_MAX_BYTES);
                seen.extend(page.events);
                token = page.next;
                if token.is_none() {
                    break;
                }
            }
            let mut expected: Vec<Line> = in_order(&streams).into_iter().filter(is_match).collect();
            if !is_ascending {
                expected.reverse();
            }
            prop_assert_eq!(seen, expected);
        }

        #[test]
        fn garbage_is_no_token(token in any::<String>(), like in "[fbad]/[0-9]{56}") {
            for token in [token, like] {
                let token = Some(token.as_str());
                let request = StreamRequest { token, ..StreamRequest::default() };
                prop_assert_eq!(StreamQuery::new(scope(), &request).unwrap_err(), PageError::Token);
                let request = FilterRequest { token, ..FilterRequest::default() };
                prop_assert_eq!(FilterQuery::new(scope(), &request).unwrap_err(), PageError::Token);
            }
        }
    }
}
