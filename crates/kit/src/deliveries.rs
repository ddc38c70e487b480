//! Deliveries: messages that a service must deliver to a receiver, such as a topic's message to a
//! subscriber.
//!
//! [`Context::deliver`] attempts a delivery immediately, and [`Context::enqueue_delivery`] only
//! enqueues it. A pending delivery is stored in the message log, so it survives the loss of any
//! machine. Every gateway leases due deliveries and passes them to the service's function
//! ([`Service::with_delivery_handler`](crate::Service::with_delivery_handler)), which decides whether to
//! retry. If a gateway is lost during an attempt, another one repeats the attempt.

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
use hearth_core::store::{JsonBody, Key};

use crate::context::unavailable;
use crate::messages::{
    LeaseRequest, LeaseSource, Message, MessageChange, MessageOutcome, MessageStep,
    OutgoingMessage, QueueLease, Target,
};
use crate::{Context, Error};

/// How long a leased delivery is hidden from other gateways.
const LEASE: Duration = Duration::from_mins(1);
/// The timeout of an attempt. It is shorter than the lease.
const ATTEMPT_MAX: Duration = Duration::from_secs(45);
/// The timeout for recording a delivery in the message log after its first attempt failed
/// permanently.
const RECORD_MAX: Duration = Duration::from_millis(500);
/// The backoff after an attempt that timed out.
const AFTER_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay before a delivery that this release cannot handle is leased again. During an upgrade,
/// newer gateways can handle it.
const AFTER_UNKNOWN: Duration = Duration::from_mins(1);
/// The time after which a delivery that this release cannot handle is abandoned, in milliseconds.
const UNKNOWN_MAX_MS: u64 = 86_400_000;
/// The long-poll timeout of a request that leases due deliveries.
const WAIT: Duration = Duration::from_secs(10);
/// The shorter long-poll timeout that is used while some receivers are skipped because they are at
/// their concurrency limit.
const SHORT_WAIT: Duration = Duration::from_millis(100);
/// The backoff after a failed request to the message log.
const PAUSE: Duration = Duration::from_millis(500);
/// The maximum number of concurrent delivery attempts for each Raft group of the message log.
const ATTEMPTS: usize = 64;
/// The maximum number of concurrent attempts per receiver. At this limit no more of its deliveries
/// are leased.
const ATTEMPTS_OF_ONE: usize = 16;

/// A message that a service must deliver to a receiver, with retries.
#[derive(Clone, Debug)]
pub struct Delivery {
    /// The sending service, by the name of its SDK client, such as `sns`.
    pub service: &'static str,
    /// The name of the receiver, such as the ARN of a subscription. Receivers are served in turn.
    pub to: String,
    /// Service-specific details for the service's delivery handler.
    pub details: JsonBody,
    /// The content, at most 1 MiB.
    pub payload: Bytes,
}

/// One attempt of a delivery.
#[derive(Clone, Debug)]
pub struct DeliveryAttempt {
    /// The id of the delivery, the same in each attempt.
    pub id: String,
    /// The name of the receiver.
    pub to: String,
    /// Service-specific details for the service's delivery handler.
    pub details: JsonBody,
    /// The message to deliver.
    pub payload: Bytes,
    /// The number of this attempt. The first one is 1.
    pub number: u32,
    /// The time since the delivery was enqueued.
    pub age: Duration,
}

/// The outcome of an attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DeliveryOutcome {
    /// The receiver has the delivery, or does not exist any more.
    Done,
    /// The delivery is not due yet and must be tried again. This attempt does not count.
    Again {
        /// The delay before the next attempt.
        after: Duration,
    },
    /// The attempt failed, and must be retried.
    Retry {
        /// The delay before the next attempt.
        after: Duration,
        /// The reason, for operators.
        reason: String,
    },
    /// The delivery failed permanently. If it is stored in the message log, it is kept there for a
    /// redrive. Sending it to a dead-letter queue is up to the service.
    Failed {
        /// The reason, for operators.
        reason: String,
    },
}

/// A service's delivery handler, which performs one attempt in the context of the account that owns
/// the receiver.
pub type DeliverFn = for<'a> fn(&'a Context, &'a DeliveryAttempt) -> DeliveryFuture<'a>;
/// The future of an attempt.
pub type DeliveryFuture<'a> = Pin<Box<dyn Future<Output = DeliveryOutcome> + Send + 'a>>;

/// A delivery that this gateway has leased.
struct LeasedDelivery {
    service: String,
    trace: String,
    /// Why the delivery failed permanently before it was written to the log.
    refusal: Option<String>,
    attempt: DeliveryAttempt,
}

