//! Tests of the operations on an in-memory platform, called with JSON as clients call them.

use std::sync::Arc;

use futures::executor::block_on;
use hearth_core::ids::AccountId;
use hearth_kit::{Context, InMemoryPlatform, run};
use serde_json::{Value, json};

const NOW_MS: u64 = 1_700_000_000_000;

struct SqsFixture {
    memory: Arc<InMemoryPlatform>,
    cx: Context,
}

impl SqsFixture {
    fn new() -> Self {
        let nowhere = |_: &str, _| http::Response::default();
        let memory = InMemoryPlatform::serving(NOW_MS, vec![crate::service()], nowhere);
        let account: AccountId = "123456789012".parse().unwrap();
        let mut cx = memory.context(&account);
        cx.request.origin = "http://h:1".to_owned();
        Self { memory, cx }
    }

    fn call(&self, operation: &str, input: Value) -> Result<Value, (String, String)> {
        let response = block_on(self.cx.call("sqs", operation, input));
        response
            .map(Value::Object)
            .map_err(|failure| (failure.code, failure.message))
    }

    fn ok(&self, operation: &str, input: Value) -> Value {
        let shown = input.to_string();
        let response = self.call(operation, input);
        response.unwrap_or_else(|error| panic!("{operation} {shown}: {error:?}"))
    }

    fn queue(&self, name: &str, attributes: Value) -> String {
        let input = json!({"QueueName": name, "Attributes": attributes});
        self.ok("CreateQueue", input)["QueueUrl"]
            .as_str()
            .unwrap()
            .to_owned()
    }

    fn send(&self, url: &str, body: &str, members: Value) -> Value {
        let mut input = members;
        input["QueueUrl"] = url.into();
        input["MessageBody"] = body.into();
        self.ok("SendMessage", input)
    }

    /// Receives up to ten messages, for 30 seconds.
    fn receive(&self, url: &str) -> Vec<Value> {
        let input = json!({"QueueUrl": url, "MaxNumberOfMessages": 10,
                           "AttributeNames": ["All"], "MessageAttributeNames": ["All"]});
        let response = self.ok("ReceiveMessage", input);
        response["Messages"].as_array().cloned().unwrap_or_default()
    }

    fn delete(&self, url: &str, message: &Value) -> Result<Value, (String, String)> {
        let handle = &message["ReceiptHandle"];
        self.call(
            "DeleteMessage",
            json!({"QueueUrl": url, "ReceiptHandle": handle}),
        )
    }

    /// Returns the numbers of visible, hidden and delayed messages.
    fn counts(&self, url: &str) -> [String; 3] {
        let response = self.ok(
            "GetQueueAttributes",
            json!({"QueueUrl": url, "AttributeNames": ["All"]}),
        );
        ["", "NotVisible", "Delayed"].map(|kind| {
            let count = &response["Attributes"][format!("ApproximateNumberOfMessages{kind}")];
            count.as_str().unwrap().to_owned()
        })
    }
}

fn bodies(messages: &[Value]) -> Vec<&str> {
    messages
        .iter()
        .map(|message| message["Body"].as_str().unwrap())
        .collect()
}

#[test]
fn a_message_is_sent_received_hidden_and_deleted() {
    let sqs = SqsFixture::new();
    let url = sqs.queue("q", json!({}));
    assert_eq!(url, "https://sqs.us-east-1.amazonaws.com/123456789012/q");
    let attributes = json!({"Foo": {"DataType": "String", "StringValue": "Bar"}});
    let sent = sqs.send(&url, "msg", json!({"MessageAttributes": attributes}));
    sqs.send(&url, "later", json!({"DelaySeconds": 40}));
    let message = &sqs.receive(&url)[0];
    assert_eq!(message["MessageId"], sent["MessageId"]);
    assert_eq!(message["MD5OfBody"], "6e2baaf3b97dbeef01c0043275f9a0e7");
    assert_eq!(
        message["MD5OfMessageAttributes"],
        "ae7155c6026991b6d54b11589678bf9c"
    );
    assert_eq!(message["MessageAttributes"], attributes);
    let expected = json!({
        "ApproximateFirstReceiveTimestamp": NOW_MS.to_string(), "ApproximateReceiveCount": "1",
        "SenderId": "123456789012", "SentTimestamp": NOW_MS.to_string(),
    });
    assert_eq!(message["Attributes"], expected);
    assert_eq!(sqs.counts(&url), ["0", "1", "1"]);
    assert!(sqs.receive(&url).is_empty());
    sqs.memory.advance(30_000);
    let again = &sqs.receive(&url)[0];
    assert_eq!(again["Attributes"]["ApproximateReceiveCount"], "2");
    sqs.delete(&url, message).unwrap();
    assert_eq!(sqs.counts(&url), ["0", "1", "1"], "another consumer has it");
    let hide = |seconds: i64| {
        let handle = &again["ReceiptHandle"];
        let input = json!({"QueueUrl": url, "ReceiptHandle": handle, "VisibilityTimeout": seconds});
        sqs.call("ChangeMessageVisibility", input)
    };
    hide(0).unwrap();
    assert_eq!(sqs.counts(&url), ["1", "0", "1"]);
    hide(5).unwrap();
    sqs.delete(&url, again).unwrap();
    assert!(hide(5).unwrap_err().1.contains("Message does not exist"));
    sqs.memory.advance(10_000);
    assert_eq!(bodies(&sqs.receive(&url)), ["later"]);
    let other = sqs.queue("other", json!({}));
    let (code, _) = sqs.delete(&other, again).unwrap_err();
    assert_eq!(code, "ReceiptHandleIsInvalid", "a handle is of one queue");
}

