//! Delivers a message to one subscriber. An attempt that fails transiently is retried (`retries`).
//! A message that cannot be delivered goes to the subscription's dead-letter queue.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hearth_core::Arn;
use hearth_core::store::JsonBody;
use hearth_kit::deliveries::{Delivery, DeliveryAttempt, DeliveryFuture, DeliveryOutcome};
use hearth_kit::requests::{Attributes, MessageAttribute};
use hearth_kit::{CallError, Context, Error, RequestInfo, Target, TargetMessage};
use http::Request;
use http::header::{ACCEPT_ENCODING, CONTENT_TYPE, USER_AGENT};
use serde::{Deserialize, Serialize};

use crate::arn::TopicArn;
use crate::attributes::ROLE;
use crate::documents::{Subscription, SubscriptionView, Topic};
use crate::notice::{ConfirmationLink, SubscriberMessage, time};
use crate::retries::DeliveryRetryPolicy;
use crate::subscriptions::full_arn;
use crate::topics::arn_of;
use crate::{PRINCIPAL, endpoints, metrics, signer};

/// The retry delay after a dead-letter queue did not respond.
const AFTER_DEAD_LETTERS: Duration = Duration::from_secs(20);
/// The maximum number of message attributes that a queue accepts. "If you map more than ten message
/// attributes, the message is discarded."
const ATTRIBUTES_MAX: usize = 10;

/// The metadata of a queued delivery, which identifies the subscriber.
#[derive(Debug, Serialize, Deserialize)]
struct SubscriberRef {
    /// The name of the subscription's document.
    name: String,
    /// The id of the message, by which operators find its deliveries.
    message: String,
    /// A copy of the subscription, for a subscribe or unsubscribe confirmation. The stored
    /// subscription may be deleted before the delivery.
    subscription: Option<Subscription>,
}

/// Whether a confirmation message is about a new subscription or a deleted one.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ConfirmationKind {
    Subscribed,
    Unsubscribed,
}

/// Returns the delivery of a message to a subscription.
pub(crate) fn delivery(
    name: &str,
    notice: &SubscriberMessage,
    payload: Bytes,
    subscription: Option<Subscription>,
) -> Result<Delivery, Error> {
    let receiver = SubscriberRef {
        name: name.to_owned(),
        message: notice.id.clone(),
        subscription,
    };
    let details = JsonBody::from_value(&receiver);
    Ok(Delivery {
        service: crate::MODEL.client,
        to: name.to_owned(),
        details: details.map_err(|error| Error::internal_failure(error.to_string()))?,
        payload,
    })
}

/// Serializes a message as the payload of its deliveries.
pub(crate) fn payload(notice: &SubscriberMessage) -> Result<Bytes, Error> {
    let text = serde_json::to_vec(notice);
    let text = text.map_err(|error| Error::internal_failure(error.to_string()))?;
    Ok(text.into())
}

/// Asks a receiver to confirm a subscription, or to restore a deleted one.
pub(crate) async fn request_confirmation(
    home: &Context,
    arn: &TopicArn,
    name: &str,
    subscription: &Subscription,
    occasion: ConfirmationKind,
) -> Result<(), Error> {
    // No confirmation is sent by email, because Hearth has no mail server to send it through.
    if subscription.protocol.starts_with("email") {
        return Ok(());
    }
    let topic = arn_of(home, &arn.name);
    let (kind, text) = match occasion {
        ConfirmationKind::Subscribed => (
            "SubscriptionConfirmation",
            format!(
                "You have chosen to subscribe to the topic {topic}.\nTo confirm the subscription, visit the SubscribeURL included in this message."
            ),
        ),
        ConfirmationKind::Unsubscribed => (
            "UnsubscribeConfirmation",
            format!(
                "You have chosen to deactivate subscription {}.\nTo cancel this operation and restore the subscription, visit the SubscribeURL included in this message.",
                full_arn(home, name)
            ),
        ),
    };
    let mut notice = SubscriberMessage {
        id: home.uuid(),
        topic_arn: topic,
        subject: None,
        text,
        time: time(home.platform.unix_ms()),
        attributes: BTreeMap::new(),
        group_id: None,
        fifo: None,
        signed: None,
        link: Some(ConfirmationLink {
            kind: kind.to_owned(),
            token: subscription.token.clone().unwrap_or_default(),
        }),
        origin: home.urls().service("sns"),
        trace_id: home.request.trace_id.clone(),
    };
    notice.signed = Some(signer::sign(home, &notice, "1").await?);
    home.enqueue_delivery(delivery(
        name,
        &notice,
        payload(&notice)?,
        Some(subscription.clone()),
    )?)
    .await
}

