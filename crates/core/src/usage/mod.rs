//! The usage that accounts pay for. Workers and gateways count it, workers store it, and a bill is
//! computed from it with the operator's prices.
//!
//! Amounts are integers, such as megabyte-milliseconds, so that sums are exact.

pub mod decimal;
pub mod items;

use std::collections::BTreeMap;

pub use items::BillableItem;
use serde::{Deserialize, Serialize};
use time::OffsetDateTime;

use crate::ids::AccountId;

/// The length of an hour in seconds. Usage is recorded in spans of at least an hour.
pub const HOUR_S: u64 = 3_600;
/// The length of a day, seconds.
pub const DAY_S: u64 = 24 * HOUR_S;
/// How long workers retain hourly usage, in seconds. It covers the 14 days of hourly data that AWS
/// Cost Explorer offers.
pub const KEEP_HOURS_S: u64 = 15 * DAY_S;

/// The usage of an item by a resource in a span of time.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct UsageRecord {
    /// The start of the span, seconds since 1970.
    pub at_s: u64,
    /// The account that pays.
    pub account: AccountId,
    /// The item, see [`BillableItem::id`].
    pub item: String,
    /// The resource without region and account: `lambda:function:f`.
    pub resource: String,
    /// The amount, in the item's metering units.
    pub amount: u64,
}

impl UsageRecord {
    /// Returns the ARN of the resource.
    pub fn arn(&self, region: &str) -> String {
        let (service, rest) = self.resource.split_once(':').unwrap_or_default();
        format!(
            "arn:aws:{service}:{region}:{}:{rest}",
            self.account.as_str()
        )
    }
}

/// Adds up the usage with the same span, account, item and resource.
pub fn merge(all: impl IntoIterator<Item = UsageRecord>) -> Vec<UsageRecord> {
    let mut sums: BTreeMap<UsageRecord, u64> = BTreeMap::new();
    for mut used in all {
        let amount = std::mem::take(&mut used.amount);
        let sum = sums.entry(used).or_default();
        *sum = sum.saturating_add(amount);
    }
    let sums = sums.into_iter();
    sums.map(|(used, amount)| UsageRecord { amount, ..used })
        .collect()
}

/// A usage query.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Query {
    /// The account. `None`: all accounts.
    pub account: Option<AccountId>,
    /// The boundaries of the time spans to report, in ascending order. Each is a whole hour, in
    /// seconds since 1970.
    pub limits_s: Vec<u64>,
}

impl Query {
    /// Returns the usage that matches the query, by span.
    pub fn select(&self, all: impl IntoIterator<Item = UsageRecord>) -> Vec<UsageRecord> {
        let is_own =
            |used: &UsageRecord| self.account.as_ref().is_none_or(|own| *own == used.account);
        let selected = all.into_iter().filter(is_own).filter_map(|used| {
            let after = self.limits_s.partition_point(|limit| *limit <= used.at_s);
            let at_s = *self.limits_s.get(after.checked_sub(1)?)?;
            (after < self.limits_s.len()).then_some(UsageRecord { at_s, ..used })
        });
        merge(selected)
    }
}

/// Returns the start of the month that contains a time, in seconds since 1970.
pub fn month_of(at_s: u64) -> u64 {
    let at = i64::try_from(at_s).ok();
    let at = at.and_then(|at| OffsetDateTime::from_unix_timestamp(at).ok());
    let days = at.map_or(0, |at| u64::from(at.day()) - 1);
    (at_s - at_s % DAY_S).saturating_sub(days * DAY_S)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_is_added_up_by_span() {
        let used = |at_s, resource: &str, amount| UsageRecord {
            at_s,
            account: "123456789012".parse().unwrap(),
            item: items::REQUESTS[0].id(),
            resource: format!("sqs:{resource}"),
            amount,
        };
        let all = [
            used(0, "a", 1),
            used(3_600, "a", 2),
            used(7_200, "b", 4),
            used(7_200, "a", 8),
            used(3_600, "a", 16),
            used(10_800, "a", 32),
        ];
        let query = Query {
            account: None,
            limits_s: vec![3_600, 7_200, 10_800],
        };
        assert_eq!(
            all[0].arn("eu-west-1"),
            "arn:aws:sqs:eu-west-1:123456789012:a"
        );
        let selected = query.select(all.clone());
        let expected = [
            used(3_600, "a", 18),
            used(7_200, "a", 8),
            used(7_200, "b", 4),
        ];
        assert_eq!(selected, expected);
        let other = Query {
            account: Some("000000000000".parse().unwrap()),
            ..query
        };
        assert!(other.select(all).is_empty());
    }

    #[test]
    fn months_begin_on_their_first_day() {
        // 2024-02-29T23:59:59Z, and one second later.
        assert_eq!(month_of(1_709_251_199), 1_706_745_600);
        assert_eq!(month_of(1_709_251_200), 1_709_251_200);
    }
}