impl Context {
    /// Runs the first attempt of a delivery, and stores the delivery in the message log if it needs
    /// a retry. A permanent failure of the first attempt is not an error. Such a delivery is stored
    /// for operators to inspect, provided that the write is quick and the log is at most half full.
    ///
    /// # Errors
    /// The log does not accept a delivery that needs a retry.
    pub async fn deliver(&self, delivery: Delivery, deliver: DeliverFn) -> Result<(), Error> {
        let attempt = DeliveryAttempt {
            id: self.uuid(),
            to: delivery.to.clone(),
            details: delivery.details.clone(),
            payload: delivery.payload.clone(),
            number: 1,
            age: Duration::ZERO,
        };
        // Drop the caller's identity, so that the first attempt has no more permissions than the
        // retries.
        let anonymous = self.in_account(self.account());
        let (after, failure, is_rejected) =
            match attempt_with_timeout(&anonymous, deliver, &attempt).await {
                DeliveryOutcome::Done => return Ok(()),
                DeliveryOutcome::Again { after } => (after, None, false),
                DeliveryOutcome::Retry { after, reason } => (after, Some(reason), false),
                DeliveryOutcome::Failed { reason } => (Duration::ZERO, Some(reason), true),
            };
        let earlier = u32::from(failure.is_some());
        let retained = DeliveryDetails {
            trace: self.request.trace_id.clone(),
            failure,
            is_refused: is_rejected,
            ..DeliveryDetails::new(earlier, attempt.details)
        };
        if is_rejected {
            let message = self.outgoing(attempt.id, delivery, &retained, after)?;
            let keeping = self.platform.messages().append_optional(message);
            drop(select(keeping, pin!(self.platform.wait(RECORD_MAX))).await);
            return Ok(());
        }
        self.hand_over(attempt.id, delivery, &retained, after).await
    }

    /// Enqueues a delivery. When this returns, the delivery survives the loss of any machine.
    ///
    /// # Errors
    /// The log does not accept the delivery.
    pub async fn enqueue_delivery(&self, delivery: Delivery) -> Result<(), Error> {
        let retained = DeliveryDetails {
            trace: self.request.trace_id.clone(),
            ..DeliveryDetails::new(0, delivery.details.clone())
        };
        self.hand_over(self.uuid(), delivery, &retained, Duration::ZERO)
            .await
    }

    /// Enqueues a delivery with a delay, unless one with the same id (1 to 64 bytes) exists,
    /// whatever its content. The message log forgets an id some minutes after its delivery
    /// completes. The delivery starts its own trace, as scheduled runs do.
    ///
    /// # Errors
    /// The log does not accept the delivery.
    pub async fn enqueue_delivery_once(
        &self,
        id: String,
        after: Duration,
        delivery: Delivery,
    ) -> Result<(), Error> {
        let retained = DeliveryDetails::new(0, delivery.details.clone());
        self.hand_over(id, delivery, &retained, after).await
    }

    async fn hand_over(
        &self,
        id: String,
        delivery: Delivery,
        retained: &DeliveryDetails,
        delay: Duration,
    ) -> Result<(), Error> {
        let message = self.outgoing(id, delivery, retained, delay)?;
        match self.platform.messages().append(message).await {
            // The log already has the delivery, with its original content.
            Err(error) if error.code == ErrorCode::AlreadyExists => Ok(()),
            appended => appended.map_err(unavailable),
        }
    }

