//! Tests of response handling and retry counts.

use hearth_node::config::HumanDuration;
use tokio::net::TcpSocket;

use super::server::{ScriptedResponse, Server, queue_url, responds, success_responses};
use super::*;
use crate::client::RESPONSE_MAX_BYTES;

/// Returns an error response in the protocol of a service.
fn error_reply(service: Service, status: u16, code: &str) -> ScriptedResponse {
    let body = match service {
        Service::DynamoDb | Service::EventBridge | Service::Kinesis | Service::Kms => {
            format!(r#"{{"__type":"{code}","message":"No."}}"#)
        }
        Service::Sqs => format!(r#"{{"__type":"com.amazonaws.sqs#{code}","message":"No."}}"#),
        Service::Sns | Service::Sts => format!(
            "<ErrorResponse><Error><Type>Sender</Type><Code>{code}</Code><Message>No.</Message></Error></ErrorResponse>"
        ),
        Service::S3 => format!("<Error><Code>{code}</Code><Message>No.</Message></Error>"),
    };
    responds(status, body)
}

fn rejected_error(service: Service, status: u16, code: &str) -> ServiceError {
    crate::error_response::rejected(service, status, code, "No.")
}

#[tokio::test]
async fn a_rejection_is_returned_with_its_code_and_not_repeated() {
    for service in ALL {
        let server = Server::start([error_reply(service, 403, "AccessDenied")]).await;
        let error = send_sample_request(&services(&server), service)
            .await
            .unwrap_err();
        assert_eq!(error, rejected_error(service, 403, "AccessDenied"));
        assert_eq!(server.take_requests().len(), 1);
    }
}

#[tokio::test]
async fn faults_and_throttles_are_tried_again_and_signed_again() {
    for service in ALL {
        let forwarding = [
            error_reply(service, 500, "InternalError"),
            error_reply(service, 400, "ThrottlingException"),
        ];
        let script = forwarding.into_iter().chain(success_responses(service));
        let server = Server::start(script).await;
        send_sample_request(&services(&server), service)
            .await
            .unwrap();
        assert_eq!(
            server.take_requests().len(),
            2 + success_responses(service).len()
        );
    }
}

#[tokio::test]
async fn three_faults_are_enough() {
    for service in ALL {
        let faults = (500..).take(9).map(|status| responds(status, "<html>"));
        let server = Server::start(faults).await;
        let error = send_sample_request(&services(&server), service)
            .await
            .unwrap_err();
        assert_eq!(error, crate::error_response::rejected(service, 502, "", ""));
        assert_eq!(server.take_requests().len(), 3);
    }
}

#[tokio::test]
async fn an_event_that_a_bus_did_not_take_is_rejected_or_tried_again() {
    let failed = |code: &str| {
        responds(
            200,
            format!(
                r#"{{"FailedEntryCount":1,"Entries":[{{"ErrorCode":"{code}","ErrorMessage":"No."}}]}}"#
            ),
        )
    };
    let script = [failed("InternalFailure"), failed("MalformedDetail")];
    let server = Server::start(script).await;
    let services = services(&server);
    let error = send_sample_request(&services, Service::EventBridge)
        .await
        .unwrap_err();
    assert_eq!(
        error,
        rejected_error(Service::EventBridge, 200, "MalformedDetail")
    );
    assert_eq!(server.take_requests().len(), 2);
}

#[tokio::test]
async fn silence_ends_at_the_timeout_of_each_attempt() {
    let server = Server::start([
        ScriptedResponse::Silence,
        ScriptedResponse::Silence,
        ScriptedResponse::Silence,
    ])
    .await;
    // The timeout is long enough that the server records each attempt even on a busy host.
    let options = options(&server, HumanDuration::from_secs(2));
    let error = send_sample_request(&services_with(&options), Service::S3)
        .await
        .unwrap_err();
    assert!(error.is_retryable());
    let text = error.to_string();
    assert!(
        text.starts_with(
            "S3 cannot be reached: no response within 2000 ms. Check url in the table endpoints.s3 of the options"
        ),
        "{text}"
    );
    assert_eq!(server.take_requests().len(), 3);
}

#[tokio::test]
async fn a_server_that_does_not_listen_is_unreachable() {
    let server = Server::start([]).await;
    let mut options = options(&server, HumanDuration::from_secs(30));
    // Bind a port without listening, so that connections are refused and no other process can take
    // the port.
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    options.sns.url = format!("http://{}", socket.local_addr().unwrap());
    let error = send_sample_request(&services_with(&options), Service::Sns)
        .await
        .unwrap_err();
    assert!(matches!(error, ServiceError::Unreachable { .. }), "{error}");
}

#[tokio::test]
async fn no_more_of_a_response_is_read_than_any_service_says() {
    for service in ALL {
        let huge = || "x".repeat(4 * RESPONSE_MAX_BYTES);
        // A success is not retried, even if its response is too long. A failure stays a failure,
        // however long its response is.
        let server = Server::start([responds(503, huge()), responds(200, huge())]).await;
        let error = send_sample_request(&services(&server), service)
            .await
            .unwrap_err();
        let limit_bytes = RESPONSE_MAX_BYTES;
        assert_eq!(
            error,
            ServiceError::TooLarge {
                service,
                limit_bytes
            }
        );
        assert_eq!(server.take_requests().len(), 2);
    }
}

#[tokio::test]
async fn redirects_are_rejections() {
    let elsewhere = Server::start([]).await;
    for service in ALL {
        let server = Server::start([ScriptedResponse::Leads(elsewhere.url())]).await;
        let error = send_sample_request(&services(&server), service)
            .await
            .unwrap_err();
        assert_eq!(error, crate::error_response::rejected(service, 307, "", ""));
    }
    assert_eq!(elsewhere.take_requests().len(), 0);
}

#[tokio::test]
async fn somebody_else_at_the_endpoint_is_noticed() {
    for service in [Service::EventBridge, Service::Sns, Service::Sqs] {
        let server = Server::start([responds(200, "It works!")]).await;
        let error = send_sample_request(&services(&server), service)
            .await
            .unwrap_err();
        assert!(matches!(error, ServiceError::Protocol { .. }), "{error}");
        assert_eq!(server.take_requests().len(), 1);
    }
    let server = Server::start([queue_url("u"), responds(200, "{}")]).await;
    let error = send_sample_request(&services(&server), Service::Sqs)
        .await
        .unwrap_err();
    assert!(
        error.to_string().contains("missing field `MessageId`"),
        "{error}"
    );
}

#[tokio::test]
async fn nothing_is_sent_to_a_service_that_is_not_configured_or_not_meant() {
    let services_of_none = services_with(&ServicesOptions::default());
    let service = Service::S3;
    let error = send_sample_request(&services_of_none, service)
        .await
        .unwrap_err();
    assert_eq!(error, ServiceError::NotConfigured { service });
    let server = Server::start([]).await;
    let services = services(&server);
    let body = Bytes::new();
    let errors = [
        services
            .send_to_queue(&sender(), TOPIC, &TargetMessage::new(""))
            .await,
        services
            .publish(&sender(), QUEUE, &TargetMessage::new(""))
            .await,
        services.put_object(&sender(), BUS, "k", body.clone()).await,
    ];
    for error in errors.map(Result::unwrap_err) {
        assert!(matches!(error, ServiceError::BadArn { .. }), "{error}");
    }
    let error = services.put_object(&sender(), BUCKET, "a/../b", body).await;
    assert!(matches!(error, Err(ServiceError::BadKey { .. })));
    assert_eq!(server.take_requests().len(), 0);
}

/// The calls' futures must be `Send`, because callers spawn them as tasks.
#[tokio::test]
async fn calls_can_be_made_from_any_thread() {
    let server = Server::start(ALL.into_iter().flat_map(success_responses)).await;
    let services = Arc::new(services(&server));
    for service in ALL {
        let services = Arc::clone(&services);
        let sent = tokio::spawn(async move { send_sample_request(&services, service).await });
        sent.await.unwrap().unwrap();
    }
}
