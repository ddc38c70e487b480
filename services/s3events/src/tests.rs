//! Tests of requests to a fake S3, with targets that record what they receive.

use std::sync::Arc;

use bytes::Bytes;
use hearth_aws_protocol::ErrorCode;
use hearth_core::ids::AccountId;
use hearth_core::store::{ChangedDocument, Key};
use hearth_kit::testing::fake_service;
use hearth_kit::{Error, InMemoryPlatform, Platform as _, Service, Update, run};
use http::{Method, Request, Response, StatusCode};
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::{TrackedRequest, configure, policy_of, report, service};

/// The inputs that targets received.
type RecordedInputs = &'static Mutex<Vec<Value>>;

/// Returns a service with one operation, which records its inputs.
fn target(name: &str, operation: &'static str, taken: RecordedInputs) -> Service {
    let members = [
        "Entries",
        "MessageBody",
        "MessageSystemAttributes",
        "QueueUrl",
    ];
    fake_service(name, operation, &members, move |input| {
        let text = input.to_string();
        if text.contains("none") {
            let code = ErrorCode::new("AWS.SimpleQueueService.NonExistentQueue", 400);
            return Err(Error::new(code, "The specified queue does not exist."));
        }
        let mut taken = taken.lock();
        if text.contains("later") && taken.iter().all(|one| one != "refused") {
            taken.push("refused".into());
            return Err(Error::service_unavailable("Later."));
        }
        taken.push(input);
        Ok(json!({"MessageId": "m", "FailedEntryCount": 0}))
    })
}

fn s3(_: &str, request: Request<Bytes>) -> Response<Bytes> {
    let query = request.uri().query().unwrap_or_default().to_owned();
    let response = Response::builder().header("etag", "\"tag\"");
    let (response, body) = match (request.method(), query.as_str()) {
        (_, "location") if request.uri().path() == "/missing" => (response.status(404), "missing"),
        (_, "location") => (
            response,
            "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<LocationConstraint xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\">eu-west-1</LocationConstraint>",
        ),
        (&Method::HEAD, _) => (response.header("content-length", 7), ""),
        (&Method::POST, "delete") => {
            let text = std::str::from_utf8(request.body()).unwrap();
            assert!(
                !text.contains("Quiet") && !request.headers().contains_key("x-amz-checksum-crc32")
            );
            (
                response,
                "<DeleteResult><Deleted><Key>a</Key></Deleted><Error><Key>x</Key><Code>AccessDenied</Code>\
                 <Message>No</Message></Error><Deleted><Key>b</Key><DeleteMarker>true</DeleteMarker>\
                 <DeleteMarkerVersionId>v</DeleteMarkerVersionId></Deleted></DeleteResult>",
            )
        }
        (&Method::POST, _) => (response, "<Error><Code>InternalError</Code></Error>"),
        (&Method::DELETE, _) => (response.status(204), ""),
        _ => (response, ""),
    };
    response.body(Bytes::from(body)).unwrap()
}

struct TestEnv {
    memory: Arc<InMemoryPlatform>,
    account: AccountId,
    taken: RecordedInputs,
}

impl TestEnv {
    fn new() -> Self {
        let taken: RecordedInputs = Box::leak(Box::default());
        let services = vec![
            service(),
            target("sqs", "SendMessage", taken),
            target("events", "PutEvents", taken),
        ];
        Self {
            memory: InMemoryPlatform::serving(1_700_000_000_123, services, s3),
            account: "123456789012".parse().unwrap(),
            taken,
        }
    }

    /// Sends a request as a gateway does.
    fn send(&self, method: &str, path: &str, body: &str) -> Response<Bytes> {
        let cx = self.memory.context(&self.account);
        let request = Request::builder().method(method).uri(path);
        let request = request.header("content-length", body.len());
        let request = request.header("x-amz-checksum-crc32", "0").body(());
        let (mut head, ()) = request.unwrap().into_parts();
        let location = head.uri.path().trim_start_matches('/').to_owned();
        let (bucket, key) = location.split_once('/').unwrap_or((&location, ""));
        let body = Bytes::from(body.to_owned());
        if head.uri.query() == Some("notification") {
            return run(configure(&cx, &head, bucket, &body));
        }
        let response = |head, body| s3("s3", Request::from_parts(head, body));
        match run(TrackedRequest::from_request(&cx, &head, bucket, key)).unwrap() {
            None => response(head, body),
            Some(mut followed) => {
                let body = run(followed.before(&cx, &mut head, body)).unwrap();
                run(followed.after(&cx, response(head, body))).unwrap()
            }
        }
    }

