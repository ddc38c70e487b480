//! GetMetricStatistics: the values of one metric, by period and unit.

use std::collections::BTreeMap;

use hearth_core::metrics::{Metric, MetricRow, Query, RequestedMetric};
use hearth_kit::{Context, Error, timestamp};

use crate::model::{Datapoint, GetMetricStatisticsInput, GetMetricStatisticsOutput};
use crate::statistic::Statistic;
use crate::{invalid_combination, invalid_value, put, seconds, store};

/// "The maximum number of data points returned from a single call is 1,440."
const VALUES_MAX: u64 = 1_440;

/// Validates the time range of a request. Returns its start, its end and the period length, all in
/// seconds.
fn span(input: &GetMetricStatisticsInput) -> Result<(u64, u64, u64), Error> {
    let from_s = seconds(input.start_time);
    let to_s = seconds(input.end_time);
    // Harmless: the API model rejects negative periods.
    let period_s = u64::try_from(input.period).unwrap_or(0);
    if from_s >= to_s {
        return Err(invalid_value(
            "The parameter StartTime must be less than the parameter EndTime.",
        ));
    }
    if !matches!(period_s, 1 | 5 | 10 | 20 | 30) && (period_s == 0 || period_s % 60 != 0) {
        return Err(invalid_value(
            "The parameter Period must be 1, 5, 10, 20, 30, or a multiple of 60.",
        ));
    }
    let count = (to_s - from_s) / period_s;
    if count > VALUES_MAX {
        return Err(invalid_combination(format!(
            "You have requested up to {count} datapoints, which exceeds the limit of {VALUES_MAX}. You may reduce the datapoints requested by increasing Period, or decreasing the time range."
        )));
    }
    Ok((from_s, to_s, period_s))
}

pub(crate) async fn get_metric_statistics(
    cx: &Context,
    input: GetMetricStatisticsInput,
) -> Result<GetMetricStatisticsOutput, Error> {
    let (from_s, to_s, period_s) = span(&input)?;
    let (simple, extended) = (
        input.statistics.unwrap_or_default(),
        input.extended_statistics.unwrap_or_default(),
    );
    if simple.is_empty() && extended.is_empty() {
        return Err(invalid_combination(
            "Must specify either Statistics or ExtendedStatistics",
        ));
    }
    let statistics = extended.into_iter().map(|name| {
        let statistic = Statistic::parse(&name);
        let statistic = statistic.ok_or_else(|| {
            invalid_value(format!(
                "The value {name} for parameter ExtendedStatistics is not supported."
            ))
        })?;
        Ok((name, statistic))
    });
    let extended: BTreeMap<String, Statistic> = statistics.collect::<Result<_, Error>>()?;
    let name = input.metric_name;
    let has_distribution = extended.values().any(|one| one.needs_distribution());
    // The first period begins at the request's start time, rounded down to a whole minute.
    let from_s = from_s - from_s % 60;
    let query = Query {
        wanted: vec![RequestedMetric {
            metric: Metric {
                namespace: input.namespace,
                name: name.clone(),
                dimensions: put::dimensions(input.dimensions.as_deref()),
            },
            period_s,
            has_distribution,
        }],
        from_s,
        to_s,
        origin_s: from_s,
    };
    let rows = store::read(cx, &query).await?.0.into_iter();
    let rows = rows.filter(|row| input.unit.as_ref().is_none_or(|unit| *unit == row.unit));
    Ok(GetMetricStatisticsOutput {
        label: Some(name),
        datapoints: Some(rows.map(|row| datapoint(row, &simple, &extended)).collect()),
    })
}

fn datapoint(
    row: MetricRow,
    simple: &[String],
    extended: &BTreeMap<String, Statistic>,
) -> Datapoint {
    let of = |name: &str, statistic: Statistic| {
        let is_selected = simple.iter().any(|requested| requested == name);
        statistic.compute(&row.stats).filter(|_| is_selected)
    };
    let extended = extended.iter();
    let extended =
        extended.filter_map(|(name, one)| Some((name.clone(), one.compute(&row.stats)?)));
    let extended: BTreeMap<String, f64> = extended.collect();
    Datapoint {
        timestamp: Some(timestamp(row.at_s * 1_000)),
        sample_count: of("SampleCount", Statistic::SampleCount),
        average: of("Average", Statistic::Average),
        sum: of("Sum", Statistic::Sum),
        minimum: of("Minimum", Statistic::Minimum),
        maximum: of("Maximum", Statistic::Maximum),
        extended_statistics: (!extended.is_empty()).then_some(extended),
        unit: Some(row.unit),
    }
}
