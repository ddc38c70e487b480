//! Delivers one event to one target. An attempt that fails transiently is retried according to the
//! target's retry policy. An event that cannot be delivered goes to the target's dead-letter queue.
//! Source: <https://docs.aws.amazon.com/eventbridge/latest/userguide/eb-rule-dlq.html>.

use std::time::Duration;

use hearth_core::store::JsonBody;
use hearth_core::{Arn, Backoff};
use hearth_kit::deliveries::{Delivery, DeliveryAttempt, DeliveryFuture, DeliveryOutcome};
use hearth_kit::requests::MessageAttribute;
use hearth_kit::{AccessQuery, CallError, Context, Error, TargetMessage};
use serde::{Deserialize, Serialize};

use crate::documents::Bus;
use crate::event::Event;
use crate::model::Target;
use crate::names::{BusName, bus_arn, rule_arn};
use crate::publish::{EventProvenance, publish};
use crate::{MODEL, PRINCIPAL, connections, http, metrics, replays, schedules};

/// The default number of retries in a target's retry policy.
const ATTEMPTS_DEFAULT: u32 = 185;
const AGE_DEFAULT: Duration = Duration::from_hours(24);
/// The delay between two delivery attempts. With this limit, the default 185 retries take
/// about a day.
const BACKOFF: Backoff = Backoff::from_millis(1_000, 480_000);
/// The retry delay after a dead-letter queue did not respond.
const AFTER_DEAD_LETTERS: Duration = Duration::from_secs(20);
/// The maximum number of buses that one event may pass through. The limit is Hearth's own: it
/// breaks loops between buses.
const BUSES_MAX: u8 = 5;

/// The reason why an input transformer has no output for an event.
pub(crate) const TRANSFORM_FAILED: &str = "The output of the input transformer is not JSON or is too large, or the HTTP parameters are too large.";
/// The error code of that failure in a dead-letter queue.
const INVALID_JSON: &str = "INVALID_JSON";

/// The payload of a delivery to a target.
pub(crate) enum TargetInput {
    /// The input for the target.
    Ready(String),
    /// An event for which the input transformer failed. It goes to the dead-letter queue.
    Untransformed(String),
}

/// A job that EventBridge queues in the message log as a delivery.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum EventDelivery {
    /// An event to deliver to a target. The delivery's payload is the input for the target.
    Event {
        /// The name of the rule's document.
        rule: String,
        /// The id of the event, by which operators find its deliveries.
        event: String,
        target: Box<Target>,
        /// The number of buses that the event has passed through.
        buses: u8,
        /// Whether the input transformer failed. The payload is then the event, for the dead-letter
        /// queue.
        is_untransformed: bool,
    },
    /// A time at which a scheduled rule fires.
    Tick(schedules::RuleTick),
    /// A request for a connection's first OAuth token.
    Authorization {
        connection: String,
    },
    Replay {
        name: String,
    },
}

/// Serializes a delivery to the JSON that the message log stores.
pub(crate) fn details(owed: &EventDelivery) -> Result<JsonBody, Error> {
    JsonBody::from_value(owed).map_err(|error| Error::internal_failure(error.to_string()))
}

/// Delivers an event to a target on behalf of the rule's owner. If the target does not accept the
/// event now, the event is queued in the message log. Events for other buses are always queued,
/// because each bus may fan them out. So are those for streams, because the storage may be paused.
///
/// # Errors
/// The message log does not accept the event.
pub(crate) async fn deliver_event(
    home: &Context,
    rule: &str,
    event: &str,
    target: Target,
    input: TargetInput,
    way: &EventProvenance,
) -> Result<(), Error> {
    let is_slow = kind(&target).0 == "events" || is_stream(&target);
    let to = format!("{rule}/{}", target.id.as_str());
    let (input, is_untransformed) = match input {
        TargetInput::Ready(input) => (input, false),
        TargetInput::Untransformed(text) => (text, true),
    };
    let owed = EventDelivery::Event {
        rule: rule.to_owned(),
        event: event.to_owned(),
        target: Box::new(target),
        buses: way.buses,
        is_untransformed,
    };
    let delivery = Delivery {
        service: MODEL.client,
        to,
        details: details(&owed)?,
        payload: input.into(),
    };
    if is_slow {
        home.enqueue_delivery(delivery).await
    } else {
        home.deliver(delivery, attempt).await
    }
}

