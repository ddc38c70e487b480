//! Metrics in the sense of CloudWatch: series of numbers with a namespace, a name and dimensions.
//! Nodes count them, workers store them, and gateways merge the responses of all workers.
//!
//! - [`Stats`]: the values of a metric in a span of time.
//! - [`MetricBuffer`]: counted values in memory, until they are written.
//! - [`embedded`]: metrics in the log lines of functions.

pub mod embedded;
mod stats;
mod table;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
pub use stats::{Bin, Stats};
pub use table::{MetricBuffer, SeriesKey};

/// The length of a period of standard resolution, seconds.
pub const MINUTE_S: u64 = 60;
/// The unit name that is used for values that have no unit.
pub const NO_UNIT: &str = "None";

/// The identity of a metric. Two metrics with different dimensions are different metrics.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Metric {
    /// The namespace, such as `AWS/Lambda`.
    pub namespace: String,
    /// The name, such as `Invocations`.
    pub name: String,
    /// The dimensions by name.
    pub dimensions: BTreeMap<String, String>,
}

impl Metric {
    /// Returns the metric as a single string. Keys with the same namespace sort next to each other,
    /// and so do those with the same name.
    pub fn key(&self) -> String {
        let dimensions = serde_json::to_string(&self.dimensions).expect("strings are valid JSON");
        format!("{}\n{}\n{dimensions}", self.namespace, self.name)
    }

    /// Parses a metric from its key.
    pub fn from_key(key: &str) -> Option<Self> {
        let (namespace, rest) = key.split_once('\n')?;
        let (name, dimensions) = rest.split_once('\n')?;
        Some(Self {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            // Harmless: `key` writes valid JSON, so any other text is not the key of a metric.
            dimensions: crate::json::from_str(dimensions).ok()?,
        })
    }
}

/// The values of a metric at a time.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Point {
    pub metric: Metric,
    /// The unit of the values.
    pub unit: String,
    /// The timestamp in seconds since 1970. It is a whole minute, except for high-resolution
    /// metrics.
    pub at_s: u64,
    /// The values.
    pub stats: Stats,
}

/// A metric that a query requests, with its period length in seconds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestedMetric {
    pub metric: Metric,
    /// The length of a period in seconds.
    pub period_s: u64,
    /// Whether the response needs the distribution of the values, as percentiles do.
    #[serde(default)]
    pub has_distribution: bool,
}

/// A query for the values of some metrics.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Query {
    /// The metrics.
    pub wanted: Vec<RequestedMetric>,
    /// The start of the time range (inclusive), in seconds since 1970.
    pub from_s: u64,
    /// The end of the time range (exclusive), in seconds since 1970.
    pub to_s: u64,
    /// A time at which a period starts, in seconds since 1970. All period boundaries are aligned to
    /// it.
    pub origin_s: u64,
}

impl Query {
    /// Returns the start of the period that contains a time.
    pub fn period_of(&self, at_s: u64, period_s: u64) -> u64 {
        let period_s = period_s.max(1);
        let origin_s = self.origin_s % period_s;
        let since_s = at_s.saturating_sub(origin_s);
        origin_s + since_s - since_s % period_s
    }
}

/// The values of a requested metric in one period.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct MetricRow {
    /// The index of the metric in the query.
    pub index: usize,
    /// The unit of the values.
    pub unit: String,
    /// The start of the period, seconds since 1970.
    pub at_s: u64,
    /// The values.
    pub stats: Stats,
}

/// Merges rows of the same metric, unit and period, and sorts them.
pub fn merge(rows: impl IntoIterator<Item = MetricRow>) -> Vec<MetricRow> {
    let mut merged: BTreeMap<(usize, u64, String), Stats> = BTreeMap::new();
    for row in rows {
        let stats = merged.entry((row.index, row.at_s, row.unit)).or_default();
        stats.merge(&row.stats);
    }
    let rows = merged.into_iter();
    rows.map(|((index, at_s, unit), stats)| MetricRow {
        index,
        unit,
        at_s,
        stats,
    })
    .collect()
}

/// A query that lists existing metrics.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MetricListQuery {
    /// Only this namespace, if set.
    pub namespace: Option<String>,
    /// Only this name, if set.
    pub name: Option<String>,
    /// The dimensions that a metric must have, each with any value or the given one.
    pub dimensions: Vec<(String, Option<String>)>,
    /// Only metrics that have values at or after this time are listed, in seconds since 1970.
    pub since_s: u64,
    /// The pagination cursor: the key of the last metric on the previous page.
    pub after: String,
    /// The maximum number of metrics in the response.
    pub limit: usize,
}

impl MetricListQuery {
    /// Whether a metric matches the query.
    pub fn includes(&self, metric: &Metric) -> bool {
        let is = |requested: &Option<String>, value: &str| {
            requested
                .as_ref()
                .is_none_or(|requested| requested == value)
        };
        let has = |(name, value): &(String, Option<String>)| {
            let own = metric.dimensions.get(name);
            own.is_some_and(|own| is(value, own))
        };
        is(&self.namespace, &metric.namespace)
            && is(&self.name, &metric.name)
            && self.dimensions.iter().all(has)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_read_again() {
        let metric = Metric {
            namespace: "a".to_owned(),
            name: "b c".to_owned(),
            dimensions: [("d".to_owned(), "e\"\n".to_owned())].into(),
        };
        assert_eq!(Metric::from_key(&metric.key()), Some(metric));
        assert_eq!(Metric::from_key("a\nb"), None);
    }

    #[test]
    fn periods_follow_from_their_origin() {
        let query = |origin_s| Query {
            origin_s,
            ..Query::default()
        };
        for (origin_s, at_s, expected) in [(0, 125, 120), (30, 125, 90), (90, 89, 30), (30, 10, 30)]
        {
            assert_eq!(query(origin_s).period_of(at_s, 60), expected);
        }
    }
}
