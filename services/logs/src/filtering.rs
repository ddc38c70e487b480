//! Matches new log events against metric filters and subscriptions. The code is pure.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use hearth_core::ids::AccountId;
use hearth_core::logs::GroupName;
use hearth_core::metrics::Point;
use hearth_kit::{Mirror, VersionMarker};
use hearth_logstore::page::{TokenScope, event_id};

use super::deliver::{LogDelivery, MessageEvent, SubscriptionMessage};
use super::measure::{FilterOutcome, minute_s};
use super::merge::LogEvent;
use super::metric_filters::{MetricFilter, MetricFilterView, split};
use super::subscriptions::{CompiledSubscription, Subscription};

/// The maximum total size of the log messages in one document for a subscriber, in bytes. A single
/// message may exceed it. It keeps the document within the size limit of a Lambda event after
/// base64 encoding.
const DOCUMENT_BYTES: usize = 512 * 1024;

/// The filters of one log group, by name.
#[derive(Debug, Default)]
struct GroupFilters {
    counting: BTreeMap<String, Arc<MetricFilterView>>,
    subscribed: BTreeMap<String, Arc<CompiledSubscription>>,
}

#[derive(Debug, Default)]
pub(super) struct AccountFilters {
    groups: BTreeMap<String, GroupFilters>,
    /// The versions of the stored metric filters and subscriptions from which these filters were
    /// built. They reveal whether the filters are out of date.
    pub(super) marks: [VersionMarker; 2],
}

/// Identifies one minute of one metric filter that has a default value. The default is emitted if
/// no event of that minute matches.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FilterMinute {
    group: String,
    filter: String,
    at_s: u64,
}

/// The documents for a subscriber, in the order of their events.
#[derive(Debug)]
pub(super) struct SubscriberBatch {
    pub(super) log_delivery: LogDelivery,
    pub(super) documents: Vec<Bytes>,
}

/// The result of filtering a batch of events.
#[derive(Debug, Default)]
pub(super) struct FilterOutput {
    pub(super) points: Vec<Point>,
    /// For each minute of a metric filter with a default value, whether any event matched.
    pub(super) minutes: BTreeMap<FilterMinute, bool>,
    pub(super) parcels: Vec<SubscriberBatch>,
}

impl AccountFilters {
    /// Returns the filters of an account, as this gateway knows them.
    pub(super) fn for_account(mirror: &Mirror, account: &AccountId) -> Self {
        let marks = Self::marks(mirror, account);
        let mut groups: BTreeMap<String, GroupFilters> = BTreeMap::new();
        for (document, filter) in mirror.all::<MetricFilter>(account, "") {
            let (group, name) = split(&document);
            let group = groups.entry(group.to_owned()).or_default();
            group.counting.insert(name.to_owned(), filter);
        }
        for (document, filter) in mirror.all::<Subscription>(account, "") {
            let (group, name) = split(&document);
            let group = groups.entry(group.to_owned()).or_default();
            group.subscribed.insert(name.to_owned(), filter);
        }
        Self { groups, marks }
    }

    /// Returns the current versions of an account's stored metric filters and subscriptions.
    pub(super) fn marks(mirror: &Mirror, account: &AccountId) -> [VersionMarker; 2] {
        [
            mirror.mark::<MetricFilter>(account),
            mirror.mark::<Subscription>(account),
        ]
    }

    /// Returns the names of all groups with filters.
    pub(super) fn groups(&self) -> Vec<String> {
        self.groups.keys().cloned().collect()
    }

    /// Returns the time of the oldest filter.
    pub(super) fn since_ms(&self) -> u64 {
        let all = self.groups.values().flat_map(|group| {
            let counting = group.counting.values().map(|filter| filter.since_ms);
            counting.chain(group.subscribed.values().map(|filter| filter.since_ms))
        });
        all.min().unwrap_or_default()
    }

    /// Returns the data point with the metric filter's default value, for a minute without matching
    /// events.
    pub(super) fn default_of(&self, minute: &FilterMinute) -> Option<Point> {
        let filter = self
            .groups
            .get(&minute.group)?
            .counting
            .get(&minute.filter)?;
        filter.counter.as_ref()?.default(minute.at_s)
    }