/// Makes one attempt at a delivery that was queued in the message log.
pub(crate) fn attempt<'a>(cx: &'a Context, attempt: &'a DeliveryAttempt) -> DeliveryFuture<'a> {
    Box::pin(async move {
        let (rule, target, buses, is_untransformed) = match attempt.details.read::<EventDelivery>()
        {
            Ok(EventDelivery::Event {
                rule,
                target,
                buses,
                is_untransformed,
                ..
            }) => (rule, target, buses, is_untransformed),
            Ok(EventDelivery::Tick(tick)) => return schedules::fire_tick(cx, &tick).await,
            Ok(EventDelivery::Authorization { connection }) => {
                return connections::attempt(cx, &connection, attempt.number).await;
            }
            Ok(EventDelivery::Replay { name }) => return replays::attempt(cx, &name).await,
            Err(error) => return DeliveryOutcome::unreadable(&error),
        };
        let Ok(input) = str::from_utf8(&attempt.payload) else {
            return failed("The input of the target is not UTF-8.".to_owned());
        };
        let sending = TargetDelivery {
            cx,
            rule_arn: rule_arn(cx, &rule),
            rule: &rule,
            target: &target,
            input,
            buses,
            is_untransformed,
        };
        sending.attempt(attempt).await
    })
}

fn failed(reason: String) -> DeliveryOutcome {
    DeliveryOutcome::Failed { reason }
}

/// Returns the service of a target's ARN, and the kind of the resource.
fn kind(target: &Target) -> (&str, &str) {
    let arn = Arn::parts(&target.arn);
    (arn.service, arn.type_and_id().0)
}

/// Whether Hearth can deliver events to a target.
pub(crate) fn is_supported(target: &Target) -> bool {
    matches!(
        kind(target),
        (
            "lambda" | "sqs" | "sns" | "logs" | "kinesis" | "firehose" | "execute-api",
            _
        ) | ("events", "event-bus" | "api-destination")
            | ("states", "stateMachine")
    )
}

/// Whether a target is a Kinesis stream.
pub(crate) fn is_stream(target: &Target) -> bool {
    kind(target).0 == "kinesis"
}

/// Whether EventBridge can use a target only with a role.
pub(crate) fn needs_role(target: &Target) -> bool {
    matches!(
        kind(target),
        ("kinesis" | "firehose" | "events" | "states", _)
    )
}

/// One event being delivered to one target.
struct TargetDelivery<'a> {
    cx: &'a Context,
    /// The name of the rule's document.
    rule: &'a str,
    rule_arn: String,
    target: &'a Target,
    input: &'a str,
    buses: u8,
    is_untransformed: bool,
}