#[test]
fn a_fifo_queue_keeps_order_and_sends_nothing_twice() {
    let sqs = SqsFixture::new();
    let url = sqs.queue(
        "q.fifo",
        json!({"FifoQueue": "true", "ContentBasedDeduplication": "true"}),
    );
    let send = |group: &str, body: &str| sqs.send(&url, body, json!({"MessageGroupId": group}));
    let first = send("a", "1");
    for (group, body) in [("a", "2"), ("b", "3")] {
        assert!(send(group, body)["SequenceNumber"].as_str() > first["SequenceNumber"].as_str());
    }
    let again = send("b", "1");
    assert_eq!(again["MessageId"], first["MessageId"]);
    assert_eq!(again["SequenceNumber"], first["SequenceNumber"]);
    let messages = sqs.receive(&url);
    assert_eq!(bodies(&messages), ["1", "2", "3"]);
    send("a", "4");
    assert!(sqs.receive(&url).is_empty());
    for message in &messages {
        sqs.delete(&url, message).unwrap();
    }
    sqs.delete(&url, &messages[0]).unwrap();
    let last = sqs.receive(&url);
    assert_eq!(bodies(&last), ["4"]);
    sqs.memory.advance(31_000);
    let (code, text) = sqs.delete(&url, &last[0]).unwrap_err();
    assert_eq!(code, "InvalidParameterValueException");
    assert!(
        text.ends_with("Reason: The receipt handle has expired."),
        "{text}"
    );
}

#[test]
fn dead_letters_go_to_their_queue_and_back() {
    let sqs = SqsFixture::new();
    let dead = sqs.queue("dead", json!({}));
    let arn = "arn:aws:sqs:us-east-1:123456789012:dead";
    let start = |arn: &str| sqs.call("StartMessageMoveTask", json!({"SourceArn": arn}));
    assert!(
        start(arn)
            .unwrap_err()
            .1
            .starts_with("Source queue must be configured")
    );
    let policy = json!({"deadLetterTargetArn": arn, "maxReceiveCount": "2"}).to_string();
    let url = sqs.queue(
        "q",
        json!({"RedrivePolicy": policy, "VisibilityTimeout": "0"}),
    );
    let sources = sqs.ok("ListDeadLetterSourceQueues", json!({"QueueUrl": dead}));
    assert_eq!(sources["queueUrls"], json!([url]));
    let sent = sqs.send(&url, "bad", json!({}));
    assert_eq!([(); 3].map(|()| sqs.receive(&url).len()), [1, 1, 0]);
    assert_eq!(sqs.counts(&url), ["0", "0", "0"]);
    let letter = &sqs.receive(&dead)[0];
    assert_eq!(letter["MessageId"], sent["MessageId"]);
    let source = &letter["Attributes"]["DeadLetterQueueSourceArn"];
    assert_eq!(source, "arn:aws:sqs:us-east-1:123456789012:q");

    const THREE_DAYS_MS: u64 = 259_200_000;
    sqs.memory.advance(THREE_DAYS_MS);
    assert_eq!(sqs.receive(&dead).len(), 1);
    start(arn).unwrap();
    assert!(
        start(arn)
            .unwrap_err()
            .1
            .starts_with("There is already a task running.")
    );
    for (status, moved) in [("RUNNING", 0), ("COMPLETED", 1)] {
        run(sqs.memory.run_deliveries(sqs.cx.account()));
        let tasks = sqs.ok("ListMessageMoveTasks", json!({"SourceArn": arn}));
        let task = &tasks["Results"][0];
        assert_eq!(
            (&task["Status"], &task["ApproximateNumberOfMessagesMoved"]),
            (&json!(status), &json!(moved))
        );
        // Let the visibility timeout expire, because another consumer holds the message until then.
        sqs.memory.advance(30_000);
    }
    assert_eq!(sqs.counts(&dead), ["0", "0", "0"]);
    // The message is still there after three more days, because the move restarted its retention
    // period.
    sqs.memory.advance(THREE_DAYS_MS);
    assert_eq!(bodies(&sqs.receive(&url)), ["bad"]);
}

