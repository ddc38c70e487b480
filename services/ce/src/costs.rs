//! GetCostAndUsage: bill totals by time interval and group.

use std::collections::BTreeMap;

use hearth_core::usage::{decimal, month_of};
use hearth_kit::{Context, Error, page};

use crate::bill::Charge;
use crate::lines::{self, BillLine, BillLines};
use crate::model::{
    DimensionValuesWithAttributes, GetCostAndUsageRequest, GetCostAndUsageResponse, Group,
    GroupDefinition, MetricValue, ResultByTime, codes,
};
use crate::period::Period;
use crate::{Billing, invalid};

/// "You can group your costs by up to two different groups."
const GROUPS_MAX: usize = 2;
/// The maximum number of groups per page. A time interval is never split across pages. The limit is
/// Hearth's own.
const PAGE: usize = 5_000;
/// The names of the cost metrics. They all have the same value, because Hearth has no discounts.
const COSTS: [&str; 5] = [
    "AmortizedCost",
    "BlendedCost",
    "NetAmortizedCost",
    "NetUnblendedCost",
    "UnblendedCost",
];
const QUANTITY: &str = "UsageQuantity";
/// The metric for reserved instances, which Hearth does not have.
const NORMALIZED: &str = "NormalizedUsageAmount";
/// The unit of a total whose lines have different units.
const NO_UNIT: &str = "N/A";

/// The total of a set of bill lines.
#[derive(Clone, Copy, Debug, Default)]
struct LineTotal {
    cost: u128,
    quantity: u128,
    /// The unit of all lines. `None`: there are no lines.
    unit: Option<&'static str>,
}

type GroupTotals = BTreeMap<(u64, Vec<String>), LineTotal>;

impl LineTotal {
    fn add(&mut self, line: &BillLine) {
        let Charge { used, item, cost } = &line.charge;
        self.cost = self.cost.saturating_add(*cost);
        let quantity = item.quantity(used.amount);
        self.quantity = self.quantity.saturating_add(quantity);
        let unit = item.unit;
        self.unit = match self.unit {
            None => Some(unit),
            Some(known) if known == unit => Some(unit),
            Some(_) => Some(NO_UNIT),
        };
    }

    /// Returns the requested metrics.
    fn shown(&self, metrics: &[String], currency: &str) -> BTreeMap<String, MetricValue> {
        let metrics = metrics.iter().map(|metric| {
            let (amount, unit) = match metric.as_str() {
                QUANTITY => {
                    let decimals = decimal::QUANTITY;
                    let quantity = decimal::text(self.quantity, decimals, decimals);
                    (quantity, self.unit.unwrap_or(NO_UNIT))
                }
                NORMALIZED => ("0".to_owned(), NO_UNIT),
                _ => {
                    let cost = decimal::text(self.cost, decimal::COST, decimal::SHOWN);
                    (cost, currency)
                }
            };
            let value = MetricValue {
                amount: Some(amount),
                unit: Some(unit.to_owned()),
            };
            (metric.clone(), value)
        });
        metrics.collect()
    }
}

fn check(metrics: &[String], groups: &[GroupDefinition]) -> Result<(), Error> {
    let is_known = |metric: &String| {
        let others = [QUANTITY, NORMALIZED];
        COSTS.iter().chain(&others).any(|known| known == metric)
    };
    if let Some(unknown) = metrics.iter().find(|metric| !is_known(metric)) {
        return Err(invalid(format!("Invalid metric {unknown}.")));
    }
    if groups.len() > GROUPS_MAX {
        Err(invalid("GroupBy can have at most two entries."))
    } else {
        Ok(())
    }
}