    /// Applies the filters to new events of a group.
    pub(super) fn sift(&self, owner: &str, group: &GroupName, events: &[LogEvent]) -> FilterOutput {
        let mut sifted = FilterOutput::default();
        let Some(filters) = self.groups.get(group.as_str()) else {
            return sifted;
        };
        for (name, filter) in &filters.counting {
            sifted.count(group, name, filter, events);
        }
        for (name, filter) in &filters.subscribed {
            let parcels = subscriber_batches(owner, group, name, filter, events);
            sifted.parcels.extend(parcels);
        }
        sifted
    }
}

impl FilterMinute {
    /// Whether the minute has been over for a while.
    pub(super) fn is_over(&self, now_ms: u64) -> bool {
        now_ms / 1_000 >= self.at_s + 70
    }
}

impl FilterOutput {
    fn count(
        &mut self,
        group: &GroupName,
        name: &str,
        filter: &MetricFilterView,
        events: &[LogEvent],
    ) {
        let Some(counter) = &filter.counter else {
            return;
        };
        let new = events.iter();
        for event in new.filter(|event| event.ingested_ms >= filter.since_ms) {
            let at_ms = event.at.timestamp_ms();
            let counted = counter.count(at_ms, &event.message);
            if counter.has_default() {
                let minute = FilterMinute {
                    group: group.to_string(),
                    filter: name.to_owned(),
                    at_s: minute_s(at_ms),
                };
                *self.minutes.entry(minute).or_default() |= counted != FilterOutcome::Other;
            }
            if let FilterOutcome::Value(point) = counted {
                self.points.push(point);
            }
        }
    }
}

/// Returns the documents for a subscriber. Each has events of one log stream.
fn subscriber_batches(
    owner: &str,
    group: &GroupName,
    name: &str,
    filter: &CompiledSubscription,
    events: &[LogEvent],
) -> Vec<SubscriberBatch> {
    let Some(pattern) = &filter.pattern else {
        return Vec::new();
    };
    let mut streams: BTreeMap<&str, Vec<&LogEvent>> = BTreeMap::new();
    for event in events {
        if event.ingested_ms >= filter.since_ms && pattern.matches(&event.message) {
            streams.entry(&event.stream).or_default().push(event);
        }
    }
    let parcel = |(stream, events): (&str, Vec<&LogEvent>)| {
        let document = |events: &[&LogEvent]| {
            let events = events.iter().map(|event| MessageEvent {
                id: event_id(TokenScope::group(group), event.at),
                timestamp: event.at.timestamp_ms(),
                message: event.message.as_str(),
            });
            let message = SubscriptionMessage {
                message_type: "DATA_MESSAGE",
                owner,
                log_group: group.as_str(),
                log_stream: stream,
                subscription_filters: vec![name],
                log_events: events.collect(),
            };
            message.pack()
        };
        // Choose the document's partition key, which determines its shard: an event id for random
        // distribution, or else the log stream's name.
        let key = match (filter.is_random, events.first()) {
            (true, Some(first)) => event_id(TokenScope::group(group), first.at),
            _ => stream.chars().take(256).collect(),
        };
        SubscriberBatch {
            log_delivery: LogDelivery {
                group: group.to_string(),
                target: filter.target.clone(),
                key,
            },
            documents: chunks(&events).into_iter().map(document).collect(),
        }
    };
    streams.into_iter().map(parcel).collect()
}

/// Splits events so that each part has a limited number of bytes.
fn chunks<'a, 'e>(events: &'a [&'e LogEvent]) -> Vec<&'a [&'e LogEvent]> {
    let (mut chunks, mut from, mut bytes) = (Vec::new(), 0, 0);
    for (index, event) in events.iter().enumerate() {
        if index > from && bytes + event.message.len() > DOCUMENT_BYTES {
            chunks.push(&events[from..index]);
            (from, bytes) = (index, 0);
        }
        bytes += event.message.len();
    }
    chunks.push(&events[from..]);
    chunks
}