/// Attempts a delivery.
pub(crate) fn attempt<'a>(cx: &'a Context, attempt: &'a DeliveryAttempt) -> DeliveryFuture<'a> {
    Box::pin(async move {
        let receiver = attempt.details.read::<SubscriberRef>();
        let notice = hearth_core::json::from_accepted::<SubscriberMessage>(&attempt.payload);
        let (receiver, notice) = match (receiver, notice) {
            (Ok(receiver), Ok(notice)) => (receiver, notice),
            (Err(error), _) | (_, Err(error)) => return DeliveryOutcome::unreadable(&error),
        };
        let view = match receiver.subscription {
            Some(subscription) => Ok(Some(Arc::new(SubscriptionView::of(subscription)))),
            None => view(cx, &receiver.name).await,
        };
        match view {
            Ok(None) => DeliveryOutcome::dropped("The subscription was deleted."),
            Ok(Some(view)) => {
                let sending = SubscriberDelivery {
                    cx: &tracing(cx, &notice),
                    notice: &notice,
                    subscription: &view.subscription,
                    arn: &full_arn(cx, &receiver.name),
                };
                sending.attempt(attempt.number).await
            }
            Err(error) => DeliveryOutcome::interrupted(AFTER_DEAD_LETTERS, error),
        }
    })
}

fn failed(reason: impl Into<String>) -> DeliveryOutcome {
    let reason = reason.into();
    DeliveryOutcome::Failed { reason }
}

/// Returns the context of the publisher's trace, so that functions and queues continue the trace.
fn tracing(cx: &Context, notice: &SubscriberMessage) -> Context {
    let request_info = RequestInfo {
        trace_id: notice.trace_id.clone(),
        ..cx.request.clone()
    };
    Context {
        request: request_info,
        ..cx.clone()
    }
}

/// Returns a subscription from the gateway's in-memory mirror, or from the store if it is too new
/// to be mirrored.
async fn view(cx: &Context, name: &str) -> Result<Option<Arc<SubscriptionView>>, Error> {
    if let Some(view) = cx.watched::<Subscription>(name) {
        return Ok(Some(view));
    }
    let found = cx.get::<Subscription>(name).await?;
    Ok(found.map(|found| Arc::new(SubscriptionView::of(found.value))))
}

/// One message being delivered to one subscriber.
struct SubscriberDelivery<'a> {
    cx: &'a Context,
    notice: &'a SubscriberMessage,
    subscription: &'a Subscription,
    /// The ARN of the subscription.
    arn: &'a str,
}

