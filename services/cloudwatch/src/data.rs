//! GetMetricData, and the values of alarms: metrics and expressions together.

use std::collections::{BTreeMap, BTreeSet};

use hearth_core::metrics::{Metric, MetricListQuery, MetricRow, Query, RequestedMetric, Stats};
use hearth_kit::{Context, Error, page, timestamp};

use crate::calculate::{EvaluationScope, Series};
use crate::labels::labels;
use crate::math::Expression;
use crate::model::{
    GetMetricDataInput, GetMetricDataOutput, MetricDataQuery, MetricDataResult, MetricStat, codes,
};
use crate::statistic::Statistic;
use crate::{invalid, put, search, seconds, store};

/// "A single GetMetricData call can include up to 500 MetricDataQuery structures", and "100,800"
/// values.
const QUERIES_MAX: usize = 500;
const VALUES_MAX: usize = 100_800;
/// The maximum number of values that a request's metrics may have before any math is applied. The
/// limit is Hearth's own: more than a day by minute for 500 metrics.
const READ_MAX: u64 = 1_000_000;
/// How long workers retain values, unless the operator configures otherwise.
const RETENTION_S: u64 = 15 * 86_400;
/// The maximum age of metric values on AWS: "15 months". An earlier start time in a request is
/// clamped to this age.
const OLDEST_S: u64 = 455 * 86_400;
/// "Search expressions [...] can return up to 100 time series" for alarms, and 500 for others.
const FOUND_MAX: usize = 500;
/// The maximum number of searches per request. Each may scan all metrics. The limit is Hearth's
/// own.
const SEARCHES_MAX: usize = 20;
/// The window in which a metric needs values to be found: "metrics that have reported data within
/// the past two weeks".
const FOUND_S: u64 = 14 * 86_400;

/// The metric of a query, with the requested statistic.
#[derive(Clone, Debug)]
struct MetricSource {
    requested: RequestedMetric,
    statistic: Statistic,
    unit: Option<String>,
    label: String,
}

impl MetricSource {
    // Harmless: the API model rejects negative periods.
    fn of(stat: &MetricStat, label: String) -> Result<Self, Error> {
        let metric = stat.metric.clone();
        let name = stat.stat.as_str();
        let statistic = Statistic::parse(name);
        let statistic = statistic.ok_or_else(|| {
            invalid(format!(
                "The value {name} for parameter Stat is not supported."
            ))
        })?;
        let period_s = stat.period;
        let is_known = matches!(period_s, 1 | 5 | 10 | 20 | 30) || period_s % 60 == 0;
        if period_s <= 0 || !is_known {
            let text = "The parameter Period must be 1, 5, 10, 20, 30, or a multiple of 60.";
            return Err(invalid(text));
        }
        Ok(Self {
            requested: RequestedMetric {
                metric: Metric {
                    namespace: metric.namespace.unwrap_or_default(),
                    name: metric.metric_name.unwrap_or_default(),
                    dimensions: put::dimensions(metric.dimensions.as_deref()),
                },
                period_s: u64::try_from(period_s).unwrap_or(0),
                has_distribution: statistic.needs_distribution(),
            },
            statistic,
            unit: stat.unit.clone(),
            label,
        })
    }

    /// Returns the series of the source, whose position in the query is `index`.
    fn series(&self, rows: &[MetricRow], index: usize) -> Series {
        let mut by_time: BTreeMap<u64, Stats> = BTreeMap::new();
        // The rows are sorted by their index.
        let begin = rows.partition_point(|row| row.index < index);
        let matching = rows[begin..].iter().take_while(|row| row.index == index);
        let has_unit = |row: &&MetricRow| self.unit.as_ref().is_none_or(|unit| *unit == row.unit);
        for row in matching.filter(has_unit) {
            by_time.entry(row.at_s).or_default().merge(&row.stats);
        }
        let values = by_time.into_iter();
        let values = values.filter_map(|(at, stats)| Some((at, self.statistic.compute(&stats)?)));
        Series {
            label: self.label.clone(),
            period_s: self.requested.period_s,
            values: values.collect(),
        }
    }
}

/// The queries of a request, parsed and validated.
struct QueryPlan {
    /// The sources of metrics by the ids of their queries.
    sources: Vec<(String, MetricSource)>,
    expressions: BTreeMap<String, Expression>,
    /// For each `SEARCH` call: its arguments, and the indexes in `sources` of the metrics that it
    /// found.
    found: Vec<(Vec<Expression>, Vec<usize>)>,
}

/// Checks the syntax of queries.
///
/// # Errors
/// A query is invalid.
pub(crate) fn check(queries: &[MetricDataQuery]) -> Result<(), Error> {
    read(queries).map(drop)
}

