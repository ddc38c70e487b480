//! The statistics of values: `Sum`, `p99`, `tm90`, `TM(10%:90%)` and the like. Source:
//! <https://docs.aws.amazon.com/AmazonCloudWatch/latest/monitoring/Statistics-definitions.html>

use hearth_core::metrics::{Bin, Stats};

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Statistic {
    SampleCount,
    Average,
    Sum,
    Minimum,
    Maximum,
    /// The value below which a given fraction of the values falls.
    Percentile(f64),
    /// A statistic of the values between two limits.
    Between(RangeStatistic, RangeLimit, RangeLimit),
}

/// A statistic that is computed over the values within a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RangeStatistic {
    /// `tm`: the average.
    TrimmedMean,
    /// `tc`: the number of values in the range.
    TrimmedCount,
    /// `ts`: the sum.
    TrimmedSum,
    /// `wm`: the average, where values beyond the limits count as the limits.
    WinsorizedMean,
    /// `PR`: the percentage of all values that are in the range.
    PercentileRank,
}

/// A bound of a range of values.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum RangeLimit {
    /// A fraction of the sorted values, from 0 to 1.
    Share(f64),
    /// An absolute limit, in the unit of the metric.
    Value(f64),
    /// No limit.
    Open,
}

fn share(text: &str) -> Option<f64> {
    let percent: f64 = text.parse().ok()?;
    (0.0..=100.0).contains(&percent).then_some(percent / 100.0)
}

fn limit(text: &str) -> Option<RangeLimit> {
    Some(match text.trim() {
        "" => RangeLimit::Open,
        text => match text.strip_suffix('%') {
            Some(percent) => RangeLimit::Share(share(percent)?),
            None => RangeLimit::Value(text.parse().ok()?),
        },
    })
}

impl Statistic {
    /// Parses the name of a statistic.
    pub(crate) fn parse(name: &str) -> Option<Self> {
        let simple = match name {
            "SampleCount" => Some(Self::SampleCount),
            "Average" => Some(Self::Average),
            "Sum" => Some(Self::Sum),
            "Minimum" => Some(Self::Minimum),
            "Maximum" => Some(Self::Maximum),
            "IQM" => {
                let (from, to) = (RangeLimit::Share(0.25), RangeLimit::Share(0.75));
                Some(Self::Between(RangeStatistic::TrimmedMean, from, to))
            }
            _ => None,
        };
        if simple.is_some() {
            return simple;
        }
        if let Some(percent) = name.strip_prefix('p') {
            return share(percent).map(Self::Percentile);
        }
        let (kind, rest) = name.split_at_checked(2)?;
        let kind = match kind.to_ascii_lowercase().as_str() {
            "tm" => RangeStatistic::TrimmedMean,
            "tc" => RangeStatistic::TrimmedCount,
            "ts" => RangeStatistic::TrimmedSum,
            "wm" => RangeStatistic::WinsorizedMean,
            "pr" => RangeStatistic::PercentileRank,
            _ => return None,
        };
        let range = rest
            .strip_prefix('(')
            .and_then(|rest| rest.strip_suffix(')'));
        let (from, to) = match range {
            Some(range) => {
                let (from, to) = range.split_once(':')?;
                (limit(from)?, limit(to)?)
            }
            // `tm90` covers the lowest 90 percent.
            None => (RangeLimit::Open, RangeLimit::Share(share(rest)?)),
        };
        Some(Self::Between(kind, from, to))
    }

    /// Whether the statistic needs the distribution of the values.
    pub(crate) fn needs_distribution(self) -> bool {
        matches!(self, Self::Percentile(_) | Self::Between(..))
    }

