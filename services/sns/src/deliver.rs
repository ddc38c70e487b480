//! Delivers a message to one subscriber. An attempt that fails transiently is retried (`retries`).
//! A message that cannot be delivered goes to the subscription's dead-letter queue.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hearth_core::Arn;
use hearth_core::store::Body;
use hearth_kit::deliveries::{Attempt, Delivering, Delivery, Outcome};
use hearth_kit::requests::{Attributes, MessageAttribute};
use hearth_kit::{Asked, Context, Error, Failure, Target, TargetMessage};
use http::Request;
use http::header::{ACCEPT_ENCODING, CONTENT_TYPE, USER_AGENT};
use serde::{Deserialize, Serialize};

use crate::arn::TopicArn;
use crate::attributes::ROLE;
use crate::documents::{Subscription, SubscriptionView, Topic};
use crate::notice::{Link, Notice, time};
use crate::retries::Retries;
use crate::subscriptions::full_arn;
use crate::topics::arn_of;
use crate::{PRINCIPAL, endpoints, metrics, signer};

/// The delay after a dead-letter queue did not respond.
const AFTER_DEAD_LETTERS: Duration = Duration::from_secs(20);
/// The maximum number of message attributes that a queue accepts. "If you map more than ten message
/// attributes, the message is discarded."
const ATTRIBUTES_MAX: usize = 10;

/// The details of a delivery.
#[derive(Debug, Serialize, Deserialize)]
struct Receiver {
    /// The name of the subscription's document.
    name: String,
    /// The id of the message, by which operators find its deliveries.
    #[serde(default)]
    message: String,
    /// The subscription, for a message about the subscription itself. It may be deleted by now.
    subscription: Option<Subscription>,
}

/// The reason for a message about the subscription itself.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Occasion {
    Subscribed,
    Unsubscribed,
}

/// Returns the delivery of a message to a subscription.
pub(crate) fn delivery(
    name: &str,
    (notice, payload): (&Notice, Bytes),
    subscription: Option<Subscription>,
) -> Result<Delivery, Error> {
    let receiver = Receiver {
        name: name.to_owned(),
        message: notice.id.clone(),
        subscription,
    };
    let details = Body::of(&receiver);
    Ok(Delivery {
        service: "sns",
        to: name.to_owned(),
        details: details.map_err(|error| Error::internal_failure(error.to_string()))?,
        payload,
    })
}

/// Returns the bytes of a message for its deliveries.
pub(crate) fn payload(notice: &Notice) -> Result<Bytes, Error> {
    let text = serde_json::to_vec(notice);
    let text = text.map_err(|error| Error::internal_failure(error.to_string()))?;
    Ok(text.into())
}

/// Asks a receiver to confirm a subscription, or to restore a deleted one.
pub(crate) async fn ask(
    home: &Context,
    arn: &TopicArn,
    name: &str,
    subscription: &Subscription,
    occasion: Occasion,
) -> Result<(), Error> {
    // Email would need the operator's mail server, which Hearth does not know.
    if subscription.protocol.starts_with("email") {
        return Ok(());
    }
    let topic = arn_of(home, &arn.name);
    let (kind, text) = match occasion {
        Occasion::Subscribed => (
            "SubscriptionConfirmation",
            format!(
                "You have chosen to subscribe to the topic {topic}.\nTo confirm the subscription, visit the SubscribeURL included in this message."
            ),
        ),
        Occasion::Unsubscribed => (
            "UnsubscribeConfirmation",
            format!(
                "You have chosen to deactivate subscription {}.\nTo cancel this operation and restore the subscription, visit the SubscribeURL included in this message.",
                full_arn(home, name)
            ),
        ),
    };
    let mut notice = Notice {
        id: home.uuid(),
        topic_arn: topic,
        subject: None,
        text,
        time: time(home.platform.unix_ms()),
        attributes: BTreeMap::new(),
        group_id: None,
        fifo: None,
        signed: None,
        link: Some(Link {
            kind: kind.to_owned(),
            token: subscription.token.clone().unwrap_or_default(),
        }),
        origin: home.asked.origin.clone(),
        trace_id: home.asked.trace_id.clone(),
    };
    notice.signed = Some(signer::sign(home, &notice, "1").await?);
    home.promise(delivery(
        name,
        (&notice, payload(&notice)?),
        Some(subscription.clone()),
    )?)
    .await
}

/// Attempts a delivery.
pub(crate) fn attempt<'a>(cx: &'a Context, attempt: &'a Attempt) -> Delivering<'a> {
    Box::pin(async move {
        let receiver = attempt.details.read::<Receiver>();
        let notice = hearth_core::json::from_slice::<Notice>(&attempt.payload);
        let (Ok(receiver), Ok(notice)) = (receiver, notice) else {
            return failed("The message cannot be read.");
        };
        let view = match receiver.subscription {
            Some(subscription) => Ok(Some(Arc::new(SubscriptionView::of(subscription)))),
            None => view(cx, &receiver.name).await,
        };
        match view {
            // The subscription was deleted.
            Ok(None) => Outcome::Done,
            Ok(Some(view)) => {
                let sending = Sending {
                    cx: &tracing(cx, &notice),
                    notice: &notice,
                    subscription: &view.subscription,
                    arn: &full_arn(cx, &receiver.name),
                };
                sending.attempt(attempt.number).await
            }
            Err(_) => Outcome::Again {
                after: AFTER_DEAD_LETTERS,
            },
        }
    })
}

fn failed(reason: impl Into<String>) -> Outcome {
    let reason = reason.into();
    Outcome::Failed { reason }
}

