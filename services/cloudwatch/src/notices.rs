//! Notifications of an alarm's new state: its actions, and an event on the default bus. Each is a
//! separate delivery.

use std::time::Duration;

use bytes::Bytes;
use hearth_core::store::JsonBody;
use hearth_core::{Arn, Backoff};
use hearth_kit::deliveries::{Delivery, DeliveryAttempt, DeliveryFuture, DeliveryOutcome};
use hearth_kit::requests::BusEvent;
use hearth_kit::{CallError, Context, Error, Target, TargetMessage};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::changes::AlarmStateChange;
use crate::documents::{Alarm, arn};
use crate::{composites, history, messages, ticks};

/// How long a queued notification waits for its state change to be stored. The request that stores
/// the change finishes within this time, so a change that is still missing then was never stored,
/// and the notification is dropped.
const STORED_WITHIN: Duration = Duration::from_mins(1);
/// The first retry delay of a notification whose state change is not stored yet. Each further delay
/// is longer.
const SOON: Duration = Duration::from_millis(50);
/// The retry delay of a notification after the document store did not respond. It is also the
/// maximum retry delay while the state change is not stored yet.
const AFTER_FAILURE: Duration = Duration::from_secs(5);
/// The maximum number of attempts per notification. The delay between them doubles, up to five
/// minutes.
const ATTEMPTS_MAX: u32 = 20;
const BACKOFF: Backoff = Backoff::from_millis(2_000, 300_000);
/// The service principal that a Lambda function's resource policy must allow, so that alarms can
/// invoke the function. Source:
/// <https://docs.aws.amazon.com/AmazonCloudWatch/latest/monitoring/alarms-and-actions-Lambda.html>
const LAMBDA_PRINCIPAL: &str = "lambda.alarms.cloudwatch.amazonaws.com";
const PRINCIPAL: &str = "cloudwatch.amazonaws.com";

/// A job that CloudWatch queues in the message log as a delivery: an evaluation of alarms, or a
/// notification of a state change.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum AlarmDelivery {
    /// An evaluation of the account's alarms.
    Tick {
        /// The time for which the alarms are evaluated, in seconds since 1970.
        at_s: u64,
    },
    /// The EventBridge event that announces a state change. Delivering it also re-evaluates the
    /// composite alarms that depend on the alarm.
    Event(Box<AlarmStateChange>),
    /// One alarm action that a state change triggers.
    Action {
        /// The ARN of the target.
        action: String,
        change: Box<AlarmStateChange>,
    },
}

/// Returns a delivery to a target.
pub(crate) fn delivery(to: &str, owed: &AlarmDelivery) -> Result<Delivery, Error> {
    let details = JsonBody::from_value(owed);
    Ok(Delivery {
        service: crate::MODEL.client,
        to: to.to_owned(),
        details: details.map_err(|error| Error::internal_failure(error.to_string()))?,
        payload: Bytes::new(),
    })
}

/// Queues the notifications of an alarm's state change in the message log. They are sent as soon as
/// the change is stored.
///
/// # Errors
/// The message log does not accept the notifications.
pub(crate) async fn enqueue_notifications(
    cx: &Context,
    change: &AlarmStateChange,
) -> Result<(), Error> {
    let event = delivery("event", &AlarmDelivery::Event(Box::new(change.clone())))?;
    cx.enqueue_delivery_once(change.id.clone(), Duration::ZERO, event)
        .await?;
    let alarm = &change.alarm;
    let actions = if alarm.has_actions() {
        alarm.actions(&alarm.state.value)
    } else {
        Vec::new()
    };
    for (index, action) in actions.into_iter().enumerate() {
        let to = action.clone();
        let change = Box::new(change.clone());
        let id = format!("{}/{index}", change.id);
        let notice = delivery(&to, &AlarmDelivery::Action { action, change })?;
        cx.enqueue_delivery_once(id, Duration::ZERO, notice).await?;
    }
    Ok(())
}

