//! The operations that create and update alarms.

use std::collections::BTreeSet;

use hearth_core::Arn;
use hearth_kit::{Context, Error, InputWithMembers, NewDocument, StoredDocument, transact};
use serde_json::{Map, Value, json};

use crate::changes::{self, NewAlarmState as NewState};
use crate::dashboards::TAGS;
use crate::documents::{Alarm, AlarmState, INSUFFICIENT};
use crate::evaluate::{AlarmCondition, Comparison, MissingDataTreatment};
use crate::model::{
    DeleteAlarmsInput, DisableAlarmActionsInput, EnableAlarmActionsInput, PutCompositeAlarmInput,
    PutMetricAlarmInput, SetAlarmStateInput, Tag, codes,
};
use crate::rule::Rule;
use crate::statistic::Statistic;
use crate::{data, history, invalid, ticks};

/// "You can create up to 5000 alarms per region".
const ALARMS_MAX: u32 = 5_000;
/// The maximum number of names per request. "You can delete up to 100 alarms in one operation."
const NAMES_MAX: usize = 100;
const DAY_S: u64 = 86_400;

/// Returns the evaluation settings of a metric alarm.
///
/// # Errors
/// A member is missing or has no valid value.
pub(crate) fn alarm_condition(input: &PutMetricAlarmInput) -> Result<AlarmCondition, Error> {
    let required = |name: &str| invalid(format!("The parameter {name} is required."));
    let name = input.comparison_operator.as_deref();
    let name = name.ok_or_else(|| required("ComparisonOperator"))?;
    let comparison = Comparison::parse(name);
    let comparison = comparison.ok_or_else(|| {
        invalid(format!(
            "Hearth does not have the comparison {name}: it has no anomaly detectors."
        ))
    })?;
    let name = input.treat_missing_data.as_deref().unwrap_or("missing");
    let missing = MissingDataTreatment::parse(name).ok_or_else(|| {
        invalid(format!(
            "Option {name} is not supported. Supported options for parameter TreatMissingData are [breaching, notBreaching, ignore, missing]."
        ))
    })?;
    // Harmless: the API model rejects negative counts.
    let count = |number: i32| usize::try_from(number).unwrap_or(0);
    let periods = input.evaluation_periods.map(count);
    let periods = periods.ok_or_else(|| required("EvaluationPeriods"))?;
    let needed = input.datapoints_to_alarm.map(count);
    if needed.is_some_and(|needed| needed > periods) {
        return Err(invalid(
            "DatapointsToAlarm must be less than or equal to EvaluationPeriods.",
        ));
    }
    let threshold = input.threshold;
    Ok(AlarmCondition {
        comparison,
        threshold: threshold.ok_or_else(|| required("Threshold"))?,
        periods,
        needed,
        missing,
    })
}

fn check_metric(input: &PutMetricAlarmInput) -> Result<(), Error> {
    let has_queries = input.metrics.as_ref().is_some_and(|all| !all.is_empty());
    match (&input.metric_name, has_queries) {
        (Some(_), true) => {
            return Err(invalid("You cannot specify both MetricName and Metrics."));
        }
        (None, false) => {
            return Err(invalid("You must specify either MetricName or Metrics."));
        }
        (None, true) => return Ok(()),
        (Some(_), false) => {}
    }
    if input.namespace.is_none() {
        return Err(invalid("The parameter Namespace is required."));
    }
    match (&input.statistic, &input.extended_statistic) {
        (Some(_), None) => {}
        (None, Some(name)) if Statistic::parse(name).is_some() => {}
        (None, Some(name)) => {
            let text =
                format!("The value {name} for parameter ExtendedStatistic is not supported.");
            return Err(invalid(text));
        }
        _ => {
            return Err(invalid(
                "You must specify either Statistic or ExtendedStatistic, and not both.",
            ));
        }
    }
    let period = input.period.unwrap_or_default();
    if !matches!(period, 10 | 20 | 30) && (period <= 0 || period % 60 != 0) {
        return Err(invalid("Period must be 10, 20, 30 or a multiple of 60"));
    }
    Ok(())
}

