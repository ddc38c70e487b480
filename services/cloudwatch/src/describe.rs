//! The operations that describe alarms. A description repeats the members of the request that
//! created the alarm.

use std::collections::{BTreeMap, BTreeSet};

use hearth_aws_protocol::model::Output;
use hearth_kit::{Context, Error, StoredDocument, page};
use serde::Serialize;
use serde_json::{Map, Value};

use crate::documents::Alarm;
use crate::model::{DescribeAlarmsForMetricInput, DescribeAlarmsInput, codes};
use crate::put::dimensions;
use crate::rule::Rule;

/// The default page size.
const PAGE: usize = 50;

type AlarmDescription = Map<String, Value>;

/// The response of DescribeAlarms.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct DescribeAlarmsBody {
    composite_alarms: Vec<AlarmDescription>,
    metric_alarms: Vec<AlarmDescription>,
    /// Always empty, because Hearth does not support log alarms.
    log_alarms: Vec<AlarmDescription>,
    #[serde(skip_serializing_if = "Option::is_none")]
    next_token: Option<String>,
}

impl Output for DescribeAlarmsBody {
    const SHAPE: &'static str = "DescribeAlarmsOutput";
}

/// The response of DescribeAlarmsForMetric.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct AlarmsForMetricBody {
    metric_alarms: Vec<AlarmDescription>,
}

impl Output for AlarmsForMetricBody {
    const SHAPE: &'static str = "DescribeAlarmsForMetricOutput";
}

/// Returns the alarms that the rule of a composite alarm names.
async fn children(cx: &Context, name: &str) -> Result<BTreeSet<String>, Error> {
    let found = cx.get::<Alarm>(name).await?;
    let rule = found.and_then(|found| Rule::parse(found.value.text("AlarmRule")?));
    let mut names = BTreeSet::new();
    if let Some(rule) = &rule {
        rule.names(&mut names);
    }
    Ok(names.into_iter().map(str::to_owned).collect())
}

/// Selects the alarms that a request asks for.
struct Filter {
    /// If set, selects only the alarms with these names: the children of the composite alarm that
    /// the request names.
    children: Option<BTreeSet<String>>,
    /// If set, selects only the composite alarms that depend on the alarm with this name.
    child: Option<String>,
    kinds: Vec<String>,
    state: Option<String>,
    /// If set, selects only the alarms that have an action whose ARN starts with this prefix.
    action: Option<String>,
}

/// Whether a composite alarm depends on another alarm.
fn has_child(alarm: &Alarm, child: &str) -> bool {
    let rule = alarm.text("AlarmRule").and_then(Rule::parse);
    rule.is_some_and(|rule| {
        let mut names = BTreeSet::new();
        rule.names(&mut names);
        names.contains(child)
    })
}

impl Filter {
    fn has(&self, found: &StoredDocument<Alarm>) -> bool {
        let alarm = &found.value;
        let has_kind = if self.kinds.is_empty() {
            // AWS on the alarm types of the request: "If you omit this parameter, only metric
            // alarms are returned".
            self.children.is_some() || self.child.is_some() || !alarm.is_composite()
        } else {
            self.kinds.iter().any(|kind| kind == alarm.kind())
        };
        let (children, child) = (self.children.as_ref(), self.child.as_ref());
        let is_related = children.is_none_or(|names| names.contains(&found.name))
            && child.is_none_or(|child| has_child(alarm, child));
        let state = self.state.as_ref();
        let has_action = self.action.as_ref().is_none_or(|prefix| {
            let states = ["OK", "ALARM", "INSUFFICIENT_DATA"];
            let mut actions = states.iter().flat_map(|state| alarm.actions(state));
            actions.any(|action| action.starts_with(prefix.as_str()))
        });
        has_kind
            && is_related
            && has_action
            && state.is_none_or(|state| *state == alarm.state.value)
    }
}

pub(crate) async fn describe_alarms(
    cx: &Context,
    input: DescribeAlarmsInput,
) -> Result<DescribeAlarmsBody, Error> {
    let rejected = || Error::new(codes::INVALID_NEXT_TOKEN, "The NextToken is invalid.");
    let after = page::start(input.next_token.as_deref(), rejected)?;
    let filter = Filter {
        children: match &input.children_of_alarm_name {
            Some(name) => Some(children(cx, name).await?),
            None => None,
        },
        child: input.parents_of_alarm_name,
        kinds: input.alarm_types.unwrap_or_default(),
        state: input.state_value,
        action: input.action_prefix,
    };
    let take = |found: StoredDocument<Alarm>| {
        let alarm = &found.value;
        let shown = || (alarm.is_composite(), alarm.describe(cx, &found.name));
        filter.has(&found).then(shown)
    };
    let (found, next_token): (Vec<(bool, AlarmDescription)>, _) = match input.alarm_names {
        Some(names) if !names.is_empty() => {
            let mut names: Vec<&str> = names.iter().map(String::as_str).collect();
            names.sort_unstable();
            names.dedup();
            let found = cx.get_all::<Alarm>(&names).await?;
            (found.into_iter().filter_map(take).collect(), None)
        }
        _ => {
            let prefix = input.alarm_name_prefix.unwrap_or_default();
            let limit = input.max_records;
            let limit = limit.and_then(|max| usize::try_from(max).ok());
            cx.list(&prefix, after, limit.unwrap_or(PAGE), take).await?
        }
    };
    let (composite, metric): (Vec<_>, Vec<_>) = found
        .into_iter()
        .partition(|(is_composite, _)| *is_composite);
    let shown =
        |all: Vec<(bool, AlarmDescription)>| all.into_iter().map(|(_, shown)| shown).collect();
    Ok(DescribeAlarmsBody {
        composite_alarms: shown(composite),
        metric_alarms: shown(metric),
        log_alarms: Vec::new(),
        next_token,
    })
}

pub(crate) async fn describe_alarms_for_metric(
    cx: &Context,
    input: DescribeAlarmsForMetricInput,
) -> Result<AlarmsForMetricBody, Error> {
    let requested = dimensions(input.dimensions.as_deref());
    let texts = [
        ("MetricName", Some(&input.metric_name)),
        ("Namespace", Some(&input.namespace)),
        ("Statistic", input.statistic.as_ref()),
        ("ExtendedStatistic", input.extended_statistic.as_ref()),
        ("Unit", input.unit.as_ref()),
    ];
    let mut metric_alarms = Vec::new();
    cx.each::<Alarm>("", |found| {
        let alarm = &found.value;
        let has_texts = texts.iter().all(|(name, requested)| {
            requested.is_none_or(|requested| alarm.text(name) == Some(requested))
        });
        let period = alarm.members.get("Period").and_then(Value::as_i64);
        let has_period = input
            .period
            .is_none_or(|requested| period == Some(i64::from(requested)));
        let alarm_dimensions = alarm.members.get("Dimensions").and_then(Value::as_array);
        let alarm_dimensions = alarm_dimensions.into_iter().flatten().filter_map(|one| {
            let text = |name: &str| one[name].as_str().map(str::to_owned);
            Some((text("Name")?, text("Value")?))
        });
        let alarm_dimensions: BTreeMap<String, String> = alarm_dimensions.collect();
        if has_texts && has_period && alarm_dimensions == requested && !alarm.is_composite() {
            metric_alarms.push(alarm.describe(cx, &found.name));
        }
    })
    .await?;
    Ok(AlarmsForMetricBody { metric_alarms })
}