/// Returns the context of the publisher's trace, so that functions and queues continue the trace.
fn tracing(cx: &Context, notice: &Notice) -> Context {
    let asked = Asked {
        trace_id: notice.trace_id.clone(),
        ..cx.asked.clone()
    };
    Context {
        asked,
        ..cx.clone()
    }
}

/// Returns a subscription from the mirror, or from the store if it is new.
async fn view(cx: &Context, name: &str) -> Result<Option<Arc<SubscriptionView>>, Error> {
    if let Some(view) = cx.watched::<Subscription>(name) {
        return Ok(Some(view));
    }
    let found = cx.get::<Subscription>(name).await?;
    Ok(found.map(|found| Arc::new(SubscriptionView::of(found.value))))
}

/// One message being delivered to one subscriber.
struct Sending<'a> {
    cx: &'a Context,
    notice: &'a Notice,
    subscription: &'a Subscription,
    /// The ARN of the subscription.
    arn: &'a str,
}

impl Sending<'_> {
    fn count(&self, name: &str) {
        let topic_arn = &self.notice.topic_arn;
        metrics::count(self.cx, topic_arn, &[(name, "Count", 1.0)]);
    }

    async fn attempt(&self, number: u32) -> Outcome {
        let endpoint = &self.subscription.endpoint;
        let sent = match &*self.subscription.protocol {
            "sqs" => self.enqueue(endpoint).await,
            "lambda" => self.invoke(endpoint).await,
            "firehose" => self.record(endpoint).await,
            protocol => match endpoints::unreachable(protocol) {
                None => self.post(endpoint).await,
                Some(why) => Err(Failure::new("EndpointError", why, 400)),
            },
        };
        let Err(failure) = sent else {
            self.count("NumberOfNotificationsDelivered");
            return Outcome::Done;
        };
        let pause = failure.is_passing().then(|| self.retries().pause(number));
        if let Some(after) = pause.flatten() {
            let reason = failure.to_string();
            return Outcome::Retry { after, reason };
        }
        self.count("NumberOfNotificationsFailed");
        let Some(queue) = self.subscription.dead_letters() else {
            return failed(failure.to_string());
        };
        match self.enqueue(&queue).await {
            Ok(()) => Outcome::Done,
            Err(failure) if failure.is_passing() => Outcome::Retry {
                after: AFTER_DEAD_LETTERS,
                reason: failure.to_string(),
            },
            Err(failure) => failed(failure.to_string()),
        }
    }

    /// Returns the retry policy: the subscription's, then the topic's.
    fn retries(&self) -> Retries {
        if !endpoints::is_web(&self.subscription.protocol) {
            return Retries::OF_SERVICES;
        }
        let own = self.subscription.attributes.get("DeliveryPolicy");
        let own = own.and_then(|text| Retries::of_subscription(text).ok());
        let of_topic = || {
            let name = Arn::parse(&self.notice.topic_arn)?.resource;
            let view = self.cx.watched::<Topic>(name)?;
            Retries::of_topic(view.topic.attributes.get("DeliveryPolicy")?).ok()
        };
        own.or_else(of_topic).unwrap_or_default()
    }

    /// Sends a message on behalf of the topic. The target's policy must allow it.
    async fn send_to(&self, arn: &str, message: TargetMessage<'_>) -> Result<(), Failure> {
        let source = &self.notice.topic_arn;
        Target::new(arn)
            .send_as(self.cx, PRINCIPAL, source, message)
            .await
    }

    async fn invoke(&self, function_arn: &str) -> Result<(), Failure> {
        let event = self.notice.event(self.arn);
        self.send_to(function_arn, TargetMessage::new(&event)).await
    }

    /// Sends the message to a delivery stream, as a line of JSON.
    async fn record(&self, stream_arn: &str) -> Result<(), Failure> {
        let role = self.subscription.attributes.get(ROLE);
        let role = role.map_or("", String::as_str);
        let owner = self.subscription.owner.parse();
        let owner =
            owner.map_err(|_| Failure::new("InvalidParameter", "The owner is invalid.", 400))?;
        let cx = self.cx.in_account(&owner);
        let cx = cx.assume_role(role, PRINCIPAL, &self.notice.topic_arn)?;
        let text = match self.subscription.is_raw() {
            true => self.notice.text.clone(),
            false => {
                let signed = None;
                let notice = self.notice.clone();
                Notice { signed, ..notice }.document(self.arn)
            }
        };
        let line = format!("{text}\n");
        Target::new(stream_arn)
            .send(&cx, TargetMessage::new(&line))
            .await
    }

    /// Sends the message to a queue.
    async fn enqueue(&self, queue_arn: &str) -> Result<(), Failure> {
        let notice = self.notice;
        let is_raw = self.subscription.is_raw() && notice.link.is_none();
        let body = match is_raw {
            true => notice.text.clone(),
            false => notice.document(self.arn),
        };
        let mut message = TargetMessage::new(&body);
        if is_raw && notice.attributes.len() > ATTRIBUTES_MAX {
            let text = "A queue takes at most 10 attributes of a message.";
            return Err(Failure::new("InvalidParameter", text, 400));
        }
        if is_raw {
            message.attributes = self.queue_attributes();
        }
        // Queues get the trace only if it is recorded, or if it counts function invocations.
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
    async fn post(&self, url: &str) -> Result<(), Failure> {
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
        let body = match is_raw {
            true => notice.text.clone(),
            false => notice.document(self.arn),
        };
        let request = request.body(Bytes::from(body));
        let request =
            request.map_err(|error| Failure::new("InvalidEndpoint", error.to_string(), 400))?;
        let status = self.cx.platform.fetch(request).await?.status();
        match status.is_success() {
            true => Ok(()),
            false => Err(Failure::new(
                "EndpointError",
                status.to_string(),
                status.as_u16(),
            )),
        }
    }
}
