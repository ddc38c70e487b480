//! Deliveries: work that a service owes to a receiver, such as a topic's message to a subscriber.
//!
//! [`Context::deliver`] tries a delivery at once, and [`Context::promise`] leaves the first attempt
//! to others. A delivery that is not done is in the message log, so it survives the loss of any
//! machine. Every gateway leases due deliveries and hands them to the service's function
//! ([`Service::delivering`](crate::Service::delivering)), which decides about the next attempt. If a
//! gateway is lost during an attempt, another one makes the attempt again.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::{Pin, pin};
use std::time::Duration;

use bytes::Bytes;
use futures::future::{Either, join_all, select};
use futures::stream::{FuturesUnordered, StreamExt as _};
use futures::{FutureExt as _, select};
use hearth_core::error::{ErrorCode, Result};
use hearth_core::events::{DELIVERIES, DeliveryDetails};
use hearth_core::ids::UnixMs;
use hearth_core::store::{Body, Key};

use crate::context::unavailable;
use crate::messages::{Change, End, From, Leased, Message, Outgoing, Step, Target, Wanted};
use crate::{Context, Error};

/// The time for which no other gateway gets a delivery.
const LEASE: Duration = Duration::from_mins(1);
/// The longest attempt. It ends before its lease.
const ATTEMPT_MAX: Duration = Duration::from_secs(45);
/// The longest wait until the log has a delivery that was given up at once.
const RECORD_MAX: Duration = Duration::from_millis(500);
/// The pause after an attempt that took too long.
const AFTER_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause before a delivery that this release cannot make is leased again. During an upgrade,
/// newer gateways can make it.
const AFTER_UNKNOWN: Duration = Duration::from_mins(1);
/// The time after which such a delivery is given up, milliseconds.
const UNKNOWN_MAX_MS: u64 = 86_400_000;
/// The longest wait for a due delivery.
const WAIT: Duration = Duration::from_secs(10);
/// The same wait while deliveries to some receivers are not wanted.
const SHORT_WAIT: Duration = Duration::from_millis(100);
/// The pause after a failed request to the log.
const PAUSE: Duration = Duration::from_millis(500);
/// The maximum number of simultaneous attempts for each group of the log.
const ATTEMPTS: usize = 64;
/// The number of simultaneous attempts for one receiver from which no more are leased.
const ATTEMPTS_OF_ONE: usize = 16;

/// A delivery.
#[derive(Clone, Debug)]
pub struct Delivery {
    /// The service that owes it: the name of its client, such as `sns`.
    pub service: &'static str,
    /// The name of the receiver, such as the ARN of a subscription. Receivers take turns.
    pub to: String,
    /// The details that the service's function needs.
    pub details: Body,
    /// The content, at most 1 MiB.
    pub payload: Bytes,
}

/// One attempt of a delivery.
#[derive(Clone, Debug)]
pub struct Attempt {
    /// The id of the delivery, the same in each attempt.
    pub id: String,
    /// The name of the receiver.
    pub to: String,
    /// The details.
    pub details: Body,
    /// The content.
    pub payload: Bytes,
    /// The number of this attempt. The first one is 1.
    pub number: u32,
    /// The time since the delivery was promised.
    pub age: Duration,
}

/// The end of an attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The receiver has the delivery, or does not exist any more.
    Done,
    /// There must be another attempt, since the time of this one had not come. This one does not
    /// count.
    Again {
        /// The pause before it.
        after: Duration,
    },
    /// The attempt failed, and there must be another one.
    Retry {
        /// The pause before it.
        after: Duration,
        /// The reason, for operators.
        reason: String,
    },
    /// The delivery is given up. If the log has the delivery, it is kept there for a redrive. The
    /// service itself sends it to a dead-letter queue.
    Failed {
        /// The reason, for operators.
        reason: String,
    },
}

