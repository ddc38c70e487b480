//! The values of a metric in a span of time: their statistics, and their distribution for
//! percentiles.

use serde::{Deserialize, Serialize};

/// The ratio between the bounds of two neighbouring histogram bins. With this ratio, a value
/// differs from the middle of its bin by at most one percent.
const RATIO: f64 = 1.02;
/// The offset that is added to a bin's exponent to get its index, so that index zero is free for
/// the value 0. It is larger than the exponent of any finite number.
const OFFSET: i32 = 40_000;
/// The maximum number of bins in a distribution. Beyond that, the lowest bins are merged.
const BINS_MAX: usize = 512;

/// A histogram bin: the count of values that are close to each other.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Bin {
    /// The value in the middle of the bin.
    pub value: f64,
    /// The number of values in the bin.
    pub count: f64,
}

/// Summary statistics and a histogram of a metric's values in a span of time. The fields are
/// serialized under short names for storage.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Stats {
    /// The number of values.
    #[serde(rename = "n")]
    pub count: f64,
    /// The sum of the values.
    #[serde(rename = "s")]
    pub sum: f64,
    /// The smallest value.
    #[serde(rename = "a")]
    pub min: f64,
    /// The largest value.
    #[serde(rename = "z")]
    pub max: f64,
    /// The histogram, as pairs of bin index and count. It is empty if all values are equal.
    #[serde(rename = "b", default, skip_serializing_if = "Vec::is_empty")]
    bins: Vec<(i32, f64)>,
}

/// Returns the index of the bin for a value. The index increases with the value.
fn bin_of(value: f64) -> i32 {
    if value == 0.0 {
        return 0;
    }
    let exponent = (value.abs().ln() / RATIO.ln()).ceil();
    #[expect(
        clippy::cast_possible_truncation,
        reason = "exponents of finite numbers are small, and the cast saturates"
    )]
    let bin = (exponent as i32).saturating_add(OFFSET).max(1);
    if value < 0.0 { -bin } else { bin }
}

/// Returns the value in the middle of a bin.
fn value_of(bin: i32) -> f64 {
    if bin == 0 {
        return 0.0;
    }
    let value = RATIO.powi(bin.abs() - OFFSET) * 2.0 / (1.0 + RATIO);
    if bin < 0 { -value } else { value }
}

impl Stats {
    /// Returns the statistics of a single value that occurred `count` times.
    pub fn from_value(value: f64, count: f64) -> Self {
        Self {
            count,
            sum: value * count,
            min: value,
            max: value,
            bins: Vec::new(),
        }
    }

    /// Returns the statistics of a CloudWatch statistic set, whose individual values are unknown.
    /// It has no percentiles, unless all values are equal.
    pub fn from_statistic_set(count: f64, sum: f64, min: f64, max: f64) -> Self {
        Self {
            count,
            sum,
            min,
            max,
            bins: Vec::new(),
        }
    }

    /// Whether CloudWatch accepts the values: "Values must be in the range of -2^360 to 2^360."
    pub fn is_valid(&self) -> bool {
        let largest = 2_f64.powi(360);
        let all = [self.count, self.sum, self.min, self.max];
        // This also rejects NaN, because comparisons with NaN are false.
        all.iter().all(|value| value.abs() <= largest) && self.count >= 0.0 && self.min <= self.max
    }

    fn is_equal(&self) -> bool {
        self.min.total_cmp(&self.max).is_eq()
    }

    /// Returns the number of values in each bin.
    fn bin_counts(&self) -> Vec<(i32, f64)> {
        if self.bins.is_empty() && self.is_equal() {
            vec![(bin_of(self.min), self.count)]
        } else {
            self.bins.clone()
        }
    }

    fn fill(&mut self, bin: i32, count: f64) {
        match self.bins.binary_search_by_key(&bin, |(bin, _)| *bin) {
            Ok(position) => self.bins[position].1 += count,
            Err(position) => self.bins.insert(position, (bin, count)),
        }
        if self.bins.len() > BINS_MAX {
            let (_, lowest) = self.bins.remove(0);
            self.bins[0].1 += lowest;
        }
    }