    /// Returns the message of a delivery for the log.
    fn outgoing(
        &self,
        id: String,
        delivery: Delivery,
        retained: &DeliveryDetails,
        delay: Duration,
    ) -> Result<OutgoingMessage, Error> {
        let details = JsonBody::from_value(retained);
        let details = details.map_err(|error| Error::internal_failure(error.to_string()))?;
        let name = format!("{}/{}", delivery.service, delivery.to);
        Ok(OutgoingMessage {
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

/// Runs an attempt with a timeout.
async fn attempt_with_timeout(
    cx: &Context,
    deliver: DeliverFn,
    attempt: &DeliveryAttempt,
) -> DeliveryOutcome {
    match select(deliver(cx, attempt), pin!(cx.platform.wait(ATTEMPT_MAX))).await {
        Either::Left((outcome, _)) => outcome,
        Either::Right(_) => DeliveryOutcome::Retry {
            after: AFTER_TIMEOUT,
            reason: format!(
                "The receiver did not respond within {} s.",
                ATTEMPT_MAX.as_secs()
            ),
        },
    }
}

/// Processes the deliveries in the message log. Every gateway runs this for its whole lifetime.
/// `find` returns a service's delivery handler.
pub async fn work(cx: &Context, find: impl Fn(&str) -> Option<DeliverFn> + Sync) {
    let groups = loop {
        match cx.platform.messages().groups().await {
            Ok(groups) => break groups,
            Err(_) => cx.platform.wait(PAUSE).await,
        }
    };
    join_all((0..groups).map(|group| serve(cx, group, &find))).await;
}

/// Processes the deliveries in one Raft group of the message log.
async fn serve(cx: &Context, group: u32, find: &(impl Fn(&str) -> Option<DeliverFn> + Sync)) {
    let mut attempts = FuturesUnordered::new();
    let mut busy: BTreeMap<Target, usize> = BTreeMap::new();
    loop {
        let available = ATTEMPTS.saturating_sub(attempts.len());
        let is_full = |(target, count): (&Target, &usize)| {
            (*count >= ATTEMPTS_OF_ONE).then(|| target.clone())
        };
        let skip = busy.iter().filter_map(is_full).collect();
        let mut leasing = pin!(next(cx, group, available, skip).fuse());
        let leased = loop {
            select! {
                leased = leasing => break leased,
                target = attempts.select_next_some() => mark_attempt_done(&mut busy, &target),
            }
        };
        for one in leased {
            *busy.entry(one.message.target.clone()).or_default() += 1;
            attempts.push(run_attempt(cx, one, find));
        }
    }
}

/// Records that an attempt for a target has completed.
fn mark_attempt_done(busy: &mut BTreeMap<Target, usize>, target: &Target) {
    if let Some(count) = busy.get_mut(target) {
        *count = count.saturating_sub(1);
    }
    busy.retain(|_, count| *count > 0);
}

/// Leases the next deliveries. There may be none.
async fn next(
    cx: &Context,
    group: u32,
    available: usize,
    skip: BTreeSet<Target>,
) -> Vec<QueueLease> {
    if available == 0 {
        cx.platform.wait(SHORT_WAIT).await;
        return Vec::new();
    }
    let wait = if skip.is_empty() { WAIT } else { SHORT_WAIT };
    let requested = LeaseRequest {
        from: LeaseSource::Group {
            number: group,
            kind: DELIVERIES.to_owned(),
            skip,
        },
        count: u32::try_from(available).unwrap_or(u32::MAX),
        lease: LEASE,
        wait,
    };
    match cx.platform.messages().lease(requested).await {
        Ok(leased) => leased,
        Err(_) => {
            cx.platform.wait(PAUSE).await;
            Vec::new()
        }
    }
}

/// Runs one attempt and reports its outcome to the log. Returns the target.
async fn run_attempt(
    cx: &Context,
    leased: QueueLease,
    find: &(impl Fn(&str) -> Option<DeliverFn> + Sync),
) -> Target {
    let message = &leased.message;
    let step = match outcome(cx, &leased, find).await {
        DeliveryOutcome::Done => MessageStep::End {
            end: MessageOutcome::Delivered("Success".to_owned()),
            failed: false,
            counts: true,
        },
        DeliveryOutcome::Failed { reason } => MessageStep::End {
            end: MessageOutcome::Delivered(reason),
            failed: true,
            counts: true,
        },
        DeliveryOutcome::Again { after } => requeue_step(cx, after, None),
        DeliveryOutcome::Retry { after, reason } => requeue_step(cx, after, Some(reason)),
    };
    let lease = message.lease_id();
    let change = [MessageChange { lease, step }];
    // If the outcome does not reach the log, the delivery is retried when its lease expires.
    drop(cx.platform.messages().change(leased.group, &change).await);
    leased.message.target
}

/// Returns the step that requeues a delivery for its next attempt. Without a reason, no attempt is
/// counted.
fn requeue_step(cx: &Context, after: Duration, reason: Option<String>) -> MessageStep {
    let after_ms = u64::try_from(after.as_millis()).unwrap_or(u64::MAX);
    MessageStep::Return {
        due: UnixMs(cx.platform.unix_ms().saturating_add(after_ms)),
        counts: reason.is_some(),
        reason,
    }
}

async fn outcome(
    cx: &Context,
    leased: &QueueLease,
    find: &(impl Fn(&str) -> Option<DeliverFn> + Sync),
) -> DeliveryOutcome {
    let message = &leased.message;
    let Some(owed) = decode_delivery(leased) else {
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
    cx.request.trace_id = owed.trace;
    attempt_with_timeout(&cx, deliver, &owed.attempt).await
}

fn failed(reason: String) -> DeliveryOutcome {
    DeliveryOutcome::Failed { reason }
}

/// Returns the outcome for a delivery that this release cannot handle: it is left for a gateway of
/// another release, and eventually abandoned.
fn unknown(cx: &Context, message: &Message, reason: String) -> DeliveryOutcome {
    let since = message.progress.counted_from.0;
    if cx.platform.unix_ms().saturating_sub(since) > UNKNOWN_MAX_MS {
        return failed(reason);
    }
    let after = AFTER_UNKNOWN;
    DeliveryOutcome::Retry { after, reason }
}

/// Decodes a leased delivery.
fn decode_delivery(leased: &QueueLease) -> Option<LeasedDelivery> {
    let message = &leased.message;
    let (service, to) = message.target.key.name.split_once('/')?;
    let retained: DeliveryDetails = message.details.read().ok()?;
    let since = message.progress.counted_from;
    // A redrive resets the attempt count.
    let is_redriven = since > message.accepted;
    let earlier = if is_redriven { 0 } else { retained.earlier };
    let leased_at = match message.phase {
        crate::messages::MessagePhase::Leased { until, .. } => {
            let lease_ms = u64::try_from(LEASE.as_millis()).unwrap_or(u64::MAX);
            until.0.saturating_sub(lease_ms)
        }
        _ => since.0,
    };
    let attempt = DeliveryAttempt {
        id: message.id.clone(),
        to: to.to_owned(),
        details: retained.details,
        payload: leased.payload.clone(),
        number: earlier.saturating_add(message.progress.attempts),
        age: Duration::from_millis(leased_at.saturating_sub(since.0)),
    };
    let is_rejected = retained.is_refused && !is_redriven;
    Some(LeasedDelivery {
        service: service.to_owned(),
        trace: retained.trace,
        refusal: retained.failure.filter(|_| is_rejected),
        attempt,
    })
}

/// Runs the deliveries that are due now, and any that they cause. For tests on the in-memory
/// platform.
pub(crate) async fn run_due_deliveries(
    cx: &Context,
    find: impl Fn(&str) -> Option<DeliverFn> + Sync,
) {
    loop {
        let requested = LeaseRequest {
            from: LeaseSource::Group {
                number: 0,
                kind: DELIVERIES.to_owned(),
                skip: Default::default(),
            },
            count: 1,
            lease: LEASE,
            wait: Duration::ZERO,
        };
        let leased = cx.platform.messages().lease(requested).await;
        let Some(one) = leased.ok().and_then(|mut leased| leased.pop()) else {
            return;
        };
        run_attempt(cx, one, &find).await;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use super::*;
    use crate::{InMemoryPlatform, Invocation, InvocationOutput, Service, run};

    const RECEIVER: &str = "arn:aws:lambda:us-east-1:123456789012:function:f";

    /// A test delivery handler that sends the attempt's id and number to the receiver function. The
    /// receiver responds with `null` to accept it, or with the delay before the next attempt in
    /// seconds. A negative delay means that the delivery was not due yet.
    fn send_to_receiver<'a>(cx: &'a Context, attempt: &'a DeliveryAttempt) -> DeliveryFuture<'a> {
        Box::pin(async move {
            let invocation = Invocation {
                request: &cx.request,
                service: "test.amazonaws.com",
                account: cx.account(),
                source_arn: "",
                function_arn: &attempt.to,
                tenant_id: None,
            };
            let seen = format!("{} {}", attempt.number, attempt.id);
            let invoked = cx.platform.invoke(invocation, seen.into()).await;
            let response =
                invoked.map(|invoked| serde_json::from_slice::<Option<i64>>(&invoked.payload));
            match response {
                Ok(Ok(None)) => DeliveryOutcome::Done,
                Ok(Ok(Some(seconds))) => {
                    let after = Duration::from_secs(seconds.unsigned_abs());
                    if seconds < 0 {
                        DeliveryOutcome::Again { after }
                    } else {
                        DeliveryOutcome::Retry {
                            after,
                            reason: "Later.".to_owned(),
                        }
                    }
                }
                other => failed(format!("{other:?}")),
            }
        })
    }

    fn delivery() -> Delivery {
        Delivery {
            service: crate::tests::MODEL.client,
            to: RECEIVER.to_owned(),
            details: JsonBody::from_value(&()).unwrap(),
            payload: Bytes::new(),
        }
    }

    /// Returns a test platform with a receiver, and the list of attempts that the receiver has
    /// seen. The receiver accepts attempt number `taken_at`. It asks for a 10-second delay after
    /// each earlier attempt, and reports the second as not due yet.
    fn receiver(taken_at: usize) -> (Arc<InMemoryPlatform>, Arc<Mutex<Vec<String>>>) {
        let service = Service::new(&crate::tests::MODEL, |_, _, _| Vec::new())
            .with_delivery_handler(send_to_receiver);
        let memory =
            InMemoryPlatform::serving(1_000, vec![service], |_, _| http::Response::default());
        let seen = Arc::new(Mutex::new(Vec::new()));
        let sees = Arc::clone(&seen);
        memory.function(RECEIVER, move |payload| {
            let mut seen = sees.lock().unwrap();
            seen.push(String::from_utf8(payload.to_vec()).unwrap());
            let response = match seen.len() {
                count if count >= taken_at => "null",
                2 => "-10",
                _ => "10",
            };
            InvocationOutput {
                payload: response.into(),
                is_error: false,
            }
        });
        (memory, seen)
    }

    #[test]
    fn a_delivery_is_tried_at_once_and_then_until_it_is_done() {
        let account = "123456789012".parse().unwrap();
        let (memory, seen) = receiver(3);
        let cx = memory.context(&account);
        run(cx.deliver(delivery(), send_to_receiver)).unwrap();
        let count = || seen.lock().unwrap().len();
        run(memory.run_deliveries(&account));
        assert_eq!(count(), 1, "the next attempt is not due");
        for attempts in [2, 3, 3] {
            memory.advance(10_000);
            run(memory.run_deliveries(&account));
            assert_eq!(count(), attempts);
        }
        let seen = seen.lock().unwrap();
        let (numbers, ids): (Vec<_>, Vec<_>) =
            seen.iter().map(|one| one.split_once(' ').unwrap()).unzip();
        assert_eq!(numbers, ["1", "2", "2"]);
        assert!(ids.iter().all(|id| *id == ids[0]), "{ids:?}");
    }

    #[test]
    fn a_promised_delivery_is_made_once() {
        let account = "123456789012".parse().unwrap();
        let (memory, seen) = receiver(1);
        let cx = memory.context(&account);
        for payload in ["first", "another one"] {
            let delivery = Delivery {
                payload: payload.into(),
                ..delivery()
            };
            let promised = cx.enqueue_delivery_once("id".to_owned(), Duration::ZERO, delivery);
            run(promised).unwrap();
        }
        assert!(seen.lock().unwrap().is_empty());
        run(memory.run_deliveries(&account));
        memory.advance(600_000);
        run(memory.run_deliveries(&account));
        assert_eq!(seen.lock().unwrap().len(), 1);
    }

    /// An operator sees a delivery that its receiver rejected immediately, and can redrive it.
    #[test]
    fn a_rejected_delivery_is_kept_for_a_redrive() {
        let account = "123456789012".parse().unwrap();
        let (memory, seen) = receiver(1);
        let mut cx = memory.context(&account);
        cx.request.trace_id = "Root=1;Lineage=0000000a:3".to_owned();
        let reject: DeliverFn = |_, _| Box::pin(async { failed("No.".to_owned()) });
        run(cx.deliver(delivery(), reject)).unwrap();
        run(memory.run_deliveries(&account));
        assert!(seen.lock().unwrap().is_empty(), "nobody tries it again");
        memory.advance(1_000);
        assert_eq!(memory.redrive(), ["No."]);
        let trace: DeliverFn = |cx, attempt| {
            Box::pin(async move {
                assert_eq!(attempt.number, 1);
                assert_eq!(cx.request.trace_id, "Root=1;Lineage=0000000a:3");
                DeliveryOutcome::Done
            })
        };
        run(run_due_deliveries(&memory.context(&account), |_| {
            Some(trace)
        }));
        assert_eq!(memory.redrive(), [""; 0], "it is done");
    }

    /// During an upgrade, older gateways lease the deliveries of services that they do not have.
    #[test]
    fn a_delivery_of_an_unknown_service_is_left_to_newer_gateways() {
        let account = "123456789012".parse().unwrap();
        let (memory, seen) = receiver(1);
        let cx = memory.context(&account);
        run(cx.enqueue_delivery(delivery())).unwrap();
        run(run_due_deliveries(&cx, |_| None));
        memory.advance(60_000);
        run(memory.run_deliveries(&account));
        assert_eq!(seen.lock().unwrap().len(), 1);
    }
}
