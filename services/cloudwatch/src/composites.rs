//! Composite alarms, whose state follows from the states of others.

use std::collections::{BTreeMap, BTreeSet};

use hearth_kit::{Context, Error};
use serde_json::json;

use crate::changes::{self, NewAlarmState};
use crate::documents::{ALARM, Alarm, OK, arn};
use crate::rule::Rule;
use crate::times;

/// Evaluates the composite alarms that depend on an alarm.
///
/// # Errors
/// The store or the message log does not respond.
pub(crate) async fn evaluate_dependents(cx: &Context, changed: &str) -> Result<(), Error> {
    let mut parents = Vec::new();
    cx.each::<Alarm>("", |found| {
        let rule = found.value.text("AlarmRule").and_then(Rule::parse);
        let mut names = BTreeSet::new();
        if let Some(rule) = &rule {
            rule.names(&mut names);
        }
        if names.contains(changed) {
            parents.push(found.name);
        }
    })
    .await?;
    for parent in parents {
        evaluate(cx, &parent).await?;
    }
    Ok(())
}

/// Evaluates a composite alarm.
///
/// # Errors
/// The store or the message log does not respond.
pub(crate) async fn evaluate(cx: &Context, name: &str) -> Result<(), Error> {
    let Some(found) = cx.get::<Alarm>(name).await? else {
        return Ok(());
    };
    let Some(rule) = found.value.text("AlarmRule").and_then(Rule::parse) else {
        return Ok(());
    };
    let mut names = BTreeSet::new();
    rule.names(&mut names);
    let names: Vec<&str> = names.into_iter().collect();
    let children = cx.get_all::<Alarm>(&names).await?.into_iter();
    let states: BTreeMap<String, _> = children
        .map(|child| (child.name, child.value.state))
        .collect();
    let is_alarm = rule.holds(&|child| states.get(child).map(|state| state.value.clone()));
    let value = if is_alarm { ALARM } else { OK };
    let latest = states.iter().max_by_key(|(_, state)| state.transitioned_ms);
    let (reason, data) = match latest {
        Some((child, state)) => {
            let (arn, at_ms) = (arn(cx, child), state.transitioned_ms);
            let reason = format!(
                "{arn} transitioned to {} at {}",
                state.value,
                times::long(at_ms)
            );
            let cause = json!({ "arn": arn, "state": {
                "value": state.value,
                "timestamp": times::exact(at_ms),
            }});
            (reason, json!({ "triggeringAlarms": [cause] }))
        }
        None => {
            let reason = format!("The rule is {is_alarm}.");
            (reason, json!({ "triggeringAlarms": [] }))
        }
    };
    let decide = |alarm: &Alarm| {
        let is_same = alarm.text("AlarmRule") == found.value.text("AlarmRule");
        (is_same && alarm.state.value != value).then(|| NewAlarmState {
            value: value.to_owned(),
            reason: reason.clone(),
            data: Some(data.to_string()),
        })
    };
    changes::change(cx, name, decide).await.map(drop)
}
