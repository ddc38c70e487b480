//! Delivers S3 events to their targets. A delivery that a target does not accept stays in the
//! message log and is retried, so no event is lost.

use std::time::Duration;

use bytes::Bytes;
use futures::stream::{self, TryStreamExt as _};
use hearth_core::store::JsonBody;
use hearth_core::{Arn, Backoff};
use hearth_kit::deliveries::{Delivery, DeliveryAttempt, DeliveryFuture, DeliveryOutcome};
use hearth_kit::requests::{GetQueueAttributes, GetTopicAttributes, Invoke};
use hearth_kit::{CallError, Context, Error, Target, TargetMessage};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::change::RESTORED;
use crate::configuration::{BucketNotifications, NotificationEntry, rules};
use crate::record::ObjectEvent;
use crate::{S3, follow};

/// The target name for EventBridge. Other targets are named by ARN.
const EVENT_BRIDGE: &str = "events";
/// The name of a pseudo target. A delivery to it waits until the restore of an archived object
/// completes.
const RESTORATION: &str = "restoration";
/// The number of concurrent deliveries per request.
const AT_A_TIME: usize = 16;
/// The number of attempts for a target that does not exist or denies the event. It is retried at
/// all because a new target may take a moment to become known to all gateways.
const REJECTED_MAX: u32 = 4;
/// How long a target that does not respond is retried.
const GIVE_UP: Duration = Duration::from_hours(24);
/// The maximum duration of a restore: "Bulk retrievals: 5-12 hours", "Deep Archive: within 48
/// hours".
const RESTORATION_MAX: Duration = Duration::from_hours(72);
const BACKOFF: Backoff = Backoff::from_millis(1_000, 600_000);

/// The metadata that is stored with the queued delivery of an S3 event.
#[derive(Serialize, Deserialize)]
struct S3EventDelivery {
    bucket: String,
    trace: String,
}

/// Returns the targets of an event in a bucket, each with the id of its configuration.
pub(crate) fn targets<'a>(
    bucket: &'a BucketNotifications,
    event: &'a str,
    key: &'a str,
) -> impl Iterator<Item = (&'a str, &'a str)> {
    let event = format!("s3:{event}");
    let bridge = bucket.entries.contains(&NotificationEntry::EventBridge {});
    let bridge = bridge.then_some((EVENT_BRIDGE, ""));
    let rules = rules(&bucket.entries).filter(move |rule| rule.matches_event(&event, key));
    rules
        .map(|rule| (rule.target(), rule.id.as_str()))
        .chain(bridge)
}

/// Delivers events to their targets. When this returns, each target has received its events, or
/// they are queued in the log.
pub(crate) async fn deliver_events(
    cx: &Context,
    name: &str,
    bucket: &BucketNotifications,
    events: &[ObjectEvent],
) -> Result<(), Error> {
    let mut deliveries = Vec::new();
    for event in events {
        for (target, id) in targets(bucket, &event.name, &event.key) {
            let message = match target {
                EVENT_BRIDGE => event.entry(cx, name),
                _ => event.message(cx, name, &bucket.region, id),
            };
            deliveries.push(delivery(name, event, target, &message)?);
        }
    }
    // Deliver concurrently but with a limit, because one request may delete a thousand objects and
    // cause an event for each.
    stream::iter(deliveries.into_iter().map(Ok))
        .try_for_each_concurrent(AT_A_TIME, |one| cx.deliver(one, deliver))
        .await
}

/// Queues a delivery that waits for a restore to complete, and then sends the
/// `ObjectRestore:Completed` event.
pub(crate) async fn await_restoration(
    cx: &Context,
    name: &str,
    event: &ObjectEvent,
) -> Result<(), Error> {
    cx.enqueue_delivery(delivery(name, event, RESTORATION, &json!(event))?)
        .await
}

fn delivery(name: &str, event: &ObjectEvent, to: &str, message: &Value) -> Result<Delivery, Error> {
    let details = S3EventDelivery {
        bucket: name.to_owned(),
        trace: event.cause.trace.clone(),
    };
    let details = JsonBody::from_value(&details);
    Ok(Delivery {
        service: crate::MODEL.client,
        to: to.to_owned(),
        details: details.map_err(|error| Error::internal_failure(error.to_string()))?,
        payload: message.to_string().into(),
    })
}

/// Attempts a delivery.
pub(crate) fn deliver<'a>(cx: &'a Context, attempt: &'a DeliveryAttempt) -> DeliveryFuture<'a> {
    Box::pin(async move {
        let details = match attempt.details.read::<S3EventDelivery>() {
            Ok(details) => details,
            Err(error) => return DeliveryOutcome::unreadable(&error),
        };
        if attempt.to == RESTORATION {
            return restoration(cx, &details.bucket, attempt).await;
        }
        let sent = send(cx, &details, &attempt.to, &attempt.payload).await;
        let Err(failure) = sent else {
            return DeliveryOutcome::Done;
        };
        let is_over = if failure.is_retryable() {
            attempt.age >= GIVE_UP
        } else {
            attempt.number >= REJECTED_MAX
        };
        if is_over {
            return failed(failure.to_string());
        }
        DeliveryOutcome::Retry {
            after: BACKOFF.delay(attempt.number.saturating_sub(1)),
            reason: failure.to_string(),
        }
    })
}

