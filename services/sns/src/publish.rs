//! Publishing. A successful response means that every subscriber has received the message or that
//! its delivery is queued in the log.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, Either, select};
use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use hearth_kit::deliveries::{DeliveryAttempt, DeliveryOutcome};
use hearth_kit::{Context, Error, StoredDocument, WorkKind};
use hearth_traces::ServiceSegment;
use sha2::{Digest as _, Sha256};

use crate::arn::TopicArn;
use crate::documents::{Subscription, SubscriptionView, TopicView};
use crate::entries::{self, PublishedMessage};
use crate::model::{
    BatchResultErrorEntry, PublishBatchInput, PublishBatchResponse, PublishBatchResultEntry,
    PublishInput, PublishResponse, codes,
};
use crate::notice::{FifoMetadata, SubscriberMessage, time};
use crate::topics::arn_of;
use crate::{arn, deliver, endpoints, filters, invalid, metrics, no_topic, policies, push, signer};

/// The number of subscribers that receive a message concurrently.
const AT_A_TIME: usize = 32;
/// The longest time for which a delivery to a FIFO queue waits for its turn. SDKs wait a minute.
const TURN_WAIT_MAX: Duration = Duration::from_secs(40);

/// The last sequence number of this node.
#[derive(Debug, Default)]
pub(crate) struct Sequence(AtomicU64);

impl Sequence {
    /// Returns the next FIFO sequence number. It is derived from the time, so it exceeds all
    /// earlier numbers of this node, and those that other nodes issued in earlier milliseconds.
    fn next(&self, unix_ms: u64) -> String {
        let least = unix_ms.saturating_mul(1_000);
        let step = |last: u64| Some(least.max(last.saturating_add(1)));
        let last = self
            .0
            .try_update(Ordering::Relaxed, Ordering::Relaxed, step);
        // Harmless: `step` always returns a number, so the update cannot fail.
        let number = last.ok().and_then(step).unwrap_or(least);
        format!("1{number:019}")
    }
}

/// A topic with its subscribers.
struct PublishTarget {
    home: Context,
    topic_arn: String,
    view: Arc<TopicView>,
    /// The subscriptions that get messages, by the names of their documents.
    subscriptions: Vec<(String, Arc<SubscriptionView>)>,
}

async fn target(cx: &Context, arn: TopicArn) -> Result<PublishTarget, Error> {
    let home = arn.owner_context(cx);
    let is_known = home.watched::<crate::documents::Topic>(&arn.name).is_some();
    let view = policies::view(&home, &arn.name)
        .await?
        .ok_or_else(no_topic)?;
    policies::check_key(cx, &home, &arn_of(&home, &arn.name), &view.topic).await?;
    let prefix = format!("{}/", arn.name);
    let mut subscriptions = Vec::new();
    if is_known {
        subscriptions = home
            .platform
            .mirror()
            .all::<Subscription>(home.account(), &prefix);
    } else {
        let add = |found: StoredDocument<Subscription>| {
            subscriptions.push((found.name, Arc::new(SubscriptionView::of(found.value))));
        };
        home.each(&prefix, add).await?;
    }
    subscriptions.retain(|(_, view)| view.subscription.is_served());
    Ok(PublishTarget {
        topic_arn: arn_of(&home, &arn.name),
        home,
        view,
        subscriptions,
    })
}

impl PublishTarget {
    /// Builds the message for subscribers. Its text and signature are left empty, because they
    /// depend on the subscriber's protocol.
    fn notice(&self, entry: &PublishedMessage) -> SubscriberMessage {
        let cx = &self.home;
        let now = cx.platform.unix_ms();
        let fifo = self.view.topic.is_fifo().then(|| FifoMetadata {
            deduplication_id: entry
                .deduplication_id
                .clone()
                .unwrap_or_else(|| hex::encode(Sha256::digest(&entry.text))),
            sequence_number: cx.part::<Sequence>().next(now),
        });
        SubscriberMessage {
            id: cx.uuid(),
            topic_arn: self.topic_arn.clone(),
            subject: entry.subject.clone(),
            text: String::new(),
            time: time(now),
            attributes: entry.attributes.clone(),
            group_id: entry.group_id.clone(),
            fifo,
            signed: None,
            link: None,
            origin: cx.urls().service("sns"),
            trace_id: cx.request.trace_id.clone(),
        }
    }

