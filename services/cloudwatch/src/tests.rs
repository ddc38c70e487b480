//! Tests of metrics and alarms on an in-memory platform, with fake services that record what alarms
//! send them.

use std::sync::Arc;

use hearth_kit::testing::{TestClient, fake_service};
use hearth_kit::{InMemoryPlatform, Service, run};
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::model::codes;

/// The time at which the tests start: 2023-11-14T22:13:20Z.
const NOW_S: u64 = 1_700_000_000;
const TOPIC: &str = "arn:aws:sns:us-east-1:123456789012:t";
const FUNCTION: &str = "arn:aws:lambda:us-east-1:123456789012:function:f";

/// The inputs that the other services received.
type RecordedInputs = Arc<Mutex<Vec<Value>>>;

/// Creates a fake service with one operation, which records its inputs.
fn fake(name: &str, operation: &'static str, seen: &RecordedInputs) -> Service {
    let members = [
        "TopicArn",
        "Subject",
        "Message",
        "FunctionName",
        "InvocationType",
        "Payload",
        "Entries",
    ];
    let seen = Arc::clone(seen);
    fake_service(name, operation, &members, move |input| {
        seen.lock().push(input);
        Ok(json!({"FailedEntryCount": 0}))
    })
}

#[derive(derive_more::Deref)]
struct TestEnv {
    #[deref]
    client: TestClient,
    topic: RecordedInputs,
    function: RecordedInputs,
    bus: RecordedInputs,
}

impl TestEnv {
    fn new() -> Self {
        let [topic, function, bus] = [(); 3].map(|()| RecordedInputs::default());
        let services = vec![
            crate::service(),
            fake("sns", "Publish", &topic),
            fake("lambda", "Invoke", &function),
            fake("events", "PutEvents", &bus),
        ];
        let memory = InMemoryPlatform::with_services(NOW_S * 1_000, services);
        Self {
            client: TestClient::new(crate::service(), memory),
            topic,
            function,
            bus,
        }
    }

    /// Adds values to the metric `m` of the namespace `n`.
    fn put(&self, values: &[f64]) {
        let datum = json!({"MetricName": "m", "Unit": "Count", "Values": values});
        let input = json!({"Namespace": "n", "MetricData": [datum]});
        self.ok("PutMetricData", input);
    }

    /// Creates an alarm that fires when the sum of the metric `m` exceeds 5 in one minute.
    fn alarm(&self, name: &str, action: &str) {
        let input = json!({
            "AlarmName": name, "Namespace": "n", "MetricName": "m", "Statistic": "Sum", "Period": 60,
            "EvaluationPeriods": 1, "Threshold": 5.0, "ComparisonOperator": "GreaterThanThreshold",
            "AlarmActions": [action],
        });
        self.ok("PutMetricAlarm", input);
    }

    /// Advances the clock by some minutes.
    fn advance_minutes(&self, minutes: u64) {
        for _ in 0..minutes * 6 {
            self.memory.advance(10_000);
            run(self.memory.run_deliveries(self.cx.account()));
        }
    }

    fn state(&self, name: &str) -> Value {
        let types = ["MetricAlarm", "CompositeAlarm"];
        let response = self.ok(
            "DescribeAlarms",
            json!({"AlarmNames": [name], "AlarmTypes": types}),
        );
        let all = ["MetricAlarms", "CompositeAlarms"].map(|kind| response[kind][0].clone());
        let found = all.into_iter().find(|one| !one.is_null());
        found.unwrap()["StateValue"].clone()
    }
}

fn taken(seen: &RecordedInputs) -> Vec<Value> {
    std::mem::take(&mut *seen.lock())
}

fn read(text: &Value) -> Value {
    serde_json::from_str(text.as_str().unwrap()).unwrap()
}