/// The function of a service that makes an attempt. The context is that of the receiver's owner.
pub type Deliver = for<'a> fn(&'a Context, &'a Attempt) -> Delivering<'a>;
/// The running attempt.
pub type Delivering<'a> = Pin<Box<dyn Future<Output = Outcome> + Send + 'a>>;

/// A delivery that this gateway has leased.
struct Owed {
    service: String,
    trace: String,
    /// The reason for which the delivery was given up before the log had it.
    refusal: Option<String>,
    attempt: Attempt,
}

impl Context {
    /// Makes the first attempt of a delivery. If the delivery needs another one, the log keeps it.
    /// A delivery that is given up at once is no error. The log keeps it for operators if it can do
    /// so soon, and is half empty.
    ///
    /// # Errors
    /// The log does not take a delivery that needs another attempt.
    pub async fn deliver(&self, delivery: Delivery, deliver: Deliver) -> Result<(), Error> {
        let attempt = Attempt {
            id: self.uuid(),
            to: delivery.to.clone(),
            details: delivery.details.clone(),
            payload: delivery.payload.clone(),
            number: 1,
            age: Duration::ZERO,
        };
        // The first attempt has no more permissions than later ones.
        let anonymous = self.in_account(self.account());
        let (after, failure, is_refused) = match timed(&anonymous, deliver, &attempt).await {
            Outcome::Done => return Ok(()),
            Outcome::Again { after } => (after, None, false),
            Outcome::Retry { after, reason } => (after, Some(reason), false),
            Outcome::Failed { reason } => (Duration::ZERO, Some(reason), true),
        };
        let earlier = u32::from(failure.is_some());
        let kept = DeliveryDetails {
            trace: self.asked.trace_id.clone(),
            failure,
            is_refused,
            ..DeliveryDetails::new(earlier, attempt.details)
        };
        if is_refused {
            let message = self.outgoing(attempt.id, delivery, &kept, after)?;
            let keeping = self.platform.messages().append_optional(message);
            drop(select(keeping, pin!(self.platform.wait(RECORD_MAX))).await);
            return Ok(());
        }
        self.hand_over(attempt.id, delivery, &kept, after).await
    }

    /// Has a delivery made soon. When this returns, the delivery survives the loss of any machine.
    ///
    /// # Errors
    /// The log does not take the delivery.
    pub async fn promise(&self, delivery: Delivery) -> Result<(), Error> {
        let kept = DeliveryDetails {
            trace: self.asked.trace_id.clone(),
            ..DeliveryDetails::new(0, delivery.details.clone())
        };
        self.hand_over(self.uuid(), delivery, &kept, Duration::ZERO)
            .await
    }

    /// Has a delivery made once, after a pause. The same id again, of 1 to 64 bytes, is the same
    /// delivery, and its content does not count. The log forgets the ids of deliveries some minutes
    /// after their end. The delivery begins a trace of its own, as the times of schedules do.
    ///
    /// # Errors
    /// The log does not take the delivery.
    pub async fn promise_once(
        &self,
        id: String,
        after: Duration,
        delivery: Delivery,
    ) -> Result<(), Error> {
        let kept = DeliveryDetails::new(0, delivery.details.clone());
        self.hand_over(id, delivery, &kept, after).await
    }

    async fn hand_over(
        &self,
        id: String,
        delivery: Delivery,
        kept: &DeliveryDetails,
        delay: Duration,
    ) -> Result<(), Error> {
        let message = self.outgoing(id, delivery, kept, delay)?;
        match self.platform.messages().append(message).await {
            // The log has the delivery, with the content that it had first.
            Err(error) if error.code == ErrorCode::AlreadyExists => Ok(()),
            appended => appended.map_err(unavailable),
        }
    }

    /// Returns the message of a delivery for the log.
    fn outgoing(
        &self,
        id: String,
        delivery: Delivery,
        kept: &DeliveryDetails,
        delay: Duration,
    ) -> Result<Outgoing, Error> {
        let details = Body::of(kept);
        let details = details.map_err(|error| Error::internal_failure(error.to_string()))?;
        let name = format!("{}/{}", delivery.service, delivery.to);
        Ok(Outgoing {
            id,
            target: Target {
                account: self.account().clone(),
                key: Key::new(DELIVERIES, name),
            },
            details,
            payload: delivery.payload,
            delay,
        })
    }
}

