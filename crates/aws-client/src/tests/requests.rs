//! Tests of the requests to each service.

use std::time::Duration;

use hearth_node::config::{HumanDuration, Secret};
use serde_json::json;

use super::server::{KEY_ID, SECRET, Server, message_sent, queue_url, responds, success_responses};
use super::*;
use crate::ObjectName;

#[tokio::test]
async fn a_message_goes_to_the_url_that_the_queue_has() {
    let server = Server::start(success_responses(Service::Sqs)).await;
    send_sample_request(&services(&server), Service::Sqs)
        .await
        .unwrap();
    let seen = server.take_requests();
    let operations: Vec<_> = seen.iter().map(|s| s.header("x-amz-target")).collect();
    assert_eq!(
        operations,
        ["AmazonSQS.GetQueueUrl", "AmazonSQS.SendMessage"]
    );
    for request in &seen {
        assert_eq!(request.header("content-type"), "application/x-amz-json-1.0");
        assert_eq!(
            (request.parts.method.as_str(), request.parts.uri.path()),
            ("POST", "/")
        );
    }
    assert_eq!(
        seen[0].json(),
        json!({"QueueName": "ended", "QueueOwnerAWSAccountId": "123456789012"})
    );
    assert_eq!(
        seen[1].json(),
        json!({
            "QueueUrl": "http://sqs.invalid/1/ended",
            "MessageBody": "{\"a\": 1}",
            "MessageAttributes": {
                "RequestID": {"DataType": "String", "StringValue": "8ea123e4"},
                "ErrorCode": {"DataType": "Number", "StringValue": "429"},
                "ErrorMessage": {"DataType": "String", "StringValue": "Rate & more"},
            },
        })
    );
}

#[tokio::test]
async fn urls_of_queues_are_remembered_until_the_queue_is_deleted() {
    let missing = || {
        responds(
            400,
            r#"{"__type":"com.amazonaws.sqs#QueueDoesNotExist","message":"The specified queue does not exist."}"#,
        )
    };
    let script = [
        queue_url("http://sqs.invalid/1/old"),
        message_sent(),
        message_sent(),
        // The queue was deleted and recreated.
        missing(),
        queue_url("http://sqs.invalid/1/new"),
        message_sent(),
        // The queue was deleted permanently.
        missing(),
        missing(),
    ];
    let server = Server::start(script).await;
    let services = services(&server);
    let (sender, message) = (sender(), TargetMessage::new("{}"));
    let send = || services.send(&sender, QUEUE, &message);
    for _ in 0..3 {
        send().await.unwrap();
    }
    let error = send().await.unwrap_err();
    assert!(
        matches!(&error, ServiceError::Rejected { status: 400, code, .. } if code == "QueueDoesNotExist"),
        "{error}"
    );
    let seen = server.take_requests();
    let sent_to: Vec<_> = seen.iter().map(|s| s.json()["QueueUrl"].clone()).collect();
    let (old, new) = (
        json!("http://sqs.invalid/1/old"),
        json!("http://sqs.invalid/1/new"),
    );
    let request = serde_json::Value::Null;
    assert_eq!(
        sent_to,
        [&request, &old, &old, &old, &request, &new, &new, &request].map(Clone::clone)
    );
    let is_bare = seen[1].json().get("MessageAttributes").is_none();
    assert!(is_bare, "no attributes, no member");
}

#[tokio::test]
async fn a_topic_is_sent_a_form() {
    let server = Server::start(success_responses(Service::Sns)).await;
    send_sample_request(&services(&server), Service::Sns)
        .await
        .unwrap();
    let seen = server.take_requests();
    assert_eq!(
        seen[0].header("content-type"),
        "application/x-www-form-urlencoded; charset=utf-8"
    );
    let text = seen[0].text();
    assert!(
        text.starts_with("Action=Publish&Version=2010-03-31&TopicArn=arn%3Aaws%3Asns%3Aeu-west-1%3A123456789012%3Aended&Message=%7B%22a%22%3A%201%7D&"),
        "{text}"
    );
    assert!(
        text.contains("&MessageAttributes.entry.2.Name=ErrorMessage&MessageAttributes.entry.2.Value.DataType=String&MessageAttributes.entry.2.Value.StringValue=Rate%20%26%20more&"),
        "{text}"
    );
}