#[test]
fn one_request_moves_few_dead_letters() {
    let sqs = SqsFixture::new();
    sqs.queue("dead", json!({}));
    let arn = "arn:aws:sqs:us-east-1:123456789012:dead";
    let policy = json!({"deadLetterTargetArn": arn, "maxReceiveCount": "1"}).to_string();
    let url = sqs.queue(
        "q",
        json!({"RedrivePolicy": policy, "VisibilityTimeout": "0"}),
    );
    for number in 0..11 {
        sqs.send(&url, &number.to_string(), json!({}));
    }
    let received = [(); 3].map(|()| sqs.receive(&url).len());
    assert_eq!(received, [10, 0, 1]);
}

#[test]
fn a_policy_shares_the_messages_of_a_queue_but_not_the_queue() {
    let sqs = SqsFixture::new();
    let statement =
        json!({"Effect": "Allow", "Principal": "*", "Action": "sqs:*", "Resource": "*"});
    let policy = json!({"Version": "2012-10-17", "Statement": [statement]}).to_string();
    sqs.queue("q", json!({"Policy": policy}));
    let queue = crate::address::QueueRef {
        account: sqs.cx.account().clone(),
        name: "q".to_owned(),
    };
    let other = sqs.memory.context(&"210987654321".parse().unwrap());
    for (action, is_shared) in [
        ("sqs:SendMessage", true),
        ("sqs:ReceiveMessage", true),
        ("sqs:DeleteQueue", false),
        ("sqs:SetQueueAttributes", false),
    ] {
        for (cx, is_allowed) in [(&sqs.cx, true), (&other, is_shared)] {
            let response = run(crate::access::check_action(cx, action, &queue));
            assert_eq!(response.is_ok(), is_allowed, "{action}");
        }
    }
}

#[test]
fn a_queue_is_created_once_and_deleted_with_its_messages() {
    let sqs = SqsFixture::new();
    let url = sqs.queue("q", json!({"VisibilityTimeout": "60"}));
    assert_eq!(sqs.queue("q", json!({})), url);
    let other = json!({"QueueName": "q", "Attributes": {"VisibilityTimeout": "61"}});
    assert_eq!(
        sqs.call("CreateQueue", other).unwrap_err().0,
        "QueueNameExists"
    );
    let queue = json!({"QueueUrl": url});
    sqs.send(&url, "old", json!({}));
    sqs.ok("PurgeQueue", queue.clone());
    assert!(sqs.receive(&url).is_empty());
    sqs.send(&url, "old", json!({}));
    sqs.ok("DeleteQueue", queue.clone());
    assert_eq!(
        sqs.call("ReceiveMessage", queue).unwrap_err().0,
        "QueueDoesNotExist"
    );
    sqs.queue("q", json!({}));
    assert!(sqs.receive(&url).is_empty());
    sqs.send(&url, "kept for four days", json!({}));
    sqs.memory.advance(345_600_000);
    assert!(sqs.receive(&url).is_empty());
    assert_eq!(
        sqs.ok("ListQueues", json!({"QueueNamePrefix": "q"}))["QueueUrls"],
        json!([url])
    );
}

#[test]
fn the_lost_purge_of_a_deleted_queue_is_rebuilt() {
    let sqs = SqsFixture::new();
    let url = sqs.queue("q", json!({}));
    sqs.ok("DeleteQueue", json!({"QueueUrl": url}));
    sqs.memory.lose_messages();
    sqs.memory.advance(2_000);
    // A purge removes the tombstone when it has succeeded.
    let is_purged = || {
        block_on(sqs.memory.run_deliveries(sqs.cx.account()));
        let tombstone = block_on(sqs.cx.get::<crate::deletion::QueueTombstone>("q"));
        tombstone.unwrap().is_none()
    };
    assert!(!is_purged());
    block_on(crate::service().rebuild_timers(&sqs.cx)).unwrap();
    assert!(is_purged());
}