    /// Computes the statistic. `None`: it cannot be computed, because some of the individual values
    /// are unknown.
    pub(crate) fn compute(self, stats: &Stats) -> Option<f64> {
        if stats.count <= 0.0 {
            return None;
        }
        Some(match self {
            Self::SampleCount => stats.count,
            Self::Average => stats.sum / stats.count,
            Self::Sum => stats.sum,
            Self::Minimum => stats.min,
            Self::Maximum => stats.max,
            Self::Percentile(share) => percentile(&stats.distribution()?, share * stats.count),
            Self::Between(kind, from, to) => {
                between(&stats.distribution()?, stats.count, kind, from, to)?
            }
        })
    }
}

/// Returns the value at a position among the sorted values.
fn percentile(bins: &[Bin], rank: f64) -> f64 {
    let mut passed = 0.0;
    for bin in bins {
        passed += bin.count;
        if passed >= rank {
            return bin.value;
        }
    }
    bins.last().map_or(0.0, |bin| bin.value)
}

/// Returns the maximum difference between a value and the histogram bin that represents it: about
/// one percent.
fn bin_tolerance(value: f64) -> f64 {
    value.abs() * 0.0101
}

/// Returns a statistic of the values between two limits.
fn between(
    bins: &[Bin],
    all: f64,
    kind: RangeStatistic,
    from: RangeLimit,
    to: RangeLimit,
) -> Option<f64> {
    let (mut passed, mut count, mut sum) = (0.0, 0.0, 0.0);
    let (mut below, mut above) = (0.0, 0.0);
    let (mut lowest, mut highest) = (None, None);
    for bin in bins {
        let (begin, end) = (passed, passed + bin.count);
        passed = end;
        let first = match from {
            RangeLimit::Open => begin,
            RangeLimit::Share(share) => begin.max(share * all),
            RangeLimit::Value(value) if bin.value >= value - bin_tolerance(value) => begin,
            RangeLimit::Value(_) => end,
        };
        let last = match to {
            RangeLimit::Open => end,
            RangeLimit::Share(share) => end.min(share * all),
            RangeLimit::Value(value) if bin.value <= value + bin_tolerance(value) => end,
            RangeLimit::Value(_) => begin,
        };
        let inside = (last - first).max(0.0);
        if inside > 0.0 {
            lowest = lowest.or(Some(bin.value));
            highest = Some(bin.value);
            count += inside;
            sum += inside * bin.value;
        }
        below += (first.min(end) - begin).max(0.0);
        above += (end - last.max(begin)).max(0.0);
    }
    let value = match kind {
        RangeStatistic::TrimmedCount => count,
        RangeStatistic::TrimmedSum => sum,
        RangeStatistic::PercentileRank => 100.0 * count / all,
        RangeStatistic::TrimmedMean => sum / count,
        RangeStatistic::WinsorizedMean => (sum + below * lowest? + above * highest?) / all,
    };
    value.is_finite().then_some(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statistics_have_the_meanings_of_aws() {
        let mut stats = Stats::default();
        for value in 1..=10 {
            stats.merge(&Stats::from_value(f64::from(value), 1.0));
        }
        for (name, expected) in [
            ("SampleCount", 10.0),
            ("Average", 5.5),
            ("Sum", 55.0),
            ("Minimum", 1.0),
            ("Maximum", 10.0),
            ("p50", 5.0),
            ("p99.9", 10.0),
            ("tc90", 9.0),
            ("TC(2:4)", 3.0),
            ("ts50", 15.0),
            ("tm50", 3.0),
            ("TM(10%:90%)", 5.5),
            ("PR(:3)", 30.0),
            ("wm90", 5.4),
            ("IQM", 5.5),
        ] {
            let value = Statistic::parse(name).unwrap().compute(&stats).unwrap();
            // Values are accurate to one percent.
            assert!(
                (value - expected).abs() <= expected * 0.011,
                "{name}: {value}"
            );
        }
        for name in ["", "sum", "p101", "p", "tm", "TM(1:2", "TM(12)", "é9"] {
            assert_eq!(Statistic::parse(name), None, "{name}");
        }
        let set = Stats::from_statistic_set(4.0, 9.0, 1.0, 5.0);
        assert_eq!(Statistic::parse("p50").unwrap().compute(&set), None);
    }
}
