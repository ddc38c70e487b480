//! Prometheus metrics by account and by resource, with a bounded number of series.
//!
//! A metric shows its largest series, and combines the others into one whose labels are all
//! `_other`. Each metric has its own ranking, so a function with few invocations and many errors
//! is visible among the errors. Background tasks update these metrics, and the invoke path never
//! does.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric as _};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;

use crate::metrics::Metrics;

/// The most series of a metric by account, without `_other`.
const ACCOUNT_SERIES_MAX: usize = 1_000;
/// The most series of a metric by resource, without `_other`.
const RESOURCE_SERIES_MAX: usize = 100;
/// The time after which a counter's series that does not grow is removed.
const IDLE_MS: u64 = 300_000;
/// The time in which the rank of a counter's series that does not grow is halved.
const HALF_LIFE_S: f64 = 60.0;
/// The label value of the series that combines all that are not shown. No account has this id.
const OTHER: &str = "_other";

/// The values of a series' labels, in the order of their names.
pub type LabelValues = Vec<String>;

/// The type of a metric, and how its values are combined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Aggregation {
    /// A counter. Samples are increments.
    Counter,
    /// A gauge whose values are added.
    Sum,
    /// A gauge whose largest value is shown.
    Max,
}

impl Aggregation {
    fn combine(self, a: f64, b: f64) -> f64 {
        match self {
            Self::Counter | Self::Sum => a + b,
            Self::Max => a.max(b),
        }
    }
}

#[derive(Debug)]
struct Series {
    value: f64,
    /// A gauge's value, or a counter's largest increment, which decays.
    rank: f64,
    updated_ms: u64,
    is_scraped: bool,
}

/// The series of one metric family.
#[derive(Debug)]
struct Table {
    aggregation: Aggregation,
    limit: usize,
    shown: BTreeMap<LabelValues, Series>,
    other: f64,
    updated_ms: u64,
}

impl Table {
    fn new(aggregation: Aggregation, limit: usize) -> Self {
        Self {
            aggregation,
            limit,
            shown: BTreeMap::new(),
            other: 0.0,
            updated_ms: 0,
        }
    }

    fn update(&mut self, samples: impl Iterator<Item = (LabelValues, f64)>, now_ms: u64) {
        self.age(now_ms);
        let mut combined: BTreeMap<LabelValues, f64> = BTreeMap::new();
        for (labels, value) in samples.filter(|(_, value)| *value > 0.0) {
            let known = combined.entry(labels).or_default();
            *known = self.aggregation.combine(*known, value);
        }
        for (labels, value) in &combined {
            if let Some(series) = self.shown.get_mut(labels) {
                series.value += value;
                series.rank = series.rank.max(*value);
                series.updated_ms = now_ms;
            } else {
                // A new series needs twice the rank of the one that it replaces, so that similar
                // series do not take turns.
                let series = Series {
                    value: *value,
                    rank: value / 2.0,
                    updated_ms: now_ms,
                    is_scraped: false,
                };
                self.shown.insert(labels.clone(), series);
            }
        }
        if self.shown.len() <= self.limit {
            return;
        }
        let mut ranked: Vec<_> = std::mem::take(&mut self.shown).into_iter().collect();
        ranked.select_nth_unstable_by(self.limit, |a, b| b.1.rank.total_cmp(&a.1.rank));
        for (labels, _) in ranked.split_off(self.limit) {
            // Earlier increments of a counter were shown under its own labels.
            let value = combined.get(&labels).copied().unwrap_or_default();
            self.other = self.aggregation.combine(self.other, value);
        }
        self.shown = ranked.into_iter().collect();
    }

    /// Removes a gauge's values, or a counter's idle series.
    fn age(&mut self, now_ms: u64) {
        let elapsed = Duration::from_millis(now_ms.saturating_sub(self.updated_ms));
        self.updated_ms = now_ms;
        if self.aggregation != Aggregation::Counter {
            self.shown.clear();
            self.other = 0.0;
        }
        let decay = 0.5_f64.powf(elapsed.as_secs_f64() / HALF_LIFE_S);
        self.shown.retain(|_, series| {
            series.rank *= decay;
            now_ms.saturating_sub(series.updated_ms) < IDLE_MS
        });
    }

    /// Returns the values for a scrape. A counter's series is 0 in its first scrape, because
    /// `rate()` does not count a first value and would miss a single burst.
    fn scrape(&mut self, label_count: usize) -> Vec<(LabelValues, f64)> {
        let mut values = vec![(vec![OTHER.to_owned(); label_count], self.other)];
        for (labels, series) in &mut self.shown {
            let is_first = self.aggregation == Aggregation::Counter && !series.is_scraped;
            series.is_scraped = true;
            values.push((labels.clone(), if is_first { 0.0 } else { series.value }));
        }
        values
    }
}

#[derive(Clone, Debug)]
struct Family {
    name: String,
    help: &'static str,
    labels: Vec<&'static str>,
    table: Arc<Mutex<Table>>,
}

impl Collector for Family {
    fn encode(&self, mut encoder: DescriptorEncoder) -> Result<(), fmt::Error> {
        let is_counter = self.table.lock().aggregation == Aggregation::Counter;
        let values = self.table.lock().scrape(self.labels.len());
        let metric_type = if is_counter {
            MetricType::Counter
        } else {
            MetricType::Gauge
        };
        let mut family = encoder.encode_descriptor(&self.name, self.help, None, metric_type)?;
        for (labels, value) in values {
            let labels: Vec<(&str, String)> = self.labels.iter().copied().zip(labels).collect();
            let series = family.encode_family(&labels)?;
            if is_counter {
                ConstCounter::new(value).encode(series)?;
            } else {
                ConstGauge::new(value).encode(series)?;
            }
        }
        Ok(())
    }
}

