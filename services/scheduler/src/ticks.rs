//! Fires schedules. A tick is a delayed delivery in the message log that falls due at a scheduled
//! time, and the log always holds the next tick of each schedule.
//!
//! When a tick falls due, it queues the following tick and the call of the target. Every gateway
//! computes the same ids for these two, so each is queued only once. Ticks that fall due while no
//! gateway is running fire late.

use std::time::Duration;

use bytes::Bytes;
use hearth_core::Backoff;
use hearth_core::store::JsonBody;
use hearth_kit::deliveries::{Delivery, DeliveryAttempt, DeliveryFuture, DeliveryOutcome};
use hearth_kit::requests::MessageAttribute;
use hearth_kit::timers::{Timer, TimerMessage, TimerSource};
use hearth_kit::{
    CallError, Context, Error, KeyUse, StoredDocument, TargetMessage, transact, uuid,
};
use serde::{Deserialize, Serialize};
use serde_json::json;
use time::OffsetDateTime;

use crate::documents::Schedule;
use crate::model::Target;
use crate::schedules::{arn, check_key};
use crate::targets;

/// The body of a dead letter in place of an input that the role may not decrypt.
const LOCKED_INPUT: &str = "{}";
/// How long a tick waits for its schedule to be stored before it is discarded. The first tick is
/// queued before the schedule is stored, and the request that does both takes less time than this.
const STORED_WITHIN: Duration = Duration::from_mins(1);
/// The first retry delay for a tick whose schedule is not stored yet. Each further delay is longer.
const SOON: Duration = Duration::from_millis(50);
/// The retry delay after the document store or the message log did not respond.
const AFTER_FAILURE: Duration = Duration::from_secs(5);
/// The delay between two attempts to call a target.
const BACKOFF: Backoff = Backoff::from_millis(2_000, 300_000);

/// The kind and metadata of a delivery that the Scheduler queues in the message log.
#[derive(Debug, Serialize, Deserialize)]
enum ScheduleDelivery {
    /// A tick: the schedule falls due at this time.
    Tick {
        /// [`Schedule::series`]. A tick of another revision of the schedule is discarded.
        series: String,
        at_ms: u64,
    },
    /// A call of the target.
    Call(Box<TargetCall>),
}

/// A queued call of a schedule's target. The target's input is stored separately, as the payload of
/// the delivery.
#[derive(Debug, Serialize, Deserialize)]
struct TargetCall {
    at_ms: u64,
    execution_id: String,
    /// The target without its input.
    target: Target,
    /// The revision id (`series`) of the schedule, if the schedule is to be deleted after this
    /// call.
    ends: Option<String>,
}

fn delivery(name: &str, owed: &ScheduleDelivery, payload: Bytes) -> Result<Delivery, Error> {
    let details = JsonBody::from_value(owed);
    Ok(Delivery {
        service: crate::MODEL.client,
        to: name.to_owned(),
        details: details.map_err(|error| Error::internal_failure(error.to_string()))?,
        payload,
    })
}

/// Queues the first tick of a new schedule revision, before the revision is stored. A tick that
/// arrives too early waits for the schedule.
///
/// # Errors
/// The log does not accept the tick.
pub(crate) async fn enqueue_first_tick(
    cx: &Context,
    name: &str,
    new: &Schedule,
) -> Result<(), Error> {
    let first = new.times.first(new.modified_ms).filter(|_| new.is_enabled);
    match first {
        Some(at_ms) => cx.set_timer(tick_timer(name, &new.series, at_ms)?).await,
        None => Ok(()),
    }
}

impl TimerSource for Schedule {
    fn timers(&self, cx: &Context, name: &str) -> Result<Vec<Timer>, Error> {
        let now = cx.platform.unix_ms();
        let first = self.times.first(self.modified_ms);
        let next = first.filter(|_| self.is_enabled).and_then(|first| {
            if first > now || self.is_pending_once {
                Some(first)
            } else {
                self.times.following(first, now)
            }
        });
        let tick = |at_ms| tick_timer(name, &self.series, at_ms);
        next.map(tick).into_iter().collect()
    }
}

fn tick_timer(name: &str, series: &str, at_ms: u64) -> Result<Timer, Error> {
    let id = uuid::from_text(&format!("{series} {at_ms}"));
    let series = series.to_owned();
    let tick = ScheduleDelivery::Tick { series, at_ms };
    let message = TimerMessage::Delivery(delivery(name, &tick, Bytes::new())?);
    Ok(Timer { id, at_ms, message })
}

