//! The payloads that announce an alarm's new state to EventBridge, Lambda functions and SNS topics,
//! in AWS's formats. Sources:
//! <https://docs.aws.amazon.com/AmazonCloudWatch/latest/monitoring/cloudwatch-and-eventbridge.html>
//! <https://docs.aws.amazon.com/AmazonCloudWatch/latest/monitoring/alarms-and-actions-Lambda.html>

use hearth_aws_protocol::validate::lower_camel;
use hearth_kit::Context;
use serde_json::{Map, Value, json};

use crate::changes::AlarmStateChange;
use crate::documents::{Alarm, AlarmState, arn};
use crate::times::exact;

/// The display name of each region, as used in alarm messages to SNS topics.
const REGIONS: [(&str, &str); 20] = [
    ("ap-northeast-1", "Asia Pacific (Tokyo)"),
    ("ap-northeast-2", "Asia Pacific (Seoul)"),
    ("ap-northeast-3", "Asia Pacific (Osaka)"),
    ("ap-south-1", "Asia Pacific (Mumbai)"),
    ("ap-southeast-1", "Asia Pacific (Singapore)"),
    ("ap-southeast-2", "Asia Pacific (Sydney)"),
    ("ca-central-1", "Canada (Central)"),
    ("eu-central-1", "EU (Frankfurt)"),
    ("eu-central-2", "Europe (Zurich)"),
    ("eu-north-1", "EU (Stockholm)"),
    ("eu-south-1", "Europe (Milan)"),
    ("eu-south-2", "Europe (Spain)"),
    ("eu-west-1", "EU (Ireland)"),
    ("eu-west-2", "EU (London)"),
    ("eu-west-3", "EU (Paris)"),
    ("sa-east-1", "South America (Sao Paulo)"),
    ("us-east-1", "US East (N. Virginia)"),
    ("us-east-2", "US East (Ohio)"),
    ("us-west-1", "US West (N. California)"),
    ("us-west-2", "US West (Oregon)"),
];

fn region(cx: &Context) -> &str {
    let found = REGIONS.iter().find(|(code, _)| *code == &*cx.region);
    match found {
        Some((_, name)) => name,
        None => &cx.region,
    }
}

fn state(state: &AlarmState) -> Value {
    let mut shown = json!({
        "value": state.value,
        "reason": state.reason,
        "timestamp": exact(state.updated_ms),
    });
    if let Some(data) = &state.data {
        shown["reasonData"] = data.as_str().into();
    }
    shown
}

/// Converts a metric to the format of alarm events, where the dimensions are a map instead of a
/// list.
fn metric(members: &Map<String, Value>) -> Value {
    let dimensions = members.get("Dimensions").and_then(Value::as_array);
    let dimensions = dimensions.into_iter().flatten();
    let dimensions: Map<String, Value> = dimensions
        .filter_map(|one| Some((one["Name"].as_str()?.to_owned(), one["Value"].clone())))
        .collect();
    json!({
        "namespace": members.get("Namespace"),
        "name": members.get("MetricName"),
        "dimensions": dimensions,
    })
}

/// Converts a metric data query to the format of alarm events, where member names start in
/// lowercase.
fn query(query: &Value) -> Value {
    let members = query.as_object().into_iter().flatten();
    let members = members.map(|(name, value)| {
        let value = match value.as_object() {
            Some(stat) if name == "MetricStat" => {
                let parts = stat.iter().map(|(name, value)| {
                    let value = match value.as_object() {
                        Some(own) if name == "Metric" => metric(own),
                        _ => value.clone(),
                    };
                    (lower_camel(name), value)
                });
                Value::Object(parts.collect())
            }
            _ => value.clone(),
        };
        (lower_camel(name), value)
    });
    let mut members: Map<String, Value> = members.collect();
    members.entry("returnData").or_insert(Value::Bool(true));
    Value::Object(members)
}

fn configuration(alarm: &Alarm, id: &str) -> Value {
    let mut shown = Map::new();
    if let Some(description) = alarm.text("AlarmDescription") {
        shown.insert("description".to_owned(), description.into());
    }
    if let Some(rule) = alarm.text("AlarmRule") {
        shown.insert("alarmRule".to_owned(), rule.into());
        return Value::Object(shown);
    }
    let metrics: Vec<Value> = match alarm.members.get("Metrics").and_then(Value::as_array) {
        Some(queries) => queries.iter().map(query).collect(),
        None => {
            let members = &alarm.members;
            let statistic = members
                .get("Statistic")
                .or_else(|| members.get("ExtendedStatistic"));
            let mut stat = json!({
                "metric": metric(members),
                "period": members.get("Period"),
                "stat": statistic,
            });
            if let Some(unit) = members.get("Unit") {
                stat["unit"] = unit.clone();
            }
            vec![json!({ "id": id, "metricStat": stat, "returnData": true })]
        }
    };
    shown.insert("metrics".to_owned(), metrics.into());
    Value::Object(shown)
}