#[tokio::test]
async fn an_object_is_put_at_its_path_whatever_its_key() {
    let keys = [
        ("f/1 $.json", "/ended/f/1%20%24.json"),
        ("//a/\u{e9}?#%2e", "/ended///a/%C3%A9%3F%23%252e"),
    ];
    let server = Server::start([responds(200, ""), responds(200, ""), responds(200, "")]).await;
    let services_at = services(&server);
    for (key, path) in keys {
        let body = Bytes::from_static(b"{}");
        services_at
            .put_object(&sender(), BUCKET, key, body)
            .await
            .unwrap();
        let seen = server.take_requests();
        assert_eq!(
            (seen[0].parts.method.as_str(), seen[0].parts.uri.path()),
            ("PUT", path)
        );
        assert_eq!(seen[0].header("content-type"), "application/json");
        assert_eq!(
            seen[0].header("x-amz-content-sha256"),
            "44136fa355b3678a1146ad16f7e8649e94fb4fc21fe77e8310c060f61caaff8a"
        );
        assert_eq!(seen[0].text(), "{}");
    }
    let mut below = options(&server, HumanDuration::from_secs(30));
    below.s3.url.push_str("/store/");
    send_sample_request(&services_with(&below), Service::S3)
        .await
        .unwrap();
    assert_eq!(
        server.take_requests()[0].parts.uri.path(),
        "/store/ended/f/1%20%24.json"
    );
}

#[tokio::test]
async fn a_bus_is_put_one_event() {
    let server = Server::start(success_responses(Service::EventBridge)).await;
    send_sample_request(&services(&server), Service::EventBridge)
        .await
        .unwrap();
    let seen = server.take_requests();
    assert_eq!(seen[0].header("content-type"), "application/x-amz-json-1.1");
    assert_eq!(seen[0].header("x-amz-target"), "AWSEvents.PutEvents");
    assert_eq!(
        seen[0].json(),
        json!({"Entries": [{
            "EventBusName": BUS,
            "Source": "lambda",
            "DetailType": "Lambda Function Invocation Result - Success",
            "Detail": "{\"version\":\"1.0\"}",
            "Resources": [BUS, FUNCTION],
            "Time": 1_574_632_367,
        }]})
    );
}

#[tokio::test]
async fn requests_are_signed_for_the_service_and_its_region_if_there_is_a_key() {
    for service in ALL {
        let server = Server::start(
            [
                success_responses(service),
                success_responses(service),
                success_responses(service),
            ]
            .concat(),
        )
        .await;
        let mut options = options(&server, HumanDuration::from_secs(30));
        let scopes = async |options: &ServicesOptions| {
            send_sample_request(&services_with(options), service)
                .await
                .unwrap();
            let seen = server.take_requests();
            seen.into_iter().map(|s| s.signed_for).collect::<Vec<_>>()
        };
        let signed = |region: &str| Some((service.id().to_owned(), region.to_owned()));
        let only =
            |seen: Vec<_>, expected| assert!(seen.iter().all(|s| *s == expected), "{seen:?}");
        only(scopes(&options).await, signed("eu-west-1"));
        for endpoint in each(&mut options) {
            endpoint.region = "cn-north-1".to_owned();
        }
        only(scopes(&options).await, signed("cn-north-1"));
        for endpoint in each(&mut options) {
            endpoint.access_key_id.clear();
            endpoint.secret_access_key = Secret::default();
        }
        only(scopes(&options).await, None);
    }
}

fn each(options: &mut ServicesOptions) -> [&mut EndpointOptions; 4] {
    [
        &mut options.sqs,
        &mut options.sns,
        &mut options.s3,
        &mut options.events,
    ]
}

#[tokio::test]
async fn secrets_are_not_shown() {
    let server = Server::start([]).await;
    let options = options(&server, HumanDuration::from_secs(30));
    let output = format!("{options:?} {:?}", services_with(&options));
    assert!(
        output.contains(KEY_ID) && !output.contains(SECRET),
        "{output}"
    );
}

