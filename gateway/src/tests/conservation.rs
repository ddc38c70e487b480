//! Conservation of messages: whatever a source accepts is delivered, filtered, dead-lettered or
//! dropped with a reason, once nothing is pending. Each source runs on the in-memory platform with
//! fake targets, with extreme payloads, and with each platform call failing in turn.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::executor::block_on;
use hearth_kit::consumer::ConsumerMetrics;
use hearth_kit::testing::fake_service;
use hearth_kit::{Context, Error, InMemoryPlatform, Service};
use hearth_s3events::TrackedRequest;
use http::{Method, Request, Response, StatusCode};
use parking_lot::Mutex;
use serde_json::{Map, Value, json};

const QUEUE: &str = "arn:aws:sqs:us-east-1:123456789012:q";
const DEAD_LETTERS: &str = "arn:aws:sqs:us-east-1:123456789012:dlq";
const FUNCTION: &str = "arn:aws:lambda:us-east-1:123456789012:function:f";
const TOPIC: &str = "arn:aws:sns:us-east-1:123456789012:t";
const BUS: &str = "arn:aws:events:us-east-1:123456789012:event-bus/default";
const KINESIS: &str = "arn:aws:kinesis:us-east-1:123456789012:stream/k";
const FIREHOSE: &str = "arn:aws:firehose:us-east-1:123456789012:deliverystream/s";
const LOG_GROUP: &str = "arn:aws:logs:us-east-1:123456789012:log-group:g";
const API: &str = "arn:aws:execute-api:us-east-1:123456789012:api/stage/POST/path";
const API_DESTINATION: &str = "arn:aws:events:us-east-1:123456789012:api-destination/d/1";
const BUCKET: &str = "arn:aws:s3:::b";
const ROLE: &str = "arn:aws:iam::123456789012:role/r";
const SMALL: &str = r#"{"id":7}"#;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Source {
    Topic,
    Rule,
    Schedule,
    Bucket,
    DeliveryStream,
    Alarm,
}

/// The outcome that a scenario's configuration gives each message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ExpectedOutcome {
    Delivered,
    Filtered,
    DeadLettered,
    Dropped,
}

/// The fake targets of a scenario.
struct Targets {
    expected: ExpectedOutcome,
    /// The number of messages that the target and the dead-letter queue have.
    received: Mutex<[u64; 2]>,
}

impl Targets {
    fn record(&self, is_dead_letter: bool) {
        self.received.lock()[usize::from(is_dead_letter)] += 1;
    }

    fn respond(&self, input: &Value) -> Result<Value, Error> {
        if input["InvocationType"] == "RequestResponse" {
            return Ok(self.transform(input["Payload"].as_str().unwrap()));
        }
        let is_dead_letter = input["QueueUrl"]
            .as_str()
            .is_some_and(|url| url.ends_with("/dlq"));
        let rejects = matches!(
            self.expected,
            ExpectedOutcome::DeadLettered | ExpectedOutcome::Dropped
        );
        if rejects && !is_dead_letter {
            return Err(Error::access_denied("The target rejects the message."));
        }
        self.record(is_dead_letter);
        Ok(json!({"MessageId": "m", "FailedEntryCount": 0}))
    }

    /// Responds as the function of a delivery stream.
    fn transform(&self, event: &str) -> Value {
        assert!(event.len() <= 6 << 20, "Lambda rejects this request");
        let result = match self.expected {
            ExpectedOutcome::Delivered => "Ok",
            ExpectedOutcome::Filtered => "Dropped",
            ExpectedOutcome::DeadLettered | ExpectedOutcome::Dropped => "ProcessingFailed",
        };
        let mut event: Value = serde_json::from_str(event).unwrap();
        for record in event["records"].as_array_mut().unwrap() {
            record["result"] = result.into();
        }
        json!({"Payload": event.to_string()})
    }
}

/// Returns a service whose only operation goes to the fake targets.
fn fake(name: &str, operation: &'static str, targets: &'static Targets) -> Service {
    let members = ["QueueUrl", "InvocationType", "Payload"];
    fake_service(name, operation, &members, move |input| {
        targets.respond(&input)
    })
}