impl SubscriberDelivery<'_> {
    fn count(&self, name: &str) {
        let topic_arn = &self.notice.topic_arn;
        metrics::count(self.cx, topic_arn, &[(name, "Count", 1.0)]);
    }

    async fn attempt(&self, number: u32) -> DeliveryOutcome {
        let endpoint = &self.subscription.endpoint;
        let sent = match &*self.subscription.protocol {
            "sqs" => self.enqueue(endpoint).await,
            "lambda" => self.invoke(endpoint).await,
            "firehose" => self.record(endpoint).await,
            protocol => match endpoints::unreachable(protocol) {
                None => self.post(endpoint).await,
                Some(why) => Err(CallError::new("EndpointError", why, 400)),
            },
        };
        let Err(failure) = sent else {
            self.count("NumberOfNotificationsDelivered");
            return DeliveryOutcome::Done;
        };
        let pause = failure.is_retryable().then(|| self.retries().pause(number));
        if let Some(after) = pause.flatten() {
            let reason = failure.to_string();
            return DeliveryOutcome::Retry { after, reason };
        }
        self.count("NumberOfNotificationsFailed");
        let Some(queue) = self.subscription.dead_letters() else {
            return failed(failure.to_string());
        };
        match self.enqueue(&queue).await {
            Ok(()) => DeliveryOutcome::DeadLettered {
                reason: failure.to_string(),
            },
            Err(failure) if failure.is_retryable() => DeliveryOutcome::Retry {
                after: AFTER_DEAD_LETTERS,
                reason: failure.to_string(),
            },
            Err(failure) => failed(failure.to_string()),
        }
    }

    /// Returns the retry policy: the subscription's, then the topic's.
    // Harmless: the same parsers accepted the policies before they were stored.
    fn retries(&self) -> DeliveryRetryPolicy {
        if !endpoints::is_web(&self.subscription.protocol) {
            return DeliveryRetryPolicy::OF_SERVICES;
        }
        let configured = self.subscription.attributes.get("DeliveryPolicy");
        let configured =
            configured.and_then(|text| DeliveryRetryPolicy::from_subscription_policy(text).ok());
        let of_topic = || {
            let name = Arn::parse(&self.notice.topic_arn)?.resource;
            let view = self.cx.watched::<Topic>(name)?;
            DeliveryRetryPolicy::from_topic_policy(view.topic.attributes.get("DeliveryPolicy")?)
                .ok()
        };
        configured.or_else(of_topic).unwrap_or_default()
    }

    /// Sends a message on behalf of the topic. The target's policy must allow it.
    async fn send_to(&self, arn: &str, message: TargetMessage<'_>) -> Result<(), CallError> {
        let source = &self.notice.topic_arn;
        Target::new(arn)
            .send_as(self.cx, PRINCIPAL, source, message)
            .await
    }

    async fn invoke(&self, function_arn: &str) -> Result<(), CallError> {
        let event = self.notice.event(self.arn);
        self.send_to(function_arn, TargetMessage::new(&event)).await
    }

    /// Sends the message to a delivery stream, as a line of JSON.
    async fn record(&self, stream_arn: &str) -> Result<(), CallError> {
        let role = self.subscription.attributes.get(ROLE);
        let role = role.map_or("", String::as_str);
        let owner = self.subscription.owner.parse();
        let owner =
            owner.map_err(|_| CallError::new("InvalidParameter", "The owner is invalid.", 400))?;
        let cx = self.cx.in_account(&owner);
        let cx = cx.assume_role(role, PRINCIPAL, &self.notice.topic_arn)?;
        let text = if self.subscription.is_raw() {
            self.notice.text.clone()
        } else {
            let signed = None;
            let notice = self.notice.clone();
            SubscriberMessage { signed, ..notice }.document(self.arn)
        };
        let line = format!("{text}\n");
        Target::new(stream_arn)
            .send(&cx, TargetMessage::new(&line))
            .await
    }

    /// Sends the message to a queue.
    async fn enqueue(&self, queue_arn: &str) -> Result<(), CallError> {
        let notice = self.notice;
        let is_raw = self.subscription.is_raw() && notice.link.is_none();
        let body = if is_raw {
            notice.text.clone()
        } else {
            notice.document(self.arn)
        };
        let mut message = TargetMessage::new(&body);
        if is_raw && notice.attributes.len() > ATTRIBUTES_MAX {
            let text = "A queue accepts at most 10 message attributes.";
            return Err(CallError::new("InvalidParameter", text, 400));
        }
        if is_raw {
            message.attributes = self.queue_attributes();
        }
        // The trace header is passed to the queue only if the trace is sampled, or if it carries
        // the invocation counts (`Lineage`) that detect recursive loops.
        let trace_id = &notice.trace_id;
        if trace_id.contains("Sampled=1") || trace_id.contains("Lineage=") {
            message.trace_header = Some(trace_id);
        }
        if notice.fifo.is_some() == queue_arn.ends_with(".fifo") {
            message.key = notice.group_id.as_deref();
            message.deduplication_id = notice.fifo.as_ref().map(|fifo| &*fifo.deduplication_id);
        }
        self.send_to(queue_arn, message).await
    }

    fn queue_attributes(&self) -> Attributes {
        let all = self.notice.attributes.iter().map(|(name, one)| {
            let mut attribute = MessageAttribute::text(&one.kind, &one.value);
            if one.is_binary() {
                attribute.binary_value = attribute.string_value.take();
            }
            (name.clone(), attribute)
        });
        all.collect()
    }

    /// Sends the message to an HTTP endpoint.
    async fn post(&self, url: &str) -> Result<(), CallError> {
        let notice = self.notice;
        let is_raw = self.subscription.is_raw() && notice.link.is_none();
        let mut request = Request::post(url)
            .header(CONTENT_TYPE, "text/plain; charset=UTF-8")
            .header(USER_AGENT, "Amazon Simple Notification Service Agent")
            .header(ACCEPT_ENCODING, "gzip,deflate")
            .header("x-amz-sns-message-type", notice.kind())
            .header("x-amz-sns-message-id", &notice.id)
            .header("x-amz-sns-topic-arn", &notice.topic_arn);
        if notice.kind() != "SubscriptionConfirmation" {
            request = request.header("x-amz-sns-subscription-arn", self.arn);
        }
        if is_raw {
            request = request.header("x-amz-sns-rawdelivery", "true");
        }
        let body = if is_raw {
            notice.text.clone()
        } else {
            notice.document(self.arn)
        };
        let request = request.body(Bytes::from(body));
        let request =
            request.map_err(|error| CallError::new("InvalidEndpoint", error.to_string(), 400))?;
        let status = self.cx.platform.fetch(self.cx, request).await?.status();
        if status.is_success() {
            Ok(())
        } else {
            Err(CallError::new(
                "EndpointError",
                status.to_string(),
                status.as_u16(),
            ))
        }
    }
}