#[test]
fn clients_read_the_metrics_that_they_sent() {
    let world = TestEnv::new();
    let data = json!([
        {"MetricName": "a", "Unit": "Count", "Values": [1.0, 10.0], "Counts": [2.0, 4.0]},
        {"MetricName": "b", "Value": 3.0, "Dimensions": [{"Name": "d", "Value": "x"}]},
    ]);
    world.ok(
        "PutMetricData",
        json!({"Namespace": "n", "MetricData": data}),
    );
    let (start, end) = (NOW_S - 60, NOW_S + 60);
    let input = json!({"Namespace": "n", "MetricName": "a", "StartTime": start, "EndTime": end,
        "Period": 60, "Statistics": ["SampleCount", "Sum"], "ExtendedStatistics": ["p50"]});
    let found = world.ok("GetMetricStatistics", input);
    let point = &found["Datapoints"][0];
    assert_eq!(
        (&found["Label"], &point["Unit"]),
        (&json!("a"), &json!("Count"))
    );
    assert_eq!(
        (&point["SampleCount"], &point["Sum"], &point["Maximum"]),
        (&json!(6.0), &json!(42.0), &Value::Null)
    );
    assert!(point["ExtendedStatistics"]["p50"].is_number());
    let dimensions = json!([{"Name": "d", "Value": "x"}]);
    let b = json!({"Namespace": "n", "MetricName": "b", "Dimensions": dimensions});
    let a = json!({"Namespace": "n", "MetricName": "a"});
    let queries = json!([
        {"Id": "a", "MetricStat": {"Metric": a, "Period": 60, "Stat": "Sum"}},
        {"Id": "b", "MetricStat": {"Metric": b, "Period": 60, "Stat": "Sum"}, "ReturnData": false},
        {"Id": "c", "Expression": "a / b", "Label": "ratio"},
        {"Id": "d", "Expression": "SUM(SEARCH('{n,d} b', 'Sum', 60))"},
    ]);
    let input = json!({"StartTime": start, "EndTime": end, "MetricDataQueries": queries});
    let found = world.ok("GetMetricData", input);
    let results = found["MetricDataResults"].as_array().unwrap();
    let results = results.iter();
    let results: Vec<_> = results
        .map(|one| (&one["Label"], &one["Values"][0]))
        .collect();
    let (ratio, d) = (json!("ratio"), json!("d"));
    assert_eq!(
        results,
        [
            (&json!("a"), &json!(42.0)),
            (&ratio, &json!(14.0)),
            (&d, &json!(3.0))
        ]
    );
    let listed = world.ok("ListMetrics", json!({"Dimensions": [{"Name": "d"}]}));
    let names = listed["Metrics"].as_array().unwrap().iter();
    let names: Vec<&Value> = names.map(|metric| &metric["MetricName"]).collect();
    assert_eq!(names, ["b"]);
}

#[test]
fn wrong_requests_have_the_errors_of_aws() {
    let world = TestEnv::new();
    let datum = |more: Value| json!({"Namespace": "n", "MetricData": [more]});
    let statistics = |end: u64, period: u64| {
        json!({"Namespace": "n", "MetricName": "m", "StartTime": NOW_S, "EndTime": end,
            "Period": period, "Statistics": ["Sum"]})
    };
    let data = |expression: &str| {
        json!({"StartTime": NOW_S, "EndTime": NOW_S + 60,
            "MetricDataQueries": [{"Id": "a", "Expression": expression}]})
    };
    let state = json!({"AlarmName": "none", "StateValue": "OK", "StateReason": "r"});
    let dashboard = json!({"DashboardName": "d", "DashboardBody": "["});
    for (operation, input, code) in [
        (
            "PutMetricData",
            datum(json!({"MetricName": "m", "Value": 1.0, "Values": [1.0]})),
            codes::INVALID_PARAMETER_COMBINATION,
        ),
        (
            "PutMetricData",
            datum(json!({"MetricName": "m", "Values": [1.0], "Counts": [1.0, 2.0]})),
            codes::INVALID_PARAMETER_VALUE,
        ),
        (
            "PutMetricData",
            datum(json!({"MetricName": "m"})),
            codes::MISSING_REQUIRED_PARAMETER,
        ),
        (
            "GetMetricStatistics",
            statistics(NOW_S, 1),
            codes::INVALID_PARAMETER_VALUE,
        ),
        (
            "GetMetricStatistics",
            statistics(NOW_S + 86_400, 1),
            codes::INVALID_PARAMETER_COMBINATION,
        ),
        ("GetMetricData", data("a +"), codes::VALIDATION),
        ("GetMetricData", data("a"), codes::VALIDATION),
        ("SetAlarmState", state, codes::RESOURCE_NOT_FOUND),
        (
            "PutCompositeAlarm",
            json!({"AlarmName": "c", "AlarmRule": "ALARM(none)"}),
            codes::VALIDATION,
        ),
        (
            "PutDashboard",
            dashboard,
            codes::DASHBOARD_INVALID_INPUT_ERROR,
        ),
        (
            "GetDashboard",
            json!({"DashboardName": "d"}),
            codes::DASHBOARD_NOT_FOUND_ERROR,
        ),
    ] {
        let shown = format!("{operation} {input}");
        let rejected = world.call(operation, input).unwrap_err();
        assert_eq!(rejected.0, code, "{shown}: {}", rejected.1);
    }
}

