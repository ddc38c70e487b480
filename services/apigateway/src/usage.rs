//! Request counts of API keys under usage plans: GetUsage, UpdateUsage, and the quotas. Each
//! gateway counts its requests, and adds the counts to the key's document every few seconds. So a
//! quota may be exceeded by the requests of these seconds: "Usage plan throttling and quotas are
//! not hard limits, and are applied on a best-effort basis."
//! <https://docs.aws.amazon.com/apigateway/latest/developerguide/api-gateway-api-usage-plans.html>

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use hearth_core::ids::AccountId;
use hearth_kit::{Context, DocumentType, Error, NewDocument, transact};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use time::macros::format_description;
use time::{Date, OffsetDateTime};
use tracing::warn;

use crate::documents::{PlanKey, UsagePlan};
use crate::errors::{bad_request, missing};
use crate::model::{GetUsageRequest, UpdateUsageRequest, Usage};
use crate::patches;
use crate::plans::no_plan;

const DAY_MS: u64 = 86_400_000;
/// How often a gateway flushes its local counts.
const SEND_EVERY: Duration = Duration::from_secs(5);
/// The number of days that a document retains: "The usage data is available for up to 90 days".
const DAYS_MAX: i64 = 90;
/// The maximum number of counters per gateway. Further requests are not counted. The limit is
/// Hearth's own.
const COUNTS_MAX: usize = 20_000;
/// The number of documents per transaction.
const AT_A_TIME: usize = 50;

/// The request counts of an API key under a plan. The name of the document is `KEY/PLAN`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KeyUsage {
    /// The request count per day, keyed by days since 1970.
    days: BTreeMap<i64, i64>,
    /// The number of extra requests that UpdateUsage granted beyond the quota, and the first day of
    /// the quota period that they apply to.
    extra: (i64, i64),
}

impl DocumentType for KeyUsage {
    const KIND: &'static str = "apigateway/usage";
}

hearth_kit::watched_as_is!(KeyUsage);

impl KeyUsage {
    fn add(&mut self, day: i64, requests: i64) {
        *self.days.entry(day).or_default() += requests;
        self.days.retain(|known, _| day - known < DAYS_MAX);
    }

    /// Returns the requests that are left at the end of a day.
    fn remaining(&self, quota: &Quota<'_>, day: i64) -> i64 {
        let first = quota.first_day(day);
        let used: i64 = self.days.range(first..=day).map(|(_, used)| used).sum();
        let extra = if self.extra.0 == first {
            self.extra.1
        } else {
            0
        };
        quota.limit.saturating_add(extra).saturating_sub(used)
    }
}

/// The quota of a plan.
struct Quota<'a> {
    limit: i64,
    period: &'a str,
}

impl<'a> Quota<'a> {
    fn new(quota: Option<&'a Map<String, Value>>) -> Self {
        let member = |name: &str| quota.and_then(|quota| quota.get(name));
        Self {
            limit: member("limit").and_then(Value::as_i64).unwrap_or(i64::MAX),
            period: member("period").and_then(Value::as_str).unwrap_or_default(),
        }
    }

    /// Returns the first day of the quota period that contains a day.
    fn first_day(&self, day: i64) -> i64 {
        match self.period {
            "DAY" => day,
            // 1970 began on a Thursday, and weeks begin on Sundays.
            "WEEK" => day - (day + 4).rem_euclid(7),
            _ => {
                let date = OffsetDateTime::from_unix_timestamp(day * 86_400);
                date.map_or(day, |date| day + 1 - i64::from(date.day()))
            }
        }
    }
}

fn day_of(unix_ms: u64) -> i64 {
    // Harmless: a number of days always fits.
    i64::try_from(unix_ms / DAY_MS).unwrap_or(0)
}

/// Identifies the count of one usage document on one day.
#[derive(Debug, PartialEq, Eq, Hash)]
struct CountKey {
    account: AccountId,
    name: String,
    day: i64,
}

