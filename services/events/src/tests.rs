//! Tests of the operations on an in-memory platform, with fake target services that record what
//! they receive.

use std::sync::Arc;

use bytes::Bytes;
use hearth_kit::testing::{TestClient, fake_service, merged};
use hearth_kit::{Error, InMemoryPlatform, Service, run};
use http::{Request, Response};
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::model::codes;

const NOW_MS: u64 = 1_700_000_000_000;
const ACCOUNT: &str = "123456789012";
const FUNCTION: &str = "arn:aws:lambda:us-east-1:123456789012:function:f";
const QUEUE: &str = "arn:aws:sqs:us-east-1:123456789012:q";
const ARN: &str = "arn:aws:events:us-east-1:123456789012";

/// The inputs that a fake service received.
type RecordedInputs = Arc<Mutex<Vec<Value>>>;

/// Creates a fake service that records its inputs. Inputs with `gone` are for a resource that does
/// not exist, and those with `busy` fail with a transient error.
fn fake(name: &str, operation: &'static str, seen: &RecordedInputs) -> Service {
    let members = [
        "QueueUrl",
        "MessageBody",
        "MessageAttributes",
        "MessageGroupId",
        "FunctionName",
        "InvocationType",
        "Payload",
    ];
    let seen = Arc::clone(seen);
    fake_service(name, operation, &members, move |input| {
        let text = input.to_string();
        if text.contains("gone") && !text.contains("RULE_ARN") {
            return Err(Error::new(codes::RESOURCE_NOT_FOUND, "It is gone."));
        }
        if text.contains("busy") && !text.contains("RULE_ARN") {
            return Err(Error::service_unavailable("It is busy."));
        }
        seen.lock().push(input);
        Ok(json!({"MessageId": "m"}))
    })
}

#[derive(derive_more::Deref)]
struct TestEnv {
    #[deref]
    client: TestClient,
    queue: RecordedInputs,
    function: RecordedInputs,
    web: Arc<Mutex<Vec<Request<Bytes>>>>,
}