    /// Adds other values.
    pub fn merge(&mut self, other: &Self) {
        if other.count <= 0.0 {
            return;
        }
        if self.count <= 0.0 {
            self.clone_from(other);
            return;
        }
        let (is_equal, is_other_equal) = (self.is_equal(), other.is_equal());
        if !is_equal || !is_other_equal || self.min.total_cmp(&other.min).is_ne() {
            if self.bins.is_empty() && is_equal {
                self.bins.push((bin_of(self.min), self.count));
            }
            if other.bins.is_empty() && is_other_equal {
                self.fill(bin_of(other.min), other.count);
            }
            for (bin, count) in &other.bins {
                self.fill(*bin, *count);
            }
        }
        self.count += other.count;
        self.sum += other.sum;
        self.min = self.min.min(other.min);
        self.max = self.max.max(other.max);
    }

    /// Returns the number of values in each bin, if not all values are equal.
    pub fn bins(&self) -> &[(i32, f64)] {
        &self.bins
    }

    /// Sets the number of values in each bin.
    #[must_use]
    pub fn with_bins(mut self, bins: Vec<(i32, f64)>) -> Self {
        self.bins = bins;
        self
    }

    /// Returns the distribution, the lowest bin first. `None`: some individual values are unknown.
    pub fn distribution(&self) -> Option<Vec<Bin>> {
        let bins = self.bin_counts();
        let known: f64 = bins.iter().map(|(_, count)| count).sum();
        // Allow a small tolerance, because sums of fractional counts have rounding errors.
        if known < self.count * 0.999 {
            return None;
        }
        let bins = bins.into_iter().map(|(bin, count)| Bin {
            value: value_of(bin).clamp(self.min, self.max),
            count,
        });
        Some(bins.collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_near_to_their_bins() {
        for value in [1e-300, 0.001, 0.5, 1.0, 2.0, 12_345.678, 1e300] {
            for value in [value, -value] {
                let near = value_of(bin_of(value));
                assert!(((near - value) / value).abs() < 0.0101, "{value} {near}");
            }
        }
        let order = [-5.0, -0.1, 0.0, 0.1, 5.0].map(bin_of);
        assert!(order.is_sorted());
    }

    #[test]
    fn merged_values_have_all_statistics_and_a_distribution() {
        let mut all = Stats::default();
        assert_eq!(
            all.distribution(),
            Some(vec![Bin {
                value: 0.0,
                count: 0.0
            }])
        );
        for value in [7.0, 7.0, 3.0] {
            all.merge(&Stats::from_value(value, 1.0));
        }
        assert_eq!(
            (all.count, all.sum, all.min, all.max),
            (3.0, 17.0, 3.0, 7.0)
        );
        let counts: Vec<f64> = all
            .distribution()
            .unwrap()
            .iter()
            .map(|bin| bin.count)
            .collect();
        assert_eq!(counts, [1.0, 2.0]);
        all.merge(&Stats::from_statistic_set(5.0, 20.0, 1.0, 9.0));
        assert_eq!((all.count, all.max), (8.0, 9.0));
        assert_eq!(all.distribution(), None);
    }

    #[test]
    fn values_must_be_numbers_within_limits() {
        assert!(Stats::from_value(-5.0, 2.0).is_valid());
        for value in [f64::NAN, f64::INFINITY, 1e200] {
            let mut all = Stats::from_value(1.0, 1.0);
            all.merge(&Stats::from_value(value, 1.0));
            assert!(!all.is_valid(), "{value}");
        }
    }

    #[test]
    fn a_distribution_has_a_limit() {
        let mut all = Stats::default();
        for exponent in 0..1_000 {
            all.merge(&Stats::from_value(RATIO.powi(exponent), 1.0));
        }
        let bins = all.distribution().unwrap();
        assert_eq!(bins.len(), BINS_MAX);
        assert_eq!(bins.iter().map(|bin| bin.count).sum::<f64>(), 1_000.0);
    }
}
