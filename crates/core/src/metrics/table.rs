//! An in-memory buffer of metric values that have not been written yet.

use std::collections::BTreeMap;

use super::{Metric, MetricListQuery, MetricRow, Point, Query, Stats, merge};
use crate::ids::AccountId;

/// The account, the metric as text, and the unit of the values.
pub type SeriesKey = (AccountId, String, String);

/// The approximate memory that a buffered value uses, in bytes, not counting its metric's key.
const VALUE_BYTES: usize = 200;

/// The values of metrics by account, metric, unit and time.
#[derive(Clone, Debug, Default)]
pub struct MetricBuffer {
    series: BTreeMap<SeriesKey, BTreeMap<u64, Stats>>,
    bytes: usize,
}

impl MetricBuffer {
    /// The maximum memory for values that wait to be written. The limit is Hearth's own.
    pub const BYTES_MAX: usize = 64 << 20;

    /// Adds values. Returns `false` if there is no room for them.
    pub fn add(&mut self, account: &AccountId, point: &Point) -> bool {
        let key = (account.clone(), point.metric.key(), point.unit.clone());
        self.add_to(&key, point.at_s, &point.stats)
    }

    /// Adds values to those of a key and a time. Returns `false` if there is no room for them.
    pub fn add_to(&mut self, key: &SeriesKey, at_s: u64, stats: &Stats) -> bool {
        let known = self.series.get_mut(key);
        if let Some(known) = known.and_then(|times| times.get_mut(&at_s)) {
            known.merge(stats);
            return true;
        }
        let bytes = self.bytes + VALUE_BYTES + key.1.len();
        if bytes > Self::BYTES_MAX {
            return false;
        }
        self.bytes = bytes;
        let times = self.series.entry(key.clone()).or_default();
        times.insert(at_s, stats.clone());
        true
    }

    /// Removes all values and returns them by account.
    pub fn take(&mut self) -> BTreeMap<AccountId, Vec<Point>> {
        let mut taken: BTreeMap<AccountId, Vec<Point>> = BTreeMap::new();
        for ((account, key, unit), times) in std::mem::take(self).series {
            let Some(metric) = Metric::from_key(&key) else {
                continue;
            };
            let points = times.into_iter().map(|(at_s, stats)| Point {
                metric: metric.clone(),
                unit: unit.clone(),
                at_s,
                stats,
            });
            taken.entry(account).or_default().extend(points);
        }
        taken
    }

    /// Returns the values that a query requests.
    pub fn read(&self, account: &AccountId, query: &Query) -> Vec<MetricRow> {
        let mut rows = Vec::new();
        for (index, requested) in query.wanted.iter().enumerate() {
            let key = requested.metric.key();
            let from = (account.clone(), key.clone(), String::new());
            let series = self.series.range(from..);
            let of_account =
                series.take_while(|((owner, one, _), _)| owner == account && *one == key);
            for ((_, _, unit), times) in of_account {
                let times = times.range(query.from_s..query.to_s.max(query.from_s));
                rows.extend(times.map(|(at_s, stats)| MetricRow {
                    index,
                    unit: unit.clone(),
                    at_s: query.period_of(*at_s, requested.period_s),
                    stats: stats.clone(),
                }));
            }
        }
        merge(rows)
    }

    /// Returns the metrics that match a query, sorted by their keys.
    pub fn list(&self, account: &AccountId, listing: &MetricListQuery) -> Vec<Metric> {
        let from = (account.clone(), listing.after.clone(), String::new());
        let series = self.series.range(from..);
        let of_account = series.take_while(|((owner, ..), _)| owner == account);
        let recent = of_account.filter(|((_, key, _), times)| {
            let last = times.last_key_value();
            *key != listing.after && last.is_some_and(|(at_s, _)| *at_s >= listing.since_s)
        });
        let mut keys: Vec<&String> = recent.map(|((_, key, _), _)| key).collect();
        keys.dedup();
        let metrics = keys.into_iter().filter_map(|key| Metric::from_key(key));
        let requested = metrics.filter(|metric| listing.includes(metric));
        requested.take(listing.limit).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::{NO_UNIT, RequestedMetric};

    fn point(name: &str, at_s: u64, value: f64) -> Point {
        Point {
            metric: Metric {
                namespace: "n".to_owned(),
                name: name.to_owned(),
                ..Metric::default()
            },
            unit: NO_UNIT.to_owned(),
            at_s,
            stats: Stats::from_value(value, 1.0),
        }
    }

    #[test]
    fn values_are_read_by_period_and_listed_by_name() {
        let (one, other) = ("123456789012", "000000000000");
        let [one, other]: [AccountId; 2] = [one, other].map(|id| id.parse().unwrap());
        let mut table = MetricBuffer::default();
        for (at_s, value) in [(60, 1.0), (60, 2.0), (120, 4.0), (300, 8.0)] {
            assert!(table.add(&one, &point("a", at_s, value)));
        }
        table.add(&one, &point("b", 60, 16.0));
        table.add(&other, &point("a", 60, 32.0));
        let query = Query {
            wanted: vec![RequestedMetric {
                metric: point("a", 0, 0.0).metric,
                period_s: 180,
                has_distribution: false,
            }],
            from_s: 60,
            to_s: 300,
            origin_s: 0,
        };
        let rows = table.read(&one, &query);
        let sums: Vec<_> = rows.iter().map(|row| (row.at_s, row.stats.sum)).collect();
        assert_eq!(sums, [(0, 7.0)]);
        let listed = |after: &str, since_s| {
            let listing = MetricListQuery {
                after: after.to_owned(),
                since_s,
                limit: 9,
                ..MetricListQuery::default()
            };
            let metrics = table.list(&one, &listing);
            let names = metrics.into_iter().map(|metric| metric.name);
            names.collect::<Vec<_>>()
        };
        assert_eq!(listed("", 0), ["a", "b"]);
        assert_eq!(listed("", 200), ["a"]);
        assert_eq!(listed(&point("a", 0, 0.0).metric.key(), 0), ["b"]);
        assert_eq!(table.take()[&one].len(), 4);
        assert!(table.take().is_empty());
        let long = point(&"c".repeat(MetricBuffer::BYTES_MAX), 60, 1.0);
        assert!(!table.add(&one, &long));
    }
}