impl TestEnv {
    fn new() -> Self {
        let (queue, function) = (RecordedInputs::default(), RecordedInputs::default());
        let web: Arc<Mutex<Vec<Request<Bytes>>>> = Arc::default();
        let services = vec![
            crate::service(),
            fake("sqs", "SendMessage", &queue),
            fake("lambda", "Invoke", &function),
            hearth_secretsmanager::service(),
        ];
        let requests = Arc::clone(&web);
        let memory = InMemoryPlatform::serving(NOW_MS, services, move |_, request| {
            requests.lock().push(request);
            Response::new(Bytes::from_static(br#"{"access_token": "t0ken"}"#))
        });
        Self {
            client: TestClient::new(crate::service(), memory),
            queue,
            function,
            web,
        }
    }

    /// Creates a rule on a bus with one target.
    fn rule(&self, bus: &str, name: &str, pattern: &Value, target: Value) {
        let rule = json!({"Name": name, "EventBusName": bus, "EventPattern": pattern.to_string()});
        self.ok("PutRule", rule);
        let one = json!({"Id": "1"});
        let one = merged(&one, target);
        let targets = json!({"Rule": name, "EventBusName": bus, "Targets": [one]});
        assert_eq!(self.ok("PutTargets", targets)["FailedEntryCount"], 0);
    }

    fn put(&self, bus: &str, detail: &Value) -> Value {
        let entry = json!({
            "Source": "shop", "DetailType": "order", "Detail": detail.to_string(),
            "EventBusName": bus,
        });
        self.ok("PutEvents", json!({"Entries": [entry]}))
    }

    fn deliver(&self) {
        run(self.memory.run_deliveries(self.cx.account()));
    }
}

fn taken(seen: &RecordedInputs) -> Vec<Value> {
    std::mem::take(&mut *seen.lock())
}

#[test]
fn an_event_comes_to_the_targets_of_the_rules_that_it_matches() {
    let world = TestEnv::new();
    world.ok("CreateEventBus", json!({"Name": "own"}));
    let large = json!({"source": ["shop"], "detail": {"price": [{"numeric": [">", 10]}]}});
    world.rule(
        "own",
        "large",
        &large,
        json!({"Arn": FUNCTION, "InputPath": "$.detail"}),
    );
    world.rule(
        "own",
        "all",
        &json!({"source": ["shop"]}),
        json!({"Arn": QUEUE}),
    );
    let put = world.put("own", &json!({"price": 11}));
    assert_eq!(put["FailedEntryCount"], 0);
    world.put("own", &json!({"price": 9}));
    world.put("default", &json!({"price": 12}));
    world.put("absent", &json!({"price": 12}));
    let invoked = taken(&world.function);
    assert_eq!(invoked.len(), 1);
    assert_eq!(invoked[0]["Payload"], r#"{"price":11}"#);
    assert_eq!(invoked[0]["InvocationType"], "Event");
    let sent = taken(&world.queue);
    assert_eq!(sent.len(), 2);
    let event: Value = serde_json::from_str(sent[0]["MessageBody"].as_str().unwrap()).unwrap();
    let expected = json!({
        "version": "0", "id": put["Entries"][0]["EventId"], "detail-type": "order", "source": "shop",
        "account": ACCOUNT, "time": "2023-11-14T22:13:20Z", "region": "us-east-1", "resources": [],
        "detail": {"price": 11},
    });
    assert_eq!(event, expected);
    world.ok("DisableRule", json!({"Name": "all", "EventBusName": "own"}));
    world.put("own", &json!({"price": 9}));
    assert_eq!(taken(&world.queue), Vec::<Value>::new());
}

#[test]
fn entries_fail_one_by_one() {
    let world = TestEnv::new();
    let entries = json!({"Entries": [
        {"DetailType": "t", "Detail": "{}"},
        {"Source": "s", "DetailType": "t", "Detail": "[]"},
        {"Source": "aws.s3", "DetailType": "t", "Detail": "{}"},
        {"Source": "s", "DetailType": "t", "Detail": "{}"},
    ]});
    let response = world.ok("PutEvents", entries);
    assert_eq!(response["FailedEntryCount"], 3);
    let codes = response["Entries"].as_array().unwrap().iter();
    let codes: Vec<_> = codes.map(|one| one["ErrorCode"].as_str()).collect();
    let expected = [
        Some("InvalidArgument"),
        Some("MalformedDetail"),
        Some("NotAuthorizedForSourceException"),
        None,
    ];
    assert_eq!(codes, expected);
}

#[test]
fn an_event_that_cannot_be_delivered_ends_in_the_dead_letter_queue() {
    let world = TestEnv::new();
    let target = |name: &str| {
        json!({
            "Arn": FUNCTION.replace(":f", &format!(":{name}")),
            "DeadLetterConfig": {"Arn": QUEUE}, "RetryPolicy": {"MaximumRetryAttempts": 2},
        })
    };
    world.rule(
        "default",
        "a",
        &json!({"detail": {"to": ["a"]}}),
        target("gone"),
    );
    world.rule(
        "default",
        "b",
        &json!({"detail": {"to": ["b"]}}),
        target("busy"),
    );
    let attribute = |letter: &Value, name: &str| {
        letter["MessageAttributes"][name]["StringValue"]
            .as_str()
            .map(str::to_owned)
    };
    world.put("default", &json!({"to": "a"}));
    let letters = taken(&world.queue);
    assert_eq!(
        attribute(&letters[0], "ERROR_CODE").as_deref(),
        Some("NO_RESOURCE")
    );
    assert_eq!(
        attribute(&letters[0], "RULE_ARN"),
        Some(format!("{ARN}:rule/a"))
    );
    assert_eq!(attribute(&letters[0], "RETRY_ATTEMPTS"), None);
    world.put("default", &json!({"to": "b"}));
    for letters in [0, 0, 1] {
        assert_eq!(world.queue.lock().len(), letters);
        world.memory.advance(60_000);
        world.deliver();
    }
    let letter = taken(&world.queue).remove(0);
    assert_eq!(attribute(&letter, "RETRY_ATTEMPTS").as_deref(), Some("2"));
    let condition = attribute(&letter, "EXHAUSTED_RETRY_CONDITION");
    assert_eq!(condition.as_deref(), Some("MaximumRetryAttempts"));
}

#[test]
fn an_event_whose_input_transformer_fails_goes_to_the_dead_letter_queue() {
    let world = TestEnv::new();
    let transformer = json!({"InputPathsMap": {"n": "$.detail.n"}, "InputTemplate": "[<n><n>]"});
    let mut target = json!({"Arn": FUNCTION, "DeadLetterConfig": {"Arn": QUEUE}});
    target["InputTransformer"] = transformer;
    world.rule("default", "a", &json!({"source": ["shop"]}), target);
    world.put("default", &json!({"n": 1}));
    assert_eq!(taken(&world.function).len(), 1);
    assert!(taken(&world.queue).is_empty());
    world.put("default", &json!({"n": true}));
    assert!(taken(&world.function).is_empty());
    let letter = taken(&world.queue).remove(0);
    let code = &letter["MessageAttributes"]["ERROR_CODE"]["StringValue"];
    assert_eq!(code, "INVALID_JSON");
    let event: Value = serde_json::from_str(letter["MessageBody"].as_str().unwrap()).unwrap();
    assert_eq!(event["detail"], json!({"n": true}));
}

#[test]
fn an_unreadable_bus_policy_is_an_error_and_not_an_empty_policy() {
    assert!(crate::buses::statements(None).unwrap().is_empty());
    assert!(crate::buses::statements(Some("{")).is_err());
    let one = crate::buses::statements(Some(r#"{"Statement": {"Sid": "a"}}"#));
    assert_eq!(one.unwrap(), [json!({"Sid": "a"})]);
}

#[test]
fn a_rule_fires_by_the_clock_and_each_time_once() {
    let world = TestEnv::new();
    let rule = json!({"Name": "tick", "ScheduleExpression": "rate(5 minutes)"});
    world.ok("PutRule", rule);
    let targets = json!({"Rule": "tick", "Targets": [{"Id": "1", "Arn": FUNCTION}]});
    world.ok("PutTargets", targets);
    let count = || world.function.lock().len();
    for (minutes, expected) in [(4, 0), (1, 1), (4, 1), (1, 2), (15, 5)] {
        world.memory.advance(minutes * 60_000);
        // Rebuild the timers twice, as two gateways would. That must not duplicate ticks.
        run(world.service.rebuild_timers(&world.cx)).unwrap();
        run(world.service.rebuild_timers(&world.cx)).unwrap();
        world.deliver();
        assert_eq!(count(), expected, "after {minutes} minutes more");
    }
    world.memory.lose_messages();
    run(world.service.rebuild_timers(&world.cx)).unwrap();
    world.memory.advance(5 * 60_000);
    world.deliver();
    assert_eq!(count(), 6, "a lost tick is rebuilt");
    let payload = taken(&world.function)[0]["Payload"].clone();
    let event: Value = serde_json::from_str(payload.as_str().unwrap()).unwrap();
    assert_eq!(event["detail-type"], "Scheduled Event");
    assert_eq!(event["resources"], json!([format!("{ARN}:rule/tick")]));
    // A tick that is several days away is redelivered by the message log once a day.
    let rule = json!({"Name": "tick", "ScheduleExpression": "rate(3 days)"});
    world.ok("PutRule", rule);
    for expected in [0, 0, 1] {
        world.memory.advance(24 * 60 * 60_000);
        world.deliver();
        assert_eq!(taken(&world.function).len(), expected);
    }
    world.ok("DisableRule", json!({"Name": "tick"}));
    world.memory.advance(600_000);
    world.deliver();
    assert_eq!(count(), 0);
}

#[test]
fn an_event_goes_from_bus_to_bus_through_the_log() {
    let world = TestEnv::new();
    world.ok("CreateEventBus", json!({"Name": "own"}));
    let all = json!({"source": ["shop"]});
    let (bus, role) = (
        format!("{ARN}:event-bus/own"),
        "arn:aws:iam::123456789012:role/r",
    );
    world.rule("default", "on", &all, json!({"Arn": bus, "RoleArn": role}));
    world.rule("own", "all", &all, json!({"Arn": QUEUE}));
    world.put("default", &json!({}));
    assert_eq!(taken(&world.queue).len(), 0);
    world.deliver();
    assert_eq!(taken(&world.queue).len(), 1);
}

#[test]
fn an_archive_brings_its_events_back() {
    let world = TestEnv::new();
    world.ok("CreateEventBus", json!({"Name": "own"}));
    let source = format!("{ARN}:event-bus/own");
    world.ok(
        "CreateArchive",
        json!({"ArchiveName": "a", "EventSourceArn": source, "EventPattern": r#"{"detail":{"keep":[true]}}"#}),
    );
    for keep in [true, false, true] {
        world.put("own", &json!({"keep": keep}));
    }
    world.rule(
        "own",
        "later",
        &json!({"source": ["shop"]}),
        json!({"Arn": QUEUE}),
    );
    assert_eq!(
        world.ok("DescribeArchive", json!({"ArchiveName": "a"}))["EventCount"],
        2
    );
    for name in ["one", "two"] {
        let replay = json!({
            "ReplayName": name, "EventSourceArn": format!("{ARN}:archive/a"),
            "EventStartTime": NOW_MS / 1_000 - 60, "EventEndTime": NOW_MS / 1_000 + 60,
            "Destination": {"Arn": source},
        });
        assert_eq!(world.ok("StartReplay", replay)["State"], "STARTING");
        world.deliver();
        let replay = world.ok("DescribeReplay", json!({"ReplayName": name}));
        assert_eq!(replay["State"], "COMPLETED");
        let bodies = taken(&world.queue);
        assert_eq!(bodies.len(), 2);
        assert!(bodies[0].to_string().contains("replay-name"));
    }
    let archive = world.ok("DescribeArchive", json!({"ArchiveName": "a"}));
    assert_eq!(archive["EventCount"], 2, "replayed events are not archived");
}

#[test]
fn an_api_destination_gets_the_event_with_the_credentials_of_its_connection() {
    let world = TestEnv::new();
    let connection = json!({
        "Name": "c", "AuthorizationType": "BASIC", "AuthParameters": {
            "BasicAuthParameters": {"Username": "user", "Password": "pass"},
            "InvocationHttpParameters": {"BodyParameters": [
                {"Key": "k", "Value": "v", "IsValueSecret": true},
            ]},
        },
    });
    let connection = world.ok("CreateConnection", connection);
    let shown = world.ok("DescribeConnection", json!({"Name": "c"}));
    let parameters = json!({
        "BasicAuthParameters": {"Username": "user"},
        "InvocationHttpParameters": {"BodyParameters": [{"Key": "k", "IsValueSecret": true}]},
    });
    assert_eq!(shown["AuthParameters"], parameters);
    let destination = json!({
        "Name": "d", "ConnectionArn": connection["ConnectionArn"], "HttpMethod": "PUT",
        "InvocationEndpoint": "https://example.com/orders/*",
    });
    let destination = world.ok("CreateApiDestination", destination);
    assert_eq!(destination["ApiDestinationState"], "ACTIVE");
    let target = json!({
        "Arn": destination["ApiDestinationArn"], "InputPath": "$.detail",
        "RoleArn": "arn:aws:iam::123456789012:role/r",
        "HttpParameters": {
            "PathParameterValues": ["$.detail.id"], "QueryStringParameters": {"q": "a b"},
        },
    });
    world.rule("default", "r", &json!({"source": ["shop"]}), target);
    world.put("default", &json!({"id": "7/8"}));
    world.deliver();
    let request = world.web.lock().remove(0);
    assert_eq!(request.method(), "PUT");
    assert_eq!(request.uri(), "https://example.com/orders/7%2F8?q=a%20b");
    assert_eq!(request.headers()["authorization"], "Basic dXNlcjpwYXNz");
    assert_eq!(request.body(), r#"{"id":"7/8","k":"v"}"#);
}

#[test]
fn rejections_are_in_awss_words() {
    let world = TestEnv::new();
    world.rule(
        "default",
        "r",
        &json!({"source": ["shop"]}),
        json!({"Arn": QUEUE}),
    );
    let missing = codes::RESOURCE_NOT_FOUND;
    let own = format!("{ARN}:event-bus/default");
    for (operation, input, code, text) in [
        (
            "DescribeRule",
            json!({"Name": "x"}),
            missing,
            "Rule x does not exist on EventBus default.",
        ),
        (
            "ListRules",
            json!({"EventBusName": "x"}),
            missing,
            "Event bus x does not exist.",
        ),
        (
            "DeleteArchive",
            json!({"ArchiveName": "x"}),
            missing,
            "Archive x does not exist.",
        ),
        (
            "RemovePermission",
            json!({"StatementId": "x"}),
            missing,
            "Statement with the provided id does not exist.",
        ),
        (
            "DeleteRule",
            json!({"Name": "r"}),
            codes::VALIDATION,
            "Rule can't be deleted since it has targets.",
        ),
        (
            "PutRule",
            json!({"Name": "r", "ScheduleExpression": "rate(1 minutes)"}),
            codes::VALIDATION,
            "Parameter ScheduleExpression is not valid.",
        ),
        (
            "PutRule",
            json!({"Name": "r", "EventPattern": r#"{"a":"b"}"#}),
            codes::INVALID_EVENT_PATTERN,
            "Event pattern is not valid. Reason: \"a\" must be an object or an array",
        ),
        (
            "PutTargets",
            json!({"Rule": "r", "Targets": [{"Id": "1", "Arn": own}]}),
            codes::VALIDATION,
            "Source EventBus and Target EventBus must not be the same.",
        ),
        (
            "PutTargets",
            json!({"Rule": "r", "Targets": [{"Id": "1", "Arn": "arn:aws:kinesis:::stream/s"}]}),
            codes::VALIDATION,
            "RoleArn is required for target arn:aws:kinesis:::stream/s.",
        ),
    ] {
        let rejected = world.call(operation, input).unwrap_err();
        assert_eq!(rejected, (code, text.to_owned()), "{operation}");
    }
}

#[test]
fn rules_write_to_log_groups_of_their_own_account() {
    let world = TestEnv::new();
    let pattern = json!({"source": ["shop"]});
    world.rule("default", "r", &pattern, json!({"Arn": QUEUE}));
    for (account, is_taken) in [("123456789012", true), ("210987654321", false)] {
        let arn = format!("arn:aws:logs:us-east-1:{account}:log-group:g:*");
        let targets = json!({"Rule": "r", "Targets": [{"Id": "2", "Arn": arn}]});
        assert_eq!(world.call("PutTargets", targets).is_ok(), is_taken);
    }
}

#[test]
fn permissions_of_a_bus_are_statements_of_its_policy() {
    let world = TestEnv::new();
    let permission = json!({
        "StatementId": "s", "Action": "events:PutEvents", "Principal": "111111111111",
    });
    world.ok("PutPermission", permission);
    let bus = world.ok("DescribeEventBus", json!({}));
    let policy: Value = serde_json::from_str(bus["Policy"].as_str().unwrap()).unwrap();
    let expected = json!([{
        "Sid": "s", "Effect": "Allow", "Principal": {"AWS": "arn:aws:iam::111111111111:root"},
        "Action": "events:PutEvents", "Resource": format!("{ARN}:event-bus/default"),
    }]);
    assert_eq!(policy["Statement"], expected);
    world.ok("RemovePermission", json!({"StatementId": "s"}));
    let bus = world.ok("DescribeEventBus", json!({}));
    assert_eq!(bus.get("Policy"), None);
}
