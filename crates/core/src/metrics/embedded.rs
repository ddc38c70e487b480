//! The embedded metric format: metrics in a log line. Powertools writes such lines. Source:
//! <https://docs.aws.amazon.com/AmazonCloudWatch/latest/monitoring/CloudWatch_Embedded_Metric_Format_Specification.html>

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::{Map, Value};

use super::{MINUTE_S, Metric, NO_UNIT, Point, Stats};

/// "A DimensionSet [...] MUST NOT have more than 30" members.
const DIMENSIONS_MAX: usize = 30;
/// The maximum number of metrics in a directive ("MUST NOT contain more than 100"), and of values
/// for one metric.
const VALUES_MAX: usize = 100;
/// The maximum number of metrics per log line. This limit is Hearth's own. It is needed because a
/// short line can combine many metric names with many sets of dimensions.
const METRICS_MAX: usize = 1_000;

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Metadata {
    timestamp: u64,
    cloud_watch_metrics: Vec<MetricDirective>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct MetricDirective {
    namespace: String,
    #[serde(default)]
    dimensions: Vec<Vec<String>>,
    metrics: Vec<MetricDefinition>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct MetricDefinition {
    name: String,
    unit: Option<String>,
    storage_resolution: Option<u64>,
}

/// Returns the JSON document in a log line that may have metrics. The JSON need not start the line,
/// because "Lambda may prepend log events with metadata such as timestamp and request id".
fn document(line: &[u8]) -> Option<&[u8]> {
    let begin = line.iter().position(|byte| *byte == b'{')?;
    let document = &line[begin..];
    let mut parts = document.split(|byte| *byte == b'"');
    parts.any(|part| part == b"_aws").then_some(document)
}

/// Whether CloudWatch accepts a text as a name or as the value of a dimension.
pub fn is_name(text: &str, max: usize) -> bool {
    (1..=max).contains(&text.len()) && !text.contains(char::is_control)
}

/// Returns the metrics of a log line. A line that breaks the format has none.
// Harmless: the line is stored as a log event, and AWS also extracts no metrics from it.
pub fn read(line: &[u8]) -> Vec<Point> {
    let document = document(line).unwrap_or_default();
    let Ok(members) = crate::json::from_accepted::<Map<String, Value>>(document) else {
        return Vec::new();
    };
    let metadata = members.get("_aws").cloned().unwrap_or_default();
    let Ok(metadata) = serde_json::from_value::<Metadata>(metadata) else {
        return Vec::new();
    };
    let mut points = Vec::new();
    for directive in &metadata.cloud_watch_metrics {
        directive.read(&members, metadata.timestamp / 1_000, &mut points);
    }
    points
}

/// Returns a field's values: a number or an array of numbers.
fn stats(value: Option<&Value>) -> Option<Stats> {
    let mut all = Stats::default();
    let mut add = |value: &Value| {
        let value = value.as_f64()?;
        all.merge(&Stats::from_value(value, 1.0));
        Some(())
    };
    match value? {
        Value::Array(values) if (1..=VALUES_MAX).contains(&values.len()) => {
            values.iter().try_for_each(add)?;
        }
        value => add(value)?,
    }
    all.is_valid().then_some(all)
}

impl MetricDirective {
    fn read(&self, members: &Map<String, Value>, at_s: u64, points: &mut Vec<Point>) {
        // Namespaces that start with `AWS/` are reserved for services.
        if !is_name(&self.namespace, 255) || self.namespace.starts_with("AWS/") {
            return;
        }
        let named = |names: &Vec<String>| {
            let values = names.iter().take(DIMENSIONS_MAX + 1).map(|name| {
                let value = members.get(name)?.as_str()?;
                let is_valid = is_name(name, 255) && is_name(value, 1_024);
                is_valid.then(|| (name.clone(), value.to_owned()))
            });
            let values: Option<BTreeMap<String, String>> = values.collect();
            values.filter(|values| values.len() <= DIMENSIONS_MAX)
        };
        let none = [Vec::new()];
        let sets = if self.dimensions.is_empty() {
            &none[..]
        } else {
            &self.dimensions[..]
        };
        let sets: Vec<_> = sets.iter().take(VALUES_MAX).filter_map(named).collect();
        for definition in self.metrics.iter().take(VALUES_MAX) {
            let stats = stats(members.get(&definition.name));
            let Some(stats) = stats.filter(|_| is_name(&definition.name, 255)) else {
                continue;
            };
            let is_fine = definition.storage_resolution == Some(1);
            let at_s = if is_fine {
                at_s
            } else {
                at_s - at_s % MINUTE_S
            };
            // The limit of 16 is the length of the longest unit, `Gigabytes/Second`.
            let unit = definition.unit.as_ref().filter(|unit| is_name(unit, 16));
            let unit = unit.map_or(NO_UNIT, String::as_str);
            let capacity = METRICS_MAX.saturating_sub(points.len());
            points.extend(sets.iter().take(capacity).map(|dimensions| Point {
                metric: Metric {
                    namespace: self.namespace.clone(),
                    name: definition.name.clone(),
                    dimensions: dimensions.clone(),
                },
                unit: unit.to_owned(),
                at_s,
                stats: stats.clone(),
            }));
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn lines_of_powertools_have_metrics() {
        let line = json!({
            "_aws": {"Timestamp": 1_700_000_030_500_u64, "CloudWatchMetrics": [{
                "Namespace": "Shop",
                "Dimensions": [["service"], []],
                "Metrics": [
                    {"Name": "Orders", "Unit": "Count"},
                    {"Name": "Latency", "StorageResolution": 1},
                    {"Name": "Missing"},
                ],
            }]},
            "service": "cart",
            "Orders": [1.0, 2.0],
            "Latency": 7,
        });
        let line = format!("2023-11-14T22:13:50.500Z\tid\tINFO\t{line}\n");
        let points = read(line.as_bytes());
        let seen: Vec<_> = points
            .iter()
            .map(|point| {
                let metric = &point.metric;
                let count = metric.dimensions.len();
                (
                    &*metric.name,
                    count,
                    &*point.unit,
                    point.at_s,
                    point.stats.sum,
                )
            })
            .collect();
        let expected = [
            ("Orders", 1, "Count", 1_699_999_980, 3.0),
            ("Orders", 0, "Count", 1_699_999_980, 3.0),
            ("Latency", 1, "None", 1_700_000_030, 7.0),
            ("Latency", 0, "None", 1_700_000_030, 7.0),
        ];
        assert_eq!(seen, expected);
    }

    #[test]
    fn other_lines_have_none() {
        for line in [
            "",
            "{",
            "[]",
            r#"{"a": 1}"#,
            r#"{"_aws": 1}"#,
            r#"{"_aws": {"Timestamp": 1}}"#,
            "\"_aws\"",
        ] {
            assert!(read(line.as_bytes()).is_empty(), "{line}");
        }
    }

    #[test]
    fn a_line_has_few_metrics_and_none_of_a_service() {
        let line = |namespace: &str| {
            let metrics = vec![json!({"Name": "m"}); VALUES_MAX];
            let directive = json!({"Namespace": namespace, "Dimensions": vec![[""; 0]; 50_000], "Metrics": metrics});
            let metadata = json!({"Timestamp": 1, "CloudWatchMetrics": [directive]});
            json!({"_aws": metadata, "m": 1}).to_string()
        };
        assert_eq!(read(line("n").as_bytes()).len(), METRICS_MAX);
        for namespace in ["AWS/Lambda", "", "a\nb"] {
            assert!(read(line(namespace).as_bytes()).is_empty());
        }
    }
}