/// Makes an attempt within its time.
async fn timed(cx: &Context, deliver: Deliver, attempt: &Attempt) -> Outcome {
    match select(deliver(cx, attempt), pin!(cx.platform.wait(ATTEMPT_MAX))).await {
        Either::Left((outcome, _)) => outcome,
        Either::Right(_) => Outcome::Retry {
            after: AFTER_TIMEOUT,
            reason: format!(
                "The receiver did not answer within {} s.",
                ATTEMPT_MAX.as_secs()
            ),
        },
    }
}

/// Makes the deliveries that are in the log. Every gateway does so from its start to its end. `find`
/// returns the function of a service.
pub async fn work(cx: &Context, find: impl Fn(&str) -> Option<Deliver> + Sync) {
    let groups = loop {
        match cx.platform.messages().groups().await {
            Ok(groups) => break groups,
            Err(_) => cx.platform.wait(PAUSE).await,
        }
    };
    join_all((0..groups).map(|group| serve(cx, group, &find))).await;
}

/// Makes the deliveries of one group.
async fn serve(cx: &Context, group: u32, find: &(impl Fn(&str) -> Option<Deliver> + Sync)) {
    let mut attempts = FuturesUnordered::new();
    let mut busy: BTreeMap<Target, usize> = BTreeMap::new();
    loop {
        let room = ATTEMPTS.saturating_sub(attempts.len());
        let is_full = |(target, count): (&Target, &usize)| {
            (*count >= ATTEMPTS_OF_ONE).then(|| target.clone())
        };
        let skip = busy.iter().filter_map(is_full).collect();
        let mut leasing = pin!(next(cx, group, room, skip).fuse());
        let leased = loop {
            select! {
                leased = leasing => break leased,
                target = attempts.select_next_some() => ended(&mut busy, &target),
            }
        };
        for one in leased {
            *busy.entry(one.message.target.clone()).or_default() += 1;
            attempts.push(carry_out(cx, one, find));
        }
    }
}

/// Notes the end of an attempt for a target.
fn ended(busy: &mut BTreeMap<Target, usize>, target: &Target) {
    if let Some(count) = busy.get_mut(target) {
        *count = count.saturating_sub(1);
    }
    busy.retain(|_, count| *count > 0);
}

/// Leases the next deliveries. There may be none.
async fn next(cx: &Context, group: u32, room: usize, skip: BTreeSet<Target>) -> Vec<Leased> {
    if room == 0 {
        cx.platform.wait(SHORT_WAIT).await;
        return Vec::new();
    }
    let wait = if skip.is_empty() { WAIT } else { SHORT_WAIT };
    let wanted = Wanted {
        from: From::Group {
            number: group,
            kind: DELIVERIES.to_owned(),
            skip,
        },
        count: u32::try_from(room).unwrap_or(u32::MAX),
        lease: LEASE,
        wait,
    };
    match cx.platform.messages().lease(wanted).await {
        Ok(leased) => leased,
        Err(_) => {
            cx.platform.wait(PAUSE).await;
            Vec::new()
        }
    }
}

/// Makes one attempt and tells the log about its end. Returns the target.
async fn carry_out(
    cx: &Context,
    leased: Leased,
    find: &(impl Fn(&str) -> Option<Deliver> + Sync),
) -> Target {
    let message = &leased.message;
    let step = match outcome(cx, &leased, find).await {
        Outcome::Done => Step::End {
            end: End::Delivered("Success".to_owned()),
            failed: false,
            counts: true,
        },
        Outcome::Failed { reason } => Step::End {
            end: End::Delivered(reason),
            failed: true,
            counts: true,
        },
        Outcome::Again { after } => back(cx, after, None),
        Outcome::Retry { after, reason } => back(cx, after, Some(reason)),
    };
    let lease = message.lease_id();
    let change = [Change { lease, step }];
    // If the log does not hear of the end, the delivery is made again after its lease.
    drop(cx.platform.messages().change(leased.group, &change).await);
    leased.message.target
}

