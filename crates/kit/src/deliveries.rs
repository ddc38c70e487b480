//! Deliveries: messages that a service must deliver to a receiver, such as a topic's message to a
//! subscriber.
//!
//! [`Context::deliver`] attempts a delivery immediately, and [`Context::enqueue_delivery`] only
//! enqueues it. A pending delivery is stored in the message log, so it survives the loss of any
//! machine. Every gateway leases due deliveries and passes them to the service's function
//! ([`Service::with_delivery_handler`](crate::Service::with_delivery_handler)), which decides whether to
//! retry. If a gateway is lost during an attempt, another one repeats the attempt.

use std::pin::{Pin, pin};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::future::{Either, select};
use hearth_core::error::{ErrorCode, Result};
use hearth_core::events::{DELIVERIES, DeliveryDetails};
use hearth_core::store::{JsonBody, Key};

pub use crate::consumer::DeliveryOutcome;
use crate::consumer::{Consumer, ConsumerOptions, consume};
use crate::context::unavailable;
use crate::messages::{MessagePhase, OutgoingMessage, QueueLease, Target};
use crate::{Context, Error, WorkKind};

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
/// The maximum number of concurrent delivery attempts for each Raft group of the message log.
const ATTEMPTS: usize = 64;
/// The maximum number of concurrent attempts per receiver. At this limit no more of its deliveries
/// are leased.
const ATTEMPTS_OF_ONE: usize = 16;