/// Attempts a delivery.
pub(crate) fn attempt<'a>(cx: &'a Context, attempt: &'a DeliveryAttempt) -> DeliveryFuture<'a> {
    Box::pin(async move {
        let name = &attempt.to;
        match attempt.details.read::<ScheduleDelivery>() {
            Ok(ScheduleDelivery::Tick { series, at_ms }) => {
                let outcome = tick(cx, name, &series, at_ms, attempt.age).await;
                outcome.unwrap_or_else(|error| DeliveryOutcome::interrupted(AFTER_FAILURE, error))
            }
            Ok(ScheduleDelivery::Call(calling)) => {
                let input = String::from_utf8_lossy(&attempt.payload);
                calling.attempt(cx, name, &input, attempt).await
            }
            Err(error) => DeliveryOutcome::unreadable(&error),
        }
    })
}

/// Handles a tick that was queued earlier.
async fn tick(
    cx: &Context,
    name: &str,
    series: &str,
    at_ms: u64,
    age: Duration,
) -> Result<DeliveryOutcome, Error> {
    let found = cx.get::<Schedule>(name).await?;
    let Some(found) = found.filter(|found| found.value.series == series) else {
        let after = age.clamp(SOON, AFTER_FAILURE);
        return Ok(if age < STORED_WITHIN {
            DeliveryOutcome::Again { after }
        } else {
            DeliveryOutcome::Done
        });
    };
    // The tick may not be due yet, because its time was beyond the maximum delay or because this
    // gateway's clock is behind. In that case it is queued again.
    let after = cx.timer_delay(at_ms);
    if !after.is_zero() {
        return Ok(DeliveryOutcome::Again { after });
    }
    let now = cx.platform.unix_ms();
    let schedule = found.value;
    let (age_s, _) = targets::retries(&schedule.target);
    let age_ms = u64::try_from(age_s).unwrap_or(0) * 1_000;
    let next = schedule.times.following(at_ms, now.saturating_sub(age_ms));
    if let Some(next) = next {
        cx.set_timer(tick_timer(name, series, next)?).await?;
    }
    let execution_id = uuid::from_text(&format!("{series} {at_ms} call"));
    let window_ms = u64::from(schedule.window_minutes.unwrap_or_default()) * 60_000;
    let hash = u64::from_str_radix(&execution_id[..8], 16).unwrap_or(0);
    let pause = Duration::from_millis(hash % window_ms.max(1));
    let mut target = schedule.target;
    let input = target.input.take();
    let input = input.unwrap_or_else(|| default_input(cx, name, at_ms, &execution_id));
    let ends = next.is_none() && schedule.is_deleted_after;
    let calling = TargetCall {
        at_ms,
        execution_id: execution_id.clone(),
        target,
        ends: ends.then(|| series.to_owned()),
    };
    let call = delivery(
        name,
        &ScheduleDelivery::Call(Box::new(calling)),
        input.into(),
    )?;
    cx.enqueue_delivery_once(execution_id, pause, call).await?;
    if schedule.is_pending_once {
        let fired = cx.update(name, |found: &mut StoredDocument<Schedule>| {
            found.value.is_pending_once &= found.value.series != series;
            Ok(())
        });
        fired.await?;
    }
    Ok(DeliveryOutcome::Done)
}

/// Returns a time as AWS writes it: `2026-12-24T18:00:00Z`.
fn time(unix_ms: u64) -> String {
    let seconds = i64::try_from(unix_ms / 1_000).unwrap_or(0);
    let at = OffsetDateTime::from_unix_timestamp(seconds).unwrap_or(OffsetDateTime::UNIX_EPOCH);
    let (date, month) = (at.date(), u8::from(at.month()));
    let (hour, minute, second) = at.to_hms();
    format!(
        "{:04}-{month:02}-{:02}T{hour:02}:{minute:02}:{second:02}Z",
        date.year(),
        date.day()
    )
}

/// Returns the event for a target without an input.
fn default_input(cx: &Context, name: &str, at_ms: u64, id: &str) -> String {
    json!({
        "version": "0",
        "id": id,
        "detail-type": "Scheduled Event",
        "source": "aws.scheduler",
        "account": cx.account().as_str(),
        "time": time(at_ms),
        "region": &*cx.region,
        "resources": [arn(cx, name)],
        "detail": "{}",
    })
    .to_string()
}

impl TargetCall {
    async fn attempt(
        &self,
        cx: &Context,
        name: &str,
        input: &str,
        attempt: &DeliveryAttempt,
    ) -> DeliveryOutcome {
        // A deleted schedule makes no more calls.
        let schedule = match cx.get::<Schedule>(name).await {
            Ok(Some(found)) => found.value,
            Ok(None) => return DeliveryOutcome::dropped("The schedule was deleted."),
            Err(error) => return DeliveryOutcome::interrupted(AFTER_FAILURE, error),
        };
        let context = [
            ("<aws.scheduler.schedule-arn>", arn(cx, name)),
            ("<aws.scheduler.scheduled-time>", time(self.at_ms)),
            ("<aws.scheduler.execution-id>", self.execution_id.clone()),
            ("<aws.scheduler.attempt-number>", attempt.number.to_string()),
        ];
        let filled = context
            .iter()
            .fold(input.to_owned(), |text, (keyword, value)| {
                text.replace(keyword, value)
            });
        let (called, letter) = match self.check_key(cx, name, &schedule).await {
            Ok(()) => (self.call(cx, name, &filled).await, filled.as_str()),
            Err(failure) => (Err(failure), LOCKED_INPUT),
        };
        let outcome = match called {
            Ok(()) => DeliveryOutcome::Done,
            Err(failure) => match self.retry(cx, &failure, attempt.number) {
                Some(after) => {
                    let reason = failure.to_string();
                    return DeliveryOutcome::Retry { after, reason };
                }
                None => {
                    self.give_up(cx, name, letter, &failure, attempt.number)
                        .await
                }
            },
        };
        if let Some(series) = self.ends.as_ref().filter(|_| outcome.is_final())
            && let Err(error) = delete(cx, name, series).await
        {
            return DeliveryOutcome::interrupted(AFTER_FAILURE, error);
        }
        outcome
    }