    /// Returns the subscribers whose filters match a message, each with the text for its protocol.
    fn matching_subscribers<'a>(
        &'a self,
        entry: &'a PublishedMessage,
    ) -> Vec<(&'a str, &'a Subscription, &'a str)> {
        let attributes = filters::object(&entry.attributes);
        let all = self.subscriptions.iter().map(|(name, view)| {
            let text = entry.text_for(&view.subscription.protocol);
            (name, view, text)
        });
        let requested = all.filter(|(name, view, text)| {
            let filter = view.filter.as_ref();
            let accepted = filter.map_or(Ok(true), |filter| filter.accepts(text, &attributes));
            let outcome = match accepted {
                Ok(true) => return true,
                Ok(false) => DeliveryOutcome::Filtered,
                // Harmless: the only error is an exceeded limit, which is logged and counted here.
                Err(_) => {
                    let failed = [("NumberOfNotificationsFailed", "Count", 1.0)];
                    metrics::count(&self.home, &self.topic_arn, &failed);
                    DeliveryOutcome::dropped("The message is too complex for the filter policy.")
                }
            };
            self.home.reporter("sns", name).outcome(&outcome);
            false
        });
        let requested = requested.map(|(name, view, text)| (&**name, &view.subscription, text));
        requested.collect()
    }

    /// Serializes the message with the given text and signs it. Messages of FIFO topics are not
    /// signed.
    async fn signed_payload(&self, notice: &SubscriberMessage, text: &str) -> Result<Bytes, Error> {
        let mut notice = notice.clone();
        text.clone_into(&mut notice.text);
        if notice.fifo.is_none() {
            let version = self.view.topic.attributes.get("SignatureVersion");
            let version = version.map_or("1", String::as_str);
            notice.signed = Some(signer::sign(&self.home, &notice, version).await?);
        }
        deliver::payload(&notice)
    }

    /// Delivers a message to all matching subscribers.
    async fn publish(&self, entry: &PublishedMessage) -> Result<PublishResponse, Error> {
        let mut notice = self.notice(entry);
        let segment = ServiceSegment::if_sampled(&self.home);
        if let Some(segment) = &segment {
            notice.trace_id.clone_from(&segment.cx.request.trace_id);
        }
        let requested = self.matching_subscribers(entry);
        let bytes = f64::from(u32::try_from(entry.text.len()).unwrap_or(u32::MAX));
        let published = [
            ("NumberOfMessagesPublished", "Count", 1.0),
            ("PublishSize", "Bytes", bytes),
        ];
        metrics::count(&self.home, &self.topic_arn, &published);
        metrics::record_usage(&self.home, &self.topic_arn, entry.text.len());
        // Subscribers with the same text share the signature.
        let mut payloads: BTreeMap<&str, Bytes> = BTreeMap::new();
        for (_, _, text) in &requested {
            if !payloads.contains_key(text) {
                payloads.insert(text, self.signed_payload(&notice, text).await?);
            }
        }
        let mut sending: Vec<BoxFuture<'_, Result<(), Error>>> = Vec::new();
        for (name, subscription, text) in requested {
            let payload = payloads.get(text).cloned().unwrap_or_default();
            sending.push(Box::pin(self.send(&notice, name, subscription, payload)));
        }
        let sent = stream::iter(sending).buffer_unordered(AT_A_TIME);
        let sent = sent.try_collect::<()>().await;
        if let Some(segment) = segment {
            segment.finish_for_resource(&self.topic_arn, &sent);
        }
        sent?;
        Ok(PublishResponse {
            message_id: Some(notice.id),
            sequence_number: notice.fifo.map(|fifo| fifo.sequence_number),
        })
    }

    /// Counts a delivery that cannot be postponed for the rate of the topic's account. The
    /// publisher waits meanwhile.
    async fn wait_for_turn(&self, bytes: usize) -> Result<(), Error> {
        let background = self.home.for_work(WorkKind::Background);
        let admission = pin!(background.admit(bytes));
        match select(admission, pin!(self.home.platform.wait(TURN_WAIT_MAX))).await {
            Either::Left((admission, _)) => admission.map(drop),
            Either::Right(_) => Err(Error::new(codes::THROTTLED, "Rate exceeded")),
        }
    }

    async fn send(
        &self,
        notice: &SubscriberMessage,
        name: &str,
        subscription: &Subscription,
        payload: Bytes,
    ) -> Result<(), Error> {
        let delivery = deliver::delivery(name, notice, payload, None)?;
        match &notice.fifo {
            None if endpoints::is_web(&subscription.protocol) => {
                self.home.enqueue_delivery(delivery).await
            }
            None => self.home.deliver(delivery, deliver::attempt).await,
            // A FIFO queue gets the message directly, without a retry through the message log,
            // because a later message must not overtake this one. After a transient failure the
            // publisher retries, and the queue deduplicates.
            Some(_) if subscription.endpoint.ends_with(".fifo") => {
                self.wait_for_turn(delivery.payload.len()).await?;
                let attempt = DeliveryAttempt {
                    id: notice.id.clone(),
                    to: delivery.to,
                    details: delivery.details,
                    payload: delivery.payload,
                    number: 1,
                    age: Duration::ZERO,
                };
                let outcome = deliver::attempt(&self.home, &attempt).await;
                self.home.reporter("sns", name).outcome(&outcome);
                let text = "A subscribed queue does not respond. Try again.";
                let failure = || Error::new(codes::INTERNAL_ERROR, text);
                outcome.is_final().then_some(()).ok_or_else(failure)
            }
            // A standard queue does not deduplicate, so the delivery goes through the message log,
            // which drops duplicates by id.
            Some(fifo) => {
                let id = format!("{}\n{name}\n{}", notice.topic_arn, fifo.deduplication_id);
                let id = hex::encode(Sha256::digest(id));
                let at_once = Duration::ZERO;
                self.home.enqueue_delivery_once(id, at_once, delivery).await
            }
        }
    }
}