/// One source that is connected to one target.
struct Scenario {
    source: Source,
    target: &'static str,
    /// The name under which the source's outcomes are counted.
    consumer: &'static str,
    targets: &'static Targets,
    memory: Arc<InMemoryPlatform>,
    cx: Context,
}

impl Scenario {
    fn new(source: Source, target: &'static str, expected: ExpectedOutcome) -> Self {
        let received = Mutex::default();
        let targets: &'static Targets = Box::leak(Box::new(Targets { expected, received }));
        let (service, consumer) = match source {
            Source::Topic => (hearth_sns::service(), "sns"),
            Source::Rule => (hearth_events::service(), "eventbridge"),
            Source::Schedule => (hearth_scheduler::service(), "scheduler"),
            Source::Bucket => (hearth_s3events::service(), "s3events"),
            Source::DeliveryStream => (hearth_firehose::service(), "firehose/records"),
            Source::Alarm => (hearth_cloudwatch::service(), "cloudwatch"),
        };
        // The first service with a client name gets the calls, so the source hides its own fake.
        let mut services = vec![
            service,
            fake("sqs", "SendMessage", targets),
            fake("lambda", "Invoke", targets),
            fake("sns", "Publish", targets),
            fake("kinesis", "PutRecord", targets),
            fake("firehose", "PutRecord", targets),
            fake("logs", "PutLogEvents", targets),
            hearth_secretsmanager::service(),
        ];
        // The client name of the real bus is not `events`, so it would not hide the fake.
        if source == Source::Alarm {
            // An alarm announces each change on the bus, which is not the scenario's target.
            let accept = |_: Value| Ok(json!({"FailedEntryCount": 0}));
            services.push(fake_service("events", "PutEvents", &[], accept));
        } else if source != Source::Rule {
            services.push(fake("events", "PutEvents", targets));
        }
        let memory = InMemoryPlatform::serving(1_700_000_000_000, services, move |_, request| {
            if request.method() == Method::PUT {
                // An object has either delivered records, or a line for each failed record.
                let text = String::from_utf8_lossy(request.body());
                match text.matches("errorCode").count() {
                    0 => targets.record(false),
                    failed => (0..failed).for_each(|_| targets.record(true)),
                }
            }
            if request.uri().query() == Some("location") {
                return Response::new(Bytes::from_static(b"<LocationConstraint/>"));
            }
            let mut response = Response::default();
            if request.method() == Method::POST && targets.respond(&Value::Null).is_err() {
                *response.status_mut() = StatusCode::FORBIDDEN;
            }
            response
        });
        let mut cx = memory.context(&"123456789012".parse().unwrap());
        cx.request.origin = "http://hearth:9000".to_owned();
        let scenario = Self {
            source,
            target,
            consumer,
            targets,
            memory,
            cx,
        };
        match source {
            Source::Topic => scenario.subscribe(),
            Source::Rule => scenario.create_rule(),
            Source::Schedule => {}
            Source::Bucket => scenario.configure_bucket(),
            Source::DeliveryStream => scenario.create_stream(),
            Source::Alarm => {
                // Each evaluation returns this alarm to the state `OK`.
                let input =
                    json!({"AlarmName": "a", "AlarmRule": "FALSE", "AlarmActions": [target]});
                scenario.ok("cloudwatch", "PutCompositeAlarm", input);
            }
        }
        scenario
    }

    fn ok(&self, service: &str, operation: &str, input: Value) -> Map<String, Value> {
        block_on(self.cx.call(service, operation, input)).unwrap()
    }

    /// Returns the pattern that matches all payloads, or none if they are to be filtered.
    fn pattern(&self) -> Value {
        let is_filtered = self.targets.expected == ExpectedOutcome::Filtered;
        json!({"id": [7 + u8::from(is_filtered)]})
    }

    /// Adds the target's ARN and its dead-letter queue to the target of a rule or a schedule.
    fn with_target(&self, mut target: Value) -> Value {
        target["Arn"] = self.target.into();
        target["RoleArn"] = ROLE.into();
        if self.targets.expected == ExpectedOutcome::DeadLettered {
            target["DeadLetterConfig"] = json!({"Arn": DEAD_LETTERS});
        }
        target
    }

