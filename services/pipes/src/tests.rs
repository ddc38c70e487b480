//! Tests of the operations and of batch processing, on an in-memory platform.

mod conservation;

use std::sync::Arc;

use bytes::Bytes;
use hearth_kit::testing::{call, fake_service, merged};
use hearth_kit::{AccessQuery, Context, Error, InMemoryPlatform, Permissions, Service, run};
use hearth_lambda::mapping::{Pipe, queue};
use http::Response;
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::model::codes;

const QUEUE: &str = "arn:aws:sqs:us-east-1:123456789012:q";
const STREAM: &str = "arn:aws:kinesis:us-east-1:123456789012:stream/s";
const FUNCTION: &str = "arn:aws:lambda:us-east-1:123456789012:function:f";
const ROLE: &str = "arn:aws:iam::123456789012:role/pipes";

/// The calls to other services.
type RecordedCalls = Arc<Mutex<Vec<Value>>>;

/// The input members that the fake services receive.
const MEMBERS: &[&str] = &[
    "FunctionName",
    "Payload",
    "QueueUrl",
    "Entries",
    "InvocationType",
    "PublishBatchRequestEntries",
    "Records",
    "logEvents",
];

/// Creates a fake service that records its inputs. As a function, it returns its events except
/// those that contain `drop`, and reports those that contain `bad` as failed. As any other service,
/// it reports the entries that contain `bad` as failed.
fn fake(name: &str, operation: &'static str, seen: &RecordedCalls) -> Service {
    let seen = Arc::clone(seen);
    fake_service(name, operation, MEMBERS, move |mut input| {
        let response = match input["Payload"].as_str() {
            Some(payload) => {
                let events: Value = serde_json::from_str(payload).unwrap();
                let has = |event: &&Value, text| event.to_string().contains(text);
                let events = || events.as_array().unwrap().iter();
                let bad = events().filter(|event| has(event, "bad"));
                let bad: Value = bad
                    .map(|one| json!({"itemIdentifier": one["eventID"]}))
                    .collect();
                let rest: Value = events()
                    .filter(|event| !has(event, "drop"))
                    .cloned()
                    .collect();
                let is_enrichment = input["FunctionName"].as_str().unwrap().ends_with("enrich");
                let response = if is_enrichment {
                    rest
                } else {
                    json!({"batchItemFailures": bad})
                };
                input["Payload"] = events().cloned().collect();
                json!({"Payload": response.to_string()})
            }
            None => {
                let entries = input["Entries"].as_array().unwrap().iter();
                let bad = entries.filter(|one| one.to_string().contains("bad"));
                json!({"FailedEntryCount": 0, "Failed": bad.map(|one| json!({"Id": one["Id"]})).collect::<Value>()})
            }
        };
        seen.lock().push(input);
        Ok(response)
    })
}

struct TestEnv {
    service: Service,
    cx: Context,
    seen: RecordedCalls,
}

impl TestEnv {
    fn new() -> Self {
        let seen = RecordedCalls::default();
        let services = vec![
            crate::service(),
            fake("lambda", "Invoke", &seen),
            fake("sqs", "SendMessageBatch", &seen),
            fake("events", "PutEvents", &seen),
        ];
        let memory = InMemoryPlatform::serving(1_700_000_000_000, services, |_, _| {
            Response::new(Bytes::new())
        });
        Self {
            service: crate::service(),
            cx: memory.context(&"123456789012".parse().unwrap()),
            seen,
        }
    }

    fn call(&self, operation: &str, input: Value) -> Result<Value, (String, String)> {
        let response = call(&self.service, &self.cx, operation, input);
        response.map_err(|(code, message)| (code.name.to_owned(), message))
    }

    /// Creates a pipe, and passes a batch through it. Returns the indexes of the records to retry,
    /// and the calls to other services.
    fn pass(&self, pipe: Value, records: Value) -> (Vec<usize>, Vec<Value>) {
        let input = json!({"Name": "p.1", "RoleArn": ROLE, "Source": QUEUE});
        let input = merged(&input, pipe);
        self.call("CreatePipe", input).unwrap();
        let pipe = run(self.cx.get::<Pipe>("p.1")).unwrap().unwrap().value;
        let records: Vec<String> = records
            .as_array()
            .unwrap()
            .iter()
            .map(Value::to_string)
            .collect();
        let (count, batch) = queue::events(&records).remove(0);
        let outcomes = run(crate::pass(&self.cx, &pipe, &batch)).unwrap();
        self.call("DeletePipe", json!({"Name": "p.1"})).unwrap();
        let seen = std::mem::take(&mut *self.seen.lock());
        (outcomes.retried(count).collect(), seen)
    }
}

fn message(id: &str, body: &Value) -> Value {
    json!({"messageId": id, "body": body.to_string(), "attributes": {"SenderId": "me"}})
}

