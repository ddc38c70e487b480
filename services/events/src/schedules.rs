//! Scheduled rules. A tick is one scheduled firing of a rule, and the next tick of each rule is
//! always queued in the message log. The gateway that receives a tick first queues the next one,
//! and then sends the event. So schedules survive gateway failures, and a tick that falls due while
//! no gateway is running fires late.

use std::sync::Arc;
use std::time::Duration;

use hearth_kit::deliveries::{Delivery, DeliveryOutcome};
use hearth_kit::timers::{Timer, TimerMessage, TimerSource};
use hearth_kit::{Context, Error, StoredDocument, WatchedDocument as _};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::MODEL;
use crate::deliver::{EventDelivery, details};
use crate::documents::Rule;
use crate::event::{Event, EventOrigin};
use crate::names::rule_arn;
use crate::publish::{EventProvenance, PublishedEvent};

/// The maximum age, in milliseconds, of a missed tick that is still fired. The limit is Hearth's
/// own: AWS does not document one.
const LATE_MAX_MS: u64 = 60 * 60 * 1_000;
/// The retry delay of a tick after the document store or the message log did not respond.
const AFTER_FAILURE: Duration = Duration::from_secs(5);

/// A time at which a rule fires.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct RuleTick {
    /// The name of the rule's document.
    rule: String,
    /// The rule's [`Rule::ticks`] when the tick was created.
    of: String,
    at_ms: u64,
}

impl RuleTick {
    /// Returns the id of the tick, which is also the id of its event. It is deterministic, so all
    /// gateways compute the same id. It has the form of a UUID whose last group is the tick's time.
    fn id(&self) -> String {
        let series = self.of.rsplit_once('-').map_or("", |(series, _)| series);
        format!("{series}-{:012x}", self.at_ms / 1_000)
    }
}

impl TimerSource for Rule {
    fn timers(&self, cx: &Context, name: &str) -> Result<Vec<Timer>, Error> {
        Ok(Vec::from_iter(next_tick(
            name,
            self,
            cx.platform.unix_ms(),
        )?))
    }
}

/// Returns the timer of a rule's first tick after a given time.
fn next_tick(name: &str, rule: &Rule, after_ms: u64) -> Result<Option<Timer>, Error> {
    let next = rule.next_tick(after_ms).filter(|_| rule.is_enabled());
    let Some(at_ms) = next else {
        return Ok(None);
    };
    let tick = RuleTick {
        rule: name.to_owned(),
        of: rule.ticks.clone(),
        at_ms,
    };
    let id = tick.id();
    let delivery = Delivery {
        service: MODEL.client,
        to: format!("{name}/schedule"),
        details: details(&EventDelivery::Tick(tick))?,
        payload: Default::default(),
    };
    let message = TimerMessage::Delivery(delivery);
    Ok(Some(Timer { id, at_ms, message }))
}

/// Sends the event of a tick to the rule's targets.
pub(crate) async fn fire_tick(cx: &Context, tick: &RuleTick) -> DeliveryOutcome {
    let fired = fire(cx, tick).await;
    fired.unwrap_or_else(|error| DeliveryOutcome::interrupted(AFTER_FAILURE, error))
}

async fn fire(cx: &Context, tick: &RuleTick) -> Result<DeliveryOutcome, Error> {
    let found = cx.get::<Rule>(&tick.rule).await?;
    let is_current =
        |found: &StoredDocument<Rule>| found.value.ticks == tick.of && found.value.is_enabled();
    let Some(found) = found.filter(is_current) else {
        return Ok(DeliveryOutcome::Done);
    };
    // Wait if the tick is not due yet. That happens if it is more than a day away, or if this
    // gateway's clock is behind.
    let after = cx.timer_delay(tick.at_ms);
    if !after.is_zero() {
        return Ok(DeliveryOutcome::Again { after });
    }
    let oldest = cx.platform.unix_ms().saturating_sub(LATE_MAX_MS);
    if let Some(next) = next_tick(&tick.rule, &found.value, tick.at_ms.max(oldest))? {
        cx.set_timer(next).await?;
    }
    let origin = EventOrigin {
        account: cx.account(),
        region: &cx.region,
        unix_ms: tick.at_ms,
    };
    let detail = RawValue::from_string("{}".to_owned()).expect("an empty object is JSON");
    let mut event = Event::new(tick.id(), "aws.events", "Scheduled Event", detail, origin);
    event.resources = vec![rule_arn(cx, &tick.rule)];
    let (text, event) = event.json()?;
    let published = PublishedEvent {
        event: &event,
        text: &text,
        way: &EventProvenance::default(),
    };
    published
        .deliver_to_targets(cx, &Arc::new(Rule::view(found)))
        .await?;
    Ok(DeliveryOutcome::Done)
}
