//! The history of alarms. Only the latest items of each alarm are kept.

use hearth_aws_protocol::Timestamp;
use hearth_core::store::TRANSACTION_MAX;
use hearth_kit::{Context, Error, NewDocument, TransactionBuilder, page, timestamp, transact};
use serde_json::Value;

use crate::documents::{Alarm, HistoryRecord};
use crate::model::{
    AlarmHistoryItem, DescribeAlarmHistoryInput, DescribeAlarmHistoryOutput, codes,
};
use crate::seconds;

/// The maximum number of items per alarm. The limit is Hearth's own.
const ITEMS_MAX: u64 = 200;

/// Adds a history item to the transaction `plan`, which must also write the alarm. `about` is the
/// type of the item.
pub(crate) fn record_item(
    plan: &mut TransactionBuilder,
    name: &str,
    alarm: &mut Alarm,
    at_ms: u64,
    about: &str,
    summary: String,
    data: Value,
) -> Result<(), Error> {
    let item = HistoryRecord {
        alarm: name.to_owned(),
        kind: alarm.kind().to_owned(),
        at_ms,
        about: about.to_owned(),
        summary,
        data: data.to_string(),
    };
    let slot = alarm.items % ITEMS_MAX;
    alarm.items += 1;
    plan.write(NewDocument::new(&item_name(name, slot), &item))
}

/// Removes the items of an alarm that is about to be deleted.
pub(crate) async fn delete_history(cx: &Context, name: &str, alarm: &Alarm) -> Result<(), Error> {
    let slots: Vec<u64> = (0..alarm.items.min(ITEMS_MAX)).collect();
    for part in slots.chunks(TRANSACTION_MAX) {
        let mut plan = cx.plan();
        for slot in part {
            plan.remove::<HistoryRecord>(&item_name(name, *slot));
        }
        cx.commit(plan).await?;
    }
    Ok(())
}

fn item_name(alarm: &str, slot: u64) -> String {
    format!("{alarm}:{slot:03}")
}

/// Adds a history item about an action that an alarm ran. Does nothing if the alarm has been
/// deleted in the meantime.
pub(crate) async fn add(cx: &Context, name: &str, summary: &str, data: Value) -> Result<(), Error> {
    transact!(cx, |plan| {
        let Some(mut found) = cx.get::<Alarm>(name).await? else {
            return Ok(());
        };
        let now_ms = cx.platform.unix_ms();
        record_item(
            &mut plan,
            name,
            &mut found.value,
            now_ms,
            "Action",
            summary.to_owned(),
            data.clone(),
        )?;
        plan.replace(&found)?;
    })
}

pub(crate) async fn describe_alarm_history(
    cx: &Context,
    input: DescribeAlarmHistoryInput,
) -> Result<DescribeAlarmHistoryOutput, Error> {
    let limit = input.max_records.and_then(|max| usize::try_from(max).ok());
    let is_descending = input.scan_by.as_deref() != Some("TimestampAscending");
    let token = input.next_token.as_deref();
    let sorted = page::SortedPage::new(token, is_descending, limit.unwrap_or(100));
    let mut sorted =
        sorted.ok_or_else(|| Error::new(codes::INVALID_NEXT_TOKEN, "The NextToken is invalid."))?;
    let ms = |time: Option<Timestamp>| time.map(|at| seconds(at) * 1_000);
    let (from, to) = (ms(input.start_date), ms(input.end_date));
    let is =
        |requested: &Option<String>, value: &str| requested.as_ref().is_none_or(|one| one == value);
    let kinds = input.alarm_types.unwrap_or_default();
    let prefix = input.alarm_name.as_ref();
    let prefix = prefix.map_or_else(String::new, |name| format!("{name}:"));
    cx.each::<HistoryRecord>(&prefix, |found| {
        let item = found.value;
        let is_selected = is(&input.alarm_name, &item.alarm)
            && is(&input.history_item_type, &item.about)
            && (kinds.is_empty() || kinds.contains(&item.kind))
            && from.is_none_or(|from| item.at_ms >= from)
            && to.is_none_or(|to| item.at_ms <= to);
        if is_selected {
            sorted.push(format!("{:014}{}", item.at_ms, found.name), item);
        }
    })
    .await?;
    let (items, next_token) = sorted.finish();
    let items = items.into_iter().map(|item| AlarmHistoryItem {
        alarm_name: Some(item.alarm),
        alarm_type: Some(item.kind),
        timestamp: Some(timestamp(item.at_ms)),
        history_item_type: Some(item.about),
        history_summary: Some(item.summary),
        history_data: Some(item.data),
        ..AlarmHistoryItem::default()
    });
    Ok(DescribeAlarmHistoryOutput {
        alarm_history_items: Some(items.collect()),
        next_token,
    })
}