/// Any gateway may evaluate a stored alarm, so an alarm that would exhaust a gateway's memory must
/// be rejected before it is stored.
#[test]
fn alarms_that_cannot_be_evaluated_are_rejected() {
    let world = TestEnv::new();
    let metric = json!({"Namespace": "n", "MetricName": "m"});
    let query = json!({"Id": "a", "MetricStat": {"Metric": metric, "Period": 60, "Stat": "Sum"}});
    let put = |queries: Value, periods: u64| {
        let input = json!({"AlarmName": "q", "Metrics": queries, "EvaluationPeriods": periods,
            "Threshold": 1.0, "ComparisonOperator": "GreaterThanThreshold"});
        world.call("PutMetricAlarm", input)
    };
    let sum = json!({"Id": "b", "Expression": "a + 1"});
    let broken = json!({"Id": "b", "Expression": "a +"});
    for (queries, periods) in [
        (json!([query]), 2_000_000_000),
        (json!([query, sum]), 1),
        (json!([broken]), 1),
    ] {
        assert_eq!(put(queries, periods).unwrap_err().0, codes::VALIDATION);
    }
    put(json!([query]), 1_440).unwrap();
}

/// Policies are evaluated for the ARN in the request. So an ARN with another region must not
/// resolve to the alarm, otherwise it would bypass a policy that denies tagging the alarm.
#[test]
fn tags_need_the_own_arn_of_a_resource() {
    let world = TestEnv::new();
    world.alarm("a", TOPIC);
    let arn = "arn:aws:cloudwatch:eu-west-9:123456789012:alarm:a";
    let input = json!({"ResourceARN": arn, "Tags": [{"Key": "k", "Value": "v"}]});
    let rejected = world.call("TagResource", input).unwrap_err();
    assert_eq!(rejected.0, codes::INVALID_PARAMETER_VALUE);
}

