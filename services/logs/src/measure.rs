//! The values that metric filters extract from log events. Source:
//! <https://docs.aws.amazon.com/AmazonCloudWatch/latest/logs/MonitoringLogData.html>

use std::collections::BTreeMap;

use hearth_core::metrics::{MINUTE_S, Metric, NO_UNIT, Point, Stats, embedded};

use crate::MetricTransformation;
use crate::pattern::Pattern;

/// "One metric filter can include as many as three dimensions."
const DIMENSIONS_MAX: usize = 3;

/// The source of a metric's values.
#[derive(Clone, Debug, PartialEq)]
enum ValueSource {
    /// The same value for each matching event, such as 1 to count errors.
    Fixed(f64),
    /// A reference to the field of the log event that holds the value.
    Field(String),
}

#[derive(Clone, Debug)]
pub(super) struct CompiledMetricFilter {
    pattern: Pattern,
    source: ValueSource,
    /// The metric's dimensions: each name with a reference to the event field that holds its value.
    dimensions: BTreeMap<String, String>,
    metric: Metric,
    unit: String,
    /// The value for minutes that have events but no match.
    default: Option<f64>,
}

/// The result of a filter for one event.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum FilterOutcome {
    /// The event does not match.
    Other,
    /// The event matches, but its value is not a number, or a dimension is missing.
    Unfit,
    /// The event matches, and yields this data point.
    Value(Point),
}

impl CompiledMetricFilter {
    /// Compiles a filter.
    ///
    /// # Errors
    /// The message says why the filter is not valid.
    pub(super) fn new(
        pattern: &str,
        transformation_with: &MetricTransformation,
    ) -> Result<Self, String> {
        let pattern = Pattern::parse(pattern).map_err(|error| error.to_string())?;
        let value = transformation_with.metric_value.as_str();
        let source = match number(value) {
            Some(value) => ValueSource::Fixed(value),
            None if pattern.can_extract(value) => ValueSource::Field(value.to_owned()),
            None => {
                return Err(format!(
                    "Invalid metric transformation: the metric value '{value}' is neither a number nor a field of the filter pattern."
                ));
            }
        };
        let dimensions = transformation_with.dimensions.clone().unwrap_or_default();
        if dimensions.len() > DIMENSIONS_MAX {
            return Err(format!(
                "Invalid metric transformation: a metric has at most {DIMENSIONS_MAX} dimensions."
            ));
        }
        if !dimensions.is_empty() && transformation_with.default_value.is_some() {
            return Err(
                "Invalid metric transformation: dimensions and default value are mutually exclusive properties."
                    .to_owned(),
            );
        }
        if let Some(other) = dimensions.values().find(|one| !pattern.can_extract(one)) {
            return Err(format!(
                "Invalid metric transformation: the dimension value '{other}' is not a field of the filter pattern."
            ));
        }
        let metric = Metric {
            namespace: transformation_with.metric_namespace.clone(),
            name: transformation_with.metric_name.clone(),
            dimensions: BTreeMap::new(),
        };
        Ok(Self {
            pattern,
            source,
            dimensions,
            metric,
            unit: transformation_with
                .unit
                .clone()
                .unwrap_or_else(|| NO_UNIT.to_owned()),
            default: transformation_with.default_value,
        })
    }

    /// Applies the filter to a log event, and returns the resulting data point if there is one.
    pub(super) fn count(&self, at_ms: u64, message: &str) -> FilterOutcome {
        if !self.pattern.matches(message) {
            return FilterOutcome::Other;
        }
        let references: Vec<&str> = self.dimensions.values().map(String::as_str).collect();
        let found = self.pattern.extract(message, &references);
        let dimensions = self.dimensions.keys().zip(found);
        // Treat a dimension value that CloudWatch would reject as missing.
        let dimensions = dimensions.map(|(name, value)| {
            let value = value.filter(|value| embedded::is_name(value, 1_024))?;
            Some((name.clone(), value))
        });
        let dimensions: Option<BTreeMap<String, String>> = dimensions.collect();
        let value = match &self.source {
            ValueSource::Fixed(value) => Some(*value),
            ValueSource::Field(reference) => {
                let found = self.pattern.extract(message, &[reference]);
                let text = found.into_iter().next().flatten();
                text.and_then(|text| number(&text))
            }
        };
        let point = value.zip(dimensions).map(|(value, dimensions)| Point {
            metric: Metric {
                dimensions,
                ..self.metric.clone()
            },
            ..self.point(minute_s(at_ms), value)
        });
        match point.filter(|point| point.stats.is_valid()) {
            Some(point) => FilterOutcome::Value(point),
            None => FilterOutcome::Unfit,
        }
    }