fn failed(reason: String) -> DeliveryOutcome {
    DeliveryOutcome::Failed { reason }
}

/// Checks whether a restore has completed, and if so delivers its event.
async fn restoration(cx: &Context, name: &str, attempt: &DeliveryAttempt) -> DeliveryOutcome {
    let event: Result<ObjectEvent, _> = hearth_core::json::from_slice(&attempt.payload);
    let after = Duration::from_mins(1);
    let (event, bucket) = match (event, BucketNotifications::load(cx, name).await) {
        (Ok(event), Ok(Some(bucket))) => (event, bucket),
        (Ok(_), Ok(None)) => return DeliveryOutcome::Filtered,
        (Ok(_), Err(error)) => return DeliveryOutcome::interrupted(after, error),
        (Err(error), _) => return DeliveryOutcome::unreadable(&error),
    };
    let version = event.object.version.as_deref();
    let object = match follow::object(cx, name, &event.key, version).await {
        Ok(object) => object,
        Err(error) if attempt.age >= RESTORATION_MAX => return failed(error.to_string()),
        Err(error) => return DeliveryOutcome::interrupted(after, error),
    };
    if object
        .as_ref()
        .is_some_and(|object| object.restored_until_ms.is_some())
    {
        let event = ObjectEvent {
            name: RESTORED.to_owned(),
            object: object.unwrap_or_default(),
            at_ms: cx.platform.unix_ms(),
            ..event
        };
        match deliver_events(cx, name, &bucket, &[event]).await {
            Ok(()) => return DeliveryOutcome::Done,
            Err(error) if attempt.age >= RESTORATION_MAX => return failed(error.to_string()),
            Err(error) => return DeliveryOutcome::interrupted(after, error),
        }
    }
    if attempt.age >= RESTORATION_MAX {
        return failed("The restore did not complete in time.".to_owned());
    }
    DeliveryOutcome::Again { after }
}

/// Sends a message to a target as the S3 service principal. The target's resource policy must allow
/// it.
async fn send(
    cx: &Context,
    details: &S3EventDelivery,
    target: &str,
    payload: &Bytes,
) -> Result<(), CallError> {
    let mut cx = cx.clone();
    cx.request.trace_id.clone_from(&details.trace);
    cx.journal = None;
    let bucket = crate::arn(&details.bucket);
    if let Some(arn) = Arn::parse(target) {
        let mut message = TargetMessage::new(payload);
        match arn.service {
            "sns" => message.subject = Some("Amazon S3 Notification"),
            _ => message.trace_header = Some(&*details.trace).filter(|trace| !trace.is_empty()),
        }
        return Target::new(target).send_as(&cx, S3, &bucket, message).await;
    }
    let event = hearth_core::json::from_slice(payload)
        .map_err(|_| CallError::new("InvalidArgument", "The stored event is invalid.", 400))?;
    cx.as_service_principal(S3, &bucket).put_event(event).await
}

/// Returns a context with read-only access to a bucket, with which S3 looks up the object details
/// for events.
pub(crate) fn reader(cx: &Context, bucket: &str) -> Context {
    cx.service_linked(
        S3,
        &["s3:Get*", "s3:List*"],
        &format!("{}*", crate::arn(bucket)),
    )
}

/// Whether a queue or a topic exists. This needs a separate lookup, because a service principal
/// that sends to a missing target is only told that access is denied.
pub(crate) async fn exists(cx: &Context, target: &str) -> bool {
    let actions = &["sqs:GetQueueAttributes", "sns:GetTopicAttributes"];
    let owner = cx.service_linked(S3, actions, target);
    let found = match Arn::parts(target).service {
        "sqs" => {
            let request = GetQueueAttributes {
                queue_url: &Target::new(target).queue_url(),
                attribute_names: &[],
            };
            owner.send(&request).await.map(drop)
        }
        _ => owner
            .send(&GetTopicAttributes { topic_arn: target })
            .await
            .map(drop),
    };
    found.map_or_else(|failure| !failure.is_not_found(), |()| true)
}

/// Tests a new target. Queues and topics get a test event; for functions only the permission is
/// checked. The error is AWS's reason for the rejection.
pub(crate) async fn test(cx: &Context, bucket: &str, target: &str) -> Result<(), CallError> {
    Target::new(target).check_configurer(cx)?;
    if Arn::parts(target).service == "lambda" {
        let service = cx.as_service_principal(S3, &crate::arn(bucket));
        return match service.send(&Invoke::dry_run(target)).await {
            Err(failure) if failure.status == 403 || failure.is_not_found() => Err(failure),
            // Harmless: a function that cannot run yet gets its events later.
            Ok(_) | Err(_) => Ok(()),
        };
    }
    let text = json!({
        "Service": "Amazon S3",
        "Event": "s3:TestEvent",
        "Time": crate::record::time(cx.platform.unix_ms()),
        "Bucket": bucket,
        "RequestId": cx.request.id,
        "HostId": cx.uuid(),
    })
    .to_string();
    let details = S3EventDelivery {
        bucket: bucket.to_owned(),
        trace: String::new(),
    };
    send(cx, &details, target, &text.into()).await
}