pub(crate) async fn get_cost_and_usage(
    cx: &Context,
    input: GetCostAndUsageRequest,
) -> Result<GetCostAndUsageResponse, Error> {
    let granularity = input.granularity;
    let now_s = cx.platform.unix_ms() / 1_000;
    let interval = input.time_period;
    let period = Period::read(&interval, &granularity, now_s)?;
    let metrics = input.metrics;
    let groups = input.group_by.unwrap_or_default();
    check(&metrics, &groups)?;
    let from_s = match input.next_page_token.as_deref() {
        None => 0,
        Some(token) => page::after(token)
            .and_then(|token| token.parse().ok())
            .ok_or_else(|| Error::new(codes::INVALID_NEXT_TOKEN, "The token is invalid."))?,
    };
    let is_of = |kind: &str, key: Option<&str>| {
        let mut all = groups.iter();
        all.any(|one| {
            one.type_.as_deref() == Some(kind) && (key.is_none() || one.key.as_deref() == key)
        })
    };
    let has_resources = is_of("DIMENSION", Some("RESOURCE_ID"));
    let is_filtered_by_tags = input.filter.as_ref().is_some_and(lines::needs_tags);
    let has_tags = is_filtered_by_tags || has_resources || is_of("TAG", None);
    let BillLines {
        mut all,
        is_complete,
    } = lines::read(cx, &period.limits_s, has_tags).await?;
    if let Some(filter) = &input.filter {
        let is_in = all.iter().map(|line| line.is_in(filter));
        let mut is_in = is_in.collect::<Result<Vec<_>, _>>()?.into_iter();
        all.retain(|_| is_in.next() == Some(true));
    }
    let mut sums = GroupTotals::new();
    for line in &all {
        let keys = groups.iter().map(|group| line.key(group));
        let keys = keys.collect::<Result<Vec<_>, _>>()?;
        sums.entry((line.charge.used.at_s, keys))
            .or_default()
            .add(line);
    }
    let shown = ResultFormat {
        metrics: &metrics,
        currency: &cx.part::<Billing>().prices.currency,
        is_grouped: !groups.is_empty(),
        // Only results before the current month are final, and only if all workers have responded.
        final_s: if is_complete { month_of(now_s) } else { 0 },
    };
    let (results, next) = shown.results(&period, sums, from_s);
    Ok(GetCostAndUsageResponse {
        next_page_token: next.map(|next_s| page::token(&next_s.to_string())),
        dimension_value_attributes: Some(attributes(cx, &all, &groups)),
        group_definitions: Some(groups).filter(|groups| !groups.is_empty()),
        results_by_time: Some(results),
    })
}

/// Settings for formatting the results.
struct ResultFormat<'a> {
    metrics: &'a [String],
    currency: &'a str,
    is_grouped: bool,
    /// Results up to this time, in seconds since 1970, are final. Later ones are estimates.
    final_s: u64,
}

impl ResultFormat<'_> {
    /// Returns the results of a page, and the start of the next one.
    fn results(
        &self,
        period: &Period,
        mut sums: GroupTotals,
        from_s: u64,
    ) -> (Vec<ResultByTime>, Option<u64>) {
        let (mut results, mut count) = (Vec::new(), 0);
        for span in period.limits_s.windows(2).filter(|span| span[0] >= from_s) {
            let (start_s, end_s) = (span[0], span[1]);
            if count >= PAGE {
                return (results, Some(start_s));
            }
            let later = sums.split_off(&(end_s, Vec::<String>::new()));
            let matching = std::mem::replace(&mut sums, later);
            let matching = matching
                .into_iter()
                .filter(|((at_s, _), _)| *at_s == start_s);
            let groups: Vec<(Vec<String>, LineTotal)> =
                matching.map(|((_, keys), sum)| (keys, sum)).collect();
            count += groups.len();
            let total = match (self.is_grouped, groups.first()) {
                (true, _) => BTreeMap::new(),
                (false, Some((_, sum))) => sum.shown(self.metrics, self.currency),
                (false, None) => LineTotal::default().shown(self.metrics, self.currency),
            };
            let groups = groups.into_iter().filter(|_| self.is_grouped);
            let groups = groups.map(|(keys, sum)| Group {
                keys: Some(keys),
                metrics: Some(sum.shown(self.metrics, self.currency)),
            });
            results.push(ResultByTime {
                time_period: Some(period.interval(start_s, end_s)),
                total: Some(total),
                groups: Some(groups.collect()),
                estimated: Some(end_s > self.final_s),
            });
        }
        (results, None)
    }
}

/// Returns the attributes of the values that results are grouped by: the tags of a resource, or the
/// price of a usage type. A usage type that several services share gets no attributes.
fn attributes(
    cx: &Context,
    lines: &[BillLine],
    groups: &[GroupDefinition],
) -> Vec<DimensionValuesWithAttributes> {
    let prices = &cx.part::<Billing>().prices;
    let mut found: BTreeMap<&str, lines::Tags> = BTreeMap::new();
    for line in lines {
        for group in groups {
            let item = &line.charge.item;
            let (value, attributes) = match group.key.as_deref() {
                Some("RESOURCE_ID") => (line.arn.as_str(), line.tags.clone()),
                Some("USAGE_TYPE") => {
                    let price = ("price".to_owned(), prices.price_of(item).to_string());
                    let service = ("service".to_owned(), item.service().to_owned());
                    (item.usage_type, lines::Tags::from([price, service]))
                }
                _ => continue,
            };
            let known = found.entry(value).or_insert_with(|| attributes.clone());
            if *known != attributes {
                known.clear();
            }
        }
    }
    found.retain(|_, attributes| !attributes.is_empty());
    let found = found.into_iter();
    let found = found.map(|(value, attributes)| DimensionValuesWithAttributes {
        value: Some(value.to_owned()),
        attributes: Some(attributes),
    });
    found.collect()
}
