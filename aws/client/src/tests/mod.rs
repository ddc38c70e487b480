//! Tests of all services with a scripted server on loopback that checks every signature. They test
//! the requests, the meaning of answers and the number of attempts.

mod answers;
mod requests;
mod roles;
mod server;

use std::sync::Arc;

use bytes::Bytes;
use hearth_aws_protocol::ApiError;
use hearth_core::events::document::{BUS_SOURCE, DeadLetter, bus_detail_type};
use hearth_core::events::retry::Condition;
use hearth_core::ids::UnixMs;
use hearth_node::Seams;
use hearth_node::clock::ManualClock;
use hearth_node::config::{HumanDuration, Secret};
use hearth_node::random::SeededRandom;

use self::server::{KEY_ID, NOW_MS, SECRET, Server};
use crate::{
    BusEvent, EndpointOptions, Own, OwnCaller, Sender, Service, ServiceError, Services,
    ServicesOptions,
};

const QUEUE: &str = "arn:aws:sqs:eu-west-1:123456789012:ended";
const TOPIC: &str = "arn:aws:sns:eu-west-1:123456789012:ended";
const BUCKET: &str = "arn:aws:s3:::ended";
const BUS: &str = "arn:aws:events:eu-west-1:123456789012:event-bus/ended";
const FUNCTION: &str = "arn:aws:lambda:eu-west-1:123456789012:function:f:$LATEST";

const ALL: [Service; 4] = [
    Service::EventBridge,
    Service::S3,
    Service::Sns,
    Service::Sqs,
];

const SENDER: Sender<'_> = Sender {
    account: "123456789012",
    role: "arn:aws:iam::123456789012:role/r",
    function: "f",
    token: &|| Some("to.k.en".to_owned()),
    trace: "",
};

/// Returns the options for all services at one server, with a key. The timeout is an argument,
/// because tests of silence need a short one.
fn options(server: &Server, timeout: HumanDuration) -> ServicesOptions {
    let endpoint = EndpointOptions {
        url: server.url(),
        region: String::new(),
        access_key_id: KEY_ID.to_owned(),
        secret_access_key: Secret(SECRET.to_owned()),
        as_role: false,
        timeout,
    };
    ServicesOptions {
        sqs: endpoint.clone(),
        sns: endpoint.clone(),
        s3: endpoint.clone(),
        events: endpoint,
        ..ServicesOptions::default()
    }
}

fn seams() -> Seams {
    Seams {
        clock: Arc::new(ManualClock::new(NOW_MS)),
        random: Arc::new(SeededRandom::new(7)),
        ..Seams::system()
    }
}

fn services_with(options: &ServicesOptions) -> Services {
    let services = Services::new(options, "eu-west-1", SENDER.account, &seams()).unwrap();
    services.set_own(Arc::new(Gateway));
    services
}

/// A gateway without services, whose roles may do everything.
#[derive(Debug)]
struct Gateway;

#[async_trait::async_trait]
impl Own for Gateway {
    fn has(&self, _: &str) -> bool {
        false
    }

    async fn authorize(&self, _: &OwnCaller, _: &str, _: &str) -> Result<(), ApiError> {
        Ok(())
    }

    async fn answer(&self, _: &OwnCaller, _: http::Request<Bytes>) -> http::Response<Bytes> {
        unreachable!("it has no service")
    }
}

#[tokio::test]
async fn nothing_is_sent_without_a_gateway_that_authorizes_it() {
    let mut options = ServicesOptions::default();
    options.s3.url = "http://127.0.0.1:1".to_owned();
    let services = Services::new(&options, "eu-west-1", SENDER.account, &seams()).unwrap();
    let error = services
        .put_object(&SENDER, BUCKET, "k", Bytes::new())
        .await;
    assert!(matches!(
        error,
        Err(ServiceError::Refused { status: 503, .. })
    ));
}

fn services(server: &Server) -> Services {
    services_with(&options(server, HumanDuration::from_secs(30)))
}

fn dead_letter() -> DeadLetter {
    DeadLetter::new("8ea123e4", 429, "Rate & more")
}

/// Sends one typical request to a service.
async fn tell(services: &Services, service: Service) -> Result<(), ServiceError> {
    match service {
        Service::DynamoDb | Service::Kinesis | Service::Kms | Service::Sts => {
            unreachable!("it is told nothing")
        }
        Service::EventBridge => {
            let event = BusEvent {
                source: BUS_SOURCE,
                detail_type: bus_detail_type(Condition::Success),
                detail: r#"{"version":"1.0"}"#,
                resources: &[BUS, FUNCTION],
                time: UnixMs(NOW_MS),
            };
            services.put_event(&SENDER, BUS, event).await
        }
        Service::S3 => {
            let body = Bytes::from_static(br#"{"version":"1.0"}"#);
            services
                .put_object(&SENDER, BUCKET, "f/1 $.json", body)
                .await
        }
        Service::Sns => {
            let attributes = dead_letter().attributes();
            services
                .publish(&SENDER, TOPIC, "{\"a\": 1}", &attributes)
                .await
        }
        Service::Sqs => {
            let attributes = dead_letter().attributes();
            services
                .send_to_queue(&SENDER, QUEUE, "{\"a\": 1}", &attributes)
                .await
        }
    }
}