    fn subscribe(&self) {
        self.ok("sns", "CreateTopic", json!({"Name": "t"}));
        let mut attributes =
            json!({"FilterPolicyScope": "MessageBody", "FilterPolicy": self.pattern().to_string()});
        if self.target == FIREHOSE {
            attributes["SubscriptionRoleArn"] = ROLE.into();
        }
        if self.targets.expected == ExpectedOutcome::DeadLettered {
            let policy = json!({"deadLetterTargetArn": DEAD_LETTERS});
            attributes["RedrivePolicy"] = policy.to_string().into();
        }
        let protocol = self.target.split(':').nth(2).unwrap();
        let input = json!({"TopicArn": TOPIC, "Protocol": protocol, "Endpoint": self.target, "Attributes": attributes});
        self.ok("sns", "Subscribe", input);
    }

    fn create_rule(&self) {
        if self.target == API_DESTINATION {
            let key = json!({"ApiKeyAuthParameters": {"ApiKeyName": "k", "ApiKeyValue": "v"}});
            let input = json!({"Name": "c", "AuthorizationType": "API_KEY", "AuthParameters": key});
            let connection = self.ok("events", "CreateConnection", input);
            let input = json!({"Name": "d", "ConnectionArn": connection["ConnectionArn"],
                "HttpMethod": "POST", "InvocationEndpoint": "https://example.com/"});
            self.ok("events", "CreateApiDestination", input);
        }
        let pattern = json!({"detail": self.pattern()}).to_string();
        self.ok(
            "events",
            "PutRule",
            json!({"Name": "r", "EventPattern": pattern}),
        );
        let target = self.with_target(json!({"Id": "t"}));
        self.ok(
            "events",
            "PutTargets",
            json!({"Rule": "r", "Targets": [target]}),
        );
    }

    fn configure_bucket(&self) {
        let (arn, event) = (self.target, "<Event>s3:ObjectCreated:*</Event>");
        let entry = |kind: &str| {
            format!("<{kind}Configuration><{kind}>{arn}</{kind}>{event}</{kind}Configuration>")
        };
        let entry = match arn {
            QUEUE => entry("Queue"),
            TOPIC => entry("Topic"),
            FUNCTION => entry("CloudFunction"),
            _ => "<EventBridgeConfiguration/>".to_owned(),
        };
        let body = format!("<NotificationConfiguration>{entry}</NotificationConfiguration>");
        let request =
            Request::put("/b?notification").header("x-amz-skip-destination-validation", "true");
        let (head, ()) = request.body(()).unwrap().into_parts();
        let response = block_on(hearth_s3events::configure(
            &self.cx,
            &head,
            "b",
            body.as_bytes(),
        ));
        assert_eq!(response.status(), 200, "{response:?}");
    }

    fn create_stream(&self) {
        let parameter = json!({"ParameterName": "LambdaArn", "ParameterValue": FUNCTION});
        let input = json!({"DeliveryStreamName": "s", "ExtendedS3DestinationConfiguration": {
            "RoleARN": ROLE,
            "BucketARN": self.target,
            "BufferingHints": {"SizeInMBs": 1, "IntervalInSeconds": 60},
            "ProcessingConfiguration": {"Enabled": true, "Processors": [{"Type": "Lambda", "Parameters": [parameter]}]},
        }});
        self.ok("firehose", "CreateDeliveryStream", input);
    }