/// Makes one attempt at a queued delivery: an evaluation of alarms, or a notification of a state
/// change.
pub(crate) fn attempt<'a>(cx: &'a Context, attempt: &'a DeliveryAttempt) -> DeliveryFuture<'a> {
    Box::pin(async move {
        let owed = match attempt.details.read::<AlarmDelivery>() {
            Ok(owed) => owed,
            Err(error) => return DeliveryOutcome::unreadable(&error),
        };
        match owed {
            AlarmDelivery::Tick { at_s } => match ticks::tick(cx, at_s).await {
                Ok(()) => DeliveryOutcome::Done,
                Err(error) => DeliveryOutcome::interrupted(AFTER_FAILURE, error),
            },
            AlarmDelivery::Event(change) => match wait(cx, &change, attempt.age).await {
                Some(outcome) => outcome,
                None => {
                    // Harmless: the next periodic evaluation covers the composite alarms again.
                    drop(composites::evaluate_dependents(cx, &change.name).await);
                    delivery_outcome(put_event(cx, &change).await, attempt.number)
                }
            },
            AlarmDelivery::Action { action, change } => {
                match wait(cx, &change, attempt.age).await {
                    Some(outcome) => outcome,
                    None => run_action(cx, &action, &change, attempt.number).await,
                }
            }
        }
    })
}

/// Holds back a notification until its state change is stored. Returns `None` if the change is
/// stored. Otherwise returns the delivery's outcome: retry later, or give up.
async fn wait(cx: &Context, change: &AlarmStateChange, age: Duration) -> Option<DeliveryOutcome> {
    let found = match cx.get::<Alarm>(&change.name).await {
        Ok(found) => found,
        Err(error) => return Some(DeliveryOutcome::interrupted(AFTER_FAILURE, error)),
    };
    if found.is_some_and(|found| found.value.changes.contains(&change.id)) {
        return None;
    }
    let after = age.clamp(SOON, AFTER_FAILURE);
    Some(if age < STORED_WITHIN {
        DeliveryOutcome::Again { after }
    } else {
        DeliveryOutcome::dropped("The alarm was deleted, or does not have this state change.")
    })
}

fn delivery_outcome(result: Result<(), CallError>, number: u32) -> DeliveryOutcome {
    match result {
        Ok(()) => DeliveryOutcome::Done,
        Err(failure) if failure.is_retryable() && number < ATTEMPTS_MAX => DeliveryOutcome::Retry {
            after: BACKOFF.delay(number.saturating_sub(1)),
            reason: failure.to_string(),
        },
        Err(failure) => DeliveryOutcome::Failed {
            reason: failure.to_string(),
        },
    }
}

async fn put_event(cx: &Context, change: &AlarmStateChange) -> Result<(), CallError> {
    let arn = arn(cx, &change.name);
    let event = BusEvent {
        source: "aws.cloudwatch".to_owned(),
        detail_type: "CloudWatch Alarm State Change".to_owned(),
        detail: messages::detail(change).to_string(),
        resources: vec![arn.clone()],
        ..BusEvent::default()
    };
    let service = cx.as_service_principal(PRINCIPAL, &arn);
    service.put_event(event).await
}

/// Runs an action, and records its outcome in the history.
async fn run_action(
    cx: &Context,
    action: &str,
    change: &AlarmStateChange,
    number: u32,
) -> DeliveryOutcome {
    let (service, target) = (Arn::parts(action).service, Target::new(action));
    let alarm = arn(cx, &change.name);
    let done = match service {
        "sns" => {
            let (subject, body) = messages::notification(cx, change);
            let body = body.to_string();
            let mut message = TargetMessage::new(&body);
            message.subject = Some(&subject);
            target.send_as(cx, PRINCIPAL, &alarm, message).await
        }
        "lambda" => {
            let payload = messages::invocation(cx, change).to_string();
            let message = TargetMessage::new(&payload);
            target.send_as(cx, LAMBDA_PRINCIPAL, &alarm, message).await
        }
        _ => {
            let text = format!("Hearth has no actions of the service {service}.");
            // The status 400 makes the failure non-retryable.
            Err(CallError::new("NotImplemented", text, 400))
        }
    };
    let (state, verb, error) = match &done {
        Ok(()) => ("Succeeded", "Successfully executed", Value::Null),
        Err(failure) => ("Failed", "Failed to execute", failure.to_string().into()),
    };
    let outcome = delivery_outcome(done, number);
    if !matches!(outcome, DeliveryOutcome::Retry { .. }) {
        let data = json!({
            "actionState": state,
            "notificationResource": action,
            "stateUpdateTimestamp": change.alarm.state.updated_ms,
            "error": error,
        });
        let text = format!("{verb} action {action}");
        if let Err(error) = history::add(cx, &change.name, text.as_str(), data).await {
            tracing::info!(alarm = %change.name, %error, "an action is missing in the history");
        }
    }
    outcome
}