    fn configure(&self, entries: &str) -> Response<Bytes> {
        let text = format!("<NotificationConfiguration>{entries}</NotificationConfiguration>");
        let response = self.send("PUT", "/b?notification", &text);
        self.take_events();
        response
    }

    /// Returns the events since the last call.
    fn take_events(&self) -> Vec<Value> {
        let taken = std::mem::take(&mut *self.taken.lock());
        let record = |input: Value| match input["MessageBody"].as_str() {
            Some(body) => serde_json::from_str::<Value>(body).unwrap()["Records"][0].clone(),
            None => input["Entries"][0].clone(),
        };
        taken.into_iter().map(record).collect()
    }
}

fn queue(name: &str, event: &str) -> String {
    format!(
        "<QueueConfiguration><Queue>arn:aws:sqs:eu-west-1:123456789012:{name}</Queue><Event>s3:{event}</Event></QueueConfiguration>"
    )
}

#[test]
fn each_change_of_an_object_has_its_event() {
    let bench = TestEnv::new();
    let all = queue("q", "ObjectCreated:*")
        + &queue("q", "ObjectRemoved:*")
        + &queue("q", "ObjectTagging:*");
    assert_eq!(bench.send("PUT", "/b/k", "before").status(), 200);
    assert_eq!(bench.configure(&all).status(), 200);
    for (method, path, events) in [
        ("PUT", "/b/a%20b", vec!["ObjectCreated:Put"]),
        ("PUT", "/b/k?tagging", vec!["ObjectTagging:Put"]),
        ("PUT", "/b/k?acl", vec![]),
        ("DELETE", "/b/k", vec!["ObjectRemoved:Delete"]),
        ("GET", "/b/k", vec![]),
        // The upload fails after the response head is sent.
        ("POST", "/b/k?uploadId=1", vec![]),
        (
            "POST",
            "/b?delete",
            vec!["ObjectRemoved:Delete", "ObjectRemoved:DeleteMarkerCreated"],
        ),
        ("PUT", "/other/k", vec![]),
        ("DELETE", "/b", vec![]),
        ("PUT", "/b/after", vec![]),
    ] {
        let response = bench.send(method, path, "<Quiet>true</Quiet>");
        assert!(response.status().is_success());
        let taken = bench.take_events();
        let names: Vec<_> = taken
            .iter()
            .map(|event| event["eventName"].as_str().unwrap())
            .collect();
        assert_eq!(names, events, "{method} {path}");
        if path == "/b?delete" {
            let text = String::from_utf8_lossy(response.body()).into_owned();
            assert!(
                text.contains("<Key>x</Key>") && !text.contains("Deleted"),
                "{text}"
            );
        }
    }
    let output = bench.send("GET", "/b?notification", "");
    assert!(!String::from_utf8_lossy(output.body()).contains("Queue"));
}

#[test]
fn a_record_has_the_fields_of_aws() {
    let bench = TestEnv::new();
    bench.configure(&(queue("q", "ObjectCreated:*") + "<EventBridgeConfiguration/>"));
    bench.send("PUT", "/b/a@b", "something");
    let taken = bench.take_events();
    let record = &taken[0];
    assert_eq!(record["eventTime"], "2023-11-14T22:13:20.123Z");
    assert_eq!(
        (&record["awsRegion"], &record["eventVersion"]),
        (&json!("eu-west-1"), &json!("2.1"))
    );
    let object = &record["s3"]["object"];
    assert_eq!(object["key"], "a%40b");
    assert_eq!(
        (&object["size"], &object["eTag"]),
        (&json!(9), &json!("tag"))
    );
    assert_eq!(record["s3"]["bucket"]["arn"], "arn:aws:s3:::b");
    assert_eq!(
        (&taken[1]["Source"], &taken[1]["DetailType"]),
        (&json!("aws.s3"), &json!("Object Created"))
    );
    let detail: Value = serde_json::from_str(taken[1]["Detail"].as_str().unwrap()).unwrap();
    assert_eq!(
        (&detail["reason"], &detail["object"]["key"]),
        (&json!("PutObject"), &json!("a@b"))
    );
    bench.send("PUT", "/b/a@b", "something");
    let next = bench.take_events()[0]["s3"]["object"]["sequencer"].clone();
    assert!(next.as_str() > object["sequencer"].as_str());
}