/// A message that a service must deliver to a receiver, with retries.
#[derive(Clone, Debug)]
pub struct Delivery {
    /// The `client` name in the sending service's model, by which a gateway finds the handler.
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

/// A service's delivery handler, which performs one attempt in the context of the account that owns
/// the receiver.
pub type DeliverFn = for<'a> fn(&'a Context, &'a DeliveryAttempt) -> DeliveryFuture<'a>;
/// The future of an attempt.
pub type DeliveryFuture<'a> = Pin<Box<dyn Future<Output = DeliveryOutcome> + Send + 'a>>;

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
        let outcome = run_attempt(&anonymous, deliver, &attempt, false).await;
        let reporter = self.reporter(delivery.service, &attempt.to);
        // A rejected delivery is reported when a gateway leases it from the log.
        let is_rejected = matches!(outcome, DeliveryOutcome::Failed { .. });
        if !is_rejected {
            reporter.outcome(&outcome);
        }
        let (after, failure) = match &outcome {
            DeliveryOutcome::Done
            | DeliveryOutcome::Filtered
            | DeliveryOutcome::DeadLettered { .. }
            | DeliveryOutcome::Dropped { .. } => return Ok(()),
            DeliveryOutcome::Again { after } | DeliveryOutcome::Interrupted { after, .. } => {
                (*after, None)
            }
            DeliveryOutcome::Retry { after, reason } => (*after, Some(reason.clone())),
            DeliveryOutcome::Failed { reason } => (Duration::ZERO, Some(reason.clone())),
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
            let timeout = self.platform.wait(RECORD_MAX);
            if !matches!(select(keeping, timeout).await, Either::Left((Ok(()), _))) {
                reporter.outcome(&outcome);
            }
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

/// Runs an attempt with a timeout, or postpones it if it is not admitted. `has_waited` says whether
/// the delivery comes from the message log.
async fn run_attempt(
    cx: &Context,
    deliver: DeliverFn,
    attempt: &DeliveryAttempt,
    has_waited: bool,
) -> DeliveryOutcome {
    let bytes = attempt.payload.len();
    let _admission = match cx.platform.admit_attempt(cx.account(), bytes, has_waited) {
        Ok(admission) => admission,
        Err(after) => return DeliveryOutcome::Again { after },
    };

    let cx = &cx.for_work(WorkKind::Request);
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
pub async fn work(cx: &Context, find: impl Fn(&str) -> Option<DeliverFn> + Send + Sync + 'static) {
    consume(cx, DeliveryConsumer(Box::new(find))).await;
}

/// The consumer of deliveries. Its function returns a service's delivery handler.
pub(crate) struct DeliveryConsumer(pub(crate) Box<FindDeliverFn>);

type FindDeliverFn = dyn Fn(&str) -> Option<DeliverFn> + Send + Sync;

/// Returns the sending service and the receiver of a delivery.
fn service_and_receiver(target: &Target) -> (&str, &str) {
    let name = target.key.name.as_str();
    name.split_once('/').unwrap_or((DELIVERIES, name))
}

#[async_trait]
impl Consumer for DeliveryConsumer {
    fn options(&self) -> ConsumerOptions {
        ConsumerOptions {
            kind: DELIVERIES,
            lease: LEASE,
            renew_every: None,
            attempts: ATTEMPTS,
            attempts_per_target: ATTEMPTS_OF_ONE,
        }
    }

    fn name<'a>(&self, target: &'a Target) -> &'a str {
        service_and_receiver(target).0
    }

    async fn handle(&self, cx: &Context, leased: &QueueLease) -> DeliveryOutcome {
        let message = &leased.message;
        let retained: DeliveryDetails = match message.details.read() {
            Ok(retained) => retained,
            Err(error) => return DeliveryOutcome::unreadable(&error),
        };
        let since = message.progress.counted_from;
        // A redrive resets the attempt count, and overrides an earlier rejection.
        let is_redriven = since > message.accepted;
        let is_rejected = retained.is_refused && !is_redriven;
        if let Some(reason) = retained.failure.filter(|_| is_rejected) {
            return DeliveryOutcome::Failed { reason };
        }
        let (service, to) = service_and_receiver(&message.target);
        let Some(deliver) = (self.0)(service) else {
            return unknown(service, cx.platform.unix_ms().saturating_sub(since.0));
        };
        let earlier = if is_redriven { 0 } else { retained.earlier };
        let leased_at = match message.phase {
            MessagePhase::Leased { until, .. } => until.0.saturating_sub(LEASE.as_secs() * 1_000),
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
        let mut cx = cx.clone();
        cx.request.trace_id = retained.trace;
        run_attempt(&cx, deliver, &attempt, true).await
    }
}

/// Returns the outcome for a delivery of a service that this release lacks: it is left for a gateway
/// of another release, and eventually abandoned.
fn unknown(service: &str, age_ms: u64) -> DeliveryOutcome {
    let reason = format!("This release has no service {service}.");
    if age_ms > UNKNOWN_MAX_MS {
        return DeliveryOutcome::Failed { reason };
    }
    let after = AFTER_UNKNOWN;
    DeliveryOutcome::Retry { after, reason }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use parking_lot::Mutex;

    use super::*;
    use crate::consumer::{ConsumerMetrics, consume_due};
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

    fn failed(reason: String) -> DeliveryOutcome {
        DeliveryOutcome::Failed { reason }
    }

    async fn run_due_deliveries(
        cx: &Context,
        find: impl Fn(&str) -> Option<DeliverFn> + Send + Sync + 'static,
    ) {
        consume_due(cx, DeliveryConsumer(Box::new(find))).await;
    }

    #[test]
    fn an_unreadable_delivery_is_counted_as_dropped_and_keeps_its_reason() {
        let account = "123456789012".parse().unwrap();
        let (memory, _) = receiver(1);
        let cx = memory.context(&account);
        let retained = DeliveryDetails::new(0, delivery().details);
        let message = cx.outgoing("id".to_owned(), delivery(), &retained, Duration::ZERO);
        let message = OutgoingMessage {
            details: JsonBody::from_value(&"secret").unwrap(),
            ..message.unwrap()
        };
        run(cx.platform.messages().append(message)).unwrap();
        run(memory.run_deliveries(&account));
        let metrics = cx.part::<ConsumerMetrics>();
        assert_eq!(metrics.count(delivery().service, "dropped"), 1);
        let reason = memory.redrive().concat();
        assert!(reason.contains("cannot be read") && !reason.contains("secret"));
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
            let mut seen = sees.lock();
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
        let count = || seen.lock().len();
        run(memory.run_deliveries(&account));
        assert_eq!(count(), 1, "the next attempt is not due");
        for attempts in [2, 3, 3] {
            memory.advance(10_000);
            run(memory.run_deliveries(&account));
            assert_eq!(count(), attempts);
        }
        let seen = seen.lock();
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
        assert!(seen.lock().is_empty());
        run(memory.run_deliveries(&account));
        memory.advance(600_000);
        run(memory.run_deliveries(&account));
        assert_eq!(seen.lock().len(), 1);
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
        assert!(seen.lock().is_empty(), "nobody tries it again");
        memory.advance(1_000);
        assert_eq!(memory.redrive(), ["No."]);
        let trace: DeliverFn = |cx, attempt| {
            Box::pin(async move {
                assert_eq!(attempt.number, 1);
                assert_eq!(cx.request.trace_id, "Root=1;Lineage=0000000a:3");
                DeliveryOutcome::Done
            })
        };
        run(run_due_deliveries(&memory.context(&account), move |_| {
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
        assert_eq!(seen.lock().len(), 1);
    }
}