    /// Assumes the target's execution role. The ARN of the schedule's group is passed as the
    /// source, because trust policies name the group. `name` has the form `group/name`.
    fn role(&self, cx: &Context, name: &str) -> Result<Context, CallError> {
        let role = self.target.role_arn.as_str();
        let group = crate::groups::arn(cx, name.split('/').next().unwrap_or_default());
        cx.assume_role(role, crate::PRINCIPAL, &group)
    }

    /// Checks that the execution role can decrypt the schedule's input.
    async fn check_key(
        &self,
        cx: &Context,
        name: &str,
        schedule: &Schedule,
    ) -> Result<(), CallError> {
        if schedule.kms_key_arn.is_some() {
            check_key(&self.role(cx, name)?, name, schedule, KeyUse::Decrypt).await?;
        }
        Ok(())
    }

    async fn call(&self, cx: &Context, name: &str, input: &str) -> Result<(), CallError> {
        targets::send(&self.role(cx, name)?, &self.target, input).await
    }

    /// Returns the delay before a failed call is retried, or `None` if the failure is permanent or
    /// the retry policy is exhausted.
    fn retry(&self, cx: &Context, failure: &CallError, number: u32) -> Option<Duration> {
        let (age_s, retries) = targets::retries(&self.target);
        let delay = BACKOFF.delay(number.saturating_sub(1));
        let age_ms = cx.platform.unix_ms().saturating_sub(self.at_ms);
        let is_young = age_ms / 1_000 + delay.as_secs() <= u64::try_from(age_s).unwrap_or(0);
        let has_left = number <= u32::try_from(retries).unwrap_or(0);
        (failure.is_retryable() && is_young && has_left).then_some(delay)
    }

    /// Sends the input of a failed call to the dead-letter queue, with the reason.
    async fn give_up(
        &self,
        cx: &Context,
        name: &str,
        input: &str,
        failure: &CallError,
        number: u32,
    ) -> DeliveryOutcome {
        let queue = self
            .target
            .dead_letter_config
            .as_ref()
            .and_then(|one| one.arn.as_deref());
        let Some(queue) = queue else {
            return DeliveryOutcome::Failed {
                reason: failure.to_string(),
            };
        };
        let target = self.target.arn.clone();
        let retries = number.saturating_sub(1).to_string();
        let attributes = [
            ("ERROR_CODE", failure.code.clone()),
            ("ERROR_MESSAGE", failure.message.clone()),
            ("EXECUTION_ID", self.execution_id.clone()),
            ("RETRY_ATTEMPTS", retries),
            ("SCHEDULED_TIME", time(self.at_ms)),
            ("SCHEDULE_ARN", arn(cx, name)),
            ("TARGET_ARN", target),
        ];
        let attributes = attributes
            .into_iter()
            .filter(|(_, value)| !value.is_empty());
        let attribute = |(name, value): (&str, String)| {
            (name.to_owned(), MessageAttribute::text("String", value))
        };
        let mut message = TargetMessage::new(input);
        message.attributes = attributes.map(attribute).collect();
        let sent = match self.role(cx, name) {
            Ok(role) => hearth_kit::Target::new(queue).send(&role, message).await,
            Err(failure) => Err(failure),
        };
        match sent {
            Ok(()) => DeliveryOutcome::DeadLettered {
                reason: failure.to_string(),
            },
            Err(failure) if failure.is_retryable() => DeliveryOutcome::Retry {
                after: AFTER_FAILURE,
                reason: failure.to_string(),
            },
            Err(failure) => DeliveryOutcome::Failed {
                reason: failure.to_string(),
            },
        }
    }
}

/// Deletes a schedule that has ended.
async fn delete(cx: &Context, name: &str, series: &str) -> Result<(), Error> {
    transact!(cx, |plan| {
        let found = cx.get::<Schedule>(name).await?;
        let Some(found) = found.filter(|found| found.value.series == series) else {
            return Ok(());
        };
        plan.delete(&found);
    })
}