#[test]
fn faulty_requests_are_rejected_with_the_texts_of_aws() {
    let sqs = SqsFixture::new();
    let url = sqs.queue("q", json!({}));
    let fifo = sqs.queue("q.fifo", json!({"FifoQueue": "true"}));
    let entry = |id: &str, body: &str| json!({"Id": id, "MessageBody": body});
    for (operation, input, expected) in [
        (
            "SendMessage",
            json!({"QueueUrl": url, "MessageBody": ""}),
            "The request must contain the parameter MessageBody.",
        ),
        (
            "SendMessage",
            json!({"QueueUrl": fifo, "MessageBody": "b"}),
            "The request must contain the parameter MessageGroupId.",
        ),
        (
            "SendMessage",
            json!({"QueueUrl": fifo, "MessageBody": "b", "MessageGroupId": "g"}),
            "The queue should either have ContentBasedDeduplication enabled",
        ),
        (
            "SendMessage",
            json!({"QueueUrl": url, "MessageBody": "x".repeat(1_048_577)}),
            "One or more parameters are invalid. Reason: Message must be shorter than 1048576 bytes.",
        ),
        (
            "ReceiveMessage",
            json!({"QueueUrl": url, "MaxNumberOfMessages": 11}),
            "Value 11 for parameter MaxNumberOfMessages is invalid. Reason: Must be between 1 and 10",
        ),
        (
            "SendMessageBatch",
            json!({"QueueUrl": url, "Entries": []}),
            "There should be at least one SendMessageBatchRequestEntry in the request.",
        ),
        (
            "SendMessageBatch",
            json!({"QueueUrl": url, "Entries": [entry("a", "1"), entry("a", "2")]}),
            "Id a repeated.",
        ),
        (
            "SetQueueAttributes",
            json!({"QueueUrl": url, "Attributes": {"FifoQueue": "true"}}),
            "Unknown Attribute FifoQueue.",
        ),
        (
            "SetQueueAttributes",
            json!({"QueueUrl": fifo, "Attributes": {"FifoQueue": "false"}}),
            "Invalid value for the parameter FifoQueue. Reason: Modifying queue type is not supported.",
        ),
        (
            "CreateQueue",
            json!({"QueueName": "a.b"}),
            "Can only include alphanumeric characters, hyphens, or underscores. 1 to 80 in length",
        ),
    ] {
        let (_, text) = sqs.call(operation, input).unwrap_err();
        assert!(text.starts_with(expected), "{text}");
    }
    let batch = json!({"QueueUrl": url, "Entries": [entry("a", "1"), entry("b", "\u{1}")]});
    let response = sqs.ok("SendMessageBatch", batch);
    assert_eq!(response["Successful"][0]["Id"], "a");
    assert_eq!(response["Failed"][0]["Code"], "InvalidMessageContents");
}

#[test]
fn tags_and_permissions_are_changed_one_by_one() {
    let sqs = SqsFixture::new();
    let url = sqs.queue("q", json!({}));
    sqs.ok(
        "TagQueue",
        json!({"QueueUrl": url, "Tags": {"a": "1", "b": "2"}}),
    );
    sqs.ok("UntagQueue", json!({"QueueUrl": url, "TagKeys": ["a"]}));
    assert_eq!(
        sqs.ok("ListQueueTags", json!({"QueueUrl": url})),
        json!({"Tags": {"b": "2"}})
    );
    let add = json!({"QueueUrl": url, "Label": "l", "AWSAccountIds": ["210987654321"], "Actions": ["SendMessage"]});
    sqs.ok("AddPermission", add.clone());
    assert!(sqs.call("AddPermission", add).is_err());
    let policy = || {
        let input = json!({"QueueUrl": url, "AttributeNames": ["Policy"]});
        sqs.ok("GetQueueAttributes", input)["Attributes"]["Policy"].clone()
    };
    assert!(
        policy()
            .as_str()
            .unwrap()
            .contains("arn:aws:iam::210987654321:root")
    );
    sqs.ok("RemovePermission", json!({"QueueUrl": url, "Label": "l"}));
    assert_eq!(policy(), Value::Null);
}