/// Returns the step after which a delivery waits for its next attempt. Without a reason there was
/// no attempt, and none counts.
fn back(cx: &Context, after: Duration, reason: Option<String>) -> Step {
    let after_ms = u64::try_from(after.as_millis()).unwrap_or(u64::MAX);
    Step::Return {
        due: UnixMs(cx.platform.unix_ms().saturating_add(after_ms)),
        counts: reason.is_some(),
        reason,
    }
}

async fn outcome(
    cx: &Context,
    leased: &Leased,
    find: &(impl Fn(&str) -> Option<Deliver> + Sync),
) -> Outcome {
    let message = &leased.message;
    let Some(owed) = owed(leased) else {
        return unknown(cx, message, "The delivery cannot be read.".to_owned());
    };
    if let Some(reason) = owed.refusal {
        return failed(reason);
    }
    let Some(deliver) = find(&owed.service) else {
        let text = format!("This release has no service {}.", owed.service);
        return unknown(cx, message, text);
    };
    let mut cx = cx.in_account(&message.target.account);
    cx.asked.trace_id = owed.trace;
    timed(&cx, deliver, &owed.attempt).await
}

fn failed(reason: String) -> Outcome {
    Outcome::Failed { reason }
}

/// Returns the outcome of a delivery that only another release can make.
fn unknown(cx: &Context, message: &Message, reason: String) -> Outcome {
    let since = message.progress.counted_from.0;
    if cx.platform.unix_ms().saturating_sub(since) > UNKNOWN_MAX_MS {
        return failed(reason);
    }
    let after = AFTER_UNKNOWN;
    Outcome::Retry { after, reason }
}

/// Reads a leased delivery.
fn owed(leased: &Leased) -> Option<Owed> {
    let message = &leased.message;
    let (service, to) = message.target.key.name.split_once('/')?;
    let kept: DeliveryDetails = message.details.read().ok()?;
    let since = message.progress.counted_from;
    // A redrive begins with new attempts.
    let is_redriven = since > message.accepted;
    let earlier = if is_redriven { 0 } else { kept.earlier };
    let leased_at = match message.phase {
        crate::messages::Phase::Leased { until, .. } => {
            let lease_ms = u64::try_from(LEASE.as_millis()).unwrap_or(u64::MAX);
            until.0.saturating_sub(lease_ms)
        }
        _ => since.0,
    };
    let attempt = Attempt {
        id: message.id.clone(),
        to: to.to_owned(),
        details: kept.details,
        payload: leased.payload.clone(),
        number: earlier.saturating_add(message.progress.attempts),
        age: Duration::from_millis(leased_at.saturating_sub(since.0)),
    };
    let is_refused = kept.is_refused && !is_redriven;
    Some(Owed {
        service: service.to_owned(),
        trace: kept.trace,
        refusal: kept.failure.filter(|_| is_refused),
        attempt,
    })
}

/// Makes the deliveries that are due now, and those that these cause. Tests do so with the platform
/// in memory.
pub(crate) async fn make_due(cx: &Context, find: impl Fn(&str) -> Option<Deliver> + Sync) {
    loop {
        let wanted = Wanted {
            from: From::Group {
                number: 0,
                kind: DELIVERIES.to_owned(),
                skip: Default::default(),
            },
            count: 1,
            lease: LEASE,
            wait: Duration::ZERO,
        };
        let leased = cx.platform.messages().lease(wanted).await;
        let Some(one) = leased.ok().and_then(|mut leased| leased.pop()) else {
            return;
        };
        carry_out(cx, one, &find).await;
    }
}

#[cfg(test)]
#[path = "deliveries_tests.rs"]
mod tests;
