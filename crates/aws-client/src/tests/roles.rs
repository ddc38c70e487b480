//! Tests of functions' requests with the credentials of their roles.

use hearth_node::config::HumanDuration;

use super::server::{KEY_ID, NOW_MS, SECRET, Server, message_sent, responds};
use super::*;

/// Returns an STS response, with credentials that expire in `lasting_s` seconds.
fn credentials_response(lasting_s: i64) -> server::ScriptedResponse {
    let now = i64::try_from(NOW_MS / 1_000).unwrap();
    let end = time::OffsetDateTime::from_unix_timestamp(now + lasting_s).unwrap();
    let end = end.format(&time::format_description::well_known::Rfc3339);
    responds(
        200,
        format!(
            "<AssumeRoleWithWebIdentityResponse xmlns=\"https://sts.amazonaws.com/doc/2011-06-15/\"><AssumeRoleWithWebIdentityResult>\
             <Credentials><AccessKeyId>{KEY_ID}</AccessKeyId><SecretAccessKey>{SECRET}</SecretAccessKey>\
             <SessionToken>session</SessionToken><Expiration>{}</Expiration></Credentials>\
             </AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>",
            end.unwrap()
        ),
    )
}

fn services_as_role(server: &Server) -> Services {
    let mut options = options(server, HumanDuration::from_secs(30));
    options.s3.as_role = true;
    options.s3.access_key_id = "AKIDOTHER".to_owned();
    options.sts.url = server.url();
    services_with(&options)
}

#[tokio::test]
async fn an_identity_token_is_exchanged_once_for_the_credentials_of_many_requests() {
    let server = Server::start([
        credentials_response(3_600),
        responds(200, ""),
        responds(200, ""),
    ])
    .await;
    let services = services_as_role(&server);
    for _ in 0..2 {
        send_sample_request(&services, Service::S3).await.unwrap();
    }
    let seen = server.take_requests();
    assert_eq!(
        seen[0].text(),
        "Action=AssumeRoleWithWebIdentity&Version=2011-06-15&RoleArn=arn%3Aaws%3Aiam%3A%3A123456789012%3Arole%2Fr\
         &RoleSessionName=f-&WebIdentityToken=to.k.en"
    );
    assert_eq!(seen[0].signed_for, None);
    assert_eq!(seen.len(), 3);
    for put in &seen[1..] {
        assert_eq!(put.header("x-amz-security-token"), "session");
        assert!(put.signed_for.is_some());
    }
}

#[tokio::test]
async fn a_role_that_may_not_look_up_a_queue_can_send_to_it() {
    let denied = r#"{"__type":"com.amazon.coral.service#AccessDeniedException"}"#;
    let server = Server::start([
        credentials_response(3_600),
        responds(403, denied),
        message_sent(),
    ])
    .await;
    let mut options = options(&server, HumanDuration::from_secs(30));
    options.sqs.as_role = true;
    options.sts.url = server.url();
    send_sample_request(&services_with(&options), Service::Sqs)
        .await
        .unwrap();
    let sent = server.take_requests()[2].json();
    assert_eq!(
        sent["QueueUrl"],
        format!("{}/123456789012/ended", server.url())
    );
}

#[tokio::test]
async fn credentials_that_are_about_to_end_are_not_used_again() {
    let server = Server::start([
        credentials_response(59),
        responds(200, ""),
        credentials_response(59),
        responds(200, ""),
    ])
    .await;
    let services = services_as_role(&server);
    for _ in 0..2 {
        send_sample_request(&services, Service::S3).await.unwrap();
    }
    assert_eq!(server.take_requests().len(), 4);
}

#[tokio::test]
async fn nothing_is_sent_for_a_role_without_identity_or_permission() {
    let rejection = "<ErrorResponse><Error><Code>AccessDenied</Code><Message>Not you.</Message></Error></ErrorResponse>";
    let server = Server::start([responds(403, rejection)]).await;
    let services = services_as_role(&server);
    let error = send_sample_request(&services, Service::S3)
        .await
        .unwrap_err();
    assert_eq!(
        error.to_string(),
        "STS rejected the request with 403 AccessDenied: Not you."
    );
    assert_eq!(server.take_requests().len(), 1);
    let foreign = Sender {
        token: Box::new(|| None),
        ..sender()
    };
    let error = services.put_object(&foreign, BUCKET, "k", Bytes::new());
    let error = error.await.unwrap_err();
    assert!(matches!(error, ServiceError::NoIdentity { .. }), "{error}");
    assert!(server.take_requests().is_empty());
}

#[tokio::test]
async fn credentials_are_those_of_one_account() {
    let server = Server::start([credentials_response(3_600), responds(200, "")]).await;
    let services = services_as_role(&server);
    send_sample_request(&services, Service::S3).await.unwrap();
    // This function has the same name as the first one and claims the same role, but has no
    // identity token for that role.
    let foreign = Sender {
        account: "210987654321",
        token: Box::new(|| None),
        ..sender()
    };
    let error = services.put_object(&foreign, BUCKET, "k", Bytes::new());
    let error = error.await.unwrap_err();
    assert!(matches!(error, ServiceError::NoIdentity { .. }), "{error}");
}

#[tokio::test]
async fn resources_of_another_account_need_credentials_of_the_role() {
    let server = Server::start([]).await;
    let foreign = Sender {
        account: "210987654321",
        ..sender()
    };
    let shared = services(&server);
    let error = shared
        .send_to_queue(&foreign, QUEUE, &TargetMessage::new("{}"))
        .await;
    let expected = ServiceError::ForeignFunction {
        service: Service::Sqs,
        owner: ACCOUNT.to_owned(),
    };
    assert_eq!(error.unwrap_err(), expected);
    let arn = QUEUE.replace(ACCOUNT, foreign.account);
    let error = shared
        .send_to_queue(&sender(), &arn, &TargetMessage::new("{}"))
        .await;
    let expected = ServiceError::Foreign {
        service: Service::Sqs,
        arn: arn.clone(),
    };
    assert_eq!(error.unwrap_err(), expected);
    // The other account must not use this ARN, because on the external server it would name the
    // operator's queue.
    assert!(shared.check_owner(foreign.account, &arn).is_err());
    assert!(server.take_requests().is_empty());
    let mut options = options(&server, HumanDuration::from_secs(30));
    options.sqs.as_role = true;
    options.sts.url = server.url();
    let by_role = services_with(&options);
    for (arn, is_shared, is_by_role) in [
        (QUEUE, false, true),
        (TOPIC, false, false),
        (BUS, false, false),
        (BUCKET, true, true),
        (FUNCTION, true, true),
    ] {
        let may = |services: &Services| services.check_owner(foreign.account, arn).is_ok();
        assert_eq!(
            (may(&shared), may(&by_role)),
            (is_shared, is_by_role),
            "{arn}"
        );
        shared.check_owner(ACCOUNT, arn).unwrap();
        let nowhere = services_with(&ServicesOptions::default());
        nowhere.check_owner(foreign.account, arn).unwrap();
    }
}