/// Validates an alarm's queries and the time range they cover.
fn check_queries(input: &PutMetricAlarmInput) -> Result<(), Error> {
    let queries = ticks::queries(input);
    data::check(&queries)?;
    let returned = queries.iter().filter(|one| one.return_data != Some(false));
    if returned.count() != 1 {
        let text = "Exactly one element of the metrics list should return data.";
        return Err(invalid(text));
    }
    let period_s = ticks::period_s(&queries);
    let periods = input.evaluation_periods.unwrap_or_default();
    // Harmless: the API model rejects negative counts.
    let all = period_s.saturating_mul(u64::try_from(periods).unwrap_or(0));
    // An alarm with a period of an hour or more may evaluate up to a week of data. Other alarms are
    // limited to a day.
    let max = if period_s >= 3_600 { 7 * DAY_S } else { DAY_S };
    if all > max {
        return Err(invalid(format!(
            "Metrics cannot be checked across more than a day (EvaluationPeriods * Period must be <= {max})."
        )));
    }
    Ok(())
}

/// Rejects members that Hearth does not support.
fn reject_unsupported(members: &Map<String, Value>, names: &[&str]) -> Result<(), Error> {
    let found = names.iter().find(|name| members.contains_key(**name));
    match found {
        Some(name) => Err(invalid(format!("Hearth does not have {name} for alarms."))),
        None => Ok(()),
    }
}

fn check_actions(members: &Map<String, Value>) -> Result<(), Error> {
    for member in ["OKActions", "AlarmActions", "InsufficientDataActions"] {
        let actions = members.get(member).and_then(Value::as_array);
        for action in actions.into_iter().flatten().filter_map(Value::as_str) {
            if Arn::parse(action).is_none() {
                return Err(invalid(format!("Invalid arn syntax: {action}")));
            }
        }
    }
    Ok(())
}

/// Stores an alarm definition. An existing alarm keeps its state and tags.
async fn put(
    cx: &Context,
    name: &str,
    mut members: Map<String, Value>,
    provided: Option<Vec<Tag>>,
) -> Result<(), Error> {
    members.remove("Tags");
    check_actions(&members)?;
    let new_tags = TAGS.create(provided)?;
    transact!(cx, |plan| {
        let now_ms = cx.platform.unix_ms();
        let found = cx.get::<Alarm>(name).await?;
        let verb = if found.is_some() {
            "updated"
        } else {
            "created"
        };
        let text = format!("Alarm \"{name}\" {verb}");
        let data = json!({ "version": "1.0", "type": verb, "alarm": members });
        if let Some(mut found) = found {
            found.value.members.clone_from(&members);
            found.value.updated_ms = now_ms;
            history::record_item(
                &mut plan,
                name,
                &mut found.value,
                now_ms,
                "ConfigurationUpdate",
                text,
                data,
            )?;
            plan.replace(&found)?;
        } else {
            let mut alarm = Alarm {
                members: members.clone(),
                updated_ms: now_ms,
                state: AlarmState {
                    value: INSUFFICIENT.to_owned(),
                    reason: "Unchecked: Initial alarm creation".to_owned(),
                    data: None,
                    updated_ms: now_ms,
                    transitioned_ms: now_ms,
                },
                ..Alarm::default()
            };
            history::record_item(
                &mut plan,
                name,
                &mut alarm,
                now_ms,
                "ConfigurationUpdate",
                text,
                data,
            )?;
            let full = "The maximum number of alarms for this account has been reached.";
            plan.require_fewer_than::<Alarm>(
                "",
                ALARMS_MAX,
                Error::new(codes::LIMIT_EXCEEDED_FAULT, full),
            );
            plan.create(NewDocument::new(name, &alarm).with_tags(&new_tags))?;
        }
    })?;
    cx.set_timer(ticks::next_evaluation(cx)?).await
}

pub(crate) async fn put_metric_alarm(
    cx: &Context,
    sent: InputWithMembers<PutMetricAlarmInput>,
) -> Result<(), Error> {
    let InputWithMembers { input, members } = sent;
    let others = [
        "ThresholdMetricId",
        "EvaluationCriteria",
        "EvaluationWindow",
    ];
    reject_unsupported(&members, &others)?;
    alarm_condition(&input)?;
    check_metric(&input)?;
    check_queries(&input)?;
    let name = input.alarm_name;
    put(cx, &name, members, input.tags).await
}

