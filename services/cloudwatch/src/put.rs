//! PutMetricData: the values that clients send.

use std::collections::BTreeMap;

use hearth_aws_protocol::Timestamp;
use hearth_core::metrics::{MINUTE_S, Metric, NO_UNIT, Point, Stats};
use hearth_kit::{Context, Error};

use crate::model::{Dimension, MetricDatum, PutMetricDataInput};
use crate::{invalid_combination, invalid_value, missing, seconds, store};

/// "Each PutMetricData request [...] can include no more than 1000 different metrics."
const METRICS_MAX: usize = 1_000;
/// "Values: [...] up to 150 unique values".
const VALUES_MAX: usize = 150;
/// How far in the past a data point's timestamp may be, in seconds. AWS accepts timestamps from two
/// weeks back to two hours ahead, although "Data points with time stamps from 24 hours ago or
/// longer can take at least 48 hours to become available".
const PAST_S: u64 = 14 * 86_400;
const FUTURE_S: u64 = 2 * 3_600;

/// Returns the dimensions of a metric by name.
pub(crate) fn dimensions(provided: Option<&[Dimension]>) -> BTreeMap<String, String> {
    let provided = provided.unwrap_or_default().iter();
    let pairs = provided.map(|one| (one.name.clone(), one.value.clone()));
    pairs.collect()
}

pub(crate) async fn put_metric_data(cx: &Context, input: PutMetricDataInput) -> Result<(), Error> {
    let namespace = input.namespace;
    if namespace.starts_with("AWS/") {
        return Err(invalid_value(
            "The value AWS/ for parameter Namespace is invalid.",
        ));
    }
    let entities = input.entity_metric_data.unwrap_or_default().into_iter();
    let of_entities = entities.flat_map(|entity| entity.metric_data.unwrap_or_default());
    let mut data = input.metric_data.unwrap_or_default();
    data.extend(of_entities);
    if data.is_empty() {
        return Err(missing("The parameter MetricData is required."));
    }
    if data.len() > METRICS_MAX {
        let text =
            format!("The collection MetricData must not have a size greater than {METRICS_MAX}.");
        return Err(invalid_value(text));
    }
    let now_s = cx.platform.unix_ms() / 1_000;
    let points = data.into_iter().enumerate().map(|(index, datum)| {
        let member_path = format!("MetricData.member.{}", index + 1);
        point(&namespace, &member_path, datum, now_s)
    });
    let points: Vec<Point> = points.collect::<Result<_, _>>()?;
    store::add(cx, &points).await
}

/// Validates the timestamp of a data point, and returns it in seconds at the data point's storage
/// resolution.
fn time(
    member_path: &str,
    provided: Option<Timestamp>,
    resolution: Option<i32>,
    now_s: u64,
) -> Result<u64, Error> {
    let at_s = provided.map_or(now_s, seconds);
    let text =
        |rule: &str| format!("The parameter {member_path}.Timestamp must specify a time {rule}.");
    if at_s.saturating_add(PAST_S) < now_s {
        return Err(invalid_value(text("within the past two weeks")));
    }
    if at_s > now_s.saturating_add(FUTURE_S) {
        return Err(invalid_value(text("no more than two hours in the future")));
    }
    match resolution.unwrap_or(60) {
        1 => Ok(at_s),
        60 => Ok(at_s - at_s % MINUTE_S),
        other => Err(invalid_value(format!(
            "The value {other} for parameter {member_path}.StorageResolution is invalid."
        ))),
    }
}

fn point(
    namespace: &str,
    member_path: &str,
    datum: MetricDatum,
    now_s: u64,
) -> Result<Point, Error> {
    let at_s = time(
        member_path,
        datum.timestamp,
        datum.storage_resolution,
        now_s,
    )?;
    let stats = stats(member_path, &datum)?;
    if !stats.is_valid() {
        let text = format!("The values of {member_path} must be in the range of -2^360 to 2^360.");
        return Err(invalid_value(text));
    }
    Ok(Point {
        stats,
        metric: Metric {
            namespace: namespace.to_owned(),
            name: datum.metric_name,
            dimensions: dimensions(datum.dimensions.as_deref()),
        },
        unit: datum.unit.unwrap_or_else(|| NO_UNIT.to_owned()),
        at_s,
    })
}

fn stats(member_path: &str, datum: &MetricDatum) -> Result<Stats, Error> {
    let both = |one: &str, other: &str| {
        let text = format!(
            "The parameters {member_path}.{one} and {member_path}.{other} are mutually exclusive and you have specified both."
        );
        invalid_combination(text)
    };
    match (datum.value, &datum.values, &datum.statistic_values) {
        (Some(_), Some(_), _) => Err(both("Value", "Values")),
        (Some(_), _, Some(_)) => Err(both("Value", "StatisticValues")),
        (_, Some(_), Some(_)) => Err(both("Values", "StatisticValues")),
        (Some(value), None, None) => Ok(Stats::from_value(value, 1.0)),
        (None, Some(values), None) => of_values(member_path, values, datum.counts.as_deref()),
        (None, None, Some(set)) => Ok(Stats::from_statistic_set(
            set.sample_count,
            set.sum,
            set.minimum,
            set.maximum,
        )),
        (None, None, None) => Err(missing(format!(
            "At least one of the parameters {member_path}.Value, {member_path}.Values or {member_path}.StatisticValues is required."
        ))),
    }
}

fn of_values(member_path: &str, values: &[f64], counts: Option<&[f64]>) -> Result<Stats, Error> {
    if values.is_empty() || values.len() > VALUES_MAX {
        let text =
            format!("The collection {member_path}.Values must have 1 to {VALUES_MAX} values.");
        return Err(invalid_value(text));
    }
    if counts.is_some_and(|counts| counts.len() != values.len()) {
        let text = format!(
            "The parameters {member_path}.Values and {member_path}.Counts must be of the same size."
        );
        return Err(invalid_value(text));
    }
    let mut all = Stats::default();
    for (index, value) in values.iter().enumerate() {
        let count = counts.map_or(1.0, |counts| counts[index]);
        all.merge(&Stats::from_value(*value, count));
    }
    Ok(all)
}
