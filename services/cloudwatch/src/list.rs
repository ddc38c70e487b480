//! ListMetrics: the metrics with values from the last two weeks.

use hearth_core::metrics::{Metric as Found, MetricListQuery};
use hearth_kit::{Context, Error, page};

use crate::model::{Dimension, ListMetricsInput, ListMetricsOutput, Metric, codes};
use crate::{invalid, store};

/// "Up to 500 results are returned for any one call."
const METRICS_MAX: usize = 500;
/// "Metrics that have not reported data in the past two weeks do not appear."
const SINCE_S: u64 = 14 * 86_400;
/// The time window, in seconds, for a request for recently active metrics ("PT3H"): the past three
/// hours.
const RECENT_S: u64 = 3 * 3_600;

pub(crate) async fn list_metrics(
    cx: &Context,
    input: ListMetricsInput,
) -> Result<ListMetricsOutput, Error> {
    let after = match input.next_token.as_deref() {
        None => String::new(),
        Some(token) => page::after(token)
            .ok_or_else(|| Error::new(codes::INVALID_NEXT_TOKEN, "The NextToken is invalid."))?,
    };
    let since_s = match input.recently_active.as_deref() {
        None => SINCE_S,
        Some("PT3H") => RECENT_S,
        Some(_) => return Err(invalid("The only valid value of RecentlyActive is PT3H.")),
    };
    let dimensions = input.dimensions.unwrap_or_default().into_iter();
    let listing = MetricListQuery {
        namespace: input.namespace,
        name: input.metric_name,
        dimensions: dimensions.map(|one| (one.name, one.value)).collect(),
        since_s: (cx.platform.unix_ms() / 1_000).saturating_sub(since_s),
        after,
        limit: METRICS_MAX + 1,
    };
    let mut found = store::list(cx, &listing).await?;
    let has_more = found.len() > METRICS_MAX;
    found.truncate(METRICS_MAX);
    let last = found.last().filter(|_| has_more);
    let next_token = last.map(|last| page::token(&last.key()));
    Ok(ListMetricsOutput {
        metrics: Some(found.into_iter().map(shown).collect()),
        next_token,
        owning_accounts: None,
    })
}

fn shown(metric: Found) -> Metric {
    let dimensions = metric.dimensions.into_iter();
    let dimensions = dimensions.map(|(name, value)| Dimension { name, value });
    Metric {
        namespace: Some(metric.namespace),
        metric_name: Some(metric.name),
        dimensions: Some(dimensions.collect()),
    }
}