#[test]
fn an_alarm_tells_its_topic_and_the_bus_once() {
    let world = TestEnv::new();
    world.alarm("a", TOPIC);
    assert_eq!(world.state("a"), "INSUFFICIENT_DATA");
    world.put(&[4.0, 5.0]);
    world.advance_minutes(2);
    assert_eq!(world.state("a"), "ALARM");
    let published = taken(&world.topic);
    assert_eq!(published.len(), 1);
    let published = &published[0];
    assert_eq!(
        published["Subject"],
        "ALARM: \"a\" in US East (N. Virginia)"
    );
    let message = read(&published["Message"]);
    assert_eq!(message["OldStateValue"], "INSUFFICIENT_DATA");
    assert_eq!(message["Trigger"]["MetricName"], "m");
    let reason = message["NewStateReason"].as_str().unwrap();
    assert!(reason.contains("[9.0 ("), "{reason}");
    let events = taken(&world.bus);
    let detail = read(&events[0]["Entries"][0]["Detail"]);
    assert_eq!(
        (detail["state"]["value"].as_str(), events.len()),
        (Some("ALARM"), 1)
    );
    // After ten minutes, the data point is too old to be evaluated.
    world.advance_minutes(10);
    assert_eq!(world.state("a"), "INSUFFICIENT_DATA");
    assert_eq!(taken(&world.topic).len(), 0);
    let input = json!({"AlarmName": "a", "HistoryItemType": "StateUpdate"});
    let history = world.ok("DescribeAlarmHistory", input);
    let items = history["AlarmHistoryItems"].as_array().unwrap().iter();
    let items: Vec<&Value> = items.map(|item| &item["HistorySummary"]).collect();
    let expected = [
        "Alarm updated from ALARM to INSUFFICIENT_DATA",
        "Alarm updated from INSUFFICIENT_DATA to ALARM",
    ];
    assert_eq!(items, expected);
    let metric = json!({"Namespace": "n", "MetricName": "m"});
    let found = world.ok("DescribeAlarmsForMetric", metric);
    assert_eq!(found["MetricAlarms"][0]["AlarmName"], "a");
    world.ok("DeleteAlarms", json!({"AlarmNames": ["a", "none"]}));
    let history = world.ok("DescribeAlarmHistory", json!({}));
    assert_eq!(history["AlarmHistoryItems"], json!([]));
}

#[test]
fn a_composite_alarm_follows_the_alarms_of_its_rule() {
    let world = TestEnv::new();
    world.alarm("a", FUNCTION);
    let input = json!({"AlarmName": "c", "AlarmRule": "ALARM(a)", "AlarmActions": [TOPIC]});
    world.ok("PutCompositeAlarm", input);
    world.ok("DisableAlarmActions", json!({"AlarmNames": ["a"]}));
    let set = |state: &str| {
        let input = json!({"AlarmName": "a", "StateValue": state, "StateReason": "r"});
        world.ok("SetAlarmState", input);
        run(world.memory.run_deliveries(world.cx.account()));
    };
    set("ALARM");
    assert_eq!(world.state("c"), "ALARM");
    assert_eq!(
        (taken(&world.topic).len(), taken(&world.function).len()),
        (1, 0)
    );
    world.ok("EnableAlarmActions", json!({"AlarmNames": ["a"]}));
    set("OK");
    assert_eq!(world.state("c"), "OK");
    set("ALARM");
    let event = read(&taken(&world.function)[0]["Payload"]);
    assert_eq!(event["alarmData"]["previousState"]["value"], "OK");
    let circular = json!({"AlarmName": "c", "AlarmRule": "ALARM(c)"});
    let rejected = world.call("PutCompositeAlarm", circular).unwrap_err();
    assert_eq!(rejected.0, codes::VALIDATION);
}

#[test]
fn dashboards_and_tags_are_stored() {
    let world = TestEnv::new();
    let body = r#"{"widgets": []}"#;
    let input = json!({"DashboardName": "d", "DashboardBody": body});
    world.ok("PutDashboard", input);
    let found = world.ok("GetDashboard", json!({"DashboardName": "d"}));
    assert_eq!(found["DashboardBody"], body);
    let arn = &found["DashboardArn"];
    let tags = json!([{"Key": "k", "Value": "v"}, {"Key": "l", "Value": ""}]);
    world.ok("TagResource", json!({"ResourceARN": arn, "Tags": tags}));
    world.ok(
        "UntagResource",
        json!({"ResourceARN": arn, "TagKeys": ["l"]}),
    );
    let listed = world.ok("ListTagsForResource", json!({"ResourceARN": arn}));
    assert_eq!(listed["Tags"], json!([{"Key": "k", "Value": "v"}]));
    let listed = world.ok("ListDashboards", json!({}));
    assert_eq!(listed["DashboardEntries"][0]["Size"], body.len());
    world.ok("DeleteDashboards", json!({"DashboardNames": ["d"]}));
    let listed = world.ok("ListDashboards", json!({}));
    assert_eq!(listed["DashboardEntries"], json!([]));
}
