//! Pages of DescribeLogGroups and DescribeLogStreams.

use hearth_core::logs::ConstraintViolation;

use super::{DESCRIBE_MAX, PageError, TokenScope, limit};

/// The properties of a group or stream that pagination needs.
pub trait DescribeEntry {
    fn name(&self) -> &str;
    /// Returns the time of a stream's newest event. `None`: the stream has no event, or this is a
    /// group.
    fn last_event_ms(&self) -> Option<u64>;
}

/// A filter by name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NameFilter {
    /// All names.
    All,
    /// Names with this prefix: `logGroupNamePrefix`, `logStreamNamePrefix`.
    Prefix(String),
    /// Names containing this substring (`logGroupNamePattern`): "the operation returns only log
    /// groups that have names that match the string based on a case-sensitive substring search."
    Contains(String),
}

impl NameFilter {
    fn includes(&self, name: &str) -> bool {
        match self {
            Self::All => true,
            Self::Prefix(prefix) => name.starts_with(prefix),
            Self::Contains(part) => name.contains(part),
        }
    }
}

/// The order of groups or streams.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OrderBy {
    /// `LogStreamName`, the default. Groups always have this order: "The results are ASCII-sorted
    /// by log group name."
    #[default]
    Name,
    /// `LastEventTime`: "the results are ordered by the event time". Streams with the same time are
    /// ordered by name.
    LastEventTime,
}

impl OrderBy {
    /// Parses `orderBy`.
    pub fn parse(sent: Option<&str>) -> Result<Self, PageError> {
        match sent {
            None | Some("LogStreamName") => Ok(Self::Name),
            Some("LastEventTime") => Ok(Self::LastEventTime),
            Some(other) => Err(ConstraintViolation {
                member: "orderBy",
                value: other.to_owned(),
                constraint: "Member must satisfy enum value set: [LogStreamName, LastEventTime]"
                    .to_owned(),
            }
            .into()),
        }
    }
}

/// The request fields that select groups or streams.
#[derive(Clone, Copy, Debug, Default)]
pub struct DescribeRequest<'a> {
    /// The prefix of the names.
    pub prefix: Option<&'a str>,
    /// A substring to match. Groups only.
    pub pattern: Option<&'a str>,
    /// The order. Streams only.
    pub order: OrderBy,
    /// Whether the order is descending. Streams only: "If the value is true, results are returned
    /// in descending order."
    pub is_descending: bool,
    /// The token from the previous page.
    pub token: Option<&'a str>,
    /// The maximum number of entries on the page, 1 to 50.
    pub limit: Option<i64>,
}

/// The sort key of an entry: its last event time, which is used only when sorting by time, and its
/// name.
type SortKey = (u64, String);

/// A validated DescribeLogGroups or DescribeLogStreams request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DescribeQuery {
    scope: TokenScope,
    filter: NameFilter,
    order: OrderBy,
    is_descending: bool,
    /// The key of the last entry on the previous page.
    after: Option<SortKey>,
    limit: usize,
}

/// One page of log groups or log streams.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DescribePage<'d, D> {
    /// The entries in the requested order.
    pub entries: Vec<&'d D>,
    /// The token of the next page; `None` on the last page.
    pub next: Option<String>,
}

impl DescribeQuery {
    /// Parses a request for an account's groups or a group's streams.
    pub fn new(scope: TokenScope, request: &DescribeRequest<'_>) -> Result<Self, PageError> {
        let limit = limit(request.limit, DESCRIBE_MAX)?;
        if request.order == OrderBy::LastEventTime && request.prefix.is_some() {
            return Err(PageError::PrefixByTime);
        }
        let filter = match (request.prefix, request.pattern) {
            (None, None) => NameFilter::All,
            (Some(prefix), None) => NameFilter::Prefix(prefix.to_owned()),
            (None, Some(part)) => NameFilter::Contains(part.to_owned()),
            (Some(_), Some(_)) => return Err(PageError::TwoFilters),
        };
        let mut query = Self {
            scope,
            filter,
            order: request.order,
            is_descending: request.is_descending,
            after: None,
            limit,
        };
        query.after = request.token.map(|token| query.read(token)).transpose()?;
        Ok(query)
    }