fn read(queries: &[MetricDataQuery]) -> Result<QueryPlan, Error> {
    if queries.is_empty() || queries.len() > QUERIES_MAX {
        let text =
            format!("The collection MetricDataQueries must have 1 to {QUERIES_MAX} queries.");
        return Err(invalid(text));
    }
    let (mut sources, mut expressions) = (Vec::new(), BTreeMap::new());
    let mut ids = BTreeSet::new();
    let names = labels(queries);
    for (query, label) in queries.iter().zip(names) {
        let id = query.id.clone();
        let is_valid = id.starts_with(|c: char| c.is_ascii_lowercase())
            && id.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
        if !is_valid {
            let text = format!(
                "The value {id} for parameter Id is invalid: it must begin with a small letter and have letters, digits and underscores."
            );
            return Err(invalid(text));
        }
        if !ids.insert(id.clone()) {
            return Err(invalid(format!("The id {id} is used by several queries.")));
        }
        match (&query.metric_stat, &query.expression) {
            (Some(stat), None) => sources.push((id, MetricSource::of(stat, label)?)),
            (None, Some(text)) => {
                let expression = Expression::parse(text).ok_or_else(|| {
                    invalid(format!("Error in expression '{id}': Invalid syntax"))
                })?;
                expressions.insert(id, expression);
            }
            _ => {
                let text = format!(
                    "The query {id} must have either the parameter MetricStat or the parameter Expression."
                );
                return Err(invalid(text));
            }
        }
    }
    Ok(QueryPlan {
        sources,
        expressions,
        found: Vec::new(),
    })
}

impl QueryPlan {
    /// Adds the metrics that `SEARCH` finds.
    async fn search(&mut self, cx: &Context) -> Result<(), Error> {
        let mut calls: Vec<Vec<Expression>> = Vec::new();
        for expression in self.expressions.values() {
            expression.each_call("SEARCH", &mut |parts| {
                if calls.len() <= SEARCHES_MAX && !calls.iter().any(|known| known == parts) {
                    calls.push(parts.to_vec());
                }
            });
        }
        if calls.len() > SEARCHES_MAX {
            let text = format!("A request has at most {SEARCHES_MAX} different searches.");
            return Err(invalid(text));
        }
        for call in calls {
            let search = search::MetricSearch::read(&call).map_err(invalid)?;
            let mut listing = MetricListQuery {
                since_s: (cx.platform.unix_ms() / 1_000).saturating_sub(FOUND_S),
                limit: 10 * FOUND_MAX,
                ..search.listing()
            };
            let (mut metrics, mut is_last) = (Vec::new(), false);
            while metrics.len() < FOUND_MAX && !is_last {
                let page = store::list(cx, &listing).await?;
                is_last = page.len() < listing.limit;
                listing.after = page.last().map(Metric::key).unwrap_or_default();
                metrics.extend(
                    page.into_iter()
                        .filter(|metric| search.matches_metric(metric)),
                );
            }
            let mut indexes = Vec::new();
            for metric in metrics.into_iter().take(FOUND_MAX) {
                indexes.push(self.sources.len());
                let values = metric.dimensions.values().cloned();
                let label: Vec<String> = values.chain([metric.name.clone()]).collect();
                let source = MetricSource {
                    requested: RequestedMetric {
                        metric,
                        period_s: search.period_s,
                        has_distribution: search.statistic.needs_distribution(),
                    },
                    statistic: search.statistic,
                    unit: None,
                    label: label.join(" "),
                };
                self.sources.push((String::new(), source));
            }
            self.found.push((call, indexes));
        }
        Ok(())
    }
}

/// Returns the series of each query that returns data, by the query's index. `span` has the times.
///
/// # Errors
/// A query is invalid, or the segments cannot be read. With `needs_all`, a worker does not
/// respond.
pub(crate) async fn evaluate(
    cx: &Context,
    queries: &[MetricDataQuery],
    span: Query,
    needs_all: bool,
) -> Result<Vec<(usize, Vec<Series>)>, Error> {
    let mut plan = read(queries)?;
    plan.search(cx).await?;
    let span_s = span.to_s.saturating_sub(span.from_s).min(RETENTION_S);
    let sources = plan.sources.iter();
    let count: u64 = sources
        .map(|(_, one)| span_s / one.requested.period_s)
        .sum();
    if count > READ_MAX {
        return Err(invalid(format!(
            "The queries have up to {count} values, and the limit is {READ_MAX}. Use longer periods or a shorter time."
        )));
    }
    let requested = plan
        .sources
        .iter()
        .map(|(_, source)| source.requested.clone());
    let span = Query {
        wanted: requested.collect(),
        ..span
    };
    let (rows, is_complete) = store::read(cx, &span).await?;
    if needs_all && !is_complete {
        return Err(Error::service_unavailable("A worker does not respond."));
    }
    let sources = plan.sources.iter().enumerate();
    let all: Vec<Series> = sources
        .map(|(index, (_, source))| source.series(&rows, index))
        .collect();
    let named = plan.sources.iter().zip(&all);
    let named = named.filter(|((id, _), _)| !id.is_empty());
    let metrics = named.map(|((id, _), series)| (id.clone(), series.clone()));
    let metrics: BTreeMap<String, Series> = metrics.collect();
    let found = plan.found.iter().map(|(call, indexes)| {
        let series = indexes.iter().map(|position| all[*position].clone());
        (call.clone(), series.collect())
    });
    let found: Vec<(Vec<Expression>, Vec<Series>)> = found.collect();
    let mut scope = EvaluationScope::new(&plan.expressions, &metrics, &found, &span);
    let mut results = Vec::new();
    for (index, query) in queries.iter().enumerate() {
        if query.return_data == Some(false) {
            continue;
        }
        let id = query.id.as_str();
        let mut series = scope
            .series(id)
            .map_err(|fault| invalid(format!("Error in expression '{id}': {fault}")))?;
        if query.expression.is_some() {
            name(&mut series, query.label.as_deref(), id);
        }
        results.push((index, series));
    }
    Ok(results)
}

