//! The bill: usage multiplied by prices, minus the free tier.

use std::collections::BTreeMap;

use hearth_core::ids::AccountId;
use hearth_core::usage::{BillableItem, UsageRecord, decimal, month_of};
use serde::{Deserialize, Serialize};

/// The prices of AWS, as a TOML file with [`Prices`].
pub(crate) const AWS_PRICES: &str = include_str!("prices.toml");

/// The price of an item.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Price {
    /// The price of a unit.
    pub price: f64,
    /// The free units per account and month.
    #[serde(default)]
    pub free: f64,
}

/// The price table of the operator. An item that is not in it costs nothing.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Prices {
    /// The currency, such as `USD`.
    pub currency: String,
    /// The prices by the service's code and by usage type.
    pub prices: BTreeMap<String, BTreeMap<String, Price>>,
}

/// Converts a number from the price table to fixed point with `decimals` decimal places. Returns
/// `None` if it is negative, too large or NaN.
fn number(value: f64, decimals: u32) -> Option<u128> {
    decimal::read(&value.to_string(), decimals)
}

impl Prices {
    fn named(&self, item: &BillableItem) -> Price {
        let prices = self.prices.get(item.code);
        let price = prices.and_then(|prices| prices.get(item.usage_type));
        price.copied().unwrap_or_default()
    }

    /// Returns the price of a unit.
    pub(crate) fn price_of(&self, item: &BillableItem) -> f64 {
        self.named(item).price
    }

    /// Returns the first error in the table, if there is one.
    pub(crate) fn first_error(&self) -> Option<String> {
        for (code, prices) in &self.prices {
            for (usage_type, Price { price, free }) in prices {
                let id = format!("{code}/{usage_type}");
                if BillableItem::from_id(&id).is_none() {
                    return Some(format!("there is no usage type {id}"));
                }
                let numbers = [
                    number(*price, decimal::PRICE),
                    number(*free, decimal::QUANTITY),
                ];
                if numbers.contains(&None) {
                    return Some(format!(
                        "{id}: prices and free units must be non-negative numbers"
                    ));
                }
            }
        }
        None
    }
}

/// A line of the bill.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Charge {
    /// The usage that this line charges for.
    pub used: UsageRecord,
    /// The billable item that was used.
    pub item: BillableItem,
    /// The costs, with [`decimal::COST`] decimals.
    pub cost: u128,
}

/// The key of usage that shares a free tier: account, month and item.
type FreeTierKey = (AccountId, u64, BillableItem);

fn free_of(used: &UsageRecord, item: BillableItem) -> FreeTierKey {
    (
        used.account.clone(),
        month_of(used.at_s),
        item.free_tier_item(),
    )
}

/// The total usage in one time span that shares a free tier, in metering units.
#[derive(Clone, Copy, Debug, Default)]
struct UsageTotal {
    all: u64,
    /// The part of the total that exceeds the free tier.
    paid: u64,
    /// The usage that `divide` has already processed.
    divided: u64,
}

impl UsageTotal {
    /// Returns the billable share of the next usage record, in proportion to its `amount`. The
    /// shares add up to `paid` exactly, despite rounding.
    fn divide(&mut self, amount: u64) -> u64 {
        let Self { all, paid, divided } = *self;
        let share = |sum: u64| {
            let share = u128::from(sum) * u128::from(paid) / u128::from(all.max(1));
            u64::try_from(share).unwrap_or(paid)
        };
        self.divided = divided.saturating_add(amount);
        share(self.divided) - share(divided)
    }
}

