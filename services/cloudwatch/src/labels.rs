//! Default labels for metrics: the metric name, plus whatever distinguishes it from the other
//! metrics of the request.

use std::collections::BTreeSet;

use crate::model::{MetricDataQuery, MetricStat};
use crate::put::dimensions;

/// Returns the labels of all queries.
pub(crate) fn labels(queries: &[MetricDataQuery]) -> Vec<String> {
    let label = |query: &MetricDataQuery| match (&query.label, &query.metric_stat) {
        (Some(label), _) => label.clone(),
        (None, Some(stat)) => of_metric(stat, queries),
        (None, None) => query.id.clone(),
    };
    queries.iter().map(label).collect()
}

fn name(stat: &MetricStat) -> &str {
    stat.metric.metric_name.as_deref().unwrap_or_default()
}

fn values(stat: &MetricStat) -> Vec<String> {
    dimensions(stat.metric.dimensions.as_deref())
        .into_values()
        .collect()
}

fn of_metric(stat: &MetricStat, queries: &[MetricDataQuery]) -> String {
    let all = queries
        .iter()
        .filter_map(|query| query.metric_stat.as_ref());
    let alike: Vec<&MetricStat> = all.filter(|one| name(one) == name(stat)).collect();
    let has_other_values = alike
        .iter()
        .map(|one| values(one))
        .collect::<BTreeSet<_>>()
        .len()
        > 1;
    let has_other_stats = alike
        .iter()
        .map(|one| &one.stat)
        .collect::<BTreeSet<_>>()
        .len()
        > 1;
    let mut parts = Vec::new();
    if has_other_values {
        parts.extend(values(stat));
    }
    parts.push(name(stat).to_owned());
    if has_other_stats {
        parts.push(stat.stat.clone());
    }
    parts.join(" ")
}