/// Returns the `detail` field of the EventBridge event that announces a state change on the default
/// bus.
pub(crate) fn detail(change: &AlarmStateChange) -> Value {
    json!({
        "alarmName": change.name,
        "state": state(&change.alarm.state),
        "previousState": state(&change.old),
        "configuration": configuration(&change.alarm, &change.id),
    })
}

/// Returns the payload with which an alarm action invokes a Lambda function.
pub(crate) fn invocation(cx: &Context, change: &AlarmStateChange) -> Value {
    json!({
        "source": "aws.cloudwatch",
        "alarmArn": arn(cx, &change.name),
        "accountId": cx.account().as_str(),
        "time": exact(change.alarm.state.updated_ms),
        "region": &*cx.region,
        "alarmData": detail(change),
    })
}

/// Converts a metric's dimensions to the format of SNS messages: a list of objects with the keys
/// `name` and `value`.
fn trigger_dimensions(value: Option<&Value>) -> Value {
    let all = value.and_then(Value::as_array).into_iter().flatten();
    all.map(|one| json!({ "value": one["Value"], "name": one["Name"] }))
        .collect()
}

fn trigger(alarm: &Alarm) -> Value {
    let members = &alarm.members;
    let mut trigger = Map::new();
    let mut add = |name: &str, value: Value| trigger.insert(name.to_owned(), value);
    if let Some(metrics) = members.get("Metrics") {
        let mut metrics = metrics.clone();
        for query in metrics.as_array_mut().into_iter().flatten() {
            if let Some(dimensions) = query.pointer_mut("/MetricStat/Metric/Dimensions") {
                *dimensions = trigger_dimensions(Some(&*dimensions));
            }
        }
        add("Metrics", metrics);
    } else {
        let copied = |name: &str| members.get(name).cloned().unwrap_or_default();
        add("MetricName", copied("MetricName"));
        add("Namespace", copied("Namespace"));
        let (kind, statistic) = match alarm.text("Statistic") {
            Some(name) => ("Statistic", Value::from(name.to_ascii_uppercase())),
            None => ("ExtendedStatistic", copied("ExtendedStatistic")),
        };
        add("StatisticType", kind.into());
        add(kind, statistic);
        add("Unit", copied("Unit"));
        add("Dimensions", trigger_dimensions(members.get("Dimensions")));
    }
    let numbers = [
        "Period",
        "EvaluationPeriods",
        "DatapointsToAlarm",
        "ComparisonOperator",
        "Threshold",
    ];
    for name in numbers {
        if let Some(value) = members.get(name) {
            add(name, value.clone());
        }
    }
    for name in ["TreatMissingData", "EvaluateLowSampleCountPercentile"] {
        add(name, alarm.text(name).unwrap_or_default().into());
    }
    Value::Object(trigger)
}

/// Returns the subject and the message that an alarm action publishes to an SNS topic.
pub(crate) fn notification(cx: &Context, change: &AlarmStateChange) -> (String, Value) {
    let (name, alarm) = (&change.name, &change.alarm);
    let (region, new) = (region(cx), &alarm.state);
    let mut message = json!({
        "AlarmName": name,
        "AlarmDescription": alarm.text("AlarmDescription"),
        "AWSAccountId": cx.account().as_str(),
        "AlarmConfigurationUpdatedTimestamp": exact(alarm.updated_ms),
        "NewStateValue": new.value,
        "NewStateReason": new.reason,
        "StateChangeTime": exact(new.updated_ms),
        "Region": region,
        "AlarmArn": arn(cx, name),
        "OldStateValue": change.old.value,
        "OKActions": alarm.actions("OK"),
        "AlarmActions": alarm.actions("ALARM"),
        "InsufficientDataActions": alarm.actions("INSUFFICIENT_DATA"),
    });
    match alarm.text("AlarmRule") {
        Some(rule) => message["AlarmRule"] = rule.into(),
        None => message["Trigger"] = trigger(alarm),
    }
    // "Subjects must be [...] less than 100 characters long."
    let subject = format!("{}: \"{name}\" in {region}", new.value);
    (subject.chars().take(99).collect(), message)
}
