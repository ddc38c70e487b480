//! Tests of the operations on an in-memory platform, with fake queue and function services that
//! record what they receive.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use hearth_kit::testing::{TestClient, fake_service};
use hearth_kit::{Error, InMemoryPlatform, Service, run};
use http::{Request, Response};
use parking_lot::Mutex;
use rsa::PublicKey;
use rsa::pkcs8::DecodePublicKey as _;
use serde_json::{Value, json};

use crate::model::codes;

const NOW_MS: u64 = 1_700_000_000_000;
const ACCOUNT: &str = "123456789012";
const FUNCTION: &str = "arn:aws:lambda:us-east-1:123456789012:function:f";

/// The inputs that a fake service received.
type RecordedInputs = Arc<Mutex<Vec<Value>>>;

/// Creates a fake service with one operation, which records its inputs. An input that contains
/// `gone` is treated as a request for a resource that does not exist.
fn fake(name: &str, operation: &'static str, seen: &RecordedInputs) -> Service {
    let members = [
        "QueueUrl",
        "MessageBody",
        "MessageAttributes",
        "MessageGroupId",
        "MessageDeduplicationId",
        "FunctionName",
        "InvocationType",
        "Payload",
    ];
    let seen = Arc::clone(seen);
    fake_service(name, operation, &members, move |input| {
        if input.to_string().contains("gone") {
            return Err(Error::new(codes::RESOURCE_NOT_FOUND, "gone"));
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
        let (queue, function, web) = (
            RecordedInputs::default(),
            RecordedInputs::default(),
            Arc::default(),
        );
        let services = vec![
            crate::service(),
            fake("sqs", "SendMessage", &queue),
            fake("lambda", "Invoke", &function),
        ];
        let requests: Arc<Mutex<Vec<Request<Bytes>>>> = Arc::clone(&web);
        let memory = InMemoryPlatform::serving(NOW_MS, services, move |_, request| {
            let mut requests = requests.lock();
            requests.push(request);
            let mut response = Response::default();
            // The first attempt of each request fails.
            if requests.len() % 2 == 1 {
                *response.status_mut() = http::StatusCode::BAD_GATEWAY;
            }
            response
        });
        let mut client = TestClient::new(crate::service(), memory);
        client.cx.request.origin = "http://hearth:9000".to_owned();
        Self {
            client,
            queue,
            function,
            web,
        }
    }

    fn topic(&self, name: &str, attributes: Value) -> Value {
        self.ok(
            "CreateTopic",
            json!({"Name": name, "Attributes": attributes}),
        )["TopicArn"]
            .clone()
    }

    fn subscribe(&self, topic: &Value, protocol: &str, endpoint: &str, attributes: Value) -> Value {
        let input = json!({"TopicArn": topic, "Protocol": protocol, "Endpoint": endpoint,
            "Attributes": attributes, "ReturnSubscriptionArn": true});
        self.ok("Subscribe", input)["SubscriptionArn"].clone()
    }

    /// Follows a link in a message, without a signature.
    fn follow(&self, url: &str) -> (u16, String) {
        let frontend = self.service.frontend().unwrap();
        let uri: http::Uri = url
            .strip_prefix("http://hearth:9000")
            .unwrap()
            .parse()
            .unwrap();
        let request = Request::get(uri).body(Bytes::new()).unwrap();
        let (parts, body) = request.into_parts();
        let owner = (frontend.owner)(self.cx.platform.mirror(), &parts);
        assert_eq!(owner.as_ref(), Some(self.cx.account()));
        let response = run((frontend.serve)(&self.cx, Request::from_parts(parts, body)));
        let text = String::from_utf8(response.body().to_vec()).unwrap();
        (response.status().as_u16(), text)
    }
}

fn queue(name: &str) -> String {
    format!("arn:aws:sqs:us-east-1:{ACCOUNT}:{name}")
}

#[test]
fn subscribers_get_the_messages_that_pass_their_filters() {
    let world = TestEnv::new();
    let topic = world.topic("t", json!({}));
    world.subscribe(&topic, "lambda", FUNCTION, json!({}));
    let filter = r#"{"kind":["wanted"]}"#;
    world.subscribe(
        &topic,
        "sqs",
        &queue("q"),
        json!({"FilterPolicy": filter, "RawMessageDelivery": "true"}),
    );
    for kind in ["other", "wanted"] {
        let attributes = json!({"kind": {"DataType": "String", "StringValue": kind}});
        world.ok(
            "Publish",
            json!({"TopicArn": topic, "Message": kind, "MessageAttributes": attributes}),
        );
    }
    let queued = world.queue.lock();
    assert_eq!(queued.len(), 1);
    assert_eq!(
        queued[0]["QueueUrl"],
        "https://sqs.us-east-1.amazonaws.com/123456789012/q"
    );
    assert_eq!(queued[0]["MessageBody"], "wanted");
    assert_eq!(
        queued[0]["MessageAttributes"]["kind"]["StringValue"],
        "wanted"
    );
    let invoked = world.function.lock();
    assert_eq!(invoked.len(), 2);
    assert_eq!(invoked[0]["InvocationType"], "Event");
    let event: Value = serde_json::from_str(invoked[0]["Payload"].as_str().unwrap()).unwrap();
    let record = &event["Records"][0];
    assert_eq!(record["EventSource"], "aws:sns");
    assert_eq!(record["Sns"]["Message"], "other");
    assert_eq!(record["Sns"]["Subject"], Value::Null);
    assert_eq!(
        record["Sns"]["MessageAttributes"]["kind"],
        json!({"Type": "String", "Value": "other"})
    );
}

#[test]
fn clients_can_check_signatures_with_the_certificate() {
    let world = TestEnv::new();
    for version in ["1", "2"] {
        let topic = world.topic(&format!("t{version}"), json!({"SignatureVersion": version}));
        world.subscribe(&topic, "sqs", &queue("q"), json!({}));
        world.ok(
            "Publish",
            json!({"TopicArn": topic, "Message": "m", "Subject": "s"}),
        );
        let queued = world.queue.lock().pop().unwrap();
        let message: Value = serde_json::from_str(queued["MessageBody"].as_str().unwrap()).unwrap();
        let text = |name: &str| message[name].as_str().unwrap().to_owned();
        let names = [
            "Message",
            "MessageId",
            "Subject",
            "Timestamp",
            "TopicArn",
            "Type",
        ];
        let signed: String = names
            .iter()
            .map(|name| format!("{name}\n{}\n", text(name)))
            .collect();
        let (status, pem) = world.follow(&text("SigningCertURL"));
        assert_eq!((status, text("SignatureVersion").as_str()), (200, version));
        let (_, pem) = x509_parser::pem::parse_x509_pem(pem.as_bytes()).unwrap();
        let certificate = pem.parse_x509().unwrap();
        let key = PublicKey::from_public_key_der(certificate.public_key().raw).unwrap();
        let signature = STANDARD.decode(text("Signature")).unwrap();
        let checked = match version {
            "1" => key.pkcs1v15_verify::<sha1::Sha1>(signed.as_bytes(), &signature),
            _ => key.pkcs1v15_verify::<sha2::Sha256>(signed.as_bytes(), &signature),
        };
        checked.unwrap();
    }
}

#[test]
fn web_servers_confirm_and_get_messages_again_until_they_take_them() {
    let world = TestEnv::new();
    let topic = world.topic("t", json!({}));
    let policy = r#"{"healthyRetryPolicy":{"numRetries":1,"minDelayTarget":5,"maxDelayTarget":5}}"#;
    let attributes = json!({"DeliveryPolicy": policy});
    let subscription = world.subscribe(&topic, "http", "http://example.com/a", attributes);
    let deliver = || {
        for _ in 0..2 {
            run(world.memory.run_deliveries(world.cx.account()));
            world.memory.advance(5_000);
        }
        let mut requests = world.web.lock();
        assert_eq!(requests.len(), 2, "one attempt and one retry");
        let request = requests.pop().unwrap();
        requests.clear();
        let message: Value = serde_json::from_slice(request.body()).unwrap();
        assert_eq!(
            request.headers()["x-amz-sns-message-type"],
            message["Type"].as_str().unwrap()
        );
        message
    };
    let confirmation = deliver();
    assert_eq!(confirmation["Type"], "SubscriptionConfirmation");
    world.ok(
        "Publish",
        json!({"TopicArn": topic, "Message": "too early"}),
    );
    let (status, response) = world.follow(confirmation["SubscribeURL"].as_str().unwrap());
    assert!(
        status == 200 && response.contains(subscription.as_str().unwrap()),
        "{response}"
    );
    world.ok("Publish", json!({"TopicArn": topic, "Message": "hello"}));
    let message = deliver();
    assert_eq!(message["Message"], "hello");
    assert_eq!(
        world.follow(message["UnsubscribeURL"].as_str().unwrap()).0,
        200
    );
    let last = deliver();
    assert_eq!(last["Type"], "UnsubscribeConfirmation");
    let count = || {
        let list = world.ok("ListSubscriptionsByTopic", json!({"TopicArn": topic}));
        list["Subscriptions"].as_array().unwrap().len()
    };
    assert_eq!(count(), 0);
    assert_eq!(world.follow(last["SubscribeURL"].as_str().unwrap()).0, 200);
    assert_eq!(count(), 1, "the subscription is restored");
}

#[test]
fn messages_for_a_missing_queue_go_to_the_dead_letter_queue() {
    let world = TestEnv::new();
    let topic = world.topic("t", json!({}));
    let policy = json!({"deadLetterTargetArn": queue("dead")}).to_string();
    world.subscribe(
        &topic,
        "sqs",
        &queue("gone"),
        json!({"RedrivePolicy": policy, "RawMessageDelivery": "true"}),
    );
    world.ok("Publish", json!({"TopicArn": topic, "Message": "m"}));
    let queued = world.queue.lock();
    assert_eq!(
        queued[0]["QueueUrl"],
        "https://sqs.us-east-1.amazonaws.com/123456789012/dead"
    );
}

#[test]
fn messages_of_fifo_topics_have_an_order_and_no_duplicates() {
    let world = TestEnv::new();
    let topic = world.topic(
        "t.fifo",
        json!({"FifoTopic": "true", "ContentBasedDeduplication": "true"}),
    );
    world.subscribe(&topic, "sqs", &queue("q.fifo"), json!({}));
    world.subscribe(&topic, "sqs", &queue("plain"), json!({}));
    let publish = || {
        world.ok(
            "Publish",
            json!({"TopicArn": topic, "Message": "m", "MessageGroupId": "g"}),
        )
    };
    let numbers = [publish(), publish()]
        .map(|response| response["SequenceNumber"].as_str().unwrap().to_owned());
    assert!(
        numbers[0] < numbers[1] && numbers[0].len() == 20,
        "{numbers:?}"
    );
    run(world.memory.run_deliveries(world.cx.account()));
    let queued = world.queue.lock();
    let of = |name: &str| {
        let all = queued
            .iter()
            .filter(|one| one["QueueUrl"].as_str().unwrap().ends_with(name));
        all.collect::<Vec<_>>()
    };
    assert_eq!(of("plain").len(), 1);
    // The FIFO queue itself deduplicates by this id.
    let fifo = of("q.fifo");
    assert_eq!(
        fifo[0]["MessageDeduplicationId"],
        fifo[1]["MessageDeduplicationId"]
    );
    assert_eq!(fifo[0]["MessageGroupId"], "g");
}

#[test]
fn impossible_messages_get_awss_errors() {
    let world = TestEnv::new();
    let topic = world.topic("t", json!({}));
    let fifo = world.topic("t.fifo", json!({"FifoTopic": "true"}));
    let missing = "arn:aws:sns:us-east-1:123456789012:missing";
    for (operation, input, code, text) in [
        (
            "CreateTopic",
            json!({"Name": "t.fifo"}),
            codes::INVALID_PARAMETER,
            "Invalid parameter: Topic Name",
        ),
        (
            "CreateTopic",
            json!({"Name": "t", "Attributes": {"DisplayName": "d"}}),
            codes::INVALID_PARAMETER,
            "Invalid parameter: Attributes Reason: Topic already exists with different attributes",
        ),
        (
            "Publish",
            json!({"TopicArn": "a:b", "Message": "m"}),
            codes::INVALID_PARAMETER,
            "Invalid parameter: TopicArn Reason: An ARN must have at least 6 elements, not 2",
        ),
        (
            "Publish",
            json!({"TopicArn": topic, "TargetArn": missing, "Message": "m"}),
            codes::INVALID_PARAMETER,
            "Invalid parameter: TopicArn or TargetArn Reason: only one of them may have a value",
        ),
        (
            "Publish",
            json!({"TopicArn": missing, "Message": "m"}),
            codes::NOT_FOUND,
            "Topic does not exist",
        ),
        (
            "Publish",
            json!({"TopicArn": topic, "Message": ""}),
            codes::INVALID_PARAMETER,
            "Invalid parameter: Empty message",
        ),
        (
            "Publish",
            json!({"TopicArn": topic, "Message": "m".repeat(262_145)}),
            codes::INVALID_PARAMETER,
            "Invalid parameter: Message too long",
        ),
        (
            "Publish",
            json!({"TopicArn": fifo, "Message": "m"}),
            codes::INVALID_PARAMETER,
            "Invalid parameter: The MessageGroupId parameter is required for FIFO topics",
        ),
        (
            "Publish",
            json!({"TopicArn": topic, "Message": "{}", "MessageStructure": "json"}),
            codes::INVALID_PARAMETER,
            "Invalid parameter: Message Structure - No default entry in JSON message body",
        ),
    ] {
        assert_eq!(world.call(operation, input), Err((code, text.to_owned())));
    }
}

#[test]
fn impossible_subscriptions_get_awss_errors() {
    let world = TestEnv::new();
    let topic = world.topic("t", json!({}));
    for (operation, input, code, text) in [
        (
            "Subscribe",
            json!({"TopicArn": topic, "Protocol": "sqs", "Endpoint": queue("q.fifo")}),
            codes::INVALID_PARAMETER,
            "Invalid parameter: Invalid parameter: Endpoint Reason: FIFO SQS Queues can not be subscribed to standard SNS topics",
        ),
        (
            "Subscribe",
            json!({"TopicArn": topic, "Protocol": "pigeon", "Endpoint": "e"}),
            codes::INVALID_PARAMETER,
            "Invalid parameter: Amazon SNS does not support this protocol string: pigeon",
        ),
        (
            "ConfirmSubscription",
            json!({"TopicArn": topic, "Token": "abc"}),
            codes::INVALID_PARAMETER,
            "Invalid token",
        ),
        (
            "Unsubscribe",
            json!({"SubscriptionArn": topic}),
            codes::INVALID_PARAMETER,
            "Invalid parameter: SubscriptionId",
        ),
        (
            "SetTopicAttributes",
            json!({"TopicArn": topic, "AttributeName": "FifoTopic", "AttributeValue": "false"}),
            codes::INVALID_PARAMETER,
            "Invalid parameter: AttributeName",
        ),
    ] {
        assert_eq!(world.call(operation, input), Err((code, text.to_owned())));
    }
}

#[test]
fn a_deleted_topic_leaves_no_subscriptions() {
    let world = TestEnv::new();
    let topic = world.topic("t", json!({}));
    for name in ["a", "b"] {
        world.subscribe(&topic, "sqs", &queue(name), json!({}));
    }
    assert_eq!(
        world.subscribe(&topic, "sqs", &queue("a"), json!({})),
        world.subscribe(&topic, "sqs", &queue("a"), json!({}))
    );
    let attributes = world.ok("GetTopicAttributes", json!({"TopicArn": topic}));
    assert_eq!(attributes["Attributes"]["SubscriptionsConfirmed"], "2");
    world.ok("AddPermission", json!({"TopicArn": topic, "Label": "l", "AWSAccountId": ["210987654321"], "ActionName": ["Publish"]}));
    world.ok("DeleteTopic", json!({"TopicArn": topic}));
    world.ok("DeleteTopic", json!({"TopicArn": topic}));
    let left = world.ok("ListSubscriptions", json!({}));
    assert_eq!(left["Subscriptions"], json!([]));
}

#[test]
fn devices_are_registered_but_get_no_messages() {
    let world = TestEnv::new();
    let secrets = json!({"PlatformPrincipal": "p", "PlatformCredential": "c"});
    let app = json!({"Name": "a", "Platform": "ADM", "Attributes": secrets});
    let app = world.ok("CreatePlatformApplication", app)["PlatformApplicationArn"].clone();
    let input = json!({"PlatformApplicationArn": app, "Token": "t"});
    let device = world.ok("CreatePlatformEndpoint", input.clone())["EndpointArn"].clone();
    assert_eq!(
        world.ok("CreatePlatformEndpoint", input)["EndpointArn"],
        device
    );
    let shown = world.ok(
        "GetPlatformApplicationAttributes",
        json!({"PlatformApplicationArn": app}),
    );
    assert_eq!(shown["Attributes"], json!({"Enabled": "true"}));
    let (code, text) = world
        .call("Publish", json!({"TargetArn": device, "Message": "m"}))
        .unwrap_err();
    assert!(
        code == codes::INVALID_PARAMETER && text.contains("does not send mobile push"),
        "{text}"
    );
    world.ok(
        "DeletePlatformApplication",
        json!({"PlatformApplicationArn": app}),
    );
    let missing = world.call("GetEndpointAttributes", json!({"EndpointArn": device}));
    assert_eq!(missing.unwrap_err().0, codes::NOT_FOUND);
}

#[test]
fn messages_for_phones_leave_no_failures() {
    let world = TestEnv::new();
    let topic = world.topic("t", json!({}));
    world.subscribe(&topic, "sms", "+4912345", json!({}));
    world.ok("Publish", json!({"TopicArn": topic, "Message": "m"}));
    run(world.memory.run_deliveries(world.cx.account()));
    assert_eq!(world.memory.redrive(), [""; 0]);
}