/// The requests that a gateway has counted and not sent yet, by account, document and day.
#[derive(Debug, Default)]
pub(crate) struct Counts(Mutex<HashMap<CountKey, i64>>);

impl Counts {
    fn all(&self) -> MutexGuard<'_, HashMap<CountKey, i64>> {
        self.0.lock()
    }

    fn add(&self, key: CountKey, requests: i64) {
        let mut all = self.all();
        if all.len() < COUNTS_MAX || all.contains_key(&key) {
            *all.entry(key).or_default() += requests;
        }
    }
}

/// Counts a request of a key under a plan. Returns `false` if the quota is used up.
pub(crate) fn try_consume_quota(
    cx: &Context,
    key: &str,
    plan: &str,
    quota: Option<&Map<String, Value>>,
) -> bool {
    let day = day_of(cx.platform.unix_ms());
    let name = format!("{key}/{plan}");
    let counts = cx.part::<Counts>();
    let count_key = CountKey {
        account: cx.account().clone(),
        name,
        day,
    };
    if quota.is_some() {
        let known = cx.watched::<KeyUsage>(&count_key.name);
        let known = known.as_deref().cloned().unwrap_or_default();
        let unsent = counts.all().get(&count_key).copied().unwrap_or_default();
        if known.remaining(&Quota::new(quota), day) <= unsent {
            return false;
        }
    }
    counts.add(count_key, 1);
    true
}

/// Periodically flushes this gateway's counts.
pub(crate) async fn work(cx: Context) {
    loop {
        cx.platform.tick(SEND_EVERY).await;
        flush_counts(&cx).await;
    }
}

/// Adds this gateway's counts to the documents.
pub(crate) async fn flush_counts(cx: &Context) {
    let counted = std::mem::take(&mut *cx.part::<Counts>().all());
    let mut accounts: BTreeMap<AccountId, Vec<(String, i64, i64)>> = BTreeMap::new();
    for (CountKey { account, name, day }, requests) in counted {
        let of_account = accounts.entry(account).or_default();
        of_account.push((name, day, requests));
    }
    for (account, mut counted) in accounts {
        counted.sort_unstable();
        let cx = cx.in_account(&account);
        for counted in counted.chunks(AT_A_TIME) {
            let Err(error) = add(&cx, counted).await else {
                continue;
            };
            warn!(%account, %error, "the usage of API keys is sent again later");
            for (name, day, requests) in counted {
                let count_key = CountKey {
                    account: account.clone(),
                    name: name.clone(),
                    day: *day,
                };
                cx.part::<Counts>().add(count_key, *requests);
            }
        }
    }
}

async fn add(cx: &Context, counted: &[(String, i64, i64)]) -> Result<(), Error> {
    let mut names: Vec<&str> = counted.iter().map(|(name, ..)| name.as_str()).collect();
    names.dedup();
    transact!(cx, |plan| {
        let mut known = cx.get_all::<KeyUsage>(&names).await?;
        for name in &names {
            let of_name = counted.iter().filter(|(counted, ..)| counted == name);
            let add = |used: &mut KeyUsage| {
                of_name
                    .clone()
                    .for_each(|(_, day, requests)| used.add(*day, *requests));
            };
            if let Some(found) = known.iter_mut().find(|found| found.name == *name) {
                add(&mut found.value);
                plan.replace(found)?;
                continue;
            }
            let mut value = KeyUsage::default();
            add(&mut value);
            plan.create(NewDocument::new(name, &value))?;
        }
    })
}

/// Parses a date such as `2026-12-31` into a day number.
fn read_day(text: &str) -> Result<i64, Error> {
    let format = format_description!("[year]-[month]-[day]");
    let date = Date::parse(text, format);
    let date = date.map_err(|_| bad_request("Invalid date specified. The format is YYYY-MM-DD"))?;
    Ok(date.midnight().assume_utc().unix_timestamp() / 86_400)
}