/// Computes the bill for usage records. The records must start at the beginning of a month, and no
/// time span may cross a month boundary. The free tier covers the earliest usage of each month.
/// Within a span, it covers the same fraction of each resource's usage.
pub(crate) fn bill(all: Vec<UsageRecord>, prices: &Prices) -> Vec<Charge> {
    let known = all.into_iter().filter_map(|used| {
        let item = BillableItem::from_id(&used.item)?;
        Some((used, item))
    });
    let known: Vec<(UsageRecord, BillableItem)> = known.collect();
    let mut totals: BTreeMap<FreeTierKey, BTreeMap<u64, UsageTotal>> = BTreeMap::new();
    for (used, item) in &known {
        let spans = totals.entry(free_of(used, *item)).or_default();
        let total = spans.entry(used.at_s).or_default();
        total.all = total.all.saturating_add(used.amount);
    }
    for ((_, _, item), spans) in &mut totals {
        let free = number(prices.named(item).free, decimal::QUANTITY);
        let mut left = item.amount(free.unwrap_or(u128::MAX));
        for total in spans.values_mut() {
            let free = total.all.min(left);
            (left, total.paid) = (left - free, total.all - free);
        }
    }
    let charges = known.into_iter().map(|(used, item)| {
        let spans = totals.get_mut(&free_of(&used, item));
        let total = spans.and_then(|spans| spans.get_mut(&used.at_s));
        let paid = total.map_or(0, |total| total.divide(used.amount));
        let price = number(prices.price_of(&item), decimal::PRICE).unwrap_or_default();
        let cost = item.quantity(paid).saturating_mul(price);
        Charge { used, item, cost }
    });
    charges.collect()
}

#[cfg(test)]
mod tests {
    use hearth_core::usage::DAY_S;
    use hearth_core::usage::items::{DURATION, REQUESTS, TOPIC_MESSAGES};

    use super::*;

    fn prices() -> Prices {
        let price = |price, free| Price { price, free };
        let lambda = [
            ("Request".to_owned(), price(2.0, 10.0)),
            ("Request-ARM".to_owned(), price(1.0, 0.0)),
            ("Lambda-GB-Second".to_owned(), price(4.0, 0.0)),
        ];
        Prices {
            currency: "EUR".to_owned(),
            prices: [("AWSLambda".to_owned(), lambda.into())].into(),
        }
    }

    fn costs(all: &[(u64, &str, BillableItem, u64)]) -> Vec<u128> {
        let all = all.iter().map(|(day, account, item, amount)| UsageRecord {
            at_s: day * DAY_S,
            account: account.parse().unwrap(),
            item: item.id(),
            resource: "lambda:function:f".to_owned(),
            amount: *amount,
        });
        let charges = bill(all.collect(), &prices());
        let unit = 10_u128.pow(decimal::COST);
        charges.iter().map(|charge| charge.cost / unit).collect()
    }

    #[test]
    fn the_first_usage_of_a_month_is_free_for_each_account() {
        let (one, other) = ("123456789012", "000000000000");
        let [x86, arm] = REQUESTS;
        let table = [
            // On day 0, all 4 requests are free. On day 1, 6 of the 12 requests are free. On day 2,
            // none are.
            (0, one, x86, 4),
            (1, one, x86, 8),
            (1, one, arm, 4),
            (2, one, x86, 1),
            // The next month starts on the 31st day, and another account has its own free tier.
            (31, one, x86, 11),
            (2, other, x86, 10),
            // These two items have no free tier, and topic messages have no price.
            (0, one, DURATION[0], 1_024_000),
            (0, one, TOPIC_MESSAGES, 5),
        ];
        assert_eq!(costs(&table), [0, 8, 2, 2, 2, 0, 4, 0]);
    }

    #[test]
    fn resources_share_the_free_usage_without_loss() {
        let table = [(0, "123456789012", REQUESTS[0], 4); 3];
        let costs = costs(&table);
        // 2 of the 12 requests exceed the free tier.
        assert_eq!(costs.iter().sum::<u128>(), 4, "{costs:?}");
    }

    #[test]
    fn mistakes_in_the_table_are_found() {
        let mut table = prices();
        assert_eq!(table.first_error(), None);
        let lambda = table.prices.get_mut("AWSLambda").unwrap();
        lambda.insert(
            "Request".to_owned(),
            Price {
                price: f64::NAN,
                free: 0.0,
            },
        );
        assert!(
            table
                .first_error()
                .unwrap()
                .starts_with("AWSLambda/Request:")
        );
        table.prices.insert(
            "AWSLambda".to_owned(),
            [("Reqest".to_owned(), Price::default())].into(),
        );
        assert_eq!(
            table.first_error().unwrap(),
            "there is no usage type AWSLambda/Reqest"
        );
    }
}
