//! The CloudWatch metric values that services record, such as the number of messages sent to a
//! queue. Recording only takes a lock briefly and never waits for IO. The gateway sends the
//! buffered values to the workers shortly afterwards.

use std::collections::BTreeMap;

use hearth_core::ids::AccountId;
use hearth_core::metrics::{MINUTE_S, Metric, MetricBuffer, Point, SeriesKey, Stats};
use parking_lot::Mutex;

use crate::Context;

/// The node component that holds the counted values.
#[derive(Debug, Default)]
pub struct Counters(Mutex<MetricBuffer>);

/// The namespace and dimensions under which a service counts values.
#[derive(Clone, Copy, Debug)]
pub struct MetricScope<'a> {
    /// The namespace, such as `AWS/SQS`.
    pub namespace: &'a str,
    /// The dimension sets. A value is counted once for each.
    pub dimensions: &'a [&'a [(&'a str, &'a str)]],
}

impl MetricScope<'_> {
    /// Returns the series keys of a metric, one for each dimension set.
    pub fn keys(&self, account: &AccountId, name: &str, unit: &str) -> Vec<SeriesKey> {
        let owned = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
        let key = |dimensions: &&[(&str, &str)]| {
            let metric = Metric {
                namespace: self.namespace.to_owned(),
                name: name.to_owned(),
                dimensions: dimensions.iter().map(owned).collect(),
            };
            (account.clone(), metric.key(), unit.to_owned())
        };
        self.dimensions.iter().map(key).collect()
    }
}

impl Counters {
    /// Runs `change` on the metric buffer while holding its lock.
    pub fn with<T>(&self, change: impl FnOnce(&mut MetricBuffer) -> T) -> T {
        change(&mut self.0.lock())
    }

    /// Records metric values at a timestamp. Each entry has a name, a unit and a value. Values are
    /// dropped if the metric buffer is full.
    pub fn count(
        &self,
        account: &AccountId,
        unix_ms: u64,
        counted: MetricScope<'_>,
        values: &[(&str, &str, f64)],
    ) {
        for of_metric in values.chunk_by(|one, next| (one.0, one.1) == (next.0, next.1)) {
            let (name, unit, _) = of_metric[0];
            let keys = counted.keys(account, name, unit);
            for (_, _, value) in of_metric {
                self.add(&keys, unix_ms, *value);
            }
        }
    }

    /// Adds a value at a timestamp. A caller that counts often should cache the keys.
    pub fn add(&self, keys: &[SeriesKey], unix_ms: u64, value: f64) {
        let (at_s, stats) = (unix_ms / 1_000, Stats::from_value(value, 1.0));
        self.with(|table| {
            for key in keys {
                table.add_to(key, at_s - at_s % MINUTE_S, &stats);
            }
        });
    }

    /// Removes all values and returns them by account.
    pub fn take(&self) -> BTreeMap<AccountId, Vec<Point>> {
        let mut table = self.with(std::mem::take);
        table.take()
    }
}

impl Context {
    /// Counts some values for the metrics of an account. Each has a name, a unit and a value. A
    /// node without counters ignores them.
    pub fn count(&self, owner: &AccountId, counted: MetricScope<'_>, values: &[(&str, &str, f64)]) {
        let Some(counters) = self.platform.parts().get::<Counters>() else {
            return;
        };
        counters.count(owner, self.platform.unix_ms(), counted, values);
    }
}