    /// Sends one message. Returns whether the source accepted it.
    fn send(&self, payload: &str) -> bool {
        let (service, operation, input) = match self.source {
            Source::Bucket => return self.put_object(),
            Source::Topic => (
                "sns",
                "Publish",
                json!({"TopicArn": TOPIC, "Message": payload}),
            ),
            Source::Rule => {
                let entry = json!({"Source": "s", "DetailType": "d", "Detail": payload});
                ("events", "PutEvents", json!({"Entries": [entry]}))
            }
            Source::Schedule => {
                let mut target = self.with_target(json!({"Input": payload}));
                match self.target {
                    BUS => {
                        target["EventBridgeParameters"] = json!({"Source": "s", "DetailType": "d"})
                    }
                    KINESIS => target["KinesisParameters"] = json!({"PartitionKey": "k"}),
                    _ => {}
                }
                // The first call of such a schedule is immediate.
                let input = json!({"Name": self.cx.uuid(), "ScheduleExpression": "rate(30 days)",
                    "FlexibleTimeWindow": {"Mode": "OFF"}, "Target": target});
                ("scheduler", "CreateSchedule", input)
            }
            Source::DeliveryStream => {
                let input = json!({"DeliveryStreamName": "s", "Record": {"Data": STANDARD.encode(payload)}});
                ("firehose", "PutRecord", input)
            }
            Source::Alarm => {
                let input =
                    json!({"AlarmName": "a", "StateValue": "ALARM", "StateReason": payload});
                ("cloudwatch", "SetAlarmState", input)
            }
        };
        let output = block_on(self.cx.call(service, operation, input));
        output.is_ok_and(|output| output.get("FailedEntryCount").and_then(Value::as_u64) != Some(1))
    }

    fn put_object(&self) -> bool {
        let request = Request::put("/b/k").header("content-length", "1");
        let (head, ()) = request.body(()).unwrap().into_parts();
        let Ok(tracked) = block_on(TrackedRequest::from_request(&self.cx, &head, "b", "k")) else {
            return false;
        };
        let response = Response::builder().header("etag", "\"tag\"");
        let response = response.body(Bytes::new()).unwrap();
        block_on(tracked.unwrap().after(&self.cx, response)).is_ok()
    }

    /// Runs the consumers for longer than all leases and retries of one message take.
    fn drain(&self) {
        for _ in 0..10 {
            block_on(self.memory.run_deliveries(self.cx.account()));
            self.memory.advance(70_000);
        }
    }

    fn reported(&self, outcome: &'static str) -> u64 {
        self.cx
            .part::<ConsumerMetrics>()
            .count(self.consumer, outcome)
    }

    /// Returns the number of messages so far, in the order of [`ExpectedOutcome`]. Deliveries and dead
    /// letters are counted where they arrive.
    fn totals(&self) -> [u64; 4] {
        let [delivered, dead_letters] = *self.targets.received.lock();
        assert_eq!(self.reported("dead_lettered"), dead_letters);
        [
            delivered,
            self.reported("filtered"),
            dead_letters,
            self.reported("dropped"),
        ]
    }

    /// Sends a message, and checks that it has the expected outcome and no other. A failing call may
    /// cause a duplicate. Returns whether the source accepted the message.
    fn check(&self, payload: &str, failing_call: Option<u64>) -> bool {
        let before = self.totals();
        if let Some(call) = failing_call {
            self.memory.fail_call(call);
        }
        let is_accepted = self.send(payload);
        self.drain();
        let (after, expected) = (self.totals(), self.targets.expected);
        for (index, (before, after)) in before.iter().zip(after).enumerate() {
            let owed = u64::from(is_accepted);
            let is_expected = index == expected as usize;
            let is_dropped = index == ExpectedOutcome::Dropped as usize;
            let allowed = match failing_call {
                None if is_expected => owed..=owed,
                Some(_) if is_expected => owed..=2,
                // An alarm drops the notifications of a change that it failed to store.
                Some(_) if self.source == Source::Alarm && is_dropped => 0..=2,
                _ => 0..=0,
            };
            let count = after - before;
            assert!(
                allowed.contains(&count),
                "{:?} to {}, {expected:?}, {} bytes, failing call {failing_call:?}: outcome {index} has {count}",
                self.source,
                self.target,
                payload.len(),
            );
        }
        is_accepted
    }
}

