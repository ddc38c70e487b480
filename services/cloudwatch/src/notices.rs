//! Notifications of an alarm's new state: its actions, and an event on the default bus. Each is a
//! separate delivery.

use std::time::Duration;

use bytes::Bytes;
use hearth_core::Arn;
use hearth_core::store::JsonBody;
use hearth_kit::deliveries::{Delivery, DeliveryAttempt, DeliveryFuture, DeliveryOutcome};
use hearth_kit::requests::BusEvent;
use hearth_kit::{CallError, Context, Error, Target, TargetMessage};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::changes::AlarmStateChange;
use crate::documents::{Alarm, arn};
use crate::{composites, history, messages, ticks};

/// The maximum time it takes to store a change. Requests complete sooner.
const STORED_WITHIN: Duration = Duration::from_mins(1);
/// The first delay of a notification that waits for its change. Each further delay is longer.
const SOON: Duration = Duration::from_millis(50);
/// The delay after the store did not respond, and the maximum delay while a change is not yet
/// stored.
const AFTER_FAILURE: Duration = Duration::from_secs(5);
/// The maximum number of attempts per notification. The delay between them doubles, up to five
/// minutes.
const ATTEMPTS_MAX: u32 = 20;
const PAUSE_MAX_S: u64 = 300;
/// The principal of alarms in the policies of functions. Source:
/// <https://docs.aws.amazon.com/AmazonCloudWatch/latest/monitoring/alarms-and-actions-Lambda.html>
const LAMBDA_PRINCIPAL: &str = "lambda.alarms.cloudwatch.amazonaws.com";
const PRINCIPAL: &str = "cloudwatch.amazonaws.com";

/// The details of a delivery.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum AlarmDelivery {
    /// An evaluation of the account's alarms.
    Tick {
        /// The time that is evaluated, seconds since 1970.
        at_s: u64,
    },
    /// The event about a change. It also re-evaluates the dependent composite alarms.
    Event(Box<AlarmStateChange>),
    /// An action of a change.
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
        service: "cloudwatch",
        to: to.to_owned(),
        details: details.map_err(|error| Error::internal_failure(error.to_string()))?,
        payload: Bytes::new(),
    })
}

/// Queues the notifications of a change, to be sent as soon as the change is stored.
///
/// # Errors
/// The log does not accept the notifications.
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

/// Attempts a delivery.
pub(crate) fn attempt<'a>(cx: &'a Context, attempt: &'a DeliveryAttempt) -> DeliveryFuture<'a> {
    Box::pin(async move {
        let owed = match attempt.details.read::<AlarmDelivery>() {
            Ok(owed) => owed,
            Err(error) => {
                return DeliveryOutcome::Failed {
                    reason: error.to_string(),
                };
            }
        };
        match owed {
            AlarmDelivery::Tick { at_s } => match ticks::tick(cx, at_s).await {
                Ok(()) => DeliveryOutcome::Done,
                Err(_) => DeliveryOutcome::Again {
                    after: AFTER_FAILURE,
                },
            },
            AlarmDelivery::Event(change) => match wait(cx, &change, attempt.age).await {
                Some(outcome) => outcome,
                None => {
                    // The next tick evaluates those composite alarms that fail now.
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

/// Returns the outcome of a notification whose change is not stored. `None`: the change is stored.
async fn wait(cx: &Context, change: &AlarmStateChange, age: Duration) -> Option<DeliveryOutcome> {
    let found = match cx.get::<Alarm>(&change.name).await {
        Ok(found) => found,
        Err(_) => {
            return Some(DeliveryOutcome::Again {
                after: AFTER_FAILURE,
            });
        }
    };
    if found.is_some_and(|found| found.value.changes.contains(&change.id)) {
        return None;
    }
    let after = age.clamp(SOON, AFTER_FAILURE);
    Some(if age < STORED_WITHIN {
        DeliveryOutcome::Again { after }
    } else {
        DeliveryOutcome::Done
    })
}

fn delivery_outcome(result: Result<(), CallError>, number: u32) -> DeliveryOutcome {
    match result {
        Ok(()) => DeliveryOutcome::Done,
        Err(failure) if failure.is_retryable() && number < ATTEMPTS_MAX => DeliveryOutcome::Retry {
            after: Duration::from_secs(PAUSE_MAX_S.min(1_u64 << number.min(16))),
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
            // This status makes the failure non-retryable.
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
        drop(history::add(cx, &change.name, text.as_str(), data).await);
    }
    outcome
}