impl TargetDelivery<'_> {
    async fn attempt(&self, attempt: &DeliveryAttempt) -> DeliveryOutcome {
        let Err(failure) = self.send().await else {
            metrics::count(self.cx, self.rule, &["Invocations"]);
            return DeliveryOutcome::Done;
        };
        let policy = self.target.retry_policy.clone().unwrap_or_default();
        let provided = |number: Option<i32>| number.and_then(|number| u32::try_from(number).ok());
        let retries = provided(policy.maximum_retry_attempts).unwrap_or(ATTEMPTS_DEFAULT);
        let age = provided(policy.maximum_event_age_in_seconds);
        let age = age.map_or(AGE_DEFAULT, |seconds| Duration::from_secs(seconds.into()));
        let pause = BACKOFF.delay(attempt.number.saturating_sub(1));
        let exhausted = if !failure.is_retryable() {
            None
        } else if attempt.number > retries {
            Some("MaximumRetryAttempts")
        } else if attempt.age + pause > age {
            Some("MaximumEventAgeInSeconds")
        } else {
            return DeliveryOutcome::Retry {
                after: pause,
                reason: failure.to_string(),
            };
        };
        metrics::count(self.cx, self.rule, &["Invocations", "FailedInvocations"]);
        let dead_letters = self.target.dead_letter_config.as_ref();
        let Some(queue) = dead_letters.and_then(|config| config.arn.as_deref()) else {
            return failed(failure.to_string());
        };
        let letter = self.dead_letter(&failure, attempt.number, exhausted);
        match self.send_as_service(queue, letter).await {
            Ok(()) => DeliveryOutcome::DeadLettered {
                reason: failure.to_string(),
            },
            Err(error) if error.is_retryable() => DeliveryOutcome::Retry {
                after: AFTER_DEAD_LETTERS,
                reason: error.to_string(),
            },
            Err(error) => failed(error.to_string()),
        }
    }

    /// Returns the message for the dead-letter queue.
    fn dead_letter(
        &self,
        failure: &CallError,
        attempts: u32,
        exhausted: Option<&str>,
    ) -> TargetMessage<'_> {
        let code = match () {
            () if self.is_untransformed => INVALID_JSON,
            () if failure.code.contains("AccessDenied") => "NO_PERMISSIONS",
            () if failure.is_not_found() => "NO_RESOURCE",
            () if failure.code.contains("Throttl") => "THROTTLING",
            () => "SDK_CLIENT_ERROR",
        };
        let mut message = TargetMessage::new(self.input);
        let mut add = |name: &str, data_type, value: &str| {
            let value = MessageAttribute::text(data_type, value);
            message.attributes.insert(name.to_owned(), value);
        };
        add("RULE_ARN", "String", &self.rule_arn);
        add("TARGET_ARN", "String", &self.target.arn);
        add("ERROR_CODE", "String", code);
        add("ERROR_MESSAGE", "String", &failure.message);
        if let Some(condition) = exhausted {
            add(
                "RETRY_ATTEMPTS",
                "Number",
                &attempts.saturating_sub(1).to_string(),
            );
            add("EXHAUSTED_RETRY_CONDITION", "String", condition);
        }
        message
    }

    /// Sends a message to the target as the EventBridge service, on behalf of the rule. The
    /// target's resource policy must allow that.
    async fn send_as_service(
        &self,
        arn: &str,
        message: TargetMessage<'_>,
    ) -> Result<(), CallError> {
        let target = hearth_kit::Target::new(arn);
        target
            .send_as(self.cx, PRINCIPAL, &self.rule_arn, message)
            .await
    }

    /// Returns a context that acts as the target's IAM role. A target for which [`needs_role`] is
    /// true always has a role.
    fn as_role(&self) -> Result<Context, CallError> {
        let role = self.target.role_arn.as_deref().unwrap_or_default();
        self.cx.assume_role(role, PRINCIPAL, &self.rule_arn)
    }

    async fn send(&self) -> Result<(), CallError> {
        if self.is_untransformed {
            return Err(CallError::new(INVALID_JSON, TRANSFORM_FAILED, 400));
        }
        let arn = self.target.arn.as_str();
        let (target, resource) = (hearth_kit::Target::new(arn), Arn::parts(arn).resource);
        let parameters = self.target.http_parameters.as_ref();
        let mut message = TargetMessage::new(self.input);
        match kind(self.target) {
            ("kinesis" | "firehose" | "states", _) => {
                let parameters = self.target.kinesis_parameters.as_ref();
                message.key = parameters.map(|one| one.partition_key_path.as_str());
                target.send(&self.as_role()?, message).await
            }
            // No policy is evaluated for a log group here, because `PutTargets` already checked
            // that its caller may write to the group.
            ("logs", _) => {
                let stream = self.rule.replace('/', "-");
                message.key = Some(&stream);
                let group = format!("{}:*", arn.trim_end_matches(":*"));
                let actions = &["logs:CreateLogStream", "logs:PutLogEvents"];
                let cx = self.cx.service_linked(PRINCIPAL, actions, &group);
                target.send(&cx, message).await
            }
            ("events", "event-bus") => self.put(arn).await,
            ("events", _) => {
                let role = self.as_role()?;
                http::send(&role, parameters, arn, self.input)
                    .await
                    .map(drop)
            }
            ("execute-api", _) => {
                let sent = http::invoke(self.cx, parameters, resource, self.input);
                sent.await.map(drop)
            }
            (service, _) => {
                let group = self
                    .target
                    .sqs_parameters
                    .as_ref()
                    .filter(|_| service == "sqs");
                message.key = group.and_then(|group| group.message_group_id.as_deref());
                // "If no execution role is configured, EventBridge uses resource-based policies."
                match self.target.role_arn {
                    Some(_) => target.send(&self.as_role()?, message).await,
                    None => self.send_as_service(arn, message).await,
                }
            }
        }
    }

    /// Puts the event on another bus.
    async fn put(&self, arn: &str) -> Result<(), CallError> {
        let invalid = |text: &str| CallError::new("InvalidArgument", text, 400);
        let bus =
            BusName::from_arn(arn).ok_or_else(|| invalid("The ARN of the bus is invalid."))?;
        if self.buses + 1 >= BUSES_MAX {
            return Err(invalid(
                "The event passed through too many buses. Check the rules for a loop.",
            ));
        }
        let sender = self.as_role()?;
        let home = bus.owner_context(self.cx);
        let view = home.watched::<Bus>(&bus.name);
        let resource = bus_arn(&home, &bus.name);
        let event: Event =
            hearth_core::json::from_accepted(self.input.as_bytes()).map_err(|_| {
                invalid("An event bus accepts only whole events. Remove the input settings.")
            })?;
        let question = AccessQuery {
            policy: view.as_ref().and_then(|view| view.policy.as_ref()),
            is_own: bus.account == *self.cx.account(),
            context: &[
                ("events:source", &event.source),
                ("events:detail-type", &event.detail_type),
                ("events:eventbusinvocation", "true"),
            ],
            ..AccessQuery::new("events:PutEvents", &resource)
        };
        sender.authorize(&question).await?;
        let way = EventProvenance {
            buses: self.buses + 1,
            ..EventProvenance::default()
        };
        Ok(publish(&home, &bus.name, &event, &way).await?)
    }
}