pub(crate) async fn put_composite_alarm(
    cx: &Context,
    sent: InputWithMembers<PutCompositeAlarmInput>,
) -> Result<(), Error> {
    let InputWithMembers { input, members } = sent;
    reject_unsupported(&members, &["ActionsSuppressor"])?;
    let name = input.alarm_name;
    let rule = Rule::parse(&input.alarm_rule);
    let rule = rule.ok_or_else(|| invalid("AlarmRule contains invalid syntax"))?;
    check_children(cx, &name, &rule).await?;
    put(cx, &name, members, input.tags).await
}

/// Checks that the alarms of a rule exist, and that none of them depends on the alarm itself.
async fn check_children(cx: &Context, name: &str, rule: &Rule) -> Result<(), Error> {
    let (mut open, mut seen) = (vec![rule.clone()], BTreeSet::new());
    while let Some(rule) = open.pop() {
        let mut names = BTreeSet::new();
        rule.names(&mut names);
        if names.contains(name) {
            return Err(invalid(format!("The alarm {name} would depend on itself.")));
        }
        let names: Vec<&str> = names
            .into_iter()
            .filter(|name| !seen.contains(*name))
            .collect();
        let found = cx.get_all::<Alarm>(&names).await?;
        let is_missing = |name: &&&str| !found.iter().any(|one| one.name == **name);
        let missing: Vec<&str> = names.iter().filter(is_missing).copied().collect();
        // Only the alarms that this rule names directly must exist. Alarms further down may have
        // been deleted since their parent was created.
        if seen.is_empty() && !missing.is_empty() {
            let text = format!(
                "Could not save the composite alarm as alarms [{}] in the alarm rule do not exist",
                missing.join(", ")
            );
            return Err(invalid(text));
        }
        seen.extend(names.iter().map(|name| (*name).to_owned()));
        let rules = found.iter().filter_map(|one| one.value.text("AlarmRule"));
        open.extend(rules.filter_map(Rule::parse));
    }
    Ok(())
}

/// Deletes alarms. Unknown names are not an error.
pub(crate) async fn delete_alarms(cx: &Context, input: DeleteAlarmsInput) -> Result<(), Error> {
    let names = names(input.alarm_names)?;
    for name in &names {
        for mut plan in cx.attempts() {
            let Some(found) = cx.get::<Alarm>(name).await? else {
                break;
            };
            history::delete_history(cx, name, &found.value).await?;
            plan.delete(&found);
            if cx.commit(plan).await? {
                break;
            }
        }
    }
    Ok(())
}

fn names(names: Vec<String>) -> Result<Vec<String>, Error> {
    if names.len() > NAMES_MAX {
        Err(invalid(format!(
            "A request has at most {NAMES_MAX} names of alarms."
        )))
    } else {
        Ok(names)
    }
}

async fn set_actions(cx: &Context, provided: Vec<String>, is_enabled: bool) -> Result<(), Error> {
    for name in names(provided)? {
        let set = |found: &mut StoredDocument<Alarm>| {
            let members = &mut found.value.members;
            members.insert("ActionsEnabled".to_owned(), is_enabled.into());
            Ok(())
        };
        cx.update(&name, set).await?;
    }
    Ok(())
}

pub(crate) async fn enable_alarm_actions(
    cx: &Context,
    input: EnableAlarmActionsInput,
) -> Result<(), Error> {
    set_actions(cx, input.alarm_names, true).await
}

pub(crate) async fn disable_alarm_actions(
    cx: &Context,
    input: DisableAlarmActionsInput,
) -> Result<(), Error> {
    set_actions(cx, input.alarm_names, false).await
}

pub(crate) async fn set_alarm_state(cx: &Context, input: SetAlarmStateInput) -> Result<(), Error> {
    let data = input.state_reason_data.as_deref();
    if data.is_some_and(|data| hearth_core::json::from_str::<Value>(data).is_err()) {
        let text = "StateReasonData was not valid JSON";
        return Err(Error::new(codes::INVALID_FORMAT_FAULT, text));
    }
    let new = |_: &Alarm| {
        Some(NewState {
            value: input.state_value.clone(),
            reason: input.state_reason.clone(),
            data: input.state_reason_data.clone(),
        })
    };
    let name = input.alarm_name.as_str();
    let changed = changes::change(cx, name, new).await?;
    changed.ok_or_else(|| Error::new(codes::RESOURCE_NOT_FOUND, ""))
}
