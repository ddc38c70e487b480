//! Delivery of log events to subscribers. Source:
//! <https://docs.aws.amazon.com/AmazonCloudWatch/latest/logs/SubscriptionFilters.html>

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use hearth_aws_protocol::ApiError;
use hearth_core::store::JsonBody;
use hearth_core::{Arn, Backoff};
use hearth_kit::deliveries::{Delivery, DeliveryAttempt, DeliveryFuture, DeliveryOutcome};
use hearth_kit::requests::Invoke;
use hearth_kit::{CallError, Context, TargetMessage};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::destinations;
use super::errors::invalid;

/// The principal of this service in policies.
const PRINCIPAL: &str = "logs.amazonaws.com";
/// How long a delivery is retried, as on AWS.
const TRIED: Duration = Duration::from_hours(24);
const BACKOFF: Backoff = Backoff::from_millis(2_000, 300_000);

/// The target to which a subscription filter sends log events.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SubscriptionTarget {
    /// The ARN of a Lambda function, a Kinesis stream, a Firehose delivery stream or a CloudWatch
    /// Logs destination.
    pub(super) arn: String,
    /// The role that may write to the stream.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) role: Option<String>,
}

impl SubscriptionTarget {
    /// Returns the receiving service: `lambda`, `kinesis`, `firehose`, or `logs` for a destination.
    pub(super) fn service(&self) -> &str {
        Arn::parts(&self.arn).service
    }

    pub(super) fn account(&self) -> &str {
        Arn::parts(&self.arn).account
    }

    /// Returns the target's name: the part of its ARN after the resource type.
    pub(super) fn name(&self) -> &str {
        Arn::parts(&self.arn).type_and_id().1
    }
}

/// The description of a delivery of log events to a subscriber, as queued in the message log.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct LogDelivery {
    /// The name of the log group. It is empty for a control message, which only tests that the
    /// target is reachable.
    pub(super) group: String,
    pub(super) target: SubscriptionTarget,
    /// The partition key, which determines the shard.
    pub(super) key: String,
}

/// The JSON document in which subscribers receive log events.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct SubscriptionMessage<'a> {
    pub(super) message_type: &'a str,
    pub(super) owner: &'a str,
    pub(super) log_group: &'a str,
    pub(super) log_stream: &'a str,
    pub(super) subscription_filters: Vec<&'a str>,
    pub(super) log_events: Vec<MessageEvent<'a>>,
}

/// One log event in the JSON document that subscribers receive.
#[derive(Clone, Debug, Serialize)]
pub(super) struct MessageEvent<'a> {
    pub(super) id: String,
    pub(super) timestamp: u64,
    pub(super) message: &'a str,
}

impl SubscriptionMessage<'_> {
    /// Returns the gzipped document.
    pub(super) fn pack(&self) -> Bytes {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
        serde_json::to_writer(&mut encoder, self).expect("a message has only strings and numbers");
        encoder
            .finish()
            .expect("writing to memory cannot fail")
            .into()
    }
}

impl LogDelivery {
    /// Returns the log group's ARN in the form that a Lambda function's resource policy names as
    /// the source of the invocation.
    fn source(&self, cx: &Context) -> String {
        cx.arn("logs", &format!("log-group:{}:*", self.group))
    }

    /// Returns the delivery of a document.
    ///
    /// # Errors
    /// The details cannot be serialized to JSON.
    pub(super) fn delivery(&self, payload: Bytes) -> Result<Delivery, ApiError> {
        let details = JsonBody::from_value(self);
        Ok(Delivery {
            service: crate::MODEL.client,
            to: self.target.arn.clone(),
            details: details.map_err(|error| ApiError::internal_failure(error.to_string()))?,
            payload,
        })
    }
}

/// Makes one attempt to deliver log events to a subscriber.
pub(super) fn attempt<'a>(cx: &'a Context, attempt: &'a DeliveryAttempt) -> DeliveryFuture<'a> {
    Box::pin(async move {
        let log_delivery = match attempt.details.read::<LogDelivery>() {
            Ok(log_delivery) => log_delivery,
            Err(error) => return DeliveryOutcome::unreadable(&error),
        };
        match send(cx, &log_delivery, &attempt.payload).await {
            Ok(()) => DeliveryOutcome::Done,
            // Drop the delivery if the function or stream was deleted, because retries for it would
            // only fill the message log.
            Err(failure) if failure.is_not_found() => DeliveryOutcome::dropped(failure),
            Err(failure) if failure.is_retryable() && attempt.age < TRIED => {
                DeliveryOutcome::Retry {
                    after: BACKOFF.delay(attempt.number.saturating_sub(1)),
                    reason: failure.to_string(),
                }
            }
            Err(failure) => DeliveryOutcome::Failed {
                reason: failure.to_string(),
            },
        }
    })
}

/// Returns the context of a role that trusts this service.
fn as_role(cx: &Context, role: Option<&str>, source: &str) -> Result<Context, CallError> {
    let role = role.unwrap_or_default();
    let regional = || cx.assume_role(role, &format!("logs.{}.amazonaws.com", cx.region), source);
    cx.assume_role(role, PRINCIPAL, source)
        .or_else(|_| regional())
}

async fn send(cx: &Context, log_delivery: &LogDelivery, content: &[u8]) -> Result<(), CallError> {
    let source = log_delivery.source(cx);
    let (cx, target) = destinations::resolve(cx, &log_delivery.target).await?;
    let receiver = hearth_kit::Target::new(&target.arn);
    if target.service() == "lambda" {
        let event = json!({ "awslogs": { "data": STANDARD.encode(content) } }).to_string();
        return receiver
            .send_as(&cx, PRINCIPAL, &source, TargetMessage::new(&event))
            .await;
    }
    let mut message = TargetMessage::new(content);
    message.key = Some(&log_delivery.key);
    receiver
        .send(&as_role(&cx, target.role.as_deref(), &source)?, message)
        .await
}

/// Checks that a target accepts log events. For a function, only the permission is checked. A
/// stream gets a control message, as on AWS.
pub(super) async fn test(cx: &Context, log_delivery: &LogDelivery) -> Result<(), ApiError> {
    let target = &log_delivery.target;
    if target.service() == "lambda" {
        let service = cx.as_service_principal(PRINCIPAL, &log_delivery.source(cx));
        return match service.send(&Invoke::dry_run(&target.arn)).await {
            Err(failure) if failure.status == 403 || failure.is_not_found() => Err(invalid(
                "Could not execute the lambda function. Make sure you have given CloudWatch Logs permission to execute your function.",
            )),
            // Ignore other errors, because a function that cannot run yet will get its events
            // later.
            _ => Ok(()),
        };
    }
    let kind = match target.service() {
        "firehose" => "Firehose",
        _ => "Kinesis",
    };
    let text = format!("CWL CONTROL MESSAGE: Checking health of destination {kind} stream.");
    let event = MessageEvent {
        id: String::new(),
        timestamp: cx.platform.unix_ms(),
        message: &text,
    };
    let message = SubscriptionMessage {
        message_type: "CONTROL_MESSAGE",
        owner: "CloudwatchLogs",
        log_group: "",
        log_stream: "",
        subscription_filters: Vec::new(),
        log_events: vec![event],
    };
    let sent = send(cx, log_delivery, &message.pack()).await;
    sent.map_err(|_| {
        invalid(format!(
            "Could not deliver test message to specified {kind} stream. Check if the given {} stream is in ACTIVE state.",
            kind.to_lowercase()
        ))
    })
}