    /// Returns the data point with the filter's default value, for a minute in which no event
    /// matches.
    pub(super) fn default(&self, at_s: u64) -> Option<Point> {
        self.default.map(|value| self.point(at_s, value))
    }

    /// Whether minutes without matching events have a value.
    pub(super) fn has_default(&self) -> bool {
        self.default.is_some()
    }

    fn point(&self, at_s: u64, value: f64) -> Point {
        Point {
            metric: self.metric.clone(),
            unit: self.unit.clone(),
            at_s,
            stats: Stats::from_value(value, 1.0),
        }
    }
}

/// Returns the start of the minute that contains a time, in seconds.
pub(super) fn minute_s(at_ms: u64) -> u64 {
    let at_s = at_ms / 1_000;
    at_s - at_s % MINUTE_S
}

fn number(text: &str) -> Option<f64> {
    text.trim()
        .parse()
        .ok()
        .filter(|value: &f64| value.is_finite())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn transformation_with(value: &str, dimensions: &[(&str, &str)]) -> MetricTransformation {
        let dimensions = dimensions.iter();
        let dimensions = dimensions.map(|(name, value)| ((*name).into(), (*value).into()));
        MetricTransformation {
            metric_name: "m".to_owned(),
            metric_namespace: "n".to_owned(),
            metric_value: value.to_owned(),
            dimensions: Some(dimensions.collect()),
            ..MetricTransformation::default()
        }
    }

    #[test]
    fn events_have_fixed_or_extracted_values() {
        let json = r#"{"latency":12.5,"path":"/a","n":null}"#;
        for (pattern, value, dimensions, line, expected) in [
            ("ERROR", "1", vec![], "an ERROR", Some((1.0, ""))),
            ("ERROR", "1", vec![], "fine", None),
            (
                "{ $.latency > 1 }",
                "$.latency",
                vec![],
                json,
                Some((12.5, "")),
            ),
            (
                "{ $.latency = * }",
                "2",
                vec![("Path", "$.path")],
                json,
                Some((2.0, "/a")),
            ),
            ("{ $.latency = * }", "$.path", vec![], json, None),
            ("{ $.latency = * }", "1", vec![("N", "$.n")], json, None),
            (
                "[ip, size]",
                "$size",
                vec![("Ip", "$ip")],
                "10.0.0.1 1534\n",
                Some((1_534.0, "10.0.0.1")),
            ),
        ] {
            let counter =
                CompiledMetricFilter::new(pattern, &transformation_with(value, &dimensions))
                    .unwrap();
            let found = match counter.count(61_999, line) {
                FilterOutcome::Value(point) => {
                    assert_eq!(point.at_s, 60);
                    let dimension = point.metric.dimensions.into_values().next();
                    Some((point.stats.sum, dimension.unwrap_or_default()))
                }
                FilterOutcome::Other | FilterOutcome::Unfit => None,
            };
            let expected = expected.map(|(value, text)| (value, text.to_owned()));
            assert_eq!(found, expected, "{pattern} {value}");
        }
    }

    #[test]
    fn filters_that_can_never_count_are_rejected() {
        let with_default = MetricTransformation {
            default_value: Some(0.0),
            ..transformation_with("1", &[("a", "$.a")])
        };
        for (pattern, transformation_with, text) in [
            ("ERROR", transformation_with("$.a", &[]), "neither a number"),
            (
                "{ $.a = 1 }",
                transformation_with("$a", &[]),
                "neither a number",
            ),
            (
                "{ $.a = 1 }",
                transformation_with("1", &[("a", "x")]),
                "is not a field",
            ),
            ("{ $.a = 1 }", with_default, "mutually exclusive"),
            ("{ $.a", transformation_with("1", &[]), "must end with"),
        ] {
            let error = CompiledMetricFilter::new(pattern, &transformation_with).unwrap_err();
            assert!(error.contains(text), "{error}");
        }
    }
}