pub(crate) async fn get_usage(cx: &Context, input: GetUsageRequest) -> Result<Usage, Error> {
    let id = input.usage_plan_id;
    let plan = cx.get::<UsagePlan>(&id).await?.ok_or_else(no_plan)?;
    let quota = Quota::new(plan.value.0.map("quota"));
    let first = read_day(&input.start_date)?;
    let last = read_day(&input.end_date)?;
    if !(0..DAYS_MAX).contains(&(last - first)) {
        return Err(bad_request(
            "The end date must be at most 90 days after the start date",
        ));
    }
    flush_counts(cx).await;
    let mut items = BTreeMap::new();
    let end = format!("/{id}");
    let begin = input.key_id.clone().unwrap_or_default();
    cx.each::<KeyUsage>(&begin, |found| {
        let Some(key) = found.name.strip_suffix(&end) else {
            return;
        };
        if input
            .key_id
            .as_ref()
            .is_none_or(|requested| requested == key)
        {
            let used = |day| found.value.days.get(&day).copied().unwrap_or_default();
            let days =
                (first..=last).map(|day| vec![used(day), found.value.remaining(&quota, day)]);
            items.insert(key.to_owned(), days.collect());
        }
    })
    .await?;
    Ok(Usage {
        usage_plan_id: Some(id),
        start_date: Some(input.start_date),
        end_date: Some(input.end_date),
        position: None,
        items: Some(items),
    })
}

/// Grants more requests in the current period, or fewer: the patch replaces `/remaining`.
pub(crate) async fn update_usage(cx: &Context, input: UpdateUsageRequest) -> Result<Usage, Error> {
    let patches = patches::read(input.patch_operations.as_ref())?;
    let (id, key) = (input.usage_plan_id, input.key_id);
    let name = format!("{key}/{id}");
    let plan = cx.get::<UsagePlan>(&id).await?.ok_or_else(no_plan)?;
    let no_key = || missing("Invalid API Key identifier specified");
    cx.get::<PlanKey>(&name).await?.ok_or_else(no_key)?;
    let quota = Quota::new(plan.value.0.map("quota"));
    let day = day_of(cx.platform.unix_ms());
    let mut requested = None;
    for patch in &patches {
        let number = patch.value.and_then(|value| value.parse::<i64>().ok());
        match (patch.op, patch.path, number) {
            ("replace", "/remaining", Some(number)) if number >= 0 => requested = Some(number),
            _ => return Err(bad_request(format!("Invalid patch path {}", patch.path))),
        }
    }
    let requested = requested.ok_or_else(|| bad_request("A patch of /remaining is required"))?;
    // Include this gateway's unflushed counts.
    flush_counts(cx).await;
    add(cx, &[(name.clone(), day, 0)]).await?;
    let changed = cx.update::<KeyUsage, _>(&name, |found| {
        let first = quota.first_day(day);
        if found.value.extra.0 != first {
            found.value.extra = (first, 0);
        }
        let left = found.value.remaining(&quota, day);
        found.value.extra.1 = found
            .value
            .extra
            .1
            .saturating_add(requested.saturating_sub(left));
        Ok(found.value.clone())
    });
    let used: KeyUsage = changed.await?.ok_or_else(no_key)?;
    let today = vec![used.days.get(&day).copied().unwrap_or_default(), requested];
    Ok(Usage {
        usage_plan_id: Some(id),
        items: Some(BTreeMap::from([(key, vec![today])])),
        ..Usage::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quota_begins_anew_with_each_period() {
        for (period, same, next) in [("DAY", 0, 1), ("WEEK", 2, 3), ("MONTH", 30, 31)] {
            let quota = Quota { limit: 5, period };
            let mut used = KeyUsage::default();
            used.add(0, 4);
            let left = [used.remaining(&quota, same), used.remaining(&quota, next)];
            assert_eq!(left, [1, 5], "{period}");
            used.extra = (quota.first_day(0), 3);
            assert_eq!(used.remaining(&quota, same), 4, "{period}");
        }
    }
}