#[tokio::test]
async fn an_object_is_read_in_the_version_that_is_named() {
    let server = Server::start(vec![responds(200, "archive")]).await;
    let object = ObjectName {
        bucket: "b",
        key: "a b/c.zip",
        version: Some("v 1"),
    };
    let read = services(&server).get_object(object, 7).await;
    assert_eq!(read.unwrap(), "archive");
    let seen = server.take_requests();
    assert_eq!(seen[0].parts.method, "GET");
    assert_eq!(seen[0].parts.uri, "/b/a%20b/c.zip?versionId=v%201");
}

#[tokio::test]
async fn an_object_that_is_too_large_is_not_read_to_its_end() {
    let server = Server::start(vec![responds(200, "archive")]).await;
    let object = ObjectName {
        bucket: "b",
        key: "c.zip",
        version: None,
    };
    let error = services(&server).get_object(object, 6).await.unwrap_err();
    let expected = ServiceError::TooLarge {
        service: Service::S3,
        limit_bytes: 6,
    };
    assert_eq!(error, expected);
    assert_eq!(server.take_requests()[0].parts.uri, "/b/c.zip");
}

#[tokio::test]
async fn a_key_service_opens_what_it_sealed() {
    let script = [
        responds(200, r#"{"KeyId":"k","Plaintext":"aHVzaA=="}"#),
        responds(400, r#"{"__type":"InvalidCiphertextException"}"#),
    ];
    let server = Server::start(script).await;
    let options = options(&server, HumanDuration::from_secs(30)).sqs;
    let kms = crate::Kms::new(&options, "eu-west-1", &node_env()).unwrap();
    assert_eq!(kms.decrypt("c2VhbGVk").await.unwrap(), "aHVzaA==");
    let rejected = kms.decrypt("b3RoZXI=").await.unwrap_err().to_string();
    assert!(rejected.contains("InvalidCiphertext"), "{rejected}");
    let seen = server.take_requests();
    assert_eq!(seen[0].header("x-amz-target"), "TrentService.Decrypt");
    assert_eq!(seen[0].json(), json!({"CiphertextBlob": "c2VhbGVk"}));
}

#[tokio::test]
async fn an_empty_queue_may_say_so_in_any_form() {
    let script = [
        queue_url("http://sqs.invalid/1/ended"),
        responds(200, "{}"),
        responds(200, r#"{"Messages":null}"#),
        responds(200, r#"{"Messages":[]}"#),
    ];
    let server = Server::start(script).await;
    let services = services(&server);
    for _ in 0..3 {
        let sender = sender();
        let received = services.receive_from_queue(&sender, QUEUE, 10, Duration::ZERO);
        assert!(received.await.unwrap().is_empty());
    }
}

#[tokio::test]
async fn messages_are_taken_off_though_others_stay() {
    let script = [
        queue_url("http://sqs.invalid/1/ended"),
        responds(400, r#"{"__type":"InvalidAddress"}"#),
        responds(
            200,
            r#"{"Successful":[{"Id":"0"}],"Failed":[{"Id":"1","Code":"InternalError","SenderFault":false}]}"#,
        ),
        responds(200, r#"{"Successful":[{"Id":"0"}],"Failed":[]}"#),
    ];
    let server = Server::start(script).await;
    let numbers: Vec<String> = (0..12).map(|n| n.to_string()).collect();
    let handles: Vec<&str> = numbers.iter().map(String::as_str).collect();
    let deleted = services(&server)
        .delete_from_queue(&sender(), QUEUE, &handles)
        .await;
    assert!(
        matches!(&deleted, Err(ServiceError::Rejected { code, .. }) if code == "InvalidAddress"),
        "{deleted:?}"
    );
    let seen = server.take_requests();
    let sent: Vec<_> = seen.iter().map(|s| s.json()["Entries"].clone()).collect();
    let entry = |id: &str, handle: &str| json!({"Id": id, "ReceiptHandle": handle});
    assert_eq!(sent[2], json!([entry("0", "10"), entry("1", "11")]));
    assert_eq!(sent[3..], [json!([entry("0", "11")])]);
}