/// Returns the topic of a message, or the error for a receiver that Hearth cannot reach.
fn receiver(cx: &Context, input: &PublishInput) -> Result<TopicArn, Error> {
    if let Some(number) = &input.phone_number {
        let is_number = number.strip_prefix('+').is_some_and(|digits| {
            (2..=15).contains(&digits.len()) && digits.bytes().all(|byte| byte.is_ascii_digit())
        });
        return Err(invalid(if is_number {
            "PhoneNumber Reason: Hearth does not send text messages".to_owned()
        } else {
            format!("PhoneNumber Reason: {number} is not valid to publish to")
        }));
    }
    let named = arn::topic_member(input.topic_arn.as_deref(), input.target_arn.as_deref())?;
    let Some((member, arn)) = named else {
        let text = "TopicArn or TargetArn Reason: no value for required parameter";
        return Err(invalid(text));
    };
    arn::topic(cx, member, arn)
}

pub(crate) async fn publish(cx: &Context, input: PublishInput) -> Result<PublishResponse, Error> {
    let arn = receiver(cx, &input)?;
    if let Some(device) = arn.name.strip_prefix("endpoint/") {
        return Err(push::device_rejection(cx, device).await?);
    }
    let entry = PublishedMessage::read(input)?;
    let target = target(cx, arn).await?;
    entry.check_order(&target.view.topic)?;
    target.publish(&entry).await
}

pub(crate) async fn publish_batch(
    cx: &Context,
    input: PublishBatchInput,
) -> Result<PublishBatchResponse, Error> {
    let arn = arn::topic(cx, "TopicArn", &input.topic_arn)?;
    let entries = entries::batch(input.publish_batch_request_entries)?;
    let target = target(cx, arn).await?;
    for (_, entry) in &entries {
        entry.check_order(&target.view.topic)?;
    }
    // Entries for a FIFO topic are published one at a time, so that they keep their order.
    let at_a_time = if target.view.topic.is_fifo() {
        1
    } else {
        entries.len()
    };
    let mut publishing: Vec<BoxFuture<'_, Result<PublishResponse, Error>>> = Vec::new();
    for (_, entry) in &entries {
        publishing.push(Box::pin(target.publish(entry)));
    }
    let published: Vec<_> = stream::iter(publishing).buffered(at_a_time).collect().await;
    let (mut successful, mut failed) = (Vec::new(), Vec::new());
    for ((id, _), result) in entries.iter().zip(published) {
        let id = id.clone();
        match result {
            Ok(published) => successful.push(PublishBatchResultEntry {
                id: Some(id),
                message_id: published.message_id,
                sequence_number: published.sequence_number,
            }),
            Err(error) => failed.push(BatchResultErrorEntry {
                id: Some(id),
                code: Some(error.code().name.to_owned()),
                message: Some(error.message().to_owned()),
                sender_fault: Some(error.code().status < 500),
            }),
        }
    }
    Ok(PublishBatchResponse {
        successful: Some(successful),
        failed: Some(failed),
    })
}