#[test]
fn targets_are_tried_before_a_configuration_is_stored() {
    let bench = TestEnv::new();
    let response =
        bench.configure(&(queue("none", "ObjectCreated:*") + &queue("none-2", "ObjectRemoved:*")));
    assert_eq!(response.status(), 400);
    let text = String::from_utf8_lossy(response.body()).into_owned();
    assert!(
        text.contains("<ArgumentName2>arn:aws:sqs:eu-west-1:123456789012:none-2</ArgumentName2>"),
        "{text}"
    );
    assert!(
        text.contains("<ArgumentValue1>The destination queue does not exist</ArgumentValue1>"),
        "{text}"
    );
    assert_eq!(
        bench.send("GET", "/missing?notification", "").status(),
        StatusCode::NOT_FOUND
    );
}

#[test]
fn an_event_that_a_target_does_not_take_is_delivered_later() {
    let bench = TestEnv::new();
    bench.configure(&queue("q", "ObjectCreated:*"));
    bench.send("PUT", "/b/later", "x");
    assert_eq!(*bench.taken.lock(), ["refused"]);
    bench.memory.advance(60_000);
    run(bench.memory.run_deliveries(&bench.account));
    bench.taken.lock().remove(0);
    assert_eq!(bench.take_events()[0]["s3"]["object"]["key"], "later");
}

#[test]
fn a_gateway_that_starts_asks_for_the_configuration() {
    let bench = TestEnv::new();
    bench.configure(&queue("q", "ObjectCreated:*"));
    let unknown = ChangedDocument {
        account: bench.account.clone(),
        key: Key::new("s3events/bucket", "b"),
        revision: u64::MAX,
        content: None,
    };
    for (is_complete, events) in [(false, 1), (true, 0)] {
        bench.memory.mirror().apply(Update {
            begins: is_complete,
            completes: is_complete,
            documents: vec![unknown.clone()],
            ..Update::default()
        });
        bench.send("PUT", "/b/k", "x");
        assert_eq!(bench.take_events().len(), events);
    }
}

#[test]
fn gateways_know_the_policy_of_a_bucket_until_it_is_deleted() {
    let bench = TestEnv::new();
    let cx = bench.memory.context(&bench.account);
    let is_known = || run(policy_of(&cx, "b")).unwrap().is_some();
    let policy = r#"{"Statement": {"Effect": "Deny", "Principal": "*", "Action": "s3:PutObject", "Resource": "arn:aws:s3:::b/*"}}"#;
    for path in ["/b?policy", "/b"] {
        bench.send("PUT", "/b?policy", policy);
        assert!(is_known());
        bench.send("DELETE", path, "");
        assert!(!is_known(), "{path}");
    }
}

#[test]
fn a_report_of_the_server_is_an_event_unless_hearth_wrote_the_object() {
    let bench = TestEnv::new();
    bench.configure(&queue("q", "ObjectCreated:*"));
    let record = |principal: &str, event: &str| {
        json!({
            "eventName": event, "eventTime": "2026-01-02T03:04:05.678Z",
            "userIdentity": { "principalId": principal },
            "s3": { "bucket": { "name": "b" }, "object": { "key": "a+b%2Fc", "size": 3, "eTag": "t" } },
        })
    };
    let records = [
        record("hearth", "s3:ObjectCreated:Put"),
        record("app", "s3:ObjectCreated:Put"),
        record("app", "s3:ObjectAccessed:Get"),
    ];
    let body = json!({ "EventName": "s3:ObjectCreated:Put", "Records": records }).to_string();
    let cx = bench.memory.context(&bench.account);
    run(report(&cx, body.as_bytes(), "hearth")).unwrap();
    let taken = bench.take_events();
    assert_eq!(taken.len(), 1);
    assert_eq!(taken[0]["s3"]["object"]["key"], "a+b/c");
    assert_eq!(taken[0]["eventTime"], "2026-01-02T03:04:05.678Z");
    assert!(run(report(&cx, b"no report", "hearth")).is_err());
}