    /// Returns the page. The entries may come in any order.
    pub fn page<'d, D: DescribeEntry>(
        &self,
        entries: impl IntoIterator<Item = &'d D>,
    ) -> DescribePage<'d, D> {
        let is_behind = |key: &(u64, &str)| {
            self.after.as_ref().is_none_or(|(time, name)| {
                let after = (*time, name.as_str());
                if self.is_descending {
                    *key < after
                } else {
                    *key > after
                }
            })
        };
        let entries = entries.into_iter();
        let mut found: Vec<_> = entries
            .filter(|entry| self.filter.includes(entry.name()))
            .map(|entry| (self.key(entry), entry))
            .filter(|(key, _)| is_behind(key))
            .collect();
        found.sort_unstable_by(|(a, _), (b, _)| {
            if self.is_descending {
                b.cmp(a)
            } else {
                a.cmp(b)
            }
        });
        let has_more = found.len() > self.limit;
        found.truncate(self.limit);
        let last = found.last().filter(|_| has_more);
        DescribePage {
            next: last.map(|((time, name), _)| self.write(*time, name)),
            entries: found.into_iter().map(|(_, entry)| entry).collect(),
        }
    }

    fn key<'d>(&self, entry: &'d impl DescribeEntry) -> (u64, &'d str) {
        let time = match self.order {
            OrderBy::Name => 0,
            OrderBy::LastEventTime => entry.last_event_ms().unwrap_or(0),
        };
        (time, entry.name())
    }

    fn write(&self, time: u64, name: &str) -> String {
        let kind = match (self.order, self.is_descending) {
            (OrderBy::Name, false) => "na",
            (OrderBy::Name, true) => "nd",
            (OrderBy::LastEventTime, false) => "ta",
            (OrderBy::LastEventTime, true) => "td",
        };
        let text = format!("{time:016x}/{name}");
        let check = self.scope.checksum(kind, text.as_bytes());
        format!("{check:012x}{text}")
    }

    fn read(&self, token: &str) -> Result<SortKey, PageError> {
        let (head, name) = token.split_once('/').ok_or(PageError::Token)?;
        let time = head.get(12..).ok_or(PageError::Token)?;
        let time = u64::from_str_radix(time, 16).map_err(|_| PageError::Token)?;
        if self.write(time, name) != token {
            return Err(PageError::Token);
        }
        Ok((time, name.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[derive(Clone, Debug, PartialEq, Eq)]
    struct Entry(String, Option<u64>);

    impl DescribeEntry for Entry {
        fn name(&self) -> &str {
            &self.0
        }
        fn last_event_ms(&self) -> Option<u64> {
            self.1
        }
    }

    fn scope() -> TokenScope {
        TokenScope::group(&"g".parse().unwrap())
    }

    /// Returns the names on all pages, one page after another.
    fn all(entries: &[Entry], request: DescribeRequest<'_>) -> Vec<String> {
        let (mut names, mut token) = (Vec::new(), None::<String>);
        loop {
            let request = DescribeRequest {
                token: token.as_deref(),
                ..request
            };
            let page = DescribeQuery::new(scope(), &request).unwrap().page(entries);
            names.extend(page.entries.iter().map(|entry| entry.0.clone()));
            token = page.next;
            if token.is_none() {
                return names;
            }
        }
    }

    fn entries() -> Vec<Entry> {
        let entry = |name: &str, last| Entry(name.to_owned(), last);
        vec![
            entry("DataLogs", Some(3)),
            entry("aws/DataLogs", None),
            entry("datalogs", Some(9)),
            entry("Z", Some(3)),
        ]
    }

    #[test]
    fn names_are_found_and_ordered() {
        let one = DescribeRequest {
            limit: Some(1),
            ..DescribeRequest::default()
        };
        let names = |request| all(&entries(), request);
        assert_eq!(names(one), ["DataLogs", "Z", "aws/DataLogs", "datalogs"]);
        assert_eq!(
            names(DescribeRequest {
                prefix: Some("da"),
                ..one
            }),
            ["datalogs"]
        );
        let pattern = Some("DataLogs");
        assert_eq!(
            names(DescribeRequest { pattern, ..one }),
            ["DataLogs", "aws/DataLogs"]
        );
        let newest = DescribeRequest {
            order: OrderBy::LastEventTime,
            is_descending: true,
            ..one
        };
        assert_eq!(names(newest), ["datalogs", "Z", "DataLogs", "aws/DataLogs"]);
    }

    #[test]
    fn incompatible_parameters_are_rejected() {
        let rejected =
            |request: DescribeRequest<'_>| DescribeQuery::new(scope(), &request).unwrap_err();
        let both = DescribeRequest {
            prefix: Some("a"),
            pattern: Some("a"),
            ..DescribeRequest::default()
        };
        assert_eq!(rejected(both), PageError::TwoFilters);
        let by_time = DescribeRequest {
            prefix: Some("a"),
            order: OrderBy::LastEventTime,
            ..DescribeRequest::default()
        };
        assert_eq!(rejected(by_time), PageError::PrefixByTime);
        for limit in [0, 51, -1] {
            let limit = Some(limit);
            let request = DescribeRequest {
                limit,
                ..DescribeRequest::default()
            };
            assert!(matches!(rejected(request), PageError::Violation(_)));
        }
        assert!(OrderBy::parse(Some("Name")).is_err());
    }

    #[test]
    fn a_token_is_of_its_order() {
        let one = DescribeRequest {
            limit: Some(1),
            ..DescribeRequest::default()
        };
        let entries = entries();
        let token = DescribeQuery::new(scope(), &one)
            .unwrap()
            .page(&entries)
            .next
            .unwrap();
        let turned = DescribeRequest {
            token: Some(&token),
            is_descending: true,
            ..one
        };
        assert_eq!(
            DescribeQuery::new(scope(), &turned).unwrap_err(),
            PageError::Token
        );
    }

    proptest! {
        #[test]
        fn garbage_is_rejected(token in any::<String>(), like in "[0-9a-f]{28}/[a-z]{0,3}") {
            for token in [token, like] {
                let request = DescribeRequest { token: Some(&token), ..DescribeRequest::default() };
                prop_assert_eq!(DescribeQuery::new(scope(), &request).unwrap_err(), PageError::Token);
            }
        }

        #[test]
        fn pages_are_all_entries_once(
            times in prop::collection::btree_map("[ab/]{1,4}", prop::option::of(0_u64..4), 0..30),
            limit in 1_i64..9, by_time: bool, is_descending: bool,
        ) {
            let mut entries: Vec<_> = times.into_iter().map(|(name, time)| Entry(name, time)).collect();
            let order = if by_time { OrderBy::LastEventTime } else { OrderBy::Name };
            let request = DescribeRequest { order, is_descending, limit: Some(limit), ..DescribeRequest::default() };
            let names = all(&entries, request);
            if by_time {
                entries.sort_by_key(|entry| (entry.1.unwrap_or(0), entry.0.clone()));
            }
            if is_descending {
                entries.reverse();
            }
            prop_assert_eq!(names, entries.into_iter().map(|entry| entry.0).collect::<Vec<_>>());
        }
    }
}