/// Labels the results of an expression. Several results keep their own labels, appended to the
/// query's.
fn name(series: &mut [Series], label: Option<&str>, id: &str) {
    if let [one] = series {
        one.label = label.unwrap_or(id).to_owned();
        return;
    }
    for one in series {
        if let Some(label) = label.filter(|label| !label.is_empty()) {
            one.label = format!("{label} {}", one.label);
        }
    }
}

pub(crate) async fn get_metric_data(
    cx: &Context,
    input: GetMetricDataInput,
) -> Result<GetMetricDataOutput, Error> {
    let from_s = seconds(input.start_time);
    let to_s = seconds(input.end_time);
    if from_s >= to_s {
        return Err(invalid(
            "The parameter StartTime must be less than the parameter EndTime.",
        ));
    }
    let now_s = cx.platform.unix_ms() / 1_000;
    let from_s = from_s.max(now_s.saturating_sub(OLDEST_S));
    let to_s = to_s.min(now_s + OLDEST_S);
    let skipped = match input.next_token.as_deref() {
        None => 0,
        Some(token) => page::after(token)
            .and_then(|position| position.parse::<usize>().ok())
            .ok_or_else(|| Error::new(codes::INVALID_NEXT_TOKEN, "The NextToken is invalid."))?,
    };
    let queries = input.metric_data_queries;
    let span = Query {
        // "Start time less than 15 days ago - Round down to the nearest whole minute."
        from_s: from_s - from_s % 60,
        to_s,
        ..Query::default()
    };
    let results = evaluate(cx, &queries, span, false).await?;
    let max = input
        .max_datapoints
        .and_then(|max| usize::try_from(max).ok());
    let max = max.unwrap_or(VALUES_MAX).clamp(1, VALUES_MAX);
    let is_ascending = input.scan_by.as_deref() == Some("TimestampAscending");
    let mut cut = MetricDataPage {
        skipped,
        capacity: max,
        is_cut: false,
    };
    let mut shown = Vec::new();
    for (index, series) in results {
        for one in series {
            let id = queries[index].id.clone();
            shown.extend(cut.take(id, one, is_ascending));
        }
    }
    let next = cut
        .is_cut
        .then(|| page::token(&(skipped + max).to_string()));
    Ok(GetMetricDataOutput {
        metric_data_results: Some(shown),
        next_token: next,
        messages: Some(Vec::new()),
    })
}

/// The pagination state of a GetMetricData response. Pages run through the values of all series,
/// one series after the other.
struct MetricDataPage {
    /// The number of values from earlier pages that remain to be skipped.
    skipped: usize,
    capacity: usize,
    is_cut: bool,
}

impl MetricDataPage {
    /// Returns the part of a series that is on the page.
    fn take(&mut self, id: String, series: Series, is_ascending: bool) -> Option<MetricDataResult> {
        let count = series.values.len();
        if count > 0 && self.skipped >= count {
            self.skipped -= count;
            return None;
        }
        if self.capacity == 0 && count > 0 {
            self.is_cut = true;
            return None;
        }
        let mut values: Vec<(u64, f64)> = series.values.into_iter().collect();
        if !is_ascending {
            values.reverse();
        }
        values.drain(..self.skipped.min(count));
        self.skipped = 0;
        let is_partial = values.len() > self.capacity;
        values.truncate(self.capacity);
        self.capacity -= values.len();
        self.is_cut |= is_partial;
        let (times, values): (Vec<u64>, Vec<f64>) = values.into_iter().unzip();
        let times = times.into_iter().map(|at| timestamp(at * 1_000));
        Some(MetricDataResult {
            id: Some(id),
            label: Some(series.label),
            timestamps: Some(times.collect()),
            values: Some(values),
            status_code: Some(
                if is_partial {
                    "PartialData"
                } else {
                    "Complete"
                }
                .to_owned(),
            ),
            messages: None,
        })
    }
}