#[test]
fn the_caller_must_be_allowed_to_write_to_the_log_group() {
    let mut world = TestEnv::new();
    world.cx.permissions = Permissions::from_evaluator(|query: &AccessQuery<'_>| {
        if query.action.starts_with("logs:") && !query.resource.ends_with(":own:*") {
            return Err(Error::access_denied("denied"));
        }
        Ok(())
    });
    let call = |operation: &str, group: &str| {
        let arn = format!("arn:aws:logs:us-east-1:123456789012:log-group:{group}");
        let log = json!({"Level": "ERROR", "CloudwatchLogsLogDestination": {"LogGroupArn": arn}});
        let pipe = json!({"Name": "p", "RoleArn": ROLE, "Source": QUEUE, "Target": FUNCTION,
            "LogConfiguration": log});
        world.call(operation, pipe)
    };
    assert_eq!(call("CreatePipe", "other").unwrap_err().1, "denied");
    call("CreatePipe", "own").unwrap();
    assert_eq!(call("UpdatePipe", "other").unwrap_err().1, "denied");
}

#[test]
fn a_batch_is_counted_in_the_metrics() {
    let world = TestEnv::new();
    let records = json!([message("1", &json!("good")), message("2", &json!("bad"))]);
    world.pass(json!({"Target": format!("{QUEUE}2")}), records);
    let points = world.cx.part::<hearth_kit::Counters>().take();
    let sum = |name: &str| -> f64 {
        let named = points
            .values()
            .flatten()
            .filter(|point| point.metric.name == name);
        named.map(|point| point.stats.sum).sum()
    };
    let names = ["EventCount", "ExecutionPartiallyFailed", "ExecutionFailed"];
    assert_eq!(names.map(sum), [2.0, 1.0, 0.0]);
}

#[test]
fn a_pipe_is_made_changed_and_deleted() {
    let world = TestEnv::new();
    let pipe = json!({
        "Name": "p", "RoleArn": ROLE, "Source": STREAM, "Target": FUNCTION, "Tags": {"a": "1"},
        "SourceParameters": {"KinesisStreamParameters": {"StartingPosition": "LATEST", "BatchSize": 5,
            "DeadLetterConfig": {"Arn": QUEUE}}},
    });
    let created = world.call("CreatePipe", pipe.clone()).unwrap();
    assert_eq!(
        (&created["CurrentState"], &created["DesiredState"]),
        (&json!("CREATING"), &json!("RUNNING"))
    );
    let again = world.call("CreatePipe", pipe.clone()).unwrap_err();
    assert_eq!(
        again,
        (
            "ConflictException".to_owned(),
            "Pipe p already exists.".to_owned()
        )
    );
    let found = world.call("DescribePipe", json!({"Name": "p"})).unwrap();
    assert_eq!(found["SourceParameters"], pipe["SourceParameters"]);
    assert_eq!(
        (&found["CurrentState"], &found["Tags"]),
        (&json!("RUNNING"), &json!({"a": "1"}))
    );

    let update = json!({"Name": "p", "RoleArn": ROLE, "DesiredState": "STOPPED",
        "SourceParameters": {"KinesisStreamParameters": {"BatchSize": 7}}});
    world.call("UpdatePipe", update).unwrap();
    let found = world.call("DescribePipe", json!({"Name": "p"})).unwrap();
    let retained =
        json!({"KinesisStreamParameters": {"StartingPosition": "LATEST", "BatchSize": 7}});
    assert_eq!(
        (&found["SourceParameters"], &found["CurrentState"]),
        (&retained, &json!("STOPPED"))
    );
    assert_eq!(found["Target"], FUNCTION);
    let source = run(world.cx.get::<Pipe>("p"))
        .unwrap()
        .unwrap()
        .value
        .source;
    assert!(!source.enabled && source.members.get::<u32>("BatchSize") == Some(7));

    let listed = world
        .call("ListPipes", json!({"CurrentState": "RUNNING"}))
        .unwrap();
    assert_eq!(listed["Pipes"], json!([]));
    world.call("StartPipe", json!({"Name": "p"})).unwrap();
    let listed = world
        .call("ListPipes", json!({"SourcePrefix": "arn:aws:kinesis"}))
        .unwrap();
    assert_eq!(listed["Pipes"][0]["Name"], "p");
    world.call("DeletePipe", json!({"Name": "p"})).unwrap();
    let missing = world
        .call("DescribePipe", json!({"Name": "p"}))
        .unwrap_err();
    assert_eq!(missing.0, codes::NOT_FOUND.name);
}