/// A metric by account and by resource. Clones share its values.
#[derive(Clone, Debug)]
pub struct TopMetric {
    by_account: Family,
    by_resource: Option<Family>,
}

/// Returns the labels without the second, which names the resource.
fn without_resource<T: Clone>(labels: &[T]) -> Vec<T> {
    let kept = labels.iter().take(1).chain(labels.iter().skip(2));
    kept.cloned().collect()
}

impl TopMetric {
    /// Registers a metric. The first label is `account`, and the second, if any, names a resource.
    /// `errors` with the labels `account` and `function` becomes `hearth_account_errors` and
    /// `hearth_function_errors`. Both have all further labels.
    pub fn register(
        metrics: &Metrics,
        name: &str,
        help: &'static str,
        labels: &[&'static str],
        aggregation: Aggregation,
    ) -> Self {
        let register = |prefix: &str, labels: Vec<&'static str>, limit: usize| {
            let family = Family {
                name: format!("{prefix}_{name}"),
                help,
                labels,
                table: Arc::new(Mutex::new(Table::new(aggregation, limit))),
            };
            metrics.register_collector(Box::new(family.clone()));
            family
        };
        let resource = labels.get(1).copied();
        Self {
            by_account: register("account", without_resource(labels), ACCOUNT_SERIES_MAX),
            by_resource: resource.map(|by| register(by, labels.to_vec(), RESOURCE_SERIES_MAX)),
        }
    }

    /// Adds increments to a counter, or replaces all values of a gauge. Call it periodically, also
    /// without samples, so that old series are removed.
    pub fn update(&self, samples: impl Iterator<Item = (LabelValues, f64)>, now_ms: u64) {
        let samples: Vec<(LabelValues, f64)> = samples.collect();
        let accounts = samples
            .iter()
            .map(|(labels, value)| (without_resource(labels), *value));
        self.by_account.table.lock().update(accounts, now_ms);
        if let Some(family) = &self.by_resource {
            family.table.lock().update(samples.into_iter(), now_ms);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Updates a table with one label, and returns its series as text.
    fn update(table: &mut Table, samples: &[(&str, f64)], now_ms: u64) -> String {
        let samples = samples.iter();
        table.update(
            samples.map(|(name, n)| (vec![(*name).to_owned()], *n)),
            now_ms,
        );
        table.scrape(1);
        let series = table.scrape(1).into_iter();
        let series = series.map(|(labels, value)| format!("{}={value}", labels[0]));
        series.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn a_gauge_shows_the_largest_values_and_combines_the_rest() {
        let samples = [("a", 1.0), ("b", 9.0), ("c", 2.0), ("d", 3.0), ("d", 4.0)];
        let mut sums = Table::new(Aggregation::Sum, 2);
        assert_eq!(update(&mut sums, &samples, 0), "_other=3 b=9 d=7");
        assert_eq!(update(&mut sums, &samples[..1], 1), "_other=0 a=1");
        let mut largest = Table::new(Aggregation::Max, 2);
        assert_eq!(update(&mut largest, &samples, 0), "_other=2 b=9 d=4");
    }

    #[test]
    fn a_new_large_consumer_replaces_the_smallest_at_once() {
        let mut table = Table::new(Aggregation::Counter, 2);
        let steady = [("a", 10.0), ("b", 5.0), ("c", 1.0)];
        for round in 0..99 {
            update(&mut table, &steady, round * 10_000);
        }
        let similar = [("a", 10.0), ("b", 5.0), ("c", 6.0)];
        let shown = update(&mut table, &similar, 990_000);
        assert_eq!(shown, "_other=105 a=1000 b=500");
        let flood = [("a", 10.0), ("b", 5.0), ("c", 50.0)];
        let shown = update(&mut table, &flood, 1_000_000);
        assert_eq!(shown, "_other=110 a=1010 c=50");
    }

    #[test]
    fn an_idle_counter_loses_its_rank_and_then_its_series() {
        let mut table = Table::new(Aggregation::Counter, 1);
        update(&mut table, &[("a", 8.0)], 0);
        assert_eq!(update(&mut table, &[("b", 2.0)], 1), "_other=2 a=8");
        assert_eq!(update(&mut table, &[("b", 2.0)], 240_000), "_other=2 b=2");
        assert_eq!(update(&mut table, &[], 240_000 + IDLE_MS), "_other=2");
    }

    #[test]
    fn a_scrape_has_a_bounded_number_of_resources_and_the_sum_of_their_account() {
        let (metrics, labels) = (Metrics::new("worker"), ["account", "function", "reason"]);
        let metric = TopMetric::register(&metrics, "errors", "", &labels, Aggregation::Counter);
        let labels = |n: u32| vec!["1".to_owned(), format!("f{n}"), "r".to_owned()];
        metric.update((1..=1_000).map(|n| (labels(n), f64::from(n))), 0);
        let account = r#"hearth_account_errors_total{account="1",reason="r"}"#;
        assert!(metrics.render().contains(&format!("{account} 0.0\n")));
        let text = metrics.render();
        assert!(text.contains(&format!("{account} 500500.0\n")), "{text}");
        assert!(text.contains(r#"{account="1",function="f1000",reason="r"} 1000.0"#));
        assert!(text.contains(r#"function="_other",reason="_other"} 405450.0"#));
        let series = text.matches("hearth_function_errors_total{").count();
        assert_eq!(series, RESOURCE_SERIES_MAX + 1);
    }
}