/// Returns a payload of at most `bytes` with a list of as many copies of an item as fit.
fn list(item: &str, bytes: usize) -> String {
    let items = vec![item; (bytes - 14) / (item.len() + 1)];
    format!(r#"{{"id":7,"a":[{}]}}"#, items.join(","))
}

/// Checks a source with each target. `max_bytes` is the size of its largest payload.
fn check_source(
    source: Source,
    targets: &[&'static str],
    outcomes: &[ExpectedOutcome],
    max_bytes: usize,
) {
    let largest = format!(r#"{{"id":7,"a":"{}"}}"#, "a".repeat(max_bytes - 15));
    let nested = format!("{}0{}", r#"{"":"#.repeat(100), "}".repeat(100));
    let densest = list(&nested, max_bytes.min(256 << 10));
    let deepest = format!(r#"{{"id":7,"a":{}{}}}"#, "[".repeat(126), "]".repeat(126));
    for &target in targets {
        for &expected in outcomes {
            let scenario = Scenario::new(source, target, expected);
            // The first message may need more calls than later ones, such as those for a key.
            assert!(scenario.check(SMALL, None), "{source:?} to {target}");
            if expected == ExpectedOutcome::Delivered {
                assert!(scenario.check(&largest, None));
                assert!(scenario.check(&list("0", max_bytes.min(256 << 10)), None));
                for payload in [&densest, &deepest] {
                    // A bus rejects what its rules could not read.
                    assert_eq!(scenario.check(payload, None), source != Source::Rule);
                }
            }
            let before = scenario.memory.calls();
            assert!(scenario.check(SMALL, None));
            for call in 0..scenario.memory.calls() - before {
                scenario.check(SMALL, Some(call));
            }
        }
    }
}

const ALL: [ExpectedOutcome; 4] = [
    ExpectedOutcome::Delivered,
    ExpectedOutcome::DeadLettered,
    ExpectedOutcome::Dropped,
    ExpectedOutcome::Filtered,
];

#[test]
fn a_topic_loses_no_message() {
    check_source(Source::Topic, &[QUEUE, FUNCTION, FIREHOSE], &ALL, 256 << 10);
}

#[test]
fn a_rule_loses_no_event() {
    let targets = [
        QUEUE,
        FUNCTION,
        TOPIC,
        KINESIS,
        FIREHOSE,
        LOG_GROUP,
        API,
        API_DESTINATION,
    ];
    // The source and the detail type count towards the size of an entry.
    check_source(Source::Rule, &targets, &ALL, (1 << 20) - 2);
}

#[test]
fn a_schedule_loses_no_call() {
    let targets = [QUEUE, FUNCTION, TOPIC, BUS, KINESIS, FIREHOSE];
    check_source(Source::Schedule, &targets, &ALL[..3], 256 << 10);
}

#[test]
fn an_alarm_loses_no_action() {
    let outcomes = [ExpectedOutcome::Delivered, ExpectedOutcome::Dropped];
    check_source(Source::Alarm, &[TOPIC, FUNCTION], &outcomes, 1_023);
}

#[test]
fn a_bucket_loses_no_event() {
    let outcomes = [ExpectedOutcome::Delivered, ExpectedOutcome::Dropped];
    // An event does not contain its object, so the size does not matter.
    check_source(
        Source::Bucket,
        &[QUEUE, FUNCTION, TOPIC, BUS],
        &outcomes,
        1_024,
    );
}

#[test]
fn a_delivery_stream_loses_no_record() {
    let outcomes = [
        ExpectedOutcome::Delivered,
        ExpectedOutcome::Filtered,
        ExpectedOutcome::DeadLettered,
    ];
    check_source(Source::DeliveryStream, &[BUCKET], &outcomes, 1_000 << 10);
}

#[test]
fn a_delivery_stream_transforms_many_small_records() {
    let scenario = Scenario::new(Source::DeliveryStream, BUCKET, ExpectedOutcome::Delivered);
    let records = vec![json!({"Data": STANDARD.encode("a")}); 500];
    for _ in 0..50 {
        let input = json!({"DeliveryStreamName": "s", "Records": records});
        scenario.ok("firehose", "PutRecordBatch", input);
    }
    scenario.drain();
    assert_eq!(scenario.totals(), [1, 0, 0, 0], "one object and no errors");
    assert_eq!(scenario.reported("delivered"), 25_000);
}
