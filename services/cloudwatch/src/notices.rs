//! Notifications of an alarm's new state: its actions, and an event on the default bus. Each is a
//! separate delivery.

use std::time::Duration;

use bytes::Bytes;
use hearth_core::Arn;
use hearth_core::store::Body;
use hearth_kit::deliveries::{Attempt, Delivering, Delivery, Outcome};
use hearth_kit::requests::BusEvent;
use hearth_kit::{Context, Error, Failure, Target, TargetMessage};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::changes::Change;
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
pub(crate) enum Owed {
    /// An evaluation of the account's alarms.
    Tick {
        /// The time that is evaluated, seconds since 1970.
        at_s: u64,
    },
    /// The event about a change. It also re-evaluates the dependent composite alarms.
    Event(Box<Change>),
    /// An action of a change.
    Action {
        /// The ARN of the target.
        action: String,
        change: Box<Change>,
    },
}

/// Returns a delivery to a target.
pub(crate) fn delivery(to: &str, owed: &Owed) -> Result<Delivery, Error> {
    let details = Body::of(owed);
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
pub(crate) async fn promise(cx: &Context, change: &Change) -> Result<(), Error> {
    let event = delivery("event", &Owed::Event(Box::new(change.clone())))?;
    cx.promise_once(change.id.clone(), Duration::ZERO, event)
        .await?;
    let alarm = &change.alarm;
    let actions = match alarm.has_actions() {
        true => alarm.actions(&alarm.state.value),
        false => Vec::new(),
    };
    for (index, action) in actions.into_iter().enumerate() {
        let to = action.clone();
        let change = Box::new(change.clone());
        let id = format!("{}/{index}", change.id);
        let notice = delivery(&to, &Owed::Action { action, change })?;
        cx.promise_once(id, Duration::ZERO, notice).await?;
    }
    Ok(())
}

/// Attempts a delivery.
pub(crate) fn attempt<'a>(cx: &'a Context, attempt: &'a Attempt) -> Delivering<'a> {
    Box::pin(async move {
        let owed = match attempt.details.read::<Owed>() {
            Ok(owed) => owed,
            Err(error) => {
                return Outcome::Failed {
                    reason: error.to_string(),
                };
            }
        };
        match owed {
            Owed::Tick { at_s } => match ticks::tick(cx, at_s).await {
                Ok(()) => Outcome::Done,
                Err(_) => Outcome::Again {
                    after: AFTER_FAILURE,
                },
            },
            Owed::Event(change) => match wait(cx, &change, attempt.age).await {
                Some(outcome) => outcome,
                None => {
                    // The next tick evaluates those composite alarms that fail now.
                    drop(composites::follow(cx, &change.name).await);
                    ended(put_event(cx, &change).await, attempt.number)
                }
            },
            Owed::Action { action, change } => match wait(cx, &change, attempt.age).await {
                Some(outcome) => outcome,
                None => act(cx, &action, &change, attempt.number).await,
            },
        }
    })
}

/// Returns the outcome of a notification whose change is not stored. `None`: the change is stored.
async fn wait(cx: &Context, change: &Change, age: Duration) -> Option<Outcome> {
    let found = match cx.get::<Alarm>(&change.name).await {
        Ok(found) => found,
        Err(_) => {
            return Some(Outcome::Again {
                after: AFTER_FAILURE,
            });
        }
    };
    if found.is_some_and(|found| found.value.changes.contains(&change.id)) {
        return None;
    }
    let after = age.clamp(SOON, AFTER_FAILURE);
    Some(match age < STORED_WITHIN {
        true => Outcome::Again { after },
        false => Outcome::Done,
    })
}

fn ended(result: Result<(), Failure>, number: u32) -> Outcome {
    match result {
        Ok(()) => Outcome::Done,
        Err(failure) if failure.is_passing() && number < ATTEMPTS_MAX => Outcome::Retry {
            after: Duration::from_secs(PAUSE_MAX_S.min(1_u64 << number.min(16))),
            reason: failure.to_string(),
        },
        Err(failure) => Outcome::Failed {
            reason: failure.to_string(),
        },
    }
}

async fn put_event(cx: &Context, change: &Change) -> Result<(), Failure> {
    let arn = arn(cx, &change.name);
    let event = BusEvent {
        source: "aws.cloudwatch".to_owned(),
        detail_type: "CloudWatch Alarm State Change".to_owned(),
        detail: messages::detail(change).to_string(),
        resources: vec![arn.clone()],
        ..BusEvent::default()
    };
    let service = cx.of_service(PRINCIPAL, &arn);
    service.put_event(event).await
}

/// Runs an action, and records its outcome in the history.
async fn act(cx: &Context, action: &str, change: &Change, number: u32) -> Outcome {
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
            Err(Failure::new("NotImplemented", text, 400))
        }
    };
    let (state, verb, error) = match &done {
        Ok(()) => ("Succeeded", "Successfully executed", Value::Null),
        Err(failure) => ("Failed", "Failed to execute", failure.to_string().into()),
    };
    let outcome = ended(done, number);
    if !matches!(outcome, Outcome::Retry { .. }) {
        let data = json!({
            "actionState": state,
            "notificationResource": action,
            "stateUpdateTimestamp": change.alarm.state.updated_ms,
            "error": error,
        });
        let text = format!("{verb} action {action}");
        drop(history::add(cx, &change.name, (text.as_str(), data)).await);
    }
    outcome
}