#[test]
fn impossible_pipes_are_rejected() {
    let world = TestEnv::new();
    for (change, text) in [
        (json!({"Source": STREAM}), "startingPosition"),
        (
            json!({"Source": "arn:aws:s3:us-east-1:123456789012:b"}),
            "Unrecognized event source",
        ),
        (
            json!({"Target": "arn:aws:ecs:us-east-1:123456789012:cluster/c"}),
            "cannot be the target",
        ),
        (json!({"Enrichment": QUEUE}), "cannot enrich"),
        (json!({"Target": STREAM}), "PartitionKey"),
        (
            json!({"SourceParameters": {"FilterCriteria": {"Filters": [{"Pattern": "{\"a\":1}"}]}}}),
            "Invalid filter pattern",
        ),
    ] {
        let pipe = json!({"Name": "p", "RoleArn": ROLE, "Source": QUEUE, "Target": FUNCTION});
        let pipe = merged(&pipe, change);
        let (code, message) = world.call("CreatePipe", pipe).unwrap_err();
        assert_eq!(code, "ValidationException", "{message}");
        assert!(message.contains(text), "{message}");
    }
}

#[test]
fn events_pass_through_an_enrichment_and_templates() {
    let world = TestEnv::new();
    let pipe = json!({
        "Enrichment": format!("{FUNCTION}-enrich"),
        "EnrichmentParameters": {"InputTemplate": r#"{"n": <$.body.n>, "by": "<aws.pipes.pipe-name>"}"#},
        "Target": QUEUE,
        "TargetParameters": {"InputTemplate": "n is <$.n>", "SqsQueueParameters": {"MessageGroupId": "$.by"}},
    });
    let records = json!([
        message("1", &json!({"n": 1})),
        message("2", &json!({"n": "drop"}))
    ]);
    let (response, seen) = world.pass(pipe.clone(), records);
    assert!(response.is_empty());
    let enriched = json!([{"n": 1, "by": "p.1"}, {"n": "drop", "by": "p.1"}]);
    assert_eq!(seen[0]["Payload"], enriched);
    let entry = json!([{"Id": "0", "MessageBody": "n is 1", "MessageGroupId": "p.1"}]);
    assert_eq!(seen[1]["Entries"], entry);
    // An enrichment may return no events.
    let (_, seen) = world.pass(pipe, json!([message("1", &json!({"n": "drop"}))]));
    assert_eq!(seen.len(), 1);
}

#[test]
fn a_template_copies_values_from_any_json_body() {
    let pipe = json!({"Target": QUEUE, "TargetParameters": {"InputTemplate": "n is <$.body.n>"}});
    let value = r#"[123456789012345678901234567890,1e400,"\ud83d"]"#;
    let dense = r#"{"":0},"#.repeat(100_000);
    let deep = "[".repeat(200) + &"]".repeat(200);
    let mut record = message("1", &Value::Null);
    record["body"] = format!(r#"{{"list": [{dense}{deep}], "n": {value}}}"#).into();
    let (retried, seen) = TestEnv::new().pass(pipe, json!([record]));
    assert!(retried.is_empty());
    assert_eq!(
        seen[0]["Entries"][0]["MessageBody"],
        format!("n is {value}")
    );
}

#[test]
fn events_that_the_target_did_not_take_come_again() {
    let world = TestEnv::new();
    let records = json!([message("1", &json!("good")), message("2", &json!("bad"))]);
    let (response, seen) = world.pass(json!({"Target": format!("{QUEUE}2")}), records.clone());
    assert_eq!(response, [1_usize]);
    let body: Value =
        serde_json::from_str(seen[0]["Entries"][0]["MessageBody"].as_str().unwrap()).unwrap();
    assert_eq!(body, records[0], "the whole event");
    // There is no way to tell which source events the enrichment turned into the failed event.
    let enriched =
        json!({"Enrichment": format!("{FUNCTION}-enrich"), "Target": format!("{QUEUE}2")});
    let (response, _) = world.pass(enriched, records);
    assert_eq!(response, [0_usize, 1]);

    let streamed = |id: &str, data: &str| json!({"eventID": id, "kinesis": {"sequenceNumber": format!("n{id}"), "data": data}});
    let (response, _) = world.pass(
        json!({"Target": FUNCTION}),
        json!([streamed("1", "bad"), streamed("2", "good")]),
    );
    assert_eq!(response, [0_usize]);

    let bus = "arn:aws:events:us-east-1:123456789012:event-bus/default";
    let (_, seen) = world.pass(
        json!({ "Target": bus }),
        json!([message("1", &json!("good"))]),
    );
    let entry = &seen[0]["Entries"][0];
    assert_eq!(
        (
            &entry["Source"],
            &entry["DetailType"],
            &entry["EventBusName"]
        ),
        (
            &json!("Pipe p.1"),
            &json!("Event from aws:sqs"),
            &json!(bus)
        )
    );
}
